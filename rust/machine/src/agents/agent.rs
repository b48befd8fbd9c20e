//! Agents: registration, drain, leaving and loss.
//!
//! What is taken of an agent's resources is not stored: it follows from the tasks it holds, so it
//! cannot drift from them. An `agent_epoch` is the revision of the registration, which makes it
//! grow even when retention has forgotten the agent in between.

use std::collections::BTreeSet;
use std::sync::Arc;

use codec::command::{Amount, DrainAgent, Label, LeaveAgent, RegisterAgent, ResetAgent};
use codec::row::{AgentRow, AgentStatus, DrainState, EventKind, TaskRow};
use codec::{Outcome, Refusal, TaskId};

use crate::core::apply_context::{ApplyContext, Step, refuse};
use crate::core::limits;
use crate::tasks::task::needs_of;

/// From this behaviour of apply on, agents that lose their leases again and again get no work for a while.
const CORDON_VERSION: u32 = 2;

/// An agent in memory.
#[derive(Clone, Debug, PartialEq)]
pub struct AgentState {
    pub(crate) row: Arc<AgentRow>,
    pub(crate) hash: u128,
    pub(crate) used: Vec<u64>,
    pub(crate) held: BTreeSet<TaskId>,
    pub(crate) ahead: Option<TaskId>,
}

impl AgentState {
    pub fn row(&self) -> &AgentRow {
        &self.row
    }

    /// Amounts taken by held tasks, in the order of `row().resources`.
    pub fn used(&self) -> &[u64] {
        &self.used
    }

    /// Tasks that are assigned to it, run on it, or are being cancelled on it.
    pub fn held(&self) -> impl Iterator<Item = TaskId> + '_ {
        self.held.iter().copied()
    }

    /// The task that it has fetched ahead: one that is ready and takes nothing of it yet.
    pub fn ahead(&self) -> Option<TaskId> {
        self.ahead
    }

    pub fn status(&self) -> AgentStatus {
        agent_status(&self.row)
    }
}

pub(crate) fn agent_status(row: &AgentRow) -> AgentStatus {
    AgentStatus::try_from(row.status).unwrap_or(AgentStatus::Lost)
}

/// Takes `needs` from what is free; false (and nothing taken) when they do not fit.
pub(crate) fn take_capacity(resources: &[Amount], used: &mut [u64], needs: &[Amount]) -> bool {
    let fits = needs.iter().all(|need| {
        need.amount == 0
            || resources.iter().position(|r| r.name == need.name).is_some_and(|at| {
                let total = resources[at].amount;
                used[at].checked_add(need.amount).is_some_and(|sum| sum <= total)
            })
    });
    if fits {
        for need in needs.iter().filter(|n| n.amount > 0) {
            if let Some(at) = resources.iter().position(|r| r.name == need.name) {
                used[at] += need.amount;
            }
        }
    }
    fits
}

/// Gives `needs` back; false when more would be free than there is.
pub(crate) fn free_capacity(resources: &[Amount], used: &mut [u64], needs: &[Amount]) -> bool {
    needs.iter().filter(|n| n.amount > 0).all(|need| {
        let Some(at) = resources.iter().position(|r| r.name == need.name) else { return false };
        match used[at].checked_sub(need.amount) {
            Some(rest) => {
                used[at] = rest;
                true
            }
            None => false,
        }
    })
}

/// How many such tasks an agent without any other could run together; 0 if none at all.
pub fn tasks_at_once(agent: &AgentRow, task: &TaskRow) -> u64 {
    if mismatch("", agent, task).is_some() {
        return 0;
    }
    let total = |name: &str| agent.resources.iter().find(|r| r.name == name).map_or(0, |r| r.amount);
    let needs = needs_of(task).iter().filter(|need| need.amount > 0);
    // What needs nothing is bounded by the slots all the same: no agent runs an unbounded number.
    needs.map(|need| total(&need.name) / need.amount).min().unwrap_or_else(|| total("slots"))
}

/// Why the agent may not run the task whatever its load, or `None`.
pub(crate) fn mismatch(agent_id: &str, agent: &AgentRow, task: &TaskRow) -> Option<&'static str> {
    if task.excluded_agents.iter().any(|a| a == agent_id) {
        return Some("the agent is excluded");
    }
    if !agent.task_types.is_empty() && !agent.task_types.contains(&task.task_type) {
        return Some("the agent does not take this type");
    }
    let needs = task.requirements.as_ref()?;
    let level = |dimension: &str| agent.capabilities.iter().find(|c| c.name == dimension).map_or(0, |c| c.amount);
    if needs.capabilities.iter().any(|need| level(&need.dimension) < u64::from(need.min_bp)) {
        return Some("a capability is below its minimum");
    }
    if needs.labels.iter().any(|wanted| !has_label(agent, wanted)) {
        return Some("a label is missing");
    }
    None
}

/// Whether the agent has a label that is asked for; `a|b` as its value asks for one of them.
fn has_label(agent: &AgentRow, wanted: &Label) -> bool {
    let values = || wanted.value.split('|').chain([&*wanted.value]);
    agent.labels.iter().any(|label| label.key == wanted.key && values().any(|value| value == label.value))
}

/// The used amounts that follow from held tasks, or `None` if they do not fit.
pub(crate) fn used_by<'a>(resources: &[Amount], rows: impl Iterator<Item = &'a TaskRow>) -> Option<Vec<u64>> {
    let mut used = vec![0; resources.len()];
    for row in rows {
        if !take_capacity(resources, &mut used, needs_of(row)) {
            return None;
        }
    }
    Some(used)
}

impl ApplyContext<'_> {
    /// Registers, or registers again: then what it held goes back, and what it was *running* counts
    /// as a lost lease, because an agent that starts over in the middle of a task may have been
    /// brought down by it.
    pub(crate) fn register_agent(&mut self, command: &RegisterAgent) -> Step<Outcome> {
        check_registration(command)?;
        let id: Arc<str> = command.agent_id.as_str().into();
        let known = self.machine.agents.contains_key(&id);
        let most = self.machine.documents.settings().limits.agents.min(limits::AGENTS_MAX as u64);
        if !known && self.machine.agents.len() as u64 >= most {
            return refuse(Refusal::LimitExceeded, "", format!("at most {most} agents may be registered"));
        }
        if known {
            if let Some(same) = self.same_registration(&id, command)? {
                return Ok(same);
            }
            self.lose_all_attempts(&id, "registered_again")?;
        }
        let (revision, wall_us) = (self.state.revision, self.state.wall_us);
        let agent = self.agent_or_new(&id);
        let row = Arc::make_mut(&mut agent.row);
        row.node_id.clone_from(&command.node_id);
        row.agent_epoch = revision;
        row.capabilities.clone_from(&command.capabilities);
        row.resources.clone_from(&command.resources);
        if !row.resources.iter().any(|r| r.name == "slots") {
            row.resources.push(Amount { name: "slots".into(), amount: 1 });
        }
        row.resources.sort_by(|a, b| a.name.cmp(&b.name));
        row.labels.clone_from(&command.labels);
        row.task_types.clone_from(&command.task_types);
        row.version.clone_from(&command.version);
        row.prefetch = command.prefetch;
        row.process.clone_from(&command.process);
        row.request.clone_from(&command.request);
        row.status = AgentStatus::Up as i32;
        row.registered_wall_us = wall_us;
        row.changed_wall_us = wall_us;
        agent.used = vec![0; agent.row.resources.len()];
        self.agent_event(&id, EventKind::AgentRegistered);
        Ok(Outcome { agent_epoch: revision, agent_id: command.agent_id.clone(), ..Outcome::accepted(revision) })
    }

    /// The answer to a registration that was applied before; refused while another process works under the id.
    fn same_registration(&self, id: &Arc<str>, command: &RegisterAgent) -> Step<Option<Outcome>> {
        let row = self.agent_row(id);
        if !command.request.is_empty() && row.request == command.request {
            let same = Outcome { agent_epoch: row.agent_epoch, agent_id: id.to_string(), ..Outcome::accepted(row.revision) };
            return Ok(Some(Outcome { replayed: true, ..same }));
        }
        let live = matches!(agent_status(&row), AgentStatus::Up | AgentStatus::Draining);
        let taken = live && !command.process.is_empty() && row.process != command.process;
        if taken && !mutant::active("agent-id-taken-over") {
            let detail =
                format!("another process works as agent {id}: its lease must run out, or it must leave, before the id is free");
            return refuse(Refusal::AgentIdInUse, "/id", detail);
        }
        Ok(None)
    }

    /// The agent says goodbye: its tasks go back at once and count toward nothing.
    pub(crate) fn leave_agent(&mut self, command: &LeaveAgent) -> Step<Outcome> {
        let id = self.known_agent(&command.agent_id)?;
        let row = self.agent_row(&id);
        let epoch = row.agent_epoch;
        if agent_status(&row) == AgentStatus::Left {
            return Ok(Outcome { replayed: true, agent_epoch: epoch, ..Outcome::accepted(row.revision) });
        }
        self.revoke_all_attempts(&id, "agent_left")?;
        self.set_agent_status(&id, AgentStatus::Left, EventKind::AgentLeft);
        Ok(Outcome { agent_epoch: epoch, ..Outcome::accepted(self.state.revision) })
    }

    /// The counters stay: they are history. What the policy has learned, the trust in its bids and a cordon are reset.
    pub(crate) fn reset_agent(&mut self, command: &ResetAgent) -> Step<Outcome> {
        let id = self.known_agent(&command.agent_id)?;
        let revision = self.state.revision;
        let row = Arc::make_mut(&mut self.agent_or_new(&id).row);
        row.reset_revision = revision;
        row.bid_gap_bp = 0;
        forgive(row);
        let agent_epoch = row.agent_epoch;
        self.agent_event(&id, EventKind::AgentReset);
        Ok(Outcome { agent_epoch, ..Outcome::accepted(revision) })
    }

    /// A draining agent keeps what it holds and gets nothing new.
    pub(crate) fn drain_agent(&mut self, command: &DrainAgent) -> Step<Outcome> {
        let id = self.known_agent(&command.agent_id)?;
        let row = self.agent_row(&id);
        let epoch = row.agent_epoch;
        let (wanted, kind) = if command.drain {
            (AgentStatus::Draining, EventKind::AgentDraining)
        } else {
            (AgentStatus::Up, EventKind::AgentResumed)
        };
        match agent_status(&row) {
            now if now == wanted => return Ok(Outcome { replayed: true, agent_epoch: epoch, ..Outcome::accepted(row.revision) }),
            AgentStatus::Up | AgentStatus::Draining => {}
            AgentStatus::Lost | AgentStatus::Left => {
                return refuse(Refusal::WrongState, "", "the agent is lost or has left: it must register again");
            }
        }
        self.cancel_prefetch_of(&id, "agent_draining")?;
        self.cancel_isolation_of(&id)?;
        self.set_agent_status(&id, wanted, kind);
        self.state.signals.push(crate::Signal::Command { task: None, agent: id });
        Ok(Outcome { agent_epoch: epoch, ..Outcome::accepted(self.state.revision) })
    }

    /// The leader saw the lease run out. False when it is not the same registration any more.
    pub(crate) fn expire_agent(&mut self, agent_id: &str, agent_epoch: u64) -> Step<bool> {
        let Some((id, state)) = self.machine.agents.get_key_value(agent_id) else { return Ok(false) };
        let live = matches!(state.status(), AgentStatus::Up | AgentStatus::Draining);
        if !live || state.row.agent_epoch != agent_epoch {
            return Ok(false);
        }
        let id = id.clone();
        self.cancel_prefetch_of(&id, "lease_lost")?;
        self.cancel_isolation_of(&id)?;
        let lost = self.held_by(&id);
        let mut blameless = false;
        if self.bounds_attempts() {
            blameless = self.lose_attempts(&id, "lease_lost")? || !self.others_work(&id);
        } else {
            for task in &lost {
                self.lose_attempt_v4(*task, "lease_lost")?;
            }
        }
        Arc::make_mut(&mut self.agent_or_new(&id).row).leases_lost += lost.len() as u64;
        if !blameless {
            self.count_loss(&id);
        }
        self.set_agent_status(&id, AgentStatus::Lost, EventKind::AgentLost);
        Ok(true)
    }

    /// Cordons an agent that loses its lease repeatedly.
    fn count_loss(&mut self, id: &Arc<str>) {
        if self.machine.meta().machine_version < CORDON_VERSION {
            return;
        }
        let now_us = self.state.cluster_us;
        let row = Arc::make_mut(&mut self.agent_or_new(id).row);
        row.losses_cluster_us.retain(|at_us| at_us + limits::LOSSES_WINDOW_US > now_us);
        row.losses_cluster_us.push(now_us);
        if row.losses_cluster_us.len() < limits::LOSSES_MAX {
            return;
        }
        row.losses_cluster_us.clear();
        if now_us > row.cordoned_until_cluster_us + limits::CORDON_US_MAX {
            row.cordons = 0;
        }
        let cordon_us = limits::CORDON_US << row.cordons.min(4);
        row.cordoned_until_cluster_us = now_us + cordon_us.min(limits::CORDON_US_MAX);
        row.cordons += 1;
    }

    /// Whether any other agent is there to take the tasks that this one does not.
    fn others_work(&self, id: &str) -> bool {
        self.machine.agents.iter().any(|(other, agent)| **other != *id && self.is_in_service(&agent.row))
    }

    /// The agent was cordoned, or was about to be, for what a task did.
    pub(crate) fn end_cordon(&mut self, agent: &str) {
        let Some((id, state)) = self.machine.agents.get_key_value(agent) else { return };
        if state.row.losses_cluster_us.is_empty() && state.row.cordons == 0 {
            return;
        }
        let (id, revision) = (id.clone(), self.state.revision);
        let edit = self.agent_or_new(&id);
        edit.row_changed = true;
        let row = Arc::make_mut(&mut edit.row);
        forgive(row);
        row.revision = revision;
        self.state.signals.push(crate::Signal::AgentChanged { agent: id });
    }

    /// Whether an agent takes new tasks at all.
    pub(crate) fn is_schedulable(&self, agent: &AgentRow) -> bool {
        agent.isolates.is_empty() && self.is_in_service(agent)
    }

    /// It is up, not cordoned, and its node does not drain.
    pub(crate) fn is_in_service(&self, agent: &AgentRow) -> bool {
        let cordoned = agent.cordoned_until_cluster_us > self.state.cluster_us;
        agent_status(agent) == AgentStatus::Up && !cordoned && self.state.node_drain(&agent.node_id) == DrainState::None
    }

    fn lose_all_attempts(&mut self, id: &Arc<str>, reason: &str) -> Step {
        self.cancel_prefetch_of(id, reason)?;
        self.cancel_isolation_of(id)?;
        if self.bounds_attempts() {
            return self.lose_attempts(id, reason).map(drop);
        }
        for task in self.held_by(id) {
            if self.task(task)?.started_cluster_us > 0 {
                self.lose_attempt_v4(task, reason)?;
            } else {
                self.revoke_attempt(task, reason)?;
            }
        }
        Ok(())
    }

    /// Revokes every attempt; none counts as lost or failed.
    pub(crate) fn revoke_all_attempts(&mut self, id: &Arc<str>, reason: &str) -> Step {
        self.cancel_prefetch_of(id, reason)?;
        self.cancel_isolation_of(id)?;
        for task in self.held_by(id) {
            self.revoke_attempt(task, reason)?;
        }
        Ok(())
    }

    fn known_agent(&self, agent_id: &str) -> Step<Arc<str>> {
        match self.machine.agents.get_key_value(agent_id) {
            Some((id, _)) => Ok(id.clone()),
            None => refuse(Refusal::NotFound, "", format!("no agent {agent_id}")),
        }
    }

    pub(crate) fn set_agent_status(&mut self, id: &Arc<str>, status: AgentStatus, kind: EventKind) {
        let wall_us = self.state.wall_us;
        let row = Arc::make_mut(&mut self.agent_or_new(id).row);
        row.status = status as i32;
        row.changed_wall_us = wall_us;
        self.agent_event(id, kind);
    }

    fn agent_event(&mut self, id: &Arc<str>, kind: EventKind) {
        let revision = self.state.revision;
        let agent = self.agent_or_new(id);
        Arc::make_mut(&mut agent.row).revision = revision;
        agent.row_changed = true;
        self.state.push_event(kind, id.as_bytes().to_vec());
        self.state.signals.push(crate::Signal::AgentChanged { agent: id.clone() });
    }
}

/// What was held against the agent counts no more.
fn forgive(row: &mut AgentRow) {
    (row.cordoned_until_cluster_us, row.cordons) = (0, 0);
    row.losses_cluster_us.clear();
}

fn check_registration(command: &RegisterAgent) -> Step {
    for (field, bytes) in [("/process", &command.process), ("/request", &command.request)] {
        if !matches!(bytes.len(), 0 | 16) {
            return refuse(Refusal::Invalid, field, "must have 32 hexadecimal digits");
        }
    }
    for (field, name) in [("/id", &command.agent_id), ("/node_id", &command.node_id)] {
        if name.is_empty() || name.len() > limits::NAME_BYTES_MAX {
            return refuse(Refusal::Invalid, field, format!("must have 1 to {} bytes", limits::NAME_BYTES_MAX));
        }
    }
    let distinct: BTreeSet<&str> = command.resources.iter().map(|r| r.name.as_str()).collect();
    if distinct.len() != command.resources.len() {
        return refuse(Refusal::Invalid, "/resources", "a resource is named twice");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_label_may_be_one_of_several() {
        let label = |value: &str| Label { key: "gpu".into(), value: value.into() };
        let agent = |value: &str| AgentRow { labels: vec![label(value)], ..AgentRow::default() };
        assert!(has_label(&agent("T4"), &label("T4")));
        assert!(has_label(&agent("T4"), &label("A10|T4")));
        assert!(has_label(&agent("A10|T4"), &label("A10|T4")));
        assert!(!has_label(&agent("T4"), &label("A10|V100")));
        assert!(!has_label(&agent("T4"), &Label { key: "zone".into(), value: "T4".into() }));
    }
}
