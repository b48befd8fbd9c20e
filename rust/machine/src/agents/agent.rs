//! The lifecycle of agents: registering, draining, leaving and losing a lease.
//!
//! An agent's resource usage is not stored. It is derived from the tasks that the agent holds, so the two cannot drift apart. An
//! `agent_epoch` is the revision of the registration, so it keeps increasing even if retention deletes the agent in between.

use std::collections::BTreeSet;
use std::sync::Arc;

use codec::command::{Amount, DrainAgent, Label, LeaveAgent, RegisterAgent, ResetAgent};
use codec::row::{AgentRow, AgentStatus, DrainState, EventKind, TaskRow};
use codec::{Outcome, Refusal, TaskId};

use crate::cluster::shares::Stock;
use crate::core::agent_edits::AgentEdits;
use crate::core::apply_context::{ApplyContext, ApplyResult, refuse};
use crate::core::limits;
use crate::core::state_context::StateContext;
use crate::tasks::task::needs_of;

/// First machine version that cordons agents that repeatedly lose their lease, so that they get no work for a while.
const CORDON_VERSION: u32 = 2;

/// The in-memory state of an agent.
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

    /// Returns the amount of each resource that the agent's tasks are using, in the order of `row().resources`.
    pub fn used(&self) -> &[u64] {
        &self.used
    }

    /// Returns the tasks that are assigned to this agent, running on it or being cancelled on it.
    pub fn held(&self) -> impl Iterator<Item = TaskId> + '_ {
        self.held.iter().copied()
    }

    /// Returns the task that the agent has prefetched. That task is still ready and uses none of the agent's resources yet.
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

/// Adds `needs` to the agent's used resources. Returns false, and changes nothing, if they do not fit.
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

/// Subtracts `needs` from the agent's used resources. Returns false if that would release more than is in use.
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

/// Returns how many tasks like `task` an otherwise idle agent could run at once, or 0 if it cannot run the task.
pub fn tasks_at_once(agent: &AgentRow, task: &TaskRow) -> u64 {
    if mismatch("", agent, task).is_some() {
        return 0;
    }
    let total = |name: &str| agent.resources.iter().find(|r| r.name == name).map_or(0, |r| r.amount);
    let needs = needs_of(task).iter().filter(|need| need.amount > 0);
    // A task that needs no resources is still limited by the number of slots.
    needs.map(|need| total(&need.name) / need.amount).min().unwrap_or_else(|| total("slots"))
}

/// Returns the reason that the agent cannot run the task regardless of its load, or `None` if it can.
pub(crate) fn mismatch(agent_id: &str, agent: &AgentRow, task: &TaskRow) -> Option<&'static str> {
    if task.excluded_agents.iter().any(|a| a == agent_id) {
        return Some("the task excludes this agent");
    }
    if !agent.task_types.is_empty() && !agent.task_types.contains(&task.task_type) {
        return Some("the agent does not accept this task type");
    }
    let needs = task.requirements.as_ref()?;
    let level = |dimension: &str| agent.capabilities.iter().find(|c| c.name == dimension).map_or(0, |c| c.amount);
    if needs.capabilities.iter().any(|need| level(&need.dimension) < u64::from(need.min_bp)) {
        return Some("one of the agent's capabilities is below the task's minimum");
    }
    if needs.labels.iter().any(|wanted| !has_label(agent, wanted)) {
        return Some("the agent lacks a label that the task requires");
    }
    None
}

/// Returns whether the agent has the wanted label. A wanted value of `a|b` matches either `a` or `b`.
fn has_label(agent: &AgentRow, wanted: &Label) -> bool {
    if let Some(excluded) = wanted.value.strip_prefix('!').filter(|_| wanted.key == codec::row::VERSION_LABEL) {
        return excluded.split('|').all(|version| version != crate::steps::versions::version_in(&agent.labels));
    }
    let values = || wanted.value.split('|').chain([&*wanted.value]);
    agent.labels.iter().any(|label| label.key == wanted.key && values().any(|value| value == label.value))
}

/// Sums the resource usage of the given tasks. Returns `None` if it exceeds `resources`.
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
    /// Registers an agent. If the agent was already registered, its tasks are taken back. Any that were running count as lost
    /// attempts, because the task may be the reason that the agent restarted.
    pub(crate) fn register_agent(&mut self, command: &RegisterAgent) -> ApplyResult<Outcome> {
        check_registration(command)?;
        let id: Arc<str> = command.agent_id.as_str().into();
        let known = self.machine.agents.contains_key(&id);
        if !known {
            let described = AgentRow { labels: command.labels.clone(), ..AgentRow::default() };
            self.state.check_one_more(Stock::Agents, described.only_tenant().unwrap_or_default())?;
        }
        if known {
            if let Some(same) = self.same_registration(&id, command)? {
                return Ok(same);
            }
            self.lose_all_attempts(&id, "registered_again")?;
            self.end_stopping_on(&id)?;
        }
        let (revision, wall_us) = (self.state.revision, self.state.wall_us);
        let keeps_drain = self.state.keeps_constraints() && !command.process.is_empty();
        let agent = self.agents.edit(&id);
        let row = Arc::make_mut(&mut agent.row);
        let was_lost_draining = std::mem::take(&mut row.was_draining) && agent_status(row) == AgentStatus::Lost;
        let is_same_process = keeps_drain && row.process == command.process;
        let was_draining = was_lost_draining || agent_status(row) == AgentStatus::Draining;
        let is_draining = row.stays_drained || (is_same_process && was_draining);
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
        row.defaults.clone_from(&command.defaults);
        row.defaults.sort_by(|a, b| a.task_type.cmp(&b.task_type));
        row.process.clone_from(&command.process);
        row.request.clone_from(&command.request);
        row.status = if is_draining { AgentStatus::Draining } else { AgentStatus::Up } as i32;
        row.registered_wall_us = wall_us;
        row.changed_wall_us = wall_us;
        agent.used = vec![0; agent.row.resources.len()];
        self.agents.record_event(&mut self.state, &id, EventKind::AgentRegistered);
        if is_draining {
            self.agents.record_event(&mut self.state, &id, EventKind::AgentDraining);
        }
        Ok(Outcome { agent_epoch: revision, agent_id: command.agent_id.clone(), ..Outcome::accepted(revision) })
    }

    /// Returns the original outcome if this registration is a retry. Rejects it if another live process is using the agent id.
    fn same_registration(&self, id: &Arc<str>, command: &RegisterAgent) -> ApplyResult<Option<Outcome>> {
        let row = self.agents.row(id);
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

    /// Handles an agent's clean shutdown. Its tasks are requeued immediately and count as neither failed nor lost.
    pub(crate) fn leave_agent(&mut self, command: &LeaveAgent) -> ApplyResult<Outcome> {
        let id = self.agents.named(&command.agent_id)?;
        let row = self.agents.row(&id);
        let epoch = row.agent_epoch;
        if agent_status(&row) == AgentStatus::Left {
            return Ok(Outcome { replayed: true, agent_epoch: epoch, ..Outcome::accepted(row.revision) });
        }
        self.revoke_all_attempts(&id, "agent_left")?;
        self.end_stopping_on(&id)?;
        self.agents.set_status(&mut self.state, &id, AgentStatus::Left, EventKind::AgentLeft);
        Ok(Outcome { agent_epoch: epoch, ..Outcome::accepted(self.state.revision) })
    }

    /// Starts or stops draining an agent. A draining agent keeps its current tasks but receives no new ones. A lasting drain
    /// can also be started and ended while the agent is away.
    pub(crate) fn drain_agent(&mut self, command: &DrainAgent) -> ApplyResult<Outcome> {
        let id = self.agents.named(&command.agent_id)?;
        let row = self.agents.row(&id);
        let epoch = row.agent_epoch;
        let (wanted, kind) = if command.drain {
            (AgentStatus::Draining, EventKind::AgentDraining)
        } else {
            (AgentStatus::Up, EventKind::AgentResumed)
        };
        let stays_drained = command.drain && (command.is_lasting || row.stays_drained);
        match agent_status(&row) {
            now if now == wanted && stays_drained == row.stays_drained => {
                return Ok(Outcome { replayed: true, agent_epoch: epoch, ..Outcome::accepted(row.revision) });
            }
            AgentStatus::Up | AgentStatus::Draining => {}
            AgentStatus::Lost | AgentStatus::Left if command.is_lasting || (row.stays_drained && !command.drain) => {
                let row = Arc::make_mut(&mut self.agents.edit(&id).row);
                (row.stays_drained, row.was_draining) = (stays_drained, false);
                self.agents.record_event(&mut self.state, &id, kind);
                return Ok(Outcome { agent_epoch: epoch, ..Outcome::accepted(self.state.revision) });
            }
            AgentStatus::Lost | AgentStatus::Left => {
                return refuse(Refusal::WrongState, "", "the agent is lost or has left: it must register again");
            }
        }
        self.cancel_prefetch_of(&id, "agent_draining")?;
        self.cancel_isolation_of(&id)?;
        Arc::make_mut(&mut self.agents.edit(&id).row).stays_drained = stays_drained;
        self.agents.set_status(&mut self.state, &id, wanted, kind);
        self.state.signals.push(crate::Signal::Command { task: None, agent: id });
        Ok(Outcome { agent_epoch: epoch, ..Outcome::accepted(self.state.revision) })
    }

    /// Marks an agent as lost after the leader saw its lease expire. Returns false if that registration is no longer current.
    pub(crate) fn expire_agent(&mut self, agent_id: &str, agent_epoch: u64) -> ApplyResult<bool> {
        let Some((id, state)) = self.machine.agents.get_key_value(agent_id) else { return Ok(false) };
        let live = matches!(state.status(), AgentStatus::Up | AgentStatus::Draining);
        if !live || state.row.agent_epoch != agent_epoch {
            return Ok(false);
        }
        let id = id.clone();
        self.cancel_prefetch_of(&id, "lease_lost")?;
        self.cancel_isolation_of(&id)?;
        let lost = self.agents.held_by(&id);
        let mut blameless = false;
        if self.bounds_attempts() {
            blameless = self.lose_attempts(&id, "lease_lost")? || !self.others_work(&id);
        } else {
            for task in &lost {
                self.lose_attempt_v4(*task, "lease_lost")?;
            }
        }
        self.end_stopping_on(&id)?;
        let row = Arc::make_mut(&mut self.agents.edit(&id).row);
        row.leases_lost += lost.len() as u64;
        row.was_draining = self.state.keeps_constraints() && agent_status(row) == AgentStatus::Draining;
        if !blameless {
            self.agents.count_loss(&self.state, &id);
        }
        self.agents.set_status(&mut self.state, &id, AgentStatus::Lost, EventKind::AgentLost);
        Ok(true)
    }

    /// Returns whether any other agent is in service and could take over this agent's work.
    fn others_work(&self, id: &str) -> bool {
        self.machine.agents.iter().any(|(other, agent)| **other != *id && self.is_in_service(&agent.row))
    }

    /// Returns whether an agent can be given new tasks.
    pub(crate) fn is_schedulable(&self, agent: &AgentRow) -> bool {
        agent.isolates.is_empty() && self.is_in_service(agent)
    }

    /// Returns true if the agent is up, is not cordoned, and is connected to a node that is not draining.
    pub(crate) fn is_in_service(&self, agent: &AgentRow) -> bool {
        let cordoned = agent.cordoned_until_cluster_us > self.state.cluster_us;
        agent_status(agent) == AgentStatus::Up && !cordoned && self.state.node_drain(&agent.node_id) == DrainState::None
    }

    fn lose_all_attempts(&mut self, id: &Arc<str>, reason: &str) -> ApplyResult {
        self.cancel_prefetch_of(id, reason)?;
        self.cancel_isolation_of(id)?;
        if self.bounds_attempts() {
            return self.lose_attempts(id, reason).map(drop);
        }
        for task in self.agents.held_by(id) {
            if self.task(task)?.started_cluster_us > 0 {
                self.lose_attempt_v4(task, reason)?;
            } else {
                self.revoke_attempt(task, reason)?;
            }
        }
        Ok(())
    }

    /// Revokes all of an agent's attempts without counting them as lost or failed.
    pub(crate) fn revoke_all_attempts(&mut self, id: &Arc<str>, reason: &str) -> ApplyResult {
        self.cancel_prefetch_of(id, reason)?;
        self.cancel_isolation_of(id)?;
        for task in self.agents.held_by(id) {
            self.revoke_attempt(task, reason)?;
        }
        Ok(())
    }
}

/// These command handlers change only agents, so they do not need the whole `ApplyContext`.
impl AgentEdits<'_> {
    /// Resets the statistics that the scheduler has learned about the agent and the record of how reliable its bids were. Also
    /// lifts any cordon, so the agent can receive tasks again. Its lifetime counters are kept.
    pub(crate) fn reset(&mut self, state: &mut StateContext<'_>, command: &ResetAgent) -> ApplyResult<Outcome> {
        let id = self.named(&command.agent_id)?;
        let revision = state.revision;
        let row = Arc::make_mut(&mut self.edit(&id).row);
        row.reset_revision = revision;
        row.bid_gap_bp = 0;
        forgive(row);
        let agent_epoch = row.agent_epoch;
        self.record_event(state, &id, EventKind::AgentReset);
        Ok(Outcome { agent_epoch, ..Outcome::accepted(revision) })
    }

    /// Records that an agent lost its lease. If that happens repeatedly, the agent is cordoned, which means that it gets no new
    /// tasks for a while.
    fn count_loss(&mut self, state: &StateContext<'_>, id: &Arc<str>) {
        if state.machine.meta().machine_version < CORDON_VERSION {
            return;
        }
        let now_us = state.cluster_us;
        let row = Arc::make_mut(&mut self.edit(id).row);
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

    /// Clears an agent's count of lost leases and allows it to receive tasks again. This is used when a task turns out to have
    /// caused the losses.
    pub(crate) fn end_cordon(&mut self, state: &mut StateContext<'_>, agent: &str) {
        let Some((id, known)) = state.machine.agents.get_key_value(agent) else { return };
        if known.row.losses_cluster_us.is_empty() && known.row.cordons == 0 {
            return;
        }
        let (id, revision) = (id.clone(), state.revision);
        let edit = self.edit(&id);
        edit.row_changed = true;
        let row = Arc::make_mut(&mut edit.row);
        forgive(row);
        row.revision = revision;
        state.signals.push(crate::Signal::AgentChanged { agent: id });
    }

    fn named(&self, agent_id: &str) -> ApplyResult<Arc<str>> {
        match self.known_id(agent_id) {
            Some(id) => Ok(id),
            None => refuse(Refusal::NotFound, "", format!("no agent {agent_id}")),
        }
    }

    pub(crate) fn set_status(&mut self, state: &mut StateContext<'_>, id: &Arc<str>, status: AgentStatus, kind: EventKind) {
        let wall_us = state.wall_us;
        let row = Arc::make_mut(&mut self.edit(id).row);
        row.status = status as i32;
        row.changed_wall_us = wall_us;
        self.record_event(state, id, kind);
    }

    fn record_event(&mut self, state: &mut StateContext<'_>, id: &Arc<str>, kind: EventKind) {
        let revision = state.revision;
        let agent = self.edit(id);
        Arc::make_mut(&mut agent.row).revision = revision;
        agent.row_changed = true;
        state.push_event(kind, id.as_bytes().to_vec());
        state.signals.push(crate::Signal::AgentChanged { agent: id.clone() });
    }
}

/// Clears the agent's history of lost leases and lifts its cordon, so that it can receive tasks again.
fn forgive(row: &mut AgentRow) {
    (row.cordoned_until_cluster_us, row.cordons) = (0, 0);
    row.losses_cluster_us.clear();
}

fn check_registration(command: &RegisterAgent) -> ApplyResult {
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
    fn label_matches_any_of_several_values() {
        let label = |value: &str| Label { key: "gpu".into(), value: value.into() };
        let agent = |value: &str| AgentRow { labels: vec![label(value)], ..AgentRow::default() };
        assert!(has_label(&agent("T4"), &label("T4")));
        assert!(has_label(&agent("T4"), &label("A10|T4")));
        assert!(has_label(&agent("A10|T4"), &label("A10|T4")));
        assert!(!has_label(&agent("T4"), &label("A10|V100")));
        assert!(!has_label(&agent("T4"), &Label { key: "zone".into(), value: "T4".into() }));
    }
}
