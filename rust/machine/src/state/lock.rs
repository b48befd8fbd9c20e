//! Locks: exclusive or shared, held for a time or as long as a task's attempt, and waited for in order.
//!
//! What always holds: a lock has one holder, or only such that share it; a token is the revision of its grant, larger than
//! all before it for ever; no owner waits for a lock that it could have; what an attempt holds and
//! waits for ends in the command that ends the attempt; what is due has ended, whichever command comes first.

use codec::command::{
    AcquireLock, ConflictPolicy, ConflictRule, LeaveLock, LockOrder, LockOwner, LockPolicy, ReleaseLock, RenewLock,
};
use codec::row::{ConflictKind, ConflictParty, ConflictRow, Event, EventKind, LockHold, LockRow, LockWait, key};
use codec::{LockLink, LockOutcome, Outcome, Refusal, TaskId};

use crate::Signal;
use crate::core::apply_context::{Step, Stop, refuse};
use crate::core::limits::{LOCK_TTL_MS, LOCK_WAIT_MS_MAX, LOCK_WAITERS_MAX, LOCKS_MAX, NAME_BYTES_MAX};
use crate::core::state_context::StateContext;
use crate::state::entities::{Entity, entity_name};

impl Entity for LockRow {
    fn due_us(&self) -> Option<u64> {
        let holds = self.holders.iter().map(|hold| hold.expires_cluster_us).filter(|at| *at > 0);
        holds.chain(self.waiting.iter().map(|wait| wait.until_cluster_us)).min()
    }

    fn parties(&self) -> Vec<Vec<u8>> {
        let owners = self.holders.iter().map(|hold| &hold.owner).chain(self.waiting.iter().map(|wait| &wait.owner));
        owners.flatten().map(party).collect()
    }
}

/// What finds an owner's locks. A task has one attempt at a time.
pub(super) fn party(owner: &LockOwner) -> Vec<u8> {
    if owner.task_id.is_empty() { [b"n", owner.name.as_bytes()].concat() } else { party_of_task(&owner.task_id) }
}

fn party_of_task(id: &[u8]) -> Vec<u8> {
    [b"t", id].concat()
}

/// Whether two can have a lock together.
pub(super) fn together(one_shares: bool, other_shares: bool) -> bool {
    one_shares && other_shares
}

/// Who goes first where several want a lock.
pub(crate) struct Seniority {
    /// The revision since which the owner has had or wanted something.
    pub(crate) since: u64,
    /// Counts only where the command asks for the order by priority.
    pub(crate) priority: i32,
}

/// The lock's name among the entities, and its owner, if the request is in order.
pub(crate) fn check_lock_request(command: &AcquireLock) -> Step<(Vec<u8>, &LockOwner)> {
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
    Ok((name, owner))
}

/// A lock while a command changes it, with the events that follow if the command succeeds.
struct Lock {
    row: LockRow,
    revision: u64,
    cluster_us: u64,
    wall_us: u64,
    told: Vec<(EventKind, LockHold)>,
    /// Waits that are over: the revision at which they were asked for, and the token or 0.
    turns: Vec<(u64, u64)>,
}

impl Lock {
    fn hold_of(&mut self, owner: &LockOwner) -> Option<&mut LockHold> {
        self.row.holders.iter_mut().find(|hold| hold.owner.as_ref() == Some(owner))
    }

    fn expires_us(&self, ttl_ms: u64) -> u64 {
        if ttl_ms == 0 { 0 } else { self.cluster_us + ttl_ms * 1_000 }
    }

    /// Ends the holds of which `ends` is true.
    fn end_holds(&mut self, kind: EventKind, ends: impl Fn(&LockHold) -> bool) {
        for hold in self.row.holders.extract_if(.., |hold| ends(hold)) {
            if hold.token == self.revision {
                // The command itself had granted it: the request is not answered with it.
                self.turns.push((hold.asked, 0));
            }
            self.told.push((kind, hold));
        }
    }

    fn end_waits(&mut self, ends: impl Fn(&LockWait) -> bool) {
        self.turns.extend(self.row.waiting.extract_if(.., |wait| ends(wait)).map(|wait| (wait.asked, 0)));
    }

    /// Takes a place in the queue, or keeps the one that the owner has.
    fn enqueue(&mut self, mut wait: LockWait) -> Step {
        if let Some(at) = self.row.waiting.iter().position(|other| other.owner == wait.owner) {
            let before = self.row.waiting.remove(at);
            if before.shared != wait.shared {
                return refuse(Refusal::Exists, "/mode", "the owner waits for it in the other mode");
            }
            wait.place = before.place;
            self.turns.push((before.asked, 0));
        }
        let turn = |wait: &LockWait| (std::cmp::Reverse(wait.priority), wait.place);
        let at = self.row.waiting.partition_point(|other| turn(other) <= turn(&wait));
        self.row.waiting.insert(at, wait);
        Ok(())
    }

    /// Takes the lock from those in the way of the first in the queue, if that is `owner` and all of them are younger.
    fn take_from_younger(&mut self, owner: &LockOwner) {
        let Some(first) = self.row.waiting.first().filter(|wait| wait.owner.as_ref() == Some(owner)).cloned() else { return };
        let in_the_way = |hold: &LockHold| !together(hold.shared, first.shared);
        if self.row.holders.iter().filter(|hold| in_the_way(hold)).all(|hold| hold.since > first.since) {
            self.end_holds(EventKind::LockTaken, in_the_way);
        }
    }

    /// The lock goes to the first in the queue that can have it together: none is overtaken.
    fn promote(&mut self) {
        let mut shares = self.row.holders.iter().all(|hold| hold.shared);
        let mut held = !self.row.holders.is_empty();
        let turns = self.row.waiting.iter().take_while(|wait| {
            let granted = !held || together(shares, wait.shared);
            (held, shares) = (true, shares && wait.shared);
            granted
        });
        let granted = turns.count();
        for wait in self.row.waiting.drain(..granted).collect::<Vec<_>>() {
            let hold = LockHold {
                owner: wait.owner,
                token: self.revision,
                shared: wait.shared,
                ttl_ms: wait.ttl_ms,
                expires_cluster_us: self.expires_us(wait.ttl_ms),
                since: wait.since,
                asked: wait.asked,
                granted_wall_us: self.wall_us,
            };
            self.turns.push((wait.asked, self.revision));
            self.told.push((EventKind::LockGranted, hold.clone()));
            self.row.holders.push(hold);
        }
    }

    fn outcome(&self, hold: &LockHold) -> Outcome {
        let expires_in_ms = hold.expires_cluster_us.saturating_sub(self.cluster_us) / 1_000;
        let lock = LockOutcome { token: hold.token, expires_in_ms, asked: hold.asked, ..LockOutcome::default() };
        Outcome { lock: Some(Box::new(lock)), ..Outcome::accepted(self.revision) }
    }

    /// Refuses, and names the holder.
    fn refuse<T>(&self, refusal: Refusal, detail: &str) -> Step<T> {
        let lock = LockOutcome { holder: self.row.holders.first().cloned(), ..LockOutcome::default() };
        let refused = Outcome { lock: Some(Box::new(lock)), ..Outcome::refused(refusal, "", detail) };
        Err(Stop::Refused(Box::new(refused)))
    }

    /// Where the hold with a token stands among the holders.
    fn find(&self, token: u64, owner: Option<&LockOwner>) -> Step<usize> {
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
    /// `name` is that of [`check_lock_request`]; `attempt` is given where a task's attempt asks.
    pub(crate) fn acquire_lock(&mut self, name: Vec<u8>, command: &AcquireLock, attempt: Option<Seniority>) -> Step<Outcome> {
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
        if before.is_none() && self.count_entities::<LockRow>() >= LOCKS_MAX {
            return refuse(Refusal::TooMany, "", format!("{LOCKS_MAX} locks are held"));
        }
        self.upsert(name.clone(), lock.row.clone());
        let circle = self.circle_from(&key::tenant_scoped(&command.tenant, ""), &owner);
        if !circle.is_empty() {
            self.set_entity(name, before.map(|row| LockRow::clone(&row)));
            return self.refuse_circle(command, circle);
        }
        self.record_taken(command, &owner, &lock)?;
        self.close_lock(name, lock);
        Ok(outcome)
    }

    pub(crate) fn renew_lock(&mut self, command: &RenewLock) -> Step<Outcome> {
        let name = entity_name(&command.tenant, "/name", &command.name)?;
        let mut lock = self.open_lock(&name);
        let at = lock.find(command.token, command.owner.as_ref())?;
        lock.row.holders[at].expires_cluster_us = lock.expires_us(lock.row.holders[at].ttl_ms);
        let outcome = lock.outcome(&lock.row.holders[at]);
        self.close_lock(name, lock);
        Ok(outcome)
    }

    pub(crate) fn release_lock(&mut self, command: &ReleaseLock) -> Step<Outcome> {
        let name = entity_name(&command.tenant, "/name", &command.name)?;
        let mut lock = self.open_lock(&name);
        let at = lock.find(command.token, command.owner.as_ref())?;
        let hold = lock.row.holders.remove(at);
        let outcome = lock.outcome(&hold);
        lock.told.push((EventKind::LockReleased, hold));
        self.close_lock(name, lock);
        Ok(outcome)
    }

    pub(crate) fn leave_lock(&mut self, command: &LeaveLock) -> Step<Outcome> {
        let name = entity_name(&command.tenant, "/name", &command.name)?;
        let mut lock = self.open_lock(&name);
        let owners = lock.row.holders.len() + lock.row.waiting.len();
        lock.end_waits(|wait| wait.asked == command.asked);
        lock.end_holds(EventKind::LockReleased, |hold| hold.asked == command.asked);
        if lock.row.holders.len() + lock.row.waiting.len() < owners {
            self.close_lock(name, lock);
        }
        Ok(Outcome::accepted(self.revision))
    }

    /// Something of the lock is due: it ends.
    pub(crate) fn expire_lock(&mut self, name: Vec<u8>) {
        let lock = self.open_lock(&name);
        self.close_lock(name, lock);
    }

    /// The task's attempt is over, and with it all that it holds and waits for.
    pub(crate) fn free_locks(&mut self, task: TaskId) {
        if !self.has_entities::<LockRow>() {
            return;
        }
        for name in self.entities_of_party::<LockRow>(&party_of_task(&task.0), &[]) {
            let mut lock = self.open_lock(&name);
            let theirs = |owner: &Option<LockOwner>| owner.as_ref().is_some_and(|owner| owner.task_id == task.0);
            lock.end_waits(|wait| theirs(&wait.owner));
            lock.end_holds(EventKind::LockReleased, |hold| theirs(&hold.owner));
            self.close_lock(name, lock);
        }
    }

    /// The owner's place in the queue, as it would take it.
    fn lock_wait(&self, command: &AcquireLock, attempt: Option<Seniority>) -> Step<LockWait> {
        let owner = command.owner.clone().unwrap_or_default();
        let Seniority { since, priority } = match attempt {
            Some(attempt) => attempt,
            None if owner.name.is_empty() || owner.name.len() > NAME_BYTES_MAX => {
                return refuse(Refusal::Invalid, "/owner", format!("must have 1 to {NAME_BYTES_MAX} bytes"));
            }
            None if !(-10..=10).contains(&command.priority) => {
                return refuse(Refusal::Invalid, "/priority", "must be from -10 to 10");
            }
            None => Seniority { since: self.oldest_of(&command.tenant, &owner), priority: command.priority },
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
        })
    }

    /// Since when an owner with a name has had or wanted something without a break.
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

    /// The revision of a lock's last change and who has it, 0 and none for a free one.
    pub(super) fn first_hold(&self, tenant: &str, name: &str) -> Step<(u64, Option<LockHold>)> {
        let row = self.open_lock(&entity_name(tenant, "/name", name)?).row;
        Ok(if row.holders.is_empty() { (0, None) } else { (row.revision, row.holders.into_iter().next()) })
    }

    /// The lock without what is due.
    fn open_lock(&self, name: &[u8]) -> Lock {
        let row = self.entity::<LockRow>(name).map_or_else(LockRow::default, |row| LockRow::clone(&row));
        let (revision, cluster_us, wall_us) = (self.revision, self.cluster_us, self.wall_us);
        let mut lock = Lock { row, revision, cluster_us, wall_us, told: Vec::new(), turns: Vec::new() };
        lock.end_holds(EventKind::LockExpired, |hold| (1..=cluster_us).contains(&hold.expires_cluster_us));
        lock.end_waits(|wait| wait.until_cluster_us <= cluster_us);
        lock
    }

    /// Hands the lock on, stores it while it is held, and emits what has happened.
    fn close_lock(&mut self, name: Vec<u8>, mut lock: Lock) {
        lock.promote();
        lock.row.revision = self.revision;
        if let Some((tenant, shown)) = key::scoped_name(&name) {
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

    /// Refuses the request that would close a circle, and records the deadlock: the one refusal that changes rows.
    fn refuse_circle(&mut self, command: &AcquireLock, circle: Vec<LockLink>) -> Step<Outcome> {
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

    fn record_taken(&mut self, command: &AcquireLock, owner: &LockOwner, lock: &Lock) -> Step {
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
