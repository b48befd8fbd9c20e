//! The queue of signals that are addressed to one task.
//!
//! A signal stays in the queue until the task waits for it, and is then delivered to exactly one wait. If that wait is cancelled,
//! the signal returns to the queue. Signals with the same name are delivered in the order in which they were sent
//! (invariants.md: addressed-signal-once).

use codec::command::{Replacement, SignalTask};
use codec::row::{Disqualification, EventKind, SignalQueue, key};
use codec::{Outcome, Refusal, TaskId};

use crate::core::apply_context::{ApplyContext, ApplyResult, broken, refuse};
use crate::core::limits::{QUEUED_SIGNAL_BYTES_MAX, QUEUED_SIGNALS_MAX};
use crate::questions::human_input::check_answer;
use crate::state::entities::entity_name;
use crate::tasks::task::status_of;

impl ApplyContext<'_> {
    pub(crate) fn signal_task(&mut self, command: &SignalTask) -> ApplyResult<Outcome> {
        let (id, row) = self.named_task(&command.task_id)?;
        let (tenant, status) = (row.tenant.clone(), status_of(row));
        if let Some(outcome) = self.state.replay_of_key(&tenant, &command.idempotency_key, &command.body_hash)? {
            return Ok(outcome);
        }
        entity_name(&tenant, "/name", &command.name)?;
        check_answer("a signal's value", &command.value)?;
        if status.ended() {
            return self.refuse_task(
                id,
                Refusal::WrongState,
                format!("the task takes no signals, because it is {}", status.name()),
            );
        }
        let dialogue = self.dialogue_of(id)?;
        if dialogue.closed_signals.contains(&command.name) {
            let detail = format!("the task no longer accepts the signal {}. Submit a new task for it", command.name);
            return self.refuse_task(id, Refusal::WrongState, detail);
        }
        dialogue.last_sequence += 1;
        let sequence = dialogue.last_sequence;
        self.queue_signal(id, &command.name, sequence, command.value.clone())?;
        self.disqualify(id, Disqualification::Signal)?;
        self.emit_event(id, EventKind::TaskProgressed)?;
        self.match_signals(id, &command.name)?;
        self.check_queue(id, &tenant, command)?;
        let outcome = self.answer(id)?;
        self.state.save_key(&tenant, &command.idempotency_key, &command.body_hash, &outcome);
        Ok(outcome)
    }

    /// Warns if a task that has completed has signals in its queue.
    pub(crate) fn warn_about_unread_signals(&mut self, id: TaskId) -> ApplyResult {
        let (row, state) = self.task_and_state(id)?;
        let Some(dialogue) = row.dialogue.as_ref().filter(|_| state.keeps_constraints()) else { return Ok(()) };
        let unread = dialogue.queues.iter().filter(|queue| queue.name != Replacement::SIGNAL).take(3);
        let listed = unread.map(|queue| format!("{} ({})", queue.name, queue.sequences.len())).collect::<Vec<_>>().join(", ");
        if listed.is_empty() {
            return Ok(());
        }
        self.warn(
            id,
            "signals_unread",
            &format!("The task completed with unread signals: {listed}. Call ctx.close_signal before it returns."),
        )
    }

    /// Stores the result that a retry or fork gives to a step. It replaces any earlier one, so it needs no room in the queue.
    pub(crate) fn queue_replacement(&mut self, id: TaskId, replacement: Option<&Replacement>) -> ApplyResult {
        let Some(Replacement { value, generation }) = replacement else { return Ok(()) };
        check_answer("a signal's value", value)?;
        if self.task(id)?.steps.as_ref().is_none_or(|steps| steps.generation != *generation) {
            let detail = "the result would not be used, because the task or one of its dependencies has been retried. List the \
                          task's steps again, or retry it without a result";
            return refuse(Refusal::WrongState, "/result", detail);
        }
        self.disqualify(id, Disqualification::ReplacedResult)?;
        while self.take_queued_signal(id, Replacement::SIGNAL)?.is_some() {}
        let dialogue = self.dialogue_of(id)?;
        dialogue.last_sequence += 1;
        let sequence = dialogue.last_sequence;
        self.queue_signal(id, Replacement::SIGNAL, sequence, value.clone())
    }

    /// Rejects the command if the signal that it has just queued puts the task's queue or its tenant over a limit.
    /// A signal that the task is waiting for skips the queue, so a full queue does not block it.
    fn check_queue(&mut self, id: TaskId, tenant: &str, command: &SignalTask) -> ApplyResult {
        let dialogue = self.dialogue_of(id)?;
        if !dialogue.queues.iter().any(|queue| queue.name == command.name) {
            return Ok(());
        }
        let count: usize = dialogue.queues.iter().map(|queue| queue.sequences.len()).sum();
        if count > QUEUED_SIGNALS_MAX || dialogue.queued_bytes > QUEUED_SIGNAL_BYTES_MAX {
            let limit = format!("{QUEUED_SIGNALS_MAX} signals and {} MiB", QUEUED_SIGNAL_BYTES_MAX >> 20);
            return refuse(
                Refusal::TooMany,
                "",
                format!("the task's queue holds at most {limit}: send it again when the task has taken some"),
            );
        }
        self.state.check_tenant_signal(tenant, command.value.len() as u64)
    }

    /// Inserts a signal into the task's queue, ordered by sequence number. A signal that is put back after a cancelled wait
    /// therefore goes ahead of newer signals.
    pub(crate) fn queue_signal(&mut self, id: TaskId, name: &str, sequence: u64, value: Vec<u8>) -> ApplyResult {
        let dialogue = self.dialogue_of(id)?;
        dialogue.queued_bytes += value.len() as u64;
        match dialogue.queues.iter_mut().find(|queue| queue.name == name) {
            Some(queue) => queue.sequences.insert(queue.sequences.partition_point(|other| *other < sequence), sequence),
            None => dialogue.queues.push(SignalQueue { name: name.into(), sequences: vec![sequence] }),
        }
        self.state.write_value(key::queued_signal(id, sequence), None, Some(value));
        Ok(())
    }

    /// Removes the oldest signal with this name from the task's queue, and returns its sequence number and value.
    pub(super) fn take_queued_signal(&mut self, id: TaskId, name: &str) -> ApplyResult<Option<(u64, Vec<u8>)>> {
        let queues = &mut self.dialogue_of(id)?.queues;
        let Some(queue) = queues.iter_mut().find(|queue| queue.name == name) else { return Ok(None) };
        let sequence = queue.sequences.remove(0);
        queues.retain(|queue| !queue.sequences.is_empty());
        let key = key::queued_signal(id, sequence);
        let Some(value) = self.state.read_value(&key)? else {
            return broken(format!("signal {sequence} of task {id} is missing"));
        };
        self.state.write_value(key, Some(&value), None);
        self.dialogue_of(id)?.queued_bytes -= value.len() as u64;
        Ok(Some((sequence, value)))
    }
}
