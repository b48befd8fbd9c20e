//! The fields that an added or awaited child inherits from its parent, and the limits on inherited labels.

use codec::command::TaskSpec;
use codec::row::{Status, TaskRow};
use codec::{Refusal, TaskId};

use crate::admission::budget::Funding;
use crate::core::apply_context::{ApplyContext, ApplyResult, refuse};
use crate::core::limits::{FAMILY_LABEL_BYTES_MAX, INHERITED_LABEL_BYTES_MAX};
use crate::tasks::task::{label_bytes, status_of};

/// A copy of a parent task's row from which new children inherit their defaults.
pub(crate) struct Inheritance {
    parent: TaskId,
    row: TaskRow,
    /// True if the children do not inherit the parent's labels. See [`ApplyContext::inheritance`].
    pub(crate) lacks_labels: bool,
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
        let heirs = specs.iter().filter(|spec| spec.labels.is_empty()).count() as u64;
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
        Ok(Inheritance { parent, row, lacks_labels })
    }
}

impl Inheritance {
    /// Fills in the fields that a child does not set itself with its parent's values.
    pub(crate) fn passed_to(&self, mut row: TaskRow) -> TaskRow {
        let parent_row = &self.row;
        Funding::of(parent_row).pass_to(&mut row);
        let or = |own: u64, parents: u64| if own == 0 { parents } else { own };
        TaskRow {
            parent_id: self.parent.to_vec(),
            // If the parent is waiting for its children, this child is being added by a planning task. Give it the same
            // `parent_epoch` as the existing children. The parent's current epoch cannot be used, because it is higher if the
            // parent was killed and retried.
            parent_epoch: if status_of(parent_row) == Status::Waiting { parent_row.finished_epoch } else { parent_row.epoch },
            tenant: parent_row.tenant.clone(),
            priority: if row.priority == 0 { parent_row.priority } else { row.priority },
            labels: if row.labels.is_empty() { parent_row.labels.clone() } else { row.labels },
            deadline_wall_us: or(row.deadline_wall_us, parent_row.deadline_wall_us),
            ..row
        }
    }
}
