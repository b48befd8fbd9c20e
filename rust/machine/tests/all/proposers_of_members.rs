//! A node's proposer ends when the node is removed, so adding and removing many nodes does not exhaust the proposer limit.

use codec::command::{AddMember, AdmitMember, Body, OpenProposer, PutKey, RemoveMember, SettleMember};
use codec::row::{Cf, MemberRole, MemberState};
use codec::{Command, Refusal};
use machine::limits::PROPOSERS_MAX;

use crate::common::Cluster;

fn put() -> Body {
    Body::PutKey(PutKey { tenant: "default".into(), key: "k".into(), value: b"1".to_vec(), ..PutKey::default() })
}

/// Adds a node, opens a proposer for it, writes a key and removes the node again.
fn passes_through(cluster: &mut Cluster, raft_id: u64) {
    let node_id = format!("m{raft_id}");
    let alive = vec![1, 2, 3];
    let settle = |state: MemberState| {
        let (state, role) = (state as i32, MemberRole::Learner as i32);
        Body::SettleMember(SettleMember { node_id: format!("m{raft_id}"), raft_id, state, role })
    };
    let address = "host:1".into();
    let role = MemberRole::Learner as i32;
    cluster.run(vec![
        Body::AddMember(AddMember { node_id: node_id.clone(), address, role, alive: alive.clone() }),
        Body::AdmitMember(AdmitMember { node_id: node_id.clone(), raft_id, retires: 0 }),
        settle(MemberState::Joining),
    ]);
    let open = Body::OpenProposer(OpenProposer { node_id: node_id.clone() });
    let mut commands = vec![Command { proposer: raft_id, body: Some(open), ..Command::default() }];
    commands.push(Command { proposer: raft_id, sequence: 1, resolved_below: 1, term: 0, body: Some(put()) });
    let applied = cluster.apply(commands);
    assert!(applied.outcomes.iter().all(codec::Outcome::is_accepted), "{:?}", applied.outcomes);
    let applied = cluster.run(vec![Body::RemoveMember(RemoveMember { node_id, alive }), settle(MemberState::Leaving)]);
    assert!(applied.outcomes.iter().all(codec::Outcome::is_accepted), "{:?}", applied.outcomes);
}

#[test]
fn the_proposer_of_a_removed_node_is_rejected() {
    let mut cluster = Cluster::new();
    passes_through(&mut cluster, 1_000);
    let late = Command { proposer: 1_000, sequence: 2, resolved_below: 1, term: 0, body: Some(put()) };
    let applied = cluster.apply(vec![late]);
    assert_eq!(applied.outcomes[0].refusal, Refusal::ProposerUnknown as i32);
    cluster.check();
    cluster.check_replay();
}

#[test]
fn removed_nodes_do_not_use_up_the_proposer_limit() {
    let mut cluster = Cluster::new();
    for raft_id in 1_000..1_000 + PROPOSERS_MAX as u64 + 50 {
        passes_through(&mut cluster, raft_id);
    }
    assert!(cluster.rows.family(Cf::Proposer).count() <= 2 * PROPOSERS_MAX);
    cluster.check();
    cluster.check_replay();
}
