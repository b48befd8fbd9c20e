//! Derives the id of a map's child from its item, so that no index is needed to find the child of an unchanged item.
//!
//! A child that did not complete and cannot continue, for example because its options have changed, gets a *successor*. The id of
//! that one is derived from its predecessor and its caller, because a fork shares the maps of its original.

use codec::TaskId;
use codec::row::{Status, TaskRow};
use xxhash_rust::xxh3::xxh3_128;

use crate::tasks::task::{parent_of, status_of};

/// Returns a UUID of version 8 that begins with the time in `base`, so that the rows of a map lie together.
pub(super) fn derived_id(base: TaskId, salt: &[u8]) -> TaskId {
    let mut id = xxh3_128(&[&base.0[..], salt].concat()).to_be_bytes();
    id[..6].copy_from_slice(&base.0[..6]);
    id[6] = 0x80 | (id[6] & 0x0f);
    id[8] = 0x80 | (id[8] & 0x3f);
    TaskId(id)
}

pub(super) fn successor(child: TaskId, caller: TaskId) -> TaskId {
    derived_id(child, &caller.0)
}

/// Returns the id of the latest child for the item with this mark, and its row if it exists.
///
/// # Errors
/// Fails if `get` cannot read a row.
pub fn find_map_child<E>(
    map_id: TaskId,
    mark: &[u8],
    caller: TaskId,
    get: impl Fn(TaskId) -> Result<Option<TaskRow>, E>,
) -> Result<(TaskId, Option<TaskRow>), E> {
    let mut id = derived_id(map_id, mark);
    let Some(mut row) = get(id)? else { return Ok((id, None)) };
    // The child of a fork's original may complete after the fork has run a successor.
    'successors: while status_of(&row) != Status::Completed || parent_of(&row) != Some(caller) {
        for next in std::iter::once(caller).chain(parent_of(&row)).map(|by| successor(id, by)) {
            if let Some(found) = get(next)? {
                (id, row) = (next, found);
                continue 'successors;
            }
        }
        break;
    }
    Ok((id, Some(row)))
}
