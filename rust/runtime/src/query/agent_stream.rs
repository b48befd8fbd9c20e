//! An agent's stream: what one connection has told, and the lines that it has not.
//!
//! What always holds:
//! * only rows that news name are read, so the cost grows with news and not with what the agent holds;
//! * an assignment is written once, and so is a command or call about it;
//! * what the agent itself has ended is not revoked: the answer to its report says what came of it.

use std::collections::{HashMap, HashSet, VecDeque};

use codec::TaskId;
use codec::row::{AgentStatus, StateRead, Status, TaskRow, index};

use super::assignments::{Held, about, assignment, drain_reason, ended_by, is_for, write_command};
use super::json::Object;
use super::{Result, agent_row, budget::overdrawn, indexed, limits, negotiation, task_row};
use crate::host::AgentNews;

/// Attempts remembered beyond those that the agent holds.
const ENDED_KEPT_MAX: usize = 256;

/// Why a stream has nothing more to tell.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Over {
    /// No such agent, or one that was lost or has left: it must register.
    Unknown,
    /// It has registered again.
    Stale,
}

/// What [`AgentStream::read`] found.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Told {
    /// One JSON object a line.
    pub lines: Vec<u8>,
    /// There is more to read at once.
    pub more: bool,
    /// Tasks of other tenants than the only one that the agent works for: they are to go back.
    pub foreign: Vec<TaskId>,
    pub over: Option<Over>,
}

pub struct AgentStream {
    agent_id: String,
    agent_epoch: u64,
    /// The only one that the agent works for, "" for all.
    tenant: String,
    /// Attempts that the agent knows of.
    held: HashMap<TaskId, u32>,
    /// Commands about `held`, each once.
    commands: HashSet<(TaskId, u32, &'static str)>,
    /// Calls for bids by task and round.
    calls: HashSet<(TaskId, u32)>,
    drain: Option<&'static str>,
    /// Tasks to look at, and what else.
    due: VecDeque<TaskId>,
    due_agent: bool,
    due_all: bool,
    /// With so many in `held`, those that have ended are looked for.
    sweep_at: usize,
}

impl AgentStream {
    /// For an agent that already has `held`.
    pub fn new(agent_id: String, agent_epoch: u64, tenant: String, held: Held) -> Self {
        let sweep_at = 2 * held.len() + ENDED_KEPT_MAX;
        Self {
            agent_id,
            agent_epoch,
            tenant,
            held: held.into_iter().collect(),
            commands: HashSet::new(),
            calls: HashSet::new(),
            drain: None,
            due: VecDeque::new(),
            due_agent: true,
            due_all: true,
            sweep_at,
        }
    }

    /// Remembers what to look at with the next read.
    pub fn note(&mut self, news: AgentNews) {
        self.due_agent |= news.agent;
        self.due_all |= news.all || self.due.len() > limits::HELD_MAX;
        if self.due_all {
            self.due.clear();
        } else {
            self.due.extend(news.tasks);
        }
    }

    /// The lines that are due, within `bytes_max` but always at least one.
    ///
    /// # Errors
    /// The state cannot be read.
    pub fn read(&mut self, rows: &dyn StateRead, bytes_max: usize) -> Result<Told> {
        let mut told = Told::default();
        if std::mem::take(&mut self.due_agent) {
            told.over = self.look_at_agent(rows, &mut told.lines)?;
            if told.over.is_some() {
                return Ok(told);
            }
        }
        if std::mem::take(&mut self.due_all) {
            let known = indexed(rows, &index::by_agent_prefix(&self.agent_id), limits::HELD_MAX)?;
            let given: HashSet<TaskId> = known.iter().copied().collect();
            self.due.extend(known);
            self.due.extend(self.held.keys().filter(|id| !given.contains(*id)));
        }
        while told.lines.len() < bytes_max
            && let Some(id) = self.due.pop_front()
        {
            self.look_at_task(rows, id, &mut told)?;
        }
        told.more = !self.due.is_empty();
        if self.held.len() > self.sweep_at {
            self.sweep(rows)?;
        }
        Ok(told)
    }

    fn look_at_agent(&mut self, rows: &dyn StateRead, out: &mut Vec<u8>) -> Result<Option<Over>> {
        let Some(agent) = agent_row(rows, &self.agent_id)? else { return Ok(Some(Over::Unknown)) };
        if agent.agent_epoch != self.agent_epoch {
            return Ok(Some(Over::Stale));
        }
        if matches!(agent.status(), AgentStatus::Lost | AgentStatus::Left) {
            return Ok(Some(Over::Unknown));
        }
        let drain = drain_reason(rows, &agent)?;
        if drain != self.drain {
            self.drain = drain;
            if let Some(reason) = drain {
                line(out, "command", |out| write_command(out, "drain", None, reason));
            }
        }
        let mut calls = HashSet::new();
        for (call, json) in negotiation::open_calls(rows, &self.agent_id, &self.tenant)? {
            if !self.calls.contains(&call) {
                line(out, "call", |out| out.extend_from_slice(&json));
            }
            calls.insert(call);
        }
        self.calls = calls;
        Ok(None)
    }

    fn look_at_task(&mut self, rows: &dyn StateRead, id: TaskId, told: &mut Told) -> Result<()> {
        let Some(task) = task_row(rows, id)? else {
            self.forget(id);
            return Ok(());
        };
        if let Some(epoch) = is_for(&self.agent_id, &task) {
            if !self.tenant.is_empty() && task.tenant != self.tenant {
                told.foreign.push(id);
                return Ok(());
            }
            if self.held.get(&id) != Some(&epoch) {
                let ahead = task.status() == Status::Ready;
                let known =
                    if ahead { indexed(rows, &index::by_agent_prefix(&self.agent_id), limits::HELD_MAX)? } else { vec![] };
                self.forget(id);
                self.held.insert(id, epoch);
                let mut written = Ok(());
                line(&mut told.lines, "assign", |out| written = assignment(out, rows, id, &task, &known));
                return written;
            }
        }
        let Some(&epoch) = self.held.get(&id) else { return Ok(()) };
        self.command(rows, id, epoch, &task, &mut told.lines)
    }

    /// What the agent must be told about an attempt that it holds, unless it was.
    fn command(&mut self, rows: &dyn StateRead, id: TaskId, epoch: u32, task: &TaskRow, out: &mut Vec<u8>) -> Result<()> {
        if ended_by(&self.agent_id, epoch, task) {
            self.forget(id);
            return Ok(());
        }
        let found = match about(&self.agent_id, epoch, Some(task)) {
            None if task.epoch == epoch => overdrawn(rows, task)?.map(|reason| ("budget", reason)),
            found => found,
        };
        if let Some((kind, reason)) = found
            && self.commands.insert((id, epoch, kind))
        {
            line(out, "command", |out| write_command(out, kind, Some((id, epoch)), &reason));
            if kind == "revoke" {
                self.forget(id);
            }
        }
        Ok(())
    }

    fn forget(&mut self, id: TaskId) {
        if let Some(epoch) = self.held.remove(&id) {
            ["cancel", "budget", "revoke"].iter().for_each(|kind| {
                self.commands.remove(&(id, epoch, *kind));
            });
        }
    }

    /// Forgets attempts that have ended, which no news tells.
    fn sweep(&mut self, rows: &dyn StateRead) -> Result<()> {
        for (id, epoch) in self.held.clone() {
            // What this node has not seen handed over yet stands, too.
            let ended = |task: TaskRow| about(&self.agent_id, epoch, Some(&task)).is_some_and(|(kind, _)| kind == "revoke");
            if task_row(rows, id)?.is_none_or(ended) {
                self.forget(id);
            }
        }
        self.sweep_at = 2 * self.held.len() + ENDED_KEPT_MAX;
        Ok(())
    }
}

/// A member with a value on a line of its own. Users' JSON may be laid out over lines: outside of its strings a space says the same.
fn line(out: &mut Vec<u8>, name: &str, value: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    let mut object = Object::new(out);
    value(object.value(name));
    object.end();
    out[start..].iter_mut().filter(|byte| **byte == b'\n').for_each(|byte| *byte = b' ');
    out.push(b'\n');
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Rows, parsed, task_id};
    use super::*;
    use codec::row::{AgentRow, ValueKind};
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

    /// What is written, each line as (its name, number of its task, what it says).
    fn read(stream: &mut AgentStream, rows: &Rows) -> Vec<(String, String, Value)> {
        let told = stream.read(rows, EVERYTHING).expect("read");
        assert!(!told.more && told.over.is_none());
        let lines = told.lines.split_inclusive(|byte| *byte == b'\n').map(parsed);
        let shown = lines.map(|line| {
            let (name, value) = line.as_object().expect("object").iter().next().expect("a member");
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

    /// Scenario: the agent has 1 and lists 9, which it lost; 2 waits for it → 2 is assigned, 9 revoked. Told of both again: silence.
    /// Then 3 comes, and 2 comes back as another attempt.
    #[test]
    fn a_connection_tells_everything_once() {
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
    fn only_named_rows_are_read() {
        let mut rows = with_agent();
        let mut stream = stream(&[]);
        assert_eq!(read(&mut stream, &rows), []);
        (1..=3).for_each(|n| put(&mut rows, n, Status::Assigned, 1));
        stream.note(news(&[2]));
        assert_eq!(read(&mut stream, &rows), [said("assign", "2", 1)]);
        stream.note(AgentNews::all());
        assert_eq!(read(&mut stream, &rows), [said("assign", "1", 1), said("assign", "3", 1)]);
    }

    /// Scenario: a cancel is asked for twice, and the agent ends the attempt → one command. Its own result is not revoked.
    #[test]
    fn a_cancel_is_told_once_and_an_own_result_never() {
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
    fn a_full_piece_leaves_the_rest_for_the_next() {
        let mut rows = with_agent();
        (1..=3).for_each(|n| put(&mut rows, n, Status::Assigned, 1));
        let mut stream = stream(&[]);
        let pieces: Vec<bool> = (0..3).map(|_| stream.read(&rows, 1).expect("read").more).collect();
        assert_eq!(pieces, [true, true, false]);
    }

    /// An agent that works for one tenant gets nothing of others: what was handed over all the same is named, to be taken back.
    #[test]
    fn tasks_of_other_tenants_are_kept_from_it() {
        let mut rows = with_agent();
        put(&mut rows, 1, Status::Assigned, 1);
        let mut stream = AgentStream::new("a".into(), 3, "other".into(), Held::new());
        let told = stream.read(&rows, EVERYTHING).expect("read");
        assert_eq!((told.lines, told.foreign), (vec![], vec![task_id(1)]));
    }

    #[test]
    fn a_drain_is_told_when_it_begins() {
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
    fn a_stream_is_over_with_its_registration() {
        let mut rows = Rows::default();
        let over = |rows: &Rows| stream(&[]).read(rows, EVERYTHING).expect("read").over;
        assert_eq!(over(&rows), Some(Over::Unknown));
        rows.put_agent("a", &AgentRow { agent_epoch: 4, ..AgentRow::default() });
        assert_eq!(over(&rows), Some(Over::Stale));
        rows.put_agent("a", &AgentRow { agent_epoch: 3, status: AgentStatus::Lost as i32, ..AgentRow::default() });
        assert_eq!(over(&rows), Some(Over::Unknown));
    }

    /// Scenario: 600 tasks pass through an agent that reports to another node → those that have ended are forgotten.
    #[test]
    fn ended_attempts_are_forgotten() {
        let mut rows = with_agent();
        let mut stream = stream(&[]);
        for round in 1..=600 {
            let id = TaskId([[0; 12].as_slice(), &(round + 1_000_u32).to_be_bytes()].concat().try_into().expect("16 bytes"));
            let task = TaskRow { assigned_agent_id: "a".into(), epoch: 1, ..rows.plain_task(7, Status::Assigned) };
            rows.put_task(id, &task);
            let mut news = AgentNews::default();
            news.add(Some(id));
            stream.note(news);
            stream.read(&rows, EVERYTHING).expect("read");
            rows.put_task(
                id,
                &TaskRow { epoch: 1, finished_by: "a".into(), finished_epoch: 1, ..rows.plain_task(7, Status::Completed) },
            );
        }
        assert!(stream.held.len() <= ENDED_KEPT_MAX + 1, "{}", stream.held.len());
    }
}
