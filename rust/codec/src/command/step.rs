//! Durable work inside a task: steps that are recorded once, sleeps, and children that the task awaits.
//!
//! Each command names the attempt that holds the task, and most the `generation` of its steps: a repeated request that arrives
//! after [`ForgetSteps`] must not be taken for a step of the next round.

use prost::{Enumeration, Message};
use serde::Deserialize;

use super::{Amount, KeyRead, TaskSpec};
use crate::json;

/// What a step is recognised by in every attempt.
#[derive(Clone, PartialEq, Eq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct StepId {
    #[prost(string, tag = "1")]
    pub name: String,
    /// Tells parallel branches apart; may be empty.
    #[prost(string, tag = "2")]
    pub key: String,
    /// How often name and key came before.
    #[prost(uint32, tag = "3")]
    pub n: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration, Deserialize)]
#[serde(rename_all = "snake_case")]
#[repr(i32)]
pub enum StepState {
    Completed = 0,
    /// No repetition mends it: later attempts get the error, until the task is retried.
    Failed = 1,
    /// The intention of an effect, without an outcome yet.
    Begun = 2,
    Sleeping = 3,
    /// Only in commands: the function failed and may be called again. What it had reserved is settled, and nothing is recorded.
    Abandoned = 4,
    /// Only in rows: a child runs.
    Called = 5,
    /// Only in rows: the child did not complete, and the task was retried. The same call opens that child again.
    Retried = 6,
}

impl StepState {
    /// The name in the API.
    pub fn name(self) -> &'static str {
        match self {
            Self::Completed => "completed",
            Self::Failed => "failed",
            Self::Begun => "begun",
            Self::Sleeping => "sleeping",
            Self::Abandoned => "abandoned",
            Self::Called => "called",
            Self::Retried => "retried",
        }
    }
}

/// Records steps and settles what they cost, all or none. One that is recorded already is passed over.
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
    /// Keys that the attempt has read since its last record: these steps and all later ones rest on them.
    #[prost(message, repeated, tag = "6")]
    #[serde(deserialize_with = "json::key_reads")]
    pub reads: Vec<KeyRead>,
}

#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct StepRecord {
    #[prost(message, optional, tag = "1")]
    pub id: Option<StepId>,
    #[prost(enumeration = "StepState", tag = "2")]
    #[serde(deserialize_with = "json::named::<StepState, _>")]
    pub state: i32,
    /// Of the [`BeginStep`] that this settles.
    #[prost(uint32, tag = "3")]
    pub round: u32,
    /// JSON text.
    #[prost(bytes = "vec", tag = "4")]
    #[serde(deserialize_with = "json::raw")]
    pub result: Vec<u8>,
    #[prost(string, tag = "5")]
    pub code: String,
    #[prost(string, tag = "6")]
    pub message: String,
    /// A unit that was estimated and is not named here cost its estimate.
    #[prost(message, repeated, tag = "7")]
    #[serde(deserialize_with = "json::amounts")]
    pub cost: Vec<Amount>,
    #[prost(uint64, tag = "8")]
    pub sleep_ms: u64,
    /// Above 0, of an abandoned step: the provider refused the call and takes none for so long. It cost only what it reports.
    #[prost(uint64, tag = "9")]
    pub retry_after_ms: u64,
}

/// Takes room for one call in a quota and in the task's budget. Sent again, it says whether the call may begin now.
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
    /// How often the attempt has abandoned this step before.
    #[prost(uint32, tag = "6")]
    pub round: u32,
    /// Empty for none.
    #[prost(string, tag = "7")]
    pub quota: String,
    #[prost(message, repeated, tag = "8")]
    #[serde(deserialize_with = "json::amounts")]
    pub estimate: Vec<Amount>,
}

/// Adds children that belong to the task and outlive the attempt. The end of each is recorded as its step.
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
    /// One for each of `tasks`.
    #[prost(message, repeated, tag = "5")]
    pub steps: Vec<StepId>,
    /// As in [`super::Expand`], without dependencies.
    #[prost(message, repeated, tag = "6")]
    pub tasks: Vec<TaskSpec>,
    /// As in [`RecordSteps`].
    #[prost(message, repeated, tag = "7")]
    #[serde(deserialize_with = "json::key_reads")]
    pub reads: Vec<KeyRead>,
}

/// The attempt ends here. Its task holds nothing until one of the conditions holds; without one it is ready at once.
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
    /// Until so many of its awaited children have ended in the task's life, or none is left; 0: it awaits none.
    #[prost(uint64, tag = "4")]
    pub calls_ended: u64,
    /// 0: it does not sleep.
    #[prost(uint64, tag = "5")]
    pub until_cluster_us: u64,
    /// What its next step needs of the budget: the task enters the queue with at least this reserved.
    #[prost(message, repeated, tag = "6")]
    #[serde(deserialize_with = "json::amounts")]
    pub needs: Vec<Amount>,
    /// As in [`super::Complete`].
    #[prost(message, repeated, tag = "7")]
    #[serde(deserialize_with = "json::amounts")]
    pub cost: Vec<Amount>,
}

/// Saves a checkpoint in place of all steps and answers, and begins the next generation: Temporal's continue-as-new.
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
    /// The one that ends.
    #[prost(uint32, tag = "4")]
    pub generation: u32,
    /// JSON text.
    #[prost(bytes = "vec", tag = "5")]
    #[serde(default = "json::null", deserialize_with = "json::raw")]
    pub checkpoint: Vec<u8>,
}
