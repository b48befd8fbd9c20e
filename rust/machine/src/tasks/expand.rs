//! Graphs that grow: a running attempt adds children to its task, or a plan to its parent.
//!
//! * Children belong to the attempt that added them. When it ends in any way but by completing, they
//!   are cancelled with it, and the next attempt begins without them.
//! * A task whose attempt has completed is `waiting` until its children have decided its join.
//! * A child may wait for its siblings and for what has ended. Another live task could itself wait for
//!   the child's parent, and then both would wait for ever.

use std::collections::BTreeSet;

use codec::command::{Expand, Join, JoinPolicy, Plan, TaskSpec};
use codec::row::{EventKind, Status, TaskRow};
use codec::{Outcome, Refusal, TaskId};

use crate::Signal;
use crate::admission::budget::{budget_of, inherit_budget};
use crate::core::apply_context::{ApplyContext, Step, refuse};
use crate::core::limits::{CHILDREN_MAX, NESTING_MAX};
use crate::tasks::attempts::{AttemptRef, Completion};
use crate::tasks::submit::{Shape, check_spec, row_of};
use crate::tasks::task::{parent_of, status_of};

impl ApplyContext<'_> {
    pub(crate) fn expand(&mut self, command: &Expand) -> Step<Outcome> {
        let claim = AttemptRef { task_id: &command.task_id, epoch: command.epoch, agent_id: &command.agent_id };
        let parent = self.check_attempt(claim, &[Status::Assigned, Status::Running])?;
        let tenant = self.task(parent)?.tenant.clone();
        if let Some(outcome) = self.state.replay_of_key(&tenant, &command.idempotency_key, &command.body_hash)? {
            return Ok(outcome);
        }
        self.add_children(parent, &command.tasks, command.join.clone())?;
        self.cascade()?;
        let outcome = with_children(self.answer(parent)?, &command.tasks);
        self.state.save_key(&tenant, &command.idempotency_key, &command.body_hash, &outcome);
        Ok(outcome)
    }

    /// A planning task ends by giving its graph to its parent. Both happen or neither, so whatever fails
    /// around it, the graph is there once.
    pub(crate) fn plan(&mut self, command: &Plan) -> Step<Outcome> {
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
        self.add_children(parent, &command.tasks, command.join.clone())?;
        self.apply_completion(id, complete)?;
        self.cascade()?;
        Ok(with_children(self.answer(id)?, &command.tasks))
    }

    /// Adds children to a live task, all or none.
    fn add_children(&mut self, parent: TaskId, specs: &[TaskSpec], join: Option<Join>) -> Step {
        let shape = Shape::Added { parent };
        let ids = self.check_new(shape, specs)?;
        let tenant = self.task(parent)?.tenant.clone();
        self.check_dependencies(shape, specs, &ids, &tenant)?;
        let join = self.check_family(parent, ids.len(), join)?;
        self.check_room(&tenant, specs.len() as u64, specs.iter().map(|spec| spec.payload.len() as u64).sum())?;
        let budget = budget_of(self.task(parent)?).to_owned();
        self.state.check_budgets(shape, specs, &tenant, &budget)?;
        self.state.check_quotas(shape, specs, &tenant)?;
        let row = self.task(parent)?;
        let first = row.children;
        row.children += u32::try_from(ids.len()).unwrap_or(u32::MAX);
        row.join = Some(join);
        let parent_row = row.clone();
        self.record_event(parent, EventKind::TaskExpanded, "")?;
        self.state.signals.push(Signal::Expanded { task: parent });
        for ((spec, id), position) in specs.iter().zip(&ids).zip(first + 1..) {
            let row = TaskRow { submit_position: position, ..inherited(row_of(spec), parent, &parent_row) };
            self.insert(*id, row, &spec.payload);
        }
        for id in &ids {
            self.place(*id)?;
        }
        Ok(())
    }

    /// The ids of the new tasks, each of which is in order and not taken.
    pub(crate) fn check_new(&mut self, shape: Shape, specs: &[TaskSpec]) -> Step<Vec<TaskId>> {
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

    /// The join that the parent has with `more` children, if it may have them.
    fn check_family(&mut self, parent: TaskId, more: usize, join: Option<Join>) -> Step<Join> {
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
        // Calls have a limit of their own.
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

    /// The attempt has completed; so has the task, unless it waits for its children, or was being cancelled with them.
    pub(super) fn attempt_completed(&mut self, id: TaskId, cancelled: bool) -> Step {
        let row = self.task(id)?;
        if cancelled && (row.join.is_some() || row.plans) {
            // Its children were cancelled with it, or its plan is not wanted any more: half a result is none.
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

    /// The attempt that held the task is over without a result: what it added goes with it.
    pub(super) fn drop_children(&mut self, id: TaskId) -> Step {
        if self.task(id)?.join.is_none() {
            return Ok(());
        }
        for child in self.live_children(id)? {
            if self.task(child)?.call.is_none() {
                self.cancel_now(child, "parent_attempt_over")?;
            }
        }
        let row = self.task(id)?;
        row.join = None;
        (row.children, row.children_completed, row.children_ended, row.children_failed) = (0, 0, 0, 0);
        Ok(())
    }
}

/// An answer that also names the children.
fn with_children(answer: Outcome, specs: &[TaskSpec]) -> Outcome {
    Outcome {
        task_ids: specs.iter().map(|t| t.id.clone()).collect(),
        names: specs.iter().map(|t| t.name.clone()).collect(),
        ..answer
    }
}

/// A child's row with what it has from its parent, unless it says otherwise.
pub(crate) fn inherited(mut row: TaskRow, parent: TaskId, parent_row: &TaskRow) -> TaskRow {
    inherit_budget(&mut row, budget_of(parent_row));
    let or = |own: u64, parents: u64| if own == 0 { parents } else { own };
    TaskRow {
        parent_id: parent.to_vec(),
        // A plan joins the children that a graph has, also after a kill and a retry have raised its epoch.
        parent_epoch: if status_of(parent_row) == Status::Waiting { parent_row.finished_epoch } else { parent_row.epoch },
        tenant: parent_row.tenant.clone(),
        priority: if row.priority == 0 { parent_row.priority } else { row.priority },
        labels: if row.labels.is_empty() { parent_row.labels.clone() } else { row.labels },
        deadline_wall_us: or(row.deadline_wall_us, parent_row.deadline_wall_us),
        ..row
    }
}
