//! Checks that no two attempts run at once if one writes a resource that the other reads or writes.
//!
//! The checker uses only commands and events, not the state machine's index, and compares the patterns pairwise.

use std::collections::{BTreeMap, BTreeSet};

use codec::TaskId;
use codec::command::{Body, Sharing};
use codec::pattern::meet;
use codec::row::{EventKind, Status};

use super::replay::Executed;
use super::{Check, broken};

#[derive(Default)]
pub struct Claims {
    wanted: BTreeMap<TaskId, Box<Sharing>>,
    /// The tasks with resource claims that are currently held by an agent.
    held: BTreeSet<TaskId>,
}

fn clash(one: &Sharing, other: &Sharing) -> bool {
    let writes = |writer: &Sharing, other: &Sharing| {
        let used = || other.reads.iter().chain(&other.writes);
        writer.writes.iter().any(|written| used().any(|name| meet(written, name)))
    };
    writes(one, other) || writes(other, one)
}

impl Claims {
    pub fn command(&mut self, executed: &Executed) -> Check {
        let new = match &executed.command.body {
            Some(Body::Submit(submit)) => &submit.tasks[..],
            Some(Body::Expand(expand)) => &expand.tasks,
            Some(Body::Plan(plan)) => &plan.tasks,
            Some(Body::CallTasks(call)) => &call.tasks,
            _ => &[],
        };
        self.wanted.extend(new.iter().filter_map(|task| Some((TaskId::from_slice(&task.id).ok()?, task.sharing.clone()?))));
        let mut taken = BTreeSet::new();
        for event in &executed.events {
            let of_task = EventKind::try_from(event.kind).is_ok_and(|kind| kind.aggregate() == "task");
            let Some(id) = TaskId::from_slice(&event.id).ok().filter(|id| of_task && self.wanted.contains_key(id)) else {
                continue;
            };
            if Status::try_from(event.status).is_ok_and(Status::held) {
                if self.held.insert(id) {
                    taken.insert(id);
                }
            } else {
                self.held.remove(&id);
            }
        }
        for id in taken.iter().filter(|id| self.held.contains(id)) {
            let own = &self.wanted[id];
            if let Some(other) = self.held.iter().find(|other| *other != id && clash(own, &self.wanted[other])) {
                let text = format!(
                    "tasks {id} and {other} are both held at revision {} with conflicting claims: {own:?} and {:?}",
                    executed.revision, self.wanted[other]
                );
                return broken("no two attempts with clashing claims", text);
            }
        }
        Ok(())
    }
}
