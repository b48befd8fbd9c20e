//! Helpers for reading the applied state, shared by all Python classes in this module.

use std::cell::Cell;

use codec::row::StateRead;
use pyo3::create_exception;
use pyo3::exceptions::PyException;
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use runtime::Handle;
use runtime::query::{self, Metered, QueryError};
use store::{StateStore, StoreError};

use crate::convert::{query_error, released};

/// The result of reading one object: (revision, JSON or `None`).
pub type Found<'py> = (u64, Option<Bound<'py, PyBytes>>);
/// The result of reading a list: (revision, JSON array, next cursor, count).
pub type Listed<'py> = (u64, Bound<'py, PyBytes>, Option<String>, Option<u64>);

create_exception!(_native, LongRead, PyException, "The reads on this thread exceeded the work limit set with `limit_reads`.");

thread_local! {
    static ROWS_LEFT: Cell<Option<usize>> = const { Cell::new(None) };
}

/// Limits this thread's subsequent reads to `rows` rows in total. `None` removes the limit.
#[pyfunction]
#[pyo3(signature = (rows))]
pub fn limit_reads(rows: Option<usize>) {
    ROWS_LEFT.set(rows);
}

/// Returns the creation time that a search for tasks has reached at `cursor`, in RFC 3339 format.
#[pyfunction]
pub fn searched_until(cursor: &str) -> Option<String> {
    query::searched_until_us(cursor).and_then(query::rfc3339)
}

/// Runs a read on a point-in-time view with the GIL released. Returns the view's revision and the result.
pub fn read<T: Send>(
    py: Python<'_>,
    handle: &Handle,
    read: impl FnOnce(&dyn StateRead) -> query::Result<T> + Send,
) -> PyResult<(u64, T)> {
    released(py, || {
        let state = handle.state();
        let view = state.view();
        let metered = ROWS_LEFT.get().map(|rows_left| Metered::new(&*view, rows_left));
        let rows: &dyn StateRead = match &metered {
            Some(metered) => metered,
            None => &*view,
        };
        let found = query::revision(rows).and_then(|revision| Ok((revision, read(rows)?)));
        ROWS_LEFT.set(metered.as_ref().map(Metered::rows_left));
        let is_exhausted = metered.is_some_and(|metered| metered.is_exhausted());
        (!is_exhausted).then(|| report_damage(handle, found))
    })
    .ok_or_else(|| LongRead::new_err("the read exceeded this thread's work limit. Run it on a worker thread"))?
    .map_err(query_error)
}

/// Reports damaged data found by a read to the node, so that the node stops serving it. Returns `found` unchanged.
pub fn report_damage<T>(handle: &Handle, found: query::Result<T>) -> query::Result<T> {
    match &found {
        Err(QueryError::Read(error)) if error.is_damage() => handle.state_damaged(error.to_string()),
        Err(QueryError::Log(error @ StoreError::Damaged(_))) => handle.log_damaged(error.to_string()),
        _ => {}
    }
    found
}
