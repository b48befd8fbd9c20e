//! The only place that reads clocks for the driver.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Monotonic time since this was made, and wall time; both in µs.
///
/// The monotonic time goes on while the machine sleeps: a leader that wakes after an hour must not take its lease, nor those of
/// agents, for as fresh as they were.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    start: Duration,
}

impl Clock {
    pub fn start() -> Self {
        Self { start: since_boot() }
    }

    /// Never 0, so that 0 can mean "never".
    pub fn now_us(&self) -> u64 {
        since_boot().saturating_sub(self.start).as_micros() as u64 + 1
    }

    pub fn wall_us(&self) -> u64 {
        SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |d| d.as_micros() as u64)
    }
}

/// Time since the machine was started, its sleep included; `Instant` leaves that out on Linux.
fn since_boot() -> Duration {
    #[cfg(target_os = "linux")]
    let id = libc::CLOCK_BOOTTIME;
    // On macOS this one counts sleep.
    #[cfg(not(target_os = "linux"))]
    let id = libc::CLOCK_MONOTONIC;
    let mut read = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `read` is a valid place for the answer.
    let answer = unsafe { libc::clock_gettime(id, &raw mut read) };
    assert_eq!(answer, 0, "every kernel that runs this has the clock");
    Duration::new(read.tv_sec as u64, read.tv_nsec as u32)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `/proc/uptime` counts sleep: (hundredths of a second, rounded down).
    #[test]
    #[cfg(target_os = "linux")]
    fn the_clock_counts_the_machines_sleep() {
        let uptime = || -> f64 {
            let text = std::fs::read_to_string("/proc/uptime").expect("Linux has it");
            text.split(' ').next().and_then(|seconds| seconds.parse().ok()).expect("seconds")
        };
        let (before, read, after) = (uptime(), since_boot().as_secs_f64(), uptime());
        assert!(before <= read && read < after + 0.01, "{before} {read} {after}");
        let clock = Clock::start();
        assert!(clock.now_us() > 0 && clock.now_us() < 60_000_000);
    }
}
