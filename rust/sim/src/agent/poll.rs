//! What an agent finds in the state of its node: attempts to begin, to drop, and to fetch ahead, and calls for bids.

use std::collections::BTreeMap;

use codec::TaskId;
use codec::command::{Bid, Body, PlaceBids, Start};
use codec::row::{Cf, StateRead, Status, TaskRow, index};

use super::{Agent, AgentStep, Held, is_released};
use crate::outcome::bids;
use crate::profile::Budget;
use crate::queue::Time;
use crate::world::{SimEvent, World};

const POLL_US: u64 = 400_000;

/// What follows from a poll.
#[derive(Default)]
struct Found {
    /// Attempts whose start is proposed, again if it has not been committed.
    starts: Vec<(TaskId, u32)>,
    /// The steps of attempts that begin.
    steps: Vec<(Time, AgentStep)>,
    refused: Vec<Bid>,
}

impl World {
    /// Reads this node's state, as `runtime::query::assignments` does: what is not held is new.
    pub(super) fn poll(&mut self, agent: usize) {
        let now = self.now;
        let this = &mut self.agents[agent];
        let (serial, node) = (this.serial, this.node);
        let when = now + POLL_US + this.rng.below(100_000);
        if this.epoch == 0 || now > this.fence_at() || !self.hosts[node].up() {
            self.queue.push(when, SimEvent::Agent { agent, serial, step: AgentStep::Poll });
            return;
        }
        let state = &self.hosts[node].disk.state;
        let found = this.look(now, state, is_released(agent), &self.budget);
        let agent_id = this.id.clone();
        let bids = [found.refused, bids(&mut this.rng, &this.id, state)].concat();
        if !bids.is_empty() {
            let agent_epoch = this.epoch;
            self.propose_for_agent(agent, Body::PlaceBids(PlaceBids { agent_id: agent_id.clone(), agent_epoch, bids }));
        }
        for (when, step) in found.steps {
            self.queue.push(when, SimEvent::Agent { agent, serial, step });
        }
        for (id, epoch) in found.starts {
            let start = Body::Start(Start { task_id: id.to_vec(), epoch, agent_id: agent_id.clone() });
            let request = self.propose_for_agent(agent, start);
            self.agents[agent].starts.insert(request, (id, epoch));
        }
        self.queue.push(when, SimEvent::Agent { agent, serial, step: AgentStep::Poll });
    }
}

impl Agent {
    /// Brings what it holds in line with the rows of its tasks.
    fn look(&mut self, now: Time, state: &dyn StateRead, released: bool, budget: &Budget) -> Found {
        let mut found = Found::default();
        self.ahead = None;
        // (epoch, whether this agent holds it) of what was looked at.
        let mut seen: BTreeMap<TaskId, Option<(u32, bool)>> = BTreeMap::new();
        for id in tasks_of(state, &self.id) {
            let row = row_of(state, id);
            seen.insert(id, row.as_ref().map(|row| (row.epoch, row.assigned_agent_id == self.id)));
            if let Some(row) = row.as_ref().filter(|row| row.ahead_agent_id == self.id && !self.held.contains_key(&id)) {
                self.ahead = Some((id, row.epoch + 1, row.plans));
            }
            let Some(row) = row.filter(|row| row.assigned_agent_id == self.id) else { continue };
            let status = Status::try_from(row.status).unwrap_or(Status::Ready);
            if status == Status::Assigned && self.held.get(&id).is_some_and(|h| h.epoch == row.epoch) {
                found.starts.push((id, row.epoch));
            }
            let to_do = matches!(status, Status::Assigned | Status::Running);
            if to_do && self.held.get(&id).is_none_or(|h| h.epoch < row.epoch) {
                self.begin(now, id, &row, row.confirm_start && !released, budget, &mut found);
            }
        }
        // What another attempt has taken over, or has ended, is dropped.
        let look = |id: TaskId| row_of(state, id).map(|row| (row.epoch, row.assigned_agent_id == self.id));
        self.held.retain(|id, held| match seen.get(id).copied().unwrap_or_else(|| look(*id)) {
            Some((epoch, own)) if epoch == held.epoch => own,
            Some((epoch, _)) => epoch < held.epoch,
            None => true,
        });
        found
    }

    /// Begins an attempt that is new to it; one that `confirms` waits until its start is committed.
    fn begin(&mut self, now: Time, task: TaskId, row: &TaskRow, confirms: bool, budget: &Budget, found: &mut Found) {
        if row.status() == Status::Assigned && !row.negotiated && row.sharing.is_some() && self.rng.chance(2_000) {
            // It was awarded, and is not wanted any more.
            found.refused.push(Bid { task_id: task.to_vec(), refusal: "changed its mind".into(), ..Bid::default() });
            return;
        }
        let (fails, asks) = (self.rng.chance(1_500), budget.shares && self.rng.chance(800));
        let (epoch, plans, done) = (row.epoch, row.plans, now + self.rng.skewed(5_000, 700_000));
        let waits_us = confirms.then_some(done - now);
        self.held.insert(task, Held { epoch, fails, plans, asks, waits_us, ..Held::default() });
        found.starts.push((task, epoch));
        if confirms {
            return;
        }
        found.steps.push((done, AgentStep::Report { task, epoch }));
        if budget.crashes && self.rng.chance(5_000) {
            found.steps.push((self.rng.range(now, done), AgentStep::Save { task, epoch, sequence: 1 }));
        }
        if self.rng.chance(1_000) {
            found.steps.push((self.rng.range(now, done), AgentStep::Expand { task, epoch }));
        }
        if row.reservation.is_some() && self.rng.chance(3_000) {
            found.steps.push((self.rng.range(now, done), AgentStep::Spend { task, epoch }));
        }
    }
}

fn tasks_of(state: &dyn StateRead, agent_id: &str) -> Vec<TaskId> {
    let mut tasks = Vec::new();
    let prefix = index::by_agent_prefix(agent_id);
    let scanned = state.scan(Cf::Index, &prefix, &prefix, &mut |key, _| {
        tasks.extend(key.get(key.len() - 16..).and_then(|id| TaskId::from_slice(id).ok()));
        true
    });
    scanned.expect("a state that works");
    tasks
}

pub(super) fn row_of(state: &dyn StateRead, task: TaskId) -> Option<TaskRow> {
    let value = state.get(Cf::Task, &task.0).expect("a state that works")?;
    codec::row::decode(&value).ok()
}
