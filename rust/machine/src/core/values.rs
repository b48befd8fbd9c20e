//! Reads and writes the rows that hold a task's steps and other data, for commands that must see their own earlier writes.
//!
//! Once a row has been written through these functions, the rest of the command must also read it through them.

use std::collections::BTreeMap;

use codec::row::{self, Cf, ReadError, TaskRow, ValueKind, key, row_hash};
use codec::{Message, TaskId};

use crate::core::apply_context::ApplyResult;
use crate::core::state_context::StateContext;

/// Size up to which a payload or result is stored inside the task's row. Changing it requires a new machine version.
const SMALL_VALUE_BYTES_MAX: usize = 128;

/// The rows of task data (steps, signals and so on) that the command has written, by key. `None` marks a deleted row.
pub(crate) type ValueEdits = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

pub(crate) fn decoded<M: Message + Default>(value: &[u8]) -> Result<M, ReadError> {
    row::decode(value).map_err(|error| ReadError::Damaged(format!("a row of a task's journal cannot be decoded: {error}")))
}

impl StateContext<'_> {
    /// Returns whether a payload or result is stored inside the task's row. One that refers to a blob never is, because references
    /// are counted from value rows.
    pub(crate) fn is_small_value(&self, value: &[u8]) -> bool {
        (1..=SMALL_VALUE_BYTES_MAX).contains(&value.len()) && self.machine.writes_groups() && !codec::blob::may_refer(value)
    }

    /// Stores the payload of a new task.
    pub(crate) fn add_payload(&mut self, id: TaskId, row: &mut TaskRow, payload: &[u8]) {
        self.add_value(id, ValueKind::Payload, &mut row.payload, payload);
    }

    /// Stores the result of a task that has none.
    pub(crate) fn add_result(&mut self, id: TaskId, row: &mut TaskRow, result: &[u8]) {
        row.result_bytes = result.len() as u64;
        self.add_value(id, ValueKind::Result, &mut row.result, result);
    }

    fn add_value(&mut self, id: TaskId, kind: ValueKind, small: &mut Vec<u8>, value: &[u8]) {
        if self.is_small_value(value) {
            *small = value.to_vec();
        } else if !value.is_empty() {
            self.write(Cf::Value, key::value(id, kind, 0), Some(value.to_vec()), None);
        }
    }

    /// Returns the payload of the task `id`, whose row is `row`.
    pub(crate) fn payload_of(&self, id: TaskId, row: &TaskRow) -> Result<Option<Vec<u8>>, ReadError> {
        match row.small_value(ValueKind::Payload) {
            Some(payload) => Ok(Some(payload.to_vec())),
            None => self.view.get(Cf::Value, &key::value(id, ValueKind::Payload, 0)),
        }
    }

    pub(crate) fn read_value(&self, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        self.values.get(key).map_or_else(|| self.view.get(Cf::Value, key), |value| Ok(value.clone()))
    }

    /// Returns all value rows whose keys start with `prefix`, including changes made by the current command.
    pub(crate) fn scan_values(&self, prefix: &[u8]) -> Result<BTreeMap<Vec<u8>, Vec<u8>>, ReadError> {
        let mut found: BTreeMap<_, _> = self.view.scan(Cf::Value, prefix, prefix, usize::MAX)?.into_iter().collect();
        for (key, value) in self.values.range(prefix.to_vec()..).take_while(|(key, _)| key.starts_with(prefix)) {
            match value {
                Some(value) => found.insert(key.clone(), value.clone()),
                None => found.remove(key),
            };
        }
        Ok(found)
    }

    /// Sets or deletes a value row. `before` must be the row's current value, including changes made by this command.
    pub(crate) fn write_value(&mut self, key: Vec<u8>, before: Option<&[u8]>, value: Option<Vec<u8>>) {
        let old = before.map(|before| row_hash(Cf::Value, &key, before));
        self.values.insert(key.clone(), value.clone());
        self.write(Cf::Value, key, value, old);
    }

    /// Sets or deletes a row whose current value the caller does not know.
    pub(crate) fn set_value(&mut self, key: Vec<u8>, value: Option<Vec<u8>>) -> ApplyResult {
        let before = self.read_value(&key)?;
        if before != value {
            self.write_value(key, before.as_deref(), value);
        }
        Ok(())
    }
}
