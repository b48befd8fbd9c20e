//! Handles expired timers. The leader proposes the items that are due, and each one is checked again here.

use codec::command::{Expire, ExpireReason, ExpiredShared, ExpiredTask};
use codec::row::{
    AdmissionBacklogRow, BlobRow, DependentsRow, EventKind, LeaseRow, LockRow, MapRow, NegotiationRow, PendingCancelRow,
    QuotaRow, SharedKind, SignalRow, Status, StoppingRow, TaskError,
};
use codec::{Outcome, TaskId};

use crate::core::apply_context::{ApplyContext, ApplyResult};
use crate::core::timers::Timers;

impl ApplyContext<'_> {
    /// Handles each expired timer in the command independently. A timer is skipped if it is not due or belongs to an earlier
    /// attempt. Timers are also skipped once the log entry has reached its work limit. Those remain due, so the leader proposes
    /// them again.
    pub(super) fn expire(&mut self, command: &Expire) -> ApplyResult<Outcome> {
        let mut passed_over = 0;
        for item in &command.tasks {
            passed_over += usize::from(self.has_had_its_portion() || !self.expire_task(item)?);
        }
        for item in &command.agents {
            passed_over += usize::from(!self.expire_agent(&item.agent_id, item.agent_epoch)?);
        }
        for node_id in &command.drained_nodes {
            passed_over += usize::from(!self.expire_drain(node_id)?);
        }
        for item in &command.shared {
            passed_over += usize::from(self.has_had_its_portion() || !self.expire_entity(item)?);
        }
        self.cascade()?;
        let detail = if passed_over > 0 { format!("{passed_over} items were not due") } else { String::new() };
        Ok(Outcome { detail, ..Outcome::accepted(self.state.revision) })
    }

    /// Handles the timer of a lease, lock, quota or similar row. Returns false, and changes nothing, if the timer is not due.
    /// Afterwards the timer is still due only if there is work left for the next command.
    fn expire_entity(&mut self, item: &ExpiredShared) -> ApplyResult<bool> {
        let Some(kind) = u8::try_from(item.kind).ok().and_then(SharedKind::from_number) else { return Ok(false) };
        let (state, name) = (&mut self.state, &item.name);
        match kind {
            SharedKind::Lease if state.is_due::<LeaseRow>(name) => state.end_lease(name.clone())?,
            SharedKind::Lock if state.is_due::<LockRow>(name) => state.expire_lock(name.clone()),
            SharedKind::Quota if state.is_due::<QuotaRow>(name) => state.reopen_quota(name),
            SharedKind::Blob if state.is_due::<BlobRow>(name) => state.delete_blob(name),
            SharedKind::Signal if state.is_due::<SignalRow>(name) => self.expire_signal(name)?,
            SharedKind::Negotiation if state.is_due::<NegotiationRow>(name) => {
                if let Some(id) = name.last_chunk::<16>() {
                    self.close_round(TaskId(*id))?;
                }
            }
            SharedKind::AdmissionBacklog if state.is_due::<AdmissionBacklogRow>(name) => self.resume_backlog(name)?,
            SharedKind::Dependents if state.is_due::<DependentsRow>(name) => self.resume_notifying(name)?,
            SharedKind::PendingCancel if state.is_due::<PendingCancelRow>(name) => self.resume_cancel(name)?,
            SharedKind::Map if state.is_due::<MapRow>(name) => self.delete_dropped_page(name)?,
            SharedKind::Stopping if state.is_due::<StoppingRow>(name) => self.end_stopping(name)?,
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn expire_task(&mut self, item: &ExpiredTask) -> ApplyResult<bool> {
        let Ok(id) = TaskId::from_slice(&item.task_id) else { return Ok(false) };
        let Ok(reason) = ExpireReason::try_from(item.reason) else { return Ok(false) };
        if !self.machine.tasks.contains_key(&id) {
            return Ok(false);
        }
        let (cluster_us, wall_us) = (self.state.cluster_us, self.state.leader_wall_us);
        let row = self.task(id)?;
        if row.epoch != item.epoch || !Timers::of(row).is_due(reason, cluster_us, wall_us) {
            return Ok(false);
        }
        match reason {
            ExpireReason::Delay => self.make_ready(id, "")?,
            ExpireReason::Unclaimed => self.revoke_unstarted(id, "unclaimed")?,
            ExpireReason::RunTimeout => {
                self.record_event(id, EventKind::TaskTimedOut, "run_ms")?;
                self.fail_attempt(id, error("timeout", "the attempt took longer than run_ms", true), None, true)?;
            }
            ExpireReason::Deadline => self.miss_deadline(id)?,
            ExpireReason::CancelGrace => {
                self.warn_if_cleanup_was_handed_back(id)?;
                self.cancel_now(id, "grace_over")?;
            }
            ExpireReason::Input if self.has_answered_enough() => return Ok(false),
            ExpireReason::Input => self.expire_questions(id)?,
            ExpireReason::Isolation => self.expire_isolation(id)?,
        }
        Ok(true)
    }

    fn miss_deadline(&mut self, id: TaskId) -> ApplyResult {
        if self.state.keeps_constraints() && self.task(id)?.is_being_cancelled() {
            return self.cancel_now(id, "deadline_exceeded");
        }
        let (row, state) = self.task_and_state(id)?;
        let is_over = crate::core::timers::hand_back_end_us(row).is_some_and(|at| at <= state.cluster_us);
        if let Some(reason) = row.steps.as_ref().and_then(|steps| steps.handed_back.clone()).filter(|_| is_over) {
            return self.fail_in_any_status(id, error(&reason.code, &reason.message, false));
        }
        self.record_missed_deadline(id)?;
        let message = self.state.reworded(
            "queue_ms, total_ms or the deadline has passed",
            "the task passed its deadline, its queue timeout or its total timeout. Allow it more time, or check that an \
             agent is free to run it",
        );
        self.fail_in_any_status(id, error("deadline_exceeded", message, false))
    }

    /// Fails a task regardless of its status, as when it has run out of time, and cancels its children.
    pub(crate) fn fail_in_any_status(&mut self, id: TaskId, error: TaskError) -> ApplyResult {
        self.end_attempt(id, None, None, true)?;
        let code = error.code.clone();
        let row = self.task(id)?;
        row.epoch += 1;
        row.error = Some(error.into());
        self.end_task(id, Status::Failed, EventKind::TaskFailed, &code)?;
        self.cancel_children_now(id, "parent_failed")
    }
}

fn error(code: &str, message: &str, retryable: bool) -> TaskError {
    TaskError { code: code.into(), message: message.into(), retryable }
}
