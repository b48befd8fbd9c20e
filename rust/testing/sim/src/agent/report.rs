//! Sends an agent's task starts, results and bids to a node in batches called reports. Each report is one Raft proposal and is
//! retried until it gets a response.

use codec::command::{Bid, Body, PlaceBids, Start};
use codec::{Outcome, TaskId};

use super::{AgentStep, DEADLINE_US};
use crate::queue::Time;
use crate::world::World;

/// The task starts, results and bids that the cluster has not acknowledged yet, oldest first. Keeping this order ensures that a
/// task's result is sent before the start of the next task in the same slot.
#[derive(Default)]
pub(super) struct Outbox {
    items: Vec<Item>,
    in_flight: Option<InFlight>,
}

struct Item {
    /// The task and epoch that the item belongs to, or `None` for bids.
    attempt: Option<(TaskId, u32)>,
    body: Body,
}

struct InFlight {
    request: u64,
    /// Number of items in this request. They are the first `count` items of the outbox.
    count: usize,
    /// The node that the request was sent to, and that node's process number, which changes when it restarts.
    sent_to: (usize, u64),
    until: Time,
}

impl World {
    pub(super) fn report_start(&mut self, agent: usize, task: TaskId, epoch: u32) {
        let this = &self.agents[agent];
        if this.held.get(&task).is_some_and(|held| held.epoch == epoch && !held.reporting) {
            let start = Body::Start(Start { task_id: task.to_vec(), epoch, agent_id: this.id.clone() });
            self.report_item(agent, Some((task, epoch)), start);
        }
    }

    pub(super) fn report_bids(&mut self, agent: usize, bids: Vec<Bid>) {
        let this = &self.agents[agent];
        if !bids.is_empty() {
            self.report_item(
                agent,
                None,
                Body::PlaceBids(PlaceBids { agent_id: this.id.clone(), agent_epoch: this.epoch, bids }),
            );
        }
    }

    pub(super) fn report_item(&mut self, agent: usize, attempt: Option<(TaskId, u32)>, body: Body) {
        self.agents[agent].outbox.items.push(Item { attempt, body });
        self.send_report(agent);
    }

    /// Sends all queued task starts, results and bids in one request. Does nothing while an earlier request can still get its
    /// response.
    pub(super) fn send_report(&mut self, agent: usize) {
        let this = &self.agents[agent];
        let (node, host) = (this.node, &self.hosts[this.node]);
        let sent_to = (node, host.number);
        let is_waiting = |sent: &InFlight| host.up() && sent.sent_to == sent_to && self.now < sent.until;
        if this.outbox.items.is_empty() || this.outbox.in_flight.as_ref().is_some_and(is_waiting) {
            return;
        }
        let bodies: Vec<Body> = this.outbox.items.iter().map(|item| item.body.clone()).collect();
        let (count, until) = (bodies.len(), self.now + DEADLINE_US + 300_000);
        let request = self.propose_all_for_agent(agent, bodies);
        self.agents[agent].outbox.in_flight = Some(InFlight { request, count, sent_to, until });
    }

    /// Handles the response to the report in flight, and ignores responses to other requests. `outcomes` is `None` if the request
    /// failed.
    pub(super) fn report_answered(&mut self, agent: usize, request: u64, outcomes: Option<&[Outcome]>) {
        let outbox = &mut self.agents[agent].outbox;
        let Some(sent) = outbox.in_flight.take_if(|sent| sent.request == request) else { return };
        let Some(outcomes) = outcomes else { return self.wake_agent_in(agent, 50_000, AgentStep::SendReport) };
        let items: Vec<Item> = outbox.items.drain(..sent.count).collect();
        for (item, outcome) in items.into_iter().zip(outcomes) {
            match (item.attempt, item.body) {
                (None, _) => {}
                (Some((task, epoch)), Body::Start(_)) => self.start_answered(agent, task, epoch, outcome.is_accepted()),
                (Some((task, epoch)), _) => {
                    if self.agents[agent].drop_attempt(task, epoch) && !outcome.is_accepted() {
                        self.reconnect(agent);
                    }
                }
            }
        }
        self.send_report(agent);
    }
}
