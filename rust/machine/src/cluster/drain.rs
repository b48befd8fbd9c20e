//! Node draining. The agents of a draining node keep their tasks until a deadline but receive no new ones.

use std::sync::Arc;

use codec::command::DrainNode;
use codec::row::{DrainState, EventKind};
use codec::{Outcome, Refusal};

use crate::Signal;
use crate::cluster::membership::drain_state;
use crate::core::apply_context::{ApplyContext, ApplyResult, refuse};
use crate::core::limits::DURATION_MS_MAX;

/// First machine version in which the deadline of a drain in progress can be changed.
const NEW_DEADLINE_VERSION: u32 = 3;

impl ApplyContext<'_> {
    /// Starts or stops draining a node. While it drains, its agents keep their current tasks until the deadline.
    pub(crate) fn drain_node(&mut self, command: &DrainNode) -> ApplyResult<Outcome> {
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
            self.agents.note_idle_node(&command.node_id);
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

    /// Finishes a drain whose deadline has passed, requeuing the tasks that the node's agents still hold.
    pub(crate) fn expire_drain(&mut self, node_id: &str) -> ApplyResult<bool> {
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

    /// Marks draining nodes as drained once their agents hold no tasks. Runs at the end of every command.
    pub(crate) fn finish_drains(&mut self) {
        while let Some(node_id) = self.agents.pop_idle_node() {
            if self.state.node_drain(&node_id) != DrainState::Draining {
                continue;
            }
            let idle = self.agents_of_node(&node_id).iter().all(|agent| self.agents.held_by(agent).is_empty());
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
