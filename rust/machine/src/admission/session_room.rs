//! Keeps new turns out of the queue while their tenant's sessions exceed twice its `max_bytes`.
//!
//! A turn that has started is never held back, and its update is never rejected, because its work has been paid for.

use codec::TaskId;
use codec::row::{AdmissionBacklogRow, EventKind, HeldBack, TaskRow};

use crate::admission::queue::obstacle_key;
use crate::core::apply_context::{ApplyContext, ApplyResult};
use crate::core::state_context::StateContext;

/// The name of the obstacle for which such a turn waits.
const OBSTACLE: &str = "max_bytes";

impl StateContext<'_> {
    pub(crate) fn has_oversized_sessions(&self, tenant: &str) -> bool {
        self.bounds_sessions() && self.bytes_max(tenant).is_some_and(|most| self.conversation_bytes(tenant) / 2 > most)
    }

    pub(crate) fn lacks_room_for_turn(&self, row: &TaskRow) -> bool {
        row.attempts == 0 && row.session().is_some() && self.has_oversized_sessions(&row.tenant)
    }

    /// Works like `lacks_room_for_turn`, but also counts what the current command has added, because the command that completes
    /// one turn may assign the next.
    pub(crate) fn may_not_start_turn(&self, row: &TaskRow) -> bool {
        let is_new_turn = row.attempts == 0 && row.session().is_some();
        is_new_turn
            && self.bounds_sessions_at_every_start()
            && self.bytes_max(&row.tenant).is_some_and(|most| self.staged_conversation_bytes(&row.tenant) / 2 > most)
    }

    /// Sets a timer that checks the tenant's waiting turns again. The current command cannot, because it does not see its own
    /// changes to the limit and to the sessions' size.
    pub(crate) fn wake_turns(&mut self, tenant: &str) {
        let obstacle = obstacle_key(tenant, HeldBack::TenantBytes, OBSTACLE);
        self.upsert(obstacle, AdmissionBacklogRow { since_cluster_us: self.cluster_us });
    }
}

impl ApplyContext<'_> {
    /// Holds a ready turn back and returns true, or ends its wait if the sessions have room again.
    pub(crate) fn waits_for_room(&mut self, id: TaskId) -> ApplyResult<bool> {
        let (row, state) = self.task_and_state(id)?;
        // A turn that waits for something else keeps its place there, and is checked when it is assigned.
        let is_free = matches!(row.held_back(), HeldBack::Not | HeldBack::TenantBytes);
        if is_free && state.lacks_room_for_turn(row) {
            self.revoke_admission(id)?;
            self.hold_back(id, HeldBack::TenantBytes, OBSTACLE.to_owned())?;
            self.update_claims(id)?;
            return Ok(true);
        }
        if row.held_back() == HeldBack::TenantBytes {
            row.admitted_cluster_us = state.cluster_us;
            stop_waiting_for_room(row);
            self.record_event(id, EventKind::TaskAdmitted, HeldBack::TenantBytes.name())?;
        }
        Ok(false)
    }
}

pub(super) fn stop_waiting_for_room(row: &mut TaskRow) {
    if row.held_back() == HeldBack::TenantBytes {
        row.held_back = HeldBack::Not as i32;
        row.held_back_by.clear();
    }
}
