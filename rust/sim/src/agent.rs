//! Agents: register, beat, poll, work, report; and what makes them dangerous: they stand still
//! beyond their lease, wake up, and go on as if nothing had been.

mod poll;
mod steps;

use std::collections::BTreeMap;

use codec::command::{Amount, Body, Complete, Expand, Fail, KeyRead, Plan, RegisterAgent, Spend};
use codec::peer::{Beat, BeatAnswer};
use codec::{Outcome, Refusal, TaskId};
use node::{Event, ProposalEnd};

use self::steps::{Execution, steps_label};
use crate::client::{TASK_TOKENS, tokens};
use crate::crash::is_deadly;
use crate::host::Waiter;
use crate::invariant::Violation;
use crate::outcome::{children, question};
use crate::queue::Time;
use crate::rng::Rng;
use crate::start::node_id;
use crate::world::{SimEvent, World};

const BEAT_US: u64 = 500_000;
/// The agent stops its tasks this long after it sent the last answered beat.
pub const SELF_FENCE_US: u64 = 3_000_000;
const DEADLINE_US: u64 = 2_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AgentStep {
    Register,
    Beat,
    Poll,
    /// The work on a task turns out to be more tasks, or nobody has answered that yet.
    Expand {
        task: TaskId,
        epoch: u32,
    },
    /// The work costs more than was thought: the agent reserves more, and goes on whatever the answer is.
    Spend {
        task: TaskId,
        epoch: u32,
    },
    /// The work on a task has come so far: see [`crate::crash`].
    Save {
        task: TaskId,
        epoch: u32,
        sequence: u64,
    },
    /// The work on a task is done, or its report is sent again.
    Report {
        task: TaskId,
        epoch: u32,
    },
}

#[derive(Clone, Debug, Default)]
struct Held {
    epoch: u32,
    fails: bool,
    /// The result is being told.
    reporting: bool,
    /// The children are there.
    expanded: bool,
    /// Its result is a graph.
    plans: bool,
    /// It ends with a question.
    asks: bool,
    /// How long it will take once its start is committed, if it must wait for that.
    waits_us: Option<Time>,
    execution: Execution,
}

pub struct Agent {
    pub id: String,
    pub node: usize,
    /// Grows with every life: steps of older ones are void.
    pub serial: u64,
    /// Epoch of the registration; 0 while it has none.
    pub epoch: u64,
    registering: bool,
    held: BTreeMap<TaskId, Held>,
    /// What it has fetched ahead, to be begun under this epoch when an attempt ends.
    ahead: Option<(TaskId, u32, bool)>,
    /// When the last answered beat (or the registration) was sent.
    pub fenced_from: Time,
    pub paused_until: Time,
    /// Reports under way: serial of the request → task and epoch.
    reports: BTreeMap<u64, (TaskId, u32)>,
    /// Expansions under way, in the same way.
    expansions: BTreeMap<u64, (TaskId, u32)>,
    /// Starts that an attempt waits for, in the same way.
    starts: BTreeMap<u64, (TaskId, u32)>,
    /// Commands on steps, in the same way.
    step_requests: BTreeMap<u64, (TaskId, u32)>,
    next_request: u64,
    /// Number of the registration, the same in its repeats, and when it was first asked for.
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
            registering: false,
            held: BTreeMap::new(),
            ahead: None,
            fenced_from: 0,
            paused_until: 0,
            reports: BTreeMap::new(),
            expansions: BTreeMap::new(),
            starts: BTreeMap::new(),
            step_requests: BTreeMap::new(),
            next_request: 1,
            registration: (0, 0),
            register_request: (0, 0),
            rng,
        }
    }

    /// Until when it works under its lease, as it sees it.
    pub fn fence_at(&self) -> Time {
        if self.epoch == 0 { 0 } else { self.fenced_from + SELF_FENCE_US }
    }

    /// A new process: it knows nothing of the old one's tasks.
    pub fn restart(&mut self) {
        self.serial += 1;
        self.epoch = 0;
        self.registering = false;
        self.held.clear();
        self.ahead = None;
        self.reports.clear();
        self.expansions.clear();
        self.starts.clear();
        self.step_requests.clear();
        self.paused_until = 0;
    }

    pub(crate) fn works_on(&self, task: TaskId, epoch: u32) -> bool {
        self.held.get(&task).is_some_and(|held| held.epoch == epoch && !held.reporting && held.waits_us.is_none())
    }

    pub(crate) fn chance(&mut self, bp: u64) -> bool {
        self.rng.chance(bp)
    }

    /// 16 bytes that no other number of this agent has.
    fn name_of(&self, number: u64) -> Vec<u8> {
        let mut name = self.id.clone().into_bytes();
        name.resize(8, 0);
        name.extend(number.to_be_bytes());
        name
    }
}

/// Whether the agent is of a release that names no process and no request: its registrations can overlap.
fn is_released(agent: usize) -> bool {
    agent % 4 == 1
}

impl World {
    pub(crate) fn agent_starts(&mut self, agent: usize) {
        let serial = self.agents[agent].serial;
        for step in [AgentStep::Register, AgentStep::Beat, AgentStep::Poll] {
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
            AgentStep::Beat => self.beat(agent),
            AgentStep::Poll => self.poll(agent),
            AgentStep::Expand { task, epoch } => self.expand(agent, task, epoch),
            AgentStep::Spend { task, epoch } => self.spend(agent, task, epoch),
            AgentStep::Save { task, epoch, sequence } => self.save(agent, task, epoch, sequence),
            AgentStep::Report { task, epoch } => self.report_result(agent, task, epoch),
        }
        Ok(())
    }

    pub(crate) fn propose_for_agent(&mut self, agent: usize, body: Body) -> u64 {
        let this = &mut self.agents[agent];
        let serial = this.next_request;
        this.next_request += 1;
        let node = this.node;
        let token = self.token();
        let deadline_us = self.hosts[node].clock.mono_us(self.now) + DEADLINE_US;
        if let Some(process) = &mut self.hosts[node].process {
            process.waiters.insert(token, Waiter::Agent { agent, serial });
        } else {
            let drawn = self.agents[agent].rng.number();
            self.agents[agent].node = self.some_node(drawn);
        }
        self.notify(node, Event::Propose { token, bodies: vec![body], deadline_us });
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
            labels: (self.budget.steps && !is_released(agent)).then(steps_label).into_iter().collect(),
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
            // Fenced: nothing it holds may go on.
            this.held.clear();
            this.node = other;
        }
        let beat_of =
            |token, agent: &Agent| Beat { token, agent_id: agent.id.clone(), agent_epoch: epoch, load_bp: vec![100, 200, 300] };
        let token = self.token();
        let beat = beat_of(token, &self.agents[agent]);
        let deadline_us = self.hosts[node].clock.mono_us(now) + 1_000_000;
        self.invariants.lease.beat_sent(token, &self.agents[agent].id, epoch);
        if let Some(process) = &mut self.hosts[node].process {
            process.waiters.insert(token, Waiter::Beat { agent, registration: epoch, sent: now });
        }
        self.notify(node, Event::Beats { beats: vec![beat], deadline_us });
    }

    pub(crate) fn beaten(&mut self, agent: usize, registration: u64, sent: Time, answer: &BeatAnswer) -> Result<(), Violation> {
        let now = self.now;
        self.invariants.lease.answered(answer).map_err(|v| v.at(now))?;
        let this = &mut self.agents[agent];
        if this.epoch != registration || this.paused_until > now {
            return Ok(());
        }
        if answer.stale || answer.unknown {
            this.epoch = 0;
            this.registering = false;
            this.held.clear();
            this.reports.clear();
            let (serial, when) = (this.serial, now + this.rng.range(1_000, 100_000));
            self.queue.push(when, SimEvent::Agent { agent, serial, step: AgentStep::Register });
        } else if answer.lease_ms > 0 {
            this.fenced_from = this.fenced_from.max(sent);
        }
        Ok(())
    }

    /// Adds one to three children, some of which wait for the one before, and says so again until it is heard.
    fn expand(&mut self, agent: usize, task: TaskId, epoch: u32) {
        let now = self.now;
        let this = &mut self.agents[agent];
        if this.held.get(&task).is_none_or(|h| h.epoch != epoch || h.reporting || h.expanded) {
            return;
        }
        let tasks = children(&mut this.rng, now, self.budget.shares);
        let (task_id, agent_id, idempotency_key) = (task.to_vec(), this.id.clone(), format!("{task}.{epoch}"));
        let body = Expand { task_id, epoch, agent_id, tasks, join: None, idempotency_key, body_hash: vec![1; 16] };
        let request = self.propose_for_agent(agent, Body::Expand(body));
        let this = &mut self.agents[agent];
        this.expansions.insert(request, (task, epoch));
        let (serial, when) = (this.serial, now + DEADLINE_US + 300_000);
        self.queue.push(when, SimEvent::Agent { agent, serial, step: AgentStep::Expand { task, epoch } });
    }

    fn spend(&mut self, agent: usize, task: TaskId, epoch: u32) {
        let this = &mut self.agents[agent];
        if this.held.get(&task).is_none_or(|held| held.epoch != epoch || held.reporting) {
            return;
        }
        let (task_id, agent_id, cost) = (task.to_vec(), this.id.clone(), tokens(this.rng.below(TASK_TOKENS)));
        self.propose_for_agent(agent, Body::Spend(Spend { task_id, epoch, agent_id, cost, ..Spend::default() }));
    }

    fn report_result(&mut self, agent: usize, task: TaskId, epoch: u32) {
        if self.budget.crashes && is_deadly(task) && self.agents[agent].works_on(task, epoch) {
            return self.crash_agent(agent);
        }
        if self.budget.steps && !is_released(agent) && self.execute_step(agent, task, epoch) {
            return;
        }
        let this = &mut self.agents[agent];
        let Some(held) = this.held.get_mut(&task).filter(|h| h.epoch == epoch) else { return };
        let ended = !std::mem::replace(&mut held.reporting, true);
        let (task_id, agent_id) = (task.to_vec(), this.id.clone());
        // Some say nothing of their costs, and some have cost more than they reserved.
        let shares = self.budget.shares;
        let cost = if shares && this.rng.chance(7_000) { tokens(this.rng.below(TASK_TOKENS * 5 / 4)) } else { Vec::new() };
        let body = if held.asks {
            Body::Suspend(question(&mut this.rng, self.now, task, epoch, agent_id))
        } else if held.fails {
            let retryable = this.rng.chance(8_000);
            let turned_away = shares && this.rng.chance(3_000);
            let (code, message) = (if turned_away { "429" } else { "error" }.into(), "it went wrong".into());
            let retry_after_ms = turned_away.then(|| this.rng.range(100, 2_000));
            Body::Fail(Fail { task_id, epoch, agent_id, code, message, retryable, retry_after_ms, cost })
        } else {
            let result = if held.plans { Vec::new() } else { format!("\"{}.{epoch}\"", this.id).into_bytes() };
            // Some results rest on a key, which has mostly changed since.
            let reads = if shares && this.rng.chance(500) {
                vec![KeyRead { key: "k0".into(), revision: this.rng.below(50) }]
            } else {
                Vec::new()
            };
            let complete = Complete { task_id, epoch, agent_id, result, cost, reads, ..Complete::default() };
            if held.plans {
                let tasks = children(&mut this.rng, self.now, self.budget.shares);
                Body::Plan(Plan { complete: Some(complete), tasks, join: None })
            } else {
                Body::Complete(complete)
            }
        };
        let request = self.propose_for_agent(agent, body);
        let this = &mut self.agents[agent];
        this.reports.insert(request, (task, epoch));
        // Without an answer it is told again, through whatever node the agent speaks to then.
        let (serial, when) = (this.serial, self.now + DEADLINE_US + 300_000);
        self.queue.push(when, SimEvent::Agent { agent, serial, step: AgentStep::Report { task, epoch } });
        if ended {
            self.begin_ahead(agent);
        }
    }

    /// An attempt has ended here: what was fetched ahead begins, whatever has become of it in the log meanwhile.
    fn begin_ahead(&mut self, agent: usize) {
        let this = &mut self.agents[agent];
        let Some((task, epoch, plans)) = this.ahead.take() else { return };
        let fails = this.rng.chance(1_500);
        this.held.insert(task, Held { epoch, fails, plans, ..Held::default() });
        let (serial, when) = (this.serial, self.now + this.rng.skewed(5_000, 700_000));
        self.queue.push(when, SimEvent::Agent { agent, serial, step: AgentStep::Report { task, epoch } });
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
                // The answer may be that of an earlier try: its lease began then.
                this.fenced_from = this.registration.1;
                this.held.clear();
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
        if let Some((task, epoch)) = this.starts.remove(&request) {
            let held = this.held.get_mut(&task).filter(|held| held.epoch == epoch);
            let begun = end == ProposalEnd::Applied && outcomes[0].is_accepted();
            if let Some(run_us) = held.filter(|_| begun).and_then(|held| held.waits_us.take()) {
                let serial = this.serial;
                self.queue.push(now + run_us, SimEvent::Agent { agent, serial, step: AgentStep::Report { task, epoch } });
            }
            return Ok(());
        }
        let Some((task, epoch)) = this.reports.remove(&request) else { return Ok(()) };
        if end == ProposalEnd::Applied && this.held.get(&task).is_some_and(|h| h.epoch == epoch) {
            this.held.remove(&task);
        }
        Ok(())
    }
}
