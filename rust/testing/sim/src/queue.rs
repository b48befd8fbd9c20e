//! The simulator's event queue. Events are ordered by time, and by insertion order if their times are equal.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// True simulated time, in microseconds since the start of the run.
pub type Time = u64;

/// Number of low bits in a heap key that hold the event's index in `places`. The next bits hold its sequence number.
const PLACE_BITS: u32 = 24;

/// Packs an event's time, sequence number and storage index into one integer. Keeping only these integers in the heap is faster
/// than comparing and moving the events themselves.
fn timed(at: Time, number: u64, place: usize) -> u128 {
    debug_assert!(place < 1 << PLACE_BITS && number < 1 << (u64::BITS - PLACE_BITS));
    u128::from(at) << u64::BITS | u128::from(number << PLACE_BITS | place as u64)
}

pub struct Queue<T> {
    heap: BinaryHeap<Reverse<u128>>,
    places: Vec<Option<T>>,
    free: Vec<usize>,
    next_number: u64,
}

impl<T> Default for Queue<T> {
    fn default() -> Self {
        Self { heap: BinaryHeap::with_capacity(4_096), places: Vec::new(), free: Vec::new(), next_number: 0 }
    }
}

impl<T> Queue<T> {
    pub fn push(&mut self, at: Time, what: T) {
        let place = self.free.pop().unwrap_or_else(|| {
            self.places.push(None);
            self.places.len() - 1
        });
        self.places[place] = Some(what);
        self.heap.push(Reverse(timed(at, self.next_number, place)));
        self.next_number += 1;
    }

    pub fn pop(&mut self) -> Option<(Time, T)> {
        let Reverse(timed) = self.heap.pop()?;
        let place = timed as usize & ((1 << PLACE_BITS) - 1);
        self.free.push(place);
        self.places[place].take().map(|what| ((timed >> u64::BITS) as Time, what))
    }
}
