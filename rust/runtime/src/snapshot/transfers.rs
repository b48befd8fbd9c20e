//! Tracks the progress of snapshot transfers. The transfer threads write it and any thread can read it.

use std::time::Instant;

use parking_lot::Mutex;

/// The progress of one running transfer.
#[derive(Clone, Debug, PartialEq)]
pub struct TransferView {
    /// Raft id of the other node.
    pub peer: u64,
    /// Applied index of the snapshot.
    pub index: u64,
    /// Bytes transferred so far, including those from an earlier, interrupted transfer.
    pub bytes_done: u64,
    pub bytes_total: u64,
    /// Average bytes per second since this transfer started or resumed.
    pub rate: u64,
    /// The current phase: `sending`, `receiving`, `checking` or `installing`.
    pub phase: &'static str,
}

struct UnderWay {
    view: TransferView,
    began: Instant,
    resumed_at: u64,
}

/// The running transfers, at most one in each direction.
#[derive(Default)]
pub struct Transfers {
    out: Mutex<Option<UnderWay>>,
    incoming: Mutex<Option<UnderWay>>,
}

/// Whether this node is sending or receiving the snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    Out,
    In,
}

impl Transfers {
    fn slot(&self, direction: Direction) -> &Mutex<Option<UnderWay>> {
        match direction {
            Direction::Out => &self.out,
            Direction::In => &self.incoming,
        }
    }

    pub(crate) fn begin(&self, direction: Direction, peer: u64, index: u64, bytes_total: u64, phase: &'static str) {
        let view = TransferView { peer, index, bytes_done: 0, bytes_total, rate: 0, phase };
        *self.slot(direction).lock() = Some(UnderWay { view, began: Instant::now(), resumed_at: 0 });
    }

    /// Records that data starts to flow at byte offset `at`.
    pub(super) fn resumed(&self, direction: Direction, at: u64) {
        if let Some(under_way) = self.slot(direction).lock().as_mut() {
            (under_way.resumed_at, under_way.view.bytes_done, under_way.began) = (at, at, Instant::now());
        }
    }

    pub(crate) fn moved(&self, direction: Direction, bytes: u64) {
        if let Some(under_way) = self.slot(direction).lock().as_mut() {
            under_way.view.bytes_done += bytes;
            let seconds = under_way.began.elapsed().as_secs_f64().max(1e-3);
            under_way.view.rate = ((under_way.view.bytes_done - under_way.resumed_at) as f64 / seconds) as u64;
        }
    }

    pub(super) fn phase(&self, direction: Direction, phase: &'static str) {
        if let Some(under_way) = self.slot(direction).lock().as_mut() {
            under_way.view.phase = phase;
        }
    }

    pub(super) fn end(&self, direction: Direction) {
        *self.slot(direction).lock() = None;
    }

    /// Returns the running transfer in one direction, if any.
    pub fn view(&self, direction: Direction) -> Option<TransferView> {
        self.slot(direction).lock().as_ref().map(|under_way| under_way.view.clone())
    }
}
