//! The apply loop. It collects a bounded batch of committed entries, applies them, writes the rows in one write, and then
//! notifies the other components.
//!
//! Invariants:
//! * The rows of a batch are written together with its applied index (invariants.md: applied-index-with-rows). No notification is
//!   sent before that write.
//! * A state directory is used only after the log refers to it (invariants.md: snapshot-synced-before-install).
//! * Once damaged rows are found, nothing is applied until a new state is installed.

use codec::log::Bootstrap;
use codec::row::{Change, StateRead};
use machine::Machine;
use node::{AppliedBatch, ApplyDriver, ApplyInput, CheckApplied, Event, InstalledReport};
use store::{StateStore, StoreError};

/// A request from the Raft loop to the apply loop.
#[derive(Debug)]
pub enum ApplyRequest {
    Input(ApplyInput),
    /// Writes, flushes and loads the initial rows of a new cluster. Completion is reported through [`ApplyHost::bootstrapped`].
    Bootstrap(Box<Bootstrap>),
    /// Switches to another state directory. Pass this to [`ApplyLoop::apply`] only after the log refers to that directory.
    Install {
        state_dir: String,
        index: u64,
    },
}

/// Gives the apply loop access to the state store and receives its notifications.
pub trait ApplyHost {
    /// A state store that has been opened but is not in use yet.
    type Opened: StateRead;

    /// Returns the state store that is currently in use.
    fn state(&self) -> &dyn StateStore;

    /// Writes the changes to the current state in one write. The implementation may take ownership of the changes.
    ///
    /// # Errors
    /// Returns any error from the store.
    fn write(&mut self, changes: &mut Vec<Change>) -> Result<(), StoreError>;

    /// Opens a state directory without switching to it.
    ///
    /// # Errors
    /// Returns any error from the store.
    fn open(&mut self, state_dir: &str) -> Result<Self::Opened, StoreError>;

    /// Switches to `opened`. The previous state directory is deleted once it has no more readers.
    ///
    /// # Errors
    /// Returns any error from the store.
    fn replace(&mut self, opened: Self::Opened, state_dir: String) -> Result<(), StoreError>;

    /// Creates a state directory from the backup that a new cluster starts with, and returns its name. The caller must record the
    /// name in the log and then send [`ApplyRequest::Install`].
    ///
    /// # Errors
    /// Returns the reason why the backup could not be restored.
    fn restore_seed(&mut self, bootstrap: &Bootstrap) -> Result<String, String>;

    /// Called just before an input is applied.
    fn begins(&mut self, input: &ApplyInput);

    /// Starts verifying the stored rows as they are at this moment. The apply loop writes nothing until this method returns.
    fn verify(&mut self, checks: Vec<CheckApplied>);

    /// Called after a batch has been written, so that waiting readers can see its rows. If the batch contains the first entry of
    /// this node's term as leader, `established` holds that term.
    fn applied(&mut self, batch: &AppliedBatch, machine: &Machine, established: Option<u64>);

    /// Called when this node stops being the leader, or when its state becomes unusable.
    fn deposed(&mut self, term: u64, machine: &Machine);

    /// Called when the initial rows of a new cluster have been written. If the rows came from a backup, `seeded` names the state
    /// directory that holds them.
    fn bootstrapped(&mut self, seeded: Option<String>);

    /// Called after the whole state has been replaced. No signals are sent for the individual rows that changed.
    fn installed(&mut self, report: InstalledReport);

    /// Sends an event to the Raft loop.
    fn notify(&mut self, event: Event);
}

/// Applies committed entries to the state machine, which it owns. See the module documentation for the invariants.
pub struct ApplyLoop {
    /// `None` while the node belongs to no cluster, and while its state is damaged.
    driver: Option<ApplyDriver>,
    proposer: u64,
    batch_bytes_max: usize,
    /// The term in which this node was elected leader, until the first entry of that term has been applied.
    coming_term: Option<u64>,
    /// Whether the state is unusable. Committed entries are not applied until a new state is installed.
    damaged: bool,
    /// A request that was dequeued while building a batch but could not be merged into it. It is handled next.
    next: Option<ApplyRequest>,
}

impl ApplyLoop {
    /// Creates the loop. Requests are added to a batch until it reaches `batch_bytes_max`, so the last request can exceed that
    /// limit.
    pub fn new(driver: Option<ApplyDriver>, proposer: u64, damaged: bool, batch_bytes_max: usize) -> Self {
        Self { driver, proposer, batch_bytes_max, coming_term: None, damaged, next: None }
    }

    /// Returns the state machine, or `None` if no state is loaded.
    pub fn machine(&self) -> Option<&Machine> {
        self.driver.as_ref().map(ApplyDriver::machine)
    }

    /// Returns the current term if this node is the leader and has applied an entry of that term.
    pub fn leader_term(&self) -> Option<u64> {
        self.driver.as_ref().and_then(ApplyDriver::leader_term)
    }

    /// Returns the request that [`ApplyLoop::take`] will return next, if it has already been dequeued.
    pub fn peek(&self) -> Option<&ApplyRequest> {
        self.next.as_ref()
    }

    /// Returns the next request, merged with the queued requests that can be applied in the same batch.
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

    /// Carries out a request from [`ApplyLoop::take`] and notifies the host.
    ///
    /// # Errors
    /// Fails if the state cannot be read or written. The node must then stop.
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

    /// Applies one input, writes the changes and notifies the host. If the batch had to end early, for example to verify the
    /// state hash, returns the entries that are still to be applied.
    fn step(&mut self, input: ApplyInput, host: &mut impl ApplyHost) -> Result<Option<ApplyInput>, String> {
        if let ApplyInput::Proposer { proposer } = input {
            self.proposer = proposer;
        }
        let Some(driver) = &mut self.driver else {
            return match input {
                ApplyInput::Entries { .. } if !self.damaged => {
                    Err("entries were committed before this node had written its initial state. This is a bug; please \
                         report it."
                        .to_owned())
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
            if batch.report.proposer_opened {
                failpoint::point!("runtime::apply_thread::session_opened");
            }
            host.notify(Event::Applied(batch.report));
        }
        failpoint::point!("runtime::apply_thread::told");
        Ok(rest)
    }

    /// Handles corrupted state. The loop stops applying entries and notifies the Raft loop, which then stops the node from
    /// serving that state.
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
                self.driver = Some(load(host.state(), self.proposer)?);
                None
            }
        };
        host.bootstrapped(seeded);
        Ok(())
    }

    fn install(&mut self, state_dir: String, index: u64, host: &mut impl ApplyHost) -> Result<(), String> {
        failpoint::point!("runtime::apply_thread::install_before");
        // Free the old state first, because a node may not have memory for two backlogs. Every error below stops the node.
        self.driver = None;
        let opened = host.open(&state_dir).map_err(|e| e.to_string())?;
        let driver = load(&opened, self.proposer)?;
        let found = driver.machine().applied_index();
        if found != index {
            return Err(format!(
                "{state_dir}: the state is at log index {found}, but the log expects index {index}. The data directory is \
                 inconsistent; replace this node."
            ));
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

fn load(rows: &dyn StateRead, proposer: u64) -> Result<ApplyDriver, String> {
    ApplyDriver::load(rows, proposer).map_err(|e| format!("the state cannot be loaded: {e}"))
}

/// Writes and flushes the initial rows of a new cluster.
///
/// # Errors
/// Returns any error from the store.
pub fn write_first_rows(state: &dyn StateStore, bootstrap: &Bootstrap) -> Result<(), StoreError> {
    state.write(&Machine::bootstrap_rows(bootstrap))?;
    state.flush()?;
    Ok(())
}
