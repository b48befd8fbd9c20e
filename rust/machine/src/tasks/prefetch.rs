//! Tasks fetched ahead: an agent without room has its next task at hand, and begins it the moment an attempt ends there.
//!
//! What always holds:
//! * the task is in the queue all the while: it is ready, takes nothing of the agent, and goes to any other that has room;
//! * an agent has one at most, and only while it holds something that can end;
//! * the end of an attempt that the agent itself reports is its word that it has begun the next one: in the same command the
//!   task takes the room. An attempt that is taken from an agent takes the one fetched ahead with it, for the room was wanted;
//! * the agent begins it under the task's next epoch. Cancelling uses that epoch up, so an attempt that has begun by then is
//!   fenced.
//!
//! That race has no exact handshake that is worth having: an agent that asks before it begins waits for just the time that
//! fetching ahead saves. So a recalled task may be worked on twice for a moment, and only idempotent ones are fetched ahead.

use std::sync::Arc;

use codec::TaskId;
use codec::command::{Assignment, StartRules};
use codec::row::{EventKind, Status, TaskRow};

use crate::Signal;
use crate::core::apply_context::{ApplyContext, Step};
use crate::tasks::task::status_of;

/// Whether a task may begin without a word of the leader: nothing else is asked at its start, and twice does no harm.
fn may_begin_alone(row: &TaskRow) -> bool {
    let is_free = row.start.as_ref().is_none_or(|rules| **rules == StartRules::default());
    row.idempotent && !row.confirm_start && row.steps.is_none() && is_free
}

impl ApplyContext<'_> {
    /// Gives a ready task to an agent that has no room for it yet; false when the item is stale.
    pub(super) fn prefetch(&mut self, item: &Assignment) -> Step<bool> {
        let Ok(id) = TaskId::from_slice(&item.task_id) else { return Ok(false) };
        if !self.machine.tasks.contains_key(&id) {
            return Ok(false);
        }
        let row = self.task(id)?;
        if status_of(row) != Status::Ready || row.epoch != item.epoch || !may_begin_alone(row) {
            return Ok(false);
        }
        if row.ahead_agent_id == item.agent_id {
            return Ok(true);
        }
        let Some(agent) = self.placeable_agent(id, item)? else { return Ok(false) };
        if self.agent_row(&agent).prefetch == 0 || self.held_by(&agent).is_empty() {
            return Ok(false);
        }
        self.cancel_prefetch_of(&agent, "another_task")?;
        if !self.task(id)?.ahead_agent_id.is_empty() {
            self.cancel_prefetch(id, "another_agent")?;
            // The policy knows tasks by their epochs.
            self.state.signals.push(Signal::Ready { task: id });
        }
        self.agent_or_new(&agent).ahead = Some(id);
        let row = self.task(id)?;
        row.ahead_agent_id = agent.to_string();
        row.score_terms.clone_from(&item.terms);
        row.instead_of.clone_from(&item.instead_of);
        self.record_event(id, EventKind::TaskFetchedAhead, "")?;
        self.state.signals.push(Signal::Assigned { task: id, agent });
        Ok(true)
    }

    /// The agent that has fetched the task ahead, if one has, must not begin it any more.
    pub(crate) fn cancel_prefetch(&mut self, id: TaskId, reason: &str) -> Step {
        let row = self.task(id)?;
        if row.ahead_agent_id.is_empty() {
            return Ok(());
        }
        row.epoch += 1;
        self.record_event(id, EventKind::TaskRecalled, reason)?;
        let agent: Arc<str> = std::mem::take(&mut self.task(id)?.ahead_agent_id).into();
        self.agent_or_new(&agent).ahead = None;
        self.state.signals.push(Signal::Command { task: Some(id), agent });
        Ok(())
    }

    /// What the agent has fetched ahead, if anything, is only in the queue again.
    pub(crate) fn cancel_prefetch_of(&mut self, agent: &Arc<str>, reason: &str) -> Step {
        let ahead = match self.agents.get(agent) {
            Some(edit) => edit.ahead,
            None => self.machine.agents.get(agent).and_then(|known| known.ahead),
        };
        if let Some(id) = ahead {
            self.cancel_prefetch(id, reason)?;
            self.state.signals.push(Signal::Ready { task: id });
        }
        Ok(())
    }

    /// Attempts have ended: what was fetched ahead has begun where the agents ended them, and is recalled elsewhere.
    pub(crate) fn start_prefetched(&mut self) -> Step {
        for (agent, taken_back) in std::mem::take(&mut self.prefetch_due) {
            let Some(id) = self.agent_or_new(&agent).ahead else { continue };
            let agent_epoch = self.agent_row(&agent).agent_epoch;
            let row = self.task(id)?;
            let item = Assignment {
                task_id: id.to_vec(),
                epoch: row.epoch,
                agent_id: agent.to_string(),
                agent_epoch,
                terms: row.score_terms.clone(),
                instead_of: row.instead_of.clone(),
                ..Assignment::default()
            };
            let place = if taken_back { None } else { self.reserve_slots(&item)? };
            let Some(place) = place else {
                self.cancel_prefetch_of(&agent, "no_room")?;
                continue;
            };
            self.task(id)?.ahead_agent_id.clear();
            self.agent_or_new(&agent).ahead = None;
            self.assign_reserved(place, &item)?;
        }
        Ok(())
    }
}
