//! Remembers the effects that have no record in a task's journal: those of its descendants, and those before `forget_steps`.
//!
//! When that work is discarded and runs again, these effects are in doubt. Every assignment of the task and of its new
//! descendants lists them, and the agent calls none of them without a decision (invariants.md: effect-needs-decision).

use codec::TaskId;
use codec::command::EffectInDoubt;
use codec::row::{EffectName, EffectSet, StepRow, TaskRow, UnlistedEffects};

use crate::core::apply_context::{ApplyContext, ApplyResult};
use crate::core::state_context::StateContext;
use crate::steps::effect_sets::{Overflow, all, contains, insert, insert_all};
use crate::tasks::task::parent_of;

/// Returns the name and key that identify an effect. An effect inside another step is identified by name alone, because its key
/// includes the outer step's position, which can change when the work runs again.
pub(super) fn name_of(step: &StepRow) -> EffectName {
    let id = step.id.clone().unwrap_or_default();
    EffectName { name: id.name, key: step.parent.is_none().then_some(id.key), ..EffectName::default() }
}

fn put_in_doubt(effects: &mut UnlistedEffects) {
    insert_all(&mut effects.in_doubt, &effects.started, Overflow::DropKeys);
}

/// Returns the effects that the task's journal does not show. If the task got a child or deleted its step records under an older
/// machine version, those effects are unknown, so every effect is assumed to have started.
pub(super) fn started_by(row: &TaskRow) -> EffectSet {
    match &row.effects {
        Some(effects) => effects.started.clone(),
        None if has_unlisted_work(row) => all(),
        None => EffectSet::default(),
    }
}

pub(crate) fn has_unlisted_work(row: &TaskRow) -> bool {
    let has_called = row.steps.as_ref().is_some_and(|steps| steps.calls_ended > 0 || steps.calls_open > 0);
    row.has_forgotten_steps || has_called || row.children > 0
}

/// Returns the value of [`TaskRow::effects`] for a new child. `may_repeat` is true if the child may have run before. `kept`
/// lists the parent's own effects that the child may repeat.
pub(crate) fn inherited(parent: &TaskRow, may_repeat: bool, kept: &[EffectInDoubt]) -> Option<Box<UnlistedEffects>> {
    let mut effects = parent.effects.clone()?;
    if may_repeat {
        put_in_doubt(&mut effects);
    }
    if let Some(dropped) = effects.dropped.take() {
        insert_all(&mut effects.in_doubt, &dropped.effects, Overflow::DropKeys);
    }
    for EffectInDoubt { name, digest } in kept {
        if name.is_empty() {
            effects.in_doubt = all();
        }
        let digest = Some(digest.clone()).filter(|digest| !digest.is_empty());
        insert(&mut effects.in_doubt, &EffectName { name: name.clone(), digest, ..EffectName::default() }, Overflow::DropKeys);
    }
    effects.started = EffectSet::default();
    effects.failed_graphs = None;
    Some(effects).filter(|effects| effects.in_doubt != EffectSet::default())
}

/// Puts the effects of the caller's failed graphs in doubt for its new graph, whose [`TaskRow::effects`] is `effects`.
pub(super) fn inherit_from_failed_graphs(caller: &TaskRow, effects: &mut Option<Box<UnlistedEffects>>, overflow: Overflow) {
    if let Some(failed) = caller.effects.as_ref().and_then(|effects| effects.failed_graphs.as_ref()) {
        insert_all(&mut effects.get_or_insert_default().in_doubt, &failed.effects, overflow);
    }
}

impl StateContext<'_> {
    pub(super) fn overflow_of_graphs(&self) -> Overflow {
        if self.keeps_exact_doubts() { Overflow::MarkKeys } else { Overflow::DropKeys }
    }
}

impl ApplyContext<'_> {
    /// Starts tracking the effects that the task's journal will not show: those of its descendants and of deleted step records.
    /// Call this before the task gets a child or deletes its step records.
    pub(crate) fn track_effects(&mut self, id: TaskId) -> ApplyResult {
        let (row, state) = self.task_and_state(id)?;
        if state.tracks_effects() && row.effects.is_none() {
            let started = started_by(row);
            (row.effects, row.revision) =
                (Some(UnlistedEffects { started, ..UnlistedEffects::default() }.into()), state.revision);
        }
        Ok(())
    }

    /// Remembers an effect that the task's journal does not show, because a descendant started it or its record was deleted. Does
    /// nothing unless `track_effects` was called for the task.
    pub(super) fn note_unlisted_effect(&mut self, id: TaskId, step: &StepRow) -> ApplyResult {
        let (effect, (row, state)) = (name_of(step), self.task_and_state(id)?);
        let overflow = if row.is_awaited_graph() { state.overflow_of_graphs() } else { Overflow::DropKeys };
        if let Some(effects) = row.effects.as_mut().filter(|effects| !contains(&effects.started, &effect)) {
            insert(&mut effects.started, &effect, overflow);
            row.revision = state.revision;
        }
        Ok(())
    }

    /// Records in each live ancestor that this task is starting an effect. An ancestor's journal does not list its descendants'
    /// effects, so it needs this record to put them in doubt if the work runs again.
    pub(super) fn note_effect_in_ancestors(&mut self, mut id: TaskId, step: &StepRow) -> ApplyResult {
        if !self.state.tracks_effects() {
            return Ok(());
        }
        while let Some(parent) = parent_of(self.task(id)?).filter(|parent| self.is_live(*parent)) {
            self.note_unlisted_effect(parent, step)?;
            self.doubt_abandoned_graph(parent, id)?;
            id = parent;
        }
        Ok(())
    }

    pub(crate) fn doubt_all_effects(&mut self, id: TaskId) -> ApplyResult {
        self.track_effects(id)?;
        self.task(id)?.effects.get_or_insert_default().in_doubt = all();
        Ok(())
    }

    /// Marks the task's remembered effects as possibly done, because the work that started them will run again.
    pub(crate) fn doubt_unlisted_effects(&mut self, id: TaskId) -> ApplyResult {
        if has_unlisted_work(self.task(id)?) {
            self.track_effects(id)?;
        }
        let (row, state) = self.task_and_state(id)?;
        if let Some(effects) = &mut row.effects {
            put_in_doubt(effects);
            row.revision = state.revision;
        }
        Ok(())
    }
}
