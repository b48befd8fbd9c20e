//! Reads and writes the entries of the index from a task's digest to its leader or source.

use std::collections::BTreeMap;

use codec::TaskId;
use codec::row::{self, Cf, ReuseRow, SourceState, TaskRow, key, row_hash};

use crate::core::apply_context::ApplyResult;
use crate::core::state_context::StateContext;

/// The entries that a command has written, by their keys. `None` marks a deleted one.
pub(crate) type EntryEdits = BTreeMap<Vec<u8>, Option<ReuseRow>>;

pub(crate) type Entry = (TaskId, SourceState);

fn key_of(task: &TaskRow) -> Option<Vec<u8>> {
    task.own_reuse().filter(|reuse| !reuse.digest.is_empty()).map(|reuse| key::reuse(&task.tenant, &reuse.digest))
}

impl StateContext<'_> {
    /// Returns the entry for the task's digest.
    pub(crate) fn reuse_entry(&self, task: &TaskRow) -> ApplyResult<Option<Entry>> {
        let Some(key) = key_of(task) else { return Ok(None) };
        Ok(self.entry_row(&key)?.map(|entry| (TaskId::from_slice(&entry.task_id).unwrap_or_default(), entry.state())))
    }

    pub(super) fn set_reuse_entry(&mut self, task: &TaskRow, entry: Option<Entry>) -> ApplyResult {
        let Some(key) = key_of(task) else { return Ok(()) };
        let old = self.entry_row(&key)?.map(|before| row_hash(Cf::Key, &key, &row::encode(&before)));
        let entry = entry.map(|(id, state)| ReuseRow { task_id: id.to_vec(), state: state.into() });
        self.write(Cf::Key, key.clone(), entry.as_ref().map(row::encode), old);
        self.reuse_entries.insert(key, entry);
        Ok(())
    }

    /// Removes the entry for the task's digest if it names this task, and returns the state that it had.
    pub(crate) fn remove_reuse_entry(&mut self, id: TaskId, task: &TaskRow) -> ApplyResult<Option<SourceState>> {
        let Some((_, state)) = self.reuse_entry(task)?.filter(|(named, _)| *named == id) else { return Ok(None) };
        self.set_reuse_entry(task, None)?;
        Ok(Some(state))
    }

    /// Removes the entry that offers this task's result, which names the task or its source. Returns the task that it named.
    pub(crate) fn evict_source_of(&mut self, id: TaskId, task: &TaskRow) -> ApplyResult<Option<TaskId>> {
        let source = task.hit().and_then(|hit| TaskId::from_slice(&hit.reused_from).ok()).unwrap_or(id);
        if self.reuse_entry(task)? != Some((source, SourceState::Completed)) {
            return Ok(None);
        }
        self.set_reuse_entry(task, None)?;
        Ok(Some(source))
    }

    fn entry_row(&self, key: &[u8]) -> ApplyResult<Option<ReuseRow>> {
        Ok(self.reuse_entries.get(key).map_or_else(|| self.view.decode(Cf::Key, key), |entry| Ok(entry.clone()))?)
    }
}
