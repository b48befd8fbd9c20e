//! Reads how a budget's spending divides among task types and models, and adds up the budgets of its customers.

use codec::command::Amount;
use codec::row::{self, BudgetRow, BudgetSplitRow, Cf, SharedKind, SplitLine, StateRead, add_spending, key};

use super::json::{self, Object};
use super::task::amounts;
use super::{Result, get, limits};

#[derive(Default)]
struct Period {
    total: Vec<Amount>,
    lines: Vec<SplitLine>,
}

/// The sum of one or more budgets.
#[derive(Default)]
struct Sum {
    count: usize,
    current: Period,
    previous: Period,
}

impl Sum {
    fn add(&mut self, rows: &dyn StateRead, (tenant, id): (&str, &str), budget: &BudgetRow) -> Result<()> {
        self.count += 1;
        let spent: Vec<Amount> = budget.units.iter().map(|unit| Amount { name: unit.name.clone(), amount: unit.spent }).collect();
        add_spending(&mut self.current.total, &spent);
        add_spending(&mut self.previous.total, &budget.previous_spent);
        if budget.has_split_row {
            let mut split: BudgetSplitRow = get(rows, Cf::Key, &key::budget_split(tenant, id))?.unwrap_or_default();
            split.keep_units_of(budget);
            split.current.into_iter().for_each(|line| line.add_to(&mut self.current.lines));
            split.previous.into_iter().for_each(|line| line.add_to(&mut self.previous.lines));
        }
        Ok(())
    }

    fn write(&self, object: &mut Object<'_>) {
        self.current.write(object.value("current"));
        self.previous.write(object.value("previous"));
    }
}

impl Period {
    fn write(&self, out: &mut Vec<u8>) {
        let mut other = self.total.clone();
        for spent in self.lines.iter().flat_map(|line| &line.spent) {
            if let Some(rest) = other.iter_mut().find(|rest| rest.name == spent.name) {
                rest.amount = rest.amount.saturating_sub(spent.amount);
            }
        }
        let mut object = Object::new(out);
        amounts(object.value("total"), &self.total);
        json::array(object.value("lines"), &self.lines, |out, line| {
            let mut object = Object::new(out);
            object.text("task_type", &line.task_type);
            object.text_or_null("model", &line.model);
            amounts(object.value("spent"), &line.spent);
            object.end();
        });
        amounts(object.value("other"), &other);
        object.end();
    }
}

/// Writes the field `spending`, and for a budget with `each` also `customers`.
pub(super) fn write_split(object: &mut Object<'_>, rows: &dyn StateRead, name: (&str, &str), budget: &BudgetRow) -> Result<()> {
    let mut own = Sum::default();
    own.add(rows, name, budget)?;
    let mut split = Object::new(object.value("spending"));
    own.write(&mut split);
    split.end();
    if !budget.each.is_empty() {
        let (sum, is_complete) = sum_of_customers(rows, name, budget)?;
        let mut customers = Object::new(object.value("customers"));
        customers.number("count", sum.count as u64);
        customers.boolean("complete", is_complete);
        sum.write(&mut customers);
        customers.end();
    }
    Ok(())
}

/// Adds up the budgets below `parent` whose names continue its own. Also returns whether the scan has reached all of them.
fn sum_of_customers(rows: &dyn StateRead, (tenant, id): (&str, &str), parent: &BudgetRow) -> Result<(Sum, bool)> {
    let name_start = key::shared(SharedKind::Budget, &key::tenant_scoped(tenant, "")).len();
    let prefix = key::shared(SharedKind::Budget, &key::tenant_scoped(tenant, &format!("{id}/")));
    let mut found = Vec::new();
    rows.scan(Cf::Key, &prefix, &prefix, &mut |key, value| {
        found.push((String::from_utf8_lossy(&key[name_start..]).into_owned(), value.to_vec()));
        found.len() <= limits::COUNT_SCAN_MAX
    })?;
    let mut sum = Sum::default();
    for (name, value) in found.iter().take(limits::COUNT_SCAN_MAX) {
        let child: BudgetRow = row::decode(value)?;
        if child.parent != id {
            continue;
        }
        if !child.is_automatic {
            sum.add(rows, (tenant, name), &child)?;
        } else if let Some(current) = child.under(Some(parent)) {
            sum.add(rows, (tenant, name), &current)?;
        }
    }
    Ok((sum, found.len() <= limits::COUNT_SCAN_MAX))
}
