//! The workload of the `Sessions` profile: the clients' operations on sessions, and the updates that turns report.

use codec::command::{Body, ConversationUpdate, DeleteConversation, PutBudget, ResetBudget, Retry, Turn, UpdateConversation};

use crate::client::{Operation, TENANT, budget_or_quota, spec};
use crate::invariant::conversations::Conversations;
use crate::rng::Rng;

const SESSIONS: u64 = 6;

/// Returns the submit of a turn, the retry of a session's newest turn, or the deletion of a session.
pub(crate) fn operation(rng: &mut Rng, conversations: &Conversations) -> Operation {
    let session = format!("u{}", rng.below(SESSIONS));
    match (rng.below(20), conversations.newest(&session)) {
        (0, _) => {
            let command = DeleteConversation { tenant: TENANT.into(), id: session, ..DeleteConversation::default() };
            Operation::Write { body: Body::DeleteConversation(command) }
        }
        (1..9, Some(id)) => Operation::Write {
            body: Body::Retry(Retry { task_id: id.to_vec(), from_step: rng.below(2) as u32, ..Retry::default() }),
        },
        _ => {
            let when_busy = if rng.chance(4_000) { 0 } else { rng.range(1, 4) as i32 };
            let (tasks, turn) = (vec![spec(rng, true)], Some(Turn { session, when_busy, ..Turn::default() }.into()));
            Operation::Submit { key: format!("turn-{}", rng.number()), body_hash: vec![1; 16], tasks, ids: Vec::new(), turn }
        }
    }
}

/// Returns a command of the `Support` profile.
pub(crate) fn support(rng: &mut Rng) -> Body {
    let tenant = TENANT.to_owned();
    let id = format!("u{}", rng.below(SESSIONS));
    let item = rng.number().to_string().into_bytes();
    let update = match rng.below(20) {
        0 => return Body::DeleteConversation(DeleteConversation { tenant, id, force: true, create_revision: 0 }),
        1..3 => return Body::ResetBudget(ResetBudget { tenant, id: format!("b{}", rng.below(2)), ..ResetBudget::default() }),
        3..8 => return split(budget_or_quota(rng)),
        8..10 => *update(rng, &item),
        _ => ConversationUpdate { append: vec![item], ..ConversationUpdate::default() },
    };
    let idempotency_key = format!("update-{}", rng.number());
    Body::UpdateConversation(UpdateConversation { tenant, id, update: Some(update), idempotency_key, ..Default::default() })
}

fn split(body: Body) -> Body {
    match body {
        Body::PutBudget(put) => Body::PutBudget(PutBudget { split: true, ..put }),
        other => other,
    }
}

/// Returns an update that appends the attempt's result, and sometimes changes the state or removes items.
pub(crate) fn update(rng: &mut Rng, result: &[u8]) -> Box<ConversationUpdate> {
    Box::new(ConversationUpdate {
        state: rng.chance(5_000).then(|| result.to_vec()),
        append: vec![result.to_vec(); rng.range(1, 3) as usize],
        drop_last: u64::from(rng.chance(1_000)),
        keep_last: rng.chance(1_000).then(|| rng.below(4)),
    })
}
