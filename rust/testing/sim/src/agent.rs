//! Simulated agents. They follow the SDK's protocol: they register, send heartbeats, receive task assignments over a stream and
//! report results.
//!
//! An agent can be paused for longer than its lease. It then continues without knowing that it was paused.

mod attempt;
mod report;
mod steps;
mod stream;

use std::collections::BTreeMap;

use codec::command::{Amount, Body, Label, RegisterAgent, Start};
use codec::peer::{Beat, BeatAnswer};
use codec::row::{STOP_LABEL, Status};
use codec::{Outcome, Refusal, TaskId};
use loops::agent_stream::{self, Message};
use node::{Event, ProposalEnd};

use self::attempt::Prefetched;
use self::report::Outbox;
use self::steps::{Execution, steps_labels};
pub(crate) use self::stream::revision_of;
use self::stream::{Connection, row_of};
use crate::host::Waiter;
use crate::invariant::Violation;
use crate::queue::Time;
use crate::rng::Rng;
use crate::start::node_id;
use crate::world::{SimEvent, World};

const BEAT_US: u64 = 500_000;
/// Length of the lease as the agent sees it. The agent stops its tasks once this much time has passed since it sent its last
/// acknowledged heartbeat.
pub const SELF_FENCE_US: u64 = 3_000_000;
const DEADLINE_US: u64 = 2_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AgentStep {
    Register,
    Beat,
    /// Opens the stream on which the agent receives assignments, or sends the next poll if the agent polls.
    Connect,
    /// Reads the messages that have arrived on the stream.
    Receive,
    SendReport,
    ReportStart {
        task: TaskId,
        epoch: u32,
    },
    /// Adds child tasks to the running task, or retries that request if it got no response.
    Expand {
        task: TaskId,
        epoch: u32,
    },
    /// Reserves more budget because the task costs more than estimated. The agent continues whatever the response is.
    Spend {
        task: TaskId,
        epoch: u32,
    },
    /// Saves a checkpoint of the task. See [`crate::crash`].
    Save {
        task: TaskId,
        epoch: u32,
        sequence: u64,
    },
    /// Runs the next step of the task function, or finishes the function.
    Work {
        task: TaskId,
        epoch: u32,
    },
}

#[derive(Clone, Debug, Default)]
struct Held {
    epoch: u32,
    fails: bool,
    /// Whether the attempt has finished and is waiting for the response to its result.
    reporting: bool,
    /// Whether the attempt's child tasks have been created.
    expanded: bool,
    /// Whether the task's result is a graph of new tasks.
    plans: bool,
    is_turn: bool,
    /// Whether the attempt will end by asking a question.
    asks: bool,
    /// The attempt's run time, set while the attempt is waiting for its start to be committed.
    waits_us: Option<Time>,
    execution: Execution,
}

pub struct Agent {
    pub id: String,
    pub node: usize,
    /// Incremented on every restart of the agent. Events scheduled for an earlier process are ignored.
    pub serial: u64,
    /// Epoch of the agent's registration, or 0 if it is not registered.
    pub epoch: u64,
    /// The registration of the process before the last restart, until the new process sends its first heartbeat.
    former_epoch: u64,
    /// True if the process has died and is never started again.
    pub is_gone: bool,
    registering: bool,
    held: BTreeMap<TaskId, Held>,
    prefetched: Option<Prefetched>,
    connection: Option<Connection>,
    outbox: Outbox,
    /// The time at which the last acknowledged heartbeat or registration was sent.
    pub fenced_from: Time,
    pub paused_until: Time,
    /// The task and epoch of each expansion in flight, keyed by request number.
    expansions: BTreeMap<u64, (TaskId, u32)>,
    /// The task and epoch of each step command in flight, keyed by request number.
    step_requests: BTreeMap<u64, (TaskId, u32)>,
    next_request: u64,
    /// The sequence number of the agent's current registration and the time at which it was first requested. Retries change
    /// neither value.
    registration: (u64, Time),
    register_request: (u64, Time),
    rng: Rng,
}

impl Agent {
    pub fn new(number: usize, node: usize, rng: Rng) -> Self {
        Self {
            id: format!("a{number}"),
            node,
            serial: 0,
            epoch: 0,
            former_epoch: 0,
            is_gone: false,
            registering: false,
            held: BTreeMap::new(),
            prefetched: None,
            connection: None,
            outbox: Outbox::default(),
            fenced_from: 0,
            paused_until: 0,
            expansions: BTreeMap::new(),
            step_requests: BTreeMap::new(),
            next_request: 1,
            registration: (0, 0),
            register_request: (0, 0),
            rng,
        }
    }

    /// Returns the time until which the agent believes that its lease is valid.
    pub fn fence_at(&self) -> Time {
        if self.epoch == 0 { 0 } else { self.fenced_from + SELF_FENCE_US }
    }

    /// Simulates a restart. The new process has none of the old process's tasks.
    pub fn restart(&mut self) {
        self.serial += 1;
        self.former_epoch = std::mem::take(&mut self.epoch);
        self.registering = false;
        self.drop_all();
        self.expansions.clear();
        self.step_requests.clear();
        self.paused_until = 0;
    }

    /// Drops all attempts and closes the stream.
    fn drop_all(&mut self) {
        self.held.clear();
        (self.prefetched, self.connection, self.outbox) = (None, None, Outbox::default());
    }

    /// Returns the agent's running and prefetched attempts, which it sends to the node when it opens a stream or sends a
    /// heartbeat.
    fn listed(&self) -> agent_stream::Held {
        let held = self.held.iter().map(|(task, held)| (*task, held.epoch));
        held.chain(self.prefetched.iter().map(|next| (next.task, next.epoch))).collect()
    }

    pub(crate) fn works_on(&self, task: TaskId, epoch: u32) -> bool {
        self.held.get(&task).is_some_and(|held| held.epoch == epoch && !held.reporting && held.waits_us.is_none())
    }

    pub(crate) fn chance(&mut self, bp: u64) -> bool {
        self.rng.chance(bp)
    }

    /// Returns a 16-byte id that is unique to this agent and `number`.
    fn name_of(&self, number: u64) -> Vec<u8> {
        let mut name = self.id.clone().into_bytes();
        name.resize(8, 0);
        name.extend(number.to_be_bytes());
        name
    }
}

/// Returns whether the agent simulates an SDK from an earlier release. Such an agent polls for tasks instead of opening a stream,
/// and it registers without a process id.
fn is_released(agent: usize) -> bool {
    agent % 4 == 1
}

impl World {
    pub(crate) fn agent_starts(&mut self, agent: usize) {
        let serial = self.agents[agent].serial;
        for step in [AgentStep::Register, AgentStep::Beat] {
            let when = self.now + self.agents[agent].rng.range(1_000, 50_000);
            self.queue.push(when, SimEvent::Agent { agent, serial, step });
        }
    }

    pub(crate) fn agent_wakes(&mut self, agent: usize, serial: u64, step: AgentStep) -> Result<(), Violation> {
        let now = self.now;
        let this = &mut self.agents[agent];
        if this.serial != serial {
            return Ok(());
        }
        if this.paused_until > now {
            let when = this.paused_until + this.rng.below(2_000);
            self.queue.push(when, SimEvent::Agent { agent, serial, step });
            return Ok(());
        }
        match step {
            AgentStep::Register => self.register(agent),
            AgentStep::Beat => {
                self.check_stream(agent)?;
                self.beat(agent);
            }
            AgentStep::Connect => self.connect(agent),
            AgentStep::Receive => self.receive(agent),
            AgentStep::SendReport => self.send_report(agent),
            AgentStep::ReportStart { task, epoch } => self.report_start(agent, task, epoch),
            AgentStep::Expand { task, epoch } => self.expand(agent, task, epoch),
            AgentStep::Spend { task, epoch } => self.spend(agent, task, epoch),
            AgentStep::Save { task, epoch, sequence } => self.save(agent, task, epoch, sequence),
            AgentStep::Work { task, epoch } => self.work(agent, task, epoch),
        }
        Ok(())
    }

    fn wake_agent_in(&mut self, agent: usize, delay_us: Time, step: AgentStep) {
        self.queue.push(self.now + delay_us, SimEvent::Agent { agent, serial: self.agents[agent].serial, step });
    }

    /// Moves the agent to a random node.
    fn move_agent(&mut self, agent: usize) {
        let drawn = self.agents[agent].rng.number();
        self.agents[agent].node = self.some_node(drawn);
    }

    /// Moves the agent's stream and its unanswered report to another node.
    pub(crate) fn send_agent_to(&mut self, agent: usize, node: usize) {
        self.agents[agent].node = node;
        self.reconnect(agent);
        self.wake_agent_in(agent, 1_000, AgentStep::SendReport);
    }

    pub(crate) fn propose_for_agent(&mut self, agent: usize, body: Body) -> u64 {
        self.propose_all_for_agent(agent, vec![body])
    }

    fn propose_all_for_agent(&mut self, agent: usize, mut bodies: Vec<Body>) -> u64 {
        if self.budget.reuses {
            bodies.iter_mut().for_each(crate::reuse::allow_in_children);
        }
        let this = &mut self.agents[agent];
        let serial = this.next_request;
        this.next_request += 1;
        let node = this.node;
        let token = self.token();
        let deadline_us = self.hosts[node].clock.mono_us(self.now) + DEADLINE_US;
        if let Some(process) = &mut self.hosts[node].process {
            process.waiters.insert(token, Waiter::Agent { agent, serial });
        } else {
            self.move_agent(agent);
        }
        self.notify(node, Event::Propose { token, bodies, deadline_us });
        serial
    }

    fn register(&mut self, agent: usize) {
        let now = self.now;
        if self.agents[agent].epoch != 0 {
            return;
        }
        let this = &mut self.agents[agent];
        if this.registering && now < this.register_request.1 + DEADLINE_US {
            return;
        }
        if !std::mem::replace(&mut this.registering, true) {
            this.registration = (this.registration.0 + 1, now);
        }
        let body = RegisterAgent {
            agent_id: this.id.clone(),
            node_id: node_id(this.node),
            resources: vec![Amount { name: "slots".into(), amount: 1 + agent as u64 % 3 }],
            task_types: if agent % 4 == 3 { vec!["work".into()] } else { Vec::new() },
            prefetch: u32::from(self.budget.fetches_ahead && agent % 4 != 2),
            process: if is_released(agent) { Vec::new() } else { this.name_of(this.serial) },
            request: if is_released(agent) { Vec::new() } else { this.name_of(this.registration.0) },
            labels: match () {
                () if is_released(agent) => Vec::new(),
                () if self.budget.steps => steps_labels(),
                // `STOP_LABEL` gives a revoked attempt 1,500 ms to stop, during which it keeps its slot. Real agents set it too.
                () if self.budget.is_unattended => vec![Label { key: STOP_LABEL.into(), value: "1500".into() }],
                () => Vec::new(),
            },
            ..RegisterAgent::default()
        };
        let request = self.propose_for_agent(agent, Body::RegisterAgent(body));
        let this = &mut self.agents[agent];
        this.register_request = (request, now);
        let (serial, when) = (this.serial, now + DEADLINE_US + 500_000);
        self.queue.push(when, SimEvent::Agent { agent, serial, step: AgentStep::Register });
    }

    fn beat(&mut self, agent: usize) {
        let now = self.now;
        let drawn = self.agents[agent].rng.number();
        let other = self.some_node(drawn);
        let this = &mut self.agents[agent];
        let (serial, epoch, node) = (this.serial, this.epoch, this.node);
        let when = now + BEAT_US - 10_000 + this.rng.below(20_000);
        self.queue.push(when, SimEvent::Agent { agent, serial, step: AgentStep::Beat });
        if epoch == 0 {
            return;
        }
        if now > this.fence_at() {
            // The lease has expired, so the agent must stop all its attempts.
            this.drop_all();
            this.node = other;
        }
        let former_epoch = std::mem::take(&mut this.former_epoch);
        if self.budget.crashes && former_epoch != 0 {
            // The last heartbeat of the process before the restart arrives late.
            self.send_beat(agent, node, former_epoch);
        }
        self.send_beat(agent, node, epoch);
        self.start_listed(agent, node);
        self.send_report(agent);
        if now <= self.agents[agent].fence_at() {
            self.connect(agent);
        }
    }

    fn send_beat(&mut self, agent: usize, node: usize, epoch: u64) {
        let now = self.now;
        let token = self.token();
        let beat = Beat { token, agent_id: self.agents[agent].id.clone(), agent_epoch: epoch, load_bp: vec![100, 200, 300] };
        let deadline_us = self.hosts[node].clock.mono_us(now) + 1_000_000;
        self.invariants.lease.beat_sent(token, &self.agents[agent].id, epoch);
        if let Some(process) = &mut self.hosts[node].process {
            process.waiters.insert(token, Waiter::Beat { agent, registration: epoch, sent: now });
        }
        self.notify(node, Event::Beats { beats: vec![beat], deadline_us });
    }

    /// Simulates a node's handling of a heartbeat. The node proposes a `Start` command for each attempt that the agent reports
    /// holding but that is still marked as assigned.
    fn start_listed(&mut self, agent: usize, node: usize) {
        let (this, host) = (&self.agents[agent], &self.hosts[node]);
        let is_assigned = |(task, epoch): &(TaskId, u32)| {
            row_of(&host.disk.state, *task).is_some_and(|row| row.epoch == *epoch && row.status() == Status::Assigned)
        };
        let start =
            |(task, epoch): (TaskId, u32)| Body::Start(Start { task_id: task.to_vec(), epoch, agent_id: this.id.clone() });
        let starts: Vec<Body> = this.listed().into_iter().filter(is_assigned).map(start).collect();
        if host.up() && !starts.is_empty() {
            self.propose_all_for_agent(agent, starts);
        }
    }

    /// Drops all of the agent's attempts and schedules a new registration. Called when the cluster no longer accepts the current
    /// one.
    fn unregister(&mut self, agent: usize) {
        let this = &mut self.agents[agent];
        (this.epoch, this.registering) = (0, false);
        this.drop_all();
        let delay_us = this.rng.range(1_000, 100_000);
        self.wake_agent_in(agent, delay_us, AgentStep::Register);
    }

    pub(crate) fn beaten(
        &mut self,
        at: usize,
        agent: usize,
        registration: u64,
        sent: Time,
        answer: &BeatAnswer,
    ) -> Result<(), Violation> {
        let now = self.now;
        self.invariants.lease.answered(answer).map_err(|v| v.at(now))?;
        let this = &mut self.agents[agent];
        if this.epoch != registration || this.paused_until > now {
            return Ok(());
        }
        if answer.stale || answer.unknown {
            self.unregister(agent);
        } else if answer.lease_ms > 0 {
            this.fenced_from = this.fenced_from.max(sent);
            let mut has_dropped = false;
            for message in this.heartbeat_messages(&self.hosts[at].disk.state) {
                if let Message::Command { id, epoch, kind, .. } = message {
                    has_dropped |= this.obey(id, epoch, kind);
                }
            }
            if has_dropped {
                this.connection = None;
            }
            self.begin_prefetched(agent);
            if self.agents[agent].connection.is_none() {
                self.connect(agent);
            }
        }
        Ok(())
    }

    pub(crate) fn agent_answered(
        &mut self,
        agent: usize,
        request: u64,
        end: ProposalEnd,
        outcomes: &[Outcome],
    ) -> Result<(), Violation> {
        let now = self.now;
        if let Some(outcome) = outcomes.iter().find(|o| o.refusal == Refusal::InternalInvariant as i32) {
            return Err(self.violation("machine's own invariants", outcome.detail.clone()));
        }
        let this = &mut self.agents[agent];
        if this.paused_until > now {
            return Ok(());
        }
        if this.registering && this.register_request.0 == request {
            this.registering = false;
            if end == ProposalEnd::Applied && outcomes[0].is_accepted() {
                this.epoch = outcomes[0].agent_epoch;
                // If the registration was retried, the cluster may have accepted the first request. To be safe, count the lease
                // from the time of that request.
                this.fenced_from = this.registration.1;
                this.drop_all();
                self.connect(agent);
            } else {
                let (serial, when) = (this.serial, now + this.rng.range(10_000, 100_000));
                self.queue.push(when, SimEvent::Agent { agent, serial, step: AgentStep::Register });
            }
            return Ok(());
        }
        if let Some((task, epoch)) = this.step_requests.remove(&request) {
            self.step_answered(agent, task, epoch, outcomes.first().filter(|_| end == ProposalEnd::Applied));
            return Ok(());
        }
        if let Some((task, epoch)) = this.expansions.remove(&request) {
            let held = this.held.get_mut(&task).filter(|h| h.epoch == epoch && end == ProposalEnd::Applied);
            if let Some(held) = held {
                held.expanded = true;
            }
            return Ok(());
        }
        self.report_answered(agent, request, (end == ProposalEnd::Applied).then_some(outcomes));
        Ok(())
    }
}
