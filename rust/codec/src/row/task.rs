//! A task's row and its status.

use prost::{Enumeration, Message};

use super::{Dialogue, Reservation, Steps, TimelineEvent};
use crate::command::{Amount, Join, Label, Requirements, RetryPolicy, Sharing, StartRules, StepId};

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

    /// The name in the API.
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

    /// Completed, failed, skipped or cancelled: kept in the store alone, not in memory.
    pub fn ended(self) -> bool {
        matches!(self, Status::Completed | Status::Failed | Status::Skipped | Status::Cancelled)
    }

    /// An agent works on it and its resources are taken.
    pub fn held(self) -> bool {
        matches!(self, Status::Assigned | Status::Running | Status::Cancelling)
    }
}

/// A task but for its payload, result, checkpoint and logs (rows of their own). What few tasks have is boxed: each command copies
/// the rows that it touches.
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
    /// Wall times in µs; 0 for not yet.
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
    /// Fails + timeouts + lease losses.
    #[prost(uint32, tag = "12")]
    pub retry_count: u32,
    #[prost(uint32, tag = "13")]
    pub epoch: u32,
    /// Revision of the last change.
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
    /// Revision of the submit: the order among equals (`submit_index`), kept over retries.
    #[prost(uint64, tag = "29")]
    pub submit_revision: u64,
    /// Position in its Submit command: breaks ties of `submit_revision`.
    #[prost(uint32, tag = "30")]
    pub submit_position: u32,
    #[prost(bytes = "vec", tag = "31")]
    pub body_hash: Vec<u8>,
    #[prost(message, optional, boxed, tag = "32")]
    pub error: Option<Box<TaskError>>,
    /// Basis points.
    #[prost(uint32, tag = "33")]
    pub progress_bp: u32,
    #[prost(string, tag = "34")]
    pub progress_message: String,
    /// Cluster times in µs that timers count from; 0 for not running.
    #[prost(uint64, tag = "35")]
    pub created_cluster_us: u64,
    #[prost(uint64, tag = "36")]
    pub ready_cluster_us: u64,
    #[prost(uint64, tag = "37")]
    pub assigned_cluster_us: u64,
    #[prost(uint64, tag = "38")]
    pub started_cluster_us: u64,
    /// Delayed tasks that wait for a backoff: ready at this cluster time.
    #[prost(uint64, tag = "39")]
    pub delayed_until_cluster_us: u64,
    /// Cancelling: killed at this cluster time.
    #[prost(uint64, tag = "40")]
    pub grace_until_cluster_us: u64,
    /// Fails + timeouts, counted against `max_attempts`.
    #[prost(uint32, tag = "41")]
    pub failures: u32,
    /// Attempts handed out so far (1 for the first).
    #[prost(uint32, tag = "42")]
    pub attempts: u32,
    /// Distinct agents whose lease was lost with this task; 3 park it.
    #[prost(string, repeated, tag = "43")]
    pub lost_agents: Vec<String>,
    #[prost(string, repeated, tag = "44")]
    pub excluded_agents: Vec<String>,
    /// Dependencies not yet ended (blocked tasks).
    #[prost(uint32, tag = "45")]
    pub open_dependencies: u32,
    /// Parents: children in all, and by how they ended.
    #[prost(uint32, tag = "46")]
    pub children: u32,
    #[prost(uint32, tag = "47")]
    pub children_completed: u32,
    #[prost(uint32, tag = "48")]
    pub children_ended: u32,
    /// A required child failed, was skipped or cancelled.
    #[prost(uint32, tag = "49")]
    pub children_failed: u32,
    /// Bytes of the stored payload and result.
    #[prost(uint64, tag = "50")]
    pub payload_bytes: u64,
    #[prost(uint64, tag = "51")]
    pub result_bytes: u64,
    /// The last Assign's terms, for `explain`; see `instead_of`.
    #[prost(sint32, repeated, tag = "52")]
    pub score_terms: Vec<i32>,
    /// Oldest first, at most 64: when full, the middle is dropped.
    #[prost(message, repeated, tag = "53")]
    pub timeline: Vec<TimelineEvent>,
    #[prost(message, repeated, tag = "54")]
    pub cost_estimate: Vec<Amount>,
    #[prost(message, repeated, tag = "55")]
    pub cost: Vec<Amount>,
    /// Whether a checkpoint exists.
    #[prost(bool, tag = "56")]
    pub has_checkpoint: bool,
    /// The agent and epoch whose result was accepted: the same result again is answered 200.
    #[prost(string, tag = "57")]
    pub finished_by: String,
    #[prost(uint32, tag = "58")]
    pub finished_epoch: u32,
    /// agent_epoch of the holder.
    #[prost(uint64, tag = "59")]
    pub assigned_agent_epoch: u64,
    #[prost(message, optional, boxed, tag = "70")]
    pub start: Option<Box<StartRules>>,
    /// Cluster time at which the policy last took it back from an agent; 0 for never.
    #[prost(uint64, tag = "71")]
    pub moved_cluster_us: u64,
    /// Epoch of the parent's attempt that added it; 0 for a child that came with its parent.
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
    /// 16 bytes: the clone that does the same work beside its attempt; empty for none.
    #[prost(bytes = "vec", tag = "72")]
    pub clone_id: Vec<u8>,
    /// Of a clone, the task whose work it does, 16 bytes; its payload and checkpoint lie there.
    #[prost(bytes = "vec", tag = "73")]
    pub clone_of: Vec<u8>,
    /// The agent that the last Assign's was chosen against; "" when no other could take it. `score_terms` then goes on with its
    /// terms.
    #[prost(string, tag = "90")]
    pub instead_of: String,
    /// Of a ready task, the agent that has fetched it ahead; "" for none. It would begin it under the next epoch.
    #[prost(string, tag = "100")]
    pub ahead_agent_id: String,
    #[prost(message, optional, boxed, tag = "110")]
    pub sharing: Option<Box<Sharing>>,
    /// It has what `sharing` asks for: from when it enters the queue until its attempt is over.
    #[prost(bool, tag = "111")]
    pub admitted: bool,
    /// What keeps a ready task out of the queue, and the name of it.
    #[prost(enumeration = "HeldBack", tag = "112")]
    pub held_back: i32,
    #[prost(string, tag = "113")]
    pub held_back_by: String,
    /// Cluster time at which it was admitted after it had been held back; 0 for at once.
    #[prost(uint64, tag = "114")]
    pub admitted_cluster_us: u64,
    /// What it has of its budget, and the quota that it draws on, while it is admitted.
    #[prost(message, optional, boxed, tag = "120")]
    pub reservation: Option<Box<Reservation>>,
    #[prost(string, tag = "121")]
    pub quota: String,
    /// Revision at which that quota was created.
    #[prost(uint64, tag = "122")]
    pub quota_revision: u64,
    /// The open conflict in which it waits: revision and position of the record; 0 for none.
    #[prost(uint64, tag = "126")]
    pub conflict_revision: u64,
    #[prost(uint32, tag = "127")]
    pub conflict_position: u32,
    #[prost(message, optional, boxed, tag = "140")]
    pub dialogue: Option<Box<Dialogue>>,
    /// Agents have bid for it, or could not: it goes through the queue like any other from here on.
    #[prost(bool, tag = "141")]
    pub negotiated: bool,
    /// It is not expected to end by its deadline, and a conflict says so.
    #[prost(bool, tag = "142")]
    pub expected_late: bool,
    /// `Progress::sequence` of the newest report of its attempt.
    #[prost(uint64, tag = "150")]
    pub progress_sequence: u64,
    /// Attempts in a row that began and ended without a word from their agents; a saved checkpoint sets it back to 0.
    #[prost(uint32, tag = "151")]
    pub losses: u32,
    /// The last attempt ended without a word from its agent: the next one may call the function only once its start is committed.
    #[prost(bool, tag = "152")]
    pub confirm_start: bool,
    /// One more lost attempt may park it: the next one runs alone on its agent, so that no other task is blamed for it, nor it for
    /// another.
    #[prost(bool, tag = "153")]
    pub suspect: bool,
    #[prost(message, optional, boxed, tag = "160")]
    pub steps: Option<Box<Steps>>,
    /// Of a child that its parent awaits, the parent's step. It takes no part in the parent's join.
    #[prost(message, optional, boxed, tag = "161")]
    pub call: Option<Box<StepId>>,
}

/// Why a task that is ready is given to no agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Enumeration)]
#[repr(i32)]
pub enum HeldBack {
    /// It is not.
    Not = 0,
    /// A task that reads or writes the same has it; named by its id.
    Claim = 1,
    /// The budget has too little left that is not promised.
    Budget = 2,
    /// The quotas have no room.
    Quota = 3,
    /// Agents are bidding for it.
    Negotiation = 4,
    /// It is to run alone (`TaskRow::suspect`), and no agent is free; named by the agent that is kept for it.
    Isolation = 5,
}

impl HeldBack {
    /// The name in the API.
    pub fn name(self) -> &'static str {
        match self {
            Self::Not => "",
            Self::Claim => "claim",
            Self::Budget => "budget",
            Self::Quota => "quota",
            Self::Negotiation => "negotiation",
            Self::Isolation => "isolation",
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
