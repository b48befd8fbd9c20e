//! Where messages from peers go, and who hears that a peer came or went.

use std::sync::Arc;

use codec::peer::{BlobRead, PeerBody};
use crossbeam_channel::{Sender, TrySendError};
use loops::SnapshotNews;
use node::Event;
use transport::{NetEvent, Sink};

use super::blob_transfer::BlobReads;
use super::raft_thread::ToRaft;

/// Sorts what the net thread hears. Files of snapshots and blobs never pass through the raft thread.
pub(super) struct Router {
    /// Bounded: a full one blocks the net thread, and so pushes back to the peers. The raft thread
    /// never waits for the net thread.
    pub raft: Sender<Event>,
    /// Never full.
    pub raft_inner: Sender<ToRaft>,
    pub snapshots_in: Sender<(u64, PeerBody)>,
    pub snapshots_out: Sender<SnapshotNews>,
    /// Bounded: what finds no room is dropped, and the peer asks again.
    pub blob_server: Sender<(u64, BlobRead)>,
    pub blob_reads: Arc<BlobReads>,
}

impl Sink for Router {
    fn deliver(&mut self, event: NetEvent) -> Option<NetEvent> {
        // A receiver that has ended listens no longer: then the node is stopping.
        match event {
            NetEvent::PeerUp { hello } => drop(self.raft_inner.send(ToRaft::event(Event::PeerUp { hello }))),
            NetEvent::PeerDown { raft_id } => {
                self.blob_reads.peer_down(raft_id);
                drop(self.snapshots_out.send(SnapshotNews::Broken { to: raft_id }));
                drop(self.raft_inner.send(ToRaft::event(Event::PeerDown { raft_id })));
            }
            NetEvent::SnapshotLaneDown { raft_id } => drop(self.snapshots_out.send(SnapshotNews::Broken { to: raft_id })),
            NetEvent::Failed { node_id, address, reason } => {
                log::warn!("node {node_id} at {address}: {reason}");
            }
            NetEvent::RunsAlready { node_id, at } => drop(self.raft_inner.send(ToRaft::Halt(format!(
                "this node runs already as another process, which connects from {at} ({node_id} says so). Two with copies of one \
                 data directory could vote twice, so the one that was started later stops. If this machine is to be a node of its \
                 own, give it an empty data directory and another --node-id"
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
                body => drop(self.raft.send(Event::Received { from, body })),
            },
        }
        None
    }
}
