//! An attempt records steps, or forgets them.
//!
//! What always holds (invariants.md: step-recorded-once): only the attempt that holds the task writes a step; a step that has its
//! result or its error is never written again, and what it cost is settled by the command that records it.

use codec::command::{ForgetSteps, KeyRead, RecordSteps, StepId, StepRecord, StepState};
use codec::row::{Cf, EventKind, STEPS_LABEL, Status, StepRow, TaskError, ValueKind, key};
use codec::{Outcome, Refusal, StepOutcome, TaskId};

use crate::core::apply_context::{ApplyContext, Step, refuse};
use crate::core::limits::{
    DURATION_MS_MAX, KEY_BYTES_MAX, MESSAGE_BYTES_MAX, NAME_BYTES_MAX, READS_MAX, STEP_BYTES_MAX, STEP_RESULT_BYTES_MAX,
    STEPS_MAX,
};
use crate::steps::cost::check_amounts;
use crate::steps::rows::has_room;
use crate::tasks::attempts::{AttemptRef, cut};
use crate::tasks::task::status_of;

/// A task that is being cancelled still records what it has paid for, and what it does to tidy up.
pub(super) const HELD: [Status; 3] = [Status::Assigned, Status::Running, Status::Cancelling];

/// The step's identity, if it is one; `at` is its place in the request.
pub(super) fn check_step_id<'a>(step: Option<&'a StepId>, at: &str) -> Step<&'a StepId> {
    match step {
        Some(step) if step.key.len() > NAME_BYTES_MAX => {
            refuse(Refusal::Invalid, format!("{at}/key"), format!("at most {NAME_BYTES_MAX} bytes"))
        }
        Some(step) if (1..=NAME_BYTES_MAX).contains(&step.name.len()) => Ok(step),
        _ => refuse(Refusal::Invalid, format!("{at}/name"), format!("must have 1 to {NAME_BYTES_MAX} bytes")),
    }
}

pub(super) fn check_reads(reads: &[KeyRead]) -> Step {
    if reads.len() > READS_MAX || reads.iter().any(|read| read.key.len() > KEY_BYTES_MAX) {
        return refuse(Refusal::Invalid, "/read_revisions", format!("at most {READS_MAX} keys of {KEY_BYTES_MAX} bytes"));
    }
    Ok(())
}

pub(super) fn too_many_steps() -> String {
    let way_out = "save a checkpoint with forget_steps, or give a part of the work to a child";
    format!("a task keeps at most {STEPS_MAX} steps and {} MiB of them: {way_out}", STEP_BYTES_MAX >> 20)
}

impl ApplyContext<'_> {
    /// The task, running from now, if this attempt may change its steps. `generation` is the one that the attempt counts in.
    pub(super) fn check_steps(&mut self, claim: AttemptRef<'_>, allowed: &[Status], generation: Option<u32>) -> Step<TaskId> {
        let epoch = if mutant::active("step-unfenced") { self.named_task(claim.task_id)?.1.epoch } else { claim.epoch };
        let id = self.check_attempt(AttemptRef { epoch, ..claim }, allowed)?;
        let agent = self.agent_row(claim.agent_id);
        if !agent.labels.iter().any(|label| label.key == STEPS_LABEL && label.value == "true") {
            let detail = format!("an agent that records steps registers with the label {STEPS_LABEL}=true");
            return self.refuse_task(id, Refusal::WrongState, detail);
        }
        if !self.task(id)?.clone_of.is_empty() {
            return self.refuse_task(id, Refusal::WrongState, "a clone has no steps: the attempt that it doubles does");
        }
        let own = self.steps_of(id)?.generation;
        if generation.is_some_and(|generation| generation != own) {
            return self.refuse_task(id, Refusal::StaleEpoch, "the steps of this generation are forgotten");
        }
        let row = self.task(id)?;
        let (status, clone) = (status_of(row), TaskId::from_slice(&row.clone_id));
        if let Ok(clone) = clone {
            self.cancel_now(clone, "original_has_steps")?;
        }
        if status == Status::Assigned {
            self.mark_started(id)?;
            self.transition(id, Status::Running, EventKind::TaskStarted, "")?;
        }
        Ok(id)
    }

    pub(super) fn answer_steps(&mut self, id: TaskId, replayed: bool, step: StepOutcome) -> Step<Outcome> {
        let step = StepOutcome { calls_ended: self.steps_of(id)?.calls_ended, cluster_us: self.state.cluster_us, ..step };
        Ok(Outcome { replayed, step: Some(step.into()), ..self.answer(id)? })
    }

    /// `replayed` in the answer: one of the steps had been recorded before, and that record stands.
    pub(crate) fn record_steps(&mut self, command: &RecordSteps) -> Step<Outcome> {
        let claim = AttemptRef { task_id: &command.task_id, epoch: command.epoch, agent_id: &command.agent_id };
        let id = self.check_steps(claim, &HELD, Some(command.generation))?;
        check_reads(&command.reads)?;
        let (mut reads, mut replayed) = (command.reads.clone(), false);
        for (position, record) in command.steps.iter().enumerate() {
            replayed |= !self.record_step(id, record, &mut reads, &format!("/steps/{position}"))?;
        }
        self.answer_steps(id, replayed, StepOutcome::default())
    }

    /// False if the step stands as it was. The first row that is written takes `reads`.
    fn record_step(&mut self, id: TaskId, record: &StepRecord, reads: &mut Vec<KeyRead>, at: &str) -> Step<bool> {
        let step = check_step_id(record.id.as_ref(), at)?;
        check_amounts(&record.cost, &format!("{at}/cost"))?;
        if record.result.len() > STEP_RESULT_BYTES_MAX {
            return refuse(Refusal::Invalid, format!("{at}/result"), format!("at most {STEP_RESULT_BYTES_MAX} bytes"));
        }
        let before = self.find_step(id, step)?;
        let is_effect = before.is_some_and(|before| before.state() == StepState::Begun);
        if before.is_some() && !is_effect && !mutant::active("step-recorded-twice") {
            return Ok(false);
        }
        let mut row = StepRow { id: Some(step.clone()), state: record.state, is_effect, ..StepRow::default() };
        match StepState::try_from(record.state) {
            Ok(StepState::Abandoned) => return self.settle_step(id, step, record).map(|_| true),
            Ok(StepState::Completed) => {
                row.result = if record.result.is_empty() { b"null".into() } else { record.result.clone() }
            }
            Ok(StepState::Failed) => {
                let (code, message) = (cut(&record.code, NAME_BYTES_MAX), cut(&record.message, MESSAGE_BYTES_MAX));
                row.error = Some(TaskError { code, message, retryable: false });
            }
            Ok(StepState::Begun) => row.is_effect = true,
            Ok(StepState::Sleeping) => {
                row.until_cluster_us = self.state.cluster_us + record.sleep_ms.min(DURATION_MS_MAX) * 1_000
            }
            _ => return refuse(Refusal::Invalid, format!("{at}/status"), "no agent records this status"),
        }
        if !has_room(self.steps_of(id)?, u32::from(before.is_none()), row.result.len()) {
            return self.refuse_task(id, Refusal::TooManySteps, too_many_steps());
        }
        if matches!(row.state(), StepState::Completed | StepState::Failed) {
            row.cost = self.settle_step(id, step, record)?;
        }
        // An intention gets the task nowhere: an effect that ends its agent each time must park it at last.
        if row.state() != StepState::Begun {
            self.forget_losses(id)?;
        }
        self.put_step(id, before, StepRow { reads: std::mem::take(reads), ..row })?;
        Ok(true)
    }

    pub(crate) fn forget_steps(&mut self, command: &ForgetSteps) -> Step<Outcome> {
        let claim = AttemptRef { task_id: &command.task_id, epoch: command.epoch, agent_id: &command.agent_id };
        let id = self.check_steps(claim, &HELD, None)?;
        let steps = self.steps_of(id)?;
        if steps.generation != command.generation {
            return self.answer_steps(id, true, StepOutcome::default());
        }
        if steps.calls_open > 0 || !steps.open.is_empty() {
            return self.refuse_task(id, Refusal::WrongState, "steps or children are under way: await them first");
        }
        self.delete_steps(id)?;
        self.save_checkpoint(id, &command.checkpoint)?;
        if let Some(dialogue) = &mut self.task(id)?.dialogue {
            dialogue.answers = 0;
            self.state.replace(Cf::Value, key::value(id, ValueKind::Answers, 0), None)?;
        }
        self.answer_steps(id, false, StepOutcome::default())
    }
}
