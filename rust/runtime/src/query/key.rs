//! Reads replicated keys and key ranges, at the current or a past revision, and the leases that keys are attached to.

use codec::row::{self, Cf, KeyRow, LeaseRow, SharedKind, StateRead};
use machine::KeyRange;
use serde::Deserialize;

use super::json::Object;
use super::named::count;
use super::{QueryError, Result, get, json, limits, meta};

/// Maximum number of keys listed for a lease.
const LEASE_KEYS_SHOWN: usize = 1_000;

/// A JSON object and its revision for `If-Match`.
#[derive(Debug)]
pub struct KeyAnswer {
    pub json: Vec<u8>,
    pub revision: u64,
}

/// The parameters of a key range query.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KeyQuery {
    pub tenant: String,
    #[serde(default)]
    pub prefix: String,
    /// Page size, capped at [`limits::PAGE_ITEMS_MAX`].
    pub limit: usize,
    /// The last key of the previous page.
    #[serde(default)]
    pub after: Option<String>,
    /// If set, reads the keys as they were at this revision.
    #[serde(default)]
    pub revision: Option<u64>,
    /// Whether to count all matching keys. Ignored when reading a past revision.
    #[serde(default)]
    pub count: bool,
}

/// A page of keys in order.
#[derive(Debug)]
pub struct KeyPage {
    /// The oldest revision that can be read. If the query asked for an older revision, `items` is empty.
    pub oldest: u64,
    /// The keys, as a JSON array.
    pub items: Vec<u8>,
    /// If more keys follow, the value to pass as `after` for the next page.
    pub next_after: Option<String>,
    pub count: Option<u64>,
}

/// Returns a key, or `None` if it does not exist.
pub fn key(rows: &dyn StateRead, tenant: &str, name: &str) -> Result<Option<KeyAnswer>> {
    if tenant.len() > 255 {
        return Ok(None);
    }
    let row = get::<KeyRow>(rows, Cf::Key, &row::key::tenant_scoped(tenant, name))?;
    Ok(row.map(|row| answer(name, &row)))
}

/// Returns the oldest readable revision and the key as it was at `revision`. The key is `None` if `revision` is too old.
pub fn key_at(rows: &dyn StateRead, tenant: &str, name: &str, revision: u64) -> Result<(u64, Option<KeyAnswer>)> {
    let oldest = machine::oldest_key_revision(&meta(rows)?);
    if tenant.len() > 255 || revision < oldest {
        return Ok((oldest, None));
    }
    let row = machine::key_at(rows, tenant, name, revision)?;
    Ok((oldest, row.map(|row| answer(name, &row))))
}

/// Returns one page of the keys that start with a prefix.
///
/// # Errors
/// Returns [`QueryError::Query`] if the tenant is empty or too long.
pub fn keys(rows: &dyn StateRead, query: &KeyQuery) -> Result<KeyPage> {
    if query.tenant.is_empty() || query.tenant.len() > 255 {
        return Err(QueryError::Query("tenant must be 1 to 255 bytes long".to_owned()));
    }
    let oldest = machine::oldest_key_revision(&meta(rows)?);
    if query.revision.is_some_and(|revision| revision < oldest) {
        return Ok(KeyPage { oldest, items: b"[]".to_vec(), next_after: None, count: None });
    }
    let piece = machine::keys(
        rows,
        &KeyRange {
            tenant: &query.tenant,
            prefix: &query.prefix,
            after: query.after.as_deref(),
            revision: query.revision,
            keys_max: query.limit.clamp(1, limits::PAGE_ITEMS_MAX),
            rows_max: limits::PAGE_SCAN_MAX,
            bytes_max: limits::PAGE_BYTES_MAX,
        },
    )?;
    let mut items = Vec::new();
    json::array(&mut items, &piece.rows, |out, (name, row)| write(out, name, row));
    let prefix = row::key::tenant_scoped(&query.tenant, &query.prefix);
    let count = if query.count && query.revision.is_none() { count(rows, Cf::Key, &prefix)? } else { None };
    Ok(KeyPage { oldest, items, next_after: piece.reached, count })
}

/// Returns a lease with its remaining time and its first keys, or `None` if it has expired or was revoked.
pub fn lease(rows: &dyn StateRead, tenant: &str, id: &str) -> Result<Option<Vec<u8>>> {
    if tenant.len() > 255 || id.len() > 255 {
        return Ok(None);
    }
    let name = row::key::tenant_scoped(tenant, id);
    let found = get::<LeaseRow>(rows, Cf::Key, &row::key::shared(SharedKind::Lease, &name))?;
    let Some(row) = found.filter(|row| !row.ending) else { return Ok(None) };
    let prefix = row::index::by_lease_prefix(&name);
    let mut keys = Vec::new();
    rows.scan(Cf::Index, &prefix, &prefix, &mut |key, _| {
        keys.push(String::from_utf8_lossy(&key[prefix.len()..]).into_owned());
        keys.len() < LEASE_KEYS_SHOWN
    })?;
    let mut json = Vec::new();
    let mut object = Object::new(&mut json);
    object.text("id", id);
    object.number("ttl_ms", row.ttl_ms);
    object.number("expires_in_ms", row.expires_cluster_us.saturating_sub(meta(rows)?.cluster_us) / 1_000);
    object.number("revision", row.revision);
    object.texts("keys", keys.iter().map(String::as_str));
    object.end();
    Ok(Some(json))
}

fn answer(name: &str, row: &KeyRow) -> KeyAnswer {
    let mut json = Vec::with_capacity(row.value.len() + 128);
    write(&mut json, name, row);
    KeyAnswer { json, revision: row.revision }
}

fn write(out: &mut Vec<u8>, name: &str, row: &KeyRow) {
    let mut object = Object::new(out);
    object.text("key", name);
    object.raw("value", &row.value);
    object.number("revision", row.revision);
    object.number("create_revision", row.create_revision);
    object.number("version", row.version);
    object.text_or_null("lease", &row.lease);
    object.end();
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Rows, parsed};
    use super::*;
    use codec::row::MetaRow;
    use serde_json::json;

    #[test]
    fn a_key_is_found_in_its_tenant_only() {
        let mut rows = Rows::default();
        let stored = KeyRow { value: b"{\"a\": 1.0}".to_vec(), revision: 7, create_revision: 3, version: 2, ..KeyRow::default() };
        rows.put(Cf::Key, row::key::tenant_scoped("default", "k"), row::encode(&stored));
        let found = key(&rows, "default", "k").expect("read").expect("there");
        assert_eq!(found.revision, 7);
        let expected = r#"{"key":"k","value":{"a": 1.0},"revision":7,"create_revision":3,"version":2,"lease":null}"#;
        assert_eq!(String::from_utf8_lossy(&found.json), expected);
        for (tenant, name) in [("other", "k"), ("default", "kk"), (&*"t".repeat(300), "k")] {
            assert!(key(&rows, tenant, name).expect("read").is_none());
        }
    }

    /// There are three keys. The second key had a different value at revision 5.
    #[test]
    fn ranges_can_be_paged_and_read_at_past_revisions() {
        let mut rows = Rows::default();
        rows.put(
            Cf::Meta,
            Vec::new(),
            row::encode(&MetaRow { revision: 9, events_first_revision: 4, machine_version: 2, ..MetaRow::default() }),
        );
        let stored = |revision, value: &str| KeyRow { value: value.into(), revision, ..KeyRow::default() };
        for (name, revision) in [("a/1", 1), ("a/2", 8), ("a/3", 2), ("b", 3)] {
            rows.put(Cf::Key, row::key::tenant_scoped("default", name), row::encode(&stored(revision, "2")));
        }
        let past = row::key::shared(SharedKind::KeyHistory, &row::key::key_history("default", "a/2", 4));
        rows.put(Cf::Key, past, row::encode(&KeyRow { replaced_revision: 8, ..stored(4, "1") }));
        let page = |limit, after: Option<&str>, revision| {
            let query = json!({"tenant": "default", "prefix": "a/", "limit": limit, "after": after, "revision": revision});
            let page = keys(&rows, &serde_json::from_value(query).expect("a query")).expect("read");
            let items = parsed(&page.items);
            let shown = items.as_array().expect("an array").iter().map(|k| format!("{}={}", k["key"], k["value"]));
            (shown.collect::<Vec<_>>().join(" ").replace('"', ""), page.next_after)
        };
        assert_eq!(page(2, None, None), ("a/1=2 a/2=2".into(), Some("a/2".into())));
        assert_eq!(page(2, Some("a/2"), None), ("a/3=2".into(), None));
        assert_eq!(page(3, None, Some(7)), ("a/1=2 a/2=1 a/3=2".into(), None));
        assert_eq!(page(3, None, Some(3)), ("a/1=2 a/3=2".into(), None), "the second key did not exist yet");
        assert_eq!(page(3, None, Some(2)), (String::new(), None), "the revision is too old to be read");
        assert_eq!(key_at(&rows, "default", "a/2", 2).expect("read").0, 3);
    }
}
