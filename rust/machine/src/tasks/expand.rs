//! Dynamic graphs. A running attempt can add children to its own task, and a planning task can add children to its parent.
//!
//! * Children belong to the attempt that added them. If the attempt ends without completing, they are cancelled, and the next
//!   attempt starts without them.
//! * After its attempt completes, a task is `waiting` until its children decide its join.
//! * A child may depend only on its siblings and on tasks that have ended. Any other live task could be waiting for the child's
//!   parent, which would be a deadlock.

use std::collections::BTreeSet;

use codec::command::{EffectInDoubt, Expand, Join, JoinPolicy, Plan, TaskSpec};
use codec::row::{EventKind, Status, TaskRow};
use codec::{Outcome, Refusal, TaskId};

use crate::Signal;
use crate::admission::budget::Funding;
use crate::core::apply_context::{ApplyContext, ApplyResult, refuse};
use crate::core::limits::{CHILDREN_MAX, NESTING_MAX};
use crate::steps::effects;
use crate::steps::rows::end_function;
use crate::tasks::attempts::{AttemptRef, Completion};
use crate::tasks::submit::{Shape, check_spec};
use crate::tasks::task::{parent_of, status_of};

impl ApplyContext<'_> {
    pub(crate) fn expand(&mut self, command: &Expand) -> ApplyResult<Outcome> {
        let claim = AttemptRef { task_id: &command.task_id, epoch: command.epoch, agent_id: &command.agent_id };
        let parent = self.check_attempt(claim, &[Status::Assigned, Status::Running])?;
        let tenant = self.task(parent)?.tenant.clone();
        if let Some(outcome) = self.state.replay_of_key(&tenant, &command.idempotency_key, &command.body_hash)? {
            return Ok(outcome);
        }
        self.track_effects(parent)?;
        self.note_children_added(parent)?;
        self.add_children(parent, &command.tasks, command.join.clone(), &command.effects_in_doubt)?;
        self.cascade()?;
        let outcome = with_children(self.answer(parent)?, &command.tasks);
        self.state.save_key(&tenant, &command.idempotency_key, &command.body_hash, &outcome);
        Ok(outcome)
    }

    /// Completes a planning task and adds the planned tasks to its parent. Both happen atomically, so the graph is added exactly
    /// once.
    pub(crate) fn plan(&mut self, command: &Plan) -> ApplyResult<Outcome> {
        let Some(complete) = &command.complete else { return refuse(Refusal::Invalid, "", "a plan completes a task") };
        let id = match self.check_completion(complete)? {
            Completion::Now(id) => id,
            Completion::Before(outcome) => return Ok(outcome),
        };
        let row = self.task(id)?;
        let parent = parent_of(row).filter(|_| row.plans && status_of(row) != Status::Cancelling);
        let waits = match parent {
            Some(parent) => self.find_task(parent)?.is_some_and(|edit| status_of(&edit.row) == Status::Waiting),
            None => false,
        };
        let Some(parent) = parent.filter(|_| waits) else {
            return self.refuse_task(id, Refusal::WrongState, "no parent waits for a plan of this task");
        };
        if self.state.keeps_constraints()
            && let Some(outcome) = self.check_read_revisions(id, complete)?
        {
            return Ok(outcome);
        }
        self.add_children(parent, &command.tasks, command.join.clone(), &[])?;
        self.apply_completion(id, complete)?;
        self.cascade()?;
        Ok(with_children(self.answer(id)?, &command.tasks))
    }

    /// Adds children to a live task, either all of them or none. `kept` lists the parent's own effects that they may repeat.
    pub(crate) fn add_children(
        &mut self,
        parent: TaskId,
        specs: &[TaskSpec],
        join: Option<Join>,
        kept: &[EffectInDoubt],
    ) -> ApplyResult {
        if specs.is_empty() && self.state.allows_empty_graphs() {
            return self.change_join(parent, join);
        }
        let shape = Shape::Added { parent };
        let ids = self.check_new(shape, specs)?;
        let tenant = self.task(parent)?.tenant.clone();
        self.check_dependencies(shape, specs, &ids, &tenant)?;
        let join = self.check_family(parent, ids.len(), join)?;
        self.check_room(&tenant, specs.len() as u64, specs.iter().map(|spec| spec.payload.len() as u64).sum())?;
        let funding = Funding::of(self.task(parent)?);
        self.state.check_budgets(shape, specs, &tenant, &funding)?;
        self.state.check_quotas(shape, specs, &tenant)?;
        let first = self.task(parent)?.children;
        let inheritance = self.inheritance(parent, specs, first)?;
        self.doubt_restored_task(parent)?;
        let row = self.task(parent)?;
        let effects = effects::inherited(row, false, kept);
        row.children += u32::try_from(ids.len()).unwrap_or(u32::MAX);
        row.join = Some(join);
        self.record_event(parent, EventKind::TaskExpanded, if inheritance.lacks_labels { "labels_not_inherited" } else { "" })?;
        self.state.signals.push(Signal::Expanded { task: parent });
        for ((spec, id), position) in specs.iter().zip(&ids).zip(first + 1..) {
            let row = TaskRow { submit_position: position, effects: effects.clone(), ..inheritance.child(spec) };
            self.insert(*id, row, &spec.payload)?;
        }
        self.note_dependents(&ids)?;
        for id in &ids {
            self.place(*id)?;
        }
        Ok(())
    }

    /// Handles a request that adds no children. If the task already has children, its join policy is updated. Otherwise nothing
    /// changes.
    fn change_join(&mut self, parent: TaskId, join: Option<Join>) -> ApplyResult {
        if join.is_none() || self.task(parent)?.children == 0 {
            return Ok(());
        }
        self.task(parent)?.join = Some(self.check_family(parent, 0, join)?);
        self.record_event(parent, EventKind::TaskExpanded, "")
    }

    /// Validates the specs of new child tasks, checks that their ids are unused, and returns the ids.
    pub(crate) fn check_new(&mut self, shape: Shape, specs: &[TaskSpec]) -> ApplyResult<Vec<TaskId>> {
        if specs.is_empty() || specs.len() > CHILDREN_MAX {
            return refuse(Refusal::Invalid, "/tasks", format!("1 to {CHILDREN_MAX} tasks"));
        }
        let mut ids = Vec::with_capacity(specs.len());
        let mut seen = BTreeSet::new();
        for (position, spec) in specs.iter().enumerate() {
            let id = match check_spec(spec) {
                Ok(id) => id,
                Err((field, detail)) => return refuse(Refusal::Invalid, shape.pointer(position) + field, detail),
            };
            if spec.join.is_some() || !spec.parent_id.is_empty() {
                return refuse(Refusal::Invalid, shape.pointer(position), "an added task is a child of the task, and no parent");
            }
            if !seen.insert(id) || self.find_task(id)?.is_some() {
                return refuse(Refusal::Exists, shape.pointer(position) + "/id", format!("the id {id} is taken"));
            }
            ids.push(id);
        }
        Ok(ids)
    }

    /// Checks that the parent task may have `more` additional children. Returns the rule (`Join`) that then decides how many of
    /// its children must complete.
    fn check_family(&mut self, parent: TaskId, more: usize, join: Option<Join>) -> ApplyResult<Join> {
        let row = self.task(parent)?;
        let (had, join) = (row.children as usize, join.or_else(|| row.join.clone()).unwrap_or_default());
        let children = had + more;
        if children > CHILDREN_MAX {
            return refuse(Refusal::Invalid, "/tasks", format!("a task has at most {CHILDREN_MAX} children, this one has {had}"));
        }
        let quorum = join.policy == JoinPolicy::Quorum as i32;
        if JoinPolicy::try_from(join.policy).is_err() || (quorum && !(1..=children).contains(&(join.count as usize))) {
            return refuse(Refusal::Invalid, "/join", format!("a quorum is from 1 to {children}"));
        }
        // Count the levels of nesting above the new children. Tasks that their parent awaits as a step are not counted, because
        // `CALL_DEPTH_MAX` limits those separately.
        let (mut above, mut next) = (1, Some(parent));
        while let Some(id) = next {
            let Some(edit) = self.find_task(id)? else { break };
            next = parent_of(&edit.row);
            above += usize::from(next.is_some() && edit.row.call.is_none());
        }
        if above > NESTING_MAX {
            return refuse(Refusal::Invalid, "/tasks", format!("tasks nest at most {NESTING_MAX} deep"));
        }
        Ok(join)
    }

    /// Completes a task whose attempt has completed, unless it must wait for its children or ends as cancelled.
    pub(super) fn attempt_completed(&mut self, id: TaskId, cancelled: bool) -> ApplyResult {
        let has_lost_race = self.has_lost_race(id)?;
        let row = self.task(id)?;
        end_function(row);
        if row.cancel_requested || has_lost_race || (cancelled && (row.join.is_some() || row.plans)) {
            // The attempt succeeded, but the task still ends as cancelled. Either this attempt ran only to clean up after a
            // cancellation, or the task needs child tasks that the cancellation has stopped or prevented, or its graph has
            // completed without it.
            return self.end_task(id, Status::Cancelled, EventKind::TaskCancelled, "agent_stopped");
        }
        match row.join {
            None => {
                row.assigned_agent_id.clone_from(&row.finished_by);
                self.end_task(id, Status::Completed, EventKind::TaskCompleted, "")
            }
            Some(_) => {
                self.transition(id, Status::Waiting, EventKind::TaskWaiting, "children")?;
                self.decide_join(id, "")
            }
        }
    }

    /// Kills the children that an attempt added, after the attempt has ended without a result.
    pub(super) fn drop_children(&mut self, id: TaskId) -> ApplyResult {
        if self.task(id)?.join.is_none() {
            return Ok(());
        }
        self.doubt_unlisted_effects(id)?;
        self.kill_children(id, "parent_attempt_over", |_, _, child| child.call.is_none())?;
        let row = self.task(id)?;
        row.join = None;
        (row.children, row.children_completed, row.children_ended, row.children_failed) = (0, 0, 0, 0);
        Ok(())
    }
}

/// Adds the ids and names of the new children to an outcome.
fn with_children(answer: Outcome, specs: &[TaskSpec]) -> Outcome {
    Outcome {
        task_ids: specs.iter().map(|t| t.id.clone()).collect(),
        names: specs.iter().map(|t| t.name.clone()).collect(),
        ..answer
    }
}
