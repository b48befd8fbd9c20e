//! An in-memory state store. Rows become durable when they are flushed. A simulated crash undoes all writes since the last flush,
//! in all column families at once.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use codec::row::{Cf, Change, ReadError, StateRead};
use parking_lot::Mutex;
use smallvec::SmallVec;

use crate::live::{LiveIndex, LiveView, is_in_memory};
use crate::{StateStore, StoreError, meta_of};

/// A row key. Keys of up to 36 bytes, which is almost all of them, are stored inline so that comparing them needs no pointer
/// lookup.
type Key = SmallVec<u8, 36>;
type Family = BTreeMap<Key, Vec<u8>>;

/// The column families, in the order of [`Cf::ALL`]. Cloning is cheap, because each family is copied on write.
#[derive(Clone, Debug, Default)]
struct Rows([Arc<Family>; Cf::ALL.len()]);

/// A node's simulated disk, which holds checkpoints by path.
#[derive(Clone, Debug, Default)]
pub struct MemoryDisk(Arc<Mutex<BTreeMap<PathBuf, Rows>>>);

/// An in-memory implementation of [`StateStore`].
#[derive(Debug)]
pub struct MemoryState {
    disk: MemoryDisk,
    now: Mutex<Now>,
    live: Arc<LiveIndex>,
}

/// A point-in-time view of the rows and the in-memory indexes.
struct View {
    rows: Rows,
    writes: u64,
    live: LiveView,
}

#[derive(Debug, Default)]
struct Now {
    rows: Rows,
    /// The previous value of each row written since the last flush, oldest first. A simulated crash restores these values.
    undo: Vec<(Cf, Key, Option<Vec<u8>>)>,
    /// Number of writes since the store was opened.
    writes: u64,
    flushed_index: u64,
    poisoned: Option<StoreError>,
    fail_next_write: bool,
}

impl MemoryDisk {
    /// Copies a directory to another disk, as a snapshot transfer does. Returns false if the directory does not exist.
    pub fn copy(&self, from: &Path, to: &MemoryDisk, at: &Path) -> bool {
        let found = self.0.lock().get(from).cloned();
        found.is_some_and(|rows| {
            to.0.lock().insert(at.to_owned(), rows);
            true
        })
    }

    pub fn remove(&self, dir: &Path) {
        self.0.lock().remove(dir);
    }
}

impl MemoryState {
    /// Creates an empty state on `disk`.
    pub fn new(disk: &MemoryDisk) -> Self {
        Self { disk: disk.clone(), now: Mutex::default(), live: Arc::default() }
    }

    /// Opens a checkpoint. Later writes do not modify the checkpoint itself.
    pub fn open(disk: &MemoryDisk, dir: &Path) -> Result<Self, StoreError> {
        let Some(rows) = disk.0.lock().get(dir).cloned() else {
            return Err(StoreError::damaged(dir, "the state database is missing"));
        };
        Self::of_rows(disk, rows)
    }

    fn of_rows(disk: &MemoryDisk, rows: Rows) -> Result<Self, StoreError> {
        let unread = |e| StoreError::unread(Path::new("memory"), &e);
        let flushed_index = meta_of(&rows).map_err(unread)?.map_or(0, |m| m.applied_index);
        let live = Arc::new(LiveIndex::load(&rows).map_err(unread)?);
        Ok(Self { disk: disk.clone(), now: Mutex::new(Now { rows, flushed_index, ..Now::default() }), live })
    }

    /// Simulates a power loss and returns the state as the next process would find it.
    pub fn crash(self) -> Result<Self, StoreError> {
        let Now { mut rows, undo, .. } = self.now.into_inner();
        for (cf, key, value) in undo.into_iter().rev() {
            rows.put(cf, key, value);
        }
        Self::of_rows(&self.disk, rows)
    }

    /// Works like [`StateStore::write`], but takes ownership of the changes to avoid copying them.
    ///
    /// # Errors
    /// Fails in the same cases as [`StateStore::write`].
    pub fn write_owned(&self, changes: Vec<Change>) -> Result<(), StoreError> {
        let mut now = self.now.lock();
        now.touch_disk()?;
        self.live.publish(now.writes, changes.iter().map(|c| (c.cf, &*c.key, c.value.as_deref())));
        now.writes += 1;
        for Change { cf, key, value } in changes {
            let key = Key::from(&key[..]);
            let before = now.rows.put(cf, key.clone(), value);
            if cf == Cf::Meta && mutant::active("applied-index-apart") {
                continue;
            }
            now.undo.push((cf, key, before));
        }
        Ok(())
    }

    /// Works like [`StateStore::view`], but the view does not borrow the store.
    pub fn owned_view(&self) -> impl StateRead + Send + Sync + use<> {
        let (live, now) = (self.live.view(), self.now.lock());
        View { rows: now.rows.clone(), writes: now.writes, live }
    }

    /// Makes the next write or flush fail. As after a real disk error, the store then rejects all later writes.
    pub fn fail_next_write(&self) {
        self.now.lock().fail_next_write = true;
    }
}

impl Rows {
    /// Sets or deletes a row and returns its previous value.
    fn put(&mut self, cf: Cf, key: Key, value: Option<Vec<u8>>) -> Option<Vec<u8>> {
        let family = Arc::make_mut(&mut self.0[cf as usize]);
        match value {
            Some(value) => family.insert(key, value),
            None => family.remove(&key),
        }
    }
}

fn scan(family: &Family, prefix: &[u8], start: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) {
    let rows = family.range::<[u8], _>((Bound::Included(start.max(prefix)), Bound::Unbounded));
    for (key, value) in rows.take_while(|(key, _)| key.starts_with(prefix)) {
        if !visit(key, value) {
            break;
        }
    }
}

impl Now {
    fn touch_disk(&mut self) -> Result<(), StoreError> {
        if let Some(failure) = &self.poisoned {
            return Err(failure.poisons());
        }
        if self.fail_next_write {
            let failure = StoreError::failed("cannot write the state", "injected failure");
            self.poisoned = Some(failure.clone());
            return Err(failure);
        }
        Ok(())
    }
}

impl StateStore for MemoryState {
    fn write(&self, changes: &[Change]) -> Result<(), StoreError> {
        self.write_owned(changes.to_vec())
    }

    fn flush(&self) -> Result<u64, StoreError> {
        let mut now = self.now.lock();
        now.touch_disk()?;
        let meta = meta_of(&now.rows).map_err(|e| StoreError::failed("cannot flush the state", e))?;
        now.flushed_index = meta.map_or(0, |m| m.applied_index);
        now.undo.clear();
        Ok(now.flushed_index)
    }

    fn flushed_index(&self) -> u64 {
        self.now.lock().flushed_index
    }

    fn checkpoint(&self, dir: &Path) -> Result<(), StoreError> {
        let mut now = self.now.lock();
        now.touch_disk()?;
        let mut directories = self.disk.0.lock();
        if directories.contains_key(dir) {
            let failure = StoreError::failed("cannot copy the state", format!("{} already exists", dir.display()));
            return Err(failure);
        }
        directories.insert(dir.to_owned(), now.rows.clone());
        drop(directories);
        // Creating a checkpoint also flushes the rows, as it does in RocksDB. The log can then be truncated up to the
        // checkpoint's index.
        let meta = meta_of(&now.rows).map_err(|e| StoreError::failed("cannot copy the state", e))?;
        now.flushed_index = meta.map_or(0, |m| m.applied_index);
        now.undo.clear();
        Ok(())
    }

    fn view(&self) -> Box<dyn StateRead + Send + Sync + '_> {
        Box::new(self.owned_view())
    }
}

impl StateRead for View {
    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        self.rows.get(cf, key)
    }

    fn scan(&self, cf: Cf, prefix: &[u8], start: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), ReadError> {
        match is_in_memory(cf, prefix) {
            true => self.live.scan((&self.rows, self.writes), prefix, start, visit),
            false => self.rows.scan(cf, prefix, start, visit),
        }
    }
}

impl StateRead for MemoryState {
    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        self.now.lock().rows.get(cf, key)
    }

    fn scan(&self, cf: Cf, prefix: &[u8], start: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), ReadError> {
        if is_in_memory(cf, prefix) {
            self.live.scan(prefix, start, visit);
            return Ok(());
        }
        // Release the lock before visiting, because the visitor may read from this store.
        let family = self.now.lock().rows.0[cf as usize].clone();
        scan(&family, prefix, start, visit);
        Ok(())
    }
}

impl StateRead for Rows {
    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        Ok(self.0[cf as usize].get(key).cloned())
    }

    fn scan(&self, cf: Cf, prefix: &[u8], start: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), ReadError> {
        scan(&self.0[cf as usize], prefix, start, visit);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(state: &MemoryState, key: &str, value: Option<&str>) {
        let value = value.map(|v| v.as_bytes().to_vec());
        state.write(&[Change { cf: Cf::Key, key: key.as_bytes().to_vec(), value }]).expect("the write should succeed");
    }

    fn rows(state: &MemoryState) -> String {
        let mut found = String::new();
        let mut visit = |key: &[u8], value: &[u8]| {
            found += &format!("{}={} ", String::from_utf8_lossy(key), String::from_utf8_lossy(value));
            true
        };
        state.scan(Cf::Key, &[], &[], &mut visit).expect("the scan should succeed");
        found
    }

    #[test]
    fn a_crash_restores_the_flushed_rows() {
        let state = MemoryState::new(&MemoryDisk::default());
        put(&state, "a", Some("1"));
        put(&state, "b", Some("1"));
        state.flush().expect("the flush should succeed");
        let since = [("a", Some("2")), ("a", None), ("a", Some("3")), ("b", None), ("c", Some("1")), ("d", None)];
        since.iter().for_each(|(key, value)| put(&state, key, *value));
        assert_eq!(rows(&state), "a=3 c=1 ");
        let state = state.crash().expect("the rows should be readable");
        assert_eq!(rows(&state), "a=1 b=1 ");
        put(&state, "b", Some("2"));
        assert_eq!(
            rows(&state.crash().expect("the rows should be readable")),
            "a=1 b=1 ",
            "a second crash must restore the same rows"
        );
    }
}
