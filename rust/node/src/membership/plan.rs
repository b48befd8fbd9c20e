//! Plans the next step that brings the Raft configuration closer to the member rows.
//!
//! The plan is a pure function of the rows, the configuration and the leader's knowledge of each member. Only the rows and the
//! configuration record the progress of a change, so a new leader continues where the previous one stopped.
//!
//! Invariants:
//! * A joint configuration is left before any other change.
//! * Only a learner that has caught up becomes a voter. The voters that it replaces leave in the same joint change, so the number
//!   of voters stays the same.
//! * A majority of the voters in the next configuration is alive.
//! * A leader that is about to lose its vote transfers leadership first.

use std::collections::BTreeSet;

use codec::log::ConfState;
use codec::row::{MemberRole, MemberState};
use consensus::{MemberChange, has_member, is_joint};

use crate::event::Member;

/// The leader's knowledge of the members, as sets of Raft ids.
#[derive(Default)]
pub struct MemberProgress {
    /// Members that responded recently, including the leader.
    pub alive: BTreeSet<u64>,
    /// Learners whose synced log is keeping up with the leader's.
    pub caught_up: BTreeSet<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NextStep {
    /// The configuration already matches the rows, or the next step is not possible yet.
    Nothing,
    /// Leave the joint configuration.
    Leave,
    Change(Vec<MemberChange>),
    /// This leader is about to lose its vote and must transfer leadership first.
    HandOver,
}

/// Returns true if the member should be in the Raft configuration, according to its stored role and state.
fn takes_part(member: &Member) -> bool {
    member.raft_id != 0 && member.state != MemberState::Leaving && member.role != MemberRole::Observer
}

/// Returns the member row for a Raft id, if that id should stay in the configuration.
fn row_of(members: &[Member], raft_id: u64) -> Option<&Member> {
    members.iter().find(|m| takes_part(m) && m.raft_id == raft_id)
}

/// Returns true if the Raft configuration matches the member's row, so that its change can be marked as complete.
pub fn is_settled(member: &Member, configuration: &ConfState) -> bool {
    if is_joint(configuration) {
        return false;
    }
    let ids = std::iter::once(&member.raft_id);
    match (member.state, member.role) {
        (MemberState::Leaving, _) => ids.chain(&member.replaces).all(|id| !has_member(configuration, *id)),
        (_, _) if member.raft_id == 0 => false,
        (_, MemberRole::Observer) => true,
        // The member that this voter replaces only has to lose its vote. It may stay in the Raft configuration as a learner.
        (_, MemberRole::Voter) => {
            configuration.voters.contains(&member.raft_id) && !member.replaces.iter().any(|id| configuration.voters.contains(id))
        }
        (_, MemberRole::Learner) => {
            configuration.learners.contains(&member.raft_id) && !member.replaces.iter().any(|id| has_member(configuration, *id))
        }
    }
}

/// Returns the next step for the leader whose Raft id is `own`.
pub fn next_step(members: &[Member], configuration: &ConfState, known: &MemberProgress, own: u64) -> NextStep {
    if is_joint(configuration) {
        return NextStep::Leave;
    }
    if let Some(id) = newcomer(members, configuration) {
        return NextStep::Change(vec![MemberChange::AddLearner(id)]);
    }
    let promoted = promotions(members, configuration, known);
    if !promoted.is_empty() {
        // Promote all ready learners in one joint change. If that leaves no live majority, try them one at a time.
        let each = promoted.iter().map(std::slice::from_ref);
        for group in std::iter::once(promoted.as_slice()).chain(each) {
            let step = change(promote(members, configuration, group), configuration, known, own);
            if step != NextStep::Nothing {
                return step;
            }
        }
    }
    for drop in departures(members, configuration) {
        let step = change(vec![drop], configuration, known, own);
        if step != NextStep::Nothing {
            return step;
        }
    }
    NextStep::Nothing
}

/// Returns a member that is not in the configuration yet. It is first added as a learner.
fn newcomer(members: &[Member], configuration: &ConfState) -> Option<u64> {
    let new = |m: &&Member| takes_part(m) && m.state != MemberState::Replacing && !has_member(configuration, m.raft_id);
    members.iter().find(new).map(|m| m.raft_id)
}

/// Returns the learners that should become voters and are caught up, alive and have all blobs (invariants.md: voter-has-blobs).
fn promotions<'m>(members: &'m [Member], configuration: &ConfState, known: &MemberProgress) -> Vec<&'m Member> {
    let ready = |id: u64| configuration.learners.contains(&id) && known.caught_up.contains(&id) && known.alive.contains(&id);
    members.iter().filter(|m| takes_part(m) && m.role == MemberRole::Voter && ready(m.raft_id) && !m.lacks_blobs).collect()
}

fn promote(members: &[Member], configuration: &ConfState, promoted: &[&Member]) -> Vec<MemberChange> {
    let mut changes: Vec<_> = promoted.iter().map(|m| MemberChange::AddVoter(m.raft_id)).collect();
    let replaced: BTreeSet<u64> = promoted.iter().flat_map(|m| m.replaces.iter().copied()).collect();
    changes.extend(replaced.into_iter().filter(|id| has_member(configuration, *id)).filter_map(|id| match row_of(members, id) {
        None => Some(MemberChange::Remove(id)),
        Some(row) if row.role == MemberRole::Learner => Some(MemberChange::AddLearner(id)),
        Some(_) => None,
    }));
    changes
}

/// Returns the members to remove or demote to learners, except those whose replacement is not a voter yet.
fn departures(members: &[Member], configuration: &ConfState) -> Vec<MemberChange> {
    let waits = |m: &&Member| {
        m.state != MemberState::Leaving && m.role == MemberRole::Voter && !configuration.voters.contains(&m.raft_id)
    };
    let held: BTreeSet<u64> = members.iter().filter(waits).flat_map(|m| m.replaces.iter().copied()).collect();
    let ids = configuration.learners.iter().chain(&configuration.voters).filter(|id| !held.contains(id));
    ids.filter_map(|id| match row_of(members, *id) {
        None => Some(MemberChange::Remove(*id)),
        Some(row) if row.role == MemberRole::Learner && configuration.voters.contains(id) => Some(MemberChange::AddLearner(*id)),
        Some(_) => None,
    })
    .collect()
}

/// Returns the step that makes these changes, provided that a majority of the resulting voters is alive.
fn change(changes: Vec<MemberChange>, configuration: &ConfState, known: &MemberProgress, own: u64) -> NextStep {
    let mut voters: BTreeSet<u64> = configuration.voters.iter().copied().collect();
    for change in &changes {
        match change {
            MemberChange::AddVoter(id) => voters.insert(*id),
            MemberChange::AddLearner(id) | MemberChange::Remove(id) => voters.remove(id),
        };
    }
    let alive = voters.iter().filter(|id| known.alive.contains(id)).count();
    if alive <= voters.len() / 2 {
        return NextStep::Nothing;
    }
    let hands_over = !mutant::active("removed-leader-leads");
    if configuration.voters.contains(&own) && !voters.contains(&own) && hands_over {
        return NextStep::HandOver;
    }
    NextStep::Change(changes)
}

#[cfg(test)]
mod tests {
    use codec::log::ConfState;
    use codec::row::{DrainState, MemberRole, MemberState};
    use consensus::MemberChange::{AddLearner, AddVoter, Remove};

    use super::{MemberProgress, NextStep, is_settled, next_step};
    use crate::event::Member;

    fn row(raft_id: u64, role: MemberRole, state: MemberState) -> Member {
        let (node_id, address) = (format!("n{raft_id}"), format!("n{raft_id}:1"));
        Member {
            node_id,
            raft_id,
            address,
            drain: DrainState::None,
            role,
            state,
            replaces: Vec::new(),
            fenced: false,
            lacks_blobs: false,
        }
    }

    fn voter(raft_id: u64) -> Member {
        row(raft_id, MemberRole::Voter, MemberState::Active)
    }

    fn joining(raft_id: u64, replaces: &[u64]) -> Member {
        Member { replaces: replaces.to_vec(), ..row(raft_id, MemberRole::Voter, MemberState::Joining) }
    }

    fn configuration(voters: &[u64], learners: &[u64]) -> ConfState {
        ConfState { voters: voters.to_vec(), learners: learners.to_vec(), ..ConfState::default() }
    }

    fn known(alive: &[u64], caught_up: &[u64]) -> MemberProgress {
        MemberProgress { alive: alive.iter().copied().collect(), caught_up: caught_up.iter().copied().collect() }
    }

    #[test]
    fn a_new_voter_is_a_learner_until_it_has_caught_up() {
        let rows = [voter(1), voter(2), voter(3), joining(4, &[])];
        let (all, three) = ([1, 2, 3, 4], configuration(&[1, 2, 3], &[]));
        assert_eq!(next_step(&rows, &three, &known(&all, &[]), 1), NextStep::Change(vec![AddLearner(4)]));
        let learning = configuration(&[1, 2, 3], &[4]);
        assert_eq!(next_step(&rows, &learning, &known(&all, &[]), 1), NextStep::Nothing);
        assert_eq!(next_step(&rows, &learning, &known(&[1, 2, 3], &[4]), 1), NextStep::Nothing, "silent");
        assert_eq!(next_step(&rows, &learning, &known(&all, &[4]), 1), NextStep::Change(vec![AddVoter(4)]));
        assert!(!is_settled(&rows[3], &learning));
        assert!(is_settled(&rows[3], &configuration(&[1, 2, 3, 4], &[])));
    }

    #[test]
    fn a_new_voter_is_a_learner_until_it_has_the_blobs() {
        let rows = [voter(1), voter(2), voter(3), Member { lacks_blobs: true, ..joining(4, &[]) }];
        assert_eq!(next_step(&rows, &configuration(&[1, 2, 3], &[4]), &known(&[1, 2, 3, 4], &[4]), 1), NextStep::Nothing);
    }

    #[test]
    fn two_voters_that_are_ready_enter_by_one_joint_change() {
        let rows = [voter(1), voter(2), voter(3), joining(4, &[]), joining(5, &[])];
        let learning = configuration(&[1, 2, 3], &[4, 5]);
        let all = known(&[1, 2, 3, 4, 5], &[4, 5]);
        assert_eq!(next_step(&rows, &learning, &all, 1), NextStep::Change(vec![AddVoter(4), AddVoter(5)]));
        let joint = ConfState { voters_outgoing: vec![1, 2, 3], ..configuration(&[1, 2, 3, 4, 5], &[]) };
        assert_eq!(next_step(&rows, &joint, &all, 1), NextStep::Leave);
        assert!(!is_settled(&rows[3], &joint), "a member must not be settled in a joint configuration");
    }

    #[test]
    fn a_replaced_voter_leaves_only_when_its_replacement_is_promoted() {
        let rows = [voter(1), Member { node_id: "n2".into(), ..joining(22, &[2]) }, voter(3)];
        let (alive, two_lost) = (known(&[1, 3, 22], &[]), configuration(&[1, 2, 3], &[22]));
        assert_eq!(next_step(&rows, &two_lost, &alive, 1), NextStep::Nothing);
        let ready = known(&[1, 3, 22], &[22]);
        assert_eq!(next_step(&rows, &two_lost, &ready, 1), NextStep::Change(vec![AddVoter(22), Remove(2)]));
        assert!(!is_settled(&rows[1], &two_lost));
        assert!(is_settled(&rows[1], &configuration(&[1, 3, 22], &[])));
    }

    #[test]
    fn a_spare_learner_swaps_roles_with_an_unreachable_voter() {
        let silent = row(2, MemberRole::Learner, MemberState::Joining);
        let rows = [voter(1), silent, voter(3), joining(4, &[2])];
        let spare = configuration(&[1, 2, 3], &[4]);
        assert_eq!(next_step(&rows, &spare, &known(&[1, 3, 4], &[4]), 1), NextStep::Change(vec![AddVoter(4), AddLearner(2)]));
        assert_eq!(next_step(&rows, &spare, &known(&[1, 3], &[]), 1), NextStep::Nothing, "the spare is also unreachable");
        let done = configuration(&[1, 3, 4], &[2]);
        assert!(is_settled(&rows[1], &done) && is_settled(&rows[3], &done));
        assert_eq!(next_step(&rows, &done, &known(&[1, 3, 4], &[]), 1), NextStep::Nothing);
    }

    #[test]
    fn a_removal_waits_for_a_quorum_and_for_another_leader() {
        let leaving = row(1, MemberRole::Voter, MemberState::Leaving);
        let rows = [leaving, voter(2), voter(3)];
        let three = configuration(&[1, 2, 3], &[]);
        assert_eq!(next_step(&rows, &three, &known(&[1, 2], &[]), 1), NextStep::Nothing, "node 3 is unreachable");
        assert_eq!(next_step(&rows, &three, &known(&[1, 2, 3], &[]), 1), NextStep::HandOver);
        assert_eq!(next_step(&rows, &three, &known(&[1, 2, 3], &[]), 2), NextStep::Change(vec![Remove(1)]));
        assert!(is_settled(&rows[0], &configuration(&[2, 3], &[])));
    }

    #[test]
    fn two_removals_are_made_one_after_the_other() {
        let leaving = |id| row(id, MemberRole::Voter, MemberState::Leaving);
        let rows = [voter(1), voter(2), voter(3), leaving(4), leaving(5)];
        let five = configuration(&[1, 2, 3, 4, 5], &[]);
        let all = known(&[1, 2, 3, 4, 5], &[]);
        assert_eq!(next_step(&rows, &five, &all, 1), NextStep::Change(vec![Remove(4)]));
        assert_eq!(next_step(&rows, &configuration(&[1, 2, 3, 5], &[]), &all, 1), NextStep::Change(vec![Remove(5)]));
    }

    #[test]
    fn a_replaced_learner_is_removed_before_its_replacement_is_settled() {
        let mut learner = row(44, MemberRole::Learner, MemberState::Joining);
        learner.replaces = vec![4];
        let rows = [voter(1), learner];
        let both = configuration(&[1], &[4, 44]);
        assert!(!is_settled(&rows[1], &both));
        assert_eq!(next_step(&rows, &both, &known(&[1, 44], &[]), 1), NextStep::Change(vec![Remove(4)]));
        assert!(is_settled(&rows[1], &configuration(&[1], &[44])));
    }
}
