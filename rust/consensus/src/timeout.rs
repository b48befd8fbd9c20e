//! Derives election timeouts from a seed.
//!
//! raft-rs takes them from the thread's random generator, so two runs with the same events would differ. Here each timeout
//! depends only on the seed, the member and the number of earlier timeouts. A new timeout is chosen for each term and each role
//! change, so that members whose elections collided do not collide again.
//!
//! An election needs several disk syncs in a row. From the second term without a leader on, each term therefore doubles the time
//! that an election gets (invariants.md: slow-disks-keep-a-leader).

use raft::{Raft, StateRole, Storage};

use crate::config::ConsensusConfig;

const DOUBLINGS_MAX: u32 = 3;

pub(crate) struct ElectionTimeout {
    seed: u64,
    draws: u64,
    ticks_min: usize,
    ticks_max: usize,
    /// The current timeout in ticks. `drawn_for` holds the term and role for which it was chosen.
    ticks: usize,
    drawn_for: Option<(u64, StateRole)>,
    /// Number of terms that this member has entered since it last knew a leader.
    leaderless_terms: u32,
}

impl ElectionTimeout {
    pub(crate) fn new(config: &ConsensusConfig, raft_id: u64) -> Self {
        let (ticks_min, ticks_max) = (config.election_ticks_min, config.election_ticks_max);
        Self {
            seed: config.seed ^ raft_id.rotate_left(23),
            draws: 0,
            ticks_min,
            ticks_max,
            ticks: ticks_min,
            drawn_for: None,
            leaderless_terms: 0,
        }
    }

    /// Returns whether the tick with this number counts toward the timeout. A pre-vote needs no sync, so it is never slowed.
    pub(crate) fn counts_tick(&self, tick: usize, role: StateRole) -> bool {
        let doublings = self.leaderless_terms.saturating_sub(1).min(DOUBLINGS_MAX);
        if mutant::active("elections-never-lengthen") {
            return true;
        }
        role == StateRole::PreCandidate || tick.is_multiple_of(1 << doublings)
    }

    /// Overwrites the random timeout that raft-rs picks on every role change with the seeded timeout.
    pub(crate) fn keep<S: Storage>(&mut self, raft: &mut Raft<S>) {
        if raft.leader_id != 0 {
            self.leaderless_terms = 0;
        } else if self.drawn_for.is_some_and(|(term, _)| term < raft.term) {
            self.leaderless_terms = self.leaderless_terms.saturating_add(1);
        }
        let wanted = Some((raft.term, raft.state));
        let kept = mutant::active("election-timeout-once") && self.draws > 0;
        if self.drawn_for != wanted && !kept {
            self.drawn_for = wanted;
            self.draws += 1;
            let range = (self.ticks_max - self.ticks_min) as u64;
            self.ticks = self.ticks_min + (splitmix(self.seed.wrapping_add(self.draws)) % range) as usize;
        }
        if raft.randomized_election_timeout() != self.ticks {
            raft.set_randomized_election_timeout(self.ticks);
        }
    }
}

/// Applies SplitMix64 (Steele, Lea, Flood, OOPSLA 2014) twice, so that similar seeds and counters give unrelated results.
fn splitmix(seed: u64) -> u64 {
    let mut z = seed;
    for _ in 0..2 {
        z = z.wrapping_add(0x9e37_79b9_7f4a_7c15);
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^= z >> 31;
    }
    z
}
