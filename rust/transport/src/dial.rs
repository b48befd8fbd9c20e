//! Connects to peers. Handles name lookup, connecting, backoff, and the cleanup when a link goes down.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::time::Instant;

use codec::peer::{Hello, Lane, PeerBody};
use mio::net::TcpStream;
use mio::{Interest, Token};

use crate::conn::{Conn, Side};
use crate::event::NetEvent;
use crate::link::{Dial, Link, Purpose};
use crate::net::Net;
use crate::outbox::Request;
use crate::queue::SendQueue;
use crate::stream::Stream;

impl Net {
    pub(crate) fn timers(&mut self, now: Instant) {
        let due: Vec<usize> =
            self.links.iter().filter(|(_, l)| l.due_in(now).is_some_and(|d| d.is_zero())).map(|(k, _)| *k).collect();
        for key in due {
            self.resolve(key, now);
        }
        let late: Vec<usize> =
            self.conns.iter().filter(|(_, c)| c.peer.is_none() && c.deadline <= now).map(|(t, _)| *t).collect();
        for token in late {
            self.close(
                token,
                now,
                "the peer did not complete the handshake in time. Check that the node is running and that its Raft port \
                 is reachable"
                    .to_owned(),
            );
        }
        let wanted = |l: &Link| l.streams[Lane::Snapshot as usize].is_none();
        let snapshots: Vec<(usize, u64)> =
            self.links.iter().filter(|(_, l)| wanted(l)).filter_map(|(k, l)| Some((*k, l.peer.as_ref()?.raft_id))).collect();
        for (key, raft_id) in snapshots {
            let queues = self.shared.peers.lock().get(&raft_id).cloned();
            if queues.is_some_and(|q| !q.lane(Lane::Snapshot).lock().is_empty()) {
                self.dial(key, Lane::Snapshot, now);
            }
        }
    }

    fn resolve(&mut self, key: usize, now: Instant) {
        let Some(link) = self.links.get_mut(&key) else { return };
        if let Ok(address) = link.address.parse() {
            link.dial = Dial::Active(address);
            return self.dial(key, Lane::Control, now);
        }
        link.dial = Dial::Resolving;
        let (lookup, shared) = (link.lookup(), self.shared.clone());
        let resolve = move || shared.request(Request::Resolved { link: key, address: lookup() });
        if let Err(error) = std::thread::Builder::new().name("tq-resolve".to_owned()).spawn(resolve) {
            self.link_down(key, now, error.to_string());
        }
    }

    pub(crate) fn resolved(&mut self, key: usize, address: Result<SocketAddr, String>, now: Instant) {
        let Some(link) = self.links.get_mut(&key).filter(|l| matches!(l.dial, Dial::Resolving)) else { return };
        match address {
            Ok(address) => {
                link.dial = Dial::Active(address);
                self.dial(key, Lane::Control, now);
            }
            Err(reason) => self.link_down(key, now, reason),
        }
    }

    pub(crate) fn dial(&mut self, key: usize, lane: Lane, now: Instant) {
        let Some(link) = self.links.get_mut(&key) else { return };
        let Dial::Active(address) = link.dial else { return };
        let token = self.next_token;
        self.next_token += 1;
        self.shared.counters.dials.fetch_add(1, Ordering::Relaxed);
        failpoint::point!("transport::dial::connect");
        let stream = TcpStream::connect(address).and_then(|mut stream| {
            self.poll.registry().register(&mut stream, Token(token), Interest::READABLE | Interest::WRITABLE)?;
            match &self.tls {
                None => Ok(Stream::in_clear(stream)),
                Some(tls) => tls.dialed(stream, &link.node_id).map_err(io::Error::other),
            }
        });
        match stream {
            Ok(stream) => {
                *link.stream(lane) = Some(token);
                self.conns.insert(token, Conn::new(stream, Side::Dialed { link: key }, Some(lane), now));
            }
            Err(error) => self.link_down(key, now, error.to_string()),
        }
    }

    /// Handles a writable socket. On an outgoing connection, the first such event means that the connect has succeeded or failed.
    pub(crate) fn writable(&mut self, token: usize, now: Instant) {
        let is_probe = self.probe_of(token).is_some();
        let Some(conn) = self.conns.get_mut(&token) else { return };
        if !conn.connected {
            let connected = match conn.stream.tcp().take_error() {
                Ok(Some(error)) | Err(error) => Err(error),
                Ok(None) => conn.stream.tcp().peer_addr().and_then(|_| conn.set_options()),
            };
            if let Err(error) = connected {
                if error.kind() != io::ErrorKind::NotConnected {
                    self.close(token, now, error.to_string());
                }
                return;
            }
            failpoint::point!("transport::dial::connected");
            conn.connected = true;
            let lane = conn.lane.map_or(0, |l| l as u32);
            let raft_id = if is_probe { 0 } else { self.hello.raft_id };
            if !self.gate.keys.is_empty() && !conn.stream.has_tls() {
                conn.push(PeerBody::Challenge(conn.exchange.challenge()));
            }
            conn.push(PeerBody::Hello(Hello { lane, raft_id, ..self.hello.clone() }));
        }
        conn.set_writable();
    }

    /// Returns the key of the connection's link, if that link is a probe.
    pub(crate) fn probe_of(&self, token: usize) -> Option<usize> {
        let Side::Dialed { link } = self.conns.get(&token)?.side else { return None };
        (self.links.get(&link)?.purpose != Purpose::Messages).then_some(link)
    }

    /// Reports the response to a probe, and closes its connection.
    pub(crate) fn probed(&mut self, key: usize, hello: Hello, now: Instant) {
        let Some(link) = self.links.get_mut(&key) else { return };
        if hello.node_id == link.node_id && link.purpose == Purpose::Listed {
            let is_stranger = hello.cluster_id != 0 && hello.cluster_id != self.hello.cluster_id;
            let mut strangers = self.shared.strangers.lock();
            strangers.remove(&hello.node_id);
            strangers.extend(is_stranger.then_some(hello.node_id));
        } else if hello.node_id == link.node_id {
            link.peer = Some(hello.clone());
            self.events.push_back(NetEvent::Probed { address: link.address.clone(), hello });
        }
        self.link_down(key, now, String::new());
    }

    pub(crate) fn snapshot_down(&mut self, key: usize) {
        let Some(link) = self.links.get_mut(&key) else { return };
        *link.stream(Lane::Snapshot) = None;
        let Some(peer) = &link.peer else { return };
        if let Some(queues) = self.shared.peers.lock().get(&peer.raft_id) {
            *queues.lane(Lane::Snapshot).lock() = SendQueue::new(crate::queue_bytes_max(Lane::Snapshot));
            queues.notify_room();
        }
        self.events.push_back(NetEvent::SnapshotLaneDown { raft_id: peer.raft_id });
    }

    pub(crate) fn link_down(&mut self, key: usize, now: Instant, reason: String) {
        let Some(link) = self.links.get_mut(&key) else { return };
        let (streams, peer) = link.down(now);
        let is_probe = link.purpose != Purpose::Messages;
        self.is_report_outdated = true;
        for token in streams {
            if let Some(mut conn) = self.conns.remove(&token) {
                self.again.remove(&token);
                let _ = self.poll.registry().deregister(conn.stream.tcp_mut());
            }
        }
        if is_probe {
            return;
        }
        if let Some(peer) = peer {
            self.shared.close(peer.raft_id);
            self.end_duplex(peer.raft_id);
            self.events.push_back(NetEvent::PeerDown { raft_id: peer.raft_id });
        }
        let Some(link) = self.links.get_mut(&key) else { return };
        if !reason.is_empty() && link.failure != reason {
            link.failure = reason.clone();
            let (node_id, address) = (link.node_id.clone(), link.address.clone());
            self.events.push_back(NetEvent::Failed { node_id, address, reason });
        }
    }
}
