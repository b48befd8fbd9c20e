//! Transfers chunks of blob files between nodes. Any thread can request a chunk from a peer, and one thread serves the peers.
//!
//! Chunks are only pulled, so a node never receives more than it requested. Every read returns either all requested bytes or an
//! error. The caller that assembles the file verifies its contents.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::time::Duration;

use codec::command::BlobId;
use codec::peer::{BlobChunk, BlobRead, Lane, PeerBody};
use crossbeam_channel::{Receiver, Sender, bounded};
use parking_lot::Mutex;
use transport::NetHandle;

/// Maximum size of one blob read. Several chunks of this size fit into a peer's send queue alongside snapshot chunks.
pub const BLOB_CHUNK_BYTES_MAX: u32 = 1 << 20;
/// Timeout for a peer that stays connected but does not respond.
const ANSWER: Duration = Duration::from_secs(5);
/// How long the blob server waits for room in a peer's send queue. This limits how long a slow peer can delay the responses to
/// other peers.
const ROOM: Duration = Duration::from_millis(250);

/// This node's reads that are waiting for a response, keyed by peer and request id.
#[derive(Default)]
pub(super) struct BlobReads(Mutex<BTreeMap<(u64, u64), Sender<BlobChunk>>>);

impl BlobReads {
    /// Requests a chunk from a peer and blocks until it arrives.
    pub(super) fn read(&self, net: &NetHandle, peer: u64, id: BlobId, offset: u64, bytes: u32) -> Result<BlobChunk, String> {
        // A random id ensures that a response meant for an earlier process of this node does not match.
        let request = getrandom::u64().map_err(|error| error.to_string())?;
        let (answers, answer) = bounded(1);
        self.0.lock().insert((peer, request), answers);
        let sent = net.send(peer, Lane::Control, PeerBody::BlobRead(BlobRead { request, id: Some(id), offset, bytes }));
        let chunk = sent
            .map_err(|error| error.to_string())
            .and_then(|()| answer.recv_timeout(ANSWER).map_err(|_| "the peer did not respond in time".to_owned()));
        self.0.lock().remove(&(peer, request));
        match chunk? {
            chunk if !chunk.error.is_empty() => Err(chunk.error),
            chunk if chunk.data.len() != bytes as usize => {
                Err(format!("the peer sent {} bytes, expected {bytes}", chunk.data.len()))
            }
            chunk => Ok(chunk),
        }
    }

    pub(super) fn answered(&self, peer: u64, chunk: BlobChunk) {
        if let Some(answers) = self.0.lock().remove(&(peer, chunk.request)) {
            // The reader may have timed out already.
            let _ = answers.send(chunk);
        }
    }

    pub(super) fn peer_down(&self, peer: u64) {
        self.0.lock().retain(|(asked, _), _| *asked != peer);
    }
}

/// Serves the peers' reads from the blob files in a folder.
pub(super) struct BlobServer {
    pub folder: PathBuf,
    pub net: NetHandle,
    pub reads: Receiver<(u64, BlobRead)>,
}

impl BlobServer {
    /// Serves reads until the network stops.
    pub(super) fn run(self) {
        for (peer, read) in &self.reads {
            let answer =
                |data: Vec<u8>, error| PeerBody::BlobChunk(BlobChunk { request: read.request, data: data.into(), error });
            let sent = self.read(&read).and_then(|data| {
                let sent = self.net.send_waiting(peer, Lane::Snapshot, answer(data, String::new()), ROOM);
                sent.map_err(|error| error.to_string())
            });
            if let Err(error) = sent {
                // If the error response cannot be sent either, the peer times out.
                let _ = self.net.send(peer, Lane::Control, answer(Vec::new(), error));
            }
        }
    }

    fn read(&self, read: &BlobRead) -> Result<Vec<u8>, String> {
        let name = read.id.as_ref().and_then(BlobId::file_name).filter(|_| read.bytes <= BLOB_CHUNK_BYTES_MAX);
        let name = name.ok_or("the read request has an invalid blob id or asks for more than one chunk")?;
        let mut data = vec![0; read.bytes as usize];
        let filled = File::open(self.folder.join(name)).and_then(|file| file.read_exact_at(&mut data, read.offset));
        filled.map(|()| data).map_err(|error| format!("the peer cannot read its copy of the blob: {error}"))
    }
}
