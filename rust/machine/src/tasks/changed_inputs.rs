//! Finds the tasks whose inputs change because a dependency is reopened, and discards the work that rests on the old inputs
//! (invariants.md: result-rests-on-current-inputs).
//!
//! Within a graph, every dependent runs again from the start. Outside it, a dependent that has ended keeps its outcome, and one
//! that is running follows its conflict rule. No task ever combines steps or a checkpoint from old inputs with new inputs.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use codec::row::{Cf, DependentsRow, Positions, Status, TaskRow, index};
use codec::{Refusal, TaskId};

use crate::core::apply_context::{ApplyContext, ApplyResult, refuse};
use crate::core::limits::REOPENED_ROWS_MAX;
use crate::questions::outdated::INPUTS_CHANGED;
use crate::steps::effects::has_unlisted_work;
use crate::steps::rewind::Answers;
use crate::steps::rows::end_function;
use crate::tasks::dag::{Verdict, pairs_of, verdict};
use crate::tasks::gang::{GangKey, INCOMPLETE, gang_of};
use crate::tasks::task::{dependencies_of, dependency_failure_of, parent_of, status_of};

/// The state of a search for the ended tasks of a running graph that depend on a retried one.
struct Search {
    parent: TaskId,
    parent_row: TaskRow,
    /// The positions of the siblings that have not been read yet.
    unread: BTreeSet<u32>,
    /// Pairs of (dependency, dependent) for the ended siblings that have been read.
    links: BTreeSet<(TaskId, TaskId)>,
    /// For each dependent, the dependencies that may still prevent it from running.
    unchecked: BTreeMap<TaskId, Vec<TaskId>>,
    /// The siblings that failed because their gang had lost a member.
    abandoned: BTreeMap<GangKey, Vec<TaskId>>,
    reopened: BTreeSet<TaskId>,
}

fn still_ending<T>(id: TaskId) -> ApplyResult<T> {
    refuse(Refusal::WrongState, "", format!("its task {id} is still ending: retry in a moment"))
}

impl ApplyContext<'_> {
    /// Records where the dependents of a graph's tasks are, so that a retry need not read the whole graph to find them.
    pub(super) fn note_dependents(&mut self, children: &[TaskId]) -> ApplyResult {
        if !self.state.keeps_constraints() {
            return Ok(());
        }
        for child in children {
            self.task(*child)?.dependent_positions = Some(Positions::default());
        }
        for child in children {
            let row = self.task(*child)?;
            let (parent, position) = (parent_of(row), row.submit_position);
            for dependency in dependencies_of(row).collect::<Vec<_>>() {
                let (row, state) = self.task_and_state(dependency)?;
                if let Some(Positions { start, end }) = row.dependent_positions.filter(|_| parent_of(row) == parent) {
                    let start = if start < end { start.min(position) } else { position };
                    (row.dependent_positions, row.revision) =
                        (Some(Positions { start, end: end.max(position + 1) }), state.revision);
                }
            }
        }
        Ok(())
    }

    /// Returns the ended siblings that must run again together with `root`. A sibling that was cancelled stays so, as does one
    /// that another failed dependency still prevents from running.
    pub(super) fn ended_dependents(&mut self, root: TaskId) -> ApplyResult<Vec<TaskId>> {
        let (row, state) = self.task_and_state(root)?;
        let has_none = row.call.is_some() || (row.dependent_positions == Some(Positions::default()) && gang_of(row).is_none());
        let Some(parent) = parent_of(row).filter(|_| state.keeps_constraints() && !has_none) else { return Ok(Vec::new()) };
        let parent_row = self.task(parent)?.clone();
        let (unread, reopened) = ((1..=parent_row.children).collect(), [root].into());
        let mut search = Search {
            parent,
            parent_row,
            unread,
            links: BTreeSet::new(),
            unchecked: BTreeMap::new(),
            abandoned: BTreeMap::new(),
            reopened,
        };
        let (mut found, mut changed) = (Vec::new(), VecDeque::from([root]));
        while let Some(dependency) = changed.pop_front() {
            self.read_possible_dependents(dependency, &mut search)?;
            for (_, id) in search.links.range(pairs_of(dependency)).copied().collect::<Vec<_>>() {
                if !search.reopened.contains(&id) && self.can_run_again(id, dependency, &mut search)? {
                    search.reopened.insert(id);
                    changed.push_back(id);
                    found.push(id);
                }
            }
        }
        Ok(found)
    }

    fn read_possible_dependents(&mut self, dependency: TaskId, search: &mut Search) -> ApplyResult {
        let row = self.task(dependency)?;
        let gang = gang_of(row);
        let range =
            row.dependent_positions.filter(|_| gang.is_none()).map_or(0..u32::MAX, |positions| positions.start..positions.end);
        while let Some(&position) = search.unread.range(range.clone()).next() {
            search.unread.remove(&position);
            let prefix = [&index::by_parent_prefix(search.parent)[..], &position.to_be_bytes()].concat();
            for (index_key, _) in self.state.view.scan(Cf::Index, &prefix, &prefix, REOPENED_ROWS_MAX)? {
                let Some(id) = index::plain_id_at_end(&index_key).filter(|id| !self.is_live(*id)) else { continue };
                let row = self.task(id)?;
                if search.parent_row.joins(row) && status_of(row) != Status::Cancelled && !row.plans {
                    search.links.extend(dependencies_of(row).map(|dependency| (dependency, id)));
                    if let Some(gang) = gang_of(row).filter(|_| row.error.as_ref().is_some_and(|error| error.code == INCOMPLETE))
                    {
                        search.abandoned.entry(gang).or_default().push(id);
                    }
                }
            }
        }
        let members = gang.and_then(|gang| search.abandoned.remove(&gang)).unwrap_or_default();
        search.links.extend(members.into_iter().map(|id| (dependency, id)));
        Ok(())
    }

    /// Returns whether no failed dependency would end the task again. `changed` is a dependency that is being reopened.
    fn can_run_again(&mut self, id: TaskId, changed: TaskId, search: &mut Search) -> ApplyResult<bool> {
        let row = self.task(id)?;
        if status_of(row) == Status::Completed {
            // Its result is outdated in any case. If it cannot run again, the whole retry is rejected.
            return Ok(true);
        }
        let policy = dependency_failure_of(row);
        let unchecked = match search.unchecked.entry(id) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => {
                // The neighbours of `changed` are checked first. When many failed tasks are retried in order, each retry then
                // reads only the rows up to the next failed one.
                let at = dependencies_of(row).position(|dependency| dependency == changed).unwrap_or(0);
                let mut all: Vec<_> = dependencies_of(row).enumerate().collect();
                all.sort_by_key(|(position, _)| std::cmp::Reverse(position.abs_diff(at)));
                new.insert(all.into_iter().map(|(_, dependency)| dependency).collect())
            }
        };
        while let Some(&dependency) = unchecked.last() {
            let is_open = search.reopened.contains(&dependency) || self.is_live(dependency);
            if !is_open && self.find_task(dependency)?.is_some_and(|edit| verdict(status_of(&edit.row), policy) != Verdict::Done)
            {
                return Ok(false);
            }
            unchecked.pop();
        }
        Ok(true)
    }

    /// Makes the live tasks that depend on the tasks in `reopened` wait for them again. Call this before those are reopened.
    pub(super) fn block_live_dependents(&mut self, reopened: &BTreeSet<TaskId>) -> ApplyResult {
        // For each dependent, whether a running attempt may continue with the inputs that it has.
        let mut dependents = BTreeMap::new();
        let machine = self.machine;
        for dependency in reopened {
            let row = self.task(*dependency)?;
            let (graph, had_result) = (parent_of(row), status_of(row) == Status::Completed);
            for (_, id) in machine.dependents.range(pairs_of(*dependency)) {
                let row = self.task(*id)?;
                let is_sibling = graph.is_some() && parent_of(row) == graph;
                if is_sibling && row.is_being_cancelled() {
                    return still_ending(*id);
                }
                *dependents.entry(*id).or_insert(true) &= !is_sibling && !had_result;
            }
        }
        // Count first, because restarting one task ends its children, and their dependents subtract them only later.
        let counts = dependents.keys().map(|id| self.count_open(*id, reopened)).collect::<ApplyResult<Vec<_>>>()?;
        dependents.into_iter().zip(counts).try_for_each(|((id, may_continue), open)| self.block_again(id, open, may_continue))
    }

    fn count_open(&mut self, id: TaskId, reopened: &BTreeSet<TaskId>) -> ApplyResult<u32> {
        let mut open = 0;
        for dependency in dependencies_of(self.task(id)?).collect::<Vec<_>>() {
            if reopened.contains(&dependency) || self.is_live(dependency) {
                open += 1;
            } else if self.state.entity::<DependentsRow>(&dependency.0).is_some() {
                return still_ending(dependency);
            }
        }
        Ok(open)
    }

    fn block_again(&mut self, id: TaskId, open: u32, may_continue: bool) -> ApplyResult {
        let (row, state) = self.task_and_state(id)?;
        let status = status_of(row);
        if status.ended() || row.is_being_cancelled() || !row.clone_of.is_empty() {
            return Ok(());
        }
        row.revision = state.revision;
        if status == Status::Parked || (status.held() && may_continue) {
            row.has_old_inputs = true;
            return Ok(());
        }
        (row.open_dependencies, row.restart_revision) = (open, state.revision);
        self.forget_identity(id)?;
        if self.task(id)?.has_work() {
            self.end_attempt(id, None, None, true)?;
            self.drop_children(id)?;
            self.discard_work(id, Answers::Keep)?;
            self.discard_result(id)?;
            self.task(id)?.epoch += 1;
        }
        self.requeue(id, "stale_input")
    }

    /// Returns whether a dependency has been reopened since the task last started from the beginning.
    pub(crate) fn have_inputs_changed(&mut self, id: TaskId) -> ApplyResult<bool> {
        let (row, state) = self.task_and_state(id)?;
        if !state.keeps_constraints() || !row.has_work() || row.has_old_inputs {
            return Ok(row.has_old_inputs);
        }
        let since = row.inputs_revision();
        for dependency in dependencies_of(row).collect::<Vec<_>>() {
            if self.find_task(dependency)?.is_some_and(|edit| edit.row.reopen_revision > since) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Deletes the task's checkpoint and steps, except for its effects, its signals and possibly its answers.
    pub(crate) fn discard_work(&mut self, id: TaskId, answers: Answers) -> ApplyResult {
        self.graph.started_anew.insert(id);
        let (row, state) = self.task_and_state(id)?;
        if state.tracks_effects() {
            self.doubt_unlisted_effects(id)?;
        } else if state.keeps_constraints() && has_unlisted_work(row) {
            let message = "The task starts again, because a dependency was retried. The effects of its children, and those before \
                           forget_steps, run again too.";
            self.warn(id, "effects_may_repeat", message)?;
        }
        self.forget_identity(id)?;
        self.roll_back_steps(id, 0, answers)?;
        self.note_change(id, INPUTS_CHANGED)?;
        if answers == Answers::AskAgain || self.state.asks_again_after_changes() {
            self.forget_old_answers(id)?;
        }
        self.discard_checkpoint(id)?;
        let (row, state) = self.task_and_state(id)?;
        if state.keeps_constraints() {
            (row.has_old_inputs, row.has_forgotten_steps, row.restart_revision) = (false, false, state.revision);
            if let Some(steps) = &mut row.steps {
                steps.needs.clear();
                steps.forgotten_reads.clear();
            }
            end_function(row);
        }
        Ok(())
    }
}
