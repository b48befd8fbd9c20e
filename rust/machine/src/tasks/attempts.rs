//! Assigns, starts and completes attempts, and records their progress. [`crate::tasks::attempt_end`] handles other endings.

use std::collections::BTreeMap;
use std::sync::Arc;

use codec::command::{AcquireLock, Assign, Assignment, Complete, LockOwner, Progress, Spend, Start};
use codec::row::{Cf, Disqualification, EventKind, HeldBack, Status, TaskRow, ValueKind, key};
use codec::{Outcome, Refusal, TaskId};

use crate::Signal;
use crate::admission::budget::add_past_cost;
use crate::admission::hold_index::Tenures;
use crate::agents::agent::{free_capacity, mismatch, take_capacity};
use crate::core::apply_context::{ApplyContext, ApplyResult, refuse};
use crate::core::limits;
use crate::state::lock::{Seniority, check_lock_request};
use crate::tasks::attempt_log;
use crate::tasks::task::{needs_of, status_of};

/// Capacity that has been reserved on an agent for a task that is not yet assigned to it.
pub(crate) struct SlotReservation {
    pub(super) task: TaskId,
    agent: Arc<str>,
}

/// Identifies the attempt on whose behalf an agent sends a command.
#[derive(Clone, Copy)]
pub(crate) struct AttemptRef<'a> {
    pub(crate) task_id: &'a [u8],
    pub(crate) epoch: u32,
    pub(crate) agent_id: &'a str,
}

/// The result of checking a completion report: either it is new or it is a duplicate.
pub(super) enum Completion {
    Now(TaskId),
    /// The same completion was already applied. Holds the outcome to return.
    Before(Outcome),
}

pub(super) fn task_outcome(row: &TaskRow) -> Outcome {
    Outcome {
        status: row.status,
        epoch: row.epoch,
        agent_id: row.assigned_agent_id.clone(),
        agent_epoch: row.assigned_agent_epoch,
        ..Outcome::accepted(row.revision)
    }
}

pub(crate) fn cut(text: &str, bytes_max: usize) -> String {
    let mut end = text.len().min(bytes_max);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    text[..end].to_owned()
}

impl ApplyContext<'_> {
    /// Builds a successful outcome that describes the task's current state.
    pub(crate) fn answer(&mut self, id: TaskId) -> ApplyResult<Outcome> {
        let revision = self.state.revision;
        Ok(Outcome { revision, ..task_outcome(self.task(id)?) })
    }

    /// Rejects the command, and includes the task's current state in the outcome.
    pub(crate) fn refuse_task<T>(&mut self, id: TaskId, refusal: Refusal, detail: impl Into<String>) -> ApplyResult<T> {
        let now = task_outcome(self.task(id)?);
        Err(crate::core::apply_context::Stop::Refused(Box::new(Outcome {
            refusal: refusal as i32,
            detail: detail.into(),
            ..now
        })))
    }

    /// Applies the scheduler's assignments of tasks to agents, checking each against the current state. An assignment that is no
    /// longer valid is skipped. If its task must start together with others (a gang), their assignments are skipped too.
    pub(crate) fn assign(&mut self, command: &Assign) -> ApplyResult<Outcome> {
        let mut stale = 0;
        let mut gangs: BTreeMap<_, Vec<&Assignment>> = BTreeMap::new();
        for item in &command.items {
            if item.ahead {
                if !self.prefetch(item)? {
                    stale += 1;
                    self.signal_stale(item);
                }
            } else if item.clone {
                if !self.assign_clone(item)? {
                    stale += 1;
                    self.signal_stale(item);
                }
            } else if let Some(gang) = self.gang_of_item(item)? {
                gangs.entry(gang).or_default().push(item);
            } else if let Some(place) = self.reserve_slots(item)? {
                self.assign_reserved(place, item)?;
            } else {
                stale += 1;
                self.signal_stale(item);
            }
        }
        for ((.., size), items) in gangs {
            stale += self.assign_gang(size, &items)?;
        }
        if !command.direct.is_empty() {
            self.update_direct_agents(command)?;
        }
        let detail = if stale > 0 { format!("{stale} of {} items were stale", command.items.len()) } else { String::new() };
        Ok(Outcome { detail, ..Outcome::accepted(self.state.revision) })
    }

    pub(super) fn signal_stale(&mut self, item: &Assignment) {
        let task = TaskId::from_slice(&item.task_id).unwrap_or_default();
        let known = self.machine.agents.get_key_value(item.agent_id.as_str()).map(|(id, _)| id.clone());
        self.state.signals.push(Signal::Stale { task, agent: known.unwrap_or_else(|| item.agent_id.as_str().into()) });
    }

    /// Reserves capacity on the agent, and room under the task's concurrency limit, for an assignment. Returns `None`, and
    /// reserves nothing, if the assignment is no longer valid.
    pub(super) fn reserve_slots(&mut self, item: &Assignment) -> ApplyResult<Option<SlotReservation>> {
        let id = TaskId::from_slice(&item.task_id).unwrap_or_default();
        if !self.was_live(id) {
            return Ok(None);
        }
        let row = self.task(id)?;
        if status_of(row) != Status::Ready || row.epoch != item.epoch || row.held_back != HeldBack::Not as i32 {
            return Ok(None);
        }
        let (row, state) = self.task_and_state(id)?;
        if state.has_closed_quota(row) || state.lacks_cover(row)? || state.lacks_room_for_turn(row) {
            self.readmit(id)?;
            return Ok(None);
        }
        self.reserve_agent(id, item)
    }

    /// Returns the assignment's agent if it accepts new tasks and is allowed to run this one, regardless of its load.
    pub(super) fn placeable_agent(&mut self, id: TaskId, item: &Assignment) -> ApplyResult<Option<Arc<str>>> {
        let Some(agent_id) = self.assignable_agent(&item.agent_id) else { return Ok(None) };
        let agent_row = self.agents.row(&agent_id);
        let placeable = agent_row.agent_epoch == item.agent_epoch && self.is_schedulable(&agent_row);
        let documents = &self.machine.documents;
        let row = self.task(id)?;
        let open = placeable && mismatch(&agent_id, &agent_row, row).is_none() && documents.pause_of(row).is_none();
        Ok(open.then_some(agent_id))
    }

    /// Reserves capacity on the assignment's agent, and room under the concurrency limit, for a task that is known to be ready.
    pub(crate) fn reserve_agent(&mut self, id: TaskId, item: &Assignment) -> ApplyResult<Option<SlotReservation>> {
        let Some(agent_id) = self.placeable_agent(id, item)? else { return Ok(None) };
        let (row, state) = self.task_and_state(id)?;
        // Such a turn is left to the scheduler, whose assignment holds it back.
        if state.may_not_start_turn(row) || !self.take_key_place(id)? {
            return Ok(None);
        }
        let (row, agent) = self.task_and_agent(id, &agent_id)?;
        if !take_capacity(&agent.row.resources, &mut agent.used, needs_of(row)) {
            self.return_key_place(id)?;
            return Ok(None);
        }
        let place = SlotReservation { task: id, agent: agent_id };
        if !self.reserve_devices(id, &place.agent)? {
            self.free_slots(&place)?;
            return Ok(None);
        }
        Ok(Some(place))
    }

    /// Undoes [`ApplyContext::reserve_slots`].
    pub(crate) fn free_slots(&mut self, place: &SlotReservation) -> ApplyResult {
        self.return_key_place(place.task)?;
        self.end_device_reservation(place.task);
        self.task(place.task)?.devices = 0;
        let (row, agent) = self.task_and_agent(place.task, &place.agent)?;
        free_capacity(&agent.row.resources, &mut agent.used, needs_of(row));
        Ok(())
    }

    /// Assigns a task to the agent on which capacity was reserved for it.
    pub(crate) fn assign_reserved(&mut self, place: SlotReservation, item: &Assignment) -> ApplyResult {
        let SlotReservation { task: id, agent: agent_id } = place;
        self.cancel_prefetch(id, "assigned")?;
        self.raise_epoch_after_restore(id)?;
        self.doubt_restored_task(id)?;
        self.readmit_losers(id)?;
        self.agents.edit(&agent_id).hold(id);
        self.end_device_reservation(id);
        let (cluster_us, keeps_past_cost) = (self.state.cluster_us, self.state.knows_cost_limits());
        let agent = self.agents.row(&agent_id);
        let row = self.task(id)?;
        crate::tasks::type_defaults::apply_defaults(row, &agent);
        row.epoch += 1;
        row.attempts += 1;
        row.assigned_agent_id = String::from(&*agent_id);
        row.assigned_agent_epoch = item.agent_epoch;
        row.assigned_cluster_us = cluster_us;
        let waited_us = cluster_us.saturating_sub(row.ready_cluster_us.max(row.admitted_cluster_us));
        row.score_terms.clone_from(&item.terms);
        row.instead_of.clone_from(&item.instead_of);
        row.progress_bp = 0;
        row.progress_sequence = 0;
        row.progress_message.clear();
        if keeps_past_cost {
            let cost = std::mem::take(&mut row.cost);
            add_past_cost(row, &cost);
        } else if row.admitted {
            // Clear the previous attempt's cost. It has already been charged to the budget and must not be charged again.
            row.cost.clear();
        }
        self.transition(id, Status::Assigned, EventKind::TaskAssigned, "")?;
        self.measure(id, crate::Measure::Waited { us: waited_us })?;
        self.state.signals.push(Signal::Taken { task: id, agent: agent_id.clone(), waited_us });
        self.state.signals.push(Signal::Assigned { task: id, agent: agent_id });
        Ok(())
    }

    /// Checks that `claim` identifies the task's current attempt and that the status is in `allowed`. Returns the task's id.
    pub(crate) fn check_attempt(&mut self, claim: AttemptRef<'_>, allowed: &[Status]) -> ApplyResult<TaskId> {
        let (id, row) = self.named_task(claim.task_id)?;
        let mut status = status_of(row);
        if row.epoch != claim.epoch || row.assigned_agent_id != claim.agent_id {
            return self.refuse_task(id, Refusal::StaleEpoch, "this attempt does not hold the task any more");
        }
        if row.cancel_requested && status == Status::Assigned {
            self.start_last_attempt(id)?;
            status = Status::Cancelling;
        }
        if !allowed.contains(&status) {
            return self.refuse_task(id, Refusal::WrongState, format!("the task is {}", status.name()));
        }
        Ok(id)
    }

    pub(crate) fn start(&mut self, command: &Start) -> ApplyResult<Outcome> {
        let claim = AttemptRef { task_id: &command.task_id, epoch: command.epoch, agent_id: &command.agent_id };
        let id = self.check_attempt(claim, &[Status::Assigned, Status::Running, Status::Cancelling])?;
        if status_of(self.task(id)?) != Status::Assigned {
            let row = self.task(id)?;
            return Ok(Outcome { replayed: true, ..task_outcome(row) });
        }
        self.mark_started(id)?;
        self.transition(id, Status::Running, EventKind::TaskStarted, "")?;
        self.answer(id)
    }

    pub(crate) fn mark_started(&mut self, id: TaskId) -> ApplyResult {
        let (wall_us, cluster_us) = (self.state.wall_us.max(1), self.state.cluster_us.max(1));
        let row = self.task(id)?;
        if row.started_wall_us == 0 {
            row.started_wall_us = wall_us;
            row.started_cluster_us = cluster_us;
        }
        Ok(())
    }

    /// Makes the attempt's run count from a later time, so that `run_ms` does not include the loading of its function.
    fn move_start(&mut self, id: TaskId, starts_in_ms: u64) -> ApplyResult {
        if status_of(self.task(id)?) == Status::Assigned {
            self.mark_started(id)?;
            self.transition(id, Status::Running, EventKind::TaskStarted, "")?;
        }
        let starts_at = self.state.cluster_us.max(1).saturating_add(starts_in_ms.min(limits::DURATION_MS_MAX) * 1_000);
        let row = self.task(id)?;
        if status_of(row) == Status::Running {
            row.started_cluster_us = starts_at;
        }
        Ok(())
    }

    pub(crate) fn progress(&mut self, command: &Progress) -> ApplyResult<Outcome> {
        let claim = AttemptRef { task_id: &command.task_id, epoch: command.epoch, agent_id: &command.agent_id };
        let id = self.check_attempt(claim, &[Status::Assigned, Status::Running, Status::Cancelling])?;
        if !self.is_newer(id, command.sequence)? {
            return Ok(Outcome { replayed: true, ..self.answer(id)? });
        }
        if let Some(starts_in_ms) = command.starts_in_ms {
            self.move_start(id, starts_in_ms)?;
        }
        let row = self.task(id)?;
        let attempt = row.attempts;
        if let Some(progress) = command.progress_bp {
            row.progress_bp = progress.min(10_000);
        }
        if !command.message.is_empty() {
            row.progress_message = cut(&command.message, limits::MESSAGE_BYTES_MAX);
        }
        let progress_bp = row.progress_bp as u16;
        self.state.signals.push(Signal::Progressed { task: id, progress_bp, checkpoint: command.checkpoint.is_some() });
        if let Some(checkpoint) = &command.checkpoint {
            self.add_checkpoint_reads(id, &command.reads)?;
            self.save_checkpoint(id, checkpoint)?;
        }
        if !command.log.is_empty() {
            let key = key::value(id, ValueKind::Log, attempt);
            let lines = attempt_log::append(self.state.view.get(Cf::Value, &key)?.unwrap_or_default(), &command.log);
            self.state.replace(Cf::Value, key, Some(lines))?;
        }
        self.emit_event(id, EventKind::TaskProgressed)?;
        self.answer(id)
    }

    pub(crate) fn complete(&mut self, command: &Complete) -> ApplyResult<Outcome> {
        let id = match self.check_completion(command)? {
            Completion::Now(id) => id,
            Completion::Before(outcome) => return Ok(outcome),
        };
        let row = self.task(id)?;
        if row.plans && status_of(row) != Status::Cancelling {
            return self.refuse_task(id, Refusal::PlanExpected, "the result of this task is to be a graph");
        }
        if let Some(outcome) = self.check_read_revisions(id, command)? {
            return Ok(outcome);
        }
        self.apply_completion(id, command)?;
        self.set_reporter(&command.agent_id);
        self.cascade()?;
        self.answer(id)
    }

    /// Checks that a completion comes from the task's current attempt, and detects whether it has already been applied.
    pub(super) fn check_completion(&mut self, command: &Complete) -> ApplyResult<Completion> {
        let (_, row) = self.named_task(&command.task_id)?;
        let epoch = if mutant::active("epoch-unchecked-at-completion") { row.epoch } else { command.epoch };
        let claim = AttemptRef { task_id: &command.task_id, epoch, agent_id: &command.agent_id };
        let same = row.finished_by == command.agent_id && row.finished_epoch == command.epoch && row.epoch == command.epoch;
        if same && (status_of(row) == Status::Completed || row.join.is_some()) {
            return Ok(Completion::Before(Outcome { replayed: true, ..task_outcome(row) }));
        }
        self.check_attempt(claim, &[Status::Assigned, Status::Running, Status::Cancelling]).map(Completion::Now)
    }

    /// Stores the attempt's result and completes the attempt. The caller must update the task's dependents.
    pub(super) fn apply_completion(&mut self, id: TaskId, command: &Complete) -> ApplyResult {
        let cancelled = status_of(self.task(id)?) == Status::Cancelling;
        let original = self.original_of(id)?;
        if !command.reads.is_empty() {
            self.disqualify(id, Disqualification::SharedState)?;
        }
        self.check_overdraft(id)?;
        self.mark_started(id)?;
        self.agents.count_result(&command.agent_id, true);
        self.end_attempt(id, Some(true), command.quality_bp, false)?;
        self.measure_cost(id, &command.cost)?;
        let (row, state) = self.task_and_state(id)?;
        row.finished_by.clone_from(&command.agent_id);
        row.finished_epoch = command.epoch;
        row.cost.clone_from(&command.cost);
        row.progress_bp = 10_000;
        row.error = None;
        state.add_result(id, row, &command.result);
        if row.run.is_some() || command.session.is_some() {
            self.update_conversation(id, command.session.as_deref())?;
        }
        self.attempt_completed(id, cancelled)?;
        match original {
            Some(original) if status_of(self.task(id)?) == Status::Completed => self.complete_original(original, command),
            _ => Ok(()),
        }
    }

    /// Increases a running attempt's budget reservation. Always succeeds for a task without a budget.
    pub(crate) fn spend(&mut self, command: &Spend) -> ApplyResult<Outcome> {
        let claim = AttemptRef { task_id: &command.task_id, epoch: command.epoch, agent_id: &command.agent_id };
        let id = self.check_attempt(claim, &[Status::Assigned, Status::Running])?;
        let tenant = self.task(id)?.tenant.clone();
        if let Some(outcome) = self.state.replay_of_key(&tenant, &command.idempotency_key, &command.body_hash)? {
            return Ok(outcome);
        }
        let (row, state) = self.task_and_state(id)?;
        if state.extend_reservation(row, &command.cost)? {
            self.emit_event(id, EventKind::TaskProgressed)?;
        }
        let outcome = self.answer(id)?;
        self.state.save_key(&tenant, &command.idempotency_key, &command.body_hash, &outcome);
        Ok(outcome)
    }

    /// Acquires a lock, either for a named client or for an attempt that currently holds its task.
    pub(crate) fn acquire_lock(&mut self, command: &AcquireLock) -> ApplyResult<Outcome> {
        let (name, owner) = check_lock_request(command)?;
        let attempt = if owner.task_id.is_empty() { None } else { Some(self.seniority(owner, &command.tenant)?) };
        let outcome = self.state.acquire_lock(name, command, attempt)?;
        self.after_lock_request(command, &outcome)?;
        Ok(outcome)
    }

    /// Checks that a lock owner is its task's current attempt, and returns the age and priority to use for its request.
    fn seniority(&mut self, owner: &LockOwner, tenant: &str) -> ApplyResult<Seniority> {
        let (id, row) = self.named_task(&owner.task_id)?;
        if row.epoch != owner.epoch || !status_of(row).held() {
            return self.refuse_task(id, Refusal::StaleEpoch, "this attempt does not hold the task any more");
        }
        if row.tenant != tenant {
            return refuse(Refusal::Invalid, "/task_id", "the task is another tenant's");
        }
        let (since, priority, releases_while_waiting) = (row.submit_revision, row.priority, row.releases_while_waiting);
        self.disqualify(id, Disqualification::Claims)?;
        let ancestors = self.ancestors(id).filter(|_| self.state.knows_journal()).map(|above| above.to_vec()).collect();
        Ok(Seniority { since, priority, ancestors, releases_while_waiting })
    }
}
