//! Submits a single task or a graph of tasks. A submission is accepted or rejected as a whole.

use std::collections::{BTreeMap, BTreeSet};

use codec::command::{JoinPolicy, Sharing, Submit, TaskSpec};
use codec::row::{Cf, OrderedRun, Status, TaskRow, index};
use codec::{Message, Outcome, Refusal, TaskId};

use crate::admission::budget::Funding;
use crate::admission::claims;
use crate::cluster::shares::Stock;
use crate::core::apply_context::{ApplyContext, ApplyResult, refuse, refuse_for};
use crate::core::limits;
use crate::core::state_context::StateContext;
use crate::tasks::spec::row_of;
use crate::tasks::task::{label_bytes, parent_of, status_of};

/// First machine version in which a task can depend only on tasks of its own tenant, since it receives their results.
const OWN_DEPENDENCIES_VERSION: u32 = 2;

/// How the tasks in one request are related to each other.
#[derive(Clone, Copy)]
pub(crate) enum Shape {
    Single,
    /// The first task is the parent of all the others.
    Dag,
    /// The tasks are new children of a task that is already live.
    Added {
        parent: TaskId,
    },
}

impl Shape {
    fn of(command: &Submit) -> Self {
        if command.tasks.first().is_some_and(|t| t.join.is_some()) { Self::Dag } else { Self::Single }
    }

    /// Returns the JSON pointer of a task within the request body. In a graph, the `tasks` array does not include the parent.
    pub(crate) fn pointer(self, position: usize) -> String {
        match (self, position) {
            (Self::Added { .. }, _) => format!("/tasks/{position}"),
            (Self::Dag, 1..) => format!("/tasks/{}", position - 1),
            _ => String::new(),
        }
    }
}

impl ApplyContext<'_> {
    pub(crate) fn submit(&mut self, command: &Submit) -> ApplyResult<Outcome> {
        self.submit_run(command, None, 0)
    }

    /// Submits tasks. If `run` is given, they form a schedule's run for the time `due_wall_us`.
    pub(crate) fn submit_run(&mut self, command: &Submit, run: Option<&OrderedRun>, due_wall_us: u64) -> ApplyResult<Outcome> {
        if command.tenant.len() > limits::NAME_BYTES_MAX {
            return refuse(Refusal::Invalid, "/tenant", format!("at most {} bytes", limits::NAME_BYTES_MAX));
        }
        let Some(first) = command.tasks.first() else { return refuse(Refusal::Invalid, "/tasks", "no task") };
        if let Some(outcome) = self.state.replay_of_key(&command.tenant, &command.idempotency_key, &command.body_hash)? {
            return Ok(outcome);
        }
        let ids = check_shape(command, &self.state)?;
        if let Some(outcome) = self.replay_of_id(command, ids[0])? {
            return Ok(outcome);
        }
        let bytes = command.tasks.iter().map(|task| task.payload.len() as u64).sum();
        self.check_room(&command.tenant, ids.len() as u64, bytes)?;
        self.state.check_tenant_bytes(&command.tenant, bytes)?;
        for (position, id) in ids.iter().enumerate().skip(1) {
            if self.find_task(*id)?.is_some() {
                return refuse(
                    Refusal::Exists,
                    format!("{}/id", Shape::of(command).pointer(position)),
                    format!("the id {id} is taken"),
                );
            }
        }
        self.check_dependencies(Shape::of(command), &command.tasks, &ids, &command.tenant)?;
        let budget = first.sharing.as_ref().map(|sharing| sharing.budget.clone()).unwrap_or_default();
        let mut funding = Funding { budget, ..Funding::default() };
        self.state.check_budgets(Shape::of(command), &command.tasks, &command.tenant, &funding)?;
        self.state.check_quotas(Shape::of(command), &command.tasks, &command.tenant)?;
        let run = match (&command.turn, run) {
            (Some(_), Some(_)) => return refuse_for(Refusal::Invalid, "/session", "scheduled_turn", &[]),
            (Some(turn), None) => Some(self.add_turn(command, turn, ids[0])?),
            (None, _) => run.cloned(),
        };
        for (position, (spec, id)) in command.tasks.iter().zip(&ids).enumerate() {
            let mut row = row_of(spec);
            row.submit_position = u32::try_from(position).unwrap_or(u32::MAX);
            row.body_hash = if position == 0 { command.body_hash.clone() } else { Vec::new() };
            row.tenant = command.tenant.clone();
            (row.run, row.due_wall_us) = (run.clone(), due_wall_us);
            funding.pass_to(&mut row);
            self.insert(*id, row, &spec.payload)?;
            self.add_warnings(*id, &spec.warnings)?;
            if position == 0 && spec.join.is_some() {
                funding = Funding::of(self.task(*id)?);
            }
        }
        if let Some(parent) = self.tasks.get_mut(&ids[0]).filter(|_| first.join.is_some()) {
            parent.row.children = u32::try_from(ids.len() - 1).unwrap_or(u32::MAX);
        }
        self.note_dependents(&ids[1..])?;
        for id in &ids {
            self.place(*id)?;
        }
        for (position, (spec, id)) in command.tasks.iter().zip(&ids).enumerate() {
            self.check_window(*id, spec, &Shape::of(command).pointer(position))?;
        }
        if first.join.is_some() && ids.len() == 1 && status_of(self.task(ids[0])?) == Status::Waiting {
            self.decide_join(ids[0], "")?;
        }
        self.cascade()?;
        let status = self.task(ids[0])?.status;
        let outcome = Outcome {
            status,
            task_ids: command.tasks.iter().map(|t| t.id.clone()).collect(),
            names: command.tasks.iter().map(|t| t.name.clone()).collect(),
            ..Outcome::accepted(self.state.revision)
        };
        self.state.save_key(&command.tenant, &command.idempotency_key, &command.body_hash, &outcome);
        Ok(outcome)
    }

    /// Rejects dependencies that do not exist in the tenant or that form a cycle.
    pub(super) fn check_dependencies(&mut self, shape: Shape, specs: &[TaskSpec], ids: &[TaskId], tenant: &str) -> ApplyResult {
        if specs.iter().all(|spec| spec.dependencies.is_empty()) {
            return Ok(());
        }
        let parent = match shape {
            Shape::Single => None,
            Shape::Dag => ids.first().copied(),
            Shape::Added { parent } => Some(parent),
        };
        let added = matches!(shape, Shape::Added { .. });
        let any_tenant = self.machine.meta().machine_version < OWN_DEPENDENCIES_VERSION;
        let own: BTreeMap<TaskId, usize> = ids.iter().enumerate().map(|(at, id)| (*id, at)).collect();
        let mut blocks: Vec<Vec<usize>> = vec![Vec::new(); ids.len()];
        let mut open = vec![0usize; ids.len()];
        for (position, spec) in specs.iter().enumerate() {
            for (at, raw) in spec.dependencies.iter().enumerate() {
                let field = || format!("{}/dependencies/{at}", shape.pointer(position));
                let Ok(id) = TaskId::from_slice(raw) else { return refuse(Refusal::Invalid, field(), "a task id has 16 bytes") };
                if parent == Some(id) {
                    return refuse(Refusal::Cycle, field(), "a child cannot wait for its parent");
                }
                if let Some(other) = own.get(&id) {
                    blocks[*other].push(position);
                    open[position] += 1;
                    continue;
                }
                let found = self.find_task(id)?.filter(|edit| any_tenant || edit.row.tenant == tenant);
                match found {
                    None => return refuse(Refusal::UnknownDependency, field(), format!("no task {id}")),
                    // A newly added child may depend only on its siblings and on tasks that have ended. Any other task could
                    // itself be waiting for the child's parent, which would be a deadlock.
                    Some(edit) if added && !status_of(&edit.row).ended() && parent_of(&edit.row) != parent => {
                        let detail = format!("{id} has not ended and is no child of the same task: both might wait for ever");
                        return refuse(Refusal::Cycle, field(), detail);
                    }
                    Some(_) => {}
                }
            }
        }
        // Detect dependency cycles with a topological sort (Kahn's algorithm). Any task that is left over is in a cycle or
        // depends on one.
        let mut free: Vec<usize> = (0..open.len()).filter(|at| open[*at] == 0).collect();
        let mut seen = 0;
        while let Some(at) = free.pop() {
            seen += 1;
            for next in &blocks[at] {
                open[*next] -= 1;
                if open[*next] == 0 {
                    free.push(*next);
                }
            }
        }
        match open.iter().position(|count| *count > 0) {
            Some(at) if seen < open.len() => {
                refuse(Refusal::Cycle, format!("{}/dependencies", shape.pointer(at)), "the dependencies form a cycle")
            }
            _ => Ok(()),
        }
    }

    /// Adds a new task. The caller must then call [`ApplyContext::place`] to give it its initial status.
    pub(crate) fn insert(&mut self, id: TaskId, row: TaskRow, payload: &[u8]) -> ApplyResult {
        let row = self.tasks.create(id, row);
        row.has_retry &= self.state.knows_type_defaults();
        row.epoch = row.epoch.max(self.machine.documents.restore().epoch_floor);
        row.created_wall_us = self.state.wall_us;
        (row.created_cluster_us, row.ready_cluster_us) = (self.state.cluster_us, self.state.cluster_us);
        (row.revision, row.submit_revision) = (self.state.revision, self.state.revision);
        self.state.create_cost_limit(id, row)?;
        self.state.create_automatic_budget(row)?;
        if codec::blob::may_refer(payload) && self.state.knows_steps() {
            // An agent without blob support would mistake the blob reference for the task's data.
            crate::steps::rows::require_label(row, codec::row::STEPS_LABEL);
        }
        self.graph.link(id, row);
        self.state.add_payload(id, row, payload);
        self.effort.add_row(row.encoded_len());
        if row.reuse.is_some() { self.begin_reuse(id, payload) } else { Ok(()) }
    }

    /// Handles a submission whose task id already exists. Returns the original outcome if the body is the same, and rejects it
    /// otherwise.
    pub(crate) fn replay_of_id(&mut self, command: &Submit, id: TaskId) -> ApplyResult<Option<Outcome>> {
        let Some(edit) = self.find_task(id)? else { return Ok(None) };
        let row = &edit.row;
        let same = row.tenant == command.tenant && row.submit_position == 0 && row.body_hash == command.body_hash;
        if !same || row.parent_id.len() == 16 {
            return refuse(Refusal::Exists, "/id", format!("the id {id} is taken by another body"));
        }
        let (status, revision, children) = (row.status, row.submit_revision, row.children as usize);
        let mut outcome = Outcome { status, replayed: true, ..Outcome::accepted(revision) };
        outcome.task_ids.push(id.to_vec());
        outcome.names.push(row.name.clone());
        let prefix = index::by_parent_prefix(id);
        let stored = self.state.view.scan(Cf::Index, &prefix, &prefix, children.max(1))?;
        let mut found: Vec<TaskId> = stored.iter().filter_map(|(index_key, _)| index::plain_id_at_end(index_key)).collect();
        if found.is_empty() {
            // The task was submitted earlier in the same transaction, so its children are not in the index yet.
            let own = self.tasks.iter().filter(|(_, edit)| parent_of(&edit.row) == Some(id));
            let mut own: Vec<(u32, TaskId)> = own.map(|(child, edit)| (edit.row.submit_position, *child)).collect();
            own.sort_unstable();
            found = own.into_iter().map(|(_, child)| child).collect();
        }
        for child in found {
            // Children that were added later were not part of the original submission.
            if let Some(edit) = self.find_task(child)?.filter(|edit| edit.row.submit_revision == revision) {
                outcome.task_ids.push(child.to_vec());
                outcome.names.push(edit.row.name.clone());
            }
        }
        Ok(Some(outcome))
    }

    /// Rejects new tasks that would exceed the cluster's or the tenant's limits on live tasks.
    pub(crate) fn check_room(&self, tenant: &str, tasks: u64, bytes: u64) -> ApplyResult {
        // Include the tasks that this command has already submitted or reopened.
        let is_reopened = |id: &TaskId, row: &TaskRow| !row.status().ended() && !self.machine.tasks.contains_key(id);
        let own = self.tasks.iter().filter(|(id, edit)| edit.is_new() || is_reopened(id, &edit.row));
        let own: Vec<&TaskRow> = own.map(|(_, edit)| &edit.row).collect();
        let allowed = self.machine.documents.tenant(tenant);
        let mut used = self.machine.usage.get(tenant).copied().unwrap_or_default();
        own.iter().filter(|row| row.tenant == tenant).for_each(|row| used.add(row.payload_bytes));
        let added = own.len() as u64 + tasks;
        if added > 0 || !self.state.knows_shares() {
            self.state.check_share(Stock::LiveTasks, tenant, used.tasks + tasks, self.machine.tasks.len() as u64 + added)?;
        }
        if let Some(most) = allowed.max_live.filter(|most| used.tasks + tasks > *most) {
            let detail = format!("the tenant has {} live tasks and may have {most}", used.tasks);
            return refuse(Refusal::TenantLimit, "/tenant", detail);
        }
        if let Some(most) = allowed.max_bytes.filter(|most| used.bytes + bytes > *most) {
            let detail = format!("the tenant's live tasks have {} bytes of task_data and may have {most}", used.bytes);
            return refuse(Refusal::TenantLimit, "/tenant", detail);
        }
        Ok(())
    }

    /// Rejects a command if the tasks that it created or retried would take the total size of their tenant's labels over its
    /// limit.
    pub(crate) fn check_label_share(&self) -> ApplyResult {
        let added = self.tasks.iter().map(|(_, edit)| edit).filter(|edit| edit.is_new() || edit.was_ended());
        let mut labelled = added.map(|edit| &edit.row).filter(|row| !row.labels.is_empty() && !status_of(row).ended()).peekable();
        let Some(tenant) = labelled.peek().copied().map(|row| &row.tenant) else { return Ok(()) };
        let used = self.machine.usage.get(tenant).map_or(0, |used| used.label_bytes);
        let own = used + labelled.map(|row| label_bytes(&row.labels)).sum::<u64>();
        self.state.check_share(Stock::LabelBytes, tenant, own, own)
    }
}

/// Performs the checks on a submission that need no rows, and returns the task ids in order.
fn check_shape(command: &Submit, state: &StateContext<'_>) -> ApplyResult<Vec<TaskId>> {
    let invalid =
        |position, field: &str, detail: String| refuse(Refusal::Invalid, Shape::of(command).pointer(position) + field, detail);
    if command.tasks.len() > limits::SUBMIT_TASKS_MAX {
        return invalid(0, "/tasks", format!("at most {} tasks", limits::SUBMIT_TASKS_MAX));
    }
    let first = &command.tasks[0];
    if first.join.is_none() && command.tasks.len() > 1 {
        return invalid(0, "/tasks", "several tasks need a parent with a join".into());
    }
    if let Some(join) = &first.join {
        let children = command.tasks.len() - 1;
        let quorum = join.policy == JoinPolicy::Quorum as i32;
        if children == 0 && !(state.allows_empty_graphs() && join.policy == JoinPolicy::All as i32) {
            return invalid(0, "/tasks", "a DAG has at least one task".into());
        }
        if JoinPolicy::try_from(join.policy).is_err() || (quorum && !(1..=children).contains(&(join.count as usize))) {
            return invalid(0, "/join", format!("a quorum is from 1 to {children}"));
        }
        // A graph without tasks has no first tasks that could wait in its place.
        if !first.dependencies.is_empty() && !(children == 0 && state.knows_maps()) {
            return invalid(0, "/dependencies", "the parent of a DAG has no dependencies".into());
        }
    }
    let mut ids = Vec::with_capacity(command.tasks.len());
    let mut seen = BTreeSet::new();
    for (position, spec) in command.tasks.iter().enumerate() {
        let id = match check_spec(spec) {
            Ok(id) => id,
            Err((field, detail)) => return invalid(position, field, detail),
        };
        if command.tasks.len() > 1 && !seen.insert(id) {
            return invalid(position, "/id", format!("the id {id} is there twice"));
        }
        let parent_holds = if position == 0 { spec.parent_id.is_empty() } else { spec.parent_id == first.id };
        if !parent_holds || (position > 0 && spec.join.is_some()) {
            return invalid(position, "/parent_task_id", "every other task of a DAG names the first as its parent".into());
        }
        ids.push(id);
    }
    Ok(ids)
}

/// Returns whether these settings make a task hold claims, budget or quota before it is assigned to an agent.
fn takes_something(sharing: &Sharing) -> bool {
    let Sharing { reads, writes, budget, quotas, .. } = sharing;
    !(reads.is_empty() && writes.is_empty() && budget.is_empty() && quotas.is_empty())
}

/// Validates the fields of a task spec. Returns the task's id, or the invalid field and an error message.
pub(crate) fn check_spec(spec: &TaskSpec) -> Result<TaskId, (&'static str, String)> {
    let Ok(id) = TaskId::from_slice(&spec.id) else { return Err(("/id", "a task id has 16 bytes".into())) };
    if spec.task_type.is_empty() || spec.task_type.len() > limits::NAME_BYTES_MAX {
        return Err(("/task_type", format!("must have 1 to {} bytes", limits::NAME_BYTES_MAX)));
    }
    if !(-10..=10).contains(&spec.priority) {
        return Err(("/priority", "must be from -10 to 10".into()));
    }
    if spec.dependencies.len() > limits::DEPENDENCIES_MAX {
        return Err(("/dependencies", format!("at most {}", limits::DEPENDENCIES_MAX)));
    }
    if spec.retry.as_ref().is_some_and(|r| r.max_attempts == 0) {
        return Err(("/retry/max_attempts", "must be at least 1".into()));
    }
    if let Some(sharing) = &spec.sharing {
        for (field, patterns) in [("/reads", &sharing.reads), ("/writes", &sharing.writes)] {
            let fault = claims::fault(patterns);
            let of_graph = (spec.join.is_some() && !patterns.is_empty()).then(|| "belongs to the tasks of the graph".to_owned());
            if let Some(detail) = fault.or(of_graph) {
                return Err((field, detail));
            }
        }
    }
    let gang = spec.start.as_ref().is_some_and(|rules| rules.gang.is_some());
    if gang && spec.sharing.as_deref().is_some_and(takes_something) {
        return Err((
            "/gang",
            "its members would hold what the others wait for: leave out reads, writes, budget and quotas".into(),
        ));
    }
    let is_one_function = !gang && !spec.plans && spec.join.is_none();
    if spec.reuse.len() > limits::NAME_BYTES_MAX || !(spec.reuse.is_empty() || is_one_function) {
        return Err((
            "/reuse",
            format!("a planner or a gang's task cannot have it, and its limit is {} bytes", limits::NAME_BYTES_MAX),
        ));
    }
    match spec.start.as_deref().and_then(crate::admission::start_limits::fault) {
        Some(fault) => Err(fault),
        None => Ok(id),
    }
}
