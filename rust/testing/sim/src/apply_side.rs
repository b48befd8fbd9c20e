//! Implements `ApplyHost` for a simulated node. It gives the apply loop, which applies committed log entries, a simulated disk
//! and collects its notifications.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use codec::log::Bootstrap;
use codec::row::Change;
use loops::{AgentNews, ApplyHost};
use machine::{Machine, Signal};
use node::{AppliedBatch, ApplyInput, CheckApplied, Event, InstalledReport};
use store::memory::MemoryState;
use store::{StateStore, StoreError};

use crate::disk::Disk;
use crate::invariant::{Check, Invariants, indexes};
use crate::rng::Rng;

/// The environment for one call of a simulated node's apply loop. It collects notifications in `told`, and the simulator
/// processes them after the call.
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
    /// The changes to pass to each agent's stream.
    pub agents: BTreeMap<Arc<str>, AgentNews>,
    /// Whether a snapshot replaced the state, so that every stream must read everything again.
    pub installed: bool,
    /// Log index of the last applied batch.
    pub applied: Option<u64>,
    /// The first invariant violation found, if any.
    pub check: Check,
    /// Whether an injected write failure occurred.
    pub write_failed: bool,
}

impl Default for Told {
    fn default() -> Self {
        Self { events: Vec::new(), agents: BTreeMap::new(), installed: false, applied: None, check: Ok(()), write_failed: false }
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
        self.invariants.writes += 1;
        let before = self.invariants.writes.is_multiple_of(indexes::EVERY).then(|| self.disk.state.owned_view());
        self.disk.state.write_owned(std::mem::take(changes))?;
        if let Some(before) = before.filter(|_| self.told.check.is_ok()) {
            self.told.check = indexes::in_memory(self.at, &before);
        }
        Ok(())
    }

    fn open(&mut self, state_dir: &str) -> Result<MemoryState, StoreError> {
        MemoryState::open(&self.disk.directories, Path::new(state_dir))
    }

    fn replace(&mut self, opened: MemoryState, state_dir: String) -> Result<(), StoreError> {
        if self.told.check.is_ok() {
            self.told.check = indexes::in_memory(self.at, &opened);
        }
        self.disk.use_state(opened, state_dir);
        Ok(())
    }

    fn restore_seed(&mut self, _: &Bootstrap) -> Result<String, String> {
        Err("the simulator does not support starting a cluster from a backup".to_owned())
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
        for signal in &batch.signals {
            let (agent, task) = match signal {
                Signal::Assigned { agent, task } => (agent, Some(*task)),
                Signal::Command { agent, task } => (agent, *task),
                Signal::AgentChanged { agent } => (agent, None),
                _ => continue,
            };
            self.told.agents.entry(agent.clone()).or_default().add(task);
        }
    }

    fn deposed(&mut self, _: u64, _: &Machine) {}

    fn bootstrapped(&mut self, _: Option<String>) {}

    fn installed(&mut self, report: InstalledReport) {
        self.invariants.installed(self.at, report.report.index);
        self.told.installed = true;
        self.told.events.push(Event::SnapshotInstalled(report));
    }

    fn notify(&mut self, event: Event) {
        self.told.events.push(event);
    }
}
