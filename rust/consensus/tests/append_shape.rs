//! The entries in an append message must directly follow the index that the message names. These tests check both the leader and
//! the follower.
//!
//! With `batch_append`, raft-rs 0.7.0 adds entries to an earlier empty message for the same follower, regardless of that
//! message's index. The follower already has these entries, but acknowledges `index + count`, which is beyond its log. The leader
//! then counts a quorum that does not exist. Regression test for `sim --seed 5 --profile partition --voters 3`.

use codec::log::ConfState;
use consensus::{Consensus, ConsensusConfig, EntryReads, Outgoing, Start};
use protobuf::Message as _;
use raft::eraftpb::{Entry, Message, MessageType};

fn member(raft_id: u64) -> Consensus {
    member_of(raft_id, &ConsensusConfig::default())
}

fn member_of(raft_id: u64, config: &ConsensusConfig) -> Consensus {
    let start = Start {
        raft_id,
        hard_state: codec::log::HardState::default(),
        configuration: ConfState { voters: vec![1, 2, 3], ..ConfState::default() },
        base: (0, 0),
        entries: Vec::new(),
        applied_index: 0,
    };
    Consensus::new(config, start).expect("starts")
}

/// Returns all outgoing messages, treating every disk write as synced immediately.
fn drain(member: &mut Consensus) -> Vec<Message> {
    let mut sent: Vec<Outgoing> = Vec::new();
    while let Some(round) = member.ready() {
        sent.extend(round.messages);
        if round.persist != 0 {
            member.persisted(round.persist);
        }
    }
    sent.iter().map(|m| Message::parse_from_bytes(&m.bytes).expect("decodes")).collect()
}

fn message(kind: MessageType, from: u64, to: u64, index: u64) -> Message {
    Message { msg_type: kind, from, to, term: 1, index, ..Message::default() }
}

fn step(member: &mut Consensus, message: &Message) {
    member.step(&message.write_to_bytes().expect("encodes")).expect("steps");
}

fn leader() -> Consensus {
    elected(member(1))
}

fn elected(mut leader: Consensus) -> Consensus {
    leader.campaign().expect("campaigns");
    drain(&mut leader);
    let mut pre_vote = message(MessageType::MsgRequestPreVoteResponse, 2, 1, 0);
    pre_vote.term = 1;
    step(&mut leader, &pre_vote);
    drain(&mut leader);
    step(&mut leader, &message(MessageType::MsgRequestVoteResponse, 2, 1, 0));
    drain(&mut leader);
    leader
}

/// Both followers have entry 1, and entries 2 to 6 are in flight. In a single round, node 2 acknowledges them all and node 3
/// rejects an append. The leader now sends node 3 both an empty append with the new commit index and the entries from 2 onwards.
/// In each message, the entries must directly follow its index.
#[test]
fn a_commit_update_and_a_resend_in_one_round_are_separate_appends() {
    let mut leader = leader();
    for follower in [2, 3] {
        step(&mut leader, &message(MessageType::MsgAppendResponse, follower, 1, 1));
    }
    drain(&mut leader);
    for data in 2..=6u8 {
        leader.propose(vec![data]).expect("proposes");
        drain(&mut leader);
    }
    step(&mut leader, &message(MessageType::MsgAppendResponse, 2, 1, 6));
    let mut reject = message(MessageType::MsgAppendResponse, 3, 1, 5);
    (reject.reject, reject.reject_hint, reject.log_term) = (true, 1, 1);
    step(&mut leader, &reject);
    let appends: Vec<Message> =
        drain(&mut leader).into_iter().filter(|m| m.msg_type == MessageType::MsgAppend && m.to == 3).collect();
    assert!(appends.iter().any(|m| !m.entries.is_empty()), "node 3 must be sent the entries that it is missing");
    for append in &appends {
        let indexes: Vec<u64> = append.entries.iter().map(|e| e.index).collect();
        let expected: Vec<u64> = (append.index + 1..).take(indexes.len()).collect();
        assert_eq!(indexes, expected, "entries after index {}", append.index);
    }
}

/// The leader is configured to drop entries from memory once they are applied. Reads before that count as cache hits. Reads for a
/// follower that only has entry 1 need the disk, and count as misses.
#[test]
fn entry_reads_are_counted_as_cache_hits_or_misses() {
    let config = ConsensusConfig { tail_bytes_max: 1, ..ConsensusConfig::default() };
    let mut leader = elected(member_of(1, &config));
    step(&mut leader, &message(MessageType::MsgAppendResponse, 2, 1, 1));
    drain(&mut leader);
    for data in 2..=6u8 {
        leader.propose(vec![data]).expect("proposes");
        drain(&mut leader);
    }
    step(&mut leader, &message(MessageType::MsgAppendResponse, 2, 1, 6));
    drain(&mut leader);
    leader.applied(6);
    let before = leader.entry_reads();
    assert!(before.hits > 0 && before.misses == 0, "{before:?}");
    step(&mut leader, &message(MessageType::MsgAppendResponse, 3, 1, 1));
    drain(&mut leader);
    let wanted = leader.wanted_entries().len() as u64;
    assert!(wanted > 0, "the leader must have dropped the entries from memory");
    assert_eq!(leader.entry_reads(), EntryReads { misses: wanted, ..before });
}

/// A follower has entries 1 to 3 and receives an append that names index 3 but contains entries 2 and 3. It must reject the
/// message, and must not acknowledge index 5.
#[test]
fn an_append_whose_entries_do_not_follow_its_index_is_rejected() {
    let mut follower = member(2);
    let entry = |index| Entry { index, term: 1, ..Entry::default() };
    let mut append = message(MessageType::MsgAppend, 1, 2, 0);
    append.set_entries((1..=3).map(entry).collect());
    step(&mut follower, &append);
    drain(&mut follower);
    let mut crooked = message(MessageType::MsgAppend, 1, 2, 3);
    crooked.log_term = 1;
    crooked.set_entries((2..=3).map(entry).collect());
    let refused = follower.step(&crooked.write_to_bytes().expect("encodes"));
    assert!(refused.is_err(), "{refused:?}");
    assert!(drain(&mut follower).iter().all(|m| m.index <= 3));
}
