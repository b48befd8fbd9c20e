//! Tests that a cluster keeps working while disks are slow or stalled.

use codec::command::{Body, PutKey, RegisterAgent};
use codec::peer::Beat;
use codec::row::AgentStatus;
use node::{Event, ProposalEnd, Service};

use crate::support::Cluster;

const STALLED_US: u64 = 1_000_000_000;

fn put() -> Vec<Body> {
    vec![Body::PutKey(PutKey { tenant: "default".into(), key: "k".into(), value: b"1".to_vec(), ..PutKey::default() })]
}

/// Returns a cluster that has finished starting, its leader and a follower.
fn started() -> (Cluster, u64, u64) {
    let mut cluster = Cluster::new(3);
    let leader = cluster.elect();
    (0..100).for_each(|_| cluster.tick());
    (cluster, leader, leader % 3 + 1)
}

/// Makes 40 writes at uneven intervals, and returns how many were applied.
fn write_unevenly(cluster: &mut Cluster, at: u64) -> usize {
    for token in 1..=40 {
        cluster.propose(at, token, put());
        (0..token * 37 % 90).for_each(|_| cluster.tick());
    }
    cluster.until(15, "all outcomes", |c| c.hosts[&at].proposals.len() == 40);
    cluster.hosts[&at].proposals.values().filter(|(end, _)| *end == ProposalEnd::Applied).count()
}

#[test]
fn a_leader_with_a_stalled_disk_hands_over_once() {
    let (mut cluster, leader, follower) = started();
    let term = cluster.hosts[&leader].driver.view().term;
    cluster.sync_us.insert(leader, STALLED_US);
    cluster.propose(leader, 1, put());
    cluster.until(2, "another leader", |c| c.leader().is_some_and(|now| now != leader));
    assert_eq!(write_unevenly(&mut cluster, follower), 40);
    assert_eq!(cluster.hosts[&follower].driver.view().term, term + 1);
}

#[test]
fn disks_that_are_about_equally_slow_keep_their_leader() {
    for sync_us in [350_000, 700_000, 1_500_000] {
        let (mut cluster, leader, follower) = started();
        let term = cluster.hosts[&leader].driver.view().term;
        cluster.sync_us.extend((1..=3).map(|id| (id, sync_us)));
        cluster.sync_us.insert(leader, sync_us * 5 / 4);
        assert_eq!(write_unevenly(&mut cluster, follower), 40, "{sync_us}");
        assert_eq!(cluster.hosts[&follower].driver.view().term, term, "{sync_us}");
    }
}

#[test]
fn slow_disks_elect_a_successor() {
    for sync_us in [700_000, 1_500_000] {
        let (mut cluster, leader, follower) = started();
        cluster.sync_us.extend((1..=3).map(|id| (id, sync_us)));
        cluster.down.insert(leader);
        cluster.until(60, "a successor", |c| c.leader().is_some());
        assert_eq!(write_unevenly(&mut cluster, follower), 40, "{sync_us}");
    }
}

#[test]
fn a_leader_that_cannot_apply_expires_only_the_silent_agent() {
    let (mut cluster, leader, follower) = started();
    let register =
        |id: &str| Body::RegisterAgent(RegisterAgent { agent_id: id.into(), node_id: "n1".into(), ..Default::default() });
    cluster.propose(follower, 1, vec![register("alive"), register("silent")]);
    cluster.until(5, "two agents", |c| c.hosts[&follower].driver.view().live_agents == 2);
    let agent_epoch = cluster.hosts[&follower].proposals[&1].1[0].agent_epoch;
    // The leader holds heartbeats until it has applied every registration, and no other node is faster.
    cluster.applying_slowly.extend(1..=3);
    cluster.propose(follower, 2, vec![register("third")]);
    for token in 1..=10 {
        (0..100).for_each(|_| cluster.tick());
        let beats = vec![Beat { token, agent_id: "alive".into(), agent_epoch, load_bp: Vec::new() }];
        cluster.step(follower, Event::Beats { beats, deadline_us: cluster.now_us + 400_000 });
    }
    cluster.catch_up();
    let machine = cluster.hosts[&leader].apply.as_ref().expect("a machine").machine();
    let lost = machine.agents().filter(|(_, agent)| agent.status() == AgentStatus::Lost);
    assert_eq!(lost.map(|(id, _)| id.to_string()).collect::<Vec<_>>(), ["silent"]);
}

#[test]
fn a_leader_that_stops_applying_hands_over_once() {
    let (mut cluster, leader, follower) = started();
    let term = cluster.hosts[&leader].driver.view().term;
    cluster.applying_slowly.insert(leader);
    cluster.propose(follower, 100, put());
    cluster.until(2, "another leader", |c| c.leader().is_some_and(|now| now != leader));
    cluster.hosts.get_mut(&follower).expect("a host").proposals.clear();
    assert_eq!(write_unevenly(&mut cluster, follower), 40);
    assert_eq!(cluster.hosts[&follower].driver.view().term, term + 1);
}

#[test]
fn every_node_shows_a_stalled_follower_as_lagging_until_it_has_caught_up() {
    let (mut cluster, leader, follower) = started();
    let shown = |c: &Cluster| -> Vec<_> { (1..=3).map(|at| status_of(c, at, follower)).collect() };
    cluster.applying_slowly.insert(follower);
    cluster.propose(leader, 1, put());
    cluster.until(2, "a lagging node", |c| shown(c) == ["lagging"; 3]);
    let view = cluster.hosts[&leader].driver.view();
    assert_eq!((view.voters_healthy, view.has_quorum), (2, true));
    cluster.until(1, "refused requests", |c| c.hosts[&follower].service == Service { is_slow: true, is_stalled: true });
    cluster.catch_up();
    cluster.until(1, "a healthy node", |c| shown(c) == ["healthy"; 3]);
    assert_eq!(cluster.hosts[&follower].service, Service::default());
}

#[test]
fn a_follower_with_a_one_way_link_is_not_healthy() {
    for is_deaf in [true, false] {
        let (mut cluster, leader, follower) = started();
        let others = (1..=3).filter(|id| *id != follower);
        cluster.cut.extend(others.map(|other| if is_deaf { (other, follower) } else { (follower, other) }));
        cluster.until(4, "a node that is not ready", |c| !c.hosts[&follower].driver.view().lagging.is_empty());
        (0..200).for_each(|_| cluster.tick());
        assert_eq!(status_of(&cluster, follower, follower), "lagging");
        assert_eq!(cluster.hosts[&leader].driver.view().voters_healthy, 2);
    }
}

#[test]
fn equally_slow_disks_make_no_node_lag_and_raise_the_alert() {
    let (mut cluster, _, follower) = started();
    cluster.sync_us.extend((1..=3).map(|id| (id, 1_200_000)));
    for token in 1..=400 {
        cluster.propose(follower, token, put());
        (0..5).for_each(|_| cluster.tick());
        assert!(cluster.hosts.values().all(|host| host.driver.view().lagging.is_empty()), "after {token} writes");
    }
    let alerts = cluster.hosts[&follower].driver.view().alerts;
    assert!((1..=3).all(|id| alerts.iter().any(|text| text.contains(&format!("the log of n{id} ")))), "{alerts:?}");
}

/// Returns the status that the node `at` shows for the node `of`.
fn status_of(cluster: &Cluster, at: u64, of: u64) -> &'static str {
    cluster.hosts[&at].driver.view().members.iter().find(|member| member.raft_id == of).expect("a member").status
}
