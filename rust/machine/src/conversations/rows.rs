//! Stages a command's changes to the rows of sessions, and writes each row once, together with its index row and its tenant's total.

use std::collections::BTreeMap;

use codec::Refusal;
use codec::row::{self, Cf, ConversationRow, ConversationUsageRow, ReadError, index, key, row_hash};

use crate::core::apply_context::{ApplyResult, broken, refuse_for};
use crate::core::signal::Signal;
use crate::core::state_context::StateContext;
use crate::state::entities::Entity;

impl Entity for ConversationUsageRow {}

/// The sessions that a command has read, by row key.
pub(crate) type ConversationEdits = BTreeMap<Vec<u8>, ConversationEdit>;

pub(crate) struct ConversationEdit {
    /// The session's row before this command, with its hash. `None` if the session did not exist.
    before: Option<(ConversationRow, u128)>,
    after: Option<ConversationRow>,
    /// True if the command has submitted a turn.
    pub(super) has_new_turn: bool,
}

/// Identifies a session by its tenant and its name, each of which is at most 255 bytes long.
#[derive(Clone, Copy)]
pub(super) struct Name<'a> {
    pub(super) tenant: &'a str,
    pub(super) id: &'a str,
}

impl Name<'_> {
    pub(super) fn row_key(self) -> Vec<u8> {
        key::conversation(self.tenant, self.id)
    }
}

impl ConversationEdit {
    /// Returns the staged row. Setting it to `None` deletes the session.
    pub(super) fn row(&mut self) -> &mut Option<ConversationRow> {
        &mut self.after
    }
}

impl StateContext<'_> {
    pub(super) fn edit_conversation(&mut self, name: Name<'_>) -> ApplyResult<&mut ConversationEdit> {
        use std::collections::btree_map::Entry;
        Ok(match self.conversations.entry(name.row_key()) {
            Entry::Occupied(place) => place.into_mut(),
            Entry::Vacant(place) => {
                let damaged = |error| ReadError::Damaged(format!("the row of a session cannot be decoded: {error}"));
                let before = match self.view.get(Cf::Key, place.key())? {
                    Some(value) => Some((row::decode(&value).map_err(damaged)?, row_hash(Cf::Key, place.key(), &value))),
                    None => None,
                };
                let after = before.as_ref().map(|(row, _)| ConversationRow::clone(row));
                place.insert(ConversationEdit { before, after, has_new_turn: false })
            }
        })
    }

    /// Returns the staged row of a session that must exist, for example because one of its turns exists.
    pub(super) fn conversation(&mut self, name: Name<'_>) -> ApplyResult<&mut ConversationRow> {
        self.edit_conversation(name)?.row().as_mut().map_or_else(|| broken("the session of a turn is missing"), Ok)
    }

    /// Returns the staged row of a session for a new turn or update, and creates the session if it does not exist.
    pub(super) fn use_conversation(&mut self, name: Name<'_>, field: &str) -> ApplyResult<&mut ConversationRow> {
        let (revision, wall_us) = (self.revision, self.wall_us);
        let row = self.edit_conversation(name)?.row().get_or_insert_with(|| ConversationRow {
            first_item: 1,
            next_item: 1,
            stored_from: 1,
            stored_until: 1,
            bytes: name.id.len() as u64,
            create_revision: revision,
            created_wall_us: wall_us,
            ..ConversationRow::default()
        });
        if row.is_deleting {
            return refuse_for(Refusal::Conversation, field, "session_deleting", &[]);
        }
        row.used_wall_us = wall_us;
        Ok(row)
    }

    /// Returns the total size of a tenant's sessions before the current command.
    pub(crate) fn conversation_bytes(&self, tenant: &str) -> u64 {
        self.entity::<ConversationUsageRow>(&key::tenant_scoped(tenant, "")).map_or(0, |used| used.bytes)
    }

    /// Returns the total size of a tenant's sessions with the current command's changes.
    pub(crate) fn staged_conversation_bytes(&self, tenant: &str) -> u64 {
        let mut bytes = self.conversation_bytes(tenant);
        for (row_key, edit) in self.conversations.iter() {
            if key::conversation_name(row_key).is_some_and(|(owner, _)| owner == tenant) {
                bytes += edit.after.as_ref().map_or(0, |row| row.bytes);
                bytes -= edit.before.as_ref().map_or(0, |(row, _)| row.bytes);
            }
        }
        bytes
    }

    pub(super) fn write_conversations(&mut self) {
        while let Some((row_key, ConversationEdit { before, mut after, .. })) = self.conversations.pop_first() {
            let (before, hash) = before.unzip();
            if before == after {
                continue;
            }
            if let Some(row) = after.as_mut().filter(|_| self.machine.tracks_conversation_changes()) {
                row.revision = self.revision;
            }
            self.signals.push(Signal::Conversation { row_key: row_key.clone() });
            let [was_listed, is_listed] = [&before, &after].map(|row| row.as_ref().and_then(ConversationRow::listed_wall_us));
            for (time, value) in [(was_listed, None), (is_listed, Some(Vec::new()))] {
                if let Some(time) = time.filter(|_| was_listed != is_listed) {
                    self.write(Cf::Index, index::by_use(time, &row_key), value, None);
                }
            }
            let [had, has] = [&before, &after].map(|row| row.as_ref().map_or(0, |row| row.bytes));
            if let Some((tenant, _)) = key::conversation_name(&row_key).filter(|_| had != has) {
                let were_oversized = self.has_oversized_sessions(tenant);
                let bytes = self.conversation_bytes(tenant) + has - had;
                self.set_entity(key::tenant_scoped(tenant, ""), (bytes > 0).then_some(ConversationUsageRow { bytes }));
                if were_oversized && !self.has_oversized_sessions(tenant) {
                    self.wake_turns(tenant);
                }
            }
            self.write(Cf::Key, row_key, after.as_ref().map(row::encode), hash);
        }
    }
}
