//! Timing conflicts, which record that a task will miss or has missed its deadline.
//!
//! A predicted miss is reported by the node that receives the submission, or later by the scheduler as its predictions change. An
//! actual miss is detected when the deadline's timer fires. A predicted miss is recorded only once for each deadline.

use codec::command::{ConflictPolicy, ConflictRule, Forecast, LateTask, TaskSpec};
use codec::row::{ConflictKind, ConflictRow, Status, TaskError};
use codec::{Outcome, Refusal, TaskId};

use crate::admission::conflict_record::party;
use crate::admission::read_conflicts::RECORDS_VERSION;
use crate::core::apply_context::{ApplyContext, ApplyResult, refuse};
use crate::tasks::task::{parent_of, status_of};

fn left_ms(deadline_wall_us: u64, wall_us: u64) -> u64 {
    deadline_wall_us.saturating_sub(wall_us) / 1_000
}

impl ApplyContext<'_> {
    /// Records a conflict for a task that has exceeded its deadline, its queue timeout or its total timeout.
    pub(crate) fn record_missed_deadline(&mut self, id: TaskId) -> ApplyResult {
        if self.machine.meta().machine_version < RECORDS_VERSION {
            return Ok(());
        }
        let wall_us = self.state.leader_wall_us;
        let row = self.task(id)?;
        let late = row.deadline_wall_us > 0 && row.deadline_wall_us <= wall_us;
        let ms = |until: u64| until.saturating_sub(row.created_wall_us) / 1_000;
        let expected = match (late, row.total_ms, row.queue_ms) {
            (true, ..) => format!("its end within {} ms of its submit", ms(row.deadline_wall_us)),
            (_, total_ms, 0) => format!("its end within {total_ms} ms of its submit"),
            (_, 0, queue_ms) => format!("an agent within {queue_ms} ms"),
            (_, total_ms, queue_ms) => format!("an agent within {queue_ms} ms, and its end within {total_ms} ms"),
        };
        let found = format!("{} after {} ms", status_of(row).name(), ms(wall_us));
        let record = ConflictRow {
            subject: if late { "deadline" } else { "timeouts" }.into(),
            expected,
            found,
            rule: Some(ConflictRule { policy: ConflictPolicy::Reject as i32, ..ConflictRule::default() }),
            why: "a task does not outlive its deadline".into(),
            undone: vec!["the task".into()],
            ..ConflictRow::default()
        };
        self.record_timing(id, record)
    }

    fn record_timing(&mut self, id: TaskId, record: ConflictRow) -> ApplyResult {
        let row = self.task(id)?;
        let (tenant, own) = (row.tenant.clone(), party(id, row));
        self.state
            .record_conflict(&tenant, ConflictRow { kind: ConflictKind::Timing as i32, parties: vec![own], ..record })
            .map(drop)
    }

    /// Records a conflict for a task that is predicted to miss its deadline.
    fn expect_late(&mut self, id: TaskId, left_ms: u64, found: String, rule: ConflictRule, fails: bool) -> ApplyResult {
        let revision = self.state.revision;
        let row = self.task(id)?;
        (row.expected_late, row.revision) = (true, revision);
        let record = ConflictRow {
            subject: "deadline".into(),
            expected: format!("its end within {left_ms} ms"),
            found,
            rule: Some(rule),
            winner: u32::from(!fails),
            why: match (fails, rule.policy()) {
                (true, _) => "what cannot be in time is not begun",
                (_, ConflictPolicy::Reject) => "what has begun goes on",
                _ => "it goes on, by its priority",
            }
            .into(),
            undone: if fails { vec!["the task".into()] } else { Vec::new() },
            ..ConflictRow::default()
        };
        self.record_timing(id, record)
    }

    /// Handles a new task that is predicted to miss its deadline. It is rejected if its policy says so, and otherwise queued
    /// normally.
    pub(super) fn check_window(&mut self, id: TaskId, spec: &TaskSpec, at: &str) -> ApplyResult {
        let left_ms = left_ms(spec.deadline_wall_us, self.state.leader_wall_us);
        if spec.deadline_wall_us == 0 || spec.predicted_ms <= left_ms {
            return Ok(());
        }
        let rule = self.rule_for(id, ConflictKind::Timing, "deadline")?;
        let found = format!("it would take {} ms from now at the earliest", spec.predicted_ms);
        if rule.policy() == ConflictPolicy::Reject {
            let detail = format!("the deadline is in {left_ms} ms; {found}");
            return refuse(Refusal::Conflict, format!("{at}/deadline"), detail);
        }
        self.expect_late(id, left_ms, found, rule, false)
    }

    /// Handles the scheduler's report of tasks that are now predicted to miss their deadlines.
    pub(crate) fn forecast(&mut self, command: &Forecast) -> ApplyResult<Outcome> {
        for item in &command.tasks {
            self.forecast_one(item)?;
        }
        Ok(Outcome::accepted(self.state.revision))
    }

    fn forecast_one(&mut self, item: &LateTask) -> ApplyResult {
        let Some(id) = TaskId::from_slice(&item.task_id).ok().filter(|id| self.machine.tasks.contains_key(id)) else {
            return Ok(());
        };
        let row = self.task(id)?;
        if status_of(row).ended() || row.epoch != item.epoch {
            return Ok(());
        }
        if let Some(parent) = parent_of(row) {
            let found = format!("the way through task {id} takes {} ms more at the earliest", item.graph_ends_in_ms);
            self.forecast_end(parent, item.graph_ends_in_ms, found)?;
        }
        let found = format!("it takes {} ms more at the earliest", item.ends_in_ms);
        self.forecast_end(id, item.ends_in_ms, found)
    }

    /// Records a predicted deadline miss. A task that has never started fails immediately if its policy says so. Graphs and tasks
    /// that have started keep running.
    fn forecast_end(&mut self, id: TaskId, ends_in_ms: u64, found: String) -> ApplyResult {
        let wall_us = self.state.leader_wall_us;
        let row = self.task(id)?;
        let left_ms = left_ms(row.deadline_wall_us, wall_us);
        if row.deadline_wall_us == 0 || row.expected_late || ends_in_ms <= left_ms || status_of(row).ended() {
            return Ok(());
        }
        let waits = status_of(row) == Status::Ready && row.attempts == 0;
        let rule = self.rule_for(id, ConflictKind::Timing, "deadline")?;
        let fails = waits && rule.policy() == ConflictPolicy::Reject;
        self.expect_late(id, left_ms, found.clone(), rule, fails)?;
        if !fails {
            return Ok(());
        }
        let message = format!("the deadline is in {left_ms} ms; {found}");
        self.fail_in_any_status(id, TaskError { code: "conflict".into(), message, retryable: false })
    }
}
