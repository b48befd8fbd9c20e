//! Tests whole clusters of drivers in memory: bootstrap, writes through followers, reads, leases and the loss of a leader.

use codec::TaskId;
use codec::command::{Amount, Body, Cancel, DrainAgent, GrantLease, PutDocument, PutKey, RegisterAgent, Submit, TaskSpec};
use codec::document::DocumentKind;
use codec::peer::Beat;
use codec::row::{Cf, Status};
use node::{Config, Event, ProposalEnd};

use crate::support::members::accept;
use crate::support::{Cluster, WALL_US};

fn put(key: &str) -> Body {
    Body::PutKey(PutKey { tenant: "default".into(), key: key.into(), value: b"1".to_vec(), ..PutKey::default() })
}

fn register(agent_id: &str) -> Body {
    let resources = vec![Amount { name: "slots".into(), amount: 1 }];
    Body::RegisterAgent(RegisterAgent { agent_id: agent_id.into(), node_id: "n1".into(), resources, ..RegisterAgent::default() })
}

#[test]
fn three_empty_nodes_bootstrap_and_every_node_takes_writes() {
    let mut cluster = Cluster::new(3);
    cluster.elect();
    for id in 1..=3 {
        cluster.propose(id, id, vec![put("a"), put("b")]);
        cluster.until(5, "an answer", |c| c.hosts[&id].proposals.contains_key(&id));
        let (end, outcomes) = &cluster.hosts[&id].proposals[&id];
        assert_eq!(*end, ProposalEnd::Applied);
        assert!(outcomes.iter().all(codec::Outcome::is_accepted));
        assert!(outcomes[0].revision < outcomes[1].revision);
    }
    cluster.until(5, "equal hashes", |c| {
        let mut hashes = c.hosts.values().map(|h| h.apply.as_ref().map(|a| (a.machine().applied_index(), a.machine().hash())));
        let first = hashes.next();
        hashes.all(|h| Some(h) == first)
    });
}

#[test]
fn a_write_sent_while_the_leader_is_down_is_applied_by_the_next_leader() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.elect();
    let other = (1..=3).find(|id| *id != leader).expect("three nodes");
    cluster.propose(other, 1, vec![put("warm")]);
    cluster.until(5, "a first answer", |c| c.hosts[&other].proposals.contains_key(&1));
    cluster.down.insert(leader);
    cluster.propose(other, 2, vec![put("a")]);
    assert!(!cluster.hosts[&other].proposals.contains_key(&2), "nobody leads");
    cluster.until(5, "an answer from the next leader", |c| c.hosts[&other].proposals.contains_key(&2));
    assert_eq!(cluster.hosts[&other].proposals[&2].0, ProposalEnd::Applied);
}

#[test]
fn a_follower_serves_linearizable_reads_unless_it_is_partitioned() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.elect();
    let other = (1..=3).find(|id| *id != leader).expect("three nodes");
    let deadline_us = cluster.now_us + 1_000_000;
    cluster.step(other, Event::ReadIndex { token: 9, deadline_us });
    cluster.until(2, "a read", |c| c.hosts[&other].reads.contains_key(&9));
    assert!(cluster.hosts[&other].reads[&9]);
    for id in 1..=3 {
        cluster.cut.insert((id, other));
        cluster.cut.insert((other, id));
    }
    let deadline_us = cluster.now_us + 1_000_000;
    cluster.step(other, Event::ReadIndex { token: 10, deadline_us });
    cluster.until(3, "the deadline", |c| c.hosts[&other].reads.contains_key(&10));
    assert!(!cluster.hosts[&other].reads[&10]);
}

#[test]
fn a_cut_off_leader_steps_down_and_extends_no_lease() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.elect();
    cluster.propose(leader, 1, vec![register("a")]);
    cluster.until(5, "a registration", |c| c.hosts[&leader].proposals.contains_key(&1));
    let agent_epoch = cluster.hosts[&leader].proposals[&1].1[0].agent_epoch;
    let beat = move |token| Beat { token, agent_id: "a".into(), agent_epoch, load_bp: vec![1, 2, 3] };
    let deadline_us = cluster.now_us + 400_000;
    cluster.step(leader, Event::Beats { beats: vec![beat(1)], deadline_us });
    cluster.until(2, "a beat's answer", |c| !c.hosts[&leader].beats.is_empty());
    assert_eq!(cluster.hosts[&leader].beats[0].lease_ms, 4_000);
    for id in 1..=3 {
        cluster.cut.insert((id, leader));
        cluster.cut.insert((leader, id));
    }
    for _ in 0..60 {
        cluster.tick();
    }
    let deadline_us = cluster.now_us + 400_000;
    cluster.step(leader, Event::Beats { beats: vec![beat(2)], deadline_us });
    cluster.until(2, "the second answer", |c| c.hosts[&leader].beats.len() == 2);
    assert_eq!(cluster.hosts[&leader].beats[1].lease_ms, 0);
    cluster.until(3, "step-down", |c| !c.hosts[&leader].driver.is_leader());
}

/// An agent sends one heartbeat. After that, its node only reports that the agent is connected. The lease must still expire.
#[test]
fn reporting_an_agent_as_connected_does_not_extend_its_lease() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.elect();
    let other = (1..=3).find(|id| *id != leader).expect("three nodes");
    cluster.propose(leader, 1, vec![register("a")]);
    cluster.until(5, "a registration", |c| c.hosts[&leader].proposals.contains_key(&1));
    let agent_epoch = cluster.hosts[&leader].proposals[&1].1[0].agent_epoch;
    let beat = move |token| Beat { token, agent_id: "a".into(), agent_epoch, load_bp: vec![1, 2, 3] };
    let deadline_us = cluster.now_us + 400_000;
    cluster.step(other, Event::Beats { beats: vec![beat(1)], deadline_us });
    cluster.until(2, "a beat's answer", |c| !c.hosts[&other].beats.is_empty());
    for _ in 0..450 {
        cluster.step(other, Event::Beats { beats: vec![beat(0)], deadline_us: 0 });
        cluster.tick();
    }
    assert_eq!(cluster.hosts[&leader].driver.view().live_agents, 0);
    assert_eq!(cluster.hosts[&other].beats.len(), 1, "connection reports get no response");
}

#[test]
fn a_lagging_leader_does_not_reject_heartbeats_of_a_new_agent() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.elect();
    let other = (1..=3).find(|id| *id != leader).expect("three nodes");
    cluster.propose(other, 1, vec![put("warm")]);
    cluster.until(5, "a first answer", |c| c.hosts[&other].proposals.contains_key(&1));
    cluster.applying_slowly.insert(leader);
    cluster.propose(other, 2, vec![register("a")]);
    cluster.until(5, "a registration", |c| c.hosts[&other].proposals.contains_key(&2));
    let agent_epoch = cluster.hosts[&other].proposals[&2].1[0].agent_epoch;
    let beat = Beat { token: 1, agent_id: "a".into(), agent_epoch, load_bp: Vec::new() };
    let deadline_us = cluster.now_us + 1_000_000;
    cluster.step(other, Event::Beats { beats: vec![beat], deadline_us });
    for _ in 0..20 {
        cluster.tick();
    }
    assert!(cluster.hosts[&other].beats.is_empty(), "the leader cannot know yet");
    cluster.catch_up();
    cluster.until(2, "the answer", |c| !c.hosts[&other].beats.is_empty());
    assert_eq!(cluster.hosts[&other].beats[0].lease_ms, 4_000);
}

#[test]
fn a_busy_leader_batches_commands_for_at_most_one_tick() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.elect();
    cluster.propose(leader, 1, vec![put("warm")]);
    cluster.until(5, "a first answer", |c| c.hosts[&leader].proposals.contains_key(&1));
    // The three nodes have just opened their proposers at the same time, which paces entries for a moment.
    (0..2).for_each(|_| cluster.tick());
    let first = cluster.hosts[&leader].driver.view().last_index;
    let entries = |c: &Cluster| c.hosts[&leader].driver.view().last_index - first;
    cluster.applying_slowly.insert(leader);
    let after_the_tick_us = cluster.now_us + 1_000;
    let driver = &mut cluster.hosts.get_mut(&leader).expect("the leader").driver;
    driver.observe_time(after_the_tick_us, WALL_US + after_the_tick_us);
    for token in 2..5 {
        cluster.propose(leader, token, vec![put("a")]);
    }
    assert_eq!(entries(&cluster), 1, "the first command is proposed, and the others wait for a batch");
    cluster.tick();
    assert_eq!(entries(&cluster), 2);
    cluster.propose(leader, 5, vec![put("a"); 64]);
    assert_eq!(entries(&cluster), 3, "a large batch is proposed at once");
    cluster.propose(leader, 6, vec![put("a")]);
    assert_eq!(entries(&cluster), 3);
    cluster.catch_up();
    assert_eq!(entries(&cluster), 4, "an idle leader proposes without waiting for a tick");
    cluster.until(1, "all answers", |c| (2..7).all(|token| c.hosts[&leader].proposals.contains_key(&token)));
}

#[test]
fn a_new_leader_delays_retention_for_30_seconds_even_if_timers_fire() {
    let mut cluster = Cluster::new(1);
    cluster.elect();
    let task = |id: u8, not_before_wall_us| {
        let spec = TaskSpec { id: vec![id; 16], task_type: "a".into(), not_before_wall_us, ..TaskSpec::default() };
        Body::Submit(Submit { tenant: "default".into(), tasks: vec![spec], ..Submit::default() })
    };
    let settings = PutDocument {
        kind: DocumentKind::Settings as i32,
        value: br#"{"retention":{"tasks_ms":1000}}"#.to_vec(),
        ..PutDocument::default()
    };
    accept(&mut cluster, 1, Body::PutDocument(settings));
    accept(&mut cluster, 1, task(1, 0));
    accept(&mut cluster, 1, Body::Cancel(Cancel { task_id: vec![1; 16], ..Cancel::default() }));
    // The first timer's entry advances cluster time, so the finished task is past its retention when the second timer fires.
    for (id, seconds) in [(2, 4), (3, 5)] {
        let at = WALL_US + cluster.now_us + seconds * 1_000_000;
        accept(&mut cluster, 1, task(id, at));
    }
    let last = TaskId::from_slice(&[3; 16]).expect("16 bytes");
    let live = |c: &Cluster| c.hosts[&1].apply.as_ref().and_then(|a| Some(a.machine().task(last)?.status()));
    cluster.until(6, "the timers", |c| live(c) == Some(Status::Ready));
    let kept = |c: &Cluster| c.hosts[&1].rows.0.keys().filter(|(cf, _)| *cf == Cf::Task).count();
    assert_eq!(kept(&cluster), 3, "retention must not run together with the timers");
    cluster.until(30, "retention", |c| kept(c) == 2);
}

#[test]
fn an_agent_without_heartbeats_is_lost_after_its_lease() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.elect();
    cluster.propose(leader, 1, vec![register("a")]);
    cluster.until(5, "a registration", |c| c.hosts[&leader].proposals.contains_key(&1));
    let registered_us = cluster.now_us;
    let lost = |c: &Cluster| {
        let machine = c.hosts[&leader].apply.as_ref().expect("applies").machine();
        machine.agent("a").is_none_or(|a| a.status() == codec::row::AgentStatus::Lost)
    };
    assert!(!lost(&cluster));
    cluster.until(6, "the agent's loss", lost);
    let took_ms = (cluster.now_us - registered_us) / 1_000;
    assert!((3_900..=4_200).contains(&took_ms), "lost after {took_ms} ms");
}

/// Returns a cluster of one node, with a registered agent and a three-second lease of keys. Neither lease is renewed.
fn with_leases() -> Cluster {
    let mut cluster = Cluster::new(1);
    cluster.elect();
    accept(&mut cluster, 1, register("a"));
    accept(&mut cluster, 1, Body::GrantLease(GrantLease { tenant: "default".into(), id: "l".into(), ttl_ms: 3_000 }));
    cluster
}

/// Returns whether the agent and the lease of [`with_leases`] are still there.
fn surviving(cluster: &Cluster) -> [bool; 2] {
    let (host, prefix) = (&cluster.hosts[&1], codec::row::key::all_shared(codec::row::SharedKind::Lease));
    let agent = host.apply.as_ref().and_then(|apply| apply.machine().agent("a"));
    let has_lease = host.rows.0.keys().any(|(cf, key)| *cf == Cf::Key && key.starts_with(&prefix));
    [agent.is_some_and(|agent| agent.status() == codec::row::AgentStatus::Up), has_lease]
}

#[test]
fn a_node_that_is_shutting_down_expires_nothing() {
    let mut cluster = with_leases();
    cluster.step(1, Event::Close);
    (0..1_000).for_each(|_| cluster.tick());
    accept(&mut cluster, 1, put("a request that was still open"));
    cluster.restart(1);
    (0..200).for_each(|_| cluster.tick());
    assert_eq!(surviving(&cluster), [true; 2]);
    cluster.until(3, "both expirations", |c| surviving(c) == [false; 2]);
}

#[test]
fn a_pause_of_the_leader_expires_nothing() {
    let mut cluster = with_leases();
    cluster.pass(20_000_000);
    (0..200).for_each(|_| cluster.tick());
    assert_eq!(surviving(&cluster), [true; 2]);
    cluster.until(3, "both expirations", |c| surviving(c) == [false; 2]);
}

#[test]
fn a_leader_hands_over_when_it_begins_to_shut_down() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.elect();
    accept(&mut cluster, leader, put("a"));
    cluster.step(leader, Event::Close);
    cluster.until(1, "another leader", |c| c.leader().is_some_and(|new| new != leader));
}

#[test]
fn changes_to_the_row_of_a_dead_agent_do_not_renew_its_lease() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.elect();
    accept(&mut cluster, leader, register("a"));
    let registered_us = cluster.now_us;
    for second in 1..=3 {
        cluster.until(2, "the next second", |c| c.now_us >= registered_us + second * 1_000_000);
        accept(
            &mut cluster,
            leader,
            Body::DrainAgent(DrainAgent { agent_id: "a".into(), drain: second != 2, is_lasting: false }),
        );
    }
    cluster.until(2, "the agent's loss", |c| c.hosts[&leader].driver.view().live_agents == 0);
}

#[test]
fn a_restarted_node_comes_back_with_its_log_and_catches_up() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.elect();
    let other = (1..=3).find(|id| *id != leader).expect("three nodes");
    cluster.propose(leader, 1, vec![put("a")]);
    cluster.until(5, "an answer", |c| c.hosts[&leader].proposals.contains_key(&1));
    cluster.down.insert(other);
    cluster.propose(leader, 2, vec![put("b")]);
    cluster.until(5, "an answer", |c| c.hosts[&leader].proposals.contains_key(&2));
    cluster.restart(other);
    let applied = |c: &Cluster, id: u64| c.hosts[&id].apply.as_ref().map_or(0, |a| a.machine().applied_index());
    cluster.until(5, "catching up", |c| applied(c, other) >= applied(c, leader));
    cluster.propose(other, 3, vec![put("c")]);
    cluster.until(5, "a write through it", |c| c.hosts[&other].proposals.contains_key(&3));
    assert_eq!(cluster.hosts[&other].proposals[&3].0, ProposalEnd::Applied);
}

#[test]
fn a_node_behind_the_log_gets_a_snapshot_and_completes_its_proposals() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.elect();
    let other = (1..=3).find(|id| *id != leader).expect("three nodes");
    cluster.propose(other, 1, vec![put("a")]);
    cluster.until(5, "an answer", |c| c.hosts[&other].proposals.contains_key(&1));
    cluster.down.insert(other);
    for token in 100..200 {
        cluster.propose(leader, token, vec![put("b")]);
        cluster.tick();
    }
    cluster.until(40, "a flush and a cut", |c| c.hosts[&leader].base.index > 50);
    cluster.down.remove(&other);
    cluster.propose(other, 2, vec![put("c")]);
    cluster.until(10, "an answer after the install", |c| c.hosts[&other].proposals.contains_key(&2));
    assert_eq!(cluster.hosts[&other].proposals[&2].0, ProposalEnd::Applied);
    assert_eq!(cluster.hosts[&other].installs, 1);
    let hash = |c: &Cluster, id: u64| c.hosts[&id].apply.as_ref().map(|a| (a.machine().applied_index(), a.machine().hash()));
    cluster.until(5, "equal hashes", |c| hash(c, leader) == hash(c, other));
}

#[test]
fn a_lack_of_disk_space_counts_if_it_was_reported_before_the_cluster_formed() {
    for is_low in [false, true] {
        let mut cluster = Cluster::unconnected(3, |config| Config { keep_bytes: 500, ..config });
        (1..=3).for_each(|at| cluster.step(at, Event::DiskSpace { is_low }));
        cluster.connect_all();
        let leader = cluster.elect();
        let behind = (1..=3).find(|id| *id != leader).expect("three nodes");
        accept(&mut cluster, leader, put("a"));
        let needed = cluster.hosts[&behind].log.last().expect("an entry").index;
        cluster.down.insert(behind);
        for token in 100..200 {
            cluster.propose(leader, token, vec![put("b")]);
            cluster.tick();
        }
        cluster.step(leader, Event::TakeSnapshot { token: 1 });
        assert_eq!(cluster.hosts[&leader].base.index > needed, is_low);
    }
}

#[test]
fn a_cluster_without_writes_deletes_a_task_when_its_retention_ends() {
    let mut cluster = Cluster::new(1);
    let (leader, id) = (cluster.elect(), TaskId([7; 16]));
    let value = br#"{"retention":{"tasks_ms":40000}}"#.to_vec();
    accept(&mut cluster, leader, Body::PutDocument(PutDocument { value, ..PutDocument::default() }));
    let tasks = vec![TaskSpec { id: id.to_vec(), task_type: "t".into(), ..TaskSpec::default() }];
    accept(&mut cluster, leader, Body::Submit(Submit { tenant: "default".into(), tasks, ..Submit::default() }));
    accept(&mut cluster, leader, Body::Cancel(Cancel { task_id: id.to_vec(), ..Cancel::default() }));
    let ended_us = cluster.now_us;
    cluster.until(42, "the deletion", |c| !c.hosts[&leader].rows.0.contains_key(&(Cf::Task, id.to_vec())));
    assert!(cluster.now_us > ended_us + 39_000_000);
}

#[test]
fn a_single_node_leads_at_once() {
    let mut cluster = Cluster::new(1);
    cluster.elect();
    cluster.propose(1, 1, vec![put("a")]);
    cluster.until(5, "an answer", |c| c.hosts[&1].proposals.contains_key(&1));
}

/// All nodes restart after bootstrapping but before the first log entry. Cluster time must still start at the bootstrap time. If
/// it started near 0, the next leader's timestamps would be 50 years later and expire every timer and retention period.
/// Regression test for `sim --seed 25 --profile agents`.
#[test]
fn cluster_time_starts_at_the_bootstrap_time_even_after_a_restart() {
    let mut cluster = Cluster::new(3);
    for id in 1..=3 {
        cluster.restart(id);
    }
    let leader = cluster.elect();
    cluster.propose(leader, 1, vec![put("a")]);
    cluster.until(5, "an answer", |c| c.hosts[&leader].proposals.contains_key(&1));
    let begun_us = cluster.hosts[&leader].identity.bootstrap.as_ref().expect("a first configuration").wall_us;
    let machine = cluster.hosts[&leader].apply.as_ref().expect("a machine").machine();
    assert!(machine.cluster_us() >= begun_us, "{} is before {begun_us}", machine.cluster_us());
}
