//! Remembers the effects of the children that a retry from a step or a fork leaves behind.
//!
//! The task's function starts such a child anew, and the new child has an empty journal. Those effects are therefore in doubt for
//! the task and its new children (invariants.md: effect-needs-decision).
//!
//! A new child with the same spec *claims* a dropped one. Once all are claimed, only the effects with a key stay in doubt, so
//! that the later items of a loop need no decision. Those doubts end when the task forgets its steps for the second time.
//!
//! The effects of a graph that failed or is no longer awaited are remembered until then too, but only for later graphs.

use codec::TaskId;
use codec::command::StepState;
use codec::row::{Cf, DroppedChildren, EffectName, EffectSet, TaskRow, UnlistedEffects, index};

use crate::core::apply_context::{ApplyContext, ApplyResult};
use crate::core::limits::{DROPPED_BYTES_READ_MAX, DROPPED_CHILDREN_MAX, DROPPED_ROWS_READ_MAX};
use crate::steps::effect_sets::{Overflow, insert, insert_all};
use crate::steps::effects::{has_unlisted_work, name_of, started_by};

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
        self.rows > DROPPED_ROWS_READ_MAX as u64 || self.bytes > DROPPED_BYTES_READ_MAX
    }
}

/// Returns the value by which a new child claims a dropped one. Only an awaited child has one.
fn mark_of(child: &TaskRow) -> Option<u64> {
    child.call.as_ref().and(child.body_hash.first_chunk()).map(|bytes| u64::from_be_bytes(*bytes))
}

fn has_key(effect: &EffectName) -> bool {
    !effect.key_marks.is_empty() || effect.key.as_ref().is_some_and(|key| !key.is_empty())
}

fn has_unclaimed(dropped: &DroppedChildren) -> bool {
    !dropped.unclaimed.is_empty() || dropped.has_unclaimable
}

/// Records that the task has called this new child, which may claim a dropped one.
pub(super) fn claim(parent: &mut TaskRow, child: &TaskRow) {
    let Some(dropped) = parent.effects.as_mut().and_then(|effects| effects.dropped.as_mut()) else { return };
    let Some(at) = dropped.unclaimed.iter().position(|mark| Some(*mark) == mark_of(child)) else { return };
    dropped.unclaimed.remove(at);
    if !has_unclaimed(dropped) {
        dropped.effects.has_all = false;
        dropped.effects.names.retain(has_key);
    }
}

/// Notes that the task forgets its steps. Removes and returns the children if that happens for the second time.
fn age(children: &mut Option<DroppedChildren>) -> Option<DroppedChildren> {
    let ended = children.take_if(|children| children.is_forgotten);
    if let Some(children) = children {
        children.is_forgotten = true;
    }
    ended
}

impl ApplyContext<'_> {
    /// Remembers the effects of a running graph if its caller has stopped waiting for it, as after a timeout.
    pub(super) fn doubt_abandoned_graph(&mut self, caller: TaskId, child: TaskId) -> ApplyResult {
        let graph = self.task(child)?;
        let Some(step) = graph.call.clone().filter(|_| graph.is_awaited_graph()) else { return Ok(()) };
        let Some(index) = self.find_step(caller, &step)? else { return Ok(()) };
        if self.step_row(caller, index.number)?.cancelled_after.is_some() {
            self.doubt_failed_graph(caller, child)?;
        }
        Ok(())
    }

    /// Remembers the effects of a child if it is an awaited graph, because its caller may plan the same work again.
    pub(super) fn doubt_failed_graph(&mut self, caller: TaskId, child: TaskId) -> ApplyResult {
        let graph = self.task(child)?;
        let started = started_by(graph);
        if !graph.is_awaited_graph() || started == EffectSet::default() {
            return Ok(());
        }
        let overflow = self.state.overflow_of_graphs();
        let failed = self.task(caller)?.effects.get_or_insert_default().failed_graphs.get_or_insert_default();
        insert_all(&mut failed.effects, &started, overflow);
        failed.is_forgotten = false;
        Ok(())
    }

    /// Records that the task forgets its steps. Before machine version 15, that also ended the doubts about an unclaimed child.
    pub(super) fn age_dropped_children(&mut self, id: TaskId) -> ApplyResult {
        let (row, state) = self.task_and_state(id)?;
        let Some(effects) = &mut row.effects else { return Ok(()) };
        age(&mut effects.failed_graphs);
        if state.keeps_exact_doubts() && effects.dropped.as_ref().is_some_and(has_unclaimed) {
            return Ok(());
        }
        let is_unclaimed = age(&mut effects.dropped).as_ref().is_some_and(has_unclaimed);
        if is_unclaimed && self.state.notes_rewinds() {
            let message = "A retry or fork has dropped a child with effects. The task has forgotten its steps twice since then, \
                           so those effects can now run again without a decision.";
            self.warn(id, "effects_may_repeat", message)?;
        }
        Ok(())
    }

    /// Drops these awaited children of the task, and those that its function has added with `expand`.
    pub(super) fn drop_rewound_children(&mut self, id: TaskId, awaited: &[TaskId]) -> ApplyResult {
        if !self.state.doubts_dropped_children() {
            return Ok(());
        }
        self.doubt_children(id, Some(awaited))?;
        let added = self.added_children(id)?;
        self.doubt_children(id, added.as_deref())
    }

    /// Gives a new fork the effects that its original remembers. Call it before the fork's steps are rewound.
    pub(super) fn copy_unlisted_effects(&mut self, id: TaskId, original: &TaskRow) -> ApplyResult {
        let has_effects = original.effects.is_some() || has_unlisted_work(original);
        if self.state.doubts_dropped_children() && has_effects {
            let remembered = original.effects.as_deref().cloned().unwrap_or_default();
            self.task(id)?.effects = Some(UnlistedEffects { started: started_by(original), ..remembered }.into());
        }
        Ok(())
    }

    /// Drops the children that a new fork cannot continue, because they belong to its original: those that are still running,
    /// those that a retry would run again, and those that `expand` has added.
    pub(super) fn drop_children_of_original(&mut self, id: TaskId, original: TaskId) -> ApplyResult {
        if !self.state.doubts_dropped_children() {
            return Ok(());
        }
        let mut unfinished = self.children_in_state(original, StepState::Called)?;
        unfinished.extend(self.children_in_state(id, StepState::Retried)?);
        self.doubt_children(id, Some(&unfinished))?;
        let added = self.added_children(original)?;
        self.doubt_children(id, added.as_deref())
    }

    fn children_in_state(&self, id: TaskId, state: StepState) -> ApplyResult<Vec<TaskId>> {
        let mut children = Vec::new();
        for index in self.all_steps(id)?.into_iter().filter(|index| index.state() == state) {
            children.extend(TaskId::from_slice(&self.step_row(id, index.number)?.child_id).ok());
        }
        Ok(children)
    }

    /// Returns the children that the task has added with `expand`, or `None` if one has been deleted or there are too many.
    fn added_children(&mut self, id: TaskId) -> ApplyResult<Option<Vec<TaskId>>> {
        let parent = self.task(id)?.clone();
        let mut children = Vec::new();
        if parent.children > 0 {
            let prefix = index::by_parent_prefix(id);
            let stored = self.state.view.scan(Cf::Index, &prefix, &prefix, DROPPED_ROWS_READ_MAX)?;
            for child in stored.iter().filter_map(|(key, _)| index::plain_id_at_end(key)) {
                if self.find_task(child)?.is_some_and(|edit| parent.joins(&edit.row)) {
                    children.push(child);
                }
            }
        }
        Ok((children.len() >= parent.children as usize).then_some(children))
    }

    /// Puts the effects of these children of the task in doubt. If the children are unknown or cannot be read, the effects of all
    /// its descendants are in doubt.
    fn doubt_children(&mut self, id: TaskId, children: Option<&[TaskId]>) -> ApplyResult {
        let started = started_by(self.task(id)?);
        if started == EffectSet::default() {
            return Ok(());
        }
        let exact = match children {
            Some(children) => self.read_children(id, children)?,
            None => None,
        };
        let new = exact.unwrap_or(DroppedChildren { effects: started, has_unclaimable: true, ..DroppedChildren::default() });
        if new.effects == EffectSet::default() {
            return Ok(());
        }
        self.track_effects(id)?;
        let (row, state) = self.task_and_state(id)?;
        row.revision = state.revision;
        let dropped = row.effects.get_or_insert_default().dropped.get_or_insert_default();
        insert_all(&mut dropped.effects, &new.effects, Overflow::DropKeys);
        // A child that is dropped twice, as by a second retry before it was called again, needs only one claim.
        let known = dropped.unclaimed.clone();
        dropped.unclaimed.extend(new.unclaimed.iter().filter(|mark| !known.contains(mark)));
        dropped.has_unclaimable |= new.has_unclaimable || dropped.unclaimed.len() > DROPPED_CHILDREN_MAX;
        dropped.unclaimed.truncate(DROPPED_CHILDREN_MAX);
        dropped.is_forgotten = false;
        Ok(())
    }

    /// Returns the effects of these children and their descendants, or `None` if one has been deleted or they are too large.
    fn read_children(&mut self, parent: TaskId, children: &[TaskId]) -> ApplyResult<Option<DroppedChildren>> {
        let tenant = self.task(parent)?.tenant.clone();
        let mut dropped = DroppedChildren::default();
        let mut read = Read::default();
        for child in children {
            let Some(edit) = self.find_task(*child)?.filter(|edit| edit.row.tenant == tenant) else { return Ok(None) };
            read.add(&edit.row);
            if read.is_too_much() {
                return Ok(None);
            }
            let mark = mark_of(&edit.row);
            let mut effects = started_by(&edit.row);
            // The child may have claimed an earlier one, and be dropped before it has reached that one's effects.
            if let Some(inherited) = &edit.row.effects {
                insert_all(&mut effects, &inherited.in_doubt, Overflow::DropKeys);
            }
            for index in self.all_steps(*child)? {
                let step = self.step_row(*child, index.number)?;
                if step.is_effect {
                    insert(&mut effects, &name_of(&step), Overflow::DropKeys);
                }
            }
            if effects != EffectSet::default() {
                insert_all(&mut dropped.effects, &effects, Overflow::DropKeys);
                dropped.unclaimed.extend(mark);
                dropped.has_unclaimable |= mark.is_none();
            }
        }
        Ok(Some(dropped))
    }
}
