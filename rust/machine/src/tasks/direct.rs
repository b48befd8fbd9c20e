//! Direct assignment. While the queue is empty, a task that becomes ready is assigned to an agent in the same command, without
//! waiting for the scheduler.
//!
//! Invariants:
//! * The scheduler publishes, for each task type, the agents that may be given tasks directly, and how it ranks them (see
//!   [`DirectRow`]). The list expires when the leader changes, and an agent drops out of it when it registers again.
//! * A new task never overtakes a waiting task, unless the scheduler has found that the listed agents cannot run that task.
//! * A task that is already queued is assigned directly only if the scheduler has found all queued tasks to be interchangeable.
//! * The tasks that one command makes ready are either all assigned directly or all left to the scheduler, because only the
//!   scheduler may choose among them.
//! * A task that has run before, or that needs shared resources or has start conditions, always waits for the scheduler.

use std::cmp::Reverse;
use std::sync::Arc;

use codec::TaskId;
use codec::command::{Amount, Assign, Assignment, DirectAgent, DirectType, StartRules};
use codec::row::{DirectRow, HeldBack, Status, TaskRow};

use crate::core::apply_context::{ApplyContext, ApplyResult};
use crate::core::limits::{DIRECT_AGENTS_MAX, DIRECT_TASKS_MAX, DIRECT_TYPES_MAX};
use crate::core::state_context::StateContext;
use crate::state::entities::Entity;
use crate::tasks::attempts::SlotReservation;
use crate::tasks::task::status_of;

impl Entity for DirectRow {}

/// Returns the cluster time at which a task started waiting for an agent, or `None` if it is not waiting for one.
pub(super) fn waits_since(row: &TaskRow) -> Option<u64> {
    let waits = status_of(row) == Status::Ready && row.held_back == HeldBack::Not as i32;
    waits.then(|| row.ready_cluster_us.max(row.admitted_cluster_us).max(1))
}

/// Returns whether a task is eligible for direct assignment: it has never run and needs nothing but an agent.
fn is_plain(row: &TaskRow) -> bool {
    row.attempts == 0
        && !row.suspect
        && row.sharing.is_none()
        && row.start.as_ref().is_none_or(|rules| **rules == StartRules::default())
}

/// The value of [`fullness`] for an agent whose slots are all in use.
const FULL: u64 = 1_024;

/// Returns the fraction of an agent's slots that are in use, in units of 1/1024.
fn fullness(resources: &[Amount], used: &[u64]) -> u64 {
    let slots = resources.iter().zip(used).find(|(resource, _)| resource.name == "slots");
    slots.map_or(0, |(total, used)| used.saturating_mul(FULL) / total.amount.max(1))
}

fn item_for(id: TaskId, epoch: u32, agent: &DirectAgent) -> Assignment {
    let DirectAgent { agent_id, agent_epoch, .. } = agent.clone();
    Assignment { task_id: id.to_vec(), epoch, agent_id, agent_epoch, ..Assignment::default() }
}

/// An agent with a free slot. Candidates sort from the best to the worst.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    score: Reverse<u64>,
    fullness: u64,
    is_not_reporter: bool,
    /// The agent's position in the scheduler's list.
    at: usize,
}

/// Returns the index of the candidate that gets a task: the first, unless it yields to a faster one.
fn first_choice(candidates: &[Candidate], agents: &[DirectAgent]) -> usize {
    let mut chosen = 0;
    // The bound keeps a malformed list with a cycle from stopping the node.
    for _ in candidates {
        let faster = agents[candidates[chosen].at].yields_to;
        let Some(next) = candidates.iter().position(|other| faster >> other.at & 1 == 1) else { break };
        chosen = next;
    }
    chosen
}

/// Information that is collected while a command runs. At the end of the command, it is used to assign tasks to agents without
/// waiting for the scheduler.
#[derive(Default)]
pub(crate) struct DirectEdits {
    /// The tasks that this command has made ready.
    pub(crate) became_ready: Vec<TaskId>,
    /// The agent whose result this command reports.
    reporter: Option<Arc<str>>,
}

impl DirectEdits {
    /// `became_ready` must be empty.
    pub(crate) fn new(became_ready: Vec<TaskId>) -> Self {
        Self { became_ready, reporter: None }
    }
}

impl ApplyContext<'_> {
    /// Stores, for each task type, the scheduler's list of agents that may be given new tasks without waiting for the scheduler.
    /// Also records the time up to which the scheduler had examined the queue. Tasks queued before that time that are still
    /// waiting cannot run on these agents, so new tasks may overtake them.
    pub(super) fn update_direct_agents(&mut self, command: &Assign) -> ApplyResult {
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

    /// Assigns the tasks that this command has made ready, if all of them are eligible for direct assignment.
    pub(crate) fn assign_directly(&mut self) -> ApplyResult {
        let count = self.direct.became_ready.len();
        if self.machine.entities.direct.is_empty() || count > DIRECT_TASKS_MAX {
            return Ok(());
        }
        if count == 0 {
            return self.assign_next_in_queue();
        }
        let mut places: Vec<(SlotReservation, Assignment)> = Vec::new();
        for at in 0..count {
            let id = self.direct.became_ready[at];
            let row = self.task(id)?;
            // Skip a task that is no longer waiting for an agent, or that appears in the list twice.
            if waits_since(row).is_none() || places.iter().any(|(place, _)| place.task == id) {
                continue;
            }
            let found = if is_plain(row) { self.reserve_direct(id)? } else { None };
            let Some(found) = found else {
                return places.iter().try_for_each(|(place, _)| self.free_slots(place));
            };
            places.push(found);
        }
        places.into_iter().try_for_each(|(place, item)| self.assign_reserved(place, &item))
    }

    /// Reserves capacity for a task on the agent that the scheduler ranks highest at the agents' current occupancy. Of two equal
    /// agents, the one whose result made the task ready wins.
    fn reserve_direct(&mut self, id: TaskId) -> ApplyResult<Option<(SlotReservation, Assignment)>> {
        let epoch = self.task(id)?.epoch;
        let Some(row) = self.tasks.get(&id).map(|edit| &edit.row) else { return Ok(None) };
        let Some(direct) = self.state.entity::<DirectRow>(row.task_type.as_bytes()) else { return Ok(None) };
        let could_take_what_waits = direct.alike_until_cluster_us > 0;
        let newest = self.machine.queue.last().map(|(since, _)| *since);
        let overtakes = newest.is_some_and(|since| could_take_what_waits || since >= direct.seen_cluster_us);
        if direct.term != self.machine.meta().applied_term || overtakes {
            return Ok(None);
        }
        let mut candidates = Vec::with_capacity(direct.agents.len());
        for (at, named) in direct.agents.iter().enumerate() {
            let Some(known) = self.machine.agents.get(&*named.agent_id) else { continue };
            let for_tenant = known.row.only_tenant().is_none_or(|only| only == row.tenant);
            if for_tenant && known.row.agent_epoch == named.agent_epoch {
                let used = self.agents.get(&named.agent_id).map_or(&known.used, |edit| &edit.used);
                let fullness = fullness(&known.row.resources, used);
                let score = u64::from(named.score).saturating_sub(u64::from(named.full_cost) * fullness / FULL);
                let is_not_reporter = self.direct.reporter.as_deref() != Some(&*named.agent_id);
                candidates.push(Candidate { score: Reverse(score), fullness, is_not_reporter, at });
            }
        }
        candidates.retain(|candidate| candidate.fullness < FULL);
        candidates.sort_unstable();
        while !candidates.is_empty() {
            let chosen = candidates.remove(first_choice(&candidates, &direct.agents));
            let named = &direct.agents[chosen.at];
            let item = item_for(id, epoch, named);
            if let Some(place) = self.reserve_agent(id, &item)? {
                return Ok(Some((place, item)));
            }
        }
        Ok(None)
    }

    /// Gives the longest-waiting task to the agent that has just reported a result, if all waiting tasks are interchangeable.
    fn assign_next_in_queue(&mut self) -> ApplyResult {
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
        let (row, state) = self.task_and_state(*id)?;
        let (epoch, kind) = (row.epoch, state.kinds.of(row));
        let Some(direct) = self.state.entity::<DirectRow>(kind.task_type.as_bytes()) else { return Ok(()) };
        if direct.term != machine.meta().applied_term || *newest > direct.alike_until_cluster_us {
            return Ok(());
        }
        let Some(named) = direct.agents.iter().find(|named| *named.agent_id == *agent) else { return Ok(()) };
        if self.agents.row(&agent).only_tenant().is_some_and(|only| only != kind.tenant) {
            return Ok(());
        }
        let item = item_for(*id, epoch, named);
        match self.reserve_agent(*id, &item)? {
            Some(place) => self.assign_reserved(place, &item),
            None => Ok(()),
        }
    }

    /// Records which agent is reporting a result, so that [`ApplyContext::reserve_direct`] can prefer it.
    pub(super) fn set_reporter(&mut self, agent_id: &str) {
        self.direct.reporter = self.machine.agents.get_key_value(agent_id).map(|(id, _)| Arc::clone(id));
    }
}

impl StateContext<'_> {
    /// Stops assigning tasks without the scheduler until it has run again. Call this after a change that may affect which agents
    /// can run the waiting tasks.
    pub(crate) fn clear_direct_agents(&mut self) {
        for name in self.machine.entities.direct.keys().cloned().collect::<Vec<_>>() {
            self.delete::<DirectRow>(name);
        }
    }
}
