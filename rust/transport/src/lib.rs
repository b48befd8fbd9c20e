//! Carries messages between nodes over TCP. There is one connection per peer for each type of traffic, called a lane: control
//! messages, log appends, forwarded commands and snapshots. All connections run on one thread.
//!
//! Invariants:
//! * A node sends on the connections that it opened and receives on those that it accepted. Only the handshake travels in
//!   both directions. The exception is a peer that sets `duplex` in its `Hello` ([`NetConfig::hello`]), whose connections carry all
//!   messages both ways.
//! * No other message is sent or accepted until both sides have sent `Hello`. Nodes of different clusters never get past that
//!   point.
//! * Every queue and buffer has a size limit. [`NetHandle::send`] never blocks, and reports any message that it could not queue.
//! * If a peer's control, append or forward connection breaks, all its connections are closed and [`NetEvent::PeerDown`] is
//!   reported. Queued messages are dropped, and the higher-level protocols resend them.
//! * A malformed frame closes its connection.
//! * With [`NetConfig::tls`], every connection is encrypted and both ends are authenticated.
//! * While the cluster demands it, a peer must have access control, and prove its membership with a certificate or a secret.
//!
//! [`framing`], [`queue`], [`handshake`] and [`backoff`] contain the logic and do no I/O. [`Net`] does the I/O.

mod access;
pub mod backoff;
mod conn;
mod dial;
mod duplex;
mod event;
pub mod framing;
pub mod handshake;
mod link;
mod net;
mod outbox;
mod proof;
pub mod queue;
mod stream;
mod tls;
mod twins;

pub use access::{AccessReport, Demands, PeerAccess, PeerStanding};
pub use event::{NetConfig, NetEvent, PeerAddress, Sink};
pub use handshake::{PROTOCOL_VERSION, Refused};
pub use net::Net;
pub use outbox::{NetCounters, NetHandle, SendError};
pub use proof::SECRETS_MAX;
pub use tls::{Tls, TlsError};

use codec::peer::Lane;

/// Returns the maximum frame size for a type of connection. The limit for log appends and forwarded commands leaves room for 1
/// MiB of ordinary commands plus one large request body of 8 MiB.
pub fn frame_bytes_max(lane: Lane) -> usize {
    match lane {
        Lane::Control => 1 << 20,
        Lane::Append | Lane::Forward => 24 << 20,
        Lane::Snapshot => 4 << 20,
    }
}

/// Returns the size limit of one peer's send queue for a lane. An empty queue always accepts one frame.
pub fn queue_bytes_max(lane: Lane) -> usize {
    match lane {
        Lane::Control => 2 << 20,
        Lane::Append | Lane::Forward => 32 << 20,
        Lane::Snapshot => 4 << 20,
    }
}
