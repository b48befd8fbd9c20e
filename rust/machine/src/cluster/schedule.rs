//! Fires schedules. The leader's server computes the due times. The state machine accepts only a schedule's next due time, so if
//! two leaders propose the same one, only one task is submitted.
//!
//! A run that cannot start yet is *owed*: its due time waits in the schedule's row, and its task is built when its turn has come.

use codec::command::{Cancel, DependencyFailure, FireSchedule, Overlap, Submit};
use codec::document::DocumentKind;
use codec::row::{Cf, DocumentRow, OrderedRun, key};
use codec::{Outcome, Refusal, TaskId};

use crate::Signal;
use crate::admission::hold_index::Tenures;
use crate::core::apply_context::{ApplyContext, ApplyResult, refuse};
use crate::core::limits::{OVERLAP_GRACE_MS, RECENT_RUNS_MAX};
use crate::core::version::SCHEDULE_ERROR_VERSION;

impl ApplyContext<'_> {
    /// Submits the schedule's task and advances its next due time. If the submission is rejected, the due time does not change.
    pub(crate) fn fire_schedule(&mut self, command: &FireSchedule) -> ApplyResult<Outcome> {
        let (_, row_key, found) = self.state.find_document(DocumentKind::Schedule as i32, &command.tenant, &command.name)?;
        let overlap = Overlap::try_from(command.overlap).unwrap_or(Overlap::Skip);
        let owes = overlap == Overlap::Owe && !command.is_extra;
        let has_same_debt = |row: &DocumentRow| !owes || row.owed_wall_us.first().unwrap_or(&0) == &command.first_owed_wall_us;
        let is_due = |row: &DocumentRow| command.is_extra || (row.next_wall_us == command.due_wall_us && has_same_debt(row));
        let Some(mut row) = found.filter(|row| row.revision == command.revision && is_due(row)) else {
            return refuse(Refusal::StaleRead, "", "this due time is not the schedule's next one");
        };
        let before_wall_us = row.due_wall_us();
        if !command.is_extra {
            self.advance_schedule(&mut row, command);
        } else if let Some(outcome) = self.replay_of_extra_run(command)? {
            return Ok(outcome);
        }
        let last = TaskId::from_slice(&row.last_task_id).ok().filter(|id| self.machine.tasks.contains_key(id));
        let mut outcome = Outcome::accepted(self.state.revision);
        let schedule = &row_key;
        let is_busy = last.is_some() || self.machine.runs_of(schedule).next().is_some();
        let is_skipped = is_busy && overlap == Overlap::Skip && !command.is_extra;
        let starting = command.submit.as_ref().filter(|_| !is_skipped && !(is_busy && owes));
        let run_wall_us = command.owed_wall_us.first().copied().unwrap_or(command.due_wall_us);
        if self.state.owes_runs() && !command.is_extra {
            row.dropped += command.dropped + u64::from(is_skipped && command.submit.is_some());
            row.last_wall_us = if starting.is_some() { run_wall_us } else { row.last_wall_us };
        }
        if owes {
            row.owed_wall_us = command.owed_wall_us.iter().copied().skip(usize::from(starting.is_some())).collect();
            row.awaits_run = is_busy && !row.owed_wall_us.is_empty();
        }
        if let Some(submit) = starting {
            // A run from before machine version 11 is not in the index of runs, so the next run has to depend on it.
            let unlisted = last.filter(|last| self.tenure(*last).is_none_or(|tenure| tenure.run.is_none()));
            if overlap == Overlap::Cancel {
                self.cancel_runs(schedule, unlisted)?;
            }
            let run =
                self.state.keeps_constraints().then_some(OrderedRun { schedule: schedule.clone(), turn: self.state.revision });
            let due_wall_us = if self.state.records_due_times() { run_wall_us } else { 0 };
            let ordered = unlisted.map(|last| after(submit, last));
            outcome = self.submit_run(ordered.as_ref().unwrap_or(submit), run.as_ref(), due_wall_us)?;
            row.last_task_id = outcome.task_ids.first().cloned().unwrap_or_default();
            if self.state.owes_runs() {
                row.recent_task_ids.truncate(RECENT_RUNS_MAX - 1);
                row.recent_task_ids.insert(0, row.last_task_id.clone());
            }
        }
        self.state.write_document(row_key, before_wall_us, &row)?;
        self.state.signals.push(Signal::Schedules);
        Ok(outcome)
    }

    fn advance_schedule(&self, row: &mut DocumentRow, command: &FireSchedule) {
        let records_errors = self.machine.meta().machine_version >= SCHEDULE_ERROR_VERSION;
        // The news of dropped runs stays until the schedule has caught up.
        let is_catching_up = command.first_owed_wall_us > 0 && command.error.is_empty();
        if records_errors && !is_catching_up {
            row.last_error.clone_from(&command.error);
        }
        // The next due time is earlier when the leader's clock was wrongly set ahead and has been corrected.
        let is_corrected = records_errors && (1..command.due_wall_us).contains(&command.next_wall_us);
        if !self.state.owes_runs() && !is_corrected {
            row.last_wall_us = command.due_wall_us;
        }
        row.next_wall_us = command.next_wall_us;
    }

    /// Returns the row of the schedule with this key, if its owed runs wait for an unfinished one. The key may be a session's.
    pub(crate) fn schedule_awaiting_run(&self, row_key: &[u8]) -> ApplyResult<Option<DocumentRow>> {
        if !row_key.starts_with(&key::documents(DocumentKind::Schedule)) {
            return Ok(None);
        }
        Ok(self.state.view.decode::<DocumentRow>(Cf::Key, row_key)?.filter(|row| row.awaits_run))
    }

    /// Makes a schedule's first owed run due.
    pub(crate) fn stop_awaiting_run(&mut self, row_key: &[u8]) -> ApplyResult {
        let Some(row) = self.schedule_awaiting_run(row_key)? else { return Ok(()) };
        self.state.signals.push(Signal::Schedules);
        self.state.write_document(row_key.to_vec(), row.due_wall_us(), &DocumentRow { awaits_run: false, ..row })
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
