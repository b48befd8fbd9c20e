//! The single code path that records every change to a task in events and timelines.

use codec::TaskId;
use codec::row::{EventKind, Status, TaskRow, TimelineEvent};

use crate::Signal;
use crate::core::apply_context::{ApplyContext, ApplyResult, broken};
use crate::core::invariant::arrow_allowed;
use crate::core::limits::TIMELINE_MAX;
use crate::tasks::task::status_of;

impl ApplyContext<'_> {
    /// Changes a task's status, updating its revision and timeline and emitting the event and signals.
    pub(crate) fn transition(&mut self, id: TaskId, to: Status, kind: EventKind, reason: &str) -> ApplyResult {
        let from = status_of(self.task(id)?);
        self.cancel_prefetch(id, reason)?;
        if !arrow_allowed(Some(from), to) {
            return broken(format!("task {id}: no arrow from {} to {}", from.name(), to.name()));
        }
        self.leave_queue(id, from, to)?;
        let row = self.task(id)?;
        row.status = to as i32;
        let has_reuse = row.reuse.is_some();
        if from == Status::InputRequired
            && let Some(dialogue) = &mut row.dialogue
        {
            dialogue.question = None;
        }
        if from == Status::Ready && !matches!(to, Status::Ready | Status::Assigned) {
            self.state.signals.push(Signal::Gone { task: id });
        }
        self.enter_status(id, kind, reason)?;
        if has_reuse && to != Status::Ready { self.check_lead(id) } else { Ok(()) }
    }

    /// Records and signals a task's current status, after a transition or when the task is created. A ready task is then queued.
    pub(crate) fn enter_status(&mut self, id: TaskId, kind: EventKind, reason: &str) -> ApplyResult {
        self.record_event(id, kind, reason)?;
        let status = status_of(self.task(id)?);
        self.state.signals.push(Signal::Status { task: id, status });
        if status.ended() {
            self.measure_end(id, status)?;
        }
        if status == Status::Ready {
            self.state.signals.push(Signal::Ready { task: id });
            if !self.machine.entities.direct.is_empty() {
                self.direct.became_ready.push(id);
            }
            self.enter_queue(id)?;
        }
        Ok(())
    }

    /// Adds an event to the task's timeline and emits it to watchers.
    pub(crate) fn record_event(&mut self, id: TaskId, kind: EventKind, reason: &str) -> ApplyResult {
        let (revision, wall_us) = (self.state.revision, self.state.wall_us);
        let row = self.task(id)?;
        row.revision = revision;
        if row.timeline.len() >= TIMELINE_MAX {
            row.timeline.remove(TIMELINE_MAX / 2);
        }
        row.timeline.push(TimelineEvent {
            kind: kind as i32,
            wall_us,
            revision,
            epoch: row.epoch,
            agent_id: named_agent(row).to_owned(),
            reason: reason.to_owned(),
        });
        self.emit_event(id, kind)
    }

    /// Emits an event to watchers without adding it to the task's timeline.
    pub(crate) fn emit_event(&mut self, id: TaskId, kind: EventKind) -> ApplyResult {
        let (row, state) = self.task_and_state(id)?;
        row.revision = state.revision;
        state.events.push_task(kind, id, named_agent(row), row);
        Ok(())
    }
}

/// Returns the agent to name in the task's events: the assigned agent, or else the agent that prefetched the task.
pub(crate) fn named_agent(row: &TaskRow) -> &str {
    if row.assigned_agent_id.is_empty() { &row.ahead_agent_id } else { &row.assigned_agent_id }
}
