//! Tracks the latest read of each key on which a task's steps rest, from machine version 14 on.
//!
//! A read is *settled* once the task or a descendant has overwritten exactly that revision. The agent then stops reporting it, and
//! a conflict over a later read does not undo the steps that made the update (invariants.md: settled-read-stays). Before machine
//! version 15, only a task that excluded other writers could settle a read.

use std::collections::BTreeSet;

use codec::TaskId;
use codec::command::KeyRead;
use codec::row::{Disqualification, LockRow, ReadState, Steps, TaskRow, TrackedRead};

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

pub(crate) fn tracked_read<'r>(row: &'r TaskRow, key: &str) -> Option<&'r TrackedRead> {
    row.steps.as_ref()?.reads.iter().find(|read| read.key == key)
}

/// Returns the task's read of the key from before `ForgetSteps`, unless it has read the key again since.
pub(crate) fn forgotten_read<'r>(row: &'r TaskRow, key: &str) -> Option<&'r TrackedRead> {
    let forgotten = row.steps.as_ref()?.forgotten_reads.iter().find(|read| read.key == key);
    forgotten.filter(|_| tracked_read(row, key).is_none())
}

/// Returns whether a descendant has overwritten this read. The agent can report it again before it learns that.
pub(crate) fn is_written_below(row: &TaskRow, read: &KeyRead) -> bool {
    tracked_read(row, &read.key).is_some_and(|tracked| tracked.is_written_below && tracked.revision == read.revision)
}

/// Returns whether a rollback from this step, or from the first read if there is none, would repeat an update.
pub(crate) fn repeats_update(row: &TaskRow, from_number: Option<u32>) -> bool {
    let is_repeated = |read: &TrackedRead| {
        let has_update = read.settled_number > 0 || read.written_number > 0;
        read.state() == ReadState::Overwritten || (has_update && from_number.is_none())
    };
    row.steps.iter().flat_map(|steps| &steps.reads).any(is_repeated)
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
            let forgotten = steps.forgotten_reads.iter().find(|old| old.key == read.key && old.revision == read.revision);
            steps.reads.push(TrackedRead {
                key: read.key.clone(),
                revision: read.revision,
                from_number,
                is_written_below: forgotten.is_some_and(|old| old.is_written_below),
                ..TrackedRead::default()
            });
        }
        return;
    };
    if known.is_written_below && known.revision == read.revision {
        return;
    }
    known.is_written_below = false;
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
    fn excludes_writers_v14(&self, id: TaskId, row: &TaskRow, key: &str) -> bool {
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
        if reads.is_empty() { Ok(()) } else { self.disqualify(id, Disqualification::SharedState) }
    }

    /// Records that the task has overwritten this revision of a key, which settles its read if `may_settle` allows it.
    pub(crate) fn note_overwrite(&mut self, id: TaskId, old: &KeyRead, may_settle: bool) -> ApplyResult {
        let (row, state) = self.task_and_state(id)?;
        let is_in_checkpoint = row.checkpoint_reads.contains(old);
        // Settling deletes the checkpoint from before the read, and a task that has forgotten its steps cannot go back further.
        let needs_earlier_checkpoint = is_in_checkpoint && row.has_forgotten_steps;
        let is_exclusive = state.checks_writes() || state.excludes_writers_v14(id, row, &old.key);
        let may_settle = may_settle && !needs_earlier_checkpoint && is_exclusive;
        let Some(steps) = row.steps.as_deref_mut() else { return Ok(()) };
        let Some(read) = steps.reads.iter_mut().find(|read| read.key == old.key) else { return Ok(()) };
        if !read.is_open() {
            // This write may rest on the settled read too, so a rollback must not repeat it alone. Its step has no row yet.
            read.written_number = steps.last_number + 1;
            return Ok(());
        }
        if !may_settle || read.revision != old.revision {
            read.set_state(ReadState::Overwritten);
            return Ok(());
        }
        read.set_state(ReadState::Closed);
        read.settled_number = steps.last_number;
        read.is_in_checkpoint |= is_in_checkpoint;
        self.settle_checkpoint_read(id, old)
    }

    /// Records that an update rests on all open reads of the task, so that no conflict over them repeats it.
    pub(crate) fn note_update(&mut self, id: TaskId) -> ApplyResult {
        let row = self.task(id)?;
        row.stale_reruns = 0;
        let untracked: Vec<KeyRead> =
            row.checkpoint_reads.iter().filter(|read| tracked_read(row, &read.key).is_none()).cloned().collect();
        let is_new = |read: &TrackedRead| read.is_open() && read.written_number < read.from_number;
        if untracked.is_empty() && !row.steps.iter().flat_map(|steps| &steps.reads).any(is_new) {
            return Ok(());
        }
        let steps = self.steps_of(id)?;
        untracked.iter().for_each(|read| track(steps, read));
        for read in steps.reads.iter_mut().filter(|read| is_new(read)) {
            read.written_number = read.from_number;
        }
        Ok(())
    }

    /// Remembers the reads that `ForgetSteps` is about to delete, in place of the oldest ones if there are too many.
    pub(super) fn note_forgotten_reads(&mut self, id: TaskId) -> ApplyResult {
        if !self.state.checks_writes() {
            return Ok(());
        }
        let in_checkpoint = self.task(id)?.checkpoint_reads.clone();
        let steps = self.steps_of(id)?;
        let in_steps = steps.reads.iter().map(|read| (&read.key, read.revision, read.is_written_below));
        let older = steps.forgotten_reads.iter().map(|read| (&read.key, read.revision, read.is_written_below));
        let mut seen = BTreeSet::new();
        steps.forgotten_reads = in_steps
            .chain(in_checkpoint.iter().map(|read| (&read.key, read.revision, false)))
            .chain(older)
            .filter(|(key, ..)| seen.insert(*key))
            .take(READS_MAX)
            .map(|(key, revision, is_written_below)| TrackedRead {
                key: key.clone(),
                revision,
                is_written_below,
                ..TrackedRead::default()
            })
            .collect();
        // The ids of steps start over, so a later write with the same id is no repetition.
        steps.own_writes.iter_mut().for_each(|own| own.origin.clear());
        Ok(())
    }

    /// Records that a descendant of the task has overwritten this revision of a key.
    pub(crate) fn note_write_below(&mut self, id: TaskId, old: &KeyRead) -> ApplyResult {
        for read in self.steps_of(id)?.forgotten_reads.iter_mut().filter(|read| read.key == old.key) {
            read.is_written_below = true;
        }
        let Some(read) = tracked_read(self.task(id)?, &old.key) else { return Ok(()) };
        let is_accepted_as_stale = read.state() != ReadState::Overwritten && read.is_open() && read.revision != old.revision;
        if read.is_written_below || is_accepted_as_stale {
            return Ok(());
        }
        self.note_overwrite(id, old, true)?;
        for read in self.steps_of(id)?.reads.iter_mut().filter(|read| read.key == old.key) {
            read.is_written_below = true;
        }
        Ok(())
    }

    /// Returns the number of the first step to roll back because of the `stale` reads, if that spares the task's settled updates.
    /// Returns `None` if it has none, or if one of them follows a stale read.
    pub(crate) fn number_after_settled(
        &mut self,
        id: TaskId,
        stale: &[KeyRead],
        is_checkpoint_stale: bool,
    ) -> ApplyResult<Option<u32>> {
        let Some(steps) = self.task(id)?.steps.as_deref() else { return Ok(None) };
        let settled_number = steps.reads.iter().map(|read| read.settled_number.max(read.written_number)).max().unwrap_or(0);
        let is_stale = |read: &TrackedRead| read.is_open() && stale.iter().any(|one| one.key == read.key);
        // The rollback may delete the recorded value of an overwritten key, so the steps that rest on it must go too.
        let undone = steps.reads.iter().filter(|read| read.state() == ReadState::Overwritten || is_stale(read));
        let number = undone.map(|read| read.from_number).min().unwrap_or(steps.last_number + 1);
        let are_all_tracked = stale.iter().all(|one| steps.reads.iter().any(|read| read.key == one.key));
        if settled_number == 0 || number <= settled_number || (is_checkpoint_stale && !are_all_tracked) {
            return Ok(None);
        }
        // An earlier step can have a stale read if an older SDK has resumed the task, or an older machine version recorded it.
        for index in self.all_steps(id)?.into_iter().filter(|index| index.number < number) {
            if self.step_row(id, index.number)?.reads.iter().any(|read| stale.contains(read)) {
                return Ok(None);
            }
        }
        Ok(Some(number))
    }
}
