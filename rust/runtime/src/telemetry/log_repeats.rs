//! Which log lines are worth writing again: a fault that stands is told at once, and then ever more rarely, with how often it
//! came.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// How long a text is not written again at first; the pause doubles with each time that it is.
const PAUSE: Duration = Duration::from_secs(60);
const PAUSE_MAX: Duration = Duration::from_secs(3_600);
/// Texts that are remembered.
const TEXTS_MAX: usize = 1_000;

pub(super) struct Repeats {
    written: BTreeMap<String, Written>,
}

struct Written {
    at: Instant,
    pause: Duration,
    /// How often it came since.
    more: u64,
}

impl Repeats {
    pub const fn new() -> Self {
        Self { written: BTreeMap::new() }
    }

    /// Whether to write a text now, and how often it was kept back since the last time.
    pub fn admit(&mut self, text: &str, now: Instant) -> Option<u64> {
        if let Some(written) = self.written.get_mut(text) {
            let since = now.saturating_duration_since(written.at);
            if since < written.pause {
                written.more += 1;
                return None;
            }
            // One that was away for longer than that is a new fault.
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

    /// Once a second for an hour → seven lines, whose counts add up to all of them. Another text is written at once.
    #[test]
    fn a_standing_fault_is_told_ever_more_rarely() {
        let (mut repeats, start) = (Repeats::new(), Instant::now());
        let written: Vec<(u64, u64)> =
            (0..=3_600).filter_map(|s| Some((s, repeats.admit("down", start + Duration::from_secs(s))?))).collect();
        assert_eq!(written, [(0, 0), (60, 59), (180, 119), (420, 239), (900, 479), (1_860, 959)]);
        assert_eq!(repeats.admit("up", start), Some(0));
        let later = start + Duration::from_secs(100_000);
        assert_eq!(repeats.admit("down", later), Some(1_740));
        assert_eq!(repeats.admit("down", later + Duration::from_secs(60)), Some(0), "its first pause again");
    }
}
