//! Indexes of live tasks that exist only in memory: the tasks in each status, the tasks that each agent holds, and the tasks that
//! each agent is invited to bid on.
//!
//! Every task enters and leaves these indexes within moments. On disk, that would cost several writes for each task, and every
//! scan would have to skip the deleted keys until the next compaction.
//!
//! Both stores derive the indexes from the rows that they write, and present them as keys of [`Cf::Index`]. A store updates the
//! indexes before it writes the rows, and keeps a record of what each write changed. A view undoes the writes that its snapshot
//! does not contain, so its index keys always match its rows (invariants.md: indexes-match-rows).

mod lists;
mod placement;

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, OnceLock};

use codec::row::{Cf, ReadError, StateRead, Status, each_live_task, index, key};
use parking_lot::RwLock;

use lists::{Key, Lists, Toggle};

/// The first byte of the keys of live tasks by status. No stored index uses it.
const BY_LIVE_STATUS: u8 = b'S';
/// Maximum number of changes by earlier writes that are kept for open views. An older view builds the indexes from its own rows.
const UNDO_MAX: usize = 131_072;
/// A scan copies keys in chunks, so that it holds no lock while it visits them. The chunks grow from the first size to the last.
const CHUNK_KEYS_MIN: usize = 64;
const CHUNK_KEYS_MAX: usize = 4_096;

type Visit<'v> = &'v mut dyn FnMut(&[u8], &[u8]) -> bool;

/// Returns the key prefix of all tenants' tasks in a live status. The tenant follows it.
pub fn status_prefix(status: Status) -> [u8; 2] {
    [BY_LIVE_STATUS, status as u8]
}

/// Returns the key prefix of one tenant's tasks in a live status. The keys end like those of [`index::by_time`].
pub fn tenant_prefix(status: Status, tenant: &str) -> Vec<u8> {
    let mut prefix = status_prefix(status).to_vec();
    key::tenant(tenant, &mut prefix);
    prefix
}

/// Returns whether a scan with this prefix is served from memory.
pub(crate) fn is_in_memory(cf: Cf, prefix: &[u8]) -> bool {
    cf == Cf::Index && prefix.first().is_some_and(|name| [BY_LIVE_STATUS, index::BY_AGENT, index::BY_CALL].contains(name))
}

/// The in-memory indexes of one store, shared between its writer and all readers.
///
/// A store identifies its states by a *sequence number*, which every write increases.
#[derive(Debug, Default)]
pub(crate) struct LiveIndex {
    current: RwLock<Current>,
    /// Every open view holds a clone. While there is none, completed writes never have to be undone.
    views: Arc<()>,
}

#[derive(Debug, Default)]
struct Current {
    lists: Lists,
    /// The changes of recent writes, oldest first, each with the store's sequence number before the write.
    undo: VecDeque<(u64, Vec<Toggle>)>,
    /// Total number of changes in `undo`.
    undo_len: usize,
    /// The lowest sequence number whose state `undo` can restore.
    undo_from: u64,
}

/// A view's access to the indexes. Create it before the view's snapshot is taken.
pub(crate) struct LiveView {
    index: Arc<LiveIndex>,
    _open: Arc<()>,
    rebuilt: OnceLock<Result<LiveIndex, ReadError>>,
}

impl LiveIndex {
    /// Builds the indexes from stored rows. `rows` must not serve any scan from memory.
    pub(crate) fn load(rows: &dyn StateRead) -> Result<Self, ReadError> {
        let (mut lists, mut toggles) = (Lists::default(), Vec::new());
        let mut add = |cf, key: &[u8], value: &[u8]| {
            lists.change(cf, key, Some(value), &mut toggles);
            toggles.clear();
        };
        each_live_task(rows, &mut |id, value| add(Cf::Task, &id.0, value))?;
        rows.scan(Cf::Index, &[index::BY_CALL], &[], &mut |key, value| {
            add(Cf::Index, key, value);
            true
        })?;
        Ok(Self { current: RwLock::new(Current { lists, ..Current::default() }), views: Arc::default() })
    }

    /// Applies the changes of a write. Call this before the rows are written, with the store's current sequence number.
    pub(crate) fn publish<'c>(&self, sequence: u64, changes: impl Iterator<Item = (Cf, &'c [u8], Option<&'c [u8]>)>) {
        let current = &mut *self.current.write();
        let kept_max = if Arc::strong_count(&self.views) > 1 { UNDO_MAX } else { 0 };
        let mut toggles = Vec::new();
        while current.undo_len > kept_max
            && let Some((before, oldest)) = current.undo.pop_front()
        {
            (current.undo_from, current.undo_len) = (before + 1, current.undo_len - oldest.len());
            toggles = Vec::with_capacity(oldest.len());
        }
        for (cf, key, value) in changes {
            current.lists.change(cf, key, value, &mut toggles);
        }
        if !toggles.is_empty() {
            current.undo_len += toggles.len();
            current.undo.push_back((sequence, toggles));
        }
    }

    pub(crate) fn view(self: &Arc<Self>) -> LiveView {
        LiveView { index: self.clone(), _open: self.views.clone(), rebuilt: OnceLock::new() }
    }

    /// Scans the newest keys. This is meant for the thread that writes, because another thread could see keys before their rows.
    pub(crate) fn scan(&self, prefix: &[u8], start: &[u8], visit: Visit<'_>) {
        let unfinished = self.scan_at(u64::MAX, prefix, start, visit);
        assert!(unfinished.is_none(), "bug: the newest state of an index needs no record of earlier writes");
    }

    /// Scans the keys as they were at `sequence`. If that state can no longer be restored, returns the key at which it stopped.
    fn scan_at(&self, mut sequence: u64, prefix: &[u8], start: &[u8], visit: Visit<'_>) -> Option<Key> {
        // For each key that a later write has changed, whether it existed at `sequence`.
        let mut existed = BTreeMap::<Key, bool>::new();
        let (mut next, mut size) = (Key::from(start.max(prefix)), CHUNK_KEYS_MIN);
        loop {
            let current = self.current.read();
            if sequence < current.undo_from {
                return Some(next);
            }
            for (before, toggles) in current.undo.range(current.undo.partition_point(|(before, _)| *before < sequence)..) {
                for toggle in toggles.iter().filter(|toggle| toggle.may_start_with(prefix)) {
                    existed.entry(toggle.key()).or_insert(!toggle.added);
                }
                sequence = before + 1;
            }
            let mut keys: Vec<Key> = current.lists.keys(prefix, &next).take(size).collect();
            drop(current);
            let last = keys.get(size - 1).cloned();
            if !existed.is_empty() && !mutant::active("view-sees-later-index") {
                keys.retain(|key| !existed.contains_key(key));
                let in_chunk = |key: &Key| key.starts_with(prefix) && last.as_ref().is_none_or(|last| key <= last);
                let changed = existed.range(next..).take_while(|(key, _)| in_chunk(key));
                keys.extend(changed.filter(|(_, existed)| **existed).map(|(key, _)| key.clone()));
                keys.sort();
            }
            if !keys.iter().all(|key| visit(key, &[])) {
                return None;
            }
            (next, size) = (last?, (4 * size).min(CHUNK_KEYS_MAX));
            next.push(0);
        }
    }
}

impl LiveView {
    /// Scans the keys that match `stored`, the view's rows, which the store had at `sequence`.
    pub(crate) fn scan(
        &self,
        (stored, sequence): (&dyn StateRead, u64),
        prefix: &[u8],
        start: &[u8],
        visit: Visit<'_>,
    ) -> Result<(), ReadError> {
        if let Some(next) = self.index.scan_at(sequence, prefix, start, visit) {
            self.rebuilt.get_or_init(|| LiveIndex::load(stored)).as_ref().map_err(Clone::clone)?.scan(prefix, &next, visit);
        }
        Ok(())
    }
}
