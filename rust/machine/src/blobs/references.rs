//! Counts the rows that refer to each blob, in one place for all commands: from what a command has written and deleted.
//!
//! What always holds: a blob's count is the number of its tenant's rows whose values refer to it, and it is not deleted while
//! there is one (invariants.md: referenced-blob-stays). Events repeat the values of keys and are not counted: a key's past row
//! is kept as long as the event that wrote it.

use std::collections::{BTreeMap, BTreeSet};

use codec::blob::{may_refer, references};
use codec::command::Body;
use codec::document::DocumentKind;
use codec::row::{self, BlobRow, Cf, DocumentRow, KeyRow, SharedKind, StepRow, ValueKind, key};
use codec::{Refusal, TaskId};

use crate::core::apply_context::{ApplyContext, Step, refuse};
use crate::core::limits::BLOB_UNUSED_KEPT_US;
use crate::core::state_context::StateContext;

/// Rows whose references a command may have changed, by column family and key.
pub(crate) type ReferringRows = BTreeMap<(Cf, Vec<u8>), RowForm>;

/// Where a row has a user's value.
#[derive(Clone, Copy)]
pub(crate) enum RowForm {
    Json,
    Step,
    Key,
    Document,
}

impl RowForm {
    /// `None` for a row without such a value.
    fn of(cf: Cf, key: &[u8]) -> Option<Self> {
        const JSON: [ValueKind; 5] =
            [ValueKind::Payload, ValueKind::Result, ValueKind::Checkpoint, ValueKind::Otherwise, ValueKind::Answers];
        const DOCUMENTS: [DocumentKind; 2] = [DocumentKind::Template, DocumentKind::Schedule];
        match (cf, key) {
            (Cf::Value, _) if key.get(16) == Some(&(ValueKind::Step as u8)) => Some(Self::Step),
            (Cf::Value, _) => JSON.iter().any(|kind| key.get(16) == Some(&(*kind as u8))).then_some(Self::Json),
            (Cf::Key, [0, kind, ..]) if *kind == SharedKind::KeyHistory as u8 => Some(Self::Key),
            (Cf::Key, [0, kind, ..]) if *kind == SharedKind::SignalValue as u8 => Some(Self::Json),
            (Cf::Key, [0, kind, ..]) => DOCUMENTS.iter().any(|document| *document as u8 == *kind).then_some(Self::Document),
            (Cf::Key, _) => Some(Self::Key),
            _ => None,
        }
    }

    /// The blobs that the row's value refers to; its names and messages are text, whatever they hold.
    fn references(self, stored: Option<&[u8]>) -> BTreeSet<String> {
        let Some(stored) = stored.filter(|stored| may_refer(stored)) else { return BTreeSet::new() };
        let json = match self {
            Self::Json => Ok(stored.to_vec()),
            Self::Step => row::decode::<StepRow>(stored).map(|row| row.result),
            Self::Key => row::decode::<KeyRow>(stored).map(|row| row.value),
            Self::Document => row::decode::<DocumentRow>(stored).map(|row| row.value),
        };
        references(&json.unwrap_or_default()).into_iter().map(str::to_owned).collect()
    }
}

impl StateContext<'_> {
    /// Notes a write that may change a count. Without blobs it costs one search in the value.
    pub(crate) fn note_references(&mut self, cf: Cf, key: &[u8], value: Option<&[u8]>, replaces: bool) {
        let Some(form) = RowForm::of(cf, key) else { return };
        let may_release = replaces && !self.machine.entities.blobs.is_empty();
        if (may_release || value.is_some_and(may_refer)) && self.knows_steps() {
            self.referring.insert((cf, key.to_vec()), form);
        }
    }

    /// One more row refers to the blob; false where that cannot be read.
    fn add_reference(&mut self, name: Vec<u8>) -> bool {
        let Some(row) = self.entity::<BlobRow>(&name).filter(|row| row.stored) else { return false };
        self.upsert(name, BlobRow { references: row.references + 1, ..BlobRow::clone(&row) });
        self.machine.has_copy(&row)
    }

    fn release_reference(&mut self, name: Vec<u8>) {
        let Some(row) = self.entity::<BlobRow>(&name).filter(|row| row.references > 0) else { return };
        let kept_until_cluster_us = self.cluster_us.saturating_add(BLOB_UNUSED_KEPT_US);
        self.upsert(name, BlobRow { references: row.references - 1, kept_until_cluster_us, ..BlobRow::clone(&row) });
    }
}

impl ApplyContext<'_> {
    /// Brings the counts up to what the command has written. Refuses it if it brings a reference that cannot be read; one that
    /// apply has only copied stops no command.
    pub(crate) fn count_references(&mut self, command: Option<&Body>) -> Step {
        let mut rows = std::mem::take(&mut self.state.referring);
        let mut changed = Vec::new();
        for change in self.state.changes().iter().rev() {
            if rows.is_empty() {
                break;
            }
            let Some(((cf, key), form)) = rows.remove_entry(&(change.cf, change.key.clone())) else { continue };
            let before = form.references(self.state.view.get_before(cf, &key)?.as_deref());
            let after = form.references(change.value.as_deref());
            if before != after {
                changed.push((cf, key, before, after));
            }
        }
        let mut unreadable = BTreeSet::new();
        for (cf, row_key, before, after) in changed {
            let tenant = self.tenant_of_row(cf, &row_key)?;
            for sha256 in before.difference(&after) {
                self.state.release_reference(key::tenant_scoped(&tenant, sha256));
            }
            let is_past = cf == Cf::Key && row_key.starts_with(&key::all_shared(SharedKind::KeyHistory));
            for sha256 in after.difference(&before).filter(|_| !(is_past && mutant::active("blob-past-uncounted"))) {
                if !self.state.add_reference(key::tenant_scoped(&tenant, sha256)) {
                    unreadable.insert(sha256.clone());
                }
            }
        }
        command.filter(|_| !unreadable.is_empty()).map_or(Ok(()), |command| check_not_brought(command, &unreadable))
    }

    fn tenant_of_row(&mut self, cf: Cf, row_key: &[u8]) -> Step<String> {
        if let (Cf::Value, Some(id)) = (cf, row_key.first_chunk::<16>()) {
            return Ok(self.task(TaskId(*id))?.tenant.clone());
        }
        let scoped = if row_key.starts_with(&[0]) { &row_key[2..] } else { row_key };
        let tenant = scoped.split_first().and_then(|(length, rest)| rest.get(..usize::from(*length)));
        Ok(String::from_utf8_lossy(tenant.unwrap_or_default()).into_owned())
    }
}

fn check_not_brought(command: &Body, unreadable: &BTreeSet<String>) -> Step {
    let mut bytes = Vec::new();
    command.encode(&mut bytes);
    match references(&bytes).into_iter().find(|sha256| unreadable.contains(*sha256)) {
        Some(sha256) => refuse(Refusal::UnknownBlob, "", format!("the tenant has no blob {sha256}: upload it first")),
        None => Ok(()),
    }
}
