//! Adds up the cost of a task and its descendants. Also lists, in each assignment, the cost units (such as tokens) that the
//! task's budgets limit.

use std::collections::{BTreeMap, BTreeSet};

use codec::TaskId;
use codec::command::Amount;
use codec::document::{Currency, DocumentKind, Settings};
use codec::row::{BudgetId, Cf, DocumentRow, StateRead, TaskRow, key};

use super::budget::{find_budget, units};
use super::children::each_child;
use super::json::Object;
use super::{Result, get, limits, task_row};

pub(super) type Sums = BTreeMap<String, u64>;

/// Returns the currency from the cluster's settings.
pub(super) fn currency(rows: &dyn StateRead) -> Result<Currency> {
    let stored = get::<DocumentRow>(rows, Cf::Key, &key::document(DocumentKind::Settings, "", ""))?;
    // The state machine stores only settings that it can parse.
    Ok(stored.and_then(|row| serde_json::from_slice::<Settings>(&row.value).ok()).unwrap_or_default().currency)
}

/// Writes the fields of an assignment that describe its budgets. A field is omitted if it has its default value.
pub(super) fn accounting(object: &mut Object<'_>, rows: &dyn StateRead, task: &TaskRow, currency: &Currency) -> Result<()> {
    let mut limited = BTreeSet::new();
    for id in task.reservation.iter().flat_map(|reservation| &reservation.budgets) {
        limited.extend(find_budget(rows, &task.tenant, id)?.units.into_iter().map(|unit| unit.name));
    }
    if !limited.is_empty() {
        object.texts("budget_units", limited.iter().map(String::as_str));
    }
    if *currency != Currency::default() {
        object.text("currency", &currency.0);
    }
    Ok(())
}

/// Adds the cost of all attempts and steps of one task to `sums`. Returns false if a cost was left out because `sums` already has
/// the maximum number of distinct units.
pub(super) fn add_cost(sums: &mut Sums, task: &TaskRow) -> bool {
    add_amounts(sums, task.own_cost())
}

fn add_amounts<'a>(sums: &mut Sums, amounts: impl Iterator<Item = &'a Amount>) -> bool {
    let mut fits = true;
    for cost in amounts {
        if let Some(sum) = sums.get_mut(&cost.name) {
            *sum = sum.saturating_add(cost.amount);
        } else if sums.len() < limits::COST_UNITS_MAX {
            sums.insert(cost.name.clone(), cost.amount);
        } else {
            fits = false;
        }
    }
    fits
}

fn write_sums(out: &mut Vec<u8>, sums: &Sums) {
    let mut object = Object::new(out);
    sums.iter().for_each(|(unit, sum)| object.number(unit, *sum));
    object.end();
}

/// The hits among a task and its descendants, and what their sources have cost.
#[derive(Default)]
struct Saved {
    hits: u64,
    sums: Sums,
}

impl Saved {
    fn add_hit(&mut self, task: &TaskRow) {
        if let Some(hit) = task.hit() {
            self.hits += 1;
            add_amounts(&mut self.sums, hit.indirect_cost.iter());
        }
    }

    fn add_maps(&mut self, task: &TaskRow) {
        if let Some(savings) = task.spending.as_ref().and_then(|spending| spending.saved_by_maps.as_ref()) {
            self.hits += savings.hits;
            add_amounts(&mut self.sums, savings.cost.iter());
        }
    }
}

/// Returns the cost of a task, alone and together with its descendants, or `None` if the task is unknown.
pub fn task_cost(rows: &dyn StateRead, id: TaskId) -> Result<Option<Vec<u8>>> {
    cost_of_at_most(rows, id, limits::COST_TASKS_MAX)
}

/// Returns the number of the children of the task's maps, if its own row has their whole cost. They are its last children.
fn summed_children(task: &TaskRow) -> Option<u64> {
    task.steps.as_ref().filter(|steps| steps.calls_open == 0 && !steps.has_deep_maps).map(|steps| steps.map_children)
}

fn cost_of_at_most(rows: &dyn StateRead, id: TaskId, tasks_max: u64) -> Result<Option<Vec<u8>>> {
    let Some(task) = task_row(rows, id)? else { return Ok(None) };
    let mut own = Sums::new();
    let mut is_complete = add_cost(&mut own, &task);
    let (mut total, mut tasks, mut parents) = (own.clone(), 1, vec![(id, summed_children(&task))]);
    let mut unread = 0;
    let mut saved = Saved::default();
    saved.add_hit(&task);
    saved.add_maps(&task);
    is_complete &= add_amounts(&mut total, task.deleted_cost());
    while let Some((parent, summed)) = parents.pop() {
        let mut is_full = false;
        each_child(rows, parent, None, |child, row| {
            if let Some(count) = summed.filter(|_| row.map.is_some()) {
                unread += count;
                return Ok(false);
            }
            is_full = tasks >= tasks_max;
            // Check the child's tenant. Its original parent may have been deleted, and this task may belong to another tenant
            // that reused the id.
            if !is_full && row.tenant == task.tenant {
                is_complete &= add_amounts(&mut total, row.unpassed_cost().iter().chain(row.deleted_cost()));
                saved.add_maps(&row);
                if row.map.is_none() {
                    saved.add_hit(&row);
                }
                // Only a task that has run or is a graph can have children.
                parents.extend((row.attempts > 0 || row.join.is_some()).then(|| (child, summed_children(&row))));
            }
            tasks += u64::from(!is_full);
            Ok(!is_full)
        })?;
        if is_full {
            is_complete = false;
            break;
        }
    }
    let mut out = Vec::new();
    let mut object = Object::new(&mut out);
    object.id("task_id", &id.0);
    object.text("currency", &currency(rows)?.0);
    write_sums(object.value("total"), &total);
    write_sums(object.value("own"), &own);
    object.number("tasks", tasks + unread);
    object.boolean("complete", is_complete);
    if saved.hits > 0 {
        object.number("reused", saved.hits);
        write_sums(object.value("saved"), &saved.sums);
    }
    if task.has_max_cost() {
        units(object.value("max_cost"), &find_budget(rows, &task.tenant, &BudgetId::of_task(id))?);
    }
    object.end();
    Ok(Some(out))
}

#[cfg(test)]
mod tests {
    use codec::command::Amount;
    use codec::row::{Spending, Status, Steps};
    use serde_json::json;

    use super::super::testing::{Rows, parsed, task_id};
    use super::*;

    #[test]
    fn the_total_includes_attempts_steps_and_descendants_up_to_a_limit() {
        let money = |amount| vec![Amount { name: "money".into(), amount }];
        let mut rows = Rows::default();
        for number in 1..=3 {
            let task = TaskRow {
                parent_id: if number > 1 { task_id(number - 1).to_vec() } else { Vec::new() },
                attempts: 2,
                cost: money(1),
                spending: Some(Spending { past_cost: money(10), ..Spending::default() }.into()),
                steps: Some(Steps { spent: money(100), ..Steps::default() }.into()),
                ..rows.plain_task(number, Status::Completed)
            };
            rows.put_task(task_id(number), &task);
        }
        let cost = |tasks_max| parsed(&cost_of_at_most(&rows, task_id(1), tasks_max).expect("read").expect("there"));
        assert_eq!((&cost(3)["own"], &cost(3)["currency"]), (&json!({"money": 111}), &json!("USD")));
        assert_eq!((&cost(3)["total"], &cost(3)["complete"]), (&json!({"money": 333}), &json!(true)));
        assert_eq!((&cost(2)["total"], &cost(2)["complete"]), (&json!({"money": 222}), &json!(false)));
    }
}
