//! The simulator's reference state machine, called the replay. It applies every committed entry exactly once, in order and one at
//! a time. Every replica must match its state hashes. The invariant checkers build their own models from its outcomes and events.

use codec::command::{Body, Command};
use codec::frame::{Frame, FrameKind};
use codec::log::{ConfState, EntryKind, LogEntry};
use codec::row::{self, Cf, Change, Event, EventRow};
use codec::{EntryPayload, Outcome, TaskId};
use machine::{Batch, Machine};

use super::log_matching::data_hash;
use super::rows::Rows;
use super::{Broken, Check, broken};

/// A committed entry's term and payload hash, and the state hash after applying it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Committed {
    pub term: u64,
    pub data: u64,
    pub state: [u8; 16],
}

/// An applied command with its outcome and events.
pub struct Executed {
    pub revision: u64,
    pub command: Command,
    pub outcome: Outcome,
    pub events: Vec<Event>,
}

impl Executed {
    /// Returns the command's body if the command was accepted. Returns `None` if it was rejected or was a duplicate of an earlier
    /// command.
    pub fn accepted(&self) -> Option<&Body> {
        self.command.body.as_ref().filter(|_| self.outcome.is_accepted() && self.outcome.revision == self.revision)
    }

    /// Returns the task, epoch and agent if this is an accepted step command.
    pub fn on_steps(&self) -> Option<(TaskId, u32, &str)> {
        let (task_id, epoch, agent_id) = match self.accepted()? {
            Body::RecordSteps(c) => (&c.task_id, c.epoch, &c.agent_id),
            Body::BeginStep(c) => (&c.task_id, c.epoch, &c.agent_id),
            Body::CallTasks(c) => (&c.task_id, c.epoch, &c.agent_id),
            Body::ForgetSteps(c) => (&c.task_id, c.epoch, &c.agent_id),
            Body::AwaitSteps(c) if !self.outcome.replayed => (&c.task_id, c.epoch, &c.agent_id),
            _ => return None,
        };
        Some((TaskId::from_slice(task_id).ok()?, epoch, agent_id))
    }
}

#[derive(Default)]
pub struct Step {
    pub commands: Vec<Executed>,
}

#[derive(Default)]
pub struct Replay {
    machine: Option<Machine>,
    pub rows: Rows,
    /// The committed entries. The entry with log index `n` is at position `n - 1`.
    entries: Vec<Committed>,
}

impl Replay {
    /// Loads the cluster's initial rows. Later calls have no effect, because a cluster has only one initial configuration.
    pub fn begin(&mut self, rows: &[Change]) {
        if self.machine.is_none() {
            self.rows.write(rows.to_vec());
            let machine = Machine::load(&self.rows).expect("the initial rows should load");
            // If the simulation starts from an existing cluster, the initial rows already include the first log entries. Add
            // placeholders for those entries.
            let first = Committed { term: machine.applied_term(), data: 0, state: machine.hash() };
            self.entries = vec![first; machine.applied_index() as usize];
            self.machine = Some(machine);
        }
    }

    /// Whether the cluster has its first configuration.
    pub fn begun(&self) -> bool {
        self.machine.is_some()
    }

    pub fn last(&self) -> u64 {
        self.entries.len() as u64
    }

    pub fn entry(&self, index: u64) -> Option<&Committed> {
        self.entries.get(index.checked_sub(1)? as usize)
    }

    /// Returns the index and term of the last committed entry whose term is below `term`.
    pub fn last_before(&self, term: u64) -> Option<(u64, u64)> {
        let index = self.entries.partition_point(|e| e.term < term) as u64;
        self.entry(index).map(|e| (index, e.term))
    }

    pub fn machine(&self) -> &Machine {
        self.machine.as_ref().expect("the cluster should have been formed")
    }

    /// Applies the next entry. Returns `None` if the entry has no commands.
    pub fn apply(&mut self, at: usize, entry: &LogEntry, configuration: Option<ConfState>) -> Result<Option<Step>, Broken> {
        if entry.index != self.last() + 1 {
            let text = format!("n{} applies entry {} after {}", at + 1, entry.index, self.last());
            return broken("state machine safety", text).map(|()| None);
        }
        let before = self.entries.last().map_or(0, |e| e.term);
        if entry.term < before {
            let text = format!("entry {} of term {} is committed after term {before}", entry.index, entry.term);
            return broken("log matching", text).map(|()| None);
        }
        let Some(machine) = &mut self.machine else {
            return broken(
                "state machine safety",
                "entries were committed before the cluster had its initial configuration".to_owned(),
            )
            .map(|()| None);
        };
        let mut step = None;
        let changes = if entry.kind == EntryKind::ConfChange || entry.data.is_empty() {
            let mut batch = Batch::default();
            machine.apply_empty(&mut batch, entry.index, entry.term, configuration);
            machine.end(batch).0
        } else {
            let payload: EntryPayload = match Frame::decode_message(FrameKind::EntryPayload, &entry.data) {
                Ok(payload) => payload,
                Err(error) => return broken("state machine safety", format!("entry {}: {error}", entry.index)).map(|()| None),
            };
            let first = machine.revision() + 1;
            let mut applied = machine.apply(&self.rows, entry.index, entry.term, &payload).expect("in-memory reads cannot fail");
            let mut events = events_of(&applied.changes);
            let commands = payload.commands.into_iter().zip(std::mem::take(&mut applied.outcomes)).enumerate();
            let commands = commands.map(|(position, (command, outcome))| {
                let revision = first + position as u64;
                let events = events.iter_mut().find(|(r, _)| *r == revision).map(|(_, e)| std::mem::take(e)).unwrap_or_default();
                Executed { revision, command, outcome, events }
            });
            step = Some(Step { commands: commands.collect() });
            applied.changes
        };
        let state = machine.hash();
        self.rows.write(changes);
        self.entries.push(Committed { term: entry.term, data: data_hash(entry), state });
        Ok(step)
    }

    /// Checks that the reference state machine's incrementally updated hash equals a hash computed from all of its rows.
    pub fn hash_adds_up(&self) -> Check {
        match Machine::hash_of_rows(&self.rows) {
            Ok(hash) if hash == self.machine().hash() => Ok(()),
            _ => broken("equal hash", "the replay's rows do not match its state hash".to_owned()),
        }
    }
}

fn events_of(changes: &[Change]) -> Vec<(u64, Vec<Event>)> {
    let rows = changes.iter().filter(|c| c.cf == Cf::Event);
    rows.filter_map(|change| {
        let revision = u64::from_be_bytes(<[u8; 8]>::try_from(change.key.as_slice()).ok()?);
        let row: EventRow = row::decode(change.value.as_deref()?).ok()?;
        Some(row.by_revision(revision).map(|(revision, events)| (revision, events.to_vec())).collect::<Vec<_>>())
    })
    .flatten()
    .collect()
}
