//! Cancels the older writers that a task replaces under the rule `{"prefer": "newest", "loser": "cancel"}`.
//!
//! [`super::resource_conflicts`] sees only the tasks that hold a claim or are ahead in the queue for it. An older task that is
//! backing off, blocked, delayed, parked or waiting for its budget would otherwise run later and overwrite the newest result. Such
//! a task is cancelled if it has started or has the same rule (invariants.md: newest-writes-last).

use std::collections::BTreeMap;

use codec::TaskId;
use codec::command::{ConflictPolicy, ConflictRule, Loser, Prefer};
use codec::row::{ConflictKind, ConflictRow, Status};

use crate::admission::claims::{self, Clash};
use crate::admission::conflict_rules::rule_in;
use crate::admission::hold_index::{ClaimTenure, Tenures};
use crate::core::apply_context::{ApplyContext, ApplyResult};
use crate::core::effort::row_effort;
use crate::tasks::task::status_of;

fn supersedes(rule: ConflictRule) -> bool {
    (rule.policy(), rule.prefer(), rule.loser()) == (ConflictPolicy::Custom, Prefer::Newest, Loser::Cancel)
}

impl ApplyContext<'_> {
    /// Lets the later tasks of the same command replace a new, delayed task.
    pub(crate) fn note_delayed_writer(&mut self, id: TaskId) -> ApplyResult {
        if let Some(writer) = claims::writer(id, self.task(id)?) {
            self.admission.delayed_writers.set(&writer, true);
        }
        Ok(())
    }

    pub(super) fn supersede_older_writers(&mut self, id: TaskId) -> ApplyResult {
        let machine = self.machine;
        let (row, state) = self.task_and_state(id)?;
        let mut writes = row.sharing.iter().flat_map(|sharing| &sharing.writes);
        let has_rule = writes.any(|resource| supersedes(rule_in(machine, row, ConflictKind::Resource, resource)));
        if !has_rule || row.cancel_requested || !state.keeps_constraints() {
            return Ok(());
        }
        let Some(mine) = claims::writer(id, row) else { return Ok(()) };
        let mut older = BTreeMap::new();
        for writers in [&machine.writers, &self.admission.delayed_writers] {
            writers.clashing(&mine, &self.admission.claims.effort, &mut |clash| {
                older.insert((clash.task(), clash.resource.clone()), clash);
                false
            });
        }
        let root = self.ancestors(id).take_while(|above| self.is_live(*above)).last().unwrap_or(id);
        let root_revision = self.task(root)?.submit_revision;
        for clash in older.values() {
            let rule = self.rule_of(id, ConflictKind::Resource, &clash.resource)?;
            if supersedes(rule) && self.is_superseded(id, root_revision, clash) {
                self.cancel_superseded(id, clash, rule)?;
            }
        }
        Ok(())
    }

    /// `root_revision` is the revision at which the outermost ancestor of `newest` was submitted.
    fn is_superseded(&self, newest: TaskId, root_revision: u64, clash: &Clash) -> bool {
        let id = clash.task();
        let is_absent = self.is_live(id) && self.claim_tenure(id) == ClaimTenure::None;
        if !is_absent || self.has_pending_cancel(id) || self.are_in_line(newest, id) {
            return false;
        }
        // The row is only inspected, so that many spared tasks do not fill the command's working set.
        self.admission.claims.effort.update(|effort| effort + row_effort(0) / 8);
        let stored = self.machine.row(id);
        self.tasks.get(&id).map(|edit| &edit.row).or(stored.as_deref()).is_some_and(|row| {
            // A blocked task of the same graph, or a later one, may be waiting for the result of `newest`.
            let may_follow = status_of(row) == Status::Blocked && row.submit_revision >= root_revision;
            let has_rule = supersedes(rule_in(self.machine, row, ConflictKind::Resource, &clash.resource));
            (row.attempts > 0 || has_rule) && !may_follow && !row.cancel_requested && row.join.is_none()
        })
    }

    fn cancel_superseded(&mut self, newest: TaskId, clash: &Clash, rule: ConflictRule) -> ApplyResult {
        if !self.has_had_its_portion() {
            let (tenant, record) = self.conflict_record(newest, clash, rule)?;
            let why = "the newest task replaces an older one that had not finished".to_owned();
            let undone = vec![format!("task {} was cancelled", clash.task())];
            self.state.record_conflict(&tenant, ConflictRow { winner: 1, why, undone, ..record })?;
        }
        self.kill_child(clash.task(), "conflict")
    }
}
