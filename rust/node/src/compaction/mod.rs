//! Decides when to flush the state, truncate the log and create snapshots.

mod log_sizes;
pub(crate) mod retention_pacer;
pub(crate) mod snapshots;

use std::collections::BTreeMap;

use crate::compaction::log_sizes::LogSizes;
use crate::config::Config;
use crate::driver::node::Node;
use crate::effect::Effect;
use crate::event::Micros;

/// While a snapshot is being sent or its transfer can be resumed, the log entries after it are kept, up to this multiple of
/// `keep_bytes`. `keep_entries` does not apply during that time.
const SENDING_KEEP_FACTOR: u64 = 4;
/// How long an interrupted snapshot transfer can be resumed.
pub const RESUME_US: Micros = 600_000_000;

/// Decides when the state store is flushed, how far the log may be truncated, and when a checkpoint is created. Truncation never
/// goes beyond the *flushed* applied index (invariants.md: truncate-below-flushed).
#[derive(Default)]
pub struct Compaction {
    log_bytes_unflushed: u64,
    dirty_since_us: Option<Micros>,
    flushing: bool,
    /// Number of flushes that the limits have started.
    flushes: u64,
    flushed_index: u64,
    snapshotting: bool,
    snapshot_index: u64,
    sizes: LogSizes,
    /// For each peer that is being sent a snapshot: the snapshot's index and, if the transfer was interrupted, when that
    /// happened.
    sending: BTreeMap<u64, (u64, Option<Micros>)>,
}

impl Compaction {
    /// Creates the controller for a log that starts after `base_index`. Report existing entries with [`Compaction::appended`].
    pub fn new(applied_index: u64, base_index: u64) -> Self {
        Self { flushed_index: applied_index, sizes: LogSizes::new(base_index), ..Self::default() }
    }

    /// Records an entry that is about to be written to the log.
    pub fn appended(&mut self, index: u64, data_bytes: u64) {
        self.sizes.appended(index, data_bytes);
    }

    /// Returns the estimated size of the log in bytes.
    pub fn log_bytes(&self) -> u64 {
        self.sizes.bytes()
    }

    pub fn applied(&mut self, log_bytes: u64, now_us: Micros) {
        self.log_bytes_unflushed += log_bytes;
        self.dirty_since_us.get_or_insert(now_us);
    }

    /// Returns true if a flush should start now. Call `flushed` when it has finished.
    pub fn start_flush(&mut self, config: &Config, now_us: Micros) -> bool {
        let early = |limit: u64| limit - limit / 1_024 * self.earliness(config);
        let old = self.dirty_since_us.is_some_and(|since| now_us >= since + early(config.flush_dirty_ms * 1_000));
        if self.flushing || !(old || self.log_bytes_unflushed >= early(config.flush_log_bytes)) {
            return false;
        }
        self.flushes += 1;
        self.flushing = true;
        self.log_bytes_unflushed = 0;
        self.dirty_since_us = None;
        true
    }

    /// Returns how early the next flush comes, in 1/1,024 of the flush limits. It is less than a quarter. All nodes apply the
    /// same entries, so with equal limits they would flush together and delay every commit. The amount differs for each process
    /// and each flush.
    fn earliness(&self, config: &Config) -> u64 {
        const GOLDEN_RATIO: u64 = 0x9e37_79b9_7f4a_7c15;
        config.incarnation.wrapping_mul(GOLDEN_RATIO).wrapping_mul(2 * self.flushes + 1) >> 56
    }

    /// Starts a flush regardless of the thresholds. Returns false if a flush is already running.
    pub fn flush_now(&mut self) -> bool {
        !std::mem::replace(&mut self.flushing, true)
    }

    pub fn flushed(&mut self, applied_index: u64) {
        self.flushing = false;
        self.flushed_index = self.flushed_index.max(applied_index);
    }

    pub fn flushed_index(&self) -> u64 {
        self.flushed_index
    }

    /// Records that the snapshot at `index` is being sent to a peer. The log after it is kept so that the peer can continue from
    /// there.
    pub fn snapshot_sending(&mut self, to: u64, index: u64) {
        self.sending.insert(to, (index, None));
    }

    /// Records the end of a transfer. An interrupted transfer can be resumed for [`RESUME_US`].
    pub fn snapshot_sent(&mut self, to: u64, installed: bool, now_us: Micros) {
        if installed {
            self.sending.remove(&to);
        } else if let Some((_, broken)) = self.sending.get_mut(&to) {
            broken.get_or_insert(now_us);
        }
    }

    /// Stops keeping log entries for peers whose log has reached their snapshot's index.
    pub fn caught_up(&mut self, matched: impl Fn(u64) -> Option<u64>) {
        self.sending.retain(|peer, (index, _)| matched(*peer).is_none_or(|at| at < *index));
    }

    /// Discards all transfers after a change of leadership, because only the leader sends snapshots.
    pub fn stop_sending(&mut self) {
        self.sending.clear();
    }

    /// Returns the index up to which the log should be truncated, or `None` if too little would be freed. A follower that lags by
    /// more than `keep_entries` or `keep_bytes` then needs a snapshot.
    pub fn truncate_to(&mut self, config: &Config, base_index: u64, last_index: u64, now_us: Micros) -> Option<u64> {
        self.sending.retain(|_, (_, broken)| broken.is_none_or(|since| now_us < since + RESUME_US));
        let by_count = last_index.saturating_sub(config.keep_entries);
        let wanted = by_count.max(self.sizes.index_within(config.keep_bytes));
        let wanted = match self.sending.values().map(|(index, _)| *index).min() {
            None => wanted,
            Some(sending) => {
                let bound = self.sizes.index_within(config.keep_bytes.saturating_mul(SENDING_KEEP_FACTOR));
                wanted.min(sending.max(bound))
            }
        };
        let to = self.flushed_index.min(wanted);
        let worth = to > base_index + config.keep_entries / 4 || self.sizes.bytes() > config.keep_bytes / 4 * 5;
        (worth && to > base_index).then_some(to)
    }

    /// Records that the log was truncated up to `base_index`.
    pub fn truncated(&mut self, base_index: u64) {
        self.sizes.cut(base_index);
    }

    /// Requests a checkpoint. Returns true if the caller must create it, or false if one is already being created.
    pub fn start_snapshot(&mut self) -> bool {
        !std::mem::replace(&mut self.snapshotting, true)
    }

    pub fn snapshot_made(&mut self, index: u64) {
        self.snapshotting = false;
        self.snapshot_index = self.snapshot_index.max(index);
        self.flushed(index);
    }

    pub fn snapshot_failed(&mut self) {
        self.snapshotting = false;
    }

    /// Resets the controller after a snapshot was installed at `index`.
    pub fn installed(&mut self, index: u64) {
        *self = Self::new(index, index);
    }
}

impl Compaction {
    /// Truncates the log if enough would be freed.
    pub(super) fn truncate(&mut self, node: &mut Node) {
        let Some(consensus) = &mut node.consensus else { return };
        if mutant::active("truncate-above-flushed") {
            self.flushed_index = node.applied_index;
        }
        let (base_index, _) = consensus.base();
        let progress = consensus.progress();
        self.caught_up(|peer| progress.iter().find(|p| p.raft_id == peer).map(|p| p.match_index));
        if let Some(to) = self.truncate_to(&node.config, base_index, consensus.last_index(), node.now_us) {
            consensus.truncate_prefix(to);
            self.truncated(to);
            node.effects.push(Effect::Truncate { base_index: to });
        }
    }

    pub(super) fn make_snapshot(&mut self, node: &mut Node) {
        if self.start_snapshot() {
            node.effects.push(Effect::MakeSnapshot);
        }
    }

    /// Requests the data that Raft needs but does not have in memory: older entries for a follower, or a snapshot.
    pub(super) fn fetch_and_snapshot(&mut self, node: &mut Node) {
        let Some(consensus) = &mut node.consensus else { return };
        for (fetch, low, high, bytes_max) in consensus.wanted_entries() {
            node.effects.push(Effect::FetchEntries { fetch, low, high, bytes_max });
        }
        if consensus.snapshot_wanted() {
            self.make_snapshot(node);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Compaction, RESUME_US};
    use crate::Config;

    /// Returns a controller with 9,990 entries of 1,000 bytes after index 10.
    fn filled() -> Compaction {
        let mut compaction = Compaction::new(10, 10);
        (11..=10_000).for_each(|index| compaction.appended(index, 1_000));
        compaction
    }

    #[test]
    fn the_log_is_truncated_only_up_to_the_flushed_index() {
        let mut config = Config::new("n", 1);
        config.keep_entries = 100;
        let mut compaction = filled();
        assert_eq!(compaction.truncate_to(&config, 10, 10_000, 0), None, "nothing is flushed");
        compaction.flushed(5_000);
        assert_eq!(compaction.truncate_to(&config, 10, 10_000, 0), Some(5_000));
        compaction.flushed(9_990);
        assert_eq!(compaction.truncate_to(&config, 5_000, 10_000, 0), Some(9_900), "some entries must be kept for followers");
    }

    #[test]
    fn the_log_is_truncated_by_size_when_that_limit_is_reached_first() {
        let mut config = Config::new("n", 1);
        config.keep_bytes = 1 << 20;
        let mut compaction = filled();
        compaction.flushed(10_000);
        let to = compaction.truncate_to(&config, 10, 10_000, 0).expect("10 MiB exceeds keep_bytes");
        assert!((8_900..9_100).contains(&to), "{to}");
        compaction.truncated(to);
        assert!(compaction.log_bytes() < 5 << 18, "{}", compaction.log_bytes());
        assert_eq!(compaction.truncate_to(&config, to, 10_000, 0), None, "a few extra bytes must not cause another truncation");
    }

    /// While the snapshot at index 2,000 is being sent, the later entries are kept, up to four times `keep_bytes`. After an
    /// interruption they are kept for ten more minutes.
    #[test]
    fn the_log_after_a_snapshot_is_kept_while_it_is_being_sent() {
        let mut config = Config::new("n", 1);
        (config.keep_entries, config.keep_bytes) = (100, 3 << 20);
        let mut compaction = filled();
        compaction.flushed(10_000);
        compaction.snapshot_sending(7, 2_000);
        assert_eq!(compaction.truncate_to(&config, 10, 10_000, 0), Some(2_000));
        config.keep_bytes = 1 << 20;
        let to = compaction.truncate_to(&config, 10, 10_000, 0).expect("the log exceeds four times keep_bytes");
        assert!((5_900..6_200).contains(&to), "{to}");
        config.keep_bytes = 3 << 20;
        compaction.snapshot_sent(7, false, 5);
        assert_eq!(compaction.truncate_to(&config, 10, 10_000, RESUME_US), Some(2_000), "the transfer can still be resumed");
        assert_eq!(compaction.truncate_to(&config, 10, 10_000, RESUME_US + 5), Some(9_900));
        compaction.snapshot_sending(7, 2_000);
        compaction.snapshot_sent(7, true, 5);
        assert_eq!(compaction.truncate_to(&config, 10, 10_000, 5), Some(9_900));
    }

    #[test]
    fn nodes_flush_at_different_times_within_the_limit() {
        let first_flush_ms = |incarnation| {
            let (config, mut compaction) = (Config::new("n", incarnation), Compaction::new(0, 0));
            compaction.applied(1, 0);
            (0..=config.flush_dirty_ms).find(|ms| compaction.start_flush(&config, ms * 1_000)).expect("a flush within the limit")
        };
        let mut times_ms = [1, 2, 3].map(first_flush_ms);
        times_ms.sort_unstable();
        assert!(times_ms[0] >= 22_500 && times_ms.windows(2).all(|pair| pair[1] - pair[0] > 500), "{times_ms:?}");
    }

    #[test]
    fn only_one_flush_is_requested_at_a_time() {
        let config = Config::new("n", 1);
        let mut compaction = Compaction::new(0, 0);
        assert!(!compaction.start_flush(&config, 0));
        compaction.applied(config.flush_log_bytes, 0);
        assert!(compaction.start_flush(&config, 1));
        compaction.applied(config.flush_log_bytes, 2);
        assert!(!compaction.start_flush(&config, 3), "one flush at a time");
    }
}
