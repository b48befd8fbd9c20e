//! Manual retries, which revive a failed or parked task with fresh attempts.

use codec::command::Retry;
use codec::row::{Cf, Disqualification, EventKind, Status, TaskRow, ValueKind, key};
use codec::{Outcome, Refusal, StepOutcome, TaskId};

use crate::core::apply_context::{ApplyContext, ApplyResult, refuse};
use crate::questions::outdated::DATA_CHANGED;
use crate::reuse::sources::qualified;
use crate::steps::rewind::Answers;
use crate::steps::tolerated_failures::has_failed_options;
use crate::tasks::dag::{Part, Verdict, count_child, verdict};
use crate::tasks::reopen::{has_returned, is_graph};
use crate::tasks::task::{dependencies_of, dependency_failure_of, parent_of, status_of};

impl ApplyContext<'_> {
    /// Retries a parked or failed task with a fresh set of attempts. Retrying an ended graph, or one of its tasks, resumes the
    /// graph. A cancelled task resumes, and a completed one runs the children again whose failure it has tolerated. A completed
    /// task with `reuse` that has only computed runs again from its start.
    pub(crate) fn retry(&mut self, command: &Retry) -> ApplyResult<Outcome> {
        let (id, _) = self.named_task(&command.task_id)?;
        let may_have_tolerated =
            command.from_step == 0 && self.state.knows_maps() && status_of(self.task(id)?) == Status::Completed;
        let tolerated = if may_have_tolerated { self.tolerated_calls(id)? } else { Vec::new() };
        let row = self.task(id)?;
        let starts_anew = may_have_tolerated && qualified(row).is_some();
        if let Some(reuse) = &mut row.reuse {
            reuse.must_run = true;
        }
        self.evict(id)?;
        if command.from_step == 0 && tolerated.is_empty() && !starts_anew {
            let root = self.root_to_resume(id)?;
            return self.run_again(id, root, command);
        }
        self.check_rewind(id)?;
        self.graph.rewound = Some(id);
        let returned = has_returned(self.task(id)?);
        let kept = if starts_anew {
            self.discard_work(id, Answers::Keep).map(|()| StepOutcome::default())?
        } else if tolerated.is_empty() {
            self.rewind(id, command.from_step, returned)?
        } else {
            self.rewind_to_calls(id, &tolerated)?
        };
        // Clear the result size, because the task's function will run again. A task with children and a result would be treated
        // as only waiting for those children.
        self.task(id)?.result_bytes = 0;
        let has_ended = status_of(self.task(id)?).ended();
        let root = self.ended_graph_of(id)?.or(has_ended.then_some(id));
        let outcome = self.run_again(id, root, command)?;
        self.queue_replacement(id, command.replacement.as_ref())?;
        Ok(Outcome { step: Some(kept.into()), ..outcome })
    }

    /// Returns the outermost ended task that a retry without a step makes live again, if there is one.
    fn root_to_resume(&mut self, id: TaskId) -> ApplyResult<Option<TaskId>> {
        let graph = self.ended_graph_of(id)?;
        let (row, state) = self.task_and_state(id)?;
        let is_resumable = match status_of(row) {
            Status::Failed => state.keeps_constraints(),
            Status::Cancelled => state.knows_maps(),
            _ => has_failed_options(row),
        };
        if graph.is_none()
            && let Some(cleanup) = self.cleanup_of(id)?
        {
            return cleanup.refuse(id);
        }
        Ok(graph.or(is_resumable.then_some(id)))
    }

    /// Rejects a task that cannot be retried from an earlier step.
    fn check_rewind(&mut self, id: TaskId) -> ApplyResult {
        let (row, state) = self.task_and_state(id)?;
        let (status, has_planned) = (status_of(row), row.plans && has_returned(row) && state.keeps_constraints());
        let detail = if !status.ended() && status != Status::Parked {
            format!("the task is {}: cancel it before you retry it from a step, or fork it", status.name())
        } else if has_planned {
            "the task's plan is already part of its graph. Submit the graph again to get a new plan".to_owned()
        } else if status == Status::Completed && self.machine.is_needed(id) {
            "the task's result is an input of a task that has not ended: wait for that task, or fork this one".to_owned()
        } else {
            return Ok(());
        };
        self.refuse_task(id, Refusal::WrongState, detail)
    }

    /// Makes a parked or ended task live again. `graph` is the outermost ended task that must be restarted with it, if any. That
    /// can be the task itself or one of its ancestors.
    fn run_again(&mut self, id: TaskId, graph: Option<TaskId>, command: &Retry) -> ApplyResult<Outcome> {
        let status = status_of(self.task(id)?);
        if graph.is_none() && !matches!(status, Status::Parked | Status::Failed) {
            return self.refuse_task(id, Refusal::WrongState, format!("the task is {}", status.name()));
        }
        self.check_deadline_for_retry(id)?;
        if let Some(original) = TaskId::from_slice(&self.task(id)?.clone_of).ok().filter(|_| self.state.keeps_constraints()) {
            let detail = format!("the task is a speculative copy of the task {original}. Retry that task instead");
            return self.refuse_task(id, Refusal::WrongState, detail);
        }
        // A parked task already counts toward the tenant's limits, so check only the additional bytes of its new data. An ended
        // task is checked in full when it is reopened.
        let row = self.task(id)?;
        let more_bytes = command.payload.as_ref().map_or(0, |new| (new.len() as u64).saturating_sub(row.payload_bytes));
        if status == Status::Parked && more_bytes > 0 {
            let tenant = row.tenant.clone();
            self.check_room(&tenant, 0, more_bytes)?;
        }
        self.change_terms(id, command)?;
        if let Some(graph) = graph {
            self.check_turn_for_retry(graph)?;
            self.rejoin_parent(graph)?;
            self.reopen_ended(graph)?;
            let tenant = self.task(graph)?.tenant.clone();
            self.check_room(&tenant, 0, 0)?;
            let reopened =
                self.tasks.iter().map(|(_, edit)| edit).filter(|edit| edit.was_ended() && !status_of(&edit.row).ended());
            let bytes = reopened.map(|edit| crate::tasks::task::step_bytes(&edit.row) + edit.row.checkpoint_bytes).sum();
            self.state.check_tenant_steps(&tenant, bytes)?;
            self.cascade()?;
            return self.answer(id);
        }
        if status == Status::Failed {
            self.reopen_v10(id)?;
        }
        self.discard_stale_checkpoint(id)?;
        self.prepare_steps_for_retry(id)?;
        self.reset_attempts(id)?;
        let row = self.task(id)?;
        (row.open_dependencies, row.finished_epoch, row.progress_bp) = (0, 0, 0);
        row.finished_by.clear();
        self.record_event(id, EventKind::TaskRetried, "")?;
        self.make_ready(id, "retried")?;
        self.answer(id)
    }

    /// Rejects the retry of a task that would fail again at once, and would lose its original error.
    pub(super) fn check_deadline_for_retry(&mut self, id: TaskId) -> ApplyResult {
        let (row, state) = self.task_and_state(id)?;
        if !state.keeps_constraints() || !(1..=state.leader_wall_us).contains(&row.deadline_wall_us) {
            return Ok(());
        }
        let detail =
            format!("the deadline of the task {id} has passed. Submit it again with a later deadline, or fork it from a step");
        self.refuse_task(id, Refusal::WrongState, detail)
    }

    /// Clears a task's error and its counts of failed and lost attempts, and restarts its total timeout.
    pub(super) fn reset_attempts(&mut self, id: TaskId) -> ApplyResult {
        self.reopen_bidding(id)?;
        let cluster_us = self.state.cluster_us;
        let row = self.task(id)?;
        row.lost_agents.clear();
        row.stale_reruns = 0;
        row.dialogue.iter_mut().for_each(|dialogue| dialogue.times_outdated = 0);
        row.plan_refusals.iter_mut().for_each(|refusals| refusals.count = 0);
        (row.failures, row.losses, row.confirm_start, row.suspect) = (0, 0, false, false);
        (row.error, row.completed_wall_us, row.created_cluster_us) = (None, 0, cluster_us);
        Ok(())
    }

    /// Returns the outermost graph that must be reopened to retry this task. That is the task itself or an ancestor, and it ended
    /// without completing. Returns `None` if there is no such graph.
    fn ended_graph_of(&mut self, id: TaskId) -> ApplyResult<Option<TaskId>> {
        let is_unfinished = |row: &TaskRow| status_of(row).ended() && status_of(row) != Status::Completed;
        let mut row = self.task(id)?.clone();
        if !self.state.knows_steps() || !is_unfinished(&row) {
            return Ok(None);
        }
        let mut graph = is_graph(&row).then_some(id);
        while let Some(parent) = parent_of(&row) {
            match self.find_task(parent)?.map(|edit| &edit.row) {
                Some(above) if is_unfinished(above) && is_graph(above) && above.joins(&row) => row = above.clone(),
                _ => break,
            }
            graph = Some(parent);
        }
        Ok(graph)
    }

    /// Applies the new task data and budget limits of a retry request.
    fn change_terms(&mut self, id: TaskId, command: &Retry) -> ApplyResult {
        if let Some(payload) = &command.payload {
            let revision = self.state.revision;
            let row = self.task(id)?;
            if is_graph(row) {
                return refuse(
                    Refusal::Invalid,
                    "/task_data",
                    "a graph does not run itself: retry the task that is to get the data",
                );
            }
            // A task's row is written only if its revision changes, so update the revision here. The rest of the retry may not
            // touch this task, for example if an ancestor restarts from the beginning and discards it.
            (row.payload_bytes, row.revision) = (payload.len() as u64, revision);
            let (row, state) = self.task_and_state(id)?;
            if state.knows_journal() && state.payload_of(id, row)?.as_ref() != Some(payload) {
                self.note_new_data(id, id)?;
                self.note_data(id, payload)?;
            }
            let (row, state) = self.task_and_state(id)?;
            let is_small = state.is_small_value(payload);
            row.payload = if is_small { payload.clone() } else { Vec::new() };
            state.replace(Cf::Value, key::value(id, ValueKind::Payload, 0), (!is_small).then(|| payload.clone()))?;
        }
        if command.limits.is_empty() {
            return Ok(());
        }
        let (row, state) = self.task_and_state(id)?;
        let Some(budget) = state.budget_to_change(row, &command.limits)? else {
            return refuse(Refusal::Invalid, "/budget", "the task has no budget");
        };
        state.change_limits(&row.tenant, &budget, "/budget", &command.limits, |_, limit| limit).map(drop)
    }

    /// Records that a retry or fork has replaced the task's data, from which its steps, answers and checkpoint have followed.
    pub(crate) fn note_new_data(&mut self, id: TaskId, original: TaskId) -> ApplyResult {
        if let Some(steps) = &mut self.task(id)?.steps {
            steps.data_version = steps.data_version.wrapping_add(1);
        }
        self.note_change_since(id, original, DATA_CHANGED)?;
        self.discard_outdated_checkpoint(id)?;
        let row = self.task(id)?;
        if row.has_checkpoint || row.steps.as_ref().is_some_and(|steps| steps.count > 0) {
            self.disqualify(id, Disqualification::ChangedInputs)?;
        } else {
            self.disqualify_ancestors(id, Disqualification::ChangedInputs)?;
        }
        if self.task(id)?.has_checkpoint && self.state.discards_outdated_checkpoints() {
            let message = "The task has new data, but continues from its checkpoint, because forget_steps has deleted its \
                           earlier steps. Submit it anew if the checkpoint depends on the old data.";
            self.warn(id, "checkpoint_kept", message)?;
        }
        Ok(())
    }

    /// Makes the parent of a reopened task wait for it again. Rejects the retry if the parent can no longer do so.
    pub(super) fn rejoin_parent(&mut self, id: TaskId) -> ApplyResult {
        let row: TaskRow = self.task(id)?.clone();
        let Some(parent) = parent_of(&row) else { return Ok(()) };
        if row.call.is_some() {
            return self.refuse_task(id, Refusal::WrongState, format!("its parent {parent} awaited it: retry that"));
        }
        if self.state.knows_steps() && self.find_task(parent)?.is_none() {
            let detail = format!("retention has forgotten its graph {parent}: submit it again");
            return self.refuse_task(id, Refusal::PartForgotten, detail);
        }
        if !self.machine.tasks.contains_key(&parent) {
            return self.refuse_task(id, Refusal::WrongState, format!("its parent {parent} has ended"));
        }
        if self.state.knows_steps() && self.task(parent)?.is_being_cancelled() {
            return self.refuse_task(id, Refusal::WrongState, format!("its parent {parent} is being cancelled"));
        }
        let revision = self.state.revision;
        let parent_row = self.task(parent)?;
        if !parent_row.joins(&row) {
            return self.refuse_task(id, Refusal::WrongState, format!("its parent {parent} has begun anew without it"));
        }
        count_child(parent_row, status_of(&row), Part::of(&row), -1);
        parent_row.revision = revision;
        Ok(())
    }

    /// Checks that a failed task may become live again, and makes its parent wait for it again. From machine version 11 on,
    /// [`ApplyContext::reopen_ended`] does this.
    fn reopen_v10(&mut self, id: TaskId) -> ApplyResult {
        let row: TaskRow = self.task(id)?.clone();
        self.check_room(&row.tenant, 1, row.payload_bytes)?;
        if row.join.is_some() {
            return self.refuse_task(id, Refusal::WrongState, "a graph that has ended is not opened again: submit it again");
        }
        self.rejoin_parent(id)?;
        match self.weigh_stored_dependencies(&row)? {
            None => Ok(()),
            Some((dependency, status)) => {
                let detail = format!("its dependency {dependency} is {}: retry that first", status.name());
                self.refuse_task(id, Refusal::WrongState, detail)
            }
        }
    }

    /// Returns the first dependency that prevents the task from running, ignoring those that retention has deleted.
    fn weigh_stored_dependencies(&mut self, row: &TaskRow) -> ApplyResult<Option<(TaskId, Status)>> {
        for dependency in dependencies_of(row) {
            let Some(edit) = self.find_task(dependency)? else { continue };
            let status = status_of(&edit.row);
            if verdict(status, dependency_failure_of(row)) != Verdict::Done {
                return Ok(Some((dependency, status)));
            }
        }
        Ok(None)
    }
}
