//! The thread that owns the driver: [`loops::RaftLoop`] between its channels.
//!
//! When it takes a turn, and what other threads see of it; where the effects go is in `effects`.

mod effects;

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed, Ordering::Release};
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Sender, select_biased};
use loops::{ApplyRequest, DiskRequest, Fetch, Input, LogRequest, Next, RaftLoop, SnapshotNews};
use node::{Event, NodeView, ProposalEnd, Token};
use parking_lot::Mutex;
use store::rocks::DataDirectory;
use transport::NetHandle;

use super::clock::Clock;
use super::completion_queue::{CompletionQueue, Notice};
use super::state_cell::StateCell;
use crate::feed::Feed;
use crate::telemetry::{Metrics, Trace};

/// The view is published with the first turn after this time: with the tick, it is at most 15 ms old.
const VIEW_INTERVAL: Duration = Duration::from_millis(5);
/// The same with more members than this: a view of a hundred costs a twentieth of a millisecond.
const VIEW_INTERVAL_MANY: Duration = Duration::from_millis(35);
const MEMBERS_MANY: usize = 16;
/// Entries whose append time is remembered for the commit latency.
const APPENDS_MAX: usize = 65_536;

/// What other threads of this node tell the raft thread. Answers only, so it needs no bound.
#[derive(Debug)]
pub(crate) enum ToRaft {
    Event(Box<Event>),
    /// This machine's load in basis points: cpu, memory, network.
    Load([u32; 3]),
    /// The node cannot go on.
    Halt(String),
}

impl ToRaft {
    pub(crate) fn event(event: Event) -> Self {
        Self::Event(Box::new(event))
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

/// Numbers that other threads read.
#[derive(Default)]
pub(super) struct Shared {
    /// Commands and bytes of local callers that are not complete.
    pub pending: AtomicUsize,
    pub pending_bytes: AtomicUsize,
    /// Requests that wait for the log writer and the apply thread.
    pub log_depth: AtomicUsize,
    pub apply_depth: AtomicUsize,
    pub revision: AtomicU64,
    pub view: Mutex<NodeView>,
    /// The node has fenced itself: nothing is served.
    pub fenced: AtomicBool,
    /// The node takes no new work.
    pub stopped: AtomicBool,
}

/// A group under way.
struct Waiting {
    since: Instant,
    commands: usize,
    bytes: usize,
}

pub(super) struct RaftThread {
    pub raft: RaftLoop,
    pub clock: Clock,
    /// From callers and peers: bounded.
    pub inbox: Receiver<Event>,
    pub host: Host,
}

/// Where effects go, and what is measured and shown of them.
pub(super) struct Host {
    /// What the other threads answer.
    pub inner: Receiver<ToRaft>,
    pub log: Sender<LogRequest>,
    /// From the log writer: the identity is saved.
    pub saved: Receiver<()>,
    pub apply: Sender<ApplyRequest>,
    /// From the apply thread: the first rows are there, or wait in the directory that is named.
    pub bootstrapped: Receiver<Option<String>>,
    pub disk: Sender<DiskRequest>,
    pub reader: Sender<Fetch>,
    pub snapshots_out: Sender<SnapshotNews>,
    pub net: NetHandle,
    pub completions: Arc<CompletionQueue>,
    pub feed: Arc<Feed>,
    pub metrics: Arc<Metrics>,
    pub trace: Arc<Trace>,
    pub node_id: String,
    pub shared: Arc<Shared>,
    pub directory: Arc<DataDirectory>,
    pub state: Arc<StateCell>,
    pub work: Work,
}

/// What the raft thread remembers between turns.
#[derive(Default)]
pub(super) struct Work {
    groups: HashMap<Token, Waiting>,
    reads: HashMap<Token, Instant>,
    /// Leader: when entries were appended.
    appends: VecDeque<(u64, Instant)>,
    notices: Vec<Notice>,
    viewed: Option<Instant>,
    view_due: bool,
    /// Members in the last view: what it costs to make one.
    members: usize,
    leads: bool,
    /// The cluster has removed this node.
    removed: bool,
    /// Since when no leader is known.
    leaderless: Option<Instant>,
    /// The same on a leader that has not applied an entry of its own term yet.
    taking_over: Option<Instant>,
}

impl RaftThread {
    /// Runs until the driver is ready to stop or cannot go on. When it returns, its senders are gone,
    /// so that the threads behind it finish what they have and end.
    pub(super) fn run(mut self) {
        let end = loop {
            match self.turn() {
                Next::Go => {}
                Next::Ready => break None,
                Next::Halt(reason) => break Some(reason),
            }
        };
        failpoint::point!("runtime::raft_thread::stop");
        self.host.shared.stopped.store(true, Release);
        self.finish_waiting();
        self.publish_view();
        self.host.feed.stop();
        if let Some(reason) = end {
            log::error!("this node stops: {reason}");
            self.host.completions.stopped(reason);
        }
    }

    fn turn(&mut self) -> Next {
        let wait = Duration::from_micros(self.raft.driver().next_wake_us().saturating_sub(self.clock.now_us()));
        let mut first = None;
        select_biased! {
            recv(self.host.inner) -> message => match message {
                Ok(message) => first = Some(message.into()),
                Err(_) => return Next::Halt("the threads behind the raft thread have ended".to_owned()),
            },
            recv(self.inbox) -> message => match message {
                Ok(event) => first = Some(Input::Event(event)),
                Err(_) => return Next::Halt("nobody can reach the raft thread any more".to_owned()),
            },
            default(wait) => {}
        }
        let started = Instant::now();
        let (host, inbox) = (&mut self.host, &self.inbox);
        let stepped = self.raft.step(self.clock.now_us(), self.clock.wall_us(), || {
            let answer = first.take().or_else(|| host.inner.try_recv().ok().map(Input::from));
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

    /// Whoever still waits when the node stops hears that the outcome is unknown here.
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
                    notices.push(Notice::Done { token, done: false, detail: "the node is stopping".to_owned() });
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
