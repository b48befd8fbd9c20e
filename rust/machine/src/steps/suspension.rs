//! Suspends a task whose function is only waiting for timers, children, answers or room in its budget.
//!
//! A suspended task occupies no agent, and always has a timer, a live child or an open question to wake it
//! (invariants.md: suspended-task-wakes).
//! If the awaited event has already happened, the task becomes ready immediately. It keeps its position in
//! the queue.

use codec::command::AwaitSteps;
use codec::row::{EventKind, Status, Steps, TaskRow};
use codec::{Outcome, Refusal, TaskId};

use crate::core::apply_context::{ApplyContext, ApplyResult};
use crate::core::limits::DURATION_MS_MAX;
use crate::steps::cost::check_amounts;
use crate::steps::record::HELD;
use crate::tasks::attempts::AttemptRef;
use crate::tasks::task::status_of;

fn has_its_calls(steps: &Steps) -> bool {
    steps.calls_awaited > 0 && (steps.calls_ended >= steps.calls_awaited || steps.calls_open == 0)
}

/// Returns whether the task is suspended and is waiting for the answer to a question that it recorded as a step. Returns false
/// for a question asked with the older `Suspend` command, which is handled separately.
pub(super) fn awaits_answers(row: &TaskRow) -> bool {
    status_of(row) == Status::InputRequired && row.dialogue.as_ref().is_some_and(|dialogue| dialogue.question.is_none())
}

impl ApplyContext<'_> {
    pub(crate) fn await_steps(&mut self, command: &AwaitSteps) -> ApplyResult<Outcome> {
        let (id, row) = self.named_task(&command.task_id)?;
        if command.epoch > 0 && row.steps.as_ref().is_some_and(|steps| steps.awaited_epoch == command.epoch) {
            return Ok(Outcome { replayed: true, ..self.answer(id)? });
        }
        let claim = AttemptRef { task_id: &command.task_id, epoch: command.epoch, agent_id: &command.agent_id };
        // If the function was already suspending when the cancellation arrived, it has not seen the cancellation. The task then
        // gets one more attempt in which to clean up.
        let was_cancelled = status_of(row) == Status::Cancelling && !row.cancel_requested && command.seen_number.is_some();
        // If that attempt is handed back, another version gets the rest of the grace period.
        let was_cancelled = was_cancelled || (row.cancel_requested && command.hand_back.is_some());
        let grace_until_cluster_us = row.grace_until_cluster_us;
        let id = self.check_steps(claim, if was_cancelled { &HELD } else { &[Status::Assigned, Status::Running] }, None)?;
        check_amounts(&command.needs, "/needs")?;
        check_amounts(&command.ceiling, "/ceiling")?;
        check_amounts(&command.least_share, "/least_share")?;
        if self.task(id)?.join.is_some() {
            return self.refuse_task(id, Refusal::WrongState, "children that the attempt has added would be cancelled with it");
        }
        self.save_notes(id, &command.notes)?;
        self.task(id)?.cost.clone_from(&command.cost);
        self.measure_cost(id, &command.cost)?;
        self.forget_losses(id)?;
        self.hold_across_wait(id)?;
        self.suspend_attempt(id)?;
        self.task(id)?.epoch += 1;
        if let Some(reason) = &command.hand_back {
            self.hand_back(id, &command.agent_id, reason)?;
        }
        let cluster_us = self.state.cluster_us;
        let until_us = command.until_cluster_us.min(cluster_us + DURATION_MS_MAX * 1_000);
        let steps = self.steps_of(id)?;
        (steps.awaited_epoch, steps.calls_awaited) = (command.epoch, command.calls_ended);
        steps.needs.clone_from(&command.needs);
        steps.ceiling.clone_from(&command.ceiling);
        steps.least_share.clone_from(&command.least_share);
        if was_cancelled {
            self.give_last_attempt(id, grace_until_cluster_us)?;
            return self.answer(id);
        }
        steps.may_clean_up = command.seen_number.is_some();
        let has_calls = has_its_calls(steps) && !mutant::active("wake-missed");
        let dialogue = self.task(id)?.dialogue.as_deref();
        let asks = dialogue.is_some_and(|dialogue| !dialogue.open.is_empty());
        let has_answer = dialogue.zip(command.seen_number).is_some_and(|(dialogue, seen)| dialogue.answered_number > seen);
        let waits = (command.calls_ended > 0 || until_us > 0 || asks) && command.needs.is_empty() && command.hand_back.is_none();
        if !waits || has_calls || has_answer || (1..=cluster_us).contains(&until_us) {
            self.make_ready(id, "resumed")?;
        } else {
            self.task(id)?.delayed_until_cluster_us = until_us;
            match command.calls_ended {
                _ if asks => self.show_oldest_question(id)?,
                0 => self.transition(id, Status::Delayed, EventKind::TaskDelayed, "sleep")?,
                _ => self.transition(id, Status::Waiting, EventKind::TaskWaiting, "calls")?,
            }
        }
        self.answer(id)
    }

    /// Wakes a suspended task after one of its children has ended, if it now has all the results that it was waiting for.
    pub(super) fn wake_for_calls(&mut self, id: TaskId) -> ApplyResult {
        let row = self.task(id)?;
        let is_suspended = (status_of(row) == Status::Waiting && row.join.is_none()) || awaits_answers(row);
        if is_suspended && row.steps.as_deref().is_some_and(has_its_calls) { self.make_ready(id, "calls") } else { Ok(()) }
    }
}
