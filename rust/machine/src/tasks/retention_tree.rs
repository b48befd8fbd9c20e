//! Makes a task's descendants expire together with it, because its result, its cost and its retry need them.
//!
//! A root is deleted before its descendants, so that nobody sees it without them. A child whose step its parent has forgotten
//! expires by itself. Under a limit on count or size, so does a called child of a completed task, whose function has used its result.
//! Such a child is deleted after its descendants, so that each of them can pass its cost on to the next task above.

use std::collections::VecDeque;

use codec::TaskId;
use codec::row::{Cf, ReadError, StateRead, Status, TaskRow, index};

use crate::blobs::ended_tasks::ReleasedBlobs;
use crate::core::effort::row_effort;
use crate::core::limits::{CALL_DEPTH_MAX, NESTING_MAX};
use crate::core::machine::Machine;
use crate::steps::effects::has_unlisted_work;
use crate::steps::rows::child_of_step;
use crate::tasks::retention::{Selection, USUAL_ROW_BYTES};
use crate::tasks::task::{parent_of, stored_bytes, task_row};

/// Number of children that are listed at once.
const PAGE_CHILDREN: usize = 256;

/// The leader's position in the tree that it is deleting. A large tree takes several commands.
#[derive(Default)]
pub(super) struct TreeWalk {
    /// The tasks from the top of the tree down to the one that is examined next.
    path: Vec<Visit>,
    /// A descendant that has ended after this wall time stays until it expires itself.
    ended_until_us: u64,
}

impl TreeWalk {
    pub(super) fn is_unfinished(&self) -> bool {
        !self.path.is_empty()
    }
}

struct Visit {
    id: TaskId,
    row: TaskRow,
    is_chosen: bool,
    keeps_descendant: bool,
    children: VecDeque<TaskId>,
    /// The index key at which the next page of children starts, or `None` after the last page.
    next_key: Option<Vec<u8>>,
}

impl Visit {
    fn new(id: TaskId, row: TaskRow, is_chosen: bool) -> Self {
        let may_have_children = row.effects.is_some() || has_unlisted_work(&row);
        let next_key = may_have_children.then(|| index::by_parent_prefix(id));
        Self { id, row, is_chosen, keeps_descendant: false, children: VecDeque::new(), next_key }
    }

    fn next_child(&mut self, rows: &dyn StateRead) -> Result<Option<TaskId>, ReadError> {
        if self.children.is_empty()
            && let Some(start) = self.next_key.take()
        {
            rows.scan(Cf::Index, &index::by_parent_prefix(self.id), &start, &mut |key, _| {
                let is_page_full = self.children.len() == PAGE_CHILDREN;
                self.next_key = is_page_full.then(|| key.to_vec());
                self.children.extend(index::plain_id_at_end(key).filter(|_| !is_page_full));
                !is_page_full
            })?;
        }
        Ok(self.children.pop_front())
    }
}

fn stored_task(rows: &dyn StateRead, id: TaskId) -> Result<Option<TaskRow>, ReadError> {
    rows.get(Cf::Task, &id.0)?.map(|value| task_row(id, &value)).transpose()
}

/// Returns the task's parent, unless that is deleted. A newer task can have the id of a deleted one.
fn stored_parent(rows: &dyn StateRead, child: &TaskRow) -> Result<Option<(TaskId, TaskRow)>, ReadError> {
    let Some(id) = parent_of(child) else { return Ok(None) };
    Ok(stored_task(rows, id)?.filter(|parent| parent.submit_revision <= child.submit_revision).map(|parent| (id, parent)))
}

impl Machine {
    /// Selects an expired task with its descendants, unless it is needed or belongs to its parent. `expired_before_us` is the wall
    /// time before which tasks have expired by their age.
    pub(super) fn choose_tree(
        &self,
        rows: &dyn StateRead,
        (id, expired_before_us): (TaskId, u64),
        chosen: &mut Selection,
        walk: &mut TreeWalk,
    ) -> Result<(), ReadError> {
        let row = stored_task(rows, id)?.unwrap_or_default();
        let parent = stored_parent(rows, &row)?;
        let is_over_limit = row.completed_wall_us >= expired_before_us;
        let goes_first = is_over_limit && row.join.is_none() && !row.keeps_result;
        let belongs_to_parent = match (&parent, &row.call) {
            (Some((_, above)), Some(_)) if goes_first && above.status() == Status::Completed => false,
            (Some((parent, _)), Some(step)) => {
                child_of_step(&|cf, key| rows.get(cf, key), *parent, step)? == Some(row.id_in_step(id))
            }
            _ => parent.is_some(),
        };
        if !self.is_forgettable(rows, id, &row)? || (belongs_to_parent && self.has_live_ancestor(rows, &row)?) {
            let blob_bytes = ReleasedBlobs::default().add(self, rows, id, &row)?;
            chosen.exempt(id, stored_bytes(&row) as u64 + blob_bytes);
            return Ok(());
        }
        if belongs_to_parent || chosen.has(id) {
            return Ok(());
        }
        if parent.is_none() {
            self.choose(rows, id, &row, chosen)?;
        }
        walk.ended_until_us = expired_before_us.max(row.completed_wall_us);
        walk.path.push(Visit::new(id, row, parent.is_none()));
        self.walk_on(rows, chosen, walk)
    }

    fn has_live_ancestor(&self, rows: &dyn StateRead, row: &TaskRow) -> Result<bool, ReadError> {
        let mut above = parent_of(row);
        for _ in 0..=CALL_DEPTH_MAX + NESTING_MAX {
            let Some(id) = above else { break };
            if self.tasks.contains_key(&id) {
                return Ok(true);
            }
            above = stored_task(rows, id)?.as_ref().and_then(parent_of);
        }
        Ok(false)
    }

    /// Continues with the tree of the previous command, unless that command has kept the root.
    pub(super) fn resume_tree(&self, rows: &dyn StateRead, chosen: &mut Selection, walk: &mut TreeWalk) -> Result<(), ReadError> {
        if let Some(top) = walk.path.first().filter(|top| top.is_chosen)
            && stored_task(rows, top.id)?.is_some_and(|row| row.submit_revision == top.row.submit_revision)
        {
            walk.path.clear();
        }
        self.walk_on(rows, chosen, walk)
    }

    fn walk_on(&self, rows: &dyn StateRead, chosen: &mut Selection, walk: &mut TreeWalk) -> Result<(), ReadError> {
        while !chosen.is_full()
            && let Some(mut last) = walk.path.pop()
        {
            if let Some(id) = last.next_child(rows)? {
                let child = stored_task(rows, id)?.filter(|child| child.submit_revision >= last.row.submit_revision);
                let has_ended = |row: &TaskRow| row.status().ended() && row.completed_wall_us <= walk.ended_until_us;
                let below = match child.filter(|_| !chosen.has(id)) {
                    Some(row) if has_ended(&row) && self.is_forgettable(rows, id, &row)? => Some(Visit::new(id, row, false)),
                    kept => {
                        last.keeps_descendant |= kept.is_some();
                        chosen.effort += row_effort(USUAL_ROW_BYTES);
                        None
                    }
                };
                walk.path.push(last);
                walk.path.extend(below);
            } else if last.keeps_descendant {
                walk.path.last_mut().into_iter().for_each(|above| above.keeps_descendant = true);
            } else if !last.is_chosen {
                self.choose(rows, last.id, &last.row, chosen)?;
            }
        }
        Ok(())
    }
}
