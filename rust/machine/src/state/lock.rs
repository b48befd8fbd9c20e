//! Exclusive and shared locks with an ordered queue of waiters. A lock is held for a fixed time or for a task's attempt.
//!
//! Invariants, apart from the holds that tasks keep between attempts (see [`super::kept_lock`]):
//! * A lock has either one exclusive holder or only shared holders.
//! * A token is the revision at which the lock was granted, so later grants always have larger tokens.
//! * No owner waits for a lock that could be granted to it.
//! * The command that ends an attempt also ends the attempt's holds and waits.
//! * Any command on a lock first removes its expired holds and waits.

use codec::command::{
    AcquireLock, ConflictPolicy, ConflictRule, LeaveLock, LockKeep, LockOrder, LockOwner, LockPolicy, ReleaseLock, RenewLock,
};
use codec::row::{ConflictKind, ConflictParty, ConflictRow, Event, EventKind, HeldBack, LockHold, LockRow, LockWait, key};
use codec::{LockLink, LockOutcome, Outcome, Refusal, TaskId};

use crate::Signal;
use crate::cluster::shares::Stock;
use crate::core::apply_context::{ApplyResult, Stop, refuse};
use crate::core::limits::{LOCK_TTL_MS, LOCK_WAIT_MS_MAX, LOCK_WAITERS_MAX, NAME_BYTES_MAX};
use crate::core::state_context::StateContext;
use crate::state::entities::{Entity, entity_name};
use crate::state::kept_lock::{CONTENDED, blocking, is_kept_for, may_outlast_attempt, passes_queue};

impl Entity for LockRow {
    fn due_us(&self) -> Option<u64> {
        let holds = self.holders.iter().map(|hold| hold.expires_cluster_us).filter(|at| *at > 0);
        holds.chain(self.waiting.iter().filter(|wait| !wait.is_placeholder).map(|wait| wait.until_cluster_us)).min()
    }

    fn parties(&self) -> Vec<Vec<u8>> {
        let owners = self.holders.iter().map(|hold| &hold.owner).chain(self.waiting.iter().map(|wait| &wait.owner));
        let is_contended = !self.waiting.is_empty() && self.holders.iter().any(|hold| hold.kept);
        let enclosing = self.waiting.iter().flat_map(|wait| &wait.enclosing_owners).map(|name| party_of_name(name));
        owners.flatten().map(party).chain(enclosing).chain(is_contended.then(|| CONTENDED.to_vec())).collect()
    }
}

/// Returns the key by which all of an owner's locks are looked up. For a task, the key does not include the attempt, because a
/// task has only one attempt at a time.
pub(crate) fn party(owner: &LockOwner) -> Vec<u8> {
    if owner.task_id.is_empty() { party_of_name(&owner.name) } else { party_of_task(&owner.task_id) }
}

fn party_of_name(name: &str) -> Vec<u8> {
    [b"n", name.as_bytes()].concat()
}

pub(crate) fn party_of_task(id: &[u8]) -> Vec<u8> {
    [b"t", id].concat()
}

/// Returns whether two owners can hold a lock at the same time.
pub(super) fn together(one_shares: bool, other_shares: bool) -> bool {
    one_shares && other_shares
}

/// The properties of a lock owner that decide its precedence over other owners.
pub(crate) struct Seniority {
    /// The revision from which the owner's age is measured. An owner with a lower value is older, and can take the lock from
    /// younger owners under the `Wound` policy.
    pub(crate) since: u64,
    /// The owner's priority, used only if the request asks to be ordered by priority.
    pub(crate) priority: i32,
    /// The ids of the task's ancestors. A lock that one of them keeps while suspended does not block this task.
    pub(crate) ancestors: Vec<Vec<u8>>,
    /// True if the task has opted out of keeping locks between its attempts.
    pub(crate) releases_while_waiting: bool,
}

/// Validates a lock request, and returns the lock's tenant-prefixed name and the owner.
pub(crate) fn check_lock_request(command: &AcquireLock) -> ApplyResult<(Vec<u8>, &LockOwner)> {
    let name = entity_name(&command.tenant, "/name", &command.name)?;
    let Some(owner) = &command.owner else { return refuse(Refusal::Invalid, "/owner", "a lock has an owner") };
    if command.wait_ms > LOCK_WAIT_MS_MAX {
        return refuse(Refusal::Invalid, "/wait_ms", format!("at most {LOCK_WAIT_MS_MAX}"));
    }
    let with_attempt = command.ttl_ms == 0 && !owner.task_id.is_empty();
    if !with_attempt && !LOCK_TTL_MS.contains(&command.ttl_ms) {
        let (least, most) = (LOCK_TTL_MS.start(), LOCK_TTL_MS.end());
        return refuse(Refusal::Invalid, "/ttl_ms", format!("must be from {least} to {most}"));
    }
    if !with_attempt && command.keep() != LockKeep::Attempt {
        return refuse(Refusal::Invalid, "/keep", "only a task's lock can be kept: give task_id and epoch, and leave out ttl_ms");
    }
    Ok((name, owner))
}

/// A lock that the current command is modifying, with the events to emit if the command succeeds.
pub(super) struct Lock {
    pub(super) row: LockRow,
    revision: u64,
    cluster_us: u64,
    wall_us: u64,
    told: Vec<(EventKind, LockHold)>,
    /// The waits that have finished, as pairs of the request's revision and the granted token (0 if not granted).
    turns: Vec<(u64, u64)>,
}

impl Lock {
    fn hold_of(&mut self, owner: &LockOwner) -> Option<&mut LockHold> {
        self.row.holders.iter_mut().find(|hold| !hold.kept && hold.owner.as_ref() == Some(owner))
    }

    fn expires_us(&self, ttl_ms: u64) -> u64 {
        if ttl_ms == 0 { 0 } else { self.cluster_us + ttl_ms * 1_000 }
    }

    /// Removes the lock's holders for which `ends` returns true, and records an event of the given kind for each.
    pub(super) fn end_holds(&mut self, kind: EventKind, ends: impl Fn(&LockHold) -> bool) {
        for hold in self.row.holders.extract_if(.., |hold| ends(hold)) {
            if hold.token == self.revision {
                // The current command granted the lock to this owner and is now taking it away again. The client has not received
                // the grant yet, so report that its request failed.
                self.turns.push((hold.asked, 0));
            }
            self.told.push((kind, hold));
        }
    }

    fn end_waits(&mut self, ends: impl Fn(&LockWait) -> bool) {
        self.turns.extend(self.row.waiting.extract_if(.., |wait| ends(wait)).map(|wait| (wait.asked, 0)));
    }

    /// Adds a request to the lock's queue. An owner that is already waiting keeps its position.
    fn enqueue(&mut self, mut wait: LockWait) -> ApplyResult {
        if let Some(at) = self.row.waiting.iter().position(|other| other.owner == wait.owner) {
            let before = self.row.waiting.remove(at);
            if before.shared != wait.shared {
                return refuse(Refusal::Exists, "/mode", "the owner waits for it in the other mode");
            }
            wait.place = before.place;
            self.turns.push((before.asked, 0));
        }
        self.insert(wait);
        Ok(())
    }

    pub(super) fn insert(&mut self, wait: LockWait) {
        let turn = |wait: &LockWait| (std::cmp::Reverse(wait.priority), wait.place);
        let at = self.row.waiting.partition_point(|other| turn(other) <= turn(&wait));
        self.row.waiting.insert(at, wait);
    }

    /// Implements the wound-wait policy. If `owner` is first in the queue and is older than every holder that blocks it, those
    /// holders lose the lock.
    fn take_from_younger(&mut self, owner: &LockOwner) {
        let Some(first) = self.row.waiting.first().filter(|wait| wait.owner.as_ref() == Some(owner)).cloned() else { return };
        let in_the_way: Vec<LockHold> = blocking(&self.row, &first).cloned().collect();
        if in_the_way.iter().all(|hold| hold.since > first.since) {
            self.end_holds(EventKind::LockTaken, |hold| in_the_way.contains(hold));
        }
    }

    /// Grants the lock to as many waiting requests as possible, in queue order. A request can skip the queue only if it comes
    /// from a task that already keeps the lock, or from a descendant of a holder.
    fn promote(&mut self) {
        let mut at = 0;
        while let Some(wait) = self.row.waiting.get(at) {
            if (at == 0 || passes_queue(&self.row, wait)) && blocking(&self.row, wait).next().is_none() {
                let wait = self.row.waiting.remove(at);
                self.grant(wait);
            } else {
                at += 1;
            }
        }
    }

    fn grant(&mut self, wait: LockWait) {
        let carried = self.row.holders.iter().any(|hold| is_kept_for(hold, &wait) && hold.carried);
        let taken_over = self.row.holders.extract_if(.., |hold| is_kept_for(hold, &wait));
        self.told.extend(taken_over.map(|hold| (EventKind::LockReleased, hold)));
        if !wait.is_placeholder {
            self.turns.push((wait.asked, self.revision));
        }
        self.add_hold(LockHold {
            owner: wait.owner,
            token: self.revision,
            shared: wait.shared,
            ttl_ms: wait.ttl_ms,
            expires_cluster_us: self.expires_us(wait.ttl_ms),
            since: wait.since,
            asked: wait.asked,
            granted_wall_us: self.wall_us,
            keep: wait.keep,
            kept: wait.is_placeholder,
            carried,
        });
    }

    pub(super) fn add_hold(&mut self, hold: LockHold) {
        self.told.push((EventKind::LockGranted, hold.clone()));
        self.row.holders.push(hold);
    }

    fn outcome(&self, hold: &LockHold) -> Outcome {
        let expires_in_ms = hold.expires_cluster_us.saturating_sub(self.cluster_us) / 1_000;
        let lock = LockOutcome { token: hold.token, expires_in_ms, asked: hold.asked, ..LockOutcome::default() };
        Outcome { lock: Some(Box::new(lock)), ..Outcome::accepted(self.revision) }
    }

    /// Rejects the command, and includes the lock's current holder in the outcome.
    fn refuse<T>(&self, refusal: Refusal, detail: &str) -> ApplyResult<T> {
        let lock = LockOutcome { holder: self.row.holders.first().cloned(), ..LockOutcome::default() };
        let refused = Outcome { lock: Some(Box::new(lock)), ..Outcome::refused(refusal, "", detail) };
        Err(Stop::Refused(Box::new(refused)))
    }

    /// Returns the index of the holder that has this token, or rejects the command if there is not exactly one.
    fn find(&self, token: u64, owner: Option<&LockOwner>) -> ApplyResult<usize> {
        let fits = |hold: &LockHold| hold.token == token && owner.is_none_or(|owner| hold.owner.as_ref() == Some(owner));
        let mut found = self.row.holders.iter().enumerate().filter(|(_, hold)| fits(hold));
        match (found.next(), found.next()) {
            (Some((at, _)), None) => Ok(at),
            (Some(_), Some(_)) => refuse(Refusal::Invalid, "/owner", "several share the lock under this token: name the owner"),
            (None, _) => self.refuse(Refusal::StaleToken, "the lock is not held under this token any more"),
        }
    }
}

impl StateContext<'_> {
    /// Acquires a lock or queues for it. `name` comes from [`check_lock_request`], and `attempt` is set if the owner is a task.
    pub(crate) fn acquire_lock(
        &mut self,
        name: Vec<u8>,
        command: &AcquireLock,
        attempt: Option<Seniority>,
    ) -> ApplyResult<Outcome> {
        let wait = self.lock_wait(command, attempt)?;
        let owner = wait.owner.clone().unwrap_or_default();
        let mut lock = self.open_lock(&name);
        if let Some(hold) = lock.hold_of(&owner) {
            if hold.shared != command.shared {
                return refuse(Refusal::Exists, "/mode", "the owner holds it in the other mode: release it first");
            }
            hold.asked = wait.asked;
            let hold = hold.clone();
            let outcome = Outcome { replayed: true, ..lock.outcome(&hold) };
            self.close_lock(name, lock);
            return Ok(outcome);
        }
        lock.enqueue(wait)?;
        if command.policy() == LockPolicy::Wound {
            lock.take_from_younger(&owner);
        }
        lock.promote();
        let outcome = match lock.hold_of(&owner).cloned() {
            Some(_) if lock.row.holders.len() > LOCK_WAITERS_MAX => {
                return refuse(Refusal::TooMany, "", format!("{LOCK_WAITERS_MAX} share this lock"));
            }
            Some(hold) => lock.outcome(&hold),
            None if command.wait_ms == 0 => return lock.refuse(Refusal::LockHeld, "somebody else has the lock"),
            None if lock.row.waiting.len() > LOCK_WAITERS_MAX => {
                return refuse(Refusal::TooMany, "", format!("{LOCK_WAITERS_MAX} wait for this lock"));
            }
            None => {
                let holder = lock.row.holders.first().cloned();
                let waits = LockOutcome { asked: self.revision, holder, ..LockOutcome::default() };
                Outcome { lock: Some(Box::new(waits)), ..Outcome::accepted(self.revision) }
            }
        };
        let before = self.entity::<LockRow>(&name);
        if before.is_none() {
            self.check_one_more(Stock::Locks, &command.tenant)?;
        }
        self.upsert(name.clone(), lock.row.clone());
        let circle = self.circle_from(&key::tenant_scoped(&command.tenant, ""), &owner, &command.enclosing_owners);
        if !circle.is_empty() {
            self.set_entity(name, before.map(|row| LockRow::clone(&row)));
            return self.refuse_circle(command, circle);
        }
        self.record_taken(command, &owner, &lock)?;
        self.close_lock(name, lock);
        Ok(outcome)
    }

    pub(crate) fn renew_lock(&mut self, command: &RenewLock) -> ApplyResult<Outcome> {
        let name = entity_name(&command.tenant, "/name", &command.name)?;
        let mut lock = self.open_lock(&name);
        let at = lock.find(command.token, command.owner.as_ref())?;
        lock.row.holders[at].expires_cluster_us = lock.expires_us(lock.row.holders[at].ttl_ms);
        let outcome = lock.outcome(&lock.row.holders[at]);
        self.close_lock(name, lock);
        Ok(outcome)
    }

    pub(crate) fn release_lock(&mut self, command: &ReleaseLock) -> ApplyResult<Outcome> {
        let name = entity_name(&command.tenant, "/name", &command.name)?;
        let mut lock = self.open_lock(&name);
        let at = lock.find(command.token, command.owner.as_ref())?;
        let outcome = lock.outcome(&lock.row.holders[at]);
        if command.keep && may_outlast_attempt(&lock.row.holders[at]) {
            lock.row.holders[at].kept = true;
        } else {
            let hold = lock.row.holders.remove(at);
            lock.told.push((EventKind::LockReleased, hold));
        }
        self.close_lock(name, lock);
        Ok(outcome)
    }

    pub(crate) fn leave_lock(&mut self, command: &LeaveLock) -> ApplyResult<Outcome> {
        let name = entity_name(&command.tenant, "/name", &command.name)?;
        let mut lock = self.open_lock(&name);
        let owners = lock.row.holders.len() + lock.row.waiting.len();
        lock.end_waits(|wait| !wait.is_placeholder && wait.asked == command.asked);
        lock.end_holds(EventKind::LockReleased, |hold| !hold.kept && hold.asked == command.asked);
        if lock.row.holders.len() + lock.row.waiting.len() < owners {
            self.close_lock(name, lock);
        }
        Ok(Outcome::accepted(self.revision))
    }

    /// Removes a lock's expired holders and timed-out requests, and grants the lock to the next waiters.
    pub(crate) fn expire_lock(&mut self, name: Vec<u8>) {
        let lock = self.open_lock(&name);
        self.close_lock(name, lock);
    }

    /// Cleans up after a task's attempt has ended. Withdraws its pending lock requests, and releases the locks that it did not
    /// ask to keep.
    pub(crate) fn free_locks(&mut self, task: TaskId) {
        if !self.has_entities::<LockRow>() {
            return;
        }
        for name in self.entities_of_party::<LockRow>(&party_of_task(&task.0), &[]) {
            let mut lock = self.open_lock(&name);
            let theirs = |owner: &Option<LockOwner>| owner.as_ref().is_some_and(|owner| owner.task_id == task.0);
            lock.end_waits(|wait| theirs(&wait.owner));
            lock.end_holds(EventKind::LockReleased, |hold| theirs(&hold.owner) && !may_outlast_attempt(hold));
            self.close_lock(name, lock);
        }
    }

    /// Builds the queue entry for a lock request.
    fn lock_wait(&self, command: &AcquireLock, attempt: Option<Seniority>) -> ApplyResult<LockWait> {
        let owner = command.owner.clone().unwrap_or_default();
        let Seniority { since, priority, ancestors, releases_while_waiting } = match attempt {
            Some(attempt) => attempt,
            None if owner.name.is_empty() || owner.name.len() > NAME_BYTES_MAX => {
                return refuse(Refusal::Invalid, "/owner", format!("must have 1 to {NAME_BYTES_MAX} bytes"));
            }
            None if !(-10..=10).contains(&command.priority) => {
                return refuse(Refusal::Invalid, "/priority", "must be from -10 to 10");
            }
            None => Seniority {
                since: self.oldest_of(&command.tenant, &owner),
                priority: command.priority,
                ancestors: Vec::new(),
                releases_while_waiting: false,
            },
        };
        let keep = match command.keep() {
            LockKeep::Retries if releases_while_waiting && self.machine.protects_by_default() => LockKeep::RetriesOnly as i32,
            asked if releases_while_waiting && asked != LockKeep::Attempt => LockKeep::Declined as i32,
            _ => command.keep,
        };
        Ok(LockWait {
            owner: Some(owner),
            shared: command.shared,
            ttl_ms: command.ttl_ms,
            until_cluster_us: self.cluster_us + command.wait_ms * 1_000,
            since,
            asked: self.revision,
            place: self.revision,
            priority: if command.order() == LockOrder::Priority { priority } else { 0 },
            keep,
            yields: command.yields,
            ancestors,
            gives_way: command.gives_way,
            enclosing_owners: command.enclosing_owners.clone(),
            is_placeholder: false,
        })
    }

    /// Returns the revision since which a named owner has continuously held or waited for at least one lock.
    fn oldest_of(&self, tenant: &str, owner: &LockOwner) -> u64 {
        let names = self.entities_of_party::<LockRow>(&party(owner), &key::tenant_scoped(tenant, ""));
        let rows = names.iter().filter_map(|name| self.entity::<LockRow>(name));
        let since = rows.flat_map(|row| {
            let holds = row.holders.iter().map(|hold| (&hold.owner, hold.since));
            let all = holds.chain(row.waiting.iter().map(|wait| (&wait.owner, wait.since)));
            all.filter(|(of, _)| of.as_ref() == Some(owner)).map(|(_, since)| since).min()
        });
        since.min().unwrap_or(self.revision)
    }

    /// Returns the revision of a lock's last change and its first holder, or `(0, None)` if the lock is free.
    pub(super) fn first_hold(&self, tenant: &str, name: &str) -> ApplyResult<(u64, Option<LockHold>)> {
        let row = self.open_lock(&entity_name(tenant, "/name", name)?).row;
        Ok(if row.holders.is_empty() { (0, None) } else { (row.revision, row.holders.into_iter().next()) })
    }

    /// Loads a lock for modification, and removes its expired holders and timed-out requests.
    pub(super) fn open_lock(&self, name: &[u8]) -> Lock {
        let row = self.entity::<LockRow>(name).map_or_else(LockRow::default, |row| LockRow::clone(&row));
        let (revision, cluster_us, wall_us) = (self.revision, self.cluster_us, self.wall_us);
        let mut lock = Lock { row, revision, cluster_us, wall_us, told: Vec::new(), turns: Vec::new() };
        lock.end_holds(EventKind::LockExpired, |hold| (1..=cluster_us).contains(&hold.expires_cluster_us));
        lock.end_waits(|wait| !wait.is_placeholder && wait.until_cluster_us <= cluster_us);
        lock
    }

    /// Grants a modified lock to eligible waiters, emits its events and stores it. A lock without holders is deleted.
    pub(super) fn close_lock(&mut self, name: Vec<u8>, mut lock: Lock) {
        lock.promote();
        lock.row.revision = self.revision;
        if let Some((tenant, shown)) = key::scoped_name(&name) {
            let lacks_placeholder = self.keeps_lock_order() && lock.row.waiting.iter().all(|wait| !wait.is_placeholder);
            if lacks_placeholder || (lock.row.waiting.is_empty() && self.knows_journal()) {
                self.free(tenant, HeldBack::Lock, shown);
            }
            for (kind, hold) in lock.told {
                self.events.push(&Event {
                    kind: kind as i32,
                    id: shown.as_bytes().to_vec(),
                    tenant: tenant.to_owned(),
                    lock: Some(Box::new(hold)),
                    ..Event::default()
                });
            }
        }
        self.signals.extend(lock.turns.into_iter().map(|(asked, token)| Signal::LockTurn { asked, token }));
        self.set_entity(name, Some(lock.row).filter(|row| !row.holders.is_empty()));
    }

    /// Rejects a lock request that would cause a deadlock, and records the conflict. The rejection is returned as `Ok`, because
    /// returning an error would discard the conflict record.
    fn refuse_circle(&mut self, command: &AcquireLock, circle: Vec<LockLink>) -> ApplyResult<Outcome> {
        let record = ConflictRow {
            kind: ConflictKind::Resource as i32,
            subject: format!("lock/{}", command.name),
            parties: circle.iter().flat_map(|link| &link.owner).map(conflict_party).collect(),
            expected: "owners that do not wait for each other".into(),
            found: circle.iter().map(|link| link.wants.as_str()).collect::<Vec<_>>().join(" → "),
            rule: Some(ConflictRule { policy: ConflictPolicy::Reject as i32, ..ConflictRule::default() }),
            why: "whoever would close the circle is refused".into(),
            undone: vec!["the first party was not queued".into()],
            ..ConflictRow::default()
        };
        self.record_conflict(&command.tenant, record)?;
        let lock = LockOutcome { circle, ..LockOutcome::default() };
        let detail = "the owners would wait for each other for ever: release what you hold, then ask again";
        let refused = Outcome::refused(Refusal::Deadlock, "", detail);
        Ok(Outcome { lock: Some(Box::new(lock)), ..refused })
    }

    fn record_taken(&mut self, command: &AcquireLock, owner: &LockOwner, lock: &Lock) -> ApplyResult {
        let taken = lock.told.iter().filter(|(kind, _)| *kind == EventKind::LockTaken).map(|(_, hold)| hold);
        let (losers, undone): (Vec<_>, Vec<_>) =
            taken.flat_map(|hold| Some((hold.owner.as_ref()?, format!("the grant with token {}", hold.token)))).unzip();
        if losers.is_empty() {
            return Ok(());
        }
        let record = ConflictRow {
            kind: ConflictKind::Resource as i32,
            subject: format!("lock/{}", command.name),
            parties: std::iter::once(owner).chain(losers).map(conflict_party).collect(),
            expected: "the lock".into(),
            found: "younger holders".into(),
            rule: Some(ConflictRule { policy: ConflictPolicy::Timestamp as i32, ..ConflictRule::default() }),
            winner: 1,
            why: "it is older, and asked with the policy wound".into(),
            undone,
            ..ConflictRow::default()
        };
        self.record_conflict(&command.tenant, record)?;
        Ok(())
    }
}

fn conflict_party(owner: &LockOwner) -> ConflictParty {
    ConflictParty { task_id: owner.task_id.clone(), epoch: owner.epoch, name: owner.name.clone() }
}
