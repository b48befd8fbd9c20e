//! The rows that a command sees: those of the store, with what the batch and the command itself have changed on top.

use std::collections::BTreeMap;

use codec::row::{self, Cf, ReadError, StateRead, index};
use codec::{Message, TaskId};

type KeyValue = (Vec<u8>, Vec<u8>);

/// Changes of the batch's earlier commands, by column family.
pub(super) type Pending = [BTreeMap<Vec<u8>, Option<Vec<u8>>>; Cf::ALL.len()];

/// Stored rows with the batch's earlier changes on top, and the command's own on top of those if it has several steps.
pub(crate) struct View<'a> {
    rows: &'a dyn StateRead,
    pending: &'a Pending,
    /// What the command has written so far. `None` for most: a command of one step reads nothing that it wrote.
    own: Option<Box<Pending>>,
}

impl<'a> View<'a> {
    pub(super) fn new(rows: &'a dyn StateRead, pending: &'a Pending) -> Self {
        Self { rows, pending, own: None }
    }

    /// From now on the command reads what it writes.
    pub(crate) fn read_own_writes(&mut self) {
        self.own.get_or_insert_default();
    }

    pub(super) fn reads_own_writes(&self) -> bool {
        self.own.is_some()
    }

    /// The command has set or deleted a row.
    pub(super) fn wrote(&mut self, cf: Cf, key: &[u8], value: Option<&Vec<u8>>) {
        if let Some(own) = &mut self.own {
            own[cf as usize].insert(key.to_vec(), value.cloned());
        }
    }

    fn changes(&self, cf: Cf) -> impl Iterator<Item = &BTreeMap<Vec<u8>, Option<Vec<u8>>>> {
        self.own.iter().map(move |own| &own[cf as usize]).chain(std::iter::once(&self.pending[cf as usize]))
    }

    pub(crate) fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        match self.changes(cf).find_map(|changes| changes.get(key)) {
            Some(value) => Ok(value.clone()),
            None => self.rows.get(cf, key),
        }
    }

    /// What was there before the command.
    pub(crate) fn get_before(&self, cf: Cf, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        match self.pending[cf as usize].get(key) {
            Some(value) => Ok(value.clone()),
            None => self.rows.get(cf, key),
        }
    }

    /// The first `limit` rows from `start` on whose key begins with `prefix`.
    pub(crate) fn scan(&self, cf: Cf, prefix: &[u8], start: &[u8], limit: usize) -> Result<Vec<KeyValue>, ReadError> {
        assert!(cf != Cf::Index || !index::is_for_lists(prefix), "a batch keeps these rows where no command finds them");
        let mut found = BTreeMap::new();
        self.rows.scan(cf, prefix, start, &mut |key, value| {
            if !self.changes(cf).any(|changes| changes.contains_key(key)) {
                found.insert(key.to_vec(), value.to_vec());
            }
            found.len() < limit
        })?;
        found.extend(self.written(cf, prefix, start).map(|(key, value)| (key.clone(), value.clone())));
        Ok(found.into_iter().take(limit).collect())
    }

    /// Visits all rows whose keys begin with one of the ids, which are in order; in no order.
    pub(crate) fn scan_each(&self, cf: Cf, ids: &[TaskId], visit: &mut dyn FnMut(&[u8], &[u8])) -> Result<(), ReadError> {
        self.rows.scan_each(cf, ids, &mut |key, value| {
            if !self.changes(cf).any(|changes| changes.contains_key(key)) {
                visit(key, value);
            }
        })?;
        ids.iter().flat_map(|id| self.written(cf, &id.0, &id.0)).for_each(|(key, value)| visit(key, value));
        Ok(())
    }

    /// The rows among the changes.
    fn written<'s>(&'s self, cf: Cf, prefix: &[u8], start: &[u8]) -> impl Iterator<Item = (&'s Vec<u8>, &'s Vec<u8>)> + use<'s> {
        let from = start.max(prefix).to_vec();
        let mut changed = BTreeMap::new();
        for changes in self.changes(cf) {
            for (key, value) in changes.range(from.clone()..).take_while(|(key, _)| key.starts_with(prefix)) {
                changed.entry(key).or_insert(value);
            }
        }
        changed.into_iter().filter_map(|(key, value)| Some((key, value.as_ref()?)))
    }

    pub(crate) fn decode<M: Message + Default>(&self, cf: Cf, key: &[u8]) -> Result<Option<M>, ReadError> {
        let Some(value) = self.get(cf, key)? else { return Ok(None) };
        row::decode(&value).map(Some).map_err(|e| ReadError::Damaged(format!("a row of {} cannot be decoded: {e}", cf.name())))
    }
}
