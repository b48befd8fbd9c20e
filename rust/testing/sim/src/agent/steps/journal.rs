//! Instructions for simulated task functions that keep a journal (an ordered record of their calls). They ask several questions
//! at once, wait for signals, cancel a wait and retry a failed step.

use codec::TaskId;
use codec::command::{Ask, Body, Entry, SignalTask, StepId, StepKind, StepRecord, StepState};

use super::{Attempt, rng_of};
use crate::client::SIGNAL;
use crate::clock::WALL_US;
use crate::rng::Rng;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Instruction {
    /// Asks two questions, and waits for both answers.
    AskTwo,
    /// Sends a signal to its own task and cancels the wait that received the signal. It then waits for the same signal again.
    LoseRace,
    /// Records a step as failed, reopens the step so that it can run again, and then records a result.
    FailOnce,
}

impl Instruction {
    pub(super) fn draw(rng: &mut Rng) -> Self {
        [Self::AskTwo, Self::AskTwo, Self::LoseRace, Self::FailOnce][rng.below(4) as usize]
    }
}

/// Returns whether the task's function keeps a journal, which records the order of its calls. Other functions record their steps
/// without that order, as the previous release did.
pub(super) fn is_kept_by(task: TaskId) -> bool {
    rng_of(task, u64::MAX).chance(5_000)
}

pub(super) fn kind_of(record: &StepRecord) -> StepKind {
    match (record.state(), &record.question) {
        (_, Some(ask)) if ask.signal.is_empty() => StepKind::Question,
        (_, Some(_)) => StepKind::Signal,
        (StepState::Begun, _) => StepKind::Effect,
        (StepState::Sleeping, _) => StepKind::Sleep,
        (StepState::Cancel | StepState::Reopen, _) => StepKind::Unspecified,
        _ => StepKind::Step,
    }
}

fn record_of(id: &StepId, state: StepState) -> StepRecord {
    StepRecord { id: Some(id.clone()), state: state as i32, ..StepRecord::default() }
}

impl Attempt<'_> {
    /// Returns the journal entry for a call that the function makes now, or `None` if it keeps no journal.
    pub(super) fn entry(&self, kind: StepKind) -> Option<Entry> {
        is_kept_by(self.task).then(|| Entry { kind: kind as i32, called_after: Some(self.steps.last_number), ..Entry::default() })
    }

    /// Returns the next request for a journal instruction, or `None` if the instruction is complete.
    pub(super) fn journal_request(&self, instruction: Instruction, id: &StepId, rng: &mut Rng) -> Option<Body> {
        let second = StepId { key: "second".into(), ..id.clone() };
        match instruction {
            Instruction::AskTwo => {
                self.ask(id, "", rng).or_else(|| self.ask(&second, "", rng)).or_else(|| self.await_answers(&[id, &second]))
            }
            Instruction::LoseRace => {
                self.lose_race(id, rng).or_else(|| self.ask(&second, SIGNAL, rng)).or_else(|| self.await_answers(&[&second]))
            }
            Instruction::FailOnce => {
                let record = match self.step_row(id).map(|row| row.state()) {
                    None => record_of(id, StepState::Failed),
                    Some(StepState::Failed) => record_of(id, StepState::Reopen),
                    Some(StepState::Open) => {
                        StepRecord { result: b"1".to_vec(), advances: true, ..record_of(id, StepState::Completed) }
                    }
                    _ => return None,
                };
                Some(self.record(record, rng))
            }
        }
    }

    /// Asks a question, unless it is already open or answered. Some questions have a deadline, and most have a default answer.
    fn ask(&self, id: &StepId, signal: &str, rng: &mut Rng) -> Option<Body> {
        if self.step_row(id).is_some_and(|row| row.state() != StepState::Open) {
            return None;
        }
        let deadline_wall_us = if rng.chance(3_000) { WALL_US + self.now + rng.range(100_000, 3_000_000) } else { 0 };
        let otherwise = rng.chance(8_000).then(|| b"null".to_vec());
        let question =
            Some(Ask { prompt: "Go on?".into(), signal: signal.into(), deadline_wall_us, otherwise, ..Ask::default() });
        Some(self.record(StepRecord { question, ..record_of(id, StepState::Asked) }, rng))
    }

    fn await_answers(&self, questions: &[&StepId]) -> Option<Body> {
        let is_open = |id: &&StepId| self.step_row(id).is_some_and(|row| row.state() == StepState::Asked);
        questions.iter().any(is_open).then(|| Body::AwaitSteps(self.suspension(0, 0)))
    }

    fn lose_race(&self, id: &StepId, rng: &mut Rng) -> Option<Body> {
        match self.step_row(id) {
            Some(row) if row.cancelled_after.is_some() => None,
            Some(row) if row.state() != StepState::Open && rng.chance(6_000) => {
                Some(self.record(StepRecord { cancelled_after: self.steps.last_number, ..record_of(id, StepState::Cancel) }, rng))
            }
            _ => self.ask(id, SIGNAL, rng).or_else(|| {
                let (task_id, value) = (self.task.to_vec(), rng.number().to_string().into_bytes());
                Some(Body::SignalTask(SignalTask { task_id, name: SIGNAL.into(), value, ..SignalTask::default() }))
            }),
        }
    }
}
