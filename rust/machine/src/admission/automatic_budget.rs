//! Automatic budgets, which are created on first use. If the budget `support` has limits in its `each` field, then a budget such
//! as `support/42` is created with those limits.
//!
//! An automatic budget that has no row behaves like an unused one. When a new period begins, the budget can therefore be reset by
//! deleting its row, even while tasks that use it are running.

use std::sync::Arc;

use codec::command::Amount;
use codec::row::{BudgetId, BudgetRow, EventKind, HeldBack, TaskRow, key};

use crate::admission::budget::{amount_of, budget_of, with_period_of};
use crate::cluster::shares::Stock;
use crate::core::apply_context::ApplyResult;
use crate::core::limits::AMOUNT_MAX;
use crate::core::state_context::StateContext;
use crate::state::entities::entity_name;

impl StateContext<'_> {
    /// Returns a budget by its name. For an automatic budget that has not been used yet, returns a default row with version 0.
    pub(crate) fn named_budget(&self, tenant: &str, id: &str) -> Option<Arc<BudgetRow>> {
        self.entity(&key::tenant_scoped(tenant, id)).or_else(|| {
            let (parent, template) = self.template_of(tenant, id)?;
            Some(Arc::new(template.automatic_child(parent, self.revision)))
        })
    }

    pub(super) fn write_named_budget(&mut self, tenant: &str, id: &str, mut row: BudgetRow) {
        if row.is_automatic && row.create_revision == 0 {
            (row.revision, row.create_revision, row.version) = (self.revision, self.revision, 1);
        }
        self.upsert(key::tenant_scoped(tenant, id), row);
    }

    /// Returns the name and row of the budget that defines the automatic budget `id`. For `support/42`, that is `support`,
    /// provided that it has limits in `each`.
    pub(super) fn template_of<'a>(&self, tenant: &str, id: &'a str) -> Option<(&'a str, Arc<BudgetRow>)> {
        BudgetId(id).templates().find_map(|parent| {
            self.entity::<BudgetRow>(&key::tenant_scoped(tenant, parent))
                .filter(|row| !row.each.is_empty())
                .map(|row| (parent, row))
        })
    }

    /// Creates the automatic budget that a new task names, if it does not exist yet. Rejects the command if the tenant has
    /// reached its limit on budgets.
    pub(crate) fn create_automatic_budget(&mut self, task: &TaskRow) -> ApplyResult {
        let id = budget_of(task);
        if id.contains('/')
            && let Some(row) = self.named_budget(&task.tenant, id).filter(|row| row.version == 0)
        {
            entity_name(&task.tenant, "/budget", id)?;
            self.check_one_more(Stock::Budgets, &task.tenant)?;
            self.write_budget(&task.tenant, id, Arc::unwrap_or_clone(row))?;
        }
        Ok(())
    }

    /// Copies the limits in `each`, the period and the behaviour when exhausted from the budget `template` to the children that
    /// were created from it on first use. `before` is the previous `each`. A child keeps any extra allowance: if `each` goes from
    /// 10 to 20, a child's limit of 15 becomes 25.
    pub(super) fn update_automatic_budgets(
        &mut self,
        tenant: &str,
        id: &str,
        before: &[Amount],
        template: &BudgetRow,
    ) -> ApplyResult {
        for (child, row) in self.automatic_budgets(tenant, id) {
            let renewal = with_period_of(row.renewal.as_ref(), template.renewal.as_ref());
            let mut row = BudgetRow { asks: template.asks, renewal, ..BudgetRow::clone(&row) };
            let with_raise = |new: &Amount| {
                let limits = amount_of(&row.limits(), &new.name).zip(amount_of(before, &new.name));
                let raise = limits.map_or(0, |(own, usual)| own.saturating_sub(usual));
                Amount { name: new.name.clone(), amount: new.amount.saturating_add(raise).min(AMOUNT_MAX) }
            };
            row.set_limits(&template.each.iter().map(with_raise).collect::<Vec<_>>(), self.revision);
            if row.question.take().is_some() {
                self.budget_event(EventKind::BudgetPut, tenant, child.clone());
            }
            self.write_budget(
                tenant,
                &child,
                BudgetRow { revision: self.revision, version: row.version + 1, declined: false, ..row },
            )?;
        }
        self.free_budgets_below(tenant, id);
        Ok(())
    }

    pub(super) fn delete_automatic_budgets(&mut self, tenant: &str, id: &str) {
        for (child, row) in self.automatic_budgets(tenant, id) {
            if row.question.is_some() {
                self.budget_event(EventKind::BudgetDeleted, tenant, child.clone());
            }
            self.delete::<BudgetRow>(key::tenant_scoped(tenant, &child));
            self.free(tenant, HeldBack::Budget, &child);
        }
    }

    fn automatic_budgets(&self, tenant: &str, id: &str) -> Vec<(String, Arc<BudgetRow>)> {
        let child = |name: Vec<u8>| {
            let row = self.entity::<BudgetRow>(&name).filter(|row| row.is_automatic && row.parent == id)?;
            Some((key::tenant_and_name(&name)?.1.to_owned(), row))
        };
        self.entity_names::<BudgetRow>(&key::tenant_scoped(tenant, &format!("{id}/"))).into_iter().filter_map(child).collect()
    }
}
