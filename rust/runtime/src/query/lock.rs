//! Reads locks with their holders and waiters, and renders the outcome of lock commands.

use std::collections::BTreeSet;

use codec::command::{LockKeep, LockOwner};
use codec::row::{self, Cf, LockHold, LockRow, LockWait, SharedKind, StateRead, TaskRow};
use codec::{LockOutcome, TaskId};

use super::json::{self, Object};
use super::list::Page;
use super::named::{NameQuery, by_name};
use super::{Result, get, meta};

/// Maximum number of locks that `explain` scans to find the lock that a running task is waiting for.
const EXPLAIN_LOCKS_MAX: usize = 10_000;

/// The status of a wait for a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockWaitStatus {
    Waits,
    Granted(u64),
    /// The wait finished without the lock, or the lock has since been released.
    Over,
}

fn lock_row(rows: &dyn StateRead, tenant: &str, name: &str) -> Result<LockRow> {
    if tenant.len() > 255 {
        return Ok(LockRow::default());
    }
    let key = row::key::shared(SharedKind::Lock, &row::key::tenant_scoped(tenant, name));
    Ok(get(rows, Cf::Key, &key)?.unwrap_or_default())
}

/// Returns a lock with its holders and its queue. Both lists are empty for a lock that is not held.
pub fn lock(rows: &dyn StateRead, tenant: &str, name: &str) -> Result<Vec<u8>> {
    let mut json = Vec::new();
    write(&mut json, rows, tenant, name, &lock_row(rows, tenant, name)?, meta(rows)?.cluster_us)?;
    Ok(json)
}

/// Returns one page of the held locks, ordered by name.
///
/// # Errors
/// Returns [`QueryError::Query`] for a cursor from a different query.
pub fn locks(rows: &dyn StateRead, query: &NameQuery) -> Result<Page> {
    query.check_tenant()?;
    let cluster_us = meta(rows)?.cluster_us;
    let prefix = row::key::shared(SharedKind::Lock, &row::key::tenant_scoped(&query.tenant, ""));
    by_name(rows, query, &prefix, |out, name, value| write(out, rows, &query.tenant, name, &row::decode(value)?, cluster_us))
}

/// Returns the status of the wait that was requested at revision `asked`.
pub fn lock_turn(rows: &dyn StateRead, tenant: &str, name: &str, asked: u64) -> Result<LockWaitStatus> {
    let row = lock_row(rows, tenant, name)?;
    if let Some(hold) = row.holders.iter().find(|hold| hold.asked == asked) {
        return Ok(LockWaitStatus::Granted(hold.token));
    }
    Ok(if row.waiting.iter().any(|wait| wait.asked == asked) { LockWaitStatus::Waits } else { LockWaitStatus::Over })
}

/// Explains which lock a task is waiting for and which task holds it. Returns `None` unless the task is waiting for a lock that
/// another task holds.
pub(super) fn waits_for_lock(rows: &dyn StateRead, id: TaskId, task: &TaskRow) -> Result<Option<Vec<u8>>> {
    let found = match task.held_back() {
        row::HeldBack::Lock => Some((task.held_back_by.clone(), lock_row(rows, &task.tenant, &task.held_back_by)?)),
        _ if task.status().held() => lock_with_waiter(rows, id, &task.tenant)?,
        _ => None,
    };
    let Some((name, lock)) = found else { return Ok(None) };
    let task_of = |hold: &LockHold| TaskId::from_slice(&hold.owner.as_ref()?.task_id).ok().filter(|holder| *holder != id);
    // When a task shares its ancestor's lock, both are listed as holders and the ancestor comes first. Search from the end to
    // find the descendant.
    let Some((holder, kept)) = lock.holders.iter().rev().find_map(|hold| Some((task_of(hold)?, hold.kept))) else {
        return Ok(None);
    };
    let has = if kept { "is suspended and keeps" } else { "holds" };
    let mut out = Vec::new();
    let mut object = Object::new(&mut out);
    object.text("constraint", "lock");
    object.text("name", &name);
    object.text("detail", &format!("waits for task {holder}, which {has} the lock {name}"));
    object.id("task_id", &holder.0);
    object.text("status", super::task_row(rows, holder)?.unwrap_or_default().status().name());
    object.end();
    Ok(Some(out))
}

fn lock_with_waiter(rows: &dyn StateRead, id: TaskId, tenant: &str) -> Result<Option<(String, LockRow)>> {
    let prefix = row::key::shared(SharedKind::Lock, &row::key::tenant_scoped(tenant, ""));
    let (mut found, mut read) = (None, 0);
    rows.scan(Cf::Key, &prefix, &prefix, &mut |key, value| {
        let is_waiter = |wait: &LockWait| wait.owner.as_ref().is_some_and(|owner| owner.task_id == id.0);
        let lock = row::decode::<LockRow>(value).ok().filter(|lock| lock.waiting.iter().any(is_waiter));
        found = lock.map(|lock| (String::from_utf8_lossy(&key[prefix.len()..]).into_owned(), lock));
        read += 1;
        found.is_none() && read < EXPLAIN_LOCKS_MAX
    })?;
    Ok(found)
}

/// Renders the outcome of a lock command for the Python server, as `{token, expires_in_ms, asked, holder, circle}`.
pub fn lock_outcome(outcome: &LockOutcome) -> Vec<u8> {
    let mut json = Vec::new();
    let mut object = Object::new(&mut json);
    object.number("token", outcome.token);
    object.number("expires_in_ms", outcome.expires_in_ms);
    object.number("asked", outcome.asked);
    match &outcome.holder {
        None => object.null("holder"),
        Some(holder) => hold(object.value("holder"), holder, None),
    }
    json::array(object.value("circle"), &outcome.circle, |out, link| {
        let mut object = Object::new(out);
        owner(&mut object, link.owner.as_ref());
        object.text("wants", &link.wants);
        object.end();
    });
    object.end();
    json
}

fn write(out: &mut Vec<u8>, rows: &dyn StateRead, tenant: &str, name: &str, row: &LockRow, cluster_us: u64) -> Result<()> {
    let mut object = Object::new(out);
    object.text("name", name);
    object.text("tenant", tenant);
    json::array(object.value("holders"), &row.holders, |out, holder| hold(out, holder, Some(cluster_us)));
    json::array(object.value("queue"), &row.waiting, |out, waits| wait(out, waits, cluster_us));
    let owners = row.holders.iter().map(|hold| &hold.owner).chain(row.waiting.iter().map(|wait| &wait.owner));
    let ids: BTreeSet<TaskId> = owners.flatten().filter_map(|owner| TaskId::from_slice(&owner.task_id).ok()).collect();
    let mut tasks = Object::new(object.value("tasks"));
    for id in ids {
        let mut task = Object::new(tasks.value(&id.to_string()));
        super::claims::name_task(&mut task, &super::task_row(rows, id)?.unwrap_or_default());
        task.end();
    }
    tasks.end();
    object.number("revision", row.revision);
    object.end();
    Ok(())
}

/// Writes `owner` for a named owner, or `task_id` and `epoch` if the owner is an attempt.
pub(super) fn owner(object: &mut Object<'_>, owner: Option<&LockOwner>) {
    let Some(owner) = owner else { return object.null("owner") };
    if owner.task_id.is_empty() {
        object.text("owner", &owner.name);
    } else {
        object.id("task_id", &owner.task_id);
        object.number("epoch", owner.epoch.into());
    }
}

pub(super) fn mode(shared: bool) -> &'static str {
    if shared { "shared" } else { "exclusive" }
}

/// Writes a lock holder. If `cluster_us` is given, adds `expires_in_ms`, which is null for a lock that lasts as long as the
/// attempt.
fn hold(out: &mut Vec<u8>, hold: &LockHold, cluster_us: Option<u64>) {
    let mut object = Object::new(out);
    hold_fields(&mut object, hold);
    match cluster_us {
        Some(now) if hold.expires_cluster_us > 0 => {
            object.number("expires_in_ms", hold.expires_cluster_us.saturating_sub(now) / 1_000);
        }
        Some(_) => object.null("expires_in_ms"),
        None => {}
    }
    object.end();
}

pub(super) fn hold_fields(object: &mut Object<'_>, hold: &LockHold) {
    owner(object, hold.owner.as_ref());
    object.number("token", hold.token);
    object.text("mode", mode(hold.shared));
    object.time("granted_at", hold.granted_wall_us);
    let keep = match hold.keep() {
        LockKeep::Attempt => return,
        LockKeep::Waits => "waits",
        LockKeep::Retries => "retries",
        LockKeep::Declined | LockKeep::RetriesOnly => "attempt",
    };
    if hold.keep() == LockKeep::RetriesOnly {
        object.boolean("outlasts_retries", true);
    }
    object.text("keep", keep);
    object.boolean("kept", hold.carried);
    object.boolean("suspended", hold.kept);
}

fn wait(out: &mut Vec<u8>, wait: &LockWait, cluster_us: u64) {
    let mut object = Object::new(out);
    owner(&mut object, wait.owner.as_ref());
    object.text("mode", mode(wait.shared));
    object.signed("priority", wait.priority);
    object.number("leaves_in_ms", wait.until_cluster_us.saturating_sub(cluster_us) / 1_000);
    object.end();
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Rows, parsed, task_id};
    use super::*;
    use codec::row::MetaRow;
    use serde_json::json;

    fn named(name: &str) -> Option<LockOwner> {
        Some(LockOwner { name: name.into(), ..LockOwner::default() })
    }

    fn stored() -> Rows {
        let mut rows = Rows::default();
        rows.put(Cf::Meta, Vec::new(), row::encode(&MetaRow { cluster_us: 5_000_000, ..MetaRow::default() }));
        let attempt = LockOwner { task_id: task_id(1).to_vec(), epoch: 2, ..LockOwner::default() };
        let hold = LockHold { owner: Some(attempt), token: 7, asked: 6, ..LockHold::default() };
        let wait = LockWait { owner: named("b"), until_cluster_us: 6_500_000, asked: 9, ..LockWait::default() };
        let of_task = LockRow { holders: vec![hold], waiting: vec![wait], revision: 9 };
        let hold = LockHold { owner: named("a"), token: 8, shared: true, expires_cluster_us: 5_250_000, ..LockHold::default() };
        let shared = LockRow { holders: vec![hold], revision: 8, ..LockRow::default() };
        for (name, lock) in [("door", &of_task), ("gate", &shared)] {
            let key = row::key::shared(SharedKind::Lock, &row::key::tenant_scoped("default", name));
            rows.put(Cf::Key, key, row::encode(lock));
        }
        rows
    }

    #[test]
    fn a_lock_shows_its_holders_and_its_queue() {
        let rows = stored();
        let hold = json!({"task_id": task_id(1).to_string(), "epoch": 2, "token": 7, "mode": "exclusive", "granted_at": null,
            "expires_in_ms": null});
        let wait = json!({"owner": "b", "mode": "exclusive", "priority": 0, "leaves_in_ms": 1_500});
        let tasks = json!({task_id(1).to_string(): {"task_name": null, "task_type": ""}});
        let expected =
            json!({"name": "door", "tenant": "default", "holders": [hold], "queue": [wait], "tasks": tasks, "revision": 9});
        assert_eq!(parsed(&lock(&rows, "default", "door").expect("read")), expected);
        let free = json!({"name": "free", "tenant": "default", "holders": [], "queue": [], "tasks": {}, "revision": 0});
        assert_eq!(parsed(&lock(&rows, "default", "free").expect("read")), free);
    }

    #[test]
    fn locks_are_paged_within_their_tenant() {
        let rows = stored();
        let query = NameQuery { tenant: "default".into(), limit: 1, ..NameQuery::default() };
        let first = locks(&rows, &query).expect("page");
        let rest = locks(&rows, &NameQuery { cursor: first.next_cursor.clone(), ..query.clone() }).expect("page");
        assert_eq!((&parsed(&first.items)[0]["name"], rest.next_cursor), (&json!("door"), None));
        assert_eq!(parsed(&rest.items)[0]["holders"][0]["expires_in_ms"], json!(250));
        let other = locks(&rows, &NameQuery { tenant: "other".into(), ..query }).expect("page");
        assert_eq!(parsed(&other.items), json!([]));
    }

    #[test]
    fn a_wait_is_found_by_the_revision_of_its_request() {
        let rows = stored();
        let turn = |asked| lock_turn(&rows, "default", "door", asked).expect("read");
        assert_eq!((turn(6), turn(9), turn(8)), (LockWaitStatus::Granted(7), LockWaitStatus::Waits, LockWaitStatus::Over));
    }
}
