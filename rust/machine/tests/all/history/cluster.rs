//! Builds commands for agents and cluster membership.

use codec::command::*;

use super::{History, agent_name};
use crate::common::register;

impl History {
    pub(super) fn register_body(agent: u8, slots: u64) -> Body {
        let Body::RegisterAgent(new) = register(&agent_name(agent), &format!("n{}", agent % 3 + 1), slots) else {
            unreachable!()
        };
        // Some registrations include a process id, so that they can be rejected because the agent id is in use.
        let process = if slots.is_multiple_of(2) { vec![slots as u8; 16] } else { Vec::new() };
        Body::RegisterAgent(RegisterAgent { process, ..new })
    }

    pub(super) fn drain_node_body(node: u8, drain: bool) -> Body {
        Body::DrainNode(DrainNode { node_id: format!("n{node}"), drain, deadline_ms: 1_000 })
    }

    /// Builds a membership command. The node with `raft_id` is treated as unreachable, and `SettleMember` uses the member's
    /// current row.
    pub(super) fn member_body(&self, verb: u8, node: u8, other: u8, role: i32, raft_id: u64) -> Body {
        let node_id = format!("n{node}");
        let alive = (1..9).filter(|id| *id != raft_id).collect();
        match verb {
            0 => Body::AddMember(AddMember { node_id, address: format!("host:{raft_id}"), role, alive }),
            1 => Body::RemoveMember(RemoveMember { node_id, alive }),
            2 => Body::ReplaceMember(ReplaceMember { node_id, address: String::new(), alive }),
            3 => Body::AdmitMember(AdmitMember { node_id, raft_id, retires: other.into() }),
            4 => Body::SwapVoter(SwapVoter { learner: node_id, voter: format!("n{other}") }),
            5 => {
                let reason = if role == 0 { String::new() } else { "another hash".to_owned() };
                Body::FenceMember(FenceMember { node_id, reason })
            }
            _ => {
                let row = self.cluster.machine.members().find(|(id, _)| *id == node_id).map(|(_, row)| row.clone());
                let row = row.unwrap_or_default();
                Body::SettleMember(SettleMember { node_id, raft_id: row.raft_id, state: row.state, role: row.role })
            }
        }
    }
}
