//! The commands that change cluster membership.
//!
//! A member row describes the desired membership, and its state shows whether the Raft configuration has caught up. This module
//! never changes the Raft configuration. The leader's controller does so, one entry at a time, and then marks the row as settled.
//! Only the leader knows which nodes are alive, so it writes that into the command before appending it to the log. Every replica
//! then decides from the same information.

use codec::command::{
    AddMember, AdmitMember, ConflictPolicy, ConflictRule, FenceMember, RemoveMember, ReplaceMember, SettleMember, SwapVoter,
};
use codec::row::{ConflictKind, ConflictParty, ConflictRow, DrainState, EventKind, MemberRole, MemberRow, MemberState};
use codec::{Outcome, Refusal};

use crate::Signal;
use crate::core::apply_context::{ApplyResult, refuse};
use crate::core::limits::{LEARNERS_MAX, MESSAGE_BYTES_MAX, NAME_BYTES_MAX, OBSERVERS_MAX, REPLACES_MAX, VOTERS_MAX};
use crate::core::state_context::StateContext;
use crate::tasks::attempts::cut;

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Member {
    pub(crate) row: MemberRow,
    pub(crate) hash: u128,
}

pub(crate) fn drain_state(row: &MemberRow) -> DrainState {
    DrainState::try_from(row.drain).unwrap_or(DrainState::None)
}

const ADDRESS_BYTES_MAX: usize = 512;
/// The tenant under which cluster-level conflicts, such as a fenced node, are recorded.
const CLUSTER_TENANT: &str = "default";

/// Returns whether the member is part of the desired membership, that is, it is not being removed.
fn stays(row: &MemberRow) -> bool {
    row.state() != MemberState::Leaving
}

impl StateContext<'_> {
    pub(super) fn member(&self, node_id: &str) -> Option<&MemberRow> {
        match self.members.get(node_id) {
            Some(edited) => edited.as_ref(),
            None => self.machine.members.get(node_id).map(|m| &m.row),
        }
    }

    /// Returns a node's drain state. An agent can report any string as its node id, so an id that is not a cluster member is
    /// treated as not draining.
    pub(crate) fn node_drain(&self, node_id: &str) -> DrainState {
        self.member(node_id).map_or(DrainState::None, drain_state)
    }

    pub(super) fn set_drain(&mut self, node_id: &str, drain: DrainState, until_cluster_us: u64, kind: EventKind) {
        let Some(mut row) = self.member(node_id).cloned() else { return };
        row.drain = drain as i32;
        row.drain_until_cluster_us = until_cluster_us;
        self.put_member(node_id, Some(row), kind);
    }

    /// Updates a member's row, or deletes it if `row` is `None`, and emits an event of the given kind.
    pub(crate) fn put_member(&mut self, node_id: &str, row: Option<MemberRow>, kind: EventKind) {
        let row = row.map(|row| MemberRow { revision: self.revision, ..row });
        self.members.insert(node_id.to_owned(), row);
        self.push_event(kind, node_id.as_bytes().to_vec());
        self.signals.push(Signal::Members);
    }

    /// Returns all member rows in name order, including changes made by the current command.
    fn member_rows(&self) -> Vec<(String, MemberRow)> {
        let stored = self.machine.members.iter().filter(|(id, _)| !self.members.contains_key(*id));
        let stored = stored.map(|(id, m)| (id.clone(), m.row.clone()));
        let edited = self.members.iter().filter_map(|(id, row)| Some((id.clone(), row.clone()?)));
        let mut rows: Vec<_> = stored.chain(edited).collect();
        rows.sort_by(|a, b| a.0.cmp(&b.0));
        rows
    }

    fn existing_member(&self, node_id: &str) -> ApplyResult<MemberRow> {
        match self.member(node_id) {
            Some(row) => Ok(row.clone()),
            None => refuse(Refusal::NotFound, "/node_id", format!("no node {node_id}")),
        }
    }

    fn unchanged_member(row: &MemberRow) -> ApplyResult<Outcome> {
        Ok(Outcome { replayed: true, ..Outcome::accepted(row.revision) })
    }

    /// Rejects removing a voter unless a majority of the remaining voters is alive. The voters are taken from the current Raft
    /// configuration, excluding members that are already leaving.
    fn check_quorum(&self, node_id: &str, row: &MemberRow, alive: &[u64]) -> ApplyResult {
        let rows = self.member_rows();
        let leaving = rows.iter().filter(|(_, other)| !stays(other)).map(|(_, other)| other);
        let gone: Vec<u64> = leaving.chain([row]).flat_map(|m| m.replaces.iter().chain([&m.raft_id])).copied().collect();
        let voters = self.machine.configuration().voters;
        let left: Vec<u64> = voters.into_iter().filter(|id| !gone.contains(id)).collect();
        let stay = |(id, row): &(String, MemberRow)| id != node_id && stays(row) && row.role() == MemberRole::Voter;
        if left.is_empty() || !rows.iter().any(stay) {
            return refuse(Refusal::WouldLoseQuorum, "/node_id", format!("{node_id} is the cluster's last voter"));
        }
        let named =
            |id: u64| rows.iter().find(|(_, row)| row.raft_id == id).map_or(format!("{id:016x}"), |(name, _)| name.clone());
        let dead: Vec<String> = left.iter().filter(|id| !alive.contains(id)).map(|id| named(*id)).collect();
        if left.len() - dead.len() > left.len() / 2 {
            return Ok(());
        }
        let (count, dead) = (left.len(), dead.join(", "));
        let detail = format!("without {node_id} the cluster would have {count} voters, and the leader does not hear {dead}");
        refuse(Refusal::WouldLoseQuorum, "/node_id", detail)
    }

    fn check_role_limit(&self, node_id: &str, role: MemberRole) -> ApplyResult {
        let same = |(id, row): &&(String, MemberRow)| id != node_id && stays(row) && row.role() == role;
        let count = self.member_rows().iter().filter(same).count();
        let max = match role {
            MemberRole::Voter => VOTERS_MAX,
            MemberRole::Learner => LEARNERS_MAX,
            MemberRole::Observer => OBSERVERS_MAX,
        };
        if count < max {
            return Ok(());
        }
        refuse(Refusal::LimitExceeded, "/role", format!("a cluster has at most {max} members with the role {}", role.name()))
    }

    pub(crate) fn add_member(&mut self, command: &AddMember) -> ApplyResult<Outcome> {
        let node_id = command.node_id.as_str();
        if node_id.is_empty() || node_id.len() > NAME_BYTES_MAX {
            return refuse(Refusal::Invalid, "/node_id", format!("must have 1 to {NAME_BYTES_MAX} bytes"));
        }
        let Ok(role) = MemberRole::try_from(command.role) else {
            return refuse(Refusal::Invalid, "/role", "must be voter, learner or observer");
        };
        check_address(&command.address)?;
        let Some(row) = self.member(node_id).cloned() else {
            if command.address.is_empty() {
                return refuse(Refusal::Invalid, "/address", "a node that is no member yet needs an address");
            }
            self.check_role_limit(node_id, role)?;
            let row = MemberRow {
                address: command.address.clone(),
                role: role as i32,
                state: MemberState::Joining as i32,
                ..MemberRow::default()
            };
            self.put_member(node_id, Some(row), EventKind::NodeJoining);
            return Ok(Outcome::accepted(self.revision));
        };
        self.change_member(node_id, row, role, command)
    }

    /// Changes the role or address of an existing member, or cancels its pending replacement.
    fn change_member(
        &mut self,
        node_id: &str,
        mut row: MemberRow,
        role: MemberRole,
        command: &AddMember,
    ) -> ApplyResult<Outcome> {
        let (state, was) = (row.state(), row.role());
        if state == MemberState::Leaving {
            return refuse(Refusal::WrongState, "/node_id", format!("{node_id} is being removed: wait until it is gone"));
        }
        let moved = !command.address.is_empty() && command.address != row.address;
        if role == was && !moved && state != MemberState::Replacing {
            return Self::unchanged_member(&row);
        }
        if role != was {
            if was == MemberRole::Observer || role == MemberRole::Observer {
                let detail = format!("{node_id} is {}: remove it, and add it again with an empty directory", was.name());
                return refuse(Refusal::WrongState, "/role", detail);
            }
            if !row.replaces.is_empty() {
                return refuse(Refusal::WrongState, "/role", format!("{node_id} takes another node's place: wait until it has"));
            }
            self.check_role_limit(node_id, role)?;
            if was == MemberRole::Voter {
                self.check_quorum(node_id, &row, &command.alive)?;
            }
            row.role = role as i32;
            row.state = MemberState::Joining as i32;
        } else if state == MemberState::Replacing {
            let waits = !row.replaces.is_empty();
            row.state = if waits { MemberState::Joining } else { MemberState::Active } as i32;
        }
        if moved {
            row.address = command.address.clone();
        }
        let kind = if row.state() == MemberState::Active { EventKind::NodeJoined } else { EventKind::NodeJoining };
        self.put_member(node_id, Some(row), kind);
        Ok(Outcome::accepted(self.revision))
    }

    pub(crate) fn remove_member(&mut self, command: &RemoveMember) -> ApplyResult<Outcome> {
        let node_id = command.node_id.as_str();
        let mut row = self.existing_member(node_id)?;
        if !stays(&row) {
            return Self::unchanged_member(&row);
        }
        if row.role() == MemberRole::Voter {
            self.check_quorum(node_id, &row, &command.alive)?;
        }
        if command.alive.contains(&row.raft_id) {
            self.check_other_copies(node_id, row.raft_id)?;
        }
        // The removed node may have been in the middle of replacing a voter. In that case, make the old node a voter again.
        for (id, mut other) in self.member_rows() {
            if id != node_id && row.replaces.contains(&other.raft_id) && other.role() == MemberRole::Learner {
                other.role = MemberRole::Voter as i32;
                self.put_member(&id, Some(other), EventKind::NodeJoining);
            }
        }
        if row.raft_id == 0 {
            // The node was added but never connected, so it is not in the Raft configuration and its row can simply be deleted.
            self.put_member(node_id, None, EventKind::NodeRemoved);
        } else {
            row.state = MemberState::Leaving as i32;
            self.put_member(node_id, Some(row), EventKind::NodeLeaving);
        }
        Ok(Outcome::accepted(self.revision))
    }

    pub(crate) fn replace_member(&mut self, command: &ReplaceMember) -> ApplyResult<Outcome> {
        let node_id = command.node_id.as_str();
        let mut row = self.existing_member(node_id)?;
        check_address(&command.address)?;
        match row.state() {
            MemberState::Leaving => {
                return refuse(Refusal::WrongState, "/node_id", format!("{node_id} is being removed: wait until it is gone"));
            }
            MemberState::Active | MemberState::Joining if row.raft_id != 0 => {
                if command.alive.contains(&row.raft_id) {
                    let detail = format!("{node_id} is alive: stop it, or remove it, before another takes its place");
                    return refuse(Refusal::MemberAlive, "/node_id", detail);
                }
                row.state = MemberState::Replacing as i32;
            }
            // The replacement was already requested, or the node has never connected.
            _ if command.address.is_empty() || command.address == row.address => return Self::unchanged_member(&row),
            _ => {}
        }
        if !command.address.is_empty() {
            row.address = command.address.clone();
        }
        self.put_member(node_id, Some(row), EventKind::NodeJoining);
        Ok(Outcome::accepted(self.revision))
    }

    pub(crate) fn admit_member(&mut self, command: &AdmitMember) -> ApplyResult<Outcome> {
        let mut row = self.existing_member(&command.node_id)?;
        let raft_id = command.raft_id;
        let known = |row: &MemberRow| row.raft_id == raft_id || row.replaces.contains(&raft_id);
        if raft_id == 0 || self.member_rows().iter().any(|(_, row)| known(row)) {
            return refuse(Refusal::WrongState, "/raft_id", format!("{raft_id:016x} is or was another member's"));
        }
        match row.state() {
            MemberState::Joining if row.raft_id == 0 => {}
            MemberState::Active | MemberState::Joining | MemberState::Replacing
                if row.raft_id == command.retires || row.state() == MemberState::Replacing =>
            {
                row.replaces.push(row.raft_id);
                let surplus = row.replaces.len().saturating_sub(REPLACES_MAX);
                row.replaces.drain(..surplus);
            }
            _ => return refuse(Refusal::WrongState, "/node_id", format!("{} waits for nobody", command.node_id)),
        }
        row.raft_id = raft_id;
        row.state = MemberState::Joining as i32;
        self.put_member(&command.node_id, Some(row), EventKind::NodeJoining);
        Ok(Outcome::accepted(self.revision))
    }

    pub(crate) fn settle_member(&mut self, command: &SettleMember) -> ApplyResult<Outcome> {
        let mut row = self.existing_member(&command.node_id)?;
        if (row.raft_id, row.state, row.role) != (command.raft_id, command.state, command.role) {
            return refuse(Refusal::WrongState, "/node_id", format!("{} waits for something else by now", command.node_id));
        }
        match row.state() {
            MemberState::Leaving => self.put_member(&command.node_id, None, EventKind::NodeRemoved),
            MemberState::Joining => {
                row.state = MemberState::Active as i32;
                row.replaces = Vec::new();
                self.put_member(&command.node_id, Some(row), EventKind::NodeJoined);
            }
            MemberState::Active | MemberState::Replacing => return Self::unchanged_member(&row),
        }
        Ok(Outcome::accepted(self.revision))
    }

    pub(crate) fn swap_voter(&mut self, command: &SwapVoter) -> ApplyResult<Outcome> {
        let mut learner = self.existing_member(&command.learner)?;
        let mut voter = self.existing_member(&command.voter)?;
        let fits = |row: &MemberRow, role| row.state() == MemberState::Active && row.role() == role;
        if !fits(&learner, MemberRole::Learner) || !fits(&voter, MemberRole::Voter) {
            let detail = format!("{} is no learner at rest, or {} no voter", command.learner, command.voter);
            return refuse(Refusal::WrongState, "/learner", detail);
        }
        learner.role = MemberRole::Voter as i32;
        learner.state = MemberState::Joining as i32;
        learner.replaces = vec![voter.raft_id];
        voter.role = MemberRole::Learner as i32;
        voter.state = MemberState::Joining as i32;
        self.put_member(&command.learner, Some(learner), EventKind::NodeJoining);
        self.put_member(&command.voter, Some(voter), EventKind::NodeJoining);
        Ok(Outcome::accepted(self.revision))
    }

    /// Fences a node whose state differs from the majority's and records a conflict. An empty reason lifts the fence.
    pub(crate) fn fence_member(&mut self, command: &FenceMember) -> ApplyResult<Outcome> {
        let row = self.existing_member(&command.node_id)?;
        let fenced = !command.reason.is_empty();
        if row.fenced == fenced {
            return Self::unchanged_member(&row);
        }
        if fenced {
            let record = ConflictRow {
                kind: ConflictKind::State as i32,
                subject: format!("node/{}", command.node_id),
                parties: vec![ConflictParty { name: command.node_id.clone(), ..ConflictParty::default() }],
                expected: "the state that the majority of the voters has".into(),
                found: cut(&command.reason, MESSAGE_BYTES_MAX),
                rule: Some(ConflictRule { policy: ConflictPolicy::Reject as i32, ..ConflictRule::default() }),
                why: "the majority's state counts".into(),
                undone: vec!["the node's own state: it takes that of the others".into()],
                ..ConflictRow::default()
            };
            self.record_conflict(CLUSTER_TENANT, record)?;
        }
        let kind = if fenced { EventKind::NodeFenced } else { EventKind::NodeRestored };
        self.put_member(&command.node_id, Some(MemberRow { fenced, ..row }), kind);
        Ok(Outcome::accepted(self.revision))
    }
}

/// Accepts an empty address or `host:port`. Host names are resolved later, when a node connects.
fn check_address(address: &str) -> ApplyResult {
    let port = address.rsplit_once(':').filter(|(host, _)| !host.is_empty()).and_then(|(_, port)| port.parse::<u16>().ok());
    if address.is_empty() || (address.len() <= ADDRESS_BYTES_MAX && port.is_some_and(|port| port != 0)) {
        return Ok(());
    }
    refuse(Refusal::Invalid, "/address", "must be host:port")
}
