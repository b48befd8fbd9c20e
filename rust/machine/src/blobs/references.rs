//! Counts the references to each blob. This is done in one place for all commands, from the rows that they write and delete.
//!
//! A blob's count is the number of its tenant's rows whose values refer to it, and a blob is never deleted while its count is
//! above zero (invariants.md: referenced-blob-stays). Events that contain a key's value are not counted, because the key's
//! history row is kept for as long as the event.

use std::collections::{BTreeMap, BTreeSet};

use codec::blob::{may_refer, references};
use codec::command::Body;
use codec::document::DocumentKind;
use codec::row::{self, BlobRow, Cf, DocumentRow, KeyRow, SharedKind, StepRow, ValueKind, key};
use codec::{Refusal, TaskId};

use crate::blobs::ended_tasks::UseChanges;
use crate::core::apply_context::{ApplyContext, ApplyResult, refuse};
use crate::core::limits::BLOB_UNUSED_KEPT_US;
use crate::core::state_context::StateContext;

/// The rows whose blob references a command may have changed, by column family and key.
pub(crate) type ReferringRows = BTreeMap<(Cf, Vec<u8>), RowForm>;

/// The layout of a row, which determines where to find the user's value in it.
#[derive(Clone, Copy)]
pub(crate) enum RowForm {
    Json,
    Step,
    Key,
    Document,
}

impl RowForm {
    /// Returns the layout of the row with this key, or `None` if the row holds no user value.
    fn of(cf: Cf, key: &[u8]) -> Option<Self> {
        const JSON: [ValueKind; 8] = [
            ValueKind::Payload,
            ValueKind::Result,
            ValueKind::Checkpoint,
            ValueKind::CheckpointBeforeReads,
            ValueKind::Otherwise,
            ValueKind::Answers,
            ValueKind::QueuedSignal,
            ValueKind::MapPage,
        ];
        const DOCUMENTS: [DocumentKind; 2] = [DocumentKind::Template, DocumentKind::Schedule];
        match (cf, key) {
            (Cf::Value, _) if key.get(16) == Some(&(ValueKind::Step as u8)) => Some(Self::Step),
            (Cf::Value, _) => JSON.iter().any(|kind| key.get(16) == Some(&(*kind as u8))).then_some(Self::Json),
            (Cf::Key, [0, kind, ..]) if *kind == SharedKind::KeyHistory as u8 => Some(Self::Key),
            (Cf::Key, [0, kind, ..]) if *kind == SharedKind::SignalValue as u8 => Some(Self::Json),
            (Cf::Key, [0, kind, ..]) if *kind == SharedKind::ConversationValue as u8 => Some(Self::Json),
            (Cf::Key, [0, kind, ..]) => DOCUMENTS.iter().any(|document| *document as u8 == *kind).then_some(Self::Document),
            (Cf::Key, _) => Some(Self::Key),
            _ => None,
        }
    }

    /// Returns the blobs that the JSON value in a stored row refers to. Other text in the row, such as step names and error
    /// messages, is not searched.
    fn references(self, stored: Option<&[u8]>) -> BTreeSet<String> {
        let Some(stored) = stored.filter(|stored| may_refer(stored)) else { return BTreeSet::new() };
        let json = match self {
            Self::Json => Ok(stored.to_vec()),
            Self::Step => row::decode::<StepRow>(stored).map(step_values),
            Self::Key => row::decode::<KeyRow>(stored).map(|row| row.value),
            Self::Document => row::decode::<DocumentRow>(stored).map(|row| row.value),
        };
        references(&json.unwrap_or_default()).into_iter().map(str::to_owned).collect()
    }
}

/// Concatenates the user values in a step's row: its result and the default answer to its question.
fn step_values(row: StepRow) -> Vec<u8> {
    let mut values = row.result;
    values.extend(row.question.and_then(|question| question.ask?.otherwise).unwrap_or_default());
    values
}

impl StateContext<'_> {
    /// Remembers a row write that may add or remove a reference to a blob, so that reference counts can be updated at the end of
    /// the command. If no blobs exist, the only cost is one scan of `value` for the marker of a blob reference.
    pub(crate) fn note_references(&mut self, cf: Cf, key: &[u8], value: Option<&[u8]>, replaces: bool) {
        let Some(form) = RowForm::of(cf, key) else { return };
        let may_release = replaces && !self.machine.entities.blobs.is_empty();
        if (may_release || value.is_some_and(may_refer)) && self.knows_steps() {
            self.referring.insert((cf, key.to_vec()), form);
        }
    }

    /// Increments a blob's reference count. Returns false if the blob is not stored or no copy of it remains.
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
    /// Updates blob reference counts from the rows that the command wrote. Rejects the command if it contains a reference to an
    /// unreadable blob. References that were only copied from existing rows never cause a rejection.
    pub(crate) fn count_references(&mut self, command: Option<&Body>) -> ApplyResult {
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
        let (mut unreadable, mut uses) = (BTreeSet::new(), UseChanges::new());
        for (cf, row_key, before, after) in changed {
            let tenant = self.tenant_of_row(cf, &row_key)?;
            if let (Cf::Value, Some(id)) = (cf, row_key.first_chunk::<16>()) {
                let is_stored = |sha256: &&String| {
                    self.state.entity::<BlobRow>(&key::tenant_scoped(&tenant, sha256)).is_some_and(|blob| blob.stored)
                };
                let changes = uses.entry(TaskId(*id)).or_default();
                for sha256 in before.symmetric_difference(&after).filter(is_stored) {
                    *changes.entry(sha256.clone()).or_default() += if after.contains(sha256) { 1 } else { -1 };
                }
            }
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
        self.count_ended_references(uses)?;
        command.filter(|_| !unreadable.is_empty()).map_or(Ok(()), |command| check_not_brought(command, &unreadable))
    }

    fn tenant_of_row(&mut self, cf: Cf, row_key: &[u8]) -> ApplyResult<String> {
        if let (Cf::Value, Some(id)) = (cf, row_key.first_chunk::<16>()) {
            return Ok(match self.tasks.find_forgotten(TaskId(*id)) {
                Some(task) => task.kind.tenant.clone(),
                None => self.task(TaskId(*id))?.tenant.clone(),
            });
        }
        let scoped = if row_key.starts_with(&[0]) { &row_key[2..] } else { row_key };
        let tenant = scoped.split_first().and_then(|(length, rest)| rest.get(..usize::from(*length)));
        Ok(String::from_utf8_lossy(tenant.unwrap_or_default()).into_owned())
    }
}

fn check_not_brought(command: &Body, unreadable: &BTreeSet<String>) -> ApplyResult {
    let mut bytes = Vec::new();
    command.encode(&mut bytes);
    match references(&bytes).into_iter().find(|sha256| unreadable.contains(*sha256)) {
        Some(sha256) => refuse(Refusal::UnknownBlob, "", format!("the tenant has no blob {sha256}: upload it first")),
        None => Ok(()),
    }
}
