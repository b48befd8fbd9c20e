//! One command at work: everything it would change, on the side.
//!
//! A command reads the machine, the stored rows and its own edits through [`ApplyContext`]. When it is
//! refused, or breaks an invariant, the `ApplyContext` is dropped and nothing has happened. [`ApplyContext::finish`]
//! turns the edits into [`Effects`]: rows with their old and new hashes, and memory to replace.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use codec::row::{self, AgentRow, Cf, ReadError, Status, TaskRow, key, row_hash};
use codec::{Outcome, Refusal, TaskId};

use crate::admission::queue::AdmissionEdits;
use crate::admission::start_limits::StartCounts;
use crate::core::effects::{AgentAfter, Effects, TaskAfter, Ties};
use crate::core::invariant;
use crate::core::machine::Machine;
use crate::core::sorted::SortedMap;
use crate::core::state_context::StateContext;
use crate::steps::rows::StepEdits;
use crate::tasks::dag::GraphEdits;
use crate::tasks::direct::DirectEdits;
use crate::tasks::task::{LiveTask, agent_of, decode_row, status_of, stored_bytes};

/// Why a command did not go through.
pub(crate) enum Stop {
    Refused(Box<Outcome>),
    /// The node must stop.
    Read(ReadError),
    /// It would have broken an invariant.
    Invariant(String),
}

impl From<ReadError> for Stop {
    fn from(error: ReadError) -> Self {
        Self::Read(error)
    }
}

pub(crate) type Step<T = ()> = Result<T, Stop>;

pub(crate) fn refuse<T>(refusal: Refusal, field: impl Into<String>, detail: impl Into<String>) -> Step<T> {
    Err(Stop::Refused(Box::new(Outcome::refused(refusal, field, detail))))
}

pub(crate) fn broken<T>(what: impl Into<String>) -> Step<T> {
    Err(Stop::Invariant(what.into()))
}

/// What a task was when the command began.
pub(crate) struct Before {
    pub(super) status: Status,
    pub(super) epoch: u32,
    /// See [`agent_of`].
    pub(super) agent: String,
    pub(super) completed_wall_us: u64,
    /// See [`stored_bytes`].
    pub(super) stored_bytes: i64,
    payload_bytes: u64,
    hash: u128,
    live: bool,
}

/// A task row that the command works on.
pub(crate) struct TaskEdit {
    pub(crate) before: Option<Before>,
    pub(crate) row: TaskRow,
    /// Retention deletes it.
    pub(crate) forgotten: bool,
}

impl Before {
    fn of(row: &TaskRow, hash: u128, live: bool) -> Self {
        Self {
            status: status_of(row),
            epoch: row.epoch,
            agent: agent_of(row).to_owned(),
            completed_wall_us: row.completed_wall_us,
            stored_bytes: stored_bytes(row),
            payload_bytes: row.payload_bytes,
            hash,
            live,
        }
    }
}

impl TaskEdit {
    fn new(id: TaskId, value: &[u8], hash: u128, live: bool) -> Result<Self, ReadError> {
        let row = decode_row(value).map_err(|e| ReadError::Damaged(format!("the row of task {id} cannot be decoded: {e}")))?;
        Ok(Self { before: Some(Before::of(&row, hash, live)), row, forgotten: false })
    }
}

pub(crate) struct AgentEdit {
    pub(crate) row: Arc<AgentRow>,
    pub(crate) row_changed: bool,
    pub(crate) used: Vec<u64>,
    pub(crate) added: Vec<TaskId>,
    pub(crate) removed: Vec<TaskId>,
    /// What it has fetched ahead.
    pub(crate) ahead: Option<TaskId>,
}

pub(crate) struct ApplyContext<'a> {
    pub(crate) machine: &'a Machine,
    /// All that is not a task or an agent.
    pub(crate) state: StateContext<'a>,
    /// The entry's seed: the only randomness.
    pub(crate) seed: u64,
    pub(crate) tasks: SortedMap<TaskId, Box<TaskEdit>>,
    pub(crate) agents: SortedMap<Arc<str>, Box<AgentEdit>>,
    pub(crate) graph: GraphEdits,
    pub(crate) steps: StepEdits,
    pub(crate) admission: AdmissionEdits,
    /// Attempts that began (+) and ended (−), by concurrency key.
    pub(crate) running: StartCounts,
    pub(crate) direct: DirectEdits,
    /// Agents on which an attempt ended that have a prefetched task, and whether one of the attempts was taken from them.
    pub(crate) prefetch_due: BTreeMap<Arc<str>, bool>,
    /// Draining nodes whose agents hold less than before: they may be drained now.
    pub(crate) idle_nodes: BTreeSet<String>,
    /// Answers that were written: each time a task gets one, all that it has.
    pub(crate) answered_bytes: usize,
    pub(crate) forgotten_agents: BTreeSet<Arc<str>>,
    pub(crate) forgotten_keys: BTreeSet<Vec<u8>>,
}

impl<'a> ApplyContext<'a> {
    pub(crate) fn new(state: StateContext<'a>, seed: u64) -> Self {
        Self {
            machine: state.machine,
            state,
            seed,
            tasks: SortedMap::default(),
            agents: SortedMap::default(),
            graph: GraphEdits::default(),
            steps: StepEdits::new(),
            admission: AdmissionEdits::default(),
            running: StartCounts::default(),
            direct: DirectEdits::default(),
            prefetch_due: BTreeMap::new(),
            idle_nodes: BTreeSet::new(),
            answered_bytes: 0,
            forgotten_agents: BTreeSet::new(),
            forgotten_keys: BTreeSet::new(),
        }
    }

    /// The task's row for reading, from the command's own edits, memory or the store.
    pub(crate) fn find_task(&mut self, id: TaskId) -> Step<Option<&mut TaskEdit>> {
        if self.tasks.get(&id).is_none() {
            let edit = if let Some(task) = self.machine.tasks.get(&id) {
                match self.machine.decoded.take(id) {
                    Some(mut edit) => {
                        edit.before = Some(Before::of(&edit.row, task.hash(), true));
                        edit
                    }
                    None => Box::new(TaskEdit::new(id, task.value(), task.hash(), true)?),
                }
            } else {
                let Some(value) = self.state.view.get(Cf::Task, &id.0)? else { return Ok(None) };
                Box::new(TaskEdit::new(id, &value, row_hash(Cf::Task, &id.0, &value), false)?)
            };
            self.tasks.insert(id, edit);
        }
        Ok(self.tasks.get_mut(&id).map(|edit| &mut **edit))
    }

    /// Reads those of the tasks, which are in order, that have ended: [`ApplyContext::find_task`] then has them. Together they
    /// cost less.
    pub(crate) fn read_ended(&mut self, ids: &[TaskId]) -> Step {
        let ended: Vec<TaskId> = ids.iter().filter(|id| !self.machine.tasks.contains_key(id)).copied().collect();
        let mut edits = Vec::with_capacity(ended.len());
        self.state.view.scan_each(Cf::Task, &ended, &mut |key, value| {
            if let Ok(id) = TaskId::from_slice(key) {
                edits.push((id, TaskEdit::new(id, value, row_hash(Cf::Task, key, value), false)));
            }
        })?;
        for (id, edit) in edits {
            if self.tasks.get(&id).is_none() {
                self.tasks.insert(id, Box::new(edit?));
            }
        }
        Ok(())
    }

    /// The row of a task that a client named: refused with `NotFound` when there is none.
    pub(crate) fn named_task(&mut self, id: &[u8]) -> Step<(TaskId, &mut TaskRow)> {
        let Ok(id) = TaskId::from_slice(id) else { return refuse(Refusal::Invalid, "/id", "a task id has 16 bytes") };
        match self.find_task(id)? {
            Some(edit) => Ok((id, &mut edit.row)),
            None => refuse(Refusal::NotFound, "", format!("no task {id}")),
        }
    }

    /// The row of a task that the state itself names.
    pub(crate) fn task(&mut self, id: TaskId) -> Step<&mut TaskRow> {
        match self.find_task(id)? {
            Some(edit) => Ok(&mut edit.row),
            None => broken(format!("task {id} is named by the state and missing")),
        }
    }

    /// A task's row, and what a command may change besides tasks.
    pub(crate) fn task_and_state(&mut self, id: TaskId) -> Step<(&mut TaskRow, &mut StateContext<'a>)> {
        self.task(id)?;
        match self.tasks.get_mut(&id) {
            Some(edit) => Ok((&mut edit.row, &mut self.state)),
            None => broken("what was read is not there"),
        }
    }

    /// A task's row for reading and an agent's edit.
    pub(crate) fn task_and_agent(&mut self, task: TaskId, agent: &Arc<str>) -> Step<(&TaskRow, &mut AgentEdit)> {
        self.task(task)?;
        self.agent_or_new(agent);
        match (self.tasks.get(&task), self.agents.get_mut(agent)) {
            (Some(task), Some(agent)) => Ok((&task.row, agent)),
            _ => broken("what was read is not there"),
        }
    }

    pub(crate) fn agent_row(&self, id: &str) -> Arc<AgentRow> {
        match (self.agents.get(id), self.machine.agents.get(id)) {
            (Some(edit), _) => edit.row.clone(),
            (None, Some(agent)) => agent.row.clone(),
            (None, None) => Arc::default(),
        }
    }

    /// The id of an agent that can be given a task. From machine version 6 on, that includes one which this command registers
    /// for the first time: nothing else would offer it a task that waits to run alone.
    pub(crate) fn assignable_agent(&self, id: &str) -> Option<Arc<str>> {
        let registered = || self.agents.iter().map(|(new, _)| new).find(|new| ***new == *id && self.state.knows_steps());
        self.machine.agents.get_key_value(id).map(|(known, _)| known).or_else(registered).cloned()
    }

    pub(crate) fn agent_or_new(&mut self, id: &Arc<str>) -> &mut AgentEdit {
        let machine = self.machine;
        if self.agents.get(id).is_none() {
            let known = machine.agents.get(id);
            let edit = AgentEdit {
                row: known.map(|a| a.row.clone()).unwrap_or_default(),
                row_changed: false,
                used: known.map(|a| a.used.clone()).unwrap_or_default(),
                added: Vec::new(),
                removed: Vec::new(),
                ahead: known.and_then(|a| a.ahead),
            };
            self.agents.insert(id.clone(), edit.into());
        }
        self.agents.get_mut(id).expect("it was inserted")
    }

    /// What the agent holds at this point of the command, in order of id.
    pub(crate) fn held_by(&self, id: &str) -> Vec<TaskId> {
        let mut held = self.machine.agents.get(id).map(|a| a.held.clone()).unwrap_or_default();
        if let Some(edit) = self.agents.get(id) {
            held.extend(edit.added.iter().copied());
            edit.removed.iter().for_each(|task| {
                held.remove(task);
            });
        }
        held.into_iter().collect()
    }

    /// Checks what must hold and gives the changes out; memory is untouched until they are committed.
    pub(super) fn finish(mut self) -> Step<Effects> {
        self.state.write_conflicts()?;
        let mut tasks = Vec::with_capacity(self.tasks.len());
        let mut decoded = Vec::with_capacity(self.tasks.len());
        for (id, edit) in std::mem::take(&mut self.tasks) {
            if edit.forgotten || edit.row.revision == self.state.revision {
                invariant::check_task(id, &edit)?;
                let after = self.task_changes(id, &edit);
                if after.live.is_some() {
                    decoded.push((id, edit));
                }
                tasks.push((id, after));
            }
        }
        let agents = self.agent_changes()?;
        let mut members = Vec::new();
        for (node_id, row) in std::mem::take(&mut self.state.members) {
            let value = row.as_ref().map(row::encode);
            let key = node_id.as_bytes().to_vec();
            let old = self.machine.members.get(&node_id).map(|m| m.hash);
            let hash = self.state.write(Cf::Member, key, value, old);
            members.push((node_id, row.map(|row| (row, hash))));
        }
        if !self.state.events.is_empty() {
            let row = std::mem::take(&mut self.state.events).finish(self.state.wall_us);
            self.state.write(Cf::Event, key::event(self.state.revision), Some(row), None);
        }
        invariant::check_counts(self.machine, &self.state.counters)?;
        Ok(Effects {
            changes: self.state.changes,
            hash: self.state.hash,
            tasks,
            decoded,
            agents,
            forgotten_agents: self.forgotten_agents,
            members,
            documents: self.state.documents,
            signals: self.state.signals,
            counters: self.state.counters,
            running: self.running.0,
            entities: self.state.entities,
        })
    }

    fn task_changes(&mut self, id: TaskId, edit: &TaskEdit) -> TaskAfter {
        let (row, before) = (&edit.row, edit.before.as_ref());
        let status = status_of(row);
        if let Some(before) = before {
            self.state.counters.by_status[before.status as usize] -= 1;
        } else {
            self.state.counters.submitted += 1;
        }
        if edit.forgotten {
            self.state.counters.forgotten += 1;
        } else {
            self.state.counters.by_status[status as usize] += 1;
        }
        crate::core::event::index_changes(self, id, edit);
        let value = (!edit.forgotten).then(|| row::encode(row));
        let kept = value.as_deref().filter(|_| !status.ended()).map(Box::from);
        let hash = self.state.write(Cf::Task, key::task(id), value, before.map(|b| b.hash));
        let live = kept.map(|value| {
            let agent = status.held().then(|| self.shared_agent(&row.assigned_agent_id));
            LiveTask::new(id, row, value, hash, agent)
        });
        let ties = (before.is_some_and(|b| b.live) != live.is_some()).then(|| Ties::of(row));
        let resized = before.filter(|b| b.live && b.payload_bytes != row.payload_bytes);
        TaskAfter { live, ties, resized: resized.map(|b| (row.tenant.clone(), b.payload_bytes, row.payload_bytes)) }
    }

    fn shared_agent(&self, id: &str) -> Arc<str> {
        let known = self.machine.agents.get_key_value(id).map(|(id, _)| id.clone());
        known.unwrap_or_else(|| id.into())
    }

    fn agent_changes(&mut self) -> Step<Vec<AgentAfter>> {
        let mut agents = Vec::with_capacity(self.agents.len());
        for (id, edit) in std::mem::take(&mut self.agents) {
            invariant::check_agent(&id, &edit)?;
            let mut hash = None;
            if edit.row_changed {
                let old = self.machine.agents.get(&id).map(|a| a.hash);
                hash = Some(self.state.write(Cf::Agent, id.as_bytes().to_vec(), Some(row::encode(&*edit.row)), old));
            }
            agents.push((id, edit, hash));
        }
        Ok(agents)
    }
}
