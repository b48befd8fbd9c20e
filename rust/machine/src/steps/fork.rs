//! Forks. A fork is a new task that starts with a copy of another task's recorded steps, up to a chosen step.
//!
//! The original task does not change, and the two tasks share only blobs, budgets and quotas. A fork has no parent, session, gang or
//! queued signals. It is charged only for the steps that it runs itself. It gets a `max_cost` of its own, which in each unit is
//! the smallest limit of the original and its ancestors.

use codec::command::{Fork, StepState, TaskSpec};
use codec::row::{BudgetId, Cf, Dialogue, StepRow, Steps, TaskRow, ValueKind, key};
use codec::{Outcome, Refusal, StepOutcome, TaskId};

use crate::admission::budget::Funding;
use crate::core::apply_context::{ApplyContext, ApplyResult, refuse, refuse_for};
use crate::reuse::sources::qualified;
use crate::steps::marks::{to_call_again, without_outcome};
use crate::tasks::reopen::has_returned;
use crate::tasks::spec::{row_of, spec_of};
use crate::tasks::submit::Shape;
use crate::tasks::task::dependencies_of;

/// Adapts a step's row for copying into a fork. Unfinished child tasks and unanswered questions belong to the original task, so
/// they are reset and the fork issues them again.
fn copied(row: StepRow) -> StepRow {
    let row = match row.state() {
        StepState::Called if row.is_old() => without_outcome(row, StepState::Retried),
        StepState::Called if row.is_map() => StepRow { reopened: true, ..to_call_again(row) },
        StepState::Called | StepState::Asked => StepRow { reopened: true, ..without_outcome(row, StepState::Open) },
        _ => row,
    };
    StepRow { cost: Vec::new(), ..row }
}

impl ApplyContext<'_> {
    pub(crate) fn fork(&mut self, command: &Fork) -> ApplyResult<Outcome> {
        let (original_id, original) = self.named_task(&command.task_id)?;
        let original = original.clone();
        if let Some(outcome) = self.state.replay_of_key(&original.tenant, &command.idempotency_key, &command.body_hash)? {
            return Ok(outcome);
        }
        let original_payload = self.state.payload_of(original_id, &original)?.unwrap_or_default();
        let new_payload = command.payload.clone().filter(|payload| *payload != original_payload);
        let has_new_data = new_payload.is_some();
        let mut spec = spec_of(&original, new_payload.unwrap_or(original_payload), self.state.leader_wall_us);
        if !self.state.keeps_constraints() {
            (spec.name, spec.optional, spec.not_before_wall_us, spec.deadline_wall_us) = Default::default();
        }
        if self.have_inputs_changed(original_id)? {
            let detail = "the task's steps are outdated, because one of its dependencies has been retried. Submit the task again";
            return self.refuse_task(original_id, Refusal::WrongState, detail);
        }
        let mut funding = Funding::of(&original);
        if let Some(sharing) = spec.sharing.as_mut().filter(|_| self.state.keeps_constraints()) {
            sharing.max_cost = self.state.tightest_limits(&original)?;
            funding.cost_limits.clear();
        } else if let Some(sharing) = spec.sharing.as_mut().filter(|_| original.has_max_cost()) {
            // Read the current `max_cost` from the original task's budget, because a retry may have changed it since the task was
            // submitted.
            let own = BudgetId::of_task(original_id);
            sharing.max_cost = self.state.budget(&original.tenant, &own)?.unwrap_or_default().limits();
            funding.cost_limits.retain(|id| *id != own);
        }
        let id = self.check_fork(command, &original, &spec, &funding)?;
        let mut row = TaskRow {
            tenant: original.tenant.clone(),
            forked_from: original_id.to_vec(),
            forked_session: original.session().unwrap_or(&original.forked_session).to_owned(),
            body_hash: command.body_hash.clone(),
            requested_version: original.requested_version.clone(),
            due_wall_us: original.due_wall_us,
            ..row_of(&spec)
        };
        if let Some((reuse, of_original)) = row.reuse.as_mut().zip(original.own_reuse()) {
            (reuse.must_run, reuse.disqualification) = (true, of_original.disqualification);
            reuse.disqualified_by.clone_from(&of_original.disqualified_by);
        }
        funding.pass_to(&mut row);
        self.insert(id, row, &spec.payload)?;
        if !has_new_data {
            self.evict(original_id)?;
        }
        let starts_anew = command.from_step == 0 && self.state.knows_maps();
        if starts_anew && qualified(&original).is_none() {
            return refuse_for(Refusal::Invalid, "/from_step", "fork_needs_step", &[]);
        }
        let kept = if starts_anew {
            StepOutcome::default()
        } else {
            self.continue_original(id, (original_id, &original), command.from_step, has_new_data)?
        };
        let row = self.task(id)?;
        let bytes = spec.payload.len() as u64 + crate::tasks::task::step_bytes(row) + row.checkpoint_bytes;
        self.state.check_tenant_bytes(&original.tenant, bytes)?;
        self.queue_replacement(id, command.replacement.as_ref())?;
        self.place(id)?;
        self.cascade()?;
        let outcome = Outcome { task_ids: vec![id.to_vec()], step: Some(kept.into()), ..self.answer(id)? };
        self.state.save_key(&original.tenant, &command.idempotency_key, &command.body_hash, &outcome);
        Ok(outcome)
    }

    /// Gives the fork the original's work from before the step `from_step`.
    fn continue_original(
        &mut self,
        id: TaskId,
        (original_id, original): (TaskId, &TaskRow),
        from_step: u32,
        has_new_data: bool,
    ) -> ApplyResult<StepOutcome> {
        self.copy_journal(original_id, original, id)?;
        self.copy_unlisted_effects(id, original)?;
        if self.machine.may_have_run_before_restore(original) {
            self.doubt_all_effects(id)?;
        }
        if has_new_data {
            self.note_new_data(id, original_id)?;
        }
        let kept = self.rewind(id, from_step, has_returned(original))?;
        self.prepare_steps_for_retry(id)?;
        self.drop_children_of_original(id, original_id)?;
        self.check_own_results(id)?;
        Ok(kept)
    }

    /// Applies the same checks to a fork as to a newly submitted task, and returns the fork's id.
    fn check_fork(&mut self, command: &Fork, original: &TaskRow, spec: &TaskSpec, funding: &Funding) -> ApplyResult<TaskId> {
        let Ok(id) = TaskId::from_slice(&command.fork_id) else {
            return refuse(Refusal::Invalid, "/id", "a task id has 16 bytes");
        };
        if self.find_task(id)?.is_some() {
            return refuse(Refusal::Exists, "/id", format!("the id {id} is taken"));
        }
        if original.plans {
            return refuse(Refusal::Invalid, "", "a task that plans a graph cannot be forked: submit the graph again");
        }
        for dependency in dependencies_of(original) {
            if self.find_task(dependency)?.is_none_or(|edit| edit.row.tenant != original.tenant) {
                let detail =
                    format!("retention has deleted the task {dependency}, whose result the fork needs: submit both again");
                return refuse(Refusal::PartForgotten, "", detail);
            }
        }
        let specs = std::slice::from_ref(spec);
        self.check_room(&original.tenant, 1, spec.payload.len() as u64)?;
        self.state.check_budgets(Shape::Single, specs, &original.tenant, funding)?;
        self.state.check_quotas(Shape::Single, specs, &original.tenant)?;
        Ok(id)
    }

    /// Copies the original task's recorded steps, checkpoint, answers and related data to the forked task. The steps keep their
    /// numbers, because they refer to each other by number.
    fn copy_journal(&mut self, original_id: TaskId, original: &TaskRow, id: TaskId) -> ApplyResult {
        let Some(steps) = &original.steps else { return Ok(()) };
        *self.steps_of(id)? = Steps {
            last_number: steps.last_number,
            reads_from_number: steps.reads_from_number,
            first_entry_number: steps.first_entry_number,
            called_after_max: steps.called_after_max,
            checkpoint_number: steps.checkpoint_number,
            data_version: steps.data_version,
            version: steps.version.clone(),
            own_writes: steps.own_writes.clone(),
            reads: steps.reads.clone(),
            forgotten_reads: steps.forgotten_reads.clone(),
            has_lost_children: steps.has_lost_children,
            ..Steps::default()
        };
        for index in self.all_steps(original_id)? {
            self.check_effort()?;
            self.write_step(id, index.number, None, &copied(self.step_row(original_id, index.number)?))?;
        }
        // The fork may discard these two rows again, which `replace` must know of.
        for kind in [ValueKind::Checkpoint, ValueKind::CheckpointBeforeReads] {
            if let Some(value) = self.state.read_value(&key::value(original_id, kind, 0))? {
                self.state.replace(Cf::Value, key::value(id, kind, 0), Some(value))?;
            }
        }
        for kind in [ValueKind::Answers, ValueKind::Notes, ValueKind::Heard] {
            for (row_key, value) in self.state.scan_values(&key::value(original_id, kind, 0))? {
                self.state.write_value([&id.0[..], &row_key[id.0.len()..]].concat(), None, Some(value));
            }
        }
        let row = self.task(id)?;
        (row.has_checkpoint, row.has_forgotten_steps) = (original.has_checkpoint, original.has_forgotten_steps);
        row.checkpoint_bytes = original.checkpoint_bytes;
        row.checkpoint_reads.clone_from(&original.checkpoint_reads);
        row.dialogue = original.dialogue.as_deref().map(|Dialogue { answers, heard, last_sequence, .. }| {
            Dialogue { answers: *answers, heard: heard.clone(), last_sequence: *last_sequence, ..Dialogue::default() }.into()
        });
        Ok(())
    }

    /// Rejects a fork if one of its copied steps called a graph of tasks. The result of such a step is not stored in the step,
    /// but is assembled from the original task's descendants. Those may be deleted along with the original while the fork still
    /// needs them.
    fn check_own_results(&mut self, id: TaskId) -> ApplyResult {
        for index in self.all_steps(id)?.into_iter().filter(|index| index.state() == StepState::Completed) {
            if self.step_row(id, index.number)?.result.is_empty() {
                let detail = format!(
                    "the result of step {} is composed of a graph's results, which a fork cannot copy: fork from that step, or retry the task",
                    index.number
                );
                return refuse(Refusal::Invalid, "/from_step", detail);
            }
        }
        Ok(())
    }
}
