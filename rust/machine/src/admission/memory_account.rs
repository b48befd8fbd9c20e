//! Keeps the account of the parents that have added children beyond the nodes' reserve of memory, and of those that wait to do so
//! (invariants.md: backlog-fits-memory).
//!
//! The nodes decide, because only they can measure their memory. Storing their decisions gives all of them one account, which
//! outlasts a restart and a change of leader.

use codec::command::{AccountMemory, MemoryDecision};
use codec::row::{Cf, LockRow, MemoryAdmission, MemoryEntries, MemoryWait, Status, TaskRow, index};
use codec::{Outcome, TaskId};

use crate::admission::hold_index::Tenures;
use crate::admission::holds::keeps_claims;
use crate::admission::start_limits::concurrency_of;
use crate::core::apply_context::{ApplyContext, ApplyResult};
use crate::core::limits::DURATION_MS_MAX;
use crate::state::lock::party_of_task;
use crate::steps::cost::check_amounts;
use crate::tasks::task::{parent_of, status_of};

fn entries_of(row: &TaskRow) -> MemoryEntries {
    row.memory.as_deref().copied().unwrap_or_default()
}

fn index_keys(id: TaskId, entries: MemoryEntries) -> [Option<Vec<u8>>; 2] {
    [
        entries.admission.map(|admission| index::by_revision(index::BY_MEMORY_ADMISSION, admission.revision, id)),
        entries.wait.map(|wait| index::by_revision(index::BY_MEMORY_WAIT, wait.revision, id)),
    ]
}

impl ApplyContext<'_> {
    pub(crate) fn account_memory(&mut self, command: &AccountMemory) -> ApplyResult<Outcome> {
        check_amounts(&command.cost, "/cost")?;
        let (id, row) = self.named_task(&command.task_id)?;
        let is_running = matches!(status_of(row), Status::Assigned | Status::Running) && row.epoch == command.epoch;
        let is_suspended = matches!(status_of(row), Status::Delayed | Status::Waiting | Status::InputRequired);
        let awaits_memory = entries_of(row).wait.is_some_and(|wait| wait.epoch == command.epoch);
        // The suspension can overtake the record of its cause if the agent has used another node.
        let has_just_suspended = is_suspended && row.steps.as_ref().is_some_and(|steps| steps.awaited_epoch == command.epoch);
        match command.decision() {
            MemoryDecision::Admit if is_running => self.admit_children(id, command.children_bytes)?,
            MemoryDecision::Refuse if (is_running || has_just_suspended) && !awaits_memory => {
                self.begin_memory_wait(id, command)?
            }
            MemoryDecision::Suspend if is_running => self.suspend_for_memory(id, command)?,
            MemoryDecision::Wake if is_suspended && awaits_memory => self.make_ready(id, "memory")?,
            _ => {}
        }
        self.cascade()?;
        self.answer(id)
    }

    fn admit_children(&mut self, id: TaskId, children_bytes: u64) -> ApplyResult {
        let row = self.task(id)?;
        let parent = if row.plans { parent_of(row) } else { Some(id) };
        let Some(parent) = parent.filter(|parent| self.machine.tasks.contains_key(parent)) else { return Ok(()) };
        let (revision, last_cluster_us) = (self.state.revision, self.state.cluster_us);
        let is_holder = self.is_in_line_of_holder(parent);
        self.change_memory_entries(parent, |entries| {
            entries.is_holder = is_holder;
            let earlier = entries.admission.unwrap_or(MemoryAdmission { revision, ..MemoryAdmission::default() });
            let children_bytes = earlier.children_bytes.saturating_add(children_bytes);
            entries.admission = Some(MemoryAdmission { children_bytes, last_cluster_us, ..earlier });
        })
    }

    fn begin_memory_wait(&mut self, id: TaskId, command: &AccountMemory) -> ApplyResult {
        let is_holder = self.is_in_line_of_holder(id);
        let wait = MemoryWait {
            revision: self.state.revision,
            epoch: command.epoch,
            children_bytes: command.children_bytes,
            since_cluster_us: self.state.cluster_us,
        };
        self.change_memory_entries(id, |entries| (entries.wait, entries.is_holder) = (Some(wait), is_holder))
    }

    fn is_in_line_of_holder(&self, id: TaskId) -> bool {
        let has_claims = |row: &TaskRow| row.has_claims() && (row.admitted || keeps_claims(row));
        let holds = |task: TaskId| {
            let has_lock = self.state.has_party::<LockRow>(&party_of_task(&task.0));
            has_lock || self.machine.row(task).is_some_and(|row| has_claims(&row) || concurrency_of(&row).is_some())
        };
        std::iter::once(id).chain(self.ancestors(id)).any(holds)
    }

    fn suspend_for_memory(&mut self, id: TaskId, command: &AccountMemory) -> ApplyResult {
        self.mark_started(id)?;
        self.task(id)?.cost.clone_from(&command.cost);
        self.measure_cost(id, &command.cost)?;
        let pause_us = command.until_cluster_us.saturating_sub(self.state.cluster_us).min(DURATION_MS_MAX * 1_000);
        self.hold_across_wait(id)?;
        self.suspend_attempt(id)?;
        self.task(id)?.epoch += 1;
        self.delay(id, pause_us, "memory")?;
        self.begin_memory_wait(id, command)
    }

    /// Ends the wait of an attempt that has kept its slot, because it has added children after all.
    pub(crate) fn note_children_added(&mut self, id: TaskId) -> ApplyResult {
        let row = self.task(id)?;
        if row.memory.is_none() || row.join.is_none() {
            return Ok(());
        }
        self.change_memory_entries(id, |entries| entries.wait = None)
    }

    /// Removes the entries that no longer apply, just before the task's status changes. `suspends` is true if its function waits.
    pub(super) fn update_memory_entries(&mut self, id: TaskId, to: Status, suspends: bool) -> ApplyResult {
        let row = self.task(id)?;
        if row.memory.is_none() {
            return Ok(());
        }
        let keeps_waiting = to != Status::Ready && (suspends || to.held());
        let has_children = row.join.is_some() || row.steps.as_ref().is_some_and(|steps| steps.calls_open > 0);
        let keeps_admission = !to.ended() && (has_children || to.held());
        self.change_memory_entries(id, |entries| {
            entries.wait = entries.wait.filter(|_| keeps_waiting);
            entries.admission = entries.admission.filter(|_| keeps_admission);
            entries.is_holder &= !to.ended();
        })
    }

    fn change_memory_entries(&mut self, id: TaskId, change: impl FnOnce(&mut MemoryEntries)) -> ApplyResult {
        let (row, state) = self.task_and_state(id)?;
        let before = entries_of(row);
        let mut entries = before;
        change(&mut entries);
        if entries == before {
            return Ok(());
        }
        row.memory = (entries != MemoryEntries::default()).then(|| Box::new(entries));
        row.revision = state.revision;
        for (old, new) in index_keys(id, before).into_iter().zip(index_keys(id, entries)).filter(|(old, new)| old != new) {
            if let Some(key) = old {
                state.write(Cf::Index, key, None, None);
            }
            if let Some(key) = new {
                state.write(Cf::Index, key, Some(Vec::new()), None);
            }
        }
        Ok(())
    }
}
