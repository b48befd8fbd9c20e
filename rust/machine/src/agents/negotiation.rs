//! Negotiation, in which the agents that could run a task bid for it. This is the contract net protocol (R. G. Smith, IEEE
//! Transactions on Computers C-29(12), 1980; FIPA SC00029).
//!
//! A round ends when all invited agents have responded or its time is up. The leader then proposes closing it, and the state
//! machine awards the task to the best bid (see `bids.rs`). The winner has accepted once it holds the task. The task goes to the
//! next best bid if the winner declines it, fails to pick it up, or has no room before its bid expires.
//!
//! Every negotiation ends, because each round has a time limit and a task is never negotiated again after an attempt has started.
//! The record is kept in memory during the negotiation and stored with the task afterwards.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use codec::command::{Assignment, Bid, ConflictPolicy, ConflictRule, Matter, Negotiate, OfferDeadline, PlaceBids, Unwanted};
use codec::row::{
    self, BidRow, Cf, ConflictKind, ConflictParty, ConflictRow, EventKind, HeldBack, NegotiationRow, Status, TaskError, TaskRow,
    ValueKind, index, key,
};
use codec::{Outcome, Refusal, TaskId};

use crate::Signal;
use crate::admission::queue::Blocked;
use crate::agents::agent::{mismatch, tasks_at_once};
use crate::agents::bids::{NANOS, award_until, best, gap_bp, learned, others_in_time, trust_bp};
use crate::cluster::shares::Stock;
use crate::core::apply_context::{ApplyContext, ApplyResult, refuse};
use crate::core::limits::{
    CALL_SCAN_MAX, CALLED_MAX, DURATION_MS_MAX, MESSAGE_BYTES_MAX, ROUND_MS, ROUND_MS_DEFAULT, ROUNDS_MAX,
};
use crate::state::entities::{Entity, TableEntity};
use crate::tasks::attempts::cut;
use crate::tasks::task::status_of;

/// First machine version that does not invite bids from agents that are dedicated to another tenant.
const OWN_AGENTS_VERSION: u32 = 3;
/// An agent whose trust is below this value bids last for [`OUTRANKED_US`] after each failure.
/// Three failures in a row get it there.
const OUTRANKED_BELOW_BP: u32 = 5_000;
const OUTRANKED_US: u64 = 60_000_000;
/// Interval at which an awarded task that is short of time looks for another bidder with room.
const HANDOVER_CHECK_US: u64 = 250_000;
const NO_ROOM: &str = "it had no room while its bid stood";
const NOT_TAKEN_UP: &str = "it did not take the task up";

impl Entity for NegotiationRow {
    fn due_us(&self) -> Option<u64> {
        (self.until_cluster_us > 0).then_some(self.until_cluster_us)
    }
}

/// The result of a finished attempt, used to judge the accuracy of the agent's bid.
pub(crate) struct AttemptResult {
    pub(crate) agent: Arc<str>,
    /// True if the agent picked up the task.
    pub(crate) begun: bool,
    pub(crate) run_us: u64,
    pub(crate) success: Option<bool>,
}

fn name_of(tenant: &str, id: TaskId) -> Vec<u8> {
    [key::tenant_scoped(tenant, ""), id.to_vec()].concat()
}

/// Returns the task's bidding options. They are either given explicitly in the submission, or are defaults that apply because its
/// conflict policy is `negotiate`.
fn terms_of(row: &TaskRow) -> Option<Negotiate> {
    let sharing = row.sharing.as_ref()?;
    // If the task declares resources that it reads or writes, bidding starts only when they conflict with those of another task.
    let alone = sharing.reads.is_empty() && sharing.writes.is_empty();
    let always = alone && sharing.rule.as_ref().is_some_and(|rule| rule.policy == ConflictPolicy::Negotiate as i32);
    let matter = if row.deadline_wall_us > 0 { Matter::Deadline } else { Matter::Capability };
    let implied = always.then(|| Negotiate { matter: matter as i32, ..Negotiate::default() });
    sharing.negotiate.clone().or(implied)
}

fn terms(row: &NegotiationRow) -> Negotiate {
    row.terms.clone().unwrap_or_default()
}

/// Returns the time, in microseconds, that agents have to bid and that the submitter has to offer another deadline.
fn round_us(row: &NegotiationRow) -> u64 {
    let round_ms = match terms(row).round_ms {
        0 => ROUND_MS_DEFAULT,
        given => given.clamp(*ROUND_MS.start(), *ROUND_MS.end()),
    };
    round_ms * 1_000
}

/// Returns the invited agents that have not yet responded in the current round.
fn unanswered(row: &NegotiationRow) -> BTreeSet<&str> {
    if row.awarded > 0 || row.wants_offer || row.ended_wall_us > 0 {
        return BTreeSet::new();
    }
    let answered = |agent: &str| row.bids.iter().any(|bid| bid.round == row.round && bid.agent_id == agent);
    row.called.iter().map(String::as_str).filter(|agent| !answered(agent)).collect()
}

/// Returns the winning bid, if the task has been awarded.
fn awarded(row: &NegotiationRow) -> Option<&BidRow> {
    row.bids.get((row.awarded as usize).checked_sub(1)?)
}

impl ApplyContext<'_> {
    fn negotiation(&mut self, id: TaskId) -> ApplyResult<Option<NegotiationRow>> {
        let name = name_of(&self.task(id)?.tenant, id);
        Ok(self.state.entity::<NegotiationRow>(&name).map(|row| NegotiationRow::clone(&row)))
    }

    /// Returns whether a task is being negotiated, or runs under an award.
    pub(super) fn has_negotiation(&self, id: TaskId) -> bool {
        self.machine.row(id).is_some_and(|task| self.state.entity::<NegotiationRow>(&name_of(&task.tenant, id)).is_some())
    }

    /// Stores a negotiation record, along with the index rows that agents use to find open calls for bids.
    fn save_negotiation(&mut self, id: TaskId, row: Option<NegotiationRow>) -> ApplyResult {
        let name = name_of(&self.task(id)?.tenant, id);
        let before = self.state.entity::<NegotiationRow>(&name);
        let asked = before.as_deref().map(unanswered).unwrap_or_default();
        let asks = row.as_ref().map(unanswered).unwrap_or_default();
        for agent in asked.symmetric_difference(&asks) {
            self.state.write(Cf::Index, index::by_call(agent, id), asks.contains(agent).then(Vec::new), None);
        }
        let revision = self.state.revision;
        self.state.set_entity(name, row.map(|row| NegotiationRow { revision, ..row }));
        Ok(())
    }

    fn emit_negotiation_event(&mut self, id: TaskId, kind: EventKind) -> ApplyResult {
        let tenant = self.task(id)?.tenant.clone();
        self.state.push_event_of(kind, &tenant, id.to_string().into_bytes());
        Ok(())
    }

    /// Returns the reason that a task must stay out of the queue while agents bid for it, or while the winning agent has no room.
    /// Returns `None` if the task can proceed.
    pub(crate) fn await_bids(&mut self, id: TaskId) -> ApplyResult<Option<Blocked>> {
        let row = self.task(id)?;
        if row.negotiated {
            return Ok(None);
        }
        let terms = terms_of(row);
        match (self.negotiation(id)?, terms) {
            (Some(row), _) => self.await_winner(id, row),
            (None, Some(terms)) => self.start_negotiation(id, terms, ""),
            (None, None) => Ok(None),
        }
    }

    /// Opens bidding on a ready task and returns the reason to hold it back. `subject` is the contested resource, if any. Returns
    /// `None` if the task has already been negotiated or no agent can be asked, in which case it queues normally.
    pub(crate) fn start_negotiation(&mut self, id: TaskId, terms: Negotiate, subject: &str) -> ApplyResult<Option<Blocked>> {
        let row = self.task(id)?;
        // Tasks that must start together (a gang) are never put up for bidding, because each would be given to an agent
        // separately.
        let apart = row.negotiated || row.start.as_ref().is_some_and(|rules| rules.gang.is_some());
        let tenant = row.tenant.clone();
        if apart || self.negotiation(id)?.is_some() || self.state.check_one_more(Stock::Negotiations, &tenant).is_err() {
            return Ok(None);
        }
        let opened_wall_us = self.state.wall_us;
        let row = NegotiationRow { terms: Some(terms), subject: subject.to_owned(), opened_wall_us, ..NegotiationRow::default() };
        self.call_for_bids(id, row)
    }

    /// Returns true if the task has been awarded to an agent that does not hold it yet.
    pub(crate) fn has_award(&mut self, id: TaskId) -> ApplyResult<bool> {
        Ok(self.negotiation(id)?.as_ref().and_then(awarded).is_some_and(|bid| bid.forfeited.is_empty()))
    }

    /// Starts the next round by inviting bids from the agents that could run the task.
    fn call_for_bids(&mut self, id: TaskId, mut row: NegotiationRow) -> ApplyResult<Option<Blocked>> {
        let task = self.task(id)?.clone();
        row.called = self.capable_agents(id, &task);
        row.round += 1;
        row.wants_offer = false;
        if row.called.is_empty() {
            return self.end_without_bids(id, row, "no agent could do it");
        }
        row.until_cluster_us = self.state.cluster_us + round_us(&row);
        self.state.signals.extend(row.called.iter().map(|agent| Signal::Command { task: None, agent: agent.as_str().into() }));
        self.save_negotiation(id, Some(row))?;
        self.emit_negotiation_event(id, EventKind::BidsCalled)?;
        Ok(Some(Blocked::Waits((HeldBack::Negotiation, id.to_string()))))
    }

    /// Returns agents that could run the task, regardless of their load. With many agents, only some are examined, starting at a
    /// position derived from the task id.
    fn capable_agents(&self, id: TaskId, task: &TaskRow) -> Vec<String> {
        let agents = &self.machine.agents;
        let (Some((first, _)), Some((last, _))) = (agents.first_key_value(), agents.last_key_value()) else { return Vec::new() };
        let mut from: String = first.chars().zip(last.chars()).take_while(|(a, b)| a == b).map(|(a, _)| a).collect();
        if agents.len() > CALL_SCAN_MAX {
            from.push_str(&id.to_string()[35..]);
        }
        let (from, all) = (from.as_str(), Bound::Unbounded);
        let order =
            agents.range::<str, _>((Bound::Included(from), all)).chain(agents.range::<str, _>((all, Bound::Excluded(from))));
        let any_tenant = self.machine.meta().machine_version < OWN_AGENTS_VERSION;
        let able = order.take(CALL_SCAN_MAX).filter(|(agent_id, _)| {
            let agent = self.agents.row(agent_id);
            let works_for_it = any_tenant || agent.only_tenant().is_none_or(|tenant| tenant == task.tenant);
            works_for_it
                && self.is_schedulable(&agent)
                && mismatch(agent_id, &agent, task).is_none()
                && tasks_at_once(&agent, task) > 0
        });
        able.take(CALLED_MAX).map(|(agent_id, _)| agent_id.to_string()).collect()
    }

    /// Records an agent's bids. An agent can also decline a task that it was awarded but has not picked up yet.
    pub(crate) fn place_bids(&mut self, command: &PlaceBids) -> ApplyResult<Outcome> {
        let Some(agent) = self.machine.agents.get(command.agent_id.as_str()) else {
            return refuse(Refusal::NotFound, "", format!("no agent {}", command.agent_id));
        };
        let (agent_epoch, gap) = (agent.row.agent_epoch, agent.row.bid_gap_bp);
        if agent_epoch != command.agent_epoch {
            let refused = Outcome::refused(Refusal::StaleAgent, "/agent_epoch", "the agent has registered again");
            return Err(crate::core::apply_context::Stop::Refused(Box::new(Outcome { agent_epoch, ..refused })));
        }
        let mut late = 0;
        for bid in &command.bids {
            late += usize::from(!self.place_bid(command, bid, trust_bp(gap))?);
        }
        let detail = if late > 0 { format!("{late} of {} bids came too late", command.bids.len()) } else { String::new() };
        Ok(Outcome { detail, ..Outcome::accepted(self.state.revision) })
    }

    fn place_bid(&mut self, command: &PlaceBids, bid: &Bid, trust_bp: u32) -> ApplyResult<bool> {
        let Ok(id) = TaskId::from_slice(&bid.task_id) else { return Ok(false) };
        if !self.machine.tasks.contains_key(&id) {
            return Ok(false);
        }
        let Some(mut row) = self.negotiation(id)? else { return Ok(false) };
        let task = self.task(id)?;
        let declines = !bid.refusal.is_empty() && awarded(&row).is_some_and(|won| won.agent_id == command.agent_id);
        if declines && status_of(task) == Status::Assigned && task.assigned_agent_id == command.agent_id {
            self.revoke_attempt(id, "declined")?;
            return Ok(true);
        }
        if bid.round != row.round || !unanswered(&row).contains(command.agent_id.as_str()) {
            return Ok(false);
        }
        let ms = |value: u64| value.min(DURATION_MS_MAX);
        row.bids.push(BidRow {
            agent_id: command.agent_id.clone(),
            agent_epoch: command.agent_epoch,
            round: row.round,
            cost: bid.cost,
            cost_nanos: if self.state.keeps_constraints() { bid.cost_nanos.min(NANOS - 1) } else { 0 },
            start_ms: ms(bid.start_ms),
            p90_ms: ms(bid.p90_ms),
            valid_until_cluster_us: self.state.cluster_us + ms(bid.valid_ms) * 1_000,
            refusal: cut(&bid.refusal, MESSAGE_BYTES_MAX),
            forfeited: String::new(),
            trust_bp,
            is_outranked: trust_bp < OUTRANKED_BELOW_BP
                && self.agents.row(&command.agent_id).outranked_until_cluster_us > self.state.cluster_us,
        });
        if unanswered(&row).is_empty() {
            row.until_cluster_us = self.state.cluster_us.max(1);
        }
        self.save_negotiation(id, Some(row))?;
        Ok(true)
    }

    /// Advances a negotiation when its round ends, the wait for a new deadline times out, or the winning bid expires.
    pub(crate) fn close_round(&mut self, id: TaskId) -> ApplyResult {
        let Some(mut row) = self.negotiation(id)? else { return Ok(()) };
        if let Some(until_cluster_us) = self.extended_award(id, &row)? {
            return self.save_negotiation(id, Some(NegotiationRow { until_cluster_us, ..row }));
        }
        if let Some(at) = (row.awarded as usize).checked_sub(1) {
            let bid = &mut row.bids[at];
            if bid.forfeited.is_empty() {
                bid.forfeited = NO_ROOM.into();
            } else if bid.forfeited == NOT_TAKEN_UP {
                let agent = bid.agent_id.clone();
                self.update_trust(&agent, gap_bp(0, u64::MAX));
            }
            row.awarded = 0;
            // The task must stop waiting for the former winner, or only that agent's next free slot would wake it.
            if self.state.keeps_constraints() && self.task(id)?.held_back() == HeldBack::Negotiation {
                self.hold_back(id, HeldBack::Negotiation, id.to_string())?;
            }
        }
        let (wall_us, cluster_us) = (self.state.leader_wall_us, self.state.cluster_us);
        let deadline = self.task(id)?.deadline_wall_us;
        let left_ms = (deadline > 0).then(|| deadline.saturating_sub(wall_us) / 1_000);
        let matter = Matter::try_from(terms(&row).matter).unwrap_or(Matter::Deadline);
        let turns = left_ms.map(|_| self.turns_of_bidders(&row)).unwrap_or_default();
        let Some(best) = best(&row, matter, left_ms, cluster_us, &turns) else {
            if self.state.keeps_constraints() && row.bids.iter().any(|bid| bid.forfeited == NO_ROOM) {
                self.queue_for_bidders(id, row, "the bids expired before the task could start: it goes through the queue")?;
            } else if let Some(Blocked::Fails(error)) = self.end_without_bids(id, row, "nobody bids")? {
                let code = error.code.clone();
                self.task(id)?.error = Some(error.into());
                return self.end_task(id, Status::Failed, EventKind::TaskFailed, &code);
            }
            self.state.free("", HeldBack::Negotiation, &id.to_string());
            return Ok(());
        };
        if !best.keeps_deadline && matter == Matter::Deadline && !row.wants_offer && row.round < ROUNDS_MAX {
            (row.wants_offer, row.until_cluster_us) = (true, cluster_us + round_us(&row));
            self.save_negotiation(id, Some(row))?;
            return self.emit_negotiation_event(id, EventKind::OfferWanted);
        }
        if !best.keeps_deadline {
            self.record_late_award(id, &row.bids[best.at])?;
        }
        row.why = match (matter, best.keeps_deadline) {
            (_, false) => "no bid keeps the deadline: the best of them",
            (Matter::Writes, true) => "it ends first",
            (Matter::Deadline, true) => "the cheapest that keeps the deadline",
            (Matter::Capability, true) => "the cheapest",
        }
        .into();
        row.awarded = best.at as u32 + 1;
        self.count_award(&row.bids[best.at].agent_id);
        row.until_cluster_us = award_until(&row, best.at, matter, left_ms.filter(|_| self.state.keeps_constraints()), cluster_us);
        self.save_negotiation(id, Some(row))?;
        self.emit_negotiation_event(id, EventKind::TaskAwarded)?;
        self.state.free("", HeldBack::Negotiation, &id.to_string());
        Ok(())
    }

    /// If the winning bid is still valid and no other bidder could start the task in time now, returns when to check again.
    fn extended_award(&mut self, id: TaskId, row: &NegotiationRow) -> ApplyResult<Option<u64>> {
        let (now_us, wall_us) = (self.state.cluster_us, self.state.leader_wall_us);
        let stands = |bid: &&BidRow| bid.forfeited.is_empty() && bid.valid_until_cluster_us > now_us;
        let Some(winner) = awarded(row).filter(stands).filter(|_| self.state.keeps_constraints()) else { return Ok(None) };
        let task = self.task(id)?;
        let (left_ms, waits_for_room) =
            (task.deadline_wall_us.saturating_sub(wall_us) / 1_000, task.held_back() == HeldBack::Negotiation);
        let mut until = winner.valid_until_cluster_us;
        for other in others_in_time(row, winner, left_ms, now_us).filter(|_| waits_for_room) {
            let item = self.award_of(id, other)?;
            if let Some(place) = self.reserve_agent(id, &item)? {
                self.free_slots(&place)?;
                return Ok(None);
            }
            until = until.min(now_us + HANDOVER_CHECK_US);
        }
        Ok(Some(until))
    }

    /// Records a timing conflict for a task that is awarded although no bid meets its deadline.
    fn record_late_award(&mut self, id: TaskId, bid: &BidRow) -> ApplyResult {
        let task = self.task(id)?;
        let (tenant, epoch) = (task.tenant.clone(), task.epoch);
        let party = |task_id: Vec<u8>, name: &str| ConflictParty { task_id, epoch, name: name.to_owned() };
        let record = ConflictRow {
            kind: ConflictKind::Timing as i32,
            subject: "deadline".into(),
            parties: vec![party(id.to_vec(), ""), party(Vec::new(), &bid.agent_id)],
            expected: "a bid that keeps the deadline".into(),
            found: format!("the best ends {} ms after its award", bid.start_ms.saturating_add(bid.p90_ms)),
            rule: Some(ConflictRule { policy: ConflictPolicy::Negotiate as i32, ..ConflictRule::default() }),
            winner: 2,
            why: "no other deadline was offered, so the best bid has the task".into(),
            ..ConflictRow::default()
        };
        self.state.record_conflict(&tenant, record)?;
        Ok(())
    }

    /// Ends a negotiation that has no valid bids. The task fails or queues normally, as its submitter chose.
    fn end_without_bids(&mut self, id: TaskId, row: NegotiationRow, why: &str) -> ApplyResult<Option<Blocked>> {
        let fails = terms(&row).unwanted == Unwanted::Fail as i32;
        self.end_negotiation(id, NegotiationRow { why: why.into(), ..row })?;
        let message = self.state.reworded(
            format!("the task was put out to bid: {why}"),
            "no agent made a valid bid for the task. Start an agent that can bid for it, or submit it without negotiate".into(),
        );
        Ok(fails.then(|| Blocked::Fails(TaskError { code: "no_bids".into(), message, retryable: false })))
    }

    /// Sets the new deadline that the submitter offers, and starts another round of bidding.
    pub(crate) fn offer_deadline(&mut self, command: &OfferDeadline) -> ApplyResult<Outcome> {
        let (id, _) = self.named_task(&command.task_id)?;
        let Some(mut row) = self.negotiation(id)? else {
            return refuse(Refusal::NotFound, "", format!("no negotiation over {id} goes on"));
        };
        if row.awarded > 0 || row.round >= ROUNDS_MAX {
            let detail =
                if row.awarded > 0 { "the task is awarded".into() } else { format!("there are at most {ROUNDS_MAX} rounds") };
            return self.refuse_task(id, Refusal::NegotiationOver, detail);
        }
        if command.deadline_wall_us <= self.state.leader_wall_us {
            return refuse(Refusal::Invalid, "/deadline", "must be in the future");
        }
        let revision = self.state.revision;
        let task = self.task(id)?;
        (task.deadline_wall_us, task.revision) = (command.deadline_wall_us, revision);
        task.expected_late = false;
        row.offers_wall_us.push(command.deadline_wall_us);
        if let Some(Blocked::Fails(error)) = self.call_for_bids(id, row)? {
            let code = error.code.clone();
            self.task(id)?.error = Some(error.into());
            self.end_task(id, Status::Failed, EventKind::TaskFailed, &code)?;
        } else if self.negotiation(id)?.is_none() {
            self.state.free("", HeldBack::Negotiation, &id.to_string());
        }
        self.answer(id)
    }

    /// Holds back an awarded task until the winning agent has room for it.
    fn await_winner(&mut self, id: TaskId, mut row: NegotiationRow) -> ApplyResult<Option<Blocked>> {
        let Some(bid) = awarded(&row).filter(|bid| bid.forfeited.is_empty()).cloned() else {
            return Ok(Some(Blocked::Waits((HeldBack::Negotiation, id.to_string()))));
        };
        if self.state.keeps_constraints() && self.task(id)?.start.as_ref().is_some_and(|rules| rules.rate_limit.is_some()) {
            self.queue_for_bidders(id, row, "it has a rate limit: it goes through the queue")?;
            return Ok(None);
        }
        let waits = Blocked::Waits((HeldBack::Negotiation, bid.agent_id.clone()));
        if !self.admission.admitting {
            // The command may still change the agent, so defer the check until the end of the command.
            self.state.free("", HeldBack::Negotiation, &bid.agent_id);
            return Ok(Some(waits));
        }
        let item = self.award_of(id, &bid)?;
        if let Some(place) = self.reserve_agent(id, &item)? {
            self.free_slots(&place)?;
            return Ok(None);
        }
        let agent = self.agents.row(&bid.agent_id);
        if self.is_schedulable(&agent) && agent.agent_epoch == bid.agent_epoch {
            let (task, state) = self.task_and_state(id)?;
            if state.may_not_start_turn(task) {
                self.queue_for_bidders(id, row, "its tenant's sessions are too large, so it goes through the queue")?;
                return Ok(None);
            }
            if self.is_blocked_otherwise(id)? {
                self.queue_for_bidders(id, row, "its concurrency key is full, or it is paused: it goes through the queue")?;
                return Ok(None);
            }
            return Ok(Some(waits));
        }
        row.bids[row.awarded as usize - 1].forfeited = "it is gone".into();
        row.until_cluster_us = self.state.cluster_us.max(1);
        self.save_negotiation(id, Some(row))?;
        Ok(Some(Blocked::Waits((HeldBack::Negotiation, id.to_string()))))
    }

    /// Ends a negotiation that had a winner, and leaves the task to the scheduler.
    fn queue_for_bidders(&mut self, id: TaskId, row: NegotiationRow, why: &str) -> ApplyResult {
        self.exclude_decliners(id, &row)?;
        if let Some(bid) = awarded(&row).filter(|_| self.state.keeps_constraints()) {
            self.exclude_losers(id, &row, &bid.agent_id)?;
        }
        self.end_negotiation(id, NegotiationRow { why: why.into(), ..row })
    }

    /// Ends the award of an assigned task that is being rescheduled, so that its winner is not blamed for failing to start it.
    pub(crate) fn withdraw_award(&mut self, id: TaskId) -> ApplyResult {
        let Some(row) = self.negotiation(id)?.filter(|_| self.state.keeps_constraints()) else { return Ok(()) };
        self.exclude_decliners(id, &row)?;
        self.end_negotiation(id, NegotiationRow { why: "the task was rescheduled: it goes through the queue".into(), ..row })
    }

    /// Returns whether the task is paused or has reached its concurrency limit. The caller then ends the negotiation and queues
    /// the task normally, because nothing would wake the negotiation when the pause or the limit is lifted.
    fn is_blocked_otherwise(&mut self, id: TaskId) -> ApplyResult<bool> {
        let documents = &self.machine.documents;
        let row = self.task(id)?;
        Ok(documents.pause_of(row).is_some() || !self.has_key_place(id)?)
    }

    fn award_of(&mut self, id: TaskId, bid: &BidRow) -> ApplyResult<Assignment> {
        let epoch = self.task(id)?.epoch;
        let (agent_id, agent_epoch) = (bid.agent_id.clone(), bid.agent_epoch);
        Ok(Assignment { task_id: id.to_vec(), epoch, agent_id, agent_epoch, ..Assignment::default() })
    }

    /// Assigns an admitted task to the agent that won the bidding for it, if any.
    pub(crate) fn assign_to_winner(&mut self, id: TaskId) -> ApplyResult {
        let Some(mut row) = self.negotiation(id)? else { return Ok(()) };
        let Some(bid) = awarded(&row).cloned() else { return Ok(()) };
        let item = self.award_of(id, &bid)?;
        let Some(place) = self.reserve_agent(id, &item)? else { return Ok(()) };
        row.until_cluster_us = 0;
        self.save_negotiation(id, Some(row))?;
        self.assign_reserved(place, &item)
    }

    /// Wakes the tasks that an agent has won by bidding, now that the agent has room again. They take precedence over the tasks
    /// in the ordinary queue.
    pub(crate) fn free_agent_for_awards(&mut self, agent: &str) {
        if !NegotiationRow::table(&self.machine.entities).is_empty() {
            self.state.free("", HeldBack::Negotiation, agent);
        }
    }

    /// If the task was assigned by bidding, compares the finished attempt with the winning bid. Updates the negotiation's record
    /// and the agent's reliability score accordingly.
    pub(crate) fn end_award(&mut self, id: TaskId, ran: &AttemptResult) -> ApplyResult {
        let Some(mut row) = self.negotiation(id)? else { return Ok(()) };
        let Some(bid) = awarded(&row).cloned() else { return Ok(()) };
        if !ran.begun {
            row.bids[row.awarded as usize - 1].forfeited = NOT_TAKEN_UP.into();
            row.until_cluster_us = self.state.cluster_us.max(1);
            self.save_negotiation(id, Some(row))?;
            self.revoke_admission(id)?;
            return Ok(());
        }
        row.ran_ms = ran.run_us / 1_000;
        match ran.success {
            Some(true) => self.update_trust(&ran.agent, gap_bp(bid.p90_ms, row.ran_ms)),
            Some(false) => {
                self.update_trust(&ran.agent, gap_bp(0, u64::MAX));
                if self.state.keeps_constraints() {
                    Arc::make_mut(&mut self.agents.edit(&ran.agent).row).outranked_until_cluster_us =
                        self.state.cluster_us + OUTRANKED_US;
                }
            }
            None => {}
        }
        self.exclude_decliners(id, &row)?;
        self.end_negotiation(id, row)
    }

    fn update_trust(&mut self, agent: &str, gap_bp: u32) {
        let Some((agent, _)) = self.machine.agents.get_key_value(agent) else { return };
        let (agent, revision) = (agent.clone(), self.state.revision);
        let edit = self.agents.edit(&agent);
        edit.row_changed = true;
        let row = Arc::make_mut(&mut edit.row);
        (row.bid_gap_bp, row.revision) = (learned(row.bid_gap_bp, gap_bp), revision);
    }

    /// Cancels the negotiation of a task that has left the queue without being assigned.
    pub(crate) fn cancel_negotiation(&mut self, id: TaskId, to: Status) -> ApplyResult {
        let Some(row) = self.negotiation(id)? else { return Ok(()) };
        let why = format!("the task is {}", to.name());
        self.end_negotiation(id, NegotiationRow { why, ..row })?;
        self.task(id)?.negotiated = false;
        Ok(())
    }

    /// Ends a negotiation, moving its record out of memory and storing it with the task.
    fn end_negotiation(&mut self, id: TaskId, row: NegotiationRow) -> ApplyResult {
        let (ended_wall_us, revision) = (self.state.wall_us.max(1), self.state.revision);
        let row = NegotiationRow { ended_wall_us, revision, until_cluster_us: 0, ..row };
        self.state.replace(Cf::Value, key::value(id, ValueKind::Negotiation, 0), Some(row::encode(&row)))?;
        self.save_negotiation(id, None)?;
        let task = self.task(id)?;
        (task.negotiated, task.revision) = (true, revision);
        self.emit_negotiation_event(id, EventKind::NegotiationEnded)
    }
}
