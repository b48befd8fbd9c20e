//! Attempts that run alone on their agents, because one more loss could park their tasks ([`crate::tasks::loss`]).
//!
//! What always holds:
//! * such a task is held back from the policy; the machine itself hands it to an agent that holds nothing, in the command that
//!   empties it, and the agent gets nothing else meanwhile;
//! * while no agent is free, one is kept for the first in line: it gets nothing new until it is empty;
//! * all of this lasts for ten minutes at most. Then the task goes through the queue, and its agent takes others, like any other.
//!
//! The machine does this, not the policy, because every replica sees an agent become empty. A policy that has just started
//! with a new leader would give the agent other tasks beside one that crashes it.

use std::sync::Arc;

use codec::TaskId;
use codec::command::Assignment;
use codec::row::{EventKind, HeldBack, Status, TaskRow};

use crate::Signal;
use crate::admission::queue::{ISOLATED, QueuePosition, queue_position};
use crate::agents::agent::mismatch;
use crate::core::apply_context::{ApplyContext, Step};
use crate::core::limits::{ISOLATION_SCAN_MAX, ISOLATION_TASKS_MAX};
use crate::tasks::task::{needs_of, status_of};

fn waits_alone(row: &TaskRow) -> bool {
    status_of(row) == Status::Ready && row.held_back == HeldBack::Isolation as i32
}

impl ApplyContext<'_> {
    /// The task is in the queue: if it is to run alone, it waits for an agent without tasks instead.
    pub(crate) fn isolate(&mut self, id: TaskId) -> Step {
        let row = self.task(id)?;
        if !row.suspect || status_of(row) != Status::Ready || row.held_back != HeldBack::Not as i32 {
            return Ok(());
        }
        row.held_back = HeldBack::Isolation as i32;
        let turn = queue_position(id, row);
        self.admission.held_back.entry(ISOLATED.to_vec()).or_default().insert(turn);
        self.record_event(id, EventKind::TaskHeldBack, HeldBack::Isolation.name())
    }

    /// The task waits for no agent of its own any more.
    pub(crate) fn leave_isolation(&mut self, id: TaskId) -> Step {
        let row = self.task(id)?;
        if row.held_back != HeldBack::Isolation as i32 {
            return Ok(());
        }
        row.held_back = HeldBack::Not as i32;
        let kept = std::mem::take(&mut row.held_back_by);
        self.reopen_agent(&kept, id);
        Ok(())
    }

    /// The task has run alone for long enough, has waited for it too long, or is suspected no more.
    pub(crate) fn end_isolation(&mut self, id: TaskId) -> Step {
        let revision = self.state.revision;
        let row = self.task(id)?;
        if !std::mem::take(&mut row.suspect) {
            return Ok(());
        }
        row.revision = revision;
        let (agent, waited) = (row.assigned_agent_id.clone(), waits_alone(row));
        self.reopen_agent(&agent, id);
        if waited {
            self.leave_isolation(id)?;
            self.record_event(id, EventKind::TaskAdmitted, HeldBack::Isolation.name())?;
            self.state.signals.push(Signal::Ready { task: id });
        }
        Ok(())
    }

    /// The agent takes other tasks again, if this is the one that it was closed for.
    pub(super) fn reopen_agent(&mut self, agent: &str, id: TaskId) {
        if self.agent_row(agent).isolates == id.0 {
            self.isolate_agent(agent, &[]);
        }
    }

    /// From here on the agent gets nothing but this task; all tasks without one.
    fn isolate_agent(&mut self, agent: &str, task: &[u8]) {
        let Some(agent) = self.assignable_agent(agent) else { return };
        let revision = self.state.revision;
        let edit = self.agent_or_new(&agent);
        edit.row_changed = true;
        let row = Arc::make_mut(&mut edit.row);
        (row.isolates, row.revision) = (task.to_vec(), revision);
        self.state.signals.push(Signal::AgentChanged { agent });
    }

    /// The agent is gone, or takes nothing new: another one is kept for the task that waits for it.
    pub(crate) fn cancel_isolation_of(&mut self, agent: &Arc<str>) -> Step {
        let Ok(id) = TaskId::from_slice(&self.agent_row(agent).isolates) else { return Ok(()) };
        let revision = self.state.revision;
        let row = self.task(id)?;
        if waits_alone(row) {
            row.held_back_by.clear();
            row.revision = revision;
        }
        if !status_of(row).held() {
            self.reopen_agent(agent, id);
        }
        Ok(())
    }

    /// Hands waiting tasks to agents that hold nothing, if the command may have changed where that is possible.
    pub(crate) fn assign_isolated(&mut self) -> Step {
        if self.machine.waiting.is_empty() && self.admission.held_back.is_empty() {
            return Ok(());
        }
        let mut before = None;
        let mut first = true;
        for _ in 0..ISOLATION_TASKS_MAX {
            let Some(turn) = self.next_waiting(ISOLATED, before) else { break };
            before = Some(turn);
            if waits_alone(self.task(turn.3)?) {
                self.assign_or_reserve_alone(turn, first)?;
                first &= !waits_alone(self.task(turn.3)?);
            }
        }
        Ok(())
    }

    /// Agents that may have become free, or able to take the task, by the command.
    fn candidates(&self, turn: QueuePosition) -> Vec<Arc<str>> {
        let is_new = self.admission.held_back.get(ISOLATED).is_some_and(|turns| turns.contains(&turn));
        let isolates = |id: &Arc<str>| self.machine.agents.get(id).map(|agent| &agent.row.isolates);
        let opened = self.agents.iter().any(|(id, edit)| isolates(id) != Some(&edit.row.isolates));
        let all = self.machine.agents.keys().take(if is_new || opened { ISOLATION_SCAN_MAX } else { 0 });
        all.chain(self.agents.iter().map(|(id, _)| id)).cloned().collect()
    }

    /// Looks for an agent that holds nothing. If there is none, one is kept for the first in line.
    fn assign_or_reserve_alone(&mut self, turn: QueuePosition, first: bool) -> Step {
        let (id, candidates) = (turn.3, self.candidates(turn));
        let row = self.task(id)?.clone();
        let able = candidates.into_iter().filter(|agent| self.could_isolate(agent, id, &row));
        // Another agent than those that were lost with it shows sooner which of them is to blame.
        let best = able.min_by_key(|agent| (self.held_by(agent).len(), row.lost_agents.iter().any(|lost| **lost == **agent)));
        let Some(agent) = best else { return Ok(()) };
        if self.held_by(&agent).is_empty() {
            return self.assign_alone(id, &agent);
        }
        if !row.held_back_by.is_empty() || !first {
            return Ok(());
        }
        let revision = self.state.revision;
        let row = self.task(id)?;
        (row.held_back_by, row.revision) = (agent.to_string(), revision);
        self.cancel_prefetch_of(&agent, HeldBack::Isolation.name())?;
        self.isolate_agent(&agent, &id.0);
        Ok(())
    }

    fn could_isolate(&self, agent: &str, id: TaskId, task: &TaskRow) -> bool {
        let row = self.agent_row(agent);
        let open = row.isolates.is_empty() || row.isolates == id.0;
        let total = |name: &str| row.resources.iter().find(|r| r.name == name).map_or(0, |r| r.amount);
        open && self.is_in_service(&row)
            && row.only_tenant().is_none_or(|tenant| tenant == task.tenant)
            && mismatch(agent, &row, task).is_none()
            && needs_of(task).iter().all(|need| total(&need.name) >= need.amount)
    }

    fn assign_alone(&mut self, id: TaskId, agent: &Arc<str>) -> Step {
        self.cancel_isolation_of(agent)?;
        let (epoch, agent_epoch) = (self.task(id)?.epoch, self.agent_row(agent).agent_epoch);
        let item = Assignment { task_id: id.to_vec(), epoch, agent_id: agent.to_string(), agent_epoch, ..Assignment::default() };
        let Some(place) = self.reserve_agent(id, &item)? else { return Ok(()) };
        self.leave_isolation(id)?;
        self.assign_reserved(place, &item)?;
        self.isolate_agent(agent, &id.0);
        Ok(())
    }
}
