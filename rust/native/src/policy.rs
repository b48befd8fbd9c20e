//! Passes batches of state changes to the Python scheduling policy and reads its decisions. Both are encoded as columns, with one
//! packed byte array per field.

use codec::command::{Assignment, DirectAgent, DirectType, LateTask, Revocation, RevokeReason};
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use runtime::feed::{Batch, Feed};

use crate::convert::invalid;

/// Number of weighted components that make up an agent's score for a task (see `codec::document::Weights`).
const TERMS: usize = 6;

/// The changes since the previous batch. `_native.pyi` documents each column.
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
        let (kind, column) = self
            .0
            .columns
            .column(name)
            .ok_or_else(|| invalid(format!("PolicyBatch has no column {name:?}. See _native.pyi for the valid names")))?;
        Ok((kind, PyBytes::new(py, column)))
    }

    fn objects<'py>(&self, py: Python<'py>, name: &str) -> PyResult<Bound<'py, PyBytes>> {
        let objects = self.0.columns.objects(name).ok_or_else(|| {
            invalid(format!("PolicyBatch has no object list {name:?}. Use classes, agents, limits, gangs, graphs or excluded"))
        })?;
        Ok(PyBytes::new(py, format!("[{}]", objects.join(",")).as_bytes()))
    }

    fn __len__(&self) -> usize {
        self.0.columns.len()
    }
}

/// Packed arrays with the second-best agent for each assignment and the components of its score. A number that belongs to no
/// agent means that there was no second-best agent. Both arrays may be empty.
#[derive(Clone, Copy, Default)]
pub struct Others<'a> {
    pub agents: &'a [u8],
    pub terms: &'a [u8],
}

/// Converts the packed arrays passed to `policy_assign` to assignments. Agents are identified by numbers that are valid for one
/// leadership, and rows with an outdated number are skipped.
///
/// # Errors
/// Raises `ValueError` unless all columns have the same number of rows.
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
        return Err(invalid(format!(
            "the column sizes do not match: task_ids, epochs, agents, agent_epochs and terms must have 16, 4, 4, 8 and 12 \
             bytes for each of the {n} assignments, but their total sizes in bytes are {lengths:?}"
        )));
    }
    if ![[0, 0], [n * 4, n * 2 * TERMS]].contains(&[others.agents.len(), others.terms.len()]) {
        return Err(invalid(
            "the arguments `others` and `other_terms` must both be empty or both have one row for each assignment",
        ));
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

/// An agent's number, followed by the `agent_epoch`, `score`, `full_cost` and `yields_to` of a [`DirectAgent`].
type AgentSpec = (u32, u64, u32, u32, u32);
/// A task type, the agents that may receive its tasks, and the cluster time until which the scheduler treats all waiting tasks of
/// that type as equivalent.
type TypeSpec = (String, Vec<AgentSpec>, u64);

/// Parses the list of agents that may be given tasks of each type without waiting for the scheduling policy (see `DirectRow`).
/// The JSON is an array of [`TypeSpec`].
///
/// # Errors
/// Raises `ValueError` if the JSON has a different form.
pub fn direct_types(feed: &Feed, json: &[u8]) -> PyResult<Vec<DirectType>> {
    if json.is_empty() {
        return Ok(Vec::new());
    }
    let types: Vec<TypeSpec> = serde_json::from_slice(json).map_err(invalid)?;
    let named = |(task_type, agents, alike_until_cluster_us): TypeSpec| {
        let numbers: Vec<u32> = agents.iter().map(|agent| agent.0).collect();
        let ranked = feed.agent_ids(&numbers).into_iter().zip(agents).map(|(agent_id, agent)| {
            let (_, agent_epoch, score, full_cost, yields_to) = agent;
            Some(DirectAgent { agent_id: agent_id?.to_string(), agent_epoch, score, full_cost, yields_to })
        });
        // An outdated number withdraws the whole list, because the agents refer to each other by position.
        DirectType { task_type, agents: ranked.collect::<Option<_>>().unwrap_or_default(), alike_until_cluster_us }
    };
    Ok(types.into_iter().map(named).collect())
}

/// Converts the columns of `policy_revoke` to revocations, in the same way as [`assignments`].
///
/// # Errors
/// Raises `ValueError` unless all columns have the same number of rows and every reason is valid.
pub fn revocations(feed: &Feed, task_ids: &[u8], epochs: &[u8], agents: &[u8], reasons: &[u8]) -> PyResult<Vec<Revocation>> {
    let n = reasons.len();
    let lengths = [task_ids.len(), epochs.len(), agents.len()];
    if lengths != [n * 16, n * 4, n * 4] || reasons.iter().any(|reason| RevokeReason::try_from(i32::from(*reason)).is_err()) {
        return Err(invalid(format!(
            "each of the {n} revocations needs a valid reason and one row in every column, but the columns have \
             {lengths:?} bytes and the reasons are {reasons:?}"
        )));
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

/// Converts the columns of `policy_forecast` to the list of tasks that are predicted to be late.
///
/// # Errors
/// Raises `ValueError` unless all columns have the same number of rows.
pub fn late_tasks(task_ids: &[u8], epochs: &[u8], ends_in_ms: &[u8], graph_ends_in_ms: &[u8]) -> PyResult<Vec<LateTask>> {
    let n = task_ids.len() / 16;
    let lengths = [task_ids.len(), epochs.len(), ends_in_ms.len(), graph_ends_in_ms.len()];
    if lengths != [n * 16, n * 4, n * 8, n * 8] {
        return Err(invalid(format!(
            "the column sizes do not match: task_ids, epochs, ends_in_ms and graph_ends_in_ms must have 16, 4, 8 and 8 \
             bytes for each of the {n} forecasts, but their total sizes in bytes are {lengths:?}"
        )));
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

/// Splits a column into little-endian words of `N` bytes.
fn words<const N: usize>(column: &[u8]) -> impl Iterator<Item = [u8; N]> + '_ {
    column.as_chunks::<N>().0.iter().copied()
}
