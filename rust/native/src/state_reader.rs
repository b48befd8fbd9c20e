//! The Python `StateReader` class, from which `Node` inherits its reads. Its methods are documented in `_native.pyi`.

use std::sync::{Arc, OnceLock};

use codec::json;
use codec::row::StateRead;
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use runtime::Handle;
use runtime::query::{self, AgentQuery, AuditQuery, ConflictQuery, KeyQuery, LockWaitStatus, NameQuery, Page, TaskQuery};

use crate::agent_stream::AgentStream;
use crate::convert::{bytes, bytes_or_none, failed, invalid, query_error, released, task_id, task_ids};
use crate::reads::{Found, Listed, read, report_damage};

/// Like [`Listed`], with the oldest readable revision added as the second item.
type KeysListed<'py> = (u64, u64, Bound<'py, PyBytes>, Option<String>, Option<u64>);
/// A budget's request for more: (tenant, budget, unit, missing amount).
type BudgetQuestion = (String, String, String, u64);
/// The completed tasks of a wait: (revision, comma-separated JSON objects, count).
type Completed<'py> = (u64, Bound<'py, PyBytes>, usize);

/// Reads a node's applied state, its log and its counters.
#[pyclass(frozen, subclass, module = "taskquorum_server._native")]
pub struct StateReader {
    handle: Arc<OnceLock<Handle>>,
}

/// Returns a value that `Node.start` sets.
pub fn started<T>(value: &OnceLock<T>) -> PyResult<&T> {
    value.get().ok_or_else(|| failed("the node has not been started. Call start() first"))
}

impl StateReader {
    pub fn new(handle: Arc<OnceLock<Handle>>) -> Self {
        Self { handle }
    }

    fn handle(&self) -> PyResult<&Handle> {
        started(&self.handle)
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
impl StateReader {
    #[pyo3(signature = (task_id, children, events, cursor = None))]
    fn task<'py>(
        &self,
        py: Python<'py>,
        task_id: &[u8],
        children: bool,
        events: bool,
        cursor: Option<&str>,
    ) -> PyResult<Found<'py>> {
        let id = self::task_id(task_id)?;
        self.found(py, |rows| query::task(rows, id, query::Include { children, cursor, events }))
    }

    fn tasks<'py>(&self, py: Python<'py>, query: &[u8]) -> PyResult<Listed<'py>> {
        let query: TaskQuery = serde_json::from_slice(query).map_err(invalid)?;
        self.listed(py, |rows| query::tasks(rows, &query))
    }

    fn task_tally<'py>(&self, py: Python<'py>, query: &[u8], by_error: bool) -> PyResult<(u64, Bound<'py, PyBytes>)> {
        let query: TaskQuery = serde_json::from_slice(query).map_err(invalid)?;
        let (revision, json) = self.read(py, |rows| query::tally(rows, &query, by_error))?;
        Ok((revision, bytes(py, &json)))
    }

    fn task_result<'py>(&self, py: Python<'py>, task_id: &[u8]) -> PyResult<(u64, i32, Option<Bound<'py, PyBytes>>)> {
        let id = self::task_id(task_id)?;
        let (revision, result) = self.read(py, |rows| query::task_result(rows, id))?;
        Ok((revision, result.status.map_or(-1, |status| status as i32), bytes_or_none(py, result.json)))
    }

    fn result_part<'py>(&self, py: Python<'py>, root_id: &[u8], task_id: &[u8], first: usize) -> PyResult<Found<'py>> {
        let (root, id) = (self::task_id(root_id)?, self::task_id(task_id)?);
        self.found(py, |rows| query::result_part(rows, root, id, first))
    }

    fn map_results<'py>(
        &self,
        py: Python<'py>,
        task_id: &[u8],
        step: (String, String, u32),
        marks: &[u8],
    ) -> PyResult<Found<'py>> {
        let id = self::task_id(task_id)?;
        let step = codec::command::StepId { name: step.0, key: step.1, n: step.2 };
        self.found(py, |rows| query::map_results(rows, id, &step, marks))
    }

    fn unstarted_maps(&self, py: Python<'_>) -> PyResult<Vec<(String, u64, u32, u32)>> {
        Ok(self.read(py, query::unstarted_maps)?.1)
    }

    fn unsettled<'py>(&self, py: Python<'py>, task_ids: &[u8], bytes_max: usize) -> PyResult<(usize, Completed<'py>)> {
        let ids = self::task_ids(task_ids)?;
        let (revision, (left, (items, count))) = self.read(py, |rows| query::unsettled(rows, &ids, bytes_max))?;
        Ok((left, (revision, bytes(py, &items), count)))
    }

    fn completed<'py>(&self, py: Python<'py>, task_ids: &[u8], bytes_max: usize) -> PyResult<Completed<'py>> {
        let ids = self::task_ids(task_ids)?;
        let (revision, (items, count)) = self.read(py, |rows| query::completed(rows, &ids, bytes_max))?;
        Ok((revision, bytes(py, &items), count))
    }

    fn task_events<'py>(&self, py: Python<'py>, task_id: &[u8]) -> PyResult<Found<'py>> {
        let id = self::task_id(task_id)?;
        self.found(py, |rows| query::task_events(rows, id))
    }

    fn task_logs<'py>(&self, py: Python<'py>, task_id: &[u8], attempt: u32) -> PyResult<Found<'py>> {
        let id = self::task_id(task_id)?;
        self.found(py, |rows| query::task_logs(rows, id, attempt))
    }

    #[pyo3(signature = (task_id, cursor = None))]
    fn task_graph<'py>(&self, py: Python<'py>, task_id: &[u8], cursor: Option<&str>) -> PyResult<Found<'py>> {
        let id = self::task_id(task_id)?;
        self.found(py, |rows| query::task_graph(rows, id, cursor))
    }

    fn task_placement<'py>(&self, py: Python<'py>, task_id: &[u8]) -> PyResult<Found<'py>> {
        let id = self::task_id(task_id)?;
        self.found(py, |rows| query::placement(rows, id))
    }

    fn has_idempotency_key(&self, py: Python<'_>, tenant: &str, key: &str) -> PyResult<bool> {
        Ok(self.read(py, |rows| query::has_idempotency_key(rows, tenant, key))?.1)
    }

    fn includes_revision(&self, py: Python<'_>, revision: u64) -> PyResult<bool> {
        Ok(self.read(py, |rows| query::includes_revision(rows, revision))?.1)
    }

    fn memory_admissions<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyBytes>> {
        Ok(bytes(py, &self.read(py, query::memory_admissions)?.1))
    }

    fn memory_waits<'py>(&self, py: Python<'py>, from_revision: u64) -> PyResult<Bound<'py, PyBytes>> {
        Ok(bytes(py, &self.read(py, |rows| query::memory_waits(rows, from_revision))?.1))
    }

    fn memory_standing(&self, py: Python<'_>, task_id: &[u8]) -> PyResult<(Option<u64>, bool)> {
        let id = self::task_id(task_id)?;
        Ok(self.read(py, |rows| query::memory_standing(rows, id))?.1)
    }

    fn task_tenants(&self, py: Python<'_>, after: &str, limit: usize) -> PyResult<Vec<String>> {
        Ok(self.read(py, |rows| query::task_tenants(rows, after, limit))?.1)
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
        let kinds = released(py, || json::kinds(kinds)).map_err(invalid)?;
        let (revision, json) = self.read(py, |rows| query::outlook(rows, tenant, &kinds))?;
        Ok((revision, bytes(py, &json)))
    }

    fn agent_epoch(&self, py: Python<'_>, agent_id: &str) -> PyResult<(u64, u64, i32)> {
        let (revision, found) = self.read(py, |rows| query::agent_epoch(rows, agent_id))?;
        let (epoch, status) = found.map_or((0, -1), |(epoch, status)| (epoch, status as i32));
        Ok((revision, epoch, status))
    }

    fn stopping_attempts<'py>(&self, py: Python<'py>, agent_id: &str) -> PyResult<Bound<'py, PyBytes>> {
        let (_, json) = self.read(py, |rows| query::stopping_attempts(rows, agent_id))?;
        Ok(bytes(py, &json))
    }

    fn agent_stream(&self, agent_id: String, agent_epoch: u64, held: &[u8], tenant: String) -> PyResult<AgentStream> {
        let held = query::held(held).map_err(query_error)?;
        Ok(AgentStream::new(self.handle()?.clone(), query::AgentStream::new(agent_id, agent_epoch, tenant, held)))
    }

    fn task_question<'py>(&self, py: Python<'py>, task_id: &[u8], named: Option<u64>) -> PyResult<Found<'py>> {
        let id = self::task_id(task_id)?;
        self.found(py, |rows| query::task_question(rows, id, named))
    }

    fn task_questions<'py>(&self, py: Python<'py>, task_id: &[u8]) -> PyResult<Found<'py>> {
        let id = self::task_id(task_id)?;
        self.found(py, |rows| query::task_questions(rows, id))
    }

    fn askers<'py>(
        &self,
        py: Python<'py>,
        tenant: &str,
        created_us: u64,
        task_id: &[u8],
        limit: usize,
    ) -> PyResult<Vec<(u64, Bound<'py, PyBytes>)>> {
        let (handle, from) = (self.handle()?, (created_us, self::task_id(task_id)?));
        let found = released(py, || handle.askers(tenant, from, limit));
        Ok(found.into_iter().map(|(created_us, id)| (created_us, bytes(py, &id.0))).collect())
    }

    #[pyo3(signature = (tenant))]
    fn usage<'py>(&self, py: Python<'py>, tenant: Option<&str>) -> PyResult<Bound<'py, PyBytes>> {
        let handle = self.handle()?;
        let json = released(py, || handle.usage(tenant)).map_err(failed)?;
        Ok(bytes(py, &json))
    }

    fn has_new_inputs(&self, py: Python<'_>, task_id: &[u8], reopens_graph: bool) -> PyResult<bool> {
        let id = self::task_id(task_id)?;
        Ok(self.read(py, |rows| query::has_new_inputs(rows, id, reopens_graph))?.1)
    }

    fn task_steps<'py>(&self, py: Python<'py>, task_id: &[u8], after: u32) -> PyResult<Found<'py>> {
        let id = self::task_id(task_id)?;
        self.found(py, |rows| query::task_steps(rows, id, after))
    }

    fn negotiation<'py>(&self, py: Python<'py>, task_id: &[u8]) -> PyResult<Found<'py>> {
        let id = self::task_id(task_id)?;
        self.found(py, |rows| query::negotiation(rows, id))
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

    fn claims<'py>(&self, py: Python<'py>, query: &[u8]) -> PyResult<Listed<'py>> {
        let query: TaskQuery = serde_json::from_slice(query).map_err(invalid)?;
        self.listed(py, |rows| query::claims(rows, &query))
    }

    fn recent_runs<'py>(&self, py: Python<'py>, tenant: &str, name: &str) -> PyResult<Found<'py>> {
        self.found(py, |rows| query::recent_runs(rows, tenant, name))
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

    #[pyo3(signature = (kind, tenant, id, with_split = false))]
    fn budget_or_quota<'py>(
        &self,
        py: Python<'py>,
        kind: &str,
        tenant: &str,
        id: &str,
        with_split: bool,
    ) -> PyResult<(u64, Option<Bound<'py, PyBytes>>, u64)> {
        let (revision, found) = self.read(py, |rows| query::budget_or_quota(rows, kind, tenant, id, with_split))?;
        let own_revision = found.as_ref().map_or(0, |answer| answer.revision);
        Ok((revision, bytes_or_none(py, found.map(|answer| answer.json)), own_revision))
    }

    fn budgets_or_quotas<'py>(&self, py: Python<'py>, query: &[u8]) -> PyResult<Listed<'py>> {
        let query: NameQuery = serde_json::from_slice(query).map_err(invalid)?;
        self.listed(py, |rows| query::budgets_or_quotas(rows, &query))
    }

    fn session<'py>(&self, py: Python<'py>, tenant: &str, id: &str, with_state: bool) -> PyResult<Found<'py>> {
        self.found(py, |rows| query::conversation(rows, tenant, id, with_state))
    }

    fn session_items<'py>(
        &self,
        py: Python<'py>,
        tenant: &str,
        id: &str,
        between: (u64, Option<u64>),
        last: Option<u64>,
        limit: usize,
    ) -> PyResult<Found<'py>> {
        self.found(py, |rows| query::conversation_items(rows, (tenant, id), between, last, limit))
    }

    fn sessions<'py>(&self, py: Python<'py>, query: &[u8]) -> PyResult<Listed<'py>> {
        let query: NameQuery = serde_json::from_slice(query).map_err(invalid)?;
        self.listed(py, |rows| query::conversations(rows, &query))
    }

    fn task_cost<'py>(&self, py: Python<'py>, task_id: &[u8]) -> PyResult<Found<'py>> {
        let id = self::task_id(task_id)?;
        self.found(py, |rows| query::task_cost(rows, id))
    }

    fn task_budget(&self, py: Python<'_>, task_id: &[u8]) -> PyResult<(String, String)> {
        let id = self::task_id(task_id)?;
        Ok(self.read(py, |rows| query::task_budget(rows, id))?.1)
    }

    fn versions<'py>(&self, py: Python<'py>, tenant: &str) -> PyResult<(u64, Bound<'py, PyBytes>)> {
        let (revision, json) = self.read(py, |rows| query::versions(rows, tenant))?;
        Ok((revision, PyBytes::new(py, &json)))
    }

    fn due_budgets(
        &self,
        py: Python<'_>,
        wall_us: u64,
        after: (String, String),
        limit: usize,
    ) -> PyResult<Vec<query::DueBudget>> {
        Ok(self.read(py, |rows| query::due_budgets(rows, wall_us, (&after.0, &after.1), limit))?.1)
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

    #[expect(clippy::type_complexity, reason = "the tuple is the Python signature")]
    fn events_with_status<'py>(
        &self,
        py: Python<'py>,
        statuses: Vec<String>,
        or_warning: Option<&str>,
        from_revision: u64,
        limit: usize,
    ) -> PyResult<(u64, u64, Vec<(u64, Bound<'py, PyBytes>)>)> {
        let (_, events) = self.read(py, |rows| query::events_with_status(rows, &statuses, or_warning, from_revision, limit))?;
        let rows = events.rows.iter().map(|(revision, json)| (*revision, bytes(py, json))).collect();
        Ok((events.newest, events.oldest, rows))
    }

    fn raft_log<'py>(&self, py: Python<'py>, from_index: u64, limit: usize) -> PyResult<(u64, u64, Vec<Bound<'py, PyBytes>>)> {
        let handle = self.handle()?;
        let rows = released(py, || {
            let (view, base) = (handle.view(), handle.log_base_index());
            // The indexes in `view` may be slightly out of date, and a client may ask for an entry as soon as it is applied.
            // Every applied entry is committed, so raise both indexes to at least the applied index.
            let applied = query::applied_index(&*handle.state())?;
            let (last, committed) = (view.last_index.max(applied), view.commit_index.max(applied));
            // An observer stores no log, so report every entry up to the last one as truncated.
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

    fn stranded_task_types(&self, py: Python<'_>, node_id: &str) -> PyResult<Vec<String>> {
        Ok(self.read(py, |rows| query::stranded_task_types(rows, node_id))?.1)
    }

    fn troubles<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyBytes>> {
        let handle = self.handle()?;
        let (_, json) = self.read(py, |rows| query::troubles(rows, &handle.failing_types(), handle.view().cluster_us))?;
        Ok(bytes(py, &json))
    }

    fn asking_budgets(&self, py: Python<'_>, tenant: &str, start: &str, limit: usize) -> PyResult<Vec<String>> {
        let handle = self.handle()?;
        Ok(released(py, || handle.asking_budgets(tenant, start, limit)))
    }

    fn budget_questions(&self, py: Python<'_>) -> PyResult<(usize, Vec<BudgetQuestion>)> {
        let handle = self.handle()?;
        Ok(released(py, || handle.budget_questions()))
    }

    fn counters<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyBytes>> {
        let handle = self.handle()?;
        let json = released(py, || serde_json::to_vec(&handle.counters())).map_err(failed)?;
        Ok(bytes(py, &json))
    }
}
