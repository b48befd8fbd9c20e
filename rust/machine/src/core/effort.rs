//! Limits the memory and time of one command, since a small command can touch very many rows.
//!
//! The *effort* of a command is an estimate of the bytes of memory needed to apply it. Time spent comparing resource patterns is
//! converted to bytes and added
//! (invariants.md: bounded-apply).
//! The estimate is computed from the rows that the command reads and writes, so it is the same on every node. Changing the
//! formula requires a new machine version.
//!
//! Once a log entry has used `EFFORT_PORTION` bytes, work that can wait is left to later commands. A request that cannot be split
//! is rejected if it exceeds `EFFORT_MAX`.

use codec::Refusal;
use codec::command::Body;

use crate::core::apply_context::{ApplyContext, ApplyResult, refuse};
use crate::core::limits::{EFFORT_MAX, EFFORT_PORTION, ENTRY_EFFORT_MAX, LIGHT_EFFORT_MAX};

/// Returns the estimated memory, in bytes, that a command needs to modify a task row of the given encoded size. The row exists
/// three times: decoded, in the pending write, and in the table of live tasks.
pub(crate) fn row_effort(bytes: usize) -> usize {
    2_048 + 3 * bytes
}

/// Tracks the effort (estimated memory and time) of the current command.
#[derive(Default)]
pub(crate) struct Effort {
    /// The estimated memory, in bytes, used by the earlier commands in the same log entry.
    pub(crate) earlier: usize,
    /// The estimated memory, in bytes, used by the task rows that the command has read or created.
    rows: usize,
    /// Number of bytes that the command has written to store answers to tasks' questions. Each new answer rewrites all of that
    /// task's earlier answers too.
    answered_bytes: usize,
    /// True if the command may be rejected for needing too much memory or time.
    pub(crate) may_refuse: bool,
}

impl Effort {
    /// Counts a task row of the given encoded size that the command has read or created.
    pub(crate) fn add_row(&mut self, bytes: usize) {
        self.rows += row_effort(bytes);
    }

    pub(crate) fn add_answer(&mut self, bytes: usize) {
        self.answered_bytes += bytes;
    }

    pub(crate) fn answered_bytes(&self) -> usize {
        self.answered_bytes
    }
}

/// Returns whether a command may be rejected for needing too much memory or time. That is safe only if a client can split or
/// retry the request. Rejecting agent reports, cancellations or the leader's own commands would leave tasks stuck, so their work
/// is spread over several commands instead.
pub(crate) fn may_be_refused(body: &Body) -> bool {
    let adds_tasks =
        matches!(body, Body::Submit(_) | Body::Expand(_) | Body::Plan(_) | Body::CallTasks(_) | Body::FireSchedule(_));
    let adds_items = matches!(body, Body::CallMap(_) | Body::AdvanceMap(_));
    let copies_rows = matches!(body, Body::Retry(_) | Body::Fork(_) | Body::Txn(_) | Body::PutKey(_) | Body::DeleteKey(_));
    adds_tasks || adds_items || copies_rows
}

impl ApplyContext<'_> {
    /// Returns the estimated memory, in bytes, that the command has used so far. The multipliers reflect how often events and
    /// rows are copied before they are stored.
    pub(crate) fn effort(&self) -> usize {
        self.effort.rows + 4 * self.state.events.bytes() + 3 * self.state.written_bytes + self.admission.claims_effort()
    }

    /// Returns whether this log entry has used up its allowance of memory and time (`EFFORT_PORTION`). If so, any work that can
    /// wait must be left to a later command.
    pub(crate) fn has_had_its_portion(&self) -> bool {
        self.effort.earlier + self.effort() >= EFFORT_PORTION && self.state.bounds_effort()
    }

    /// Rejects a request that needs more memory or time than `EFFORT_MAX` allows. Also rejects an expensive request if the
    /// earlier requests in the same log entry have already exceeded `ENTRY_EFFORT_MAX`.
    pub(crate) fn check_effort(&self) -> ApplyResult {
        let effort = self.effort();
        if effort <= LIGHT_EFFORT_MAX || !self.effort.may_refuse || !self.state.bounds_effort() {
            return Ok(());
        }
        if effort > EFFORT_MAX && self.admission.claims_effort() > effort / 2 {
            let detail = "the patterns in reads and writes would have to be compared with too many others: give them different \
                          beginnings before the first *, or split the request";
            return refuse(Refusal::TooLarge, "", detail);
        }
        if effort > EFFORT_MAX {
            let detail = format!(
                "the tasks and values that this request reads and writes would take more than {} MiB of memory: split it into \
                 smaller requests",
                EFFORT_MAX >> 20
            );
            return refuse(Refusal::TooLarge, "", detail);
        }
        if self.effort.earlier > ENTRY_EFFORT_MAX {
            return refuse(Refusal::TooMany, "", "too many large requests arrived at the same moment: retry this one");
        }
        Ok(())
    }
}
