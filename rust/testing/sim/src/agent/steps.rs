//! Simulated task functions that use steps. They make paid API calls, run side effects, sleep, wait for child tasks and replace
//! their recorded steps with a checkpoint. Half of them also keep a journal, which records the order of their calls. Those
//! functions can use the instructions in [`journal`] as well.
//!
//! A task's id determines its function, so every attempt runs the same one. The agent reads the task's progress from its node's
//! state, which may lag, so it sometimes requests a step that is already done. Some requests are sent twice, and some come from
//! an attempt that has ended.

mod journal;

use codec::command::{AwaitSteps, BeginStep, Body, CallTasks, ForgetSteps, KeyRead, Label, RecordSteps, TaskSpec};
use codec::command::{StepId, StepKind, StepRecord, StepState};
use codec::row::{
    self, Cf, HeldBack, JOURNAL_LABEL, STEPS_LABEL, SharedKind, StateRead, StepIndexRow, StepRow, Steps, TaskRow, key,
};
use codec::{Outcome, Refusal, TaskId};

use super::stream::row_of;
use super::{AgentStep, DEADLINE_US};
use crate::client::{self, TASK_TOKENS, spec, tokens};
use crate::queue::Time;
use crate::rng::Rng;
use crate::world::{SimEvent, World};

const ESTIMATE_TOKENS: u64 = TASK_TOKENS / 2;

/// The in-memory state of one attempt's function.
#[derive(Clone, Debug, Default)]
pub(super) struct Execution {
    /// The time until which the function is busy, either working or waiting for a response.
    busy_until: Time,
    /// Number of paid API calls that this attempt has abandoned because the simulated provider rejected them.
    round: u32,
    /// Whether the request in flight adds a child task.
    calls: bool,
    /// If nonzero, the function's next request suspends the task until this many of its child tasks have finished.
    awaits_calls: u64,
    lacks_budget: bool,
    /// Whether the function has returned or raised an error.
    is_over: bool,
    /// Number of requests that the attempt has made.
    requests: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Instruction {
    Plain,
    Paid,
    Effect,
    Sleep,
    Call,
    Forget,
    Journal(journal::Instruction),
}

pub(super) fn steps_labels() -> Vec<Label> {
    [JOURNAL_LABEL, STEPS_LABEL].map(|key| Label { key: key.into(), value: "true".into() }).into()
}

/// Returns a random generator that gives the same numbers in every attempt of a task.
fn rng_of(task: TaskId, stream: u64) -> Rng {
    Rng::new(u128::from_be_bytes(task.0) as u64, stream)
}

/// Returns the instructions that a task's simulated function runs. Half of all tasks have none. The list contains at most one
/// `Forget`, which replaces the recorded steps with a checkpoint.
fn function_of(task: TaskId) -> Vec<Instruction> {
    use Instruction::*;
    let mut rng = rng_of(task, 0);
    let count = if rng.chance(5_000) { rng.range(1, 5) } else { 0 };
    let mut function: Vec<_> =
        (0..count).map(|_| [Plain, Paid, Paid, Effect, Sleep, Call, Call][rng.below(7) as usize]).collect();
    if count > 0 && journal::is_kept_by(task) {
        function.insert(rng.below(count) as usize, Journal(journal::Instruction::draw(&mut rng)));
    }
    if count > 1 && rng.chance(3_000) {
        function.insert(1, Forget);
    }
    function
}

/// An attempt, together with its task's state on the agent's node.
struct Attempt<'a> {
    task: TaskId,
    epoch: u32,
    agent_id: &'a str,
    state: &'a dyn StateRead,
    steps: Steps,
    cluster_us: u64,
    now: Time,
    /// The sequence number of the attempt's next request.
    sequence: u64,
}

impl World {
    /// Sends the function's next request. Returns false when the function has finished and only its result remains to be
    /// reported.
    pub(super) fn execute_step(&mut self, agent: usize, task: TaskId, epoch: u32) -> bool {
        let (now, this) = (self.now, &mut self.agents[agent]);
        let host = &self.hosts[this.node];
        let Some(held) = this.held.get_mut(&task).filter(|held| held.epoch == epoch && !held.execution.is_over) else {
            return false;
        };
        if now < held.execution.busy_until {
            return true;
        }
        let machine = host.process.as_ref().and_then(|process| process.apply.machine());
        let found = machine.and_then(|machine| Some((machine.cluster_us(), row_of(&host.disk.state, task)?)));
        let mut bodies = Vec::new();
        if let Some((cluster_us, row)) = found {
            let steps = row.steps.as_deref().cloned().unwrap_or_default();
            held.execution.requests += 1;
            let sequence = held.execution.requests;
            let attempt = Attempt { task, epoch, agent_id: &this.id, state: &host.disk.state, steps, cluster_us, now, sequence };
            let Some(body) = attempt.next_request(&row, &mut held.execution, &mut this.rng) else {
                held.execution.is_over = true;
                return false;
            };
            bodies = with_strays(body, &mut this.rng);
        }
        held.execution.busy_until = now + if bodies.is_empty() { 100_000 } else { DEADLINE_US + 300_000 };
        let (serial, when) = (this.serial, held.execution.busy_until);
        self.queue.push(when, SimEvent::Agent { agent, serial, step: AgentStep::Work { task, epoch } });
        for (position, body) in bodies.into_iter().enumerate() {
            let request = self.propose_for_agent(agent, body);
            if position == 0 {
                self.agents[agent].step_requests.insert(request, (task, epoch));
            }
        }
        true
    }

    /// Handles the response to a step request. `outcome` is `None` if it is unknown whether the request was applied.
    pub(super) fn step_answered(&mut self, agent: usize, task: TaskId, epoch: u32, outcome: Option<&Outcome>) {
        let this = &mut self.agents[agent];
        let Some(held) = this.held.get_mut(&task).filter(|held| held.epoch == epoch) else { return };
        let execution = &mut held.execution;
        let mut pause_us = this.rng.skewed(2_000, 200_000);
        match outcome.map(|outcome| (outcome, outcome.step.as_deref())) {
            Some((outcome, _)) if outcome.epoch > epoch => {
                this.held.remove(&task);
                return self.begin_prefetched(agent);
            }
            Some((outcome, _)) if !outcome.is_accepted() => {
                held.fails |= outcome.refusal == Refusal::BudgetExhausted as i32;
                execution.is_over = true;
            }
            Some((outcome, Some(step))) => {
                execution.lacks_budget = step.held_back() == HeldBack::Budget;
                pause_us += step.wait_ms.min(1_000) * 1_000;
                if execution.calls && !outcome.replayed {
                    // Wait for the new child task, but pause for a random time first, so that the child sometimes finishes before
                    // the parent suspends.
                    execution.awaits_calls = step.calls_ended + 1;
                    pause_us += this.rng.skewed(1_000, 900_000);
                }
            }
            _ => {}
        }
        execution.busy_until = self.now + pause_us;
        let (serial, when) = (this.serial, execution.busy_until);
        self.queue.push(when, SimEvent::Agent { agent, serial, step: AgentStep::Work { task, epoch } });
    }
}

/// Returns the request, sometimes followed by a duplicate or by a copy that comes from an earlier attempt.
fn with_strays(body: Body, rng: &mut Rng) -> Vec<Body> {
    let stray = match &body {
        Body::RecordSteps(record) if record.epoch > 2 && rng.chance(1_500) => {
            Some(Body::RecordSteps(RecordSteps { epoch: record.epoch - 2, ..record.clone() }))
        }
        _ => rng.chance(1_500).then(|| body.clone()),
    };
    [body].into_iter().chain(stray).collect()
}

impl Attempt<'_> {
    /// Returns the function's next request, or `None` if the function has finished.
    fn next_request(&self, row: &TaskRow, execution: &mut Execution, rng: &mut Rng) -> Option<Body> {
        execution.calls = false;
        if execution.awaits_calls > 0 || execution.lacks_budget {
            let needs = if execution.lacks_budget { tokens(ESTIMATE_TOKENS) } else { Vec::new() };
            return Some(Body::AwaitSteps(AwaitSteps { needs, ..self.suspension(execution.awaits_calls, 0) }));
        }
        let function = function_of(self.task);
        let forgotten = function.iter().position(|one| *one == Instruction::Forget && row.has_checkpoint).map_or(0, |at| at + 1);
        function.into_iter().zip(0..).skip(forgotten).find_map(|(instruction, n)| self.request(instruction, n, execution, rng))
    }

    /// Returns the next request for one instruction, or `None` if the instruction is complete.
    fn request(&self, instruction: Instruction, n: u32, execution: &mut Execution, rng: &mut Rng) -> Option<Body> {
        let id = StepId { name: "step".into(), key: String::new(), n };
        let recorded = self.step_row(&id);
        let record = |state: StepState| StepRecord { id: Some(id.clone()), state: state as i32, ..StepRecord::default() };
        let result = StepRecord { result: rng.number().to_string().into_bytes(), ..record(StepState::Completed) };
        let (task_id, epoch, agent_id) = (self.task.to_vec(), self.epoch, self.agent_id.to_owned());
        let generation = self.steps.generation;
        Some(match (instruction, recorded.as_ref().map(StepRow::state)) {
            (Instruction::Journal(instruction), _) => return self.journal_request(instruction, &id, rng),
            (Instruction::Forget, _) => Body::ForgetSteps(ForgetSteps {
                task_id,
                epoch,
                agent_id,
                generation,
                checkpoint: b"1".to_vec(),
                notes: Vec::new(),
            }),
            (Instruction::Plain, None | Some(StepState::Open)) if rng.chance(1_500) => {
                self.record(record(StepState::Failed), rng)
            }
            (Instruction::Plain, None | Some(StepState::Open)) => {
                self.record(StepRecord { cost: tokens(rng.below(5)), ..result }, rng)
            }
            (Instruction::Effect, None) => self.record(record(StepState::Begun), rng),
            (Instruction::Effect, Some(StepState::Begun)) => self.record(result, rng),
            (Instruction::Paid, None) => self.pay(result, execution, rng),
            (Instruction::Sleep, None) => {
                self.record(StepRecord { sleep_ms: rng.range(10, 1_200), ..record(StepState::Sleeping) }, rng)
            }
            (Instruction::Sleep, Some(_)) => {
                let until_us = recorded.map(|step| step.until_cluster_us).filter(|until_us| *until_us > self.cluster_us)?;
                Body::AwaitSteps(self.suspension(0, until_us))
            }
            (Instruction::Call, None | Some(StepState::Retried | StepState::Open)) => {
                execution.calls = true;
                let child = TaskSpec {
                    id: client::task_id(rng, self.now).to_vec(),
                    ..spec(&mut rng_of(self.task, 1 + u64::from(n)), true)
                };
                let (steps, tasks, entries) = (vec![id], vec![child], self.entry(StepKind::Child).into_iter().collect());
                Body::CallTasks(CallTasks { task_id, epoch, agent_id, generation, steps, tasks, entries, ..CallTasks::default() })
            }
            (Instruction::Call, Some(StepState::Called)) => {
                let until_us = if rng.chance(3_000) { self.cluster_us + rng.range(1_000, 1_000_000) } else { 0 };
                Body::AwaitSteps(self.suspension(self.steps.calls_ended + 1, until_us))
            }
            _ => return None,
        })
    }

    /// Returns the next request for a step that calls a paid API. The step sends `BeginStep` until it is granted budget and
    /// quota. It then records either its result or a rejection by the API provider.
    fn pay(&self, result: StepRecord, execution: &mut Execution, rng: &mut Rng) -> Body {
        let round = execution.round;
        if !self.steps.open.iter().any(|open| open.id == result.id && open.round == round && open.is_running) {
            let quota = format!("q{}", self.task.0[14] % 3);
            let stored = self.state.get(Cf::Key, &key::shared(SharedKind::Quota, &key::tenant_scoped("default", &quota)));
            return Body::BeginStep(BeginStep {
                task_id: self.task.to_vec(),
                epoch: self.epoch,
                agent_id: self.agent_id.to_owned(),
                generation: self.steps.generation,
                id: result.id,
                round,
                quota: if stored.expect("the state should be usable").is_some() { quota } else { String::new() },
                estimate: tokens(ESTIMATE_TOKENS),
                borrows: false,
                ..BeginStep::default()
            });
        }
        let cost = if rng.chance(7_000) { tokens(rng.below(TASK_TOKENS)) } else { Vec::new() };
        if rng.chance(8_000) {
            return self.record(StepRecord { round, cost, ..result }, rng);
        }
        execution.round += 1;
        let retry_after_ms = if rng.chance(5_000) { rng.range(50, 800) } else { 0 };
        self.record(StepRecord { state: StepState::Abandoned as i32, round, cost, retry_after_ms, ..result }, rng)
    }

    /// Builds the command that records a step. Some of these commands also list a key that the step has read.
    fn record(&self, step: StepRecord, rng: &mut Rng) -> Body {
        Body::RecordSteps(RecordSteps {
            task_id: self.task.to_vec(),
            epoch: self.epoch,
            agent_id: self.agent_id.to_owned(),
            generation: self.steps.generation,
            steps: vec![StepRecord { entry: self.entry(journal::kind_of(&step)), ..step }],
            sequence: if journal::is_kept_by(self.task) { self.sequence } else { 0 },
            reads: rng.chance(3_000).then(|| KeyRead { key: "k0".into(), revision: 0 }).into_iter().collect(),
            ..RecordSteps::default()
        })
    }

    fn suspension(&self, calls_ended: u64, until_cluster_us: u64) -> AwaitSteps {
        let (task_id, epoch, agent_id) = (self.task.to_vec(), self.epoch, self.agent_id.to_owned());
        let seen_number = journal::is_kept_by(self.task).then_some(self.steps.last_number);
        AwaitSteps { task_id, epoch, agent_id, calls_ended, until_cluster_us, seen_number, ..AwaitSteps::default() }
    }

    fn step_row(&self, id: &StepId) -> Option<StepRow> {
        let get = |key: Vec<u8>| self.state.get(Cf::Value, &key).expect("the state should be usable");
        let index: StepIndexRow = row::decode(&get(key::step_index(self.task, id))?).ok()?;
        row::decode(&get(key::step(self.task, index.number))?).ok()
    }
}
