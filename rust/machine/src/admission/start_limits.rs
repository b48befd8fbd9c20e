//! Limits on starting a task. Its concurrency limit must not be exceeded, and tasks that form a group (a gang) must all start
//! together.
//!
//! The number of running attempts per concurrency key is not stored. Like an agent's resource usage, it is derived from the
//! assigned tasks. Rate limits are enforced only by the scheduler, because counting starts here would write an extra row for
//! every start.

use std::collections::BTreeMap;

use codec::command::StartRules;
use codec::row::{TaskRow, key};

use crate::core::limits::{GANG_SIZE_MAX, NAME_BYTES_MAX};
use crate::core::machine::Machine;

/// Number of running attempts for each tenant-prefixed concurrency key.
pub(crate) type Running = BTreeMap<Vec<u8>, u32>;

/// Returns the task's tenant-prefixed concurrency key and the maximum number of concurrent attempts that the task allows.
pub(crate) fn concurrency_of(row: &TaskRow) -> Option<(Vec<u8>, u32)> {
    let rule = row.start.as_ref()?.concurrency.as_ref()?;
    Some((key::tenant_scoped(&row.tenant, &rule.key), rule.max))
}

/// Validates a task's start rules. Returns the relative path of the first invalid field and an error message.
pub(crate) fn fault(rules: &StartRules) -> Option<(&'static str, String)> {
    let named = |name: &str| (1..=NAME_BYTES_MAX).contains(&name.len());
    let name = || format!("must have 1 to {NAME_BYTES_MAX} bytes");
    if let Some(rule) = &rules.concurrency {
        match (named(&rule.key), rule.max) {
            (false, _) => return Some(("/concurrency/key", name())),
            (_, 0) => return Some(("/concurrency/max", "must be at least 1".into())),
            _ => {}
        }
    }
    if let Some(rule) = &rules.rate_limit {
        match (named(&rule.key), rule.per_minute) {
            (false, _) => return Some(("/rate_limit/key", name())),
            (_, 0) => return Some(("/rate_limit/per_minute", "must be at least 1".into())),
            _ => {}
        }
    }
    match &rules.gang {
        Some(gang) if !named(&gang.id) => Some(("/gang/id", name())),
        Some(gang) if !(1..=GANG_SIZE_MAX).contains(&gang.size) => {
            Some(("/gang/size", format!("must be from 1 to {GANG_SIZE_MAX}")))
        }
        Some(gang) if rules.concurrency.as_ref().is_some_and(|rule| rule.max < gang.size) => {
            Some(("/gang/size", "more than concurrency.max: it could never start".into()))
        }
        _ => None,
    }
}

/// Adds `by` to a concurrency key's count of running attempts, and removes the entry if it reaches 0.
pub(crate) fn count(running: &mut Running, key: Vec<u8>, by: i64) {
    let now = running.get(&key).copied().unwrap_or(0);
    match u32::try_from(i64::from(now) + by).unwrap_or(0) {
        0 => drop(running.remove(&key)),
        after => drop(running.insert(key, after)),
    }
}

impl Machine {}

/// The net change that a command makes to the number of running attempts, by concurrency key.
#[derive(Default)]
pub(crate) struct StartCounts(pub(crate) BTreeMap<Vec<u8>, i64>);

impl StartCounts {
    /// Counts a new attempt in addition to those in `running`. Returns false, and counts nothing, if its concurrency key is full.
    pub(crate) fn begin(&mut self, running: &Running, concurrency: Option<(Vec<u8>, u32)>) -> bool {
        let Some((key, max)) = concurrency else { return true };
        let before = i64::from(running.get(&key).copied().unwrap_or(0));
        let own = self.0.entry(key).or_default();
        if before + *own >= i64::from(max) {
            return false;
        }
        *own += 1;
        true
    }

    /// Stops counting an attempt that has ended or was never started.
    pub(crate) fn end(&mut self, concurrency: Option<(Vec<u8>, u32)>) {
        if let Some((key, _)) = concurrency {
            *self.0.entry(key).or_default() -= 1;
        }
    }
}
