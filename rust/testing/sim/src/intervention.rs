//! Generates the commands with which a simulated client unblocks stalled work. The client retries failed or cancelled tasks and
//! responds to requests to raise a budget. For tasks that record their steps in a journal, it also sends answers, signals,
//! cancellations and forks.

use codec::command::{AnswerBudget, Body, Cancel, Fork, PutBudget, Retry, SignalTask};
use codec::row::{Cf, Status, TaskRow};

use crate::client::SIGNAL;
use crate::client::{self, TASK_TOKENS, TENANT, budget_or_quota, tokens};
use crate::invariant::rows::Rows;
use crate::invariant::tasks::Tasks;
use crate::queue::Time;
use crate::rng::Rng;

pub(crate) fn intervention(rng: &mut Rng, tasks: &Tasks, rows: &Rows, now: Time) -> Body {
    if let Some(body) = rng.chance(4_000).then(|| on_journal(rng, tasks, rows, now)).flatten() {
        return body;
    }
    let has_stopped = |status| matches!(status, Status::Failed | Status::Cancelled | Status::Skipped | Status::Parked);
    let stopped: Vec<_> =
        tasks.known().iter().filter(|id| tasks.get(**id).is_some_and(|task| has_stopped(task.status))).collect();
    match (rng.below(10), rng.pick(&stopped)) {
        (0..5, Some(task)) => Body::Retry(Retry {
            task_id: task.to_vec(),
            payload: rng.chance(2_000).then(|| vec![b'8'; rng.range(1, 40) as usize]),
            limits: if rng.chance(1_000) { tokens(rng.range(TASK_TOKENS, 40 * TASK_TOKENS)) } else { Vec::new() },
            ..Retry::default()
        }),
        (5..7, _) => Body::AnswerBudget(AnswerBudget {
            tenant: TENANT.into(),
            id: format!("b{}", rng.below(2)),
            question: 0,
            raise_by: if rng.chance(8_000) { tokens(rng.range(1, 4 * TASK_TOKENS)) } else { Vec::new() },
        }),
        // Give the budget a low limit, so that it soon runs out and asks a person to raise the limit.
        _ => match budget_or_quota(rng) {
            Body::PutBudget(put) => {
                Body::PutBudget(PutBudget { asks: true, limits: tokens(rng.range(1, 6 * TASK_TOKENS)), ..put })
            }
            other => other,
        },
    }
}

/// Returns a random command for a task with a journal, or `None` if there is no such task.
fn on_journal(rng: &mut Rng, tasks: &Tasks, rows: &Rows, now: Time) -> Option<Body> {
    let with_row = tasks.known().iter().filter_map(|id| Some((*id, rows.decoded::<TaskRow>(Cf::Task, &id.0)?)));
    let journaled: Vec<_> = with_row.filter(|(_, row)| row.steps.as_ref().is_some_and(|steps| steps.has_entries())).collect();
    let (id, row) = rng.pick(&journaled)?;
    let numbers: Vec<u32> = rows.steps(*id).map(|(number, _)| number).collect();
    let (task_id, from_step) = (id.to_vec(), rng.pick(&numbers).copied().unwrap_or(1));
    Some(match rng.below(10) {
        0..2 => Body::Fork(Fork { task_id, fork_id: client::task_id(rng, now).to_vec(), from_step, ..Fork::default() }),
        _ if row.status().ended() => Body::Retry(Retry { task_id, from_step, ..Retry::default() }),
        2..5 => Body::Cancel(Cancel { task_id, kill: false, grace_ms: rng.range(10, 3_000) }),
        5..8 if row.dialogue.as_ref().is_some_and(|dialogue| !dialogue.open.is_empty()) => client::answer(rows, *id),
        _ => {
            let value = rng.number().to_string().into_bytes();
            Body::SignalTask(SignalTask { task_id, name: SIGNAL.into(), value, ..SignalTask::default() })
        }
    })
}
