//! Tests clusters of complete nodes in one process, with real sockets and disks.

mod support;

use std::sync::Arc;
use std::time::{Duration, Instant};

use codec::command::{Body, PutKey};
use codec::peer::{Hello, PeerBody, SnapshotAnswer};
use crossbeam_channel::Sender;
use node::{ProposalEnd, Token};
use runtime::Notice;
use runtime::{Config, Service};
use transport::{Net, NetConfig, NetEvent, NetHandle, PeerAccess};

use support::{Node, PATIENCE, TIMEOUT, configs};

/// An acknowledged write survives a restart of a single node.
#[test]
fn a_single_node_keeps_what_it_acknowledged() {
    let directory = tempfile::tempdir().expect("a directory");
    let config = Config { node_id: "a".to_owned(), data_dir: directory.path().join("a"), ..Config::default() };
    let mut node = Node::start(&config);
    assert_eq!(node.wait_leader(), "a");
    let token = node.put("k", "1");
    assert_eq!(node.outcomes(token)[0].refusal, 0);
    assert!(node.read("k").is_some());
    assert!(node.handle.counters().fsync_us.count > 0);
    node.stop();
    let mut node = Node::start(&config);
    node.wait_leader();
    assert!(node.read("k").is_some());
    node.stop();
}

/// Three new nodes form a cluster, and each serves writes and reads. When the leader stops, another node takes over. The old
/// leader then restarts and can read the write that it missed.
#[test]
fn three_nodes_elect_replicate_hand_over_and_catch_up() {
    let directory = tempfile::tempdir().expect("a directory");
    let configs = configs(directory.path(), |_| {});
    let mut nodes: Vec<Node> = configs.iter().map(Node::start).collect();
    let leader = nodes[0].wait_leader();
    for (at, node) in nodes.iter_mut().enumerate() {
        node.wait_leader();
        let tokens: Vec<Token> = (0..200).map(|n| node.put(&format!("{at}-{n}"), "1")).collect();
        for token in tokens {
            assert_eq!(node.outcomes(token)[0].refusal, 0);
        }
    }
    for node in &mut nodes {
        for at in 0..3 {
            assert!(node.read(&format!("{at}-199")).is_some());
        }
    }
    let at = nodes.iter().position(|n| n.handle.node_id() == leader).expect("a member leads");
    nodes.remove(at).stop();
    let token = nodes[0].put("after", "2");
    nodes[0].outcomes(token);
    let mut back = Node::start(&configs[at]);
    back.wait_leader();
    assert!(back.read("after").is_some());
    nodes.push(back);
    let revision = nodes[0].handle.view().revision;
    assert!(revision >= 601, "{revision}");
    for node in nodes {
        node.stop();
    }
}

/// Stops a follower while the leader compacts its log, and starts it again. Returns that follower and the other two nodes.
fn catch_up_from_a_snapshot(configs: &[Config]) -> (Node, Vec<Node>) {
    let mut nodes: Vec<Node> = configs.iter().map(Node::start).collect();
    let leader = nodes[0].wait_leader();
    let behind = nodes.iter().position(|n| n.handle.node_id() != leader).expect("a follower");
    nodes.remove(behind).stop();
    let at = nodes.iter().position(|n| n.handle.node_id() == leader).expect("it leads");
    for n in 0..100 {
        let token = nodes[at].put(&format!("{n}"), "1");
        nodes[at].outcomes(token);
    }
    let token = nodes[at].handle.snapshot().expect("room");
    assert!(nodes[at].done(token).0);
    // Compaction was requested before this write, so it has finished by the time the write is acknowledged.
    let token = nodes[at].put("last", "1");
    nodes[at].outcomes(token);
    assert!(nodes[at].handle.log_base_index() > 20, "the log was not cut");
    let mut back = Node::start(&configs[behind]);
    back.wait_leader();
    assert!(back.read("last").is_some());
    (back, nodes)
}

#[test]
fn a_follower_behind_the_log_is_sent_a_snapshot() {
    let directory = tempfile::tempdir().expect("a directory");
    let (back, mut nodes) = catch_up_from_a_snapshot(&configs(directory.path(), |config| config.keep_entries = 10));
    assert_eq!(back.handle.counters().snapshots_received, 1);
    nodes.push(back);
    for node in nodes {
        node.stop();
    }
}

/// Replaces a node with a listener that has the same address and ids. The listener sends every `SnapshotAnswer` that it receives
/// to `answers`.
fn listen_in_place_of(node: Node, configs: &[Config], answers: Sender<SnapshotAnswer>) -> NetHandle {
    let view = node.handle.view();
    let node_id = node.handle.node_id().to_owned();
    let raft_id = view.members.iter().find(|member| member.node_id == node_id).expect("a member").raft_id;
    let config = configs.iter().find(|config| config.node_id == node_id).expect("its settings");
    node.stop();
    let machine_version_max = machine::MACHINE_VERSION;
    let hello = Hello { cluster_id: view.cluster_id, node_id, raft_id, machine_version_max, ..Hello::default() };
    let listen = config.raft_listen.parse().expect("an address");
    let settings = NetConfig { listen, hello, peers: Vec::new(), tls: None, access: PeerAccess::default() };
    let (net, handle, _) = Net::bind(settings).expect("binds");
    std::thread::spawn(move || {
        net.run(move |event| {
            if let NetEvent::Received { body: PeerBody::SnapshotAnswer(answer), .. } = event {
                // Ignore the error, which only means that the test has ended and dropped the receiver.
                let _ = answers.send(answer);
            }
            None
        })
    });
    handle
}

/// The sender of a snapshot waits for an answer, which can get lost. The follower therefore keeps repeating it.
#[test]
fn a_follower_repeats_its_answer_to_a_snapshot() {
    let directory = tempfile::tempdir().expect("a directory");
    let configs = configs(directory.path(), |config| config.keep_entries = 10);
    let (back, others) = catch_up_from_a_snapshot(&configs);
    let (sender, answers) = crossbeam_channel::unbounded();
    let listeners: Vec<NetHandle> = others.into_iter().map(|node| listen_in_place_of(node, &configs, sender.clone())).collect();
    for _ in 0..2 {
        assert!(answers.recv_timeout(PATIENCE).expect("a copy of the answer").installed);
    }
    back.stop();
    for listener in listeners {
        listener.stop();
    }
}

/// A follower replaces its damaged state while a reader is still using it. The old directory is moved aside as soon as the reader
/// is dropped, without waiting for another write.
#[test]
fn a_replaced_state_is_set_aside_when_its_last_reader_is_dropped() {
    let directory = tempfile::tempdir().expect("a directory");
    let configs = configs(directory.path(), |_| {});
    let mut nodes: Vec<Node> = configs.iter().map(Node::start).collect();
    let leader = nodes[0].wait_leader();
    let at = nodes.iter().position(|n| n.handle.node_id() != leader).expect("a follower");
    let follower = &mut nodes[at];
    let token = follower.put("k", "1");
    follower.outcomes(token);
    let reader = follower.handle.state();
    follower.handle.state_damaged("planted".to_owned());
    let until = Instant::now() + PATIENCE;
    // There is no notice for changes to directories, so poll for them.
    let mut wait_for = |what: &str, holds: &dyn Fn(&Node) -> bool| {
        while !holds(follower) {
            assert!(Instant::now() < until, "not in time: {what}");
            follower.wait_ring(Instant::now() + Duration::from_millis(10));
        }
    };
    wait_for("another state", &|node| !Arc::ptr_eq(&node.handle.state(), &reader) && !node.handle.is_fenced());
    wait_for("nothing is moved under a reader", &|node| node.handle.view().kept_aside.is_empty());
    drop(reader);
    wait_for("it is kept aside", &|node| node.handle.view().kept_aside.len() == 1);
    for node in nodes {
        node.stop();
    }
}

#[test]
fn leadership_moves_to_a_named_node() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut nodes: Vec<Node> = configs(directory.path(), |_| {}).iter().map(Node::start).collect();
    let leader = nodes[0].wait_leader();
    let at = nodes.iter().position(|n| n.handle.node_id() == leader).expect("it leads");
    let token = nodes[at].put("k", "1");
    nodes[at].outcomes(token);
    let target = if leader == "a" { "b" } else { "a" };
    let token = nodes[at].handle.transfer_leader(Some(target.to_owned()), TIMEOUT).expect("room");
    assert_eq!(nodes[at].done(token), (true, String::new()));
    for node in nodes {
        node.stop();
    }
}

/// A node loses its disk and restarts with the same flags. It accepts no writes, and reports the command that would readmit it.
/// The other two nodes keep working.
#[test]
fn a_wiped_node_waits_and_says_what_to_do() {
    let directory = tempfile::tempdir().expect("a directory");
    let configs = configs(directory.path(), |_| {});
    let mut nodes: Vec<Node> = configs.iter().map(Node::start).collect();
    let leader = nodes[0].wait_leader();
    let token = nodes[0].put("k", "1");
    nodes[0].outcomes(token);
    let at = nodes.iter().position(|n| n.handle.node_id() != leader).expect("a follower");
    nodes.remove(at).stop();
    std::fs::remove_dir_all(&configs[at].data_dir).expect("removed");
    let mut wiped = Node::start(&configs[at]);
    let body = Body::PutKey(PutKey { tenant: "default".to_owned(), key: "w".to_owned(), ..PutKey::default() });
    let token = wiped.handle.propose(vec![body], Duration::from_millis(1_500)).expect("room");
    let answer = wiped.wait(token);
    assert!(matches!(answer, Notice::Proposed { end: ProposalEnd::NoLeader, .. }), "{answer:?}");
    assert!(wiped.handle.view().waiting.contains("cluster replace"), "{:?}", wiped.handle.view());
    let token = nodes[0].put("k", "2");
    assert_eq!(nodes[0].outcomes(token)[0].refusal, 0);
    nodes.push(wiped);
    for node in nodes {
        node.stop();
    }
}

/// A data directory cannot be opened twice or under another node id, and the failed attempts do not change it.
#[test]
fn a_directory_has_one_owner() {
    let directory = tempfile::tempdir().expect("a directory");
    let config = Config { node_id: "a".to_owned(), data_dir: directory.path().join("a"), ..Config::default() };
    let mut node = Node::start(&config);
    node.wait_leader();
    let error = Service::open(config.clone()).err().expect("in use").to_string();
    assert!(error.contains("in use"), "{error}");
    node.stop();
    let foreign = Config { node_id: "b".to_owned(), ..config.clone() };
    let error = Service::open(foreign).err().expect("another node's").to_string();
    assert!(error.contains("Nothing was changed"), "{error}");
    let mut node = Node::start(&config);
    node.wait_leader();
    node.stop();
}
