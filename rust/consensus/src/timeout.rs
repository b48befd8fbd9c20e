//! Derives election timeouts from a seed.
//!
//! raft-rs takes them from the thread's random generator, so two runs with the same events would differ. Here each timeout
//! depends only on the seed, the member and the number of earlier timeouts. A new timeout is chosen for each term and each role
//! change, so that members whose elections collided do not collide again.

use raft::{Raft, StateRole, Storage};

use crate::config::ConsensusConfig;

pub(crate) struct ElectionTimeout {
    seed: u64,
    draws: u64,
    ticks_min: usize,
    ticks_max: usize,
    /// The current timeout in ticks. `drawn_for` holds the term and role for which it was chosen.
    ticks: usize,
    drawn_for: Option<(u64, StateRole)>,
}

impl ElectionTimeout {
    pub(crate) fn new(config: &ConsensusConfig, raft_id: u64) -> Self {
        let (ticks_min, ticks_max) = (config.election_ticks_min, config.election_ticks_max);
        Self { seed: config.seed ^ raft_id.rotate_left(23), draws: 0, ticks_min, ticks_max, ticks: ticks_min, drawn_for: None }
    }

    /// Overwrites the random timeout that raft-rs picks on every role change with the seeded timeout.
    pub(crate) fn keep<S: Storage>(&mut self, raft: &mut Raft<S>) {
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
