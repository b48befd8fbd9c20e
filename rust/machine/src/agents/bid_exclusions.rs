//! Makes the scheduler respect the outcome of a negotiation, by adding agents to the task's excluded agents.
//!
//! Agents that declined stay excluded until an operator retries or reschedules the task, which starts new bidding. If an awarded
//! task has to go through the queue, the losers are excluded too, until it is assigned or its award expires.

use codec::TaskId;
use codec::row::{AdmissionBacklogRow, NegotiationRow, Status};

use crate::Signal;
use crate::core::apply_context::{ApplyContext, ApplyResult};
use crate::core::limits::EXCLUDED_AGENTS_MAX;
use crate::tasks::task::status_of;

/// Prefix of the names of the timers that end an award. They are stored as an `AdmissionBacklogRow`.
const TIMER: &[u8] = &[0, 0xfc];
/// The timer of a cancelled task remains until it is due, so its duration needs a limit.
const AWARD_US_MAX: u64 = 3_600_000_000;

pub(crate) fn task_of_timer(name: &[u8]) -> Option<TaskId> {
    TaskId::from_slice(name.strip_prefix(TIMER)?).ok()
}

/// Adds agents to `excluded`, and records in `added` those that were not in it yet.
fn exclude<'a>(excluded: &mut Vec<String>, added: &mut Vec<String>, agents: impl Iterator<Item = &'a String>) {
    for agent in agents {
        if excluded.len() < EXCLUDED_AGENTS_MAX && !excluded.contains(agent) {
            excluded.push(agent.clone());
            added.push(agent.clone());
        }
    }
}

impl ApplyContext<'_> {
    pub(super) fn exclude_decliners(&mut self, id: TaskId, row: &NegotiationRow) -> ApplyResult {
        let (task, state) = self.task_and_state(id)?;
        let refusals =
            row.bids.iter().filter(|bid| state.keeps_constraints() && bid.round == row.round && !bid.refusal.is_empty());
        exclude(&mut task.excluded_agents, &mut task.declined_by, refusals.map(|bid| &bid.agent_id));
        Ok(())
    }

    pub(super) fn exclude_losers(&mut self, id: TaskId, row: &NegotiationRow, winner: &str) -> ApplyResult {
        let (task, state) = self.task_and_state(id)?;
        exclude(&mut task.excluded_agents, &mut task.outbid, row.called.iter().filter(|agent| *agent != winner));
        if !task.outbid.is_empty() {
            let since_cluster_us = row.until_cluster_us.min(state.cluster_us + AWARD_US_MAX);
            state.upsert([TIMER, &id.0].concat(), AdmissionBacklogRow { since_cluster_us });
        }
        Ok(())
    }

    pub(crate) fn readmit_losers(&mut self, id: TaskId) -> ApplyResult {
        let (task, state) = self.task_and_state(id)?;
        let outbid = std::mem::take(&mut task.outbid);
        if !outbid.is_empty() {
            task.excluded_agents.retain(|agent| !outbid.contains(agent));
            task.revision = state.revision;
            state.delete::<AdmissionBacklogRow>([TIMER, &id.0].concat());
        }
        Ok(())
    }

    pub(crate) fn expire_award(&mut self, id: TaskId) -> ApplyResult {
        if self.is_live(id) {
            self.readmit_losers(id)?;
            if status_of(self.task(id)?) == Status::Ready {
                self.state.signals.push(Signal::Ready { task: id });
            }
        }
        Ok(())
    }

    /// Ends the exclusions of a task that no agent holds. If it had any, it is put out to bid again when it is next queued.
    pub(crate) fn reopen_bidding(&mut self, id: TaskId) -> ApplyResult {
        let task = self.task(id)?;
        if status_of(task).held() || (task.declined_by.is_empty() && task.outbid.is_empty()) {
            return Ok(());
        }
        let declined_by = std::mem::take(&mut task.declined_by);
        task.excluded_agents.retain(|agent| !declined_by.contains(agent));
        task.negotiated = false;
        self.readmit_losers(id)?;
        self.revoke_admission(id).map(drop)
    }
}
