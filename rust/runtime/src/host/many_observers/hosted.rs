//! One observer inside an [`super::ObserverHost`], and the work that it does each time the shared thread runs it (a turn).

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use codec::log::HardState;
use codec::peer::{Hello, Lane, PeerBody, SnapshotAnswer};
use crossbeam_channel::{Receiver, Sender, TrySendError, bounded, unbounded};
use machine::Signal;
use node::{ApplyDriver, ApplyInput, Effect, Event, ObserverDriver, ObserverStart};
use store::rocks::{DataDirectory, ObserverRecord, OpenedObserver};
use store::{LogStore, StateStore, meta_of};
use transport::{Net, NetConfig, NetEvent, NetHandle, PeerAddress};

use super::Flush;
use crate::host::apply_thread::keep_quarantined;
use crate::host::assembly::identity_of;
use crate::host::clock::Clock;
use crate::host::config::Config;
use crate::host::raft_thread::ToRaft;
use crate::host::service::{OpenError, other};
use crate::host::state_cell::StateCell;
use crate::host::threads::spawn_vital;
use crate::snapshot::{SnapshotReceiver, Transfers};
use crate::telemetry::{Metrics, Trace};

/// Executing an observer's effects can produce more effects. This limits how often that repeats before the next observer runs.
const ROUNDS_MAX: usize = 64;
/// Maximum number of snapshot messages queued for the disk. While the queue is full, the snapshot stream is not read.
const SNAPSHOT_MESSAGES_MAX: usize = 8;

pub(super) struct Hosted {
    node_id: String,
    driver: ObserverDriver,
    net: Net,
    inside: Inside,
    /// Network events that have been received but not yet passed to the driver.
    arrived: VecDeque<NetEvent>,
    /// The reason why the observer stopped, if it has.
    ended: Option<String>,
}

/// The parts of an observer other than its driver and its network.
struct Inside {
    node_id: String,
    handle: NetHandle,
    clock: Clock,
    /// The apply driver, or `None` until the first snapshot is installed.
    apply: Option<ApplyDriver>,
    session: u64,
    record: ObserverRecord,
    state: Arc<StateCell>,
    directory: Arc<DataDirectory>,
    to_self: Sender<ToRaft>,
    from_others: Receiver<ToRaft>,
    /// Channel to the thread that receives a snapshot, while that thread runs.
    snapshots: Option<Sender<(u64, PeerBody)>>,
    flushes: Sender<Flush>,
    trace: Arc<Trace>,
    sent: bool,
}

impl Hosted {
    pub(super) fn open(config: Config, flushes: Sender<Flush>, trace: Arc<Trace>) -> Result<Self, OpenError> {
        let incarnation = getrandom::u64().map_err(other)?.max(1);
        let OpenedObserver { mut record, state, directory } =
            DataDirectory::open_observer(&config.data_dir, &config.node_id, &config.rocks())?;
        let identity = identity_of(&mut record, &config.node_id)?;
        let apply = match meta_of(state.as_ref()).map_err(other)? {
            Some(_) => Some(ApplyDriver::load(state.as_ref(), incarnation).map_err(other)?),
            None => None,
        };
        let hello = Hello {
            cluster_id: identity.cluster_id,
            node_id: config.node_id.clone(),
            raft_id: identity.raft_id,
            incarnation,
            machine_version_max: machine::MACHINE_VERSION,
            address: config.raft_advertise.clone(),
            duplex: true,
            ..Hello::default()
        };
        let (net, handle, address) = Net::bind(NetConfig { listen: config.listen()?, hello, peers: Vec::new(), tls: None })
            .map_err(|error| OpenError::Listen { address: config.raft_listen.clone(), error })?;
        let advertised = if config.raft_advertise.is_empty() { address.to_string() } else { config.raft_advertise.clone() };
        let clock = Clock::start();
        let start = ObserverStart {
            identity,
            configuration: apply.as_ref().map(|a| a.machine().configuration()).unwrap_or_default(),
            loaded: apply.as_ref().map(ApplyDriver::loaded_report),
            now_us: clock.now_us(),
            wall_us: clock.wall_us(),
        };
        let driver = ObserverDriver::new(config.driver(incarnation, advertised), start);
        let (to_self, from_others) = unbounded();
        let inside = Inside {
            node_id: config.node_id.clone(),
            handle,
            clock,
            apply,
            session: incarnation,
            state: Arc::new(StateCell::new(state, record.base().state_dir.clone())),
            record,
            directory: Arc::new(directory),
            to_self,
            from_others,
            snapshots: None,
            flushes,
            trace,
            sent: false,
        };
        Ok(Self { node_id: config.node_id, driver, net, inside, arrived: VecDeque::new(), ended: None })
    }

    pub(super) fn net(&self) -> &Net {
        &self.net
    }

    pub(super) fn lives(&self) -> bool {
        self.ended.is_none()
    }

    /// Returns the time until the observer needs to run again, assuming that no event arrives.
    pub(super) fn due_in(&self) -> Duration {
        if !self.arrived.is_empty() || !self.inside.from_others.is_empty() {
            return Duration::ZERO;
        }
        let tick = Duration::from_micros(self.driver.next_wake_us().saturating_sub(self.inside.clock.now_us()));
        self.net.due_in().map_or(tick, |due| due.min(tick))
    }

    /// Processes pending events and executes the resulting effects. On an error, the observer logs the reason and stops.
    pub(super) fn turn(&mut self) {
        if self.ended.is_none()
            && let Err(reason) = self.try_turn()
        {
            self.end(reason);
        }
    }

    fn end(&mut self, reason: String) {
        log::error!("observer {} has stopped: {reason}", self.node_id);
        self.inside.snapshots = None;
        self.ended = Some(reason);
    }

    fn try_turn(&mut self) -> Result<(), String> {
        self.poll()?;
        let (now_us, wall_us) = (self.inside.clock.now_us(), self.inside.clock.wall_us());
        if now_us >= self.driver.next_wake_us() {
            self.driver.step(Event::Tick { now_us, wall_us });
        } else {
            self.driver.observe_time(now_us, wall_us);
        }
        while let Some(event) = self.arrived.pop_front() {
            self.on_net_event(event);
        }
        while let Ok(message) = self.inside.from_others.try_recv() {
            match message {
                ToRaft::Event(event) => self.driver.step(*event),
                ToRaft::Load(load_bp) => self.driver.set_load(load_bp),
                ToRaft::Halt(reason) => return Err(reason),
            }
        }
        for _ in 0..ROUNDS_MAX {
            let effects = self.driver.ready();
            if effects.is_empty() {
                break;
            }
            for effect in effects {
                self.inside.execute(effect, &mut self.driver)?;
            }
        }
        if std::mem::take(&mut self.inside.sent) {
            // Poll the network again, so that the queued messages are sent now and not the next time this observer runs.
            self.poll()?;
        }
        Ok(())
    }

    fn poll(&mut self) -> Result<(), String> {
        let (arrived, inside) = (&mut self.arrived, &mut self.inside);
        let mut sink = |event| inside.sort(event, arrived);
        self.net
            .turn(&mut sink, Some(Duration::ZERO))
            .map(drop)
            .map_err(|e| format!("cannot poll the network sockets: {e}. Restart the process"))
    }

    fn on_net_event(&mut self, event: NetEvent) {
        match event {
            NetEvent::PeerUp { hello } => self.driver.step(Event::PeerUp { hello }),
            NetEvent::PeerDown { raft_id } => self.driver.step(Event::PeerDown { raft_id }),
            NetEvent::Received { from, body, .. } => self.driver.step(Event::Received { from, body }),
            NetEvent::Failed { node_id, address, reason } => {
                log::warn!("{}: the connection to node {node_id} at {address} failed: {reason}", self.node_id);
            }
            NetEvent::SnapshotLaneDown { .. } | NetEvent::RunsAlready { .. } => {}
        }
    }

    /// Notifies the peers of the shutdown and flushes the applied state. If the flush fails, the observer catches up at its next
    /// startup.
    pub(super) fn stop(&mut self) {
        self.driver.step(Event::Stop);
        if let Err(reason) = self.try_turn() {
            return self.end(reason);
        }
        if self.inside.apply.is_some()
            && let Err(error) = self.inside.state.get().flush()
        {
            log::error!("{}: the final flush failed: {error}. The observer will catch up when it next starts", self.node_id);
        }
    }
}

impl Inside {
    /// Routes snapshot data to the snapshot thread and queues all other events. Returns the event if that thread's queue is full.
    fn sort(&mut self, event: NetEvent, arrived: &mut VecDeque<NetEvent>) -> Option<NetEvent> {
        match event {
            NetEvent::Received { from, lane, body: body @ (PeerBody::SnapshotOffer(_) | PeerBody::SnapshotChunk(_)) } => {
                let port = match &self.snapshots {
                    Some(port) => port,
                    None => self.snapshots.insert(self.receive_snapshots()?),
                };
                match port.try_send((from, body)) {
                    Err(TrySendError::Full((from, body))) => Some(NetEvent::Received { from, lane, body }),
                    _ => None,
                }
            }
            event => {
                arrived.push_back(event);
                None
            }
        }
    }

    /// Starts the thread that receives a snapshot. The thread exits when the returned sender is dropped. If it cannot be started,
    /// the message is dropped and the peer retries.
    fn receive_snapshots(&self) -> Option<Sender<(u64, PeerBody)>> {
        let (port, messages) = bounded(SNAPSHOT_MESSAGES_MAX);
        let receiver = SnapshotReceiver {
            directory: self.directory.clone(),
            state: self.state.clone(),
            net: self.handle.clone(),
            messages,
            raft: self.to_self.clone(),
            metrics: Arc::<Metrics>::default(),
            transfers: Arc::<Transfers>::default(),
        };
        spawn_vital("snapshot-in", move || receiver.run()).ok().map(|_| port)
    }

    fn execute(&mut self, effect: Effect, driver: &mut ObserverDriver) -> Result<(), String> {
        match effect {
            Effect::Send { to, lane, body } => self.send(to, lane, body),
            Effect::Apply(input) => self.apply(input, driver)?,
            Effect::SaveIdentity(identity) => {
                self.record.save_identity(&identity).map_err(|e| e.to_string())?;
                self.handle.set_cluster(identity.cluster_id);
            }
            Effect::DialPeers(peers) => {
                self.handle.set_peers(peers.into_iter().map(|(node_id, address)| PeerAddress { node_id, address }).collect());
            }
            Effect::InstallSnapshot { base, hard_state, .. } => {
                let installed = self.install(base, &hard_state)?;
                driver.step(Event::SnapshotInstalled(installed));
            }
            Effect::DropSnapshot { state_dir } => {
                self.state.forget(&state_dir);
                self.directory.remove_unnamed(&self.state.names()).map_err(|e| e.to_string())?;
            }
            Effect::AnswerSnapshot { to, transfer, index, installed, reason } => {
                let answer = SnapshotAnswer { transfer, index, installed, reason };
                self.send(to, Lane::Control, PeerBody::SnapshotAnswer(answer));
            }
            Effect::Flush => {
                let (state, answer, net) = (self.state.clone(), self.to_self.clone(), self.handle.clone());
                // Sending cannot fail, because the flush thread runs until the last observer is dropped.
                let _ = self.flushes.send(Flush { state, answer, net });
            }
            Effect::Halt { reason } | Effect::Removed { reason } => return Err(reason),
            // The remaining effects are for local callers and checkpoints, which hosted observers do not have.
            _ => {}
        }
        Ok(())
    }

    fn send(&mut self, to: u64, lane: Lane, body: PeerBody) {
        // Ignore send errors. A peer that is disconnected or has a full queue continues from its last log position once it is
        // available again.
        self.sent |= self.handle.send(to, lane, body).is_ok();
    }

    /// Applies one input and reports the result to the driver. A large batch of entries, or one that requests a state
    /// verification, is applied and reported in several parts.
    fn apply(&mut self, input: ApplyInput, driver: &mut ObserverDriver) -> Result<(), String> {
        let mut next = Some(input);
        while let (Some(input), Some(apply)) = (next.take(), &mut self.apply) {
            let first = match &input {
                ApplyInput::Entries { entries, .. } => entries.first().map(|entry| entry.index),
                _ => None,
            };
            let state = self.state.get();
            let mut batch = apply.step(state.as_ref(), input).map_err(|e| e.to_string())?;
            if !batch.changes.is_empty() {
                state.write(&batch.changes).map_err(|e| format!("the state cannot be written: {e}"))?;
            }
            let Some(first) = first else { return Ok(()) };
            self.trace.record("apply", &self.node_id, first, batch.report.index);
            for signal in &batch.signals {
                if let Signal::Quarantine { revision, reason, command } = signal {
                    keep_quarantined(self.directory.path(), *revision, reason, command);
                }
            }
            next = batch.rest.take();
            driver.step(Event::Applied(batch.report));
        }
        Ok(())
    }

    /// Installs a snapshot. The observer's metadata on disk is first updated to refer to the new state directory. After a crash
    /// before that update, the observer still uses its old state.
    fn install(&mut self, base: codec::log::LogBase, hard_state: &HardState) -> Result<node::InstalledReport, String> {
        let (name, index) = (base.state_dir.clone(), base.index);
        self.record.install(base, hard_state).map_err(|e| e.to_string())?;
        let state = Arc::new(self.directory.open_state(&name).map_err(|e| e.to_string())?);
        let driver = ApplyDriver::load(state.as_ref(), self.session).map_err(|e| e.to_string())?;
        if driver.machine().applied_index() != index {
            return Err(format!(
                "the snapshot in {name} is at log index {}, expected {index}. Delete the observer's data directory and \
                 restart it",
                driver.machine().applied_index()
            ));
        }
        let installed = driver.loaded_report();
        self.apply = Some(driver);
        self.directory.forget_offer(&name);
        drop(self.state.replace(state, name));
        // A running flush may still hold the old store open. Any leftovers are deleted at the next startup.
        if let Err(error) = self.directory.remove_unnamed(&self.state.names()) {
            log::warn!("{}: {error}", self.node_id);
        }
        // Dropping the sender stops the thread that received the snapshot.
        self.snapshots = None;
        Ok(installed)
    }
}
