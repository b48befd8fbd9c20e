//! Decides which assignments and commands one connection of an agent still has to receive.
//!
//! Streams, polls and heartbeats all use this code, and so does the simulator. `runtime::query` writes the messages as JSON.
//!
//! Invariants:
//! * Messages are derived from the stored state and not from a queue. If a message is lost, the next connection sends it again.
//! * After its first read, a stream reads only the tasks that have changed.
//! * A stream sends each assignment once, and each command about that assignment once.
//! * A stream does not revoke an attempt that the agent has reported as finished. The agent already gets the outcome in the
//!   response to that report.

mod rules;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use codec::TaskId;
use codec::frame::DecodeError;
use codec::row::{self, AgentRow, AgentStatus, Cf, ReadError, StateRead, Status, TaskRow, index};

use crate::{AgentNews, revisions};

/// Maximum number of tasks that an agent can report as held. It also limits how many of an agent's tasks are read from the state.
pub const HELD_MAX: usize = 10_000;
/// A stream stops tracking finished attempts when its list grows to twice its size after the last cleanup, plus this margin.
const ENDED_KEPT_MAX: usize = 256;
/// The tags of the fields of a [`TaskRow`] that an assignment does not show, and that most rows have: `requirements`, `retry`,
/// `body_hash`, `score_terms` and `timeline`. Decoding them would more than double the allocations of an assignment.
const NOT_IN_ASSIGNMENTS: [u32; 5] = [15, 21, 31, 52, 53];

/// The attempts that an agent holds, as a map from the task id to the attempt's epoch.
pub type Held = BTreeMap<TaskId, u32>;

/// An instruction to the agent about an attempt that it holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CommandKind {
    /// The agent must stop the task's function and report how it ended.
    Cancel,
    /// The attempt must stop spending, because one of its budgets is overdrawn.
    Budget,
    /// The agent must stop the task's function without reporting an outcome.
    Revoke,
}

impl CommandKind {
    /// Returns the name that the API uses for this command.
    pub fn name(self) -> &'static str {
        match self {
            Self::Cancel => "cancel",
            Self::Budget => "budget",
            Self::Revoke => "revoke",
        }
    }
}

/// The reason why a stream has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Over {
    /// The agent is not registered, was lost or has left. It must register.
    Unknown,
    /// The agent has a newer registration.
    Stale,
}

/// One result of [`AgentStream::step`].
#[derive(Debug)]
pub enum Message {
    /// Assigns a task to the agent. If the task is sent in advance (prefetched), `after` lists the agent's other tasks, and the
    /// new task starts when one of them finishes. `task` may lack fields that an assignment does not show. The attempt can
    /// read its steps and its session at `revision`. A prefetched task has none, because its attempt has not begun.
    Assign {
        id: TaskId,
        epoch: u32,
        task: Box<TaskRow>,
        after: Option<Vec<TaskId>>,
        revision: Option<u64>,
    },
    Command {
        id: TaskId,
        epoch: u32,
        kind: CommandKind,
        reason: String,
    },
    /// The steps of an attempt that the agent holds have reached `last_number`. This is only a hint, and may be repeated.
    Steps {
        id: TaskId,
        epoch: u32,
        last_number: u32,
    },
    /// The agent gets no new tasks. The value is "agent" or "node", depending on which of the two is draining.
    Drain(&'static str),
    /// There may be new tasks that the agent is invited to bid on.
    CallsChanged,
    /// The task belongs to a tenant that the agent does not work for. It must be requeued instead of sent.
    Foreign(TaskId),
    /// The attempt was cancelled before it was sent. No agent will report its end, so the node must end it.
    CancelledUnsent {
        id: TaskId,
        epoch: u32,
    },
    Over(Over),
}

/// An error from reading or decoding the state.
#[derive(Debug)]
pub enum StreamError {
    Read(ReadError),
    Row(DecodeError),
}

type Result<T> = std::result::Result<T, StreamError>;

/// The state of one connection of an agent.
pub struct AgentStream {
    agent_id: String,
    agent_epoch: u64,
    /// The only tenant that the agent works for, or "" if it works for all.
    tenant: String,
    /// For each task that the agent has or had, the attempt's epoch and the task's `submit_revision`. The revision is `None`
    /// until the task's row has been read.
    held: BTreeMap<TaskId, (u32, Option<u64>)>,
    /// The tasks in `held` that the agent listed itself. This node may not have applied their assignments yet.
    listed: BTreeSet<TaskId>,
    /// The commands that have already been sent for the attempts in `held`.
    commands: BTreeSet<(TaskId, CommandKind)>,
    drain: Option<&'static str>,
    /// The tasks that have changed and have not been read yet.
    due: VecDeque<TaskId>,
    due_agent: bool,
    due_all: bool,
    /// The size of `held` that triggers a cleanup, and the listed tasks whose rows the current cleanup has not checked yet.
    cleanup_at: usize,
    unchecked: Vec<TaskId>,
    /// Whether the stream serves a single poll or heartbeat. Set by [`Self::make_poll`].
    is_poll: bool,
    assignments_left: usize,
}

impl AgentStream {
    /// Opens a stream for an agent that already has the attempts in `held`.
    pub fn new(agent_id: String, agent_epoch: u64, tenant: String, held: Held) -> Self {
        Self {
            agent_id,
            agent_epoch,
            tenant,
            cleanup_at: 2 * held.len() + ENDED_KEPT_MAX,
            listed: held.keys().copied().collect(),
            held: held.into_iter().map(|(id, epoch)| (id, (epoch, None))).collect(),
            commands: BTreeSet::new(),
            drain: None,
            due: VecDeque::new(),
            due_agent: true,
            due_all: true,
            unchecked: Vec::new(),
            is_poll: false,
            assignments_left: usize::MAX,
        }
    }

    /// Prepares a new stream for a single read, which produces the response to a poll or a heartbeat.
    ///
    /// The agent has just reported which attempts it holds, so it is sent a revoke command for each of them that has ended. The
    /// agent's registration is not checked. The leader has already confirmed it during the heartbeat, and this node may not have
    /// applied it yet.
    pub fn make_poll(&mut self, assignments_max: usize) {
        (self.is_poll, self.assignments_left) = (true, assignments_max);
    }

    /// Leaves all further assignments to the next poll.
    pub fn stop_assigning(&mut self) {
        self.assignments_left = 0;
    }

    pub fn agent_id(&self) -> &str {
        &self.agent_id
    }

    pub fn tenant(&self) -> &str {
        &self.tenant
    }

    /// Returns the number of attempts that the stream is tracking.
    pub fn held_count(&self) -> usize {
        self.held.len()
    }

    /// Queues changes for later calls of [`Self::step`] to read.
    pub fn note(&mut self, news: AgentNews) {
        self.due_agent |= news.agent;
        self.due_all |= news.all || self.due.len() > 2 * HELD_MAX;
        if self.due_all {
            self.due.clear();
        } else {
            self.due.extend(news.tasks);
        }
    }

    /// Whether [`Self::step`] has anything left to read.
    pub fn has_more(&self) -> bool {
        self.due_agent || self.due_all || !self.due.is_empty() || !self.unchecked.is_empty() || self.needs_cleanup()
    }

    fn needs_cleanup(&self) -> bool {
        self.held.len() > self.cleanup_at && !self.is_poll
    }

    /// Reads the agent or one task and appends the resulting messages. The caller decides how many steps to take at a time.
    ///
    /// # Errors
    /// The state cannot be read.
    pub fn step(&mut self, rows: &dyn StateRead, messages: &mut Vec<Message>) -> Result<()> {
        if std::mem::take(&mut self.due_agent) {
            self.read_agent(rows, messages)?;
        } else if std::mem::take(&mut self.due_all) {
            let all: BTreeSet<TaskId> = self.indexed_tasks(rows)?.into_iter().chain(self.held.keys().copied()).collect();
            self.due.extend(all);
        } else if let Some(id) = self.due.pop_front() {
            self.read_task(rows, id, messages)?;
        } else if let Some(id) = self.unchecked.pop() {
            self.forget_if_ended(rows, id)?;
        } else if self.needs_cleanup() {
            self.forget_unindexed(rows)?;
        }
        Ok(())
    }

    fn read_agent(&mut self, rows: &dyn StateRead, messages: &mut Vec<Message>) -> Result<()> {
        let agent: Option<AgentRow> = get(rows, Cf::Agent, self.agent_id.as_bytes())?;
        let over = match &agent {
            None => Some(Over::Unknown),
            Some(agent) if agent.agent_epoch != self.agent_epoch => Some(Over::Stale),
            Some(agent) => matches!(agent.status(), AgentStatus::Lost | AgentStatus::Left).then_some(Over::Unknown),
        };
        if let Some(over) = over.filter(|_| !self.is_poll) {
            messages.push(Message::Over(over));
            return Ok(());
        }
        let drain = agent.map(|agent| rules::drain_reason(rows, &agent)).transpose()?.flatten();
        if std::mem::replace(&mut self.drain, drain) != drain {
            messages.extend(drain.map(Message::Drain));
        }
        messages.push(Message::CallsChanged);
        Ok(())
    }

    fn read_task(&mut self, rows: &dyn StateRead, id: TaskId, messages: &mut Vec<Message>) -> Result<()> {
        let mut held = self.held.get(&id).map(|(epoch, _)| *epoch);
        if held.is_none() && self.assignments_left == 0 {
            return Ok(());
        }
        // A command about an attempt that the agent holds takes its reason from the timeline.
        let Some(task) = task_row(rows, id, if held.is_some() { &[] } else { &NOT_IN_ASSIGNMENTS })? else {
            self.forget(id);
            return Ok(());
        };
        // A different `submit_revision` means that the task was deleted and its id reused. Forget the old task's epoch.
        if self.held.get_mut(&id).is_some_and(|(_, submit)| *submit.get_or_insert(task.submit_revision) != task.submit_revision) {
            self.forget(id);
            held = None;
        }
        let assigned = rules::assigned_epoch(&self.agent_id, &task);
        if assigned.is_some() && !self.tenant.is_empty() && task.tenant != self.tenant {
            messages.push(Message::Foreign(id));
            return Ok(());
        }
        let is_unsent = held != Some(task.epoch) && self.assignments_left > 0;
        if is_unsent && rules::is_cancelled_before_start(&self.agent_id, &task) {
            messages.push(Message::CancelledUnsent { id, epoch: task.epoch });
        }
        let new = assigned.filter(|epoch| held != Some(*epoch));
        if let Some(epoch) = held.filter(|_| new.is_none() || self.is_poll) {
            messages.extend(self.command(rows, id, epoch, &task)?);
            // Outcomes arrive only from children and from questions.
            let may_have_news = |calls_ended| calls_ended > 0 || task.dialogue.is_some();
            let is_running = !self.is_poll && task.epoch == epoch && task.status().held();
            let steps = task.steps.as_ref().filter(|steps| is_running && may_have_news(steps.calls_ended));
            messages.extend(steps.map(|steps| Message::Steps { id, epoch, last_number: steps.last_number }));
        }
        if let Some(epoch) = new.filter(|_| self.assignments_left > 0) {
            let mut after = (task.status() == Status::Ready).then(|| self.indexed_tasks(rows)).transpose()?;
            after.iter_mut().for_each(|tasks| tasks.retain(|other| *other != id));
            let revision = if after.is_some() { None } else { revisions::of_delivery(rows, &task)? };
            self.assignments_left -= 1;
            self.forget(id);
            self.held.insert(id, (epoch, Some(task.submit_revision)));
            messages.push(Message::Assign { id, epoch, task, after, revision });
        }
        Ok(())
    }

    /// Returns the command to send for an attempt that the agent holds, unless it has already been sent.
    fn command(&mut self, rows: &dyn StateRead, id: TaskId, epoch: u32, task: &TaskRow) -> Result<Option<Message>> {
        if !self.is_poll && rules::was_ended_by(&self.agent_id, epoch, task) {
            self.forget(id);
            return Ok(None);
        }
        let command = match rules::stop_command(&self.agent_id, epoch, task) {
            None if task.epoch == epoch => rules::overdrawn(rows, task)?.map(|reason| (CommandKind::Budget, reason)),
            command => command,
        };
        let Some((kind, reason)) = command.filter(|(kind, _)| self.commands.insert((id, *kind))) else { return Ok(None) };
        if kind == CommandKind::Revoke {
            self.forget(id);
        }
        Ok(Some(Message::Command { id, epoch, kind, reason }))
    }

    /// Stops tracking the attempts that this stream has sent and that the state no longer lists for the agent.
    ///
    /// The stream is not notified when the agent ends an attempt itself, so the cleanup has to check. An attempt that the agent
    /// listed can also be missing because this node is behind, so its row decides.
    fn forget_unindexed(&mut self, rows: &dyn StateRead) -> Result<()> {
        let indexed = self.indexed_tasks(rows)?;
        // The ids are sorted. If the list was cut off, it says nothing about later ids.
        let last = indexed.get(HELD_MAX - 1);
        let is_missing = |id: &TaskId| indexed.binary_search(id).is_err() && last.is_none_or(|last| id < last);
        self.unchecked = self.listed.iter().copied().filter(is_missing).collect();
        self.held.retain(|id, _| !is_missing(id) || self.listed.contains(id));
        self.commands.retain(|(id, _)| self.held.contains_key(id));
        self.cleanup_at = 2 * self.held.len() + ENDED_KEPT_MAX;
        Ok(())
    }

    /// Stops tracking an attempt if the task's row shows that it has ended.
    fn forget_if_ended(&mut self, rows: &dyn StateRead, id: TaskId) -> Result<()> {
        if let Some(&(epoch, _)) = self.held.get(&id) {
            let has_ended =
                |task: Box<TaskRow>| matches!(rules::stop_command(&self.agent_id, epoch, &task), Some((CommandKind::Revoke, _)));
            if task_row(rows, id, &[])?.is_none_or(has_ended) {
                self.forget(id);
            }
        }
        if self.unchecked.is_empty() {
            self.cleanup_at = 2 * self.held.len() + ENDED_KEPT_MAX;
        }
        Ok(())
    }

    fn forget(&mut self, id: TaskId) {
        if self.held.remove(&id).is_some() {
            self.listed.remove(&id);
            for kind in [CommandKind::Cancel, CommandKind::Budget, CommandKind::Revoke] {
                self.commands.remove(&(id, kind));
            }
        }
    }

    /// The tasks that the state lists as assigned to the agent or prefetched by it, in the order of their ids.
    fn indexed_tasks(&self, rows: &dyn StateRead) -> Result<Vec<TaskId>> {
        let (prefix, mut ids) = (index::by_agent_prefix(&self.agent_id), Vec::new());
        let scanned = rows.scan(Cf::Index, &prefix, &prefix, &mut |key, _| {
            ids.extend(index::plain_id_at_end(key));
            ids.len() < HELD_MAX
        });
        scanned.map(|()| ids).map_err(StreamError::Read)
    }
}

pub(crate) fn get<M: codec::Message + Default>(rows: &dyn StateRead, cf: Cf, key: &[u8]) -> Result<Option<M>> {
    rows.get(cf, key).map_err(StreamError::Read)?.map(|value| row::decode(&value)).transpose().map_err(StreamError::Row)
}

/// Reads a task's row without the fields whose tags are in `skipped`.
fn task_row(rows: &dyn StateRead, id: TaskId, skipped: &[u32]) -> Result<Option<Box<TaskRow>>> {
    let Some(value) = rows.get(Cf::Task, &id.0).map_err(StreamError::Read)? else { return Ok(None) };
    let mut task = Box::<TaskRow>::default();
    row::decode_into(&mut *task, &value, skipped).map_err(StreamError::Row)?;
    Ok(Some(task))
}
