//! A budget's reservations never exceed what is left, and are what the tasks that were let in, and their steps, have reserved.
//!
//! The sums are kept here, from the rows of the tasks that an entry touched; the budgets are read as they are stored.

use std::collections::{BTreeMap, BTreeSet};

use codec::TaskId;
use codec::command::Body;
use codec::row::{self, BudgetRow, Cf, Reservation, SharedKind, StateRead, TaskRow, key};
use machine::Machine;

use super::replay::Executed;
use super::rows::Rows;
use super::{Check, broken};

#[derive(Default)]
pub struct Budgets {
    /// Of tasks that have any.
    reservations: BTreeMap<TaskId, Vec<Reservation>>,
    touched: BTreeSet<TaskId>,
    /// The entry wrote limits.
    put: bool,
    /// Budgets as they were after the last entry.
    before: BTreeMap<Vec<u8>, BudgetRow>,
}

impl Budgets {
    pub fn command(&mut self, executed: &Executed) {
        self.put |= matches!(executed.command.body, Some(Body::PutBudget(_) | Body::DeleteBudget(_) | Body::AnswerBudget(_)));
        self.put |= matches!(&executed.command.body, Some(Body::Retry(retry)) if !retry.limits.is_empty());
        self.touched.extend(executed.on_steps().map(|(id, ..)| id));
        self.touched.extend(executed.events.iter().filter_map(|event| TaskId::from_slice(&event.id).ok()));
    }

    /// After an entry.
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
        scanned.expect("rows in memory are read");
        for (name, budget) in &found {
            self.check(name, budget, put)?;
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
                let text = format!("{id}: {} {} count as reserved, the tasks have {reserved}", unit.reserved, unit.name);
                return broken("reservations are what tasks reserved", text);
            }
            let before = self.before.get(name).and_then(|budget| budget.units.iter().find(|u| u.name == unit.name));
            // Limits may be lowered, and what is spent may be more than there was; neither lets anything new in.
            let only_reserved = before.is_some_and(|before| before.spent == unit.spent && before.reserved < unit.reserved);
            if !put && only_reserved && unit.left() < 0 {
                let text = format!("{id}: {} {} reserved with {} of {} spent", unit.reserved, unit.name, unit.spent, unit.limit);
                return broken("reservations never exceed what is left", text);
            }
        }
        Ok(())
    }
}

fn reservations_of(row: TaskRow) -> Vec<Reservation> {
    let of_steps = row.steps.into_iter().flat_map(|steps| steps.open).filter_map(|open| open.reservation);
    row.reservation.map(|own| *own).into_iter().chain(of_steps).collect()
}
