//! Accounting for steps: reserves quota and budget before a call starts, and charges the actual cost afterwards.
//!
//! Invariants (invariants.md: step-settled-once):
//! * A step's reservation is stored in its task's row until exactly one command settles it, either by recording the step or by
//!   ending the attempt.
//! * A call that was allowed to start is charged its estimate for each unit that it does not report. A call that was not allowed
//!   to start costs nothing.
//! * A call with a ceiling reserves more than its estimate, so that it can limit its cost to the reserved amount.
//! * Steps draw on their task's reservation before drawing on the budget, so a task never waits for itself.
//! * A call books its turn in a quota's rate in advance, so calls start in the order in which they asked and each waits only
//!   once.

use codec::command::{Amount, BeginStep, StepId, StepRecord, StepState};
use codec::row::{HeldBack, OpenStep};
use codec::{Outcome, Refusal, StepOutcome, TaskId};

use crate::admission::budget::amount_of;
use crate::core::apply_context::{ApplyContext, ApplyResult, refuse};
use crate::core::limits::{AMOUNT_MAX, COST_UNITS_MAX, NAME_BYTES_MAX, OPEN_STEPS_MAX};
use crate::steps::record::{HELD, check_step_id};
use crate::tasks::attempts::AttemptRef;

pub(crate) fn check_amounts(amounts: &[Amount], field: &str) -> ApplyResult {
    if amounts.len() > COST_UNITS_MAX || amounts.iter().any(|one| one.name.len() > NAME_BYTES_MAX || one.amount > AMOUNT_MAX) {
        return refuse(Refusal::Invalid, field, format!("at most {COST_UNITS_MAX} units, each up to {AMOUNT_MAX}"));
    }
    if amounts.iter().enumerate().any(|(at, one)| amount_of(&amounts[..at], &one.name).is_some()) {
        return refuse(Refusal::Invalid, field, "each unit is named once");
    }
    Ok(())
}

/// Adds `amounts` to per-unit totals. Units beyond `COST_UNITS_MAX` are left out of the totals, but budgets still count them.
pub(crate) fn add_amounts(sums: &mut Vec<Amount>, amounts: &[Amount]) {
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
    /// Reserves budget and quota for a step. If the response has `replayed` set, the step is already recorded and must not run
    /// again.
    pub(crate) fn begin_step(&mut self, command: &BeginStep) -> ApplyResult<Outcome> {
        let claim = AttemptRef { task_id: &command.task_id, epoch: command.epoch, agent_id: &command.agent_id };
        let id = self.check_steps(claim, &HELD, Some(command.generation))?;
        let step = check_step_id(command.id.as_ref(), "")?;
        check_amounts(&command.estimate, "/estimate")?;
        check_amounts(&command.ceiling, "/ceiling")?;
        if self.find_step(id, step)?.is_some_and(|found| !matches!(found.state(), StepState::Begun | StepState::Open)) {
            return self.answer_steps(id, true, StepOutcome::default());
        }
        let mut open = match self.take_open_step(id, step, command.round)? {
            Some(open) => open,
            None => match self.open_step(id, command)? {
                Ok(open) => open,
                Err(waits) => return self.answer_steps(id, false, waits),
            },
        };
        if !open.is_running {
            open.borrows = command.borrows;
        }
        let outcome = match self.start_call(id, &mut open)? {
            Ok(()) if command.ceiling.is_empty() => StepOutcome::default(),
            Ok(()) => {
                let reserved = open.reservation.as_ref().map_or(&command.ceiling, |reservation| &reservation.amounts).clone();
                let (row, state) = self.task_and_state(id)?;
                let is_share = command.share.is_some() && state.could_reserve_more(row, &reserved, command)?;
                StepOutcome { reserved, is_share, ..StepOutcome::default() }
            }
            Err(wait_us) => held_back(HeldBack::Quota, wait_us),
        };
        self.steps_of(id)?.open.push(open);
        self.answer_steps(id, false, outcome)
    }

    fn take_open_step(&mut self, id: TaskId, step: &StepId, round: u32) -> ApplyResult<Option<OpenStep>> {
        let open = &mut self.steps_of(id)?.open;
        let at = open.iter().position(|open| open.id.as_ref() == Some(step) && open.round == round);
        Ok(at.map(|at| open.remove(at)))
    }

    /// Reserves a step's estimated cost in the budget, and a start time within the quota's rate limits. If either has no room,
    /// reserves nothing and returns the reason that the step must wait.
    fn open_step(&mut self, id: TaskId, command: &BeginStep) -> ApplyResult<Result<OpenStep, StepOutcome>> {
        if self.steps_of(id)?.open.len() >= OPEN_STEPS_MAX {
            return refuse(Refusal::TooMany, "", format!("an attempt has at most {OPEN_STEPS_MAX} calls under way"));
        }
        let (row, state) = self.task_and_state(id)?;
        if let Some(wait_us) = state.beyond_quota_queue_us(&row.tenant, &command.quota, &command.estimate)? {
            return Ok(Err(held_back(HeldBack::Quota, wait_us)));
        }
        let amounts = state.amounts_for_step(row, command)?;
        if !state.has_room_for_step(row, &amounts)? {
            return Ok(Err(held_back(HeldBack::Budget, 0)));
        }
        let mut open = OpenStep {
            id: command.id.clone(),
            round: command.round,
            estimate: command.estimate.clone(),
            reservation: state.reserve_for_step(row, &amounts)?,
            quota: command.quota.clone(),
            ..OpenStep::default()
        };
        state.take_quota_turn(row, &mut open)?;
        self.steps_of(id)?.needs.clear();
        Ok(Ok(open))
    }

    /// Charges the actual cost of a finished step to its budget and quota, releases any reservation that it had, and returns the
    /// cost.
    pub(super) fn settle_step(&mut self, id: TaskId, step: &StepId, record: &StepRecord) -> ApplyResult<Vec<Amount>> {
        let cost = self.charge_record(id, step, record)?;
        if record.state() == StepState::Abandoned && self.state.shows_abandoned_costs() {
            let charged: Vec<Amount> = cost.iter().filter(|unit| unit.amount > 0).cloned().collect();
            add_amounts(&mut self.steps_of(id)?.lost, &charged);
        }
        let success = record.state().has_outcome().then(|| record.state() == StepState::Completed);
        let notes = record.entry.as_ref().map(|entry| entry.notes.clone()).unwrap_or_default();
        self.measure(id, crate::Measure::Step(crate::StepMeasure { success, cost: cost.clone(), notes }.into()))?;
        Ok(cost)
    }

    fn charge_record(&mut self, id: TaskId, step: &StepId, record: &StepRecord) -> ApplyResult<Vec<Amount>> {
        let open = self.take_open_step(id, step, record.round)?;
        if mutant::active("step-settled-twice") {
            let again = open.iter().map(|open| OpenStep { reservation: None, quota: String::new(), ..open.clone() });
            self.steps_of(id)?.open.extend(again);
        }
        // A failed try of a step (`Abandoned`) is not recorded, so its reservation is the only sign that it has not been charged
        // yet. If there is no reservation, this request is a duplicate and must not be charged again.
        if open.is_none() && (record.state() == StepState::Abandoned || record.cost.is_empty()) {
            return Ok(Vec::new());
        }
        let open = open.unwrap_or_default();
        if record.retry_after_ms > 0 {
            let (row, state) = self.task_and_state(id)?;
            state.close_quota(&row.tenant, &open.quota, record.retry_after_ms);
        }
        let notes = record.entry.as_ref().map_or(&[][..], |entry| &entry.notes);
        self.settle(id, &open, &record.cost, record.retry_after_ms == 0, notes)
    }

    /// Charges a step's cost and releases its reservation. If `by_estimate` is set and the step had started, the estimate is
    /// charged for any unit (such as tokens) that is missing from `reported`.
    fn settle(
        &mut self,
        id: TaskId,
        open: &OpenStep,
        reported: &[Amount],
        by_estimate: bool,
        notes: &[u8],
    ) -> ApplyResult<Vec<Amount>> {
        let mut cost = reported.to_vec();
        if by_estimate && open.is_running {
            cost.extend(open.estimate.iter().filter(|unit| amount_of(reported, &unit.name).is_none()).cloned());
        }
        let (row, state) = self.task_and_state(id)?;
        state.charge_step(id, row, open.reservation.as_ref(), &cost, notes)?;
        state.end_call(&row.tenant, open, &cost)?;
        add_amounts(&mut self.steps_of(id)?.spent, &cost);
        Ok(cost)
    }

    /// Charges and releases the reservations of the steps that were still in progress when an attempt ended, because their
    /// results will never be reported.
    pub(crate) fn settle_open_steps(&mut self, id: TaskId) -> ApplyResult {
        let Some(steps) = &mut self.task(id)?.steps else { return Ok(()) };
        for open in std::mem::take(&mut steps.open) {
            let cost = self.settle(id, &open, &[], true, &[])?;
            self.measure_cost(id, &cost)?;
            add_amounts(&mut self.steps_of(id)?.lost, &cost);
        }
        Ok(())
    }
}
