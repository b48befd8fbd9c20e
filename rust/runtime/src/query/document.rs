//! Reads the configuration objects that operators store, such as settings, schedules and pauses. Also finds the schedules that
//! are due and the pause that blocks a task.

use std::collections::BTreeMap;

use codec::TaskId;
use codec::document::{DocumentKind, Pause, Settings};
use codec::row::{self, Cf, DocumentRow, StateRead, Status};

use super::json::{Object, array};
use super::key::KeyAnswer;
use super::list::Page;
use super::named::{NameQuery, by_name};
use super::{QueryError, Result, get, task_row};

/// A schedule larger than this is listed without its definition, so that the list of due schedules fits in memory.
const LISTED_SCHEDULE_BYTES_MAX: usize = 1 << 10;

/// The schedules that are due, and the next due time.
#[derive(Debug)]
pub struct Due {
    /// A JSON array of `{tenant, name, revision, due_us, owed_us, schedule}`. A large `schedule` is omitted. Each tenant's earliest
    /// schedule comes first, then each tenant's second, so that one tenant's backlog does not delay the others.
    pub schedules: Vec<u8>,
    /// Earliest due time (wall clock) of any schedule that is not listed, or 0 if there is none.
    pub next_wall_us: u64,
}

/// Returns a document with its revision for `If-Match`. The settings document always exists, and its defaults have revision 0.
///
/// # Errors
/// Returns [`QueryError::Query`] for an unknown kind.
pub fn document(rows: &dyn StateRead, kind: &str, tenant: &str, name: &str) -> Result<Option<KeyAnswer>> {
    let kind = kind_of(kind)?;
    if tenant.len() > 255 {
        return Ok(None);
    }
    let found = get::<DocumentRow>(rows, Cf::Key, &row::key::document(kind, tenant, name))?;
    let row = match (found, kind) {
        (Some(row), _) => row,
        (None, DocumentKind::Settings) => DocumentRow::default(),
        (None, _) => return Ok(None),
    };
    let mut json = Vec::with_capacity(row.value.len() + 256);
    write(&mut json, rows, kind, tenant, name, &row)?;
    Ok(Some(KeyAnswer { json, revision: row.revision }))
}

fn kind_of(name: &str) -> Result<DocumentKind> {
    DocumentKind::from_name(name)
        .ok_or_else(|| QueryError::Query(format!("internal error: unknown document kind {name:?}. Please report this bug")))
}

fn write(out: &mut Vec<u8>, rows: &dyn StateRead, kind: DocumentKind, tenant: &str, name: &str, row: &DocumentRow) -> Result<()> {
    let mut object = Object::new(out);
    match kind {
        DocumentKind::Settings => {
            // Settings that were never set are shown with their defaults.
            let failed = |error: serde_json::Error| QueryError::Query(error.to_string());
            let mut settings =
                if row.value.is_empty() { Settings::default() } else { serde_json::from_slice(&row.value).map_err(failed)? };
            if !Settings::sets_size_bound(&row.value) {
                settings.retention.tasks_bytes_max = super::meta(rows)?.default_tasks_bytes_max();
            }
            object.members(&serde_json::to_vec(&settings).map_err(failed)?);
        }
        DocumentKind::Template => object.text("name", name),
        _ => object.text("id", name),
    }
    if kind != DocumentKind::Settings {
        object.members(&row.value);
    }
    if !tenant.is_empty() {
        object.text("tenant", tenant);
    }
    if kind == DocumentKind::Schedule {
        object.boolean("paused", row.paused);
        object.time("next_at", row.next_wall_us);
        object.time("last_at", row.last_wall_us);
        object.id("last_task_id", &row.last_task_id);
        object.text_or_null("last_error", &row.last_error);
        array(object.value("owed"), &row.owed_wall_us, |out, at| super::json::time(out, *at));
        object.number("dropped", row.dropped);
    }
    object.number("version", row.version);
    object.number("revision", row.revision);
    object.end();
    Ok(())
}

/// Returns the ids of a schedule's latest tasks as a JSON array, newest first, or `None` if the schedule does not exist.
pub fn recent_runs(rows: &dyn StateRead, tenant: &str, name: &str) -> Result<Option<Vec<u8>>> {
    let key = row::key::document(DocumentKind::Schedule, tenant, name);
    let Some(schedule) = super::get::<DocumentRow>(rows, row::Cf::Key, &key)? else { return Ok(None) };
    let ids = schedule.recent_task_ids.iter().filter_map(|id| codec::TaskId::from_slice(id).ok());
    let mut out = Vec::new();
    array(&mut out, &ids.collect::<Vec<_>>(), |out, id| out.extend(format!("\"{id}\"").bytes()));
    Ok(Some(out))
}

/// Returns one page of documents of one kind, ordered by name.
///
/// # Errors
/// Returns [`QueryError::Query`] for an unknown kind or a cursor from a different query.
pub fn documents(rows: &dyn StateRead, query: &NameQuery) -> Result<Page> {
    let kind = kind_of(&query.kind)?;
    query.check_tenant()?;
    let prefix = row::key::document(kind, &query.tenant, "");
    by_name(rows, query, &prefix, |out, name, value| {
        write(out, rows, kind, &query.tenant, name, &row::decode::<DocumentRow>(value)?)
    })
}

/// Returns at most `limit` schedules that are due at `wall_us`.
pub fn due_schedules(rows: &dyn StateRead, wall_us: u64, limit: usize) -> Result<Due> {
    // Each item holds a schedule's rank within its tenant, its due time and its key.
    let mut found: Vec<(usize, u64, Vec<u8>)> = Vec::new();
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    let mut next_wall_us = 0;
    let all = [row::index::BY_DUE];
    rows.scan(Cf::Index, &all, &all, &mut |key, _| {
        let Some((due_us, document)) = row::index::time_and_rest(key) else { return false };
        if due_us > wall_us {
            next_wall_us = due_us;
            return false;
        }
        let count = counts.entry(row::key::document_name(document).unwrap_or_default().0.to_owned()).or_default();
        *count += 1;
        if *count <= limit.saturating_add(1) {
            found.push((*count, due_us, document.to_vec()));
        }
        true
    })?;
    found.sort_unstable();
    let next_wall_us = found.drain(limit.min(found.len())..).map(|(_, due_us, _)| due_us).min().unwrap_or(next_wall_us);
    let mut schedules = vec![b'['];
    for (_, _, key) in &found {
        let (Some(row), Some((tenant, name))) = (get::<DocumentRow>(rows, Cf::Key, key)?, row::key::document_name(key)) else {
            continue;
        };
        if schedules.len() > 1 {
            schedules.push(b',');
        }
        let mut object = Object::new(&mut schedules);
        object.text("tenant", tenant);
        object.text("name", name);
        object.number("revision", row.revision);
        object.number("due_us", row.next_wall_us);
        if !row.owed_wall_us.is_empty() {
            array(object.value("owed_us"), &row.owed_wall_us, |out, at| out.extend(at.to_string().bytes()));
        }
        if row.value.len() <= LISTED_SCHEDULE_BYTES_MAX {
            object.raw("schedule", &row.value);
        }
        object.end();
    }
    schedules.push(b']');
    Ok(Due { schedules, next_wall_us })
}

/// Returns the pause that prevents a ready task from being assigned, in the format of `/pauses`.
pub fn pause_of(rows: &dyn StateRead, id: TaskId) -> Result<Option<Vec<u8>>> {
    let Some(task) = task_row(rows, id)?.filter(|task| task.status() == Status::Ready) else { return Ok(None) };
    let prefix = row::key::document(DocumentKind::Pause, "", "");
    let (mut found, mut failed) = (None, Ok(()));
    rows.scan(Cf::Key, &prefix, &prefix, &mut |key, value| {
        let holds = row::decode::<DocumentRow>(value).map(|row| {
            let pause: Pause = serde_json::from_slice(&row.value).unwrap_or_default();
            pause.holds(&task).then_some(row)
        });
        match holds {
            Ok(Some(row)) => found = Some((String::from_utf8_lossy(&key[prefix.len()..]).into_owned(), row)),
            Ok(None) => {}
            Err(error) => failed = Err(error),
        }
        found.is_none() && failed.is_ok()
    })?;
    failed?;
    let Some((name, row)) = found else { return Ok(None) };
    let mut json = Vec::new();
    write(&mut json, rows, DocumentKind::Pause, "", &name, &row)?;
    Ok(Some(json))
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Rows, parsed, task_id};
    use super::*;
    use serde_json::json;

    fn put(rows: &mut Rows, kind: DocumentKind, tenant: &str, name: &str, value: &str, next_wall_us: u64) {
        let row = DocumentRow { value: value.into(), revision: 7, version: 2, next_wall_us, ..DocumentRow::default() };
        let key = row::key::document(kind, tenant, name);
        if next_wall_us > 0 {
            rows.put(Cf::Index, row::index::by_due(next_wall_us, &key), Vec::new());
        }
        rows.put(Cf::Key, key, row::encode(&row));
    }

    fn shown(rows: &Rows, kind: &str, name: &str) -> serde_json::Value {
        parsed(&document(rows, kind, "", name).expect("read").expect("there").json)
    }

    #[test]
    fn settings_always_exist_and_include_defaults() {
        let mut rows = Rows::default();
        assert_eq!(shown(&rows, "settings", "")["retention"]["tasks_max"], json!(10_000_000));
        put(&mut rows, DocumentKind::Settings, "", "", r#"{"retention":{"tasks_max":5}}"#, 0);
        let settings = shown(&rows, "settings", "");
        assert_eq!((&settings["retention"]["tasks_max"], &settings["revision"]), (&json!(5), &json!(7)));
        assert_eq!(settings["weights"]["match"], json!(4_000));
        assert!(document(&rows, "nothing", "", "").is_err());
    }

    #[test]
    fn documents_are_paged_by_name_within_their_kind_and_tenant() {
        let mut rows = Rows::default();
        for name in ["b", "a", "c"] {
            put(&mut rows, DocumentKind::Template, "default", name, r#"{"graph":{}}"#, 0);
        }
        put(&mut rows, DocumentKind::Template, "other", "d", "{}", 0);
        let query =
            NameQuery { kind: "template".into(), tenant: "default".into(), limit: 2, count: true, ..NameQuery::default() };
        let first = documents(&rows, &query).expect("page");
        let rest = documents(&rows, &NameQuery { cursor: first.next_cursor.clone(), ..query }).expect("page");
        let item = |name: &str| json!({"name": name, "graph": {}, "tenant": "default", "version": 2, "revision": 7});
        assert_eq!((parsed(&first.items), parsed(&rest.items)), (json!([item("a"), item("b")]), json!([item("c")])));
        assert_eq!(rest.next_cursor, None);
    }

    #[test]
    fn schedules_are_found_when_they_are_due() {
        let mut rows = Rows::default();
        for (name, next) in [("late", 30), ("first", 10), ("second", 20)] {
            put(&mut rows, DocumentKind::Schedule, "default", name, r#"{"every_ms":1}"#, next);
        }
        let due = due_schedules(&rows, 20, 10).expect("read");
        let item = |name: &str, at: u64| json!({"tenant": "default", "name": name, "revision": 7, "due_us": at, "schedule": {"every_ms": 1}});
        assert_eq!(parsed(&due.schedules), json!([item("first", 10), item("second", 20)]));
        assert_eq!(due.next_wall_us, 30);
        assert_eq!(due_schedules(&rows, 20, 1).expect("read").next_wall_us, 20);
    }

    #[test]
    fn tenants_take_turns_and_a_long_schedule_is_listed_without_its_text() {
        let mut rows = Rows::default();
        (1..=5).for_each(|at| put(&mut rows, DocumentKind::Schedule, "busy", &format!("s{at}"), "{}", at));
        put(&mut rows, DocumentKind::Schedule, "quiet", "long", &format!(r#"{{"task":"{}"}}"#, "x".repeat(2_000)), 9);
        let due = due_schedules(&rows, 10, 2).expect("read");
        let busy = json!({"tenant": "busy", "name": "s1", "revision": 7, "due_us": 1, "schedule": {}});
        assert_eq!(parsed(&due.schedules), json!([busy, {"tenant": "quiet", "name": "long", "revision": 7, "due_us": 9}]));
        assert_eq!(due.next_wall_us, 2);
    }

    #[test]
    fn the_pause_of_a_task_is_named_while_the_task_is_ready() {
        let mut rows = Rows::default();
        put(&mut rows, DocumentKind::Pause, "", "a", r#"{"task_type":"other"}"#, 0);
        put(&mut rows, DocumentKind::Pause, "", "b", r#"{"task_type":"t"}"#, 0);
        let (ready, running) = (rows.plain_task(1, Status::Ready), rows.plain_task(2, Status::Running));
        rows.put_task(task_id(1), &ready);
        rows.put_task(task_id(2), &running);
        let pause = pause_of(&rows, task_id(1)).expect("read").expect("paused");
        assert_eq!(parsed(&pause), json!({"id": "b", "task_type": "t", "version": 2, "revision": 7}));
        assert_eq!(pause_of(&rows, task_id(2)).expect("read"), None);
    }
}
