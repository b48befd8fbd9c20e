//! Keeps the lists of the peers that a voter or learner connects to and probes.

use codec::peer::Hello;
use codec::row::{MemberRole, MemberState};

use super::MembershipHandler;
use super::moves::{Addresses, Standing};
use crate::effect::Effect;
use crate::event::Micros;

/// After this long without a leader, a node also connects to the peers that appear only in its settings.
const LOST_US: Micros = 2_000_000;

impl MembershipHandler<'_> {
    /// Updates the list of peers to connect to. The stored member list may be outdated while this node is still joining or has
    /// had no leader for a while. The peers from the settings and from the leader's `Welcome` message are then included too.
    pub(crate) fn dial(&mut self) {
        let Some(consensus) = &self.node.consensus else { return };
        let (config, raft_id) = (&self.node.config, self.node.identity.raft_id);
        let own_row = self.node.peers.members().iter().find(|member| member.raft_id == raft_id);
        let is_settled = own_row.is_some_and(|row| row.state != MemberState::Joining);
        let is_lost = self.membership.leaderless_since_us.is_some_and(|since| self.node.now_us >= since + LOST_US);
        let standing = Standing {
            own: own_row.filter(|_| config.is_address_configured).map(|row| self.addresses(&row.node_id, raft_id, &row.address)),
            incarnation: config.incarnation,
            is_only_voter: consensus.configuration().voters == [raft_id],
            follows_leader: self.node.leader_peer().is_some(),
            is_lost,
        };
        let peers = self.known_peers(is_settled, is_lost);
        let probed_before = self.membership.moves.probed();
        let mut dialed = self.membership.moves.choose(&peers, &standing, self.node.now_us);
        if !is_settled || is_lost {
            let is_unknown = |node_id: &String| *node_id != config.node_id && !peers.iter().any(|peer| peer.node_id == *node_id);
            dialed.extend(config.expected_nodes.iter().filter(|(node_id, _)| is_unknown(node_id)).cloned());
        }
        dialed.sort();
        if self.membership.dialed.as_ref() != Some(&dialed) {
            self.membership.dialed = Some(dialed.clone());
            self.node.effects.push(Effect::DialPeers(dialed));
        }
        let probed = self.membership.moves.probed();
        if probed != probed_before {
            self.node.effects.push(Effect::ProbePeers(probed));
        }
    }

    fn known_peers(&self, is_settled: bool, is_lost: bool) -> Vec<Addresses> {
        let rows = self.node.peers.members().iter().filter(|m| m.role != MemberRole::Observer || m.raft_id == 0);
        let mut peers: Vec<Addresses> = rows.map(|row| self.addresses(&row.node_id, row.raft_id, &row.address)).collect();
        for member in self.membership.welcomed.iter().filter(|_| !is_settled || is_lost) {
            let welcomed = self.addresses(&member.node_id, member.raft_id, &member.address);
            match peers.iter_mut().find(|peer| peer.node_id == member.node_id) {
                // While the stored member list does not include this node, the list in the `Welcome` message is newer.
                Some(known) if !is_settled => *known = welcomed,
                Some(_) => {}
                None => peers.push(welcomed),
            }
        }
        peers.retain(|peer| peer.node_id != self.node.config.node_id && !peer.stored.is_empty());
        peers
    }

    fn addresses(&self, node_id: &str, raft_id: u64, stored: &str) -> Addresses {
        let configured = self.node.config.configured_address(node_id).map(str::to_owned);
        Addresses { node_id: node_id.to_owned(), raft_id, stored: stored.to_owned(), configured }
    }

    /// Handles the response to a probe of `address`.
    pub(crate) fn probed(&mut self, address: String, hello: &Hello) {
        let identity = &self.node.identity;
        if hello.cluster_id != 0 && hello.cluster_id != identity.cluster_id {
            return;
        }
        if hello.raft_id == identity.raft_id && hello.incarnation != self.node.config.incarnation {
            let reason = format!(
                "this node is already running in another process, at its stored address {address}. This data directory is a \
                 copy, so this process is stopping. To move the node, stop the other process first. To run a second cluster \
                 with the same data, restore a backup"
            );
            return self.node.effects.push(Effect::Halt { reason });
        }
        self.membership.moves.responded(address, hello, self.node.now_us);
        self.dial();
    }
}
