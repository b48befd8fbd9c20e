//! The in-memory form of a live task: its encoded row, plus the few fields that timers and the scheduler need.
//!
//! Keeping the row encoded holds a task to about half a KiB. A command decodes the rows that it touches, and the decoded row
//! doubles as the working copy that is discarded if the command is rejected.

use std::num::NonZeroU64;
use std::sync::Arc;

use codec::command::{Amount, DependencyFailure, Label, Requirements, RetryPolicy};
use codec::row::{self, ReadError, Status, TaskRow};
use codec::{DecodeError, TaskId};

use crate::admission::claims::{self, Claimant};
use crate::admission::hold_index::Tenure;
use crate::admission::queue::{self, QueuePosition};
use crate::core::decoded::Ticket;
use crate::core::timers::Timers;
use crate::questions::signals;
use crate::reuse::waiting::unpaid_place;
use crate::tasks::{direct, footprint};

/// The in-memory state of a task that has not ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LiveTask {
    value: Box<[u8]>,
    hash: u128,
    status: Status,
    epoch: u32,
    priority: i32,
    agent: Option<Arc<str>>,
    timers: Timers,
    /// The cluster time at which the task started waiting for an agent. See [`direct::waits_since`].
    waits_since: Option<NonZeroU64>,
    /// The key of the shared resource that the task is waiting for, and the task's queue position. `None` if no resource blocks
    /// the task.
    waits: Option<Box<(Vec<u8>, QueuePosition)>>,
    /// The task's entries in the index of waiting tasks, for the signals and the equal task that would end its wait.
    other_waits: Box<[(Vec<u8>, QueuePosition)]>,
    /// The resource claims that the task holds or is waiting for.
    claims: Option<Box<Claimant>>,
    tenure: Option<Box<Tenure>>,
    asks_person: bool,
    memory_bytes: u32,
    pub(crate) cached: Ticket,
}

impl LiveTask {
    /// Builds the in-memory form of a task. `value` is the encoded `row`, and `hash` is its row hash.
    pub(crate) fn new(id: TaskId, row: &TaskRow, value: Box<[u8]>, hash: u128, agent: Option<Arc<str>>) -> Self {
        Self {
            memory_bytes: footprint::memory_bytes(row, value.len()),
            value,
            hash,
            status: status_of(row),
            epoch: row.epoch,
            priority: row.priority,
            agent,
            timers: Timers::of(row),
            waits_since: direct::waits_since(row).and_then(NonZeroU64::new),
            waits: queue::place_of(id, row).map(Box::new),
            other_waits: signals::places_of(id, row).into_iter().chain(unpaid_place(id, row)).collect(),
            claims: claims::standing(id, row).map(Box::new),
            tenure: Tenure::of(row),
            cached: Ticket::default(),
            asks_person: row.dialogue.as_ref().is_some_and(|dialogue| {
                dialogue.question.iter().any(|question| question.signal.is_empty())
                    || dialogue.open.iter().any(|open| open.signal.is_empty())
            }),
        }
    }

    /// Returns whether the task has an open question for a person. Waits for signals do not count.
    pub fn asks_person(&self) -> bool {
        self.asks_person
    }

    /// Decodes the task's row, which holds everything except large values.
    pub fn row(&self) -> TaskRow {
        row::decode(&self.value).expect("a live task's row was encoded by this crate, so it must decode")
    }

    /// Returns the task's row in its encoded, stored form.
    pub fn value(&self) -> &[u8] {
        &self.value
    }

    pub fn status(&self) -> Status {
        self.status
    }

    pub fn epoch(&self) -> u32 {
        self.epoch
    }

    /// Returns the task's priority, from -10 to 10. Higher priorities run first.
    pub fn priority(&self) -> i32 {
        self.priority
    }

    /// Returns the agent that holds the task, or `None` unless the task is assigned, running or cancelling.
    pub fn agent(&self) -> Option<&Arc<str>> {
        self.agent.as_ref()
    }

    /// Returns true if the task is ready but cannot be assigned because it is waiting for a shared resource.
    pub fn is_held_back(&self) -> bool {
        self.status == Status::Ready && self.waits.is_some()
    }

    /// Returns the cluster time since which the task has been waiting only for an agent.
    pub(crate) fn waits_since(&self) -> Option<u64> {
        self.waits_since.map(NonZeroU64::get)
    }

    pub(crate) fn waits(&self) -> Option<&(Vec<u8>, QueuePosition)> {
        self.waits.as_deref()
    }

    pub(crate) fn other_waits(&self) -> &[(Vec<u8>, QueuePosition)] {
        &self.other_waits
    }

    pub(crate) fn claims(&self) -> Option<&Claimant> {
        self.claims.as_deref()
    }

    pub(crate) fn tenure(&self) -> Option<&Tenure> {
        self.tenure.as_deref()
    }

    /// Returns the estimated memory of the task and of its entries in all indexes.
    pub(crate) fn memory_bytes(&self) -> u64 {
        self.memory_bytes.into()
    }

    pub(crate) fn hash(&self) -> u128 {
        self.hash
    }

    pub(crate) fn timers(&self) -> &Timers {
        &self.timers
    }
}

pub(crate) fn decode_row(value: &[u8]) -> Result<TaskRow, DecodeError> {
    row::decode(value)
}

/// Decodes the stored row of the task `id` into an empty row, without the fields whose tags are in `skipped`.
pub(crate) fn decode_task(row: &mut TaskRow, id: TaskId, value: &[u8], skipped: &[u32]) -> Result<(), ReadError> {
    row::decode_into(row, value, skipped)
        .map_err(|e| ReadError::Damaged(format!("the stored row of task {id} cannot be decoded: {e}")))
}

/// Decodes the whole stored row of the task `id`.
pub(crate) fn task_row(id: TaskId, value: &[u8]) -> Result<TaskRow, ReadError> {
    let mut row = TaskRow::default();
    decode_task(&mut row, id, value, &[]).map(|()| row)
}

/// Returns a task's status. Panics on an unknown status, which cannot occur in a row that this release has loaded or written.
#[inline]
pub(crate) fn status_of(row: &TaskRow) -> Status {
    *Status::ALL.get(row.status as usize).expect("a task's row must have a status that this release knows")
}

/// Returns the agent that holds or has prefetched the task, or an empty string if there is none.
pub(crate) fn agent_of(row: &TaskRow) -> &str {
    if status_of(row).held() { &row.assigned_agent_id } else { &row.ahead_agent_id }
}

pub(crate) fn step_bytes(row: &TaskRow) -> u64 {
    row.steps.as_ref().map_or(0, |steps| steps.bytes)
}

/// Returns the total size of a task's checkpoint and queued signals.
pub(crate) fn kept_bytes(row: &TaskRow) -> u64 {
    row.checkpoint_bytes + row.dialogue.as_ref().map_or(0, |dialogue| dialogue.queued_bytes)
}

/// Returns the total size of a task's data, result, steps and queued signals. Once the task has ended, this counts toward the
/// size limit on retained tasks.
pub(crate) fn stored_bytes(row: &TaskRow) -> i64 {
    let queued_bytes = row.dialogue.as_ref().map_or(0, |dialogue| dialogue.queued_bytes);
    i64::try_from(row.payload_bytes + row.result_bytes + step_bytes(row) + queued_bytes).unwrap_or(i64::MAX)
}

/// Returns the approximate size of the labels when encoded as a JSON object.
pub(crate) fn label_bytes(labels: &[Label]) -> u64 {
    labels.iter().map(|label| (label.key.len() + label.value.len() + 6) as u64).sum()
}

pub(crate) fn parent_of(row: &TaskRow) -> Option<TaskId> {
    TaskId::from_slice(&row.parent_id).ok()
}

pub(crate) fn dependencies_of(row: &TaskRow) -> impl Iterator<Item = TaskId> + '_ {
    row.dependencies.iter().filter_map(|id| TaskId::from_slice(id).ok())
}

pub(super) fn dependency_failure_of(row: &TaskRow) -> DependencyFailure {
    DependencyFailure::try_from(row.on_dependency_failure).unwrap_or(DependencyFailure::Fail)
}

/// Returns the resources that an attempt uses, sorted by name. `slots` is always included, because submission adds it.
pub fn needs_of(row: &TaskRow) -> &[Amount] {
    row.requirements.as_ref().map_or(&[], |r: &Requirements| r.resources.as_slice())
}

/// Returns the backoff in milliseconds, without jitter, after the given number of failures.
pub(crate) fn backoff_ms(policy: &RetryPolicy, failures: u32) -> u64 {
    let cap = policy.max_backoff_ms.min(crate::core::limits::BACKOFF_MS_MAX);
    let mut delay = policy.backoff_ms;
    for _ in 1..failures {
        if delay >= cap || policy.factor_milli <= 1_000 {
            break;
        }
        delay = delay.saturating_mul(u64::from(policy.factor_milli)) / 1_000;
    }
    delay.min(cap)
}

/// Returns the default retry policy: three attempts, with a backoff that starts at 0.2 s and doubles up to one minute.
pub(crate) fn default_retry() -> RetryPolicy {
    RetryPolicy { max_attempts: 3, backoff_ms: 200, factor_milli: 2_000, max_backoff_ms: 60_000, non_retryable: Vec::new() }
}

/// Returns the number of failed attempts after which the task fails permanently.
pub fn max_attempts_of(row: &TaskRow) -> u32 {
    row.retry.as_ref().map_or(default_retry().max_attempts, |retry| retry.max_attempts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_and_is_capped() {
        let policy = RetryPolicy { max_backoff_ms: 1_000, ..default_retry() };
        let delays: Vec<u64> = (1..=5).map(|k| backoff_ms(&policy, k)).collect();
        assert_eq!(delays, [200, 400, 800, 1_000, 1_000]);
        let endless = RetryPolicy { factor_milli: u32::MAX, max_backoff_ms: u64::MAX, ..default_retry() };
        assert_eq!(backoff_ms(&endless, u32::MAX), crate::core::limits::BACKOFF_MS_MAX);
        assert_eq!(backoff_ms(&RetryPolicy { factor_milli: 1_000, ..default_retry() }, u32::MAX), 200);
    }
}
