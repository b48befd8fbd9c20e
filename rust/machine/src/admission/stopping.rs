//! Keeps the resources of an attempt that was taken from its agent occupied until its function has stopped.
//!
//! The task itself moves on at once: it ends, backs off or is queued again. A [`StoppingRow`] then occupies the agent's capacity,
//! the concurrency key, the claims and the schedule's turn (invariants.md: stopping-attempt-excludes). The row ends when the agent
//! confirms the stop or is gone, and at the latest after the time in the agent's [`STOP_LABEL`]. An agent without that label sends
//! no confirmations, so its attempts release everything immediately.

use std::sync::Arc;

use codec::command::{ConfirmStop, Sharing, StartRules};
use codec::row::{EventKind, HeldBack, STOP_LABEL, Status, StoppingRow, TaskRow};
use codec::{Outcome, TaskId};

use crate::Signal;
use crate::admission::claims;
use crate::admission::start_limits::{self, concurrency_of};
use crate::agents::agent::{free_capacity, take_capacity};
use crate::core::apply_context::{ApplyContext, ApplyResult, broken};
use crate::core::limits::STOP_MS_MAX;
use crate::core::load_error::LoadError;
use crate::core::machine::Machine;
use crate::state::entities::{Entity, EntityEdits, TableEntity};
use crate::tasks::task::{needs_of, status_of};

impl Entity for StoppingRow {
    fn due_us(&self) -> Option<u64> {
        Some(self.until_cluster_us)
    }
}

fn occupant(row: &TaskRow, agent: &str, devices: u64) -> TaskRow {
    let concurrency = row.start.as_ref().and_then(|rules| rules.concurrency.clone());
    let claims =
        |sharing: &Sharing| Sharing { reads: sharing.reads.clone(), writes: sharing.writes.clone(), ..Sharing::default() };
    TaskRow {
        tenant: row.tenant.clone(),
        task_type: row.task_type.clone(),
        priority: row.priority,
        assigned_agent_id: agent.to_owned(),
        requirements: row.requirements.clone(),
        start: concurrency.is_some().then(|| StartRules { concurrency, ..StartRules::default() }.into()),
        sharing: row.sharing.as_deref().map(claims).map(Box::new),
        run: row.run.clone(),
        devices,
        epoch: StoppingRow::OCCUPANT_EPOCH,
        ..TaskRow::default()
    }
}

impl ApplyContext<'_> {
    /// Occupies the resources of a revoked attempt again. Call this after releasing them, and before raising the task's epoch.
    pub(crate) fn begin_stopping(&mut self, id: TaskId, agent: &Arc<str>, devices: u64) -> ApplyResult {
        let agent_row = self.agents.row(agent);
        let label = agent_row.labels.iter().find(|label| label.key == STOP_LABEL);
        let stop_ms = label.and_then(|label| label.value.parse().ok()).unwrap_or(0).min(STOP_MS_MAX);
        if stop_ms == 0 || !self.state.keeps_constraints() {
            return Ok(());
        }
        let until_cluster_us = self.state.cluster_us + stop_ms * 1_000;
        let (task, edit) = self.task_and_agent(id, agent)?;
        let row =
            StoppingRow { task_id: id.to_vec(), epoch: task.epoch, until_cluster_us, occupant: occupant(task, agent, devices) };
        if !take_capacity(&agent_row.resources, &mut edit.used, needs_of(task)) {
            return broken(format!("agent {agent}: no capacity for the stopping task {id}"));
        }
        self.admission.running.begin(&self.machine.running, concurrency_of(&row.occupant).map(|(key, _)| (key, u32::MAX)));
        self.admission.stopping.set(row.alias(), claims::of_stopping(&row));
        self.state.signals.push(Signal::Stopping(row.clone().into()));
        self.state.upsert(StoppingRow::name(agent, &id.0, row.epoch), row);
        Ok(())
    }

    /// Accepts a confirmation for any attempt, because an agent cannot know whether the cluster is still waiting for it.
    pub(crate) fn confirm_stop(&mut self, command: &ConfirmStop) -> ApplyResult<Outcome> {
        if let Some(agent) = self.agents.known_id(&command.agent_id) {
            self.end_stopping(&StoppingRow::name(&agent, &command.task_id, command.epoch))?;
        }
        Ok(Outcome::accepted(self.state.revision))
    }

    pub(crate) fn has_stopping_attempt(&self, agent: &str) -> bool {
        self.state.has_entities::<StoppingRow>()
            && !self.state.entity_names::<StoppingRow>(&StoppingRow::prefix(agent)).is_empty()
    }

    /// Releases the stopping attempts of an agent whose registration ends.
    pub(crate) fn end_stopping_on(&mut self, agent: &str) -> ApplyResult {
        self.state.entity_names::<StoppingRow>(&StoppingRow::prefix(agent)).iter().try_for_each(|name| self.end_stopping(name))
    }

    pub(crate) fn end_stopping(&mut self, name: &[u8]) -> ApplyResult {
        let Some(row) = self.state.entity::<StoppingRow>(name) else { return Ok(()) };
        self.state.delete::<StoppingRow>(name.to_vec());
        let (id, task) = (TaskId::from_slice(&row.task_id).unwrap_or_default(), &row.occupant);
        let agent = self.agents.edit(&task.assigned_agent_id.as_str().into());
        if !free_capacity(&agent.row.resources, &mut agent.used, needs_of(task)) {
            return broken(format!("agent {}: capacity of task {id} freed twice", task.assigned_agent_id));
        }
        self.free_agent_for_awards(&task.assigned_agent_id);
        self.admission.running.end(concurrency_of(task));
        self.state.signals.extend(concurrency_of(task).map(|(key, _)| Signal::KeyPlaces { key }));
        self.admission.stopping.set(row.alias(), None);
        self.state.free(&task.tenant, HeldBack::Stopping, &id.to_string());
        self.leave_run(task.run.clone(), row.alias());
        self.state.signals.push(Signal::Stopped(row));
        Ok(())
    }

    /// Holds back a task that has acquired its claims, for as long as a stopping attempt has conflicting ones. Returns whether the
    /// task must wait.
    pub(super) fn waits_for_stopping(&mut self, id: TaskId) -> ApplyResult<bool> {
        let (is_any_stopping, cluster_us) = (self.state.has_entities::<StoppingRow>(), self.state.cluster_us);
        let row = self.task(id)?;
        if status_of(row) != Status::Ready || !matches!(row.held_back(), HeldBack::Not | HeldBack::Stopping) {
            return Ok(false);
        }
        let mine = if is_any_stopping { claims::wanted(id, row, true) } else { None };
        let clash =
            mine.and_then(|mine| self.admission.stopping.clashes(&self.machine.stopping_claims, &mine, 1, |_| true).pop());
        if let Some(clash) = clash {
            self.hold_back(id, HeldBack::Stopping, clash.stopping_task().to_string())?;
            return Ok(true);
        }
        let row = self.task(id)?;
        if row.held_back() == HeldBack::Stopping {
            (row.held_back, row.held_back_by, row.admitted_cluster_us) = (HeldBack::Not as i32, String::new(), cluster_us);
            self.record_event(id, EventKind::TaskAdmitted, HeldBack::Stopping.name())?;
            self.assign_to_winner(id)?;
        }
        Ok(false)
    }
}

impl Machine {
    /// Returns the attempts that have been taken from their agents and have not stopped yet.
    pub fn stopping(&self) -> impl Iterator<Item = &Arc<StoppingRow>> {
        self.entities.stopping.values().map(|(row, _)| row)
    }

    /// Updates the indexes. Call this before the edits are merged into the table.
    pub(crate) fn commit_stopping(&mut self, edits: &EntityEdits) {
        for (name, after) in StoppingRow::edits(edits) {
            if let Some((row, _)) = after.as_ref().or(self.entities.stopping.get(name)).cloned() {
                self.index_stopping(&row, after.is_some());
            }
        }
    }

    pub(crate) fn load_stopping(&mut self) -> Result<(), LoadError> {
        for row in self.stopping().cloned().collect::<Vec<_>>() {
            let (task, id) = (&row.occupant, row.occupant.assigned_agent_id.as_str());
            if !self.agents.get_mut(id).is_some_and(|agent| take_capacity(&agent.row.resources, &mut agent.used, needs_of(task)))
            {
                return Err(LoadError::Contradiction(format!(
                    "agent {id} lacks the resources of an attempt that is stopping on it"
                )));
            }
            if let Some((key, _)) = concurrency_of(task) {
                start_limits::count(&mut self.running, key, 1);
            }
            self.index_stopping(&row, true);
        }
        Ok(())
    }

    fn index_stopping(&mut self, row: &StoppingRow, present: bool) {
        if let Some(claimant) = claims::of_stopping(row) {
            self.stopping_claims.set(&claimant, present);
        }
        self.holds.set_run(row.occupant.run.clone(), row.alias(), present);
    }
}
