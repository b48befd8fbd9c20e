//! Applies log entries to the machine, one at a time.
//!
//! Every command takes the next revision, even if it is rejected or is a duplicate, so a revision permanently identifies one
//! command. Commands that only the leader may propose carry a term instead of a proposer.

use codec::command::{Body, HashCheck};
use codec::log::ConfState;
use codec::row::{self, Cf, Change, ReadError, StateRead};
use codec::{Command, EntryPayload, Message, Outcome, Refusal};

use crate::Signal;
use crate::core::apply_context::{ApplyContext, Stop};
use crate::core::batch::{Applied, Batch};
use crate::core::limits::RECENT_HASHES_MAX;
use crate::core::machine::Machine;
use crate::core::proposer::ProposerCheck;
use crate::core::view::View;
use crate::dispatch::execute::execute;

/// Number of signals that completing a task causes. Reserving room for them saves copying the signals of a large entry.
const USUAL_SIGNALS: usize = 4;

impl Machine {
    /// Applies a single log entry outside a batch.
    ///
    /// # Errors
    /// Fails in the same cases as [`Machine::apply_in`].
    pub fn apply(&mut self, rows: &dyn StateRead, index: u64, term: u64, payload: &EntryPayload) -> Result<Applied, ReadError> {
        let mut batch = Batch::default();
        let outcomes = self.apply_in(&mut batch, rows, index, term, payload)?;
        let (changes, signals) = self.end(batch);
        Ok(Applied { outcomes, changes, signals })
    }

    /// Applies a log entry as part of a batch, and returns one outcome for each command. `rows` must be the store as it was
    /// before the batch.
    ///
    /// # Errors
    /// Fails if a row cannot be read. The machine is then unusable, and the node must stop.
    pub fn apply_in(
        &mut self,
        batch: &mut Batch,
        rows: &dyn StateRead,
        index: u64,
        term: u64,
        payload: &EntryPayload,
    ) -> Result<Vec<Outcome>, ReadError> {
        self.meta.cluster_us = self.meta.cluster_us.max(payload.cluster_us);
        // A task that ends at wall time 0 is stored with time 1, so index groups for time 1 may exist before the clock reaches it.
        let is_time_new = payload.wall_us > self.meta.wall_us.max(1);
        self.meta.wall_us = self.meta.wall_us.max(payload.wall_us);
        let is_corrected = self.meta.wall_us - payload.wall_us > crate::CLOCK_JUMP_US;
        self.corrected_wall_us =
            (is_corrected && self.meta.machine_version >= crate::core::version::CONSTRAINTS_VERSION).then_some(payload.wall_us);
        self.meta.applied_term = term;
        batch.entry_effort = 0;
        batch.signals.reserve(USUAL_SIGNALS * payload.commands.len());
        let mut outcomes = Vec::with_capacity(payload.commands.len());
        for command in &payload.commands {
            self.meta.revision += 1;
            outcomes.push(self.apply_command(batch, rows, term, payload.seed, command)?);
        }
        self.end_entry(batch, rows, is_time_new)?;
        self.proposers.store(&mut self.hash, batch, index);
        self.applied(index, term);
        Ok(outcomes)
    }

    /// Applies a log entry that has no commands, which is either a no-op or a Raft configuration change.
    pub fn apply_empty(&mut self, batch: &mut Batch, index: u64, term: u64, configuration: Option<ConfState>) {
        if configuration.is_some() {
            self.meta.configuration = configuration;
            batch.signals.push(Signal::ConfigurationChanged);
        }
        self.applied(index, term);
    }

    /// Finishes a batch and returns its changes and signals. The changes include the meta row, are sorted by column family and
    /// key, and must be written atomically.
    pub fn end(&self, mut batch: Batch) -> (Vec<Change>, Vec<Signal>) {
        batch.set(Cf::Meta, Vec::new(), Some(row::encode(&self.meta)));
        batch.into_changes()
    }

    pub(super) fn applied(&mut self, index: u64, term: u64) {
        self.meta.applied_index = index;
        self.meta.applied_term = term;
        self.meta.hash.clear();
        self.meta.hash.extend_from_slice(&self.hash.to_bytes());
        if self.recent_hashes.len() == RECENT_HASHES_MAX {
            self.recent_hashes.pop_front();
        }
        self.recent_hashes.push_back((index, self.hash.to_bytes()));
    }

    fn apply_command(
        &mut self,
        batch: &mut Batch,
        rows: &dyn StateRead,
        term: u64,
        seed: u64,
        command: &Command,
    ) -> Result<Outcome, ReadError> {
        let outcome = match &command.body {
            None => Outcome::refused(
                Refusal::Invalid,
                "",
                "the command has no body or its kind is unknown to this release. Check that all nodes run the same release",
            ),
            Some(Body::OpenProposer(open)) => {
                self.proposers.open(&mut self.hash, batch, command.proposer, &open.node_id, self.meta.revision)
            }
            Some(body) if body.leader_only() => {
                if command.term == term {
                    if let Body::HashCheck(check) = body {
                        self.compare_hash(batch, check);
                    }
                    self.run(batch, rows, seed, command, body)?
                } else {
                    let detail = format!(
                        "the leader changed before the command was applied (proposed in term {}, applied in term {term}). \
                         Retry the request",
                        command.term
                    );
                    Outcome::refused(Refusal::StaleTerm, "", detail)
                }
            }
            Some(body) => match self.proposers.check(&mut self.hash, batch, command) {
                ProposerCheck::Answer(outcome) => outcome,
                ProposerCheck::Apply => {
                    let outcome = self.run(batch, rows, seed, command, body)?;
                    let outcome = self.with_revision(outcome);
                    self.proposers.save_outcome(batch, command, &outcome);
                    return Ok(outcome);
                }
            },
        };
        Ok(self.with_revision(outcome))
    }

    /// Fills in the command's revision, unless the outcome already has a revision.
    fn with_revision(&self, mut outcome: Outcome) -> Outcome {
        if outcome.revision == 0 {
            outcome.revision = self.meta.revision;
        }
        outcome
    }

    /// Executes a command, and commits its changes unless it is rejected.
    fn run(
        &mut self,
        batch: &mut Batch,
        rows: &dyn StateRead,
        seed: u64,
        command: &Command,
        body: &Body,
    ) -> Result<Outcome, ReadError> {
        if matches!(body, Body::Retention(_)) {
            // Retention must see the events of the entry's earlier commands, or it could skip them and leave them behind.
            self.write_events(batch);
        }
        let buffers = std::mem::take(&mut batch.spare);
        let mut context = ApplyContext::new(self, View::new(rows, &batch.pending), buffers, seed);
        context.effort.earlier = batch.entry_effort;
        let outcome = match execute(&mut context, command, body) {
            Ok(outcome) => outcome,
            Err(stop) => {
                drop(context);
                return self.stopped(batch, command, stop);
            }
        };
        match context.finish() {
            Ok(_) if failpoint::skip!("machine::machine::invariant") => {
                let reason = "the failpoint machine::machine::invariant".to_owned();
                Ok(self.quarantine(batch, command, reason))
            }
            Ok(effects) => {
                self.commit(batch, effects);
                Ok(outcome)
            }
            Err(stop) => self.stopped(batch, command, stop),
        }
    }

    fn stopped(&self, batch: &mut Batch, command: &Command, stop: Stop) -> Result<Outcome, ReadError> {
        match stop {
            Stop::Refused(outcome) => Ok(*outcome),
            Stop::Read(error) => Err(error),
            Stop::Invariant(reason) => Ok(self.quarantine(batch, command, reason)),
        }
    }

    /// Rejects a command that would break an invariant, and emits its encoded bytes so that they can be saved for analysis.
    fn quarantine(&self, batch: &mut Batch, command: &Command, reason: String) -> Outcome {
        let outcome = Outcome::refused(Refusal::InternalInvariant, "", reason.clone());
        batch.signals.push(Signal::Quarantine { revision: self.meta.revision, reason, command: command.encode_to_vec() });
        outcome
    }

    fn compare_hash(&self, batch: &mut Batch, check: &HashCheck) {
        let Ok(leader) = <[u8; 16]>::try_from(check.hash.as_slice()) else { return };
        let found = self.recent_hashes.binary_search_by_key(&check.index, |(index, _)| *index);
        if let Some((index, own)) = found.ok().map(|at| self.recent_hashes[at])
            && own != leader
        {
            batch.signals.push(Signal::HashMismatch { index, own, leader });
        }
    }
}
