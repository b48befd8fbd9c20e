//! Random operations on journals, weighted so that a few tasks collect entries of every kind and are cancelled, retried and
//! forked.

use codec::command::StepState;
use proptest::prelude::*;

use super::steps::{Aim, aimed, assignment};
use super::{Op, durable_op};

#[derive(Clone, Debug)]
pub struct RecordOp {
    pub n: u32,
    pub state: StepState,
    pub parent: Option<u32>,
    /// A flag whose meaning depends on `state`. It turns a question into a signal wait, makes a cancel include the child task, or
    /// makes a result reset the failure count.
    pub option: bool,
    pub pause_ms: u64,
}

#[derive(Clone, Debug)]
pub enum JournalOp {
    Record { records: Vec<RecordOp>, reads: bool },
    Call { n: u32 },
    Await { calls: bool, sleep_ms: u64 },
    Answer { which: usize },
    Send,
    RetryFrom { which: usize },
    Fork { which: usize },
}

fn pause_ms() -> impl Strategy<Value = u64> {
    prop_oneof![2 => Just(0), 1 => 1..1_500u64]
}

fn record() -> impl Strategy<Value = RecordOp> {
    use StepState::*;
    let states = &[Completed, Failed, Begun, Sleeping, Open, Asked, Asked, Asked, Cancel, Cancel, Reopen, ReopenAtRetry][..];
    (0..5u32, proptest::sample::select(states), proptest::option::weighted(0.3, 0..5u32), any::<bool>(), pause_ms())
        .prop_map(|(n, state, parent, option, pause_ms)| RecordOp { n, state, parent, option, pause_ms })
}

fn on(aim: Aim, op: impl Strategy<Value = JournalOp>) -> impl Strategy<Value = Op> {
    aimed(aim, (0..12u64, op).prop_map(|(task, op)| Op::Journal { task, op }))
}

pub fn journal_op() -> impl Strategy<Value = Op> {
    let of_holder = prop_oneof![
        6 => (proptest::collection::vec(record(), 1..4), proptest::bool::weighted(0.2))
            .prop_map(|(records, reads)| JournalOp::Record { records, reads }),
        2 => (0..5u32).prop_map(|n| JournalOp::Call { n }),
        3 => (any::<bool>(), pause_ms()).prop_map(|(calls, sleep_ms)| JournalOp::Await { calls, sleep_ms }),
    ];
    let of_client = prop_oneof![(0..4usize).prop_map(|which| JournalOp::Answer { which }), Just(JournalOp::Send)];
    let rewind = prop_oneof![
        (0..5usize).prop_map(|which| JournalOp::RetryFrom { which }),
        (0..5usize).prop_map(|which| JournalOp::Fork { which }),
    ];
    prop_oneof![
        12 => on(Aim::Held, of_holder),
        4 => on(Aim::Journaled, of_client),
        3 => on(Aim::Journaled, rewind),
        2 => aimed(Aim::Journaled, (0..12u64).prop_map(|task| Op::Cancel { task, kill: false })),
        1 => Just(Op::Answer { task: 0, signal: true }),
        4 => assignment(),
        14 => durable_op(),
    ]
}
