//! Reduces a history that is not linearizable to a small set of operations that contradict each other.
//!
//! The first step finds the shortest prefix of the history that is not linearizable. Adding operations never makes such a prefix
//! linearizable again, so a binary search can find it.
//!
//! The second step tries to ignore the response of each operation in that prefix. A read is removed, and a write is treated as
//! having an unknown outcome. If the history is still not linearizable, that response is not part of the contradiction and stays
//! ignored. Ignoring a response only allows more orderings, so the remaining responses are a real contradiction.

use crate::search::{Budget, Verdict, search};
use crate::{Model, Timed};

/// Maximum number of search steps for testing whether an operation's response is irrelevant to a linearizability violation. If
/// the test needs more steps, the operation stays in the report.
const FORGET_STEPS_MAX: u64 = 200_000;
/// If the failing part of a history has more operations than this, all of them are reported, without trying to remove irrelevant
/// ones.
const FORGET_OPERATIONS_MAX: usize = 2_000;

/// The evidence that an object is not linearizable. Indexes refer to the input operations, in the order of their calls.
#[derive(Clone, Debug)]
pub struct Reason {
    /// Number of operations in the shortest prefix of the history that is not linearizable.
    pub prefix: usize,
    /// Index of the operation whose response first made the history non-linearizable.
    pub last: usize,
    /// The operations that contradict each other.
    pub offending: Vec<usize>,
    /// Indexes of the writes that are irrelevant to the violation. The history is not linearizable whether or not they took
    /// effect.
    pub others: Vec<usize>,
}

/// Returns the history up to time `end`. Operations that returned later are treated as having an unknown outcome.
fn prefix<M: Model>(operations: &[Timed<M::Operation>], end: u64) -> Vec<(usize, Timed<M::Operation>)> {
    let mut kept = Vec::new();
    for (index, operation) in operations.iter().enumerate().filter(|(_, operation)| operation.called <= end) {
        if operation.returned.is_some_and(|returned| returned <= end) {
            kept.push((index, operation.clone()));
        } else if let Some(open) = M::forget(&operation.operation) {
            kept.push((index, Timed { returned: None, operation: open, ..operation.clone() }));
        }
    }
    kept
}

fn verdict<M: Model>(kept: &[(usize, Timed<M::Operation>)], budget: &mut Budget) -> Verdict {
    let operations: Vec<_> = kept.iter().map(|(_, operation)| operation.clone()).collect();
    search::<M>(&operations, budget)
}

/// Finds a small set of operations that contradict each other. The caller must already know that `operations` are not
/// linearizable. Returns `None` if the search reaches the limits in `budget` first.
pub fn explain<M: Model>(operations: &[Timed<M::Operation>], budget: &mut Budget) -> Option<Reason> {
    let mut ends: Vec<(u64, usize)> =
        operations.iter().enumerate().filter_map(|(index, operation)| Some((operation.returned?, index))).collect();
    ends.sort_unstable();
    // Binary search for the first response that makes the history non-linearizable. Its position in `ends` is always in
    // `low..=high`.
    let (mut low, mut high) = (0, ends.len().checked_sub(1)?);
    while low < high {
        let middle = low + (high - low) / 2;
        match verdict::<M>(&prefix::<M>(operations, ends[middle].0), budget) {
            Verdict::Impossible(_) => high = middle,
            Verdict::Linearizable(_) => low = middle + 1,
            Verdict::Exhausted => return None,
        }
    }
    let (end, last) = ends[high];
    let mut kept = prefix::<M>(operations, end);
    let prefix = kept.len();
    if prefix <= FORGET_OPERATIONS_MAX {
        forget::<M>(&mut kept, budget);
    }
    let (answered, open): (Vec<_>, Vec<_>) = kept.into_iter().partition(|(_, operation)| operation.returned.is_some());
    let indices = |kept: Vec<(usize, Timed<M::Operation>)>| kept.into_iter().map(|(index, _)| index).collect();
    Some(Reason { prefix, last, offending: indices(answered), others: indices(open) })
}

/// Discards the response of each operation, oldest first, if the history is still not linearizable without that response.
fn forget<M: Model>(kept: &mut Vec<(usize, Timed<M::Operation>)>, budget: &mut Budget) {
    let mut at = 0;
    while at < kept.len() {
        let mut without = kept.clone();
        let (_, operation) = &mut without[at];
        let known = operation.returned.is_some();
        match M::forget(&operation.operation) {
            Some(open) => (operation.operation, operation.returned) = (open, None),
            None => drop(without.remove(at)),
        }
        let removed = without.len() < kept.len();
        let forgotten = known && impossible::<M>(&without, budget);
        if forgotten {
            *kept = without;
        }
        at += usize::from(!(forgotten && removed));
    }
}

fn impossible<M: Model>(kept: &[(usize, Timed<M::Operation>)], budget: &mut Budget) -> bool {
    let mut own = Budget { steps_max: FORGET_STEPS_MAX.min(budget.steps_max), ..*budget };
    let granted = own.steps_max;
    let verdict = verdict::<M>(kept, &mut own);
    budget.steps_max -= granted - own.steps_max;
    matches!(verdict, Verdict::Impossible(_))
}
