//! The leader's duties: packing commands into entries, extending leases, and proposing expired timers and deletions.

use codec::command::{Body, Command, Expire, Retention};
use codec::peer::{Beat, BeatAnswer, BeatAnswers, Lane, PeerBody, ReadIndexAnswer};
use codec::{EntryPayload, MACHINE_VERSION_FLOOR, Message};

use crate::compaction::retention_pacer::RetentionPacer;
use crate::driver::Driver;
use crate::driver::entry_pacer::EntryPacer;
use crate::effect::Effect;
use crate::event::{ApplyInput, Micros};
use crate::leases::Standing;
use crate::membership;
use crate::reads::Reader;

/// Interval between scans for expired timers. A scan costs one tree lookup.
const SCAN_US: Micros = 10_000;
/// Maximum number of the leader's own commands, such as assignments, that can wait to be packed.
const OWN_COMMANDS_MAX: usize = 65_536;

/// A batch with this many items (see [`items`]) is proposed immediately. A smaller batch may wait for more commands.
const SMALL_BATCH_MAX: usize = 16;

/// The state of one leadership. It is reset whenever the leader or the term changes.
#[derive(Default)]
pub struct Leader {
    /// The leader's own commands in this term that are waiting to be packed.
    commands: Vec<Body>,
    /// True once the first entry of this term has been applied and the agents' leases have been restarted.
    established: bool,
    first_index: u64,
    /// Time of the first tick after the newest entry was proposed. A small batch of commands is not delayed beyond this time.
    batch_until_us: Micros,
    entry_pacer: EntryPacer,
    /// Time until which the entry pacer holds back the waiting commands, if it does.
    pub(super) paced_until_us: Option<Micros>,
    scan_at_us: Micros,
    retention_pacer: RetentionPacer,
    scanning: bool,
    /// Log index of the last proposed expirations or deletions. No new scan starts until it has been applied.
    due_index: u64,
    /// The earliest timer in cluster time, and the earliest in wall time.
    pub(super) next_due: (Option<u64>, Option<u64>),
    /// Start time of the latest check in which a majority of the voters confirmed this node's leadership.
    quorum_us: Option<Micros>,
    /// Agent heartbeats that await a response, each with the node that relayed it and the log index that the leader must apply
    /// first. Without that wait, the leader might not know an agent whose registration the relaying node has already applied.
    waiting_beats: Vec<(Option<u64>, Beat, u64)>,
    /// Log index of the newest command that can start or end an agent's registration.
    registration_index: u64,
    salt: u64,
    /// The earliest time at which a slow leader tries to hand over again.
    pub(super) next_transfer_us: Micros,
    /// The earliest time at which this leader proposes raising the cluster's state machine version again.
    pub(crate) next_raise_us: Micros,
}

impl Leader {
    /// Returns the start time of the latest check in which a majority of the voters confirmed this node's leadership.
    pub fn confirmed_us(&self) -> Option<Micros> {
        self.quorum_us
    }

    /// Queues a command that the leader itself generated, to be proposed in the next log entry. If the queue is full, the command
    /// is dropped, and the code that generated it will generate it again.
    pub(crate) fn push(&mut self, body: Body) {
        if self.commands.len() < OWN_COMMANDS_MAX {
            self.commands.push(body);
        }
    }

    /// Queues commands for the expired timers and the data past its retention period that the apply thread found.
    pub fn scanned(&mut self, due: Option<Expire>, retention: Option<Retention>, is_cut_short: bool) {
        self.scanning = false;
        self.retention_pacer.found(retention.as_ref(), is_cut_short);
        if !self.established {
            return;
        }
        self.commands.extend(due.map(Body::Expire));
        self.commands.extend(retention.map(Body::Retention));
    }
}

impl Leader {
    pub fn is_established(&self) -> bool {
        self.established
    }

    /// Returns true if one of the leader's membership commands is waiting to be packed.
    pub fn has_own_member_command(&self) -> bool {
        self.commands.iter().any(membership::is_own_command)
    }
}

impl Driver {
    /// Queues a decision of the scheduling policy. A decision from another term is dropped, because the state machine would
    /// reject it. So is a decision that the cluster's state machine version does not support.
    pub(super) fn decided(&mut self, term: u64, mut body: Body) {
        // A leader that starts below the floor has queued the raise before its first decision.
        let machine_version = self.node.machine_version.max(MACHINE_VERSION_FLOOR);
        body.adapt_to(machine_version);
        let current = self.node.consensus.as_ref().is_some_and(|c| c.term() == term) && self.is_leader();
        if current && self.leader.established && body.machine_version() <= machine_version {
            self.leader.push(body);
        }
    }

    /// Runs the leader's periodic work: completes the start of its term, expires agents' leases, and scans for expired timers.
    pub(super) fn lead(&mut self) {
        if !self.is_leader() {
            return;
        }
        self.establish();
        if !self.leader.established {
            if mutant::active("conf-change-before-noop") {
                self.membership_handler().lead();
            }
            return;
        }
        self.leader.raise_version(&self.node, &self.observers);
        let lease_us = self.node.config.lease_ms * 1_000;
        self.leases.excuse_stall(self.node.now_us, lease_us, self.node.config.tick_us);
        if self.leases.is_any_due(self.node.now_us) && !mutant::active("held-heartbeat-expires") {
            self.excuse_waiting_beats(lease_us);
        }
        let expired = if self.is_closing { Vec::new() } else { self.leases.take_expired(self.node.now_us, 1_000) };
        if !expired.is_empty() {
            let (agents, ends): (_, Vec<Option<Micros>>) = expired.into_iter().unzip();
            let silent_us = ends.into_iter().flatten().map(|end_us| self.node.now_us + lease_us - end_us).collect();
            self.node.effects.push(Effect::AgentsLost { silent_us });
            let expire = Expire { agents, ..Expire::default() };
            self.leader.commands.push(Body::Expire(expire));
        }
        self.answer_waiting_beats();
        self.scan_for_due();
        self.membership_handler().lead();
        self.integrity_handler().check_hashes();
        self.integrity_handler().propose_fences();
    }

    /// Keeps the leases of the agents whose heartbeats this leader has received but cannot answer yet.
    fn excuse_waiting_beats(&mut self, lease_us: Micros) {
        for (_, beat, _) in &self.leader.waiting_beats {
            if self.leases.standing(&beat.agent_id, beat.agent_epoch) == Standing::Current {
                self.leases.extend(&beat.agent_id, self.node.now_us + lease_us);
            }
        }
    }

    /// Marks the leader as ready once an entry of its own term has been applied, and starts the agents' leases.
    fn establish(&mut self) {
        if self.leader.established {
            return;
        }
        let Some(consensus) = &self.node.consensus else { return };
        if self.leader.first_index == 0 {
            self.leader.first_index = consensus.last_index();
        }
        if consensus.committed_in_term() && self.node.applied_index >= self.leader.first_index {
            self.leader.established = true;
            self.leader.retention_pacer.begin(self.node.now_us);
            self.leases.start_leading(self.node.now_us, self.node.config.lease_ms * 1_000);
            self.node.effects.push(Effect::Apply(ApplyInput::Role { leader: true, term: consensus.term() }));
        }
    }

    fn scan_for_due(&mut self) {
        let found = self.node.applied_index < self.leader.due_index || self.leader.commands.iter().any(is_found_due);
        if self.leader.scanning || found || self.node.now_us < self.leader.scan_at_us {
            return;
        }
        let cluster_us = self.clock.now(self.node.now_us, self.node.wall_us);
        let (next_cluster, next_wall) = self.leader.next_due;
        let due = next_cluster.is_some_and(|at| at <= cluster_us) || next_wall.is_some_and(|at| at <= self.node.wall_us);
        let retention = self.leader.retention_pacer.is_due(self.node.now_us);
        if !due && !retention {
            return;
        }
        let forget = if retention { self.leader.retention_pacer.begin_scan(self.node.now_us) } else { 0 };
        self.leader.scan_at_us = self.node.now_us + SCAN_US;
        self.leader.scanning = true;
        let doubted_us = self.wall_jump.ahead_us().max(self.node.peers.ahead_of_majority_us(self.node.now_us));
        self.node.effects.push(Effect::Apply(ApplyInput::LookForDue {
            cluster_us,
            wall_us: self.node.wall_us,
            doubted_us,
            forget,
        }));
    }

    /// Queues the commands of this node's callers, or commands that another node has forwarded.
    pub(super) fn commands_arrived(&mut self, commands: Vec<Command>) {
        if !commands.is_empty()
            && self.is_leader()
            && let Some(consensus) = &self.node.consensus
        {
            self.leader.entry_pacer.arrived(self.node.now_us, consensus.commit_index());
        }
        self.incoming_commands.extend(commands);
    }

    /// Packs all waiting commands into as few entries as the limits allow, unless they are few and should wait for more.
    pub(super) fn pack(&mut self) {
        let Some(term) = self.node.consensus.as_ref().map(consensus::Consensus::term) else { return };
        self.leader.paced_until_us = None;
        if self.leader.commands.is_empty() && self.incoming_commands.is_empty() {
            return;
        }
        if self.is_batch_small() {
            self.leader.paced_until_us = self.leader.entry_pacer.wait_until_us(self.node.now_us);
            if self.leader.paced_until_us.is_some() || self.is_busy_with_earlier_entry() {
                return;
            }
        }
        let own = std::mem::take(&mut self.leader.commands);
        let due = own.iter().any(is_found_due);
        let on_members = own.iter().any(membership::is_own_command);
        let own = own.into_iter().map(|body| Command { term, body: Some(body), ..Command::default() });
        let mut commands: Vec<Command> = std::mem::take(&mut self.incoming_commands);
        for alive in commands.iter_mut().filter_map(|c| membership::alive_in(c.body.as_mut()?)) {
            *alive = self.node.peers.alive(self.node.identity.raft_id, self.node.now_us);
        }
        for body in commands.iter().filter_map(|command| command.body.as_ref()) {
            self.leader.retention_pacer.note_proposal(body, self.node.now_us);
            self.leader.retention_pacer.note_written(items(body));
        }
        commands.extend(own);
        self.integrity.hold_back(&mut commands);
        let on_registrations = commands.iter().filter_map(|command| command.body.as_ref()).any(changes_registration);
        let mut rest = commands.into_iter().peekable();
        while rest.peek().is_some() {
            let mut batch = Vec::new();
            let mut bytes = 0;
            while let Some(next) = rest.peek() {
                let size = next.encoded_len();
                if !batch.is_empty()
                    && (bytes + size > self.node.config.entry_bytes_max || batch.len() >= self.node.config.entry_commands_max)
                {
                    break;
                }
                bytes += size;
                batch.extend(rest.next());
            }
            if let Err(refused) = self.propose_entry(batch) {
                // Raft rejected the entry. Keep only the commands that the leader itself generated for another try, because all
                // other commands are resent by the node that proposed them.
                let own = refused.into_iter().chain(rest).filter(|c| c.proposer == 0).filter_map(|c| c.body);
                self.leader.commands.extend(own);
                break;
            }
        }
        let Some(last_index) = self.node.consensus.as_ref().map(consensus::Consensus::last_index) else { return };
        self.leader.entry_pacer.proposed(self.node.now_us, last_index);
        if due {
            self.leader.due_index = last_index;
        }
        if on_registrations {
            self.leader.registration_index = last_index;
        }
        if on_members {
            self.membership.asked(last_index);
        }
    }

    fn is_batch_small(&self) -> bool {
        let bodies = self.incoming_commands.iter().filter_map(|command| command.body.as_ref()).chain(&self.leader.commands);
        bodies.take(SMALL_BATCH_MAX).map(items).sum::<usize>() < SMALL_BATCH_MAX
    }

    /// Returns true if a small batch should wait because this node is still persisting or applying an earlier entry.
    ///
    /// Every entry costs each node an apply and about a dozen wake-ups, so larger batches are cheaper. The wait lasts until the
    /// next tick at most, and never depends on other nodes.
    fn is_busy_with_earlier_entry(&self) -> bool {
        let Some(consensus) = &self.node.consensus else { return false };
        let (commit, last) = (consensus.commit_index(), consensus.last_index());
        let at_work = consensus.persisted_index() < last || self.node.applied_index < commit;
        at_work && self.node.now_us < self.leader.batch_until_us
    }

    fn propose_entry(&mut self, commands: Vec<Command>) -> Result<(), Vec<Command>> {
        let cluster_us = self.clock.stamp(self.node.now_us, self.node.wall_us);
        self.leader.batch_until_us = self.next_tick_us;
        self.leader.salt += 1;
        let seed = splitmix(self.node.config.incarnation ^ self.leader.salt.rotate_left(32) ^ cluster_us);
        let payload = EntryPayload { cluster_us, wall_us: self.node.wall_us, seed, commands };
        let data = codec::frame::to_frame(codec::FrameKind::EntryPayload, &payload);
        match self.node.consensus.as_mut().map(|c| c.propose(data)) {
            Some(Ok(())) => Ok(()),
            _ => Err(payload.commands),
        }
    }

    /// Handles agent heartbeats on the leader. `from` is the relaying node, or `None` for local agents.
    pub(super) fn beats(&mut self, from: Option<u64>, beats: Vec<Beat>) {
        let leaving =
            self.integrity.fenced().is_some() || self.node.consensus.as_ref().is_some_and(consensus::Consensus::transferring);
        if !self.is_leader() || leaving {
            let answers = beats.iter().map(|b| BeatAnswer { token: b.token, ..BeatAnswer::default() }).collect();
            self.answer_beats(from, answers);
            return;
        }
        let loads: Vec<_> = beats.iter().filter_map(load_of).collect();
        if !loads.is_empty() {
            self.node.effects.push(Effect::AgentLoads(loads));
        }
        // Other entries need not be applied first, so a slow disk or a long command delays no heartbeat.
        let commit_index = self.node.consensus.as_ref().map_or(0, consensus::Consensus::commit_index);
        let index = commit_index.min(self.leader.registration_index);
        // Token 0 marks a node's report that an agent is connected, which is not a heartbeat. It must not extend the lease,
        // because the agent measures its lease only from the heartbeats that it sent itself.
        let beats = beats.into_iter().filter(|beat| beat.token != 0);
        self.leader.waiting_beats.extend(beats.map(|beat| (from, beat, index)));
        self.answer_waiting_beats();
    }

    /// Extends the leases of agents with pending heartbeats if a majority of the voters recently confirmed this node's
    /// leadership. Otherwise requests a new confirmation.
    pub(super) fn answer_waiting_beats(&mut self) {
        if self.leader.waiting_beats.is_empty() {
            return;
        }
        let fresh_us = self.node.config.quorum_fresh_ms * 1_000;
        let age_us = self.leader.quorum_us.map(|at| self.node.now_us.saturating_sub(at));
        if age_us.is_none_or(|age| age > fresh_us / 2) {
            self.reads.wait(Reader::Lease);
        }
        if !self.leader.established || age_us.is_none_or(|age| age > fresh_us) {
            return;
        }
        let mut by_node: std::collections::BTreeMap<Option<u64>, Vec<BeatAnswer>> = std::collections::BTreeMap::new();
        let lease_us = self.node.config.lease_ms * 1_000;
        for (from, beat, index) in std::mem::take(&mut self.leader.waiting_beats) {
            if index > self.node.applied_index {
                self.leader.waiting_beats.push((from, beat, index));
                continue;
            }
            let mut answer =
                BeatAnswer { token: beat.token, heartbeat_ms: self.node.config.heartbeat_ms, ..BeatAnswer::default() };
            match self.leases.standing(&beat.agent_id, beat.agent_epoch) {
                Standing::Unknown => answer.unknown = true,
                Standing::Stale => answer.stale = true,
                Standing::Current => {
                    if self.leases.extend(&beat.agent_id, self.node.now_us + lease_us) {
                        answer.lease_ms = self.node.config.told_lease_ms();
                    }
                }
            }
            by_node.entry(from).or_default().push(answer);
        }
        for (from, answers) in by_node {
            self.answer_beats(from, answers);
        }
    }

    fn answer_beats(&mut self, from: Option<u64>, answers: Vec<BeatAnswer>) {
        match from {
            None => self.heartbeats.answer(&mut self.node.effects, answers),
            Some(to) => self.node.send(to, Lane::Control, PeerBody::BeatAnswers(BeatAnswers { answers })),
        }
    }

    /// Handles the confirmation by a majority of the voters that this node is still the leader. Reads that waited for
    /// confirmation `id` can proceed once `index` is applied.
    pub(super) fn confirmed_read(&mut self, id: u64, index: u64) {
        let Some(confirmed) = self.reads.confirm(id, index) else { return };
        self.leader.quorum_us = Some(confirmed.begun_us);
        for (to, round) in confirmed.peers {
            self.node.send(to, Lane::Control, PeerBody::ReadIndexAnswer(ReadIndexAnswer { round, index }));
        }
        self.complete_reads();
        self.answer_waiting_beats();
    }
}

fn load_of(beat: &Beat) -> Option<(String, [u16; 3])> {
    let load = <[u32; 3]>::try_from(beat.load_bp.as_slice()).ok()?;
    Some((beat.agent_id.clone(), load.map(|bp| bp.min(10_000) as u16)))
}

/// Returns the number of tasks that a command submits, assigns or deletes. Any other command counts as one item.
fn items(body: &Body) -> usize {
    let tasks = match body {
        Body::Submit(submit) => submit.tasks.len(),
        Body::Expand(expand) => expand.tasks.len(),
        Body::Assign(assign) => assign.items.len(),
        Body::Retention(retention) => retention.task_ids.len(),
        _ => 0,
    };
    tasks.max(1)
}

fn changes_registration(body: &Body) -> bool {
    match body {
        Body::RegisterAgent(_) | Body::LeaveAgent(_) => true,
        Body::Expire(expire) => !expire.agents.is_empty(),
        _ => false,
    }
}

fn is_found_due(body: &Body) -> bool {
    matches!(body, Body::Expire(_) | Body::Retention(_))
}

/// SplitMix64 (Steele, Lea, Flood, OOPSLA 2014), used to mix the bits of a counter.
fn splitmix(seed: u64) -> u64 {
    let mut z = seed.wrapping_add(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}
