//! Dependencies, parents and children: what the end of one task means for others.
//!
//! * A dependency that did not complete fails, skips or starts its dependents, as each of them
//!   asked for. A parked one keeps them blocked.
//! * A parent completes as soon as its join is reached; children that are still live then can no
//!   longer matter, and are cancelled at once (killed). It fails only when every child has ended: a
//!   clean-up that runs because another child failed is let finish, and a failed child can be retried.
//! * `all` waits for every child, optional ones too, but only a required one can fail it; `any` and
//!   `quorum` count completed children and ask nothing of the others.
//! * A cancelled parent ends at once; children that run are asked first, so they may end after it.
//!   What a child added itself goes the way of the child.
//!   Its counts of children stay as they were when the command that ended it was applied.

use std::collections::{BTreeSet, VecDeque};
use std::ops::RangeInclusive;

use codec::command::{Cancel, DependencyFailure, JoinPolicy};
use codec::row::{EventKind, Status, TaskError, TaskRow};
use codec::{Outcome, Refusal, TaskId};

use crate::Signal;
use crate::core::apply_context::{ApplyContext, Step};
use crate::core::limits::DURATION_MS_MAX;
use crate::tasks::task::{dependencies_of, dependency_failure_of, parent_of, status_of};

/// From this version on, a task that runs whatever becomes of its dependencies waits for all of them.
const COUNTED_ANEW_VERSION: u32 = 3;

/// All pairs whose first id is `id`.
pub(crate) fn pairs_of(id: TaskId) -> RangeInclusive<(TaskId, TaskId)> {
    (id, TaskId([0; 16]))..=(id, TaskId([0xff; 16]))
}

/// How a dependency's end looks to one dependent.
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

/// The dependency that decides a task's fate, its status and what it means.
type Decided = (TaskId, Status, Verdict);

/// What a child is to its parent's join.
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

/// What a parent's counts say.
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

/// Counts one child's end in its parent (`by` 1), or takes it back (`by` −1). A plan alone never completes a join.
pub(super) fn count_child(parent: &mut TaskRow, ended_as: Status, child: Part, by: i32) {
    parent.children_ended = parent.children_ended.saturating_add_signed(by);
    if ended_as == Status::Completed && !child.plans {
        parent.children_completed = parent.children_completed.saturating_add_signed(by);
    } else if ended_as != Status::Completed && !child.optional {
        parent.children_failed = parent.children_failed.saturating_add_signed(by);
    }
}

/// What a command does to graphs.
#[derive(Default)]
pub(crate) struct GraphEdits {
    /// Tasks that ended and whose dependents and parent have not been notified yet.
    pub(super) ended: VecDeque<TaskId>,
    /// How many were notified.
    pub(super) dependents_notified: usize,
    /// (dependency, dependent) of the tasks that this command submits.
    pub(super) new_links: BTreeSet<(TaskId, TaskId)>,
    /// (parent, child) of the same.
    pub(super) new_children: BTreeSet<(TaskId, TaskId)>,
}

impl ApplyContext<'_> {
    /// Notifies the dependents and parents of the tasks that ended, and of those that end by that.
    pub(crate) fn cascade(&mut self) -> Step {
        while let Some(id) = self.graph.ended.pop_front() {
            self.notify_dependents(id)?;
            self.child_ended(id)?;
            self.end_calls(id)?;
        }
        Ok(())
    }

    pub(super) fn dependency_ended(&mut self, id: TaskId, dependency: TaskId) -> Step {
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
                if row.open_dependencies == 0 && self.has_no_open_dependency(id)? { self.unblock(id) } else { Ok(()) }
            }
        }
    }

    /// A dependency that failed, was retried and ended again has been taken off the count twice: the last one counts anew.
    fn has_no_open_dependency(&mut self, id: TaskId) -> Step<bool> {
        let runs_anyway = dependency_failure_of(self.task(id)?) == DependencyFailure::Run;
        if !runs_anyway || self.machine.meta().machine_version < COUNTED_ANEW_VERSION {
            return Ok(true);
        }
        let (open, _) = self.weigh_dependencies(id)?;
        self.task(id)?.open_dependencies = open;
        Ok(open == 0)
    }

    pub(super) fn fail_dependent(&mut self, id: TaskId, dependency: TaskId, ended_as: Status) -> Step {
        self.record_failed_dependency(id, dependency, ended_as)?;
        let message = format!("the dependency {dependency} is {}", ended_as.name());
        self.task(id)?.error = Some(TaskError { code: "dependency_failed".into(), message, retryable: false }.into());
        self.end_task(id, Status::Failed, EventKind::TaskFailed, "dependency_failed")
    }

    fn unblock(&mut self, id: TaskId) -> Step {
        let wall_us = self.state.wall_us;
        if self.task(id)?.not_before_wall_us > wall_us {
            return self.transition(id, Status::Delayed, EventKind::TaskDelayed, "not_before");
        }
        self.make_ready(id, "")
    }

    fn child_ended(&mut self, id: TaskId) -> Step {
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
        let row = self.task(parent)?;
        // One that was asked to stop may end only after its parent was retried and has added others.
        let is_left_over = knows_steps && !status_of(row).ended() && !row.joins_epoch(parent_epoch);
        if row.join.is_none() || is_left_over {
            // It was cancelled with the attempt that had added it.
            return Ok(());
        }
        row.revision = revision;
        count_child(row, ended_as, part, 1);
        if status_of(row) != Status::Waiting {
            return Ok(());
        }
        self.decide_join(parent, &format!("; the last, {id}, is {}", ended_as.name()))
    }

    /// Ends a waiting parent once its children have decided that. `last` is what a failure's message adds.
    pub(super) fn decide_join(&mut self, parent: TaskId, last: &str) -> Step {
        let row = self.task(parent)?;
        match joined(row) {
            Joined::NotYet => Ok(()),
            Joined::Reached => {
                row.assigned_agent_id.clone_from(&row.finished_by);
                self.end_task(parent, Status::Completed, EventKind::TaskCompleted, "")?;
                self.cancel_children_now(parent, "parent_completed")
            }
            Joined::Impossible => {
                let (completed, failed) = (row.children_completed, row.children_failed);
                let message = format!("{completed} children completed, {failed} required ones did not{last}");
                self.task(parent)?.error = Some(TaskError { code: "child_failed".into(), message, retryable: false }.into());
                self.end_task(parent, Status::Failed, EventKind::TaskFailed, "child_failed")
            }
        }
    }

    /// Children that have not ended at this point of the command, in order of id.
    pub(crate) fn live_children(&mut self, parent: TaskId) -> Step<Vec<TaskId>> {
        let row = self.task(parent)?;
        if row.join.is_none() && row.steps.as_ref().is_none_or(|steps| steps.calls_open == 0) {
            return Ok(Vec::new());
        }
        let mut children: Vec<TaskId> = self.machine.children.range(pairs_of(parent)).map(|(_, child)| *child).collect();
        children.extend(self.graph.new_children.range(pairs_of(parent)).map(|(_, child)| *child));
        let mut live = Vec::with_capacity(children.len());
        for child in children {
            if !status_of(self.task(child)?).ended() {
                live.push(child);
            }
        }
        Ok(live)
    }

    pub(crate) fn cancel_children_now(&mut self, parent: TaskId, reason: &str) -> Step {
        for child in self.live_children(parent)? {
            self.cancel_now(child, reason)?;
        }
        Ok(())
    }

    /// Cancels a task and its children. A task without an agent ends at once; the holder of another is asked to
    /// stop first, unless `kill`.
    pub(crate) fn cancel(&mut self, command: &Cancel) -> Step<Outcome> {
        let (id, row) = self.named_task(&command.task_id)?;
        match status_of(row) {
            Status::Cancelled => return Ok(Outcome { replayed: true, ..self.standing(id)? }),
            Status::Cancelling if !command.kill => return Ok(Outcome { replayed: true, ..self.standing(id)? }),
            status if status.ended() => {
                return self.refuse_task(id, Refusal::WrongState, format!("the task is {}", status.name()));
            }
            _ => {}
        }
        // A parent first: a child that ends must not decide its join any more.
        let mut tree = vec![id];
        while let Some(next) = tree.pop() {
            self.cancel_one(next, command)?;
            tree.extend(self.live_children(next)?.into_iter().rev());
        }
        self.cascade()?;
        self.answer(id)
    }

    /// The task as a replay answers: under the revision of its own last change.
    fn standing(&mut self, id: TaskId) -> Step<Outcome> {
        let revision = self.task(id)?.revision;
        Ok(Outcome { revision, ..self.answer(id)? })
    }

    fn cancel_one(&mut self, id: TaskId, command: &Cancel) -> Step {
        let cluster_us = self.state.cluster_us;
        let row = self.task(id)?;
        let status = status_of(row);
        if command.kill {
            return self.cancel_now(id, "killed");
        }
        match status {
            Status::Cancelling => Ok(()),
            Status::Assigned | Status::Running => {
                let grace_us = command.grace_ms.min(DURATION_MS_MAX) * 1_000;
                row.grace_until_cluster_us = cluster_us + grace_us;
                let agent = row.assigned_agent_id.as_str().into();
                self.state.signals.push(Signal::Command { task: Some(id), agent });
                self.transition(id, Status::Cancelling, EventKind::TaskCancelling, "")
            }
            _ => self.end_task(id, Status::Cancelled, EventKind::TaskCancelled, ""),
        }
    }

    /// How all dependencies of a task look now: the first that decides it, or how many are open.
    pub(super) fn weigh_dependencies(&mut self, id: TaskId) -> Step<(u32, Option<Decided>)> {
        let row = self.task(id)?;
        let (policy, dependencies) = (dependency_failure_of(row), dependencies_of(row).collect::<Vec<_>>());
        let mut open = 0;
        for dependency in dependencies {
            let status = status_of(self.task(dependency)?);
            match verdict(status, policy) {
                Verdict::Open => open += 1,
                Verdict::Done => {}
                decided => return Ok((open, Some((dependency, status, decided)))),
            }
        }
        Ok((open, None))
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
    fn all_waits_for_every_child_and_fails_with_a_required_one() {
        assert_eq!(parent(JoinPolicy::All, 0, [3, 2, 2, 0]), Joined::NotYet);
        assert_eq!(parent(JoinPolicy::All, 0, [3, 2, 3, 0]), Joined::Reached, "an optional child failed");
        assert_eq!(parent(JoinPolicy::All, 0, [3, 0, 1, 1]), Joined::NotYet, "a clean-up may still run");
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
