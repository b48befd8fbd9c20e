//! Counts the calls made by steps toward quotas. The rules are described in `steps::cost`.

use codec::command::Amount;
use codec::row::{EventKind, HeldBack, OpenStep, QuotaRow, Status, TaskRow, key};
use codec::{Refusal, TaskId};

use crate::Signal;
use crate::admission::budget::amount_of;
use crate::admission::quota::{TOKENS, at, count_in_minute, fits_in_us, used_after};
use crate::core::apply_context::{ApplyContext, ApplyResult, broken, refuse};
use crate::core::limits::{NAME_BYTES_MAX, QUOTA_QUEUE_US};
use crate::core::state_context::StateContext;
use crate::tasks::task::status_of;

fn tokens_of(amounts: &[Amount]) -> u64 {
    amount_of(amounts, TOKENS).unwrap_or(0)
}

/// Returns the number of microseconds until the quota's limits on requests and tokens per minute both allow one more call.
fn turn_in_us(row: &QuotaRow, tokens: u64) -> u64 {
    fits_in_us(row.requests_used, row.requests_per_minute, 1).max(fits_in_us(row.tokens_used, row.tokens_per_minute, tokens))
}

fn add_use(row: &mut QuotaRow, requests: i128, tokens: i128) {
    row.requests_used = used_after(row.requests_used, row.requests_per_minute, requests);
    row.tokens_used = used_after(row.tokens_used, row.tokens_per_minute, tokens);
}

impl ApplyContext<'_> {
    /// Starts a step's call to a rate-limited provider, or returns the number of microseconds that the step must wait. A wait of
    /// 0 means that it must wait for another call to finish.
    ///
    /// If the quota's concurrency limit is reached, the call takes over the capacity reserved by a task that is still queued.
    /// Otherwise the two could deadlock, because the queued task may be waiting for the agent slot that the calling task
    /// occupies.
    pub(crate) fn start_call(&mut self, id: TaskId, step: &mut OpenStep) -> ApplyResult<Result<(), u64>> {
        let tenant = self.task(id)?.tenant.clone();
        let started = self.state.start_call(&tenant, step);
        let name = key::tenant_scoped(&tenant, &step.quota);
        let queued = self.machine.holds.queued_on_quota.get(&name).and_then(|tasks| tasks.last()).copied();
        let Some(queued) = queued.filter(|_| started == Err(0) && self.state.knows_journal()) else { return Ok(started) };
        if status_of(self.task(queued)?) != Status::Ready || !self.revoke_admission(queued)? {
            return Ok(started);
        }
        let started = self.state.start_call(&tenant, step);
        self.record_event(queued, EventKind::TaskReady, "again")?;
        let before = std::mem::replace(&mut self.admission.no_preemption, true);
        self.enter_queue(queued)?;
        self.admission.no_preemption = before;
        self.state.signals.push(Signal::Ready { task: queued });
        Ok(started)
    }
}

impl StateContext<'_> {
    fn quota_now(&self, tenant: &str, quota: &str) -> Option<QuotaRow> {
        self.entity::<QuotaRow>(&key::tenant_scoped(tenant, quota)).map(|row| at(&row, self.cluster_us))
    }

    /// Returns the quota that a step is using, or `None` if that quota has since been deleted and so imposes no limit.
    fn quota_of(&self, tenant: &str, step: &OpenStep) -> Option<QuotaRow> {
        self.quota_now(tenant, &step.quota).filter(|row| row.create_revision == step.quota_revision)
    }

    /// Checks whether a quota's backlog of waiting calls is too long to schedule another call. If so, returns the number of
    /// microseconds until it is short enough. Rejects the command if the quota does not exist.
    pub(crate) fn beyond_quota_queue_us(&self, tenant: &str, quota: &str, estimate: &[Amount]) -> ApplyResult<Option<u64>> {
        if quota.is_empty() {
            return Ok(None);
        }
        match (quota.len() <= NAME_BYTES_MAX).then(|| self.quota_now(tenant, quota)).flatten() {
            Some(row) => Ok(turn_in_us(&row, tokens_of(estimate)).checked_sub(QUOTA_QUEUE_US).filter(|us| *us > 0)),
            None => refuse(Refusal::UnknownQuota, "/quota", format!("there is no quota {quota}")),
        }
    }

    /// Reserves a start time for the step within the quota's request and token rate limits. If the task itself has reserved this
    /// quota, that reservation is released so that its steps can use the capacity.
    pub(crate) fn take_quota_turn(&mut self, task: &mut TaskRow, step: &mut OpenStep) -> ApplyResult {
        if task.quota == step.quota {
            self.give_back_quota(task, false)?;
        }
        let Some(mut row) = self.quota_now(&task.tenant, &step.quota) else { return Ok(()) };
        let tokens = tokens_of(&step.estimate);
        (step.quota_revision, step.starts_cluster_us) = (row.create_revision, self.cluster_us + turn_in_us(&row, tokens));
        add_use(&mut row, 1, tokens.into());
        self.upsert(key::tenant_scoped(&task.tenant, &step.quota), row);
        Ok(())
    }

    /// Starts a step's call if its quota has room, or returns the number of microseconds to wait. A nested call that has
    /// `borrows` set does not count toward the concurrency limit, because its enclosing step already does.
    fn start_call(&mut self, tenant: &str, step: &mut OpenStep) -> Result<(), u64> {
        if let Some(row) = self.quota_of(tenant, step).filter(|_| !step.is_running) {
            let wait_us = step.starts_cluster_us.max(row.closed_until_cluster_us).saturating_sub(self.cluster_us);
            if wait_us > 0 || (row.concurrency > 0 && row.running >= row.concurrency && !step.borrows) {
                return Err(wait_us);
            }
            self.upsert(
                key::tenant_scoped(tenant, &step.quota),
                QuotaRow { running: row.running + u64::from(!step.borrows), ..row },
            );
        }
        step.is_running = true;
        Ok(())
    }

    /// Stops counting a step's call toward the quota's concurrency limit, and replaces its estimated tokens with the actual
    /// usage. If the call never started, its request is refunded too.
    pub(crate) fn end_call(&mut self, tenant: &str, step: &OpenStep, cost: &[Amount]) -> ApplyResult {
        let Some(mut row) = self.quota_of(tenant, step) else { return Ok(()) };
        let Some(running) = row.running.checked_sub((step.is_running && !step.borrows).into()) else {
            return broken(format!("quota {}: given back more often than it was taken", step.quota));
        };
        row.running = running;
        add_use(&mut row, -i128::from(!step.is_running), i128::from(tokens_of(cost)) - i128::from(tokens_of(&step.estimate)));
        if step.is_running {
            count_in_minute(&mut row, tokens_of(cost));
        }
        self.upsert(key::tenant_scoped(tenant, &step.quota), row);
        self.free(tenant, HeldBack::Quota, &step.quota);
        Ok(())
    }
}
