//! A learner that has installed a snapshot counts as caught up, even if no log entry follows the snapshot.
//!
//! raft-rs leaves the learner in the probe state until the next append, which never comes in an idle cluster. The learner would
//! then stay `joining` forever. Regression test for `sim --seed 19004 --profile membership --voters 7`.

use codec::log::{ConfState, HardState};
use consensus::{Consensus, ConsensusConfig, Role, SnapshotMeta, Start};
use protobuf::Message as _;
use raft::eraftpb::{Message, MessageType};

const LEARNER: u64 = 2;

/// Returns a leader that is the only voter, and whose log starts after entry 5.
fn leader() -> (Consensus, ConfState) {
    let configuration = ConfState { voters: vec![1], learners: vec![LEARNER], ..ConfState::default() };
    let hard_state = HardState { term: 1, vote: 0, commit: 5 };
    let start = Start {
        raft_id: 1,
        hard_state,
        configuration: configuration.clone(),
        base: (5, 1),
        entries: Vec::new(),
        applied_index: 5,
    };
    let mut member = Consensus::new(&ConsensusConfig::default(), start).expect("starts");
    member.campaign().expect("campaigns");
    run(&mut member);
    assert_eq!((member.role(), member.last_index()), (Role::Leader, 6));
    (member, configuration)
}

fn run(member: &mut Consensus) {
    while let Some(round) = member.ready() {
        member.persisted(round.persist);
        if let Some(last) = round.committed.last() {
            member.applied(last.index);
        }
    }
}

fn answer(member: &mut Consensus, msg_type: MessageType, index: u64, reject: bool) {
    let message = Message { msg_type, from: LEARNER, to: 1, term: member.term(), index, reject, ..Message::default() };
    member.step(&message.write_to_bytes().expect("encodes")).expect("steps");
    run(member);
}

#[test]
fn a_learner_is_caught_up_after_a_snapshot_of_the_whole_log() {
    let (mut leader, configuration) = leader();
    let learner = |leader: &Consensus| {
        let found = leader.progress().into_iter().find(|p| p.raft_id == LEARNER).expect("a learner");
        (found.snapshotting, found.replicating)
    };
    answer(&mut leader, MessageType::MsgAppendResponse, 5, true);
    assert!(leader.snapshot_wanted(), "the entries that the learner needs have been compacted");
    leader.offer_snapshot(&SnapshotMeta { index: 6, term: leader.term(), configuration });
    answer(&mut leader, MessageType::MsgHeartbeatResponse, 0, false);
    assert_eq!(learner(&leader), (true, false));
    answer(&mut leader, MessageType::MsgAppendResponse, 6, false);
    leader.report_snapshot(LEARNER, true);
    run(&mut leader);
    assert_eq!(learner(&leader), (false, true));
}
