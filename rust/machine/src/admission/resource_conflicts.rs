//! Resource conflicts: what becomes of a task that would enter the queue while others have what it reads or writes.
//!
//! What always holds: no two tasks hold conflicting resources: a loser has freed everything before the winner
//! takes it, and its attempt is void by its epoch. A rule is asked once, when the task comes to the queue; one that was preempted
//! or waits already only waits for its turn, so that two rules cannot preempt two tasks in turns for ever. No task preempts
//! what it is a part of.

use std::cmp::Reverse;

use codec::command::{ConflictPolicy, ConflictRule, Loser, Matter, Negotiate, Prefer};
use codec::row::{ConflictKind, ConflictRow, HeldBack, Status, TaskError, TaskRow};
use codec::{Outcome, Refusal, TaskId};

use crate::Signal;
use crate::admission::claims::{self, Clash};
use crate::admission::conflict_record::{conflict_name, party};
use crate::admission::conflict_rules::default_rule;
use crate::admission::queue::{self, Blocked};
use crate::core::apply_context::{ApplyContext, Step, refuse};
use crate::core::limits::CLAIMS_UNDONE_MAX;
use crate::state::entities::check_tenant;
use crate::tasks::task::{parent_of, status_of};

/// Service class, first submit, id: what the rule `timestamp` goes by.
type Age = (Reverse<u8>, u64, u32, TaskId);

/// What a task's resources came to.
pub(super) enum ClaimDecision {
    /// It may have them, once these have given them back.
    Free(Option<Preemption>),
    Blocked(Blocked),
}

/// Whom a task takes its resources from.
pub(super) struct Preemption {
    losers: Vec<Clash>,
    rule: ConflictRule,
    loser: Loser,
}

/// critical, interactive, batch and best effort, highest first.
fn service_class(priority: i32) -> u8 {
    match priority {
        9.. => 3,
        5..=8 => 2,
        0..=4 => 1,
        _ => 0,
    }
}

fn age_of(id: TaskId, row: &TaskRow) -> Age {
    (Reverse(service_class(row.priority)), row.submit_revision, row.submit_position, id)
}

/// Whether the first task goes before the second.
fn beats(rule: ConflictRule, one: (TaskId, &TaskRow), other: (TaskId, &TaskRow)) -> bool {
    let submitted = |(id, row): (TaskId, &TaskRow)| (row.submit_revision, row.submit_position, id);
    match rule.policy() {
        ConflictPolicy::Priority => queue::queue_position(one.0, one.1) < queue::queue_position(other.0, other.1),
        ConflictPolicy::Timestamp | ConflictPolicy::RollbackRetry => age_of(one.0, one.1) < age_of(other.0, other.1),
        ConflictPolicy::Custom if rule.prefer() == Prefer::Newest => submitted(one) > submitted(other),
        ConflictPolicy::Custom => submitted(one) < submitted(other),
        // An agent has promised when it ends the first one; the other still waits for an agent.
        ConflictPolicy::Negotiate => status_of(other.1) == Status::Ready,
        ConflictPolicy::Wait | ConflictPolicy::Reject => false,
    }
}

pub(super) fn loser_of(rule: ConflictRule) -> Loser {
    if rule.policy() == ConflictPolicy::RollbackRetry { Loser::Rollback } else { rule.loser() }
}

/// The rule in words.
fn said(rule: ConflictRule) -> &'static str {
    match (rule.policy(), rule.prefer()) {
        (ConflictPolicy::Custom, Prefer::Newest) => "the newest first",
        (ConflictPolicy::Custom, Prefer::Oldest) => "the oldest first",
        (policy, _) => policy.name(),
    }
}

fn does(clash: &Clash) -> String {
    format!("{} {}", if clash.writes { "writes" } else { "reads" }, clash.resource)
}

impl ApplyContext<'_> {
    /// Whether a task may have what it reads and writes. Nothing changes yet but the record of a conflict that it loses.
    pub(super) fn check_claims(&mut self, id: TaskId) -> Step<ClaimDecision> {
        let row = self.task(id)?;
        let (attempts, waits_already) = (row.attempts, row.held_back == HeldBack::Claim as i32);
        let Some(mine) = claims::wanted(id, row, true) else { return Ok(ClaimDecision::Free(None)) };
        if self.admission.operator_choice == Some(id) {
            return Ok(ClaimDecision::Free(None));
        }
        let Some(first) = self.admission.claims.clashes(&self.machine.claims, &mine, 1).pop() else {
            return Ok(ClaimDecision::Free(None));
        };
        let promised = self.has_award(id)?;
        if (self.admission.no_preemption || waits_already) && !promised {
            return self.block_on(id, &first, ConflictRule::default());
        }
        let mut rule = self.rule_of(id, ConflictKind::Resource, &first.resource)?;
        if self.ends_with_attempt(id, first.task())? {
            return self.block_on(id, &first, rule);
        }
        if rule.policy() != ConflictPolicy::Negotiate {
            if self.admission.no_preemption || waits_already {
                return self.block_on(id, &first, ConflictRule::default());
            }
        } else if !promised {
            if let Some(blocked) = self.negotiate_claims(id, &first, rule)? {
                return Ok(ClaimDecision::Blocked(blocked));
            }
            rule = default_rule(ConflictKind::Resource);
        }
        match rule.policy() {
            ConflictPolicy::Wait => return self.block_on(id, &first, rule),
            // One that has begun was first: it waits for the task that came in its place.
            ConflictPolicy::Reject if attempts > 0 => return self.block_on(id, &first, rule),
            ConflictPolicy::Reject => return self.reject(id, &first, rule, false),
            _ => {}
        }
        let rivals = self.admission.claims.clashes(&self.machine.claims, &mine, CLAIMS_UNDONE_MAX + 1);
        let row = self.task(id)?.clone();
        let mut wins = rivals.len() <= CLAIMS_UNDONE_MAX;
        for rival in &rivals {
            if self.ends_with_attempt(id, rival.task())? {
                return self.block_on(id, rival, rule);
            }
            let other = self.task(rival.task())?;
            // One that was asked to stop is on its way out.
            wins &= status_of(other) != Status::Cancelling && beats(rule, (id, &row), (rival.task(), other));
        }
        let loser = loser_of(rule);
        match (wins, loser) {
            (true, _) => Ok(ClaimDecision::Free(Some(Preemption { losers: rivals, rule, loser }))),
            (false, Loser::Cancel) if rivals.len() <= CLAIMS_UNDONE_MAX => self.reject(id, &first, rule, true),
            (false, _) => self.block_on(id, &first, rule),
        }
    }

    /// Whether the task would not outlive the other's attempt: it descends from it, or the other is about to plan it.
    fn ends_with_attempt(&mut self, id: TaskId, other: TaskId) -> Step<bool> {
        let is_new = self.tasks.get(&id).is_some_and(|edit| edit.before.is_none());
        let row = self.task(other)?;
        let planned = parent_of(row).filter(|_| row.plans && is_new);
        let mut at = id;
        while let Some(edit) = self.find_task(at)? {
            let above = parent_of(&edit.row).or_else(|| TaskId::from_slice(&edit.row.clone_of).ok());
            let Some(above) = above else { break };
            if above == other || Some(above) == planned {
                return Ok(true);
            }
            at = above;
        }
        Ok(false)
    }

    fn conflict_record(&mut self, id: TaskId, clash: &Clash, rule: ConflictRule) -> Step<(String, ConflictRow)> {
        let row = self.task(id)?;
        let (tenant, own) = (row.tenant.clone(), party(id, row));
        let parties = vec![own, party(clash.task(), self.task(clash.task())?)];
        let record = ConflictRow {
            kind: ConflictKind::Resource as i32,
            subject: clash.resource.clone(),
            parties,
            expected: format!("{} is free", clash.resource),
            found: format!("task {} {}", clash.task(), does(clash)),
            rule: Some(rule),
            winner: 2,
            ..ConflictRow::default()
        };
        Ok((tenant, record))
    }

    /// Agents are asked when they would end the task: the earliest promise gets it, and precedes tasks that still wait
    /// for an agent. `None` when no agent can be asked, or all have been.
    fn negotiate_claims(&mut self, id: TaskId, clash: &Clash, rule: ConflictRule) -> Step<Option<Blocked>> {
        let terms = Negotiate { matter: Matter::Writes as i32, ..Negotiate::default() };
        let blocked = self.start_negotiation(id, terms, &clash.resource)?;
        if blocked.is_some() {
            self.open_record(id, clash, rule, "agents bid for the second one")?;
        }
        Ok(blocked)
    }

    /// The task waits for the other; one record says so, however often the other changes while it waits.
    fn block_on(&mut self, id: TaskId, clash: &Clash, rule: ConflictRule) -> Step<ClaimDecision> {
        if self.task(id)?.conflict_revision == 0 {
            self.open_record(id, clash, rule, "the other was first: this one waits until it is done")?;
        }
        Ok(ClaimDecision::Blocked(Blocked::Waits((HeldBack::Claim, clash.task().to_string()))))
    }

    fn open_record(&mut self, id: TaskId, clash: &Clash, rule: ConflictRule, why: &str) -> Step {
        let (tenant, record) = self.conflict_record(id, clash, rule)?;
        let found = self.state.record_conflict(&tenant, ConflictRow { why: why.to_owned(), open: true, ..record })?;
        let row = self.task(id)?;
        (row.conflict_revision, row.conflict_position) = found;
        Ok(())
    }

    /// The task does not get to run at all.
    fn reject(&mut self, id: TaskId, clash: &Clash, rule: ConflictRule, cancelled: bool) -> Step<ClaimDecision> {
        let (tenant, record) = self.conflict_record(id, clash, rule)?;
        let why = if cancelled { "the other goes first, and the loser is cancelled" } else { "whoever comes second is refused" };
        self.state.record_conflict(&tenant, ConflictRow { why: why.to_owned(), ..record })?;
        let message = format!("task {} {}", clash.task(), does(clash));
        let error = TaskError { code: "conflict".into(), message, retryable: false };
        Ok(ClaimDecision::Blocked(if cancelled { Blocked::Cancelled(error) } else { Blocked::Fails(error) }))
    }

    /// Nothing bars the task any more: it has its resources from here on, and those it preempts have not.
    pub(super) fn take_claims(&mut self, id: TaskId, won: Option<Preemption>) -> Step {
        let taken = claims::wanted(id, self.task(id)?, false);
        if taken.is_none() {
            return Ok(());
        }
        self.admission.claims.set(id, taken);
        let Some(Preemption { losers, rule, loser }) = won else { return Ok(()) };
        let before = std::mem::replace(&mut self.admission.no_preemption, true);
        let mut undone = Vec::with_capacity(losers.len());
        let (tenant, mut record) = self.conflict_record(id, &losers[0], rule)?;
        record.parties.truncate(1);
        for clash in &losers {
            let other = self.task(clash.task())?;
            record.parties.push(party(clash.task(), other));
            undone.extend(self.preempt(clash.task(), loser)?);
        }
        self.admission.no_preemption = before;
        let why = format!("by the rule \"{}\" this one goes first", said(rule));
        let row = self.task(id)?;
        let found = (std::mem::take(&mut row.conflict_revision), std::mem::take(&mut row.conflict_position));
        match if found.0 == 0 { None } else { self.state.conflict(&tenant, found)? } {
            // Agents have bid for it meanwhile.
            Some(open) => {
                let resolved_revision = self.state.revision;
                let record = ConflictRow { winner: 1, why, undone, open: false, resolved_revision, ..open };
                self.state.change_conflict(&tenant, found, record);
            }
            None => {
                self.state.record_conflict(&tenant, ConflictRow { winner: 1, why, undone, ..record })?;
            }
        }
        Ok(())
    }

    /// Takes a task's place in the queue, or its attempt; what that undid, in words.
    fn preempt(&mut self, id: TaskId, loser: Loser) -> Step<Option<String>> {
        let revision = self.state.revision;
        let row = self.task(id)?;
        if status_of(row).ended() {
            // It was a part of one that was preempted before.
            return Ok(None);
        }
        let (held, admitted) = (status_of(row).held(), std::mem::take(&mut row.admitted));
        let agent = row.assigned_agent_id.clone();
        row.revision = revision;
        if admitted {
            self.free_resources(id)?;
        }
        if loser == Loser::Cancel {
            self.cancel_now(id, "conflict")?;
            return Ok(Some(format!("task {id} was cancelled")));
        }
        if !held {
            // It is ready: it waits for its turn again, and the policy no longer sees it.
            if admitted {
                self.enter_queue(id)?;
                self.state.signals.push(Signal::Ready { task: id });
            }
            return Ok(admitted.then(|| format!("task {id} lost its place in the queue")));
        }
        let pause = if loser == Loser::Rollback {
            self.roll_back(id, "conflict")?;
            " after a pause"
        } else {
            self.revoke_attempt(id, "conflict")?;
            ""
        };
        if status_of(self.task(id)?).ended() {
            return Ok(Some(format!("task {id} was cancelled")));
        }
        Ok(Some(format!("the attempt of {agent} at task {id}, back to its last checkpoint{pause}")))
    }

    /// The index follows what admission has decided.
    pub(super) fn update_claims(&mut self, id: TaskId) -> Step {
        let stored = self.machine.tasks.get(&id).and_then(|task| task.claims());
        let before = self.admission.claims.get(id).map_or(stored, Option::as_ref).cloned();
        let row = self.task(id)?;
        let now = claims::standing(id, row);
        if now == before {
            return Ok(());
        }
        // Its turn is another one, or it does not wait for resources any more: those behind it may go first.
        if before.is_some() && now.as_ref().is_none_or(|claimant| claimant.place.0) {
            let tenant = row.tenant.clone();
            self.state.free(&tenant, HeldBack::Claim, &id.to_string());
        }
        self.admission.claims.set(id, now);
        Ok(())
    }

    /// What a task had is free again.
    pub(super) fn free_claims(&mut self, id: TaskId) -> Step {
        self.admission.claims.set(id, None);
        let tenant = self.task(id)?.tenant.clone();
        self.state.free(&tenant, HeldBack::Claim, &id.to_string());
        Ok(())
    }

    /// An operator decides an open conflict.
    pub(crate) fn resolve_conflict(&mut self, command: &codec::command::ResolveConflict) -> Step<Outcome> {
        let found = (command.revision, command.position);
        let name = conflict_name(found);
        check_tenant(&command.tenant)?;
        let Some(record) = self.state.conflict(&command.tenant, found)? else {
            return refuse(Refusal::NotFound, "", format!("there is no conflict {name}"));
        };
        let waits = record.parties.first().and_then(|party| TaskId::from_slice(&party.task_id).ok());
        let Some(waits) = waits.filter(|_| record.open) else {
            return refuse(Refusal::Settled, "", format!("the conflict {name} is settled: {}", record.why));
        };
        let Some(winner) = record.parties.iter().position(|party| party.task_id == command.winner) else {
            return refuse(Refusal::Invalid, "/winner", "none of the conflict's parties");
        };
        let (loser, revision) = (command.loser(), self.state.revision);
        // The record is closed here, with the decision, whatever becomes of the task.
        let row = self.task(waits)?;
        (row.conflict_revision, row.conflict_position) = (0, 0);
        row.revision = revision;
        let undone = if winner == 0 { self.admit_over_others(waits, loser)? } else { self.cancel_waiting(waits, loser)? };
        let why = "an operator decided it".to_owned();
        let position = u32::try_from(winner).unwrap_or_default() + 1;
        let record = ConflictRow { winner: position, why, undone, open: false, resolved_revision: self.state.revision, ..record };
        self.state.change_conflict(&command.tenant, found, record);
        Ok(Outcome::accepted(self.state.revision))
    }

    /// The waiting task goes before all that stand in its way.
    fn admit_over_others(&mut self, id: TaskId, loser: Loser) -> Step<Vec<String>> {
        let row = self.task(id)?;
        let mine = claims::wanted(id, row, true).filter(|_| row.held_back == HeldBack::Claim as i32);
        let Some(mine) = mine else {
            return self.refuse_task(id, Refusal::WrongState, "the task does not wait for a resource");
        };
        let rivals = self.admission.claims.clashes(&self.machine.claims, &mine, CLAIMS_UNDONE_MAX + 1);
        if rivals.len() > CLAIMS_UNDONE_MAX {
            let detail = format!("more than {CLAIMS_UNDONE_MAX} tasks stand in its way");
            return refuse(Refusal::TooMany, "", detail);
        }
        for rival in &rivals {
            if self.ends_with_attempt(id, rival.task())? {
                let detail = format!("the task would end with the attempt at {}, which it is a part of", rival.task());
                return self.refuse_task(id, Refusal::WrongState, detail);
            }
        }
        let taken = claims::wanted(id, self.task(id)?, false);
        self.admission.claims.set(id, taken);
        let before = std::mem::replace(&mut self.admission.no_preemption, true);
        let mut undone = Vec::new();
        for rival in &rivals {
            undone.extend(self.preempt(rival.task(), loser)?);
        }
        self.admission.operator_choice = Some(id);
        self.enter_queue(id)?;
        self.state.signals.push(Signal::Ready { task: id });
        (self.admission.no_preemption, self.admission.operator_choice) = (before, None);
        Ok(undone)
    }

    /// The waiting task has lost: it goes on waiting, or is cancelled.
    fn cancel_waiting(&mut self, id: TaskId, loser: Loser) -> Step<Vec<String>> {
        if loser != Loser::Cancel {
            return Ok(Vec::new());
        }
        self.cancel_now(id, "conflict")?;
        Ok(vec![format!("task {id} was cancelled")])
    }
}
