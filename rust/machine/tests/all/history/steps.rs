//! Builds commands for steps, awaited child tasks, retries of stopped tasks and answers to budget questions.

use codec::TaskId;
use codec::command::*;

use super::History;
use crate::common::{budgets, spec};
use crate::operations::StepOp;

fn tokens(amount: Option<u64>) -> Vec<Amount> {
    amount.map(|amount| Amount { name: "tokens".into(), amount }).into_iter().collect()
}

impl History {
    pub(super) fn step_body(&mut self, task: TaskId, n: u32, op: StepOp) -> Body {
        let (task_id, (epoch, agent_id)) = (task.to_vec(), self.holder(task, false));
        let steps = self.cluster.row(task).and_then(|row| row.steps).unwrap_or_default();
        let (generation, step) = (steps.generation, |n| StepId { name: "s".into(), key: String::new(), n });
        match op {
            StepOp::Begin { round, quota, tokens: estimate } => {
                let (id, quota, estimate) = (Some(step(n)), quota.into(), tokens(Some(estimate)));
                Body::BeginStep(BeginStep {
                    task_id,
                    epoch,
                    agent_id,
                    generation,
                    id,
                    round,
                    quota,
                    estimate,
                    borrows: round % 2 == 1,
                    ..BeginStep::default()
                })
            }
            StepOp::Record { state, round, tokens: cost, pause_ms, reads } => {
                let record = StepRecord {
                    id: Some(step(n)),
                    state: state as i32,
                    round,
                    cost: tokens(cost),
                    sleep_ms: pause_ms,
                    retry_after_ms: pause_ms,
                    ..StepRecord::default()
                };
                let reads = reads.then(|| KeyRead { key: "k0".into(), revision: 1 }).into_iter().collect();
                Body::RecordSteps(RecordSteps {
                    task_id,
                    epoch,
                    agent_id,
                    generation,
                    steps: vec![record],
                    reads,
                    ..RecordSteps::default()
                })
            }
            StepOp::Call { children, tokens: estimate } => {
                let steps = (n..n + children).map(step).collect();
                // Half of the children request the same claims and concurrency key as their parent.
                let parent = self.cluster.row(task).filter(|_| estimate % 2 == 0).unwrap_or_default();
                let child = |id| TaskSpec {
                    cost_estimate: tokens(Some(estimate)),
                    sharing: parent.sharing.clone(),
                    start: parent.start.clone(),
                    ..spec(id)
                };
                let tasks = (0..children).map(|_| child(self.fresh())).collect();
                Body::CallTasks(CallTasks {
                    task_id,
                    epoch,
                    agent_id,
                    generation,
                    steps,
                    tasks,
                    reads: Vec::new(),
                    ..CallTasks::default()
                })
            }
            StepOp::Await { calls, sleep_ms, needs } => Body::AwaitSteps(AwaitSteps {
                task_id,
                epoch,
                agent_id,
                calls_ended: if calls > 0 { steps.calls_ended + calls } else { 0 },
                until_cluster_us: if sleep_ms > 0 { self.cluster.machine.cluster_us() + sleep_ms * 1_000 } else { 0 },
                needs: tokens((needs > 0).then_some(needs)),
                cost: Vec::new(),
                ..AwaitSteps::default()
            }),
            StepOp::Forget => Body::ForgetSteps(ForgetSteps {
                task_id,
                epoch,
                agent_id,
                generation,
                checkpoint: b"1".to_vec(),
                notes: Vec::new(),
            }),
        }
    }

    pub(super) fn retry_body(&self, task: u64, payload_bytes: Option<usize>, limit: Option<u64>) -> Body {
        let payload = payload_bytes.map(|bytes| vec![b'1'; bytes]);
        Body::Retry(Retry { task_id: self.pick(task).to_vec(), payload, limits: tokens(limit), ..Retry::default() })
    }

    pub(super) fn answer_budget_body(part: bool, raise_by: u64) -> Body {
        let (tenant, id) = (budgets::TENANT.into(), if part { "part" } else { "whole" }.into());
        Body::AnswerBudget(AnswerBudget { tenant, id, question: 0, raise_by: tokens((raise_by > 0).then_some(raise_by)) })
    }
}
