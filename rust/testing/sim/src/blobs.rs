//! Generates the blob commands of clients and nodes. Blob contents are not simulated, so a node has a blob if the log says it
//! does.

use codec::blob::REFERENCE;
use codec::command::{BeginBlob, BlobCopy, BlobId, Body, ReportBlob, TxnStep};

use crate::client::{Operation, TENANT};
use crate::invariant::blobs::rows_of;
use crate::invariant::replay::Replay;
use crate::rng::Rng;

/// Number of distinct blobs in a simulation. It is small so that different commands often act on the same blob.
const BLOBS: u64 = 4;

/// Returns a random command that either starts a blob upload or reports that a node or the bucket now has a copy of the blob.
pub(crate) fn upload_step(rng: &mut Rng, replay: &Replay) -> Body {
    let (tenant, sha256) = (TENANT.to_owned(), format!("{:064x}", rng.below(BLOBS)));
    let Some(row) = rows_of(&replay.rows).remove(&sha256).filter(|_| rng.chance(9_000)) else {
        return Body::BeginBlob(BeginBlob { tenant, sha256, bytes: 10 });
    };
    let raft_id = rng.pick(&replay.machine().configuration().voters).copied().unwrap_or_default();
    let copy = if rng.chance(300) { BlobCopy::InBucket } else { BlobCopy::OnNode } as i32;
    Body::ReportBlob(ReportBlob { id: Some(BlobId { tenant, sha256, create_revision: row.create_revision }), raft_id, copy })
}

/// Adds a reference to a stored blob to about half of an operation's values.
pub(crate) fn refer(rng: &mut Rng, replay: &Replay, operation: &mut Operation) {
    let values: Vec<&mut Vec<u8>> = match operation {
        Operation::Submit { tasks, .. } => tasks.iter_mut().map(|task| &mut task.payload).collect(),
        Operation::Write { body: Body::PutKey(put) } => vec![&mut put.value],
        Operation::Write { body: Body::Txn(txn) } => {
            let steps = txn.then.iter_mut().filter_map(|operation| operation.step.as_mut());
            steps.filter_map(|step| if let TxnStep::Put(put) = step { Some(&mut put.value) } else { None }).collect()
        }
        _ => return,
    };
    let stored: Vec<String> = rows_of(&replay.rows).into_iter().filter(|(_, row)| row.stored).map(|(name, _)| name).collect();
    for value in values {
        if let Some(sha256) = rng.pick(&stored).filter(|_| rng.chance(5_000)) {
            value.extend_from_slice(format!("{{{REFERENCE}{sha256}\"}}").as_bytes());
        }
    }
}
