//! Tests the mutants of the rules for slow and stalled nodes, on whole in-memory clusters.
#![allow(clippy::unwrap_used)]

#[path = "../../../rust/node/tests/support/mod.rs"]
#[allow(dead_code)]
mod cluster;
mod support;

use cluster::Cluster;
use codec::command::{Body, PutKey, RegisterAgent};
use codec::peer::Beat;
use node::Event;
use support::only_with;

/// Returns a cluster that has finished starting, its leader and a follower.
fn started() -> (Cluster, u64, u64) {
    let mut cluster = Cluster::new(3);
    let leader = cluster.elect();
    pass(&mut cluster, 1);
    (cluster, leader, leader % 3 + 1)
}

fn pass(cluster: &mut Cluster, seconds: u64) {
    (0..seconds * 100).for_each(|_| cluster.tick());
}

fn propose(cluster: &mut Cluster, at: u64) {
    let put = PutKey { tenant: "default".into(), key: "k".into(), value: b"1".to_vec(), ..PutKey::default() };
    cluster.propose(at, 1, vec![Body::PutKey(put)]);
}

/// Makes one write, and lets three seconds pass.
fn write(cluster: &mut Cluster, at: u64) {
    propose(cluster, at);
    pass(cluster, 3);
}

#[test]
fn slow_leader_keeps_leading_with_a_stalled_disk() {
    only_with("slow-leader-keeps-leading", || {
        let (mut cluster, leader, _) = started();
        cluster.sync_us.insert(leader, 1_000_000_000);
        write(&mut cluster, leader);
        cluster.leader() == Some(leader)
    });
}

#[test]
fn stalled_state_unnoticed_leaves_the_node_ready() {
    only_with("stalled-state-unnoticed", || {
        let (mut cluster, leader, follower) = started();
        cluster.applying_slowly.insert(follower);
        write(&mut cluster, leader);
        cluster.hosts[&follower].driver.view().lagging.is_empty()
    });
}

#[test]
fn slow_node_keeps_agents_on_a_stalled_follower() {
    only_with("slow-node-keeps-agents", || {
        let (mut cluster, leader, follower) = started();
        cluster.applying_slowly.insert(follower);
        write(&mut cluster, leader);
        !cluster.hosts[&follower].service.is_slow
    });
}

#[test]
fn equal_disks_count_as_slow_and_send_agents_away() {
    only_with("equal-disks-count-as-slow", || {
        let (mut cluster, leader, follower) = started();
        cluster.sync_us.extend((1..=3).map(|id| (id, 1_000_000)));
        cluster.sync_us.insert(follower, 1_600_000);
        propose(&mut cluster, leader);
        (0..300).any(|_| {
            cluster.tick();
            cluster.hosts[&follower].service.is_slow
        })
    });
}

#[test]
fn held_heartbeat_expires_its_agent() {
    only_with("held-heartbeat-expires", || {
        let (mut cluster, leader, _) = started();
        let agent = |id: &str| RegisterAgent { agent_id: id.into(), node_id: "n1".into(), ..RegisterAgent::default() };
        let register = |id: &str| vec![Body::RegisterAgent(agent(id))];
        cluster.propose(leader, 1, register("first"));
        pass(&mut cluster, 1);
        let agent_epoch = cluster.hosts[&leader].proposals[&1].1[0].agent_epoch;
        cluster.applying_slowly.extend(1..=3);
        cluster.propose(leader, 2, register("second"));
        pass(&mut cluster, 1);
        let beats = vec![Beat { token: 1, agent_id: "first".into(), agent_epoch, load_bp: Vec::new() }];
        cluster.step(leader, Event::Beats { beats, deadline_us: cluster.now_us + 400_000 });
        pass(&mut cluster, 5);
        cluster.catch_up();
        cluster.hosts[&leader].driver.view().live_agents == 1
    });
}

#[test]
fn heartbeat_waits_for_sync_and_costs_the_leader_its_quorum() {
    only_with("heartbeat-waits-for-sync", || {
        let (mut cluster, leader, _) = started();
        cluster.sync_us.extend((1..=3).map(|id| (id, 2_500_000)));
        write(&mut cluster, leader);
        cluster.leader() != Some(leader)
    });
}

#[test]
fn elections_never_lengthen_and_elect_nobody() {
    only_with("elections-never-lengthen", || {
        let (mut cluster, leader, _) = started();
        cluster.sync_us.extend((1..=3).map(|id| (id, 1_500_000)));
        cluster.down.insert(leader);
        pass(&mut cluster, 60);
        cluster.leader().is_none()
    });
}
