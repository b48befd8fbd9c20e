//! Tracks the log entries that lagging peers still need (invariants.md: follower-catches-up).

use std::collections::BTreeMap;

use crate::event::Micros;

/// How long the log is kept for a peer whose snapshot transfer has ended and that makes no progress. An interrupted transfer can
/// be resumed for as long.
pub const RESUME_US: Micros = 600_000_000;

/// A peer that has not been sent a snapshot holds the log for this long after it has last advanced.
pub(super) const ADVANCING_US: Micros = 10_000_000;

/// A peer loses its hold once this many transfers of one snapshot have failed, over a time of at least [`RESUME_US`].
const FAILURES_MAX: u32 = 8;

/// The last log index that each peer is known to have, by Raft id. It lists only the peers that are receiving entries.
pub type Positions = BTreeMap<u64, u64>;

/// The claim of a peer that has been sent a snapshot.
struct Hold {
    /// The peer needs the entries after this index.
    index: u64,
    /// When the transfer ended or the peer last advanced. `None` during the transfer.
    since_us: Option<Micros>,
}

/// The failed transfers of one snapshot to a peer.
struct Failures {
    index: u64,
    count: u32,
    first_us: Micros,
    last_us: Micros,
}

impl Failures {
    fn are_lasting(&self) -> bool {
        self.count >= FAILURES_MAX && self.last_us >= self.first_us + RESUME_US
    }
}

#[derive(Default)]
pub struct Holds {
    after_snapshots: BTreeMap<u64, Hold>,
    failures: BTreeMap<u64, Failures>,
    /// The position of each peer that is receiving entries, and when it was first seen there.
    reached: BTreeMap<u64, (u64, Micros)>,
}

impl Holds {
    /// Records that the snapshot at `index` is being sent to a peer.
    pub fn snapshot_sending(&mut self, to: u64, index: u64) {
        self.failures.retain(|peer, failures| *peer != to || failures.index == index);
        if self.failures.get(&to).is_some_and(Failures::are_lasting) {
            self.after_snapshots.remove(&to);
        } else {
            self.after_snapshots.insert(to, Hold { index, since_us: None });
        }
    }

    /// Counts a failed transfer, so that a peer that can never install a snapshot does not hold the log until the disk is full.
    pub fn snapshot_failed(&mut self, to: u64, now_us: Micros) {
        let Some(hold) = self.after_snapshots.get(&to) else { return };
        let first = Failures { index: hold.index, count: 0, first_us: now_us, last_us: now_us };
        let failures = self.failures.entry(to).or_insert(first);
        failures.count += 1;
        failures.last_us = now_us;
    }

    /// Records the end of a transfer. The hold stays, because the peer has yet to read the entries or to resume the transfer.
    pub fn snapshot_sent(&mut self, to: u64, now_us: Micros) {
        if mutant::active("log-released-at-install") {
            self.after_snapshots.remove(&to);
        } else if let Some(hold) = self.after_snapshots.get_mut(&to) {
            hold.since_us.get_or_insert(now_us);
        }
    }

    /// Moves the holds forward, and ends those of peers that have stalled or have reached `usual_index`, after which the log is
    /// kept anyway.
    pub fn observe(&mut self, positions: &Positions, usual_index: u64, now_us: Micros) {
        self.reached.retain(|peer, (position, _)| positions.get(peer) == Some(&*position));
        for (peer, position) in positions {
            self.reached.entry(*peer).or_insert((*position, now_us));
        }
        self.after_snapshots.retain(|peer, hold| {
            let position = positions.get(peer).copied().unwrap_or(0);
            if position > hold.index {
                *hold = Hold { index: position, since_us: Some(now_us) };
            }
            let Some(since_us) = hold.since_us else { return true };
            let has_caught_up = position >= usual_index.max(hold.index);
            !has_caught_up && now_us < since_us + RESUME_US
        });
    }

    /// Returns the lowest index after which a peer needs the log. A peer without a snapshot counts if it has advanced
    /// recently. A peer that is behind `base_index` does not count, because it needs a new snapshot anyway.
    pub fn lowest(&self, base_index: u64, now_us: Micros) -> Option<u64> {
        let advancing = self.reached.values().filter(|(_, since_us)| now_us < since_us + ADVANCING_US);
        let after_snapshots = self.after_snapshots.values().map(|hold| hold.index);
        advancing.map(|(position, _)| *position).chain(after_snapshots).filter(|index| *index >= base_index).min()
    }
}
