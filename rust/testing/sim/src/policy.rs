//! A simple, deterministic scheduling policy for the simulated leader. It assigns ready tasks, by priority and age, to the first
//! agent that fits.
//!
//! Like the real policy, it decides from a view that may be stale by the time its proposal is applied. It also makes invalid
//! decisions on purpose, to test that the state machine rejects them. It revokes attempts more often than is allowed, and
//! sometimes assigns only part of a gang (a group of tasks that must start together).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use codec::TaskId;
use codec::command::{Assign, Assignment, Body, DirectAgent, DirectType, Forecast, LateTask, Revocation, Revoke};
use codec::row::{AgentStatus, Status};
use machine::Machine;
use node::Event;

use crate::profile::Profile;
use crate::rng::Rng;
use crate::world::{SimEvent, World};

/// Maximum number of assignments in one proposal.
const ITEMS_MAX: usize = 32;
const CLONES_MAX: usize = 2;

/// How the policy assigns the members of a gang that has not started.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Gangs {
    Whole,
    /// The state machine must reject a part of a gang.
    InParts,
    PassedOver,
}

impl World {
    /// Schedules a run of the scheduling policy on the leader, unless one is already pending. Called after the leader has applied
    /// new entries.
    pub(crate) fn ask_policy(&mut self, at: usize) {
        let number = self.hosts[at].number;
        if let Some(process) = &mut self.hosts[at].process
            && !process.policy_due
        {
            process.policy_due = true;
            let when = self.now + self.rng.skewed(500, 20_000);
            self.queue.push(when, SimEvent::Policy { at, number });
        }
    }

    pub(crate) fn policy(&mut self, at: usize, number: u64) {
        if self.paused(at, number, SimEvent::Policy { at, number }).is_none() {
            return;
        }
        let Some(process) = self.hosts[at].process(number) else { return };
        process.policy_due = false;
        let (Some(machine), Some(term)) = (process.apply.machine(), process.apply.leader_term()) else { return };
        let revoked = if self.rng.chance(1_000) { revocations(machine, &mut self.rng) } else { Vec::new() };
        let gangs = if self.rng.chance(500) { Gangs::InParts } else { Gangs::Whole };
        let mut items = assignments(machine, gangs, self.budget.is_unattended);
        // Gangs that do not fit can reserve every free slot. This profile would blame the sick node for that standstill.
        if items.is_empty() && self.options.profile == Profile::Sick {
            items = assignments(machine, Gangs::PassedOver, self.budget.is_unattended);
        }
        fetch_ahead(machine, &mut items);
        let late = late_tasks(machine);
        let direct = if self.rng.chance(2_000) { direct_types(machine, &items, &mut self.rng) } else { Vec::new() };
        if !revoked.is_empty() {
            self.notify(at, Event::Decided { term, body: Body::Revoke(Revoke { items: revoked }) });
        }
        if !late.is_empty() {
            self.notify(at, Event::Decided { term, body: Body::Forecast(Forecast { tasks: late }) });
        }
        if !items.is_empty() || !direct.is_empty() {
            self.notify(at, Event::Decided { term, body: Body::Assign(Assign { items, direct }) });
        }
    }
}

/// Returns revocations for a random selection of the attempts that agents hold.
fn revocations(machine: &Machine, rng: &mut Rng) -> Vec<Revocation> {
    let held = machine.tasks().filter_map(|(id, task)| Some((id, task.epoch(), task.agent()?)));
    let mut item = |(id, epoch, agent): (TaskId, u32, &Arc<str>)| {
        let reason = rng.below(3) as i32;
        rng.chance(3_000).then(|| Revocation { task_id: id.to_vec(), epoch, agent_id: agent.to_string(), reason })
    };
    held.filter_map(&mut item).take(ITEMS_MAX).collect()
}

/// Picks random agents that the state machine may assign tasks to directly, without waiting for the scheduling policy. The
/// permission covers the task type of the first assignment in `items`.
fn direct_types(machine: &Machine, items: &[Assignment], rng: &mut Rng) -> Vec<DirectType> {
    let first = items.first().and_then(|item| TaskId::from_slice(&item.task_id).ok());
    let Some(task) = first.and_then(|id| machine.task(id)) else { return Vec::new() };
    let named = machine.agents().filter(|_| rng.chance(7_000));
    let agents = named
        .map(|(id, agent)| DirectAgent {
            agent_id: id.to_string(),
            agent_epoch: agent.row().agent_epoch,
            ..DirectAgent::default()
        })
        .collect();
    // Use either 0 or the current time instead of computing this timestamp properly. It affects only the order in which tasks are
    // assigned, not correctness.
    let alike_until_cluster_us = machine.cluster_us() * rng.below(2);
    vec![DirectType { task_type: task.row().task_type, agents, alike_until_cluster_us }]
}

/// Returns arbitrary finish-time forecasts for tasks with a deadline, derived from their ids.
fn late_tasks(machine: &Machine) -> Vec<LateTask> {
    let due = machine.tasks().filter(|(_, task)| task.row().deadline_wall_us > 0 && !task.row().expected_late);
    let forecast = |(id, task): (TaskId, &machine::LiveTask)| {
        let ends_in_ms = u64::from(id.0[15]) * 20;
        LateTask { task_id: id.to_vec(), epoch: task.epoch(), ends_in_ms, graph_ends_in_ms: 2 * ends_in_ms }
    };
    due.take(ITEMS_MAX).map(forecast).collect()
}

/// Assigns the remaining ready tasks to busy agents in advance (prefetching). It does not check all the rules, so that the state
/// machine has to reject some assignments, for example when the agent has a free slot by then.
fn fetch_ahead(machine: &Machine, items: &mut Vec<Assignment>) {
    let taken: BTreeSet<Vec<u8>> = items.iter().map(|item| item.task_id.clone()).collect();
    let ready = machine.tasks().filter(|(id, task)| {
        task.status() == Status::Ready && !taken.contains(&id.0[..]) && task.row().ahead_agent_id.is_empty()
    });
    let able = |agent: &machine::AgentState| agent.row().prefetch > 0 && agent.ahead().is_none() && agent.held().next().is_some();
    let agents = machine.agents().filter(|(_, agent)| agent.status() == AgentStatus::Up && able(agent));
    items.extend(ready.zip(agents).map(|((id, task), (agent_id, agent))| Assignment {
        task_id: id.to_vec(),
        epoch: task.epoch(),
        agent_id: agent_id.to_string(),
        agent_epoch: agent.row().agent_epoch,
        ahead: true,
        ..Assignment::default()
    }));
}

/// Assigns ready tasks to agents. Without `heeds_cordons`, a task may be offered to the same cordoned agent for ever.
fn assignments(machine: &Machine, gang_rule: Gangs, heeds_cordons: bool) -> Vec<Assignment> {
    let mut ready: Vec<_> = machine
        .tasks()
        .filter(|(_, t)| t.status() == Status::Ready && !t.is_held_back())
        .map(|(id, t)| (-t.priority(), id))
        .collect();
    ready.sort_unstable();
    let slots = |agent: &machine::AgentState| {
        let total = agent.row().resources.iter().find(|r| r.name == "slots").map_or(0, |r| r.amount);
        total.saturating_sub(agent.used().first().copied().unwrap_or(0))
    };
    let up = machine.agents().filter(|(_, a)| a.status() == AgentStatus::Up && a.row().isolates.is_empty());
    let up = up.filter(|(_, a)| !heeds_cordons || a.row().cordoned_until_cluster_us <= machine.cluster_us());
    let mut free: Vec<_> = up.map(|(id, agent)| (id.clone(), agent, slots(agent))).filter(|(_, _, free)| *free > 0).collect();
    let mut items = Vec::new();
    // Tentative assignments for each gang (a group of tasks that must start together). They are proposed only if every task in
    // the gang has one.
    let mut gangs: BTreeMap<(String, u32), Vec<Assignment>> = BTreeMap::new();
    for (_, id) in ready {
        if free.is_empty() || items.len() >= ITEMS_MAX {
            break;
        }
        let Some(task) = machine.task(id) else { continue };
        let row = task.row();
        let gang = row.start.as_ref().and_then(|rules| rules.gang.clone()).filter(|_| row.attempts == 0);
        if gang.is_some() && gang_rule == Gangs::PassedOver {
            continue;
        }
        let fits = |a: &machine::AgentState, agent_id: &str| {
            (a.row().task_types.is_empty() || a.row().task_types.contains(&row.task_type))
                && !row.excluded_agents.iter().any(|e| e == agent_id)
                && row.requirements.iter().flat_map(|needs| &needs.labels).all(|label| a.row().labels.contains(label))
        };
        let Some(chosen) = free.iter().position(|(agent_id, a, _)| fits(a, agent_id)) else { continue };
        let (agent_id, agent, left) = &mut free[chosen];
        let item = Assignment {
            task_id: id.to_vec(),
            epoch: task.epoch(),
            agent_id: agent_id.to_string(),
            agent_epoch: agent.row().agent_epoch,
            terms: Vec::new(),
            clone: false,
            ahead: false,
            instead_of: String::new(),
        };
        *left -= 1;
        if *left == 0 {
            free.remove(chosen);
        }
        match gang.filter(|_| gang_rule == Gangs::Whole) {
            Some(gang) => gangs.entry((gang.id, gang.size)).or_default().push(item),
            None => items.push(item),
        }
    }
    // Use the remaining free slots to propose second copies (clones) of running tasks. Many of these proposals are invalid, and
    // the state machine must reject them.
    let running = machine.tasks().filter(|(_, task)| task.status() == Status::Running);
    items.extend(running.zip(&free).take(CLONES_MAX).map(|((id, task), (agent_id, agent, _))| Assignment {
        task_id: id.to_vec(),
        epoch: task.epoch(),
        agent_id: agent_id.to_string(),
        agent_epoch: agent.row().agent_epoch,
        terms: Vec::new(),
        clone: true,
        ahead: false,
        instead_of: String::new(),
    }));
    items.extend(
        gangs.into_iter().filter(|((_, size), members)| members.len() >= *size as usize).flat_map(|(_, members)| members),
    );
    items
}
