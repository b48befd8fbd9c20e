//! State conflicts, which occur when a task's work rests on keys that have since changed.
//!
//! They are detected when the task writes a key, completes, gets an answer, or fails in a replay. The other party has already acted
//! by then, so the only decision is whether the task continues or starts again.

use codec::command::{Complete, ConflictPolicy, ConflictRule, Fail, KeyRead, Loser, Prefer, RetryPolicy};
use codec::row::{
    self, Cf, ConflictKind, ConflictRow, KeyRow, OwnWrites, ReadError, ReadState, Status, StoppingRow, TaskError, TaskRow, key,
};
use codec::{Outcome, Refusal, TaskId};

use crate::admission::conflict_record::{conflict_name, party};
use crate::admission::resource_conflicts::loser_of;
use crate::core::apply_context::{ApplyContext, ApplyResult, refuse};
use crate::core::limits::{KEY_BYTES_MAX, READS_MAX, REFUSED_WRITES_MAX, STALE_PAUSE_MS_MAX, STALE_RERUNS_AT_ONCE};
use crate::core::state_context::StateContext;
use crate::steps::key_reads::{is_written_below, open_reads, repeats_update};
use crate::steps::rewind::Answers;
use crate::tasks::task::{backoff_ms, default_retry, status_of};

/// First machine version that records state and dependency conflicts. Older logs must replay to the same rows as before.
pub(crate) const RECORDS_VERSION: u32 = 2;

/// The error codes with which an agent reports that a replay differs from the recorded run.
const REPLAY_ERRORS: [&str; 3] = ["step_changed", "replay_diverged", "input_changed"];

/// The reads of a task whose keys have changed. The first one selects the rule and is named in the record.
pub(super) struct StaleReads {
    pub(super) first: KeyRead,
    current_revision: u64,
    /// The reads that a rollback undoes.
    undone: Vec<KeyRead>,
    is_checkpoint_stale: bool,
    /// True if the task has already updated the key, and was about to write it again without a new read.
    is_settled: bool,
}

/// The event that has revealed a stale read before the task's end.
enum Restart {
    AfterAnswer,
    /// A write was refused. With an error, a rerun would not help.
    AfterWrite(Option<TaskError>),
}

impl StaleReads {
    pub(super) fn after_update(first: KeyRead, current_revision: u64) -> Self {
        Self { first, current_revision, undone: Vec::new(), is_checkpoint_stale: false, is_settled: true }
    }

    fn subject(&self) -> String {
        format!("state/{}", self.first.key)
    }
}

/// Returns the key of a write that was refused in the task's current attempt, unless the task is being cancelled anyway.
pub(crate) fn refused_key(row: &TaskRow) -> Option<&str> {
    let refused = row.steps.as_ref()?.refused_write.as_ref()?;
    (refused.epoch == row.epoch && status_of(row) != Status::Cancelling).then_some(&refused.key)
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
        if let Some(outcome) = self.discard_result_without_write(id, command)? {
            return Ok(Some(outcome));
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

    /// Discards a completion if the function has ignored the refusal of a write.
    fn discard_result_without_write(&mut self, id: TaskId, command: &Complete) -> ApplyResult<Option<Outcome>> {
        if refused_key(self.task(id)?).is_none() {
            return Ok(None);
        }
        self.task(id)?.cost.clone_from(&command.cost);
        self.measure_cost(id, &command.cost)?;
        let conflict = self.resolve_refused_write(id, &command.agent_id)?;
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

    /// Ends an attempt of which a write was refused, whatever its agent reports. Returns the conflict's id, which is empty if the
    /// conflict has disappeared since.
    pub(crate) fn resolve_refused_write(&mut self, id: TaskId, agent_id: &str) -> ApplyResult<String> {
        let row = self.task(id)?;
        let epoch = row.epoch;
        let key = refused_key(row).unwrap_or_default().to_owned();
        self.steps_of(id)?.refused_write = None;
        let mut name = String::new();
        if let Some(conflict) = self.conflict_of_write(id, &key, false)? {
            let error = conflict.is_final.then(|| write_without_new_read(&key));
            name = self.restart_stale_task(conflict.reader, &conflict.stale, Restart::AfterWrite(error))?;
        }
        // The rollback of an ancestor spares a writer that it had called before its read.
        let row = self.task(id)?;
        if row.epoch == epoch && status_of(row).held() {
            self.requeue_with_claims(id, 0)?;
        }
        self.end_stopping(&StoppingRow::name(agent_id, &id.0, epoch))?;
        Ok(name)
    }

    /// Rolls a task back if a person has just answered it although a key that it read has changed. A replay may not read that key
    /// again, and would act on the answer (invariants.md: answer-fits-its-data).
    pub(crate) fn resolve_stale_answer(&mut self, id: TaskId) -> ApplyResult {
        let (row, state) = self.task_and_state(id)?;
        if status_of(row).ended() || row.cancel_requested {
            return Ok(());
        }
        let Some(stale) = state.stale_reads(row, &open_reads(row))? else { return Ok(()) };
        if self.rejects_stale(id, &stale)? {
            self.restart_stale_task(id, &stale, Restart::AfterAnswer)?;
        }
        Ok(())
    }

    pub(super) fn rejects_stale(&mut self, id: TaskId, stale: &StaleReads) -> ApplyResult<bool> {
        Ok(verdict(self.rule_for(id, ConflictKind::State, &stale.subject())?).is_some())
    }

    /// Rolls back the stale work of a task in any status, without counting a failure. Returns the conflict's id.
    fn restart_stale_task(&mut self, id: TaskId, stale: &StaleReads, cause: Restart) -> ApplyResult<String> {
        let rule = self.rule_for(id, ConflictKind::State, &stale.subject())?;
        let (why, undone) = ("the newer value stands".to_owned(), vec!["the steps since the read".to_owned()]);
        let name = self.record_stale_read(id, stale, ConflictRow { rule: Some(rule), why, undone, ..ConflictRow::default() })?;
        let error = self.roll_back_stale_work(id, stale, Answers::AskAgain)?;
        let key = &stale.first.key;
        let is_endless = verdict(rule) == Some(Loser::Rollback) && self.task(id)?.stale_reruns >= REFUSED_WRITES_MAX;
        let status = status_of(self.task(id)?);
        match (cause, error) {
            _ if rule.policy() == ConflictPolicy::Reject => self.fail_in_any_status(id, stale_read(key, false))?,
            _ if verdict(rule) == Some(Loser::Cancel) => self.cancel_now(id, "stale_read")?,
            (Restart::AfterWrite(Some(error)), _) | (_, Some(error)) => self.fail_in_any_status(id, error)?,
            (Restart::AfterWrite(None), None) if is_endless => self.fail_in_any_status(id, endless_refusals(key))?,
            (Restart::AfterWrite(None), None) => self.rerun_after_stale_read(id, key)?,
            (Restart::AfterAnswer, None) if status.held() => self.requeue_with_claims(id, 0)?,
            (Restart::AfterAnswer, None) => {}
        }
        Ok(name)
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
        let error = self.roll_back_stale_work(id, stale, answers)?;
        let key = &stale.first.key;
        let loser = if is_cancelling { Some(Loser::Cancel) } else { verdict(rule) };
        match loser {
            _ if is_refused => self.fail_attempt(id, stale_read(key, false), None, false)?,
            Some(Loser::Cancel) => self.cancel_now(id, "stale_read")?,
            _ if let Some(error) = error => self.fail_attempt(id, error, None, false)?,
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
        let is_held = status_of(row).held();
        if pauses == 0 {
            return if is_held { self.revoke_attempt(id, "stale_read") } else { self.wake_after(id, 0) };
        }
        let message = format!(
            "The task keeps running again, because the key \"{key:.100}\" changes before it completes, and each run is paid for. \
             Read the key later, use conflict_policy=\"wait\" to accept an old value, or limit the task with total_ms or max_cost."
        );
        self.warn(id, "key_busy", &message)?;
        let policy = RetryPolicy { max_backoff_ms: STALE_PAUSE_MS_MAX, ..default_retry() };
        let pause_us = self.state.jittered_us(id, backoff_ms(&policy, pauses));
        if is_held { self.requeue_with_claims(id, pause_us) } else { self.wake_after(id, pause_us) }
    }

    /// Queues a suspended task whose steps were rolled back, because what it waits for may be gone.
    fn wake_after(&mut self, id: TaskId, pause_us: u64) -> ApplyResult {
        if matches!(status_of(self.task(id)?), Status::Waiting | Status::InputRequired | Status::Delayed) {
            self.make_ready(id, "stale_read")?;
        }
        if pause_us == 0 || status_of(self.task(id)?) != Status::Ready {
            return Ok(());
        }
        self.admission.holds.pausing = Some(id);
        self.delay(id, pause_us, "stale_read")
    }

    fn requeue_with_claims(&mut self, id: TaskId, pause_us: u64) -> ApplyResult {
        self.admission.holds.pausing = Some(id);
        if pause_us == 0 { self.revoke_attempt(id, "stale_read") } else { self.delay_attempt(id, pause_us, "stale_read") }
    }

    /// Discards the checkpoint of a retried task if its result would be rejected for a stale read in the end.
    pub(crate) fn discard_stale_checkpoint(&mut self, id: TaskId) -> ApplyResult {
        let (row, state) = self.task_and_state(id)?;
        let Some(stale) = state.stale_reads(row, &[])? else { return Ok(()) };
        let rule = self.rule_for(id, ConflictKind::State, &stale.subject())?;
        if verdict(rule).is_some() {
            // A person has asked for this retry, so no error prevents it.
            self.roll_back_stale_work(id, &stale, Answers::Keep)?;
        }
        Ok(())
    }

    /// Returns the error with which the task must fail, if it must not run again by itself.
    fn roll_back_stale_work(&mut self, id: TaskId, stale: &StaleReads, answers: Answers) -> ApplyResult<Option<TaskError>> {
        let from_number = self.number_after_settled(id, &stale.undone, stale.is_checkpoint_stale)?.filter(|_| !stale.is_settled);
        let (row, state) = self.task_and_state(id)?;
        let must_fail = state.checks_writes() && !row.idempotent && repeats_update(row, from_number);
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
        if !self.state.checks_writes() {
            self.warn_about_kept_write_v14(id, from_number.is_some())?;
        }
        let has_lost_answer = self.roll_back_stale_steps(id, from_number, answers)?;
        self.note_changed_key(id, &stale.first, has_lost_answer)?;
        let key = &stale.first.key;
        if must_fail { Ok(Some(repeated_update(key))) } else { self.error_of_endless_question(id, key) }
    }

    fn warn_about_kept_write_v14(&mut self, id: TaskId, spares_settled: bool) -> ApplyResult {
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
        self.delay(id, pause_us, reason)
    }

    pub(super) fn delay(&mut self, id: TaskId, pause_us: u64, reason: &str) -> ApplyResult {
        let until = self.state.cluster_us.saturating_add(pause_us).max(1);
        self.task(id)?.delayed_until_cluster_us = until;
        self.transition(id, Status::Delayed, codec::row::EventKind::TaskDelayed, reason)
    }
}

impl StateContext<'_> {
    /// Reads the state before this command, so that a transaction's own writes do not count as conflicting changes.
    pub(super) fn key_revision_before(&self, tenant: &str, name: &str) -> ApplyResult<u64> {
        let found = self.view.get_before(Cf::Key, &key::tenant_scoped(tenant, name))?;
        Ok(found.map(|value| row::decode::<KeyRow>(&value)).transpose().map_err(unreadable)?.map_or(0, |row| row.revision))
    }

    /// Checks `reads` and the reads on which the task's checkpoint rests. Returns `None` if all are current.
    pub(super) fn stale_reads(&self, task: &TaskRow, reads: &[KeyRead]) -> ApplyResult<Option<StaleReads>> {
        let in_checkpoint = self.changed(task, &task.checkpoint_reads)?;
        let changed = self.changed(task, reads)?;
        let Some((first, current_revision)) = changed.first().or(in_checkpoint.first()).cloned() else { return Ok(None) };
        let is_checkpoint_stale = !in_checkpoint.is_empty();
        let mut undone: Vec<KeyRead> = changed.into_iter().map(|(read, _)| read).collect();
        if is_checkpoint_stale {
            undone.extend_from_slice(&task.checkpoint_reads);
        }
        Ok(Some(StaleReads { first, current_revision, undone, is_checkpoint_stale, is_settled: false }))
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
            let is_by_own_line =
                || task.steps.iter().flat_map(|steps| &steps.own_writes).any(is_own) || is_written_below(task, read);
            if now != read.revision && !is_by_own_line() {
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

fn repeated_update(key: &str) -> TaskError {
    let message = format!(
        "The key \"{key:.100}\" has changed, but the task cannot run again from its read, because it would repeat an update of a \
         key. Check the keys before you retry it. To prevent this, read a key again before a second write, read settings with a \
         client inside a step, or set idempotent=True if its updates can be repeated."
    );
    TaskError { code: "stale_read".into(), message, retryable: false }
}

fn write_without_new_read(key: &str) -> TaskError {
    let message = format!(
        "The task's write to the key \"{key:.100}\" was refused, because a descendant or someone else has written that key since \
         the task or its ancestor read it. Read the key again before the write."
    );
    TaskError { code: "stale_read".into(), message, retryable: false }
}

fn endless_refusals(key: &str) -> TaskError {
    let message = format!(
        "The task has run again {REFUSED_WRITES_MAX} times, because the key \"{key:.100}\" kept changing before its write. Give the \
         tasks that update it writes=[\"state/{key:.100}\"], or use a transaction. Check that the task does not change the key itself, \
         from a thread or process that it starts, or through a task that it submits."
    );
    TaskError { code: "stale_read".into(), message, retryable: false }
}
