//! The columns of a batch for the policy, and the dense numbers of classes and agents.

use std::collections::HashMap;
use std::sync::Arc;

use codec::command::{Amount, Label, Requirements};
use codec::row::{AgentRow, AgentStatus, TaskRow, encode};
use codec::{Message, TaskId};
use serde::Serialize;

use super::Live;

/// What happened to a task, from the policy's point of view. The numbers are those of `PolicyBatch.op`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Op {
    /// Entered the queue, or changed in it.
    Ready = 1,
    /// Left the queue without an assignment.
    Gone = 2,
    /// The agent holds it now.
    Taken = 3,
    /// The agent holds it no longer.
    Freed = 4,
}

/// The client allows that it is taken back for a more urgent task.
pub const PREEMPTIBLE: u8 = 1;
/// An attempt saved a checkpoint: the next one begins there.
pub const CHECKPOINTED: u8 = 2;
/// Two attempts at once do no harm.
pub const IDEMPOTENT: u8 = 4;
/// An agent has fetched it ahead; the column of agents names it.
pub const AHEAD: u8 = 8;
/// With [`Op::Taken`]: the log handed it over in the command that made it possible, without a decision.
pub const DIRECT: u8 = 16;

/// One little-endian buffer a column; all columns of a group have one length.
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
    /// What the submitter expects an attempt to take; 0 for unknown.
    pub expected_us: Vec<u8>,
    pub success: Vec<u8>,
    pub limit: Vec<u8>,
    pub gang: Vec<u8>,
    /// [`PREEMPTIBLE`], [`CHECKPOINTED`], [`IDEMPOTENT`], [`AHEAD`], [`DIRECT`].
    pub flags: Vec<u8>,
    pub quality_bp: Vec<u8>,
    pub load_agent: Vec<u8>,
    pub load_bp: Vec<u8>,
    /// How old each load is; written when the batch is taken.
    pub load_age_ms: Vec<u8>,
    /// What held attempts reported: task ids, basis points, and flags.
    pub progress_task: Vec<u8>,
    pub progress_bp: Vec<u8>,
    pub progress_flags: Vec<u8>,
    /// What each term of a score counts; empty when it did not change.
    pub weights: Vec<u8>,
    pub share_tenant: Vec<u8>,
    pub share_weight: Vec<u8>,
    /// JSON objects of classes that were not told before.
    pub classes: Vec<String>,
    /// JSON objects of agents that changed.
    pub agents: Vec<String>,
    /// JSON objects of limits and gangs that were not told before.
    pub limits: Vec<String>,
    pub gangs: Vec<String>,
    /// JSON objects of graphs that are new, or have grown.
    pub graphs: Vec<String>,
    /// Numbers of graphs whose parent has ended.
    pub graphs_ended: Vec<u8>,
    /// JSON items `[task id in hex, [agent_id…]]`.
    pub excluded: Vec<String>,
}

/// A row of the columns; what an operation does not have is 0.
#[derive(Default)]
pub struct Row<'a> {
    pub task: Option<&'a TaskRow>,
    pub class: u32,
    pub tenant: u32,
    pub unit: u32,
    pub limit: u32,
    pub gang: u32,
    pub agent: u32,
    pub run_us: u64,
    pub size_hint: u64,
    pub success: bool,
    pub quality_bp: Option<u32>,
}

impl Columns {
    /// Operations in it.
    pub fn len(&self) -> usize {
        self.op.len()
    }

    /// A column with NumPy's name of its type, one little-endian item a row: the only table of them. `_native.pyi` says what they
    /// mean.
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
            "flags" => ("<u1", &self.flags),
            "quality_bp" => ("<i2", &self.quality_bp),
            "load_agent" => ("<u4", &self.load_agent),
            "load_bp" => ("<u2", &self.load_bp),
            "load_age_ms" => ("<u4", &self.load_age_ms),
            "progress_task" => ("<u8", &self.progress_task),
            "progress_bp" => ("<u2", &self.progress_bp),
            "progress_flags" => ("<u1", &self.progress_flags),
            "weights" => ("<u2", &self.weights),
            "share_tenant" => ("<u4", &self.share_tenant),
            "share_weight" => ("<u4", &self.share_weight),
            "graphs_ended" => ("<u4", &self.graphs_ended),
            _ => return None,
        })
    }

    /// JSON objects about what the columns name by number.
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

    /// Nothing to decide: loads and progress alone change no decision that was not due anyway.
    pub fn is_empty(&self) -> bool {
        self.op.is_empty() && self.agents.is_empty()
    }

    pub fn push(&mut self, op: Op, id: TaskId, row: &Row<'_>) {
        let none = TaskRow::default();
        let task = row.task.unwrap_or(&none);
        self.op.push(op as u8);
        self.task.extend_from_slice(&id.0);
        self.epoch.extend_from_slice(&task.epoch.to_le_bytes());
        self.class.extend_from_slice(&row.class.to_le_bytes());
        self.agent.extend_from_slice(&row.agent.to_le_bytes());
        self.priority.extend_from_slice(&task.priority.to_le_bytes());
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
        let flag = |holds: bool, flag: u8| if holds { flag } else { 0 };
        let may_be_doubled = task.idempotent
            && !task.confirm_start
            && task.steps.is_none()
            && task.clone_id.is_empty()
            && task.reservation.is_none()
            && task.quota.is_empty();
        let kept = flag(task.has_checkpoint, CHECKPOINTED) | flag(may_be_doubled, IDEMPOTENT);
        let ahead = flag(!task.ahead_agent_id.is_empty(), AHEAD);
        // A decision has terms.
        let direct = flag(op == Op::Taken && task.score_terms.is_empty(), DIRECT);
        self.flags.push(flag(task.preemptible, PREEMPTIBLE) | kept | ahead | direct);
        let quality_bp = row.quality_bp.map_or(-1, |bp| bp.min(10_000) as i16);
        self.quality_bp.extend_from_slice(&quality_bp.to_le_bytes());
        if op == Op::Ready && !task.excluded_agents.is_empty() {
            let hex: String = id.0.iter().map(|byte| format!("{byte:02x}")).collect();
            self.excluded.extend(json(&(hex, &task.excluded_agents)));
        }
    }

    /// What an attempt has done so far, and whether it saved a checkpoint with it.
    pub fn push_progress(&mut self, id: TaskId, progress_bp: u16, checkpoint: bool) {
        self.progress_task.extend_from_slice(&id.0);
        self.progress_bp.extend_from_slice(&progress_bp.to_le_bytes());
        self.progress_flags.push(if checkpoint { CHECKPOINTED } else { 0 });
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

/// JSON of a value that always has one.
pub fn json(value: &impl Serialize) -> Option<String> {
    serde_json::to_string(value).ok()
}

/// Requirement classes: equal (task type, requirements) share a number.
#[derive(Default)]
pub struct Classes {
    numbers: HashMap<(String, Vec<u8>, String), u32>,
    /// Some agent works for one tenant alone: tasks of different tenants are of different classes. While there is none, tenants
    /// share their classes, which are fewer then.
    pub by_tenant: bool,
}

#[derive(Serialize)]
struct ClassJson<'a> {
    klass: u32,
    task_type: &'a str,
    capabilities: Vec<(&'a str, u32, u32)>,
    resources: Vec<(&'a str, u64)>,
    labels: Vec<(&'a str, &'a str)>,
    /// Whose agents may take it beside those that work for all; empty where all do.
    #[serde(skip_serializing_if = "str::is_empty")]
    tenant: &'a str,
}

impl Classes {
    pub fn len(&self) -> usize {
        self.numbers.len()
    }

    /// The task's class; one that is new is told in `columns`.
    pub fn of(&mut self, task: &TaskRow, columns: &mut Columns) -> u32 {
        let encoded = task.requirements.as_ref().map_or_else(Vec::new, Message::encode_to_vec);
        let next = self.numbers.len() as u32;
        let tenant = if self.by_tenant { &*task.tenant } else { "" };
        *self.numbers.entry((task.task_type.clone(), encoded, tenant.to_owned())).or_insert_with(|| {
            columns.classes.extend(class_json(next, task, tenant));
            next
        })
    }
}

/// Dense tenant numbers, stable until the next reset.
#[derive(Default)]
pub struct Tenants {
    numbers: HashMap<String, u32>,
}

impl Tenants {
    pub fn len(&self) -> usize {
        self.numbers.len()
    }

    /// The number of a task's tenant; the weight of one that is new is told in `columns`.
    pub fn of(&mut self, task: &TaskRow, live: &dyn Live, columns: &mut Columns) -> u32 {
        if let Some(number) = self.numbers.get(&task.tenant) {
            return *number;
        }
        let number = self.numbers.len() as u32;
        self.numbers.insert(task.tenant.clone(), number);
        columns.push_share(number, live.tenant_weight(&task.tenant));
        number
    }

    /// Tells a weight that changed, if the policy knows the tenant.
    pub fn describe(&self, tenant: &str, live: &dyn Live, columns: &mut Columns) {
        if let Some(number) = self.numbers.get(tenant) {
            columns.push_share(*number, live.tenant_weight(tenant));
        }
    }
}

/// Numbers of graphs from 1 on, never given twice until the next reset; 0 is a task without a graph.
#[derive(Default)]
pub struct TaskGraphs {
    numbers: HashMap<TaskId, u32>,
    given: u32,
}

#[derive(Serialize)]
struct GraphJson {
    unit: u32,
    /// (position, class) of what has not ended.
    tasks: Vec<(u32, u32)>,
    /// (position of the dependency, position of the dependent).
    edges: Vec<(u32, u32)>,
    /// (position, µs) of tasks whose submitter said how long they take.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    expected_us: Vec<(u32, u64)>,
}

impl TaskGraphs {
    /// Numbers given.
    pub fn given(&self) -> usize {
        self.given as usize
    }

    /// The number of a task's graph; one that is new is told whole in `columns`, with its classes.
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

    /// A graph that the policy knows has more tasks: it is told anew, under its number.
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

    /// A task ended: if it is a graph's parent, the policy may forget the graph.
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
    })
}

fn pairs(amounts: &[Amount]) -> Vec<(&str, u64)> {
    amounts.iter().map(|amount| (&*amount.name, amount.amount)).collect()
}

fn label_pairs(labels: &[Label]) -> Vec<(&str, &str)> {
    labels.iter().map(|label| (&*label.key, &*label.value)).collect()
}

/// Dense agent numbers, stable until the next reset, and what was last told of each.
#[derive(Default)]
pub struct Agents {
    numbers: HashMap<Arc<str>, u32>,
    ids: Vec<Arc<str>>,
    /// Encoded row and until when its node drains: an agent that did not change is not told again.
    told: Vec<Option<(Vec<u8>, Option<u64>)>>,
    /// One that was told works for one tenant alone.
    pub any_of_tenant: bool,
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
    /// Cluster time until which it gets no work, for it has lost too many leases.
    #[serde(skip_serializing_if = "is_zero")]
    cordoned_until_us: u64,
    /// Cluster time by which its node wants to be rid of it; null unless the node drains.
    drain_until_us: Option<u64>,
    capabilities: Vec<(&'a str, u64)>,
    resources: Vec<(&'a str, u64)>,
    labels: Vec<(&'a str, &'a str)>,
    task_types: &'a [String],
    reset: u64,
    /// Tasks that it can fetch ahead.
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
        number
    }

    pub fn known(&self, agent_id: &str) -> Option<u32> {
        self.numbers.get(agent_id).copied()
    }

    /// Tells an agent in `columns` unless the policy knows it as it is.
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
                "kept for one task alone"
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
    }
}
