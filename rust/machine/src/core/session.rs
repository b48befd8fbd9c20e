//! Sessions: each command of a node applies once, however often it is sent (invariants.md: command-applied-once).
//!
//! A session keeps a low-water mark below which everything is resolved at the proposer, and the
//! outcomes of at most 4,096 sequences from there on. They are stored as one row per entry, which
//! goes when all its sequences are below the mark. Retired sessions leave a row without outcomes,
//! so that a late duplicate of their opening cannot bring them (and their commands) back.

use std::collections::BTreeMap;
use std::sync::Arc;

#[cfg(doc)]
use codec::row::SessionOutcomes;
use codec::row::{self, Cf, SessionRow, key, row_hash};
use codec::{Command, Outcome, Refusal};

use crate::Signal;
use crate::core::batch::Batch;
use crate::core::hash::HashSum;
use crate::core::limits::{self, RETIRED_SESSIONS_MAX, SESSION_OUTCOMES_MAX, SESSIONS_MAX};

/// What a session knows of one sequence.
#[derive(Clone, Debug, PartialEq)]
pub enum SessionLookup {
    /// The session was never opened, or is retired.
    Unknown,
    /// Resolved long ago: the proposer said that it needs no answer.
    Forgotten,
    Known(Outcome),
    /// Not applied yet.
    NotYet,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Session {
    pub(super) row: SessionRow,
    pub(super) hash: u128,
    /// Outcomes from the low-water mark on.
    pub(super) outcomes: BTreeMap<u64, Arc<Outcome>>,
    /// Stored rows of outcomes: (highest sequence, entry index) → the row's hash.
    pub(super) entries: BTreeMap<(u64, u64), u128>,
}

/// [`row::encode`] of the [`SessionOutcomes`] with these sequences, whose outcomes need not be copied for it.
fn encoded_outcomes(sequences: &[u64], outcomes: &BTreeMap<u64, Arc<Outcome>>) -> Vec<u8> {
    let mut out = vec![codec::frame::VERSION];
    prost::encoding::uint64::encode_packed(1, sequences, &mut out);
    sequences.iter().for_each(|sequence| prost::encoding::message::encode(2, &*outcomes[sequence], &mut out));
    out
}

/// How to go on with a command of a session.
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
            self.outcomes.get(&sequence).map_or(SessionLookup::NotYet, |known| SessionLookup::Known(Outcome::clone(known)))
        }
    }
}

/// All sessions by number. Their rows are part of the state hash, which each change gets.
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

    /// The open session of a node.
    pub(super) fn of_node(&self, node_id: &str) -> Option<u64> {
        self.0.iter().find(|(_, s)| !s.row.retired && s.row.node_id == node_id).map(|(id, _)| *id)
    }

    /// Raises the low-water mark, and says whether the command still has to be applied.
    pub(super) fn check(&mut self, sum: &mut HashSum, batch: &mut Batch, command: &Command) -> SessionCheck {
        let unknown = || SessionCheck::Answer(Outcome::refused(Refusal::SessionUnknown, "", "the session is not open"));
        let Some(session) = self.0.get_mut(&command.session).filter(|s| !s.row.retired) else { return unknown() };
        if command.resolved_below > session.row.resolved_below {
            session.row.resolved_below = command.resolved_below;
            // One by one: there are few, and splitting the map would allocate a new one for each command.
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
            SessionLookup::Forgotten => SessionCheck::Answer(Outcome::refused(Refusal::Forgotten, "", "resolved long ago")),
            SessionLookup::Unknown => unknown(),
        }
    }

    pub(super) fn save_outcome(&mut self, batch: &mut Batch, command: &Command, outcome: &Arc<Outcome>) {
        let Some(session) = self.0.get_mut(&command.session) else { return };
        session.outcomes.insert(command.sequence, Arc::clone(outcome));
        batch.sessions.entry(command.session).or_default().push(command.sequence);
    }

    /// Opens `command.session` for a node and retires the node's older ones.
    pub(super) fn open(&mut self, sum: &mut HashSum, batch: &mut Batch, session: u64, node_id: &str, revision: u64) -> Outcome {
        if session == 0 || node_id.is_empty() || node_id.len() > limits::NAME_BYTES_MAX {
            return Outcome::refused(Refusal::Invalid, "/node_id", "a session has a number and a node");
        }
        if let Some(found) = self.0.get(&session) {
            if found.row.retired || found.row.node_id != node_id {
                return Outcome::refused(
                    Refusal::SessionUnknown,
                    "",
                    "the session is retired, or another node's: draw a new number",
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

    /// A node has left: its sessions are retired, so that names that come and go use up no bound. Of
    /// nodes that are no members, the newest retired sessions are remembered.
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
            // What this entry would have stored for it is void.
            batch.sessions.insert(id, Vec::new());
            if at < forget {
                self.forget(sum, batch, id);
            }
        }
    }

    /// Writes the session rows that the entry changed, once each.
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
            // Outcomes that a later command of the same entry resolved need no row.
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
        let outcomes = [(7, outcome(1)), (300, Outcome::default()), (8, outcome(u64::MAX))];
        let outcomes: BTreeMap<u64, Arc<Outcome>> = outcomes.map(|(sequence, outcome)| (sequence, outcome.into())).into();
        let sequences = vec![300, 7, 8];
        let all = sequences.iter().map(|sequence| Outcome::clone(&outcomes[sequence])).collect();
        let row = SessionOutcomes { sequences: sequences.clone(), outcomes: all };
        assert_eq!(encoded_outcomes(&sequences, &outcomes), row::encode(&row));
    }
}
