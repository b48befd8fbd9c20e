//! Checks that a transaction is applied either completely or not at all.

use codec::command::{Body, TxnStep};
use codec::row::EventKind;

use super::replay::Executed;
use super::{Check, broken};

pub fn command(executed: &Executed) -> Check {
    let Some(Body::Txn(txn)) = &executed.command.body else { return Ok(()) };
    let steps = txn.then.iter().filter_map(|operation| operation.step.as_ref());
    let puts = steps.filter(|step| matches!(step, TxnStep::Put(_))).count();
    let written = executed.events.iter().filter(|event| event.kind() == EventKind::KeyPut).count();
    let expected = if executed.outcome.is_accepted() && !executed.outcome.replayed { puts } else { 0 };
    // A duplicate of an earlier command returns the original outcome and writes nothing, which is also correct.
    if written == expected || executed.events.is_empty() && executed.outcome.revision < executed.revision {
        return Ok(());
    }
    let text = format!("transaction {} wrote {written} keys of {expected}", executed.revision);
    broken("a transaction happens whole", text)
}
