//! The log entries that a node starts with. The data of applied entries stays on disk, where lagging followers can still get it.

use codec::log::LogEntry;

use crate::compaction::Compaction;

#[derive(Default)]
pub struct SavedEntries {
    pub(crate) entries: Vec<LogEntry>,
    sizes: Vec<u64>,
    /// The entries below this index have no data in memory.
    pub(crate) loaded_from: u64,
}

impl SavedEntries {
    /// Adds the next entries of the log, and frees the data of those below `applied_index`.
    pub fn extend(&mut self, entries: Vec<LogEntry>, applied_index: u64) {
        for mut entry in entries {
            self.sizes.push(entry.data.len() as u64);
            if entry.index < applied_index {
                (entry.data, self.loaded_from) = (bytes::Bytes::new(), entry.index + 1);
            }
            self.entries.push(entry);
        }
    }

    pub(crate) fn count_in(&self, compaction: &mut Compaction) {
        self.entries.iter().zip(&self.sizes).for_each(|(entry, size)| compaction.appended(entry.index, *size));
    }
}

impl From<Vec<LogEntry>> for SavedEntries {
    fn from(entries: Vec<LogEntry>) -> Self {
        let mut saved = Self::default();
        saved.extend(entries, 0);
        saved
    }
}
