//! Records of conflicts: one row and one event, in the command that settled the conflict.
//!
//! A record is open while one of its parties still waits for another; the command that lets that one in, or ends it, closes the
//! record. Records go when the first of their tasks is forgotten; those without a task go by their age.

use std::collections::{BTreeMap, BTreeSet};

use codec::TaskId;
use codec::row::{self, Cf, ConflictParty, ConflictRow, EventKind, ReadError, SharedKind, TaskRow, index, key};

use crate::core::apply_context::Step;
use crate::core::state_context::StateContext;

/// Where a record lies: revision and position.
type ConflictId = (u64, u32);

pub(crate) fn party(id: TaskId, row: &TaskRow) -> ConflictParty {
    ConflictParty { task_id: id.to_vec(), epoch: row.epoch, name: row.assigned_agent_id.clone() }
}

/// What a command makes of records.
#[derive(Default)]
pub(crate) struct ConflictEdits {
    /// Records that it has made.
    count: u32,
    /// Those that it made or changed, by name.
    records: BTreeMap<Vec<u8>, ConflictRow>,
    forgotten: BTreeSet<Vec<u8>>,
}

fn tasks_of(record: &ConflictRow) -> impl Iterator<Item = TaskId> + '_ {
    record.parties.iter().filter_map(|party| TaskId::from_slice(&party.task_id).ok())
}

impl StateContext<'_> {
    /// Keeps the record of a conflict; its id is made of the revision and its position in the command.
    pub(crate) fn record_conflict(&mut self, tenant: &str, record: ConflictRow) -> Step<ConflictId> {
        let record = ConflictRow { revision: self.revision, wall_us: self.wall_us, ..record };
        let id = (self.revision, self.conflicts.count);
        self.conflicts.count += 1;
        self.conflicts.records.insert(key::conflict(tenant, id.0, id.1), record);
        self.push_event_of(EventKind::ConflictFound, tenant, conflict_name(id).into_bytes());
        Ok(id)
    }

    /// A record as it stands at this point of the command.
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

    /// Writes the records that the command made or changed.
    pub(crate) fn write_conflicts(&mut self) -> Step {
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

    /// Retention forgets the task: its conflicts go with it.
    pub(crate) fn forget_conflicts_of(&mut self, id: TaskId, tenant: &str) -> Step {
        let prefix = index::by_conflict_prefix(id);
        for (index_key, _) in self.view.scan(Cf::Index, &prefix, &prefix, usize::MAX)? {
            if let Some((revision, position)) = index::conflict_at_end(&index_key) {
                self.forget_conflict(&key::conflict(tenant, revision, position))?;
            }
        }
        Ok(())
    }

    /// Deletes a record, unless a task still waits in it; the second of its tasks that goes by the same command finds none.
    pub(crate) fn forget_conflict(&mut self, name: &[u8]) -> Step {
        let row_key = key::shared(SharedKind::Conflict, name);
        let Some(record) = self.view.decode::<ConflictRow>(Cf::Key, &row_key)? else { return Ok(()) };
        if !record.open && self.conflicts.forgotten.insert(name.to_vec()) {
            self.index_conflict(name, &record, false);
            self.write_unlisted(SharedKind::Conflict, name, None)?;
        }
        Ok(())
    }
}

/// The id in the API.
pub(super) fn conflict_name((revision, position): ConflictId) -> String {
    format!("{revision}-{position}")
}
