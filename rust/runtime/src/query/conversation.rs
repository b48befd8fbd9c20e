//! Reads users' sessions and their items.

use std::collections::BTreeMap;

use codec::TaskId;
use codec::command::ConversationUpdate;
use codec::row::{self, Cf, ConversationRow, StateRead, TaskRow, index, key};

use super::json::{self, Object};
use super::list::{Page, after_cursor, cursor_at};
use super::named::{NameQuery, by_name};
use super::{QueryError, Result, get, limits};

const RECENT_TURNS_MAX: usize = 100;
/// Maximum number of sessions that one request sorts by their last use.
const SORTED_MAX: usize = 10_000;

fn find(rows: &dyn StateRead, tenant: &str, id: &str) -> Result<Option<ConversationRow>> {
    if tenant.len().max(id.len()) > machine::limits::NAME_BYTES_MAX {
        return Ok(None);
    }
    get(rows, Cf::Key, &key::conversation(tenant, id))
}

/// Returns a session as a JSON object, or `None` if it does not exist.
pub fn conversation(rows: &dyn StateRead, tenant: &str, id: &str, with_state: bool) -> Result<Option<Vec<u8>>> {
    let Some(row) = find(rows, tenant, id)? else { return Ok(None) };
    let mut out = Vec::new();
    let mut object = Object::new(&mut out);
    fields(&mut object, tenant, id, &row);
    if with_state {
        object.raw_or_null("state", rows.get(Cf::Key, &key::conversation_value(tenant, id, ConversationRow::STATE))?.as_deref());
        object.ids("recent_turns", recent_turns(rows, tenant, id, &row)?.iter().map(|turn| &turn.0[..]));
        let movable = if row.can_move_late_items() { &row.late_items[..] } else { &[] };
        json::array(object.value("late_items"), movable, |out, late| {
            let mut object = Object::new(out);
            object.id("turn", &late.turn);
            object.number("first_number", late.first_number);
            object.end();
        });
    }
    object.end();
    Ok(Some(out))
}

/// Returns the turns that were submitted after the newest one that has returned, oldest first. It leaves out an ended
/// turn if a client has removed items since.
fn recent_turns(rows: &dyn StateRead, tenant: &str, id: &str, row: &ConversationRow) -> Result<Vec<TaskId>> {
    let prefix = index::by_conversation_prefix(tenant, id);
    let mut newest = Vec::new();
    index::scan_keys(rows, &prefix, &prefix, &mut |key| {
        newest.extend(index::id_at_end(key));
        newest.len() < RECENT_TURNS_MAX
    })?;
    let mut recent = Vec::new();
    for turn in newest {
        match get::<TaskRow>(rows, Cf::Task, &turn.0)? {
            Some(task) if task.result_bytes > 0 => break,
            Some(task) if task.status().ended() && task.completed_wall_us <= row.trimmed_wall_us => {}
            Some(_) => recent.push(turn),
            None => {}
        }
    }
    recent.reverse();
    Ok(recent)
}

/// Returns one page of sessions without their states, ordered by name or by their last use.
///
/// # Errors
/// Returns [`QueryError::Query`] for a cursor from a different query, and [`QueryError::TooBroad`] if there are too many
/// sessions to sort.
pub fn conversations(rows: &dyn StateRead, query: &NameQuery) -> Result<Page> {
    query.check_tenant()?;
    if query.by_use {
        return by_use(rows, query);
    }
    by_name(rows, query, &key::conversation(&query.tenant, ""), |out, id, value| {
        let mut object = Object::new(out);
        fields(&mut object, &query.tenant, id, &row::decode(value)?);
        object.end();
        Ok(())
    })
}

fn by_use(rows: &dyn StateRead, query: &NameQuery) -> Result<Page> {
    let prefix = key::conversation(&query.tenant, &query.prefix);
    let mut found = Vec::new();
    rows.scan(Cf::Key, &prefix, &prefix, &mut |row_key, value| {
        found.push((row_key.to_vec(), row::decode::<ConversationRow>(value)));
        found.len() <= SORTED_MAX
    })?;
    if found.len() > SORTED_MAX {
        return Err(QueryError::TooBroad(format!(
            "too many sessions to sort: more than {SORTED_MAX} match. Pass a longer prefix"
        )));
    }
    let count = query.count.then_some(found.len() as u64);
    // A session's position starts with these bytes, so that a cursor from another list is rejected.
    let list = [&[index::BY_USE][..], &prefix, &[0]].concat();
    let start = query.cursor.as_ref().map_or(Ok(Vec::new()), |cursor| after_cursor(cursor, &list))?;
    let mut sorted = BTreeMap::new();
    for (row_key, row) in found {
        let row = row?;
        let position = [&list[..], &(!row.used_wall_us).to_be_bytes(), &row_key[prefix.len()..]].concat();
        sorted.insert(position, (row_key, row));
    }
    let mut remaining = sorted.range(start..);
    let page: Vec<_> = remaining.by_ref().take(query.limit.clamp(1, limits::PAGE_ITEMS_MAX)).collect();
    let next_cursor = remaining.next().and(page.last()).map(|(position, _)| cursor_at(position));
    let mut items = Vec::new();
    json::array(&mut items, page, |out, (_, (row_key, row))| {
        let mut object = Object::new(out);
        fields(&mut object, &query.tenant, key::conversation_name(row_key).map_or("", |(_, id)| id), row);
        object.end();
    });
    Ok(Page { items, next_cursor, count })
}

fn fields(object: &mut Object<'_>, tenant: &str, id: &str, row: &ConversationRow) {
    object.text("id", id);
    object.text("tenant", tenant);
    object.text_or_null("title", &row.title);
    object.number("revision", row.revision);
    object.number("item_count", row.next_item - row.first_item);
    object.number("last_number", row.next_item - 1);
    object.number("bytes", row.bytes);
    object.number("turns", row.turns);
    object.number("unfinished_turns", row.unfinished_turns);
    object.id("current_turn", if row.unfinished_turns > 0 { &row.current_turn } else { &[] });
    if row.newest_turn.is_empty() {
        object.text("newest_turn", ""); // Typed clients rely on a string here.
    } else {
        object.id("newest_turn", &row.newest_turn);
    }
    let may_retry = !(row.is_deleting || row.newest_has_returned || row.newest_is_outdated);
    object.id("retryable_turn", if may_retry { &row.newest_turn } else { &[] });
    object.time("created_at", row.created_wall_us);
    object.time("used_at", row.used_wall_us);
    object.boolean("deleting", row.is_deleting);
}

/// Returns one page of a session's items, or `None` if the session does not exist. It selects the items whose numbers lie
/// between `after` and `before`, and `last` keeps only that many of the newest among them.
pub fn conversation_items(
    rows: &dyn StateRead,
    (tenant, id): (&str, &str),
    (after, before): (u64, Option<u64>),
    last: Option<u64>,
    limit: usize,
) -> Result<Option<Vec<u8>>> {
    let Some(row) = find(rows, tenant, id)? else { return Ok(None) };
    let end = before.unwrap_or(u64::MAX).clamp(1, row.next_item);
    let first = row.first_item.max(after.saturating_add(1)).max(end.saturating_sub(last.unwrap_or(u64::MAX)));
    let (mut next, mut out) = (first.min(end), Vec::new());
    let until = end.min(next + limit.clamp(1, limits::PAGE_ITEMS_MAX) as u64);
    let mut object = Object::new(&mut out);
    let items = object.value("items");
    items.push(b'[');
    if next < until {
        let start = key::conversation_value(tenant, id, next);
        rows.scan(Cf::Key, &start[..start.len() - size_of::<u64>()], &start, &mut |_, value| {
            items.extend((next > first).then_some(b','));
            json::raw(items, value);
            next += 1;
            next < until && items.len() < limits::PAGE_BYTES_MAX
        })?;
    }
    items.push(b']');
    object.number("last_number", next - 1);
    object.number("dropped", row.dropped);
    object.boolean("more", next < end);
    if before.is_none() && next >= end {
        let read = |number| rows.get(Cf::Key, &key::conversation_value(tenant, id, number));
        let held = row.held_numbers().map(read).collect::<std::result::Result<Vec<_>, _>>()?;
        json::array(object.value("held"), held.iter().flatten(), |out, item| json::raw(out, item));
    }
    object.end();
    Ok(Some(out))
}

/// Writes the name of a turn's session, or of the session from which a task was forked.
pub(super) fn session_of(object: &mut Object<'_>, task: &TaskRow) {
    if let Some(session) = task.session() {
        object.text("session", session);
    } else if !task.forked_session.is_empty() {
        object.text("forked_session", &task.forked_session);
    }
}

/// Writes the id of the earlier turn for which a blocked turn is waiting.
pub(super) fn turn_ahead(object: &mut Object<'_>, rows: &dyn StateRead, tenant: &str, session: &str) -> Result<()> {
    object.id("turn_ahead", &find(rows, tenant, session)?.unwrap_or_default().current_turn);
    Ok(())
}

/// Writes a turn's changes to its session as JSON, for the API's view of the Raft log.
pub(super) fn update(out: &mut Vec<u8>, update: &ConversationUpdate) {
    let mut object = Object::new(out);
    update.state.iter().for_each(|state| object.raw("state", state));
    json::array(object.value("append"), &update.append, |out, item| json::raw(out, item));
    object.number("drop_last", update.drop_last);
    update.keep_last.iter().for_each(|count| object.number("keep_last", *count));
    object.end();
}
