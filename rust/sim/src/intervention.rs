//! What a client does when work has stopped: it retries what has ended, and answers a budget that asks for more.

use codec::command::{AnswerBudget, Body, PutBudget, Retry};
use codec::row::Status;

use crate::client::{TASK_TOKENS, TENANT, budget_or_quota, tokens};
use crate::invariant::tasks::Tasks;
use crate::rng::Rng;

pub(crate) fn intervention(rng: &mut Rng, tasks: &Tasks) -> Body {
    let has_stopped = |status| matches!(status, Status::Failed | Status::Cancelled | Status::Skipped | Status::Parked);
    let stopped: Vec<_> =
        tasks.known().iter().filter(|id| tasks.get(**id).is_some_and(|task| has_stopped(task.status))).collect();
    match (rng.below(10), rng.pick(&stopped)) {
        (0..5, Some(task)) => Body::Retry(Retry {
            task_id: task.to_vec(),
            payload: rng.chance(2_000).then(|| vec![b'8'; rng.range(1, 40) as usize]),
            limits: if rng.chance(1_000) { tokens(rng.range(TASK_TOKENS, 40 * TASK_TOKENS)) } else { Vec::new() },
        }),
        (5..7, _) => Body::AnswerBudget(AnswerBudget {
            tenant: TENANT.into(),
            id: format!("b{}", rng.below(2)),
            question: 0,
            raise_by: if rng.chance(8_000) { tokens(rng.range(1, 4 * TASK_TOKENS)) } else { Vec::new() },
        }),
        // So small that it soon asks.
        _ => match budget_or_quota(rng) {
            Body::PutBudget(put) => {
                Body::PutBudget(PutBudget { asks: true, limits: tokens(rng.range(1, 6 * TASK_TOKENS)), ..put })
            }
            other => other,
        },
    }
}
