//! Resource conflicts, which occur when a task enters the queue while other tasks hold resources that it reads or writes.
//!
//! Invariants:
//! * No two tasks hold conflicting claims. The loser releases everything before the winner acquires it, and the loser's epoch is
//!   raised to invalidate its attempt.
//! * The conflict rule is applied once, when a task first reaches the queue. A task that was preempted or is already waiting just
//!   waits its turn, so two tasks with different rules cannot preempt each other forever.
//! * A task never preempts a task that it descends from.
//! * A suspended task that keeps its claims is treated like a running task, except by its own descendants and ancestors.

use std::cmp::Reverse;

use codec::command::{ConflictPolicy, ConflictRule, Loser, Matter, Negotiate, Prefer};
use codec::row::{ConflictKind, ConflictRow, HeldBack, Status, TaskError, TaskRow};
use codec::{Outcome, Refusal, TaskId};

use crate::Signal;
use crate::admission::claims::{self, Claimant, Clash};
use crate::admission::conflict_record::{conflict_name, party};
use crate::admission::conflict_rules::default_rule;
use crate::admission::hold_index::{ClaimTenure, Tenures};
use crate::admission::holds::{change_holding, keeps_claims};
use crate::admission::queue::{self, Blocked};
use crate::core::apply_context::{ApplyContext, ApplyResult, refuse};
use crate::core::limits::CLAIMS_UNDONE_MAX;
use crate::core::task_edits::TaskEdit;
use crate::state::entities::check_tenant;
use crate::tasks::task::{parent_of, status_of};

/// The sort key that decides conflicts under the `timestamp` rule: the task's service class (a band of priorities), then the time
/// at which it was first submitted, then its id.
type Age = (Reverse<u8>, u64, u32, TaskId);

/// The result of checking a task's claims against those of other tasks.
pub(super) enum ClaimDecision {
    /// The task can acquire its claims, after preempting the given tasks, if any.
    Free(Option<Preemption>),
    Blocked(Blocked),
}

/// The tasks that must be preempted before a task can acquire its claims.
pub(super) struct Preemption {
    losers: Vec<Clash>,
    rule: ConflictRule,
    loser: Loser,
}

/// Maps a priority to its service class: critical (3), interactive (2), batch (1) or best effort (0).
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

/// Returns whether task `one` wins against task `other` under `rule`.
fn beats(rule: ConflictRule, one: (TaskId, &TaskRow), other: (TaskId, &TaskRow)) -> bool {
    let submitted = |(id, row): (TaskId, &TaskRow)| (row.submit_revision, row.submit_position, id);
    match rule.policy() {
        ConflictPolicy::Priority => queue::queue_position(one.0, one.1) < queue::queue_position(other.0, other.1),
        ConflictPolicy::Timestamp | ConflictPolicy::RollbackRetry => age_of(one.0, one.1) < age_of(other.0, other.1),
        ConflictPolicy::Custom if rule.prefer() == Prefer::Newest => submitted(one) > submitted(other),
        ConflictPolicy::Custom => submitted(one) < submitted(other),
        // A task that an agent has already won by bidding takes precedence over a task that is still waiting for an agent.
        ConflictPolicy::Negotiate => status_of(other.1) == Status::Ready && !keeps_claims(other.1),
        ConflictPolicy::Wait | ConflictPolicy::Reject => false,
    }
}

pub(super) fn loser_of(rule: ConflictRule) -> Loser {
    if rule.policy() == ConflictPolicy::RollbackRetry { Loser::Rollback } else { rule.loser() }
}

/// Returns a description of the rule for the conflict record.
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
    /// Decides whether a task can acquire its claims. Acquires nothing, but records the conflict if the task loses.
    pub(super) fn check_claims(&mut self, id: TaskId) -> ApplyResult<ClaimDecision> {
        let row = self.task(id)?;
        let has_had_its_turn = row.holding.as_ref().is_some_and(|holding| holding.claims || holding.displaced);
        let (attempts, waits_already) = (row.attempts, row.held_back == HeldBack::Claim as i32 || has_had_its_turn);
        let Some(mine) = claims::wanted(id, row, true) else { return Ok(ClaimDecision::Free(None)) };
        if self.admission.operator_choice == Some(id) {
            return Ok(ClaimDecision::Free(None));
        }
        if !self.admission.is_preempting {
            self.supersede_older_writers(id)?;
        }
        let Some(first) = self.rivals(id, &mine, 1).pop() else {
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
            // The `Reject` policy is meant for tasks that have not started. This task has run before, so it held the resource
            // earlier. Make it wait for the resource instead of failing it.
            ConflictPolicy::Reject if attempts > 0 => return self.block_on(id, &first, rule),
            ConflictPolicy::Reject => return self.reject(id, &first, rule, false),
            _ => {}
        }
        let rivals = self.rivals(id, &mine, CLAIMS_UNDONE_MAX + 1);
        let row = self.task(id)?.clone();
        let mut wins = rivals.len() <= CLAIMS_UNDONE_MAX;
        let loser = loser_of(rule);
        let mut awaited = None;
        for rival in &rivals {
            if self.ends_with_attempt(id, rival.task())? {
                return self.block_on(id, rival, rule);
            }
            let (other, state) = self.task_and_state(rival.task())?;
            // A task that is being cancelled is not preempted, so that it can clean up. It cannot win either.
            if other.is_being_cancelled() && state.keeps_constraints() {
                awaited = Some(rival);
                continue;
            }
            wins &= status_of(other) != Status::Cancelling && beats(rule, (id, &row), (rival.task(), other));
            if loser != Loser::Cancel && self.resists_displacement(rival.task())? {
                awaited = Some(rival);
            }
        }
        if let Some(rival) = awaited.filter(|_| wins) {
            let is_protected = self.machine.protects_by_default() && self.resists_displacement(rival.task())?;
            if is_protected && row.conflict_revision == 0 {
                self.open_record(id, rival, rule, super::protected_claims::WAITS_FOR_PROTECTION)?;
            }
            return self.block_on(id, rival, rule);
        }
        match (wins, loser) {
            (true, _) => Ok(ClaimDecision::Free(Some(Preemption { losers: rivals, rule, loser }))),
            (false, Loser::Cancel) if rivals.len() <= CLAIMS_UNDONE_MAX => self.reject(id, &first, rule, true),
            (false, _) => self.block_on(id, &first, rule),
        }
    }

    /// Returns up to `most` tasks that prevent this task from acquiring its claims.
    fn rivals(&self, id: TaskId, mine: &Claimant, most: usize) -> Vec<Clash> {
        let has_claims = |task: &TaskId| self.claim_tenure(*task) != ClaimTenure::None;
        let keeps = self.claim_tenure(id) == ClaimTenure::Kept;
        // A child task must not queue behind unrelated tasks if one of its ancestors holds resource claims. Those tasks may be
        // waiting for the ancestor, which is in turn waiting for the child.
        let family = self.ancestors(id).find(has_claims).filter(|_| self.state.knows_journal());
        self.admission.claims.clashes(&self.machine.claims, mine, most, |clash| {
            let other = clash.task();
            if clash.is_waiting() {
                !keeps && family.is_none_or(|head| self.descends_from(other, head))
            } else {
                self.claim_tenure(other) != ClaimTenure::Kept || !self.are_in_line(id, other)
            }
        })
    }

    /// Returns whether stopping the attempt of task `other` would also cancel this task. That is the case if this task descends
    /// from `other`, or if `other` is a planning task that is adding this task to its graph.
    fn ends_with_attempt(&mut self, id: TaskId, other: TaskId) -> ApplyResult<bool> {
        let is_new = self.tasks.get(&id).is_some_and(TaskEdit::is_new);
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

    pub(super) fn conflict_record(
        &mut self,
        id: TaskId,
        clash: &Clash,
        rule: ConflictRule,
    ) -> ApplyResult<(String, ConflictRow)> {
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

    /// Resolves a conflict over a resource by asking agents to bid on how soon they could finish the task. Once an agent has won,
    /// the task takes precedence over conflicting tasks that have no agent yet. Returns `None` if no agent can be asked or
    /// bidding is already over.
    fn negotiate_claims(&mut self, id: TaskId, clash: &Clash, rule: ConflictRule) -> ApplyResult<Option<Blocked>> {
        let terms = Negotiate { matter: Matter::Writes as i32, ..Negotiate::default() };
        let blocked = self.start_negotiation(id, terms, &clash.resource)?;
        if blocked.is_some() {
            self.open_record(id, clash, rule, "agents bid for the second one")?;
        }
        Ok(blocked)
    }

    /// Makes the task wait for the conflicting task. Only one conflict is recorded, even if the blocking task changes later.
    fn block_on(&mut self, id: TaskId, clash: &Clash, rule: ConflictRule) -> ApplyResult<ClaimDecision> {
        if self.task(id)?.conflict_revision == 0 {
            self.open_record(id, clash, rule, "the other was first: this one waits until it is done")?;
        }
        Ok(ClaimDecision::Blocked(Blocked::Waits((HeldBack::Claim, clash.task().to_string()))))
    }

    fn open_record(&mut self, id: TaskId, clash: &Clash, rule: ConflictRule, why: &str) -> ApplyResult {
        let (tenant, record) = self.conflict_record(id, clash, rule)?;
        let found = self.state.record_conflict(&tenant, ConflictRow { why: why.to_owned(), open: true, ..record })?;
        let row = self.task(id)?;
        (row.conflict_revision, row.conflict_position) = found;
        Ok(())
    }

    /// Records the conflict, and returns a decision to fail or cancel the task without running it.
    fn reject(&mut self, id: TaskId, clash: &Clash, rule: ConflictRule, cancelled: bool) -> ApplyResult<ClaimDecision> {
        let (tenant, record) = self.conflict_record(id, clash, rule)?;
        let why = if cancelled { "the other goes first, and the loser is cancelled" } else { "whoever comes second is refused" };
        self.state.record_conflict(&tenant, ConflictRow { why: why.to_owned(), ..record })?;
        let message = format!("task {} {}", clash.task(), does(clash));
        let error = TaskError { code: "conflict".into(), message, retryable: false };
        Ok(ClaimDecision::Blocked(if cancelled { Blocked::Cancelled(error) } else { Blocked::Fails(error) }))
    }

    /// Gives the task its claims, and preempts any tasks that lost to it.
    pub(super) fn take_claims(&mut self, id: TaskId, won: Option<Preemption>) -> ApplyResult {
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
            // A conflict record is already open because agents were bidding for the task.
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

    /// Removes a task from the queue or revokes its attempt. Returns a description of what was undone, for the conflict record.
    fn preempt(&mut self, id: TaskId, loser: Loser) -> ApplyResult<Option<String>> {
        let before = std::mem::replace(&mut self.admission.is_preempting, true);
        let undone = self.displace(id, loser);
        self.admission.is_preempting = before;
        undone
    }

    fn displace(&mut self, id: TaskId, loser: Loser) -> ApplyResult<Option<String>> {
        let revision = self.state.revision;
        let row = self.task(id)?;
        if status_of(row).ended() {
            // The task has already ended because an ancestor was preempted before it.
            return Ok(None);
        }
        let kept = keeps_claims(row);
        self.release_claims(id)?;
        self.release_key(id)?;
        let row = self.task(id)?;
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
        if kept && !held && !admitted {
            change_holding(self.task(id)?, |holding| holding.displaced = true);
            return Ok(Some(format!("task {id} lost the claims that it kept during a wait")));
        }
        if !held {
            // The preempted task was queued but not running. It now waits for its resources again, and the scheduler does not see
            // it until it has them.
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

    /// Updates the index of resource claims to show whether the task now holds its resources, is waiting for them, or neither.
    pub(crate) fn update_claims(&mut self, id: TaskId) -> ApplyResult {
        let stored = self.machine.tasks.get(&id).and_then(|task| task.claims());
        let before = self.admission.claims.get(id).map_or(stored, Option::as_ref).cloned();
        let row = self.task(id)?;
        let now = claims::standing(id, row);
        if now == before {
            return Ok(());
        }
        // The task has changed position or stopped waiting, so tasks that were behind it may now be admitted.
        if before.is_some() && now.as_ref().is_none_or(|claimant| claimant.place.0) {
            let tenant = row.tenant.clone();
            self.state.free(&tenant, HeldBack::Claim, &id.to_string());
        }
        self.admission.claims.set(id, now);
        Ok(())
    }

    /// Releases the task's resource claims. If the task keeps its claims while suspended, they continue to block unrelated tasks,
    /// but no longer block its descendants and ancestors.
    pub(super) fn free_claims(&mut self, id: TaskId) -> ApplyResult {
        let row = self.task(id)?;
        let (tenant, kept) = (row.tenant.clone(), claims::wanted(id, row, false).filter(|_| keeps_claims(row)));
        self.admission.claims.set(id, kept);
        self.state.free(&tenant, HeldBack::Claim, &id.to_string());
        Ok(())
    }

    /// Applies an operator's decision on an open conflict.
    pub(crate) fn resolve_conflict(&mut self, command: &codec::command::ResolveConflict) -> ApplyResult<Outcome> {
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
        // Unlink the conflict record from the task first. Otherwise starting or cancelling the task would close the record, which
        // must instead be closed below with the operator's decision.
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

    /// Admits a waiting task by preempting all tasks that block it. Returns descriptions of what was undone.
    fn admit_over_others(&mut self, id: TaskId, loser: Loser) -> ApplyResult<Vec<String>> {
        let row = self.task(id)?;
        let mine = claims::wanted(id, row, true).filter(|_| row.held_back == HeldBack::Claim as i32);
        let Some(mine) = mine else {
            return self.refuse_task(id, Refusal::WrongState, "the task does not wait for a resource");
        };
        let rivals = self.rivals(id, &mine, CLAIMS_UNDONE_MAX + 1);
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

    /// Handles a waiting task that lost a conflict. Depending on `loser`, the task is cancelled or keeps waiting.
    fn cancel_waiting(&mut self, id: TaskId, loser: Loser) -> ApplyResult<Vec<String>> {
        if loser != Loser::Cancel {
            return Ok(Vec::new());
        }
        self.cancel_now(id, "conflict")?;
        Ok(vec![format!("task {id} was cancelled")])
    }
}
