//! Decides what a retry does with a task that has completed although children failed.

use codec::command::{JoinPolicy, StepState};
use codec::row::{Status, TaskRow};
use codec::{Refusal, TaskId};

use crate::core::apply_context::{ApplyContext, ApplyResult, refuse_for};
use crate::tasks::reopen::is_graph;
use crate::tasks::task::status_of;

/// Returns whether a graph has completed without some of its optional tasks.
pub(crate) fn has_failed_options(row: &TaskRow) -> bool {
    let needs_all = row.join.as_ref().is_some_and(|join| join.policy() == JoinPolicy::All);
    status_of(row) == Status::Completed && is_graph(row) && needs_all && row.has_failed_options
}

impl ApplyContext<'_> {
    /// Returns the numbers of a completed task's steps whose children have failed, unless its function had stopped waiting.
    pub(crate) fn tolerated_calls(&mut self, id: TaskId) -> ApplyResult<Vec<u32>> {
        let row = self.task(id)?;
        let Some(steps) = row.steps.as_deref().filter(|steps| steps.calls_ended > 0 && steps.has_entries()) else {
            return Ok(Vec::new());
        };
        let has_lost_children = steps.has_lost_children;
        let mut numbers = Vec::new();
        for index in self.all_steps(id)?.into_iter().filter(|index| index.state().has_outcome()) {
            let step = self.step_row(id, index.number)?;
            let Some(child) = TaskId::from_slice(&step.child_id).ok().filter(|_| step.cancelled_after.is_none()) else {
                continue;
            };
            if index.state() == StepState::Failed && step.is_map() && has_lost_children {
                return refuse_for(Refusal::PartForgotten, "", "map_results_deleted", &[&index.number]);
            }
            let is_partial_graph = |graph: TaskRow| graph.is_awaited_graph() && has_failed_options(&graph);
            if index.state() == StepState::Failed || self.peek_task(child)?.is_some_and(is_partial_graph) {
                numbers.push(index.number);
            }
        }
        Ok(numbers)
    }
}
