//! Reads results: a task's own result, the combined results of a graph's final tasks, and the inputs of a task.

use std::collections::BTreeSet;

use codec::TaskId;
use codec::command::Join;
use codec::row::{Cf, StateRead, Status, TaskRow, ValueKind, key};

use super::children::each_child;
use super::json::Object;
use super::{Metered, Result, get, limits, task_row, task_value};

/// A task's status and result.
#[derive(Debug, PartialEq, Eq)]
pub struct TaskResult {
    /// The task's status, or `None` if the task is unknown.
    pub status: Option<Status>,
    /// The result as JSON, or `None` if there is no result yet.
    pub json: Option<Vec<u8>>,
}

/// The fields of a [`TaskRow`] that a wait needs. Decoding only these skips the row's strings and lists without allocating.
#[derive(prost::Message)]
struct TaskHead {
    #[prost(enumeration = "Status", tag = "5")]
    status: i32,
    #[prost(message, optional, tag = "28")]
    join: Option<Join>,
    #[prost(bytes = "vec", tag = "61")]
    result: Vec<u8>,
}

impl TaskHead {
    fn read(rows: &dyn StateRead, id: TaskId) -> Result<Option<Self>> {
        get(rows, Cf::Task, &id.0)
    }

    fn has_own_result(&self) -> bool {
        self.status() == Status::Completed && self.join.is_none()
    }

    /// Returns the result, which is in the task's row if it is small and in a row of its own otherwise.
    fn into_result(self, rows: &dyn StateRead, id: TaskId) -> Result<Option<Vec<u8>>> {
        Ok(if self.result.is_empty() { rows.get(Cf::Value, &key::value(id, ValueKind::Result, 0))? } else { Some(self.result) })
    }
}

pub fn task_result(rows: &dyn StateRead, id: TaskId) -> Result<TaskResult> {
    let Some(task) = task_row(rows, id)? else { return Ok(TaskResult { status: None, json: None }) };
    Ok(TaskResult { status: Some(task.status()), json: of_task(rows, id, &task)? })
}

/// Scans `ids` backwards, skipping tasks that are finished, parked or unknown, until it finds a task that the caller must still
/// wait for. Returns the number of tasks that were not skipped.
///
/// If that number is 0, it also returns the result of [`completed`], so that the rows need not be read again.
pub fn unsettled(rows: &dyn StateRead, ids: &[TaskId], bytes_max: usize) -> Result<(usize, (Vec<u8>, usize))> {
    let mut heads = Vec::new();
    for (at, &id) in ids.iter().enumerate().rev() {
        let head = TaskHead::read(rows, id)?;
        if head.as_ref().is_some_and(|task| !task.status().ended() && task.status() != Status::Parked) {
            return Ok((at + 1, (Vec::new(), 0)));
        }
        heads.push(head);
    }
    Ok((0, write_completed(rows, ids, bytes_max, |_| Ok(heads.pop().flatten()))?))
}

/// Renders completed tasks as comma-separated `{id, status, result}` objects, and returns them with their count.
///
/// Stops at the first task that is not completed, is unknown or is a parent, or when `bytes_max` is reached.
pub fn completed(rows: &dyn StateRead, ids: &[TaskId], bytes_max: usize) -> Result<(Vec<u8>, usize)> {
    write_completed(rows, ids, bytes_max, |id| TaskHead::read(rows, id))
}

/// Implements [`completed`]. `head_of` is called for the tasks in order.
fn write_completed(
    rows: &dyn StateRead,
    ids: &[TaskId],
    bytes_max: usize,
    mut head_of: impl FnMut(TaskId) -> Result<Option<TaskHead>>,
) -> Result<(Vec<u8>, usize)> {
    let mut out = Vec::new();
    for (at, &id) in ids.iter().enumerate() {
        let head = if out.len() < bytes_max { head_of(id)? } else { None };
        let Some(head) = head.filter(TaskHead::has_own_result) else { return Ok((out, at)) };
        if at > 0 {
            out.push(b',');
        }
        let mut object = Object::new(&mut out);
        object.id("id", &id.0);
        object.text("status", Status::Completed.name());
        object.raw_or_null("result", head.into_result(rows, id)?.as_deref());
        object.end();
    }
    Ok((out, ids.len()))
}

/// The result of a completed task, as JSON.
pub(super) struct Assembled {
    pub(super) json: Vec<u8>,
    /// True if a link replaces the result of a leaf, at any depth. [`result_part`] reads such a result whole.
    pub(super) has_links: bool,
}

pub(super) fn of_task(rows: &dyn StateRead, id: TaskId, task: &TaskRow) -> Result<Option<Vec<u8>>> {
    Ok(assembled(rows, id, task)?.map(|result| result.json))
}

/// Returns the result of a completed task.
///
/// For a parent without its own result, this is an object with the result of each leaf, keyed by the leaf's name or else its id.
/// A leaf is a child that no other child depends on.
pub(super) fn assembled(rows: &dyn StateRead, id: TaskId, task: &TaskRow) -> Result<Option<Assembled>> {
    if task.status() != Status::Completed {
        // A task that is waiting for its children may already have stored a result, but that result is not final.
        return Ok(None);
    }
    let own = task.value(rows, id, ValueKind::Result)?;
    if is_own_result(task, own.as_deref()) {
        return Ok(own.map(|json| Assembled { json, has_links: false }));
    }
    let mut json = Vec::new();
    let mut has_links = false;
    let mut object = Object::new(&mut json);
    // The agents of earlier releases cannot follow a link in the result of an awaited graph.
    let mut room = if task.is_awaited_graph() { limits::PAGE_BYTES_MAX } else { limits::INLINE_BYTES_MAX };
    for leaf in &leaves(rows, id, task)? {
        match inline(rows, leaf, &mut room)? {
            Inline::Here(json) => object.raw_or_null(&leaf.label, json.as_deref()),
            Inline::WithLinks(json) => {
                object.raw(&leaf.label, &json);
                has_links = true;
            }
            Inline::Elsewhere => {
                let mut reference = Object::new(object.value(&leaf.label));
                reference_fields(&mut reference, leaf.id, Some(leaf.status));
                reference.text("href", &href(leaf.id));
                reference.end();
                has_links = true;
            }
        }
    }
    object.end();
    Ok(Some(Assembled { json, has_links }))
}

fn is_own_result(task: &TaskRow, own: Option<&[u8]>) -> bool {
    task.join.is_none() || own.is_some_and(|json| json != b"null")
}

fn leaves(rows: &dyn StateRead, id: TaskId, task: &TaskRow) -> Result<Vec<Source>> {
    let (mut members, mut inner) = (Vec::new(), BTreeSet::new());
    each_child(rows, id, None, |child_id, child| {
        // Skip the children that earlier attempts added, because those were cancelled. Also skip children whose only job was to
        // plan further tasks.
        if task.joins(&child) && !child.plans {
            inner.extend(child.dependencies.iter().filter_map(|bytes| TaskId::from_slice(bytes).ok()));
            members.push(Source::of(child_id, child));
        }
        Ok(true)
    })?;
    members.retain(|member| !inner.contains(&member.id));
    make_labels_unique(members.iter_mut().collect());
    Ok(members)
}

/// Returns a part of the result of the task `id`, which is `root` or one of its descendants, or `None` if it has no result.
///
/// A task's own result is `result`. Otherwise `leaves` has the results from the leaf at `first` on, and `next` is the position
/// of the next part. A leaf that is too large is null there, and `nested` has its id.
///
/// # Errors
/// Fails if the state cannot be read.
pub fn result_part(rows: &dyn StateRead, root: TaskId, id: TaskId, first: usize) -> Result<Option<Vec<u8>>> {
    let Some(task) = task_row(rows, id)?.filter(|task| task.status() == Status::Completed) else { return Ok(None) };
    if !is_in_tree(rows, root, id, &task)? {
        return Ok(None);
    }
    let mut out = Vec::new();
    let mut part = Object::new(&mut out);
    let own = task.value(rows, id, ValueKind::Result)?;
    if is_own_result(&task, own.as_deref()) {
        part.raw_or_null("result", own.as_deref());
    } else {
        write_leaves(&mut part, rows, &leaves(rows, id, &task)?, first)?;
    }
    part.end();
    Ok(Some(out))
}

fn is_in_tree(rows: &dyn StateRead, root: TaskId, mut id: TaskId, task: &TaskRow) -> Result<bool> {
    let mut row = task.clone();
    while id != root {
        let Ok(parent) = TaskId::from_slice(&row.parent_id) else { return Ok(false) };
        // A newer task can have the id of a deleted parent, even in another tenant.
        let Some(above) = task_row(rows, parent)?.filter(|above| above.submit_revision <= row.submit_revision) else {
            return Ok(false);
        };
        (id, row) = (parent, above);
    }
    Ok(true)
}

fn write_leaves(part: &mut Object<'_>, rows: &dyn StateRead, leaves: &[Source], first: usize) -> Result<()> {
    let mut room = limits::PAGE_BYTES_MAX;
    let mut nested = Vec::new();
    let mut next = first;
    let mut values = Object::new(part.value("leaves"));
    while let Some(leaf) = leaves.get(next).filter(|_| room >= limits::PAGE_BYTES_MAX / 2) {
        if let Inline::Here(json) = inline(rows, leaf, &mut room)? {
            values.raw_or_null(&leaf.label, json.as_deref());
        } else {
            values.null(&leaf.label);
            nested.push(leaf);
        }
        next += 1;
    }
    values.end();
    let mut ids = Object::new(part.value("nested"));
    nested.iter().for_each(|leaf| ids.id(&leaf.label, &leaf.id.0));
    ids.end();
    if next < leaves.len() {
        part.number("next", next as u64);
    }
    Ok(())
}

/// Writes `inputs`: one `{task_id, status, result | href}` object per dependency, keyed as [`make_labels_unique`] describes.
pub(super) fn inputs(out: &mut Vec<u8>, rows: &dyn StateRead, task: &TaskRow) -> Result<()> {
    let mut sources = Vec::new();
    for id in task.dependencies.iter().filter_map(|bytes| TaskId::from_slice(bytes).ok()) {
        sources.push((id, task_row(rows, id)?.map(|row| Source::of(id, row))));
    }
    make_labels_unique(sources.iter_mut().flat_map(|(_, source)| source).collect());
    let mut object = Object::new(out);
    let mut room = limits::INLINE_BYTES_MAX;
    let gathering = Metered::new(rows, limits::INPUT_ROWS_MAX);
    let written = sources.into_iter().try_for_each(|source| input(&mut object, rows, &gathering, source, &mut room));
    object.end();
    written
}

/// A result is keyed by its task's name. Tasks that have no name, or that share one, are keyed by their ids.
fn make_labels_unique(mut sources: Vec<&mut Source>) {
    sources.sort_unstable_by(|one, other| one.label.cmp(&other.label));
    for same in sources.chunk_by_mut(|one, other| one.label == other.label).filter(|same| same.len() > 1) {
        same.iter_mut().for_each(|source| source.label = source.id.to_string());
    }
}

fn input(
    object: &mut Object<'_>,
    rows: &dyn StateRead,
    gathering: &Metered<'_>,
    (id, source): (TaskId, Option<Source>),
    room: &mut usize,
) -> Result<()> {
    let Some(source) = source else {
        // Retention has deleted this dependency. Write a placeholder so that the agent knows that it existed.
        let mut out = Object::new(object.value(&id.to_string()));
        reference_fields(&mut out, id, None);
        out.null("result");
        out.end();
        return Ok(());
    };
    let value = if source.is_parent {
        gathering.unless_exhausted(inline(gathering, &source, room))?.unwrap_or(Inline::Elsewhere)
    } else {
        inline(rows, &source, room)?
    };
    let mut out = Object::new(object.value(&source.label));
    reference_fields(&mut out, id, Some(source.status));
    match value {
        Inline::Here(json) => out.raw_or_null("result", json.as_deref()),
        Inline::WithLinks(_) | Inline::Elsewhere => out.text("href", &href(id)),
    }
    out.end();
    Ok(())
}

enum Inline {
    Here(Option<Vec<u8>>),
    WithLinks(Vec<u8>),
    /// The result does not fit into the remaining space of the response, so a link is written instead.
    Elsewhere,
}

/// The few columns of a task that are needed to show its result inside another response.
struct Source {
    id: TaskId,
    label: String,
    status: Status,
    result_bytes: usize,
    is_parent: bool,
}

impl Source {
    fn of(id: TaskId, task: TaskRow) -> Self {
        let (status, result_bytes, is_parent) = (task.status(), task.result_bytes as usize, task.join.is_some());
        Self { id, label: if task.name.is_empty() { id.to_string() } else { task.name }, status, result_bytes, is_parent }
    }
}

/// Reads a result to embed in a response if it fits into the `room` bytes that remain, and subtracts its size from `room`. For a
/// graph, the result combines the results of its final tasks.
fn inline(rows: &dyn StateRead, source: &Source, room: &mut usize) -> Result<Inline> {
    if source.result_bytes > *room {
        return Ok(Inline::Elsewhere);
    }
    let result = match source.status {
        Status::Completed if source.is_parent => {
            task_row(rows, source.id)?.map(|task| assembled(rows, source.id, &task)).transpose()?.flatten()
        }
        Status::Completed => task_value(rows, source.id, ValueKind::Result)?.map(|json| Assembled { json, has_links: false }),
        _ => None,
    };
    let bytes = result.as_ref().map_or(0, |result| result.json.len());
    if bytes > *room {
        return Ok(Inline::Elsewhere);
    }
    *room -= bytes;
    Ok(match result {
        Some(Assembled { json, has_links: true }) => Inline::WithLinks(json),
        whole => Inline::Here(whole.map(|result| result.json)),
    })
}

fn reference_fields(object: &mut Object<'_>, id: TaskId, status: Option<Status>) {
    object.id("task_id", &id.0);
    match status {
        Some(status) => object.text("status", status.name()),
        None => object.null("status"),
    }
}

pub(super) fn href(id: TaskId) -> String {
    format!("/api/v1/tasks/{id}/result")
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Rows, parsed, task_id};
    use super::*;
    use serde_json::json;

    fn diamond(rows: &mut Rows) {
        let mut parent = rows.plain_task(1, Status::Completed);
        parent.join = Some(codec::command::Join::default());
        rows.put_task(task_id(1), &parent);
        rows.child(1, 2, "root", Status::Completed, &[]);
        rows.child(1, 3, "left", Status::Completed, &[2]);
        rows.child(1, 4, "", Status::Skipped, &[2]);
        rows.put_value(task_id(2), ValueKind::Result, b"\"hidden\"");
        rows.put_value(task_id(3), ValueKind::Result, b"[1]");
    }

    /// Two tasks depend on a root task. The result of the completed DAG contains only the two leaves.
    #[test]
    fn a_dag_gathers_its_leaves() {
        let mut rows = Rows::default();
        diamond(&mut rows);
        let result = task_result(&rows, task_id(1)).expect("read");
        assert_eq!(result.status, Some(Status::Completed));
        assert_eq!(parsed(&result.json.expect("gathered")), json!({"left": [1], task_id(4).to_string(): null}));
    }

    /// A task that added children at run time keeps its own result unless that is null. Otherwise its result is collected from
    /// the children of its last attempt, which excludes the cancelled child of an earlier attempt.
    #[test]
    fn a_task_that_expanded_has_its_own_result_or_its_leaves() {
        let mut rows = Rows::default();
        let mut parent = rows.plain_task(1, Status::Waiting);
        (parent.join, parent.epoch) = (Some(codec::command::Join::default()), 3);
        for (number, epoch, status) in [(2, 1, Status::Cancelled), (3, 3, Status::Completed)] {
            rows.child(1, number, "leaf", status, &[]);
            let child = task_row(&rows, task_id(number)).expect("read").expect("known");
            rows.put_task(task_id(number), &TaskRow { parent_epoch: epoch, ..child });
        }
        rows.put_value(task_id(3), ValueKind::Result, b"7");
        let mut result = |status, own: &[u8]| {
            rows.put_value(task_id(1), ValueKind::Result, own);
            rows.put_task(task_id(1), &TaskRow { status: status as i32, ..parent.clone() });
            task_result(&rows, task_id(1)).expect("read").json.map(|json| parsed(&json))
        };
        assert_eq!(result(Status::Waiting, b"5"), None, "there must be no result while a child can still fail");
        assert_eq!(result(Status::Completed, b"5"), Some(json!(5)));
        assert_eq!(result(Status::Completed, b"null"), Some(json!({"leaf": 7})));
    }

    /// Tasks 1 and 2 are completed, 3 is running, 4 is parked and 5 is unknown. The caller must wait for task 3 and can read the
    /// results of tasks 1 and 2.
    #[test]
    fn waiting_for_many_tasks_skips_the_settled_ones() {
        let mut rows = Rows::default();
        for (number, status) in [(1, Status::Completed), (2, Status::Completed), (3, Status::Running), (4, Status::Parked)] {
            let task = rows.plain_task(number, status);
            rows.put_task(task_id(number), &task);
        }
        rows.put_value(task_id(2), ValueKind::Result, b"[1]");
        let ids = [1, 2, 3, 4, 5].map(task_id);
        assert_eq!(unsettled(&rows, &ids, 1 << 20).expect("read"), (3, (vec![], 0)));
        let (items, count) = completed(&rows, &ids, 1 << 20).expect("read");
        let shown = json!([
            {"id": task_id(1).to_string(), "status": "completed", "result": null},
            {"id": task_id(2).to_string(), "status": "completed", "result": [1]},
        ]);
        assert_eq!((parsed(&[&b"["[..], &items, b"]"].concat()), count), (shown, 2));
        let settled = [1, 2, 4, 5].map(task_id);
        assert_eq!(unsettled(&rows, &settled, 1 << 20).expect("read"), (0, (items, 2)));
        assert_eq!(unsettled(&rows, &settled, 0).expect("read"), (0, (vec![], 0)));
        assert_eq!(
            completed(&rows, &ids, 1).expect("read").1,
            1,
            "the first result must be returned even if it exceeds the limit"
        );
    }

    #[test]
    fn a_wait_finds_a_result_that_is_stored_in_the_row_of_its_task() {
        let mut rows = Rows::default();
        rows.put_task(task_id(1), &TaskRow { result: b"[7]".to_vec(), ..rows.plain_task(1, Status::Completed) });
        let (_, (item, _)) = unsettled(&rows, &[task_id(1)], 1 << 20).expect("read");
        assert_eq!(parsed(&item)["result"], json!([7]));
    }

    #[test]
    fn a_completed_parent_is_settled_but_has_no_result_of_its_own() {
        let mut rows = Rows::default();
        diamond(&mut rows);
        let ids = [3, 1].map(task_id);
        let (left, (_, count)) = unsettled(&rows, &ids, 1 << 20).expect("read");
        assert_eq!((left, count), (0, 1));
    }

    #[test]
    fn an_unfinished_dag_and_an_unknown_task_have_no_result() {
        let mut rows = Rows::default();
        let mut parent = rows.plain_task(1, Status::Waiting);
        parent.join = Some(codec::command::Join::default());
        rows.put_task(task_id(1), &parent);
        assert_eq!(task_result(&rows, task_id(1)).expect("read").json, None);
        assert_eq!(task_result(&rows, task_id(9)).expect("read"), TaskResult { status: None, json: None });
    }

    #[test]
    fn tasks_that_share_a_name_are_keyed_by_their_ids() {
        let mut rows = Rows::default();
        diamond(&mut rows);
        rows.child(1, 5, "left", Status::Completed, &[]);
        rows.put_value(task_id(5), ValueKind::Result, b"5");
        let [three, four, five] = [3, 4, 5].map(|n| task_id(n).to_string());
        let result = task_result(&rows, task_id(1)).expect("read").json.expect("gathered");
        assert_eq!(parsed(&result), json!({&three: [1], four: null, &five: 5}));
        let task = TaskRow { dependencies: [3, 2, 5].map(|n| task_id(n).to_vec()).to_vec(), ..TaskRow::default() };
        let mut out = Vec::new();
        inputs(&mut out, &rows, &task).expect("read");
        assert_eq!(
            [&*three, "root", &five].map(|key| parsed(&out)[key]["result"].clone()),
            [json!([1]), json!("hidden"), json!(5)]
        );
    }

    /// Of two results of 0.6 MiB each, the first is embedded and the second is replaced by a link.
    #[test]
    fn results_beyond_a_mebibyte_are_referenced() {
        let mut rows = Rows::default();
        let large = format!("\"{}\"", "x".repeat(600 << 10));
        for (number, name) in [(2, "a"), (3, "b")] {
            rows.child(1, number, name, Status::Completed, &[]);
            rows.put_value(task_id(number), ValueKind::Result, large.as_bytes());
        }
        let mut task = rows.plain_task(4, Status::Assigned);
        task.dependencies = [2, 3, 9].map(|n| task_id(n).to_vec()).to_vec();
        let mut out = Vec::new();
        inputs(&mut out, &rows, &task).expect("read");
        let inputs = parsed(&out);
        assert_eq!(inputs["a"]["result"].as_str().map(str::len), Some(600 << 10));
        assert_eq!(inputs["b"]["href"], format!("/api/v1/tasks/{}/result", task_id(3)));
        assert!(inputs["b"].get("result").is_none());
        assert_eq!(inputs[task_id(9).to_string()], json!({"task_id": task_id(9).to_string(), "status": null, "result": null}));
    }
}
