//! The single source of clock readings for the driver.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Provides monotonic time since the clock was created, and wall time, both in µs.
///
/// Monotonic time keeps running while the machine is suspended. A leader that wakes after an hour must not treat its own lease or
/// the agents' leases as still valid.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    start: Duration,
}

impl Clock {
    pub fn start() -> Self {
        Self { start: since_boot() }
    }

    /// Returns the monotonic time. The result is never 0, so that callers can use 0 to mean "never".
    pub fn now_us(&self) -> u64 {
        since_boot().saturating_sub(self.start).as_micros() as u64 + 1
    }

    pub fn wall_us(&self) -> u64 {
        SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |d| d.as_micros() as u64)
    }
}

/// Returns the time since boot, including time spent suspended. On Linux, `Instant` does not count suspended time.
fn since_boot() -> Duration {
    #[cfg(target_os = "linux")]
    let id = libc::CLOCK_BOOTTIME;
    // On macOS, `CLOCK_MONOTONIC` includes time spent suspended.
    #[cfg(not(target_os = "linux"))]
    let id = libc::CLOCK_MONOTONIC;
    let mut read = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `read` is a valid, writable `timespec`.
    let answer = unsafe { libc::clock_gettime(id, &raw mut read) };
    assert_eq!(answer, 0, "clock_gettime failed for a clock that every supported kernel provides");
    Duration::new(read.tv_sec as u64, read.tv_nsec as u32)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `/proc/uptime` includes suspended time. It is rounded down to hundredths of a second.
    #[test]
    #[cfg(target_os = "linux")]
    fn the_clock_includes_time_spent_suspended() {
        let uptime = || -> f64 {
            let text = std::fs::read_to_string("/proc/uptime").expect("/proc/uptime exists on Linux");
            text.split(' ').next().and_then(|seconds| seconds.parse().ok()).expect("seconds")
        };
        let (before, read, after) = (uptime(), since_boot().as_secs_f64(), uptime());
        assert!(before <= read && read < after + 0.01, "{before} {read} {after}");
        let clock = Clock::start();
        assert!(clock.now_us() > 0 && clock.now_us() < 60_000_000);
    }
}
