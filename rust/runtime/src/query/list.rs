//! Lists the tasks that a search finds page by page, and defines the pages and cursors that all lists use.

use codec::row::{Cf, StateRead, index};

use super::json::Object;
use super::search::{Search, TaskQuery};
use super::task::{Detail, write};
use super::{QueryError, Result, limits, task_row};

pub(super) const CURSOR_END: &[u8] = b"\0cursor";

/// Returns up to `limit` tenants that have tasks, shorter names first, starting after the tenant `after`.
///
/// # Errors
/// Fails if the index cannot be read.
pub fn task_tenants(rows: &dyn StateRead, after: &str, limit: usize) -> Result<Vec<String>> {
    if after.len() > usize::from(u8::MAX) {
        return Ok(Vec::new());
    }
    let mut tenants: Vec<String> = Vec::new();
    while tenants.len() < limit {
        // This sorts after every time and id of the previous tenant.
        let start = [&index::by_time_prefix(tenants.last().map_or(after, String::as_str))[..], &[u8::MAX; 25]].concat();
        let mut next = None;
        rows.scan(Cf::Index, &[index::BY_TIME], &start, &mut |key, _| {
            next = key.get(2..2 + usize::from(key[1])).map(|name| String::from_utf8_lossy(name).into_owned());
            false
        })?;
        let Some(tenant) = next else { break };
        tenants.push(tenant);
    }
    Ok(tenants)
}

/// One page of a list.
#[derive(Debug)]
pub struct Page {
    /// The items, as a JSON array. A page scans a limited number of rows, so it can be short or even empty while `next_cursor` is
    /// set.
    pub items: Vec<u8>,
    pub next_cursor: Option<String>,
    /// Total number of matching items. `None` if no count was requested or it exceeds [`limits::COUNT_SCAN_MAX`].
    pub count: Option<u64>,
}

/// Returns one page of tasks, newest first.
///
/// # Errors
/// Returns [`QueryError::Query`] for an unknown status, an invalid id, or a cursor from a different query.
pub fn tasks(rows: &dyn StateRead, query: &TaskQuery) -> Result<Page> {
    let search = Search::new(rows, query)?;
    // Count first, so that the time which it takes is part of the time allowed for the page.
    let count = if query.count { search.count()? } else { None };
    let limit = query.limit.clamp(1, limits::PAGE_ITEMS_MAX);
    let detail = if query.brief { Detail::Addresses } else { Detail::Item };
    let (mut items, mut taken) = (vec![b'['], 0);
    let next_cursor = search.each(limit + 1, |id, found| {
        if taken > 0 {
            items.push(b',');
        }
        if query.ids_only {
            let mut object = Object::new(&mut items);
            object.id("id", &id.0);
            object.text("status", found.status().name());
            object.id("parent", &found.parent_id);
            object.end();
        } else {
            write(&mut items, rows, id, &task_row(rows, id)?.unwrap_or_default(), detail)?;
        }
        taken += 1;
        Ok(taken < limit && items.len() < limits::PAGE_BYTES_MAX)
    })?;
    items.push(b']');
    Ok(Page { items, next_cursor, count })
}

/// Builds a pagination cursor from the last scanned key and a fixed suffix, in hexadecimal. No other key sorts between a key and
/// its cursor. The endpoint that lists key-value entries uses the suffix to recognize cursors of other lists (see
/// `http/lists.py`).
pub(super) fn cursor_at(key: &[u8]) -> String {
    hex(&[key, CURSOR_END].concat())
}

pub(super) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

pub(super) fn foreign_cursor() -> QueryError {
    QueryError::Query(
        "the cursor does not belong to this query. Pass next_cursor from the previous page with the same filters, or omit \
         it to start over"
            .to_owned(),
    )
}

/// Returns the first key after a cursor.
pub(super) fn after_cursor(cursor: &str, prefix: &[u8]) -> Result<Vec<u8>> {
    let digit = |c: u8| (c as char).to_digit(16).map(|d| d as u8);
    let byte = |pair: &[u8]| Some((digit(pair[0])? << 4) | digit(*pair.get(1)?)?);
    let key: Option<Vec<u8>> = cursor.as_bytes().chunks(2).map(byte).collect();
    let mut key = key.filter(|key| key.starts_with(prefix) && !key.is_empty()).ok_or_else(foreign_cursor)?;
    key.push(0);
    Ok(key)
}

#[cfg(test)]
mod tests {
    use codec::row::Status;

    use super::super::testing::{CREATED_US, Rows, parsed, task_id};
    use super::*;

    fn query(limit: usize) -> TaskQuery {
        serde_json::from_value(serde_json::json!({"tenant": "default", "limit": limit})).expect("a query")
    }

    fn ids(page: &Page) -> Vec<String> {
        let items = parsed(&page.items);
        items.as_array().expect("array").iter().map(|t| t["id"].as_str().expect("id").to_owned()).collect()
    }

    fn seven() -> Rows {
        let mut rows = Rows::default();
        for number in 1..=7 {
            let status = if number % 2 == 0 { Status::Ready } else { Status::Completed };
            let mut task = rows.plain_task(number, status);
            if number > 4 {
                task.task_type = "other".to_owned();
                task.labels = vec![codec::command::Label { key: "k".into(), value: number.to_string() }];
            }
            rows.put_task(task_id(number), &task);
        }
        rows
    }

    /// Seven tasks are read in pages of three. Each appears exactly once, newest first, and the last page has no cursor.
    #[test]
    fn pages_have_no_gaps_or_duplicates() {
        let rows = seven();
        let (mut seen, mut cursor) = (Vec::new(), None);
        for _ in 0..3 {
            let page = tasks(&rows, &TaskQuery { cursor: cursor.take(), count: true, ..query(3) }).expect("page");
            assert_eq!(page.count, Some(7));
            seen.extend(ids(&page));
            cursor = page.next_cursor;
        }
        assert_eq!(cursor, None);
        let expected: Vec<String> = (1..=7).rev().map(|n| task_id(n).to_string()).collect();
        assert_eq!(seen, expected);
    }

    #[test]
    fn filters_narrow_the_list_and_the_count() {
        let rows = seven();
        let numbers = |q: TaskQuery| {
            let page = tasks(&rows, &TaskQuery { count: true, ..q }).expect("page");
            let found = ids(&page);
            assert_eq!(page.count, Some(found.len() as u64));
            found
        };
        let named = |wanted: &[u8]| wanted.iter().map(|n| task_id(*n).to_string()).collect::<Vec<_>>();
        assert_eq!(numbers(TaskQuery { status: Some("ready".into()), ..query(10) }), named(&[6, 4, 2]));
        assert_eq!(numbers(TaskQuery { task_type: Some("other".into()), ..query(10) }), named(&[7, 6, 5]));
        let both = TaskQuery { task_type: Some("other".into()), status: Some("ready".into()), ..query(10) };
        assert_eq!(numbers(both), named(&[6]));
        assert_eq!(numbers(TaskQuery { label: Some(("k".into(), "5".into())), ..query(10) }), named(&[5]));
        assert_eq!(numbers(TaskQuery { created_after_us: Some(CREATED_US + 5), ..query(10) }), named(&[7, 6]));
        assert_eq!(numbers(TaskQuery { tenant: "another".into(), ..query(10) }), named(&[]));
    }

    #[test]
    fn children_are_listed_in_submission_order() {
        let mut rows = Rows::default();
        rows.child(1, 3, "b", Status::Ready, &[]);
        rows.child(1, 2, "a", Status::Ready, &[]);
        let page = tasks(&rows, &TaskQuery { parent: Some(task_id(1).to_string()), ..query(10) }).expect("page");
        assert_eq!(ids(&page), [task_id(2).to_string(), task_id(3).to_string()]);
    }

    #[test]
    fn a_cursor_from_another_query_is_rejected() {
        let rows = seven();
        let ready = TaskQuery { status: Some("ready".into()), ..query(1) };
        let cursor = tasks(&rows, &ready).expect("page").next_cursor.expect("more");
        for bad in [cursor.as_str(), "zz", "7", "ü", ""] {
            let refused = tasks(&rows, &TaskQuery { cursor: Some(bad.to_owned()), ..query(1) });
            assert!(matches!(refused, Err(QueryError::Query(_))), "{bad}");
        }
    }
}
