//! Makes a completed task the source for equal tasks, unless it or a descendant has done more than compute.

use codec::TaskId;
use codec::command::{Amount, StepKind, StepState};
use codec::row::{Disqualification, Reuse, SourceState, Status, StepRow, TaskRow};

use crate::core::apply_context::{ApplyContext, ApplyResult};
use crate::reuse::identity::digest_of_json;
use crate::steps::cost::add_amounts;
use crate::tasks::task::{parent_of, status_of};

/// Returns the task's own [`Reuse`], unless it is disqualified.
#[inline]
pub(crate) fn qualified(row: &TaskRow) -> Option<&Reuse> {
    row.own_reuse().filter(|reuse| reuse.disqualification() == Disqualification::Not)
}

/// Returns what it has cost to compute the task's result.
pub(super) fn cost_of_result(row: &TaskRow) -> Vec<Amount> {
    let mut sums = row.reuse.as_ref().map(|reuse| reuse.indirect_cost.clone()).unwrap_or_default();
    add_amounts(&mut sums, &row.own_cost().cloned().collect::<Vec<_>>());
    sums
}

/// Returns why a task with this step is no source.
pub(crate) fn disqualification_of(step: &StepRow) -> Option<Disqualification> {
    match step.kind() {
        StepKind::Question => Some(Disqualification::Question),
        StepKind::Signal => Some(Disqualification::Signal),
        StepKind::Effect => Some(Disqualification::Effect),
        _ if step.is_effect => Some(Disqualification::Effect),
        _ if step.question.is_some() => Some(Disqualification::Question),
        _ => None,
    }
}

impl ApplyContext<'_> {
    /// Prepares a new task that has `reuse` or an ancestor with it.
    pub(crate) fn begin_reuse(&mut self, id: TaskId, payload: &[u8]) -> ApplyResult {
        self.note_data(id, payload)?;
        let row = self.task(id)?;
        if row.session().is_some() || !row.forked_session.is_empty() {
            self.disqualify(id, Disqualification::SharedState)?;
        } else if row.has_claims() {
            self.disqualify(id, Disqualification::Claims)?;
        }
        Ok(())
    }

    pub(crate) fn note_data(&mut self, id: TaskId, payload: &[u8]) -> ApplyResult {
        self.forget_identity(id)?;
        if let Some(reuse) = self.task(id)?.reuse.as_mut().filter(|reuse| !reuse.version.is_empty()) {
            reuse.data_digest = digest_of_json(payload);
        }
        Ok(())
    }

    /// Takes a task out of the index, because its inputs or its result are about to change.
    pub(crate) fn forget_identity(&mut self, id: TaskId) -> ApplyResult {
        let (row, state) = self.task_and_state(id)?;
        if state.remove_reuse_entry(id, row)? == Some(SourceState::Leading) {
            state.wake_equals(row);
        }
        if let Some(reuse) = &mut row.reuse {
            reuse.digest.clear();
            if !std::mem::take(&mut reuse.reused_from).is_empty() {
                reuse.indirect_cost.clear();
            }
        }
        Ok(())
    }

    /// Records that neither this task nor any of its ancestors can be a source, and releases the tasks that wait for them.
    #[inline]
    pub(crate) fn disqualify(&mut self, id: TaskId, why: Disqualification) -> ApplyResult {
        if self.task(id)?.reuse.is_none() { Ok(()) } else { self.disqualify_from(Some(id), id, why) }
    }

    pub(crate) fn disqualify_ancestors(&mut self, id: TaskId, why: Disqualification) -> ApplyResult {
        let parent = parent_of(self.task(id)?);
        self.disqualify_from(parent, id, why)
    }

    fn disqualify_from(&mut self, mut next: Option<TaskId>, cause: TaskId, why: Disqualification) -> ApplyResult {
        let submit_revision = self.task(cause)?.submit_revision;
        // A newer task can have the id of a deleted ancestor.
        let is_concerned = |row: &TaskRow| row.reuse.is_some() && row.submit_revision <= submit_revision;
        while let Some(id) = next
            && self.find_task(id)?.is_some_and(|edit| is_concerned(&edit.row))
        {
            let row = self.task(id)?;
            next = parent_of(row).or(TaskId::from_slice(&row.clone_of).ok());
            self.disqualify_alone(id, cause, why)?;
            self.run_without_waiting(id)?;
        }
        Ok(())
    }

    pub(super) fn disqualify_alone(&mut self, id: TaskId, cause: TaskId, why: Disqualification) -> ApplyResult {
        let (row, state) = self.task_and_state(id)?;
        let Some(reuse) = row.reuse.as_mut().filter(|reuse| reuse.disqualification() == Disqualification::Not) else {
            return Ok(());
        };
        reuse.set_disqualification(why);
        reuse.disqualified_by = cause.to_vec();
        row.revision = state.revision;
        if state.remove_reuse_entry(id, row)? == Some(SourceState::Leading) {
            state.set_reuse_entry(row, Some((id, SourceState::Disqualified)))?;
            state.wake_equals(row);
        }
        Ok(())
    }

    /// Disqualifies a task whose function has gone on without the result of a step or a child.
    pub(crate) fn check_tolerated_failures(&mut self, id: TaskId) -> ApplyResult {
        let row = self.task(id)?;
        if row.reuse.is_none() {
            return Ok(());
        }
        let mut has_failure = row.children_failed > 0 || row.has_failed_options;
        let steps = if row.steps.is_some() { self.all_steps(id)? } else { Vec::new() };
        for index in steps.into_iter().filter(|index| index.state() != StepState::Completed || index.is_marked) {
            let step = self.step_row(id, index.number)?;
            let was_given_up = step.state() == StepState::Failed || step.cancelled_after.is_some();
            // A function also cancels sleeps when all goes well, such as the timer of a timeout.
            has_failure |= !step.child_id.is_empty() || (was_given_up && step.kind() != StepKind::Sleep);
        }
        if has_failure { self.disqualify(id, Disqualification::ToleratedFailure) } else { Ok(()) }
    }

    /// Disqualifies a task whose attempt was told to finish with what it has, because a budget is overdrawn.
    pub(crate) fn check_overdraft(&mut self, id: TaskId) -> ApplyResult {
        let (row, state) = self.task_and_state(id)?;
        let is_overdrawn = row.reuse.is_some() && state.must_stop_spending(row, true)?;
        if is_overdrawn { self.disqualify(id, Disqualification::SharedState) } else { Ok(()) }
    }

    /// Offers the result of a task that is completing to equal tasks. Its status must not have changed yet.
    pub(crate) fn offer_result(&mut self, id: TaskId) -> ApplyResult {
        self.check_tolerated_failures(id)?;
        let row = self.task(id)?;
        if row.is_being_cancelled() {
            self.disqualify(id, Disqualification::Cancelled)?;
        } else if row.has_old_inputs {
            self.disqualify(id, Disqualification::ChangedInputs)?;
        }
        self.add_cost_to_parent(id)?;
        let row = self.task(id)?;
        if qualified(row).is_none() || row.hit().is_some() {
            return Ok(());
        }
        if row.join.is_some() && !self.store_assembled_result(id)? {
            return self.disqualify_alone(id, id, Disqualification::ResultTooLarge);
        }
        let (row, state) = self.task_and_state(id)?;
        state.set_reuse_entry(row, Some((id, SourceState::Completed)))?;
        state.wake_equals(row);
        state.wake_unpaid_equals(row);
        Ok(())
    }

    fn add_cost_to_parent(&mut self, id: TaskId) -> ApplyResult {
        let row = self.task(id)?;
        let cost = cost_of_result(row);
        let Some(parent) = parent_of(row).filter(|parent| !cost.is_empty() && self.is_live(*parent)) else { return Ok(()) };
        let (row, state) = self.task_and_state(parent)?;
        if let Some(reuse) = &mut row.reuse {
            add_amounts(&mut reuse.indirect_cost, &cost);
            row.revision = state.revision;
        }
        Ok(())
    }

    /// Gives a task the result that its children form, because they can be deleted before it. Returns false if that is too large.
    fn store_assembled_result(&mut self, id: TaskId) -> ApplyResult<bool> {
        let row = self.task(id)?.clone();
        if self.own_result(id, &row)?.is_some() {
            return Ok(true);
        }
        let Some(result) = self.graph_result(id, &row)? else { return Ok(false) };
        let (row, state) = self.task_and_state(id)?;
        row.result.clear();
        state.add_result(id, row, &result);
        Ok(true)
    }

    /// Keeps later tasks from getting the result of this source or hit, also as a part of an ancestor's result.
    pub(crate) fn evict(&mut self, id: TaskId) -> ApplyResult {
        let (row, state) = self.task_and_state(id)?;
        if status_of(row) != Status::Completed || row.own_reuse().is_none() {
            return Ok(());
        }
        if let Some(source) = state.evict_source_of(id, row)? {
            self.disqualify_ancestors(source, Disqualification::Evicted)?;
        }
        self.disqualify_ancestors(id, Disqualification::Evicted)
    }
}
