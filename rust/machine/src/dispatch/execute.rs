//! Dispatches a command to its handler, then runs the follow-up work that all commands share.

use codec::command::Body;
use codec::{Command, Outcome};

use crate::core::apply_context::{ApplyContext, ApplyResult};
use crate::core::effort::may_be_refused;

/// Executes one command and returns its outcome. Its changes are left in `context`.
pub(super) fn execute(context: &mut ApplyContext<'_>, command: &Command, body: &Body) -> ApplyResult<Outcome> {
    context.check_hold(body)?;
    context.effort.may_refuse = may_be_refused(body);
    let outcome = match body {
        Body::Submit(c) => context.submit(c),
        Body::Cancel(c) => context.cancel(c),
        Body::Reschedule(c) => context.reschedule(c),
        Body::Retry(c) => context.retry(c),
        Body::RegisterAgent(c) => context.register_agent(c),
        Body::LeaveAgent(c) => context.leave_agent(c),
        Body::DrainAgent(c) => context.drain_agent(c),
        Body::ResetAgent(c) => context.agents.reset(&mut context.state, c),
        Body::ConfirmStop(c) => context.confirm_stop(c),
        Body::Start(c) => context.start(c),
        Body::Progress(c) => context.progress(c),
        Body::Complete(c) => context.complete(c),
        Body::Fail(c) => context.fail(c),
        Body::PutKey(c) => context.state.put_key(c),
        Body::DeleteKey(c) => context.state.delete_key(c),
        Body::DrainNode(c) => context.drain_node(c),
        Body::Expand(c) => context.expand(c),
        Body::Plan(c) => context.plan(c),
        Body::Assign(c) => context.assign(c),
        Body::Expire(c) => context.expire(c),
        Body::Revoke(c) => context.revoke_attempts(c),
        Body::Audit(c) => context.state.audit(c, command),
        Body::Forecast(c) => context.forecast(c),
        Body::Retention(c) => context.retain(c),
        Body::AddMember(c) => context.state.add_member(c),
        Body::RemoveMember(c) => context.state.remove_member(c),
        Body::ReplaceMember(c) => context.state.replace_member(c),
        Body::AdmitMember(c) => context.state.admit_member(c),
        Body::SettleMember(c) => context.state.settle_member(c),
        Body::SwapVoter(c) => context.state.swap_voter(c),
        Body::FenceMember(c) => context.state.fence_member(c),
        Body::PutDocument(c) => context.state.put_document(c),
        Body::DeleteDocument(c) => context.state.delete_document(c),
        Body::FireSchedule(c) => context.fire_schedule(c),
        Body::GrantLease(c) => context.state.grant_lease(c),
        Body::RenewLease(c) => context.state.renew_lease(c),
        Body::RevokeLease(c) => context.state.revoke_lease(c),
        Body::AcquireLock(c) => context.acquire_lock(c),
        Body::RenewLock(c) => context.state.renew_lock(c),
        Body::ReleaseLock(c) => context.state.release_lock(c),
        Body::LeaveLock(c) => context.state.leave_lock(c),
        Body::PutBudget(c) => context.state.put_budget(c),
        Body::DeleteBudget(c) => context.state.delete_budget(c),
        Body::PutQuota(c) => context.state.put_quota(c),
        Body::DeleteQuota(c) => context.state.delete_quota(c),
        Body::Spend(c) => context.spend(c),
        Body::ResolveConflict(c) => context.resolve_conflict(c),
        Body::Suspend(c) => context.suspend(c),
        Body::GiveInput(c) => context.give_input(c),
        Body::SendSignal(c) => context.send_signal(c),
        Body::PlaceBids(c) => context.place_bids(c),
        Body::OfferDeadline(c) => context.offer_deadline(c),
        Body::Txn(c) => context.transaction(c),
        Body::RecordSteps(c) => context.record_steps(c),
        Body::BeginStep(c) => context.begin_step(c),
        Body::CallTasks(c) => context.call_tasks(c),
        Body::AwaitSteps(c) => context.await_steps(c),
        Body::ForgetSteps(c) => context.forget_steps(c),
        Body::CallMap(c) => context.call_map(c),
        Body::AdvanceMap(c) => context.advance_map(c),
        Body::AccountMemory(c) => context.account_memory(c),
        Body::AnswerBudget(c) => context.state.answer_budget(c),
        Body::ResetBudget(c) => context.state.reset_budget(c),
        Body::DeleteTask(c) => context.delete_task(c),
        Body::DeleteConversation(c) => context.delete_conversation(c),
        Body::UpdateConversation(c) => context.update_for_client(c),
        Body::SkipTime(c) => Ok(context.state.skip_time(c)),
        Body::BeginBlob(c) => context.state.begin_blob(c),
        Body::ReportBlob(c) => context.state.report_blob(c),
        Body::SignalTask(c) => context.signal_task(c),
        Body::Fork(c) => context.fork(c),
        Body::DeleteBlob(c) => context.state.delete_unused_blob(c),
        Body::RaiseVersion(c) => context.state.raise_version(c),
        Body::OpenProposer(_) | Body::HashCheck(_) | Body::ClockAdvance(_) => Ok(Outcome::accepted(context.state.revision)),
    }?;
    context.check_effort()?;
    if std::mem::take(&mut context.effort.may_refuse) {
        context.check_label_share()?;
    }
    // Tasks that were taken from an agent may have ended as a result, which affects their dependents and parents.
    context.cascade()?;
    if let Some(shown) = body.preview().filter(|_| !outcome.replayed) {
        context.compare_with_preview(body, shown)?;
    }
    context.start_prefetched()?;
    context.admit()?;
    context.assign_isolated()?;
    context.assign_directly()?;
    context.finish_drains();
    context.wake_next_runs()?;
    context.release_held_items()?;
    context.count_references(Some(body))?;
    Ok(outcome)
}
