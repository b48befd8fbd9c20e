//! Checks that child tasks do not outlive the attempt that added them. Once the parent task has finished or started another
//! attempt, each child must have finished or been asked to stop. There is one exception. If a parent is retried after its own
//! attempt had completed, it goes back to waiting for that attempt's children, so they may run.

use std::collections::{BTreeMap, BTreeSet};

use codec::TaskId;
use codec::command::{Body, Plan, Submit};
use codec::row::{EventKind, Status};

use super::replay::Executed;
use super::tasks::Tasks;
use super::{Check, broken};

#[derive(Default)]
pub struct Family {
    /// For each parent, its child tasks and the epoch of the attempt that added each one.
    added: BTreeMap<TaskId, Vec<(TaskId, u32)>>,
    /// The epoch of each task's last completion.
    completed: BTreeMap<TaskId, u32>,
    /// Tasks that were asked to stop by a cancellation. This includes tasks that get one more attempt in order to clean up.
    asked_to_stop: BTreeSet<TaskId>,
}

impl Family {
    /// Checks the children of each parent task that a command changed. `tasks` is the state after the command.
    pub fn command(&mut self, executed: &Executed, tasks: &Tasks) -> Check {
        if let Some(Body::Expand(expand)) = &executed.command.body
            && let Ok(parent) = TaskId::from_slice(&expand.task_id)
        {
            let new = executed.events.iter().filter(|e| e.kind == EventKind::TaskSubmitted as i32);
            let ids = new.filter_map(|event| TaskId::from_slice(&event.id).ok());
            self.added.entry(parent).or_default().extend(ids.map(|id| (id, expand.epoch)));
        }
        if let Some(Body::Complete(complete) | Body::Plan(Plan { complete: Some(complete), .. })) = &executed.command.body
            && !executed.events.is_empty()
        {
            self.completed.extend(TaskId::from_slice(&complete.task_id).map(|id| (id, complete.epoch)));
        }
        // Treat the submit of a session's turn as a cancellation too, because it can interrupt or replace an earlier turn.
        let is_cancel = matches!(executed.command.body, Some(Body::Cancel(_) | Body::Submit(Submit { turn: Some(_), .. })));
        for event in executed.events.iter().filter(|event| event.kind().aggregate() == "task") {
            let Ok(id) = TaskId::from_slice(&event.id) else { continue };
            match event.kind() {
                EventKind::TaskCancelling => self.asked_to_stop.insert(id),
                EventKind::TaskReady if is_cancel => self.asked_to_stop.insert(id),
                EventKind::TaskRetried => self.asked_to_stop.remove(&id),
                _ => false,
            };
        }
        for event in &executed.events {
            let Ok(id) = TaskId::from_slice(&event.id) else { continue };
            let (Some(added), Some(parent)) = (self.added.get(&id), tasks.get(id)) else { continue };
            for (child, epoch) in added {
                let Some(task) = tasks.get(*child) else { continue };
                let awaited = parent.status == Status::Waiting && self.completed.get(&id) == Some(epoch);
                let stands = awaited || (!parent.status.ended() && parent.epoch == *epoch);
                if !stands && !task.status.ended() && !self.asked_to_stop.contains(child) {
                    let text = format!(
                        "child {child}, added by {id} in epoch {epoch}, is {task:?} at revision {}, but its parent is \
                         {parent:?}",
                        executed.revision
                    );
                    return broken("children go with their parent's attempt", text);
                }
            }
        }
        Ok(())
    }
}
