//! The batches of changes that are sent to the scheduling policy, with one packed array (column) per field. Also assigns the
//! consecutive numbers by which the columns refer to task classes, tenants, graphs and agents.

use std::collections::HashMap;
use std::sync::{Arc, LazyLock};

use codec::command::{Amount, Label, Requirements};
use codec::row::{AgentRow, AgentStatus, TaskRow, encode};
use codec::{Message, TaskId};
use serde::Serialize;

use super::{Live, flags};

/// A change to a task, as the policy sees it. The values match `PolicyBatch.op`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Op {
    /// The task entered the queue, or changed while it was queued.
    Ready = 1,
    /// The task left the queue without being assigned.
    Gone = 2,
    /// The task was assigned to the agent.
    Taken = 3,
    /// The agent no longer holds the task.
    Freed = 4,
}

/// The columns of a batch, each a little-endian buffer. All columns of one group have the same number of rows.
#[derive(Clone, Debug, Default)]
pub struct Columns {
    pub op: Vec<u8>,
    pub task: Vec<u8>,
    pub epoch: Vec<u8>,
    pub class: Vec<u8>,
    pub agent: Vec<u8>,
    pub priority: Vec<u8>,
    pub tenant: Vec<u8>,
    pub unit: Vec<u8>,
    pub order: Vec<u8>,
    pub position: Vec<u8>,
    pub deadline_us: Vec<u8>,
    pub ready_us: Vec<u8>,
    pub run_us: Vec<u8>,
    pub size_hint: Vec<u8>,
    /// The submitter's estimate of how long an attempt takes, or 0 if unknown.
    pub expected_us: Vec<u8>,
    pub success: Vec<u8>,
    pub limit: Vec<u8>,
    pub gang: Vec<u8>,
    /// Bit set of the constants in [`flags`].
    pub flags: Vec<u8>,
    /// A number that is the same for all descendants of one task, or 0 for a task that belongs to no job.
    pub job: Vec<u8>,
    pub devices: Vec<u8>,
    pub quality_bp: Vec<u8>,
    /// For each assignment that the state machine made directly, the time from its log entry's creation until it was applied.
    pub direct_us: Vec<u8>,
    pub load_agent: Vec<u8>,
    pub load_bp: Vec<u8>,
    /// Age of each load report. Filled in when the policy takes the batch.
    pub load_age_ms: Vec<u8>,
    /// Progress reports of running attempts, in three columns: task id, progress in basis points, and flags.
    pub progress_task: Vec<u8>,
    pub progress_bp: Vec<u8>,
    pub progress_flags: Vec<u8>,
    /// Running tasks whose steps have changed their flags, in two columns: task id and flags.
    pub stepped_task: Vec<u8>,
    pub stepped_flags: Vec<u8>,
    /// The weight of each component of an agent's score for a task. Empty if the weights did not change.
    pub weights: Vec<u8>,
    pub share_tenant: Vec<u8>,
    pub share_weight: Vec<u8>,
    /// JSON objects for the task classes that the scheduling policy has not received yet. A class is a task type together with
    /// its requirements.
    pub classes: Vec<String>,
    /// JSON objects for the agents that changed.
    pub agents: Vec<String>,
    /// JSON objects for concurrency and rate limits that are new or whose available capacity changed.
    pub limits: Vec<String>,
    pub gangs: Vec<String>,
    /// JSON objects for the graphs that are new or have grown.
    pub graphs: Vec<String>,
    /// Numbers of the graphs whose parent task has finished.
    pub graphs_ended: Vec<u8>,
    /// Agents that each task must not run on, as JSON items `[task id in hex, [agent_id…]]`.
    pub excluded: Vec<String>,
}

/// The values of one row. Fields that do not apply to an operation are 0.
#[derive(Default)]
pub struct Row<'a> {
    pub task: Option<&'a TaskRow>,
    pub class: u32,
    pub tenant: u32,
    pub unit: u32,
    pub limit: u32,
    pub gang: u32,
    pub agent: u32,
    pub job: u64,
    /// The flags that do not follow from the task's row.
    pub flags: u16,
    /// The priority of a more urgent task that waits for this one.
    pub borrowed_priority: Option<i32>,
    pub run_us: u64,
    pub size_hint: u64,
    pub success: bool,
    pub quality_bp: Option<u32>,
}

impl Columns {
    /// Returns the number of operations in the batch.
    pub fn len(&self) -> usize {
        self.op.len()
    }

    /// Returns the NumPy dtype and the bytes of the named column. This is the only list of the columns' types. `_native.pyi`
    /// documents their meaning.
    pub fn column(&self, name: &str) -> Option<(&'static str, &[u8])> {
        Some(match name {
            "op" => ("<u1", &self.op),
            "task" => ("<u8", &self.task),
            "epoch" => ("<u4", &self.epoch),
            "klass" => ("<u4", &self.class),
            "agent" => ("<u4", &self.agent),
            "priority" => ("<i4", &self.priority),
            "tenant" => ("<u4", &self.tenant),
            "unit" => ("<u4", &self.unit),
            "order" => ("<u8", &self.order),
            "position" => ("<u4", &self.position),
            "deadline_us" => ("<u8", &self.deadline_us),
            "ready_us" => ("<u8", &self.ready_us),
            "run_us" => ("<u8", &self.run_us),
            "size_hint" => ("<u8", &self.size_hint),
            "expected_us" => ("<u8", &self.expected_us),
            "success" => ("<u1", &self.success),
            "limit" => ("<u4", &self.limit),
            "gang" => ("<u4", &self.gang),
            "flags" => ("<u2", &self.flags),
            "job" => ("<i8", &self.job),
            "devices" => ("<i8", &self.devices),
            "quality_bp" => ("<i2", &self.quality_bp),
            "direct_us" => ("<u8", &self.direct_us),
            "load_agent" => ("<u4", &self.load_agent),
            "load_bp" => ("<u2", &self.load_bp),
            "load_age_ms" => ("<u4", &self.load_age_ms),
            "progress_task" => ("<u8", &self.progress_task),
            "progress_bp" => ("<u2", &self.progress_bp),
            "progress_flags" => ("<u1", &self.progress_flags),
            "stepped_task" => ("<u8", &self.stepped_task),
            "stepped_flags" => ("<u2", &self.stepped_flags),
            "weights" => ("<u2", &self.weights),
            "share_tenant" => ("<u4", &self.share_tenant),
            "share_weight" => ("<u4", &self.share_weight),
            "graphs_ended" => ("<u4", &self.graphs_ended),
            _ => return None,
        })
    }

    /// Returns the named list of JSON objects. They describe the things that the columns refer to by number.
    pub fn objects(&self, name: &str) -> Option<&[String]> {
        Some(match name {
            "classes" => &self.classes,
            "agents" => &self.agents,
            "limits" => &self.limits,
            "gangs" => &self.gangs,
            "graphs" => &self.graphs,
            "excluded" => &self.excluded,
            _ => return None,
        })
    }

    /// Returns true if the policy has nothing to decide. Load and progress reports alone do not trigger a decision.
    pub fn is_empty(&self) -> bool {
        self.op.is_empty() && self.agents.is_empty() && self.limits.is_empty()
    }

    pub fn push(&mut self, op: Op, id: TaskId, row: &Row<'_>) {
        static NONE: LazyLock<TaskRow> = LazyLock::new(TaskRow::default);
        let task = row.task.unwrap_or(&NONE);
        self.op.push(op as u8);
        self.task.extend_from_slice(&id.0);
        self.epoch.extend_from_slice(&task.epoch.to_le_bytes());
        self.class.extend_from_slice(&row.class.to_le_bytes());
        self.agent.extend_from_slice(&row.agent.to_le_bytes());
        self.priority.extend_from_slice(&row.borrowed_priority.unwrap_or(task.priority).to_le_bytes());
        self.tenant.extend_from_slice(&row.tenant.to_le_bytes());
        self.unit.extend_from_slice(&row.unit.to_le_bytes());
        self.order.extend_from_slice(&task.submit_revision.to_le_bytes());
        self.position.extend_from_slice(&task.submit_position.to_le_bytes());
        self.deadline_us.extend_from_slice(&task.deadline_wall_us.to_le_bytes());
        self.ready_us.extend_from_slice(&task.ready_cluster_us.to_le_bytes());
        self.run_us.extend_from_slice(&row.run_us.to_le_bytes());
        let size_hint = if row.size_hint > 0 { row.size_hint } else { task.size_hint };
        self.size_hint.extend_from_slice(&size_hint.to_le_bytes());
        self.expected_us.extend_from_slice(&task.expected_ms.saturating_mul(1_000).to_le_bytes());
        self.success.push(row.success.into());
        self.limit.extend_from_slice(&row.limit.to_le_bytes());
        self.gang.extend_from_slice(&row.gang.to_le_bytes());
        let borrows = if row.borrowed_priority.is_some() { flags::BORROWS_PRIORITY } else { 0 };
        self.flags.extend_from_slice(&(flags::of(task) | row.flags | borrows).to_le_bytes());
        self.job.extend_from_slice(&row.job.to_le_bytes());
        self.devices.extend_from_slice(&task.devices.to_le_bytes());
        let quality_bp = row.quality_bp.map_or(-1, |bp| bp.min(10_000) as i16);
        self.quality_bp.extend_from_slice(&quality_bp.to_le_bytes());
        if op == Op::Ready && !task.excluded_agents.is_empty() {
            let hex: String = id.0.iter().map(|byte| format!("{byte:02x}")).collect();
            self.excluded.extend(json(&(hex, &task.excluded_agents)));
        }
    }

    /// Adds an attempt's progress report, and whether the attempt saved a checkpoint with it.
    pub fn push_progress(&mut self, id: TaskId, progress_bp: u16, checkpoint: bool) {
        self.progress_task.extend_from_slice(&id.0);
        self.progress_bp.extend_from_slice(&progress_bp.to_le_bytes());
        self.progress_flags.push(if checkpoint { flags::CHECKPOINTED as u8 } else { 0 });
    }

    pub fn push_stepped(&mut self, id: TaskId, task: &TaskRow) {
        self.stepped_task.extend_from_slice(&id.0);
        self.stepped_flags.extend_from_slice(&flags::of(task).to_le_bytes());
    }

    pub fn set_weights(&mut self, weights: [u16; 6]) {
        self.weights = weights.iter().flat_map(|bp| bp.to_le_bytes()).collect();
    }

    pub fn push_share(&mut self, tenant: u32, weight: u32) {
        self.share_tenant.extend_from_slice(&tenant.to_le_bytes());
        self.share_weight.extend_from_slice(&weight.to_le_bytes());
    }

    pub fn push_load(&mut self, agent: u32, load_bp: [u16; 3]) {
        self.load_agent.extend_from_slice(&agent.to_le_bytes());
        self.load_bp.extend(load_bp.iter().flat_map(|bp| bp.to_le_bytes()));
    }
}

/// Serializes a value whose JSON encoding cannot fail.
pub fn json(value: &impl Serialize) -> Option<String> {
    serde_json::to_string(value).ok()
}

/// Numbers the requirement classes. Tasks with the same type, tenant and requirements share a class number. The tenant counts
/// because an agent can be paused for one tenant.
#[derive(Default)]
pub struct Classes {
    /// Keyed by the task type and the tenant, each after its length, followed by the encoded requirements.
    numbers: HashMap<Vec<u8>, u32>,
    /// A buffer for the key, so that finding a known class allocates nothing.
    key: Vec<u8>,
    /// True if some agent is dedicated to one tenant. Each class then requires an agent that is shared or belongs to its tenant.
    pub by_tenant: bool,
    /// Estimated memory that the policy needs for all classes it has received.
    pub policy_bytes: usize,
}

/// Approximate memory that the scheduling policy uses for one task class, excluding names.
const CLASS_BYTES: usize = 2 << 10;
const AGENT_BYTES: usize = 8 << 10;
/// Approximate memory that the policy uses for each byte of JSON it decodes.
const DECODED_BYTES: usize = 8;

#[derive(Serialize)]
struct ClassJson<'a> {
    klass: u32,
    task_type: &'a str,
    capabilities: Vec<(&'a str, u32, u32)>,
    resources: Vec<(&'a str, u64)>,
    labels: Vec<(&'a str, &'a str)>,
    /// The tenant whose dedicated agents may run this class, in addition to the shared agents. Empty if all agents are shared.
    #[serde(skip_serializing_if = "str::is_empty")]
    tenant: &'a str,
    /// The tenant of the class's tasks. The scheduling policy limits how much of its tables each tenant may use.
    owner: &'a str,
}

impl Classes {
    pub fn len(&self) -> usize {
        self.numbers.len()
    }

    /// Returns the task's class number. A new class is also added to `columns`.
    pub fn of(&mut self, task: &TaskRow, columns: &mut Columns) -> u32 {
        let tenant = if self.by_tenant { &*task.tenant } else { "" };
        self.key.clear();
        for name in [&task.task_type, &task.tenant] {
            self.key.extend_from_slice(&name.len().to_le_bytes());
            self.key.extend_from_slice(name.as_bytes());
        }
        if let Some(requirements) = &task.requirements {
            requirements.encode_raw(&mut self.key);
        }
        if let Some(number) = self.numbers.get(&self.key) {
            return *number;
        }
        let number = self.numbers.len() as u32;
        self.numbers.insert(self.key.clone(), number);
        let told = class_json(number, task, tenant);
        self.policy_bytes += CLASS_BYTES + DECODED_BYTES * told.as_ref().map_or(0, String::len);
        columns.classes.extend(told);
        number
    }
}

/// Assigns consecutive numbers to tenants. The numbers stay valid until the scheduling policy is next sent the whole state.
#[derive(Default)]
pub struct Tenants {
    numbers: HashMap<String, u32>,
}

impl Tenants {
    pub fn len(&self) -> usize {
        self.numbers.len()
    }

    pub fn names(&self) -> Vec<String> {
        self.numbers.keys().cloned().collect()
    }

    /// Returns the number of the task's tenant. For a new tenant, also adds its weight to `columns`.
    pub fn of(&mut self, task: &TaskRow, live: &dyn Live, columns: &mut Columns) -> u32 {
        if let Some(number) = self.numbers.get(&task.tenant) {
            return *number;
        }
        let number = self.numbers.len() as u32;
        self.numbers.insert(task.tenant.clone(), number);
        columns.push_share(number, live.tenant_weight(&task.tenant));
        number
    }

    /// Adds the tenant's changed weight to `columns`, if the policy knows the tenant.
    pub fn describe(&self, tenant: &str, live: &dyn Live, columns: &mut Columns) {
        if let Some(number) = self.numbers.get(tenant) {
            columns.push_share(*number, live.tenant_weight(tenant));
        }
    }
}

/// Assigns consecutive numbers to task graphs, starting at 1. Tasks outside a graph get 0. A number is not reused until the
/// scheduling policy is next sent the whole state.
#[derive(Default)]
pub struct TaskGraphs {
    numbers: HashMap<TaskId, u32>,
    given: u32,
}

#[derive(Serialize)]
struct GraphJson {
    unit: u32,
    /// For each unfinished task, its position in the submitted graph and the number of its class (task type and requirements).
    tasks: Vec<(u32, u32)>,
    /// Each edge as (position of the dependency, position of the dependent task).
    edges: Vec<(u32, u32)>,
    /// The position and expected duration in µs of each task whose submitter gave an estimate.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    expected_us: Vec<(u32, u64)>,
}

impl TaskGraphs {
    /// Returns how many graph numbers have been allocated.
    pub fn given(&self) -> usize {
        self.given as usize
    }

    /// Returns the number of the task's graph. If the scheduling policy does not know the graph yet, its tasks, edges and task
    /// classes are added to `columns`.
    pub fn of(&mut self, task: &TaskRow, live: &dyn Live, classes: &mut Classes, columns: &mut Columns) -> u32 {
        let Ok(parent) = <[u8; 16]>::try_from(&*task.parent_id).map(TaskId) else { return 0 };
        if task.call.is_some() {
            return 0;
        }
        if let Some(number) = self.numbers.get(&parent) {
            return *number;
        }
        self.given += 1;
        let unit = self.given;
        self.numbers.insert(parent, unit);
        Self::describe(unit, parent, live, classes, columns);
        unit
    }

    /// Sends a known graph again, under the same number, after tasks were added to it.
    pub fn expanded(&self, parent: TaskId, live: &dyn Live, classes: &mut Classes, columns: &mut Columns) {
        if let Some(number) = self.numbers.get(&parent) {
            Self::describe(*number, parent, live, classes, columns);
        }
    }

    fn describe(unit: u32, parent: TaskId, live: &dyn Live, classes: &mut Classes, columns: &mut Columns) {
        let rows = live.graph(parent);
        let position: HashMap<&[u8], u32> = rows.iter().map(|(id, row)| (&id.0[..], row.submit_position)).collect();
        let into = |row: &TaskRow| {
            let to = row.submit_position;
            row.dependencies.iter().filter_map(|from| position.get(&**from)).map(|from| (*from, to)).collect::<Vec<_>>()
        };
        let edges = rows.iter().flat_map(|(_, row)| into(row)).collect();
        let tasks = rows.iter().map(|(_, row)| (row.submit_position, classes.of(row, columns))).collect();
        let told = rows.iter().filter(|(_, row)| row.expected_ms > 0);
        let expected_us = told.map(|(_, row)| (row.submit_position, row.expected_ms.saturating_mul(1_000))).collect();
        columns.graphs.extend(json(&GraphJson { unit, tasks, edges, expected_us }));
    }

    /// Handles a finished task. If it is the parent of a graph, notifies the policy that it can drop the graph.
    pub fn ended(&mut self, task: TaskId, columns: &mut Columns) {
        if let Some(number) = self.numbers.remove(&task) {
            columns.graphs_ended.extend_from_slice(&number.to_le_bytes());
        }
    }
}

fn class_json(klass: u32, task: &TaskRow, tenant: &str) -> Option<String> {
    let none = Requirements::default();
    let needs = task.requirements.as_ref().unwrap_or(&none);
    json(&ClassJson {
        klass,
        task_type: &task.task_type,
        capabilities: needs.capabilities.iter().map(|need| (&*need.dimension, need.min_bp, need.weight_milli)).collect(),
        resources: pairs(&needs.resources),
        labels: label_pairs(&needs.labels),
        tenant,
        owner: &task.tenant,
    })
}

fn pairs(amounts: &[Amount]) -> Vec<(&str, u64)> {
    amounts.iter().map(|amount| (&*amount.name, amount.amount)).collect()
}

fn label_pairs(labels: &[Label]) -> Vec<(&str, &str)> {
    labels.iter().map(|label| (&*label.key, &*label.value)).collect()
}

/// Assigns consecutive numbers to agents, and tracks the data that was last sent to the scheduling policy for each. The numbers
/// stay valid until the policy is next sent the whole state.
#[derive(Default)]
pub struct Agents {
    numbers: HashMap<Arc<str>, u32>,
    ids: Vec<Arc<str>>,
    /// The encoded row and drain deadline last sent for each agent, so that an unchanged agent is not sent again.
    told: Vec<Option<(Vec<u8>, Option<u64>)>>,
    /// True if an agent that was sent to the policy is dedicated to one tenant.
    pub any_of_tenant: bool,
    /// Estimated memory that the policy needs for all agents it has received.
    pub policy_bytes: usize,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde calls it with a reference")]
fn is_zero(number: &u64) -> bool {
    *number == 0
}

#[derive(Serialize)]
struct AgentJson<'a> {
    agent: u32,
    agent_id: &'a str,
    agent_epoch: u64,
    node_id: &'a str,
    status: &'a str,
    placeable: bool,
    /// Cluster time until which the agent gets no tasks, because it lost too many leases.
    #[serde(skip_serializing_if = "is_zero")]
    cordoned_until_us: u64,
    /// Cluster time by which the agent must hold no tasks because its node is draining. Null if the node is not draining.
    drain_until_us: Option<u64>,
    capabilities: Vec<(&'a str, u64)>,
    resources: Vec<(&'a str, u64)>,
    labels: Vec<(&'a str, &'a str)>,
    task_types: &'a [String],
    reset: u64,
    /// Number of tasks that the agent can prefetch.
    prefetch: u32,
}

impl Agents {
    pub fn len(&self) -> usize {
        self.ids.len()
    }

    pub fn id(&self, number: u32) -> Option<&Arc<str>> {
        self.ids.get(number as usize)
    }

    pub fn number(&mut self, agent_id: &str) -> u32 {
        if let Some(number) = self.numbers.get(agent_id) {
            return *number;
        }
        let (number, id): (u32, Arc<str>) = (self.ids.len() as u32, agent_id.into());
        self.numbers.insert(id.clone(), number);
        self.ids.push(id);
        self.told.push(None);
        self.policy_bytes += AGENT_BYTES;
        number
    }

    pub fn known(&self, agent_id: &str) -> Option<u32> {
        self.numbers.get(agent_id).copied()
    }

    /// Adds an agent to `columns`, unless the policy already has its current data.
    pub fn describe(&mut self, agent_id: &str, row: &AgentRow, drain_until_us: Option<u64>, columns: &mut Columns) {
        let number = self.number(agent_id);
        let now = Some((encode(row), drain_until_us));
        if self.told[number as usize] == now {
            return;
        }
        self.told[number as usize] = now;
        self.any_of_tenant |= row.only_tenant().is_some();
        columns.agents.extend(json(&AgentJson {
            agent: number,
            agent_id,
            agent_epoch: row.agent_epoch,
            node_id: &row.node_id,
            status: if row.isolates.is_empty() {
                crate::query::agent_status_name(row.status())
            } else {
                "reserved for a single task"
            },
            placeable: row.status() == AgentStatus::Up && drain_until_us.is_none() && row.isolates.is_empty(),
            cordoned_until_us: row.cordoned_until_cluster_us,
            drain_until_us,
            capabilities: pairs(&row.capabilities),
            resources: pairs(&row.resources),
            labels: label_pairs(&row.labels),
            task_types: &row.task_types,
            reset: row.reset_revision,
            prefetch: row.prefetch,
        }));
        self.policy_bytes += DECODED_BYTES * columns.agents.last().map_or(0, String::len);
    }
}
