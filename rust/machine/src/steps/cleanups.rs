//! Keeps a retry from continuing a cancelled task whose cleanup has run a step, because that may have undone earlier ones.

use codec::command::{StepKind, StepState};
use codec::row::{EventKind, Status};
use codec::{Refusal, TaskId};

use crate::core::apply_context::{ApplyContext, ApplyResult, refuse_for};
use crate::tasks::task::status_of;

pub(crate) struct Cleanup {
    /// The name of the first step that has run after the cancellation.
    step: String,
    /// True if the task has an effect, which starting again would not repeat.
    pub(crate) has_effects: bool,
}

impl Cleanup {
    pub(crate) fn refuse<T>(&self, id: TaskId) -> ApplyResult<T> {
        refuse_for(Refusal::WrongState, "", "cleanup_has_run", &[&self.step, &id])
    }
}

impl ApplyContext<'_> {
    /// Returns the cleanup of a cancelled task, if it has run a step.
    pub(crate) fn cleanup_of(&mut self, id: TaskId) -> ApplyResult<Option<Cleanup>> {
        let (row, state) = self.task_and_state(id)?;
        if status_of(row) != Status::Cancelled || row.steps.is_none() || !state.knows_maps() {
            return Ok(None);
        }
        let since_retry = row.timeline.iter().rev().take_while(|event| event.kind() != EventKind::TaskRetried);
        let cancellations = since_retry.filter(|event| event.kind() == EventKind::TaskCancelling || event.reason == "cancelled");
        let Some(revision) = cancellations.map(|event| event.revision).min() else { return Ok(None) };
        let mut first = None;
        let mut has_effects = false;
        for index in self.all_steps(id)? {
            let step = self.step_row(id, index.number)?;
            let has_run = step.state().has_outcome() || step.state() == StepState::Begun;
            let is_work =
                matches!(step.kind(), StepKind::Unspecified | StepKind::Step | StepKind::Effect) && step.child_id.is_empty();
            has_effects |= step.is_effect;
            if step.revision > revision && has_run && is_work {
                first.get_or_insert(step.id.unwrap_or_default().name);
            }
        }
        Ok(first.map(|step| Cleanup { step, has_effects }))
    }
}
