//! Describes a child that has failed because of its own children, for the step of the task that awaits it.
//!
//! The description is recorded when the child ends, so every replay gets the same one.

use std::collections::BTreeMap;

use codec::TaskId;
use codec::row::{Status, TaskError, TaskRow};
use serde_json::json;

use crate::core::apply_context::{ApplyContext, ApplyResult};
use crate::core::limits::{MESSAGE_BYTES_MAX, NESTING_MAX};
use crate::tasks::attempts::cut;
use crate::tasks::task::status_of;

const BUDGET_EXHAUSTED: &str = "budget_exhausted";
const CHILD_FAILED: &str = "child_failed";

/// How well a child that did not complete explains its parent's failure, the best explanation first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Blame {
    /// No other plan would help, so this outweighs the other failures.
    Budget,
    OwnFailure,
    Cancellation,
    /// The child is optional, or has ended because of a dependency.
    Secondary,
}

fn code_of(row: &TaskRow) -> &str {
    row.error.as_ref().map_or(status_of(row).name(), |error| &error.code)
}

fn blame(child: &TaskRow) -> Blame {
    match (status_of(child), code_of(child)) {
        _ if child.optional => Blame::Secondary,
        (Status::Failed, BUDGET_EXHAUSTED) => Blame::Budget,
        (Status::Failed, "dependency_failed") | (Status::Skipped, _) => Blame::Secondary,
        (Status::Failed, _) => Blame::OwnFailure,
        _ => Blame::Cancellation,
    }
}

fn has_failed_for_children(row: &TaskRow) -> bool {
    status_of(row) == Status::Failed && row.join.is_some() && code_of(row) == CHILD_FAILED
}

/// The task whose own failure has failed a graph.
struct Cause {
    id: TaskId,
    row: TaskRow,
}

impl Cause {
    fn message(&self) -> &str {
        self.row.error.as_ref().map_or("", |error| &error.message)
    }

    /// Returns a text such as `fetch (download) failed: timeout: no response in 5 s`.
    fn describe(&self) -> String {
        let name = if self.row.name.is_empty() { self.id.to_string() } else { self.row.name.clone() };
        let task_type = &self.row.task_type;
        match status_of(&self.row) {
            Status::Failed => format!("{name} ({task_type}) failed: {}: {}", code_of(&self.row), self.message()),
            status => format!("{name} ({task_type}) was {}", status.name()),
        }
    }

    fn to_json(&self) -> serde_json::Value {
        json!({
            "code": code_of(&self.row),
            "message": self.message(),
            "name": Some(&self.row.name).filter(|name| !name.is_empty()),
            "task_id": self.id.to_string(),
            "task_type": self.row.task_type,
        })
    }
}

/// What has become of the children that a parent joins.
#[derive(Default)]
struct Ending {
    /// The ids of the completed children that have a name, by name.
    completed: BTreeMap<String, String>,
    cause: Option<Cause>,
}

impl ApplyContext<'_> {
    /// Adds the root cause to the `error` of a failed child that has children. For an awaited graph after which another plan can
    /// follow, it returns the error's details as JSON. Otherwise the result is empty.
    pub(super) fn describe_failed_children(&mut self, id: TaskId, error: &mut TaskError) -> ApplyResult<Vec<u8>> {
        let row = self.task(id)?.clone();
        let is_awaited_graph = row.is_awaited_graph() && status_of(&row) == Status::Failed;
        if !is_awaited_graph && !has_failed_for_children(&row) {
            return Ok(Vec::new());
        }
        let ending = self.ending_of(id, &row)?;
        let cause = self.root_cause(ending.cause.filter(|_| has_failed_for_children(&row)))?;
        if let Some(cause) = &cause {
            let counts = error.message.split("; the last").next().unwrap_or_default();
            error.message = cut(&format!("{counts}: {}", cause.describe()), MESSAGE_BYTES_MAX);
        }
        if !is_awaited_graph {
            return Ok(Vec::new());
        }
        if cause.as_ref().is_some_and(|cause| blame(&cause.row) == Blame::Budget) {
            error.code = BUDGET_EXHAUSTED.into();
            return Ok(Vec::new());
        }
        let details = json!({"cause": cause.as_ref().map(Cause::to_json), "completed": ending.completed});
        Ok(details.to_string().into_bytes())
    }

    fn root_cause(&self, mut cause: Option<Cause>) -> ApplyResult<Option<Cause>> {
        for _ in 0..NESTING_MAX {
            let Some(parent) = cause.as_ref().filter(|cause| has_failed_for_children(&cause.row)) else { break };
            let Some(deeper) = self.ending_of(parent.id, &parent.row)?.cause else { break };
            cause = Some(deeper);
        }
        Ok(cause)
    }

    fn ending_of(&self, id: TaskId, parent: &TaskRow) -> ApplyResult<Ending> {
        let mut ending = Ending::default();
        for child in self.all_children(id)? {
            let Some(row) = self.peek_task(child)?.filter(|row| parent.joins(row) && status_of(row).ended()) else { continue };
            if status_of(&row) == Status::Completed {
                ending.completed.extend((!row.name.is_empty()).then(|| (row.name, child.to_string())));
            } else if ending.cause.as_ref().is_none_or(|best| blame(&row) < blame(&best.row)) {
                ending.cause = Some(Cause { id: child, row });
            }
        }
        Ok(ending)
    }
}
