//! Checks that every suspended task will be woken, either by a timer at the end of its sleep or by a child task that has not
//! finished yet
//! (invariants.md: suspended-task-wakes).
//!
//! Checking that all tasks finish would not detect a task that is never woken, because the simulated operator cancels stuck tasks
//! at the end of a run.

use std::collections::BTreeMap;

use codec::TaskId;
use codec::command::Body;
use codec::row::{EventKind, Status};
use machine::Machine;

use super::replay::Executed;
use super::tasks::Tasks;
use super::{Check, broken};

const NAME: &str = "a suspended parent always wakes";

#[derive(Default)]
pub struct Wakes {
    /// The child tasks that each parent awaits.
    children: BTreeMap<TaskId, Vec<TaskId>>,
    suspended: BTreeMap<TaskId, Suspension>,
    pub woken: u32,
}

struct Suspension {
    calls_ended: u64,
    /// The cluster time at which the task's sleep ends. Reset to 0 once its timer has been checked.
    until_cluster_us: u64,
}

impl Wakes {
    /// Checks one applied command. `tasks` is the task model after the command.
    pub fn command(&mut self, executed: &Executed, tasks: &Tasks) -> Check {
        match (executed.on_steps(), executed.accepted()) {
            (Some((id, ..)), Some(Body::CallTasks(call))) => {
                let children = call.tasks.iter().filter_map(|task| TaskId::from_slice(&task.id).ok());
                self.children.entry(id).or_default().extend(children.filter(|child| tasks.get(*child).is_some()));
            }
            (Some((id, ..)), Some(Body::AwaitSteps(wait))) => {
                self.suspended.insert(id, Suspension { calls_ended: wait.calls_ended, until_cluster_us: wait.until_cluster_us });
            }
            _ => {}
        }
        for event in &executed.events {
            let goes_on = event.status == Status::Ready as i32;
            let has_ended = Status::try_from(event.status).is_ok_and(Status::ended);
            let is_requeued = event.kind() == EventKind::TaskRescheduled && event.status != Status::Waiting as i32;
            if (goes_on || has_ended || is_requeued) && event.kind().aggregate() == "task" {
                let was_suspended = TaskId::from_slice(&event.id).is_ok_and(|id| self.suspended.remove(&id).is_some());
                self.woken += u32::from(was_suspended && goes_on);
            }
        }
        for (id, _) in self.suspended.iter().filter(|(_, suspension)| suspension.calls_ended > 0) {
            let mut children = self.children.get(id).into_iter().flatten().filter_map(|child| tasks.get(*child));
            if children.all(|child| child.status.ended()) {
                return broken(NAME, format!("{id} waits at {}, and all its children have ended", executed.revision));
            }
        }
        Ok(())
    }

    /// Checks after a log entry that each newly sleeping task has a timer.
    pub fn entry(&mut self, machine: &Machine) -> Check {
        for (id, suspension) in &mut self.suspended {
            let until_us = std::mem::take(&mut suspension.until_cluster_us);
            let is_due = || machine.due(until_us, 0, usize::MAX).is_some_and(|due| due.tasks.iter().any(|t| t.task_id == id.0));
            if until_us > 0 && !is_due() {
                return broken(NAME, format!("{id} sleeps until {until_us} µs, and is not due then"));
            }
        }
        Ok(())
    }
}
