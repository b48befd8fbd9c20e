//! Reads of the applied state, for every class that has some.

use codec::row::StateRead;
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use runtime::Handle;
use runtime::query::{self, QueryError};
use store::{StateStore, StoreError};

use crate::convert::{query_error, released};

/// (revision, JSON or `None`)
pub type Found<'py> = (u64, Option<Bound<'py, PyBytes>>);
/// (revision, JSON array, next cursor, count)
pub type Listed<'py> = (u64, Bound<'py, PyBytes>, Option<String>, Option<u64>);

/// Reads from a view of one moment, without the GIL; the revision is the view's.
pub fn read<T: Send>(
    py: Python<'_>,
    handle: &Handle,
    read: impl FnOnce(&dyn StateRead) -> query::Result<T> + Send,
) -> PyResult<(u64, T)> {
    released(py, || {
        let state = handle.state();
        let rows = state.view();
        let found = query::revision(&*rows).and_then(|revision| Ok((revision, read(&*rows)?)));
        report_damage(handle, found)
    })
    .map_err(query_error)
}

/// A read that met damage is told to the node, which stops serving the bytes.
pub fn report_damage<T>(handle: &Handle, found: query::Result<T>) -> query::Result<T> {
    match &found {
        Err(QueryError::Read(error)) if error.is_damage() => handle.state_damaged(error.to_string()),
        Err(QueryError::Log(error @ StoreError::Damaged(_))) => handle.log_damaged(error.to_string()),
        _ => {}
    }
    found
}
