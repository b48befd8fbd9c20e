//! Builds commands that record journal entries, answer questions, send signals, retry from a step and fork.

use codec::TaskId;
use codec::command::*;

use super::History;
use crate::common::{spec, steps};
use crate::operations::{JournalOp, RecordOp};

impl History {
    pub(super) fn journal_body(&mut self, task: TaskId, op: JournalOp) -> Body {
        let (task_id, (epoch, agent_id)) = (task.to_vec(), self.holder(task, false));
        let row = self.cluster.row(task).unwrap_or_default();
        let (steps, open) = (row.steps.unwrap_or_default(), row.dialogue.unwrap_or_default().open);
        let numbers: Vec<u32> = steps::rows_of(&self.cluster, task).iter().map(|(number, _)| *number).collect();
        let some_step = |which: usize| numbers.get(which % numbers.len().max(1)).copied().unwrap_or(1);
        let generation = steps.generation;
        match op {
            JournalOp::Record { records, reads } => {
                let steps = records.iter().map(|record| self.record_of(record, steps.last_number)).collect();
                let reads = reads.then(|| KeyRead { key: "k0".into(), revision: 1 }).into_iter().collect();
                Body::RecordSteps(RecordSteps { task_id, epoch, agent_id, generation, steps, reads, ..RecordSteps::default() })
            }
            JournalOp::Call { n } => {
                let entries =
                    vec![Entry { kind: StepKind::Child as i32, called_after: Some(steps.last_number), ..Entry::default() }];
                let (steps, tasks) = (vec![step(n)], vec![spec(self.fresh())]);
                Body::CallTasks(CallTasks { task_id, epoch, agent_id, generation, steps, tasks, entries, ..CallTasks::default() })
            }
            JournalOp::Await { calls, sleep_ms } => Body::AwaitSteps(AwaitSteps {
                task_id,
                epoch,
                agent_id,
                calls_ended: if calls { steps.calls_ended + 1 } else { 0 },
                until_cluster_us: if sleep_ms > 0 { self.cluster.machine.cluster_us() + sleep_ms * 1_000 } else { 0 },
                seen_number: Some(steps.last_number),
                ..AwaitSteps::default()
            }),
            JournalOp::Answer { which } => {
                let question = open.get(which % open.len().max(1)).map_or(1, |open| open.id);
                Body::GiveInput(GiveInput { task_id, question, value: b"1".to_vec(), ..GiveInput::default() })
            }
            JournalOp::Send => {
                Body::SignalTask(SignalTask { task_id, name: "s".into(), value: b"1".to_vec(), ..SignalTask::default() })
            }
            JournalOp::RetryFrom { which } => Body::Retry(Retry { task_id, from_step: some_step(which), ..Retry::default() }),
            JournalOp::Fork { which } => {
                Body::Fork(Fork { task_id, fork_id: self.fresh().to_vec(), from_step: some_step(which), ..Fork::default() })
            }
        }
    }

    fn record_of(&self, op: &RecordOp, last_number: u32) -> StepRecord {
        let kind = match (op.state, op.option) {
            (StepState::Asked, true) => StepKind::Signal,
            (StepState::Asked, false) => StepKind::Question,
            (StepState::Begun, _) => StepKind::Effect,
            (StepState::Cancel | StepState::Reopen | StepState::ReopenAtRetry, _) => StepKind::Unspecified,
            _ => StepKind::Step,
        };
        let question = (op.state == StepState::Asked).then(|| Ask {
            prompt: "Go on?".into(),
            signal: if op.option { "s" } else { "" }.into(),
            deadline_wall_us: if op.pause_ms > 0 { self.cluster.wall_us + op.pause_ms * 1_000 } else { 0 },
            otherwise: (op.pause_ms % 2 == 1).then(|| b"0".to_vec()),
            ..Ask::default()
        });
        let called_after = Some(last_number.saturating_sub(op.n % 2));
        StepRecord {
            id: Some(step(op.n)),
            state: op.state as i32,
            sleep_ms: op.pause_ms,
            entry: Some(Entry { kind: kind as i32, called_after, parent: op.parent.map(step), ..Entry::default() }),
            question,
            advances: op.option,
            cancelled_after: last_number,
            cancel_child: op.option,
            ..StepRecord::default()
        }
    }
}

/// Returns the same step ids as the operations in `steps.rs` use, so that old-style steps and journal entries collide.
fn step(n: u32) -> StepId {
    StepId { name: "s".into(), key: String::new(), n }
}
