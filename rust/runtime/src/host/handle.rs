//! The interface through which other threads use the node. It is cheap to clone and never blocks on consensus.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use codec::MACHINE_VERSION_FLOOR;
use codec::command::{Assign, Assignment, BlobId, Body, DirectType, Forecast, LateTask, Revocation, Revoke};
use codec::peer::{Beat, BlobChunk};
use crossbeam_channel::{Sender, TrySendError};
use node::{Event, NodeView, Token};
use store::LogReader;
use store::rocks::{RocksOptions, RocksState};
use thiserror::Error;
use transport::{AccessReport, NetHandle, PeerAccess};

use super::blob_transfer::BlobReads;
use super::clock::Clock;
use super::completion_queue::CompletionQueue;
use super::config::{ConfigError, TlsFiles};
use super::raft_thread::Shared;
use super::state_cell::StateCell;
use super::subscriptions::Subscriptions;
use crate::backup::{Backup, BackupError};
use crate::feed::Feed;
use crate::query;
use crate::snapshot::{Checkpoints, Transfers};
use crate::telemetry::{Counters, Metrics, NetTraffic, QueueDepths};

/// The node reached a limit or is stopping. The request was not accepted and can be retried after a delay.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("{0}")]
pub struct Busy(pub &'static str);

/// One agent heartbeat: the agent id, its registration epoch, and optionally its CPU, memory and network load in basis points.
pub type AgentBeat = (String, u64, Option<[u32; 3]>);

pub(super) struct Inside {
    pub clock: Clock,
    pub inbox: Sender<Event>,
    pub completions: Arc<CompletionQueue>,
    pub subscriptions: Arc<Subscriptions>,
    pub feed: Arc<Feed>,
    pub state: Arc<StateCell>,
    pub reader: Arc<dyn LogReader>,
    pub base_index: Arc<AtomicU64>,
    pub shared: Arc<Shared>,
    pub metrics: Arc<Metrics>,
    pub checkpoints: Arc<Checkpoints>,
    pub transfers: Arc<Transfers>,
    pub blob_reads: Arc<BlobReads>,
    pub backups_path: PathBuf,
    pub rocks: RocksOptions,
    /// Number of running backups.
    pub backups: Arc<AtomicUsize>,
    pub net: NetHandle,
    pub next_token: AtomicU64,
    pub proposals_max: usize,
    pub proposal_bytes_max: usize,
    pub node_id: String,
}

#[derive(Clone)]
pub struct Handle {
    pub(super) inside: Arc<Inside>,
}

impl Handle {
    pub fn node_id(&self) -> &str {
        &self.inside.node_id
    }

    /// Returns the queue that delivers the results of requests and the notifications about watched items.
    pub fn completions(&self) -> &CompletionQueue {
        &self.inside.completions
    }

    pub fn subscriptions(&self) -> &Subscriptions {
        &self.inside.subscriptions
    }

    pub fn feed(&self) -> &Feed {
        &self.inside.feed
    }

    /// Returns the totals for Prometheus or, given a tenant, that tenant's totals of the day, as JSON.
    ///
    /// # Errors
    /// Returns any error from the JSON encoder.
    pub fn usage(&self, tenant: Option<&str>) -> serde_json::Result<Vec<u8>> {
        self.inside.metrics.usage.json(tenant)
    }

    /// Returns up to `limit` of a tenant's tasks that may have a question for a person, as (creation time, id), oldest first.
    pub fn askers(&self, tenant: &str, from: (u64, codec::TaskId), limit: usize) -> Vec<(u64, codec::TaskId)> {
        self.inside.metrics.askers.page(tenant, from, limit)
    }

    /// Returns the task types whose most recent attempts have all failed.
    pub fn failing_types(&self) -> Vec<crate::FailingType> {
        self.inside.metrics.failures.list()
    }

    /// Returns the number of budgets that are waiting for an answer, and the questions that no earlier call has returned, as
    /// (tenant, budget, unit, missing amount).
    pub fn budget_questions(&self) -> (usize, Vec<(String, String, String, u64)>) {
        self.inside.metrics.budget_questions.read()
    }

    /// Returns the ids of up to `limit` of a tenant's budgets that are waiting for an answer, in order from the id `start` on.
    pub fn asking_budgets(&self, tenant: &str, start: &str, limit: usize) -> Vec<String> {
        self.inside.metrics.budget_questions.of_tenant(tenant, start, limit)
    }

    /// Returns the current state store. Do not hold it for long, because installing a snapshot replaces it.
    pub fn state(&self) -> Arc<RocksState> {
        self.inside.state.get()
    }

    /// Returns a reader that can read log entries concurrently with the log writer.
    pub fn log_reader(&self) -> &dyn LogReader {
        self.inside.reader.as_ref()
    }

    /// Returns the index of the last entry that was truncated from the log.
    pub fn log_base_index(&self) -> u64 {
        self.inside.base_index.load(Ordering::Acquire)
    }

    /// Returns this node's view of the cluster, which is at most 50 ms old.
    pub fn view(&self) -> NodeView {
        let mut view = self.inside.shared.view.lock().clone();
        view.alerts.extend(Some(self.inside.net.twin()).filter(|text| !text.is_empty()));
        view.alerts.extend(self.inside.net.old_peer().map(|reason| format!("unfinished upgrade: {reason}")));
        view
    }

    /// Reloads the TLS files for new connections between nodes. The node must have been started with TLS.
    ///
    /// # Errors
    /// Fails like [`TlsFiles::load`]. The previous certificates then stay in use.
    pub fn reload_tls(&self, files: &TlsFiles) -> Result<(), ConfigError> {
        self.inside.net.set_tls(files.load()?);
        Ok(())
    }

    /// Replaces the secrets with which this node proves its membership, and what it demands of its peers.
    pub fn set_peer_access(&self, access: PeerAccess) {
        self.inside.net.set_access(access);
    }

    pub fn peer_access(&self) -> AccessReport {
        self.inside.net.access()
    }

    /// Returns the nodes in the settings that belong to another cluster.
    pub fn strangers(&self) -> Vec<String> {
        self.inside.net.strangers()
    }

    /// Starts a backup of the current state, which the caller reads as a stream. Blocks on disk I/O.
    ///
    /// # Errors
    /// Fails if too many backups are running, on a disk error, or if the rows do not match the state hash.
    pub fn backup(&self) -> Result<Backup, BackupError> {
        let inside = &self.inside;
        Backup::make(&inside.state.get(), &inside.backups_path, &inside.rocks, &inside.node_id, &inside.backups)
    }

    /// Reads a chunk of a blob file from a peer. Blocks on the network.
    ///
    /// # Errors
    /// Returns the reason why the chunk could not be fetched.
    pub fn read_blob(&self, peer: u64, id: BlobId, offset: u64, bytes: u32) -> Result<BlobChunk, String> {
        self.inside.blob_reads.read(&self.inside.net, peer, id, offset, bytes)
    }

    /// Returns the snapshot transfers to and from this node that are in progress.
    pub fn transfers(&self) -> &Transfers {
        &self.inside.transfers
    }

    /// Proposes commands as one group. A `Notice::Proposed` with the returned token arrives no later than the timeout.
    ///
    /// # Errors
    /// Returns [`Busy`] if the node cannot accept the group. None of the commands is proposed in that case.
    ///
    /// # Panics
    /// Panics if `bodies` is empty.
    pub fn propose(&self, mut bodies: Vec<Body>, timeout: Duration) -> Result<Token, Busy> {
        assert!(!bodies.is_empty(), "a group of proposals must contain at least one command");
        // The status shows the version of the state, so a node accepts a version's commands as soon as it reports that version.
        // A node without readable state assumes the floor. It sends the commands only once the cluster has reached that version.
        let known = query::machine_version(&*self.state()).ok().filter(|version| *version > 0);
        let machine_version = known.unwrap_or(MACHINE_VERSION_FLOOR);
        bodies.iter_mut().for_each(|body| body.adapt_to(machine_version));
        if bodies.iter().any(|body| body.machine_version() > machine_version) {
            return self.busy(
                "the cluster's machine version does not support this request yet. Finish upgrading all nodes, or send it to a \
                 node of the previous release",
            );
        }
        let (commands, bytes) = (bodies.len(), bodies.iter().map(|b| b.encoded_len()).sum());
        let shared = &self.inside.shared;
        if shared.pending.fetch_add(commands, Ordering::Relaxed) + commands > self.inside.proposals_max {
            shared.pending.fetch_sub(commands, Ordering::Relaxed);
            return self.busy("the node has too many commands in flight (proposals_max). Retry after a short delay");
        }
        if shared.pending_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes > self.inside.proposal_bytes_max {
            shared.pending_bytes.fetch_sub(bytes, Ordering::Relaxed);
            shared.pending.fetch_sub(commands, Ordering::Relaxed);
            return self
                .busy("the node has too many bytes of commands in flight (proposal_bytes_max). Retry after a short delay");
        }
        let taken = self.ask(1, |token, deadline_us| Event::Propose { token, bodies, deadline_us }, timeout);
        if taken.is_err() {
            shared.pending.fetch_sub(commands, Ordering::Relaxed);
            shared.pending_bytes.fetch_sub(bytes, Ordering::Relaxed);
        }
        taken
    }

    /// Starts a linearizable read. `Notice::Readable` arrives once the local state includes every write that any node
    /// acknowledged before this call.
    pub fn read_index(&self, timeout: Duration) -> Result<Token, Busy> {
        self.ask(1, |token, deadline_us| Event::ReadIndex { token, deadline_us }, timeout)
    }

    /// Relays agent heartbeats to the leader. One `Notice::Beaten` arrives for each heartbeat. Heartbeat `i` has the returned
    /// token plus `i`.
    pub fn beat(&self, beats: Vec<AgentBeat>, timeout: Duration) -> Result<Token, Busy> {
        let count = beats.len();
        let event = |first: Token, deadline_us| {
            let beat = |(at, (agent_id, agent_epoch, load)): (u64, AgentBeat)| Beat {
                token: first + at,
                agent_id,
                agent_epoch,
                load_bp: load.map(|l| l.to_vec()).unwrap_or_default(),
            };
            Event::Beats { beats: (0..).zip(beats).map(beat).collect(), deadline_us }
        };
        self.ask(count, event, timeout)
    }

    /// Reports to the leader which agents are connected to this node, with their latest loads. No notice is sent in response.
    pub fn vouch(&self, agents: Vec<AgentBeat>) -> Result<(), Busy> {
        let beat = |(agent_id, agent_epoch, load): AgentBeat| Beat {
            token: 0,
            agent_id,
            agent_epoch,
            load_bp: load.map(|l| l.to_vec()).unwrap_or_default(),
        };
        self.put(Event::Beats { beats: agents.into_iter().map(beat).collect(), deadline_us: 0 })
    }

    /// Transfers leadership to the node `to`, or to the most up-to-date node if `to` is `None`. `Notice::Done` reports the
    /// result.
    pub fn transfer_leader(&self, to: Option<String>, timeout: Duration) -> Result<Token, Busy> {
        self.ask(1, |token, deadline_us| Event::TransferLeader { token, to, deadline_us }, timeout)
    }

    /// Waits for a membership change. `Notice::Done` arrives when the member has reached its final role or was removed. On
    /// timeout, the notice describes the progress so far.
    pub fn await_member(&self, node_id: String, timeout: Duration) -> Result<Token, Busy> {
        self.ask(1, |token, deadline_us| Event::AwaitMember { token, node_id, deadline_us }, timeout)
    }

    /// Writes a snapshot of the state into the data directory. `Notice::Done` reports the result.
    pub fn snapshot(&self) -> Result<Token, Busy> {
        self.ask(1, |token, _| Event::TakeSnapshot { token }, Duration::ZERO)
    }

    /// Asks every member to recompute its state hash from all rows. After `Notice::Done` arrives, [`Handle::view`] shows the
    /// results.
    pub fn verify(&self, timeout: Duration) -> Result<Token, Busy> {
        self.ask(1, |token, deadline_us| Event::Verify { token, deadline_us }, timeout)
    }

    /// Returns true if the node has fenced itself, meaning that it found its own state damaged and must not serve any of it.
    pub fn is_fenced(&self) -> bool {
        self.inside.shared.fenced.load(Ordering::Acquire)
    }

    /// Reports that a read found corrupt data in the state. If the inbox is full, the report is dropped and the next failing read
    /// reports it again.
    pub fn state_damaged(&self, reason: String) {
        let _ = self.put(Event::StateDamaged { reason });
    }

    /// Reports corrupt data in the log, like [`Handle::state_damaged`]. The node stops and checks the whole log at its next
    /// startup.
    pub fn log_damaged(&self, reason: String) {
        let _ = self.put(Event::LogDamaged { reason });
    }

    /// Proposes the assignments that the scheduling policy decided in `term`. No notice is sent. The policy learns the outcome
    /// from its next batches of changes.
    pub fn assign(&self, term: u64, items: Vec<Assignment>, direct: Vec<DirectType>) -> Result<(), Busy> {
        self.put(Event::Decided { term, body: Body::Assign(Assign { items, direct }) })
    }

    /// Proposes the revocation of attempts. Works like [`Handle::assign`].
    pub fn revoke(&self, term: u64, items: Vec<Revocation>) -> Result<(), Busy> {
        self.put(Event::Decided { term, body: Body::Revoke(Revoke { items }) })
    }

    /// Proposes the list of tasks that are predicted to miss their deadlines. Works like [`Handle::assign`].
    pub fn forecast(&self, term: u64, tasks: Vec<LateTask>) -> Result<(), Busy> {
        self.put(Event::Decided { term, body: Body::Forecast(Forecast { tasks }) })
    }

    /// Reports whether free disk space is too low to keep a long log for lagging peers. Returns false if the node's queue has
    /// not accepted the report.
    pub fn report_disk_space(&self, is_low: bool) -> bool {
        let is_sent = self.inside.inbox.send(Event::DiskSpace { is_low }).is_ok();
        self.wake();
        is_sent
    }

    /// Reports the largest backlog for which this node has memory. If the inbox is full, the report is dropped.
    pub fn report_capacity(&self, backlog_bytes: u64) {
        let _ = self.inside.inbox.try_send(Event::Capacity { backlog_bytes });
        self.wake();
    }

    /// Returns the cluster time as this node has last estimated it.
    pub fn cluster_us(&self) -> u64 {
        self.inside.shared.view.lock().cluster_us
    }

    /// Returns the number of live tasks, their estimated memory, and the largest backlog for which the other voters have memory.
    pub fn backlog(&self) -> (u64, u64, Option<u64>) {
        let view = self.inside.shared.view.lock();
        (view.live_tasks, view.backlog_bytes, view.others_capacity_bytes)
    }

    /// Tells the node that the process is shutting down. The node stops expiring leases and locks, and gives up any leadership.
    pub fn close(&self) {
        // The send fails only if the node has already stopped.
        let _ = self.inside.inbox.send(Event::Close);
        self.wake();
    }

    /// Starts a shutdown: the node transfers leadership, and then its threads exit. [`crate::Service::stop`] waits for them.
    pub(super) fn begin_stop(&self) -> bool {
        // Use a blocking send, so that the stop event is not dropped when the inbox is full.
        self.inside.inbox.send(Event::Stop).inspect(|()| self.wake()).is_ok()
    }

    /// Wakes the raft thread. Call this after sending an event to `inbox`, because that thread waits on its sockets and would not
    /// notice the event otherwise.
    fn wake(&self) {
        self.inside.net.wake();
    }

    fn ask(&self, slots: usize, event: impl FnOnce(Token, u64) -> Event, timeout: Duration) -> Result<Token, Busy> {
        if self.inside.completions.reserve(slots).is_err() {
            return self.busy("the node has too many requests in progress (completions_max). Retry after a short delay");
        }
        let token = self.inside.next_token.fetch_add(slots.max(1) as u64, Ordering::Relaxed);
        let deadline_us = self.inside.clock.now_us().saturating_add(timeout.as_micros() as u64);
        let put = self.put(event(token, deadline_us));
        if let Err(busy) = put {
            self.inside.completions.release(slots);
            return Err(busy);
        }
        Ok(token)
    }

    fn put(&self, event: Event) -> Result<(), Busy> {
        if self.inside.shared.stopped.load(Ordering::Acquire) {
            return self.busy("the node is stopping. Send the request to another node");
        }
        match self.inside.inbox.try_send(event).inspect(|()| self.wake()) {
            Ok(()) => Ok(()),
            Err(TrySendError::Full(_)) => {
                self.busy("the node is overloaded: the queue of its Raft thread is full (inbox_max). Retry after a short delay")
            }
            Err(TrySendError::Disconnected(_)) => self.busy("the node is stopping. Send the request to another node"),
        }
    }

    fn busy<T>(&self, what: &'static str) -> Result<T, Busy> {
        self.inside.metrics.proposals_busy.fetch_add(1, Ordering::Relaxed);
        Err(Busy(what))
    }

    pub fn counters(&self) -> Counters {
        let (inside, metrics) = (&self.inside, &self.inside.metrics);
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let view = inside.shared.view.lock();
        let blocks = inside.state.get().block_reads();
        let stall = inside.reader.write_stall();
        Counters {
            fsync_us: metrics.fsync_us.view(),
            log_batch_entries: metrics.log_batch_entries.view(),
            log_batch_bytes: metrics.log_batch_bytes.view(),
            apply_us: metrics.apply_us.view(),
            apply_batch_entries: metrics.apply_batch_entries.view(),
            commit_us: metrics.commit_us.view(),
            proposal_us: metrics.proposal_us.view(),
            read_index_us: metrics.read_index_us.view(),
            raft_round_us: metrics.raft_round_us.view(),
            flush_us: metrics.flush_us.view(),
            checkpoint_us: metrics.checkpoint_us.view(),
            assignment_us: metrics.assignment_us.view(),
            propagation_us: metrics.propagation_us.view(),
            recovery_us: metrics.recovery_us.view(),
            takeover_us: metrics.takeover_us.view(),
            agent_loss_us: metrics.agent_loss_us.view(),
            reassignment_us: metrics.reassignment_us.view(),
            attempts: load(&metrics.attempts),
            attempts_unstarted: load(&metrics.attempts_unstarted),
            tasks_ended: metrics.tasks_ended(),
            slots_total: load(&metrics.slots_total),
            slots_taken: load(&metrics.slots_taken),
            slots_waited_for: load(&metrics.slots_waited_for),
            entries_applied: load(&metrics.entries_applied),
            commands_proposed: load(&metrics.commands_proposed),
            proposals_busy: load(&metrics.proposals_busy),
            proposals_unknown: load(&metrics.proposals_unknown),
            snapshots_sent: load(&metrics.snapshots_sent),
            snapshots_received: load(&metrics.snapshots_received),
            snapshots_resumed: load(&metrics.snapshots_resumed),
            snapshot_bytes_sent: load(&metrics.snapshot_bytes_sent),
            snapshot_bytes_received: load(&metrics.snapshot_bytes_received),
            snapshot_chunks_refused: load(&metrics.snapshot_chunks_refused),
            checkpoints_held: inside.checkpoints.count() as u64,
            log_bytes: view.log_bytes,
            log_write_stopped: u64::from(stall.stopped),
            log_write_limit_bytes: stall.bytes_per_s,
            entry_cache_hits: view.entry_reads.hits,
            entry_cache_misses: view.entry_reads.misses,
            block_cache_hits: blocks.hits,
            block_cache_misses: blocks.misses,
            quarantined: load(&metrics.quarantined),
            raft_dropped: load(&metrics.raft_dropped),
            elections: view.elections,
            leader_changes: view.leader_changes,
            commit_index: view.commit_index,
            applied_index: view.applied_index,
            lag_entries: view.commit_index.saturating_sub(view.applied_index),
            revision: view.revision,
            live_tasks: view.live_tasks,
            live_agents: view.live_agents as u64,
            queues: self.queue_depths(),
            unflushed_bytes: inside.state.get().unflushed_bytes(),
            net: self.net_traffic(),
            state_hash_differs: u64::from(view.hash_agrees == Some(false)),
            fenced: u64::from(!view.fenced.is_empty()),
            fences: view.fences,
            writes_stopped: u64::from(!view.writes_stopped.is_empty()),
            kept_aside: view.kept_aside.len() as u64,
        }
    }

    fn queue_depths(&self) -> QueueDepths {
        let (inbox, shared) = (&self.inside.inbox, &self.inside.shared);
        QueueDepths {
            inbox_depth: inbox.len() as u64,
            log_queue_depth: shared.log_depth.load(Ordering::Relaxed) as u64,
            apply_queue_depth: shared.apply_depth.load(Ordering::Relaxed) as u64,
            proposals_pending: shared.pending.load(Ordering::Relaxed) as u64,
            proposal_bytes_pending: shared.pending_bytes.load(Ordering::Relaxed) as u64,
        }
    }

    fn net_traffic(&self) -> NetTraffic {
        let net = self.inside.net.counters();
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        NetTraffic {
            net_bytes_sent: load(&net.bytes_sent),
            net_bytes_received: load(&net.bytes_received),
            net_messages_sent: load(&net.messages_sent),
            net_messages_received: load(&net.messages_received),
            net_dropped: load(&net.messages_dropped),
            net_dials: load(&net.dials),
            net_refused: load(&net.refused),
            net_malformed: load(&net.malformed),
            peers_up: load(&net.peers_up),
        }
    }
}
