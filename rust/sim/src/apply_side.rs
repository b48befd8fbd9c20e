//! What the apply loop of a simulated node is lent, and what it told.

use std::path::Path;
use std::sync::Arc;

use codec::log::Bootstrap;
use codec::row::Change;
use loops::ApplyHost;
use machine::{Machine, Signal};
use node::{AppliedBatch, ApplyInput, CheckApplied, Event, InstalledReport};
use store::memory::MemoryState;
use store::{StateStore, StoreError};

use crate::disk::Disk;
use crate::invariant::{Check, Invariants};
use crate::rng::Rng;

/// Lent for one call of the loop; what it told is looked at afterwards.
pub struct ApplySide<'a> {
    pub at: usize,
    pub disk: &'a mut Disk,
    pub fail_next_write: &'a mut bool,
    pub rng: &'a mut Rng,
    pub invariants: &'a mut Invariants,
    pub told: Told,
}

pub struct Told {
    pub events: Vec<Event>,
    /// Agents that have something to fetch.
    pub agents: Vec<Arc<str>>,
    /// Index of the last batch.
    pub applied: Option<u64>,
    /// The first promise that was broken.
    pub check: Check,
    /// A write has failed, as it was to.
    pub write_failed: bool,
}

impl Default for Told {
    fn default() -> Self {
        Self { events: Vec::new(), agents: Vec::new(), applied: None, check: Ok(()), write_failed: false }
    }
}

impl ApplyHost for ApplySide<'_> {
    type Opened = MemoryState;

    fn state(&self) -> &dyn StateStore {
        &self.disk.state
    }

    fn write(&mut self, changes: &mut Vec<Change>) -> Result<(), StoreError> {
        if *self.fail_next_write && self.rng.chance(2_000) {
            *self.fail_next_write = false;
            self.told.write_failed = true;
            self.disk.state.fail_next_write();
        }
        self.disk.state.write_owned(std::mem::take(changes))
    }

    fn open(&mut self, state_dir: &str) -> Result<MemoryState, StoreError> {
        MemoryState::open(&self.disk.directories, Path::new(state_dir))
    }

    fn replace(&mut self, opened: MemoryState, state_dir: String) -> Result<(), StoreError> {
        self.disk.use_state(opened, state_dir);
        Ok(())
    }

    fn restore_seed(&mut self, _: &Bootstrap) -> Result<String, String> {
        Err("no cluster begins with a backup here".to_owned())
    }

    fn begins(&mut self, _: &ApplyInput) {}

    fn verify(&mut self, _: Vec<CheckApplied>) {}

    fn applied(&mut self, batch: &AppliedBatch, _: &Machine, _: Option<u64>) {
        self.told.applied = Some(batch.report.index);
        if self.told.check.is_err() {
            return;
        }
        self.told.check = self.invariants.applied(self.at, &batch.report);
        if self.told.check.is_ok() {
            self.told.check = self.invariants.signals(self.at, &batch.signals);
        }
        let polls = batch.signals.iter().filter_map(|signal| match signal {
            Signal::Assigned { agent, .. } | Signal::Command { agent, .. } => Some(agent.clone()),
            _ => None,
        });
        self.told.agents.extend(polls);
    }

    fn deposed(&mut self, _: u64, _: &Machine) {}

    fn bootstrapped(&mut self, _: Option<String>) {}

    fn installed(&mut self, report: InstalledReport) {
        self.invariants.installed(self.at, report.report.index);
        self.told.events.push(Event::SnapshotInstalled(report));
    }

    fn notify(&mut self, event: Event) {
        self.told.events.push(event);
    }
}
