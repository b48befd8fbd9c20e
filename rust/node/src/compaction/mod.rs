//! Decides when to flush the state, truncate the log and create snapshots.

pub(crate) mod holds;
mod log_sizes;
pub(crate) mod retention_pacer;
pub(crate) mod snapshots;

use crate::compaction::holds::{Holds, Positions};
use crate::compaction::log_sizes::LogSizes;
use crate::config::Config;
use crate::driver::node::Node;
use crate::effect::Effect;
use crate::event::Micros;

/// While disk space is low, the log is kept for lagging peers only up to this multiple of `keep_bytes`.
const LOW_DISK_KEEP_FACTOR: u64 = 4;
/// How long the alert lasts after entries that a peer needed have been deleted.
const RELEASE_ALERT_US: Micros = 600_000_000;
/// A follower accepts no further entries while it has this many bytes left to apply, because they all stay in memory.
const UNAPPLIED_BYTES_MAX: u64 = 256 << 20;

/// Decides when the state store is flushed, how far the log may be truncated, and when a checkpoint is created. Truncation never
/// goes beyond the *flushed* applied index (invariants.md: truncate-below-flushed).
#[derive(Default)]
pub struct Compaction {
    log_bytes_unflushed: u64,
    dirty_since_us: Option<Micros>,
    flushing: bool,
    /// Whether the last truncation has kept entries only because a peer needs them.
    is_held_back: bool,
    /// Number of flushes that the limits have started.
    flushes: u64,
    flushed_index: u64,
    snapshotting: bool,
    snapshot_index: u64,
    sizes: LogSizes,
    pub holds: Holds,
    pub is_disk_low: bool,
    /// When a lack of disk space last caused the deletion of entries that a peer needed.
    released_us: Option<Micros>,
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

    /// Returns whether the entries after `applied_index` are too large to accept more.
    pub fn is_far_ahead_of(&self, applied_index: u64) -> bool {
        self.sizes.bytes() > UNAPPLIED_BYTES_MAX && self.sizes.index_within(UNAPPLIED_BYTES_MAX) > applied_index
    }

    pub fn alert(&self, now_us: Micros) -> Option<String> {
        let text = "log released: this node is short of disk space, and has deleted log entries that a lagging member still \
                    needed. That member needs another snapshot, and may never catch up. Free some space or enlarge the disk";
        self.released_us.filter(|at_us| now_us < at_us + RELEASE_ALERT_US).map(|_| text.to_owned())
    }

    /// Returns the index after which `keep_entries` and `keep_bytes` keep the log.
    fn usual_index(&self, config: &Config, last_index: u64) -> u64 {
        last_index.saturating_sub(config.keep_entries).max(self.sizes.index_within(config.keep_bytes))
    }

    /// Returns the index up to which the log should be truncated, or `None` if too little would be freed. A peer that is behind
    /// that index then needs a snapshot.
    pub fn truncate_to(
        &mut self,
        config: &Config,
        (base_index, last_index): (u64, u64),
        positions: Positions,
        now_us: Micros,
    ) -> Option<u64> {
        let usual = self.usual_index(config, last_index);
        self.holds.observe(&positions, usual, now_us);
        let needed = self.holds.lowest(base_index, now_us).unwrap_or(u64::MAX);
        let affordable = match self.is_disk_low {
            true => self.sizes.index_within(config.keep_bytes.saturating_mul(LOW_DISK_KEEP_FACTOR)),
            false => 0,
        };
        let to = self.flushed_index.min(usual).min(needed.max(affordable));
        self.is_held_back = to < self.flushed_index.min(usual);
        let worth = to > base_index + config.keep_entries / 4 || self.sizes.bytes() > config.keep_bytes / 4 * 5;
        if !worth || to <= base_index {
            return None;
        }
        if to > needed {
            self.released_us = Some(now_us);
        }
        Some(to)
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
        self.restart(index, index);
    }

    /// Starts again with a log that begins after `base_index`. A lack of disk space is kept, because it is reported only once.
    pub fn restart(&mut self, applied_index: u64, base_index: u64) {
        *self = Self { is_disk_low: self.is_disk_low, ..Self::new(applied_index, base_index) };
    }
}

impl Compaction {
    /// Notes the peers' progress, and repeats a truncation that a peer has held back. An idle node would otherwise keep that log.
    pub(super) fn observe_peers(&mut self, node: &mut Node, positions: Positions) {
        if self.is_held_back {
            self.truncate(node, positions);
        } else if let Some(consensus) = &node.consensus {
            self.holds.observe(&positions, self.usual_index(&node.config, consensus.last_index()), node.now_us);
        }
    }

    /// Truncates the log if enough would be freed.
    pub(super) fn truncate(&mut self, node: &mut Node, positions: Positions) {
        let Some(consensus) = &mut node.consensus else { return };
        if mutant::active("truncate-above-flushed") {
            self.flushed_index = node.applied_index;
        }
        let (base_index, _) = consensus.base();
        if let Some(to) = self.truncate_to(&node.config, (base_index, consensus.last_index()), positions, node.now_us) {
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
    use super::Compaction;
    use super::holds::{Positions, RESUME_US};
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
        assert_eq!(compaction.truncate_to(&config, (10, 10_000), Positions::new(), 0), None, "nothing is flushed");
        compaction.flushed(5_000);
        assert_eq!(compaction.truncate_to(&config, (10, 10_000), Positions::new(), 0), Some(5_000));
        compaction.flushed(9_990);
        assert_eq!(
            compaction.truncate_to(&config, (5_000, 10_000), Positions::new(), 0),
            Some(9_900),
            "some entries must be kept for followers"
        );
    }

    #[test]
    fn the_log_is_truncated_by_size_when_that_limit_is_reached_first() {
        let mut config = Config::new("n", 1);
        config.keep_bytes = 1 << 20;
        let mut compaction = filled();
        compaction.flushed(10_000);
        let to = compaction.truncate_to(&config, (10, 10_000), Positions::new(), 0).expect("10 MiB exceeds keep_bytes");
        assert!((8_900..9_100).contains(&to), "{to}");
        compaction.truncated(to);
        assert!(compaction.log_bytes() < 5 << 18, "{}", compaction.log_bytes());
        assert_eq!(
            compaction.truncate_to(&config, (to, 10_000), Positions::new(), 0),
            None,
            "a few extra bytes must not cause another truncation"
        );
    }

    /// Returns where a flushed log of ten times `keep_bytes` is truncated while peer 7 is at `position`.
    fn cut(compaction: &mut Compaction, position: Option<u64>, now_us: u64) -> Option<u64> {
        let config = Config { keep_entries: 100, keep_bytes: 1 << 20, ..Config::new("n", 1) };
        compaction.flushed(10_000);
        compaction.truncate_to(&config, (10, 10_000), position.map(|index| (7, index)).into_iter().collect(), now_us)
    }

    #[test]
    fn the_log_after_a_snapshot_is_kept_until_the_peer_has_caught_up() {
        let mut compaction = filled();
        compaction.holds.snapshot_sending(7, 2_000);
        assert_eq!(cut(&mut compaction, None, 2 * RESUME_US), Some(2_000));
        compaction.holds.snapshot_sent(7, 2 * RESUME_US);
        assert_eq!(cut(&mut compaction, None, 3 * RESUME_US - 1), Some(2_000));
        assert_eq!(cut(&mut compaction, Some(3_000), 3 * RESUME_US), Some(3_000));
        assert_eq!(cut(&mut compaction, Some(3_000), 4 * RESUME_US - 1), Some(3_000));
        assert_eq!(cut(&mut compaction, Some(9_950), 4 * RESUME_US), Some(9_900));
        assert_eq!(compaction.alert(4 * RESUME_US), None);
    }

    #[test]
    fn the_log_is_not_kept_for_a_peer_that_has_stalled() {
        let mut compaction = filled();
        assert_eq!(cut(&mut compaction, Some(1_000), 0), Some(1_000));
        assert_eq!(cut(&mut compaction, Some(1_500), 0), Some(1_500));
        assert_eq!(cut(&mut compaction, Some(1_500), 1), Some(1_500));
        assert_eq!(cut(&mut compaction, Some(1_500), super::holds::ADVANCING_US), Some(9_900));
        compaction.holds.snapshot_sending(7, 2_000);
        compaction.holds.snapshot_sent(7, 5);
        assert_eq!(cut(&mut compaction, None, RESUME_US + 5), Some(9_900));
    }

    #[test]
    fn a_peer_whose_transfers_keep_failing_stops_holding_the_log() {
        let mut compaction = filled();
        for round in 0..=10 {
            let now_us = round * RESUME_US / 10;
            compaction.holds.snapshot_sending(7, 2_000);
            assert_eq!(cut(&mut compaction, None, now_us), Some(2_000));
            compaction.holds.snapshot_failed(7, now_us);
            compaction.holds.snapshot_sent(7, now_us);
        }
        compaction.holds.snapshot_sending(7, 2_000);
        assert_eq!(cut(&mut compaction, None, RESUME_US), Some(9_900));
        compaction.holds.snapshot_sending(7, 3_000);
        assert_eq!(cut(&mut compaction, None, RESUME_US), Some(3_000));
    }

    #[test]
    fn a_lack_of_disk_space_releases_the_log_with_an_alert() {
        let mut compaction = filled();
        compaction.is_disk_low = true;
        assert_eq!((cut(&mut compaction, Some(8_000), 0), compaction.alert(0)), (Some(8_000), None));
        compaction.holds.snapshot_sending(7, 2_000);
        let to = cut(&mut compaction, None, 0).expect("the log exceeds four times keep_bytes");
        assert!((5_900..6_200).contains(&to), "{to}");
        assert!(compaction.alert(1).is_some() && compaction.alert(super::RELEASE_ALERT_US).is_none());
    }

    #[test]
    fn a_follower_notices_that_it_has_too_much_left_to_apply() {
        let mut compaction = Compaction::new(0, 0);
        (1..=300).for_each(|index| compaction.appended(index, 1 << 20));
        assert!(compaction.is_far_ahead_of(40) && !compaction.is_far_ahead_of(50));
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
