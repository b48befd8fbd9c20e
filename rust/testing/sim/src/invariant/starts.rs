//! Checks the rules for starting and moving tasks. A task starts only while its concurrency key is below its limit. All tasks of
//! a gang (a group that must start together) are first assigned by one command. The scheduler never takes a task away from an
//! agent twice within a minute.

use std::collections::{BTreeMap, BTreeSet};

use codec::TaskId;
use codec::command::{Body, StartRules};
use codec::row::{Event, EventKind, Status};

use super::replay::Executed;
use super::tasks::Tasks;
use super::{Check, broken};

const MOVE_PAUSE_US: u64 = 60_000_000;

#[derive(Default)]
pub struct Starts {
    rules: BTreeMap<TaskId, Box<StartRules>>,
    /// The tasks that have a concurrency limit or belong to a gang, and that an agent currently holds.
    held: BTreeSet<TaskId>,
    /// The gang members that have been assigned at least once.
    begun: BTreeSet<TaskId>,
    /// For each task, the cluster time at which the scheduler last took it away from an agent.
    moved: BTreeMap<TaskId, u64>,
}

impl Starts {
    /// Checks one applied command. `tasks` is the task model before the command.
    pub fn command(&mut self, executed: &Executed, cluster_us: u64, tasks: &Tasks) -> Check {
        let new = match &executed.command.body {
            Some(Body::Submit(submit)) => &submit.tasks[..],
            Some(Body::Expand(expand)) => &expand.tasks,
            Some(Body::Plan(plan)) => &plan.tasks,
            Some(Body::CallTasks(call)) => &call.tasks,
            _ => &[],
        };
        self.rules.extend(new.iter().filter_map(|task| Some((TaskId::from_slice(&task.id).ok()?, task.start.clone()?))));
        let events: Vec<(TaskId, EventKind, &Event)> = executed
            .events
            .iter()
            .filter_map(|event| Some((TaskId::from_slice(&event.id).ok()?, EventKind::try_from(event.kind).ok()?, event)))
            .filter(|(_, kind, _)| kind.aggregate() == "task")
            .collect();
        if let Some(Body::Revoke(revoke)) = &executed.command.body {
            for (id, ..) in events.iter().filter(|(_, kind, _)| *kind == EventKind::TaskRevoked) {
                let item = revoke.items.iter().find(|item| item.task_id == id.0);
                let holds = tasks
                    .get(*id)
                    .zip(item)
                    .is_some_and(|(task, item)| task.status.held() && task.epoch == item.epoch && task.agent == item.agent_id);
                if !holds {
                    return broken(
                        "only the holder's attempt is taken back",
                        format!("task {id} was revoked at revision {} with the wrong agent or epoch", executed.revision),
                    );
                }
                if let Some(before) = self.moved.insert(*id, cluster_us).filter(|before| before + MOVE_PAUSE_US > cluster_us) {
                    let text = format!("task {id} was moved at {before} and again at {cluster_us} µs");
                    return broken("a task is moved once a minute", text);
                }
            }
        }
        self.gangs(executed.revision, &events)?;
        for (id, kind, event) in events {
            if kind == EventKind::TaskAssigned {
                self.concurrency(id)?;
            }
            let held = Status::try_from(event.status).is_ok_and(Status::held);
            if held && self.rules.contains_key(&id) {
                self.held.insert(id);
            } else {
                self.held.remove(&id);
            }
        }
        Ok(())
    }

    fn concurrency(&self, id: TaskId) -> Check {
        let rule_of = |id: &TaskId| self.rules.get(id)?.concurrency.as_ref();
        let Some(rule) = rule_of(&id) else { return Ok(()) };
        let running = self.held.iter().filter(|other| rule_of(other).is_some_and(|r| r.key == rule.key)).count();
        if running >= rule.max as usize {
            let text = format!(
                "task {id} starts while {running} tasks with concurrency key {} are running, but its limit is {}",
                rule.key, rule.max
            );
            return broken("a concurrency key holds", text);
        }
        Ok(())
    }

    fn gangs(&mut self, revision: u64, events: &[(TaskId, EventKind, &Event)]) -> Check {
        let mut together: BTreeMap<(&str, u32), usize> = BTreeMap::new();
        for (id, ..) in events.iter().filter(|(_, kind, _)| *kind == EventKind::TaskAssigned) {
            let gang = self.rules.get(id).and_then(|rules| rules.gang.as_ref());
            if let Some(gang) = gang.filter(|_| self.begun.insert(*id)) {
                *together.entry((&gang.id, gang.size)).or_default() += 1;
            }
        }
        match together.iter().find(|((_, size), started)| **started < *size as usize) {
            Some(((gang, size), started)) => {
                broken("a gang starts whole", format!("{started} of {size} members of {gang} started at {revision}"))
            }
            None => Ok(()),
        }
    }
}
