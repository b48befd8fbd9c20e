//! Cost limits, which enforce a task's `max_cost` on the task and all its descendants.
//!
//! A cost limit is an internal budget that is stored together with its task's payload and result. It is created and deleted with
//! the task, is not kept in memory, and does not count toward the number of budgets that a tenant may have. A task's spending
//! counts toward all of its cost limits as well as its named budget, so a child cannot escape a limit by naming another budget.

use std::sync::Arc;

use codec::command::{Amount, TaskSpec};
use codec::row::{self, BudgetId, BudgetRow, TaskRow};
use codec::{Refusal, TaskId};

use crate::admission::budget::{amount_of, budget_of, check_limits};
use crate::core::apply_context::{ApplyResult, refuse};
use crate::core::limits::COST_LIMITS_MAX;
use crate::core::state_context::StateContext;

fn max_cost_of(spec: &TaskSpec) -> &[Amount] {
    spec.sharing.as_ref().map_or(&[], |sharing| &sharing.max_cost)
}

/// Makes a new task subject to the `max_cost` limits of its ancestors.
pub(crate) fn inherit_cost_limits(row: &mut TaskRow, cost_limits: &[String]) {
    if !cost_limits.is_empty() {
        // Budgets are checked only for tasks that have a `sharing` field, so make sure that this task has one.
        row.sharing.get_or_insert_default();
        row.spending.get_or_insert_default().cost_limits = cost_limits.to_vec();
    }
}

/// Validates a task's `max_cost`, and returns the number of cost limits that will apply to the task. `at` is its JSON pointer.
pub(super) fn check_max_cost(spec: &TaskSpec, at: &str, inherited: usize) -> ApplyResult<usize> {
    let max_cost = max_cost_of(spec);
    if max_cost.is_empty() {
        return Ok(inherited);
    }
    let field = format!("{at}/max_cost");
    check_limits(max_cost, &field)?;
    if inherited >= COST_LIMITS_MAX {
        let detail = format!("at most {COST_LIMITS_MAX} nested tasks can have a max_cost: leave it out for this child");
        return refuse(Refusal::Invalid, field, detail);
    }
    Ok(inherited + 1)
}

impl StateContext<'_> {
    /// Returns a budget by id, or `None` if it has been deleted. The id can name a user's budget or the internal budget that
    /// enforces a task's `max_cost`.
    pub(crate) fn budget(&self, tenant: &str, id: &str) -> ApplyResult<Option<Arc<BudgetRow>>> {
        let Some(task) = BudgetId(id).task() else { return Ok(self.named_budget(tenant, id)) };
        let found = match self.cost_limits.get(&task) {
            Some(written) => Some(Arc::clone(written)),
            None => {
                let (cf, row_key) = BudgetId(id).place(tenant);
                self.view.decode::<BudgetRow>(cf, &row_key)?.map(Arc::new)
            }
        };
        Ok(found.filter(|row| row.applies_to(tenant)))
    }

    /// Stores a budget, which is either a user's budget or the internal budget that enforces a task's `max_cost`.
    pub(super) fn write_budget(&mut self, tenant: &str, id: &str, row: BudgetRow) -> ApplyResult {
        let Some(task) = BudgetId(id).task() else {
            self.write_named_budget(tenant, id, row);
            return Ok(());
        };
        let (cf, row_key) = BudgetId(id).place(tenant);
        self.replace(cf, row_key, Some(row::encode(&row)))?;
        self.cost_limits.insert(task, Arc::new(row));
        Ok(())
    }

    /// Creates the internal budget that enforces a new task's `max_cost`, if the task has one.
    pub(crate) fn create_cost_limit(&mut self, task: TaskId, row: &mut TaskRow) -> ApplyResult {
        let Some(sharing) = row.sharing.as_ref().filter(|_| row.has_max_cost()) else { return Ok(()) };
        let revision = self.revision;
        let (id, tenant) = (BudgetId::of_task(task), row.tenant.clone());
        let mut limit = BudgetRow { revision, create_revision: revision, version: 1, tenant, ..BudgetRow::default() };
        limit.set_limits(&sharing.max_cost, revision);
        self.write_budget(&row.tenant, &id, limit)?;
        let cost_limits = &mut row.spending.get_or_insert_default().cost_limits;
        // The list may already contain this id. A forked task inherits the limits of the original's ancestors, and it can be
        // given the id of one that has since been deleted. Remove that entry so that the limit is not listed twice.
        cost_limits.retain(|inherited| *inherited != id);
        cost_limits.insert(0, id);
        Ok(())
    }

    /// Returns, for each unit, the smallest `max_cost` that applies to the task.
    pub(crate) fn tightest_limits(&self, row: &TaskRow) -> ApplyResult<Vec<Amount>> {
        let mut limits = Vec::new();
        for id in row.cost_limits() {
            limits.extend(self.budget(&row.tenant, id)?.unwrap_or_default().limits());
        }
        limits.sort_by(|a, b| (&a.name, a.amount).cmp(&(&b.name, b.amount)));
        limits.dedup_by(|later, first| later.name == first.name);
        Ok(limits)
    }

    /// Returns the id of the budget that the new `limits` in a retry request apply to. This is the nearest `max_cost`, of the
    /// task or an ancestor, that covers all units in `limits`. Failing that, it is the task's named budget, or else the nearest
    /// `max_cost`.
    pub(crate) fn budget_to_change(&self, row: &TaskRow, limits: &[Amount]) -> ApplyResult<Option<String>> {
        for id in row.cost_limits() {
            let current = self.budget(&row.tenant, id)?.unwrap_or_default().limits();
            if limits.iter().all(|limit| amount_of(&current, &limit.name).is_some()) {
                return Ok(Some(id.clone()));
            }
        }
        let named = Some(budget_of(row).to_owned()).filter(|named| !named.is_empty());
        Ok(named.or_else(|| row.cost_limits().first().cloned()))
    }
}
