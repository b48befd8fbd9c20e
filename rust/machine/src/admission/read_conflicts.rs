//! State and dependency conflicts: a result based on keys that have since changed, a dependency that was run again, or a
//! dependency that failed.
//!
//! These conflicts are detected when a task completes or a dependency ends. The other party has already acted by then, so the
//! only decision is whether the affected task continues or starts again.

use codec::command::{Complete, ConflictPolicy, ConflictRule, KeyRead, Loser, Prefer, Txn, TxnOperation, TxnStep};
use codec::row::{
    self, Cf, ConflictKind, ConflictRow, KeyRow, OwnWrites, ReadError, Status, StoppingRow, TaskError, TaskRow, key,
};
use codec::{Outcome, Refusal, TaskId};

use crate::admission::conflict_record::{conflict_name, party};
use crate::admission::resource_conflicts::loser_of;
use crate::core::apply_context::{ApplyContext, ApplyResult, refuse};
use crate::core::limits::{KEY_BYTES_MAX, READS_MAX};
use crate::core::state_context::StateContext;
use crate::tasks::task::{backoff_ms, default_retry, status_of};

/// First machine version that records state and dependency conflicts. Older logs must replay to the same rows as before.
pub(crate) const RECORDS_VERSION: u32 = 2;

/// Returns what happens to an attempt that used stale data, or `None` if the attempt remains valid.
fn verdict(rule: ConflictRule) -> Option<Loser> {
    match rule.policy() {
        ConflictPolicy::Wait => None,
        ConflictPolicy::Custom if rule.prefer() == Prefer::Newest => None,
        _ => Some(loser_of(rule)),
    }
}

impl ApplyContext<'_> {
    /// Checks whether any key that a completing task read has changed since. If so, and unless the policy accepts stale reads,
    /// discards the completion and returns an outcome with the conflict's id and the task's new status.
    pub(crate) fn check_read_revisions(&mut self, id: TaskId, command: &Complete) -> ApplyResult<Option<Outcome>> {
        if command.reads.len() > READS_MAX {
            return refuse(Refusal::Invalid, "/read_revisions", format!("at most {READS_MAX} keys"));
        }
        let (row, state) = self.task_and_state(id)?;
        if (command.reads.is_empty() && row.checkpoint_reads.is_empty()) || state.machine.meta().machine_version < RECORDS_VERSION
        {
            return Ok(None);
        }
        let tenant = row.tenant.clone();
        let in_checkpoint = state.first_stale(row, &row.checkpoint_reads)?;
        let is_checkpoint_stale = in_checkpoint.is_some();
        let Some((read, now)) = state.first_stale(row, &command.reads)?.or(in_checkpoint) else { return Ok(None) };
        let is_cancelling = status_of(row) == Status::Cancelling;
        if is_cancelling && !state.keeps_constraints() {
            return Ok(None);
        }
        self.mark_started(id)?;
        self.task(id)?.cost.clone_from(&command.cost);
        self.measure_cost(id, &command.cost)?;
        let subject = format!("state/{}", read.key);
        let rule = self.rule_for(id, ConflictKind::State, &subject)?;
        let there = |revision: u64| if revision == 0 { "no such key".to_owned() } else { format!("revision {revision}") };
        let record = ConflictRow {
            kind: ConflictKind::State as i32,
            subject,
            parties: vec![party(id, self.task(id)?)],
            expected: there(read.revision),
            found: there(now),
            rule: Some(rule),
            ..ConflictRow::default()
        };
        if rule.policy() == ConflictPolicy::Reject && !is_cancelling {
            let why = "a result that rests on an old value is refused".to_owned();
            let undone = vec!["the attempt".to_owned()];
            let found = self.state.record_conflict(&tenant, ConflictRow { why, undone, ..record })?;
            self.roll_back_stale_work(id, is_checkpoint_stale)?;
            self.fail_attempt(id, stale_read(&read.key, false), None, false)?;
            return self.answer_with_conflict(id, conflict_name(found)).map(Some);
        }
        let Some(loser) = verdict(rule) else {
            let why = "the result stands, though it rests on an old value".to_owned();
            self.state.record_conflict(&tenant, ConflictRow { why, winner: 1, ..record })?;
            return Ok(None);
        };
        let (why, undone) = ("the newer value stands".to_owned(), vec!["the attempt".to_owned()]);
        let found = self.state.record_conflict(&tenant, ConflictRow { why, undone, ..record })?;
        self.roll_back_stale_work(id, is_checkpoint_stale)?;
        match if is_cancelling { Loser::Cancel } else { loser } {
            // Count the rollback as a failed attempt. Otherwise a task that reads a frequently changing key could be retried
            // forever.
            Loser::Rollback => self.fail_attempt(id, stale_read(&read.key, true), None, false)?,
            Loser::Wait => self.revoke_attempt(id, "stale_read")?,
            Loser::Cancel => self.cancel_now(id, "stale_read")?,
        }
        // The function has returned, so there is no need to wait for it to stop.
        self.end_stopping(&StoppingRow::name(&command.agent_id, &id.0, command.epoch))?;
        self.answer_with_conflict(id, conflict_name(found)).map(Some)
    }

    /// Remembers the writes of a transaction that a task has sent, so that the task does not conflict with itself.
    pub(crate) fn note_own_writes(&mut self, command: &Txn, operations: &[TxnOperation]) -> ApplyResult {
        let Some(id) = TaskId::from_slice(&command.writer).ok().filter(|id| self.machine.tasks.contains_key(id)) else {
            return Ok(());
        };
        let (revision, tenant) = (self.state.revision, self.task(id)?.tenant.clone());
        let written = operations.iter().filter_map(|operation| match &operation.step {
            Some(TxnStep::Put(put)) if put.tenant == tenant => Some((&put.key, revision)),
            Some(TxnStep::Delete(delete)) if delete.tenant == tenant => Some((&delete.key, 0)),
            _ => None,
        });
        for (key, after) in written.collect::<std::collections::BTreeMap<_, _>>() {
            let before = self.state.key_revision_before(&tenant, key)?;
            let all = &mut self.steps_of(id)?.own_writes;
            let earlier = all.iter().position(|own| own.key == *key).map(|at| all.remove(at)).filter(|own| own.after == before);
            let (before, first) = earlier.map_or((before, revision), |own| (own.before, own.first));
            all.insert(0, OwnWrites { key: key.clone(), before, first, after });
            all.truncate(READS_MAX);
        }
        Ok(())
    }

    /// Discards the checkpoint of a retried task if its result would be rejected for a stale read in the end.
    pub(crate) fn discard_stale_checkpoint(&mut self, id: TaskId) -> ApplyResult {
        let (row, state) = self.task_and_state(id)?;
        let Some((read, _)) = state.first_stale(row, &row.checkpoint_reads)? else { return Ok(()) };
        let rule = self.rule_for(id, ConflictKind::State, &format!("state/{}", read.key))?;
        if verdict(rule).is_some() { self.roll_back_stale_work(id, true) } else { Ok(()) }
    }

    fn roll_back_stale_work(&mut self, id: TaskId, is_checkpoint_stale: bool) -> ApplyResult {
        if is_checkpoint_stale {
            self.roll_back_checkpoint(id)?;
        }
        if self.task(id)?.has_forgotten_steps {
            let message = "A key that the task read has changed, but the checkpoint that it saved with forget_steps is kept. Submit \
                           the task again if that checkpoint depends on the key.";
            self.warn(id, "checkpoint_kept", message)?;
        }
        if let Some(own) = self.task(id)?.steps.as_ref().and_then(|steps| steps.own_writes.first()) {
            let message = format!(
                "The task runs again after a stale read, but its write to the key \"{:.100}\" is not undone. Check the key's value, and \
                 give the tasks that update it the same claim in `writes`.",
                own.key
            );
            self.warn(id, "write_kept", &message)?;
        }
        self.roll_back_stale_steps(id)
    }

    fn answer_with_conflict(&mut self, id: TaskId, conflict: String) -> ApplyResult<Outcome> {
        self.cascade()?;
        Ok(Outcome { conflict, ..self.answer(id)? })
    }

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
        self.roll_back_steps(id, 0)?;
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

    /// Restarts an assigned task from its last checkpoint, after the backoff in its retry policy. This does not count as a
    /// failure.
    pub(super) fn roll_back(&mut self, id: TaskId, reason: &str) -> ApplyResult {
        let row = self.task(id)?;
        if status_of(row) == Status::Cancelling || !row.clone_of.is_empty() {
            return self.cancel_now(id, reason);
        }
        self.end_attempt(id, None, None, true)?;
        let row = self.task(id)?;
        row.epoch += 1;
        row.retry_count += 1;
        let retries = row.retry_count;
        let pause_ms = backoff_ms(&row.retry.clone().unwrap_or_else(default_retry), retries);
        let until = self.state.cluster_us.saturating_add(pause_ms.saturating_mul(1_000)).max(1);
        self.task(id)?.delayed_until_cluster_us = until;
        self.transition(id, Status::Delayed, codec::row::EventKind::TaskDelayed, reason)
    }
}

impl StateContext<'_> {
    /// Reads the state before this command, so that a transaction's own writes do not count as conflicting changes.
    fn key_revision_before(&self, tenant: &str, name: &str) -> ApplyResult<u64> {
        let found = self.view.get_before(Cf::Key, &key::tenant_scoped(tenant, name))?;
        Ok(found.map(|value| row::decode::<KeyRow>(&value)).transpose().map_err(unreadable)?.map_or(0, |row| row.revision))
    }

    /// Returns the first of `reads` whose key someone else has changed, with the key's current revision.
    fn first_stale(&self, task: &TaskRow, reads: &[KeyRead]) -> ApplyResult<Option<(KeyRead, u64)>> {
        for read in reads {
            if read.key.len() > KEY_BYTES_MAX {
                return refuse(Refusal::Invalid, "/read_revisions", format!("a key has at most {KEY_BYTES_MAX} bytes"));
            }
            let now = self.key_revision_before(&task.tenant, &read.key)?;
            let is_own = |own: &OwnWrites| {
                own.key == read.key && own.after == now && (read.revision == own.before || read.revision >= own.first)
            };
            if now != read.revision && !task.steps.as_ref().is_some_and(|steps| steps.own_writes.iter().any(is_own)) {
                return Ok(Some((read.clone(), now)));
            }
        }
        Ok(None)
    }
}

fn unreadable(error: codec::frame::DecodeError) -> ReadError {
    ReadError::Damaged(format!("a key's row cannot be decoded: {error}"))
}

fn stale_read(key: &str, retryable: bool) -> TaskError {
    TaskError { code: "stale_read".into(), message: format!("{key:?} changed after it was read"), retryable }
}
