//! Throttles compaction, so that it does not starve requests.
//!
//! A merge of the state goes through nearly all its rows, on all nodes at about the same moment, for the same entries filled their
//! memory. It would take half of a small machine for seconds, and every answer would wait. So it rests after each stretch of rows
//! for several times as long as that took, unless flushed tables pile up. The less CPU it gets, the longer it rests.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use rocksdb::compaction_filter::Decision;

/// Rows of one stretch: a few milliseconds.
const ROWS: u32 = 2_048;
/// A rest is so many times as long as the work before it.
const RESTS: u32 = 4;
/// What took longer was no work, but the time since the last merge.
const WORKED_MAX: Duration = Duration::from_millis(10);
/// With so many flushed tables that are not merged yet there is no rest. RocksDB merges from 4 on, and slows writes down at 20.
const TABLES_MAX: u64 = 8;
/// Writes from one look at their number to the next.
const LOOK_EVERY: u64 = 64;

thread_local! {
    /// Rows since the last rest of this thread, and when that ended.
    static STRETCH: Cell<(u32, Instant)> = Cell::new((0, Instant::now()));
}

/// Of one state database.
#[derive(Default)]
pub(super) struct CompactionThrottle {
    /// Flushed tables pile up.
    behind: AtomicBool,
    /// A manual compaction is under way.
    asked: AtomicBool,
    writes: AtomicU64,
}

impl CompactionThrottle {
    /// To be called for each write; `tables` counts those that are flushed and not merged.
    pub(super) fn wrote(&self, tables: impl FnOnce() -> u64) {
        if self.writes.fetch_add(1, Ordering::Relaxed).is_multiple_of(LOOK_EVERY) {
            self.behind.store(tables() > TABLES_MAX, Ordering::Relaxed);
        }
    }

    /// Nothing rests while `merge` runs, which one thread at a time may ask for.
    pub(super) fn without_rest(&self, merge: impl FnOnce()) {
        self.asked.store(true, Ordering::Relaxed);
        merge();
        self.asked.store(false, Ordering::Relaxed);
    }

    fn rest_after(&self, worked: Duration) -> Duration {
        let hurries = self.behind.load(Ordering::Relaxed) || self.asked.load(Ordering::Relaxed);
        if hurries { Duration::ZERO } else { worked.min(WORKED_MAX) * RESTS }
    }

    /// What a merge does for each row: it keeps them all.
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
    fn a_merge_rests_unless_tables_pile_up_or_somebody_waits() {
        let (throttle, worked) = (CompactionThrottle::default(), Duration::from_millis(3));
        assert_eq!(throttle.rest_after(worked), 4 * worked);
        assert_eq!(throttle.rest_after(Duration::from_secs(60)), 4 * WORKED_MAX, "it was not at work all the time");
        throttle.without_rest(|| assert_eq!(throttle.rest_after(worked), Duration::ZERO));
        assert_eq!(throttle.rest_after(worked), 4 * worked);
        throttle.wrote(|| TABLES_MAX + 1);
        assert_eq!(throttle.rest_after(worked), Duration::ZERO);
        (1..LOOK_EVERY).for_each(|_| throttle.wrote(|| unreachable!("not for each write")));
        throttle.wrote(|| TABLES_MAX);
        assert_eq!(throttle.rest_after(worked), 4 * worked);
    }
}
