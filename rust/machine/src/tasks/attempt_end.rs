//! How an attempt ends: it fails, is taken back, loses its lease, or is killed; and what becomes of its task.
//!
//! What always holds: whatever ends an attempt goes through [`ApplyContext::end_attempt`] once, so that its agent's capacity is
//! free once.

use std::sync::Arc;

use codec::command::Fail;
use codec::row::{DrainState, EventKind, Status, TaskError};
use codec::{Outcome, TaskId};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::Signal;
use crate::admission::budget::waive_cost;
use crate::admission::start_limits::concurrency_of;
use crate::agents::agent::free_capacity;
use crate::agents::negotiation::AttemptResult;
use crate::core::apply_context::{ApplyContext, Step, broken};
use crate::core::limits;
use crate::tasks::attempts::{AttemptRef, cut, task_outcome};
use crate::tasks::task::{backoff_ms, default_retry, needs_of, status_of};

impl ApplyContext<'_> {
    /// A failure reported by the agent. From `cancelling` it is how the agent says that it stopped.
    pub(crate) fn fail(&mut self, command: &Fail) -> Step<Outcome> {
        let claim = AttemptRef { task_id: &command.task_id, epoch: command.epoch, agent_id: &command.agent_id };
        let (_, row) = self.named_task(&command.task_id)?;
        let same = row.finished_by == command.agent_id && row.finished_epoch == command.epoch;
        if same && status_of(row) != Status::Completed {
            return Ok(Outcome { replayed: true, ..task_outcome(row) });
        }
        let id = self.check_attempt(claim, &[Status::Assigned, Status::Running, Status::Cancelling])?;
        self.mark_started(id)?;
        let row = self.task(id)?;
        row.cost.clone_from(&command.cost);
        row.finished_by.clone_from(&command.agent_id);
        row.finished_epoch = command.epoch;
        if status_of(row) != Status::Cancelling && self.requeue_rate_limited(id, command)? {
            self.cascade()?;
            return self.answer(id);
        }
        self.count_result(&command.agent_id, false);
        let row = self.task(id)?;
        let error = TaskError {
            code: cut(&command.code, limits::NAME_BYTES_MAX),
            message: cut(&command.message, limits::MESSAGE_BYTES_MAX),
            retryable: command.retryable,
        };
        if status_of(row) == Status::Cancelling {
            row.error = Some(error.into());
            self.end_attempt(id, Some(false), None, false)?;
            self.end_task(id, Status::Cancelled, EventKind::TaskCancelled, "agent_stopped")?;
        } else {
            self.fail_attempt(id, error, command.retry_after_ms, false)?;
        }
        self.cascade()?;
        self.answer(id)
    }

    /// The provider took no more: its quota is closed, and the task looks for another at once. It counts as no failure. False
    /// when the report says something else.
    fn requeue_rate_limited(&mut self, id: TaskId, report: &Fail) -> Step<bool> {
        let (row, state) = self.task_and_state(id)?;
        if !state.close_rate_limited(row, report) {
            return Ok(false);
        }
        waive_cost(row);
        self.end_attempt(id, None, None, false)?;
        self.task(id)?.epoch += 1;
        self.record_event(id, EventKind::TaskRevoked, "rate_limited")?;
        self.make_ready(id, "rate_limited")?;
        Ok(true)
    }

    /// An attempt failed or timed out: again after a backoff, or the end.
    pub(crate) fn fail_attempt(&mut self, id: TaskId, error: TaskError, retry_after_ms: Option<u64>, tell_agent: bool) -> Step {
        self.end_attempt(id, Some(false), None, tell_agent)?;
        let (revision, cluster_us, seed) = (self.state.revision, self.state.cluster_us, self.seed);
        let row = self.task(id)?;
        row.epoch += 1;
        row.failures += 1;
        row.retry_count += 1;
        let policy = row.retry.clone().unwrap_or_else(default_retry);
        let again = error.retryable && !policy.non_retryable.contains(&error.code) && row.failures < policy.max_attempts;
        let code = error.code.clone();
        row.error = Some(error.into());
        if !again {
            return self.end_task(id, Status::Failed, EventKind::TaskFailed, &code);
        }
        let delay_us = match retry_after_ms {
            Some(ms) => ms.min(limits::BACKOFF_MS_MAX).saturating_mul(1_000),
            None => {
                // Up to a quarter more, so that tasks that failed together do not come back together.
                let base = backoff_ms(&policy, row.failures).saturating_mul(1_000);
                let dice = xxh3_64_with_seed(&id.0, seed ^ revision.rotate_left(32));
                base + dice % (base / 4 + 1)
            }
        };
        row.delayed_until_cluster_us = cluster_us.saturating_add(delay_us).max(1);
        self.transition(id, Status::Delayed, EventKind::TaskDelayed, &code)
    }

    /// Frees what the holder gave to the task. The caller moves the task on.
    pub(crate) fn end_attempt(&mut self, id: TaskId, success: Option<bool>, quality_bp: Option<u32>, tell_agent: bool) -> Step {
        let cluster_us = self.state.cluster_us;
        let status = status_of(self.task(id)?);
        if !status.held() {
            return Ok(());
        }
        if success.is_some() {
            self.forget_losses(id)?;
        }
        self.settle_open_steps(id)?;
        let row = self.task(id)?;
        let agent_id: Arc<str> = std::mem::take(&mut row.assigned_agent_id).into();
        let started = row.started_cluster_us;
        let run_us = if started > 0 { cluster_us.saturating_sub(started) } else { 0 };
        let (shares, suspect) = (row.sharing.is_some(), row.suspect);
        let freed = Signal::Freed {
            task: id,
            agent: agent_id.clone(),
            started: started > 0,
            run_us,
            success,
            task_type: row.task_type.clone(),
            size_hint: row.size_hint,
            quality_bp,
        };
        let clone = TaskId::from_slice(&std::mem::take(&mut row.clone_id));
        row.assigned_agent_epoch = 0;
        row.assigned_cluster_us = 0;
        row.grace_until_cluster_us = 0;
        let concurrency = concurrency_of(row);
        self.running.end(concurrency);
        if suspect {
            self.reopen_agent(&agent_id, id);
        }
        let resources = self.agent_row(&agent_id);
        let (row, agent) = self.task_and_agent(id, &agent_id)?;
        if !free_capacity(&resources.resources, &mut agent.used, needs_of(row)) {
            return broken(format!("agent {agent_id}: capacity of task {id} freed twice"));
        }
        if mutant::active("capacity-freed-twice") {
            free_capacity(&resources.resources, &mut agent.used, needs_of(row));
        }
        agent.added.retain(|task| *task != id);
        agent.removed.push(id);
        if agent.ahead.is_some() {
            *self.prefetch_due.entry(agent_id.clone()).or_default() |= tell_agent;
        }
        self.state.signals.push(freed);
        if tell_agent {
            self.state.signals.push(Signal::Command { task: Some(id), agent: agent_id.clone() });
        }
        if self.state.node_drain(&resources.node_id) == DrainState::Draining {
            self.idle_nodes.insert(resources.node_id.clone());
        }
        self.state.free_locks(id);
        self.free_agent_for_awards(&agent_id);
        if shares {
            self.end_award(id, &AttemptResult { agent: agent_id, begun: started > 0, run_us, success })?;
        }
        if let Ok(clone) = clone {
            self.cancel_now(clone, "original_ended")?;
        }
        // Children of a task that is being cancelled were asked to stop as it was.
        if success == Some(true) || status == Status::Cancelling { Ok(()) } else { self.drop_children(id) }
    }

    /// Whether a task that is taken from its agent has another attempt. One that was being cancelled, or is a clone, ends here.
    pub(super) fn may_requeue(&mut self, id: TaskId, reason: &str) -> Step<bool> {
        let row = self.task(id)?;
        let status = status_of(row);
        // Its parent, or what it is the clone of, may have been taken back by the same command.
        if !status.held() {
            return Ok(false);
        }
        if status == Status::Cancelling || !row.clone_of.is_empty() {
            self.cancel_now(id, reason)?;
            return Ok(false);
        }
        Ok(true)
    }

    /// A held task goes back to the queue under a new epoch. It counts as no failure.
    pub(crate) fn revoke_attempt(&mut self, id: TaskId, reason: &str) -> Step {
        if !self.may_requeue(id, reason)? {
            return Ok(());
        }
        self.end_attempt(id, None, None, true)?;
        self.task(id)?.epoch += 1;
        self.record_event(id, EventKind::TaskRevoked, reason)?;
        self.make_ready(id, reason)
    }

    /// The holder's lease is gone. On the third distinct agent the task is parked as poison. From version 5 on,
    /// [`ApplyContext::lose_attempts`] does this.
    pub(crate) fn lose_attempt_v4(&mut self, id: TaskId, reason: &str) -> Step {
        if !self.may_requeue(id, reason)? {
            return Ok(());
        }
        let row = self.task(id)?;
        let agent = row.assigned_agent_id.clone();
        self.end_attempt(id, None, None, false)?;
        let row = self.task(id)?;
        row.epoch += 1;
        row.retry_count += 1;
        if !row.lost_agents.contains(&agent) {
            row.lost_agents.push(agent);
        }
        let poison = row.lost_agents.len() >= limits::LOST_AGENTS_MAX;
        self.record_event(id, EventKind::TaskRevoked, reason)?;
        if poison {
            self.clear_start(id)?;
            return self.transition(id, Status::Parked, EventKind::TaskParked, "poison");
        }
        self.state.signals.push(Signal::Lost { task: id });
        self.make_ready(id, reason)
    }

    /// Cancels a task and its children at once, without asking the agent first.
    pub(crate) fn cancel_now(&mut self, id: TaskId, reason: &str) -> Step {
        self.end_attempt(id, None, None, true)?;
        self.task(id)?.epoch += 1;
        self.end_task(id, Status::Cancelled, EventKind::TaskCancelled, reason)?;
        self.cancel_children_now(id, reason)
    }

    pub(super) fn clear_start(&mut self, id: TaskId) -> Step {
        let row = self.task(id)?;
        row.started_wall_us = 0;
        row.started_cluster_us = 0;
        row.delayed_until_cluster_us = 0;
        Ok(())
    }

    /// Into the queue: the task waits for an agent from now.
    pub(crate) fn make_ready(&mut self, id: TaskId, reason: &str) -> Step {
        self.clear_start(id)?;
        self.task(id)?.ready_cluster_us = self.state.cluster_us;
        self.transition(id, Status::Ready, EventKind::TaskReady, reason)
    }

    /// Ends a task; [`ApplyContext::cascade`] then notifies its dependents.
    pub(crate) fn end_task(&mut self, id: TaskId, status: Status, kind: EventKind, reason: &str) -> Step {
        self.forget_clone(id)?;
        let wall_us = self.state.wall_us.max(1);
        let row = self.task(id)?;
        row.completed_wall_us = wall_us;
        row.delayed_until_cluster_us = 0;
        self.transition(id, status, kind, reason)?;
        self.graph.ended.push_back(id);
        Ok(())
    }

    pub(super) fn count_result(&mut self, agent_id: &str, success: bool) {
        let Some((id, _)) = self.machine.agents.get_key_value(agent_id) else { return };
        let (id, revision) = (id.clone(), self.state.revision);
        let agent = self.agent_or_new(&id);
        agent.row_changed = true;
        let row = Arc::make_mut(&mut agent.row);
        row.revision = revision;
        if success {
            row.completed += 1;
        } else {
            row.failed += 1;
        }
    }
}
