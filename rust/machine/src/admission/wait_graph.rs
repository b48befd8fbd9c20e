//! The wait-for graph used to detect deadlocks. It contains only the nodes that are reachable from suspended tasks that keep a
//! lock or another resource.
//!
//! The graph is built from the rows for each search and is not stored. A task can proceed only when all of the nodes that it
//! waits for can. In contrast, a full concurrency key, quota, budget or set of agents has room again as soon as any one of its
//! users finishes.
//!
//! A suspended task counts as waiting for all of its live children, even if a timer could wake it. Those children would have run
//! in time if no task had kept its resources.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use codec::command::LockOwner;
use codec::row::{BudgetRow, HeldBack, LockRow, QuotaRow, Status, TaskRow, key};
use codec::{Message, TaskId};

use crate::admission::hold_index::{ClaimTenure, Tenures};
use crate::admission::key_places::KeyPlaces;
use crate::admission::quota::SEPARATOR;
use crate::admission::start_limits::concurrency_of;
use crate::agents::agent::{mismatch, take_capacity};
use crate::core::apply_context::{ApplyContext, ApplyResult};
use crate::core::limits::{HOLD_SEARCH_NODES_MAX, HOLD_SEARCH_QUEUE_MAX, HOLD_STARVED_US};
use crate::state::deadlock::ahead_in_queue;
use crate::state::kept_lock::{CONTENDED, blocking, task_of};
use crate::state::lock::{party, party_of_task};
use crate::tasks::task::{LiveTask, dependencies_of, needs_of, status_of};

/// A node of the wait graph: a waiter or an awaited resource. Names are prefixed with their tenant.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Node {
    Task(TaskId),
    /// A lock owner that is a named client and not a task. The first field identifies its tenant, and the second is the key by
    /// which its locks are looked up.
    Client(Vec<u8>, Vec<u8>),
    /// Waiting for this node means waiting until the given concurrency key is below its limit, counting suspended tasks too.
    KeyPlace(Vec<u8>),
    /// Waiting for this node means waiting until any running attempt with the given concurrency key ends.
    KeyAttempt(Vec<u8>),
    /// Waiting for this node means waiting until any one of the given quotas has room.
    Quotas(Vec<Vec<u8>>),
    Budget(Vec<u8>),
    /// Waiting for this node means waiting for free capacity on an agent that can run the given task. One task represents all
    /// tasks with the same requirements. The flag is true if the task has waited longer than `HOLD_STARVED_US`.
    Agent(TaskId, bool),
}

/// The reason that one node of the wait graph waits for another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    /// An ordinary wait, which the deadlock search cannot end by taking a resource away from a task.
    Plain,
    /// The other task is running or queued, and is using the resource that the waiter needs.
    InUse,
    /// The waiter would take the result of the other task, and can run instead.
    Equal,
    KeptClaims,
    KeptKey,
    KeptLock(Vec<u8>),
}

type Waits = Vec<(Node, Cause)>;

#[derive(Default)]
pub(super) struct WaitGraph {
    pub(super) nodes: Vec<Node>,
    /// For each node, the nodes that it waits for. [`WaitGraph::of`] keeps only the edges between deadlocked nodes.
    pub(super) edges: Vec<Vec<(usize, Cause)>>,
    numbers: BTreeMap<Node, usize>,
}

impl WaitGraph {
    pub(super) fn of(context: &ApplyContext<'_>) -> ApplyResult<Self> {
        let mut reader = Reader::new(context);
        let mut graph = Self::default();
        let mut starts = reader.lock_keepers.clone().into_iter().chain(context.machine.holds.keepers.iter().copied());
        while graph.edges.len() < HOLD_SEARCH_NODES_MAX {
            let Some(node) = graph.nodes.get(graph.edges.len()).cloned() else {
                let Some(start) = starts.find(|id| reader.may_wait(*id)) else { break };
                graph.number(Node::Task(start));
                continue;
            };
            let edges = reader.waits_of(&node)?.into_iter().map(|(other, cause)| (graph.number(other), cause)).collect();
            graph.edges.push(edges);
        }
        graph.edges.resize(graph.nodes.len(), Vec::new());
        graph.drop_waits_that_end();
        Ok(graph)
    }

    fn number(&mut self, node: Node) -> usize {
        *self.numbers.entry(node).or_insert_with_key(|node| {
            self.nodes.push(node.clone());
            self.nodes.len() - 1
        })
    }

    /// Removes the edges of all nodes that can eventually proceed, working backwards from the nodes that wait for nothing.
    fn drop_waits_that_end(&mut self) {
        let mut waiters = vec![Vec::new(); self.nodes.len()];
        let mut missing = Vec::with_capacity(self.nodes.len());
        for (at, edges) in self.edges.iter().enumerate() {
            edges.iter().for_each(|(other, _)| waiters[*other].push(at));
            let needs_all = matches!(self.nodes[at], Node::Task(_) | Node::Client(..));
            missing.push(if needs_all { edges.len() } else { edges.len().min(1) });
        }
        let mut free: Vec<usize> = (0..missing.len()).filter(|at| missing[*at] == 0).collect();
        while let Some(at) = free.pop() {
            for waiter in &waiters[at] {
                if missing[*waiter] == 1 {
                    free.push(*waiter);
                }
                missing[*waiter] = missing[*waiter].saturating_sub(1);
            }
        }
        for (at, edges) in self.edges.iter_mut().enumerate() {
            edges.retain(|(other, _)| missing[at] > 0 && missing[*other] > 0);
        }
    }

    /// Returns every node that `start` waits for, directly or indirectly, mapped to its predecessor on a shortest path.
    pub(super) fn reached_from(&self, start: usize) -> BTreeMap<usize, usize> {
        let mut reached = BTreeMap::new();
        let mut next = VecDeque::from([start]);
        while let Some(at) = next.pop_front() {
            for (other, _) in &self.edges[at] {
                reached.entry(*other).or_insert_with(|| {
                    next.push_back(*other);
                    at
                });
            }
        }
        reached
    }

    pub(super) fn task(&self, at: usize) -> Option<TaskId> {
        match self.nodes[at] {
            Node::Task(id) => Some(id),
            _ => None,
        }
    }
}

/// Returns the attempts that wait for a kept lock on agents that a ready task needs, because no other agent has room for it.
pub(super) fn lock_waiters_in_the_way(context: &ApplyContext<'_>) -> BTreeSet<TaskId> {
    let mut reader = Reader::new(context);
    if context.machine.queue.len() > HOLD_SEARCH_QUEUE_MAX {
        return reader.lock_waiters;
    }
    let mut kinds = BTreeSet::new();
    for (_, id) in &context.machine.queue {
        let Some(row) = reader.row(*id).filter(|row| context.machine.documents.pause_of(row).is_none()) else { continue };
        if let [Node::Agent(kind, _)] = reader.start_waits(*id, &row)[..] {
            kinds.insert(kind);
        }
    }
    kinds.into_iter().filter_map(|kind| reader.users_of_agents(kind, true)).flatten().collect()
}

/// Computes the edges of the wait graph from the state as the current command sees it.
struct Reader<'c, 'a> {
    context: &'c ApplyContext<'a>,
    /// The suspended tasks that keep a lock which others are waiting for. `lock_waiters` holds the tasks that are waiting for
    /// those locks.
    lock_keepers: BTreeSet<TaskId>,
    lock_waiters: BTreeSet<TaskId>,
    places: BTreeMap<Vec<u8>, KeyPlaces>,
    /// One representative task for each combination of tenant, task type and requirements.
    alike: BTreeMap<(String, String, Vec<u8>, Vec<String>), TaskId>,
}

impl<'c, 'a> Reader<'c, 'a> {
    fn new(context: &'c ApplyContext<'a>) -> Self {
        let (mut lock_keepers, mut lock_waiters) = (BTreeSet::new(), BTreeSet::new());
        for name in context.state.entities_of_party::<LockRow>(CONTENDED, &[]) {
            let row = context.state.entity::<LockRow>(&name).unwrap_or_default();
            lock_keepers.extend(row.holders.iter().filter(|hold| hold.kept).filter_map(|hold| task_of(&hold.owner)));
            lock_waiters.extend(row.waiting.iter().filter_map(|wait| task_of(&wait.owner)));
        }
        Self { context, lock_keepers, lock_waiters, places: BTreeMap::new(), alike: BTreeMap::new() }
    }

    fn row(&self, id: TaskId) -> Option<TaskRow> {
        let edited = self.context.tasks.get(&id).map(|edit| edit.row.clone());
        edited.or_else(|| self.context.machine.task(id).map(LiveTask::row)).filter(|row| !status_of(row).ended())
    }

    /// Returns false if the task is certainly not waiting for anything. This quick check lets the deadlock search skip most tasks
    /// without decoding their rows.
    fn may_wait(&self, id: TaskId) -> bool {
        let machine = self.context.machine;
        let Some(task) = machine.task(id).filter(|_| self.context.tasks.get(&id).is_none()) else { return true };
        let has_key = || task.tenure().is_some_and(|tenure| tenure.key.is_some());
        match task.status() {
            Status::Blocked => true,
            Status::Ready if task.is_held_back() || has_key() || !self.lock_waiters.is_empty() => true,
            status => status.held() || machine.children(id).next().is_some(),
        }
    }

    fn waits_of(&mut self, node: &Node) -> ApplyResult<Waits> {
        let in_use = |id| (Node::Task(id), Cause::InUse);
        Ok(match node {
            Node::Task(id) => match self.row(*id) {
                Some(row) if row.held_back() == HeldBack::Reuse => self
                    .context
                    .state
                    .reuse_entry(&row)?
                    .into_iter()
                    .map(|(leader, _)| (Node::Task(leader), Cause::Equal))
                    .collect(),
                row => row.map(|row| self.waits_of_task(*id, &row)).unwrap_or_default(),
            },
            Node::Client(tenant, party) => self.lock_waits(tenant, party),
            Node::KeyPlace(key) => {
                let cause = |id| if self.is_running(id) { Cause::Plain } else { Cause::KeptKey };
                self.places[key].in_use().map(|id| (Node::Task(id), cause(id))).collect()
            }
            Node::KeyAttempt(key) => self.places[key].occupants().filter(|id| self.is_running(*id)).map(in_use).collect(),
            Node::Quotas(names) => {
                let users: Option<Vec<_>> = names.iter().map(|name| self.users_of_full_quota(name)).collect();
                users.into_iter().flatten().flatten().map(in_use).collect()
            }
            Node::Budget(name) => {
                let (tenant, id) = key::scoped_name(name).unwrap_or_default();
                let budget = self.context.state.budget(tenant, id)?.filter(|row| row.question.is_none());
                budget.and_then(|budget| self.users_of_budget(tenant, id, &budget)).into_iter().flatten().map(in_use).collect()
            }
            Node::Agent(id, has_starved) => self.users_of_agents(*id, *has_starved).into_iter().flatten().map(in_use).collect(),
        })
    }

    fn is_running(&self, id: TaskId) -> bool {
        let edited = self.context.tasks.get(&id).map(|edit| status_of(&edit.row));
        edited.or_else(|| self.context.machine.task(id).map(LiveTask::status)).is_some_and(Status::held)
    }

    fn waits_of_task(&mut self, id: TaskId, row: &TaskRow) -> Waits {
        let scoped = |name: &str| key::tenant_scoped(&row.tenant, name);
        let status = status_of(row);
        if status.held() {
            let open = row.steps.iter().flat_map(|steps| &steps.open).filter(|step| !step.is_running && !step.quota.is_empty());
            let quotas = open.map(|step| (Node::Quotas(vec![scoped(&step.quota)]), Cause::Plain));
            return self.lock_waits(&scoped(""), &party_of_task(&id.0)).into_iter().chain(quotas).collect();
        }
        let children = self.context.machine.children(id).map(|(child, _)| child);
        let dependencies = dependencies_of(row).filter(|_| status == Status::Blocked);
        let others = children.chain(dependencies).filter(|other| self.may_wait(*other));
        let mut waits: Waits = others.map(|other| (Node::Task(other), Cause::Plain)).collect();
        let name = &row.held_back_by;
        match row.held_back() {
            _ if status != Status::Ready => {}
            HeldBack::Not => waits.extend(self.start_waits(id, row).into_iter().map(|node| (node, Cause::Plain))),
            HeldBack::Claim => waits.extend(TaskId::parse(name).and_then(|other| self.claim_wait(id, other))),
            HeldBack::Quota => waits.push((Node::Quotas(name.split(SEPARATOR).map(scoped).collect()), Cause::Plain)),
            HeldBack::Budget => waits.push((Node::Budget(scoped(name)), Cause::Plain)),
            HeldBack::Lock => {
                let lock = self.context.state.entity::<LockRow>(&scoped(name)).unwrap_or_default();
                waits.extend(lock.holders.iter().map(|hold| lock_wait(&scoped(""), &scoped(name), &hold.owner, hold.kept)));
            }
            HeldBack::Negotiation | HeldBack::Isolation | HeldBack::Stopping | HeldBack::TenantBytes | HeldBack::Reuse => {}
        }
        waits
    }

    fn claim_wait(&self, id: TaskId, other: TaskId) -> Option<(Node, Cause)> {
        let cause = match self.context.claim_tenure(other) {
            // The other task is a suspended ancestor or descendant of this task, and the resources that it keeps do not block its
            // relatives. This task is therefore not really waiting for it.
            ClaimTenure::Kept if self.context.are_in_line(id, other) => return None,
            ClaimTenure::Kept => Cause::KeptClaims,
            ClaimTenure::Admitted if !self.is_running(other) => Cause::InUse,
            ClaimTenure::Admitted | ClaimTenure::None => Cause::Plain,
        };
        Some((Node::Task(other), cause))
    }

    /// Returns the nodes that prevent a queued task from starting.
    fn start_waits(&mut self, id: TaskId, row: &TaskRow) -> Vec<Node> {
        let context = self.context;
        let mut waits = Vec::new();
        if let Some((key, max)) = concurrency_of(row) {
            let gang = row.start.as_ref().and_then(|rules| rules.gang.as_ref()).filter(|_| row.attempts == 0);
            let needed = gang.map_or(1, |gang| gang.size);
            let places = self.places.entry(key.clone()).or_insert_with(|| context.key_places(&key));
            if places.running.saturating_add(needed) > max {
                waits.push(Node::KeyAttempt(key));
            } else if places.room_for(&context.key_user(id, &key), max) < needed {
                waits.push(Node::KeyPlace(key));
            }
        }
        if !self.lock_waiters.is_empty() {
            let requirements = row.requirements.as_ref().map(Message::encode_to_vec).unwrap_or_default();
            let kind = (row.tenant.clone(), row.task_type.clone(), requirements, row.excluded_agents.clone());
            let has_starved = row.ready_cluster_us.max(row.admitted_cluster_us) + HOLD_STARVED_US <= context.state.cluster_us;
            waits.push(Node::Agent(*self.alike.entry(kind).or_insert(id), has_starved));
        }
        waits
    }

    fn lock_waits(&self, tenant: &[u8], waiter: &[u8]) -> Waits {
        let state = &self.context.state;
        let mut waits = Vec::new();
        for name in state.entities_of_party::<LockRow>(waiter, tenant) {
            let row = state.entity::<LockRow>(&name).unwrap_or_default();
            let is_own = |owner: &Option<LockOwner>| owner.as_ref().is_some_and(|owner| party(owner) == waiter);
            let Some(at) = row.waiting.iter().position(|wait| is_own(&wait.owner)) else { continue };
            waits.extend(blocking(&row, &row.waiting[at]).map(|hold| lock_wait(tenant, &name, &hold.owner, hold.kept)));
            // An edge to the nearest earlier waiter is enough, because that waiter in turn waits for those ahead of it.
            waits.extend(ahead_in_queue(&row, at).last().map(|wait| lock_wait(tenant, &name, &wait.owner, false)));
        }
        waits
    }

    /// Returns the tasks that use up a quota's concurrency limit. Returns `None` if the quota cannot be part of a deadlock,
    /// because it has room or one of its users is sure to finish.
    fn users_of_full_quota(&self, name: &[u8]) -> Option<Vec<TaskId>> {
        let quota = self.context.state.entity::<QuotaRow>(name).filter(|row| row.concurrency > 0)?;
        let queued = self.context.machine.holds.queued_on_quota.get(name).into_iter().flatten();
        let (mut users, mut places) = (Vec::new(), 0);
        for id in queued.chain(&self.lock_waiters) {
            let Some(row) = self.row(*id) else { continue };
            let open = row.steps.iter().flat_map(|steps| &steps.open).filter(|step| step.is_running && !step.borrows);
            let quotas = open.map(|step| &step.quota).chain([&row.quota]);
            let own = quotas.filter(|quota| key::tenant_scoped(&row.tenant, quota) == name).count() as u64;
            users.extend((own > 0).then_some(*id));
            places += own;
        }
        (places >= quota.concurrency).then_some(users)
    }

    /// Returns the queued tasks and lock waiters that have reserved part of a budget. Returns `None` if some other task has a
    /// reservation too. That task will finish and release it, so the budget is not part of a deadlock.
    fn users_of_budget(&self, tenant: &str, budget_id: &str, budget: &BudgetRow) -> Option<Vec<TaskId>> {
        let queue = &self.context.machine.queue;
        let queued = queue.iter().take(HOLD_SEARCH_QUEUE_MAX).map(|(_, id)| id);
        let (mut users, mut reserved) = (Vec::new(), BTreeMap::<String, u64>::new());
        for id in queued.chain(&self.lock_waiters) {
            let Some(row) = self.row(*id).filter(|row| row.tenant == tenant) else { continue };
            let Some(own) = row.reservation.as_deref().filter(|own| own.budgets.iter().any(|id| id == budget_id)) else {
                continue;
            };
            let of_steps = row.steps.iter().flat_map(|steps| &steps.open).flat_map(|step| &step.reservation);
            for amount in of_steps.chain([own]).flat_map(|reservation| &reservation.amounts) {
                let sum = reserved.entry(amount.name.clone()).or_default();
                *sum = sum.saturating_add(amount.amount);
            }
            users.push(*id);
        }
        let is_all = budget.units.iter().all(|unit| reserved.get(&unit.name).copied().unwrap_or(0) >= unit.reserved);
        (is_all || queue.len() > HOLD_SEARCH_QUEUE_MAX).then_some(users)
    }

    /// Returns the tasks that occupy the agents that could run this task, or `None` if one of those agents has room.
    ///
    /// `has_starved` means that this task has already waited a long time for an agent. Ordinary running tasks are then no longer
    /// expected to finish and make room, so only the tasks that are waiting for a lock are returned.
    fn users_of_agents(&self, id: TaskId, has_starved: bool) -> Option<Vec<TaskId>> {
        let (context, row) = (self.context, self.row(id)?);
        let mut users = Vec::new();
        for (agent_id, agent) in context.machine.agents() {
            let resources = &agent.row().resources;
            let is_able = context.is_schedulable(agent.row())
                && agent.row().only_tenant().is_none_or(|tenant| tenant == row.tenant)
                && mismatch(agent_id, agent.row(), &row).is_none()
                && take_capacity(resources, &mut vec![0; resources.len()], needs_of(&row));
            if !is_able {
                continue;
            }
            if take_capacity(resources, &mut agent.used().to_vec(), needs_of(&row)) {
                return None;
            }
            users.extend(agent.held().filter(|task| !has_starved || self.lock_waiters.contains(task)));
        }
        Some(users)
    }
}

fn lock_wait(tenant: &[u8], lock: &[u8], owner: &Option<LockOwner>, is_kept: bool) -> (Node, Cause) {
    let client = || Node::Client(tenant.to_vec(), owner.as_ref().map(party).unwrap_or_default());
    (task_of(owner).map_or_else(client, Node::Task), if is_kept { Cause::KeptLock(lock.to_vec()) } else { Cause::Plain })
}
