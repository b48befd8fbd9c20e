//! Sends checkpoints to followers that need entries which are no longer in the log.
//!
//! One transfer runs at a time, at the configured rate. All reading, hashing and pacing happens on this thread. A stalled peer
//! blocks this thread for a bounded time and affects no other thread.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;
use codec::peer::{Lane, PeerBody, SnapshotChunk, SnapshotFile, SnapshotOffer};
use crossbeam_channel::{Receiver, RecvTimeoutError};
use loops::{Progress, SnapshotNews, SnapshotQueue};
use node::Event;
use protobuf::Message as _;
use store::rocks::DataDirectory;
use transport::{NetHandle, SendError};

use super::checkpoints::Checkpoints;
use super::rate::TokenBucket;
use super::transfers::{Direction, Transfers};
use crate::host::{RaftSender, ToRaft};
use crate::telemetry::Metrics;

/// Size of one chunk. It is small enough to pace a transfer evenly without delaying other work.
const CHUNK_BYTES: usize = 256 << 10;
/// A transfer fails if the receiver accepts no chunk for this long.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(20);
/// Time allowed for the receiver to check the files it already has. Without a response, it gets the whole snapshot.
const RESUME_TIMEOUT: Duration = Duration::from_secs(60);
/// Time allowed for the receiver to verify and install the snapshot.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(600);
/// If other peers are waiting, a transfer slower than this is aborted after [`TURN`].
const SLOW_BYTES_PER_S: u64 = 1 << 20;
const TURN: Duration = Duration::from_secs(60);
/// Checkpoint files are read for checksumming at up to this multiple of the rate limit for sending snapshots.
const HASH_FACTOR: u64 = 8;
/// How often to check for idle checkpoints.
const IDLE_CHECK: Duration = Duration::from_secs(60);

pub(crate) struct SnapshotSender {
    pub directory: Arc<DataDirectory>,
    pub checkpoints: Arc<Checkpoints>,
    pub net: NetHandle,
    pub news: Receiver<SnapshotNews>,
    pub raft: RaftSender,
    pub metrics: Arc<Metrics>,
    pub transfers: Arc<Transfers>,
    pub bytes_per_s: u64,
    pub queue: SnapshotQueue,
}

/// Progress of the current transfer.
struct Current {
    began: Instant,
    sent: u64,
}

impl SnapshotSender {
    /// Sends one snapshot at a time until all senders of the `news` channel are dropped.
    pub(crate) fn run(mut self) {
        loop {
            let Some((to, raft_message)) = self.queue.take_next() else {
                match self.news.recv_timeout(IDLE_CHECK) {
                    // The result can be ignored, because `on_news` returns an error only while a transfer is running, and none is
                    // running here.
                    Ok(news) => drop(self.queue.on_news(news)),
                    Err(RecvTimeoutError::Timeout) => self.drop_idle(),
                    Err(RecvTimeoutError::Disconnected) => return,
                }
                continue;
            };
            let installed = match self.transfer(to, raft_message) {
                Ok(()) => true,
                Err(reason) => {
                    log::warn!("sending a snapshot to Raft id {to:016x} failed and will be retried: {reason}");
                    false
                }
            };
            self.transfers.end(Direction::Out);
            if installed {
                self.metrics.snapshots_sent.fetch_add(1, Ordering::Relaxed);
            }
            if self.raft.send(ToRaft::event(Event::SnapshotSent { to, installed })).is_err() {
                return;
            }
        }
    }

    fn drop_idle(&self) {
        match self.checkpoints.drop_idle(&self.directory, Instant::now()) {
            // Sending fails only if the raft thread has already exited.
            Ok(dropped) => {
                dropped.into_iter().for_each(|index| drop(self.raft.send(ToRaft::event(Event::CheckpointDropped { index }))))
            }
            Err(error) => log::warn!(
                "cannot delete an unused checkpoint: {error}. Check the disk and the permissions of the data directory"
            ),
        }
    }

    fn transfer(&mut self, to: u64, raft_message: Bytes) -> Result<(), String> {
        let message = raft::eraftpb::Message::parse_from_bytes(&raft_message).map_err(|e| e.to_string())?;
        let metadata = message.get_snapshot().get_metadata();
        let (index, term) = (metadata.index, metadata.term);
        if !self.checkpoints.hold(index) {
            // Notify the driver, so that it creates a new checkpoint when a peer next needs one.
            let _ = self.raft.send(ToRaft::event(Event::CheckpointDropped { index }));
            return Err(format!("the checkpoint at log index {index} has been deleted"));
        }
        let sent = self.send_files(to, index, term, raft_message);
        self.checkpoints.release(index);
        sent?;
        failpoint::point!("runtime::snapshot_out::sent");
        self.transfers.phase(Direction::Out, "installing");
        self.wait_for_answer()
    }

    fn send_files(&mut self, to: u64, index: u64, term: u64, raft_message: Bytes) -> Result<(), String> {
        let path = self.directory.snapshot_path(index);
        let transfer = getrandom::u64().map_err(|e| e.to_string())?;
        self.queue.begin(to, transfer);
        let mut current = Current { began: Instant::now(), sent: 0 };
        self.transfers.begin(Direction::Out, to, index, 0, "checking");
        let files = self.list(&mut current, index, &path)?;
        self.transfers.begin(Direction::Out, to, index, files.iter().map(|f| f.bytes).sum(), "checking");
        let offer =
            SnapshotOffer { transfer, index, term, configuration: None, files: files.to_vec(), raft_message, resumable: true };
        failpoint::point!("runtime::snapshot_out::offer_before");
        self.send(to, PeerBody::SnapshotOffer(offer))?;
        let (first, mut offset) = self.agree_where_to_begin(&mut current, &path, &files)?;
        let before: u64 = files.iter().take(first).map(|f| f.bytes).sum::<u64>() + offset;
        if before > 0 {
            self.metrics.snapshots_resumed.fetch_add(1, Ordering::Relaxed);
        }
        self.transfers.resumed(Direction::Out, before);
        self.transfers.phase(Direction::Out, "sending");
        current.began = Instant::now();
        let mut bucket = TokenBucket::new(self.bytes_per_s, current.began);
        for (at, file) in files.iter().enumerate().skip(first) {
            let failed = |e: io::Error| format!("{}: {e}", path.join(&file.name).display());
            let mut reader = File::open(path.join(&file.name)).map_err(failed)?;
            reader.seek(SeekFrom::Start(offset)).map_err(failed)?;
            while offset < file.bytes {
                let mut data = vec![0; ((file.bytes - offset) as usize).min(CHUNK_BYTES)];
                reader.read_exact(&mut data).map_err(failed)?;
                let (length, crc32c) = (data.len(), Some(crc32c::crc32c(&data)));
                let chunk = SnapshotChunk { transfer, file: at as u32, offset, data: data.into(), crc32c };
                self.send(to, PeerBody::SnapshotChunk(chunk))?;
                failpoint::point!("runtime::snapshot_out::chunk_sent", |reason: String| Err(reason));
                offset += length as u64;
                current.sent += length as u64;
                self.transfers.moved(Direction::Out, length as u64);
                self.metrics.snapshot_bytes_sent.fetch_add(length as u64, Ordering::Relaxed);
                self.pause(&mut current, bucket.take(length, Instant::now()))?;
            }
            offset = 0;
        }
        Ok(())
    }

    /// Returns a checkpoint's files with their checksums. They are computed once, at a limited rate, and then cached.
    fn list(&mut self, current: &mut Current, index: u64, path: &Path) -> Result<Arc<Vec<SnapshotFile>>, String> {
        if let Some(files) = self.checkpoints.files(index) {
            return Ok(files);
        }
        let mut bucket = TokenBucket::new(self.bytes_per_s.saturating_mul(HASH_FACTOR), Instant::now());
        let failed = |e: io::Error| format!("{}: {e}", path.display());
        let mut files = Vec::new();
        for name in file_names(path).map_err(failed)? {
            let mut reader = File::open(path.join(&name)).map_err(failed)?;
            let (bytes, crc32c) = self.hash(current, &mut reader, u64::MAX, &mut bucket).map_err(|e| format!("{name}: {e}"))?;
            files.push(SnapshotFile { name, bytes, crc32c });
        }
        let files = Arc::new(files);
        self.checkpoints.listed(index, files.clone());
        Ok(files)
    }

    /// Reads at most `bytes_max` bytes and returns their length and CRC32C.
    fn hash(
        &mut self,
        current: &mut Current,
        reader: &mut File,
        bytes_max: u64,
        bucket: &mut TokenBucket,
    ) -> Result<(u64, u32), String> {
        let (mut bytes, mut crc32c) = (0, 0);
        let mut buffer = vec![0; CHUNK_BYTES];
        loop {
            let wanted = (bytes_max - bytes).min(CHUNK_BYTES as u64) as usize;
            let length = reader.read(&mut buffer[..wanted]).map_err(|e| e.to_string())?;
            if length == 0 {
                return Ok((bytes, crc32c));
            }
            crc32c = crc32c::crc32c_append(crc32c, &buffer[..length]);
            bytes += length as u64;
            self.pause(current, bucket.take(length, Instant::now()))?;
        }
    }

    /// Returns the (file, offset) at which to resume. The receiver's checksum of a partial file is compared with the local file,
    /// and a mismatch restarts that file.
    fn agree_where_to_begin(
        &mut self,
        current: &mut Current,
        path: &Path,
        files: &[SnapshotFile],
    ) -> Result<(usize, u64), String> {
        let until = Instant::now() + RESUME_TIMEOUT;
        let resume = loop {
            match self.news.recv_deadline(until) {
                Err(RecvTimeoutError::Timeout) => return Ok((0, 0)),
                Err(RecvTimeoutError::Disconnected) => return Err("the node is stopping".to_owned()),
                Ok(news) => {
                    if let Progress::Resume(resume) = self.queue.on_news(news)? {
                        break resume;
                    }
                }
            }
        };
        let at = resume.file as usize;
        if at == files.len() && resume.offset == 0 {
            return Ok((at, 0));
        }
        let Some(file) = files.get(at).filter(|f| resume.offset <= f.bytes) else {
            return Err(format!(
                "the peer asked to resume at file {at}, offset {}, which is outside the snapshot",
                resume.offset
            ));
        };
        if resume.offset > 0 {
            let failed = |e: io::Error| format!("{}: {e}", path.join(&file.name).display());
            let mut reader = File::open(path.join(&file.name)).map_err(failed)?;
            let mut bucket = TokenBucket::new(self.bytes_per_s.saturating_mul(HASH_FACTOR), Instant::now());
            let found = self.hash(current, &mut reader, resume.offset, &mut bucket)?;
            if found != (resume.offset, resume.crc32c) {
                return Ok((at, 0));
            }
        }
        Ok((at, resume.offset))
    }

    fn send(&self, to: u64, body: PeerBody) -> Result<(), String> {
        match self.net.send_waiting(to, Lane::Snapshot, body, CHUNK_TIMEOUT) {
            Err(SendError::Full(_)) => Err("the peer stopped accepting data".to_owned()),
            result => result.map_err(|e| e.to_string()),
        }
    }

    /// Waits for `wait` while processing messages. Aborts the transfer if the receiver has rejected it, has disconnected, or is
    /// too slow while other peers are waiting.
    fn pause(&mut self, current: &mut Current, wait: Duration) -> Result<(), String> {
        let until = Instant::now() + wait;
        loop {
            match self.news.recv_deadline(until) {
                Ok(news) => {
                    self.queue.on_news(news)?;
                }
                Err(RecvTimeoutError::Timeout) => break,
                Err(RecvTimeoutError::Disconnected) => return Err("the node is stopping".to_owned()),
            }
        }
        let lasted = current.began.elapsed();
        let slow = current.sent < SLOW_BYTES_PER_S.min(self.bytes_per_s / 2).saturating_mul(lasted.as_secs());
        if lasted > TURN && slow && self.queue.others_wait() {
            return Err(
                "the peer is slow and other peers are waiting for a snapshot, so this transfer will resume later".to_owned()
            );
        }
        Ok(())
    }

    fn wait_for_answer(&mut self) -> Result<(), String> {
        let until = Instant::now() + INSTALL_TIMEOUT;
        while !self.queue.is_installed() {
            let news =
                self.news.recv_deadline(until).map_err(|_| "the peer did not confirm the installation in time".to_owned())?;
            self.queue.on_news(news)?;
        }
        Ok(())
    }
}

/// Returns the sorted names of the checkpoint files that a receiver needs.
pub(crate) fn file_names(path: &Path) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in std::fs::read_dir(path)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        // Skip RocksDB's info log and lock file, which belong to the process that opened the directory.
        if name != "LOCK" && !name.starts_with("LOG") && entry.file_type()?.is_file() {
            names.push(name);
        }
    }
    names.sort();
    Ok(names)
}
