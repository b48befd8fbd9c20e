//! Checks three rules for tasks with steps:
//!
//! * A person's answer is delivered to the question that it names (invariants.md: answer-reaches-its-question).
//! * A signal sent to a task is neither lost nor duplicated (invariants.md: addressed-signal-once).
//! * A cancelled task that is allowed to clean up has a timer that ends it (invariants.md: cancelled-task-ends).

use std::collections::{BTreeMap, BTreeSet};

use codec::TaskId;
use codec::command::Body;
use codec::row::{Cf, TaskRow, ValueKind};

use super::replay::{Executed, Replay};
use super::rows::Rows;
use super::{Check, broken};

const ANSWER_PREFIX: &str = "\"answer to ";

/// The value with which clients answer the question with this id.
pub fn answer_to(question: u32) -> Vec<u8> {
    format!("{ANSWER_PREFIX}{question}\"").into_bytes()
}

/// A pair of counters for a task: the generation of its recorded steps, and the number of answers that it has received through
/// `Suspend`. The tracking of the task's signals restarts whenever either counter changes.
type Round = (u32, u32);

#[derive(Default)]
pub struct Journal {
    /// For each task, the values of the signals that it must still have stored, and the `Round` in which they were recorded.
    signals: BTreeMap<TaskId, (Round, Vec<Vec<u8>>)>,
    /// Tasks that the commands of the current log entry have changed.
    touched: BTreeSet<TaskId>,
    cancelled: BTreeSet<TaskId>,
    pub answers: u32,
}

impl Journal {
    pub fn last_attempts(&self) -> u32 {
        self.cancelled.len() as u32
    }

    pub fn command(&mut self, executed: &Executed) {
        self.touched.extend(executed.on_steps().map(|(id, ..)| id));
        let of_tasks = executed.events.iter().filter(|event| event.kind().aggregate() == "task");
        self.touched.extend(of_tasks.filter_map(|event| TaskId::from_slice(&event.id).ok()));
        match executed.accepted() {
            Some(Body::GiveInput(input)) => self.answers += u32::from(input.question > 0),
            Some(Body::SignalTask(signal)) => {
                let id = TaskId::from_slice(&signal.task_id).unwrap_or_default();
                self.signals.entry(id).or_default().1.push(signal.value.clone());
            }
            _ => {}
        }
    }

    /// Checks the tasks that the last log entry changed.
    pub fn entry(&mut self, replay: &Replay) -> Check {
        for id in std::mem::take(&mut self.touched) {
            let Some(row) = replay.rows.decoded::<TaskRow>(Cf::Task, &id.0) else { continue };
            let Some(steps) = row.steps.as_ref() else { continue };
            check_answers(&replay.rows, id)?;
            self.check_signals(
                &replay.rows,
                id,
                (steps.generation, row.dialogue.as_ref().map_or(0, |dialogue| dialogue.answers)),
            )?;
            if row.cancel_requested {
                self.cancelled.insert(id);
                let due = replay.machine().due(row.grace_until_cluster_us, 0, usize::MAX).unwrap_or_default();
                if due.tasks.iter().all(|task| task.task_id != id.0) {
                    return broken("a cancelled task ends in time", format!("{id} is not due when its grace period ends"));
                }
            }
        }
        Ok(())
    }

    /// Checks that a task stores exactly the signals that were sent to it, with none lost or duplicated.
    ///
    /// The comparison is skipped if `round` has changed since the last check, because signals can then disappear legitimately.
    /// Starting a new generation of steps may delete the steps that received them, and a forked task starts in a new generation.
    /// A signal received through `Suspend` is stored elsewhere.
    fn check_signals(&mut self, rows: &Rows, id: TaskId, round: Round) -> Check {
        let taken = rows
            .steps(id)
            .filter(|(_, step)| step.question.as_ref().is_some_and(|q| q.signal_sequence > 0 && !q.signal_returned));
        let queued = rows.values(id, ValueKind::QueuedSignal).map(|(_, value)| value.clone());
        let mut found: Vec<Vec<u8>> = taken.map(|(_, step)| step.result).chain(queued).collect();
        found.sort_unstable();
        let (round_before, mut sent) = self.signals.insert(id, (round, found.clone())).unwrap_or_default();
        sent.sort_unstable();
        if round == round_before && found != sent {
            return broken("an addressed signal is taken once", format!("{id} was sent {sent:?}, and has {found:?}"));
        }
        Ok(())
    }
}

fn check_answers(rows: &Rows, id: TaskId) -> Check {
    for (_, step) in rows.steps(id).filter(|(_, step)| step.result.starts_with(ANSWER_PREFIX.as_bytes())) {
        if step.question.as_ref().is_none_or(|question| step.result != answer_to(question.id)) {
            return broken("an answer reaches its question", format!("{id} has the answer of another question in {step:?}"));
        }
    }
    Ok(())
}
