//! Routes peer messages and connection events to the threads that handle them.

use std::sync::Arc;

use codec::peer::{BlobRead, PeerBody};
use crossbeam_channel::{Sender, TrySendError};
use loops::SnapshotNews;
use node::Event;
use transport::{NetEvent, Sink};

use super::blob_transfer::BlobReads;
use super::raft_thread::ToRaft;

/// Dispatches the network thread's events. Snapshot and blob data never pass through the raft thread.
pub(super) struct Router {
    /// A bounded channel. When it is full, the network thread blocks, which applies backpressure to the peers. This cannot
    /// deadlock, because the raft thread never waits for the network thread. An observer has none, and uses `raft_inner`.
    pub raft: Option<Sender<Event>>,
    /// An unbounded channel to the raft thread, for connection events.
    pub raft_inner: Sender<ToRaft>,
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
            NetEvent::PeerUp { hello } => drop(self.raft_inner.send(ToRaft::event(Event::PeerUp { hello }))),
            NetEvent::PeerDown { raft_id } => {
                self.blob_reads.peer_down(raft_id);
                drop(self.snapshots_out.send(SnapshotNews::Broken { to: raft_id }));
                drop(self.raft_inner.send(ToRaft::event(Event::PeerDown { raft_id })));
            }
            NetEvent::SnapshotLaneDown { raft_id } => drop(self.snapshots_out.send(SnapshotNews::Broken { to: raft_id })),
            NetEvent::Failed { node_id, address, reason } => {
                log::warn!("the connection to node {node_id} at {address} failed: {reason}");
            }
            NetEvent::RunsAlready { node_id, at } => drop(self.raft_inner.send(ToRaft::Halt(format!(
                "this node is already running in another process, which connects from {at} (reported by {node_id}). Two \
                 copies of one data directory could vote twice, so the process that started later is stopping. To run a \
                 separate node on this machine, give it an empty data directory and a different --node-id"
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
                body => match &self.raft {
                    Some(raft) => drop(raft.send(Event::Received { from, body })),
                    None => drop(self.raft_inner.send(ToRaft::event(Event::Received { from, body }))),
                },
            },
        }
        None
    }
}
