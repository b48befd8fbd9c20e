//! Lets an observer find a node whose address in the settings differs from the stored one, by trying both in turn.

use std::collections::BTreeMap;

use crate::event::Micros;

/// Time for which one address is tried. It is longer than the transport's timeout for a handshake.
const TURN_US: Micros = 2_000_000;

#[derive(Default)]
pub(super) struct Addresses(BTreeMap<String, Choice>);

#[derive(Default)]
struct Choice {
    uses_settings: bool,
    /// When the observer began to try the current address, unless it is connected.
    tried_since_us: Option<Micros>,
}

impl Addresses {
    /// Returns true if the observer should now dial the node's address from `--cluster`, and false for the stored address.
    /// It starts with the stored one, and switches after every `TURN_US` without a connection.
    pub(super) fn uses_settings(&mut self, node_id: &str, is_connected: bool, now_us: Micros) -> bool {
        let choice = self.0.entry(node_id.to_owned()).or_default();
        if is_connected {
            choice.tried_since_us = None;
        } else if now_us >= *choice.tried_since_us.get_or_insert(now_us) + TURN_US {
            choice.uses_settings = !choice.uses_settings;
            choice.tried_since_us = Some(now_us);
        }
        choice.uses_settings
    }
}
