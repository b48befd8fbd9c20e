//! Checks that the healed cluster loses every agent whose process has died (invariants.md: dead-agent-is-lost).

use std::collections::BTreeMap;

use codec::row::AgentStatus;
use machine::Machine;

use super::{Check, broken};
use crate::agent::Agent;
use crate::queue::Time;

/// Time within which a dead agent must be lost. It is two leases, because one more election may follow the last fault.
const LOST_US: Time = 8_000_000;

#[derive(Default)]
pub struct Liveness {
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
