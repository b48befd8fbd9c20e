//! Retention: what is past its age or number is deleted, by commands only, so that every replica
//! forgets the same rows at the same index.

use std::borrow::Cow;
use std::collections::BTreeSet;

use codec::command::Retention;
use codec::document::Retention as Limits;
use codec::row::{AgentStatus, Cf, EventKind, EventRow, ReadError, StateRead, TaskRow, index, key, row_hash};
use codec::{Outcome, TaskId};

use crate::core::apply_context::{ApplyContext, Step};
use crate::core::limits::{CALL_DEPTH_MAX, NESTING_MAX, RETENTION_ITEMS_MAX, STEP_BYTES_MAX, STEPS_MAX};
use crate::core::machine::Machine;
use crate::core::version::STEPS_VERSION;
use crate::steps::rows::{GetRow, child_of_step};
use crate::tasks::dag::pairs_of;
use crate::tasks::task::{decode_row, parent_of};

/// After this cluster time a look begins at the oldest again, for what has stayed may go now.
const ANEW_US: u64 = 30_000_000;

/// Where the next look begins, by index: where the last one ended. What was before has been deleted, and a scan passes over every
/// deleted row until the store has compacted it; or it stays as long as a live task does.
#[derive(Default)]
pub struct RetentionCursor {
    by_end: Vec<u8>,
    by_key_age: Vec<u8>,
    anew_us: u64,
}

impl Machine {
    /// What the leader should propose to forget now: at most `limit` items in all, the oldest
    /// first, or `None`. `forgotten` goes from one look to the next, whose findings have been applied in between.
    ///
    /// # Errors
    /// If a row cannot be read.
    pub fn retention(
        &self,
        rows: &dyn StateRead,
        limits: &Limits,
        limit: usize,
        forgotten: &mut RetentionCursor,
    ) -> Result<Option<Retention>, ReadError> {
        if self.cluster_us() >= forgotten.anew_us {
            *forgotten = RetentionCursor { anew_us: self.cluster_us() + ANEW_US, ..RetentionCursor::default() };
        }
        let mut left = limit.min(RETENTION_ITEMS_MAX);
        let task_ids = self.tasks_to_forget(rows, limits, left, &mut forgotten.by_end)?;
        left -= task_ids.len();
        let idempotency_keys = self.keys_to_forget(rows, limits, left, &mut forgotten.by_key_age)?;
        left -= idempotency_keys.len();
        let (events_below_revision, events) = self.events_to_forget(rows, limits, left)?;
        left -= events;
        let before = self.wall_us().saturating_sub(us(limits.agents_ms));
        let gone = self.agents.iter().filter(|(_, a)| is_gone(a.status()) && a.row.changed_wall_us < before);
        let agent_ids: Vec<String> = gone.take(left).map(|(id, _)| id.to_string()).collect();
        left -= agent_ids.len();
        // Conflicts without a task may become as old as an ended task.
        let conflicts = self.records_to_forget(rows, index::BY_CONFLICT_AGE, limits.tasks_ms, 0, left)?;
        left -= conflicts.len();
        let surplus = self.meta.audits.saturating_sub(limits.audits_max);
        let audits = self.records_to_forget(rows, index::BY_AUDIT_AGE, limits.audits_ms, surplus, left)?;
        let events_max = u32::try_from(events).unwrap_or(u32::MAX);
        let found = Retention { task_ids, idempotency_keys, events_below_revision, events_max, agent_ids, conflicts, audits };
        let events_stay = Retention { events_below_revision: 0, events_max: 0, ..found.clone() };
        Ok((events > 0 || events_stay != Retention::default()).then_some(found))
    }

    fn tasks_to_forget(
        &self,
        rows: &dyn StateRead,
        limits: &Limits,
        left: usize,
        from: &mut Vec<u8>,
    ) -> Result<Vec<Vec<u8>>, ReadError> {
        let ended = self.ended_tasks();
        let mut surplus = ended.saturating_sub(limits.tasks_max);
        if self.meta.ended_bytes > limits.tasks_bytes_max && ended > 0 {
            // By the average: the next round sees what is left.
            let average = (self.meta.ended_bytes / ended).max(1);
            surplus = surplus.max((self.meta.ended_bytes - limits.tasks_bytes_max).div_ceil(average));
        }
        let before = self.wall_us().saturating_sub(us(limits.tasks_ms));
        let mut ids = Vec::new();
        let mut seen = 0usize;
        // One command deletes about as many steps as one task may have.
        let (mut steps, mut step_bytes) = (0, 0);
        let mut read = Ok(());
        let start = from.clone();
        rows.scan(Cf::Index, &[index::BY_END], &start, &mut |index_key, _| {
            index_key.clone_into(from);
            let Some((ended_at, id)) = index::time_and_rest(index_key) else { return false };
            let is_full = ids.len() >= left || steps >= STEPS_MAX || step_bytes >= STEP_BYTES_MAX;
            if (ended_at >= before && surplus == 0) || is_full || seen >= 4 * RETENTION_ITEMS_MAX {
                return false;
            }
            seen += 1;
            let Ok(task) = TaskId::from_slice(id) else { return true };
            match self.forgettable(rows, task) {
                Ok(None) => {}
                Ok(Some(row)) => {
                    let own = row.steps.unwrap_or_default();
                    (steps, step_bytes) = (steps + own.count, step_bytes + own.bytes);
                    surplus = surplus.saturating_sub(1);
                    ids.push(id.to_vec());
                }
                Err(error) => read = Err(error),
            }
            read.is_ok()
        })?;
        read.map(|()| ids)
    }

    fn keys_to_forget(
        &self,
        rows: &dyn StateRead,
        limits: &Limits,
        left: usize,
        from: &mut Vec<u8>,
    ) -> Result<Vec<Vec<u8>>, ReadError> {
        let mut surplus = self.meta.idempotency_rows.saturating_sub(limits.keys_max);
        let before = self.cluster_us().saturating_sub(us(limits.keys_ms));
        let mut keys = Vec::new();
        let start = from.clone();
        rows.scan(Cf::Index, &[index::BY_KEY_AGE], &start, &mut |index_key, _| {
            index_key.clone_into(from);
            let Some((created_at, row_key)) = index::time_and_rest(index_key) else { return false };
            if (created_at >= before && surplus == 0) || keys.len() >= left {
                return false;
            }
            surplus = surplus.saturating_sub(1);
            keys.push(row_key.to_vec());
            true
        })?;
        Ok(keys)
    }

    /// Names of records in an index by age: those older than `age_ms`, and the `surplus` oldest.
    fn records_to_forget(
        &self,
        rows: &dyn StateRead,
        by_age: u8,
        age_ms: u64,
        surplus: u64,
        left: usize,
    ) -> Result<Vec<Vec<u8>>, ReadError> {
        let before = self.wall_us().saturating_sub(us(age_ms));
        let mut names = Vec::new();
        rows.scan(Cf::Index, &[by_age], &[by_age], &mut |index_key, _| {
            let Some((recorded_at, name)) = index::time_and_rest(index_key) else { return false };
            let goes = names.len() < left && (recorded_at < before || (names.len() as u64) < surplus);
            if goes {
                names.push(name.to_vec());
            }
            goes
        })?;
        Ok(names)
    }

    /// The revision below which events go, and how many rows that is (at most `left`).
    fn events_to_forget(&self, rows: &dyn StateRead, limits: &Limits, left: usize) -> Result<(u64, usize), ReadError> {
        let before = self.wall_us().saturating_sub(us(limits.events_ms));
        let surplus_below = self.revision().saturating_sub(limits.events_max);
        let (mut below, mut count) = (0, 0);
        let start = key::event(self.meta.events_first_revision);
        rows.scan(Cf::Event, &[], &start, &mut |event_key, value| {
            let Ok(revision) = <[u8; 8]>::try_from(event_key).map(u64::from_be_bytes) else { return false };
            let old = codec::row::decode::<EventRow>(value).is_ok_and(|row| row.wall_us < before);
            if count >= left || !(old || revision < surplus_below) {
                return false;
            }
            count += 1;
            below = revision + 1;
            true
        })?;
        Ok((below, count))
    }

    fn ended_tasks(&self) -> u64 {
        let by_status = codec::row::Status::ALL.iter().zip(&self.meta.tasks_by_status);
        by_status.filter(|(status, _)| status.ended()).map(|(_, count)| count).sum()
    }

    /// Its row, unless [`ApplyContext::forget_task`] would pass over it.
    fn forgettable(&self, rows: &dyn StateRead, id: TaskId) -> Result<Option<TaskRow>, ReadError> {
        if self.is_needed(id) {
            return Ok(None);
        }
        let Some(value) = rows.get(Cf::Task, &id.0)? else { return Ok(Some(TaskRow::default())) };
        let row = task_row(id, &value)?;
        Ok((!self.is_part_of_result(&|cf, key| rows.get(cf, key), id, &row)?).then_some(row))
    }

    /// A live parent's result is composed of its children's, and theirs of their children's. That of an awaited child is in the
    /// parent's step, unless it is composed itself: then it stays as long as the step does.
    fn is_part_of_result(&self, get: &GetRow<'_>, id: TaskId, row: &TaskRow) -> Result<bool, ReadError> {
        let (mut id, mut row) = (id, Cow::Borrowed(row));
        for _ in 0..=CALL_DEPTH_MAX + NESTING_MAX {
            let Some(parent) = parent_of(&row) else { break };
            if let Some(step) = &row.call
                && (row.join.is_none() || child_of_step(get, parent, step)? != Some(id))
            {
                break;
            }
            let is_live = self.tasks.contains_key(&parent);
            if is_live || self.meta().machine_version < STEPS_VERSION {
                return Ok(is_live);
            }
            let Some(value) = get(Cf::Task, &parent.0)? else { break };
            (id, row) = (parent, Cow::Owned(task_row(parent, &value)?));
        }
        Ok(false)
    }

    /// A live task depends on it: its result is still an input.
    pub(super) fn is_needed(&self, id: TaskId) -> bool {
        self.dependents.range(pairs_of(id)).next().is_some()
    }
}

fn task_row(id: TaskId, value: &[u8]) -> Result<TaskRow, ReadError> {
    decode_row(value).map_err(|e| ReadError::Damaged(format!("the row of task {id} cannot be decoded: {e}")))
}

fn us(ms: u64) -> u64 {
    ms.saturating_mul(1_000)
}

fn is_gone(status: AgentStatus) -> bool {
    matches!(status, AgentStatus::Lost | AgentStatus::Left)
}

impl ApplyContext<'_> {
    /// Items that may not be forgotten (live, needed, unknown) are passed over.
    pub(crate) fn retain(&mut self, command: &Retention) -> Step<Outcome> {
        // Most clusters have none: then no task need be asked for its own.
        let any_conflict = !self.state.view.scan(Cf::Index, &[index::BY_CONFLICT], &[], 1)?.is_empty();
        let ids = command.task_ids.iter().take(RETENTION_ITEMS_MAX).filter_map(|id| TaskId::from_slice(id).ok());
        let in_order: BTreeSet<TaskId> = ids.clone().collect();
        self.read_ended(&in_order.into_iter().collect::<Vec<_>>())?;
        for id in ids {
            self.forget_task(id, any_conflict)?;
        }
        self.forget_values()?;
        for row_key in command.idempotency_keys.iter().take(RETENTION_ITEMS_MAX) {
            self.forget_key(row_key)?;
        }
        for id in command.agent_ids.iter().take(RETENTION_ITEMS_MAX) {
            self.forget_agent(id);
        }
        for name in command.conflicts.iter().take(RETENTION_ITEMS_MAX) {
            self.state.forget_conflict(name)?;
        }
        for name in command.audits.iter().take(RETENTION_ITEMS_MAX) {
            self.state.forget_audit(name)?;
        }
        self.forget_events(command)?;
        Ok(Outcome::accepted(self.state.revision))
    }

    fn forget_task(&mut self, id: TaskId, any_conflict: bool) -> Step {
        if self.machine.tasks.contains_key(&id) || self.machine.is_needed(id) {
            return Ok(());
        }
        self.find_task(id)?;
        let Some(edit) = self.tasks.get(&id) else { return Ok(()) };
        if edit.forgotten || self.machine.is_part_of_result(&|cf, key| self.state.view.get(cf, key), id, &edit.row)? {
            return Ok(());
        }
        let tenant = edit.row.tenant.clone();
        if any_conflict {
            self.state.forget_conflicts_of(id, &tenant)?;
        }
        self.emit_event(id, EventKind::TaskForgotten)?;
        if let Some(edit) = self.find_task(id)? {
            edit.forgotten = true;
        }
        Ok(())
    }

    /// Those of the forgotten tasks.
    fn forget_values(&mut self) -> Step {
        let forgotten = self.tasks.iter().filter(|(_, edit)| edit.forgotten);
        let ids: Vec<TaskId> = forgotten.map(|(id, _)| *id).collect();
        let mut values = Vec::with_capacity(2 * ids.len());
        self.state
            .view
            .scan_each(Cf::Value, &ids, &mut |key, value| values.push((key.to_vec(), row_hash(Cf::Value, key, value))))?;
        for (key, hash) in values {
            self.state.write(Cf::Value, key, None, Some(hash));
        }
        Ok(())
    }

    fn forget_key(&mut self, row_key: &[u8]) -> Step {
        let Some(row) = self.state.view.decode::<codec::row::IdempotencyRow>(Cf::Idempotency, row_key)? else { return Ok(()) };
        if !self.forgotten_keys.insert(row_key.to_vec()) {
            return Ok(());
        }
        self.state.write(Cf::Index, index::by_key_age(row.created_cluster_us, row_key), None, None);
        self.state.replace(Cf::Idempotency, row_key.to_vec(), None)?;
        self.state.counters.idempotency_rows -= 1;
        Ok(())
    }

    fn forget_agent(&mut self, id: &str) {
        let Some((id, agent)) = self.machine.agents.get_key_value(id) else { return };
        if is_gone(agent.status()) && self.forgotten_agents.insert(id.clone()) {
            self.state.write(Cf::Agent, id.as_bytes().to_vec(), None, Some(agent.hash));
            self.state.signals.push(crate::Signal::AgentChanged { agent: id.clone() });
        }
    }

    fn forget_events(&mut self, command: &Retention) -> Step {
        let first = self.machine.meta().events_first_revision;
        let below = command.events_below_revision.min(self.state.revision);
        let most = (command.events_max as usize).min(RETENTION_ITEMS_MAX);
        if below <= first || most == 0 {
            return Ok(());
        }
        let rows = self.state.view.scan(Cf::Event, &[], &key::event(first), most)?;
        let mut reached = below;
        let full = rows.len() == most;
        let mut replaced = 0;
        for (event_key, value) in rows {
            let revision = <[u8; 8]>::try_from(event_key.as_slice()).map_or(below, u64::from_be_bytes);
            if revision >= below {
                break;
            }
            if replaced >= RETENTION_ITEMS_MAX {
                reached = revision;
                break;
            }
            replaced += self.state.forget_key_history(&value)?;
            if full {
                reached = revision + 1;
            }
            let old = Some(row_hash(Cf::Event, &event_key, &value));
            self.state.write(Cf::Event, event_key, None, old);
        }
        self.state.counters.events_first_revision = Some(reached);
        Ok(())
    }
}
