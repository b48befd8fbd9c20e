//! Checks the promises from the point of view of clients and agents.
//!
//! The observer keeps its own record of the functions that are executing and of the data that they have seen. It reads none of the
//! fields with which the state machine keeps the promises, so it can also judge earlier machine versions.

use std::collections::{BTreeMap, BTreeSet};

use codec::TaskId;
use codec::command::{DependencyFailure, Prefer};
use codec::row::{Status, TaskRow, ValueKind};

use super::turns::Turns;
use super::{KEY, SITE, SLOTS, STOP_MS};
use crate::common::steps;
use crate::script::{Scenario, Words};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Promise {
    // invariants.md: requeue-keeps-constraints
    StartTimeIsKept,
    DependenciesEndFirst,
    RetryReopensDependents,
    RetryReopensNothingElse,
    // invariants.md: result-rests-on-current-inputs
    InputsAreCurrent,
    ReadsAreCurrent,
    // invariants.md: stopping-attempt-excludes
    ClaimsExclude,
    ConcurrencyHolds,
    SlotsSuffice,
    // invariants.md: newest-writes-last
    NewestWins,
    // invariants.md: runs-take-turns
    RunsTakeTurns,
    RunsAreIndependent,
    // invariants.md: turns-keep-order
    TurnsKeepOrder,
    // invariants.md: update-with-result
    UpdateComesWithResult,
    EveryTaskEnds,
    NoInternalError,
}

/// The data from which a checkpoint, step or result was computed.
#[derive(Clone, Default)]
struct Basis {
    /// How often each dependency had been reopened.
    inputs: BTreeMap<TaskId, u32>,
    /// The oldest revision of [`KEY`] that was read.
    read: Option<u64>,
}

/// An attempt whose function is executing.
pub(super) struct Attempt {
    pub(super) agent: String,
    pub(super) revoked_at_us: Option<u64>,
    /// The revision that this attempt has read itself. An agent does not know what earlier attempts have read.
    pub(super) own_read: Option<u64>,
    basis: Basis,
}

#[derive(Default)]
pub struct Observer {
    /// The first task that broke each promise.
    pub broken: BTreeMap<Promise, String>,
    pub(super) rows: BTreeMap<TaskId, TaskRow>,
    pub(super) attempts: BTreeMap<(TaskId, u32), Attempt>,
    start_times: BTreeMap<TaskId, u64>,
    reopenings: BTreeMap<TaskId, u32>,
    /// Tasks that an operator has retried. They may overwrite the result of a newer task.
    retried: BTreeSet<TaskId>,
    /// Checkpoints and step results by their values, which are unique.
    saved: BTreeMap<String, Basis>,
    results: BTreeMap<TaskId, Basis>,
    scheduled: BTreeSet<TaskId>,
    turns: Turns,
    /// The submit revision of the newest task that has started to write [`SITE`].
    newest_writer: u64,
}

type Verdicts = Vec<(Promise, bool)>;

fn dependencies(row: &TaskRow) -> impl Iterator<Item = TaskId> {
    row.dependencies.iter().map(|id| TaskId::from_slice(id).expect("an id"))
}

fn writes_site(row: &TaskRow) -> bool {
    row.sharing.as_ref().is_some_and(|sharing| sharing.writes == [SITE])
}

fn writes_what_it_uses(writer: &TaskRow, user: &TaskRow) -> bool {
    let (Some(writer), Some(user)) = (&writer.sharing, &user.sharing) else { return false };
    writer.writes.iter().any(|resource| user.writes.contains(resource) || user.reads.contains(resource))
}

impl Observer {
    /// Call this after each accepted line.
    pub(super) fn observe(&mut self, scenario: &Scenario, words: &Words<'_>) {
        let before = std::mem::replace(&mut self.rows, scenario.cluster.rows.tasks().collect());
        let target = scenario.names.get(words.at(1)).copied().unwrap_or_default();
        let is_reopened = |id: &&TaskId| before[*id].status().ended() && before[*id].timeline != self.rows[*id].timeline;
        let reopened: BTreeSet<TaskId> = before.keys().filter(is_reopened).copied().collect();
        reopened.iter().for_each(|id| *self.reopenings.entry(*id).or_default() += 1);
        self.note_request(scenario, words, target);
        let epoch = words.number("epoch").map(|epoch| epoch as u32).or(before.get(&target).map(|row| row.epoch));
        let mut verdicts = vec![(target, self.note_report(scenario, words, (target, epoch.unwrap_or(0))))];
        let holds_updates = self.turns.holds_updates(scenario, words, target, &self.rows);
        verdicts.push((target, vec![(Promise::UpdateComesWithResult, holds_updates)]));
        self.note_revocations(scenario.cluster.cluster_us);
        for id in self.rows.keys().copied().collect::<Vec<_>>() {
            if self.rows[&id].status().held() && !self.attempts.contains_key(&(id, self.rows[&id].epoch)) {
                verdicts.push((id, self.start(scenario, id)));
            }
            verdicts.push((id, self.check_outcome(id)));
            if reopened.contains(&id) && id != target && before[&id].status() == Status::Completed {
                let has_reason = dependencies(&before[&id]).any(|dependency| reopened.contains(&dependency));
                verdicts.push((id, vec![(Promise::RetryReopensNothingElse, has_reason)]));
            }
        }
        for (id, verdicts) in verdicts {
            for (promise, _) in verdicts.into_iter().filter(|(_, holds)| !holds) {
                self.broken.entry(promise).or_insert_with(|| format!("{} after {}", scenario.name(id), words.plain.join(" ")));
            }
        }
    }

    fn note_request(&mut self, scenario: &Scenario, words: &Words<'_>, target: TaskId) {
        match (words.at(0), words.number("wait_ms")) {
            ("reschedule", Some(ms)) => self.start_times.extend([(target, scenario.cluster.wall_us + ms * 1_000)]),
            ("fork", _) => self.start_times.extend([(scenario.names[words.at(2)], self.start_times[&target])]),
            ("fire", _) => self.scheduled.extend([scenario.names[words.at(2)]]),
            ("retry", _) => self.retried.extend([target]),
            ("lose", _) => self.attempts.retain(|_, attempt| attempt.agent != words.at(1)),
            _ => {}
        }
        for (id, row) in &self.rows {
            self.start_times.entry(*id).or_insert(row.not_before_wall_us);
        }
    }

    fn note_report(&mut self, scenario: &Scenario, words: &Words<'_>, key: (TaskId, u32)) -> Verdicts {
        let Some(attempt) = self.attempts.get_mut(&key) else { return Vec::new() };
        if let Some((_, revision)) = words.options.get("read").and_then(|read| read.split_once(':')) {
            attempt.own_read = revision.parse().ok();
            attempt.basis.read = attempt.basis.read.or(attempt.own_read);
        }
        let basis = attempt.basis.clone();
        if matches!(words.at(0), "progress" | "record") {
            for value in saved_values(scenario, key.0) {
                self.saved.entry(value).or_insert_with(|| basis.clone());
            }
        } else if matches!(words.at(0), "complete" | "plan" | "fail" | "await" | "stopped") {
            self.attempts.remove(&key);
        }
        if !matches!(words.at(0), "complete" | "plan") || self.rows[&self.original(key.0)].result_bytes == 0 {
            return Vec::new();
        }
        let id = self.original(key.0);
        let rule = self.rows[&id].sharing.as_ref().and_then(|sharing| sharing.rule);
        let is_current = basis.read.is_none_or(|revision| revision == scenario.cluster.key_revision(KEY));
        self.results.insert(id, basis);
        vec![(Promise::ReadsAreCurrent, is_current || rule.is_some_and(|rule| rule.prefer() == Prefer::Newest))]
    }

    /// A revoked function goes on executing until its agent confirms the stop, or for [`STOP_MS`].
    fn note_revocations(&mut self, now_us: u64) {
        self.attempts.retain(|(id, epoch), attempt| {
            let is_held = self.rows[id].status().held() && self.rows[id].epoch == *epoch;
            is_held || now_us < *attempt.revoked_at_us.get_or_insert(now_us) + STOP_MS * 1_000
        });
    }

    fn start(&mut self, scenario: &Scenario, id: TaskId) -> Verdicts {
        let (original, row) = (self.original(id), &self.rows[&self.original(id)]);
        let (agent, epoch) = (self.rows[&id].assigned_agent_id.clone(), self.rows[&id].epoch);
        let inputs = dependencies(row).map(|dependency| (dependency, self.times_reopened(dependency))).collect();
        let checkpoint = scenario.cluster.value(original, ValueKind::Checkpoint);
        let basis = Basis { inputs, read: checkpoint.and_then(|value| self.saved[&value].read) };
        let others = || self.attempts.keys().map(|(other, _)| &self.rows[&self.original(*other)]);
        let is_other_run = |other: TaskId| self.run_of(id).zip(self.run_of(other)).is_some_and(|(one, other)| one != other);
        let mut verdicts = vec![
            (Promise::ClaimsExclude, !others().any(|other| writes_what_it_uses(row, other) || writes_what_it_uses(other, row))),
            (Promise::ConcurrencyHolds, row.start.is_none() || others().all(|other| other.start.is_none())),
            (Promise::SlotsSuffice, self.attempts.values().filter(|other| other.agent == agent).count() < SLOTS),
            (Promise::RunsTakeTurns, !self.attempts.keys().any(|(other, _)| is_other_run(*other))),
            (Promise::RunsAreIndependent, !self.scheduled.contains(&id) || row.dependencies.is_empty()),
        ];
        // The last attempt of a cancelled task only cleans up.
        if !row.cancel_requested {
            let may_follow = |other: TaskId| self.rows[&other].status().ended() && !self.prevents(other, row);
            let is_outdated = writes_site(row) && row.submit_revision < self.newest_writer && !self.retried.contains(&id);
            verdicts.extend([
                (Promise::StartTimeIsKept, self.start_times[&id] <= scenario.cluster.wall_us),
                (Promise::DependenciesEndFirst, dependencies(row).all(may_follow)),
                (
                    Promise::InputsAreCurrent,
                    saved_values(scenario, original).all(|value| self.saved[&value].inputs == basis.inputs),
                ),
                (Promise::NewestWins, !is_outdated),
            ]);
            self.newest_writer = self.newest_writer.max(if writes_site(row) { row.submit_revision } else { 0 });
        }
        let executing: Vec<TaskId> = self.attempts.keys().filter_map(|(other, _)| self.lineage(*other).last()).collect();
        let root = self.lineage(id).last().unwrap_or(id);
        verdicts.push((Promise::TurnsKeepOrder, self.turns.is_in_order(root, &self.rows, &executing)));
        self.attempts.insert((id, epoch), Attempt { agent, revoked_at_us: None, own_read: None, basis });
        verdicts
    }

    fn check_outcome(&self, id: TaskId) -> Verdicts {
        let row = &self.rows[&id];
        let reason = row.timeline.last().map_or("", |event| &event.reason);
        let is_in_graph = TaskId::from_slice(&row.parent_id).is_ok_and(|parent| self.rows[&parent].joins(row));
        match row.status() {
            Status::Cancelled if writes_site(row) && reason == "conflict" => {
                vec![(
                    Promise::NewestWins,
                    self.rows.values().any(|other| writes_site(other) && other.submit_revision > row.submit_revision),
                )]
            }
            Status::Failed | Status::Skipped if is_in_graph && reason.starts_with("dependency") => {
                vec![(Promise::RetryReopensDependents, dependencies(row).any(|other| self.prevents(other, row)))]
            }
            Status::Completed if is_in_graph => {
                let is_current = |basis: &Basis| basis.inputs.iter().all(|(other, seen)| self.times_reopened(*other) == *seen);
                vec![(Promise::InputsAreCurrent, self.results.get(&id).is_some_and(is_current))]
            }
            _ => Vec::new(),
        }
    }

    fn prevents(&self, dependency: TaskId, row: &TaskRow) -> bool {
        let status = self.rows[&dependency].status();
        status.ended() && status != Status::Completed && row.on_dependency_failure() != DependencyFailure::Run
    }

    fn times_reopened(&self, id: TaskId) -> u32 {
        self.reopenings.get(&id).copied().unwrap_or(0)
    }

    fn original(&self, id: TaskId) -> TaskId {
        TaskId::from_slice(&self.rows[&id].clone_of).unwrap_or(id)
    }

    /// Returns the task that the schedule submitted, if `id` is that task or descends from it.
    fn run_of(&self, id: TaskId) -> Option<TaskId> {
        self.lineage(id).find(|id| self.scheduled.contains(id))
    }

    /// Returns the task followed by its ancestors. Each cloned task is replaced by the task that it was cloned from.
    fn lineage(&self, id: TaskId) -> impl Iterator<Item = TaskId> {
        let parent = |id: &TaskId| TaskId::from_slice(&self.rows[id].parent_id).ok().map(|parent| self.original(parent));
        std::iter::successors(Some(self.original(id)), parent)
    }
}

/// Returns the task's checkpoint and the results of its own steps.
fn saved_values(scenario: &Scenario, id: TaskId) -> impl Iterator<Item = String> {
    let own = steps::rows_of(&scenario.cluster, id).into_iter().filter(|(_, step)| step.child_id.is_empty());
    let results = own.map(|(_, step)| String::from_utf8(step.result).expect("text")).filter(|text| text.parse::<u64>().is_ok());
    results.chain(scenario.cluster.value(id, ValueKind::Checkpoint))
}
