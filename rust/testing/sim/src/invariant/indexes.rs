//! Checks that the indexes of tasks list exactly what a scan of the task rows finds (invariants.md: indexes-match-rows). This
//! covers the stored indexes, whatever machine version wrote them, and the indexes that a store keeps in memory.

use std::collections::BTreeSet;

use codec::TaskId;
use codec::row::{self, Cf, StateRead, Status, TaskRow, each_live_task, index};
use store::live;

use super::{Check, broken};

const NAME: &str = "indexes match rows";
const READABLE: &str = "in-memory reads cannot fail";
/// A check reads every task, so it runs only once in this many log entries, and once in this many writes.
pub const EVERY: u64 = 128;

type Keys = BTreeSet<Vec<u8>>;

/// Checks the stored indexes, and the marks through which a starting node finds the live tasks.
pub fn stored(rows: &dyn StateRead) -> Check {
    let (mut required, mut allowed, mut live) = (Keys::new(), Keys::new(), BTreeSet::new());
    for (id, task) in tasks(rows) {
        let (tenant, status, created_us) = (&task.tenant, task.status(), task.created_wall_us);
        required.extend([index::by_time(tenant, created_us, id), index::by_type(tenant, &task.task_type, created_us, id)]);
        required.extend(status.ended().then(|| index::by_end(task.completed_wall_us, id)));
        // Earlier machine versions also store rows for the other statuses and for agents. Those must not become stale.
        let by_status = index::by_status(tenant, status, created_us, id);
        if index::is_stored_status(status) { &mut required } else { &mut allowed }.insert(by_status);
        if !status.ended() {
            allowed.extend(by_agent(id, &task).into_iter().chain([index::by_live(id)]));
            live.insert(id);
        }
    }
    let names = [index::BY_AGENT, index::BY_END, index::BY_STATUS, index::BY_TIME, index::BY_LIVE, index::BY_TYPE];
    let mut found = keys(rows, &names.map(|name| vec![name]));
    found.retain(|key| !allowed.contains(key));
    same("the stored indexes", &found, &required)?;
    let mut loaded = BTreeSet::new();
    each_live_task(rows, &mut |id, _| loaded.extend([id])).expect(READABLE);
    match live.symmetric_difference(&loaded).next() {
        Some(id) => broken(NAME, format!("a starting node would miss the live task {id}")),
        None => Ok(()),
    }
}

/// Checks the in-memory indexes of a node's store, or of a view of that store.
pub fn in_memory(at: usize, rows: &dyn StateRead) -> Check {
    let mut expected = Keys::new();
    for (id, task) in tasks(rows).into_iter().filter(|(_, task)| !task.status().ended()) {
        let by_time = index::by_time(&task.tenant, task.created_wall_us, id);
        let position = &by_time[index::by_time_prefix(&task.tenant).len()..];
        expected.insert([&live::tenant_prefix(task.status(), &task.tenant), position].concat());
        expected.extend(by_agent(id, &task));
    }
    let mut prefixes = vec![vec![index::BY_AGENT]];
    prefixes.extend(Status::ALL.map(|status| live::status_prefix(status).to_vec()));
    same(&format!("the in-memory indexes of n{}", at + 1), &keys(rows, &prefixes), &expected)
}

fn by_agent(id: TaskId, task: &TaskRow) -> Option<Vec<u8>> {
    let agent_id = if task.status().held() { &task.assigned_agent_id } else { &task.ahead_agent_id };
    (!agent_id.is_empty()).then(|| index::by_agent(agent_id, id))
}

fn tasks(rows: &dyn StateRead) -> Vec<(TaskId, TaskRow)> {
    let mut tasks = Vec::new();
    let scanned = rows.scan(Cf::Task, b"", b"", &mut |key, value| {
        tasks.push((TaskId::from_slice(key).expect("a task id"), row::decode(value).expect("a task row")));
        true
    });
    scanned.expect(READABLE);
    tasks
}

/// Returns the keys under the prefixes, sorted. A key that is listed twice appears twice.
fn keys(rows: &dyn StateRead, prefixes: &[Vec<u8>]) -> Vec<Vec<u8>> {
    let mut keys = Vec::new();
    for prefix in prefixes {
        let scanned = index::scan_keys(rows, prefix, prefix, &mut |key| {
            keys.push(key.to_vec());
            true
        });
        scanned.expect(READABLE);
    }
    keys.sort();
    keys
}

fn same(what: &str, found: &[Vec<u8>], expected: &Keys) -> Check {
    if found.iter().eq(expected) {
        return Ok(());
    }
    let missing = expected.iter().find(|key| found.binary_search(key).is_err());
    let surplus = found.iter().find(|key| !expected.contains(*key));
    broken(NAME, format!("{what} have {} keys for {}, lack {missing:02x?} and have {surplus:02x?}", found.len(), expected.len()))
}
