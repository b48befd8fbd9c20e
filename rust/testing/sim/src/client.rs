//! Simulated clients. Each runs one operation at a time through any node, and retries if it gets no response.
//!
//! A submit carries an idempotency key and gets a new task id on every retry, as happens when an HTTP client does not choose the
//! id. Other writes are sent only once. If such a write gets no response, the checks accept it whether or not it was applied.

use codec::command::{AcquireLock, LeaveLock, LockOwner, ReleaseLock, RenewLock};
use codec::command::{
    Amount, ConflictRule, DeleteBudget, GiveInput, Negotiate, PutBudget, PutQuota, ResolveConflict, SendSignal,
};
use codec::command::{Body, Cancel, DeleteKey, Join, KeyCondition, PutDocument, PutKey, RetryPolicy, Submit, TaskSpec};
use codec::command::{Concurrency, Gang, GetKey, GrantLease, RenewLease, Reschedule, Retry, Sharing, StartRules};
use codec::command::{Turn, Txn, TxnOperation, TxnStep};
use codec::row::{Cf, Status, TaskRow, key};
use codec::{Outcome, Refusal, TaskId};
use node::{Event, ProposalEnd};

use crate::agent::revision_of;
use crate::blobs;
use crate::clock::WALL_US;
use crate::host::Waiter;
use crate::intervention::intervention;
use crate::invariant::Violation;
use crate::invariant::journal;
use crate::invariant::locks::Locks;
use crate::invariant::reads::Reads;
use crate::invariant::rows::Rows;
use crate::queue::Time;
use crate::rng::Rng;
use crate::scale;
use crate::world::{SimEvent, World};

/// Time that a node has to complete a command.
const DEADLINE_US: u64 = 2_000_000;
/// Time after which a client stops waiting for a node's response.
const PATIENCE_US: u64 = 2_500_000;
pub(crate) const TENANT: &str = "default";
const KEYS: u64 = 8;
const LOCKS: u64 = 3;
/// Maximum cost estimate of a task, in tokens. It is large enough for a few tasks to exhaust a budget of at most `BUDGET_TOKENS`.
pub(crate) const TASK_TOKENS: u64 = 50;
const BUDGET_TOKENS: u64 = 2_000;
/// Name of the signal that some tasks wait for.
pub(crate) const SIGNAL: &str = "s";

#[derive(Clone, Debug)]
pub enum Operation {
    Submit { key: String, body_hash: Vec<u8>, tasks: Vec<TaskSpec>, ids: Vec<TaskId>, turn: Option<Box<Turn>> },
    Write { body: Body },
    ReadKey { key: String },
    ReadTask { id: TaskId },
}

pub struct Client {
    node: usize,
    /// Incremented on every try. Responses to earlier tries are ignored.
    serial: u64,
    operation: Option<Operation>,
    /// Whether a request is in flight.
    waits: bool,
    /// The minimum revision that the current read must see.
    floor: u64,
    /// When the current operation began.
    began: Time,
    rng: Rng,
    /// Whether the client has finished and will start no more operations.
    pub done: bool,
}

impl Client {
    pub fn new(node: usize, rng: Rng) -> Self {
        Self { node, serial: 0, operation: None, waits: false, floor: 0, began: 0, rng, done: false }
    }

    pub fn busy(&self) -> bool {
        self.operation.is_some()
    }
}

pub(crate) fn task_id(rng: &mut Rng, now: Time) -> TaskId {
    let mut id = [0; 16];
    id[..6].copy_from_slice(&((WALL_US + now) / 1_000).to_be_bytes()[2..]);
    id[6..8].copy_from_slice(&rng.number().to_be_bytes()[..2]);
    id[8..].copy_from_slice(&rng.number().to_be_bytes());
    (id[6], id[8]) = (id[6] & 0x0f | 0x70, id[8] & 0x3f | 0x80);
    TaskId(id)
}

/// Returns a random task specification. If `shares` is true, the task may also use budgets, quotas, resource claims and bidding
/// by agents.
pub(crate) fn spec(rng: &mut Rng, shares: bool) -> TaskSpec {
    TaskSpec {
        task_type: if rng.chance(8_000) { "work".into() } else { "other".into() },
        payload: vec![b'7'; rng.below(40) as usize + 1],
        priority: rng.below(3) as i32 - 1,
        run_ms: if rng.chance(1_000) { rng.range(500, 3_000) } else { 0 },
        queue_ms: if rng.chance(500) { rng.range(1_000, 5_000) } else { 0 },
        total_ms: if rng.chance(300) { rng.range(2_000, 10_000) } else { 0 },
        retry: rng.chance(5_000).then(|| RetryPolicy {
            max_attempts: rng.range(1, 5) as u32,
            backoff_ms: rng.range(10, 300),
            factor_milli: 2_000,
            max_backoff_ms: 1_000,
            non_retryable: Vec::new(),
        }),
        idempotent: rng.chance(5_000),
        start: rng.chance(3_000).then(|| start_rules(rng).into()),
        cost_estimate: if shares && rng.chance(9_000) { tokens(rng.below(TASK_TOKENS)) } else { Vec::new() },
        sharing: (shares && rng.chance(4_000)).then(|| sharing(rng).into()),
        ..TaskSpec::default()
    }
}

pub(crate) fn tokens(amount: u64) -> Vec<Amount> {
    vec![Amount { name: "tokens".into(), amount }]
}

/// Returns a command that writes a budget or a quota, or deletes a budget.
pub(crate) fn budget_or_quota(rng: &mut Rng) -> Body {
    let (tenant, second) = (TENANT.to_owned(), rng.below(2));
    match rng.below(10) {
        0..5 => {
            let parent = if second == 1 { "b0".into() } else { String::new() };
            let limits = tokens(rng.range(TASK_TOKENS, BUDGET_TOKENS));
            Body::PutBudget(PutBudget { tenant, id: format!("b{second}"), limits, parent, ..PutBudget::default() })
        }
        5 => Body::DeleteBudget(DeleteBudget { tenant, id: format!("b{second}"), condition: None }),
        _ => Body::PutQuota(PutQuota {
            tenant,
            id: format!("q{second}"),
            requests_per_minute: rng.below(3) * 300,
            tokens_per_minute: rng.below(3) * 100 * TASK_TOKENS,
            concurrency: rng.below(4),
            condition: None,
        }),
    }
}

/// Returns settings that make agents bid for a task in short rounds. Some of these tasks fail if no agent bids.
fn negotiated(rng: &mut Rng) -> Negotiate {
    Negotiate { matter: rng.below(3) as i32, round_ms: rng.range(50, 1_500), unwanted: i32::from(rng.chance(2_000)) }
}

/// Returns random start rules: either a concurrency limit or a gang (a group of tasks that must start together). Only a few names
/// are used, so that tasks often get the same one.
fn start_rules(rng: &mut Rng) -> StartRules {
    if rng.chance(5_000) {
        let concurrency = Concurrency { key: format!("c{}", rng.below(2)), max: rng.range(1, 4) as u32 };
        return StartRules { concurrency: Some(concurrency), ..StartRules::default() };
    }
    let gang = Gang { id: format!("g{}", rng.below(2)), size: rng.range(1, 4) as u32 };
    StartRules { gang: Some(gang), ..StartRules::default() }
}

/// Returns a random command for one of a few locks. It acquires, renews or releases the lock, or withdraws a request for it.
/// Renewals and releases sometimes use an outdated fencing token.
fn lock_body(rng: &mut Rng, client: usize, locks: &Locks) -> Body {
    let (tenant, name) = (TENANT.to_owned(), format!("l{}", rng.below(LOCKS)));
    let hold = locks.holder(&name).cloned().unwrap_or_default();
    let token = hold.token.saturating_sub(rng.below(2));
    match rng.below(10) {
        0..3 => Body::ReleaseLock(ReleaseLock { tenant, name, token, owner: hold.owner, keep: false }),
        3 => Body::RenewLock(RenewLock { tenant, name, token, owner: hold.owner }),
        4 => Body::LeaveLock(LeaveLock { tenant, name, asked: hold.asked }),
        _ => Body::AcquireLock(AcquireLock {
            tenant,
            name,
            owner: Some(LockOwner { name: format!("c{client}"), ..LockOwner::default() }),
            ttl_ms: rng.range(100, 2_000),
            wait_ms: if rng.chance(7_000) { rng.range(50, 2_000) } else { 0 },
            shared: rng.chance(3_000),
            order: i32::from(rng.chance(2_000)),
            priority: rng.below(3) as i32,
            policy: i32::from(rng.chance(2_000)),
            ..AcquireLock::default()
        }),
    }
}

/// Returns random resource claims, budget and quotas for a task.
///
/// Only a few resource names are used, so that tasks often conflict. A third of the tasks use the default conflict rule. There
/// are two quotas and two budgets, and budget `b1` is a child of `b0`. The cluster rejects a task that refers to a quota or
/// budget that no client has created yet.
fn sharing(rng: &mut Rng) -> Sharing {
    let mut patterns = |chance| match rng.below(6) {
        _ if !rng.chance(chance) => Vec::new(),
        0 => vec!["r*".to_owned()],
        number => vec![format!("r{}", number % 3)],
    };
    let (reads, writes) = (patterns(5_000), patterns(8_000));
    let rule = rng.chance(6_600).then(|| ConflictRule {
        policy: rng.below(7) as i32,
        prefer: rng.below(2) as i32,
        loser: rng.below(3) as i32,
    });
    let budget = ["", "b0", "b1"][rng.below(3) as usize].to_owned();
    let quotas = (0..2).filter(|_| rng.chance(3_000)).map(|quota| format!("q{quota}")).collect();
    let negotiate = rng.chance(2_500).then(|| negotiated(rng));
    let max_cost = if rng.chance(2_500) { tokens(rng.below(4 * TASK_TOKENS)) } else { Vec::new() };
    Sharing { reads, writes, rule, budget, quotas, max_cost, negotiate, protects_claims: None }
}

/// Returns a command that answers a task's newest question, as a person would. If the question has an id, the answer's value
/// contains that id, so that a checker can verify that the answer reached the right question.
pub(crate) fn answer(rows: &Rows, task: TaskId) -> Body {
    let row: TaskRow = rows.decoded(Cf::Task, &task.0).unwrap_or_default();
    let question =
        row.dialogue.filter(|dialogue| dialogue.question.is_none()).and_then(|dialogue| Some(dialogue.open.last()?.id));
    let value = question.map_or(b"true".to_vec(), journal::answer_to);
    Body::GiveInput(GiveInput {
        task_id: task.to_vec(),
        epoch: row.epoch,
        value,
        question: question.unwrap_or(0),
        is_unnamed: false,
    })
}

/// Returns a random variant of a key write: plain, attached to a lease that may have expired, or in a transaction with another
/// key. Sometimes it grants or renews a lease instead.
fn put_body(rng: &mut Rng, put: PutKey) -> Body {
    let lease = format!("l{}", rng.below(3));
    match rng.below(10) {
        0 => Body::GrantLease(GrantLease { tenant: TENANT.into(), id: lease, ttl_ms: 500 }),
        1 => Body::RenewLease(RenewLease { tenant: TENANT.into(), id: lease }),
        2 | 3 => Body::PutKey(PutKey { lease, ..put }),
        4..7 => {
            let both = PutKey { key: format!("k{}", rng.below(KEYS)), condition: None, ..put.clone() };
            let read = GetKey { tenant: TENANT.into(), key: put.key.clone() };
            let steps = [TxnStep::Put(both), TxnStep::Put(put), TxnStep::Get(read)];
            let then = steps.into_iter().map(|step| TxnOperation { step: Some(step) }).collect();
            Body::Txn(Txn { tenant: TENANT.into(), then, ..Txn::default() })
        }
        _ => Body::PutKey(put),
    }
}

/// Returns a command that keeps only a few ended tasks and events. Lowering the size limit also ends a new leader's wait before
/// its first deletion.
fn short_retention(rng: &mut Rng) -> Body {
    let (tasks, events) = (rng.below(40), rng.below(200));
    let value = format!(r#"{{"retention":{{"tasks_max":{tasks},"events_max":{events},"tasks_bytes_max":1000000}}}}"#);
    Body::PutDocument(PutDocument { value: value.into_bytes(), ..PutDocument::default() })
}

impl World {
    pub(crate) fn client_wakes(&mut self, client: usize, serial: u64) -> Result<(), Violation> {
        if self.clients[client].serial != serial {
            return Ok(());
        }
        if self.clients[client].waits {
            // The request timed out.
            return self.attempt_ended(client, None);
        }
        if self.clients[client].operation.is_none() {
            if self.report.operations >= self.options.operations.unwrap_or(self.budget.operations) {
                self.clients[client].done = true;
                return Ok(());
            }
            self.report.operations += 1;
            self.clients[client].began = self.now;
            self.choose(client);
            if self.budget.blobs && self.invariants.replay.begun() {
                self.add_blobs(client);
            }
            if self.budget.reuses {
                self.add_reuse(client);
            }
        }
        self.check_named_read(client)?;
        self.attempt(client);
        Ok(())
    }

    /// Checks what the client's node would do with a read that names the newest acknowledged revision. Such a read sends no
    /// message, so it does not change the run.
    fn check_named_read(&self, client: usize) -> Result<(), Violation> {
        let node = self.clients[client].node;
        let state = &self.hosts[node].disk.state;
        let named = self.invariants.reads.floor();
        if self.hosts[node].up() && loops::revisions::includes(state, named).is_ok_and(|includes| includes) {
            Reads::named_read(node, revision_of(state), named).map_err(|v| v.at(self.now))?;
        }
        Ok(())
    }

    /// Replaces some operations with blob uploads, and adds references to stored blobs to the others.
    fn add_blobs(&mut self, client: usize) {
        let (Client { rng, operation, .. }, replay) = (&mut self.clients[client], &self.invariants.replay);
        if rng.chance(2_500) {
            *operation = Some(Operation::Write { body: blobs::upload_step(rng, replay) });
        } else if let Some(operation) = operation {
            blobs::refer(rng, replay, operation);
        }
    }

    fn add_reuse(&mut self, client: usize) {
        let Client { rng, operation, .. } = &mut self.clients[client];
        if rng.chance(3_500) {
            *operation =
                Some(crate::reuse::operation(rng, self.invariants.tasks.known(), self.report.operations.into(), self.now));
        } else if let Some(Operation::Submit { tasks, .. }) = operation {
            crate::reuse::allow(tasks);
        }
    }

    fn choose(&mut self, client: usize) {
        if self.lags.is_some() {
            let tasks = vec![TaskSpec { task_type: "work".into(), payload: vec![b'7'; 64], ..TaskSpec::default() }];
            let key = self.report.operations.to_string();
            self.clients[client].operation =
                Some(Operation::Submit { key, body_hash: vec![1; 16], tasks, ids: Vec::new(), turn: None });
            return;
        }
        if self.budget.support && self.clients[client].rng.chance(3_000) {
            let Client { rng, operation, .. } = &mut self.clients[client];
            *operation = Some(Operation::Write { body: crate::conversations::support(rng) });
            return;
        }
        if self.budget.sessions && self.clients[client].rng.chance(5_000) {
            let Client { rng, operation, .. } = &mut self.clients[client];
            *operation = Some(crate::conversations::operation(rng, &self.invariants.conversations));
            return;
        }
        if self.budget.forgets && self.clients[client].rng.chance(800) {
            self.clients[client].operation = Some(Operation::Write { body: short_retention(&mut self.clients[client].rng) });
            return;
        }
        if self.budget.steps && self.clients[client].rng.chance(2_500) {
            let body =
                intervention(&mut self.clients[client].rng, &self.invariants.tasks, &self.invariants.replay.rows, self.now);
            self.clients[client].operation = Some(Operation::Write { body });
            return;
        }
        let now = self.now;
        let known = self.invariants.tasks.known();
        let asks = self.invariants.tasks.left_behind().find(|(_, status)| *status == Status::InputRequired);
        let asks = asks.map(|(id, _)| id);
        let shares = self.budget.shares;
        let rng = &mut self.clients[client].rng;
        let some_task = rng.pick(known).copied();
        let name = format!("k{}", rng.below(KEYS));
        let operation = match (rng.below(100), some_task) {
            (0..40, _) | (_, None) => {
                let count = if rng.chance(1_200) { rng.range(3, 6) } else { 1 };
                let mut tasks: Vec<TaskSpec> = (0..count).map(|_| spec(rng, shares)).collect();
                if count > 1 {
                    let policy = rng.below(2) as i32;
                    tasks[0] = TaskSpec { join: Some(Join { policy, count: 0 }), ..TaskSpec::default() };
                    tasks[0].task_type = "graph".into();
                    for (at, task) in tasks.iter_mut().enumerate() {
                        task.name = format!("t{at}");
                        task.on_dependency_failure = rng.below(3) as i32;
                    }
                    tasks[1].plans = rng.chance(2_500);
                } else if rng.chance(1_000) {
                    tasks[0].not_before_wall_us = WALL_US + now + rng.range(100_000, 2_000_000);
                }
                if shares && rng.chance(2_000) {
                    tasks[0].deadline_wall_us = WALL_US + now + rng.range(200_000, 5_000_000);
                }
                let body_hash = [rng.number().to_be_bytes(), rng.number().to_be_bytes()].concat();
                Operation::Submit { key: format!("{client}-{}", rng.number()), body_hash, tasks, ids: Vec::new(), turn: None }
            }
            (40..62, _) => Operation::ReadKey { key: name },
            (62..72, Some(id)) => Operation::ReadTask { id },
            (82..88, _) if shares => Operation::Write { body: lock_body(rng, client, &self.invariants.locks) },
            (72..88, _) => {
                let value = format!("{client}.{}", rng.number()).into_bytes();
                let condition = match rng.below(4) {
                    0 => Some(KeyCondition::Absent(true)),
                    1 => Some(KeyCondition::Revision(rng.below(2_000))),
                    _ => None,
                };
                let put = PutKey { tenant: TENANT.into(), key: name, value, lease: String::new(), condition };
                Operation::Write { body: if shares { put_body(rng, put) } else { Body::PutKey(put) } }
            }
            (88..90, _) if shares => Operation::Write { body: budget_or_quota(rng) },
            (88..91, _) => {
                Operation::Write { body: Body::DeleteKey(DeleteKey { tenant: TENANT.into(), key: name, condition: None }) }
            }
            (91, _) if shares => {
                let signal = SendSignal { tenant: TENANT.into(), name: SIGNAL.into(), value: b"1".to_vec() };
                Operation::Write { body: Body::SendSignal(signal) }
            }
            (92, _) if shares && asks.is_some() => {
                Operation::Write { body: answer(&self.invariants.replay.rows, asks.unwrap_or_default()) }
            }
            (91..95, Some(id)) => {
                let (kill, grace_ms) = (rng.chance(5_000), rng.range(10, 1_500));
                Operation::Write { body: Body::Cancel(Cancel { task_id: id.to_vec(), kill, grace_ms }) }
            }
            (95..98, Some(id)) => {
                let priority = rng.chance(5_000).then(|| rng.below(5) as i32 - 2);
                let body = Reschedule { task_id: id.to_vec(), exclude_agents: Vec::new(), priority, not_before_wall_us: None };
                Operation::Write { body: Body::Reschedule(body) }
            }
            (98, Some(id)) if shares => {
                let row = self.invariants.replay.machine().task(id).map(machine::LiveTask::row).unwrap_or_default();
                let (revision, position) = (row.conflict_revision, row.conflict_position);
                let (winner, loser) = (id.to_vec(), rng.below(3) as i32);
                let body = ResolveConflict { tenant: TENANT.into(), revision, position, winner, loser, preview: None };
                Operation::Write { body: Body::ResolveConflict(body) }
            }
            (_, Some(id)) => Operation::Write { body: Body::Retry(Retry { task_id: id.to_vec(), ..Retry::default() }) },
        };
        self.clients[client].operation = Some(operation);
    }

    /// Sends the operation to the client's node. If that node is down, schedules a retry on another node.
    fn attempt(&mut self, client: usize) {
        let now = self.now;
        let drawn = self.clients[client].rng.number();
        let other = self.some_node(drawn);
        let this = &mut self.clients[client];
        this.serial += 1;
        let serial = this.serial;
        let node = this.node;
        if !self.hosts[node].up() {
            this.node = other;
            let when = now + this.rng.range(20_000, 150_000);
            self.queue.push(when, SimEvent::Client { client, serial });
            return;
        }
        let body = match &mut this.operation {
            Some(Operation::Submit { key, body_hash, tasks, ids, turn }) => {
                for task in tasks.iter_mut() {
                    task.id = task_id(&mut this.rng, now).to_vec();
                }
                // In a graph, the first task is the parent of the others. Some children depend on the previous child.
                let all: Vec<Vec<u8>> = tasks.iter().map(|t| t.id.clone()).collect();
                for (at, task) in tasks.iter_mut().enumerate().skip(1) {
                    task.parent_id = all[0].clone();
                    let waits = at > 1 && body_hash[at] & 1 == 1;
                    task.dependencies = if waits { vec![all[at - 1].clone()] } else { Vec::new() };
                }
                ids.extend(all.first().and_then(|id| TaskId::from_slice(id).ok()));
                let (tenant, idempotency_key) = (TENANT.into(), key.clone());
                Some(Body::Submit(Submit {
                    tenant,
                    idempotency_key,
                    body_hash: body_hash.clone(),
                    tasks: tasks.clone(),
                    turn: turn.clone(),
                }))
            }
            Some(Operation::Write { body }) => Some(body.clone()),
            _ => None,
        };
        this.waits = true;
        this.floor = self.invariants.reads.floor();
        let token = self.token();
        let deadline_us = self.hosts[node].clock.mono_us(now) + DEADLINE_US;
        if let Some(process) = &mut self.hosts[node].process {
            process.waiters.insert(token, Waiter::Client { client, serial });
        }
        let event = match body {
            Some(body) => Event::Propose { token, bodies: vec![body], deadline_us },
            None => Event::ReadIndex { token, deadline_us },
        };
        self.notify(node, event);
        self.queue.push(now + PATIENCE_US, SimEvent::Client { client, serial });
    }

    pub(crate) fn proposal_ended(&mut self, waiter: Waiter, end: ProposalEnd, outcomes: &[Outcome]) -> Result<(), Violation> {
        match waiter {
            Waiter::Client { client, serial } if self.clients[client].serial == serial => {
                self.attempt_ended(client, Some((end, outcomes)))
            }
            Waiter::Agent { agent, serial } => self.agent_answered(agent, serial, end, outcomes),
            _ => Ok(()),
        }
    }

    /// Handles the response to a request. `answer` is `None` if there was no response.
    fn attempt_ended(&mut self, client: usize, answer: Option<(ProposalEnd, &[Outcome])>) -> Result<(), Violation> {
        let drawn = self.clients[client].rng.number();
        let elsewhere = self.some_node(drawn);
        let this = &mut self.clients[client];
        this.waits = false;
        this.serial += 1;
        let Some(operation) = this.operation.clone() else { return Ok(()) };
        let submit = matches!(operation, Operation::Submit { .. });
        let mut over = true;
        match answer {
            Some((ProposalEnd::Applied, outcomes)) => self.acknowledged(&operation, &outcomes[0])?,
            other => {
                this.node = elsewhere;
                let read = matches!(operation, Operation::ReadKey { .. } | Operation::ReadTask { .. });
                let not_given = matches!(other, Some((ProposalEnd::NoLeader, _)));
                over = !(submit || read || not_given);
                if over {
                    self.report.unknown += 1;
                }
                // The write never reached a leader, so its value must never be stored. Retry with a different value, so that the
                // checker can tell the two tries apart.
                if not_given && let Some(Operation::Write { body: Body::PutKey(put) }) = &mut this.operation {
                    let before = put.value.clone();
                    put.value.push(b'+');
                    self.invariants.acknowledged.never_given(before, &self.invariants.keys).map_err(|v| v.at(self.now))?;
                }
            }
        }
        self.next_step(client, over);
        Ok(())
    }

    fn next_step(&mut self, client: usize, over: bool) {
        let drawn = self.clients[client].rng.number();
        let other = self.some_node(drawn);
        let this = &mut self.clients[client];
        let pause = if over {
            this.operation = None;
            let on_time = (this.began + scale::PERIOD_US).saturating_sub(self.now);
            if self.lags.is_some() { on_time } else { this.rng.skewed(5_000, 300_000) }
        } else {
            this.rng.range(5_000, 60_000)
        };
        if over && this.rng.chance(1_500) {
            this.node = other;
        }
        let serial = this.serial;
        self.queue.push(self.now + pause, SimEvent::Client { client, serial });
    }

    fn acknowledged(&mut self, operation: &Operation, outcome: &Outcome) -> Result<(), Violation> {
        self.report.acknowledged += 1;
        let checked = self.invariants.acknowledged.answered(operation, outcome, &self.invariants.tasks, &self.invariants.keys);
        checked.map_err(|v| v.at(self.now))?;
        if outcome.refusal == Refusal::InternalInvariant as i32 {
            return Err(self.violation("machine's own invariants", outcome.detail.clone()));
        }
        self.invariants.reads.seen(outcome.revision);
        Ok(())
    }

    pub(crate) fn read_ended(&mut self, at: usize, waiter: Waiter, readable: bool) -> Result<(), Violation> {
        let Waiter::Client { client, serial } = waiter else { return Ok(()) };
        if self.clients[client].serial != serial {
            return Ok(());
        }
        if !readable {
            return self.attempt_ended(client, None);
        }
        let floor = self.clients[client].floor;
        let operation = self.clients[client].operation.clone();
        let host = &self.hosts[at];
        let revision = host.process.as_ref().and_then(|p| p.apply.machine()).map_or(0, |machine| machine.revision());
        self.report.reads += 1;
        self.invariants.reads.read(at, revision, floor).map_err(|v| v.at(self.now))?;
        match &operation {
            Some(Operation::ReadKey { key }) => {
                let row = codec::row::StateRead::get(&host.disk.state, Cf::Key, &key::tenant_scoped(TENANT, key));
                let row = row.unwrap_or_default();
                self.invariants.keys.read(key, row.as_deref(), revision).map_err(|v| v.at(self.now))?;
            }
            Some(Operation::ReadTask { id }) => {
                let row = codec::row::StateRead::get(&host.disk.state, Cf::Task, &key::task(*id)).unwrap_or_default();
                self.invariants.tasks.read(*id, row.as_deref(), revision).map_err(|v| v.at(self.now))?;
            }
            _ => {}
        }
        let this = &mut self.clients[client];
        this.waits = false;
        this.serial += 1;
        self.next_step(client, true);
        Ok(())
    }
}
