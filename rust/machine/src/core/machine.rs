//! The state that the machine holds in memory.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use codec::command::Expire;
use codec::log::{Bootstrap, ConfState};
use codec::row::{self, Cf, Change, DrainState, MemberRow, MetaRow, ReadError, StateRead, Status, row_hash};
use codec::{MACHINE_VERSION_FLOOR, TaskId};

use crate::admission::claims::Claims;
use crate::admission::hold_index::HoldIndex;
use crate::admission::queue::Waiting;
use crate::admission::start_limits::Running;
use crate::agents::agent::AgentState;
use crate::cluster::document::{Documents, Usage};
use crate::cluster::membership::{Member, drain_state};
use crate::cluster::shares::Tally;
use crate::core::decoded::Decoded;
use crate::core::hash::HashSum;
use crate::core::proposer::Proposers;
use crate::core::timers::TimerQueue;
use crate::state::entities::EntityTables;
use crate::tasks::task::LiveTask;

/// The in-memory part of the replicated state, which covers everything that can still change.
#[derive(Debug)]
pub struct Machine {
    pub(crate) meta: MetaRow,
    /// The wall time of the entry that is being applied, if that of `meta` is far ahead of it.
    pub(crate) corrected_wall_us: Option<u64>,
    pub(crate) hash: HashSum,
    pub(crate) tasks: BTreeMap<TaskId, LiveTask>,
    /// The sum of [`LiveTask::memory_bytes`] over `tasks`.
    pub(crate) backlog_bytes: u64,
    pub(crate) decoded: Decoded,
    pub(crate) agents: BTreeMap<Arc<str>, AgentState>,
    pub(crate) members: BTreeMap<String, Member>,
    pub(crate) proposers: Proposers,
    pub(crate) documents: Documents,
    /// The number and size of each tenant's live tasks.
    pub(crate) usage: BTreeMap<String, Usage>,
    /// The total size of the names and values of each tenant's keys.
    pub(crate) key_bytes: BTreeMap<String, i64>,
    /// The number of schedules, locks, agents and other limited objects that each tenant has.
    pub(crate) tally: Tally,
    /// The ranges of task ids that have a row in [`codec::row::index::BY_LIVE`]. Each range is given by its first id.
    pub(crate) live_ranges: BTreeSet<TaskId>,
    pub(crate) timers: TimerQueue,
    /// The tasks that are waiting only for an agent, ordered by the cluster time at which they started waiting.
    pub(crate) queue: BTreeSet<(u64, TaskId)>,
    /// Pairs of (dependency, live task that depends on it). The dependency may already have ended.
    pub(crate) dependents: BTreeSet<(TaskId, TaskId)>,
    /// Pairs of (parent task, live child task).
    pub(crate) children: BTreeSet<(TaskId, TaskId)>,
    /// Number of running attempts for each concurrency key.
    pub(crate) running: Running,
    pub(crate) entities: EntityTables,
    /// Index of the tasks that are waiting for a shared resource or for a signal.
    pub(crate) waiting: Waiting,
    /// Index of the resource claims that tasks hold or are waiting for.
    pub(crate) claims: Claims,
    /// Index of the resource claims of attempts that are still stopping.
    pub(crate) stopping_claims: Claims,
    /// The claims that tasks have lost, and that no other task has written since.
    pub(crate) lost_claims: Claims,
    /// Index of the resources that live tasks write, whatever their status, ordered by age.
    pub(crate) writers: Claims,
    /// Index of the tasks that keep resources while suspended or that count toward a concurrency limit.
    pub(crate) holds: HoldIndex,
    pub(crate) recent_hashes: VecDeque<(u64, [u8; 16])>,
    /// Cluster time of the earliest node drain deadline. It is cached because it is read after every batch.
    drain_due: Option<u64>,
}

impl Machine {
    /// Returns the initial rows of a new cluster: one per member, and a meta row at index 0 that lists all members as voters.
    pub fn bootstrap_rows(bootstrap: &Bootstrap) -> Vec<Change> {
        let mut hash = HashSum::default();
        let mut members: BTreeMap<Vec<u8>, Vec<u8>> = BTreeMap::new();
        for member in &bootstrap.members {
            let row = MemberRow { raft_id: member.raft_id, address: member.address.clone(), ..MemberRow::default() };
            members.insert(member.node_id.as_bytes().to_vec(), row::encode(&row));
        }
        members.iter().for_each(|(key, value)| hash.add_row(Cf::Member, key, value));
        let mut voters: Vec<u64> = bootstrap.members.iter().map(|m| m.raft_id).collect();
        voters.sort_unstable();
        let meta = MetaRow {
            configuration: Some(ConfState { voters, ..ConfState::default() }),
            wall_us: bootstrap.wall_us,
            hash: hash.to_bytes().to_vec(),
            // The previous release does not name the version, and starts its clusters at the floor.
            machine_version: if bootstrap.machine_version == 0 { MACHINE_VERSION_FLOOR } else { bootstrap.machine_version },
            cluster_id: bootstrap.cluster_id,
            disk_bytes: bootstrap.disk_bytes,
            events_first_revision: 1,
            tasks_by_status: vec![0; Status::ALL.len()],
            ..MetaRow::default()
        };
        let meta = Change { cf: Cf::Meta, key: Vec::new(), value: Some(row::encode(&meta)) };
        let members = members.into_iter().map(|(key, value)| Change { cf: Cf::Member, key, value: Some(value) });
        std::iter::once(meta).chain(members).collect()
    }

    pub(crate) fn empty(meta: MetaRow) -> Self {
        Self {
            hash: HashSum::from_bytes(&meta.hash),
            meta,
            tasks: BTreeMap::new(),
            backlog_bytes: 0,
            decoded: Decoded::default(),
            agents: BTreeMap::new(),
            members: BTreeMap::new(),
            proposers: Proposers::default(),
            documents: Documents::default(),
            usage: BTreeMap::new(),
            key_bytes: BTreeMap::new(),
            corrected_wall_us: None,
            tally: Tally::default(),
            live_ranges: BTreeSet::new(),
            timers: TimerQueue::default(),
            queue: BTreeSet::new(),
            dependents: BTreeSet::new(),
            children: BTreeSet::new(),
            running: Running::new(),
            entities: EntityTables::default(),
            waiting: Waiting::new(),
            claims: Claims::default(),
            stopping_claims: Claims::default(),
            lost_claims: Claims::default(),
            writers: Claims::default(),
            holds: HoldIndex::default(),
            recent_hashes: VecDeque::new(),
            drain_due: None,
        }
    }

    /// Returns an `Expire` command for the tasks, node drains and shared rows that are due, or `None` if nothing is due. It
    /// includes at most `limit` tasks, earliest first. Agent leases are not included, because the leader tracks them itself.
    pub fn due(&self, cluster_us: u64, wall_us: u64, limit: usize) -> Option<Expire> {
        if self.is_held() {
            return None;
        }
        let epoch_of = |id: TaskId| self.tasks.get(&id).map_or(0, LiveTask::epoch);
        let tasks = self.timers.due(cluster_us, wall_us, limit, epoch_of);
        let drains = self.draining().filter(|(_, until)| *until <= cluster_us);
        let drained_nodes: Vec<String> = drains.map(|(node_id, _)| node_id.clone()).collect();
        let shared = self.entities.due(cluster_us, limit);
        let any = !tasks.is_empty() || !drained_nodes.is_empty() || !shared.is_empty();
        any.then_some(Expire { tasks, agents: Vec::new(), drained_nodes, shared })
    }

    /// Returns the earliest cluster-time timer and the earliest wall-time timer, in microseconds.
    pub fn next_due(&self) -> (Option<u64>, Option<u64>) {
        if self.is_held() {
            return (None, None);
        }
        let (cluster, wall) = self.timers.next();
        (cluster.into_iter().chain(self.drain_due).chain(self.entities.next_due()).min(), wall)
    }

    /// Recomputes the earliest drain deadline. Call this after the members change.
    pub(crate) fn update_drain_due(&mut self) {
        self.drain_due = self.draining().map(|(_, until)| until).min();
    }

    fn draining(&self) -> impl Iterator<Item = (&String, u64)> {
        let draining = self.members.iter().filter(|(_, m)| drain_state(&m.row) == DrainState::Draining);
        draining.map(|(node_id, m)| (node_id, m.row.drain_until_cluster_us))
    }

    /// Recomputes the state hash from scratch, which requires reading every hashed row.
    ///
    /// # Errors
    /// Fails if a row cannot be read.
    pub fn hash_of_rows(rows: &dyn StateRead) -> Result<[u8; 16], ReadError> {
        let mut sum = HashSum::default();
        for cf in Cf::ALL.into_iter().filter(|cf| cf.hashed()) {
            rows.scan(cf, &[], &[], &mut |key, value| {
                sum.add(row_hash(cf, key, value));
                true
            })?;
        }
        Ok(sum.to_bytes())
    }

    /// Returns the name of the first field that differs between two machines, or `None` if they are equal. Used to verify that a
    /// restart, snapshot or replay reproduces the same state.
    pub fn difference(&self, other: &Self) -> Option<&'static str> {
        let decoded = |machine: &Self| machine.decoded.is_true(|id| machine.tasks.get(&id).map(LiveTask::value));
        let parts = [
            ("decoded", decoded(self) && decoded(other)),
            ("meta", self.meta == other.meta),
            ("hash", self.hash == other.hash),
            ("tasks", self.tasks == other.tasks),
            ("agents", self.agents == other.agents),
            ("members", self.members == other.members),
            ("sessions", self.proposers == other.proposers),
            ("documents", self.documents == other.documents),
            ("usage", self.usage == other.usage && self.key_bytes == other.key_bytes),
            ("backlog_bytes", self.backlog_bytes == other.backlog_bytes),
            ("tally", self.tally == other.tally),
            ("live_ranges", self.live_ranges == other.live_ranges),
            ("timers", self.timers == other.timers),
            ("queue", self.queue == other.queue),
            ("dependents", self.dependents == other.dependents),
            ("children", self.children == other.children),
            ("running", self.running == other.running),
            ("entities", self.entities == other.entities),
            ("waiting", self.waiting == other.waiting),
            ("claims", self.claims == other.claims),
            ("stopping claims", self.stopping_claims == other.stopping_claims),
            ("lost claims", self.lost_claims == other.lost_claims),
            ("writers", self.writers == other.writers),
            ("holds", self.holds == other.holds),
        ];
        parts.into_iter().find(|(_, same)| !same).map(|(part, _)| part)
    }
}
