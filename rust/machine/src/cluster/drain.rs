//! Draining nodes: their agents keep what they hold until a deadline, and get nothing new.

use std::sync::Arc;

use codec::command::DrainNode;
use codec::row::{DrainState, EventKind};
use codec::{Outcome, Refusal};

use crate::Signal;
use crate::cluster::membership::drain_state;
use crate::core::apply_context::{ApplyContext, Step, refuse};
use crate::core::limits::DURATION_MS_MAX;

/// From this version on, a drain that is under way takes a new deadline.
const NEW_DEADLINE_VERSION: u32 = 3;

impl ApplyContext<'_> {
    /// Takes a node's agents out of service: they keep what they hold until the deadline.
    pub(crate) fn drain_node(&mut self, command: &DrainNode) -> Step<Outcome> {
        let Some(row) = self.state.member(&command.node_id).cloned() else {
            return refuse(Refusal::NotFound, "", format!("no node {}", command.node_id));
        };
        let state = drain_state(&row);
        let until = self.state.cluster_us + command.deadline_ms.min(DURATION_MS_MAX) * 1_000;
        let other_deadline = state == DrainState::Draining
            && until != row.drain_until_cluster_us
            && self.machine.meta().machine_version >= NEW_DEADLINE_VERSION;
        if (state != DrainState::None) == command.drain && !(command.drain && other_deadline) {
            return Ok(Outcome { replayed: true, ..Outcome::accepted(row.revision) });
        }
        if command.drain {
            self.state.set_drain(&command.node_id, DrainState::Draining, until, EventKind::NodeDraining);
            self.idle_nodes.insert(command.node_id.clone());
        } else {
            self.state.set_drain(&command.node_id, DrainState::None, 0, EventKind::NodeResumed);
        }
        for agent in self.agents_of_node(&command.node_id) {
            self.cancel_prefetch_of(&agent, "node_draining")?;
            self.state.signals.push(Signal::AgentChanged { agent: agent.clone() });
            self.state.signals.push(Signal::Command { task: None, agent });
        }
        Ok(Outcome::accepted(self.state.revision))
    }

    /// The drain's deadline has passed: what its agents still hold goes back.
    pub(crate) fn expire_drain(&mut self, node_id: &str) -> Step<bool> {
        let Some(row) = self.state.member(node_id) else { return Ok(false) };
        if drain_state(row) != DrainState::Draining || row.drain_until_cluster_us > self.state.cluster_us {
            return Ok(false);
        }
        for agent in self.agents_of_node(node_id) {
            self.revoke_all_attempts(&agent, "node_drained")?;
        }
        self.state.set_drain(node_id, DrainState::Drained, 0, EventKind::NodeDrained);
        Ok(true)
    }

    /// Draining nodes whose agents hold nothing any more are drained. Runs last in every command.
    pub(crate) fn finish_drains(&mut self) {
        for node_id in std::mem::take(&mut self.idle_nodes) {
            if self.state.node_drain(&node_id) != DrainState::Draining {
                continue;
            }
            let idle = self.agents_of_node(&node_id).iter().all(|agent| self.held_by(agent).is_empty());
            if idle {
                self.state.set_drain(&node_id, DrainState::Drained, 0, EventKind::NodeDrained);
            }
        }
    }

    fn agents_of_node(&self, node_id: &str) -> Vec<Arc<str>> {
        let agents = self.machine.agents.iter().filter(|(_, agent)| agent.row.node_id == node_id);
        agents.map(|(id, _)| id.clone()).collect()
    }
}
