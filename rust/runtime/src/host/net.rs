//! Routes peer messages and connection events to the threads that handle them.

use std::sync::Arc;

use codec::peer::{BlobRead, PeerBody};
use crossbeam_channel::{Sender, TrySendError};
use loops::SnapshotNews;
use node::Event;
use transport::{NetEvent, Sink};

use super::blob_transfer::BlobReads;
use super::raft_thread::ToRaft;

/// Dispatches the network's events. Snapshot and blob data go to their own threads.
pub(super) struct Router {
    pub raft: Sender<ToRaft>,
    pub snapshots_in: Sender<(u64, PeerBody)>,
    pub snapshots_out: Sender<SnapshotNews>,
    /// A bounded channel. When it is full, the request is dropped and the peer retries.
    pub blob_server: Sender<(u64, BlobRead)>,
    pub blob_reads: Arc<BlobReads>,
}

impl Sink for Router {
    fn deliver(&mut self, event: NetEvent) -> Option<NetEvent> {
        // Send errors are ignored. A receiver exits only when the node is stopping.
        match event {
            NetEvent::PeerUp { hello } => drop(self.raft.send(ToRaft::event(Event::PeerUp { hello }))),
            NetEvent::Probed { address, hello } => drop(self.raft.send(ToRaft::event(Event::Probed { address, hello }))),
            NetEvent::PeerDown { raft_id } => {
                self.blob_reads.peer_down(raft_id);
                drop(self.snapshots_out.send(SnapshotNews::Broken { to: raft_id }));
                drop(self.raft.send(ToRaft::event(Event::PeerDown { raft_id })));
            }
            NetEvent::SnapshotLaneDown { raft_id } => drop(self.snapshots_out.send(SnapshotNews::Broken { to: raft_id })),
            NetEvent::Failed { node_id, address, reason } => {
                log::warn!("the connection to node {node_id} at {address} failed: {reason}");
            }
            NetEvent::RunsAlready { node_id, at } => drop(self.raft.send(ToRaft::Halt(format!(
                "this node is already running in another process, which connects from {at} (reported by {node_id}). Two \
                 copies of one data directory could vote twice, so the process that started later is stopping. To run a \
                 separate node on this machine, give it an empty data directory and a different --node-id"
            )))),
            NetEvent::ShutOut { node_id } => drop(self.raft.send(ToRaft::Halt(format!(
                "the cluster of {node_id} has access control, but this node has none. Start it with --admin-token-file, and with \
                 the cluster's --peer-secret-file or --tls-ca (docs/operations/access.md)"
            )))),
            NetEvent::Received { from, lane, body } => match body {
                PeerBody::SnapshotOffer(_) | PeerBody::SnapshotChunk(_) => match self.snapshots_in.try_send((from, body)) {
                    Err(TrySendError::Full((from, body))) => return Some(NetEvent::Received { from, lane, body }),
                    _ => return None,
                },
                PeerBody::SnapshotAnswer(answer) => drop(self.snapshots_out.send(SnapshotNews::Answer { from, answer })),
                PeerBody::SnapshotResume(resume) => drop(self.snapshots_out.send(SnapshotNews::Resume { from, resume })),
                PeerBody::BlobRead(read) => drop(self.blob_server.try_send((from, read))),
                PeerBody::BlobChunk(chunk) => self.blob_reads.answered(from, chunk),
                body => drop(self.raft.send(ToRaft::event(Event::Received { from, body }))),
            },
        }
        None
    }
}
