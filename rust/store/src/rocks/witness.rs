//! The witness is a small file that records a position up to which the log is known to be synced. At startup it reveals whether
//! the log has lost entries
//! (invariants.md: log-reaches-witness).
//!
//! The log on disk always contains the recorded position, and its term and vote are at least as new as the recorded ones. The
//! file has two slots with sequence numbers, which are written alternately. If a write is interrupted, the other slot is still
//! valid.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use codec::frame::to_frame;
use codec::log::{HardState, Witness};
use codec::{Frame, FrameKind};

use super::files;
use crate::{Position, StoreError};

/// Size of each of the witness file's two record slots. Each slot fills a whole disk page, so that an interrupted write cannot
/// damage both.
const SLOT_BYTES: usize = 4096;

pub(super) struct WitnessFile {
    path: PathBuf,
    file: File,
    current: Witness,
}

impl WitnessFile {
    /// Creates and syncs the witness file of a new log.
    pub fn create(directory: &Path, path: &Path, position: Position, hard_state: &HardState) -> Result<Self, StoreError> {
        let current = witness(position, hard_state, 1);
        let mut bytes = vec![0; 2 * SLOT_BYTES];
        for slot in bytes.as_chunks_mut::<SLOT_BYTES>().0 {
            let frame = to_frame(FrameKind::Witness, &current);
            slot[..frame.len()].copy_from_slice(&frame);
        }
        files::write_durably(directory, path, &bytes)?;
        let file = open(path)?;
        Ok(Self { path: path.to_owned(), file, current })
    }

    /// Opens the witness file and reads its newest intact slot.
    pub fn load(path: &Path) -> Result<Self, StoreError> {
        let bytes = std::fs::read(path).map_err(|e| StoreError::failed(format!("cannot read {}", path.display()), e))?;
        let slots = [0, SLOT_BYTES].map(|at| bytes.get(at..).and_then(read_slot));
        let Some(current) = slots.into_iter().flatten().max_by_key(|w| w.sequence) else {
            return Err(StoreError::damaged(
                path,
                "both slots of the witness file are corrupted, so the node cannot tell how much of its log was synced",
            ));
        };
        Ok(Self { path: path.to_owned(), file: open(path)?, current })
    }

    pub fn position(&self) -> Position {
        Position { index: self.current.index, term: self.current.term, chain: self.current.chain }
    }

    /// Returns the Raft term and vote recorded in this file. If the log has an older term or vote, it has lost data.
    pub fn saved_vote(&self) -> (u64, u64) {
        (self.current.saved_term, self.current.vote)
    }

    /// Records the synced log position and the current term and vote. It overwrites the older of the file's two slots and syncs
    /// the file.
    pub fn save(&mut self, position: Position, hard_state: &HardState) -> Result<(), StoreError> {
        if failpoint::skip!("store::witness::skip_save") {
            return Ok(());
        }
        let next = witness(position, hard_state, self.current.sequence + 1);
        let at = (next.sequence % 2) * SLOT_BYTES as u64;
        failpoint::point!("store::witness::save_before", |reason: String| Err(StoreError::failed(
            "cannot write the witness",
            reason
        )));
        self.file
            .write_all_at(&to_frame(FrameKind::Witness, &next), at)
            .and_then(|()| {
                failpoint::point!("store::witness::written_unsynced");
                self.file.sync_data()
            })
            .map_err(|e| StoreError::failed(format!("cannot write {}", self.path.display()), e))?;
        failpoint::point!("store::witness::save_after");
        self.current = next;
        Ok(())
    }
}

fn open(path: &Path) -> Result<File, StoreError> {
    let opened = OpenOptions::new().read(true).write(true).open(path);
    opened.map_err(|e| StoreError::failed(format!("cannot open {}", path.display()), e))
}

fn witness(position: Position, hard_state: &HardState, sequence: u64) -> Witness {
    Witness {
        term: position.term,
        index: position.index,
        chain: position.chain,
        saved_term: hard_state.term,
        vote: hard_state.vote,
        sequence,
    }
}

fn read_slot(bytes: &[u8]) -> Option<Witness> {
    let (frame, _) = Frame::decode(bytes).ok()?;
    if frame.kind != FrameKind::Witness {
        return None;
    }
    <Witness as codec::Message>::decode(frame.payload).ok()
}
