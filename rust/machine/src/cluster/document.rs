//! Configuration documents, such as settings, tenants and schedules. Each is written as a whole, optionally with a condition on
//! its revision. Documents that affect the state machine's decisions are also parsed and kept in memory.
//!
//! Documents are stored in the column family of keys, under the empty tenant, which no client can use. A separate column family
//! would prevent older data directories and backups from being opened read-only.

use std::collections::BTreeMap;

use codec::command::{DeleteDocument, PutDocument};
use codec::document::{DocumentKind, Pause, Restore, Settings, Tenant, Weights};
use codec::row::{self, Cf, DocumentRow, KeyRow, TaskRow, index, key};
use codec::{Outcome, Refusal};

use crate::Signal;
use crate::core::apply_context::{ApplyResult, refuse};
use crate::core::limits::{DOCUMENT_BYTES_MAX, NAME_BYTES_MAX};
use crate::core::state_context::StateContext;
use crate::state::key::{check, with_row};

/// The parsed documents that the state machine and the leader use to make decisions.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Documents {
    settings: Settings,
    has_share_of_budgets: bool,
    has_size_bound: bool,
    restore: Restore,
    tenants: BTreeMap<String, Tenant>,
    pauses: BTreeMap<String, Pause>,
}

impl Documents {
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    pub fn restore(&self) -> &Restore {
        &self.restore
    }

    /// Returns the size limit for ended tasks, if an operator has set one.
    pub(crate) fn size_bound(&self) -> Option<u64> {
        self.has_size_bound.then_some(self.settings.retention.tasks_bytes_max)
    }

    /// Returns a tenant's limits and weight, or the defaults if an operator has not set any.
    pub fn tenant(&self, name: &str) -> Tenant {
        self.tenants.get(name).copied().unwrap_or_default()
    }

    /// Returns whether an operator has set `shares.budgets`, for this tenant or for all.
    pub(crate) fn sets_share_of_budgets(&self, tenant: &str) -> bool {
        self.has_share_of_budgets || self.tenant(tenant).shares.budgets.is_some()
    }

    /// Returns the first pause, in name order, that prevents the task from being assigned.
    pub fn pause_of(&self, task: &TaskRow) -> Option<(&str, &Pause)> {
        self.pauses.iter().find(|(_, pause)| pause.holds(task)).map(|(name, pause)| (name.as_str(), pause))
    }

    /// Parses and stores a document, or deletes it if `value` is `None`.
    ///
    /// # Errors
    /// Returns the parser's message if `value` is not a valid document of this kind.
    pub(crate) fn set(&mut self, kind: DocumentKind, name: &str, value: Option<&[u8]>) -> Result<(), String> {
        fn read<T: serde::de::DeserializeOwned>(value: &[u8]) -> Result<T, String> {
            serde_json::from_slice(value).map_err(|error| error.to_string())
        }
        fn place<T: serde::de::DeserializeOwned>(
            kept: &mut BTreeMap<String, T>,
            name: &str,
            value: Option<&[u8]>,
        ) -> Result<(), String> {
            match value {
                Some(value) => drop(kept.insert(name.to_owned(), read(value)?)),
                None => drop(kept.remove(name)),
            }
            Ok(())
        }
        match kind {
            DocumentKind::Settings => {
                self.settings = value.map(read).transpose()?.unwrap_or_default();
                self.has_share_of_budgets = value.is_some_and(Settings::sets_share_of_budgets);
                self.has_size_bound = value.is_some_and(Settings::sets_size_bound);
            }
            DocumentKind::Restore => self.restore = value.map(read).transpose()?.unwrap_or_default(),
            DocumentKind::Tenant => place(&mut self.tenants, name, value)?,
            DocumentKind::Pause => place(&mut self.pauses, name, value)?,
            DocumentKind::Template | DocumentKind::Schedule | DocumentKind::Token | DocumentKind::Access => {}
        }
        Ok(())
    }
}

/// Returns whether documents of this kind are kept in [`Documents`].
pub(crate) fn is_kept_in_memory(kind: DocumentKind) -> bool {
    matches!(kind, DocumentKind::Settings | DocumentKind::Tenant | DocumentKind::Pause | DocumentKind::Restore)
}

/// Copies the document's revisions and version into a `KeyRow`, so that the code that checks preconditions on keys can be reused
/// for documents.
fn standing(row: &DocumentRow) -> KeyRow {
    KeyRow { revision: row.revision, create_revision: row.create_revision, version: row.version, ..KeyRow::default() }
}

impl StateContext<'_> {
    pub(crate) fn put_document(&mut self, command: &PutDocument) -> ApplyResult<Outcome> {
        let (kind, row_key, found) = self.find_document(command.kind, &command.tenant, &command.name)?;
        check(command.condition.as_ref(), found.as_ref().map(standing).as_ref(), kind.name())?;
        if command.value.len() > DOCUMENT_BYTES_MAX {
            return refuse(Refusal::Invalid, "", format!("at most {DOCUMENT_BYTES_MAX} bytes"));
        }
        if found.is_none() {
            self.check_room_for_document(kind, &command.tenant)?;
            self.counters.documents += 1;
        }
        self.update_documents(kind, &command.name, Some(&command.value))?;
        let revision = self.revision;
        let before = found.unwrap_or(DocumentRow { create_revision: revision, ..DocumentRow::default() });
        let before_wall_us = before.due_wall_us();
        // The command's due time counts from now, which would drop the runs that an unchanged schedule has yet to catch up on.
        let is_behind =
            self.keeps_constraints() && before.value == command.value && (1..command.next_wall_us).contains(&before.next_wall_us);
        let next_wall_us = if is_behind { before.next_wall_us } else { command.next_wall_us };
        let paused = command.paused.unwrap_or(before.paused);
        let mut row = DocumentRow {
            value: command.value.clone(),
            revision,
            version: before.version + 1,
            next_wall_us: if paused { 0 } else { next_wall_us },
            paused,
            last_error: String::new(),
            ..before
        };
        if paused {
            row.dropped += std::mem::take(&mut row.owed_wall_us).len() as u64;
            row.awaits_run = false;
        }
        self.write_document(row_key, before_wall_us, &row)?;
        Ok(with_row(Outcome::accepted(revision), &standing(&row)))
    }

    pub(crate) fn delete_document(&mut self, command: &DeleteDocument) -> ApplyResult<Outcome> {
        let (kind, row_key, found) = self.find_document(command.kind, &command.tenant, &command.name)?;
        check(command.condition.as_ref(), found.as_ref().map(standing).as_ref(), kind.name())?;
        let Some(row) = found else {
            return refuse(Refusal::NotFound, "", format!("there is no {} {:?}", kind.name(), command.name));
        };
        self.update_documents(kind, &command.name, None)?;
        self.counters.documents -= 1;
        self.index_due(&row_key, row.due_wall_us(), 0);
        self.replace(Cf::Key, row_key, None)?;
        Ok(with_row(Outcome::accepted(self.revision), &standing(&row)))
    }

    /// Writes a document and updates the index of due times. `before_wall_us` is the document's previous due time.
    pub(super) fn write_document(&mut self, row_key: Vec<u8>, before_wall_us: u64, row: &DocumentRow) -> ApplyResult {
        self.index_due(&row_key, before_wall_us, row.due_wall_us());
        self.replace(Cf::Key, row_key, Some(row::encode(row)))
    }

    fn index_due(&mut self, row_key: &[u8], before_wall_us: u64, next_wall_us: u64) {
        if before_wall_us == next_wall_us {
            return;
        }
        if before_wall_us > 0 {
            self.write(Cf::Index, index::by_due(before_wall_us, row_key), None, None);
        }
        if next_wall_us > 0 {
            self.write(Cf::Index, index::by_due(next_wall_us, row_key), Some(Vec::new()), None);
        }
    }

    pub(super) fn find_document(
        &self,
        kind: i32,
        tenant: &str,
        name: &str,
    ) -> ApplyResult<(DocumentKind, Vec<u8>, Option<DocumentRow>)> {
        let Ok(kind) = DocumentKind::try_from(kind) else { return refuse(Refusal::Invalid, "/kind", "no such kind of document") };
        if tenant.len() > NAME_BYTES_MAX || name.len() > NAME_BYTES_MAX {
            return refuse(Refusal::Invalid, "/name", format!("at most {NAME_BYTES_MAX} bytes"));
        }
        let row_key = key::document(kind, tenant, name);
        let found = self.view.decode(Cf::Key, &row_key)?;
        Ok((kind, row_key, found))
    }

    /// Updates the in-memory copy of a document and emits a signal about the change.
    fn update_documents(&mut self, kind: DocumentKind, name: &str, value: Option<&[u8]>) -> ApplyResult {
        if !is_kept_in_memory(kind) {
            self.signals.extend((kind == DocumentKind::Schedule).then_some(Signal::Schedules));
            return Ok(());
        }
        let before = &self.machine.documents;
        let mut documents = before.clone();
        if let Err(problem) = documents.set(kind, name, value) {
            return refuse(Refusal::Invalid, "", problem);
        }
        let sum: u32 = documents.settings.weights.in_order().into_iter().map(u32::from).sum();
        if sum != Weights::SUM {
            return refuse(Refusal::Invalid, "/weights", format!("the weights make {sum} together, not {}", Weights::SUM));
        }
        if kind == DocumentKind::Pause {
            self.clear_direct_agents();
        }
        if kind == DocumentKind::Tenant && self.has_oversized_sessions(name) {
            self.wake_turns(name);
        }
        self.signals.push(match kind {
            DocumentKind::Settings => Signal::Settings,
            DocumentKind::Restore => Signal::Schedules,
            DocumentKind::Tenant => Signal::Tenant { tenant: name.to_owned() },
            DocumentKind::Pause => {
                let of = |documents: &Documents| Box::new(documents.pauses.get(name).cloned().unwrap_or_default());
                Signal::Pause { before: of(before), after: of(&documents) }
            }
            DocumentKind::Template | DocumentKind::Schedule | DocumentKind::Token | DocumentKind::Access => return Ok(()),
        });
        self.documents = Some(documents);
        Ok(())
    }
}

/// The number and size of a tenant's live tasks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    pub(crate) tasks: u64,
    /// Total size of the tasks' payloads.
    pub(crate) bytes: u64,
    pub(crate) label_bytes: u64,
    pub(crate) step_bytes: u64,
    /// Total size of the tasks' checkpoints and queued signals.
    pub(crate) kept_bytes: u64,
}

impl Usage {
    pub(crate) fn add(&mut self, bytes: u64) {
        self.tasks += 1;
        self.bytes += bytes;
    }

    /// Adds a task to its tenant's usage if `live` is true, and subtracts it otherwise.
    pub(crate) fn count(usage: &mut BTreeMap<String, Self>, tenant: &str, bytes: u64, label_bytes: u64, live: bool) {
        if live {
            let used = match usage.get_mut(tenant) {
                Some(used) => used,
                None => usage.entry(tenant.to_owned()).or_default(),
            };
            used.add(bytes);
            used.label_bytes += label_bytes;
        } else if let Some(used) = usage.get_mut(tenant) {
            used.tasks -= 1;
            used.bytes -= bytes;
            used.label_bytes -= label_bytes;
            if used.tasks == 0 {
                usage.remove(tenant);
            }
        }
    }
}
