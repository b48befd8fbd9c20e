//! Lost attempts: an agent ends without a word, and what becomes of the tasks that it ran.
//!
//! What always holds, from machine version 5 on:
//! * an attempt that began and was lost counts, whichever agent it was and however the loss was noticed. One whose agent never
//!   said that it began does not; instead the next agent calls the function only once its start is committed, so a task that ends
//!   its process at once escapes the count at most once;
//! * a saved checkpoint, a recorded step or a failure that the agent reports, begins the count anew;
//! * a task is parked for a loss only if nothing else was lost with the agent. Before the loss that could park it, it therefore
//!   runs alone ([`crate::tasks::isolation`]), so a crash is never held against the neighbours of the task that caused it. A
//!   bound three times as high holds in any case: tasks may bring an agent down together that it can run one by one.

use std::sync::Arc;

use codec::TaskId;
use codec::row::{EventKind, Status, TaskRow};

use crate::Signal;
use crate::core::apply_context::{ApplyContext, Step};
use crate::core::limits::{LOSSES_IN_A_ROW_MAX, LOSSES_TOGETHER_MAX};
use crate::tasks::task::default_retry;

/// Attempts lost in a row, the last of them alone, that park the task. One loss never does: machines die.
fn losses_max(row: &TaskRow) -> u32 {
    let max_attempts = row.retry.as_ref().map_or(default_retry().max_attempts, |retry| retry.max_attempts);
    max_attempts.clamp(2, LOSSES_IN_A_ROW_MAX)
}

/// Whether the function was called, as far as the log can say. Agents that name no process do not wait for `confirm_start`: the
/// second time that one of them falls silent, the attempt is taken to have begun.
fn began(row: &TaskRow, confirms: bool) -> bool {
    row.started_cluster_us > 0 || (row.confirm_start && !confirms)
}

impl ApplyContext<'_> {
    /// The agent's lease is gone, or another process has taken its place. Whether a task that had been lost before was among
    /// those that it ran: then the agent may not be to blame.
    pub(crate) fn lose_attempts(&mut self, agent: &Arc<str>, reason: &str) -> Step<bool> {
        let confirms = !self.agent_row(agent).process.is_empty();
        let (mut begun, mut blamed) = (Vec::new(), false);
        for id in self.held_by(agent) {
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

    /// The attempt was never reported to have begun: the task goes back to the queue, and its next start is confirmed first.
    pub(crate) fn revoke_unstarted(&mut self, id: TaskId, reason: &str) -> Step {
        if self.bounds_attempts() {
            self.task(id)?.confirm_start = true;
        }
        self.revoke_attempt(id, reason)
    }

    fn lose_attempt(&mut self, id: TaskId, reason: &str, alone: bool) -> Step {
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
        self.make_ready(id, reason)
    }

    /// The attempt has got somewhere, or its agent says how it ended: what was lost before counts no more.
    pub(crate) fn forget_losses(&mut self, id: TaskId) -> Step {
        let row = self.task(id)?;
        if row.losses == 0 && !row.confirm_start {
            return Ok(());
        }
        (row.losses, row.confirm_start) = (0, false);
        row.lost_agents.clear();
        self.end_isolation(id)
    }

    /// Takes note of a report's place in its attempt; false if a newer one was applied before. Agents that do not count their
    /// reports are believed to send them in order.
    pub(super) fn is_newer(&mut self, id: TaskId, sequence: u64) -> Step<bool> {
        let row = self.task(id)?;
        let newer = sequence == 0 || sequence > row.progress_sequence || mutant::active("late-progress-counts");
        row.progress_sequence = row.progress_sequence.max(sequence);
        Ok(newer)
    }

    /// A task was lost with several agents one after the other: it was not their fault.
    fn forgive_agents(&mut self, id: TaskId) -> Step {
        let agents = self.task(id)?.lost_agents.clone();
        if agents.len() < 2 {
            return Ok(());
        }
        for agent in agents {
            self.end_cordon(&agent);
        }
        Ok(())
    }
}
