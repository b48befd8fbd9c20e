//! [`RetentionPacer`] controls how fast the leader deletes data whose retention period has passed.
//!
//! Every node deletes on its apply thread, so deleting delays all responses. Deletion therefore runs in small steps, each
//! followed by a pause of twice its duration. Each step of a backlog also grows by the amount that was written since the step
//! before it, and a pause ends once that amount fills a step, so a busy cluster keeps up from the start. A backlog that persists
//! nevertheless would fill the disk, so the pauses then shrink to zero and the steps grow further. Once the backlog is gone, the
//! pace gradually returns to normal, by 10 % per step.

use codec::command::{Body, Retention};
use codec::document::{DocumentKind, Settings};
use machine::limits::RETENTION_ITEMS_MAX;

use crate::event::Micros;

/// Number of items deleted per step while there is no backlog.
const STEP_ITEMS: usize = 100;
/// Number of items deleted per step at full speed while nothing is written. There are at most 100 steps per second.
const STEP_ITEMS_MAX: usize = 1_000;
/// Number of items by which a step grows for each task or command that was written. The submit and the result of a task leave
/// at most four items behind: the task, its idempotency key and two rows of events.
const ITEMS_PER_WRITE: usize = 2;
const SCAN_US: Micros = 1_000_000;
/// How long a new leader waits before deleting anything. After weeks of downtime, this gives operators time to read finished
/// tasks or extend the retention period.
const FIRST_US: Micros = 30_000_000;
/// Ratio of a pause to the duration of the step before it.
const PAUSE: Micros = 2;
/// After this much time is spent deleting without clearing the backlog, there are no more pauses.
const BEHIND_US_MAX: Micros = 30_000_000;

/// Paces deletion during one leadership. A new leader starts at the slowest pace.
#[derive(Default)]
pub struct RetentionPacer {
    at_us: Micros,
    scanned_us: Micros,
    /// The item limit of the running scan, if there is one.
    scanning: Option<usize>,
    /// True if the last step reached a limit on its items or its work, so more items may be waiting.
    more: bool,
    /// Number of tasks and commands written since the last scan began, or `None` if that scan left no backlog.
    written: Option<usize>,
    /// Time spent deleting without clearing the backlog. At 0 the pauses between steps have their full length, and at
    /// [`BEHIND_US_MAX`] there are none.
    behind_us: Micros,
}

impl RetentionPacer {
    /// Starts the delay before a new leader's first deletion. Called once the leader has applied an entry of its own term.
    pub fn begin(&mut self, now_us: Micros) {
        self.at_us = now_us + FIRST_US;
    }

    /// Shortens a new leader's wait before its first deletion if `body` lowers the size limit for finished tasks. The operator
    /// may be doing so because the disk is full.
    pub fn note_proposal(&mut self, body: &Body, now_us: Micros) {
        if let Body::PutDocument(put) = body
            && put.kind == DocumentKind::Settings as i32
            && Settings::lowers_size_bound(&put.value)
        {
            self.at_us = self.at_us.min(now_us + SCAN_US);
        }
    }

    /// Records that callers have written `count` tasks or commands.
    pub fn note_written(&mut self, count: usize) {
        self.written = self.written.map(|written| written + count);
    }

    /// Returns true if it is time to scan for expired items. Call it only after the previous scan's deletions have been applied.
    pub fn is_due(&mut self, now_us: Micros) -> bool {
        if std::mem::take(&mut self.more) {
            let took_us = now_us - self.scanned_us;
            self.behind_us = BEHIND_US_MAX.min(self.behind_us + took_us);
            self.at_us = now_us + PAUSE * took_us * (BEHIND_US_MAX - self.behind_us) / BEHIND_US_MAX;
        }
        now_us >= self.at_us || self.written.is_some_and(|written| ITEMS_PER_WRITE * written >= RETENTION_ITEMS_MAX)
    }

    /// Starts a scan and returns the maximum number of items that it may find.
    pub fn begin_scan(&mut self, now_us: Micros) -> usize {
        let more = (STEP_ITEMS_MAX - STEP_ITEMS) as u64 * self.behind_us / BEHIND_US_MAX;
        let written = self.written.replace(0).unwrap_or_default();
        let items = RETENTION_ITEMS_MAX.min(STEP_ITEMS + more as usize + ITEMS_PER_WRITE * written);
        (self.scanned_us, self.at_us, self.scanning) = (now_us, now_us + SCAN_US, Some(items));
        items
    }

    /// Records the result of the running scan. Does nothing if no scan is running.
    pub fn found(&mut self, found: Option<&Retention>, is_cut_short: bool) {
        if let Some(most) = self.scanning.take() {
            self.more = is_cut_short || found.is_some_and(|found| items(found) >= most.min(STEP_ITEMS_MAX));
            if !self.more {
                self.behind_us -= self.behind_us / 10;
                self.written = None;
            }
        }
    }
}

fn items(found: &Retention) -> usize {
    let rows = found.task_ids.len() + found.idempotency_keys.len() + found.conflicts.len() + found.audits.len();
    rows + found.conversations.len() + found.agent_ids.len() + found.events_max as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tasks(count: usize) -> Option<Retention> {
        Some(Retention { task_ids: vec![Vec::new(); count], ..Retention::default() })
    }

    /// Simulates a scan at `at_us` that finds `count` tasks, which take `took_us` to delete. Returns when the next scan is due.
    fn next(retention_pacer: &mut RetentionPacer, at_us: Micros, count: usize, took_us: Micros) -> Micros {
        assert!(retention_pacer.is_due(at_us));
        let most = retention_pacer.begin_scan(at_us);
        retention_pacer.found(tasks(count.min(most)).as_ref(), false);
        (at_us + took_us..).step_by(1_000).find(|now_us| retention_pacer.is_due(*now_us)).expect("a scan becomes due eventually")
    }

    #[test]
    fn a_new_leader_waits_and_then_scans_every_second() {
        let mut retention_pacer = RetentionPacer::default();
        retention_pacer.begin(5);
        assert!(!retention_pacer.is_due(FIRST_US + 4));
        assert_eq!(next(&mut retention_pacer, FIRST_US + 5, 99, 0), FIRST_US + 5 + SCAN_US);
    }

    #[test]
    fn a_lower_size_limit_shortens_the_wait_of_a_new_leader() {
        let settings = |json: &str| Body::PutDocument(codec::command::PutDocument { value: json.into(), ..Default::default() });
        let mut retention_pacer = RetentionPacer::default();
        retention_pacer.begin(0);
        retention_pacer.note_proposal(&settings(r#"{"limits":{}}"#), 0);
        assert!(!retention_pacer.is_due(SCAN_US));
        retention_pacer.note_proposal(&settings(r#"{"retention":{"tasks_bytes_max":1000}}"#), 0);
        assert!(retention_pacer.is_due(SCAN_US));
    }

    #[test]
    fn deletion_pauses_between_the_steps_of_a_backlog() {
        let mut retention_pacer = RetentionPacer::default();
        assert_eq!(next(&mut retention_pacer, 0, 100, 20_000), 60_000);
        assert_eq!(next(&mut retention_pacer, 60_000, 5, 20_000), 60_000 + SCAN_US);
    }

    #[test]
    fn a_scan_that_was_cut_short_continues_after_one_pause_even_if_it_found_nothing() {
        let mut retention_pacer = RetentionPacer::default();
        retention_pacer.begin_scan(0);
        retention_pacer.found(None, true);
        assert!(!retention_pacer.is_due(10_000) && retention_pacer.is_due(30_000));
    }

    #[test]
    fn a_persistent_backlog_removes_the_pauses_and_they_return_gradually() {
        let (mut retention_pacer, mut at_us) = (RetentionPacer::default(), 0);
        for _ in 0..BEHIND_US_MAX / 20_000 {
            at_us = next(&mut retention_pacer, at_us, usize::MAX, 20_000);
        }
        assert_eq!(retention_pacer.begin_scan(at_us), STEP_ITEMS_MAX);
        at_us += SCAN_US;
        assert_eq!(next(&mut retention_pacer, at_us, usize::MAX, 20_000), at_us + 20_000);
        at_us = next(&mut retention_pacer, at_us + 20_000, 0, 0);
        assert_eq!(retention_pacer.begin_scan(at_us), STEP_ITEMS + (STEP_ITEMS_MAX - STEP_ITEMS) * 9 / 10);
        assert_eq!(next(&mut retention_pacer, at_us + SCAN_US, usize::MAX, 20_000), at_us + SCAN_US + 24_000);
    }

    #[test]
    fn only_the_steps_of_a_backlog_grow_with_the_writes() {
        let mut retention_pacer = RetentionPacer::default();
        retention_pacer.note_written(5_000);
        assert_eq!(retention_pacer.begin_scan(0), STEP_ITEMS);
        retention_pacer.found(tasks(STEP_ITEMS).as_ref(), false);
        retention_pacer.note_written(300);
        assert_eq!(retention_pacer.begin_scan(0), STEP_ITEMS + 300 * ITEMS_PER_WRITE);
        retention_pacer.found(None, false);
        retention_pacer.note_written(5_000);
        assert_eq!(retention_pacer.begin_scan(0), STEP_ITEMS);
    }

    /// Each task is two writes and leaves three items. A step takes 20 ms, from the scan until its deletions are applied.
    #[test]
    fn deletion_keeps_up_with_15_000_tasks_a_second() {
        let (mut retention_pacer, mut backlog, mut backlog_max, mut applied_us) = (RetentionPacer::default(), 0, 0, 0);
        for now_us in (0..120_000_000).step_by(10_000) {
            retention_pacer.note_written(2 * 150);
            backlog += 3 * 150;
            backlog_max = backlog_max.max(backlog);
            if now_us >= applied_us && retention_pacer.is_due(now_us) {
                let deleted = retention_pacer.begin_scan(now_us).min(backlog);
                retention_pacer.found(tasks(deleted).as_ref(), false);
                (backlog, applied_us) = (backlog - deleted, now_us + 20_000);
            }
        }
        assert!(backlog_max < 2 * 3 * 15_000, "the backlog reached {backlog_max} items, which is over two seconds of tasks");
    }

    #[test]
    fn a_scan_for_timers_does_not_clear_the_backlog_flag() {
        let mut retention_pacer = RetentionPacer::default();
        let most = retention_pacer.begin_scan(0);
        retention_pacer.found(tasks(most).as_ref(), false);
        retention_pacer.found(None, false);
        assert!(!retention_pacer.is_due(10_000) && retention_pacer.is_due(30_000));
    }
}
