//! Frees the agent slots of tasks that are waiting for a lock held by a suspended task.
//!
//! An attempt normally occupies its agent slot while it waits for a lock. If such attempts fill every slot, the suspended task
//! can never resume and release the lock. To prevent this, the waiting attempts are stopped. That happens only if the agent has
//! declared it safe and the task's function is known to tolerate being run again. The stopped tasks keep their order, and the
//! lock is reserved for each in turn.
//!
//! From machine version 14 on, such attempts also give way to any other ready task that needs their slots.

use codec::command::AcquireLock;
use codec::row::{EventKind, HeldBack, LockRow, Status, TaskRow, WantedLock, key};
use codec::{Outcome, TaskId};

use crate::admission::budget::waive_cost;
use crate::admission::holds::change_holding;
use crate::admission::queue::obstacle_key;
use crate::admission::start_limits::concurrency_of;
use crate::admission::wait_graph::lock_waiters_in_the_way;
use crate::core::apply_context::{ApplyContext, ApplyResult};
use crate::state::kept_lock::{CONTENDED, passes_queue, task_of};
use crate::tasks::task::status_of;

/// The reason for which lock waiters give up their slots.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Yield {
    ForDeadlock,
    ForOtherWork,
}

/// Returns whether stopping the task's attempt would let a rival take its claims or its place in a concurrency key.
fn would_lose_exclusion(row: &TaskRow) -> bool {
    row.releases_while_waiting && (row.has_claims() || concurrency_of(row).is_some())
}

/// Returns whether a running attempt can be stopped and requeued without harm. That is not the case if the task is being
/// cancelled, has children, is involved in speculative execution, or has a queue timeout that could then expire.
fn can_be_revoked(row: &TaskRow) -> bool {
    let runs = matches!(status_of(row), Status::Assigned | Status::Running);
    runs && !row.cancel_requested && row.join.is_none() && row.clone_of.is_empty() && row.clone_id.is_empty() && row.queue_ms == 0
}

impl ApplyContext<'_> {
    /// Handles a lock request that has to wait. If other tasks have already been taken off their agents to wait for this lock,
    /// the requesting task is taken off its agent too.
    pub(crate) fn after_lock_request(&mut self, command: &AcquireLock, outcome: &Outcome) -> ApplyResult {
        let waits = outcome.is_accepted() && outcome.lock.as_ref().is_some_and(|lock| lock.token == 0);
        if !waits || !self.state.knows_journal() {
            return Ok(());
        }
        let name = key::tenant_scoped(&command.tenant, &command.name);
        let Some(row) = self.state.entity::<LockRow>(&name) else { return Ok(()) };
        let is_kept = row.holders.iter().any(|hold| hold.kept);
        self.admission.holds.has_new_wait |= is_kept;
        let Some(first) = self.first_held_back_for(&name).filter(|_| command.yields) else { return Ok(()) };
        let wanted = self.task(first)?.holding.as_ref().and_then(|holding| holding.wanted_lock.as_ref());
        let gave_way = wanted.is_some_and(|wanted| wanted.gave_way);
        if !gave_way {
            self.yield_slots(&name, Yield::ForDeadlock)?;
        } else if is_kept {
            self.yield_slots(&name, Yield::ForOtherWork)?;
        }
        Ok(())
    }

    /// Frees the slots of the attempts that wait for a suspended holder, if a ready task needs one of them.
    pub(super) fn make_way_for_ready_tasks(&mut self) -> ApplyResult {
        if !self.state.keeps_lock_order() {
            return Ok(());
        }
        self.admission.holds.is_only_looking = self.tasks.is_empty();
        let mut in_the_way = None;
        for name in self.state.entities_of_party::<LockRow>(CONTENDED, &[]) {
            let row = self.state.entity::<LockRow>(&name).unwrap_or_default();
            let mut holders = row.holders.iter().filter_map(|hold| self.machine.task(task_of(&hold.owner)?));
            if holders.all(|holder| holder.status().held()) {
                continue;
            }
            let waiters = self.revocable_waiters(&name, Yield::ForOtherWork)?;
            if waiters.iter().any(|(id, _)| in_the_way.get_or_insert_with(|| lock_waiters_in_the_way(self)).contains(id)) {
                self.yield_slots(&name, Yield::ForOtherWork)?;
            }
        }
        Ok(())
    }

    fn first_held_back_for(&self, lock: &[u8]) -> Option<TaskId> {
        let (tenant, name) = key::scoped_name(lock)?;
        self.next_waiting(&obstacle_key(tenant, HeldBack::Lock, name), None).map(|turn| turn.3)
    }

    /// Revokes the attempts that can wait for the lock without occupying a slot. Returns whether any were revoked.
    pub(super) fn yield_slots(&mut self, lock: &[u8], why: Yield) -> ApplyResult<bool> {
        let waiters = self.revocable_waiters(lock, why)?;
        let any = !waiters.is_empty();
        for (id, wanted) in waiters {
            let task = self.task(id)?;
            // Revoking an earlier waiter may have ended this one.
            if !can_be_revoked(task) {
                continue;
            }
            waive_cost(task);
            self.hold_across_wait(id)?;
            change_holding(self.task(id)?, |holding| holding.wanted_lock = Some(wanted));
            self.revoke_attempt(id, HeldBack::Lock.name())?;
        }
        self.admission.holds.has_new_wait |= any;
        Ok(any)
    }

    fn revocable_waiters(&mut self, lock: &[u8], why: Yield) -> ApplyResult<Vec<(TaskId, WantedLock)>> {
        let mut waiters = Vec::new();
        let (Some(row), Some((_, name))) = (self.state.entity::<LockRow>(lock), key::scoped_name(lock)) else {
            return Ok(waiters);
        };
        // A stopped task runs again from the start, which may be unsafe if it records no steps. Assume that it is safe if another
        // task of the same type has already been suspended while holding or waiting for this lock.
        let keepers = row.holders.iter().filter(|hold| hold.kept || hold.carried).filter_map(|hold| task_of(&hold.owner));
        let mut replayed_types = Vec::new();
        for id in keepers.chain(self.first_held_back_for(lock)) {
            replayed_types.push(self.task(id)?.task_type.clone());
        }
        for wait in row.waiting.iter().filter(|wait| wait.yields && !passes_queue(&row, wait)) {
            let Some(id) = task_of(&wait.owner) else { continue };
            let task = self.task(id)?;
            let is_replayed = task.steps.is_some() || task.dialogue.is_some() || replayed_types.contains(&task.task_type);
            let is_willing = why == Yield::ForDeadlock || (wait.gives_way && !would_lose_exclusion(task));
            if !is_replayed || !is_willing || !can_be_revoked(task) {
                continue;
            }
            let mut wanted = WantedLock { name: name.to_owned(), shared: wait.shared, ..WantedLock::default() };
            if self.state.keeps_lock_order() {
                wanted.place = wait.place;
                wanted.priority = wait.priority;
                wanted.gave_way = why == Yield::ForOtherWork;
            }
            waiters.push((id, wanted));
        }
        Ok(waiters)
    }

    /// Handles a ready task that gave up its agent slot to wait for a lock. If the lock is still taken, the task is kept out of
    /// the queue and the result is true. Otherwise the lock is reserved for the task.
    pub(super) fn waits_for_lock(&mut self, id: TaskId) -> ApplyResult<bool> {
        let (row, state) = self.task_and_state(id)?;
        let Some(wanted) = row.holding.as_ref().and_then(|holding| holding.wanted_lock.clone()) else { return Ok(false) };
        let is_reserved = if state.keeps_lock_order() {
            state.queue_for_lock(id, row, &wanted)
        } else {
            state.reserve_lock_v13(id, row, &wanted)
        };
        if !is_reserved {
            self.hold_back(id, HeldBack::Lock, wanted.name)?;
            return Ok(true);
        }
        row.admitted_cluster_us = state.cluster_us;
        self.stop_waiting_for_lock(id)?;
        self.record_event(id, EventKind::TaskAdmitted, HeldBack::Lock.name())?;
        Ok(false)
    }

    pub(super) fn stop_waiting_for_lock(&mut self, id: TaskId) -> ApplyResult {
        let (row, state) = self.task_and_state(id)?;
        if row.holding.is_some()
            && let Some(wanted) = change_holding(row, |holding| holding.wanted_lock.take())
        {
            state.leave_lock_queue(id, key::tenant_scoped(&row.tenant, &wanted.name));
        }
        if row.held_back == HeldBack::Lock as i32 {
            row.held_back = HeldBack::Not as i32;
            row.held_back_by.clear();
        }
        Ok(())
    }
}
