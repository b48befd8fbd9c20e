//! The fields that an added or awaited child inherits from its parent, and the limits on inherited labels.

use codec::command::{Label, TaskSpec};
use codec::row::{Status, TaskRow};
use codec::{Refusal, TaskId};

use crate::admission::budget::Funding;
use crate::core::apply_context::{ApplyContext, ApplyResult, refuse};
use crate::core::limits::{FAMILY_LABEL_BYTES_MAX, INHERITED_LABEL_BYTES_MAX};
use crate::steps::versions::{pin, required_version};
use crate::tasks::spec::row_of;
use crate::tasks::task::{label_bytes, parent_of, status_of};

/// The labels that hold a task's trace context.
const TRACE_LABELS: [&str; 2] = ["traceparent", "tracestate"];

/// A copy of a parent task's row from which new children inherit their defaults.
pub(crate) struct Inheritance {
    parent: TaskId,
    row: TaskRow,
    /// True if the children do not inherit the parent's labels. See [`ApplyContext::inheritance`].
    pub(crate) lacks_labels: bool,
    keeps_constraints: bool,
    /// True if a planning task adds the children. Like the tasks of a submitted graph, they get all of the graph's labels.
    is_planned: bool,
    /// The agent that runs the parent. For an awaited graph, it is the agent that runs the caller.
    agent: std::sync::Arc<codec::row::AgentRow>,
}

impl ApplyContext<'_> {
    /// Returns the values that the children in `specs` inherit from their parent. Rejects the command if their copies of the
    /// parent's labels would be too large in total. `siblings` is the number of children that the parent already has.
    ///
    /// Before machine version 8 there was no such limit, so an old log can contain a command that would exhaust the node's memory
    /// each time it is replayed. That command cannot be rejected now, because the client may have been told that it succeeded.
    /// Its children are created without the parent's labels instead. Nodes that applied it under an earlier release then have a
    /// different state hash, and the nodes in the minority are repaired from a snapshot.
    pub(crate) fn inheritance(&mut self, parent: TaskId, specs: &[TaskSpec], siblings: u32) -> ApplyResult<Inheritance> {
        let mut row = self.task(parent)?.clone();
        let keeps_constraints = self.state.keeps_constraints();
        let is_planned = keeps_constraints && status_of(&row) == Status::Waiting;
        let heirs = specs.iter().filter(|spec| is_planned || spec.labels.is_empty()).count() as u64;
        let each = label_bytes(&row.labels);
        if self.state.bounds_effort() && heirs > 0 {
            let limits = [
                (heirs, INHERITED_LABEL_BYTES_MAX, "one request"),
                (heirs + u64::from(siblings), FAMILY_LABEL_BYTES_MAX, "the children of one task"),
            ];
            if let Some((children, most, scope)) = limits.into_iter().find(|(children, most, _)| children * each > *most) {
                let detail = format!(
                    "{children} children would each inherit {each} bytes of labels, and the limit for {scope} is {most} bytes: \
                     give the children labels of their own, or the parent shorter ones"
                );
                return refuse(Refusal::TooLarge, "/tasks", detail);
            }
        }
        let lacks_labels = heirs * each > FAMILY_LABEL_BYTES_MAX;
        if lacks_labels {
            row.labels.clear();
        }
        let agent_id = match parent_of(&row).filter(|_| row.is_awaited_graph()) {
            Some(caller) => self.task(caller)?.assigned_agent_id.clone(),
            None => row.assigned_agent_id.clone(),
        };
        Ok(Inheritance { agent: self.agents.row(&agent_id), parent, row, lacks_labels, keeps_constraints, is_planned })
    }
}

impl Inheritance {
    /// Returns the values for the children of a map, which are created while their parent waits.
    pub(crate) fn of_map(parent: TaskId, row: TaskRow, agent: codec::row::AgentRow) -> Self {
        Self { parent, row, lacks_labels: false, keeps_constraints: true, is_planned: false, agent: agent.into() }
    }

    /// Builds a child's row. The fields that the child does not set itself get its parent's values.
    pub(crate) fn child(&self, spec: &TaskSpec) -> TaskRow {
        let (mut row, parent_row) = (row_of(spec), &self.row);
        let has_priority = row.priority != 0 || (spec.has_priority && self.keeps_constraints);
        Funding::of(parent_row).pass_to(&mut row);
        if self.keeps_constraints && required_version(&row).is_empty() {
            pin(&mut row, &self.agent);
        }
        let or = |own: u64, parents: u64| if own == 0 { parents } else { own };
        TaskRow {
            parent_id: self.parent.to_vec(),
            // If the parent is waiting for its children, this child is being added by a planning task. Give it the same
            // `parent_epoch` as the existing children. The parent's current epoch cannot be used, because it is higher if the
            // parent was killed and retried.
            parent_epoch: if status_of(parent_row) == Status::Waiting { parent_row.finished_epoch } else { parent_row.epoch },
            tenant: parent_row.tenant.clone(),
            priority: if has_priority { row.priority } else { parent_row.priority },
            labels: if row.labels.is_empty() { parent_row.labels.clone() } else { self.with_inherited(row.labels) },
            run: parent_row.run.clone(),
            due_wall_us: parent_row.due_wall_us,
            reuse: row.reuse.or_else(|| parent_row.reuse.as_ref().map(|_| Box::default())),
            deadline_wall_us: or(row.deadline_wall_us, parent_row.deadline_wall_us),
            ..row
        }
    }

    /// Adds the labels that a child gets even though it has its own. It continues its parent's trace unless it names another.
    fn with_inherited(&self, mut labels: Vec<Label>) -> Vec<Label> {
        if !self.keeps_constraints {
            return labels;
        }
        let has_own_trace = labels.iter().any(|label| label.key == TRACE_LABELS[0]);
        for label in &self.row.labels {
            let is_passed = if TRACE_LABELS.contains(&&*label.key) { !has_own_trace } else { self.is_planned };
            if is_passed && labels.iter().all(|own| own.key != label.key) {
                labels.insert(labels.partition_point(|own| own.key < label.key), label.clone());
            }
        }
        labels
    }
}
