//! Propagates the end of a task to its dependents, parent and children.
//!
//! * When a dependency ends without completing, each dependent fails, is skipped or runs anyway, according to its own setting. A
//!   parked dependency keeps its dependents blocked.
//! * A parent completes as soon as its join is satisfied, and its remaining live children are then cancelled. It fails only
//!   after every child has ended, so that cleanup tasks can finish and a failed child can be retried.
//! * The `all` join waits for every child, including optional ones, but only a required child can fail it. The `any` and `quorum`
//!   joins count completed children and ignore the others.
//! * A cancelled parent ends immediately. Its running children are asked to stop first, so they may end later. Tasks that a child
//!   added are cancelled with that child. The parent's child counts are frozen by the command that ends it.

use std::collections::{BTreeSet, VecDeque};
use std::ops::RangeInclusive;

use codec::command::{Cancel, DependencyFailure, JoinPolicy};
use codec::row::{EventKind, PendingCancelRow, Status, TaskError, TaskRow};
use codec::{Outcome, Refusal, TaskId};

use crate::Signal;
use crate::core::apply_context::{ApplyContext, ApplyResult};
use crate::core::limits::{CHILD_GRACE_MS, DURATION_MS_MAX};
use crate::tasks::gang::{GangMembers, gang_of};
use crate::tasks::last_attempt::deserves_last_attempt;
use crate::tasks::task::{dependencies_of, dependency_failure_of, parent_of, status_of};

/// First machine version that recounts a task's unfinished dependencies before starting it. This matters for tasks that are set
/// to run even if a dependency fails. Earlier versions could start such a task too early after a dependency was retried.
const COUNTED_ANEW_VERSION: u32 = 3;

/// Returns the range of all id pairs whose first element is `id`.
pub(crate) fn pairs_of(id: TaskId) -> RangeInclusive<(TaskId, TaskId)> {
    (id, TaskId([0; 16]))..=(id, TaskId([0xff; 16]))
}

/// What a dependency's status means for a task that depends on it: the task keeps waiting, may proceed, fails, or is skipped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Open,
    Done,
    Fail,
    Skip,
}

pub(super) fn verdict(dependency: Status, policy: DependencyFailure) -> Verdict {
    match dependency {
        Status::Completed => Verdict::Done,
        status if !status.ended() => Verdict::Open,
        _ => match policy {
            DependencyFailure::Fail => Verdict::Fail,
            DependencyFailure::Skip => Verdict::Skip,
            DependencyFailure::Run => Verdict::Done,
        },
    }
}

/// A dependency that did not complete and therefore prevents a task from running. The fields are the dependency's id, its final
/// status, and whether the dependent task fails or is skipped as a result.
pub(super) type Decided = (TaskId, Status, Verdict);

/// The properties of a child task that affect whether its parent completes or fails.
#[derive(Clone, Copy)]
pub(super) struct Part {
    optional: bool,
    plans: bool,
}

impl Part {
    pub(super) fn of(child: &TaskRow) -> Self {
        Self { optional: child.optional, plans: child.plans }
    }
}

/// Whether enough children have completed for their parent to complete, according to the parent's join policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Joined {
    NotYet,
    Reached,
    Impossible,
}

fn joined(row: &TaskRow) -> Joined {
    let Some(join) = &row.join else { return Joined::NotYet };
    let open = row.children.saturating_sub(row.children_ended);
    let quorum = match JoinPolicy::try_from(join.policy).unwrap_or(JoinPolicy::All) {
        JoinPolicy::All if open > 0 => return Joined::NotYet,
        JoinPolicy::All if row.children_failed > 0 => return Joined::Impossible,
        JoinPolicy::All => return Joined::Reached,
        JoinPolicy::Any => 1,
        JoinPolicy::Quorum => join.count,
    };
    if row.children_completed >= quorum {
        Joined::Reached
    } else if open > 0 {
        Joined::NotYet
    } else {
        Joined::Impossible
    }
}

/// Adds an ended child to its parent's counts (`by` is 1) or removes it (`by` is -1). A child whose only job is to plan the
/// parent's other children is never counted as completed.
pub(super) fn count_child(parent: &mut TaskRow, ended_as: Status, child: Part, by: i32) {
    parent.children_ended = parent.children_ended.saturating_add_signed(by);
    if ended_as == Status::Completed && !child.plans {
        parent.children_completed = parent.children_completed.saturating_add_signed(by);
    } else if ended_as != Status::Completed && !child.optional {
        parent.children_failed = parent.children_failed.saturating_add_signed(by);
    }
}

/// The current command's pending changes to task graphs.
#[derive(Default)]
pub(crate) struct GraphEdits {
    /// Tasks that have ended but whose dependents and parent have not been updated yet.
    pub(crate) ended: VecDeque<TaskId>,
    /// Number of dependents that this command has updated so far.
    pub(super) dependents_notified: usize,
    /// Pairs of (dependency, dependent) for the tasks that this command submits.
    pub(super) new_links: BTreeSet<(TaskId, TaskId)>,
    /// Pairs of (parent, child) for the tasks that this command submits.
    pub(crate) new_children: BTreeSet<(TaskId, TaskId)>,
    pub(super) new_gang_members: GangMembers,
    /// The task that this command retries from a step.
    pub(super) rewound: Option<TaskId>,
    /// The tasks whose steps and checkpoint this command has discarded.
    pub(crate) started_anew: BTreeSet<TaskId>,
}

impl GraphEdits {
    /// `ended` must be empty.
    pub(crate) fn new(ended: VecDeque<TaskId>) -> Self {
        Self { ended, ..Self::default() }
    }

    /// Records the links of a task that the command has submitted or reopened to its dependencies and its parent.
    pub(super) fn link(&mut self, id: TaskId, row: &TaskRow) {
        self.new_links.extend(dependencies_of(row).map(|dependency| (dependency, id)));
        self.new_children.extend(parent_of(row).map(|parent| (parent, id)));
        self.new_gang_members.extend(gang_of(row).map(|gang| (gang, parent_of(row), id)));
    }
}

impl ApplyContext<'_> {
    /// Updates the dependents and parents of the tasks that have ended, repeating for any tasks that end as a result.
    pub(crate) fn cascade(&mut self) -> ApplyResult {
        while let Some(id) = self.graph.ended.pop_front() {
            self.notify_dependents(id)?;
            self.notify_cleanups(id)?;
            self.end_gang(id)?;
            self.child_ended(id)?;
            self.end_calls(id)?;
        }
        Ok(())
    }

    pub(super) fn dependency_ended(&mut self, id: TaskId, dependency: TaskId) -> ApplyResult {
        if self.has_pending_cancel(id) {
            return Ok(());
        }
        let ended_as = status_of(self.task(dependency)?);
        let row = self.task(id)?;
        if status_of(row).held() && ended_as == Status::Completed {
            return self.input_changed(id, dependency);
        }
        if status_of(row) != Status::Blocked {
            return Ok(());
        }
        match verdict(ended_as, dependency_failure_of(row)) {
            Verdict::Open => Ok(()),
            Verdict::Fail => self.fail_dependent(id, dependency, ended_as),
            Verdict::Skip => self.end_task(id, Status::Skipped, EventKind::TaskSkipped, "dependency"),
            Verdict::Done => {
                let revision = self.state.revision;
                let row = self.task(id)?;
                row.open_dependencies = row.open_dependencies.saturating_sub(1);
                row.revision = revision;
                if row.open_dependencies == 0 && self.has_no_open_dependency(id)? { self.requeue(id, "") } else { Ok(()) }
            }
        }
    }

    /// Confirms that all of a task's dependencies have ended by recounting them. The running count can be too low, because a
    /// dependency that failed, was retried and ended again is subtracted twice.
    pub(super) fn has_no_open_dependency(&mut self, id: TaskId) -> ApplyResult<bool> {
        let runs_anyway = dependency_failure_of(self.task(id)?) == DependencyFailure::Run;
        if !runs_anyway || self.machine.meta().machine_version < COUNTED_ANEW_VERSION {
            return Ok(true);
        }
        let (open, _) = self.weigh_dependencies(id)?;
        self.task(id)?.open_dependencies = open;
        Ok(open == 0)
    }

    pub(super) fn fail_dependent(&mut self, id: TaskId, dependency: TaskId, ended_as: Status) -> ApplyResult {
        self.record_failed_dependency(id, dependency, ended_as)?;
        let message = format!("the dependency {dependency} is {}", ended_as.name());
        self.task(id)?.error = Some(TaskError { code: "dependency_failed".into(), message, retryable: false }.into());
        self.end_task(id, Status::Failed, EventKind::TaskFailed, "dependency_failed")
    }

    fn child_ended(&mut self, id: TaskId) -> ApplyResult {
        let child = self.task(id)?;
        if child.call.is_some() {
            return self.call_ended(id);
        }
        let (ended_as, part, parent_epoch) = (status_of(child), Part::of(child), child.parent_epoch);
        let Some(parent) = parent_of(child) else { return Ok(()) };
        let live = self.machine.tasks.contains_key(&parent) || self.tasks.get(&parent).is_some();
        if !live {
            return Ok(());
        }
        let (revision, knows_steps) = (self.state.revision, self.state.knows_steps());
        let is_failed_option = part.optional && ended_as != Status::Completed && self.state.knows_maps();
        let row = self.task(parent)?;
        // Ignore a child from one of the parent's earlier attempts. Such a child can still be stopping after the parent has been
        // retried and has added new children.
        let is_left_over = knows_steps && !status_of(row).ended() && !row.joins_epoch(parent_epoch);
        if row.join.is_none() || is_left_over {
            // This child was added by an attempt of the parent that has been discarded, so it does not affect whether the parent
            // completes.
            return Ok(());
        }
        row.revision = revision;
        row.has_failed_options |= is_failed_option;
        count_child(row, ended_as, part, 1);
        if status_of(row) != Status::Waiting {
            return Ok(());
        }
        let last = self.state.reworded("the last", "the last child to end");
        self.decide_join(parent, &format!("; {last}, {id}, is {}", ended_as.name()))
    }

    /// Completes a waiting parent task if enough of its children have completed, or fails it if that is no longer possible.
    /// `last` is appended to the failure message.
    pub(crate) fn decide_join(&mut self, parent: TaskId, last: &str) -> ApplyResult {
        let row = self.task(parent)?;
        match joined(row) {
            Joined::NotYet => Ok(()),
            Joined::Reached => {
                row.assigned_agent_id.clone_from(&row.finished_by);
                self.end_task(parent, Status::Completed, EventKind::TaskCompleted, "")?;
                self.cancel_losers(parent)
            }
            Joined::Impossible => {
                let (completed, failed) = (row.children_completed, row.children_failed);
                let message = self.state.reworded(
                    format!("{completed} children completed, {failed} required ones did not{last}"),
                    format!("too few children completed ({completed} completed, {failed} required but not completed){last}"),
                );
                self.task(parent)?.error = Some(TaskError { code: "child_failed".into(), message, retryable: false }.into());
                self.end_task(parent, Status::Failed, EventKind::TaskFailed, "child_failed")
            }
        }
    }

    /// Cancels the children that a completed parent has not needed.
    fn cancel_losers(&mut self, parent: TaskId) -> ApplyResult {
        if !self.state.knows_maps() {
            return self.cancel_children_now(parent, "parent_completed");
        }
        let command = Cancel { grace_ms: CHILD_GRACE_MS, ..Cancel::default() };
        self.live_children(parent)?.into_iter().try_for_each(|child| self.cancel_child(child, &command))
    }

    /// Works like [`ApplyContext::cancel_tree`], unless this command has reached its work limit. A later command then does it.
    pub(crate) fn cancel_child(&mut self, id: TaskId, command: &Cancel) -> ApplyResult {
        if !self.has_had_its_portion() {
            return self.cancel_tree(id, command);
        }
        self.cancel_later(id, PendingCancelRow { grace_ms: command.grace_ms, ..PendingCancelRow::default() });
        Ok(())
    }

    /// Returns whether the task's graph has completed without it. The graph's result must then no longer change.
    pub(crate) fn has_lost_race(&mut self, id: TaskId) -> ApplyResult<bool> {
        let row = self.task(id)?;
        let Some(parent) = parent_of(row).filter(|_| row.call.is_none()) else { return Ok(false) };
        let is_over = !self.is_live(parent) && self.state.knows_maps();
        Ok(is_over && self.peek_task(parent)?.is_some_and(|graph| status_of(&graph) == Status::Completed))
    }

    /// Returns the task's children that have not ended, in id order, including changes made by the current command.
    pub(crate) fn live_children(&mut self, parent: TaskId) -> ApplyResult<Vec<TaskId>> {
        let row = self.task(parent)?;
        if row.join.is_none() && row.steps.as_ref().is_none_or(|steps| steps.calls_open == 0) {
            return Ok(Vec::new());
        }
        let mut children: Vec<TaskId> = self.machine.children.range(pairs_of(parent)).map(|(_, child)| *child).collect();
        children.extend(self.graph.new_children.range(pairs_of(parent)).map(|(_, child)| *child));
        children.retain(|child| self.is_live(*child));
        Ok(children)
    }

    pub(crate) fn cancel_children_now(&mut self, parent: TaskId, reason: &str) -> ApplyResult {
        for child in self.live_children(parent)? {
            self.kill_child(child, reason)?;
        }
        Ok(())
    }

    /// Cancels a task and its children. Unless `kill` is set, a task that is on an agent is asked to stop first, and a suspended
    /// task gets one more attempt in which to clean up. Any other task ends immediately.
    pub(crate) fn cancel(&mut self, command: &Cancel) -> ApplyResult<Outcome> {
        let (id, row) = self.named_task(&command.task_id)?;
        match status_of(row) {
            Status::Cancelled => return Ok(Outcome { replayed: true, ..self.standing(id)? }),
            _ if row.is_being_cancelled() && !command.kill => return Ok(Outcome { replayed: true, ..self.standing(id)? }),
            status if status.ended() => {
                return self.refuse_task(id, Refusal::WrongState, format!("the task is {}", status.name()));
            }
            _ => {}
        }
        self.cancel_tree(id, command)?;
        self.cascade()?;
        self.answer(id)
    }

    /// Cancels a live task and its descendants. If there are too many descendants, later commands cancel the rest.
    pub(super) fn cancel_tree(&mut self, id: TaskId, command: &Cancel) -> ApplyResult {
        // Cancel parents before their children. Otherwise the end of a child could complete or fail its parent first.
        let mut tree = vec![id];
        while let Some(next) = tree.pop() {
            if next != id && self.has_had_its_portion() {
                let kill_reason = if command.kill { "killed".to_owned() } else { String::new() };
                self.cancel_later(next, PendingCancelRow { kill_reason, grace_ms: command.grace_ms, since_cluster_us: 0 });
                continue;
            }
            self.cancel_one(next, command)?;
            tree.extend(self.live_children(next)?.into_iter().rev());
        }
        Ok(())
    }

    /// Builds the response to a duplicate request. It carries the revision of the task's last change instead of the current
    /// command's revision.
    fn standing(&mut self, id: TaskId) -> ApplyResult<Outcome> {
        let revision = self.task(id)?.revision;
        Ok(Outcome { revision, ..self.answer(id)? })
    }

    fn cancel_one(&mut self, id: TaskId, command: &Cancel) -> ApplyResult {
        let grace_until_cluster_us = self.state.cluster_us + command.grace_ms.min(DURATION_MS_MAX) * 1_000;
        self.drop_rounds(id);
        let row = self.task(id)?;
        let status = status_of(row);
        if command.kill {
            return self.cancel_now(id, "killed");
        }
        match status {
            _ if row.is_being_cancelled() => Ok(()),
            Status::Assigned | Status::Running => {
                row.grace_until_cluster_us = grace_until_cluster_us;
                let agent = row.assigned_agent_id.as_str().into();
                self.state.signals.push(Signal::Command { task: Some(id), agent });
                self.transition(id, Status::Cancelling, EventKind::TaskCancelling, "")
            }
            _ if command.grace_ms > 0 && deserves_last_attempt(row) => self.give_last_attempt(id, grace_until_cluster_us),
            _ => self.end_task(id, Status::Cancelled, EventKind::TaskCancelled, ""),
        }
    }

    /// Returns the number of the task's dependencies that have not ended. If a dependency ended without completing, and the task
    /// must therefore fail or be skipped, counting stops and that dependency is returned too. Work that has yet to stop
    /// around a failed dependency counts as one (see [`super::cleanup_order`]).
    pub(super) fn weigh_dependencies(&mut self, id: TaskId) -> ApplyResult<(u32, Option<Decided>)> {
        let row = self.task(id)?;
        let (policy, dependencies) = (dependency_failure_of(row), dependencies_of(row).collect::<Vec<_>>());
        let mut open = 0;
        let mut has_failed_one = false;
        for dependency in dependencies {
            let status = status_of(self.task(dependency)?);
            has_failed_one |= status != Status::Completed;
            match verdict(status, policy) {
                Verdict::Open => open += 1,
                Verdict::Done => {}
                decided => return Ok((open, Some((dependency, status, decided)))),
            }
        }
        let awaits_stop = open == 0 && has_failed_one && self.state.knows_maps() && self.awaits_stop(id)?;
        Ok((open + u32::from(awaits_stop), None))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use codec::command::Join;

    fn parent(policy: JoinPolicy, count: u32, counts: [u32; 4]) -> Joined {
        let [children, children_completed, children_ended, children_failed] = counts;
        let join = Some(Join { policy: policy as i32, count });
        joined(&TaskRow { join, children, children_completed, children_ended, children_failed, ..TaskRow::default() })
    }

    #[test]
    fn all_waits_for_every_child_and_fails_if_a_required_child_fails() {
        assert_eq!(parent(JoinPolicy::All, 0, [3, 2, 2, 0]), Joined::NotYet);
        assert_eq!(parent(JoinPolicy::All, 0, [3, 2, 3, 0]), Joined::Reached, "an optional child failed");
        assert_eq!(parent(JoinPolicy::All, 0, [3, 0, 1, 1]), Joined::NotYet, "a cleanup task may still run");
        assert_eq!(parent(JoinPolicy::All, 0, [3, 2, 3, 1]), Joined::Impossible);
    }

    #[test]
    fn any_and_quorum_count_completed_children() {
        assert_eq!(parent(JoinPolicy::Any, 0, [3, 1, 1, 0]), Joined::Reached);
        assert_eq!(parent(JoinPolicy::Any, 0, [3, 0, 2, 2]), Joined::NotYet);
        assert_eq!(parent(JoinPolicy::Any, 0, [3, 0, 3, 3]), Joined::Impossible);
        assert_eq!(parent(JoinPolicy::Quorum, 2, [3, 1, 2, 1]), Joined::NotYet);
        assert_eq!(parent(JoinPolicy::Quorum, 2, [3, 1, 3, 2]), Joined::Impossible);
        assert_eq!(parent(JoinPolicy::Quorum, 2, [3, 2, 2, 0]), Joined::Reached);
    }
}
