//! A node opens a new proposer each time it starts. The proposer numbers the node's commands, so that a command is applied
//! only once even if it is sent again (invariants.md: command-applied-once).
//!
//! Each command has a sequence number. A proposer's low-water mark is the number below which the proposing node has received the
//! outcome of every command. The proposer keeps up to 4,096 outcomes above that mark. They are stored in one row per log entry,
//! and the row is deleted once all of its sequence numbers are below the mark.
//!
//! A closed (retired) proposer keeps a row without outcomes, so that a delayed duplicate of its opening command cannot revive the
//! proposer and its commands.
//!
//! Stored texts and names call a proposer a "session", and must stay as they are.

use std::collections::BTreeMap;

#[cfg(doc)]
use codec::row::ProposerOutcomes;
use codec::row::{self, Cf, ProposerRow, key, row_hash};
use codec::{Command, Outcome, Refusal};
use prost::encoding::{WireType, encode_key, encode_varint};

use crate::Signal;
use crate::core::batch::Batch;
use crate::core::hash::HashSum;
use crate::core::limits::{self, PROPOSER_OUTCOMES_MAX, PROPOSERS_MAX, RETIRED_PROPOSERS_MAX};

/// The result of looking up a sequence number in a proposer.
#[derive(Clone, Debug, PartialEq)]
pub enum ProposerLookup {
    /// The proposer was never opened or has been retired.
    Unknown,
    /// The outcome has been discarded, because the proposing node confirmed that it no longer needs it.
    Forgotten,
    Known(Outcome),
    /// The command has not been applied yet.
    NotYet,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Proposer {
    pub(crate) row: ProposerRow,
    pub(crate) hash: u128,
    /// The results of the commands that the proposing node has not yet acknowledged, by sequence number. They are encoded as
    /// rows, because they are small that way and are decoded only for a duplicate.
    pub(crate) outcomes: BTreeMap<u64, Box<[u8]>>,
    /// The results of a proposer's commands are stored in one row per log entry. This maps each row's highest sequence number and
    /// log index to the row's hash.
    pub(crate) entries: BTreeMap<(u64, u64), u128>,
}

/// Produces the same bytes as [`row::encode`] of a [`ProposerOutcomes`] with these sequences.
fn encoded_outcomes(sequences: &[u64], outcomes: &BTreeMap<u64, Box<[u8]>>) -> Vec<u8> {
    let mut out = Vec::with_capacity(16 + 48 * sequences.len());
    out.push(codec::frame::VERSION);
    prost::encoding::uint64::encode_packed(1, sequences, &mut out);
    for sequence in sequences {
        let without_version = &outcomes[sequence][1..];
        encode_key(2, WireType::LengthDelimited, &mut out);
        encode_varint(without_version.len() as u64, &mut out);
        out.extend_from_slice(without_version);
    }
    out
}

/// The result of checking a command for duplicates. Either it is new and must be applied, or it gets the given response without
/// being applied.
pub(crate) enum ProposerCheck {
    Apply,
    Answer(Outcome),
}

impl Proposer {
    pub(super) fn lookup(&self, sequence: u64) -> ProposerLookup {
        if self.row.retired {
            ProposerLookup::Unknown
        } else if sequence < self.row.resolved_below {
            ProposerLookup::Forgotten
        } else {
            let Some(known) = self.outcomes.get(&sequence) else { return ProposerLookup::NotYet };
            ProposerLookup::Known(row::decode(known).expect("an outcome was encoded by this crate, so it must decode"))
        }
    }
}

/// All proposers by id. Proposers are part of the state hash, so each method that changes one also takes that hash in order to
/// update it.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Proposers(BTreeMap<u64, Proposer>);

impl Proposers {
    pub(super) fn get(&self, id: u64) -> Option<&Proposer> {
        self.0.get(&id)
    }

    pub(crate) fn get_mut(&mut self, id: u64) -> Option<&mut Proposer> {
        self.0.get_mut(&id)
    }

    pub(crate) fn insert(&mut self, id: u64, proposer: Proposer) {
        self.0.insert(id, proposer);
    }

    /// Discards the command results that the proposing node has acknowledged. Then returns whether this command is new and has to
    /// be applied, or can be answered without applying it.
    pub(crate) fn check(&mut self, sum: &mut HashSum, batch: &mut Batch, command: &Command) -> ProposerCheck {
        let unknown = || {
            ProposerCheck::Answer(Outcome::refused(
                Refusal::ProposerUnknown,
                "",
                "the node's session is not open. Open a new session and propose the command again",
            ))
        };
        let Some(proposer) = self.0.get_mut(&command.proposer).filter(|s| !s.row.retired) else { return unknown() };
        if command.resolved_below > proposer.row.resolved_below {
            proposer.row.resolved_below = command.resolved_below;
            // Remove old outcomes one by one. There are few, and splitting the map would allocate for every command.
            while proposer.outcomes.first_key_value().is_some_and(|(sequence, _)| *sequence < command.resolved_below) {
                proposer.outcomes.pop_first();
            }
            batch.proposers.entry(command.proposer).or_default();
            while let Some((&(highest, index), &hash)) = proposer.entries.first_key_value() {
                if highest >= command.resolved_below {
                    break;
                }
                proposer.entries.pop_first();
                sum.remove(hash);
                batch.set(Cf::Proposer, key::proposer_outcomes(command.proposer, index), None);
            }
        }
        match proposer.lookup(command.sequence) {
            ProposerLookup::NotYet if command.sequence >= proposer.row.resolved_below.saturating_add(PROPOSER_OUTCOMES_MAX) => {
                let detail = format!("more than {PROPOSER_OUTCOMES_MAX} outcomes are unresolved");
                ProposerCheck::Answer(Outcome::refused(Refusal::LimitExceeded, "", detail))
            }
            ProposerLookup::NotYet => ProposerCheck::Apply,
            ProposerLookup::Known(_) if mutant::active("retry-applied-twice") => ProposerCheck::Apply,
            ProposerLookup::Known(outcome) => ProposerCheck::Answer(outcome),
            ProposerLookup::Forgotten => ProposerCheck::Answer(Outcome::refused(
                Refusal::Forgotten,
                "",
                "the command is a duplicate, and its outcome was already acknowledged and discarded. Ignore this response",
            )),
            ProposerLookup::Unknown => unknown(),
        }
    }

    pub(crate) fn save_outcome(&mut self, batch: &mut Batch, command: &Command, outcome: &Outcome) {
        let Some(proposer) = self.0.get_mut(&command.proposer) else { return };
        proposer.outcomes.insert(command.sequence, batch.encoder.encode(outcome).into());
        batch.proposers.entry(command.proposer).or_default().push(command.sequence);
    }

    /// Opens a proposer for a node and retires the node's earlier proposers.
    pub(crate) fn open(&mut self, sum: &mut HashSum, batch: &mut Batch, proposer: u64, node_id: &str, revision: u64) -> Outcome {
        if proposer == 0 || node_id.is_empty() || node_id.len() > limits::NAME_BYTES_MAX {
            return Outcome::refused(
                Refusal::Invalid,
                "/node_id",
                "a session must have a non-zero number and a node id of 1 to 255 bytes",
            );
        }
        if let Some(found) = self.0.get(&proposer) {
            if found.row.retired || found.row.node_id != node_id {
                return Outcome::refused(
                    Refusal::ProposerUnknown,
                    "",
                    "the session number is retired or belongs to another node. Open a session with a new number",
                );
            }
            batch.signals.push(Signal::ProposerOpened { proposer, node_id: node_id.to_owned() });
            return Outcome { replayed: true, ..Outcome::accepted(found.row.opened_revision) };
        }
        let of_node: Vec<(u64, u64)> =
            self.0.iter().filter(|(_, s)| s.row.node_id == node_id).map(|(id, s)| (s.row.opened_revision, *id)).collect();
        if of_node.is_empty() && self.0.values().filter(|s| !s.row.retired).count() >= PROPOSERS_MAX {
            return Outcome::refused(Refusal::LimitExceeded, "", format!("{PROPOSERS_MAX} sessions are open"));
        }
        self.retire(sum, batch, of_node);
        let row = ProposerRow { node_id: node_id.to_owned(), resolved_below: 1, opened_revision: revision, retired: false };
        self.0.insert(proposer, Proposer { row, ..Proposer::default() });
        batch.proposers.entry(proposer).or_default();
        batch.signals.push(Signal::ProposerOpened { proposer, node_id: node_id.to_owned() });
        Outcome::accepted(revision)
    }

    /// Closes the proposers of a node that has left the cluster, so that they do not count toward the limit on open proposers. Also
    /// deletes the oldest closed proposers of former members if there are too many.
    pub(crate) fn retire_node(&mut self, sum: &mut HashSum, batch: &mut Batch, node_id: &str, is_member: impl Fn(&str) -> bool) {
        let of_node = self.0.iter().filter(|(_, s)| s.row.node_id == node_id && !s.row.retired);
        let of_node = of_node.map(|(id, s)| (s.row.opened_revision, *id)).collect();
        self.retire(sum, batch, of_node);
        let gone = |s: &Proposer| s.row.retired && !is_member(&s.row.node_id);
        let mut gone: Vec<(u64, u64)> =
            self.0.iter().filter(|(_, s)| gone(s)).map(|(id, s)| (s.row.opened_revision, *id)).collect();
        gone.sort_unstable();
        let surplus = gone.len().saturating_sub(PROPOSERS_MAX);
        for (_, id) in gone.into_iter().take(surplus) {
            self.forget(sum, batch, id);
        }
    }

    fn forget(&mut self, sum: &mut HashSum, batch: &mut Batch, id: u64) {
        if let Some(proposer) = self.0.remove(&id) {
            sum.remove(proposer.hash);
            batch.proposers.remove(&id);
            batch.set(Cf::Proposer, key::proposer(id), None);
        }
    }

    fn retire(&mut self, sum: &mut HashSum, batch: &mut Batch, mut of_node: Vec<(u64, u64)>) {
        of_node.sort_unstable();
        let forget = (of_node.len() + 1).saturating_sub(RETIRED_PROPOSERS_MAX);
        for (at, (_, id)) in of_node.into_iter().enumerate() {
            let Some(proposer) = self.0.get_mut(&id) else { continue };
            for (&(_, index), &hash) in &proposer.entries {
                sum.remove(hash);
                batch.set(Cf::Proposer, key::proposer_outcomes(id, index), None);
            }
            proposer.entries.clear();
            proposer.outcomes.clear();
            proposer.row.retired = true;
            // Discard any outcomes that the current entry was going to store for this proposer.
            batch.proposers.insert(id, Vec::new());
            if at < forget {
                self.forget(sum, batch, id);
            }
        }
    }

    /// Writes each proposer row that the current log entry changed, once.
    pub(crate) fn store(&mut self, sum: &mut HashSum, batch: &mut Batch, index: u64) {
        for (id, mut sequences) in std::mem::take(&mut batch.proposers) {
            let Some(proposer) = self.0.get_mut(&id) else { continue };
            let (row_key, value) = (key::proposer(id), row::encode(&proposer.row));
            let hash = row_hash(Cf::Proposer, &row_key, &value);
            if hash != proposer.hash {
                sum.remove(proposer.hash);
                sum.add(hash);
                proposer.hash = hash;
                batch.set(Cf::Proposer, row_key, Some(value));
            }
            // A later command in the same log entry may already have acknowledged some of these results. Those need not be
            // stored.
            sequences.retain(|sequence| proposer.outcomes.contains_key(sequence));
            let Some(highest) = sequences.iter().max().copied() else { continue };
            let (row_key, value) = (key::proposer_outcomes(id, index), encoded_outcomes(&sequences, &proposer.outcomes));
            let hash = row_hash(Cf::Proposer, &row_key, &value);
            sum.add(hash);
            proposer.entries.insert((highest, index), hash);
            batch.set(Cf::Proposer, row_key, Some(value));
        }
    }
}

#[cfg(test)]
mod tests {
    use codec::row::ProposerOutcomes;

    use super::*;

    #[test]
    fn outcomes_are_encoded_as_their_row() {
        let outcome = |revision| Outcome { task_ids: vec![vec![1; 16]], ..Outcome::accepted(revision) };
        let outcomes = BTreeMap::from([(7, outcome(1)), (300, Outcome::default()), (8, outcome(u64::MAX))]);
        let encoded = outcomes.iter().map(|(sequence, outcome)| (*sequence, row::encode(outcome).into())).collect();
        let sequences = vec![300, 7, 8];
        let all = sequences.iter().map(|sequence| Outcome::clone(&outcomes[sequence])).collect();
        let row = ProposerOutcomes { sequences: sequences.clone(), outcomes: all };
        assert_eq!(encoded_outcomes(&sequences, &encoded), row::encode(&row));
    }
}
