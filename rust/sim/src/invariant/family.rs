//! What an attempt added goes with it: no such child is live, but for one that was asked to stop, once
//! its parent has ended or is at another attempt. A graph that is retried waits again for the children of the attempt that completed.

use std::collections::BTreeMap;

use codec::TaskId;
use codec::command::{Body, Plan};
use codec::row::{EventKind, Status};

use super::replay::Executed;
use super::tasks::Tasks;
use super::{Check, broken};

#[derive(Default)]
pub struct Family {
    /// Children with the epoch that added them, by parent.
    added: BTreeMap<TaskId, Vec<(TaskId, u32)>>,
    /// The epoch of each task's last completion.
    completed: BTreeMap<TaskId, u32>,
}

impl Family {
    /// Checks the parents that a command touched, against the tasks as they are after it.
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
        for event in &executed.events {
            let Ok(id) = TaskId::from_slice(&event.id) else { continue };
            let (Some(added), Some(parent)) = (self.added.get(&id), tasks.get(id)) else { continue };
            for (child, epoch) in added {
                let Some(task) = tasks.get(*child) else { continue };
                let awaited = parent.status == Status::Waiting && self.completed.get(&id) == Some(epoch);
                let stands = awaited || (!parent.status.ended() && parent.epoch == *epoch);
                if !stands && !task.status.ended() && task.status != Status::Cancelling {
                    let text = format!("{child} of {id} epoch {epoch} is {task:?} at {}, beside {parent:?}", executed.revision);
                    return broken("children go with their parent's attempt", text);
                }
            }
        }
        Ok(())
    }
}
