//! Collects the events of consecutive commands in one row.

use codec::row::{EventRowBuilder, key};

/// Size at which a row takes no further commands. A watch has to decode a whole row to read any event in it.
const ROW_BYTES: usize = 64 << 10;

/// The event row that the current log entry is filling.
#[derive(Default)]
pub(crate) struct OpenEventRow {
    events: EventRowBuilder,
    /// The number of events of each revision, from the first to the last one that has any.
    counts: Vec<u32>,
    last_revision: u64,
}

impl OpenEventRow {
    /// Moves a command's events into the row.
    pub(crate) fn add(&mut self, revision: u64, events: &mut EventRowBuilder) {
        if !self.counts.is_empty() && !mutant::active("event-counts-skip-empty-revision") {
            self.counts.extend((self.last_revision + 1..revision).map(|_| 0));
        }
        self.counts.push(events.count());
        self.events.append(events);
        self.last_revision = revision;
    }

    pub(crate) fn is_full(&self) -> bool {
        self.events.bytes() >= ROW_BYTES
    }

    /// Returns the row's key and value, or `None` if it has no events, and starts a new row.
    pub(crate) fn close(&mut self, wall_us: u64) -> Option<(Vec<u8>, Vec<u8>)> {
        let counts = match self.counts.as_slice() {
            [] => return None,
            [_] => &[][..],
            counts => counts,
        };
        let value = self.events.finish(wall_us, counts);
        self.counts.clear();
        Some((key::event(self.last_revision), value))
    }
}
