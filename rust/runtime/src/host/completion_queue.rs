//! Completions and hints on their way to the edge, and the descriptor that wakes it up.
//!
//! What always holds:
//! * a slot is reserved when work is proposed ([`CompletionQueue::reserve`]), so a completion always fits
//!   (invariants.md: reserve-before-propose);
//! * hints (a watched task changed, …) are kept once each, so the sets of [`crate::host::subscriptions`] bound them;
//! * the descriptor is readable exactly while something is inside, and written only when the queue
//!   turns from empty to not: a thousand completions cost one wake-up.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::os::fd::RawFd;
use std::sync::Arc;

use codec::command::BlobId;
use codec::row::Status;
use codec::{Outcome, TaskId};
use node::{ProposalEnd, Token};
use parking_lot::Mutex;

use super::agent_news::AgentNews;
use super::event_fd::EventFd;

/// What [`CompletionQueue::drain`] returns.
#[derive(Clone, Debug, PartialEq)]
pub enum Notice {
    /// A group of proposals ended; `revision` is the node's own when it did.
    Proposed {
        token: Token,
        end: ProposalEnd,
        revision: u64,
        outcomes: Vec<Outcome>,
    },
    /// Local state is as new as the read index (or the round failed).
    Readable {
        token: Token,
        readable: bool,
    },
    Beaten {
        token: Token,
        lease_ms: u64,
        heartbeat_ms: u64,
        stale: bool,
        unknown: bool,
    },
    /// The end of a leadership transfer or a snapshot.
    Done {
        token: Token,
        done: bool,
        detail: String,
    },
    Task {
        task: TaskId,
        status: Status,
    },
    Agent {
        agent_id: Arc<str>,
        news: AgentNews,
    },
    /// A wait for a lock is over: with the lock under `token`, or without it (0).
    Lock {
        asked: u64,
        token: u64,
    },
    /// Events up to this revision can be read.
    Events {
        revision: u64,
    },
    /// A schedule changed or fired: the next due time may be another.
    Schedules,
    /// A blob has other copies than before, or was deleted.
    Blob(BlobId),
    /// Any blob may have changed; with `verify`, an operator asks for all files to be read.
    Blobs {
        verify: bool,
    },
    Leader {
        node_id: Option<String>,
        term: u64,
        is_self: bool,
    },
    /// The node cannot go on.
    Stopped {
        detail: String,
    },
}

/// Every slot is taken: push back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the completion ring is full")]
pub struct QueueFull;

#[derive(Default)]
struct Inside {
    reserved: usize,
    completions: VecDeque<Notice>,
    tasks: BTreeMap<TaskId, Status>,
    agents: BTreeMap<Arc<str>, AgentNews>,
    locks: BTreeMap<u64, u64>,
    events: Option<u64>,
    schedules: bool,
    blobs: BTreeSet<BlobId>,
    all_blobs: Option<bool>,
    leader: Option<Notice>,
    stopped: Option<Notice>,
    /// The descriptor has been written and not read since.
    awake: bool,
}

impl Inside {
    fn is_empty(&self) -> bool {
        let hints = self.tasks.is_empty() && self.agents.is_empty() && self.locks.is_empty();
        hints
            && self.events.is_none()
            && !self.schedules
            && self.blobs.is_empty()
            && self.all_blobs.is_none()
            && self.completions.is_empty()
            && self.leader.is_none()
            && self.stopped.is_none()
    }

    /// The rare and urgent first, then completions, then hints.
    fn pop(&mut self) -> Option<Notice> {
        if let Some(notice) = self.stopped.take().or_else(|| self.leader.take()) {
            return Some(notice);
        }
        if let Some(notice) = self.completions.pop_front() {
            self.reserved -= 1;
            return Some(notice);
        }
        if let Some((asked, token)) = self.locks.pop_first() {
            return Some(Notice::Lock { asked, token });
        }
        if let Some((task, status)) = self.tasks.pop_first() {
            return Some(Notice::Task { task, status });
        }
        if let Some((agent_id, news)) = self.agents.pop_first() {
            return Some(Notice::Agent { agent_id, news });
        }
        if std::mem::take(&mut self.schedules) {
            return Some(Notice::Schedules);
        }
        if let Some(verify) = self.all_blobs.take() {
            return Some(Notice::Blobs { verify });
        }
        if let Some(id) = self.blobs.pop_first() {
            return Some(Notice::Blob(id));
        }
        self.events.take().map(|revision| Notice::Events { revision })
    }
}

/// Shared by all threads that complete something and the one that drains.
pub struct CompletionQueue {
    capacity: usize,
    inside: Mutex<Inside>,
    wake: EventFd,
}

impl CompletionQueue {
    /// A queue for at most `capacity` completions that are reserved or waiting to be drained.
    ///
    /// # Errors
    /// The process has no file descriptor left.
    pub fn new(capacity: usize) -> io::Result<Self> {
        Ok(Self { capacity, inside: Mutex::new(Inside::default()), wake: EventFd::new()? })
    }

    /// Readable while [`CompletionQueue::drain`] has something to return. It lives as long as the queue.
    pub fn notify_fd(&self) -> RawFd {
        self.wake.fd()
    }

    /// Reserves `slots` completions; each is given back when it is drained or by [`CompletionQueue::release`].
    ///
    /// # Errors
    /// [`QueueFull`], with nothing reserved.
    pub fn reserve(&self, slots: usize) -> Result<(), QueueFull> {
        let mut inside = self.inside.lock();
        if inside.reserved.saturating_add(slots) > self.capacity {
            return Err(QueueFull);
        }
        inside.reserved += slots;
        Ok(())
    }

    /// Gives slots back whose work was never proposed.
    pub fn release(&self, slots: usize) {
        let mut inside = self.inside.lock();
        assert!(slots <= inside.reserved - inside.completions.len(), "only unused slots are released");
        inside.reserved -= slots;
    }

    /// Completes reserved work, in order.
    ///
    /// # Panics
    /// When more is completed than was reserved: a bug that would fill the queue without bound.
    pub fn complete(&self, notices: impl IntoIterator<Item = Notice>) {
        self.put(|inside| {
            inside.completions.extend(notices);
            assert!(inside.completions.len() <= inside.reserved, "a completion without a reserved slot");
        });
    }

    /// Tells hints; the caller has asked [`crate::host::subscriptions::Subscriptions`] for each.
    pub fn hint(&self, hints: &mut Hints) {
        if hints.is_empty() {
            return;
        }
        self.put(|inside| {
            inside.tasks.append(&mut hints.tasks);
            for (agent, news) in std::mem::take(&mut hints.agents) {
                inside.agents.entry(agent).or_default().merge(news);
            }
            inside.locks.append(&mut hints.locks);
            inside.events = hints.events.take().or(inside.events);
            inside.schedules |= hints.schedules;
            inside.blobs.extend(std::mem::take(&mut hints.blobs));
        });
    }

    /// See [`Notice::Blobs`].
    pub fn all_blobs(&self, verify: bool) {
        self.put(|inside| inside.all_blobs = inside.all_blobs.max(Some(verify)));
    }

    /// Replaces what was last told of the leader.
    pub fn leader(&self, node_id: Option<String>, term: u64, is_self: bool) {
        self.put(|inside| inside.leader = Some(Notice::Leader { node_id, term, is_self }));
    }

    /// The first reason is the one that counts.
    pub fn stopped(&self, detail: String) {
        self.put(|inside| {
            inside.stopped.get_or_insert(Notice::Stopped { detail });
        });
    }

    /// Takes up to `limit` notices. The descriptor stays readable if more are left.
    pub fn drain(&self, limit: usize) -> Vec<Notice> {
        let mut inside = self.inside.lock();
        let mut taken = Vec::new();
        while taken.len() < limit
            && let Some(notice) = inside.pop()
        {
            taken.push(notice);
        }
        if inside.awake && inside.is_empty() {
            inside.awake = false;
            self.wake.clear();
        }
        taken
    }

    /// The descriptor moves under the lock, so that it and `awake` cannot differ.
    fn put(&self, change: impl FnOnce(&mut Inside)) {
        let mut inside = self.inside.lock();
        change(&mut inside);
        if !inside.awake && !inside.is_empty() {
            inside.awake = true;
            self.wake.signal();
        }
    }
}

/// Hints of one batch, gathered by the apply thread and told at once.
#[derive(Default)]
pub struct Hints {
    pub tasks: BTreeMap<TaskId, Status>,
    pub agents: BTreeMap<Arc<str>, AgentNews>,
    pub locks: BTreeMap<u64, u64>,
    pub events: Option<u64>,
    pub schedules: bool,
    pub blobs: Vec<BlobId>,
}

impl Hints {
    /// Each of these agents is to look at everything.
    pub fn of_all(agents: Vec<Arc<str>>) -> Self {
        Self { agents: agents.into_iter().map(|agent| (agent, AgentNews::all())).collect(), ..Self::default() }
    }

    /// News of a task, or without one of the agent itself.
    pub fn of_agent(&mut self, agent: &Arc<str>, task: Option<TaskId>) {
        self.agents.entry(agent.clone()).or_default().add(task);
    }

    pub fn is_empty(&self) -> bool {
        let none = self.tasks.is_empty() && self.agents.is_empty() && self.locks.is_empty();
        none && self.events.is_none() && !self.schedules && self.blobs.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn readable(queue: &CompletionQueue) -> bool {
        let mut poll = libc::pollfd { fd: queue.notify_fd(), events: libc::POLLIN, revents: 0 };
        // SAFETY: one valid `pollfd`.
        unsafe { libc::poll(&mut poll, 1, 0) == 1 }
    }

    fn read_completion(token: Token) -> Notice {
        Notice::Readable { token, readable: true }
    }

    /// Scenario: three completions in two steps → the descriptor is readable until the last is drained.
    #[test]
    fn the_descriptor_is_readable_exactly_while_something_is_inside() {
        let queue = CompletionQueue::new(8).expect("queue");
        assert!(!readable(&queue));
        queue.reserve(3).expect("room");
        queue.complete([read_completion(1), read_completion(2)]);
        queue.complete([read_completion(3)]);
        assert!(readable(&queue));
        assert_eq!(queue.drain(2), [read_completion(1), read_completion(2)]);
        assert!(readable(&queue));
        assert_eq!(queue.drain(2), [read_completion(3)]);
        assert!(!readable(&queue));
        assert_eq!(queue.drain(2), []);
        queue.leader(None, 2, false);
        assert!(readable(&queue));
    }

    #[test]
    fn a_full_ring_takes_nothing_until_it_is_drained() {
        let queue = CompletionQueue::new(2).expect("queue");
        queue.reserve(2).expect("room");
        assert_eq!(queue.reserve(1), Err(QueueFull));
        queue.release(1);
        queue.reserve(1).expect("released");
        queue.complete([read_completion(1), read_completion(2)]);
        assert_eq!(queue.reserve(1), Err(QueueFull), "a completion holds its slot until it is drained");
        queue.drain(1);
        queue.reserve(1).expect("drained");
    }

    #[test]
    #[should_panic(expected = "without a reserved slot")]
    fn nothing_completes_without_a_slot() {
        CompletionQueue::new(2).expect("queue").complete([read_completion(1)]);
    }

    /// Scenario: a task changes twice and events move on twice before the edge looks → one hint each.
    #[test]
    fn hints_are_kept_once_with_the_newest_value() {
        let queue = CompletionQueue::new(1).expect("queue");
        let task = TaskId([7; 16]);
        for (status, revision) in [(Status::Assigned, 4), (Status::Running, 5)] {
            let mut hints = Hints { events: Some(revision), ..Hints::default() };
            hints.tasks.insert(task, status);
            hints.agents.entry("a".into()).or_default().add(Some(task));
            queue.hint(&mut hints);
            assert!(hints.is_empty());
        }
        let expected = [
            Notice::Task { task, status: Status::Running },
            Notice::Agent { agent_id: "a".into(), news: AgentNews { tasks: [task].into(), ..AgentNews::default() } },
            Notice::Events { revision: 5 },
        ];
        assert_eq!(queue.drain(10), expected);
    }

    #[test]
    fn threads_lose_nothing() {
        let queue = CompletionQueue::new(4_000).expect("queue");
        std::thread::scope(|scope| {
            for thread in 0..4 {
                let queue = &queue;
                scope.spawn(move || {
                    for number in 0..1_000 {
                        queue.reserve(1).expect("room");
                        queue.complete([read_completion(thread * 1_000 + number)]);
                    }
                });
            }
            let mut seen = 0;
            while seen < 4_000 {
                seen += queue.drain(64).len();
                std::thread::yield_now();
            }
        });
        assert!(!readable(&queue) && queue.drain(1).is_empty());
    }
}
