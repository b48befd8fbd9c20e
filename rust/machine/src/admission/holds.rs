//! Holds, which are the resource claims, concurrency keys and locks that a task keeps while it is suspended.
//!
//! From machine version 7 on, a task that is suspended keeps its resource claims and the locks that it asked to keep, and still
//! counts toward its concurrency limit. A task can opt out of this. The claims and the concurrency key are released when the task
//! ends, is parked, backs off after a failure, or loses a conflict. A task that protects its claims or its key also keeps them
//! while it backs off. A task's holds never block its descendants or ancestors.
//! [`super::hold_deadlocks`] releases holds that would block other tasks forever.

use std::collections::BTreeSet;

use codec::TaskId;
use codec::row::{Holding, Status, TaskRow};

use crate::Signal;
use crate::admission::hold_index::TasksByName;
use crate::admission::protected_claims::{holds_protected_claims, protects_key, releases_at_any_time};
use crate::admission::queue::in_play;
use crate::admission::start_limits::concurrency_of;
use crate::core::apply_context::{ApplyContext, ApplyResult};
use crate::state::kept_lock::AttemptEnd;

/// The current command's uncommitted changes to the resources that tasks keep while they are suspended.
#[derive(Default)]
pub(crate) struct HoldEdits {
    /// The task that is about to be suspended.
    suspending: Option<TaskId>,
    /// The tasks that this command has suspended, and that have opted out of keeping their claims meanwhile.
    pub(super) releasing: BTreeSet<TaskId>,
    /// The task that is about to pause before it runs again, and keeps its claims meanwhile.
    pub(super) pausing: Option<TaskId>,
    /// For each concurrency key, the tasks that may have started to count toward its limit during this command. A key is tracked
    /// only if a suspended task counts toward its limit.
    pub(super) key_users: TasksByName,
    /// The tasks in `key_users` that have passed the concurrency limit check and are about to be assigned to an agent.
    pub(super) starting: BTreeSet<TaskId>,
    /// True if, during this command, a task was suspended while holding a resource or started to wait for a lock. This can cause
    /// a deadlock, and the committed indexes do not show the change yet.
    pub(super) has_new_wait: bool,
    /// True if this command should search for deadlocks.
    pub(super) is_search_due: bool,
    /// True if all task rows of this command were loaded to look for lock waiters that can give way, which is not a change.
    pub(super) is_only_looking: bool,
}

pub(super) fn keeps_claims(row: &TaskRow) -> bool {
    row.holding.as_ref().is_some_and(|holding| holding.claims)
}

pub(super) fn keeps_key(row: &TaskRow) -> bool {
    row.holding.as_ref().is_some_and(|holding| holding.key)
}

/// Applies `change` to the record of resources that the task keeps while suspended. The [`Holding`] is removed from the row if it
/// ends up empty.
pub(super) fn change_holding<T>(row: &mut TaskRow, change: impl FnOnce(&mut Holding) -> T) -> T {
    let mut holding = row.holding.take().unwrap_or_default();
    let result = change(&mut holding);
    row.holding = (*holding != Holding::default()).then_some(holding);
    result
}

impl ApplyContext<'_> {
    /// Records that the task is being suspended, so that it keeps its resource claims, concurrency key and locks. Call this
    /// immediately before ending the attempt.
    pub(crate) fn hold_across_wait(&mut self, id: TaskId) -> ApplyResult {
        if !self.state.knows_journal() {
            return Ok(());
        }
        let row = self.task(id)?;
        let holds = !row.releases_while_waiting;
        let claims = holds && row.admitted && row.has_claims();
        let key = concurrency_of(row).map(|(key, _)| key).filter(|_| holds);
        let last_agent_id = row.assigned_agent_id.clone();
        row.holding = Some(Box::new(Holding { claims, key: key.is_some(), last_agent_id, ..Holding::default() }));
        let edits = &mut self.admission.holds;
        edits.suspending = Some(id);
        edits.has_new_wait |= claims || key.is_some();
        if let Some(key) = key {
            edits.key_users.entry(key).or_default().insert(id);
        }
        Ok(())
    }

    /// Decides whether the task keeps or releases its resource claims, concurrency key and locks, just before its status changes.
    pub(super) fn update_holds(&mut self, id: TaskId, from: Status, to: Status) -> ApplyResult {
        if !self.state.knows_journal() {
            return Ok(());
        }
        let attempt_ends = from.held() && !to.held();
        let suspends = attempt_ends && self.admission.holds.suspending.take_if(|task| *task == id).is_some();
        let stops = to.ended() || to == Status::Parked || (to == Status::Blocked && !from.ended());
        self.update_memory_entries(id, to, suspends)?;
        if from == Status::Ready && to != Status::Ready {
            self.stop_waiting_for_lock(id)?;
        }
        let row = self.task(id)?;
        let (epoch, yields) = (row.epoch, row.holding.as_ref().is_some_and(|holding| holding.wanted_lock.is_some()));
        let has_returned = attempt_ends && !suspends && to == Status::Waiting;
        if stops || has_returned {
            self.state.release_locks_of(id);
        } else if attempt_ends {
            let end = match (suspends, yields) {
                (true, false) => AttemptEnd::Waits,
                (true, true) => AttemptEnd::Yields,
                (false, _) if from == Status::Assigned && to == Status::Ready => AttemptEnd::NeverStarted,
                (false, _) => AttemptEnd::RunsAgain,
            };
            self.state.keep_locks_of(id, epoch, end);
        } else if to == Status::Assigned {
            self.state.expect_takeover(id);
            self.note_writer(id)?;
        }
        let pauses = self.admission.holds.pausing.take_if(|task| *task == id).is_some();
        let releases = suspends && self.task(id)?.releases_while_waiting;
        if releases {
            self.admission.holds.releasing.insert(id);
        }
        let runs_later = !stops && !has_returned && !releases && !to.held();
        let retains_claims = runs_later && (pauses || holds_protected_claims(self.machine, self.task(id)?));
        if retains_claims {
            self.keep_claims(id)?;
        }
        let retains_key = runs_later && protects_key(self.machine, self.task(id)?);
        if retains_key && attempt_ends {
            self.keep_key(id)?;
        }
        if stops || (in_play(from) && !in_play(to) && !suspends) {
            if !retains_claims {
                self.release_claims(id)?;
            }
            if stops && from.held() {
                self.note_lost_key(id)?;
            }
            if !retains_key {
                self.release_key(id)?;
            }
        }
        let row = self.task(id)?;
        if row.holding.is_some() && (stops || to == Status::Assigned) {
            change_holding(row, |holding| (holding.last_agent_id, holding.displaced) = (String::new(), false));
        }
        if from.held() != to.held() {
            self.signal_key_places(id)?;
        }
        Ok(())
    }

    /// Makes an admitted task keep its resource claims when it leaves the queue or its agent.
    pub(super) fn keep_claims(&mut self, id: TaskId) -> ApplyResult {
        let (row, state) = self.task_and_state(id)?;
        if row.admitted && row.has_claims() && !releases_at_any_time(state.machine, row) {
            change_holding(row, |holding| holding.claims = true);
            self.admission.holds.has_new_wait = true;
        }
        Ok(())
    }

    /// Makes a task count toward its concurrency limit until its next attempt.
    pub(super) fn keep_key(&mut self, id: TaskId) -> ApplyResult {
        let row = self.task(id)?;
        let Some((key, _)) = concurrency_of(row) else { return Ok(()) };
        change_holding(row, |holding| holding.key = true);
        self.admission.holds.has_new_wait = true;
        self.admission.holds.key_users.entry(key).or_default().insert(id);
        Ok(())
    }

    /// Releases the resource claims that the task keeps while suspended. If the task is currently queued or running, it holds
    /// them until that attempt ends.
    pub(super) fn release_claims(&mut self, id: TaskId) -> ApplyResult {
        let revision = self.state.revision;
        let row = self.task(id)?;
        if !keeps_claims(row) {
            return Ok(());
        }
        change_holding(row, |holding| holding.claims = false);
        row.revision = revision;
        self.note_lost_claims(id)?;
        self.update_claims(id)
    }

    /// Stops the task from counting toward its concurrency limit while suspended. It still counts toward the limit whenever it
    /// runs.
    pub(super) fn release_key(&mut self, id: TaskId) -> ApplyResult {
        let revision = self.state.revision;
        let row = self.task(id)?;
        if !keeps_key(row) {
            return Ok(());
        }
        change_holding(row, |holding| holding.key = false);
        row.revision = revision;
        self.note_lost_key(id)?;
        self.signal_key_places(id)
    }

    /// Notifies the scheduler that the usage of a concurrency key has changed, if a suspended task keeps that key. The scheduler
    /// cannot work this out itself, because it counts only running attempts.
    fn signal_key_places(&mut self, id: TaskId) -> ApplyResult {
        if let Some((key, _)) = concurrency_of(self.task(id)?).filter(|(key, _)| self.is_key_kept(key)) {
            self.state.signals.push(Signal::KeyPlaces { key });
        }
        Ok(())
    }
}
