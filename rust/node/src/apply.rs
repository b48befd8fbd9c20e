//! [`ApplyDriver`] is the apply side of a node and owns the state machine.
//!
//! It turns a batch of committed entries into one set of changes for the store and one report for the Raft side. Each entry sees
//! the changes of the earlier entries in its batch.

use std::collections::BTreeMap;

use codec::command::Body;
use codec::frame::{DecodeError, Frame};
use codec::log::{ConfState, EntryKind, LogEntry};
use codec::row::{AgentStatus, MemberRole, MemberRow, MemberState, ReadError, StateRead};
use codec::{EntryPayload, FrameKind, Outcome};
use machine::{AgentState, Batch, LoadError, MACHINE_VERSION, Machine, ProposerLookup, RetentionCursor, Signal};
use thiserror::Error;

use crate::event::{AppliedBatch, AppliedReport, ApplyInput, CheckApplied, InstalledReport, Member};

/// Maximum number of expired timers proposed in one entry.
const DUE_MAX: usize = 2_000;

/// An error that prevents the node from applying further entries.
#[derive(Debug, Error)]
pub enum ApplyError {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Load(#[from] LoadError),
    /// The entry is corrupt or was written by a newer release. Stopping before it is applied loses no data.
    #[error(
        "this release cannot apply log entry {index}: {error}. If other nodes run a newer release, upgrade this \
         node. Otherwise its log is damaged and the node must be replaced"
    )]
    Entry { index: u64, error: DecodeError },
}

impl ApplyError {
    /// Returns true if the stored rows are corrupt. Rows written by a newer release, or unreadable because of an I/O error, may
    /// be intact.
    pub fn is_damage(&self) -> bool {
        match self {
            Self::Read(error) | Self::Load(LoadError::Read(error)) => error.is_damage(),
            Self::Load(LoadError::Newer { .. }) | Self::Entry { .. } => false,
            Self::Load(_) => true,
        }
    }
}

pub struct ApplyDriver {
    machine: Machine,
    proposer: u64,
    leader_term: Option<u64>,
    forgotten: RetentionCursor,
    /// For each joining member that still has to fetch blobs, keyed by Raft id: the name of one missing blob.
    missing_blobs: BTreeMap<u64, Vec<u8>>,
}

fn is_live(agent: &AgentState) -> bool {
    matches!(agent.status(), AgentStatus::Up | AgentStatus::Draining)
}

impl ApplyDriver {
    /// Rebuilds the state machine from stored rows.
    pub fn load(rows: &dyn StateRead, proposer: u64) -> Result<Self, ApplyError> {
        let (machine, forgotten) = (Machine::load(rows)?, RetentionCursor::default());
        let mut driver = Self { machine, proposer, leader_term: None, forgotten, missing_blobs: BTreeMap::new() };
        driver.find_missing_blobs();
        Ok(driver)
    }

    pub fn machine(&self) -> &Machine {
        &self.machine
    }

    /// Returns the current term if this node is the leader and has applied an entry of that term.
    pub fn leader_term(&self) -> Option<u64> {
        self.leader_term
    }

    /// Builds the full report that the Raft thread needs after the state machine is loaded. The report omits the outcomes of
    /// commands that this node proposed. The node resends those commands, and the state machine then returns their stored
    /// outcomes.
    pub fn loaded_report(&self) -> InstalledReport {
        let mut report = self.report();
        report.members = Some(self.members());
        report.configuration = Some(self.machine.configuration());
        report.agents =
            self.machine.agents().map(|(id, agent)| (id.to_string(), agent.row().agent_epoch, is_live(agent))).collect();
        let proposer_known = !matches!(self.machine.proposer_outcome(self.proposer, u64::MAX), ProposerLookup::Unknown);
        InstalledReport { report, proposer_known }
    }

    /// Applies one input. The caller must write `changes` in one batch before it sends any response.
    pub fn step(&mut self, rows: &dyn StateRead, input: ApplyInput) -> Result<AppliedBatch, ApplyError> {
        match input {
            ApplyInput::Entries { entries, configurations } => self.entries(rows, entries, configurations),
            ApplyInput::LookForDue { cluster_us, wall_us, doubted_us, forget } => {
                let mut report = self.report();
                report.looked = true;
                report.due = self.machine.due(cluster_us, wall_us, DUE_MAX);
                if forget > 0 {
                    let limits = &self.machine.retention_limits();
                    self.forgotten.set_time(cluster_us, wall_us.saturating_sub(doubted_us));
                    report.retention = self.machine.retention(rows, limits, forget, &mut self.forgotten)?;
                    report.is_retention_cut_short = self.forgotten.is_cut_short();
                }
                Ok(AppliedBatch { report, ..AppliedBatch::default() })
            }
            ApplyInput::Role { leader, term } => {
                self.leader_term = leader.then_some(term);
                self.forgotten = RetentionCursor::default();
                Ok(AppliedBatch { report: self.report(), ..AppliedBatch::default() })
            }
            ApplyInput::Proposer { proposer } => {
                self.proposer = proposer;
                Ok(AppliedBatch { report: self.report(), ..AppliedBatch::default() })
            }
        }
    }

    fn entries(
        &mut self,
        rows: &dyn StateRead,
        entries: Vec<LogEntry>,
        configurations: Vec<(u64, ConfState)>,
    ) -> Result<AppliedBatch, ApplyError> {
        let mut batch = Batch::default();
        let mut applied = AppliedBatch::default();
        let (mut resolved, mut hashes, mut log_bytes) = (Vec::new(), Vec::with_capacity(entries.len()), 0);
        let mut checks = Vec::new();
        let mut entries = entries.into_iter();
        for entry in entries.by_ref() {
            log_bytes += entry.data.len() as u64 + 64;
            let configuration = configurations.iter().find(|(index, _)| *index == entry.index).map(|(_, c)| c.clone());
            self.entry(&mut batch, rows, &entry, configuration, &mut resolved, &mut checks)?;
            hashes.push((entry.index, self.machine.hash()));
            // End the batch if it is full. Also end it if this entry requests a state verification, which must read the rows
            // before any later entry changes them.
            if batch.is_full() || checks.iter().any(|c: &CheckApplied| c.verify != 0 && c.at == entry.index) {
                break;
            }
        }
        let rest: Vec<LogEntry> = entries.collect();
        applied.rest = (!rest.is_empty()).then_some(ApplyInput::Entries { entries: rest, configurations });
        (applied.changes, applied.signals) = self.machine.end(batch);
        applied.report = self.report();
        applied.report.resolved = resolved;
        applied.report.hashes = hashes;
        applied.report.checks = checks;
        applied.report.log_bytes = log_bytes;
        self.report_signals(&applied.signals, &mut applied.report);
        Ok(applied)
    }

    fn entry(
        &mut self,
        batch: &mut Batch,
        rows: &dyn StateRead,
        entry: &LogEntry,
        configuration: Option<ConfState>,
        resolved: &mut Vec<(u64, Outcome)>,
        checks: &mut Vec<CheckApplied>,
    ) -> Result<(), ApplyError> {
        if entry.kind == EntryKind::ConfChange || entry.data.is_empty() {
            self.machine.apply_empty(batch, entry.index, entry.term, configuration);
            return Ok(());
        }
        let payload: EntryPayload = Frame::decode_message(FrameKind::EntryPayload, &entry.data)
            .map_err(|error| ApplyError::Entry { index: entry.index, error })?;
        if payload.commands.iter().any(|c| c.body.is_none()) {
            let error = DecodeError::Invalid("it contains a command that only a newer release supports");
            return Err(ApplyError::Entry { index: entry.index, error });
        }
        let newer = |c: &codec::Command| matches!(&c.body, Some(Body::RaiseVersion(r)) if r.machine_version > MACHINE_VERSION);
        if payload.commands.iter().any(newer) {
            let error = DecodeError::Invalid("it activates a state machine version that only a newer release supports");
            return Err(ApplyError::Entry { index: entry.index, error });
        }
        let outcomes = self.machine.apply_in(batch, rows, entry.index, entry.term, &payload)?;
        assert_eq!(outcomes.len(), payload.commands.len());
        for (command, outcome) in payload.commands.iter().zip(outcomes) {
            if let Some(Body::HashCheck(check)) = &command.body
                && command.term == entry.term
            {
                let alone = payload.commands.len() == 1;
                checks.push(CheckApplied { at: entry.index, index: check.index, verify: check.verify, alone });
            }
            if command.proposer == self.proposer && command.sequence > 0 {
                resolved.push((command.sequence, outcome));
            }
        }
        Ok(())
    }

    fn report_signals(&mut self, signals: &[Signal], report: &mut AppliedReport) {
        let (mut members_changed, mut blobs_changed) = (false, false);
        for signal in signals {
            match signal {
                Signal::AgentChanged { agent } => {
                    let (epoch, live) = self.machine.agent(agent).map_or((0, false), |a| (a.row().agent_epoch, is_live(a)));
                    report.agents.push((agent.to_string(), epoch, live));
                }
                Signal::ProposerOpened { proposer, .. } if *proposer == self.proposer => report.proposer_opened = true,
                Signal::Members => members_changed = true,
                Signal::Blob(_) => blobs_changed = true,
                Signal::HashMismatch { index, .. } => report.hash_mismatch = Some(*index),
                _ => {}
            }
        }
        if members_changed || blobs_changed {
            members_changed |= self.find_missing_blobs();
        }
        if members_changed {
            report.members = Some(self.members());
        }
    }

    /// Updates `missing_blobs`. Returns true if the set of members that lack blobs has changed.
    fn find_missing_blobs(&mut self) -> bool {
        let before = std::mem::take(&mut self.missing_blobs);
        let joins = |row: &&MemberRow| row.state() == MemberState::Joining && row.role() == MemberRole::Voter;
        for row in self.machine.members().map(|(_, row)| row).filter(joins) {
            let missing = self.machine.blob_missing_on(row, before.get(&row.raft_id).map_or(&[], Vec::as_slice));
            self.missing_blobs.extend(missing.map(|name| (row.raft_id, name.to_vec())));
        }
        !before.keys().eq(self.missing_blobs.keys())
    }

    fn members(&self) -> Vec<Member> {
        let members = self.machine.members();
        members
            .map(|(node_id, row)| Member {
                node_id: node_id.to_owned(),
                raft_id: row.raft_id,
                address: row.address.clone(),
                drain: row.drain(),
                role: row.role(),
                state: row.state(),
                replaces: row.replaces.clone(),
                fenced: row.fenced,
                lacks_blobs: self.missing_blobs.contains_key(&row.raft_id),
            })
            .collect()
    }

    fn report(&self) -> AppliedReport {
        let (next_due_cluster_us, next_due_wall_us) = self.machine.next_due();
        AppliedReport {
            index: self.machine.applied_index(),
            term: self.machine.applied_term(),
            revision: self.machine.revision(),
            cluster_us: self.machine.cluster_us(),
            is_held: self.machine.is_held(),
            hash: self.machine.hash(),
            next_due_cluster_us,
            next_due_wall_us,
            live_tasks: self.machine.live_tasks() as u64,
            backlog_bytes: self.machine.backlog_bytes(),
            machine_version: self.machine.meta().machine_version,
            ..AppliedReport::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use codec::row::{Cf, ReadError, StateRead};

    use super::ApplyDriver;

    /// A store whose reads always fail.
    struct Failing(ReadError);

    impl StateRead for Failing {
        fn get(&self, _: Cf, _: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
            Err(self.0.clone())
        }

        fn scan(&self, _: Cf, _: &[u8], _: &[u8], _: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), ReadError> {
            Err(self.0.clone())
        }
    }

    fn is_damage(error: ReadError) -> bool {
        ApplyDriver::load(&Failing(error), 1).err().expect("loading must fail").is_damage()
    }

    /// A node must fence itself and request a snapshot only if its data is corrupt, not after an I/O error.
    #[test]
    fn an_io_error_is_not_treated_as_damage() {
        let path = "IO error: While open a file for random read: /data/Corruption/state-1/000009.sst";
        for cause in ["Too many open files", "Cannot allocate memory", "Input/output error"] {
            assert!(!is_damage(ReadError::Unanswered(format!("{path}: {cause}"))), "{cause}");
        }
        assert!(is_damage(ReadError::Damaged("Corruption: block checksum mismatch in 000009.sst".into())));
        assert!(is_damage(ReadError::Damaged("a row of task cannot be decoded: truncated".into())));
    }
}
