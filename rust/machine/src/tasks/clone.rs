//! Clones, which are speculative second attempts at a slow task. A clone runs as a separate task on another agent.
//!
//! Only a running, idempotent task can have a clone, and it has at most one. The clone never outlives the original attempt, and
//! whichever completes first ends the other. A clone never waits in the queue: it is cancelled whenever an ordinary task would be
//! requeued.

use codec::TaskId;
use codec::command::{Assignment, Complete, RetryPolicy, StartRules};
use codec::row::{EventKind, Status, TaskRow};
use xxhash_rust::xxh3::xxh3_128_with_seed;

use crate::core::apply_context::{ApplyContext, ApplyResult};
use crate::tasks::task::{default_retry, status_of};

/// Returns the task id for a speculative copy (clone) of an attempt. The id starts with the same timestamp as the original task's
/// id, so that the two sort together. The rest is a hash of the original id and the attempt's epoch.
fn clone_id(task: TaskId, epoch: u32) -> TaskId {
    let mut id = xxh3_128_with_seed(&task.0, epoch.into()).to_be_bytes();
    id[..6].copy_from_slice(&task.0[..6]);
    (id[6], id[8]) = (id[6] & 0x0f | 0x70, id[8] & 0x3f | 0x80);
    TaskId(id)
}

fn clone_row(task: &TaskRow, id: TaskId) -> TaskRow {
    let concurrency = task.start.as_ref().and_then(|rules| rules.concurrency.clone());
    TaskRow {
        tenant: task.tenant.clone(),
        task_type: task.task_type.clone(),
        dependencies: task.dependencies.clone(),
        priority: task.priority,
        requirements: task.requirements.clone(),
        run_ms: task.run_ms,
        retry: Some(RetryPolicy { max_attempts: 1, ..default_retry() }),
        size_hint: task.size_hint,
        excluded_agents: task.excluded_agents.clone(),
        has_checkpoint: task.has_checkpoint,
        start: concurrency.map(|concurrency| StartRules { concurrency: Some(concurrency), ..StartRules::default() }.into()),
        clone_of: id.to_vec(),
        run: task.run.clone(),
        due_wall_us: task.due_wall_us,
        reuse: task.reuse.as_ref().map(|_| Box::default()),
        checkpoint_reads: task.checkpoint_reads.clone(),
        status: Status::Ready as i32,
        ..TaskRow::default()
    }
}

impl ApplyContext<'_> {
    /// Starts a speculative copy (clone) of a running task on another agent. Returns false if the assignment is no longer valid.
    pub(super) fn assign_clone(&mut self, item: &Assignment) -> ApplyResult<bool> {
        let Ok(id) = TaskId::from_slice(&item.task_id) else { return Ok(false) };
        if !self.machine.tasks.contains_key(&id) {
            return Ok(false);
        }
        if !self.may_run_twice(id)? {
            return Ok(false);
        }
        let row = self.task(id)?;
        let runs = status_of(row) == Status::Running && row.epoch == item.epoch && row.assigned_agent_id != item.agent_id;
        let alone = row.idempotent && row.clone_id.is_empty() && row.clone_of.is_empty() && row.join.is_none() && !row.plans;
        // Do not run a second copy of a task that uses a budget, a quota or steps. The copy would spend more than the task has
        // reserved.
        let alone = alone && row.reservation.is_none() && row.quota.is_empty() && row.steps.is_none();
        let (clone, mut new) = (clone_id(id, row.epoch), clone_row(row, id));
        if !runs || !alone || self.find_task(clone)?.is_some() {
            return Ok(false);
        }
        (new.created_wall_us, new.created_cluster_us, new.ready_cluster_us) =
            (self.state.wall_us, self.state.cluster_us, self.state.cluster_us);
        (new.revision, new.submit_revision) = (self.state.revision, self.state.revision);
        self.tasks.create(clone, new);
        let Some(place) = self.reserve_agent(clone, item)? else {
            self.tasks.discard(clone);
            return Ok(false);
        };
        let revision = self.state.revision;
        let row = self.task(id)?;
        row.clone_id = clone.to_vec();
        row.revision = revision;
        self.emit_event(clone, EventKind::TaskSubmitted)?;
        self.assign_reserved(place, item)?;
        Ok(true)
    }

    /// Returns whether two attempts of the task may run at once. They may not if that would break the task's claims or the order
    /// of its session, or if they would get different inputs.
    pub(super) fn may_run_twice(&mut self, id: TaskId) -> ApplyResult<bool> {
        let (row, state) = self.task_and_state(id)?;
        Ok(!(state.keeps_constraints() && (row.has_claims() || row.has_old_inputs || row.session().is_some())))
    }

    /// Returns the original task of which `clone` is a speculative copy. Returns `None` if the original has ended or no longer
    /// refers to this copy.
    pub(super) fn original_of(&mut self, clone: TaskId) -> ApplyResult<Option<TaskId>> {
        let Ok(id) = TaskId::from_slice(&self.task(clone)?.clone_of) else { return Ok(None) };
        if !self.machine.tasks.contains_key(&id) {
            return Ok(None);
        }
        Ok((self.task(id)?.clone_id == clone.0).then_some(id))
    }

    /// Unlinks a speculative copy (clone) that ended without a result from its original task, which keeps running.
    pub(super) fn forget_clone(&mut self, clone: TaskId) -> ApplyResult {
        if let Some(id) = self.original_of(clone)? {
            let revision = self.state.revision;
            let row = self.task(id)?;
            row.clone_id.clear();
            row.revision = revision;
        }
        Ok(())
    }

    /// Completes a task with the result of its speculative copy (clone), which finished first, and stops the original attempt.
    pub(super) fn complete_original(&mut self, id: TaskId, command: &Complete) -> ApplyResult {
        self.task(id)?.clone_id.clear();
        self.end_attempt(id, None, None, true)?;
        let (row, state) = self.task_and_state(id)?;
        row.epoch += 1;
        row.assigned_agent_id.clone_from(&command.agent_id);
        row.cost.clone_from(&command.cost);
        row.progress_bp = 10_000;
        row.error = None;
        state.add_result(id, row, &command.result);
        self.end_task(id, Status::Completed, EventKind::TaskCompleted, "clone")
    }
}
