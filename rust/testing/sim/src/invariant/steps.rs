//! Checks that only the attempt that holds a task writes its steps, and that a step's first outcome is final unless the attempt
//! reopens a failed step (invariants.md: step-recorded-once).

use std::collections::BTreeMap;

use codec::TaskId;
use codec::command::{Body, StepRecord, StepState};
use codec::row::{Cf, StepIndexRow, StepRow, TaskRow, key};

use super::replay::Executed;
use super::rows::Rows;
use super::tasks::Tasks;
use super::{Check, broken};

const NAME: &str = "no step recorded twice";

/// Identifies a step by its task, the task's step generation (a counter that increases when its steps are reset), and the step's
/// key in the index.
type Identity = (TaskId, u32, Vec<u8>);

#[derive(Default)]
pub struct Steps {
    /// For each step, the revision at which it was recorded, and the record.
    recorded: BTreeMap<Identity, (u64, StepRecord)>,
    /// The steps that the commands of the current log entry refer to.
    touched: Vec<Identity>,
}

impl Steps {
    pub fn recorded(&self) -> usize {
        self.recorded.len()
    }

    /// Checks one applied command. `tasks` is the task model before the command.
    pub fn command(&mut self, executed: &Executed, tasks: &Tasks) -> Check {
        let Some((id, epoch, agent)) = executed.on_steps() else { return Ok(()) };
        let task = tasks.get(id);
        if !task.is_some_and(|task| task.status.held() && task.epoch == epoch && task.agent == agent) {
            let text = format!("{agent} epoch {epoch} changed the steps of {id} at {}, but {task:?}", executed.revision);
            return broken("only the holder writes steps", text);
        }
        // Simulated agents record only one step per command. So if the outcome is marked `replayed`, that step had already been
        // recorded.
        let Some(Body::RecordSteps(command)) = executed.accepted() else { return Ok(()) };
        for step in &command.steps {
            let identity = (id, command.generation, key::step_index(id, &step.id.clone().unwrap_or_default()));
            let reopens = step.state() == StepState::Reopen && !executed.outcome.replayed;
            if reopens && self.recorded.get(&identity).is_some_and(|(_, first)| first.state() == StepState::Failed) {
                self.recorded.remove(&identity);
            }
            if !step.state().has_outcome() && step.state() != StepState::Sleeping {
                continue;
            }
            self.touched.push(identity.clone());
            if !executed.outcome.replayed
                && let Some((first, _)) = self.recorded.insert(identity, (executed.revision, step.clone()))
            {
                return broken(NAME, format!("{:?} of {id} was recorded at {first} and at {}", step.id, executed.revision));
            }
        }
        Ok(())
    }

    /// Checks after a log entry that no recorded step was overwritten. This reads the stored rows instead of trusting the
    /// commands' outcomes.
    pub fn entry(&mut self, rows: &Rows) -> Check {
        for identity in std::mem::take(&mut self.touched) {
            let (id, generation, index_key) = &identity;
            let steps = rows.decoded::<TaskRow>(Cf::Task, &id.0).and_then(|row| row.steps).unwrap_or_default();
            let Some((first, record)) = self.recorded.get(&identity).filter(|_| steps.generation == *generation) else {
                continue;
            };
            let index = rows.decoded::<StepIndexRow>(Cf::Value, index_key);
            let step = index.and_then(|index| rows.decoded::<StepRow>(Cf::Value, &key::step(*id, index.number)));
            // Marking a failed step as reopened (so that it can run again) gives its row a new revision. That is allowed if the
            // recorded state and result are unchanged.
            let is_marked = |step: &StepRow| step.reopened && (step.state, &step.result) == (record.state, &record.result);
            if step.as_ref().is_none_or(|step| step.revision != *first && !is_marked(step)) {
                return broken(NAME, format!("a step of {id} was recorded at {first}, and is {step:?}"));
            }
        }
        Ok(())
    }
}
