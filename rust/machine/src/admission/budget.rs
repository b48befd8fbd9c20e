//! Budgets: what tasks may spend, by unit (tokens, money in millionths, calls …).
//!
//! What always holds:
//! * a task reserves what it is expected to cost before it enters the queue, in its budget and in every budget above, and only
//!   where that fits in what is left of all of them;
//! * when its attempt is over, the reservation becomes what the attempt cost, once. A unit that the attempt did not report cost
//!   what was reserved of it, and nothing if no agent had begun;
//! * the reservation of a task with steps is a deposit on which they draw: its attempts cost only what they report;
//! * only the report of an attempt can overdraw a budget. That leaves a conflict, and nothing is reserved until there is room.

use codec::command::{Amount, DeleteBudget, PutBudget, TaskSpec};
use codec::row::{
    BudgetRow, BudgetUnit, ConflictKind, ConflictParty, ConflictRow, EventKind, HeldBack, KeyRow, Reservation, Status, TaskError,
    TaskRow, key,
};
use codec::{Outcome, Refusal, TaskId};

use crate::admission::queue::Blocked;
use crate::core::apply_context::{Step, broken, refuse};
use crate::core::limits::{AMOUNT_MAX, BUDGET_DEPTH_MAX, BUDGET_UNITS_MAX, BUDGETS_MAX, NAME_BYTES_MAX};
use crate::core::state_context::StateContext;
use crate::state::entities::{Entity, TableEntity, entity_name};
use crate::state::key::{check, with_row};
use crate::tasks::submit::Shape;
use crate::tasks::task::status_of;

impl Entity for BudgetRow {}

/// A unit that has too little left for a reservation.
pub(super) struct Shortage {
    pub(super) budget: String,
    pub(super) unit: String,
    pub(super) left: i128,
    pub(super) needed: u64,
    /// What others have reserved may come back.
    pub(super) for_now: bool,
}

impl Shortage {
    pub(super) fn detail(&self) -> String {
        format!("the budget {} has {} {} left, {} are needed", self.budget, self.left, self.unit, self.needed)
    }
}

pub(crate) fn amount_of(amounts: &[Amount], name: &str) -> Option<u64> {
    amounts.iter().find(|amount| amount.name == name).map(|amount| amount.amount)
}

/// What a reservation counts for in a unit: nothing if the unit is younger.
fn counted(reservation: Option<&Reservation>, unit: &BudgetUnit) -> u64 {
    let counts = reservation.filter(|r| r.revision >= unit.since_revision);
    counts.and_then(|r| amount_of(&r.amounts, &unit.name)).unwrap_or(0)
}

/// What conditions and answers look at.
pub(super) fn standing(row: &BudgetRow) -> KeyRow {
    let (revision, create_revision, version) = (row.revision, row.create_revision, row.version);
    KeyRow { revision, create_revision, version, ..KeyRow::default() }
}

pub(crate) fn budget_of(row: &TaskRow) -> &str {
    row.sharing.as_ref().map_or("", |sharing| &sharing.budget)
}

/// A child spends from its parent's budget unless it names one.
pub(crate) fn inherit_budget(row: &mut TaskRow, budget: &str) {
    if !budget.is_empty() && budget_of(row).is_empty() {
        row.sharing.get_or_insert_default().budget = budget.to_owned();
    }
}

/// Whether anything was paid for in the attempt that ends; the task's status is still the attempt's.
pub(super) fn has_run(row: &TaskRow) -> bool {
    status_of(row) == Status::Running || (status_of(row).held() && (row.started_cluster_us > 0 || !row.cost.is_empty()))
}

/// The attempt got nothing for its money: what it does not report cost nothing.
pub(crate) fn waive_cost(row: &mut TaskRow) {
    let reserved = row.reservation.iter().flat_map(|reservation| &reservation.amounts);
    let waived = reserved.filter(|amount| amount_of(&row.cost, &amount.name).is_none());
    let waived: Vec<Amount> = waived.map(|amount| Amount { amount: 0, ..amount.clone() }).collect();
    row.cost.extend(waived);
}

fn check_limits(limits: &[Amount]) -> Step {
    if limits.is_empty() || limits.len() > BUDGET_UNITS_MAX {
        return refuse(Refusal::Invalid, "/limits", format!("a budget has 1 to {BUDGET_UNITS_MAX} units"));
    }
    for (at, limit) in limits.iter().enumerate() {
        let named = (1..=NAME_BYTES_MAX).contains(&limit.name.len()) && !limits[..at].iter().any(|l| l.name == limit.name);
        if !named || limit.amount > AMOUNT_MAX {
            let detail = format!("each unit once, with 1 to {NAME_BYTES_MAX} bytes and at most {AMOUNT_MAX}");
            return refuse(Refusal::Invalid, format!("/limits/{}", limit.name), detail);
        }
    }
    Ok(())
}

impl StateContext<'_> {
    pub(crate) fn put_budget(&mut self, command: &PutBudget) -> Step<Outcome> {
        let name = entity_name(&command.tenant, "/id", &command.id)?;
        let found = self.entity::<BudgetRow>(&name);
        check(command.condition.as_ref(), found.as_deref().map(standing).as_ref(), "budget")?;
        check_limits(&command.limits)?;
        let revision = self.revision;
        let before = match found {
            Some(row) if row.parent != command.parent => {
                let detail = "a budget stays a part of what it was created in: delete it, and create it anew";
                return refuse(Refusal::Invalid, "/parent", detail);
            }
            Some(row) => BudgetRow::clone(&row),
            None => {
                self.check_new_budget(command)?;
                BudgetRow { parent: command.parent.clone(), create_revision: revision, ..BudgetRow::default() }
            }
        };
        let mut units: Vec<BudgetUnit> = command
            .limits
            .iter()
            .map(|Amount { name, amount }| {
                let known = before.units.iter().find(|unit| unit.name == *name).cloned();
                let unit =
                    known.unwrap_or_else(|| BudgetUnit { name: name.clone(), since_revision: revision, ..BudgetUnit::default() });
                BudgetUnit { limit: *amount, ..unit }
            })
            .collect();
        units.sort_by(|a, b| a.name.cmp(&b.name));
        let row = BudgetRow { units, asks: command.asks, ..before };
        Ok(self.write_limits(&command.tenant, &command.id, row))
    }

    /// Writes a budget whose limits are new: what waits for it is looked at again, and may ask again.
    pub(super) fn write_limits(&mut self, tenant: &str, id: &str, row: BudgetRow) -> Outcome {
        let row = BudgetRow { revision: self.revision, version: row.version + 1, question: None, declined: false, ..row };
        let outcome = with_row(Outcome::accepted(self.revision), &standing(&row));
        self.upsert(key::tenant_scoped(tenant, id), row);
        self.push_event_of(EventKind::BudgetPut, tenant, id.as_bytes().to_vec());
        self.free(tenant, HeldBack::Budget, id);
        outcome
    }

    fn check_new_budget(&self, command: &PutBudget) -> Step {
        if self.count_entities::<BudgetRow>() >= BUDGETS_MAX {
            return refuse(Refusal::TooMany, "", format!("there are {BUDGETS_MAX} budgets"));
        }
        if command.parent.is_empty() {
            return Ok(());
        }
        match self.budgets_above(&command.tenant, &command.parent) {
            None => refuse(Refusal::UnknownBudget, "/parent", format!("there is no budget {}", command.parent)),
            Some(above) if above.len() >= BUDGET_DEPTH_MAX => {
                refuse(Refusal::Invalid, "/parent", format!("budgets nest at most {BUDGET_DEPTH_MAX} deep"))
            }
            Some(_) => Ok(()),
        }
    }

    pub(crate) fn delete_budget(&mut self, command: &DeleteBudget) -> Step<Outcome> {
        let name = entity_name(&command.tenant, "/id", &command.id)?;
        let found = self.entity::<BudgetRow>(&name);
        check(command.condition.as_ref(), found.as_deref().map(standing).as_ref(), "budget")?;
        let Some(row) = found else { return refuse(Refusal::NotFound, "", "the budget does not exist") };
        let prefix = key::tenant_scoped(&command.tenant, "");
        let siblings =
            BudgetRow::table(&self.machine.entities).range(prefix.clone()..).take_while(|(name, _)| name.starts_with(&prefix));
        if let Some((part, _)) = siblings.into_iter().find(|(_, (row, _))| row.parent == command.id) {
            let part = String::from_utf8_lossy(&part[prefix.len()..]).into_owned();
            return refuse(Refusal::WrongState, "", format!("the budget {part} is a part of it: delete that first"));
        }
        self.delete::<BudgetRow>(name);
        self.push_event_of(EventKind::BudgetDeleted, &command.tenant, command.id.clone().into_bytes());
        self.free(&command.tenant, HeldBack::Budget, &command.id);
        Ok(with_row(Outcome::accepted(self.revision), &standing(&row)))
    }

    /// A budget and those that it is a part of, itself first; `None` if there is none of that name.
    fn budgets_above(&self, tenant: &str, id: &str) -> Option<Vec<String>> {
        let mut budgets = Vec::new();
        let mut next = id.to_owned();
        while !next.is_empty() {
            let row = self.entity::<BudgetRow>(&key::tenant_scoped(tenant, &next))?;
            budgets.push(std::mem::replace(&mut next, row.parent.clone()));
        }
        Some(budgets)
    }

    /// Refuses tasks whose budget is unknown, or counts something that they do not estimate. `inherited` is their parent's.
    pub(crate) fn check_budgets(&self, shape: Shape, specs: &[TaskSpec], tenant: &str, inherited: &str) -> Step {
        for (position, spec) in specs.iter().enumerate() {
            let named = spec.sharing.as_ref().map_or("", |sharing| &sharing.budget);
            let budget = if named.is_empty() { inherited } else { named };
            if budget.is_empty() {
                continue;
            }
            let at = shape.pointer(position);
            if spec.start.as_ref().is_some_and(|rules| rules.gang.is_some()) {
                return refuse(Refusal::Invalid, at + "/gang", "its members would hold what the others wait for in the budget");
            }
            let Some(budgets) = self.budgets_above(tenant, budget) else {
                return refuse(Refusal::UnknownBudget, at + "/budget", format!("there is no budget {budget}"));
            };
            // Who waits for children spends nothing.
            for id in budgets.iter().filter(|_| spec.join.is_none()) {
                let row = self.entity::<BudgetRow>(&key::tenant_scoped(tenant, id)).unwrap_or_default();
                if let Some(unit) = row.units.iter().find(|unit| amount_of(&spec.cost_estimate, &unit.name).is_none()) {
                    let detail = format!("the budget {id} counts {}: say how many the task may cost", unit.name);
                    return refuse(Refusal::CostEstimateNeeded, format!("{at}/cost_estimate/{}", unit.name), detail);
                }
            }
        }
        Ok(())
    }

    /// The first unit in which `new` does not fit, in place of `old`.
    pub(super) fn shortage(&self, tenant: &str, old: Option<&Reservation>, new: &Reservation) -> Option<Shortage> {
        let mut found: Option<Shortage> = None;
        for id in &new.budgets {
            // One that was deleted meanwhile bounds nothing any more.
            let row = self.entity::<BudgetRow>(&key::tenant_scoped(tenant, id)).unwrap_or_default();
            for unit in &row.units {
                let (has, wants) = (counted(old, unit), amount_of(&new.amounts, &unit.name).unwrap_or(0));
                let left = unit.left() + i128::from(has);
                if i128::from(wants) <= left {
                    continue;
                }
                let for_now = i128::from(unit.spent) + i128::from(wants) <= i128::from(unit.limit);
                // What never fits decides.
                if found.as_ref().is_none_or(|short| short.for_now && !for_now) {
                    let (left, needed) = (left - i128::from(has), wants - has.min(wants));
                    found = Some(Shortage { budget: id.clone(), unit: unit.name.clone(), left, needed, for_now });
                }
            }
        }
        found
    }

    /// What the task would reserve, if that fits. Changes nothing but a budget's question.
    pub(super) fn room_in_budget(&mut self, row: &TaskRow) -> Result<Option<Reservation>, Blocked> {
        let budget = budget_of(row);
        if budget.is_empty() {
            return Ok(None);
        }
        let exhausted = |message| Blocked::Fails(TaskError { code: "budget_exhausted".into(), message, retryable: false });
        let Some(budgets) = self.budgets_above(&row.tenant, budget) else {
            return Err(exhausted(format!("there is no budget {budget} any more")));
        };
        let reservation = Reservation { budgets, amounts: row.to_reserve(), revision: self.revision };
        match self.shortage(&row.tenant, None, &reservation) {
            None => Ok(Some(reservation)),
            Some(short) if short.for_now || self.ask_owner(&row.tenant, &short) => {
                Err(Blocked::Waits((HeldBack::Budget, short.budget)))
            }
            Some(short) => Err(exhausted(short.detail())),
        }
    }

    /// Puts `new` in the place of `old` in the budgets that they name, and adds to what is spent there.
    pub(super) fn move_reservation(
        &mut self,
        tenant: &str,
        old: Option<&Reservation>,
        new: Option<&Reservation>,
        spent: &[Amount],
    ) -> Step {
        let Some(budgets) = new.or(old).map(|reservation| &reservation.budgets) else { return Ok(()) };
        for id in budgets {
            let name = key::tenant_scoped(tenant, id);
            // One that was deleted meanwhile counts nothing any more.
            let Some(row) = self.entity::<BudgetRow>(&name) else { continue };
            let mut row = BudgetRow::clone(&row);
            for unit in &mut row.units {
                let Some(others) = unit.reserved.checked_sub(counted(old, unit)) else {
                    return broken(format!("budget {id}: more {} given back than were reserved", unit.name));
                };
                unit.reserved = others + counted(new, unit);
                unit.spent = unit.spent.saturating_add(amount_of(spent, &unit.name).unwrap_or(0)).min(AMOUNT_MAX);
            }
            self.upsert(name, row);
        }
        Ok(())
    }

    /// Takes what [`StateContext::room_in_budget`] found.
    pub(super) fn reserve(&mut self, row: &mut TaskRow, reservation: Option<Reservation>) -> Step {
        self.move_reservation(&row.tenant, None, reservation.as_ref(), &[])?;
        row.reservation = reservation.map(Box::new);
        Ok(())
    }

    /// Adds to what a running attempt has reserved, if that fits; false for a task without a budget, which may spend what it
    /// likes.
    pub(crate) fn extend_reservation(&mut self, row: &mut TaskRow, cost: &[Amount]) -> Step<bool> {
        let Some(old) = &row.reservation else { return Ok(false) };
        let mut new = Reservation { revision: self.revision, ..Reservation::clone(old) };
        for Amount { name, amount } in cost {
            match new.amounts.iter_mut().find(|known| known.name == *name) {
                Some(known) => known.amount = known.amount.saturating_add(*amount).min(AMOUNT_MAX),
                None => new.amounts.push(Amount { name: name.clone(), amount: *amount }),
            }
        }
        if let Some(short) = self.shortage(&row.tenant, Some(old), &new) {
            return refuse(Refusal::BudgetExhausted, format!("/cost/{}", short.unit), short.detail());
        }
        self.move_reservation(&row.tenant, Some(old), Some(&new), &[])?;
        row.reservation = Some(new.into());
        Ok(true)
    }

    /// The task's attempt is over: what it had reserved is free, and what it cost is spent.
    pub(super) fn charge_budget(&mut self, id: TaskId, row: &mut TaskRow) -> Step {
        let Some(reservation) = row.reservation.take() else { return Ok(()) };
        let mut spent = Vec::new();
        if has_run(row) {
            spent.clone_from(&row.cost);
            let unreported = reservation.amounts.iter().filter(|a| amount_of(&row.cost, &a.name).is_none());
            spent.extend(unreported.filter(|_| row.steps.is_none()).cloned());
        }
        let party = ConflictParty { task_id: id.to_vec(), epoch: row.epoch, name: row.finished_by.clone() };
        self.move_reservation(&row.tenant, Some(&reservation), None, &spent)?;
        for budget in &reservation.budgets {
            self.record_overdraft(&row.tenant, budget, &spent, &party)?;
            self.free(&row.tenant, HeldBack::Budget, budget);
        }
        Ok(())
    }

    pub(super) fn record_overdraft(&mut self, tenant: &str, budget: &str, spent: &[Amount], party: &ConflictParty) -> Step {
        let Some(row) = self.entity::<BudgetRow>(&key::tenant_scoped(tenant, budget)) else { return Ok(()) };
        let over =
            row.units.iter().find(|unit| unit.spent > unit.limit && amount_of(spent, &unit.name).is_some_and(|cost| cost > 0));
        let Some(unit) = over else { return Ok(()) };
        let record = ConflictRow {
            kind: ConflictKind::Resource as i32,
            subject: format!("budget/{budget}"),
            parties: vec![party.clone()],
            expected: format!("at most {} {} spent", unit.limit, unit.name),
            found: format!("{} {} spent", unit.spent, unit.name),
            why: "the attempt had cost more before it said so: nothing is reserved until there is room".into(),
            ..ConflictRow::default()
        };
        self.push_event_of(EventKind::BudgetOverdrawn, tenant, budget.as_bytes().to_vec());
        self.record_conflict(tenant, record)?;
        Ok(())
    }
}
