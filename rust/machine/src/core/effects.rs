//! The effects of a command that has passed every check: the rows to write and the updates to the in-memory state.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use codec::TaskId;
use codec::row::{Change, EventRowBuilder, MemberRow};

use crate::Signal;
use crate::cluster::document::Documents;
use crate::cluster::shares::Tally;
use crate::core::agent_edits::AgentMap;
use crate::core::hash::HashSum;
use crate::core::state_context::Counters;
use crate::core::task_edits::TaskEdits;
use crate::core::task_kind::RecentKinds;
use crate::state::entities::EntityEdits;

/// The containers that nearly every command fills. Committing empties them, and the batch then lends them to the next command.
#[derive(Default)]
pub(crate) struct Buffers {
    pub(super) tasks: TaskEdits,
    pub(super) agents: AgentMap,
    /// The rows other than those of tasks, agents and events.
    pub(super) changes: Vec<Change>,
    pub(super) events: EventRowBuilder,
    pub(super) signals: Vec<Signal>,
    /// Unlike the other containers, this cache keeps its contents from one command to the next.
    pub(super) kinds: RecentKinds,
    pub(super) ended: VecDeque<TaskId>,
    pub(super) became_ready: Vec<TaskId>,
}

/// All changes made by one command, ready to be committed.
pub(super) struct Effects {
    pub(super) buffers: Buffers,
    /// The effect of `buffers.changes` on the state hash.
    pub(super) hash: HashSum,
    pub(super) forgotten_agents: BTreeSet<Arc<str>>,
    pub(super) members: Vec<(String, Option<(MemberRow, u128)>)>,
    pub(super) documents: Option<Documents>,
    pub(super) counters: Counters,
    pub(super) running: BTreeMap<Vec<u8>, i64>,
    pub(super) entities: EntityEdits,
    pub(super) tally: Tally,
    pub(super) effort: usize,
}
