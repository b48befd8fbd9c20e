//! The invariants that are checked after every command. A command that would break one is rejected on every node with
//! `internal_invariant` and changes nothing (invariants.md: refuse-invariant-breach).

use codec::TaskId;
use codec::row::Status;

use crate::core::agent_edits::AgentEdit;
use crate::core::apply_context::{ApplyResult, broken};
use crate::core::forgotten::ForgottenTask;
use crate::core::machine::Machine;
use crate::core::state_context::Counters;
use crate::core::task_edits::TaskEdit;
use crate::tasks::task::status_of;

/// Returns whether a status transition is allowed (invariants.md: status-transitions). `from` is `None` for a new task, which may
/// start in any status that has no agent.
pub(super) fn arrow_allowed(from: Option<Status>, to: Status) -> bool {
    use Status::*;
    match from {
        None => matches!(to, Blocked | Delayed | Waiting | Ready),
        // A task waits for a dependency again when that dependency is retried.
        Some(Delayed | Waiting | Ready | Assigned | Running | Parked | InputRequired) if to == Blocked => true,
        Some(Blocked) => matches!(to, Ready | Delayed | Waiting | Failed | Skipped | Cancelled),
        Some(Delayed) => matches!(to, Ready | Delayed | Failed | Cancelled),
        Some(Waiting) => matches!(to, Ready | Completed | Failed | Cancelled),
        // A ready task completes if it takes the result of an equal task.
        Some(Ready) => matches!(to, Ready | Assigned | Delayed | Completed | Failed | Cancelled),
        Some(Assigned) => {
            matches!(to, Running | Ready | Delayed | Parked | Waiting | Completed | Failed | Cancelling | Cancelled)
        }
        Some(Running) => {
            matches!(to, Ready | Delayed | Parked | Waiting | InputRequired | Completed | Failed | Cancelling | Cancelled)
        }
        // A task goes from `Cancelling` to `Ready` only if it was cancelled just as it was being suspended. Its function has not
        // seen the cancellation, so the task is queued once more to let the function clean up.
        Some(Cancelling) => matches!(to, Ready | Completed | Failed | Cancelled),
        Some(Parked) => matches!(to, Ready | Failed | Cancelled),
        Some(InputRequired) => matches!(to, Ready | Failed | Cancelled),
        // An ended task changes status only when it is retried.
        Some(Completed | Skipped | Failed | Cancelled) => matches!(to, Blocked | Delayed | Waiting | Ready),
    }
}

/// Checks that a task's epoch never decreases and that its agent and end time are consistent with its status.
pub(super) fn check_task(id: TaskId, edit: &TaskEdit) -> ApplyResult {
    let (row, status) = (&edit.row, status_of(&edit.row));
    if let Some(before) = &edit.before {
        if row.epoch < before.epoch {
            return broken(format!("task {id}: epoch {} after {}", row.epoch, before.epoch));
        }
        let new_holder = status.held() && (row.assigned_agent_id != before.agent() || !before.status.held());
        if new_holder && row.epoch == before.epoch {
            return broken(format!("task {id}: a new holder under the old epoch {}", row.epoch));
        }
    }
    if status.held() == row.assigned_agent_id.is_empty() && status != Status::Completed {
        return broken(format!("task {id}: {} with agent {:?}", status.name(), row.assigned_agent_id));
    }
    if !row.ahead_agent_id.is_empty() && status != Status::Ready {
        return broken(format!("task {id}: {} and fetched ahead by {}", status.name(), row.ahead_agent_id));
    }
    if status.ended() != (row.completed_wall_us > 0) {
        return broken(format!("task {id}: {} with end {}", status.name(), row.completed_wall_us));
    }
    Ok(())
}

/// Checks that only an ended task is deleted.
pub(super) fn check_forgotten(task: &ForgottenTask) -> ApplyResult {
    if task.status.ended() { Ok(()) } else { broken(format!("task {}: forgotten while {}", task.id, task.status.name())) }
}

/// Checks that an agent's resource usage does not exceed its capacity. Underflow is checked when resources are released.
pub(super) fn check_agent(id: &str, edit: &AgentEdit) -> ApplyResult {
    let over = edit.row.resources.iter().zip(&edit.used).find(|(total, used)| **used > total.amount);
    match over {
        Some((total, used)) => broken(format!("agent {id}: {used} of {} {} taken", total.amount, total.name)),
        None if edit.used.len() != edit.row.resources.len() => broken(format!("agent {id}: resources and use differ")),
        None => Ok(()),
    }
}

/// Checks that no per-status task count is negative, and that the counts add up to submitted minus deleted tasks.
pub(super) fn check_counts(machine: &Machine, counters: &Counters) -> ApplyResult {
    let mut sum = 0u64;
    for (status, (now, change)) in Status::ALL.iter().zip(machine.meta().tasks_by_status.iter().zip(counters.by_status)) {
        let Some(after) = now.checked_add_signed(change) else {
            return broken(format!("{now} {} tasks, {change} more", status.name()));
        };
        sum += after;
    }
    let expected = machine.meta().tasks_submitted + counters.submitted - machine.meta().tasks_forgotten - counters.forgotten;
    if sum != expected {
        return broken(format!("{sum} tasks by status, {expected} submitted and not forgotten"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ended_task_opens_as_a_new_one_does() {
        for from in Status::ALL.into_iter().filter(|s| s.ended()) {
            assert!(Status::ALL.into_iter().all(|to| !arrow_allowed(Some(from), to) || arrow_allowed(None, to)), "{from:?}");
        }
        assert!(arrow_allowed(Some(Status::Failed), Status::Ready));
    }

    #[test]
    fn only_a_ready_task_is_assigned() {
        let from: Vec<_> = Status::ALL.into_iter().filter(|s| arrow_allowed(Some(*s), Status::Assigned)).collect();
        assert_eq!(from, [Status::Ready]);
        assert!(!arrow_allowed(None, Status::Assigned));
    }
}
