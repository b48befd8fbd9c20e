//! The one way into the queue. A task that is new, unblocked, rescheduled or retried first waits for its dependencies, for the
//! earlier runs of its schedule and for its start time (invariants.md: requeue-keeps-constraints).

use codec::TaskId;
use codec::row::{EventKind, Status, TaskRow};

use crate::core::apply_context::{ApplyContext, ApplyResult};
use crate::steps::rewind::Answers;
use crate::tasks::dag::{Decided, Verdict};
use crate::tasks::task::status_of;

/// Returns whether the task is the parent of a graph without tasks, which waits for its dependencies itself.
pub(super) fn is_empty_graph(row: &TaskRow) -> bool {
    row.join.is_some() && row.attempts == 0 && !row.dependencies.is_empty()
}

impl ApplyContext<'_> {
    /// Gives a new task its initial status. If one of its dependencies has already ended without completing, the task may fail or
    /// be skipped immediately.
    pub(crate) fn place(&mut self, id: TaskId) -> ApplyResult {
        let (open, decided) = self.weigh_dependencies(id)?;
        let row = self.task(id)?;
        row.open_dependencies = open;
        let (status, kind, reason) = match decided {
            _ if row.join.is_some() && open == 0 && decided.is_none() => (Status::Waiting, EventKind::TaskWaiting, ""),
            Some(_) => (Status::Blocked, EventKind::TaskBlocked, ""),
            None => self.next_status(id, "")?,
        };
        self.task(id)?.status = status as i32;
        if status == Status::Delayed {
            self.note_delayed_writer(id)?;
        }
        self.emit_event(id, EventKind::TaskSubmitted)?;
        self.enter_status(id, kind, reason)?;
        decided.map_or(Ok(()), |decided| self.end_dependent(id, decided))
    }

    /// Moves a task as far toward the queue as its constraints allow. Its `open_dependencies` must be up to date.
    pub(crate) fn requeue(&mut self, id: TaskId, reason: &str) -> ApplyResult {
        let row = self.task(id)?;
        if is_empty_graph(row) && row.open_dependencies == 0 {
            self.transition(id, Status::Waiting, EventKind::TaskWaiting, reason)?;
            return self.decide_join(id, "");
        }
        match self.next_status(id, reason)? {
            (Status::Ready, ..) => self.make_ready(id, reason),
            (Status::Blocked, ..) if status_of(self.task(id)?) == Status::Blocked => Ok(()),
            (status, kind, reason) => {
                if status == Status::Blocked || !status_of(self.task(id)?).ended() || self.state.keeps_constraints() {
                    self.clear_start(id)?;
                }
                self.transition(id, status, kind, reason)
            }
        }
    }

    fn next_status<'r>(&mut self, id: TaskId, reason: &'r str) -> ApplyResult<(Status, EventKind, &'r str)> {
        let (row, state) = self.task_and_state(id)?;
        let (open, run, is_early) = (row.open_dependencies, row.run.clone(), row.not_before_wall_us > state.leader_wall_us);
        Ok(if open > 0 {
            (Status::Blocked, EventKind::TaskBlocked, reason)
        } else if self.waits_for_turn(run) {
            (Status::Blocked, EventKind::TaskBlocked, "earlier_run")
        } else if is_early {
            (Status::Delayed, EventKind::TaskDelayed, "not_before")
        } else {
            (Status::Ready, EventKind::TaskReady, reason)
        })
    }

    /// Makes a task ready that has been in the queue before, or whose constraints have been checked.
    pub(crate) fn make_ready(&mut self, id: TaskId, reason: &str) -> ApplyResult {
        self.clear_start(id)?;
        let (row, state) = self.task_and_state(id)?;
        if row.has_old_inputs && !row.cancel_requested {
            return self.requeue_with_new_inputs(id);
        }
        row.ready_cluster_us = state.cluster_us;
        self.transition(id, Status::Ready, EventKind::TaskReady, reason)
    }

    fn requeue_with_new_inputs(&mut self, id: TaskId) -> ApplyResult {
        self.discard_work(id, Answers::Keep)?;
        let (open, decided) = self.weigh_dependencies(id)?;
        self.task(id)?.open_dependencies = open + u32::from(decided.is_some());
        self.requeue(id, "stale_input")?;
        decided.map_or(Ok(()), |decided| self.end_dependent(id, decided))
    }

    fn end_dependent(&mut self, id: TaskId, (dependency, ended_as, verdict): Decided) -> ApplyResult {
        match verdict {
            Verdict::Fail => self.fail_dependent(id, dependency, ended_as),
            _ => self.end_task(id, Status::Skipped, EventKind::TaskSkipped, "dependency"),
        }
    }

    pub(super) fn clear_start(&mut self, id: TaskId) -> ApplyResult {
        let row = self.task(id)?;
        (row.started_wall_us, row.started_cluster_us, row.delayed_until_cluster_us) = (0, 0, 0);
        Ok(())
    }
}
