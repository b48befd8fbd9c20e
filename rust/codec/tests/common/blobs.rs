//! Sample commands, rows and peer messages for blobs.

use codec::command::*;
use codec::peer::{BlobChunk, BlobRead, PeerBody};
use codec::row::*;

use super::sample::*;

fn blob_id() -> Option<BlobId> {
    Some(BlobId { tenant: text("default"), sha256: "ab".repeat(32), create_revision: 3 })
}

pub fn bodies() -> Vec<Body> {
    vec![
        Body::BeginBlob(BeginBlob { tenant: text("default"), sha256: "ab".repeat(32), bytes: 3 }),
        Body::ReportBlob(ReportBlob { id: blob_id(), raft_id: 2, copy: BlobCopy::InBucket as i32 }),
    ]
}

pub fn messages() -> [(&'static str, PeerBody); 2] {
    [
        ("blob_read", PeerBody::BlobRead(BlobRead { request: 1, id: blob_id(), offset: 3, bytes: 4 })),
        ("blob_chunk", PeerBody::BlobChunk(BlobChunk { request: 1, data: b"data".as_slice().into(), error: text("gone") })),
    ]
}

pub fn samples() -> Vec<Sample> {
    let blob = BlobRow {
        bytes: 1,
        create_revision: 2,
        stored: true,
        holders: vec![4, 5],
        in_bucket: true,
        references: 6,
        kept_until_cluster_us: 7,
        ended_references: 0,
    };
    vec![
        row_sample("blob_ended", BlobRow { ended_references: 8, ..blob.clone() }),
        row_sample("blob", blob),
        row_sample("blob_usage", BlobUsageRow { blobs: 1, bytes: 2 }),
        row_sample("blob_use", codec::row::BlobUseRow { references: 1 }),
        row_sample("task_blobs", codec::row::TaskRow { has_blobs: true, ..Default::default() }),
        row_sample(
            "pending_cancel",
            codec::row::PendingCancelRow { since_cluster_us: 1, kill_reason: text("killed"), grace_ms: 3 },
        ),
    ]
}
