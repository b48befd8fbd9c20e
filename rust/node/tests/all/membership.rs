//! Tests membership changes (adding, removing and replacing nodes), including failures in the middle of a change.
//!
//! A Raft id identifies a data directory. A replaced node keeps its name but gets a new directory, and so a new Raft id. The
//! simulated network only delivers messages on connections that a driver has asked to dial.

use std::collections::BTreeSet;

use codec::Refusal;
use codec::command::{BeginBlob, BlobId, Body, ReportBlob};
use codec::row::{MemberRole, MemberState};
use node::Event;

use crate::support::Cluster;
use crate::support::members::{accept, active, add, ask, begun, converged, grown, joint, put, remove, replace, row, voters};

#[test]
fn a_cluster_grows_to_five_and_shrinks_to_three_while_accepting_writes() {
    let (mut cluster, _) = begun(3);
    grown(&mut cluster, 4, MemberRole::Voter);
    grown(&mut cluster, 5, MemberRole::Voter);
    let leader = cluster.elect();
    assert_eq!(voters(&cluster, leader), [1, 2, 3, 4, 5]);
    converged(&mut cluster);
    accept(&mut cluster, 5, put("through the new one"));
    for name in ["n1", "n2"] {
        let leader = cluster.elect();
        accept(&mut cluster, leader, remove(name));
        cluster.until(20, "a member less", |c| c.leader().is_some_and(|l| row(c, l, name).is_none()));
    }
    let leader = cluster.elect();
    assert_eq!(voters(&cluster, leader), [3, 4, 5]);
    cluster.until(5, "the removed stop", |c| c.hosts[&1].halted.is_some() && c.hosts[&2].halted.is_some());
    accept(&mut cluster, 5, put("still there"));
    converged(&mut cluster);
}

#[test]
fn a_new_node_votes_only_when_it_has_the_blobs_that_were_stored_before_it_came() {
    let (mut cluster, leader) = begun(3);
    let stored = |cluster: &mut Cluster, digit: &str| {
        let (tenant, sha256) = ("default".to_owned(), digit.repeat(64));
        let begin = BeginBlob { tenant: tenant.clone(), sha256: sha256.clone(), bytes: 1 };
        let id = Some(BlobId { tenant, sha256, create_revision: ask(cluster, leader, Body::BeginBlob(begin)).revision });
        let report = move |raft_id| Body::ReportBlob(ReportBlob { id: id.clone(), raft_id, ..ReportBlob::default() });
        (1..=2).for_each(|raft_id| accept(cluster, leader, report(raft_id)));
        report(4)
    };
    let fetched = [stored(&mut cluster, "b"), stored(&mut cluster, "a")];
    grown(&mut cluster, 4, MemberRole::Learner);
    accept(&mut cluster, leader, add("n4", MemberRole::Voter));
    stored(&mut cluster, "c");
    for report in fetched {
        let until_us = cluster.now_us + 3_000_000;
        cluster.until(5, "it has had time", |c| c.now_us >= until_us);
        assert_eq!(voters(&cluster, leader), [1, 2, 3]);
        accept(&mut cluster, 4, report);
    }
    cluster.until(5, "it votes", |c| active(c, leader, "n4", MemberRole::Voter));
}

#[test]
fn a_new_leaders_name_is_reported_once_its_admission_is_applied() {
    let (mut cluster, leader) = begun(3);
    let late = (1..=3).find(|id| *id != leader).expect("three nodes");
    cluster.applying_slowly.insert(late);
    grown(&mut cluster, 4, MemberRole::Voter);
    let deadline_us = cluster.now_us + 5_000_000;
    cluster.step(leader, Event::TransferLeader { token: 9, to: Some("n4".into()), deadline_us });
    cluster.until(5, "the new member leads", |c| c.leader() == Some(4));
    cluster.until(5, "it is heard", |c| c.hosts[&late].leader.as_deref() != Some(&format!("n{leader}")));
    assert_eq!(cluster.hosts[&late].leader, None, "the node has not yet applied the entry with the leader's name");
    cluster.catch_up();
    cluster.until(1, "its name", |c| c.hosts[&late].leader.as_deref() == Some("n4"));
}

#[test]
fn an_invitation_waits_for_the_node_and_reports_its_progress() {
    let (mut cluster, leader) = begun(3);
    accept(&mut cluster, leader, add("n4", MemberRole::Learner));
    let deadline_us = cluster.now_us + 1_000_000;
    cluster.step(leader, Event::AwaitMember { token: 1, node_id: "n4".into(), deadline_us });
    cluster.until(3, "the deadline", |c| c.told.contains_key(&(leader, 1)));
    assert_eq!(cluster.told[&(leader, 1)], (false, "waiting for the node to respond at n4:1".into()));
    let deadline_us = cluster.now_us + 20_000_000;
    cluster.step(leader, Event::AwaitMember { token: 2, node_id: "n4".into(), deadline_us });
    cluster.add_directory(4, "n4", 3);
    cluster.until(10, "the new member", |c| c.told.contains_key(&(leader, 2)));
    assert_eq!(cluster.told[&(leader, 2)], (true, "learner".into()));
    converged(&mut cluster);
}

#[test]
fn another_directory_does_not_take_a_members_place_unasked() {
    let (mut cluster, leader) = begun(3);
    let lost = (1..=3).find(|id| *id != leader).expect("three nodes");
    cluster.stop(lost);
    cluster.add_directory(20, &format!("n{lost}"), 3);
    for _ in 0..500 {
        cluster.tick();
    }
    let view = cluster.hosts[&20].driver.view();
    assert!(view.waiting.contains("cluster replace"), "{}", view.waiting);
    assert_eq!(view.cluster_id, 0);
}

#[test]
fn one_command_replaces_a_lost_node_while_another_node_is_down() {
    let (mut cluster, _) = begun(3);
    grown(&mut cluster, 4, MemberRole::Voter);
    grown(&mut cluster, 5, MemberRole::Voter);
    let leader = cluster.elect();
    let others: Vec<u64> = (1..=5).filter(|id| *id != leader).collect();
    let (lost, away) = (others[0], others[1]);
    let name = format!("n{lost}");
    let alive = ask(&mut cluster, leader, replace(&name));
    assert_eq!(alive.refusal, Refusal::MemberAlive as i32, "{}", alive.detail);
    cluster.stop(lost);
    cluster.stop(away);
    cluster.add_directory(20, &name, 3);
    for _ in 0..200 {
        cluster.tick();
    }
    accept(&mut cluster, leader, replace(&name));
    cluster.until(20, "the place taken", |c| c.leader().is_some_and(|l| active(c, l, &name, MemberRole::Voter)));
    let now = cluster.elect();
    let mut expected: Vec<u64> = (1..=5).filter(|id| *id != lost).chain([20]).collect();
    expected.sort_unstable();
    assert_eq!(voters(&cluster, now), expected, "five voters as before");
    cluster.resume(away);
    converged(&mut cluster);
    accept(&mut cluster, 20, put("through the new directory"));
}

/// A node has found its data directory damaged, moved it aside and chosen a new Raft id.
#[test]
fn a_node_that_retired_its_directory_rejoins_without_an_operator() {
    let (mut cluster, leader) = begun(3);
    let damaged = (1..=3).find(|id| *id != leader).expect("three nodes");
    let name = format!("n{damaged}");
    cluster.stop(damaged);
    cluster.add_directory(20, &name, 3);
    cluster.links.as_mut().expect("a cluster that dials").retired.insert(20, vec![damaged]);
    let taken = |c: &Cluster| row(c, leader, &name).is_some_and(|m| m.raft_id == 20 && m.state == MemberState::Active);
    cluster.until(20, "its place", taken);
    assert_eq!(voters(&cluster, leader).len(), 3);
    converged(&mut cluster);
}

#[test]
fn a_replaced_directory_that_returns_is_stopped_without_an_election() {
    let (mut cluster, leader) = begun(3);
    let lost = (1..=3).find(|id| *id != leader).expect("three nodes");
    let name = format!("n{lost}");
    cluster.stop(lost);
    cluster.add_directory(20, &name, 3);
    for _ in 0..200 {
        cluster.tick();
    }
    accept(&mut cluster, leader, replace(&name));
    cluster.until(20, "the place taken", |c| c.leader().is_some_and(|l| active(c, l, &name, MemberRole::Voter)));
    let term = cluster.hosts[&leader].driver.view().term;
    cluster.resume(lost);
    cluster.until(10, "the old directory stops", |c| c.hosts[&lost].halted.is_some());
    assert!(cluster.hosts[&lost].halted.as_ref().is_some_and(|why| why.contains("was removed from cluster")));
    assert_eq!(cluster.hosts[&leader].driver.view().term, term, "the old directory must not cause an election");
    converged(&mut cluster);
}

#[test]
fn a_removed_node_that_heard_nothing_of_it_cannot_disturb() {
    let (mut cluster, leader) = begun(3);
    let gone = (1..=3).find(|id| *id != leader).expect("three nodes");
    for id in (1..=3).filter(|id| *id != gone) {
        cluster.cut.insert((id, gone));
        cluster.cut.insert((gone, id));
    }
    accept(&mut cluster, leader, remove(&format!("n{gone}")));
    cluster.until(20, "its removal", |c| c.leader().is_some_and(|l| row(c, l, &format!("n{gone}")).is_none()));
    let term = cluster.hosts[&leader].driver.view().term;
    // The removed node keeps campaigning while it is partitioned, and returns with the old configuration.
    for _ in 0..1_000 {
        cluster.tick();
    }
    cluster.cut.clear();
    cluster.until(10, "it stops", |c| c.hosts[&gone].halted.is_some());
    assert_eq!((cluster.leader(), cluster.hosts[&leader].driver.view().term), (Some(leader), term));
    converged(&mut cluster);
}

/// A leader is paused while its successor admits a new member. When it wakes, it connects to that member before it learns that it
/// is no longer the leader.
#[test]
fn a_deposed_leader_does_not_stop_a_member_that_its_successor_admitted() {
    let (mut cluster, asleep) = begun(3);
    // The leader invites n4 so that it will dial n4 later. One more tick establishes its leadership.
    accept(&mut cluster, asleep, add("n4", MemberRole::Voter));
    cluster.tick();
    cluster.stop(asleep);
    cluster.add_directory(4, "n4", 3);
    cluster.until(20, "a new member", |c| c.leader().is_some_and(|l| active(c, l, "n4", MemberRole::Voter)));
    assert!(cluster.hosts[&asleep].driver.is_leader(), "the paused node still believes that it is the leader");
    assert!(row(&cluster, asleep, "n4").is_some_and(|m| m.raft_id == 0), "the paused node does not know the Raft id of n4");
    cluster.wake(asleep);
    cluster.until(10, "it follows", |c| active(c, asleep, "n4", MemberRole::Voter));
    assert_eq!(cluster.hosts[&4].halted, None);
    converged(&mut cluster);
}

#[test]
fn a_removed_leader_transfers_leadership_first() {
    let (mut cluster, leader) = begun(3);
    let before = cluster.hosts[&leader].driver.view().term;
    accept(&mut cluster, leader, remove(&format!("n{leader}")));
    cluster.until(10, "another leader", |c| c.leader().is_some_and(|l| l != leader));
    let next = cluster.elect();
    assert_eq!(cluster.hosts[&next].driver.view().term, before + 1, "leadership must move in a single term");
    cluster.until(10, "the removal", |c| voters(c, next).len() == 2);
    cluster.until(10, "the old leader stops", |c| c.hosts[&leader].halted.is_some());
    accept(&mut cluster, next, put("after it"));
    converged(&mut cluster);
}

/// Raft's quorum check resets the record of active peers twice a second. Wherever the removal falls in that cycle, the leader
/// must find an active successor.
#[test]
fn a_removed_leader_finds_a_successor_at_any_point_of_the_quorum_check() {
    for moment in 0..50 {
        let (mut cluster, leader) = begun(3);
        for _ in 0..moment {
            cluster.tick();
        }
        accept(&mut cluster, leader, remove(&format!("n{leader}")));
        cluster.until(3, &format!("another leader, moment {moment}"), |c| c.leader().is_some_and(|l| l != leader));
    }
}

#[test]
fn a_removal_that_would_lose_the_quorum_is_rejected_and_names_the_node() {
    let (mut cluster, leader) = begun(3);
    let others: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
    cluster.stop(others[0]);
    for _ in 0..200 {
        cluster.tick();
    }
    let refused = ask(&mut cluster, leader, remove(&format!("n{}", others[1])));
    assert_eq!(refused.refusal, Refusal::WouldLoseQuorum as i32);
    assert!(refused.detail.contains(&format!("does not hear n{}", others[0])), "{}", refused.detail);
    accept(&mut cluster, leader, remove(&format!("n{}", others[0])));
    cluster.until(20, "the dead one is gone", |c| row(c, leader, &format!("n{}", others[0])).is_none());
    assert_eq!(voters(&cluster, leader).len(), 2);
    let refused = ask(&mut cluster, leader, remove(&format!("n{}", others[0])));
    assert_eq!(refused.refusal, Refusal::NotFound as i32);
}

#[test]
fn a_learner_replaces_a_voter_that_stays_unreachable() {
    let (mut cluster, leader) = begun(3);
    grown(&mut cluster, 4, MemberRole::Learner);
    let dead = (1..=3).find(|id| *id != leader).expect("three nodes");
    cluster.stop(dead);
    cluster.until(70, "the spare votes", |c| active(c, leader, "n4", MemberRole::Voter));
    assert!(voters(&cluster, leader).contains(&4) && !voters(&cluster, leader).contains(&dead));
    assert_eq!(voters(&cluster, leader).len(), 3);
    cluster.resume(dead);
    cluster.until(10, "the silent one is a spare now", |c| active(c, leader, &format!("n{dead}"), MemberRole::Learner));
    converged(&mut cluster);
}

#[test]
fn a_short_outage_does_not_replace_a_voter() {
    let (mut cluster, leader) = begun(3);
    grown(&mut cluster, 4, MemberRole::Learner);
    let away = (1..=3).find(|id| *id != leader).expect("three nodes");
    cluster.stop(away);
    for _ in 0..5_500 {
        cluster.tick();
    }
    cluster.resume(away);
    for _ in 0..1_000 {
        cluster.tick();
    }
    assert_eq!(voters(&cluster, leader), [1, 2, 3]);
}

#[test]
fn a_learner_votes_only_once_it_has_caught_up() {
    let (mut cluster, leader) = begun(3);
    cluster.add_directory(4, "n4", 3);
    accept(&mut cluster, leader, add("n4", MemberRole::Voter));
    cluster.until(5, "a learner", |c| {
        let apply = c.hosts[&leader].apply.as_ref().expect("applies");
        // Stop as soon as node 4 is a learner. The test then drops its responses, so that it never appears to catch up.
        apply.machine().configuration().learners.contains(&4)
    });
    for id in 1..=3 {
        cluster.cut.insert((4, id));
    }
    for token in 1..50 {
        cluster.propose(leader, token, vec![put("more")]);
    }
    for _ in 0..500 {
        cluster.tick();
    }
    assert_eq!(voters(&cluster, leader), [1, 2, 3]);
    cluster.cut.clear();
    cluster.until(20, "a voter", |c| active(c, leader, "n4", MemberRole::Voter));
    converged(&mut cluster);
}

#[test]
fn two_changes_asked_for_at_once_are_made_one_after_the_other() {
    let (mut cluster, leader) = begun(3);
    for id in [4, 5] {
        cluster.add_directory(id, &format!("n{id}"), 3);
    }
    let bodies = vec![add("n4", MemberRole::Voter), add("n5", MemberRole::Voter), remove(&format!("n{leader}"))];
    cluster.propose(leader, 7, bodies);
    let mut seen = BTreeSet::new();
    cluster.until(30, "both in and one out", |c| {
        let Some(l) = c.leader() else { return false };
        if let Some(apply) = c.hosts[&l].apply.as_ref() {
            seen.insert(apply.machine().configuration().voters);
        }
        let settled = |name: &str| active(c, l, name, MemberRole::Voter);
        settled("n4") && settled("n5") && row(c, l, &format!("n{leader}")).is_none()
    });
    let now = cluster.elect();
    let mut expected: Vec<u64> = (1..=5).filter(|id| *id != leader).collect();
    expected.sort_unstable();
    assert_eq!(voters(&cluster, now), expected);
    for step in &seen {
        assert!(step.len() >= 3, "the number of voters must never drop below three: {seen:?}");
    }
    converged(&mut cluster);
}

/// The leader fails during a membership change, and the new leader finds a joint configuration.
#[test]
fn the_next_leader_completes_a_joint_configuration() {
    let (mut cluster, leader) = begun(3);
    for id in [4, 5] {
        cluster.add_directory(id, &format!("n{id}"), 3);
        cluster.propose(leader, id, vec![add(&format!("n{id}"), MemberRole::Voter)]);
    }
    cluster.until(30, "a joint configuration", |c| (1..=5).any(|id| joint(c, id)));
    cluster.stop(leader);
    cluster.until(30, "another leader leaves it", |c| {
        c.leader().is_some_and(|l| active(c, l, "n4", MemberRole::Voter) && active(c, l, "n5", MemberRole::Voter))
    });
    cluster.resume(leader);
    let now = cluster.elect();
    assert_eq!(voters(&cluster, now), [1, 2, 3, 4, 5]);
    converged(&mut cluster);
}

/// Repeats a replacement 40 times, and stops the leader at a later point each time.
#[test]
fn a_replacement_finishes_whenever_the_leader_dies() {
    for moment in (0..240).step_by(6) {
        let (mut cluster, _) = begun(3);
        grown(&mut cluster, 4, MemberRole::Voter);
        grown(&mut cluster, 5, MemberRole::Voter);
        let leader = cluster.elect();
        let lost = (1..=5).find(|id| *id != leader).expect("five nodes");
        let name = format!("n{lost}");
        cluster.stop(lost);
        cluster.add_directory(20, &name, 3);
        for _ in 0..200 {
            cluster.tick();
        }
        cluster.propose(leader, 1, vec![replace(&name)]);
        for _ in 0..moment / 4 {
            cluster.tick();
        }
        cluster.stop(leader);
        let done = |c: &Cluster| c.leader().is_some_and(|l| active(c, l, &name, MemberRole::Voter));
        cluster.until(30, "a leader", |c| c.leader().is_some());
        let next = cluster.elect();
        if row(&cluster, next, &name).is_some_and(|m| m.raft_id == lost && m.state == MemberState::Active) {
            // The command was lost with the leader, so send it again as a client would.
            cluster.until(30, "a leader", |c| c.leader().is_some());
            let next = cluster.elect();
            ask(&mut cluster, next, replace(&name));
        }
        cluster.until(30, "the replacement", done);
        cluster.resume(leader);
        let now = cluster.elect();
        assert_eq!(voters(&cluster, now).len(), 5, "moment {moment}");
        assert!(!voters(&cluster, now).contains(&lost));
        converged(&mut cluster);
    }
}

#[test]
fn a_membership_change_continues_on_the_majority_side_of_a_partition() {
    let (mut cluster, leader) = begun(3);
    for id in [4, 5] {
        cluster.add_directory(id, &format!("n{id}"), 3);
        cluster.propose(leader, id, vec![add(&format!("n{id}"), MemberRole::Voter)]);
    }
    cluster.until(30, "a joint configuration", |c| (1..=5).any(|id| joint(c, id)));
    // Isolate the old leader with one new node. Together they are a majority of neither the old three nor the new five.
    let minority = [leader, 4];
    for a in 1..=5u64 {
        for b in (1..=5u64).filter(|b| minority.contains(&a) != minority.contains(b)) {
            cluster.cut.insert((a, b));
        }
    }
    cluster.propose(leader, 77, vec![put("on the minority's side")]);
    let others: Vec<u64> = (1..=5).filter(|id| !minority.contains(id)).collect();
    cluster.until(20, "a leader of the majority", |c| others.iter().any(|id| c.hosts[id].driver.is_leader()));
    cluster.until(5, "the old one steps down", |c| !c.hosts[&leader].driver.is_leader());
    let at = others.iter().copied().find(|id| cluster.hosts[id].driver.is_leader()).expect("a leader");
    accept(&mut cluster, at, put("on the majority's side"));
    cluster.until(20, "the change goes on", |c| voters(c, at).len() == 5 && !joint(c, at));
    cluster.cut.clear();
    cluster.until(20, "both are voters", |c| {
        c.leader().is_some_and(|l| active(c, l, "n4", MemberRole::Voter) && active(c, l, "n5", MemberRole::Voter))
    });
    converged(&mut cluster);
}

/// Restored rows are not in the log, so a new node cannot rebuild the state by replaying it and needs a snapshot.
#[test]
fn a_node_that_joins_a_restored_cluster_starts_from_a_snapshot() {
    let (mut cluster, _) = begun(3);
    for id in 1..=3 {
        let host = cluster.hosts.get_mut(&id).expect("a host");
        host.identity.bootstrap.as_mut().expect("a first configuration").seed = Some(codec::log::Seed::default());
        cluster.stop(id);
        cluster.resume(id);
    }
    cluster.elect();
    assert!((1..=3).all(|id| cluster.hosts[&id].base.index == 0), "the log has not been compacted");
    grown(&mut cluster, 4, MemberRole::Voter);
    assert_eq!(cluster.hosts[&4].installs, 1);
    converged(&mut cluster);
    // The next node may be welcomed by a node that itself joined after the restore.
    for id in 1..=3 {
        let at = cluster.elect();
        if at != 4 {
            cluster.stop(id);
        }
        if cluster.down.len() == 1 {
            break;
        }
    }
    grown(&mut cluster, 5, MemberRole::Voter);
    assert_eq!(cluster.hosts[&5].installs, 1);
}

/// A node is offline while the other two original members are removed. It must still find the cluster when it returns.
#[test]
fn a_returning_node_finds_a_cluster_whose_members_have_changed() {
    let (mut cluster, leader) = begun(3);
    let away = (1..=3).find(|id| *id != leader).expect("three nodes");
    grown(&mut cluster, 4, MemberRole::Voter);
    grown(&mut cluster, 5, MemberRole::Voter);
    cluster.stop(away);
    for id in (1..=3).filter(|id| *id != away) {
        let at = cluster.elect();
        accept(&mut cluster, at, remove(&format!("n{id}")));
        cluster.until(20, "a member less", |c| c.leader().is_some_and(|l| row(c, l, &format!("n{id}")).is_none()));
    }
    cluster.resume(away);
    cluster.until(20, "it follows", |c| c.leader().is_some_and(|l| c.hosts[&away].driver.view().leader == Some(format!("n{l}"))));
    converged(&mut cluster);
}
