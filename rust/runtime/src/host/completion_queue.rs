//! The queue that carries notifications to the Python event loop, and the file descriptor that wakes the loop. A completion is
//! the result of a request. A hint reports that something watched has changed, such as a task.
//!
//! Invariants:
//! * A slot is reserved when work is proposed ([`CompletionQueue::reserve`]), so its completion always fits
//!   (invariants.md: reserve-before-propose).
//! * Hints are deduplicated, so there is at most one for each watched item in [`crate::host::subscriptions`].
//! * The descriptor is readable exactly while the queue is not empty. It is written only when the queue stops being empty, so a
//!   thousand completions cost one wake-up.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::os::fd::RawFd;
use std::sync::Arc;

use codec::command::BlobId;
use codec::row::Status;
use codec::{Outcome, TaskId};
use node::{ProposalEnd, Service, Token};
use parking_lot::Mutex;

use super::event_fd::EventFd;
use super::subscriptions::ANY_AGENT;
use loops::AgentNews;

/// An item returned by [`CompletionQueue::drain`].
#[derive(Clone, Debug, PartialEq)]
pub enum Notice {
    /// A group of proposals finished. `revision` is this node's revision at that moment.
    Proposed {
        token: Token,
        end: ProposalEnd,
        revision: u64,
        outcomes: Vec<Outcome>,
    },
    /// The local state has caught up with the read index, or the read index request failed.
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
    /// An administrative operation finished, such as a leadership transfer or a snapshot.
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
    /// A wait for a lock finished. `token` is the fencing token, or 0 if the lock was not acquired.
    Lock {
        asked: u64,
        token: u64,
    },
    /// A session changed or was deleted.
    Conversation {
        row_key: Vec<u8>,
    },
    /// Events up to this revision can be read.
    Events {
        revision: u64,
    },
    /// A schedule changed or fired, so the next due time may have changed.
    Schedules,
    /// The set of nodes that store a blob changed, or the blob was deleted.
    Blob(BlobId),
    /// Any blob may have changed. If `verify` is true, an operator has requested a check of all blob files.
    Blobs {
        verify: bool,
    },
    Leader {
        node_id: Option<String>,
        term: u64,
        is_self: bool,
    },
    /// Requests should move to another node, or no longer need to.
    Service(Service),
    /// The node has stopped and cannot continue.
    Stopped {
        detail: String,
    },
}

/// All slots of the completion queue are reserved. The caller should apply backpressure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the completion queue is full. Retry after a short delay")]
pub struct QueueFull;

#[derive(Default)]
struct Inside {
    reserved: usize,
    completions: VecDeque<Notice>,
    tasks: BTreeMap<TaskId, Status>,
    agents: BTreeMap<Arc<str>, AgentNews>,
    locks: BTreeMap<u64, u64>,
    conversations: BTreeSet<Vec<u8>>,
    events: Option<u64>,
    schedules: bool,
    blobs: BTreeSet<BlobId>,
    all_blobs: Option<bool>,
    leader: Option<Notice>,
    service: Option<Notice>,
    stopped: Option<Notice>,
    /// True if the descriptor has been written and not read since.
    awake: bool,
}

impl Inside {
    fn is_empty(&self) -> bool {
        let hints = self.tasks.is_empty() && self.agents.is_empty() && self.locks.is_empty();
        hints
            && self.conversations.is_empty()
            && self.events.is_none()
            && !self.schedules
            && self.blobs.is_empty()
            && self.all_blobs.is_none()
            && self.completions.is_empty()
            && self.leader.is_none()
            && self.service.is_none()
            && self.stopped.is_none()
    }

    /// Removes the next notice. A stop or a change of leader or service comes first, then a change to any agent, then the
    /// results of requests, then notifications about other watched items.
    fn pop(&mut self) -> Option<Notice> {
        if let Some(notice) = self.stopped.take().or_else(|| self.leader.take()).or_else(|| self.service.take()) {
            return Some(notice);
        }
        // Deliver this notice before any result, because it expires Python's cache of agents. Otherwise, a read that has waited
        // for an agent's registration could still be answered from the old cache.
        if let Some((agent_id, news)) = self.agents.remove_entry(ANY_AGENT) {
            return Some(Notice::Agent { agent_id, news });
        }
        if let Some(notice) = self.completions.pop_front() {
            self.reserved -= 1;
            return Some(notice);
        }
        if let Some((asked, token)) = self.locks.pop_first() {
            return Some(Notice::Lock { asked, token });
        }
        if let Some(row_key) = self.conversations.pop_first() {
            return Some(Notice::Conversation { row_key });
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

/// A queue that many threads add notices to and one thread drains.
pub struct CompletionQueue {
    capacity: usize,
    inside: Mutex<Inside>,
    wake: EventFd,
}

impl CompletionQueue {
    /// Creates a queue with room for `capacity` completions, counting both reserved and undrained completions.
    ///
    /// # Errors
    /// Fails if the process has run out of file descriptors.
    pub fn new(capacity: usize) -> io::Result<Self> {
        Ok(Self { capacity, inside: Mutex::new(Inside::default()), wake: EventFd::new()? })
    }

    /// Returns a descriptor that is readable while [`CompletionQueue::drain`] has notices to return. It lives as long as the
    /// queue.
    pub fn notify_fd(&self) -> RawFd {
        self.wake.fd()
    }

    /// Reserves room for `slots` completions. A slot is freed when its completion is drained, or by [`CompletionQueue::release`].
    ///
    /// # Errors
    /// Returns [`QueueFull`] and reserves nothing if there is not enough room.
    pub fn reserve(&self, slots: usize) -> Result<(), QueueFull> {
        let mut inside = self.inside.lock();
        if inside.reserved.saturating_add(slots) > self.capacity {
            return Err(QueueFull);
        }
        inside.reserved += slots;
        Ok(())
    }

    /// Frees reserved slots whose work was never proposed.
    pub fn release(&self, slots: usize) {
        let mut inside = self.inside.lock();
        assert!(slots <= inside.reserved - inside.completions.len(), "tried to release more slots than are reserved and unused");
        inside.reserved -= slots;
    }

    /// Adds completions for reserved slots, in order.
    ///
    /// # Panics
    /// Panics if there are more completions than reserved slots. Such a bug would make the queue grow without bound.
    pub fn complete(&self, notices: impl IntoIterator<Item = Notice>) {
        self.put(|inside| {
            inside.completions.extend(notices);
            assert!(inside.completions.len() <= inside.reserved, "a completion was added without a reserved slot");
        });
    }

    /// Adds notifications that watched items have changed. The caller must include only items that are watched according to
    /// [`crate::host::subscriptions::Subscriptions`].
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
            inside.conversations.append(&mut hints.conversations);
            inside.events = hints.events.take().or(inside.events);
            inside.schedules |= hints.schedules;
            inside.blobs.extend(std::mem::take(&mut hints.blobs));
        });
    }

    /// Adds a [`Notice::Blobs`] notice.
    pub fn all_blobs(&self, verify: bool) {
        self.put(|inside| inside.all_blobs = inside.all_blobs.max(Some(verify)));
    }

    /// Adds a leader notice, replacing any leader notice that has not been drained.
    pub fn leader(&self, node_id: Option<String>, term: u64, is_self: bool) {
        self.put(|inside| inside.leader = Some(Notice::Leader { node_id, term, is_self }));
    }

    /// Adds a service notice, replacing any service notice that has not been drained.
    pub fn service(&self, service: Service) {
        self.put(|inside| inside.service = Some(Notice::Service(service)));
    }

    /// Reports that the node has stopped. Only the first reason is kept.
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

    /// Applies `change` and signals the descriptor if needed. Both happen under the lock, so `awake` always matches the
    /// descriptor.
    fn put(&self, change: impl FnOnce(&mut Inside)) {
        let mut inside = self.inside.lock();
        change(&mut inside);
        if !inside.awake && !inside.is_empty() {
            inside.awake = true;
            self.wake.signal();
        }
    }
}

/// Notifications that watched tasks, agents, locks and other items have changed. The apply thread collects them for one batch of
/// log entries and then delivers them together.
#[derive(Default)]
pub struct Hints {
    pub tasks: BTreeMap<TaskId, Status>,
    pub agents: BTreeMap<Arc<str>, AgentNews>,
    pub locks: BTreeMap<u64, u64>,
    pub conversations: BTreeSet<Vec<u8>>,
    pub events: Option<u64>,
    pub schedules: bool,
    pub blobs: Vec<BlobId>,
}

impl Hints {
    /// Creates notifications that make the stream of each given agent read all its data again.
    pub fn of_all(agents: Vec<Arc<str>>) -> Self {
        Self { agents: agents.into_iter().map(|agent| (agent, AgentNews::all())).collect(), ..Self::default() }
    }

    /// Records a change to one of the agent's tasks, or to the agent itself if `task` is `None`.
    pub fn of_agent(&mut self, agent: &Arc<str>, task: Option<TaskId>) {
        self.agents.entry(agent.clone()).or_default().add(task);
    }

    pub fn is_empty(&self) -> bool {
        let none = self.tasks.is_empty() && self.agents.is_empty() && self.locks.is_empty();
        none && self.conversations.is_empty() && self.events.is_none() && !self.schedules && self.blobs.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn readable(queue: &CompletionQueue) -> bool {
        let mut poll = libc::pollfd { fd: queue.notify_fd(), events: libc::POLLIN, revents: 0 };
        // SAFETY: the pointer refers to one valid `pollfd`.
        unsafe { libc::poll(&mut poll, 1, 0) == 1 }
    }

    fn read_completion(token: Token) -> Notice {
        Notice::Readable { token, readable: true }
    }

    /// Three completions are added in two calls. The descriptor stays readable until the last completion is drained.
    #[test]
    fn the_descriptor_is_readable_exactly_while_the_queue_is_not_empty() {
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
    fn a_full_queue_rejects_reservations_until_it_is_drained() {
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
    fn a_completion_without_a_reserved_slot_panics() {
        CompletionQueue::new(2).expect("queue").complete([read_completion(1)]);
    }

    /// A task changes twice and the event revision advances twice before the queue is drained. The task and the events each
    /// produce only one notification.
    #[test]
    fn hints_are_deduplicated_and_keep_the_newest_value() {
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
    fn a_read_does_not_overtake_a_change_to_the_agents() {
        let queue = CompletionQueue::new(1).expect("queue");
        let mut hints = Hints::default();
        hints.of_agent(&ANY_AGENT.into(), None);
        queue.hint(&mut hints);
        queue.reserve(1).expect("room");
        queue.complete([read_completion(1)]);
        let drained = queue.drain(10);
        assert!(matches!(drained[..], [Notice::Agent { .. }, Notice::Readable { .. }]), "{drained:?}");
    }

    #[test]
    fn concurrent_producers_lose_no_completions() {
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
