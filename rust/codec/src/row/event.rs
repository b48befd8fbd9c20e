//! What happened, in the past tense: timelines and watch.

use prost::encoding::encode_varint;
use prost::{Enumeration, Message};

use super::{LockHold, Status, TaskRow};
use crate::command::Label;
use crate::frame::VERSION;
use crate::id::TaskId;

/// What happened, in the past tense. Used by timelines and watch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
pub enum EventKind {
    TaskSubmitted = 0,
    TaskReady = 1,
    TaskDelayed = 2,
    TaskAssigned = 3,
    TaskStarted = 4,
    TaskProgressed = 5,
    TaskCompleted = 6,
    TaskFailed = 7,
    TaskSkipped = 8,
    TaskCancelled = 9,
    TaskCancelling = 10,
    TaskParked = 11,
    TaskRescheduled = 12,
    TaskRetried = 13,
    /// The lease was lost, or the hand-over was not claimed.
    TaskRevoked = 14,
    TaskTimedOut = 15,
    TaskWaiting = 16,
    TaskBlocked = 17,
    /// Forgotten by retention.
    TaskForgotten = 18,
    /// Its attempt added children.
    TaskExpanded = 19,
    /// An agent without room has it at hand; it is in the queue still.
    TaskFetchedAhead = 30,
    /// That agent must not begin it any more.
    TaskRecalled = 31,
    /// Ready, but for something that it shares with others.
    TaskHeldBack = 20,
    /// It has what held it back.
    TaskAdmitted = 21,
    /// It waits for an answer of a person, or for a signal.
    TaskSuspended = 26,
    AgentRegistered = 32,
    AgentLeft = 33,
    AgentLost = 34,
    AgentDraining = 35,
    AgentResumed = 36,
    AgentReset = 38,
    NodeDraining = 48,
    NodeDrained = 49,
    NodeResumed = 50,
    /// A node is wanted in the cluster, in the role, or in the place of a lost one.
    NodeJoining = 51,
    /// It has the role.
    NodeJoined = 52,
    NodeLeaving = 53,
    NodeRemoved = 54,
    /// Its state is not that of the others: it serves nothing until it has theirs.
    NodeFenced = 55,
    /// It serves again.
    NodeRestored = 56,
    KeyPut = 64,
    KeyDeleted = 65,
    LockGranted = 80,
    LockReleased = 81,
    /// It was not renewed in time.
    LockExpired = 82,
    /// An older owner took it.
    LockTaken = 83,
    ConflictFound = 96,
    ConflictResolved = 97,
    BudgetPut = 112,
    BudgetDeleted = 113,
    /// More was spent than there was.
    BudgetOverdrawn = 114,
    /// It asks its owner for more.
    BudgetExhausted = 115,
    QuotaPut = 116,
    QuotaDeleted = 117,
    /// Its provider turned a task away, and takes nothing for a while.
    QuotaClosed = 118,
    /// Agents are asked for bids: the beginning of a round.
    BidsCalled = 120,
    /// No bid keeps the deadline: the submitter may offer another one.
    OfferWanted = 121,
    TaskAwarded = 122,
    NegotiationEnded = 123,
}

impl EventKind {
    /// The aggregate's name in the watch API.
    pub fn aggregate(self) -> &'static str {
        match self as i32 {
            0..=31 => "task",
            32..=47 => "agent",
            48..=63 => "node",
            64..=79 => "kv",
            80..=95 => "lock",
            120..=127 => "negotiation",
            96..=111 => "conflict",
            112..=115 => "budget",
            _ => "quota",
        }
    }

    /// The event's name in the API.
    pub fn name(self) -> &'static str {
        use EventKind::*;
        match self {
            TaskSubmitted => "submitted",
            TaskReady => "ready",
            TaskDelayed => "delayed",
            TaskAssigned => "assigned",
            TaskStarted => "started",
            TaskProgressed => "progressed",
            TaskCompleted => "completed",
            TaskFailed => "failed",
            TaskSkipped => "skipped",
            TaskCancelled => "cancelled",
            TaskCancelling => "cancelling",
            TaskParked => "parked",
            TaskRescheduled => "rescheduled",
            TaskRetried => "retried",
            TaskRevoked => "revoked",
            TaskTimedOut => "timed_out",
            TaskWaiting => "waiting",
            TaskBlocked => "blocked",
            TaskForgotten => "forgotten",
            TaskExpanded => "expanded",
            TaskFetchedAhead => "fetched_ahead",
            TaskRecalled => "recalled",
            TaskHeldBack => "held_back",
            TaskAdmitted => "admitted",
            TaskSuspended => "suspended",
            AgentRegistered => "registered",
            AgentLeft => "left",
            AgentLost => "lost",
            AgentDraining | NodeDraining => "draining",
            AgentResumed | NodeResumed => "resumed",
            AgentReset => "reset",
            NodeDrained => "drained",
            NodeJoining => "joining",
            NodeJoined => "joined",
            NodeLeaving => "leaving",
            NodeRemoved => "removed",
            NodeFenced => "fenced",
            NodeRestored => "restored",
            KeyPut => "put",
            KeyDeleted => "deleted",
            LockGranted => "granted",
            LockReleased => "released",
            LockExpired => "expired",
            LockTaken => "taken",
            ConflictFound => "found",
            ConflictResolved => "resolved",
            BudgetPut | QuotaPut => "put",
            BudgetDeleted | QuotaDeleted => "deleted",
            BudgetOverdrawn => "overdrawn",
            BudgetExhausted => "exhausted",
            QuotaClosed => "closed",
            BidsCalled => "called",
            OfferWanted => "offer_wanted",
            TaskAwarded => "awarded",
            NegotiationEnded => "ended",
        }
    }
}

#[derive(Clone, PartialEq, Message)]
pub struct TimelineEvent {
    #[prost(enumeration = "EventKind", tag = "1")]
    pub kind: i32,
    #[prost(uint64, tag = "2")]
    pub wall_us: u64,
    #[prost(uint64, tag = "3")]
    pub revision: u64,
    #[prost(uint32, tag = "4")]
    pub epoch: u32,
    #[prost(string, tag = "5")]
    pub agent_id: String,
    /// Why, when it is not the plain course of things (an error code, `lease_lost`, `unclaimed`, …).
    #[prost(string, tag = "6")]
    pub reason: String,
}

/// All events of one revision.
#[derive(Clone, PartialEq, Message)]
pub struct EventRow {
    #[prost(message, repeated, tag = "1")]
    pub events: Vec<Event>,
    #[prost(uint64, tag = "2")]
    pub wall_us: u64,
}

/// The value of an [`EventRow`], encoded event by event as they happen: a task changes several times a command, and copies of its
/// names would cost more than the row.
#[derive(Debug, Default)]
pub struct EventRowBuilder(Vec<u8>);

impl EventRowBuilder {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn begun(&mut self) -> &mut Vec<u8> {
        if self.0.is_empty() {
            self.0.reserve(256);
            self.0.push(VERSION);
        }
        &mut self.0
    }

    pub fn push(&mut self, event: &Event) {
        prost::encoding::message::encode(1, event, self.begun());
    }

    /// The [`Event`] of a task whose row is `row` after it; `agent_id` is who has to do with it.
    pub fn push_task(&mut self, kind: EventKind, id: TaskId, agent_id: &str, row: &TaskRow) {
        const LENGTH: u8 = 2;
        fn number(out: &mut Vec<u8>, tag: u8, value: u64) {
            if value != 0 {
                out.push(tag << 3);
                encode_varint(value, out);
            }
        }
        fn bytes(out: &mut Vec<u8>, tag: u8, value: &[u8]) {
            if !value.is_empty() {
                out.push(tag << 3 | LENGTH);
                encode_varint(value.len() as u64, out);
                out.extend_from_slice(value);
            }
        }
        let out = self.begun();
        out.push(1 << 3 | LENGTH);
        let begin = out.len();
        number(out, 1, kind as u64);
        bytes(out, 2, &id.0);
        bytes(out, 3, row.tenant.as_bytes());
        number(out, 4, row.status as u64);
        number(out, 5, row.epoch.into());
        bytes(out, 6, agent_id.as_bytes());
        number(out, 7, row.progress_bp.into());
        bytes(out, 8, row.task_type.as_bytes());
        bytes(out, 9, &row.parent_id);
        prost::encoding::message::encode_repeated(10, &row.labels, out);
        let mut length = [0; 10];
        let mut rest = &mut length[..];
        encode_varint((out.len() - begin) as u64, &mut rest);
        let unused = rest.len();
        out.splice(begin..begin, length[..length.len() - unused].iter().copied());
    }

    /// As [`super::encode`] would encode the row.
    pub fn finish(mut self, wall_us: u64) -> Vec<u8> {
        if wall_us != 0 {
            prost::encoding::uint64::encode(2, &wall_us, self.begun());
        }
        self.0
    }
}

/// One event with the object's fields as they were after it.
#[derive(Clone, PartialEq, Message)]
pub struct Event {
    #[prost(enumeration = "EventKind", tag = "1")]
    pub kind: i32,
    /// A task's 16 bytes, else the id's UTF-8.
    #[prost(bytes = "vec", tag = "2")]
    pub id: Vec<u8>,
    #[prost(string, tag = "3")]
    pub tenant: String,
    /// Tasks: status, epoch, agent, progress, type, parent, labels.
    #[prost(enumeration = "Status", tag = "4")]
    pub status: i32,
    #[prost(uint32, tag = "5")]
    pub epoch: u32,
    #[prost(string, tag = "6")]
    pub agent_id: String,
    #[prost(uint32, tag = "7")]
    pub progress_bp: u32,
    #[prost(string, tag = "8")]
    pub task_type: String,
    #[prost(bytes = "vec", tag = "9")]
    pub parent_id: Vec<u8>,
    #[prost(message, repeated, tag = "10")]
    pub labels: Vec<Label>,
    /// Keys: the new value.
    #[prost(bytes = "vec", tag = "11")]
    pub value: Vec<u8>,
    #[prost(uint64, tag = "12")]
    pub key_version: u64,
    #[prost(uint64, tag = "13")]
    pub create_revision: u64,
    /// Locks: the hold that began or ended.
    #[prost(message, optional, boxed, tag = "20")]
    pub lock: Option<Box<LockHold>>,
    /// Keys: revision of the row that was replaced and lies in the history as long as this event is kept; 0 for none.
    #[prost(uint64, tag = "22")]
    pub replaced: u64,
    /// Keys: the lease that the key goes with.
    #[prost(string, tag = "21")]
    pub lease: String,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::row;

    #[test]
    fn a_row_is_built_as_it_is_encoded() {
        let label = |key: &str| Label { key: key.into(), value: "v".repeat(200) };
        let (id, agent_id) = (TaskId([7; 16]), "agent-1".to_owned());
        let plain = TaskRow { tenant: "default".into(), task_type: "a".into(), ..TaskRow::default() };
        let full = TaskRow {
            status: Status::Cancelled as i32,
            epoch: 300,
            progress_bp: 10_000,
            parent_id: vec![9; 16],
            labels: vec![label("a"), Label::default(), label("b")],
            ..plain.clone()
        };
        let (mut builder, mut events) = (EventRowBuilder::default(), Vec::new());
        for (kind, row) in [(EventKind::TaskSubmitted, &plain), (EventKind::TaskRecalled, &full)] {
            builder.push_task(kind, id, &agent_id, row);
            events.push(Event {
                kind: kind as i32,
                id: id.to_vec(),
                tenant: row.tenant.clone(),
                status: row.status,
                epoch: row.epoch,
                agent_id: agent_id.clone(),
                progress_bp: row.progress_bp,
                task_type: row.task_type.clone(),
                parent_id: row.parent_id.clone(),
                labels: row.labels.clone(),
                ..Event::default()
            });
        }
        let other = Event { kind: EventKind::KeyPut as i32, value: b"1".to_vec(), ..Event::default() };
        builder.push(&other);
        events.push(other);
        assert_eq!(builder.finish(5), row::encode(&EventRow { events, wall_us: 5 }));
    }
}
