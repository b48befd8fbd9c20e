//! The working state of a single command, in which all of its changes are staged.
//!
//! A command reads the machine, the stored rows and its own changes through [`ApplyContext`]. If the command is rejected or
//! breaks an invariant, the context is dropped and nothing changes. Otherwise [`ApplyContext::finish`] turns the staged changes
//! into [`Effects`], which hold the rows to write, the change to the state hash and the updates to memory.
//!
//! Do not reword the messages passed to [`refuse`] or [`broken`] without a new machine version. They are stored with the
//! command's outcome and included in the state hash, so nodes with different wording would diverge. The same applies to task
//! errors, warnings, conflict records and any other text that is written to a row. A new rejection has no text: build it with
//! [`Outcome::refused_for`].

use std::sync::Arc;

use codec::row::{self, Cf, ReadError, TaskRow};
use codec::{Outcome, Refusal, TaskId};

use crate::admission::queue::AdmissionEdits;
use crate::core::agent_edits::{AgentEdit, AgentEdits};
use crate::core::effects::{Buffers, Effects};
use crate::core::effort::Effort;
use crate::core::invariant;
use crate::core::machine::Machine;
use crate::core::state_context::StateContext;
use crate::core::task_edits::{TaskEdit, TaskEdits};
use crate::core::view::View;
use crate::reuse::identity::ResultDigests;
use crate::tasks::dag::GraphEdits;
use crate::tasks::direct::DirectEdits;
use crate::tasks::task::status_of;

/// The reason that a command was not applied.
pub(crate) enum Stop {
    Refused(Box<Outcome>),
    /// A stored row could not be read, so the node must stop.
    Read(ReadError),
    /// Applying the command would have broken an invariant.
    Invariant(String),
}

impl From<ReadError> for Stop {
    fn from(error: ReadError) -> Self {
        Self::Read(error)
    }
}

pub(crate) type ApplyResult<T = ()> = Result<T, Stop>;

pub(crate) fn refuse<T>(refusal: Refusal, field: impl Into<String>, detail: impl Into<String>) -> ApplyResult<T> {
    Err(Stop::Refused(Box::new(Outcome::refused(refusal, field, detail))))
}

/// Rejects the command with a reason's `code` and `arguments`, from which the server builds the error message.
pub(crate) fn refuse_for<T>(refusal: Refusal, field: &str, code: &str, arguments: &[&dyn std::fmt::Display]) -> ApplyResult<T> {
    Err(Stop::Refused(Box::new(Outcome::refused_for(refusal, field, code, arguments))))
}

#[cold]
fn missing(id: TaskId) -> Stop {
    Stop::Invariant(format!("task {id} is named by the state and missing"))
}

pub(crate) fn broken<T>(what: impl Into<String>) -> ApplyResult<T> {
    Err(Stop::Invariant(what.into()))
}

/// The parts of a command's working state. Each part keeps its data private to the module that maintains it, and a handler that
/// needs only some parts borrows only those.
pub(crate) struct ApplyContext<'a> {
    pub(crate) machine: &'a Machine,
    /// All state other than tasks and agents.
    pub(crate) state: StateContext<'a>,
    pub(crate) tasks: TaskEdits,
    pub(crate) agents: AgentEdits<'a>,
    pub(crate) graph: GraphEdits,
    pub(crate) admission: AdmissionEdits,
    pub(crate) direct: DirectEdits,
    pub(crate) effort: Effort,
    pub(crate) result_digests: ResultDigests,
}

impl<'a> ApplyContext<'a> {
    /// Starts a command. `buffers` must be empty.
    #[inline]
    pub(crate) fn new(machine: &'a Machine, view: View<'a>, buffers: Buffers, seed: u64) -> Self {
        let Buffers { tasks, agents, changes, events, signals, kinds, ended, became_ready } = buffers;
        Self {
            machine,
            state: StateContext::new(machine, view, seed, (changes, events, signals, kinds)),
            tasks,
            agents: AgentEdits::new(&machine.agents, agents),
            graph: GraphEdits::new(ended),
            admission: AdmissionEdits::default(),
            direct: DirectEdits::new(became_ready),
            effort: Effort::default(),
            result_digests: ResultDigests::new(),
        }
    }

    /// Loads a task into the command's working set from memory or the store. Returns `None` if it does not exist.
    #[inline]
    pub(crate) fn find_task(&mut self, id: TaskId) -> ApplyResult<Option<&mut TaskEdit>> {
        if self.tasks.recent_mut(id).is_some() {
            return Ok(self.tasks.recent_mut(id));
        }
        self.find_other_task(id)
    }

    #[inline(never)]
    fn find_other_task(&mut self, id: TaskId) -> ApplyResult<Option<&mut TaskEdit>> {
        if self.tasks.get(&id).is_none() {
            self.load_task(id)?;
        }
        Ok(self.tasks.get_mut(&id))
    }

    fn load_task(&mut self, id: TaskId) -> ApplyResult {
        let edit = if let Some(task) = self.machine.tasks.get(&id) {
            self.effort.add_row(task.value().len());
            TaskEdit::of_live(id, task, self.machine.decoded.take(task.cached))?
        } else {
            let Some(value) = self.state.view.get(Cf::Task, &id.0)? else { return Ok(()) };
            self.effort.add_row(value.len());
            TaskEdit::of_ended(id, &value)?
        };
        self.tasks.add_loaded(id, edit);
        self.check_effort()
    }

    /// Returns whether a task exists and has not ended, including changes made by the current command. Reads no rows.
    pub(crate) fn is_live(&self, id: TaskId) -> bool {
        self.tasks.get(&id).map_or_else(|| self.machine.tasks.contains_key(&id), |edit| !status_of(&edit.row).ended())
    }

    /// Returns whether a task existed and had not ended before the current command. Reads no rows.
    pub(crate) fn was_live(&self, id: TaskId) -> bool {
        self.tasks.get(&id).map_or_else(|| self.machine.tasks.contains_key(&id), TaskEdit::was_live)
    }

    /// Returns the row of a task that a request refers to. Rejects the command with `NotFound` if the task does not exist.
    pub(crate) fn named_task(&mut self, id: &[u8]) -> ApplyResult<(TaskId, &mut TaskRow)> {
        let Ok(id) = TaskId::from_slice(id) else { return refuse(Refusal::Invalid, "/id", "a task id has 16 bytes") };
        match self.find_task(id)? {
            Some(edit) => Ok((id, &mut edit.row)),
            None => refuse(Refusal::NotFound, "", format!("no task {id}")),
        }
    }

    /// Returns the row of a task that must exist, because other stored state refers to it. A missing task is an invariant
    /// violation.
    #[inline]
    pub(crate) fn task(&mut self, id: TaskId) -> ApplyResult<&mut TaskRow> {
        match self.find_task(id)? {
            Some(edit) => Ok(&mut edit.row),
            None => Err(missing(id)),
        }
    }

    /// Borrows a task's row and the [`StateContext`] at the same time.
    pub(crate) fn task_and_state(&mut self, id: TaskId) -> ApplyResult<(&mut TaskRow, &mut StateContext<'a>)> {
        self.task(id)?;
        match self.tasks.get_mut(&id) {
            Some(edit) => Ok((&mut edit.row, &mut self.state)),
            None => broken("what was read is not there"),
        }
    }

    /// Borrows a task's row for reading and an agent for modification at the same time.
    pub(crate) fn task_and_agent(&mut self, task: TaskId, agent: &Arc<str>) -> ApplyResult<(&TaskRow, &mut AgentEdit)> {
        self.task(task)?;
        match self.tasks.get(&task) {
            Some(task) => Ok((&task.row, self.agents.edit(agent))),
            None => broken("what was read is not there"),
        }
    }

    /// Returns the shared `Arc` of an agent's id, or `None` if the agent is unknown. From machine version 6 on, this also finds
    /// an agent that the current command is registering. That allows a task that needs an idle agent to be assigned to the new
    /// agent straight away.
    pub(crate) fn assignable_agent(&self, id: &str) -> Option<Arc<str>> {
        let registered = || self.agents.iter().map(|(new, _)| new).find(|new| ***new == *id && self.state.knows_steps()).cloned();
        self.agents.known_id(id).or_else(registered)
    }

    /// Checks the invariants and returns the command's effects. The machine does not change until they are committed.
    #[inline]
    pub(crate) fn finish(mut self) -> ApplyResult<Effects> {
        self.state.write_conflicts()?;
        self.state.write_splits()?;
        self.finish_conversations()?;
        let effort = self.effort();
        self.tasks.check(self.state.revision, &mut self.state.counters)?;
        self.agents.check()?;
        invariant::check_counts(self.machine, &self.state.counters)?;
        let mut members = Vec::new();
        while let Some((node_id, row)) = self.state.members.pop_first() {
            let value = row.as_ref().map(row::encode);
            let key = node_id.as_bytes().to_vec();
            let old = self.machine.members.get(&node_id).map(|m| m.hash);
            let hash = self.state.write(Cf::Member, key, value, old);
            members.push((node_id, row.map(|row| (row, hash))));
        }
        Ok(Effects {
            buffers: Buffers {
                tasks: self.tasks,
                agents: self.agents.touched,
                ended: self.graph.ended,
                became_ready: self.direct.became_ready,
                changes: self.state.changes,
                events: self.state.events,
                signals: self.state.signals,
                kinds: self.state.kinds,
            },
            hash: self.state.hash,
            forgotten_agents: self.agents.forgotten,
            members,
            documents: self.state.documents,
            counters: self.state.counters,
            running: self.admission.running.0,
            entities: self.state.entities,
            tally: self.state.tally,
            effort,
        })
    }
}
