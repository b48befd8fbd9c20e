//! Counts a tenant's keys and sessions, and the steps, checkpoints and queued signals of its live tasks, against its `max_bytes`.
//!
//! New tasks are rejected at the limit. Running tasks may use twice the limit, so that they can finish and free their bytes. The
//! results of steps may use a further `STEP_BYTES_MAX`, because rejecting one would waste a call that has already been paid for.
//! A checkpoint or a turn's update is never rejected. Instead, `session_room` holds further turns back.

use codec::Refusal;

use crate::core::apply_context::{ApplyResult, refuse, refuse_for};
use crate::core::limits::STEP_BYTES_MAX;
use crate::core::state_context::StateContext;

impl StateContext<'_> {
    /// Rejects a submit or a fork that would add `bytes` beyond the limit.
    pub(crate) fn check_tenant_bytes(&self, tenant: &str, bytes: u64) -> ApplyResult {
        let Some(most) = self.bytes_max(tenant) else { return Ok(()) };
        let data = self.machine.usage.get(tenant).map_or(0, |used| used.bytes);
        let used =
            data + self.step_bytes(tenant) + self.kept_bytes(tenant) + self.key_bytes(tenant) + self.conversation_bytes(tenant);
        if used + bytes <= most {
            return Ok(());
        }
        let detail = format!("the tenant stores {used} bytes and may store {most}");
        refuse(Refusal::TenantLimit, "/tenant", detail)
    }

    /// Rejects new work if `added` more bytes would put the tenant's steps, checkpoints and queued signals above twice its limit.
    pub(crate) fn check_tenant_steps(&self, tenant: &str, added: u64) -> ApplyResult {
        self.check_step_room(tenant, |state| state.step_bytes(tenant) + state.kept_bytes(tenant) + added)
    }

    /// Rejects a step's result if the tenant's recorded steps already take up more than `2 * max_bytes + STEP_BYTES_MAX` bytes.
    pub(crate) fn check_tenant_result(&self, tenant: &str) -> ApplyResult {
        self.check_step_room(tenant, |state| state.step_bytes(tenant).saturating_sub(STEP_BYTES_MAX))
    }

    fn check_step_room(&self, tenant: &str, used: impl FnOnce(&Self) -> u64) -> ApplyResult {
        let Some(most) = self.bytes_max(tenant).filter(|most| used(self) / 2 > *most) else { return Ok(()) };
        let detail = format!("the tenant's steps exceed twice {most} bytes");
        refuse(Refusal::TooManySteps, "", detail)
    }

    /// Rejects a signal of `added` bytes if queueing it would put the tenant's checkpoints and signals above its `max_bytes`.
    pub(crate) fn check_tenant_signal(&self, tenant: &str, added: u64) -> ApplyResult {
        match self.bytes_max(tenant).filter(|most| self.counts_kept_bytes() && self.kept_bytes(tenant) + added > *most) {
            Some(most) => refuse_for(Refusal::TenantLimit, "/tenant", "tenant_signals", &[&most]),
            None => Ok(()),
        }
    }

    fn step_bytes(&self, tenant: &str) -> u64 {
        self.machine.usage.get(tenant).map_or(0, |used| used.step_bytes)
    }

    fn kept_bytes(&self, tenant: &str) -> u64 {
        self.machine.usage.get(tenant).filter(|_| self.counts_kept_bytes()).map_or(0, |used| used.kept_bytes)
    }

    /// Counts a change in the size of a key. It is rejected only if it adds bytes beyond the limit.
    pub(crate) fn resize_key(&mut self, tenant: &str, before: i64, after: i64) -> ApplyResult {
        self.count_key_bytes(tenant, after - before);
        let Some(most) = self.bytes_max(tenant).filter(|most| after > before && self.key_bytes(tenant) > *most) else {
            return Ok(());
        };
        let detail = format!("the tenant's keys may have {most} bytes");
        refuse(Refusal::TenantLimit, "/tenant", detail)
    }

    pub(crate) fn count_key_bytes(&mut self, tenant: &str, change: i64) {
        if change != 0 {
            *self.counters.key_bytes.entry(tenant.to_owned()).or_default() += change;
        }
    }

    fn key_bytes(&self, tenant: &str) -> u64 {
        let bytes: i64 = [&self.machine.key_bytes, &self.counters.key_bytes].iter().filter_map(|all| all.get(tenant)).sum();
        bytes.unsigned_abs()
    }

    pub(super) fn bytes_max(&self, tenant: &str) -> Option<u64> {
        self.machine.documents.tenant(tenant).max_bytes.filter(|_| self.keeps_constraints())
    }
}
