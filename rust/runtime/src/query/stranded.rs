//! Finds the task types that are left without an agent while a node is drained.

use std::collections::{BTreeSet, HashSet};

use codec::Message;
use codec::row::{self, AgentRow, AgentStatus, Cf, DrainState, MemberRow, StateRead, Status, TaskRow, index};
use store::live;

use super::agent::works_for;
use super::{Result, limits, task_row};

/// The statuses of tasks that will need an agent, the most urgent first.
const WAITING: [Status; 5] = [Status::Ready, Status::Delayed, Status::Waiting, Status::InputRequired, Status::Blocked];
/// Maximum number of different combinations of tenant, type and requirements that are compared with the agents.
const KINDS_MAX: usize = 2_000;

/// Returns the types of the tasks that an agent of the drained node could run, but no agent that remains in service. It checks
/// the types that the node's agents have declared, and the requirements of up to [`limits::PAGE_SCAN_MAX`] waiting tasks.
pub fn stranded_task_types(rows: &dyn StateRead, node_id: &str) -> Result<Vec<String>> {
    let (drained, remaining) = agents(rows, node_id)?;
    if drained.is_empty() {
        return Ok(Vec::new());
    }
    let declared = drained.iter().flat_map(|agent| {
        let tenant = agent.only_tenant().unwrap_or("default");
        agent
            .task_types
            .iter()
            .map(move |name| Ok(TaskRow { tenant: tenant.into(), task_type: name.clone(), ..TaskRow::default() }))
    });
    let mut ids = Vec::new();
    for prefix in WAITING.map(live::status_prefix) {
        rows.scan(Cf::Index, &prefix, &prefix, &mut |key, _| {
            let has_room = ids.len() < limits::PAGE_SCAN_MAX;
            ids.extend(index::id_at_end(key).filter(|_| has_room));
            has_room
        })?;
    }
    let (mut kinds, mut stranded) = (HashSet::new(), BTreeSet::new());
    for task in declared.chain(ids.into_iter().filter_map(|id| task_row(rows, id).transpose())) {
        let task = task?;
        let kind = (task.tenant.clone(), task.task_type.clone(), task.requirements.as_ref().map(Message::encode_to_vec));
        let can_run = |agent: &AgentRow| works_for(agent, &task.tenant) && machine::tasks_at_once(agent, &task) > 0;
        // A task that joins the results of its children needs no agent.
        if task.join.is_none() && kinds.insert(kind) && drained.iter().any(can_run) && !remaining.iter().any(can_run) {
            stranded.insert(task.task_type);
        }
        if kinds.len() >= KINDS_MAX {
            break;
        }
    }
    Ok(stranded.into_iter().collect())
}

/// Returns the agents that are up on the given node, and those that are up on machines that are not being drained.
fn agents(rows: &dyn StateRead, node_id: &str) -> Result<(Vec<AgentRow>, Vec<AgentRow>)> {
    let mut up = Vec::new();
    rows.scan(Cf::Agent, b"", b"", &mut |_, value| {
        match row::decode::<AgentRow>(value) {
            Ok(agent) if agent.status() != AgentStatus::Up => {}
            agent => up.push(agent),
        }
        true
    })?;
    let (mut drained, mut remaining) = (Vec::new(), Vec::new());
    for agent in up {
        let agent = agent?;
        let node: Option<MemberRow> = super::get(rows, Cf::Member, agent.node_id.as_bytes())?;
        if agent.node_id == node_id {
            drained.push(agent);
        } else if node.is_none_or(|node| node.drain() == DrainState::None) {
            remaining.push(agent);
        }
    }
    Ok((drained, remaining))
}
