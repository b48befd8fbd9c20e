//! Remembers the effects of the children that a retry from a step or a fork leaves behind.
//!
//! The task's function calls such a child anew, and the new child has an empty journal. Until the task forgets its steps, each of
//! its new children therefore starts with those effects in doubt (invariants.md: effect-needs-decision).

use codec::TaskId;
use codec::command::StepState;
use codec::row::{EffectSet, TaskRow, UnlistedEffects};

use crate::core::apply_context::{ApplyContext, ApplyResult};
use crate::core::limits::{DROPPED_BYTES_READ_MAX, DROPPED_ROWS_READ_MAX};
use crate::steps::effects::{has_unlisted_work, insert, insert_all, name_of, started_by};

/// How much of the dropped children's journals a command has read.
#[derive(Default)]
struct Read {
    rows: u64,
    bytes: u64,
}

impl Read {
    fn add(&mut self, child: &TaskRow) {
        self.rows += 1;
        if let Some(steps) = &child.steps {
            self.rows += u64::from(steps.count);
            self.bytes += steps.bytes;
        }
    }

    fn is_too_much(&self) -> bool {
        self.rows > DROPPED_ROWS_READ_MAX || self.bytes > DROPPED_BYTES_READ_MAX
    }
}

impl ApplyContext<'_> {
    /// Puts the effects of these children of the task, and of their descendants, in doubt for the task's new children.
    pub(super) fn doubt_dropped_children(&mut self, id: TaskId, children: &[TaskId]) -> ApplyResult {
        if !self.state.doubts_dropped_children() || children.is_empty() {
            return Ok(());
        }
        let started = started_by(self.task(id)?);
        if started == EffectSet::default() {
            return Ok(());
        }
        let dropped = self.effects_of_children(id, children)?.unwrap_or(started);
        self.note_dropped(id, &dropped)
    }

    /// Gives a new fork the effects that its original remembers. Call it before the fork's steps are rewound.
    pub(super) fn copy_unlisted_effects(&mut self, id: TaskId, original: &TaskRow) -> ApplyResult {
        let has_effects = original.effects.is_some() || has_unlisted_work(original);
        if !self.state.doubts_dropped_children() || !has_effects {
            return Ok(());
        }
        let started = started_by(original);
        let remembered = original.effects.as_deref().cloned().unwrap_or_default();
        let effects = UnlistedEffects { started: started.clone(), ..remembered };
        self.task(id)?.effects = Some(effects.into());
        // The children that `expand` has added have no steps, so the fork adds all of them again.
        if original.children > 0 { self.note_dropped(id, &started) } else { Ok(()) }
    }

    /// Drops the children that a new fork cannot continue, because they belong to its original: those that are still running, and
    /// those that a retry would run again.
    pub(super) fn doubt_unfinished_children(&mut self, id: TaskId, original: TaskId) -> ApplyResult {
        if !self.state.doubts_dropped_children() {
            return Ok(());
        }
        let mut children = self.children_in_state(original, StepState::Called)?;
        children.extend(self.children_in_state(id, StepState::Retried)?);
        self.doubt_dropped_children(id, &children)
    }

    fn children_in_state(&self, id: TaskId, state: StepState) -> ApplyResult<Vec<TaskId>> {
        let mut children = Vec::new();
        for index in self.all_steps(id)?.into_iter().filter(|index| index.state() == state) {
            children.extend(TaskId::from_slice(&self.step_row(id, index.number)?.child_id).ok());
        }
        Ok(children)
    }

    /// Returns exactly the effects of these children, or `None` if one has been deleted or their journals are too large to read.
    fn effects_of_children(&mut self, parent: TaskId, children: &[TaskId]) -> ApplyResult<Option<EffectSet>> {
        let tenant = self.task(parent)?.tenant.clone();
        let mut effects = EffectSet::default();
        let mut read = Read::default();
        for child in children {
            let Some(edit) = self.find_task(*child)?.filter(|edit| edit.row.tenant == tenant) else { return Ok(None) };
            read.add(&edit.row);
            if read.is_too_much() {
                return Ok(None);
            }
            insert_all(&mut effects, &started_by(&edit.row));
            for index in self.all_steps(*child)? {
                let step = self.step_row(*child, index.number)?;
                if step.is_effect {
                    insert(&mut effects, &name_of(&step));
                }
            }
        }
        Ok(Some(effects))
    }

    fn note_dropped(&mut self, id: TaskId, dropped: &EffectSet) -> ApplyResult {
        if *dropped == EffectSet::default() {
            return Ok(());
        }
        self.track_effects(id)?;
        let (row, state) = self.task_and_state(id)?;
        if let Some(effects) = &mut row.effects {
            insert_all(effects.dropped.get_or_insert_default(), dropped);
            row.revision = state.revision;
        }
        Ok(())
    }
}
