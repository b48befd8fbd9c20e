//! Reads agents: their declared capabilities, their current tasks, and their statistics.

use std::collections::BTreeMap;

use codec::TaskId;
use codec::row::{AgentRow, AgentStatus, Cf, DrainState, MemberRow, SharedKind, StateRead, StoppingRow, index, key};
use serde::Deserialize;

use super::claims::name_task;
use super::json::{self, Object};
use super::list::{Page, after_cursor, foreign_cursor, hex};
use super::task::{amounts, labels, levels};
use super::{QueryError, Result, agent_row, indexed, limits, task_row};

/// Suffix that marks a pagination cursor as belonging to the agent list. Other lists recognize their cursors by a key prefix, but
/// agent keys have none.
const CURSOR_END: &[u8] = b"\0agents";

/// The parameters of `GET /agents`.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AgentQuery {
    /// Status filter: `up`, `cordoned`, `draining`, `lost` or `left`. By default, agents that left are listed only if they
    /// stay drained.
    #[serde(default)]
    pub status: Option<String>,
    #[serde(default)]
    pub node_id: Option<String>,
    /// Label filter, as a key and a value.
    #[serde(default)]
    pub label: Option<(String, String)>,
    /// If set, lists only the agents that may work for this tenant, and shows only their task types and capabilities.
    #[serde(default)]
    pub types_for: Option<String>,
    pub limit: usize,
    #[serde(default)]
    pub cursor: Option<String>,
    #[serde(default)]
    pub count: bool,
}

/// Returns the API name of an agent status.
pub fn status_name(status: AgentStatus) -> &'static str {
    match status {
        AgentStatus::Up => "up",
        AgentStatus::Draining => "draining",
        AgentStatus::Lost => "lost",
        AgentStatus::Left => "left",
    }
}

/// Like [`status_name`], but returns `cordoned` for an agent that gets no tasks because it lost too many leases. `now_us` is
/// cluster time.
fn shown_status(agent: &AgentRow, now_us: u64) -> &'static str {
    match agent.status() {
        AgentStatus::Up if agent.cordoned_until_cluster_us > now_us => "cordoned",
        status => status_name(status),
    }
}

/// Returns an agent as a JSON object, or `None` if it is unknown.
pub fn agent(rows: &dyn StateRead, agent_id: &str) -> Result<Option<Vec<u8>>> {
    let Some(agent) = agent_row(rows, agent_id)? else { return Ok(None) };
    let mut out = Vec::new();
    write(&mut out, rows, agent_id, &agent)?;
    Ok(Some(out))
}

/// Returns an agent's epoch and status, or `None` if it is unknown.
pub fn agent_epoch(rows: &dyn StateRead, agent_id: &str) -> Result<Option<(u64, AgentStatus)>> {
    Ok(agent_row(rows, agent_id)?.map(|agent| (agent.agent_epoch, agent.status())))
}

/// Returns a JSON array of the agent's revoked attempts whose stop it has not confirmed yet.
pub fn stopping_attempts(rows: &dyn StateRead, agent_id: &str) -> Result<Vec<u8>> {
    let prefix = key::shared(SharedKind::Stopping, &StoppingRow::prefix(agent_id));
    let mut attempts = Vec::new();
    rows.scan(Cf::Key, &prefix, &prefix, &mut |row_key, _| {
        let attempt = row_key[prefix.len()..].split_last_chunk();
        attempts.extend(attempt.map(|(task_id, epoch)| (task_id.to_vec(), u32::from_be_bytes(*epoch))));
        attempts.len() < limits::PAGE_ITEMS_MAX
    })?;
    let mut out = Vec::new();
    json::array(&mut out, &attempts, |out, (task_id, epoch)| {
        let mut item = Object::new(out);
        item.id("task_id", task_id);
        item.number("epoch", (*epoch).into());
        item.end();
    });
    Ok(out)
}

/// Returns one page of agents, ordered by id.
///
/// # Errors
/// Returns [`QueryError::Query`] for an unknown status or a cursor from a different list.
pub fn agents(rows: &dyn StateRead, query: &AgentQuery) -> Result<Page> {
    let known = ["up", "cordoned", "draining", "lost", "left"];
    if let Some(name) = query.status.as_deref().filter(|name| !known.contains(name)) {
        return Err(QueryError::Query(format!("status must be up, cordoned, draining, lost or left, got {name:?}")));
    }
    let now_us = super::meta(rows)?.cluster_us;
    let limit = query.limit.clamp(1, limits::PAGE_ITEMS_MAX);
    let bytes_max = if query.types_for.is_some() { limits::INLINE_BYTES_MAX } else { limits::PAGE_BYTES_MAX };
    let start = query.cursor.as_deref().map(after_agent).transpose()?.unwrap_or_default();
    let (mut items, mut taken, mut scanned) = (vec![b'['], 0, 0);
    let (mut last, mut more, mut written) = (Vec::new(), false, Ok(()));
    rows.scan(Cf::Agent, b"", &start, &mut |key, value| {
        written = codec::row::decode::<AgentRow>(value).map_err(QueryError::from).and_then(|agent| {
            let is_listed = matches(query, &agent, now_us);
            more = scanned == limits::PAGE_SCAN_MAX || (is_listed && (taken == limit || items.len() >= bytes_max));
            if more || !is_listed {
                return Ok(());
            }
            items.extend((taken > 0).then_some(b','));
            taken += 1;
            match query.types_for {
                Some(_) => {
                    let mut object = Object::new(&mut items);
                    object.texts("task_types", agent.task_types.iter().map(String::as_str));
                    super::task::levels(object.value("capabilities"), &agent.capabilities);
                    object.end();
                    Ok(())
                }
                None => write(&mut items, rows, &String::from_utf8_lossy(key), &agent),
            }
        });
        if !more {
            scanned += 1;
            key.clone_into(&mut last);
        }
        written.is_ok() && !more
    })?;
    written?;
    items.push(b']');
    let next_cursor = more.then(|| hex(&[&last, CURSOR_END].concat()));
    Ok(Page { items, next_cursor, count: if query.count { Some(count(rows, query, now_us)?) } else { None } })
}

/// Returns the first key after a cursor.
fn after_agent(cursor: &str) -> Result<Vec<u8>> {
    let start = after_cursor(cursor, b"")?;
    if start[..start.len() - 1].ends_with(CURSOR_END) { Ok(start) } else { Err(foreign_cursor()) }
}

/// Whether the agent may run tasks of the tenant: it belongs to that tenant or is shared by all.
pub(super) fn works_for(agent: &AgentRow, tenant: &str) -> bool {
    agent.only_tenant().is_none_or(|only| only == tenant)
}

fn matches(query: &AgentQuery, agent: &AgentRow, now_us: u64) -> bool {
    let status = match &query.status {
        Some(wanted) => shown_status(agent, now_us) == wanted,
        None => agent.status() != AgentStatus::Left || agent.stays_drained,
    };
    let label = |wanted: &(String, String)| agent.labels.iter().any(|l| l.key == wanted.0 && l.value == wanted.1);
    status
        && query.types_for.as_ref().is_none_or(|tenant| works_for(agent, tenant))
        && query.node_id.as_ref().is_none_or(|node| agent.node_id == *node)
        && query.label.as_ref().is_none_or(label)
}

/// Counts the matching agents. A full scan is acceptable because the state machine allows at most 100,000 agents.
fn count(rows: &dyn StateRead, query: &AgentQuery, now_us: u64) -> Result<u64> {
    let (mut count, mut broken) = (0, Ok(()));
    rows.scan(Cf::Agent, b"", b"", &mut |_, value| {
        match codec::row::decode::<AgentRow>(value) {
            Ok(agent) => count += u64::from(matches(query, &agent, now_us)),
            Err(error) => broken = Err(error),
        }
        broken.is_ok()
    })?;
    broken?;
    Ok(count)
}

fn write(out: &mut Vec<u8>, rows: &dyn StateRead, agent_id: &str, agent: &AgentRow) -> Result<()> {
    let now_us = super::meta(rows)?.cluster_us;
    let mut object = Object::new(out);
    object.text("agent_id", agent_id);
    object.text_or_null("node_id", &agent.node_id);
    object.number("agent_epoch", agent.agent_epoch);
    object.text("status", shown_status(agent, now_us));
    object.boolean("stays_drained", agent.stays_drained);
    let node = super::get::<MemberRow>(rows, Cf::Member, agent.node_id.as_bytes())?;
    object.boolean("node_is_draining", node.is_some_and(|node| node.drain() != DrainState::None));
    levels(object.value("capabilities"), &agent.capabilities);
    amounts(object.value("resources"), &agent.resources);
    labels(object.value("labels"), &agent.labels);
    object.texts("task_types", agent.task_types.iter().map(String::as_str));
    object.text_or_null("version", &agent.version);
    object.time("registered_at", agent.registered_wall_us);
    object.time("changed_at", agent.changed_wall_us);
    object.number("revision", agent.revision);
    object.number("completed", agent.completed);
    object.number("failed", agent.failed);
    object.number("leases_lost", agent.leases_lost);
    match agent.cordoned_until_cluster_us.saturating_sub(now_us) {
        0 => object.null("cordoned_ms"),
        left_us => object.number("cordoned_ms", left_us.div_ceil(1_000)),
    }
    let ended = agent.completed + agent.failed;
    match ended {
        0 => object.null("success"),
        _ => object.decimal("success", agent.completed * 10_000 / ended, 4),
    }
    object.decimal("bid_trust", u64::from(10_000 - agent.bid_gap_bp.min(10_000)), 4);
    let written = held(&mut object, rows, agent_id);
    object.end();
    written
}

/// Writes the resources in use, and up to `PAGE_ITEMS_MAX` each of the tasks that the agent holds and that it was sent in advance.
fn held(object: &mut Object<'_>, rows: &dyn StateRead, agent_id: &str) -> Result<()> {
    let mut held: Vec<(TaskId, codec::row::TaskRow)> = Vec::new();
    for id in indexed(rows, &index::by_agent_prefix(agent_id), limits::PAGE_SCAN_MAX)? {
        held.extend(task_row(rows, id)?.map(|task| (id, task)));
    }
    let (held, ahead): (Vec<_>, Vec<_>) = held.into_iter().partition(|(_, task)| task.status().held());
    let mut used = BTreeMap::<&str, u64>::new();
    for need in held.iter().flat_map(|(_, task)| machine::needs_of(task)) {
        *used.entry(&need.name).or_default() += need.amount;
    }
    let mut amounts = Object::new(object.value("used"));
    used.into_iter().for_each(|(name, amount)| amounts.number(name, amount));
    amounts.end();
    for (name, tasks) in [("held", held), ("fetched_ahead", ahead)] {
        json::array(object.value(name), &tasks[..tasks.len().min(limits::PAGE_ITEMS_MAX)], |out, (id, task)| {
            let mut item = Object::new(out);
            item.id("task_id", &id.0);
            name_task(&mut item, task);
            item.number("epoch", task.epoch.into());
            item.text("status", task.status().name());
            item.end();
        });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Rows, parsed, task_id};
    use super::*;
    use codec::command::Amount;
    use codec::row::{Status, TaskRow};
    use serde_json::json;

    fn fleet() -> Rows {
        let mut rows = Rows::default();
        for (name, status) in [("a", AgentStatus::Up), ("b", AgentStatus::Left), ("c", AgentStatus::Lost), ("d", AgentStatus::Up)]
        {
            let capabilities = vec![Amount { name: "nlp".into(), amount: 8_000 }];
            rows.put_agent(
                name,
                &AgentRow { status: status as i32, capabilities, completed: 3, failed: 1, ..AgentRow::default() },
            );
        }
        rows
    }

    fn query(limit: usize) -> AgentQuery {
        serde_json::from_value(json!({"limit": limit, "count": true})).expect("a query")
    }

    #[test]
    fn an_agent_lists_its_held_and_prefetched_tasks() {
        let mut rows = fleet();
        let mut task = rows.plain_task(1, Status::Running);
        (task.assigned_agent_id, task.epoch) = ("a".to_owned(), 3);
        rows.put_task(task_id(1), &task);
        let ahead = TaskRow { ahead_agent_id: "a".into(), ..rows.plain_task(2, Status::Ready) };
        rows.put_task(task_id(2), &ahead);
        let object = parsed(&agent(&rows, "a").expect("read").expect("known"));
        assert_eq!(object["capabilities"], json!({"nlp": 0.8}));
        assert_eq!(object["success"], json!(0.75));
        let listed = |id: TaskId, epoch: u32, status: &str| json!([{"task_id": id.to_string(), "task_name": null, "task_type": "t", "epoch": epoch, "status": status}]);
        assert_eq!(object["held"], listed(task_id(1), 3, "running"));
        assert_eq!(object["fetched_ahead"], listed(task_id(2), 0, "ready"));
        assert_eq!(agent(&rows, "zz").expect("read"), None);
    }

    #[test]
    fn agents_that_left_are_listed_only_on_request() {
        let rows = fleet();
        let first = agents(&rows, &query(2)).expect("page");
        let names = |page: &Page| {
            parsed(&page.items).as_array().expect("array").iter().map(|a| a["agent_id"].to_string()).collect::<Vec<_>>()
        };
        assert_eq!((names(&first), first.count), (vec!["\"a\"".to_owned(), "\"c\"".to_owned()], Some(3)));
        let rest = agents(&rows, &AgentQuery { cursor: first.next_cursor, ..query(2) }).expect("page");
        assert_eq!((names(&rest), rest.next_cursor), (vec!["\"d\"".to_owned()], None));
        let left = agents(&rows, &AgentQuery { status: Some("left".into()), ..query(2) }).expect("page");
        assert_eq!(names(&left), ["\"b\""]);
    }

    #[test]
    fn an_agent_is_shown_as_cordoned_until_its_cordon_expires() {
        let mut rows = fleet();
        rows.put_agent(
            "d",
            &AgentRow { status: AgentStatus::Up as i32, cordoned_until_cluster_us: 5_000, ..AgentRow::default() },
        );
        let listed = agents(&rows, &AgentQuery { status: Some("cordoned".into()), ..query(2) }).expect("page");
        let items = parsed(&listed.items);
        assert_eq!(
            (&items[0]["agent_id"], &items[0]["status"], &items[0]["cordoned_ms"]),
            (&json!("d"), &json!("cordoned"), &json!(5))
        );
        assert_eq!((items[1].is_null(), listed.count), (true, Some(1)));
    }
}
