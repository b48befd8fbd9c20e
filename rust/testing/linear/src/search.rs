//! Searches for a valid sequential order of the operations on one object, using the algorithm of Wing and Gong with Lowe's cache.
//!
//! The calls and returns of all operations are kept in a list in time order, which the search walks from the front. At a call, it
//! tries that operation as the next one in the order. The model must accept the operation, and no earlier branch may have reached
//! the same state with the same operations. The call and its return are then removed from the list, and the walk restarts.
//! Reaching a return means that its operation should already be in the order, so the search backtracks by one operation. An
//! operation with an unknown outcome has no return and so is optional. The search succeeds when no return is left.
//!
//! Among equivalent operations with unknown outcomes, only the earliest is tried, because swapping two of them changes no
//! response. Without this rule, twenty lost responses on one object would give a million subsets to search.

use std::collections::HashSet;

use crate::{Model, Timed};

/// Limits on the cost of a search. Reaching either limit ends the search with [`Verdict::Exhausted`].
#[derive(Clone, Copy, Debug)]
pub struct Budget {
    /// Maximum number of search steps. One step tries to apply one operation to the model.
    pub steps_max: u64,
    /// Maximum number of (linearized operations, state) pairs in the cache at any time. Each takes about 200 bytes.
    pub cache_max: usize,
}

impl Default for Budget {
    fn default() -> Self {
        Self { steps_max: 50_000_000, cache_max: 2_000_000 }
    }
}

/// The result of a search. Indexes refer to the input operations.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The history is linearizable in this order. Operations with unknown outcomes that are not listed never took effect.
    Linearizable(Vec<usize>),
    /// The history is not linearizable. The value is the longest valid sequence of operations that the search found.
    Impossible(Vec<usize>),
    /// The search reached its step or cache limit without a result.
    Exhausted,
}

/// Marks the end of the list, and the missing return of an operation with an unknown outcome.
const NONE: usize = usize::MAX;

#[derive(Clone, Copy)]
struct Entry {
    operation: usize,
    is_call: bool,
    next: usize,
    previous: usize,
}

/// A doubly linked list of calls and returns. Entry 0 is a sentinel head.
struct List {
    entries: Vec<Entry>,
    /// The positions of each operation's call and return in `entries`.
    places: Vec<(usize, usize)>,
}

impl List {
    fn new<O>(operations: &[Timed<O>]) -> Self {
        // At equal times, sort calls before returns. An operation that starts exactly when another returns then counts as
        // concurrent with it.
        let mut moments: Vec<(u64, bool, usize)> = Vec::with_capacity(2 * operations.len());
        for (index, operation) in operations.iter().enumerate() {
            moments.push((operation.called, false, index));
            moments.extend(operation.returned.map(|returned| (returned.max(operation.called), true, index)));
        }
        moments.sort_unstable();
        let mut entries = vec![Entry { operation: NONE, is_call: false, next: NONE, previous: NONE }];
        let mut places = vec![(NONE, NONE); operations.len()];
        for (_, is_return, operation) in moments {
            let at = entries.len();
            entries[at - 1].next = at;
            entries.push(Entry { operation, is_call: !is_return, next: NONE, previous: at - 1 });
            if is_return {
                places[operation].1 = at;
            } else {
                places[operation].0 = at;
            }
        }
        Self { entries, places }
    }

    fn first(&self) -> usize {
        self.entries[0].next
    }

    fn unlink(&mut self, at: usize) {
        let Entry { next, previous, .. } = self.entries[at];
        self.entries[previous].next = next;
        if next != NONE {
            self.entries[next].previous = previous;
        }
    }

    fn relink(&mut self, at: usize) {
        let Entry { next, previous, .. } = self.entries[at];
        self.entries[previous].next = at;
        if next != NONE {
            self.entries[next].previous = at;
        }
    }

    fn lift(&mut self, operation: usize) {
        let (call, ret) = self.places[operation];
        self.unlink(call);
        if ret != NONE {
            self.unlink(ret);
        }
    }

    fn unlift(&mut self, operation: usize) {
        let (call, ret) = self.places[operation];
        if ret != NONE {
            self.relink(ret);
        }
        self.relink(call);
    }
}

/// For each operation with an unknown outcome, returns the latest equivalent operation that was called before it, if any.
fn twins<M: Model>(operations: &[Timed<M::Operation>]) -> Vec<Option<usize>> {
    let mut open: Vec<usize> = (0..operations.len()).filter(|index| operations[*index].returned.is_none()).collect();
    open.sort_by_key(|index| (operations[*index].called, *index));
    let mut twins = vec![None; operations.len()];
    for (at, index) in open.iter().enumerate() {
        let alike = |other: &&usize| M::alike(&operations[**other].operation, &operations[*index].operation);
        twins[*index] = open[..at].iter().rev().find(alike).copied();
    }
    twins
}

/// Searches for a valid order of the `operations` on one object. Subtracts the steps taken from `budget.steps_max`.
pub fn search<M: Model>(operations: &[Timed<M::Operation>], budget: &mut Budget) -> Verdict {
    let operations = &M::simplify(operations)[..];
    let twins = twins::<M>(operations);
    let mut list = List::new(operations);
    let mut returns_left = operations.iter().filter(|operation| operation.returned.is_some()).count();
    let mut linearized = vec![0u64; operations.len().div_ceil(64)].into_boxed_slice();
    let mut cache: HashSet<(Box<[u64]>, M::State)> = HashSet::new();
    let mut state = M::initial();
    let mut taken: Vec<(usize, M::State)> = Vec::new();
    let mut longest: Vec<usize> = Vec::new();
    let mut at = list.first();
    while returns_left > 0 {
        let Entry { operation, is_call, next, .. } = list.entries[at];
        let waits = |twin: usize| linearized[twin / 64] & (1 << (twin % 64)) == 0;
        if is_call && twins[operation].is_some_and(waits) {
            at = next;
        } else if is_call {
            if budget.steps_max == 0 {
                return Verdict::Exhausted;
            }
            budget.steps_max -= 1;
            let after = M::step(&state, &operations[operation].operation);
            let fresh = after.filter(|after| {
                linearized[operation / 64] |= 1 << (operation % 64);
                let fresh = cache.insert((linearized.clone(), after.clone()));
                linearized[operation / 64] &= !(1 << (operation % 64));
                fresh
            });
            if cache.len() > budget.cache_max {
                return Verdict::Exhausted;
            }
            if let Some(after) = fresh {
                linearized[operation / 64] |= 1 << (operation % 64);
                taken.push((operation, std::mem::replace(&mut state, after)));
                list.lift(operation);
                returns_left -= usize::from(operations[operation].returned.is_some());
                if taken.len() > longest.len() {
                    longest = taken.iter().map(|(operation, _)| *operation).collect();
                }
                at = list.first();
            } else {
                at = next;
            }
        } else {
            let Some((operation, before)) = taken.pop() else { return Verdict::Impossible(longest) };
            state = before;
            linearized[operation / 64] &= !(1 << (operation % 64));
            list.unlift(operation);
            returns_left += usize::from(operations[operation].returned.is_some());
            at = list.entries[list.places[operation].0].next;
        }
    }
    Verdict::Linearizable(taken.into_iter().map(|(operation, _)| operation).collect())
}
