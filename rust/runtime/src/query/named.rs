//! Lists by name: one page for locks, budgets, quotas and the operator's documents alike.

use codec::row::{Cf, StateRead};
use serde::Deserialize;

use super::list::{Page, after_cursor, cursor_at};
use super::{QueryError, Result, limits};

/// What such a list asks for.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NameQuery {
    /// Where there are several: a kind of document, `budget` or `quota`.
    #[serde(default)]
    pub kind: String,
    /// "" for what belongs to no tenant.
    #[serde(default)]
    pub tenant: String,
    /// Items of a page, cut to [`limits::PAGE_ITEMS_MAX`].
    pub limit: usize,
    #[serde(default)]
    pub cursor: Option<String>,
    /// Whether to count all.
    #[serde(default)]
    pub count: bool,
}

impl NameQuery {
    pub(super) fn check_tenant(&self) -> Result<()> {
        if self.tenant.len() > 255 {
            return Err(QueryError::Query("tenant is longer than 255 bytes".to_owned()));
        }
        Ok(())
    }
}

/// One page of the rows whose keys are `prefix` and a name; `write` gets the name and the row.
///
/// # Errors
/// [`QueryError::Query`] for a cursor of another query.
pub(super) fn by_name(
    rows: &dyn StateRead,
    query: &NameQuery,
    prefix: &[u8],
    mut write: impl FnMut(&mut Vec<u8>, &str, &[u8]) -> Result<()>,
) -> Result<Page> {
    by_key(rows, query, prefix, |out, key, value| write(out, &String::from_utf8_lossy(&key[prefix.len()..]), value))
}

/// As [`by_name`]; `write` gets the whole key.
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
    for (position, (key, value)) in found.iter().enumerate() {
        if position > 0 {
            items.push(b',');
        }
        write(&mut items, key, value)?;
    }
    items.push(b']');
    let next_cursor = found.last().filter(|_| more).map(|(key, _)| cursor_at(key));
    Ok(Page { items, next_cursor, count: if query.count { count(rows, Cf::Key, prefix)? } else { None } })
}

/// Rows whose keys begin with the prefix; `None` beyond [`limits::COUNT_SCAN_MAX`].
pub(super) fn count(rows: &dyn StateRead, cf: Cf, prefix: &[u8]) -> Result<Option<u64>> {
    let mut found = 0;
    rows.scan(cf, prefix, prefix, &mut |_, _| {
        found += 1;
        found <= limits::COUNT_SCAN_MAX
    })?;
    Ok((found <= limits::COUNT_SCAN_MAX).then_some(found as u64))
}
