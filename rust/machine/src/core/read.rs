//! Read-only accessors for the in-memory state.

use std::sync::Arc;

use codec::TaskId;
use codec::log::ConfState;
use codec::row::{BudgetQuestion, MemberRow, MetaRow, key};

use crate::Machine;
use crate::agents::agent::AgentState;
use crate::cluster::document::Documents;
use crate::core::decoded::RowRef;
use crate::core::proposer::ProposerLookup;
use crate::tasks::dag::pairs_of;
use crate::tasks::task::LiveTask;

impl Machine {
    pub fn meta(&self) -> &MetaRow {
        &self.meta
    }

    pub fn documents(&self) -> &Documents {
        &self.documents
    }

    pub fn applied_index(&self) -> u64 {
        self.meta.applied_index
    }

    pub fn applied_term(&self) -> u64 {
        self.meta.applied_term
    }

    pub fn revision(&self) -> u64 {
        self.meta.revision
    }

    pub fn cluster_us(&self) -> u64 {
        self.meta.cluster_us
    }

    pub fn wall_us(&self) -> u64 {
        self.meta.wall_us
    }

    /// Returns the row of a live task. This is very cheap for a recently changed task, whose decoded row is cached.
    pub fn row(&self, id: TaskId) -> Option<RowRef<'_>> {
        let task = self.tasks.get(&id)?;
        Some(self.decoded.get(task.cached).map_or_else(|| RowRef::Own(Box::new(task.row())), RowRef::Kept))
    }

    /// Returns whether any task is waiting for an agent. Paused tasks count, but tasks that are still waiting for a budget, quota
    /// or other shared resource do not.
    pub fn any_waits(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Returns the state hash at the applied index, as big-endian bytes.
    pub fn hash(&self) -> [u8; 16] {
        self.hash.to_bytes()
    }

    pub fn cluster_id(&self) -> u64 {
        self.meta.cluster_id
    }

    pub fn configuration(&self) -> ConfState {
        self.meta.configuration.clone().unwrap_or_default()
    }

    /// Iterates over the cluster's members in order of node id.
    pub fn members(&self) -> impl Iterator<Item = (&str, &MemberRow)> {
        self.members.iter().map(|(node_id, m)| (node_id.as_str(), &m.row))
    }

    /// Returns the open question of a budget, if it has one.
    pub fn budget_question(&self, tenant: &str, id: &str) -> Option<&BudgetQuestion> {
        self.entities.budgets.get(&key::tenant_scoped(tenant, id))?.0.question.as_ref()
    }

    /// Iterates over the budgets that have an open question, as (tenant, id, question).
    pub fn budget_questions(&self) -> impl Iterator<Item = (&str, &str, &BudgetQuestion)> {
        self.entities.budgets.iter().filter_map(|(name, (row, _))| {
            let (tenant, id) = key::scoped_name(name)?;
            Some((tenant, id, row.question.as_ref()?))
        })
    }

    pub fn proposer_outcome(&self, proposer: u64, sequence: u64) -> ProposerLookup {
        self.proposers.get(proposer).map_or(ProposerLookup::Unknown, |s| s.lookup(sequence))
    }

    pub fn task(&self, id: TaskId) -> Option<&LiveTask> {
        self.tasks.get(&id)
    }

    /// Iterates over the live tasks in id order.
    pub fn tasks(&self) -> impl Iterator<Item = (TaskId, &LiveTask)> {
        self.tasks.iter().map(|(id, task)| (*id, task))
    }

    /// Iterates over a task's live children in id order.
    pub fn children(&self, parent: TaskId) -> impl Iterator<Item = (TaskId, &LiveTask)> {
        self.children.range(pairs_of(parent)).filter_map(|(_, child)| self.tasks.get(child).map(|task| (*child, task)))
    }

    pub fn live_tasks(&self) -> usize {
        self.tasks.len()
    }

    /// Returns the estimated memory of all live tasks. It is the same on every node, but no command's result may depend on it.
    pub fn backlog_bytes(&self) -> u64 {
        self.backlog_bytes
    }

    pub fn agent(&self, id: &str) -> Option<&AgentState> {
        self.agents.get(id)
    }

    /// Iterates over the agents in id order, including those that were lost or have left until retention deletes them.
    pub fn agents(&self) -> impl Iterator<Item = (&Arc<str>, &AgentState)> {
        self.agents.iter()
    }
}
