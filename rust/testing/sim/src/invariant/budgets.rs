//! Checks that a budget's reserved amount equals the sum that its tasks and their steps have reserved. Also checks that a new
//! reservation never exceeds the amount left in the budget.
//!
//! The checker computes the sums itself from the task rows that each log entry changes, and compares them with the stored
//! budgets.

use std::collections::{BTreeMap, BTreeSet};

use codec::TaskId;
use codec::command::Body;
use codec::row::{self, BudgetId, BudgetRow, BudgetSplitRow, Cf, Reservation, SharedKind, StateRead, TaskRow, key};
use machine::Machine;

use super::replay::Executed;
use super::rows::Rows;
use super::{Check, broken};
use crate::client::TENANT;

#[derive(Default)]
pub struct Budgets {
    /// The reservations of each task that has any.
    reservations: BTreeMap<TaskId, Vec<Reservation>>,
    touched: BTreeSet<TaskId>,
    /// Ids of the per-task cost limits that had an amount reserved after the previous log entry. Each such limit is stored as a
    /// budget.
    cost_limits: BTreeSet<String>,
    /// Whether the current log entry changed a budget's limits.
    put: bool,
    /// The budget rows after the previous log entry.
    before: BTreeMap<Vec<u8>, BudgetRow>,
}

impl Budgets {
    pub fn command(&mut self, executed: &Executed) {
        self.put |= matches!(executed.command.body, Some(Body::PutBudget(_) | Body::DeleteBudget(_) | Body::AnswerBudget(_)));
        self.put |= matches!(&executed.command.body, Some(Body::Retry(retry)) if !retry.limits.is_empty());
        self.put |= matches!(executed.command.body, Some(Body::ResetBudget(_)));
        self.touched.extend(executed.on_steps().map(|(id, ..)| id));
        self.touched.extend(executed.events.iter().filter_map(|event| TaskId::from_slice(&event.id).ok()));
    }

    /// Checks the budgets after a log entry.
    pub fn entry(&mut self, rows: &Rows, machine: &Machine) -> Check {
        let put = std::mem::take(&mut self.put);
        let mut moved = put;
        for id in std::mem::take(&mut self.touched) {
            let now = machine.task(id).map(|task| reservations_of(task.row())).filter(|all| !all.is_empty());
            let before = match now.clone() {
                Some(reservation) => self.reservations.insert(id, reservation),
                None => self.reservations.remove(&id),
            };
            moved |= before != now;
        }
        if !moved {
            return Ok(());
        }
        let prefix = key::all_shared(SharedKind::Budget);
        let mut found = BTreeMap::new();
        let scanned = rows.scan(Cf::Key, &prefix, &prefix, &mut |key, value| {
            found.insert(key[prefix.len()..].to_vec(), row::decode::<BudgetRow>(value).unwrap_or_default());
            true
        });
        scanned.expect("in-memory reads cannot fail");
        // Per-task cost limits are budgets too, but they are stored with their tasks, so the scan above misses them. Add each
        // limit that has a reservation now or had one before this log entry.
        let reserved = self.reservations.values().flatten().flat_map(|reservation| reservation.budgets.iter().cloned());
        let ids: BTreeSet<String> = reserved.filter(|id| BudgetId(id).task().is_some()).collect();
        for id in ids.union(&std::mem::replace(&mut self.cost_limits, ids.clone())) {
            let (cf, row_key) = BudgetId(id).place(TENANT);
            found.extend(rows.decoded::<BudgetRow>(cf, &row_key).map(|limit| (key::tenant_scoped(TENANT, id), limit)));
        }
        for (name, budget) in &found {
            self.check(name, budget, put)?;
            check_split(rows, name, budget)?;
        }
        self.before = found;
        Ok(())
    }

    fn check(&self, name: &[u8], budget: &BudgetRow, put: bool) -> Check {
        let id = key::tenant_and_name(name).map_or("", |(_, id)| id);
        for unit in &budget.units {
            let counted = self.reservations.values().flatten().filter(|r| r.revision >= unit.since_revision);
            let own = counted.filter(|r| r.budgets.iter().any(|budget| budget == id)).flat_map(|r| &r.amounts);
            let reserved: u64 = own.filter(|amount| amount.name == unit.name).map(|amount| amount.amount).sum();
            if reserved != unit.reserved {
                let text = format!(
                    "budget {id} counts {} {} as reserved, but its tasks have reserved {reserved}",
                    unit.reserved, unit.name
                );
                return broken("reservations are what tasks reserved", text);
            }
            let before = self.before.get(name).and_then(|budget| budget.units.iter().find(|u| u.name == unit.name));
            // Lowering a budget's limit or spending more than was reserved may legitimately overdraw it. Report an overdraft only
            // if a new reservation caused it.
            let only_reserved = before.is_some_and(|before| before.spent == unit.spent && before.reserved < unit.reserved);
            if !put && only_reserved && unit.left() < 0 {
                let text = format!(
                    "budget {id} has {} {} reserved although {} of {} are spent",
                    unit.reserved, unit.name, unit.spent, unit.limit
                );
                return broken("reservations never exceed what is left", text);
            }
        }
        Ok(())
    }
}

/// See invariants.md: split-within-total.
fn check_split(rows: &Rows, name: &[u8], budget: &BudgetRow) -> Check {
    let mut split: BudgetSplitRow = rows.decoded(Cf::Key, &key::shared(SharedKind::BudgetSplit, name)).unwrap_or_default();
    split.keep_units_of(budget);
    for unit in &budget.units {
        let amounts = split.current.iter().flat_map(|line| &line.spent).filter(|spent| spent.name == unit.name);
        let sum: u64 = amounts.map(|spent| spent.amount).sum();
        if sum > unit.spent {
            return broken(
                "a split never exceeds its total",
                format!("{sum} {} are split, but {} are spent", unit.name, unit.spent),
            );
        }
    }
    Ok(())
}

fn reservations_of(row: TaskRow) -> Vec<Reservation> {
    let of_steps = row.steps.into_iter().flat_map(|steps| steps.open).filter_map(|open| open.reservation);
    row.reservation.map(|own| *own).into_iter().chain(of_steps).collect()
}
