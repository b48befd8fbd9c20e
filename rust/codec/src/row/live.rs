//! Finds the live tasks among the stored rows, without reading the rows of all ended tasks.

use std::collections::BTreeSet;

use prost::Message;

use super::{Cf, ReadError, StateRead, Status, decode, index};
use crate::id::TaskId;

/// The status field of a [`super::TaskRow`].
#[derive(Message)]
struct StatusField {
    #[prost(enumeration = "Status", tag = "5")]
    status: i32,
}

/// Calls `visit` once with the id and the encoded row of each live task, in no particular order. It works at every machine
/// version, because it combines the id ranges in [`index::BY_LIVE`] with the live statuses in [`index::BY_STATUS`].
///
/// # Errors
/// Fails if a row cannot be read, or if an index is malformed or lists a task that does not exist.
pub fn each_live_task(rows: &dyn StateRead, visit: &mut dyn FnMut(TaskId, &[u8])) -> Result<(), ReadError> {
    let ranges: BTreeSet<TaskId> = live_ranges(rows)?;
    let mut visit_if_live = |id, value: &[u8]| {
        // A row that cannot be decoded is passed on, so that the caller reports it.
        if !decode::<StatusField>(value).is_ok_and(|field| field.status().ended()) {
            visit(id, value);
        }
    };
    for first in &ranges {
        rows.scan(Cf::Task, &first.0[..index::LIVE_RANGE_BYTES - 1], &first.0, &mut |key, value| {
            let id = TaskId::from_slice(key).ok().filter(|id| index::live_range(*id) == *first);
            id.map(|id| visit_if_live(id, value)).is_some()
        })?;
    }
    for id in listed_by_status(rows)?.into_iter().filter(|id| !ranges.contains(&index::live_range(*id))) {
        let missing = || ReadError::Damaged(format!("the index of tasks by status lists task {id}, which does not exist"));
        visit_if_live(id, &rows.get(Cf::Task, &id.0)?.ok_or_else(missing)?);
    }
    Ok(())
}

/// Returns the ranges of task ids that contain live tasks according to [`index::BY_LIVE`]. Each range is given by its first id.
///
/// # Errors
/// Fails if the index cannot be read.
pub fn live_ranges(rows: &dyn StateRead) -> Result<BTreeSet<TaskId>, ReadError> {
    let mut ranges = BTreeSet::new();
    rows.scan(Cf::Index, &[index::BY_LIVE], &[index::BY_LIVE], &mut |key, _| {
        let mut first = TaskId::default();
        first.0.iter_mut().zip(&key[1..]).for_each(|(byte, stored)| *byte = *stored);
        ranges.insert(first);
        true
    })?;
    Ok(ranges)
}

/// Returns the tasks that have a row for a live status in the status index. Within a tenant, those rows come first, so the scan
/// seeks to the next tenant when it reaches an ended status.
fn listed_by_status(rows: &dyn StateRead) -> Result<BTreeSet<TaskId>, ReadError> {
    let (mut ids, mut is_malformed) = (BTreeSet::new(), false);
    let mut next = Some(vec![index::BY_STATUS]);
    while let Some(start) = next.take() {
        rows.scan(Cf::Index, &[index::BY_STATUS], &start, &mut |key, _| {
            let status_at = 2 + key.get(1).map_or(0, |length| usize::from(*length));
            match key.get(status_at).and_then(|status| Status::try_from(i32::from(*status)).ok()) {
                Some(status) if status.ended() => next = Some([&key[..status_at], &[0xff]].concat()),
                Some(_) => ids.extend(index::id_at_end(key)),
                None => is_malformed = true,
            }
            next.is_none() && !is_malformed
        })?;
    }
    if is_malformed {
        return Err(ReadError::Damaged("a key in the index of tasks by status is malformed".into()));
    }
    Ok(ids)
}
