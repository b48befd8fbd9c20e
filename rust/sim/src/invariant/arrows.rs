//! Status moves only along the arrows, and what has ended opens again only by a retry
//! (invariants.md: status-transitions). The table is written down a second time here, not taken from the machine.

use codec::row::Status::{self, *};

/// `retried`: the event before said that the task is retried.
pub fn allowed(from: Status, to: Status, retried: bool) -> bool {
    let next: &[Status] = match from {
        Blocked => &[Ready, Delayed, Failed, Skipped, Cancelled],
        Delayed => &[Ready, Delayed, Failed, Cancelled],
        Waiting => &[Ready, Completed, Failed, Cancelled],
        Ready => &[Ready, Assigned, Delayed, Failed, Cancelled],
        Assigned => &[Running, Ready, Delayed, Parked, Waiting, Completed, Failed, Cancelling, Cancelled],
        Running => &[Ready, Delayed, Parked, Waiting, InputRequired, Completed, Failed, Cancelling, Cancelled],
        Cancelling => &[Completed, Failed, Cancelled],
        Parked => &[Ready, Failed, Cancelled],
        InputRequired => &[Ready, Failed, Cancelled],
        Completed | Skipped | Failed | Cancelled if !retried => &[],
        Completed | Skipped => &[Blocked, Delayed, Ready],
        Failed | Cancelled => &[Blocked, Delayed, Waiting, Ready],
    };
    next.contains(&to)
}
