//! Shows what a task has to do with equal tasks: whose result it has or waits for, and why others cannot take its own.

use codec::TaskId;
use codec::row::{Cf, Disqualification, HeldBack, ReuseRow, SourceState, StateRead, TaskRow, key};

use super::json::Object;
use super::{Result, get};

/// Writes `reused_from` for a hit, and `awaits_equal` for a task that waits to become one.
pub(super) fn hit_or_wait(object: &mut Object<'_>, task: &TaskRow) {
    if let Some(hit) = task.hit() {
        object.id("reused_from", &hit.reused_from);
    } else if task.held_back() == HeldBack::Reuse {
        object.boolean("awaits_equal", true);
    }
}

/// Writes the field `reuse` of a task's placement, if the task or an ancestor has `reuse`.
pub(super) fn explain(placement: &mut Object<'_>, rows: &dyn StateRead, id: TaskId, task: &TaskRow) -> Result<()> {
    let Some(reuse) = task.reuse.as_deref() else { return Ok(()) };
    let entry = get::<ReuseRow>(rows, Cf::Key, &key::reuse(&task.tenant, &reuse.digest))?.unwrap_or_default();
    let is_disqualified = reuse.disqualification() != Disqualification::Not;
    let mut object = Object::new(placement.value("reuse"));
    object.text_or_null("version", &reuse.version);
    object.id("reused_from", &reuse.reused_from);
    object.id("waits_for", if task.held_back() == HeldBack::Reuse { &entry.task_id } else { &[] });
    object.boolean("is_source", entry.task_id == id.0 && entry.state() == SourceState::Completed);
    object.text_or_null("no_source", reuse.disqualification().name());
    object.id("because_of", if is_disqualified { &reuse.disqualified_by } else { &[] });
    object.end();
    Ok(())
}
