//! Checks that a command takes effect only once, even if retries put it in the log several times. A command is identified by its
//! proposer and sequence number.

use std::collections::BTreeSet;

use super::replay::Executed;
use super::{Check, broken};

#[derive(Default)]
pub struct Once {
    done: BTreeSet<(u64, u64)>,
}

impl Once {
    pub fn command(&mut self, executed: &Executed) -> Check {
        let command = &executed.command;
        if command.proposer == 0 || command.sequence == 0 || executed.events.is_empty() {
            return Ok(());
        }
        if !self.done.insert((command.proposer, command.sequence)) {
            let name = command.body.as_ref().map_or("", codec::command::Body::name);
            let text = format!(
                "{name} {} of session {:x} took effect again at {}",
                command.sequence, command.proposer, executed.revision
            );
            return broken("a command takes effect once", text);
        }
        Ok(())
    }
}
