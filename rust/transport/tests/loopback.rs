//! Tests the transport with real sockets on loopback: nodes connect, exchange messages in order, detect disconnects and
//! reconnect.

use std::net::SocketAddr;
use std::thread::JoinHandle;
use std::time::Duration;

use codec::peer::{Forward, Hello, Lane, PeerBody, ReadIndexRequest, SnapshotChunk};
use crossbeam_channel::{Receiver, bounded, unbounded};
use transport::{Net, NetConfig, NetEvent, NetHandle, PeerAddress, SendError, Tls};

const PATIENCE: Duration = Duration::from_secs(20);

struct Node {
    net: NetHandle,
    address: SocketAddr,
    events: Receiver<NetEvent>,
    thread: Option<JoinHandle<()>>,
}

impl Node {
    fn start(name: &str, raft_id: u64, cluster_id: u64, listen: &str) -> Self {
        Self::start_bounded(name, raft_id, cluster_id, listen, None)
    }

    /// Starts a node that no peer dials. Its outgoing connections carry messages in both directions.
    fn start_duplex(name: &str, raft_id: u64, cluster_id: u64) -> Self {
        Self::start_with(name, raft_id, cluster_id, "127.0.0.1:0", None, true)
    }

    /// Starts a node that buffers at most `room` events, if given. Further messages wait at the sender.
    fn start_bounded(name: &str, raft_id: u64, cluster_id: u64, listen: &str, room: Option<usize>) -> Self {
        Self::start_with(name, raft_id, cluster_id, listen, room, false)
    }

    fn start_with(name: &str, raft_id: u64, cluster_id: u64, listen: &str, room: Option<usize>, duplex: bool) -> Self {
        let node_id = name.to_owned();
        let hello = Hello { cluster_id, node_id, raft_id, incarnation: raft_id * 10, duplex, ..of_this_release() };
        Self::start_as(hello, listen, room, None)
    }

    /// Starts a node that uses TLS with the certificate named `proof`, which may differ from its own name.
    fn start_proved(name: &str, raft_id: u64, proof: &str) -> Self {
        let read = |file: &str| std::fs::read(format!("{}/testdata/{file}", env!("CARGO_MANIFEST_DIR"))).expect("a file");
        let tls = Tls::new(&read("ca.pem"), &read(&format!("{proof}.pem")), &read(&format!("{proof}.key"))).expect("they fit");
        let hello = Hello { cluster_id: 7, node_id: name.to_owned(), raft_id, incarnation: raft_id * 10, ..of_this_release() };
        Self::start_as(hello, "127.0.0.1:0", None, Some(tls))
    }

    fn start_as(hello: Hello, listen: &str, room: Option<usize>, tls: Option<Tls>) -> Self {
        let config = NetConfig {
            listen: listen.parse().expect("an address"),
            hello,
            peers: Vec::new(),
            tls,
            access: transport::PeerAccess::default(),
        };
        let (net, handle, address) = Net::bind(config).expect("binds");
        let (sender, events) = room.map_or_else(unbounded, bounded);
        let sink = move |event| match event {
            NetEvent::Received { .. } => sender.try_send(event).err().map(|e| e.into_inner()),
            // Ignore send errors, which only mean that the test has finished.
            event => {
                let _ = sender.send(event);
                None
            }
        };
        let thread = std::thread::spawn(move || net.run(sink).expect("polls"));
        Self { net: handle, address, events, thread: Some(thread) }
    }

    fn peers(&self, peers: &[(&str, SocketAddr)]) {
        let peer =
            |(name, address): &(&str, SocketAddr)| PeerAddress { node_id: (*name).to_owned(), address: address.to_string() };
        self.net.set_peers(peers.iter().map(peer).collect());
    }

    fn wait<T>(&self, mut pick: impl FnMut(NetEvent) -> Option<T>) -> T {
        loop {
            if let Some(found) = pick(self.events.recv_timeout(PATIENCE).expect("the event never came")) {
                return found;
            }
            self.net.resume();
        }
    }

    fn wait_up(&self, node_id: &str) -> Hello {
        self.wait(|event| match event {
            NetEvent::PeerUp { hello } if hello.node_id == node_id => Some(hello),
            _ => None,
        })
    }

    fn wait_message(&self) -> (u64, Lane, PeerBody) {
        self.wait(|event| match event {
            NetEvent::Received { from, lane, body } => Some((from, lane, body)),
            _ => None,
        })
    }

    fn wait_failure(&self) -> String {
        self.wait(|event| match event {
            NetEvent::Failed { reason, .. } => Some(reason),
            _ => None,
        })
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.net.stop();
        if let Some(thread) = self.thread.take() {
            thread.join().expect("no panic");
        }
    }
}

fn of_this_release() -> Hello {
    Hello { machine_version_max: codec::MACHINE_VERSION_FLOOR, ..Hello::default() }
}

fn read_index(round: u64) -> PeerBody {
    PeerBody::ReadIndexRequest(ReadIndexRequest { round })
}

/// Two nodes dial each other. On every lane, messages arrive in order and with the sender's id.
#[test]
fn messages_arrive_in_order_on_every_lane() {
    let (a, b) = (Node::start("a", 1, 7, "127.0.0.1:0"), Node::start("b", 2, 7, "127.0.0.1:0"));
    a.peers(&[("a", a.address), ("b", b.address)]);
    b.peers(&[("a", a.address), ("b", b.address)]);
    assert_eq!(a.wait_up("b").raft_id, 2);
    assert_eq!(b.wait_up("a").raft_id, 1);
    for lane in Lane::ALL {
        for round in 0..500 {
            a.net.send(2, lane, read_index(round)).unwrap();
        }
        for round in 0..500 {
            assert_eq!(b.wait_message(), (1, lane, read_index(round)));
        }
    }
    let large = PeerBody::Raft(vec![5; 9 << 20].into());
    a.net.send(2, Lane::Append, large.clone()).unwrap();
    assert_eq!(b.wait_message(), (1, Lane::Append, large));
    assert!(matches!(a.net.send(9, Lane::Control, read_index(0)), Err(SendError::Unreachable)));
    assert!(matches!(a.net.send(2, Lane::Control, PeerBody::Raft(vec![5; 9 << 20].into())), Err(SendError::TooLarge(_))));
}

/// Node a detects that b has stopped, and reconnects when b restarts at the same address.
#[test]
fn a_stopped_peer_is_detected_and_reconnected() {
    let a = Node::start("a", 1, 7, "127.0.0.1:0");
    let b = Node::start("b", 2, 7, "127.0.0.1:0");
    let address = b.address;
    a.peers(&[("b", address)]);
    a.wait_up("b");
    drop(b);
    a.wait(|e| matches!(e, NetEvent::PeerDown { raft_id: 2 }).then_some(()));
    assert!(!a.net.is_up(2));
    let b = Node::start("b", 2, 7, &address.to_string());
    a.wait_up("b");
    a.net.send(2, Lane::Control, read_index(1)).unwrap();
    assert_eq!(b.wait_message(), (1, Lane::Control, read_index(1)));
}

/// Nodes of different clusters never connect, and both report the reason.
#[test]
fn a_foreign_cluster_is_refused_with_the_reason() {
    let (a, b) = (Node::start("a", 1, 7, "127.0.0.1:0"), Node::start("b", 2, 8, "127.0.0.1:0"));
    a.peers(&[("b", b.address)]);
    b.peers(&[("a", a.address)]);
    for node in [&a, &b] {
        let reason = node.wait_failure();
        assert!(reason.contains("belongs to cluster") || reason.contains("closed"), "{reason}");
    }
    assert!(!a.net.is_up(2) && !b.net.is_up(1));
    assert!(a.net.counters().refused.load(std::sync::atomic::Ordering::Relaxed) > 0);
}

/// The newer node reports the reason, whichever node has opened the connection.
#[test]
fn a_peer_that_offers_machine_version_13_is_refused_with_the_upgrade_step() {
    for is_dialed in [true, false] {
        let new = Node::start("new", 1, 7, "127.0.0.1:0");
        let hello = Hello { cluster_id: 7, node_id: "old".into(), raft_id: 2, machine_version_max: 13, ..Hello::default() };
        let old = Node::start_as(hello, "127.0.0.1:0", None, None);
        if is_dialed {
            new.peers(&[("old", old.address)]);
        } else {
            old.peers(&[("new", new.address)]);
        }
        // The old node is closed only after the new one has noted the reason.
        if is_dialed {
            new.wait_failure()
        } else {
            old.wait_failure()
        };
        assert_eq!(
            new.net.old_peer().expect("the refusal is reported"),
            "node old runs a release before 0.8.0: it supports machine version 13, and this release needs 14. Upgrade every \
             node to 0.8.0 first, or stop all nodes and upgrade them together"
        );
        assert!(!new.net.is_up(2));
    }
}

/// Two nodes connect before they belong to a cluster. When b joins one, a learns its cluster id on the existing connection.
#[test]
fn an_empty_node_says_hello_again_when_it_joins_a_cluster() {
    let (a, b) = (Node::start("a", 1, 0, "127.0.0.1:0"), Node::start("b", 2, 0, "127.0.0.1:0"));
    a.peers(&[("b", b.address)]);
    assert_eq!(a.wait_up("b").cluster_id, 0);
    b.net.set_cluster(7);
    assert_eq!(a.wait_up("b").cluster_id, 7);
    a.net.send(2, Lane::Control, read_index(3)).unwrap();
    assert_eq!(b.wait_message().2, read_index(3));
}

/// While b reads nothing, a's send queue fills up and rejects further messages. When b reads again, nothing is lost or reordered.
#[test]
fn a_slow_receiver_pushes_back_and_loses_nothing() {
    let (a, b) = (Node::start("a", 1, 7, "127.0.0.1:0"), Node::start_bounded("b", 2, 7, "127.0.0.1:0", Some(2)));
    a.peers(&[("b", b.address)]);
    a.wait_up("b");
    let chunk = |offset| SnapshotChunk { transfer: 1, file: 0, offset, data: vec![1; 256 << 10].into(), crc32c: None };
    let mut sent = 0;
    while a.net.send(2, Lane::Snapshot, PeerBody::SnapshotChunk(chunk(sent))).is_ok() {
        sent += 1;
        assert!(sent < 10_000, "the queue has no bound");
    }
    let sender = std::thread::spawn({
        let net = a.net.clone();
        move || net.send_waiting(2, Lane::Snapshot, PeerBody::SnapshotChunk(chunk(sent)), PATIENCE)
    });
    for offset in 0..=sent {
        assert_eq!(b.wait_message().2, PeerBody::SnapshotChunk(chunk(offset)));
    }
    sender.join().unwrap().unwrap();
}

/// An observer dials a voter, which never dials back. Messages flow in both directions on every lane, including after the
/// observer disconnects and returns.
#[test]
fn a_duplex_stream_carries_both_ways_and_is_not_dialed_back() {
    let voter = Node::start("voter", 1, 7, "127.0.0.1:0");
    for round in 0..2 {
        let observer = Node::start_duplex("observer", 9, 7);
        observer.peers(&[("voter", voter.address)]);
        observer.wait_up("voter");
        assert!(voter.wait_up("observer").duplex);
        for lane in Lane::ALL {
            voter.net.send(9, lane, read_index(round)).unwrap();
            assert_eq!(observer.wait_message(), (1, lane, read_index(round)));
            observer.net.send(1, lane, read_index(round)).unwrap();
            assert_eq!(voter.wait_message(), (9, lane, read_index(round)));
        }
        drop(observer);
        voter.wait(|e| matches!(e, NetEvent::PeerDown { raft_id: 9 }).then_some(()));
        assert!(!voter.net.is_up(9));
    }
    assert_eq!(voter.net.counters().dials.load(std::sync::atomic::Ordering::Relaxed), 0);
}

/// Two observers dial each other, as happens when parent and child swap roles. When one stops dialling, both switch to the
/// remaining connections and can still exchange messages.
#[test]
fn two_duplex_nodes_stay_connected_when_one_stops_dialling() {
    let (a, b) = (Node::start_duplex("a", 1, 7), Node::start_duplex("b", 2, 7));
    a.peers(&[("b", b.address)]);
    a.wait_up("b");
    b.wait_up("a");
    b.peers(&[("a", a.address)]);
    b.wait_up("a");
    b.net.send(1, Lane::Append, read_index(1)).unwrap();
    assert_eq!(a.wait_message(), (2, Lane::Append, read_index(1)));
    a.peers(&[]);
    b.wait(|e| matches!(e, NetEvent::PeerDown { raft_id: 1 }).then_some(()));
    b.wait_up("a");
    a.wait_up("b");
    b.net.send(1, Lane::Control, read_index(2)).unwrap();
    assert_eq!(a.wait_message(), (2, Lane::Control, read_index(2)));
    a.net.send(2, Lane::Append, read_index(3)).unwrap();
    assert_eq!(b.wait_message(), (1, Lane::Append, read_index(3)));
}

/// The connection is closed if the peer sends invalid frames, or sends a message before `Hello`.
#[test]
fn a_stream_of_garbage_is_closed() {
    use std::io::{Read, Write};
    let a = Node::start("a", 1, 7, "127.0.0.1:0");
    let early = transport::framing::encode(PeerBody::Forward(Forward::default()));
    for bytes in [b"GET / HTTP/1.1\r\nHost: a\r\n\r\n".to_vec(), early] {
        let mut stream = std::net::TcpStream::connect(a.address).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        stream.write_all(&bytes).unwrap();
        let mut rest = Vec::new();
        // Expect the connection to be closed or reset without any response.
        let _ = stream.read_to_end(&mut rest);
        assert!(rest.is_empty());
    }
    assert_eq!(a.net.counters().malformed.load(std::sync::atomic::Ordering::Relaxed), 2);
}

/// Simulates a network that duplicates and reorders whole frames. Messages are delivered as they arrive, because the higher
/// layers tolerate both. A repeated `Hello` is ignored. The connection is closed if a message comes before `Hello`, or if a later
/// `Hello` has a different identity or lane.
#[test]
fn duplicated_and_reordered_frames_are_delivered_or_close_the_stream() {
    use std::io::{Read, Write};
    let a = Node::start("a", 1, 7, "127.0.0.1:0");
    let hello = Hello {
        cluster_id: 7,
        node_id: "b".to_owned(),
        raft_id: 2,
        incarnation: 20,
        protocol_version: transport::PROTOCOL_VERSION,
        lane: Lane::Control as u32,
        ..of_this_release()
    };
    let frame = |body: PeerBody| transport::framing::encode(body);
    let say = |frames: &[Vec<u8>]| {
        let mut stream = std::net::TcpStream::connect(a.address).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        stream.write_all(&frames.concat()).unwrap();
        stream
    };
    let same = frame(PeerBody::Hello(hello.clone()));
    let stream =
        say(&[same.clone(), frame(read_index(2)), same.clone(), frame(read_index(1)), frame(read_index(1)), same.clone()]);
    let got: Vec<PeerBody> = (0..3).map(|_| a.wait_message().2).collect();
    assert_eq!(got, [read_index(2), read_index(1), read_index(1)]);
    drop(stream);
    let other = frame(PeerBody::Hello(Hello { raft_id: 3, ..hello.clone() }));
    let later = frame(PeerBody::Hello(Hello { incarnation: 21, ..hello.clone() }));
    let elsewhere = frame(PeerBody::Hello(Hello { lane: Lane::Append as u32, ..hello.clone() }));
    for frames in [[frame(read_index(9)), same.clone()], [same.clone(), other], [same.clone(), later], [same.clone(), elsewhere]]
    {
        let ended = say(&frames).read_to_end(&mut Vec::new());
        let closed = ended.as_ref().map_or_else(|error| error.kind() == std::io::ErrorKind::ConnectionReset, |_| true);
        assert!(closed, "the stream stays open: {ended:?}");
    }
    // No message from the rejected connections was delivered, so the next one received is this one.
    let mut stream = say(&[same, frame(read_index(3))]);
    assert_eq!(a.wait_message(), (2, Lane::Control, read_index(3)));
    stream.write_all(&[0xff; 64]).unwrap();
    let _ = stream.read_to_end(&mut Vec::new());
}

/// A peer's address can be a host name, which is resolved on a separate thread.
#[test]
fn names_are_resolved() {
    let (a, b) = (Node::start("a", 1, 7, "127.0.0.1:0"), Node::start("b", 2, 7, "127.0.0.1:0"));
    a.net.set_peers(vec![PeerAddress { node_id: "b".to_owned(), address: format!("localhost:{}", b.address.port()) }]);
    a.wait_up("b");
}

/// After b is removed from the cluster, its connections close, and it is notified of the removal each time it reconnects. A node
/// with the same name but a new Raft id is accepted.
#[test]
fn a_removed_peer_is_notified_when_it_reconnects() {
    let (a, b) = (Node::start("a", 1, 7, "127.0.0.1:0"), Node::start("b", 2, 7, "127.0.0.1:0"));
    a.peers(&[("b", b.address)]);
    b.peers(&[("a", a.address)]);
    a.wait_up("b");
    assert!(!b.wait_up("a").you_were_removed);
    a.net.refuse(2);
    a.wait(|e| matches!(e, NetEvent::PeerDown { raft_id: 2 }).then_some(()));
    for _ in 0..2 {
        b.wait(|e| matches!(e, NetEvent::PeerUp { hello } if hello.you_were_removed).then_some(()));
    }
    assert!(!a.net.is_up(2));
    let address = b.address;
    drop(b);
    let b = Node::start("b", 22, 7, &address.to_string());
    b.peers(&[("a", a.address)]);
    assert!(!b.wait_up("a").you_were_removed);
    a.wait(|e| matches!(e, NetEvent::PeerUp { hello } if hello.raft_id == 22).then_some(()));
}

/// With mutual TLS, messages larger than any buffer arrive intact. A peer with no certificate, or with another node's
/// certificate, fails the handshake.
#[test]
fn with_tls_both_ends_prove_who_they_are() {
    let (a, b) = (Node::start_proved("a", 1, "a"), Node::start_proved("b", 2, "b"));
    a.peers(&[("b", b.address)]);
    b.peers(&[("a", a.address)]);
    a.wait_up("b");
    b.wait_up("a");
    for number in 0..4 {
        let large = PeerBody::Raft(vec![number; 9 << 20].into());
        a.net.send(2, Lane::Append, large.clone()).unwrap();
        assert_eq!(b.wait_message(), (1, Lane::Append, large));
        b.net.send(1, Lane::Control, read_index(number.into())).unwrap();
        assert_eq!(a.wait_message(), (2, Lane::Control, read_index(number.into())));
    }
    let (stranger, liar) = (Node::start("c", 3, 7, "127.0.0.1:0"), Node::start_proved("c", 4, "b"));
    stranger.peers(&[("a", a.address)]);
    stranger.wait_failure();
    liar.peers(&[("a", a.address)]);
    liar.wait_failure();
    // Outgoing connections also fail if the peer's certificate does not match the name that was dialled.
    a.peers(&[("b", b.address), ("c", liar.address)]);
    assert!(a.wait_failure().contains("certificate"), "the reason names the certificate");
}

/// A data directory was copied, and both processes dial the same node. The later process is instructed to stop, and the first
/// stays connected.
#[test]
fn the_later_of_two_processes_with_one_raft_id_is_stopped() {
    let hub = Node::start("a", 1, 7, "127.0.0.1:0");
    let start = |incarnation| {
        let hello = Hello { cluster_id: 7, node_id: "b".into(), raft_id: 2, incarnation, ..of_this_release() };
        let node = Node::start_as(hello, "127.0.0.1:0", None, None);
        node.peers(&[("a", hub.address)]);
        node.wait_up("a");
        node
    };
    let (first, later) = (start(20), start(21));
    let at = later.wait(|event| match event {
        NetEvent::RunsAlready { node_id, at } => Some((node_id, at)),
        _ => None,
    });
    assert!(at.0 == "a" && at.1.starts_with("127.0.0.1:"), "{at:?}");
    drop(later);
    first.wait_up("a");
    assert!(hub.net.twin().starts_with("b runs twice"), "{}", hub.net.twin());
}

/// If an address in `--cluster` is a node's HTTP port, the error says so instead of reporting an invalid frame length.
#[test]
fn an_http_server_is_recognised_by_its_response() {
    let server = std::net::TcpListener::bind("127.0.0.1:0").expect("binds");
    let address = server.local_addr().expect("an address");
    let serving = std::thread::spawn(move || {
        let (mut stream, _) = server.accept().expect("a node");
        std::io::Write::write_all(&mut stream, b"HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\n\r\n").expect("writes");
    });
    let a = Node::start("a", 1, 7, "127.0.0.1:0");
    a.peers(&[("b", address)]);
    assert!(a.wait_failure().contains("--http port"));
    serving.join().expect("no panic");
}
