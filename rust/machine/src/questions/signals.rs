//! Signals that are broadcast to all of a tenant's tasks, and the matching of signals to the tasks that wait for them.
//!
//! A broadcast signal is delivered once to every task that is waiting for it when it is sent, or that starts waiting within
//! [`SIGNAL_KEPT_US`] afterwards. A signal addressed to the task takes precedence over a broadcast one.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use codec::command::SendSignal;
use codec::row::{self, Cf, Heard, SharedKind, SignalRow, TaskRow, ValueKind, WaitPosition, key};
use codec::{Outcome, TaskId};

use crate::admission::queue::{QueuePosition, queue_position, signal_key};
use crate::cluster::shares::Stock;
use crate::core::apply_context::{ApplyContext, ApplyResult};
use crate::core::limits::{SIGNAL_KEPT_US, TOLD_MAX};
use crate::core::values::decoded;
use crate::questions::human_input::{From, check_answer};
use crate::state::entities::{Entity, entity_name};

impl Entity for SignalRow {
    fn due_us(&self) -> Option<u64> {
        Some(if self.waking { self.sent_cluster_us } else { self.sent_cluster_us.saturating_add(SIGNAL_KEPT_US) })
    }
}

/// Returns the task's entries in the index of waiting tasks, one for each signal that it is waiting for.
pub(crate) fn places_of(id: TaskId, row: &TaskRow) -> Box<[(Vec<u8>, QueuePosition)]> {
    let Some(dialogue) = &row.dialogue else { return Box::default() };
    let signals: BTreeSet<&str> = dialogue.awaited_signals().collect();
    signals.into_iter().map(|signal| (signal_key(&key::tenant_scoped(&row.tenant, signal)), queue_position(id, row))).collect()
}

fn stored_position((Reverse(priority), submit_revision, submit_position, id): QueuePosition) -> WaitPosition {
    WaitPosition { priority, submit_revision, submit_position, task_id: id.to_vec() }
}

fn loaded_position(stored: &WaitPosition) -> QueuePosition {
    let id = TaskId::from_slice(&stored.task_id).unwrap_or_default();
    (Reverse(stored.priority), stored.submit_revision, stored.submit_position, id)
}

/// Where the signal that is being delivered to a waiting task came from.
#[derive(Clone, Copy)]
enum Source {
    /// The signal was addressed to the task. Holds its sequence number.
    Queue(u64),
    /// The signal was sent to the whole tenant. Holds its revision.
    Tenant(u64),
}

impl ApplyContext<'_> {
    pub(crate) fn send_signal(&mut self, command: &SendSignal) -> ApplyResult<Outcome> {
        let name = entity_name(&command.tenant, "/name", &command.name)?;
        check_answer("a signal's value", &command.value)?;
        if self.state.entity::<SignalRow>(&name).is_none() {
            self.state.check_one_more(Stock::Signals, &command.tenant)?;
        }
        self.state.write_unlisted(SharedKind::SignalValue, &name, Some(command.value.clone()))?;
        let row = SignalRow { revision: self.state.revision, sent_cluster_us: self.state.cluster_us, ..SignalRow::default() };
        self.deliver_signal(&name, &row, &command.value)?;
        Ok(Outcome::accepted(self.state.revision))
    }

    /// Handles a signal's timer by continuing its delivery to waiting tasks or, once it has expired, deleting it.
    pub(crate) fn expire_signal(&mut self, name: &[u8]) -> ApplyResult {
        let Some(row) = self.state.entity::<SignalRow>(name) else { return Ok(()) };
        if row.waking {
            let value = self.signal_value(name)?;
            return self.deliver_signal(name, &row, &value);
        }
        self.state.write_unlisted(SharedKind::SignalValue, name, None)?;
        self.state.delete::<SignalRow>(name.to_vec());
        Ok(())
    }

    /// Delivers a signal to waiting tasks in queue order. If there are too many for one command, the next command continues.
    fn deliver_signal(&mut self, name: &[u8], row: &SignalRow, value: &[u8]) -> ApplyResult {
        let (waiting, signal) = (signal_key(name), key::scoped_name(name).map_or("", |(_, signal)| signal));
        let mut last = row.woken_through.as_ref().map(loaded_position);
        let mut next = self.next_waiting(&waiting, last);
        for _ in 0..TOLD_MAX {
            let Some(turn) = next.filter(|_| !self.has_answered_enough() && !self.has_had_its_portion()) else { break };
            let id = turn.3;
            let is_news = self.suspending_question(id)?.is_some() || row.revision > self.heard_revision(id, signal)?;
            if is_news && self.waits_for_signal(id, signal)? {
                self.answer_wait(id, signal, value, Source::Tenant(row.revision))?;
            }
            last = Some(turn);
            next = self.next_waiting(&waiting, last);
        }
        let woken_through = last.filter(|_| next.is_some() && self.state.knows_journal()).map(stored_position);
        self.state.upsert(name.to_vec(), SignalRow { waking: next.is_some(), woken_through, ..row.clone() });
        Ok(())
    }

    /// Delivers signals with this name that arrived before the task started waiting for them. If the task is waiting for the
    /// signal more than once, the oldest wait is served first.
    pub(crate) fn match_signals(&mut self, id: TaskId, signal: &str) -> ApplyResult {
        while self.waits_for_signal(id, signal)? {
            let found = match self.take_queued_signal(id, signal)? {
                Some((sequence, value)) => Some((Source::Queue(sequence), value)),
                None => self.unheard_signal(id, signal)?,
            };
            let Some((source, value)) = found else { break };
            self.answer_wait(id, signal, &value, source)?;
        }
        Ok(())
    }

    /// Delivers the signals that a task could miss because its priority has just changed.
    ///
    /// A signal with many waiters is delivered over several commands, in queue order. A new priority can move the task into the
    /// part of the queue that the delivery has already passed.
    pub(crate) fn catch_up_on_signals(&mut self, id: TaskId) -> ApplyResult {
        let (row, state) = self.task_and_state(id)?;
        let is_waking = |signal: &&str| {
            state.entity::<SignalRow>(&key::tenant_scoped(&row.tenant, signal)).is_some_and(|signal| signal.waking)
        };
        let awaited = row.dialogue.iter().flat_map(|dialogue| dialogue.awaited_signals());
        let signals: BTreeSet<String> = awaited.filter(is_waking).map(str::to_owned).collect();
        signals.iter().try_for_each(|signal| self.match_signals(id, signal))
    }

    fn waits_for_signal(&mut self, id: TaskId, signal: &str) -> ApplyResult<bool> {
        Ok(self.task(id)?.dialogue.as_ref().is_some_and(|dialogue| dialogue.awaited_signals().any(|awaited| awaited == signal)))
    }

    /// Delivers a signal to the task. If the task is waiting for this signal more than once, the oldest wait receives it.
    fn answer_wait(&mut self, id: TaskId, signal: &str, value: &[u8], source: Source) -> ApplyResult {
        if self.suspending_question(id)?.is_some_and(|question| question.signal == signal) {
            return self.resume(id, value, From::Signal);
        }
        let sequence = match source {
            Source::Queue(sequence) => sequence,
            Source::Tenant(revision) => {
                self.state.set_value(key::heard(id, signal), Some(row::encode(&Heard { signal: signal.into(), revision })))?;
                0
            }
        };
        self.answer_signal_wait(id, signal, value, sequence)
    }

    fn signal_value(&self, name: &[u8]) -> ApplyResult<Vec<u8>> {
        Ok(self.state.view.get(Cf::Key, &key::shared(SharedKind::SignalValue, name))?.unwrap_or_else(|| b"null".to_vec()))
    }

    /// Returns the revision of the latest signal with this name that was broadcast to the tenant and received by this task, or 0
    /// for none.
    fn heard_revision(&mut self, id: TaskId, signal: &str) -> ApplyResult<u64> {
        let by_entry: Option<Heard> = self.state.read_value(&key::heard(id, signal))?.as_deref().map(decoded).transpose()?;
        let by_suspend = self.task(id)?.dialogue.iter().flat_map(|dialogue| &dialogue.heard);
        Ok(by_suspend.chain(&by_entry).filter(|heard| heard.signal == signal).map(|heard| heard.revision).max().unwrap_or(0))
    }

    /// Returns the tenant-wide signal that was sent before the task started waiting, unless the task has already received it.
    fn unheard_signal(&mut self, id: TaskId, signal: &str) -> ApplyResult<Option<(Source, Vec<u8>)>> {
        let name = key::tenant_scoped(&self.task(id)?.tenant, signal);
        match self.state.entity::<SignalRow>(&name) {
            Some(row) if row.revision > self.heard_revision(id, signal)? => {
                Ok(Some((Source::Tenant(row.revision), self.signal_value(&name)?)))
            }
            _ => Ok(None),
        }
    }

    /// Deletes the task's records of having received tenant-wide signals that have since expired, so that a long-running task
    /// does not accumulate them.
    pub(crate) fn forget_expired_signals(&mut self, id: TaskId) -> ApplyResult {
        let tenant = self.task(id)?.tenant.clone();
        for (row_key, value) in self.state.scan_values(&key::value(id, ValueKind::Heard, 0))? {
            let heard: Heard = decoded(&value)?;
            if self.state.entity::<SignalRow>(&key::tenant_scoped(&tenant, &heard.signal)).is_none() {
                self.state.write_value(row_key, Some(&value), None);
            }
        }
        Ok(())
    }
}
