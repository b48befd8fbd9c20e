//! Tracks the budgets of all tenants that are waiting for an answer, for the inbox and the `budget_questions` alert.

use std::collections::{BTreeMap, BTreeSet};

use codec::row::BudgetQuestion;
use machine::{Machine, Signal};
use parking_lot::Mutex;

/// A budget's tenant and name.
type Name = (String, String);

#[derive(Debug, Default)]
struct Questions {
    open: BTreeMap<Name, BudgetQuestion>,
    /// The open questions that [`BudgetQuestions::read`] has not returned yet.
    unreported: BTreeSet<Name>,
}

impl Questions {
    fn update(&mut self, name: Name, question: Option<&BudgetQuestion>) {
        match question {
            Some(question) if self.open.get(&name) == Some(question) => {}
            Some(question) => {
                self.open.insert(name.clone(), question.clone());
                self.unreported.insert(name);
            }
            None => {
                self.open.remove(&name);
                self.unreported.remove(&name);
            }
        }
    }
}

/// The apply thread writes the questions and any thread can read them.
#[derive(Debug, Default)]
pub struct BudgetQuestions(Mutex<Questions>);

impl BudgetQuestions {
    pub fn load(&self, machine: &Machine) {
        let mut questions = Questions::default();
        for (tenant, id, question) in machine.budget_questions() {
            questions.update((tenant.to_owned(), id.to_owned()), Some(question));
        }
        *self.0.lock() = questions;
    }

    pub fn observe(&self, signals: &[Signal], machine: &Machine) {
        for signal in signals {
            if let Signal::Budget { tenant, id } = signal {
                self.0.lock().update((tenant.clone(), id.clone()), machine.budget_question(tenant, id));
            }
        }
    }

    pub fn of_tenant(&self, tenant: &str, start: &str, limit: usize) -> Vec<String> {
        let questions = self.0.lock();
        let names = questions.open.range((tenant.to_owned(), start.to_owned())..).map(|(name, _)| name);
        names.take_while(|(owner, _)| owner == tenant).take(limit).map(|(_, id)| id.clone()).collect()
    }

    /// Returns the number of open questions, and those among them that no earlier call has returned, as (tenant, budget,
    /// unit, missing amount).
    pub fn read(&self) -> (usize, Vec<(String, String, String, u64)>) {
        let mut questions = self.0.lock();
        let new = std::mem::take(&mut questions.unreported).into_iter().filter_map(|name| {
            let question = questions.open.get(&name)?;
            Some((name.0, name.1, question.unit.clone(), question.missing))
        });
        (questions.open.len(), new.collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_open_question_is_reported_once() {
        let questions = BudgetQuestions::default();
        let update = |tenant: &str, revision: Option<u64>| {
            let asked = |revision| BudgetQuestion { unit: "tokens".into(), missing: 5, revision, asked_wall_us: 0 };
            questions.0.lock().update((tenant.into(), "b".into()), revision.map(asked).as_ref());
        };
        let of_red = vec![("red".to_owned(), "b".to_owned(), "tokens".to_owned(), 5)];
        update("red", Some(1));
        update("blue", Some(2));
        update("blue", None);
        assert_eq!(questions.read(), (1, of_red.clone()));
        update("red", Some(1));
        assert_eq!(questions.read(), (1, Vec::new()));
        update("red", Some(3));
        assert_eq!(questions.read(), (1, of_red));
        update("red", None);
        assert_eq!(questions.read(), (0, Vec::new()));
    }
}
