//! Tracks the log entries that lagging peers still need (invariants.md: follower-catches-up).

use std::collections::BTreeMap;

use crate::event::Micros;

/// How long the log is kept for a peer whose snapshot transfer has ended and that makes no progress. An interrupted transfer can
/// be resumed for as long.
pub const RESUME_US: Micros = 600_000_000;

/// The last log index that each peer is known to have, by Raft id. It lists only the peers that are receiving entries.
pub type Positions = BTreeMap<u64, u64>;

/// The claim of a peer that has been sent a snapshot.
struct Hold {
    /// The peer needs the entries after this index.
    index: u64,
    /// When the transfer ended or the peer last advanced. `None` during the transfer.
    since_us: Option<Micros>,
}

#[derive(Default)]
pub struct Holds {
    after_snapshots: BTreeMap<u64, Hold>,
    /// The peers' positions at the last call of [`Holds::lowest`].
    previous: Positions,
}

impl Holds {
    /// Records that the snapshot at `index` is being sent to a peer.
    pub fn snapshot_sending(&mut self, to: u64, index: u64) {
        self.after_snapshots.insert(to, Hold { index, since_us: None });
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

    /// Returns the lowest index after which a peer needs the log. A peer without a snapshot counts if it has advanced since the
    /// last call. A peer that is behind `base_index` does not count, because it needs a new snapshot anyway.
    pub fn lowest(&mut self, positions: Positions, base_index: u64) -> Option<u64> {
        let previous = std::mem::replace(&mut self.previous, positions);
        let advancing = self.previous.iter().filter(|(peer, position)| previous.get(peer) < Some(position));
        let after_snapshots = self.after_snapshots.values().map(|hold| hold.index);
        advancing.map(|(_, position)| *position).chain(after_snapshots).filter(|index| *index >= base_index).min()
    }
}
