//! State conflicts, which occur when a task's work rests on keys that have since changed.
//!
//! They are detected when the task completes, gets an answer, or fails in a replay. The other party has already acted
//! by then, so the only decision is whether the task continues or starts again.

use codec::command::{
    Complete, ConflictPolicy, ConflictRule, Fail, KeyRead, Loser, Prefer, RetryPolicy, Txn, TxnOperation, TxnStep,
};
use codec::row::{
    self, Cf, ConflictKind, ConflictRow, KeyRow, OwnWrites, ReadError, ReadState, Status, StoppingRow, TaskError, TaskRow, key,
};
use codec::{Outcome, Refusal, TaskId};

use crate::admission::conflict_record::{conflict_name, party};
use crate::admission::hold_index::Tenures;
use crate::admission::resource_conflicts::loser_of;
use crate::core::apply_context::{ApplyContext, ApplyResult, refuse};
use crate::core::limits::{KEY_BYTES_MAX, READS_MAX, STALE_PAUSE_MS_MAX, STALE_RERUNS_AT_ONCE};
use crate::core::state_context::StateContext;
use crate::steps::key_reads::open_reads;
use crate::steps::rewind::Answers;
use crate::tasks::task::{backoff_ms, default_retry, status_of};

/// First machine version that records state and dependency conflicts. Older logs must replay to the same rows as before.
pub(crate) const RECORDS_VERSION: u32 = 2;

/// The error codes with which an agent reports that a replay differs from the recorded run.
const REPLAY_ERRORS: [&str; 3] = ["step_changed", "replay_diverged", "input_changed"];

/// The reads of a task whose keys have changed. The first one selects the rule and is named in the record.
struct StaleReads {
    first: KeyRead,
    current_revision: u64,
    /// The reads that a rollback undoes.
    undone: Vec<KeyRead>,
    is_checkpoint_stale: bool,
}

impl StaleReads {
    fn subject(&self) -> String {
        format!("state/{}", self.first.key)
    }
}

/// Returns what happens to an attempt that used stale data, or `None` if the attempt remains valid.
pub(super) fn verdict(rule: ConflictRule) -> Option<Loser> {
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
        let Some(stale) = state.stale_reads(row, &command.reads)? else { return Ok(None) };
        if status_of(row) == Status::Cancelling && !state.keeps_constraints() {
            return Ok(None);
        }
        self.mark_started(id)?;
        self.task(id)?.cost.clone_from(&command.cost);
        self.measure_cost(id, &command.cost)?;
        let rule = self.rule_for(id, ConflictKind::State, &stale.subject())?;
        if verdict(rule).is_none() {
            let why = "the result stands, though it rests on an old value".to_owned();
            self.record_stale_read(id, &stale, ConflictRow { rule: Some(rule), why, winner: 1, ..ConflictRow::default() })?;
            return Ok(None);
        }
        let conflict = self.discard_stale_attempt(id, &stale, rule, Answers::Keep)?;
        // The function has returned, so there is no need to wait for it to stop.
        self.end_stopping(&StoppingRow::name(&command.agent_id, &id.0, command.epoch))?;
        self.cascade()?;
        Ok(Some(Outcome { conflict, ..self.answer(id)? }))
    }

    /// Treats a failed replay as a state conflict if a key that the task read has changed. Returns false for any other failure.
    pub(crate) fn resolve_stale_replay(&mut self, id: TaskId, command: &Fail) -> ApplyResult<bool> {
        let (row, state) = self.task_and_state(id)?;
        if command.retryable || !REPLAY_ERRORS.contains(&command.code.as_str()) || !state.tracks_reads() {
            return Ok(false);
        }
        let Some(stale) = state.stale_reads(row, &open_reads(row))? else { return Ok(false) };
        let rule = self.rule_for(id, ConflictKind::State, &stale.subject())?;
        if verdict(rule).is_none() && self.accept_stale_reads(id, &stale)? {
            self.requeue_with_claims(id, 0)?;
        } else {
            self.discard_stale_attempt(id, &stale, rule, Answers::AskAgain)?;
        }
        self.end_stopping(&StoppingRow::name(&command.agent_id, &id.0, command.epoch))?;
        Ok(true)
    }

    /// Rolls a task back if a person has just answered it although a key that it read has changed. A replay may not read that key
    /// again, and would act on the answer (invariants.md: answer-fits-its-data).
    pub(crate) fn resolve_stale_answer(&mut self, id: TaskId) -> ApplyResult {
        let (row, state) = self.task_and_state(id)?;
        if status_of(row).ended() || row.cancel_requested {
            return Ok(());
        }
        let Some(stale) = state.stale_reads(row, &open_reads(row))? else { return Ok(()) };
        let rule = self.rule_for(id, ConflictKind::State, &stale.subject())?;
        let Some(loser) = verdict(rule) else { return Ok(()) };
        let (why, undone) = ("the newer value stands".to_owned(), vec!["the steps since the read".to_owned()]);
        self.record_stale_read(id, &stale, ConflictRow { rule: Some(rule), why, undone, ..ConflictRow::default() })?;
        self.roll_back_stale_work(id, &stale, Answers::AskAgain)?;
        let key = &stale.first.key;
        match self.error_of_endless_question(id, key)? {
            _ if rule.policy() == ConflictPolicy::Reject => self.fail_in_any_status(id, stale_read(key, false)),
            _ if loser == Loser::Cancel => self.cancel_now(id, "stale_read"),
            Some(error) => self.fail_in_any_status(id, error),
            None if status_of(self.task(id)?).held() => self.requeue_with_claims(id, 0),
            None => Ok(()),
        }
    }

    /// Makes the next replay read the old revisions. Returns false if a replay has already failed with those.
    fn accept_stale_reads(&mut self, id: TaskId, stale: &StaleReads) -> ApplyResult<bool> {
        let mut is_any_new = false;
        for read in &mut self.steps_of(id)?.reads {
            if read.state() == ReadState::Open && stale.undone.iter().any(|one| one.key == read.key) {
                read.set_state(ReadState::Accepted);
                is_any_new = true;
            }
        }
        Ok(is_any_new)
    }

    /// Rolls back the stale work and ends the attempt as the rule says. Returns the conflict's id.
    fn discard_stale_attempt(
        &mut self,
        id: TaskId,
        stale: &StaleReads,
        rule: ConflictRule,
        answers: Answers,
    ) -> ApplyResult<String> {
        let is_cancelling = status_of(self.task(id)?) == Status::Cancelling;
        let is_refused = rule.policy() == ConflictPolicy::Reject && !is_cancelling;
        let why = if is_refused { "a result that rests on an old value is refused" } else { "the newer value stands" };
        let undone = vec!["the attempt".to_owned()];
        let decision = ConflictRow { rule: Some(rule), why: why.to_owned(), undone, ..ConflictRow::default() };
        let conflict = self.record_stale_read(id, stale, decision)?;
        self.roll_back_stale_work(id, stale, answers)?;
        let key = &stale.first.key;
        let loser = if is_cancelling { Some(Loser::Cancel) } else { verdict(rule) };
        let endless = self.error_of_endless_question(id, key)?;
        match loser {
            _ if is_refused => self.fail_attempt(id, stale_read(key, false), None, false)?,
            Some(Loser::Cancel) => self.cancel_now(id, "stale_read")?,
            _ if let Some(error) = endless => self.fail_attempt(id, error, None, false)?,
            // Count the rollback as a failed attempt. Otherwise a task that reads a frequently changing key could be retried
            // forever.
            Some(Loser::Rollback) => self.fail_attempt(id, stale_read(key, true), None, false)?,
            Some(Loser::Wait) | None => self.rerun_after_stale_read(id, key)?,
        }
        Ok(conflict)
    }

    /// Records a conflict with the rule and the outcome in `decision`, and returns its id.
    fn record_stale_read(&mut self, id: TaskId, stale: &StaleReads, decision: ConflictRow) -> ApplyResult<String> {
        let there = |revision: u64| if revision == 0 { "no such key".to_owned() } else { format!("revision {revision}") };
        let (row, state) = self.task_and_state(id)?;
        let record = ConflictRow {
            kind: ConflictKind::State as i32,
            subject: stale.subject(),
            parties: vec![party(id, row)],
            expected: there(stale.first.revision),
            found: there(stale.current_revision),
            ..decision
        };
        state.record_conflict(&row.tenant, record).map(conflict_name)
    }

    /// Queues the task again without counting a failure. If that keeps happening, it gets a warning and a growing pause.
    fn rerun_after_stale_read(&mut self, id: TaskId, key: &str) -> ApplyResult {
        let (row, state) = self.task_and_state(id)?;
        row.stale_reruns = row.stale_reruns.saturating_add(state.tracks_reads().into());
        let pauses = row.stale_reruns.saturating_sub(STALE_RERUNS_AT_ONCE);
        if pauses == 0 {
            return self.revoke_attempt(id, "stale_read");
        }
        let message = format!(
            "The task keeps running again, because the key \"{key:.100}\" changes before it completes, and each run is paid for. \
             Read the key later, use conflict_policy=\"wait\" to accept an old value, or limit the task with total_ms or max_cost."
        );
        self.warn(id, "key_busy", &message)?;
        let policy = RetryPolicy { max_backoff_ms: STALE_PAUSE_MS_MAX, ..default_retry() };
        let pause_us = self.state.jittered_us(id, backoff_ms(&policy, pauses));
        self.requeue_with_claims(id, pause_us)
    }

    fn requeue_with_claims(&mut self, id: TaskId, pause_us: u64) -> ApplyResult {
        self.admission.holds.pausing = Some(id);
        if pause_us == 0 { self.revoke_attempt(id, "stale_read") } else { self.delay_attempt(id, pause_us, "stale_read") }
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
            self.note_overwrite(id, &KeyRead { key: key.clone(), revision: before }, command.settles_reads)?;
            self.warn_reading_ancestors(id, key)?;
            let all = &mut self.steps_of(id)?.own_writes;
            let earlier = all.iter().position(|own| own.key == *key).map(|at| all.remove(at)).filter(|own| own.after == before);
            let (before, first) = earlier.map_or((before, revision), |own| (own.before, own.first));
            all.insert(0, OwnWrites { key: key.clone(), before, first, after });
            all.truncate(READS_MAX);
        }
        Ok(())
    }

    /// Warns each ancestor that has read the key that this task writes. That ancestor will run again and repeat the write.
    fn warn_reading_ancestors(&mut self, id: TaskId, key: &str) -> ApplyResult {
        let has_read =
            |above: &TaskId| self.machine.row(*above).is_some_and(|row| open_reads(&row).iter().any(|read| read.key == key));
        for above in self.ancestors(id).filter(has_read).collect::<Vec<_>>() {
            if verdict(self.rule_for(above, ConflictKind::State, &format!("state/{key}"))?).is_some() {
                let message = format!(
                    "A descendant has written the key \"{key:.100}\", which makes this task's ctx.read stale. Each rerun can repeat \
                     that write, so check the key's value. In the parent, read such a key with a client inside a step."
                );
                self.warn(above, "write_kept", &message)?;
            }
        }
        Ok(())
    }

    /// Discards the checkpoint of a retried task if its result would be rejected for a stale read in the end.
    pub(crate) fn discard_stale_checkpoint(&mut self, id: TaskId) -> ApplyResult {
        let (row, state) = self.task_and_state(id)?;
        let Some(stale) = state.stale_reads(row, &[])? else { return Ok(()) };
        let rule = self.rule_for(id, ConflictKind::State, &stale.subject())?;
        if verdict(rule).is_some() { self.roll_back_stale_work(id, &stale, Answers::Keep) } else { Ok(()) }
    }

    fn roll_back_stale_work(&mut self, id: TaskId, stale: &StaleReads, answers: Answers) -> ApplyResult {
        let from_number = self.number_after_settled(id, &stale.undone, stale.is_checkpoint_stale)?;
        let (row, state) = self.task_and_state(id)?;
        if from_number.is_none() && state.has_outdated_update_in_checkpoint(row)? {
            self.discard_checkpoint(id)?;
        } else if stale.is_checkpoint_stale {
            self.roll_back_checkpoint(id)?;
        }
        if self.task(id)?.has_forgotten_steps {
            let message = "A key that the task read has changed, but the checkpoint that it saved with forget_steps is kept. Submit \
                           the task again if that checkpoint depends on the key.";
            self.warn(id, "checkpoint_kept", message)?;
        }
        self.warn_about_kept_write(id, from_number.is_some())?;
        let has_lost_answer = self.roll_back_stale_steps(id, from_number, answers)?;
        self.note_changed_key(id, &stale.first, has_lost_answer)
    }

    fn warn_about_kept_write(&mut self, id: TaskId, spares_settled: bool) -> ApplyResult {
        let (row, state) = self.task_and_state(id)?;
        let Some(steps) = &row.steps else { return Ok(()) };
        let repeated = if spares_settled {
            steps.reads.iter().find(|read| read.state() == ReadState::Overwritten).map(|read| &read.key)
        } else {
            steps.own_writes.first().map(|own| &own.key)
        };
        let Some(key) = repeated else { return Ok(()) };
        let remedy = if state.tracks_reads() {
            format!(
                "update it only from tasks with writes=[\"state/{key:.100}\"] and protect_claims=True. Also claim the keys that \
                 they read before the write"
            )
        } else {
            "give the tasks that update it the same claim in `writes`".to_owned()
        };
        let message = format!(
            "The task runs again after a stale read, but its write to the key \"{key:.100}\" is not undone. Check the key's value, and \
             {remedy}."
        );
        self.warn(id, "write_kept", &message)
    }

    /// Restarts an assigned task from its last checkpoint, after the backoff in its retry policy. This does not count as a
    /// failure.
    pub(super) fn roll_back(&mut self, id: TaskId, reason: &str) -> ApplyResult {
        let row = self.task(id)?;
        if status_of(row) == Status::Cancelling || !row.clone_of.is_empty() {
            return self.cancel_now(id, reason);
        }
        row.retry_count += 1;
        let pause_ms = backoff_ms(&row.retry.clone().unwrap_or_else(default_retry), row.retry_count);
        self.delay_attempt(id, pause_ms.saturating_mul(1_000), reason)
    }

    /// Takes a task from its agent, and queues it again after a pause.
    fn delay_attempt(&mut self, id: TaskId, pause_us: u64, reason: &str) -> ApplyResult {
        self.end_attempt(id, None, None, true)?;
        self.task(id)?.epoch += 1;
        let until = self.state.cluster_us.saturating_add(pause_us).max(1);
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

    /// Checks `reads` and the reads on which the task's checkpoint rests. Returns `None` if all are current.
    fn stale_reads(&self, task: &TaskRow, reads: &[KeyRead]) -> ApplyResult<Option<StaleReads>> {
        let in_checkpoint = self.changed(task, &task.checkpoint_reads)?;
        let changed = self.changed(task, reads)?;
        let Some((first, current_revision)) = changed.first().or(in_checkpoint.first()).cloned() else { return Ok(None) };
        let is_checkpoint_stale = !in_checkpoint.is_empty();
        let mut undone: Vec<KeyRead> = changed.into_iter().map(|(read, _)| read).collect();
        if is_checkpoint_stale {
            undone.extend_from_slice(&task.checkpoint_reads);
        }
        Ok(Some(StaleReads { first, current_revision, undone, is_checkpoint_stale }))
    }

    /// Returns whether the checkpoint rests on a settled read of a key that someone else has written since. Repeating the task's
    /// write from that checkpoint would erase the other one.
    fn has_outdated_update_in_checkpoint(&self, task: &TaskRow) -> ApplyResult<bool> {
        let settled = task.steps.iter().flat_map(|steps| &steps.reads).filter(|read| read.is_in_checkpoint);
        let reads: Vec<KeyRead> = settled.map(|read| KeyRead { key: read.key.clone(), revision: read.revision }).collect();
        Ok(!self.changed(task, &reads)?.is_empty())
    }

    /// Returns those of `reads` whose key someone else has changed, each with the key's current revision.
    fn changed(&self, task: &TaskRow, reads: &[KeyRead]) -> ApplyResult<Vec<(KeyRead, u64)>> {
        let mut changed = Vec::new();
        for read in reads {
            if read.key.len() > KEY_BYTES_MAX {
                return refuse(Refusal::Invalid, "/read_revisions", format!("a key has at most {KEY_BYTES_MAX} bytes"));
            }
            let now = self.key_revision_before(&task.tenant, &read.key)?;
            let is_own = |own: &OwnWrites| {
                own.key == read.key && own.after == now && (read.revision == own.before || read.revision >= own.first)
            };
            if now != read.revision && !task.steps.as_ref().is_some_and(|steps| steps.own_writes.iter().any(is_own)) {
                changed.push((read.clone(), now));
                if !self.tracks_reads() {
                    break;
                }
            }
        }
        Ok(changed)
    }
}

fn unreadable(error: codec::frame::DecodeError) -> ReadError {
    ReadError::Damaged(format!("a key's row cannot be decoded: {error}"))
}

fn stale_read(key: &str, retryable: bool) -> TaskError {
    TaskError { code: "stale_read".into(), message: format!("{key:?} changed after it was read"), retryable }
}
