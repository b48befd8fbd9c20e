//! A task's recorded steps. Each step has a row, numbered in the order of recording, and a small index row to find it by id.

use prost::Message;

use super::{Reservation, TaskError, TaskRow};
use crate::command::{Amount, Ask, KeyRead, StepId, StepKind, StepState};

/// The label, set to `true`, of an agent that can replay steps. A task with steps requires it, because any other agent would
/// start from the beginning and pay for the steps again.
pub const STEPS_LABEL: &str = "taskquorum.steps";
/// The agent label, with the value `true`, which declares that the agent supports the newer (journal) format of recorded steps.
/// Once a task has a step in that format, only agents with this label can run it.
pub const JOURNAL_LABEL: &str = "taskquorum.journal";
/// The label with an agent's version. As a requirement, the value `!a|b` accepts every agent whose version is neither.
pub const VERSION_LABEL: &str = "taskquorum.version";

/// A recorded step, stored under [`super::key::step`]. Whenever the step's state changes, it is rewritten under a new, higher
/// number. A reader can therefore find all changes by fetching the numbers above the last one it saw.
#[derive(Clone, PartialEq, Message)]
pub struct StepRow {
    #[prost(message, optional, tag = "1")]
    pub id: Option<StepId>,
    #[prost(enumeration = "StepState", tag = "2")]
    pub state: i32,
    #[prost(uint32, tag = "3")]
    pub epoch: u32,
    #[prost(uint64, tag = "4")]
    pub revision: u64,
    #[prost(uint64, tag = "5")]
    pub wall_us: u64,
    /// The step's result, as JSON. Empty for a child task whose result is assembled from its own children's results.
    #[prost(bytes = "vec", tag = "6")]
    pub result: Vec<u8>,
    #[prost(message, optional, tag = "7")]
    pub error: Option<TaskError>,
    /// For a sleep, the cluster time at which it ends.
    #[prost(uint64, tag = "8")]
    pub until_cluster_us: u64,
    /// The 16-byte id of the child task that the step called. Empty for other steps.
    #[prost(bytes = "vec", tag = "9")]
    pub child_id: Vec<u8>,
    /// The cost that was charged for the step.
    #[prost(message, repeated, tag = "10")]
    pub cost: Vec<Amount>,
    #[prost(message, repeated, tag = "11")]
    pub reads: Vec<KeyRead>,
    /// True if the step has external side effects. Such a step is kept when the task is rolled back, because its effects cannot
    /// be undone.
    #[prost(bool, tag = "12")]
    pub is_effect: bool,
    /// The kind of call. This field and the next three are described in [`crate::command::Entry`].
    #[prost(enumeration = "StepKind", tag = "13")]
    pub kind: i32,
    #[prost(uint32, tag = "14")]
    pub called_after: u32,
    #[prost(message, optional, tag = "15")]
    pub parent: Option<StepId>,
    #[prost(bytes = "vec", tag = "16")]
    pub notes: Vec<u8>,
    /// The step's position in the order in which steps finished, which is the step number that it had when its result or error
    /// was recorded. 0 if the step has not finished. It can also be 0 for a step recorded by an older SDK, whose current number
    /// is then used instead.
    #[prost(uint32, tag = "17")]
    pub order: u32,
    /// JSON from which the SDK rebuilds the step's exception.
    #[prost(bytes = "vec", tag = "18")]
    pub error_details: Vec<u8>,
    /// Set if the task's function cancelled this step. The value is the `order` of the last finished step that the function had
    /// seen at that moment.
    #[prost(uint32, optional, tag = "19")]
    pub cancelled_after: Option<u32>,
    /// True if the step was reset to run again and has not recorded a new result or error since.
    #[prost(bool, tag = "20")]
    pub reopened: bool,
    #[prost(bool, tag = "21")]
    pub reopens_at_retry: bool,
    #[prost(message, optional, boxed, tag = "22")]
    pub question: Option<Box<AskedQuestion>>,
    /// The cluster time at which an answer, a signal or a child's outcome arrived. It is 0 for other steps.
    #[prost(uint64, tag = "23")]
    pub arrived_cluster_us: u64,
    /// True for an effect that a retry or fork from a step has kept, until the row is reopened or recorded again. Added in machine
    /// version 13.
    #[prost(bool, tag = "24")]
    pub rewound: bool,
    /// For the step of a map, the length of its list. `child_id` is then the map's id. Added in machine version 15.
    #[prost(uint32, tag = "25")]
    pub map_size: u32,
}

impl StepRow {
    pub fn is_map(&self) -> bool {
        self.map_size > 0
    }

    /// Returns whether the step was recorded by an older SDK, which does not record the kind and order of steps.
    pub fn is_old(&self) -> bool {
        self.kind() == StepKind::Unspecified
    }

    /// Returns this step's position in the order in which the task's steps finished, or `None` if it has not finished. `number`
    /// is the step number under which the row is stored.
    pub fn outcome_order(&self, number: u32) -> Option<u32> {
        self.state().has_outcome().then_some(if self.order > 0 { self.order } else { number })
    }

    /// Builds the index row that points to this row under `number`.
    pub fn index(&self, number: u32) -> StepIndexRow {
        StepIndexRow { number, state: self.state, is_marked: self.cancelled_after.is_some() || self.reopens_at_retry }
    }
}

/// The question that a recorded step asked.
#[derive(Clone, PartialEq, Message)]
pub struct AskedQuestion {
    /// The question's id, which is the number that its row had when it was asked. It is unique within the task.
    #[prost(uint32, tag = "1")]
    pub id: u32,
    #[prost(message, optional, tag = "2")]
    pub ask: Option<Ask>,
    #[prost(uint64, tag = "3")]
    pub asked_wall_us: u64,
    /// If the answer was a signal sent to this particular task, that signal's sequence number. 0 for any other answer.
    #[prost(uint64, tag = "4")]
    pub signal_sequence: u64,
    /// True if the step received a signal but was then cancelled, so that the signal was put back in the task's queue.
    #[prost(bool, tag = "5")]
    pub signal_returned: bool,
    /// True if the answer was a signal sent to the whole tenant. Always false before machine version 11.
    #[prost(bool, tag = "6")]
    pub took_broadcast: bool,
    /// The value of [`super::Dialogue::change`] when the question was asked. Always empty before machine version 15.
    #[prost(string, tag = "7")]
    pub change: String,
    /// True if the deadline passed, so that the result is the question's `otherwise`. Always false before machine version 15.
    #[prost(bool, tag = "8")]
    pub timed_out: bool,
}

/// Maps a step's id to its current number and state. Stored under [`super::key::step_index`].
#[derive(Clone, Copy, PartialEq, Message)]
pub struct StepIndexRow {
    #[prost(uint32, tag = "1")]
    pub number: u32,
    #[prost(enumeration = "StepState", tag = "2")]
    pub state: i32,
    /// True if the step was cancelled or is flagged to run again when the task is retried. A retry must then examine the step's
    /// full row, whatever its state.
    #[prost(bool, tag = "3")]
    pub is_marked: bool,
}

/// The summary of a task's steps that is kept in the task's row. Absent for a task that has never had a step.
#[derive(Clone, PartialEq, Message)]
pub struct Steps {
    /// A counter that increases whenever steps are deleted.
    #[prost(uint32, tag = "1")]
    pub generation: u32,
    /// The number of the newest step row. Numbers start at 1.
    #[prost(uint32, tag = "2")]
    pub last_number: u32,
    /// Number of step rows. `bytes` is the total size of their values.
    #[prost(uint32, tag = "3")]
    pub count: u32,
    #[prost(uint64, tag = "4")]
    pub bytes: u64,
    /// Number of awaited children that are still live. `calls_ended` counts those that have ended over the task's lifetime.
    #[prost(uint32, tag = "5")]
    pub calls_open: u32,
    #[prost(uint64, tag = "6")]
    pub calls_ended: u64,
    /// The suspended task wakes up when `calls_ended` reaches this value. It is set by the `AwaitSteps` command.
    #[prost(uint64, tag = "7")]
    pub calls_awaited: u64,
    /// The epoch of the last `AwaitSteps` command, used to recognize a retry of that request.
    #[prost(uint32, tag = "8")]
    pub awaited_epoch: u32,
    /// The steps of the current attempt that have reserved budget or quota and whose actual cost has not been charged yet.
    #[prost(message, repeated, tag = "9")]
    pub open: Vec<OpenStep>,
    /// The total cost charged for the task's steps. `lost` is the part of that total for steps that were still running when their
    /// attempt ended.
    #[prost(message, repeated, tag = "10")]
    pub spent: Vec<Amount>,
    #[prost(message, repeated, tag = "11")]
    pub lost: Vec<Amount>,
    /// The budget that the task's next step needs. See `AwaitSteps`.
    #[prost(message, repeated, tag = "12")]
    pub needs: Vec<Amount>,
    /// The number of the first step that was recorded after the task read a key, or 0 for none. If such a key changes, this step
    /// and all later steps are rolled back.
    #[prost(uint32, tag = "13")]
    pub reads_from_number: u32,
    /// The number of the task's first step in the newer (journal) format, or 0 for none. A task with such a step can run only on
    /// agents with [`JOURNAL_LABEL`].
    #[prost(uint32, tag = "14")]
    pub first_entry_number: u32,
    /// The highest `called_after` value among the task's steps. If a step's `order` is at most this value, the task's function
    /// saw that step finish and went on to call another step.
    #[prost(uint32, tag = "15")]
    pub called_after_max: u32,
    /// The epoch of the newest `RecordSteps` command that had a sequence number. `record_sequence` is that number.
    #[prost(uint32, tag = "16")]
    pub record_epoch: u32,
    #[prost(uint64, tag = "17")]
    pub record_sequence: u64,
    /// True if cancelling the task gives it one more attempt, in which its function can clean up. It is set when the task is
    /// suspended, and when an attempt of a task with recorded steps fails or is lost.
    #[prost(bool, tag = "18")]
    pub may_clean_up: bool,
    /// The value of `last_number` when the newest checkpoint was saved.
    #[prost(uint32, tag = "19")]
    pub checkpoint_number: u32,
    /// Number of times that a retry or fork has changed the task's data while it had steps.
    #[prost(uint32, tag = "20")]
    pub data_version: u32,
    /// Number of times that the task's steps were rolled back because a key that it read had changed, since the last manual
    /// retry. Completing a step normally resets the task's failure count. These failures are not reset, because the task is only
    /// redoing the steps that were rolled back.
    #[prost(uint32, tag = "21")]
    pub stale_rollbacks: u32,
    /// The ceiling of the step whose estimate is `needs`. It has no effect while `needs` is empty.
    #[prost(message, repeated, tag = "22")]
    pub ceiling: Vec<Amount>,
    /// The version of the agent that last recorded a step.
    #[prost(string, tag = "23")]
    pub version: String,
    /// Set while [`VERSION_LABEL`] keeps the task away from the versions that have handed it back.
    #[prost(message, optional, boxed, tag = "24")]
    pub handed_back: Option<Box<crate::command::HandBack>>,
    #[prost(message, repeated, tag = "25")]
    pub own_writes: Vec<OwnWrites>,
    /// The smallest part of the budget that the waiting step accepts. It is empty if the step needs its whole `ceiling`.
    #[prost(message, repeated, tag = "26")]
    pub least_share: Vec<Amount>,
    /// The value of `checkpoint_number` at the last retry or fork from a step. Always `None` before machine version 14.
    #[prost(uint32, optional, tag = "27")]
    pub rewound_after: Option<u32>,
    /// The value of `last_number` when a task with claims last started from the beginning. The steps up to it are kept effects
    /// and answers. Added in machine version 14, like the next field.
    #[prost(uint32, tag = "28")]
    pub restarted_after: u32,
    #[prost(message, repeated, tag = "29")]
    pub reads: Vec<TrackedRead>,
    /// Number of effects that the current attempt has begun and that have no outcome yet. Added in machine version 14.
    #[prost(uint32, tag = "30")]
    pub open_effects: u32,
    /// The latest write that was refused because of a stale read. Added in machine version 15.
    #[prost(message, optional, boxed, tag = "31")]
    pub refused_write: Option<Box<RefusedWrite>>,
    /// The reads from before `ForgetSteps`, newest first. They cannot become stale, but their values may live on in the checkpoint,
    /// so a write to such a key is still checked. Added in machine version 15.
    #[prost(message, repeated, tag = "32")]
    pub forgotten_reads: Vec<TrackedRead>,
    /// The value of `calls_ended` when the task last had no open call. Added in machine version 15, like the next fields.
    #[prost(uint64, tag = "33")]
    pub calls_before_wait: u64,
    /// The ids of the first graphs that the task has called since then.
    #[prost(bytes = "vec", repeated, tag = "34")]
    pub awaited_graphs: Vec<Vec<u8>>,
    /// True if retention has deleted a child of one of the task's maps.
    #[prost(bool, tag = "35")]
    pub has_lost_children: bool,
    /// Number of children that the task's maps have created.
    #[prost(uint64, tag = "36")]
    pub map_children: u64,
    /// True if one of those has had children of its own.
    #[prost(bool, tag = "37")]
    pub has_deep_maps: bool,
}

#[derive(Clone, PartialEq, Message)]
pub struct RefusedWrite {
    #[prost(string, tag = "1")]
    pub key: String,
    /// The attempt that sent the write.
    #[prost(uint32, tag = "2")]
    pub epoch: u32,
}

/// A task's latest read of one key.
#[derive(Clone, PartialEq, Message)]
pub struct TrackedRead {
    #[prost(string, tag = "1")]
    pub key: String,
    #[prost(uint64, tag = "2")]
    pub revision: u64,
    /// The number of the first step that rests on the read.
    #[prost(uint32, tag = "3")]
    pub from_number: u32,
    #[prost(enumeration = "ReadState", tag = "4")]
    pub state: i32,
    /// The reads of this key that were recorded up to this step number are settled. 0 if none is.
    #[prost(uint32, tag = "5")]
    pub settled_number: u32,
    /// True if the task's checkpoint rests on a settled read of this key.
    #[prost(bool, tag = "6")]
    pub is_in_checkpoint: bool,
    /// A rollback from this step number or an earlier one would repeat an update by the task or a descendant. 0 if none would.
    #[prost(uint32, tag = "7")]
    pub written_number: u32,
    /// True if a descendant has written the key since this read. Added in machine version 15.
    #[prost(bool, tag = "8")]
    pub is_written_below: bool,
}

impl TrackedRead {
    /// Returns whether a change of the key is a conflict.
    pub fn is_open(&self) -> bool {
        self.state() != ReadState::Closed
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum ReadState {
    Open = 0,
    /// The task has written the key without settling the read.
    Overwritten = 1,
    /// The key has changed and the task's policy accepts that, so a replay reads the old revision.
    Accepted = 2,
    /// The read is settled, or its steps were rolled back.
    Closed = 3,
}

impl Steps {
    /// Returns whether the task has ever recorded a step in the newer (journal) format, which includes the step's kind and order.
    pub fn has_entries(&self) -> bool {
        self.first_entry_number > 0
    }
}

#[derive(Clone, PartialEq, Message)]
pub struct OpenStep {
    #[prost(message, optional, tag = "1")]
    pub id: Option<StepId>,
    #[prost(uint32, tag = "2")]
    pub round: u32,
    #[prost(message, repeated, tag = "3")]
    pub estimate: Vec<Amount>,
    #[prost(message, optional, tag = "4")]
    pub reservation: Option<Reservation>,
    /// The quota that the step uses, or empty for none. `quota_revision` is the revision at which that quota was created.
    #[prost(string, tag = "5")]
    pub quota: String,
    #[prost(uint64, tag = "6")]
    pub quota_revision: u64,
    /// The cluster time at which the quota's rate limits allow this step to start.
    #[prost(uint64, tag = "7")]
    pub starts_cluster_us: u64,
    /// True once the agent has been allowed to make the call.
    #[prost(bool, tag = "8")]
    pub is_running: bool,
    /// True if the step does not count toward the quota's concurrency limit, because the step that encloses it already does. See
    /// `BeginStep::borrows`.
    #[prost(bool, tag = "20")]
    pub borrows: bool,
}

impl TaskRow {
    /// Returns the amounts to reserve when the task enters the queue: its estimate minus what its steps have already cost, but at
    /// least what its next step needs.
    pub fn to_reserve(&self) -> Vec<Amount> {
        let mut amounts = self.cost_estimate.clone();
        let Some(steps) = &self.steps else { return amounts };
        let of = |list: &[Amount], name: &str| list.iter().find(|other| other.name == name).map_or(0, |other| other.amount);
        for Amount { name, amount } in &mut amounts {
            *amount = amount.saturating_sub(of(&steps.spent, name)).max(of(&steps.needs, name));
        }
        let unestimated = |need: &&Amount| self.cost_estimate.iter().all(|known| known.name != need.name);
        amounts.extend(steps.needs.iter().filter(unestimated).cloned());
        amounts
    }

    /// Returns whether `child` counts when deciding if this parent task completes. It counts if it was submitted together with
    /// the parent, or was added by an attempt of the parent that is still running or has completed.
    pub fn joins(&self, child: &TaskRow) -> bool {
        child.call.is_none() && self.joins_epoch(child.parent_epoch)
    }

    /// Returns whether the task is the parent of a graph that another task awaits. It never runs, unlike a child that expands.
    pub fn is_awaited_graph(&self) -> bool {
        self.call.is_some() && self.join.is_some() && self.attempts == 0
    }

    /// Returns whether the children that this task added in the attempt with this `epoch` count when deciding if the task
    /// completes. This does not apply to children that the task awaits as steps, which never count.
    pub fn joins_epoch(&self, epoch: u32) -> bool {
        let completed = self.result_bytes > 0 && epoch == self.finished_epoch;
        epoch == 0 || (self.join.is_some() && (epoch == self.epoch || completed))
    }
}

/// A task's latest writes to one key, between which nobody else has written it.
#[derive(Clone, PartialEq, Message)]
pub struct OwnWrites {
    #[prost(string, tag = "1")]
    pub key: String,
    /// The key's revision before these writes, or 0 if it did not exist.
    #[prost(uint64, tag = "2")]
    pub before: u64,
    /// The revision of the first of these writes.
    #[prost(uint64, tag = "3")]
    pub first: u64,
    /// The key's revision after these writes, or 0 if they have deleted it.
    #[prost(uint64, tag = "4")]
    pub after: u64,
    /// The idempotency key of the last of these writes. From machine version 15 on, they include those of descendants.
    #[prost(string, tag = "5")]
    pub idempotency_key: String,
    /// The task and the step that have made the last of these writes.
    #[prost(bytes = "vec", tag = "6")]
    pub origin: Vec<u8>,
}
