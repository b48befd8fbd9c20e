//! Only the attempt that holds a task writes its steps, and a step's first outcome stands (invariants.md: step-recorded-once).

use std::collections::BTreeMap;

use codec::TaskId;
use codec::command::{Body, StepState};
use codec::row::{Cf, StepIndexRow, StepRow, TaskRow, key};

use super::replay::Executed;
use super::rows::Rows;
use super::tasks::Tasks;
use super::{Check, broken};

const NAME: &str = "no step recorded twice";

/// Task, generation, and the key of the step's index.
type Identity = (TaskId, u32, Vec<u8>);

#[derive(Default)]
pub struct Steps {
    /// The revision that recorded each.
    recorded: BTreeMap<Identity, u64>,
    /// Named by the commands of this entry.
    touched: Vec<Identity>,
}

impl Steps {
    pub fn recorded(&self) -> usize {
        self.recorded.len()
    }

    /// One applied command, with the tasks as they were before it.
    pub fn command(&mut self, executed: &Executed, tasks: &Tasks) -> Check {
        let Some((id, epoch, agent)) = executed.on_steps() else { return Ok(()) };
        let task = tasks.get(id);
        if !task.is_some_and(|task| task.status.held() && task.epoch == epoch && task.agent == agent) {
            let text = format!("{agent} epoch {epoch} changed the steps of {id} at {}, but {task:?}", executed.revision);
            return broken("only the holder writes steps", text);
        }
        // Agents here send one step a command, so `replayed` speaks of that one.
        let Some(Body::RecordSteps(command)) = executed.accepted() else { return Ok(()) };
        for step in command.steps.iter().filter(|step| !matches!(step.state(), StepState::Begun | StepState::Abandoned)) {
            let identity = (id, command.generation, key::step_index(id, &step.id.clone().unwrap_or_default()));
            self.touched.push(identity.clone());
            if !executed.outcome.replayed
                && let Some(first) = self.recorded.insert(identity, executed.revision)
            {
                return broken(NAME, format!("{:?} of {id} was recorded at {first} and at {}", step.id, executed.revision));
            }
        }
        Ok(())
    }

    /// After an entry: whatever the answers said, the rows are those of the first records.
    pub fn entry(&mut self, rows: &Rows) -> Check {
        for identity in std::mem::take(&mut self.touched) {
            let (id, generation, index_key) = &identity;
            let steps = rows.decoded::<TaskRow>(Cf::Task, &id.0).and_then(|row| row.steps).unwrap_or_default();
            let Some(first) = self.recorded.get(&identity).filter(|_| steps.generation == *generation) else { continue };
            let index = rows.decoded::<StepIndexRow>(Cf::Value, index_key);
            let step = index.and_then(|index| rows.decoded::<StepRow>(Cf::Value, &key::step(*id, index.number)));
            if step.as_ref().is_none_or(|step| step.revision != *first) {
                return broken(NAME, format!("a step of {id} was recorded at {first}, and is {step:?}"));
            }
        }
        Ok(())
    }
}
