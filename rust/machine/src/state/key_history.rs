//! Reads the current and historical values of keys.
//!
//! The value of a key at a revision is its current row if that row is old enough, and otherwise the history row that was current
//! at that revision. History is available from [`oldest_key_revision`] onwards.

use std::collections::BTreeMap;

use codec::row::{self, Cf, KeyRow, MetaRow, ReadError, SharedKind, StateRead, key};

use crate::core::version::KEY_HISTORY_VERSION;

/// Returns the oldest revision at which all keys can still be read.
pub fn oldest_key_revision(meta: &MetaRow) -> u64 {
    if meta.machine_version < KEY_HISTORY_VERSION {
        return meta.revision;
    }
    meta.events_first_revision.saturating_sub(1).max(meta.key_history_from)
}

/// A request for one page of the tenant's keys that start with `prefix`.
#[derive(Clone, Copy, Debug)]
pub struct KeyRange<'a> {
    pub tenant: &'a str,
    pub prefix: &'a str,
    /// If set, only keys that sort after this one are returned.
    pub after: Option<&'a str>,
    /// The revision at which to read the keys, or `None` for their current values.
    pub revision: Option<u64>,
    /// Maximum number of keys in the page. The page also ends after examining `rows_max` rows or collecting about `bytes_max`
    /// bytes of values.
    pub keys_max: usize,
    pub rows_max: usize,
    pub bytes_max: usize,
}

/// One page of keys, in order.
#[derive(Debug, Default)]
pub struct KeyPiece {
    pub rows: BTreeMap<String, KeyRow>,
    /// The last key examined, if there may be more keys after it.
    pub reached: Option<String>,
}

/// The keys collected so far by one scan of either the current values or the history, with counts of the rows and bytes read.
#[derive(Default)]
struct Taken {
    piece: KeyPiece,
    looked: usize,
    bytes: usize,
}

impl Taken {
    /// Counts an examined key, and adds its row to the page if one is given. Returns false when the page is full.
    fn take(&mut self, range: &KeyRange<'_>, name: &str, row: Option<KeyRow>) -> bool {
        self.looked += 1;
        if let Some(row) = row {
            self.bytes += row.value.len();
            self.piece.rows.insert(name.to_owned(), row);
        }
        let full = self.piece.rows.len() >= range.keys_max || self.looked >= range.rows_max || self.bytes >= range.bytes_max;
        if full {
            self.piece.reached = Some(name.to_owned());
        }
        !full
    }
}

fn decoded(name: &str, value: &[u8]) -> Result<KeyRow, ReadError> {
    row::decode(value).map_err(|error| ReadError::Damaged(format!("the stored row of key {name:?} cannot be decoded: {error}")))
}

/// Returns a key's row as of `revision`, which must not be older than [`oldest_key_revision`].
///
/// # Errors
/// Fails if a row cannot be read.
pub fn key_at(rows: &dyn StateRead, tenant: &str, name: &str, revision: u64) -> Result<Option<KeyRow>, ReadError> {
    let now = rows.get(Cf::Key, &key::tenant_scoped(tenant, name))?.map(|value| decoded(name, &value)).transpose()?;
    if now.as_ref().is_some_and(|row| row.revision <= revision) {
        return Ok(now);
    }
    let start = key::shared(SharedKind::KeyHistory, &key::key_history(tenant, name, revision));
    let prefix = &start[..start.len() - 8];
    let mut past = None;
    rows.scan(Cf::Key, prefix, &start, &mut |_, value| {
        past = Some(decoded(name, value));
        false
    })?;
    Ok(past.transpose()?.filter(|row| row.replaced_revision > revision))
}

/// Returns one page of keys. If the range has a revision, it must not be older than [`oldest_key_revision`].
///
/// # Errors
/// Fails if a row cannot be read.
pub fn keys(rows: &dyn StateRead, range: &KeyRange<'_>) -> Result<KeyPiece, ReadError> {
    // Read one extra key to find out whether there is another page.
    let wide = KeyRange { keys_max: range.keys_max + 1, ..*range };
    let mut piece = present(rows, &wide)?;
    if let Some(revision) = range.revision {
        let past = past(rows, &wide, revision)?;
        piece.rows.extend(past.rows);
        // The scans of current and historical values may have stopped at different keys. The merged page is complete only up to
        // the smaller of those two keys.
        piece.reached = [piece.reached, past.reached].into_iter().flatten().min();
    }
    if piece.rows.len() > range.keys_max {
        let last = piece.rows.keys().nth(range.keys_max.saturating_sub(1)).cloned();
        piece.reached = [piece.reached, last].into_iter().flatten().min();
    }
    if let Some(reached) = &piece.reached {
        piece.rows.retain(|name, _| name <= reached);
    }
    Ok(piece)
}

fn present(rows: &dyn StateRead, range: &KeyRange<'_>) -> Result<KeyPiece, ReadError> {
    let own = key::tenant_scoped(range.tenant, "").len();
    let prefix = key::tenant_scoped(range.tenant, range.prefix);
    // Keys cannot contain NUL, so appending one gives the position immediately after `after`.
    let start = range.after.map_or_else(|| prefix.clone(), |after| [&key::tenant_scoped(range.tenant, after)[..], &[0]].concat());
    let (mut taken, mut broken) = (Taken::default(), Ok(()));
    rows.scan(Cf::Key, &prefix, &start, &mut |row_key, value| {
        let name = String::from_utf8_lossy(&row_key[own..]);
        match decoded(&name, value) {
            Ok(row) => {
                let wanted = range.revision.is_none_or(|revision| row.revision <= revision);
                taken.take(range, &name, wanted.then_some(row))
            }
            Err(error) => {
                broken = Err(error);
                false
            }
        }
    })?;
    broken.map(|()| taken.piece)
}

/// Reads the keys that have been overwritten or deleted since `revision` from the history, seeking from one key to the next.
fn past(rows: &dyn StateRead, range: &KeyRange<'_>, revision: u64) -> Result<KeyPiece, ReadError> {
    let own = key::key_history_prefix(range.tenant, "");
    let prefix = key::key_history_prefix(range.tenant, range.prefix);
    let behind = |name: &str| [&own[..], name.as_bytes(), &[1]].concat();
    let mut start = range.after.map_or_else(|| prefix.clone(), behind);
    let mut taken = Taken::default();
    loop {
        let mut found = None;
        rows.scan(Cf::Key, &prefix, &start, &mut |row_key, value| {
            found = Some((row_key.to_vec(), value.to_vec()));
            false
        })?;
        let Some((row_key, value)) = found else { return Ok(taken.piece) };
        let Some(name) = key::key_of_history(&row_key, &own) else {
            return Err(ReadError::Damaged("a row in the key history has a malformed key".into()));
        };
        let newest = key::shared(SharedKind::KeyHistory, &key::key_history(range.tenant, name, revision));
        if row_key < newest {
            start = newest;
            continue;
        }
        let row = decoded(name, &value)?;
        if !taken.take(range, name, Some(row).filter(|row| row.replaced_revision > revision)) {
            return Ok(taken.piece);
        }
        start = behind(name);
    }
}
