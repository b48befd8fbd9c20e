//! Commits the effects of a command to memory and to the batch. All checks have passed by then, so committing cannot fail.
//!
//! The rows that many commands of a log entry share, which are those of agents, events and index groups, are encoded and written
//! once, when the entry ends.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use codec::TaskId;
use codec::row::{self, Cf, MemberRow, ReadError, StateRead, TaskRow, index, row_hash};

use crate::admission::{claims, start_limits};
use crate::agents::agent::AgentState;
use crate::cluster::document::Usage;
use crate::cluster::membership::Member;
use crate::core::agent_edits::{AgentEdit, SpareVectors};
use crate::core::batch::Batch;
use crate::core::effects::Effects;
use crate::core::machine::Machine;
use crate::core::state_context::Counters;
use crate::core::task_edits::TaskEdit;
use crate::core::version::{GROUPS_VERSION, KEY_HISTORY_VERSION};
use crate::tasks::task::{LiveTask, dependencies_of, kept_bytes, label_bytes, parent_of, status_of, step_bytes};

impl Machine {
    pub(super) fn commit(&mut self, batch: &mut Batch, effects: Effects) {
        let (mut buffers, revision) = (effects.buffers, self.meta.revision);
        self.hash.merge(effects.hash);
        batch.take(&mut buffers, effects.effort);
        self.tally.merge(effects.tally);
        buffers.tasks.drain(|id, edit| {
            if edit.is_changed(revision) {
                self.commit_task(batch, id, edit);
            }
        });
        for task in buffers.tasks.forgotten.drain(..) {
            self.unindex_task(batch, &task);
            self.hash.remove(task.hash);
            batch.pending.set_task(task.id, None);
        }
        buffers.agents.edits.drain(|id, edit| buffers.agents.spare = self.commit_agent(batch, id, edit));
        if !buffers.events.is_empty() {
            batch.events.add(revision, &mut buffers.events);
            if batch.events.is_full() || !self.writes_groups() {
                self.write_events(batch);
            }
        }
        buffers.ended.clear();
        buffers.became_ready.clear();
        batch.spare = buffers;
        for id in &effects.forgotten_agents {
            if let Some(agent) = self.agents.remove(id) {
                self.tally.count_agent(&agent.row, -1);
            }
        }
        if !effects.running.is_empty() {
            effects.running.into_iter().for_each(|(key, by)| start_limits::count(&mut self.running, key, by));
        }
        self.commit_stopping(&effects.entities);
        self.commit_lost_claims(&effects.entities);
        self.entities.merge(effects.entities);
        if !effects.members.is_empty() {
            self.commit_members(batch, effects.members);
        }
        if let Some(documents) = effects.documents {
            self.documents = documents;
        }
        self.commit_counters(&effects.counters);
    }

    /// Writes the rows that the commands of a log entry share. `is_time_new` says that no earlier entry had the same wall time.
    pub(super) fn end_entry(&mut self, batch: &mut Batch, rows: &dyn StateRead, is_time_new: bool) -> Result<(), ReadError> {
        self.write_events(batch);
        while let Some(id) = batch.changed_agents.pop_first() {
            let Some(agent) = self.agents.get_mut(&id) else { continue };
            let value = row::encode(&*agent.row);
            self.hash.remove(agent.hash);
            agent.hash = row_hash(Cf::Agent, id.as_bytes(), &value);
            self.hash.add(agent.hash);
            batch.set(Cf::Agent, id.as_bytes().to_vec(), Some(value));
        }
        self.unmark_empty_ranges(batch);
        let wall_us = self.meta.wall_us;
        batch.groups.write(rows, &mut batch.pending, |group| is_time_new && index::time_of_group(group) == Some(wall_us))
    }

    pub(super) fn write_events(&mut self, batch: &mut Batch) {
        if let Some((key, value)) = batch.events.close(self.meta.wall_us) {
            self.hash.add_row(Cf::Event, &key, &value);
            batch.set(Cf::Event, key, Some(value));
        }
    }

    fn commit_task(&mut self, batch: &mut Batch, id: TaskId, edit: Box<TaskEdit>) {
        self.index_task(batch, id, &edit);
        let (row, status) = (&edit.row, status_of(&edit.row));
        let (value, hash) = batch.encoder.encode_and_hash(Cf::Task, &id.0, row);
        self.hash.add(hash);
        if let Some(before) = &edit.before {
            self.hash.remove(before.hash);
            if edit.was_live() && before.payload_bytes != row.payload_bytes {
                Usage::count(&mut self.usage, &row.tenant, row.payload_bytes, 0, true);
                Usage::count(&mut self.usage, &row.tenant, before.payload_bytes, 0, false);
            }
            if edit.was_live() {
                self.count_work_bytes(&row.tenant, (before.step_bytes, before.kept_bytes), (step_bytes(row), kept_bytes(row)));
            }
        }
        if !status.ended() {
            let holder = row.assigned_agent_id.as_str();
            let shared = || self.agents.get_key_value(holder).map_or_else(|| holder.into(), |(id, _)| id.clone());
            let mut live = LiveTask::new(id, row, value.into(), hash, status.held().then(shared));
            if !edit.was_live() {
                self.link_task(id, row, Some(&live));
            }
            live.cached = self.decoded.put(id, edit, value.len());
            self.replace_task(id, Some(live));
        } else if edit.was_live() {
            self.link_task(id, row, None);
            self.replace_task(id, None);
        }
        batch.pending.set_task(id, Some(value.to_vec()));
    }

    /// Adds a task that has become live to the indexes of children and dependents and to its tenant's usage. Without `task`,
    /// removes it.
    pub(super) fn link_task(&mut self, id: TaskId, row: &TaskRow, task: Option<&LiveTask>) {
        let live = task.is_some();
        let link = |pairs: &mut BTreeSet<(TaskId, TaskId)>, other: TaskId| {
            if live { pairs.insert((other, id)) } else { pairs.remove(&(other, id)) }
        };
        for dependency in dependencies_of(row) {
            link(&mut self.dependents, dependency);
        }
        if let Some(parent) = parent_of(row) {
            link(&mut self.children, parent);
        }
        let writer = match task.and_then(LiveTask::claims) {
            Some(parsed) => Some(claims::writer_of(id, row, parsed)),
            None => claims::writer(id, row),
        };
        if let Some(writer) = writer {
            self.writers.set(&writer, live);
        }
        Usage::count(&mut self.usage, &row.tenant, row.payload_bytes, label_bytes(&row.labels), live);
        let bytes = (step_bytes(row), kept_bytes(row));
        let (before, after) = if live { ((0, 0), bytes) } else { (bytes, (0, 0)) };
        self.count_work_bytes(&row.tenant, before, after);
    }

    /// Updates the tenant's totals after a task has changed. Each pair is the task's `(step_bytes, kept_bytes)`.
    fn count_work_bytes(&mut self, tenant: &str, before: (u64, u64), after: (u64, u64)) {
        if before != after
            && let Some(used) = self.usage.get_mut(tenant)
        {
            used.step_bytes = used.step_bytes + after.0 - before.0;
            used.kept_bytes = used.kept_bytes + after.1 - before.1;
        }
    }

    /// Adds, replaces or removes a live task, together with its entries in the queue, the timers and the admission indexes.
    pub(super) fn replace_task(&mut self, id: TaskId, task: Option<LiveTask>) {
        let place = self.tasks.entry(id);
        let (old, new) = (if let Entry::Occupied(place) = &place { Some(place.get()) } else { None }, task.as_ref());
        self.backlog_bytes += new.map_or(0, LiveTask::memory_bytes);
        self.backlog_bytes -= old.map_or(0, LiveTask::memory_bytes);
        let (waited_since, waits_since) = (old.and_then(LiveTask::waits_since), new.and_then(LiveTask::waits_since));
        if waited_since != waits_since {
            if let Some(since) = waited_since {
                self.queue.remove(&(since, id));
            }
            self.queue.extend(waits_since.map(|since| (since, id)));
        }
        let (waited, waits) = (old.and_then(LiveTask::waits), new.and_then(LiveTask::waits));
        if waited != waits {
            if let Some(position) = waited {
                self.waiting.remove(position);
            }
            self.waiting.extend(waits.cloned());
        }
        let (waited, waits) = (old.map_or(&[][..], LiveTask::other_waits), new.map_or(&[][..], LiveTask::other_waits));
        if waited != waits {
            for position in waited {
                self.waiting.remove(position);
            }
            self.waiting.extend(waits.iter().cloned());
        }
        let (claimed, claims) = (old.and_then(LiveTask::claims), new.and_then(LiveTask::claims));
        if claimed != claims {
            claimed.into_iter().for_each(|claimant| self.claims.remove(claimant));
            claims.into_iter().for_each(|claimant| self.claims.add(claimant));
        }
        self.holds.update(id, old.and_then(LiveTask::tenure), new.and_then(LiveTask::tenure));
        self.timers.replace(id, old.map(LiveTask::timers), new.map(LiveTask::timers));
        match (place, task) {
            (Entry::Occupied(mut place), Some(task)) => *place.get_mut() = task,
            (Entry::Occupied(place), None) => drop(place.remove()),
            (Entry::Vacant(place), Some(task)) => _ = place.insert(task),
            (Entry::Vacant(_), None) => {}
        }
    }

    /// Returns the vectors of `edit`, emptied for reuse.
    fn commit_agent(&mut self, batch: &mut Batch, id: Arc<str>, mut edit: AgentEdit) -> SpareVectors {
        let has_results = edit.completed + edit.failed > 0;
        if (edit.row_changed || has_results) && !batch.changed_agents.contains(&id) {
            batch.changed_agents.insert(id.clone());
        }
        let agent = match self.agents.entry(id) {
            Entry::Occupied(place) => {
                let agent = place.into_mut();
                if !Arc::ptr_eq(&agent.row, &edit.row) && agent.row.labels != edit.row.labels {
                    self.tally.count_agent(&agent.row, -1);
                    self.tally.count_agent(&edit.row, 1);
                }
                agent
            }
            Entry::Vacant(place) => {
                self.tally.count_agent(&edit.row, 1);
                place.insert(AgentState { row: Arc::default(), hash: 0, used: Vec::new(), held: BTreeSet::new(), ahead: None })
            }
        };
        (agent.row, agent.ahead) = (edit.row, edit.ahead);
        agent.used.clear();
        agent.used.append(&mut edit.used);
        if has_results {
            let row = Arc::make_mut(&mut agent.row);
            row.revision = self.meta.revision;
            row.completed += edit.completed;
            row.failed += edit.failed;
        }
        agent.held.extend(edit.added.drain(..));
        for task in edit.removed.drain(..) {
            agent.held.remove(&task);
        }
        (edit.used, edit.added, edit.removed)
    }

    fn commit_members(&mut self, batch: &mut Batch, members: Vec<(String, Option<(MemberRow, u128)>)>) {
        for (node_id, after) in members {
            match after {
                Some((row, hash)) => drop(self.members.insert(node_id, Member { row, hash })),
                None => {
                    self.members.remove(&node_id);
                    let members: &BTreeMap<String, Member> = &self.members;
                    self.proposers.retire_node(&mut self.hash, batch, &node_id, |name| members.contains_key(name));
                }
            }
        }
        self.update_drain_due();
    }

    pub(super) fn commit_counters(&mut self, counters: &Counters) {
        for (tenant, change) in &counters.key_bytes {
            let bytes = self.key_bytes.remove(tenant).unwrap_or_default() + change;
            self.key_bytes.extend((bytes != 0).then(|| (tenant.clone(), bytes)));
        }
        let meta = &mut self.meta;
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
            if meta.machine_version < GROUPS_VERSION && counters.machine_version >= GROUPS_VERSION {
                meta.groups_from = meta.revision;
            }
            meta.machine_version = counters.machine_version;
        }
        if let Some(revision) = counters.events_first_revision {
            meta.events_first_revision = revision;
        }
    }
}
