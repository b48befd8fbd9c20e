//! Encodes the messages for an agent as JSON: one per line for a stream, or in arrays for a poll.
//!
//! `loops::agent_stream` decides which messages to send.

use std::collections::HashSet;

use codec::TaskId;
use codec::document::Currency;
use codec::row::StateRead;
pub use loops::agent_stream::Over;
use loops::agent_stream::{self, Held, Message, StreamError};

use super::assignments::{command_json, write_assignment};
use super::json::Object;
use super::{QueryError, Result, cost, limits, negotiation};
use crate::host::AgentNews;

/// One read of an agent's stream examines at most this many tasks, so that other requests are served in between.
const STEPS_MAX: usize = 256;

/// The assignments that were not sent, and that the node must deal with instead.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Withheld {
    /// Tasks of tenants that the agent does not work for. They must be requeued.
    pub foreign: Vec<TaskId>,
    /// Tasks that have been cancelled in the meantime, with their epochs. Their attempts must be ended.
    pub cancelled: Vec<(TaskId, u32)>,
}

/// The result of [`AgentStream::read`].
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Told {
    /// One JSON object on each line.
    pub lines: Vec<u8>,
    /// True if more messages can be read immediately.
    pub more: bool,
    pub withheld: Withheld,
    pub over: Option<Over>,
}

/// The result of [`AgentStream::poll`]. The first three fields are JSON arrays.
#[derive(Debug, PartialEq, Eq)]
pub struct Polled {
    pub assignments: Vec<u8>,
    pub commands: Vec<u8>,
    pub calls: Vec<u8>,
    pub withheld: Withheld,
}

/// One connection of an agent.
pub struct AgentStream {
    messages: agent_stream::AgentStream,
    /// The invitations to bid that have been sent to the agent, each identified by its task and bidding round.
    calls: HashSet<(TaskId, u32)>,
}

/// The buffers and settings that all steps of one read share.
#[derive(Default)]
struct Scratch {
    messages: Vec<Message>,
    json: Vec<u8>,
    /// The cluster's currency, once an assignment has needed it.
    currency: Option<Currency>,
}

impl AgentStream {
    /// Opens a stream for an agent that already has the attempts in `held`. An empty `tenant` stands for all tenants.
    pub fn new(agent_id: String, agent_epoch: u64, tenant: String, held: Held) -> Self {
        Self { messages: agent_stream::AgentStream::new(agent_id, agent_epoch, tenant, held), calls: HashSet::new() }
    }

    /// Records changes for the next read to pick up.
    pub fn note(&mut self, news: AgentNews) {
        self.messages.note(news);
    }

    /// Reads the pending lines, and stops after the line that reaches `bytes_max`.
    ///
    /// # Errors
    /// Fails if the state cannot be read.
    pub fn read(&mut self, rows: &dyn StateRead, bytes_max: usize) -> Result<Told> {
        let (mut told, mut scratch) = (Told::default(), Scratch::default());
        for _ in 0..STEPS_MAX {
            if !self.messages.has_more() || told.lines.len() >= bytes_max || told.over.is_some() {
                break;
            }
            told.over =
                self.step(rows, true, &mut scratch, &mut told.withheld, |kind, json| line(&mut told.lines, kind.name(), json))?;
        }
        told.more = told.over.is_none() && self.messages.has_more();
        Ok(told)
    }

    /// Reads all messages of a new stream, for a poll or a heartbeat. Stops adding assignments at `assignments_max` assignments
    /// or [`limits::PAGE_BYTES_MAX`] bytes.
    ///
    /// # Errors
    /// Fails if the state cannot be read.
    pub fn poll(&mut self, rows: &dyn StateRead, assignments_max: usize, with_calls: bool) -> Result<Polled> {
        if self.messages.agent_id().len() > 255 {
            return Err(QueryError::Query("agent_id must be at most 255 bytes long".to_owned()));
        }
        self.messages.make_poll(assignments_max);
        let (mut arrays, mut withheld) = ([vec![b'['], vec![b'['], vec![b'[']], Withheld::default());
        let mut scratch = Scratch::default();
        while self.messages.has_more() {
            self.step(rows, with_calls, &mut scratch, &mut withheld, |kind, json| {
                let array = &mut arrays[kind as usize];
                if array.len() > 1 {
                    array.push(b',');
                }
                array.extend_from_slice(json);
            })?;
            if arrays[Kind::Assign as usize].len() >= limits::PAGE_BYTES_MAX {
                self.messages.stop_assigning();
            }
        }
        arrays.iter_mut().for_each(|array| array.push(b']'));
        let [assignments, commands, calls] = arrays;
        Ok(Polled { assignments, commands, calls, withheld })
    }

    /// Examines the next pending change to the agent or one of its tasks, and passes the JSON of each resulting message to
    /// `write`.
    fn step(
        &mut self,
        rows: &dyn StateRead,
        with_calls: bool,
        Scratch { messages, json, currency }: &mut Scratch,
        withheld: &mut Withheld,
        mut write: impl FnMut(Kind, &[u8]),
    ) -> Result<Option<Over>> {
        self.messages.step(rows, messages)?;
        for message in messages.drain(..) {
            match message {
                Message::Assign { id, epoch, task, after, revision } => {
                    let currency = match currency {
                        Some(currency) => currency,
                        None => currency.insert(cost::currency(rows)?),
                    };
                    json.clear();
                    write_assignment(json, rows, (id, epoch), &task, after.as_deref(), revision, currency)?;
                    write(Kind::Assign, json);
                }
                Message::Command { id, epoch, kind, reason } => {
                    write(Kind::Command, &command_json(kind.name(), Some((id, epoch)), &reason));
                }
                Message::Steps { id, epoch, last_number } => {
                    write(Kind::Steps, format!(r#"{{"task_id":"{id}","epoch":{epoch},"last_number":{last_number}}}"#).as_bytes());
                }
                Message::Drain(reason) => write(Kind::Command, &command_json("drain", None, reason)),
                Message::CallsChanged if with_calls => {
                    let open = negotiation::open_calls(rows, self.messages.agent_id(), self.messages.tenant())?;
                    open.iter().filter(|(call, _)| !self.calls.contains(call)).for_each(|(_, json)| write(Kind::Call, json));
                    self.calls = open.into_iter().map(|(call, _)| call).collect();
                }
                Message::CallsChanged => {}
                Message::Foreign(id) => withheld.foreign.push(id),
                Message::CancelledUnsent { id, epoch } => withheld.cancelled.push((id, epoch)),
                Message::Over(over) => return Ok(Some(over)),
            }
        }
        Ok(None)
    }
}

/// The kinds of JSON values that an agent receives, in the order of the arrays of [`Polled`].
#[derive(Clone, Copy)]
enum Kind {
    Assign,
    Command,
    Call,
    /// Never part of a poll.
    Steps,
}

impl Kind {
    fn name(self) -> &'static str {
        match self {
            Self::Assign => "assign",
            Self::Command => "command",
            Self::Call => "call",
            Self::Steps => "steps",
        }
    }
}

impl From<StreamError> for QueryError {
    fn from(error: StreamError) -> Self {
        match error {
            StreamError::Read(error) => Self::Read(error),
            StreamError::Row(error) => Self::Row(error),
        }
    }
}

/// Writes `{name: json}` as one line. A user's JSON can contain line breaks only outside strings, where a space is equivalent.
fn line(out: &mut Vec<u8>, name: &str, json: &[u8]) {
    let mut object = Object::new(out);
    object.value(name).extend(json.iter().map(|&byte| if byte == b'\n' { b' ' } else { byte }));
    object.end();
    out.push(b'\n');
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Rows, parsed, task_id};
    use super::*;
    use codec::row::{AgentRow, AgentStatus, Status, TaskRow, ValueKind};
    use serde_json::Value;

    const EVERYTHING: usize = 1 << 20;

    fn with_agent() -> Rows {
        let mut rows = Rows::default();
        rows.put_agent("a", &AgentRow { agent_epoch: 3, ..AgentRow::default() });
        rows
    }

    fn put(rows: &mut Rows, number: u8, status: Status, epoch: u32) {
        let task = TaskRow { assigned_agent_id: "a".into(), epoch, ..rows.plain_task(number, status) };
        rows.put_task(task_id(number), &task);
        rows.put_value(task_id(number), ValueKind::Payload, b"{\n}");
    }

    fn stream(held: &[(u8, u32)]) -> AgentStream {
        AgentStream::new("a".into(), 3, String::new(), held.iter().map(|&(n, epoch)| (task_id(n), epoch)).collect())
    }

    /// Reads the stream and returns each line as (message name, task number, epoch or command kind).
    fn read(stream: &mut AgentStream, rows: &Rows) -> Vec<(String, String, Value)> {
        let told = stream.read(rows, EVERYTHING).expect("read");
        assert!(!told.more && told.over.is_none());
        let lines = told.lines.split_inclusive(|byte| *byte == b'\n').map(parsed);
        let shown = lines.map(|line| {
            let (name, value) = line.as_object().expect("object").iter().next().expect("a field");
            let what = if name == "assign" { value["epoch"].clone() } else { value["kind"].clone() };
            (name.clone(), value["task_id"].as_str().unwrap_or_default().trim_start_matches(['0', '-']).to_owned(), what)
        });
        shown.collect()
    }

    fn news(tasks: &[u8]) -> AgentNews {
        let mut news = AgentNews::default();
        tasks.iter().for_each(|&n| news.add(Some(task_id(n))));
        news
    }

    fn said(name: &str, task: &str, what: impl Into<Value>) -> (String, String, Value) {
        (name.to_owned(), task.to_owned(), what.into())
    }

    /// The agent holds task 1 and still lists task 9, which it has lost. Task 2 is assigned to it. The stream sends task 2 and
    /// revokes task 9, and repeats neither. Later it sends the new task 3 and a new attempt of task 2.
    #[test]
    fn a_stream_sends_each_message_once() {
        let mut rows = with_agent();
        put(&mut rows, 1, Status::Running, 1);
        put(&mut rows, 2, Status::Assigned, 4);
        let mut lost = rows.plain_task(9, Status::Ready);
        lost.epoch = 2;
        rows.put_task(task_id(9), &lost);
        let mut stream = stream(&[(1, 1), (9, 1)]);
        assert_eq!(read(&mut stream, &rows), [said("assign", "2", 4), said("command", "9", "revoke")]);
        stream.note(news(&[1, 2, 9]));
        assert_eq!(read(&mut stream, &rows), []);
        put(&mut rows, 3, Status::Assigned, 1);
        put(&mut rows, 2, Status::Assigned, 5);
        stream.note(news(&[2, 3]));
        assert_eq!(read(&mut stream, &rows), [said("assign", "2", 5), said("assign", "3", 1)]);
    }

    #[test]
    fn only_changed_tasks_are_read() {
        let mut rows = with_agent();
        let mut stream = stream(&[]);
        assert_eq!(read(&mut stream, &rows), []);
        (1..=3).for_each(|n| put(&mut rows, n, Status::Assigned, 1));
        stream.note(news(&[2]));
        assert_eq!(read(&mut stream, &rows), [said("assign", "2", 1)]);
        stream.note(AgentNews::all());
        assert_eq!(read(&mut stream, &rows), [said("assign", "1", 1), said("assign", "3", 1)]);
    }

    /// A cancellation that is requested twice produces one command. An attempt that the agent finished itself is not revoked.
    #[test]
    fn a_cancel_is_sent_once_and_a_finished_attempt_is_not_revoked() {
        let mut rows = with_agent();
        put(&mut rows, 1, Status::Cancelling, 1);
        put(&mut rows, 2, Status::Running, 1);
        let mut stream = stream(&[(1, 1), (2, 1)]);
        assert_eq!(read(&mut stream, &rows), [said("command", "1", "cancel")]);
        let ended = TaskRow { finished_by: "a".into(), finished_epoch: 1, epoch: 1, ..rows.plain_task(2, Status::Completed) };
        rows.put_task(task_id(2), &ended);
        stream.note(news(&[1, 2]));
        assert_eq!(read(&mut stream, &rows), []);
    }

    #[test]
    fn a_read_stops_at_the_byte_limit_and_the_next_read_continues() {
        let mut rows = with_agent();
        (1..=3).for_each(|n| put(&mut rows, n, Status::Assigned, 1));
        let mut stream = stream(&[]);
        let pieces: Vec<bool> = (0..3).map(|_| stream.read(&rows, 1).expect("read").more).collect();
        assert_eq!(pieces, [true, true, false]);
    }

    /// An agent that is dedicated to one tenant never receives another tenant's task. Such a task is returned so that it can be
    /// requeued.
    #[test]
    fn tasks_of_other_tenants_are_not_sent() {
        let mut rows = with_agent();
        put(&mut rows, 1, Status::Assigned, 1);
        let mut stream = AgentStream::new("a".into(), 3, "other".into(), Held::new());
        let told = stream.read(&rows, EVERYTHING).expect("read");
        assert_eq!((told.lines, told.withheld.foreign), (vec![], vec![task_id(1)]));
    }

    /// The agent holds task 1, so it ends that attempt itself. It has never heard of task 2.
    #[test]
    fn an_attempt_that_is_cancelled_before_it_is_sent_is_left_to_the_node() {
        let mut rows = with_agent();
        (1..=2).for_each(|n| put(&mut rows, n, Status::Cancelling, 1));
        let told = stream(&[(1, 1)]).read(&rows, EVERYTHING).expect("read");
        assert_eq!(told.withheld.cancelled, [(task_id(2), 1)]);
        let heartbeat = stream(&[]).poll(&rows, 0, false).expect("read");
        assert_eq!(heartbeat.withheld.cancelled, [], "a heartbeat's list may lack an attempt that the stream has just sent");
    }

    #[test]
    fn a_drain_command_is_sent_once_when_the_drain_starts() {
        let mut rows = with_agent();
        let mut stream = stream(&[]);
        let mut drains = |status: AgentStatus| {
            rows.put_agent("a", &AgentRow { agent_epoch: 3, status: status as i32, ..AgentRow::default() });
            let mut news = AgentNews::default();
            news.add(None);
            stream.note(news);
            read(&mut stream, &rows).len()
        };
        let told = [AgentStatus::Up, AgentStatus::Draining, AgentStatus::Draining, AgentStatus::Up, AgentStatus::Draining];
        assert_eq!(told.map(&mut drains), [0, 1, 0, 0, 1]);
    }

    #[test]
    fn a_stream_closes_when_its_registration_is_no_longer_valid() {
        let mut rows = Rows::default();
        let over = |rows: &Rows| stream(&[]).read(rows, EVERYTHING).expect("read").over;
        assert_eq!(over(&rows), Some(Over::Unknown));
        rows.put_agent("a", &AgentRow { agent_epoch: 4, ..AgentRow::default() });
        assert_eq!(over(&rows), Some(Over::Stale));
        rows.put_agent("a", &AgentRow { agent_epoch: 3, status: AgentStatus::Lost as i32, ..AgentRow::default() });
        assert_eq!(over(&rows), Some(Over::Unknown));
    }

    /// Sends `count` tasks one after the other. Each leaves the state before the next one, without a notification to the stream.
    fn run_and_finish(stream: &mut AgentStream, other_rows: fn() -> Rows, count: u128) {
        for round in 0..count {
            let (mut rows, id) = (other_rows(), TaskId((round + 1_000).to_be_bytes()));
            rows.put_task(id, &TaskRow { assigned_agent_id: "a".into(), epoch: 1, ..rows.plain_task(7, Status::Assigned) });
            let mut news = AgentNews::default();
            news.add(Some(id));
            stream.note(news);
            assert_eq!(read(stream, &rows).len(), 1);
        }
    }

    /// The agent runs 600 tasks and reports their results through another node, so this stream is never notified. The stream must
    /// still stop tracking the finished attempts, to bound its memory.
    #[test]
    fn finished_attempts_are_dropped() {
        let mut stream = stream(&[]);
        run_and_finish(&mut stream, with_agent, 600);
        assert!(stream.messages.held_count() < 300, "{}", stream.messages.held_count());
    }

    /// The agent lists a second attempt of task 1 that this node has not applied, and runs task 2. A cleanup must keep both, so
    /// that neither is sent again and the cancellation of task 2 arrives.
    #[test]
    fn a_cleanup_keeps_running_attempts_and_those_that_are_not_applied_yet() {
        let lagging = || {
            let mut rows = with_agent();
            rows.put_task(task_id(1), &TaskRow { epoch: 1, ..rows.plain_task(1, Status::Ready) });
            put(&mut rows, 2, Status::Running, 1);
            rows
        };
        let (mut rows, mut stream) = (lagging(), stream(&[(1, 2)]));
        assert_eq!(read(&mut stream, &rows), [said("assign", "2", 1)]);
        run_and_finish(&mut stream, lagging, 300);
        assert!(stream.messages.held_count() < 100, "{}", stream.messages.held_count());
        put(&mut rows, 1, Status::Assigned, 2);
        put(&mut rows, 2, Status::Cancelling, 1);
        stream.note(news(&[1, 2]));
        assert_eq!(read(&mut stream, &rows), [said("command", "2", "cancel")]);
    }

    #[test]
    fn a_long_list_of_held_tasks_is_read_in_several_calls() {
        let held = (0..1_000_u128).map(|number| (TaskId(number.to_be_bytes()), 1)).collect();
        let (rows, mut stream) = (with_agent(), AgentStream::new("a".into(), 3, String::new(), held));
        let pieces: Vec<bool> = (0..4).map(|_| stream.read(&rows, EVERYTHING).expect("read").more).collect();
        assert_eq!(pieces, [true, true, true, false]);
    }
}
