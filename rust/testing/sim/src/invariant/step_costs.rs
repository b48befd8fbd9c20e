//! Checks that the total cost charged for a task's steps is correct. Each paid call must be charged exactly once, at its reported
//! cost or, if it reported none, at its estimate
//! (invariants.md: step-settled-once).
//!
//! The checker keeps its own ledger from commands, outcomes and events. It tracks only tokens, because simulated tasks spend
//! nothing else.

use std::collections::{BTreeMap, BTreeSet};

use codec::TaskId;
use codec::command::{Amount, Body, StepId, StepRecord, StepState};
use codec::row::{Cf, HeldBack, Status, TaskRow};

use super::replay::Executed;
use super::rows::Rows;
use super::{Check, broken};

#[derive(Default)]
pub struct StepCosts {
    ledgers: BTreeMap<TaskId, Ledger>,
    touched: BTreeSet<TaskId>,
}

#[derive(Default)]
struct Ledger {
    spent: u64,
    /// The estimated cost of each unfinished paid call, keyed by step number and retry count. It is charged if the call reports
    /// no actual cost. The value is 0 while the call is still waiting for quota.
    open: BTreeMap<(u32, u32), u64>,
}

fn tokens(amounts: &[Amount]) -> Option<u64> {
    amounts.first().map(|tokens| tokens.amount)
}

fn call_of(step: Option<&StepId>, round: u32) -> (u32, u32) {
    (step.map_or(0, |step| step.n), round)
}

impl Ledger {
    fn settle(&mut self, record: &StepRecord) {
        if matches!(record.state(), StepState::Begun | StepState::Sleeping) {
            return;
        }
        let open = self.open.remove(&call_of(record.id.as_ref(), record.round));
        if open.is_some() || record.state() != StepState::Abandoned {
            self.spent += tokens(&record.cost).or(open.filter(|_| record.retry_after_ms == 0)).unwrap_or(0);
        }
    }
}

impl StepCosts {
    pub fn command(&mut self, executed: &Executed) {
        if let Some((id, ..)) = executed.on_steps().filter(|_| !executed.outcome.replayed) {
            self.touched.insert(id);
            let ledger = self.ledgers.entry(id).or_default();
            match (executed.accepted(), executed.outcome.step.as_ref().map(|step| step.held_back())) {
                (Some(Body::RecordSteps(command)), _) => command.steps.iter().for_each(|record| ledger.settle(record)),
                (Some(Body::BeginStep(begin)), Some(HeldBack::Not)) => {
                    ledger.open.insert(call_of(begin.id.as_ref(), begin.round), tokens(&begin.estimate).unwrap_or(0));
                }
                (Some(Body::BeginStep(begin)), Some(HeldBack::Quota)) => {
                    ledger.open.entry(call_of(begin.id.as_ref(), begin.round)).or_default();
                }
                _ => {}
            }
        }
        let of_tasks = executed.events.iter().filter(|event| event.kind().aggregate() == "task");
        for event in of_tasks.filter(|event| !Status::try_from(event.status).is_ok_and(Status::held)) {
            let Ok(id) = TaskId::from_slice(&event.id) else { continue };
            if let Some(ledger) = self.ledgers.get_mut(&id) {
                ledger.spent += std::mem::take(&mut ledger.open).into_values().sum::<u64>();
                self.touched.insert(id);
            }
        }
    }

    /// Checks the tasks that the last log entry changed.
    pub fn entry(&mut self, rows: &Rows) -> Check {
        for id in std::mem::take(&mut self.touched) {
            let Some(row) = rows.decoded::<TaskRow>(Cf::Task, &id.0) else { continue };
            let (settled, due) = (row.steps.and_then(|steps| tokens(&steps.spent)).unwrap_or(0), self.ledgers[&id].spent);
            if settled != due {
                return broken("no cost settled twice", format!("{settled} tokens were settled for {id}, its calls cost {due}"));
            }
        }
        Ok(())
    }
}
