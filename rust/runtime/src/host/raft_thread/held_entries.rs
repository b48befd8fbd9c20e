//! Delays applying committed entries while nobody on this node waits for them, so that more of them are applied together.
//!
//! This saves work, because each write to the state costs two thread wake-ups and several rows, however few entries it has.

use std::time::{Duration, Instant};

use loops::ApplyRequest;
use node::ApplyInput;

/// The longest time for which applying an entry is delayed. The delay can make a local read on this node that much more stale.
const HOLD: Duration = Duration::from_millis(10);
const BYTES_MAX: usize = 256 << 10;

#[derive(Default)]
pub(super) struct HeldEntries {
    entries: Vec<codec::log::LogEntry>,
    bytes: usize,
    due: Option<Instant>,
}

impl HeldEntries {
    /// Holds back the request's entries and returns `None`, if they fit within `BYTES_MAX` and include no membership change. Any
    /// other request is returned. To keep the order, the caller must then send the entries from `take` before that request.
    pub(super) fn hold(&mut self, request: ApplyRequest) -> Option<ApplyRequest> {
        match request {
            ApplyRequest::Input(ApplyInput::Entries { entries, configurations }) if configurations.is_empty() => {
                let bytes = self.bytes + entries.iter().map(|entry| entry.data.len()).sum::<usize>();
                if bytes > BYTES_MAX {
                    return Some(ApplyRequest::Input(ApplyInput::Entries { entries, configurations }));
                }
                self.due.get_or_insert_with(|| Instant::now() + HOLD);
                self.entries.extend(entries);
                self.bytes = bytes;
                None
            }
            other => Some(other),
        }
    }

    /// Returns the time until the entries must be applied, or `None` if there are none.
    pub(super) fn due_in(&self) -> Option<Duration> {
        self.due.map(|due| due.saturating_duration_since(Instant::now()))
    }

    pub(super) fn take(&mut self) -> Option<ApplyRequest> {
        let Self { entries, due, .. } = std::mem::take(self);
        due.map(|_| ApplyRequest::Input(ApplyInput::Entries { entries, configurations: Vec::new() }))
    }
}

#[cfg(test)]
mod tests {
    use codec::log::{EntryKind, LogEntry};

    use super::*;

    fn entry(index: u64, bytes: usize) -> ApplyRequest {
        let entries = vec![LogEntry { index, term: 1, kind: EntryKind::Normal, data: vec![0; bytes].into() }];
        ApplyRequest::Input(ApplyInput::Entries { entries, configurations: Vec::new() })
    }

    #[test]
    fn small_entries_are_merged_in_order_and_other_requests_are_not_held() {
        let mut held = HeldEntries::default();
        assert!(held.hold(entry(1, 10)).is_none() && held.hold(entry(2, 10)).is_none());
        assert!(held.due_in().is_some_and(|due_in| due_in <= HOLD));
        assert!(held.hold(entry(3, BYTES_MAX)).is_some());
        assert!(held.hold(ApplyRequest::Input(ApplyInput::Role { leader: true, term: 2 })).is_some());
        let Some(ApplyRequest::Input(ApplyInput::Entries { entries, .. })) = held.take() else { panic!("entries were held") };
        assert_eq!(entries.iter().map(|entry| entry.index).collect::<Vec<_>>(), [1, 2]);
        assert!(held.take().is_none() && held.due_in().is_none());
    }
}
