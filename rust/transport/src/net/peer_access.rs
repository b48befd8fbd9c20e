//! Exchanges the proofs of membership on each connection, and closes the connections of peers that do not meet the demands.

use std::time::Instant;

use codec::peer::{Hello, Lane, PeerBody, Proof};

use super::Net;
use crate::access::{AccessReport, PeerAccess, PeerStanding};
use crate::conn::{Conn, Side};
use crate::event::NetEvent;
use crate::handshake::Refused;

impl Net {
    /// Returns false if the challenge is invalid.
    pub(super) fn on_challenge(&mut self, token: usize, challenge: &[u8]) -> bool {
        let Some(conn) = self.conns.get_mut(&token) else { return false };
        if conn.peer.is_some() || !conn.exchange.take_challenge(challenge) {
            return false;
        }
        conn.push(match conn.side {
            Side::Accepted => PeerBody::Challenge(conn.exchange.challenge()),
            Side::Dialed { .. } => PeerBody::Proof(Proof { tags: conn.exchange.own_tags(&self.gate.keys) }),
        });
        true
    }

    /// Handles the peer's first proof, or a later one after its secrets have changed. Returns the `Hello` that has waited for it.
    pub(super) fn on_proof(&mut self, token: usize, proof: Proof, now: Instant) -> Option<Hello> {
        let conn = self.conns.get_mut(&token)?;
        conn.exchange.take_tags(proof.tags);
        if matches!(conn.side, Side::Accepted) {
            conn.push(PeerBody::Proof(Proof { tags: conn.exchange.own_tags(&self.gate.keys) }));
        }
        let waiting = conn.waiting_hello.take();
        self.enforce(&[token], now);
        waiting
    }

    fn is_proved(&self, conn: &Conn) -> bool {
        conn.stream.has_tls() || !conn.exchange.shared(&self.gate.keys).is_empty()
    }

    /// Checks a peer's `Hello` against this node's demands and, if this node has dialed, this node against the peer's.
    pub(super) fn check_access(&mut self, token: usize, theirs: &Hello) -> Result<(), Refused> {
        let Some(conn) = self.conns.get(&token) else { return Ok(()) };
        let is_proved = self.is_proved(conn);
        if matches!(conn.side, Side::Accepted) {
            return self.gate.check(theirs, is_proved);
        }
        let (is_empty, is_peer_empty) = (self.hello.cluster_id == 0, theirs.cluster_id == 0);
        if is_empty && !is_peer_empty {
            self.gate.join(theirs);
            self.gate.describe(&mut self.hello);
        }
        // An empty node that has only been configured more strictly must not stop the members of an open cluster.
        if self.gate.is_shut_out_by(theirs) && (is_empty || theirs.cluster_id == self.hello.cluster_id) {
            self.events.push_back(NetEvent::ShutOut { node_id: theirs.node_id.clone() });
            return Err(Refused::NoAccessControl { node_id: self.hello.node_id.clone() });
        }
        // An empty peer lowers its demands once it has reached the cluster, and closes this connection itself until then.
        if theirs.demands_proof && !is_proved && !is_peer_empty {
            return Err(Refused::NoProof { node_id: theirs.node_id.clone() });
        }
        self.gate.check(theirs, is_proved)
    }

    pub(super) fn set_access(&mut self, access: &PeerAccess, now: Instant) {
        self.gate.update(access);
        self.gate.describe(&mut self.hello);
        for conn in self.conns.values_mut().filter(|conn| conn.exchange.has_challenge() && conn.waiting_hello.is_none()) {
            conn.push(PeerBody::Proof(Proof { tags: conn.exchange.own_tags(&self.gate.keys) }));
        }
        self.enforce(&self.conns.keys().copied().collect::<Vec<_>>(), now);
    }

    /// Closes those of the established connections whose peer no longer meets the demands.
    fn enforce(&mut self, tokens: &[usize], now: Instant) {
        for token in tokens {
            let Some(conn) = self.conns.get(token) else { continue };
            if let Some(Err(refused)) = conn.peer.as_ref().map(|theirs| self.gate.check(theirs, self.is_proved(conn))) {
                self.close(*token, now, refused.to_string());
            }
        }
        self.is_report_outdated = true;
    }

    pub(super) fn report_access(&mut self) {
        if !std::mem::take(&mut self.is_report_outdated) {
            return;
        }
        let is_control = |conn: &&Conn| matches!(conn.side, Side::Dialed { .. }) && conn.lane == Some(Lane::Control);
        let standing_of = |conn: &Conn| {
            conn.peer.as_ref().map(|theirs| PeerStanding {
                node_id: theirs.node_id.clone(),
                has_access_control: theirs.has_access_control,
                has_certificate: conn.stream.has_tls(),
                shared_secrets: conn.exchange.shared(&self.gate.keys),
            })
        };
        let peers = self.conns.values().filter(is_control).filter_map(standing_of).collect();
        let needed = self.conns.values().filter_map(|conn| conn.exchange.shared(&self.gate.keys).into_iter().min());
        let last_needed_secret = needed.max().unwrap_or(0);
        *self.shared.access.lock() =
            AccessReport { demands: self.gate.demands(), generation: self.gate.generation, peers, last_needed_secret };
    }
}
