//! Carries assignments and commands from a node to an agent. The node's side is the product's [`AgentStream`].
//!
//! Most agents keep a stream open, as the SDK does. Agents of an earlier release poll, which opens a new stream for every read.

use std::collections::{BTreeSet, VecDeque};

use codec::TaskId;
use codec::command::Bid;
use codec::row::{self, AgentRow, Cf, MetaRow, StateRead, Status, TaskRow, index};
use loops::AgentNews;
use loops::agent_stream::{AgentStream, Message};

use super::{Agent, AgentStep, is_released};
use crate::invariant::Violation;
use crate::outcome::bids;
use crate::world::World;

/// Delay before an agent retries opening a stream.
const RETRY_US: u64 = 30_000;
/// Probability, in basis points, that the connection breaks while messages are in flight.
const BREAK_BP: u64 = 100;

/// An open stream, or the polls that an agent sends to one node.
pub(super) struct Connection {
    node: usize,
    process: u64,
    stream: AgentStream,
    /// The attempts that the agent is known to have, because it held them when it connected or the node has sent them since.
    known: BTreeSet<(TaskId, u32)>,
    /// Messages that the node has written and the agent has not read. They become stale while the agent is paused.
    socket: VecDeque<Message>,
    bids: Vec<Bid>,
    /// An assignment that named an older revision than that of the state from which it was read.
    misnamed: Option<TaskId>,
}

impl World {
    /// Opens a stream unless the agent has a working one. A polling agent sends its next poll.
    pub(super) fn connect(&mut self, agent: usize) {
        let this = &mut self.agents[agent];
        let host = &self.hosts[this.node];
        let is_open = this.connection.as_ref().is_some_and(|open| (open.node, open.process) == (this.node, host.number));
        if this.epoch == 0 || (is_open && host.up() && !is_released(agent)) {
            return;
        }
        this.connection = None;
        if !host.up() {
            self.move_agent(agent);
            return self.wake_agent_in(agent, RETRY_US, AgentStep::Connect);
        }
        if agent_epoch(&host.disk.state, &this.id) < this.epoch {
            // The real node waits until it has applied the registration.
            return self.wake_agent_in(agent, RETRY_US, AgentStep::Connect);
        }
        let (stream, known) = (this.open_stream(), this.listed().into_iter().collect());
        let (socket, bids) = (VecDeque::new(), Vec::new());
        let mut connection = Connection { node: this.node, process: host.number, stream, known, socket, bids, misnamed: None };
        if is_released(agent) {
            connection.stream.make_poll(usize::MAX);
        }
        this.connection = Some(connection);
        self.write_messages(agent);
    }

    /// Closes the agent's stream and opens a new one. The node then resends any assignments that the agent has dropped.
    pub(super) fn reconnect(&mut self, agent: usize) {
        self.agents[agent].connection = None;
        self.wake_agent_in(agent, 1_000, AgentStep::Connect);
    }

    /// Passes changes from a node's apply loop to the agent's stream, if the stream is open on that node.
    pub(crate) fn note_news(&mut self, at: usize, agent: usize, news: AgentNews) {
        let process = self.hosts[at].number;
        let Some(open) = self.agents[agent].connection.as_mut().filter(|open| (open.node, open.process) == (at, process)) else {
            return;
        };
        if is_released(agent) {
            let delay_us = self.rng.range(500, 5_000);
            self.wake_agent_in(agent, delay_us, AgentStep::Connect);
        } else {
            open.stream.note(news);
            self.write_messages(agent);
        }
    }

    fn write_messages(&mut self, agent: usize) {
        let this = &mut self.agents[agent];
        let Some(open) = &mut this.connection else { return };
        let state = &self.hosts[open.node].disk.state;
        let was_empty = open.socket.is_empty();
        for message in read_to_end(&mut open.stream, state) {
            match &message {
                Message::Assign { id, epoch, revision, .. } => {
                    open.known.insert((*id, *epoch));
                    if revision.is_some_and(|named| named < revision_of(state)) {
                        open.misnamed = Some(*id);
                    }
                }
                Message::CallsChanged => open.bids = bids(&mut this.rng, &this.id, state),
                Message::Steps { .. } => continue,
                _ => {}
            }
            if !matches!(message, Message::CallsChanged) || !open.bids.is_empty() {
                open.socket.push_back(message);
            }
        }
        if was_empty && !open.socket.is_empty() {
            let delay_us = this.rng.range(200, 5_000);
            self.wake_agent_in(agent, delay_us, AgentStep::Receive);
        }
    }

    pub(super) fn receive(&mut self, agent: usize) {
        let this = &mut self.agents[agent];
        let Some(open) = &mut this.connection else { return };
        let (messages, bids) = (std::mem::take(&mut open.socket), std::mem::take(&mut open.bids));
        if this.rng.chance(BREAK_BP) {
            return self.reconnect(agent);
        }
        self.report_bids(agent, bids);
        for message in messages {
            match message {
                Message::Assign { id, epoch, task, after, .. } => self.assigned(agent, id, epoch, task, after),
                Message::Command { id, epoch, kind, .. } => drop(self.agents[agent].obey(id, epoch, kind)),
                Message::Over(_) => return self.unregister(agent),
                Message::Drain(_) | Message::CallsChanged | Message::Steps { .. } => {}
                Message::Foreign(_) | Message::CancelledUnsent { .. } => {}
            }
        }
    }

    /// Checks that the node has sent the agent every task that is assigned to it. A stream looks only at the tasks that the state
    /// machine reports as changed, so a missed notification would leave an assignment unsent.
    pub(super) fn check_stream(&self, agent: usize) -> Result<(), Violation> {
        let this = &self.agents[agent];
        let Some(open) = this.connection.as_ref().filter(|_| !is_released(agent)) else { return Ok(()) };
        if let Some(id) = open.misnamed {
            let text = format!("n{} sent task {id} with a revision at which its latest steps may be missing", open.node + 1);
            return Err(self.violation("an assignment names the revision of its delivery", text));
        }
        let host = &self.hosts[open.node];
        if !host.up() || host.number != open.process || open.socket.iter().any(|message| matches!(message, Message::Over(_))) {
            return Ok(());
        }
        for id in tasks_of(&host.disk.state, &this.id) {
            let assigned = row_of(&host.disk.state, id).filter(|row| row.status() == Status::Assigned);
            if let Some(row) = assigned.filter(|row| !open.known.contains(&(id, row.epoch))) {
                let text = format!("n{} has not sent task {id} with epoch {} to {}", open.node + 1, row.epoch, this.id);
                return Err(self.violation("a stream sends every assignment", text));
            }
        }
        Ok(())
    }
}

impl Agent {
    fn open_stream(&self) -> AgentStream {
        AgentStream::new(self.id.clone(), self.epoch, String::new(), self.listed())
    }

    /// The messages in the response to a heartbeat.
    pub(super) fn heartbeat_messages(&self, state: &dyn StateRead) -> Vec<Message> {
        let mut stream = self.open_stream();
        stream.make_poll(0);
        read_to_end(&mut stream, state)
    }
}

fn read_to_end(stream: &mut AgentStream, state: &dyn StateRead) -> Vec<Message> {
    let mut messages = Vec::new();
    while stream.has_more() && !matches!(messages.last(), Some(Message::Over(_))) {
        stream.step(state, &mut messages).expect("the state should be usable");
    }
    messages
}

pub(crate) fn revision_of(state: &dyn StateRead) -> u64 {
    let value = state.get(Cf::Meta, b"").expect("the state should be usable");
    value.and_then(|value| row::decode::<MetaRow>(&value).ok()).map_or(0, |meta| meta.revision)
}

fn agent_epoch(state: &dyn StateRead, agent_id: &str) -> u64 {
    let value = state.get(Cf::Agent, agent_id.as_bytes()).expect("the state should be usable");
    value.and_then(|value| row::decode::<AgentRow>(&value).ok()).map_or(0, |agent| agent.agent_epoch)
}

fn tasks_of(state: &dyn StateRead, agent_id: &str) -> Vec<TaskId> {
    let mut tasks = Vec::new();
    let prefix = index::by_agent_prefix(agent_id);
    let scanned = state.scan(Cf::Index, &prefix, &prefix, &mut |key, _| {
        tasks.extend(index::plain_id_at_end(key));
        true
    });
    scanned.expect("the state should be usable");
    tasks
}

pub(super) fn row_of(state: &dyn StateRead, task: TaskId) -> Option<TaskRow> {
    let value = state.get(Cf::Task, &task.0).expect("the state should be usable")?;
    row::decode(&value).ok()
}
