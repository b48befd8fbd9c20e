//! One poll loop over the listener and all connections.
//!
//! This file has the loop, its timers, the handling of requests and the listener. Message handling is in `streams`.

mod peer_access;
mod streams;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use codec::peer::{Hello, PeerBody};
use mio::net::{TcpListener, TcpStream};
use mio::{Events, Interest, Poll, Token, Waker};

use crate::access::Gate;
use crate::conn::{Conn, Side};
use crate::event::{NetConfig, NetEvent, PeerAddress, Sink};
use crate::handshake::{self, Refused};
use crate::link::{Link, Purpose};
use crate::outbox::{NetHandle, Request, Shared};
use crate::stream::Stream;
use crate::tls::Tls;
use crate::twins::Twins;

const LISTENER: Token = Token(0);
const WAKER: Token = Token(1);
const FIRST_STREAM: usize = 2;
/// Maximum number of incoming connections. Further connections are closed immediately. This allows for 101 members with 4
/// connections each.
const ACCEPTED_MAX: usize = 1_024;
const EVENTS_MAX: usize = 256;
const SCRATCH_BYTES: usize = 256 << 10;
/// Maximum number of removed Raft ids to remember.
const REFUSED_MAX: usize = 1_024;
/// Interval between attempts to deliver a received message while the receiver's queue is full. It applies even if `resume` is
/// never called.
const PARKED_RETRY: Duration = Duration::from_millis(20);

/// The network poll loop. One thread runs it, with [`Net::run`] or [`Net::turn`].
pub struct Net {
    pub(crate) poll: Poll,
    listener: TcpListener,
    pub(crate) shared: Arc<Shared>,
    pub(crate) hello: Hello,
    pub(crate) tls: Option<Tls>,
    pub(crate) gate: Gate,
    pub(crate) is_report_outdated: bool,
    /// The other nodes in the settings. It is empty for an observer.
    listed: Vec<PeerAddress>,
    pub(crate) links: BTreeMap<usize, Link>,
    pub(crate) conns: BTreeMap<usize, Conn>,
    pub(crate) accepted: usize,
    next_link: usize,
    pub(crate) next_token: usize,
    /// Connections that still have unread data. The poll is edge-triggered and will not report them again.
    pub(crate) again: BTreeSet<usize>,
    /// Connection events, such as a peer going up or down, that have not been delivered yet. Queuing them ensures that a failure
    /// is reported only after the failed connections have been removed.
    pub(crate) events: VecDeque<NetEvent>,
    scratch: Vec<u8>,
    /// Raft ids that were removed from the cluster.
    refused: BTreeSet<u64>,
    pub(crate) twins: Twins,
    stopping: bool,
    /// The buffer for poll events, reused across iterations of the loop.
    polled: Option<Events>,
}

/// Binds the listener. `[::]` accepts IPv4 too, and falls back to IPv4 only on a system without IPv6.
fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    match TcpListener::bind(address) {
        Err(error) if address.ip() == Ipv6Addr::UNSPECIFIED && error.kind() != io::ErrorKind::AddrInUse => {
            TcpListener::bind((Ipv4Addr::UNSPECIFIED, address.port()).into())
        }
        bound => bound,
    }
}

impl Net {
    /// Binds the listener. No connection is accepted or opened until [`Net::run`] is called.
    ///
    /// # Errors
    /// Fails if the address cannot be bound or the process has run out of file descriptors.
    pub fn bind(config: NetConfig) -> io::Result<(Self, NetHandle, SocketAddr)> {
        let poll = Poll::new()?;
        let mut listener = listen(config.listen)?;
        let address = listener.local_addr()?;
        poll.registry().register(&mut listener, LISTENER, Interest::READABLE)?;
        let shared = Arc::new(Shared::new(Waker::new(poll.registry(), WAKER)?));
        let mut hello = Hello { protocol_version: handshake::PROTOCOL_VERSION, ..config.hello };
        let gate = Gate::new(&config.access, hello.cluster_id == 0);
        gate.describe(&mut hello);
        let handle = NetHandle { shared: shared.clone() };
        let listed = if hello.duplex { Vec::new() } else { config.peers.clone() };
        let mut net = Self {
            poll,
            listener,
            shared,
            hello,
            tls: config.tls,
            gate,
            is_report_outdated: true,
            listed,
            links: BTreeMap::new(),
            conns: BTreeMap::new(),
            accepted: 0,
            next_link: 0,
            next_token: FIRST_STREAM,
            again: BTreeSet::new(),
            events: VecDeque::new(),
            scratch: vec![0; SCRATCH_BYTES],
            refused: BTreeSet::new(),
            twins: Twins::default(),
            stopping: false,
            polled: None,
        };
        net.set_links(Purpose::Messages, config.peers, Instant::now());
        net.report_access();
        Ok((net, handle, address))
    }

    /// Runs the loop until [`NetHandle::stop`] is called. Messages still queued at that point are written as far as possible
    /// without blocking.
    ///
    /// # Errors
    /// Fails if polling fails. The node can then reach no peer and should stop.
    pub fn run(mut self, mut sink: impl Sink) -> io::Result<()> {
        while self.turn(&mut sink, || None)? {}
        let up: Vec<u64> = self.shared.peers.lock().keys().copied().collect();
        for raft_id in up {
            self.shared.close(raft_id);
        }
        Ok(())
    }

    /// Runs one iteration of the loop, for a thread that has other work too. Returns false once the loop has been stopped.
    ///
    /// It writes the queued messages, waits for at most `longest()`, and reads. I/O, a timer or [`NetHandle::wake`] ends the wait
    /// early. A `wake` from before this call does not, so `longest` must return zero if the thread already has other work.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`Net::run`].
    pub fn turn(&mut self, sink: &mut impl Sink, longest: impl FnOnce() -> Option<Duration>) -> io::Result<bool> {
        let now = Instant::now();
        self.shared.expect_wake();
        self.requests(now);
        self.timers(now);
        self.write_all(now);
        self.notify(sink);
        if self.stopping {
            return Ok(false);
        }
        let timeout = self.timeout(now).into_iter().chain(longest()).min();
        let mut events = self.polled.take().unwrap_or_else(|| Events::with_capacity(EVENTS_MAX));
        match self.poll.poll(&mut events, timeout) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {
                self.polled = Some(events);
                return Ok(true);
            }
            result => result?,
        }
        let now = Instant::now();
        self.shared.awake();
        let mut readable = std::mem::take(&mut self.again);
        for event in &events {
            match event.token() {
                LISTENER => self.accept(now),
                WAKER => {}
                Token(token) => {
                    if event.is_writable() {
                        self.writable(token, now);
                    }
                    if event.is_readable() || event.is_read_closed() || event.is_error() {
                        readable.insert(token);
                    }
                }
            }
        }
        self.polled = Some(events);
        self.requests(now);
        readable.extend(self.conns.iter().filter(|(_, c)| c.parked.is_some()).map(|(t, _)| *t));
        for token in readable {
            self.readable(token, sink, now);
        }
        self.notify(sink);
        Ok(true)
    }

    fn timeout(&self, now: Instant) -> Option<Duration> {
        if !self.again.is_empty() {
            return Some(Duration::ZERO);
        }
        let dials = self.links.values().filter_map(|l| l.due_in(now));
        let hellos = self.conns.values().filter(|c| c.peer.is_none()).map(|c| c.deadline.saturating_duration_since(now));
        let parked = self.conns.values().any(|c| c.parked.is_some()).then_some(PARKED_RETRY);
        // The poll rounds timeouts down to whole milliseconds. Add one so that the loop does not spin.
        dials.chain(hellos).chain(parked).min().map(|d| if d.is_zero() { d } else { d + Duration::from_millis(1) })
    }

    fn notify(&mut self, sink: &mut impl Sink) {
        self.report_access();
        while let Some(event) = self.events.pop_front() {
            assert!(sink.deliver(event).is_none(), "bug: a sink may only return Received events");
        }
    }

    fn requests(&mut self, now: Instant) {
        let requests = std::mem::take(&mut *self.shared.requests.lock());
        for request in requests {
            match request {
                Request::Peers(peers) => self.set_peers(peers, now),
                Request::Probes(probes) => self.set_links(Purpose::Probe, probes, now),
                Request::Cluster(cluster_id) => self.set_cluster(cluster_id),
                Request::Refuse(raft_id) => self.refuse(raft_id, now),
                Request::Tls(tls) => self.tls = Some(*tls),
                Request::Access(access) => self.set_access(&access, now),
                Request::Resolved { link, address } => self.resolved(link, address, now),
                Request::Stop => self.stopping = true,
            }
        }
    }

    fn set_peers(&mut self, peers: Vec<PeerAddress>, now: Instant) {
        let others = self.listed.iter().filter(|listed| peers.iter().all(|peer| peer.node_id != listed.node_id));
        self.set_links(Purpose::Listed, others.cloned().collect(), now);
        self.set_links(Purpose::Messages, peers, now);
    }

    fn set_links(&mut self, purpose: Purpose, peers: Vec<PeerAddress>, now: Instant) {
        let gone = |l: &Link| l.purpose == purpose && !peers.iter().any(|p| p.node_id == l.node_id && p.address == l.address);
        let gone: Vec<usize> = self.links.iter().filter(|(_, l)| gone(l)).map(|(k, _)| *k).collect();
        for key in gone {
            self.link_down(key, now, String::new());
            self.links.remove(&key);
        }
        for peer in peers {
            // A node has one link for messages to each other node. It can probe any node, even itself, at several addresses.
            let is_probe = purpose == Purpose::Probe;
            let is_same =
                |l: &Link| l.purpose == purpose && l.node_id == peer.node_id && (!is_probe || l.address == peer.address);
            if self.links.values().any(is_same) || (!is_probe && peer.node_id == self.hello.node_id) {
                continue;
            }
            let seed = self.hello.incarnation ^ (self.next_link as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
            self.links.insert(self.next_link, Link::new(purpose, peer.node_id, peer.address, seed, now));
            self.next_link += 1;
        }
    }

    fn set_cluster(&mut self, cluster_id: u64) {
        self.hello.cluster_id = cluster_id;
        for conn in self.conns.values_mut().filter(|c| c.peer.is_some()) {
            let lane = conn.lane.map_or(0, |l| l as u32);
            conn.push(PeerBody::Hello(Hello { lane, ..self.hello.clone() }));
        }
    }

    fn refuse(&mut self, raft_id: u64, now: Instant) {
        if self.refused.len() >= REFUSED_MAX {
            // The list of removed nodes is full, so drop any one id. If that node connects again, the cluster rejects it and its
            // id is added back.
            self.refused.pop_first();
        }
        self.refused.insert(raft_id);
        let of_it = |c: &Conn| c.peer.as_ref().is_some_and(|p| p.raft_id == raft_id);
        let streams: Vec<usize> = self.conns.iter().filter(|(_, c)| of_it(c)).map(|(t, _)| *t).collect();
        for token in streams {
            self.close(token, now, Refused::Removed { raft_id }.to_string());
        }
    }

    fn accept(&mut self, now: Instant) {
        loop {
            match self.listener.accept() {
                Ok((stream, _)) => {
                    failpoint::point!("transport::net::accepted");
                    self.take_in(stream, now);
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                // `WouldBlock` means that no connections are pending. After any other error, such as too many open files, the
                // next event retries.
                Err(_) => return,
            }
        }
    }

    fn take_in(&mut self, mut stream: TcpStream, now: Instant) {
        if self.accepted >= ACCEPTED_MAX {
            return;
        }
        let token = self.next_token;
        self.next_token += 1;
        if self.poll.registry().register(&mut stream, Token(token), Interest::READABLE | Interest::WRITABLE).is_err() {
            return;
        }
        let stream = match &self.tls {
            None => Stream::in_clear(stream),
            Some(tls) => match tls.accepted(stream) {
                Ok(stream) => stream,
                Err(_) => return,
            },
        };
        let conn = Conn::new(stream, Side::Accepted, None, now);
        if conn.set_options().is_ok() {
            self.conns.insert(token, conn);
            self.accepted += 1;
        }
    }
}
