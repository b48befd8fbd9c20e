//! Assembles a node without starting it: the data that each thread will own, and the channels between the threads.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use codec::log::{ConfState, HardState, Identity, LogBase};
use codec::peer::Hello;
use crossbeam_channel::Receiver;
use loops::{ApplyLoop, Fetch};
use node::{ApplyDriver, Driver, InstalledReport, NodeDriver, NodeView, ObserverDriver, ObserverStart, SavedEntries};
use store::rocks::{DataDirectory, Opened, OpenedObserver, RocksState};
use store::{LogReader, LogStore, StateStore, meta_of};
use transport::{Net, NetConfig, NetHandle, PeerAddress};

use super::apply_thread::ApplyThread;
use super::blob_transfer::BlobServer;
use super::clock::Clock;
use super::completion_queue::CompletionQueue;
use super::config::{Config, NodeRole, TlsFiles};
use super::disk_thread::DiskThread;
use super::handle::Handle;
use super::log_writer::LogThread;
use super::net::Router;
use super::raft_thread::{RaftSender, RaftThread};
use super::service::{OpenError, other};
use super::state_cell::StateCell;
use super::verifier::Verifier;
use super::wiring::{Common, Wires};
use crate::backup::{finish_seeding, seed_of};
use crate::feed::Feed;
use crate::snapshot::{SnapshotReceiver, SnapshotSender};
use crate::telemetry::Trace;

pub(super) struct Parts {
    pub handle: Handle,
    pub net_handle: NetHandle,
    pub address: SocketAddr,
    pub log: LogThread,
    pub apply: ApplyThread,
    pub disk: DiskThread,
    pub reader: (Arc<dyn LogReader>, Receiver<Fetch>),
    pub sender: SnapshotSender,
    pub receiver: SnapshotReceiver,
    pub blob_server: BlobServer,
    pub router: Router,
    pub net: Net,
    pub raft: RaftThread,
    pub verifier: Verifier,
    /// Channel to the raft thread.
    pub inner: RaftSender,
    pub is_observer: bool,
}

/// The data loaded from the data directory at startup.
struct Ready {
    log: Box<dyn LogStore>,
    driver: Option<ApplyDriver>,
    loaded: Option<InstalledReport>,
    configuration: ConfState,
    identity: Identity,
    hard_state: HardState,
    base: LogBase,
    /// Set to the reason if the state was damaged and the node must wait for a snapshot from another node.
    without_state: Option<String>,
}

impl Parts {
    pub(super) fn open(mut config: Config) -> Result<Self, OpenError> {
        config.validate()?;
        crate::backup::check_no_unfinished_restore(&config.data_dir).map_err(other)?;
        let incarnation = getrandom::u64().map_err(other)?.max(1);
        if config.role == NodeRole::Observer {
            return Self::open_observer(config, incarnation);
        }
        let (ready, state, state_dir, directory) = Self::open_sound(&config, incarnation)?;
        if ready.identity.cluster_id == 0 {
            let names: Vec<String> = config.cluster.iter().map(|n| n.node_id.clone()).collect();
            config.seed = seed_of(&directory, &config.node_id, &names).map_err(other)?;
        }
        Self::build(config, incarnation, ready, state, state_dir, directory)
    }

    /// Opens the data directory and rebuilds the state machine. A state that opens but cannot be loaded is treated as damaged.
    fn open_sound(config: &Config, proposer: u64) -> Result<(Ready, Arc<RocksState>, String, DataDirectory), OpenError> {
        let (mut ready, state, state_dir, directory) = Self::open_directory(config)?;
        if ready.identity.cluster_id == 0 || ready.without_state.is_some() {
            return Ok((ready, state, state_dir, directory));
        }
        match ready.load(state.as_ref(), proposer) {
            Ok(()) => return Ok((ready, state, state_dir, directory)),
            Err(OpenError::State(what)) => directory.mark_state(&state_dir, &what)?,
            Err(error) => return Err(error),
        }
        drop((ready, state, directory));
        let (mut ready, state, state_dir, directory) = Self::open_directory(config)?;
        if ready.without_state.is_none() {
            ready.load(state.as_ref(), proposer)?;
        }
        Ok((ready, state, state_dir, directory))
    }

    fn open_directory(config: &Config) -> Result<(Ready, Arc<RocksState>, String, DataDirectory), OpenError> {
        let raft_id = getrandom::u64().map_err(other)?.max(1);
        let opened = DataDirectory::open_repairing(&config.data_dir, &config.node_id, &config.rocks(), raft_id)?;
        if let Some((from, to)) = opened.report.raised_commit {
            log::warn!("raised the saved commit index from {from} to {to}, because entries up to {to} are known to be committed");
        }
        for what in &opened.report.repaired {
            log::warn!("damage was found: {what}");
        }
        let Opened { mut log, mut state, mut state_dir, directory, report } = opened;
        directory.remove_snapshots(&[])?;
        directory.remove_backups()?;
        if let Some(seeded) = finish_seeding(&directory, &mut log).map_err(other)? {
            (state, state_dir) = (seeded, log.base().state_dir.clone());
            directory.remove_unnamed(std::slice::from_ref(&state_dir))?;
        }
        let mut ready = Ready::of(Box::new(log), &config.node_id)?;
        ready.without_state = report.without_state;
        Ok((ready, state, state_dir, directory))
    }

    /// Opens an observer. It keeps a small record instead of a log, and has no state until it receives its first snapshot.
    fn open_observer(config: Config, incarnation: u64) -> Result<Self, OpenError> {
        let opened = DataDirectory::open_observer(&config.data_dir, &config.node_id, &config.rocks())?;
        let OpenedObserver { record, state, directory } = opened;
        directory.remove_snapshots(&[])?;
        let mut ready = Ready::of(Box::new(record), &config.node_id)?;
        if meta_of(state.as_ref()).map_err(other)?.is_some() {
            ready.load(state.as_ref(), incarnation)?;
        }
        let state_dir = ready.base.state_dir.clone();
        Self::build(config, incarnation, ready, state, state_dir, directory)
    }

    fn bind(config: &Config, incarnation: u64, identity: &Identity) -> Result<(Net, NetHandle, SocketAddr), OpenError> {
        let hello = Hello {
            cluster_id: identity.cluster_id,
            node_id: config.node_id.clone(),
            raft_id: identity.raft_id,
            incarnation,
            machine_version_max: machine::MACHINE_VERSION,
            expected_nodes: node::expected_names(&config.driver(incarnation, String::new())),
            address: config.raft_advertise.clone(),
            duplex: config.role == NodeRole::Observer,
            retired: identity.retired.clone(),
            damaged: identity.damaged.clone(),
            ..Hello::default()
        };
        let tls = config.tls.as_ref().map(TlsFiles::load).transpose()?;
        Net::bind(NetConfig { listen: config.listen()?, hello, peers: peers(config), tls, access: config.access.clone() })
            .map_err(|error| OpenError::Listen { address: config.raft_listen.clone(), error })
    }

    fn build(
        config: Config,
        incarnation: u64,
        ready: Ready,
        state: Arc<RocksState>,
        state_dir: String,
        directory: DataDirectory,
    ) -> Result<Self, OpenError> {
        let (net, net_handle, address) = Self::bind(&config, incarnation, &ready.identity)?;
        let clock = Clock::start();
        let advertised = match config.raft_advertise.is_empty() {
            true => address.to_string(),
            false => config.raft_advertise.clone(),
        };
        let common = Common {
            clock,
            state: Arc::new(StateCell::new(state, state_dir)),
            directory: Arc::new(directory),
            completions: Arc::new(CompletionQueue::new(config.completions_max).map_err(other)?),
            subscriptions: Arc::default(),
            feed: Arc::new(Feed::new(config.heartbeat_ms)),
            metrics: Arc::default(),
            shared: Arc::default(),
            checkpoints: Arc::default(),
            transfers: Arc::default(),
            blob_reads: Arc::default(),
            trace: Arc::new(Trace::open(&config.apply_trace).map_err(other)?),
            net: net_handle.clone(),
            base_index: Arc::new(AtomicU64::new(ready.base.index)),
            wires: Wires::new(&config),
        };
        let settings = config.driver(incarnation, advertised);
        let (now_us, wall_us) = (clock.now_us(), clock.wall_us());
        let (identity, configuration, loaded) = (ready.identity, ready.configuration, ready.loaded);
        let driver = match config.role {
            NodeRole::Observer => {
                let start = ObserverStart { identity, configuration, loaded, now_us, wall_us };
                NodeDriver::Observer(ObserverDriver::new(settings, start))
            }
            NodeRole::Voter => {
                let (hard_state, base, entries) =
                    (ready.hard_state, ready.base, read_entries(ready.log.as_ref(), loaded.as_ref())?);
                let start = node::Start { identity, hard_state, base, entries, configuration, loaded, now_us, wall_us };
                let mut driver = Driver::new(settings, start).map_err(other)?;
                if let Some(reason) = &ready.without_state {
                    driver.explain_fence(reason.clone());
                }
                NodeDriver::Voter(driver)
            }
        };
        let damaged = ready.without_state.is_some();
        common.state.set_kept_aside(common.directory.kept_aside()?);
        common.shared.fenced.store(damaged, Ordering::Release);
        *common.shared.view.lock() = NodeView { kept_aside: common.state.kept_aside(), ..driver.view() };
        let reader = ready.log.reader();
        Ok(Self {
            handle: Handle { inside: Arc::new(common.inside(&config, reader.clone())) },
            net_handle,
            address,
            log: common.log_thread(&config, ready.log),
            apply: common.apply_thread(&config, ApplyLoop::new(ready.driver, incarnation, damaged, config.apply_batch_bytes_max)),
            verifier: common.verifier(&config),
            disk: common.disk_thread(),
            reader: (reader, common.wires.fetch.1.clone()),
            sender: common.snapshot_sender(&config),
            receiver: common.snapshot_receiver(),
            blob_server: common.blob_server(),
            router: common.router(),
            net,
            raft: common.raft_thread(&config, driver),
            inner: common.raft_sender(),
            is_observer: config.role == NodeRole::Observer,
        })
    }
}

/// Returns the configured peers. An observer starts with none, because its driver chooses the nodes to connect to.
fn peers(config: &Config) -> Vec<PeerAddress> {
    if config.role == NodeRole::Observer {
        return Vec::new();
    }
    config.cluster.iter().map(|n| PeerAddress { node_id: n.node_id.clone(), address: n.address.clone() }).collect()
}

impl Ready {
    fn of(mut log: Box<dyn LogStore>, node_id: &str) -> Result<Self, OpenError> {
        let identity = identity_of(log.as_mut(), node_id)?;
        Ok(Self {
            driver: None,
            loaded: None,
            configuration: ConfState::default(),
            hard_state: log.hard_state().clone(),
            base: log.base().clone(),
            identity,
            log,
            without_state: None,
        })
    }

    /// Rebuilds the state machine of a node that belongs to a cluster.
    fn load(&mut self, state: &dyn StateStore, proposer: u64) -> Result<(), OpenError> {
        if meta_of(state).map_err(other)?.is_none() {
            // The node stopped after saving its identity but before writing the first rows.
            let bootstrap = self.identity.bootstrap.as_ref();
            let bootstrap = bootstrap.ok_or_else(|| {
                other(
                    "the data directory belongs to a cluster, but its state is empty. Start the node with an empty data \
                 directory and run `taskquorum cluster replace NODE`",
                )
            })?;
            loops::write_first_rows(state, bootstrap)?;
        }
        let loaded = ApplyDriver::load(state, proposer);
        let driver = loaded.map_err(|error| {
            let what = format!("the state cannot be loaded: {error}");
            if error.is_damage() { OpenError::State(what) } else { OpenError::Other(what) }
        })?;
        self.configuration = driver.machine().configuration();
        self.loaded = Some(driver.loaded_report());
        self.driver = Some(driver);
        Ok(())
    }
}

fn read_entries(log: &dyn LogStore, loaded: Option<&InstalledReport>) -> Result<SavedEntries, OpenError> {
    let (mut saved, mut low, high) = (SavedEntries::default(), log.base().index + 1, log.last_index() + 1);
    while low < high {
        let entries = log.entries(low, high, 1 << 20)?;
        low += entries.len() as u64;
        saved.extend(entries, loaded.map_or(0, |loaded| loaded.report.index));
    }
    Ok(saved)
}

fn identity_of(log: &mut dyn LogStore, node_id: &str) -> Result<Identity, OpenError> {
    if let Some(identity) = log.identity() {
        return Ok(identity.clone());
    }
    let raft_id = getrandom::u64().map_err(other)?.max(1);
    let identity = Identity { raft_id, node_id: node_id.to_owned(), ..Identity::default() };
    log.save_identity(&identity)?;
    Ok(identity)
}
