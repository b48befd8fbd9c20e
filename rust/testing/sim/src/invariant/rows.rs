//! In-memory storage for the rows of the simulator's reference state machine.

use std::collections::BTreeMap;

use codec::row::{self, Cf, Change, ReadError, StateRead, StepRow, ValueKind, key};
use codec::{Message, TaskId};

#[derive(Clone, Default)]
pub struct Rows([BTreeMap<Vec<u8>, Vec<u8>>; Cf::ALL.len()]);

impl Rows {
    pub fn write(&mut self, changes: Vec<Change>) {
        for Change { cf, key, value } in changes {
            match value {
                Some(value) => self.0[cf as usize].insert(key, value),
                None => self.0[cf as usize].remove(&key),
            };
        }
    }

    pub fn decoded<M: Message + Default>(&self, cf: Cf, key: &[u8]) -> Option<M> {
        row::decode(self.0[cf as usize].get(key)?).ok()
    }

    /// A task's steps with their numbers, in order.
    pub fn steps(&self, task: TaskId) -> impl Iterator<Item = (u32, StepRow)> {
        self.values(task, ValueKind::Step)
            .filter_map(|(key, value)| Some((u32::from_be_bytes(*key.last_chunk()?), row::decode(value).ok()?)))
    }

    /// Returns the keys and values of the task's rows of the given kind, such as its steps or its queued signals.
    pub fn values(&self, task: TaskId, kind: ValueKind) -> impl Iterator<Item = (&Vec<u8>, &Vec<u8>)> {
        let prefix = key::value(task, kind, 0);
        self.0[Cf::Value as usize].range(prefix.clone()..).take_while(move |(key, _)| key.starts_with(&prefix))
    }

    pub fn family(&self, cf: Cf) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.0[cf as usize].iter().map(|(key, value)| (key.as_slice(), value.as_slice()))
    }
}

impl StateRead for Rows {
    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        Ok(self.0[cf as usize].get(key).cloned())
    }

    fn scan(&self, cf: Cf, prefix: &[u8], start: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), ReadError> {
        for (key, value) in self.0[cf as usize].range(start.max(prefix).to_vec()..) {
            if !key.starts_with(prefix) || !visit(key, value) {
                break;
            }
        }
        Ok(())
    }
}
