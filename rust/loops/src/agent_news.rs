//! Tracks the changes that affect an agent. The apply thread collects them, the completion queue merges them, and the agent's
//! connection reads them.

use std::collections::BTreeSet;

use codec::TaskId;

/// Maximum number of changed tasks that are listed individually. Above this, all of the agent's tasks are read again.
const TASKS_MAX: usize = 1_000;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AgentNews {
    /// Tasks that were assigned to the agent, revoked from it, or are being cancelled.
    pub tasks: BTreeSet<TaskId>,
    /// Whether the agent's registration or drain state has changed, or there may be new invitations to bid on a task.
    pub agent: bool,
    /// Whether too many tasks changed to list them, so that all of the agent's tasks must be read again.
    pub all: bool,
}

impl AgentNews {
    /// Marks everything as changed. This is the starting value for a new connection.
    pub fn all() -> Self {
        Self { tasks: BTreeSet::new(), agent: true, all: true }
    }

    /// Records a change to `task`, or to the agent itself if `task` is `None`.
    pub fn add(&mut self, task: Option<TaskId>) {
        match task {
            None => self.agent = true,
            Some(task) => {
                self.tasks.insert(task);
                self.bound();
            }
        }
    }

    pub fn merge(&mut self, mut newer: Self) {
        self.agent |= newer.agent;
        self.all |= newer.all;
        self.tasks.append(&mut newer.tasks);
        self.bound();
    }

    fn bound(&mut self) {
        if self.all || self.tasks.len() > TASKS_MAX {
            self.all = true;
            self.tasks.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Merging keeps each task once. With more than 1,000 tasks, the list is replaced by the `all` flag.
    #[test]
    fn merged_changes_stay_within_the_limit() {
        let id = |n: u32| TaskId([[0; 12].as_slice(), &n.to_be_bytes()].concat().try_into().expect("16 bytes"));
        let mut news = AgentNews::default();
        news.add(Some(id(1)));
        news.add(Some(id(2)));
        let mut newer = AgentNews::default();
        newer.add(Some(id(2)));
        newer.add(None);
        news.merge(newer);
        assert_eq!(news, AgentNews { tasks: [id(1), id(2)].into(), agent: true, all: false });
        (3..2_000).for_each(|n| news.add(Some(id(n))));
        assert_eq!(news, AgentNews::all());
    }
}
