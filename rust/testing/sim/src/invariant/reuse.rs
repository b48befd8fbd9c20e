//! A model of reuse (invariants.md: hit-equals-source).
//!
//! A hit has the result that an agent reported for an equal task without effects or questions. Equal tasks run once if the first
//! completes, and a task waits only for one that is unfinished.

use std::collections::{BTreeMap, BTreeSet};

use codec::TaskId;
use codec::command::{Body, Complete, StepState, TaskSpec};
use codec::row::{self, Cf, EventKind, HeldBack, ReuseRow, SharedKind, SourceState, Status, TaskRow, ValueKind, key};

use super::replay::{Executed, Replay};
use super::tasks::Tasks;
use super::{Check, broken};

/// A task's type, data and `reuse`.
type Inputs = (String, Vec<u8>, String);

#[derive(Default)]
pub struct Reuse {
    inputs: BTreeMap<TaskId, Inputs>,
    reported: BTreeMap<TaskId, Vec<u8>>,
    with_effects: BTreeSet<TaskId>,
    /// For inputs whose tasks have only computed so far, the task that has started and not given up.
    runners: BTreeMap<Inputs, TaskId>,
    /// The inputs for which a second run can be right, because of an eviction or of what one of their tasks has done.
    disturbed: BTreeSet<Inputs>,
    /// The hits of the current log entry.
    unchecked: BTreeSet<TaskId>,
    pub hits: u32,
}

impl Reuse {
    /// Checks one applied command. `tasks` is the task model before the command.
    pub fn command(&mut self, executed: &Executed, tasks: &Tasks) -> Check {
        executed.accepted().into_iter().for_each(|body| self.note_command(body));
        for event in executed.events.iter().filter(|event| event.kind().aggregate() == "task") {
            let id = TaskId::from_slice(&event.id).unwrap_or_default();
            let Some(inputs) = self.inputs.get(&id).cloned() else { continue };
            match event.kind() {
                EventKind::TaskAssigned if !self.disturbed.contains(&inputs) => {
                    let runner = *self.runners.entry(inputs).or_insert(id);
                    if runner != id {
                        return broken("equal tasks run once", format!("{id} starts at {} beside {runner}", executed.revision));
                    }
                }
                EventKind::TaskCompleted if tasks.get(id).is_none_or(|task| task.status == Status::Ready) => {
                    self.unchecked.insert(id);
                }
                EventKind::TaskFailed | EventKind::TaskCancelled | EventKind::TaskParked => {
                    self.runners.retain(|_, runner| *runner != id);
                }
                EventKind::TaskCancelling | EventKind::TaskRetried | EventKind::TaskForgotten => self.disturb(&event.id),
                _ => {}
            }
        }
        Ok(())
    }

    fn note_command(&mut self, body: &Body) {
        match body {
            Body::Submit(submit) => self.note_tasks(&submit.tasks),
            Body::Plan(plan) => self.note_tasks(&plan.tasks),
            Body::Expand(expand) => {
                self.note_tasks(&expand.tasks);
                self.disturb(&expand.task_id);
            }
            Body::CallTasks(call) => {
                self.note_tasks(&call.tasks);
                self.disturb(&call.task_id);
            }
            Body::RecordSteps(record) => {
                let states = || record.steps.iter().map(|step| step.state());
                if states().any(|state| matches!(state, StepState::Begun | StepState::Asked)) {
                    self.with_effects.extend(TaskId::from_slice(&record.task_id));
                }
                if !record.reads.is_empty() || states().any(|state| !matches!(state, StepState::Completed | StepState::Sleeping))
                {
                    self.disturb(&record.task_id);
                }
            }
            Body::Suspend(suspend) => {
                self.with_effects.extend(TaskId::from_slice(&suspend.task_id));
                self.disturb(&suspend.task_id);
            }
            Body::Complete(Complete { task_id, result, reads, .. }) => {
                self.reported.extend(TaskId::from_slice(task_id).map(|id| (id, result.clone())));
                reads.iter().for_each(|_| self.disturb(task_id));
            }
            Body::Retry(retry) if retry.payload.is_some() => {
                self.disturb(&retry.task_id);
                TaskId::from_slice(&retry.task_id).into_iter().for_each(|id| drop(self.inputs.remove(&id)));
            }
            Body::Cancel(cancel) => self.disturb(&cancel.task_id),
            Body::Fork(fork) => self.disturb(&fork.task_id),
            Body::SignalTask(signal) => self.disturb(&signal.task_id),
            Body::AcquireLock(lock) => lock.owner.iter().for_each(|owner| self.disturb(&owner.task_id)),
            _ => {}
        }
    }

    fn note_tasks(&mut self, specs: &[TaskSpec]) {
        for spec in specs.iter().filter(|spec| !spec.reuse.is_empty()) {
            let inputs = (spec.task_type.clone(), spec.payload.clone(), spec.reuse.clone());
            self.inputs.extend(TaskId::from_slice(&spec.id).map(|id| (id, inputs)));
            if spec.reuse != "equal" {
                self.disturb(&spec.id);
            }
        }
    }

    fn disturb(&mut self, task_id: &[u8]) {
        self.disturbed.extend(TaskId::from_slice(task_id).ok().and_then(|id| self.inputs.get(&id)).cloned());
    }

    /// Checks the hits of a log entry, and the tasks that wait after it.
    pub fn entry(&mut self, replay: &Replay) -> Check {
        for id in std::mem::take(&mut self.unchecked) {
            let row: TaskRow = replay.rows.decoded(Cf::Task, &id.0).unwrap_or_default();
            if let Some(hit) = row.hit() {
                self.check_hit(replay, id, TaskId::from_slice(&hit.reused_from).unwrap_or_default())?;
            }
        }
        if self.inputs.is_empty() { Ok(()) } else { check_waits(replay) }
    }

    fn check_hit(&mut self, replay: &Replay, id: TaskId, source: TaskId) -> Check {
        self.hits += 1;
        let result = row::task_value(&replay.rows, id, ValueKind::Result).unwrap_or_default();
        let clone_has_won = !self.reported.contains_key(&source) || self.has_completed_through_clone(replay, source);
        let is_reported = self.reported.get(&source) == result.as_ref() || clone_has_won;
        let is_equal = self.inputs.get(&source).is_none_or(|inputs| *inputs == self.inputs[&id]);
        if is_reported && is_equal && !self.with_effects.contains(&source) {
            return Ok(());
        }
        broken("a hit equals its source", format!("{id} has taken {result:?} from {source}"))
    }

    fn has_completed_through_clone(&self, replay: &Replay, id: TaskId) -> bool {
        let row: TaskRow = replay.rows.decoded(Cf::Task, &id.0).unwrap_or_default();
        row.timeline.last().is_some_and(|event| event.reason == "clone")
    }
}

fn check_waits(replay: &Replay) -> Check {
    let backlogs = key::all_shared(SharedKind::AdmissionBacklog);
    if replay.rows.family(Cf::Key).any(|(key, _)| key.starts_with(&backlogs) && key.contains(&(HeldBack::Reuse as u8))) {
        return Ok(());
    }
    for (id, task) in replay.machine().tasks().filter(|(_, task)| task.is_held_back()) {
        let row = task.row();
        let Some(reuse) = row.own_reuse().filter(|_| row.held_back() == HeldBack::Reuse) else { continue };
        let entry: Option<ReuseRow> = replay.rows.decoded(Cf::Key, &key::reuse(&row.tenant, &reuse.digest));
        let leader = entry.filter(|entry| entry.state() == SourceState::Leading);
        let leader = leader.and_then(|entry| replay.machine().task(TaskId::from_slice(&entry.task_id).ok()?));
        let gets_on =
            |row: TaskRow| row.status() != Status::Parked && ![HeldBack::Reuse, HeldBack::Budget].contains(&row.held_back());
        if !leader.is_some_and(|leader| gets_on(leader.row())) {
            return broken("a task waits only for a leader", format!("{id} waits at {}", replay.machine().revision()));
        }
    }
    Ok(())
}
