//! The stored state of the questions and signals that tasks wait for.

use prost::Message;

/// A task's questions and signals. Absent if the task has never asked a question or been sent a signal.
#[derive(Clone, PartialEq, Message)]
pub struct Dialogue {
    /// The unanswered question that the task asked with a `Suspend` command. Questions that are recorded as steps are in `open`
    /// instead.
    #[prost(message, optional, tag = "1")]
    pub question: Option<Question>,
    /// The epoch of the attempt that last sent `Suspend`, used to recognize a retry of that request.
    #[prost(uint32, tag = "2")]
    pub asked_epoch: u32,
    /// Number of answers received so far. They are stored under [`super::ValueKind::Answers`].
    #[prost(uint32, tag = "3")]
    pub answers: u32,
    /// For each signal name, the latest signal that woke the task after a `Suspend` command.
    #[prost(message, repeated, tag = "4")]
    pub heard: Vec<Heard>,
    /// The task's recorded steps that are still waiting for a person's answer or for a signal, oldest first.
    #[prost(message, repeated, tag = "5")]
    pub open: Vec<OpenQuestion>,
    /// The id of the question that clients last saw in the task's `waits_for` field, or 0 for none. `shown_epoch` is the task's
    /// epoch when that question first appeared there.
    #[prost(uint32, tag = "6")]
    pub shown_id: u32,
    #[prost(uint32, tag = "7")]
    pub shown_epoch: u32,
    /// The step number under which the task's most recent answer is stored.
    #[prost(uint32, tag = "8")]
    pub answered_number: u32,
    #[prost(message, repeated, tag = "9")]
    pub queues: Vec<SignalQueue>,
    /// The sequence number of the newest signal addressed to the task. Numbers start at 1.
    #[prost(uint64, tag = "10")]
    pub last_sequence: u64,
    /// Total size of the values of all queued signals.
    #[prost(uint64, tag = "11")]
    pub queued_bytes: u64,
    /// Number of questions for a person that the task has asked since machine version 11.
    #[prost(uint32, tag = "12")]
    pub questions_asked: u32,
    /// The names of the signals that the task no longer accepts.
    #[prost(string, repeated, tag = "13")]
    pub closed_signals: Vec<String>,
    /// A sentence that says what has last changed after a question was asked. Later questions show it. Added in machine version
    /// 15, like the next field.
    #[prost(string, tag = "14")]
    pub change: String,
    /// Number of times that a changed key has cost the task an answer, since the last manual retry or `ForgetSteps`.
    #[prost(uint32, tag = "15")]
    pub times_outdated: u32,
}

impl Dialogue {
    /// Returns the names of the signals that the task is waiting for, once for each wait.
    pub fn awaited_signals(&self) -> impl Iterator<Item = &str> {
        let suspended = self.question.iter().map(|question| question.signal.as_str());
        suspended.chain(self.open.iter().map(|open| open.signal.as_str())).filter(|signal| !signal.is_empty())
    }

    /// Returns the earliest deadline among the task's open questions, in wall time.
    pub fn next_deadline_wall_us(&self) -> Option<u64> {
        let suspended = self.question.iter().map(|question| question.deadline_wall_us);
        suspended.chain(self.open.iter().map(|open| open.deadline_wall_us)).filter(|at| *at > 0).min()
    }

    /// Returns the open question that an answer is meant for. If the answer names no question id, this is the question that was
    /// last shown to clients, so that the answer cannot reach a question that nobody has seen. If none has been shown, it is the
    /// oldest open question. It is a wait for a signal only if the task has never asked a person.
    pub fn open_question(&self, id: Option<u32>) -> Option<&OpenQuestion> {
        let found = match id.or((self.shown_id > 0).then_some(self.shown_id)) {
            Some(id) => self.open.iter().find(|open| open.id == id),
            None => self.open.first(),
        }?;
        if id.is_some() || found.is_for_person() {
            return Some(found);
        }
        self.question_to_show().filter(|open| open.is_for_person() || self.questions_asked == 0)
    }

    /// Returns the oldest question for a person, or else the oldest wait for a signal.
    pub fn question_to_show(&self) -> Option<&OpenQuestion> {
        self.open.iter().find(|open| open.is_for_person()).or(self.open.first())
    }
}

impl OpenQuestion {
    pub fn is_for_person(&self) -> bool {
        self.signal.is_empty() || self.has_prompt
    }
}

/// A recorded step that is still waiting for a person's answer or for a signal. Its prompt and schema are in the step's own row.
#[derive(Clone, PartialEq, Message)]
pub struct OpenQuestion {
    #[prost(uint32, tag = "1")]
    pub id: u32,
    /// The step number under which the question is currently stored.
    #[prost(uint32, tag = "2")]
    pub number: u32,
    #[prost(string, tag = "3")]
    pub signal: String,
    #[prost(uint64, tag = "4")]
    pub deadline_wall_us: u64,
    /// True for a wait that either a signal or a person can answer. Added in machine version 11.
    #[prost(bool, tag = "5")]
    pub has_prompt: bool,
}

/// The signals with one name that were addressed to a task and have not yet been received by a wait.
#[derive(Clone, PartialEq, Message)]
pub struct SignalQueue {
    #[prost(string, tag = "1")]
    pub name: String,
    /// The signals' sequence numbers, oldest first. Never empty. Each value is stored under [`super::key::queued_signal`].
    #[prost(uint64, repeated, tag = "2")]
    pub sequences: Vec<u64>,
}

/// The question of a `Suspend` command. Its schema and default answer are stored in separate rows.
#[derive(Clone, PartialEq, Message)]
pub struct Question {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(string, tag = "2")]
    pub prompt: String,
    #[prost(string, tag = "3")]
    pub signal: String,
    #[prost(uint64, tag = "4")]
    pub deadline_wall_us: u64,
    #[prost(uint64, tag = "5")]
    pub asked_wall_us: u64,
}

#[derive(Clone, PartialEq, Message)]
pub struct Heard {
    #[prost(string, tag = "1")]
    pub signal: String,
    #[prost(uint64, tag = "2")]
    pub revision: u64,
}

/// A tenant-wide signal that tasks can still receive. Its value is stored in a separate row.
#[derive(Clone, PartialEq, Message)]
pub struct SignalRow {
    #[prost(uint64, tag = "1")]
    pub revision: u64,
    #[prost(uint64, tag = "2")]
    pub sent_cluster_us: u64,
    /// True while the signal is still being delivered. Delivery takes several commands if very many tasks are waiting for the
    /// signal.
    #[prost(bool, tag = "3")]
    pub waking: bool,
    /// The last task to which the signal has been delivered so far. Delivery resumes after it, so that a task that waits for the
    /// same signal twice does not receive it twice.
    #[prost(message, optional, tag = "4")]
    pub woken_through: Option<WaitPosition>,
}

/// A task's position among the tasks that are waiting for the same signal.
#[derive(Clone, PartialEq, Message)]
pub struct WaitPosition {
    #[prost(sint32, tag = "1")]
    pub priority: i32,
    #[prost(uint64, tag = "2")]
    pub submit_revision: u64,
    #[prost(uint32, tag = "3")]
    pub submit_position: u32,
    #[prost(bytes = "vec", tag = "4")]
    pub task_id: Vec<u8>,
}
