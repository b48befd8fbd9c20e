//! Handles lost attempts, which occur when an agent disappears without reporting on its tasks.
//!
//! Invariants, from machine version 5 on:
//! * Every lost attempt that had started is counted, regardless of the agent and of how the loss was detected. An attempt whose
//!   start was never reported is not counted, but the next agent must then commit its start before calling the function. A task
//!   that crashes its process immediately therefore escapes the count at most once.
//! * The count is reset by a saved checkpoint, a recorded step, or a failure that the agent reports.
//! * A loss parks a task only if no other attempt was lost with it. The task therefore runs alone before the loss that could park
//!   it (see [`crate::tasks::isolation`]), so other tasks on the agent are not blamed for the crash. A limit three times as high
//!   applies regardless, because tasks that are harmless alone may crash an agent together.

use std::sync::Arc;

use codec::TaskId;
use codec::row::{EventKind, Status, TaskRow};

use crate::Signal;
use crate::core::apply_context::{ApplyContext, ApplyResult};
use crate::core::limits::{LOSSES_IN_A_ROW_MAX, LOSSES_TOGETHER_MAX};
use crate::tasks::task::max_attempts_of;

/// Returns how many times in a row a task's agent may be lost before the task is parked, provided that the task ran alone the
/// last time. The minimum is 2, because a single loss may be an ordinary machine failure.
fn losses_max(row: &TaskRow) -> u32 {
    max_attempts_of(row).clamp(2, LOSSES_IN_A_ROW_MAX)
}

/// Returns whether the task's function is assumed to have started in an attempt that was lost. Normally this requires a start
/// report from the agent. `confirms` is false for older agents, which can start the function before that report is stored. With
/// such an agent, the function is also assumed to have started if the previous attempt was lost too.
fn began(row: &TaskRow, confirms: bool) -> bool {
    row.started_cluster_us > 0 || (row.confirm_start && !confirms)
}

impl ApplyContext<'_> {
    /// Handles the attempts of an agent whose lease expired or whose process was replaced. Returns true if one of its running
    /// tasks had been lost before, which suggests that the task is at fault and not the agent.
    pub(crate) fn lose_attempts(&mut self, agent: &Arc<str>, reason: &str) -> ApplyResult<bool> {
        let confirms = !self.agents.row(agent).process.is_empty();
        let (mut begun, mut blamed) = (Vec::new(), false);
        for id in self.agents.held_by(agent) {
            let row = self.task(id)?;
            if began(row, confirms) {
                blamed |= row.losses > 0;
                begun.push(id);
            } else {
                self.revoke_unstarted(id, reason)?;
            }
        }
        let alone = begun.len() == 1 || mutant::active("neighbours-blamed");
        for id in begun {
            self.lose_attempt(id, reason, alone)?;
        }
        Ok(blamed)
    }

    /// Requeues a task whose attempt was never reported as started, and requires the next attempt to confirm its start.
    pub(crate) fn revoke_unstarted(&mut self, id: TaskId, reason: &str) -> ApplyResult {
        if self.bounds_attempts() {
            self.task(id)?.confirm_start = true;
        }
        self.revoke_attempt(id, reason)
    }

    fn lose_attempt(&mut self, id: TaskId, reason: &str, alone: bool) -> ApplyResult {
        if !self.may_requeue(id, reason)? {
            return Ok(());
        }
        let row = self.task(id)?;
        let agent = row.assigned_agent_id.clone();
        self.end_attempt(id, None, None, false)?;
        let row = self.task(id)?;
        row.epoch += 1;
        row.retry_count += 1;
        row.losses += u32::from(!mutant::active("lost-attempt-uncounted"));
        row.confirm_start = true;
        if !row.lost_agents.contains(&agent) {
            row.lost_agents.push(agent);
        }
        let most = losses_max(row);
        let guilty = row.losses >= if alone { most } else { LOSSES_TOGETHER_MAX };
        row.suspect = !guilty && row.losses + 1 >= most && !mutant::active("neighbours-blamed");
        self.record_event(id, EventKind::TaskRevoked, reason)?;
        if guilty {
            self.forgive_agents(id)?;
            self.clear_start(id)?;
            return self.transition(id, Status::Parked, EventKind::TaskParked, "agents_lost");
        }
        self.state.signals.push(Signal::Lost { task: id });
        self.measure(id, crate::Measure::Retried)?;
        self.make_ready(id, reason)
    }

    /// Resets a task's count of lost attempts, because the attempt has made progress or its agent has reported an outcome.
    pub(crate) fn forget_losses(&mut self, id: TaskId) -> ApplyResult {
        let row = self.task(id)?;
        if row.losses == 0 && !row.confirm_start {
            return Ok(());
        }
        (row.losses, row.confirm_start) = (0, false);
        row.lost_agents.clear();
        self.end_isolation(id)
    }

    /// Records a progress report's sequence number, and returns false if a newer report was already applied. Reports without a
    /// sequence number are assumed to arrive in order.
    pub(super) fn is_newer(&mut self, id: TaskId, sequence: u64) -> ApplyResult<bool> {
        let row = self.task(id)?;
        let newer = sequence == 0 || sequence > row.progress_sequence || mutant::active("late-progress-counts");
        row.progress_sequence = row.progress_sequence.max(sequence);
        Ok(newer)
    }

    /// Lifts the cordons on the agents that were lost while running this task, so that they receive work again. This applies only
    /// if several agents were lost, which shows that the task was the cause.
    fn forgive_agents(&mut self, id: TaskId) -> ApplyResult {
        let agents = self.task(id)?.lost_agents.clone();
        if agents.len() < 2 {
            return Ok(());
        }
        for agent in agents {
            self.agents.end_cordon(&mut self.state, &agent);
        }
        Ok(())
    }
}
