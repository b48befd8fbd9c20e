//! [`RetentionPacer`]: how fast a leader deletes what is past its retention.
//!
//! Every node deletes in its apply thread, on which all answers wait. So retention proceeds in small steps, each followed by a
//! pause of twice its length. If more ends than is deleted, the backlog would fill the disk: while there is one, pauses shrink to
//! nothing and steps grow; without one, both go back by a tenth a step.

use codec::command::Retention;

use crate::event::Micros;

/// Items of a step while there is no backlog.
const STEP_ITEMS: usize = 100;
/// Items of a step without pauses: there are at most a hundred steps a second.
const STEP_ITEMS_MAX: usize = 1_000;
const SCAN_US: Micros = 1_000_000;
/// A new leader deletes nothing for so long: after weeks of downtime, operators can still read what has ended, or extend the
/// retention.
const FIRST_US: Micros = 30_000_000;
/// Length of a pause, in lengths of the step before it.
const PAUSE: Micros = 2;
/// Spent on steps without catching up, it ends all pauses.
const BEHIND_US_MAX: Micros = 30_000_000;

/// The pace of one leadership; a new one begins slowly.
#[derive(Default)]
pub struct RetentionPacer {
    at_us: Micros,
    scanned_us: Micros,
    /// Items that the look under way may find.
    scanning: Option<usize>,
    /// The last step was full: there is more.
    more: bool,
    /// From 0 to [`BEHIND_US_MAX`], where there are no pauses.
    behind_us: Micros,
}

impl RetentionPacer {
    /// The leadership is established.
    pub fn begin(&mut self, now_us: Micros) {
        self.at_us = now_us + FIRST_US;
    }

    /// Whether to look now for what can be forgotten. Asked only when what the last look found has been applied.
    pub fn is_due(&mut self, now_us: Micros) -> bool {
        if std::mem::take(&mut self.more) {
            let took_us = now_us - self.scanned_us;
            self.behind_us = BEHIND_US_MAX.min(self.behind_us + took_us);
            self.at_us = now_us + PAUSE * took_us * (BEHIND_US_MAX - self.behind_us) / BEHIND_US_MAX;
        }
        now_us >= self.at_us
    }

    /// A look begins; how many items it may find.
    pub fn begin_scan(&mut self, now_us: Micros) -> usize {
        let more = (STEP_ITEMS_MAX - STEP_ITEMS) as u64 * self.behind_us / BEHIND_US_MAX;
        let items = STEP_ITEMS + more as usize;
        (self.scanned_us, self.at_us, self.scanning) = (now_us, now_us + SCAN_US, Some(items));
        items
    }

    /// A look has ended, if one was under way.
    pub fn found(&mut self, found: Option<&Retention>) {
        if let Some(most) = self.scanning.take() {
            self.more = found.is_some_and(|found| items(found) >= most);
            if !self.more {
                self.behind_us -= self.behind_us / 10;
            }
        }
    }
}

fn items(found: &Retention) -> usize {
    let rows = found.task_ids.len() + found.idempotency_keys.len() + found.conflicts.len() + found.audits.len();
    rows + found.agent_ids.len() + found.events_max as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tasks(count: usize) -> Option<Retention> {
        Some(Retention { task_ids: vec![Vec::new(); count], ..Retention::default() })
    }

    /// When the next look is due after one at `at_us` found `count` tasks, which took `took_us` to be forgotten.
    fn next(retention_pacer: &mut RetentionPacer, at_us: Micros, count: usize, took_us: Micros) -> Micros {
        assert!(retention_pacer.is_due(at_us));
        let most = retention_pacer.begin_scan(at_us);
        retention_pacer.found(tasks(count.min(most)).as_ref());
        (at_us + took_us..).step_by(1_000).find(|now_us| retention_pacer.is_due(*now_us)).expect("some time")
    }

    #[test]
    fn a_new_leadership_waits_and_then_looks_every_second() {
        let mut retention_pacer = RetentionPacer::default();
        retention_pacer.begin(5);
        assert!(!retention_pacer.is_due(FIRST_US + 4));
        assert_eq!(next(&mut retention_pacer, FIRST_US + 5, 99, 0), FIRST_US + 5 + SCAN_US);
    }

    #[test]
    fn others_have_the_thread_between_the_steps_of_a_backlog() {
        let mut retention_pacer = RetentionPacer::default();
        assert_eq!(next(&mut retention_pacer, 0, 100, 20_000), 60_000);
        assert_eq!(next(&mut retention_pacer, 60_000, 5, 20_000), 60_000 + SCAN_US);
    }

    #[test]
    fn a_backlog_that_stays_is_given_no_more_pauses_and_few_right_after_it() {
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
    fn a_look_at_timers_alone_says_nothing_of_a_backlog() {
        let mut retention_pacer = RetentionPacer::default();
        let most = retention_pacer.begin_scan(0);
        retention_pacer.found(tasks(most).as_ref());
        retention_pacer.found(None);
        assert!(!retention_pacer.is_due(10_000) && retention_pacer.is_due(30_000));
    }
}
