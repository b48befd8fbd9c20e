//! A budget that asks its owner for more instead of failing its tasks.
//!
//! What always holds: it has one question at a time, however many tasks wait; the command that answers looks at all of them in
//! the order of their turns.

use codec::command::{Amount, AnswerBudget};
use codec::row::{BudgetQuestion, BudgetRow, EventKind, HeldBack, key};
use codec::{Outcome, Refusal};

use crate::admission::budget::{Shortage, standing};
use crate::core::apply_context::{Step, refuse};
use crate::core::limits::AMOUNT_MAX;
use crate::core::state_context::StateContext;
use crate::state::entities::entity_name;
use crate::state::key::with_row;

impl StateContext<'_> {
    /// Whether tasks wait for more when the budget is exhausted.
    pub(super) fn budget_asks(&self, tenant: &str, id: &str) -> bool {
        self.entity::<BudgetRow>(&key::tenant_scoped(tenant, id)).is_some_and(|row| row.asks && !row.declined)
    }

    /// Asks for what is missing, unless the budget has asked already; false if it does not ask.
    pub(super) fn ask_owner(&mut self, tenant: &str, short: &Shortage) -> bool {
        if !self.budget_asks(tenant, &short.budget) {
            return false;
        }
        let name = key::tenant_scoped(tenant, &short.budget);
        if let Some(row) = self.entity::<BudgetRow>(&name).filter(|row| row.question.is_none()) {
            let missing = u64::try_from(i128::from(short.needed) - short.left).unwrap_or(AMOUNT_MAX);
            let question =
                BudgetQuestion { unit: short.unit.clone(), missing, revision: self.revision, asked_wall_us: self.wall_us };
            self.upsert(name, BudgetRow { question: Some(question), ..BudgetRow::clone(&row) });
            self.push_event_of(EventKind::BudgetExhausted, tenant, short.budget.clone().into_bytes());
        }
        true
    }

    pub(crate) fn answer_budget(&mut self, command: &AnswerBudget) -> Step<Outcome> {
        let (tenant, id) = (&command.tenant, &command.id);
        let name = entity_name(tenant, "/id", id)?;
        let Some(row) = self.entity::<BudgetRow>(&name) else {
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
        self.upsert(name, BudgetRow { question: None, declined: true, ..BudgetRow::clone(&row) });
        self.push_event_of(EventKind::BudgetPut, tenant, id.clone().into_bytes());
        self.free(tenant, HeldBack::Budget, id);
        Ok(with_row(Outcome::accepted(self.revision), &standing(&row)))
    }

    /// Gives each named unit the limit that `change` makes of the one it has and the amount.
    pub(crate) fn change_limits(
        &mut self,
        tenant: &str,
        id: &str,
        field: &str,
        amounts: &[Amount],
        change: fn(u64, u64) -> u64,
    ) -> Step<Outcome> {
        let Some(row) = self.entity::<BudgetRow>(&key::tenant_scoped(tenant, id)) else {
            return refuse(Refusal::UnknownBudget, field, format!("there is no budget {id}"));
        };
        let mut row = BudgetRow::clone(&row);
        for Amount { name, amount } in amounts {
            let Some(unit) = row.units.iter_mut().find(|unit| unit.name == *name) else {
                return refuse(Refusal::Invalid, format!("{field}/{name}"), format!("the budget {id} counts no {name}"));
            };
            unit.limit = change(unit.limit, *amount).min(AMOUNT_MAX);
        }
        Ok(self.write_limits(tenant, id, row))
    }
}
