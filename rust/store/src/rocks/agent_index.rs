//! The indexes of what agents hold and are asked for, in memory beside the database.
//!
//! Each poll reads them, and each task comes and goes in them: a scan of the database would pass over every deleted key until the
//! tables are merged. A snapshot of the database finds here what it would find there: keys come before their write and go after
//! it, those that went are remembered for a while, and the snapshot itself is asked for each key that may have changed since.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;

use codec::row::{Cf, Change, ReadError, index};
use parking_lot::RwLock;

/// Deleted keys that are remembered. A snapshot that is older reads the database.
const GONE_MAX: usize = 65_536;

type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

#[derive(Default)]
struct IndexState {
    rows: Rows,
    /// Deleted keys, each with the number of its write.
    gone: VecDeque<(u64, Vec<u8>)>,
    /// From this write on, `gone` has them all.
    gone_since: u64,
    begun: u64,
    ended: u64,
}

/// Shared by the one that writes and all who read.
pub(super) struct AgentIndex(RwLock<IndexState>);

pub(super) const INDEXES: [u8; 2] = [index::BY_AGENT, index::BY_CALL];

/// Whether a key, or all that a scan can find, is of these indexes.
pub(super) fn is_agent_index(cf: Cf, prefix: &[u8]) -> bool {
    cf == Cf::Index && prefix.first().is_some_and(|name| INDEXES.contains(name))
}

fn under<'r>(rows: &'r Rows, prefix: &'r [u8], start: &'r [u8]) -> impl Iterator<Item = (&'r Vec<u8>, &'r Vec<u8>)> {
    let from = (Bound::Included(start.max(prefix)), Bound::Unbounded);
    rows.range::<[u8], _>(from).take_while(move |(key, _)| key.starts_with(prefix))
}

impl AgentIndex {
    pub(super) fn new(rows: Rows) -> Self {
        Self(RwLock::new(IndexState { rows, ..IndexState::default() }))
    }

    /// To be called before a write: the keys that [`AgentIndex::end`] takes after it; `None` if it touches no such index.
    pub(super) fn begin(&self, changes: &[Change]) -> Option<Vec<Vec<u8>>> {
        let own = changes.iter().filter(|change| is_agent_index(change.cf, &change.key));
        // The last change of a key counts.
        let last: BTreeMap<_, _> = own.map(|change| (&change.key, &change.value)).collect();
        if last.is_empty() {
            return None;
        }
        let mut known = self.0.write();
        known.begun += 1;
        let mut deleted = Vec::new();
        for (key, value) in last {
            match value {
                Some(value) => drop(known.rows.insert(key.clone(), value.clone())),
                None => deleted.push(key.clone()),
            }
        }
        Some(deleted)
    }

    pub(super) fn end(&self, deleted: Vec<Vec<u8>>) {
        let mut known = self.0.write();
        let write = known.ended;
        for key in deleted {
            if known.rows.remove(&key).is_some() {
                known.gone.push_back((write, key));
            }
        }
        while known.gone.len() > GONE_MAX {
            known.gone_since = known.gone.pop_front().map_or(0, |(write, _)| write + 1);
        }
        known.ended += 1;
    }

    /// Writes that have ended: to be asked before a snapshot is taken.
    pub(super) fn ended(&self) -> u64 {
        self.0.read().ended
    }

    /// What is there now, for the one that writes.
    pub(super) fn scan(&self, prefix: &[u8], start: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) {
        let known = self.0.read_recursive();
        let _ = under(&known.rows, prefix, start).all(|(key, value)| visit(key, value));
    }

    /// What a snapshot holds that was taken after `ended` writes; `get` reads one of its rows. False, and nothing was visited, if it
    /// is too old to be told.
    pub(super) fn scan_at(
        &self,
        ended: u64,
        get: impl Fn(&[u8]) -> Result<Option<Vec<u8>>, ReadError>,
        (prefix, start): (&[u8], &[u8]),
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<bool, ReadError> {
        let known = self.0.read();
        if ended < known.gone_since {
            return Ok(false);
        }
        let mut rows: Rows = under(&known.rows, prefix, start).map(|(key, value)| (key.clone(), value.clone())).collect();
        let unchanged = known.begun == ended;
        let since = known.gone.iter().rev().take_while(|(write, _)| *write >= ended).map(|(_, key)| key);
        rows.extend(since.filter(|key| key.starts_with(prefix) && ***key >= *start).map(|key| (key.clone(), Vec::new())));
        drop(known);
        for (key, value) in rows {
            let found = if unchanged { Some(value) } else { get(&key)? };
            if found.is_some_and(|value| !visit(&key, &value)) {
                break;
            }
        }
        Ok(true)
    }
}
