//! What an agent is to look at: gathered by the apply thread, merged in the completion queue, read by whoever serves the agent.

use std::collections::BTreeSet;

use codec::TaskId;

/// Tasks named one by one; with more news than this, the agent looks at everything.
const TASKS_MAX: usize = 1_000;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AgentNews {
    /// Assigned to it, taken from it or to be cancelled.
    pub tasks: BTreeSet<TaskId>,
    /// Its registration, a drain or calls for bids.
    pub agent: bool,
    /// More than was counted: whatever it holds may have changed.
    pub all: bool,
}

impl AgentNews {
    /// For who has heard nothing yet.
    pub fn all() -> Self {
        Self { tasks: BTreeSet::new(), agent: true, all: true }
    }

    /// News of a task, or without one of the agent itself.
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

    /// Scenario: two tasks, then one again with a drain → two tasks and the agent; a thousand more → everything, and no list.
    #[test]
    fn news_add_up_within_a_bound() {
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
