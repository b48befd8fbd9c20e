//! Checks how the cluster handles attempts that are lost because their agent died. Every lost attempt that had started counts
//! towards parking its task, but one agent crash normally parks at most one task. Also checks that an agent id belongs to one
//! process at a time, and that an older progress report never replaces a newer one.

use std::collections::{BTreeMap, BTreeSet};

use codec::TaskId;
use codec::command::Body;
use codec::row::{EventKind, Status};

use super::replay::Executed;
use super::tasks::Tasks;
use super::{Check, broken};

/// A task must be parked once it has lost this many attempts in a row to agent failures, provided that it was the agent's only
/// task the last time.
const ALONE_MAX: u32 = 3;
/// Once a task has lost this many attempts in a row to agent failures, it may be parked even if the agent was also running other
/// tasks.
const TOGETHER_MAX: u32 = 9;

#[derive(Default)]
pub struct Losses {
    /// For each task, the number of consecutive attempts that started and were lost.
    in_a_row: BTreeMap<TaskId, u32>,
    /// The process id of each live agent.
    processes: BTreeMap<String, Vec<u8>>,
    /// The epoch and sequence number of each task's newest progress report.
    reports: BTreeMap<TaskId, (u32, u64)>,
}

impl Losses {
    /// Checks one applied command. `tasks` is the task model before the command.
    pub fn command(&mut self, executed: &Executed, tasks: &Tasks) -> Check {
        if let Some((id, ..)) = executed.on_steps() {
            self.in_a_row.remove(&id);
        }
        let mut lost = BTreeSet::new();
        let mut of_tasks: Vec<(TaskId, EventKind)> = Vec::new();
        for event in &executed.events {
            let Ok(kind) = EventKind::try_from(event.kind) else { continue };
            let name = || String::from_utf8_lossy(&event.id).into_owned();
            match kind {
                EventKind::AgentRegistered => {
                    self.registered(&name(), executed)?;
                    lost.insert(name());
                }
                EventKind::AgentLost => {
                    self.processes.remove(&name());
                    lost.insert(name());
                }
                EventKind::AgentLeft => drop(self.processes.remove(&name())),
                kind if kind.aggregate() == "task" => of_tasks.extend(TaskId::from_slice(&event.id).map(|id| (id, kind))),
                _ => {}
            }
        }
        self.lost(executed.revision, &lost, &of_tasks, tasks)?;
        self.reported(executed)
    }

    fn registered(&mut self, agent: &str, executed: &Executed) -> Check {
        let Some(Body::RegisterAgent(register)) = &executed.command.body else { return Ok(()) };
        match self.processes.insert(agent.to_owned(), register.process.clone()) {
            Some(before) if before != register.process => {
                let text = format!("{agent} was registered at {} while another process had its id", executed.revision);
                broken("an agent's id belongs to one process", text)
            }
            _ => Ok(()),
        }
    }

    fn lost(&mut self, revision: u64, agents: &BTreeSet<String>, events: &[(TaskId, EventKind)], tasks: &Tasks) -> Check {
        let is_parked = |id: TaskId| events.contains(&(id, EventKind::TaskParked));
        // For each lost agent, the task that was parked because of the loss.
        let mut blamed: BTreeMap<&str, TaskId> = BTreeMap::new();
        for (id, kind) in events {
            let before = tasks.get(*id).filter(|task| task.status == Status::Running && agents.contains(&task.agent));
            match (kind, before) {
                (EventKind::TaskRevoked, Some(task)) => {
                    let losses = self.in_a_row.entry(*id).or_default();
                    *losses += 1;
                    if *losses >= ALONE_MAX && tasks.held_by(&task.agent) == 1 && !is_parked(*id) {
                        let text = format!(
                            "task {id} was lost with {} at revision {revision}, {losses} times in a row, but was not parked",
                            task.agent
                        );
                        return broken("an attempt that began is counted", text);
                    }
                    if !is_parked(*id) || *losses >= TOGETHER_MAX {
                        continue;
                    }
                    if let Some(other) = blamed.insert(&task.agent, *id) {
                        let text = format!("tasks {other} and {id} were parked at {revision}, when {} was lost", task.agent);
                        return broken("a crash parks one task at most", text);
                    }
                }
                (
                    EventKind::TaskDelayed
                    | EventKind::TaskSuspended
                    | EventKind::TaskRetried
                    | EventKind::TaskCompleted
                    | EventKind::TaskFailed
                    | EventKind::TaskCancelled
                    | EventKind::TaskForgotten,
                    _,
                ) => drop(self.in_a_row.remove(id)),
                _ => {}
            }
        }
        Ok(())
    }

    fn reported(&mut self, executed: &Executed) -> Check {
        let Some(Body::Progress(progress)) = &executed.command.body else { return Ok(()) };
        let Ok(id) = TaskId::from_slice(&progress.task_id) else { return Ok(()) };
        if executed.events.is_empty() {
            return Ok(());
        }
        if progress.checkpoint.is_some() {
            self.in_a_row.remove(&id);
        }
        let now = (progress.epoch, progress.sequence);
        match self.reports.insert(id, now) {
            Some(before) if before >= now => {
                let text = format!("task {id}: report {now:?} was applied at {} after {before:?}", executed.revision);
                broken("reports count in order", text)
            }
            _ => Ok(()),
        }
    }
}
