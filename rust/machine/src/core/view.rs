//! A command's view of the rows: the store, overlaid with the changes of the current batch and command.

use std::collections::BTreeMap;

use codec::row::{self, Cf, ReadError, StateRead};
use codec::{Message, TaskId};

use crate::core::pending::Pending;

type KeyValue = (Vec<u8>, Vec<u8>);

/// The stored rows, overlaid with the batch's earlier changes and, for a multi-operation command, the command's own changes.
pub(crate) struct View<'a> {
    rows: &'a dyn StateRead,
    pending: &'a Pending,
    /// The rows that the command has written. This is `None` except in transactions, because other commands do not read their own
    /// writes through this view.
    own: Option<Box<Pending>>,
}

impl<'a> View<'a> {
    pub(crate) fn new(rows: &'a dyn StateRead, pending: &'a Pending) -> Self {
        Self { rows, pending, own: None }
    }

    /// Makes the command's subsequent writes visible to its own reads.
    pub(crate) fn read_own_writes(&mut self) {
        self.own.get_or_insert_default();
    }

    pub(super) fn reads_own_writes(&self) -> bool {
        self.own.is_some()
    }

    /// Records that the command has set or deleted a row, if it reads its own writes.
    pub(super) fn wrote(&mut self, cf: Cf, key: &[u8], value: Option<&Vec<u8>>) {
        if let Some(own) = &mut self.own {
            own.set(cf, key.to_vec(), value.cloned());
        }
    }

    /// Iterates over the sets of changes, newest first.
    fn layers(&self) -> impl Iterator<Item = &Pending> {
        self.own.as_deref().into_iter().chain([self.pending])
    }

    /// Returns a row's newest value, or `None` if the row has not changed since it was stored.
    fn changed(&self, cf: Cf, key: &[u8]) -> Option<&Option<Vec<u8>>> {
        self.own.as_ref().and_then(|own| own.get(cf, key)).or_else(|| self.pending.get(cf, key))
    }

    pub(crate) fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        match self.changed(cf, key) {
            Some(value) => Ok(value.clone()),
            None => self.rows.get(cf, key),
        }
    }

    /// Returns a row as it was before the current command.
    pub(crate) fn get_before(&self, cf: Cf, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        match self.pending.get(cf, key) {
            Some(value) => Ok(value.clone()),
            None => self.rows.get(cf, key),
        }
    }

    /// Returns up to `limit` rows whose keys have the given prefix, starting at `start`.
    pub(crate) fn scan(&self, cf: Cf, prefix: &[u8], start: &[u8], limit: usize) -> Result<Vec<KeyValue>, ReadError> {
        let mut found = BTreeMap::new();
        self.rows.scan(cf, prefix, start, &mut |key, value| {
            if self.changed(cf, key).is_none() {
                found.insert(key.to_vec(), value.to_vec());
            }
            found.len() < limit
        })?;
        found.extend(self.written(cf, prefix, start).map(|(key, value)| (key.to_vec(), value.clone())));
        Ok(found.into_iter().take(limit).collect())
    }

    /// Visits, in no particular order, all rows whose keys start with one of the ids. `ids` must be sorted.
    pub(crate) fn scan_each(&self, cf: Cf, ids: &[TaskId], visit: &mut dyn FnMut(&[u8], &[u8])) -> Result<(), ReadError> {
        self.rows.scan_each(cf, ids, &mut |key, value| {
            if self.changed(cf, key).is_none() {
                visit(key, value);
            }
        })?;
        if self.layers().any(|layer| layer.has_rows(cf)) {
            ids.iter().flat_map(|id| self.written(cf, &id.0, &id.0)).for_each(|(key, value)| visit(key, value));
        }
        Ok(())
    }

    /// Returns the rows in a key range that have been written but not yet stored.
    fn written<'s>(&'s self, cf: Cf, prefix: &[u8], start: &[u8]) -> impl Iterator<Item = (&'s [u8], &'s Vec<u8>)> + use<'s> {
        let mut changed = BTreeMap::new();
        for layer in self.layers() {
            layer.scan(cf, prefix, start, |key, value| _ = changed.entry(key).or_insert(value));
        }
        changed.into_iter().filter_map(|(key, value)| Some((key, value.as_ref()?)))
    }

    pub(crate) fn decode<M: Message + Default>(&self, cf: Cf, key: &[u8]) -> Result<Option<M>, ReadError> {
        let Some(value) = self.get(cf, key)? else { return Ok(None) };
        row::decode(&value)
            .map(Some)
            .map_err(|e| ReadError::Damaged(format!("a row in column family {} cannot be decoded: {e}", cf.name())))
    }
}
