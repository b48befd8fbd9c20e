//! Stores the list of a map page by page, and deletes the pages of a map that was given up.
//!
//! A map is a long list of awaited children with a single step. No child starts before the whole list is stored and valid.
//! [`super::maps`] then creates the children.

use codec::command::{CallMap, Entry, StepId, StepState};
use codec::row::{self, AgentRow, MAPS_LABEL, MapPage, MapRow, Status, StepRow, key};
use codec::{Outcome, Refusal, StepOutcome, TaskId};

use crate::admission::budget::Funding;
use crate::core::apply_context::{ApplyContext, ApplyResult, broken, refuse, refuse_for};
use crate::core::limits::{MAP_ITEMS_MAX, MAP_PAGE_ITEMS_MAX, MAP_WINDOW};
use crate::core::values::decoded;
use crate::state::entities::Entity;
use crate::steps::map_children::derived_id;
use crate::steps::record::{check_entry, check_reads, check_step_id, described};
use crate::steps::rows::{in_state, require_label};
use crate::tasks::attempts::AttemptRef;
use crate::tasks::submit::{Shape, check_spec};

impl Entity for MapRow {
    fn due_us(&self) -> Option<u64> {
        Some(self.dropped_cluster_us).filter(|at| *at > 0)
    }
}

impl ApplyContext<'_> {
    pub(crate) fn call_map(&mut self, command: &CallMap) -> ApplyResult<Outcome> {
        let claim = AttemptRef { task_id: &command.task_id, epoch: command.epoch, agent_id: &command.agent_id };
        let id = self.check_steps(claim, &[Status::Assigned, Status::Running], Some(command.generation))?;
        let step = check_step_id(command.step.as_ref(), "")?;
        self.check_page(id, command)?;
        self.require_journal(id, &command.agent_id)?;
        let is_recorded =
            self.find_step(id, step)?.is_some_and(|one| !matches!(one.state(), StepState::Retried | StepState::Open));
        if is_recorded {
            return self.answer_steps(id, true, StepOutcome::default());
        }
        let (round, mut map) = self.round_for_page(id, step, command)?;
        if command.first < map.stored {
            return self.answer_steps(id, true, StepOutcome::default());
        }
        if command.first > map.stored || command.size != map.size {
            return refuse_for(Refusal::Invalid, "/first", "map_page_out_of_order", &[&map.stored]);
        }
        let agent = self.agents.row(&command.agent_id);
        let page = MapPage {
            tasks: command.tasks.clone(),
            step: Some(command.continues.as_ref().unwrap_or(step).clone()),
            entry: command.entry.clone().map(|entry| Entry { notes: Vec::new(), ..entry }),
            agent: Some(AgentRow { labels: agent.labels.clone(), task_types: agent.task_types.clone(), ..AgentRow::default() }),
        };
        let value = row::encode(&page);
        map.bytes += value.len() as u64;
        let (row, state) = self.task_and_state(id)?;
        state.check_tenant_steps(&row.tenant, map.bytes)?;
        state.write_value(key::map_page(id, round, map.stored), None, Some(value));
        map.stored += u32::try_from(command.tasks.len()).unwrap_or_default();
        self.state.upsert(MapRow::name(id, round), map.clone());
        if map.is_running() {
            self.record_map(id, step, &map, command)?;
            self.start_items(id, round, command.room)?;
            self.cascade()?;
        }
        self.answer_steps(id, false, StepOutcome::default())
    }

    fn check_page(&mut self, id: TaskId, command: &CallMap) -> ApplyResult {
        let (shape, specs) = (Shape::Added { parent: id }, &command.tasks);
        let is_within_list = command.first as usize + specs.len() <= command.size as usize;
        if command.size > MAP_ITEMS_MAX || !(1..=MAP_PAGE_ITEMS_MAX).contains(&specs.len()) || !is_within_list {
            return refuse_for(Refusal::Invalid, "/tasks", "map_size", &[&MAP_ITEMS_MAX, &MAP_PAGE_ITEMS_MAX]);
        }
        check_reads(&command.reads)?;
        command.entry.iter().try_for_each(|entry| check_entry(&self.state, entry, ""))?;
        self.check_awaited(id, specs)?;
        for (position, spec) in specs.iter().enumerate() {
            if let Err((field, detail)) = check_spec(spec) {
                return refuse(Refusal::Invalid, shape.pointer(position) + field, detail);
            }
            if spec.join.is_some() || !spec.parent_id.is_empty() {
                return refuse(Refusal::Invalid, shape.pointer(position), "an added task is a child of the task, and no parent");
            }
        }
        let row = self.task(id)?;
        let (tenant, funding) = (row.tenant.clone(), Funding::of(row));
        self.state.check_budgets(shape, specs, &tenant, &funding)?;
        self.state.check_quotas(shape, specs, &tenant)?;
        self.inheritance(id, specs, command.first.min(MAP_WINDOW))?;
        // A child that does not fit now might never fit, because the task itself counts toward the limits.
        self.check_room(&tenant, 1, specs.iter().map(|spec| spec.payload.len() as u64).max().unwrap_or(0))
    }

    /// Returns the round to which a page belongs. A list that another attempt has begun is dropped.
    fn round_for_page(&mut self, id: TaskId, step: &StepId, command: &CallMap) -> ApplyResult<(u64, MapRow)> {
        match self.round_of_step(id, step) {
            Some((round, map)) if map.epoch == command.epoch && map.size == command.size => return Ok((round, map)),
            Some((round, _)) => self.drop_round(id, round),
            None => {}
        }
        let round = self.state.revision;
        let mut map_id = derived_id(id, &round.to_be_bytes()).to_vec();
        if let Some(index) = self.find_step(id, command.continues.as_ref().unwrap_or(step))? {
            let earlier = self.step_row(id, index.number)?;
            map_id = if earlier.is_map() { earlier.child_id } else { map_id };
        }
        Ok((round, MapRow { step: Some(step.clone()), map_id, epoch: command.epoch, size: command.size, ..MapRow::default() }))
    }

    fn record_map(&mut self, id: TaskId, step: &StepId, map: &MapRow, command: &CallMap) -> ApplyResult {
        if self.has_label(&command.agent_id, MAPS_LABEL) {
            require_label(self.task(id)?, MAPS_LABEL);
        }
        self.note_version(id)?;
        self.track_effects(id)?;
        self.note_children_added(id)?;
        self.track_reads(id, &command.reads)?;
        self.forget_losses(id)?;
        let before = self.find_step(id, step)?;
        let row = described(in_state(self.row_or_new(id, before, step)?, StepState::Called), command.entry.as_ref());
        self.open_call(
            id,
            before,
            StepRow { child_id: map.map_id.clone(), map_size: map.size, reads: command.reads.clone(), ..row },
        )
    }

    /// Returns the task's rounds that have not been dropped.
    fn rounds_of(&self, id: TaskId) -> Vec<(u64, MapRow)> {
        let names = self.state.entity_names::<MapRow>(&id.0);
        let rounds =
            names.iter().filter_map(|name| Some((MapRow::parent_and_round(name)?.1, self.state.entity::<MapRow>(name)?)));
        rounds.filter(|(_, map)| map.dropped_cluster_us == 0).map(|(round, map)| (round, MapRow::clone(&map))).collect()
    }

    pub(super) fn round_of_step(&self, id: TaskId, step: &StepId) -> Option<(u64, MapRow)> {
        self.rounds_of(id).into_iter().find(|(_, map)| map.step.as_ref() == Some(step))
    }

    /// Stops the task's maps from creating children, because it has ended or is being cancelled.
    pub(crate) fn drop_rounds(&mut self, id: TaskId) {
        if self.state.has_entities::<MapRow>() {
            self.rounds_of(id).into_iter().for_each(|(round, _)| self.drop_round(id, round));
        }
    }

    pub(super) fn drop_round(&mut self, id: TaskId, round: u64) {
        let name = MapRow::name(id, round);
        if let Some(map) = self.state.entity::<MapRow>(&name) {
            self.state.upsert(name, MapRow { dropped_cluster_us: self.state.cluster_us.max(1), ..MapRow::clone(&map) });
        }
    }

    /// Deletes the next page of a dropped round, or the round's row if none is left. The parent's deletion takes them too.
    pub(crate) fn delete_dropped_page(&mut self, name: &[u8]) -> ApplyResult {
        let (Some(map), Some((id, round))) = (self.state.entity::<MapRow>(name), MapRow::parent_and_round(name)) else {
            return Ok(());
        };
        let page_key = key::map_page(id, round, map.page);
        let Some(value) = self.state.read_value(&page_key)? else {
            self.state.delete::<MapRow>(name.to_vec());
            return Ok(());
        };
        let items = u32::try_from(decoded::<MapPage>(&value)?.tasks.len()).unwrap_or_default();
        self.state.write_value(page_key, Some(&value), None);
        self.state.upsert(name.to_vec(), MapRow { page: map.page + items, ..MapRow::clone(&map) });
        Ok(())
    }

    /// Returns the page with the next item of a running map, and its stored form.
    pub(super) fn next_page(&self, id: TaskId, round: u64, map: &MapRow) -> ApplyResult<(MapPage, Vec<u8>)> {
        match self.state.read_value(&key::map_page(id, round, map.page))? {
            Some(value) => Ok((decoded(&value)?, value)),
            None => broken(format!("the page {} of a map of task {id} is missing", map.page)),
        }
    }
}
