//! Predicts whether a retry discards a task's steps because its inputs change. `machine::tasks::changed_inputs` has the rules.

use std::collections::BTreeSet;

use codec::TaskId;
use codec::row::{StateRead, Status};

use super::{Result, meta, task_row};

/// Returns whether the task would run with other inputs than before. With `reopens_graph`, this includes the siblings that a retry
/// reopens together with the task, if their graph has ended.
pub fn has_new_inputs(rows: &dyn StateRead, id: TaskId, reopens_graph: bool) -> Result<bool> {
    let row_of = |id: &[u8]| TaskId::from_slice(id).map_or(Ok(None), |id| task_row(rows, id));
    let Some(task) = task_row(rows, id)? else { return Ok(false) };
    if meta(rows)?.machine_version < machine::CONSTRAINTS_VERSION {
        return Ok(false);
    }
    let reopens_graph = reopens_graph && row_of(&task.parent_id)?.is_some_and(|graph| graph.status().ended());
    let (mut unchecked, mut seen) = (vec![task], BTreeSet::new());
    while let Some(task) = unchecked.pop() {
        if task.has_old_inputs {
            return Ok(true);
        }
        for id in task.dependencies.iter().filter(|id| seen.insert((*id).clone())) {
            let Some(dependency) = row_of(id)? else { continue };
            let may_reopen = reopens_graph && dependency.parent_id == task.parent_id;
            if dependency.reopen_revision > task.inputs_revision() || (may_reopen && dependency.status() != Status::Completed) {
                return Ok(true);
            }
            unchecked.extend(may_reopen.then_some(dependency));
        }
    }
    Ok(false)
}
