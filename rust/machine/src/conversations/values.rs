//! Changes the state and the items of a session (invariants.md: update-with-result).
//!
//! Removing items only narrows the range of item numbers that the session treats as valid. The rows of the removed items are
//! deleted in limited batches, and retention deletes any that remain.

use codec::command::ConversationUpdate;
use codec::row::{Cf, ConversationRow, key, row_hash};
use codec::{Refusal, TaskId};

use super::rows::Name;
use crate::core::apply_context::{ApplyContext, ApplyResult, refuse_for};
use crate::core::limits::TURN_SWEEP;
use crate::core::state_context::StateContext;

impl ApplyContext<'_> {
    /// Applies a turn's changes to its session when its result is accepted. The tenant's size limit is not checked here.
    pub(crate) fn update_conversation(&mut self, id: TaskId, update: Option<&ConversationUpdate>) -> ApplyResult {
        let (row, state) = self.task_and_state(id)?;
        let Some(session) = row.session() else {
            return update.map_or(Ok(()), |_| refuse_for(Refusal::Invalid, "/session", "no_session", &[]));
        };
        let name = Name { tenant: &row.tenant, id: session };
        let conversation = state.conversation(name)?;
        conversation.newest_has_returned |= conversation.newest_turn == id.0;
        conversation.late_items.clear();
        update.map_or(Ok(()), |update| state.apply_update(name, update))
    }
}

impl StateContext<'_> {
    /// Applies an update, and appends the held items behind its own.
    pub(super) fn apply_update(&mut self, name: Name<'_>, update: &ConversationUpdate) -> ApplyResult {
        let held = self.take_held_items(name)?;
        let row = self.conversation(name)?;
        let kept_until = row.next_item.saturating_sub(update.drop_last).max(row.first_item);
        row.dropped += row.next_item - kept_until;
        row.first_item = row.first_item.max(kept_until.saturating_sub(update.keep_last.unwrap_or(u64::MAX)));
        row.next_item = kept_until + (update.append.len() + held.len()) as u64;
        let stored_until = row.stored_until;
        row.stored_until = stored_until.max(row.next_item);
        for (number, item) in (kept_until..).zip(update.append.iter().chain(&held)) {
            self.set_conversation_value(name, number, Some(item), number < stored_until)?;
        }
        if let Some(state) = &update.state {
            self.set_conversation_value(name, ConversationRow::STATE, Some(state), true)?;
        }
        let (rows_max, bytes_max) = TURN_SWEEP;
        self.delete_removed_items(name, rows_max, bytes_max).map(drop)
    }

    /// Deletes the rows that still store items which a turn has removed, and stops at `rows_max` or `bytes_max`.
    /// Returns the number of deleted rows and their size in bytes.
    pub(super) fn delete_removed_items(
        &mut self,
        name: Name<'_>,
        rows_max: usize,
        bytes_max: usize,
    ) -> ApplyResult<(usize, usize)> {
        let (mut rows, mut bytes) = (0, 0);
        while rows < rows_max && bytes < bytes_max {
            let row = self.conversation(name)?;
            let number = if row.stored_from < row.first_item {
                row.stored_from += 1;
                row.stored_from - 1
            } else if row.stored_until > row.next_item {
                row.stored_until -= 1;
                row.stored_until
            } else {
                break;
            };
            bytes += self.set_conversation_value(name, number, None, true)?;
            rows += 1;
        }
        Ok((rows, bytes))
    }

    /// Writes or deletes a session's state or item, and returns the size of the previous value. Call it at most once for each
    /// value in a command.
    pub(super) fn set_conversation_value(
        &mut self,
        name: Name<'_>,
        number: u64,
        value: Option<&Vec<u8>>,
        may_exist: bool,
    ) -> ApplyResult<usize> {
        let value_key = key::conversation_value(name.tenant, name.id, number);
        let before = if may_exist { self.view.get(Cf::Key, &value_key)? } else { None };
        let [had, has] = [before.as_ref(), value].map(|value| value.map_or(0, Vec::len));
        if before.as_ref() != value {
            let old = before.map(|before| row_hash(Cf::Key, &value_key, &before));
            self.write(Cf::Key, value_key, value.cloned(), old);
            let row = self.conversation(name)?;
            row.bytes = row.bytes + has as u64 - had as u64;
        }
        Ok(had)
    }
}
