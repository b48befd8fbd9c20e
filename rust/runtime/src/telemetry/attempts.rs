//! Derives assignment metrics from the applied log: how long tasks waited and how their attempts finished.

use std::collections::HashSet;
use std::sync::atomic::Ordering::Relaxed;

use codec::TaskId;
use machine::Signal;

use super::metrics::Metrics;

/// Maximum number of tasks tracked for the reassignment latency. Further tasks are not measured.
const LOST_MAX: usize = 100_000;

#[derive(Default)]
pub(crate) struct Attempts {
    /// Tasks whose agent was lost, until they are assigned again or leave the queue.
    lost: HashSet<TaskId>,
}

impl Attempts {
    pub fn observe(&mut self, signals: &[Signal], metrics: &Metrics) {
        for signal in signals {
            match signal {
                Signal::Lost { task } if self.lost.len() < LOST_MAX => drop(self.lost.insert(*task)),
                Signal::Gone { task } => drop(self.lost.remove(task)),
                Signal::Taken { task, waited_us, .. } => {
                    metrics.assignment_us.record(*waited_us);
                    if !self.lost.is_empty() && self.lost.remove(task) {
                        metrics.reassignment_us.record(*waited_us);
                    }
                }
                Signal::Freed { started, .. } => {
                    metrics.attempts.fetch_add(1, Relaxed);
                    metrics.attempts_unstarted.fetch_add(u64::from(!started), Relaxed);
                }
                Signal::Status { status, .. } if status.ended() => {
                    metrics.tasks_ended[*status as usize].fetch_add(1, Relaxed);
                }
                _ => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use codec::row::Status;

    use super::*;

    #[test]
    fn only_tasks_whose_agent_was_lost_count_as_reassigned() {
        let (mut attempts, metrics) = (Attempts::default(), Metrics::default());
        let id = |number| TaskId([number; 16]);
        let taken = |task, waited_us| Signal::Taken { task, agent: "a".into(), waited_us };
        let freed = |task, started| Signal::Freed {
            cause: machine::EndCause::Other,
            task,
            agent: "a".into(),
            started,
            run_us: 0,
            success: None,
            kind: Default::default(),
            size_hint: 0,
            quality_bp: None,
        };
        attempts.observe(&[taken(id(1), 5), freed(id(1), true), Signal::Lost { task: id(1) }], &metrics);
        attempts.observe(&[freed(id(2), false), Signal::Lost { task: id(2) }, Signal::Gone { task: id(2) }], &metrics);
        attempts.observe(&[taken(id(1), 70), taken(id(2), 9), taken(id(1), 3)], &metrics);
        let ended = |status| Signal::Status { task: id(1), status };
        attempts.observe(&[ended(Status::Completed), ended(Status::Running), ended(Status::Completed)], &metrics);
        assert_eq!(metrics.tasks_ended.iter().map(|count| count.load(Relaxed)).sum::<u64>(), 2);
        let reassigned = metrics.reassignment_us.view();
        assert_eq!((reassigned.count, reassigned.sum), (1, 70));
        assert_eq!(metrics.assignment_us.view().count, 4);
        assert_eq!((metrics.attempts.load(Relaxed), metrics.attempts_unstarted.load(Relaxed)), (2, 1));
    }
}
