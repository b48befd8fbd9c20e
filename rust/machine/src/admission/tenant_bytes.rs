//! Counts the journals of a tenant's live tasks and its keys against its `max_bytes`.
//!
//! New tasks are refused first. Steps and keys have further room, so that the tasks which hold the bytes can finish.

use codec::Refusal;

use crate::core::apply_context::{ApplyResult, refuse};
use crate::core::state_context::StateContext;

impl StateContext<'_> {
    /// Rejects a submit or a fork that would add `bytes` beyond the limit.
    pub(crate) fn check_tenant_bytes(&self, tenant: &str, bytes: u64) -> ApplyResult {
        let Some(most) = self.bytes_max(tenant) else { return Ok(()) };
        let used = self.machine.usage.get(tenant).map_or(0, |used| used.bytes + used.step_bytes) + self.key_bytes(tenant);
        if used + bytes <= most {
            return Ok(());
        }
        let detail = format!("the tenant stores {used} bytes and may store {most}");
        refuse(Refusal::TenantLimit, "/tenant", detail)
    }

    /// Rejects `added` bytes of steps if the tenant's steps would then exceed twice its limit by more than `reserve`.
    pub(crate) fn check_tenant_steps(&self, tenant: &str, added: u64, reserve: u64) -> ApplyResult {
        let Some(most) = self.bytes_max(tenant) else { return Ok(()) };
        let used = self.machine.usage.get(tenant).map_or(0, |used| used.step_bytes);
        if (used + added).saturating_sub(reserve) / 2 <= most {
            return Ok(());
        }
        let detail = format!("the tenant's steps exceed twice {most} bytes");
        refuse(Refusal::TooManySteps, "", detail)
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

    fn bytes_max(&self, tenant: &str) -> Option<u64> {
        self.machine.documents.tenant(tenant).max_bytes.filter(|_| self.keeps_constraints())
    }
}
