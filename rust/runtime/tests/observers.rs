//! Tests observers as complete nodes. They join without an operator, follow the log, serve writes and reads, and survive
//! restarts.

mod support;

use std::net::TcpListener;
use std::path::Path;
use std::time::Instant;

use node::Token;
use runtime::{Config, NodeRole};
use support::{Node, PATIENCE, configs};

fn observer(directory: &Path, name: &str, voters: &[Config]) -> Config {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("bound").to_string();
    Config {
        node_id: name.to_owned(),
        data_dir: directory.join(name),
        role: NodeRole::Observer,
        raft_listen: address.clone(),
        raft_advertise: address,
        cluster: voters[0].cluster.clone(),
        ..Config::default()
    }
}

/// Waits until the observer knows a leader, then returns whether a linearizable read finds the key.
fn reads(node: &mut Node, key: &str) -> bool {
    node.wait_leader();
    node.read(key).is_some()
}

/// Two empty observers join three voters, and a write through one is readable on the other. One observer restarts and resumes
/// without a snapshot. Writes through it still succeed after the leader stops.
#[test]
fn observers_join_follow_and_come_back() {
    let directory = tempfile::tempdir().expect("a directory");
    let configs = configs(directory.path(), |_| {});
    let mut nodes: Vec<Node> = configs.iter().map(Node::start).collect();
    let leader = nodes[0].wait_leader();
    let token = nodes[0].put("before", "1");
    nodes[0].outcomes(token);
    let settings: Vec<Config> = ["o1", "o2"].iter().map(|name| observer(directory.path(), name, &configs)).collect();
    let mut observers: Vec<Node> = settings.iter().map(Node::start).collect();
    for node in &mut observers {
        assert!(reads(node, "before"));
    }
    let tokens: Vec<Token> = (0..100).map(|n| observers[0].put(&format!("o{n}"), "1")).collect();
    for token in tokens {
        assert_eq!(observers[0].outcomes(token)[0].refusal, 0);
    }
    assert!(reads(&mut observers[1], "o99"), "a write through one observer must be readable on the other");
    observers.remove(0).stop();
    let token = nodes[0].put("missed", "1");
    nodes[0].outcomes(token);
    let mut back = Node::start(&settings[0]);
    assert!(reads(&mut back, "missed"));
    assert_eq!(back.handle.counters().snapshots_received, 0, "the observer must resume without a snapshot");
    let at = nodes.iter().position(|n| n.handle.node_id() == leader).expect("a member leads");
    nodes.remove(at).stop();
    let token = back.put("after", "2");
    assert_eq!(back.outcomes(token)[0].refusal, 0);
    assert!(reads(&mut observers[0], "after"));
    observers.push(back);
    wait_listed(&mut nodes[0], &["o1", "o2"]);
    for node in nodes.into_iter().chain(observers) {
        node.stop();
    }
}

/// Waits until the node's status lists all `names` as observers with a parent and a known lag.
fn wait_listed(node: &mut Node, names: &[&str]) {
    let until = Instant::now() + PATIENCE;
    let listed = |node: &Node| {
        let view = node.handle.view();
        names.iter().all(|name| {
            view.members.iter().any(|m| m.node_id == *name && m.role == "observer" && m.parent.is_some() && m.lag.is_some())
        })
    };
    let mut writes = 0;
    while !listed(node) {
        assert!(Instant::now() < until, "{:?}", node.handle.view());
        let token = node.put(&format!("w{writes}"), "1");
        node.outcomes(token);
        writes += 1;
    }
}
