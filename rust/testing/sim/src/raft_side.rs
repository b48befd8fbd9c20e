//! Implements `RaftHost` for a simulated node. It gives the Raft loop a simulated disk and work queues, and collects the loop's
//! other requests.

use std::collections::VecDeque;

use codec::log::{HardState, Identity, LogBase};
use codec::peer::{Lane, PeerBody};
use loops::{ApplyLoop, ApplyRequest, DiskRequest, Fetch, LogRequest, LogWriter, RaftHost, RaftLoop, Unsent};
use node::Effect;

use crate::apply_side::{ApplySide, Told};
use crate::disk::Disk;
use crate::host::{Host, Shadow};
use crate::invariant::Invariants;
use crate::rng::Rng;
use crate::storage::Answers;
use crate::world::World;

/// The environment for one call of a simulated node's Raft loop. It collects the loop's requests in `asked`, and the simulator
/// carries them out after the call.
pub struct RaftSide<'a> {
    at: usize,
    disk: &'a mut Disk,
    fail_next_write: &'a mut bool,
    log: &'a mut LogWriter,
    log_queue: &'a mut VecDeque<LogRequest>,
    apply: &'a mut ApplyLoop,
    apply_queue: &'a mut VecDeque<ApplyRequest>,
    shadow: &'a mut Shadow,
    rng: &'a mut Rng,
    fault_rng: &'a mut Rng,
    invariants: &'a mut Invariants,
    pub asked: Vec<Asked>,
    pub ended: Option<Ended>,
}

pub enum Asked {
    Send { to: u64, lane: Lane, body: PeerBody },
    Disk(DiskRequest),
    Fetch(Fetch),
    Told(Effect),
}

/// The reason why a simulated node halted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ended {
    Killed,
    Removed,
    /// The node concluded that its data is damaged or outdated and took itself out of service. The simulator never causes that
    /// condition, so it reports this as a violation.
    Fenced,
}

impl World {
    /// Returns a running node's Raft loop and the simulated environment to call it with, or `None` if the node is down.
    pub(crate) fn raft_side(&mut self, at: usize) -> Option<(&mut RaftLoop, RaftSide<'_>)> {
        let Host { disk, process, fail_next_write, .. } = &mut self.hosts[at];
        let process = process.as_mut()?;
        let side = RaftSide {
            at,
            disk,
            fail_next_write,
            log: &mut process.log,
            log_queue: &mut process.log_queue,
            apply: &mut process.apply,
            apply_queue: &mut process.apply_queue,
            shadow: &mut process.shadow,
            rng: &mut self.rng,
            fault_rng: &mut self.fault_rng,
            invariants: &mut self.invariants,
            asked: Vec::new(),
            ended: None,
        };
        Some((&mut process.raft, side))
    }
}

impl RaftHost for RaftSide<'_> {
    fn log(&mut self, request: LogRequest) {
        match &request {
            LogRequest::Persist(batch) => self.shadow.append(&batch.entries),
            LogRequest::Truncate { base_index } => self.shadow.truncate(*base_index),
            LogRequest::Install { base, .. } => self.shadow.install(base.index, base.term),
            LogRequest::SaveIdentity(_) => {}
        }
        self.log_queue.push_back(request);
    }

    fn apply(&mut self, request: ApplyRequest) {
        self.apply_queue.push_back(request);
    }

    fn disk(&mut self, request: DiskRequest) {
        self.asked.push(Asked::Disk(request));
    }

    fn fetch(&mut self, fetch: Fetch) {
        self.asked.push(Asked::Fetch(fetch));
    }

    fn send(&mut self, to: u64, lane: Lane, body: PeerBody) -> Result<(), Unsent> {
        self.asked.push(Asked::Send { to, lane, body });
        Ok(())
    }

    fn dropped(&mut self) {}

    /// Writes all queued log requests immediately. The real node blocks until its identity is saved, so no other event needs to
    /// be simulated in between.
    fn identity_saved(&mut self) -> Result<(), String> {
        while let Some(request) = self.log.take(|| self.log_queue.pop_front()) {
            self.log.write(&mut self.disk.log, request, &mut Answers::default()).map_err(|e| e.to_string())?;
        }
        Ok(())
    }

    fn bootstrapped(&mut self) -> Result<Option<(LogBase, HardState)>, String> {
        if self.fault_rng.chance(500) {
            self.ended = Some(Ended::Killed);
            return Err("killed after saving its identity and before writing its initial rows".to_owned());
        }
        while let Some(request) = self.apply.take(|| self.apply_queue.pop_front()) {
            let mut side = ApplySide {
                at: self.at,
                disk: self.disk,
                fail_next_write: self.fail_next_write,
                rng: self.rng,
                invariants: self.invariants,
                told: Told::default(),
            };
            self.apply.apply(request, &mut side)?;
        }
        Ok(None)
    }

    fn entered(&mut self, _: u64) {}

    fn fence(&mut self, reason: &str) -> Result<(), String> {
        self.ended = Some(Ended::Fenced);
        Err(reason.to_owned())
    }

    fn retire(&mut self, _: &Identity, reason: String) -> String {
        self.ended = Some(Ended::Fenced);
        reason
    }

    fn removed(&mut self) {
        self.ended = Some(Ended::Removed);
    }

    fn notify(&mut self, effect: Effect) {
        self.asked.push(Asked::Told(effect));
    }
}
