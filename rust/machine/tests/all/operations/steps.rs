//! Random operations on steps, weighted so that tasks are suspended, woken and retried many times.

use codec::command::StepState;
use codec::row::{Status, TaskRow};
use proptest::prelude::*;

use super::{Op, op};

#[derive(Clone, Debug)]
pub enum StepOp {
    Begin { round: u32, quota: &'static str, tokens: u64 },
    Record { state: StepState, round: u32, tokens: Option<u64>, pause_ms: u64, reads: bool },
    Call { children: u32, tokens: u64 },
    Await { calls: u64, sleep_ms: u64, needs: u64 },
    Forget,
}

#[derive(Clone, Copy, Debug)]
pub enum Aim {
    Ready,
    Held,
    Live,
    /// Tasks that are parked, or that finished without completing.
    Stopped,
    /// Tasks that have journal entries, in any status.
    Journaled,
}

impl Aim {
    pub fn hits(self, row: &TaskRow) -> bool {
        let status = row.status();
        match self {
            Self::Ready => status == Status::Ready,
            Self::Held => status.held(),
            Self::Journaled => row.steps.as_ref().is_some_and(|steps| steps.has_entries()),
            Self::Live => !status.ended(),
            Self::Stopped => status == Status::Parked || (status.ended() && status != Status::Completed),
        }
    }
}

pub(super) fn aimed(aim: Aim, op: impl Strategy<Value = Op>) -> impl Strategy<Value = Op> {
    op.prop_map(move |op| Op::Aimed(aim, op.into()))
}

/// Assigns tasks and makes their attempts compete for one lock. Purely random operations would almost never make an older attempt
/// take a lock from a younger one.
pub(super) fn contention() -> impl Strategy<Value = Op> {
    let lock = |owner| Op::Lock { verb: 3, name: 0, owner, wait_ms: 1_000, shared: false, wound: true };
    prop_oneof![assignment(), aimed(Aim::Held, (3..9u8).prop_map(lock))]
}

pub(super) fn assignment() -> impl Strategy<Value = Op> {
    aimed(Aim::Ready, (0..12u64, 0..4u8).prop_map(|(task, agent)| Op::Assign { task, agent, stale: false }))
}

pub(super) fn step() -> impl Strategy<Value = Op> {
    use StepState::*;
    let state = proptest::sample::select(&[Completed, Completed, Failed, Begun, Sleeping, Abandoned][..]);
    let or_zero = |most: u64| prop_oneof![2 => Just(0), 1 => 1..most];
    let op = prop_oneof![
        4 => (0..2u32, proptest::sample::select(&["", "q0", "q1"][..]), 0..9u64)
            .prop_map(|(round, quota, tokens)| StepOp::Begin { round, quota, tokens }),
        4 => (state, 0..2u32, proptest::option::of(0..9u64), or_zero(2_000), any::<bool>())
            .prop_map(|(state, round, tokens, pause_ms, reads)| StepOp::Record { state, round, tokens, pause_ms, reads }),
        4 => (1..3u32, or_zero(9)).prop_map(|(children, tokens)| StepOp::Call { children, tokens }),
        3 => (0..3u64, or_zero(3_000), or_zero(20)).prop_map(|(calls, sleep_ms, needs)| StepOp::Await { calls, sleep_ms, needs }),
        1 => Just(StepOp::Forget),
    ];
    aimed(Aim::Held, (0..40u64, 0..3u32, op).prop_map(|(task, n, op)| Op::Step { task, n, op }))
}

pub(super) fn intervention() -> impl Strategy<Value = Op> {
    let retry = (0..40u64, proptest::option::weighted(0.2, 1..9usize), proptest::option::weighted(0.1, 1..40u64));
    prop_oneof![
        8 => aimed(Aim::Stopped, retry.prop_map(|(task, payload_bytes, limit)| Op::RetryChanged { task, payload_bytes, limit })),
        2 => (any::<bool>(), 0..9u64).prop_map(|(part, raise_by)| Op::AnswerBudget { part, raise_by }),
        2 => (any::<bool>(), 1..9u64).prop_map(|(part, limit)| Op::Budget { part, limit: Some(limit) }),
        1 => (0..3_000u64).prop_map(|ms| Op::SkipTime { ms }),
    ]
}

pub fn durable_op() -> impl Strategy<Value = Op> {
    let task = || 0..12u64;
    let of_holder = prop_oneof![
        4 => (task(), proptest::option::weighted(0.3, 0..2u64)).prop_map(|(task, read)| Op::Complete { task, stale: false, read }),
        3 => (task(), proptest::bool::weighted(0.3)).prop_map(|(task, retryable)| Op::Fail { task, retryable }),
        3 => (task(), 1..4usize, 0..3i32, proptest::bool::weighted(0.3))
            .prop_map(|(task, children, policy, plan)| Op::Expand { task, children, policy, stale: false, plan }),
    ];
    prop_oneof![
        3 => (1..4usize, 0..3i32, any::<bool>(), any::<bool>())
            .prop_map(|(children, policy, optional, chain)| Op::Dag { children, policy, optional, chain }),
        16 => assignment(),
        14 => step(),
        10 => aimed(Aim::Held, of_holder),
        3 => aimed(Aim::Live, (task(), any::<bool>()).prop_map(|(task, kill)| Op::Cancel { task, kill })),
        7 => intervention(),
        2 => (0..1_000u64).prop_map(|ms| Op::Wait { ms }),
        10 => op(),
    ]
}
