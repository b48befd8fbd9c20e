//! Judges a voter's or learner's health at each tick, exchanges status reports, and moves leadership away from a slow leader.

use codec::peer::{Lane, NewAddress, NodePace, NodeReport, PeerBody};
use codec::row::DrainState;
use consensus::Consensus;

use crate::driver::Driver;
use crate::effect::Effect;
use crate::event::Micros;
use crate::health::{Lag, Pace, Position};

/// Interval at which a node asks for reports while it needs them.
const ASK_US: Micros = 100_000;
/// A transfer blocks writes, so one that has failed is repeated only after this many election timeouts.
const TIMEOUTS_BETWEEN_TRANSFERS: u64 = 3;

impl Driver {
    /// Call this once per tick of Raft.
    pub(super) fn check_health(&mut self) {
        let Some(consensus) = &self.node.consensus else { return };
        let position = self.position(consensus);
        let tick_us = self.node.config.tick_us;
        let (lag, service) = (self.node.health.lag(), self.node.health.service());
        self.node.health.advance(tick_us, &position);
        self.slow_syncs.tick(position.sync_wait_us.unwrap_or(0), self.node.now_us, tick_us);
        if self.node.health.service() != service {
            self.node.effects.push(Effect::ServiceChanged(self.node.health.service()));
        }
        if self.node.health.lag() != lag {
            self.node.is_report_due = true;
        }
        if self.node.health.needs_reports() && self.node.now_us >= self.next_ask_us {
            self.ask_for_reports();
        }
        self.hand_over_if_slow();
    }

    fn position(&self, consensus: &Consensus) -> Position {
        let (own, now_us) = (self.node.identity.raft_id, self.node.now_us);
        let report_of = |raft_id: u64| self.node.peers.recent_report(raft_id, now_us);
        let leaders_report = self.node.leader_peer().and_then(report_of);
        let current_index = match leaders_report {
            Some(report) => Some(report.applied_index.max(consensus.commit_index())),
            None => self.leader.is_established().then_some(self.node.applied_index),
        };
        Position {
            has_leader: consensus.leader() != 0,
            is_unheard: leaders_report.is_some_and(|report| report.silent.contains(&own)),
            sync_wait_us: consensus.sync_wait_ticks().map(|ticks| ticks as u64 * self.node.config.tick_us),
            synced_index: consensus.persisted_index(),
            commit_index: consensus.commit_index(),
            applied_index: self.node.applied_index,
            current_index,
            others: self.nodes_to_compare().into_iter().filter_map(report_of).filter_map(pace_of).collect(),
        }
    }

    /// Returns the leader or, on the leader, the other voters.
    fn nodes_to_compare(&self) -> Vec<u64> {
        match &self.node.consensus {
            Some(consensus) if self.node.is_leader() => {
                consensus.configuration().voters.iter().copied().filter(|id| *id != self.node.identity.raft_id).collect()
            }
            _ => self.node.leader_peer().into_iter().collect(),
        }
    }

    fn ask_for_reports(&mut self) {
        for to in self.nodes_to_compare() {
            self.next_ask_us = self.node.now_us + ASK_US;
            self.send_report(to, true);
        }
    }

    pub(super) fn report_if_due(&mut self) {
        if !std::mem::take(&mut self.node.is_report_due) {
            return;
        }
        for to in self.node.peers.others(self.node.identity.raft_id) {
            self.send_report(to, false);
        }
    }

    pub(super) fn send_report(&mut self, to: u64, wants_reply: bool) {
        let node = &self.node;
        let Some(consensus) = &node.consensus else { return };
        let mut silent = node.peers.others(node.identity.raft_id);
        silent.retain(|id| !node.peers.fresh(*id, node.now_us));
        let Pace { slowest_sync_us, slowest_apply_us, .. } = self.node.health.pace();
        let moved = self.membership.moved().iter().cloned();
        let report = NodeReport {
            applied_index: node.applied_index,
            flushed_index: self.compaction.flushed_index(),
            hash_index: node.applied_index,
            hash: node.hash.to_vec(),
            load_bp: node.load_bp.map(|l| l.to_vec()).unwrap_or_default(),
            wall_us: node.wall_us,
            http_address: node.config.http_address.clone(),
            version: node.config.version.clone(),
            agents: self.leases.live_agents() as u32,
            role: consensus.role().name().into(),
            machine_version_max: machine::MACHINE_VERSION,
            lagging: self.node.health.reason().to_owned(),
            pace: Some(NodePace { slowest_sync_us, slowest_apply_us }),
            silent,
            wants_reply,
            has_slow_disk: self.slow_syncs.is_disk_slow(),
            moved: moved.map(|(node_id, address)| NewAddress { node_id, address }).collect(),
            capacity_bytes: node.capacity_bytes,
            fenced: self.integrity.fenced().unwrap_or_default().to_owned(),
        };
        self.node.send(to, Lane::Control, PeerBody::NodeReport(report));
    }

    /// Transfers leadership to a voter that is ahead of this node (invariants.md: slow-leader-hands-over).
    ///
    /// The followers can commit an entry without the leader, but the leader assigns tasks only after it has applied the entry.
    fn hand_over_if_slow(&mut self) {
        let is_slow = matches!(self.node.health.lag(), Some(Lag::SlowLog | Lag::StalledState));
        let may_transfer = self.node.is_leader() && self.node.now_us >= self.leader.next_transfer_us;
        if !is_slow || !may_transfer || mutant::active("slow-leader-keeps-leading") {
            return;
        }
        let peers = &self.node.peers;
        let is_ahead = |id: u64| {
            let report = peers.recent_report(id, self.node.now_us);
            report.is_some_and(|report| report.lagging.is_empty() && report.applied_index > self.node.applied_index)
        };
        let may_lead =
            |id: u64| peers.members().iter().any(|one| one.raft_id == id && !one.fenced && one.drain == DrainState::None);
        let target = self.node.most_caught_up_of(|id| is_ahead(*id) && may_lead(*id));
        if let (Some(to), Some(consensus)) = (target, &mut self.node.consensus)
            && !consensus.transferring()
        {
            consensus.transfer_leader(to);
            self.leader.next_transfer_us = self.node.now_us + TIMEOUTS_BETWEEN_TRANSFERS * self.node.config.election_us_max();
        }
    }
}

fn pace_of(report: &NodeReport) -> Option<Pace> {
    let NodePace { slowest_sync_us, slowest_apply_us } = report.pace?;
    Some(Pace { applied_index: report.applied_index, slowest_sync_us, slowest_apply_us })
}
