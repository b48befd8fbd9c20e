//! [`Driver`] is the Raft side of a node. It consumes `Event`s and produces `Effect`s.
//!
//! This file defines its state and startup. The `inputs` module handles events, and `round` produces effects.
//!
//! Invariants:
//! * Messages are sent, entries are applied and callers are notified in the order of the effects.
//! * A proposal completes only from this node's own applied state, or when its deadline passes.
//! * A node that belongs to no cluster neither votes nor campaigns.

pub(crate) mod bootstrap;
mod entry_pacer;
mod health_checks;
mod inputs;
pub(crate) mod leader;
pub(crate) mod node;
mod round;
pub(crate) mod view;

use std::collections::BTreeSet;

use codec::command::Command;
use codec::log::{ConfState, HardState, Identity, LogBase};
use consensus::{Consensus, ConsensusError};

use crate::clock::{ClusterClock, WallJump};
use crate::compaction::Compaction;
use crate::compaction::snapshots::Snapshots;
use crate::config::Config;
use crate::driver::bootstrap::EmptyPeers;
use crate::driver::leader::Leader;
use crate::driver::node::Node;
use crate::effect::Effect;
use crate::event::{AppliedReport, ApplyInput, InstalledReport, Micros};
use crate::health::Health;
use crate::health::slow_syncs::SlowSyncs;
use crate::heartbeats::LocalHeartbeats;
use crate::integrity::{Integrity, IntegrityHandler};
use crate::leases::Leases;
use crate::membership::peers::Peers;
use crate::membership::{Membership, MembershipHandler};
use crate::observers::{Observers, ObserversHandler};
use crate::proposers::Proposers;
use crate::reads::Reads;
use crate::saved_entries::SavedEntries;
use crate::transfer::Transfers;

/// The data that a node starts with, read from its data directory.
pub struct Start {
    pub identity: Identity,
    pub hard_state: HardState,
    pub base: LogBase,
    /// All log entries after `base`, the point up to which the log has been truncated.
    pub entries: SavedEntries,
    pub configuration: ConfState,
    /// The apply side's report after loading the state, or `None` if the node has no cluster or no usable state.
    pub loaded: Option<InstalledReport>,
    pub now_us: Micros,
    pub wall_us: u64,
}

pub struct Driver {
    node: Node,
    empty_peers: EmptyPeers,
    proposers: Proposers,
    reads: Reads,
    leases: Leases,
    leader: Leader,
    membership: Membership,
    clock: ClusterClock,
    wall_jump: WallJump,
    compaction: Compaction,
    integrity: Integrity,
    next_tick_us: Micros,
    next_report_us: Micros,
    slow_syncs: SlowSyncs,
    /// The earliest time at which this node may next request status reports from other nodes, to compare its speed with theirs.
    next_ask_us: Micros,
    revision: u64,
    live_tasks: u64,
    backlog_bytes: u64,
    /// Commands that the leader still has to pack into entries, in arrival order.
    incoming_commands: Vec<Command>,
    heartbeats: LocalHeartbeats,
    transfers: Transfers,
    /// True once the process has begun to shut down. The node then stops expiring leases and locks.
    is_closing: bool,
    /// True while a restored cluster is on hold, during which cluster time stands still.
    is_held: bool,
    snapshots: Snapshots,
    known_leader: (u64, u64),
    /// True if the current leader has been announced with its node name. The name is unknown until this node has applied the log
    /// entry that added the leader to the cluster.
    leader_name_known: bool,
    elections: u64,
    leader_changes: u64,
    observers: Observers,
}

impl Driver {
    pub fn new(mut config: Config, start: Start) -> Result<Self, ConsensusError> {
        config.consensus.seed = config.incarnation;
        let mut driver = Self {
            proposers: Proposers::new(config.incarnation),
            reads: Reads::new(config.incarnation),
            compaction: Compaction::new(0, 0),
            integrity: Integrity::default(),
            empty_peers: EmptyPeers::default(),
            leases: Leases::default(),
            leader: Leader::default(),
            membership: Membership::default(),
            clock: ClusterClock::default(),
            wall_jump: WallJump::default(),
            next_tick_us: start.now_us + config.tick_us,
            next_report_us: start.now_us,
            slow_syncs: SlowSyncs::default(),
            next_ask_us: 0,
            revision: 0,
            live_tasks: 0,
            backlog_bytes: 0,
            incoming_commands: Vec::new(),
            heartbeats: LocalHeartbeats::default(),
            transfers: Transfers::default(),
            is_closing: false,
            is_held: false,
            snapshots: Snapshots::default(),
            known_leader: (0, 0),
            leader_name_known: true,
            elections: 0,
            leader_changes: 0,
            observers: Observers::default(),
            node: Node {
                health: Health::new(config.election_us_max()),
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
                capacity_bytes: 0,
                alerts: BTreeSet::new(),
                is_report_due: false,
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
        entries: SavedEntries,
        loaded: InstalledReport,
    ) -> Result<(), ConsensusError> {
        let applied_index = loaded.report.index;
        self.compaction.restart(applied_index, base.0);
        entries.count_in(&mut self.compaction);
        let SavedEntries { entries, loaded_from, .. } = entries;
        let start =
            consensus::Start { raft_id: self.node.identity.raft_id, hard_state, configuration, base, entries, applied_index };
        let mut consensus = Consensus::new(&self.node.config.consensus, start)?;
        consensus.unload_below(loaded_from);
        // The only voter of a cluster becomes leader immediately.
        if consensus.configuration().voters == [self.node.identity.raft_id] {
            consensus.campaign()?;
        }
        self.node.consensus = Some(consensus);
        // The state has no cluster time until the first entry is applied, so start the clock from the time at which the cluster
        // was created.
        if let Some(bootstrap) = &self.node.identity.bootstrap {
            self.clock.observe(bootstrap.seed.as_ref().map_or(bootstrap.wall_us, |seed| seed.cluster_us), self.node.now_us);
        }
        self.node.effects.push(Effect::Apply(ApplyInput::Proposer { proposer: self.proposers.proposer() }));
        self.loaded(loaded);
        Ok(())
    }

    /// Starts a member whose log is intact but whose state is damaged. It serves no state (it is fenced) until it has installed a
    /// snapshot.
    fn start_without_state(
        &mut self,
        hard_state: HardState,
        base: (u64, u64),
        entries: SavedEntries,
    ) -> Result<(), ConsensusError> {
        let raft_id = self.node.identity.raft_id;
        let configuration = ConfState::default();
        self.compaction.restart(base.0, base.0);
        entries.count_in(&mut self.compaction);
        let SavedEntries { entries, loaded_from, .. } = entries;
        let start = consensus::Start { raft_id, hard_state, configuration, base, entries, applied_index: base.0 };
        let mut consensus = Consensus::new(&self.node.config.consensus, start)?;
        consensus.unload_below(loaded_from);
        consensus.set_fenced(true);
        self.node.consensus = Some(consensus);
        self.integrity = Integrity::without_state();
        self.node.effects.push(Effect::Apply(ApplyInput::Proposer { proposer: self.proposers.proposer() }));
        Ok(())
    }

    fn loaded(&mut self, loaded: InstalledReport) {
        let report = loaded.report;
        self.node.applied_index = report.index;
        self.proposers.set_open(loaded.proposer_known);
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
            proposers: &mut self.proposers,
            compaction: &mut self.compaction,
        }
    }

    /// Sets the reason to report for a node that started without a usable state.
    pub fn explain_fence(&mut self, reason: String) {
        self.integrity.explain_fence(reason);
    }

    /// Returns the Raft state (term, role, indexes, configuration), or `None` if the node has no cluster.
    pub fn consensus(&self) -> Option<&Consensus> {
        self.node.consensus.as_ref()
    }

    pub fn is_leader(&self) -> bool {
        self.node.is_leader()
    }

    /// Returns the monotonic time at which the driver needs its next tick. That is earlier than the regular tick if a paced
    /// entry or a message to observers is due before it.
    pub fn next_wake_us(&self) -> Micros {
        let now_us = self.node.now_us;
        let due = [self.observers.due_us(), self.leader.paced_until_us.filter(|until_us| *until_us > now_us)];
        due.into_iter().flatten().fold(self.next_tick_us, |wake_us, due_us| wake_us.min(due_us.max(now_us)))
    }

    pub fn identity(&self) -> &Identity {
        &self.node.identity
    }

    /// Returns the id of this process's proposer.
    pub fn proposer(&self) -> u64 {
        self.proposers.proposer()
    }
}
