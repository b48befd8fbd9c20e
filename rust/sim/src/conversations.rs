//! The workload of the `Sessions` profile: the clients' operations on sessions, and the updates that turns report.

use codec::command::{Body, ConversationUpdate, DeleteConversation, Retry, Turn};

use crate::client::{Operation, TENANT, spec};
use crate::invariant::conversations::Conversations;
use crate::rng::Rng;

const SESSIONS: u64 = 6;

/// Returns the submit of a turn, the retry of a session's newest turn, or the deletion of a session.
pub(crate) fn operation(rng: &mut Rng, conversations: &Conversations) -> Operation {
    let session = format!("u{}", rng.below(SESSIONS));
    match (rng.below(20), conversations.newest(&session)) {
        (0, _) => {
            let command = DeleteConversation { tenant: TENANT.into(), id: session, create_revision: 0 };
            Operation::Write { body: Body::DeleteConversation(command) }
        }
        (1..9, Some(id)) => Operation::Write {
            body: Body::Retry(Retry { task_id: id.to_vec(), from_step: rng.below(2) as u32, ..Retry::default() }),
        },
        _ => {
            let when_busy = if rng.chance(4_000) { 0 } else { rng.range(1, 4) as i32 };
            let (tasks, turn) = (vec![spec(rng, true)], Some(Turn { session, when_busy }.into()));
            Operation::Submit { key: format!("turn-{}", rng.number()), body_hash: vec![1; 16], tasks, ids: Vec::new(), turn }
        }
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
