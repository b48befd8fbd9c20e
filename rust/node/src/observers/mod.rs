//! Serves observers from voters and learners. Observers form a tree, in which each observer (a child) receives the log from one
//! other node (its parent).
//!
//! Log entries are streamed down the tree, and status reports are forwarded up. The leader registers observers as members and
//! publishes the placement, which assigns a parent to each observer.
//!
//! A placement carries the leader's term and an increasing version, and a node forwards it only if it is newer than the last one.
//! Placements are not written to the log.

pub(crate) mod observer;
mod tail;
pub(crate) mod tree;

use std::collections::{BTreeMap, BTreeSet};

use codec::command::{AddMember, AdmitMember, Body, RemoveMember, SettleMember};
use codec::log::{ConfState, LogEntry};
use codec::peer::{Hello, Lane, PeerBody};
use codec::row::{MemberRole, MemberState};
use codec::tail::{ObserverRegister, ObserverReports, PlacedObserver, PlacedVoter, Placement, TailReason};
use consensus::{Consensus, SnapshotMeta};

use crate::compaction::Compaction;
use crate::compaction::holds::Positions;
use crate::driver::leader::Leader;
use crate::driver::node::Node;
use crate::driver::view::MemberView;
use crate::effect::Effect;
use crate::event::{Member, Micros, Token};
use crate::observers::observer::show_observer;
use crate::observers::tail::{FETCH_BIT, Source, Tail, TailEffect};
use crate::observers::tree::{REPORT_US_MAX, Root, Seat, place};
use crate::proposers::Proposers;

/// Maximum interval at which observers' status reports are forwarded to the leader, and at which the leader publishes each
/// observer's assigned parent.
const REPORT_US: Micros = 1_000_000;
/// After a membership change, the leader publishes the observers' assigned parents at most this often.
const PUBLISH_US: Micros = 100_000;
/// Time allowed for an observer to move to its new parent and for its report to reach the leader.
const SETTLE_US: Micros = 4_000_000;
/// Delay before a registration step that had no effect is retried.
const REGISTER_RETRY_US: Micros = 1_000_000;
const REGISTER_TIMEOUT_US: Micros = 5_000_000;
/// Maximum number of observers that can wait for registration.
const REGISTERING_MAX: usize = 1_024;
/// Bit that marks the tokens of the node's internal proposals, which no caller waits for.
pub(super) const OWN_TOKENS: Token = 1 << 63;

struct Registering {
    ask: ObserverRegister,
    /// The last registration step that was proposed, and when.
    tried: Option<(&'static str, Micros)>,
}

#[derive(Default)]
pub(super) struct Observers {
    tail: Tail,
    /// Observers that are connected to this node.
    links: BTreeSet<u64>,
    /// The newest assignment of observers to parent nodes that this node has published or received.
    placement: Option<Placement>,
    /// Each observer's parent, and when that parent was assigned.
    parents: BTreeMap<u64, (u64, Micros)>,
    version: u64,
    publish_at_us: Micros,
    changed: bool,
    next_report_us: Micros,
    registering: BTreeMap<u64, Registering>,
    next_token: u64,
    /// The Raft configuration stored in the newest checkpoint.
    snapshot_configuration: ConfState,
}

impl Observers {
    pub(super) fn positions(&self) -> Positions {
        self.tail.positions().collect()
    }

    pub(super) fn down(&mut self, raft_id: u64) {
        self.links.remove(&raft_id);
        self.tail.left(raft_id, None);
    }

    pub(super) fn snapshot_made(&mut self, index: u64, term: u64, configuration: &ConfState) {
        self.snapshot_configuration = configuration.clone();
        self.tail.snapshot_made(index, term);
    }

    pub(super) fn checkpoint_dropped(&mut self, index: u64) {
        self.tail.checkpoint_dropped(index);
    }

    pub(super) fn snapshot_failed(&mut self, now_us: Micros) {
        self.tail.snapshot_failed(now_us);
    }

    /// Handles the end of a snapshot transfer. Returns true if the receiver was an observer, in which case Raft must not be
    /// notified.
    pub(super) fn snapshot_sent(&mut self, to: u64, installed: bool, now_us: Micros) -> bool {
        self.tail.snapshot_sent(to, installed, now_us)
    }

    pub(super) fn committed(&mut self, entries: &[LogEntry]) {
        self.tail.committed(entries);
    }

    pub(super) fn state_replaced(&mut self) {
        self.tail.forget_window();
    }

    pub(super) fn members_changed(&mut self) {
        self.changed = true;
    }

    /// Ends all log subscriptions before this node stops, so that the observers that follow it find another node.
    pub(super) fn stop(&mut self) {
        self.tail.end_all(TailReason::Left);
    }

    /// Returns the highest state machine version that an observer supports, according to the report that the leader last
    /// published.
    pub(super) fn machine_version_max(&self, raft_id: u64) -> Option<u32> {
        let placed = self.placement.as_ref()?.observers.iter().find(|observer| observer.raft_id == raft_id)?;
        Some(placed.report.as_ref()?.machine_version_max)
    }

    /// Returns when the observers that follow this node next need entries or a heartbeat, assuming that no event arrives.
    pub(super) fn due_us(&self) -> Option<Micros> {
        self.tail.due_us()
    }

    /// Fills in an observer's member view from the parent assignment and status report that the leader last published.
    pub(super) fn show(&self, node: &Node, view: &mut MemberView, member: &Member) {
        let placed = self.placement.as_ref().and_then(|p| p.observers.iter().find(|o| o.raft_id == member.raft_id));
        show_observer(view, placed, member.drain, node.wall_us, |id| node.peers.node_id(id).map(str::to_owned));
    }
}

/// Borrows the observer state and the other parts of the driver that serving and registering observers affects.
pub(super) struct ObserversHandler<'d> {
    pub(super) node: &'d mut Node,
    pub(super) observers: &'d mut Observers,
    pub(super) leader: &'d mut Leader,
    pub(super) proposers: &'d mut Proposers,
    pub(super) compaction: &'d mut Compaction,
}

impl ObserversHandler<'_> {
    // ---- inputs ------------------------------------------------------------------------------

    /// Handles a new connection from an observer. Returns false if the peer is not an observer.
    pub(super) fn up(&mut self, hello: &Hello) -> bool {
        if !hello.duplex {
            return false;
        }
        self.node.peers.up(hello);
        self.node.peers.heard(hello.raft_id, self.node.now_us, self.node.wall_us);
        self.observers.links.insert(hello.raft_id);
        if let Some(placement) = self.observers.placement.clone() {
            self.node.send(hello.raft_id, Lane::Control, PeerBody::Placement(placement));
        }
        true
    }

    pub(super) fn received(&mut self, from: u64, body: PeerBody) {
        match body {
            PeerBody::TailSubscribe(asked) => {
                let source = self.tail_source();
                self.observers.tail.subscribe(from, asked, &source, self.node.now_us);
            }
            PeerBody::TailAck(ack) => self.observers.tail.acknowledged(from, &ack, self.node.now_us),
            PeerBody::TailEnd(end) => self.observers.tail.left(from, Some(end.subscription)),
            PeerBody::ObserverReports(ObserverReports { reports }) => {
                self.observers.tail.reported(from, reports, self.node.now_us);
            }
            PeerBody::Placement(placement) => self.placement_heard(placement),
            PeerBody::ObserverRegister(ask) => self.register_observer(ask),
            // Observers never send entries to a voter, so other messages are ignored.
            _ => {}
        }
    }

    pub(super) fn fetched(&mut self, fetch: u64, entries: Vec<LogEntry>) {
        let source = self.tail_source();
        self.observers.tail.fetched(fetch, entries, &source, self.node.now_us);
    }

    // ---- outputs -----------------------------------------------------------------------------

    fn tail_source(&self) -> Source {
        let leader = self.node.consensus.as_ref().map_or(0, Consensus::leader);
        Source {
            // The children of a node that reports no leader look for another parent.
            leader: if self.node.health.service().is_slow { 0 } else { leader },
            term: self.node.consensus.as_ref().map_or(0, Consensus::term),
            root: self.node.identity.raft_id ^ self.node.config.incarnation,
            pulse: self.node.now_us,
            depth: 0,
            commit_index: self.node.consensus.as_ref().map_or(0, Consensus::commit_index),
            applied_index: self.node.applied_index,
            hash: self.node.hash,
            base_index: Some(self.node.consensus.as_ref().map_or(0, |c| c.base().0)),
        }
    }

    pub(super) fn serve(&mut self) {
        if self.node.consensus.is_none() {
            return;
        }
        let source = self.tail_source();
        for effect in self.observers.tail.serve(&source, |index| self.node.peers.hash_at(index), self.node.now_us) {
            match effect {
                TailEffect::Send { to, lane, body } => self.node.send(to, lane, body),
                TailEffect::Fetch { fetch, low, high, bytes_max } => {
                    self.node.effects.push(Effect::FetchEntries { fetch, low, high, bytes_max });
                }
                TailEffect::MakeSnapshot => self.compaction.make_snapshot(self.node),
                TailEffect::SendSnapshot { to, index, term } => {
                    self.compaction.holds.snapshot_sending(to, index);
                    let meta = SnapshotMeta { index, term, configuration: self.observers.snapshot_configuration.clone() };
                    let raft_message = consensus::snapshot_message(self.node.identity.raft_id, to, &meta);
                    self.node.effects.push(Effect::SendSnapshot { to, raft_message });
                }
            }
        }
    }

    /// Runs the periodic work for observers. The leader registers them and assigns their parents. Other nodes forward the
    /// observers' status reports to the leader.
    pub(super) fn tick(&mut self) {
        if self.node.is_leader() {
            self.step_registrations();
            self.publish();
        } else if self.node.now_us >= self.observers.next_report_us {
            self.observers.next_report_us = self.node.now_us + REPORT_US;
            let reports = self.observers.tail.reports(self.node.now_us, REPORT_US_MAX);
            if let Some(leader) = self.node.leader_peer()
                && !reports.is_empty()
            {
                self.node.send(leader, Lane::Control, PeerBody::ObserverReports(ObserverReports { reports }));
            }
        }
    }

    fn placement_heard(&mut self, placement: Placement) {
        let newer = |p: &Placement| (placement.term, placement.version) > (p.term, p.version);
        if self.node.is_leader() || !self.observers.placement.as_ref().is_none_or(newer) {
            return;
        }
        self.observers.parents = placement.observers.iter().map(|o| (o.raft_id, (o.parent, self.node.now_us))).collect();
        self.send_placement(placement);
    }

    fn send_placement(&mut self, placement: Placement) {
        for to in self.observers.links.clone() {
            self.node.send(to, Lane::Control, PeerBody::Placement(placement.clone()));
        }
        self.observers.placement = Some(placement);
    }

    // ---- leader only -------------------------------------------------------------------------

    fn publish(&mut self) {
        let Some(consensus) = &self.node.consensus else { return };
        let observers: Vec<&Member> = self.node.peers.members().iter().filter(|m| is_seated(m)).collect();
        if observers.is_empty() && self.observers.placement.as_ref().is_none_or(|p| p.observers.is_empty()) {
            return;
        }
        let last = self.observers.publish_at_us;
        let due = self.node.now_us >= last + REPORT_US || (self.observers.changed && self.node.now_us >= last + PUBLISH_US);
        if !due {
            return;
        }
        let (own, term) = (self.node.identity.raft_id, consensus.term());
        let reports = self.observers.tail.reports(self.node.now_us, REPORT_US_MAX);
        let report_of = |raft_id: u64| reports.iter().find(|r| r.raft_id == raft_id);
        let configuration = consensus.configuration();
        let roots = configuration.voters.iter().chain(&configuration.learners);
        let roots: Vec<Root> =
            roots.map(|id| Root { raft_id: *id, alive: *id == own || self.node.peers.fresh(*id, self.node.now_us) }).collect();
        let seat = |m: &&Member| {
            let report = report_of(m.raft_id);
            let actual = report.map_or(0, |r| r.parent);
            let (told, since) = self.observers.parents.get(&m.raft_id).copied().unwrap_or_default();
            // Right after a move, the observer's reports still name its old parent, so prefer the assigned parent.
            let settled = self.node.now_us >= since + SETTLE_US;
            Seat { raft_id: m.raft_id, alive: report.is_some(), wanted: if settled { [actual, told] } else { [told, actual] } }
        };
        let seats: Vec<Seat> = observers.iter().map(seat).collect();
        let parents = place(own, &roots, &seats);
        let placed = |m: &&Member| PlacedObserver {
            raft_id: m.raft_id,
            parent: parents.get(&m.raft_id).copied().unwrap_or(0),
            report: report_of(m.raft_id).cloned(),
        };
        let others_bytes = self.node.peers.least_capacity(&configuration.voters, self.node.now_us);
        let own_bytes = Some(self.node.capacity_bytes).filter(|bytes| *bytes > 0);
        let placement = Placement {
            capacity_bytes: others_bytes.into_iter().chain(own_bytes).min().unwrap_or(0),
            term,
            version: self.observers.version + 1,
            leader: own,
            observers: observers.iter().map(placed).collect(),
            voters_healthy: self.node.peers.reachable(&configuration.voters, own, self.node.now_us) as u32,
            voters: roots.iter().filter_map(|root| self.placed_voter(root, consensus)).collect(),
        };
        self.observers.version += 1;
        self.observers.publish_at_us = self.node.now_us;
        self.observers.changed = false;
        let since = |(child, parent): (u64, u64)| match self.observers.parents.get(&child) {
            Some((before, since)) if *before == parent => (child, (parent, *since)),
            _ => (child, (parent, self.node.now_us)),
        };
        self.observers.parents = parents.into_iter().map(since).collect();
        for to in self.node.peers.others(own) {
            self.node.send(to, Lane::Control, PeerBody::Placement(placement.clone()));
        }
        self.send_placement(placement);
    }

    fn placed_voter(&self, root: &Root, consensus: &Consensus) -> Option<PlacedVoter> {
        let member = self.node.peers.members().iter().find(|m| m.raft_id == root.raft_id)?;
        let is_self = root.raft_id == self.node.identity.raft_id;
        let matched = consensus.progress().iter().find(|p| p.raft_id == root.raft_id).map_or(0, |p| p.match_index);
        let lagging = if is_self { self.node.health.reason() } else { self.node.peers.lagging(root.raft_id) };
        Some(PlacedVoter {
            raft_id: root.raft_id,
            node_id: member.node_id.clone(),
            address: member.address.clone(),
            alive: root.alive,
            match_index: if is_self { consensus.last_index() } else { matched },
            http_address: if is_self {
                self.node.config.http_address.clone()
            } else {
                self.node.peers.http_address(root.raft_id)
            },
            lagging: lagging.to_owned(),
        })
    }

    /// Queues an observer's registration request on the leader. A follower forwards the request.
    fn register_observer(&mut self, ask: ObserverRegister) {
        if !self.node.is_leader() {
            if let Some(leader) = self.node.leader_peer() {
                self.node.send(leader, Lane::Control, PeerBody::ObserverRegister(ask));
            }
            return;
        }
        let known = self.observers.registering.contains_key(&ask.raft_id);
        if !known && self.observers.registering.len() < REGISTERING_MAX {
            self.observers.registering.insert(ask.raft_id, Registering { ask, tried: None });
        }
    }

    /// Proposes the next step of each observer's registration, based on the stored member list. The steps are to add the member,
    /// record its Raft id, and mark it as active. An observer with a new data directory replaces its old identity once that
    /// identity has stopped reporting.
    fn step_registrations(&mut self) {
        for (raft_id, mut registering) in std::mem::take(&mut self.observers.registering) {
            let ask = &registering.ask;
            let member = self.node.peers.members().iter().find(|m| m.node_id == ask.node_id);
            let node_id = ask.node_id.clone();
            let settle = |m: &Member| {
                let (state, role) = (m.state as i32, m.role as i32);
                Body::SettleMember(SettleMember { node_id: m.node_id.clone(), raft_id: m.raft_id, state, role })
            };
            let (step, body) = match member {
                None => {
                    let (address, role) = (ask.address.clone(), MemberRole::Observer as i32);
                    ("add", Body::AddMember(AddMember { node_id, address, role, alive: Vec::new() }))
                }
                // The name belongs to a voter or learner, so drop the request.
                Some(m) if m.role != MemberRole::Observer => continue,
                Some(m) if m.state == MemberState::Leaving => ("leave", settle(m)),
                Some(m) if m.raft_id == 0 => ("admit", Body::AdmitMember(AdmitMember { node_id, raft_id, retires: 0 })),
                Some(m) if m.raft_id != raft_id => {
                    let reports = self.observers.tail.reports(self.node.now_us, REPORT_US_MAX);
                    if reports.iter().any(|r| r.raft_id == m.raft_id) {
                        continue;
                    }
                    ("remove", Body::RemoveMember(RemoveMember { node_id, alive: Vec::new() }))
                }
                Some(m) if m.state == MemberState::Joining => ("settle", settle(m)),
                Some(_) => continue,
            };
            let again = |(tried, at): (&str, Micros)| tried != step || self.node.now_us >= at + REGISTER_RETRY_US;
            if registering.tried.is_none_or(again) {
                registering.tried = Some((step, self.node.now_us));
                self.propose_own(body);
            }
            self.observers.registering.insert(raft_id, registering);
        }
    }

    /// Proposes a command that no caller is waiting for. A command that only the leader may propose is valid only in the current
    /// term. Any other command is proposed like a caller's command, and is resent if it is lost.
    fn propose_own(&mut self, body: Body) {
        if body.leader_only() {
            self.leader.push(body);
            return;
        }
        self.observers.next_token += 1;
        let token = OWN_TOKENS | self.observers.next_token;
        self.proposers.propose(token, vec![body], self.node.now_us + REGISTER_TIMEOUT_US);
    }
}

/// Returns true if the member is an observer that needs to be assigned a parent node to follow.
fn is_seated(member: &Member) -> bool {
    member.role == MemberRole::Observer && member.raft_id != 0 && member.state != MemberState::Leaving
}

/// Returns true if the log read with this id was started to serve an observer, and not on behalf of Raft.
pub(super) fn is_tail_fetch(fetch: u64) -> bool {
    fetch & FETCH_BIT != 0
}
