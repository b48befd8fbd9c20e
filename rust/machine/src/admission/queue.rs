//! Admits ready tasks to the queue once they have their resource claims and room in their budget and quota.
//!
//! Invariants:
//! * A task acquires all of these or none, so two tasks never wait for each other. The exception is a suspended task that keeps
//!   its claims; see [`super::holds`].
//! * A task holds them from when it enters the queue until its attempt ends, even if the leader changes.
//! * A task that is held back waits for one named obstacle. The command that frees the obstacle checks the waiting tasks again,
//!   in [`QueuePosition`] order.
//! * A large backlog is admitted over several consecutive commands, so that other commands are only briefly delayed.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use codec::TaskId;
use codec::row::{AdmissionBacklogRow, EventKind, HeldBack, Status, TaskError, TaskRow, key};

use crate::admission::automatic_budget::budgets_of_timer;
use crate::admission::claims::ClaimEdits;
use crate::admission::hold_deadlocks::SEARCH;
use crate::admission::hold_index::{ClaimTenure, Tenures};
use crate::admission::holds::HoldEdits;
use crate::admission::protected_claims::holds_protected_claims;
use crate::admission::quota::{SEPARATOR, quotas_of};
use crate::admission::resource_conflicts::ClaimDecision;
use crate::admission::run_order::{RunEdits, schedule_of_timer};
use crate::admission::session_room::stop_waiting_for_room;
use crate::admission::start_limits::StartCounts;
use crate::core::apply_context::{ApplyContext, ApplyResult};
use crate::core::limits::ADMITTED_MAX;
use crate::core::machine::Machine;
use crate::core::state_context::StateContext;
use crate::reuse::waiting::{stop_waiting_for_equal, unpaid_place};
use crate::state::entities::Entity;
use crate::tasks::task::status_of;

/// Queue order: higher priority first, then earlier submission, then lower id. Retries keep their position, so no task starves.
pub(crate) type QueuePosition = (Reverse<i32>, u64, u32, TaskId);

/// The lowest possible queue position, used as the start of range scans.
const FIRST: QueuePosition = (Reverse(i32::MAX), 0, 0, TaskId([0; 16]));

/// The key under which the index of waiting tasks lists the tasks that must run alone and therefore need an idle agent. All
/// tenants share this key.
pub(crate) const ISOLATED: &[u8] = &[0, HeldBack::Isolation as u8, 0];

/// The resource that a task is waiting for before it can be assigned: its kind (such as a budget or quota) and its name within
/// the tenant.
type Obstacle = (HeldBack, String);

/// An index of all tasks that are waiting for a shared resource or a signal. Each entry has a key that identifies the awaited
/// resource or signal, and the task's queue position.
pub(crate) type Waiting = BTreeSet<(Vec<u8>, QueuePosition)>;

/// The reason that a task cannot enter the queue.
pub(crate) enum Blocked {
    /// The task waits until the given resource becomes available.
    Waits(Obstacle),
    /// The task can never be admitted, and fails with this error.
    Fails(TaskError),
    /// The task lost a conflict with another task, and is cancelled.
    Cancelled(TaskError),
}

pub(crate) fn queue_position(id: TaskId, row: &TaskRow) -> QueuePosition {
    (Reverse(row.priority), row.submit_revision, row.submit_position, id)
}

pub(crate) fn obstacle_key(tenant: &str, why: HeldBack, name: &str) -> Vec<u8> {
    // Tasks that wait for the agent that won the bidding are not separated by tenant, because one agent can serve several
    // tenants.
    let tenant = if why == HeldBack::Negotiation { "" } else { tenant };
    let mut out = key::tenant_scoped(tenant, "");
    out.push(why as i32 as u8);
    out.extend_from_slice(name.as_bytes());
    // The terminator prevents one name from being a prefix of another in range scans.
    out.push(0);
    out
}

/// Decodes a key from the index of waiting tasks. If it means "waiting for the resources that another task reads or writes",
/// returns that other task's id. Returns `None` for any other kind of wait.
fn claimant_of(obstacle: &[u8]) -> Option<TaskId> {
    let (why, name) = obstacle.get(1 + usize::from(*obstacle.first()?)..)?.split_first()?;
    let name = name.strip_suffix(&[0]).filter(|_| *why == HeldBack::Claim as i32 as u8)?;
    TaskId::parse(std::str::from_utf8(name).ok()?)
}

/// Returns the key under which the tasks that are waiting for a signal are indexed. `name` is the name of the signal's row.
pub(crate) fn signal_key(name: &[u8]) -> Vec<u8> {
    let mut out = name.to_vec();
    // The other keys in the index of waiting tasks consist of names and a `HeldBack` value. The byte 0xff occurs in neither, so a
    // signal's key cannot collide with them.
    out.push(0xff);
    out
}

/// Returns the task's entry in the index of waiting tasks: the key of the resource that blocks it, and its queue position.
/// Returns `None` if no resource blocks the task.
pub(crate) fn place_of(id: TaskId, row: &TaskRow) -> Option<(Vec<u8>, QueuePosition)> {
    let why = HeldBack::try_from(row.held_back).ok().filter(|why| *why != HeldBack::Not)?;
    if why == HeldBack::Isolation {
        return Some((ISOLATED.to_vec(), queue_position(id, row)));
    }
    let position = if why == HeldBack::Lock { lock_position(id, row) } else { queue_position(id, row) };
    Some((obstacle_key(&row.tenant, why, &row.held_back_by), position))
}

fn waits_for(id: TaskId, row: &TaskRow, obstacle: &[u8]) -> bool {
    place_of(id, row).into_iter().chain(unpaid_place(id, row)).any(|(key, _)| key == obstacle)
}

/// Returns the position of a task that waits for a lock without a slot. It is the one that its request had in the lock's queue.
pub(crate) fn lock_position(id: TaskId, row: &TaskRow) -> QueuePosition {
    match row.holding.as_ref().and_then(|holding| holding.wanted_lock.as_ref()) {
        Some(wanted) if wanted.place > 0 => (Reverse(wanted.priority), wanted.place, 0, id),
        _ => queue_position(id, row),
    }
}

impl Entity for AdmissionBacklogRow {
    fn due_us(&self) -> Option<u64> {
        Some(self.since_cluster_us)
    }
}

/// The current command's working state for deciding which tasks get their shared resources and enter the queue.
#[derive(Default)]
pub(crate) struct AdmissionEdits {
    /// Keys of the freed resources for which an earlier command checked only some of the waiting tasks. This command checks the
    /// rest. `admitted_count` is the number of tasks that it has let into the queue so far.
    backlogs: BTreeSet<Vec<u8>>,
    admitted_count: usize,
    /// True once a timer has made the command update a portion of automatic budgets. Further portions wait for the next command.
    has_updated_budgets: bool,
    /// The tasks that this command has kept out of the queue, grouped by the key of the resource that they are waiting for.
    pub(crate) held_back: BTreeMap<Vec<u8>, BTreeSet<QueuePosition>>,
    pub(super) claims: ClaimEdits,
    /// Changes to the claims of the attempts that are still stopping.
    pub(super) stopping: ClaimEdits,
    /// The delayed writers that this command has submitted. The committed index of writers lacks them.
    pub(super) delayed_writers: super::claims::Claims,
    /// The claims that tasks have lost during this command. The committed index lacks them.
    pub(super) lost_claims: super::claims::Claims,
    pub(super) holds: HoldEdits,
    pub(super) runs: RunEdits,
    /// The net change to the number of running attempts, by concurrency key.
    pub(crate) running: StartCounts,
    /// If true, tasks entering the queue must wait instead of preempting others. See [`crate::admission::resource_conflicts`].
    pub(super) no_preemption: bool,
    /// True while a task that is entering the queue preempts others. They must not cancel it in return.
    pub(super) is_preempting: bool,
    /// The task that an operator has chosen as the winner of a conflict.
    pub(super) operator_choice: Option<TaskId>,
    /// True once the command has reached its final phase, [`ApplyContext::admit`], which moves waiting tasks into the queue. By
    /// then the command's own changes to agents are complete.
    pub(crate) admitting: bool,
}

impl AdmissionEdits {
    /// Returns the estimated work that the command has done comparing the resource patterns of tasks.
    pub(crate) fn claims_effort(&self) -> usize {
        self.claims.effort.get() + self.stopping.effort.get()
    }
}

/// Returns true if a task with this status is held by an agent or could be assigned to one at any moment.
pub(super) fn in_play(status: Status) -> bool {
    status == Status::Ready || status.held()
}

impl ApplyContext<'_> {
    /// Reserves the shared resources that a newly ready task needs and adds it to the queue. If they are not available, the task
    /// waits outside the queue.
    pub(crate) fn enter_queue(&mut self, id: TaskId) -> ApplyResult {
        if self.task(id)?.reuse.is_none() {
            return self.request_place(id);
        }
        if !self.waits_for_equal(id)? {
            self.request_place(id)?;
            self.take_lead(id)?;
        }
        Ok(())
    }

    fn request_place(&mut self, id: TaskId) -> ApplyResult {
        if self.waits_for_lock(id)? || self.waits_for_room(id)? {
            return Ok(());
        }
        let row = self.task(id)?;
        if row.sharing.is_some() {
            if row.admitted {
                self.waits_for_stopping(id)?;
            } else {
                self.request_admission(id)?;
                self.check_effort()?;
            }
            self.update_claims(id)?;
        } else if self.has_lost_key(id)? {
            if let Some(error) = self.enforce_protection(id)? {
                return self.fail_permanently(id, error, Status::Failed, EventKind::TaskFailed);
            }
            self.regain_claims(id)?;
        }
        self.isolate(id)
    }

    fn request_admission(&mut self, id: TaskId) -> ApplyResult {
        if let Some(error) = self.enforce_protection(id)? {
            return self.fail_permanently(id, error, Status::Failed, EventKind::TaskFailed);
        }
        match self.reserve_resources(id)? {
            None => {
                self.close_conflict(id)?;
                self.regain_claims(id)?;
                let cluster_us = self.state.cluster_us;
                let row = self.task(id)?;
                row.admitted = true;
                if row.held_back != HeldBack::Not as i32 {
                    (row.held_back, row.admitted_cluster_us) = (HeldBack::Not as i32, cluster_us);
                    row.held_back_by.clear();
                    self.record_event(id, EventKind::TaskAdmitted, "")?;
                }
                if holds_protected_claims(self.machine, self.task(id)?) {
                    self.keep_claims(id)?;
                }
                if !self.waits_for_stopping(id)? {
                    self.assign_to_winner(id)?;
                }
            }
            Some(Blocked::Waits((why, name))) => self.hold_back(id, why, name)?,
            Some(Blocked::Fails(error)) => self.fail_permanently(id, error, Status::Failed, EventKind::TaskFailed)?,
            Some(Blocked::Cancelled(error)) => self.fail_permanently(id, error, Status::Cancelled, EventKind::TaskCancelled)?,
        }
        Ok(())
    }

    /// Keeps the task out of the queue until the resource identified by `why` and `name` becomes available.
    pub(crate) fn hold_back(&mut self, id: TaskId, why: HeldBack, name: String) -> ApplyResult {
        let row = self.task(id)?;
        if row.held_back != why as i32 || row.held_back_by != name {
            (row.held_back, row.held_back_by) = (why as i32, name);
            self.record_event(id, EventKind::TaskHeldBack, why.name())?;
        }
        if let Some((obstacle, turn)) = place_of(id, self.task(id)?) {
            self.admission.held_back.entry(obstacle).or_default().insert(turn);
        }
        Ok(())
    }

    fn fail_permanently(&mut self, id: TaskId, error: TaskError, status: Status, kind: EventKind) -> ApplyResult {
        let code = error.code.clone();
        let row = self.task(id)?;
        row.held_back = HeldBack::Not as i32;
        row.held_back_by.clear();
        row.error = Some(error.into());
        self.end_task(id, status, kind, &code)
    }

    /// Releases the task's claims, budget and quota if this status change ends its attempt or removes it from the queue.
    pub(crate) fn leave_queue(&mut self, id: TaskId, from: Status, to: Status) -> ApplyResult {
        self.update_holds(id, from, to)?;
        if !in_play(from) {
            return Ok(());
        }
        self.leave_isolation(id)?;
        let (row, state) = self.task_and_state(id)?;
        stop_waiting_for_room(row);
        stop_waiting_for_equal(row);
        // Each attempt is charged separately, so a task that becomes ready again must release its budget and quota first.
        let has_quota = !row.quota.is_empty() || (row.steps.is_some() && !quotas_of(row).is_empty());
        let yields = row.holding.as_ref().is_some_and(|holding| holding.wanted_lock.is_some());
        let pays = from.held() && to == Status::Ready && (row.reservation.is_some() || has_quota || yields);
        if row.sharing.is_none() || (in_play(to) && !pays) {
            return Ok(());
        }
        let waited = row.held_back == HeldBack::Claim as i32;
        state.free_place_of(row);
        row.held_back = HeldBack::Not as i32;
        row.held_back_by.clear();
        row.admitted_cluster_us = 0;
        if !in_play(to) {
            self.cancel_negotiation(id, to)?;
        }
        if !self.revoke_admission(id)? && waited {
            // Other tasks may be waiting for this one because it was ahead of them in the queue.
            self.free_claims(id)?;
        }
        self.close_conflict(id)
    }

    /// Releases the task's resource claims, budget reservation and quota. Returns false if the task did not hold them.
    pub(crate) fn revoke_admission(&mut self, id: TaskId) -> ApplyResult<bool> {
        let had = std::mem::take(&mut self.task(id)?.admitted);
        if had {
            self.free_resources(id)?;
        }
        Ok(had)
    }

    /// Moves the tasks that were waiting for resources freed by this command into the queue. For each resource, tasks are taken
    /// in priority order until one cannot get what it needs.
    pub(crate) fn admit(&mut self) -> ApplyResult {
        (self.admission.no_preemption, self.admission.admitting) = (true, true);
        self.admit_freed()?;
        if std::mem::take(&mut self.admission.holds.is_search_due) {
            self.break_deadlocks()?;
            self.make_way_for_ready_tasks()?;
            self.cascade()?;
            self.admit_freed()?;
        }
        self.admission.no_preemption = false;
        self.schedule_deadlock_search();
        Ok(())
    }

    fn admit_freed(&mut self) -> ApplyResult {
        loop {
            let obstacles = match (self.admission.backlogs.pop_first(), self.state.freed.pop_first()) {
                (None, None) => break,
                (backlog, freed) => backlog.into_iter().chain(freed.into_iter().flat_map(|freed| self.obstacles_of(freed))),
            };
            for obstacle in obstacles.collect::<Vec<_>>() {
                self.admit_from(&obstacle)?;
            }
            // A task that was just checked may have failed or been cancelled, which can free further resources.
            self.cascade()?;
        }
        Ok(())
    }

    /// Continues admitting waiting tasks to the queue from the point where an earlier command reached its limit.
    pub(crate) fn resume_backlog(&mut self, name: &[u8]) -> ApplyResult {
        self.state.delete::<AdmissionBacklogRow>(name.to_vec());
        if name == SEARCH {
            self.admission.holds.is_search_due = true;
        } else if let Some(id) = crate::agents::bid_exclusions::task_of_timer(name) {
            self.expire_award(id)?;
        } else if let Some(schedule) = schedule_of_timer(name) {
            self.start_first_run(schedule)?;
        } else if let Some((tenant, parent, from)) = budgets_of_timer(name) {
            if std::mem::replace(&mut self.admission.has_updated_budgets, true) {
                self.state.update_later(tenant, parent, from);
            } else {
                self.state.update_portion(tenant, parent, from);
            }
        } else {
            self.admission.backlogs.insert(name.to_vec());
        }
        Ok(())
    }

    fn admit_from(&mut self, obstacle: &[u8]) -> ApplyResult {
        let keeper = claimant_of(obstacle).filter(|id| self.claim_tenure(*id) == ClaimTenure::Kept);
        let mut before = None;
        while let Some(turn) = self.next_waiting(obstacle, before) {
            if keeper.is_some_and(|keeper| !self.are_in_line(turn.3, keeper)) {
                before = Some(turn);
                continue;
            }
            if self.admission.admitted_count == ADMITTED_MAX || self.has_had_its_portion() {
                let since_cluster_us = self.state.cluster_us;
                self.state.upsert(obstacle.to_vec(), AdmissionBacklogRow { since_cluster_us });
                break;
            }
            before = Some(turn);
            let id = turn.3;
            let row = self.task(id)?;
            if status_of(row) != Status::Ready || !waits_for(id, row, obstacle) {
                continue;
            }
            if row.reuse.is_none() || !self.take_result(id)? {
                self.enter_queue(id)?;
            }
            let row = self.task(id)?;
            if waits_for(id, row, obstacle) {
                break;
            }
            if status_of(row) == Status::Ready {
                self.state.signals.push(crate::Signal::Ready { task: id });
            }
            self.admission.admitted_count += 1;
        }
        Ok(())
    }

    /// Returns the keys of the wait queues to check after a resource has been freed. This is usually just the resource's own key.
    /// A task can wait for any one of several quotas, so a freed quota affects every queue whose list of quotas includes it.
    fn obstacles_of(&self, freed: Vec<u8>) -> Vec<Vec<u8>> {
        let (kind, name) = freed.split_at(freed.len().min(2 + usize::from(freed[0])));
        if kind.last() != Some(&(HeldBack::Quota as i32 as u8)) {
            return vec![freed];
        }
        let mut found = BTreeSet::new();
        let mut add = |obstacle: &[u8]| {
            let names = obstacle[kind.len()..].strip_suffix(&[0]).unwrap_or_default();
            if names.split(|byte| [*byte] == *SEPARATOR.as_bytes()).any(|one| Some(one) == name.strip_suffix(&[0])) {
                found.insert(obstacle.to_vec());
            }
        };
        // Waiting tasks are indexed by the list of quotas that they can use. To visit each distinct list only once, skip ahead
        // past all other tasks with the same list.
        let mut from = kind.to_vec();
        while let Some((obstacle, _)) = self.machine.waiting.range((from, FIRST)..).next().filter(|(o, _)| o.starts_with(kind)) {
            add(obstacle);
            from = [obstacle.as_slice(), &[0]].concat();
        }
        let own = self.tasks.iter().filter_map(|(id, edit)| place_of(*id, &edit.row));
        own.filter(|(obstacle, _)| obstacle.starts_with(kind)).for_each(|(obstacle, _)| add(&obstacle));
        found.into_iter().collect()
    }

    /// Returns the queue position of the next task that is waiting for the resource with the key `obstacle`. The search starts
    /// after the position `after`, or at the beginning if that is `None`.
    pub(crate) fn next_waiting(&self, obstacle: &[u8], after: Option<QueuePosition>) -> Option<QueuePosition> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let own = self.admission.held_back.get(obstacle).and_then(|turns| turns.range((from, Bound::Unbounded)).next()).copied();
        let from = (obstacle.to_vec(), after.unwrap_or(FIRST));
        let from = if after.is_some() { Bound::Excluded(from) } else { Bound::Included(from) };
        let stored = self.machine.waiting.range((from, Bound::Unbounded)).next().filter(|(key, _)| key == obstacle);
        own.into_iter().chain(stored.map(|(_, turn)| *turn)).min()
    }

    /// Returns whether a task that is ahead in the queue is waiting for the same budget or quota. If so, this task must wait too,
    /// even if there is enough room for it.
    fn is_behind_others(&mut self, id: TaskId, why: HeldBack, name: &str) -> ApplyResult<bool> {
        if self.admission.admitting || self.admission.operator_choice == Some(id) {
            return Ok(false);
        }
        let row = self.task(id)?;
        let (obstacle, turn) = (obstacle_key(&row.tenant, why, name), queue_position(id, row));
        Ok(self.next_waiting(&obstacle, None).is_some_and(|first| first < turn))
    }

    /// Acquires the task's budget, quota and claims, either all of them or none.
    fn reserve_resources(&mut self, id: TaskId) -> ApplyResult<Option<Blocked>> {
        let reservation = match self.task_and_state(id).map(|(row, state)| state.room_in_budget(id, row))?? {
            Ok(reservation) => reservation,
            Err(blocked) => return Ok(Some(blocked)),
        };
        for budget in reservation.iter().flat_map(|reservation| &reservation.budgets) {
            if self.is_behind_others(id, HeldBack::Budget, budget)? {
                return Ok(Some(Blocked::Waits((HeldBack::Budget, budget.clone()))));
            }
        }
        let quota = match self.task_and_state(id).map(|(row, state)| state.room_in_quotas(row))? {
            Ok(quota) => quota,
            Err(blocked) => return Ok(Some(blocked)),
        };
        let quotas = quotas_of(self.task(id)?).join(SEPARATOR);
        if quota.is_some() && self.is_behind_others(id, HeldBack::Quota, &quotas)? {
            return Ok(Some(Blocked::Waits((HeldBack::Quota, quotas))));
        }
        let won = match self.check_claims(id)? {
            ClaimDecision::Blocked(blocked) => return Ok(Some(blocked)),
            ClaimDecision::Free(won) => won,
        };
        // Ask agents for bids only when nothing else blocks the task.
        if let Some(blocked) = self.await_bids(id)? {
            return Ok(Some(blocked));
        }
        let (row, state) = self.task_and_state(id)?;
        state.reserve(row, reservation)?;
        state.draw_on_quota(row, quota);
        // Preempt other tasks last, when nothing else can fail.
        self.take_claims(id, won)?;
        Ok(None)
    }

    /// Releases everything that [`ApplyContext::reserve_resources`] acquired.
    pub(super) fn free_resources(&mut self, id: TaskId) -> ApplyResult {
        let (row, state) = self.task_and_state(id)?;
        state.charge_budget(id, row)?;
        state.free_quota(row)?;
        self.note_lost_claims(id)?;
        self.free_claims(id)
    }

    /// Makes a queued task release its resource claims, budget and quota, and then request them again.
    pub(crate) fn readmit(&mut self, id: TaskId) -> ApplyResult {
        self.record_event(id, EventKind::TaskReady, "again")?;
        self.task(id)?.admitted = false;
        self.free_resources(id)?;
        self.enter_queue(id)
    }
}

impl Machine {
    /// Returns the highest priority among the tasks that wait for the claims of the task `holder`.
    pub fn priority_of_waiters(&self, tenant: &str, holder: TaskId) -> Option<i32> {
        let obstacle = obstacle_key(tenant, HeldBack::Claim, &holder.to_string());
        let (key, (Reverse(priority), ..)) = self.waiting.range((obstacle.clone(), FIRST)..).next()?;
        (*key == obstacle).then_some(*priority)
    }
}

impl StateContext<'_> {
    /// Counts the tasks that wait for a resource, up to `most`. If `after` is given, only tasks behind that queue position count.
    pub(crate) fn count_waiting(
        &self,
        tenant: &str,
        why: HeldBack,
        name: &str,
        after: Option<QueuePosition>,
        most: usize,
    ) -> usize {
        let obstacle = obstacle_key(tenant, why, name);
        let from = Bound::Excluded((obstacle.clone(), after.unwrap_or(FIRST)));
        self.machine.waiting.range((from, Bound::Unbounded)).take(most).take_while(|(key, _)| *key == obstacle).count()
    }

    /// Records that a resource has been freed, so that [`ApplyContext::admit`] checks the tasks waiting for it at the end of the
    /// command.
    pub(crate) fn free(&mut self, tenant: &str, why: HeldBack, name: &str) {
        self.freed.insert(obstacle_key(tenant, why, name));
    }

    /// Has the tasks checked again that may be queued behind this one for a budget or quota, which it no longer waits for.
    pub(crate) fn free_place_of(&mut self, row: &TaskRow) {
        if matches!(row.held_back(), HeldBack::Budget | HeldBack::Quota) {
            self.free(&row.tenant, row.held_back(), row.held_back_by.split(SEPARATOR).next().unwrap_or_default());
        }
    }

    /// Marks the budgets with ids from `from` up to but excluding `to` as freed, so that their waiting tasks are checked again.
    pub(super) fn free_budgets_between(&mut self, tenant: &str, from: &str, to: &str) {
        let [from, to] = [from, to].map(|id| (obstacle_key(tenant, HeldBack::Budget, id), FIRST));
        self.freed.extend(self.machine.waiting.range(from..to).map(|(obstacle, _)| obstacle.clone()));
    }
}
