//! Maintains an observer's state by applying entries and installing snapshots.

use codec::log::{EntryKind, HardState, LogBase, LogEntry};
use codec::row::{MemberRole, MemberState};

use super::{ObserverDriver, position_of};
use crate::compaction::snapshots::Incoming;
use crate::effect::Effect;
use crate::event::{AppliedReport, ApplyInput, InstalledReport, Token};

impl ObserverDriver {
    /// Forwards entries from the parent to the children immediately, and queues them for the apply side.
    pub(super) fn take_entries(&mut self, entries: Vec<LogEntry>) {
        if entries.is_empty() {
            return;
        }
        self.tail.committed(&entries);
        let mut configurations = Vec::new();
        for entry in entries.iter().filter(|e| e.kind == EntryKind::ConfChange) {
            if let Some(after) = consensus::configuration_after(&self.configuration, &entry.data) {
                self.configuration = after.clone();
                configurations.push((entry.index, after));
            }
        }
        self.effects.push(Effect::Apply(ApplyInput::Entries { entries, configurations }));
    }

    pub(super) fn loaded(&mut self, loaded: InstalledReport) {
        let report = loaded.report;
        self.position = position_of(&report);
        self.proposers.set_open(loaded.proposer_known);
        self.leases.reset_agents(&report.agents);
        self.peers.forget_hashes();
        self.peers.remember_hashes([(report.index, report.hash)]);
        self.applied(AppliedReport { agents: Vec::new(), ..report });
    }

    pub(super) fn applied(&mut self, report: AppliedReport) {
        self.position = position_of(&report);
        self.revision = report.revision;
        self.live_tasks = report.live_tasks;
        self.backlog_bytes = report.backlog_bytes;
        self.machine_version = report.machine_version;
        if report.log_bytes > 0 {
            self.compaction.applied(report.log_bytes, self.now_us);
        }
        self.clock.observe(report.cluster_us, self.now_us);
        self.peers.remember_hashes(report.hashes);
        if let Some(index) = report.hash_mismatch {
            self.differs(index);
        }
        if let Some(members) = report.members {
            self.peers.set_members(members);
            self.check_membership();
        }
        if report.proposer_opened {
            self.proposers.set_open(true);
        }
        self.leases.agents_changed(&report.agents, self.now_us, self.config.lease_ms * 1_000);
        for (sequence, outcome) in report.resolved {
            if let Some(ended) = self.proposers.resolve(sequence, outcome) {
                self.complete(ended);
            }
        }
        self.complete_reads();
        self.compare();
    }

    /// Compares this node's state hash with the last hash that the parent sent.
    pub(super) fn compare(&mut self) {
        let index = self.position.index;
        if !self.follow.compare(index, |at| self.peers.hash_at(at)) {
            self.differs(index);
        }
    }

    fn differs(&mut self, index: u64) {
        self.alerts.insert(format!(
            "this observer's state differs from its parent's at or before index {index}. It will be replaced with a \
             snapshot automatically"
        ));
        self.follow.diverged(self.now_us);
    }

    pub(super) fn is_member(&self) -> bool {
        self.peers
            .members()
            .iter()
            .any(|m| m.raft_id == self.identity.raft_id && m.role == MemberRole::Observer && m.state == MemberState::Active)
    }

    /// Stops the observer if it was a member and has been removed, so that it does not keep serving requests.
    fn check_membership(&mut self) {
        if self.is_member() {
            self.was_member = true;
        } else if std::mem::take(&mut self.was_member) {
            let reason = format!(
                "{} was removed from the cluster. To rejoin as an observer, start it with an empty data directory",
                self.config.node_id
            );
            self.effects.push(Effect::Removed { reason });
        }
    }

    // ---- snapshots -----------------------------------------------------------------------------

    pub(super) fn take_snapshot(&mut self, token: Token) {
        if self.position.index == 0 {
            let detail = "this observer has not received a copy of the state yet. Retry when it has joined the cluster".into();
            self.effects.push(Effect::CompleteTask { token, done: false, detail });
            return;
        }
        self.snapshot_tokens.push(token);
        if self.compaction.start_snapshot() {
            self.effects.push(Effect::MakeSnapshot);
        }
    }

    pub(super) fn snapshot_made(&mut self, index: u64, term: u64) {
        self.compaction.snapshot_made(index);
        self.tail.snapshot_made(index, term);
        for token in std::mem::take(&mut self.snapshot_tokens) {
            self.effects.push(Effect::CompleteTask { token, done: true, detail: format!("index {index}") });
        }
    }

    pub(super) fn snapshot_failed(&mut self, reason: &str) {
        self.compaction.snapshot_failed();
        for token in std::mem::take(&mut self.snapshot_tokens) {
            self.effects.push(Effect::CompleteTask { token, done: false, detail: reason.to_owned() });
        }
    }

    /// Handles a received snapshot. It is installed if it is newer than the state, or if the state is known to be wrong.
    pub(super) fn snapshot_received(&mut self, from: u64, transfer: u64, state_dir: String, raft_message: &[u8]) {
        let position = consensus::snapshot_position(raft_message);
        let wanted = |index| self.installing.is_none() && (index > self.position.index || self.follow.needs_snapshot());
        let Some((index, term)) = position.filter(|(index, _)| wanted(*index)) else {
            let index = position.map_or(0, |(index, _)| index);
            let reason = format!("the observer is already past log index {index} or is installing another snapshot");
            self.effects.push(Effect::DropSnapshot { state_dir });
            self.effects.push(Effect::AnswerSnapshot { to: from, transfer, index, installed: false, reason });
            return;
        };
        self.installing = Some(Incoming { from, transfer, index, state_dir: state_dir.clone() });
        let base = LogBase { index, term, chain: 0, state_dir };
        let hard_state = HardState { term, vote: 0, commit: index };
        self.effects.push(Effect::InstallSnapshot { number: 0, base, hard_state });
    }

    pub(super) fn snapshot_installed(&mut self, installed: InstalledReport) {
        let index = installed.report.index;
        if let Some(configuration) = &installed.report.configuration {
            self.configuration = configuration.clone();
        }
        self.compaction.installed(index);
        self.tail.forget_window();
        self.loaded(installed);
        self.follow.installed(self.position, self.now_us);
        if let Some(Incoming { from, transfer, .. }) = self.installing.take() {
            self.effects.push(Effect::AnswerSnapshot { to: from, transfer, index, installed: true, reason: String::new() });
        }
        self.proposers.resend_all();
    }
}
