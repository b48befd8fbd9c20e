//! What must hold besides an agent with room before a task starts: room for its concurrency key, and its whole gang.
//!
//! How many attempts run with a key is not stored: it follows from the tasks that are held, as what is taken of an agent
//! does. Rates are the policy's alone: a count of starts would be a row written with each of them.

use std::collections::BTreeMap;

use codec::command::StartRules;
use codec::row::{TaskRow, key};

use crate::core::limits::{GANG_SIZE_MAX, NAME_BYTES_MAX};
use crate::core::machine::Machine;

/// Attempts by (tenant, concurrency key).
pub(crate) type Running = BTreeMap<Vec<u8>, u32>;

/// The key under which a task's attempts are counted, and how many there may be when it starts.
pub(crate) fn concurrency_of(row: &TaskRow) -> Option<(Vec<u8>, u32)> {
    let rule = row.start.as_ref()?.concurrency.as_ref()?;
    Some((key::tenant_scoped(&row.tenant, &rule.key), rule.max))
}

/// What is wrong with the rules of a spec: the field below `start`'s own names, and why.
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

/// Adds to the attempts of a key; an entry that falls to 0 is removed.
pub(crate) fn count(running: &mut Running, key: Vec<u8>, by: i64) {
    let now = running.get(&key).copied().unwrap_or(0);
    match u32::try_from(i64::from(now) + by).unwrap_or(0) {
        0 => drop(running.remove(&key)),
        after => drop(running.insert(key, after)),
    }
}

impl Machine {
    /// Attempts that agents hold of a tenant's tasks with this concurrency key.
    pub fn running_with(&self, tenant: &str, concurrency_key: &str) -> u32 {
        self.running.get(&key::tenant_scoped(tenant, concurrency_key)).copied().unwrap_or(0)
    }
}

/// Attempts that a command begins (+) and ends (−), by concurrency key.
#[derive(Default)]
pub(crate) struct StartCounts(pub(crate) BTreeMap<Vec<u8>, i64>);

impl StartCounts {
    /// Counts an attempt that is about to begin beside those that are `running`; false, and nothing counted, when its key is
    /// full.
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

    /// An attempt ended, or never began.
    pub(crate) fn end(&mut self, concurrency: Option<(Vec<u8>, u32)>) {
        if let Some((key, _)) = concurrency {
            *self.0.entry(key).or_default() -= 1;
        }
    }
}
