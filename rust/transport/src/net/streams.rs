//! Handles the messages on each connection, from the initial `Hello` until the connection closes.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use codec::peer::{Hello, Lane, PeerBody};

use super::Net;
use crate::conn::{Conn, READ_BYTES_MAX, ReadEnd, Side};
use crate::event::{NetEvent, Sink};
use crate::handshake::{self, Refused};
use crate::link::Dial;
use crate::twins::Later;

impl Net {
    pub(super) fn write_all(&mut self, now: Instant) {
        let mut broken = Vec::new();
        for (token, conn) in &mut self.conns {
            match conn.write() {
                Ok(0) => {}
                Ok(bytes) => add(&self.shared.counters.bytes_sent, bytes),
                Err(error) => broken.push((*token, error.to_string())),
            }
        }
        for (token, reason) in broken {
            self.close(token, now, reason);
        }
    }

    pub(super) fn readable(&mut self, token: usize, sink: &mut impl Sink, now: Instant) {
        let mut left = READ_BYTES_MAX;
        loop {
            if !self.take_messages(token, sink, now) {
                return;
            }
            let Some(conn) = self.conns.get_mut(&token).filter(|c| c.connected) else { return };
            if left == 0 {
                self.again.insert(token);
                return;
            }
            match conn.read(&mut self.scratch) {
                Ok((bytes, ReadEnd::More)) => {
                    add(&self.shared.counters.bytes_received, bytes as u64);
                    left = left.saturating_sub(bytes);
                }
                Ok((_, ReadEnd::Drained)) => return,
                Ok((_, ReadEnd::Closed)) => {
                    return self.close(
                        token,
                        now,
                        "the peer closed the connection. If this repeats, check the peer's log for the reason".to_owned(),
                    );
                }
                Err(error) => return self.close(token, now, error.to_string()),
            }
        }
    }

    /// Delivers all complete messages that were received on a connection. Returns false if the connection was closed or the
    /// receiver has no room for more.
    fn take_messages(&mut self, token: usize, sink: &mut impl Sink, now: Instant) -> bool {
        loop {
            let Some(conn) = self.conns.get_mut(&token) else { return false };
            if let Some(event) = conn.parked.take()
                && let Some(event) = sink.deliver(event)
            {
                conn.parked = Some(event);
                return false;
            }
            let body = match conn.next_message() {
                Ok(Some(body)) => body,
                Ok(None) => return true,
                Err(error) => {
                    add(&self.shared.counters.malformed, 1);
                    let reason = conn.stranger().map_or_else(
                        || {
                            format!(
                                "the peer sent a malformed message: {error}. Check that the address is the --raft address of a \
                         taskquorum node"
                            )
                        },
                        str::to_owned,
                    );
                    self.close(token, now, reason);
                    return false;
                }
            };
            match (body, &conn.peer, &conn.side, conn.lane) {
                (PeerBody::Hello(hello), ..) if conn.exchange.awaits_tags() => conn.waiting_hello = Some(hello),
                (PeerBody::Hello(hello), ..) => {
                    if !self.take_hello(token, hello, sink, now) {
                        return false;
                    }
                }
                (PeerBody::Challenge(challenge), ..) => {
                    if !self.on_challenge(token, &challenge) {
                        self.close(token, now, Refused::NoHello.to_string());
                        return false;
                    }
                }
                (PeerBody::Proof(proof), ..) if conn.exchange.has_challenge() => {
                    if self.on_proof(token, proof, now).is_some_and(|hello| !self.take_hello(token, hello, sink, now)) {
                        return false;
                    }
                }
                (body, Some(peer), side, Some(lane)) if self.hello.duplex || matches!(side, Side::Accepted) => {
                    add(&self.shared.counters.messages_received, 1);
                    conn.parked = Some(NetEvent::Received { from: peer.raft_id, lane, body });
                }
                _ => {
                    add(&self.shared.counters.malformed, 1);
                    self.close(token, now, Refused::NoHello.to_string());
                    return false;
                }
            }
        }
    }

    /// Returns false if the connection was closed.
    fn take_hello(&mut self, token: usize, hello: Hello, sink: &mut impl Sink, now: Instant) -> bool {
        if let Some(key) = self.probe_of(token) {
            match self.check_access(token, &hello) {
                Ok(()) => self.probed(key, hello, now),
                Err(_) => self.link_down(key, now, String::new()),
            }
            return false;
        }
        let is_probe = hello.raft_id == 0;
        if let Err(refused) = self.hello(token, hello, now) {
            add(&self.shared.counters.refused, u64::from(!is_probe));
            if matches!(refused, Refused::BelowFloor { .. }) {
                *self.shared.old_peer.lock() = Some((now, refused.to_string()));
            }
            // Send our `Hello` before closing, so that the peer can detect and report the same problem.
            self.write_all(now);
            self.close(token, now, refused.to_string());
            return false;
        }
        self.is_report_outdated = true;
        // Deliver `PeerUp` before any message from that peer.
        self.notify(sink);
        true
    }

    fn hello(&mut self, token: usize, theirs: Hello, now: Instant) -> Result<(), Refused> {
        failpoint::point!("transport::net::hello");
        let Some(conn) = self.conns.get_mut(&token) else { return Ok(()) };
        match conn.side {
            // Only incoming connections need this check. On outgoing ones, the TLS handshake has already verified the peer's
            // name.
            Side::Accepted if !conn.stream.proves(&theirs.node_id) => Err(Refused::Unproved { node_id: theirs.node_id }),
            Side::Accepted => {
                let first = conn.peer.is_none();
                let you_were_removed = self.refused.contains(&theirs.raft_id);
                if first {
                    conn.push(PeerBody::Hello(Hello { lane: theirs.lane, you_were_removed, ..self.hello.clone() }));
                }
                if you_were_removed {
                    return Err(Refused::Removed { raft_id: theirs.raft_id });
                }
                self.check_access(token, &theirs)?;
                let lane = handshake::check(&self.hello, &theirs, None)?;
                if first {
                    self.check_twin(token, &theirs)?;
                }
                let Some(conn) = self.conns.get_mut(&token) else { return Ok(()) };
                // A peer may send `Hello` again after joining a cluster. It must still come from the same process and name the
                // same type of connection (lane).
                if let Some(peer) = &conn.peer
                    && ((peer.raft_id, peer.incarnation) != (theirs.raft_id, theirs.incarnation) || conn.lane != Some(lane))
                {
                    return Err(Refused::Malformed {
                        node_id: theirs.node_id,
                        what: "a different identity or lane than in its first Hello",
                    });
                }
                let (raft_id, node_id) = (theirs.raft_id, theirs.node_id.clone());
                conn.established(theirs.clone(), lane);
                if first {
                    self.replace_older(token, raft_id, lane, now);
                    self.hasten(&node_id, now);
                }
                if theirs.duplex { self.duplex_hello(token, theirs, lane, first) } else { Ok(()) }
            }
            Side::Dialed { link } => self.hello_from_dialed(token, link, theirs, now),
        }
    }

    /// Rejects a peer if another process with the same Raft id was seen first and is still running. Before closing the
    /// connection, this node sends the peer a `Hello` with the other process's address.
    fn check_twin(&mut self, token: usize, theirs: &Hello) -> Result<(), Refused> {
        let Some(conn) = self.conns.get_mut(&token) else { return Ok(()) };
        let Ok(from) = conn.stream.tcp().peer_addr() else { return Ok(()) };
        let Some(Later { first, later }) = self.twins.heard(theirs.raft_id, theirs.incarnation, from) else { return Ok(()) };
        conn.push(PeerBody::Hello(Hello { lane: theirs.lane, runs_already_at: first.clone(), ..self.hello.clone() }));
        let (node_id, address) = (theirs.node_id.clone(), later.clone());
        let refused = Refused::Twin { node_id: node_id.clone(), first, later };
        *self.shared.twin.lock() = Some((Instant::now(), refused.to_string()));
        self.events.push_back(NetEvent::Failed { node_id, address, reason: refused.to_string() });
        Err(refused)
    }

    fn hello_from_dialed(&mut self, token: usize, key: usize, theirs: Hello, now: Instant) -> Result<(), Refused> {
        let Some(link) = self.links.get(&key) else { return Ok(()) };
        let lane = handshake::check(&self.hello, &theirs, Some(&link.node_id))?;
        self.check_access(token, &theirs)?;
        let (Some(conn), Some(link)) = (self.conns.get_mut(&token), self.links.get_mut(&key)) else { return Ok(()) };
        if self.refused.contains(&theirs.raft_id) {
            return Err(Refused::Removed { raft_id: theirs.raft_id });
        }
        if !theirs.runs_already_at.is_empty() {
            self.events.push_back(NetEvent::RunsAlready { node_id: theirs.node_id, at: theirs.runs_already_at });
            return Err(Refused::SameName { node_id: self.hello.node_id.clone(), raft_id: self.hello.raft_id });
        }
        if theirs.you_were_removed {
            let raft_id = self.hello.raft_id;
            self.events.push_back(NetEvent::PeerUp { hello: theirs });
            return Err(Refused::Removed { raft_id });
        }
        let malformed = |what| Err(Refused::Malformed { node_id: theirs.node_id.clone(), what });
        if conn.lane != Some(lane) {
            return malformed("a different lane than the one requested");
        }
        if let Some(peer) = &link.peer
            && (peer.raft_id, peer.incarnation) != (theirs.raft_id, theirs.incarnation)
        {
            return malformed("a different process identity than on its control lane");
        }
        conn.established(theirs.clone(), lane);
        if lane != Lane::Control {
            conn.queues = self.shared.peers.lock().get(&theirs.raft_id).cloned();
            return Ok(());
        }
        let first = link.peer.is_none();
        link.peer = Some(theirs.clone());
        link.backoff.reset();
        link.failure.clear();
        if first {
            conn.queues = Some(self.shared.open(theirs.raft_id));
            self.duplex_superseded(theirs.raft_id);
            self.dial(key, Lane::Append, now);
            self.dial(key, Lane::Forward, now);
            if self.hello.duplex {
                // This node is an observer, so the peer never connects to it. Open the snapshot connection now, in case the peer
                // needs to send a snapshot later.
                self.dial(key, Lane::Snapshot, now);
            }
        }
        self.events.push_back(NetEvent::PeerUp { hello: theirs });
        Ok(())
    }

    /// Closes the peer's older connection for the same type of traffic. The peer has reconnected, so the old connection is dead
    /// even if this node has not noticed yet.
    fn replace_older(&mut self, token: usize, raft_id: u64, lane: Lane, now: Instant) {
        let same = |c: &Conn| {
            matches!(c.side, Side::Accepted) && c.lane == Some(lane) && c.peer.as_ref().is_some_and(|p| p.raft_id == raft_id)
        };
        let older: Vec<usize> = self.conns.iter().filter(|(t, c)| **t != token && same(c)).map(|(t, _)| *t).collect();
        for token in older {
            self.close(token, now, "the connection was replaced by a newer one".to_owned());
        }
    }

    /// Skips the backoff for a peer that has just connected to us, since it is evidently running.
    fn hasten(&mut self, node_id: &str, now: Instant) {
        for link in self.links.values_mut().filter(|l| l.node_id == node_id) {
            if let Dial::Waiting(at) = &mut link.dial {
                *at = now;
            }
        }
    }

    pub(crate) fn close(&mut self, token: usize, now: Instant, reason: String) {
        let Some(mut conn) = self.conns.remove(&token) else { return };
        self.is_report_outdated = true;
        self.again.remove(&token);
        // Errors can be ignored, because closing the descriptor also removes it from the poll.
        let _ = self.poll.registry().deregister(conn.stream.tcp_mut());
        match (conn.side, conn.lane) {
            (Side::Accepted, _) => {
                self.accepted -= 1;
                if let (Some(peer), Some(queues)) = (conn.peer, conn.queues) {
                    self.duplex_closed(peer.raft_id, &queues);
                }
            }
            (Side::Dialed { link }, Some(Lane::Snapshot)) if !self.hello.duplex => self.snapshot_down(link),
            (Side::Dialed { link }, _) => self.link_down(link, now, reason),
        }
    }
}

fn add(counter: &AtomicU64, by: u64) {
    counter.fetch_add(by, Ordering::Relaxed);
}
