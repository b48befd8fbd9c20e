//! Member rows, which describe the desired cluster membership and whether the Raft configuration has caught up with it.

use prost::{Enumeration, Message};
use serde::Deserialize;

#[derive(Clone, PartialEq, Message)]
pub struct MemberRow {
    /// The node's Raft id, or 0 if it has been added but has not connected yet.
    #[prost(fixed64, tag = "1")]
    pub raft_id: u64,
    /// The node's Raft address, as host:port.
    #[prost(string, tag = "2")]
    pub address: String,
    #[prost(enumeration = "DrainState", tag = "3")]
    pub drain: i32,
    /// The deadline of the node's drain, in cluster time.
    #[prost(uint64, tag = "4")]
    pub drain_until_cluster_us: u64,
    #[prost(uint64, tag = "5")]
    pub revision: u64,
    /// The member's desired role. `state` shows whether the Raft configuration has it yet.
    #[prost(enumeration = "MemberRole", tag = "6")]
    pub role: i32,
    #[prost(enumeration = "MemberState", tag = "7")]
    pub state: i32,
    /// The Raft ids of the nodes that this member replaces. They lose their role in the same Raft configuration change that gives
    /// this member its role. A replaced node that is still a member becomes a learner. Any other is removed permanently.
    #[prost(fixed64, repeated, tag = "8")]
    pub replaces: Vec<u64>,
    /// True if the node has fenced itself and is replacing its state with a healthy copy.
    #[prost(bool, tag = "9")]
    pub fenced: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
pub enum DrainState {
    None = 0,
    Draining = 1,
    Drained = 2,
}

/// A member's desired role. Rows written before roles existed have no role and count as voters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration, Deserialize)]
#[serde(rename_all = "snake_case")]
#[repr(i32)]
pub enum MemberRole {
    Voter = 0,
    /// Receives the log but does not vote. A learner is either catching up to become a voter or is a spare.
    Learner = 1,
    /// Follows the applied log through other members, and is not part of the Raft configuration.
    Observer = 2,
}

impl MemberRole {
    pub const ALL: [MemberRole; 3] = [MemberRole::Voter, MemberRole::Learner, MemberRole::Observer];

    /// Returns the role's name as used in the API.
    pub fn name(self) -> &'static str {
        match self {
            MemberRole::Voter => "voter",
            MemberRole::Learner => "learner",
            MemberRole::Observer => "observer",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
pub enum MemberState {
    /// The Raft configuration matches the member's row.
    Active = 0,
    /// The member does not have its desired role yet. It has not connected (`raft_id` is 0), is catching up, or is changing role.
    Joining = 1,
    /// The member is being removed. Its row is deleted once it has left the Raft configuration.
    Leaving = 2,
    /// The member is permanently lost, and is waiting for a new node with the same name and an empty data directory.
    Replacing = 3,
}

impl MemberState {
    /// Returns the state's name as used in the API.
    pub fn name(self) -> &'static str {
        match self {
            MemberState::Active => "active",
            MemberState::Joining => "joining",
            MemberState::Leaving => "leaving",
            MemberState::Replacing => "replacing",
        }
    }
}
