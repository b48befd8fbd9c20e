//! The model of a task, identified by its idempotency key or id. A task is submitted once, handed over to agents, and finishes
//! once. Its epoch is a counter that distinguishes successive assignments.
//!
//! Between requests, the cluster changes a task on its own. It assigns it, marks it as started, revokes it (which increments the
//! epoch) or parks it. A response may therefore show any state that is reachable from the state in the previous response.
//!
//! Invariants:
//! - The first submit sets the id, and every later submit returns the same id.
//! - The epoch never decreases. Within one epoch the task has one holder, and its status only goes from assigned to running.
//! - Each epoch is handed over to only one agent. The node that serves an agent's poll may be lagging, so it can hand over a task
//!   that was already revoked. That is safe, because requests with an old epoch are rejected. The model therefore checks only
//!   that no other agent held that epoch and that the task has reached it.
//! - A task is completed once, by the agent that holds its current epoch. Retrying the same completion is accepted. A completed
//!   or cancelled task never changes again.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::Model;

/// A request on a task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Call {
    Submit,
    Get,
    /// The response to an agent's poll included the task.
    HandOver {
        agent: String,
        epoch: u32,
    },
    Complete {
        agent: String,
        epoch: u32,
        result: i64,
    },
    /// Cancels the task with `mode: kill`.
    Cancel,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Status {
    Ready,
    Assigned,
    Running,
    Parked,
    Completed,
    Cancelled,
}

impl Status {
    fn held(self) -> bool {
        matches!(self, Self::Assigned | Self::Running)
    }

    fn ended(self) -> bool {
        matches!(self, Self::Completed | Self::Cancelled)
    }
}

/// A task as it appears in a response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Shown {
    #[serde(default)]
    pub id: Option<String>,
    #[serde(default)]
    pub status: Option<Status>,
    #[serde(default)]
    pub epoch: Option<u32>,
    /// The agent that holds the task or completed it.
    #[serde(default)]
    pub agent: Option<String>,
    #[serde(default)]
    pub result: Option<i64>,
}

/// The response to a request on a task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Answer {
    /// Whether the request was accepted. This is always true for a read.
    pub ok: bool,
    /// The task as the request found or left it. `None` means that the task did not exist or the response did not include it.
    #[serde(default)]
    pub task: Option<Shown>,
}

#[derive(Clone, Debug)]
pub struct Operation {
    pub call: Call,
    /// The response, or `None` if the outcome is unknown.
    pub answer: Option<Answer>,
}

type Agent = Option<String>;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Stage {
    Absent,
    /// The task has not finished. The fields hold the values from the latest response, and the cluster may have changed them
    /// since.
    Live {
        status: Status,
        agent: Agent,
    },
    Completed {
        agent: String,
        result: i64,
    },
    Cancelled,
}

/// The known state of the task.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct State {
    /// The task's id, or `None` if no response has shown it yet.
    id: Option<String>,
    stage: Stage,
    /// The task's epoch in the latest response. The real epoch may be higher if the task is unfinished or `epoch_open` is set.
    epoch: u32,
    /// Whether `epoch` is only a lower bound, because the response to a cancellation was never received.
    epoch_open: bool,
    /// The agent that held the task in each epoch seen so far, or `None` if the task was unassigned in that epoch.
    holders: BTreeMap<u32, Agent>,
}

impl State {
    /// Records `agent` as the holder of `epoch`. Returns `None` if a different holder is already known.
    fn holding(mut self, epoch: u32, agent: Agent) -> Option<Self> {
        let known = self.holders.entry(epoch).or_insert_with(|| agent.clone());
        (*known == agent).then_some(self)
    }

    fn named(mut self, id: Option<&str>) -> Option<Self> {
        let Some(shown) = id else { return Some(self) };
        let known = self.id.get_or_insert_with(|| shown.to_owned());
        (known == shown).then_some(self)
    }

    /// Returns the state after the cluster has moved a live task to `status` and `epoch`, or `None` if it cannot have done so.
    fn moved(self, status: Status, epoch: u32, agent: Agent) -> Option<Self> {
        let Stage::Live { status: before, agent: holder } = &self.stage else { return None };
        let reachable = if epoch == self.epoch {
            *holder == agent && (*before == status || (*before == Status::Assigned && status == Status::Running))
        } else {
            epoch > self.epoch && *before != Status::Parked
        };
        if !reachable || status.held() != agent.is_some() {
            return None;
        }
        let now = Self { stage: Stage::Live { status, agent: agent.clone() }, epoch, ..self };
        now.holding(epoch, agent)
    }

    /// Returns the state after a response has shown the task as cancelled at `epoch`, or `None` if that contradicts the state. No
    /// agent may hold the task in that epoch.
    fn cancelled_at(self, epoch: u32) -> Option<Self> {
        let agrees = if self.epoch_open { epoch >= self.epoch } else { epoch == self.epoch };
        let now = Self { epoch, epoch_open: false, ..self };
        if agrees { now.holding(epoch, None) } else { None }
    }

    /// Returns the state after a response has shown the task, or `None` if the response contradicts the state. A response shows
    /// the status and the epoch together or not at all.
    fn seen(self, shown: Option<&Shown>) -> Option<Self> {
        let Some(shown) = shown else { return (self.stage == Stage::Absent).then_some(self) };
        if self.stage == Stage::Absent {
            return None;
        }
        let this = self.named(shown.id.as_deref())?;
        let (Some(status), Some(epoch)) = (shown.status, shown.epoch) else { return Some(this) };
        match &this.stage {
            Stage::Completed { agent, result } => {
                let same = status == Status::Completed
                    && shown.agent.as_ref() == Some(agent)
                    && shown.result.is_none_or(|shown| shown == *result);
                (same && epoch == this.epoch).then_some(this)
            }
            Stage::Cancelled if status == Status::Cancelled && shown.agent.is_none() => this.cancelled_at(epoch),
            Stage::Live { .. } if !status.ended() => this.moved(status, epoch, shown.agent.clone()),
            _ => None,
        }
    }

    fn submitted(self, answer: Option<&Answer>) -> Option<Self> {
        let fresh = self.stage == Stage::Absent;
        let this = if fresh {
            let stage = Stage::Live { status: Status::Ready, agent: None };
            Self { stage, epoch: 0, ..self }.holding(0, None)?
        } else {
            self
        };
        match answer {
            Some(Answer { ok: true, task: Some(shown) }) => this.seen(Some(shown)),
            Some(_) => None,
            None => fresh.then_some(this),
        }
    }

    fn handed_over(self, agent: &str, epoch: u32) -> Option<Self> {
        match self.stage {
            Stage::Absent => None,
            Stage::Live { status: Status::Parked, .. } if epoch > self.epoch => None,
            Stage::Live { .. } if epoch > self.epoch => self.moved(Status::Assigned, epoch, Some(agent.to_owned())),
            Stage::Cancelled if self.epoch_open && epoch >= self.epoch => {
                let this = Self { epoch: self.epoch.max(epoch + 1), ..self };
                this.holding(epoch, Some(agent.to_owned()))
            }
            _ if epoch > self.epoch => None,
            _ => self.holding(epoch, Some(agent.to_owned())),
        }
    }

    fn completed(self, agent: &str, epoch: u32, result: i64, answer: Option<&Answer>) -> Option<Self> {
        if let Some(Answer { ok: false, task }) = answer {
            let now = self.seen(task.as_ref())?;
            let by = match &now.stage {
                Stage::Live { status, agent } if status.held() => agent.as_deref(),
                Stage::Completed { agent, .. } => Some(agent.as_str()),
                _ => None,
            };
            return (by != Some(agent) || now.epoch != epoch).then_some(now);
        }
        match &self.stage {
            Stage::Completed { agent: by, .. } => (answer.is_some() && by == agent && self.epoch == epoch).then_some(self),
            Stage::Live { .. } => {
                let status = if epoch == self.epoch { Status::Running } else { Status::Assigned };
                let held = self.moved(status, epoch, Some(agent.to_owned()))?;
                Some(Self { stage: Stage::Completed { agent: agent.to_owned(), result }, ..held })
            }
            _ => None,
        }
    }

    fn cancelled(self, answer: Option<&Answer>) -> Option<Self> {
        if let Some(Answer { ok: false, task }) = answer {
            return self.seen(task.as_ref()).filter(|now| matches!(now.stage, Stage::Absent | Stage::Completed { .. }));
        }
        let now = match self.stage {
            Stage::Live { .. } => Self { stage: Stage::Cancelled, epoch: self.epoch + 1, epoch_open: true, ..self },
            Stage::Cancelled if answer.is_some() => self,
            _ => return None,
        };
        match answer.and_then(|answer| answer.task.as_ref()) {
            Some(shown) => now.seen(Some(shown)),
            None => Some(now),
        }
    }
}

/// The [`Model`] implementation for tasks.
#[derive(Debug)]
pub enum Task {}

impl Model for Task {
    type State = State;
    type Operation = Operation;

    fn initial() -> State {
        State { id: None, stage: Stage::Absent, epoch: 0, epoch_open: false, holders: BTreeMap::new() }
    }

    fn step(state: &State, operation: &Operation) -> Option<State> {
        let (state, answer) = (state.clone(), operation.answer.as_ref());
        match &operation.call {
            Call::Submit => state.submitted(answer),
            Call::Get => state.seen(answer?.task.as_ref()).filter(|_| answer.is_some_and(|answer| answer.ok)),
            Call::HandOver { agent, epoch } => answer.and_then(|_| state.handed_over(agent, *epoch)),
            Call::Complete { agent, epoch, result } => state.completed(agent, *epoch, *result, answer),
            Call::Cancel => state.cancelled(answer),
        }
    }

    fn forget(operation: &Operation) -> Option<Operation> {
        let looks = matches!(operation.call, Call::Get | Call::HandOver { .. });
        let refused = operation.answer.as_ref().is_some_and(|answer| !answer.ok);
        (!looks && !refused).then(|| Operation { answer: None, ..operation.clone() })
    }

    fn alike(one: &Operation, other: &Operation) -> bool {
        one.call == other.call
    }
}
