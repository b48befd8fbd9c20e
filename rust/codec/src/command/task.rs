//! Commands with which clients submit, cancel, reschedule and retry tasks, and the types that describe a task.

use prost::bytes::{Buf, BufMut};
use prost::encoding::{self, DecodeContext, WireType};
use prost::{DecodeError, Enumeration, Message, length_delimiter_len};
use serde::Deserialize;

use super::conversation::Turn;
use super::journal::Warning;
use super::need::{Amount, Label, Requirements};
use super::sharing::Sharing;
use super::start::StartRules;
use crate::json;

/// Submits one task or a graph, atomically. In a graph, `tasks[0]` is the parent and has `join` set, and every other task names
/// it as its parent.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Submit {
    pub tenant: String,
    /// A key that makes retries of this request safe. Empty for none.
    pub idempotency_key: String,
    /// A 16-byte hash of the request body. Reusing the task id or idempotency key with a different hash is rejected.
    #[serde(deserialize_with = "json::hex")]
    pub body_hash: Vec<u8>,
    pub tasks: Vec<TaskSpec>,
    /// Set if the task is a turn of a session. Added in machine version 12.
    pub turn: Option<Box<Turn>>,
}

/// The derived implementation would allocate room for four tasks, which is 2 kB, although nearly every command has only one.
impl Message for Submit {
    fn encode_raw(&self, out: &mut impl BufMut) {
        if !self.tenant.is_empty() {
            encoding::string::encode(1, &self.tenant, out);
        }
        if !self.idempotency_key.is_empty() {
            encoding::string::encode(2, &self.idempotency_key, out);
        }
        if !self.body_hash.is_empty() {
            encoding::bytes::encode(3, &self.body_hash, out);
        }
        encoding::message::encode_repeated(4, &self.tasks, out);
        if let Some(turn) = &self.turn {
            encoding::message::encode(5, turn, out);
        }
    }

    fn encoded_len(&self) -> usize {
        let lengths = [self.tenant.len(), self.idempotency_key.len(), self.body_hash.len()];
        let fields = lengths.into_iter().filter(|length| *length > 0).map(|length| 1 + length_delimiter_len(length) + length);
        let turn = self.turn.as_ref().map_or(0, |turn| encoding::message::encoded_len(5, turn));
        fields.sum::<usize>() + encoding::message::encoded_len_repeated(4, &self.tasks) + turn
    }

    fn merge_field(&mut self, tag: u32, wire: WireType, input: &mut impl Buf, context: DecodeContext) -> Result<(), DecodeError> {
        match tag {
            1 => encoding::string::merge(wire, &mut self.tenant, input, context),
            2 => encoding::string::merge(wire, &mut self.idempotency_key, input, context),
            3 => encoding::bytes::merge(wire, &mut self.body_hash, input, context),
            4 => {
                if self.tasks.is_empty() {
                    self.tasks.reserve_exact(1);
                }
                encoding::message::merge_repeated(wire, &mut self.tasks, input, context)
            }
            5 => encoding::message::merge(wire, self.turn.get_or_insert_default(), input, context),
            _ => encoding::skip_field(wire, tag, input, context),
        }
    }

    fn clear(&mut self) {
        *self = Self::default();
    }
}

#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct TaskSpec {
    /// The task's 16-byte id.
    #[prost(bytes = "vec", tag = "1")]
    #[serde(deserialize_with = "json::id")]
    pub id: Vec<u8>,
    /// The task's name within its graph. Empty for none.
    #[prost(string, tag = "2")]
    pub name: String,
    /// The 16-byte id of the parent task. Empty for none.
    #[prost(bytes = "vec", tag = "3")]
    #[serde(deserialize_with = "json::id")]
    pub parent_id: Vec<u8>,
    #[prost(string, tag = "4")]
    pub task_type: String,
    /// The `task_data` JSON exactly as the client sent it. The state machine never parses it.
    #[prost(bytes = "vec", tag = "5")]
    #[serde(default = "json::null", deserialize_with = "json::raw")]
    pub payload: Vec<u8>,
    /// The task's priority, from -10 to 10. Higher priorities run first.
    #[prost(sint32, tag = "6")]
    pub priority: i32,
    #[prost(message, optional, tag = "7")]
    #[serde(default = "json::any_agent")]
    pub requirements: Option<Requirements>,
    /// The 16-byte ids of the task's dependencies. Names have already been resolved to ids.
    #[prost(bytes = "vec", repeated, tag = "8")]
    #[serde(deserialize_with = "json::ids")]
    pub dependencies: Vec<Vec<u8>>,
    #[prost(enumeration = "DependencyFailure", tag = "9")]
    #[serde(deserialize_with = "json::named::<DependencyFailure, _>")]
    pub on_dependency_failure: i32,
    /// If true, the failure of this child does not fail its parent.
    #[prost(bool, tag = "10")]
    pub optional: bool,
    /// The wall time before which the task must not start, or 0 for none.
    #[prost(uint64, tag = "11")]
    pub not_before_wall_us: u64,
    /// The wall time by which the task must end, or 0 for none.
    #[prost(uint64, tag = "12")]
    pub deadline_wall_us: u64,
    /// Maximum time that the task may wait in the `ready` status, or 0 for no limit.
    #[prost(uint64, tag = "13")]
    pub queue_ms: u64,
    /// Maximum duration of one attempt, or 0 for no limit.
    #[prost(uint64, tag = "14")]
    pub run_ms: u64,
    /// Maximum time from submission until the task ends, or 0 for no limit.
    #[prost(uint64, tag = "15")]
    pub total_ms: u64,
    #[prost(message, optional, tag = "16")]
    pub retry: Option<RetryPolicy>,
    #[prost(bool, tag = "17")]
    pub idempotent: bool,
    #[prost(bool, tag = "18")]
    pub preemptible: bool,
    /// The client's measure of the input size, used to predict the run time. 0 if unknown.
    #[prost(uint64, tag = "19")]
    pub size_hint: u64,
    #[prost(message, repeated, tag = "20")]
    #[serde(deserialize_with = "json::labels")]
    pub labels: Vec<Label>,
    #[prost(message, repeated, tag = "21")]
    #[serde(deserialize_with = "json::amounts")]
    pub cost_estimate: Vec<Amount>,
    /// The condition under which a graph completes. Set only on the graph's parent task.
    #[prost(message, optional, tag = "22")]
    pub join: Option<Join>,
    #[prost(message, optional, boxed, tag = "30")]
    pub start: Option<Box<StartRules>>,
    /// Names of the artefacts that the task needs as inputs. The task's dependencies have already been derived by matching these
    /// names with other tasks' `produces`, so both lists are stored only for display.
    #[prost(string, repeated, tag = "40")]
    pub consumes: Vec<String>,
    #[prost(string, repeated, tag = "41")]
    pub produces: Vec<String>,
    /// The client's estimate of how long an attempt takes, or 0 if unknown.
    #[prost(uint64, tag = "42")]
    pub expected_ms: u64,
    /// If true, this is a planning task, whose result is a graph of tasks to add to its parent. It must finish with a
    /// [`super::Plan`] command instead of an ordinary completion.
    #[prost(bool, tag = "43")]
    pub plans: bool,
    #[prost(message, optional, boxed, tag = "50")]
    pub sharing: Option<Box<Sharing>>,
    /// For a task with a deadline, the server's prediction of the time from submission until it ends. 0 if unknown.
    #[prost(uint64, tag = "51")]
    pub predicted_ms: u64,
    /// If true, the task releases its claims, concurrency key and locks whenever it is suspended.
    #[prost(bool, tag = "60")]
    pub releases_while_waiting: bool,
    /// True if the client has set the priority to 0, so that a child does not inherit its parent's. Ignored before machine
    /// version 11.
    #[prost(bool, tag = "61")]
    pub has_priority: bool,
    /// True if the client has set `retry` explicitly, although it equals the cluster's default. An agent's default for the task
    /// type then does not replace it. Ignored before machine version 12.
    #[prost(bool, tag = "62")]
    pub has_retry: bool,
    /// The warnings that the client attaches to the task. Only `Submit` uses them. Added in machine version 13.
    #[prost(message, repeated, tag = "63")]
    pub warnings: Vec<Warning>,
    /// True if a task with steps resumes although its budget has no room. Added in machine version 13.
    #[prost(bool, tag = "64")]
    pub resume_over_budget: bool,
    /// The version of the recipe, if the task may take the result of an equal task. Added in machine version 15.
    #[prost(string, tag = "65")]
    pub reuse: String,
}

#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RetryPolicy {
    /// Number of failed or timed-out attempts after which the task fails. Must be at least 1.
    #[prost(uint32, tag = "1")]
    pub max_attempts: u32,
    #[prost(uint64, tag = "2")]
    pub backoff_ms: u64,
    #[prost(uint32, tag = "3")]
    pub factor_milli: u32,
    #[prost(uint64, tag = "4")]
    pub max_backoff_ms: u64,
    /// Error codes that fail the task immediately, without a retry.
    #[prost(string, repeated, tag = "5")]
    pub non_retryable: Vec<String>,
}

#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Join {
    #[prost(enumeration = "JoinPolicy", tag = "1")]
    #[serde(deserialize_with = "json::named::<JoinPolicy, _>")]
    pub policy: i32,
    /// For `Quorum`, the number of children that must complete.
    #[prost(uint32, tag = "2")]
    pub count: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration, Deserialize)]
#[serde(rename_all = "snake_case")]
#[repr(i32)]
pub enum JoinPolicy {
    All = 0,
    Any = 1,
    Quorum = 2,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration, Deserialize)]
#[serde(rename_all = "snake_case")]
#[repr(i32)]
pub enum DependencyFailure {
    Fail = 0,
    Skip = 1,
    Run = 2,
}

/// Cancels a task and its children.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Cancel {
    #[prost(bytes = "vec", tag = "1")]
    #[serde(deserialize_with = "json::id")]
    pub task_id: Vec<u8>,
    /// If true, the attempt is revoked immediately instead of first asking the agent to stop.
    #[prost(bool, tag = "2")]
    pub kill: bool,
    #[prost(uint64, tag = "3")]
    pub grace_ms: u64,
}

/// Deletes an ended task with its descendants. A large tree takes several commands, the last of which deletes the task itself.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct DeleteTask {
    #[prost(bytes = "vec", tag = "1")]
    #[serde(deserialize_with = "json::id")]
    pub task_id: Vec<u8>,
}

/// Puts a live task back into the queue.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Reschedule {
    #[prost(bytes = "vec", tag = "1")]
    #[serde(deserialize_with = "json::id")]
    pub task_id: Vec<u8>,
    #[prost(string, repeated, tag = "2")]
    pub exclude_agents: Vec<String>,
    #[prost(sint32, optional, tag = "3")]
    pub priority: Option<i32>,
    #[prost(uint64, optional, tag = "4")]
    pub not_before_wall_us: Option<u64>,
}

/// Runs a failed or parked task again, with its count of failed attempts reset. For a graph that has ended, runs the tasks that
/// did not complete again.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Retry {
    #[prost(bytes = "vec", tag = "1")]
    #[serde(deserialize_with = "json::id")]
    pub task_id: Vec<u8>,
    /// JSON that replaces the task's data.
    #[prost(bytes = "vec", optional, tag = "2")]
    #[serde(deserialize_with = "json::present_raw")]
    pub payload: Option<Vec<u8>>,
    /// New limits for the task's budget, one for each unit (such as tokens or money) that should change.
    #[prost(message, repeated, tag = "3")]
    #[serde(deserialize_with = "json::amounts")]
    pub limits: Vec<Amount>,
    /// The number of the recorded step from which the task runs again, or 0 to continue where the task stopped.
    #[prost(uint32, tag = "4")]
    pub from_step: u32,
    #[prost(message, optional, tag = "5")]
    pub replacement: Option<super::Replacement>,
    /// If present, the command is applied only if its consequences have this mark. An empty mark asks for a preview. See
    /// `machine/src/dispatch/preview.rs`. Added in machine version 15.
    #[prost(string, optional, tag = "6")]
    pub preview: Option<String>,
}
