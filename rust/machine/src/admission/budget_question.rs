//! Budgets that ask their owner for a higher limit when they are exhausted, instead of failing their tasks.
//!
//! A budget has at most one open question, however many tasks are waiting. The command that answers the question checks all
//! waiting tasks again, in queue order.

use codec::command::{Amount, AnswerBudget};
use codec::row::{BudgetId, BudgetQuestion, BudgetRow, EventKind, HeldBack};
use codec::{Outcome, Refusal};

use crate::admission::budget::{Shortage, standing};
use crate::core::apply_context::{ApplyResult, refuse};
use crate::core::limits::AMOUNT_MAX;
use crate::core::state_context::StateContext;
use crate::state::entities::entity_name;
use crate::state::key::with_row;

impl StateContext<'_> {
    /// Emits an event about a change that may have opened or closed a budget's question, and signals the change.
    pub(super) fn budget_event(&mut self, kind: EventKind, tenant: &str, id: String) {
        self.push_event_of(kind, tenant, id.clone().into_bytes());
        self.signals.push(crate::Signal::Budget { tenant: tenant.to_owned(), id });
    }

    /// Returns whether tasks wait for a higher limit, instead of failing, when this budget is exhausted.
    pub(crate) fn budget_asks(&self, tenant: &str, id: &str) -> bool {
        self.named_budget(tenant, id).is_some_and(|row| row.asks && !row.declined)
    }

    /// Asks the budget's owner for the missing amount, unless a question is already open. Returns false if the budget is not
    /// configured to ask or its owner has declined.
    pub(super) fn ask_owner(&mut self, tenant: &str, short: &Shortage) -> bool {
        if !self.budget_asks(tenant, &short.budget) {
            return false;
        }
        if let Some(row) = self.named_budget(tenant, &short.budget).filter(|row| row.question.is_none()) {
            let missing = u64::try_from(i128::from(short.needed) - short.left).unwrap_or(AMOUNT_MAX);
            let question =
                BudgetQuestion { unit: short.unit.clone(), missing, revision: self.revision, asked_wall_us: self.wall_us };
            self.write_named_budget(tenant, &short.budget, BudgetRow { question: Some(question), ..BudgetRow::clone(&row) });
            self.budget_event(EventKind::BudgetExhausted, tenant, short.budget.clone());
        }
        true
    }

    pub(crate) fn answer_budget(&mut self, command: &AnswerBudget) -> ApplyResult<Outcome> {
        let (tenant, id) = (&command.tenant, &command.id);
        entity_name(tenant, "/id", id)?;
        let Some(row) = self.existing_budget(tenant, id) else {
            return refuse(Refusal::NotFound, "", "the budget does not exist");
        };
        match &row.question {
            None => return refuse(Refusal::WrongState, "", "the budget asks nothing"),
            Some(question) if ![0, question.revision].contains(&command.question) => {
                return refuse(Refusal::WrongState, "/question", "this question is answered: the budget asks another by now");
            }
            Some(_) => {}
        }
        if !command.raise_by.is_empty() {
            return self.change_limits(tenant, id, "/raise_by", &command.raise_by, u64::saturating_add);
        }
        self.write_named_budget(tenant, id, BudgetRow { question: None, declined: true, ..BudgetRow::clone(&row) });
        self.budget_event(EventKind::BudgetPut, tenant, id.clone());
        self.free(tenant, HeldBack::Budget, id);
        Ok(with_row(Outcome::accepted(self.revision), &standing(&row)))
    }

    /// Sets the limit of each unit named in `amounts` to `change(current_limit, amount)`.
    pub(crate) fn change_limits(
        &mut self,
        tenant: &str,
        id: &str,
        field: &str,
        amounts: &[Amount],
        change: fn(u64, u64) -> u64,
    ) -> ApplyResult<Outcome> {
        let found = self.budget(tenant, id)?;
        let shown = BudgetId(id).name();
        let Some(row) = found else {
            return refuse(Refusal::UnknownBudget, field, format!("there is no budget {shown}"));
        };
        let mut row = BudgetRow::clone(&row);
        for Amount { name, amount } in amounts {
            let Some(unit) = row.units.iter_mut().find(|unit| unit.name == *name) else {
                return refuse(Refusal::Invalid, format!("{field}/{name}"), format!("the budget {shown} counts no {name}"));
            };
            unit.limit = change(unit.limit, *amount).min(AMOUNT_MAX);
        }
        self.write_limits(tenant, id, row)
    }
}
