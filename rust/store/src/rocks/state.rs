//! The state store on RocksDB. It has no WAL and writes each applied batch atomically. All column families are flushed together,
//! so the rows on disk always match the applied index on disk.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use codec::TaskId;
use codec::row::{Cf, Change, ReadError, StateRead};
use parking_lot::{Mutex, RwLock};
use rocksdb::checkpoint::Checkpoint;
use rocksdb::perf::{PerfStatsLevel, set_perf_stats};
use rocksdb::statistics::Ticker;
use rocksdb::{
    ColumnFamily, DB, DBRawIterator, FlushOptions, Options, ReadOptions, SnapshotWithThreadMode, WriteBatch, WriteOptions,
};

use super::compaction_throttle::CompactionThrottle;
use super::recent_tasks::{RecentTasks, TaskWrite};
use super::unused_ids::{self, UnusedIds};
use super::{RocksOptions, files, record};
use crate::live::{LiveIndex, LiveView, is_in_memory};
use crate::{StateStore, StoreError, meta_of};

/// Maximum number of rows to step over with an iterator before seeking instead. For short distances, stepping is faster than a
/// seek.
const NEAR_ROWS: usize = 8;
/// Maximum number of deleted rows (tombstones) that one iterator step may skip. Beyond that, the step fails and `scan_each` falls
/// back to a bounded scan.
const DELETED_MAX: u64 = 64;

/// Maximum overhead per change in a write batch: a tag, the column family id and two lengths.
const RECORD_BYTES_MAX: usize = 16;

/// An open state database.
pub struct RocksState {
    pub(super) db: DB,
    path: PathBuf,
    /// Kept because RocksDB's statistics are read through the options.
    options: Options,
    status: Mutex<Status>,
    /// Serializes flushes, so that the flushed index never decreases.
    flushing: Mutex<()>,
    /// The in-memory indexes, or `None` if the database is read-only.
    live: Option<Arc<LiveIndex>>,
    /// Locked for the whole of a write, so that the filter is never rebuilt from rows that are about to change.
    unused_ids: Mutex<UnusedIds>,
    recent_tasks: RwLock<RecentTasks>,
    pub(super) throttle: Arc<CompactionThrottle>,
}

/// Hit and miss counts of RocksDB's block cache.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BlockReads {
    /// Number of blocks that were found in the cache.
    pub hits: u64,
    /// Number of blocks that were read from disk.
    pub misses: u64,
}

struct Status {
    flushed_index: u64,
    poisoned: Option<StoreError>,
}

impl RocksState {
    /// Opens a state directory. If `create` is true, a missing database is created.
    ///
    /// # Errors
    /// Returns `Damaged` if the files are corrupted or missing, and `Failed` if the disk fails.
    pub fn open(path: &Path, options: &RocksOptions, create: bool) -> Result<Self, StoreError> {
        if !create && !path.join("CURRENT").exists() {
            return Err(StoreError::damaged(path, "the state database is missing"));
        }
        let (cache, throttle) = (options.cache(), Arc::new(CompactionThrottle::default()));
        let database = options.state_database(create);
        let db = DB::open_cf_descriptors(&database, path, options.state_families(&cache, &throttle))
            .map_err(|e| record::unreadable(path, e))?;
        let mut state = Self::new(db, path, database, throttle);
        let unread = |e: ReadError| StoreError::unread(path, &e);
        let meta = meta_of(&state).map_err(unread)?;
        state.status.lock().flushed_index = meta.map_or(0, |m| m.applied_index);
        state.live = Some(Arc::new(LiveIndex::load(&state).map_err(unread)?));
        Ok(state)
    }

    /// Opens a state directory or checkpoint read-only. No file is modified, and writes and flushes fail.
    ///
    /// # Errors
    /// Returns `Damaged` if the files are corrupted or missing, and `Failed` if the disk fails.
    pub fn open_read_only(path: &Path, options: &RocksOptions) -> Result<Self, StoreError> {
        Self::read_only(path, options, options.state_database(false))
    }

    /// Works like [`Self::open_read_only`], but writes RocksDB's info log to the directory `notes`.
    pub(super) fn open_read_only_noting(path: &Path, options: &RocksOptions, notes: &Path) -> Result<Self, StoreError> {
        let mut database = options.state_database(false);
        database.set_db_log_dir(notes);
        Self::read_only(path, options, database)
    }

    fn read_only(path: &Path, options: &RocksOptions, database: Options) -> Result<Self, StoreError> {
        if !path.join("CURRENT").exists() {
            return Err(StoreError::damaged(path, "the state database is missing"));
        }
        let (cache, throttle) = (options.cache(), Arc::new(CompactionThrottle::default()));
        let families = options.state_families(&cache, &throttle);
        let db = DB::open_cf_descriptors_read_only(&database, path, families, false).map_err(|e| record::unreadable(path, e))?;
        Ok(Self::new(db, path, database, throttle))
    }

    fn new(db: DB, path: &Path, options: Options, throttle: Arc<CompactionThrottle>) -> Self {
        let status = Mutex::new(Status { flushed_index: 0, poisoned: None });
        let (flushing, unused_ids, recent_tasks) = Default::default();
        Self { db, path: path.to_owned(), options, status, flushing, live: None, unused_ids, recent_tasks, throttle }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the size in bytes of the rows that have not been flushed.
    pub fn unflushed_bytes(&self) -> u64 {
        let sizes = Cf::ALL.into_iter().map(|cf| {
            let size = self.db.property_int_value_cf(self.family(cf), rocksdb::properties::CUR_SIZE_ALL_MEM_TABLES);
            size.ok().flatten().unwrap_or(0)
        });
        sizes.sum()
    }

    /// Returns the largest number of uncompacted (level 0) tables in any column family.
    fn flushed_tables(&self) -> u64 {
        let property = rocksdb::properties::num_files_at_level(0);
        let tables = |cf| self.db.property_int_value_cf(self.family(cf), &property).ok().flatten().unwrap_or(0);
        Cf::ALL.into_iter().map(tables).max().unwrap_or(0)
    }

    /// Returns the block cache hits and misses since the database was opened.
    pub fn block_reads(&self) -> BlockReads {
        let count = |ticker| self.options.get_ticker_count(ticker);
        BlockReads { hits: count(Ticker::BlockCacheHit), misses: count(Ticker::BlockCacheMiss) }
    }

    fn family(&self, cf: Cf) -> &ColumnFamily {
        record::family(&self.db, cf.name())
    }

    fn batch_of(&self, changes: &[Change]) -> WriteBatch {
        let bytes = changes.iter().map(|change| RECORD_BYTES_MAX + change.key.len() + change.value.as_ref().map_or(0, Vec::len));
        // Allocate the whole batch up front. A growing batch would repeatedly fault in new pages and copy its contents.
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

    /// Returns an iterator that fails rather than skip many deleted rows.
    fn short_steps(&self, cf: Cf) -> DBRawIterator<'_> {
        let mut options = ReadOptions::default();
        options.set_max_skippable_internal_keys(DELETED_MAX);
        self.db.raw_iterator_cf_opt(self.family(cf), options)
    }

    /// Builds a filter for the ids from `first` on. If many stored ids follow `first`, its range ends at the last one read.
    fn unused_ids_from(&self, first: TaskId) -> UnusedIds {
        let (mut rows, mut stored) = (self.short_steps(Cf::Task), Vec::new());
        rows.seek(first.0);
        while stored.len() < unused_ids::ROWS_MAX
            && let Some(Ok(id)) = rows.key().map(TaskId::from_slice)
        {
            stored.push(id);
            rows.next();
        }
        let last = if is_past_end(&rows) { Some(TaskId([u8::MAX; 16])) } else { stored.last().copied() };
        last.map_or_else(UnusedIds::default, |last| UnusedIds::new(first, last, &stored))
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
        // By default, RocksDB counts every comparison of two keys in thread-local variables, which nothing reads.
        set_perf_stats(PerfStatsLevel::Disable);
        let batch = self.batch_of(changes);
        let mut unused_ids = self.unused_ids.lock();
        let tasks = changes.iter().filter(|change| change.cf == Cf::Task && change.value.is_some());
        tasks.filter_map(|change| TaskId::from_slice(&change.key).ok()).for_each(|id| unused_ids.mark_used(id));
        let mut options = WriteOptions::default();
        options.disable_wal(true);
        let sequence = self.db.latest_sequence_number();
        let copied = TaskWrite::copy(sequence, changes);
        self.recent_tasks.write().push(copied);
        if let Some(live) = &self.live {
            live.publish(sequence, changes.iter().map(|c| (c.cf, &*c.key, c.value.as_deref())));
        }
        self.kept("write", self.db.write_opt(batch, &options))?;
        drop(unused_ids);
        self.throttle.wrote(|| self.flushed_tables());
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
        // An idle node would otherwise keep these copies forever.
        self.recent_tasks.write().clear();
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
        self.recent_tasks.write().clear();
        failpoint::point!("store::state::checkpoint_copied");
        files::sync_tree(dir)?;
        failpoint::point!("store::state::checkpoint_after");
        Ok(())
    }

    fn view(&self) -> Box<dyn StateRead + Send + Sync + '_> {
        let live = self.live.as_ref().map(LiveIndex::view);
        Box::new(View { stored: Snapshot { state: self, snapshot: self.db.snapshot() }, live })
    }
}

impl StateRead for RocksState {
    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        let read = || self.db.get_cf(self.family(cf), key).map_err(unread);
        let (Cf::Task, Ok(id)) = (cf, TaskId::from_slice(key)) else { return read() };
        // A reader must not wait for a write. The lock is not held during the read, so a write waits only for a new filter.
        if self.unused_ids.try_lock().is_some_and(|unused_ids| unused_ids.is_unused(id)) {
            return Ok(None);
        }
        let value = read()?;
        if value.is_none()
            && let Some(mut unused_ids) = self.unused_ids.try_lock()
            && unused_ids.missed()
        {
            *unused_ids = self.unused_ids_from(id);
        }
        Ok(value)
    }

    fn scan(&self, cf: Cf, prefix: &[u8], start: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), ReadError> {
        if let Some(live) = self.live.as_ref().filter(|_| is_in_memory(cf, prefix)) {
            live.scan(prefix, start, visit);
            return Ok(());
        }
        let rows = self.db.raw_iterator_cf_opt(self.family(cf), bounded(prefix));
        visit_rows(rows, prefix, start, visit)
    }

    fn scan_each(&self, cf: Cf, ids: &[TaskId], visit: &mut dyn FnMut(&[u8], &[u8])) -> Result<(), ReadError> {
        let (mut rows, mut next) = (self.short_steps(cf), Vec::new());
        for id in ids {
            if !step_to(&mut rows, &id.0) {
                rows.seek(id.0);
            }
            if is_past_end(&rows) {
                break;
            }
            next.clear();
            next.extend_from_slice(&id.0);
            while let Some((key, value)) = rows.item().filter(|(key, _)| key.starts_with(&id.0)) {
                visit(key, value);
                // Remember the smallest key after this one, in case the scan has to resume there.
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

/// Advances the iterator to the first row at or after `key`. Returns false if that row is not within `NEAR_ROWS` steps.
fn step_to(rows: &mut DBRawIterator<'_>, key: &[u8]) -> bool {
    for _ in 0..NEAR_ROWS {
        match rows.key() {
            Some(at) if at < key => rows.next(),
            at => return at.is_some(),
        }
    }
    false
}

/// Returns whether an iterator that has been positioned has passed the last row, rather than failed.
fn is_past_end(rows: &DBRawIterator<'_>) -> bool {
    !rows.valid() && rows.status().is_ok()
}

/// A consistent point-in-time view of the rows and the in-memory indexes.
struct View<'a> {
    stored: Snapshot<'a>,
    live: Option<LiveView>,
}

/// The stored rows of a view.
struct Snapshot<'a> {
    state: &'a RocksState,
    snapshot: SnapshotWithThreadMode<'a, DB>,
}

impl StateRead for View<'_> {
    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        self.stored.get(cf, key)
    }

    fn scan(&self, cf: Cf, prefix: &[u8], start: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), ReadError> {
        match self.live.as_ref().filter(|_| is_in_memory(cf, prefix)) {
            Some(live) => live.scan((&self.stored, self.stored.snapshot.sequence_number()), prefix, start, visit),
            None => self.stored.scan(cf, prefix, start, visit),
        }
    }
}

impl StateRead for Snapshot<'_> {
    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        if let (Cf::Task, Ok(id)) = (cf, TaskId::from_slice(key))
            && let Some(value) = self.state.recent_tasks.read().get(id, self.snapshot.sequence_number())
        {
            return Ok(value.map(<[u8]>::to_vec));
        }
        self.snapshot.get_cf(self.state.family(cf), key).map_err(unread)
    }

    fn scan(&self, cf: Cf, prefix: &[u8], start: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), ReadError> {
        let rows = self.snapshot.raw_iterator_cf_opt(self.state.family(cf), bounded(prefix));
        visit_rows(rows, prefix, start, visit)
    }
}

/// Converts a RocksDB read error, distinguishing corruption from other failures.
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

/// Returns the smallest key that is greater than every key starting with `prefix`, or `None` if there is no such key.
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

    /// With compaction disabled, three flushes of one column family create three table files. `flushed_tables` must return 3,
    /// whichever column family was written.
    #[test]
    fn flushed_tables_is_the_maximum_over_all_column_families() {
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

    /// Two clients submit ascending ids, and one of them is slightly ahead. A stored id that is far ahead does not matter.
    #[test]
    fn most_new_ids_are_recognized_without_a_read() {
        let folder = tempfile::tempdir().expect("a directory");
        let state = RocksState::open(folder.path(), &RocksOptions::default(), true).expect("opened");
        let id = |time: u64| TaskId((u128::from(time) << 64 | u128::from(time.wrapping_pow(7))).to_be_bytes());
        let put = |id: TaskId| state.write(&[Change { cf: Cf::Task, key: id.to_vec(), value: Some(Vec::new()) }]);
        put(id(u64::MAX)).expect("written");
        for id in (0..20_000).flat_map(|step| [id(2 * step), id(2 * step + 101)]) {
            assert_eq!(state.get(Cf::Task, &id.0), Ok(None));
            put(id).expect("written");
        }
        let reads = state.options.get_ticker_count(Ticker::MemtableMiss);
        assert!((512..4_000).contains(&reads), "{reads} reads for 40,000 ids");
    }

    #[test]
    fn a_few_rows_in_every_column_family_do_not_fill_the_smallest_write_buffers() {
        let folder = tempfile::tempdir().expect("a directory");
        let options = RocksOptions { state_write_buffers_bytes: 1 << 20, ..RocksOptions::default() };
        let state = RocksState::open(folder.path(), &options, true).expect("opened");
        for key in [b"x", b"y", b"z"] {
            state.write(&Cf::ALL.map(|cf| Change { cf, key: key.to_vec(), value: Some(vec![0; 3_000]) })).expect("written");
        }
        let property = rocksdb::properties::NUM_ENTRIES_ACTIVE_MEM_TABLE;
        for cf in Cf::ALL {
            assert_eq!(state.db.property_int_value_cf(state.family(cf), property).expect("a property"), Some(3), "{cf:?}");
        }
    }
}
