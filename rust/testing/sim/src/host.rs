//! One node of the simulated cluster: its disk, its clocks, and its process if it is running.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use codec::log::{Identity, LogBase, LogEntry};
use codec::peer::Hello;
use consensus::Consensus;
use loops::{ApplyLoop, ApplyRequest, DiskRequest, LogRequest, LogWriter, RaftLoop, SnapshotQueue};
use node::{ApplyDriver, Event, NodeDriver, Token};

use crate::clock::Clock;
use crate::disk::Disk;
use crate::queue::Time;

/// The same batch limits as in `runtime::Config`.
const LOG_BATCH_BYTES_MAX: usize = 1 << 20;
const APPLY_BATCH_BYTES_MAX: usize = 4 << 20;

/// The role of a simulated host in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// The host is a member of the cluster or is about to join it.
    Member,
    /// The host has an empty disk and has never been started.
    Spare,
    /// The host was removed from the cluster or permanently lost, and never runs again.
    Gone,
}

pub struct Host {
    pub part: Part,
    /// Whether the node is an observer, which follows the committed log without storing it.
    pub observer: bool,
    pub raft_id: u64,
    pub node_id: String,
    pub disk: Disk,
    pub clock: Clock,
    pub process: Option<Process>,
    /// Identifies the node's current process. It is incremented on every start and stop, so that events scheduled for an earlier
    /// process can be ignored.
    pub number: u64,
    /// Extra latency of each disk write in microseconds, and the time until which it applies.
    pub slow_disk: (u64, Time),
    /// The time until which no disk write completes.
    pub disk_stalled_until: Time,
    /// Whether the next write to the log or the state will fail.
    pub fail_next_write: bool,
    /// The time until which the apply loop is stalled.
    pub apply_stalled_until: Time,
    /// The time at which a stopped process will be restarted.
    pub restart_at: Option<Time>,
}

/// A caller that is waiting for a response from a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Waiter {
    Client { client: usize, serial: u64 },
    Agent { agent: usize, serial: u64 },
    Beat { agent: usize, registration: u64, sent: Time },
    Nobody,
}

/// A transfer of a snapshot to one peer.
#[derive(Clone, Debug)]
pub struct Transfer {
    pub number: u64,
    pub to: u64,
    pub index: u64,
    pub raft_message: Bytes,
}

/// The Raft term of each entry in a node's log, for use by the invariant checks. It includes all entries passed to the log
/// writer, even if they are not synced yet.
#[derive(Default)]
pub struct Shadow {
    pub base: (u64, u64),
    pub terms: VecDeque<u64>,
}

pub struct Process {
    pub raft: RaftLoop,
    pub apply: ApplyLoop,
    pub incarnation: u64,
    /// Template for the `Hello` handshake message that this node sends to its peers. The fields that depend on the connection are
    /// filled in later.
    pub hello: Hello,
    pub inbox: VecDeque<Event>,
    pub turn_at: Option<Time>,
    pub paused_until: Time,
    pub log: LogWriter,
    pub log_queue: VecDeque<LogRequest>,
    /// The request that the log writer is currently writing.
    pub log_work: Option<LogRequest>,
    pub apply_queue: VecDeque<ApplyRequest>,
    pub applying: bool,
    pub disk_queue: VecDeque<DiskRequest>,
    pub disk_busy: bool,
    /// Number of received snapshots that are already recorded in the log but that the apply loop has not started loading.
    pub installs_logged: u32,
    pub waiters: BTreeMap<Token, Waiter>,
    pub shadow: Shadow,
    pub snapshots: SnapshotQueue,
    /// The outgoing snapshot transfer in progress.
    pub sending: Option<Transfer>,
    pub policy_due: bool,
    /// Raft ids of the nodes that were removed from the cluster. If one of them connects, it is notified of its removal and
    /// disconnected.
    pub refused: BTreeSet<u64>,
    /// For an observer, the ids of the nodes that it connects to.
    pub dialed: BTreeSet<String>,
}

impl Process {
    /// Creates a process with empty queues.
    pub fn new(driver: NodeDriver, apply: Option<ApplyDriver>, hello: Hello, shadow: Shadow) -> Self {
        let incarnation = hello.incarnation;
        Self {
            raft: RaftLoop::new(driver),
            apply: ApplyLoop::new(apply, incarnation, false, APPLY_BATCH_BYTES_MAX),
            incarnation,
            hello,
            inbox: VecDeque::new(),
            turn_at: None,
            paused_until: 0,
            log: LogWriter::new(LOG_BATCH_BYTES_MAX),
            log_queue: VecDeque::new(),
            log_work: None,
            apply_queue: VecDeque::new(),
            applying: false,
            disk_queue: VecDeque::new(),
            disk_busy: false,
            installs_logged: 0,
            waiters: BTreeMap::new(),
            shadow,
            snapshots: SnapshotQueue::default(),
            sending: None,
            policy_due: false,
            refused: BTreeSet::new(),
            dialed: BTreeSet::new(),
        }
    }

    /// Returns the node's Raft state, or `None` for an observer.
    pub fn consensus(&self) -> Option<&Consensus> {
        match self.raft.driver() {
            NodeDriver::Voter(driver) => driver.consensus(),
            NodeDriver::Observer(_) => None,
        }
    }
}

impl Shadow {
    pub fn new(base: &LogBase, entries: &[LogEntry]) -> Self {
        Self { base: (base.index, base.term), terms: entries.iter().map(|e| e.term).collect() }
    }

    pub fn last(&self) -> u64 {
        self.base.0 + self.terms.len() as u64
    }

    pub fn term(&self, index: u64) -> Option<u64> {
        if index == self.base.0 {
            return Some(self.base.1);
        }
        self.terms.get(index.checked_sub(self.base.0 + 1)? as usize).copied()
    }

    /// Appends entries, replacing any existing entries at or after the index of the first new one.
    pub fn append(&mut self, entries: &[LogEntry]) {
        if let Some(first) = entries.first() {
            self.terms.truncate((first.index - self.base.0 - 1) as usize);
            self.terms.extend(entries.iter().map(|e| e.term));
        }
    }

    pub fn truncate(&mut self, index: u64) {
        if let Some(term) = self.term(index) {
            self.terms.drain(..(index - self.base.0) as usize);
            self.base = (index, term);
        }
    }

    pub fn install(&mut self, index: u64, term: u64) {
        self.base = (index, term);
        self.terms.clear();
    }
}

impl Host {
    /// Gives the host a new node id and an empty disk.
    pub fn rename(&mut self, name: &str) {
        let identity = Identity { raft_id: self.raft_id, node_id: name.to_owned(), ..Identity::default() };
        self.disk = Disk::new(identity);
        name.clone_into(&mut self.node_id);
    }

    pub fn up(&self) -> bool {
        self.process.is_some()
    }

    /// Returns the running process if it has this number.
    pub fn process(&mut self, number: u64) -> Option<&mut Process> {
        if self.number == number { self.process.as_mut() } else { None }
    }
}
