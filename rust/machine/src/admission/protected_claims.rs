//! Decides which tasks protect their claims. Once such a task has started, it keeps them between its attempts
//! (invariants.md: protected-claim-is-kept). [`super::lost_claims`] handles one that loses them nevertheless.

use codec::TaskId;
use codec::row::TaskRow;

use crate::admission::holds::keeps_claims;
use crate::admission::start_limits::concurrency_of;
use crate::core::apply_context::{ApplyContext, ApplyResult};
use crate::core::machine::Machine;

/// The reason in the conflict record of a task that would have displaced a holder, if that did not protect its claims.
pub const WAITS_FOR_PROTECTION: &str = "the other protects its claims: this one waits until it is done";

/// Returns whether the task has steps or a checkpoint, which may rest on what it has claimed.
pub(super) fn has_recorded_work(row: &TaskRow) -> bool {
    row.has_checkpoint || row.steps.as_ref().is_some_and(|steps| steps.count > 0 && steps.last_number > steps.restarted_after)
}

/// Returns whether the task protects its claims. Unless it or the settings say otherwise, it does once it has recorded work.
pub(super) fn protects_claims(machine: &Machine, row: &TaskRow) -> bool {
    if !row.has_claims() || !machine.knows_protected_claims() || releases_at_any_time(machine, row) {
        return false;
    }
    chosen_protection(machine, row).unwrap_or(machine.protects_by_default() && has_recorded_work(row))
}

/// Before machine version 15, a task that released its claims at waits did not keep them between any other attempts either.
pub(super) fn releases_at_any_time(machine: &Machine, row: &TaskRow) -> bool {
    row.releases_while_waiting && !machine.protects_by_default()
}

/// Returns whether the task keeps its concurrency key like a protected claim, because no other task may have that key meanwhile.
pub(super) fn protects_key(machine: &Machine, row: &TaskRow) -> bool {
    let is_exclusive = concurrency_of(row).is_some_and(|(_, max)| max == 1);
    let has_opted_out = row.sharing.as_ref().is_some_and(|sharing| sharing.protects_claims == Some(false));
    is_exclusive && !has_opted_out && has_recorded_work(row) && machine.protects_by_default()
}

/// The task's own option comes first. Otherwise the settings decide about each claim, by the longest pattern that applies, or
/// else by the task's type. One protected claim protects all, and an exception must apply to all.
fn chosen_protection(machine: &Machine, row: &TaskRow) -> Option<bool> {
    let sharing = row.sharing.as_deref()?;
    let settings = &machine.documents.settings().conflicts;
    let setting_of = |claim: &String| {
        let meeting = settings.protected_keys.iter().filter(|(pattern, protects)| applies(pattern, **protects, claim));
        let by_key = meeting.max_by_key(|(pattern, _)| pattern.len()).map(|(_, protects)| protects);
        by_key.or(settings.protected_task_types.get(&row.task_type)).copied()
    };
    let by_claim = || sharing.writes.iter().chain(&sharing.reads).map(setting_of);
    let is_any_protected = || by_claim().any(|setting| setting == Some(true)).then_some(true);
    let are_all_excepted = || by_claim().all(|setting| setting == Some(false)).then_some(false);
    sharing.protects_claims.or_else(is_any_protected).or_else(are_all_excepted)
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
