//! Periodically compacts the small tables of the state.
//!
//! Most keys (ids and revisions) only increase, so the tables of two flushes do not overlap. RocksDB moves such tables down its
//! levels without merging them, so every flush would permanently add a table to each column family. With ten thousand tables, a
//! directory is slow to open, copy and send, however little data it holds.

use rocksdb::{BottommostLevelCompaction, CompactOptions, LiveFile};

use super::state::RocksState;
use crate::StoreError;

/// Tables below this size count as small.
const SMALL_BYTES: usize = 1 << 20;
/// Minimum number of adjacent small table files that are merged in one compaction. Each merge makes a table about 32 times
/// larger, so data is rewritten only a few times before its table exceeds 1 MiB.
const ROW_TABLES: usize = 32;

impl RocksState {
    /// Compacts each run of at least 32 adjacent tables below 1 MiB, and returns the number of tables compacted. Call this after
    /// a flush. Reads and writes can continue while it runs.
    ///
    /// # Errors
    /// Returns `Failed` if the tables cannot be listed. A failed compaction is reported by the next write.
    pub fn merge_small_tables(&self) -> Result<usize, StoreError> {
        let mut tables = self.db.live_files().map_err(|e| StoreError::failed("cannot list the tables of the state", e))?;
        // Skip level 0, which holds the freshly flushed tables. RocksDB compacts it by itself.
        tables.retain(|table| table.level > 0);
        tables.sort_by(|a, b| (&a.column_family_name, &a.start_key).cmp(&(&b.column_family_name, &b.start_key)));
        let together = |a: &LiveFile, b: &LiveFile| a.column_family_name == b.column_family_name && small(a) == small(b);
        let mut merged = 0;
        for row in tables.chunk_by(together).filter(|row| small(&row[0]) && row.len() >= ROW_TABLES) {
            self.merge(row);
            merged += row.len();
        }
        Ok(merged)
    }

    fn merge(&self, row: &[LiveFile]) {
        let (Some(first), Some(last)) = (row.first(), row.last()) else { return };
        let Some(family) = self.db.cf_handle(&first.column_family_name) else { return };
        let mut options = CompactOptions::default();
        options.set_exclusive_manual_compaction(false);
        options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
        let (from, to) = (first.start_key.as_deref(), last.end_key.as_deref());
        self.throttle.without_rest(|| self.db.compact_range_cf_opt(family, from, to, &options));
    }
}

fn small(table: &LiveFile) -> bool {
    table.size < SMALL_BYTES
}
