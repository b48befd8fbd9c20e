//! Putting tasks back by hand: into the queue with other terms, or from the dead with all their attempts.

use codec::command::{Reschedule, Retry};
use codec::row::{EventKind, Status, TaskRow};
use codec::{Outcome, Refusal, TaskId};

use crate::core::apply_context::{ApplyContext, Step, refuse};
use crate::core::limits::EXCLUDED_AGENTS_MAX;
use crate::tasks::dag::{Part, Verdict, count_child, verdict};
use crate::tasks::expand::belongs;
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

    /// A parked or failed task gets all its attempts again.
    pub(crate) fn retry(&mut self, command: &Retry) -> Step<Outcome> {
        let (id, row) = self.named_task(&command.task_id)?;
        let status = status_of(row);
        if !matches!(status, Status::Parked | Status::Failed) {
            return self.refuse_task(id, Refusal::WrongState, format!("the task is {}", status.name()));
        }
        if status == Status::Failed {
            self.reopen(id)?;
        }
        let cluster_us = self.state.cluster_us;
        let row = self.task(id)?;
        row.failures = 0;
        row.lost_agents.clear();
        (row.losses, row.confirm_start, row.suspect) = (0, false, false);
        row.open_dependencies = 0;
        row.error = None;
        row.completed_wall_us = 0;
        row.finished_by.clear();
        row.finished_epoch = 0;
        row.progress_bp = 0;
        row.created_cluster_us = cluster_us;
        self.record_event(id, EventKind::TaskRetried, "")?;
        self.make_ready(id, "retried")?;
        self.answer(id)
    }

    /// What must hold before a failed task may be live again.
    fn reopen(&mut self, id: TaskId) -> Step {
        let row: TaskRow = self.task(id)?.clone();
        self.check_room(&row.tenant, 1, row.payload_bytes)?;
        if row.join.is_some() {
            return self.refuse_task(id, Refusal::WrongState, "a graph that has ended is not opened again: submit it again");
        }
        if let Some(parent) = parent_of(&row) {
            if !self.machine.tasks.contains_key(&parent) {
                return self.refuse_task(id, Refusal::WrongState, format!("its parent {parent} has ended"));
            }
            let revision = self.state.revision;
            if !belongs(&row, self.task(parent)?) {
                return self.refuse_task(id, Refusal::WrongState, format!("its parent {parent} has begun anew without it"));
            }
            let parent_row = self.task(parent)?;
            count_child(parent_row, Status::Failed, Part::of(&row), -1);
            parent_row.revision = revision;
        }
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
