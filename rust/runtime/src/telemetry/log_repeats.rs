//! Suppresses repeated log messages. A message is logged immediately the first time, then at growing intervals with a count of
//! the suppressed occurrences.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// How long a message is suppressed after it is first logged. The pause doubles each time the message is logged again.
const PAUSE: Duration = Duration::from_secs(60);
const PAUSE_MAX: Duration = Duration::from_secs(3_600);
/// Maximum number of distinct messages that are tracked.
const TEXTS_MAX: usize = 1_000;

pub(super) struct Repeats {
    written: BTreeMap<String, Written>,
}

struct Written {
    at: Instant,
    pause: Duration,
    /// Number of occurrences suppressed since the message was last logged.
    more: u64,
}

impl Repeats {
    pub const fn new() -> Self {
        Self { written: BTreeMap::new() }
    }

    /// Returns `None` if the message should be suppressed. Otherwise returns how often it was suppressed since it was last
    /// logged.
    pub fn admit(&mut self, text: &str, now: Instant) -> Option<u64> {
        if let Some(written) = self.written.get_mut(text) {
            let since = now.saturating_duration_since(written.at);
            if since < written.pause {
                written.more += 1;
                return None;
            }
            // If the message has been absent for so long that twice its suppression period has passed, treat it as a new problem
            // and go back to the shortest period.
            let pause = if since < 2 * written.pause { (2 * written.pause).min(PAUSE_MAX) } else { PAUSE };
            return Some(std::mem::replace(written, Written { at: now, pause, more: 0 }).more);
        }
        if self.written.len() >= TEXTS_MAX {
            self.written.retain(|_, written| now.saturating_duration_since(written.at) < written.pause);
        }
        if self.written.len() < TEXTS_MAX {
            self.written.insert(text.to_owned(), Written { at: now, pause: PAUSE, more: 0 });
        }
        Some(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A message that occurs once a second for an hour is logged six times, and the counts cover all occurrences. A different
    /// message is logged immediately.
    #[test]
    fn a_repeated_message_is_logged_at_growing_intervals() {
        let (mut repeats, start) = (Repeats::new(), Instant::now());
        let written: Vec<(u64, u64)> =
            (0..=3_600).filter_map(|s| Some((s, repeats.admit("down", start + Duration::from_secs(s))?))).collect();
        assert_eq!(written, [(0, 0), (60, 59), (180, 119), (420, 239), (900, 479), (1_860, 959)]);
        assert_eq!(repeats.admit("up", start), Some(0));
        let later = start + Duration::from_secs(100_000);
        assert_eq!(repeats.admit("down", later), Some(1_740));
        assert_eq!(repeats.admit("down", later + Duration::from_secs(60)), Some(0), "the pause must have been reset");
    }
}
