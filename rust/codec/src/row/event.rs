//! Events, which record changes to the state for task timelines and for watches.

use prost::encoding::{decode_varint, encode_varint};
use prost::{Enumeration, Message};

use super::{LockHold, Status, TaskRow, body_of};
use crate::command::Label;
use crate::frame::VERSION;
use crate::id::TaskId;

/// The kind of an event in a timeline or a watch.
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
    /// The task was taken from its agent, for example because the lease was lost or the assignment was not picked up.
    TaskRevoked = 14,
    TaskTimedOut = 15,
    TaskWaiting = 16,
    TaskBlocked = 17,
    /// Retention deleted the task.
    TaskForgotten = 18,
    /// The task's attempt added children.
    TaskExpanded = 19,
    /// The task was sent in advance to an agent that has no free slot yet. It remains in the queue until the agent starts it.
    TaskFetchedAhead = 30,
    /// The task was taken back from the agent that had received it in advance, so that agent must not start it.
    TaskRecalled = 31,
    /// The task is ready but is waiting for a shared resource.
    TaskHeldBack = 20,
    /// The task has obtained the shared resource that it was waiting for, and can now be assigned to an agent.
    TaskAdmitted = 21,
    /// The task is waiting for a person's answer or for a signal.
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
    /// A node is joining the cluster, changing its role, or replacing a lost node.
    NodeJoining = 51,
    /// The node has taken up its desired role.
    NodeJoined = 52,
    NodeLeaving = 53,
    NodeRemoved = 54,
    /// The node's state differs from the others', so it serves no requests until it has been repaired.
    NodeFenced = 55,
    /// A fenced node has been repaired and is serving again.
    NodeRestored = 56,
    KeyPut = 64,
    KeyDeleted = 65,
    LockGranted = 80,
    LockReleased = 81,
    /// The lock was not renewed in time.
    LockExpired = 82,
    /// The lock was taken from its holder, for example by an older owner.
    LockTaken = 83,
    ConflictFound = 96,
    ConflictResolved = 97,
    BudgetPut = 112,
    BudgetDeleted = 113,
    /// More was spent than the budget's limit allows.
    BudgetOverdrawn = 114,
    /// The budget is exhausted and is asking its owner for more.
    BudgetExhausted = 115,
    QuotaPut = 116,
    QuotaDeleted = 117,
    /// The quota was closed temporarily because its provider is rate limiting.
    QuotaClosed = 118,
    /// A round of bidding started.
    BidsCalled = 120,
    /// No agent's bid meets the task's deadline, so the submitter is asked for a later deadline.
    OfferWanted = 121,
    TaskAwarded = 122,
    NegotiationEnded = 123,
}

impl EventKind {
    /// Returns the type of object that the event concerns, as named in the watch API.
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

    /// Returns the event's name as used in the API.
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
    /// The reason for the event, such as an error code, `lease_lost` or `unclaimed`. Empty for routine events.
    #[prost(string, tag = "6")]
    pub reason: String,
}

/// The events of consecutive commands of one log entry. Before machine version 10, each command (revision) has its own row.
#[derive(Clone, PartialEq, Message)]
pub struct EventRow {
    #[prost(message, repeated, tag = "1")]
    pub events: Vec<Event>,
    #[prost(uint64, tag = "2")]
    pub wall_us: u64,
    /// The number of events of each consecutive revision, ending with the revision in the row's key. Empty if all events belong to
    /// that revision.
    #[prost(uint32, repeated, tag = "3")]
    pub counts: Vec<u32>,
}

impl EventRow {
    /// Returns false if an encoded row certainly has no event about a key. It reads only the start of each event, relying on fields
    /// being encoded in the order of their tags.
    pub fn may_have_key_events(value: &[u8]) -> bool {
        const EVENTS: u8 = 1 << 3 | 2;
        const KIND: u8 = 1 << 3;
        let Ok(mut rest) = body_of(value) else { return true };
        while let [EVENTS, after_tag @ ..] = rest {
            rest = after_tag;
            let length = decode_varint(&mut rest).ok().and_then(|length| usize::try_from(length).ok());
            let Some((event, later)) = length.and_then(|length| rest.split_at_checked(length)) else { return true };
            if matches!(event, [KIND, kind, ..] if [EventKind::KeyPut as u8, EventKind::KeyDeleted as u8].contains(kind)) {
                return true;
            }
            rest = later;
        }
        false
    }

    /// Iterates over the revisions that have events, in order, each with its events. `last` is the revision in the row's key.
    pub fn by_revision(&self, last: u64) -> impl Iterator<Item = (u64, &[Event])> {
        let earlier = self.counts.split_last().map_or(&[][..], |(_, earlier)| earlier);
        let counts = earlier.iter().map(|count| *count as usize).chain([usize::MAX]);
        let mut rest = self.events.as_slice();
        (last.saturating_sub(earlier.len() as u64)..=last).zip(counts).filter_map(move |(revision, count)| {
            let events;
            (events, rest) = rest.split_at(count.min(rest.len()));
            (!events.is_empty()).then_some((revision, events))
        })
    }
}

/// Encodes an [`EventRow`] incrementally as events occur. A task can change several times in one command, and cloning its strings
/// for each event would cost more than encoding the row.
#[derive(Debug, Default)]
pub struct EventRowBuilder {
    /// The encoded events, without the row's version byte.
    encoded: Vec<u8>,
    count: u32,
}

impl EventRowBuilder {
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Returns the number of events added so far.
    pub fn count(&self) -> u32 {
        self.count
    }

    /// Returns the encoded size of the events added so far, including the row's version byte if there are any.
    pub fn bytes(&self) -> usize {
        self.encoded.len() + usize::from(!self.is_empty())
    }

    /// Removes all events and keeps the allocated memory.
    pub fn clear(&mut self) {
        self.encoded.clear();
        self.count = 0;
    }

    /// Moves all events of `later` to the end of this row.
    pub fn append(&mut self, later: &mut Self) {
        self.encoded.append(&mut later.encoded);
        self.count += std::mem::take(&mut later.count);
    }

    pub fn push(&mut self, event: &Event) {
        self.count += 1;
        prost::encoding::message::encode(1, event, &mut self.encoded);
    }

    /// Appends a task's [`Event`]. `row` is the task's state after the event, and `agent_id` is the agent involved.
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
        self.count += 1;
        let out = &mut self.encoded;
        // Leave one byte for the event's length, which is enough unless the event has long names or labels.
        out.extend_from_slice(&[1 << 3 | LENGTH, 0]);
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
        match out.len() - begin {
            length @ ..0x80 => out[begin - 1] = length as u8,
            length => {
                let mut encoded = Vec::new();
                encode_varint(length as u64, &mut encoded);
                out.splice(begin - 1..begin, encoded);
            }
        }
    }

    /// Returns the encoded row, which is identical to what [`super::encode`] would produce, and clears the builder.
    pub fn finish(&mut self, wall_us: u64, counts: &[u32]) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.encoded.len() + 2 * counts.len() + 24);
        out.push(VERSION);
        out.extend_from_slice(&self.encoded);
        if wall_us != 0 {
            prost::encoding::uint64::encode(2, &wall_us, &mut out);
        }
        prost::encoding::uint32::encode_packed(3, counts, &mut out);
        self.clear();
        out
    }
}

/// An event, together with the fields of the affected object as they were after the event.
#[derive(Clone, PartialEq, Message)]
pub struct Event {
    #[prost(enumeration = "EventKind", tag = "1")]
    pub kind: i32,
    /// The id of the affected object: 16 bytes for a task, and a UTF-8 string for anything else.
    #[prost(bytes = "vec", tag = "2")]
    pub id: Vec<u8>,
    #[prost(string, tag = "3")]
    pub tenant: String,
    /// The task's status. This field and the following ones, up to `labels`, are set only for task events.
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
    /// For a key event, the key's new value.
    #[prost(bytes = "vec", tag = "11")]
    pub value: Vec<u8>,
    #[prost(uint64, tag = "12")]
    pub key_version: u64,
    #[prost(uint64, tag = "13")]
    pub create_revision: u64,
    /// For a lock event, the owner and token of the lock grant that started or ended.
    #[prost(message, optional, boxed, tag = "20")]
    pub lock: Option<Box<LockHold>>,
    /// For a key event, the revision of the key's previous value, or 0 for none. The previous value stays in the key's history
    /// until this event is deleted.
    #[prost(uint64, tag = "22")]
    pub replaced: u64,
    /// For a key event, the lease that the key is attached to.
    #[prost(string, tag = "21")]
    pub lease: String,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::row;

    #[test]
    fn builder_produces_the_same_bytes_as_encode() {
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
        assert_eq!(builder.finish(5, &[2, 0, 1]), row::encode(&EventRow { events, wall_us: 5, counts: vec![2, 0, 1] }));
    }

    #[test]
    fn key_events_are_found_without_decoding() {
        let event = |kind: EventKind| Event { kind: kind as i32, value: vec![EventKind::KeyPut as u8; 300], ..Event::default() };
        let encoded =
            |kinds: [EventKind; 2]| row::encode(&EventRow { events: kinds.map(event).into(), wall_us: 5, counts: vec![] });
        for kind in (0..256).filter_map(|kind| EventKind::try_from(kind).ok()) {
            for kinds in [[EventKind::TaskSubmitted, kind], [kind, EventKind::TaskReady]] {
                assert_eq!(EventRow::may_have_key_events(&encoded(kinds)), kind.aggregate() == "kv", "{kinds:?}");
            }
        }
        assert!(EventRow::may_have_key_events(&encoded([EventKind::TaskReady; 2])[..400]), "a damaged row must be decoded");
    }

    #[test]
    fn events_are_split_by_revision() {
        let events: Vec<Event> = (0..3).map(|epoch| Event { epoch, ..Event::default() }).collect();
        let single = EventRow { events: events.clone(), ..EventRow::default() };
        assert!(single.by_revision(9).eq([(9, &events[..])]));
        let several = EventRow { counts: vec![2, 0, 1], ..single };
        assert!(several.by_revision(9).eq([(7, &events[..2]), (9, &events[2..])]));
    }
}
