//! Creates a backup of a running node by taking a RocksDB checkpoint and streaming its files.
//!
//! A backup holds the state at exactly one revision. The rows are checked against the state hash before the first byte is sent.
//! The checkpoint is deleted when the stream ends, even after an error.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use codec::row::{self, BlobRow, Cf, SharedKind, StateRead, key};
use machine::Machine;
use store::rocks::{RocksOptions, RocksState};
use store::{StateStore, meta_of};
use xxhash_rust::xxh3::Xxh3;

use super::format::{BackupError, BackupFile, END, Manifest, header, hex};
use crate::query::BlobFile;
use crate::snapshot::{TokenBucket, file_names};

/// Maximum number of concurrent backups on one node. Each backup keeps a copy of the state on disk.
pub(super) const BACKUPS_MAX: usize = 2;
/// Rate limit for computing checksums, so that a backup does not saturate the disk.
const HASH_BYTES_PER_S: u64 = 256 << 20;
const READ_BYTES: usize = 1 << 20;

/// A guard that decrements the count of running backups when it is dropped.
struct Place(Arc<AtomicUsize>);

impl Drop for Place {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::AcqRel);
    }
}

/// The on-disk copy of the state. Dropping this value deletes the copy.
struct Copy {
    path: PathBuf,
    _place: Place,
}

impl Drop for Copy {
    fn drop(&mut self) {
        if let Err(error) = std::fs::remove_dir_all(&self.path) {
            // The node deletes leftover copies when it next starts.
            log::warn!("{}: {error}", self.path.display());
        }
    }
}

/// A backup in progress, which is read once as a stream.
pub struct Backup {
    manifest: Manifest,
    copy: Copy,
    digest: Xxh3,
    /// Bytes that have been produced but not yet read.
    ready: Vec<u8>,
    /// Index in the manifest of the file being read.
    file: usize,
    open: Option<(File, u64, u32)>,
    /// Number of blob bytes that the caller still has to add.
    blob_bytes_left: u64,
    ended: bool,
}

impl Backup {
    /// Copies the state and computes its checksums. This reads the whole state, so call it on a dedicated thread.
    ///
    /// # Errors
    /// Fails if too many backups are running, on a disk error, or if the rows do not match the state hash.
    pub(crate) fn make(
        state: &RocksState,
        folder: &Path,
        options: &RocksOptions,
        node_id: &str,
        places: &Arc<AtomicUsize>,
    ) -> Result<Self, BackupError> {
        let place = Place(places.clone());
        if places.fetch_add(1, Ordering::AcqRel) >= BACKUPS_MAX {
            return Err(BackupError::Refused(format!(
                "this node is already running {BACKUPS_MAX} backups. Wait for one to finish and try again"
            )));
        }
        let number = getrandom::u64().map_err(|e| BackupError::Refused(e.to_string()))?;
        let copy = Copy { path: folder.join(format!("{number:016x}")), _place: place };
        state.checkpoint(&copy.path).map_err(|e| BackupError::Refused(e.to_string()))?;
        let manifest = manifest(&copy.path, options, node_id)?;
        let mut backup = Self {
            manifest,
            copy,
            digest: Xxh3::new(),
            ready: Vec::new(),
            file: 0,
            open: None,
            blob_bytes_left: 0,
            ended: false,
        };
        backup.write_header()?;
        Ok(backup)
    }

    fn write_header(&mut self) -> Result<(), BackupError> {
        self.ready = header(&self.manifest)?;
        self.digest.reset();
        self.digest.update(&self.ready);
        self.blob_bytes_left = self.manifest.blobs.iter().map(|blob| blob.bytes).sum();
        Ok(())
    }

    /// Lists the blobs at these positions of the manifest as lost, so that the backup leaves them out.
    ///
    /// # Errors
    /// Fails if the backup has already been read from.
    pub fn leave_out(&mut self, positions: &BTreeSet<usize>) -> Result<(), BackupError> {
        if self.ready.is_empty() {
            let problem = "internal error: blobs were left out of a backup after its manifest was sent. Please report this bug";
            return Err(BackupError::Refused(problem.to_owned()));
        }
        for (position, blob) in std::mem::take(&mut self.manifest.blobs).into_iter().enumerate() {
            if positions.contains(&position) {
                self.manifest.bytes -= blob.bytes;
                self.manifest.lost_blobs.push(blob);
            } else {
                self.manifest.blobs.push(blob);
            }
        }
        self.write_header()
    }

    pub fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    /// Returns the next chunk of the backup, at most about 1 MiB. Blocks on disk I/O.
    ///
    /// An empty chunk means that the blobs come next (see [`Backup::add_blob_bytes`]) or that the backup is complete.
    ///
    /// # Errors
    /// Fails if a file is unreadable or has changed. The backup cannot be finished after that.
    pub fn read(&mut self) -> Result<Vec<u8>, BackupError> {
        if !self.ready.is_empty() || self.ended {
            return Ok(std::mem::take(&mut self.ready));
        }
        while let Some(file) = self.manifest.files.get(self.file) {
            let path = self.copy.path.join(&file.name);
            let failed = || BackupError::io(path.display());
            if self.open.is_none() {
                self.open = Some((File::open(&path).map_err(failed())?, file.bytes, 0));
            }
            let Some((open, left, crc32c)) = &mut self.open else { continue };
            if *left == 0 {
                if *crc32c != file.crc32c {
                    return Err(BackupError::Damaged(format!("{} changed while it was being read", path.display())));
                }
                self.open = None;
                self.file += 1;
                continue;
            }
            let mut bytes = vec![0; (*left).min(READ_BYTES as u64) as usize];
            open.read_exact(&mut bytes).map_err(failed())?;
            *left -= bytes.len() as u64;
            *crc32c = crc32c::crc32c_append(*crc32c, &bytes);
            self.digest.update(&bytes);
            return Ok(bytes);
        }
        if self.blob_bytes_left > 0 {
            return Ok(Vec::new());
        }
        self.ended = true;
        let mut end = self.digest.digest128().to_be_bytes().to_vec();
        end.extend_from_slice(END);
        Ok(end)
    }

    /// Adds blob bytes to the final checksum. The caller fetches the manifest's blobs in order and sends them itself.
    ///
    /// # Errors
    /// Fails if the files have not been read yet, or if the bytes exceed the total in the manifest.
    pub fn add_blob_bytes(&mut self, bytes: &[u8]) -> Result<(), BackupError> {
        let left = self.blob_bytes_left.checked_sub(bytes.len() as u64).filter(|_| self.file == self.manifest.files.len());
        self.blob_bytes_left = left.ok_or_else(|| {
            BackupError::Refused(
                "internal error: blob bytes were added to the backup too early or exceed the size in the manifest. Please \
             report this bug"
                    .to_owned(),
            )
        })?;
        self.digest.update(bytes);
        Ok(())
    }
}

fn manifest(path: &Path, options: &RocksOptions, node_id: &str) -> Result<Manifest, BackupError> {
    let refused = |e: String| {
        BackupError::Refused(format!(
            "cannot read the copy of the state made for the backup: {e}. Check this node's disk, or back up another node"
        ))
    };
    let state = RocksState::open_read_only(path, options).map_err(|e| refused(e.to_string()))?;
    let rows: &dyn StateRead = &state;
    let meta = meta_of(rows).map_err(|e| refused(e.to_string()))?;
    let meta = meta.ok_or_else(|| {
        BackupError::Refused("this node has not joined a cluster yet. Wait until it has, or back up another node".to_owned())
    })?;
    let found = Machine::hash_of_rows(rows).map_err(|e| refused(e.to_string()))?;
    if meta.hash != found {
        let problem = "this node's rows are damaged: they do not match the state hash. Back up another node";
        return Err(BackupError::Refused(problem.to_owned()));
    }
    let blobs = crate::query::referenced_blobs(rows).map_err(|e| refused(e.to_string()))?;
    let lost_blobs = lost_blobs(rows, &blobs).map_err(refused)?;
    let access = crate::query::document(rows, "access", "", "").map_err(|e| refused(e.to_string()))?;
    let access = access.map(|found| serde_json::from_slice(&found.json)).transpose().map_err(|e| refused(e.to_string()))?;
    drop(state);
    let mut files = Vec::new();
    let mut bucket = TokenBucket::new(HASH_BYTES_PER_S, Instant::now());
    let mut buffer = vec![0; READ_BYTES];
    for name in file_names(path).map_err(BackupError::io(path.display()))? {
        let at = path.join(&name);
        let failed = || BackupError::io(at.display());
        let mut file = File::open(&at).map_err(failed())?;
        let (mut bytes, mut crc32c) = (0, 0);
        loop {
            let length = file.read(&mut buffer).map_err(failed())?;
            if length == 0 {
                break;
            }
            crc32c = crc32c::crc32c_append(crc32c, &buffer[..length]);
            bytes += length as u64;
            let wait = bucket.take(length, Instant::now());
            if wait > Duration::ZERO {
                std::thread::sleep(wait);
            }
        }
        files.push(BackupFile { name, bytes, crc32c });
    }
    Ok(Manifest {
        cluster_id: format!("{:016x}", meta.cluster_id),
        node_id: node_id.to_owned(),
        release: env!("CARGO_PKG_VERSION").to_owned(),
        machine_version: meta.machine_version,
        revision: meta.revision,
        index: meta.applied_index,
        term: meta.applied_term,
        state_hash: hex(&meta.hash),
        cluster_us: meta.cluster_us,
        wall_us: meta.wall_us,
        bytes: files.iter().map(|f| f.bytes).chain(blobs.iter().map(|blob| blob.bytes)).sum(),
        files,
        blobs,
        lost_blobs,
        access,
    })
}

/// Returns the blobs that stored values refer to and that are not among `included`.
fn lost_blobs(rows: &dyn StateRead, included: &[BlobFile]) -> Result<Vec<BlobFile>, String> {
    let included: BTreeSet<(&str, &str)> = included.iter().map(|blob| (blob.tenant.as_str(), blob.sha256.as_str())).collect();
    let prefix = key::all_shared(SharedKind::Blob);
    let mut lost = Vec::new();
    rows.scan(Cf::Key, &prefix, &prefix, &mut |row_key, value| {
        let (tenant, sha256) = key::scoped_name(&row_key[prefix.len()..]).unwrap_or_default();
        match row::decode::<BlobRow>(value) {
            Ok(row) if row.references == 0 || included.contains(&(tenant, sha256)) => {}
            Ok(BlobRow { create_revision, bytes, .. }) => {
                lost.push(Ok(BlobFile { tenant: tenant.into(), sha256: sha256.into(), create_revision, bytes }));
            }
            Err(error) => lost.push(Err(error.to_string())),
        }
        true
    })
    .map_err(|error| error.to_string())?;
    lost.into_iter().collect()
}
