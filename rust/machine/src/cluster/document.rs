//! The operator's documents: written whole, with a condition on their revision; those that decide here are also kept in
//! memory, read from their text.
//!
//! They are rows of the column family of keys, under the empty tenant, which no client can name. A column family of their own
//! would keep read-only opens of older directories and backups out.

use std::collections::BTreeMap;

use codec::command::{DeleteDocument, PutDocument};
use codec::document::{DocumentKind, Pause, Settings, Tenant, Weights};
use codec::row::{self, Cf, DocumentRow, KeyRow, TaskRow, index, key};
use codec::{Outcome, Refusal};

use crate::Signal;
use crate::core::apply_context::{Step, refuse};
use crate::core::limits::{DOCUMENT_BYTES_MAX, DOCUMENTS_MAX, NAME_BYTES_MAX};
use crate::core::state_context::StateContext;
use crate::state::key::{check, with_row};

/// The documents that apply and the leader act on.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Documents {
    settings: Settings,
    tenants: BTreeMap<String, Tenant>,
    pauses: BTreeMap<String, Pause>,
}

impl Documents {
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// A tenant's limits and weight: the defaults unless an operator said otherwise.
    pub fn tenant(&self, name: &str) -> Tenant {
        self.tenants.get(name).copied().unwrap_or_default()
    }

    /// The first pause that keeps a task from being assigned, by name.
    pub fn pause_of(&self, task: &TaskRow) -> Option<(&str, &Pause)> {
        self.pauses.iter().find(|(_, pause)| pause.holds(task)).map(|(name, pause)| (name.as_str(), pause))
    }

    /// Takes a document over; `None` deletes it.
    ///
    /// # Errors
    /// Why the text is no such document.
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
            DocumentKind::Settings => self.settings = value.map(read).transpose()?.unwrap_or_default(),
            DocumentKind::Tenant => place(&mut self.tenants, name, value)?,
            DocumentKind::Pause => place(&mut self.pauses, name, value)?,
            DocumentKind::Template | DocumentKind::Schedule | DocumentKind::Token => {}
        }
        Ok(())
    }
}

/// What conditions and answers look at.
fn standing(row: &DocumentRow) -> KeyRow {
    KeyRow { revision: row.revision, create_revision: row.create_revision, version: row.version, ..KeyRow::default() }
}

impl StateContext<'_> {
    pub(crate) fn put_document(&mut self, command: &PutDocument) -> Step<Outcome> {
        let (kind, row_key, found) = self.find_document(command.kind, &command.tenant, &command.name)?;
        check(command.condition.as_ref(), found.as_ref().map(standing).as_ref(), kind.name())?;
        if command.value.len() > DOCUMENT_BYTES_MAX {
            return refuse(Refusal::Invalid, "", format!("at most {DOCUMENT_BYTES_MAX} bytes"));
        }
        if found.is_none() {
            if self.machine.meta().documents >= DOCUMENTS_MAX {
                return refuse(Refusal::LimitExceeded, "", format!("there are {DOCUMENTS_MAX} documents"));
            }
            self.counters.documents += 1;
        }
        self.update_documents(kind, &command.name, Some(&command.value))?;
        let revision = self.revision;
        let before = found.unwrap_or(DocumentRow { create_revision: revision, ..DocumentRow::default() });
        let before_wall_us = before.next_wall_us;
        let row = DocumentRow {
            value: command.value.clone(),
            revision,
            version: before.version + 1,
            next_wall_us: command.next_wall_us,
            last_error: String::new(),
            ..before
        };
        self.write_document(row_key, before_wall_us, &row)?;
        Ok(with_row(Outcome::accepted(revision), &standing(&row)))
    }

    pub(crate) fn delete_document(&mut self, command: &DeleteDocument) -> Step<Outcome> {
        let (kind, row_key, found) = self.find_document(command.kind, &command.tenant, &command.name)?;
        check(command.condition.as_ref(), found.as_ref().map(standing).as_ref(), kind.name())?;
        let Some(row) = found else {
            return refuse(Refusal::NotFound, "", format!("there is no {} {:?}", kind.name(), command.name));
        };
        self.update_documents(kind, &command.name, None)?;
        self.counters.documents -= 1;
        self.index_due(&row_key, row.next_wall_us, 0);
        self.replace(Cf::Key, row_key, None)?;
        Ok(with_row(Outcome::accepted(self.revision), &standing(&row)))
    }

    /// Writes a document that fired, or was to fire, next at `before_wall_us`.
    pub(super) fn write_document(&mut self, row_key: Vec<u8>, before_wall_us: u64, row: &DocumentRow) -> Step {
        self.index_due(&row_key, before_wall_us, row.next_wall_us);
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
    ) -> Step<(DocumentKind, Vec<u8>, Option<DocumentRow>)> {
        let Ok(kind) = DocumentKind::try_from(kind) else { return refuse(Refusal::Invalid, "/kind", "no such kind of document") };
        if tenant.len() > NAME_BYTES_MAX || name.len() > NAME_BYTES_MAX {
            return refuse(Refusal::Invalid, "/name", format!("at most {NAME_BYTES_MAX} bytes"));
        }
        let row_key = key::document(kind, tenant, name);
        let found = self.view.decode(Cf::Key, &row_key)?;
        Ok((kind, row_key, found))
    }

    /// Brings memory up to a document, and says so.
    fn update_documents(&mut self, kind: DocumentKind, name: &str, value: Option<&[u8]>) -> Step {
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
        self.signals.push(match kind {
            DocumentKind::Settings => Signal::Settings,
            DocumentKind::Tenant => Signal::Tenant { tenant: name.to_owned() },
            DocumentKind::Pause => {
                let of = |documents: &Documents| documents.pauses.get(name).cloned().unwrap_or_default();
                Signal::Pause { before: of(before), after: of(&documents) }
            }
            DocumentKind::Template | DocumentKind::Token => return Ok(()),
            DocumentKind::Schedule => Signal::Schedules,
        });
        self.documents = Some(documents);
        Ok(())
    }
}

/// What a tenant has alive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    pub(crate) tasks: u64,
    /// Payloads.
    pub(crate) bytes: u64,
}

impl Usage {
    pub(crate) fn add(&mut self, bytes: u64) {
        self.tasks += 1;
        self.bytes += bytes;
    }

    /// Counts a task of `bytes` that has come alive, or has ended.
    pub(crate) fn count(usage: &mut BTreeMap<String, Self>, tenant: String, bytes: u64, live: bool) {
        if live {
            usage.entry(tenant).or_default().add(bytes);
        } else if let Some(used) = usage.get_mut(&tenant) {
            used.tasks -= 1;
            used.bytes -= bytes;
            if used.tasks == 0 {
                usage.remove(&tenant);
            }
        }
    }
}
