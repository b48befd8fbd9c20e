//! Direct assignment: a task that becomes ready goes to an agent in the same command, without the policy, while the queue is
//! empty.
//!
//! What always holds:
//! * who may take tasks of a type, and in which order, is the policy's word ([`DirectRow`]); it counts while the leader that gave
//!   it leads, and only for the registrations that it names;
//! * a task that waits for an agent is never overtaken, unless the policy has seen it and knows that those agents cannot take it;
//! * from the queue, a task is taken without a decision only while the policy has seen all that wait and says that they are
//!   alike;
//! * what a command makes ready goes directly as a whole, or waits for the policy as a whole: who comes first, where there is
//!   room for some alone, is the policy's to say;
//! * a task that had an agent before, or that asks for more than an agent, waits for the policy.

use std::sync::Arc;

use codec::TaskId;
use codec::command::{Amount, Assign, Assignment, DirectAgent, DirectType, StartRules};
use codec::row::{DirectRow, HeldBack, Status, TaskRow};

use crate::core::apply_context::{ApplyContext, Step};
use crate::core::limits::{DIRECT_AGENTS_MAX, DIRECT_TASKS_MAX, DIRECT_TYPES_MAX};
use crate::core::state_context::StateContext;
use crate::state::entities::Entity;
use crate::tasks::attempts::SlotReservation;
use crate::tasks::task::status_of;

impl Entity for DirectRow {}

/// Since when a task has waited for an agent, in cluster time; `None` for one that does not.
pub(super) fn waits_since(row: &TaskRow) -> Option<u64> {
    let waits = status_of(row) == Status::Ready && row.held_back == HeldBack::Not as i32;
    waits.then(|| row.ready_cluster_us.max(row.admitted_cluster_us).max(1))
}

/// Whether a task that has just become ready asks for nothing but an agent.
fn is_plain(row: &TaskRow) -> bool {
    row.attempts == 0
        && !row.suspect
        && row.sharing.is_none()
        && row.start.as_ref().is_none_or(|rules| **rules == StartRules::default())
}

/// All slots of an agent, see [`fullness`].
const FULL: u64 = 1_024;

/// How full an agent is, in 1,024ths of its slots.
fn fullness(resources: &[Amount], used: &[u64]) -> u64 {
    let slots = resources.iter().zip(used).find(|(resource, _)| resource.name == "slots");
    slots.map_or(0, |(total, used)| used.saturating_mul(FULL) / total.amount.max(1))
}

fn item_for(id: TaskId, epoch: u32, agent: &DirectAgent) -> Assignment {
    let DirectAgent { agent_id, agent_epoch } = agent.clone();
    Assignment { task_id: id.to_vec(), epoch, agent_id, agent_epoch, ..Assignment::default() }
}

/// What a command leaves to be assigned directly.
#[derive(Default)]
pub(crate) struct DirectEdits {
    /// Tasks that have become ready.
    pub(crate) became_ready: Vec<TaskId>,
    /// The agent whose report is applied.
    reporter: Option<Arc<str>>,
}

impl ApplyContext<'_> {
    /// Notes what the policy says of agents that may take tasks directly. With it the policy says that what waited before the
    /// newest task of this decision, and waits on, cannot be taken by them.
    pub(super) fn update_direct_agents(&mut self, command: &Assign) -> Step {
        let term = self.machine.meta().applied_term;
        let mut seen_cluster_us = 0;
        for item in &command.items {
            let Ok(id) = TaskId::from_slice(&item.task_id) else { continue };
            if let Some(edit) = self.tasks.get(&id) {
                seen_cluster_us = seen_cluster_us.max(edit.row.ready_cluster_us.max(edit.row.admitted_cluster_us));
            }
        }
        let of_earlier_leaders = self.machine.entities.direct.iter().filter(|(_, (row, _))| row.term != term);
        for name in of_earlier_leaders.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
            self.state.delete::<DirectRow>(name);
        }
        for DirectType { task_type, agents, alike_until_cluster_us } in &command.direct {
            let name = task_type.as_bytes().to_vec();
            let before = self.state.entity::<DirectRow>(&name);
            if agents.is_empty() {
                self.state.delete::<DirectRow>(name);
                continue;
            }
            if before.is_none() && self.state.count_entities::<DirectRow>() >= DIRECT_TYPES_MAX {
                continue;
            }
            let seen_cluster_us = seen_cluster_us.max(before.map_or(0, |row| row.seen_cluster_us));
            let agents = agents.iter().take(DIRECT_AGENTS_MAX).cloned().collect();
            let alike_until_cluster_us = *alike_until_cluster_us;
            self.state.upsert(name, DirectRow { term, seen_cluster_us, alike_until_cluster_us, agents });
        }
        Ok(())
    }

    /// Hands over what the command has made ready, if it may go directly.
    pub(crate) fn assign_directly(&mut self) -> Step {
        let became_ready = std::mem::take(&mut self.direct.became_ready);
        if self.machine.entities.direct.is_empty() || became_ready.len() > DIRECT_TASKS_MAX {
            return Ok(());
        }
        if became_ready.is_empty() {
            return self.assign_next_in_queue();
        }
        let mut places: Vec<(SlotReservation, Assignment)> = Vec::with_capacity(became_ready.len());
        for id in &became_ready {
            let row = self.task(*id)?;
            // It has gone on, or waits for something else than an agent; or it became ready twice.
            if waits_since(row).is_none() || places.iter().any(|(place, _)| place.task == *id) {
                continue;
            }
            let found = if is_plain(row) { self.reserve_direct(*id)? } else { None };
            let Some(found) = found else {
                return places.iter().try_for_each(|(place, _)| self.free_slots(place));
            };
            places.push(found);
        }
        places.into_iter().try_for_each(|(place, item)| self.assign_reserved(place, &item))
    }

    /// Takes room for a task on the emptiest of the agents that may have it directly. Among equals the one whose result has made
    /// it ready comes first, then the one that the policy prefers.
    fn reserve_direct(&mut self, id: TaskId) -> Step<Option<(SlotReservation, Assignment)>> {
        let epoch = self.task(id)?.epoch;
        let Some(row) = self.tasks.get(&id).map(|edit| &edit.row) else { return Ok(None) };
        let Some(direct) = self.state.entity::<DirectRow>(row.task_type.as_bytes()) else { return Ok(None) };
        let could_take_what_waits = direct.alike_until_cluster_us > 0;
        let newest = self.machine.queue.last().map(|(since, _)| *since);
        let overtakes = newest.is_some_and(|since| could_take_what_waits || since >= direct.seen_cluster_us);
        if direct.term != self.machine.meta().applied_term || overtakes {
            return Ok(None);
        }
        // How full it is, whether another has reported the result, and its place in the policy's order.
        let mut order: Vec<(u64, bool, usize)> = Vec::with_capacity(direct.agents.len());
        for (at, named) in direct.agents.iter().enumerate() {
            let Some(known) = self.machine.agents.get(&*named.agent_id) else { continue };
            let for_tenant = known.row.only_tenant().is_none_or(|only| only == row.tenant);
            if for_tenant && known.row.agent_epoch == named.agent_epoch {
                let used = self.agents.get(&*named.agent_id).map_or(&known.used, |edit| &edit.used);
                let is_other = self.direct.reporter.as_deref() != Some(&*named.agent_id);
                order.push((fullness(&known.row.resources, used), is_other, at));
            }
        }
        order.retain(|(fullness, ..)| *fullness < FULL);
        order.sort_unstable();
        for (.., at) in order {
            let named = &direct.agents[at];
            let item = item_for(id, epoch, named);
            if let Some(place) = self.reserve_agent(id, &item)? {
                return Ok(Some((place, item)));
            }
        }
        Ok(None)
    }

    /// Gives the agent that reports a result the task that has waited longest, if all that wait are alike.
    fn assign_next_in_queue(&mut self) -> Step {
        let machine = self.machine;
        let (Some(agent), Some((_, id)), Some((newest, _))) =
            (self.direct.reporter.take(), machine.queue.first(), machine.queue.last())
        else {
            return Ok(());
        };
        if !machine.entities.direct.values().any(|(row, _)| row.alike_until_cluster_us >= *newest) {
            return Ok(());
        }
        let row = self.task(*id)?;
        if waits_since(row).is_none() || !is_plain(row) || !row.ahead_agent_id.is_empty() {
            return Ok(());
        }
        let (epoch, tenant, task_type) = (row.epoch, row.tenant.clone(), row.task_type.clone());
        let Some(direct) = self.state.entity::<DirectRow>(task_type.as_bytes()) else { return Ok(()) };
        if direct.term != machine.meta().applied_term || *newest > direct.alike_until_cluster_us {
            return Ok(());
        }
        let Some(named) = direct.agents.iter().find(|named| *named.agent_id == *agent) else { return Ok(()) };
        if self.agent_row(&agent).only_tenant().is_some_and(|only| only != tenant) {
            return Ok(());
        }
        let item = item_for(*id, epoch, named);
        match self.reserve_agent(*id, &item)? {
            Some(place) => self.assign_reserved(place, &item),
            None => Ok(()),
        }
    }

    /// The agent that reports a result, for [`ApplyContext::reserve_direct`].
    pub(super) fn set_reporter(&mut self, agent_id: &str) {
        self.direct.reporter = self.machine.agents.get_key_value(agent_id).map(|(id, _)| Arc::clone(id));
    }
}

impl StateContext<'_> {
    /// What waits may be taken by other agents than the policy thought: it has to look again.
    pub(crate) fn clear_direct_agents(&mut self) {
        for name in self.machine.entities.direct.keys().cloned().collect::<Vec<_>>() {
            self.delete::<DirectRow>(name);
        }
    }
}
