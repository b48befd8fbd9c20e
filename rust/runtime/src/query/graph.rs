//! Renders a task and its dependency graph as nodes and edges.

use std::collections::BTreeSet;

use codec::TaskId;
use codec::row::{StateRead, TaskRow};

use super::children::each_child;
use super::json::Object;
use super::{Result, limits, task_row};

/// Returns a task's graph as `{"root", "nodes": [{id, name, task_type, status, …}], "edges": [{from, to}]}`, or `None` if the
/// task is unknown.
///
/// The graph is the DAG of which the task is the parent, or otherwise the DAG that contains it. For a task in no DAG, it is the
/// task and its dependencies.
///
/// A graph larger than [`limits::FAMILY_BYTES_MAX`] also has `next_cursor`, to be passed as `cursor` for the next page. A
/// dependency outside the DAG appears on every page that has an edge from it.
pub fn task_graph(rows: &dyn StateRead, id: TaskId, cursor: Option<&str>) -> Result<Option<Vec<u8>>> {
    let Some(task) = task_row(rows, id)? else { return Ok(None) };
    // If the task is the parent of a graph, show that graph, even if the task is also a child in another graph.
    let root = if task.join.is_some() { id } else { TaskId::from_slice(&task.parent_id).unwrap_or(id) };
    let mut drawing = Drawing::default();
    let next_cursor = each_child(rows, root, cursor, |child, row| {
        drawing.add(child, &row);
        Ok(drawing.bytes() < limits::FAMILY_BYTES_MAX)
    })?;
    if root == id && cursor.is_none() {
        drawing.add(id, &task);
    }
    // Include dependencies outside the DAG, but not their own dependencies.
    for other in std::mem::take(&mut drawing.undrawn) {
        if let Some(task) = task_row(rows, other)?.filter(|task| task.parent_id != root.0) {
            node(next_item(&mut drawing.nodes), other, &task);
        }
    }
    let mut out = Vec::with_capacity(drawing.bytes() + 256);
    let mut object = Object::new(&mut out);
    object.id("root", &root.0);
    for (name, items) in [("nodes", &drawing.nodes), ("edges", &drawing.edges)] {
        let array = object.value(name);
        array.push(b'[');
        array.extend_from_slice(items);
        array.push(b']');
    }
    if let Some(cursor) = next_cursor {
        object.text("next_cursor", &cursor);
    }
    object.end();
    Ok(Some(out))
}

/// Estimated JSON size of a graph node whose task has not been read yet.
const NODE_BYTES: usize = 512;

/// The comma-separated JSON items of the `nodes` and `edges` arrays written so far.
#[derive(Default)]
struct Drawing {
    nodes: Vec<u8>,
    edges: Vec<u8>,
    drawn: BTreeSet<TaskId>,
    /// Tasks that a written edge refers to but that are not in the `nodes` array yet.
    undrawn: BTreeSet<TaskId>,
}

impl Drawing {
    fn add(&mut self, id: TaskId, task: &TaskRow) {
        node(next_item(&mut self.nodes), id, task);
        self.drawn.insert(id);
        self.undrawn.remove(&id);
        for from in dependencies(task) {
            let mut edge = Object::new(next_item(&mut self.edges));
            edge.id("from", &from.0);
            edge.id("to", &id.0);
            edge.end();
            if !self.drawn.contains(&from) {
                self.undrawn.insert(from);
            }
        }
    }

    fn bytes(&self) -> usize {
        self.nodes.len() + self.edges.len() + self.undrawn.len() * NODE_BYTES
    }
}

fn next_item(items: &mut Vec<u8>) -> &mut Vec<u8> {
    if !items.is_empty() {
        items.push(b',');
    }
    items
}

fn dependencies(task: &TaskRow) -> impl Iterator<Item = TaskId> + '_ {
    task.dependencies.iter().filter_map(|bytes| TaskId::from_slice(bytes).ok())
}

fn node(out: &mut Vec<u8>, id: TaskId, task: &TaskRow) {
    let mut object = Object::new(out);
    object.id("id", &id.0);
    object.text_or_null("name", &task.name);
    object.text("task_type", &task.task_type);
    object.text("status", task.status().name());
    if task.status() == codec::row::Status::InputRequired && !super::people::awaits_answer(task) {
        object.boolean("awaits_signal", true);
    }
    super::reuse::hit_or_wait(&mut object, task);
    object.text_or_null("assigned_agent_id", &task.assigned_agent_id);
    super::task::failed_on(&mut object, task);
    object.decimal("progress", task.progress_bp.into(), 4);
    object.time("started_at", task.started_wall_us);
    object.time("completed_at", task.completed_wall_us);
    object.end();
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Rows, parsed, task_id};
    use super::*;
    use codec::row::Status;
    use serde_json::json;

    /// In the DAG, task 3 depends on task 2 and on the outside task 9. Querying the parent or a child returns tasks 2, 3 and 9
    /// and both edges. The parent is included only when it is the queried task.
    #[test]
    fn parent_and_child_show_the_same_dag() {
        let mut rows = Rows::default();
        rows.put_task(task_id(1), &rows.plain_task(1, Status::Waiting));
        rows.put_task(task_id(9), &rows.plain_task(9, Status::Completed));
        rows.child(1, 2, "a", Status::Completed, &[]);
        rows.child(1, 3, "b", Status::Running, &[2, 9]);
        let of = |number| parsed(&task_graph(&rows, task_id(number), None).expect("read").expect("known"));
        let edges = json!([{"from": task_id(2).to_string(), "to": task_id(3).to_string()},
            {"from": task_id(9).to_string(), "to": task_id(3).to_string()}]);
        for (asked, nodes) in [(1, 4), (3, 3)] {
            let graph = of(asked);
            assert_eq!(graph["edges"], edges);
            assert_eq!(graph["root"], json!(task_id(1).to_string()));
            assert_eq!(graph["nodes"].as_array().map(Vec::len), Some(nodes), "asked for {asked}");
        }
        assert_eq!(task_graph(&rows, task_id(7), None).expect("read"), None);
    }
}
