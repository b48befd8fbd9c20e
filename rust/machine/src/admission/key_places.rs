//! Enforces the limit of a concurrency key when suspended tasks still count toward it.
//!
//! A key with a limit of N has N places. A task occupies a place while it runs, and also while it is suspended if it keeps the
//! key. A task can lend its place to one descendant, which can lend it on to one of its own descendants. The number of places in
//! use is therefore the number of occupying tasks that have no occupying descendant.
//!
//! A task may start if it can share a relative's place or if a place is free. [`super::start_limits`] separately limits the
//! number of attempts that run at once.

use std::collections::BTreeSet;

use codec::TaskId;
use codec::row::{Status, TaskRow};

use crate::admission::hold_index::Tenures;
use crate::admission::start_limits::concurrency_of;
use crate::core::apply_context::{ApplyContext, ApplyResult};
use crate::core::machine::Machine;
use crate::tasks::task::status_of;

/// A task and its ancestors can count as a single task toward a concurrency limit. This struct lists the relatives that matter
/// for one task. Tasks with equal values are interchangeable when the limit is checked.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct KeyUser {
    /// The task's own id. It is set only if the task, or one of its children, may already count toward the concurrency limit.
    pub own: Option<TaskId>,
    /// The task's ancestors that have the same concurrency key, nearest first.
    pub ancestors: Vec<TaskId>,
}

/// The running and suspended tasks that count toward the limit of one concurrency key.
#[derive(Clone, Debug, Default)]
pub struct KeyPlaces {
    occupants: BTreeSet<TaskId>,
    /// All ancestors of the tasks that count toward the concurrency limit.
    above_occupants: BTreeSet<TaskId>,
    in_use: Vec<TaskId>,
    /// Number of attempts with this key that are currently assigned to agents.
    pub running: u32,
    /// The first few suspended tasks that still count toward the key's limit. The `explain` command displays them.
    pub kept_by: Vec<TaskId>,
}

/// Maximum number of suspended tasks that `explain` lists for a concurrency key.
const NAMED_MAX: usize = 3;

impl KeyPlaces {
    fn of(occupants: BTreeSet<TaskId>, tenures: &impl Tenures) -> Self {
        let above_occupants: BTreeSet<TaskId> = occupants.iter().flat_map(|id| tenures.ancestors(*id)).collect();
        let in_use = occupants.difference(&above_occupants).copied().collect();
        Self { occupants, above_occupants, in_use, ..Self::default() }
    }

    /// Returns the tasks that use up the concurrency limit. If a task and its descendant both have the key, they count as one,
    /// and only the descendant is returned.
    pub(super) fn in_use(&self) -> impl Iterator<Item = TaskId> + '_ {
        self.in_use.iter().copied()
    }

    pub(super) fn occupants(&self) -> impl Iterator<Item = TaskId> + '_ {
        self.occupants.iter().copied()
    }

    fn has_place_for(&self, user: &KeyUser) -> bool {
        let has_own = user.own.is_some_and(|id| self.occupants.contains(&id) || self.above_occupants.contains(&id));
        let lender = user.ancestors.iter().find(|id| self.occupants.contains(id));
        has_own || lender.is_some_and(|id| !self.above_occupants.contains(id))
    }

    /// Returns how many more tasks like `user` could start now without exceeding the concurrency limit `max`.
    pub fn room_for(&self, user: &KeyUser, max: u32) -> u32 {
        let in_use = u32::try_from(self.in_use.len()).unwrap_or(u32::MAX);
        max.saturating_sub(in_use).saturating_add(self.has_place_for(user).into())
    }
}

fn ancestors_with_key(id: TaskId, key: &[u8], tenures: &impl Tenures) -> Vec<TaskId> {
    let has_key = |above: &TaskId| tenures.tenure(*above).is_some_and(|tenure| tenure.key.as_deref() == Some(key));
    tenures.ancestors(id).filter(has_key).collect()
}

impl Machine {
    /// Returns the current usage of a concurrency key, whose name must be prefixed with its tenant. Returns `None` if no
    /// suspended task counts toward the key's limit, in which case the number of running attempts is all that matters.
    pub fn key_places(&self, key: &[u8]) -> Option<KeyPlaces> {
        let keepers = self.holds.key_keepers.get(key)?;
        let is_suspended = |id: &TaskId| self.task(*id).is_some_and(|task| !task.status().held());
        Some(KeyPlaces {
            running: self.running.get(key).copied().unwrap_or(0),
            kept_by: keepers.iter().copied().filter(is_suspended).take(NAMED_MAX).collect(),
            ..KeyPlaces::of(self.holds.key_occupants.get(key).cloned().unwrap_or_default(), self)
        })
    }

    /// Returns the relatives with which this task would count as a single task toward its concurrency limit.
    pub fn key_user(&self, id: TaskId) -> KeyUser {
        let Some(tenure) = self.tenure(id) else { return KeyUser::default() };
        let Some(key) = &tenure.key else { return KeyUser::default() };
        let is_special = tenure.keeps_key || self.children(id).next().is_some();
        KeyUser { own: is_special.then_some(id), ancestors: ancestors_with_key(id, key, self) }
    }
}

impl ApplyContext<'_> {
    /// Counts a new attempt toward the limit of the task's concurrency key. Returns false, and changes nothing, if the limit has
    /// been reached.
    pub(crate) fn take_key_place(&mut self, id: TaskId) -> ApplyResult<bool> {
        let Some((key, max)) = concurrency_of(self.task(id)?) else { return Ok(true) };
        let is_kept = self.is_key_kept(&key);
        if is_kept && self.key_places(&key).room_for(&self.key_user(id, &key), max) == 0 {
            return Ok(false);
        }
        let begins = self.admission.running.begin(&self.machine.running, Some((key.clone(), max)));
        if begins && is_kept {
            self.admission.holds.key_users.entry(key).or_default().insert(id);
            self.admission.holds.starting.insert(id);
        }
        Ok(begins)
    }

    /// Undoes [`ApplyContext::take_key_place`] for an attempt that does not start after all.
    pub(crate) fn return_key_place(&mut self, id: TaskId) -> ApplyResult {
        let concurrency = concurrency_of(self.task(id)?);
        self.admission.running.end(concurrency);
        self.admission.holds.starting.remove(&id);
        Ok(())
    }

    /// Returns whether the task's concurrency key would allow it to start now.
    pub(crate) fn has_key_place(&mut self, id: TaskId) -> ApplyResult<bool> {
        let has_place = self.take_key_place(id)?;
        if has_place {
            self.return_key_place(id)?;
        }
        Ok(has_place)
    }

    /// Returns whether any task counts toward this concurrency key's limit even while suspended, or did so when the command
    /// started.
    pub(super) fn is_key_kept(&self, key: &[u8]) -> bool {
        self.machine.holds.key_keepers.contains_key(key) || self.admission.holds.key_users.contains_key(key)
    }

    pub(super) fn key_user(&self, id: TaskId, key: &[u8]) -> KeyUser {
        KeyUser { own: Some(id), ancestors: ancestors_with_key(id, key, self) }
    }

    /// Returns the current usage of a concurrency key, including changes made by the current command.
    pub(super) fn key_places(&self, key: &[u8]) -> KeyPlaces {
        let edits = &self.admission.holds;
        let candidates = self.machine.holds.key_occupants.get(key).into_iter().chain(edits.key_users.get(key)).flatten();
        let is_ready = |row: &TaskRow| status_of(row) == Status::Ready;
        let occupies = |id: &TaskId| {
            let is_starting = edits.starting.contains(id) && self.tasks.get(id).is_some_and(|edit| is_ready(&edit.row));
            is_starting || self.tenure(*id).is_some_and(|tenure| tenure.occupies_key)
        };
        let running =
            i64::from(self.machine.running.get(key).copied().unwrap_or(0)) + self.admission.running.0.get(key).unwrap_or(&0);
        KeyPlaces {
            running: u32::try_from(running).unwrap_or(0),
            ..KeyPlaces::of(candidates.copied().filter(occupies).collect(), self)
        }
    }
}
