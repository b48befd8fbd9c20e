//! The checks that two nodes apply to each other's `Hello` before they exchange other messages.

use codec::MACHINE_VERSION_FLOOR;
use codec::peer::{Hello, Lane};
use thiserror::Error;

/// The node protocol version of this release. A node accepts peers with any version from [`PROTOCOL_VERSION_MIN`] upward,
/// including newer ones. It is up to the newer node to reject a peer that is too old.
pub const PROTOCOL_VERSION: u32 = 1;
pub const PROTOCOL_VERSION_MIN: u32 = 1;

/// The reason why a connection was rejected during the handshake.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Refused {
    #[error(
        "node {node_id} belongs to cluster {theirs:016x}, but this node belongs to cluster {ours:016x}. Check the \
         addresses in --cluster"
    )]
    ForeignCluster { node_id: String, theirs: u64, ours: u64 },
    #[error(
        "node {node_id} uses protocol version {theirs}, which is older than the minimum of {PROTOCOL_VERSION_MIN}. \
         Upgrade that node"
    )]
    TooOld { node_id: String, theirs: u32 },
    #[error(
        "node {node_id} runs a release before 0.8.0: it supports machine version {theirs}, and this release needs \
         {MACHINE_VERSION_FLOOR}. Upgrade every node to 0.8.0 first, or stop all nodes and upgrade them together"
    )]
    BelowFloor { node_id: String, theirs: u32 },
    #[error("expected node {expected} at this address, found {found}. Check the addresses in --cluster")]
    WrongNode { expected: String, found: String },
    #[error("the address leads to this node itself. Check the addresses in --cluster")]
    Itself,
    #[error(
        "another process calls itself {node_id} too (raft id {raft_id:016x}). Stop one of them, or give each node a unique id"
    )]
    SameName { node_id: String, raft_id: u64 },
    #[error("raft id {raft_id:016x} was removed from the cluster. To add the node again, start it with an empty data directory")]
    Removed { raft_id: u64 },
    #[error("node {node_id} sent an invalid Hello message with {what}. If this repeats, restart that node and report a bug")]
    Malformed { node_id: String, what: &'static str },
    #[error(
        "a peer claims to be {node_id}, but its certificate was issued for another name. Give that node a certificate for \
         its node id"
    )]
    Unproved { node_id: String },
    #[error(
        "node {node_id} has no access control or runs an earlier release, but the cluster requires access control. Start that \
         node with this release and --admin-token-file"
    )]
    NoAccessControl { node_id: String },
    #[error(
        "this node and {node_id} cannot prove to each other that they belong to the cluster. Give all nodes the same \
         --peer-secret-file, or certificates with --tls-ca (docs/operations/access.md)"
    )]
    NoProof { node_id: String },
    #[error(
        "{node_id} runs twice, with copies of one data directory. The process at {first} was first, so stop the one at {later}"
    )]
    Twin { node_id: String, first: String, later: String },
    #[error(
        "the peer sent an unexpected message instead of Hello. Check that the address is the --raft address of a \
         taskquorum node"
    )]
    NoHello,
}

/// Validates a peer's `Hello` and returns the type of traffic (lane) that the connection will carry. For an outgoing connection,
/// `expected` is the id of the node that this node meant to reach.
///
/// Cluster ids are compared only if both nodes already belong to a cluster. A node that has not joined one yet is accepted here,
/// and the Raft driver decides how to treat it.
///
/// # Errors
/// Returns [`Refused`]. The caller must close the connection and report the reason.
pub fn check(ours: &Hello, theirs: &Hello, expected: Option<&str>) -> Result<Lane, Refused> {
    let node_id = || theirs.node_id.clone();
    let malformed = |what| Err(Refused::Malformed { node_id: node_id(), what });
    let Some(lane) = u8::try_from(theirs.lane).ok().and_then(Lane::from_u8) else { return malformed("an unknown lane") };
    if theirs.node_id.is_empty() || theirs.node_id.len() > 255 {
        return malformed("a node id that is empty or too long");
    }
    if theirs.raft_id == 0 {
        return malformed("raft id 0");
    }
    if theirs.protocol_version < PROTOCOL_VERSION_MIN {
        return Err(Refused::TooOld { node_id: node_id(), theirs: theirs.protocol_version });
    }
    if theirs.raft_id == ours.raft_id {
        return Err(Refused::Itself);
    }
    if theirs.cluster_id != 0 && ours.cluster_id != 0 && theirs.cluster_id != ours.cluster_id {
        return Err(Refused::ForeignCluster { node_id: node_id(), theirs: theirs.cluster_id, ours: ours.cluster_id });
    }
    if let Some(expected) = expected.filter(|e| *e != theirs.node_id) {
        return Err(Refused::WrongNode { expected: expected.to_owned(), found: node_id() });
    }
    if theirs.node_id == ours.node_id {
        return Err(Refused::SameName { node_id: node_id(), raft_id: theirs.raft_id });
    }
    if theirs.machine_version_max < MACHINE_VERSION_FLOOR {
        return Err(Refused::BelowFloor { node_id: node_id(), theirs: theirs.machine_version_max });
    }
    Ok(lane)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hello(node_id: &str, raft_id: u64, cluster_id: u64) -> Hello {
        Hello {
            node_id: node_id.to_owned(),
            raft_id,
            cluster_id,
            protocol_version: PROTOCOL_VERSION,
            machine_version_max: MACHINE_VERSION_FLOOR,
            ..Default::default()
        }
    }

    #[test]
    fn members_and_empty_nodes_are_accepted() {
        let ours = hello("a", 1, 7);
        assert_eq!(check(&ours, &hello("b", 2, 7), Some("b")), Ok(Lane::Control));
        assert_eq!(check(&ours, &hello("b", 2, 0), None), Ok(Lane::Control));
        assert_eq!(check(&hello("a", 1, 0), &hello("b", 2, 7), None), Ok(Lane::Control));
        let later = Hello { protocol_version: PROTOCOL_VERSION + 5, lane: 3, ..hello("b", 2, 7) };
        assert_eq!(check(&ours, &later, None), Ok(Lane::Snapshot));
    }

    #[test]
    fn an_invalid_hello_is_rejected_with_the_reason() {
        let ours = hello("a", 1, 7);
        let cases = [
            (hello("b", 2, 8), "belongs to cluster"),
            (hello("c", 2, 7), "expected node b"),
            (hello("b", 1, 7), "itself"),
            (Hello { protocol_version: 0, ..hello("b", 2, 7) }, "older than"),
            (Hello { machine_version_max: 13, ..hello("b", 2, 7) }, "Upgrade every node to 0.8.0 first"),
            (Hello { lane: 9, ..hello("b", 2, 7) }, "unknown lane"),
            (hello("b", 0, 7), "raft id 0"),
            (hello("", 2, 7), "node id"),
        ];
        for (theirs, words) in cases {
            let text = check(&ours, &theirs, Some("b")).unwrap_err().to_string();
            assert!(text.contains(words), "{text}");
        }
        assert!(matches!(check(&ours, &hello("a", 2, 7), None), Err(Refused::SameName { .. })));
    }
}
