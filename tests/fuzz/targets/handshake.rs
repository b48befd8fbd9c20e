//! Fuzzes the peer handshake. A stream must only be accepted from another node of the same cluster, and an outgoing stream only
//! from the node that was dialed.
#![no_main]

use codec::peer::{Hello, PeerBody};
use codec::{Frame, FrameKind, MACHINE_VERSION_FLOOR};
use libfuzzer_sys::fuzz_target;
use transport::PROTOCOL_VERSION;
use transport::framing::FrameReader;
use transport::handshake::check;

fuzz_target!(|payload: &[u8]| {
    // The payload gets a valid frame, so that the fuzzer reaches the code behind the checksum.
    let mut bytes = Vec::new();
    Frame::encode(FrameKind::Peer, payload, &mut bytes);
    let mut reader = FrameReader::new(1 << 16);
    reader.feed(&bytes);
    let Ok(Some(PeerBody::Hello(theirs))) = reader.take() else { return };
    for (cluster_id, dialed) in [(0, None), (7, None), (7, Some("b"))] {
        let ours = Hello {
            node_id: "a".to_owned(),
            raft_id: 1,
            cluster_id,
            protocol_version: PROTOCOL_VERSION,
            machine_version_max: MACHINE_VERSION_FLOOR,
            ..Hello::default()
        };
        match check(&ours, &theirs, dialed) {
            Ok(lane) => {
                assert_eq!(lane as u32, theirs.lane);
                assert!(theirs.raft_id > ours.raft_id && theirs.node_id != ours.node_id);
                assert!(cluster_id == 0 || [0, cluster_id].contains(&theirs.cluster_id));
                assert!(dialed.is_none_or(|name| name == theirs.node_id));
                assert!(check(&theirs, &ours, None).is_ok(), "only one side accepts the stream");
            }
            Err(refused) => assert!(!refused.to_string().is_empty()),
        }
    }
});
