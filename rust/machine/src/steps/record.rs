//! The commands with which an attempt records steps or deletes them.
//!
//! Only the task's current attempt can write its steps. A step's result is never replaced, and its error is replaced only after
//! the step has been reset to run again. The command that records a step also charges its cost
//! (invariants.md: step-recorded-once).

use std::collections::BTreeSet;

use codec::command::{Cancel, Entry, ForgetSteps, KeyRead, RecordSteps, StepId, StepKind, StepRecord, StepState};
use codec::row::{Cf, EventKind, HeldBack, JOURNAL_LABEL, STEPS_LABEL, Status, StepIndexRow, StepRow, TaskError, ValueKind, key};
use codec::{Outcome, Refusal, StepOutcome, TaskId};

use crate::core::apply_context::{ApplyContext, ApplyResult, refuse};
use crate::core::limits::{
    CHILD_GRACE_MS, DURATION_MS_MAX, ENTRY_NOTES_BYTES_MAX, ERROR_DETAILS_BYTES_MAX, KEY_BYTES_MAX, MESSAGE_BYTES_MAX,
    NAME_BYTES_MAX, OLD_ENTRY_NOTES_BYTES_MAX, READS_MAX, STEP_BYTES_MAX, STEP_RESULT_BYTES_MAX, STEPS_MAX, TASK_NOTES_BYTES_MAX,
};
use crate::core::state_context::StateContext;
use crate::steps::cost::check_amounts;
use crate::steps::questions::CLOSE_SIGNAL;
use crate::steps::rows::{has_numbers, has_room, in_state, require_label};
use crate::steps::versions::forget_hand_backs;
use crate::tasks::attempts::{AttemptRef, cut};
use crate::tasks::task::status_of;

/// The statuses in which a task can record steps. `Cancelling` is included so that the results of steps that were already running
/// are not lost, and so that cleanup code can record steps too.
pub(super) const HELD: [Status; 3] = [Status::Assigned, Status::Running, Status::Cancelling];

/// Validates and returns a step's id. `at` is the step's JSON pointer within the request.
pub(super) fn check_step_id<'a>(step: Option<&'a StepId>, at: &str) -> ApplyResult<&'a StepId> {
    match step {
        Some(step) if step.key.len() > NAME_BYTES_MAX => {
            refuse(Refusal::Invalid, format!("{at}/key"), format!("at most {NAME_BYTES_MAX} bytes"))
        }
        Some(step) if (1..=NAME_BYTES_MAX).contains(&step.name.len()) => Ok(step),
        _ => refuse(Refusal::Invalid, format!("{at}/name"), format!("must have 1 to {NAME_BYTES_MAX} bytes")),
    }
}

pub(crate) fn check_reads(reads: &[KeyRead]) -> ApplyResult {
    if reads.len() > READS_MAX || reads.iter().any(|read| read.key.len() > KEY_BYTES_MAX) {
        return refuse(Refusal::Invalid, "/read_revisions", format!("at most {READS_MAX} keys of {KEY_BYTES_MAX} bytes"));
    }
    Ok(())
}

pub(super) fn too_many_steps() -> String {
    let way_out = "save a checkpoint with forget_steps, or give a part of the work to a child";
    format!("a task keeps at most {STEPS_MAX} steps and {} MiB of them: {way_out}", STEP_BYTES_MAX >> 20)
}

fn check_size(field: String, value: &[u8], bytes_max: usize) -> ApplyResult {
    if value.len() > bytes_max {
        return refuse(Refusal::Invalid, field, format!("at most {bytes_max} bytes are allowed, got {}", value.len()));
    }
    Ok(())
}

/// Validates the metadata that is sent with a step. `at` is its JSON pointer within the request.
pub(super) fn check_entry(state: &StateContext<'_>, entry: &Entry, at: &str) -> ApplyResult {
    if StepKind::try_from(entry.kind).is_err() {
        return refuse(
            Refusal::Invalid,
            format!("{at}/kind"),
            format!("there is no kind of entry with the number {}", entry.kind),
        );
    }
    if entry.parent.is_some() {
        check_step_id(entry.parent.as_ref(), &format!("{at}/parent"))?;
    }
    let bytes_max = if state.allows_large_notes() { ENTRY_NOTES_BYTES_MAX } else { OLD_ENTRY_NOTES_BYTES_MAX };
    check_size(format!("{at}/notes"), &entry.notes, bytes_max)
}

fn check_record<'a>(state: &StateContext<'_>, record: &'a StepRecord, at: &str) -> ApplyResult<&'a StepId> {
    let step = check_step_id(record.id.as_ref(), at)?;
    check_amounts(&record.cost, &format!("{at}/cost"))?;
    if record.result.len() > STEP_RESULT_BYTES_MAX {
        return refuse(Refusal::Invalid, format!("{at}/result"), format!("at most {STEP_RESULT_BYTES_MAX} bytes"));
    }
    if !record.error_details.is_empty() {
        check_size(format!("{at}/error/details"), &record.error_details, ERROR_DETAILS_BYTES_MAX)?;
    }
    if let Some(entry) = &record.entry {
        check_entry(state, entry, at)?;
    }
    Ok(step)
}

/// Copies a step's metadata (its kind, call order, enclosing step and SDK notes) from the request into the step's row.
pub(super) fn described(mut row: StepRow, entry: Option<&Entry>) -> StepRow {
    let Some(entry) = entry else { return row };
    if entry.kind() != StepKind::Unspecified {
        row.kind = entry.kind;
    }
    row.called_after = entry.called_after.unwrap_or(row.called_after);
    row.parent = entry.parent.clone().or(row.parent);
    if !entry.notes.is_empty() {
        row.notes.clone_from(&entry.notes);
    }
    row
}

/// Returns whether an agent's report may move a step from the state `from` to the state `to`. Requests to cancel or reopen a step
/// are checked separately, in `mark_step`.
fn may_follow(from: StepState, to: StepState, has_entries: bool) -> bool {
    match from {
        StepState::Begun => !matches!(to, StepState::Open | StepState::Asked),
        StepState::Open | StepState::Retried => has_entries && to != StepState::Open,
        StepState::Sleeping | StepState::Asked => has_entries && to.has_outcome(),
        _ => false,
    }
}

/// Work that is postponed until all steps in a request have been recorded. It could record further steps, and the steps of one
/// request must get consecutive numbers.
#[derive(Default)]
pub(super) struct Deferred {
    /// The keys that the attempt has read. They are stored with the first step that this request records.
    pub(super) reads: Vec<KeyRead>,
    /// Names of the signals that may now be deliverable, because the task has started waiting for them or one was put back in its
    /// queue.
    pub(super) signals: BTreeSet<String>,
    pub(super) cancelled_children: Vec<TaskId>,
    pub(super) cancelled_maps: Vec<StepId>,
}

impl ApplyContext<'_> {
    /// Checks that an attempt may change its task's steps, marks the task as running, and returns the task's id. If `generation`
    /// is given, the request is rejected unless it matches the task's current value. A mismatch means that the steps on which the
    /// request was based may have been deleted.
    pub(super) fn check_steps(
        &mut self,
        claim: AttemptRef<'_>,
        allowed: &[Status],
        generation: Option<u32>,
    ) -> ApplyResult<TaskId> {
        let epoch = if mutant::active("step-unfenced") { self.named_task(claim.task_id)?.1.epoch } else { claim.epoch };
        let id = self.check_attempt(AttemptRef { epoch, ..claim }, allowed)?;
        if !self.has_label(claim.agent_id, STEPS_LABEL) {
            let detail = format!("an agent that records steps registers with the label {STEPS_LABEL}=true");
            return self.refuse_task(id, Refusal::WrongState, detail);
        }
        if !self.task(id)?.clone_of.is_empty() {
            return self.refuse_task(id, Refusal::WrongState, "a clone has no steps: the attempt that it doubles does");
        }
        let own = self.steps_of(id)?.generation;
        if generation.is_some_and(|generation| generation != own) {
            return self.refuse_task(id, Refusal::StaleEpoch, "the steps of this generation are forgotten");
        }
        let row = self.task(id)?;
        let (status, clone) = (status_of(row), TaskId::from_slice(&row.clone_id));
        if let Ok(clone) = clone {
            self.cancel_now(clone, "original_has_steps")?;
        }
        if status == Status::Assigned {
            self.mark_started(id)?;
            self.transition(id, Status::Running, EventKind::TaskStarted, "")?;
        }
        Ok(id)
    }

    pub(super) fn has_label(&self, agent_id: &str, key: &str) -> bool {
        self.agents.row(agent_id).labels.iter().any(|label| label.key == key && label.value == "true")
    }

    /// Checks that the agent supports the newer (journal) format of recorded steps. From then on, the task can run only on agents
    /// with the same value of [`JOURNAL_LABEL`], because older agents and other SDKs cannot replay such steps.
    pub(super) fn require_journal(&mut self, id: TaskId, agent_id: &str) -> ApplyResult {
        if self.steps_of(id)?.has_entries() {
            return Ok(());
        }
        let (agent, knows_sdks) = (self.agents.row(agent_id), self.state.knows_other_sdks());
        let writes_journal = |value: &str| value == "true" || (knows_sdks && !["", "false"].contains(&value));
        let Some(own) = agent.labels.iter().find(|label| label.key == JOURNAL_LABEL && writes_journal(&label.value)) else {
            let detail =
                format!("the agent {agent_id} cannot write journal entries: register it with the label {JOURNAL_LABEL}=true");
            return self.refuse_task(id, Refusal::JournalUnsupported, detail);
        };
        self.steps_of(id)?.first_entry_number = self.next_number(id)?;
        let required = require_label(self.task(id)?, JOURNAL_LABEL);
        if knows_sdks {
            required.clone_from(&own.value);
        }
        Ok(())
    }

    pub(super) fn answer_steps(&mut self, id: TaskId, replayed: bool, step: StepOutcome) -> ApplyResult<Outcome> {
        let (cluster_us, knows_journal) = (self.state.cluster_us, self.state.knows_journal());
        let steps = self.steps_of(id)?;
        // A command's result is stored and is part of the state hash. Older releases do not set this field, so it must stay 0
        // until all nodes support it.
        let last_number = if knows_journal { steps.last_number } else { 0 };
        let step = StepOutcome { calls_ended: steps.calls_ended, cluster_us, last_number, ..step };
        Ok(Outcome { replayed, step: Some(step.into()), ..self.answer(id)? })
    }

    /// Records a batch of steps. The outcome has `replayed` set if any step was already recorded, in which case the earlier
    /// record is kept.
    pub(crate) fn record_steps(&mut self, command: &RecordSteps) -> ApplyResult<Outcome> {
        let claim = AttemptRef { task_id: &command.task_id, epoch: command.epoch, agent_id: &command.agent_id };
        let id = self.check_steps(claim, &HELD, Some(command.generation))?;
        check_reads(&command.reads)?;
        if !self.is_newest_request(id, command)? {
            return self.answer_steps(id, true, StepOutcome::default());
        }
        if command.steps.iter().any(StepRecord::needs_journal) {
            self.require_journal(id, &command.agent_id)?;
        }
        if !command.steps.is_empty() {
            self.track_reads(id, &command.reads)?;
        }
        let (mut deferred, mut replayed) = (Deferred { reads: command.reads.clone(), ..Deferred::default() }, false);
        for (position, record) in command.steps.iter().enumerate() {
            replayed |= !self.record_step(id, record, &mut deferred, &format!("/steps/{position}"))?;
        }
        self.save_notes(id, &command.notes)?;
        self.add_warnings(id, &command.warnings)?;
        if self.state.keeps_constraints() && deferred.signals.remove(CLOSE_SIGNAL) {
            self.close_signals(id)?;
        }
        deferred.signals.iter().try_for_each(|signal| self.match_signals(id, signal))?;
        deferred.cancelled_maps.iter().try_for_each(|step| self.cancel_map(id, step))?;
        for child in deferred.cancelled_children {
            if !status_of(self.task(child)?).ended() {
                self.cancel(&Cancel { task_id: child.to_vec(), kill: false, grace_ms: CHILD_GRACE_MS })?;
            }
        }
        let (row, state) = self.task_and_state(id)?;
        let has_paid = command.steps.iter().flat_map(|record| &record.cost).any(|unit| unit.amount > 0);
        let held_back = if state.check_tenant_steps(&row.tenant, 0).is_err() {
            HeldBack::TenantBytes
        } else if state.must_stop_spending(row, has_paid)? {
            HeldBack::Budget
        } else {
            HeldBack::Not
        };
        self.answer_steps(id, replayed, StepOutcome { held_back: held_back.into(), ..StepOutcome::default() })
    }

    /// Returns whether this request is newer than all earlier requests to record steps, and if so remembers its sequence number.
    /// A duplicate or delayed request must be ignored. Otherwise it could repeat an instruction to run a step again, and erase an
    /// error that was recorded in the meantime.
    fn is_newest_request(&mut self, id: TaskId, command: &RecordSteps) -> ApplyResult<bool> {
        if command.sequence == 0 {
            return Ok(true);
        }
        let steps = self.steps_of(id)?;
        let is_newest = (command.epoch, command.sequence) > (steps.record_epoch, steps.record_sequence);
        if is_newest {
            (steps.record_epoch, steps.record_sequence) = (command.epoch, command.sequence);
        }
        Ok(is_newest)
    }

    /// Replaces the metadata that the SDK stores for the task, unless `notes` is empty.
    pub(super) fn save_notes(&mut self, id: TaskId, notes: &[u8]) -> ApplyResult {
        if notes.is_empty() {
            return Ok(());
        }
        check_size("/notes".into(), notes, TASK_NOTES_BYTES_MAX)?;
        self.state.set_value(key::value(id, ValueKind::Notes, 0), Some(notes.to_vec()))
    }

    /// Applies one step record. Returns false if the step is unchanged.
    fn record_step(&mut self, id: TaskId, record: &StepRecord, deferred: &mut Deferred, at: &str) -> ApplyResult<bool> {
        let step = check_record(&self.state, record, at)?;
        let before = self.find_step(id, step)?;
        let state = StepState::try_from(record.state).unwrap_or(StepState::Called);
        if matches!(state, StepState::Cancel | StepState::Reopen | StepState::ReopenAtRetry)
            || (state == StepState::Defer && self.state.keeps_constraints())
        {
            return self.mark_step(id, step, before, record, deferred);
        }
        let has_entries = self.steps_of(id)?.has_entries();
        if before.is_some_and(|before| !may_follow(before.state(), state, has_entries)) && !mutant::active("step-recorded-twice")
        {
            return Ok(false);
        }
        let mut row = described(in_state(self.row_or_new(id, before, step)?, state), record.entry.as_ref());
        match state {
            StepState::Abandoned => return self.settle_step(id, step, record).map(|_| true),
            StepState::Completed => row.result = if record.result.is_empty() { b"null".into() } else { record.result.clone() },
            StepState::Failed => {
                let (code, message) = (cut(&record.code, NAME_BYTES_MAX), cut(&record.message, MESSAGE_BYTES_MAX));
                row.error = Some(TaskError { code, message, retryable: false });
                row.error_details.clone_from(&record.error_details);
            }
            StepState::Begun => {
                row.is_effect = true;
                self.note_effect_in_ancestors(id, &row)?;
            }
            StepState::Sleeping => row.until_cluster_us = self.end_of_sleep(record),
            StepState::Open => {}
            // The question has been cancelled, so this is a delayed duplicate of the request that asked it. Do not ask it again.
            StepState::Asked if row.cancelled_after.is_some() => return Ok(false),
            StepState::Asked => row.question = Some(self.open_question(id, record.question.as_ref(), deferred, at)?.into()),
            _ => return refuse(Refusal::Invalid, format!("{at}/status"), "no agent records this status"),
        }
        let question_bytes = record.question.as_ref().map_or(0, codec::Message::encoded_len);
        self.check_room_for_row(id, before, row.result.len() + row.error_details.len() + question_bytes)?;
        if state.has_outcome() {
            row.is_effect |= row.kind() == StepKind::Effect;
            row.cost = self.settle_step(id, step, record)?;
        }
        if state == StepState::Completed && record.advances {
            let stale_rollbacks = self.steps_of(id)?.stale_rollbacks;
            let row = self.task(id)?;
            let refused_plans = row.plan_refusals.as_ref().map_or(0, |refusals| refusals.count);
            row.failures = row.failures.min(stale_rollbacks + refused_plans);
        }
        // Merely starting a step with side effects does not count as progress, so the count of lost attempts is not reset. A task
        // whose step always crashes its agent is therefore parked eventually.
        if !matches!(state, StepState::Begun | StepState::Open) {
            self.forget_losses(id)?;
        }
        if state != StepState::Open {
            self.note_version(id)?;
        }
        self.put_step(id, before, StepRow { reads: std::mem::take(&mut deferred.reads), ..row })?;
        Ok(true)
    }

    fn end_of_sleep(&self, record: &StepRecord) -> u64 {
        let sleep_us = match record.until_wall_us {
            0 => record.sleep_ms.saturating_mul(1_000),
            until_wall_us => until_wall_us.saturating_sub(self.state.leader_wall_us),
        };
        self.state.cluster_us + sleep_us.min(DURATION_MS_MAX * 1_000)
    }

    /// Rejects a step whose values, of total size `bytes`, would exceed the task's limits.
    pub(super) fn check_room_for_row(&mut self, id: TaskId, before: Option<StepIndexRow>, bytes: usize) -> ApplyResult {
        if has_room(self.steps_of(id)?, u32::from(before.is_none()), bytes) {
            // A result has been paid for, so there is a reserve for it. Agents are told to start no more steps long before.
            let (row, state) = self.task_and_state(id)?;
            return if bytes == 0 { Ok(()) } else { state.check_tenant_result(&row.tenant) };
        }
        self.refuse_task(id, Refusal::TooManySteps, too_many_steps())
    }

    /// Like [`ApplyContext::check_room_for_row`], but for cancelling or reopening a step. An existing step can be cancelled or
    /// reopened even if the task has reached its limit on steps.
    pub(super) fn check_room_for_mark(&mut self, id: TaskId, before: Option<StepIndexRow>) -> ApplyResult {
        if before.is_some() && has_numbers(self.steps_of(id)?) { Ok(()) } else { self.check_room_for_row(id, before, 0) }
    }

    pub(crate) fn forget_steps(&mut self, command: &ForgetSteps) -> ApplyResult<Outcome> {
        let claim = AttemptRef { task_id: &command.task_id, epoch: command.epoch, agent_id: &command.agent_id };
        let id = self.check_steps(claim, &HELD, None)?;
        let steps = self.steps_of(id)?;
        if steps.generation != command.generation {
            return self.answer_steps(id, true, StepOutcome::default());
        }
        if steps.calls_open > 0 || !steps.open.is_empty() {
            return self.refuse_task(id, Refusal::WrongState, "steps or children are under way: await them first");
        }
        if self.task(id)?.dialogue.as_ref().is_some_and(|dialogue| !dialogue.open.is_empty()) {
            let detail = "the steps cannot be forgotten while a question is open: await or cancel it first";
            return self.refuse_task(id, Refusal::WrongState, detail);
        }
        self.note_forgotten_reads(id)?;
        self.check_tolerated_failures(id)?;
        self.delete_steps(id)?;
        forget_hand_backs(self.task(id)?);
        self.state.set_value(key::value(id, ValueKind::Notes, 0), None)?;
        self.save_notes(id, &command.notes)?;
        self.forget_expired_signals(id)?;
        self.save_final_checkpoint(id, &command.checkpoint)?;
        self.forget_old_answers(id)?;
        self.forget_changes(id)?;
        self.answer_steps(id, false, StepOutcome::default())
    }

    /// Deletes the answers that are stored outside the journal, for agents that ask with the `Suspend` command.
    pub(crate) fn forget_old_answers(&mut self, id: TaskId) -> ApplyResult {
        if let Some(dialogue) = &mut self.task(id)?.dialogue {
            dialogue.answers = 0;
            self.state.replace(Cf::Value, key::value(id, ValueKind::Answers, 0), None)?;
        }
        Ok(())
    }
}
