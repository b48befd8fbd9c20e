//! Lets a planning task recover from a refused plan. A replay would return the same plan, so its last step runs again.

use codec::TaskId;
use codec::command::{Fail, StepKind, StepState};
use codec::row::StepRow;

use crate::core::apply_context::{ApplyContext, ApplyResult};
use crate::core::limits::MESSAGE_BYTES_MAX;
use crate::tasks::attempts::cut;
use crate::tasks::task::status_of;

/// The start of the names under which the SDKs record their own values, such as the time.
const SDK_STEP_PREFIX: &str = "ctx.";
/// The step in which a planner reads the faults of its last plan. The work after it depends on them.
const FAULTS_STEP: &str = "ctx.plan_faults";

/// Returns whether the task's function has called this step or child directly, and has received its result.
fn is_own_result(row: &StepRow) -> bool {
    let is_of_sdk = row.id.as_ref().is_some_and(|id| id.name.starts_with(SDK_STEP_PREFIX));
    let is_work = row.is_old() || matches!(row.kind(), StepKind::Step | StepKind::Child);
    is_work && !is_of_sdk && !row.is_effect && row.parent.is_none() && row.cancelled_after.is_none()
}

impl ApplyContext<'_> {
    /// Counts a refused plan. Call it after the attempt has failed.
    ///
    /// A planner without further attempts keeps its steps and the earlier faults, so that a replay still matches its journal.
    pub(crate) fn refuse_plan(&mut self, id: TaskId, command: &Fail) -> ApplyResult {
        let row = self.task(id)?;
        let has_ended = status_of(row).ended();
        let refusals = row.plan_refusals.get_or_insert_default();
        refusals.count += 1;
        if has_ended {
            return Ok(());
        }
        refusals.faults = cut(&command.message, MESSAGE_BYTES_MAX);
        if let Some(number) = self.first_step_to_repeat(id, command.needs_new_plan)? {
            self.rewind(id, number, true)?;
        }
        Ok(())
    }

    /// Returns the number of the step from which a planner starts again, or `None` if it replays its plan.
    ///
    /// That is its read of the faults. For a fault in the plan itself, it is at the latest the step that finished last, or the
    /// last awaited child if the task has no step.
    fn first_step_to_repeat(&self, id: TaskId, needs_new_plan: bool) -> ApplyResult<Option<u32>> {
        let mut results = Vec::new();
        let mut reads = Vec::new();
        for index in self.all_steps(id)?.into_iter().filter(|index| index.state() == StepState::Completed) {
            let row = self.step_row(id, index.number)?;
            let place = (row.outcome_order(index.number), index.number);
            if is_own_result(&row) {
                let is_step = row.child_id.is_empty();
                results.push((is_step, place));
            } else if row.parent.is_none() && row.id.is_some_and(|step| step.name == FAULTS_STEP) {
                reads.push(place);
            }
        }
        let last = results.into_iter().max().filter(|_| needs_new_plan).map(|(_, place)| place);
        Ok(reads.into_iter().chain(last).min().map(|(_, number)| number))
    }
}
