//! The checksummed frame format that is used in the log, between peers and in snapshots.
//!
//! ```text
//! offset  size  field
//!      0     4  length of the payload in bytes, little-endian, at most PAYLOAD_BYTES_MAX
//!      4     1  kind (FrameKind)
//!      5     1  version of the payload's encoding
//!      6     2  zero
//!      8     4  CRC32C over bytes 0..8 and the payload, little-endian
//!     12     …  payload
//! ```

use thiserror::Error;

/// Size of the frame header, in bytes.
pub const HEADER_BYTES: usize = 12;
/// Maximum payload size. A larger length indicates corruption, because the largest log entry (1 MiB of commands plus one 8 MiB
/// batch body) and the largest snapshot chunk are far smaller.
pub const PAYLOAD_BYTES_MAX: usize = 64 << 20;
/// The encoding version of every payload that this release writes.
pub const VERSION: u8 = 1;

/// The type of a frame's payload. These numbers are stored and must never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum FrameKind {
    /// A record of the Raft log ([`crate::log::LogRecord`]).
    LogRecord = 1,
    /// The saved Raft state ([`crate::log::HardState`]).
    HardState = 2,
    /// The position at which the log starts, and the name of the state directory ([`crate::log::LogBase`]).
    LogBase = 3,
    /// The identity of the node that owns this data directory ([`crate::log::Identity`]).
    Identity = 4,
    /// Last synced position of the log ([`crate::log::Witness`]).
    Witness = 5,
    /// Payload of a normal Raft entry ([`crate::EntryPayload`]).
    EntryPayload = 6,
    /// A message between peers ([`crate::peer::PeerMessage`]).
    Peer = 7,
    /// One chunk of a snapshot file ([`crate::peer::SnapshotChunk`]).
    SnapshotChunk = 8,
    /// A row of the state store. See [`crate::row`].
    Row = 9,
    /// A command that would have violated an invariant and was saved for debugging.
    Quarantine = 10,
}

impl FrameKind {
    pub fn from_u8(kind: u8) -> Option<Self> {
        use FrameKind::*;
        [LogRecord, HardState, LogBase, Identity, Witness, EntryPayload, Peer, SnapshotChunk, Row, Quarantine]
            .into_iter()
            .find(|k| *k as u8 == kind)
    }
}

/// The reason that bytes could not be decoded.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum DecodeError {
    /// The input ends in the middle of a frame, because a write to disk was torn or a read is still in progress.
    #[error("the data is truncated: at least {needed} bytes are missing from the end of a record")]
    Incomplete { needed: usize },
    #[error("the data is damaged: a record's header gives its size as {0} bytes, but the limit is {PAYLOAD_BYTES_MAX}")]
    TooLarge(usize),
    #[error("a record has the unknown type {0}. If a newer release wrote it, upgrade this node")]
    UnknownKind(u8),
    #[error("a record has format version {found}, but this release reads only versions up to {VERSION}: upgrade this node")]
    UnknownVersion { found: u8 },
    #[error("a record is damaged: its stored checksum is {stored:08x}, but its content has the checksum {computed:08x}")]
    Checksum { stored: u32, computed: u32 },
    #[error("expected a record of type {expected:?}, found one of type {found:?}")]
    WrongKind { expected: FrameKind, found: FrameKind },
    #[error("the content of a record is malformed: {0}")]
    Message(String),
    #[error("{0}")]
    Invalid(&'static str),
}

impl From<prost::DecodeError> for DecodeError {
    fn from(error: prost::DecodeError) -> Self {
        Self::Message(error.to_string())
    }
}

/// A frame whose checksum has been verified. The payload borrows from the input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Frame<'a> {
    pub kind: FrameKind,
    pub payload: &'a [u8],
}

fn checksum(head: &[u8], payload: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(head), payload)
}

impl<'a> Frame<'a> {
    /// Appends a frame containing `payload` to `out`.
    ///
    /// # Panics
    /// Panics if the payload is larger than [`PAYLOAD_BYTES_MAX`]. Every caller enforces a smaller limit.
    pub fn encode(kind: FrameKind, payload: &[u8], out: &mut Vec<u8>) {
        let start = out.len();
        out.resize(start + HEADER_BYTES, 0);
        out.extend_from_slice(payload);
        seal(kind, out, start);
    }

    /// Appends a frame containing `message` to `out`, encoding the message in place.
    pub fn encode_message(kind: FrameKind, message: &impl prost::Message, out: &mut Vec<u8>) {
        let start = out.len();
        out.resize(start + HEADER_BYTES, 0);
        message.encode_raw(out);
        seal(kind, out, start);
    }

    /// Decodes the first frame in `input`, and returns it together with the number of bytes consumed.
    pub fn decode(input: &'a [u8]) -> Result<(Self, usize), DecodeError> {
        let Some(head) = input.get(..HEADER_BYTES) else {
            return Err(DecodeError::Incomplete { needed: HEADER_BYTES - input.len() });
        };
        let length = u32::from_le_bytes([head[0], head[1], head[2], head[3]]) as usize;
        if length > PAYLOAD_BYTES_MAX {
            return Err(DecodeError::TooLarge(length));
        }
        let total = HEADER_BYTES + length;
        let Some(payload) = input.get(HEADER_BYTES..total) else {
            return Err(DecodeError::Incomplete { needed: total - input.len() });
        };
        let stored = u32::from_le_bytes([head[8], head[9], head[10], head[11]]);
        let computed = checksum(&head[..8], payload);
        if stored != computed {
            return Err(DecodeError::Checksum { stored, computed });
        }
        let kind = FrameKind::from_u8(head[4]).ok_or(DecodeError::UnknownKind(head[4]))?;
        if head[5] != VERSION {
            return Err(DecodeError::UnknownVersion { found: head[5] });
        }
        Ok((Self { kind, payload }, total))
    }

    /// Decodes a message from a buffer that must contain exactly one frame of the given kind.
    pub fn decode_message<M: prost::Message + Default>(kind: FrameKind, input: &'a [u8]) -> Result<M, DecodeError> {
        let (frame, used) = Self::decode(input)?;
        if frame.kind != kind {
            return Err(DecodeError::WrongKind { expected: kind, found: frame.kind });
        }
        if used != input.len() {
            return Err(DecodeError::Invalid("the data is damaged: there are extra bytes after the end of a record"));
        }
        // When prost reads a binary field from a plain slice, it first copies the field into a temporary allocation. One copy of the
        // whole payload is cheaper.
        Ok(M::decode(bytes::Bytes::copy_from_slice(frame.payload))?)
    }
}

/// Encodes a message as a frame in a new buffer.
pub fn to_frame(kind: FrameKind, message: &impl prost::Message) -> Vec<u8> {
    let mut out = Vec::with_capacity(HEADER_BYTES + message.encoded_len());
    Frame::encode_message(kind, message, &mut out);
    out
}

fn seal(kind: FrameKind, out: &mut [u8], start: usize) {
    let length = out.len() - start - HEADER_BYTES;
    assert!(length <= PAYLOAD_BYTES_MAX, "bug: a payload of {length} bytes exceeds the frame limit");
    let (head, payload) = out[start..].split_at_mut(HEADER_BYTES);
    head[..4].copy_from_slice(&(length as u32).to_le_bytes());
    head[4] = kind as u8;
    head[5] = VERSION;
    let sum = checksum(&head[..8], payload);
    head[8..].copy_from_slice(&sum.to_le_bytes());
}
