//! Checks and records a task's writes to keys (invariants.md: write-rests-on-current-read).
//!
//! A write is refused if its attempt has ended. An *update*, which is a conditional write or one to a key that the task or an
//! ancestor has read, is also refused if one of their reads is stale. The refusal is noted in the task's row, and [`super::read_conflicts`]
//! resolves it when the attempt reports its end. Until then, the attempt can record what its other steps have cost.

use std::collections::BTreeMap;

use codec::command::{KeyRead, Txn, TxnOperation, TxnStep, TxnSubject};
use codec::row::{ConflictKind, Disqualification, OwnWrites, RefusedWrite, Status, TaskRow, TrackedRead};
use codec::{Outcome, Refusal, TaskId};

use crate::admission::hold_index::Tenures;
use crate::admission::read_conflicts::{StaleReads, verdict};
use crate::core::apply_context::{ApplyContext, ApplyResult};
use crate::core::limits::READS_MAX;
use crate::steps::key_reads::{forgotten_read, open_reads, tracked_read};
use crate::tasks::task::status_of;

/// The last operation of a transaction on one key.
#[derive(Clone, Copy)]
struct Write {
    deletes: bool,
    /// True if the transaction names the revision or value that it expects, so that it cannot overwrite an unseen change.
    has_own_condition: bool,
}

/// The reason that an update is refused.
pub(super) struct WriteConflict {
    /// The writer, or the ancestor whose read is stale.
    pub(super) reader: TaskId,
    pub(super) stale: StaleReads,
    /// True if the reader cannot get a current value by running again.
    pub(super) is_final: bool,
}

fn writes_of<'c>(command: &Txn, operations: &'c [TxnOperation], tenant: &str) -> BTreeMap<&'c String, Write> {
    let is_compared = |key: &String| {
        command.conditions.iter().any(|condition| matches!(&condition.subject, Some(TxnSubject::Key(name)) if name == key))
    };
    let written = operations.iter().filter_map(|operation| match &operation.step {
        Some(TxnStep::Put(put)) if put.tenant == tenant => Some((&put.key, false, put.condition.is_some())),
        Some(TxnStep::Delete(delete)) if delete.tenant == tenant => Some((&delete.key, true, delete.condition.is_some())),
        _ => None,
    });
    written
        .map(|(key, deletes, has_condition)| (key, Write { deletes, has_own_condition: has_condition || is_compared(key) }))
        .collect()
}

fn has_read(row: &TaskRow, key: &str) -> bool {
    tracked_read(row, key).or(forgotten_read(row, key)).is_some() || row.checkpoint_reads.iter().any(|read| read.key == key)
}

fn own_writes<'r>(row: &'r TaskRow, key: &str) -> Option<&'r OwnWrites> {
    row.steps.as_ref()?.own_writes.iter().find(|own| own.key == key)
}

fn has_returned(row: &TaskRow) -> bool {
    row.result_bytes > 0
}

/// Identifies the step that sends a transaction, in every attempt.
fn origin_of(command: &Txn) -> Vec<u8> {
    [&command.sender[..], &command.sender_step.to_be_bytes()].concat()
}

fn is_stopping(row: &TaskRow) -> bool {
    row.cancel_requested || status_of(row) == Status::Cancelling
}

impl ApplyContext<'_> {
    /// Checks the writes among these operations. Returns an outcome if the transaction must not be applied.
    pub(crate) fn check_writes(&mut self, command: &Txn, operations: &[TxnOperation]) -> ApplyResult<Option<Outcome>> {
        let Some(id) = self.sender_of(command).filter(|_| self.state.checks_writes()) else { return Ok(None) };
        let writes = writes_of(command, operations, &command.tenant);
        // The task is unknown if its function writes to another cluster.
        let Some(row) = self.find_task(id)?.map(|edit| &edit.row) else { return Ok(None) };
        if writes.is_empty() || row.tenant != command.tenant {
            return Ok(None);
        }
        let is_held = status_of(row).held();
        if !command.sender.is_empty() && !(is_held && row.epoch == command.sender_epoch) {
            return Ok(Some(Outcome::refused_for(Refusal::StaleEpoch, "", "write_of_ended_attempt", &[&id])));
        }
        let line = if is_held { self.readers_in_line(id)? } else { Vec::new() };
        for (key, write) in writes {
            if is_held && self.is_overtaken(id, command, key, write)? {
                return Ok(Some(Outcome::refused_for(Refusal::StaleRead, "", "overtaken_write", &[key])));
            }
            if !self.is_update(&line, key, write)? {
                continue;
            }
            let Some(conflict) = self.conflict_of_write(id, key, write.has_own_condition)? else { continue };
            if let Some(outcome) = self.outcome_of_same_write(&line, key, command)? {
                return Ok(Some(outcome));
            }
            let epoch = self.task(id)?.epoch;
            self.steps_of(id)?.refused_write = Some(Box::new(RefusedWrite { key: key.clone(), epoch }));
            return Ok(Some(Outcome::refused_for(Refusal::StaleRead, "", "stale_write", &[key, &conflict.stale.first.key])));
        }
        Ok(None)
    }

    /// Returns whether the write would erase that of another branch of the task, and the task's policy does not accept that.
    fn is_overtaken(&mut self, id: TaskId, command: &Txn, key: &String, write: Write) -> ApplyResult<bool> {
        let erases_other = !write.has_own_condition && command.overtaken_keys.contains(key);
        Ok(erases_other && verdict(self.rule_for(id, ConflictKind::State, &format!("state/{key}"))?).is_some())
    }

    fn sender_of(&self, command: &Txn) -> Option<TaskId> {
        let names_attempt = !command.sender.is_empty() && self.state.checks_writes();
        TaskId::from_slice(if names_attempt { &command.sender } else { &command.writer }).ok()
    }

    /// Returns the task and those of its ancestors that have read a key, topmost first.
    fn readers_in_line(&mut self, id: TaskId) -> ApplyResult<Vec<TaskId>> {
        let has_reads =
            |row: &TaskRow| row.steps.as_ref().is_some_and(|steps| !steps.reads.is_empty() || !steps.forgotten_reads.is_empty());
        let is_reader = |above: &TaskId| self.machine.row(*above).is_some_and(|row| has_reads(&row) && !is_stopping(&row));
        let mut line: Vec<TaskId> = std::iter::once(id).chain(self.ancestors(id).filter(is_reader)).collect();
        line.reverse();
        Ok(line)
    }

    /// Returns the lowest task in the line that has read the key.
    fn reader_of(&mut self, line: &[TaskId], key: &str) -> ApplyResult<Option<TaskId>> {
        for id in line.iter().rev() {
            if has_read(self.task(*id)?, key) {
                return Ok(Some(*id));
            }
        }
        Ok(None)
    }

    fn is_update(&mut self, line: &[TaskId], key: &str, write: Write) -> ApplyResult<bool> {
        Ok(!line.is_empty() && (write.has_own_condition || self.reader_of(line, key)?.is_some()))
    }

    /// Returns the reason that the task must not update this key now, if there is one.
    pub(super) fn conflict_of_write(
        &mut self,
        id: TaskId,
        key: &str,
        has_own_condition: bool,
    ) -> ApplyResult<Option<WriteConflict>> {
        let line = self.readers_in_line(id)?;
        for reader in line.iter().copied() {
            let (row, state) = self.task_and_state(reader)?;
            let mut reads = open_reads(row);
            // A task that cleans up will not run again, so its other reads no longer matter.
            reads.retain(|read| read.key == key || !is_stopping(row));
            if !has_returned(row)
                && let Some(stale) = state.stale_reads(row, &reads)?
                && self.rejects_stale(reader, &stale)?
            {
                return Ok(Some(WriteConflict { reader, stale, is_final: false }));
            }
        }
        match self.reader_of(&line, key)?.filter(|_| !has_own_condition) {
            Some(reader) => self.conflict_without_new_read(id, reader, key),
            None => Ok(None),
        }
    }

    /// Returns a conflict if the write rests on a read that is no longer checked, and would erase what someone has written since.
    fn conflict_without_new_read(&mut self, id: TaskId, reader: TaskId, key: &str) -> ApplyResult<Option<WriteConflict>> {
        let (row, state) = self.task_and_state(reader)?;
        let is_unchecked = |read: &&TrackedRead| !read.is_open() || read.is_written_below || has_returned(row);
        let forgotten = forgotten_read(row, key);
        let Some(read) = tracked_read(row, key).filter(is_unchecked).or(forgotten) else { return Ok(None) };
        let current_revision = state.key_revision_before(&row.tenant, key)?;
        let latest = own_writes(row, key);
        let unbroken = latest.filter(|own| own.after == current_revision);
        let is_read_current = read.revision == current_revision && (read.is_open() || read.is_written_below);
        let is_unchanged = match reader == id {
            true => unbroken.is_some() && !read.is_written_below,
            false => unbroken.is_some_and(|own| read.revision == own.before || read.revision >= own.first),
        };
        if is_read_current || is_unchanged {
            return Ok(None);
        }
        let has_returned = has_returned(row);
        let is_final = has_returned || forgotten.is_some() || (reader == id && read.is_written_below);
        let first = KeyRead { key: key.to_owned(), revision: latest.map_or(read.revision, |own| own.after) };
        let stale = StaleReads::after_update(first, current_revision);
        let is_rejected = self.rejects_stale(reader, &stale)?;
        Ok(is_rejected.then_some(WriteConflict { reader: if has_returned { id } else { reader }, stale, is_final }))
    }

    /// Returns the outcome of the latest write to the key, if the same step only repeats it. That happens in a replay whose step
    /// was interrupted after its write.
    fn outcome_of_same_write(&mut self, line: &[TaskId], key: &str, command: &Txn) -> ApplyResult<Option<Outcome>> {
        let Some(reader) = self.reader_of(line, key)? else { return Ok(None) };
        let (row, state) = self.task_and_state(reader)?;
        let has_read_since = forgotten_read(row, key).is_none() && tracked_read(row, key).is_none_or(|read| read.is_open());
        match own_writes(row, key).filter(|own| !has_read_since && own.origin == origin_of(command)) {
            Some(own) => state.outcome_of_request(&row.tenant, &own.idempotency_key, &command.body_hash),
            None => Ok(None),
        }
    }

    /// Remembers the writes of a transaction that a task has sent, so that they make no read of its own or of an ancestor stale.
    pub(crate) fn note_writes(&mut self, command: &Txn, operations: &[TxnOperation]) -> ApplyResult {
        let Some(id) = self.sender_of(command).filter(|id| self.machine.tasks.contains_key(id)) else { return Ok(()) };
        let tenant = self.task(id)?.tenant.clone();
        if tenant == command.tenant {
            self.disqualify(id, Disqualification::SharedState)?;
        }
        if !self.state.checks_writes() {
            return self.note_writes_v14(id, command, writes_of(command, operations, &tenant));
        }
        // Any other agent may report a read only when the task completes.
        let knows_reads = !command.sender.is_empty() && (command.settles_reads || command.writer.is_empty());
        let line = self.readers_in_line(id)?;
        for (key, write) in writes_of(command, operations, &tenant) {
            if self.is_update(&line, key, write)? {
                line.iter().try_for_each(|reader| self.note_update(*reader))?;
            }
            for reader in line.iter().copied() {
                let has_read = has_read(self.task(reader)?, key) || (reader == id && !knows_reads);
                if !has_read {
                    continue;
                }
                let old = KeyRead { key: key.clone(), revision: self.state.key_revision_before(&tenant, key)? };
                if reader == id {
                    self.note_overwrite(id, &old, command.settles_reads || knows_reads)?;
                } else {
                    self.note_write_below(reader, &old)?;
                }
                let own = self.extend_own_writes(reader, &old, write)?;
                own.idempotency_key.clone_from(&command.idempotency_key);
                own.origin = origin_of(command);
            }
        }
        Ok(())
    }

    fn note_writes_v14(&mut self, id: TaskId, command: &Txn, writes: BTreeMap<&String, Write>) -> ApplyResult {
        let tenant = self.task(id)?.tenant.clone();
        for (key, write) in writes {
            let old = KeyRead { key: key.clone(), revision: self.state.key_revision_before(&tenant, key)? };
            self.note_overwrite(id, &old, command.settles_reads)?;
            self.warn_reading_ancestors_v14(id, key)?;
            self.extend_own_writes(id, &old, write)?;
        }
        Ok(())
    }

    fn extend_own_writes(&mut self, id: TaskId, old: &KeyRead, write: Write) -> ApplyResult<&mut OwnWrites> {
        let revision = self.state.revision;
        let after = if write.deletes { 0 } else { revision };
        let all = &mut self.steps_of(id)?.own_writes;
        let position = all.iter().position(|own| own.key == old.key);
        let earlier = position.map(|at| all.remove(at)).filter(|own| own.after == old.revision);
        let (before, first) = earlier.map_or((old.revision, revision), |own| (own.before, own.first));
        all.insert(0, OwnWrites { key: old.key.clone(), before, first, after, ..OwnWrites::default() });
        all.truncate(READS_MAX);
        Ok(&mut all[0])
    }

    /// Warns each ancestor that has read the key that this task writes. That ancestor will run again and repeat the write.
    fn warn_reading_ancestors_v14(&mut self, id: TaskId, key: &str) -> ApplyResult {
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
}
