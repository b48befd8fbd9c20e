//! Reads, writes and deletes the rows of a task's steps. All access goes through this module, so that the counts in the task's
//! row stay accurate.

use codec::TaskId;
use codec::command::{Label, StepId, StepState};
use codec::row::{self, Cf, ReadError, STEPS_LABEL, StepIndexRow, StepRow, Steps, TaskRow, ValueKind, key};

use crate::core::apply_context::{ApplyContext, ApplyResult, broken};
use crate::core::limits::{STEP_BYTES_MAX, STEPS_MAX};
use crate::core::values::decoded;
use crate::reuse::sources::disqualification_of;

/// Approximate upper bound on the size of a step's row without its result, used to check for room before the row is built.
pub(super) const ROW_OVERHEAD_BYTES: u64 = 1_024;

/// A function that reads a stored row. It allows the same code to run both while a command is applied and while the leader
/// prepares one.
pub(crate) type GetRow<'a> = dyn Fn(Cf, &[u8]) -> Result<Option<Vec<u8>>, ReadError> + 'a;

/// Returns the child task that a step called, or `None` if the step does not exist or is not a call.
pub(crate) fn child_of_step(get: &GetRow<'_>, id: TaskId, step: &StepId) -> Result<Option<TaskId>, ReadError> {
    let Some(index) = get(Cf::Value, &key::step_index(id, step))? else { return Ok(None) };
    let Some(value) = get(Cf::Value, &key::step(id, decoded::<StepIndexRow>(&index)?.number))? else { return Ok(None) };
    Ok(TaskId::from_slice(&decoded::<StepRow>(&value)?.child_id).ok())
}

/// Returns whether the task's 32-bit step counter is still far enough from overflowing. A margin is left for the steps that the
/// server rewrites itself.
pub(super) fn has_numbers(steps: &Steps) -> bool {
    steps.last_number < u32::MAX - 4 * STEPS_MAX
}

/// Returns whether a task can add `rows` more steps with `bytes` of results without exceeding its limits.
pub(super) fn has_room(steps: &Steps, rows: u32, bytes: usize) -> bool {
    has_numbers(steps) && steps.count + rows <= STEPS_MAX && steps.bytes + bytes as u64 + ROW_OVERHEAD_BYTES <= STEP_BYTES_MAX
}

/// Makes the task require the agent label `key`, so that agents of older releases, which lack it, do not get the task. Returns
/// the label's required value, which is `true` unless the task already required another value.
pub(crate) fn require_label<'a>(row: &'a mut TaskRow, key: &str) -> &'a mut String {
    let labels = &mut row.requirements.get_or_insert_default().labels;
    let at = labels.binary_search_by(|label| label.key.as_str().cmp(key)).unwrap_or_else(|at| {
        labels.insert(at, Label { key: key.into(), value: "true".into() });
        at
    });
    &mut labels[at].value
}

/// Records that the task's function will not continue, so it has nothing to clean up and its open questions are withdrawn. The
/// questions' rows are unchanged until a retry reopens them.
pub(crate) fn end_function(row: &mut TaskRow) {
    if let Some(steps) = &mut row.steps {
        steps.may_clean_up = false;
    }
    if let Some(dialogue) = &mut row.dialogue {
        dialogue.open.clear();
        (dialogue.shown_id, dialogue.shown_epoch) = (0, 0);
    }
}

/// Moves a step's row to a new state and clears its result, error and cost. The description of the call, the cancel and reopen
/// flags, and any question are kept.
pub(super) fn in_state(row: StepRow, state: StepState) -> StepRow {
    StepRow {
        id: row.id,
        state: state as i32,
        is_effect: row.is_effect,
        kind: row.kind,
        called_after: row.called_after,
        parent: row.parent,
        notes: row.notes,
        cancelled_after: row.cancelled_after,
        reopened: row.reopened && !state.has_outcome(),
        reopens_at_retry: row.reopens_at_retry,
        question: row.question,
        ..StepRow::default()
    }
}

impl ApplyContext<'_> {
    /// Returns the task's step counters for modification. The first call restricts the task to agents that support steps.
    pub(crate) fn steps_of(&mut self, id: TaskId) -> ApplyResult<&mut Steps> {
        let (row, state) = self.task_and_state(id)?;
        row.revision = state.revision;
        if row.steps.is_none() {
            require_label(row, STEPS_LABEL);
            state.signals.push(crate::Signal::Stepped { task: id });
        }
        Ok(row.steps.get_or_insert_default())
    }

    /// Returns the number and state of a step, or `None` if it has no row.
    pub(super) fn find_step(&self, id: TaskId, step: &StepId) -> ApplyResult<Option<StepIndexRow>> {
        Ok(self.state.read_value(&key::step_index(id, step))?.map(|value| decoded(&value)).transpose()?)
    }

    pub(crate) fn step_row(&self, id: TaskId, number: u32) -> ApplyResult<StepRow> {
        match self.state.read_value(&key::step(id, number))? {
            Some(value) => Ok(decoded(&value)?),
            None => broken(format!("step {number} of task {id} is named by its index and missing")),
        }
    }

    /// Returns the row that [`ApplyContext::find_step`] found, or a new empty row for the step.
    pub(super) fn row_or_new(&self, id: TaskId, found: Option<StepIndexRow>, step: &StepId) -> ApplyResult<StepRow> {
        found
            .map_or_else(|| Ok(StepRow { id: Some(step.clone()), ..StepRow::default() }), |found| self.step_row(id, found.number))
    }

    /// Returns the value of [`StepRow::arrived_cluster_us`] for an outcome that arrives now, and tells the task's agent about it.
    pub(super) fn note_arrival(&mut self, id: TaskId) -> ApplyResult<u64> {
        let row = self.task(id)?;
        if row.status().held() {
            let agent = row.assigned_agent_id.as_str().into();
            self.state.signals.push(crate::Signal::Arrived { task: id, agent });
        }
        Ok(if self.state.keeps_constraints() { self.state.cluster_us } else { 0 })
    }

    /// Returns the number that the task's next step row will get.
    pub(super) fn next_number(&mut self, id: TaskId) -> ApplyResult<u32> {
        Ok(self.steps_of(id)?.last_number + 1)
    }

    /// Stores a step under the task's next step number. `before` identifies the step's previous row, if any, which is deleted.
    /// When a step first gets a result or error, the new number is also saved as its `order`, which records the sequence in which
    /// steps finished.
    pub(super) fn put_step(&mut self, id: TaskId, before: Option<StepIndexRow>, mut step: StepRow) -> ApplyResult {
        let number = self.next_number(id)?;
        if let Some(why) = disqualification_of(&step) {
            self.disqualify(id, why)?;
        }
        if step.state() == StepState::Begun {
            self.count_open_effect(id, 1)?;
        }
        if let Some(before) = before {
            let mut reads = self.delete_row(id, before.number)?.reads;
            reads.retain(|read| !self.state.knows_journal() || !step.reads.contains(read));
            step.reads.extend(reads);
            self.move_question(id, before, (step.state() == StepState::Asked).then_some(number))?;
        }
        step.epoch = self.task(id)?.epoch;
        // An answer keeps its revision, because that leads to the record of who gave it.
        if step.arrived_cluster_us == 0 || step.revision == 0 {
            (step.revision, step.wall_us) = (self.state.revision, self.state.wall_us);
        }
        if step.order == 0 && step.state().has_outcome() && !step.is_old() {
            step.order = number;
        }
        // An attempt that resumes from a checkpoint does not know which keys the checkpoint rests on.
        let follows_read = !self.task(id)?.checkpoint_reads.is_empty();
        let steps = self.steps_of(id)?;
        steps.last_number = number;
        if follows_read && steps.reads_from_number == 0 && before.is_none() {
            steps.reads_from_number = number;
        }
        self.write_step(id, number, before, &step)
    }

    /// Writes a step's row and its index row under an unused number, and updates the task's counters.
    pub(super) fn write_step(&mut self, id: TaskId, number: u32, before: Option<StepIndexRow>, step: &StepRow) -> ApplyResult {
        let Some(step_id) = &step.id else { return broken(format!("step {number} of task {id} has no identity")) };
        let value = row::encode(step);
        let steps = self.steps_of(id)?;
        steps.count += 1;
        steps.bytes += value.len() as u64;
        steps.called_after_max = steps.called_after_max.max(step.called_after);
        if steps.reads_from_number == 0 && !step.reads.is_empty() {
            steps.reads_from_number = number;
        }
        let index = row::encode(&step.index(number));
        self.state.write_value(key::step_index(id, step_id), before.as_ref().map(row::encode).as_deref(), Some(index));
        self.state.write_value(key::step(id, number), None, Some(value));
        Ok(())
    }

    /// Deletes a step's row, but leaves its index row.
    fn delete_row(&mut self, id: TaskId, number: u32) -> ApplyResult<StepRow> {
        let key = key::step(id, number);
        let Some(value) = self.state.read_value(&key)? else {
            return broken(format!("step {number} of task {id} is deleted twice"));
        };
        self.state.write_value(key, Some(&value), None);
        let steps = self.steps_of(id)?;
        steps.count -= 1;
        steps.bytes -= value.len() as u64;
        let step: StepRow = decoded(&value)?;
        if step.state() == StepState::Begun && step.epoch == self.task(id)?.epoch {
            self.count_open_effect(id, -1)?;
        }
        Ok(step)
    }

    /// Changes the number of effects that the running attempt has begun and not finished.
    fn count_open_effect(&mut self, id: TaskId, change: i32) -> ApplyResult {
        if !self.state.counts_open_effects() || !self.task(id)?.status().held() {
            return Ok(());
        }
        let steps = self.steps_of(id)?;
        let was_open = steps.open_effects > 0;
        steps.open_effects = steps.open_effects.saturating_add_signed(change);
        if was_open != (steps.open_effects > 0) {
            self.state.signals.push(crate::Signal::Stepped { task: id });
        }
        Ok(())
    }

    pub(super) fn delete_step(&mut self, id: TaskId, index: StepIndexRow) -> ApplyResult<StepRow> {
        let step = self.delete_row(id, index.number)?;
        self.state.write_value(key::step_index(id, &step.id.clone().unwrap_or_default()), Some(&row::encode(&index)), None);
        self.move_question(id, index, None)?;
        Ok(step)
    }

    /// Returns the index rows of all of a task's steps, ordered by number.
    pub(crate) fn all_steps(&self, id: TaskId) -> ApplyResult<Vec<StepIndexRow>> {
        let values = self.state.scan_values(&key::value(id, ValueKind::StepIndex, 0))?;
        let mut found = values.values().map(|value| decoded(value)).collect::<Result<Vec<StepIndexRow>, _>>()?;
        found.sort_unstable_by_key(|index| index.number);
        Ok(found)
    }

    /// Increments the generation counter of the task's steps, so that requests based on the old steps are rejected, and returns
    /// [`ApplyContext::all_steps`]. Use this in commands that may delete steps.
    pub(super) fn next_generation(&mut self, id: TaskId) -> ApplyResult<Vec<StepIndexRow>> {
        let steps = self.steps_of(id)?;
        steps.generation = steps.generation.wrapping_add(1);
        self.all_steps(id)
    }

    /// Deletes all steps of a task. The task must not be awaiting any children.
    pub(super) fn delete_steps(&mut self, id: TaskId) -> ApplyResult {
        self.track_effects(id)?;
        for index in self.next_generation(id)? {
            let step = self.delete_step(id, index)?;
            if step.is_effect {
                self.note_unlisted_effect(id, &step)?;
            }
        }
        self.age_dropped_children(id)?;
        let steps = self.steps_of(id)?;
        steps.reads_from_number = 0;
        steps.reads.clear();
        Ok(())
    }
}
