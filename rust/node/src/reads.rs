//! Linearizable reads: one read index round for many readers (invariants.md: fresh-read-index).
//!
//! Waiters gather while a round is young and join the next one, so a read never uses a round that
//! began before it. A round that is not answered soon may be lost, or its answer far away: another
//! begins, and whichever is confirmed first serves all who waited when it began. Followers ask the
//! leader; the leader merges its own and the others' reads.

use std::collections::{BTreeMap, VecDeque};

use crate::event::{Micros, Token};

/// A round that heard nothing for this long is followed by another.
const ROUND_US: Micros = 150_000;
/// Rounds that may still be confirmed: those of ten seconds, when all readers have long given up.
const ROUNDS_MAX: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reader {
    /// A caller of this node.
    Local { token: Token, deadline_us: Micros },
    /// A follower's round.
    Peer { raft_id: u64, round: u64 },
    /// The leader itself, to know that a quorum still follows it.
    Lease,
}

#[derive(Debug)]
struct Round {
    id: u64,
    begun_us: Micros,
    /// Who waits since this round, and was in none before it.
    readers: Vec<Reader>,
}

#[derive(Debug)]
pub struct Reads {
    next_round: u64,
    waiting: Vec<Reader>,
    /// Under way, oldest first.
    rounds: VecDeque<Round>,
    /// Confirmed local readers, by the index that must be applied first.
    confirmed: BTreeMap<u64, Vec<Token>>,
}

/// A round that a quorum has confirmed.
#[derive(Debug, PartialEq, Eq)]
pub struct Confirmed {
    pub begun_us: Micros,
    /// Followers to answer: (raft id, their round).
    pub peers: Vec<(u64, u64)>,
}

impl Reads {
    /// `incarnation` keeps rounds of different processes apart.
    pub fn new(incarnation: u64) -> Self {
        Self { next_round: incarnation << 32 | 1, waiting: Vec::new(), rounds: VecDeque::new(), confirmed: BTreeMap::new() }
    }

    pub fn wait(&mut self, reader: Reader) {
        if reader != Reader::Lease || !self.waiting.contains(&Reader::Lease) {
            self.waiting.push(reader);
        }
    }

    /// Whether a reader waits for this round or the next.
    pub fn any_waits(&self) -> bool {
        !self.waiting.is_empty() || !self.rounds.is_empty()
    }

    /// Begins a round with all readers that wait, if none is young; returns its number.
    pub fn begin(&mut self, now_us: Micros) -> Option<u64> {
        if self.rounds.back().is_some_and(|latest| now_us < latest.begun_us + ROUND_US) {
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

    /// The rounds under way will not be answered: their readers wait for the next one.
    pub fn give_up(&mut self) {
        let waiting = std::mem::take(&mut self.waiting);
        self.waiting = self.rounds.drain(..).flat_map(|round| round.readers).chain(waiting).collect();
    }

    /// Leadership moved: followers that asked this node ask the new leader themselves.
    pub fn forget_peers(&mut self) {
        self.give_up();
        self.waiting.retain(|r| matches!(r, Reader::Local { .. }));
    }

    /// Round `id` is safe to read at `index`, and so for all who waited when it began. A number that is not under way is
    /// ignored.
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

    /// Readers that the state applied up to `applied` can answer.
    pub fn take_readable(&mut self, applied: u64) -> Vec<Token> {
        let later = self.confirmed.split_off(&(applied + 1));
        std::mem::replace(&mut self.confirmed, later).into_values().flatten().collect()
    }

    /// Local readers whose deadline passed before their round was confirmed.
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
    fn a_read_that_comes_during_a_round_joins_the_next() {
        let mut reads = Reads::new(1);
        reads.wait(local(1));
        let first = reads.begin(0).expect("a round");
        reads.wait(local(2));
        assert_eq!(reads.begin(10), None, "one round at a time");
        assert!(reads.confirm(first, 5).is_some());
        assert_eq!(reads.take_readable(5), [1]);
        let second = reads.begin(20).expect("the next round");
        assert_ne!(first, second, "a round's number is never used twice");
        assert!(reads.confirm(first, 9).is_none(), "an old round confirms nothing");
        assert!(reads.confirm(second, 7).is_some());
        assert!(reads.take_readable(6).is_empty(), "not before the index is applied");
        assert_eq!(reads.take_readable(7), [2]);
    }

    #[test]
    fn a_lost_round_is_begun_again_under_a_new_number() {
        let mut reads = Reads::new(1);
        reads.wait(local(1));
        let first = reads.begin(0).expect("a round");
        let second = reads.begin(super::ROUND_US).expect("a new one");
        assert_ne!(first, second);
        assert_eq!(reads.expire(1_000_000), [1]);
        assert_eq!(reads.begin(2 * super::ROUND_US), None, "nobody waits any more");
    }

    #[test]
    fn answers_that_take_longer_than_a_round_still_count() {
        let mut reads = Reads::new(1);
        reads.wait(local(1));
        let first = reads.begin(0).expect("a round");
        reads.wait(local(2));
        let second = reads.begin(super::ROUND_US).expect("a new one");
        let confirmed = reads.confirm(first, 5).expect("it is still under way");
        assert_eq!(confirmed.begun_us, 0);
        assert_eq!(reads.take_readable(5), [1], "the second came after that round began");
        assert!(reads.confirm(second, 6).is_some());
        assert_eq!(reads.take_readable(6), [2]);
    }

    #[test]
    fn rounds_without_an_answer_are_bounded_and_keep_their_readers() {
        let mut reads = Reads::new(1);
        reads.wait(local(1));
        let last = (0..200).filter_map(|round| reads.begin(round * super::ROUND_US)).last().expect("rounds");
        assert_eq!(reads.rounds.len(), super::ROUNDS_MAX);
        assert!(reads.confirm(last, 5).is_some());
        assert_eq!(reads.take_readable(5), [1]);
    }

    #[test]
    fn a_later_round_serves_who_waited_for_an_earlier_one() {
        let mut reads = Reads::new(1);
        reads.wait(local(1));
        let first = reads.begin(0).expect("a round");
        let second = reads.begin(super::ROUND_US).expect("a new one");
        assert!(reads.confirm(second, 7).is_some());
        assert_eq!(reads.take_readable(7), [1]);
        assert!(reads.confirm(first, 7).is_none(), "nobody is left in it");
    }
}
