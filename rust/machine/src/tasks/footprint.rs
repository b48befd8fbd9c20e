//! Estimates the memory that a live task takes on a node, including its entries in the indexes.
//!
//! A node uses the total to see whether its backlog grows or shrinks, and measures its real memory separately. The estimate
//! therefore only has to be roughly proportional. Nothing here is stored, so the numbers may change in any release.

use codec::row::TaskRow;

/// The task's entries in the table of live tasks, the queue, the timers and the store's lists.
const TASK_BYTES: usize = 650;
/// The entries of one resource pattern in the task's own list and in the indexes of claims and of writers.
const CLAIM_BYTES: usize = 280;
const DEPENDENCY_BYTES: usize = 60;
/// The record of a task's parent or concurrency key, and its entries in their indexes.
const TENURE_BYTES: usize = 250;

/// `encoded_bytes` is the size of the encoded `row`.
pub(crate) fn memory_bytes(row: &TaskRow, encoded_bytes: usize) -> u32 {
    let patterns = row.sharing.iter().flat_map(|sharing| sharing.reads.iter().chain(&sharing.writes));
    let claims_bytes: usize = patterns.map(|pattern| CLAIM_BYTES + pattern.len()).sum();
    let has_tenure = !row.parent_id.is_empty() || row.start.is_some() || claims_bytes > 0;
    let tenure_bytes = if has_tenure { TENURE_BYTES } else { 0 };
    let total = TASK_BYTES + encoded_bytes + claims_bytes + tenure_bytes + DEPENDENCY_BYTES * row.dependencies.len();
    u32::try_from(total).unwrap_or(u32::MAX)
}
