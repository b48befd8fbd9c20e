//! Checks the invariants of the claims and locks that tasks keep between attempts.

use codec::TaskId;
use codec::row::{HeldBack, LockHold, LockRow, Status, TaskRow};

use super::Cluster;

pub fn keeps_claims(row: &TaskRow) -> bool {
    row.holding.as_ref().is_some_and(|holding| holding.claims)
}

/// Whether one of the two tasks descends from the other.
pub fn are_in_line(cluster: &Cluster, one: TaskId, other: TaskId) -> bool {
    let parent = |id: &TaskId| TaskId::from_slice(&cluster.row(*id)?.parent_id).ok();
    let descends = |id: TaskId, from: TaskId| std::iter::successors(parent(&id), parent).any(|above| above == from);
    descends(one, other) || descends(other, one)
}

fn task_of(hold: &LockHold) -> Option<TaskId> {
    TaskId::from_slice(&hold.owner.as_ref()?.task_id).ok()
}

fn will_run_again(row: &TaskRow) -> bool {
    !row.status().ended() && row.status() != Status::Parked
}

/// Checks that a task keeps claims or locks only if it will run again without an operator, and has not opted out.
pub fn check(cluster: &Cluster) {
    for (id, row) in cluster.rows.tasks() {
        let Some(holding) = &row.holding else { continue };
        assert!(will_run_again(&row), "{id} is {} and has {holding:?}", row.status().name());
        let is_suspended = matches!(row.status(), Status::Waiting | Status::InputRequired);
        let has_opted_out = row.releases_while_waiting && is_suspended;
        assert!(!(has_opted_out && (holding.claims || holding.key)), "{id} has opted out of holding");
    }
}

/// Checks that a kept lock belongs to a task that will run again, and that any conflicting holder is its ancestor or descendant.
pub fn check_lock(cluster: &Cluster, lock: &LockRow) {
    for placeholder in lock.waiting.iter().filter(|wait| wait.is_placeholder) {
        let task = placeholder.owner.as_ref().and_then(|owner| cluster.row(TaskId::from_slice(&owner.task_id).ok()?));
        assert_eq!(task.expect("a task").held_back(), HeldBack::Lock, "{lock:?}");
    }
    for kept in lock.holders.iter().filter(|hold| hold.kept) {
        let task = task_of(kept).expect("only tasks keep locks");
        assert!(will_run_again(&cluster.row(task).expect("a task")), "{lock:?}");
        for other in lock.holders.iter().filter(|other| !(other.shared && kept.shared)) {
            assert!(task_of(other).is_some_and(|other| other == task || are_in_line(cluster, task, other)), "{lock:?}");
        }
    }
}
