//! The backup file format: a single file that carries its own checksums. See also docs/operations/backup.md.
//!
//! ```text
//! offset      size  field
//!      0         8  "TQBACKUP"
//!      8         4  format version, little-endian: 1, or 2 with blobs
//!     12         4  length m of the manifest, little-endian
//!     16         4  CRC32C of bytes 0..16 and of the manifest, little-endian
//!     20         m  manifest, JSON
//! 20 + m         …  the files, concatenated in the manifest's order
//!      …         …  the blobs, concatenated in the manifest's order
//!      …        16  XXH3-128 of all preceding bytes, big-endian
//!      …         8  "TQBKEND1"
//! ```

use std::fs::File;
use std::io::{self, BufReader, Read, Write};
use std::path::Path;

use serde::{Deserialize, Serialize};
use thiserror::Error;
use xxhash_rust::xxh3::Xxh3;

use crate::query::BlobFile;

pub(super) const MAGIC: &[u8; 8] = b"TQBACKUP";
pub(super) const END: &[u8; 8] = b"TQBKEND1";
/// The newest format version, which adds blobs. A backup without blobs is still written in format 1.
const FORMAT: u32 = 2;
const HEAD_BYTES: usize = 20;
const MANIFEST_BYTES_MAX: usize = 256 << 20;
const BUFFER_BYTES: usize = 1 << 20;

/// An error from creating, verifying or restoring a backup. A failed restore leaves nothing behind.
#[derive(Debug, Error)]
pub enum BackupError {
    #[error(
        "the file is not a taskquorum backup (it does not start with {:?}). Pass a file written by `taskquorum backup`",
        "TQBACKUP"
    )]
    NotABackup,
    #[error(
        "the backup has format version {found}, but this release reads only versions up to {FORMAT}. Use the release that \
         created the backup, or a newer one"
    )]
    Version { found: u32 },
    #[error(
        "the backup is truncated after {at} bytes, in {what}. It was not finished or not fully copied. Copy it again or \
         use another backup"
    )]
    Truncated { at: u64, what: String },
    #[error("the backup is damaged: {0}. Use another copy or create a new backup")]
    Damaged(String),
    #[error("{0}")]
    Refused(String),
    #[error("{what}: {error}. Check the path, its permissions and the disk")]
    Io { what: String, error: io::Error },
}

impl BackupError {
    pub(super) fn io(what: impl ToString) -> impl FnOnce(io::Error) -> Self {
        let what = what.to_string();
        move |error| Self::Io { what, error }
    }
}

/// Describes the contents of a backup. Hashes (128 bits) and random ids (64 bits) are hexadecimal strings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// Id of the cluster that was backed up.
    pub cluster_id: String,
    /// The node that created the backup.
    pub node_id: String,
    /// Version of the release that created the backup.
    pub release: String,
    pub machine_version: u32,
    /// The backup holds the complete state as of this revision.
    pub revision: u64,
    pub index: u64,
    pub term: u64,
    /// State hash, recomputed from all rows when the backup was created.
    pub state_hash: String,
    pub cluster_us: u64,
    pub wall_us: u64,
    /// Total size of all files and blobs.
    pub bytes: u64,
    pub files: Vec<BackupFile>,
    /// The blobs in the backup. Each blob was checked against its SHA-256 while it was written.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub blobs: Vec<BlobFile>,
    /// Stored values refer to these blobs, but no copy of them could be read, so the backup lacks them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lost_blobs: Vec<BlobFile>,
    /// The cluster's demands on its nodes' security settings, which a restored node must know before it serves anything.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub access: Option<serde_json::Value>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupFile {
    pub name: String,
    pub bytes: u64,
    pub crc32c: u32,
}

/// Encodes the fixed header and the manifest, which precede the files.
pub(super) fn header(manifest: &Manifest) -> Result<Vec<u8>, BackupError> {
    let json = serde_json::to_vec(manifest).map_err(|e| BackupError::Refused(e.to_string()))?;
    let mut out = Vec::with_capacity(HEAD_BYTES + json.len());
    out.extend_from_slice(MAGIC);
    out.extend_from_slice(&if manifest.blobs.is_empty() { 1 } else { FORMAT }.to_le_bytes());
    out.extend_from_slice(&(json.len() as u32).to_le_bytes());
    let crc32c = crc32c::crc32c_append(crc32c::crc32c(&out), &json);
    out.extend_from_slice(&crc32c.to_le_bytes());
    out.extend_from_slice(&json);
    Ok(out)
}

/// Reads a backup sequentially and verifies every checksum.
pub(super) struct Reading {
    reader: BufReader<File>,
    digest: Xxh3,
    at: u64,
    pub manifest: Manifest,
}

impl Reading {
    pub(super) fn open(path: &Path) -> Result<Self, BackupError> {
        let file = File::open(path).map_err(BackupError::io("cannot open the backup file"))?;
        let empty = Manifest {
            access: None,
            cluster_id: String::new(),
            node_id: String::new(),
            release: String::new(),
            machine_version: 0,
            revision: 0,
            index: 0,
            term: 0,
            state_hash: String::new(),
            cluster_us: 0,
            wall_us: 0,
            bytes: 0,
            files: Vec::new(),
            blobs: Vec::new(),
            lost_blobs: Vec::new(),
        };
        let reader = BufReader::with_capacity(BUFFER_BYTES, file);
        let mut reading = Self { reader, digest: Xxh3::new(), at: 0, manifest: empty };
        reading.read_header()?;
        Ok(reading)
    }

    fn take(&mut self, buffer: &mut [u8], what: &str) -> Result<(), BackupError> {
        self.take_uncounted(buffer, what)?;
        self.digest.update(buffer);
        Ok(())
    }

    fn take_uncounted(&mut self, buffer: &mut [u8], what: &str) -> Result<(), BackupError> {
        match self.reader.read_exact(buffer) {
            Ok(()) => self.at += buffer.len() as u64,
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                return Err(BackupError::Truncated { at: self.at, what: what.to_owned() });
            }
            Err(error) => return Err(BackupError::io("cannot read the backup file")(error)),
        }
        Ok(())
    }

    fn read_header(&mut self) -> Result<(), BackupError> {
        let mut head = [0; HEAD_BYTES];
        match self.take(&mut head[..8], "the header") {
            Err(BackupError::Truncated { .. }) => return Err(BackupError::NotABackup),
            result => result?,
        }
        if head[..8] != *MAGIC {
            return Err(BackupError::NotABackup);
        }
        self.take(&mut head[8..], "the header")?;
        let number = |at: usize| u32::from_le_bytes([head[at], head[at + 1], head[at + 2], head[at + 3]]);
        if !(1..=FORMAT).contains(&number(8)) {
            return Err(BackupError::Version { found: number(8) });
        }
        let length = number(12) as usize;
        if length > MANIFEST_BYTES_MAX {
            return Err(BackupError::Damaged(format!(
                "its manifest is {length} bytes long, and the limit is {MANIFEST_BYTES_MAX}"
            )));
        }
        let mut json = vec![0; length];
        self.take(&mut json, "the manifest")?;
        if crc32c::crc32c_append(crc32c::crc32c(&head[..16]), &json) != number(16) {
            return Err(BackupError::Damaged("the manifest does not match its checksum".to_owned()));
        }
        self.manifest =
            serde_json::from_slice(&json).map_err(|e| BackupError::Damaged(format!("the manifest cannot be parsed: {e}")))?;
        Ok(())
    }

    /// Reads all files. Calls `sink` with each chunk and the position of its file in the manifest.
    pub(super) fn files(&mut self, mut sink: impl FnMut(usize, &[u8]) -> Result<(), BackupError>) -> Result<(), BackupError> {
        let mut buffer = vec![0; BUFFER_BYTES];
        for (at, file) in self.manifest.files.clone().iter().enumerate() {
            let (mut left, mut crc32c) = (file.bytes, 0);
            while left > 0 {
                let length = left.min(BUFFER_BYTES as u64) as usize;
                self.take(&mut buffer[..length], &file.name)?;
                crc32c = crc32c::crc32c_append(crc32c, &buffer[..length]);
                sink(at, &buffer[..length])?;
                left -= length as u64;
            }
            if crc32c != file.crc32c {
                return Err(BackupError::Damaged(format!("{} does not match its checksum", file.name)));
            }
        }
        Ok(())
    }

    /// Reads the next blob into `sink`. The files must have been read first.
    pub(super) fn blob(&mut self, blob: &BlobFile, sink: &mut impl Write) -> Result<(), BackupError> {
        let what = format!("the blob {}", blob.sha256);
        let mut buffer = vec![0; blob.bytes.min(BUFFER_BYTES as u64) as usize];
        for offset in (0..blob.bytes).step_by(BUFFER_BYTES) {
            let part = &mut buffer[..(blob.bytes - offset).min(BUFFER_BYTES as u64) as usize];
            self.take(part, &what)?;
            sink.write_all(part).map_err(BackupError::io(&what))?;
        }
        Ok(())
    }

    /// Reads the trailer that follows the blobs, and returns the digest of the whole backup.
    pub(super) fn end(&mut self) -> Result<[u8; 16], BackupError> {
        let digest = self.digest.digest128().to_be_bytes();
        let mut end = [0; 24];
        self.take_uncounted(&mut end, "the final checksum")?;
        if end[..16] != digest || end[16..] != *END {
            return Err(BackupError::Damaged("the file does not match its final checksum".to_owned()));
        }
        let mut more = [0; 1];
        match self.reader.read(&mut more) {
            Ok(0) => Ok(digest),
            Ok(_) => Err(BackupError::Damaged("there are extra bytes after the end marker".to_owned())),
            Err(error) => Err(BackupError::io("cannot read the backup file")(error)),
        }
    }
}

/// Verifies a backup by reading all of it. Writes nothing.
///
/// # Errors
/// Fails if the file is unreadable, truncated, damaged, or not a backup in a supported format.
pub fn verify(path: &Path) -> Result<Manifest, BackupError> {
    let mut reading = Reading::open(path)?;
    reading.files(|_, _| Ok(()))?;
    for blob in &reading.manifest.blobs.clone() {
        reading.blob(blob, &mut io::sink())?;
    }
    reading.end()?;
    Ok(reading.manifest)
}

pub(super) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
