//! What steps take of a quota; the rules are in `steps::cost`.

use codec::Refusal;
use codec::command::Amount;
use codec::row::{HeldBack, OpenStep, QuotaRow, TaskRow, key};

use crate::admission::budget::amount_of;
use crate::admission::quota::{TOKENS, at, count_in_minute, fits_in_us, used_after};
use crate::core::apply_context::{Step, broken, refuse};
use crate::core::limits::{NAME_BYTES_MAX, QUOTA_QUEUE_US};
use crate::core::state_context::StateContext;

fn tokens_of(amounts: &[Amount]) -> u64 {
    amount_of(amounts, TOKENS).unwrap_or(0)
}

/// µs until one more call fits in both rates.
fn turn_in_us(row: &QuotaRow, tokens: u64) -> u64 {
    fits_in_us(row.requests_used, row.requests_per_minute, 1).max(fits_in_us(row.tokens_used, row.tokens_per_minute, tokens))
}

fn add_use(row: &mut QuotaRow, requests: i128, tokens: i128) {
    row.requests_used = used_after(row.requests_used, row.requests_per_minute, requests);
    row.tokens_used = used_after(row.tokens_used, row.tokens_per_minute, tokens);
}

impl StateContext<'_> {
    fn quota_now(&self, tenant: &str, quota: &str) -> Option<QuotaRow> {
        self.entity::<QuotaRow>(&key::tenant_scoped(tenant, quota)).map(|row| at(&row, self.cluster_us))
    }

    /// The quota in which a step has its turn; one that was deleted meanwhile bounds nothing any more.
    fn quota_of(&self, tenant: &str, step: &OpenStep) -> Option<QuotaRow> {
        self.quota_now(tenant, &step.quota).filter(|row| row.create_revision == step.quota_revision)
    }

    /// How long until a call may take its turn, if so many are before it that it may not now. Refuses an unknown quota.
    pub(crate) fn beyond_quota_queue_us(&self, tenant: &str, quota: &str, estimate: &[Amount]) -> Step<Option<u64>> {
        if quota.is_empty() {
            return Ok(None);
        }
        match (quota.len() <= NAME_BYTES_MAX).then(|| self.quota_now(tenant, quota)).flatten() {
            Some(row) => Ok(turn_in_us(&row, tokens_of(estimate)).checked_sub(QUOTA_QUEUE_US).filter(|us| *us > 0)),
            None => refuse(Refusal::UnknownQuota, "/quota", format!("there is no quota {quota}")),
        }
    }

    /// Takes the next turn in the rates. If the task itself draws on this quota, its steps do so instead from now on.
    pub(crate) fn take_quota_turn(&mut self, task: &mut TaskRow, step: &mut OpenStep) -> Step {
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

    /// Lets the call begin, or says for how many µs it must wait; 0 for until another call has ended.
    pub(crate) fn start_call(&mut self, tenant: &str, step: &mut OpenStep) -> Result<(), u64> {
        if let Some(row) = self.quota_of(tenant, step).filter(|_| !step.is_running) {
            let wait_us = step.starts_cluster_us.max(row.closed_until_cluster_us).saturating_sub(self.cluster_us);
            if wait_us > 0 || (row.concurrency > 0 && row.running >= row.concurrency) {
                return Err(wait_us);
            }
            self.upsert(key::tenant_scoped(tenant, &step.quota), QuotaRow { running: row.running + 1, ..row });
        }
        step.is_running = true;
        Ok(())
    }

    /// The call's place is free, and its tokens count as what they were. One that never began gives its turn back.
    pub(crate) fn end_call(&mut self, tenant: &str, step: &OpenStep, cost: &[Amount]) -> Step {
        let Some(mut row) = self.quota_of(tenant, step) else { return Ok(()) };
        let Some(running) = row.running.checked_sub(step.is_running.into()) else {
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
