//! The `Node` class: one method for each call of `_native.pyi`.

use std::path::PathBuf;
use std::sync::OnceLock;
use std::time::Duration;

use codec::command::Assignment;
use codec::json;
use codec::row::StateRead;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyList};
use runtime::query::{self, AgentQuery, AuditQuery, ConflictQuery, KeyQuery, LockWaitStatus, NameQuery, Page, TaskQuery};
use runtime::{Config, Handle, OpenError, Service, TlsFiles};

use crate::agent_stream::AgentStream;
use crate::backup::Backup;
use crate::blobs::Blobs;
use crate::convert::{busy, bytes, bytes_or_none, failed, invalid, notice, query_error, released, task_id, task_ids};
use crate::policy::{Others, PolicyBatch, assignments, direct_types, late_tasks, revocations};
use crate::reads::{Found, Listed, read, report_damage};

/// [`Listed`] with the oldest revision that can be read in second place.
type KeysListed<'py> = (u64, u64, Bound<'py, PyBytes>, Option<String>, Option<u64>);

/// One node: consensus, log, state machine and transport, on threads of their own.
#[pyclass(frozen, module = "taskquorum_server._native")]
pub struct Node {
    node_id: String,
    /// Locked only without the GIL, so that whoever waits for it holds nobody up.
    service: Service,
    /// Set by `start`.
    running: OnceLock<(Handle, String)>,
}

impl Node {
    fn handle(&self) -> PyResult<&Handle> {
        self.running.get().map(|(handle, _)| handle).ok_or_else(|| failed("the node was not started"))
    }

    fn read<T: Send>(&self, py: Python<'_>, query: impl FnOnce(&dyn StateRead) -> query::Result<T> + Send) -> PyResult<(u64, T)> {
        read(py, self.handle()?, query)
    }

    fn found<'py>(
        &self,
        py: Python<'py>,
        read: impl FnOnce(&dyn StateRead) -> query::Result<Option<Vec<u8>>> + Send,
    ) -> PyResult<Found<'py>> {
        let (revision, json) = self.read(py, read)?;
        Ok((revision, bytes_or_none(py, json)))
    }

    /// Proposes items that stand beside the queue, each marked as what it is. Columns as `policy_assign` has them.
    fn assign_beside(&self, term: u64, columns: [&[u8]; 5], mark: fn(&mut Assignment)) -> PyResult<()> {
        let [task_ids, epochs, agents, agent_epochs, terms] = columns;
        let mut items = assignments(self.handle()?.feed(), task_ids, epochs, agents, agent_epochs, terms, Others::default())?;
        items.iter_mut().for_each(mark);
        self.handle()?.assign(term, items, Vec::new()).map_err(busy)
    }

    fn listed<'py>(
        &self,
        py: Python<'py>,
        read: impl FnOnce(&dyn StateRead) -> query::Result<Page> + Send,
    ) -> PyResult<Listed<'py>> {
        let (revision, page) = self.read(py, read)?;
        Ok((revision, bytes(py, &page.items), page.next_cursor, page.count))
    }
}

#[pymethods]
impl Node {
    #[new]
    fn new(py: Python<'_>, config: &[u8]) -> PyResult<Self> {
        let config = Config::from_json(config).map_err(failed)?;
        let service = released(py, || Service::open(config)).map_err(failed)?;
        let node_id = service.handle().node_id().to_owned();
        Ok(Self { node_id, service, running: OnceLock::new() })
    }

    fn start(&self, py: Python<'_>) -> PyResult<()> {
        released(py, || {
            let handle = self.service.start()?;
            let address = self.service.raft_address().map_or_else(String::new, |address| address.to_string());
            // A second start has failed above.
            let _ = self.running.set((handle, address));
            Ok(())
        })
        .map_err(|error: OpenError| failed(error))
    }

    fn stop(&self, py: Python<'_>, timeout_ms: u64) -> PyResult<bool> {
        released(py, || {
            if let Some((handle, _)) = self.running.get() {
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
        self.running.get().map(|(_, address)| address.as_str()).ok_or_else(|| failed("the node was not started"))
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
            return Err(invalid("a group of proposals holds at least one command"));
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

    /// Whether the node has fenced itself: then nothing of its state may be served.
    #[getter]
    fn is_fenced(&self) -> PyResult<bool> {
        Ok(self.handle()?.is_fenced())
    }

    fn reload_tls(&self, py: Python<'_>, ca: PathBuf, certificate: PathBuf, key: PathBuf) -> PyResult<()> {
        let handle = self.handle()?;
        released(py, || handle.reload_tls(&TlsFiles { ca, certificate, key })).map_err(failed)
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
        if self.handle()?.subscriptions().watch_task(task, watch) { Ok(()) } else { Err(busy("too many tasks are watched")) }
    }

    fn watch_agent(&self, agent_id: &str, watch: bool) -> PyResult<()> {
        if self.handle()?.subscriptions().watch_agent(agent_id, watch) {
            Ok(())
        } else {
            Err(busy("too many agents are watched"))
        }
    }

    fn watch_lock(&self, asked: u64, watch: bool) -> PyResult<()> {
        if self.handle()?.subscriptions().watch_lock(asked, watch) { Ok(()) } else { Err(busy("too many waits are watched")) }
    }

    fn watch_events(&self, watch: bool) -> PyResult<()> {
        self.handle()?.subscriptions().watch_events(watch);
        Ok(())
    }

    // ---- reads ---------------------------------------------------------------------------------

    fn task<'py>(&self, py: Python<'py>, task_id: &[u8], children: bool, events: bool) -> PyResult<Found<'py>> {
        let id = self::task_id(task_id)?;
        self.found(py, |rows| query::task(rows, id, children, events))
    }

    fn tasks<'py>(&self, py: Python<'py>, query: &[u8]) -> PyResult<Listed<'py>> {
        let query: TaskQuery = serde_json::from_slice(query).map_err(invalid)?;
        self.listed(py, |rows| query::tasks(rows, &query))
    }

    fn task_result<'py>(&self, py: Python<'py>, task_id: &[u8]) -> PyResult<(u64, i32, Option<Bound<'py, PyBytes>>)> {
        let id = self::task_id(task_id)?;
        let (revision, result) = self.read(py, |rows| query::task_result(rows, id))?;
        Ok((revision, result.status.map_or(-1, |status| status as i32), bytes_or_none(py, result.json)))
    }

    fn unsettled<'py>(&self, py: Python<'py>, task_ids: &[u8]) -> PyResult<(usize, Bound<'py, PyBytes>)> {
        let ids = self::task_ids(task_ids)?;
        let (_, (left, passed)) = self.read(py, |rows| query::unsettled(rows, &ids))?;
        Ok((left, bytes(py, &passed.into_iter().map(u8::from).collect::<Vec<_>>())))
    }

    fn completed<'py>(
        &self,
        py: Python<'py>,
        task_ids: &[u8],
        passed: &[u8],
        bytes_max: usize,
    ) -> PyResult<(u64, usize, Bound<'py, PyBytes>)> {
        let ids = self::task_ids(task_ids)?;
        let passed: Vec<bool> = passed.iter().map(|own| *own != 0).collect();
        let (revision, (items, count)) = self.read(py, |rows| query::completed(rows, &ids, &passed, bytes_max))?;
        Ok((revision, count, bytes(py, &items)))
    }

    fn task_events<'py>(&self, py: Python<'py>, task_id: &[u8]) -> PyResult<Found<'py>> {
        let id = self::task_id(task_id)?;
        self.found(py, |rows| query::task_events(rows, id))
    }

    fn task_logs<'py>(&self, py: Python<'py>, task_id: &[u8], attempt: u32) -> PyResult<Found<'py>> {
        let id = self::task_id(task_id)?;
        self.found(py, |rows| query::task_logs(rows, id, attempt))
    }

    fn task_graph<'py>(&self, py: Python<'py>, task_id: &[u8]) -> PyResult<Found<'py>> {
        let id = self::task_id(task_id)?;
        self.found(py, |rows| query::task_graph(rows, id))
    }

    fn task_placement<'py>(&self, py: Python<'py>, task_id: &[u8]) -> PyResult<Found<'py>> {
        let id = self::task_id(task_id)?;
        self.found(py, |rows| query::placement(rows, id))
    }

    fn task_status(&self, py: Python<'_>, task_id: &[u8]) -> PyResult<(u64, i32, u32)> {
        let id = self::task_id(task_id)?;
        let (revision, found) = self.read(py, |rows| query::task_status(rows, id))?;
        let (status, epoch) = found.map_or((-1, 0), |(status, epoch)| (status as i32, epoch));
        Ok((revision, status, epoch))
    }

    fn agent<'py>(&self, py: Python<'py>, agent_id: &str) -> PyResult<Found<'py>> {
        self.found(py, |rows| query::agent(rows, agent_id))
    }

    fn agents<'py>(&self, py: Python<'py>, query: &[u8]) -> PyResult<Listed<'py>> {
        let query: AgentQuery = serde_json::from_slice(query).map_err(invalid)?;
        self.listed(py, |rows| query::agents(rows, &query))
    }

    fn outlook<'py>(&self, py: Python<'py>, tenant: &str, kinds: &[u8]) -> PyResult<(u64, Bound<'py, PyBytes>)> {
        let kinds = json::kinds(kinds).map_err(invalid)?;
        let (revision, json) = self.read(py, |rows| query::outlook(rows, tenant, &kinds))?;
        Ok((revision, bytes(py, &json)))
    }

    fn agent_epoch(&self, py: Python<'_>, agent_id: &str) -> PyResult<(u64, u64, i32)> {
        let (revision, found) = self.read(py, |rows| query::agent_epoch(rows, agent_id))?;
        let (epoch, status) = found.map_or((0, -1), |(epoch, status)| (epoch, status as i32));
        Ok((revision, epoch, status))
    }

    fn assignments<'py>(
        &self,
        py: Python<'py>,
        agent_id: &str,
        held: &[u8],
        limit: usize,
    ) -> PyResult<(u64, Bound<'py, PyBytes>, Bound<'py, PyBytes>)> {
        let held = query::held(held).map_err(query_error)?;
        let (revision, answer) = self.read(py, |rows| query::assignments(rows, agent_id, &held, limit))?;
        Ok((revision, bytes(py, &answer.assignments), bytes(py, &answer.commands)))
    }

    fn agent_stream(&self, agent_id: String, agent_epoch: u64, held: &[u8], tenant: String) -> PyResult<AgentStream> {
        let held = query::held(held).map_err(query_error)?;
        Ok(AgentStream::new(self.handle()?.clone(), query::AgentStream::new(agent_id, agent_epoch, tenant, held)))
    }

    fn task_question<'py>(&self, py: Python<'py>, task_id: &[u8]) -> PyResult<Found<'py>> {
        let id = self::task_id(task_id)?;
        self.found(py, |rows| query::task_question(rows, id))
    }

    fn task_steps<'py>(&self, py: Python<'py>, task_id: &[u8], after: u32) -> PyResult<Found<'py>> {
        let id = self::task_id(task_id)?;
        self.found(py, |rows| query::task_steps(rows, id, after))
    }

    fn negotiation<'py>(&self, py: Python<'py>, task_id: &[u8]) -> PyResult<Found<'py>> {
        let id = self::task_id(task_id)?;
        self.found(py, |rows| query::negotiation(rows, id))
    }

    fn calls<'py>(&self, py: Python<'py>, agent_id: &str) -> PyResult<Bound<'py, PyBytes>> {
        let (_, json) = self.read(py, |rows| query::calls(rows, agent_id))?;
        Ok(bytes(py, &json))
    }

    fn key<'py>(&self, py: Python<'py>, tenant: &str, key: &str) -> PyResult<(u64, Option<Bound<'py, PyBytes>>, u64)> {
        let (revision, found) = self.read(py, |rows| query::key(rows, tenant, key))?;
        let key_revision = found.as_ref().map_or(0, |answer| answer.revision);
        Ok((revision, bytes_or_none(py, found.map(|answer| answer.json)), key_revision))
    }

    fn conflict<'py>(&self, py: Python<'py>, tenant: &str, id: &str) -> PyResult<Found<'py>> {
        self.found(py, |rows| query::conflict(rows, tenant, id))
    }

    fn conflicts<'py>(&self, py: Python<'py>, query: &[u8]) -> PyResult<Listed<'py>> {
        let query: ConflictQuery = serde_json::from_slice(query).map_err(invalid)?;
        self.listed(py, |rows| query::conflicts(rows, &query))
    }

    fn audits<'py>(&self, py: Python<'py>, query: &[u8]) -> PyResult<Listed<'py>> {
        let query: AuditQuery = serde_json::from_slice(query).map_err(invalid)?;
        self.listed(py, |rows| query::audits(rows, &query))
    }

    fn key_at<'py>(
        &self,
        py: Python<'py>,
        tenant: &str,
        key: &str,
        at: u64,
    ) -> PyResult<(u64, u64, Option<Bound<'py, PyBytes>>, u64)> {
        let (revision, (oldest, found)) = self.read(py, |rows| query::key_at(rows, tenant, key, at))?;
        let key_revision = found.as_ref().map_or(0, |answer| answer.revision);
        Ok((revision, oldest, bytes_or_none(py, found.map(|answer| answer.json)), key_revision))
    }

    fn keys<'py>(&self, py: Python<'py>, query: &[u8]) -> PyResult<KeysListed<'py>> {
        let query: KeyQuery = serde_json::from_slice(query).map_err(invalid)?;
        let (revision, page) = self.read(py, |rows| query::keys(rows, &query))?;
        Ok((revision, page.oldest, bytes(py, &page.items), page.next_after, page.count))
    }

    fn lease<'py>(&self, py: Python<'py>, tenant: &str, id: &str) -> PyResult<Found<'py>> {
        self.found(py, |rows| query::lease(rows, tenant, id))
    }

    fn document<'py>(
        &self,
        py: Python<'py>,
        kind: &str,
        tenant: &str,
        name: &str,
    ) -> PyResult<(u64, Option<Bound<'py, PyBytes>>, u64)> {
        let (revision, found) = self.read(py, |rows| query::document(rows, kind, tenant, name))?;
        let document_revision = found.as_ref().map_or(0, |answer| answer.revision);
        Ok((revision, bytes_or_none(py, found.map(|answer| answer.json)), document_revision))
    }

    fn documents<'py>(&self, py: Python<'py>, query: &[u8]) -> PyResult<Listed<'py>> {
        let query: NameQuery = serde_json::from_slice(query).map_err(invalid)?;
        self.listed(py, |rows| query::documents(rows, &query))
    }

    fn lock<'py>(&self, py: Python<'py>, tenant: &str, name: &str) -> PyResult<(u64, Bound<'py, PyBytes>)> {
        let (revision, json) = self.read(py, |rows| query::lock(rows, tenant, name))?;
        Ok((revision, bytes(py, &json)))
    }

    fn locks<'py>(&self, py: Python<'py>, query: &[u8]) -> PyResult<Listed<'py>> {
        let query: NameQuery = serde_json::from_slice(query).map_err(invalid)?;
        self.listed(py, |rows| query::locks(rows, &query))
    }

    fn lock_turn(&self, py: Python<'_>, tenant: &str, name: &str, asked: u64) -> PyResult<i64> {
        let (_, turn) = self.read(py, |rows| query::lock_turn(rows, tenant, name, asked))?;
        Ok(match turn {
            LockWaitStatus::Waits => 0,
            LockWaitStatus::Granted(token) => i64::try_from(token).unwrap_or(i64::MAX),
            LockWaitStatus::Over => -1,
        })
    }

    fn budget_or_quota<'py>(
        &self,
        py: Python<'py>,
        kind: &str,
        tenant: &str,
        id: &str,
    ) -> PyResult<(u64, Option<Bound<'py, PyBytes>>, u64)> {
        let (revision, found) = self.read(py, |rows| query::budget_or_quota(rows, kind, tenant, id))?;
        let own_revision = found.as_ref().map_or(0, |answer| answer.revision);
        Ok((revision, bytes_or_none(py, found.map(|answer| answer.json)), own_revision))
    }

    fn budgets_or_quotas<'py>(&self, py: Python<'py>, query: &[u8]) -> PyResult<Listed<'py>> {
        let query: NameQuery = serde_json::from_slice(query).map_err(invalid)?;
        self.listed(py, |rows| query::budgets_or_quotas(rows, &query))
    }

    fn task_budget(&self, py: Python<'_>, task_id: &[u8]) -> PyResult<(String, String)> {
        let id = self::task_id(task_id)?;
        Ok(self.read(py, |rows| query::task_budget(rows, id))?.1)
    }

    fn due_schedules<'py>(&self, py: Python<'py>, wall_us: u64, limit: usize) -> PyResult<(Bound<'py, PyBytes>, u64)> {
        let (_, due) = self.read(py, |rows| query::due_schedules(rows, wall_us, limit))?;
        Ok((bytes(py, &due.schedules), due.next_wall_us))
    }

    #[expect(clippy::type_complexity, reason = "the tuple is the Python signature")]
    fn events<'py>(
        &self,
        py: Python<'py>,
        from_revision: u64,
        limit: usize,
    ) -> PyResult<(u64, u64, Vec<(u64, Bound<'py, PyBytes>)>)> {
        let (_, events) = self.read(py, |rows| query::events(rows, from_revision, limit))?;
        let rows = events.rows.iter().map(|(revision, json)| (*revision, bytes(py, json))).collect();
        Ok((events.newest, events.oldest, rows))
    }

    fn raft_log<'py>(&self, py: Python<'py>, from_index: u64, limit: usize) -> PyResult<(u64, u64, Vec<Bound<'py, PyBytes>>)> {
        let handle = self.handle()?;
        let rows = released(py, || {
            let (view, base) = (handle.view(), handle.log_base_index());
            // The view is a little old; what was applied is committed, and its caller may ask for it at once.
            let applied = query::applied_index(&*handle.state())?;
            let (last, committed) = (view.last_index.max(applied), view.commit_index.max(applied));
            // An observer has no log: what it would show begins behind what it has applied.
            let base = if view.role == node::OBSERVER { last } else { base };
            report_damage(handle, query::log_rows(handle.log_reader(), base, last, committed, from_index, limit))
        })
        .map_err(query_error)?;
        Ok((rows.first, rows.committed, rows.rows.iter().map(|row| bytes(py, row)).collect()))
    }

    fn status<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyBytes>> {
        let handle = self.handle()?;
        let view = handle.view();
        let (_, json) = self.read(py, |rows| query::status(rows, &view, handle.transfers(), env!("CARGO_PKG_VERSION")))?;
        Ok(bytes(py, &json))
    }

    fn counters<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyBytes>> {
        let handle = self.handle()?;
        let json = released(py, || serde_json::to_vec(&handle.counters())).map_err(failed)?;
        Ok(bytes(py, &json))
    }

    // ---- policy --------------------------------------------------------------------------------

    fn policy_wait(&self, py: Python<'_>, timeout_ms: u64) -> PyResult<Option<PolicyBatch>> {
        let feed = self.handle()?.feed();
        Ok(released(py, || feed.wait(Duration::from_millis(timeout_ms))).map(PolicyBatch::from))
    }

    fn policy_wake(&self) -> PyResult<()> {
        self.handle()?.feed().wake();
        Ok(())
    }

    #[pyo3(signature = (term, task_ids, epochs, agents, agent_epochs, terms, others = None, other_terms = None, direct = None))]
    #[expect(clippy::too_many_arguments, reason = "a column each")]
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
