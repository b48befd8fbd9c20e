//! Chooses between the members' stored addresses and those in this node's settings (invariants.md: copy-never-disturbs).
//!
//! A cluster that has moved looks exactly like a copy of a cluster, except that a copy's original may still be running. A node
//! therefore keeps probing every stored address that its settings have changed. A probe exchanges only the `Hello` messages.
//!
//! * The node uses the addresses in its settings only while no member is left at any of those stored addresses.
//! * A node whose own address has changed sends nothing to a member that is left there, unless that member's cluster reaches it.
//! * A node that finds another process with its own identity at its stored address is a copy, and stops.

use std::collections::BTreeMap;

use codec::peer::Hello;

use crate::event::Micros;

/// A node has left an address if it has not responded there for this long. The transport probes about once a second.
const SILENT_US: Micros = 3_000_000;

/// A node's name and a `host:port` address.
pub(crate) type Endpoint = (String, String);

/// A member's address in the cluster's state, and in this node's settings.
pub(super) struct Addresses {
    pub(super) node_id: String,
    pub(super) raft_id: u64,
    pub(super) stored: String,
    pub(super) configured: Option<String>,
}

impl Addresses {
    fn old(&self) -> Endpoint {
        (self.node_id.clone(), self.stored.clone())
    }

    /// Returns the address in the settings, if it differs from the stored one.
    fn changed(&self) -> Option<Endpoint> {
        let address = self.configured.as_ref().filter(|address| **address != self.stored)?;
        Some((self.node_id.clone(), address.clone()))
    }
}

/// This node's place in the cluster.
pub(super) struct Standing {
    /// This node's addresses, once the state lists it.
    pub(super) own: Option<Addresses>,
    pub(super) incarnation: u64,
    pub(super) is_only_voter: bool,
    /// True if another node leads, which shows that the cluster reaches this node.
    pub(super) follows_leader: bool,
    /// True if this node has had no leader for a while.
    pub(super) is_lost: bool,
}

struct Probe {
    /// The time of the last response or, before the first one, the time at which the probes began.
    heard_us: Micros,
    /// The Raft id and the incarnation of the process that last responded.
    process: Option<(u64, u64)>,
}

#[derive(Default)]
pub(super) struct Moves {
    now_us: Micros,
    probes: BTreeMap<Endpoint, Probe>,
    uses_settings: bool,
    /// True if this process has ever used the settings. Its log may then differ from that of an original.
    has_used_settings: bool,
    /// True if this node's address has changed, and the stored one is not known to lead to this process.
    is_away: bool,
    moved: Vec<Endpoint>,
}

impl Moves {
    /// Returns the endpoints to probe, in order.
    pub(super) fn probed(&self) -> Vec<Endpoint> {
        self.probes.keys().cloned().collect()
    }

    pub(super) fn is_probing(&self) -> bool {
        !self.probes.is_empty()
    }

    /// Returns the new addresses that an operator has yet to confirm.
    pub(super) fn moved(&self) -> &[Endpoint] {
        &self.moved
    }

    pub(super) fn responded(&mut self, address: String, hello: &Hello, now_us: Micros) {
        if let Some(probe) = self.probes.get_mut(&(hello.node_id.clone(), address)) {
            *probe = Probe { heard_us: now_us, process: Some((hello.raft_id, hello.incarnation)) };
        }
    }

    /// Returns the endpoints to connect to. Call this whenever the members change, and on every tick while probes are running.
    pub(super) fn choose(&mut self, peers: &[Addresses], standing: &Standing, now_us: Micros) -> Vec<Endpoint> {
        self.now_us = now_us;
        let own = standing.own.as_ref().filter(|own| own.changed().is_some());
        self.is_away = own.is_some_and(|own| self.process_at(&own.old()) != Some((own.raft_id, standing.incarnation)));
        let changed: Vec<&Addresses> = peers.iter().filter(|peer| peer.changed().is_some()).collect();
        self.update_probes(&changed, own);

        let is_nobody_left = changed.iter().all(|peer| self.has_left(peer) || self.is_at_both(peer));
        let is_anybody_found = self.uses_settings || changed.iter().any(|peer| self.has_arrived(peer));
        self.uses_settings = !changed.is_empty() && is_nobody_left && is_anybody_found;
        self.has_used_settings |= self.uses_settings;

        let moved_peers = changed.iter().filter(|peer| self.uses_settings && self.has_left(peer));
        let mut moved: Vec<Endpoint> = moved_peers.filter_map(|peer| peer.changed()).collect();
        moved.extend(own.filter(|own| self.has_moved_itself(own, standing)).and_then(Addresses::changed));
        self.moved = moved;
        peers.iter().filter_map(|peer| self.endpoint_of(peer, standing)).collect()
    }

    fn update_probes(&mut self, changed: &[&Addresses], own: Option<&Addresses>) {
        let mut wanted: Vec<Endpoint> = changed.iter().map(|peer| peer.old()).collect();
        wanted.extend(own.map(Addresses::old));
        // Outdated settings may name machines that now belong to someone else, so try them only if they might be needed.
        if self.is_away || changed.iter().any(|peer| self.has_left(peer)) {
            wanted.extend(changed.iter().filter_map(|peer| peer.changed()));
        }
        self.probes.retain(|endpoint, _| wanted.contains(endpoint));
        for endpoint in wanted {
            self.probes.entry(endpoint).or_insert(Probe { heard_us: self.now_us, process: None });
        }
    }

    fn endpoint_of(&self, peer: &Addresses, standing: &Standing) -> Option<Endpoint> {
        let may_be_copy = self.is_away && (self.has_used_settings || !standing.follows_leader);
        match peer.changed() {
            Some(new) if self.uses_settings => Some(new),
            Some(_) if may_be_copy && !self.is_at_both(peer) => None,
            // The settings do not say whether this member has moved too, so it may belong to an original.
            None if peer.configured.is_none() && self.is_away && self.uses_settings => None,
            _ => Some(peer.old()),
        }
    }

    /// Some networks do not let a node reach its own public address, so silence alone does not show that this node has moved.
    /// The only voter leads from its start, and has no time to wait for a probe. A node that has used the settings stays moved when
    /// an original returns, because it may lead for a while longer.
    fn has_moved_itself(&self, own: &Addresses, standing: &Standing) -> bool {
        let is_out_of_reach = standing.is_lost && self.has_left(own);
        self.is_away && (standing.is_only_voter || self.has_used_settings || is_out_of_reach)
    }

    fn process_at(&self, endpoint: &Endpoint) -> Option<(u64, u64)> {
        self.probes.get(endpoint)?.process
    }

    fn is_silent(&self, endpoint: &Endpoint) -> bool {
        self.probes.get(endpoint).is_some_and(|probe| self.now_us >= probe.heard_us + SILENT_US)
    }

    fn has_left(&self, member: &Addresses) -> bool {
        self.is_silent(&member.old())
    }

    fn has_arrived(&self, peer: &Addresses) -> bool {
        let responds = |new: Endpoint| !self.is_silent(&new) && self.process_at(&new).is_some_and(|(id, _)| id == peer.raft_id);
        self.has_left(peer) && peer.changed().is_some_and(responds)
    }

    /// Returns true if both addresses lead to the same process, as a host name and its IP address do.
    fn is_at_both(&self, peer: &Addresses) -> bool {
        let at_old = self.process_at(&peer.old());
        at_old.is_some() && peer.changed().is_some_and(|new| self.process_at(&new) == at_old)
    }
}

/// Returns the text of the alert about members at new addresses.
pub(crate) fn alert(moved: &BTreeMap<String, String>) -> Option<String> {
    let listed: Vec<String> = moved.iter().map(|(node_id, address)| format!("{node_id} at {address}")).collect();
    let advice = "Run `taskquorum cluster confirm-move` unless this is a copy of a cluster that still exists. Until then, \
                  nothing is deleted from a bucket";
    (!listed.is_empty()).then(|| format!("new addresses: the cluster has not stored {}. {advice}", listed.join(", ")))
}
