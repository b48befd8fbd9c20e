//! Budgets, which limit what tasks may spend in each unit (tokens, money in millionths, calls and so on).
//!
//! Invariants:
//! * Before a task enters the queue, it reserves its estimated cost in its budget and in all ancestor budgets. The reservation
//!   must fit in every one of them.
//! * When an attempt ends, its reservation is replaced by its actual cost, exactly once. A unit that the attempt did not report
//!   is charged the reserved amount, or nothing if no agent started the task.
//! * A task needs no estimate. It reserves nothing in a unit without one, and does not start while that unit is overdrawn.
//! * For a task with steps, the reservation is a deposit that the steps draw on. Its attempts are charged only what they report.
//! * Only the cost reported by an attempt can overdraw a budget. An overdraft is recorded as a conflict, and blocks new
//!   reservations until the budget has room again.

use codec::command::{Amount, BudgetShare, DeleteBudget, PutBudget, Renewal, ResetBudget, TaskSpec};
use codec::row::{
    BudgetId, BudgetRow, BudgetUnit, ConflictKind, ConflictParty, ConflictRow, EventKind, HeldBack, KeyRow, Reservation, Status,
    TaskError, TaskRow, amount_text, key, with_period_of,
};
use codec::{Outcome, Refusal, TaskId};

use crate::admission::budget_split::Charge;
use crate::admission::cost_limit::{check_max_cost, inherit_cost_limits};
use crate::admission::queue::{Blocked, queue_position};
use crate::cluster::shares::Stock;
use crate::core::apply_context::{ApplyResult, broken, refuse, refuse_for};
use crate::core::limits::{AMOUNT_MAX, BUDGET_DEPTH_MAX, BUDGET_UNITS_MAX, NAME_BYTES_MAX};
use crate::core::state_context::StateContext;
use crate::state::entities::{Entity, entity_name};
use crate::state::key::{check, with_row};
use crate::steps::cost::add_amounts;
use crate::tasks::submit::Shape;
use crate::tasks::task::status_of;

impl Entity for BudgetRow {
    /// A budget that was created by hand is found by its parent's id.
    fn parties(&self) -> Vec<Vec<u8>> {
        let is_listed = !self.is_automatic && !self.parent.is_empty();
        is_listed.then(|| self.parent.clone().into_bytes()).into_iter().collect()
    }
}

/// Describes a budget unit that has too little left for a reservation.
pub(super) struct Shortage {
    pub(super) budget: String,
    pub(super) unit: String,
    pub(super) left: i128,
    pub(super) needed: u64,
    /// True if the shortage is temporary: the amount would fit once other reservations are released.
    pub(super) for_now: bool,
}

/// The budget and the `max_cost` limits that a parent task passes on to its children.
#[derive(Default)]
pub(crate) struct Funding {
    pub(crate) budget: String,
    pub(crate) cost_limits: Vec<String>,
}

impl Funding {
    pub(crate) fn of(parent: &TaskRow) -> Self {
        Self { budget: budget_of(parent).to_owned(), cost_limits: parent.cost_limits().to_vec() }
    }

    /// Applies the parent's `max_cost` limits to a child task. The child also gets the parent's budget, unless it names its own.
    pub(crate) fn pass_to(&self, row: &mut TaskRow) {
        if !self.budget.is_empty() && budget_of(row).is_empty() {
            row.sharing.get_or_insert_default().budget.clone_from(&self.budget);
        }
        inherit_cost_limits(row, &self.cost_limits);
    }
}

pub(crate) fn amount_of(amounts: &[Amount], name: &str) -> Option<u64> {
    amounts.iter().find(|amount| amount.name == name).map(|amount| amount.amount)
}

/// Returns the amount that a reservation holds in a unit, or 0 if the unit was added after the reservation was made.
pub(super) fn counted(reservation: Option<&Reservation>, unit: &BudgetUnit) -> u64 {
    let counts = reservation.filter(|r| r.revision >= unit.since_revision);
    counts.and_then(|r| amount_of(&r.amounts, &unit.name)).unwrap_or(0)
}

/// Copies the budget's revisions and version into a `KeyRow`, so that the code that checks preconditions on keys can be reused
/// for budgets.
pub(super) fn standing(row: &BudgetRow) -> KeyRow {
    let (revision, create_revision, version) = (row.revision, row.create_revision, row.version);
    KeyRow { revision, create_revision, version, ..KeyRow::default() }
}

pub(crate) fn budget_of(row: &TaskRow) -> &str {
    row.sharing.as_ref().map_or("", |sharing| &sharing.budget)
}

/// Adds `cost` to the task's accumulated past cost, which covers its earlier attempts and any estimates charged in place of a
/// reported cost.
pub(crate) fn add_past_cost(row: &mut TaskRow, cost: &[Amount]) {
    if cost.iter().any(|unit| unit.amount > 0) {
        add_amounts(&mut row.spending.get_or_insert_default().past_cost, cost);
    }
}

/// Returns whether the task continues without a deposit if its budget is exhausted. Its steps then cannot reserve anything.
fn resumes_over_budget(row: &TaskRow) -> bool {
    row.resume_over_budget && row.steps.is_some()
}

/// Returns whether the ending attempt may have incurred a cost. Call this before changing the task's status.
pub(super) fn has_run(row: &TaskRow) -> bool {
    status_of(row) == Status::Running || (status_of(row).held() && (row.started_cluster_us > 0 || !row.cost.is_empty()))
}

/// Reports a cost of 0 for each budget unit (such as tokens) that the attempt reserved but reported no cost for. Without this,
/// the attempt would be charged the full reserved amount.
pub(crate) fn waive_cost(row: &mut TaskRow) {
    let reserved = row.reservation.iter().flat_map(|reservation| &reservation.amounts);
    let waived = reserved.filter(|amount| amount_of(&row.cost, &amount.name).is_none());
    let waived: Vec<Amount> = waived.map(|amount| Amount { amount: 0, ..amount.clone() }).collect();
    row.cost.extend(waived);
}

pub(super) fn check_limits(limits: &[Amount], field: &str) -> ApplyResult {
    if limits.is_empty() || limits.len() > BUDGET_UNITS_MAX {
        return refuse(Refusal::Invalid, field, format!("a budget has 1 to {BUDGET_UNITS_MAX} units"));
    }
    for (at, limit) in limits.iter().enumerate() {
        let named = (1..=NAME_BYTES_MAX).contains(&limit.name.len()) && !limits[..at].iter().any(|l| l.name == limit.name);
        if !named || limit.amount > AMOUNT_MAX {
            let detail = format!("each unit once, with 1 to {NAME_BYTES_MAX} bytes and at most {AMOUNT_MAX}");
            return refuse(Refusal::Invalid, format!("{field}/{}", limit.name), detail);
        }
    }
    Ok(())
}

impl StateContext<'_> {
    pub(crate) fn put_budget(&mut self, command: &PutBudget) -> ApplyResult<Outcome> {
        let PutBudget { tenant, id, .. } = command;
        entity_name(tenant, "/id", id)?;
        let found = self.existing_budget(tenant, id);
        check(command.condition.as_ref(), found.as_deref().map(standing).as_ref(), "budget")?;
        if command.each.is_empty() || !command.limits.is_empty() {
            check_limits(&command.limits, "/limits")?;
        }
        let (parent, renewal) = self.parent_and_period(command, found.as_deref());
        let before = match found {
            Some(row) if row.parent != parent => {
                let detail = "a budget stays a part of what it was created in: delete it, and create it anew";
                return refuse(Refusal::Invalid, "/parent", detail);
            }
            Some(row) => {
                if row.is_automatic {
                    self.check_one_more_own_budget(tenant)?;
                }
                BudgetRow { based_on: Vec::new(), ..BudgetRow::clone(&row) }
            }
            None => {
                self.check_one_more_budget(Stock::Budgets, tenant)?;
                self.check_parent(tenant, &parent, 1)?;
                BudgetRow { parent, create_revision: self.revision, ..BudgetRow::default() }
            }
        };
        let renewal = with_period_of(before.renewal.as_ref(), renewal.as_ref());
        let mut row =
            BudgetRow { asks: command.asks, renewal, each: command.each.clone(), is_automatic: false, ..before.clone() };
        row.is_split = command.split;
        row.set_limits(&command.limits, self.revision);
        row.each.sort_by(|a, b| a.name.cmp(&b.name));
        if !row.each.is_empty() && (&row.each, row.asks, &row.renewal) != (&before.each, before.asks, &before.renewal) {
            check_limits(&command.each, "/each")?;
            self.check_parent(tenant, &row.parent, 2)?;
            self.update_automatic_budgets(tenant, id, &before, &mut row);
        }
        self.write_limits(tenant, id, row)
    }

    /// Returns the parent and the period for a `PutBudget`. An automatic budget keeps both, unless the command sets new ones.
    fn parent_and_period(&self, command: &PutBudget, found: Option<&BudgetRow>) -> (String, Option<Renewal>) {
        let PutBudget { tenant, id, .. } = command;
        let implied = match found {
            Some(row) => BudgetId(id).templates().find(|parent| *parent == row.parent && self.knows_automatic_budgets()),
            None => self.template_of(tenant, id).map(|(parent, _)| parent),
        };
        let Some(parent) = implied.filter(|parent| command.parent.is_empty() || command.parent == *parent) else {
            return (command.parent.clone(), command.renewal.clone());
        };
        let template = self.named_budget(tenant, parent).filter(|row| !row.each.is_empty());
        (parent.to_owned(), command.renewal.clone().or_else(|| template?.renewal.clone()))
    }

    pub(crate) fn reset_budget(&mut self, command: &ResetBudget) -> ApplyResult<Outcome> {
        let ResetBudget { tenant, id, .. } = command;
        entity_name(tenant, "/id", id)?;
        check(command.condition.as_ref(), self.existing_budget(tenant, id).as_deref().map(standing).as_ref(), "budget")?;
        let Some(found) = self.named_budget(tenant, id) else {
            return refuse(Refusal::NotFound, "", "the budget does not exist");
        };
        let mut row = BudgetRow::clone(&found);
        self.reset_split(tenant, id, &found)?;
        let take = |unit: &mut BudgetUnit| Amount { name: unit.name.clone(), amount: std::mem::take(&mut unit.spent) };
        row.previous_spent = row.units.iter_mut().map(take).collect();
        if let Some(renewal) = row.renewal.as_mut().filter(|_| command.next_wall_us > 0) {
            renewal.due_wall_us = command.next_wall_us;
        }
        let renews = found.is_automatic && command.next_wall_us > 0;
        if let Some((_, template)) = self.template_of(tenant, id).filter(|(parent, _)| renews && *parent == row.parent) {
            if found.units.iter().all(|unit| unit.spent == 0 && unit.reserved == 0) {
                return Ok(self.remove_budget(tenant, id, &found));
            }
            row.set_limits(&template.each, self.revision);
        }
        self.write_limits(tenant, id, row)
    }

    /// Stores a budget whose limits have changed, and checks again whether the tasks waiting for it can proceed. Also clears any
    /// pending or declined request for a higher limit, so that the budget can make a new one.
    pub(super) fn write_limits(&mut self, tenant: &str, id: &str, row: BudgetRow) -> ApplyResult<Outcome> {
        let row = BudgetRow { revision: self.revision, version: row.version + 1, question: None, declined: false, ..row };
        let outcome = with_row(Outcome::accepted(self.revision), &standing(&row));
        self.write_budget(tenant, id, row)?;
        self.budget_event(EventKind::BudgetPut, tenant, BudgetId(id).name());
        self.free(tenant, HeldBack::Budget, id);
        Ok(outcome)
    }

    /// Checks that `parent` exists, is not automatic, and can have `levels` levels of budgets below it without nesting too deep.
    fn check_parent(&self, tenant: &str, parent: &str, levels: usize) -> ApplyResult {
        match self.budgets_above(tenant, parent) {
            None => refuse(Refusal::UnknownBudget, "/parent", format!("there is no budget {parent}")),
            Some(above) if above.len() + levels > BUDGET_DEPTH_MAX => {
                refuse(Refusal::Invalid, "/parent", format!("budgets nest at most {BUDGET_DEPTH_MAX} deep"))
            }
            Some(_) if self.named_budget(tenant, parent).is_some_and(|row| row.is_automatic) => {
                refuse_for(Refusal::Invalid, "/parent", "automatic_parent", &[&parent])
            }
            Some(_) => Ok(()),
        }
    }

    pub(crate) fn delete_budget(&mut self, command: &DeleteBudget) -> ApplyResult<Outcome> {
        entity_name(&command.tenant, "/id", &command.id)?;
        let found = self.existing_budget(&command.tenant, &command.id);
        check(command.condition.as_ref(), found.as_deref().map(standing).as_ref(), "budget")?;
        let Some(row) = found else { return refuse(Refusal::NotFound, "", "the budget does not exist") };
        let prefix = key::tenant_scoped(&command.tenant, "");
        if let Some(part) = self.entities_of_party::<BudgetRow>(command.id.as_bytes(), &prefix).first() {
            let part = String::from_utf8_lossy(&part[prefix.len()..]).into_owned();
            return refuse(Refusal::WrongState, "", format!("the budget {part} is a part of it: delete that first"));
        }
        self.delete_automatic_budgets(&command.tenant, &command.id);
        Ok(self.remove_budget(&command.tenant, &command.id, &row))
    }

    fn remove_budget(&mut self, tenant: &str, id: &str, row: &BudgetRow) -> Outcome {
        self.set_named_budget(tenant, id, None);
        self.budget_event(EventKind::BudgetDeleted, tenant, id.to_owned());
        self.free(tenant, HeldBack::Budget, id);
        with_row(Outcome::accepted(self.revision), &standing(row))
    }

    /// Returns the budget's id followed by the ids of its ancestors, or `None` if the budget does not exist.
    fn budgets_above(&self, tenant: &str, id: &str) -> Option<Vec<String>> {
        let mut budgets = Vec::new();
        let mut next = id.to_owned();
        while !next.is_empty() {
            let row = self.named_budget(tenant, &next)?;
            budgets.push(std::mem::replace(&mut next, row.parent.clone()));
        }
        Some(budgets)
    }

    /// Rejects tasks whose budget does not exist or whose `max_cost` is invalid. Before machine version 9, this also rejects a
    /// task that has no cost estimate for one of the units (such as tokens) that its budget limits.
    pub(crate) fn check_budgets(&self, shape: Shape, specs: &[TaskSpec], tenant: &str, parent: &Funding) -> ApplyResult {
        let mut inherited_limits = parent.cost_limits.len();
        for (position, spec) in specs.iter().enumerate() {
            let named = spec.sharing.as_ref().map_or("", |sharing| &sharing.budget);
            let budget = if named.is_empty() { &parent.budget } else { named };
            if budget.is_empty() && inherited_limits == 0 && spec.sharing.is_none() {
                continue;
            }
            let at = shape.pointer(position);
            let cost_limits = check_max_cost(spec, &at, inherited_limits)?;
            if matches!(shape, Shape::Dag) && position == 0 {
                inherited_limits = cost_limits;
            }
            if budget.is_empty() && cost_limits == 0 {
                continue;
            }
            if spec.start.as_ref().is_some_and(|rules| rules.gang.is_some()) {
                return refuse(Refusal::Invalid, at + "/gang", "its members would hold what the others wait for in the budget");
            }
            let Some(budgets) = self.budgets_above(tenant, budget) else {
                if self.keeps_constraints() && budget == parent.budget && matches!(shape, Shape::Added { .. }) {
                    continue; // The child waits until its parent's budget is created again.
                }
                return refuse(Refusal::UnknownBudget, at + "/budget", format!("there is no budget {budget}"));
            };
            // A task that only waits for its children spends nothing, so it needs no estimate.
            for id in budgets.iter().filter(|_| spec.join.is_none() && !self.knows_cost_limits()) {
                let row = self.entity::<BudgetRow>(&key::tenant_scoped(tenant, id)).unwrap_or_default();
                if let Some(unit) = row.units.iter().find(|unit| amount_of(&spec.cost_estimate, &unit.name).is_none()) {
                    let detail = format!("the budget {id} counts {}: say how many the task may cost", unit.name);
                    return refuse(Refusal::CostEstimateNeeded, format!("{at}/cost_estimate/{}", unit.name), detail);
                }
            }
        }
        Ok(())
    }

    /// Describes a shortage for an error message.
    pub(super) fn shortage_text(&self, Shortage { budget, unit, left, needed, .. }: &Shortage) -> String {
        if !self.knows_cost_limits() {
            return format!("the budget {budget} has {left} {unit} left, {needed} are needed");
        }
        let text = |amount| amount_text(unit, amount, &self.machine.documents.settings().currency.0);
        let state = match *left {
            ..0 => format!("is exceeded by {}", text(-left)),
            _ => format!("has {} left, which is less than the estimate of {}", text(*left), text(i128::from(*needed))),
        };
        format!("{} {state}. Retry the task with a higher limit", BudgetId(budget).subject())
    }

    /// Checks whether the budgets have room to replace the reservation `old` with `new`. If not, returns the budget and unit
    /// (such as tokens) whose limit would be exceeded.
    pub(super) fn shortage(&self, tenant: &str, old: Option<&Reservation>, new: &Reservation) -> ApplyResult<Option<Shortage>> {
        let mut found: Option<Shortage> = None;
        for id in &new.budgets {
            // A budget that has since been deleted imposes no limit.
            let row = self.budget(tenant, id)?.unwrap_or_default();
            for unit in &row.units {
                let (has, wants) = (counted(old, unit), amount_of(&new.amounts, &unit.name).unwrap_or(0));
                let left = unit.left() + i128::from(has);
                if i128::from(wants) <= left {
                    continue;
                }
                let for_now = i128::from(unit.spent) + i128::from(wants) <= i128::from(unit.limit);
                // Several limits may be exceeded. A permanent shortage takes precedence over a temporary one, because the task
                // must then fail or ask for more instead of waiting.
                if found.as_ref().is_none_or(|short| short.for_now && !for_now) {
                    let (left, needed) = (left - i128::from(has), wants - has.min(wants));
                    found = Some(Shortage { budget: id.clone(), unit: unit.name.clone(), left, needed, for_now });
                }
            }
        }
        Ok(found)
    }

    /// Returns whether a queued task must have its budget checked again before it starts. That is the case if the budget is
    /// overspent in a unit (such as tokens) for which the task gave no estimate. The task reserved nothing in that unit, so
    /// without this check any number of such tasks could start after the budget is spent.
    pub(crate) fn lacks_cover(&self, row: &TaskRow) -> ApplyResult<bool> {
        let Some(reservation) = &row.reservation else { return Ok(false) };
        if !self.knows_cost_limits() || row.cancel_requested || row.suspect || resumes_over_budget(row) {
            return Ok(false);
        }
        let is_uncovered = |unit: &BudgetUnit| unit.spent > unit.limit && amount_of(&reservation.amounts, &unit.name).is_none();
        for id in &reservation.budgets {
            if self.budget(&row.tenant, id)?.is_some_and(|budget| budget.units.iter().any(is_uncovered)) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the reservation that the task needs if its budgets have room, and otherwise the reason that it is blocked. This
    /// does not reserve anything, but it may ask the budget's owner for a higher limit.
    pub(super) fn room_in_budget(&mut self, id: TaskId, row: &TaskRow) -> ApplyResult<Result<Option<Reservation>, Blocked>> {
        let budget = budget_of(row);
        if budget.is_empty() && row.cost_limits().is_empty() {
            return Ok(Ok(None));
        }
        let exhausted = |message| Blocked::Fails(TaskError { code: "budget_exhausted".into(), message, retryable: false });
        let Some(named) = self.budgets_above(&row.tenant, budget) else {
            if self.keeps_constraints() && !row.cancel_requested {
                return Ok(Err(Blocked::Waits((HeldBack::Budget, budget.to_owned()))));
            }
            return Ok(Err(exhausted(self.reworded(
                format!("there is no budget {budget} any more"),
                format!("the budget {budget} has been deleted. Create it again, and then retry the task"),
            ))));
        };
        let budgets = [row.cost_limits(), &named].concat();
        let mut reservation = Reservation { budgets, amounts: row.to_reserve(), revision: self.revision };
        if let Some(steps) = row.steps.as_ref().filter(|steps| !steps.needs.is_empty()) {
            let share = BudgetShare { least: steps.least_share.clone(), ..BudgetShare::default() };
            if !self.raise_to_share(row, &mut reservation, &steps.ceiling, &share, Some(queue_position(id, row)))? {
                self.raise_to_ceiling(&row.tenant, &mut reservation, None, &steps.ceiling, &[])?;
            }
        }
        Ok(match self.shortage(&row.tenant, None, &reservation)? {
            None => Ok(Some(reservation)),
            Some(short) if short.for_now || self.ask_owner(&row.tenant, &short) => {
                Err(Blocked::Waits((HeldBack::Budget, short.budget)))
            }
            Some(_) if resumes_over_budget(row) => Ok(Some(Reservation { amounts: Vec::new(), ..reservation })),
            Some(short) => Err(exhausted(self.shortage_text(&short))),
        })
    }

    /// Replaces the reservation `old` with `new` in all of their budgets, and applies `charge` to those budgets.
    pub(super) fn move_reservation(
        &mut self,
        tenant: &str,
        old: Option<&Reservation>,
        new: Option<&Reservation>,
        charge: Charge<'_>,
    ) -> ApplyResult {
        let Some(budgets) = new.or(old).map(|reservation| &reservation.budgets) else { return Ok(()) };
        for id in budgets {
            // Skip a budget that has since been deleted.
            let Some(before) = self.budget(tenant, id)? else { continue };
            let mut row = BudgetRow::clone(&before);
            for unit in &mut row.units {
                let Some(others) = unit.reserved.checked_sub(counted(old, unit)) else {
                    return broken(format!("budget {id}: more {} given back than were reserved", unit.name));
                };
                unit.reserved = others + counted(new, unit);
                unit.spent = unit.spent.saturating_add(amount_of(charge.amounts, &unit.name).unwrap_or(0)).min(AMOUNT_MAX);
            }
            self.split_charge((tenant, id), &before, &mut row, charge)?;
            if row != *before || !self.knows_cost_limits() {
                self.write_budget(tenant, id, row)?;
            }
        }
        Ok(())
    }

    /// Makes the reservation that [`StateContext::room_in_budget`] returned.
    pub(super) fn reserve(&mut self, row: &mut TaskRow, reservation: Option<Reservation>) -> ApplyResult {
        self.move_reservation(&row.tenant, None, reservation.as_ref(), Charge::default())?;
        row.reservation = reservation.map(Box::new);
        Ok(())
    }

    /// Increases the reservation of a running attempt, or rejects the command if the budget has no room. Returns false for a task
    /// without a budget, whose spending is unlimited.
    pub(crate) fn extend_reservation(&mut self, row: &mut TaskRow, cost: &[Amount]) -> ApplyResult<bool> {
        let Some(old) = &row.reservation else { return Ok(false) };
        let mut new = Reservation { revision: self.revision, ..Reservation::clone(old) };
        for Amount { name, amount } in cost {
            match new.amounts.iter_mut().find(|known| known.name == *name) {
                Some(known) => known.amount = known.amount.saturating_add(*amount).min(AMOUNT_MAX),
                None => new.amounts.push(Amount { name: name.clone(), amount: *amount }),
            }
        }
        if let Some(short) = self.shortage(&row.tenant, Some(old), &new)? {
            return refuse(Refusal::BudgetExhausted, format!("/cost/{}", short.unit), self.shortage_text(&short));
        }
        self.move_reservation(&row.tenant, Some(old), Some(&new), Charge::default())?;
        row.reservation = Some(new.into());
        Ok(true)
    }

    /// Releases the reservation of a finished attempt and charges its actual cost to the budget.
    pub(super) fn charge_budget(&mut self, id: TaskId, row: &mut TaskRow) -> ApplyResult {
        let Some(reservation) = row.reservation.take() else { return Ok(()) };
        let mut spent = Vec::new();
        if has_run(row) {
            spent.clone_from(&row.cost);
            let unreported = reservation.amounts.iter().filter(|a| amount_of(&row.cost, &a.name).is_none());
            spent.extend(unreported.filter(|_| row.steps.is_none()).cloned());
            self.measure_cost(row, &spent[row.cost.len()..]);
            if self.knows_cost_limits() {
                add_past_cost(row, &spent[row.cost.len()..]);
            }
        }
        let party = ConflictParty { task_id: id.to_vec(), epoch: row.epoch, name: row.finished_by.clone() };
        self.move_reservation(
            &row.tenant,
            Some(&reservation),
            None,
            Charge { amounts: &spent, task_type: &row.task_type, notes: &[] },
        )?;
        for budget in &reservation.budgets {
            self.record_overdraft(&row.tenant, budget, &spent, &party)?;
            self.free(&row.tenant, HeldBack::Budget, budget);
        }
        Ok(())
    }

    pub(super) fn record_overdraft(
        &mut self,
        tenant: &str,
        budget: &str,
        spent: &[Amount],
        party: &ConflictParty,
    ) -> ApplyResult {
        let Some(row) = self.budget(tenant, budget)? else { return Ok(()) };
        let over =
            row.units.iter().find(|unit| unit.spent > unit.limit && amount_of(spent, &unit.name).is_some_and(|cost| cost > 0));
        let Some(unit) = over else { return Ok(()) };
        let name = BudgetId(budget).name();
        let currency = &self.machine.documents.settings().currency.0;
        let text =
            |amount: u64| self.reworded(format!("{amount} {}", unit.name), amount_text(&unit.name, amount.into(), currency));
        let record = ConflictRow {
            kind: ConflictKind::Resource as i32,
            subject: if name == budget { format!("budget/{name}") } else { name.clone() },
            parties: vec![party.clone()],
            expected: format!("at most {} spent", text(unit.limit)),
            found: format!("{} spent", text(unit.spent)),
            why: "the attempt had cost more before it said so: nothing is reserved until there is room".into(),
            ..ConflictRow::default()
        };
        self.push_event_of(EventKind::BudgetOverdrawn, tenant, name.into_bytes());
        self.record_conflict(tenant, record)?;
        Ok(())
    }
}
