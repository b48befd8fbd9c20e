//! Computes the digest that equal tasks share. It is cryptographic, so that no caller can make a task collide with another's.

use std::collections::BTreeMap;

use codec::command::{Label, Requirements};
use codec::row::{JOURNAL_LABEL, MAPS_LABEL, STEPS_LABEL, Status, TaskRow, VERSION_LABEL};
use codec::{Message, TaskId};
use sha2::{Digest as _, Sha256};

use crate::core::apply_context::{ApplyContext, ApplyResult};
use crate::core::limits::{REUSE_INPUT_BYTES_MAX, REUSE_INPUT_OVERHEAD_BYTES};
use crate::reuse::canonical_json::canonical;
use crate::steps::versions::required_version;
use crate::tasks::task::{dependencies_of, status_of};

const DIGEST_BYTES: usize = 16;

/// The digests of the results that a command has read, because many tasks can have the same dependency.
pub(crate) type ResultDigests = BTreeMap<TaskId, Option<Input>>;

/// The digest of one or more results, and how much they count toward [`REUSE_INPUT_BYTES_MAX`].
#[derive(Clone)]
pub(crate) struct Input {
    digest: Vec<u8>,
    bytes: usize,
}

#[derive(Default)]
struct Hasher(Sha256);

impl Hasher {
    fn add(&mut self, part: &[u8]) -> &mut Self {
        self.0.update((part.len() as u64).to_be_bytes());
        self.0.update(part);
        self
    }

    fn finish(&mut self) -> Vec<u8> {
        self.0.finalize_reset()[..DIGEST_BYTES].to_vec()
    }
}

pub(crate) fn digest_of_json(json: &[u8]) -> Vec<u8> {
    Hasher::default().add(&canonical(json)).finish()
}

/// Returns the task's requirements without those that the cluster has added.
fn requested(row: &TaskRow) -> Requirements {
    let mut requirements = row.requirements.clone().unwrap_or_default();
    requirements.labels.retain(|label| ![STEPS_LABEL, JOURNAL_LABEL, MAPS_LABEL, VERSION_LABEL].contains(&label.key.as_str()));
    let version = row.requested_version.as_deref().unwrap_or(required_version(row));
    requirements.labels.push(Label { key: VERSION_LABEL.into(), value: version.into() });
    requirements
}

impl ApplyContext<'_> {
    /// Returns the digest of a task whose dependencies have ended, or `None` if their results are too large.
    pub(super) fn digest_of(&mut self, id: TaskId) -> ApplyResult<Option<Vec<u8>>> {
        let dependencies = dependencies_of(self.task(id)?).collect();
        let Some(inputs) = self.inputs_of(dependencies)? else { return Ok(None) };
        let row = self.task(id)?;
        let Some(reuse) = row.own_reuse() else { return Ok(None) };
        let due_wall_us = if row.parent_id.is_empty() { row.due_wall_us } else { 0 };
        let mut hasher = Hasher::default();
        hasher.add(row.task_type.as_bytes()).add(reuse.version.as_bytes()).add(&reuse.data_digest);
        hasher.add(&requested(row).encode_to_vec()).add(&due_wall_us.to_be_bytes()).add(&inputs.digest);
        Ok(Some(hasher.finish()))
    }

    fn inputs_of(&mut self, tasks: Vec<TaskId>) -> ApplyResult<Option<Input>> {
        let mut hasher = Hasher::default();
        let mut bytes = 0;
        for id in tasks {
            if !self.result_digests.contains_key(&id) {
                let input = self.input_of(id)?;
                self.result_digests.insert(id, input);
            }
            let Some(input) = self.result_digests[&id].as_ref() else { return Ok(None) };
            hasher.add(&input.digest);
            bytes += input.bytes;
            if bytes > REUSE_INPUT_BYTES_MAX {
                return Ok(None);
            }
        }
        Ok(Some(Input { digest: hasher.finish(), bytes }))
    }

    /// A function finds a result by its task's name, so the name counts too.
    fn input_of(&mut self, id: TaskId) -> ApplyResult<Option<Input>> {
        let Some(row) = self.peek_task(id)? else { return Ok(None) };
        let result = if status_of(&row) == Status::Completed { self.own_result(id, &row)? } else { Some(b"null".to_vec()) };
        self.effort.add_row(result.as_ref().map_or(0, Vec::len));
        let mut hasher = Hasher::default();
        hasher.add(row.name.as_bytes()).add(status_of(&row).name().as_bytes());
        let input = match result {
            Some(json) => Some(Input { digest: digest_of_json(&json), bytes: json.len() }),
            None => self.inputs_of(self.leaves(self.all_children(id)?, &row)?)?,
        };
        Ok(input
            .map(|input| Input { digest: hasher.add(&input.digest).finish(), bytes: input.bytes + REUSE_INPUT_OVERHEAD_BYTES }))
    }
}
