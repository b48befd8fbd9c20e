//! Parts of blobs' files between nodes: any thread asks a peer for one, and one thread answers the peers.
//!
//! What always holds: nothing is pushed, so a node receives no more than it has asked for; every read ends, with all its bytes
//! or with a reason; the bytes are checked by who puts the file together.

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

/// Bytes of one read: several fit into the lane's queue, beside a snapshot's chunks.
pub const BLOB_CHUNK_BYTES_MAX: u32 = 1 << 20;
/// A peer that stays connected and does not answer is given up after this time.
const ANSWER: Duration = Duration::from_secs(5);
/// So long a peer that reads slowly holds up the answers to the others.
const ROOM: Duration = Duration::from_millis(250);

/// This node's reads that wait for their answers, by peer and request.
#[derive(Default)]
pub(super) struct BlobReads(Mutex<BTreeMap<(u64, u64), Sender<BlobChunk>>>);

impl BlobReads {
    /// Waits for the bytes.
    pub(super) fn read(&self, net: &NetHandle, peer: u64, id: BlobId, offset: u64, bytes: u32) -> Result<BlobChunk, String> {
        // An answer to a process before this one must not fit.
        let request = getrandom::u64().map_err(|error| error.to_string())?;
        let (answers, answer) = bounded(1);
        self.0.lock().insert((peer, request), answers);
        let sent = net.send(peer, Lane::Control, PeerBody::BlobRead(BlobRead { request, id: Some(id), offset, bytes }));
        let chunk = sent
            .map_err(|error| error.to_string())
            .and_then(|()| answer.recv_timeout(ANSWER).map_err(|_| "the peer did not answer".to_owned()));
        self.0.lock().remove(&(peer, request));
        match chunk? {
            chunk if !chunk.error.is_empty() => Err(chunk.error),
            chunk if chunk.data.len() != bytes as usize => Err(format!("{} bytes came instead of {bytes}", chunk.data.len())),
            chunk => Ok(chunk),
        }
    }

    pub(super) fn answered(&self, peer: u64, chunk: BlobChunk) {
        if let Some(answers) = self.0.lock().remove(&(peer, chunk.request)) {
            // Its reader may have given up.
            let _ = answers.send(chunk);
        }
    }

    pub(super) fn peer_down(&self, peer: u64) {
        self.0.lock().retain(|(asked, _), _| *asked != peer);
    }
}

/// Answers reads from the files in a folder.
pub(super) struct BlobServer {
    pub folder: PathBuf,
    pub net: NetHandle,
    pub reads: Receiver<(u64, BlobRead)>,
}

impl BlobServer {
    /// Until the net thread has ended.
    pub(super) fn run(self) {
        for (peer, read) in &self.reads {
            let answer =
                |data: Vec<u8>, error| PeerBody::BlobChunk(BlobChunk { request: read.request, data: data.into(), error });
            let sent = self.read(&read).and_then(|data| {
                let sent = self.net.send_waiting(peer, Lane::Snapshot, answer(data, String::new()), ROOM);
                sent.map_err(|error| error.to_string())
            });
            if let Err(error) = sent {
                // Without this answer the peer's wait runs out.
                let _ = self.net.send(peer, Lane::Control, answer(Vec::new(), error));
            }
        }
    }

    fn read(&self, read: &BlobRead) -> Result<Vec<u8>, String> {
        let name = read.id.as_ref().and_then(BlobId::file_name).filter(|_| read.bytes <= BLOB_CHUNK_BYTES_MAX);
        let name = name.ok_or("no blob has such a part")?;
        let mut data = vec![0; read.bytes as usize];
        let filled = File::open(self.folder.join(name)).and_then(|file| file.read_exact_at(&mut data, read.offset));
        filled.map(|()| data).map_err(|error| format!("the peer cannot read its file: {error}"))
    }
}
