//! Reads the account of the parents that have added children beyond the nodes' reserve of memory, or wait to do so.

use codec::TaskId;
use codec::row::{Cf, MemoryEntries, StateRead, index};

use super::json::{self, Object};
use super::{Result, task_row};

/// Maximum number of tasks in one response.
const TASKS_MAX: usize = 1_000;

/// Returns a JSON array of the admitted parents, in the order of their first admission.
///
/// # Errors
/// Fails if the state cannot be read.
pub fn memory_admissions(rows: &dyn StateRead) -> Result<Vec<u8>> {
    let tasks = indexed(rows, index::BY_MEMORY_ADMISSION, 0)?;
    let admissions: Vec<_> =
        tasks.into_iter().filter_map(|(id, entries)| Some((id, entries.admission?, entries.is_holder))).collect();
    let mut out = Vec::new();
    json::array(&mut out, &admissions, |out, (id, admission, is_holder)| {
        let mut object = Object::new(out);
        object.id("task_id", &id.0);
        object.number("children_bytes", admission.children_bytes);
        object.number("last_cluster_us", admission.last_cluster_us);
        object.boolean("is_holder", *is_holder);
        object.end();
    });
    Ok(out)
}

/// Returns a JSON array of the first waits that have begun at this revision or later.
///
/// # Errors
/// Fails if the state cannot be read.
pub fn memory_waits(rows: &dyn StateRead, from_revision: u64) -> Result<Vec<u8>> {
    let tasks = indexed(rows, index::BY_MEMORY_WAIT, from_revision)?;
    let waits: Vec<_> = tasks.into_iter().filter_map(|(id, entries)| Some((id, entries.wait?, entries.is_holder))).collect();
    let mut out = Vec::new();
    json::array(&mut out, &waits, |out, (id, wait, is_holder)| {
        let mut object = Object::new(out);
        object.id("task_id", &id.0);
        object.number("revision", wait.revision);
        object.number("epoch", wait.epoch.into());
        object.number("children_bytes", wait.children_bytes);
        object.boolean("is_holder", *is_holder);
        object.end();
    });
    Ok(out)
}

/// Returns the cluster time since which the task waits for memory, if it does, and whether it counts as a holder.
///
/// # Errors
/// Fails if the state cannot be read.
pub fn memory_standing(rows: &dyn StateRead, id: TaskId) -> Result<(Option<u64>, bool)> {
    let entries = task_row(rows, id)?.and_then(|task| task.memory).unwrap_or_default();
    Ok((entries.wait.map(|wait| wait.since_cluster_us), entries.is_holder))
}

fn indexed(rows: &dyn StateRead, name: u8, from_revision: u64) -> Result<Vec<(TaskId, MemoryEntries)>> {
    let mut ids = Vec::new();
    rows.scan(Cf::Index, &[name], &index::by_revision(name, from_revision, TaskId::default()), &mut |key, _| {
        ids.extend(index::plain_id_at_end(key));
        ids.len() < TASKS_MAX
    })?;
    let mut tasks = Vec::new();
    for id in ids {
        tasks.extend(task_row(rows, id)?.and_then(|task| task.memory).map(|entries| (id, *entries)));
    }
    Ok(tasks)
}
