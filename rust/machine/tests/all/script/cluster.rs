//! Parses scenario commands for agents and cluster membership.

use codec::command::*;
use codec::row::{self, MemberRole, MemberState};

use super::{Scenario, Words};
use crate::common::register;

impl Scenario {
    /// Parses commands that register, remove or drain agents, or that drain a node.
    pub(crate) fn agent_command(words: &Words<'_>) -> Option<Body> {
        Some(match words.at(0) {
            // Syntax: `agent NAME [node=n1] [slots=1] [prefetch=1] [process=] [request=] [stop_ms=] [old]`. An `old` agent
            // does not support steps. `attempts=` and `run_ms=` are its defaults for the type of the scenario's tasks.
            "agent" => {
                let node = words.options.get("node").copied().unwrap_or("n1");
                let Body::RegisterAgent(agent) = register(words.at(1), node, words.number("slots").unwrap_or(1)) else {
                    unreachable!()
                };
                let prefetch = words.number("prefetch").map_or(agent.prefetch, |n| n as u32);
                let own =
                    words.options.get("tenant").map(|tenant| Label { key: row::TENANT_LABEL.into(), value: (*tenant).into() });
                let drawn = |name: &str| words.number(name).map_or(Vec::new(), |n| vec![n as u8; 16]);
                let (process, request) = (drawn("process"), drawn("request"));
                let stops = words.options.get("stop_ms").map(|ms| Label { key: row::STOP_LABEL.into(), value: (*ms).into() });
                let labels = agent.labels.iter().filter(|_| !words.flag("old")).cloned().chain(stops).chain(own).collect();
                let spec = crate::common::spec(codec::TaskId::default());
                let retry = words.number("attempts").map(|n| RetryPolicy { max_attempts: n as u32, ..RetryPolicy::default() });
                let run_ms = words.number("run_ms").unwrap_or(0);
                let has_defaults = retry.is_some() || run_ms > 0;
                let defaults = Vec::from_iter(has_defaults.then_some(TypeDefaults { task_type: spec.task_type, retry, run_ms }));
                let gpus = words.number("gpus").into_iter().flat_map(|gpus| [("gpu", gpus * 10), ("gpu/device", 10)]);
                let gpus = gpus.map(|(name, amount)| codec::command::Amount { name: name.into(), amount });
                let resources = gpus.chain(agent.resources.iter().cloned()).collect();
                Body::RegisterAgent(RegisterAgent { resources, prefetch, labels, process, request, defaults, ..agent })
            }
            "leave" => Body::LeaveAgent(LeaveAgent { agent_id: words.at(1).into() }),
            "reset" => Body::ResetAgent(ResetAgent { agent_id: words.at(1).into() }),
            // Syntax: `drain AGENT [lasting]` or `resume AGENT`
            verb @ ("drain" | "resume") => Body::DrainAgent(DrainAgent {
                agent_id: words.at(1).into(),
                drain: verb == "drain",
                is_lasting: words.flag("lasting"),
            }),
            // Syntax: `drain-node NODE [ms=]` or `resume-node NODE`
            verb @ ("drain-node" | "resume-node") => Body::DrainNode(DrainNode {
                node_id: words.at(1).into(),
                drain: verb == "drain-node",
                deadline_ms: words.number("ms").unwrap_or(3_600_000),
            }),
            _ => return None,
        })
    }

    /// Parses membership commands. The option `dead=1,2` lists the Raft ids that the leader cannot reach.
    pub(crate) fn member_command(&self, words: &Words<'_>) -> Option<Body> {
        let node_id = words.at(1).to_owned();
        let dead: Vec<u64> = words.list("dead").iter().filter_map(|id| id.parse().ok()).collect();
        let alive = (1..100).filter(|id| !dead.contains(id)).collect();
        let address = words.options.get("at").map(|a| (*a).to_owned()).unwrap_or_default();
        let raft_id = words.number("id").unwrap_or_default();
        Some(match words.at(0) {
            // Syntax: `add NODE [at=host:port] [role=learner] [dead=]`
            "add" => {
                let name = words.options.get("role").copied().unwrap_or("voter");
                let role = MemberRole::ALL.into_iter().find(|r| r.name() == name).expect("a role");
                Body::AddMember(AddMember { node_id, address, role: role as i32, alive })
            }
            // Syntax: `remove NODE [dead=]` or `replace NODE [at=] [dead=]`
            "remove" => Body::RemoveMember(RemoveMember { node_id, alive }),
            "replace" => Body::ReplaceMember(ReplaceMember { node_id, address, alive }),
            // Syntax: `admit NODE id= [retires=]`, `swap LEARNER VOTER` or `settle NODE [late]`
            "admit" => Body::AdmitMember(AdmitMember { node_id, raft_id, retires: words.number("retires").unwrap_or_default() }),
            "swap" => Body::SwapVoter(SwapVoter { learner: node_id, voter: words.at(2).into() }),
            // Syntax: `fence NODE REASON` or `unfence NODE`
            "fence" => Body::FenceMember(FenceMember { node_id, reason: words.at(2).into() }),
            "unfence" => Body::FenceMember(FenceMember { node_id, reason: String::new() }),
            "settle" => {
                let (_, row) = self.cluster.machine.members().find(|(id, _)| *id == node_id)?;
                let state = if words.flag("late") { MemberState::Replacing as i32 } else { row.state };
                Body::SettleMember(SettleMember { raft_id: row.raft_id, state, role: row.role, node_id })
            }
            _ => return None,
        })
    }
}
