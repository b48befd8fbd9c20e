//! Decides which of several unfinished equal tasks the others wait for.

use codec::TaskId;
use codec::row::{EventKind, HeldBack, SourceState, Status, TaskRow};

use crate::core::apply_context::{ApplyContext, ApplyResult};
use crate::reuse::sources::qualified;
use crate::reuse::waiting::may_take_result;
use crate::tasks::task::{parent_of, status_of};

/// Returns whether the task gets on without anybody's help.
fn can_lead(row: &TaskRow) -> bool {
    let status = status_of(row);
    let is_stopped = status.ended() || matches!(status, Status::Parked | Status::Blocked) || row.is_being_cancelled();
    let is_postponed = status == Status::Delayed && row.attempts == 0;
    !is_stopped && !is_postponed && row.held_back() != HeldBack::Budget
}

impl ApplyContext<'_> {
    /// Makes a task that has just asked for a place in the queue the leader, unless another task has a better right.
    pub(crate) fn take_lead(&mut self, id: TaskId) -> ApplyResult {
        let (row, state) = self.task_and_state(id)?;
        if !can_lead(row) || qualified(row).is_none() {
            return self.check_lead(id);
        }
        let (has_started, may_wait) = (row.attempts > 0, may_take_result(row));
        let overtaken = match state.reuse_entry(row)? {
            Some((leader, SourceState::Leading)) if leader == id => {
                // Its priority may have fallen below that of a waiting task.
                if !has_started {
                    state.wake_equals(row);
                }
                return Ok(());
            }
            Some((leader, SourceState::Leading)) if may_wait && self.outranks(id, leader)? => Some(leader),
            Some((other, SourceState::Disqualified)) if may_wait && !self.is_live(other) => None,
            // The tasks that already wait have not checked whether this task's descendants wait for them.
            None if may_wait || !has_started || self.waiters_of(id)?.is_empty() => None,
            _ => return Ok(()),
        };
        let (row, state) = self.task_and_state(id)?;
        state.set_reuse_entry(row, Some((id, SourceState::Leading)))?;
        match overtaken {
            Some(other) if may_take_result(self.task(other)?) => {
                self.transition(other, Status::Ready, EventKind::TaskReady, "again")
            }
            _ => Ok(()),
        }
    }

    /// Passes the lead on if the task cannot get on. If it waits for a person to help, its ancestors cannot get on either.
    pub(crate) fn check_lead(&mut self, id: TaskId) -> ApplyResult {
        let (row, state) = self.task_and_state(id)?;
        if can_lead(row) {
            return Ok(());
        }
        let asks_for_money = row.held_back() == HeldBack::Budget && state.budget_asks(&row.tenant, &row.held_back_by);
        let stops_ancestors = asks_for_money || status_of(row) == Status::Parked;
        let mut next = Some(id);
        while let Some(id) = next {
            let (row, state) = self.task_and_state(id)?;
            if state.reuse_entry(row)? == Some((id, SourceState::Leading)) {
                state.set_reuse_entry(row, None)?;
                state.wake_equals(row);
            }
            next = parent_of(row).filter(|parent| stops_ancestors && self.is_live(*parent));
        }
        Ok(())
    }
}
