//! Throttles RocksDB's compaction of the state, so that it does not take CPU time away from requests.
//!
//! A compaction of the state rewrites many rows. It starts on all nodes at about the same time, because they apply the
//! same entries. Unthrottled, it would use half of a small machine's CPU for seconds and delay every response.
//!
//! The compaction therefore sleeps after each batch of rows, for several times as long as the batch took. On a busy machine a
//! batch takes longer, so the sleep is longer too. Throttling is suspended while too many table files are waiting for compaction.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use rocksdb::compaction_filter::Decision;

/// Number of rows to compact between two sleeps. This takes a few milliseconds.
const ROWS: u32 = 2_048;
/// After each batch of rows, a compaction sleeps for this many times as long as the batch took.
const RESTS: u32 = 4;
/// Upper limit on the measured duration of one batch of compaction work. A longer measurement includes idle time since the
/// previous compaction, and must not cause a long sleep.
const WORKED_MAX: Duration = Duration::from_millis(10);
/// Throttling stops when more flushed tables than this are waiting for compaction. RocksDB starts compacting at 4 tables and
/// slows down writes at 20.
const TABLES_MAX: u64 = 8;
/// The number of table files waiting for compaction is checked once per this many writes.
const LOOK_EVERY: u64 = 64;

thread_local! {
    /// Number of rows that this thread has compacted since its last sleep, and the time when that sleep ended.
    static STRETCH: Cell<(u32, Instant)> = Cell::new((0, Instant::now()));
}

/// The compaction throttle of one state database.
#[derive(Default)]
pub(super) struct CompactionThrottle {
    /// Whether too many flushed tables are waiting for compaction.
    behind: AtomicBool,
    /// Whether a manual compaction is running.
    asked: AtomicBool,
    writes: AtomicU64,
}

impl CompactionThrottle {
    /// Records a write. `tables` returns the number of flushed tables that are waiting for compaction.
    pub(super) fn wrote(&self, tables: impl FnOnce() -> u64) {
        if self.writes.fetch_add(1, Ordering::Relaxed).is_multiple_of(LOOK_EVERY) {
            self.behind.store(tables() > TABLES_MAX, Ordering::Relaxed);
        }
    }

    /// Runs `merge` with throttling disabled. Only one thread may call this at a time.
    pub(super) fn without_rest(&self, merge: impl FnOnce()) {
        self.asked.store(true, Ordering::Relaxed);
        merge();
        self.asked.store(false, Ordering::Relaxed);
    }

    fn rest_after(&self, worked: Duration) -> Duration {
        let hurries = self.behind.load(Ordering::Relaxed) || self.asked.load(Ordering::Relaxed);
        if hurries { Duration::ZERO } else { worked.min(WORKED_MAX) * RESTS }
    }

    /// Returns a compaction filter that keeps every row and sleeps between batches of rows.
    pub(super) fn filter(self: &Arc<Self>) -> impl Fn(u32, &[u8], &[u8]) -> Decision + Send + use<> {
        let throttle = self.clone();
        move |_, _, _| {
            let (rows, began) = STRETCH.get();
            if rows < ROWS {
                STRETCH.set((rows + 1, began));
            } else {
                std::thread::sleep(throttle.rest_after(began.elapsed()));
                STRETCH.set((0, Instant::now()));
            }
            Decision::Keep
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compaction_is_throttled_unless_it_is_behind_or_manual() {
        let (throttle, worked) = (CompactionThrottle::default(), Duration::from_millis(3));
        assert_eq!(throttle.rest_after(worked), 4 * worked);
        assert_eq!(throttle.rest_after(Duration::from_secs(60)), 4 * WORKED_MAX, "idle time must not count as work");
        throttle.without_rest(|| assert_eq!(throttle.rest_after(worked), Duration::ZERO));
        assert_eq!(throttle.rest_after(worked), 4 * worked);
        throttle.wrote(|| TABLES_MAX + 1);
        assert_eq!(throttle.rest_after(worked), Duration::ZERO);
        (1..LOOK_EVERY).for_each(|_| throttle.wrote(|| unreachable!("the tables must not be counted on every write")));
        throttle.wrote(|| TABLES_MAX);
        assert_eq!(throttle.rest_after(worked), 4 * worked);
    }
}
