//! The bits of a batch's `flags` column. The policy uses 64 and 128 for flags of its own.

use codec::TaskId;
use codec::row::TaskRow;

use super::Live;

/// The client allows the task to be preempted by a more urgent task.
pub const PREEMPTIBLE: u16 = 1;
/// An attempt saved a checkpoint, from which the next attempt resumes.
pub const CHECKPOINTED: u16 = 2;
/// Two attempts of the task can safely run at the same time.
pub const IDEMPOTENT: u16 = 4;
/// The task has been sent in advance to the agent in the `agent` column, which starts it when it has a free slot.
pub const AHEAD: u16 = 8;
/// The ready task has failed at least twice, has one attempt left, and may wait for a better agent. See [`has_last_chance`].
pub const LAST_CHANCE: u16 = 16;
/// The ready task resumes after a wait, and the `agent` column holds the agent that ran it last.
pub const RESUMES: u16 = 32;
pub const HAS_STEPS: u16 = 1 << 8;
/// The attempt has begun an effect whose outcome is not recorded yet.
pub const IN_EFFECT: u16 = 1 << 9;
/// The task was submitted in a gang. Unlike the `gang` column, this stays set once the gang has started.
pub const IN_GANG: u16 = 1 << 10;
/// The `priority` column holds the priority of a more urgent task that waits for this one's claims.
pub const BORROWS_PRIORITY: u16 = 1 << 11;
/// The attempt has ended because its function waits.
pub const SUSPENDED: u16 = 1 << 12;
/// The attempt has failed with an error that rules out a retry.
pub const NOT_RETRYABLE: u16 = 1 << 13;

/// Returns the flags that follow from a task's row.
pub fn of(task: &TaskRow) -> u16 {
    let flag = |holds: bool, flag: u16| if holds { flag } else { 0 };
    flag(task.preemptible, PREEMPTIBLE)
        | flag(task.has_checkpoint, CHECKPOINTED)
        | flag(may_be_doubled(task), IDEMPOTENT)
        | flag(!task.ahead_agent_id.is_empty(), AHEAD)
        | flag(task.steps.is_some(), HAS_STEPS)
        | flag(task.steps.as_ref().is_some_and(|steps| steps.open_effects > 0), IN_EFFECT)
        | flag(task.start.as_ref().is_some_and(|rules| rules.gang.is_some()), IN_GANG)
}

fn may_be_doubled(task: &TaskRow) -> bool {
    task.idempotent
        && !task.confirm_start
        && !task.has_claims()
        && task.session().is_none()
        && task.steps.is_none()
        && task.clone_id.is_empty()
        && task.reservation.is_none()
        && task.quota.is_empty()
}

/// A wait must not break the order of a concurrency key, or a time limit of the task or of an ancestor. The policy itself keeps
/// the task's own deadline.
pub fn has_last_chance(task: &TaskRow, live: &dyn Live) -> bool {
    if task.failures < 2 || task.failures + 1 < machine::max_attempts_of(task) {
        return false;
    }
    let has_key = task.start.as_ref().is_some_and(|rules| rules.concurrency.is_some());
    let parent_of = |row: &TaskRow| live.task(TaskId::from_slice(&row.parent_id).ok()?);
    let mut ancestors = std::iter::successors(parent_of(task), |row| parent_of(row));
    let is_awaited_in_time = ancestors.any(|row| row.total_ms > 0 || row.deadline_wall_us > 0 || row.cancel_requested);
    !has_key && !is_awaited_in_time && task.queue_ms == 0 && task.total_ms == 0 && !task.cancel_requested
}
