//! Conversions between Rust and Python values and errors.

use codec::TaskId;
use pyo3::IntoPyObjectExt;
use pyo3::create_exception;
use pyo3::exceptions::{PyException, PyValueError};
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyList};
use runtime::Notice;
use runtime::query::QueryError;

use crate::names::{self, ProposalEnd};
use crate::outcome::Outcome;

create_exception!(_native, NativeError, PyException, "The node failed to open, start or keep running.");
create_exception!(_native, Busy, PyException, "A bounded queue is full, so the request was not accepted. It can be retried.");
create_exception!(_native, TooBroad, PyException, "A query matches more rows than one read may handle.");

/// Runs `work` with the GIL released. This is the only function that releases the GIL.
pub fn released<T: Send>(py: Python<'_>, work: impl FnOnce() -> T + Send) -> T {
    py.detach(work)
}

/// Converts a failure of the node, such as a bug or damaged data, into a `NativeError`.
pub fn failed(error: impl std::fmt::Display) -> PyErr {
    NativeError::new_err(error.to_string())
}

/// Converts an error caused by an invalid argument into a `ValueError`.
pub fn invalid(error: impl std::fmt::Display) -> PyErr {
    PyValueError::new_err(error.to_string())
}

pub fn busy(error: impl std::fmt::Display) -> PyErr {
    Busy::new_err(error.to_string())
}

pub fn query_error(error: QueryError) -> PyErr {
    match error {
        QueryError::Query(detail) => PyValueError::new_err(detail),
        QueryError::TooBroad(detail) => TooBroad::new_err(detail),
        other => failed(other),
    }
}

/// Parses a task id from 16 bytes.
pub fn task_id(bytes: &[u8]) -> PyResult<TaskId> {
    TaskId::from_slice(bytes).map_err(invalid)
}

/// Parses concatenated task ids of 16 bytes each.
pub fn task_ids(bytes: &[u8]) -> PyResult<Vec<TaskId>> {
    bytes.chunks(16).map(task_id).collect()
}

pub fn bytes<'py>(py: Python<'py>, bytes: &[u8]) -> Bound<'py, PyBytes> {
    PyBytes::new(py, bytes)
}

pub fn bytes_or_none<'py>(py: Python<'py>, bytes: Option<Vec<u8>>) -> Option<Bound<'py, PyBytes>> {
    bytes.map(|bytes| PyBytes::new(py, &bytes))
}

/// Converts the outcome of a proposal to its `_native.ProposalEnd` value.
fn proposal_end(end: ::node::ProposalEnd) -> u8 {
    (match end {
        ::node::ProposalEnd::Applied => ProposalEnd::Applied,
        ::node::ProposalEnd::OutcomeUnknown => ProposalEnd::OutcomeUnknown,
        ::node::ProposalEnd::NoLeader => ProposalEnd::NoLeader,
        ::node::ProposalEnd::Refused => ProposalEnd::Refused,
    }) as u8
}

/// Converts a notice kind to its `_native.Notice` value.
fn kind(notice: names::Notice) -> u8 {
    notice as u8
}

/// Converts a notice to the tuple that `_native.pyi` documents for `Node.drain`.
pub fn notice(py: Python<'_>, notice: Notice) -> PyResult<Bound<'_, PyAny>> {
    match notice {
        Notice::Proposed { token, end, revision, outcomes } => {
            let outcomes = PyList::new(py, outcomes.into_iter().map(Outcome))?;
            (kind(names::Notice::Proposed), token, proposal_end(end), revision, outcomes).into_bound_py_any(py)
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
        Notice::Service(service) => (kind(names::Notice::Service), service.is_slow, service.is_stalled).into_bound_py_any(py),
        Notice::Stopped { detail } => (kind(names::Notice::Stopped), detail).into_bound_py_any(py),
        Notice::Schedules => (kind(names::Notice::Schedules),).into_bound_py_any(py),
        Notice::Blob(id) => (kind(names::Notice::Blob), id.tenant, id.sha256, id.create_revision).into_bound_py_any(py),
        Notice::Blobs { verify } => (kind(names::Notice::Blobs), verify).into_bound_py_any(py),
        Notice::Conversation { row_key } => {
            let (tenant, name) = codec::row::key::conversation_name(&row_key).unwrap_or_default();
            (kind(names::Notice::Session), tenant, name).into_bound_py_any(py)
        }
        Notice::Lock { asked, token } => (kind(names::Notice::Lock), asked, token).into_bound_py_any(py),
    }
}
