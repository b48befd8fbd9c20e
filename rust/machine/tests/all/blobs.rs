//! Tests the life cycle of blobs, their limits, and the copies that cluster members must hold.

use codec::Refusal;
use codec::command::*;
use codec::document::DocumentKind;
use machine::limits::{BLOB_BYTES_MAX, BLOB_UNUSED_KEPT_US, BLOB_UPLOAD_KEPT_US};

use crate::common::blobs::{begin, blob, reference, report, store};
use crate::common::{Cluster, id, spec, submit};

fn refusal(cluster: &mut Cluster, body: Body) -> Refusal {
    cluster.run(vec![body]).outcomes[0].refusal()
}

fn reported(cluster: &mut Cluster, number: u64, raft_id: u64, copy: BlobCopy) -> Refusal {
    let body = report(cluster, number, raft_id, copy);
    refusal(cluster, body)
}

fn put(tenant: &str, value: Vec<u8>) -> Body {
    Body::PutKey(PutKey { tenant: tenant.into(), key: "k".into(), value, ..PutKey::default() })
}

fn wait(cluster: &mut Cluster, us: u64) {
    cluster.advance_ms(us / 1_000);
    let due = cluster.machine.due(cluster.cluster_us, cluster.wall_us, 100);
    cluster.run(due.map(Body::Expire).into_iter().collect());
    cluster.check();
}

#[test]
fn a_value_can_only_refer_to_a_stored_blob_of_its_own_tenant() {
    let mut cluster = Cluster::new();
    assert_eq!(refusal(&mut cluster, put("default", reference(1))), Refusal::UnknownBlob);
    cluster.run(vec![begin(1, 10)]);
    for raft_id in [1, 1, 77] {
        reported(&mut cluster, 1, raft_id, BlobCopy::OnNode);
        assert_eq!(
            refusal(&mut cluster, put("default", reference(1))),
            Refusal::UnknownBlob,
            "one voter and a non-member are not a majority"
        );
    }
    reported(&mut cluster, 1, 3, BlobCopy::OnNode);
    assert_eq!(refusal(&mut cluster, put("other", reference(1))), Refusal::UnknownBlob);
    assert_eq!(refusal(&mut cluster, put("default", reference(1))), Refusal::None);
    cluster.run(vec![begin(2, 10)]);
    reported(&mut cluster, 2, 1, BlobCopy::InBucket);
    assert_eq!(refusal(&mut cluster, put("default", reference(2))), Refusal::None);
    cluster.check();
}

#[test]
fn a_blob_outlives_its_upload_by_a_day_and_its_last_reference_by_an_hour() {
    let mut cluster = Cluster::new();
    (1..=2).for_each(|number| store(&mut cluster, number));
    let late = report(&cluster, 1, 3, BlobCopy::OnNode);
    cluster.run(vec![submit(TaskSpec { payload: reference(2), ..spec(id(1)) })]);
    wait(&mut cluster, BLOB_UPLOAD_KEPT_US - 1_000);
    assert!(blob(&cluster, 1).is_some());
    wait(&mut cluster, 1_000);
    assert!(blob(&cluster, 1).is_none() && blob(&cluster, 2).is_some());
    cluster.run(vec![begin(1, 10)]);
    assert_eq!(refusal(&mut cluster, late), Refusal::NotFound, "the report is about the earlier, deleted blob with this hash");
    cluster.run(vec![Body::Cancel(Cancel { task_id: id(1).to_vec(), kill: true, grace_ms: 0 })]);
    cluster.run(vec![Body::Retention(Retention { task_ids: vec![id(1).to_vec()], ..Retention::default() })]);
    wait(&mut cluster, BLOB_UNUSED_KEPT_US - 1_000);
    assert_eq!(blob(&cluster, 2).expect("it is kept").references, 0);
    wait(&mut cluster, 1_000);
    assert!(blob(&cluster, 2).is_none());
}

#[test]
fn one_tenants_blob_limit_does_not_affect_other_tenants() {
    let mut cluster = Cluster::new();
    assert_eq!(refusal(&mut cluster, begin(0, BLOB_BYTES_MAX + 1)), Refusal::Invalid);
    let value = br#"{"max_blob_bytes": 15}"#.to_vec();
    let (kind, name) = (DocumentKind::Tenant as i32, "default".into());
    cluster.run(vec![Body::PutDocument(PutDocument { kind, name, value, ..PutDocument::default() }), begin(0, 10)]);
    assert_eq!(refusal(&mut cluster, begin(1, 6)), Refusal::TenantLimit);
    assert_eq!(refusal(&mut cluster, begin(0, 15)), Refusal::None, "the size can be corrected until a copy is stored");
    let share = codec::document::Shares::<u64>::default().blobs;
    cluster.run((1..share).map(|number| begin(number, 0)).collect());
    assert_eq!(refusal(&mut cluster, begin(share, 0)), Refusal::TenantLimit);
    assert_eq!(refusal(&mut cluster, begin(1, 0)), Refusal::None, "an existing blob does not count again");
    let other = BeginBlob { tenant: "other".into(), sha256: "f".repeat(64), bytes: 100 };
    assert_eq!(refusal(&mut cluster, Body::BeginBlob(other)), Refusal::None);
}

#[test]
fn a_member_with_the_only_copy_is_not_removed() {
    let mut cluster = Cluster::new();
    store(&mut cluster, 1);
    reported(&mut cluster, 1, 2, BlobCopy::Missing);
    let remove = || Body::RemoveMember(RemoveMember { node_id: "n1".into(), alive: vec![1, 2, 3] });
    assert_eq!(refusal(&mut cluster, remove()), Refusal::WrongState);
    reported(&mut cluster, 1, 3, BlobCopy::OnNode);
    assert_eq!(refusal(&mut cluster, remove()), Refusal::None);
}

#[test]
fn a_lost_blob_rejects_new_references_but_blocks_nothing_else() {
    let mut cluster = Cluster::new();
    store(&mut cluster, 1);
    cluster.run(vec![put("default", reference(1))]);
    (1..=2).for_each(|raft_id| assert_eq!(reported(&mut cluster, 1, raft_id, BlobCopy::Missing), Refusal::None));
    assert_eq!(refusal(&mut cluster, submit(TaskSpec { payload: reference(1), ..spec(id(1)) })), Refusal::UnknownBlob);
    assert_eq!(
        refusal(&mut cluster, put("default", b"1".to_vec())),
        Refusal::None,
        "the key can be overwritten although its history refers to the lost blob"
    );
    cluster.check();
}

#[test]
fn a_name_that_looks_like_a_blob_reference_is_not_counted() {
    let mut cluster = Cluster::new();
    store(&mut cluster, 1);
    let lease = String::from_utf8(reference(1)).expect("text");
    cluster.run(vec![Body::GrantLease(GrantLease { tenant: "default".into(), id: lease.clone(), ttl_ms: 10_000 })]);
    let leased = PutKey { tenant: "default".into(), key: lease.clone(), value: b"1".to_vec(), lease, condition: None };
    assert_eq!(refusal(&mut cluster, Body::PutKey(leased)), Refusal::None);
    assert_eq!(blob(&cluster, 1).expect("stored").references, 0);
}

#[test]
fn a_blob_that_is_gone_from_the_bucket_is_lost_until_it_is_uploaded_again() {
    let mut cluster = Cluster::new();
    cluster.run(vec![begin(1, 10)]);
    reported(&mut cluster, 1, 1, BlobCopy::InBucket);
    cluster.run(vec![put("default", reference(1))]);
    let refer = || submit(TaskSpec { payload: reference(1), ..spec(id(1)) });
    reported(&mut cluster, 1, 1, BlobCopy::NotInBucket);
    assert_eq!(refusal(&mut cluster, refer()), Refusal::UnknownBlob);
    cluster.run(vec![begin(1, 10)]);
    reported(&mut cluster, 1, 1, BlobCopy::InBucket);
    assert_eq!(refusal(&mut cluster, refer()), Refusal::None);
    cluster.check();
}
