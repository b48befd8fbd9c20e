//! Whenever log entries are saved, the current commit index is saved with them.
//!
//! raft-rs returns a hard state only in the round in which it changed. A change to the commit index alone does not need a sync,
//! so it is not saved in that round and must be saved later. Regression test for `sim --seed 17567 --profile everything --voters
//! 5`.

use codec::log::{ConfState, HardState};
use consensus::{Consensus, ConsensusConfig, Round, Start};
use protobuf::Message as _;
use raft::eraftpb::{Entry, Message, MessageType};

fn follower() -> Consensus {
    let configuration = ConfState { voters: vec![1, 2, 3], ..ConfState::default() };
    let (hard_state, entries) = (HardState { term: 1, ..HardState::default() }, Vec::new());
    let start = Start { raft_id: 1, hard_state, configuration, base: (0, 0), entries, applied_index: 0 };
    Consensus::new(&ConsensusConfig::default(), start).expect("starts")
}

/// Delivers an append with the given commit index. If `entry` is true, it contains the entry after `previous`.
fn append(member: &mut Consensus, previous: u64, entry: bool, commit: u64) -> Round {
    let log_term = u64::from(previous > 0);
    let mut message = Message { msg_type: MessageType::MsgAppend, from: 2, to: 1, term: 1, ..Message::default() };
    (message.index, message.log_term, message.commit) = (previous, log_term, commit);
    if entry {
        let new = Entry { index: previous + 1, term: 1, data: vec![7].into(), ..Entry::default() };
        message.set_entries(vec![new].into());
    }
    member.step(&message.write_to_bytes().expect("encodes")).expect("steps");
    let round = member.ready().expect("a round");
    member.persisted(round.persist);
    round
}

#[test]
fn the_announcement_of_a_commit_gets_a_response_only_when_it_is_repeated() {
    let mut member = follower();
    append(&mut member, 0, true, 0);
    assert_eq!(member.ready().expect("the acknowledgement of the entry").messages.len(), 1);
    let announced = append(&mut member, 1, false, 1);
    assert_eq!((announced.committed.len(), announced.messages.len()), (1, 0));
    assert_eq!(append(&mut member, 1, false, 1).messages.len(), 1);
}

#[test]
fn an_unsaved_commit_index_is_saved_with_the_next_entries() {
    let mut member = follower();
    assert_ne!(append(&mut member, 0, true, 0).persist, 0);
    assert_eq!(append(&mut member, 1, false, 1).persist, 0, "a commit index alone needs no sync");
    let round = append(&mut member, 1, true, 1);
    assert_ne!(round.persist, 0);
    assert_eq!(round.hard_state, Some(HardState { term: 1, vote: 0, commit: 1 }));
    // An unchanged hard state is not saved again.
    assert_eq!(append(&mut member, 2, true, 1).hard_state, None);
}
