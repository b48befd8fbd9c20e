//! Checks that a task's status follows the allowed transitions, and that only a retry reopens an ended task
//! (invariants.md: status-transitions). The table is deliberately independent of the one in the state machine.

use codec::row::Status::{self, *};

/// Returns whether the transition is allowed. `retried` is true if the task's previous event was a retry.
pub fn allowed(from: Status, to: Status, retried: bool) -> bool {
    let next: &[Status] = match from {
        // A task waits for a dependency again when that dependency is retried.
        Delayed | Waiting | Ready | Assigned | Running | Parked | InputRequired if to == Blocked => &[Blocked],
        Blocked => &[Ready, Delayed, Waiting, Failed, Skipped, Cancelled],
        Delayed => &[Ready, Delayed, Failed, Cancelled],
        Waiting => &[Ready, Completed, Failed, Cancelled],
        Ready => &[Ready, Assigned, Delayed, Completed, Failed, Cancelled],
        Assigned => &[Running, Ready, Delayed, Parked, Waiting, Completed, Failed, Cancelling, Cancelled],
        Running => &[Ready, Delayed, Parked, Waiting, InputRequired, Completed, Failed, Cancelling, Cancelled],
        Cancelling => &[Ready, Completed, Failed, Cancelled],
        Parked => &[Ready, Failed, Cancelled],
        InputRequired => &[Ready, Failed, Cancelled],
        Completed | Skipped | Failed | Cancelled if !retried => &[],
        Completed | Skipped | Failed | Cancelled => &[Blocked, Delayed, Waiting, Ready],
    };
    next.contains(&to)
}
