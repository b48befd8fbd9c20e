//! Deletes sessions, on request or when they expire. The turns are deleted first, then the values, and finally the session's row.

use codec::command::DeleteConversation;
use codec::row::{Cf, ConversationRow, PendingCancelRow, ReadError, StateRead, TaskRow, index, key};
use codec::{Outcome, Refusal, TaskId};

use super::rows::Name;
use crate::core::apply_context::{ApplyContext, ApplyResult, Stop, refuse_for};
use crate::core::limits::FORCED_SCAN_MAX;
use crate::core::machine::Machine;
use crate::state::entities::entity_name;
use crate::tasks::deletion::{Portion, refuse_needed};
use crate::tasks::task::parent_of;

impl Machine {
    /// Returns the index keys of up to `limit` sessions that have rows left to delete, or were last used before `before_us`.
    pub(crate) fn conversations_to_forget(rows: &dyn StateRead, before_us: u64, limit: usize) -> Result<Vec<Vec<u8>>, ReadError> {
        // If sessions never expire (`before_us` is 0), only those with rows left to delete matter, and the index lists them under
        // time 0. Scan only that prefix, to avoid stepping over RocksDB's many tombstones in the rest of the index.
        let prefix = if before_us == 0 { index::by_use(0, &[]) } else { vec![index::BY_USE] };
        let mut found = Vec::new();
        rows.scan(Cf::Index, &prefix, &prefix, &mut |index_key, _| {
            let is_due = found.len() < limit && index::time_and_rest(index_key).is_some_and(|(time, _)| time < before_us.max(1));
            found.extend(is_due.then(|| index_key.to_vec()));
            is_due
        })?;
        Ok(found)
    }
}

impl ApplyContext<'_> {
    pub(crate) fn delete_conversation(&mut self, command: &DeleteConversation) -> ApplyResult<Outcome> {
        entity_name(&command.tenant, "id", &command.id)?;
        let name = Name { tenant: &command.tenant, id: &command.id };
        let found = self.state.edit_conversation(name)?.row().as_ref().map(|row| row.create_revision);
        let Some(create_revision) = found.filter(|found| [0, *found].contains(&command.create_revision)) else {
            return refuse_for(Refusal::NotFound, "id", "unknown_session", &[]);
        };
        let mut portion = Portion::default();
        let succeeded = if self.state.conversation(name)?.is_forced {
            self.delete_or_postpone(name, &mut portion)?
        } else {
            if command.force {
                self.check_not_needed(name)?;
                self.state.conversation(name)?.is_forced = true;
            }
            self.delete_portion(name, &mut portion)?
        };
        self.forget_tasks(portion.ids)?;
        self.forget_values()?;
        Ok(Outcome { succeeded, create_revision, ..Outcome::accepted(self.state.revision) })
    }

    /// Cleans up the sessions that retention has listed, until the command reaches its work limit. An expired or partly deleted
    /// session is deleted. Any other loses only the rows of its removed items. Returns the ids of the turns and their descendants
    /// that the caller must delete.
    pub(crate) fn forget_conversations(&mut self, index_keys: &[Vec<u8>]) -> ApplyResult<Vec<TaskId>> {
        let mut portion = Portion::default();
        for (time, row_key) in index_keys.iter().filter_map(|index_key| index::time_and_rest(index_key)) {
            let Some((tenant, id)) = key::conversation_name(row_key).filter(|_| !portion.is_full()) else { break };
            let name = Name { tenant, id };
            // Skip the session if its time in the index has changed, because it may have been used since the leader listed it.
            let listed = self.state.edit_conversation(name)?.row().as_ref().filter(|row| row.listed_wall_us() == Some(time));
            match listed.map(|row| time > 0 || row.is_deleting) {
                Some(true) => _ = self.delete_or_postpone(name, &mut portion)?,
                Some(false) => self.delete_items(name, &mut portion)?,
                None => {}
            }
        }
        Ok(portion.ids)
    }

    /// Deletes the next batch of a session's rows. If that is rejected, for example because a turn is unfinished, marks the
    /// session as just used, so that retention tries again later. A forced deletion stays due. Returns true if the session is gone.
    fn delete_or_postpone(&mut self, name: Name<'_>, portion: &mut Portion) -> ApplyResult<bool> {
        match self.delete_portion(name, portion) {
            Err(Stop::Refused(_)) => {
                let wall_us = self.state.wall_us;
                let row = self.state.conversation(name)?;
                if !row.is_forced {
                    (row.is_deleting, row.used_wall_us) = (false, wall_us);
                }
                Ok(false)
            }
            other => other,
        }
    }

    /// Returns up to `limit` of the session's turns and, with `with_forks`, as many of their forks.
    fn tasks_of_conversation(&self, name: Name<'_>, with_forks: bool, limit: usize) -> ApplyResult<Vec<TaskId>> {
        let forks = with_forks.then(|| index::by_forked_conversation_prefix(name.tenant, name.id));
        let mut ids = Vec::new();
        for prefix in forks.into_iter().chain([index::by_conversation_prefix(name.tenant, name.id)]) {
            let found = self.state.view.scan(Cf::Index, &prefix, &prefix, limit)?;
            ids.extend(found.iter().filter_map(|(index_key, _)| index::id_at_end(index_key)));
        }
        Ok(ids)
    }

    /// Rejects a forced deletion before it has killed anything, if a task outside the session needs a result.
    fn check_not_needed(&self, name: Name<'_>) -> ApplyResult {
        let mut ids = self.tasks_of_conversation(name, true, FORCED_SCAN_MAX)?;
        let mut position = 0;
        while let Some(&id) = ids.get(position) {
            if !self.machine.live_dependents(id).all(|dependent| self.is_inside(name, dependent)) {
                return refuse_needed(id);
            }
            if ids.len() < FORCED_SCAN_MAX {
                let prefix = index::by_parent_prefix(id);
                let children = self.state.view.scan(Cf::Index, &prefix, &prefix, FORCED_SCAN_MAX - ids.len())?;
                ids.extend(children.iter().filter_map(|(index_key, _)| index::plain_id_at_end(index_key)));
            }
            position += 1;
        }
        Ok(())
    }

    /// Returns whether a live task is a turn of the session, a fork of one, or a descendant of either.
    fn is_inside(&self, name: Name<'_>, id: TaskId) -> bool {
        let ancestors = std::iter::successors(self.machine.row(id), |row| self.machine.row(parent_of(row)?));
        let is_own = |row: &TaskRow| row.tenant == name.tenant && row.session().unwrap_or(&row.forked_session) == name.id;
        ancestors.take(FORCED_SCAN_MAX).any(|row| is_own(&row))
    }

    /// Has later commands kill the next unfinished turns and forks. Returns true while the deletion must wait for one of them.
    fn kill_portion(&mut self, name: Name<'_>, portion: &mut Portion) -> ApplyResult<bool> {
        let machine = self.machine;
        let row_key = name.row_key();
        let mut live = self.tasks_of_conversation(name, true, portion.rows_left() + 1)?;
        live.extend(machine.runs_of(&row_key).map(|(_, id)| *id).take(portion.rows_left()));
        live.retain(|id| machine.tasks.contains_key(id));
        for id in live.iter().take(portion.rows_left()) {
            self.cancel_later(*id, PendingCancelRow { kill_reason: "session_deleted".into(), ..PendingCancelRow::default() });
            portion.add_rows(1, 0);
        }
        Ok(!live.is_empty() || machine.runs_of(&row_key).next().is_some())
    }

    /// Deletes as much of a session as fits into one command. It adds turns to `portion` for deletion, and deletes the items and
    /// the state once no turn is left. Returns true if the whole session is gone.
    fn delete_portion(&mut self, name: Name<'_>, portion: &mut Portion) -> ApplyResult<bool> {
        let row = self.state.conversation(name)?;
        row.is_deleting = true;
        let is_forced = row.is_forced;
        if is_forced && self.kill_portion(name, portion)? {
            return Ok(false);
        }
        if self.machine.runs_of(&name.row_key()).next().is_some() {
            let current = TaskId::from_slice(&self.state.conversation(name)?.current_turn).unwrap_or_default();
            return refuse_for(Refusal::Conversation, "", "session_busy", &[&current]);
        }
        for id in self.tasks_of_conversation(name, is_forced, portion.rows_left() + 1)? {
            if !self.add_tree(id, portion)? {
                return Ok(false);
            }
        }
        let row = self.state.conversation(name)?;
        row.first_item = row.next_item;
        self.delete_items(name, portion)?;
        let row = self.state.conversation(name)?;
        if row.stored_from < row.stored_until {
            return Ok(false);
        }
        portion.add_rows(1, self.state.set_conversation_value(name, ConversationRow::STATE, None, true)?);
        *self.state.edit_conversation(name)?.row() = None;
        Ok(true)
    }

    fn delete_items(&mut self, name: Name<'_>, portion: &mut Portion) -> ApplyResult {
        let (rows, bytes) = self.state.delete_removed_items(name, portion.rows_left(), portion.bytes_left())?;
        portion.add_rows(rows, bytes);
        Ok(())
    }
}
