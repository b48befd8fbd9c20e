//! Children that a task awaits.
//!
//! What always holds: they belong to the task and not to the attempt, take no part in its join, and end with it at the latest.
//! The command that ends a child records its outcome as the parent's step, and wakes the parent if that was waiting for it.

use codec::command::{CallTasks, KeyRead, StepId, StepState, TaskSpec};
use codec::row::{Cf, Status, StepIndexRow, StepRow, TaskError, TaskRow, ValueKind, key};
use codec::{Message, Outcome, Refusal, StepOutcome, TaskId};
use xxhash_rust::xxh3::xxh3_128;

use crate::admission::budget::budget_of;
use crate::core::apply_context::{ApplyContext, Step, refuse};
use crate::core::limits::{CALL_DEPTH_MAX, CHILDREN_MAX};
use crate::steps::record::{check_reads, check_step_id, too_many_steps};
use crate::steps::rows::has_room;
use crate::tasks::attempts::AttemptRef;
use crate::tasks::expand::inherited;
use crate::tasks::submit::{Shape, row_of};
use crate::tasks::task::{parent_of, status_of};

/// Equal for two calls that ask for the same, whatever the edge has estimated for them.
fn hash_of(spec: &TaskSpec) -> Vec<u8> {
    let asked = TaskSpec { id: Vec::new(), predicted_ms: 0, cost_estimate: Vec::new(), ..spec.clone() };
    xxh3_128(&asked.encode_to_vec()).to_be_bytes().to_vec()
}

/// The error of a child that did not complete.
fn error_of(child: &TaskRow) -> TaskError {
    match (status_of(child), &child.error) {
        (Status::Failed, Some(error)) => TaskError { retryable: false, ..TaskError::clone(error) },
        (status, _) => TaskError { code: status.name().into(), message: format!("it is {}", status.name()), retryable: false },
    }
}

impl ApplyContext<'_> {
    /// A call that has its step already adds nothing.
    pub(crate) fn call_tasks(&mut self, command: &CallTasks) -> Step<Outcome> {
        let claim = AttemptRef { task_id: &command.task_id, epoch: command.epoch, agent_id: &command.agent_id };
        let id = self.check_steps(claim, &[Status::Assigned, Status::Running], Some(command.generation))?;
        let ids = self.check_calls(id, command)?;
        let parent = self.task(id)?.clone();
        let (mut reads, mut replayed, mut reopened, mut added) = (command.reads.clone(), false, false, Vec::new());
        for (position, ((step, spec), child)) in command.steps.iter().zip(&command.tasks).zip(ids).enumerate() {
            let before = self.find_step(id, check_step_id(Some(step), &format!("/tasks/{position}"))?)?;
            if before.is_some_and(|before| before.state() != StepState::Retried) {
                replayed = true;
                continue;
            }
            let body_hash = hash_of(spec);
            let earlier = self.earlier_child(id, before, &body_hash)?;
            self.open_call(id, before, step, earlier.unwrap_or(child), std::mem::take(&mut reads))?;
            match earlier {
                Some(earlier) if status_of(self.task(earlier)?) == Status::Completed => self.call_ended(earlier)?,
                Some(earlier) => {
                    self.task(earlier)?.cost_estimate.clone_from(&spec.cost_estimate);
                    self.reopen_ended(earlier)?;
                    reopened = true;
                }
                None => {
                    // After the children of its join, in the order of the calls.
                    let submit_position = self.steps_of(id)?.last_number.saturating_add(CHILDREN_MAX as u32);
                    let row = TaskRow { call: Some(step.clone().into()), body_hash, submit_position, ..row_of(spec) };
                    self.insert(child, inherited(row, id, &parent), &spec.payload);
                    added.push(child);
                }
            }
        }
        if reopened || !added.is_empty() {
            // They are live, and so counted.
            self.check_room(&parent.tenant, 0, 0)?;
            self.forget_losses(id)?;
        }
        added.iter().try_for_each(|child| self.place(*child))?;
        self.cascade()?;
        self.answer_steps(id, replayed, StepOutcome::default())
    }

    /// The ids of the children, if the task may have them.
    fn check_calls(&mut self, id: TaskId, command: &CallTasks) -> Step<Vec<TaskId>> {
        let (shape, specs) = (Shape::Added { parent: id }, &command.tasks);
        check_reads(&command.reads)?;
        if command.steps.len() != specs.len() {
            return refuse(Refusal::Invalid, "/tasks", "each call has one step");
        }
        if let Some(at) = specs.iter().position(|spec| spec.plans || !spec.dependencies.is_empty()) {
            let detail = "an awaited child has no dependencies: await what it needs, and give it that as data";
            return refuse(Refusal::Invalid, shape.pointer(at) + "/dependencies", detail);
        }
        let (mut above, mut next) = (1, parent_of(self.task(id)?));
        while let Some(parent) = next {
            above += 1;
            next = self.find_task(parent)?.and_then(|edit| parent_of(&edit.row));
        }
        if above > CALL_DEPTH_MAX {
            return refuse(
                Refusal::Invalid,
                "/tasks",
                format!("calls nest at most {CALL_DEPTH_MAX} deep: call in a loop instead"),
            );
        }
        let row = self.task(id)?;
        let (tenant, budget) = (row.tenant.clone(), budget_of(row).to_owned());
        self.state.check_budgets(shape, specs, &tenant, &budget)?;
        self.state.check_quotas(shape, specs, &tenant)?;
        self.check_new(shape, specs)
    }

    /// The child that the same call had before its task was retried, if that has ended and is still kept whole.
    fn earlier_child(&mut self, id: TaskId, step: Option<StepIndexRow>, body_hash: &[u8]) -> Step<Option<TaskId>> {
        let Some(step) = step else { return Ok(None) };
        let child = TaskId::from_slice(&self.step_row(id, step.number)?.child_id).unwrap_or_default();
        let same = |row: &TaskRow| status_of(row).ended() && row.body_hash == body_hash;
        let Some(status) = self.find_task(child)?.filter(|edit| same(&edit.row)).map(|edit| status_of(&edit.row)) else {
            return Ok(None);
        };
        Ok((status == Status::Completed || self.can_reopen(child)?).then_some(child))
    }

    fn open_call(&mut self, id: TaskId, before: Option<StepIndexRow>, step: &StepId, child: TaskId, reads: Vec<KeyRead>) -> Step {
        let steps = self.steps_of(id)?;
        if !has_room(steps, u32::from(before.is_none()), 0) {
            return self.refuse_task(id, Refusal::TooManySteps, too_many_steps());
        }
        steps.calls_open += 1;
        let state = StepState::Called as i32;
        self.put_step(
            id,
            before,
            StepRow { id: Some(step.clone()), state, child_id: child.to_vec(), reads, ..StepRow::default() },
        )
    }

    /// An awaited child has ended.
    pub(crate) fn call_ended(&mut self, child: TaskId) -> Step {
        let row = self.task(child)?;
        let (Some(step), Some(parent)) = (row.call.clone(), parent_of(row)) else { return Ok(()) };
        let (error, is_graph) = ((status_of(row) != Status::Completed).then(|| error_of(row)), row.join.is_some());
        // A graph that has ended awaits none any more, also once it is retried.
        let awaits = |row: &TaskRow| !status_of(row).ended() && row.steps.as_ref().is_some_and(|steps| steps.calls_open > 0);
        if self.find_task(parent)?.is_none_or(|edit| !awaits(&edit.row)) {
            return Ok(());
        }
        // The parent may have been rolled back or retried meanwhile.
        let Some(before) = self.find_step(parent, &step)?.filter(|found| found.state() == StepState::Called) else {
            return Ok(());
        };
        if self.step_row(parent, before.number)?.child_id != child.0 {
            return Ok(());
        }
        let mut outcome = StepRow { id: Some(*step), error, child_id: child.to_vec(), ..StepRow::default() };
        if outcome.error.is_none() {
            let result = self.state.written_or_stored(Cf::Value, &key::value(child, ValueKind::Result, 0))?;
            let result = result.unwrap_or_else(|| b"null".to_vec());
            if !has_room(self.steps_of(parent)?, 0, result.len()) {
                outcome.error = Some(TaskError { code: "too_many_steps".into(), message: too_many_steps(), retryable: false });
            } else if !is_graph || result != b"null" {
                outcome.result = result;
            }
        }
        outcome.set_state(if outcome.error.is_some() { StepState::Failed } else { StepState::Completed });
        self.put_step(parent, Some(before), outcome)?;
        let steps = self.steps_of(parent)?;
        steps.calls_open -= 1;
        steps.calls_ended += 1;
        self.wake_for_calls(parent)
    }

    /// A task has ended: children that it awaited are killed, unless they were asked to stop with it.
    pub(crate) fn end_calls(&mut self, id: TaskId) -> Step {
        if self.task(id)?.steps.as_ref().is_none_or(|steps| steps.calls_open == 0) {
            return Ok(());
        }
        for child in self.live_children(id)? {
            let row = self.task(child)?;
            if row.call.is_some() && status_of(row) != Status::Cancelling {
                self.cancel_now(child, "parent_ended")?;
            }
        }
        self.steps_of(id)?.calls_open = 0;
        Ok(())
    }
}
