//! Makes the runs of one schedule execute one after the other (invariants.md: runs-take-turns). The same code orders a session's
//! turns, by treating the session as a schedule and each turn as a run (invariants.md: turns-keep-order).
//!
//! A run lasts as long as any of its tasks is live or any of their attempts is stopping. The tasks of later runs are blocked. The
//! index of runs does not show the current command's changes, so the command that ends a run cannot start the next one. It sets a
//! timer that does so.

use std::collections::BTreeSet;

use codec::TaskId;
use codec::command::Cancel;
use codec::row::{AdmissionBacklogRow, OrderedRun, PendingCancelRow};

use crate::admission::hold_index::Tenures;
use crate::core::apply_context::{ApplyContext, ApplyResult};
use crate::core::limits::OVERLAP_GRACE_MS;
use crate::core::machine::Machine;

/// Prefix of the names of the timers. Like the timer of the deadlock search, they are stored as an `AdmissionBacklogRow`.
const TIMER: &[u8] = &[0, 0xfd];

pub(super) fn schedule_of_timer(name: &[u8]) -> Option<&[u8]> {
    name.strip_prefix(TIMER)
}

#[derive(Default)]
pub(super) struct RunEdits {
    /// The tasks and stopping attempts that the command has ended.
    ended: BTreeSet<(OrderedRun, TaskId)>,
    /// True if the command has made a task wait for an earlier run.
    has_new_waiter: bool,
}

impl Machine {
    /// Returns the live tasks and the aliases of the stopping attempts of a schedule's runs, starting with the first run.
    pub(crate) fn runs_of(&self, schedule: &[u8]) -> impl Iterator<Item = &(OrderedRun, TaskId)> {
        let from = (OrderedRun { schedule: schedule.to_vec(), turn: 0 }, TaskId([0; 16]));
        self.holds.runs.range(from..).take_while(move |(run, _)| run.schedule == schedule)
    }

    /// Returns the live tasks that were submitted as a schedule's runs, without their descendants.
    pub(crate) fn roots_of_runs(&self, schedule: &[u8]) -> impl Iterator<Item = TaskId> {
        self.runs_of(schedule).map(|(_, id)| *id).filter(|id| self.tasks.contains_key(id) && self.parent(*id).is_none())
    }
}

impl ApplyContext<'_> {
    /// Returns whether a task of this run must be blocked, because an earlier run has not finished.
    pub(crate) fn waits_for_turn(&mut self, run: Option<OrderedRun>) -> bool {
        let waits = run.is_some_and(|run| self.machine.runs_of(&run.schedule).next().is_some_and(|(first, _)| *first < run));
        let waits = waits && !(mutant::active("turn-skips-queue") && self.state.revision.is_multiple_of(8));
        self.admission.runs.has_new_waiter |= waits;
        waits
    }

    /// Cancels the run whose first task is `root`. If this command has reached its work limit, a later command does it instead.
    pub(crate) fn cancel_run(&mut self, root: TaskId) -> ApplyResult {
        if self.is_live(root) && self.has_had_its_portion() {
            self.cancel_later(root, PendingCancelRow { grace_ms: OVERLAP_GRACE_MS, ..PendingCancelRow::default() });
        } else if self.is_live(root) {
            self.cancel(&Cancel { task_id: root.to_vec(), kill: false, grace_ms: OVERLAP_GRACE_MS })?;
        }
        Ok(())
    }

    pub(crate) fn leave_run(&mut self, run: Option<OrderedRun>, id: TaskId) {
        self.admission.runs.ended.extend(run.map(|run| (run, id)));
    }

    /// Sets the timer of each schedule whose first run the command may have finished while another one waits or is owed.
    pub(crate) fn wake_next_runs(&mut self) -> ApplyResult {
        if self.admission.runs.ended.is_empty() {
            return Ok(());
        }
        let RunEdits { ended, has_new_waiter } = std::mem::take(&mut self.admission.runs);
        for schedule in ended.iter().map(|(run, _)| &run.schedule).collect::<BTreeSet<_>>() {
            let first = self.machine.runs_of(schedule).next().map(|(run, _)| run);
            let remaining = self.machine.runs_of(schedule).find(|entry| !ended.contains(entry));
            let has_next = match remaining {
                Some((run, _)) => Some(run) != first,
                None => has_new_waiter || self.schedule_awaiting_run(schedule)?.is_some(),
            };
            if has_next {
                self.set_run_timer(schedule);
            }
        }
        Ok(())
    }

    fn set_run_timer(&mut self, schedule: &[u8]) {
        let since_cluster_us = self.state.cluster_us;
        self.state.upsert([TIMER, schedule].concat(), AdmissionBacklogRow { since_cluster_us });
    }

    /// Unblocks the tasks of a schedule's first run, or makes an owed run due if there is none.
    pub(super) fn start_first_run(&mut self, schedule: &[u8]) -> ApplyResult {
        let machine = self.machine;
        let first = machine.runs_of(schedule).next().map(|(run, _)| run);
        if first.is_none() {
            return self.stop_awaiting_run(schedule);
        }
        for &(_, id) in machine.runs_of(schedule).take_while(|(run, _)| Some(run) == first) {
            if self.has_had_its_portion() {
                self.set_run_timer(schedule);
                break;
            }
            if self.tenure(id).is_some_and(|tenure| tenure.awaits_turn) && !self.has_pending_cancel(id) {
                self.requeue(id, "")?;
            }
        }
        Ok(())
    }
}
