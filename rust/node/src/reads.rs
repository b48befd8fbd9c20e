//! Batches linearizable reads (invariants.md: fresh-read-index). In one round, the leader confirms with a majority that it still
//! leads and obtains a read index, which serves many readers.
//!
//! A reader that arrives during a round waits for the next round, so a read never uses a round that started before it. If a round
//! is not confirmed soon, because the network is slow or the round was lost, the next one overlaps it. A confirmed round serves
//! every reader that was waiting when it started. Followers ask the leader, which merges their reads with its own.

use std::collections::{BTreeMap, VecDeque};

use crate::event::{Micros, Token};

/// New readers wait this long after the start of an unconfirmed request. On a fast network, the request is confirmed sooner, so
/// that rounds do not overlap and each serves as many readers as possible.
const OVERLAP_US: Micros = 5_000;
/// With this many unconfirmed requests, new readers wait for `ROUND_US` instead.
const OVERLAPPING_MAX: usize = 64;
/// Another read index request is started if the latest one has not been confirmed within this time.
const ROUND_US: Micros = 150_000;
/// Maximum number of unconfirmed read index requests. This many requests span about ten seconds, by which time all their readers
/// have timed out.
const ROUNDS_MAX: usize = OVERLAPPING_MAX + 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reader {
    /// A local caller.
    Local { token: Token, deadline_us: Micros },
    /// A follower that asked the leader for a read index. `round` is the follower's id for that request.
    Peer { raft_id: u64, round: u64 },
    /// The leader itself, checking that a quorum still follows it.
    Lease,
}

#[derive(Debug)]
struct Round {
    id: u64,
    begun_us: Micros,
    /// The readers that arrived after the previous read index request started and before this one.
    readers: Vec<Reader>,
}

#[derive(Debug)]
pub struct Reads {
    next_round: u64,
    waiting: Vec<Reader>,
    /// The read index requests that a majority has not confirmed yet, oldest first.
    rounds: VecDeque<Round>,
    /// Local readers that have received their read index, keyed by that index. They may read once it has been applied.
    confirmed: BTreeMap<u64, Vec<Token>>,
}

/// A read index request that a majority of the voters has confirmed.
#[derive(Debug, PartialEq, Eq)]
pub struct Confirmed {
    pub begun_us: Micros,
    /// The followers to respond to, as (Raft id, the follower's round id).
    pub peers: Vec<(u64, u64)>,
}

impl Reads {
    /// Creates the read state. `incarnation` is a random number for this process, which keeps its read index request ids distinct
    /// from those of other processes.
    pub fn new(incarnation: u64) -> Self {
        Self { next_round: incarnation << 32 | 1, waiting: Vec::new(), rounds: VecDeque::new(), confirmed: BTreeMap::new() }
    }

    pub fn wait(&mut self, reader: Reader) {
        if reader != Reader::Lease || !self.waiting.contains(&Reader::Lease) {
            self.waiting.push(reader);
        }
    }

    /// Returns true if any reader is waiting or any round is unconfirmed.
    pub fn any_waits(&self) -> bool {
        !self.waiting.is_empty() || !self.rounds.is_empty()
    }

    /// Starts a round for all waiting readers and returns its id. Returns `None` if a round started recently or no reader is
    /// waiting.
    pub fn begin(&mut self, now_us: Micros) -> Option<u64> {
        if self.rounds.back().is_some_and(|latest| now_us < latest.begun_us + self.pause_us()) {
            return None;
        }
        if self.waiting.is_empty() && self.rounds.iter().all(|round| round.readers.is_empty()) {
            self.rounds.clear();
            return None;
        }
        if self.rounds.len() == ROUNDS_MAX
            && let Some(oldest) = self.rounds.pop_front()
            && let Some(next) = self.rounds.front_mut()
        {
            next.readers.extend(oldest.readers);
        }
        let id = self.next_round;
        if !mutant::active("read-context-reused") {
            self.next_round += 1;
        }
        self.rounds.push_back(Round { id, begun_us: now_us, readers: std::mem::take(&mut self.waiting) });
        Some(id)
    }

    /// Returns the time from the start of an unconfirmed round to the start of the next.
    fn pause_us(&self) -> Micros {
        let has_new_readers = self.waiting.iter().any(|reader| *reader != Reader::Lease);
        if has_new_readers && self.rounds.len() < OVERLAPPING_MAX { OVERLAP_US } else { ROUND_US }
    }

    /// Abandons the unconfirmed read index requests. Their readers wait for the next request instead.
    pub fn give_up(&mut self) {
        let waiting = std::mem::take(&mut self.waiting);
        self.waiting = self.rounds.drain(..).flat_map(|round| round.readers).chain(waiting).collect();
    }

    /// Drops the followers' requests after a change of leadership. They ask the new leader themselves.
    pub fn forget_peers(&mut self) {
        self.give_up();
        self.waiting.retain(|r| matches!(r, Reader::Local { .. }));
    }

    /// Records that the read index request `id` was confirmed with `index`. This also serves the readers of all earlier requests.
    /// An unknown id is ignored.
    pub fn confirm(&mut self, id: u64, index: u64) -> Option<Confirmed> {
        let at = self.rounds.iter().position(|round| round.id == id)?;
        let begun_us = self.rounds[at].begun_us;
        let mut peers = Vec::new();
        for reader in self.rounds.drain(..=at).flat_map(|round| round.readers) {
            match reader {
                Reader::Local { token, .. } => self.confirmed.entry(index).or_default().push(token),
                Reader::Peer { raft_id, round } => peers.push((raft_id, round)),
                Reader::Lease => {}
            }
        }
        Some(Confirmed { begun_us, peers })
    }

    /// Removes and returns the readers whose read index is at most `applied`.
    pub fn take_readable(&mut self, applied: u64) -> Vec<Token> {
        let later = self.confirmed.split_off(&(applied + 1));
        std::mem::replace(&mut self.confirmed, later).into_values().flatten().collect()
    }

    /// Removes and returns the local readers whose deadline passed before their round was confirmed.
    pub fn expire(&mut self, now_us: Micros) -> Vec<Token> {
        let mut expired = Vec::new();
        let mut keep = |reader: &Reader| match reader {
            Reader::Local { token, deadline_us } if *deadline_us <= now_us => {
                expired.push(*token);
                false
            }
            _ => true,
        };
        self.waiting.retain(&mut keep);
        for round in &mut self.rounds {
            round.readers.retain(&mut keep);
        }
        expired
    }
}

#[cfg(test)]
mod tests {
    use super::{Reader, Reads};

    fn local(token: u64) -> Reader {
        Reader::Local { token, deadline_us: 1_000_000 }
    }

    #[test]
    fn a_read_that_arrives_during_a_round_joins_the_next() {
        let mut reads = Reads::new(1);
        reads.wait(local(1));
        let first = reads.begin(0).expect("a round");
        reads.wait(local(2));
        assert_eq!(reads.begin(10), None, "a fast network confirms the round before the next one starts");
        assert!(reads.confirm(first, 5).is_some());
        assert_eq!(reads.take_readable(5), [1]);
        let second = reads.begin(20).expect("the next round");
        assert_ne!(first, second, "a round's number is never used twice");
        assert!(reads.confirm(first, 9).is_none(), "an old round confirms nothing");
        assert!(reads.confirm(second, 7).is_some());
        assert!(reads.take_readable(6).is_empty(), "not before the index is applied");
        assert_eq!(reads.take_readable(7), [2]);
    }

    /// Sends a read every millisecond for two seconds, and returns the longest time that one of them took.
    fn longest_read_us(round_trip_us: u64) -> u64 {
        let mut reads = Reads::new(1);
        let mut on_the_way = std::collections::VecDeque::new();
        let mut times_us = Vec::new();
        for now_us in (0..10_000_000).step_by(1_000) {
            if now_us < 2_000_000 {
                reads.wait(Reader::Local { token: now_us, deadline_us: u64::MAX });
            }
            if let Some(&(id, due_us)) = on_the_way.front()
                && due_us <= now_us
            {
                on_the_way.pop_front();
                reads.confirm(id, 5);
            }
            times_us.extend(reads.take_readable(5).into_iter().map(|began_us| now_us - began_us));
            on_the_way.extend(reads.begin(now_us).map(|id| (id, now_us + round_trip_us)));
        }
        assert_eq!(times_us.len(), 2_000, "every read is served");
        times_us.into_iter().max().expect("reads")
    }

    #[test]
    fn a_busy_read_takes_little_more_than_one_round_trip() {
        assert!(longest_read_us(80_000) <= 85_000);
        assert!(longest_read_us(300_000) <= 305_000);
        assert!(longest_read_us(3_000_000) <= 3_150_000);
    }

    #[test]
    fn a_lost_round_is_retried_with_a_new_id() {
        let mut reads = Reads::new(1);
        reads.wait(local(1));
        let first = reads.begin(0).expect("a round");
        let second = reads.begin(super::ROUND_US).expect("a new one");
        assert_ne!(first, second);
        assert_eq!(reads.expire(1_000_000), [1]);
        assert_eq!(reads.begin(2 * super::ROUND_US), None, "no reader is waiting");
    }

    #[test]
    fn a_late_confirmation_still_counts() {
        let mut reads = Reads::new(1);
        reads.wait(local(1));
        let first = reads.begin(0).expect("a round");
        reads.wait(local(2));
        let second = reads.begin(super::ROUND_US).expect("a new one");
        let confirmed = reads.confirm(first, 5).expect("the first round is still open");
        assert_eq!(confirmed.begun_us, 0);
        assert_eq!(reads.take_readable(5), [1], "the second reader arrived after that round started");
        assert!(reads.confirm(second, 6).is_some());
        assert_eq!(reads.take_readable(6), [2]);
    }

    #[test]
    fn unconfirmed_rounds_are_bounded_and_keep_their_readers() {
        let mut reads = Reads::new(1);
        reads.wait(local(1));
        let last = (0..200).filter_map(|round| reads.begin(round * super::ROUND_US)).last().expect("rounds");
        assert_eq!(reads.rounds.len(), super::ROUNDS_MAX);
        assert!(reads.confirm(last, 5).is_some());
        assert_eq!(reads.take_readable(5), [1]);
    }

    #[test]
    fn a_later_round_serves_the_readers_of_an_earlier_round() {
        let mut reads = Reads::new(1);
        reads.wait(local(1));
        let first = reads.begin(0).expect("a round");
        let second = reads.begin(super::ROUND_US).expect("a new one");
        assert!(reads.confirm(second, 7).is_some());
        assert_eq!(reads.take_readable(7), [1]);
        assert!(reads.confirm(first, 7).is_none(), "the first round was already confirmed by the second");
    }
}
