//! Tracks the latest read of each key on which a task's steps rest, from machine version 14 on.
//!
//! A read is *settled* once the task has overwritten exactly that revision while it excluded other writers. The agent then stops
//! reporting it, and a conflict over a later read does not undo the steps that made the update
//! (invariants.md: settled-read-stays).

use codec::TaskId;
use codec::command::KeyRead;
use codec::row::{LockRow, ReadState, Steps, TaskRow, TrackedRead};

use crate::core::apply_context::{ApplyContext, ApplyResult};
use crate::core::limits::READS_MAX;
use crate::core::state_context::StateContext;
use crate::state::kept_lock::task_of;
use crate::state::lock::party_of_task;

/// Returns the reads that the task's steps rest on and that can still become stale.
pub(crate) fn open_reads(row: &TaskRow) -> Vec<KeyRead> {
    let open = row.steps.iter().flat_map(|steps| &steps.reads).filter(|read| read.is_open());
    open.map(|read| KeyRead { key: read.key.clone(), revision: read.revision }).collect()
}

/// Forgets the reads on which only the steps from `number` onwards rested.
pub(super) fn forget_reads_from(steps: &mut Steps, number: u32) {
    for read in steps.reads.iter_mut().filter(|read| read.from_number >= number) {
        read.set_state(ReadState::Closed);
    }
    steps.reads.retain(|read| read.is_open() || read.settled_number > 0);
    if number <= steps.reads_from_number {
        steps.reads.clear();
    }
}

fn track(steps: &mut Steps, read: &KeyRead) {
    let from_number = steps.last_number + 1;
    let Some(known) = steps.reads.iter_mut().find(|known| known.key == read.key) else {
        if steps.reads.len() < READS_MAX {
            steps.reads.push(TrackedRead {
                key: read.key.clone(),
                revision: read.revision,
                from_number,
                ..TrackedRead::default()
            });
        }
        return;
    };
    if !known.is_open() {
        // An agent reports a settled revision again if the write must be repeated. The earlier steps then still rest on it.
        if known.revision != read.revision {
            known.from_number = from_number;
        }
        known.set_state(ReadState::Open);
    }
    known.revision = read.revision;
}

impl StateContext<'_> {
    /// Returns whether the task has a write claim on the key, or is inside the block of an exclusive lock.
    fn excludes_writers(&self, id: TaskId, row: &TaskRow, key: &str) -> bool {
        let resource = format!("state/{key}");
        let mut writes = row.sharing.iter().flat_map(|sharing| &sharing.writes);
        if row.admitted && writes.any(|pattern| codec::pattern::meet(pattern, &resource)) {
            return true;
        }
        let names = self.entities_of_party::<LockRow>(&party_of_task(&id.0), &[]);
        let mut locks = names.iter().filter_map(|name| self.entity::<LockRow>(name));
        locks.any(|lock| lock.holders.iter().any(|hold| !hold.shared && !hold.kept && task_of(&hold.owner) == Some(id)))
    }
}

impl ApplyContext<'_> {
    /// Records that the task's next steps rest on these reads.
    pub(crate) fn track_reads(&mut self, id: TaskId, reads: &[KeyRead]) -> ApplyResult {
        let (row, state) = self.task_and_state(id)?;
        if let Some(steps) = row.steps.as_deref_mut().filter(|_| state.tracks_reads()) {
            reads.iter().for_each(|read| track(steps, read));
        }
        Ok(())
    }

    /// Records that the task has overwritten this revision of a key, which may settle its read.
    pub(crate) fn note_overwrite(&mut self, id: TaskId, key: &str, revision: u64) -> ApplyResult {
        let (row, state) = self.task_and_state(id)?;
        let is_exclusive = state.excludes_writers(id, row, key);
        let Some(steps) = row.steps.as_deref_mut() else { return Ok(()) };
        let Some(read) = steps.reads.iter_mut().find(|read| read.key == key && read.is_open()) else { return Ok(()) };
        if !is_exclusive || read.revision != revision {
            read.set_state(ReadState::Overwritten);
            return Ok(());
        }
        read.set_state(ReadState::Closed);
        read.settled_number = steps.last_number;
        self.settle_checkpoint_read(id, &KeyRead { key: key.to_owned(), revision })
    }

    /// Returns the number of the first step to roll back because of the `stale` keys, if that spares the task's settled updates.
    /// Returns `None` if it has none, or if one of them follows a stale read.
    pub(crate) fn number_after_settled(
        &mut self,
        id: TaskId,
        stale: &[String],
        is_checkpoint_stale: bool,
    ) -> ApplyResult<Option<u32>> {
        let Some(steps) = self.task(id)?.steps.as_deref() else { return Ok(None) };
        let settled_number = steps.reads.iter().map(|read| read.settled_number).max().unwrap_or(0);
        if settled_number == 0 {
            return Ok(None);
        }
        // The rollback may delete the recorded value of an overwritten key, so the steps that rest on it must go too.
        let is_undone =
            |read: &&TrackedRead| read.state() == ReadState::Overwritten || (read.is_open() && stale.contains(&read.key));
        let number = steps.reads.iter().filter(is_undone).map(|read| read.from_number).min().unwrap_or(steps.last_number + 1);
        let untracked: Vec<&str> =
            stale.iter().map(String::as_str).filter(|key| steps.reads.iter().all(|read| read.key != *key)).collect();
        let has_unknown_steps = (is_checkpoint_stale && !untracked.is_empty()) || self.has_step_with_read(id, &untracked)?;
        let spares_updates = number > settled_number && !has_unknown_steps;
        Ok(spares_updates.then_some(number))
    }

    /// Finds the reads that were recorded before machine version 14.
    fn has_step_with_read(&self, id: TaskId, keys: &[&str]) -> ApplyResult<bool> {
        if keys.is_empty() {
            return Ok(false);
        }
        for index in self.all_steps(id)? {
            if self.step_row(id, index.number)?.reads.iter().any(|read| keys.contains(&read.key.as_str())) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
