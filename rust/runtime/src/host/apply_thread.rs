//! The thread that owns the state machine. It connects [`loops::ApplyLoop`] to its channels and notifies the components that wait
//! for applied entries.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use codec::frame::{Frame, FrameKind};
use codec::log::Bootstrap;
use codec::row::{AgentStatus, Change, Status};
use crossbeam_channel::{Receiver, RecvTimeoutError, Sender};
use loops::{ApplyHost, ApplyLoop, ApplyRequest};
use machine::{Machine, Signal};
use node::{AppliedBatch, ApplyInput, CheckApplied, Event, InstalledReport};
use store::rocks::{DataDirectory, RocksState};
use store::{StateStore, StoreError};

use super::clock::Clock;
use super::completion_queue::{CompletionQueue, Hints};
use super::raft_thread::{RaftSender, ToRaft};
use super::state_cell::StateCell;
use super::subscriptions::{ANY_AGENT, Subscriptions};
use super::threads::receive;
use super::verifier::{VerifyJob, verify_now};
use crate::backup::make_seeded_state;
use crate::feed::Feed;
use crate::telemetry::{Attempts, Metrics, Trace};

/// How often the agents' total and occupied task slots are counted for the metrics. Counting iterates over all agents, so it is
/// not done for every batch.
const SLOTS_INTERVAL: Duration = Duration::from_secs(1);
/// How often an idle node checks whether the last reader has released a replaced state. Dropping an `Arc` sends no notification.
const RETIRED_INTERVAL: Duration = Duration::from_millis(50);
/// How often today's usage totals are saved while entries are being applied.
const USAGE_SAVE_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct ApplyThread {
    pub apply: ApplyLoop,
    pub requests: Receiver<ApplyRequest>,
    /// Receives one message from the log writer for each snapshot install, once the log refers to the new state directory.
    pub logged: Receiver<()>,
    pub host: Host,
}

/// The current state store and the recipients of applied changes. Send errors are ignored: they mean that the receiver has
/// exited.
pub(super) struct Host {
    /// The same store as in `cell`. Only this thread replaces it.
    pub state: Arc<RocksState>,
    pub cell: Arc<StateCell>,
    pub directory: Arc<DataDirectory>,
    pub raft: RaftSender,
    /// Notifies the raft thread that the first rows were written. For a restored cluster, the message names the directory with
    /// the rows.
    pub bootstrapped: Sender<Option<String>>,
    pub completions: Arc<CompletionQueue>,
    pub subscriptions: Arc<Subscriptions>,
    pub feed: Arc<Feed>,
    pub metrics: Arc<Metrics>,
    pub trace: Arc<Trace>,
    pub node_id: String,
    /// Replaced stores that a reader may still be using. Each directory is deleted when its last reader releases the store.
    pub retired: Vec<(Arc<RocksState>, String)>,
    pub clock: Clock,
    /// When the agents' task slots were last counted for the metrics.
    pub slots_at: Option<Instant>,
    pub are_slots_outdated: bool,
    pub attempts: Attempts,
    /// The latest term that this process has led, or 0.
    pub led_term: u64,
    /// True until the data that is derived from signals has been updated for a state that was loaded as a whole.
    pub is_newly_loaded: bool,
    pub usage_saved_at: Instant,
    pub verifier: Sender<VerifyJob>,
    /// When processing of the current input started, and the index of its first entry.
    pub began: (Instant, Option<u64>),
}

impl ApplyThread {
    /// Runs until all senders are dropped, or until the state cannot be read or written.
    pub(super) fn run(mut self) {
        self.begin();
        let mut first = None;
        loop {
            match self.apply_queued(first).map(|due_in| receive(&self.requests, due_in)) {
                Ok(Err(RecvTimeoutError::Disconnected)) => break,
                Ok(received) => first = received.ok(),
                Err(reason) => break drop(self.host.raft.send(ToRaft::Halt(reason))),
            }
        }
        self.finish();
    }

    pub(super) fn begin(&mut self) {
        self.host.metrics.usage.restore(self.host.directory.path());
    }

    pub(super) fn finish(mut self) {
        if self.apply.machine().is_some() {
            self.host.save_usage();
        }
    }

    /// Handles `first` and all queued requests. Returns the time until periodic work is due, or `None` if there is no such work.
    /// An error must stop the node.
    pub(super) fn apply_queued(&mut self, mut first: Option<ApplyRequest>) -> Result<Option<Duration>, String> {
        loop {
            if let Some(machine) = self.apply.machine().filter(|_| self.host.is_newly_loaded) {
                (self.host.is_newly_loaded, self.host.are_slots_outdated) = (false, true);
                self.host.metrics.usage.loaded(machine.revision(), machine.wall_us());
                self.host.metrics.askers.load(machine);
                self.host.metrics.budget_questions.load(machine);
            }
            self.host.remove_retired().map_err(|error| error.to_string())?;
            let count_in = self.apply.machine().and_then(|machine| self.host.count_slots(machine));
            let Some(request) = self.apply.take(|| first.take().or_else(|| self.requests.try_recv().ok())) else {
                return Ok((!self.host.retired.is_empty()).then_some(RETIRED_INTERVAL).or(count_in));
            };
            match &request {
                ApplyRequest::Input(ApplyInput::Entries { entries, .. }) => {
                    self.host.metrics.apply_batch_entries.record(entries.len() as u64);
                    self.host.metrics.entries_applied.fetch_add(entries.len() as u64, Ordering::Relaxed);
                }
                // A closed channel means that the log writer has failed and has already reported the error.
                ApplyRequest::Install { .. } if self.logged.recv().is_err() => continue,
                _ => {}
            }
            self.apply.apply(request, &mut self.host)?;
        }
    }
}

impl ApplyHost for Host {
    type Opened = RocksState;

    fn state(&self) -> &dyn StateStore {
        self.state.as_ref()
    }

    fn write(&mut self, changes: &mut Vec<Change>) -> Result<(), StoreError> {
        self.state.write(changes)?;
        self.metrics.apply_us.record(self.began.0.elapsed().as_micros() as u64);
        Ok(())
    }

    fn open(&mut self, state_dir: &str) -> Result<Self::Opened, StoreError> {
        self.directory.open_state(state_dir)
    }

    fn replace(&mut self, opened: Self::Opened, state_dir: String) -> Result<(), StoreError> {
        self.directory.forget_offer(&state_dir);
        self.directory.remove_seed()?;
        self.state = Arc::new(opened);
        self.retired.push(self.cell.replace(self.state.clone(), state_dir));
        failpoint::point!("runtime::apply_thread::install_switched");
        self.remove_retired()?;
        let mut keep = self.cell.names();
        keep.extend(self.retired.iter().map(|(_, name)| name.clone()));
        self.directory.remove_unnamed(&keep)?;
        self.cell.set_kept_aside(self.directory.kept_aside()?);
        Ok(())
    }

    fn restore_seed(&mut self, bootstrap: &Bootstrap) -> Result<String, String> {
        let state_dir = make_seeded_state(&self.directory, bootstrap)?;
        self.cell.expect(state_dir.clone());
        Ok(state_dir)
    }

    fn begins(&mut self, input: &ApplyInput) {
        let first = match input {
            ApplyInput::Entries { entries, .. } => entries.first().map(|entry| entry.index),
            _ => None,
        };
        self.began = (Instant::now(), first);
    }

    fn verify(&mut self, checks: Vec<CheckApplied>) {
        if checks.iter().any(|check| check.verify != 0) {
            self.completions.all_blobs(true);
        }
        verify_now(&self.verifier, self.state.clone(), checks);
    }

    fn applied(&mut self, batch: &AppliedBatch, machine: &Machine, established: Option<u64>) {
        if let Some(first) = self.began.1 {
            self.trace.record("apply", &self.node_id, first, batch.report.index);
        }
        self.led_term = established.unwrap_or(self.led_term);
        self.measure(batch, machine);
        self.completions.hint(&mut self.hints(batch));
        match established {
            Some(term) => self.feed.role(true, term, machine),
            None => self.feed.applied(&batch.signals, machine),
        }
        for signal in &batch.signals {
            if let Signal::Quarantine { revision, reason, command } = signal {
                self.metrics.quarantined.fetch_add(1, Ordering::Relaxed);
                keep_quarantined(self.directory.path(), *revision, reason, command);
            }
        }
    }

    fn deposed(&mut self, term: u64, machine: &Machine) {
        self.feed.role(false, term, machine);
    }

    fn bootstrapped(&mut self, seeded: Option<String>) {
        self.metrics.usage.reset();
        let _ = self.bootstrapped.send(seeded);
    }

    fn installed(&mut self, report: InstalledReport) {
        self.is_newly_loaded = true;
        self.feed.replaced();
        // Installing a snapshot does not report which rows changed, so every watcher has to read its data again.
        let mut hints = Hints::of_all(self.subscriptions.agents());
        hints.conversations.extend(self.subscriptions.conversations());
        self.completions.hint(&mut hints);
        self.completions.all_blobs(false);
        self.notify(Event::SnapshotInstalled(report));
    }

    fn notify(&mut self, event: Event) {
        let _ = self.raft.send(ToRaft::event(event));
    }
}

impl Host {
    fn measure(&mut self, batch: &AppliedBatch, machine: &Machine) {
        if batch.changes.is_empty() {
            return;
        }
        self.metrics.propagation_us.record(self.clock.wall_us().saturating_sub(machine.wall_us()));
        self.attempts.observe(&batch.signals, &self.metrics);
        self.metrics.askers.observe(&batch.signals, machine);
        self.metrics.budget_questions.observe(&batch.signals, machine);
        self.metrics.usage.observe(&batch.signals, machine.revision(), self.led_term);
        if self.usage_saved_at.elapsed() >= USAGE_SAVE_INTERVAL {
            self.save_usage();
        }
        // Ignore read errors here. The only consequence is that one attempt is missing from the failure statistics.
        let tenant_of = |task| crate::query::tenant_unless_cancelled(self.state.as_ref(), task).ok().flatten();
        self.metrics.failures.observe(&batch.signals, machine.cluster_us(), tenant_of);
        self.are_slots_outdated = true;
    }

    /// Counts the agents' slots if the state has changed, at most once per [`SLOTS_INTERVAL`]. Returns the time until a count
    /// that had to be put off is due.
    fn count_slots(&mut self, machine: &Machine) -> Option<Duration> {
        if !self.are_slots_outdated {
            return None;
        }
        if let Some(left) = self.slots_at.and_then(|at| SLOTS_INTERVAL.checked_sub(at.elapsed())) {
            return Some(left);
        }
        (self.slots_at, self.are_slots_outdated) = (Some(Instant::now()), false);
        let (total, taken) = slots(machine);
        self.metrics.slots_total.store(total, Ordering::Relaxed);
        self.metrics.slots_taken.store(taken, Ordering::Relaxed);
        let ready = machine.meta().tasks_by_status.get(Status::Ready as usize).copied().unwrap_or_default();
        self.metrics.slots_waited_for.store(ready, Ordering::Relaxed);
        None
    }

    fn save_usage(&mut self) {
        self.usage_saved_at = Instant::now();
        // If this fails, for example on a full disk, the totals are at worst reported as incomplete after a restart.
        let _ = self.metrics.usage.save(self.directory.path());
    }

    fn hints(&self, batch: &AppliedBatch) -> Hints {
        let mut hints = Hints::default();
        for signal in &batch.signals {
            match signal {
                Signal::Status { task, status } if self.subscriptions.in_task(*task) => {
                    hints.tasks.insert(*task, *status);
                }
                Signal::Assigned { task, agent } | Signal::Arrived { task, agent } if self.subscriptions.in_agent(agent) => {
                    hints.of_agent(agent, Some(*task))
                }
                Signal::Command { task, agent } if self.subscriptions.in_agent(agent) => hints.of_agent(agent, *task),
                Signal::AgentChanged { agent } => {
                    for watched in [agent.as_ref(), ANY_AGENT].into_iter().filter(|id| self.subscriptions.in_agent(id)) {
                        hints.of_agent(&watched.into(), None);
                    }
                }
                Signal::LockTurn { asked, token } if self.subscriptions.in_lock(*asked) => {
                    hints.locks.insert(*asked, *token);
                }
                Signal::Conversation { row_key } if self.subscriptions.in_conversation(row_key) => {
                    hints.conversations.insert(row_key.clone());
                }
                Signal::Schedules => hints.schedules = true,
                Signal::Blob(id) => hints.blobs.push(id.clone()),
                _ => {}
            }
        }
        // Send the event notification even if the batch produced no events, because clients that stream the Raft log wait for the
        // same notification.
        if self.subscriptions.in_events() && !batch.changes.is_empty() {
            hints.events = Some(batch.report.revision);
        }
        hints
    }

    /// Deletes the directories of replaced stores that no longer have readers. Any leftovers are deleted at the next startup.
    /// Other unreferenced directories are left alone, because a snapshot may be arriving in one.
    fn remove_retired(&mut self) -> Result<(), StoreError> {
        while let Some(at) = self.retired.iter().position(|(state, _)| Arc::strong_count(state) == 1) {
            let (state, name) = self.retired.swap_remove(at);
            drop(state);
            self.directory.discard_state_dir(&name)?;
            self.cell.set_kept_aside(self.directory.kept_aside()?);
        }
        Ok(())
    }
}

/// Saves a command that would have broken an invariant to the `quarantine` folder. A failure to save it is only logged.
fn keep_quarantined(data_dir: &Path, revision: u64, reason: &str, command: &[u8]) {
    log::error!(
        "the command at revision {revision} was rejected because it would have broken an invariant: {reason}. This is a \
         bug. Please report it and include the file quarantine/{revision} from the data directory"
    );
    let directory = data_dir.join("quarantine");
    let mut bytes = Vec::new();
    Frame::encode(FrameKind::Quarantine, command, &mut bytes);
    let kept = std::fs::create_dir_all(&directory).and_then(|()| std::fs::write(directory.join(revision.to_string()), bytes));
    if let Err(error) = kept {
        log::error!("cannot save the rejected command at revision {revision} to the quarantine folder: {error}. Check the disk");
    }
}

/// Returns the total and the occupied number of slots of all agents that are up.
fn slots(machine: &Machine) -> (u64, u64) {
    let up = machine.agents().filter(|(_, agent)| agent.status() == AgentStatus::Up);
    up.fold((0, 0), |(total, taken), (_, agent)| {
        let of_agent = agent.row().resources.iter().zip(agent.used()).find(|(resource, _)| resource.name == "slots");
        of_agent.map_or((total, taken), |(resource, used)| (total + resource.amount, taken + used))
    })
}
