//! Stores a task's checkpoint together with the keys on which it rests, so that a stale read can discard it.

use codec::command::KeyRead;
use codec::row::{Cf, ValueKind, key};
use codec::{Refusal, TaskId};

use crate::core::apply_context::{ApplyContext, ApplyResult, refuse};
use crate::core::limits::READS_MAX;
use crate::steps::record::check_reads;

impl ApplyContext<'_> {
    pub(crate) fn save_checkpoint(&mut self, id: TaskId, checkpoint: &[u8]) -> ApplyResult {
        let (row, state) = self.task_and_state(id)?;
        let knows_journal = state.knows_journal();
        let bytes = if state.counts_kept_bytes() { checkpoint.len() as u64 } else { 0 };
        (row.has_checkpoint, row.checkpoint_bytes) = (true, bytes);
        if let Some(steps) = row.steps.as_mut().filter(|_| knows_journal) {
            steps.checkpoint_number = steps.last_number;
        }
        self.forget_losses(id)?;
        self.pin_to_agent(id)?;
        self.state.replace(Cf::Value, key::value(id, ValueKind::Checkpoint, 0), Some(checkpoint.to_vec()))
    }

    /// Records the keys on which the next checkpoint rests. Each checkpoint builds on the previous one, so the first revision of a
    /// key counts. The last checkpoint that rests on no key is kept for a rollback.
    pub(super) fn add_checkpoint_reads(&mut self, id: TaskId, reads: &[KeyRead]) -> ApplyResult {
        if reads.is_empty() || !self.state.keeps_constraints() {
            return Ok(());
        }
        check_reads(reads)?;
        self.track_reads(id, reads)?;
        let (row, state) = self.task_and_state(id)?;
        if row.checkpoint_reads.is_empty() && row.has_checkpoint {
            let checkpoint = state.written_or_stored(Cf::Value, &key::value(id, ValueKind::Checkpoint, 0))?;
            state.replace(Cf::Value, key::value(id, ValueKind::CheckpointBeforeReads, 0), checkpoint)?;
        }
        for read in reads {
            if let Err(at) = row.checkpoint_reads.binary_search_by(|known| known.key.cmp(&read.key)) {
                row.checkpoint_reads.insert(at, read.clone());
            }
        }
        if row.checkpoint_reads.len() > READS_MAX {
            return refuse(Refusal::Invalid, "/read_revisions", format!("at most {READS_MAX} keys"));
        }
        Ok(())
    }

    /// Goes back to the last checkpoint that the task saved before it read a key, or to none.
    pub(crate) fn roll_back_checkpoint(&mut self, id: TaskId) -> ApplyResult {
        let earlier = self.state.written_or_stored(Cf::Value, &key::value(id, ValueKind::CheckpointBeforeReads, 0))?;
        self.restore_checkpoint(id, earlier)
    }

    pub(crate) fn discard_checkpoint(&mut self, id: TaskId) -> ApplyResult {
        self.restore_checkpoint(id, None)
    }

    /// Discards a checkpoint that rests on work or data that a retry or fork replaces. After `ForgetSteps` it stays, because it
    /// is the only record of the task's earlier work.
    pub(crate) fn discard_outdated_checkpoint(&mut self, id: TaskId) -> ApplyResult {
        let (row, state) = self.task_and_state(id)?;
        if !row.has_checkpoint || row.has_forgotten_steps || !state.discards_outdated_checkpoints() {
            return Ok(());
        }
        if let Some(steps) = &mut row.steps {
            steps.checkpoint_number = 0;
            steps.rewound_after = steps.rewound_after.and(Some(0));
        }
        self.discard_checkpoint(id)
    }

    fn restore_checkpoint(&mut self, id: TaskId, checkpoint: Option<Vec<u8>>) -> ApplyResult {
        self.forget_checkpoint_reads(id)?;
        let (row, state) = self.task_and_state(id)?;
        row.has_checkpoint = checkpoint.is_some();
        row.checkpoint_bytes = checkpoint.as_ref().filter(|_| state.counts_kept_bytes()).map_or(0, |value| value.len() as u64);
        self.state.replace(Cf::Value, key::value(id, ValueKind::Checkpoint, 0), checkpoint)
    }

    /// Saves the checkpoint that replaces a task's steps. A stale read never goes back beyond it, because the effects among those
    /// steps would be repeated.
    pub(crate) fn save_final_checkpoint(&mut self, id: TaskId, checkpoint: &[u8]) -> ApplyResult {
        self.forget_checkpoint_reads(id)?;
        self.task(id)?.has_forgotten_steps = self.state.keeps_constraints();
        self.save_checkpoint(id, checkpoint)
    }

    /// Records that a read on which the checkpoint may rest can no longer become stale.
    pub(crate) fn settle_checkpoint_read(&mut self, id: TaskId, settled: &KeyRead) -> ApplyResult {
        let reads = &mut self.task(id)?.checkpoint_reads;
        if reads.iter().all(|read| read == settled) {
            return self.forget_checkpoint_reads(id);
        }
        reads.retain(|read| read != settled);
        Ok(())
    }

    fn forget_checkpoint_reads(&mut self, id: TaskId) -> ApplyResult {
        if std::mem::take(&mut self.task(id)?.checkpoint_reads).is_empty() {
            return Ok(());
        }
        self.state.replace(Cf::Value, key::value(id, ValueKind::CheckpointBeforeReads, 0), None)
    }
}
