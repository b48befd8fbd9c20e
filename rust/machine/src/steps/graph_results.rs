//! Assembles the result of an awaited graph for its caller's step, so that a fork can copy it.
//!
//! The result equals the one that a read of the graph assembles: an object with the result of each leaf.

use std::collections::BTreeSet;

use codec::TaskId;
use codec::row::{Cf, Status, TaskRow, ValueKind, key};

use crate::core::apply_context::{ApplyContext, ApplyResult};
use crate::core::limits::{CHILDREN_MAX, STEP_RESULT_BYTES_MAX};
use crate::tasks::task::{dependencies_of, status_of};

const NULL: &[u8] = b"null";
/// One result is assembled from at most this many tasks, including nested ones, because no other command is applied meanwhile.
const ROWS_MAX: usize = 2 * CHILDREN_MAX;

impl ApplyContext<'_> {
    /// Returns the result of a completed graph, or `None` if it is larger than a step's result, if it has too many nested tasks,
    /// or if two leaves share a name. A read of the step then assembles it.
    pub(crate) fn graph_result(&self, id: TaskId, graph: &TaskRow) -> ApplyResult<Option<Vec<u8>>> {
        self.assemble(id, graph, &mut 0)
    }

    fn assemble(&self, id: TaskId, graph: &TaskRow, rows_read: &mut usize) -> ApplyResult<Option<Vec<u8>>> {
        let children = self.all_children(id)?;
        *rows_read += children.len();
        if *rows_read > ROWS_MAX {
            return Ok(None);
        }
        let mut labels = BTreeSet::new();
        let mut json = vec![b'{'];
        for leaf in self.leaves(children, graph)? {
            let Some(row) = self.peek_task(leaf)? else { continue };
            let Some(result) = self.member_result(leaf, &row, rows_read)? else { return Ok(None) };
            let label = if row.name.is_empty() { leaf.to_string() } else { row.name };
            json.extend((json.len() > 1).then_some(b','));
            json.extend(serde_json::Value::from(label.as_str()).to_string().bytes());
            json.push(b':');
            json.extend(result);
            if json.len() >= STEP_RESULT_BYTES_MAX || !labels.insert(label) {
                return Ok(None);
            }
        }
        json.push(b'}');
        Ok(Some(json))
    }

    /// Returns the children on which no other child depends.
    pub(crate) fn leaves(&self, children: Vec<TaskId>, graph: &TaskRow) -> ApplyResult<Vec<TaskId>> {
        let mut members = Vec::new();
        let mut inner = BTreeSet::new();
        for child in children {
            if let Some(row) = self.peek_task(child)?.filter(|row| graph.joins(row)) {
                inner.extend(dependencies_of(&row));
                members.push(child);
            }
        }
        members.retain(|member| !inner.contains(member));
        Ok(members)
    }

    fn member_result(&self, id: TaskId, row: &TaskRow, rows_read: &mut usize) -> ApplyResult<Option<Vec<u8>>> {
        if status_of(row) != Status::Completed {
            return Ok(Some(NULL.to_vec()));
        }
        self.own_result(id, row)?.map_or_else(|| self.assemble(id, row, rows_read), |own| Ok(Some(own)))
    }

    /// Returns the result of a task that has one, or `None` if it is assembled from the task's children.
    pub(crate) fn own_result(&self, id: TaskId, row: &TaskRow) -> ApplyResult<Option<Vec<u8>>> {
        let key = key::value(id, ValueKind::Result, 0);
        let own = match row.small_value(ValueKind::Result) {
            Some(result) => Some(result.to_vec()),
            None if row.revision == self.state.revision => self.state.written_or_stored(Cf::Value, &key)?,
            None => self.state.view.get(Cf::Value, &key)?,
        };
        Ok(Some(own.unwrap_or_else(|| NULL.to_vec())).filter(|own| row.join.is_none() || own != NULL))
    }
}
