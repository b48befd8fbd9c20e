//! Automatic budgets, which are created on first use. If the budget `support` has limits in its `each` field, then a budget such
//! as `support/42` is created with those limits.
//!
//! An automatic budget that has no row behaves like an unused one. When a new period begins, the budget can therefore be reset by
//! deleting its row, even while tasks that use it are running.
//!
//! After a parent has been changed or deleted, a timer updates the rows of its automatic budgets in portions. The change applies at
//! once nevertheless, because every read goes through [`BudgetRow::under`].

use std::borrow::Cow;
use std::sync::Arc;

use codec::row::{
    AdmissionBacklogRow, BudgetId, BudgetRow, BudgetUnit, ChildTerms, EventKind, HeldBack, TaskRow, key, with_period_of,
};

use crate::admission::budget::budget_of;
use crate::cluster::shares::Stock;
use crate::core::apply_context::ApplyResult;
use crate::core::limits::BUDGETS_PORTION;
use crate::core::state_context::StateContext;
use crate::state::entities::{TableEntity, entity_name};

/// Prefix of the names of the timers, which are stored as an `AdmissionBacklogRow`. It is followed by the tenant, the parent's id, a
/// zero byte, and the id of the next budget to update.
const TIMER: &[u8] = &[0, 0xfb];

/// Returns the tenant, the parent's id and the next budget's id if `name` is that of such a timer.
pub(super) fn budgets_of_timer(name: &[u8]) -> Option<(&str, &str, &str)> {
    let (tenant, ids) = key::tenant_and_name(name.strip_prefix(TIMER)?)?;
    let (parent, from) = ids.split_once('\0')?;
    Some((tenant, parent, from))
}

impl StateContext<'_> {
    /// Returns a budget by its name. For an automatic budget that has not been used yet, returns a default row with version 0.
    pub(crate) fn named_budget(&self, tenant: &str, id: &str) -> Option<Arc<BudgetRow>> {
        self.existing_budget(tenant, id).or_else(|| {
            let (parent, template) = self.template_of(tenant, id)?;
            Some(Arc::new(template.automatic_child(parent, self.revision)))
        })
    }

    /// Returns a budget that has a row, as it applies now.
    pub(super) fn existing_budget(&self, tenant: &str, id: &str) -> Option<Arc<BudgetRow>> {
        let row = self.entity::<BudgetRow>(&key::tenant_scoped(tenant, id))?;
        if !row.is_automatic {
            return Some(row);
        }
        let parent = self.entity::<BudgetRow>(&key::tenant_scoped(tenant, &row.parent));
        match row.under(parent.as_deref())? {
            Cow::Owned(updated) => Some(Arc::new(updated)),
            Cow::Borrowed(_) => Some(row),
        }
    }

    pub(super) fn write_named_budget(&mut self, tenant: &str, id: &str, mut row: BudgetRow) {
        if row.is_automatic && row.create_revision == 0 {
            (row.revision, row.create_revision, row.version) = (self.revision, self.revision, 1);
        }
        self.set_named_budget(tenant, id, Some(row));
    }

    /// Writes a budget's row, or deletes it if `row` is `None`.
    pub(super) fn set_named_budget(&mut self, tenant: &str, id: &str, row: Option<BudgetRow>) {
        let name = key::tenant_scoped(tenant, id);
        let stored = self.entity::<BudgetRow>(&name);
        let had_question = stored.as_ref().is_some_and(|stored| stored.question.is_some());
        if had_question && self.existing_budget(tenant, id).is_none_or(|current| current.question.is_none()) {
            // The parent's change has closed the question.
            let kind = if row.is_some() { EventKind::BudgetPut } else { EventKind::BudgetDeleted };
            self.budget_event(kind, tenant, id.to_owned());
        }
        let had_split_row = stored.as_ref().is_some_and(|stored| stored.has_split_row);
        if had_split_row && !row.as_ref().is_some_and(|row| row.has_split_row) {
            self.delete_split(tenant, id);
        }
        let was_automatic = stored.is_some_and(|stored| stored.is_automatic);
        let is_automatic = row.as_ref().is_some_and(|row| row.is_automatic);
        if was_automatic != is_automatic {
            self.tally.count_automatic_budget(&name, if is_automatic { 1 } else { -1 });
        }
        self.set_entity(name, row);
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
            self.check_one_more_budget(Stock::AutomaticBudgets, &task.tenant)?;
            self.write_budget(&task.tenant, id, Arc::unwrap_or_clone(row))?;
        }
        Ok(())
    }

    /// Passes the limits in `each`, the period and the behaviour when exhausted on to a budget's automatic budgets. `before` and
    /// `after` are the budget's rows, of which the caller writes the second.
    pub(super) fn update_automatic_budgets(&mut self, tenant: &str, id: &str, before: &BudgetRow, after: &mut BudgetRow) {
        let terms = self.terms_after(before, after);
        if !self.updates_budgets_in_portions() {
            for (child, row) in self.automatic_budgets(tenant, id) {
                if row.question.is_some() {
                    self.budget_event(EventKind::BudgetPut, tenant, child.clone());
                }
                self.write_named_budget(tenant, &child, BudgetRow { based_on: Vec::new(), ..row.with_terms(&terms) });
            }
            self.free_budgets_between(tenant, &format!("{id}/"), &end_of_children(id));
            return;
        }
        // A new budget has no automatic budgets yet, so those that it gets need not store what they are based on.
        after.terms = (before.version > 0).then(|| terms.into());
        self.write_named_budget(tenant, id, after.clone());
        self.update_portion(tenant, id, &format!("{id}/"));
    }

    fn terms_after(&self, before: &BudgetRow, after: &BudgetRow) -> ChildTerms {
        let old = before.terms.as_deref();
        let mut units = Vec::new();
        for limit in &after.each {
            // Until the first change, the automatic budgets have only units that are still valid.
            let since_revision = old.map_or(0, |old| {
                old.units.iter().find(|unit| unit.name == limit.name).map_or(self.revision, |unit| unit.since_revision)
            });
            units.push(BudgetUnit { name: limit.name.clone(), limit: limit.amount, since_revision, ..BudgetUnit::default() });
        }
        ChildTerms {
            revision: self.revision,
            units,
            asks: after.asks,
            renewal: with_period_of(old.and_then(|old| old.renewal.as_ref()), after.renewal.as_ref()),
            first_each: old.map_or(&before.each, |old| &old.first_each).clone(),
        }
    }

    /// Deletes the automatic budgets of a budget that is being deleted.
    pub(super) fn delete_automatic_budgets(&mut self, tenant: &str, id: &str) {
        self.set_named_budget(tenant, id, None);
        if self.updates_budgets_in_portions() {
            self.update_portion(tenant, id, &format!("{id}/"));
            return;
        }
        for (child, _) in self.automatic_budgets(tenant, id) {
            self.set_named_budget(tenant, &child, None);
            self.free(tenant, HeldBack::Budget, &child);
        }
    }

    /// Brings the rows of the next budgets below `parent` up to date, starting at the id `from`, and has their waiting tasks checked
    /// again. Sets a timer for the remaining ones.
    pub(super) fn update_portion(&mut self, tenant: &str, parent: &str, from: &str) {
        let end = end_of_children(parent);
        let rows =
            BudgetRow::table(&self.machine.entities).range(key::tenant_scoped(tenant, from)..key::tenant_scoped(tenant, &end));
        let mut ids = rows.filter_map(|(name, _)| key::tenant_and_name(name)).map(|(_, id)| id);
        for id in ids.by_ref().take(BUDGETS_PORTION) {
            let current = self.existing_budget(tenant, id);
            if current != self.entity(&key::tenant_scoped(tenant, id)) {
                self.set_named_budget(tenant, id, current.map(Arc::unwrap_or_clone));
            }
        }
        let next = ids.next();
        self.free_budgets_between(tenant, from, next.unwrap_or(&end));
        if let Some(next) = next {
            self.update_later(tenant, parent, next);
        }
    }

    pub(super) fn update_later(&mut self, tenant: &str, parent: &str, from: &str) {
        let name = [TIMER, &key::tenant_scoped(tenant, &format!("{parent}\0{from}"))].concat();
        self.upsert(name, AdmissionBacklogRow { since_cluster_us: self.cluster_us });
    }

    fn automatic_budgets(&self, tenant: &str, id: &str) -> Vec<(String, Arc<BudgetRow>)> {
        let child = |name: Vec<u8>| {
            let row = self.entity::<BudgetRow>(&name).filter(|row| row.is_automatic && row.parent == id)?;
            Some((key::tenant_and_name(&name)?.1.to_owned(), row))
        };
        self.entity_names::<BudgetRow>(&key::tenant_scoped(tenant, &format!("{id}/"))).into_iter().filter_map(child).collect()
    }
}

/// Returns the lowest id that sorts after all ids which start with `parent` and a slash.
fn end_of_children(parent: &str) -> String {
    format!("{parent}0")
}
