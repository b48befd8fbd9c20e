//! Undoes some of a task's recorded steps so that it runs them again, for a retry, a retry from a step, or a rollback.
//!
//! The row of an effect (a step with external side effects) is never deleted here, because its consequences cannot be undone
//! (invariants.md: effect-survives-rewind).
//!
//! Each of these commands reads all of the task's steps and increments their generation counter.

use std::collections::{BTreeMap, BTreeSet};

use codec::command::{StepId, StepKind, StepState};
use codec::row::{StepIndexRow, StepRow, Steps};
use codec::{KeptEffect, Refusal, StepOutcome, TaskId};

use crate::core::apply_context::{ApplyContext, ApplyResult, refuse};
use crate::core::limits::KEPT_EFFECTS_LISTED_MAX;
use crate::core::state_context::StateContext;
use crate::questions::outdated::is_matched;
use crate::steps::key_reads::forget_reads_from;
use crate::steps::marks::{has_returned_signal, reopened, to_call_again, without_outcome};
use crate::steps::versions::{forget_hand_backs, unbind_version};
use crate::tasks::task::status_of;

/// Returns whether a step should run again when its task is retried. That is the case if the task's function requested it, or if
/// the step failed or was cancelled and the function started no other step afterwards.
fn reopens_at_retry(row: &StepRow, number: u32, steps: &Steps) -> bool {
    if row.reopens_at_retry {
        return true;
    }
    // The function never saw the result of a step that it cancelled. Such a step runs again only if the function called no
    // further step after cancelling it.
    if let Some(cancelled_after) = row.cancelled_after {
        return steps.called_after_max <= cancelled_after;
    }
    let Some(order) = row.outcome_order(number).filter(|_| row.state() == StepState::Failed) else { return false };
    let is_last = steps.called_after_max < order;
    match (row.is_old(), row.is_effect) {
        (false, _) => is_last,
        (true, false) => true,
        // This step has side effects and was recorded by an older SDK, which does not record the order of calls. Assume that
        // every step with a higher number was called after this one failed, and run it again only if there is no such step.
        (true, true) => is_last && order + 1 >= steps.first_entry_number,
    }
}

/// What a rollback does with the answers that people have given. Signals are always kept, because nobody would send them again.
///
/// From machine version 15 on, a rollback keeps exactly the answers for which [`is_matched`] is true.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Answers {
    Keep,
    /// The kept effects then count as after a retry from a step, so a call that may repeat one needs a decision.
    AskAgain,
}

/// Returns whether the row holds an answer or a signal that survives a rollback.
fn is_kept_answer(state: &StateContext<'_>, row: &StepRow, answers: Answers) -> bool {
    let is_kept = match row.kind() {
        StepKind::Signal => true,
        StepKind::Question if state.asks_again_after_changes() => is_matched(row),
        StepKind::Question => answers == Answers::Keep,
        _ => false,
    };
    is_kept && row.state() == StepState::Completed && !has_returned_signal(row)
}

type Identity = (String, String, u32);

fn identity(step: Option<&StepId>) -> Option<Identity> {
    step.map(|step| (step.name.clone(), step.key.clone(), step.n))
}

/// The fields of a recorded step that are needed to decide whether a retry from an earlier step deletes it. Results are omitted,
/// because together they can be large.
struct Outline {
    index: StepIndexRow,
    id: Option<Identity>,
    parent: Option<Identity>,
    child: Option<TaskId>,
    is_old: bool,
    called_after: u32,
    cancelled_after: Option<u32>,
    order: Option<u32>,
}

impl Outline {
    fn of(index: StepIndexRow, row: &StepRow) -> Self {
        Self {
            index,
            id: identity(row.id.as_ref()),
            parent: identity(row.parent.as_ref()),
            child: TaskId::from_slice(&row.child_id).ok(),
            is_old: row.is_old(),
            called_after: row.called_after,
            cancelled_after: row.cancelled_after,
            order: row.outcome_order(index.number),
        }
    }

    fn position(&self) -> u32 {
        self.order.unwrap_or(self.index.number)
    }

    /// Returns whether this step was called after the task's function had seen the step `other` finish.
    fn follows(&self, other: &Self) -> bool {
        match (self.is_old, other.is_old, other.cancelled_after) {
            (true, true, _) => self.position() > other.position(),
            (true, false, _) => false,
            (false, true, _) => true,
            // If this step was called at the same point at which `other` was cancelled, compare their step numbers. A
            // cancellation is always recorded before any step that is called after it.
            (false, false, Some(cancelled_after)) => {
                (self.called_after, self.index.number) > (cancelled_after, other.index.number)
            }
            (false, false, None) => other.order.is_some_and(|order| self.called_after >= order),
        }
    }
}

/// Returns the steps inside which these steps were called. Those of the first come first, from the inside out.
fn enclosing<'a>(outlines: &'a [Outline], entries: &[&'a Outline]) -> Vec<&'a Outline> {
    let mut by_id: BTreeMap<_, _> = outlines.iter().map(|outline| (outline.id.as_ref(), outline)).collect();
    let mut found = Vec::new();
    for entry in entries {
        by_id.remove(&entry.id.as_ref());
        // Remove each step as it is visited, so that the walk ends even if the parent links form a cycle.
        found.extend(std::iter::successors(by_id.remove(&entry.parent.as_ref()), |inner| by_id.remove(&inner.parent.as_ref())));
    }
    found
}

/// Returns the numbers of the steps to delete when a task is retried from the step `entry`. These are that step itself, all steps
/// called after it or one of its enclosing steps had finished, and the steps nested in any of them.
fn numbers_to_delete(outlines: &[Outline], entry: &Outline, around: &[&Outline]) -> BTreeSet<u32> {
    // Find the enclosing step that finished first. `around` is ordered innermost first, and inner steps finish before outer ones.
    let first_ended = around.iter().find(|outer| outer.order.is_some() || outer.cancelled_after.is_some());
    let is_later = |outline: &&Outline| outline.follows(entry) || first_ended.is_some_and(|outer| outline.follows(outer));
    let mut pending: Vec<&Outline> = outlines.iter().filter(is_later).chain([entry]).collect();
    let mut inner = BTreeMap::<_, Vec<&Outline>>::new();
    outlines.iter().for_each(|outline| inner.entry(outline.parent.as_ref()).or_default().push(outline));
    let mut numbers = BTreeSet::new();
    while let Some(outline) = pending.pop() {
        numbers.insert(outline.index.number);
        pending.extend(inner.remove(&outline.id.as_ref()).unwrap_or_default());
    }
    numbers
}

impl ApplyContext<'_> {
    /// Prepares a task's recorded steps for a retry. Results are kept, and so are errors that the function handled before
    /// continuing. Steps whose child task was killed, or whose question was withdrawn, are reset so that they can run again.
    pub(crate) fn prepare_steps_for_retry(&mut self, id: TaskId) -> ApplyResult {
        let row = self.task(id)?;
        forget_hand_backs(row);
        let Some(steps) = row.steps.as_deref().cloned() else { return Ok(()) };
        // A parked task has not ended, so its children and questions are still active.
        let has_ended = status_of(row).ended();
        self.steps_of(id)?.stale_rollbacks = 0;
        for index in self.next_generation(id)? {
            let was_cut_off = has_ended && matches!(index.state(), StepState::Called | StepState::Asked);
            if index.state() != StepState::Failed && !was_cut_off && !index.is_marked {
                continue;
            }
            if steps.has_entries() {
                self.retry_entry(id, index, was_cut_off, &steps)?;
            } else {
                self.retry_old_row(id, index)?;
            }
        }
        Ok(())
    }

    fn retry_entry(&mut self, id: TaskId, index: StepIndexRow, was_cut_off: bool, steps: &Steps) -> ApplyResult {
        let mut row = self.step_row(id, index.number)?;
        if reopens_at_retry(&row, index.number, steps) || (was_cut_off && index.state() == StepState::Asked) {
            row = reopened(row, self.next_number(id)?);
        } else if !was_cut_off {
            return Ok(());
        }
        if was_cut_off && index.state() == StepState::Called {
            (row.state, row.reopened) = (StepState::Retried as i32, true);
        }
        self.put_step(id, Some(index), row)
    }

    /// Deletes a failed or interrupted step that was recorded in the format used before machine version 7. If the step called a
    /// child task, a row with the child's id is kept so that the child can be reused.
    fn retry_old_row(&mut self, id: TaskId, index: StepIndexRow) -> ApplyResult {
        let StepRow { id: step, child_id, reads, .. } = self.delete_step(id, index)?;
        if child_id.is_empty() {
            return Ok(());
        }
        self.put_step(id, None, StepRow { id: step, state: StepState::Retried as i32, child_id, reads, ..StepRow::default() })
    }

    /// Deletes the step with this number and all steps that followed from it, and resets the steps that enclose it so that they
    /// run again. Steps with external side effects are kept and are listed in the returned outcome. `has_returned` is true if the
    /// task's function had returned a result.
    pub(crate) fn rewind(&mut self, id: TaskId, number: u32, has_returned: bool) -> ApplyResult<StepOutcome> {
        self.rewind_from(id, number, &BTreeSet::new(), has_returned)
    }

    /// Resets the calls with these numbers, so that they continue their children, and deletes the steps that followed from them.
    pub(crate) fn rewind_to_calls(&mut self, id: TaskId, numbers: &[u32]) -> ApplyResult<StepOutcome> {
        let order_of = |number: &u32| Ok((self.step_row(id, *number)?.outcome_order(*number), *number));
        let first = numbers.iter().map(order_of).collect::<ApplyResult<Vec<_>>>()?.into_iter().min().unwrap_or_default();
        self.rewind_from(id, first.1, &numbers.iter().copied().collect(), true)
    }

    /// `continued` has the numbers of the calls that are reset instead of deleted, unless they follow the step `number`.
    fn rewind_from(
        &mut self,
        id: TaskId,
        number: u32,
        continued: &BTreeSet<u32>,
        has_returned: bool,
    ) -> ApplyResult<StepOutcome> {
        let indexes = if self.task(id)?.steps.is_some() { self.next_generation(id)? } else { Vec::new() };
        let outline_of = |index: StepIndexRow| Ok(Outline::of(index, &self.step_row(id, index.number)?));
        let outlines = indexes.into_iter().map(outline_of).collect::<ApplyResult<Vec<_>>>()?;
        let Some(entry) = outlines.iter().find(|outline| outline.index.number == number) else {
            let detail = format!("the task has no step with the number {number}: list its steps for their current numbers");
            return refuse(Refusal::Invalid, "/from_step", detail);
        };
        let mut deleted = numbers_to_delete(&outlines, entry, &enclosing(&outlines, &[entry]));
        deleted.retain(|other| *other != number || !continued.contains(other));
        let is_continued =
            |outline: &&Outline| continued.contains(&outline.index.number) && !deleted.contains(&outline.index.number);
        let continued: Vec<&Outline> = outlines.iter().filter(is_continued).collect();
        let around = enclosing(&outlines, &[&[entry][..], &continued].concat());
        let around: BTreeSet<u32> = around.iter().map(|outer| outer.index.number).collect();
        let notes_rewinds = self.state.notes_rewinds();
        let steps = self.steps_of(id)?;
        steps.rewound_after = notes_rewinds.then_some(steps.checkpoint_number);
        if has_returned {
            // The function returned normally, so it handled every step that failed or was cancelled. Record that, so that the
            // retry does not run those steps again unless they are deleted below.
            steps.called_after_max = steps.last_number;
        }
        let is_checkpoint_outdated = steps.checkpoint_number >= entry.position();
        if is_checkpoint_outdated {
            self.discard_outdated_checkpoint(id)?;
        }
        if is_checkpoint_outdated && self.task(id)?.has_checkpoint {
            let message = format!(
                "The task runs again from step {number}, but with a checkpoint that was saved after that step. Submit it anew if the checkpoint makes it skip the step."
            );
            self.warn(id, "checkpoint_kept", &message)?;
        }
        let mut affected: Vec<&Outline> =
            outlines.iter().filter(|o| deleted.contains(&o.index.number) || around.contains(&o.index.number)).collect();
        affected.sort_by_key(|outline| outline.position());
        let children: Vec<TaskId> = affected.iter().filter_map(|outline| outline.child).collect();
        self.drop_rewound_children(id, &children)?;
        let is_from_start = affected.len() == outlines.len();
        let mut kept = StepOutcome::default();
        for outline in affected {
            self.rewind_entry(id, outline.index, around.contains(&outline.index.number), &mut kept)?;
        }
        for outline in continued {
            let row = StepRow { reopened: true, ..to_call_again(self.step_row(id, outline.index.number)?) };
            self.put_step(id, Some(outline.index), row)?;
        }
        let last_kept = outlines.iter().map(|outline| outline.index.number).filter(|number| !deleted.contains(number)).max();
        forget_reads_from(self.steps_of(id)?, last_kept.unwrap_or(0) + 1);
        if is_from_start {
            self.note_fresh_start(id)?;
        }
        self.accept_lost_claims(id)?;
        if self.state.keeps_constraints() {
            // A parked task may still have open waits for the signals that are back in its queue.
            let dialogue = self.task(id)?.dialogue.clone().unwrap_or_default();
            dialogue.awaited_signals().try_for_each(|signal| self.match_signals(id, signal))?;
            unbind_version(self.task(id)?);
        }
        Ok(kept)
    }

    fn rewind_entry(&mut self, id: TaskId, index: StepIndexRow, encloses: bool, kept: &mut StepOutcome) -> ApplyResult {
        let (row, number) = (self.delete_step(id, index)?, self.next_number(id)?);
        if row.is_effect {
            kept.kept_count += 1;
            if kept.kept.len() < KEPT_EFFECTS_LISTED_MAX {
                kept.kept.push(KeptEffect { number, id: row.id.clone() });
            }
            let rewound = self.state.marks_rewound_effects();
            self.put_step(id, None, StepRow { rewound, ..reopened(row, number) })
        } else if encloses && row.child_id.is_empty() {
            self.put_step(id, None, reopened(without_outcome(row, StepState::Open), number))
        } else {
            self.return_signal(id, &row)?;
            self.kill_child_of(id, &row)
        }
    }

    /// Records that the task's remaining steps are only kept effects and answers, which do not rest on its claims.
    fn note_fresh_start(&mut self, id: TaskId) -> ApplyResult {
        if self.state.tracks_lost_claims() && self.task(id)?.has_claims() {
            let steps = self.steps_of(id)?;
            steps.restarted_after = steps.last_number;
        }
        Ok(())
    }

    /// Rolls back the steps that depend on the keys that the task read, because one of those keys has changed. By default, the
    /// rollback starts at the task's first read. Returns whether it has deleted an answer.
    pub(crate) fn roll_back_stale_steps(&mut self, id: TaskId, from_number: Option<u32>, answers: Answers) -> ApplyResult<bool> {
        let Some(steps) = self.task(id)?.steps.as_mut() else { return Ok(false) };
        if steps.reads_from_number == 0 {
            steps.reads.clear();
            return Ok(false);
        }
        steps.stale_rollbacks += u32::from(steps.has_entries());
        let from_number = from_number.unwrap_or(steps.reads_from_number);
        self.roll_back_steps(id, from_number, answers)
    }

    /// Deletes the steps from `from_number` onwards and kills the child tasks that they called. Steps with external side effects
    /// are kept. Returns whether it has deleted an answer.
    pub(crate) fn roll_back_steps(&mut self, id: TaskId, from_number: u32, answers: Answers) -> ApplyResult<bool> {
        if self.task(id)?.steps.is_none() {
            return Ok(false);
        }
        let mut has_lost_answer = false;
        let indexes = self.next_generation(id)?;
        let is_from_start = indexes.iter().all(|index| index.number >= from_number);
        for index in indexes.into_iter().filter(|index| index.number >= from_number) {
            let row = StepRow { reads: Vec::new(), ..self.delete_step(id, index)? };
            if row.is_effect || is_kept_answer(&self.state, &row, answers) {
                let row = if row.is_old() { row } else { reopened(row, self.next_number(id)?) };
                let rewound = row.rewound || (row.is_effect && answers == Answers::AskAgain);
                self.put_step(id, None, StepRow { rewound, ..row })?;
            } else if !row.child_id.is_empty() {
                self.doubt_unlisted_effects(id)?;
                self.kill_child_of(id, &row)?;
            } else {
                has_lost_answer |= row.kind() == StepKind::Question && row.state() == StepState::Completed;
            }
        }
        let steps = self.steps_of(id)?;
        if answers == Answers::AskAgain {
            steps.rewound_after = Some(steps.checkpoint_number);
        }
        forget_reads_from(steps, from_number);
        if from_number <= steps.reads_from_number {
            steps.reads_from_number = 0;
        }
        if is_from_start {
            self.note_fresh_start(id)?;
        }
        Ok(has_lost_answer)
    }

    /// Kills the child task of a deleted step, because nothing awaits it any more.
    fn kill_child_of(&mut self, id: TaskId, row: &StepRow) -> ApplyResult {
        if row.state() != StepState::Called || status_of(self.task(id)?).ended() {
            return Ok(());
        }
        if let Some(step) = row.id.as_ref().filter(|_| row.is_map()) {
            self.kill_map(id, step)?;
        }
        self.steps_of(id)?.calls_open -= 1;
        let child = TaskId::from_slice(&row.child_id).unwrap_or_default();
        // A cancelled task that is running once more to clean up does not record its children's outcomes. The child may therefore
        // have ended or been deleted, although its step is still open.
        if self.find_task(child)?.is_some_and(|edit| !status_of(&edit.row).ended()) {
            self.kill_child(child, "parent_rolled_back")?;
        }
        Ok(())
    }
}
