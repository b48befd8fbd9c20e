//! Checks two properties. Once the faults have ended, the cluster declares every agent lost whose process has died
//! (invariants.md: dead-agent-is-lost). A task that must run alone, because it may crash agents, does not wait while a suitable
//! agent is idle (invariants.md: no-wait-beside-idle-agent).

use std::collections::BTreeMap;

use codec::row::{AgentStatus, HeldBack};
use machine::Machine;
use machine::limits::ISOLATION_TASKS_MAX;

use super::{Check, broken};
use crate::agent::Agent;
use crate::queue::Time;

/// Time within which a dead agent must be lost. It is two leases, because one more election may follow the last fault.
const LOST_US: Time = 8_000_000;

#[derive(Default)]
pub struct Liveness {
    /// Whether the liveness checks are on. They run only in `Profile::Liveness`, where tasks must finish without an operator's
    /// help.
    pub is_checked: bool,
    /// The epochs of the live registrations that no process uses, each with the time at which that was first seen.
    unused_since: BTreeMap<u64, Time>,
}

impl Liveness {
    /// Call this at short intervals, once the faults are healed and the cluster has a leader.
    pub fn look(&mut self, machine: &Machine, agents: &[Agent], now: Time) -> Check {
        let before = std::mem::take(&mut self.unused_since);
        for (id, agent) in machine.agents() {
            let epoch = agent.row().agent_epoch;
            if matches!(agent.status(), AgentStatus::Lost | AgentStatus::Left) || agents.iter().any(|one| one.epoch == epoch) {
                continue;
            }
            let since = before.get(&epoch).copied().unwrap_or(now);
            if now > since + LOST_US {
                let text = format!("{id} has had no process for {} ms, but epoch {epoch} is still live", (now - since) / 1_000);
                return broken("every dead agent is lost", text);
            }
            self.unused_since.insert(epoch, since);
        }
        Ok(())
    }

    /// Returns true if the cluster has marked every dead agent as lost.
    pub fn is_settled(&self) -> bool {
        self.unused_since.is_empty()
    }
}

/// Checks that no task that must run alone is waiting while a suitable agent is idle.
///
/// Call this after every entry, because the agent's next command would start the task and hide the bug. The check skips cases in
/// which a task may have to wait for the periodic search for idle agents, such as a task that excludes some agents.
pub fn no_wait_beside_idle_agent(machine: &Machine) -> Check {
    let held_back = machine.tasks().filter(|(_, task)| task.is_held_back()).map(|(id, task)| (id, task.row()));
    let waiting: Vec<_> = held_back.filter(|(_, row)| row.held_back() == HeldBack::Isolation).collect();
    if waiting.len() > ISOLATION_TASKS_MAX {
        return Ok(());
    }
    for (id, task) in waiting.iter().filter(|(_, row)| row.start.is_none() && row.excluded_agents.is_empty()) {
        for (name, agent) in machine.agents() {
            let (row, is_unused) = (agent.row(), agent.used().iter().all(|used| *used == 0));
            let is_open = agent.status() == AgentStatus::Up && row.isolates.is_empty() && row.cordoned_until_cluster_us == 0;
            if is_unused && is_open && machine::tasks_at_once(row, task) > 0 {
                return broken("no task waits beside an idle agent", format!("{id} waits to run alone, but {name} is idle"));
            }
        }
    }
    Ok(())
}
