//! Connects [`loops::RaftLoop`] to its channels, on the node's main thread.
//!
//! This file processes a batch of events, and publishes the driver's state to other threads. The `effects` module dispatches the
//! effects.

mod effects;
mod held_entries;

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed, Ordering::Release};
use std::time::{Duration, Instant};

use codec::peer::PeerBody;
use crossbeam_channel::{Receiver, SendError, Sender};
use loops::{ApplyRequest, DiskRequest, Fetch, Input, LogRequest, Next, RaftLoop, SnapshotNews};
use node::{Event, NodeDriver, NodeView, ProposalEnd, Token};
use parking_lot::Mutex;
use store::rocks::DataDirectory;
use transport::NetHandle;

use self::held_entries::HeldEntries;
use super::clock::Clock;
use super::completion_queue::{CompletionQueue, Notice};
use super::state_cell::StateCell;
use super::subscriptions::Subscriptions;
use crate::feed::Feed;
use crate::telemetry::{Metrics, Trace};

/// Minimum time between updates of the cluster view that other threads read. A voter's raft thread runs at least once per tick, so
/// its view is at most 15 ms old. An idle observer's can be as old as its parent's last heartbeat.
const VIEW_INTERVAL: Duration = Duration::from_millis(5);
/// Minimum time between updates of the published cluster view when there are more than `MEMBERS_MANY` members. It is longer
/// because building a view of 100 members takes about 50 µs.
const VIEW_INTERVAL_MANY: Duration = Duration::from_millis(35);
const MEMBERS_MANY: usize = 16;
/// Maximum number of append times that are kept to measure commit latency.
const APPENDS_MAX: usize = 65_536;

/// A message from a peer, or another thread's response to an earlier request. The channel needs no bound, because the sockets
/// are read only when it is empty.
#[derive(Debug)]
pub(crate) enum ToRaft {
    Event(Box<Event>),
    /// The host's CPU, memory and network load, in basis points.
    Load([u32; 3]),
    /// The node must stop for the given reason.
    Halt(String),
}

impl ToRaft {
    pub(crate) fn event(event: Event) -> Self {
        Self::Event(Box::new(event))
    }
}

/// Sends messages to the raft thread and wakes it, because it waits for its sockets and not for the channel.
#[derive(Clone)]
pub(crate) struct RaftSender {
    channel: Sender<ToRaft>,
    net: Option<NetHandle>,
}

impl RaftSender {
    pub(super) fn new(channel: Sender<ToRaft>, net: NetHandle) -> Self {
        Self { channel, net: Some(net) }
    }

    /// Sends a message to the raft thread and wakes it. Fails if that thread has exited.
    pub(crate) fn send(&self, message: ToRaft) -> Result<(), SendError<ToRaft>> {
        self.channel.send(message).inspect(|()| self.net.iter().for_each(NetHandle::wake))
    }
}

#[cfg(test)]
impl From<Sender<ToRaft>> for RaftSender {
    fn from(channel: Sender<ToRaft>) -> Self {
        Self { channel, net: None }
    }
}

impl From<ToRaft> for Input {
    fn from(message: ToRaft) -> Self {
        match message {
            ToRaft::Event(event) => Self::Event(*event),
            ToRaft::Load(load_bp) => Self::Load(load_bp),
            ToRaft::Halt(reason) => Self::Halt(reason),
        }
    }
}

impl From<Input> for ToRaft {
    fn from(answer: Input) -> Self {
        match answer {
            Input::Event(event) => Self::event(event),
            Input::Load(load_bp) => Self::Load(load_bp),
            Input::Halt(reason) => Self::Halt(reason),
        }
    }
}

/// State that the raft thread publishes to other threads.
#[derive(Default)]
pub(super) struct Shared {
    /// Number of unfinished commands from local callers. `pending_bytes` is their total size.
    pub pending: AtomicUsize,
    pub pending_bytes: AtomicUsize,
    /// Number of requests queued for the log writer. `apply_depth` counts those queued for the apply thread.
    pub log_depth: AtomicUsize,
    pub apply_depth: AtomicUsize,
    pub revision: AtomicU64,
    pub view: Mutex<NodeView>,
    /// True if the node has found its state damaged and must not serve any data.
    pub fenced: AtomicBool,
    /// True once the node no longer accepts new work.
    pub stopped: AtomicBool,
}

/// A group of proposals that is in flight.
struct Waiting {
    since: Instant,
    commands: usize,
    bytes: usize,
}

pub(super) struct RaftThread {
    pub raft: RaftLoop,
    pub clock: Clock,
    /// The bounded queue of events from callers.
    pub inbox: Receiver<Event>,
    pub host: Host,
}

/// The channels that effects are sent to, and the metrics and shared state that they update.
pub(super) struct Host {
    /// Messages from peers and from the node's other threads.
    pub inner: Receiver<ToRaft>,
    pub log: Sender<LogRequest>,
    /// Receives a message from the log writer when the identity has been saved.
    pub saved: Receiver<()>,
    pub apply: Sender<ApplyRequest>,
    /// Receives a message from the apply thread when the first rows were written. For a restored cluster, the message names the
    /// directory with the rows.
    pub bootstrapped: Receiver<Option<String>>,
    pub disk: Sender<DiskRequest>,
    pub reader: Sender<Fetch>,
    pub snapshots_out: Sender<SnapshotNews>,
    pub snapshots_in: Sender<(u64, PeerBody)>,
    pub net: NetHandle,
    pub completions: Arc<CompletionQueue>,
    pub feed: Arc<Feed>,
    pub metrics: Arc<Metrics>,
    pub trace: Arc<Trace>,
    pub node_id: String,
    pub shared: Arc<Shared>,
    pub directory: Arc<DataDirectory>,
    pub state: Arc<StateCell>,
    pub subscriptions: Arc<Subscriptions>,
    pub work: Work,
}

/// State that the raft thread keeps between iterations of its loop.
#[derive(Default)]
pub(super) struct Work {
    groups: HashMap<Token, Waiting>,
    reads: HashMap<Token, Instant>,
    /// The index and append time of uncommitted entries. Used only on the leader.
    appends: VecDeque<(u64, Instant)>,
    notices: Vec<Notice>,
    held: HeldEntries,
    viewed: Option<Instant>,
    view_due: bool,
    /// Number of members in the last published cluster view. With many members the view is costly to build, so it is updated less
    /// often.
    members: usize,
    leads: bool,
    /// The cluster has removed this node.
    removed: bool,
    /// When this node last heard from the leader that it has lost, or `None` if a leader is known.
    leaderless: Option<Instant>,
    /// On a new leader that has not yet applied an entry of its own term: when the previous leader was lost.
    taking_over: Option<Instant>,
}

impl RaftThread {
    /// Completes the waiting requests and publishes that the node has stopped. `end` is the reason if it has failed. This drops
    /// the senders, so the downstream threads finish their queued work and exit.
    pub(super) fn finish(mut self, end: Option<String>) {
        failpoint::point!("runtime::raft_thread::stop");
        self.host.shared.stopped.store(true, Release);
        self.host.release_entries();
        self.finish_waiting();
        self.publish_view();
        self.host.feed.stop();
        if let Some(reason) = end {
            log::error!("this node stops: {reason}");
            self.host.completions.stopped(reason);
        }
    }

    /// Returns how long the thread can sleep if no input arrives.
    pub(super) fn idle_for(&self) -> Duration {
        let due_us = if self.inbox.is_empty() && self.host.inner.is_empty() { self.raft.driver().next_wake_us() } else { 0 };
        let idle = Duration::from_micros(due_us.saturating_sub(self.clock.now_us()));
        self.host.work.held.due_in().map_or(idle, |due_in| due_in.min(idle))
    }

    /// Passes the queued inputs to the driver, and carries out its effects.
    pub(super) fn process(&mut self) -> Next {
        let started = Instant::now();
        let (host, inbox) = (&mut self.host, &self.inbox);
        let stepped = self.raft.step(self.clock.now_us(), self.clock.wall_us(), || {
            let answer = host.inner.try_recv().ok().map(Input::from);
            let input = answer.or_else(|| inbox.try_recv().ok().map(Input::Event))?;
            if let Input::Event(event) = &input {
                host.note(event);
            }
            Some(input)
        });
        let next = match stepped {
            Ok(()) => self.execute_all(),
            Err(reason) => return Next::Halt(reason),
        };
        let Host { shared, log, apply, metrics, .. } = &self.host;
        shared.log_depth.store(log.len(), Relaxed);
        shared.apply_depth.store(apply.len(), Relaxed);
        metrics.raft_round_us.record(started.elapsed().as_micros() as u64);
        next
    }

    fn execute_all(&mut self) -> Next {
        let mut next = Next::Go;
        for effect in self.raft.ready(&mut self.host) {
            next = self.raft.execute(effect, &mut self.host);
            if !matches!(next, Next::Go) {
                break;
            }
        }
        if self.host.work.held.due_in().is_some_and(|due_in| due_in.is_zero() || !self.may_hold_entries()) {
            self.host.release_entries();
        }
        let work = &self.host.work;
        let interval = if work.members > MEMBERS_MANY { VIEW_INTERVAL_MANY } else { VIEW_INTERVAL };
        if work.view_due || work.viewed.is_none_or(|at| at.elapsed() >= interval) {
            self.publish_view();
        }
        let Host { work, completions, .. } = &mut self.host;
        if !work.notices.is_empty() {
            failpoint::point!("runtime::raft_thread::complete_before");
            completions.complete(work.notices.drain(..));
        }
        next
    }

    /// Returns whether applying entries may be delayed, which is the case on a follower where no request is waiting. Observers
    /// delay nothing, because their entries arrive in batches.
    fn may_hold_entries(&self) -> bool {
        let Host { work, subscriptions, .. } = &self.host;
        let is_awaited = work.leads || !work.groups.is_empty() || !work.reads.is_empty() || subscriptions.has_waiters();
        !is_awaited && matches!(self.raft.driver(), NodeDriver::Voter(_))
    }

    fn publish_view(&mut self) {
        let mut view = self.raft.driver().view();
        let Host { shared, state, work, .. } = &mut self.host;
        shared.fenced.store(!view.fenced.is_empty(), Release);
        view.kept_aside = state.kept_aside();
        view.removed |= work.removed;
        work.members = view.members.len();
        *shared.view.lock() = view;
        work.viewed = Some(Instant::now());
        work.view_due = false;
    }

    /// Completes every request that is still waiting at shutdown. Proposals in flight are reported as having an unknown outcome.
    fn finish_waiting(&mut self) {
        let Host { shared, work, completions, .. } = &mut self.host;
        let revision = shared.revision.load(Relaxed);
        let mut notices = std::mem::take(&mut work.notices);
        let ended = |token, end| Notice::Proposed { token, end, revision, outcomes: Vec::new() };
        notices.extend(std::mem::take(&mut work.groups).into_keys().map(|token| ended(token, ProposalEnd::OutcomeUnknown)));
        let reads = std::mem::take(&mut work.reads).into_keys();
        notices.extend(reads.map(|token| Notice::Readable { token, readable: false }));
        for event in self.inbox.try_iter() {
            match event {
                Event::Propose { token, .. } => notices.push(ended(token, ProposalEnd::NoLeader)),
                Event::ReadIndex { token, .. } => notices.push(Notice::Readable { token, readable: false }),
                Event::TransferLeader { token, .. } | Event::TakeSnapshot { token } | Event::AwaitMember { token, .. } => {
                    notices.push(Notice::Done {
                        token,
                        done: false,
                        detail: "the node is stopping. Send the request to another node".to_owned(),
                    });
                }
                Event::Beats { beats, .. } => notices.extend(beats.iter().filter(|beat| beat.token != 0).map(|beat| {
                    Notice::Beaten { token: beat.token, lease_ms: 0, heartbeat_ms: 0, stale: false, unknown: false }
                })),
                _ => {}
            }
        }
        completions.complete(notices);
    }
}
