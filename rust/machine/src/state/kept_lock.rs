//! Locks that a task keeps between its attempts.
//!
//! While no attempt is running, the task remains among the lock's holders with `kept` set. This kept hold excludes everyone
//! except the task and its descendants. The task's next attempt takes the lock over with a new token. A kept hold is released
//! when its task ends, or when an attempt fails to take it over.

use std::cmp::Reverse;

use codec::TaskId;
use codec::command::{LockKeep, LockOwner};
use codec::row::{EventKind, LockHold, LockRow, LockWait, TaskRow, WantedLock, key};

use crate::admission::queue::lock_position;
use crate::core::limits::LOCK_TAKEOVER_US;
use crate::core::state_context::StateContext;
use crate::state::lock::{party_of_task, together};

/// The index key for looking up all locks that are reserved for a suspended task while other owners are waiting for them.
pub(crate) const CONTENDED: &[u8] = b"k";

/// The ways in which an attempt can end without ending its task.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum AttemptEnd {
    /// The task is suspended to wait for a timer, child tasks, an answer or its budget.
    Waits,
    /// The attempt was stopped to free its agent slot while the task waits for a lock. It may not yet have replayed all of its
    /// recorded steps, so the task keeps all of its locks.
    Yields,
    /// The agent never confirmed the attempt.
    NeverStarted,
    /// The attempt failed, was lost or was revoked, and the task is retried automatically.
    RunsAgain,
}

/// Returns the task that a lock owner belongs to, or `None` for an owner that is identified by name.
pub(crate) fn task_of(owner: &Option<LockOwner>) -> Option<TaskId> {
    TaskId::from_slice(&owner.as_ref()?.task_id).ok()
}

/// Returns whether `hold` is a lock reservation left by an earlier attempt of the same task that is now requesting the lock.
pub(super) fn is_kept_for(hold: &LockHold, wait: &LockWait) -> bool {
    hold.kept && hold.shared == wait.shared && task_of(&hold.owner) == task_of(&wait.owner)
}

fn is_of_own_line(hold: &LockHold, wait: &LockWait) -> bool {
    task_of(&hold.owner).is_some_and(|task| Some(task) == task_of(&wait.owner) || wait.ancestors.iter().any(|id| *id == task.0))
}

/// Returns whether a lock request may skip the queue. It may if the lock is held by an ancestor of the requesting task, or was
/// kept by the task itself. The other requests are waiting for that holder, and the holder needs this request to succeed, so
/// queuing behind them would deadlock.
pub(crate) fn passes_queue(row: &LockRow, wait: &LockWait) -> bool {
    row.holders.iter().any(|hold| (hold.kept || !wait.ancestors.is_empty()) && is_of_own_line(hold, wait))
}

/// Returns the current holders of a lock that prevent the request `wait` from being granted.
pub(crate) fn blocking<'a>(row: &'a LockRow, wait: &'a LockWait) -> impl Iterator<Item = &'a LockHold> {
    // Two tasks can keep the same exclusive lock only if one descends from the other. So if the requesting task kept this lock
    // from an earlier attempt, any other task that keeps it is a relative and does not block the request.
    let takes_over = row.holders.iter().any(|hold| is_kept_for(hold, wait));
    let lets_pass = move |hold: &LockHold| hold.kept && (takes_over || is_of_own_line(hold, wait));
    row.holders.iter().filter(move |hold| !together(hold.shared, wait.shared) && !lets_pass(hold))
}

/// Returns whether the lock's holder is allowed to keep the lock after its current attempt ends.
pub(super) fn may_outlast_attempt(hold: &LockHold) -> bool {
    hold.keep() == LockKeep::Waits || outlasts_retries(hold)
}

fn outlasts_retries(hold: &LockHold) -> bool {
    matches!(hold.keep(), LockKeep::Retries | LockKeep::RetriesOnly)
}

fn outlasts(hold: &LockHold, end: AttemptEnd) -> bool {
    match end {
        // If `kept` is still set, an earlier attempt kept the lock but this attempt never asked for it again. The task has
        // therefore moved past the code that the lock protects, and the lock is released.
        AttemptEnd::Waits => !hold.kept && hold.keep() != LockKeep::RetriesOnly,
        AttemptEnd::Yields => true,
        AttemptEnd::NeverStarted => hold.kept || outlasts_retries(hold),
        AttemptEnd::RunsAgain => outlasts_retries(hold),
    }
}

impl StateContext<'_> {
    /// Calls `change` for each lock that the task holds, and releases the locks for which it returns false.
    fn retain_holds(&mut self, task: TaskId, mut change: impl FnMut(&mut LockHold) -> bool) {
        if !self.has_entities::<LockRow>() {
            return;
        }
        for name in self.entities_of_party::<LockRow>(&party_of_task(&task.0), &[]) {
            let mut lock = self.open_lock(&name);
            let own = lock.row.holders.iter_mut().filter(|hold| task_of(&hold.owner) == Some(task));
            let ending: Vec<LockHold> = own.filter_map(|hold| (!change(hold)).then(|| hold.clone())).collect();
            lock.end_holds(EventKind::LockReleased, |hold| ending.contains(hold));
            self.close_lock(name, lock);
        }
    }

    /// Keeps or releases a task's locks when its attempt ends. Kept locks are stamped with `epoch`, which matches no attempt that
    /// has run. A delayed release request from an old attempt therefore cannot release them.
    pub(crate) fn keep_locks_of(&mut self, task: TaskId, epoch: u32, end: AttemptEnd) {
        self.retain_holds(task, |hold| {
            if !outlasts(hold, end) {
                return false;
            }
            hold.carried |= !hold.kept || outlasts_retries(hold);
            (hold.kept, hold.expires_cluster_us) = (true, 0);
            hold.owner.get_or_insert_default().epoch = epoch;
            true
        });
    }

    pub(crate) fn release_locks_of(&mut self, task: TaskId) {
        self.retain_holds(task, |_| false);
    }

    /// Starts an expiry timer on the locks that a task kept from its previous attempt. Call this when a new attempt starts.
    /// Without the timer, the locks would stay held if the task's code had changed and no longer used them.
    pub(crate) fn expect_takeover(&mut self, task: TaskId) {
        let expires_cluster_us = self.cluster_us + LOCK_TAKEOVER_US;
        self.retain_holds(task, |hold| {
            hold.expires_cluster_us = expires_cluster_us;
            true
        });
    }

    /// Releases one lock that the task keeps between attempts. Returns true if the task had been suspended inside the code that
    /// the lock protects, and false if the lock was only reserved for it.
    pub(crate) fn release_kept_lock(&mut self, name: &[u8], task: TaskId) -> bool {
        let mut lock = self.open_lock(name);
        let is_kept = |hold: &LockHold| hold.kept && task_of(&hold.owner) == Some(task);
        let was_carried = lock.row.holders.iter().any(|hold| is_kept(hold) && hold.carried);
        lock.end_holds(EventKind::LockTaken, is_kept);
        self.close_lock(name.to_vec(), lock);
        was_carried
    }

    /// Returns whether the lock is reserved for a task that waits without a slot. Until then, the first such task has a
    /// placeholder in the lock's queue, so that nobody overtakes it. The next task gets one when that placeholder is gone.
    pub(crate) fn queue_for_lock(&mut self, id: TaskId, task: &TaskRow, wanted: &WantedLock) -> bool {
        let name = key::tenant_scoped(&task.tenant, &wanted.name);
        let is_reserved = |row: &LockRow| row.holders.iter().any(|hold| task_of(&hold.owner) == Some(id));
        let mut lock = self.open_lock(&name);
        if is_reserved(&lock.row) {
            return true;
        }
        let (priority, place, ..) = lock_position(id, task);
        let is_ahead = |wait: &LockWait| (Reverse(wait.priority), wait.place) <= (priority, place);
        if lock.row.waiting.iter().any(|wait| wait.is_placeholder && is_ahead(wait)) {
            return false;
        }
        lock.row.waiting.retain(|wait| !wait.is_placeholder);
        lock.insert(LockWait {
            owner: Some(LockOwner { task_id: id.to_vec(), epoch: task.epoch, ..LockOwner::default() }),
            shared: wanted.shared,
            since: task.submit_revision,
            place,
            priority: priority.0,
            keep: LockKeep::Waits as i32,
            is_placeholder: true,
            ..LockWait::default()
        });
        self.close_lock(name.clone(), lock);
        self.entity::<LockRow>(&name).is_some_and(|row| is_reserved(&row))
    }

    /// Removes the task's placeholder from the lock's queue, if it has one.
    pub(crate) fn leave_lock_queue(&mut self, id: TaskId, name: Vec<u8>) {
        let mut lock = self.open_lock(&name);
        if let Some(at) = lock.row.waiting.iter().position(|wait| wait.is_placeholder && task_of(&wait.owner) == Some(id)) {
            lock.row.waiting.remove(at);
            self.close_lock(name, lock);
        }
    }

    /// Reserves a lock that nobody else waits for, and returns whether that was possible. From machine version 14 on,
    /// [`StateContext::queue_for_lock`] does this.
    pub(crate) fn reserve_lock_v13(&mut self, id: TaskId, task: &TaskRow, wanted: &WantedLock) -> bool {
        let name = key::tenant_scoped(&task.tenant, &wanted.name);
        let mut lock = self.open_lock(&name);
        if !lock.row.waiting.is_empty() || lock.row.holders.iter().any(|hold| !together(hold.shared, wanted.shared)) {
            return false;
        }
        let hold = LockHold {
            owner: Some(LockOwner { task_id: id.to_vec(), epoch: task.epoch, ..LockOwner::default() }),
            token: self.revision,
            shared: wanted.shared,
            since: task.submit_revision,
            granted_wall_us: self.wall_us,
            keep: LockKeep::Waits as i32,
            kept: true,
            ..LockHold::default()
        };
        lock.add_hold(hold);
        self.close_lock(name, lock);
        true
    }
}
