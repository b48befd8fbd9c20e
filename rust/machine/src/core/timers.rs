//! Task timers: delays, unclaimed assignments, timeouts, deadlines and cancellation grace periods. The leader proposes the timers
//! that are due, and the state machine checks each one again.

use std::collections::BTreeSet;

use codec::TaskId;
use codec::command::{ExpireReason, ExpiredTask};
use codec::row::{HeldBack, Status, TaskRow};

use crate::core::limits::{ISOLATION_US, UNCLAIMED_US};
use crate::tasks::task::status_of;

/// The times at which a task's timers fire, in microseconds of cluster or wall time. 0 means that a timer is not set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Timers {
    /// Cluster time of the timer for the task's current status. `step_reason` is its `ExpireReason` as a number.
    step_at: u64,
    step_reason: u8,
    /// The wall time at which a task with a fixed start time (`not_before`) becomes ready. It is used instead of `step_at`, which
    /// is in cluster time.
    step_wall_at: u64,
    total_at: u64,
    deadline_wall_at: u64,
    /// The earliest deadline among the task's questions. It applies in every status, because a task can keep running while it
    /// asks.
    question_wall_at: u64,
}

fn after_ms(from_us: u64, ms: u64) -> u64 {
    from_us.saturating_add(ms.saturating_mul(1_000))
}

/// Returns the time until which a task that was handed back waits in the queue for an agent of another version.
pub(crate) fn hand_back_end_us(row: &TaskRow) -> Option<u64> {
    let reason = row.steps.as_ref()?.handed_back.as_ref().filter(|_| status_of(row) == Status::Ready && row.held_back == 0)?;
    Some(after_ms(row.ready_cluster_us.max(row.admitted_cluster_us), reason.wait_ms))
}

/// Returns the deadline of a task's isolation, or `None` if the task is not isolated.
///
/// A task that may crash agents first waits for an idle agent, and then runs alone on it. Each phase has a deadline.
pub(crate) fn isolation_end_us(row: &TaskRow) -> Option<u64> {
    let from_us = match status_of(row) {
        Status::Ready if row.held_back == HeldBack::Isolation as i32 => row.ready_cluster_us.max(row.admitted_cluster_us),
        Status::Running if row.suspect => row.started_cluster_us,
        _ => return None,
    };
    Some(from_us.saturating_add(ISOLATION_US))
}

impl Timers {
    /// Computes the timers from a task's row. An ended task has none.
    pub(crate) fn of(row: &TaskRow) -> Self {
        let status = status_of(row);
        if status.ended() {
            return Self::default();
        }
        if row.cancel_requested {
            return Self::of_last_attempt(row);
        }
        let mut timers = Self { deadline_wall_at: row.deadline_wall_us, ..Self::default() };
        if let Some(dialogue) = row.dialogue.as_ref().filter(|_| status != Status::Cancelling) {
            timers.question_wall_at = dialogue.next_deadline_wall_us().unwrap_or(0);
        }
        if row.total_ms > 0 {
            timers.total_at = after_ms(row.created_cluster_us, row.total_ms);
        }
        let step = match status {
            Status::Delayed | Status::Waiting | Status::InputRequired if row.delayed_until_cluster_us > 0 => {
                Some((row.delayed_until_cluster_us, ExpireReason::Delay))
            }
            Status::Delayed => {
                timers.step_wall_at = row.not_before_wall_us.max(1);
                timers.step_reason = ExpireReason::Delay as u8;
                None
            }
            Status::Ready if row.held_back == HeldBack::Reuse as i32 => None,
            Status::Ready if row.queue_ms > 0 => Some((after_ms(row.ready_cluster_us, row.queue_ms), ExpireReason::Deadline)),
            Status::Assigned => Some((row.assigned_cluster_us.saturating_add(UNCLAIMED_US), ExpireReason::Unclaimed)),
            Status::Running if row.run_ms > 0 => Some((after_ms(row.started_cluster_us, row.run_ms), ExpireReason::RunTimeout)),
            Status::Cancelling => Some((row.grace_until_cluster_us, ExpireReason::CancelGrace)),
            _ => None,
        };
        let search_us = Some(row.idle_search_cluster_us).filter(|at| *at > 0 && status == Status::Ready);
        let isolation = isolation_end_us(row).map(|at| (at.min(search_us.unwrap_or(at)), ExpireReason::Isolation));
        if let Some((at, reason)) = step
            .into_iter()
            .chain(isolation)
            .chain(hand_back_end_us(row).map(|at| (at, ExpireReason::Deadline)))
            .min_by_key(|(at, _)| *at)
        {
            timers.step_at = at.max(1);
            timers.step_reason = reason as u8;
        }
        timers
    }

    /// Computes the timers of a task that was cancelled while suspended. The grace period applies, but timeouts and deadlines do
    /// not, so the cancellation cannot turn into a failure.
    fn of_last_attempt(row: &TaskRow) -> Self {
        let status = status_of(row);
        let sooner = match status {
            Status::Assigned => Some((row.assigned_cluster_us.saturating_add(UNCLAIMED_US), ExpireReason::Unclaimed)),
            Status::Delayed => Some((row.delayed_until_cluster_us, ExpireReason::Delay)),
            _ => None,
        };
        let grace = (row.grace_until_cluster_us, ExpireReason::CancelGrace);
        let (at, reason) = sooner.filter(|(at, _)| *at < grace.0).unwrap_or(grace);
        Self { step_at: at.max(1), step_reason: reason as u8, ..Self::default() }
    }

    /// Returns whether the timer for `reason` has expired.
    pub(crate) fn is_due(&self, reason: ExpireReason, cluster_us: u64, wall_us: u64) -> bool {
        let passed = |at: u64, now: u64| at > 0 && at <= now;
        let step = passed(self.step_at, cluster_us) || passed(self.step_wall_at, wall_us);
        if self.step_reason == reason as u8 && step {
            return true;
        }
        match reason {
            ExpireReason::Deadline => passed(self.total_at, cluster_us) || passed(self.deadline_wall_at, wall_us),
            ExpireReason::Input => passed(self.question_wall_at, wall_us),
            _ => false,
        }
    }

    fn cluster(&self) -> impl Iterator<Item = (u64, u8)> {
        [(self.step_at, self.step_reason), (self.total_at, ExpireReason::Deadline as u8)].into_iter().filter(|(at, _)| *at > 0)
    }

    fn wall(&self) -> impl Iterator<Item = (u64, u8)> {
        let question = (self.question_wall_at, ExpireReason::Input as u8);
        [(self.step_wall_at, self.step_reason), (self.deadline_wall_at, ExpireReason::Deadline as u8), question]
            .into_iter()
            .filter(|(at, _)| *at > 0)
    }
}

/// The timers of all live tasks, ordered by due time.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct TimerQueue {
    cluster: BTreeSet<(u64, TaskId, u8)>,
    wall: BTreeSet<(u64, TaskId, u8)>,
}

impl TimerQueue {
    pub(crate) fn replace(&mut self, id: TaskId, old: Option<&Timers>, new: Option<&Timers>) {
        if old == new {
            return;
        }
        if let Some(old) = old {
            old.cluster().for_each(|(at, reason)| {
                self.cluster.remove(&(at, id, reason));
            });
            old.wall().for_each(|(at, reason)| {
                self.wall.remove(&(at, id, reason));
            });
        }
        if let Some(new) = new {
            self.cluster.extend(new.cluster().map(|(at, reason)| (at, id, reason)));
            self.wall.extend(new.wall().map(|(at, reason)| (at, id, reason)));
        }
    }

    /// Returns up to `limit` expired timers, earliest first, with cluster-time timers before wall-time timers. `epoch_of`
    /// supplies each task's epoch.
    pub(super) fn due(&self, cluster_us: u64, wall_us: u64, limit: usize, epoch_of: impl Fn(TaskId) -> u32) -> Vec<ExpiredTask> {
        let cluster = self.cluster.iter().take_while(|(at, ..)| *at <= cluster_us);
        let wall = self.wall.iter().take_while(|(at, ..)| *at <= wall_us);
        cluster
            .chain(wall)
            .take(limit)
            .map(|(_, id, reason)| ExpiredTask { task_id: id.to_vec(), epoch: epoch_of(*id), reason: i32::from(*reason) })
            .collect()
    }

    /// Returns the earliest cluster-time timer and the earliest wall-time timer.
    pub(super) fn next(&self) -> (Option<u64>, Option<u64>) {
        (self.cluster.first().map(|t| t.0), self.wall.first().map(|t| t.0))
    }
}
