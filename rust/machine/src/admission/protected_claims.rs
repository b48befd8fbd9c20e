//! Decides which tasks protect their claims. Once such a task has started, it keeps them between its attempts
//! (invariants.md: protected-claim-is-kept). [`super::lost_claims`] handles one that loses them nevertheless.

use codec::TaskId;
use codec::row::TaskRow;

use crate::admission::holds::keeps_claims;
use crate::core::apply_context::{ApplyContext, ApplyResult};
use crate::core::machine::Machine;

/// Returns whether the task protects its claims. Its own option comes first. Otherwise it does if the settings protect any of its
/// claims, by the longest pattern that applies, or else by the task's type.
pub(super) fn protects_claims(machine: &Machine, row: &TaskRow) -> bool {
    let Some(sharing) = row.sharing.as_deref() else { return false };
    if !row.has_claims() || row.releases_while_waiting || !machine.knows_protected_claims() {
        return false;
    }
    let settings = &machine.documents.settings().conflicts;
    let is_protected = |claim: &String| {
        let meeting = settings.protected_keys.iter().filter(|(pattern, protects)| applies(pattern, **protects, claim));
        let by_key = meeting.max_by_key(|(pattern, _)| pattern.len()).map(|(_, protects)| protects);
        by_key.or(settings.protected_task_types.get(&row.task_type)) == Some(&true)
    };
    sharing.protects_claims.unwrap_or_else(|| sharing.writes.iter().chain(&sharing.reads).any(is_protected))
}

/// A protecting pattern applies if it shares any name with the claim. An exception must cover the whole claim.
fn applies(pattern: &str, protects: bool, claim: &str) -> bool {
    if protects { codec::pattern::meet(pattern, claim) } else { codec::pattern::meet(pattern, &claim.replace('*', "\0")) }
}

/// Returns whether the task has started, holds its claims, and protects them.
pub(super) fn holds_protected_claims(machine: &Machine, row: &TaskRow) -> bool {
    let holds = row.admitted || keeps_claims(row);
    holds && row.has_work() && protects_claims(machine, row)
}

impl ApplyContext<'_> {
    /// Returns whether a rival must wait for this task instead of displacing it. An idempotent task can start again, but not
    /// while it has children, which would go on working beside the rival.
    pub(super) fn resists_displacement(&mut self, id: TaskId) -> ApplyResult<bool> {
        let (row, state) = self.task_and_state(id)?;
        let has_children = row.steps.as_ref().is_some_and(|steps| steps.calls_open > 0) || row.join.is_some();
        let can_start_again = row.idempotent && !has_children;
        Ok(!can_start_again && holds_protected_claims(state.machine, row))
    }
}
