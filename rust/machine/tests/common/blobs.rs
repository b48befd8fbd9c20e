//! Test helpers that create blobs and check their reference counts against the rows.

use std::collections::BTreeMap;

use codec::blob::{REFERENCE, references};
use codec::command::{BeginBlob, BlobCopy, BlobId, Body, ReportBlob};
use codec::row::{self, BlobRow, BlobUsageRow, Cf, SharedKind, key};

use super::Cluster;

pub fn sha256(number: u64) -> String {
    format!("{number:064x}")
}

pub fn reference(number: u64) -> Vec<u8> {
    format!("{{{REFERENCE}{}\"}}", sha256(number)).into_bytes()
}

pub fn begin(number: u64, bytes: u64) -> Body {
    Body::BeginBlob(BeginBlob { tenant: "default".into(), sha256: sha256(number), bytes })
}

pub fn report(cluster: &Cluster, number: u64, raft_id: u64, copy: BlobCopy) -> Body {
    let create_revision = blob(cluster, number).map_or(0, |row| row.create_revision);
    let id = Some(BlobId { tenant: "default".into(), sha256: sha256(number), create_revision });
    Body::ReportBlob(ReportBlob { id, raft_id, copy: copy as i32 })
}

/// Stores a 10-byte blob on nodes 1 and 2.
pub fn store(cluster: &mut Cluster, number: u64) {
    cluster.run(vec![begin(number, 10)]);
    let reports = [1, 2].map(|raft_id| report(cluster, number, raft_id, BlobCopy::OnNode));
    cluster.run(reports.into());
}

pub fn blob(cluster: &Cluster, number: u64) -> Option<BlobRow> {
    let row_key = key::shared(SharedKind::Blob, &key::tenant_scoped("default", &sha256(number)));
    cluster.rows.0.get(&(Cf::Key, row_key)).map(|value| row::decode(value).expect("a row"))
}

/// Checks that each blob's reference count matches the rows that refer to it, and that no row refers to a deleted blob.
pub fn check(cluster: &Cluster) {
    let mut found: BTreeMap<&str, u64> = BTreeMap::new();
    for (_, value) in cluster.rows.family(Cf::Value).chain(cluster.rows.family(Cf::Key)) {
        references(value).into_iter().for_each(|sha256| *found.entry(sha256).or_default() += 1);
    }
    let mut of_ended: BTreeMap<&str, u64> = BTreeMap::new();
    for (row_key, value) in cluster.rows.family(Cf::Value).filter(|(_, value)| codec::blob::may_refer(value)) {
        let task = cluster.row(codec::TaskId::from_slice(&row_key[..16]).expect("an id")).expect("a task");
        let counted = references(value).into_iter().filter(|_| task.status().ended() && task.has_blobs);
        counted.for_each(|sha256| *of_ended.entry(sha256).or_default() += 1);
    }
    let (prefix, mut used) = (key::shared(SharedKind::Blob, &key::tenant_scoped("default", "")), BlobUsageRow::default());
    for (row_key, value) in cluster.rows.family(Cf::Key).filter(|(row_key, _)| row_key.starts_with(&prefix)) {
        let (sha256, blob) =
            (std::str::from_utf8(&row_key[prefix.len()..]).expect("text"), row::decode::<BlobRow>(value).expect("a row"));
        assert_eq!(blob.references, found.remove(sha256).unwrap_or(0), "references of {sha256}");
        assert_eq!(blob.ended_references, of_ended.remove(sha256).unwrap_or(0), "references of ended tasks to {sha256}");
        (used.blobs, used.bytes) = (used.blobs + 1, used.bytes + blob.bytes);
    }
    assert!(found.is_empty(), "rows refer to blobs that are gone: {found:?}");
    let usage = cluster.rows.0.get(&(Cf::Key, key::shared(SharedKind::BlobUsage, &key::tenant_scoped("default", ""))));
    assert_eq!(usage.map(|value| row::decode::<BlobUsageRow>(value).expect("a row")).unwrap_or_default(), used);
}
