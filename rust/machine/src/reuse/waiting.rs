//! Holds a task back while an equal one leads, and completes it with the result of a source.
//!
//! A hit does not complete at the moment at which it becomes ready, because its dependents may not have counted it yet, and
//! because one command could have to copy thousands of results. It waits for [`LOOKUP`] until the command admits tasks.

use std::collections::BTreeSet;

use codec::TaskId;
use codec::row::{Disqualification, EventKind, HeldBack, Reuse, SourceState, Status, TaskRow};

use crate::admission::hold_index::Tenures;
use crate::admission::queue::{QueuePosition, obstacle_key, queue_position};
use crate::admission::start_limits::concurrency_of;
use crate::core::apply_context::{ApplyContext, ApplyResult, broken};
use crate::core::limits::REUSE_SEARCH_TASKS_MAX;
use crate::core::state_context::StateContext;
use crate::reuse::sources::{cost_of_result, qualified};
use crate::tasks::task::status_of;
use crate::{Measure, Signal};

/// The `held_back_by` of a task whose digest or result a command has yet to read. A task that waits for a leader has its digest.
const LOOKUP: &str = "";

fn wait_name(reuse: &Reuse) -> String {
    format!("{:x}", u128::from_be_bytes(reuse.digest.first_chunk().copied().unwrap_or_default()))
}

fn unpaid_name(reuse: &Reuse) -> String {
    wait_name(reuse) + "/unpaid"
}

/// Returns whether the task can still be a hit. One that has begun can, unless it has children or must clean up.
pub(super) fn may_take_result(row: &TaskRow) -> bool {
    let waits_for_other = !matches!(row.held_back(), HeldBack::Not | HeldBack::Reuse | HeldBack::Budget | HeldBack::Quota);
    let is_bound = awaits_children(row) || row.cancel_requested || row.negotiated || waits_for_other;
    qualified(row).is_some_and(|reuse| !reuse.must_run) && !is_bound
}

fn awaits_children(row: &TaskRow) -> bool {
    row.join.is_some() || row.steps.as_ref().is_some_and(|steps| steps.calls_open > 0)
}

/// Returns the second place in the index of waiting tasks for a task that waits for money, which a new source makes unnecessary.
pub(crate) fn unpaid_place(id: TaskId, row: &TaskRow) -> Option<(Vec<u8>, QueuePosition)> {
    let reuse = row.own_reuse().filter(|_| row.held_back() == HeldBack::Budget && may_take_result(row))?;
    Some((obstacle_key(&row.tenant, HeldBack::Reuse, &unpaid_name(reuse)), queue_position(id, row)))
}

pub(crate) fn stop_waiting_for_equal(row: &mut TaskRow) {
    if row.held_back() == HeldBack::Reuse {
        row.held_back = HeldBack::Not as i32;
        row.held_back_by.clear();
    }
}

/// A higher priority is more urgent, and then an earlier deadline.
fn urgency(row: &TaskRow) -> (i32, u64) {
    (row.priority, row.deadline_wall_us.wrapping_neg())
}

impl StateContext<'_> {
    /// Has the tasks that wait for this task's digest checked again at the end of the command.
    pub(super) fn wake_equals(&mut self, row: &TaskRow) {
        row.own_reuse().into_iter().for_each(|reuse| self.free(&row.tenant, HeldBack::Reuse, &wait_name(reuse)));
    }

    pub(super) fn wake_unpaid_equals(&mut self, row: &TaskRow) {
        row.own_reuse().into_iter().for_each(|reuse| self.free(&row.tenant, HeldBack::Reuse, &unpaid_name(reuse)));
    }
}

impl ApplyContext<'_> {
    /// Holds a ready task back if it can get an equal task's result, and returns whether it did.
    pub(crate) fn waits_for_equal(&mut self, id: TaskId) -> ApplyResult<bool> {
        let Some(name) = self.reason_to_wait(id)? else {
            let (row, state) = self.task_and_state(id)?;
            if row.held_back() == HeldBack::Reuse {
                stop_waiting_for_equal(row);
                row.ready_cluster_us = state.cluster_us;
                self.record_event(id, EventKind::TaskAdmitted, HeldBack::Reuse.name())?;
            }
            return Ok(false);
        };
        self.revoke_admission(id)?;
        let (row, state) = self.task_and_state(id)?;
        state.free_place_of(row);
        if name == LOOKUP {
            state.free(&row.tenant, HeldBack::Reuse, LOOKUP);
            // This wait is too short for the task's timeline.
            (row.held_back, row.revision) = (HeldBack::Reuse as i32, state.revision);
            row.held_back_by.clear();
        }
        self.hold_back(id, HeldBack::Reuse, name)?;
        Ok(true)
    }

    fn reason_to_wait(&mut self, id: TaskId) -> ApplyResult<Option<String>> {
        let row = self.task(id)?;
        let must_read_inputs = !row.dependencies.is_empty() && qualified(row).is_some_and(|reuse| reuse.digest.is_empty());
        if must_read_inputs && self.has_had_its_portion() {
            return Ok(Some(LOOKUP.to_owned()));
        }
        self.identify(id)?;
        let (row, state) = self.task_and_state(id)?;
        let Some(reuse) = row.own_reuse().filter(|_| may_take_result(row)) else { return Ok(None) };
        let (name, is_waiting) = (wait_name(reuse), row.held_back() == HeldBack::Reuse && row.held_back_by != LOOKUP);
        let must_run = match state.reuse_entry(row)? {
            None => false,
            Some((_, SourceState::Completed)) => return Ok(Some(LOOKUP.to_owned())),
            Some((other, SourceState::Disqualified)) => is_waiting || self.is_live(other),
            Some((leader, SourceState::Leading)) if leader == id || self.outranks(id, leader)? => false,
            Some((leader, SourceState::Leading)) if self.is_behind_other_key(leader, id)? || self.may_wait_for(leader, id)? => {
                true
            }
            Some((_, SourceState::Leading)) => return Ok(Some(name)),
        };
        self.task(id)?.reuse.get_or_insert_default().must_run = must_run;
        Ok(None)
    }

    /// Gives the task its digest, unless it has one or takes no part in reuse.
    fn identify(&mut self, id: TaskId) -> ApplyResult {
        if !qualified(self.task(id)?).is_some_and(|reuse| reuse.digest.is_empty()) {
            return Ok(());
        }
        let Some(digest) = self.digest_of(id)? else { return self.disqualify_alone(id, id, Disqualification::InputsTooLarge) };
        let (row, state) = self.task_and_state(id)?;
        row.reuse.get_or_insert_default().digest = digest;
        row.revision = state.revision;
        Ok(())
    }

    /// Returns whether the task is more urgent than a leader that has not started.
    pub(super) fn outranks(&mut self, id: TaskId, leader: TaskId) -> ApplyResult<bool> {
        let own = urgency(self.task(id)?);
        let leader = self.task(leader)?;
        Ok(leader.attempts == 0 && own > urgency(leader))
    }

    /// Returns whether `leader` has yet to get a concurrency key that the task does not need. Its holder may wait for the task.
    fn is_behind_other_key(&mut self, leader: TaskId, id: TaskId) -> ApplyResult<bool> {
        let own = concurrency_of(self.task(id)?);
        let leader = self.task(leader)?;
        Ok(leader.attempts == 0 && concurrency_of(leader).is_some_and(|limit| Some(limit) != own))
    }

    /// Returns whether `leader` may be waiting for the task, as its ancestor or through the waits of other equal tasks.
    fn may_wait_for(&mut self, leader: TaskId, id: TaskId) -> ApplyResult<bool> {
        if !awaits_children(self.task(leader)?) {
            return Ok(false);
        }
        let mut waiters = vec![id];
        let mut seen = BTreeSet::new();
        let mut visits = 0;
        while let Some(waiter) = waiters.pop() {
            for above in self.ancestors(waiter).filter(|above| seen.insert(*above)).collect::<Vec<_>>() {
                let found = if self.is_live(above) { self.waiters_of(above)? } else { Vec::new() };
                visits += 1 + found.len();
                if above == leader || visits > REUSE_SEARCH_TASKS_MAX {
                    return Ok(true);
                }
                waiters.extend(found);
            }
        }
        Ok(false)
    }

    /// Returns the first tasks that wait for this task's digest, including some that the command has already released.
    pub(super) fn waiters_of(&mut self, id: TaskId) -> ApplyResult<Vec<TaskId>> {
        let row = self.task(id)?;
        let Some(reuse) = row.own_reuse().filter(|reuse| !reuse.digest.is_empty()) else { return Ok(Vec::new()) };
        let obstacle = obstacle_key(&row.tenant, HeldBack::Reuse, &wait_name(reuse));
        let next = |after: &QueuePosition| self.next_waiting(&obstacle, Some(*after));
        Ok(std::iter::successors(self.next_waiting(&obstacle, None), next).take(REUSE_SEARCH_TASKS_MAX).map(|at| at.3).collect())
    }

    /// Completes a ready task with the result of its source, and returns false if it has none.
    pub(crate) fn take_result(&mut self, id: TaskId) -> ApplyResult<bool> {
        self.identify(id)?;
        let (row, state) = self.task_and_state(id)?;
        let entry = if may_take_result(row) { state.reuse_entry(row)? } else { None };
        let Some((source_id, SourceState::Completed)) = entry else { return Ok(false) };
        if self.has_lost_race(id)? {
            self.end_task(id, Status::Cancelled, EventKind::TaskCancelled, "parent_completed")?;
            return Ok(true);
        }
        let Some(source) = self.peek_task(source_id)?.filter(|source| status_of(source) == Status::Completed) else {
            return broken(format!("task {id}: its source {source_id} has not completed"));
        };
        let result = self.own_result(source_id, &source)?.unwrap_or_default();
        let (row, state) = self.task_and_state(id)?;
        let reuse = row.reuse.get_or_insert_default();
        reuse.reused_from = source_id.to_vec();
        reuse.indirect_cost = cost_of_result(&source);
        row.progress_bp = 10_000;
        row.error = None;
        state.add_result(id, row, &result);
        state.measure(row, Measure::Reused);
        self.end_task(id, Status::Completed, EventKind::TaskCompleted, "reused")?;
        Ok(true)
    }

    /// Lets a task that waits for an equal one run.
    pub(crate) fn run_without_waiting(&mut self, id: TaskId) -> ApplyResult {
        let row = self.task(id)?;
        if status_of(row) != Status::Ready || row.held_back() != HeldBack::Reuse {
            return Ok(());
        }
        row.reuse.get_or_insert_default().must_run = true;
        self.state.signals.push(Signal::Ready { task: id });
        self.enter_queue(id)
    }
}
