//! The policy's batches and decisions as packed columns.

use codec::command::{Assignment, DirectAgent, DirectType, LateTask, Revocation, RevokeReason};
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use runtime::feed::{Batch, Feed};

use crate::convert::invalid;

/// Terms of a score (`codec::document::Weights`).
const TERMS: usize = 6;

/// Deltas since the last batch; `_native.pyi` documents each column.
#[pyclass(frozen, module = "taskquorum_server._native")]
pub struct PolicyBatch(Batch);

impl From<Batch> for PolicyBatch {
    fn from(batch: Batch) -> Self {
        Self(batch)
    }
}

#[pymethods]
impl PolicyBatch {
    #[getter]
    fn reset(&self) -> bool {
        self.0.reset
    }

    #[getter]
    fn leader(&self) -> bool {
        self.0.leader
    }

    #[getter]
    fn term(&self) -> u64 {
        self.0.term
    }

    #[getter]
    fn cluster_us(&self) -> u64 {
        self.0.cluster_us
    }

    #[getter]
    fn wall_us(&self) -> u64 {
        self.0.wall_us
    }

    #[getter]
    fn heartbeat_ms(&self) -> u64 {
        self.0.heartbeat_ms
    }

    fn column<'py>(&self, py: Python<'py>, name: &str) -> PyResult<(&'static str, Bound<'py, PyBytes>)> {
        let (kind, column) = self.0.columns.column(name).ok_or_else(|| invalid(format!("there is no column {name:?}")))?;
        Ok((kind, PyBytes::new(py, column)))
    }

    fn objects<'py>(&self, py: Python<'py>, name: &str) -> PyResult<Bound<'py, PyBytes>> {
        let objects = self.0.columns.objects(name).ok_or_else(|| invalid(format!("there are no {name:?}")))?;
        Ok(PyBytes::new(py, format!("[{}]", objects.join(",")).as_bytes()))
    }

    fn __len__(&self) -> usize {
        self.0.columns.len()
    }
}

/// The next best agent of each decision (a number that no agent has for none) and its terms, as columns; both may be empty.
#[derive(Clone, Copy, Default)]
pub struct Others<'a> {
    pub agents: &'a [u8],
    pub terms: &'a [u8],
}

/// The columns of `policy_assign` as assignments. An agent number of an earlier leadership is left out.
///
/// # Errors
/// `ValueError` unless all columns have one length.
pub fn assignments(
    feed: &Feed,
    task_ids: &[u8],
    epochs: &[u8],
    agents: &[u8],
    agent_epochs: &[u8],
    terms: &[u8],
    others: Others<'_>,
) -> PyResult<Vec<Assignment>> {
    let n = task_ids.len() / 16;
    let lengths = [task_ids.len(), epochs.len(), agents.len(), agent_epochs.len(), terms.len()];
    if lengths != [n * 16, n * 4, n * 4, n * 8, n * 2 * TERMS] {
        return Err(invalid(format!("columns of {lengths:?} bytes are not {n} assignments")));
    }
    if ![[0, 0], [n * 4, n * 2 * TERMS]].contains(&[others.agents.len(), others.terms.len()]) {
        return Err(invalid("the columns of the next best agents have other lengths"));
    }
    let next_best: Vec<u32> = words(others.agents).map(u32::from_le_bytes).collect();
    let next_best = feed.agent_ids(&next_best);
    let numbers: Vec<u32> = words(agents).map(u32::from_le_bytes).collect();
    let (mut epochs, mut agent_epochs) = (words(epochs).map(u32::from_le_bytes), words(agent_epochs).map(u64::from_le_bytes));
    let mut items = Vec::with_capacity(n);
    for (at, agent_id) in feed.agent_ids(&numbers).into_iter().enumerate() {
        let (Some(epoch), Some(agent_epoch)) = (epochs.next(), agent_epochs.next()) else { break };
        let row = at * 2 * TERMS..(at + 1) * 2 * TERMS;
        let other = next_best.get(at).cloned().flatten();
        let also = if other.is_some() { &others.terms[row.clone()] } else { &[] };
        items.extend(agent_id.map(|agent_id| Assignment {
            task_id: task_ids[at * 16..(at + 1) * 16].to_vec(),
            epoch,
            agent_id: agent_id.to_string(),
            agent_epoch,
            terms: words(&terms[row]).chain(words(also)).map(|term| i16::from_le_bytes(term).into()).collect(),
            instead_of: other.map_or_else(String::new, |other| other.to_string()),
            clone: false,
            ahead: false,
        }));
    }
    Ok(items)
}

/// Task type, agents by number and epoch, and until when what waits is alike.
type TypeSpec = (String, Vec<(u32, u64)>, u64);

/// `[["task type", [[agent number, agent epoch], …], alike until], …]`: who may take tasks of a type directly, see `DirectRow`.
///
/// # Errors
/// `ValueError` when it is something else.
pub fn direct_types(feed: &Feed, json: &[u8]) -> PyResult<Vec<DirectType>> {
    if json.is_empty() {
        return Ok(Vec::new());
    }
    let types: Vec<TypeSpec> = serde_json::from_slice(json).map_err(invalid)?;
    let named = |(task_type, agents, alike_until_cluster_us): TypeSpec| {
        let numbers: Vec<u32> = agents.iter().map(|(number, _)| *number).collect();
        let agents = feed
            .agent_ids(&numbers)
            .into_iter()
            .zip(agents)
            .filter_map(|(agent_id, (_, agent_epoch))| Some(DirectAgent { agent_id: agent_id?.to_string(), agent_epoch }));
        DirectType { task_type, agents: agents.collect(), alike_until_cluster_us }
    };
    Ok(types.into_iter().map(named).collect())
}

/// The columns of `policy_revoke` as attempts to take back, as [`assignments`].
///
/// # Errors
/// `ValueError` unless all columns have one length and every reason is known.
pub fn revocations(feed: &Feed, task_ids: &[u8], epochs: &[u8], agents: &[u8], reasons: &[u8]) -> PyResult<Vec<Revocation>> {
    let n = reasons.len();
    let lengths = [task_ids.len(), epochs.len(), agents.len()];
    if lengths != [n * 16, n * 4, n * 4] || reasons.iter().any(|reason| RevokeReason::try_from(i32::from(*reason)).is_err()) {
        return Err(invalid(format!("columns of {lengths:?} bytes are not {n} revocations with known reasons")));
    }
    let numbers: Vec<u32> = words(agents).map(u32::from_le_bytes).collect();
    let agent_ids = feed.agent_ids(&numbers);
    let epochs = words(epochs).map(u32::from_le_bytes);
    let items =
        task_ids.chunks(16).zip(epochs).zip(agent_ids).zip(reasons).filter_map(|(((task_id, epoch), agent_id), reason)| {
            let agent_id = agent_id?.to_string();
            Some(Revocation { task_id: task_id.to_vec(), epoch, agent_id, reason: i32::from(*reason) })
        });
    Ok(items.collect())
}

/// The columns of `policy_forecast` as tasks that will be late.
///
/// # Errors
/// `ValueError` unless all columns have one length.
pub fn late_tasks(task_ids: &[u8], epochs: &[u8], ends_in_ms: &[u8], graph_ends_in_ms: &[u8]) -> PyResult<Vec<LateTask>> {
    let n = task_ids.len() / 16;
    let lengths = [task_ids.len(), epochs.len(), ends_in_ms.len(), graph_ends_in_ms.len()];
    if lengths != [n * 16, n * 4, n * 8, n * 8] {
        return Err(invalid(format!("columns of {lengths:?} bytes are not {n} forecasts")));
    }
    let times = words(ends_in_ms).map(u64::from_le_bytes).zip(words(graph_ends_in_ms).map(u64::from_le_bytes));
    let items = task_ids.chunks(16).zip(words(epochs).map(u32::from_le_bytes)).zip(times);
    let items = items.map(|((task_id, epoch), (ends_in_ms, graph_ends_in_ms))| LateTask {
        task_id: task_id.to_vec(),
        epoch,
        ends_in_ms,
        graph_ends_in_ms,
    });
    Ok(items.collect())
}

/// Little-endian words of `N` bytes.
fn words<const N: usize>(column: &[u8]) -> impl Iterator<Item = [u8; N]> + '_ {
    column.as_chunks::<N>().0.iter().copied()
}
