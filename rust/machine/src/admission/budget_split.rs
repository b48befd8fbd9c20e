//! Divides a budget's spending by task type and model (invariants.md: split-within-total).

use std::collections::BTreeMap;

use codec::command::Amount;
use codec::row::{self, BudgetRow, BudgetSplitRow, Cf, SplitLine, key};
use serde::Deserialize;

use crate::core::apply_context::ApplyResult;
use crate::core::state_context::StateContext;

/// The rows that a command has changed, by key. `None` deletes a row.
pub(crate) type SplitEdits = BTreeMap<Vec<u8>, Option<BudgetSplitRow>>;

/// A cost and its origin. The default charges nothing.
#[derive(Clone, Copy, Default)]
pub(crate) struct Charge<'a> {
    pub(crate) amounts: &'a [Amount],
    pub(crate) task_type: &'a str,
    /// The JSON notes of the step, which name its model. They are parsed only for a budget that is split.
    pub(crate) notes: &'a [u8],
}

#[derive(Default, Deserialize)]
struct Notes {
    model: String,
}

fn short(name: &str) -> String {
    name.char_indices()
        .take_while(|(at, letter)| at + letter.len_utf8() <= SplitLine::NAME_BYTES_MAX)
        .map(|(_, letter)| letter)
        .collect()
}

impl StateContext<'_> {
    /// Adds a charge to the split, if the budget or one above it asks for that. The caller writes `after`.
    pub(super) fn split_charge(
        &mut self,
        (tenant, id): (&str, &str),
        before: &BudgetRow,
        after: &mut BudgetRow,
        charge: Charge<'_>,
    ) -> ApplyResult {
        if charge.amounts.is_empty() || !self.is_split(tenant, before) {
            return Ok(());
        }
        let grown = before.units.iter().zip(&after.units).filter(|(old, new)| new.spent > old.spent);
        let spent: Vec<Amount> =
            grown.map(|(old, new)| Amount { name: new.name.clone(), amount: new.spent - old.spent }).collect();
        if spent.is_empty() {
            return Ok(());
        }
        let Notes { model } = serde_json::from_slice(charge.notes).unwrap_or_default();
        let line = SplitLine { task_type: short(charge.task_type), model: short(&model), spent };
        after.has_split_row = true;
        self.edit_split(tenant, id, before, |split| line.add_to(&mut split.current))
    }

    /// Starts a new period.
    pub(super) fn reset_split(&mut self, tenant: &str, id: &str, budget: &BudgetRow) -> ApplyResult {
        if !budget.has_split_row || mutant::active("split-survives-reset") {
            return Ok(());
        }
        self.edit_split(tenant, id, budget, |split| split.previous = std::mem::take(&mut split.current))
    }

    pub(super) fn delete_split(&mut self, tenant: &str, id: &str) {
        self.splits.insert(key::budget_split(tenant, id), None);
    }

    pub(crate) fn write_splits(&mut self) -> ApplyResult {
        while let Some((row_key, split)) = self.splits.pop_first() {
            self.replace(Cf::Key, row_key, split.as_ref().map(row::encode))?;
        }
        Ok(())
    }

    fn is_split(&self, tenant: &str, budget: &BudgetRow) -> bool {
        if budget.is_split || budget.parent.is_empty() {
            return budget.is_split;
        }
        self.existing_budget(tenant, &budget.parent).is_some_and(|parent| self.is_split(tenant, &parent))
    }

    fn edit_split(&mut self, tenant: &str, id: &str, budget: &BudgetRow, edit: impl FnOnce(&mut BudgetSplitRow)) -> ApplyResult {
        let row_key = key::budget_split(tenant, id);
        let found = match self.splits.remove(&row_key) {
            _ if !budget.has_split_row => None,
            Some(staged) => staged,
            None => self.view.decode(Cf::Key, &row_key)?,
        };
        let mut split: BudgetSplitRow = found.unwrap_or_default();
        split.keep_units_of(budget);
        split.revision = self.revision;
        edit(&mut split);
        self.splits.insert(row_key, Some(split));
        Ok(())
    }
}
