//! The state database: no WAL, one write batch an apply, and flushes that take all column families
//! together, so that rows and their applied index never part.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use codec::TaskId;
use codec::row::{Cf, Change, ReadError, StateRead};
use parking_lot::Mutex;
use rocksdb::checkpoint::Checkpoint;
use rocksdb::statistics::Ticker;
use rocksdb::{
    ColumnFamily, DB, DBRawIterator, FlushOptions, Options, ReadOptions, SnapshotWithThreadMode, WriteBatch, WriteOptions,
};

use super::agent_index::{AgentIndex, INDEXES, is_agent_index};
use super::compaction_throttle::CompactionThrottle;
use super::{RocksOptions, files, record};
use crate::{StateStore, StoreError, meta_of};

/// So many steps from row to row cost less than to look for one.
const NEAR_ROWS: usize = 8;
/// A step passes over at most so many deleted rows.
const DELETED_MAX: u64 = 64;

/// What a batch holds of a change besides its key and value: a tag, the column family and two lengths.
const RECORD_BYTES_MAX: usize = 16;

/// One open state directory.
pub struct RocksState {
    pub(super) db: DB,
    path: PathBuf,
    /// Holds the statistics.
    options: Options,
    status: Mutex<Status>,
    /// One flush at a time, so that the flushed index never goes back.
    flushing: Mutex<()>,
    /// Unless the directory is read only.
    agent_index: Option<AgentIndex>,
    pub(super) throttle: Arc<CompactionThrottle>,
}

/// How often a read needed a block of a table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BlockReads {
    /// It was in the cache.
    pub hits: u64,
    /// It had to come from disk.
    pub misses: u64,
}

struct Status {
    flushed_index: u64,
    poisoned: Option<StoreError>,
}

impl RocksState {
    /// Opens a state directory, or makes one if `create`.
    ///
    /// # Errors
    /// `Damaged` if it cannot be read, `Failed` if the disk fails.
    pub fn open(path: &Path, options: &RocksOptions, create: bool) -> Result<Self, StoreError> {
        if !create && !path.join("CURRENT").exists() {
            return Err(StoreError::damaged(path, "the state database is not there"));
        }
        let (cache, throttle) = (options.cache(), Arc::new(CompactionThrottle::default()));
        let database = options.state_database(create);
        let db = DB::open_cf_descriptors(&database, path, options.state_families(&cache, &throttle))
            .map_err(|e| record::unreadable(path, e))?;
        let status = Mutex::new(Status { flushed_index: 0, poisoned: None });
        let mut state =
            Self { db, path: path.to_owned(), options: database, status, flushing: Mutex::new(()), agent_index: None, throttle };
        let unread = |e: ReadError| StoreError::unread(path, &e);
        let meta = meta_of(&state).map_err(unread)?;
        state.status.lock().flushed_index = meta.map_or(0, |m| m.applied_index);
        let mut agent_index = BTreeMap::new();
        let keep = &mut |key: &[u8], value: &[u8]| agent_index.insert(key.to_vec(), value.to_vec()).is_none();
        for name in INDEXES {
            state.scan(Cf::Index, &[name], &[], keep).map_err(unread)?;
        }
        state.agent_index = Some(AgentIndex::new(agent_index));
        Ok(state)
    }

    /// Opens a state directory, or a copy of one, to be read only: no file in it changes. Writes and
    /// flushes fail.
    ///
    /// # Errors
    /// `Damaged` if it cannot be read, `Failed` if the disk fails.
    pub fn open_read_only(path: &Path, options: &RocksOptions) -> Result<Self, StoreError> {
        Self::read_only(path, options, options.state_database(false))
    }

    /// The same, with RocksDB's notes about it in another directory.
    pub(super) fn open_read_only_noting(path: &Path, options: &RocksOptions, notes: &Path) -> Result<Self, StoreError> {
        let mut database = options.state_database(false);
        database.set_db_log_dir(notes);
        Self::read_only(path, options, database)
    }

    fn read_only(path: &Path, options: &RocksOptions, database: Options) -> Result<Self, StoreError> {
        if !path.join("CURRENT").exists() {
            return Err(StoreError::damaged(path, "the state database is not there"));
        }
        let (cache, throttle) = (options.cache(), Arc::new(CompactionThrottle::default()));
        let families = options.state_families(&cache, &throttle);
        let db = DB::open_cf_descriptors_read_only(&database, path, families, false).map_err(|e| record::unreadable(path, e))?;
        let status = Mutex::new(Status { flushed_index: 0, poisoned: None });
        Ok(Self { db, path: path.to_owned(), options: database, status, flushing: Mutex::new(()), agent_index: None, throttle })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Bytes of unflushed rows.
    pub fn unflushed_bytes(&self) -> u64 {
        let sizes = Cf::ALL.into_iter().map(|cf| {
            let size = self.db.property_int_value_cf(self.family(cf), rocksdb::properties::CUR_SIZE_ALL_MEM_TABLES);
            size.ok().flatten().unwrap_or(0)
        });
        sizes.sum()
    }

    /// Those that have not been merged, of the column family that has most of them.
    fn flushed_tables(&self) -> u64 {
        let property = rocksdb::properties::num_files_at_level(0);
        let tables = |cf| self.db.property_int_value_cf(self.family(cf), &property).ok().flatten().unwrap_or(0);
        Cf::ALL.into_iter().map(tables).max().unwrap_or(0)
    }

    /// Reads since the database was opened.
    pub fn block_reads(&self) -> BlockReads {
        let count = |ticker| self.options.get_ticker_count(ticker);
        BlockReads { hits: count(Ticker::BlockCacheHit), misses: count(Ticker::BlockCacheMiss) }
    }

    fn family(&self, cf: Cf) -> &ColumnFamily {
        record::family(&self.db, cf.name())
    }

    fn batch_of(&self, changes: &[Change]) -> WriteBatch {
        let bytes = changes.iter().map(|change| RECORD_BYTES_MAX + change.key.len() + change.value.as_ref().map_or(0, Vec::len));
        // All of its memory at once: one that grows touches new pages, and copies what it has, again and again.
        let mut batch = WriteBatch::with_capacity_bytes(bytes.sum());
        for of_family in changes.chunk_by(|one, next| one.cf == next.cf) {
            let family = self.family(of_family[0].cf);
            for Change { key, value, .. } in of_family {
                match value {
                    Some(value) => batch.put_cf(family, key, value),
                    None => batch.delete_cf(family, key),
                }
            }
        }
        batch
    }

    fn usable(&self) -> Result<(), StoreError> {
        match &self.status.lock().poisoned {
            None => Ok(()),
            Some(failure) => Err(failure.poisons()),
        }
    }

    fn kept<T>(&self, what: &str, result: Result<T, rocksdb::Error>) -> Result<T, StoreError> {
        result.map_err(|error| {
            let failure = record::unwritten(format!("cannot {what} the state {}", self.path.display()), &error);
            self.status.lock().poisoned.get_or_insert_with(|| failure.clone());
            failure
        })
    }
}

impl StateStore for RocksState {
    fn write(&self, changes: &[Change]) -> Result<(), StoreError> {
        self.usable()?;
        failpoint::point!("store::state::write_before", |reason: String| Err(StoreError::failed(
            "cannot write the state",
            reason
        )));
        let batch = self.batch_of(changes);
        let mut options = WriteOptions::default();
        options.disable_wal(true);
        let deleted = self.agent_index.as_ref().and_then(|agent_index| agent_index.begin(changes));
        self.kept("write", self.db.write_opt(batch, &options))?;
        self.throttle.wrote(|| self.flushed_tables());
        if let (Some(agent_index), Some(deleted)) = (&self.agent_index, deleted) {
            agent_index.end(deleted);
        }
        failpoint::point!("store::state::write_after");
        Ok(())
    }

    fn flush(&self) -> Result<u64, StoreError> {
        let _one_at_a_time = self.flushing.lock();
        self.usable()?;
        let meta = meta_of(self).map_err(|e| StoreError::unread(&self.path, &e))?;
        let applied_index = meta.map_or(0, |m| m.applied_index);
        failpoint::point!("store::state::flush_before", |reason: String| Err(StoreError::failed(
            "cannot flush the state",
            reason
        )));
        let mut options = FlushOptions::default();
        options.set_wait(true);
        let families: Vec<&ColumnFamily> = Cf::ALL.into_iter().map(|cf| self.family(cf)).collect();
        self.kept("flush", self.db.flush_cfs_opt(&families, &options))?;
        failpoint::point!("store::state::flush_after");
        self.status.lock().flushed_index = applied_index;
        Ok(applied_index)
    }

    fn flushed_index(&self) -> u64 {
        self.status.lock().flushed_index
    }

    fn checkpoint(&self, dir: &Path) -> Result<(), StoreError> {
        self.usable()?;
        if let Some(parent) = dir.parent() {
            files::make_directory(parent)?;
        }
        failpoint::point!("store::state::checkpoint_before", |reason: String| Err(StoreError::failed(
            "cannot copy the state",
            reason
        )));
        let made = Checkpoint::new(&self.db).and_then(|checkpoint| checkpoint.create_checkpoint(dir));
        self.kept("copy", made)?;
        failpoint::point!("store::state::checkpoint_copied");
        files::sync_tree(dir)?;
        failpoint::point!("store::state::checkpoint_after");
        Ok(())
    }

    fn view(&self) -> Box<dyn StateRead + Send + Sync + '_> {
        let ended = self.agent_index.as_ref().map_or(0, AgentIndex::ended);
        Box::new(View { state: self, snapshot: self.db.snapshot(), ended })
    }
}

impl StateRead for RocksState {
    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        self.db.get_cf(self.family(cf), key).map_err(unread)
    }

    fn scan(&self, cf: Cf, prefix: &[u8], start: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), ReadError> {
        if let Some(agent_index) = self.agent_index.as_ref().filter(|_| is_agent_index(cf, prefix)) {
            agent_index.scan(prefix, start, visit);
            return Ok(());
        }
        let rows = self.db.raw_iterator_cf_opt(self.family(cf), bounded(prefix));
        visit_rows(rows, prefix, start, visit)
    }

    fn scan_each(&self, cf: Cf, ids: &[TaskId], visit: &mut dyn FnMut(&[u8], &[u8])) -> Result<(), ReadError> {
        let mut options = ReadOptions::default();
        options.set_max_skippable_internal_keys(DELETED_MAX);
        let mut rows = self.db.raw_iterator_cf_opt(self.family(cf), options);
        for id in ids {
            if !step_to(&mut rows, &id.0) {
                rows.seek(id.0);
            }
            let mut next = id.to_vec();
            while let Some((key, value)) = rows.item().filter(|(key, _)| key.starts_with(&id.0)) {
                visit(key, value);
                // The first key behind this one.
                next.clear();
                next.extend_from_slice(key);
                next.push(0);
                rows.next();
            }
            if rows.status().is_err() {
                let all = &mut |key: &[u8], value: &[u8]| {
                    visit(key, value);
                    true
                };
                self.scan(cf, &id.0, &next, all)?;
            }
        }
        Ok(())
    }
}

/// Goes on to the first row from `key` on if that is near.
fn step_to(rows: &mut DBRawIterator<'_>, key: &[u8]) -> bool {
    for _ in 0..NEAR_ROWS {
        match rows.key() {
            Some(at) if at < key => rows.next(),
            at => return at.is_some(),
        }
    }
    false
}

/// The rows of one moment.
struct View<'a> {
    state: &'a RocksState,
    snapshot: SnapshotWithThreadMode<'a, DB>,
    /// See [`AgentIndex::ended`].
    ended: u64,
}

impl StateRead for View<'_> {
    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        self.snapshot.get_cf(self.state.family(cf), key).map_err(unread)
    }

    fn scan(&self, cf: Cf, prefix: &[u8], start: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), ReadError> {
        if let Some(agent_index) = self.state.agent_index.as_ref().filter(|_| is_agent_index(cf, prefix))
            && agent_index.scan_at(self.ended, |key| self.get(cf, key), (prefix, start), visit)?
        {
            return Ok(());
        }
        let rows = self.snapshot.raw_iterator_cf_opt(self.state.family(cf), bounded(prefix));
        visit_rows(rows, prefix, start, visit)
    }
}

/// What a failed read means for the rows.
fn unread(error: rocksdb::Error) -> ReadError {
    if record::is_damage(&error) { ReadError::Damaged(error.to_string()) } else { ReadError::Unanswered(error.to_string()) }
}

fn bounded(prefix: &[u8]) -> ReadOptions {
    let mut options = ReadOptions::default();
    if let Some(end) = end_of(prefix) {
        options.set_iterate_upper_bound(end);
    }
    options
}

/// The first key after all keys that begin with `prefix`; `None` if there is none.
fn end_of(prefix: &[u8]) -> Option<Vec<u8>> {
    let length = prefix.iter().rposition(|byte| *byte != u8::MAX)? + 1;
    let mut end = prefix[..length].to_vec();
    end[length - 1] += 1;
    Some(end)
}

fn visit_rows(
    mut rows: DBRawIterator<'_>,
    prefix: &[u8],
    start: &[u8],
    visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
) -> Result<(), ReadError> {
    rows.seek(start.max(prefix));
    while let Some((key, value)) = rows.item() {
        if !key.starts_with(prefix) || !visit(key, value) {
            return Ok(());
        }
        rows.next();
    }
    rows.status().map_err(unread)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Three flushes with rows of one family alone, which is not merged → three, whichever family it is.
    #[test]
    fn the_family_with_most_flushed_tables_counts() {
        for cf in [Cf::Event, Cf::Index] {
            let folder = tempfile::tempdir().expect("a directory");
            let state = RocksState::open(folder.path(), &RocksOptions::default(), true).expect("opened");
            state.db.set_options_cf(state.family(cf), &[("disable_auto_compactions", "true")]).expect("an option");
            for _ in 0..3 {
                state.write(&[Change { cf, key: b"k".to_vec(), value: Some(b"v".to_vec()) }]).expect("written");
                state.flush().expect("flushed");
            }
            assert_eq!(state.flushed_tables(), 3, "{cf:?}");
        }
    }
}
