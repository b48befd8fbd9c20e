//! [`ObserverDriver`] runs a node that follows the committed log without taking part in Raft.
//!
//! It uses the same `Event` and `Effect` types as [`crate::Driver`], so a host that can run a voter can run an observer. An
//! observer has no log, so it never emits `Persist`, `Truncate`, `FetchEntries` or `Bootstrap`. It emits one extra effect,
//! [`Effect::SaveIdentity`], when it first reaches its cluster. Its connections are duplex, and only its children connect to it.
//!
//! To host an observer in a simulator:
//!
//! * Start it with [`ObserverStart`], with `Config::observer` set and the nodes to contact in `Config::expected_nodes`. An empty
//!   observer has `loaded: None`.
//! * For `DialPeers`, connect in both directions and deliver `PeerUp` at *both* ends, with `duplex: true` in the observer's
//!   `Hello`. Disconnect peers that are no longer listed.
//! * Respond to `InstallSnapshot` with only `SnapshotInstalled`, and create the apply side if the node had none.
//!
//! Invariants:
//! * Only committed entries are applied, in order and without gaps.
//! * Responses come only from this node's own applied state. Writes, linearizable reads and heartbeats go directly to the leader,
//!   and wait while no leader is known.
//! * A state that differs from a voter's at the same index raises an alert and is replaced.

mod addresses;
mod callers;
mod follow;
mod health_checks;
mod state;
mod view;

use std::collections::BTreeSet;

use addresses::Addresses;
use codec::log::{ConfState, Identity};
use codec::peer::{BeatAnswers, Hello, Lane, PeerBody, ReadIndexAnswer};
use codec::row::MemberRole;
use codec::tail::{ObserverRegister, ObserverReport, ObserverReports, Placement, TailReason};
use follow::{Follow, Position};

use crate::clock::ClusterClock;
use crate::compaction::Compaction;
use crate::compaction::snapshots::Incoming;
use crate::config::Config;
use crate::effect::Effect;
use crate::event::{Event, InstalledReport, Micros, Token};
use crate::health::Health;
use crate::heartbeats::LocalHeartbeats;
use crate::leases::Leases;
use crate::membership::peers::Peers;
use crate::membership::removed_reason;
use crate::observers::tail::{Source, Tail, TailEffect};
use crate::proposers::Proposers;
use crate::reads::Reads;

pub(crate) use view::show_observer;

/// A peer's name and its `host:port` address.
type PeerName = (String, String);

/// How often an observer sends its reports to its parent.
const REPORT_US: Micros = 1_000_000;
/// How often an observer asks to be registered, until it is a member.
const REGISTER_US: Micros = 500_000;
/// Time between ticks. An observer with nothing to do but receive the log from its parent does not wake up for each tick. It runs
/// an overdue tick when the next batch of entries arrives.
const TICK_US: Micros = 50_000;
/// How long the connection to the leader stays open after its last use.
const LEADER_LINK_US: Micros = 30_000_000;
/// Number of voters that an observer connects to at once while it looks for a node to follow. Over time it tries the other voters
/// in turn.
const SEARCH_LINKS: usize = 2;
const SEARCH_TURN_US: Micros = 1_000_000;

/// The data that an observer starts with, read from its data directory.
pub struct ObserverStart {
    pub identity: Identity,
    pub configuration: ConfState,
    /// The apply side's report after loading the state, or `None` if there is no state yet.
    pub loaded: Option<InstalledReport>,
    pub now_us: Micros,
    pub wall_us: u64,
}

pub struct ObserverDriver {
    config: Config,
    identity: Identity,
    configuration: ConfState,
    follow: Follow,
    tail: Tail,
    proposers: Proposers,
    reads: Reads,
    leases: Leases,
    peers: Peers,
    clock: ClusterClock,
    compaction: Compaction,
    now_us: Micros,
    wall_us: u64,
    next_tick_us: Micros,
    next_report_us: Micros,
    next_register_us: Micros,
    leader_needed_us: Option<Micros>,
    position: Position,
    revision: u64,
    live_tasks: u64,
    backlog_bytes: u64,
    machine_version: u32,
    heartbeats: LocalHeartbeats,
    snapshot_tokens: Vec<Token>,
    installing: Option<Incoming>,
    /// Raft ids of the connected nodes.
    links: BTreeSet<u64>,
    dialed: Vec<PeerName>,
    addresses: Addresses,
    health: Health,
    known_leader: (u64, u64),
    leader_changes: u64,
    was_member: bool,
    alerts: BTreeSet<String>,
    own_load_bp: Option<[u32; 3]>,
    stopping: bool,
    effects: Vec<Effect>,
}

impl ObserverDriver {
    pub fn new(config: Config, start: ObserverStart) -> Self {
        let loaded = start.loaded.unwrap_or_default();
        let position = position_of(&loaded.report);
        let mut driver = Self {
            follow: Follow::new(start.identity.raft_id, position, config.incarnation << 16 | 1),
            tail: Tail::of_observer(),
            proposers: Proposers::new(config.incarnation),
            reads: Reads::new(config.incarnation),
            leases: Leases::default(),
            peers: Peers::default(),
            clock: ClusterClock::default(),
            compaction: Compaction::new(position.index, position.index),
            now_us: start.now_us,
            wall_us: start.wall_us,
            next_tick_us: start.now_us + TICK_US,
            next_report_us: start.now_us,
            next_register_us: start.now_us,
            leader_needed_us: None,
            position,
            revision: 0,
            live_tasks: 0,
            backlog_bytes: 0,
            machine_version: 0,
            heartbeats: LocalHeartbeats::default(),
            snapshot_tokens: Vec::new(),
            installing: None,
            links: BTreeSet::new(),
            dialed: Vec::new(),
            addresses: Addresses::default(),
            health: Health::new(config.election_us_max()),
            known_leader: (0, 0),
            leader_changes: 0,
            was_member: false,
            alerts: BTreeSet::new(),
            own_load_bp: None,
            stopping: false,
            effects: Vec::new(),
            identity: start.identity,
            configuration: start.configuration,
            config,
        };
        driver.proposer_effect();
        if position.index > 0 {
            driver.loaded(loaded);
        }
        driver
    }

    // ---- inputs ----------------------------------------------------------------------------

    /// Processes one event. Its effects accumulate until [`ObserverDriver::ready`].
    pub fn step(&mut self, event: Event) {
        match event {
            Event::Tick { now_us, wall_us } => self.tick(now_us, wall_us),
            Event::PeerUp { hello } => self.peer_up(hello),
            Event::PeerDown { raft_id } => {
                self.links.remove(&raft_id);
                self.tail.left(raft_id, None);
                self.follow.down(raft_id, self.now_us);
                if raft_id == self.known_leader.0 {
                    self.reads.give_up();
                }
            }
            Event::Received { from, body } => self.received(from, body),
            Event::Propose { token, bodies, deadline_us } => self.proposers.propose(token, bodies, deadline_us),
            Event::ReadIndex { token, deadline_us } => self.read(token, deadline_us),
            Event::Beats { beats, deadline_us } => self.local_beats(beats, deadline_us),
            Event::Applied(report) => self.applied(report),
            Event::Flushed { applied_index } => self.compaction.flushed(applied_index),
            Event::SnapshotMade { index, term, configuration: _ } => self.snapshot_made(index, term),
            Event::SnapshotFailed { reason } => self.snapshot_failed(&reason),
            Event::SnapshotReceived { from, transfer, state_dir, raft_message } => {
                self.snapshot_received(from, transfer, state_dir, &raft_message);
            }
            Event::SnapshotInstalled(installed) => self.snapshot_installed(installed),
            Event::TransferLeader { token, .. } => {
                let detail = "this node is an observer and cannot transfer leadership. Send the request to the leader".into();
                self.effects.push(Effect::CompleteTask { token, done: false, detail });
            }
            Event::Verify { token, .. } => {
                let detail = "this node is an observer and cannot run a verification. Send the request to a voter".into();
                self.effects.push(Effect::CompleteTask { token, done: false, detail });
            }
            Event::LogDamaged { reason } | Event::StateDamaged { reason } => self.effects.push(Effect::Halt { reason }),
            Event::TakeSnapshot { token } => self.take_snapshot(token),
            Event::Stop => self.stop(),
            // The remaining events concern the scheduling policy or the Raft log, and an observer has neither.
            _ => {}
        }
    }

    /// Sets this node's CPU, memory and network load, in basis points.
    pub fn set_load(&mut self, load_bp: [u32; 3]) {
        self.own_load_bp = Some(load_bp);
    }

    /// Updates the current time without running any timers.
    pub fn observe_time(&mut self, now_us: Micros, wall_us: u64) {
        assert!(now_us >= self.now_us, "monotonic time ran backwards");
        self.now_us = now_us;
        self.wall_us = wall_us;
    }

    fn tick(&mut self, now_us: Micros, wall_us: u64) {
        self.observe_time(now_us, wall_us);
        self.check_health((now_us + TICK_US).saturating_sub(self.next_tick_us));
        self.next_tick_us = now_us + TICK_US;
        self.expire_callers();
        if self.stopping {
            return;
        }
        let roots = if self.follow.searches(now_us) { self.roots() } else { Vec::new() };
        self.follow.tick(self.position, &roots, now_us);
        if now_us >= self.next_register_us {
            self.next_register_us = now_us + REGISTER_US;
            self.register();
        }
        if now_us >= self.next_report_us {
            self.next_report_us = now_us + REPORT_US;
            self.report();
        }
        if self.position.index > 0 && self.compaction.start_flush(&self.config, now_us) {
            self.effects.push(Effect::Flush);
        }
    }

    fn peer_up(&mut self, hello: Hello) {
        if hello.you_were_removed {
            if hello.cluster_id == self.identity.cluster_id {
                self.effects.push(Effect::Removed { reason: removed_reason(&self.identity, &self.config.node_id) });
            }
            return;
        }
        let raft_id = hello.raft_id;
        if self.identity.cluster_id == 0 && hello.cluster_id != 0 && !hello.duplex {
            self.identity.cluster_id = hello.cluster_id;
            self.effects.push(Effect::SaveIdentity(self.identity.clone()));
        }
        self.links.insert(raft_id);
        self.peers.heard(raft_id, self.now_us, self.wall_us);
        self.follow.up(raft_id, self.position, self.now_us);
        if raft_id == self.leader() {
            self.proposers.resend_all();
            self.reads.give_up();
        }
        self.register();
        self.send_placement(raft_id);
    }

    fn received(&mut self, from: u64, body: PeerBody) {
        self.peers.heard(from, self.now_us, self.wall_us);
        match body {
            PeerBody::TailBatch(batch) => {
                let taken = self.follow.batch(from, batch, self.now_us);
                if self.installing.is_none() {
                    self.take_entries(taken.entries);
                }
                self.compare();
                if self.now_us >= self.next_tick_us {
                    self.tick(self.now_us, self.wall_us);
                }
            }
            PeerBody::TailEnd(end) if end.reason == TailReason::Left as i32 => {
                self.tail.left(from, Some(end.subscription));
                self.follow.ended(from, &end, self.now_us);
            }
            PeerBody::TailEnd(end) => self.follow.ended(from, &end, self.now_us),
            PeerBody::TailSubscribe(asked) => {
                let source = self.source();
                self.tail.subscribe(from, asked, &source, self.now_us);
            }
            PeerBody::TailAck(ack) => self.tail.acknowledged(from, &ack, self.now_us),
            PeerBody::Placement(placement) => self.placed(&placement),
            PeerBody::ObserverReports(ObserverReports { reports }) => self.tail.reported(from, reports, self.now_us),
            PeerBody::ReadIndexAnswer(ReadIndexAnswer { round, index }) => self.read_answered(round, index),
            PeerBody::BeatAnswers(BeatAnswers { answers }) => self.heartbeats.answer(&mut self.effects, answers),
            // Ignore other messages. A node that mistakes this observer for the leader resends its commands.
            _ => {}
        }
    }

    // ---- output ----------------------------------------------------------------------------

    /// Returns all pending effects, in the order in which they must be executed.
    pub fn ready(&mut self) -> Vec<Effect> {
        self.announce_leader();
        self.route_commands();
        self.begin_reads();
        for (to, lane, body) in self.follow.take_sends() {
            self.send(to, lane, body);
        }
        let source = self.source();
        for effect in self.tail.serve(&source, |index| self.peers.hash_at(index), self.now_us) {
            match effect {
                TailEffect::Send { to, lane, body } => self.effects.push(Effect::Send { to, lane, body }),
                // Only nodes with a log produce these effects.
                TailEffect::Fetch { .. } | TailEffect::MakeSnapshot | TailEffect::SendSnapshot { .. } => {}
            }
        }
        self.dial();
        std::mem::take(&mut self.effects)
    }

    /// Returns the cluster status to forward to children. The leader is reported as 0 while this node has no contact with the
    /// cluster or cannot keep up, so that the children look for another parent.
    fn source(&self) -> Source {
        let (root, pulse) = self.follow.pulse();
        let is_current = self.follow.has_contact(self.now_us) && !self.health.service().is_slow;
        Source {
            leader: if is_current { self.follow.leader } else { 0 },
            term: self.follow.term,
            root,
            pulse,
            depth: self.follow.depth,
            commit_index: self.follow.commit_index,
            applied_index: self.position.index,
            hash: self.position.hash,
            base_index: None,
        }
    }

    /// Stores the leader's assignment of observers to parent nodes and forwards it to this node's children, if it is newer than
    /// the current one.
    fn placed(&mut self, placement: &Placement) {
        if self.follow.placed(placement) {
            let children: Vec<u64> = self.tail.children().collect();
            children.into_iter().for_each(|child| self.send_placement(child));
        }
    }

    fn send_placement(&mut self, to: u64) {
        if let Some(placement) = self.follow.placement()
            && self.tail.children().any(|child| child == to)
        {
            let body = PeerBody::Placement(placement.clone());
            self.send(to, Lane::Control, body);
        }
    }

    /// Returns the known voters and learners. They come from the stored member list or, if that is empty, from the list that the
    /// leader publishes to observers.
    fn roots(&self) -> Vec<u64> {
        self.root_names().into_iter().map(|(id, _)| id).filter(|id| *id != 0).collect()
    }

    fn root_names(&self) -> Vec<(u64, PeerName)> {
        let members = self.peers.members().iter().filter(|m| m.role != MemberRole::Observer && m.raft_id != 0);
        let mut names: Vec<(u64, PeerName)> = members.map(|m| (m.raft_id, (m.node_id.clone(), m.address.clone()))).collect();
        if let Some(placement) = self.follow.placement().filter(|_| names.is_empty()) {
            names.extend(placement.voters.iter().map(|v| (v.raft_id, (v.node_id.clone(), v.address.clone()))));
        }
        if names.is_empty() {
            let seeds = self.config.expected_nodes.iter().filter(|(name, _)| *name != self.config.node_id);
            names.extend(seeds.map(|(name, address)| (0, (name.clone(), address.clone()))));
        }
        names
    }

    fn name_of(&self, raft_id: u64) -> Option<PeerName> {
        // The id 0 means "no node". Return early, because nodes that have not been given an id yet are also listed with 0.
        if raft_id == 0 {
            return None;
        }
        let member = self.peers.members().iter().find(|m| m.raft_id == raft_id);
        let member = member.map(|m| (m.node_id.clone(), m.address.clone()));
        member.or_else(|| self.root_names().into_iter().find(|(id, _)| *id == raft_id).map(|(_, name)| name))
    }

    /// Updates the list of peers to connect to: the parent, the leader while it is needed, and a few voters while this node has
    /// no contact with the cluster.
    fn dial(&mut self) {
        let mut wanted: Vec<PeerName> = Vec::new();
        wanted.extend(self.follow.asked().and_then(|id| self.name_of(id)));
        let leader = self.leader();
        if leader != 0 && self.leader_needed_us.is_some_and(|at| self.now_us < at + LEADER_LINK_US) {
            wanted.extend(self.name_of(leader));
        }
        if !self.stopping && !self.follow.has_contact(self.now_us) {
            let roots = self.root_names();
            let turn = (self.identity.raft_id ^ (self.now_us / SEARCH_TURN_US)) as usize;
            let chosen = (0..SEARCH_LINKS.min(roots.len())).map(|at| roots[(turn + at) % roots.len()].1.clone());
            wanted.extend(chosen.collect::<Vec<_>>());
        }
        wanted.sort();
        wanted.dedup();
        for (node_id, address) in &mut wanted {
            if let Some(configured) = self.config.configured_address(node_id).filter(|configured| configured != address) {
                let is_connected = self.links.iter().any(|id| self.name_of(*id).is_some_and(|(name, _)| name == *node_id));
                if self.addresses.uses_settings(node_id, is_connected, self.now_us) {
                    *address = configured.to_owned();
                }
            }
        }
        if wanted != self.dialed {
            self.dialed = wanted.clone();
            self.effects.push(Effect::DialPeers(wanted));
        }
    }

    /// Asks the connected nodes to register this observer, until the applied rows list it as a member.
    fn register(&mut self) {
        if self.is_member() || self.identity.cluster_id == 0 || self.stopping {
            return;
        }
        let ask = ObserverRegister {
            raft_id: self.identity.raft_id,
            node_id: self.config.node_id.clone(),
            address: self.config.address.clone(),
        };
        let links: Vec<u64> = self.links.iter().copied().collect();
        for to in links {
            self.send(to, Lane::Control, PeerBody::ObserverRegister(ask.clone()));
        }
    }

    fn report(&mut self) {
        let Some(parent) = self.follow.asked().filter(|_| self.follow.parent() != 0) else { return };
        let mut reports = self.tail.reports(self.now_us, crate::observers::tree::REPORT_US_MAX);
        reports.push(ObserverReport {
            raft_id: self.identity.raft_id,
            parent,
            applied_index: self.position.index,
            age_us: 0,
            load_bp: self.own_load_bp.map(|l| l.to_vec()).unwrap_or_default(),
            http_address: self.config.http_address.clone(),
            version: self.config.version.clone(),
            machine_version_max: machine::MACHINE_VERSION,
            lagging: self.health.reason().to_owned(),
        });
        self.send(parent, Lane::Control, PeerBody::ObserverReports(ObserverReports { reports }));
    }

    fn stop(&mut self) {
        self.stopping = true;
        self.tail.end_all(TailReason::Left);
        self.follow.stop(self.now_us);
        self.effects.push(Effect::StopReady);
    }

    fn send(&mut self, to: u64, lane: Lane, body: PeerBody) {
        self.effects.push(Effect::Send { to, lane, body });
    }

    pub fn is_leader(&self) -> bool {
        false
    }

    /// Returns the monotonic time at which the driver needs its next tick.
    pub fn next_wake_us(&self) -> Micros {
        let has_callers = self.proposers.count() > 0 || self.reads.any_waits() || !self.heartbeats.is_empty();
        let is_following = self.was_member && !has_callers && self.installing.is_none() && self.health.lag().is_none();
        let tick_us = self.next_tick_us.max(if is_following { self.follow.quiet_until_us() } else { 0 });
        self.tail.due_us().map_or(tick_us, |due| due.min(tick_us)).max(self.now_us)
    }

    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Returns the id of this process's proposer.
    pub fn proposer(&self) -> u64 {
        self.proposers.proposer()
    }

    /// Returns the Raft id of the node that sends entries to this observer, or 0 if there is none.
    pub fn parent(&self) -> u64 {
        self.follow.parent()
    }
}

fn position_of(report: &crate::event::AppliedReport) -> Position {
    Position { index: report.index, term: report.term, hash: report.hash }
}
