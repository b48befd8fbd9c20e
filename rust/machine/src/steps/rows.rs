//! The rows of a task's steps: read, written and deleted here alone, so that the counts in the task's row are theirs.

use std::collections::BTreeMap;

use codec::command::{Label, StepId, StepState};
use codec::row::{self, Cf, ReadError, STEPS_LABEL, StepIndexRow, StepRow, Steps, TaskRow, ValueKind, key, row_hash};
use codec::{Message, TaskId};

use crate::core::apply_context::{ApplyContext, Step, broken};
use crate::core::limits::{STEP_BYTES_MAX, STEPS_MAX};
use crate::tasks::task::status_of;

/// Rows of steps that the command has written or deleted: it may come back to them.
pub(crate) type StepEdits = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

/// What a step's row has besides its result, at most or nearly: room for it is asked before it is made.
const ROW_OVERHEAD_BYTES: u64 = 1_024;

fn decoded<M: Message + Default>(value: &[u8]) -> Result<M, ReadError> {
    row::decode(value).map_err(|error| ReadError::Damaged(format!("the row of a step cannot be decoded: {error}")))
}

/// Reads a stored row, for apply or for the leader that chooses what to propose.
pub(crate) type GetRow<'a> = dyn Fn(Cf, &[u8]) -> Result<Option<Vec<u8>>, ReadError> + 'a;

/// The child that a task's step names, if the step is there and a call.
pub(crate) fn child_of_step(get: &GetRow<'_>, id: TaskId, step: &StepId) -> Result<Option<TaskId>, ReadError> {
    let Some(index) = get(Cf::Value, &key::step_index(id, step))? else { return Ok(None) };
    let Some(value) = get(Cf::Value, &key::step(id, decoded::<StepIndexRow>(&index)?.number))? else { return Ok(None) };
    Ok(TaskId::from_slice(&decoded::<StepRow>(&value)?.child_id).ok())
}

/// Whether so many more rows, with results of so many bytes, are within a task's limits.
pub(super) fn has_room(steps: &Steps, rows: u32, bytes: usize) -> bool {
    let numbered = steps.last_number < u32::MAX - 4 * STEPS_MAX;
    numbered && steps.count + rows <= STEPS_MAX && steps.bytes + bytes as u64 + ROW_OVERHEAD_BYTES <= STEP_BYTES_MAX
}

/// Agents of older releases do not get the task.
pub(crate) fn require_steps_label(row: &mut TaskRow) {
    let labels = &mut row.requirements.get_or_insert_default().labels;
    if let Err(at) = labels.binary_search_by(|label| label.key.as_str().cmp(STEPS_LABEL)) {
        labels.insert(at, Label { key: STEPS_LABEL.into(), value: "true".into() });
    }
}

impl ApplyContext<'_> {
    /// What the task's row knows of its steps, to be changed. From the first time on, only agents that know steps get the task.
    pub(super) fn steps_of(&mut self, id: TaskId) -> Step<&mut Steps> {
        let revision = self.state.revision;
        let row = self.task(id)?;
        row.revision = revision;
        if row.steps.is_none() {
            require_steps_label(row);
        }
        Ok(row.steps.get_or_insert_default())
    }

    fn read_value(&self, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        self.steps.get(key).map_or_else(|| self.state.view.get(Cf::Value, key), |value| Ok(value.clone()))
    }

    /// `before` is what the row is at this point of the command.
    fn write_value(&mut self, key: Vec<u8>, before: Option<&[u8]>, value: Option<Vec<u8>>) {
        let old = before.map(|before| row_hash(Cf::Value, &key, before));
        self.steps.insert(key.clone(), value.clone());
        self.state.write(Cf::Value, key, value, old);
    }

    /// Number and state of a step, if it has a row.
    pub(super) fn find_step(&self, id: TaskId, step: &StepId) -> Step<Option<StepIndexRow>> {
        Ok(self.read_value(&key::step_index(id, step))?.map(|value| decoded(&value)).transpose()?)
    }

    pub(super) fn step_row(&self, id: TaskId, number: u32) -> Step<StepRow> {
        match self.read_value(&key::step(id, number))? {
            Some(value) => Ok(decoded(&value)?),
            None => broken(format!("step {number} of task {id} is named by its index and missing")),
        }
    }

    /// Writes a step under the next number, in place of what [`ApplyContext::find_step`] found of it.
    pub(super) fn put_step(&mut self, id: TaskId, before: Option<StepIndexRow>, mut step: StepRow) -> Step {
        if let Some(before) = before {
            step.reads.extend(self.delete_row(id, before.number)?.reads);
        }
        (step.epoch, step.revision, step.wall_us) = (self.task(id)?.epoch, self.state.revision, self.state.wall_us);
        let value = row::encode(&step);
        let steps = self.steps_of(id)?;
        steps.last_number += 1;
        steps.count += 1;
        steps.bytes += value.len() as u64;
        let number = steps.last_number;
        if steps.reads_from_number == 0 && !step.reads.is_empty() {
            steps.reads_from_number = number;
        }
        let index_key = key::step_index(id, &step.id.unwrap_or_default());
        let index = row::encode(&StepIndexRow { number, state: step.state });
        self.write_value(index_key, before.as_ref().map(row::encode).as_deref(), Some(index));
        self.write_value(key::step(id, number), None, Some(value));
        Ok(())
    }

    /// Deletes a step's row, and not its index.
    fn delete_row(&mut self, id: TaskId, number: u32) -> Step<StepRow> {
        let key = key::step(id, number);
        let Some(value) = self.read_value(&key)? else { return broken(format!("step {number} of task {id} is deleted twice")) };
        self.write_value(key, Some(&value), None);
        let steps = self.steps_of(id)?;
        steps.count -= 1;
        steps.bytes -= value.len() as u64;
        Ok(decoded(&value)?)
    }

    fn delete_step(&mut self, id: TaskId, index: StepIndexRow) -> Step<StepRow> {
        let step = self.delete_row(id, index.number)?;
        self.write_value(key::step_index(id, &step.id.clone().unwrap_or_default()), Some(&row::encode(&index)), None);
        Ok(step)
    }

    /// All steps of a task in the order of their numbers. Deleting any of them begins the next generation.
    fn next_generation(&mut self, id: TaskId) -> Step<Vec<StepIndexRow>> {
        let steps = self.steps_of(id)?;
        steps.generation = steps.generation.wrapping_add(1);
        let prefix = key::value(id, ValueKind::StepIndex, 0);
        let mut found = Vec::new();
        for (key, stored) in self.state.view.scan(Cf::Value, &prefix, &prefix, usize::MAX)? {
            let value = self.steps.get(&key).map_or(Some(&stored), Option::as_ref);
            found.extend(value.map(|value| decoded::<StepIndexRow>(value)).transpose()?);
        }
        found.sort_unstable_by_key(|index| index.number);
        Ok(found)
    }

    /// Deletes all steps of a task that awaits no child.
    pub(super) fn delete_steps(&mut self, id: TaskId) -> Step {
        for index in self.next_generation(id)? {
            self.delete_step(id, index)?;
        }
        self.steps_of(id)?.reads_from_number = 0;
        Ok(())
    }

    /// The task is retried: recorded errors go, results stay. Children that did not complete can be called again.
    pub(crate) fn delete_failed_steps(&mut self, id: TaskId) -> Step {
        let row = self.task(id)?;
        if row.steps.is_none() {
            return Ok(());
        }
        // Those of a parked task go on.
        let calls_ended = status_of(row).ended();
        for index in self.next_generation(id)? {
            if index.state() == StepState::Failed || (index.state() == StepState::Called && calls_ended) {
                let StepRow { id: step, child_id, reads, .. } = self.delete_step(id, index)?;
                if !child_id.is_empty() {
                    let state = StepState::Retried as i32;
                    self.put_step(id, None, StepRow { id: step, state, child_id, reads, ..StepRow::default() })?;
                }
            }
        }
        Ok(())
    }

    /// A key that the task read has changed: the steps that rest on it go.
    pub(crate) fn roll_back_stale_steps(&mut self, id: TaskId) -> Step {
        match self.task(id)?.steps.as_ref().map_or(0, |steps| steps.reads_from_number) {
            0 => Ok(()),
            number => self.roll_back_steps(id, number),
        }
    }

    /// Deletes the steps from a number on, and kills their children. Effects stay: nothing undoes them.
    pub(crate) fn roll_back_steps(&mut self, id: TaskId, from_number: u32) -> Step {
        if self.task(id)?.steps.is_none() {
            return Ok(());
        }
        for index in self.next_generation(id)?.into_iter().filter(|index| index.number >= from_number) {
            let step = self.delete_step(id, index)?;
            if step.is_effect {
                self.put_step(id, None, StepRow { reads: Vec::new(), ..step })?;
            } else if index.state() == StepState::Called && !status_of(self.task(id)?).ended() {
                self.steps_of(id)?.calls_open -= 1;
                let child = TaskId::from_slice(&step.child_id).unwrap_or_default();
                if !status_of(self.task(child)?).ended() {
                    self.cancel_now(child, "parent_rolled_back")?;
                }
            }
        }
        self.steps_of(id)?.reads_from_number = 0;
        Ok(())
    }
}
