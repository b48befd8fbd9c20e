//! Reserves and charges the cost of steps in their task's budget. The rules are described in `steps::cost`.

use codec::command::{Amount, BeginStep, BudgetShare};
use codec::row::{ConflictParty, HeldBack, Reservation, TaskRow};
use codec::{Refusal, TaskId};

use crate::admission::budget::{amount_of, budget_of, counted};
use crate::admission::budget_split::Charge;
use crate::admission::queue::QueuePosition;
use crate::core::apply_context::{ApplyResult, refuse};
use crate::core::state_context::StateContext;

/// A step does not wait for other reservations once this percentage of the amount that it could reserve is free. Otherwise one
/// small reservation of a long task would hold back every call that needs the whole budget.
const ENOUGH_PERCENT: i128 = 75;
/// When a budget is divided among waiting tasks, the count of those tasks is capped at this number, to bound the work.
const SHARERS_MAX: usize = 128;

impl StateContext<'_> {
    /// Returns the amounts that a step is to reserve, which lie between its estimate and its ceiling.
    pub(crate) fn amounts_for_step(&self, row: &TaskRow, command: &BeginStep) -> ApplyResult<Vec<Amount>> {
        let budgets = row.reservation.as_ref().map(|deposit| deposit.budgets.clone()).unwrap_or_default();
        let mut wanted = Reservation { budgets, amounts: command.estimate.clone(), revision: self.revision };
        let share = command.share.as_ref();
        if !share.map_or(Ok(false), |share| self.raise_to_share(row, &mut wanted, &command.ceiling, share, None))? {
            self.raise_to_ceiling(&row.tenant, &mut wanted, row.reservation.as_deref(), &command.ceiling, &command.enclosing)?;
        }
        Ok(wanted.amounts)
    }

    /// Raises the amounts in `wanted` to the step's equal share of the budget. If `share.least` is empty or is more than the
    /// budget has free, it changes nothing and returns false.
    ///
    /// The budget is first divided among this task and the waiting tasks, and this task's share is then divided among its steps.
    /// If this task is in the queue, `position` is its place there, and only the tasks behind it are counted.
    pub(super) fn raise_to_share(
        &self,
        row: &TaskRow,
        wanted: &mut Reservation,
        ceiling: &[Amount],
        share: &BudgetShare,
        position: Option<QueuePosition>,
    ) -> ApplyResult<bool> {
        if share.least.is_empty() {
            return Ok(false);
        }
        let deposit = row.reservation.as_deref().filter(|_| position.is_none());
        let open = || row.steps.iter().flat_map(|steps| &steps.open).filter_map(|open| open.reservation.as_ref());
        let mut raised = wanted.amounts.clone();
        for Amount { name, amount } in &mut raised {
            let of = |amounts: &[Amount]| i128::from(amount_of(amounts, name).unwrap_or(0));
            let (least, own) = (of(&share.least), open().map(|one| of(&one.amounts)).sum::<i128>());
            let mut most = of(ceiling);
            for id in &wanted.budgets {
                let budget = self.budget(&row.tenant, id)?.unwrap_or_default();
                let Some(unit) = budget.units.iter().find(|unit| unit.name == *name) else { continue };
                let free = unit.left() + i128::from(counted(deposit, unit));
                if free < least {
                    return Ok(false);
                }
                let tasks = 1 + self.count_waiting(&row.tenant, HeldBack::Budget, id, position, SHARERS_MAX) as i128;
                let part = ((free + own) / tasks - of(&share.spared)) / (1 + i128::from(share.siblings));
                most = most.min(free).min(part.max(least));
            }
            *amount = u64::try_from(most).unwrap_or(0).max(*amount);
        }
        wanted.amounts = raised;
        Ok(true)
    }

    /// Returns whether the step could get more than `reserved` by waiting until the other reservations have ended.
    pub(crate) fn could_reserve_more(&self, row: &TaskRow, reserved: &[Amount], command: &BeginStep) -> ApplyResult<bool> {
        for Amount { name, amount } in reserved {
            let of = |amounts: &[Amount]| i128::from(amount_of(amounts, name).unwrap_or(0));
            let mut attainable = of(&command.ceiling);
            for id in row.reservation.iter().flat_map(|deposit| &deposit.budgets) {
                if let Some(unit) = self.budget(&row.tenant, id)?.unwrap_or_default().units.iter().find(|unit| unit.name == *name)
                {
                    attainable = attainable.min(i128::from(unit.limit) - i128::from(unit.spent) - of(&command.enclosing));
                }
            }
            if i128::from(*amount) < attainable {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Raises each amount towards its ceiling, as far as the budgets allow once the other reservations are released.
    pub(super) fn raise_to_ceiling(
        &self,
        tenant: &str,
        wanted: &mut Reservation,
        deposit: Option<&Reservation>,
        ceiling: &[Amount],
        enclosing: &[Amount],
    ) -> ApplyResult {
        for Amount { name, amount } in &mut wanted.amounts {
            let Some(most) = amount_of(ceiling, name).map(i128::from) else { continue };
            let (mut attainable, mut free, held) = (most, most, i128::from(amount_of(enclosing, name).unwrap_or(0)));
            for id in &wanted.budgets {
                let budget = self.budget(tenant, id)?.unwrap_or_default();
                if let Some(unit) = budget.units.iter().find(|unit| unit.name == *name) {
                    attainable = attainable.min(i128::from(unit.limit) - i128::from(unit.spent) - held);
                    free = free.min(unit.left() + i128::from(counted(deposit, unit)));
                }
            }
            let raised = if free * 100 >= attainable * ENOUGH_PERCENT { free } else { attainable };
            *amount = u64::try_from(raised).unwrap_or(0).max(*amount);
        }
        Ok(())
    }

    /// Returns true if a step's estimated cost fits in the budget now, and false if it may fit later. Rejects the command if the
    /// cost can never fit.
    pub(crate) fn has_room_for_step(&self, row: &TaskRow, estimate: &[Amount]) -> ApplyResult<bool> {
        let Some(deposit) = &row.reservation else { return Ok(true) };
        let is_deleted = !budget_of(row).is_empty() && self.budget(&row.tenant, budget_of(row))?.is_none();
        if is_deleted && self.keeps_constraints() && !estimate.is_empty() {
            return Ok(false);
        }
        let wanted = Reservation { budgets: deposit.budgets.clone(), amounts: estimate.to_vec(), revision: self.revision };
        match self.shortage(&row.tenant, Some(deposit), &wanted)? {
            None => Ok(true),
            Some(short) if short.for_now || self.budget_asks(&row.tenant, &short.budget) => Ok(false),
            Some(short) => refuse(Refusal::BudgetExhausted, format!("/estimate/{}", short.unit), self.shortage_text(&short)),
        }
    }

    /// Returns whether the task must call `BeginStep` even for a step without an estimate, because a budget is overdrawn. A task
    /// that cleans up or may resume over its budget is told only when it has paid for something again.
    pub(crate) fn must_stop_spending(&self, row: &TaskRow, has_paid: bool) -> ApplyResult<bool> {
        let is_excused = !has_paid && (row.cancel_requested || row.resume_over_budget);
        if is_excused || !self.reports_overdrafts() {
            return Ok(false);
        }
        for id in row.reservation.iter().flat_map(|deposit| &deposit.budgets) {
            if self.budget(&row.tenant, id)?.is_some_and(|budget| budget.units.iter().any(|unit| unit.spent > unit.limit)) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Reserves a step's estimate after [`StateContext::has_room_for_step`] succeeded. Returns `None` if the task has no budget.
    pub(crate) fn reserve_for_step(&mut self, row: &mut TaskRow, estimate: &[Amount]) -> ApplyResult<Option<Reservation>> {
        let Some(budgets) = self.draw_on_deposit(row, estimate, &[], &[])? else { return Ok(None) };
        let reservation = Reservation { budgets, amounts: estimate.to_vec(), revision: self.revision };
        self.move_reservation(&row.tenant, None, Some(&reservation), Charge::default())?;
        Ok(Some(reservation))
    }

    /// Releases the reservation of a finished step and charges its actual cost to the budget.
    pub(crate) fn charge_step(
        &mut self,
        id: TaskId,
        row: &mut TaskRow,
        reserved: Option<&Reservation>,
        cost: &[Amount],
        notes: &[u8],
    ) -> ApplyResult {
        let budgets = match reserved {
            Some(reserved) => {
                self.move_reservation(
                    &row.tenant,
                    Some(reserved),
                    None,
                    Charge { amounts: cost, task_type: &row.task_type, notes },
                )?;
                reserved.budgets.clone()
            }
            None => self.draw_on_deposit(row, cost, cost, notes)?.unwrap_or_default(),
        };
        let party = ConflictParty { task_id: id.to_vec(), epoch: row.epoch, name: row.assigned_agent_id.clone() };
        for budget in &budgets {
            self.record_overdraft(&row.tenant, budget, cost, &party)?;
            self.free(&row.tenant, HeldBack::Budget, budget);
        }
        Ok(())
    }

    /// Reduces the task's reservation by up to `amounts` and charges `spent`. Returns the ids of the affected budgets.
    fn draw_on_deposit(
        &mut self,
        row: &mut TaskRow,
        amounts: &[Amount],
        spent: &[Amount],
        notes: &[u8],
    ) -> ApplyResult<Option<Vec<String>>> {
        let Some(deposit) = &mut row.reservation else { return Ok(None) };
        let before = Reservation::clone(deposit);
        for own in &mut deposit.amounts {
            own.amount = own.amount.saturating_sub(amount_of(amounts, &own.name).unwrap_or(0));
        }
        self.move_reservation(
            &row.tenant,
            Some(&before),
            Some(deposit),
            Charge { amounts: spent, task_type: &row.task_type, notes },
        )?;
        Ok(Some(before.budgets))
    }
}
