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
    pub(crate) tasks: TaskEdits,
    pub(crate) agents: AgentMap,
    /// The rows other than those of tasks, agents and events.
    pub(super) changes: Vec<Change>,
    pub(crate) events: EventRowBuilder,
    pub(crate) signals: Vec<Signal>,
    /// Unlike the other containers, this cache keeps its contents from one command to the next.
    pub(super) kinds: RecentKinds,
    pub(crate) ended: VecDeque<TaskId>,
    pub(crate) became_ready: Vec<TaskId>,
}

/// All changes made by one command, ready to be committed.
pub(crate) struct Effects {
    pub(crate) buffers: Buffers,
    /// The effect of `buffers.changes` on the state hash.
    pub(crate) hash: HashSum,
    pub(crate) forgotten_agents: BTreeSet<Arc<str>>,
    pub(crate) members: Vec<(String, Option<(MemberRow, u128)>)>,
    pub(crate) documents: Option<Documents>,
    pub(crate) counters: Counters,
    pub(crate) running: BTreeMap<Vec<u8>, i64>,
    pub(crate) entities: EntityEdits,
    pub(crate) tally: Tally,
    pub(crate) effort: usize,
}
