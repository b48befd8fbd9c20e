//! Graphs that a running task awaits. The graph's parent is an awaited child that runs no code, and the members are its children.

use std::collections::{BTreeMap, BTreeSet};

use codec::command::{CallTasks, TaskSpec};
use codec::row::{Cf, TaskRow, index};
use codec::{Message, Refusal, TaskId};
use xxhash_rust::xxh3::Xxh3;

use crate::admission::budget::Funding;
use crate::core::apply_context::{ApplyContext, ApplyResult, refuse, refuse_for};
use crate::core::limits::REOPENED_ROWS_MAX;
use crate::steps::calls::as_asked;
use crate::tasks::dag::pairs_of;
use crate::tasks::submit::{Shape, check_spec};
use crate::tasks::task::task_row;

/// Hashes a whole graph. A dependency on a member counts by that member's position, because each request has new ids.
pub(super) fn hash_of_graph(parent: &TaskSpec, members: &[TaskSpec]) -> Vec<u8> {
    let positions: BTreeMap<&[u8], u32> = members.iter().map(|member| &member.id[..]).zip(0..).collect();
    let stable = |id: &Vec<u8>| positions.get(&id[..]).map_or_else(|| id.clone(), |position| position.to_be_bytes().to_vec());
    let mut hash = Xxh3::new();
    for spec in std::iter::once(parent).chain(members) {
        let asked = TaskSpec { dependencies: spec.dependencies.iter().map(stable).collect(), ..as_asked(spec) };
        hash.update(&asked.encode_length_delimited_to_vec());
    }
    hash.digest128().to_be_bytes().to_vec()
}

impl ApplyContext<'_> {
    /// Validates the parent of an awaited graph, and returns its id. The members are validated when they are added.
    pub(super) fn check_graph_parent(&mut self, caller: TaskId, command: &CallTasks) -> ApplyResult<TaskId> {
        let [spec] = &command.tasks[..] else { return refuse_for(Refusal::Invalid, "/tasks", "graph_not_alone", &[]) };
        if spec.join.is_none() || !spec.parent_id.is_empty() {
            return refuse_for(Refusal::Invalid, "/tasks", "graph_not_alone", &[]);
        }
        let id = match check_spec(spec) {
            Ok(id) => id,
            Err((field, detail)) => return refuse(Refusal::Invalid, field, detail),
        };
        if self.find_task(id)?.is_some() {
            return refuse(Refusal::Exists, "/id", format!("the id {id} is taken"));
        }
        let row = self.task(caller)?;
        let (tenant, funding) = (row.tenant.clone(), Funding::of(row));
        self.state.check_budgets(Shape::Single, &command.tasks, &tenant, &funding)?;
        Ok(id)
    }

    /// Gives a new awaited graph its members. The parent must already be waiting.
    pub(super) fn add_members(&mut self, graph: TaskId, members: &[TaskSpec]) -> ApplyResult {
        if members.is_empty() {
            return self.decide_join(graph, "");
        }
        self.track_effects(graph)?;
        self.add_children(graph, members, None, &[])
    }

    /// Returns the task's children in the order of their submission, including those that the current command has added.
    pub(crate) fn all_children(&self, id: TaskId) -> ApplyResult<Vec<TaskId>> {
        let prefix = index::by_parent_prefix(id);
        let stored = self.state.view.scan(Cf::Index, &prefix, &prefix, REOPENED_ROWS_MAX)?;
        let mut children: Vec<TaskId> = stored.iter().filter_map(|(key, _)| index::plain_id_at_end(key)).collect();
        let known: BTreeSet<TaskId> = children.iter().copied().collect();
        let added = self.graph.new_children.range(pairs_of(id)).map(|(_, child)| *child);
        children.extend(added.filter(|child| !known.contains(child)));
        Ok(children)
    }

    /// Reads a task without adding it to the working set, which would keep a whole graph in memory.
    pub(crate) fn peek_task(&self, id: TaskId) -> ApplyResult<Option<TaskRow>> {
        if let Some(edit) = self.tasks.get(&id) {
            return Ok(Some(edit.row.clone()));
        }
        if let Some(live) = self.machine.tasks.get(&id) {
            return Ok(Some(task_row(id, live.value())?));
        }
        Ok(self.state.view.get(Cf::Task, &id.0)?.map(|value| task_row(id, &value)).transpose()?)
    }
}
