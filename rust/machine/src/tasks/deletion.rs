//! Deletes an ended task and its descendants on request, by the same rules and with the same effects as retention.
//!
//! A completed child with `reuse` stays with its job, and only its result is evicted. The outcome then has its status.

use codec::command::DeleteTask;
use codec::row::{Cf, Status, TaskRow, index};
use codec::{Outcome, Refusal, TaskId};

use crate::core::apply_context::{ApplyContext, ApplyResult, refuse};
use crate::core::effort::row_effort;
use crate::core::limits::{EFFORT_PORTION, RETENTION_ITEMS_MAX, STEPS_MAX};
use crate::tasks::task::{parent_of, stored_bytes, task_row};

/// A task on the path from the root to the task that is deleted next.
struct Visit {
    id: TaskId,
    row: TaskRow,
    effort: usize,
    /// The index key at which the search for further children continues.
    next_key: Vec<u8>,
}

/// The tasks and other rows that one command deletes. A large deletion takes several commands.
#[derive(Default)]
pub(crate) struct Portion {
    pub(crate) ids: Vec<TaskId>,
    rows: usize,
    steps: u32,
    effort: usize,
}

impl Portion {
    pub(crate) fn add_rows(&mut self, rows: usize, effort: usize) {
        self.rows += rows;
        self.effort += effort;
    }

    pub(crate) fn rows_left(&self) -> usize {
        RETENTION_ITEMS_MAX.saturating_sub(self.rows)
    }

    pub(crate) fn bytes_left(&self) -> usize {
        (EFFORT_PORTION / 2).saturating_sub(self.effort)
    }

    pub(crate) fn is_full(&self) -> bool {
        self.rows_left() == 0 || self.steps >= STEPS_MAX || self.bytes_left() == 0
    }
}

impl ApplyContext<'_> {
    pub(crate) fn delete_task(&mut self, command: &DeleteTask) -> ApplyResult<Outcome> {
        let Ok(id) = TaskId::from_slice(&command.task_id) else {
            return refuse(Refusal::Invalid, "/id", "a task id has 16 bytes");
        };
        let Some(root) = self.visit(id)? else { return refuse(Refusal::NotFound, "", format!("no task {id}")) };
        let parent = parent_of(&root.row).map(|parent| self.visit(parent)).transpose()?.flatten();
        let parent = parent.filter(|parent| parent.row.submit_revision <= root.row.submit_revision);
        if parent.is_some() && root.row.own_reuse().is_some() && root.row.status() == Status::Completed {
            self.evict(id)?;
            return Ok(Outcome { status: root.row.status, ..Outcome::accepted(self.state.revision) });
        }
        self.check_deletable(&root)?;
        // The parent's result and cost are assembled from its children, and its retry relies on their effects being recorded.
        if let Some(parent) = parent {
            return refuse(Refusal::WrongState, "", format!("a child of {} cannot be deleted", parent.id));
        }
        let mut portion = Portion::default();
        self.add_tree(id, &mut portion)?;
        self.evict_deleted_hits(&portion.ids)?;
        self.forget_tasks(portion.ids)?;
        self.forget_values()?;
        Ok(Outcome::accepted(self.state.revision))
    }

    fn evict_deleted_hits(&mut self, ids: &[TaskId]) -> ApplyResult {
        for id in ids {
            if let Some(row) = self.peek_task(*id)? {
                self.state.evict_source_of(*id, &row)?;
            }
        }
        Ok(())
    }

    /// Adds a task and its descendants to `portion`, and returns whether they all fit. Children come before their parents, so that
    /// the rest of the tree stays reachable for the next command.
    pub(crate) fn add_tree(&self, id: TaskId, portion: &mut Portion) -> ApplyResult<bool> {
        let mut path = Vec::from_iter(self.visit(id)?);
        path.iter().try_for_each(|root| self.check_deletable(root))?;
        while !portion.is_full()
            && let Some(mut last) = path.pop()
        {
            if let Some(child) = self.next_child(&mut last)? {
                self.check_deletable(&child)?;
                path.extend([last, child]);
            } else {
                portion.steps += last.row.steps.as_ref().map_or(0, |steps| steps.count);
                portion.add_rows(1, last.effort);
                portion.ids.push(last.id);
            }
        }
        Ok(path.is_empty())
    }

    fn visit(&self, id: TaskId) -> ApplyResult<Option<Visit>> {
        let Some(value) = self.state.view.get(Cf::Task, &id.0)? else { return Ok(None) };
        let row = task_row(id, &value)?;
        let effort = row_effort(value.len()) + usize::try_from(stored_bytes(&row)).unwrap_or_default();
        Ok(Some(Visit { id, row, effort, next_key: index::by_parent_prefix(id) }))
    }

    fn next_child(&self, parent: &mut Visit) -> ApplyResult<Option<Visit>> {
        let prefix = index::by_parent_prefix(parent.id);
        while let Some((key, _)) = self.state.view.scan(Cf::Index, &prefix, &parent.next_key, 1)?.pop() {
            parent.next_key = [&key[..], &[0]].concat();
            // An older child belongs to a deleted task that had the same id, possibly in another tenant.
            if let Some(id) = index::plain_id_at_end(&key)
                && let Some(child) = self.visit(id)?.filter(|child| child.row.submit_revision >= parent.row.submit_revision)
            {
                return Ok(Some(child));
            }
        }
        Ok(None)
    }

    fn check_deletable(&self, Visit { id, row, .. }: &Visit) -> ApplyResult {
        if self.machine.tasks.contains_key(id) {
            return refuse(Refusal::WrongState, "", format!("the live task {id} cannot be deleted"));
        }
        if self.machine.is_needed(*id) || self.machine.is_part_of_result(&|cf, key| self.state.view.get(cf, key), *id, row)? {
            return refuse_needed(*id);
        }
        Ok(())
    }
}

pub(crate) fn refuse_needed(id: TaskId) -> ApplyResult {
    let detail = format!("the needed task {id} cannot be deleted");
    refuse(Refusal::WrongState, "", detail)
}
