//! The changes that one command makes to agents.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use codec::TaskId;
use codec::row::AgentRow;

use crate::agents::agent::AgentState;
use crate::agents::devices::ReservedDevices;
use crate::core::apply_context::ApplyResult;
use crate::core::invariant;
use crate::core::sorted::SortedMap;

/// One agent, as the current command has left it so far.
pub(crate) struct AgentEdit {
    pub(crate) row: Arc<AgentRow>,
    pub(crate) row_changed: bool,
    pub(crate) used: Vec<u64>,
    /// The task that the agent has prefetched.
    pub(crate) ahead: Option<TaskId>,
    pub(crate) added: Vec<TaskId>,
    pub(crate) removed: Vec<TaskId>,
    /// The results that the command has counted. They are added to the row on commit, so that the row need not be copied.
    pub(crate) completed: u64,
    pub(crate) failed: u64,
}

impl AgentEdit {
    /// Records that the agent holds a task, even if the same command has just taken that task away from it.
    pub(crate) fn hold(&mut self, id: TaskId) {
        self.removed.retain(|task| *task != id);
        self.added.push(id);
    }

    pub(crate) fn release(&mut self, id: TaskId) {
        self.added.retain(|task| *task != id);
        self.removed.push(id);
    }
}

/// Empty vectors for the next edit's `used`, `added` and `removed`, left by an earlier command.
pub(crate) type SpareVectors = (Vec<u64>, Vec<TaskId>, Vec<TaskId>);

/// The agents that a command has touched.
#[derive(Default)]
pub(crate) struct AgentMap {
    pub(crate) edits: SortedMap<Arc<str>, AgentEdit>,
    pub(crate) spare: SpareVectors,
}

/// The agents, including the changes made by the current command.
pub(crate) struct AgentEdits<'a> {
    known: &'a BTreeMap<Arc<str>, AgentState>,
    pub(super) touched: AgentMap,
    pub(crate) forgotten: BTreeSet<Arc<str>>,
    /// The agents on which an attempt has just ended and that have already received their next task in advance. The value is true
    /// if the attempt was revoked, in which case that next task is taken back too.
    prefetch_due: BTreeMap<Arc<str>, bool>,
    /// Draining nodes whose agents have released a task, and which may therefore have finished draining.
    idle_nodes: BTreeSet<String>,
    pub(crate) reserved_devices: ReservedDevices,
    /// Number of tasks that the command has awarded to each bidder.
    pub(crate) awards: BTreeMap<String, u64>,
}

impl<'a> AgentEdits<'a> {
    /// `touched` must be empty.
    pub(crate) fn new(known: &'a BTreeMap<Arc<str>, AgentState>, touched: AgentMap) -> Self {
        Self {
            known,
            touched,
            forgotten: BTreeSet::new(),
            prefetch_due: BTreeMap::new(),
            idle_nodes: BTreeSet::new(),
            reserved_devices: Vec::new(),
            awards: BTreeMap::new(),
        }
    }

    /// Returns an agent if the command has touched it.
    pub(crate) fn get(&self, id: &str) -> Option<&AgentEdit> {
        self.touched.edits.get(id)
    }

    /// Iterates over the agents that the command has touched.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Arc<str>, &AgentEdit)> {
        self.touched.edits.iter()
    }

    /// Returns an agent's row, or an empty row if the agent is unknown.
    pub(crate) fn row(&self, id: &str) -> Arc<AgentRow> {
        self.get(id).map(|edit| &edit.row).or_else(|| self.known.get(id).map(|agent| &agent.row)).cloned().unwrap_or_default()
    }

    /// Returns the shared form of the id of an agent that existed before the command.
    pub(crate) fn known_id(&self, id: &str) -> Option<Arc<str>> {
        self.known.get_key_value(id).map(|(known, _)| known.clone())
    }

    /// Returns an agent for modification, and creates it if it is unknown.
    pub(crate) fn edit(&mut self, id: &Arc<str>) -> &mut AgentEdit {
        if self.get(id).is_none() {
            let known = self.known.get(id);
            let (mut used, added, removed) = std::mem::take(&mut self.touched.spare);
            used.extend_from_slice(known.map_or(&[], |a| &a.used));
            let edit = AgentEdit {
                row: known.map(|a| a.row.clone()).unwrap_or_default(),
                row_changed: false,
                used,
                ahead: known.and_then(|a| a.ahead),
                added,
                removed,
                completed: 0,
                failed: 0,
            };
            return self.touched.edits.insert(id.clone(), edit);
        }
        self.touched.edits.get_mut(id).expect("the agent was found just above")
    }

    /// Returns the tasks that the agent holds, in id order.
    pub(crate) fn held_by(&self, id: &str) -> Vec<TaskId> {
        let mut held = self.known.get(id).map(|a| a.held.clone()).unwrap_or_default();
        if let Some(edit) = self.get(id) {
            held.extend(edit.added.iter().copied());
            edit.removed.iter().for_each(|task| {
                held.remove(task);
            });
        }
        held.into_iter().collect()
    }

    /// Counts a result that an agent has reported.
    pub(crate) fn count_result(&mut self, id: &str, success: bool) {
        let Some(id) = self.known_id(id) else { return };
        let agent = self.edit(&id);
        *(if success { &mut agent.completed } else { &mut agent.failed }) += 1;
    }

    /// Removes an agent from memory on commit. Returns false if the command has already done so.
    pub(crate) fn forget(&mut self, id: &Arc<str>) -> bool {
        self.forgotten.insert(id.clone())
    }

    /// Notes that an attempt has ended on an agent that has a prefetched task.
    pub(crate) fn note_prefetch_due(&mut self, id: &Arc<str>, is_revoked: bool) {
        *self.prefetch_due.entry(id.clone()).or_default() |= is_revoked;
    }

    pub(crate) fn take_prefetch_due(&mut self) -> Option<BTreeMap<Arc<str>, bool>> {
        (!self.prefetch_due.is_empty()).then(|| std::mem::take(&mut self.prefetch_due))
    }

    /// Notes that a draining node may have finished draining.
    pub(crate) fn note_idle_node(&mut self, node_id: &str) {
        self.idle_nodes.insert(node_id.to_owned());
    }

    pub(crate) fn pop_idle_node(&mut self) -> Option<String> {
        self.idle_nodes.pop_first()
    }

    pub(crate) fn check(&self) -> ApplyResult {
        self.iter().try_for_each(|(id, edit)| invariant::check_agent(id, edit))
    }
}
