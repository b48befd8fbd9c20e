//! Quotas: a provider's limits on requests per minute, tokens per minute and concurrent calls, shared by all agents.
//!
//! A task uses one quota at a time: the first in its list that has room when the task enters the queue. `running` counts the
//! tasks that are using a quota. Rates refill with cluster time, using integer arithmetic. A task that is waiting for a rate is
//! checked again only when enough has been refilled.

use std::cmp::min;

use codec::command::{DeleteQuota, Fail, PutQuota, TaskSpec};
use codec::row::{EventKind, HeldBack, KeyRow, QuotaRow, TaskError, TaskRow, key};
use codec::{Outcome, Refusal};

use crate::admission::budget::{amount_of, has_run};
use crate::admission::queue::Blocked;
use crate::cluster::shares::Stock;
use crate::core::apply_context::{ApplyResult, refuse};
use crate::core::limits::{BACKOFF_MS_MAX, QUOTA_DEBT_MINUTES_MAX, QUOTA_RATE_MAX, TASK_QUOTAS_MAX};
use crate::core::state_context::StateContext;
use crate::state::entities::{Entity, entity_name};
use crate::state::key::{check, with_row};
use crate::tasks::submit::Shape;

const MINUTE_US: u64 = 60_000_000;
/// Name of the cost unit that counts toward `tokens_per_minute`.
pub(super) const TOKENS: &str = "tokens";
/// Error codes that an agent uses to report that its provider is rate limiting it.
const RATE_LIMITED: [&str; 2] = ["429", "rate_limited"];
/// Separates the names of the quotas that a task is waiting for. A quota name cannot contain this character.
pub(super) const SEPARATOR: &str = "\n";

impl Entity for QuotaRow {
    fn due_us(&self) -> Option<u64> {
        (self.wake_cluster_us > 0).then_some(self.wake_cluster_us)
    }
}

fn standing(row: &QuotaRow) -> KeyRow {
    let (revision, create_revision, version) = (row.revision, row.create_revision, row.version);
    KeyRow { revision, create_revision, version, ..KeyRow::default() }
}

/// Returns the usage of a per-minute rate limit after consuming `amount`. A negative amount is a refund. If the rate is
/// unlimited, the usage is always zero.
pub(super) fn used_after(used: u64, per_minute: u64, amount: i128) -> u64 {
    let most = per_minute * MINUTE_US * QUOTA_DEBT_MINUTES_MAX;
    (i128::from(used) + amount.saturating_mul(MINUTE_US.into())).clamp(0, most.into()) as u64
}

/// Returns the number of microseconds until a per-minute rate limit has room for `amount`. An amount that exceeds the whole limit
/// is allowed once the usage has dropped to zero.
pub(super) fn fits_in_us(used: u64, per_minute: u64, amount: u64) -> u64 {
    if per_minute == 0 {
        return 0;
    }
    let free = (per_minute * MINUTE_US).saturating_sub(amount.saturating_mul(MINUTE_US));
    used.saturating_sub(free).div_ceil(per_minute)
}

/// Returns a copy of the quota as of `cluster_us`, with its usage reduced by the requests and tokens that have been replenished
/// since the last update.
pub(super) fn at(row: &QuotaRow, cluster_us: u64) -> QuotaRow {
    let elapsed_us = cluster_us.saturating_sub(row.used_cluster_us);
    QuotaRow {
        requests_used: row.requests_used.saturating_sub(elapsed_us.saturating_mul(row.requests_per_minute)),
        tokens_used: row.tokens_used.saturating_sub(elapsed_us.saturating_mul(row.tokens_per_minute)),
        used_cluster_us: cluster_us,
        ..row.clone()
    }
}

/// Returns the cluster time at which the quota has room for a task that needs `tokens`. Returns `None` if the concurrency limit
/// is reached, because the task must then wait for another task to finish.
fn opens_us(row: &QuotaRow, tokens: u64, cluster_us: u64) -> Option<u64> {
    if row.concurrency > 0 && row.running >= row.concurrency {
        return None;
    }
    let requests_us = fits_in_us(row.requests_used, row.requests_per_minute, 1);
    let tokens_us = fits_in_us(row.tokens_used, row.tokens_per_minute, tokens);
    Some(row.closed_until_cluster_us.max(cluster_us.saturating_add(requests_us.max(tokens_us))))
}

/// Adds a finished call to the quota's usage statistics for the current minute. `row` must already have been brought up to the
/// current time with `at`.
pub(super) fn count_in_minute(row: &mut QuotaRow, tokens: u64) {
    let minute = row.used_cluster_us / MINUTE_US;
    if row.minute != minute {
        (row.minute, row.minute_requests, row.minute_tokens) = (minute, 0, 0);
    }
    row.minute_requests += 1;
    row.minute_tokens = row.minute_tokens.saturating_add(tokens);
}

pub(super) fn quotas_of(row: &TaskRow) -> &[String] {
    row.sharing.as_ref().map_or(&[], |sharing| &sharing.quotas)
}

impl StateContext<'_> {
    pub(crate) fn put_quota(&mut self, command: &PutQuota) -> ApplyResult<Outcome> {
        let name = entity_name(&command.tenant, "/id", &command.id)?;
        let found = self.entity::<QuotaRow>(&name);
        check(command.condition.as_ref(), found.as_deref().map(standing).as_ref(), "quota")?;
        let (requests_per_minute, tokens_per_minute) = (command.requests_per_minute, command.tokens_per_minute);
        for (field, rate) in [("/requests_per_minute", requests_per_minute), ("/tokens_per_minute", tokens_per_minute)] {
            if rate > QUOTA_RATE_MAX {
                return refuse(Refusal::Invalid, field, format!("at most {QUOTA_RATE_MAX}"));
            }
        }
        if found.is_none() {
            self.check_one_more(Stock::Quotas, &command.tenant)?;
        }
        let revision = self.revision;
        let before = match found {
            Some(row) => at(&row, self.cluster_us),
            None => QuotaRow { create_revision: revision, used_cluster_us: self.cluster_us, ..QuotaRow::default() },
        };
        let row = QuotaRow {
            requests_per_minute,
            tokens_per_minute,
            concurrency: command.concurrency,
            requests_used: used_after(before.requests_used, requests_per_minute, 0),
            tokens_used: used_after(before.tokens_used, tokens_per_minute, 0),
            revision,
            version: before.version + 1,
            ..before
        };
        let outcome = with_row(Outcome::accepted(revision), &standing(&row));
        self.upsert(name, row);
        self.push_event_of(EventKind::QuotaPut, &command.tenant, command.id.clone().into_bytes());
        self.free(&command.tenant, HeldBack::Quota, &command.id);
        Ok(outcome)
    }

    pub(crate) fn delete_quota(&mut self, command: &DeleteQuota) -> ApplyResult<Outcome> {
        let name = entity_name(&command.tenant, "/id", &command.id)?;
        let found = self.entity::<QuotaRow>(&name);
        check(command.condition.as_ref(), found.as_deref().map(standing).as_ref(), "quota")?;
        let Some(row) = found else { return refuse(Refusal::NotFound, "", "the quota does not exist") };
        self.delete::<QuotaRow>(name);
        self.push_event_of(EventKind::QuotaDeleted, &command.tenant, command.id.clone().into_bytes());
        self.free(&command.tenant, HeldBack::Quota, &command.id);
        Ok(with_row(Outcome::accepted(self.revision), &standing(&row)))
    }

    pub(crate) fn check_quotas(&self, shape: Shape, specs: &[TaskSpec], tenant: &str) -> ApplyResult {
        for (position, spec) in specs.iter().enumerate() {
            let quotas: &[String] = spec.sharing.as_ref().map_or(&[], |sharing| &sharing.quotas);
            if quotas.len() > TASK_QUOTAS_MAX {
                let field = shape.pointer(position) + "/quotas";
                return refuse(Refusal::Invalid, field, format!("a task names at most {TASK_QUOTAS_MAX}"));
            }
            let unknown = |id: &String| self.entity::<QuotaRow>(&key::tenant_scoped(tenant, id)).is_none();
            if let Some(at) = quotas.iter().position(|id| id.len() > crate::core::limits::NAME_BYTES_MAX || unknown(id)) {
                let field = format!("{}/quotas/{at}", shape.pointer(position));
                return refuse(Refusal::UnknownQuota, field, format!("there is no quota {}", quotas[at]));
            }
        }
        Ok(())
    }

    /// Wakes the tasks that are waiting for a quota, now that its rate has refilled enough for one of them.
    pub(crate) fn reopen_quota(&mut self, name: &[u8]) {
        if let Some(row) = self.entity::<QuotaRow>(name) {
            self.upsert(name.to_vec(), QuotaRow { wake_cluster_us: 0, ..QuotaRow::clone(&row) });
            if let Some((tenant, id)) = key::tenant_and_name(name) {
                self.free(tenant, HeldBack::Quota, id);
            }
        }
    }

    /// Returns the first of the task's quotas that has room. Consumes nothing, but sets a wake-up time if the task must wait.
    pub(super) fn room_in_quotas(&mut self, task: &TaskRow) -> Result<Option<String>, Blocked> {
        let cluster_us = self.cluster_us;
        let (tenant, quotas) = (&task.tenant, quotas_of(task));
        let tokens = amount_of(&task.cost_estimate, TOKENS).unwrap_or(0);
        if quotas.is_empty() {
            return Ok(None);
        }
        let (mut known, mut first): (bool, Option<(u64, &String)>) = (false, None);
        for quota in quotas {
            let Some(row) = self.entity::<QuotaRow>(&key::tenant_scoped(tenant, quota)) else { continue };
            known = true;
            match opens_us(&at(&row, cluster_us), tokens, cluster_us) {
                Some(opens_us) if opens_us <= cluster_us => return Ok(Some(quota.clone())),
                Some(opens_us) if first.is_none_or(|(earliest_us, _)| opens_us < earliest_us) => first = Some((opens_us, quota)),
                _ => {}
            }
        }
        if !known {
            let message = format!("none of its quotas exists any more: {}", quotas.join(", "));
            return Err(Blocked::Fails(TaskError { code: "unknown_quota".into(), message, retryable: false }));
        }
        if let Some((opens_us, quota)) = first {
            let name = key::tenant_scoped(tenant, quota);
            let row = self.entity::<QuotaRow>(&name).unwrap_or_default();
            if row.wake_cluster_us == 0 || row.wake_cluster_us > opens_us {
                self.upsert(name, QuotaRow { wake_cluster_us: opens_us, ..QuotaRow::clone(&row) });
            }
        }
        Err(Blocked::Waits((HeldBack::Quota, quotas.join(SEPARATOR))))
    }

    /// Consumes capacity from the quota that [`StateContext::room_in_quotas`] returned.
    pub(super) fn draw_on_quota(&mut self, row: &mut TaskRow, quota: Option<String>) {
        let Some(quota) = quota else { return };
        let tokens = amount_of(&row.cost_estimate, TOKENS).unwrap_or(0);
        let name = key::tenant_scoped(&row.tenant, &quota);
        let now = at(&self.entity::<QuotaRow>(&name).unwrap_or_default(), self.cluster_us);
        (row.quota, row.quota_revision) = (quota, now.create_revision);
        self.upsert(name, use_quota(now, 1, tokens.into()));
    }

    /// Stops counting a finished attempt toward its quota's concurrency limit, and replaces its estimated token usage with the
    /// actual usage.
    pub(super) fn free_quota(&mut self, row: &mut TaskRow) -> ApplyResult {
        let ran = has_run(row);
        self.give_back_quota(row, ran)
    }

    /// Stops counting the task toward its quota's concurrency limit. If `ran` is false, the request and tokens that it reserved
    /// are refunded too.
    pub(super) fn give_back_quota(&mut self, row: &mut TaskRow, ran: bool) -> ApplyResult {
        let (quota, created) = (std::mem::take(&mut row.quota), std::mem::take(&mut row.quota_revision));
        if quota.is_empty() {
            return Ok(());
        }
        let estimated = i128::from(amount_of(&row.cost_estimate, TOKENS).unwrap_or(0));
        let more = if ran { amount_of(&row.cost, TOKENS).map_or(0, |tokens| i128::from(tokens) - estimated) } else { -estimated };
        let tenant = &row.tenant;
        let name = key::tenant_scoped(tenant, &quota);
        let Some(row) = self.entity::<QuotaRow>(&name).filter(|row| row.create_revision == created) else { return Ok(()) };
        let Some(running) = row.running.checked_sub(1) else {
            return crate::core::apply_context::broken(format!("quota {quota}: given back more often than it was taken"));
        };
        let now = QuotaRow { running, ..at(&row, self.cluster_us) };
        let mut row = QuotaRow {
            requests_used: used_after(now.requests_used, now.requests_per_minute, if ran { 0 } else { -1 }),
            tokens_used: used_after(now.tokens_used, now.tokens_per_minute, more),
            ..now
        };
        if ran && self.knows_steps() {
            count_in_minute(&mut row, u64::try_from(estimated + more).unwrap_or(0));
        }
        self.upsert(name, row);
        self.free(tenant, HeldBack::Quota, &quota);
        Ok(())
    }

    /// Returns whether the quota reserved by a queued task is paused because the provider is rate limiting. If so, the task
    /// should look for another quota.
    pub(crate) fn has_closed_quota(&self, row: &TaskRow) -> bool {
        if row.quota.is_empty() {
            return false;
        }
        let name = key::tenant_scoped(&row.tenant, &row.quota);
        self.entity::<QuotaRow>(&name).is_some_and(|row| row.closed_until_cluster_us > self.cluster_us)
    }

    /// Temporarily closes the attempt's quota if the failure report says that the provider is rate limiting. Returns false for
    /// any other failure.
    pub(crate) fn close_rate_limited(&mut self, task: &TaskRow, report: &Fail) -> bool {
        let Some(pause_ms) = report.retry_after_ms.filter(|ms| *ms > 0 && RATE_LIMITED.contains(&report.code.as_str())) else {
            return false;
        };
        if task.quota.is_empty() {
            return false;
        }
        self.close_quota(&task.tenant, &task.quota, pause_ms);
        true
    }

    /// Prevents new calls from starting on the quota for `pause_ms` milliseconds.
    pub(crate) fn close_quota(&mut self, tenant: &str, quota: &str, pause_ms: u64) {
        let name = key::tenant_scoped(tenant, quota);
        if let Some(row) = self.entity::<QuotaRow>(&name) {
            let until_us = self.cluster_us.saturating_add(min(pause_ms, BACKOFF_MS_MAX) * 1_000);
            let closed_until_cluster_us = row.closed_until_cluster_us.max(until_us);
            self.upsert(name, QuotaRow { closed_until_cluster_us, ..QuotaRow::clone(&row) });
            self.push_event_of(EventKind::QuotaClosed, tenant, quota.as_bytes().to_vec());
        }
    }
}

fn use_quota(now: QuotaRow, requests: i128, tokens: i128) -> QuotaRow {
    QuotaRow {
        running: now.running + 1,
        requests_used: used_after(now.requests_used, now.requests_per_minute, requests),
        tokens_used: used_after(now.tokens_used, now.tokens_per_minute, tokens),
        ..now
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn quota(requests_per_minute: u64, tokens_per_minute: u64, concurrency: u64) -> QuotaRow {
        QuotaRow { requests_per_minute, tokens_per_minute, concurrency, ..QuotaRow::default() }
    }

    /// After a quota of 60 requests per minute is used up, it has room for one request after a second and ten after ten seconds.
    #[test]
    fn rate_refills_evenly() {
        let mut row = quota(60, 0, 0);
        for _ in 0..60 {
            assert_eq!(opens_us(&row, 0, 0), Some(0));
            row = use_quota(row, 1, 0);
        }
        assert_eq!(opens_us(&row, 0, 0), Some(1_000_000));
        assert!(opens_us(&at(&row, 999_999), 0, 999_999) > Some(999_999));
        let later = at(&row, 10_000_000);
        assert_eq!(later.requests_used, 50 * MINUTE_US);
    }

    /// A task that needs more tokens than the per-minute limit can still start if the quota is unused. Later tasks then wait
    /// until the excess has been replenished.
    #[test]
    fn amount_above_the_rate_fits_an_unused_quota() {
        let row = use_quota(quota(0, 1_000, 0), 1, 3_000);
        assert_eq!(opens_us(&row, 1, 0), Some(2 * MINUTE_US + MINUTE_US / 1_000));
        assert_eq!(opens_us(&row, 5_000, 0), Some(3 * MINUTE_US));
        assert_eq!(opens_us(&at(&row, 3 * MINUTE_US), 5_000, 3 * MINUTE_US), Some(3 * MINUTE_US));
    }

    #[test]
    fn full_concurrency_has_no_wake_up_time() {
        let row = use_quota(quota(0, 0, 1), 1, 0);
        assert_eq!(opens_us(&row, 0, 5), None);
        assert_eq!(opens_us(&QuotaRow { running: 0, closed_until_cluster_us: 9, ..row }, 0, 5), Some(9));
    }
}
