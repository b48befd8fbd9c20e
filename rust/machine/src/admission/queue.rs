//! What a task that is ready needs besides an agent: the resources that it reads and writes, room in its budget and quota.
//!
//! What always holds: a task has all of it or nothing, so that no two wait for each other; it has it from when it enters the
//! queue until its attempt is over, across changes of leader; what is held back waits for one thing by name, and is looked at
//! again, in the order of [`QueuePosition`], by the very command that frees that thing. A backlog is admitted by several
//! commands, one right after the other, so that other commands wait briefly.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use codec::TaskId;
use codec::row::{AdmissionBacklogRow, EventKind, HeldBack, Status, TaskError, TaskRow, key};

use crate::admission::claims::ClaimEdits;
use crate::admission::quota::{SEPARATOR, quotas_of};
use crate::admission::resource_conflicts::ClaimDecision;
use crate::core::apply_context::{ApplyContext, Step};
use crate::core::limits::ADMITTED_MAX;
use crate::core::state_context::StateContext;
use crate::state::entities::Entity;
use crate::tasks::task::status_of;

/// Who comes first: the higher priority, then the older submit, then the lower id. Kept over retries, so none starves.
pub(crate) type QueuePosition = (Reverse<i32>, u64, u32, TaskId);

/// The first position there is.
const FIRST: QueuePosition = (Reverse(i32::MAX), 0, 0, TaskId([0; 16]));

/// What tasks that are to run alone wait for: an agent without tasks, whatever their tenants.
pub(crate) const ISOLATED: &[u8] = &[0, HeldBack::Isolation as u8, 0];

/// What is waited for: the reason, and its name within the tenant.
type Obstacle = (HeldBack, String);

/// (what is waited for, whose turn) of all tasks that are held back or wait for a signal.
pub(crate) type Waiting = BTreeSet<(Vec<u8>, QueuePosition)>;

/// Why a task does not enter the queue.
pub(crate) enum Blocked {
    /// Until the obstacle is gone.
    Waits(Obstacle),
    /// It never can.
    Fails(TaskError),
    /// It is cancelled in favour of another.
    Cancelled(TaskError),
}

pub(crate) fn queue_position(id: TaskId, row: &TaskRow) -> QueuePosition {
    (Reverse(row.priority), row.submit_revision, row.submit_position, id)
}

fn obstacle_key(tenant: &str, why: HeldBack, name: &str) -> Vec<u8> {
    // Agents work for all tenants, so there is one queue for each of them.
    let tenant = if why == HeldBack::Negotiation { "" } else { tenant };
    let mut out = key::tenant_scoped(tenant, "");
    out.push(why as i32 as u8);
    out.extend_from_slice(name.as_bytes());
    // Names have different lengths: none begins another's range.
    out.push(0);
    out
}

/// What tasks that wait for a signal wait for; `name` is the signal's row.
pub(crate) fn signal_key(name: &[u8]) -> Vec<u8> {
    let mut out = name.to_vec();
    // No reason to be held back has this number, and names have no byte like it.
    out.push(0xff);
    out
}

/// Where a task stands among those that are held back, or wait for the same signal.
pub(crate) fn place_of(id: TaskId, row: &TaskRow) -> Option<(Vec<u8>, QueuePosition)> {
    let question = row.dialogue.as_ref().and_then(|dialogue| dialogue.question.as_ref());
    if let Some(question) = question.filter(|question| !question.signal.is_empty()) {
        return Some((signal_key(&key::tenant_scoped(&row.tenant, &question.signal)), queue_position(id, row)));
    }
    let why = HeldBack::try_from(row.held_back).ok().filter(|why| *why != HeldBack::Not)?;
    if why == HeldBack::Isolation {
        return Some((ISOLATED.to_vec(), queue_position(id, row)));
    }
    Some((obstacle_key(&row.tenant, why, &row.held_back_by), queue_position(id, row)))
}

impl Entity for AdmissionBacklogRow {
    fn due_us(&self) -> Option<u64> {
        Some(self.since_cluster_us)
    }
}

/// Who comes to the queue by a command.
#[derive(Default)]
pub(crate) struct AdmissionEdits {
    /// Backlogs that go on where the last command stopped, and how many tasks this one has admitted.
    backlogs: BTreeSet<Vec<u8>>,
    admitted_count: usize,
    /// Tasks that the command holds back, by what they wait for.
    pub(crate) held_back: BTreeMap<Vec<u8>, BTreeSet<QueuePosition>>,
    pub(super) claims: ClaimEdits,
    /// Tasks that come to the queue now only wait for their turn, see [`crate::admission::resource_conflicts`].
    pub(super) no_preemption: bool,
    /// An operator gives this one its resources.
    pub(super) operator_choice: Option<TaskId>,
    /// [`ApplyContext::admit`] is at work: agents are as the command leaves them.
    pub(crate) admitting: bool,
}

/// An agent works on it, or may at any moment.
fn in_play(status: Status) -> bool {
    status == Status::Ready || status.held()
}

impl ApplyContext<'_> {
    /// The task is ready now: it takes its resources, or waits for them.
    pub(crate) fn enter_queue(&mut self, id: TaskId) -> Step {
        let row = self.task(id)?;
        if row.sharing.is_some() {
            if !row.admitted {
                self.request_admission(id)?;
            }
            self.update_claims(id)?;
        }
        self.isolate(id)
    }

    fn request_admission(&mut self, id: TaskId) -> Step {
        match self.reserve_resources(id)? {
            None => {
                self.close_conflict(id)?;
                let cluster_us = self.state.cluster_us;
                let row = self.task(id)?;
                row.admitted = true;
                if row.held_back != HeldBack::Not as i32 {
                    (row.held_back, row.admitted_cluster_us) = (HeldBack::Not as i32, cluster_us);
                    row.held_back_by.clear();
                    self.record_event(id, EventKind::TaskAdmitted, "")?;
                }
                self.assign_to_winner(id)?;
            }
            Some(Blocked::Waits((why, name))) => {
                let row = self.task(id)?;
                if row.held_back != why as i32 || row.held_back_by != name {
                    (row.held_back, row.held_back_by) = (why as i32, name);
                    self.record_event(id, EventKind::TaskHeldBack, why.name())?;
                }
                if let Some((obstacle, turn)) = place_of(id, self.task(id)?) {
                    self.admission.held_back.entry(obstacle).or_default().insert(turn);
                }
            }
            Some(Blocked::Fails(error)) => self.fail_permanently(id, error, Status::Failed, EventKind::TaskFailed)?,
            Some(Blocked::Cancelled(error)) => self.fail_permanently(id, error, Status::Cancelled, EventKind::TaskCancelled)?,
        }
        Ok(())
    }

    fn fail_permanently(&mut self, id: TaskId, error: TaskError, status: Status, kind: EventKind) -> Step {
        let code = error.code.clone();
        let row = self.task(id)?;
        row.held_back = HeldBack::Not as i32;
        row.held_back_by.clear();
        row.error = Some(error.into());
        self.end_task(id, status, kind, &code)
    }

    /// The task's status is changing: what it had is given back when its attempt is over.
    pub(crate) fn leave_queue(&mut self, id: TaskId, from: Status, to: Status) -> Step {
        if !in_play(from) {
            return Ok(());
        }
        self.leave_isolation(id)?;
        let row = self.task(id)?;
        // An attempt that is over is paid for, and the next one pays for itself.
        let has_quota = !row.quota.is_empty() || (row.steps.is_some() && !quotas_of(row).is_empty());
        let pays = from.held() && to == Status::Ready && (row.reservation.is_some() || has_quota);
        if row.sharing.is_none() || (in_play(to) && !pays) {
            return Ok(());
        }
        let waited = row.held_back == HeldBack::Claim as i32;
        let why = HeldBack::try_from(row.held_back).unwrap_or(HeldBack::Not);
        row.held_back = HeldBack::Not as i32;
        let (tenant, name) = (row.tenant.clone(), std::mem::take(&mut row.held_back_by));
        row.admitted_cluster_us = 0;
        if matches!(why, HeldBack::Budget | HeldBack::Quota) {
            // Others stood behind it.
            self.state.free(&tenant, why, name.split(SEPARATOR).next().unwrap_or_default());
        }
        if !in_play(to) {
            self.cancel_negotiation(id, to)?;
        }
        if !self.revoke_admission(id)? && waited {
            // Others wait for it, as it was before them.
            self.free_claims(id)?;
        }
        self.close_conflict(id)
    }

    /// The task has nothing of what it shares any more; false if it had nothing.
    pub(crate) fn revoke_admission(&mut self, id: TaskId) -> Step<bool> {
        let had = std::mem::take(&mut self.task(id)?.admitted);
        if had {
            self.free_resources(id)?;
        }
        Ok(had)
    }

    /// Admits tasks that wait for what the command has freed: in order, until one must go on waiting for it.
    pub(crate) fn admit(&mut self) -> Step {
        (self.admission.no_preemption, self.admission.admitting) = (true, true);
        loop {
            let obstacles = match (self.admission.backlogs.pop_first(), self.state.freed.pop_first()) {
                (None, None) => break,
                (backlog, freed) => backlog.into_iter().chain(freed.into_iter().flat_map(|freed| self.obstacles_of(freed))),
            };
            for obstacle in obstacles.collect::<Vec<_>>() {
                self.admit_from(&obstacle)?;
            }
            // Who is let in may end at once, which frees more.
            self.cascade()?;
        }
        self.admission.no_preemption = false;
        Ok(())
    }

    /// A backlog goes on where the last command stopped.
    pub(crate) fn resume_backlog(&mut self, name: &[u8]) {
        self.state.delete::<AdmissionBacklogRow>(name.to_vec());
        self.admission.backlogs.insert(name.to_vec());
    }

    fn admit_from(&mut self, obstacle: &[u8]) -> Step {
        let mut before = None;
        while let Some(turn) = self.next_waiting(obstacle, before) {
            if self.admission.admitted_count == ADMITTED_MAX {
                let since_cluster_us = self.state.cluster_us;
                self.state.upsert(obstacle.to_vec(), AdmissionBacklogRow { since_cluster_us });
                break;
            }
            before = Some(turn);
            let id = turn.3;
            let row = self.task(id)?;
            if status_of(row) != Status::Ready || place_of(id, row).is_none_or(|(waits_for, _)| waits_for != obstacle) {
                continue;
            }
            self.enter_queue(id)?;
            let row = self.task(id)?;
            if place_of(id, row).is_some_and(|(waits_for, _)| waits_for == obstacle) {
                break;
            }
            if status_of(row) == Status::Ready {
                self.state.signals.push(crate::Signal::Ready { task: id });
            }
            self.admission.admitted_count += 1;
        }
        Ok(())
    }

    /// What tasks wait for that may be gone now that something is free: that thing; for a quota, all sets with it.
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
        // One look at each set: from the first who waits for it to the next set.
        let mut from = kind.to_vec();
        while let Some((obstacle, _)) = self.machine.waiting.range((from, FIRST)..).next().filter(|(o, _)| o.starts_with(kind)) {
            add(obstacle);
            from = [obstacle.as_slice(), &[0]].concat();
        }
        let own = self.tasks.iter().filter_map(|(id, edit)| place_of(*id, &edit.row));
        own.filter(|(obstacle, _)| obstacle.starts_with(kind)).for_each(|(obstacle, _)| add(&obstacle));
        found.into_iter().collect()
    }

    /// Who waits for it after the one whose turn is given, or first.
    pub(crate) fn next_waiting(&self, obstacle: &[u8], after: Option<QueuePosition>) -> Option<QueuePosition> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let own = self.admission.held_back.get(obstacle).and_then(|turns| turns.range((from, Bound::Unbounded)).next()).copied();
        let from = (obstacle.to_vec(), after.unwrap_or(FIRST));
        let from = if after.is_some() { Bound::Excluded(from) } else { Bound::Included(from) };
        let stored = self.machine.waiting.range((from, Bound::Unbounded)).next().filter(|(key, _)| key == obstacle);
        own.into_iter().chain(stored.map(|(_, turn)| *turn)).min()
    }

    /// Whether others wait for the same, and come before: then there is no room yet, whatever is left.
    fn is_behind_others(&mut self, id: TaskId, why: HeldBack, name: &str) -> Step<bool> {
        if self.admission.admitting || self.admission.operator_choice == Some(id) {
            return Ok(false);
        }
        let row = self.task(id)?;
        let (obstacle, turn) = (obstacle_key(&row.tenant, why, name), queue_position(id, row));
        Ok(self.next_waiting(&obstacle, None).is_some_and(|first| first < turn))
    }

    /// Takes everything that the task shares with others, or nothing.
    fn reserve_resources(&mut self, id: TaskId) -> Step<Option<Blocked>> {
        let reservation = match self.task_and_state(id).map(|(row, state)| state.room_in_budget(row))? {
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
        // Bids are asked for when nothing else bars the task.
        if let Some(blocked) = self.await_bids(id)? {
            return Ok(Some(blocked));
        }
        let (row, state) = self.task_and_state(id)?;
        state.reserve(row, reservation)?;
        state.draw_on_quota(row, quota);
        // Tasks are preempted last, when nothing else can fail.
        self.take_claims(id, won)?;
        Ok(None)
    }

    /// What [`ApplyContext::reserve_resources`] took is free again.
    pub(super) fn free_resources(&mut self, id: TaskId) -> Step {
        let (row, state) = self.task_and_state(id)?;
        state.charge_budget(id, row)?;
        state.free_quota(row)?;
        self.free_claims(id)
    }

    /// A task in the queue gives back what it has, and takes it again or waits for it.
    pub(crate) fn readmit(&mut self, id: TaskId) -> Step {
        self.record_event(id, EventKind::TaskReady, "again")?;
        self.task(id)?.admitted = false;
        self.free_resources(id)?;
        self.enter_queue(id)
    }
}

impl StateContext<'_> {
    /// Something that tasks wait for is free: [`ApplyContext::admit`] looks at them when the command is done.
    pub(crate) fn free(&mut self, tenant: &str, why: HeldBack, name: &str) {
        self.freed.insert(obstacle_key(tenant, why, name));
    }
}
