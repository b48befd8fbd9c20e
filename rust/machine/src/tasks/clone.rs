//! Clones: a second attempt at a task whose first one drags on, as a task of its own on another agent.
//!
//! What always holds: only a running task that is idempotent has a clone, and one at most; the clone lives no longer than the
//! attempt that it doubles; whichever completes first ends the other. A clone never waits in the queue by itself: where another
//! task would go back to it, the clone is cancelled.

use codec::TaskId;
use codec::command::{Assignment, Complete, RetryPolicy, StartRules};
use codec::row::{Cf, EventKind, Status, TaskRow, ValueKind, key};
use xxhash_rust::xxh3::xxh3_128_with_seed;

use crate::core::apply_context::{ApplyContext, Step, TaskEdit};
use crate::tasks::task::{default_retry, status_of};

/// The id of an attempt's clone: the time of the task's id, so that it sorts beside it, and bits that follow from both.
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
        status: Status::Ready as i32,
        ..TaskRow::default()
    }
}

impl ApplyContext<'_> {
    /// Gives an agent a clone of a running task; false when the item is stale.
    pub(super) fn assign_clone(&mut self, item: &Assignment) -> Step<bool> {
        let Ok(id) = TaskId::from_slice(&item.task_id) else { return Ok(false) };
        if !self.machine.tasks.contains_key(&id) {
            return Ok(false);
        }
        let row = self.task(id)?;
        let runs = status_of(row) == Status::Running && row.epoch == item.epoch && row.assigned_agent_id != item.agent_id;
        let alone = row.idempotent && row.clone_id.is_empty() && row.clone_of.is_empty() && row.join.is_none() && !row.plans;
        // A second attempt at once would spend more than was reserved.
        let alone = alone && row.reservation.is_none() && row.quota.is_empty() && row.steps.is_none();
        let (clone, mut new) = (clone_id(id, row.epoch), clone_row(row, id));
        if !runs || !alone || self.find_task(clone)?.is_some() {
            return Ok(false);
        }
        (new.created_wall_us, new.created_cluster_us, new.ready_cluster_us) =
            (self.state.wall_us, self.state.cluster_us, self.state.cluster_us);
        (new.revision, new.submit_revision) = (self.state.revision, self.state.revision);
        self.tasks.insert(clone, Box::new(TaskEdit { before: None, row: new, forgotten: false }));
        let Some(place) = self.reserve_agent(clone, item)? else {
            self.tasks.remove(&clone);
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

    /// The task that a clone doubles, while it is its clone.
    pub(super) fn original_of(&mut self, clone: TaskId) -> Step<Option<TaskId>> {
        let Ok(id) = TaskId::from_slice(&self.task(clone)?.clone_of) else { return Ok(None) };
        if !self.machine.tasks.contains_key(&id) {
            return Ok(None);
        }
        Ok((self.task(id)?.clone_id == clone.0).then_some(id))
    }

    /// A clone ended without a result: its task goes on alone.
    pub(super) fn forget_clone(&mut self, clone: TaskId) -> Step {
        if let Some(id) = self.original_of(clone)? {
            let revision = self.state.revision;
            let row = self.task(id)?;
            row.clone_id.clear();
            row.revision = revision;
        }
        Ok(())
    }

    /// A clone completed first: its result is the task's, and the attempt that it doubled is taken back.
    pub(super) fn complete_original(&mut self, id: TaskId, command: &Complete) -> Step {
        self.task(id)?.clone_id.clear();
        self.end_attempt(id, None, None, true)?;
        let row = self.task(id)?;
        row.epoch += 1;
        row.assigned_agent_id.clone_from(&command.agent_id);
        row.result_bytes = command.result.len() as u64;
        row.cost.clone_from(&command.cost);
        row.progress_bp = 10_000;
        row.error = None;
        if !command.result.is_empty() {
            self.state.write(Cf::Value, key::value(id, ValueKind::Result, 0), Some(command.result.clone()), None);
        }
        self.end_task(id, Status::Completed, EventKind::TaskCompleted, "clone")
    }
}
