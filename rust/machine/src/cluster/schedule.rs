//! Fires schedules. The leader's server computes the due times. The state machine accepts only a schedule's next due time, so if
//! two leaders propose the same one, only one task is submitted.

use codec::command::{Cancel, DependencyFailure, FireSchedule, Overlap, Submit};
use codec::document::DocumentKind;
use codec::row::{DocumentRow, OrderedRun};
use codec::{Outcome, Refusal, TaskId};

use crate::Signal;
use crate::admission::hold_index::Tenures;
use crate::core::apply_context::{ApplyContext, ApplyResult, refuse};
use crate::core::limits::OVERLAP_GRACE_MS;
use crate::core::version::SCHEDULE_ERROR_VERSION;

impl ApplyContext<'_> {
    /// Submits the schedule's task and advances its next due time. If the submission is rejected, the due time does not change.
    pub(crate) fn fire_schedule(&mut self, command: &FireSchedule) -> ApplyResult<Outcome> {
        let (_, row_key, found) = self.state.find_document(DocumentKind::Schedule as i32, &command.tenant, &command.name)?;
        let is_due = |row: &DocumentRow| command.is_extra || row.next_wall_us == command.due_wall_us;
        let Some(mut row) = found.filter(|row| row.revision == command.revision && is_due(row)) else {
            return refuse(Refusal::StaleRead, "", "this due time is not the schedule's next one");
        };
        let before_wall_us = row.next_wall_us;
        if !command.is_extra {
            self.advance_schedule(&mut row, command);
        } else if let Some(outcome) = self.replay_of_extra_run(command)? {
            return Ok(outcome);
        }
        let last = TaskId::from_slice(&row.last_task_id).ok().filter(|id| self.machine.tasks.contains_key(id));
        let overlap = Overlap::try_from(command.overlap).unwrap_or(Overlap::Skip);
        let mut outcome = Outcome::accepted(self.state.revision);
        let schedule = &row_key;
        let is_busy = last.is_some() || self.machine.runs_of(schedule).next().is_some();
        let is_skipped = is_busy && overlap == Overlap::Skip && !command.is_extra;
        if let Some(submit) = command.submit.as_ref().filter(|_| !is_skipped) {
            // A run from before machine version 11 is not in the index of runs, so the next run has to depend on it.
            let unlisted = last.filter(|last| self.tenure(*last).is_none_or(|tenure| tenure.run.is_none()));
            if overlap == Overlap::Cancel {
                self.cancel_runs(schedule, unlisted)?;
            }
            let run =
                self.state.keeps_constraints().then_some(OrderedRun { schedule: schedule.clone(), turn: self.state.revision });
            let due_wall_us = if self.state.records_due_times() { command.due_wall_us } else { 0 };
            let ordered = unlisted.map(|last| after(submit, last));
            outcome = self.submit_run(ordered.as_ref().unwrap_or(submit), run.as_ref(), due_wall_us)?;
            row.last_task_id = outcome.task_ids.first().cloned().unwrap_or_default();
        }
        self.state.write_document(row_key, before_wall_us, &row)?;
        self.state.signals.push(Signal::Schedules);
        Ok(outcome)
    }

    fn advance_schedule(&self, row: &mut DocumentRow, command: &FireSchedule) {
        let records_errors = self.machine.meta().machine_version >= SCHEDULE_ERROR_VERSION;
        if records_errors {
            row.last_error.clone_from(&command.error);
        }
        // Record this due time as the last run, unless the next due time is earlier. That happens when the leader's clock was
        // wrongly set ahead and has been corrected, so this due time is really in the future.
        if !(records_errors && (1..command.due_wall_us).contains(&command.next_wall_us)) {
            row.last_wall_us = command.due_wall_us;
        }
        row.next_wall_us = command.next_wall_us;
    }

    /// Detects a retried request for an extra run by its task id, and returns the outcome of the original request. Call it before
    /// applying the overlap policy, which could otherwise cancel the run that the original request started.
    fn replay_of_extra_run(&mut self, command: &FireSchedule) -> ApplyResult<Option<Outcome>> {
        let Some(submit) = &command.submit else { return Ok(None) };
        match submit.tasks.first().and_then(|task| TaskId::from_slice(&task.id).ok()) {
            Some(id) => self.replay_of_id(submit, id),
            None => Ok(None),
        }
    }

    fn cancel_runs(&mut self, schedule: &[u8], unlisted: Option<TaskId>) -> ApplyResult {
        if let Some(id) = unlisted.filter(|id| self.is_live(*id)) {
            self.cancel(&Cancel { task_id: id.to_vec(), kill: false, grace_ms: OVERLAP_GRACE_MS })?;
        }
        let machine = self.machine;
        machine.roots_of_runs(schedule).try_for_each(|id| self.cancel_run(id))
    }
}

/// Returns a copy of `submit` whose tasks without dependencies wait for `last` to end, whether or not it succeeds.
fn after(submit: &Submit, last: TaskId) -> Submit {
    let mut submit = submit.clone();
    for task in submit.tasks.iter_mut().filter(|task| task.join.is_none() && task.dependencies.is_empty()) {
        task.dependencies.push(last.to_vec());
        task.on_dependency_failure = DependencyFailure::Run as i32;
    }
    submit
}
