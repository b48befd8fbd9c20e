//! Iterates over the children of a task one at a time, so that they are never all in memory.

use codec::TaskId;
use codec::row::{Cf, StateRead, TaskRow, index};

use super::list::{after_cursor, cursor_at};
use super::{Result, limits, task_row};

/// Visits the children of all attempts in submission order, starting after `cursor`.
///
/// `visit` returns whether it has room for another child. If it has no room and children remain, this function returns the cursor
/// from which to continue.
///
/// # Errors
/// Returns [`super::QueryError::Query`] for a cursor from a different query.
pub(super) fn each_child(
    rows: &dyn StateRead,
    parent: TaskId,
    cursor: Option<&str>,
    mut visit: impl FnMut(TaskId, TaskRow) -> Result<bool>,
) -> Result<Option<String>> {
    let prefix = index::by_parent_prefix(parent);
    let mut start = cursor.map_or_else(|| Ok(prefix.clone()), |cursor| after_cursor(cursor, &prefix))?;
    let mut full_after: Option<Vec<u8>> = None;
    loop {
        let mut keys = Vec::new();
        rows.scan(Cf::Index, &prefix, &start, &mut |key, _| {
            keys.push(key.to_vec());
            keys.len() < limits::PAGE_ITEMS_MAX
        })?;
        let is_last = keys.len() < limits::PAGE_ITEMS_MAX;
        start = keys.last().map_or(start, |last| [last.as_slice(), &[0]].concat());
        for key in keys {
            if let Some(last) = full_after {
                return Ok(Some(cursor_at(&last)));
            }
            let Some(id) = index::plain_id_at_end(&key) else { continue };
            let Some(task) = task_row(rows, id)? else { continue };
            full_after = (!visit(id, task)?).then_some(key);
        }
        if is_last {
            return Ok(None);
        }
    }
}

/// Returns whether any child of the task is stored.
pub(super) fn has_children(rows: &dyn StateRead, parent: TaskId) -> Result<bool> {
    Ok(!super::indexed(rows, &index::by_parent_prefix(parent), 1)?.is_empty())
}
