//! A node's simulated clocks. The monotonic clock drifts slightly, and the wall clock has an offset.

use crate::queue::Time;
use crate::rng::Rng;

/// Wall time at the start of every simulation.
pub const WALL_US: u64 = 1_700_000_000_000_000;
/// Maximum drift of a monotonic clock from true time, in parts per million. The rates of two clocks therefore differ by at most
/// 0.5 %, and agent leases are designed to tolerate twice that.
const DRIFT_PPM_MAX: i64 = 2_500;

#[derive(Clone, Copy, Debug)]
pub struct Clock {
    ppm: i64,
    /// The simulation time at which the node's current process started. Its monotonic clock counts from this moment.
    started: Time,
    offset_us: u64,
    /// Offset of the wall clock from the true wall time.
    pub wall_off_us: i64,
}

impl Clock {
    pub fn new(rng: &mut Rng, skew_ms_max: u64) -> Self {
        let ppm = rng.below(2 * DRIFT_PPM_MAX as u64 + 1) as i64 - DRIFT_PPM_MAX;
        let skew_us = skew_ms_max * 1_000;
        let wall_off_us = rng.below(2 * skew_us + 1) as i64 - skew_us as i64;
        Self { ppm, started: 0, offset_us: 0, wall_off_us }
    }

    /// Restarts the monotonic clock at a random value, as happens for a new process.
    pub fn restart(&mut self, now: Time, rng: &mut Rng) {
        self.started = now;
        self.offset_us = 1_000_000 + rng.below(1 << 40);
    }

    pub fn mono_us(&self, now: Time) -> u64 {
        let passed = now - self.started;
        self.offset_us + (passed as i64 + passed as i64 * self.ppm / 1_000_000) as u64
    }

    pub fn wall_us(&self, now: Time) -> u64 {
        ((WALL_US + now) as i64 + self.wall_off_us) as u64
    }

    /// Returns the earliest simulation time at which this node's monotonic clock shows at least `mono_us`.
    pub fn when(&self, mono_us: u64, now: Time) -> Time {
        let passed = mono_us.saturating_sub(self.offset_us);
        let mut at = self.started + (passed as i64 - passed as i64 * self.ppm / 1_000_000).max(0) as u64;
        at = at.max(now);
        while self.mono_us(at) < mono_us {
            at += (mono_us - self.mono_us(at)).max(1);
        }
        at
    }
}
