//! Reads conflict records, either by id or as a list with the newest first.

use codec::TaskId;
use codec::row::{self, Cf, ConflictKind, ConflictRow, SharedKind, StateRead, index, key};
use codec::rule::Rule;
use serde::Deserialize;

use super::claims::{Holders, name_task};
use super::json::{self, Object};
use super::list::{after_cursor, cursor_at};
use super::{Page, QueryError, Result, get, limits};

/// The parameters of `GET /conflicts`.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ConflictQuery {
    pub tenant: String,
    /// Lists only conflicts of the [`ConflictKind`] with this name.
    #[serde(default)]
    pub kind: Option<String>,
    /// Lists only conflicts that involve the task with this UUID.
    #[serde(default)]
    pub task: Option<String>,
    #[serde(default)]
    pub open: Option<bool>,
    /// Page size, capped at [`limits::PAGE_ITEMS_MAX`].
    pub limit: usize,
    #[serde(default)]
    pub cursor: Option<String>,
    /// Whether to count all matching conflicts.
    #[serde(default)]
    pub count: bool,
}

/// Parses a conflict id such as `17-0` into its revision and position.
fn parts(id: &str) -> Option<(u64, u32)> {
    let (revision, position) = id.split_once('-')?;
    Some((revision.parse().ok()?, position.parse().ok()?))
}

fn record(rows: &dyn StateRead, tenant: &str, revision: u64, position: u32) -> Result<Option<ConflictRow>> {
    get(rows, Cf::Key, &key::shared(SharedKind::Conflict, &key::conflict(tenant, revision, position)))
}

/// Returns a conflict as a JSON object, or `None` if it does not exist.
pub fn conflict(rows: &dyn StateRead, tenant: &str, id: &str) -> Result<Option<Vec<u8>>> {
    let Some((revision, position)) = parts(id).filter(|_| tenant.len() <= 255) else { return Ok(None) };
    let Some(found) = record(rows, tenant, revision, position)? else { return Ok(None) };
    let mut out = Vec::new();
    write(&mut out, rows, &found, position, &mut Holders::default())?;
    Ok(Some(out))
}

/// Returns one page of conflicts, newest first.
///
/// # Errors
/// Returns [`QueryError::Query`] for an unknown kind, an invalid task id, or a cursor from a different query.
pub fn conflicts(rows: &dyn StateRead, query: &ConflictQuery) -> Result<Page> {
    let wrong = |what: &str| QueryError::Query(what.to_owned());
    if query.tenant.len() > 255 {
        return Err(wrong("tenant must be at most 255 bytes long"));
    }
    let kind = match &query.kind {
        None => None,
        Some(name) => {
            let unknown = || wrong(&format!("kind must be resource, dependency, timing or state, got {name:?}"));
            Some(ConflictKind::ALL.into_iter().find(|k| k.name() == name).ok_or_else(unknown)?)
        }
    };
    let task = match &query.task {
        None => None,
        Some(id) => Some(TaskId::parse(id).ok_or_else(|| wrong(&format!("task must be a task id (a UUID), got {id:?}")))?),
    };
    let (cf, prefix) = match task {
        Some(task) => (Cf::Index, index::by_conflict_prefix(task)),
        None => (Cf::Key, key::shared(SharedKind::Conflict, &key::tenant_scoped(&query.tenant, ""))),
    };
    let find = |found: &[u8]| -> Result<Option<(u32, ConflictRow)>> {
        let at = match task {
            Some(_) => index::conflict_at_end(found),
            None => key::conflict_at_end(found),
        };
        let Some((revision, position)) = at else { return Ok(None) };
        let row = record(rows, &query.tenant, revision, position)?;
        let fits =
            |row: &ConflictRow| kind.is_none_or(|kind| row.kind() == kind) && query.open.is_none_or(|open| row.open == open);
        Ok(row.filter(fits).map(|row| (position, row)))
    };
    let start = query.cursor.as_ref().map_or(Ok(prefix.clone()), |cursor| after_cursor(cursor, &prefix))?;
    let keys = keys_from(rows, cf, &prefix, &start, limits::PAGE_SCAN_MAX + 1)?;
    let limit = query.limit.clamp(1, limits::PAGE_ITEMS_MAX);
    let (mut items, mut taken, mut seen) = (vec![b'['], 0, 0);
    let mut holders = Holders::default();
    for found in keys.iter().take(limits::PAGE_SCAN_MAX) {
        if taken == limit || items.len() >= limits::PAGE_BYTES_MAX {
            break;
        }
        seen += 1;
        let Some((position, row)) = find(found)? else { continue };
        if taken > 0 {
            items.push(b',');
        }
        write(&mut items, rows, &row, position, &mut holders)?;
        taken += 1;
    }
    items.push(b']');
    let next_cursor = (seen < keys.len()).then(|| cursor_at(&keys[seen - 1]));
    let count =
        if query.count { count(&keys_from(rows, cf, &prefix, &prefix, limits::COUNT_SCAN_MAX + 1)?, find)? } else { None };
    Ok(Page { items, next_cursor, count })
}

/// Counts the keys for which `find` returns a value. Returns `None` for more than [`limits::COUNT_SCAN_MAX`] keys.
fn count<T>(keys: &[Vec<u8>], find: impl Fn(&[u8]) -> Result<Option<T>>) -> Result<Option<u64>> {
    if keys.len() > limits::COUNT_SCAN_MAX {
        return Ok(None);
    }
    let mut count = 0;
    for found in keys {
        count += u64::from(find(found)?.is_some());
    }
    Ok(Some(count))
}

fn keys_from(rows: &dyn StateRead, cf: Cf, prefix: &[u8], start: &[u8], most: usize) -> Result<Vec<Vec<u8>>> {
    let mut keys = Vec::new();
    rows.scan(cf, prefix, start, &mut |found, _| {
        keys.push(found.to_vec());
        keys.len() < most
    })?;
    Ok(keys)
}

fn write(out: &mut Vec<u8>, rows: &dyn StateRead, row: &ConflictRow, position: u32, holders: &mut Holders) -> Result<()> {
    let task_of = |id: &[u8]| TaskId::from_slice(id).map_or(Ok(None), |id| super::task_row(rows, id));
    let parties = row.parties.iter().map(|party| Ok((party, task_of(&party.task_id)?))).collect::<Result<Vec<_>>>()?;
    let mut object = Object::new(out);
    object.text("id", &format!("{}-{position}", row.revision));
    object.text("kind", row.kind().name());
    object.text("subject", &row.subject);
    json::array(object.value("parties"), &parties, |out, (party, task)| {
        let mut object = Object::new(out);
        object.id("task_id", &party.task_id);
        object.number("epoch", party.epoch.into());
        object.text_or_null("name", &party.name);
        if let Some(task) = task {
            name_task(&mut object, task);
        }
        object.end();
    });
    if let Some((_, Some(waiter))) = parties.first().filter(|_| row.open) {
        holders.write(&mut object, rows, waiter)?;
    }
    object.text("expected", &row.expected);
    object.text("found", &row.found);
    let rule = row.rule.and_then(|rule| serde_json::to_vec(&Rule(rule)).ok());
    object.raw_or_null("policy", rule.as_deref());
    match row.winner.checked_sub(1).and_then(|at| row.parties.get(at as usize)) {
        Some(winner) if !winner.task_id.is_empty() => object.id("winner", &winner.task_id),
        Some(winner) => object.text_or_null("winner", &winner.name),
        None => object.null("winner"),
    }
    object.text("why", &row.why);
    object.texts("undone", row.undone.iter().map(String::as_str));
    object.boolean("open", row.open);
    object.boolean("resolved", row.resolved_revision > 0);
    object.time("at", row.wall_us);
    object.number("revision", row.revision.max(row.resolved_revision));
    object.end();
    Ok(())
}

/// Explains why a ready task is blocked by another task that has claimed the same resource. The explanation names that task and
/// states whether it reads or writes the resource.
pub(super) fn waits_for(rows: &dyn StateRead, task: &row::TaskRow) -> Result<Option<Vec<u8>>> {
    if task.held_back() != row::HeldBack::Claim {
        return Ok(None);
    }
    let holder = TaskId::parse(&task.held_back_by);
    let other = holder.map(|id| super::task_row(rows, id)).transpose()?.flatten().unwrap_or_default();
    let (does, resource) = clash(task, &other).unwrap_or(("uses the same resource", ""));
    let mut out = Vec::new();
    let mut object = Object::new(&mut out);
    object.text("constraint", "claim");
    object.text("name", resource);
    let waits = if other.held_back().name().is_empty() { "" } else { ", and is itself waiting" };
    let is_suspended = !other.admitted && other.holding.as_ref().is_some_and(|holding| holding.claims);
    let detail = format!("waits for task {}, which {does} {resource}", task.held_back_by);
    let has_awaited = other.steps.as_ref().is_none_or(|steps| other.epoch == steps.awaited_epoch + 1);
    let backs_off = is_suspended && other.status() == row::Status::Delayed && !has_awaited;
    let record = record(rows, &task.tenant, task.conflict_revision, task.conflict_position)?;
    let keeps = if backs_off || record.is_some_and(|record| record.why == machine::WAITS_FOR_PROTECTION) {
        " and protects its claims until it ends"
    } else if is_suspended {
        " and keeps its claims while it is suspended"
    } else {
        ""
    };
    object.text("detail", &format!("{}{keeps}", detail.trim_end()));
    object.text("task_id", &task.held_back_by);
    object.text("status", &format!("{}{waits}", other.status().name()));
    Holders::default().write(&mut object, rows, task)?;
    object.end();
    Ok(Some(out))
}

/// Finds the first resource on which two tasks conflict. Returns whether `other` "reads" or "writes" it, and the resource pattern
/// that `other` declared.
fn clash<'o>(task: &row::TaskRow, other: &'o row::TaskRow) -> Option<(&'static str, &'o str)> {
    let (own, its) = (task.sharing.as_ref()?, other.sharing.as_ref()?);
    let meets = |one: &str, patterns: &[String]| patterns.iter().any(|pattern| codec::pattern::meet(pattern, one));
    let writes = its.writes.iter().find(|one| meets(one, &own.writes) || meets(one, &own.reads));
    let reads = || its.reads.iter().find(|one| meets(one, &own.writes)).map(|one| ("reads", one.as_str()));
    writes.map(|one| ("writes", one.as_str())).or_else(reads)
}

#[cfg(test)]
mod tests {
    use codec::command::{ConflictPolicy, ConflictRule, Sharing};
    use codec::row::{ConflictParty, HeldBack, Status, TaskRow, encode};
    use serde_json::json;

    use super::super::testing::{Rows, parsed, task_id};
    use super::*;

    fn put(rows: &mut Rows, revision: u64, kind: ConflictKind, task: u8, open: bool) {
        let record = ConflictRow {
            kind: kind as i32,
            subject: "doc:1".into(),
            parties: vec![ConflictParty { task_id: task_id(task).to_vec(), epoch: 1, name: String::new() }],
            rule: Some(ConflictRule { policy: ConflictPolicy::Wait as i32, ..ConflictRule::default() }),
            winner: 1,
            revision,
            open,
            ..ConflictRow::default()
        };
        rows.put(Cf::Key, key::shared(SharedKind::Conflict, &key::conflict("default", revision, 0)), encode(&record));
        rows.put(Cf::Index, index::by_conflict(task_id(task), revision, 0), Vec::new());
    }

    #[test]
    fn conflicts_are_listed_newest_first_and_filtered() {
        let mut rows = Rows::default();
        put(&mut rows, 3, ConflictKind::Resource, 1, false);
        put(&mut rows, 300, ConflictKind::State, 1, true);
        put(&mut rows, 5, ConflictKind::Resource, 2, true);
        let page = |query: serde_json::Value| {
            let mut whole = json!({"tenant": "default", "limit": 10});
            whole.as_object_mut().expect("object").extend(query.as_object().expect("object").clone());
            conflicts(&rows, &serde_json::from_value(whole).expect("a query")).expect("read")
        };
        let ids = |query: serde_json::Value| -> Vec<String> {
            let items = parsed(&page(query).items);
            items.as_array().expect("array").iter().map(|c| c["id"].as_str().expect("id").to_owned()).collect()
        };
        assert_eq!(ids(json!({})), ["300-0", "5-0", "3-0"]);
        assert_eq!(ids(json!({"kind": "resource"})), ["5-0", "3-0"]);
        assert_eq!(ids(json!({"task": task_id(1).to_string()})), ["300-0", "3-0"]);
        assert_eq!(ids(json!({"open": true})), ["300-0", "5-0"]);
        assert_eq!(ids(json!({"tenant": "other"})), Vec::<String>::new());
        let first = page(json!({"limit": 2}));
        assert_eq!(ids(json!({"limit": 2, "cursor": first.next_cursor.expect("more")})), ["3-0"]);
        let one = parsed(&conflict(&rows, "default", "5-0").expect("read").expect("there"));
        assert_eq!((&one["policy"], &one["winner"]), (&json!("wait"), &json!(task_id(2).to_string())));
        for id in ["5-1", "5", "x-0", ""] {
            assert!(conflict(&rows, "default", id).expect("read").is_none(), "{id}");
        }
    }

    #[test]
    fn a_waiting_task_shows_which_task_holds_the_resource() {
        let mut rows = Rows::default();
        let sharing = |writes: &str| Some(Sharing { writes: vec![writes.into()], ..Sharing::default() });
        rows.put_task(task_id(1), &TaskRow { sharing: sharing("doc:42").map(Box::new), ..rows.plain_task(1, Status::Running) });
        let (held_back, held_back_by) = (HeldBack::Claim as i32, task_id(1).to_string());
        let task =
            TaskRow { sharing: sharing("doc:*").map(Box::new), held_back, held_back_by, ..rows.plain_task(2, Status::Ready) };
        let told = parsed(&waits_for(&rows, &task).expect("read").expect("waits"));
        assert_eq!(told["detail"], json!(format!("waits for task {}, which writes doc:42", task_id(1))));
        assert!(waits_for(&rows, &rows.plain_task(3, Status::Ready)).expect("read").is_none());
    }
}
