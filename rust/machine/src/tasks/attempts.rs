//! An attempt's life: assigned, started, reported on, completed. How else it ends is in [`crate::tasks::attempt_end`].

use std::collections::BTreeMap;
use std::sync::Arc;

use codec::command::{AcquireLock, Assign, Assignment, Complete, LockOwner, Progress, Spend, Start};
use codec::row::{Cf, EventKind, HeldBack, Status, TaskRow, ValueKind, key};
use codec::{Outcome, Refusal, TaskId};

use crate::Signal;
use crate::admission::start_limits::concurrency_of;
use crate::agents::agent::{free_capacity, mismatch, take_capacity};
use crate::core::apply_context::{ApplyContext, Step, refuse};
use crate::core::limits;
use crate::state::lock::{Seniority, check_lock_request};
use crate::tasks::attempt_log;
use crate::tasks::task::{needs_of, status_of};

/// An agent's capacity, taken for a task that is not its own yet.
pub(crate) struct SlotReservation {
    pub(super) task: TaskId,
    agent: Arc<str>,
}

/// Who says something about an attempt.
#[derive(Clone, Copy)]
pub(crate) struct AttemptRef<'a> {
    pub(crate) task_id: &'a [u8],
    pub(crate) epoch: u32,
    pub(crate) agent_id: &'a str,
}

/// What an attempt's claim came to.
pub(super) enum Completion {
    Now(TaskId),
    /// The same was applied before: its answer.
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
    /// What a command on a task answers with: the task as it is now.
    pub(crate) fn answer(&mut self, id: TaskId) -> Step<Outcome> {
        let revision = self.state.revision;
        Ok(Outcome { revision, ..task_outcome(self.task(id)?) })
    }

    /// Refuses with the task as it is.
    pub(crate) fn refuse_task<T>(&mut self, id: TaskId, refusal: Refusal, detail: impl Into<String>) -> Step<T> {
        let now = task_outcome(self.task(id)?);
        Err(crate::core::apply_context::Stop::Refused(Box::new(Outcome {
            refusal: refusal as i32,
            detail: detail.into(),
            ..now
        })))
    }

    /// The policy's decision: each item is checked again, a stale one is refused alone (of a gang, all of it).
    pub(crate) fn assign(&mut self, command: &Assign) -> Step<Outcome> {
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

    /// Takes the agent's capacity and the key's room for an item; `None`, and nothing taken, when it does not stand.
    pub(super) fn reserve_slots(&mut self, item: &Assignment) -> Step<Option<SlotReservation>> {
        let id = TaskId::from_slice(&item.task_id).unwrap_or_default();
        if !self.machine.tasks.contains_key(&id) {
            return Ok(None);
        }
        let row = self.task(id)?;
        if status_of(row) != Status::Ready || row.epoch != item.epoch || row.held_back != HeldBack::Not as i32 {
            return Ok(None);
        }
        let (row, state) = self.task_and_state(id)?;
        if state.has_closed_quota(row) {
            self.readmit(id)?;
            return Ok(None);
        }
        self.reserve_agent(id, item)
    }

    /// The item's agent, if it takes new tasks and may run this one whatever its load.
    pub(super) fn placeable_agent(&mut self, id: TaskId, item: &Assignment) -> Step<Option<Arc<str>>> {
        let Some(agent_id) = self.assignable_agent(&item.agent_id) else { return Ok(None) };
        let agent_row = self.agent_row(&agent_id);
        let placeable = agent_row.agent_epoch == item.agent_epoch && self.is_schedulable(&agent_row);
        let documents = &self.machine.documents;
        let row = self.task(id)?;
        let open = placeable && mismatch(&agent_id, &agent_row, row).is_none() && documents.pause_of(row).is_none();
        Ok(open.then_some(agent_id))
    }

    /// Takes the item's agent for a task that may start.
    pub(crate) fn reserve_agent(&mut self, id: TaskId, item: &Assignment) -> Step<Option<SlotReservation>> {
        let Some(agent_id) = self.placeable_agent(id, item)? else { return Ok(None) };
        let agent_row = self.agent_row(&agent_id);
        let concurrency = concurrency_of(self.task(id)?);
        if !self.running.begin(&self.machine.running, concurrency.clone()) {
            return Ok(None);
        }
        let (row, agent) = self.task_and_agent(id, &agent_id)?;
        if !take_capacity(&agent_row.resources, &mut agent.used, needs_of(row)) {
            self.running.end(concurrency);
            return Ok(None);
        }
        Ok(Some(SlotReservation { task: id, agent: agent_id }))
    }

    /// Undoes [`ApplyContext::reserve_slots`].
    pub(crate) fn free_slots(&mut self, place: &SlotReservation) -> Step {
        let concurrency = concurrency_of(self.task(place.task)?);
        self.running.end(concurrency);
        let resources = self.agent_row(&place.agent);
        let (row, agent) = self.task_and_agent(place.task, &place.agent)?;
        free_capacity(&resources.resources, &mut agent.used, needs_of(row));
        Ok(())
    }

    /// The agent holds the task from now, in the place that was taken for it.
    pub(crate) fn assign_reserved(&mut self, place: SlotReservation, item: &Assignment) -> Step {
        let SlotReservation { task: id, agent: agent_id } = place;
        self.cancel_prefetch(id, "assigned")?;
        let agent = self.agent_or_new(&agent_id);
        // The same command may have taken it from this very agent.
        agent.removed.retain(|task| *task != id);
        agent.added.push(id);
        let cluster_us = self.state.cluster_us;
        let row = self.task(id)?;
        row.epoch += 1;
        row.attempts += 1;
        row.assigned_agent_id = agent_id.to_string();
        row.assigned_agent_epoch = item.agent_epoch;
        row.assigned_cluster_us = cluster_us;
        let waited_us = cluster_us.saturating_sub(row.ready_cluster_us.max(row.admitted_cluster_us));
        row.score_terms.clone_from(&item.terms);
        row.instead_of.clone_from(&item.instead_of);
        row.progress_bp = 0;
        row.progress_sequence = 0;
        row.progress_message.clear();
        if row.admitted {
            // What an earlier attempt cost is settled.
            row.cost.clear();
        }
        self.transition(id, Status::Assigned, EventKind::TaskAssigned, "")?;
        self.state.signals.push(Signal::Taken { task: id, agent: agent_id.clone(), waited_us });
        self.state.signals.push(Signal::Assigned { task: id, agent: agent_id });
        Ok(())
    }

    /// The task, if the claim is by the attempt that holds it and the status is one of `allowed`.
    pub(crate) fn check_attempt(&mut self, claim: AttemptRef<'_>, allowed: &[Status]) -> Step<TaskId> {
        let (id, row) = self.named_task(claim.task_id)?;
        let status = status_of(row);
        if row.epoch != claim.epoch || row.assigned_agent_id != claim.agent_id {
            return self.refuse_task(id, Refusal::StaleEpoch, "this attempt does not hold the task any more");
        }
        if !allowed.contains(&status) {
            return self.refuse_task(id, Refusal::WrongState, format!("the task is {}", status.name()));
        }
        Ok(id)
    }

    pub(crate) fn start(&mut self, command: &Start) -> Step<Outcome> {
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

    pub(crate) fn save_checkpoint(&mut self, id: TaskId, checkpoint: &[u8]) -> Step {
        self.task(id)?.has_checkpoint = true;
        self.forget_losses(id)?;
        self.state.replace(Cf::Value, key::value(id, ValueKind::Checkpoint, 0), Some(checkpoint.to_vec()))
    }

    pub(crate) fn mark_started(&mut self, id: TaskId) -> Step {
        let (wall_us, cluster_us) = (self.state.wall_us.max(1), self.state.cluster_us.max(1));
        let row = self.task(id)?;
        if row.started_wall_us == 0 {
            row.started_wall_us = wall_us;
            row.started_cluster_us = cluster_us;
        }
        Ok(())
    }

    pub(crate) fn progress(&mut self, command: &Progress) -> Step<Outcome> {
        let claim = AttemptRef { task_id: &command.task_id, epoch: command.epoch, agent_id: &command.agent_id };
        let id = self.check_attempt(claim, &[Status::Assigned, Status::Running, Status::Cancelling])?;
        if !self.is_newer(id, command.sequence)? {
            return Ok(Outcome { replayed: true, ..self.answer(id)? });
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

    pub(crate) fn complete(&mut self, command: &Complete) -> Step<Outcome> {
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

    /// Whether the attempt that holds the task says so, or it has been completed by it before.
    pub(super) fn check_completion(&mut self, command: &Complete) -> Step<Completion> {
        let (_, row) = self.named_task(&command.task_id)?;
        let epoch = if mutant::active("epoch-unchecked-at-completion") { row.epoch } else { command.epoch };
        let claim = AttemptRef { task_id: &command.task_id, epoch, agent_id: &command.agent_id };
        let same = row.finished_by == command.agent_id && row.finished_epoch == command.epoch && row.epoch == command.epoch;
        if same && (status_of(row) == Status::Completed || row.join.is_some()) {
            return Ok(Completion::Before(Outcome { replayed: true, ..task_outcome(row) }));
        }
        self.check_attempt(claim, &[Status::Assigned, Status::Running, Status::Cancelling]).map(Completion::Now)
    }

    /// Takes the attempt's result. The caller notifies dependents.
    pub(super) fn apply_completion(&mut self, id: TaskId, command: &Complete) -> Step {
        let cancelled = status_of(self.task(id)?) == Status::Cancelling;
        let original = self.original_of(id)?;
        self.mark_started(id)?;
        self.count_result(&command.agent_id, true);
        self.end_attempt(id, Some(true), command.quality_bp, false)?;
        let row = self.task(id)?;
        row.finished_by.clone_from(&command.agent_id);
        row.finished_epoch = command.epoch;
        row.result_bytes = command.result.len() as u64;
        row.cost.clone_from(&command.cost);
        row.progress_bp = 10_000;
        row.error = None;
        if !command.result.is_empty() {
            self.state.write(Cf::Value, key::value(id, ValueKind::Result, 0), Some(command.result.clone()), None);
        }
        self.attempt_completed(id, cancelled)?;
        match original {
            Some(original) if status_of(self.task(id)?) == Status::Completed => self.complete_original(original, command),
            _ => Ok(()),
        }
    }

    /// Adds to what a running attempt has reserved. A task without a budget may spend what it likes.
    pub(crate) fn spend(&mut self, command: &Spend) -> Step<Outcome> {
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

    /// A lock for a caller, or for an attempt as long as that holds its task.
    pub(crate) fn acquire_lock(&mut self, command: &AcquireLock) -> Step<Outcome> {
        let (name, owner) = check_lock_request(command)?;
        let attempt = if owner.task_id.is_empty() { None } else { Some(self.seniority(owner, &command.tenant)?) };
        self.state.acquire_lock(name, command, attempt)
    }

    /// Since when, and how urgently, an attempt that holds its task asks for locks.
    fn seniority(&mut self, owner: &LockOwner, tenant: &str) -> Step<Seniority> {
        let (id, row) = self.named_task(&owner.task_id)?;
        if row.epoch != owner.epoch || !status_of(row).held() {
            return self.refuse_task(id, Refusal::StaleEpoch, "this attempt does not hold the task any more");
        }
        if row.tenant != tenant {
            return refuse(Refusal::Invalid, "/task_id", "the task is another tenant's");
        }
        Ok(Seniority { since: row.submit_revision, priority: row.priority })
    }
}
