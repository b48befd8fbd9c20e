//! Creates the children of a map in windows, and records its step once they have all ended.
//!
//! The step holds no results. They stay with the children, where the parent's agent reads them by the marks of its items.

use codec::command::{AdvanceMap, Cancel, StepId, StepState, TaskSpec};
use codec::row::{MapMembership, MapPage, MapRow, Status, StepRow, TaskError, TaskRow, key};
use codec::{Outcome, TaskId};

use crate::core::apply_context::{ApplyContext, ApplyResult};
use crate::core::limits::{CHILD_GRACE_MS, MAP_WINDOW};
use crate::steps::calls::hash_of;
use crate::steps::cost::add_amounts;
use crate::steps::map_children::{find_map_child, successor};
use crate::steps::rows::in_state;
use crate::steps::{dropped_children, effects};
use crate::tasks::inheritance::Inheritance;
use crate::tasks::task::{parent_of, status_of};

/// The children of maps are listed after their parent's other children.
const FIRST_POSITION: u32 = 1 << 30;

/// The values that all children from one page get.
struct Origin<'a> {
    parent: TaskId,
    membership: MapMembership,
    inheritance: Inheritance,
    page: &'a MapPage,
}

/// What has become of an item.
enum Start {
    /// A child has completed it in an earlier round.
    Done,
    /// An earlier child runs or runs again.
    Continued,
    /// This child is new, and has yet to be placed.
    Added(TaskId),
}

fn is_in_round(child: &TaskRow, round: u64) -> bool {
    child.map.as_ref().is_some_and(|membership| membership.round == round)
}

fn error(code: &str, message: String) -> TaskError {
    TaskError { code: code.into(), message, retryable: false }
}

impl ApplyContext<'_> {
    pub(crate) fn advance_map(&mut self, command: &AdvanceMap) -> ApplyResult<Outcome> {
        let (id, _) = self.named_task(&command.task_id)?;
        self.start_items(id, command.round, command.room)?;
        self.cascade()?;
        Ok(Outcome::accepted(self.state.revision))
    }

    /// Starts up to `room` items of the next page.
    pub(super) fn start_items(&mut self, id: TaskId, round: u64, room: u32) -> ApplyResult {
        let name = MapRow::name(id, round);
        let Some(map) = self.state.entity::<MapRow>(&name).filter(|map| map.is_running() && map.started < map.size) else {
            return Ok(());
        };
        let mut map = MapRow::clone(&map);
        let (page, stored) = self.next_page(id, round, &map)?;
        let left = &page.tasks[(map.started - map.page) as usize..];
        let free = MAP_WINDOW.saturating_sub(map.started - map.ended).min(room) as usize;
        let specs = self.within_limits(id, &left[..free.min(left.len())])?;
        let origin = Origin {
            parent: id,
            membership: MapMembership { map_id: map.map_id.clone(), round, passed_cost: Vec::new() },
            inheritance: Inheritance::of_map(id, self.task(id)?.clone(), page.agent.clone().unwrap_or_default()),
            page: &page,
        };
        let mut added = Vec::with_capacity(specs.len());
        for spec in specs {
            match self.start_item(&origin, spec, map.started)? {
                Start::Done => map.ended += 1,
                Start::Continued => {}
                Start::Added(child) => added.push(child),
            }
            map.started += 1;
            if self.has_had_its_portion() {
                break;
            }
        }
        if (map.started - map.page) as usize == page.tasks.len() {
            self.state.write_value(key::map_page(id, round, map.page), Some(&stored), None);
            map.page = map.started;
        }
        if !added.is_empty() {
            self.steps_of(id)?.map_children += added.len() as u64;
        }
        added.into_iter().try_for_each(|child| self.place(child))?;
        self.save_round(id, round, map)
    }

    /// Returns the first of these items for which the tenant has room.
    fn within_limits<'s>(&mut self, id: TaskId, mut specs: &'s [TaskSpec]) -> ApplyResult<&'s [TaskSpec]> {
        let tenant = self.task(id)?.tenant.clone();
        let bytes = |specs: &[TaskSpec]| specs.iter().map(|spec| spec.payload.len() as u64).sum();
        while !specs.is_empty() && self.check_room(&tenant, specs.len() as u64, bytes(specs)).is_err() {
            specs = &specs[..specs.len() / 2];
        }
        Ok(specs)
    }

    fn start_item(&mut self, origin: &Origin<'_>, spec: &TaskSpec, position: u32) -> ApplyResult<Start> {
        let map_id = TaskId::from_slice(&origin.membership.map_id).unwrap_or_default();
        let (mut child, earlier) = find_map_child(map_id, &spec.id, origin.parent, |id| self.peek_task(id))?;
        let body_hash = hash_of(spec);
        let has_run_before = earlier.as_ref().is_some_and(|earlier| parent_of(earlier) == Some(origin.parent));
        if let Some(earlier) = earlier {
            let status = status_of(&earlier);
            // Only a list with two equal marks meets a child of its own round, whose end counts once.
            if status == Status::Completed || is_in_round(&earlier, origin.membership.round) {
                return Ok(Start::Done);
            }
            if has_run_before && (!status.ended() || (earlier.body_hash == body_hash && self.can_reopen(child)?)) {
                return self.continue_item(origin, child).map(|()| Start::Continued);
            }
            child = successor(child, origin.parent);
        }
        let entry = origin.page.entry.as_ref();
        let parent = self.task(origin.parent)?;
        let has_lost_children = parent.steps.as_ref().is_some_and(|steps| steps.has_lost_children);
        let may_repeat = has_run_before || has_lost_children || entry.is_some_and(|entry| entry.may_repeat);
        let row = TaskRow {
            call: origin.page.step.clone().map(Box::new),
            map: Some(origin.membership.clone().into()),
            body_hash,
            submit_position: FIRST_POSITION + position,
            effects: effects::inherited(parent, may_repeat, entry.map_or(&[], |entry| &entry.effects_in_doubt)),
            ..origin.inheritance.child(spec)
        };
        dropped_children::claim(parent, &row);
        self.insert(child, row, &spec.payload)?;
        Ok(Start::Added(child))
    }

    fn continue_item(&mut self, origin: &Origin<'_>, child: TaskId) -> ApplyResult {
        let (row, state) = self.task_and_state(child)?;
        row.map.get_or_insert_default().round = origin.membership.round;
        row.revision = state.revision;
        if status_of(row).ended() { self.reopen_ended(child) } else { Ok(()) }
    }

    /// Counts a child of a map that has ended.
    pub(super) fn item_ended(&mut self, parent: TaskId, child: TaskId, round: u64) -> ApplyResult {
        self.pass_on_cost(parent, child)?;
        let ended_as = status_of(self.task(child)?);
        let Some(map) = self.state.entity::<MapRow>(&MapRow::name(parent, round)).filter(|map| map.is_running()) else {
            return Ok(());
        };
        let failed = map.failed + u32::from(ended_as != Status::Completed);
        self.save_round(parent, round, MapRow { ended: map.ended + 1, failed, ..MapRow::clone(&map) })
    }

    fn pass_on_cost(&mut self, parent: TaskId, child: TaskId) -> ApplyResult {
        let row = self.task(child)?;
        let (cost, is_deep, submit_revision) = (row.unpassed_cost(), effects::has_unlisted_work(row), row.submit_revision);
        let saved = row.hit().map(|hit| hit.indirect_cost.clone());
        let has_news = is_deep || !cost.is_empty() || saved.is_some();
        // A newer task can have the id of a deleted parent.
        if !has_news || self.find_task(parent)?.is_none_or(|edit| edit.row.submit_revision > submit_revision) {
            return Ok(());
        }
        add_amounts(&mut self.task(child)?.map.get_or_insert_default().passed_cost, &cost);
        add_amounts(&mut self.task(parent)?.spending.get_or_insert_default().deleted_cost, &cost);
        if let Some(saved) = saved {
            let savings = self.task(parent)?.spending.get_or_insert_default().saved_by_maps.get_or_insert_default();
            savings.hits += 1;
            add_amounts(&mut savings.cost, &saved);
        }
        self.steps_of(parent)?.has_deep_maps |= is_deep;
        Ok(())
    }

    /// Stores the counts of a round, or records its step if all items have ended.
    fn save_round(&mut self, id: TaskId, round: u64, map: MapRow) -> ApplyResult {
        if map.ended < map.size {
            self.state.upsert(MapRow::name(id, round), map);
            return Ok(());
        }
        self.state.delete::<MapRow>(MapRow::name(id, round));
        let failure =
            (map.failed > 0).then(|| error("items_failed", format!("{} of {} children did not complete", map.failed, map.size)));
        self.end_map(id, &map.step.unwrap_or_default(), failure)
    }

    fn end_map(&mut self, id: TaskId, step: &StepId, error: Option<TaskError>) -> ApplyResult {
        let Some(before) = self.find_step(id, step)?.filter(|found| found.state() == StepState::Called) else { return Ok(()) };
        let called = self.step_row(id, before.number)?;
        let (state, result) =
            if error.is_some() { (StepState::Failed, Vec::new()) } else { (StepState::Completed, b"null".to_vec()) };
        let (child_id, map_size) = (called.child_id.clone(), called.map_size);
        let arrived_cluster_us = self.note_arrival(id)?;
        self.close_call(id, before, StepRow { error, result, child_id, map_size, arrived_cluster_us, ..in_state(called, state) })
    }

    /// Cancels the children of a map for which the task's function no longer waits.
    pub(super) fn cancel_map(&mut self, id: TaskId, step: &StepId) -> ApplyResult {
        let Some((round, _)) = self.round_of_step(id, step) else { return Ok(()) };
        self.drop_round(id, round);
        for child in self.live_children(id)? {
            if self.peek_task(child)?.is_some_and(|row| is_in_round(&row, round)) {
                self.cancel_child(child, &Cancel { grace_ms: CHILD_GRACE_MS, ..Cancel::default() })?;
            }
        }
        self.end_map(id, step, Some(error(Status::Cancelled.name(), "the children were cancelled".to_owned())))
    }

    /// Kills the children of a map whose step is deleted.
    pub(super) fn kill_map(&mut self, id: TaskId, step: &StepId) -> ApplyResult {
        let Some((round, _)) = self.round_of_step(id, step) else { return Ok(()) };
        self.drop_round(id, round);
        self.kill_children(id, "parent_rolled_back", |_, _, child| is_in_round(child, round))
    }
}
