//! Duplex connections, which carry messages in both directions. Normally each node sends only on connections that it opened
//! itself. An observer instead connects as a duplex peer, and this node replies over the observer's connections without
//! connecting back.
//!
//! Each peer has exactly one set of send queues. If this node has also connected to the peer (an observer that it replicates
//! from), it sends over its own connections and only reads the peer's. When a connection used for sending closes, all of the
//! peer's connections are closed, so that both sides start over.

use std::sync::Arc;

use codec::peer::{Hello, Lane};

use crate::conn::Side;
use crate::event::NetEvent;
use crate::handshake::Refused;
use crate::net::Net;

impl Net {
    /// Handles a `Hello` from a peer that wants to receive messages over its own incoming connection (a duplex peer). The peer
    /// sends another `Hello` after it joins a cluster.
    pub(crate) fn duplex_hello(&mut self, token: usize, theirs: Hello, lane: Lane, first: bool) -> Result<(), Refused> {
        let raft_id = theirs.raft_id;
        let dialed = self.links.values().any(|l| l.peer.as_ref().is_some_and(|p| p.raft_id == raft_id));
        if dialed {
            return Ok(());
        }
        if lane == Lane::Control {
            if first {
                let queues = self.shared.open(raft_id);
                if let Some(conn) = self.conns.get_mut(&token) {
                    conn.queues = Some(queues);
                }
            }
            self.events.push_back(NetEvent::PeerUp { hello: theirs });
            return Ok(());
        }
        let queues = self.shared.peers.lock().get(&raft_id).cloned();
        let Some(conn) = self.conns.get_mut(&token) else { return Ok(()) };
        match queues {
            Some(queues) => conn.queues = Some(queues),
            // The peer's control connection has closed in the meantime, so the peer must reconnect.
            None => {
                return Err(Refused::Malformed {
                    node_id: theirs.node_id,
                    what: "a data lane while its control lane is not connected",
                });
            }
        }
        Ok(())
    }

    /// Handles the loss of a connection that the peer opened and that this node also sent messages on. Closes the peer's other
    /// two-way connections and reports the peer as down.
    pub(crate) fn duplex_closed(&mut self, raft_id: u64, queues: &Arc<crate::outbox::PeerQueues>) {
        let same = |q: &Option<Arc<crate::outbox::PeerQueues>>| q.as_ref().is_some_and(|q| Arc::ptr_eq(q, queues));
        let others: Vec<usize> =
            self.conns.iter().filter(|(_, c)| matches!(c.side, Side::Accepted) && same(&c.queues)).map(|(t, _)| *t).collect();
        self.drop_accepted(others);
        if same(&self.shared.peers.lock().get(&raft_id).cloned()) {
            self.shared.close(raft_id);
        }
        self.events.push_back(NetEvent::PeerDown { raft_id });
    }

    /// Stops sending messages over the connections that the peer opened, because this node now has its own connections to that
    /// peer.
    pub(crate) fn duplex_superseded(&mut self, raft_id: u64) {
        for conn in self.conns.values_mut().filter(|c| matches!(c.side, Side::Accepted)) {
            if conn.peer.as_ref().is_some_and(|p| p.duplex && p.raft_id == raft_id) {
                conn.queues = None;
            }
        }
    }

    /// Closes the two-way connections that a peer opened, after this node's own connections to that peer went down. The peer then
    /// reconnects, and this node can send over the new connections.
    pub(crate) fn end_duplex(&mut self, raft_id: u64) {
        let of_peer = |c: &crate::conn::Conn| {
            matches!(c.side, Side::Accepted) && c.peer.as_ref().is_some_and(|p| p.duplex && p.raft_id == raft_id)
        };
        let tokens: Vec<usize> = self.conns.iter().filter(|(_, c)| of_peer(c)).map(|(t, _)| *t).collect();
        self.drop_accepted(tokens);
    }

    fn drop_accepted(&mut self, tokens: Vec<usize>) {
        for token in tokens {
            if let Some(mut conn) = self.conns.remove(&token) {
                self.again.remove(&token);
                self.accepted -= 1;
                // Errors can be ignored, because closing the descriptor also removes it from the poll.
                let _ = self.poll.registry().deregister(conn.stream.tcp_mut());
            }
        }
    }
}
