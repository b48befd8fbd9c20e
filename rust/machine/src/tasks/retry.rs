//! Putting tasks back by hand: into the queue with other terms, or from the dead with all their attempts.

use codec::command::{Reschedule, Retry};
use codec::row::{Cf, EventKind, Status, TaskRow, ValueKind, key};
use codec::{Outcome, Refusal, TaskId};

use crate::admission::budget::budget_of;
use crate::core::apply_context::{ApplyContext, Step, refuse};
use crate::core::limits::EXCLUDED_AGENTS_MAX;
use crate::tasks::dag::{Part, Verdict, count_child, verdict};
use crate::tasks::reopen::is_graph;
use crate::tasks::task::{dependencies_of, dependency_failure_of, parent_of, status_of};

impl ApplyContext<'_> {
    /// Puts a ready, delayed or held task back into the queue with other exclusions, priority or time.
    pub(crate) fn reschedule(&mut self, command: &Reschedule) -> Step<Outcome> {
        let wall_us = self.state.wall_us;
        let (id, row) = self.named_task(&command.task_id)?;
        let status = status_of(row);
        if !matches!(status, Status::Ready | Status::Delayed | Status::Assigned | Status::Running) {
            return self.refuse_task(id, Refusal::WrongState, format!("the task is {}", status.name()));
        }
        if command.priority.is_some_and(|p| !(-10..=10).contains(&p)) {
            return refuse(Refusal::Invalid, "/priority", "must be from -10 to 10");
        }
        for agent in &command.exclude_agents {
            if !row.excluded_agents.contains(agent) {
                row.excluded_agents.push(agent.clone());
            }
        }
        let surplus = row.excluded_agents.len().saturating_sub(EXCLUDED_AGENTS_MAX);
        row.excluded_agents.drain(..surplus);
        if let Some(priority) = command.priority {
            row.priority = priority;
        }
        row.not_before_wall_us = command.not_before_wall_us.unwrap_or(0);
        self.state.clear_direct_agents();
        let row = self.task(id)?;
        let later = row.not_before_wall_us > wall_us;
        if status.held() {
            self.end_attempt(id, None, None, true)?;
            self.task(id)?.epoch += 1;
        }
        self.record_event(id, EventKind::TaskRescheduled, "")?;
        if later {
            let row = self.task(id)?;
            row.delayed_until_cluster_us = 0;
            row.started_wall_us = 0;
            row.started_cluster_us = 0;
            self.transition(id, Status::Delayed, EventKind::TaskDelayed, "not_before")?;
        } else {
            self.make_ready(id, "rescheduled")?;
        }
        self.answer(id)
    }

    /// A parked or failed task gets all its attempts again. A graph that has ended goes on, also if one of its tasks is named.
    pub(crate) fn retry(&mut self, command: &Retry) -> Step<Outcome> {
        let (id, row) = self.named_task(&command.task_id)?;
        let status = status_of(row);
        let graph = self.ended_graph_of(id)?;
        if graph.is_none() && !matches!(status, Status::Parked | Status::Failed) {
            return self.refuse_task(id, Refusal::WrongState, format!("the task is {}", status.name()));
        }
        // A task that has ended is weighed whole when it opens again; a parked one is live, and counts already.
        let row = self.task(id)?;
        let more_bytes = command.payload.as_ref().map_or(0, |new| (new.len() as u64).saturating_sub(row.payload_bytes));
        if status == Status::Parked && more_bytes > 0 {
            let tenant = row.tenant.clone();
            self.check_room(&tenant, 0, more_bytes)?;
        }
        self.change_terms(id, command)?;
        if let Some(graph) = graph {
            self.rejoin_parent(graph)?;
            self.reopen_ended(graph)?;
            let tenant = self.task(graph)?.tenant.clone();
            self.check_room(&tenant, 0, 0)?;
            self.cascade()?;
            return self.answer(id);
        }
        if status == Status::Failed {
            self.reopen(id)?;
        }
        self.delete_failed_steps(id)?;
        self.reset_attempts(id)?;
        let row = self.task(id)?;
        (row.open_dependencies, row.finished_epoch, row.progress_bp) = (0, 0, 0);
        row.finished_by.clear();
        self.record_event(id, EventKind::TaskRetried, "")?;
        self.make_ready(id, "retried")?;
        self.answer(id)
    }

    /// Nothing that went wrong before counts against the task.
    pub(super) fn reset_attempts(&mut self, id: TaskId) -> Step {
        let cluster_us = self.state.cluster_us;
        let row = self.task(id)?;
        row.lost_agents.clear();
        (row.failures, row.losses, row.confirm_start, row.suspect) = (0, 0, false, false);
        (row.error, row.completed_wall_us, row.created_cluster_us) = (None, 0, cluster_us);
        Ok(())
    }

    /// The topmost graph that has ended without completing, of which the task is a part that did not complete, or all.
    fn ended_graph_of(&mut self, id: TaskId) -> Step<Option<TaskId>> {
        let is_unfinished = |row: &TaskRow| status_of(row).ended() && status_of(row) != Status::Completed;
        let mut row = self.task(id)?.clone();
        if !self.state.knows_steps() || !is_unfinished(&row) {
            return Ok(None);
        }
        let mut graph = is_graph(&row).then_some(id);
        while let Some(parent) = parent_of(&row) {
            match self.find_task(parent)?.map(|edit| &edit.row) {
                Some(above) if is_unfinished(above) && is_graph(above) && above.joins(&row) => row = above.clone(),
                _ => break,
            }
            graph = Some(parent);
        }
        Ok(graph)
    }

    /// Other data for the task, and other limits for its budget.
    fn change_terms(&mut self, id: TaskId, command: &Retry) -> Step {
        if let Some(payload) = &command.payload {
            let revision = self.state.revision;
            let row = self.task(id)?;
            if is_graph(row) {
                return refuse(
                    Refusal::Invalid,
                    "/task_data",
                    "a graph does not run itself: retry the task that is to get the data",
                );
            }
            // It stays as it ended if a task above it begins anew.
            (row.payload_bytes, row.revision) = (payload.len() as u64, revision);
            self.state.replace(Cf::Value, key::value(id, ValueKind::Payload, 0), Some(payload.clone()))?;
        }
        if command.limits.is_empty() {
            return Ok(());
        }
        let (row, state) = self.task_and_state(id)?;
        if budget_of(row).is_empty() {
            return refuse(Refusal::Invalid, "/budget", "the task has no budget");
        }
        state.change_limits(&row.tenant, budget_of(row), "/budget", &command.limits, |_, limit| limit).map(drop)
    }

    /// The parent of a task that opens again, if it has one, waits for it as before.
    fn rejoin_parent(&mut self, id: TaskId) -> Step {
        let row: TaskRow = self.task(id)?.clone();
        let Some(parent) = parent_of(&row) else { return Ok(()) };
        if row.call.is_some() {
            return self.refuse_task(id, Refusal::WrongState, format!("its parent {parent} awaited it: retry that"));
        }
        if self.state.knows_steps() && self.find_task(parent)?.is_none() {
            let detail = format!("retention has forgotten its graph {parent}: submit it again");
            return self.refuse_task(id, Refusal::PartForgotten, detail);
        }
        if !self.machine.tasks.contains_key(&parent) {
            return self.refuse_task(id, Refusal::WrongState, format!("its parent {parent} has ended"));
        }
        if self.state.knows_steps() && status_of(self.task(parent)?) == Status::Cancelling {
            return self.refuse_task(id, Refusal::WrongState, format!("its parent {parent} is being cancelled"));
        }
        let revision = self.state.revision;
        let parent_row = self.task(parent)?;
        if !parent_row.joins(&row) {
            return self.refuse_task(id, Refusal::WrongState, format!("its parent {parent} has begun anew without it"));
        }
        count_child(parent_row, status_of(&row), Part::of(&row), -1);
        parent_row.revision = revision;
        Ok(())
    }

    /// What must hold before a failed task may be live again.
    fn reopen(&mut self, id: TaskId) -> Step {
        let row: TaskRow = self.task(id)?.clone();
        self.check_room(&row.tenant, 1, row.payload_bytes)?;
        if row.join.is_some() {
            return self.refuse_task(id, Refusal::WrongState, "a graph that has ended is not opened again: submit it again");
        }
        self.rejoin_parent(id)?;
        match self.weigh_stored_dependencies(&row)? {
            None => Ok(()),
            Some((dependency, status)) => {
                let detail = format!("its dependency {dependency} is {}: retry that first", status.name());
                self.refuse_task(id, Refusal::WrongState, detail)
            }
        }
    }

    /// The first dependency that keeps the task from running. One that retention has forgotten no
    /// longer does.
    fn weigh_stored_dependencies(&mut self, row: &TaskRow) -> Step<Option<(TaskId, Status)>> {
        for dependency in dependencies_of(row) {
            let Some(edit) = self.find_task(dependency)? else { continue };
            let status = status_of(&edit.row);
            if verdict(status, dependency_failure_of(row)) != Verdict::Done {
                return Ok(Some((dependency, status)));
            }
        }
        Ok(None)
    }
}
