//! Holds back a task that runs despite a failed dependency, until everything before and below that dependency has stopped.
//!
//! A task can end while work around it goes on. It fails as soon as one of its own dependencies does, and a cancelled parent does
//! not wait for its children. The held task waits for one such live task at a time, and then searches again.

use std::collections::BTreeSet;

use codec::TaskId;
use codec::row::{AwaitedStopRow, Status, TaskRow};

use crate::core::apply_context::{ApplyContext, ApplyResult};
use crate::state::entities::Entity;
use crate::steps::effects::has_unlisted_work;
use crate::tasks::dag::pairs_of;
use crate::tasks::task::{dependencies_of, parent_of, status_of};

impl Entity for AwaitedStopRow {}

impl ApplyContext<'_> {
    /// Returns whether a task whose dependencies have all ended must wait for other work, and if so, arranges for it to be woken.
    pub(super) fn awaits_stop(&mut self, id: TaskId) -> ApplyResult<bool> {
        let Some(live) = self.live_work_around(id)? else { return Ok(false) };
        self.state.upsert([live.0, id.0].concat(), AwaitedStopRow {});
        Ok(true)
    }

    /// Checks again on the tasks that have waited for this one to stop.
    pub(super) fn notify_cleanups(&mut self, ended: TaskId) -> ApplyResult {
        if !self.state.has_entities::<AwaitedStopRow>() {
            return Ok(());
        }
        for name in self.state.entity_names::<AwaitedStopRow>(&ended.0) {
            let id = TaskId::from_slice(&name[ended.0.len()..]).unwrap_or_default();
            self.state.delete::<AwaitedStopRow>(name);
            let is_blocked = self.is_live(id) && !self.has_pending_cancel(id) && status_of(self.task(id)?) == Status::Blocked;
            if is_blocked && self.has_no_open_dependency(id)? {
                self.requeue(id, "")?;
            }
        }
        Ok(())
    }

    /// The task that was listed last is found first, because it tends to end last.
    fn live_work_around(&mut self, id: TaskId) -> ApplyResult<Option<TaskId>> {
        let row = self.task(id)?.clone();
        // Any other live task could be waiting for the running task that has added this one.
        let only_below = self.parent_that_added(&row)?;
        let mut unseen: Vec<TaskId> = dependencies_of(&row).collect();
        let mut seen = BTreeSet::new();
        let mut parents = BTreeSet::new();
        while let Some(next) = unseen.pop() {
            let Some(other) = self.peek_task(next)?.filter(|_| seen.insert(next)) else { continue };
            if status_of(&other) == Status::Completed || only_below.is_some_and(|parent| parent_of(&other) != Some(parent)) {
                continue;
            }
            if !status_of(&other).ended() {
                return Ok(Some(next));
            }
            if has_unlisted_work(&other) {
                parents.insert(next);
            }
            // A task that has run had nothing left to wait for. A graph's tasks may depend on tasks outside it.
            if other.attempts == 0 {
                unseen.extend(dependencies_of(&other));
                unseen.extend(if other.children > 0 { self.all_children(next)? } else { Vec::new() });
            }
        }
        if parents.is_empty() { Ok(None) } else { self.live_descendant(&parents) }
    }

    fn parent_that_added(&self, row: &TaskRow) -> ApplyResult<Option<TaskId>> {
        let Some(parent) = parent_of(row) else { return Ok(None) };
        let has_added = |above: TaskRow| above.attempts > 0 || above.call.is_some();
        Ok(self.peek_task(parent)?.is_some_and(has_added).then_some(parent))
    }

    /// Returns a live descendant of one of these ended tasks. The search starts from the few live tasks whose parent has ended,
    /// because the ended descendants can be millions.
    fn live_descendant(&self, ancestors: &BTreeSet<TaskId>) -> ApplyResult<Option<TaskId>> {
        let families = &self.machine.children;
        let after = |(parent, _): &&(TaskId, TaskId)| families.range(pairs_of(*parent).end()..).next();
        for (parent, _) in std::iter::successors(families.first(), after).filter(|(parent, _)| !self.is_live(*parent)) {
            let live = families.range(pairs_of(*parent)).map(|(_, child)| *child).rfind(|child| self.is_live(*child));
            let mut above = live.and(Some(*parent));
            while let Some(id) = above {
                if ancestors.contains(&id) {
                    return Ok(live);
                }
                above = self.peek_task(id)?.as_ref().and_then(parent_of);
            }
        }
        Ok(None)
    }
}
