//! Between Rust and Python values.

use codec::{Outcome, TaskId};
use pyo3::IntoPyObjectExt;
use pyo3::create_exception;
use pyo3::exceptions::{PyException, PyValueError};
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyList, PyTuple};
use runtime::Notice;
use runtime::query::{self, QueryError};

use crate::names::{self, ProposalEnd};

create_exception!(_native, NativeError, PyException, "A node cannot open, start or go on.");
create_exception!(_native, Busy, PyException, "A bounded queue is full: nothing was taken.");

/// Runs `work` without the GIL: the only place that releases it.
pub fn released<T: Send>(py: Python<'_>, work: impl FnOnce() -> T + Send) -> T {
    py.detach(work)
}

/// A bug or damage of the node's, with its text.
pub fn failed(error: impl std::fmt::Display) -> PyErr {
    NativeError::new_err(error.to_string())
}

/// What the caller passed is wrong.
pub fn invalid(error: impl std::fmt::Display) -> PyErr {
    PyValueError::new_err(error.to_string())
}

pub fn busy(error: impl std::fmt::Display) -> PyErr {
    Busy::new_err(error.to_string())
}

pub fn query_error(error: QueryError) -> PyErr {
    match error {
        QueryError::Query(detail) => PyValueError::new_err(detail),
        other => failed(other),
    }
}

/// A task id from its 16 bytes.
pub fn task_id(bytes: &[u8]) -> PyResult<TaskId> {
    TaskId::from_slice(bytes).map_err(invalid)
}

/// Task ids from 16 bytes each.
pub fn task_ids(bytes: &[u8]) -> PyResult<Vec<TaskId>> {
    bytes.chunks(16).map(task_id).collect()
}

pub fn bytes<'py>(py: Python<'py>, bytes: &[u8]) -> Bound<'py, PyBytes> {
    PyBytes::new(py, bytes)
}

pub fn bytes_or_none<'py>(py: Python<'py>, bytes: Option<Vec<u8>>) -> Option<Bound<'py, PyBytes>> {
    bytes.map(|bytes| PyBytes::new(py, &bytes))
}

/// How a proposal ended, as `_native.ProposalEnd` has it.
fn proposal_end(end: ::node::ProposalEnd) -> u8 {
    (match end {
        ::node::ProposalEnd::Applied => ProposalEnd::Applied,
        ::node::ProposalEnd::OutcomeUnknown => ProposalEnd::OutcomeUnknown,
        ::node::ProposalEnd::NoLeader => ProposalEnd::NoLeader,
        ::node::ProposalEnd::Refused => ProposalEnd::Refused,
    }) as u8
}

/// What a notice is about, as `_native.Notice` has it.
fn kind(notice: names::Notice) -> u8 {
    notice as u8
}

/// A notice as the tuple that `_native.pyi` documents for `Node.drain`.
pub fn notice(py: Python<'_>, notice: Notice) -> PyResult<Bound<'_, PyAny>> {
    match notice {
        Notice::Proposed { token, end, revision, outcomes } => {
            let outcomes = outcomes.iter().map(|o| outcome(py, o)).collect::<PyResult<Vec<_>>>()?;
            (kind(names::Notice::Proposed), token, proposal_end(end), revision, PyList::new(py, outcomes)?).into_bound_py_any(py)
        }
        Notice::Readable { token, readable } => (kind(names::Notice::Readable), token, readable).into_bound_py_any(py),
        Notice::Beaten { token, lease_ms, heartbeat_ms, stale, unknown } => {
            (kind(names::Notice::Beaten), token, lease_ms, heartbeat_ms, stale, unknown).into_bound_py_any(py)
        }
        Notice::Task { task, status } => (kind(names::Notice::Task), bytes(py, &task.0), status as i32).into_bound_py_any(py),
        Notice::Agent { agent_id, news } => {
            let tasks: Vec<u8> = news.tasks.iter().flat_map(|task| task.0).collect();
            let tasks = (!news.all).then(|| PyBytes::new(py, &tasks));
            (kind(names::Notice::Agent), &*agent_id, news.agent, tasks).into_bound_py_any(py)
        }
        Notice::Events { revision } => (kind(names::Notice::Events), revision).into_bound_py_any(py),
        Notice::Done { token, done, detail } => (kind(names::Notice::Done), token, done, detail).into_bound_py_any(py),
        Notice::Leader { node_id, term, is_self } => (kind(names::Notice::Leader), node_id, term, is_self).into_bound_py_any(py),
        Notice::Stopped { detail } => (kind(names::Notice::Stopped), detail).into_bound_py_any(py),
        Notice::Schedules => (kind(names::Notice::Schedules),).into_bound_py_any(py),
        Notice::Blob(id) => (kind(names::Notice::Blob), id.tenant, id.sha256, id.create_revision).into_bound_py_any(py),
        Notice::Blobs { verify } => (kind(names::Notice::Blobs), verify).into_bound_py_any(py),
        Notice::Lock { asked, token } => (kind(names::Notice::Lock), asked, token).into_bound_py_any(py),
    }
}

/// What only transactions and their operations come to: (succeeded, operation, results, value, lease).
fn of_transaction<'py>(py: Python<'py>, o: &Outcome) -> PyResult<Bound<'py, PyAny>> {
    if !o.succeeded && o.operation == 0 && o.results.is_empty() && o.value.is_empty() {
        return Ok(py.None().into_bound(py));
    }
    let results = o.results.iter().map(|result| outcome(py, result)).collect::<PyResult<Vec<_>>>()?;
    (o.succeeded, o.operation, PyList::new(py, results)?, bytes(py, &o.value), o.lease.as_str()).into_bound_py_any(py)
}

/// (refusal, revision, status, epoch, agent_id, agent_epoch, ids, names, replayed, field, detail, key_revision,
/// create_revision, key_version, lock, conflict, [`of_transaction`], step); ids are 16 bytes each, `lock` is JSON or `None`,
/// `step` is (calls_ended, held_back, wait_ms, cluster_us) or `None`.
fn outcome<'py>(py: Python<'py>, o: &Outcome) -> PyResult<Bound<'py, PyTuple>> {
    let items = [
        o.refusal.into_bound_py_any(py)?,
        o.revision.into_bound_py_any(py)?,
        o.status.into_bound_py_any(py)?,
        o.epoch.into_bound_py_any(py)?,
        o.agent_id.as_str().into_bound_py_any(py)?,
        o.agent_epoch.into_bound_py_any(py)?,
        PyList::new(py, o.task_ids.iter().map(|id| bytes(py, id)))?.into_any(),
        o.names.as_slice().into_bound_py_any(py)?,
        o.replayed.into_bound_py_any(py)?,
        o.field.as_str().into_bound_py_any(py)?,
        o.detail.as_str().into_bound_py_any(py)?,
        o.key_revision.into_bound_py_any(py)?,
        o.create_revision.into_bound_py_any(py)?,
        o.key_version.into_bound_py_any(py)?,
        bytes_or_none(py, o.lock.as_deref().map(query::lock_outcome)).into_bound_py_any(py)?,
        o.conflict.as_str().into_bound_py_any(py)?,
        of_transaction(py, o)?,
        o.step.as_deref().map(|s| (s.calls_ended, s.held_back().name(), s.wait_ms, s.cluster_us)).into_bound_py_any(py)?,
    ];
    PyTuple::new(py, items)
}
