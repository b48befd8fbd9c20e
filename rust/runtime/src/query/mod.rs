//! Serves reads by rendering stored rows as the JSON of the API.
//!
//! Invariants:
//! * A read is consistent, because the caller passes a point-in-time view of the state store.
//! * User JSON is never parsed. Payloads, results, checkpoints and values are copied as bytes.
//! * Every response is bounded in items, scanned rows and bytes (see [`limits`]).

mod agent;
mod agent_stream;
mod assignments;
mod audit;
mod blob;
mod budget;
mod budget_split;
mod capacity;
mod changed_inputs;
mod children;
mod claims;
mod commands;
mod conflict;
mod conversation;
mod cost;
mod document;
mod event;
mod failures;
mod graph;
mod json;
mod key;
mod list;
mod lock;
mod map;
mod memory;
mod metered;
mod named;
mod negotiation;
mod outlook;
mod people;
mod placement;
mod raft_log;
mod result;
mod reuse;
mod search;
mod status;
mod step;
mod stranded;
mod task;
mod task_filter;
#[cfg(test)]
mod testing;
mod troubles;
mod txn;
mod versions;

use codec::frame::DecodeError;
use codec::row::{self, AgentRow, Cf, MetaRow, ReadError, StateRead, TaskRow, ValueKind};
use codec::{Message, TaskId};
use store::StoreError;

pub use agent::{AgentQuery, agent, agent_epoch, agents, status_name as agent_status_name, stopping_attempts};
pub use agent_stream::{AgentStream, Over, Polled, Told, Withheld};
pub use assignments::{Held, held};
pub use audit::{AuditQuery, audits};
pub use blob::{BlobFile, blob, blob_usage, blobs, referenced_blobs};
pub use budget::{DueBudget, budget_or_quota, budgets_or_quotas, due_budgets, task_budget};
pub use capacity::Kind;
pub use changed_inputs::has_new_inputs;
pub use claims::claims;
pub use conflict::{ConflictQuery, conflict, conflicts};
pub use conversation::{conversation, conversation_items, conversations};
pub use cost::task_cost;
pub use document::{Due, document, documents, due_schedules, pause_of, recent_runs};
pub use event::{Events, events, events_with_status};
pub use failures::tally;
pub use graph::task_graph;
pub use json::rfc3339;
pub use key::{KeyAnswer, KeyPage, KeyQuery, key, key_at, keys, lease};
pub use list::{Page, task_tenants, tasks};
pub use lock::{LockWaitStatus, lock, lock_outcome, lock_turn, locks};
pub use map::{map_results, unstarted_maps};
pub use memory::{memory_admissions, memory_standing, memory_waits};
pub use metered::Metered;
pub use named::NameQuery;
pub use negotiation::negotiation;
pub use outlook::outlook;
pub use people::{task_question, task_questions};
pub use placement::placement;
pub use raft_log::{LogRows, log_rows};
pub use result::{TaskResult, completed, result_part, task_result, unsettled};
pub use search::{TaskQuery, searched_until_us};
pub use status::status;
pub use step::task_steps;
pub use stranded::stranded_task_types;
pub use task::{Include, has_idempotency_key, task, task_events, task_logs, task_status};
pub use troubles::{tenant_unless_cancelled, troubles};
pub use versions::versions;

/// Limits that apply to a single read.
pub mod limits {
    /// Maximum number of items in one page.
    pub const PAGE_ITEMS_MAX: usize = 1_000;
    /// A page is cut short once it reaches this many bytes.
    pub const PAGE_BYTES_MAX: usize = 8 << 20;
    /// Maximum number of rows scanned for one page. A page that reaches this limit can be short and still have a next cursor.
    /// A search for tasks continues beyond this limit until its `scan_ms` have passed.
    pub const PAGE_SCAN_MAX: usize = 20_000;
    /// Maximum number of rows scanned for `count`. Beyond it, no count is returned.
    pub const COUNT_SCAN_MAX: usize = 200_000;
    /// Maximum total size of the task results embedded in one response, such as a task's inputs or the results of a graph's final
    /// tasks. Further results are replaced by links.
    pub const INLINE_BYTES_MAX: usize = 1 << 20;
    /// Size at which a task's list of children or its graph is cut off and continued with a cursor.
    pub const FAMILY_BYTES_MAX: usize = 20 << 20;
    /// Maximum number of rows read to collect the results of the graphs that one task depends on. Further results are replaced by
    /// links.
    pub const INPUT_ROWS_MAX: usize = 4_000;
    /// Maximum number of tasks whose cost is added up for one response.
    pub const COST_TASKS_MAX: u64 = 20_000;
    /// Maximum number of distinct cost units, such as tokens or money, in the total cost of a task and its descendants.
    pub const COST_UNITS_MAX: usize = 256;
    /// Maximum number of an agent's tasks that one poll examines.
    pub const HELD_MAX: usize = loops::agent_stream::HELD_MAX;
    /// Maximum size of the events in one response. The first revision is always included, even if it is larger.
    pub const EVENTS_BYTES_MAX: usize = 4 << 20;
}

/// The reason why a read failed.
#[derive(Debug, thiserror::Error)]
pub enum QueryError {
    #[error(transparent)]
    Read(#[from] ReadError),
    /// A stored row cannot be decoded, because the store is damaged or was written by a newer release.
    #[error(
        "a stored row cannot be decoded: {0}. This node's data is damaged or was written by a newer release. Upgrade the \
         node, or check it with `taskquorum cluster verify`"
    )]
    Row(#[from] DecodeError),
    #[error(transparent)]
    Log(StoreError),
    /// The query or its cursor is invalid.
    #[error("{0}")]
    Query(String),
    /// The query is valid, but matches more rows than one read may handle.
    #[error("{0}")]
    TooBroad(String),
}

pub type Result<T> = std::result::Result<T, QueryError>;

/// Returns the view's revision, which is the number of applied commands. Returns 0 for an empty state.
pub fn revision(rows: &dyn StateRead) -> Result<u64> {
    Ok(meta(rows)?.revision)
}

/// Returns whether a read that asks for at least `revision` may be served from this view.
pub fn includes_revision(rows: &dyn StateRead, revision: u64) -> Result<bool> {
    Ok(loops::revisions::includes(rows, revision)?)
}

/// Returns the Raft index of the newest applied entry in this view.
pub fn applied_index(rows: &dyn StateRead) -> Result<u64> {
    Ok(meta(rows)?.applied_index)
}

/// Returns the cluster's machine version in this view. Returns 0 for an empty state.
pub(crate) fn machine_version(rows: &dyn StateRead) -> Result<u32> {
    Ok(meta(rows)?.machine_version)
}

fn meta(rows: &dyn StateRead) -> Result<MetaRow> {
    Ok(get(rows, Cf::Meta, b"")?.unwrap_or_default())
}

fn get<M: Message + Default>(rows: &dyn StateRead, cf: Cf, key: &[u8]) -> Result<Option<M>> {
    Ok(rows.get(cf, key)?.map(|value| row::decode(&value)).transpose()?)
}

fn task_row(rows: &dyn StateRead, id: TaskId) -> Result<Option<TaskRow>> {
    get(rows, Cf::Task, &row::key::task(id))
}

fn agent_row(rows: &dyn StateRead, agent_id: &str) -> Result<Option<AgentRow>> {
    get(rows, Cf::Agent, agent_id.as_bytes())
}

/// Returns the id under which a task's payload and checkpoint are stored. For a clone, which is a duplicate started while the
/// original is still running, this is the id of the original task.
fn source(id: TaskId, task: &TaskRow) -> TaskId {
    TaskId::from_slice(&task.clone_of).unwrap_or(id)
}

/// Returns the payload of a task or, for a clone, of its original.
fn task_payload(rows: &dyn StateRead, id: TaskId, task: &TaskRow) -> Result<Option<Vec<u8>>> {
    match source(id, task) {
        original if original != id => task_value(rows, original, ValueKind::Payload),
        _ => Ok(task.value(rows, id, ValueKind::Payload)?),
    }
}

/// Returns one of a task's values. If the task's row is at hand, [`TaskRow::value`] saves reading it again.
fn task_value(rows: &dyn StateRead, id: TaskId, kind: ValueKind) -> Result<Option<Vec<u8>>> {
    Ok(row::task_value(rows, id, kind)?)
}

/// Returns the task ids at the end of the first `limit` index keys under `prefix`.
fn indexed(rows: &dyn StateRead, prefix: &[u8], limit: usize) -> Result<Vec<TaskId>> {
    let mut ids = Vec::new();
    rows.scan(Cf::Index, prefix, prefix, &mut |key, _| {
        ids.extend(row::index::plain_id_at_end(key));
        ids.len() < limit
    })?;
    Ok(ids)
}
