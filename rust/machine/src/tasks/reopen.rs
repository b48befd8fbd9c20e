//! Makes ended tasks live again (reopens them) for a retry. In a graph, the tasks that did not complete and their dependents run
//! again, and the other tasks keep their results.
//!
//! All affected tasks are reopened in one command, or none are. A completed task runs again only if one of its dependencies runs
//! again. [`super::changed_inputs`] finds the dependents in a graph that is still running, and those that have not ended.

use std::collections::{BTreeMap, BTreeSet};

use codec::command::JoinPolicy;
use codec::row::{Cf, DependentsRow, EventKind, OrderedRun, Status, TaskRow, ValueKind, index, key};
use codec::{Refusal, TaskId};

use crate::Signal;
use crate::admission::hold_index::Tenures;
use crate::core::apply_context::{ApplyContext, ApplyResult, Stop};
use crate::core::limits::{REOPENED_ROWS_MAX, STEPS_MAX};
use crate::steps::rewind::Answers;
use crate::tasks::dag::{Part, Verdict, count_child, verdict};
use crate::tasks::requeue::is_empty_graph;
use crate::tasks::task::{dependencies_of, dependency_failure_of, parent_of, status_of};

/// Returns whether a task is only the parent of a graph. Either it has no function of its own, or its function has returned and
/// only its children remained to finish.
pub(crate) fn is_graph(row: &TaskRow) -> bool {
    let stopped_early = row.timeline.last().is_some_and(|event| event.reason == "agent_stopped");
    row.join.is_some() && (row.attempts == 0 || (row.result_bytes > 0 && !stopped_early))
}

/// Returns whether the task's function has returned a result.
pub(crate) fn has_returned(row: &TaskRow) -> bool {
    status_of(row) == Status::Completed || is_graph(row)
}

/// The way in which an ended task becomes live again when it is retried.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Opens {
    /// The task waits for its children again.
    AsGraph,
    /// The task runs again and reuses its recorded steps.
    AsTask,
    /// The task runs again from the start, because its inputs are about to change or its cleanup has undone its steps.
    Anew,
}

/// The ended tasks that a retry makes live again, with parents ordered before their children.
#[derive(Default)]
struct Reopening {
    order: Vec<TaskId>,
    opens: BTreeMap<TaskId, Opens>,
    /// Number of task and step rows read so far.
    rows: usize,
}

impl ApplyContext<'_> {
    /// Makes an ended task live again, along with those of its descendants that must run again. The caller must check the limits
    /// on live tasks.
    pub(crate) fn reopen_ended(&mut self, root: TaskId) -> ApplyResult {
        let (plan, open) = self.prepare_reopening(root)?;
        if self.state.keeps_constraints() {
            self.block_live_dependents(&plan.order.iter().copied().collect())?;
        }
        for (id, open) in plan.order.iter().zip(open) {
            self.open_again(*id, plan.opens[id], open)?;
        }
        for id in plan.order.iter().rev().filter(|id| plan.opens[id] == Opens::AsGraph) {
            self.state.signals.push(Signal::Expanded { task: *id });
            if status_of(self.task(*id)?) == Status::Waiting {
                self.decide_join(*id, "")?;
            }
        }
        Ok(())
    }

    /// Returns whether [`ApplyContext::reopen_ended`] would accept this task.
    pub(crate) fn can_reopen(&mut self, root: TaskId) -> ApplyResult<bool> {
        match self.prepare_reopening(root) {
            Err(Stop::Refused(_)) => Ok(false),
            other => other.map(|_| true),
        }
    }

    /// Returns the ended tasks that a retry of `root` must make live again, and for each the number of dependencies that it must
    /// wait for. This updates the parents' counts of ended children in the working set, but writes no rows.
    fn prepare_reopening(&mut self, root: TaskId) -> ApplyResult<(Reopening, Vec<u32>)> {
        let mut plan = Reopening::default();
        let opens = if is_graph(self.task(root)?) { Opens::AsGraph } else { Opens::AsTask };
        self.check_deadline_for_retry(root)?;
        self.plan_reopening(root, opens, &mut plan)?;
        for sibling in self.ended_dependents(root)? {
            self.rejoin_parent(sibling)?;
            self.plan_reopening(sibling, Opens::Anew, &mut plan)?;
        }
        // Count each task's unfinished dependencies before any task is restarted. A restarted task can fail immediately, and its
        // dependents subtract it from their counts only later, so it must still be included here.
        let open = plan.order.iter().map(|id| self.dependencies_to_await(*id, &plan)).collect::<ApplyResult<_>>()?;
        Ok((plan, open))
    }

    fn plan_reopening(&mut self, id: TaskId, opens: Opens, plan: &mut Reopening) -> ApplyResult {
        let has_planned = opens == Opens::AsGraph && self.task(id)?.plans;
        let opens = if !has_planned && self.have_inputs_changed(id)? { Opens::Anew } else { opens };
        let opens = match if opens == Opens::AsTask && self.graph.rewound != Some(id) { self.cleanup_of(id)? } else { None } {
            Some(cleanup) if cleanup.has_effects => return cleanup.refuse(id),
            Some(_) => Opens::Anew,
            None => opens,
        };
        if status_of(self.task(id)?) == Status::Completed {
            self.check_deadline_for_retry(id)?;
        }
        plan.order.push(id);
        plan.opens.insert(id, opens);
        plan.rows += self.task(id)?.steps.as_ref().map_or(0, |steps| steps.count.min(STEPS_MAX) as usize);
        let children = if opens == Opens::AsGraph { self.joined_children(id, plan)? } else { Vec::new() };
        if plan.rows > REOPENED_ROWS_MAX {
            let detail = format!("one retry reads at most {REOPENED_ROWS_MAX} tasks and steps: submit what is missing anew");
            return self.refuse_task(id, Refusal::WrongState, detail);
        }
        let again = self.children_to_reopen(&children)?;
        let row = self.task(id)?;
        (row.children_completed, row.children_ended, row.children_failed) = (0, 0, 0);
        let needs_all = row.join.as_ref().is_some_and(|join| join.policy() == JoinPolicy::All);
        for child in children {
            if let Some(opens) = again.get(&child) {
                if needs_all && !self.task(child)?.optional {
                    self.check_deadline_for_retry(child)?;
                }
                self.plan_reopening(child, *opens, plan)?;
            } else {
                let part = Part::of(self.task(child)?);
                count_child(self.task(id)?, Status::Completed, part, 1);
            }
        }
        Ok(())
    }

    /// Returns the children that a graph's parent task waits for. Rejects the command if any of them is still ending or has been
    /// deleted.
    fn joined_children(&mut self, id: TaskId, plan: &mut Reopening) -> ApplyResult<Vec<TaskId>> {
        let (parent, prefix) = (self.task(id)?.clone(), index::by_parent_prefix(id));
        let stored = self.state.view.scan(Cf::Index, &prefix, &prefix, REOPENED_ROWS_MAX)?;
        plan.rows += stored.len();
        let mut children = Vec::new();
        for child in stored.iter().filter_map(|(index_key, _)| index::plain_id_at_end(index_key)) {
            let is_telling = self.state.entity::<DependentsRow>(&child.0).is_some() || self.has_pending_cancel(child);
            let row = self.task(child)?;
            if !parent.joins(row) {
                continue;
            }
            if is_telling || !status_of(row).ended() {
                return self.refuse_task(id, Refusal::WrongState, format!("its task {child} is still ending: retry in a moment"));
            }
            children.push(child);
        }
        if children.len() < parent.children as usize {
            let (gone, all) = (parent.children as usize - children.len(), parent.children);
            let detail = format!("retention has forgotten {gone} of the {all} tasks of the graph {id}: submit it again");
            return self.refuse_task(id, Refusal::PartForgotten, detail);
        }
        Ok(children)
    }

    fn children_to_reopen(&mut self, children: &[TaskId]) -> ApplyResult<BTreeMap<TaskId, Opens>> {
        let (mut again, mut dependents) = (BTreeMap::new(), BTreeSet::new());
        for child in children {
            let row = self.task(*child)?;
            dependents.extend(dependencies_of(row).map(|dependency| (dependency, *child)));
            if status_of(row) != Status::Completed {
                again.insert(*child, if is_graph(row) { Opens::AsGraph } else { Opens::AsTask });
            } else if !row.plans && self.have_inputs_changed(*child)? {
                again.insert(*child, Opens::Anew);
            }
        }
        let mut changed: Vec<TaskId> = again.keys().copied().collect();
        let is_strict = self.state.keeps_constraints();
        while let Some(dependency) = changed.pop() {
            for (_, dependent) in dependents.range(crate::tasks::dag::pairs_of(dependency)) {
                // Never rerun a completed planning task, because it would add its tasks to the graph a second time.
                let plans = self.task(*dependent)?.plans;
                match again.get(dependent) {
                    Some(Opens::AsGraph) => {}
                    Some(Opens::AsTask) if is_strict => {}
                    None if !plans && (is_strict || !self.machine.is_needed(*dependent)) => changed.push(*dependent),
                    _ => continue,
                }
                again.insert(*dependent, Opens::Anew);
            }
        }
        Ok(again)
    }

    /// Returns how many dependencies a retried task must wait for. Rejects the retry if a dependency did not complete and is not
    /// being retried, because the task would then fail or be skipped again.
    fn dependencies_to_await(&mut self, id: TaskId, plan: &Reopening) -> ApplyResult<u32> {
        if plan.opens[&id] == Opens::AsGraph && !is_empty_graph(self.task(id)?) {
            // The parent task of a graph only waits for its children and does not run, so it needs no results from dependencies.
            return Ok(0);
        }
        let row = self.task(id)?;
        let (policy, dependencies) = (dependency_failure_of(row), dependencies_of(row).collect::<Vec<_>>());
        let mut open = 0;
        for dependency in dependencies {
            let Some(status) = self.find_task(dependency)?.map(|edit| status_of(&edit.row)) else {
                let detail = format!("retention has forgotten {dependency}, whose result the task {id} needs: submit it again");
                return self.refuse_task(id, Refusal::PartForgotten, detail);
            };
            match if plan.opens.contains_key(&dependency) { Verdict::Open } else { verdict(status, policy) } {
                Verdict::Open => open += 1,
                Verdict::Done => {}
                Verdict::Fail | Verdict::Skip => {
                    let detail = format!("the dependency {dependency} of {id} is {}: retry that first", status.name());
                    return self.refuse_task(id, Refusal::WrongState, detail);
                }
            }
        }
        Ok(open)
    }

    fn open_again(&mut self, id: TaskId, opens: Opens, open_dependencies: u32) -> ApplyResult {
        let is_empty_graph = is_empty_graph(self.task(id)?);
        let opens = if is_empty_graph { Opens::AsGraph } else { opens };
        self.forget_identity(id)?;
        if opens == Opens::Anew {
            self.discard_work(id, Answers::Keep)?;
        }
        if opens != Opens::AsGraph {
            self.discard_stale_checkpoint(id)?;
            self.prepare_steps_for_retry(id)?;
            self.discard_result(id)?;
        }
        if self.state.keeps_constraints() {
            self.note_restart(id)?;
        }
        self.reset_attempts(id)?;
        let row = self.task(id)?;
        row.open_dependencies = open_dependencies;
        row.has_failed_options = false;
        row.assigned_agent_id.clear();
        if let Some(edit) = self.tasks.get(&id) {
            self.graph.link(id, &edit.row);
        }
        self.record_event(id, EventKind::TaskRetried, "")?;
        match opens {
            Opens::AsGraph if !is_empty_graph => self.transition(id, Status::Waiting, EventKind::TaskWaiting, "retried"),
            _ => self.requeue(id, "retried"),
        }
    }

    /// Records the restart. A reopened run of a schedule goes behind the schedule's other runs.
    fn note_restart(&mut self, id: TaskId) -> ApplyResult {
        let parent = parent_of(self.task(id)?).filter(|parent| self.is_live(*parent));
        let parent_run = parent.and_then(|parent| self.tenure(parent)?.run.clone());
        let (row, state) = self.task_and_state(id)?;
        (row.restart_revision, row.reopen_revision) = (state.revision, state.revision);
        row.run = parent_run.or(row.run.take().map(|run| OrderedRun { turn: state.revision, ..run }));
        Ok(())
    }

    /// Deletes the task's result, and unlinks the children that the attempt with that result had added.
    pub(super) fn discard_result(&mut self, id: TaskId) -> ApplyResult {
        self.state.replace(Cf::Value, key::value(id, ValueKind::Result, 0), None)?;
        let row = self.task(id)?;
        (row.join, row.children, row.result_bytes, row.progress_bp, row.finished_epoch) = (None, 0, 0, 0, 0);
        row.finished_by.clear();
        row.result.clear();
        Ok(())
    }
}
