//! [`EntryPacer`] lets the requests of several concurrent writers share one log entry.
//!
//! Every entry costs each node a sync, an apply and several thread wake-ups, however few commands it has. The leader cannot tell
//! its clients apart, but it can count the requests that are uncommitted at the same time. A writer that waits for each response
//! never has more than one, and the submit, assignment and result of a task each follow the commit of the one before.
//!
//! While several writers are active, a small entry waits until it has as many requests as were recently uncommitted together, but
//! no longer than [`GAP_US`] after the previous entry. Writers that all wait for their responses are therefore not held back once
//! the last of them has sent its request.

use std::collections::VecDeque;

use crate::event::Micros;

/// Time between small entries while several writers are active.
const GAP_US: Micros = 3_000;
/// Number of concurrent requests from which entries are paced. One client and the agent that runs its tasks stay below it.
const WRITERS_MIN: usize = 3;
/// The highest number of concurrent requests is remembered for between one and two periods of this length.
const PERIOD_US: Micros = 10_000;

/// Paces entries during one leadership. A *request* is the commands that one node passes to the leader at the same time.
#[derive(Default)]
pub struct EntryPacer {
    /// Number of requests that are not in an entry yet.
    waiting: usize,
    /// The log index and the number of requests of each entry that may be uncommitted.
    proposed: VecDeque<(u64, usize)>,
    /// Number of requests in `waiting` and `proposed` together.
    uncommitted: usize,
    /// The highest value of `uncommitted` in the current period and in the period before it.
    peaks: [usize; 2],
    period: u64,
    last_entry_us: Micros,
}

impl EntryPacer {
    /// Records a request that has reached the leader.
    pub fn arrived(&mut self, now_us: Micros, commit_index: u64) {
        let committed = self.proposed.partition_point(|(index, _)| *index <= commit_index);
        self.uncommitted -= self.proposed.drain(..committed).map(|(_, requests)| requests).sum::<usize>();
        self.waiting += 1;
        self.uncommitted += 1;
        let [current, previous] = self.peaks_at(now_us);
        (self.peaks, self.period) = ([current.max(self.uncommitted), previous], now_us / PERIOD_US);
    }

    /// Records that all waiting requests were proposed, in entries up to `last_index`.
    pub fn proposed(&mut self, now_us: Micros, last_index: u64) {
        self.last_entry_us = now_us;
        if self.waiting > 0 {
            self.proposed.push_back((last_index, std::mem::take(&mut self.waiting)));
        }
    }

    /// Returns the time until which a small entry should wait for more requests, or `None` if it should not wait.
    pub fn wait_until_us(&self, now_us: Micros) -> Option<Micros> {
        let [current, previous] = self.peaks_at(now_us);
        let (writers, until_us) = (current.max(previous), self.last_entry_us + GAP_US);
        (writers >= WRITERS_MIN && self.waiting < writers && now_us < until_us).then_some(until_us)
    }

    fn peaks_at(&self, now_us: Micros) -> [usize; 2] {
        match now_us / PERIOD_US - self.period {
            0 => self.peaks,
            1 => [0, self.peaks[0]],
            _ => [0, 0],
        }
    }
}
