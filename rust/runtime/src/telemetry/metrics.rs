//! The node's counters and histograms. All threads update them with relaxed atomics, and they are read on demand.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use codec::row::Status;
use serde::Serialize;

/// Upper bounds of the histogram buckets. For durations the unit is µs, so the last bound is 1,000 s.
const BOUNDS: [u64; 26] = [
    1,
    5,
    20,
    50,
    100,
    200,
    500,
    1_000,
    2_000,
    5_000,
    10_000,
    20_000,
    50_000,
    100_000,
    200_000,
    500_000,
    1_000_000,
    2_000_000,
    5_000_000,
    10_000_000,
    20_000_000,
    50_000_000,
    100_000_000,
    200_000_000,
    500_000_000,
    1_000_000_000,
];

/// A histogram with fixed buckets that any thread can update.
#[derive(Debug, Default)]
pub struct Histogram {
    /// One count per bound, plus a final count for values above the last bound.
    counts: [AtomicU64; BOUNDS.len() + 1],
    sum: AtomicU64,
    max: AtomicU64,
}

impl Histogram {
    pub fn record(&self, value: u64) {
        let at = BOUNDS.partition_point(|bound| *bound < value);
        self.counts[at].fetch_add(1, Relaxed);
        self.sum.fetch_add(value, Relaxed);
        self.max.fetch_max(value, Relaxed);
    }

    pub fn view(&self) -> HistogramView {
        let counts = self.counts.iter().map(|c| c.load(Relaxed));
        let mut total = 0;
        let buckets: Vec<(Option<u64>, u64)> = BOUNDS
            .into_iter()
            .map(Some)
            .chain([None])
            .zip(counts)
            .map(|(bound, count)| {
                total += count;
                (bound, total)
            })
            .collect();
        HistogramView { count: total, sum: self.sum.load(Relaxed), max: self.max.load(Relaxed), buckets }
    }
}

/// A point-in-time copy of a histogram.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct HistogramView {
    pub count: u64,
    pub sum: u64,
    pub max: u64,
    /// Cumulative buckets in Prometheus style: (upper bound, number of values up to it). The last bound is null, meaning
    /// infinity.
    pub buckets: Vec<(Option<u64>, u64)>,
}

/// The live metrics that the node's threads update.
#[derive(Debug, Default)]
pub(crate) struct Metrics {
    pub fsync_us: Histogram,
    pub log_batch_entries: Histogram,
    pub log_batch_bytes: Histogram,
    pub apply_us: Histogram,
    pub apply_batch_entries: Histogram,
    pub commit_us: Histogram,
    pub proposal_us: Histogram,
    pub read_index_us: Histogram,
    pub raft_round_us: Histogram,
    pub flush_us: Histogram,
    pub checkpoint_us: Histogram,
    pub assignment_us: Histogram,
    pub propagation_us: Histogram,
    pub recovery_us: Histogram,
    pub takeover_us: Histogram,
    pub agent_loss_us: Histogram,
    pub reassignment_us: Histogram,
    pub failures: super::Failures,
    pub budget_questions: super::BudgetQuestions,
    pub usage: super::UsageTotals,
    pub askers: crate::host::askers::Askers,
    pub attempts: AtomicU64,
    pub attempts_unstarted: AtomicU64,
    /// Number of finished tasks, indexed by status.
    pub tasks_ended: [AtomicU64; Status::ALL.len()],
    pub slots_total: AtomicU64,
    pub slots_taken: AtomicU64,
    pub slots_waited_for: AtomicU64,
    pub entries_applied: AtomicU64,
    pub commands_proposed: AtomicU64,
    pub proposals_busy: AtomicU64,
    pub proposals_unknown: AtomicU64,
    pub snapshots_sent: AtomicU64,
    pub snapshots_received: AtomicU64,
    pub snapshots_resumed: AtomicU64,
    pub snapshot_bytes_sent: AtomicU64,
    pub snapshot_bytes_received: AtomicU64,
    pub snapshot_chunks_refused: AtomicU64,
    pub quarantined: AtomicU64,
    pub raft_dropped: AtomicU64,
}

impl Metrics {
    pub fn tasks_ended(&self) -> BTreeMap<&'static str, u64> {
        let ended = Status::ALL.iter().zip(&self.tasks_ended).filter(|(status, _)| status.ended());
        ended.map(|(status, count)| (status.name(), count.load(Relaxed))).collect()
    }
}

/// The metrics returned by [`crate::Handle::counters`]. Histograms whose names end in `_us` are in µs.
#[derive(Clone, Debug, Serialize)]
pub struct Counters {
    /// Duration of one log write, including the entries, the hard state and the fsync.
    pub fsync_us: HistogramView,
    pub log_batch_entries: HistogramView,
    pub log_batch_bytes: HistogramView,
    /// Time to apply one batch and write it to the state store.
    pub apply_us: HistogramView,
    pub apply_batch_entries: HistogramView,
    /// Time from appending an entry to committing it. Measured on the leader.
    pub commit_us: HistogramView,
    /// Time from proposal to completion, measured on the node that accepted the commands.
    pub proposal_us: HistogramView,
    pub read_index_us: HistogramView,
    /// Time that the raft thread takes to process one batch of events and carry out the resulting effects.
    pub raft_round_us: HistogramView,
    pub flush_us: HistogramView,
    pub checkpoint_us: HistogramView,
    /// Cluster time from a task becoming ready until its assignment is applied. Every node measures all tasks.
    pub assignment_us: HistogramView,
    /// Time from the leader's timestamp on an entry until this node applies it, using the two nodes' wall clocks.
    pub propagation_us: HistogramView,
    /// Time from losing a leader until this node knows the next leader.
    pub recovery_us: HistogramView,
    /// On a new leader, time from the loss of the previous leader until it applies an entry of its own term and can serve.
    pub takeover_us: HistogramView,
    /// Time from an agent's last heartbeat until its lease expires. Measured on the leader.
    pub agent_loss_us: HistogramView,
    /// Cluster time from the loss of a task's agent until the task is assigned again.
    pub reassignment_us: HistogramView,
    /// Number of finished attempts. `attempts_unstarted` counts the attempts among them that never started running.
    pub attempts: u64,
    pub attempts_unstarted: u64,
    /// Number of tasks that finished since this node started, by final status.
    pub tasks_ended: BTreeMap<&'static str, u64>,
    /// Total task slots of the agents that are up, sampled once a second while entries are being applied. `slots_taken` (occupied
    /// slots) and `slots_waited_for` (ready tasks) are sampled at the same time.
    pub slots_total: u64,
    pub slots_taken: u64,
    pub slots_waited_for: u64,
    pub entries_applied: u64,
    pub commands_proposed: u64,
    /// Number of proposals, reads and heartbeats rejected because a limit was reached.
    pub proposals_busy: u64,
    /// Number of proposal groups whose outcome was still unknown at their deadline.
    pub proposals_unknown: u64,
    pub snapshots_sent: u64,
    pub snapshots_received: u64,
    /// Number of snapshot transfers that resumed an interrupted transfer.
    pub snapshots_resumed: u64,
    /// Bytes of snapshot files sent, excluding the parts that a resumed transfer skipped.
    pub snapshot_bytes_sent: u64,
    pub snapshot_bytes_received: u64,
    /// Number of snapshot chunks rejected for being out of order or failing their checksum.
    pub snapshot_chunks_refused: u64,
    /// Number of checkpoints kept on disk for sending to other nodes.
    pub checkpoints_held: u64,
    /// Size in bytes of the log entries that have not been truncated.
    pub log_bytes: u64,
    /// 1 while RocksDB blocks log writes because flushes or compactions are behind.
    pub log_write_stopped: u64,
    /// Rate in bytes per second to which RocksDB throttles log writes while flushes or compactions are behind. 0 means no limit.
    pub log_write_limit_bytes: u64,
    /// Number of log entries that Raft requested and found in memory. Misses were read from disk.
    pub entry_cache_hits: u64,
    pub entry_cache_misses: u64,
    /// Number of state table blocks found in the block cache. Misses were read from disk.
    pub block_cache_hits: u64,
    pub block_cache_misses: u64,
    /// Number of commands that were rejected for breaking an invariant and saved for analysis.
    pub quarantined: u64,
    /// Number of Raft messages dropped because a queue was full or the peer was disconnected. Raft resends them.
    pub raft_dropped: u64,
    pub elections: u64,
    pub leader_changes: u64,
    pub commit_index: u64,
    pub applied_index: u64,
    /// Number of entries that are known to be committed but that this node has not applied.
    pub lag_entries: u64,
    pub revision: u64,
    pub live_tasks: u64,
    pub live_agents: u64,
    #[serde(flatten)]
    pub queues: QueueDepths,
    /// Bytes in the state store's memory that have not been flushed to disk.
    pub unflushed_bytes: u64,
    #[serde(flatten)]
    pub net: NetTraffic,
    /// 1 if a peer's state hash differs from this node's at an equal index.
    pub state_hash_differs: u64,
    /// 1 while this node is fenced, meaning that it has found its state damaged and does not serve it. Otherwise 0.
    pub fenced: u64,
    pub fences: u64,
    /// 1 if writes are stopped because no majority of nodes agrees on the state hash.
    pub writes_stopped: u64,
    /// Number of directories with damaged files that are kept for analysis.
    pub kept_aside: u64,
}

/// The current lengths of the node's queues.
#[derive(Clone, Debug, Serialize)]
pub struct QueueDepths {
    pub inbox_depth: u64,
    pub log_queue_depth: u64,
    pub apply_queue_depth: u64,
    pub proposals_pending: u64,
    pub proposal_bytes_pending: u64,
}

/// Traffic between this node and its peers since it started. `peers_up` is the current number of connected peers.
#[derive(Clone, Debug, Serialize)]
pub struct NetTraffic {
    pub net_bytes_sent: u64,
    pub net_bytes_received: u64,
    pub net_messages_sent: u64,
    pub net_messages_received: u64,
    pub net_dropped: u64,
    pub net_dials: u64,
    pub net_refused: u64,
    pub net_malformed: u64,
    pub peers_up: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_are_cumulative_and_the_last_counts_all_values() {
        let histogram = Histogram::default();
        for value in [1, 60, 100, 101, 30_000_000] {
            histogram.record(value);
        }
        let view = histogram.view();
        let at = |bound| view.buckets.iter().find(|(b, _)| *b == bound).expect("bucket").1;
        assert_eq!((at(Some(1)), at(Some(50)), at(Some(100)), at(Some(200)), at(Some(10_000_000)), at(None)), (1, 1, 3, 4, 4, 5));
        assert_eq!((view.count, view.sum, view.max), (5, 30_000_262, 30_000_000));
    }
}
