//! A call as a transaction: room in a quota and in the budget before it, and what it cost after it.
//!
//! What always holds (invariants.md: step-settled-once):
//! * what a step has taken stands in its task's row until one command gives it back: its record, or the end of its attempt;
//! * a call that was allowed to begin costs its estimate in each unit that it does not report, and one that was not costs nothing;
//! * steps draw on what their task has reserved before they draw on the budget, so a task never waits for itself;
//! * a turn in a quota's rate is taken in advance, so calls begin in the order in which they asked, each after one wait.

use codec::command::{Amount, BeginStep, StepId, StepRecord, StepState};
use codec::row::{HeldBack, OpenStep};
use codec::{Outcome, Refusal, StepOutcome, TaskId};

use crate::admission::budget::amount_of;
use crate::core::apply_context::{ApplyContext, Step, refuse};
use crate::core::limits::{AMOUNT_MAX, COST_UNITS_MAX, NAME_BYTES_MAX, OPEN_STEPS_MAX};
use crate::steps::record::{HELD, check_step_id};
use crate::tasks::attempts::AttemptRef;

pub(super) fn check_amounts(amounts: &[Amount], field: &str) -> Step {
    if amounts.len() > COST_UNITS_MAX || amounts.iter().any(|one| one.name.len() > NAME_BYTES_MAX || one.amount > AMOUNT_MAX) {
        return refuse(Refusal::Invalid, field, format!("at most {COST_UNITS_MAX} units, each up to {AMOUNT_MAX}"));
    }
    if amounts.iter().enumerate().any(|(at, one)| amount_of(&amounts[..at], &one.name).is_some()) {
        return refuse(Refusal::Invalid, field, "each unit is named once");
    }
    Ok(())
}

/// Adds to sums by unit. Units beyond the limit are not summed up; budgets count them all the same.
fn add(sums: &mut Vec<Amount>, amounts: &[Amount]) {
    for Amount { name, amount } in amounts {
        match sums.binary_search_by(|sum| sum.name.cmp(name)) {
            Ok(at) => sums[at].amount = sums[at].amount.saturating_add(*amount).min(AMOUNT_MAX),
            Err(at) if sums.len() < COST_UNITS_MAX => sums.insert(at, Amount { name: name.clone(), amount: *amount }),
            Err(_) => {}
        }
    }
}

fn held_back(why: HeldBack, wait_us: u64) -> StepOutcome {
    StepOutcome { held_back: why as i32, wait_ms: wait_us.div_ceil(1_000), ..StepOutcome::default() }
}

impl ApplyContext<'_> {
    /// `replayed` in the answer: the step is recorded, and must not run.
    pub(crate) fn begin_step(&mut self, command: &BeginStep) -> Step<Outcome> {
        let claim = AttemptRef { task_id: &command.task_id, epoch: command.epoch, agent_id: &command.agent_id };
        let id = self.check_steps(claim, &HELD, Some(command.generation))?;
        let step = check_step_id(command.id.as_ref(), "")?;
        check_amounts(&command.estimate, "/estimate")?;
        if self.find_step(id, step)?.is_some_and(|found| found.state() != StepState::Begun) {
            return self.answer_steps(id, true, StepOutcome::default());
        }
        let mut open = match self.take_open_step(id, step, command.round)? {
            Some(open) => open,
            None => match self.open_step(id, command)? {
                Ok(open) => open,
                Err(waits) => return self.answer_steps(id, false, waits),
            },
        };
        let (row, state) = self.task_and_state(id)?;
        let outcome = match state.start_call(&row.tenant, &mut open) {
            Ok(()) => StepOutcome::default(),
            Err(wait_us) => held_back(HeldBack::Quota, wait_us),
        };
        self.steps_of(id)?.open.push(open);
        self.answer_steps(id, false, outcome)
    }

    fn take_open_step(&mut self, id: TaskId, step: &StepId, round: u32) -> Step<Option<OpenStep>> {
        let open = &mut self.steps_of(id)?.open;
        let at = open.iter().position(|open| open.id.as_ref() == Some(step) && open.round == round);
        Ok(at.map(|at| open.remove(at)))
    }

    /// Takes room in the budget and a turn in the quota; or nothing, and says what to wait for.
    fn open_step(&mut self, id: TaskId, command: &BeginStep) -> Step<Result<OpenStep, StepOutcome>> {
        if self.steps_of(id)?.open.len() >= OPEN_STEPS_MAX {
            return refuse(Refusal::TooMany, "", format!("an attempt has at most {OPEN_STEPS_MAX} calls under way"));
        }
        let (row, state) = self.task_and_state(id)?;
        if let Some(wait_us) = state.beyond_quota_queue_us(&row.tenant, &command.quota, &command.estimate)? {
            return Ok(Err(held_back(HeldBack::Quota, wait_us)));
        }
        if !state.has_room_for_step(row, &command.estimate)? {
            return Ok(Err(held_back(HeldBack::Budget, 0)));
        }
        let mut open = OpenStep {
            id: command.id.clone(),
            round: command.round,
            estimate: command.estimate.clone(),
            reservation: state.reserve_for_step(row, &command.estimate)?,
            quota: command.quota.clone(),
            ..OpenStep::default()
        };
        state.take_quota_turn(row, &mut open)?;
        self.steps_of(id)?.needs.clear();
        Ok(Ok(open))
    }

    /// Settles a step that has ended, whether or not it had taken room; what it cost.
    pub(super) fn settle_step(&mut self, id: TaskId, step: &StepId, record: &StepRecord) -> Step<Vec<Amount>> {
        let open = self.take_open_step(id, step, record.round)?;
        if mutant::active("step-settled-twice") {
            let again = open.iter().map(|open| OpenStep { reservation: None, quota: String::new(), ..open.clone() });
            self.steps_of(id)?.open.extend(again);
        }
        // Without a row, only what it has taken tells a repeated request from the first.
        if open.is_none() && (record.state() == StepState::Abandoned || record.cost.is_empty()) {
            return Ok(Vec::new());
        }
        let open = open.unwrap_or_default();
        if record.retry_after_ms > 0 {
            let (row, state) = self.task_and_state(id)?;
            state.close_quota(&row.tenant, &open.quota, record.retry_after_ms);
        }
        self.settle(id, &open, &record.cost, record.retry_after_ms == 0)
    }

    /// `by_estimate`: a unit that is not reported cost its estimate, if the call had begun.
    fn settle(&mut self, id: TaskId, open: &OpenStep, reported: &[Amount], by_estimate: bool) -> Step<Vec<Amount>> {
        let mut cost = reported.to_vec();
        if by_estimate && open.is_running {
            cost.extend(open.estimate.iter().filter(|unit| amount_of(reported, &unit.name).is_none()).cloned());
        }
        let (row, state) = self.task_and_state(id)?;
        state.charge_step(id, row, open.reservation.as_ref(), &cost)?;
        state.end_call(&row.tenant, open, &cost)?;
        add(&mut self.steps_of(id)?.spent, &cost);
        Ok(cost)
    }

    /// The attempt is over: nobody will report on its calls.
    pub(crate) fn settle_open_steps(&mut self, id: TaskId) -> Step {
        let Some(steps) = &mut self.task(id)?.steps else { return Ok(()) };
        for open in std::mem::take(&mut steps.open) {
            let cost = self.settle(id, &open, &[], true)?;
            add(&mut self.steps_of(id)?.lost, &cost);
        }
        Ok(())
    }
}
