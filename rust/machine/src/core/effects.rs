//! What a command has come to: rows to write, and what memory holds instead.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use codec::TaskId;
use codec::row::{Change, MemberRow, TaskRow};

use crate::Signal;
use crate::cluster::document::Documents;
use crate::core::apply_context::{AgentEdit, TaskEdit};
use crate::core::hash::HashSum;
use crate::core::state_context::Counters;
use crate::state::entities::EntityEdits;
use crate::tasks::task::{LiveTask, dependencies_of, parent_of};

/// An agent's id and edit, and its row's new hash if it has one.
pub(super) type AgentAfter = (Arc<str>, Box<AgentEdit>, Option<u128>);

/// What a command changes, ready to be committed.
pub(super) struct Effects {
    pub(super) changes: Vec<Change>,
    pub(super) hash: HashSum,
    pub(super) tasks: Vec<(TaskId, TaskAfter)>,
    /// The rows of those that live.
    pub(super) decoded: Vec<(TaskId, Box<TaskEdit>)>,
    pub(super) agents: Vec<AgentAfter>,
    pub(super) forgotten_agents: BTreeSet<Arc<str>>,
    pub(super) members: Vec<(String, Option<(MemberRow, u128)>)>,
    pub(super) documents: Option<Documents>,
    pub(super) signals: Vec<Signal>,
    pub(super) counters: Counters,
    pub(super) running: BTreeMap<Vec<u8>, i64>,
    pub(super) entities: EntityEdits,
}

/// What else counts a task while it lives.
pub(super) struct Ties {
    pub(super) parent: Option<TaskId>,
    pub(super) dependencies: Vec<TaskId>,
    pub(super) tenant: String,
    pub(super) payload_bytes: u64,
}

impl Ties {
    pub(super) fn of(row: &TaskRow) -> Self {
        Self {
            parent: parent_of(row),
            dependencies: dependencies_of(row).collect(),
            tenant: row.tenant.clone(),
            payload_bytes: row.payload_bytes,
        }
    }
}

/// A task's place in memory after the command.
pub(super) struct TaskAfter {
    pub(super) live: Option<LiveTask>,
    /// Only if it came to life by the command, or ended.
    pub(super) ties: Option<Ties>,
    /// Only if it lived and lives with other data: its tenant, and the bytes of the data before and after.
    pub(super) resized: Option<(String, u64, u64)>,
}
