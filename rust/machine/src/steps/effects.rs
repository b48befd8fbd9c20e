//! Remembers the effects that have no record in a task's journal: those of its descendants, and those before `forget_steps`.
//!
//! When that work is discarded and runs again, these effects are in doubt. Every assignment of the task and of its new
//! descendants lists them, and the agent calls none of them without a decision (invariants.md: effect-needs-decision).

use codec::TaskId;
use codec::command::EffectInDoubt;
use codec::row::{EffectName, EffectSet, StepRow, TaskRow, UnlistedEffects};

use crate::core::apply_context::{ApplyContext, ApplyResult};
use crate::core::limits::EFFECT_SET_BYTES_MAX;
use crate::tasks::task::parent_of;

/// Returns the name and key that identify an effect. An effect inside another step is identified by name alone, because its key
/// includes the outer step's position, which can change when the work runs again.
pub(super) fn name_of(step: &StepRow) -> EffectName {
    let id = step.id.clone().unwrap_or_default();
    EffectName { name: id.name, key: step.parent.is_none().then_some(id.key), digest: None }
}

fn contains(set: &EffectSet, effect: &EffectName) -> bool {
    let covers = |one: &EffectName| {
        let has_key = one.key.is_none() || one.key == effect.key;
        let has_digest = one.digest.is_none() || one.digest == effect.digest;
        one.name == effect.name && has_key && has_digest
    };
    set.has_all || set.names.iter().any(covers)
}

fn is_too_large(set: &EffectSet) -> bool {
    codec::Message::encoded_len(set) > EFFECT_SET_BYTES_MAX
}

pub(super) fn insert(set: &mut EffectSet, effect: &EffectName) {
    if contains(set, effect) {
        return;
    }
    set.names.insert(set.names.partition_point(|one| one < effect), effect.clone());
    if is_too_large(set) {
        for one in &mut set.names {
            one.key = None;
            one.digest = None;
        }
        set.names.dedup();
    }
    if is_too_large(set) {
        *set = all();
    }
}

fn all() -> EffectSet {
    EffectSet { names: Vec::new(), has_all: true }
}

pub(super) fn insert_all(set: &mut EffectSet, more: &EffectSet) {
    if more.has_all {
        *set = all();
    }
    more.names.iter().for_each(|effect| insert(set, effect));
}

fn put_in_doubt(effects: &mut UnlistedEffects) {
    insert_all(&mut effects.in_doubt, &effects.started);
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
        insert_all(&mut effects.in_doubt, &dropped.effects);
    }
    for EffectInDoubt { name, digest } in kept {
        if name.is_empty() {
            effects.in_doubt = all();
        }
        let digest = Some(digest.clone()).filter(|digest| !digest.is_empty());
        insert(&mut effects.in_doubt, &EffectName { name: name.clone(), key: None, digest });
    }
    effects.started = EffectSet::default();
    effects.failed_graphs = None;
    Some(effects).filter(|effects| effects.in_doubt != EffectSet::default())
}

/// Puts the effects of the caller's failed graphs in doubt for its new graph, whose [`TaskRow::effects`] is `effects`.
pub(super) fn inherit_from_failed_graphs(caller: &TaskRow, effects: &mut Option<Box<UnlistedEffects>>) {
    if let Some(failed) = caller.effects.as_ref().and_then(|effects| effects.failed_graphs.as_ref()) {
        insert_all(&mut effects.get_or_insert_default().in_doubt, &failed.effects);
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
        if let Some(effects) = row.effects.as_mut().filter(|effects| !contains(&effects.started, &effect)) {
            insert(&mut effects.started, &effect);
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

#[cfg(test)]
mod tests {
    use super::*;

    fn effect(name: usize, key: usize) -> EffectName {
        EffectName { name: format!("effect {name}"), key: Some(key.to_string()), digest: None }
    }

    #[test]
    fn a_growing_set_stays_small_and_loses_no_member() {
        for (names, has_all) in [(2, false), (1_000, true)] {
            let mut set = EffectSet::default();
            insert(&mut set, &effect(0, 0));
            assert!(!contains(&set, &effect(0, 1)));
            (0..1_000).for_each(|at| insert(&mut set, &effect(at % names, at)));
            assert!(!is_too_large(&set) && (0..1_000).all(|at| contains(&set, &effect(at % names, at))));
            assert_eq!(contains(&set, &effect(names, 0)), has_all);
        }
    }
}
