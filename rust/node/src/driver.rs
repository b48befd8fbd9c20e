//! [`Driver`]: the raft side of a node, `Event` in, `Effect` out.
//!
//! What it holds and how it starts; `inputs` takes events, `round` gives effects.
//!
//! What always holds:
//! * nothing is sent, applied or answered in another order than the effects stand in;
//! * a proposal is answered only from this node's own applied state, or when its deadline passes;
//! * a node without a cluster neither votes nor campaigns.

pub(crate) mod bootstrap;
mod inputs;
pub(crate) mod leader;
pub(crate) mod node;
mod round;
pub(crate) mod view;

use std::collections::BTreeSet;

use codec::command::Command;
use codec::log::{ConfState, HardState, Identity, LogBase, LogEntry};
use consensus::{Consensus, ConsensusError};

use crate::clock::ClusterClock;
use crate::compaction::Compaction;
use crate::compaction::snapshots::Snapshots;
use crate::config::Config;
use crate::driver::bootstrap::EmptyPeers;
use crate::driver::leader::Leader;
use crate::driver::node::Node;
use crate::effect::Effect;
use crate::event::{AppliedReport, ApplyInput, InstalledReport, Micros};
use crate::heartbeats::LocalHeartbeats;
use crate::integrity::{Integrity, IntegrityHandler};
use crate::leases::Leases;
use crate::membership::peers::Peers;
use crate::membership::{Membership, MembershipHandler};
use crate::observers::{Observers, ObserversHandler};
use crate::reads::Reads;
use crate::sessions::Sessions;
use crate::transfer::Transfers;

/// What a node starts with, read from its directory.
pub struct Start {
    pub identity: Identity,
    pub hard_state: HardState,
    pub base: LogBase,
    /// The whole log behind the base.
    pub entries: Vec<LogEntry>,
    pub configuration: ConfState,
    /// What the apply side knows after loading; `None` while there is no cluster.
    pub loaded: Option<InstalledReport>,
    pub now_us: Micros,
    pub wall_us: u64,
}

pub struct Driver {
    node: Node,
    empty_peers: EmptyPeers,
    sessions: Sessions,
    reads: Reads,
    leases: Leases,
    leader: Leader,
    membership: Membership,
    clock: ClusterClock,
    compaction: Compaction,
    integrity: Integrity,
    next_tick_us: Micros,
    next_report_us: Micros,
    revision: u64,
    live_tasks: u64,
    /// Commands to pack (leader) in the order they came.
    incoming_commands: Vec<Command>,
    heartbeats: LocalHeartbeats,
    transfers: Transfers,
    snapshots: Snapshots,
    known_leader: (u64, u64),
    /// Its name was announced too; else that follows the entry that admitted it.
    leader_name_known: bool,
    elections: u64,
    leader_changes: u64,
    observers: Observers,
}

impl Driver {
    pub fn new(mut config: Config, start: Start) -> Result<Self, ConsensusError> {
        config.consensus.seed = config.incarnation;
        let mut driver = Self {
            sessions: Sessions::new(config.incarnation),
            reads: Reads::new(config.incarnation),
            compaction: Compaction::new(0, 0),
            integrity: Integrity::default(),
            empty_peers: EmptyPeers::default(),
            leases: Leases::default(),
            leader: Leader::default(),
            membership: Membership::default(),
            clock: ClusterClock::default(),
            next_tick_us: start.now_us + config.tick_us,
            next_report_us: start.now_us,
            revision: 0,
            live_tasks: 0,
            incoming_commands: Vec::new(),
            heartbeats: LocalHeartbeats::default(),
            transfers: Transfers::default(),
            snapshots: Snapshots::default(),
            known_leader: (0, 0),
            leader_name_known: true,
            elections: 0,
            leader_changes: 0,
            observers: Observers::default(),
            node: Node {
                config,
                identity: start.identity,
                consensus: None,
                peers: Peers::default(),
                now_us: start.now_us,
                wall_us: start.wall_us,
                applied_index: 0,
                hash: [0; 16],
                machine_version: 0,
                load_bp: None,
                alerts: BTreeSet::new(),
                effects: Vec::new(),
            },
        };
        if driver.node.identity.cluster_id != 0 {
            let base = (start.base.index, start.base.term);
            let (hard_state, configuration, entries) = (start.hard_state, start.configuration, start.entries);
            match start.loaded {
                Some(loaded) => driver.start_consensus(hard_state, configuration, base, entries, loaded)?,
                None => driver.start_without_state(hard_state, base, entries)?,
            }
        } else {
            driver.try_bootstrap()?;
        }
        Ok(driver)
    }

    pub(crate) fn start_consensus(
        &mut self,
        hard_state: HardState,
        configuration: ConfState,
        base: (u64, u64),
        entries: Vec<LogEntry>,
        loaded: InstalledReport,
    ) -> Result<(), ConsensusError> {
        let applied_index = loaded.report.index;
        let mut compaction = Compaction::new(applied_index, base.0);
        entries.iter().for_each(|e| compaction.appended(e.index, e.data.len() as u64));
        let start =
            consensus::Start { raft_id: self.node.identity.raft_id, hard_state, configuration, base, entries, applied_index };
        let mut consensus = Consensus::new(&self.node.config.consensus, start)?;
        // A single voter leads at once.
        if consensus.configuration().voters == [self.node.identity.raft_id] {
            consensus.campaign()?;
        }
        self.node.consensus = Some(consensus);
        self.compaction = compaction;
        // Rows without an entry hold no stamp yet.
        if let Some(bootstrap) = &self.node.identity.bootstrap {
            self.clock.observe(bootstrap.seed.as_ref().map_or(bootstrap.wall_us, |seed| seed.cluster_us), self.node.now_us);
        }
        self.node.effects.push(Effect::Apply(ApplyInput::Session { session: self.sessions.session() }));
        self.loaded(loaded);
        Ok(())
    }

    /// A member whose log is sound and whose state is not: fenced until it has installed another one.
    fn start_without_state(
        &mut self,
        hard_state: HardState,
        base: (u64, u64),
        entries: Vec<LogEntry>,
    ) -> Result<(), ConsensusError> {
        let raft_id = self.node.identity.raft_id;
        let configuration = ConfState::default();
        let mut compaction = Compaction::new(base.0, base.0);
        entries.iter().for_each(|e| compaction.appended(e.index, e.data.len() as u64));
        let start = consensus::Start { raft_id, hard_state, configuration, base, entries, applied_index: base.0 };
        let mut consensus = Consensus::new(&self.node.config.consensus, start)?;
        consensus.set_fenced(true);
        self.node.consensus = Some(consensus);
        self.compaction = compaction;
        self.integrity = Integrity::without_state();
        self.node.effects.push(Effect::Apply(ApplyInput::Session { session: self.sessions.session() }));
        Ok(())
    }

    fn loaded(&mut self, loaded: InstalledReport) {
        let report = loaded.report;
        self.node.applied_index = report.index;
        self.sessions.set_open(loaded.session_known);
        self.leases.reset_agents(&report.agents);
        let agents_known = AppliedReport { agents: Vec::new(), ..report };
        self.applied(agents_known);
        self.integrity_handler().loaded();
    }

    pub(crate) fn integrity_handler(&mut self) -> IntegrityHandler<'_> {
        IntegrityHandler {
            installing: self.snapshots.is_installing(),
            node: &mut self.node,
            integrity: &mut self.integrity,
            leader: &mut self.leader,
            reads: &mut self.reads,
            heartbeats: &mut self.heartbeats,
            leases: &self.leases,
            compaction: &self.compaction,
        }
    }

    pub(crate) fn membership_handler(&mut self) -> MembershipHandler<'_> {
        MembershipHandler {
            node: &mut self.node,
            membership: &mut self.membership,
            leader: &mut self.leader,
            reads: &mut self.reads,
            compaction: &mut self.compaction,
        }
    }

    pub(crate) fn observers_handler(&mut self) -> ObserversHandler<'_> {
        ObserversHandler {
            node: &mut self.node,
            observers: &mut self.observers,
            leader: &mut self.leader,
            sessions: &mut self.sessions,
            compaction: &mut self.compaction,
        }
    }

    /// Says what is wrong with the state that this node was started without.
    pub fn explain_fence(&mut self, reason: String) {
        self.integrity.explain_fence(reason);
    }

    /// The consensus below: term, role, indexes, configuration. `None` without a cluster.
    pub fn consensus(&self) -> Option<&Consensus> {
        self.node.consensus.as_ref()
    }

    pub fn is_leader(&self) -> bool {
        self.node.is_leader()
    }

    /// When the driver wants to be ticked next, in monotonic time.
    pub fn next_wake_us(&self) -> Micros {
        self.observers.due_us().map_or(self.next_tick_us, |due| due.clamp(self.node.now_us, self.next_tick_us))
    }

    pub fn identity(&self) -> &Identity {
        &self.node.identity
    }

    /// Number of this process's session.
    pub fn session(&self) -> u64 {
        self.sessions.session()
    }
}
