//! Reading keys, as they are and as they were. Nothing here changes anything.
//!
//! What always holds: a key's row at a revision is the stored one if it is that old, else the past one that was there then;
//! past rows are kept from [`oldest_key_revision`] on.

use std::collections::BTreeMap;

use codec::row::{self, Cf, KeyRow, MetaRow, ReadError, SharedKind, StateRead, key};

use crate::core::version::KEY_HISTORY_VERSION;

/// The oldest revision at which all keys can still be read.
pub fn oldest_key_revision(meta: &MetaRow) -> u64 {
    if meta.machine_version < KEY_HISTORY_VERSION {
        return meta.revision;
    }
    meta.events_first_revision.saturating_sub(1).max(meta.key_history_from)
}

/// A piece of the keys of a tenant that begin with `prefix`.
#[derive(Clone, Copy, Debug)]
pub struct KeyRange<'a> {
    pub tenant: &'a str,
    pub prefix: &'a str,
    /// Only keys behind this one.
    pub after: Option<&'a str>,
    /// As they were then; `None` for now.
    pub revision: Option<u64>,
    /// Keys of the piece, rows looked at for it, and about how many bytes its values have. It ends at the first of
    /// these bounds.
    pub keys_max: usize,
    pub rows_max: usize,
    pub bytes_max: usize,
}

/// Keys in order.
#[derive(Debug, Default)]
pub struct KeyPiece {
    pub rows: BTreeMap<String, KeyRow>,
    /// There may be more behind this one.
    pub reached: Option<String>,
}

/// What one source of rows has come to: everything up to `reached`.
#[derive(Default)]
struct Taken {
    piece: KeyPiece,
    looked: usize,
    bytes: usize,
}

impl Taken {
    /// Takes note of a key, with its row if it is wanted; false when the piece is full.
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
    row::decode(value).map_err(|error| ReadError::Damaged(format!("the key {name:?} cannot be decoded: {error}")))
}

/// The key's row after the command of `revision`, which must not be older than [`oldest_key_revision`].
///
/// # Errors
/// If a row cannot be read.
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

/// Keys of a range. A revision must not be older than [`oldest_key_revision`].
///
/// # Errors
/// If a row cannot be read.
pub fn keys(rows: &dyn StateRead, range: &KeyRange<'_>) -> Result<KeyPiece, ReadError> {
    // One more tells whether there is more.
    let wide = KeyRange { keys_max: range.keys_max + 1, ..*range };
    let mut piece = present(rows, &wide)?;
    if let Some(revision) = range.revision {
        let past = past(rows, &wide, revision)?;
        piece.rows.extend(past.rows);
        // Up to the nearer end, both are whole.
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
    // No key holds a NUL, so this is just behind `after`.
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

/// Keys that have been written again or deleted since: from one key to the next by jumps.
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
            return Err(ReadError::Damaged("a key of the history is malformed".into()));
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
