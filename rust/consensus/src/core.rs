//! [`Consensus`] is one member of a Raft group, written as a state machine that takes inputs and produces a `Round` of work.
//!
//! This file handles the inputs and builds the rounds. The read-only accessors are in `view`.

mod view;

use std::collections::VecDeque;

use codec::log::{ConfState, HardState, LogEntry};
use protobuf::Message as _;
use raft::eraftpb::{ConfChangeV2, EntryType, Message, MessageType, Snapshot, SnapshotMetadata};
use raft::{GetEntriesContext, RawNode, SnapshotStatus};

use crate::coalesce::coalesce;
use crate::config::ConsensusConfig;
use crate::convert::{from_raft_configuration, from_raft_entry, from_raft_hard_state, to_raft_configuration, to_raft_entry};
use crate::error::ConsensusError;
use crate::message::{encode, is_about_elections};
use crate::round::{Outgoing, Round, SnapshotMeta};
use crate::tail::{EntryReads, Tail};
use crate::timeout::ElectionTimeout;

pub use view::{PeerProgress, Role};

/// The data that a member needs at startup: its durable log and the Raft configuration of its applied state.
pub struct Start {
    pub raft_id: u64,
    pub hard_state: HardState,
    pub configuration: ConfState,
    /// Index and term of the position just before the first log entry.
    pub base: (u64, u64),
    /// All entries in the saved log, starting at the index after `base`.
    pub entries: Vec<LogEntry>,
    pub applied_index: u64,
}

/// A follower stops answering heartbeats once a sync has taken this many election timeouts. Each response makes the leader send
/// more entries, which would pile up in memory.
const STALLED_SYNC_TIMEOUTS: usize = 10;

struct Unpersisted {
    number: u64,
    must_sync: bool,
    /// Whether this batch of Raft output changes the member's term or vote.
    elects: bool,
    /// The value of `Consensus::ticks` when the write was requested.
    tick: usize,
    messages: Vec<Outgoing>,
}

pub struct Consensus {
    pub(crate) raw: RawNode<Tail>,
    raft_id: u64,
    tail_bytes_max: usize,
    message_bytes_max: u64,
    unpersisted: VecDeque<Unpersisted>,
    /// Commit index of the latest hard state that was passed to the caller for saving.
    saved_commit: u64,
    /// Term and vote of the latest hard state that was passed to the caller for saving.
    saved_vote: (u64, u64),
    /// Messages whose disk sync has finished. The next call to `ready` returns them for sending.
    released: Vec<Outgoing>,
    fetches: Vec<(u64, GetEntriesContext)>,
    next_fetch: u64,
    configuration: ConfState,
    timeout: ElectionTimeout,
    ticks: usize,
    /// Whether this member is excluded from elections. See [`Consensus::set_fenced`].
    fenced: bool,
}

impl Consensus {
    /// Restores a Raft member from its saved log.
    ///
    /// After a power loss, the saved commit index can be lower than the applied index. In that case the commit index is raised to
    /// the applied index.
    pub fn new(config: &ConsensusConfig, start: Start) -> Result<Self, ConsensusError> {
        config.validate()?;
        let mut hard_state = start.hard_state;
        let (saved_commit, saved_vote) = (hard_state.commit, (hard_state.term, hard_state.vote));
        hard_state.commit = hard_state.commit.max(start.applied_index).max(start.base.0);
        let entries = start.entries.into_iter().map(to_raft_entry).collect();
        let tail = Tail::new(hard_state, start.configuration.clone(), start.base, entries);
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let raft_config = config.raft(start.raft_id, start.applied_index);
        let raw = RawNode::new(&raft_config, tail, &logger).map_err(|e| ConsensusError::Raft(e.to_string()))?;
        let mut consensus = Self {
            timeout: ElectionTimeout::new(config, start.raft_id),
            raw,
            raft_id: start.raft_id,
            tail_bytes_max: config.tail_bytes_max,
            message_bytes_max: config.message_bytes_max,
            unpersisted: VecDeque::new(),
            saved_commit,
            saved_vote,
            released: Vec::new(),
            fetches: Vec::new(),
            next_fetch: 1,
            configuration: start.configuration,
            fenced: false,
            ticks: 0,
        };
        consensus.timeout.keep(&mut consensus.raw.raft);
        Ok(consensus)
    }

    // ---- Inputs ----

    pub fn tick(&mut self) {
        self.ticks += 1;
        // A fenced member must not start elections. Skipping the tick keeps its election timeout from expiring.
        if !self.fenced && !self.awaits_snapshot() && self.timeout.counts_tick(self.ticks, self.raw.raft.state) {
            self.raw.tick();
        }
        self.timeout.keep(&mut self.raw.raft);
    }

    /// Processes a message from a peer. Messages from unknown peers are dropped, as Raft requires.
    pub fn step(&mut self, message: &[u8]) -> Result<(), ConsensusError> {
        let message = Message::parse_from_bytes(message).map_err(|e| ConsensusError::Malformed(e.to_string()))?;
        if message.to != self.raft_id || (self.fenced && is_about_elections(&message)) {
            return Ok(());
        }
        if message.get_msg_type() == MessageType::MsgTimeoutNow && self.awaits_snapshot() {
            return Ok(());
        }
        if message.get_msg_type() == MessageType::MsgAppend {
            let indexes = message.entries.iter().map(|e| e.index);
            let follow = indexes.eq((message.index + 1..).take(message.entries.len()));
            if !follow && !mutant::active("append-joined-blindly") {
                return Err(ConsensusError::Malformed(format!(
                    "the log entries in an append request do not directly follow index {}",
                    message.index
                )));
            }
        }
        // The commit index in a heartbeat never exceeds the last entry that this member acknowledged. If the local log ends
        // before that index, acknowledged entries have been lost. raft-rs would panic in that case, so return an error instead.
        let last_index = self.last_index();
        if message.get_msg_type() == MessageType::MsgHeartbeat && message.term >= self.term() && message.commit > last_index {
            return Err(ConsensusError::LostEntries { term: message.term, acknowledged: message.commit, last_index });
        }
        let is_empty_append =
            message.get_msg_type() == MessageType::MsgAppend && message.entries.is_empty() && message.log_term == message.term;
        let commit_before = self.commit_index();
        let stepped = self.raw.step(message);
        if is_empty_append && self.commit_index() > commit_before {
            // The append only announced a commit. It follows an entry that this leader sent and this member has acknowledged, so
            // the response would wake both nodes for nothing. If that acknowledgement was lost, the leader repeats the append
            // after a heartbeat. The repeat commits nothing new, and so it gets a response.
            self.raw.raft.msgs.pop_if(|response| response.get_msg_type() == MessageType::MsgAppendResponse && !response.reject);
        }
        self.timeout.keep(&mut self.raw.raft);
        match stepped {
            Ok(()) | Err(raft::Error::StepPeerNotFound | raft::Error::ProposalDropped) => Ok(()),
            Err(error) => Err(ConsensusError::Raft(error.to_string())),
        }
    }

    /// Appends a normal entry to the log. Only the leader can do this.
    pub fn propose(&mut self, data: Vec<u8>) -> Result<(), ConsensusError> {
        if self.role() != Role::Leader {
            return Err(ConsensusError::NotLeader);
        }
        self.raw.propose(Vec::new(), data).map_err(|e| ConsensusError::ProposalDropped(e.to_string()))
    }

    /// Starts a linearizable read, in which a quorum confirms that this member is still the leader (Raft's ReadIndex). `round`
    /// identifies the read and must never have been used before.
    ///
    /// Returns false if this member is not the leader, or has not yet committed an entry in its term.
    pub fn read_index(&mut self, round: u64) -> bool {
        let may_read = self.raw.raft.commit_to_current_term() || mutant::active("read-before-first-commit");
        if self.role() != Role::Leader || !may_read {
            return false;
        }
        self.raw.read_index(round.to_be_bytes().to_vec());
        true
    }

    pub fn transfer_leader(&mut self, to: u64) {
        self.raw.transfer_leader(to);
    }

    /// Becomes a follower in the current term, with no known leader.
    pub fn step_down(&mut self) {
        let term = self.raw.raft.term;
        self.raw.raft.become_follower(term, 0);
    }

    /// Fences or unfences this member. Fencing excludes it from elections.
    ///
    /// A fenced member still stores and acknowledges entries and installs snapshots, but it never votes or starts an election. If
    /// it does not know the cluster's membership yet, it takes the membership from the next snapshot.
    pub fn set_fenced(&mut self, fenced: bool) {
        self.fenced = fenced;
    }

    /// Asks the leader for a snapshot that covers the whole local log, so that installing it discards no acknowledged entry.
    ///
    /// Returns false if a snapshot cannot be requested now or has already been requested.
    pub fn request_snapshot(&mut self) -> bool {
        self.raw.request_snapshot().is_ok()
    }

    pub fn campaign(&mut self) -> Result<(), ConsensusError> {
        let campaigned = self.raw.campaign().map_err(|e| ConsensusError::Raft(e.to_string()));
        self.timeout.keep(&mut self.raw.raft);
        campaigned
    }

    /// Returns whether the log was reset to a snapshot whose state has not been loaded yet.
    ///
    /// The member must not campaign during that time, because raft-rs would look for entries that no longer exist and panic.
    fn awaits_snapshot(&self) -> bool {
        self.raw.raft.raft_log.applied < self.raw.store().base().0
    }

    /// Records that the writes of every `Round` up to and including `number` have been synced to disk.
    pub fn persisted(&mut self, number: u64) {
        let mut last = 0;
        while let Some(front) = self.unpersisted.front() {
            if front.number > number && front.must_sync {
                break;
            }
            let Some(done) = self.unpersisted.pop_front() else { break };
            last = done.number;
            self.released.extend(done.messages);
        }
        if last > 0 {
            self.raw.on_persist_ready(last);
        }
    }

    /// Records that the state machine has applied all entries up to `index`.
    pub fn applied(&mut self, index: u64) {
        if index > self.raw.raft.raft_log.applied {
            self.raw.advance_apply_to(index);
        }
        self.raw.mut_store().evict(index, self.tail_bytes_max);
    }

    /// Makes Raft read the entries below `index` from disk when it needs them. They must have been applied.
    pub fn unload_below(&mut self, index: u64) {
        self.raw.mut_store().evict(index, 0);
    }

    /// Returns the ranges of entries that Raft needs from disk, as `(fetch, low, high, bytes_max)`. Pass the entries to
    /// `fetched`.
    pub fn wanted_entries(&mut self) -> Vec<(u64, u64, u64, u64)> {
        let wanted = self.raw.store().take_wanted();
        let mut out = Vec::with_capacity(wanted.len());
        for want in wanted {
            let fetch = self.next_fetch;
            self.next_fetch += 1;
            self.fetches.push((fetch, want.context));
            out.push((fetch, want.low, want.high, want.bytes_max));
        }
        out
    }

    /// Returns the hit and miss counts of the in-memory cache of recent entries.
    pub fn entry_reads(&self) -> EntryReads {
        self.raw.store().reads()
    }

    pub fn fetched(&mut self, fetch: u64, entries: Vec<LogEntry>) {
        let Some(at) = self.fetches.iter().position(|(f, _)| *f == fetch) else { return };
        let (_, context) = self.fetches.swap_remove(at);
        self.raw.store().put_fetched(entries.into_iter().map(to_raft_entry).collect());
        self.raw.on_entries_fetched(context);
        self.raw.store().drop_fetched();
    }

    /// Returns whether a peer needs a newer snapshot than the last one passed to `offer_snapshot`. If so, create a snapshot and
    /// pass it to that method.
    pub fn snapshot_wanted(&self) -> bool {
        self.raw.store().take_snapshot_wanted()
    }

    pub fn offer_snapshot(&mut self, meta: &SnapshotMeta) {
        let mut metadata = SnapshotMetadata { index: meta.index, term: meta.term, ..Default::default() };
        metadata.set_conf_state(to_raft_configuration(&meta.configuration));
        let mut snapshot = Snapshot::default();
        snapshot.set_metadata(metadata);
        self.raw.mut_store().offer_snapshot(snapshot);
    }

    /// Stops Raft from sending the snapshot at `index` to peers. Call this when the snapshot's files have been deleted.
    pub fn withdraw_snapshot(&mut self, index: u64) {
        self.raw.mut_store().withdraw_snapshot(index);
    }

    /// Reports the outcome of a snapshot transfer to `peer`.
    pub fn report_snapshot(&mut self, peer: u64, installed: bool) {
        self.raw.report_snapshot(peer, if installed { SnapshotStatus::Finish } else { SnapshotStatus::Failure });
    }

    pub fn report_unreachable(&mut self, peer: u64) {
        self.raw.report_unreachable(peer);
    }

    /// Records that the entries up to and including `index` were removed from the log.
    pub fn truncate_prefix(&mut self, index: u64) {
        self.raw.mut_store().truncate_prefix(index);
    }

    // ---- Output ----

    /// Returns the next batch of work for the caller (entries to save, messages to send and entries to apply), or `None` if there
    /// is nothing to do.
    pub fn ready(&mut self) -> Option<Round> {
        if !self.raw.has_ready() {
            if self.released.is_empty() {
                return None;
            }
            return Some(Round { messages: std::mem::take(&mut self.released), ..Round::default() });
        }
        let mut ready = self.raw.ready();
        let number = ready.number();
        let mut round = Round { role_changed: ready.ss().is_some(), ..Round::default() };
        round.messages = std::mem::take(&mut self.released);
        // A leader can normally send messages before its disk write finishes, because it saved its term and vote before it asked
        // for votes. The only voter of a cluster becomes leader without asking, so its new term may not be saved yet. Its
        // messages must wait for that write. Otherwise, after a power loss, it could become leader a second time in the same
        // term.
        let vote = ready.hs().map_or(self.saved_vote, |state| (state.term, state.vote));
        let elects = vote != self.saved_vote;
        self.saved_vote = vote;
        let mut held: Vec<Outgoing> = Vec::new();
        let waits = elects || self.unpersisted.iter().any(|round| round.elects);
        let messages = coalesce(ready.take_messages(), self.message_bytes_max);
        (if waits { &mut held } else { &mut round.messages }).extend(messages.into_iter().map(encode));
        for state in ready.take_read_states() {
            if let Ok(context) = <[u8; 8]>::try_from(state.request_ctx.as_slice()) {
                round.readable.push((u64::from_be_bytes(context), state.index));
            }
        }
        if !ready.snapshot().is_empty() {
            let metadata = ready.snapshot().get_metadata();
            let configuration = from_raft_configuration(metadata.get_conf_state());
            let meta = SnapshotMeta { index: metadata.index, term: metadata.term, configuration: configuration.clone() };
            self.raw.mut_store().install(meta.index, meta.term, configuration.clone());
            if !mutant::active("conf-from-snapshot-late") {
                self.configuration = configuration;
            }
            round.snapshot = Some(meta);
            // A snapshot changes where the log starts. Always save the hard state (term, vote and commit index) in the same
            // write, even if the hard state is unchanged.
            round.hard_state = Some(from_raft_hard_state(&self.raw.raft.hard_state()));
        }
        let must_sync = ready.must_sync();
        let entries = ready.take_entries();
        if !entries.is_empty() {
            self.raw.mut_store().append(entries.clone());
        }
        round.entries = entries.into_iter().map(from_raft_entry).collect();
        round.hard_state = ready.hs().map(from_raft_hard_state).or(round.hard_state);
        if must_sync {
            // A change of only the commit index is not written to disk, so include the latest commit index in this write.
            // Otherwise the saved commit index could fall far behind, and a restarted node could use an outdated list of cluster
            // members.
            let now = self.raw.raft.hard_state();
            if round.hard_state.is_none() && now.commit > self.saved_commit {
                round.hard_state = Some(from_raft_hard_state(&now));
            }
            self.saved_commit = round.hard_state.as_ref().map_or(self.saved_commit, |saved| saved.commit);
        }
        // A heartbeat's response acknowledges no entry, so it needs only a synced term (invariants.md: slow-disks-keep-a-leader).
        let answers_heartbeats = !waits && self.is_sync_slow() && !mutant::active("heartbeat-waits-for-sync");
        for message in ready.take_persisted_messages() {
            if answers_heartbeats && message.get_msg_type() == MessageType::MsgHeartbeatResponse {
                round.messages.push(encode(message));
            } else {
                held.push(encode(message));
            }
        }
        let committed = ready.take_committed_entries();
        self.raw.advance_append_async(ready);
        self.take_committed(committed, &mut round);
        self.unpersisted.push_back(Unpersisted { number, must_sync, elects, tick: self.ticks, messages: held });
        if must_sync {
            round.persist = number;
            if mutant::active("ack-before-fsync") {
                self.persisted(number);
                round.messages.append(&mut self.released);
            }
        } else if self.unpersisted.front().is_some_and(|u| !u.must_sync) {
            // Only the commit index can have changed, which needs no disk sync. No earlier write is pending either, so the
            // messages can be sent immediately.
            self.persisted(number);
            round.messages.append(&mut self.released);
        }
        Some(round)
    }

    /// Returns whether the oldest pending sync has lasted for a heartbeat interval, but does not count as stalled yet.
    fn is_sync_slow(&self) -> bool {
        let raft = &self.raw.raft;
        let slow_ticks = raft.heartbeat_timeout()..STALLED_SYNC_TIMEOUTS * raft.election_timeout();
        self.sync_wait_ticks().is_some_and(|ticks| slow_ticks.contains(&ticks))
    }

    fn take_committed(&mut self, committed: Vec<raft::eraftpb::Entry>, round: &mut Round) {
        for entry in committed {
            // We only ever propose `ConfChangeV2` entries, so the older `ConfChange` type needs no handling.
            if entry.entry_type == EntryType::EntryConfChangeV2
                && !self.configuration.voters.is_empty()
                && let Ok(change) = ConfChangeV2::parse_from_bytes(&entry.data)
                && let Ok(configuration) = self.raw.apply_conf_change(&change)
            {
                self.configuration = from_raft_configuration(&configuration);
                round.configurations.push((entry.index, self.configuration.clone()));
                self.step_down_if_removed();
            }
            round.committed.push(from_raft_entry(entry));
        }
    }
}
