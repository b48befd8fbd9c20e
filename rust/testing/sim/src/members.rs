//! Simulates an operator's membership changes. They are requested during the fault phase, and requested again after healing until
//! they are complete.

use codec::command::{AddMember, Body, RemoveMember, ReplaceMember};
use codec::log::ConfState;
use codec::row::{MemberRole, MemberState};
use consensus::has_member;
use node::Event;

use crate::disk::Crash;
use crate::host::{Host, Part, Waiter};
use crate::invariant::Violation;
use crate::queue::Time;
use crate::rng::Rng;
use crate::world::{SimEvent, World};

/// A member that has been silent for this long counts as down and can be replaced.
const SILENT_US: Time = 2_200_000;
/// Minimum number of voters that must remain after a removal.
pub(crate) const VOTERS_MIN: usize = 3;

impl World {
    /// Proposes a command through the leader, or through the first node if there is no leader.
    fn ask(&mut self, body: Body) {
        let at = self.leader().unwrap_or(0);
        let token = self.token();
        let deadline_us = self.hosts[at].clock.mono_us(self.now) + 3_000_000;
        if let Some(process) = &mut self.hosts[at].process {
            process.waiters.insert(token, Waiter::Nobody);
        }
        self.notify(at, Event::Propose { token, bodies: vec![body], deadline_us });
    }

    /// Starts a spare host with an empty disk, using `name` as its node id if given.
    fn start_spare(&mut self, name: Option<&str>) -> Result<Option<usize>, Violation> {
        let Some(at) = self.hosts.iter().position(|h| h.part == Part::Spare) else { return Ok(None) };
        if let Some(name) = name {
            self.hosts[at].rename(name);
        }
        self.hosts[at].part = Part::Member;
        self.start(at)?;
        Ok(Some(at))
    }

    pub(crate) fn add_member(&mut self, dice: &mut Rng) -> Result<(), Violation> {
        if !self.invariants.replay.begun() {
            return Ok(());
        }
        let Some(at) = self.start_spare(None)? else { return Ok(()) };
        let role = if dice.chance(6_000) { MemberRole::Voter } else { MemberRole::Learner };
        let node_id = self.hosts[at].node_id.clone();
        let address = format!("{node_id}:1");
        self.trace.say(self.now, || format!("{node_id} is invited as {role:?}"));
        self.ask(Body::AddMember(AddMember { node_id, address, role: role as i32, alive: Vec::new() }));
        Ok(())
    }

    /// Returns the configuration, unless a membership change is in progress or a lost node is awaiting replacement.
    fn settled_configuration(&self) -> Option<ConfState> {
        if self.lost.is_some() || !self.invariants.replay.begun() {
            return None;
        }
        let machine = self.invariants.replay.machine();
        let configuration = machine.configuration();
        let settled = machine.members().all(|(_, m)| m.state() == MemberState::Active);
        (settled && configuration.voters_outgoing.is_empty()).then_some(configuration)
    }

    pub(crate) fn remove_member(&mut self, at: usize) {
        let Some(configuration) = self.settled_configuration() else { return };
        // Do not count on voters whose removal was already requested, because that request may still be in flight. Compare node
        // ids rather than hosts, because the request also removes a replacement host that has taken over the id.
        let node_id = self.hosts[at].node_id.clone();
        let voter = |host: &Host| configuration.voters.contains(&host.raft_id);
        let stays = |host: &&Host| voter(host) && host.node_id != node_id && !self.asked_away.contains(&host.node_id);
        if voter(&self.hosts[at]) && self.hosts.iter().filter(stays).count() < VOTERS_MIN {
            return;
        }
        self.asked_away.insert(node_id.clone());
        self.trace.say(self.now, || format!("{node_id} is to be removed"));
        self.ask(Body::RemoveMember(RemoveMember { node_id, alive: Vec::new() }));
    }

    /// Permanently loses a node, starts an empty host with the same node id, and schedules the replacement request.
    ///
    /// To keep a majority, this does nothing while another node is lost or a membership change is in progress.
    pub(crate) fn lose_for_good(&mut self, at: usize) -> Result<(), Violation> {
        let member = self.settled_configuration().is_some_and(|c| has_member(&c, self.hosts[at].raft_id));
        if !member || !self.hosts.iter().any(|h| h.part == Part::Spare) {
            return Ok(());
        }
        let name = self.hosts[at].node_id.clone();
        self.trace.say(self.now, || format!("{name} (n{}) is lost permanently", at + 1));
        self.stop(at, Crash::Power);
        self.hosts[at].part = Part::Gone;
        if let Some(spare) = self.start_spare(Some(&name))? {
            self.lost = Some((at, spare));
            self.queue.push(self.now + SILENT_US, SimEvent::Member);
        }
        Ok(())
    }

    pub(crate) fn replace_lost(&mut self) {
        let Some((lost, _)) = self.lost else { return };
        // Request the replacement only while the lost node is still an active member. The new host has the same node id, so a
        // request after that point would replace the new host.
        let (machine, id) = (self.invariants.replay.machine(), self.hosts[lost].raft_id);
        if !machine.members().any(|(_, m)| m.raft_id == id && m.state() == MemberState::Active) {
            return;
        }
        let node_id = self.hosts[lost].node_id.clone();
        self.ask(Body::ReplaceMember(ReplaceMember { node_id, address: String::new(), alive: Vec::new() }));
    }

    /// Returns whether all membership changes are complete and any lost node has been replaced.
    pub(crate) fn members_settled(&mut self) -> bool {
        if !self.invariants.replay.begun() {
            return false;
        }
        let machine = self.invariants.replay.machine();
        if let Some((lost, _)) = self.lost {
            let id = self.hosts[lost].raft_id;
            let named = machine.members().any(|(_, m)| m.raft_id == id || m.replaces.contains(&id));
            if !named && !has_member(&machine.configuration(), id) {
                self.lost = None;
            }
        }
        self.settled_configuration().is_some()
    }

    pub(crate) fn describe_members(&self) -> String {
        let rows = self.invariants.replay.machine().members();
        let one = |(name, m): (&str, &codec::row::MemberRow)| {
            format!("{name} {:?} {:?} {} for {:?}", m.role(), m.state(), m.raft_id, m.replaces)
        };
        rows.map(one).collect::<Vec<_>>().join(", ")
    }

    /// Stops the hosts that were started but never admitted to the cluster.
    pub(crate) fn dismiss_strangers(&mut self) {
        let known: Vec<u64> = self.invariants.replay.machine().members().map(|(_, m)| m.raft_id).collect();
        for at in 0..self.hosts.len() {
            let host = &self.hosts[at];
            let outside = host.process.as_ref().is_some_and(|p| p.raft.driver().identity().cluster_id == 0);
            if outside && !known.contains(&host.raft_id) {
                self.stop(at, Crash::Kill);
                self.hosts[at].part = Part::Gone;
            }
        }
    }
}
