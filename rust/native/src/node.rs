//! The Python `Node` class, which starts a node and sends it proposals. Its methods are documented in `_native.pyi`.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use codec::command::Assignment;
use codec::json;
use pyo3::prelude::*;
use pyo3::types::PyList;
use runtime::{Config, Handle, OpenError, Service, TlsFiles};

use crate::backup::Backup;
use crate::blobs::Blobs;
use crate::convert::{busy, failed, invalid, notice, released, task_id};
use crate::policy::{Others, PolicyBatch, assignments, direct_types, late_tasks, revocations};
use crate::state_reader::{StateReader, started};

/// One node. It runs consensus, the log, the state machine and the transport on its own threads.
#[pyclass(frozen, extends = StateReader, module = "taskquorum_server._native")]
pub struct Node {
    node_id: String,
    /// The service's lock is only taken while the GIL is released, so waiting for it never blocks other Python threads.
    service: Service,
    /// The node's handle, which is shared with the base class. `start` sets it and the Raft address.
    handle: Arc<OnceLock<Handle>>,
    raft_address: OnceLock<String>,
}

impl Node {
    fn handle(&self) -> PyResult<&Handle> {
        started(&self.handle)
    }

    /// Proposes assignments that start a duplicate of a running task (a clone) or send a task to an agent in advance. `mark` sets
    /// the flag for that kind on each assignment. `columns` holds the same packed arrays that `policy_assign` takes.
    fn assign_beside(&self, term: u64, columns: [&[u8]; 5], mark: fn(&mut Assignment)) -> PyResult<()> {
        let [task_ids, epochs, agents, agent_epochs, terms] = columns;
        let mut items = assignments(self.handle()?.feed(), task_ids, epochs, agents, agent_epochs, terms, Others::default())?;
        items.iter_mut().for_each(mark);
        self.handle()?.assign(term, items, Vec::new()).map_err(busy)
    }
}

#[pymethods]
impl Node {
    #[new]
    fn new(py: Python<'_>, config: &[u8]) -> PyResult<PyClassInitializer<Self>> {
        let config = Config::from_json(config).map_err(failed)?;
        let service = released(py, || Service::open(config)).map_err(failed)?;
        crate::release_free_memory();
        let node_id = service.handle().node_id().to_owned();
        let handle = Arc::new(OnceLock::new());
        let reader = PyClassInitializer::from(StateReader::new(handle.clone()));
        Ok(reader.add_subclass(Self { node_id, service, handle, raft_address: OnceLock::new() }))
    }

    fn start(&self, py: Python<'_>) -> PyResult<()> {
        released(py, || {
            let handle = self.service.start()?;
            let address = self.service.raft_address().map_or_else(String::new, |address| address.to_string());
            // These cannot fail, because a second call to `start` has already returned an error above.
            let _ = self.raft_address.set(address);
            let _ = self.handle.set(handle);
            Ok(())
        })
        .map_err(|error: OpenError| failed(error))
    }

    fn report_disk_space(&self, py: Python<'_>, is_low: bool) -> bool {
        released(py, || self.handle.get().is_some_and(|handle| handle.report_disk_space(is_low)))
    }

    fn report_capacity(&self, py: Python<'_>, backlog_bytes: u64) {
        released(py, || self.handle.get().map(|handle| handle.report_capacity(backlog_bytes)));
    }

    fn backlog(&self) -> (u64, u64, Option<u64>) {
        self.handle.get().map(|handle| handle.backlog()).unwrap_or_default()
    }

    fn cluster_us(&self) -> u64 {
        self.handle.get().map_or(0, |handle| handle.cluster_us())
    }

    fn release_free_memory(&self, py: Python<'_>) {
        released(py, crate::release_free_memory);
    }

    fn close(&self, py: Python<'_>) {
        released(py, || self.handle.get().map(|handle| handle.close()));
    }

    fn stop(&self, py: Python<'_>, timeout_ms: u64) -> PyResult<bool> {
        released(py, || {
            if let Some(handle) = self.handle.get() {
                handle.feed().stop();
            }
            self.service.stop(Duration::from_millis(timeout_ms))
        })
        .map_err(failed)
    }

    #[getter]
    fn node_id(&self) -> &str {
        &self.node_id
    }

    #[getter]
    fn raft_address(&self) -> PyResult<&str> {
        started(&self.raft_address).map(String::as_str)
    }

    // ---- completions ---------------------------------------------------------------------------

    fn notify_fd(&self) -> PyResult<i32> {
        Ok(self.handle()?.completions().notify_fd())
    }

    fn drain<'py>(&self, py: Python<'py>, limit: usize) -> PyResult<Bound<'py, PyList>> {
        let taken = self.handle()?.completions().drain(limit);
        let notices = taken.into_iter().map(|taken| notice(py, taken)).collect::<PyResult<Vec<_>>>()?;
        PyList::new(py, notices)
    }

    fn propose(&self, py: Python<'_>, commands: &[u8], timeout_ms: u64) -> PyResult<u64> {
        let bodies = released(py, || json::commands(commands)).map_err(invalid)?;
        if bodies.is_empty() {
            return Err(invalid("the argument `commands` must contain at least one command"));
        }
        self.handle()?.propose(bodies, Duration::from_millis(timeout_ms)).map_err(busy)
    }

    fn read_index(&self, timeout_ms: u64) -> PyResult<u64> {
        self.handle()?.read_index(Duration::from_millis(timeout_ms)).map_err(busy)
    }

    fn beat(&self, beats: Vec<(String, u64, Option<[u32; 3]>)>, timeout_ms: u64) -> PyResult<u64> {
        self.handle()?.beat(beats, Duration::from_millis(timeout_ms)).map_err(busy)
    }

    fn report_connected(&self, agents: Vec<(String, u64, Option<[u32; 3]>)>) -> PyResult<()> {
        self.handle()?.vouch(agents).map_err(busy)
    }

    fn transfer_leader(&self, to: Option<String>, timeout_ms: u64) -> PyResult<u64> {
        self.handle()?.transfer_leader(to, Duration::from_millis(timeout_ms)).map_err(busy)
    }

    fn await_member(&self, node_id: String, timeout_ms: u64) -> PyResult<u64> {
        self.handle()?.await_member(node_id, Duration::from_millis(timeout_ms)).map_err(busy)
    }

    fn snapshot(&self) -> PyResult<u64> {
        self.handle()?.snapshot().map_err(busy)
    }

    fn verify(&self, timeout_ms: u64) -> PyResult<u64> {
        self.handle()?.verify(Duration::from_millis(timeout_ms)).map_err(busy)
    }

    /// True if the node has fenced itself, meaning that it found its own state damaged and must not serve any of it.
    #[getter]
    fn is_fenced(&self) -> PyResult<bool> {
        Ok(self.handle()?.is_fenced())
    }

    fn reload_tls(&self, py: Python<'_>, ca: PathBuf, certificate: PathBuf, key: PathBuf) -> PyResult<()> {
        let handle = self.handle()?;
        released(py, || handle.reload_tls(&TlsFiles { ca, certificate, key })).map_err(failed)
    }

    fn set_peer_access(&self, access: &[u8]) -> PyResult<()> {
        self.handle()?.set_peer_access(serde_json::from_slice(access).map_err(failed)?);
        Ok(())
    }

    fn peer_access(&self) -> PyResult<String> {
        serde_json::to_string(&self.handle()?.peer_access()).map_err(failed)
    }

    fn strangers(&self) -> PyResult<Vec<String>> {
        Ok(self.handle()?.strangers())
    }

    fn backup(&self, py: Python<'_>) -> PyResult<Backup> {
        let handle = self.handle()?;
        released(py, || handle.backup()).map(Backup::from).map_err(failed)
    }

    fn blobs(&self) -> PyResult<Blobs> {
        self.handle().cloned().map(Blobs)
    }

    // ---- subscriptions -------------------------------------------------------------------------

    fn watch_task(&self, task_id: &[u8], watch: bool) -> PyResult<()> {
        let task = self::task_id(task_id)?;
        if self.handle()?.subscriptions().watch_task(task, watch) {
            Ok(())
        } else {
            Err(busy("too many requests are waiting for tasks on this node. Retry later or use another node"))
        }
    }

    fn watch_agent(&self, agent_id: &str, watch: bool) -> PyResult<()> {
        if self.handle()?.subscriptions().watch_agent(agent_id, watch) {
            Ok(())
        } else {
            Err(busy("too many requests are watching agents on this node. Retry later or use another node"))
        }
    }

    fn watch_lock(&self, asked: u64, watch: bool) -> PyResult<()> {
        if self.handle()?.subscriptions().watch_lock(asked, watch) {
            Ok(())
        } else {
            Err(busy("too many requests are waiting for locks on this node. Retry later or use another node"))
        }
    }

    fn watch_session(&self, name: (String, String), watch: bool) -> PyResult<()> {
        if self.handle()?.subscriptions().watch_conversation(codec::row::key::conversation(&name.0, &name.1), watch) {
            Ok(())
        } else {
            Err(busy("too many requests are waiting for sessions on this node. Retry later or use another node"))
        }
    }

    fn watch_events(&self, watch: bool) -> PyResult<()> {
        self.handle()?.subscriptions().watch_events(watch);
        Ok(())
    }

    // ---- policy --------------------------------------------------------------------------------

    fn policy_wait(&self, py: Python<'_>, timeout_ms: u64) -> PyResult<Option<PolicyBatch>> {
        let feed = self.handle()?.feed();
        Ok(released(py, || feed.wait(Duration::from_millis(timeout_ms))).map(PolicyBatch::from))
    }

    fn policy_restart(&self, py: Python<'_>, left_out: Vec<String>) -> PyResult<()> {
        let handle = self.handle()?;
        released(py, || {
            handle.feed().restart(left_out.into_iter().collect());
            // The scheduling policy receives the full state only when the next log entry is applied. An idle cluster has no next
            // entry, so propose an empty list of assignments. If the proposal queue is full, other entries will be applied
            // anyway.
            if let Some(term) = handle.feed().leading_term() {
                let _ = handle.assign(term, Vec::new(), Vec::new());
            }
        });
        Ok(())
    }

    fn policy_tenants(&self, py: Python<'_>) -> PyResult<Vec<String>> {
        let feed = self.handle()?.feed();
        Ok(released(py, || feed.tenants()))
    }

    fn policy_wake(&self) -> PyResult<()> {
        self.handle()?.feed().wake();
        Ok(())
    }

    #[pyo3(signature = (term, task_ids, epochs, agents, agent_epochs, terms, others = None, other_terms = None, direct = None))]
    #[expect(clippy::too_many_arguments, reason = "each column is a separate argument")]
    fn policy_assign(
        &self,
        term: u64,
        task_ids: &[u8],
        epochs: &[u8],
        agents: &[u8],
        agent_epochs: &[u8],
        terms: &[u8],
        others: Option<&[u8]>,
        other_terms: Option<&[u8]>,
        direct: Option<&[u8]>,
    ) -> PyResult<()> {
        let others = Others { agents: others.unwrap_or_default(), terms: other_terms.unwrap_or_default() };
        let items = assignments(self.handle()?.feed(), task_ids, epochs, agents, agent_epochs, terms, others)?;
        let direct = direct_types(self.handle()?.feed(), direct.unwrap_or_default())?;
        self.handle()?.assign(term, items, direct).map_err(busy)
    }

    fn policy_clone(
        &self,
        term: u64,
        task_ids: &[u8],
        epochs: &[u8],
        agents: &[u8],
        agent_epochs: &[u8],
        terms: &[u8],
    ) -> PyResult<()> {
        self.assign_beside(term, [task_ids, epochs, agents, agent_epochs, terms], |item| item.clone = true)
    }

    fn policy_fetch_ahead(
        &self,
        term: u64,
        task_ids: &[u8],
        epochs: &[u8],
        agents: &[u8],
        agent_epochs: &[u8],
        terms: &[u8],
    ) -> PyResult<()> {
        self.assign_beside(term, [task_ids, epochs, agents, agent_epochs, terms], |item| item.ahead = true)
    }

    fn policy_revoke(&self, term: u64, task_ids: &[u8], epochs: &[u8], agents: &[u8], reasons: &[u8]) -> PyResult<()> {
        let items = revocations(self.handle()?.feed(), task_ids, epochs, agents, reasons)?;
        self.handle()?.revoke(term, items).map_err(busy)
    }

    fn policy_forecast(
        &self,
        term: u64,
        task_ids: &[u8],
        epochs: &[u8],
        ends_in_ms: &[u8],
        graph_ends_in_ms: &[u8],
    ) -> PyResult<()> {
        let tasks = late_tasks(task_ids, epochs, ends_in_ms, graph_ends_in_ms)?;
        self.handle()?.forecast(term, tasks).map_err(busy)
    }
}
