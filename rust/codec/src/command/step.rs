//! Commands for durable work inside a task: steps that are recorded once, sleeps, and awaited child tasks.
//!
//! Each command identifies the attempt that is running the task. Most also carry `generation`, a counter that increases whenever
//! the task's recorded steps are deleted. A delayed request that arrives after [`ForgetSteps`] has the old value, so it cannot
//! add a step to the new history.

use prost::{Enumeration, Message};
use serde::Deserialize;

use super::{Amount, Ask, Entry, KeyRead, TaskSpec, Warning};
use crate::json;

/// Identifies a step across all attempts of its task.
#[derive(Clone, PartialEq, Eq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct StepId {
    #[prost(string, tag = "1")]
    pub name: String,
    /// Distinguishes steps with the same name in parallel branches. May be empty.
    #[prost(string, tag = "2")]
    pub key: String,
    /// The number of earlier steps with the same name and key.
    #[prost(uint32, tag = "3")]
    pub n: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration, Deserialize)]
#[serde(rename_all = "snake_case")]
#[repr(i32)]
pub enum StepState {
    Completed = 0,
    /// The step failed permanently. Later attempts receive the same error until the task is manually retried.
    Failed = 1,
    /// A step with external side effects has been started, but has not reported a result or an error yet.
    Begun = 2,
    Sleeping = 3,
    /// The step's function failed and may be called again. Its cost is charged and its reservation is released, but the step is
    /// not recorded. This state appears only in commands and is never stored.
    Abandoned = 4,
    /// The step has started a child task that has not ended yet. Only the server sets this state.
    Called = 5,
    /// The step's child task did not complete, and the parent task was then retried. If the parent makes the same call again,
    /// that child is restarted instead of a new one being created. Only the server sets this state.
    Retried = 6,
    /// The step has no result or error yet. Either it encloses other steps and is still in progress, or it was cancelled, or it
    /// was reset to run again.
    Open = 7,
    /// The step is waiting for a person's answer or for a signal.
    Asked = 8,
    /// Marks the step as cancelled by the task's function, and keeps any result or error that it has. This state appears only in
    /// commands and is never stored.
    Cancel = 9,
    /// Clears the step's error and its cancelled flag, so that the next attempt runs the step again. This state appears only in
    /// commands and is never stored.
    Reopen = 10,
    /// Flags the step to run again if the task is later retried manually. This state appears only in commands and is never
    /// stored.
    ReopenAtRetry = 11,
    /// Moves a finished step to the end of the order in which outcomes are delivered, so that a timer that was due earlier comes
    /// first. This state appears only in commands. Added in machine version 11.
    Defer = 12,
}

impl StepState {
    /// Returns the name used in the API.
    pub fn name(self) -> &'static str {
        match self {
            Self::Completed => "completed",
            Self::Failed => "failed",
            Self::Begun => "begun",
            Self::Sleeping => "sleeping",
            Self::Abandoned => "abandoned",
            Self::Called => "called",
            Self::Retried => "retried",
            Self::Open => "open",
            Self::Asked => "asked",
            Self::Cancel => "cancel",
            Self::Reopen => "reopen",
            Self::ReopenAtRetry => "reopen_at_retry",
            Self::Defer => "defer",
        }
    }

    /// Returns whether a row in this state holds a result or an error.
    pub fn has_outcome(self) -> bool {
        matches!(self, Self::Completed | Self::Failed)
    }
}

/// Records a task's steps and charges their cost atomically. Steps that are already recorded are skipped.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RecordSteps {
    #[prost(bytes = "vec", tag = "1")]
    #[serde(deserialize_with = "json::id")]
    pub task_id: Vec<u8>,
    #[prost(uint32, tag = "2")]
    pub epoch: u32,
    #[prost(string, tag = "3")]
    pub agent_id: String,
    #[prost(uint32, tag = "4")]
    pub generation: u32,
    #[prost(message, repeated, tag = "5")]
    pub steps: Vec<StepRecord>,
    /// The keys that the attempt has read since it last recorded steps. If one of these keys changes, the steps in this command
    /// and all later steps may have to be rolled back.
    #[prost(message, repeated, tag = "6")]
    #[serde(deserialize_with = "json::key_reads")]
    pub reads: Vec<KeyRead>,
    /// JSON that replaces the metadata that the SDK stores for the task. The server does not interpret it. If empty, the stored
    /// metadata is unchanged.
    #[prost(bytes = "vec", tag = "7")]
    #[serde(deserialize_with = "json::raw")]
    pub notes: Vec<u8>,
    #[prost(message, repeated, tag = "8")]
    pub warnings: Vec<Warning>,
    /// The request's sequence number within the attempt, starting at 1, used to ignore duplicate and delayed requests. 0 if
    /// unused.
    #[prost(uint64, tag = "9")]
    pub sequence: u64,
}

#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct StepRecord {
    #[prost(message, optional, tag = "1")]
    pub id: Option<StepId>,
    #[prost(enumeration = "StepState", tag = "2")]
    #[serde(deserialize_with = "json::named::<StepState, _>")]
    pub state: i32,
    /// Identifies which try of the step this record reports on. It equals the `round` of the [`BeginStep`] command that reserved
    /// budget and quota for that try.
    #[prost(uint32, tag = "3")]
    pub round: u32,
    /// The step's result, as JSON.
    #[prost(bytes = "vec", tag = "4")]
    #[serde(deserialize_with = "json::raw")]
    pub result: Vec<u8>,
    #[prost(string, tag = "5")]
    pub code: String,
    #[prost(string, tag = "6")]
    pub message: String,
    /// The step's actual cost in each unit, such as tokens or money. If the step had an estimate for a unit that is missing here,
    /// the estimate is charged.
    #[prost(message, repeated, tag = "7")]
    #[serde(deserialize_with = "json::amounts")]
    pub cost: Vec<Amount>,
    #[prost(uint64, tag = "8")]
    pub sleep_ms: u64,
    /// If the step failed because its provider is rate limiting, how long the provider has asked callers to wait, in
    /// milliseconds. When this is set, the step is charged only its reported cost and not its estimate.
    #[prost(uint64, tag = "9")]
    pub retry_after_ms: u64,
    #[prost(message, optional, tag = "10")]
    pub entry: Option<Entry>,
    /// JSON from which the SDK rebuilds the exception that a failed step raised.
    #[prost(bytes = "vec", tag = "11")]
    #[serde(deserialize_with = "json::raw")]
    pub error_details: Vec<u8>,
    /// If true, completing this step counts as progress and resets the task's count of failed attempts.
    #[prost(bool, tag = "12")]
    pub advances: bool,
    /// The wall time at which a sleep ends, or 0 to use `sleep_ms`.
    #[prost(uint64, tag = "13")]
    pub until_wall_us: u64,
    #[prost(message, optional, tag = "14")]
    pub question: Option<Ask>,
    /// Used when a step is cancelled. Steps are numbered in the order in which they finish, and this is the number of the last
    /// finished step that the task's function had seen when it cancelled this one.
    #[prost(uint32, tag = "15")]
    pub cancelled_after: u32,
    /// Used when a step is cancelled. If true, the child task that the step started is cancelled too.
    #[prost(bool, tag = "16")]
    pub cancel_child: bool,
}

impl StepRecord {
    /// Returns whether the record uses any feature that machine version 6 does not support.
    pub fn needs_journal(&self) -> bool {
        let has_parts = self.entry.is_some() || self.question.is_some() || !self.error_details.is_empty();
        let has_options = self.advances || self.cancel_child || self.until_wall_us > 0 || self.cancelled_after > 0;
        has_parts || has_options || self.state >= StepState::Open as i32
    }
}

/// Reserves quota and budget before a step runs. If the response says that the step must wait, the agent sends this command again
/// later to check whether the step may start.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct BeginStep {
    #[prost(bytes = "vec", tag = "1")]
    #[serde(deserialize_with = "json::id")]
    pub task_id: Vec<u8>,
    #[prost(uint32, tag = "2")]
    pub epoch: u32,
    #[prost(string, tag = "3")]
    pub agent_id: String,
    #[prost(uint32, tag = "4")]
    pub generation: u32,
    #[prost(message, optional, tag = "5")]
    pub id: Option<StepId>,
    /// The number of earlier tries of this step that failed in the current attempt without being recorded.
    #[prost(uint32, tag = "6")]
    pub round: u32,
    /// The quota that the call uses. Empty for none.
    #[prost(string, tag = "7")]
    pub quota: String,
    #[prost(message, repeated, tag = "8")]
    #[serde(deserialize_with = "json::amounts")]
    pub estimate: Vec<Amount>,
    /// True if this step runs inside another step that already counts toward the same quota's concurrency limit. This step is
    /// then not counted a second time.
    #[prost(bool, tag = "20")]
    pub borrows: bool,
    /// The most that the call can cost. The step reserves as much of it as the budget allows. Added in machine version 11.
    #[prost(message, repeated, tag = "21")]
    #[serde(deserialize_with = "json::amounts")]
    pub ceiling: Vec<Amount>,
    /// The reservations of the task's steps that cannot finish before this one. The step does not wait for them.
    #[prost(message, repeated, tag = "22")]
    #[serde(deserialize_with = "json::amounts")]
    pub enclosing: Vec<Amount>,
    /// Set if the step agrees to split the budget equally with other steps, instead of waiting until it can reserve its whole
    /// `ceiling`. Added in machine version 12.
    #[prost(message, optional, tag = "23")]
    pub share: Option<BudgetShare>,
}

/// The inputs for dividing a budget equally among the steps that need it. One step's part is called its share.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct BudgetShare {
    /// The smallest share that the step accepts.
    #[prost(message, repeated, tag = "1")]
    #[serde(deserialize_with = "json::amounts")]
    pub least: Vec<Amount>,
    /// The number of the task's other steps that have, or wait for, a share of the budget.
    #[prost(uint32, tag = "2")]
    pub siblings: u32,
    /// The amounts to set aside for the task's other steps that do not take an equal share, such as steps with a fixed estimate.
    /// This step and its `siblings` divide the rest of the task's share equally.
    #[prost(message, repeated, tag = "3")]
    #[serde(deserialize_with = "json::amounts")]
    pub spared: Vec<Amount>,
}

/// Adds children that belong to the task and outlive the attempt. Each child's outcome is recorded as a step.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct CallTasks {
    #[prost(bytes = "vec", tag = "1")]
    #[serde(deserialize_with = "json::id")]
    pub task_id: Vec<u8>,
    #[prost(uint32, tag = "2")]
    pub epoch: u32,
    #[prost(string, tag = "3")]
    pub agent_id: String,
    #[prost(uint32, tag = "4")]
    pub generation: u32,
    /// The id of the step for each element of `tasks`.
    #[prost(message, repeated, tag = "5")]
    pub steps: Vec<StepId>,
    /// The children, in the same form as in [`super::Expand`] but without dependencies.
    #[prost(message, repeated, tag = "6")]
    pub tasks: Vec<TaskSpec>,
    /// The keys that the attempt has read, as in [`RecordSteps`].
    #[prost(message, repeated, tag = "7")]
    #[serde(deserialize_with = "json::key_reads")]
    pub reads: Vec<KeyRead>,
    /// The step metadata for each element of `tasks`. The list is empty if the agent sends no such metadata.
    #[prost(message, repeated, tag = "8")]
    pub entries: Vec<Entry>,
    /// True if the only element of `tasks` is the parent of a graph. Added in machine version 14, like `members`.
    #[prost(bool, tag = "9")]
    pub is_graph: bool,
    /// The tasks of that graph, in the same form as in [`super::Expand`].
    #[prost(message, repeated, tag = "10")]
    pub members: Vec<TaskSpec>,
    /// True if the graph may only continue the same one from before a retry. A new graph is then refused as invalid.
    #[prost(bool, tag = "11")]
    pub only_continues: bool,
}

/// Ends the attempt and suspends the task until one of the conditions is met. With no condition, the task is ready immediately.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct AwaitSteps {
    #[prost(bytes = "vec", tag = "1")]
    #[serde(deserialize_with = "json::id")]
    pub task_id: Vec<u8>,
    #[prost(uint32, tag = "2")]
    pub epoch: u32,
    #[prost(string, tag = "3")]
    pub agent_id: String,
    /// The task wakes up once this many of its awaited child tasks have ended, counted since the task was created, or once none
    /// is still running. 0 if the task is not waiting for children.
    #[prost(uint64, tag = "4")]
    pub calls_ended: u64,
    /// The cluster time at which to wake the task, or 0 if it is not sleeping.
    #[prost(uint64, tag = "5")]
    pub until_cluster_us: u64,
    /// The budget that the task's next step needs. The task reserves at least this much before it enters the queue.
    #[prost(message, repeated, tag = "6")]
    #[serde(deserialize_with = "json::amounts")]
    pub needs: Vec<Amount>,
    /// The cost of the attempt, as in [`super::Complete`].
    #[prost(message, repeated, tag = "7")]
    #[serde(deserialize_with = "json::amounts")]
    pub cost: Vec<Amount>,
    /// The highest step number that the agent has read. If a question was answered under a higher number, the agent has not seen
    /// that answer, so the task becomes ready immediately instead of being suspended. Older agents omit this field.
    #[prost(uint32, optional, tag = "8")]
    pub seen_number: Option<u32>,
    /// JSON that replaces the metadata that the SDK stores for the task. The server does not interpret it. If empty, the stored
    /// metadata is unchanged.
    #[prost(bytes = "vec", tag = "9")]
    #[serde(deserialize_with = "json::raw")]
    pub notes: Vec<u8>,
    /// If a step is waiting for budget, the most that it can cost. Its estimated cost is in `needs`. Added in machine version 11.
    #[prost(message, repeated, tag = "10")]
    #[serde(deserialize_with = "json::amounts")]
    pub ceiling: Vec<Amount>,
    /// Set if the agent's version cannot replay the task's steps. Added in machine version 11.
    #[prost(message, optional, tag = "11")]
    pub hand_back: Option<HandBack>,
    /// The smallest part of the budget that the waiting step accepts. Added in machine version 12.
    #[prost(message, repeated, tag = "12")]
    #[serde(deserialize_with = "json::amounts")]
    pub least_share: Vec<Amount>,
}

/// Deletes all of a task's recorded steps and answers, and saves a checkpoint in their place. This is similar to Temporal's
/// continue-as-new.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ForgetSteps {
    #[prost(bytes = "vec", tag = "1")]
    #[serde(deserialize_with = "json::id")]
    pub task_id: Vec<u8>,
    #[prost(uint32, tag = "2")]
    pub epoch: u32,
    #[prost(string, tag = "3")]
    pub agent_id: String,
    /// The current value of the counter that increases whenever the task's steps are deleted. If the value does not match, the
    /// command is treated as a duplicate and changes nothing.
    #[prost(uint32, tag = "4")]
    pub generation: u32,
    /// The checkpoint, as JSON.
    #[prost(bytes = "vec", tag = "5")]
    #[serde(default = "json::null", deserialize_with = "json::raw")]
    pub checkpoint: Vec<u8>,
    /// JSON that the SDK stores for the task in place of its deleted metadata. Added in machine version 11.
    #[prost(bytes = "vec", tag = "6")]
    #[serde(deserialize_with = "json::raw")]
    pub notes: Vec<u8>,
}

/// The error with which a task fails if no agent of another version takes it within `wait_ms`.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct HandBack {
    #[prost(string, tag = "1")]
    pub code: String,
    #[prost(string, tag = "2")]
    pub message: String,
    #[prost(uint64, tag = "3")]
    pub wait_ms: u64,
}
