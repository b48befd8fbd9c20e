//! Tracks the proposals of local callers, so that each command is applied at most once (invariants.md: command-applied-once).
//!
//! A command gets the next sequence number once it is within `WINDOW` of the oldest unresolved command. It is then sent to the
//! leader, and resent until its outcome has been applied on this node. When a caller's deadline passes, it gets the outcomes
//! known so far, and its sequence numbers count as resolved so that a late command is rejected.
//!
//! Commands are also resent after a snapshot is installed. The state machine then returns the outcome that it stored.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

use codec::command::{Body, Command, OpenProposer};
use codec::{MACHINE_VERSION_FLOOR, Outcome, Refusal};

use crate::effect::ProposalEnd;
use crate::event::{Micros, Token};

/// Maximum number of commands in flight, counted from the oldest command that has no outcome yet. It equals the number of
/// outcomes that the state machine keeps per proposer.
pub const WINDOW: u64 = 4_096;
const RESEND_US: Micros = 1_000_000;
/// Delay before the request to open the proposer is resent.
const OPEN_AGAIN_US: Micros = 500_000;

struct Pending {
    token: Token,
    position: usize,
    body: Body,
    /// When the command must be sent next, or 0 for immediately.
    send_at_us: Micros,
    sent: u32,
}

struct Group {
    deadline_us: Micros,
    missing: usize,
    outcomes: Vec<Outcome>,
    /// The sequence numbers of the commands that were sent to a leader and so may be in a log.
    sequences: Range<u64>,
}

/// A finished group of proposals, ready to be reported to its caller.
#[derive(Debug, PartialEq)]
pub struct Ended {
    pub token: Token,
    pub end: ProposalEnd,
    pub outcomes: Vec<Outcome>,
}

pub struct Proposers {
    proposer: u64,
    /// True once the command that opens this proposer has been applied. Other commands of the proposer have no effect before that.
    open: bool,
    asked_us: Option<Micros>,
    /// The sequence number of the first slot of `pending`. Every earlier command is resolved.
    resolved_below: u64,
    /// One slot for each sequence number in the window. A resolved command leaves `None`, which is never the first slot.
    pending: VecDeque<Option<Pending>>,
    /// No pending command is due to be resent before this time.
    resend_at_us: Micros,
    queue: VecDeque<(Token, usize, Body)>,
    groups: BTreeMap<Token, Group>,
    deadlines: BTreeSet<(Micros, Token)>,
}

impl Proposers {
    pub fn new(proposer: u64) -> Self {
        Self {
            proposer,
            open: false,
            asked_us: None,
            resolved_below: 1,
            pending: VecDeque::new(),
            resend_at_us: Micros::MAX,
            queue: VecDeque::new(),
            groups: BTreeMap::new(),
            deadlines: BTreeSet::new(),
        }
    }

    pub fn proposer(&self) -> u64 {
        self.proposer
    }

    /// Records whether the proposer is open in the applied state.
    pub fn set_open(&mut self, open: bool) {
        self.open = open;
    }

    /// Returns the number of commands that are queued or in flight.
    pub fn count(&self) -> usize {
        self.queue.len() + self.pending.iter().flatten().count()
    }

    pub fn propose(&mut self, token: Token, bodies: Vec<Body>, deadline_us: Micros) {
        assert!(!bodies.is_empty(), "a group of proposals must contain at least one command");
        let outcomes = vec![Outcome::default(); bodies.len()];
        let group = Group { deadline_us, missing: bodies.len(), outcomes, sequences: 0..0 };
        self.deadlines.insert((deadline_us, token));
        let before = self.groups.insert(token, group);
        assert!(before.is_none(), "token {token} is in use");
        self.queue.extend(bodies.into_iter().enumerate().map(|(position, body)| (token, position, body)));
    }

    /// Returns the commands to send to the leader now. Until the proposer is open, that is only the command that opens it.
    ///
    /// Commands wait while the cluster is below the floor. A node that joins empty accepts them before it knows the version.
    pub fn take_commands(&mut self, now_us: Micros, node_id: &str, machine_version: u32) -> Vec<Command> {
        if self.open {
            return if machine_version < MACHINE_VERSION_FLOOR { Vec::new() } else { self.take_unsent(now_us) };
        }
        if node_id.is_empty() || self.asked_us.is_some_and(|at| now_us < at + OPEN_AGAIN_US) {
            return Vec::new();
        }
        self.asked_us = Some(now_us);
        let body = Some(Body::OpenProposer(OpenProposer { node_id: node_id.to_owned() }));
        vec![Command { proposer: self.proposer, body, ..Command::default() }]
    }

    /// Returns the commands that are due to be resent, and as many new commands as the `WINDOW` limit on commands in flight
    /// allows.
    fn take_unsent(&mut self, now_us: Micros) -> Vec<Command> {
        // Skip the commands in flight unless one of them may be due.
        let mut first = self.pending.len();
        if self.resend_at_us <= now_us {
            (first, self.resend_at_us) = (0, Micros::MAX);
        }
        let mut commands = Vec::with_capacity(self.queue.len().min(WINDOW as usize - self.pending.len()));
        while self.pending.len() < WINDOW as usize {
            let Some((token, position, body)) = self.queue.pop_front() else { break };
            let Some(group) = self.groups.get_mut(&token) else { continue };
            let sequence = self.resolved_below + self.pending.len() as u64;
            group.sequences = sequence - position as u64..sequence + 1;
            self.pending.push_back(Some(Pending { token, position, body, send_at_us: 0, sent: 0 }));
        }
        let (proposer, resolved_below) = (self.proposer, self.resolved_below);
        for (slot, sequence) in self.pending.range_mut(first..).zip(resolved_below + first as u64..) {
            let Some(pending) = slot else { continue };
            if pending.send_at_us <= now_us {
                pending.send_at_us = now_us + (RESEND_US << pending.sent.min(4));
                pending.sent += 1;
                commands.push(Command { proposer, sequence, resolved_below, term: 0, body: Some(pending.body.clone()) });
            }
            self.resend_at_us = self.resend_at_us.min(pending.send_at_us);
        }
        commands
    }

    /// Schedules all commands in flight to be resent, after the leader has changed or reconnected.
    pub fn resend_all(&mut self) {
        self.asked_us = None;
        self.resend_at_us = 0;
        self.pending.iter_mut().flatten().for_each(|pending| pending.send_at_us = 0);
    }

    /// Records the outcome of an applied command. If this completes the group of commands that was proposed with it, returns that
    /// group. Ignores sequence numbers that no caller is waiting for.
    pub fn resolve(&mut self, sequence: u64, outcome: Outcome) -> Option<Ended> {
        let pending = self.remove(sequence)?;
        let group = self.groups.get_mut(&pending.token)?;
        if outcome.refusal == Refusal::ProposerUnknown as i32 || outcome.refusal == Refusal::Forgotten as i32 {
            return self.end(pending.token, ProposalEnd::OutcomeUnknown);
        }
        group.outcomes[pending.position] = outcome;
        group.missing -= 1;
        if group.missing == 0 { self.end(pending.token, ProposalEnd::Applied) } else { None }
    }

    /// Finishes and returns every group whose deadline has passed.
    pub fn expire(&mut self, now_us: Micros) -> Vec<Ended> {
        let mut ended = Vec::new();
        while let Some(&(deadline_us, token)) = self.deadlines.first() {
            if deadline_us > now_us {
                break;
            }
            let sent = self.groups.get(&token).is_some_and(|group| !group.sequences.is_empty());
            ended.extend(self.end(token, if sent { ProposalEnd::OutcomeUnknown } else { ProposalEnd::NoLeader }));
        }
        ended
    }

    fn end(&mut self, token: Token, end: ProposalEnd) -> Option<Ended> {
        let group = self.groups.remove(&token)?;
        self.deadlines.remove(&(group.deadline_us, token));
        if end != ProposalEnd::Applied {
            for sequence in group.sequences {
                self.remove(sequence);
            }
        }
        Some(Ended { token, end, outcomes: group.outcomes })
    }

    /// Removes a command from the window, and advances the window past the resolved commands at its start.
    fn remove(&mut self, sequence: u64) -> Option<Pending> {
        let at = usize::try_from(sequence.checked_sub(self.resolved_below)?).ok()?;
        let removed = self.pending.get_mut(at)?.take();
        while self.pending.front().is_some_and(Option::is_none) {
            self.pending.pop_front();
            self.resolved_below += 1;
        }
        removed
    }
}

#[cfg(test)]
mod tests {
    use codec::command::{Body, Retry};
    use codec::{MACHINE_VERSION_FLOOR, Outcome, Refusal};

    use super::{ProposalEnd, Proposers, WINDOW};

    fn body() -> Body {
        Body::Retry(Retry::default())
    }

    #[test]
    fn a_group_finishes_with_its_last_outcome_and_keeps_the_command_order() {
        let mut proposers = Proposers::new(7);
        proposers.propose(1, vec![body(), body()], 1_000);
        let sent = proposers.take_unsent(0);
        assert_eq!(sent.iter().map(|c| c.sequence).collect::<Vec<_>>(), [1, 2]);
        assert_eq!(proposers.resolve(2, Outcome::accepted(20)), None);
        let ended = proposers.resolve(1, Outcome::accepted(10)).expect("both outcomes have arrived");
        assert_eq!(ended.end, ProposalEnd::Applied);
        assert_eq!(ended.outcomes.iter().map(|o| o.revision).collect::<Vec<_>>(), [10, 20]);
    }

    #[test]
    fn commands_in_flight_are_resent_to_a_new_leader_with_the_same_sequences() {
        let mut proposers = Proposers::new(7);
        proposers.propose(1, vec![body()], 10_000_000);
        assert_eq!(proposers.take_unsent(0).len(), 1);
        assert!(proposers.take_unsent(10).is_empty());
        proposers.resend_all();
        assert_eq!(proposers.take_unsent(20)[0].sequence, 1);
        assert!(proposers.take_unsent(20).is_empty());
        assert_eq!(proposers.take_unsent(3_000_000)[0].sequence, 1, "the command must be resent after a timeout");
    }

    #[test]
    fn commands_wait_until_the_cluster_has_reached_the_floor() {
        let mut proposers = Proposers::new(7);
        proposers.propose(1, vec![body()], 1_000);
        proposers.set_open(true);
        assert!(proposers.take_commands(0, "n1", MACHINE_VERSION_FLOOR - 1).is_empty());
        assert_eq!(proposers.take_commands(0, "n1", MACHINE_VERSION_FLOOR)[0].body, Some(body()));
    }

    #[test]
    fn a_timeout_distinguishes_unknown_outcomes_from_unsent_commands() {
        let mut proposers = Proposers::new(7);
        proposers.propose(1, vec![body()], 100);
        let ended = proposers.expire(100);
        assert_eq!(ended[0].end, ProposalEnd::NoLeader);
        proposers.propose(2, vec![body()], 200);
        assert_eq!(proposers.take_unsent(150).len(), 1);
        assert_eq!(proposers.expire(200)[0].end, ProposalEnd::OutcomeUnknown);
        assert_eq!(proposers.resolve(1, Outcome::accepted(1)), None, "a late outcome must be ignored");
    }

    #[test]
    fn the_window_limits_commands_in_flight_and_advances_with_outcomes() {
        let mut proposers = Proposers::new(7);
        proposers.propose(1, vec![body(); WINDOW as usize + 5], u64::MAX);
        assert_eq!(proposers.take_unsent(0).len(), WINDOW as usize);
        assert!(proposers.take_unsent(0).is_empty());
        assert_eq!(proposers.resolve(1, Outcome::accepted(1)), None);
        let more = proposers.take_unsent(0);
        assert_eq!(more.len(), 1);
        assert_eq!(more[0].resolved_below, 2);
    }

    #[test]
    fn only_unresolved_commands_are_resent_and_an_expired_group_leaves_the_window() {
        let mut proposers = Proposers::new(7);
        let sent = |proposers: &mut Proposers, now_us| -> Vec<(u64, u64)> {
            proposers.take_unsent(now_us).iter().map(|command| (command.sequence, command.resolved_below)).collect()
        };
        proposers.propose(1, vec![body(); 3], 1_200_000);
        assert_eq!(sent(&mut proposers, 0), [(1, 1), (2, 1), (3, 1)]);
        proposers.propose(2, vec![body()], u64::MAX);
        assert_eq!(sent(&mut proposers, 500_000), [(4, 1)]);
        assert_eq!((proposers.resolve(2, Outcome::accepted(1)), proposers.count()), (None, 3));
        assert_eq!(sent(&mut proposers, 1_000_000), [(1, 1), (3, 1)]);
        assert_eq!(proposers.expire(1_200_000)[0].outcomes[1], Outcome::accepted(1));
        assert_eq!(sent(&mut proposers, 1_499_999), []);
        assert_eq!(sent(&mut proposers, 1_500_000), [(4, 4)]);
    }

    #[test]
    fn a_retired_proposer_leaves_the_outcome_unknown() {
        let mut proposers = Proposers::new(7);
        proposers.propose(1, vec![body()], u64::MAX);
        proposers.take_unsent(0);
        let ended = proposers.resolve(1, Outcome::refused(Refusal::ProposerUnknown, "", "")).expect("ends");
        assert_eq!(ended.end, ProposalEnd::OutcomeUnknown);
    }
}
