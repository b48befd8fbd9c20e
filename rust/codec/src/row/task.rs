//! The stored row of a task, and the statuses that a task can have.

use prost::{Enumeration, Message};

use super::{Cf, Dialogue, ReadError, Reservation, Spending, StateRead, Steps, TimelineEvent, ValueKind, decode, key};
use crate::command::{Amount, Join, KeyRead, Label, Requirements, RetryPolicy, Sharing, StartRules, StepId, Warning};
use crate::id::TaskId;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Enumeration)]
#[repr(i32)]
pub enum Status {
    Blocked = 0,
    Delayed = 1,
    Waiting = 2,
    Ready = 3,
    Assigned = 4,
    Running = 5,
    Cancelling = 6,
    InputRequired = 7,
    Parked = 8,
    Completed = 9,
    Failed = 10,
    Skipped = 11,
    Cancelled = 12,
}

impl Status {
    pub const ALL: [Status; 13] = [
        Status::Blocked,
        Status::Delayed,
        Status::Waiting,
        Status::Ready,
        Status::Assigned,
        Status::Running,
        Status::Cancelling,
        Status::InputRequired,
        Status::Parked,
        Status::Completed,
        Status::Failed,
        Status::Skipped,
        Status::Cancelled,
    ];

    /// Returns the name used in the API.
    pub fn name(self) -> &'static str {
        match self {
            Status::Blocked => "blocked",
            Status::Delayed => "delayed",
            Status::Waiting => "waiting",
            Status::Ready => "ready",
            Status::Assigned => "assigned",
            Status::Running => "running",
            Status::Cancelling => "cancelling",
            Status::InputRequired => "input_required",
            Status::Parked => "parked",
            Status::Completed => "completed",
            Status::Failed => "failed",
            Status::Skipped => "skipped",
            Status::Cancelled => "cancelled",
        }
    }

    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|s| s.name() == name)
    }

    /// Returns true for completed, failed, skipped and cancelled. Tasks in these statuses are kept only in the store, not in
    /// memory.
    #[inline]
    pub fn ended(self) -> bool {
        matches!(self, Status::Completed | Status::Failed | Status::Skipped | Status::Cancelled)
    }

    /// Returns true if a task in this status is held by an agent and uses that agent's resources.
    #[inline]
    pub fn held(self) -> bool {
        matches!(self, Status::Assigned | Status::Running | Status::Cancelling)
    }
}

/// A task. Its checkpoint and logs have their own rows, and so do its payload and result unless they are small. Rarely used fields
/// are boxed, because every command copies the rows that it touches.
#[derive(Clone, PartialEq, Message)]
pub struct TaskRow {
    #[prost(string, tag = "1")]
    pub tenant: String,
    #[prost(string, tag = "2")]
    pub name: String,
    #[prost(bytes = "vec", tag = "3")]
    pub parent_id: Vec<u8>,
    #[prost(string, tag = "4")]
    pub task_type: String,
    #[prost(enumeration = "Status", tag = "5")]
    pub status: i32,
    #[prost(string, tag = "6")]
    pub assigned_agent_id: String,
    /// The wall time at which the task was created. The next two fields are 0 until the task has started or ended.
    #[prost(uint64, tag = "7")]
    pub created_wall_us: u64,
    #[prost(uint64, tag = "8")]
    pub started_wall_us: u64,
    #[prost(uint64, tag = "9")]
    pub completed_wall_us: u64,
    #[prost(bytes = "vec", repeated, tag = "10")]
    pub dependencies: Vec<Vec<u8>>,
    #[prost(sint32, tag = "11")]
    pub priority: i32,
    /// Number of attempts that failed, timed out or were lost.
    #[prost(uint32, tag = "12")]
    pub retry_count: u32,
    #[prost(uint32, tag = "13")]
    pub epoch: u32,
    /// The revision at which the task was last changed.
    #[prost(uint64, tag = "14")]
    pub revision: u64,
    #[prost(message, optional, tag = "15")]
    pub requirements: Option<Requirements>,
    #[prost(uint64, tag = "16")]
    pub not_before_wall_us: u64,
    #[prost(uint64, tag = "17")]
    pub deadline_wall_us: u64,
    #[prost(uint64, tag = "18")]
    pub queue_ms: u64,
    #[prost(uint64, tag = "19")]
    pub run_ms: u64,
    #[prost(uint64, tag = "20")]
    pub total_ms: u64,
    #[prost(message, optional, tag = "21")]
    pub retry: Option<RetryPolicy>,
    #[prost(message, repeated, tag = "22")]
    pub labels: Vec<Label>,
    #[prost(enumeration = "crate::command::DependencyFailure", tag = "23")]
    pub on_dependency_failure: i32,
    #[prost(bool, tag = "24")]
    pub optional: bool,
    #[prost(bool, tag = "25")]
    pub idempotent: bool,
    #[prost(bool, tag = "26")]
    pub preemptible: bool,
    #[prost(uint64, tag = "27")]
    pub size_hint: u64,
    #[prost(message, optional, tag = "28")]
    pub join: Option<Join>,
    /// The revision at which the task was submitted (`submit_index`). It orders tasks of equal priority and is kept across
    /// retries.
    #[prost(uint64, tag = "29")]
    pub submit_revision: u64,
    /// The task's position in its `Submit` command, which breaks ties in `submit_revision`.
    #[prost(uint32, tag = "30")]
    pub submit_position: u32,
    #[prost(bytes = "vec", tag = "31")]
    pub body_hash: Vec<u8>,
    #[prost(message, optional, boxed, tag = "32")]
    pub error: Option<Box<TaskError>>,
    /// The task's progress, in basis points.
    #[prost(uint32, tag = "33")]
    pub progress_bp: u32,
    #[prost(string, tag = "34")]
    pub progress_message: String,
    /// The cluster time from which the total timeout is measured. This and the next three fields are 0 when they do not apply.
    #[prost(uint64, tag = "35")]
    pub created_cluster_us: u64,
    #[prost(uint64, tag = "36")]
    pub ready_cluster_us: u64,
    #[prost(uint64, tag = "37")]
    pub assigned_cluster_us: u64,
    /// The time from which the attempt's run counts. It lies in the future while the agent is loading the task's function.
    #[prost(uint64, tag = "38")]
    pub started_cluster_us: u64,
    /// The cluster time at which a task that is backing off or sleeping becomes ready.
    #[prost(uint64, tag = "39")]
    pub delayed_until_cluster_us: u64,
    /// The cluster time at which a task that is being cancelled is killed.
    #[prost(uint64, tag = "40")]
    pub grace_until_cluster_us: u64,
    /// Number of attempts that failed or timed out, which counts toward `max_attempts`.
    #[prost(uint32, tag = "41")]
    pub failures: u32,
    /// Number of attempts that have been assigned so far, including the current one.
    #[prost(uint32, tag = "42")]
    pub attempts: u32,
    /// The distinct agents that were lost while running this task. Before machine version 5, the task is parked once three agents
    /// are listed.
    #[prost(string, repeated, tag = "43")]
    pub lost_agents: Vec<String>,
    #[prost(string, repeated, tag = "44")]
    pub excluded_agents: Vec<String>,
    /// For a blocked task, the number of dependencies that have not ended.
    #[prost(uint32, tag = "45")]
    pub open_dependencies: u32,
    /// Number of child tasks that decide whether this task completes. The next three fields count those children by how they
    /// ended.
    #[prost(uint32, tag = "46")]
    pub children: u32,
    #[prost(uint32, tag = "47")]
    pub children_completed: u32,
    #[prost(uint32, tag = "48")]
    pub children_ended: u32,
    /// Number of required children that failed, were skipped or were cancelled.
    #[prost(uint32, tag = "49")]
    pub children_failed: u32,
    /// Size of the task's stored payload, in bytes.
    #[prost(uint64, tag = "50")]
    pub payload_bytes: u64,
    #[prost(uint64, tag = "51")]
    pub result_bytes: u64,
    /// The components of the score for which the scheduler chose the task's latest agent. The `explain` command displays them.
    /// See also `instead_of`.
    #[prost(sint32, repeated, tag = "52")]
    pub score_terms: Vec<i32>,
    /// Up to 64 of the task's events, oldest first. When the list is full, events are dropped from the middle.
    #[prost(message, repeated, tag = "53")]
    pub timeline: Vec<TimelineEvent>,
    #[prost(message, repeated, tag = "54")]
    pub cost_estimate: Vec<Amount>,
    #[prost(message, repeated, tag = "55")]
    pub cost: Vec<Amount>,
    /// True if the task has a stored checkpoint.
    #[prost(bool, tag = "56")]
    pub has_checkpoint: bool,
    /// The agent whose report ended the last attempt. Together with `finished_epoch`, it is used to recognize a duplicate of that
    /// report.
    #[prost(string, tag = "57")]
    pub finished_by: String,
    #[prost(uint32, tag = "58")]
    pub finished_epoch: u32,
    /// The `agent_epoch` of the agent that holds the task.
    #[prost(uint64, tag = "59")]
    pub assigned_agent_epoch: u64,
    /// The payload, if it is small and was written at machine version 10 or later. Read it with [`TaskRow::value`].
    #[prost(bytes = "vec", tag = "60")]
    pub payload: Vec<u8>,
    /// The result, under the same conditions as `payload`.
    #[prost(bytes = "vec", tag = "61")]
    pub result: Vec<u8>,
    #[prost(message, optional, boxed, tag = "70")]
    pub start: Option<Box<StartRules>>,
    /// The cluster time at which the scheduler last revoked the task from an agent, or 0 for never.
    #[prost(uint64, tag = "71")]
    pub moved_cluster_us: u64,
    /// The epoch of the parent's attempt that added this task, or 0 if it was submitted together with its parent.
    #[prost(uint32, tag = "80")]
    pub parent_epoch: u32,
    #[prost(string, repeated, tag = "81")]
    pub consumes: Vec<String>,
    #[prost(string, repeated, tag = "82")]
    pub produces: Vec<String>,
    #[prost(uint64, tag = "83")]
    pub expected_ms: u64,
    #[prost(bool, tag = "84")]
    pub plans: bool,
    /// The 16-byte id of the speculative copy (clone) of this task that is running on another agent. Empty for none.
    #[prost(bytes = "vec", tag = "72")]
    pub clone_id: Vec<u8>,
    /// If this task is a speculative copy (clone) of another task, the 16-byte id of that task. The payload and checkpoint are
    /// stored only with the original.
    #[prost(bytes = "vec", tag = "73")]
    pub clone_of: Vec<u8>,
    /// The agent with the second best score when the task was last assigned, or empty if there was none. The components of its
    /// score follow those of the chosen agent in `score_terms`.
    #[prost(string, tag = "90")]
    pub instead_of: String,
    /// The agent that has received this queued task in advance, and will start it as soon as it has a free slot. Empty for none.
    #[prost(string, tag = "100")]
    pub ahead_agent_id: String,
    #[prost(message, optional, boxed, tag = "110")]
    pub sharing: Option<Box<Sharing>>,
    /// True while the task holds the resources in `sharing`, which is from entering the queue until its attempt ends.
    #[prost(bool, tag = "111")]
    pub admitted: bool,
    /// The kind of resource, such as a budget or quota, that this task is waiting for before it can be assigned. `held_back_by`
    /// names the resource.
    #[prost(enumeration = "HeldBack", tag = "112")]
    pub held_back: i32,
    #[prost(string, tag = "113")]
    pub held_back_by: String,
    /// The cluster time at which the task obtained the shared resources that it was waiting for, or 0 if it did not have to wait.
    #[prost(uint64, tag = "114")]
    pub admitted_cluster_us: u64,
    /// The amounts that the task has reserved in its budgets while it is queued or running. `quota` is the quota that it is
    /// using.
    #[prost(message, optional, boxed, tag = "120")]
    pub reservation: Option<Box<Reservation>>,
    #[prost(string, tag = "121")]
    pub quota: String,
    /// The revision at which the task's quota was created, which distinguishes it from a later quota with the same name.
    #[prost(uint64, tag = "122")]
    pub quota_revision: u64,
    /// With `conflict_position`, identifies the open conflict in which the task is waiting. 0 for none.
    #[prost(uint64, tag = "126")]
    pub conflict_revision: u64,
    #[prost(uint32, tag = "127")]
    pub conflict_position: u32,
    #[prost(message, optional, boxed, tag = "140")]
    pub dialogue: Option<Box<Dialogue>>,
    /// True once bidding for the task is over or has proved impossible, after which it is queued normally.
    #[prost(bool, tag = "141")]
    pub negotiated: bool,
    /// True if the task is predicted to miss its deadline and a conflict has been recorded for that.
    #[prost(bool, tag = "142")]
    pub expected_late: bool,
    /// The `Progress::sequence` of the newest report from the current attempt.
    #[prost(uint64, tag = "150")]
    pub progress_sequence: u64,
    /// Number of consecutive attempts that started and were then lost with their agent. Saving a checkpoint resets it.
    #[prost(uint32, tag = "151")]
    pub losses: u32,
    /// True if the task's last attempt was lost. The next agent must then wait for the cluster to confirm its start report before
    /// it runs the task, so that another crash is counted.
    #[prost(bool, tag = "152")]
    pub confirm_start: bool,
    /// True if the task is suspected of crashing agents, and would be parked if one more attempt were lost. Its next attempt runs
    /// alone on an agent, so that a crash can be attributed to the right task.
    #[prost(bool, tag = "153")]
    pub suspect: bool,
    #[prost(message, optional, boxed, tag = "180")]
    pub holding: Option<Box<super::Holding>>,
    /// True if the task releases its resource claims, concurrency key and locks whenever it is suspended.
    #[prost(bool, tag = "181")]
    pub releases_while_waiting: bool,
    #[prost(message, optional, boxed, tag = "160")]
    pub steps: Option<Box<Steps>>,
    /// If the parent task started this task and awaits its result as a step, the id of that step. Such a child does not count
    /// toward the parent's `join` rule.
    #[prost(message, optional, boxed, tag = "161")]
    pub call: Option<Box<StepId>>,
    /// True if the task was cancelled while suspended. It gets a last attempt to clean up, and is cancelled by
    /// `grace_until_cluster_us` at the latest.
    #[prost(bool, tag = "170")]
    pub cancel_requested: bool,
    /// True if the task has a [`WarningsRow`].
    #[prost(bool, tag = "171")]
    pub has_warnings: bool,
    /// The 16-byte id of the task that this one was forked from. Empty for none.
    #[prost(bytes = "vec", tag = "172")]
    pub forked_from: Vec<u8>,
    /// True if the task may have a [`super::BlobUseRow`].
    #[prost(bool, tag = "173")]
    pub has_blobs: bool,
    #[prost(message, optional, boxed, tag = "190")]
    pub spending: Option<Box<Spending>>,
    /// The revision at which the task was last reopened, or last began to wait for a reopened dependency. 0 for never.
    #[prost(uint64, tag = "200")]
    pub restart_revision: u64,
    /// True if a dependency was reopened while this task was running or parked. Its next attempt starts from the beginning.
    #[prost(bool, tag = "201")]
    pub has_old_inputs: bool,
    /// For a task in a graph, the range of `submit_position` that contains all siblings that depend on it. Absent if the task was
    /// created before machine version 11.
    #[prost(message, optional, tag = "202")]
    pub dependent_positions: Option<Positions>,
    /// The scheduled run or the turn to which the task belongs.
    #[prost(message, optional, tag = "203")]
    pub run: Option<OrderedRun>,
    /// The keys that the task had read when it saved its checkpoint.
    #[prost(message, repeated, tag = "204")]
    pub checkpoint_reads: Vec<KeyRead>,
    /// True if the task has replaced its steps with a checkpoint, so that the work before that point cannot be rolled back.
    #[prost(bool, tag = "205")]
    pub has_forgotten_steps: bool,
    /// The revision at which the task was last reopened after it had ended, or 0.
    #[prost(uint64, tag = "206")]
    pub reopen_revision: u64,
    /// The entries of `excluded_agents` that were added because those agents declined to bid.
    #[prost(string, repeated, tag = "207")]
    pub declined_by: Vec<String>,
    /// The entries of `excluded_agents` that keep an awarded task for its winner while it waits in the queue.
    #[prost(string, repeated, tag = "208")]
    pub outbid: Vec<String>,
    /// The client's own requirement for the agent's version, while a pin or a hand-back replaces it. Empty if there was none.
    #[prost(string, optional, tag = "209")]
    pub requested_version: Option<String>,
    /// The cluster time at which to look for an idle agent again, while the task waits to run alone. 0 before machine version 12.
    #[prost(uint64, tag = "210")]
    pub idle_search_cluster_us: u64,
    /// The effects that the task's journal does not list, such as those of its descendants. It is `None` until the task first
    /// gets a child or forgets its steps, and is always `None` before machine version 12.
    #[prost(message, optional, boxed, tag = "211")]
    pub effects: Option<Box<super::UnlistedEffects>>,
    /// Size of the task's checkpoint. 0 if it was saved before machine version 12.
    #[prost(uint64, tag = "212")]
    pub checkpoint_bytes: u64,
    /// The wall time at which the schedule was due, or 0 if no schedule submitted the task. Children and forks inherit it.
    #[prost(uint64, tag = "213")]
    pub due_wall_us: u64,
    /// True if the client explicitly submitted a `retry` that equals the cluster's default. Without this flag, the policy would
    /// look unset, and the agent's default for the task type would replace it.
    #[prost(bool, tag = "214")]
    pub has_retry: bool,
    /// True if `retry` was copied from the defaults of the task's latest agent, instead of being submitted with the task.
    #[prost(bool, tag = "215")]
    pub has_agent_retry: bool,
    #[prost(bool, tag = "216")]
    pub has_agent_run_ms: bool,
    /// For a fork of a turn, the name of the original's session. The fork itself belongs to no session.
    #[prost(string, tag = "217")]
    pub forked_session: String,
    /// True if a task with steps resumes although its budget has no room. Added in machine version 13.
    #[prost(bool, tag = "218")]
    pub resume_over_budget: bool,
    /// Number of times that a stale read has queued the task again without a failure. Added in machine version 14.
    #[prost(uint32, tag = "219")]
    pub stale_reruns: u32,
    /// The devices of its agent that the current attempt uses, as a bit set. Added in machine version 14.
    #[prost(uint64, tag = "220")]
    pub devices: u64,
    /// Set once a plan of this planning task has been refused. Added in machine version 14.
    #[prost(message, optional, boxed, tag = "221")]
    pub plan_refusals: Option<Box<PlanRefusals>>,
    /// Added in machine version 15.
    #[prost(message, optional, boxed, tag = "222")]
    pub memory: Option<Box<super::MemoryEntries>>,
    /// Set for the child of a map. Added in machine version 15, like the next fields.
    #[prost(message, optional, boxed, tag = "223")]
    pub map: Option<Box<super::MapMembership>>,
    /// True for an awaited child whose result did not fit into its parent's journal.
    #[prost(bool, tag = "224")]
    pub keeps_result: bool,
    /// True if an optional child has not completed.
    #[prost(bool, tag = "225")]
    pub has_failed_options: bool,
    #[prost(message, optional, boxed, tag = "226")]
    pub reuse: Option<Box<super::Reuse>>,
}

#[derive(Clone, PartialEq, Message)]
pub struct PlanRefusals {
    /// Number of refusals since the last manual retry. Completing a step does not reset these failures.
    #[prost(uint32, tag = "1")]
    pub count: u32,
    /// The faults of the last plan that the task had to make again.
    #[prost(string, tag = "2")]
    pub faults: String,
}

/// A range of positions among the children of one task. It includes `start` and excludes `end`.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Positions {
    #[prost(uint32, tag = "1")]
    pub start: u32,
    #[prost(uint32, tag = "2")]
    pub end: u32,
}

/// Identifies one run of a schedule or one turn of a session, which consists of the submitted task and all its descendants.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Message)]
pub struct OrderedRun {
    /// The row key of the schedule or session. A schedule or session that is recreated under the same name gets the same key.
    #[prost(bytes = "vec", tag = "1")]
    pub schedule: Vec<u8>,
    /// The revision at which the run was submitted or last retried. Runs execute in this order.
    #[prost(uint64, tag = "2")]
    pub turn: u64,
}

impl OrderedRun {
    /// Returns the session's name if this value identifies a turn of a session, or `None` if it identifies a run of a schedule.
    pub fn session(&self) -> Option<&str> {
        key::conversation_name(&self.schedule).map(|(_, name)| name)
    }
}

impl TaskRow {
    /// Returns the name of the task's session if the task is a turn. Returns `None` for any other task, including a turn's
    /// descendants and speculative clones.
    #[inline]
    pub fn session(&self) -> Option<&str> {
        self.run.as_ref().filter(|_| self.parent_id.is_empty() && self.clone_of.is_empty())?.session()
    }

    /// Returns whether the task may have used its inputs. A fork has steps before its first attempt.
    pub fn has_work(&self) -> bool {
        self.attempts > 0 || self.steps.is_some() || self.hit().is_some()
    }

    /// The task's work is outdated if the `reopen_revision` of a dependency is later than this revision.
    pub fn inputs_revision(&self) -> u64 {
        self.restart_revision.max(self.submit_revision)
    }

    /// Returns whether the task declares resources in `reads` or `writes`.
    pub fn has_claims(&self) -> bool {
        self.sharing.as_ref().is_some_and(|sharing| !sharing.reads.is_empty() || !sharing.writes.is_empty())
    }

    /// Returns the task's value of the given kind if it is stored inside this row.
    pub fn small_value(&self, kind: ValueKind) -> Option<&[u8]> {
        let value = match kind {
            ValueKind::Payload => &self.payload,
            ValueKind::Result => &self.result,
            _ => return None,
        };
        (!value.is_empty()).then_some(value)
    }

    /// Returns a value of the task `id`, whose row this is. Only a value that has a row of its own is read from `rows`.
    ///
    /// # Errors
    /// Fails if that row cannot be read.
    pub fn value(&self, rows: &dyn StateRead, id: TaskId, kind: ValueKind) -> Result<Option<Vec<u8>>, ReadError> {
        self.small_value(kind).map_or_else(|| rows.get(Cf::Value, &key::value(id, kind, 0)), |value| Ok(Some(value.to_vec())))
    }

    /// Returns the ids of the internal budgets that enforce the `max_cost` of this task and of its ancestors, nearest first.
    pub fn cost_limits(&self) -> &[String] {
        self.spending.as_ref().map_or(&[], |spending| &spending.cost_limits)
    }

    /// Returns whether the task was submitted with a `max_cost` of its own.
    pub fn has_max_cost(&self) -> bool {
        self.sharing.as_ref().is_some_and(|sharing| !sharing.max_cost.is_empty())
    }

    /// Returns whether the task has been asked to stop but has not ended yet.
    pub fn is_being_cancelled(&self) -> bool {
        self.cancel_requested || self.status() == Status::Cancelling
    }

    /// For the awaited child `id`, returns the `child_id` that its step has as long as the parent needs it.
    pub fn id_in_step(&self, id: TaskId) -> TaskId {
        self.map.as_ref().and_then(|map| TaskId::from_slice(&map.map_id).ok()).unwrap_or(id)
    }
}

/// The fields of a [`TaskRow`] that hold small values.
#[derive(Message)]
struct SmallValues {
    #[prost(bytes = "vec", tag = "60")]
    payload: Vec<u8>,
    #[prost(bytes = "vec", tag = "61")]
    result: Vec<u8>,
}

/// Returns a task's value, from the task's row or from a row of its own. [`TaskRow::value`] saves a read if the row is at hand.
///
/// # Errors
/// Fails if a row cannot be read or decoded.
pub fn task_value(rows: &dyn StateRead, id: TaskId, kind: ValueKind) -> Result<Option<Vec<u8>>, ReadError> {
    if matches!(kind, ValueKind::Payload | ValueKind::Result)
        && let Some(stored) = rows.get(Cf::Task, &id.0)?
    {
        let small: SmallValues =
            decode(&stored).map_err(|e| ReadError::Damaged(format!("the stored row of task {id} cannot be decoded: {e}")))?;
        let value = if kind == ValueKind::Payload { small.payload } else { small.result };
        if !value.is_empty() {
            return Ok(Some(value));
        }
    }
    rows.get(Cf::Value, &key::value(id, kind, 0))
}

/// A task's warnings, oldest first. Stored under [`super::ValueKind::Warnings`].
#[derive(Clone, PartialEq, Message)]
pub struct WarningsRow {
    #[prost(message, repeated, tag = "1")]
    pub warnings: Vec<Warning>,
}

/// The reason that a ready task cannot be assigned to an agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Enumeration)]
#[repr(i32)]
pub enum HeldBack {
    /// The task is not held back.
    Not = 0,
    /// Another task has a conflicting claim. `held_back_by` is that task's id.
    Claim = 1,
    /// The task's budget has too little left after existing reservations.
    Budget = 2,
    /// None of the task's quotas has room.
    Quota = 3,
    /// Agents are bidding for the task.
    Negotiation = 4,
    /// The task must run alone (see `TaskRow::suspect`) and no agent is idle. `held_back_by` is the agent reserved for it.
    Isolation = 5,
    /// The task gave up its slot while waiting for a lock. `held_back_by` is the lock's name.
    Lock = 6,
    /// A revoked attempt with a conflicting claim has not stopped yet. `held_back_by` is the id of that attempt's task.
    Stopping = 7,
    /// The tenant's sessions are too large for this turn to start. In the outcome of recording steps, it means that the tenant has
    /// no room for further steps.
    TenantBytes = 8,
    /// The task waits for the result of an equal task. Added in machine version 15.
    Reuse = 9,
}

impl HeldBack {
    /// Returns the name used in the API.
    pub fn name(self) -> &'static str {
        match self {
            Self::Not => "",
            Self::Claim => "claim",
            Self::Budget => "budget",
            Self::Quota => "quota",
            Self::Negotiation => "negotiation",
            Self::TenantBytes => "tenant_bytes",
            Self::Isolation => "isolation",
            Self::Lock => "lock",
            Self::Stopping => "stopping",
            Self::Reuse => "reuse",
        }
    }
}

#[derive(Clone, PartialEq, Message)]
pub struct TaskError {
    #[prost(string, tag = "1")]
    pub code: String,
    #[prost(string, tag = "2")]
    pub message: String,
    #[prost(bool, tag = "3")]
    pub retryable: bool,
}
