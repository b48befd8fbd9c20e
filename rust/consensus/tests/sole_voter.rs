//! A sole voter becomes leader as soon as it votes for itself. It must not send the new term to a learner until that vote is
//! durable.

use codec::log::{ConfState, HardState};
use consensus::{Consensus, ConsensusConfig, Role, Start};

#[test]
fn a_sole_voter_sends_nothing_until_its_vote_is_durable() {
    let configuration = ConfState { voters: vec![1], learners: vec![2], ..ConfState::default() };
    let hard_state = HardState { term: 1, vote: 1, commit: 0 };
    let start = Start { raft_id: 1, hard_state, configuration, base: (0, 0), entries: Vec::new(), applied_index: 0 };
    let mut member = Consensus::new(&ConsensusConfig::default(), start).expect("starts");
    member.campaign().expect("campaigns");
    assert_eq!(member.role(), Role::Leader);
    let first = member.ready().expect("a round");
    assert_eq!(first.hard_state.map(|saved| (saved.term, saved.vote)), Some((2, 1)));
    assert!(first.messages.is_empty(), "the vote is not on disk yet");
    member.persisted(first.persist);
    let second = member.ready().expect("a round with the delayed messages");
    assert!(second.messages.iter().any(|message| message.to == 2));
}
