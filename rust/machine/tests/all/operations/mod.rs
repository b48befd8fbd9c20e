//! The operations from which random histories are built, and their relative frequencies.

mod journal;
mod steps;

use codec::command::{ConflictRule, Sharing};
pub use journal::{JournalOp, RecordOp, journal_op};
use proptest::prelude::*;
pub use steps::{Aim, StepOp, durable_op};

#[derive(Clone, Debug)]
pub enum Op {
    Submit {
        dependency: Option<u64>,
        policy: i32,
        run_ms: u64,
        not_before_ms: u64,
        attempts: u32,
        slots: u64,
        key: Option<u8>,
        /// Encodes the task's reads, writes and conflict rule (see `sharing`). Values up to 60 mean no claims.
        claims: u8,
    },
    Dag {
        children: usize,
        policy: i32,
        optional: bool,
        chain: bool,
    },
    Resubmit {
        task: u64,
        same: bool,
    },
    /// A running task adds child tasks, or completes with a plan for its parent.
    Expand {
        task: u64,
        children: usize,
        policy: i32,
        stale: bool,
        plan: bool,
    },
    Register {
        agent: u8,
        slots: u64,
    },
    Reset {
        agent: u8,
    },
    Leave {
        agent: u8,
    },
    DrainAgent {
        agent: u8,
        drain: bool,
    },
    DrainNode {
        node: u8,
        drain: bool,
    },
    /// A membership command, selected by `verb`.
    Member {
        verb: u8,
        node: u8,
        other: u8,
        role: i32,
        raft_id: u64,
    },
    Assign {
        task: u64,
        agent: u8,
        stale: bool,
    },
    /// Prefetches a task for an agent that has no free slot.
    Ahead {
        task: u64,
        agent: u8,
    },
    /// Assigns the task to one agent, and turns on direct assignment of its type to `agents` agents.
    Direct {
        task: u64,
        agent: u8,
        agents: u8,
    },
    Start {
        task: u64,
        stale: bool,
    },
    Progress {
        task: u64,
    },
    Complete {
        task: u64,
        stale: bool,
        /// The revision of a key that the result depends on.
        read: Option<u64>,
    },
    /// An operator resolves the conflict that blocks the task.
    Resolve {
        task: u64,
        itself: bool,
        loser: i32,
    },
    Fail {
        task: u64,
        retryable: bool,
    },
    Cancel {
        task: u64,
        kill: bool,
    },
    Reschedule {
        task: u64,
        later: bool,
    },
    Retry {
        task: u64,
    },
    Revoke {
        task: u64,
    },
    /// A new forecast says that the task will finish in `ms` milliseconds.
    Forecast {
        task: u64,
        ms: u64,
    },
    /// Adds an audit record for an operator's request.
    Audit,
    Lose {
        agent: u8,
    },
    /// Each agent in turn receives the task and then loses its lease.
    Poison {
        task: u64,
    },
    Wait {
        ms: u64,
    },
    Forget,
    Put {
        key: u8,
        absent: bool,
        lease: Option<u8>,
    },
    /// Grants (`verb` 0), renews (1) or revokes (2) a lease.
    Lease {
        lease: u8,
        verb: u8,
    },
    /// A transaction that runs `operations` if its condition holds, and runs them in reverse order if it does not.
    Txn {
        operations: Vec<(u8, u8)>,
        version: u64,
        task: u64,
    },
    Delete {
        key: u8,
    },
    /// A lock command, selected by `verb`. Owners 0 to 2 are clients, and higher numbers are task attempts.
    Lock {
        verb: u8,
        name: u8,
        owner: u8,
        wait_ms: u64,
        shared: bool,
        wound: bool,
    },
    /// A running task asks a question or waits for a signal.
    Ask {
        task: u64,
        signal: bool,
        otherwise: bool,
        stale: bool,
    },
    Answer {
        task: u64,
        signal: bool,
    },
    /// Submits a task that agents must bid for.
    Negotiate {
        matter: i32,
        unwanted: i32,
        deadline_ms: u64,
    },
    /// Every agent bids for the task, with values derived from these fields.
    Bid {
        task: u64,
        cost: u64,
        p90_ms: u64,
        refuses: bool,
    },
    Offer {
        task: u64,
        deadline_ms: u64,
    },
    /// Writes the tenant's task limit, or a pause for an unused task type. If `most` is `None`, deletes the document.
    Document {
        pause: bool,
        most: Option<u8>,
    },
    /// Writes or deletes one of two budgets: `whole`, or its child `part`.
    Budget {
        part: bool,
        limit: Option<u64>,
    },
    /// Writes or deletes one of two quotas.
    Quota {
        second: bool,
        bounds: Option<(u64, u64, u64)>,
    },
    Spend {
        task: u64,
        amount: u64,
    },
    /// A running task sends a command about its step `n`.
    Step {
        task: u64,
        n: u32,
        op: StepOp,
    },
    Journal {
        task: u64,
        op: JournalOp,
    },
    /// Retries a task with new data, a new budget limit, or both.
    RetryChanged {
        task: u64,
        payload_bytes: Option<usize>,
        limit: Option<u64>,
    },
    /// Answers a budget's question. A `raise_by` of 0 declines it.
    AnswerBudget {
        part: bool,
        raise_by: u64,
    },
    SkipTime {
        ms: u64,
    },
    /// Runs the inner operation on a task that matches the `Aim`.
    Aimed(Aim, Box<Op>),
    Again,
    NewSession,
}

/// Derives a submit's budget, quotas and token estimate from a random number. Many submits get no budget and no quota.
pub fn allowance(from: u64) -> (&'static str, Vec<&'static str>, u64) {
    let budget = ["", "", "", "", "", "whole", "part", "part"][from as usize % 8];
    let quotas = [&[][..], &[], &[], &[], &[], &["q0"], &["q0", "q1"], &["q1"]][from as usize / 8 % 8].to_vec();
    (budget, quotas, from % 7)
}

pub fn op() -> impl Strategy<Value = Op> {
    let task = 0..40u64;
    let agent = 0..4u8;
    prop_oneof![
        4 => (proptest::option::of(task.clone()), 0..3i32, 0..2_000u64, 0..2u64, 1..3u32, 0..3u64, proptest::option::of(0..3u8), any::<u8>()).prop_map(
            |(dependency, policy, run_ms, later, attempts, slots, key, claims)| Op::Submit {
                dependency, policy, run_ms, not_before_ms: later * 500, attempts, slots, key, claims
            }
        ),
        2 => (1..5usize, 0..3i32, any::<bool>(), any::<bool>())
            .prop_map(|(children, policy, optional, chain)| Op::Dag { children, policy, optional, chain }),
        1 => (task.clone(), any::<bool>()).prop_map(|(task, same)| Op::Resubmit { task, same }),
        4 => (task.clone(), 1..4usize, 0..3i32, proptest::bool::weighted(0.1), any::<bool>())
            .prop_map(|(task, children, policy, stale, plan)| Op::Expand { task, children, policy, stale, plan }),
        5 => (agent.clone(), 0..4u64).prop_map(|(agent, slots)| Op::Register { agent, slots }),
        1 => agent.clone().prop_map(|agent| Op::Leave { agent }),
        1 => agent.clone().prop_map(|agent| Op::Reset { agent }),
        3 => (agent.clone(), any::<bool>()).prop_map(|(agent, drain)| Op::DrainAgent { agent, drain }),
        1 => (1..4u8, any::<bool>()).prop_map(|(node, drain)| Op::DrainNode { node, drain }),
        8 => (0..8u8, 1..7u8, 1..7u8, 0..3i32, 1..9u64)
            .prop_map(|(verb, node, other, role, raft_id)| Op::Member { verb, node, other, role, raft_id }),
        12 => (task.clone(), agent.clone(), proptest::bool::weighted(0.1))
            .prop_map(|(task, agent, stale)| Op::Assign { task, agent, stale }),
        12 => (task.clone(), agent.clone()).prop_map(|(task, agent)| Op::Ahead { task, agent }),
        2 => (task.clone(), agent.clone(), 0..4u8).prop_map(|(task, agent, agents)| Op::Direct { task, agent, agents }),
        6 => (task.clone(), proptest::bool::weighted(0.1)).prop_map(|(task, stale)| Op::Start { task, stale }),
        2 => task.clone().prop_map(|task| Op::Progress { task }),
        6 => (task.clone(), proptest::bool::weighted(0.1), proptest::option::weighted(0.2, 0..3u64))
            .prop_map(|(task, stale, read)| Op::Complete { task, stale, read }),
        2 => (task.clone(), any::<bool>(), 0..3i32).prop_map(|(task, itself, loser)| Op::Resolve { task, itself, loser }),
        4 => (task.clone(), any::<bool>()).prop_map(|(task, retryable)| Op::Fail { task, retryable }),
        2 => (task.clone(), any::<bool>()).prop_map(|(task, kill)| Op::Cancel { task, kill }),
        2 => (task.clone(), any::<bool>()).prop_map(|(task, later)| Op::Reschedule { task, later }),
        2 => task.clone().prop_map(|task| Op::Retry { task }),
        3 => task.prop_map(|task| Op::Revoke { task }),
        3 => (0..40u64, 0..9_000u64).prop_map(|(task, ms)| Op::Forecast { task, ms }),
        1 => Just(Op::Audit),
        2 => agent.prop_map(|agent| Op::Lose { agent }),
        1 => (0..40u64).prop_map(|task| Op::Poison { task }),
        6 => (0..3_000u64).prop_map(|ms| Op::Wait { ms }),
        5 => (0..40u64, any::<bool>(), any::<bool>(), proptest::bool::weighted(0.1))
            .prop_map(|(task, signal, otherwise, stale)| Op::Ask { task, signal, otherwise, stale }),
        5 => (0..40u64, proptest::bool::weighted(0.3)).prop_map(|(task, signal)| Op::Answer { task, signal }),
        4 => (0..3i32, 0..2i32, 0..4_000u64)
            .prop_map(|(matter, unwanted, deadline_ms)| Op::Negotiate { matter, unwanted, deadline_ms }),
        8 => (0..40u64, 0..9u64, 0..6_000u64, proptest::bool::weighted(0.2))
            .prop_map(|(task, cost, p90_ms, refuses)| Op::Bid { task, cost, p90_ms, refuses }),
        2 => (0..40u64, 0..6_000u64).prop_map(|(task, deadline_ms)| Op::Offer { task, deadline_ms }),
        1 => Just(Op::Forget),
        3 => (0..3u8, any::<bool>(), proptest::option::of(0..2u8))
            .prop_map(|(key, absent, lease)| Op::Put { key, absent, lease }),
        2 => (0..2u8, 0..3u8).prop_map(|(lease, verb)| Op::Lease { lease, verb }),
        3 => (proptest::collection::vec((0..6u8, 0..3u8), 0..6), 0..3u64, 0..40u64)
            .prop_map(|(operations, version, task)| Op::Txn { operations, version, task }),
        1 => (0..3u8).prop_map(|key| Op::Delete { key }),
        12 => (0..6u8, 0..3u8, 0..9u8, 0..2_000u64, any::<bool>(), proptest::bool::weighted(0.2)).prop_map(
            |(verb, name, owner, wait_ms, shared, wound)| Op::Lock { verb, name, owner, wait_ms, shared, wound }
        ),
        1 => (any::<bool>(), proptest::option::of(10..60u8)).prop_map(|(pause, most)| Op::Document { pause, most }),
        2 => (any::<bool>(), proptest::option::weighted(0.8, prop_oneof![1..4u64, 1..30u64])).prop_map(|(part, limit)| Op::Budget { part, limit }),
        2 => (any::<bool>(), proptest::option::weighted(0.8, (0..3u64, 0..9u64, 0..3u64)))
            .prop_map(|(second, bounds)| Op::Quota { second, bounds }),
        2 => (0..40u64, 0..9u64).prop_map(|(task, amount)| Op::Spend { task, amount }),
        12 => steps::contention(),
        12 => steps::step(),
        6 => steps::intervention(),
        1 => Just(Op::Again),
        1 => Just(Op::NewSession),
    ]
}

/// Derives claims and a conflict rule from a random number. There are only a few resources, so that tasks conflict often.
pub fn sharing(claims: u8, spends: Option<Sharing>) -> Option<Sharing> {
    let pattern = |number: u8| match number {
        0 => vec![],
        1 => vec!["r*".to_owned()],
        _ => vec![format!("r{}", number % 2)],
    };
    let (reads, writes) = (pattern(claims / 4 % 4), pattern(claims % 4));
    let (policy, prefer, loser) = (i32::from(claims / 16 % 8), i32::from(claims / 128), i32::from(claims % 3));
    let rule = (policy < 7).then_some(ConflictRule { policy, prefer, loser });
    if claims <= 60 {
        return spends;
    }
    Some(Sharing { reads, writes, rule, ..spends.unwrap_or_default() })
}
