//! Tracks the other members: their identity, their reachability and their status reports.

use std::collections::BTreeMap;

use codec::peer::{Hello, NodeReport};
use codec::row::{DrainState, MemberRole};

use crate::driver::view::{MemberView, role_name};
use crate::event::{Member, Micros};
use crate::health::slow_syncs;
use crate::integrity::hashes::{Hash, Hashes};
use crate::membership::moves::Endpoint;

/// Time without a message after which a member is `suspect`. After `DOWN_US` it is `down`.
const SUSPECT_US: Micros = 1_500_000;
const DOWN_US: Micros = 5_000_000;
/// Clock difference between nodes that raises an alert.
const CLOCK_SKEW_US_MAX: i64 = 500_000;

#[derive(Default)]
struct Peer {
    up: bool,
    heard_us: Option<Micros>,
    heard_wall_us: u64,
    report: Option<NodeReport>,
    reported_us: Micros,
    clock_skew_us: i64,
}

#[derive(Default)]
pub struct Peers {
    members: Vec<Member>,
    peers: BTreeMap<u64, Peer>,
    /// This node's state hashes and those received from peers.
    pub(crate) hashes: Hashes,
}

impl Peers {
    pub fn set_members(&mut self, members: Vec<Member>) {
        self.members = members;
    }

    pub fn members(&self) -> &[Member] {
        &self.members
    }

    pub fn node_id(&self, raft_id: u64) -> Option<&str> {
        self.members.iter().find(|m| m.raft_id == raft_id && raft_id != 0).map(|m| m.node_id.as_str())
    }

    pub fn raft_id(&self, node_id: &str) -> Option<u64> {
        self.members.iter().find(|m| m.node_id == node_id && m.raft_id != 0).map(|m| m.raft_id)
    }

    /// Returns the Raft ids of the other voters and learners. Observers are excluded, because messages reach them through the
    /// nodes that they follow.
    pub fn others(&self, own: u64) -> Vec<u64> {
        let logged = self.members.iter().filter(|m| m.role != MemberRole::Observer);
        logged.map(|m| m.raft_id).filter(|id| *id != own && *id != 0).collect()
    }

    /// Returns true if a message was received from the member recently.
    pub fn fresh(&self, raft_id: u64, now_us: Micros) -> bool {
        self.peers.get(&raft_id).and_then(|p| p.heard_us).is_some_and(|at| now_us < at + SUSPECT_US)
    }

    /// Returns the HTTP address that the member reported.
    pub fn http_address(&self, raft_id: u64) -> String {
        let report = self.peers.get(&raft_id).and_then(|p| p.report.as_ref());
        report.map(|r| r.http_address.clone()).unwrap_or_default()
    }

    /// Returns the highest state machine version that the member supports, or `None` if it has not reported yet.
    pub fn machine_version_max(&self, raft_id: u64) -> Option<u32> {
        Some(self.peers.get(&raft_id)?.report.as_ref()?.machine_version_max)
    }

    /// Returns this node's state hash after an entry, if it is still kept.
    pub fn hash_at(&self, index: u64) -> Option<[u8; 16]> {
        self.hashes.own_at(index)
    }

    pub fn remember_hashes(&mut self, hashes: impl IntoIterator<Item = (u64, Hash)>) {
        self.hashes.applied(hashes);
    }

    pub fn forget_hashes(&mut self) {
        self.hashes.replaced();
    }

    pub fn is_up(&self, raft_id: u64) -> bool {
        self.peers.get(&raft_id).is_some_and(|p| p.up)
    }

    pub fn heard_at_us(&self, raft_id: u64) -> Option<Micros> {
        self.peers.get(&raft_id)?.heard_us
    }

    /// Returns the Raft ids of this node and all recently reachable peers.
    pub fn alive(&self, own: u64, now_us: Micros) -> Vec<u64> {
        let fresh = self.peers.iter().filter(|(_, p)| p.heard_us.is_some_and(|at| now_us < at + SUSPECT_US));
        std::iter::once(own).chain(fresh.map(|(id, _)| *id).filter(|id| *id != own)).collect()
    }

    pub fn up(&mut self, hello: &Hello) {
        self.peers.entry(hello.raft_id).or_default().up = true;
    }

    pub fn down(&mut self, raft_id: u64) {
        if let Some(peer) = self.peers.get_mut(&raft_id) {
            peer.up = false;
        }
    }

    pub fn heard(&mut self, raft_id: u64, now_us: Micros, wall_us: u64) {
        let peer = self.peers.entry(raft_id).or_default();
        peer.heard_us = Some(now_us);
        peer.heard_wall_us = wall_us;
    }

    pub fn reported(&mut self, raft_id: u64, report: NodeReport, now_us: Micros, wall_us: u64) {
        let peer = self.peers.entry(raft_id).or_default();
        peer.clock_skew_us = report.wall_us as i64 - wall_us as i64;
        peer.report = Some(report);
        peer.reported_us = now_us;
    }

    /// Returns the member's last report, unless the next one is overdue.
    pub fn recent_report(&self, raft_id: u64, now_us: Micros) -> Option<&NodeReport> {
        self.peers.get(&raft_id).filter(|peer| now_us < peer.reported_us + SUSPECT_US)?.report.as_ref()
    }

    /// Returns the reason why the member did not follow the current log at its last report, or "" if it did.
    pub fn lagging(&self, raft_id: u64) -> &str {
        let report = self.peers.get(&raft_id).and_then(|peer| peer.report.as_ref());
        report.map_or("it has not reported its progress yet", |report| &report.lagging)
    }

    /// Returns the largest backlog for which all of the other voters have memory, or `None` if none of them has reported it.
    ///
    /// A node that is short of memory may be slow, so its last report counts until it is down.
    pub fn least_capacity(&self, voters: &[u64], now_us: Micros) -> Option<u64> {
        let peers = voters.iter().filter_map(|id| self.peers.get(id));
        let reports = peers.filter(|peer| now_us < peer.reported_us + DOWN_US).filter_map(|peer| peer.report.as_ref());
        reports.map(|report| report.capacity_bytes).filter(|bytes| *bytes > 0).min()
    }

    /// Returns the names of the voters from which this node receives nothing, although another voter does.
    pub fn unheard_but_alive(&self, voters: &[u64], own: u64, now_us: Micros) -> Vec<String> {
        let reports = || voters.iter().filter_map(|id| self.recent_report(*id, now_us));
        let is_alive = |id: &u64| reports().any(|report| !report.silent.contains(id));
        // `fresh` would not do, because a peer also answers the handshake of a connection that this node has opened.
        let unheard = voters.iter().filter(|id| **id != own && self.recent_report(**id, now_us).is_none());
        unheard.filter(|id| is_alive(id)).filter_map(|id| self.node_id(*id)).map(str::to_owned).collect()
    }

    /// Returns the unconfirmed addresses that this node (`own`) or another member uses, by node name.
    pub fn moved(&self, own: &[Endpoint], now_us: Micros) -> BTreeMap<String, String> {
        let reports = self.members.iter().filter_map(|member| self.recent_report(member.raft_id, now_us));
        let reported = reports.flat_map(|report| &report.moved).map(|new| (new.node_id.clone(), new.address.clone()));
        let is_unconfirmed =
            |(node_id, address): &Endpoint| self.members.iter().any(|m| m.node_id == *node_id && m.address != *address);
        reported.chain(own.iter().cloned()).filter(is_unconfirmed).collect()
    }

    /// Returns how far this node's clock is ahead of the time that most reachable nodes have reached, or 0 for ordinary skew.
    pub fn ahead_of_majority_us(&self, now_us: Micros) -> u64 {
        let reachable = self.peers.iter().filter(|(id, peer)| peer.report.is_some() && self.fresh(**id, now_us));
        let mut skews: Vec<i64> = reachable.map(|(_, peer)| peer.clock_skew_us).chain([0]).collect();
        skews.sort_unstable();
        let ahead_us = skews[(skews.len() - 1) / 2].min(0).unsigned_abs();
        if ahead_us > machine::CLOCK_JUMP_US { ahead_us } else { 0 }
    }

    /// Counts the given voters that were recently reachable, including this node.
    pub fn reachable(&self, voters: &[u64], own: u64, now_us: Micros) -> usize {
        let fresh =
            |id: &&u64| **id == own || self.peers.get(*id).and_then(|p| p.heard_us).is_some_and(|at| now_us < at + SUSPECT_US);
        voters.iter().filter(fresh).count()
    }

    /// Returns the members that have reported damaged state, or recovery from it, which the log does not record yet. Each comes
    /// with the reason for the damage, which is empty if the member has recovered.
    pub fn fences(&self, own: u64) -> Vec<(String, String)> {
        let said = |member: &Member| match member.raft_id {
            id if id == own => Some(""),
            id => self.peers.get(&id)?.report.as_ref().map(|report| report.fenced.as_str()),
        };
        let news = self.members.iter().filter_map(|member| {
            let reason = said(member).filter(|reason| reason.is_empty() == member.fenced)?;
            Some((member.node_id.clone(), reason.to_owned()))
        });
        news.collect()
    }

    pub fn alerts(&self) -> Vec<String> {
        let mut alerts = Vec::new();
        for member in &self.members {
            let Some(peer) = self.peers.get(&member.raft_id) else { continue };
            if let Some(fenced) = peer.report.as_ref().map(|r| r.fenced.as_str()).filter(|f| !f.is_empty()) {
                alerts.push(format!("{} has fenced itself: {fenced}", member.node_id));
            }
            if peer.up && peer.report.as_ref().is_some_and(|report| report.has_slow_disk) {
                alerts.push(slow_syncs::alert(&member.node_id));
            }
            if peer.clock_skew_us.abs() > CLOCK_SKEW_US_MAX {
                alerts.push(format!(
                    "clock of {} is {} ms away from this node's clock. Synchronize the clocks with NTP",
                    member.node_id,
                    peer.clock_skew_us / 1_000
                ));
            }
        }
        alerts
    }

    /// Returns the members as shown by `/cluster/nodes`. `own_view` is used for this node.
    pub fn views(&self, own: u64, own_view: &MemberView, now_us: Micros) -> Vec<MemberView> {
        self.members.iter().map(|m| if m.raft_id == own { own_view.clone() } else { self.view(m, now_us) }).collect()
    }

    fn view(&self, member: &Member, now_us: Micros) -> MemberView {
        let mut view = MemberView {
            node_id: member.node_id.clone(),
            raft_id: member.raft_id,
            address: member.address.clone(),
            ..MemberView::default()
        };
        let peer = self.peers.get(&member.raft_id);
        let silent_us = peer.and_then(|p| p.heard_us).map(|at| now_us.saturating_sub(at));
        view.status = match (silent_us, member.drain) {
            (None, _) => "down",
            (Some(silent), _) if silent >= DOWN_US => "down",
            (Some(silent), _) if silent >= SUSPECT_US => "suspect",
            _ if peer.and_then(|p| p.report.as_ref()).is_some_and(|r| !r.fenced.is_empty()) => "damaged",
            (_, drain) => {
                view.lagging = self.lagging(member.raft_id).to_owned();
                reachable_status(&view.lagging, drain)
            }
        };
        view.role = "follower";
        if let Some(peer) = peer {
            view.heard_wall_us = peer.heard_wall_us;
            if let Some(report) = &peer.report {
                view.role = role_name(&report.role);
                view.http_address = report.http_address.clone();
                view.version = report.version.clone();
                view.agents = Some(report.agents);
                view.load_bp = <[u32; 3]>::try_from(report.load_bp.as_slice()).ok();
                view.clock_skew_us = Some(peer.clock_skew_us);
                view.match_index = Some(report.applied_index);
            }
        }
        view
    }
}

/// Returns the status of a reachable member. `lagging` is the reason why it lags, or empty.
pub fn reachable_status(lagging: &str, drain: DrainState) -> &'static str {
    match drain {
        _ if !lagging.is_empty() => "lagging",
        DrainState::None => "healthy",
        DrainState::Draining => "draining",
        DrainState::Drained => "drained",
    }
}
