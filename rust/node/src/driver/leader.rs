//! What only a leader does: pack commands into entries, extend leases, propose what is due.

use codec::command::{Body, Command, Expire, Retention};
use codec::peer::{Beat, BeatAnswer, BeatAnswers, Lane, PeerBody, ReadIndexAnswer};
use codec::{EntryPayload, Message};

use crate::compaction::retention_pacer::RetentionPacer;
use crate::driver::Driver;
use crate::effect::Effect;
use crate::event::{ApplyInput, Micros};
use crate::leases::Standing;
use crate::membership;
use crate::reads::Reader;

/// Look for due timers at least this often while tasks are live (it costs one look at a tree).
const SCAN_US: Micros = 10_000;
/// Assignments and other own commands that wait to be packed.
const OWN_COMMANDS_MAX: usize = 65_536;

/// A batch of so many commands is proposed at once; a smaller one may wait for more.
const SMALL_BATCH_MAX: usize = 16;

/// State of one leadership; a new one begins with every change of leader or term.
#[derive(Default)]
pub struct Leader {
    /// Own commands of this term, to be packed.
    commands: Vec<Body>,
    /// Leases were granted: the own term's first entry has been applied.
    established: bool,
    first_index: u64,
    /// The tick after the newest entry.
    batch_until_us: Micros,
    scan_at_us: Micros,
    retention_pacer: RetentionPacer,
    scanning: bool,
    /// What was proposed as due stands at or below this index; not looked for again before.
    due_index: u64,
    next_due: (Option<u64>, Option<u64>),
    /// A quorum answered a round that began at this time.
    quorum_us: Option<Micros>,
    /// With the index that must be applied first: the relaying node may have applied a registration
    /// that this one has only committed.
    waiting_beats: Vec<(Option<u64>, Beat, u64)>,
    salt: u64,
    /// This leadership has proposed a machine version.
    pub(crate) version_asked: bool,
}

impl Leader {
    /// When the newest round that a quorum has confirmed began.
    pub fn confirmed_us(&self) -> Option<Micros> {
        self.quorum_us
    }

    /// An own command of this term, packed in the next turn; dropped beyond the bound, and proposed
    /// again by the part that wants it.
    pub(crate) fn push(&mut self, body: Body) {
        if self.commands.len() < OWN_COMMANDS_MAX {
            self.commands.push(body);
        }
    }

    /// Takes in what the apply side found due.
    pub fn applied(
        &mut self,
        due: Option<Expire>,
        retention: Option<Retention>,
        looked: bool,
        next_cluster_us: Option<u64>,
        next_wall_us: Option<u64>,
    ) {
        self.next_due = (next_cluster_us, next_wall_us);
        if looked {
            self.scanning = false;
            self.retention_pacer.found(retention.as_ref());
        }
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

    /// A command on members waits to be packed.
    pub fn has_own_member_command(&self) -> bool {
        self.commands.iter().any(membership::is_own_command)
    }
}

impl Driver {
    /// The policy's decision; one of another term is dropped, as apply would refuse it, and so is what some member does not know
    /// yet.
    pub(super) fn decided(&mut self, term: u64, mut body: Body) {
        body.adapt_to(self.node.machine_version);
        let current = self.node.consensus.as_ref().is_some_and(|c| c.term() == term) && self.is_leader();
        if current && self.leader.established && body.machine_version() <= self.node.machine_version {
            self.leader.push(body);
        }
    }

    /// Leader's part of a tick: establish, expire, look for what is due.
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
        let expired = self.leases.take_expired(self.node.now_us, 1_000);
        if !expired.is_empty() {
            let lease_us = self.node.config.lease_ms * 1_000;
            let (agents, ends): (_, Vec<Micros>) = expired.into_iter().unzip();
            let silent_us = ends.into_iter().map(|end_us| self.node.now_us + lease_us - end_us).collect();
            self.node.effects.push(Effect::AgentsLost { silent_us });
            let expire = Expire { agents, ..Expire::default() };
            self.leader.commands.push(Body::Expire(expire));
        }
        self.answer_waiting_beats();
        self.scan_for_due();
        self.membership_handler().lead();
        self.leader.raise_version(&self.node, &self.observers);
        self.integrity_handler().check_hashes();
        self.integrity_handler().propose_fences();
    }

    /// Leadership counts once an entry of the own term is applied: then leases start.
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
        self.node.effects.push(Effect::Apply(ApplyInput::LookForDue { cluster_us, wall_us: self.node.wall_us, forget }));
    }

    /// Packs everything that waits into as few entries as the bounds allow.
    pub(super) fn pack(&mut self) {
        let Some(term) = self.node.consensus.as_ref().map(consensus::Consensus::term) else { return };
        if self.should_delay_batch() {
            return;
        }
        let own = std::mem::take(&mut self.leader.commands);
        let due = own.iter().any(is_found_due);
        let on_members = own.iter().any(membership::is_own_command);
        let own = own.into_iter().map(|body| Command { term, body: Some(body), ..Command::default() });
        let mut commands: Vec<Command> = std::mem::take(&mut self.incoming_commands);
        for alive in commands.iter_mut().filter_map(|c| membership::alive_in(c.body.as_mut()?)) {
            *alive = self.node.peers.alive(self.node.identity.raft_id, self.node.now_us);
        }
        commands.extend(own);
        self.integrity.hold_back(&mut commands);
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
                // Sessions hand their commands over again; the leader keeps its own for the next turn.
                let own = refused.into_iter().chain(rest).filter(|c| c.session == 0).filter_map(|c| c.body);
                self.leader.commands.extend(own);
                break;
            }
        }
        if due && let Some(consensus) = &self.node.consensus {
            self.leader.due_index = consensus.last_index();
        }
        if on_members && let Some(consensus) = &self.node.consensus {
            self.membership.asked(consensus.last_index());
        }
    }

    /// Delays a small batch while an earlier entry is still persisted or applied here, at most until the next tick: each entry
    /// costs every node an apply and a dozen wake-ups. What only other nodes have to do is no reason to wait.
    fn should_delay_batch(&self) -> bool {
        let Some(consensus) = &self.node.consensus else { return false };
        let (commit, last) = (consensus.commit_index(), consensus.last_index());
        let at_work = consensus.persisted_index() < last || self.node.applied_index < commit;
        let few = self.leader.commands.len() + self.incoming_commands.len() < SMALL_BATCH_MAX;
        at_work && few && self.node.now_us < self.leader.batch_until_us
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

    /// Beats that reached the leader, from a relaying node or from this one.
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
        let index = self.node.consensus.as_ref().map_or(0, consensus::Consensus::commit_index);
        // That an agent is connected says that it lives, but only its own beats extend the lease: it counts from them.
        let beats = beats.into_iter().filter(|beat| beat.token != 0);
        self.leader.waiting_beats.extend(beats.map(|beat| (from, beat, index)));
        self.answer_waiting_beats();
    }

    /// Extends leases while a recent round proves that a quorum still follows; else asks for one.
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

    /// A read index round of this leader was confirmed by a quorum.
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

fn is_found_due(body: &Body) -> bool {
    matches!(body, Body::Expire(_) | Body::Retention(_))
}

/// SplitMix64 (Steele, Lea, Flood, OOPSLA 2014): spreads the bits of a counter.
fn splitmix(seed: u64) -> u64 {
    let mut z = seed.wrapping_add(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}
