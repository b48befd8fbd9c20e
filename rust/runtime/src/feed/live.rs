//! The read-only view of the state machine from which the scheduling policy's input is built. It is a trait so that tests can run
//! without a state machine.

use codec::TaskId;
use codec::row::{AgentRow, DrainState, HeldBack, Status, StoppingRow, TaskRow};
use machine::{KeyPlaces, KeyUser, Machine, RowRef};

/// The in-memory state immediately after a batch was applied.
pub trait Live {
    /// Returns the task if it is unfinished.
    fn task(&self, id: TaskId) -> Option<RowRef<'_>>;
    /// Returns the unfinished tasks of a graph.
    fn graph(&self, parent: TaskId) -> Vec<(TaskId, TaskRow)>;
    /// Visits every task that is ready or held by an agent.
    fn each_placeable(&self, visit: &mut dyn FnMut(TaskId, &TaskRow));
    /// Visits every revoked attempt that still uses its agent's resources.
    fn each_stopping(&self, visit: &mut dyn FnMut(&StoppingRow));
    fn agent(&self, agent_id: &str) -> Option<AgentRow>;
    fn each_agent(&self, visit: &mut dyn FnMut(&str, &AgentRow));
    /// Returns true as soon as `is_match` returns true for an agent.
    fn any_agent(&self, is_match: &mut dyn FnMut(&AgentRow) -> bool) -> bool;
    /// Returns the cluster time by which the agents of a draining or drained node must hold no tasks, or `None` for other nodes.
    fn drain_until(&self, node_id: &str) -> Option<u64>;
    /// Returns true if a pause or a shared resource prevents the ready task from being assigned.
    fn is_held_back(&self, task: &TaskRow) -> bool;
    /// Returns how the slots of a concurrency key are used, or `None` if none of them is kept by a suspended task.
    fn key_places(&self, key: &[u8]) -> Option<KeyPlaces>;
    /// Returns the related tasks, such as suspended ancestors, whose concurrency slot this task may reuse.
    fn key_user(&self, id: TaskId) -> KeyUser;
    /// Returns the topmost ancestor of a task, or `None` if it has no parent.
    fn root_of(&self, id: TaskId) -> Option<TaskId>;
    /// Returns the highest priority among the tasks that wait for this task's claims.
    fn priority_of_waiters(&self, tenant: &str, holder: TaskId) -> Option<i32>;
    /// Returns true if any task is waiting for an agent. In that case any change may allow a task to start.
    fn any_waits(&self) -> bool;
    /// Returns the weight of each component of an agent's score for a task, in basis points.
    fn weights(&self) -> [u16; 6];
    /// Returns the weight of a tenant's share relative to other tenants.
    fn tenant_weight(&self, tenant: &str) -> u32;
    /// Returns the cluster time and wall time of the newest applied entry, in µs.
    fn times(&self) -> (u64, u64);
}

impl Live for Machine {
    fn task(&self, id: TaskId) -> Option<RowRef<'_>> {
        self.row(id)
    }

    fn graph(&self, parent: TaskId) -> Vec<(TaskId, TaskRow)> {
        self.children(parent).map(|(id, task)| (id, task.row())).collect()
    }

    fn each_placeable(&self, visit: &mut dyn FnMut(TaskId, &TaskRow)) {
        for (id, task) in self.tasks().filter(|(_, task)| task.status() == Status::Ready || task.status().held()) {
            visit(id, &task.row());
        }
    }

    fn each_stopping(&self, visit: &mut dyn FnMut(&StoppingRow)) {
        self.stopping().for_each(|row| visit(row));
    }

    fn agent(&self, agent_id: &str) -> Option<AgentRow> {
        Machine::agent(self, agent_id).map(|agent| agent.row().clone())
    }

    fn each_agent(&self, visit: &mut dyn FnMut(&str, &AgentRow)) {
        self.agents().for_each(|(agent_id, agent)| visit(agent_id, agent.row()));
    }

    fn any_agent(&self, is_match: &mut dyn FnMut(&AgentRow) -> bool) -> bool {
        self.agents().any(|(_, agent)| is_match(agent.row()))
    }

    fn drain_until(&self, node_id: &str) -> Option<u64> {
        let (_, row) = self.members().find(|(member, row)| *member == node_id && row.drain() != DrainState::None)?;
        Some(row.drain_until_cluster_us)
    }

    fn is_held_back(&self, task: &TaskRow) -> bool {
        task.held_back != HeldBack::Not as i32 || self.documents().pause_of(task).is_some()
    }

    fn key_places(&self, key: &[u8]) -> Option<KeyPlaces> {
        Machine::key_places(self, key)
    }

    fn key_user(&self, id: TaskId) -> KeyUser {
        Machine::key_user(self, id)
    }

    fn root_of(&self, id: TaskId) -> Option<TaskId> {
        Machine::root_of(self, id)
    }

    fn priority_of_waiters(&self, tenant: &str, holder: TaskId) -> Option<i32> {
        Machine::priority_of_waiters(self, tenant, holder)
    }

    fn any_waits(&self) -> bool {
        Machine::any_waits(self)
    }

    fn weights(&self) -> [u16; 6] {
        self.documents().settings().weights.in_order()
    }

    fn tenant_weight(&self, tenant: &str) -> u32 {
        self.documents().tenant(tenant).weight
    }

    fn times(&self) -> (u64, u64) {
        (self.cluster_us(), self.wall_us())
    }
}
