//! The configuration of the network thread and the events that it reports.

use std::net::SocketAddr;

use codec::peer::{Hello, Lane, PeerBody};

use crate::access::PeerAccess;
use crate::tls::Tls;

/// The id and address of a peer to connect to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerAddress {
    pub node_id: String,
    /// The peer's address, as `host:port`.
    pub address: String,
}

pub struct NetConfig {
    /// The address on which this node accepts connections from peers. Port 0 picks a free port.
    pub listen: SocketAddr,
    /// The `Hello` message that identifies this node. The transport fills in `lane` and `protocol_version`.
    pub hello: Hello,
    pub peers: Vec<PeerAddress>,
    /// The TLS settings. Without them, connections are unencrypted.
    pub tls: Option<Tls>,
    pub access: PeerAccess,
}

#[derive(Debug)]
pub enum NetEvent {
    /// Messages can now be sent to the peer. The event is repeated when the peer sends a new `Hello` after joining a cluster.
    PeerUp {
        hello: Hello,
    },
    /// A node has responded at an address that is being probed.
    Probed {
        address: String,
        hello: Hello,
    },
    /// The peer has disconnected, and the messages queued for it were dropped.
    PeerDown {
        raft_id: u64,
    },
    Received {
        from: u64,
        lane: Lane,
        body: PeerBody,
    },
    /// The snapshot connection to a peer was lost, and the messages queued on it were dropped.
    SnapshotLaneDown {
        raft_id: u64,
    },
    /// Another process was already running with this node's Raft id, so this process must stop.
    RunsAlready {
        /// The node that reported the conflict.
        node_id: String,
        /// The address that the other process connects from.
        at: String,
    },
    /// This node has no access control, which the cluster of the peer `node_id` demands. This process must stop.
    ShutOut {
        node_id: String,
    },
    /// A peer is unreachable or was rejected. The event is repeated only if the reason changes.
    Failed {
        node_id: String,
        address: String,
        reason: String,
    },
}

/// Receives the events of the network thread.
pub trait Sink: Send {
    /// Delivers a network event. If the receiver has no room, it returns the event instead, which is allowed only for
    /// [`NetEvent::Received`]. The network thread then stops reading that connection, and retries the delivery after
    /// [`NetHandle::resume`] is called.
    fn deliver(&mut self, event: NetEvent) -> Option<NetEvent>;
}

impl<F: FnMut(NetEvent) -> Option<NetEvent> + Send> Sink for F {
    fn deliver(&mut self, event: NetEvent) -> Option<NetEvent> {
        self(event)
    }
}
