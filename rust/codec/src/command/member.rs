//! Commands that set the desired cluster membership (tags 50–59 of [`super::Body`]).
//!
//! They change only member rows. The leader's membership controller then updates the Raft configuration to match, and marks each
//! row as settled when it has done so (docs/internals/architecture.md, "Membership").

use prost::Message;
use serde::Deserialize;

use crate::json;

/// Adds a node to the desired membership, or changes a member's role. [`AdmitMember`] later fills in the Raft id, which comes
/// from the data directory of the node at that address.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct AddMember {
    #[prost(string, tag = "1")]
    pub node_id: String,
    /// The node's Raft address as host:port. If empty, an existing member keeps its address.
    #[prost(string, tag = "2")]
    pub address: String,
    #[prost(enumeration = "crate::row::MemberRole", tag = "3")]
    #[serde(deserialize_with = "json::named::<crate::row::MemberRole, _>")]
    pub role: i32,
    /// The Raft ids of the leader and of the nodes it has recently received messages from. The leader fills this in.
    #[prost(fixed64, repeated, tag = "4")]
    #[serde(skip)]
    pub alive: Vec<u64>,
}

/// Removes a node from the desired membership. Rejected if the remaining voters would have no quorum.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RemoveMember {
    #[prost(string, tag = "1")]
    pub node_id: String,
    /// The Raft ids of the nodes that are alive, as in [`AddMember`].
    #[prost(fixed64, repeated, tag = "2")]
    #[serde(skip)]
    pub alive: Vec<u64>,
}

/// Replaces a permanently lost node with a new node that has the same name and an empty data directory.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ReplaceMember {
    #[prost(string, tag = "1")]
    pub node_id: String,
    /// The new node's address. If empty, the lost node's address is used.
    #[prost(string, tag = "2")]
    pub address: String,
    /// The Raft ids of the nodes that are alive, as in [`AddMember`].
    #[prost(fixed64, repeated, tag = "3")]
    #[serde(skip)]
    pub alive: Vec<u64>,
}

/// Records the Raft id of a new node that has responded at the expected address with the expected name. Leader-only.
#[derive(Clone, PartialEq, Message)]
pub struct AdmitMember {
    #[prost(string, tag = "1")]
    pub node_id: String,
    #[prost(fixed64, tag = "2")]
    pub raft_id: u64,
    /// The member's previous Raft id, if the new node reports that it has given up that id because its data was damaged. The node
    /// can then rejoin without an operator replacing it. If this is 0, the member must already be waiting for a new node.
    #[prost(fixed64, tag = "3")]
    pub retires: u64,
}

/// Records that the Raft configuration now matches a member's row. Has no effect if the row has changed since. Leader-only.
#[derive(Clone, PartialEq, Message)]
pub struct SettleMember {
    #[prost(string, tag = "1")]
    pub node_id: String,
    #[prost(fixed64, tag = "2")]
    pub raft_id: u64,
    /// The member's state when the leader read the row.
    #[prost(enumeration = "crate::row::MemberState", tag = "3")]
    pub state: i32,
    /// The member's desired role when the leader read the row.
    #[prost(enumeration = "crate::row::MemberRole", tag = "4")]
    pub role: i32,
}

/// Promotes an up-to-date learner in place of a voter that has been unreachable for too long. The voter becomes a learner, and
/// serves as a spare if it returns. Leader-only.
#[derive(Clone, PartialEq, Message)]
pub struct SwapVoter {
    #[prost(string, tag = "1")]
    pub learner: String,
    #[prost(string, tag = "2")]
    pub voter: String,
}

/// Records that a member has fenced itself because its state cannot be trusted, or that it has been repaired. Leader-only.
#[derive(Clone, PartialEq, Message)]
pub struct FenceMember {
    #[prost(string, tag = "1")]
    pub node_id: String,
    /// The reason that the member reported. Empty if the member is serving again.
    #[prost(string, tag = "2")]
    pub reason: String,
}
