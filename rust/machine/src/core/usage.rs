//! Signals the outcomes, times and costs of tasks, from which a node derives its metrics. Nothing here is stored.

use std::sync::Arc;

use codec::TaskId;
use codec::command::Amount;
use codec::row::{Status, TaskRow};

use crate::core::apply_context::{ApplyContext, ApplyResult};
use crate::core::state_context::StateContext;
use crate::{Signal, TaskKind};

/// One measurement of a task, with the position of the command that caused it.
#[derive(Clone, Debug, PartialEq)]
pub struct Usage {
    pub kind: Arc<TaskKind>,
    pub term: u64,
    pub revision: u64,
    pub wall_us: u64,
    pub measure: Measure,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Measure {
    /// The task was assigned after waiting this long for an agent.
    Waited {
        us: u64,
    },
    /// An attempt that had started ended after this long.
    Ran {
        us: u64,
    },
    /// An attempt failed or was lost, and the task will run again.
    Retried,
    /// The task completed with the result of an equal task.
    Reused,
    /// The task got its first warning.
    Warned,
    /// The task reached a final status, this long after it was submitted.
    Ended {
        status: Status,
        us: u64,
    },
    /// A cost was charged outside a step's outcome.
    Cost(Vec<Amount>),
    Step(Box<StepMeasure>),
}

/// A step completed (`success` is `Some(true)`), failed (`Some(false)`), or gave up one try (`None`).
#[derive(Clone, Debug, PartialEq)]
pub struct StepMeasure {
    pub success: Option<bool>,
    pub cost: Vec<Amount>,
    /// The SDK's JSON.
    pub notes: Vec<u8>,
}

impl StateContext<'_> {
    pub(crate) fn measure(&mut self, row: &TaskRow, measure: Measure) {
        self.signals.push(Signal::Usage(Usage {
            kind: self.kinds.of(row),
            term: self.machine.meta().applied_term,
            revision: self.revision,
            wall_us: self.wall_us,
            measure,
        }));
    }

    pub(crate) fn measure_cost(&mut self, row: &TaskRow, cost: &[Amount]) {
        if !cost.is_empty() {
            self.measure(row, Measure::Cost(cost.to_vec()));
        }
    }
}

impl ApplyContext<'_> {
    pub(crate) fn measure(&mut self, id: TaskId, measure: Measure) -> ApplyResult {
        let (row, state) = self.task_and_state(id)?;
        state.measure(row, measure);
        Ok(())
    }

    pub(crate) fn measure_cost(&mut self, id: TaskId, cost: &[Amount]) -> ApplyResult {
        let (row, state) = self.task_and_state(id)?;
        state.measure_cost(row, cost);
        Ok(())
    }

    /// Measures a task that has just reached a final status. A speculative copy is not a task of its own.
    pub(crate) fn measure_end(&mut self, id: TaskId, status: Status) -> ApplyResult {
        let (row, state) = self.task_and_state(id)?;
        if row.clone_of.is_empty() {
            let us = state.wall_us.saturating_sub(row.created_wall_us);
            state.measure(row, Measure::Ended { status, us });
        }
        Ok(())
    }
}
