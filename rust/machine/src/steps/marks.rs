//! Handles requests from a task's function to cancel a recorded step or to run it again.
//!
//! A cancelled step keeps its result or error, and its position in the order in which steps finished. A step that is reset to run
//! again (reopened) keeps any result, because computing that result may have cost money
//! (invariants.md: step-recorded-once).

use codec::TaskId;
use codec::command::{StepId, StepRecord, StepState};
use codec::row::{EventKind, Status, StepIndexRow, StepRow};

use crate::core::apply_context::{ApplyContext, ApplyResult};
use crate::steps::record::{Deferred, described};
use crate::steps::rows::in_state;

/// Returns whether this step received a signal and was then cancelled. The signal was put back in the task's queue, so another
/// step may have received it since.
pub(super) fn has_returned_signal(row: &StepRow) -> bool {
    row.question.as_ref().is_some_and(|question| question.signal_returned)
}

/// Returns whether this step's child task failed and the parent's function never saw that failure, because it had cancelled the
/// step.
fn has_undelivered_failure(row: &StepRow) -> bool {
    let has_failed_by_itself = row.error.as_ref().is_some_and(|error| error.code != Status::Cancelled.name());
    row.cancelled_after.is_some() && !row.child_id.is_empty() && has_failed_by_itself
}

/// Resets a step's row so that the task's function can call the step again. A stored result is normally kept. `number` is the
/// step number under which the row will be written.
pub(super) fn reopened(row: StepRow, number: u32) -> StepRow {
    let mut row = match row.state() {
        StepState::Failed if !row.child_id.is_empty() => to_call_again(row),
        StepState::Failed if row.is_effect => without_outcome(row, StepState::Begun),
        StepState::Failed | StepState::Asked => without_outcome(row, StepState::Open),
        StepState::Completed if has_returned_signal(&row) => without_outcome(row, StepState::Open),
        StepState::Completed => StepRow { order: number, ..row },
        _ => row,
    };
    if let Some(question) = row.question.as_mut().filter(|question| question.signal_returned) {
        (question.signal_sequence, question.signal_returned) = (0, false);
    }
    StepRow { cancelled_after: None, reopens_at_retry: false, reopened: true, rewound: false, ..row }
}

/// Resets the row of a call, so that the same call continues the work of its child or map.
pub(super) fn to_call_again(row: StepRow) -> StepRow {
    let (child_id, map_size) = (row.child_id.clone(), row.map_size);
    StepRow { child_id, map_size, ..without_outcome(row, StepState::Retried) }
}

/// Moves a step's row to an unfinished state, clearing its result and error. The list of keys that the task read before the step
/// is kept.
pub(super) fn without_outcome(mut row: StepRow, state: StepState) -> StepRow {
    StepRow { reads: std::mem::take(&mut row.reads), ..in_state(row, state) }
}

impl ApplyContext<'_> {
    /// Cancels a step, resets it to run again, or flags it to run again on a retry, as `record` requests. Returns false if the
    /// step is unchanged.
    pub(super) fn mark_step(
        &mut self,
        id: TaskId,
        step: &StepId,
        before: Option<StepIndexRow>,
        record: &StepRecord,
        deferred: &mut Deferred,
    ) -> ApplyResult<bool> {
        let mut row = self.row_or_new(id, before, step)?;
        match before {
            // Rows written before machine version 7 have no `order` field and are ordered by their step number. Save that number
            // as the order now, because rewriting the row gives it a new number.
            Some(before) => row.order = row.outcome_order(before.number).unwrap_or(0),
            None if record.state() == StepState::Cancel => row.set_state(StepState::Open),
            None => return Ok(false),
        }
        let was_asked = row.state() == StepState::Asked;
        let row = described(row, record.entry.as_ref());
        let mut row = match record.state() {
            StepState::Cancel if row.cancelled_after.is_none() => self.cancelled(id, step, row, record, deferred)?,
            // The child task has already run and failed, so do not run it again. Only clear the step's cancelled flag, so that
            // the next attempt sees the child's failure.
            StepState::Reopen if has_undelivered_failure(&row) => {
                StepRow { order: self.next_number(id)?, cancelled_after: None, reopens_at_retry: false, reopened: true, ..row }
            }
            StepState::Reopen => reopened(row, self.next_number(id)?),
            StepState::ReopenAtRetry if !row.reopens_at_retry => StepRow { reopens_at_retry: true, ..row },
            StepState::Defer if row.arrived_cluster_us > 0 => StepRow { order: self.next_number(id)?, ..row },
            _ => return Ok(false),
        };
        self.check_room_for_mark(id, before)?;
        if was_asked && row.state() != StepState::Asked {
            self.emit_event(id, EventKind::TaskProgressed)?;
        }
        row.reads.append(&mut deferred.reads);
        self.put_step(id, before, row)?;
        Ok(true)
    }

    /// Marks a step's row as cancelled, and releases any signal, budget or quota that the step had taken.
    fn cancelled(
        &mut self,
        id: TaskId,
        step: &StepId,
        row: StepRow,
        record: &StepRecord,
        deferred: &mut Deferred,
    ) -> ApplyResult<StepRow> {
        let mut row = if row.state() == StepState::Asked { without_outcome(row, StepState::Open) } else { row };
        row.cancelled_after = Some(record.cancelled_after);
        if let Ok(child) = TaskId::from_slice(&row.child_id)
            && self.state.describes_failed_graphs()
            && self.find_task(child)?.is_some()
        {
            self.doubt_failed_graph(id, child)?;
        }
        match record.cancel_child && row.state() == StepState::Called {
            true if row.is_map() => deferred.cancelled_maps.push(step.clone()),
            true => deferred.cancelled_children.extend(TaskId::from_slice(&row.child_id)),
            false => {}
        }
        if let Some(question) = row.question.as_mut().filter(|question| question.signal_sequence > 0) {
            question.signal_returned = true;
            let signal = question.ask.as_ref().map_or("", |ask| &ask.signal);
            if !mutant::active("cancelled-wait-loses-signal") {
                self.queue_signal(id, signal, question.signal_sequence, row.result.clone())?;
            }
            deferred.signals.insert(signal.to_owned());
        }
        let open = self.steps_of(id)?.open.iter().filter(|open| open.id.as_ref() == Some(step));
        let mut cost = record.cost.clone();
        for round in open.map(|open| open.round).collect::<Vec<_>>() {
            let abandoned = StepRecord {
                state: StepState::Abandoned as i32,
                round,
                cost: std::mem::take(&mut cost),
                ..StepRecord::default()
            };
            self.settle_step(id, step, &abandoned)?;
        }
        Ok(row)
    }
}
