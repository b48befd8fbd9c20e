//! Pagination by name, shared by the lists of locks, budgets, quotas and operator documents.

use codec::row::{Cf, StateRead};
use serde::Deserialize;

use super::list::{Page, after_cursor, cursor_at};
use super::{QueryError, Result, limits};

/// The parameters of a list that is ordered by name.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NameQuery {
    /// The type of object to list, for queries that serve several types. It is a document kind, `budget` or `quota`.
    #[serde(default)]
    pub kind: String,
    /// The tenant to list. Empty for objects that belong to no tenant.
    #[serde(default)]
    pub tenant: String,
    /// Page size, capped at [`limits::PAGE_ITEMS_MAX`].
    pub limit: usize,
    #[serde(default)]
    pub cursor: Option<String>,
    /// Whether to count all items.
    #[serde(default)]
    pub count: bool,
    /// Selects the names that start with this.
    #[serde(default)]
    pub prefix: String,
    /// For sessions, puts the most recently used first.
    #[serde(default)]
    pub by_use: bool,
}

impl NameQuery {
    pub(super) fn check_tenant(&self) -> Result<()> {
        if self.tenant.len() > 255 {
            return Err(QueryError::Query("tenant must be at most 255 bytes long".to_owned()));
        }
        Ok(())
    }
}

/// Returns one page of the rows whose keys consist of `prefix` and a name. Calls `write` with each name and row.
///
/// # Errors
/// Returns [`QueryError::Query`] for a cursor from a different query.
pub(super) fn by_name(
    rows: &dyn StateRead,
    query: &NameQuery,
    prefix: &[u8],
    mut write: impl FnMut(&mut Vec<u8>, &str, &[u8]) -> Result<()>,
) -> Result<Page> {
    let selected = [prefix, query.prefix.as_bytes()].concat();
    by_key(rows, query, &selected, |out, key, value| write(out, &String::from_utf8_lossy(&key[prefix.len()..]), value))
}

/// Like [`by_name`], but passes the whole key to `write`.
pub(super) fn by_key(
    rows: &dyn StateRead,
    query: &NameQuery,
    prefix: &[u8],
    mut write: impl FnMut(&mut Vec<u8>, &[u8], &[u8]) -> Result<()>,
) -> Result<Page> {
    let start = query.cursor.as_ref().map_or_else(|| Ok(prefix.to_vec()), |cursor| after_cursor(cursor, prefix))?;
    let limit = query.limit.clamp(1, limits::PAGE_ITEMS_MAX);
    let (mut found, mut bytes, mut more) = (Vec::new(), 0, false);
    rows.scan(Cf::Key, prefix, &start, &mut |key, value| {
        more = found.len() == limit || bytes >= limits::PAGE_BYTES_MAX;
        if !more {
            bytes += value.len();
            found.push((key.to_vec(), value.to_vec()));
        }
        !more
    })?;
    let mut items = vec![b'['];
    let mut taken = 0;
    for (key, value) in &found {
        // Check the size again, because a JSON item can be several times larger than its row.
        if items.len() >= limits::PAGE_BYTES_MAX {
            more = true;
            break;
        }
        items.extend((taken > 0).then_some(b','));
        write(&mut items, key, value)?;
        taken += 1;
    }
    items.push(b']');
    let next_cursor = found[..taken].last().filter(|_| more).map(|(key, _)| cursor_at(key));
    Ok(Page { items, next_cursor, count: if query.count { count(rows, Cf::Key, prefix)? } else { None } })
}

/// Counts the rows whose keys start with the prefix. Returns `None` for more than [`limits::COUNT_SCAN_MAX`] rows.
pub(super) fn count(rows: &dyn StateRead, cf: Cf, prefix: &[u8]) -> Result<Option<u64>> {
    let mut found = 0;
    rows.scan(cf, prefix, prefix, &mut |_, _| {
        found += 1;
        found <= limits::COUNT_SCAN_MAX
    })?;
    Ok((found <= limits::COUNT_SCAN_MAX).then_some(found as u64))
}
