//! Prefetching. A full agent receives its next task in advance, and starts it as soon as one of its attempts ends.
//!
//! Invariants:
//! * A prefetched task stays in the queue. It is ready, uses none of the agent's capacity, and can go to any agent that has room.
//! * An agent has at most one prefetched task, and only while it holds another task.
//! * When an agent reports the end of an attempt, it has also started its prefetched task, which is assigned in the same command.
//!   When an attempt is revoked, the prefetch is recalled too, because the capacity was needed for something else.
//! * The agent starts the task under its next epoch. Recalling the task uses up that epoch, which fences an attempt that has
//!   already started.
//!
//! Avoiding this race would require a handshake, which would cost exactly the time that prefetching saves. A recalled task may
//! therefore briefly run twice, so only idempotent tasks are prefetched.

use std::sync::Arc;

use codec::TaskId;
use codec::command::{Assignment, StartRules};
use codec::row::{EventKind, Status, TaskRow};

use crate::Signal;
use crate::agents::devices::needs_devices;
use crate::core::apply_context::{ApplyContext, ApplyResult};
use crate::tasks::task::status_of;
use crate::tasks::type_defaults::apply_defaults;

/// Returns whether an agent may start this task before the cluster has confirmed the assignment. The task must be idempotent and
/// have no recorded steps, concurrency limit, rate limit or gang.
fn may_begin_alone(row: &TaskRow) -> bool {
    let is_free = row.start.as_ref().is_none_or(|rules| **rules == StartRules::default());
    row.idempotent && !row.confirm_start && row.steps.is_none() && is_free
}

impl ApplyContext<'_> {
    /// Sends a ready task in advance to an agent that has no free slot, so that the agent can start it as soon as it has one.
    /// Returns false if the assignment is no longer valid.
    pub(super) fn prefetch(&mut self, item: &Assignment) -> ApplyResult<bool> {
        let Ok(id) = TaskId::from_slice(&item.task_id) else { return Ok(false) };
        if !self.machine.tasks.contains_key(&id) || !self.may_run_twice(id)? {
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
        if self.agents.row(&agent).prefetch == 0 || self.agents.held_by(&agent).is_empty() {
            return Ok(false);
        }
        // The agent would start the task before its devices are known.
        if self.state.chooses_devices() && needs_devices(&self.agents.row(&agent).resources, self.task(id)?) {
            return Ok(false);
        }
        self.cancel_prefetch_of(&agent, "another_task")?;
        if !self.task(id)?.ahead_agent_id.is_empty() {
            self.cancel_prefetch(id, "another_agent")?;
            // Taking the task back from the other agent changed its epoch, so the scheduler must be notified again.
            self.state.signals.push(Signal::Ready { task: id });
        }
        if self.raise_epoch_after_restore(id)? {
            self.state.signals.push(Signal::Ready { task: id });
        }
        self.doubt_restored_task(id)?;
        self.agents.edit(&agent).ahead = Some(id);
        let holder = self.agents.row(&agent);
        let row = self.task(id)?;
        apply_defaults(row, &holder);
        row.ahead_agent_id = agent.to_string();
        row.score_terms.clone_from(&item.terms);
        row.instead_of.clone_from(&item.instead_of);
        self.record_event(id, EventKind::TaskFetchedAhead, "")?;
        self.state.signals.push(Signal::Assigned { task: id, agent });
        Ok(true)
    }

    /// Recalls a task from the agent that has prefetched it, if any.
    pub(crate) fn cancel_prefetch(&mut self, id: TaskId, reason: &str) -> ApplyResult {
        let row = self.task(id)?;
        if row.ahead_agent_id.is_empty() {
            return Ok(());
        }
        row.epoch += 1;
        self.record_event(id, EventKind::TaskRecalled, reason)?;
        let agent: Arc<str> = std::mem::take(&mut self.task(id)?.ahead_agent_id).into();
        self.agents.edit(&agent).ahead = None;
        self.state.signals.push(Signal::Command { task: Some(id), agent });
        Ok(())
    }

    /// Recalls the agent's prefetched task, if it has one. The task remains in the queue.
    pub(crate) fn cancel_prefetch_of(&mut self, agent: &Arc<str>, reason: &str) -> ApplyResult {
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

    /// Handles the prefetched task of each agent on which an attempt has just ended. If the agent reported the end itself, the
    /// prefetched task is assigned to it. If the attempt was revoked, the prefetched task is taken back.
    pub(crate) fn start_prefetched(&mut self) -> ApplyResult {
        let Some(due) = self.agents.take_prefetch_due() else { return Ok(()) };
        for (agent, taken_back) in due {
            let Some(id) = self.agents.edit(&agent).ahead else { continue };
            let agent_epoch = self.agents.row(&agent).agent_epoch;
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
            self.agents.edit(&agent).ahead = None;
            self.assign_reserved(place, &item)?;
        }
        Ok(())
    }
}
