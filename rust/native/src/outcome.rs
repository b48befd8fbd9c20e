//! The Python `Outcome` class. Its attributes are documented in `_native.pyi`.

use codec::KeptEffect;
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use runtime::query;

use crate::convert::{bytes, bytes_or_none};

/// The outcome of a transaction or one of its operations: (succeeded, operation, results, value, lease).
type OfTransaction<'o> = (bool, u32, Vec<Outcome>, &'o [u8], &'o str);
/// A step that a retry or fork kept because it has external side effects, as its number and the parts of its id (name, key, n).
type Kept = (u32, String, String, u32);
/// The outcome of a step command: (calls_ended, held_back, wait_ms, cluster_us, last_number, kept, kept_count, reserved,
/// is_share).
type OfStep = (u64, &'static str, u64, u64, u32, Vec<Kept>, u32, Vec<(String, u64)>, bool);

/// The outcome of a command. A field is converted when it is read, because most callers read only two or three of them.
#[pyclass(frozen, module = "taskquorum_server._native")]
pub struct Outcome(pub codec::Outcome);

#[pymethods]
impl Outcome {
    #[getter]
    fn refusal(&self) -> i32 {
        self.0.refusal
    }

    #[getter]
    fn revision(&self) -> u64 {
        self.0.revision
    }

    #[getter]
    fn status(&self) -> i32 {
        self.0.status
    }

    #[getter]
    fn epoch(&self) -> u32 {
        self.0.epoch
    }

    #[getter]
    fn agent_id(&self) -> &str {
        &self.0.agent_id
    }

    #[getter]
    fn agent_epoch(&self) -> u64 {
        self.0.agent_epoch
    }

    #[getter]
    fn succeeded(&self) -> bool {
        self.0.succeeded
    }

    #[getter]
    fn replayed(&self) -> bool {
        self.0.replayed
    }

    #[getter]
    fn field(&self) -> &str {
        &self.0.field
    }

    #[getter]
    fn detail(&self) -> &str {
        &self.0.detail
    }

    #[getter]
    fn reason(&self) -> Option<(&str, &[String])> {
        self.0.reason.as_deref().map(|reason| (reason.code.as_str(), reason.arguments.as_slice()))
    }

    #[getter]
    fn key_revision(&self) -> u64 {
        self.0.key_revision
    }

    #[getter]
    fn create_revision(&self) -> u64 {
        self.0.create_revision
    }

    #[getter]
    fn key_version(&self) -> u64 {
        self.0.key_version
    }

    #[getter]
    fn conflict(&self) -> &str {
        &self.0.conflict
    }

    #[getter]
    fn ids<'py>(&self, py: Python<'py>) -> Vec<Bound<'py, PyBytes>> {
        self.0.task_ids.iter().map(|id| bytes(py, id)).collect()
    }

    #[getter]
    fn names(&self) -> &[String] {
        &self.0.names
    }

    #[getter]
    fn lock<'py>(&self, py: Python<'py>) -> Option<Bound<'py, PyBytes>> {
        bytes_or_none(py, self.0.lock.as_deref().map(query::lock_outcome))
    }

    #[getter]
    fn of_transaction(&self) -> Option<OfTransaction<'_>> {
        let own = &self.0;
        if !own.succeeded && own.operation == 0 && own.results.is_empty() && own.value.is_empty() {
            return None;
        }
        // The operations of a retried transaction are retries too, so its submits return the task ids from the first time.
        let operation =
            |result: &codec::Outcome| Self(codec::Outcome { replayed: result.replayed || own.replayed, ..result.clone() });
        Some((own.succeeded, own.operation, own.results.iter().map(operation).collect(), &own.value, &own.lease))
    }

    #[getter]
    fn step(&self) -> Option<OfStep> {
        let step = self.0.step.as_deref()?;
        let kept = |effect: &KeptEffect| effect.id.clone().map(|id| (effect.number, id.name, id.key, id.n));
        let kept = step.kept.iter().filter_map(kept).collect();
        let reserved = step.reserved.iter().map(|one| (one.name.clone(), one.amount)).collect();
        Some((
            step.calls_ended,
            step.held_back().name(),
            step.wait_ms,
            step.cluster_us,
            step.last_number,
            kept,
            step.kept_count,
            reserved,
            step.is_share,
        ))
    }
}
