//! Chooses the rule that resolves a task's conflict, and closes the conflict when the task stops waiting.

use codec::TaskId;
use codec::command::{ConflictPolicy, ConflictRule};
use codec::row::{ConflictKind, ConflictRow, TaskRow};

use crate::core::apply_context::{ApplyContext, ApplyResult};
use crate::core::machine::Machine;

pub(super) fn default_rule(kind: ConflictKind) -> ConflictRule {
    ConflictRule { policy: kind.default_policy() as i32, ..ConflictRule::default() }
}

/// Returns the rule that resolves a conflict of this task. The first match wins: the task's own rule, the setting for the
/// resource, the setting for the task type, and the default for the kind of conflict.
pub(super) fn rule_in(machine: &Machine, row: &TaskRow, kind: ConflictKind, subject: &str) -> ConflictRule {
    if let Some(rule) = row.sharing.as_ref().and_then(|sharing| sharing.rule) {
        return rule;
    }
    let settings = &machine.documents.settings().conflicts;
    let meeting = settings.keys.iter().filter(|(pattern, _)| codec::pattern::meet(pattern, subject));
    let by_key = meeting.max_by_key(|(text, _)| text.len()).map(|(_, rule)| rule.0);
    let by_type = settings.task_types.get(&row.task_type).map(|rule| rule.0);
    by_key.or(by_type).unwrap_or(default_rule(kind))
}

impl ApplyContext<'_> {
    /// Closes the conflict that a task was waiting on, because the task has been admitted or has ended.
    pub(super) fn close_conflict(&mut self, id: TaskId) -> ApplyResult {
        let row = self.task(id)?;
        let found = (std::mem::take(&mut row.conflict_revision), std::mem::take(&mut row.conflict_position));
        if found.0 == 0 {
            return Ok(());
        }
        let tenant = row.tenant.clone();
        if let Some(record) = self.state.conflict(&tenant, found)?.filter(|record| record.open) {
            self.state.change_conflict(&tenant, found, ConflictRow { open: false, ..record });
        }
        Ok(())
    }

    pub(super) fn rule_of(&mut self, id: TaskId, kind: ConflictKind, subject: &str) -> ApplyResult<ConflictRule> {
        Ok(rule_in(self.machine, self.task(id)?, kind, subject))
    }

    /// Like [`ApplyContext::rule_of`], but for conflicts that cannot be resolved by agents bidding for the task. If the
    /// configured policy is `negotiate`, the default rule is returned instead.
    pub(crate) fn rule_for(&mut self, id: TaskId, kind: ConflictKind, subject: &str) -> ApplyResult<ConflictRule> {
        let rule = self.rule_of(id, kind, subject)?;
        Ok(if rule.policy() == ConflictPolicy::Negotiate { default_rule(kind) } else { rule })
    }
}
