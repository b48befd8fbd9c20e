//! Copies the fields of a task from its spec to its row, and back for a fork.

use std::collections::BTreeSet;

use codec::command::{Amount, Requirements, StartRules, TaskSpec};
use codec::row::{Reuse, Status, TaskRow};

use crate::core::limits;

/// Builds a task's row from its spec. Removes duplicate dependencies, adds the `slots` resource, sorts resources by name and caps
/// durations.
pub(crate) fn row_of(spec: &TaskSpec) -> TaskRow {
    let mut seen = BTreeSet::new();
    let dependencies = spec.dependencies.iter().filter(|id| seen.insert(id.as_slice())).cloned().collect();
    let mut requirements: Requirements = spec.requirements.clone().unwrap_or_default();
    if spec.join.is_none() && !requirements.resources.iter().any(|r| r.name == "slots") {
        requirements.resources.push(Amount { name: "slots".into(), amount: 1 });
    }
    requirements.resources.sort_by(|a, b| a.name.cmp(&b.name));
    let ms = |value: u64| value.min(limits::DURATION_MS_MAX);
    TaskRow {
        name: spec.name.clone(),
        parent_id: spec.parent_id.clone(),
        task_type: spec.task_type.clone(),
        dependencies,
        priority: spec.priority,
        requirements: Some(requirements),
        not_before_wall_us: spec.not_before_wall_us,
        deadline_wall_us: spec.deadline_wall_us,
        queue_ms: ms(spec.queue_ms),
        run_ms: ms(spec.run_ms),
        total_ms: ms(spec.total_ms),
        retry: spec.retry.clone(),
        has_retry: spec.has_retry,
        labels: spec.labels.clone(),
        on_dependency_failure: spec.on_dependency_failure,
        optional: spec.optional,
        idempotent: spec.idempotent,
        preemptible: spec.preemptible,
        size_hint: spec.size_hint,
        join: spec.join.clone(),
        payload_bytes: spec.payload.len() as u64,
        cost_estimate: spec.cost_estimate.clone(),
        start: spec.start.clone(),
        consumes: spec.consumes.clone(),
        produces: spec.produces.clone(),
        expected_ms: ms(spec.expected_ms),
        plans: spec.plans,
        releases_while_waiting: spec.releases_while_waiting,
        resume_over_budget: spec.resume_over_budget,
        sharing: spec.sharing.clone(),
        reuse: (!spec.reuse.is_empty()).then(|| Reuse { version: spec.reuse.clone(), ..Reuse::default() }.into()),
        status: Status::Ready as i32,
        ..TaskRow::default()
    }
}

/// Builds the spec of a standalone task that does the same work as `row`. Every field is named, so that a new one cannot be
/// forgotten. A deadline that has passed is dropped, because a fork is the way to continue such a task.
pub(crate) fn spec_of(row: &TaskRow, payload: Vec<u8>, wall_us: u64) -> TaskSpec {
    let start = row.start.as_deref().map(|rules| StartRules { gang: None, ..rules.clone() });
    let (retry, run_ms) = crate::tasks::type_defaults::own_settings(row);
    TaskSpec {
        task_type: row.task_type.clone(),
        payload,
        priority: row.priority,
        requirements: row.requirements.clone(),
        dependencies: row.dependencies.clone(),
        on_dependency_failure: row.on_dependency_failure,
        queue_ms: row.queue_ms,
        run_ms,
        total_ms: row.total_ms,
        retry,
        has_retry: row.has_retry,
        idempotent: row.idempotent,
        preemptible: row.preemptible,
        size_hint: row.size_hint,
        labels: row.labels.clone(),
        cost_estimate: row.cost_estimate.clone(),
        start: start.filter(|rules| *rules != StartRules::default()).map(Box::new),
        consumes: row.consumes.clone(),
        produces: row.produces.clone(),
        expected_ms: row.expected_ms,
        sharing: row.sharing.clone(),
        releases_while_waiting: row.releases_while_waiting,
        resume_over_budget: row.resume_over_budget,
        reuse: row.own_reuse().map(|reuse| reuse.version.clone()).unwrap_or_default(),
        name: row.name.clone(),
        optional: row.optional,
        not_before_wall_us: row.not_before_wall_us,
        deadline_wall_us: if row.deadline_wall_us > wall_us { row.deadline_wall_us } else { 0 },
        has_priority: true,
        id: Vec::new(),
        parent_id: Vec::new(),
        join: None,
        plans: false,
        predicted_ms: 0,
        warnings: Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn row_of_normalizes_the_spec() {
        let dependency = vec![1; 16];
        let spec =
            TaskSpec { dependencies: vec![dependency.clone(), dependency.clone()], run_ms: u64::MAX, ..TaskSpec::default() };
        let row = row_of(&spec);
        assert_eq!(row.dependencies, [dependency]);
        assert_eq!(row.run_ms, limits::DURATION_MS_MAX);
        assert_eq!(crate::tasks::task::needs_of(&row), [Amount { name: "slots".into(), amount: 1 }]);
        assert_eq!(crate::tasks::task::status_of(&row), Status::Ready);
    }
}
