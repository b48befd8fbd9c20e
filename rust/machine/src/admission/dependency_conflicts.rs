//! Dependency conflicts, which occur when a task's dependency fails or is run again.

use codec::TaskId;
use codec::command::{ConflictPolicy, ConflictRule, Loser};
use codec::row::{ConflictKind, ConflictRow, Status};

use crate::admission::conflict_record::party;
use crate::admission::read_conflicts::{RECORDS_VERSION, verdict};
use crate::admission::resource_conflicts::loser_of;
use crate::core::apply_context::{ApplyContext, ApplyResult};
use crate::questions::outdated::INPUTS_CHANGED;
use crate::steps::rewind::Answers;

impl ApplyContext<'_> {
    /// Handles a task that is already running when one of its dependencies completes for a second time. The task may be working
    /// with an outdated result, so its conflict rule decides whether it continues.
    pub(crate) fn input_changed(&mut self, id: TaskId, dependency: TaskId) -> ApplyResult {
        if self.machine.meta().machine_version < RECORDS_VERSION {
            return Ok(());
        }
        let subject = format!("task/{dependency}");
        let rule = self.rule_for(id, ConflictKind::Dependency, &subject)?;
        let parties = vec![party(id, self.task(id)?), party(dependency, self.task(dependency)?)];
        let row = self.task(id)?;
        let (tenant, stands) = (row.tenant.clone(), rule.policy() == ConflictPolicy::Reject || verdict(rule).is_none());
        let record = ConflictRow {
            kind: ConflictKind::Dependency as i32,
            subject,
            parties,
            expected: "the result that the task began with".into(),
            found: "the dependency has completed again".into(),
            rule: Some(rule),
            winner: if stands { 1 } else { 2 },
            ..ConflictRow::default()
        };
        if stands {
            let why = "the task goes on with the input that it began with".to_owned();
            self.state.record_conflict(&tenant, ConflictRow { why, ..record })?;
            return Ok(());
        }
        let (why, undone) = ("the new input counts".to_owned(), vec!["the attempt".to_owned()]);
        self.state.record_conflict(&tenant, ConflictRow { why, undone, ..record })?;
        self.roll_back_steps(id, 0, Answers::Keep)?;
        self.note_change(id, INPUTS_CHANGED)?;
        match loser_of(rule) {
            Loser::Rollback => self.roll_back(id, "stale_input"),
            Loser::Wait => self.revoke_attempt(id, "stale_input"),
            Loser::Cancel => self.cancel_now(id, "stale_input"),
        }
    }

    /// Records a conflict for a task that fails because its dependency failed. Failures further downstream are not recorded.
    pub(crate) fn record_failed_dependency(&mut self, id: TaskId, dependency: TaskId, ended_as: Status) -> ApplyResult {
        if self.machine.meta().machine_version < RECORDS_VERSION {
            return Ok(());
        }
        let other = self.task(dependency)?;
        if other.error.as_ref().is_some_and(|error| error.code == "dependency_failed") {
            return Ok(());
        }
        let other = party(dependency, other);
        let row = self.task(id)?;
        let (tenant, own) = (row.tenant.clone(), party(id, row));
        let record = ConflictRow {
            kind: ConflictKind::Dependency as i32,
            subject: format!("task/{dependency}"),
            parties: vec![own, other],
            expected: "the dependency completes".into(),
            found: format!("it is {}", ended_as.name()),
            rule: Some(ConflictRule { policy: ConflictPolicy::Reject as i32, ..ConflictRule::default() }),
            why: "on_dependency_failure is fail".into(),
            ..ConflictRow::default()
        };
        self.state.record_conflict(&tenant, record).map(drop)
    }
}
