//! The Python `Blobs` class, which reads blob metadata from the state and fetches blob contents from other nodes.

use codec::command::BlobId;
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use runtime::Handle;
use runtime::query::{self, NameQuery};

use crate::convert::{bytes, bytes_or_none, failed, invalid, released};
use crate::reads::{Found, Listed, read};

#[pyclass(frozen, module = "taskquorum_server._native")]
pub struct Blobs(pub Handle);

#[pymethods]
impl Blobs {
    fn identity(&self) -> (u64, u64, bool) {
        let view = self.0.view();
        (view.cluster_id, view.raft_id, view.role == node::OBSERVER)
    }

    fn get<'py>(&self, py: Python<'py>, tenant: &str, sha256: &str) -> PyResult<Found<'py>> {
        let (revision, json) = read(py, &self.0, |rows| query::blob(rows, tenant, sha256))?;
        Ok((revision, bytes_or_none(py, json)))
    }

    fn page<'py>(&self, py: Python<'py>, query: &[u8]) -> PyResult<Listed<'py>> {
        let query: NameQuery = serde_json::from_slice(query).map_err(invalid)?;
        let (revision, page) = read(py, &self.0, |rows| query::blobs(rows, &query))?;
        Ok((revision, bytes(py, &page.items), page.next_cursor, page.count))
    }

    fn usage(&self, py: Python<'_>) -> PyResult<(u64, u64)> {
        Ok(read(py, &self.0, query::blob_usage)?.1)
    }

    fn read_from<'py>(
        &self,
        py: Python<'py>,
        raft_id: u64,
        blob: (String, String, u64),
        offset: u64,
        length: u32,
    ) -> PyResult<Bound<'py, PyBytes>> {
        let (tenant, sha256, create_revision) = blob;
        let id = BlobId { tenant, sha256, create_revision };
        let chunk = released(py, || self.0.read_blob(raft_id, id, offset, length)).map_err(failed)?;
        Ok(bytes(py, &chunk.data))
    }
}
