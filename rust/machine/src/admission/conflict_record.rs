//! Conflict records. The command that detects a conflict writes one row and one event for it.
//!
//! A record stays open while one of its tasks is waiting for another, and is closed by the command that admits or ends the
//! waiting task. A record is deleted when retention deletes the first of its tasks. Records without a task are deleted by age.

use std::collections::{BTreeMap, BTreeSet};

use codec::TaskId;
use codec::row::{self, Cf, ConflictParty, ConflictRow, EventKind, ReadError, SharedKind, TaskRow, index, key};

use crate::core::apply_context::ApplyResult;
use crate::core::state_context::StateContext;

/// Identifies a conflict record by the revision of the command that created it and its position within that command.
type ConflictId = (u64, u32);

pub(crate) fn party(id: TaskId, row: &TaskRow) -> ConflictParty {
    ConflictParty { task_id: id.to_vec(), epoch: row.epoch, name: row.assigned_agent_id.clone() }
}

/// A command's uncommitted changes to conflict records.
#[derive(Default)]
pub(crate) struct ConflictEdits {
    /// Number of conflict records that the command has created.
    count: u32,
    /// The records that the command has created or changed, by name.
    records: BTreeMap<Vec<u8>, ConflictRow>,
    forgotten: BTreeSet<Vec<u8>>,
}

fn tasks_of(record: &ConflictRow) -> impl Iterator<Item = TaskId> + '_ {
    record.parties.iter().filter_map(|party| TaskId::from_slice(&party.task_id).ok())
}

impl StateContext<'_> {
    /// Records a conflict and returns its id, which consists of the revision and the record's position within the command.
    pub(crate) fn record_conflict(&mut self, tenant: &str, record: ConflictRow) -> ApplyResult<ConflictId> {
        let record = ConflictRow { revision: self.revision, wall_us: self.wall_us, ..record };
        let id = (self.revision, self.conflicts.count);
        self.conflicts.count += 1;
        self.conflicts.records.insert(key::conflict(tenant, id.0, id.1), record);
        self.push_event_of(EventKind::ConflictFound, tenant, conflict_name(id).into_bytes());
        Ok(id)
    }

    /// Returns a conflict record, including any changes made by the current command.
    pub(super) fn conflict(&self, tenant: &str, id: ConflictId) -> Result<Option<ConflictRow>, ReadError> {
        let name = key::conflict(tenant, id.0, id.1);
        match self.conflicts.records.get(&name) {
            Some(record) => Ok(Some(record.clone())),
            None => self.view.decode(Cf::Key, &key::shared(SharedKind::Conflict, &name)),
        }
    }

    pub(super) fn change_conflict(&mut self, tenant: &str, id: ConflictId, record: ConflictRow) {
        if !record.open {
            self.push_event_of(EventKind::ConflictResolved, tenant, conflict_name(id).into_bytes());
        }
        self.conflicts.records.insert(key::conflict(tenant, id.0, id.1), record);
    }

    /// Writes the conflict records that the command created or changed.
    pub(crate) fn write_conflicts(&mut self) -> ApplyResult {
        for (name, record) in std::mem::take(&mut self.conflicts.records) {
            if record.revision == self.revision {
                self.index_conflict(&name, &record, true);
            }
            self.write_unlisted(SharedKind::Conflict, &name, Some(row::encode(&record)))?;
        }
        Ok(())
    }

    fn index_conflict(&mut self, name: &[u8], record: &ConflictRow, present: bool) {
        let Some((_, position)) = key::conflict_at_end(name) else { return };
        let mut keys: Vec<_> = tasks_of(record).map(|task| index::by_conflict(task, record.revision, position)).collect();
        if keys.is_empty() {
            keys.push(index::by_conflict_age(record.wall_us, name));
        }
        for index_key in keys {
            self.write(Cf::Index, index_key, present.then(Vec::new), None);
        }
    }

    /// Deletes the conflict records of a task that retention is deleting.
    pub(crate) fn forget_conflicts_of(&mut self, id: TaskId, tenant: &str) -> ApplyResult {
        let prefix = index::by_conflict_prefix(id);
        for (index_key, _) in self.view.scan(Cf::Index, &prefix, &prefix, usize::MAX)? {
            if let Some((revision, position)) = index::conflict_at_end(&index_key) {
                self.forget_conflict(&key::conflict(tenant, revision, position))?;
            }
        }
        Ok(())
    }

    /// Deletes a conflict record unless it is still open. Does nothing if the command has already deleted the record.
    pub(crate) fn forget_conflict(&mut self, name: &[u8]) -> ApplyResult {
        let row_key = key::shared(SharedKind::Conflict, name);
        let Some(record) = self.view.decode::<ConflictRow>(Cf::Key, &row_key)? else { return Ok(()) };
        if !record.open && self.conflicts.forgotten.insert(name.to_vec()) {
            self.index_conflict(name, &record, false);
            self.write_unlisted(SharedKind::Conflict, name, None)?;
        }
        Ok(())
    }
}

/// Formats a conflict's id as it appears in the API.
pub(super) fn conflict_name((revision, position): ConflictId) -> String {
    format!("{revision}-{position}")
}
