//! The rules that derive an agent's assignments and commands from stored rows.

use codec::row::{AgentRow, AgentStatus, BudgetId, Cf, DrainState, MemberRow, StateRead, Status, TaskRow, current_budget};

use super::{CommandKind, Result, StreamError, get};

/// Returns the epoch of the attempt that the agent should run, now or as soon as it has a free slot. Returns `None` if the task
/// is not meant for this agent.
pub fn assigned_epoch(agent_id: &str, task: &TaskRow) -> Option<u32> {
    match task.status() {
        Status::Assigned | Status::Running if task.assigned_agent_id == agent_id => Some(task.epoch),
        Status::Cancelling if task.assigned_agent_id == agent_id && may_clean_up(task) => Some(task.epoch),
        // A task that was sent to the agent in advance has no attempt yet, so it will start with the next epoch.
        Status::Ready if task.ahead_agent_id == agent_id && !agent_id.is_empty() => Some(task.epoch + 1),
        _ => None,
    }
}

/// Returns whether a task that is being cancelled must still be sent to the agent, so that its suspended function can clean up.
/// This is the case for the final attempt that is started after a cancel request, and for an attempt that was cancelled between
/// its assignment and its start.
fn may_clean_up(task: &TaskRow) -> bool {
    task.cancel_requested || (task.started_cluster_us == 0 && task.steps.as_ref().is_some_and(|steps| steps.may_clean_up))
}

/// Returns whether the task was cancelled between its assignment to this agent and its start, and has nothing to clean up.
pub fn is_cancelled_before_start(agent_id: &str, task: &TaskRow) -> bool {
    let is_cancelling = task.status() == Status::Cancelling && task.assigned_agent_id == agent_id;
    is_cancelling && task.started_cluster_us == 0 && !may_clean_up(task)
}

/// The command that stops an attempt which the agent holds, with its reason.
///
/// Returns `None` while the attempt may go on, and also when this node has not applied the assignment yet.
pub fn stop_command(agent_id: &str, epoch: u32, task: &TaskRow) -> Option<(CommandKind, String)> {
    if task.epoch < epoch {
        return None;
    }
    if task.epoch == epoch && task.assigned_agent_id == agent_id && task.status().held() {
        // If `cancel_requested` is set, the assignment already informed the agent of the cancellation. A separate cancel command
        // would interrupt the function's cleanup.
        return (task.status() == Status::Cancelling && !task.cancel_requested)
            .then(|| (CommandKind::Cancel, last_reason(task).unwrap_or_else(|| "cancelled".to_owned())));
    }
    let status = task.status();
    let is_explained_by_status = was_ended_by(agent_id, epoch, task) || (status.ended() && status != Status::Cancelled);
    let reason = if is_explained_by_status { None } else { last_reason(task) };
    Some((CommandKind::Revoke, reason.unwrap_or_else(|| status.name().to_owned())))
}

/// Whether the agent itself has ended this attempt.
pub fn was_ended_by(agent_id: &str, epoch: u32, task: &TaskRow) -> bool {
    task.finished_by == agent_id && task.finished_epoch == epoch
}

/// The newest reason in the task's timeline.
fn last_reason(task: &TaskRow) -> Option<String> {
    task.timeline.iter().rev().find(|event| !event.reason.is_empty()).map(|event| event.reason.clone())
}

/// Describes the first overdrawn budget that the attempt spends from.
pub fn overdrawn(rows: &dyn StateRead, task: &TaskRow) -> Result<Option<String>> {
    for id in task.reservation.iter().flat_map(|reservation| &reservation.budgets) {
        let budget = current_budget(rows, &task.tenant, id).map_err(StreamError::Read)?;
        let budget = budget.filter(|budget| budget.applies_to(&task.tenant)).unwrap_or_default();
        if let Some(unit) = budget.units.iter().find(|unit| unit.left() < 0) {
            return Ok(Some(format!("{} has no {} left", BudgetId(id).subject(), unit.name)));
        }
    }
    Ok(None)
}

/// Returns "agent" or "node" if one of the two is draining.
pub fn drain_reason(rows: &dyn StateRead, agent: &AgentRow) -> Result<Option<&'static str>> {
    if agent.status() == AgentStatus::Draining {
        return Ok(Some("agent"));
    }
    let member: Option<MemberRow> = get(rows, Cf::Member, agent.node_id.as_bytes())?;
    Ok(member.is_some_and(|member| member.drain() != DrainState::None).then_some("node"))
}
