//! Keys of the index column family, which list queries and polls scan. The first byte identifies the index. Creation times are
//! stored inverted, so that a forward scan returns the newest first.
//!
//! From machine version 10 on, the tasks that share a time in `BY_TIME`, `BY_TYPE` or `BY_END` are stored as one *group*. A group's
//! key is an ordinary key without the id at its end, and its value is those endings, sorted and concatenated. Ordinary keys, which
//! have empty values, can exist beside a group, but no key is stored in both forms. [`scan_keys`] hides the difference.

use super::{Cf, ReadError, StateRead, Status, key};
use crate::id::TaskId;

pub const BY_TIME: u8 = b't';
/// Index of each tenant's tasks by status. From machine version 10 on, only the statuses in [`is_stored_status`] get rows.
pub const BY_STATUS: u8 = b's';
pub const BY_PARENT: u8 = b'p';
/// Index of the tasks that each agent holds. From machine version 10 on, it gets no rows.
pub const BY_AGENT: u8 = b'a';
pub const BY_TYPE: u8 = b'y';
/// Index of all tenants' ended tasks, ordered by end time. Used by retention.
pub const BY_END: u8 = b'e';
/// Index of all tenants' idempotency rows, oldest first.
pub const BY_KEY_AGE: u8 = b'i';

/// Index of all tenants' schedules, earliest due time first.
pub const BY_DUE: u8 = b'd';
/// Index of each task's conflicts, newest first.
pub const BY_CONFLICT: u8 = b'c';
/// Index of the conflicts that involve no task, oldest first.
pub const BY_CONFLICT_AGE: u8 = b'f';
/// Index of audit records, oldest first.
pub const BY_AUDIT_AGE: u8 = b'u';

/// Index of the tasks for which each agent has been invited to bid and has not yet responded.
pub const BY_CALL: u8 = b'b';

/// Index of the keys that are attached to each lease.
pub const BY_LEASE: u8 = b'l';

/// Index of each session's turns, newest first.
pub const BY_CONVERSATION: u8 = b'n';
/// Index of the forks of each session's turns. It has only forks that were made from machine version 13 on.
pub const BY_FORKED_CONVERSATION: u8 = b'k';
/// Index of all tenants' sessions by the time of their last use, or 0 if they have rows left to delete. Used by retention.
pub const BY_USE: u8 = b'w';

/// Index of all tenants' tasks that have a [`super::MemoryAdmission`], by its revision.
pub const BY_MEMORY_ADMISSION: u8 = b'm';
/// Index of all tenants' tasks that have a [`super::MemoryWait`], by its revision.
pub const BY_MEMORY_WAIT: u8 = b'r';

/// Marks the ranges of task ids that contain live tasks, from machine version 10 on. See [`live_range`].
pub const BY_LIVE: u8 = b'v';

/// Size of the part of a key that a group stores in its value.
pub const ENDING_BYTES: usize = 16;
/// Number of bytes at the start of a task id that determine its [`live_range`].
pub(super) const LIVE_RANGE_BYTES: usize = 6;

/// Returns whether tasks in this status have rows in `BY_STATUS` at every machine version.
pub fn is_stored_status(status: Status) -> bool {
    status.ended() && status != Status::Completed
}

/// Returns the first id of the range that contains `id`. The ids in a range share their first 44 bits, so a range holds the ids
/// that are generated within 16 ms.
pub fn live_range(id: TaskId) -> TaskId {
    TaskId((u128::from_be_bytes(id.0) & !(u128::MAX >> 44)).to_be_bytes())
}

/// Builds the `BY_LIVE` key of the range that contains `id`.
pub fn by_live(id: TaskId) -> Vec<u8> {
    [&[BY_LIVE], &live_range(id).0[..LIVE_RANGE_BYTES]].concat()
}

/// Returns the key of the group in which a key would be, or `None` if its index has no groups or it ends before its time does.
pub fn group_of(index_key: &[u8]) -> Option<&[u8]> {
    let after_name = |at: usize| Some(at + 1 + usize::from(*index_key.get(at)?));
    let time_at = match *index_key.first()? {
        BY_END => 1,
        BY_TIME => after_name(1)?,
        BY_TYPE => after_name(after_name(1)?)?,
        _ => return None,
    };
    index_key.get(..time_at + 8)
}

/// Returns the time that the keys of a group share.
pub fn time_of_group(group: &[u8]) -> Option<u64> {
    let time = u64::from_be_bytes(*group.last_chunk()?);
    Some(if group[0] == BY_END { time } else { !time })
}

/// Visits the keys of an index that have the given prefix, in order from `start` (inclusive), until `visit` returns false. A group
/// is visited as the keys that it stands for. The prefix must not extend beyond the time.
///
/// # Errors
/// Fails if the index cannot be read.
pub fn scan_keys(
    rows: &dyn StateRead,
    prefix: &[u8],
    start: &[u8],
    visit: &mut dyn FnMut(&[u8]) -> bool,
) -> Result<(), ReadError> {
    let mut group = OpenGroup::default();
    // A group sorts before its keys, so the scan does not find the group that contains `start`.
    if let Some(group_key) = group_of(start).filter(|key| key.len() < start.len() && key.starts_with(prefix))
        && let Some(endings) = rows.get(Cf::Index, group_key)?
    {
        group.open(group_key, &endings);
        group.visit_before(Some(start), &mut |_| true);
    }
    let mut goes_on = true;
    rows.scan(Cf::Index, prefix, start, &mut |key, value| {
        goes_on = group.visit_before(Some(key), visit) && (!value.is_empty() || visit(key));
        if !value.is_empty() {
            group.open(key, value);
        }
        goes_on
    })?;
    if goes_on {
        group.visit_before(None, visit);
    }
    Ok(())
}

/// The group that a scan has reached, whose keys are merged with the ordinary keys of the same time.
#[derive(Default)]
struct OpenGroup {
    /// The group's key, followed by room for one ending.
    key: Vec<u8>,
    endings: Vec<u8>,
    visited_bytes: usize,
}

impl OpenGroup {
    fn open(&mut self, key: &[u8], endings: &[u8]) {
        key.clone_into(&mut self.key);
        self.key.extend_from_slice(&[0; ENDING_BYTES]);
        endings.clone_into(&mut self.endings);
        self.visited_bytes = 0;
    }

    /// Visits the remaining keys that sort before `end`. Returns false if `visit` did.
    fn visit_before(&mut self, end: Option<&[u8]>, visit: &mut dyn FnMut(&[u8]) -> bool) -> bool {
        for ending in self.endings[self.visited_bytes..].as_chunks::<ENDING_BYTES>().0 {
            let ending_at = self.key.len() - ENDING_BYTES;
            self.key[ending_at..].copy_from_slice(ending);
            if end.is_some_and(|end| *self.key >= *end) {
                break;
            }
            self.visited_bytes += ENDING_BYTES;
            if !visit(&self.key) {
                return false;
            }
        }
        true
    }
}

/// Starts a key in the index `name`, with capacity for `room` more bytes.
fn begin(name: u8, room: usize) -> Vec<u8> {
    let mut key = Vec::with_capacity(1 + room);
    key.push(name);
    key
}

/// Size of the longest key suffix, which is a time or position followed by a task id.
const REST_BYTES: usize = 8 + 16;

fn newest_first(key: &mut Vec<u8>, created_wall_us: u64, id: TaskId) {
    key.extend_from_slice(&(!created_wall_us).to_be_bytes());
    key.extend_from_slice(&id.0.map(|b| !b));
}

/// A task's place in one of the indexes that can have groups.
#[derive(Clone, Copy, Debug)]
pub enum Listing<'a> {
    Time { tenant: &'a str, created_wall_us: u64 },
    Type { tenant: &'a str, task_type: &'a str, created_wall_us: u64 },
    End { completed_wall_us: u64 },
}

impl Listing<'_> {
    pub fn key(self, id: TaskId) -> Vec<u8> {
        let mut out = Vec::with_capacity(64);
        self.append_key(id, &mut out);
        out
    }

    /// Appends the task's key to `out`, which lets a caller build many keys in one buffer.
    pub fn append_key(self, id: TaskId, out: &mut Vec<u8>) {
        match self {
            Self::Time { tenant, created_wall_us } => {
                out.push(BY_TIME);
                key::tenant(tenant, out);
                newest_first(out, created_wall_us, id);
            }
            Self::Type { tenant, task_type, created_wall_us } => {
                out.push(BY_TYPE);
                key::tenant(tenant, out);
                key::tenant(task_type, out);
                newest_first(out, created_wall_us, id);
            }
            Self::End { completed_wall_us } => {
                out.push(BY_END);
                out.extend_from_slice(&completed_wall_us.to_be_bytes());
                out.extend_from_slice(&id.0);
            }
        }
    }
}

/// Returns the task id at the end of a `BY_TIME`, `BY_STATUS`, `BY_TYPE` or `BY_CONVERSATION` key.
pub fn id_at_end(index_key: &[u8]) -> Option<TaskId> {
    let tail: [u8; 16] = index_key.get(index_key.len().checked_sub(16)?..)?.try_into().ok()?;
    Some(TaskId(tail.map(|b| !b)))
}

/// Builds a key of `BY_MEMORY_ADMISSION` or `BY_MEMORY_WAIT`.
pub fn by_revision(name: u8, revision: u64, id: TaskId) -> Vec<u8> {
    [&[name][..], &revision.to_be_bytes(), &id.0].concat()
}

pub fn by_time_prefix(tenant: &str) -> Vec<u8> {
    let mut out = begin(BY_TIME, 1 + tenant.len() + REST_BYTES);
    key::tenant(tenant, &mut out);
    out
}

pub fn by_time(tenant: &str, created_wall_us: u64, id: TaskId) -> Vec<u8> {
    Listing::Time { tenant, created_wall_us }.key(id)
}

pub fn by_status_prefix(tenant: &str, status: Status) -> Vec<u8> {
    let mut out = begin(BY_STATUS, 1 + tenant.len() + 1 + REST_BYTES);
    key::tenant(tenant, &mut out);
    out.push(status as i32 as u8);
    out
}

pub fn by_status(tenant: &str, status: Status, created_wall_us: u64, id: TaskId) -> Vec<u8> {
    let mut out = by_status_prefix(tenant, status);
    newest_first(&mut out, created_wall_us, id);
    out
}

pub fn by_type_prefix(tenant: &str, task_type: &str) -> Vec<u8> {
    let mut out = begin(BY_TYPE, 2 + tenant.len() + task_type.len() + REST_BYTES);
    key::tenant(tenant, &mut out);
    key::tenant(task_type, &mut out);
    out
}

pub fn by_type(tenant: &str, task_type: &str, created_wall_us: u64, id: TaskId) -> Vec<u8> {
    Listing::Type { tenant, task_type, created_wall_us }.key(id)
}

/// Returns the key prefix of a session's turns. `tenant` and `name` must each be at most 255 bytes long.
pub fn by_conversation_prefix(tenant: &str, name: &str) -> Vec<u8> {
    let mut out = begin(BY_CONVERSATION, 2 + tenant.len() + name.len() + REST_BYTES);
    key::tenant(tenant, &mut out);
    key::tenant(name, &mut out);
    out
}

pub fn by_conversation(tenant: &str, name: &str, created_wall_us: u64, id: TaskId) -> Vec<u8> {
    let mut out = by_conversation_prefix(tenant, name);
    newest_first(&mut out, created_wall_us, id);
    out
}

pub fn by_forked_conversation_prefix(tenant: &str, name: &str) -> Vec<u8> {
    let mut out = by_conversation_prefix(tenant, name);
    out[0] = BY_FORKED_CONVERSATION;
    out
}

pub fn by_forked_conversation(tenant: &str, name: &str, created_wall_us: u64, id: TaskId) -> Vec<u8> {
    let mut out = by_forked_conversation_prefix(tenant, name);
    newest_first(&mut out, created_wall_us, id);
    out
}

/// Builds a `BY_USE` key from the time of a session's last use and its row key.
pub fn by_use(wall_us: u64, row_key: &[u8]) -> Vec<u8> {
    [&[BY_USE][..], &wall_us.to_be_bytes(), row_key].concat()
}

/// Returns the key prefix of a task's children, which are indexed in order of submission.
pub fn by_parent_prefix(parent: TaskId) -> Vec<u8> {
    let mut out = begin(BY_PARENT, 16 + REST_BYTES);
    out.extend_from_slice(&parent.0);
    out
}

pub fn by_parent(parent: TaskId, position: u32, child: TaskId) -> Vec<u8> {
    let mut out = by_parent_prefix(parent);
    out.extend_from_slice(&position.to_be_bytes());
    out.extend_from_slice(&child.0);
    out
}

/// Returns the key prefix of the tasks that an agent currently holds or has prefetched.
pub fn by_agent_prefix(agent_id: &str) -> Vec<u8> {
    let mut out = begin(BY_AGENT, 1 + agent_id.len() + REST_BYTES);
    key::tenant(agent_id, &mut out);
    out
}

pub fn by_agent(agent_id: &str, id: TaskId) -> Vec<u8> {
    let mut out = by_agent_prefix(agent_id);
    out.extend_from_slice(&id.0);
    out
}

pub fn by_call_prefix(agent_id: &str) -> Vec<u8> {
    let mut out = begin(BY_CALL, 1 + agent_id.len() + REST_BYTES);
    key::tenant(agent_id, &mut out);
    out
}

pub fn by_call(agent_id: &str, id: TaskId) -> Vec<u8> {
    let mut out = by_call_prefix(agent_id);
    out.extend_from_slice(&id.0);
    out
}

pub fn by_end(completed_wall_us: u64, id: TaskId) -> Vec<u8> {
    Listing::End { completed_wall_us }.key(id)
}

/// Builds a `BY_KEY_AGE` key from an idempotency row's creation time and its row key.
pub fn by_key_age(created_cluster_us: u64, idempotency_key: &[u8]) -> Vec<u8> {
    let mut out = begin(BY_KEY_AGE, 8 + idempotency_key.len());
    out.extend_from_slice(&created_cluster_us.to_be_bytes());
    out.extend_from_slice(idempotency_key);
    out
}

/// Returns the key prefix of the keys attached to a lease. `lease` is built with [`key::tenant_scoped`].
pub fn by_lease_prefix(lease: &[u8]) -> Vec<u8> {
    let length = u16::try_from(lease.len()).expect("a tenant-prefixed lease id must be at most 511 bytes long");
    let mut out = begin(BY_LEASE, 2 + lease.len());
    out.extend_from_slice(&length.to_be_bytes());
    out.extend_from_slice(lease);
    out
}

/// Builds the index key that attaches the key `name` to a lease of the same tenant.
pub fn by_lease(lease: &[u8], name: &str) -> Vec<u8> {
    let mut out = by_lease_prefix(lease);
    out.extend_from_slice(name.as_bytes());
    out
}

/// Builds a `BY_DUE` key from a schedule's next due time and its document key.
pub fn by_due(next_wall_us: u64, document_key: &[u8]) -> Vec<u8> {
    let mut out = begin(BY_DUE, 8 + document_key.len());
    out.extend_from_slice(&next_wall_us.to_be_bytes());
    out.extend_from_slice(document_key);
    out
}

pub fn by_conflict_prefix(task: TaskId) -> Vec<u8> {
    let mut out = begin(BY_CONFLICT, 16 + 12);
    out.extend_from_slice(&task.0);
    out
}

/// Builds a `BY_CONFLICT` key from a task id and the conflict's revision and position.
pub fn by_conflict(task: TaskId, revision: u64, position: u32) -> Vec<u8> {
    let mut out = by_conflict_prefix(task);
    out.extend_from_slice(&(!revision).to_be_bytes());
    out.extend_from_slice(&(!position).to_be_bytes());
    out
}

/// Returns the conflict's revision and position from a `BY_CONFLICT` key.
pub fn conflict_at_end(index_key: &[u8]) -> Option<(u64, u32)> {
    key::conflict_at_end(index_key.get(17..)?)
}

/// Builds a `BY_CONFLICT_AGE` key from a conflict record's wall time and row name.
pub fn by_conflict_age(wall_us: u64, name: &[u8]) -> Vec<u8> {
    let mut out = begin(BY_CONFLICT_AGE, 8 + name.len());
    out.extend_from_slice(&wall_us.to_be_bytes());
    out.extend_from_slice(name);
    out
}

/// Builds a `BY_AUDIT_AGE` key from an audit record's wall time and row name.
pub fn by_audit_age(wall_us: u64, name: &[u8]) -> Vec<u8> {
    let mut out = begin(BY_AUDIT_AGE, 8 + name.len());
    out.extend_from_slice(&wall_us.to_be_bytes());
    out.extend_from_slice(name);
    out
}

/// Splits a key of an index that is sorted by time, such as `BY_END`, into its time and the remaining bytes.
pub fn time_and_rest(index_key: &[u8]) -> Option<(u64, &[u8])> {
    let time: [u8; 8] = index_key.get(1..9)?.try_into().ok()?;
    Some((u64::from_be_bytes(time), index_key.get(9..)?))
}

/// Returns the task id at the end of a `BY_PARENT`, `BY_AGENT`, `BY_CALL` or `BY_END` key.
pub fn plain_id_at_end(index_key: &[u8]) -> Option<TaskId> {
    TaskId::from_slice(index_key.get(index_key.len().checked_sub(16)?..)?).ok()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    struct Rows(BTreeMap<Vec<u8>, Vec<u8>>);

    impl StateRead for Rows {
        fn get(&self, _: Cf, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
            Ok(self.0.get(key).cloned())
        }

        fn scan(&self, _: Cf, prefix: &[u8], start: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), ReadError> {
            let rows = self.0.range(start.max(prefix).to_vec()..);
            let _ = rows.take_while(|(key, _)| key.starts_with(prefix)).all(|(key, value)| visit(key, value));
            Ok(())
        }
    }

    #[test]
    fn groups_and_ordinary_keys_are_scanned_in_order_from_any_start() {
        let mut keys: Vec<Vec<u8>> = (0..24).map(|n| by_type("t", "work", u64::from(n / 6), TaskId([n; 16]))).collect();
        keys.sort();
        let mut rows = Rows(BTreeMap::from([(by_type("u", "work", 1, TaskId::default()), Vec::new())]));
        for (at, key) in keys.iter().enumerate() {
            let group = group_of(key).expect("the index has groups");
            if at % 4 == 1 || (6..12).contains(&at) {
                rows.0.insert(key.clone(), Vec::new());
            } else {
                rows.0.entry(group.to_vec()).or_default().extend_from_slice(&key[group.len()..]);
            }
        }
        let prefix = by_type_prefix("t", "work");
        let starts = keys.iter().flat_map(|key| [key.clone(), [key, &[0][..]].concat(), key[..key.len() - 16].to_vec()]);
        for start in starts.chain([prefix.clone()]) {
            for limit in [1, 4, 100] {
                let mut found = Vec::new();
                let mut take = |key: &[u8]| {
                    found.push(key.to_vec());
                    found.len() < limit
                };
                scan_keys(&rows, &prefix, &start, &mut take).expect("memory can be read");
                assert!(found.iter().eq(keys.iter().filter(|key| **key >= start).take(limit)), "from {start:?}");
            }
        }
    }
}
