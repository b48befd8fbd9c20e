//! Runs a task alone on an agent when it is suspected of crashing agents, and one more lost attempt could park it (see
//! [`crate::tasks::loss`]).
//!
//! Invariants:
//! * The task is hidden from the scheduler. The state machine assigns it in the command that makes an agent idle, and that agent
//!   receives no other tasks while it runs.
//! * If no agent is idle, one is reserved for the first waiting task and receives no new work until it is idle.
//! * An agent can also become available without a command that changes it, for example when its cordon ends. A waiting task
//!   therefore looks at all agents again every few seconds (invariants.md: no-wait-beside-idle-agent).
//! * Isolation lasts at most ten minutes. After that, the task is queued normally and its agent accepts other tasks again.
//!
//! The state machine does this because every replica sees an agent become idle. A scheduler that has just started on a new leader
//! could place other tasks next to one that crashes its agent.

use std::sync::Arc;

use codec::TaskId;
use codec::command::Assignment;
use codec::row::{AgentRow, EventKind, HeldBack, Status, TaskRow};

use crate::Signal;
use crate::admission::queue::{ISOLATED, QueuePosition, queue_position};
use crate::agents::agent::mismatch;
use crate::core::apply_context::{ApplyContext, ApplyResult};
use crate::core::limits::{IDLE_SEARCH_US, ISOLATION_SCAN_MAX, ISOLATION_TASKS_MAX};
use crate::core::timers::isolation_end_us;
use crate::tasks::task::{needs_of, status_of};

fn waits_alone(row: &TaskRow) -> bool {
    status_of(row) == Status::Ready && row.held_back == HeldBack::Isolation as i32
}

impl ApplyContext<'_> {
    /// If a queued task is suspected of crashing agents, takes it out of the ordinary queue so that it waits for an idle agent to
    /// run on alone.
    pub(crate) fn isolate(&mut self, id: TaskId) -> ApplyResult {
        let (row, state) = self.task_and_state(id)?;
        if !row.suspect || status_of(row) != Status::Ready || row.held_back != HeldBack::Not as i32 {
            return Ok(());
        }
        row.held_back = HeldBack::Isolation as i32;
        if state.repeats_isolation_search() {
            row.idle_search_cluster_us = state.cluster_us + IDLE_SEARCH_US;
        }
        let turn = queue_position(id, row);
        self.admission.held_back.entry(ISOLATED.to_vec()).or_default().insert(turn);
        self.record_event(id, EventKind::TaskHeldBack, HeldBack::Isolation.name())
    }

    /// Stops a task from waiting for an idle agent, and releases any agent that was reserved for it.
    pub(crate) fn leave_isolation(&mut self, id: TaskId) -> ApplyResult {
        let row = self.task(id)?;
        if row.held_back != HeldBack::Isolation as i32 {
            return Ok(());
        }
        (row.held_back, row.idle_search_cluster_us) = (HeldBack::Not as i32, 0);
        let kept = std::mem::take(&mut row.held_back_by);
        self.reopen_agent(&kept, id);
        Ok(())
    }

    /// Handles the timer of a task that must run alone because it may crash agents. Ends that isolation if its time is up, and
    /// otherwise looks for an idle agent again.
    pub(crate) fn expire_isolation(&mut self, id: TaskId) -> ApplyResult {
        let (row, state) = self.task_and_state(id)?;
        if isolation_end_us(row).is_none_or(|at| at <= state.cluster_us) {
            return self.end_isolation(id);
        }
        (row.idle_search_cluster_us, row.revision) = (state.cluster_us + IDLE_SEARCH_US, state.revision);
        let turn = queue_position(id, row);
        let is_first = self.next_waiting(ISOLATED, None) == Some(turn);
        self.assign_or_reserve_alone(turn, is_first, true)
    }

    /// Ends a task's isolation because it has timed out or the task is no longer suspected of crashing agents.
    pub(crate) fn end_isolation(&mut self, id: TaskId) -> ApplyResult {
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

    /// Allows an agent to take other tasks again, if it was reserved for this task.
    pub(super) fn reopen_agent(&mut self, agent: &str, id: TaskId) {
        if self.agents.row(agent).isolates == id.0 {
            self.isolate_agent(agent, &[]);
        }
    }

    /// Reserves an agent for one task, or lifts the reservation if `task` is empty.
    fn isolate_agent(&mut self, agent: &str, task: &[u8]) {
        let Some(agent) = self.assignable_agent(agent) else { return };
        let revision = self.state.revision;
        let edit = self.agents.edit(&agent);
        edit.row_changed = true;
        let row = Arc::make_mut(&mut edit.row);
        (row.isolates, row.revision) = (task.to_vec(), revision);
        self.state.signals.push(Signal::AgentChanged { agent });
    }

    /// Cancels the reservation of an agent that is gone or draining, so that another agent can be reserved for the waiting task.
    pub(crate) fn cancel_isolation_of(&mut self, agent: &Arc<str>) -> ApplyResult {
        let Ok(id) = TaskId::from_slice(&self.agents.row(agent).isolates) else { return Ok(()) };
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

    /// Assigns tasks that must run alone, because they are suspected of crashing agents, to any agents that are now idle.
    pub(crate) fn assign_isolated(&mut self) -> ApplyResult {
        if self.machine.waiting.is_empty() && self.admission.held_back.is_empty() {
            return Ok(());
        }
        let mut before = None;
        let mut first = true;
        for _ in 0..ISOLATION_TASKS_MAX {
            let Some(turn) = self.next_waiting(ISOLATED, before) else { break };
            before = Some(turn);
            if waits_alone(self.task(turn.3)?) {
                let is_new = self.admission.held_back.get(ISOLATED).is_some_and(|turns| turns.contains(&turn));
                self.assign_or_reserve_alone(turn, first, is_new)?;
                first &= !waits_alone(self.task(turn.3)?);
            }
        }
        Ok(())
    }

    /// Returns the agents that might be able to run the task alone. Without `searches_all`, it considers only the agents that the
    /// current command may have made available.
    fn candidates(&self, task: &TaskRow, searches_all: bool) -> Vec<Arc<str>> {
        let isolates = |id: &Arc<str>| self.machine.agents.get(id).map(|agent| &agent.row.isolates);
        let opened = self.agents.iter().any(|(id, edit)| isolates(id) != Some(&edit.row.isolates));
        let fits = |id: &str, row: &AgentRow| self.is_in_service(row) && mismatch(id, row, task).is_none();
        let all = self.machine.agents.iter().filter(|(id, agent)| !self.state.repeats_isolation_search() || fits(id, &agent.row));
        let all = all.map(|(id, _)| id).take(if searches_all || opened { ISOLATION_SCAN_MAX } else { 0 });
        all.chain(self.agents.iter().map(|(id, _)| id)).cloned().collect()
    }

    /// Assigns a task to an idle agent. If there is none and the task is first in line, reserves the least busy agent for it.
    fn assign_or_reserve_alone(&mut self, turn: QueuePosition, first: bool, searches_all: bool) -> ApplyResult {
        let (id, tries_each) = (turn.3, self.state.repeats_isolation_search());
        let row = self.task(id)?.clone();
        let mut able = self.candidates(&row, searches_all);
        able.retain(|agent| self.could_isolate(agent, id, &row));
        // Sort the least busy agents first. Among equally busy agents, those that have not confirmed the stop of an attempt come
        // last, because they may be dead. After that, prefer an agent that has not crashed with this task, which shows sooner
        // whether the task or the agent is at fault.
        able.sort_by_cached_key(|agent| {
            let is_stopping = tries_each && self.has_stopping_attempt(agent);
            (self.agents.held_by(agent).len(), is_stopping, row.lost_agents.iter().any(|lost| **lost == **agent))
        });
        let idle = able.iter().take_while(|agent| self.agents.held_by(agent).is_empty()).count();
        for agent in able.iter().take(if tries_each { idle } else { idle.min(1) }) {
            if self.assign_alone(id, agent)? {
                break;
            }
        }
        let Some(agent) = able.into_iter().next().filter(|_| idle == 0) else { return Ok(()) };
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
        let row = self.agents.row(agent);
        let open = row.isolates.is_empty() || row.isolates == id.0;
        let total = |name: &str| row.resources.iter().find(|r| r.name == name).map_or(0, |r| r.amount);
        open && self.is_in_service(&row)
            && row.only_tenant().is_none_or(|tenant| tenant == task.tenant)
            && mismatch(agent, &row, task).is_none()
            && needs_of(task).iter().all(|need| total(&need.name) >= need.amount)
    }

    /// Assigns the task to an agent on which it runs alone. Returns false if the task cannot start there now, for example because
    /// a stopping attempt still has the slot.
    fn assign_alone(&mut self, id: TaskId, agent: &Arc<str>) -> ApplyResult<bool> {
        self.cancel_isolation_of(agent)?;
        let (epoch, agent_epoch) = (self.task(id)?.epoch, self.agents.row(agent).agent_epoch);
        let item = Assignment { task_id: id.to_vec(), epoch, agent_id: agent.to_string(), agent_epoch, ..Assignment::default() };
        let Some(place) = self.reserve_agent(id, &item)? else { return Ok(false) };
        self.leave_isolation(id)?;
        self.assign_reserved(place, &item)?;
        self.isolate_agent(agent, &id.0);
        Ok(true)
    }
}
