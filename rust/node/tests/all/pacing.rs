//! Tests when the leader holds back a small log entry so that several writers can share it.

use codec::command::{Assign, Assignment, Body, PutKey};
use node::{Event, Token};

use crate::support::Cluster;

/// A cluster with a leader, in which messages are only delivered when the test calls `settle`.
struct Writers {
    cluster: Cluster,
    leader: u64,
    follower: u64,
    token: Token,
}

impl Writers {
    fn new() -> Self {
        let mut cluster = Cluster::new(3);
        let leader = cluster.elect();
        (0..10).for_each(|_| cluster.tick());
        Self { cluster, leader, follower: leader % 3 + 1, token: 0 }
    }

    /// Returns a cluster in which three requests were uncommitted at the same time a moment ago.
    fn three() -> Self {
        let mut writers = Self::new();
        for _ in 0..3 {
            writers.write(writers.leader, 1);
        }
        writers.cluster.pass(3_000);
        writers.cluster.settle();
        assert_eq!(writers.unanswered(), 0);
        writers
    }

    fn write(&mut self, at: u64, commands: usize) {
        let put = Body::PutKey(PutKey { tenant: "default".into(), key: "k".into(), value: b"1".to_vec(), ..PutKey::default() });
        self.token += 1;
        let deadline_us = self.cluster.now_us + 10_000_000;
        self.cluster.step(at, Event::Propose { token: self.token, bodies: vec![put; commands], deadline_us });
    }

    /// Passes a decision of the policy to the leader, and returns the number of entries that it appends at once.
    fn assign(&mut self, tasks: usize) -> usize {
        let (before, term) = (self.entries(), self.cluster.hosts[&self.leader].driver.view().term);
        let body = Body::Assign(Assign { items: vec![Assignment::default(); tasks], ..Assign::default() });
        self.cluster.step(self.leader, Event::Decided { term, body });
        self.entries() - before
    }

    fn entries(&self) -> usize {
        self.cluster.hosts[&self.leader].log.len()
    }

    fn unanswered(&self) -> usize {
        self.token as usize - self.cluster.hosts.values().map(|host| host.proposals.len()).sum::<usize>()
    }
}

#[test]
fn a_lone_client_never_waits() {
    let mut writers = Writers::new();
    for at in [writers.leader, writers.follower] {
        for commands in (1..=5).cycle().take(50) {
            writers.write(at, commands);
            writers.cluster.settle();
            assert_eq!(writers.unanswered(), 0);
            writers.cluster.pass(200);
        }
    }
}

/// The submit goes to the leader, and the result comes from an agent on a follower.
#[test]
fn the_submit_assignment_and_result_of_one_task_at_a_time_never_wait() {
    let mut writers = Writers::new();
    for _ in 0..20 {
        writers.write(writers.leader, 1);
        writers.cluster.settle();
        assert_eq!((writers.unanswered(), writers.assign(1)), (0, 1));
        writers.cluster.settle();
        writers.write(writers.follower, 1);
        writers.cluster.settle();
        assert_eq!(writers.unanswered(), 0);
        writers.cluster.pass(500);
    }
}

#[test]
fn two_concurrent_writers_never_wait() {
    let mut writers = Writers::new();
    for _ in 0..20 {
        writers.write(writers.leader, 1);
        writers.write(writers.follower, 1);
        writers.cluster.settle();
        assert_eq!(writers.unanswered(), 0);
        writers.cluster.pass(500);
    }
}

/// A request arrives every 0.5 ms for 300 ms, and messages are delivered every 1.5 ms.
#[test]
fn a_stream_of_single_writes_gets_one_entry_every_three_milliseconds() {
    let mut writers = Writers::new();
    let mut entries = Vec::new();
    for number in 1..=600 {
        writers.write(writers.leader, 1);
        writers.cluster.pass(500);
        if number % 3 == 0 {
            writers.cluster.settle();
        }
        entries.push(writers.entries());
        assert!(writers.unanswered() <= 9, "a write waits for at most 3 ms and one delivery");
    }
    assert!((80..=82).contains(&(entries[599] - entries[119])), "{entries:?}");
}

#[test]
fn a_paced_entry_is_proposed_by_a_timer_between_two_ticks() {
    let mut writers = Writers::three();
    writers.write(writers.follower, 1);
    writers.cluster.settle();
    writers.write(writers.leader, 1);
    writers.cluster.settle();
    let wait_us = writers.cluster.hosts[&writers.leader].driver.next_wake_us() - writers.cluster.now_us;
    assert!((1..=3_000).contains(&wait_us), "{wait_us}");
    writers.cluster.pass(wait_us - 1);
    writers.cluster.settle();
    assert!(writers.unanswered() > 0);
    writers.cluster.pass(1);
    writers.cluster.settle();
    assert_eq!(writers.unanswered(), 0);
    assert!(writers.cluster.hosts[&writers.leader].driver.next_wake_us() > writers.cluster.now_us);
}

#[test]
fn an_entry_does_not_wait_once_every_writer_has_a_request_in_it() {
    let mut writers = Writers::three();
    writers.write(writers.leader, 16);
    writers.cluster.settle();
    let before = writers.entries();
    for appended in [0, 0, 1] {
        writers.write(writers.leader, 1);
        assert_eq!(writers.entries() - before, appended);
    }
}

#[test]
fn a_large_batch_or_decision_does_not_wait() {
    let mut writers = Writers::three();
    writers.write(writers.leader, 16);
    writers.cluster.settle();
    assert_eq!(writers.unanswered(), 0);
    assert_eq!((writers.assign(16), writers.assign(1)), (1, 0));
}

#[test]
fn pacing_ends_soon_after_the_other_writers_stop() {
    let mut writers = Writers::three();
    (0..2).for_each(|_| writers.cluster.tick());
    for _ in 0..3 {
        writers.write(writers.leader, 1);
        writers.cluster.settle();
        assert_eq!(writers.unanswered(), 0);
    }
}
