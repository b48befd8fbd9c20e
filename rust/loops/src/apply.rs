//! Applies what is committed: drain to a bound, apply, one write, then tell everybody.
//!
//! What always holds:
//! * the rows of a batch are written together with its applied index (invariants.md: applied-index-with-rows), and nobody
//!   hears of them before;
//! * a state directory is used only after the log names it (invariants.md: snapshot-synced-before-install);
//! * nothing is applied on top of damaged rows, until another state is installed.

use codec::log::Bootstrap;
use codec::row::{Change, StateRead};
use machine::Machine;
use node::{AppliedBatch, ApplyDriver, ApplyInput, CheckApplied, Event, InstalledReport};
use store::{StateStore, StoreError};

/// What the raft loop wants applied.
#[derive(Debug)]
pub enum ApplyRequest {
    Input(ApplyInput),
    /// Writes the first rows, flushed, and loads them; answered by [`ApplyHost::bootstrapped`].
    Bootstrap(Box<Bootstrap>),
    /// Uses another state directory. To be given to [`ApplyLoop::apply`] once the log names it.
    Install {
        state_dir: String,
        index: u64,
    },
}

/// The state store that is lent to the loop, and who hears of what was applied.
pub trait ApplyHost {
    /// A state that was opened and is not in use yet.
    type Opened: StateRead;

    /// The state in use.
    fn state(&self) -> &dyn StateStore;

    /// One write of the state in use; it may take the changes.
    ///
    /// # Errors
    /// Of the store.
    fn write(&mut self, changes: &mut Vec<Change>) -> Result<(), StoreError>;

    /// # Errors
    /// Of the store.
    fn open(&mut self, state_dir: &str) -> Result<Self::Opened, StoreError>;

    /// Uses `opened` from now on, and deletes the directory before it once nobody reads it.
    ///
    /// # Errors
    /// Of the store.
    fn replace(&mut self, opened: Self::Opened, state_dir: String) -> Result<(), StoreError>;

    /// Makes a state directory of the backup that a new cluster begins with, and returns its name: the log must name it
    /// next, then [`ApplyRequest::Install`] follows.
    ///
    /// # Errors
    /// Why there is none.
    fn restore_seed(&mut self, bootstrap: &Bootstrap) -> Result<String, String>;

    /// An input is about to be applied.
    fn begins(&mut self, input: &ApplyInput);

    /// The rows are to be verified as they are now: nothing is written before this returns.
    fn verify(&mut self, checks: Vec<CheckApplied>);

    /// The batch is written: whoever waits for its rows may look. `established`: with it begins this node's leadership of
    /// that term.
    fn applied(&mut self, batch: &AppliedBatch, machine: &Machine, established: Option<u64>);

    /// This node leads no longer, or its state cannot be used.
    fn deposed(&mut self, term: u64, machine: &Machine);

    /// The first rows are there, or wait in the state directory that is named.
    fn bootstrapped(&mut self, seeded: Option<String>);

    /// Another state is in use: no signals led to it.
    fn installed(&mut self, report: InstalledReport);

    /// For the raft loop.
    fn notify(&mut self, event: Event);
}

/// See the head of this file. It owns the machine.
pub struct ApplyLoop {
    /// `None` while the node belongs to no cluster, and while its state is damaged.
    driver: Option<ApplyDriver>,
    session: u64,
    batch_bytes_max: usize,
    /// Leadership that was told, and is established once an entry of its own term was applied.
    coming_term: Option<u64>,
    /// The state cannot be used: what is committed is not applied until another one is installed.
    damaged: bool,
    /// It came behind entries, and could not be merged with them.
    next: Option<ApplyRequest>,
}

impl ApplyLoop {
    /// A batch is begun with at most `batch_bytes_max` bytes of entries, and the request that goes beyond.
    pub fn new(driver: Option<ApplyDriver>, session: u64, damaged: bool, batch_bytes_max: usize) -> Self {
        Self { driver, session, batch_bytes_max, coming_term: None, damaged, next: None }
    }

    /// `None` while there is no state.
    pub fn machine(&self) -> Option<&Machine> {
        self.driver.as_ref().map(ApplyDriver::machine)
    }

    /// Term of this node's established leadership, if it has one.
    pub fn leader_term(&self) -> Option<u64> {
        self.driver.as_ref().and_then(ApplyDriver::leader_term)
    }

    /// What [`ApplyLoop::take`] returns first, if it is known already.
    pub fn peek(&self) -> Option<&ApplyRequest> {
        self.next.as_ref()
    }

    /// The next request, with all that wait and can be applied together with it.
    pub fn take(&mut self, mut waiting: impl FnMut() -> Option<ApplyRequest>) -> Option<ApplyRequest> {
        let mut request = self.next.take().or_else(&mut waiting)?;
        if let ApplyRequest::Input(ApplyInput::Entries { entries, configurations }) = &mut request {
            let mut bytes: usize = entries.iter().map(|e| e.data.len()).sum();
            while bytes < self.batch_bytes_max {
                match waiting() {
                    Some(ApplyRequest::Input(ApplyInput::Entries { entries: more, configurations: with })) => {
                        bytes += more.iter().map(|e| e.data.len()).sum::<usize>();
                        entries.extend(more);
                        configurations.extend(with);
                    }
                    other => {
                        self.next = other;
                        break;
                    }
                }
            }
        }
        Some(request)
    }

    /// Does what [`ApplyLoop::take`] gave, and tells everybody.
    ///
    /// # Errors
    /// The state cannot be read or written: the node must stop.
    pub fn apply(&mut self, request: ApplyRequest, host: &mut impl ApplyHost) -> Result<(), String> {
        match request {
            ApplyRequest::Input(input) => {
                let mut next = Some(input);
                while let Some(input) = next.take() {
                    next = self.step(input, host)?;
                }
                Ok(())
            }
            ApplyRequest::Bootstrap(bootstrap) => self.bootstrap(&bootstrap, host),
            ApplyRequest::Install { state_dir, index } => self.install(state_dir, index, host),
        }
    }

    /// One step of the driver, written and told; returns what a check left for the next one.
    fn step(&mut self, input: ApplyInput, host: &mut impl ApplyHost) -> Result<Option<ApplyInput>, String> {
        if let ApplyInput::Session { session } = input {
            self.session = session;
        }
        let Some(driver) = &mut self.driver else {
            return match input {
                ApplyInput::Entries { .. } if !self.damaged => {
                    Err("entries were committed before the first rows were written".to_owned())
                }
                _ => Ok(None),
            };
        };
        host.begins(&input);
        if let ApplyInput::Role { leader, term } = input {
            self.coming_term = leader.then_some(term);
            if !leader {
                host.deposed(term, driver.machine());
            }
        }
        let answered = matches!(input, ApplyInput::Entries { .. } | ApplyInput::LookForDue { .. });
        failpoint::point!("runtime::apply_thread::step_before");
        let mut batch = match driver.step(host.state(), input) {
            Ok(batch) => batch,
            Err(error) if error.is_damage() => return self.state_damaged(error.to_string(), host),
            Err(error) => return Err(error.to_string()),
        };
        if !batch.changes.is_empty() {
            match host.write(&mut batch.changes) {
                Ok(()) => {}
                Err(error) if error.is_damage() => return self.state_damaged(error.to_string(), host),
                Err(error) => return Err(format!("the state cannot be written: {error}")),
            }
        }
        let verifies: Vec<CheckApplied> = batch.report.checks.iter().filter(|c| c.verify != 0).copied().collect();
        if !verifies.is_empty() {
            host.verify(verifies);
        }
        let rest = batch.rest.take();
        failpoint::point!("runtime::apply_thread::written");
        let established = self.coming_term.take_if(|term| batch.report.term >= *term);
        host.applied(&batch, driver.machine(), established);
        if answered {
            if batch.report.session_opened {
                failpoint::point!("runtime::apply_thread::session_opened");
            }
            host.notify(Event::Applied(batch.report));
        }
        failpoint::point!("runtime::apply_thread::told");
        Ok(rest)
    }

    /// Bytes that cannot be what was written: nothing is applied on top of them, and the raft loop fences the node.
    fn state_damaged(&mut self, reason: String, host: &mut impl ApplyHost) -> Result<Option<ApplyInput>, String> {
        if let Some(driver) = self.driver.take() {
            let term = self.coming_term.take().or(driver.leader_term()).unwrap_or_default();
            host.deposed(term, driver.machine());
        }
        self.damaged = true;
        host.notify(Event::StateDamaged { reason });
        Ok(None)
    }

    fn bootstrap(&mut self, bootstrap: &Bootstrap, host: &mut impl ApplyHost) -> Result<(), String> {
        failpoint::point!("runtime::apply_thread::bootstrap_before");
        let seeded = match &bootstrap.seed {
            Some(_) => Some(host.restore_seed(bootstrap)?),
            None => {
                write_first_rows(host.state(), bootstrap).map_err(|e| e.to_string())?;
                failpoint::point!("runtime::apply_thread::bootstrap_after");
                self.driver = Some(load(host.state(), self.session)?);
                None
            }
        };
        host.bootstrapped(seeded);
        Ok(())
    }

    fn install(&mut self, state_dir: String, index: u64, host: &mut impl ApplyHost) -> Result<(), String> {
        failpoint::point!("runtime::apply_thread::install_before");
        let opened = host.open(&state_dir).map_err(|e| e.to_string())?;
        let driver = load(&opened, self.session)?;
        let found = driver.machine().applied_index();
        if found != index {
            return Err(format!("{state_dir}: holds the state at {found}, but the log was cut at {index}"));
        }
        failpoint::point!("runtime::apply_thread::install_loaded");
        let report = driver.loaded_report();
        self.driver = Some(driver);
        self.damaged = false;
        host.replace(opened, state_dir).map_err(|e| e.to_string())?;
        failpoint::point!("runtime::apply_thread::install_after");
        host.installed(report);
        Ok(())
    }
}

fn load(rows: &dyn StateRead, session: u64) -> Result<ApplyDriver, String> {
    ApplyDriver::load(rows, session).map_err(|e| format!("the state cannot be loaded: {e}"))
}

/// Writes and flushes the rows of a new cluster.
///
/// # Errors
/// Of the store.
pub fn write_first_rows(state: &dyn StateStore, bootstrap: &Bootstrap) -> Result<(), StoreError> {
    state.write(&Machine::bootstrap_rows(bootstrap))?;
    state.flush()?;
    Ok(())
}
