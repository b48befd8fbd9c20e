//! Tracks the tasks, agents, lock waits, sessions and events that the Python server is watching, with reference counts.
//!
//! The apply thread checks every state change against these sets, so the check must be cheap. It costs one atomic load while a
//! set is empty. Only watched items produce change notifications, so the sets also bound the number of such notifications in the
//! completion queue.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use codec::TaskId;
use parking_lot::Mutex;

/// Maximum number of watched items of each kind. It is higher than the number of callers that can wait on one node.
pub const WATCHED_MAX: usize = 1 << 20;

/// A wildcard agent id. Its watchers are notified when any agent's registration or status changes. No real agent has this id.
pub const ANY_AGENT: &str = "";

/// A set of values with a watcher count for each.
struct Counted<T> {
    /// Number of distinct values, readable without taking the lock.
    size: AtomicUsize,
    counts: Mutex<HashMap<T, usize>>,
}

impl<T: Eq + Hash> Counted<T> {
    fn new() -> Self {
        Self { size: AtomicUsize::new(0), counts: Mutex::new(HashMap::new()) }
    }

    fn watch(&self, value: T, watch: bool) -> bool {
        let mut counts = self.counts.lock();
        if watch {
            if counts.len() >= WATCHED_MAX && !counts.contains_key(&value) {
                return false;
            }
            *counts.entry(value).or_insert(0) += 1;
        } else if let Some(count) = counts.get_mut(&value) {
            *count -= 1;
            if *count == 0 {
                counts.remove(&value);
            }
        }
        // This store and the apply thread's load of `size` are both `SeqCst`. A watcher that subscribes and then reads the state
        // therefore either sees a change in that read or is notified of it.
        self.size.store(counts.len(), Ordering::SeqCst);
        true
    }

    fn has<Q: Eq + Hash + ?Sized>(&self, value: &Q) -> bool
    where
        T: std::borrow::Borrow<Q>,
    {
        self.size.load(Ordering::SeqCst) > 0 && self.counts.lock().contains_key(value)
    }
}

/// The watched items. The Python server adds and removes them, and the apply thread looks them up.
pub struct Subscriptions {
    tasks: Counted<TaskId>,
    agents: Counted<Arc<str>>,
    /// Watched lock waits, keyed by the revision of the acquire command.
    locks: Counted<u64>,
    /// Watched sessions, by row key.
    conversations: Counted<Vec<u8>>,
    events: AtomicUsize,
}

impl Default for Subscriptions {
    fn default() -> Self {
        Self {
            tasks: Counted::new(),
            agents: Counted::new(),
            locks: Counted::new(),
            conversations: Counted::new(),
            events: AtomicUsize::new(0),
        }
    }
}

impl Subscriptions {
    /// Adds (`true`) or removes (`false`) one watcher of a task. Returns false if too many tasks are already watched.
    pub fn watch_task(&self, task: TaskId, watch: bool) -> bool {
        self.tasks.watch(task, watch)
    }

    pub fn watch_agent(&self, agent_id: &str, watch: bool) -> bool {
        self.agents.watch(agent_id.into(), watch)
    }

    /// Adds or removes one watcher of a lock wait. Returns false if too many waits are already watched.
    pub fn watch_lock(&self, asked: u64, watch: bool) -> bool {
        self.locks.watch(asked, watch)
    }

    pub fn watch_conversation(&self, row_key: Vec<u8>, watch: bool) -> bool {
        self.conversations.watch(row_key, watch)
    }

    pub fn watch_events(&self, watch: bool) {
        if watch {
            self.events.fetch_add(1, Ordering::SeqCst);
        } else {
            // An unbalanced unsubscribe is a bug in the caller, but it must not wrap the counter around.
            let _ = self.events.try_update(Ordering::SeqCst, Ordering::SeqCst, |n| n.checked_sub(1));
        }
    }

    /// Returns whether a request is waiting for a change. The permanent watch of [`ANY_AGENT`] does not count.
    pub fn has_waiters(&self) -> bool {
        let [tasks, agents, locks, conversations, events] =
            [&self.tasks.size, &self.agents.size, &self.locks.size, &self.conversations.size, &self.events]
                .map(|size| size.load(Ordering::Relaxed));
        tasks + locks + conversations + events > 0 || agents > usize::from(self.in_agent(ANY_AGENT))
    }

    pub fn in_task(&self, task: TaskId) -> bool {
        self.tasks.has(&task)
    }

    /// Returns all watched agents, for changes that affect every agent.
    pub fn agents(&self) -> Vec<Arc<str>> {
        self.agents.counts.lock().keys().cloned().collect()
    }

    pub fn conversations(&self) -> Vec<Vec<u8>> {
        self.conversations.counts.lock().keys().cloned().collect()
    }

    pub fn in_agent(&self, agent_id: &str) -> bool {
        self.agents.has(agent_id)
    }

    pub fn in_lock(&self, asked: u64) -> bool {
        self.locks.has(&asked)
    }

    pub fn in_conversation(&self, row_key: &[u8]) -> bool {
        self.conversations.has(row_key)
    }

    pub fn in_events(&self) -> bool {
        self.events.load(Ordering::SeqCst) > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn watchers_are_counted() {
        let subscriptions = Subscriptions::default();
        let task = TaskId([1; 16]);
        for watch in [true, true, false] {
            subscriptions.watch_task(task, watch);
        }
        assert!(subscriptions.in_task(task) && !subscriptions.in_task(TaskId([2; 16])));
        subscriptions.watch_task(task, false);
        assert!(!subscriptions.in_task(task));
        subscriptions.watch_agent("a", true);
        assert!(subscriptions.in_agent("a") && !subscriptions.in_agent("b"));
    }

    #[test]
    fn an_extra_unsubscribe_does_not_underflow() {
        let subscriptions = Subscriptions::default();
        subscriptions.watch_events(false);
        assert!(!subscriptions.in_events());
        subscriptions.watch_agent("a", false);
        subscriptions.watch_events(true);
        assert!(subscriptions.in_events());
    }
}
