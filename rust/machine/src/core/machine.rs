//! The machine: memory, and one entry at a time applied to it.
//!
//! Every command of an entry takes the next revision, also one that is refused or replayed, so a
//! revision names one command for ever. Leader-only commands carry a term instead of a session.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use codec::command::{Body, Expire, HashCheck};
use codec::log::{Bootstrap, ConfState};
use codec::row::{self, Cf, Change, DrainState, MemberRow, MetaRow, ReadError, StateRead, Status, row_hash};
use codec::{Command, EntryPayload, Message, Outcome, Refusal, TaskId};

use crate::Signal;
use crate::admission::claims::Claims;
use crate::admission::queue::Waiting;
use crate::admission::start_limits::{self, Running};
use crate::agents::agent::AgentState;
use crate::cluster::document::{Documents, Usage};
use crate::cluster::membership::{Member, drain_state};
use crate::core::apply_context::{ApplyContext, Stop};
use crate::core::batch::{Applied, Batch};
use crate::core::decoded::Decoded;
use crate::core::effects::{Effects, TaskAfter};
use crate::core::execute::execute;
use crate::core::hash::HashSum;
use crate::core::limits::RECENT_HASHES_MAX;
use crate::core::load::{LoadError, LoadPath};
use crate::core::session::{SessionCheck, Sessions};
use crate::core::state_context::StateContext;
use crate::core::timers::TimerQueue;
use crate::core::version::{KEY_HISTORY_VERSION, MACHINE_VERSION};
use crate::core::view::View;
use crate::state::entities::EntityTables;
use crate::tasks::task::LiveTask;

/// The replicated state in memory: all that can still change.
#[derive(Debug)]
pub struct Machine {
    pub(crate) meta: MetaRow,
    pub(super) hash: HashSum,
    pub(crate) tasks: BTreeMap<TaskId, LiveTask>,
    pub(super) decoded: Decoded,
    pub(crate) agents: BTreeMap<Arc<str>, AgentState>,
    pub(crate) members: BTreeMap<String, Member>,
    pub(super) sessions: Sessions,
    pub(crate) documents: Documents,
    /// What each tenant has alive.
    pub(crate) usage: BTreeMap<String, Usage>,
    timers: TimerQueue,
    /// (cluster time since when, task) of all that wait for an agent alone.
    pub(crate) queue: BTreeSet<(u64, TaskId)>,
    /// (dependency, live dependent): also of dependencies that have ended.
    pub(crate) dependents: BTreeSet<(TaskId, TaskId)>,
    /// (parent, live child).
    pub(crate) children: BTreeSet<(TaskId, TaskId)>,
    /// Attempts that agents hold, by concurrency key.
    pub(crate) running: Running,
    pub(crate) entities: EntityTables,
    /// Tasks that are ready but for what they share with others.
    pub(crate) waiting: Waiting,
    /// Who has, or waits for, what tasks read and write.
    pub(crate) claims: Claims,
    recent_hashes: VecDeque<(u64, [u8; 16])>,
    /// When the first drain of a node ends, in cluster time: every applied batch asks.
    drain_due: Option<u64>,
}

impl Machine {
    /// The rows of a new cluster: its members and a meta row at index 0 with all of them as voters.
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
            machine_version: MACHINE_VERSION,
            cluster_id: bootstrap.cluster_id,
            events_first_revision: 1,
            tasks_by_status: vec![0; Status::ALL.len()],
            ..MetaRow::default()
        };
        let meta = Change { cf: Cf::Meta, key: Vec::new(), value: Some(row::encode(&meta)) };
        let members = members.into_iter().map(|(key, value)| Change { cf: Cf::Member, key, value: Some(value) });
        std::iter::once(meta).chain(members).collect()
    }

    /// Rebuilds memory from rows. Live tasks, agents, members and sessions are read; what has
    /// ended is only read over when there is little of it.
    ///
    /// # Errors
    /// If the rows cannot be read, or contradict each other or their own counts.
    pub fn load(rows: &dyn StateRead) -> Result<Self, LoadError> {
        Self::load_by(rows, LoadPath::Cheapest)
    }

    /// [`Machine::load`] by a path of the caller's choice; the machine is the same.
    ///
    /// # Errors
    /// As [`Machine::load`].
    pub fn load_by(rows: &dyn StateRead, path: LoadPath) -> Result<Self, LoadError> {
        crate::core::load::load(rows, path)
    }

    pub(crate) fn empty(meta: MetaRow) -> Self {
        Self {
            hash: HashSum::from_bytes(&meta.hash),
            meta,
            tasks: BTreeMap::new(),
            decoded: Decoded::default(),
            agents: BTreeMap::new(),
            members: BTreeMap::new(),
            sessions: Sessions::default(),
            documents: Documents::default(),
            usage: BTreeMap::new(),
            timers: TimerQueue::default(),
            queue: BTreeSet::new(),
            dependents: BTreeSet::new(),
            children: BTreeSet::new(),
            running: Running::new(),
            entities: EntityTables::default(),
            waiting: Waiting::new(),
            claims: Claims::default(),
            recent_hashes: VecDeque::new(),
            drain_due: None,
        }
    }

    /// Applies a normal entry by itself.
    ///
    /// # Errors
    /// As [`Machine::apply_in`].
    pub fn apply(&mut self, rows: &dyn StateRead, index: u64, term: u64, payload: &EntryPayload) -> Result<Applied, ReadError> {
        let mut batch = Batch::default();
        let outcomes = self.apply_in(&mut batch, rows, index, term, payload)?;
        let outcomes = outcomes.into_iter().map(Arc::unwrap_or_clone).collect();
        let (changes, signals) = self.end(batch);
        Ok(Applied { outcomes, changes, signals })
    }

    /// Applies a normal entry as the next one of a batch, and gives one outcome for each command. `rows`
    /// is the store as it was before the batch.
    ///
    /// # Errors
    /// If a row cannot be read. The machine is then of no more use: the node stops.
    pub fn apply_in(
        &mut self,
        batch: &mut Batch,
        rows: &dyn StateRead,
        index: u64,
        term: u64,
        payload: &EntryPayload,
    ) -> Result<Vec<Arc<Outcome>>, ReadError> {
        self.meta.cluster_us = self.meta.cluster_us.max(payload.cluster_us);
        self.meta.wall_us = self.meta.wall_us.max(payload.wall_us);
        self.meta.applied_term = term;
        let mut outcomes = Vec::with_capacity(payload.commands.len());
        for command in &payload.commands {
            self.meta.revision += 1;
            outcomes.push(self.apply_command(batch, rows, term, payload.seed, command)?);
        }
        self.sessions.store(&mut self.hash, batch, index);
        self.applied(index, term);
        Ok(outcomes)
    }

    /// Takes note of an entry without commands: a no-op, or a configuration change.
    pub fn apply_empty(&mut self, batch: &mut Batch, index: u64, term: u64, configuration: Option<ConfState>) {
        if configuration.is_some() {
            self.meta.configuration = configuration;
            batch.signals.push(Signal::ConfigurationChanged);
        }
        self.applied(index, term);
    }

    /// The changes of a batch, to be written together: by column family, then key, the meta row among them.
    pub fn end(&self, mut batch: Batch) -> (Vec<Change>, Vec<Signal>) {
        batch.set(Cf::Meta, Vec::new(), Some(row::encode(&self.meta)));
        batch.into_changes()
    }

    pub(super) fn applied(&mut self, index: u64, term: u64) {
        self.meta.applied_index = index;
        self.meta.applied_term = term;
        self.meta.hash.clear();
        self.meta.hash.extend_from_slice(&self.hash.to_bytes());
        if self.recent_hashes.len() == RECENT_HASHES_MAX {
            self.recent_hashes.pop_front();
        }
        self.recent_hashes.push_back((index, self.hash.to_bytes()));
    }

    fn apply_command(
        &mut self,
        batch: &mut Batch,
        rows: &dyn StateRead,
        term: u64,
        seed: u64,
        command: &Command,
    ) -> Result<Arc<Outcome>, ReadError> {
        let outcome = match &command.body {
            None => Outcome::refused(Refusal::Invalid, "", "a command without a body, or of a kind unknown to this release"),
            Some(Body::OpenSession(open)) => {
                self.sessions.open(&mut self.hash, batch, command.session, &open.node_id, self.meta.revision)
            }
            Some(body) if body.leader_only() => {
                if command.term == term {
                    if let Body::HashCheck(check) = body {
                        self.compare_hash(batch, check);
                    }
                    self.run(batch, rows, seed, command, body)?
                } else {
                    let detail = format!("proposed in term {}, applied in term {term}", command.term);
                    Outcome::refused(Refusal::StaleTerm, "", detail)
                }
            }
            Some(body) => match self.sessions.check(&mut self.hash, batch, command) {
                SessionCheck::Answer(outcome) => outcome,
                SessionCheck::Apply => {
                    let outcome = self.run(batch, rows, seed, command, body)?;
                    let outcome = self.with_revision(outcome);
                    self.sessions.save_outcome(batch, command, &outcome);
                    return Ok(outcome);
                }
            },
        };
        Ok(self.with_revision(outcome))
    }

    /// The outcome with the command's revision, unless it names another one.
    fn with_revision(&self, mut outcome: Outcome) -> Arc<Outcome> {
        if outcome.revision == 0 {
            outcome.revision = self.meta.revision;
        }
        Arc::new(outcome)
    }

    /// Computes the command on the side and commits it if nothing stops it.
    fn run(
        &mut self,
        batch: &mut Batch,
        rows: &dyn StateRead,
        seed: u64,
        command: &Command,
        body: &Body,
    ) -> Result<Outcome, ReadError> {
        let lent = batch.take_buffers();
        let context = ApplyContext::new(StateContext::new(self, View::new(rows, &batch.pending), lent), seed);
        match execute(context, body) {
            Ok(_) if failpoint::skip!("machine::machine::invariant") => {
                let reason = "the failpoint machine::machine::invariant".to_owned();
                Ok(self.quarantine(batch, command, reason))
            }
            Ok((outcome, effects)) => {
                self.commit(batch, effects);
                Ok(outcome)
            }
            Err(Stop::Refused(outcome)) => Ok(*outcome),
            Err(Stop::Read(error)) => Err(error),
            Err(Stop::Invariant(reason)) => Ok(self.quarantine(batch, command, reason)),
        }
    }

    /// Refuses a command that would break an invariant, and keeps its bytes.
    fn quarantine(&self, batch: &mut Batch, command: &Command, reason: String) -> Outcome {
        let outcome = Outcome::refused(Refusal::InternalInvariant, "", reason.clone());
        batch.signals.push(Signal::Quarantine { revision: self.meta.revision, reason, command: command.encode_to_vec() });
        outcome
    }

    pub(super) fn commit(&mut self, batch: &mut Batch, effects: Effects) {
        self.hash.merge(effects.hash);
        batch.take(effects.changes, effects.signals);
        for (id, after) in effects.tasks {
            self.update_task(id, after);
        }
        for (id, edit) in effects.decoded {
            self.decoded.put(id, edit);
        }
        for (id, edit, hash) in effects.agents {
            let state = self.agents.entry(id).or_insert_with(|| AgentState {
                row: Arc::default(),
                hash: 0,
                used: Vec::new(),
                held: BTreeSet::new(),
                ahead: None,
            });
            state.row = edit.row;
            state.hash = hash.unwrap_or(state.hash);
            state.used = edit.used;
            state.ahead = edit.ahead;
            state.held.extend(edit.added);
            edit.removed.iter().for_each(|task| {
                state.held.remove(task);
            });
        }
        for id in effects.forgotten_agents {
            self.agents.remove(&id);
        }
        for (key, by) in effects.running {
            start_limits::count(&mut self.running, key, by);
        }
        self.entities.merge(effects.entities);
        let members_change = !effects.members.is_empty();
        for (node_id, after) in effects.members {
            match after {
                Some((row, hash)) => drop(self.members.insert(node_id, Member { row, hash })),
                None => {
                    self.members.remove(&node_id);
                    self.sessions.retire_node(&mut self.hash, batch, &node_id, |name| self.members.contains_key(name));
                }
            }
        }
        if members_change {
            self.update_drain_due();
        }
        if let Some(documents) = effects.documents {
            self.documents = documents;
        }
        let (counters, meta) = (effects.counters, &mut self.meta);
        for (count, change) in meta.tasks_by_status.iter_mut().zip(counters.by_status) {
            *count = count.saturating_add_signed(change);
        }
        meta.cluster_us = meta.cluster_us.saturating_add(counters.skipped_us);
        meta.tasks_submitted += counters.submitted;
        meta.tasks_forgotten += counters.forgotten;
        meta.idempotency_rows = meta.idempotency_rows.saturating_add_signed(counters.idempotency_rows);
        meta.documents = meta.documents.saturating_add_signed(counters.documents);
        meta.audits = meta.audits.saturating_add_signed(counters.audits);
        meta.ended_bytes = meta.ended_bytes.saturating_add_signed(counters.ended_bytes);
        if counters.machine_version > meta.machine_version {
            if meta.machine_version < KEY_HISTORY_VERSION {
                meta.key_history_from = meta.revision;
            }
            meta.machine_version = counters.machine_version;
        }
        if let Some(revision) = counters.events_first_revision {
            meta.events_first_revision = revision;
        }
    }

    pub(super) fn update_task(&mut self, id: TaskId, after: TaskAfter) {
        if let Some((tenant, bytes_before, bytes)) = after.resized {
            Usage::count(&mut self.usage, tenant.clone(), bytes, true);
            Usage::count(&mut self.usage, tenant, bytes_before, false);
        }
        if let Some(ties) = after.ties {
            let live = after.live.is_some();
            let mut link = |set: fn(&mut Self) -> &mut BTreeSet<(TaskId, TaskId)>, pair| {
                if live {
                    set(self).insert(pair);
                } else {
                    set(self).remove(&pair);
                }
            };
            ties.dependencies.iter().for_each(|dependency| link(|m| &mut m.dependents, (*dependency, id)));
            if let Some(parent) = ties.parent {
                link(|m| &mut m.children, (parent, id));
            }
            Usage::count(&mut self.usage, ties.tenant, ties.payload_bytes, live);
        }
        let new = after.live.as_ref().map(|t| *t.timers());
        let waits = after.live.as_ref().and_then(|task| task.waits().cloned());
        let claims = after.live.as_ref().and_then(|task| task.claims().cloned());
        let waits_since = after.live.as_ref().and_then(LiveTask::waits_since);
        let old = match after.live {
            Some(task) => self.tasks.insert(id, task),
            None => self.tasks.remove(&id),
        };
        let waited_since = old.as_ref().and_then(LiveTask::waits_since);
        if waited_since != waits_since {
            if let Some(since) = waited_since {
                self.queue.remove(&(since, id));
            }
            self.queue.extend(waits_since.map(|since| (since, id)));
        }
        let waited = old.as_ref().and_then(LiveTask::waits);
        if waited != waits.as_ref() {
            waited.into_iter().for_each(|place| {
                self.waiting.remove(place);
            });
            self.waiting.extend(waits);
        }
        let claimed = old.as_ref().and_then(LiveTask::claims);
        if claimed != claims.as_ref() {
            claimed.into_iter().for_each(|claimant| self.claims.remove(claimant));
            claims.iter().for_each(|claimant| self.claims.add(claimant));
        }
        self.timers.replace(id, old.as_ref().map(LiveTask::timers), new.as_ref());
    }

    fn compare_hash(&self, batch: &mut Batch, check: &HashCheck) {
        let Ok(leader) = <[u8; 16]>::try_from(check.hash.as_slice()) else { return };
        let found = self.recent_hashes.binary_search_by_key(&check.index, |(index, _)| *index);
        if let Some((index, own)) = found.ok().map(|at| self.recent_hashes[at])
            && own != leader
        {
            batch.signals.push(Signal::HashMismatch { index, own, leader });
        }
    }

    /// Tasks, node drains and shared rows that are due at these times, as the leader proposes them: at most
    /// `limit` tasks, earliest first. `None` when nothing is. Agents' leases are the leader's own.
    pub fn due(&self, cluster_us: u64, wall_us: u64, limit: usize) -> Option<Expire> {
        let epoch_of = |id: TaskId| self.tasks.get(&id).map_or(0, LiveTask::epoch);
        let tasks = self.timers.due(cluster_us, wall_us, limit, epoch_of);
        let drains = self.draining().filter(|(_, until)| *until <= cluster_us);
        let drained_nodes: Vec<String> = drains.map(|(node_id, _)| node_id.clone()).collect();
        let shared = self.entities.due(cluster_us, limit);
        let any = !tasks.is_empty() || !drained_nodes.is_empty() || !shared.is_empty();
        any.then_some(Expire { tasks, agents: Vec::new(), drained_nodes, shared })
    }

    /// Cluster and wall time of the earliest timer, in µs.
    pub fn next_due(&self) -> (Option<u64>, Option<u64>) {
        let (cluster, wall) = self.timers.next();
        (cluster.into_iter().chain(self.drain_due).chain(self.entities.next_due()).min(), wall)
    }

    /// The members have changed.
    pub(super) fn update_drain_due(&mut self) {
        self.drain_due = self.draining().map(|(_, until)| until).min();
    }

    fn draining(&self) -> impl Iterator<Item = (&String, u64)> {
        let draining = self.members.iter().filter(|(_, m)| drain_state(&m.row) == DrainState::Draining);
        draining.map(|(node_id, m)| (node_id, m.row.drain_until_cluster_us))
    }

    /// Recomputes the state hash from every hashed row of `rows`: as expensive as reading them all.
    ///
    /// # Errors
    /// If a row cannot be read.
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

    /// The first part of memory that is not the same in two machines. Equal machines go on equally:
    /// what a restart, a snapshot and a replay must show.
    pub fn difference(&self, other: &Self) -> Option<&'static str> {
        let decoded = |machine: &Self| machine.decoded.is_true(|id| machine.tasks.get(&id).map(LiveTask::value));
        let parts = [
            ("decoded", decoded(self) && decoded(other)),
            ("meta", self.meta == other.meta),
            ("hash", self.hash == other.hash),
            ("tasks", self.tasks == other.tasks),
            ("agents", self.agents == other.agents),
            ("members", self.members == other.members),
            ("sessions", self.sessions == other.sessions),
            ("documents", self.documents == other.documents),
            ("usage", self.usage == other.usage),
            ("timers", self.timers == other.timers),
            ("queue", self.queue == other.queue),
            ("dependents", self.dependents == other.dependents),
            ("children", self.children == other.children),
            ("running", self.running == other.running),
            ("entities", self.entities == other.entities),
            ("waiting", self.waiting == other.waiting),
            ("claims", self.claims == other.claims),
        ];
        parts.into_iter().find(|(_, same)| !same).map(|(part, _)| part)
    }
}
