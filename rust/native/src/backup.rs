//! Python bindings for streaming, verifying and restoring backups.

use std::collections::BTreeSet;
use std::path::PathBuf;

use parking_lot::Mutex;
use pyo3::prelude::*;
use pyo3::types::PyBytes;

use crate::convert::{bytes, failed, released};

/// A backup of a node, which is read once as a stream.
#[pyclass(frozen, module = "taskquorum_server._native")]
pub struct Backup {
    /// The backup, or `None` after `close`. The mutex is only locked while the GIL is released.
    inner: Mutex<Option<runtime::backup::Backup>>,
}

impl From<runtime::backup::Backup> for Backup {
    fn from(backup: runtime::backup::Backup) -> Self {
        Self { inner: Mutex::new(Some(backup)) }
    }
}

#[pymethods]
impl Backup {
    fn manifest<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyBytes>> {
        let json = released(py, || match &*self.inner.lock() {
            Some(backup) => serde_json::to_vec(backup.manifest()).map_err(|e| e.to_string()),
            None => Err("the backup has been closed. Start a new backup".to_owned()),
        });
        Ok(bytes(py, &json.map_err(failed)?))
    }

    fn read<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyBytes>> {
        let piece = released(py, || match &mut *self.inner.lock() {
            Some(backup) => backup.read().map_err(|e| e.to_string()),
            None => Err("the backup has been closed. Start a new backup".to_owned()),
        });
        Ok(bytes(py, &piece.map_err(failed)?))
    }

    fn add_blob_bytes(&self, py: Python<'_>, bytes: &[u8]) -> PyResult<()> {
        let added = released(py, || match &mut *self.inner.lock() {
            Some(backup) => backup.add_blob_bytes(bytes).map_err(|e| e.to_string()),
            None => Err("the backup has been closed. Start a new backup".to_owned()),
        });
        added.map_err(failed)
    }

    fn leave_out(&self, py: Python<'_>, positions: BTreeSet<usize>) -> PyResult<()> {
        let left_out = released(py, || match &mut *self.inner.lock() {
            Some(backup) => backup.leave_out(&positions).map_err(|e| e.to_string()),
            None => Err("the backup has been closed. Start a new backup".to_owned()),
        });
        left_out.map_err(failed)
    }

    fn close(&self, py: Python<'_>) {
        released(py, || drop(self.inner.lock().take()));
    }
}

/// Verifies a backup file by reading all of it, and returns its manifest.
#[pyfunction]
pub fn verify_backup<'py>(py: Python<'py>, path: PathBuf) -> PyResult<Bound<'py, PyBytes>> {
    let json = released(py, || {
        let manifest = runtime::backup::verify(&path).map_err(|e| format!("{}: {e}", path.display()))?;
        serde_json::to_vec(&manifest).map_err(|e| e.to_string())
    });
    Ok(bytes(py, &json.map_err(failed)?))
}

/// Restores a backup into a new data directory and returns its manifest.
#[pyfunction]
pub fn restore_backup<'py>(
    py: Python<'py>,
    path: PathBuf,
    data_dir: PathBuf,
    node_id: &str,
    cluster: Vec<String>,
) -> PyResult<Bound<'py, PyBytes>> {
    let json = released(py, || {
        let manifest = runtime::backup::restore(&path, &data_dir, node_id, &cluster).map_err(|e| e.to_string())?;
        serde_json::to_vec(&manifest).map_err(|e| e.to_string())
    });
    Ok(bytes(py, &json.map_err(failed)?))
}
