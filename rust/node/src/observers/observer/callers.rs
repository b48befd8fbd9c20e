//! Forwards the writes, linearizable reads and agent heartbeats of an observer's callers to the leader.

use codec::peer::{Beat, Beats, Forward, Lane, PeerBody, ReadIndexRequest};

use super::ObserverDriver;
use crate::effect::Effect;
use crate::event::{ApplyInput, Micros, Token};
use crate::heartbeats::unanswered;
use crate::proposers::Ended;
use crate::reads::Reader;

impl ObserverDriver {
    /// Returns the leader's Raft id, or 0 if there is no leader or this node has lost contact with the cluster.
    pub(super) fn leader(&self) -> u64 {
        self.known_leader.0
    }

    /// Returns the leader if it is connected. Calling this also opens or keeps open the connection to the leader.
    fn leader_link(&mut self) -> Option<u64> {
        let leader = self.leader();
        self.leader_needed_us = Some(self.now_us);
        (leader != 0 && self.links.contains(&leader)).then_some(leader)
    }

    /// Announces a change of leader or a loss of contact. A leader whose name is not known yet cannot be reached and counts as no
    /// leader.
    pub(super) fn announce_leader(&mut self) {
        let heard = self.follow.is_informed(self.now_us);
        let mut now = if heard { (self.follow.leader, self.follow.term) } else { (0, self.follow.term) };
        // This runs for every event, so look up the name only when the leader has changed.
        if now != self.known_leader && self.name_of(now.0).is_none() {
            now.0 = 0;
        }
        if now == self.known_leader {
            return;
        }
        self.known_leader = now;
        let (leader, term) = now;
        self.reads.give_up();
        if leader != 0 {
            self.leader_changes += 1;
            self.proposers.resend_all();
        }
        let known = self.name_of(leader).map(|(node_id, _)| node_id);
        self.effects.push(Effect::LeaderChanged { leader, node_id: known, term, is_self: false, silent_us: 0 });
    }

    pub(super) fn proposer_effect(&mut self) {
        self.effects.push(Effect::Apply(ApplyInput::Proposer { proposer: self.proposers.proposer() }));
    }

    pub(super) fn route_commands(&mut self) {
        // Send no commands until this node is a member. If it replaces an older member of the same name, removing that member
        // would close any proposer that this node had already opened.
        if self.proposers.count() == 0 || self.position.index == 0 || !self.is_member() {
            return;
        }
        let Some(leader) = self.leader_link() else { return };
        let commands = self.proposers.take_commands(self.now_us, &self.config.node_id, self.machine_version);
        if !commands.is_empty() {
            self.send(leader, Lane::Forward, PeerBody::Forward(Forward { commands }));
        }
    }

    pub(super) fn read(&mut self, token: Token, deadline_us: Micros) {
        self.reads.wait(Reader::Local { token, deadline_us });
    }

    pub(super) fn begin_reads(&mut self) {
        if !self.reads.any_waits() {
            return;
        }
        if let Some(leader) = self.leader_link()
            && let Some(round) = self.reads.begin(self.now_us)
        {
            self.send(leader, Lane::Control, PeerBody::ReadIndexRequest(ReadIndexRequest { round }));
        }
    }

    pub(super) fn read_answered(&mut self, round: u64, index: u64) {
        if index == 0 {
            self.reads.give_up();
        } else {
            self.reads.confirm(round, index);
            self.complete_reads();
        }
    }

    pub(super) fn complete_reads(&mut self) {
        for token in self.reads.take_readable(self.position.index) {
            self.effects.push(Effect::CompleteRead { token, readable: true });
        }
    }

    pub(super) fn local_beats(&mut self, beats: Vec<Beat>, deadline_us: Micros) {
        self.heartbeats.wait(&beats, deadline_us);
        match self.leader_link() {
            Some(leader) => self.send(leader, Lane::Control, PeerBody::Beats(Beats { beats })),
            None => {
                let answers = unanswered(beats.iter().map(|beat| beat.token));
                self.heartbeats.answer(&mut self.effects, answers);
            }
        }
    }

    pub(super) fn expire_callers(&mut self) {
        let now_us = self.now_us;
        for ended in self.proposers.expire(now_us) {
            self.complete(ended);
        }
        for token in self.reads.expire(now_us) {
            self.effects.push(Effect::CompleteRead { token, readable: false });
        }
        self.heartbeats.expire(&mut self.effects, now_us);
    }

    pub(super) fn complete(&mut self, ended: Ended) {
        self.effects.push(Effect::CompleteProposal { token: ended.token, end: ended.end, outcomes: ended.outcomes });
    }
}
