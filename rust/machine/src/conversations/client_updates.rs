//! Applies a client's changes to a session. Items that arrive during a turn are held until that turn has added its own
//! (invariants.md: held-items-follow-turn).

use codec::command::{ConversationUpdate, UpdateConversation};
use codec::row::{Cf, ConversationRow, LateItems, key};
use codec::{Outcome, Refusal, TaskId};

use super::rows::Name;
use crate::core::apply_context::{ApplyContext, ApplyResult, broken, refuse_for};
use crate::core::state_context::StateContext;
use crate::state::entities::entity_name;
use crate::tasks::task::status_of;

impl ApplyContext<'_> {
    /// The outcome has `succeeded` set unless the items are held. That of a repeated update has the session's `create_revision`,
    /// which is above its own revision if the session has been deleted and created again.
    pub(crate) fn update_for_client(&mut self, command: &UpdateConversation) -> ApplyResult<Outcome> {
        let UpdateConversation { tenant, id, idempotency_key, body_hash, .. } = command;
        entity_name(tenant, "id", id)?;
        let name = Name { tenant, id };
        if let Some(outcome) = self.state.replay_of_key(tenant, idempotency_key, body_hash)? {
            if !self.state.reports_recreated_sessions() {
                return Ok(outcome);
            }
            let create_revision = self.state.edit_conversation(name)?.row().as_ref().map_or(0, |row| row.create_revision);
            return Ok(Outcome { create_revision, ..outcome });
        }
        let bytes_before = self.state.edit_conversation(name)?.row().as_ref().map(|row| row.bytes);
        if bytes_before.is_none() && command.must_exist {
            return refuse_for(Refusal::NotFound, "id", "unknown_session", &[]);
        }
        let revision = self.state.revision;
        let row = self.state.use_conversation(name, "id")?;
        row.revision = revision;
        if let Some(title) = &command.title {
            row.title.clone_from(title);
        }
        let mut is_held = false;
        if let Some(update) = command.update.as_ref().filter(|update| **update != ConversationUpdate::default()) {
            let turn = self.started_turn(name)?.filter(|_| !mutant::active("running-turn-sees-update"));
            is_held = turn.is_some();
            match turn {
                Some(turn) => self.state.hold_items(name, update, turn)?,
                None => self.apply_between_turns(name, update)?,
            }
        }
        let added_bytes = self.state.conversation(name)?.bytes.saturating_sub(bytes_before.unwrap_or(0));
        if added_bytes > 0 {
            self.state.check_tenant_bytes(tenant, added_bytes)?;
        }
        let outcome = Outcome { succeeded: !is_held, ..Outcome::accepted(revision) };
        self.state.save_key(tenant, idempotency_key, body_hash, &outcome);
        Ok(outcome)
    }

    /// Appends the held items of each session whose turn has ended without an update. Call it before blob references are counted.
    #[inline]
    pub(crate) fn release_held_items(&mut self) -> ApplyResult {
        let mut sessions = Vec::new();
        for (_, edit) in self.tasks.iter() {
            if let Some(id) = edit.row.session().filter(|_| edit.was_live() && status_of(&edit.row).ended())
                && self.state.conversation(Name { tenant: &edit.row.tenant, id })?.held_count > 0
            {
                sessions.push((edit.row.tenant.clone(), id.to_owned()));
            }
        }
        for (tenant, id) in &sessions {
            let name = Name { tenant, id };
            let is_due = self.state.conversation(name)?.held_count > 0 && self.started_turn(name)?.is_none();
            if is_due && !mutant::active("held-items-stay-after-failure") {
                self.apply_between_turns(name, &ConversationUpdate::default())?;
            }
        }
        Ok(())
    }

    /// Returns the unfinished turn that may have read the session.
    fn started_turn(&mut self, name: Name<'_>) -> ApplyResult<Option<TaskId>> {
        let Some(oldest) = self.oldest_turn(&name.row_key())? else { return Ok(None) };
        let row = self.task(oldest)?;
        Ok((row.attempts > 0 || row.steps.is_some()).then_some(oldest))
    }

    fn apply_between_turns(&mut self, name: Name<'_>, update: &ConversationUpdate) -> ApplyResult {
        let wall_us = self.state.wall_us;
        let newest = TaskId::from_slice(&self.state.conversation(name)?.newest_turn).ok();
        let is_newest_unfinished = newest.is_some_and(|id| self.is_live(id));
        let row = self.state.conversation(name)?;
        row.newest_is_outdated |= !is_newest_unfinished;
        if update.removes_items() {
            row.trimmed_wall_us = wall_us;
            row.late_items.clear();
        } else {
            note_late_items(row, &update.append);
        }
        self.state.apply_update(name, update)
    }
}

/// Notes that items follow the newest turn, if that has not returned. Call it before they are held or appended.
fn note_late_items(row: &mut ConversationRow, items: &[Vec<u8>]) {
    let bytes = items.iter().map(|item| item.len() as u64).sum::<u64>();
    let is_late = !row.newest_turn.is_empty() && !row.newest_has_returned;
    if bytes == 0 || !is_late || !row.can_move_late_items() {
        return;
    }
    let first_number = row.next_item + row.held_count;
    match row.late_items.last_mut().filter(|late| late.turn == row.newest_turn) {
        Some(late) => late.bytes += bytes,
        None => row.late_items.push(LateItems { turn: row.newest_turn.clone(), first_number, bytes }),
    }
}

impl StateContext<'_> {
    fn hold_items(&mut self, name: Name<'_>, update: &ConversationUpdate, turn: TaskId) -> ApplyResult {
        let row = self.conversation(name)?;
        note_late_items(row, &update.append);
        let first_number = ConversationRow::FIRST_HELD + row.held_count;
        row.held_count += update.append.len() as u64;
        row.held_bytes += update.append.iter().map(|item| item.len() as u64).sum::<u64>();
        if update.state.is_some() || update.removes_items() {
            return refuse_for(Refusal::Conversation, "", "session_in_use", &[&turn]);
        }
        if row.held_count > ConversationRow::HELD_MAX || row.held_bytes > ConversationRow::HELD_BYTES_MAX {
            return refuse_for(Refusal::Conversation, "/append", "too_many_held", &[&turn]);
        }
        for (item, number) in update.append.iter().zip(first_number..) {
            self.set_conversation_value(name, number, Some(item), false)?;
        }
        Ok(())
    }

    /// Removes the held items and returns them.
    pub(super) fn take_held_items(&mut self, name: Name<'_>) -> ApplyResult<Vec<Vec<u8>>> {
        let row = self.conversation(name)?;
        let numbers = row.held_numbers();
        row.held_count = 0;
        row.held_bytes = 0;
        let mut items = Vec::new();
        for number in numbers {
            let Some(item) = self.view.get(Cf::Key, &key::conversation_value(name.tenant, name.id, number))? else {
                return broken("a held item of a session is missing");
            };
            self.set_conversation_value(name, number, None, true)?;
            items.push(item);
        }
        Ok(items)
    }
}
