//! Ends attempts that fail, are revoked, lose their lease or are killed, and decides what happens to their tasks.
//!
//! Every attempt ends through exactly one call to [`ApplyContext::end_attempt_for`], so its agent's capacity is released exactly
//! once.

use std::sync::Arc;

use codec::command::Fail;
use codec::row::{DrainState, EventKind, Status, TaskError};
use codec::{Outcome, TaskId};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::admission::budget::waive_cost;
use crate::admission::read_conflicts::refused_key;
use crate::admission::start_limits::concurrency_of;
use crate::agents::agent::free_capacity;
use crate::agents::negotiation::AttemptResult;
use crate::core::apply_context::{ApplyContext, ApplyResult, broken};
use crate::core::limits;
use crate::core::state_context::StateContext;
use crate::steps::rows::end_function;
use crate::tasks::attempts::{AttemptRef, cut, task_outcome};
use crate::tasks::task::{backoff_ms, default_retry, needs_of, status_of};
use crate::{EndCause, Signal};

impl ApplyContext<'_> {
    /// Handles a failure reported by an agent. For a task that is being cancelled, this is how the agent confirms that it
    /// stopped.
    pub(crate) fn fail(&mut self, command: &Fail) -> ApplyResult<Outcome> {
        let claim = AttemptRef { task_id: &command.task_id, epoch: command.epoch, agent_id: &command.agent_id };
        let (_, row) = self.named_task(&command.task_id)?;
        let same = row.finished_by == command.agent_id && row.finished_epoch == command.epoch;
        if same && status_of(row) != Status::Completed {
            return Ok(Outcome { replayed: true, ..task_outcome(row) });
        }
        let id = self.check_attempt(claim, &[Status::Assigned, Status::Running, Status::Cancelling])?;
        self.mark_started(id)?;
        self.measure_cost(id, &command.cost)?;
        let row = self.task(id)?;
        row.cost.clone_from(&command.cost);
        row.finished_by.clone_from(&command.agent_id);
        row.finished_epoch = command.epoch;
        let may_run_again = status_of(row) != Status::Cancelling;
        if refused_key(row).is_some() {
            self.resolve_refused_write(id, &command.agent_id)?;
            self.cascade()?;
            return self.answer(id);
        }
        if may_run_again && (self.requeue_rate_limited(id, command)? || self.resolve_stale_replay(id, command)?) {
            self.cascade()?;
            return self.answer(id);
        }
        self.agents.count_result(&command.agent_id, false);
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
            if command.refuses_plan {
                self.refuse_plan(id, command)?;
            }
        }
        self.cascade()?;
        self.answer(id)
    }

    /// If the failure reports rate limiting, closes the task's quota and requeues the task without counting a failure. Returns
    /// false for any other failure.
    fn requeue_rate_limited(&mut self, id: TaskId, report: &Fail) -> ApplyResult<bool> {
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

    /// Handles an attempt that failed or timed out. The task is retried after a backoff, or fails if it cannot be retried.
    pub(crate) fn fail_attempt(
        &mut self,
        id: TaskId,
        error: TaskError,
        retry_after_ms: Option<u64>,
        tell_agent: bool,
    ) -> ApplyResult {
        let is_ruled_out = self.task(id)?.retry.as_ref().is_some_and(|policy| policy.non_retryable.contains(&error.code));
        let is_retryable = error.retryable && !is_ruled_out;
        let cause = if is_retryable { EndCause::Other } else { EndCause::NotRetryable };
        self.end_attempt_for(cause, id, Some(false), None, tell_agent)?;
        let (row, state) = self.task_and_state(id)?;
        let keeps_backoff = state.keeps_constraints();
        row.epoch += 1;
        row.failures += 1;
        if let Some(steps) = row.steps.as_mut().filter(|_| !state.cleans_up_between_attempts()) {
            steps.may_clean_up = false;
        }
        row.retry_count += 1;
        let policy = row.retry.clone().unwrap_or_else(default_retry);
        let again = is_retryable && row.failures < policy.max_attempts;
        let code = error.code.clone();
        row.error = Some(error.into());
        if !again {
            return self.end_task(id, Status::Failed, EventKind::TaskFailed, &code);
        }
        let delay_us = match retry_after_ms {
            Some(ms) if !keeps_backoff || ms >= backoff_ms(&policy, row.failures) => ms.min(limits::BACKOFF_MS_MAX) * 1_000,
            _ => state.jittered_us(id, backoff_ms(&policy, row.failures)),
        };
        row.delayed_until_cluster_us = state.cluster_us.saturating_add(delay_us).max(1);
        self.measure(id, crate::Measure::Retried)?;
        self.transition(id, Status::Delayed, EventKind::TaskDelayed, &code)
    }

    /// Releases the agent capacity and other resources that an attempt was using. The caller must then change the task's status.
    pub(crate) fn end_attempt(
        &mut self,
        id: TaskId,
        success: Option<bool>,
        quality_bp: Option<u32>,
        tell_agent: bool,
    ) -> ApplyResult {
        self.end_attempt_for(EndCause::Other, id, success, quality_bp, tell_agent)
    }

    /// Ends an attempt whose function waits.
    pub(crate) fn suspend_attempt(&mut self, id: TaskId) -> ApplyResult {
        self.end_attempt_for(EndCause::Suspended, id, None, None, false)
    }

    fn end_attempt_for(
        &mut self,
        cause: EndCause,
        id: TaskId,
        success: Option<bool>,
        quality_bp: Option<u32>,
        tell_agent: bool,
    ) -> ApplyResult {
        let cluster_us = self.state.cluster_us;
        let status = status_of(self.task(id)?);
        if !status.held() {
            return Ok(());
        }
        if success.is_some() {
            self.forget_losses(id)?;
        }
        self.settle_open_steps(id)?;
        let agents = &self.machine.agents;
        let (row, state) = self.task_and_state(id)?;
        let holder = row.assigned_agent_id.as_str();
        let agent_id: Arc<str> = agents.get_key_value(holder).map_or_else(|| holder.into(), |(known, _)| known.clone());
        row.assigned_agent_id.clear();
        let started = row.started_cluster_us;
        let run_us = if started > 0 { cluster_us.saturating_sub(started) } else { 0 };
        let (shares, suspect) = (row.sharing.is_some(), row.suspect);
        let freed = Signal::Freed {
            task: id,
            agent: agent_id.clone(),
            started: started > 0,
            run_us,
            success,
            cause,
            kind: state.kinds.of(row),
            size_hint: row.size_hint,
            quality_bp,
        };
        let clone = TaskId::from_slice(&std::mem::take(&mut row.clone_id));
        row.assigned_agent_epoch = 0;
        row.assigned_cluster_us = 0;
        let devices = std::mem::take(&mut row.devices);
        if let Some(steps) = &mut row.steps {
            steps.open_effects = 0;
            // If the task is cancelled before its retry, its recorded steps may need to be undone. `end_function` clears
            // the flag when the task ends.
            steps.may_clean_up |= steps.has_entries() && state.cleans_up_between_attempts();
        }
        if !row.cancel_requested {
            row.grace_until_cluster_us = 0;
        }
        let concurrency = concurrency_of(row);
        self.admission.running.end(concurrency);
        if suspect {
            self.reopen_agent(&agent_id, id);
        }
        let resources = self.agents.row(&agent_id);
        let (row, agent) = self.task_and_agent(id, &agent_id)?;
        if !free_capacity(&resources.resources, &mut agent.used, needs_of(row)) {
            return broken(format!("agent {agent_id}: capacity of task {id} freed twice"));
        }
        if mutant::active("capacity-freed-twice") {
            free_capacity(&resources.resources, &mut agent.used, needs_of(row));
        }
        agent.release(id);
        if agent.ahead.is_some() {
            self.agents.note_prefetch_due(&agent_id, tell_agent);
        }
        self.state.signals.push(freed);
        if started > 0 {
            self.measure(id, crate::Measure::Ran { us: run_us })?;
        }
        if tell_agent {
            self.begin_stopping(id, &agent_id, devices)?;
            self.state.signals.push(Signal::Command { task: Some(id), agent: agent_id.clone() });
        }
        if self.state.node_drain(&resources.node_id) == DrainState::Draining {
            self.agents.note_idle_node(&resources.node_id);
        }
        self.state.free_locks(id);
        self.free_agent_for_awards(&agent_id);
        if shares {
            self.end_award(id, &AttemptResult { agent: agent_id, begun: started > 0, run_us, success })?;
        }
        if let Ok(clone) = clone {
            self.cancel_now(clone, "original_ended")?;
        }
        // Cancel the children that this attempt added, with two exceptions. If the attempt succeeded, they keep running. If the
        // task is being cancelled, they have already been asked to stop.
        if success == Some(true) || status == Status::Cancelling { Ok(()) } else { self.drop_children(id) }
    }

    /// Returns whether a task that is taken from its agent can be requeued. If the task is being cancelled or is a speculative
    /// copy of another task, it is cancelled now instead.
    pub(super) fn may_requeue(&mut self, id: TaskId, reason: &str) -> ApplyResult<bool> {
        let row = self.task(id)?;
        let status = status_of(row);
        // The task may no longer be running. The same command may already have cancelled it, by revoking its parent or the task
        // of which it is a speculative copy.
        if !status.held() {
            return Ok(false);
        }
        if status == Status::Cancelling || !row.clone_of.is_empty() {
            self.cancel_now(id, reason)?;
            return Ok(false);
        }
        Ok(true)
    }

    /// Takes a task from its agent and requeues it under a new epoch. This does not count as a failure.
    pub(crate) fn revoke_attempt(&mut self, id: TaskId, reason: &str) -> ApplyResult {
        if !self.may_requeue(id, reason)? {
            return Ok(());
        }
        self.end_attempt(id, None, None, true)?;
        self.task(id)?.epoch += 1;
        self.record_event(id, EventKind::TaskRevoked, reason)?;
        self.make_ready(id, reason)
    }

    /// Handles an attempt whose agent was lost, using the rules from before machine version 5. The task is parked once three
    /// distinct agents have been lost with it. Later versions use [`ApplyContext::lose_attempts`].
    pub(crate) fn lose_attempt_v4(&mut self, id: TaskId, reason: &str) -> ApplyResult {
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
        self.measure(id, crate::Measure::Retried)?;
        self.make_ready(id, reason)
    }

    /// Cancels a task and its children immediately, without first asking the agent to stop.
    pub(crate) fn cancel_now(&mut self, id: TaskId, reason: &str) -> ApplyResult {
        self.end_attempt(id, None, None, true)?;
        self.task(id)?.epoch += 1;
        self.end_task(id, Status::Cancelled, EventKind::TaskCancelled, reason)?;
        self.cancel_children_now(id, reason)
    }

    /// Gives a task its final status. [`ApplyContext::cascade`] later updates its dependents and parent.
    pub(crate) fn end_task(&mut self, id: TaskId, status: Status, kind: EventKind, reason: &str) -> ApplyResult {
        self.forget_clone(id)?;
        if status == Status::Completed {
            self.warn_about_unread_signals(id)?;
        }
        let wall_us = self.state.wall_us.max(1);
        let row = self.task(id)?;
        if row.reuse.is_some() && status == Status::Completed && !row.cancel_requested {
            self.offer_result(id)?;
        }
        let row = self.task(id)?;
        end_function(row);
        // A cancelled task may get one more attempt to clean up. If a budget or a conflict fails that attempt, the task must
        // still end as cancelled.
        let (status, kind) = if std::mem::take(&mut row.cancel_requested) {
            row.grace_until_cluster_us = 0;
            (Status::Cancelled, EventKind::TaskCancelled)
        } else {
            (status, kind)
        };
        row.completed_wall_us = wall_us;
        row.delayed_until_cluster_us = 0;
        let run = row.run.clone();
        self.leave_run(run, id);
        self.transition(id, status, kind, reason)?;
        self.end_lost_claims(id, status);
        self.graph.ended.push_back(id);
        Ok(())
    }
}

impl StateContext<'_> {
    /// Adds up to 25% of jitter to a pause, so that tasks that failed together do not retry together.
    pub(crate) fn jittered_us(&self, id: TaskId, pause_ms: u64) -> u64 {
        let base = pause_ms.saturating_mul(1_000);
        let dice = xxh3_64_with_seed(&id.0, self.seed ^ self.revision.rotate_left(32));
        base + dice % (base / 4 + 1)
    }
}
