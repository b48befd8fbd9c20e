//! Retention deletes data that exceeds its age or count limit. It works only through log commands, so every replica deletes the
//! same rows at the same index.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use codec::command::{Amount, Retention};
use codec::document::Retention as Limits;
use codec::row::{AgentStatus, Cf, EventKind, IdempotencyRow, ReadError, StateRead, TaskRow, index, key, row_hash};
use codec::{Message, Outcome, TaskId};

use crate::blobs::ended_tasks::ReleasedBlobs;
use crate::core::apply_context::{ApplyContext, ApplyResult};
use crate::core::effort::row_effort;
use crate::core::event::named_agent;
use crate::core::forgotten::ForgottenTask;
use crate::core::limits::{CALL_DEPTH_MAX, EFFORT_PORTION, NESTING_MAX, RETENTION_ITEMS_MAX, STEP_BYTES_MAX, STEPS_MAX};
use crate::core::machine::Machine;
use crate::core::state_context::StateContext;
use crate::core::task_edits::TaskEdit;
use crate::core::version::CONSTRAINTS_VERSION;
use crate::core::version::STEPS_VERSION;
use crate::steps::cost::add_amounts;
use crate::steps::rows::{GetRow, child_of_step};
use crate::tasks::dag::pairs_of;
use crate::tasks::retention_cursor::{Exempt, RetentionCursor};
use crate::tasks::task::{decode_task, parent_of, stored_bytes, task_row};

/// Maximum number of ended tasks that one scan examines.
const SCAN_TASKS_MAX: usize = 4 * RETENTION_ITEMS_MAX;

/// The tags of the fields of a [`TaskRow`] that deleting a task does not need: its requirements, retry policy, body hash, score,
/// timeline, finishing agent, payload and result. Decoding them would take most of the time.
const UNNEEDED_FIELDS: [u32; 8] = [15, 21, 31, 52, 53, 57, 60, 61];

/// The space to reserve for the encoded row of a task. A larger row makes the buffer grow.
pub(super) const USUAL_ROW_BYTES: usize = 512;

/// The fields of a [`TaskRow`] that show whether a task can be deleted without looking at other rows, and how much that frees.
#[derive(Message)]
struct Outline {
    #[prost(bytes = "vec", tag = "3")]
    parent_id: Vec<u8>,
    #[prost(message, optional, tag = "28")]
    join: Option<()>,
    #[prost(uint64, tag = "50")]
    payload_bytes: u64,
    #[prost(uint64, tag = "51")]
    result_bytes: u64,
    #[prost(message, optional, tag = "140")]
    dialogue: Option<()>,
    #[prost(message, optional, tag = "160")]
    steps: Option<()>,
    #[prost(bool, tag = "173")]
    has_blobs: bool,
}

/// An ended task without a parent, children, questions, steps or blobs.
struct PlainTask {
    id: TaskId,
    row_bytes: usize,
    stored_bytes: u64,
}

/// The tasks that one command deletes, and the excess over the limits that remains afterwards.
#[derive(Default)]
pub(super) struct Selection {
    ids: Vec<Vec<u8>>,
    /// The ids of the tasks that are not plain.
    linked: BTreeSet<TaskId>,
    blobs: ReleasedBlobs,
    items_max: usize,
    surplus: u64,
    surplus_bytes: u64,
    exempt: Exempt,
    steps: u32,
    step_bytes: u64,
    pub(super) effort: usize,
}

impl Selection {
    fn add(&mut self, id: TaskId, row_bytes: usize, stored_bytes: u64) {
        self.effort += 2 * row_effort(row_bytes);
        self.surplus_bytes = self.surplus_bytes.saturating_sub(stored_bytes);
        self.surplus = self.surplus.saturating_sub(1);
        self.ids.push(id.to_vec());
    }

    /// Leaves a needed task out of the limits. Otherwise one long run would make all newer tasks expire at once.
    pub(super) fn exempt(&mut self, id: TaskId, stored_bytes: u64) {
        self.surplus = self.surplus.saturating_sub(1);
        self.surplus_bytes = self.surplus_bytes.saturating_sub(stored_bytes);
        self.exempt = Exempt { tasks: self.exempt.tasks + 1, bytes: self.exempt.bytes + stored_bytes, last: Some(id) };
    }

    /// Returns whether this task, which is not plain, has been selected.
    pub(super) fn has(&self, id: TaskId) -> bool {
        self.linked.contains(&id)
    }

    /// Keeps one command short. It takes no more tasks once it deletes as many steps as a single task may have.
    pub(super) fn is_full(&self) -> bool {
        self.ids.len() >= self.items_max
            || self.steps >= STEPS_MAX
            || self.step_bytes >= STEP_BYTES_MAX
            || self.effort >= EFFORT_PORTION
    }
}

/// The encoded rows of some tasks, copied into one buffer.
struct StoredTasks {
    bytes: Vec<u8>,
    /// The position of each row in `bytes`, in id order. It is `None` once the row has been taken.
    rows: Vec<(TaskId, Option<Range<usize>>)>,
}

impl StoredTasks {
    /// Reads the tasks in one scan, which is cheaper than separate reads.
    fn read(state: &StateContext<'_>, mut ids: Vec<TaskId>) -> Result<Self, ReadError> {
        ids.sort_unstable();
        ids.dedup();
        let (mut bytes, mut rows) = (Vec::with_capacity(ids.len() * USUAL_ROW_BYTES), Vec::with_capacity(ids.len()));
        state.view.scan_each(Cf::Task, &ids, &mut |key, value| {
            let Ok(id) = TaskId::from_slice(key) else { return };
            rows.push((id, Some(bytes.len()..bytes.len() + value.len())));
            bytes.extend_from_slice(value);
        })?;
        rows.sort_unstable_by_key(|(id, _)| *id);
        Ok(Self { bytes, rows })
    }

    /// Returns a task's row, unless it does not exist or has been returned before.
    fn take(&mut self, id: TaskId) -> Option<&[u8]> {
        let at = self.rows.binary_search_by_key(&id, |(id, _)| *id).ok()?;
        Some(&self.bytes[self.rows[at].1.take()?])
    }
}

/// The costs of the tasks that one command deletes, which stay with their parents.
#[derive(Default)]
struct DeletedCosts {
    /// The `submit_revision` of a deleted child, and the cost of all deleted descendants.
    by_parent: BTreeMap<TaskId, (u64, Vec<Amount>)>,
}

impl DeletedCosts {
    /// Call this for a task's children before the task.
    fn pass_on(&mut self, id: TaskId, row: &TaskRow) {
        let (_, mut amounts) = self.by_parent.remove(&id).unwrap_or_default();
        amounts.extend(row.unpassed_cost().into_iter().chain(row.deleted_cost().cloned()));
        if let Some(parent) = parent_of(row).filter(|_| !amounts.is_empty()) {
            let (_, sums) = self.by_parent.entry(parent).or_insert((row.submit_revision, Vec::new()));
            add_amounts(sums, &amounts);
        }
    }
}

/// The time field of an [`codec::row::EventRow`].
#[derive(Message)]
struct EventTime {
    #[prost(uint64, tag = "2")]
    wall_us: u64,
}

impl Machine {
    /// Returns the limits of the settings, with this cluster's default for the size of ended tasks.
    pub fn retention_limits(&self) -> Limits {
        let tasks_bytes_max = self.documents.size_bound().unwrap_or(self.meta.default_tasks_bytes_max());
        Limits { tasks_bytes_max, ..self.documents.settings().retention }
    }

    /// Returns the wall time before which data has exceeded this age.
    fn expired_before_us(&self, cursor: &RetentionCursor, age_ms: u64) -> u64 {
        self.documents.restore().time_before(cursor.wall_us, us(age_ms))
    }

    /// Returns the `Retention` command that the leader should propose, with at most `limit` items and the oldest first, or `None`
    /// if this scan found nothing. Pass the same cursor to each call, and apply each result before the next call.
    ///
    /// # Errors
    /// Fails if a row cannot be read.
    pub fn retention(
        &self,
        rows: &dyn StateRead,
        limits: &Limits,
        limit: usize,
        cursor: &mut RetentionCursor,
    ) -> Result<Option<Retention>, ReadError> {
        if self.is_held() {
            return Ok(None);
        }
        cursor.begin_scan(self.cluster_us(), self.wall_us());
        let limit = limit.min(RETENTION_ITEMS_MAX);
        let mut left = limit;
        let task_ids = self.tasks_to_forget(rows, limits, left, cursor)?;
        left -= task_ids.len();
        let idempotency_keys = self.keys_to_forget(rows, limits, left, cursor)?;
        left -= idempotency_keys.len();
        cursor.end_scan();
        let (events_below_revision, events) = self.events_to_forget(rows, limits, left, cursor)?;
        left -= events;
        let before = |age_ms| self.expired_before_us(cursor, age_ms);
        let gone = self.agents.iter().filter(|(_, a)| is_gone(a.status()) && a.row.changed_wall_us < before(limits.agents_ms));
        let agent_ids: Vec<String> = gone.take(left).map(|(id, _)| id.to_string()).collect();
        left -= agent_ids.len();
        // Conflicts without a task are kept for as long as ended tasks.
        let conflicts = Self::records_to_forget(rows, index::BY_CONFLICT_AGE, before(limits.tasks_ms), 0, left)?;
        left -= conflicts.len();
        let conversations = Self::conversations_to_forget(rows, limits.sessions_ms.map_or(0, before), left)?;
        left -= conversations.len();
        let surplus = self.meta.audits.saturating_sub(limits.audits_max);
        let audits = Self::records_to_forget(rows, index::BY_AUDIT_AGE, before(limits.audits_ms), surplus, left)?;
        let events_max = u32::try_from(events).unwrap_or(u32::MAX);
        let found = Retention {
            task_ids,
            idempotency_keys,
            events_below_revision,
            events_max,
            agent_ids,
            conflicts,
            audits,
            conversations,
        };
        Ok((left < limit || !found.audits.is_empty()).then_some(found))
    }

    fn tasks_to_forget(
        &self,
        rows: &dyn StateRead,
        limits: &Limits,
        left: usize,
        cursor: &mut RetentionCursor,
    ) -> Result<Vec<Vec<u8>>, ReadError> {
        let ended_bytes = (self.meta.ended_bytes + self.entities.ended_bytes()).saturating_sub(cursor.exempt.bytes);
        let mut chosen = Selection {
            items_max: left,
            surplus: self.ended_tasks().saturating_sub(cursor.exempt.tasks).saturating_sub(limits.tasks_max),
            surplus_bytes: ended_bytes.saturating_sub(limits.tasks_bytes_max),
            exempt: cursor.exempt,
            ..Selection::default()
        };
        self.resume_tree(rows, &mut chosen, &mut cursor.tree)?;
        let before = self.expired_before_us(cursor, limits.tasks_ms);
        let (mut seen, mut is_cut_short) = (0, false);
        let mut read = Ok(());
        let start = cursor.by_end.clone();
        let plain = plain_tasks(rows, &start, |taken, ended_at| {
            taken < left && (ended_at < before || (taken as u64) < chosen.surplus || chosen.surplus_bytes > 0)
        })?;
        index::scan_keys(rows, &[index::BY_END], &start, &mut |index_key| {
            index_key.clone_into(&mut cursor.by_end);
            let Some((ended_at, id)) = index::time_and_rest(index_key) else { return false };
            if ended_at >= before && chosen.surplus == 0 && chosen.surplus_bytes == 0 {
                return false;
            }
            if chosen.is_full() || seen >= SCAN_TASKS_MAX {
                is_cut_short = true;
                return false;
            }
            seen += 1;
            let Ok(task) = TaskId::from_slice(id) else { return true };
            if chosen.exempt.last == Some(task) {
                return true;
            }
            match plain.binary_search_by_key(&task, |plain| plain.id).ok().filter(|_| !self.is_needed(task)) {
                Some(at) => chosen.add(task, plain[at].row_bytes, plain[at].stored_bytes),
                None => read = self.choose_tree(rows, (task, before), &mut chosen, &mut cursor.tree),
            }
            read.is_ok()
        })?;
        cursor.exempt = chosen.exempt;
        cursor.count(seen.saturating_sub(chosen.ids.len()), is_cut_short || cursor.tree.is_unfinished());
        read.map(|()| chosen.ids)
    }

    pub(super) fn choose(
        &self,
        rows: &dyn StateRead,
        id: TaskId,
        row: &TaskRow,
        chosen: &mut Selection,
    ) -> Result<(), ReadError> {
        let blob_bytes = chosen.blobs.add(self, rows, id, row)?;
        chosen.add(id, row.encoded_len(), stored_bytes(row) as u64 + blob_bytes);
        if let Some(steps) = &row.steps {
            chosen.steps += steps.count;
            chosen.step_bytes += steps.bytes;
        }
        chosen.linked.insert(id);
        Ok(())
    }

    fn keys_to_forget(
        &self,
        rows: &dyn StateRead,
        limits: &Limits,
        left: usize,
        cursor: &mut RetentionCursor,
    ) -> Result<Vec<Vec<u8>>, ReadError> {
        let mut surplus = self.meta.idempotency_rows.saturating_sub(limits.keys_max);
        let before = cursor.cluster_us.saturating_sub(us(limits.keys_ms));
        let ended_before = self.expired_before_us(cursor, limits.keys_ms);
        let (mut keys, mut kept, mut is_cut_short) = (Vec::new(), 0, false);
        let mut read = Ok(());
        let start = cursor.by_key_age.clone();
        rows.scan(Cf::Index, &[index::BY_KEY_AGE], &start, &mut |index_key, _| {
            index_key.clone_into(&mut cursor.by_key_age);
            let Some((created_at, row_key)) = index::time_and_rest(index_key) else { return false };
            if created_at >= before && surplus == 0 {
                return false;
            }
            if keys.len() >= left || kept >= SCAN_TASKS_MAX {
                is_cut_short = kept > 0;
                return false;
            }
            match self.end_of_tasks_of_key(rows, row_key) {
                Ok(Some(ended_at)) if ended_at < ended_before.max(1) || surplus > 0 => {
                    surplus = surplus.saturating_sub(1);
                    keys.push(row_key.to_vec());
                }
                Ok(_) => kept += 1,
                Err(error) => read = Err(error),
            }
            read.is_ok()
        })?;
        cursor.count(kept, is_cut_short);
        read.map(|()| keys)
    }

    /// Returns the wall time at which the last of the tasks that a key's request has created ended. That is 0 if none is stored,
    /// and `None` if one is unfinished.
    fn end_of_tasks_of_key(&self, rows: &dyn StateRead, row_key: &[u8]) -> Result<Option<u64>, ReadError> {
        let stored = rows.get(Cf::Idempotency, row_key)?.and_then(|value| codec::row::decode::<IdempotencyRow>(&value).ok());
        let outcome = stored.and_then(|row| row.outcome).unwrap_or_default();
        // The first task of a graph is the graph itself.
        let roots = std::iter::once(&outcome).chain(&outcome.results).filter_map(|outcome| outcome.task_ids.first());
        let mut ended_at = 0;
        for id in roots.filter_map(|id| TaskId::from_slice(id).ok()) {
            if self.tasks.contains_key(&id) {
                return Ok(None);
            }
            if let Some(value) = rows.get(Cf::Task, &id.0)? {
                ended_at = ended_at.max(task_row(id, &value)?.completed_wall_us);
            }
        }
        Ok(Some(ended_at))
    }

    /// Returns the names of the records in an age index that were made before `before_us` or are among the `surplus` oldest.
    fn records_to_forget(
        rows: &dyn StateRead,
        by_age: u8,
        before_us: u64,
        surplus: u64,
        left: usize,
    ) -> Result<Vec<Vec<u8>>, ReadError> {
        let mut names = Vec::new();
        rows.scan(Cf::Index, &[by_age], &[by_age], &mut |index_key, _| {
            let Some((recorded_at, name)) = index::time_and_rest(index_key) else { return false };
            let goes = names.len() < left && (recorded_at < before_us || (names.len() as u64) < surplus);
            if goes {
                names.push(name.to_vec());
            }
            goes
        })?;
        Ok(names)
    }

    /// Returns the revision below which events should be deleted, and the number of rows that this covers (at most `left`).
    fn events_to_forget(
        &self,
        rows: &dyn StateRead,
        limits: &Limits,
        left: usize,
        cursor: &mut RetentionCursor,
    ) -> Result<(u64, usize), ReadError> {
        let before = self.expired_before_us(cursor, limits.events_ms);
        let surplus_below = self.revision().saturating_sub(limits.events_max);
        // Limit the total size too, because the command that deletes the rows holds all of them in memory.
        let (mut below, mut count, mut bytes) = (0, 0, 0);
        let start = key::event(self.meta.events_first_revision);
        rows.scan(Cf::Event, &[], &start, &mut |event_key, value| {
            let Ok(revision) = <[u8; 8]>::try_from(event_key).map(u64::from_be_bytes) else { return false };
            let old = codec::row::decode::<EventTime>(value).is_ok_and(|row| row.wall_us < before);
            if !old && revision >= surplus_below {
                return false;
            }
            if count >= left || bytes >= EFFORT_PORTION / 4 {
                cursor.is_cut_short = true;
                return false;
            }
            count += 1;
            bytes += value.len();
            below = revision + 1;
            true
        })?;
        Ok((below, count))
    }

    fn ended_tasks(&self) -> u64 {
        let by_status = codec::row::Status::ALL.iter().zip(&self.meta.tasks_by_status);
        by_status.filter(|(status, _)| status.ended()).map(|(_, count)| count).sum()
    }

    /// Returns false if [`ApplyContext::forget_tasks`] would skip the task.
    pub(super) fn is_forgettable(&self, rows: &dyn StateRead, id: TaskId, row: &TaskRow) -> Result<bool, ReadError> {
        Ok(!self.is_needed(id) && !self.is_part_of_result(&|cf, key| rows.get(cf, key), id, row)?)
    }

    /// Returns whether an ended task must be kept because the result of a live or needed ancestor is assembled from it. This is not
    /// the case for a child that its parent awaited as a step, if the child's result is copied into that step. A graph, the
    /// child of a map and a child that keeps its result are needed for as long as the step exists.
    pub(super) fn is_part_of_result(&self, get: &GetRow<'_>, id: TaskId, row: &TaskRow) -> Result<bool, ReadError> {
        let (mut id, mut row) = (id, Cow::Borrowed(row));
        for _ in 0..=CALL_DEPTH_MAX + NESTING_MAX {
            let Some(parent) = parent_of(&row) else { break };
            let is_copied = row.join.is_none() && row.map.is_none() && !row.keeps_result;
            if let Some(step) = &row.call
                && (is_copied || child_of_step(get, parent, step)? != Some(row.id_in_step(id)))
            {
                break;
            }
            let is_live = self.tasks.contains_key(&parent)
                || (self.meta().machine_version >= CONSTRAINTS_VERSION && self.is_needed(parent));
            if is_live || self.meta().machine_version < STEPS_VERSION {
                return Ok(is_live);
            }
            let Some(value) = get(Cf::Task, &parent.0)? else { break };
            (id, row) = (parent, Cow::Owned(task_row(parent, &value)?));
        }
        Ok(false)
    }

    /// Returns whether a live task depends on this task and so still needs its result.
    pub(super) fn is_needed(&self, id: TaskId) -> bool {
        self.live_dependents(id).next().is_some()
    }

    pub(crate) fn live_dependents(&self, id: TaskId) -> impl Iterator<Item = TaskId> {
        self.dependents.range(pairs_of(id)).map(|(_, dependent)| *dependent)
    }
}

/// Returns the plain tasks among the next ended ones, in id order. It reads their rows in one pass, which is much cheaper than
/// looking each one up. `takes` is given the number of tasks so far and the next task's end time, and decides whether to go on.
fn plain_tasks(rows: &dyn StateRead, start: &[u8], takes: impl Fn(usize, u64) -> bool) -> Result<Vec<PlainTask>, ReadError> {
    let mut ids = Vec::new();
    index::scan_keys(rows, &[index::BY_END], start, &mut |index_key| {
        let is_taken = index::time_and_rest(index_key).is_some_and(|(ended_at, _)| takes(ids.len(), ended_at));
        ids.extend(index::plain_id_at_end(index_key).filter(|_| is_taken));
        is_taken
    })?;
    ids.sort_unstable();
    let mut plain = Vec::with_capacity(ids.len());
    rows.scan_each(Cf::Task, &ids, &mut |key, value| {
        if let (Ok(id), Ok(row)) = (TaskId::from_slice(key), codec::row::decode::<Outline>(value))
            && row.parent_id.is_empty()
            && row.join.is_none()
            && row.dialogue.is_none()
            && row.steps.is_none()
            && !row.has_blobs
        {
            plain.push(PlainTask { id, row_bytes: value.len(), stored_bytes: row.payload_bytes + row.result_bytes });
        }
    })?;
    Ok(plain)
}

fn us(ms: u64) -> u64 {
    ms.saturating_mul(1_000)
}

fn is_gone(status: AgentStatus) -> bool {
    matches!(status, AgentStatus::Lost | AgentStatus::Left)
}

impl ApplyContext<'_> {
    /// Deletes the items in a `Retention` command, skipping any that are live, still needed or unknown.
    pub(crate) fn retain(&mut self, command: &Retention) -> ApplyResult<Outcome> {
        let ids = command.task_ids.iter().take(RETENTION_ITEMS_MAX).filter_map(|id| TaskId::from_slice(id).ok());
        let mut ended: Vec<TaskId> = ids.filter(|id| !self.machine.tasks.contains_key(id)).collect();
        ended.extend(self.forget_conversations(&command.conversations)?);
        self.forget_tasks(ended)?;
        self.forget_values()?;
        let mut forgotten_keys = BTreeSet::new();
        for row_key in command.idempotency_keys.iter().take(RETENTION_ITEMS_MAX).filter(|key| forgotten_keys.insert(*key)) {
            self.state.forget_key(row_key)?;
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
        self.state.forget_events(command)?;
        Ok(Outcome::accepted(self.state.revision))
    }

    /// Deletes those of the ended tasks that exist and are no longer needed. Their events are emitted in the order of `ids`.
    pub(crate) fn forget_tasks(&mut self, ids: Vec<TaskId>) -> ApplyResult {
        let (machine, state) = (self.machine, &mut self.state);
        // Most clusters have no conflict records, so one check here avoids a lookup for each task.
        let any_conflict = !state.view.scan(Cf::Index, &[index::BY_CONFLICT], &[], 1)?.is_empty();
        let mut stored = StoredTasks::read(state, ids.clone())?;
        let mut forgotten = Vec::with_capacity(ids.len());
        let mut costs = DeletedCosts::default();
        let mut map_parents = std::collections::BTreeSet::new();
        for id in ids {
            let Some(value) = stored.take(id) else { continue };
            let mut row = TaskRow::default();
            decode_task(&mut row, id, value, &UNNEEDED_FIELDS)?;
            if machine.is_needed(id) || machine.is_part_of_result(&|cf, key| state.view.get(cf, key), id, &row)? {
                // A task that is kept counts as touched, which affects when the search for deadlocks is scheduled.
                self.tasks.add_loaded(id, TaskEdit::of_ended(id, value)?);
                continue;
            }
            if any_conflict {
                state.forget_conflicts_of(id, &row.tenant)?;
            }
            if state.keeps_deleted_cost() {
                costs.pass_on(id, &row);
            }
            state.forget_lost_claims(id);
            state.remove_reuse_entry(id, &row)?;
            if let (Some(parent), Some(step), Some(_)) = (parent_of(&row), &row.call, &row.map)
                && !map_parents.contains(&parent)
                && child_of_step(&|cf, key| state.view.get(cf, key), parent, step)? == Some(row.id_in_step(id))
            {
                map_parents.insert(parent);
            }
            state.events.push_task(EventKind::TaskForgotten, id, named_agent(&row), &row);
            forgotten.push(ForgottenTask::new(id, &row, value, state.kinds.of(&row)));
        }
        if !costs.by_parent.is_empty() {
            forgotten.iter().for_each(|task| drop(costs.by_parent.remove(&task.id)));
        }
        if !map_parents.is_empty() {
            forgotten.iter().for_each(|task| _ = map_parents.remove(&task.id));
        }
        self.tasks.forget(forgotten);
        for parent in map_parents {
            self.steps_of(parent)?.has_lost_children = true;
        }
        self.keep_deleted_costs(costs)
    }

    fn keep_deleted_costs(&mut self, costs: DeletedCosts) -> ApplyResult {
        let revision = self.state.revision;
        for (id, (child_revision, amounts)) in costs.by_parent {
            // A newer task can have the id of a deleted parent.
            if let Some(parent) =
                self.find_task(id)?.map(|edit| &mut edit.row).filter(|row| row.submit_revision <= child_revision)
            {
                add_amounts(&mut parent.spending.get_or_insert_default().deleted_cost, &amounts);
                parent.revision = revision;
            }
        }
        Ok(())
    }

    /// Deletes the value rows of all tasks that this command deletes.
    pub(crate) fn forget_values(&mut self) -> ApplyResult {
        let ids: Vec<TaskId> = self.tasks.forgotten().iter().map(|task| task.id).collect();
        let mut values = Vec::new();
        self.state
            .view
            .scan_each(Cf::Value, &ids, &mut |key, value| values.push((key.to_vec(), row_hash(Cf::Value, key, value))))?;
        for (key, hash) in values {
            self.state.write(Cf::Value, key, None, Some(hash));
        }
        Ok(())
    }

    fn forget_agent(&mut self, id: &str) {
        let Some((id, agent)) = self.machine.agents.get_key_value(id) else { return };
        if is_gone(agent.status()) && self.agents.forget(id) {
            self.state.write(Cf::Agent, id.as_bytes().to_vec(), None, Some(agent.hash));
            self.state.signals.push(crate::Signal::AgentChanged { agent: id.clone() });
        }
    }
}

impl StateContext<'_> {
    fn forget_key(&mut self, row_key: &[u8]) -> ApplyResult {
        let Some(row) = self.view.decode::<IdempotencyRow>(Cf::Idempotency, row_key)? else { return Ok(()) };
        self.write(Cf::Index, index::by_key_age(row.created_cluster_us, row_key), None, None);
        self.replace(Cf::Idempotency, row_key.to_vec(), None)?;
        self.counters.idempotency_rows -= 1;
        Ok(())
    }

    fn forget_events(&mut self, command: &Retention) -> ApplyResult {
        let first = self.machine.meta().events_first_revision;
        let below = command.events_below_revision.min(self.revision);
        let most = (command.events_max as usize).min(RETENTION_ITEMS_MAX);
        if below <= first || most == 0 {
            return Ok(());
        }
        let rows = self.view.scan(Cf::Event, &[], &key::event(first), most)?;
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
            replaced += self.forget_key_history(&value)?;
            if full {
                reached = revision + 1;
            }
            let old = Some(row_hash(Cf::Event, &event_key, &value));
            self.write(Cf::Event, event_key, None, old);
        }
        self.counters.events_first_revision = Some(reached);
        Ok(())
    }
}
