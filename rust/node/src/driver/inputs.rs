//! Handles the driver's inputs: events, peer messages, time, and reports of applied entries.
//!
//! Each input is passed to the responsible part of the driver. The resulting effects accumulate until the next [`Driver::ready`].

use codec::log::ConfState;
use codec::peer::{Beat, BeatAnswers, Beats, Forward, Lane, PeerBody, ReadIndexAnswer, ReadIndexRequest};
use consensus::ConsensusError;

use super::Driver;
use crate::compaction::holds::Positions;
use crate::compaction::snapshots::Incoming;
use crate::driver::bootstrap::names_this_node;
use crate::effect::Effect;
use crate::event::{AppliedReport, Event, InstalledReport, Micros};
use crate::heartbeats::unanswered;
use crate::observers::{OWN_TOKENS, is_tail_fetch};
use crate::proposers::Ended;
use crate::reads::Reader;
use crate::transfer;

const REPORT_US: Micros = 1_000_000;
/// A gap this long between two inputs means that the process was paused, and could not receive lease renewals.
const PAUSE_US: Micros = 1_000_000;

impl Driver {
    /// Processes one event. Its effects accumulate until [`Driver::ready`].
    pub fn step(&mut self, event: Event) {
        match event {
            Event::Tick { now_us, wall_us } => self.tick(now_us, wall_us),
            Event::PeerUp { hello } => self.peer_up(hello),
            Event::Probed { address, hello } => self.membership_handler().probed(address, &hello),
            Event::PeerDown { raft_id } => self.peer_down(raft_id),
            Event::Received { from, body } => self.received(from, body),
            Event::Propose { token, bodies, .. } if self.integrity_handler().refuses(token, &bodies) => {}
            Event::Propose { token, bodies, deadline_us } => self.proposers.propose(token, bodies, deadline_us),
            Event::ReadIndex { token, .. } if self.integrity.fenced().is_some() => {
                self.node.effects.push(Effect::CompleteRead { token, readable: false });
            }
            Event::ReadIndex { token, deadline_us } => self.reads.wait(Reader::Local { token, deadline_us }),
            Event::Beats { beats, deadline_us } => self.local_beats(beats, deadline_us),
            Event::Decided { term, body } => self.decided(term, body),
            Event::Persisted { number } => {
                if let Some(consensus) = &mut self.node.consensus {
                    consensus.persisted(number);
                }
            }
            Event::EntriesFetched { fetch, entries } if is_tail_fetch(fetch) => self.observers_handler().fetched(fetch, entries),
            Event::EntriesFetched { fetch, entries } => {
                if let Some(consensus) = &mut self.node.consensus {
                    consensus.fetched(fetch, entries);
                }
            }
            Event::Applied(report) => self.applied(report),
            Event::Flushed { applied_index } => {
                self.compaction.flushed(applied_index);
                self.truncate_log();
            }
            Event::SnapshotMade { index, term, configuration } => self.snapshot_made(index, term, configuration),
            Event::SnapshotFailed { reason } => {
                self.compaction.snapshot_failed();
                self.observers.snapshot_failed(self.node.now_us);
                self.snapshots.complete_requests(&mut self.node, false, &reason);
            }
            Event::SnapshotReceived { from, transfer, state_dir, raft_message } => {
                let index = consensus::snapshot_index(&raft_message).unwrap_or_default();
                self.snapshots.receive(Incoming { from, transfer, index, state_dir });
                self.step_raft(&raft_message);
            }
            Event::SnapshotInstalled(report) => self.snapshot_installed(report),
            Event::SnapshotSent { to, installed } => self.snapshot_sent(to, installed),
            Event::CheckpointDropped { index } => {
                self.observers.checkpoint_dropped(index);
                if let Some(consensus) = &mut self.node.consensus {
                    consensus.withdraw_snapshot(index);
                }
            }
            Event::TransferLeader { token, to, deadline_us } => {
                self.transfers.begin(&mut self.node, token, to.as_deref(), deadline_us);
            }
            Event::TakeSnapshot { token } => {
                if self.node.consensus.is_none() {
                    return self.node.complete_task(
                        token,
                        false,
                        "this node has not joined a cluster yet. Run `taskquorum cluster status` against it to see what \
                         it is waiting for",
                    );
                }
                self.snapshots.request(token);
                self.compaction.make_snapshot(&mut self.node);
            }
            Event::AwaitMember { token, node_id, deadline_us } => {
                self.membership_handler().await_member(token, node_id, deadline_us);
            }
            Event::Verify { token, deadline_us } => self.integrity_handler().verify(token, deadline_us),
            Event::Verified(result) => self.integrity_handler().verified(result),
            Event::StateDamaged { reason } => self.integrity_handler().state_damaged(reason),
            Event::LogDamaged { reason } => self.node.halt(reason),
            Event::DiskSpace { is_low } => {
                self.compaction.is_disk_low = is_low;
                if is_low {
                    self.truncate_log();
                }
            }
            Event::Capacity { backlog_bytes } => self.node.capacity_bytes = backlog_bytes,
            Event::Close => {
                self.is_closing = true;
                transfer::hand_over(&mut self.node);
            }
            Event::Stop => {
                // Disconnect the observers that follow this node first, so that they can find another node to follow.
                self.observers.stop();
                self.transfers.stop(&mut self.node);
            }
        }
    }

    fn truncate_log(&mut self) {
        let positions = self.peer_positions();
        self.compaction.truncate(&mut self.node, positions);
    }

    /// Returns the positions of the followers and observers to which this node is sending entries.
    fn peer_positions(&self) -> Positions {
        let mut positions = self.observers.positions();
        if let Some(consensus) = self.node.consensus.as_ref().filter(|_| self.node.is_leader()) {
            let followers = consensus.progress().into_iter().filter(|peer| peer.replicating);
            positions.extend(followers.map(|peer| (peer.raft_id, peer.match_index)));
        }
        positions
    }

    /// Returns whether this node must apply the committed entries that it has before it accepts more. The leader sends the
    /// dropped entries again.
    fn is_behind_with_applying(&self) -> bool {
        let has_work = self.node.consensus.as_ref().is_some_and(|consensus| consensus.commit_index() > self.node.applied_index);
        has_work && !self.integrity.is_shut() && self.compaction.is_far_ahead_of(self.node.applied_index)
    }

    fn peer_down(&mut self, raft_id: u64) {
        self.empty_peers.peer_down(raft_id);
        self.membership.gone(raft_id);
        self.node.peers.down(raft_id);
        self.observers.down(raft_id);
        if let Some(consensus) = &mut self.node.consensus {
            consensus.report_unreachable(raft_id);
        }
    }

    /// Handles the end of a snapshot transfer to a Raft member or an observer.
    fn snapshot_sent(&mut self, to: u64, installed: bool) {
        if !installed {
            self.compaction.holds.snapshot_failed(to, self.node.now_us);
        }
        self.compaction.holds.snapshot_sent(to, self.node.now_us);
        if !self.observers.snapshot_sent(to, installed, self.node.now_us)
            && let Some(consensus) = &mut self.node.consensus
        {
            consensus.report_snapshot(to, installed);
        }
    }

    /// Sets this node's CPU, memory and network load, in basis points.
    pub fn set_load(&mut self, load_bp: [u32; 3]) {
        self.node.load_bp = Some(load_bp);
    }

    /// Updates the current time without running any timers. Call it before processing events, so that timestamps and deadlines
    /// are exact.
    pub fn observe_time(&mut self, now_us: Micros, wall_us: u64) {
        assert!(now_us >= self.node.now_us, "monotonic time ran backwards");
        let passed_us = now_us - std::mem::replace(&mut self.node.now_us, now_us);
        if self.is_closing || self.is_held || passed_us > PAUSE_US {
            self.clock.stand_still(passed_us);
        }
        self.node.wall_us = wall_us;
        self.wall_jump.observe(now_us, wall_us);
    }

    fn tick(&mut self, now_us: Micros, wall_us: u64) {
        self.observe_time(now_us, wall_us);
        let mut ticks = 0;
        while self.next_tick_us <= now_us {
            self.next_tick_us += self.node.config.tick_us;
            if ticks < self.node.config.ticks_after_stall_max
                && let Some(consensus) = &mut self.node.consensus
            {
                consensus.tick();
                self.check_health();
                ticks += 1;
            } else {
                // Skip the remaining missed ticks. Otherwise Raft would count the time that this process was stalled as time
                // without messages from its peers.
                self.next_tick_us = self.next_tick_us.max(now_us.saturating_sub(self.node.config.tick_us) + 1);
            }
        }
        for ended in self.proposers.expire(now_us) {
            self.complete(ended);
        }
        for token in self.reads.expire(now_us) {
            self.node.effects.push(Effect::CompleteRead { token, readable: false });
        }
        self.heartbeats.expire(&mut self.node.effects, now_us);
        self.transfers.tick(&mut self.node);
        self.membership_handler().tick();
        self.transfers.expire_stop(&mut self.node);
        self.lead();
        self.observers_handler().tick();
        self.integrity_handler().tick();
        if now_us >= self.next_report_us {
            self.next_report_us = now_us + REPORT_US;
            let positions = self.peer_positions();
            self.compaction.observe_peers(&mut self.node, positions);
            self.node.is_report_due = true;
        }
        if self.compaction.start_flush(&self.node.config, now_us) {
            self.node.effects.push(Effect::Flush);
        }
    }

    fn received(&mut self, from: u64, body: PeerBody) {
        if self.membership.is_refused(from) {
            return;
        }
        if matches!(body, PeerBody::Raft(_) | PeerBody::NodeReport(_)) {
            self.membership_handler().refuse_unknown(from);
        }
        self.node.peers.heard(from, self.node.now_us, self.node.wall_us);
        match body {
            PeerBody::Raft(message) => self.step_raft(&message),
            PeerBody::Forward(Forward { commands }) => self.commands_arrived(commands),
            PeerBody::ReadIndexRequest(ReadIndexRequest { round }) => {
                if self.is_leader() {
                    self.reads.wait(Reader::Peer { raft_id: from, round });
                } else {
                    self.node.send(from, Lane::Control, PeerBody::ReadIndexAnswer(ReadIndexAnswer { round, index: 0 }));
                }
            }
            PeerBody::ReadIndexAnswer(ReadIndexAnswer { round, index }) => {
                if index == 0 {
                    self.reads.give_up();
                } else {
                    self.reads.confirm(round, index);
                    self.complete_reads();
                }
            }
            PeerBody::Beats(Beats { beats }) => self.beats(Some(from), beats),
            PeerBody::BeatAnswers(BeatAnswers { answers }) => {
                self.heartbeats.answer(&mut self.node.effects, answers);
            }
            PeerBody::Bootstrap(bootstrap) => {
                if self.node.identity.cluster_id == 0
                    && names_this_node(&bootstrap, &self.node.config, self.node.identity.raft_id)
                    && let Err(error) = self.enter_cluster(bootstrap)
                {
                    self.node.halt(format!(
                        "cannot start Raft with the cluster's first configuration: {error}. Check that all nodes run the \
                         same release with the same --cluster list"
                    ));
                }
            }
            PeerBody::NodeReport(report) => {
                match report.fenced.is_empty() {
                    true => self.integrity_handler().hash_received(from, report.hash_index, &report.hash),
                    false => self.node.peers.hashes.forget(from),
                }
                if report.wants_reply {
                    self.send_report(from, false);
                }
                self.node.peers.reported(from, report, self.node.now_us, self.node.wall_us);
                if self.is_leader() && self.leader.is_established() {
                    self.integrity_handler().propose_fences();
                }
            }
            PeerBody::TailSubscribe(_)
            | PeerBody::TailBatch(_)
            | PeerBody::TailAck(_)
            | PeerBody::TailEnd(_)
            | PeerBody::Placement(_)
            | PeerBody::ObserverRegister(_)
            | PeerBody::ObserverReports(_) => self.observers_handler().received(from, body),
            PeerBody::Welcome(welcome) => self.welcome(welcome),
            body @ (PeerBody::StateHash(_)
            | PeerBody::VerifyRequest(_)
            | PeerBody::VerifyResult(_)
            | PeerBody::Acknowledged(_)) => self.integrity_handler().received(from, body),
            // The runtime handles snapshot and blob transfers itself, and the handshake never reaches the driver.
            PeerBody::Hello(_)
            | PeerBody::Challenge(_)
            | PeerBody::Proof(_)
            | PeerBody::BlobRead(_)
            | PeerBody::BlobChunk(_)
            | PeerBody::SnapshotOffer(_)
            | PeerBody::SnapshotResume(_)
            | PeerBody::SnapshotChunk(_)
            | PeerBody::SnapshotAnswer(_) => {}
        }
    }

    fn step_raft(&mut self, message: &[u8]) {
        if self.node.lacks_rows_for(message) || (self.is_behind_with_applying() && consensus::is_append(message)) {
            return;
        }
        let Some(consensus) = &mut self.node.consensus else { return };
        if let Err(error) = consensus.step(message) {
            match error {
                ConsensusError::Malformed(_) => {
                    self.node.alerts.insert(
                        "a peer sent a malformed Raft message, which was ignored. Check that all nodes run compatible releases"
                            .into(),
                    );
                }
                ConsensusError::LostEntries { .. } => self.node.retire(&error.to_string()),
                error => self.node.halt(error.to_string()),
            }
        }
    }

    fn local_beats(&mut self, beats: Vec<Beat>, deadline_us: Micros) {
        self.heartbeats.wait(&beats, deadline_us);
        if self.integrity.fenced().is_some() {
            return self.heartbeats.give_up(&mut self.node.effects);
        }
        if self.is_leader() {
            self.beats(None, beats);
            return;
        }
        match self.node.leader_peer() {
            Some(leader) => self.node.send(leader, Lane::Control, PeerBody::Beats(Beats { beats })),
            None => {
                let answers = unanswered(beats.iter().map(|beat| beat.token));
                self.heartbeats.answer(&mut self.node.effects, answers);
            }
        }
    }

    pub(super) fn applied(&mut self, report: AppliedReport) {
        self.node.applied_index = report.index;
        self.revision = report.revision;
        self.node.hash = report.hash;
        self.live_tasks = report.live_tasks;
        self.backlog_bytes = report.backlog_bytes;
        self.node.machine_version = report.machine_version;
        if let Some(consensus) = &mut self.node.consensus {
            consensus.applied(report.index);
        }
        if report.log_bytes > 0 {
            self.compaction.applied(report.log_bytes, self.node.now_us);
        }
        if mutant::active("truncate-above-flushed") {
            self.truncate_log();
        }
        self.clock.observe(report.cluster_us, self.node.now_us);
        self.is_held = report.is_held;
        self.integrity_handler().applied(report.hashes, &report.checks);
        if let Some(members) = report.members {
            self.membership_handler().members_changed(members);
            self.observers.members_changed();
        }
        if report.proposer_opened {
            self.proposers.set_open(true);
        }
        self.leases.agents_changed(&report.agents, self.node.now_us, self.node.config.lease_ms * 1_000);
        for (sequence, outcome) in report.resolved {
            if let Some(ended) = self.proposers.resolve(sequence, outcome) {
                self.complete(ended);
            }
        }
        self.complete_reads();
        self.membership_handler().answer_awaiting(false);
        self.leader.next_due = (report.next_due_cluster_us, report.next_due_wall_us);
        if report.looked {
            self.leader.scanned(report.due, report.retention, report.is_retention_cut_short);
        }
        self.answer_waiting_beats();
    }

    fn complete(&mut self, ended: Ended) {
        if ended.token & OWN_TOKENS != 0 {
            return;
        }
        self.node.effects.push(Effect::CompleteProposal { token: ended.token, end: ended.end, outcomes: ended.outcomes });
    }

    fn snapshot_made(&mut self, index: u64, term: u64, configuration: ConfState) {
        self.compaction.snapshot_made(index);
        self.observers.snapshot_made(index, term, &configuration);
        if let Some(consensus) = &mut self.node.consensus {
            consensus.offer_snapshot(&consensus::SnapshotMeta { index, term, configuration });
        }
        self.snapshots.complete_requests(&mut self.node, true, &format!("index {index}"));
        self.truncate_log();
    }

    fn snapshot_installed(&mut self, installed: InstalledReport) {
        let index = installed.report.index;
        self.compaction.installed(index);
        self.observers.state_replaced();
        self.integrity.installed(&mut self.node);
        self.loaded(installed);
        self.snapshots.installed(&mut self.node, index);
        self.proposers.resend_all();
    }

    pub(super) fn complete_reads(&mut self) {
        for token in self.reads.take_readable(self.node.applied_index) {
            self.node.effects.push(Effect::CompleteRead { token, readable: true });
        }
    }
}
