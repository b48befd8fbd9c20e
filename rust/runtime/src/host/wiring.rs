//! The data that a node's threads share, and the channels between them.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Instant;

use codec::peer::{BlobRead, PeerBody};
use crossbeam_channel::{Receiver, Sender, bounded, unbounded};
use loops::{ApplyLoop, ApplyRequest, DiskRequest, Fetch, LogRequest, LogWriter, RaftLoop, SnapshotNews, SnapshotQueue};
use node::{Event, NodeDriver};
use store::rocks::{BLOBS_DIR, DataDirectory};
use store::{LogReader, LogStore};
use transport::NetHandle;

use super::apply_thread::{self, ApplyThread};
use super::blob_transfer::{BlobReads, BlobServer};
use super::clock::Clock;
use super::completion_queue::CompletionQueue;
use super::config::Config;
use super::disk_thread::{self, DiskThread};
use super::handle::Inside;
use super::log_writer::{Answers, LogThread};
use super::net::Router;
use super::raft_thread::{self, RaftSender, RaftThread, Shared, ToRaft, Work};
use super::state_cell::StateCell;
use super::subscriptions::Subscriptions;
use super::verifier::{Verifier, VerifyJob};
use crate::feed::Feed;
use crate::snapshot::{Checkpoints, SnapshotReceiver, SnapshotSender, Transfers};
use crate::telemetry::{Attempts, Metrics, Trace};

/// Maximum number of requests queued for the log writer or the apply thread. The raft thread blocks when a queue is full.
const REQUESTS_MAX: usize = 4_096;
/// Maximum number of snapshot messages queued for the disk. While the queue is full, the snapshot stream is not read.
const SNAPSHOT_MESSAGES_MAX: usize = 8;
/// Maximum number of queued blob reads. It exceeds the number that all members together request at once.
const BLOB_READS_MAX: usize = 256;

type Wire<T> = (Sender<T>, Receiver<T>);

/// The channels between threads. This struct is dropped after assembly, so each channel end lives only as long as its thread.
pub(super) struct Wires {
    pub inbox: Wire<Event>,
    pub inner: Wire<ToRaft>,
    pub log: Wire<LogRequest>,
    pub saved: Wire<()>,
    pub installed: Wire<()>,
    pub bootstrapped: Wire<Option<String>>,
    pub apply: Wire<ApplyRequest>,
    pub disk: Wire<DiskRequest>,
    pub verify: Wire<VerifyJob>,
    pub fetch: Wire<Fetch>,
    pub snapshots_out: Wire<SnapshotNews>,
    pub snapshots_in: Wire<(u64, PeerBody)>,
    pub blob_server: Wire<(u64, BlobRead)>,
}

impl Wires {
    pub(super) fn new(config: &Config) -> Self {
        Self {
            inbox: bounded(config.inbox_max),
            inner: unbounded(),
            log: bounded(REQUESTS_MAX),
            // These channels need no bound: each carries one response per request, and the requester waits for it.
            saved: unbounded(),
            installed: unbounded(),
            bootstrapped: unbounded(),
            apply: bounded(REQUESTS_MAX),
            // No bound is needed. The driver requests one flush, checkpoint or fetch at a time, and one snapshot per peer.
            disk: unbounded(),
            // Only one verification runs at a time, and none is queued.
            verify: bounded(0),
            fetch: unbounded(),
            snapshots_out: unbounded(),
            snapshots_in: bounded(SNAPSHOT_MESSAGES_MAX),
            blob_server: bounded(BLOB_READS_MAX),
        }
    }
}

/// The data that several threads share.
pub(super) struct Common {
    pub clock: Clock,
    pub state: Arc<StateCell>,
    pub directory: Arc<DataDirectory>,
    pub completions: Arc<CompletionQueue>,
    pub subscriptions: Arc<Subscriptions>,
    pub feed: Arc<Feed>,
    pub metrics: Arc<Metrics>,
    pub shared: Arc<Shared>,
    pub checkpoints: Arc<Checkpoints>,
    pub transfers: Arc<Transfers>,
    pub blob_reads: Arc<BlobReads>,
    pub trace: Arc<Trace>,
    pub net: NetHandle,
    pub base_index: Arc<AtomicU64>,
    pub wires: Wires,
}

impl Common {
    pub(super) fn raft_sender(&self) -> RaftSender {
        RaftSender::new(self.wires.inner.0.clone(), self.net.clone())
    }

    pub(super) fn log_thread(&self, config: &Config, log: Box<dyn LogStore>) -> LogThread {
        LogThread {
            writer: LogWriter::new(config.log_batch_bytes_max),
            log,
            requests: self.wires.log.1.clone(),
            answers: Answers {
                raft: self.raft_sender(),
                saved: self.wires.saved.0.clone(),
                installed: self.wires.installed.0.clone(),
                metrics: self.metrics.clone(),
                taken_at: Instant::now(),
            },
            base_index: self.base_index.clone(),
        }
    }

    pub(super) fn apply_thread(&self, config: &Config, apply: ApplyLoop) -> ApplyThread {
        ApplyThread {
            apply,
            requests: self.wires.apply.1.clone(),
            logged: self.wires.installed.1.clone(),
            host: apply_thread::Host {
                state: self.state.get(),
                cell: self.state.clone(),
                directory: self.directory.clone(),
                raft: self.raft_sender(),
                bootstrapped: self.wires.bootstrapped.0.clone(),
                completions: self.completions.clone(),
                subscriptions: self.subscriptions.clone(),
                feed: self.feed.clone(),
                metrics: self.metrics.clone(),
                trace: self.trace.clone(),
                node_id: config.node_id.clone(),
                retired: Vec::new(),
                clock: self.clock,
                slots_at: None,
                are_slots_outdated: true,
                attempts: Attempts::default(),
                led_term: 0,
                is_newly_loaded: true,
                usage_saved_at: Instant::now(),
                verifier: self.wires.verify.0.clone(),
                began: (Instant::now(), None),
            },
        }
    }

    pub(super) fn disk_thread(&self) -> DiskThread {
        DiskThread {
            requests: self.wires.disk.1.clone(),
            raft: self.raft_sender(),
            metrics: self.metrics.clone(),
            host: disk_thread::Host {
                state: self.state.clone(),
                directory: self.directory.clone(),
                checkpoints: self.checkpoints.clone(),
            },
        }
    }

    pub(super) fn verifier(&self, config: &Config) -> Verifier {
        let bytes_per_s = config.verify_bytes_per_s;
        Verifier { jobs: self.wires.verify.1.clone(), raft: self.raft_sender(), bytes_per_s }
    }

    pub(super) fn snapshot_sender(&self, config: &Config) -> SnapshotSender {
        SnapshotSender {
            directory: self.directory.clone(),
            checkpoints: self.checkpoints.clone(),
            net: self.net.clone(),
            news: self.wires.snapshots_out.1.clone(),
            raft: self.raft_sender(),
            metrics: self.metrics.clone(),
            transfers: self.transfers.clone(),
            bytes_per_s: config.snapshot_rate_mib << 20,
            queue: SnapshotQueue::default(),
        }
    }

    pub(super) fn snapshot_receiver(&self) -> SnapshotReceiver {
        SnapshotReceiver {
            directory: self.directory.clone(),
            state: self.state.clone(),
            net: self.net.clone(),
            messages: self.wires.snapshots_in.1.clone(),
            repeated: None,
            raft: self.raft_sender(),
            metrics: self.metrics.clone(),
            transfers: self.transfers.clone(),
        }
    }

    pub(super) fn blob_server(&self) -> BlobServer {
        let folder = self.directory.path().join(BLOBS_DIR);
        BlobServer { folder, net: self.net.clone(), reads: self.wires.blob_server.1.clone() }
    }

    pub(super) fn router(&self) -> Router {
        Router {
            raft: self.wires.inner.0.clone(),
            snapshots_in: self.wires.snapshots_in.0.clone(),
            snapshots_out: self.wires.snapshots_out.0.clone(),
            blob_server: self.wires.blob_server.0.clone(),
            blob_reads: self.blob_reads.clone(),
        }
    }

    pub(super) fn raft_thread(&self, config: &Config, driver: NodeDriver) -> RaftThread {
        RaftThread {
            raft: RaftLoop::new(driver),
            clock: self.clock,
            inbox: self.wires.inbox.1.clone(),
            host: raft_thread::Host {
                inner: self.wires.inner.1.clone(),
                log: self.wires.log.0.clone(),
                saved: self.wires.saved.1.clone(),
                apply: self.wires.apply.0.clone(),
                bootstrapped: self.wires.bootstrapped.1.clone(),
                disk: self.wires.disk.0.clone(),
                reader: self.wires.fetch.0.clone(),
                snapshots_out: self.wires.snapshots_out.0.clone(),
                snapshots_in: self.wires.snapshots_in.0.clone(),
                net: self.net.clone(),
                completions: self.completions.clone(),
                feed: self.feed.clone(),
                metrics: self.metrics.clone(),
                trace: self.trace.clone(),
                node_id: config.node_id.clone(),
                shared: self.shared.clone(),
                directory: self.directory.clone(),
                state: self.state.clone(),
                subscriptions: self.subscriptions.clone(),
                work: Work::default(),
            },
        }
    }

    pub(super) fn inside(&self, config: &Config, reader: Arc<dyn LogReader>) -> Inside {
        Inside {
            clock: self.clock,
            inbox: self.wires.inbox.0.clone(),
            completions: self.completions.clone(),
            subscriptions: self.subscriptions.clone(),
            feed: self.feed.clone(),
            state: self.state.clone(),
            reader,
            base_index: self.base_index.clone(),
            shared: self.shared.clone(),
            metrics: self.metrics.clone(),
            checkpoints: self.checkpoints.clone(),
            transfers: self.transfers.clone(),
            blob_reads: self.blob_reads.clone(),
            backups_path: self.directory.backups_path(),
            rocks: config.rocks(),
            backups: Arc::default(),
            net: self.net.clone(),
            next_token: AtomicU64::new(1),
            proposals_max: config.proposals_max,
            proposal_bytes_max: config.proposal_bytes_max,
            node_id: config.node_id.clone(),
        }
    }
}
