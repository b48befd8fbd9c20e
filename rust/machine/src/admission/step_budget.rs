//! Reserves and charges the cost of steps in their task's budget. The rules are described in `steps::cost`.

use codec::command::Amount;
use codec::row::{ConflictParty, HeldBack, Reservation, TaskRow};
use codec::{Refusal, TaskId};

use crate::admission::budget::amount_of;
use crate::core::apply_context::{ApplyResult, refuse};
use crate::core::state_context::StateContext;

impl StateContext<'_> {
    /// Returns true if a step's estimated cost fits in the budget now, and false if it may fit later. Rejects the command if the
    /// cost can never fit.
    pub(crate) fn has_room_for_step(&self, row: &TaskRow, estimate: &[Amount]) -> ApplyResult<bool> {
        let Some(deposit) = &row.reservation else { return Ok(true) };
        let wanted = Reservation { budgets: deposit.budgets.clone(), amounts: estimate.to_vec(), revision: self.revision };
        match self.shortage(&row.tenant, Some(deposit), &wanted)? {
            None => Ok(true),
            Some(short) if short.for_now || self.budget_asks(&row.tenant, &short.budget) => Ok(false),
            Some(short) => refuse(Refusal::BudgetExhausted, format!("/estimate/{}", short.unit), self.shortage_text(&short)),
        }
    }

    /// Reserves a step's estimate after [`StateContext::has_room_for_step`] succeeded. Returns `None` if the task has no budget.
    pub(crate) fn reserve_for_step(&mut self, row: &mut TaskRow, estimate: &[Amount]) -> ApplyResult<Option<Reservation>> {
        let Some(budgets) = self.draw_on_deposit(row, estimate, &[])? else { return Ok(None) };
        let reservation = Reservation { budgets, amounts: estimate.to_vec(), revision: self.revision };
        self.move_reservation(&row.tenant, None, Some(&reservation), &[])?;
        Ok(Some(reservation))
    }

    /// Releases the reservation of a finished step and charges its actual cost to the budget.
    pub(crate) fn charge_step(
        &mut self,
        id: TaskId,
        row: &mut TaskRow,
        reserved: Option<&Reservation>,
        cost: &[Amount],
    ) -> ApplyResult {
        let budgets = match reserved {
            Some(reserved) => {
                self.move_reservation(&row.tenant, Some(reserved), None, cost)?;
                reserved.budgets.clone()
            }
            None => self.draw_on_deposit(row, cost, cost)?.unwrap_or_default(),
        };
        let party = ConflictParty { task_id: id.to_vec(), epoch: row.epoch, name: row.assigned_agent_id.clone() };
        for budget in &budgets {
            self.record_overdraft(&row.tenant, budget, cost, &party)?;
            self.free(&row.tenant, HeldBack::Budget, budget);
        }
        Ok(())
    }

    /// Reduces the task's reservation by up to `amounts` and charges `spent`. Returns the ids of the affected budgets.
    fn draw_on_deposit(&mut self, row: &mut TaskRow, amounts: &[Amount], spent: &[Amount]) -> ApplyResult<Option<Vec<String>>> {
        let Some(deposit) = &mut row.reservation else { return Ok(None) };
        let before = Reservation::clone(deposit);
        for own in &mut deposit.amounts {
            own.amount = own.amount.saturating_sub(amount_of(amounts, &own.name).unwrap_or(0));
        }
        self.move_reservation(&row.tenant, Some(&before), Some(deposit), spent)?;
        Ok(Some(before.budgets))
    }
}
