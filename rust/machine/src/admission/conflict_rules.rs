//! How a conflict of a task is settled, and when it is over.

use codec::TaskId;
use codec::command::{ConflictPolicy, ConflictRule};
use codec::row::{ConflictKind, ConflictRow};

use crate::core::apply_context::{ApplyContext, Step};

pub(super) fn default_rule(kind: ConflictKind) -> ConflictRule {
    ConflictRule { policy: kind.default_policy() as i32, ..ConflictRule::default() }
}

impl ApplyContext<'_> {
    /// The task waits no more, or has ended: the conflict in which it waited is over.
    pub(super) fn close_conflict(&mut self, id: TaskId) -> Step {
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

    /// How a conflict of this task is settled: as it says itself, else as the settings say for the resource or for its type,
    /// else by the default of the kind.
    pub(super) fn rule_of(&mut self, id: TaskId, kind: ConflictKind, subject: &str) -> Step<ConflictRule> {
        let machine = self.machine;
        let settings = &machine.documents.settings().conflicts;
        let row = self.task(id)?;
        if let Some(rule) = row.sharing.as_ref().and_then(|sharing| sharing.rule) {
            return Ok(rule);
        }
        let meeting = settings.keys.iter().filter(|(pattern, _)| codec::pattern::meet(pattern, subject));
        let by_key = meeting.max_by_key(|(text, _)| text.len()).map(|(_, rule)| rule.0);
        let by_type = settings.task_types.get(&row.task_type).map(|rule| rule.0);
        Ok(by_key.or(by_type).unwrap_or(default_rule(kind)))
    }

    /// [`ApplyContext::rule_of`] where there is nothing that agents could bid for: then `negotiate` is the default of the kind.
    pub(crate) fn rule_for(&mut self, id: TaskId, kind: ConflictKind, subject: &str) -> Step<ConflictRule> {
        let rule = self.rule_of(id, kind, subject)?;
        Ok(if rule.policy() == ConflictPolicy::Negotiate { default_rule(kind) } else { rule })
    }
}
