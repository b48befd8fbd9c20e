//! Counts the references from ended tasks to each blob, so that size-based retention can include blobs.
//!
//! A blob counts toward `retention.tasks_bytes_max` once, and only while all of its references belong to ended tasks, because
//! only then does deleting tasks free it. A task has one [`BlobUseRow`] for each of its blobs, so ending the task does not
//! require reading its values. References written before machine version 8 have no such row and are not counted.

use std::collections::{BTreeMap, BTreeSet};

use codec::TaskId;
use codec::row::{self, BlobRow, BlobUseRow, Cf, ReadError, StateRead, TaskRow, ValueKind, key};

use crate::Machine;
use crate::core::apply_context::{ApplyContext, ApplyResult};
use crate::core::values::decoded;

/// The net change that a command makes to blob reference counts, by task and SHA-256.
pub(super) type UseChanges = BTreeMap<TaskId, BTreeMap<String, i64>>;

/// Returns the blob's size if only ended tasks refer to it, and 0 otherwise. This size counts toward the retention limit.
pub(super) fn ended_bytes(blob: &BlobRow) -> u64 {
    if blob.references > 0 && blob.ended_references >= blob.references { blob.bytes } else { 0 }
}

fn sha256_in(use_key: &[u8], prefix: &[u8]) -> String {
    String::from_utf8_lossy(&use_key[prefix.len()..]).into_owned()
}

impl ApplyContext<'_> {
    /// Updates each blob's count of references from ended tasks, after a command has changed, ended, reopened or deleted tasks.
    pub(super) fn count_ended_references(&mut self, mut changes: UseChanges) -> ApplyResult {
        if !self.state.counts_ended_blobs() || self.machine.entities.blobs.is_empty() {
            return Ok(());
        }
        for (id, _) in self.tasks.iter().filter(|(_, edit)| edit.row.has_blobs && edit.was_ended() != edit.is_ended()) {
            changes.entry(*id).or_default();
        }
        for task in self.tasks.forgotten().iter().filter(|task| task.has_blobs) {
            changes.entry(task.id).or_default();
        }
        changes.into_iter().try_for_each(|(id, changes)| self.count_uses(id, &changes))
    }

    fn count_uses(&mut self, id: TaskId, changes: &BTreeMap<String, i64>) -> ApplyResult {
        let (tenant, was_ended, is_ended, forgotten) = if let Some(task) = self.tasks.find_forgotten(id) {
            (task.kind.tenant.clone(), true, false, true)
        } else {
            let Some(edit) = self.find_task(id)? else { return Ok(()) };
            (edit.row.tenant.clone(), edit.was_ended(), edit.is_ended(), false)
        };
        let prefix = key::value(id, ValueKind::BlobUse, 0);
        let mut blobs: BTreeSet<String> = changes.keys().cloned().collect();
        if was_ended != is_ended {
            let uses = self.state.view.scan(Cf::Value, &prefix, &prefix, usize::MAX)?;
            blobs.extend(uses.iter().map(|(use_key, _)| sha256_in(use_key, &prefix)));
        }
        for sha256 in blobs {
            let use_key = key::blob_use(id, &sha256);
            let before = self.state.view.decode::<BlobUseRow>(Cf::Value, &use_key)?.map_or(0, |row| row.references);
            let after = before.saturating_add_signed(changes.get(&sha256).copied().unwrap_or(0));
            // Skip the update if the task is being deleted, because its per-blob reference counts have already been deleted with
            // its other data.
            if after != before && !forgotten {
                self.state.replace(Cf::Value, use_key, (after > 0).then(|| row::encode(&BlobUseRow { references: after })))?;
                let revision = self.state.revision;
                let row = self.task(id)?;
                if !row.has_blobs {
                    (row.has_blobs, row.revision) = (true, revision);
                }
            }
            let (less, more) = (if was_ended { before } else { 0 }, if is_ended { after } else { 0 });
            let name = key::tenant_scoped(&tenant, &sha256);
            if let Some(blob) = self.state.entity::<BlobRow>(&name).filter(|_| less != more) {
                let ended_references = (blob.ended_references + more).saturating_sub(less);
                self.state.upsert(name, BlobRow { ended_references, ..BlobRow::clone(&blob) });
            }
        }
        Ok(())
    }
}

/// Used while choosing old tasks to delete. For each blob, it counts the references from the tasks that have been chosen so far.
#[derive(Default)]
pub(crate) struct ReleasedBlobs(BTreeMap<Vec<u8>, u64>);

impl ReleasedBlobs {
    /// Counts the blob references of one more task that will be deleted. Returns the total size of the blobs that this leaves
    /// without any references.
    pub(crate) fn add(&mut self, machine: &Machine, rows: &dyn StateRead, id: TaskId, task: &TaskRow) -> Result<u64, ReadError> {
        if !task.has_blobs {
            return Ok(0);
        }
        let (prefix, mut uses) = (key::value(id, ValueKind::BlobUse, 0), Vec::new());
        rows.scan(Cf::Value, &prefix, &prefix, &mut |use_key, value| {
            uses.push((key::tenant_scoped(&task.tenant, &sha256_in(use_key, &prefix)), decoded::<BlobUseRow>(value)));
            true
        })?;
        let mut freed = 0;
        for (name, used) in uses {
            let Some((blob, _)) = machine.entities.blobs.get(&name) else { continue };
            let released = self.0.entry(name).or_default();
            *released += used?.references;
            freed += if *released >= blob.references { ended_bytes(blob) } else { 0 };
        }
        Ok(freed)
    }
}
