//! Child tasks that a running task calls and awaits.
//!
//! An awaited child belongs to the parent task and survives the attempt that created it. It does not count toward the parent's
//! `join` rule, and is cancelled if it is still running when the parent ends. The command that ends the child records its result
//! or error as a step of the parent, and wakes the parent if it was waiting.

use codec::command::{CallTasks, StepState, TaskSpec};
use codec::row::{Cf, Status, StepIndexRow, StepRow, TaskError, TaskRow, ValueKind, key};
use codec::{Message, Outcome, Refusal, StepOutcome, TaskId};
use xxhash_rust::xxh3::xxh3_128;

use crate::admission::budget::Funding;
use crate::core::apply_context::{ApplyContext, ApplyResult, refuse, refuse_for};
use crate::core::limits::{AWAITED_GRAPHS_SHOWN_MAX, CALL_DEPTH_MAX, CHILDREN_MAX, STEP_BYTES_SPARED};
use crate::core::state_context::StateContext;
use crate::steps::graph_calls::hash_of_graph;
use crate::steps::record::{check_entry, check_reads, check_step_id, described, too_many_steps};
use crate::steps::rows::{has_room, in_state};
use crate::steps::tolerated_failures::has_failed_options;
use crate::steps::{dropped_children, effects};
use crate::tasks::attempts::AttemptRef;
use crate::tasks::submit::Shape;
use crate::tasks::task::{parent_of, status_of};

/// Returns a child's spec without its id and estimates, so that two calls for the same work have equal specs.
pub(super) fn as_asked(spec: &TaskSpec) -> TaskSpec {
    TaskSpec { id: Vec::new(), predicted_ms: 0, has_priority: false, has_retry: false, cost_estimate: Vec::new(), ..spec.clone() }
}

pub(super) fn hash_of(spec: &TaskSpec) -> Vec<u8> {
    xxh3_128(&as_asked(spec).encode_to_vec()).to_be_bytes().to_vec()
}

/// Returns whether an earlier child has nothing left to run again.
fn is_done(child: &TaskRow) -> bool {
    status_of(child) == Status::Completed && !(child.is_awaited_graph() && has_failed_options(child))
}

/// Returns the error to record in the parent's step for a child that did not complete.
fn error_of(state: &StateContext<'_>, child: &TaskRow) -> TaskError {
    match (status_of(child), &child.error) {
        (Status::Failed, Some(error)) => TaskError { retryable: false, ..TaskError::clone(error) },
        (status, _) => {
            let status = status.name();
            let message =
                state.reworded(format!("it is {status}"), format!("the child task was {status} before it returned a result"));
            TaskError { code: status.into(), message, retryable: false }
        }
    }
}

impl ApplyContext<'_> {
    /// Creates the child tasks that an attempt calls. A call whose step is already recorded creates nothing.
    pub(crate) fn call_tasks(&mut self, command: &CallTasks) -> ApplyResult<Outcome> {
        let claim = AttemptRef { task_id: &command.task_id, epoch: command.epoch, agent_id: &command.agent_id };
        let id = self.check_steps(claim, &[Status::Assigned, Status::Running], Some(command.generation))?;
        let ids = self.check_calls(id, command)?;
        if !command.entries.is_empty() {
            self.require_journal(id, &command.agent_id)?;
        }
        self.note_version(id)?;
        self.track_effects(id)?;
        self.note_children_added(id)?;
        let row = self.task(id)?;
        let (tenant, calls_open) = (row.tenant.clone(), row.steps.as_ref().map_or(0, |steps| steps.calls_open));
        let inheritance = self.inheritance(id, &command.tasks, calls_open)?;
        self.track_reads(id, &command.reads)?;
        let (mut reads, mut replayed, mut reopened, mut added) = (command.reads.clone(), false, false, Vec::new());
        for (position, ((step, spec), child)) in command.steps.iter().zip(&command.tasks).zip(ids).enumerate() {
            let before = self.find_step(id, check_step_id(Some(step), &format!("/tasks/{position}"))?)?;
            if before.is_some_and(|before| !matches!(before.state(), StepState::Retried | StepState::Open)) {
                replayed = true;
                continue;
            }
            let body_hash = if command.is_graph { hash_of_graph(spec, &command.members) } else { hash_of(spec) };
            let row = self.row_or_new(id, before, step)?;
            let earlier = self.earlier_child(id, &row, &body_hash)?;
            let may_repeat = self.has_lost_child(id, &row)?
                || (earlier.is_none() && self.has_called_same(id, &row, &body_hash)?)
                || command.entries.get(position).is_some_and(|entry| entry.may_repeat);
            let row = described(in_state(row, StepState::Called), command.entries.get(position));
            let child_id = earlier.unwrap_or(child).to_vec();
            self.open_call(id, before, StepRow { child_id, reads: std::mem::take(&mut reads), ..row })?;
            if command.is_graph {
                self.note_awaited_graph(id, earlier.unwrap_or(child))?;
            }
            match earlier {
                Some(earlier) if is_done(self.task(earlier)?) => self.call_ended(earlier)?,
                Some(earlier) => {
                    self.task(earlier)?.cost_estimate.clone_from(&spec.cost_estimate);
                    self.reopen_ended(earlier)?;
                    reopened = true;
                }
                None if command.only_continues => return refuse_for(Refusal::Invalid, "", "no_graph_to_continue", &[]),
                None => {
                    // Offset the position by `CHILDREN_MAX`, so that awaited children are listed after the parent's other
                    // children, in the order in which they were called.
                    let submit_position = self.steps_of(id)?.last_number.saturating_add(CHILDREN_MAX as u32);
                    let call = Some(step.clone().into());
                    let kept = command.entries.get(position).map_or(&[][..], |entry| &entry.effects_in_doubt);
                    let mut effects = effects::inherited(self.task(id)?, may_repeat, kept);
                    if command.is_graph {
                        let overflow = self.state.overflow_of_graphs();
                        effects::inherit_from_failed_graphs(self.task(id)?, &mut effects, overflow);
                    }
                    let row = TaskRow { call, body_hash, submit_position, effects, ..inheritance.child(spec) };
                    dropped_children::claim(self.task(id)?, &row);
                    self.insert(child, row, &spec.payload)?;
                    added.push(child);
                }
            }
        }
        if reopened || !added.is_empty() {
            // Check the limits on the number and size of live tasks. `check_room` already counts the children created above, so
            // pass 0 for the additional tasks and bytes.
            self.check_room(&tenant, 0, 0)?;
            self.state.check_tenant_steps(&tenant, 0)?;
            self.forget_losses(id)?;
        }
        added.iter().try_for_each(|child| self.place(*child))?;
        if let Some(graph) = added.first().filter(|_| command.is_graph) {
            self.add_members(*graph, &command.members)?;
        }
        self.cascade()?;
        self.answer_steps(id, replayed, StepOutcome::default())
    }

    /// Validates a request to call child tasks, and returns the children's ids.
    fn check_calls(&mut self, id: TaskId, command: &CallTasks) -> ApplyResult<Vec<TaskId>> {
        let (shape, specs) = (Shape::Added { parent: id }, &command.tasks);
        check_reads(&command.reads)?;
        if command.steps.len() != specs.len() || ![0, specs.len()].contains(&command.entries.len()) {
            return refuse(Refusal::Invalid, "/tasks", "each call has one step");
        }
        command
            .entries
            .iter()
            .enumerate()
            .try_for_each(|(at, entry)| check_entry(&self.state, entry, &format!("/calls/{at}")))?;
        self.check_awaited(id, specs)?;
        if command.is_graph {
            return Ok(vec![self.check_graph_parent(id, command)?]);
        }
        let row = self.task(id)?;
        let (tenant, funding) = (row.tenant.clone(), Funding::of(row));
        self.state.check_budgets(shape, specs, &tenant, &funding)?;
        self.state.check_quotas(shape, specs, &tenant)?;
        self.check_new(shape, specs)
    }

    /// Checks that the task may await these children.
    pub(super) fn check_awaited(&mut self, id: TaskId, specs: &[TaskSpec]) -> ApplyResult {
        let shape = Shape::Added { parent: id };
        if let Some(at) = specs.iter().position(|spec| spec.plans || !spec.dependencies.is_empty()) {
            let detail = "an awaited child has no dependencies: await what it needs, and give it that as data";
            return refuse(Refusal::Invalid, shape.pointer(at) + "/dependencies", detail);
        }
        let (mut above, mut next) = (1, parent_of(self.task(id)?));
        while let Some(parent) = next {
            above += 1;
            next = self.find_task(parent)?.and_then(|edit| parent_of(&edit.row));
        }
        if above > CALL_DEPTH_MAX {
            return refuse(
                Refusal::Invalid,
                "/tasks",
                format!("calls nest at most {CALL_DEPTH_MAX} deep: call in a loop instead"),
            );
        }
        Ok(())
    }

    /// Returns whether the step started a child task that has since been deleted. Always false for a fork.
    fn has_lost_child(&mut self, id: TaskId, step: &StepRow) -> ApplyResult<bool> {
        let Ok(child) = TaskId::from_slice(&step.child_id) else { return Ok(false) };
        Ok(self.find_task(child)?.is_none() && self.task(id)?.forked_from.is_empty())
    }

    /// Returns whether the step has started a child for the same work.
    fn has_called_same(&mut self, id: TaskId, step: &StepRow, body_hash: &[u8]) -> ApplyResult<bool> {
        let Some(child) = TaskId::from_slice(&step.child_id).ok().filter(|_| self.state.knows_maps()) else { return Ok(false) };
        Ok(self.peek_task(child)?.is_some_and(|row| row.body_hash == body_hash && row.parent_id == id.0))
    }

    /// If the parent task already made this same call before it was retried, returns the child task from that call. Returns
    /// `None` unless that child has ended and can be reused.
    fn earlier_child(&mut self, id: TaskId, step: &StepRow, body_hash: &[u8]) -> ApplyResult<Option<TaskId>> {
        let Ok(child) = TaskId::from_slice(&step.child_id) else { return Ok(None) };
        if self.state.keeps_constraints() && !self.state.tracks_effects() && self.has_lost_child(id, step)? {
            let message = "A child task starts from the beginning, because retention has deleted it. Its effects run again too.";
            self.warn(id, "effects_may_repeat", message)?;
        }
        // Also compare the parent id. A forked task has copies of the original task's steps, which refer to children that belong
        // to the original.
        let same = |row: &TaskRow| status_of(row).ended() && row.body_hash == body_hash && row.parent_id == id.0;
        let Some(is_done) = self.find_task(child)?.filter(|edit| same(&edit.row)).map(|edit| is_done(&edit.row)) else {
            return Ok(None);
        };
        Ok((is_done || self.can_reopen(child)?).then_some(child))
    }

    pub(super) fn open_call(&mut self, id: TaskId, before: Option<StepIndexRow>, row: StepRow) -> ApplyResult {
        self.check_room_for_row(id, before, 0)?;
        let shows_progress = self.state.knows_maps();
        let steps = self.steps_of(id)?;
        if shows_progress && steps.calls_open == 0 {
            steps.calls_before_wait = steps.calls_ended;
            steps.awaited_graphs.clear();
        }
        steps.calls_open += 1;
        self.put_step(id, before, row)
    }

    fn note_awaited_graph(&mut self, id: TaskId, graph: TaskId) -> ApplyResult {
        let shows_progress = self.state.knows_maps();
        let graphs = &mut self.steps_of(id)?.awaited_graphs;
        if shows_progress && graphs.len() < AWAITED_GRAPHS_SHOWN_MAX {
            graphs.push(graph.to_vec());
        }
        Ok(())
    }

    pub(super) fn close_call(&mut self, id: TaskId, before: StepIndexRow, outcome: StepRow) -> ApplyResult {
        self.put_step(id, Some(before), outcome)?;
        let steps = self.steps_of(id)?;
        steps.calls_open -= 1;
        steps.calls_ended += 1;
        self.wake_for_calls(id)
    }

    /// Records the outcome of an awaited child in its parent's step, and wakes the parent if appropriate.
    pub(crate) fn call_ended(&mut self, child: TaskId) -> ApplyResult {
        let (row, state) = self.task_and_state(child)?;
        let (Some(step), Some(parent)) = (row.call.clone(), parent_of(row)) else { return Ok(()) };
        if let Some(round) = row.map.as_ref().map(|membership| membership.round) {
            return self.item_ended(parent, child, round);
        }
        let (error, is_graph) = ((status_of(row) != Status::Completed).then(|| error_of(state, row)), row.join.is_some());
        // Do not record the child's outcome if the parent has ended, or if the parent was cancelled and will run once more to
        // clean up. That last run replays the parent's steps up to the point where it was suspended. If it saw the cancelled
        // child as a failed step, it could take a different path.
        let awaits = |row: &TaskRow| {
            !status_of(row).ended() && !row.cancel_requested && row.steps.as_ref().is_some_and(|steps| steps.calls_open > 0)
        };
        if self.find_task(parent)?.is_none_or(|edit| !awaits(&edit.row)) {
            return Ok(());
        }
        // The parent may have been rolled back or retried since it made the call.
        let Some(before) = self.find_step(parent, &step)?.filter(|found| found.state() == StepState::Called) else {
            return Ok(());
        };
        let called = self.step_row(parent, before.number)?;
        if called.child_id != child.0 {
            return Ok(());
        }
        let mut outcome = StepRow { error, child_id: child.to_vec(), ..in_state(called, StepState::Completed) };
        outcome.arrived_cluster_us = self.note_arrival(parent)?;
        if let Some(error) = outcome.error.as_mut().filter(|_| self.state.describes_failed_graphs()) {
            self.doubt_failed_graph(parent, child)?;
            let details = self.describe_failed_children(child, error)?;
            if has_room(self.steps_of(parent)?, 0, details.len()) {
                outcome.error_details = details;
            }
        }
        if outcome.error.is_none() {
            let row = self.task(child)?;
            let result = match row.small_value(ValueKind::Result) {
                Some(result) => Some(result.to_vec()),
                None if row.is_awaited_graph() => {
                    let graph = row.clone();
                    self.graph_result(child, &graph)?
                }
                None => self.state.written_or_stored(Cf::Value, &key::value(child, ValueKind::Result, 0))?,
            };
            let result = result.unwrap_or_else(|| b"null".to_vec());
            if self.state.knows_maps() && !has_room(self.steps_of(parent)?, 0, result.len() + STEP_BYTES_SPARED) {
                let (row, state) = self.task_and_state(child)?;
                row.keeps_result = true;
                row.revision = state.revision;
            } else if !has_room(self.steps_of(parent)?, 0, result.len()) {
                outcome.error = Some(TaskError { code: "too_many_steps".into(), message: too_many_steps(), retryable: false });
            } else if !is_graph || result != b"null" {
                outcome.result = result;
            }
        }
        outcome.set_state(if outcome.error.is_some() { StepState::Failed } else { StepState::Completed });
        self.close_call(parent, before, outcome)
    }

    /// Kills the awaited children of a task that has ended, except those that are already being cancelled.
    pub(crate) fn end_calls(&mut self, id: TaskId) -> ApplyResult {
        self.drop_rounds(id);
        if self.task(id)?.steps.as_ref().is_none_or(|steps| steps.calls_open == 0) {
            return Ok(());
        }
        self.kill_children(id, "parent_ended", |context, child, row| {
            row.call.is_some() && !row.is_being_cancelled() && !context.has_pending_cancel(child)
        })?;
        self.steps_of(id)?.calls_open = 0;
        Ok(())
    }
}
