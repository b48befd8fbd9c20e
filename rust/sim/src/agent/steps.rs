//! Task functions with steps: they pay for calls, have effects, sleep, await children and forget their steps.
//!
//! A task's id decides its function, so every attempt has the same. The agent finds its place in the state of its node, which may
//! lag: it then asks again for what is done. Some requests are sent twice, and some by an attempt that is over.

use codec::command::{AwaitSteps, BeginStep, Body, CallTasks, ForgetSteps, KeyRead, Label, RecordSteps, TaskSpec};
use codec::command::{StepId, StepRecord, StepState};
use codec::row::{self, Cf, HeldBack, STEPS_LABEL, SharedKind, StateRead, StepIndexRow, StepRow, Steps, TaskRow, key};
use codec::{Outcome, Refusal, TaskId};

use super::poll::row_of;
use super::{AgentStep, DEADLINE_US};
use crate::client::{self, TASK_TOKENS, spec, tokens};
use crate::queue::Time;
use crate::rng::Rng;
use crate::world::{SimEvent, World};

const ESTIMATE_TOKENS: u64 = TASK_TOKENS / 2;

/// What an attempt keeps in memory.
#[derive(Clone, Debug, Default)]
pub(super) struct Execution {
    /// It waits for an answer, or works.
    busy_until: Time,
    /// Calls that it has abandoned.
    round: u32,
    /// The request under way adds a child.
    calls: bool,
    /// It suspends next: until so many children have ended, or for room in its budget.
    awaits_calls: u64,
    lacks_budget: bool,
    /// The function has returned or raised.
    is_over: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Instruction {
    Plain,
    Paid,
    Effect,
    Sleep,
    Call,
    Forget,
}

pub(super) fn steps_label() -> Label {
    Label { key: STEPS_LABEL.into(), value: "true".into() }
}

/// The same numbers in every attempt at a task.
fn rng_of(task: TaskId, stream: u64) -> Rng {
    Rng::new(u128::from_be_bytes(task.0) as u64, stream)
}

/// Half of all tasks have none. A function forgets its steps at most once.
fn function_of(task: TaskId) -> Vec<Instruction> {
    use Instruction::*;
    let mut rng = rng_of(task, 0);
    let count = if rng.chance(5_000) { rng.range(1, 5) } else { 0 };
    let mut function: Vec<_> =
        (0..count).map(|_| [Plain, Paid, Paid, Effect, Sleep, Call, Call][rng.below(7) as usize]).collect();
    if count > 1 && rng.chance(3_000) {
        function.insert(1, Forget);
    }
    function
}

/// An attempt, and its task as the agent's node has it.
struct Attempt<'a> {
    task: TaskId,
    epoch: u32,
    agent_id: &'a str,
    state: &'a dyn StateRead,
    steps: Steps,
    cluster_us: u64,
    now: Time,
}

impl World {
    /// Takes the function one request further; false once only its result is left to report.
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
            let attempt = Attempt { task, epoch, agent_id: &this.id, state: &host.disk.state, steps, cluster_us, now };
            let Some(body) = attempt.next_request(&row, &mut held.execution, &mut this.rng) else {
                held.execution.is_over = true;
                return false;
            };
            bodies = with_strays(body, &mut this.rng);
        }
        held.execution.busy_until = now + if bodies.is_empty() { 100_000 } else { DEADLINE_US + 300_000 };
        let (serial, when) = (this.serial, held.execution.busy_until);
        self.queue.push(when, SimEvent::Agent { agent, serial, step: AgentStep::Report { task, epoch } });
        for (position, body) in bodies.into_iter().enumerate() {
            let request = self.propose_for_agent(agent, body);
            if position == 0 {
                self.agents[agent].step_requests.insert(request, (task, epoch));
            }
        }
        true
    }

    /// `outcome` is `None` if the request's fate is not known.
    pub(super) fn step_answered(&mut self, agent: usize, task: TaskId, epoch: u32, outcome: Option<&Outcome>) {
        let this = &mut self.agents[agent];
        let Some(held) = this.held.get_mut(&task).filter(|held| held.epoch == epoch) else { return };
        let execution = &mut held.execution;
        let mut pause_us = this.rng.skewed(2_000, 200_000);
        match outcome.map(|outcome| (outcome, outcome.step.as_deref())) {
            Some((outcome, _)) if outcome.epoch > epoch => {
                this.held.remove(&task);
                return;
            }
            Some((outcome, _)) if !outcome.is_accepted() => {
                held.fails |= outcome.refusal == Refusal::BudgetExhausted as i32;
                execution.is_over = true;
            }
            Some((outcome, Some(step))) => {
                execution.lacks_budget = step.held_back() == HeldBack::Budget;
                pause_us += step.wait_ms.min(1_000) * 1_000;
                if execution.calls && !outcome.replayed {
                    // The child may end before the attempt does.
                    execution.awaits_calls = step.calls_ended + 1;
                    pause_us += this.rng.skewed(1_000, 900_000);
                }
            }
            _ => {}
        }
        execution.busy_until = self.now + pause_us;
        let (serial, when) = (this.serial, execution.busy_until);
        self.queue.push(when, SimEvent::Agent { agent, serial, step: AgentStep::Report { task, epoch } });
    }
}

/// The request; at times also its repetition, or the same from the attempt before.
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
    /// `None` when the function has come to its end.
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

    /// `None` if the instruction is done.
    fn request(&self, instruction: Instruction, n: u32, execution: &mut Execution, rng: &mut Rng) -> Option<Body> {
        let id = StepId { name: "step".into(), key: String::new(), n };
        let recorded = self.step_row(&id);
        let record = |state: StepState| StepRecord { id: Some(id.clone()), state: state as i32, ..StepRecord::default() };
        let result = StepRecord { result: rng.number().to_string().into_bytes(), ..record(StepState::Completed) };
        let (task_id, epoch, agent_id) = (self.task.to_vec(), self.epoch, self.agent_id.to_owned());
        let generation = self.steps.generation;
        Some(match (instruction, recorded.as_ref().map(StepRow::state)) {
            (Instruction::Forget, _) => {
                Body::ForgetSteps(ForgetSteps { task_id, epoch, agent_id, generation, checkpoint: b"1".to_vec() })
            }
            (Instruction::Plain, None) if rng.chance(1_500) => self.record(record(StepState::Failed), rng),
            (Instruction::Plain, None) => self.record(StepRecord { cost: tokens(rng.below(5)), ..result }, rng),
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
            (Instruction::Call, None | Some(StepState::Retried)) => {
                execution.calls = true;
                let child = TaskSpec {
                    id: client::task_id(rng, self.now).to_vec(),
                    ..spec(&mut rng_of(self.task, 1 + u64::from(n)), true)
                };
                let (steps, tasks) = (vec![id], vec![child]);
                Body::CallTasks(CallTasks { task_id, epoch, agent_id, generation, steps, tasks, reads: Vec::new() })
            }
            (Instruction::Call, Some(StepState::Called)) => {
                let until_us = if rng.chance(3_000) { self.cluster_us + rng.range(1_000, 1_000_000) } else { 0 };
                Body::AwaitSteps(self.suspension(self.steps.calls_ended + 1, until_us))
            }
            _ => return None,
        })
    }

    /// Asks for room until the call may begin; then it has its result, or its provider has turned it away.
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
                quota: if stored.expect("a state that works").is_some() { quota } else { String::new() },
                estimate: tokens(ESTIMATE_TOKENS),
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

    /// Some steps rest on a key.
    fn record(&self, step: StepRecord, rng: &mut Rng) -> Body {
        Body::RecordSteps(RecordSteps {
            task_id: self.task.to_vec(),
            epoch: self.epoch,
            agent_id: self.agent_id.to_owned(),
            generation: self.steps.generation,
            steps: vec![step],
            reads: rng.chance(3_000).then(|| KeyRead { key: "k0".into(), revision: 0 }).into_iter().collect(),
        })
    }

    fn suspension(&self, calls_ended: u64, until_cluster_us: u64) -> AwaitSteps {
        let (task_id, epoch, agent_id) = (self.task.to_vec(), self.epoch, self.agent_id.to_owned());
        AwaitSteps { task_id, epoch, agent_id, calls_ended, until_cluster_us, ..AwaitSteps::default() }
    }

    fn step_row(&self, id: &StepId) -> Option<StepRow> {
        let get = |key: Vec<u8>| self.state.get(Cf::Value, &key).expect("a state that works");
        let index: StepIndexRow = row::decode(&get(key::step_index(self.task, id))?).ok()?;
        row::decode(&get(key::step(self.task, index.number))?).ok()
    }
}
