//! Reads the events of the watch stream by revision.

use codec::TaskId;
use codec::row::{AgentStatus, Cf, Event, EventKind, EventRow, StateRead, key};

use super::json::{self, Object};
use super::lock::hold_fields;
use super::task::{has_warning, labels};
use super::{Result, limits, meta};

/// A batch of events from the watch stream.
#[derive(Debug)]
pub struct Events {
    /// The newest revision that was applied when the events were read. All events up to it are available.
    pub newest: u64,
    /// Oldest revision that can still be read.
    pub oldest: u64,
    /// The revisions that have events, in ascending order, each with a JSON array of `{kind, type, id, object}`.
    pub rows: Vec<(u64, Vec<u8>)>,
}

/// Returns the events starting at `from_revision` (inclusive), limited to `limit` revisions and [`limits::EVENTS_BYTES_MAX`]
/// bytes. If any are returned, the caller should continue after the last one.
pub fn events(rows: &dyn StateRead, from_revision: u64, limit: usize) -> Result<Events> {
    selected(rows, from_revision, limit, |_| Ok(true))
}

/// Works like [`events`] for the events that leave a task in one of the `statuses`, or complete a task that has `or_warning`.
/// The last revision that was read is returned even without such an event, so that the caller can continue after it.
pub fn events_with_status(
    rows: &dyn StateRead,
    statuses: &[String],
    or_warning: Option<&str>,
    from_revision: u64,
    limit: usize,
) -> Result<Events> {
    selected(rows, from_revision, limit, |event| {
        let Ok(kind) = EventKind::try_from(event.kind) else { return Ok(false) };
        if kind.aggregate() == "task" && statuses.iter().any(|status| status == event.status().name()) {
            return Ok(true);
        }
        match (kind, or_warning, TaskId::from_slice(&event.id)) {
            (EventKind::TaskCompleted, Some(code), Ok(id)) => has_warning(rows, id, code),
            _ => Ok(false),
        }
    })
}

fn selected(
    rows: &dyn StateRead,
    from_revision: u64,
    limit: usize,
    is_wanted: impl Fn(&Event) -> Result<bool>,
) -> Result<Events> {
    let meta = meta(rows)?;
    let mut revisions_left = limit.clamp(1, limits::PAGE_ITEMS_MAX);
    let mut found = Vec::new();
    let mut bytes = 0;
    let mut skipped = None;
    let mut read_row = |key: &[u8], value: &[u8]| -> Result<bool> {
        let last = <[u8; 8]>::try_from(key).map_or(0, u64::from_be_bytes);
        let row = codec::row::decode::<EventRow>(value)?;
        for (revision, events) in row.by_revision(last).filter(|(revision, _)| *revision >= from_revision) {
            let mut wanted = Vec::new();
            for event in events {
                if is_wanted(event)? {
                    wanted.push(event);
                }
            }
            skipped = wanted.is_empty().then_some(revision);
            if skipped.is_none() {
                let mut out = Vec::new();
                json::array(&mut out, wanted, |out, event| write(out, event, revision, row.wall_us));
                bytes += out.len();
                found.push((revision, out));
            }
            revisions_left -= 1;
            if revisions_left == 0 || bytes >= limits::EVENTS_BYTES_MAX {
                return Ok(false);
            }
        }
        Ok(true)
    };
    let mut has_room = Ok(true);
    rows.scan(Cf::Event, b"", &key::event(from_revision), &mut |key, value| {
        has_room = read_row(key, value);
        matches!(has_room, Ok(true))
    })?;
    has_room?;
    found.extend(skipped.map(|revision| (revision, b"[]".to_vec())));
    Ok(Events { newest: meta.revision, oldest: meta.oldest_event_revision(), rows: found })
}

fn write(out: &mut Vec<u8>, event: &Event, revision: u64, wall_us: u64) {
    let Ok(kind) = EventKind::try_from(event.kind) else {
        // A newer release wrote this kind of event. Emit a placeholder so that it keeps its position in the stream.
        let mut object = Object::new(out);
        object.text("kind", "unknown");
        return object.end();
    };
    let aggregate = kind.aggregate();
    let mut out = Object::new(out);
    out.text("kind", aggregate);
    out.text("type", kind.name());
    let name = String::from_utf8_lossy(&event.id);
    match aggregate {
        "task" => out.id("id", &event.id),
        _ => out.text("id", &name),
    }
    out.time("at", wall_us);
    let mut object = Object::new(out.value("object"));
    match aggregate {
        "task" => task_fields(&mut object, event),
        "agent" => {
            object.text("agent_id", &name);
            object.text("status", agent_status(kind));
        }
        "node" => {
            object.text("node_id", &name);
            object.text("status", node_status(kind));
        }
        "negotiation" => {
            object.text("task_id", &name);
            object.text("tenant", &event.tenant);
        }
        "lock" => {
            object.text("name", &name);
            object.text("tenant", &event.tenant);
            if let Some(hold) = &event.lock {
                hold_fields(&mut object, hold);
            }
        }
        "kv" => key_fields(&mut object, kind, event, &name),
        // Events for conflicts, budgets and quotas carry only the id, which clients use to fetch the object.
        _ => {
            object.text("id", &name);
            object.text("tenant", &event.tenant);
        }
    }
    object.number("revision", revision);
    object.end();
    out.end();
}

fn task_fields(object: &mut Object<'_>, event: &Event) {
    object.id("id", &event.id);
    object.id("parent_task_id", &event.parent_id);
    object.text("task_type", &event.task_type);
    object.text("status", event.status().name());
    object.number("epoch", event.epoch.into());
    object.text_or_null("assigned_agent_id", &event.agent_id);
    object.decimal("progress", event.progress_bp.into(), 4);
    object.text("tenant", &event.tenant);
    labels(object.value("labels"), &event.labels);
}

fn key_fields(object: &mut Object<'_>, kind: EventKind, event: &Event, name: &str) {
    object.text("key", name);
    object.text("tenant", &event.tenant);
    match kind {
        EventKind::KeyDeleted => object.null("value"),
        _ => object.raw("value", &event.value),
    }
    object.number("create_revision", event.create_revision);
    object.number("version", event.key_version);
    object.text_or_null("lease", &event.lease);
}

fn agent_status(kind: EventKind) -> &'static str {
    super::agent_status_name(match kind {
        EventKind::AgentLeft => AgentStatus::Left,
        EventKind::AgentLost => AgentStatus::Lost,
        EventKind::AgentDraining => AgentStatus::Draining,
        _ => AgentStatus::Up,
    })
}

fn node_status(kind: EventKind) -> &'static str {
    match kind {
        EventKind::NodeDraining => "draining",
        EventKind::NodeDrained => "drained",
        EventKind::NodeFenced => "damaged",
        _ => "healthy",
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Rows, parsed, task_id};
    use super::*;
    use codec::row::{MetaRow, Status, encode};
    use serde_json::json;

    /// Revisions 3, 5 and 9 have events. Reading from revision 4 with a limit of one returns revision 5.
    #[test]
    fn the_stream_is_read_by_revision() {
        let mut rows = Rows::default();
        rows.put(Cf::Meta, Vec::new(), encode(&MetaRow { revision: 12, events_first_revision: 3, ..Default::default() }));
        let kv = Event {
            kind: EventKind::KeyPut as i32,
            id: b"k".to_vec(),
            value: b"[1]".to_vec(),
            key_version: 2,
            ..Default::default()
        };
        let task = Event {
            kind: EventKind::TaskCompleted as i32,
            id: task_id(1).to_vec(),
            status: Status::Completed as i32,
            ..Default::default()
        };
        for (revision, event) in [(3, &kv), (5, &task), (9, &kv)] {
            rows.put(
                Cf::Event,
                key::event(revision),
                encode(&EventRow { events: vec![event.clone()], wall_us: 1, ..EventRow::default() }),
            );
        }
        let piece = events(&rows, 4, 1).expect("read");
        assert_eq!((piece.newest, piece.oldest, piece.rows.len(), piece.rows[0].0), (12, 3, 1, 5));
        let event = &parsed(&piece.rows[0].1)[0];
        assert_eq!(
            (&event["kind"], &event["type"], &event["id"]),
            (&json!("task"), &json!("completed"), &json!(task_id(1).to_string()))
        );
        assert_eq!(event["object"]["revision"], json!(5));
        let rest = events(&rows, 6, 10).expect("read");
        assert_eq!(rest.rows.len(), 1);
        assert_eq!(parsed(&rest.rows[0].1)[0]["object"]["value"], json!([1]));
        let completed = events_with_status(&rows, &["completed".into()], None, 0, 10).expect("read");
        assert_eq!(completed.rows, [piece.rows[0].clone(), (9, b"[]".to_vec())]);
        let failed = events_with_status(&rows, &["failed".into()], Some("reply_failed"), 0, 2).expect("read");
        assert_eq!(failed.rows, [(5, b"[]".to_vec())]);
    }

    /// One row holds the events of revisions 4, 6 and 7.
    #[test]
    fn a_read_can_begin_and_end_inside_a_row() {
        let mut rows = Rows::default();
        let all = (1..=4).map(|key_version| Event { kind: EventKind::KeyDeleted as i32, key_version, ..Default::default() });
        rows.put(Cf::Event, key::event(7), encode(&EventRow { events: all.collect(), wall_us: 1, counts: vec![1, 0, 2, 1] }));
        let read = |from, limit| {
            let found = events(&rows, from, limit).expect("read").rows;
            found.iter().map(|(revision, json)| (*revision, parsed(json)[0]["object"]["version"].clone())).collect::<Vec<_>>()
        };
        assert_eq!(read(0, 10), [(4, json!(1)), (6, json!(2)), (7, json!(4))]);
        assert_eq!(read(5, 1), [(6, json!(2))]);
        assert_eq!(read(8, 10), []);
    }
}
