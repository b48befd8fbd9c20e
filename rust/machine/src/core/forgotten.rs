//! A small record of a task that is being deleted. Retention deletes a thousand tasks at once, and their decoded rows would not
//! fit into the processor's cache.

use std::sync::Arc;

use codec::TaskId;
use codec::row::{Cf, Status, TaskRow, row_hash};

use crate::TaskKind;
use crate::core::state_context::Counters;
use crate::tasks::task::{parent_of, status_of, stored_bytes};

/// The fields of a deleted task that are needed to remove it from the indexes, the counters and the state hash.
pub(crate) struct ForgottenTask {
    pub(crate) id: TaskId,
    pub(crate) kind: Arc<TaskKind>,
    pub(crate) has_blobs: bool,
    pub(crate) status: Status,
    pub(crate) revision: u64,
    pub(crate) created_wall_us: u64,
    pub(crate) completed_wall_us: u64,
    /// The task's parent, and the task's position among that parent's children.
    pub(crate) parent: Option<(TaskId, u32)>,
    pub(crate) session: Option<Box<str>>,
    pub(crate) forked_session: Box<str>,
    stored_bytes: i64,
    pub(crate) hash: u128,
}

impl ForgottenTask {
    /// `value` is the stored form of `row`.
    pub(crate) fn new(id: TaskId, row: &TaskRow, value: &[u8], kind: Arc<TaskKind>) -> Self {
        Self {
            id,
            kind,
            has_blobs: row.has_blobs,
            status: status_of(row),
            revision: row.revision,
            created_wall_us: row.created_wall_us,
            completed_wall_us: row.completed_wall_us,
            parent: parent_of(row).map(|parent| (parent, row.submit_position)),
            session: row.session().map(Box::from),
            forked_session: row.forked_session.as_str().into(),
            stored_bytes: stored_bytes(row),
            hash: row_hash(Cf::Task, &id.0, value),
        }
    }

    pub(super) fn count(&self, counters: &mut Counters) {
        counters.by_status[self.status as usize] -= 1;
        counters.ended_bytes -= self.stored_bytes;
        counters.forgotten += 1;
    }
}
