//! Notices when a task resumes from steps or a checkpoint after another task has written one of its claims
//! (invariants.md: lost-claim-is-reported).
//!
//! A task that loses its claims leaves a [`LostClaimsRow`]. The first unrelated writer that starts enters itself in that row. When
//! the task returns, it gets a warning. If it protects its claims, it starts again or fails instead.
//!
//! A task that returns with recorded work but without a row, such as a fork, is treated as if an unknown task had written.
//!
//! A protected concurrency key is watched like the claim `concurrency/KEY`, which every task with that key writes.

use std::collections::BTreeMap;

use codec::TaskId;
use codec::command::ConflictRule;
use codec::row::{ConflictKind, ConflictParty, ConflictRow, LostClaimsRow, Status, TaskError, TaskRow};

use crate::admission::claims;
use crate::admission::conflict_record::party;
use crate::admission::hold_index::Tenures;
use crate::admission::holds::{keeps_claims, keeps_key};
use crate::admission::protected_claims::{has_recorded_work, protects_claims, protects_key, releases_at_any_time};
use crate::core::apply_context::{ApplyContext, ApplyResult};
use crate::core::limits::LOST_CLAIMS_MAX;
use crate::core::machine::Machine;
use crate::core::state_context::StateContext;
use crate::state::entities::{Entity, EntityEdits, TableEntity};
use crate::steps::rewind::Answers;

/// The code of both the warning and the error.
const CLAIM_LOST: &str = "claim_lost";

impl Entity for LostClaimsRow {}

/// Returns whether the task has recorded work that is valid only while nobody else writes its claims.
fn rests_on_claims(machine: &Machine, row: &TaskRow) -> bool {
    has_recorded_work(row) && row.has_claims() && !releases_at_any_time(machine, row)
}

fn patterns_of(row: &TaskRow) -> impl Iterator<Item = &String> {
    row.sharing.iter().flat_map(|sharing| sharing.writes.iter().chain(&sharing.reads))
}

/// Returns the name under which the task's concurrency key is watched.
fn key_claim(row: &TaskRow) -> Option<String> {
    Some(format!("concurrency/{}", row.start.as_ref()?.concurrency.as_ref()?.key))
}

/// A write that may have made a task's recorded work stale.
struct Overtaking {
    writer: Option<TaskId>,
    resource: String,
    is_accepted: bool,
}

impl Overtaking {
    fn finding(&self) -> String {
        match self.writer {
            Some(writer) => format!("task {writer} has used it since"),
            None => "another task may have used it since".to_owned(),
        }
    }

    fn summary(&self) -> String {
        format!("The task lost its claim on \"{:.100}\", and {}.", self.resource, self.finding())
    }
}

impl ApplyContext<'_> {
    /// Starts to watch the claims of a task that held them until now, unless it still does.
    pub(super) fn note_lost_claims(&mut self, id: TaskId) -> ApplyResult {
        let has_opted_out = self.admission.holds.releasing.contains(&id);
        let (row, state) = self.task_and_state(id)?;
        let has_returned = row.result_bytes > 0;
        let still_holds = row.admitted || keeps_claims(row);
        if has_opted_out || has_returned || still_holds || !rests_on_claims(state.machine, row) || !state.tracks_lost_claims() {
            return Ok(());
        }
        let patterns = patterns_of(row).cloned().collect();
        self.watch(id, patterns)
    }

    /// Starts to watch the concurrency key that a task has just lost, if it protects that key.
    pub(super) fn note_lost_key(&mut self, id: TaskId) -> ApplyResult {
        let (row, state) = self.task_and_state(id)?;
        match key_claim(row).filter(|_| protects_key(state.machine, row) && row.result_bytes == 0) {
            Some(pattern) => self.watch(id, vec![pattern]),
            None => Ok(()),
        }
    }

    fn watch(&mut self, id: TaskId, mut untouched: Vec<String>) -> ApplyResult {
        let (row, state) = self.task_and_state(id)?;
        // A task can lose its claims and its key at different times.
        if let Some(earlier) = state.entity::<LostClaimsRow>(&id.0).filter(|_| protects_key(state.machine, row)) {
            if earlier.untouched.is_empty() {
                return Ok(());
            }
            untouched.retain(|pattern| !earlier.untouched.contains(pattern));
            untouched.extend_from_slice(&earlier.untouched);
        }
        let lost =
            LostClaimsRow { tenant: row.tenant.clone(), parent_id: row.parent_id.clone(), untouched, ..LostClaimsRow::default() };
        self.admission.lost_claims.add(&claims::of_lost(id, &lost));
        self.state.upsert(id.to_vec(), lost);
        Ok(())
    }

    /// Keeps watching the claims of a task that has ended only if it can be retried and there is room.
    pub(crate) fn end_lost_claims(&mut self, id: TaskId, status: Status) {
        if status == Status::Completed || self.machine.entities.lost_claims.len() >= LOST_CLAIMS_MAX {
            self.state.forget_lost_claims(id);
        }
    }

    /// Enters a task that starts as the writer of the claims that unrelated tasks have lost.
    pub(super) fn note_writer(&mut self, id: TaskId) -> ApplyResult {
        if !self.state.has_entities::<LostClaimsRow>() {
            return Ok(());
        }
        let (row, state) = self.task_and_state(id)?;
        let key = key_claim(row).filter(|_| state.machine.protects_by_default());
        let Some(writer) = claims::writer_with(id, row, key.as_deref()) else { return Ok(()) };
        let mut overtaken = BTreeMap::new();
        for index in [&self.machine.lost_claims, &self.admission.lost_claims] {
            index.clashing(&writer, &self.admission.claims.effort, &mut |clash| {
                overtaken.entry(clash.task()).or_insert(clash.resource);
                false
            });
        }
        for (other, resource) in overtaken {
            let Some(lost) = self.state.entity::<LostClaimsRow>(&other.0) else { continue };
            let parent = TaskId::from_slice(&lost.parent_id).ok();
            let is_ancestor = parent.is_some_and(|parent| parent == id || self.descends_from(parent, id));
            if lost.untouched.is_empty() || is_ancestor || self.descends_from(id, other) {
                continue;
            }
            self.state.upsert(other.to_vec(), LostClaimsRow { writer_id: id.to_vec(), resource, ..LostClaimsRow::default() });
        }
        Ok(())
    }

    /// Records that a user has retried or forked the task from a step. If the task was overtaken, it then resumes with a warning
    /// instead of failing or starting again.
    pub(crate) fn accept_lost_claims(&mut self, id: TaskId) -> ApplyResult {
        if self.overtaking_of(id)?.is_some() {
            let lost = self.state.entity::<LostClaimsRow>(&id.0).unwrap_or_default();
            self.state.upsert(id.to_vec(), LostClaimsRow { is_accepted: true, ..LostClaimsRow::clone(&lost) });
        }
        Ok(())
    }

    /// Handles a task that protects its claims and was overtaken nevertheless. An idempotent task starts again. For any other,
    /// this returns the error with which it must fail.
    pub(super) fn enforce_protection(&mut self, id: TaskId) -> ApplyResult<Option<TaskError>> {
        let Some(overtaking) = self.overtaking_of(id)? else { return Ok(None) };
        let (row, state) = self.task_and_state(id)?;
        let has_lost_key = protects_key(state.machine, row) && key_claim(row).as_ref() == Some(&overtaking.resource);
        let is_protected = has_lost_key || protects_claims(state.machine, row);
        if overtaking.is_accepted || row.cancel_requested || !is_protected {
            return Ok(None);
        }
        if row.idempotent {
            self.record_overtaking(id, &overtaking, "the task starts again", Some("its steps, answers and checkpoint"))?;
            self.discard_work(id, Answers::AskAgain)?;
            self.state.release_locks_of(id);
            return Ok(None);
        }
        self.record_overtaking(id, &overtaking, "the task fails, because it is not idempotent", None)?;
        let message = format!(
            "{} Its recorded work may be stale. Check the resource, and then submit the task again, or retry it with from_step \
             from the step that reads it. With idempotent=True, it would start again by itself.",
            overtaking.summary()
        );
        Ok(Some(TaskError { code: CLAIM_LOST.into(), message, retryable: false }))
    }

    /// Warns a task that is getting its claims back if it was overtaken, and stops watching them.
    pub(super) fn regain_claims(&mut self, id: TaskId) -> ApplyResult {
        if let Some(overtaking) = self.overtaking_of(id)? {
            self.record_overtaking(id, &overtaking, "the task resumes with a warning", None)?;
            let remedy = if overtaking.is_accepted {
                "Retry or fork it from the step that reads the resource, because protect_claims does not cover the steps before."
            } else if self.machine.protects_by_default() {
                "To prevent this, remove protect_claims=False, or the exception in the cluster's settings."
            } else {
                "Submit such tasks with protect_claims=True."
            };
            let risk = "It resumes from its earlier steps or checkpoint, so it may overwrite that task's work or use old data.";
            self.warn(id, CLAIM_LOST, &format!("{} {risk} {remedy}", overtaking.summary()))?;
        } else if self.has_lost_key(id)? {
            self.keep_key(id)?;
        }
        self.state.forget_lost_claims(id);
        Ok(())
    }

    /// Returns whether the task lacks the concurrency key that it protects, and is watched for that reason or another.
    pub(super) fn has_lost_key(&mut self, id: TaskId) -> ApplyResult<bool> {
        let (row, state) = self.task_and_state(id)?;
        Ok(protects_key(state.machine, row) && !keeps_key(row) && state.entity::<LostClaimsRow>(&id.0).is_some())
    }

    /// For a task that is not admitted, returns the write that may have made its recorded work stale.
    fn overtaking_of(&mut self, id: TaskId) -> ApplyResult<Option<Overtaking>> {
        let has_lost_key = self.has_lost_key(id)?;
        let (row, state) = self.task_and_state(id)?;
        let has_lost_claims = rests_on_claims(state.machine, row) && !keeps_claims(row) && state.tracks_lost_claims();
        if !has_lost_claims && !has_lost_key {
            return Ok(None);
        }
        let lost = state.entity::<LostClaimsRow>(&id.0);
        let may_have_released_at_wait = lost.is_none() && row.releases_while_waiting;
        let lost = lost.unwrap_or_default();
        if may_have_released_at_wait || !lost.untouched.is_empty() {
            return Ok(None);
        }
        let writer = TaskId::from_slice(&lost.writer_id).ok();
        let resource = if writer.is_some() { Some(&lost.resource) } else { patterns_of(row).next() };
        Ok(Some(Overtaking { writer, resource: resource.cloned().unwrap_or_default(), is_accepted: lost.is_accepted }))
    }

    fn record_overtaking(&mut self, id: TaskId, overtaking: &Overtaking, why: &str, undone: Option<&str>) -> ApplyResult {
        let (row, state) = self.task_and_state(id)?;
        let mut parties = vec![party(id, row)];
        parties.extend(overtaking.writer.map(|writer| ConflictParty { task_id: writer.to_vec(), ..ConflictParty::default() }));
        let record = ConflictRow {
            kind: ConflictKind::Resource as i32,
            subject: overtaking.resource.clone(),
            parties,
            expected: "no other writer since the task lost its claim".to_owned(),
            found: overtaking.finding(),
            rule: Some(ConflictRule::default()),
            why: why.to_owned(),
            undone: undone.into_iter().map(str::to_owned).collect(),
            ..ConflictRow::default()
        };
        state.record_conflict(&row.tenant, record).map(drop)
    }
}

impl StateContext<'_> {
    pub(crate) fn forget_lost_claims(&mut self, id: TaskId) {
        if self.has_entities::<LostClaimsRow>() {
            self.delete::<LostClaimsRow>(id.to_vec());
        }
    }
}

impl Machine {
    /// Updates the index of lost claims. Call this before the edits are merged into the table.
    pub(crate) fn commit_lost_claims(&mut self, edits: &EntityEdits) {
        for (name, after) in LostClaimsRow::edits(edits) {
            let id = TaskId::from_slice(name).unwrap_or_default();
            if let Some((before, _)) = self.entities.lost_claims.get(name) {
                self.lost_claims.remove(&claims::of_lost(id, before));
            }
            if let Some((after, _)) = after {
                self.lost_claims.add(&claims::of_lost(id, after));
            }
        }
    }

    pub(crate) fn load_lost_claims(&mut self) {
        for (name, (row, _)) in &self.entities.lost_claims {
            self.lost_claims.add(&claims::of_lost(TaskId::from_slice(name).unwrap_or_default(), row));
        }
    }
}
