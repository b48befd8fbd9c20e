//! The task rows that one command has loaded, and may have changed or deleted.

use std::sync::Arc;

use codec::TaskId;
use codec::row::{Cf, ReadError, Status, TaskRow, row_hash};

use crate::core::apply_context::ApplyResult;
use crate::core::forgotten::ForgottenTask;
use crate::core::invariant;
use crate::core::sorted::SortedMap;
use crate::core::state_context::Counters;
use crate::tasks::task::{LiveTask, agent_of, decode_task, status_of, stored_bytes};

/// The state of a task when the current command started.
pub(crate) struct Before {
    pub(crate) status: Status,
    pub(super) epoch: u32,
    pub(crate) revision: u64,
    agent: Option<Arc<str>>,
    pub(crate) completed_wall_us: u64,
    /// The number of bytes that the task contributed to the size limit on retained tasks. See [`stored_bytes`].
    stored_bytes: i64,
    pub(crate) payload_bytes: u64,
    pub(crate) step_bytes: u64,
    pub(crate) kept_bytes: u64,
    pub(crate) hash: u128,
}

impl Before {
    /// `holder` is the shared id of the agent that holds the task, if the caller has it.
    fn of(row: &TaskRow, hash: u128, holder: Option<&Arc<str>>) -> Self {
        Self {
            status: status_of(row),
            epoch: row.epoch,
            revision: row.revision,
            agent: holder.cloned().or_else(|| Some(agent_of(row)).filter(|agent| !agent.is_empty()).map(Arc::from)),
            completed_wall_us: row.completed_wall_us,
            stored_bytes: stored_bytes(row),
            payload_bytes: row.payload_bytes,
            step_bytes: crate::tasks::task::step_bytes(row),
            kept_bytes: crate::tasks::task::kept_bytes(row),
            hash,
        }
    }

    /// Returns the agent that was running or had prefetched the task, or an empty string for none. See [`agent_of`].
    pub(crate) fn agent(&self) -> &str {
        self.agent.as_deref().unwrap_or_default()
    }
}

/// A task row that the current command has loaded and may modify.
#[derive(Default)]
pub(crate) struct TaskEdit {
    /// `None` if the command has created the task.
    pub(crate) before: Option<Before>,
    pub(crate) row: TaskRow,
}

impl TaskEdit {
    fn decode(id: TaskId, value: &[u8]) -> Result<Box<Self>, ReadError> {
        let mut edit = Box::<Self>::default();
        decode_task(&mut edit.row, id, value, &[])?;
        Ok(edit)
    }

    /// Starts to edit a live task. `cached` is its decoded row, if the machine still had it.
    pub(super) fn of_live(id: TaskId, task: &LiveTask, cached: Option<Box<Self>>) -> Result<Box<Self>, ReadError> {
        let mut edit = cached.map_or_else(|| Self::decode(id, task.value()), Ok)?;
        edit.before = Some(Before::of(&edit.row, task.hash(), task.agent()));
        Ok(edit)
    }

    /// Starts to edit an ended task from its stored row.
    pub(crate) fn of_ended(id: TaskId, value: &[u8]) -> Result<Box<Self>, ReadError> {
        let mut edit = Self::decode(id, value)?;
        edit.before = Some(Before::of(&edit.row, row_hash(Cf::Task, &id.0, value), None));
        Ok(edit)
    }

    pub(crate) fn was_blocked(&self) -> bool {
        self.before.as_ref().is_some_and(|before| before.status == Status::Blocked)
    }

    /// Returns whether the current command has created the task.
    pub(crate) fn is_new(&self) -> bool {
        self.before.is_none()
    }

    /// Returns whether the task had already ended before the current command.
    pub(crate) fn was_ended(&self) -> bool {
        self.before.as_ref().is_some_and(|before| before.status.ended())
    }

    /// Returns whether the task existed and had not ended before the current command.
    pub(crate) fn was_live(&self) -> bool {
        !self.is_new() && !self.was_ended()
    }

    /// Returns whether the task has ended, including changes made by the current command.
    pub(crate) fn is_ended(&self) -> bool {
        status_of(&self.row).ended()
    }

    /// Returns whether the command with this revision has changed the task, instead of only reading it.
    pub(crate) fn is_changed(&self, revision: u64) -> bool {
        self.row.revision == revision
    }

    fn count(&self, counters: &mut Counters) {
        match &self.before {
            Some(before) => {
                counters.by_status[before.status as usize] -= 1;
                counters.ended_bytes -= if before.status.ended() { before.stored_bytes } else { 0 };
            }
            None => counters.submitted += 1,
        }
        counters.by_status[status_of(&self.row) as usize] += 1;
        counters.ended_bytes += if self.is_ended() { stored_bytes(&self.row) } else { 0 };
    }
}

/// The tasks that the current command has loaded, created or deleted.
#[derive(Default)]
pub(crate) struct TaskEdits {
    edits: SortedMap<TaskId, Box<TaskEdit>>,
    /// The deleted tasks. They must stay sorted by id, because they are found by a binary search.
    pub(crate) forgotten: Vec<ForgottenTask>,
}

impl TaskEdits {
    #[inline]
    pub(crate) fn get(&self, id: &TaskId) -> Option<&TaskEdit> {
        self.edits.get(id).map(|edit| &**edit)
    }

    #[inline]
    pub(crate) fn get_mut(&mut self, id: &TaskId) -> Option<&mut TaskEdit> {
        self.edits.get_mut(id).map(|edit| &mut **edit)
    }

    /// Returns a task if it is the one that the command has used last.
    #[inline]
    pub(super) fn recent_mut(&mut self, id: TaskId) -> Option<&mut TaskEdit> {
        self.edits.recent_mut(&id).map(|edit| &mut **edit)
    }

    /// Iterates over the tasks that the command has loaded or created.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&TaskId, &TaskEdit)> {
        self.edits.iter().map(|(id, edit)| (id, &**edit))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.edits.is_empty() && self.forgotten.is_empty()
    }

    /// Adds a task that has been read, unless the command already has it.
    pub(crate) fn add_loaded(&mut self, id: TaskId, edit: Box<TaskEdit>) {
        if self.edits.get(&id).is_none() {
            self.edits.insert(id, edit);
        }
    }

    /// Adds a new task and returns its row.
    #[inline]
    pub(crate) fn create(&mut self, id: TaskId, row: TaskRow) -> &mut TaskRow {
        &mut self.edits.insert(id, Box::new(TaskEdit { before: None, row })).row
    }

    /// Undoes [`TaskEdits::create`].
    pub(crate) fn discard(&mut self, id: TaskId) {
        self.edits.remove(&id);
    }

    /// Deletes ended tasks. The command must not change any of them.
    pub(crate) fn forget(&mut self, mut tasks: Vec<ForgottenTask>) {
        tasks.append(&mut self.forgotten);
        tasks.sort_unstable_by_key(|task| task.id);
        self.forgotten = tasks;
    }

    /// Returns the tasks that the command deletes.
    pub(crate) fn forgotten(&self) -> &[ForgottenTask] {
        &self.forgotten
    }

    pub(crate) fn find_forgotten(&self, id: TaskId) -> Option<&ForgottenTask> {
        self.forgotten.binary_search_by_key(&id, |task| task.id).ok().map(|at| &self.forgotten[at])
    }

    /// Checks the invariants of the changed tasks, and adds their changes to `counters`.
    pub(crate) fn check(&self, revision: u64, counters: &mut Counters) -> ApplyResult {
        for (id, edit) in self.iter().filter(|(_, edit)| edit.is_changed(revision)) {
            invariant::check_task(*id, edit)?;
            edit.count(counters);
        }
        for task in &self.forgotten {
            invariant::check_forgotten(task)?;
            task.count(counters);
        }
        Ok(())
    }

    /// Removes all loaded and created tasks, and keeps the allocated memory.
    pub(crate) fn drain(&mut self, each: impl FnMut(TaskId, Box<TaskEdit>)) {
        self.edits.drain(each);
    }
}
