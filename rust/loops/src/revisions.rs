//! Lets a read skip the read index round if its caller knows a revision that is new enough (invariants.md: named-revision).

use codec::row::{Cf, MetaRow, StateRead, TaskRow};

use crate::agent_stream::{StreamError, get};

/// Returns whether a read that asks for at least `revision` may be served from this state.
///
/// # Errors
/// The state cannot be read.
pub fn includes(rows: &dyn StateRead, revision: u64) -> Result<bool, StreamError> {
    Ok(current(rows)? >= revision || mutant::active("named-revision-unchecked"))
}

/// Returns the revision at which an attempt can read its steps and its session, or `None` if the task has neither.
///
/// It is the revision of this delivery. The attempt may have recorded steps since it was assigned, if it is being sent again.
pub(crate) fn of_delivery(rows: &dyn StateRead, task: &TaskRow) -> Result<Option<u64>, StreamError> {
    if task.steps.is_none() && task.session().is_none() {
        return Ok(None);
    }
    if mutant::active("delivery-names-old-revision") {
        return Ok(Some(task.submit_revision));
    }
    current(rows).map(Some)
}

fn current(rows: &dyn StateRead) -> Result<u64, StreamError> {
    Ok(get::<MetaRow>(rows, Cf::Meta, b"")?.map_or(0, |meta| meta.revision))
}
