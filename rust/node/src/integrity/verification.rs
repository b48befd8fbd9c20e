//! On-demand verification: every member recomputes its hash from all rows as of one entry, and compares it with its incrementally
//! maintained hash and with the other members' hashes.
//!
//! The leader proposes a `HashCheck` with a verification id. Each member reads its rows as of that entry in the background and
//! sends the result to all members.

use std::collections::{BTreeMap, VecDeque};

use codec::integrity::VerifyResult;

use crate::event::{Micros, Token};
use crate::integrity::hashes::{Count, Hash, count};

/// Number of verification rounds whose results are kept.
const ROUNDS_MAX: usize = 4;
/// Maximum number of state verification requests that can be queued at the leader. It also limits the callers waiting for a
/// verification at one node.
pub const WAITING_MAX: usize = 16;
/// A verification request is resent to the leader if the log entry that starts the verification has not been applied within this
/// time.
pub const ASK_AGAIN_US: Micros = 500_000;

/// A local caller that is waiting for a verification round.
#[derive(Debug)]
pub struct Asker {
    pub token: Token,
    pub verify: u64,
    pub deadline_us: Micros,
    pub asked_us: Option<Micros>,
}

/// One verification of the whole cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VerifyRound {
    pub verify: u64,
    /// The log index at which every member reads its rows, or 0 until this node has applied the entry that starts the
    /// verification.
    pub index: u64,
    /// Each member's result, keyed by Raft id.
    pub results: BTreeMap<u64, VerifyResult>,
}

impl VerifyRound {
    /// Records that this node applied the entry that starts this verification, at `index`. If that entry was proposed twice, the
    /// later index counts, so that only results from the same index are compared.
    pub fn applied(&mut self, index: u64) {
        self.index = self.index.max(index);
        let index = self.index;
        self.results.retain(|_, result| result.index >= index);
    }

    pub fn heard(&mut self, raft_id: u64, result: VerifyResult) {
        let newest = self.results.values().map(|r| r.index).max().unwrap_or(0).max(self.index);
        if result.index >= newest {
            self.results.retain(|_, r| r.index >= result.index);
            self.results.insert(raft_id, result);
        }
    }

    /// Returns the hash that each voter computed from its rows.
    fn votes(&self, voters: &[u64]) -> Vec<(u64, Hash)> {
        let computed = |id: &u64| self.results.get(id).and_then(|r| Hash::try_from(r.computed.as_slice()).ok());
        voters.iter().filter_map(|id| computed(id).map(|hash| (*id, hash))).collect()
    }

    pub fn count(&self, voters: &[u64]) -> Count {
        count(&self.votes(voters), voters.len())
    }

    /// Returns the voters that computed this hash.
    pub fn agreeing(&self, voters: &[u64], hash: Hash) -> Vec<u64> {
        self.votes(voters).into_iter().filter(|(_, h)| *h == hash).map(|(id, _)| id).collect()
    }

    /// Returns true if a member's rows were readable and match both its own stored hash and the majority's hash.
    pub fn is_sound(&self, raft_id: u64, voters: &[u64]) -> bool {
        let Some(result) = self.results.get(&raft_id) else { return false };
        let kept = result.error.is_empty() && result.kept == result.computed;
        kept && matches!(self.count(voters), Count::Majority(hash) if hash.as_slice() == result.computed.as_slice())
    }

    /// Returns true if all given members have sent their result.
    pub fn is_complete(&self, members: &[u64]) -> bool {
        self.index != 0 && members.iter().all(|id| self.results.contains_key(id))
    }

    /// Returns true if all given members have sent their result and every result passes [`Self::is_sound`].
    pub fn agrees(&self, members: &[u64], voters: &[u64]) -> bool {
        self.is_complete(members) && self.results.keys().all(|id| self.is_sound(*id, voters))
    }
}

/// The recent verification rounds, the waiting callers, and the requests queued at the leader.
#[derive(Debug, Default)]
pub struct Verifies {
    pub rounds: VecDeque<VerifyRound>,
    pub askers: Vec<Asker>,
    /// Verification ids that the leader still has to propose.
    pub requested: Vec<u64>,
    /// The last verification id that the leader proposed, and when.
    pub proposed: Option<(u64, Micros)>,
    asked: u64,
}

impl Verifies {
    /// Returns a non-zero id for a new verification. It includes this process's random `incarnation` number, so that it differs
    /// from the ids chosen by other nodes.
    pub fn number(&mut self, incarnation: u64) -> u64 {
        self.asked += 1;
        (incarnation.rotate_left(23) ^ self.asked).max(1)
    }

    pub fn round(&mut self, verify: u64) -> &mut VerifyRound {
        let at = match self.rounds.iter().position(|r| r.verify == verify) {
            Some(at) => at,
            None => {
                self.rounds.push_back(VerifyRound { verify, ..VerifyRound::default() });
                if self.rounds.len() > ROUNDS_MAX {
                    self.rounds.pop_front();
                }
                self.rounds.len() - 1
            }
        };
        &mut self.rounds[at]
    }

    /// Returns the newest verification whose starting log entry this node has applied.
    pub fn newest(&self) -> Option<&VerifyRound> {
        self.rounds.iter().filter(|r| r.index != 0).max_by_key(|r| r.index)
    }

    pub fn request(&mut self, verify: u64) {
        let proposed = self.proposed.is_some_and(|(number, _)| number == verify);
        let known =
            proposed || self.requested.contains(&verify) || self.rounds.iter().any(|r| r.verify == verify && r.index != 0);
        if !known && self.requested.len() < WAITING_MAX {
            self.requested.push(verify);
        }
    }
}

#[cfg(test)]
mod tests {
    use codec::integrity::VerifyResult;

    use super::{Count, VerifyRound};

    fn result(index: u64, hash: u8) -> VerifyResult {
        VerifyResult { verify: 1, index, kept: vec![hash; 16], computed: vec![hash; 16], ..VerifyResult::default() }
    }

    /// If a verification is proposed twice, members read their rows at two different indexes. Hashes from different indexes are
    /// expected to differ and must not be compared.
    #[test]
    fn only_results_from_the_same_index_are_compared() {
        let mut round = VerifyRound { verify: 1, ..VerifyRound::default() };
        round.applied(10);
        round.heard(1, result(10, 1));
        round.heard(2, result(12, 2));
        round.heard(3, result(10, 1));
        assert_eq!(round.count(&[1, 2, 3]), Count::Open, "two of the three results are from an older index");
        round.applied(12);
        round.heard(1, result(12, 2));
        assert_eq!(round.count(&[1, 2, 3]), Count::Majority([2; 16]));
        assert!(round.is_sound(1, &[1, 2, 3]) && !round.is_complete(&[1, 2, 3]));
    }
}
