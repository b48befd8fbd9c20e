//! Sessions ensure that each command from a node is applied once, however often it is sent
//! (invariants.md: command-applied-once).
//!
//! Each command has a sequence number. A session's low-water mark is the number below which the proposing node has received the
//! outcome of every command. The session keeps up to 4,096 outcomes above that mark. They are stored in one row per log entry,
//! and the row is deleted once all of its sequence numbers are below the mark.
//!
//! A closed (retired) session keeps a row without outcomes, so that a delayed duplicate of its opening command cannot revive the
//! session and its commands.

use std::collections::BTreeMap;

#[cfg(doc)]
use codec::row::SessionOutcomes;
use codec::row::{self, Cf, SessionRow, key, row_hash};
use codec::{Command, Outcome, Refusal};
use prost::encoding::{WireType, encode_key, encode_varint};

use crate::Signal;
use crate::core::batch::Batch;
use crate::core::hash::HashSum;
use crate::core::limits::{self, RETIRED_SESSIONS_MAX, SESSION_OUTCOMES_MAX, SESSIONS_MAX};

/// The result of looking up a sequence number in a session.
#[derive(Clone, Debug, PartialEq)]
pub enum SessionLookup {
    /// The session was never opened or has been retired.
    Unknown,
    /// The outcome has been discarded, because the proposing node confirmed that it no longer needs it.
    Forgotten,
    Known(Outcome),
    /// The command has not been applied yet.
    NotYet,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Session {
    pub(super) row: SessionRow,
    pub(super) hash: u128,
    /// The results of the commands that the proposing node has not yet acknowledged, by sequence number. They are encoded as
    /// rows, because they are small that way and are decoded only for a duplicate.
    pub(super) outcomes: BTreeMap<u64, Box<[u8]>>,
    /// The results of a session's commands are stored in one row per log entry. This maps each row's highest sequence number and
    /// log index to the row's hash.
    pub(super) entries: BTreeMap<(u64, u64), u128>,
}

/// Produces the same bytes as [`row::encode`] of a [`SessionOutcomes`] with these sequences.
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
pub(super) enum SessionCheck {
    Apply,
    Answer(Outcome),
}

impl Session {
    pub(super) fn lookup(&self, sequence: u64) -> SessionLookup {
        if self.row.retired {
            SessionLookup::Unknown
        } else if sequence < self.row.resolved_below {
            SessionLookup::Forgotten
        } else {
            let Some(known) = self.outcomes.get(&sequence) else { return SessionLookup::NotYet };
            SessionLookup::Known(row::decode(known).expect("an outcome was encoded by this crate, so it must decode"))
        }
    }
}

/// All sessions by id. Sessions are part of the state hash, so each method that changes one also takes that hash in order to
/// update it.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Sessions(BTreeMap<u64, Session>);

impl Sessions {
    pub(super) fn get(&self, id: u64) -> Option<&Session> {
        self.0.get(&id)
    }

    pub(super) fn get_mut(&mut self, id: u64) -> Option<&mut Session> {
        self.0.get_mut(&id)
    }

    pub(super) fn insert(&mut self, id: u64, session: Session) {
        self.0.insert(id, session);
    }

    /// Returns the number of the node's open session, if it has one.
    pub(super) fn of_node(&self, node_id: &str) -> Option<u64> {
        self.0.iter().find(|(_, s)| !s.row.retired && s.row.node_id == node_id).map(|(id, _)| *id)
    }

    /// Discards the command results that the proposing node has acknowledged. Then returns whether this command is new and has to
    /// be applied, or can be answered without applying it.
    pub(super) fn check(&mut self, sum: &mut HashSum, batch: &mut Batch, command: &Command) -> SessionCheck {
        let unknown = || {
            SessionCheck::Answer(Outcome::refused(
                Refusal::SessionUnknown,
                "",
                "the node's session is not open. Open a new session and propose the command again",
            ))
        };
        let Some(session) = self.0.get_mut(&command.session).filter(|s| !s.row.retired) else { return unknown() };
        if command.resolved_below > session.row.resolved_below {
            session.row.resolved_below = command.resolved_below;
            // Remove old outcomes one by one. There are few, and splitting the map would allocate for every command.
            while session.outcomes.first_key_value().is_some_and(|(sequence, _)| *sequence < command.resolved_below) {
                session.outcomes.pop_first();
            }
            batch.sessions.entry(command.session).or_default();
            while let Some((&(highest, index), &hash)) = session.entries.first_key_value() {
                if highest >= command.resolved_below {
                    break;
                }
                session.entries.pop_first();
                sum.remove(hash);
                batch.set(Cf::Session, key::session_outcomes(command.session, index), None);
            }
        }
        match session.lookup(command.sequence) {
            SessionLookup::NotYet if command.sequence >= session.row.resolved_below.saturating_add(SESSION_OUTCOMES_MAX) => {
                let detail = format!("more than {SESSION_OUTCOMES_MAX} outcomes are unresolved");
                SessionCheck::Answer(Outcome::refused(Refusal::LimitExceeded, "", detail))
            }
            SessionLookup::NotYet => SessionCheck::Apply,
            SessionLookup::Known(_) if mutant::active("retry-applied-twice") => SessionCheck::Apply,
            SessionLookup::Known(outcome) => SessionCheck::Answer(outcome),
            SessionLookup::Forgotten => SessionCheck::Answer(Outcome::refused(
                Refusal::Forgotten,
                "",
                "the command is a duplicate, and its outcome was already acknowledged and discarded. Ignore this response",
            )),
            SessionLookup::Unknown => unknown(),
        }
    }

    pub(super) fn save_outcome(&mut self, batch: &mut Batch, command: &Command, outcome: &Outcome) {
        let Some(session) = self.0.get_mut(&command.session) else { return };
        session.outcomes.insert(command.sequence, batch.encoder.encode(outcome).into());
        batch.sessions.entry(command.session).or_default().push(command.sequence);
    }

    /// Opens a session for a node and retires the node's earlier sessions.
    pub(super) fn open(&mut self, sum: &mut HashSum, batch: &mut Batch, session: u64, node_id: &str, revision: u64) -> Outcome {
        if session == 0 || node_id.is_empty() || node_id.len() > limits::NAME_BYTES_MAX {
            return Outcome::refused(
                Refusal::Invalid,
                "/node_id",
                "a session must have a non-zero number and a node id of 1 to 255 bytes",
            );
        }
        if let Some(found) = self.0.get(&session) {
            if found.row.retired || found.row.node_id != node_id {
                return Outcome::refused(
                    Refusal::SessionUnknown,
                    "",
                    "the session number is retired or belongs to another node. Open a session with a new number",
                );
            }
            batch.signals.push(Signal::SessionOpened { session, node_id: node_id.to_owned() });
            return Outcome { replayed: true, ..Outcome::accepted(found.row.opened_revision) };
        }
        let of_node: Vec<(u64, u64)> =
            self.0.iter().filter(|(_, s)| s.row.node_id == node_id).map(|(id, s)| (s.row.opened_revision, *id)).collect();
        if of_node.is_empty() && self.0.values().filter(|s| !s.row.retired).count() >= SESSIONS_MAX {
            return Outcome::refused(Refusal::LimitExceeded, "", format!("{SESSIONS_MAX} sessions are open"));
        }
        self.retire(sum, batch, of_node);
        let row = SessionRow { node_id: node_id.to_owned(), resolved_below: 1, opened_revision: revision, retired: false };
        self.0.insert(session, Session { row, ..Session::default() });
        batch.sessions.entry(session).or_default();
        batch.signals.push(Signal::SessionOpened { session, node_id: node_id.to_owned() });
        Outcome::accepted(revision)
    }

    /// Closes the sessions of a node that has left the cluster, so that they do not count toward the limit on open sessions. Also
    /// deletes the oldest closed sessions of former members if there are too many.
    pub(super) fn retire_node(&mut self, sum: &mut HashSum, batch: &mut Batch, node_id: &str, is_member: impl Fn(&str) -> bool) {
        let of_node = self.0.iter().filter(|(_, s)| s.row.node_id == node_id && !s.row.retired);
        let of_node = of_node.map(|(id, s)| (s.row.opened_revision, *id)).collect();
        self.retire(sum, batch, of_node);
        let gone = |s: &Session| s.row.retired && !is_member(&s.row.node_id);
        let mut gone: Vec<(u64, u64)> =
            self.0.iter().filter(|(_, s)| gone(s)).map(|(id, s)| (s.row.opened_revision, *id)).collect();
        gone.sort_unstable();
        let surplus = gone.len().saturating_sub(SESSIONS_MAX);
        for (_, id) in gone.into_iter().take(surplus) {
            self.forget(sum, batch, id);
        }
    }

    fn forget(&mut self, sum: &mut HashSum, batch: &mut Batch, id: u64) {
        if let Some(session) = self.0.remove(&id) {
            sum.remove(session.hash);
            batch.sessions.remove(&id);
            batch.set(Cf::Session, key::session(id), None);
        }
    }

    fn retire(&mut self, sum: &mut HashSum, batch: &mut Batch, mut of_node: Vec<(u64, u64)>) {
        of_node.sort_unstable();
        let forget = (of_node.len() + 1).saturating_sub(RETIRED_SESSIONS_MAX);
        for (at, (_, id)) in of_node.into_iter().enumerate() {
            let Some(session) = self.0.get_mut(&id) else { continue };
            for (&(_, index), &hash) in &session.entries {
                sum.remove(hash);
                batch.set(Cf::Session, key::session_outcomes(id, index), None);
            }
            session.entries.clear();
            session.outcomes.clear();
            session.row.retired = true;
            // Discard any outcomes that the current entry was going to store for this session.
            batch.sessions.insert(id, Vec::new());
            if at < forget {
                self.forget(sum, batch, id);
            }
        }
    }

    /// Writes each session row that the current log entry changed, once.
    pub(super) fn store(&mut self, sum: &mut HashSum, batch: &mut Batch, index: u64) {
        for (id, mut sequences) in std::mem::take(&mut batch.sessions) {
            let Some(session) = self.0.get_mut(&id) else { continue };
            let (row_key, value) = (key::session(id), row::encode(&session.row));
            let hash = row_hash(Cf::Session, &row_key, &value);
            if hash != session.hash {
                sum.remove(session.hash);
                sum.add(hash);
                session.hash = hash;
                batch.set(Cf::Session, row_key, Some(value));
            }
            // A later command in the same log entry may already have acknowledged some of these results. Those need not be
            // stored.
            sequences.retain(|sequence| session.outcomes.contains_key(sequence));
            let Some(highest) = sequences.iter().max().copied() else { continue };
            let (row_key, value) = (key::session_outcomes(id, index), encoded_outcomes(&sequences, &session.outcomes));
            let hash = row_hash(Cf::Session, &row_key, &value);
            sum.add(hash);
            session.entries.insert((highest, index), hash);
            batch.set(Cf::Session, row_key, Some(value));
        }
    }
}

#[cfg(test)]
mod tests {
    use codec::row::SessionOutcomes;

    use super::*;

    #[test]
    fn outcomes_are_encoded_as_their_row() {
        let outcome = |revision| Outcome { task_ids: vec![vec![1; 16]], ..Outcome::accepted(revision) };
        let outcomes = BTreeMap::from([(7, outcome(1)), (300, Outcome::default()), (8, outcome(u64::MAX))]);
        let encoded = outcomes.iter().map(|(sequence, outcome)| (*sequence, row::encode(outcome).into())).collect();
        let sequences = vec![300, 7, 8];
        let all = sequences.iter().map(|sequence| Outcome::clone(&outcomes[sequence])).collect();
        let row = SessionOutcomes { sequences: sequences.clone(), outcomes: all };
        assert_eq!(encoded_outcomes(&sequences, &encoded), row::encode(&row));
    }
}
