//! Tests each tenant's share of the cluster-wide limits, and the reserve that is kept for operators and small tenants.

use codec::command::*;
use codec::document::DocumentKind;
use codec::row::{TENANT_LABEL, key};
use codec::{Outcome, Refusal};
use machine::Machine;

use crate::common::{Cluster, id, spec};

fn document(kind: DocumentKind, tenant: &str, name: &str, value: &str) -> Body {
    let (tenant, name, value) = (tenant.into(), name.into(), value.into());
    Body::PutDocument(PutDocument { kind: kind as i32, tenant, name, value, ..PutDocument::default() })
}

/// Returns a command that creates the tenant's object number `number`, of the kind that `share` limits.
fn add(share: &str, tenant: &str, number: u64) -> Body {
    let (name, unique) = (format!("{number:064x}"), number + 1_000_000 * u64::from(tenant.bytes().next().unwrap_or(0)));
    let label = |key: &str, value: &str| vec![Label { key: key.into(), value: value.into() }];
    let submit = |task| Body::Submit(Submit { tenant: tenant.into(), tasks: vec![task], ..Submit::default() });
    match (share, tenant.to_owned()) {
        ("schedules", _) => document(DocumentKind::Schedule, tenant, &name, "{}"),
        ("templates", _) => document(DocumentKind::Template, tenant, &name, "{}"),
        ("quotas", tenant) => Body::PutQuota(PutQuota { tenant, id: name, concurrency: 1, ..PutQuota::default() }),
        ("budgets", tenant) => {
            let limits = vec![Amount { name: "tokens".into(), amount: 1 }];
            Body::PutBudget(PutBudget { tenant, id: name, limits, ..PutBudget::default() })
        }
        ("leases", tenant) => Body::GrantLease(GrantLease { tenant, id: name, ttl_ms: 1_000 }),
        ("locks", tenant) => {
            let owner = Some(LockOwner { name: "owner".into(), ..LockOwner::default() });
            Body::AcquireLock(AcquireLock { tenant, name, owner, ttl_ms: 1_000, ..AcquireLock::default() })
        }
        ("signals", tenant) => Body::SendSignal(SendSignal { tenant, name, value: b"1".to_vec() }),
        ("blobs", tenant) => Body::BeginBlob(BeginBlob { tenant, sha256: name, bytes: 1 }),
        ("agents", _) => {
            let (agent_id, node_id) = (format!("agent-{unique}"), "n1".into());
            Body::RegisterAgent(RegisterAgent { agent_id, node_id, labels: label(TENANT_LABEL, tenant), ..Default::default() })
        }
        ("live_tasks", _) => submit(spec(id(unique))),
        // Each task's labels count as ten bytes.
        ("label_bytes", _) => submit(TaskSpec { labels: label("ab", "cd"), ..spec(id(unique)) }),
        _ => panic!("unknown share: {share}"),
    }
}

fn outcome(cluster: &mut Cluster, body: Body) -> Outcome {
    cluster.run(vec![body]).outcomes.remove(0)
}

fn accepted(cluster: &mut Cluster, share: &str, tenant: &str, numbers: std::ops::Range<u64>) -> usize {
    let outcomes = cluster.run(numbers.map(|number| add(share, tenant, number)).collect()).outcomes;
    outcomes.iter().filter(|outcome| outcome.is_accepted()).count()
}

fn restart(cluster: &mut Cluster) {
    let loaded = Machine::load(&cluster.rows).expect("the rows load");
    assert_eq!(cluster.machine.difference(&loaded), None);
    cluster.machine = loaded;
}

#[test]
fn a_tenant_that_has_used_its_share_does_not_block_other_tenants() {
    let shares = ["schedules", "templates", "quotas", "budgets", "leases", "locks", "signals", "blobs", "agents", "live_tasks"];
    for (share, each) in shares.map(|share| (share, 1)).into_iter().chain([("label_bytes", 10)]) {
        let shares_of = |count: u64| format!(r#"{{"shares": {{"{share}": {}}}}}"#, count * each);
        let mut cluster = Cluster::new();
        cluster.run(vec![document(DocumentKind::Settings, "", "", &shares_of(3))]);
        assert_eq!(accepted(&mut cluster, share, "a", 0..5), 3, "{share}");
        restart(&mut cluster);
        let refused = outcome(&mut cluster, add(share, "a", 5));
        assert_eq!(refused.refusal(), Refusal::TenantLimit, "{share}");
        assert!(refused.detail.contains(&format!("shares.{share}")), "{}", refused.detail);
        assert_eq!(accepted(&mut cluster, share, "b", 0..5), 3, "{share}");

        cluster.run(vec![document(DocumentKind::Tenant, "", "a", &shares_of(4))]);
        assert_eq!(accepted(&mut cluster, share, "a", 5..8), 1, "a tenant's own share of {share} replaces the default");

        cluster.run(vec![document(DocumentKind::Tenant, "", "a", &shares_of(1))]);
        assert_eq!(accepted(&mut cluster, share, "a", 0..3), 3, "existing {share} can be updated even above the share");
        restart(&mut cluster);
    }
}

#[test]
fn deleted_and_expired_objects_free_the_share() {
    let mut cluster = Cluster::new();
    cluster.run(vec![document(DocumentKind::Settings, "", "", r#"{"shares": {"schedules": 1, "leases": 1, "locks": 1}}"#)]);
    let shares = ["schedules", "leases", "locks"];
    assert_eq!(shares.map(|share| accepted(&mut cluster, share, "a", 0..2)), [1; 3]);
    cluster.advance_ms(1_000);
    let due = cluster.machine.due(cluster.cluster_us, cluster.wall_us, 10).expect("the lease and the lock");
    let (kind, name) = (DocumentKind::Schedule as i32, format!("{:064x}", 0));
    cluster
        .run(vec![Body::Expire(due), Body::DeleteDocument(DeleteDocument { kind, tenant: "a".into(), name, condition: None })]);
    assert_eq!(shares.map(|share| accepted(&mut cluster, share, "a", 1..3)), [1; 3]);
    restart(&mut cluster);
}

#[test]
fn tenants_that_fill_the_cluster_leave_room_for_the_operator_and_for_a_new_tenant() {
    let mut cluster = Cluster::new();
    for tenant in ["a", "b", "c", "d"] {
        assert_eq!(accepted(&mut cluster, "schedules", tenant, 0..10_001), 10_000);
    }
    assert_eq!(accepted(&mut cluster, "schedules", "e", 0..500), 400);
    let refused = outcome(&mut cluster, add("schedules", "e", 500));
    assert_eq!(
        (refused.refusal(), &*refused.detail),
        (Refusal::TooMany, "the cluster has no room for more than 40000 schedules")
    );
    assert_eq!(accepted(&mut cluster, "schedules", "f", 0..1), 1);
    assert_eq!(accepted(&mut cluster, "templates", "a", 0..1), 1);
    for kind in [DocumentKind::Token, DocumentKind::Pause, DocumentKind::Tenant, DocumentKind::Settings] {
        assert!(outcome(&mut cluster, document(kind, "", "", "{}")).is_accepted(), "{kind:?}");
    }
}

#[test]
fn the_limits_in_the_settings_have_a_reserve_too() {
    let mut cluster = Cluster::new();
    cluster.run(vec![document(DocumentKind::Settings, "", "", r#"{"limits": {"live_tasks": 200, "agents": 200}}"#)]);
    for (share, refusal) in [("live_tasks", Refusal::LimitExceeded), ("agents", Refusal::TooMany)] {
        assert_eq!(accepted(&mut cluster, share, "a", 0..210), 200);
        assert_eq!(outcome(&mut cluster, add(share, "a", 210)).refusal(), refusal);
        assert_eq!(accepted(&mut cluster, share, "b", 0..5), 2);
    }
    assert_eq!(accepted(&mut cluster, "agents", "", 0..30), 18, "agents for all tenants may use the rest of the reserve");
}

#[test]
fn shares_apply_from_machine_version_8() {
    let mut cluster = Cluster::of_version(7);
    cluster.run(vec![document(DocumentKind::Settings, "", "", r#"{"shares": {"quotas": 1}}"#)]);
    assert_eq!(accepted(&mut cluster, "quotas", "a", 0..10_000), 10_000);
    assert_eq!(outcome(&mut cluster, add("quotas", "b", 0)).detail, "there are 10000 quotas");
    cluster.run(vec![Body::RaiseVersion(RaiseVersion { machine_version: 8 })]);
    assert_eq!(accepted(&mut cluster, "quotas", "b", 0..2), 1);
    assert_eq!(
        accepted(&mut cluster, "quotas", "a", 9_999..10_001),
        1,
        "an existing quota can be updated, but no new one can be added"
    );
    let stored = key::shared(codec::row::SharedKind::Quota, &key::tenant_scoped("a", ""));
    assert_eq!(cluster.rows.family(codec::row::Cf::Key).filter(|(key, _)| key.starts_with(&stored)).count(), 10_000);
}
