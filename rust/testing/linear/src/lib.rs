//! Decides whether a recorded history of operations is linearizable. It is if each operation can be assigned a moment between its
//! call and its return, such that a single copy of the object would give the recorded responses in that order.
//!
//! The search is that of Wing and Gong ("Testing and verifying concurrent objects", 1993). It has the two improvements of Lowe
//! ("Testing for linearizability", 2017): a cache of (linearized operations, state) pairs, and P-composition, which checks each
//! object separately. An operation with an unknown outcome may take effect at any time after its call, or never.
//!
//! * `history` reads the format in docs/internals/history-format.md.
//! * `key`, `lock` and `task` are the models of the objects.
//! * `search` is the generic search algorithm.
//! * `explain` reduces a failure to the operations that prove it.
//! * `check` combines all of these.

pub mod check;
pub mod explain;
pub mod history;
pub mod key;
pub mod lock;
pub mod search;
pub mod task;

use std::fmt::Debug;
use std::hash::Hash;

/// The sequential specification of an object: which responses are valid in a state, and which state follows.
pub trait Model {
    /// The state of the object as far as the responses reveal it. Parts that no response has shown yet may be left undetermined.
    type State: Clone + Eq + Hash + Debug;
    type Operation: Clone + Debug;

    /// Returns the state before any operation.
    fn initial() -> Self::State;

    /// Returns the state after `operation`, or `None` if the operation's recorded response is impossible in `state`. If the
    /// outcome of the operation is unknown, `None` may also mean that it would change nothing.
    fn step(state: &Self::State, operation: &Self::Operation) -> Option<Self::State>;

    /// Returns a copy of the operation without its response, so that its outcome is unknown. Returns `None` for an operation that
    /// changes nothing, such as a read.
    fn forget(operation: &Self::Operation) -> Option<Self::Operation>;

    /// Returns an equivalent history that is faster to search. Operations with unknown outcomes are made identical if no recorded
    /// response depends on their differences.
    fn simplify(operations: &[Timed<Self::Operation>]) -> Vec<Timed<Self::Operation>> {
        operations.to_vec()
    }

    /// Returns whether two operations with unknown outcomes have the same effect.
    fn alike(one: &Self::Operation, other: &Self::Operation) -> bool;
}

/// An operation with the times of its call and its return. All times must come from one clock, in any unit.
#[derive(Clone, Debug)]
pub struct Timed<O> {
    pub called: u64,
    /// The time of the return, or `None` if the outcome is unknown. Such an operation may take effect at any time after its call,
    /// or never.
    pub returned: Option<u64>,
    /// The operation's line number in the history file, for reports.
    pub line: usize,
    pub operation: O,
}
