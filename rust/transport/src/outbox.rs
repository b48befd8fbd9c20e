//! The data that other threads share with the network thread: the send queues of connected peers, and control requests.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use codec::frame::{FrameKind, to_frame};
use codec::peer::{Lane, PeerBody, PeerMessage};
use mio::Waker;
use parking_lot::{Condvar, Mutex};
use thiserror::Error;

use crate::access::{AccessReport, PeerAccess};
use crate::event::PeerAddress;
use crate::queue::{Class, SendQueue};
use crate::tls::Tls;
use crate::{frame_bytes_max, queue_bytes_max};

/// After two processes were seen using the same Raft id, the warning about it is shown for this long.
const TWIN_SHOWN: Duration = Duration::from_secs(600);
/// How long a peer whose release is too old is reported. It is refused again much sooner for as long as it runs.
const OLD_PEER_SHOWN: Duration = Duration::from_secs(15);

/// The reason why a message was not queued.
#[derive(Debug, PartialEq, Error)]
pub enum SendError {
    /// The peer is not connected. A `PeerUp` event is reported when it connects.
    #[error("the peer is not connected. Retry after it reconnects")]
    Unreachable,
    /// The lane's queue is full. Retry after a short delay.
    #[error("the peer's send queue is full. Retry after a short delay")]
    Full(Box<PeerBody>),
    /// The frame exceeds the lane's size limit. This is a bug in the caller.
    #[error("a frame of {0} bytes exceeds the lane's size limit. This is a bug; please report it")]
    TooLarge(usize),
}

/// Network counters since the node started.
#[derive(Debug, Default)]
pub struct NetCounters {
    pub bytes_sent: AtomicU64,
    pub bytes_received: AtomicU64,
    pub messages_sent: AtomicU64,
    pub messages_received: AtomicU64,
    /// Number of messages dropped because the queue was full or the peer was not connected.
    pub messages_dropped: AtomicU64,
    pub dials: AtomicU64,
    /// Number of connections rejected during the handshake.
    pub refused: AtomicU64,
    /// Number of connections closed because of a malformed frame.
    pub malformed: AtomicU64,
    /// Number of peers that are currently connected.
    pub peers_up: AtomicU64,
}

/// The send queues of one connected peer, one for each lane.
pub(crate) struct PeerQueues {
    lanes: [Mutex<SendQueue>; 4],
    room: Condvar,
    /// Whether the peer has disconnected, so that the queues will never be drained.
    closed: AtomicBool,
}

impl PeerQueues {
    pub(crate) fn new() -> Self {
        let lanes = Lane::ALL.map(|lane| Mutex::new(SendQueue::new(queue_bytes_max(lane))));
        Self { lanes, room: Condvar::new(), closed: AtomicBool::new(false) }
    }

    pub(crate) fn lane(&self, lane: Lane) -> &Mutex<SendQueue> {
        &self.lanes[lane as usize]
    }

    pub(crate) fn notify_room(&self) {
        self.room.notify_all();
    }

    fn close(&self) {
        self.closed.store(true, Ordering::Release);
        // A sender may have just read `closed` as false and be about to wait. It holds its queue's lock until it is waiting.
        // Taking each lock here ensures that such a sender receives the notification below.
        for lane in &self.lanes {
            drop(lane.lock());
        }
        self.room.notify_all();
    }
}

/// A control request for the network thread.
pub(crate) enum Request {
    Peers(Vec<PeerAddress>),
    Probes(Vec<PeerAddress>),
    Cluster(u64),
    Refuse(u64),
    Tls(Box<Tls>),
    Access(PeerAccess),
    Resolved { link: usize, address: Result<std::net::SocketAddr, String> },
    Stop,
}

pub(crate) struct Shared {
    pub(crate) peers: Mutex<BTreeMap<u64, Arc<PeerQueues>>>,
    pub(crate) requests: Mutex<Vec<Request>>,
    pub(crate) counters: NetCounters,
    /// The time at which a duplicate Raft id was last seen, and a description of that conflict.
    pub(crate) twin: Mutex<Option<(Instant, String)>>,
    pub(crate) strangers: Mutex<BTreeSet<String>>,
    /// The time and reason of the last refusal of a peer whose release is too old.
    pub(crate) old_peer: Mutex<Option<(Instant, String)>>,
    pub(crate) access: Mutex<AccessReport>,
    waker: Waker,
    /// True if the network thread needs no wake-up, because it will check the queues and requests before it next waits.
    woken: AtomicBool,
}

impl Shared {
    pub(crate) fn new(waker: Waker) -> Self {
        Self {
            peers: Mutex::default(),
            requests: Mutex::default(),
            counters: NetCounters::default(),
            twin: Mutex::default(),
            strangers: Mutex::default(),
            access: Mutex::default(),
            old_peer: Mutex::default(),
            waker,
            woken: AtomicBool::new(false),
        }
    }

    pub(crate) fn wake(&self) {
        if !self.woken.swap(true, Ordering::AcqRel) {
            // Writing to an eventfd fails only if its counter is full, and in that case a wakeup is already pending.
            let _ = self.waker.wake();
        }
    }

    /// Makes the next `wake` interrupt the network thread's wait. That thread calls this before it checks the queues and
    /// requests.
    pub(crate) fn expect_wake(&self) {
        // Use a swap, not a store, so that this thread also sees everything that was queued before the last `wake`.
        self.woken.swap(false, Ordering::AcqRel);
    }

    pub(crate) fn awake(&self) {
        self.woken.swap(true, Ordering::AcqRel);
    }

    pub(crate) fn request(&self, request: Request) {
        self.requests.lock().push(request);
        self.wake();
    }

    pub(crate) fn open(&self, raft_id: u64) -> Arc<PeerQueues> {
        let queues = Arc::new(PeerQueues::new());
        let mut peers = self.peers.lock();
        if let Some(old) = peers.insert(raft_id, queues.clone()) {
            old.close();
        }
        self.counters.peers_up.store(peers.len() as u64, Ordering::Relaxed);
        queues
    }

    pub(crate) fn close(&self, raft_id: u64) {
        let mut peers = self.peers.lock();
        if let Some(queues) = peers.remove(&raft_id) {
            queues.close();
        }
        self.counters.peers_up.store(peers.len() as u64, Ordering::Relaxed);
    }
}

/// A handle for sending messages to peers from any thread.
#[derive(Clone)]
pub struct NetHandle {
    pub(crate) shared: Arc<Shared>,
}

impl NetHandle {
    /// Queues a message for a peer without blocking.
    ///
    /// # Errors
    /// Returns a [`SendError`] if the message was not queued.
    pub fn send(&self, to: u64, lane: Lane, body: PeerBody) -> Result<(), SendError> {
        self.send_waiting(to, lane, body, Duration::ZERO)
    }

    /// Works like [`NetHandle::send`], but blocks for up to `timeout` if the queue is full.
    pub fn send_waiting(&self, to: u64, lane: Lane, body: PeerBody, timeout: Duration) -> Result<(), SendError> {
        let counters = &self.shared.counters;
        let Some(queues) = self.shared.peers.lock().get(&to).cloned() else {
            counters.messages_dropped.fetch_add(1, Ordering::Relaxed);
            return Err(SendError::Unreachable);
        };
        let class = if matches!(body, PeerBody::Raft(_)) { Class::Droppable } else { Class::Kept };
        let message = PeerMessage { body: Some(body) };
        let frame = to_frame(FrameKind::Peer, &message);
        if frame.len() > frame_bytes_max(lane) {
            return Err(SendError::TooLarge(frame.len()));
        }
        let mut queue = queues.lane(lane).lock();
        if !timeout.is_zero() && queue.bytes() + frame.len() > queue_bytes_max(lane) {
            let enough = queue_bytes_max(lane).saturating_sub(frame.len());
            let full = |q: &mut SendQueue| q.bytes() > enough && !q.is_empty() && !queues.closed.load(Ordering::Acquire);
            queues.room.wait_while_for(&mut queue, full, timeout);
        }
        if queues.closed.load(Ordering::Acquire) {
            return Err(SendError::Unreachable);
        }
        if !queue.push(frame, class) {
            drop(queue);
            counters.messages_dropped.fetch_add(1, Ordering::Relaxed);
            return Err(message.body.map_or(SendError::Unreachable, |body| SendError::Full(Box::new(body))));
        }
        drop(queue);
        counters.messages_sent.fetch_add(1, Ordering::Relaxed);
        self.shared.wake();
        Ok(())
    }

    /// Ends the wait of [`crate::Net::turn`].
    pub fn wake(&self) {
        self.shared.wake();
    }

    /// Returns whether the peer is connected, so that messages can be queued for it.
    pub fn is_up(&self, raft_id: u64) -> bool {
        self.shared.peers.lock().contains_key(&raft_id)
    }

    /// Replaces the list of peers to connect to. Connections to peers whose address is unchanged stay open.
    pub fn set_peers(&self, peers: Vec<PeerAddress>) {
        self.shared.request(Request::Peers(peers));
    }

    /// Replaces the list of addresses to probe about once a second. A probe only asks for the `Hello` of the node at the address,
    /// and does not affect that node's other connections.
    pub fn set_probes(&self, probes: Vec<PeerAddress>) {
        self.shared.request(Request::Probes(probes));
    }

    /// Returns the nodes in the settings that belonged to another cluster when they last answered.
    pub fn strangers(&self) -> Vec<String> {
        self.shared.strangers.lock().iter().cloned().collect()
    }

    /// Sets this node's cluster id, and sends a new `Hello` to all connected peers.
    pub fn set_cluster(&self, cluster_id: u64) {
        self.shared.request(Request::Cluster(cluster_id));
    }

    /// Rejects a Raft id that was removed from the cluster. Its connections are closed, and it is notified of its removal
    /// whenever it reconnects.
    pub fn refuse(&self, raft_id: u64) {
        self.shared.request(Request::Refuse(raft_id));
    }

    /// Replaces the TLS certificates for new connections. Existing connections stay open. Use this only on a node that was
    /// started with TLS.
    pub fn set_tls(&self, tls: Tls) {
        self.shared.request(Request::Tls(Box::new(tls)));
    }

    /// Replaces the secrets and the cluster's demands, also for the open connections.
    pub fn set_access(&self, access: PeerAccess) {
        self.shared.request(Request::Access(access));
    }

    pub fn access(&self) -> AccessReport {
        self.shared.access.lock().clone()
    }

    /// Returns a warning if two processes were seen using the same Raft id in the last ten minutes, and otherwise an empty
    /// string.
    pub fn twin(&self) -> String {
        let twin = self.shared.twin.lock();
        twin.as_ref().filter(|(seen, _)| seen.elapsed() < TWIN_SHOWN).map(|(_, text)| text.clone()).unwrap_or_default()
    }

    /// Returns the reason if a peer has recently been refused because its release is too old. That release cannot detect it.
    pub fn old_peer(&self) -> Option<String> {
        let old_peer = self.shared.old_peer.lock();
        old_peer.as_ref().filter(|(seen, _)| seen.elapsed() < OLD_PEER_SHOWN).map(|(_, reason)| reason.clone())
    }

    /// Notifies the network thread that the receiver of its events has room again, so that it retries undelivered messages.
    pub fn resume(&self) {
        self.shared.wake();
    }

    pub fn counters(&self) -> &NetCounters {
        &self.shared.counters
    }

    /// Makes [`crate::Net::run`] return.
    pub fn stop(&self) {
        self.shared.request(Request::Stop);
    }
}
