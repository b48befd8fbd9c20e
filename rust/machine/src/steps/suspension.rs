//! An attempt ends because all that its function waits for is time, children or room in its budget.
//!
//! What always holds (invariants.md: suspended-task-wakes): the task holds nothing meanwhile, and it has a timer or a child that
//! lives; if what it waits for has happened already, it is ready at once. It keeps its turn in the queue.

use codec::command::AwaitSteps;
use codec::row::{EventKind, Status, Steps};
use codec::{Outcome, Refusal, TaskId};

use crate::core::apply_context::{ApplyContext, Step};
use crate::core::limits::DURATION_MS_MAX;
use crate::steps::cost::check_amounts;
use crate::tasks::attempts::AttemptRef;
use crate::tasks::task::status_of;

fn has_its_calls(steps: &Steps) -> bool {
    steps.calls_awaited > 0 && (steps.calls_ended >= steps.calls_awaited || steps.calls_open == 0)
}

impl ApplyContext<'_> {
    pub(crate) fn await_steps(&mut self, command: &AwaitSteps) -> Step<Outcome> {
        let (id, row) = self.named_task(&command.task_id)?;
        if command.epoch > 0 && row.steps.as_ref().is_some_and(|steps| steps.awaited_epoch == command.epoch) {
            return Ok(Outcome { replayed: true, ..self.answer(id)? });
        }
        let claim = AttemptRef { task_id: &command.task_id, epoch: command.epoch, agent_id: &command.agent_id };
        let id = self.check_steps(claim, &[Status::Assigned, Status::Running], None)?;
        check_amounts(&command.needs, "/needs")?;
        if self.task(id)?.join.is_some() {
            return self.refuse_task(id, Refusal::WrongState, "children that the attempt has added would be cancelled with it");
        }
        self.task(id)?.cost.clone_from(&command.cost);
        self.forget_losses(id)?;
        self.end_attempt(id, None, None, false)?;
        self.task(id)?.epoch += 1;
        let cluster_us = self.state.cluster_us;
        let until_us = command.until_cluster_us.min(cluster_us + DURATION_MS_MAX * 1_000);
        let steps = self.steps_of(id)?;
        (steps.awaited_epoch, steps.calls_awaited) = (command.epoch, command.calls_ended);
        steps.needs.clone_from(&command.needs);
        let has_calls = has_its_calls(steps) && !mutant::active("wake-missed");
        let waits = (command.calls_ended > 0 || until_us > 0) && command.needs.is_empty();
        if !waits || has_calls || (1..=cluster_us).contains(&until_us) {
            self.make_ready(id, "resumed")?;
        } else {
            self.task(id)?.delayed_until_cluster_us = until_us;
            match command.calls_ended {
                0 => self.transition(id, Status::Delayed, EventKind::TaskDelayed, "sleep")?,
                _ => self.transition(id, Status::Waiting, EventKind::TaskWaiting, "calls")?,
            }
        }
        self.answer(id)
    }

    /// One of its children has ended.
    pub(super) fn wake_for_calls(&mut self, id: TaskId) -> Step {
        let row = self.task(id)?;
        let is_suspended = status_of(row) == Status::Waiting && row.join.is_none();
        if is_suspended && row.steps.as_deref().is_some_and(has_its_calls) { self.make_ready(id, "calls") } else { Ok(()) }
    }
}
