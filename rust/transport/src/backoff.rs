//! Computes the delay before the next attempt to connect to a peer.

use std::time::Duration;

const DELAY_MS_MIN: u64 = 40;
/// Maximum delay between attempts, and so roughly the longest time until a restarted peer is reconnected.
const DELAY_MS_MAX: u64 = 1_000;

/// Exponential backoff from 40 ms to 1 s. A jitter of ±25 % keeps the nodes of a cluster from reconnecting in lockstep.
#[derive(Debug)]
pub struct Backoff {
    delay_ms: u64,
    random: u64,
}

impl Backoff {
    /// Creates a backoff at the minimum delay. `seed` should differ for each node and peer.
    pub fn new(seed: u64) -> Self {
        Self { delay_ms: DELAY_MS_MIN, random: seed | 1 }
    }

    /// Returns the delay before the next attempt, and doubles the delay after that.
    pub fn next_delay(&mut self) -> Duration {
        // xorshift64 (Marsaglia 2003) is random enough for jitter.
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        let base = self.delay_ms * 3 / 4;
        let delay = base + self.random % (self.delay_ms / 2 + 1);
        self.delay_ms = (self.delay_ms * 2).min(DELAY_MS_MAX);
        Duration::from_millis(delay)
    }

    /// Returns to the minimum delay. Call this after a successful connection.
    pub fn reset(&mut self) {
        self.delay_ms = DELAY_MS_MIN;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn delays_stay_within_bounds_and_reset(seed in any::<u64>(), failures in 1usize..40) {
            let mut backoff = Backoff::new(seed);
            for attempt in 0..failures {
                let full = (DELAY_MS_MIN << attempt.min(10)).min(DELAY_MS_MAX);
                let delay = backoff.next_delay().as_millis() as u64;
                prop_assert!((full * 3 / 4..=full * 5 / 4).contains(&delay), "got {delay} ms, expected about {full} ms");
            }
            backoff.reset();
            prop_assert!(backoff.next_delay().as_millis() as u64 <= DELAY_MS_MIN * 5 / 4);
        }
    }
}
