//! Events, timelines and index rows: what every change of a task leaves behind, in one code path.

use codec::TaskId;
use codec::row::{Cf, EventKind, Status, TaskRow, TimelineEvent, index};

use crate::Signal;
use crate::core::apply_context::{ApplyContext, Step, TaskEdit, broken};
use crate::core::invariant::arrow_allowed;
use crate::core::limits::TIMELINE_MAX;
use crate::tasks::task::{agent_of, parent_of, status_of, stored_bytes};

impl ApplyContext<'_> {
    /// Moves a task along an arrow: status, revision, timeline, event and signals.
    pub(crate) fn transition(&mut self, id: TaskId, to: Status, kind: EventKind, reason: &str) -> Step {
        let from = status_of(self.task(id)?);
        self.cancel_prefetch(id, reason)?;
        if !arrow_allowed(Some(from), to) {
            return broken(format!("task {id}: no arrow from {} to {}", from.name(), to.name()));
        }
        self.leave_queue(id, from, to)?;
        let row = self.task(id)?;
        row.status = to as i32;
        if from == Status::InputRequired
            && let Some(dialogue) = &mut row.dialogue
        {
            dialogue.question = None;
        }
        if from == Status::Ready && !matches!(to, Status::Ready | Status::Assigned) {
            self.state.signals.push(Signal::Gone { task: id });
        }
        self.enter_status(id, kind, reason)
    }

    /// Says that a task is in its state now: after a transition, or when it is new.
    pub(crate) fn enter_status(&mut self, id: TaskId, kind: EventKind, reason: &str) -> Step {
        self.record_event(id, kind, reason)?;
        let status = status_of(self.task(id)?);
        self.state.signals.push(Signal::Status { task: id, status });
        if status == Status::Ready {
            self.state.signals.push(Signal::Ready { task: id });
            if !self.machine.entities.direct.is_empty() {
                self.direct.became_ready.push(id);
            }
            self.enter_queue(id)?;
        }
        Ok(())
    }

    /// Records something that happened to a task: in its timeline and for watch.
    pub(crate) fn record_event(&mut self, id: TaskId, kind: EventKind, reason: &str) -> Step {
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

    /// An event for watch alone.
    pub(crate) fn emit_event(&mut self, id: TaskId, kind: EventKind) -> Step {
        let revision = self.state.revision;
        let mut events = std::mem::take(&mut self.state.events);
        let row = self.task(id)?;
        row.revision = revision;
        events.push_task(kind, id, named_agent(row), row);
        self.state.events = events;
        Ok(())
    }
}

/// Who has to do with it: of a task that a clone completed, the clone's agent.
fn named_agent(row: &TaskRow) -> &str {
    if row.assigned_agent_id.is_empty() { &row.ahead_agent_id } else { &row.assigned_agent_id }
}

/// Index rows that a task gains and loses by the command.
pub(super) fn index_changes(context: &mut ApplyContext<'_>, id: TaskId, edit: &TaskEdit) {
    let (row, before) = (&edit.row, edit.before.as_ref());
    let (now, was) = (status_of(row), before.map(|b| b.status));
    let mut set = |key: Vec<u8>, present: bool| {
        context.state.write(Cf::Index, key, present.then(Vec::new), None);
    };
    if before.is_none() || edit.forgotten {
        let present = !edit.forgotten;
        set(index::by_time(&row.tenant, row.created_wall_us, id), present);
        set(index::by_type(&row.tenant, &row.task_type, row.created_wall_us, id), present);
        if let Some(parent) = parent_of(row) {
            set(index::by_parent(parent, row.submit_position, id), present);
        }
    }
    if was != Some(now) || edit.forgotten {
        if let Some(was) = was {
            set(index::by_status(&row.tenant, was, row.created_wall_us, id), false);
        }
        if !edit.forgotten {
            set(index::by_status(&row.tenant, now, row.created_wall_us, id), true);
        }
    }
    let agent_before = before.map_or("", |b| b.agent.as_str());
    let agent_now = agent_of(row);
    if agent_before != agent_now {
        if !agent_before.is_empty() {
            set(index::by_agent(agent_before, id), false);
        }
        if !agent_now.is_empty() {
            set(index::by_agent(agent_now, id), true);
        }
    }
    let ended_before = before.filter(|b| b.status.ended()).map(|b| b.completed_wall_us);
    let ended_now = (now.ended() && !edit.forgotten).then_some(row.completed_wall_us);
    if ended_before != ended_now {
        if let Some(at) = ended_before {
            set(index::by_end(at, id), false);
        }
        if let Some(at) = ended_now {
            set(index::by_end(at, id), true);
        }
    }
    let bytes_before = before.filter(|b| b.status.ended()).map_or(0, |b| b.stored_bytes);
    context.state.counters.ended_bytes += ended_now.map_or(0, |_| stored_bytes(row)) - bytes_before;
}
