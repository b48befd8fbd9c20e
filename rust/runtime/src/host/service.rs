//! The lifecycle of one node: opens its data directory, starts its threads, and stops them in order.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded};
use parking_lot::Mutex;
use store::{StateStore, StoreError};
use thiserror::Error;
use transport::NetHandle;

use super::assembly::Parts;
use super::config::{Config, ConfigError};
use super::disk_thread::read_entries;
use super::handle::Handle;
use super::main_thread::MainThread;
use super::state_cell::StateCell;
use super::threads::spawn_vital;

/// An error from opening or starting a node.
#[derive(Debug, Error)]
pub enum OpenError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The stored rows are inconsistent or cannot be decoded.
    #[error("{0}")]
    State(String),
    #[error("cannot listen on {address}: {error}. Choose another address or port with --raft")]
    Listen { address: String, error: io::Error },
    #[error("{0}")]
    Other(String),
}

pub(super) fn other(error: impl ToString) -> OpenError {
    OpenError::Other(error.to_string())
}

enum Phase {
    Opened(Box<Parts>),
    Running(Running),
    Stopped,
}

struct Running {
    main: JoinHandle<()>,
    /// The worker threads, such as the log writer and the apply thread. They exit after the driver has stopped.
    behind: Vec<JoinHandle<()>>,
    /// Disconnects when the driver has stopped. No message is ever sent on it.
    ended: Receiver<()>,
    /// Disconnects when all threads in `behind` have exited.
    behind_ended: Receiver<()>,
}

/// One node. If it is dropped without calling [`Service::stop`], its threads keep running until the process exits.
pub struct Service {
    handle: Handle,
    net: NetHandle,
    address: SocketAddr,
    state: Arc<StateCell>,
    phase: Mutex<Phase>,
}

impl Service {
    /// Opens and checks the data directory, rebuilds the state machine, and binds the Raft port. Starts no threads.
    ///
    /// # Errors
    /// Fails if the settings are invalid or the port is in use. Also fails, without deleting anything, if the directory is
    /// locked, is damaged, belongs to another node, or was written by a newer release.
    pub fn open(config: Config) -> Result<Self, OpenError> {
        failpoint::setup();
        let parts = Parts::open(config)?;
        failpoint::point!("runtime::service::opened");
        Ok(Self {
            handle: parts.handle.clone(),
            net: parts.net_handle.clone(),
            address: parts.address,
            state: parts.apply.host.cell.clone(),
            phase: Mutex::new(Phase::Opened(Box::new(parts))),
        })
    }

    /// Returns a handle to the node. Before [`Service::start`], reads work and submitted work is queued.
    pub fn handle(&self) -> Handle {
        self.handle.clone()
    }

    pub fn node_id(&self) -> &str {
        self.handle.node_id()
    }

    /// Returns the bound address with the actual port, or `None` before [`Service::start`].
    pub fn raft_address(&self) -> Option<SocketAddr> {
        (!matches!(*self.phase.lock(), Phase::Opened(_))).then_some(self.address)
    }

    /// Starts the node's threads.
    ///
    /// # Errors
    /// Fails if the node was already started or a thread cannot be created.
    pub fn start(&self) -> Result<Handle, OpenError> {
        let mut phase = self.phase.lock();
        let parts = match std::mem::replace(&mut *phase, Phase::Stopped) {
            Phase::Opened(parts) => *parts,
            before => {
                *phase = before;
                return Err(other("the node has already been started. To start it again, open a new node"));
            }
        };
        *phase = Phase::Running(spawn(parts).map_err(other)?);
        Ok(self.handle())
    }

    /// Transfers leadership, finishes work in progress, flushes the state, and joins the threads. Returns false on timeout, in
    /// which case the threads continue to shut down.
    ///
    /// # Errors
    /// Fails if the final flush fails. The node then replays the log at its next startup.
    pub fn stop(&self, timeout: Duration) -> Result<bool, StoreError> {
        let until = Instant::now() + timeout;
        let mut phase = self.phase.lock();
        let running = match std::mem::replace(&mut *phase, Phase::Stopped) {
            Phase::Running(running) => running,
            Phase::Opened(_) | Phase::Stopped => return Ok(true),
        };
        self.handle.begin_stop();
        if running.ended.recv_deadline(until) == Err(RecvTimeoutError::Timeout) {
            *phase = Phase::Running(running);
            return Ok(false);
        }
        self.net.stop();
        // Use a timeout, because RocksDB may block forever when closing a store that it could not flush.
        if running.behind_ended.recv_deadline(until) == Err(RecvTimeoutError::Timeout) {
            *phase = Phase::Running(running);
            return Ok(false);
        }
        for thread in std::iter::once(running.main).chain(running.behind) {
            // A panic aborts the process, so `join` cannot return an error.
            let _ = thread.join();
        }
        // A node that has found its state damaged never uses that state again, so there is no need to flush it.
        if !self.handle.is_fenced() {
            failpoint::point!("runtime::service::stop_unflushed");
            self.state.get().flush()?;
        }
        failpoint::point!("runtime::service::stopped");
        Ok(true)
    }
}

fn spawn(parts: Parts) -> io::Result<Running> {
    let is_observer = parts.is_observer;
    let Parts { log, apply, disk, reader, sender, receiver, blob_server, router, net, raft, verifier, inner, .. } = parts;
    let (entries, fetches) = reader;
    let (behind_in, behind_ended) = bounded::<()>(0);
    let mut behind = vec![
        spawn_told("log", &behind_in, move || log.run())?,
        spawn_told("disk", &behind_in, move || disk.run())?,
        spawn_told("verify", &behind_in, move || verifier.run())?,
        spawn_told("read", &behind_in, move || read_entries(entries, fetches, inner))?,
        spawn_told("snapshot-out", &behind_in, move || sender.run())?,
        spawn_told("snapshot-in", &behind_in, move || receiver.run())?,
        spawn_told("blobs-out", &behind_in, move || blob_server.run())?,
    ];
    let (ended_in, ended) = bounded(0);
    let (name, own_apply) = match is_observer {
        true => ("observer", Some(apply)),
        false => {
            behind.push(spawn_told("apply", &behind_in, move || apply.run())?);
            ("raft", None)
        }
    };
    let main = MainThread::new(net, router, raft, own_apply);
    Ok(Running { main: spawn_vital(name, move || main.run(ended_in))?, behind, ended, behind_ended })
}

/// Starts a thread that holds a clone of `told` until it exits, so that the receiver can detect the exit.
fn spawn_told(name: &'static str, told: &Sender<()>, run: impl FnOnce() + Send + 'static) -> io::Result<JoinHandle<()>> {
    let told = told.clone();
    spawn_vital(name, move || {
        run();
        drop(told);
    })
}
