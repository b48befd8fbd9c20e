//! Writes, linearizable reads and agents' beats of this node's callers: all go to the leader.

use codec::peer::{Beat, Beats, Forward, Lane, PeerBody, ReadIndexRequest};

use super::ObserverDriver;
use crate::effect::Effect;
use crate::event::{ApplyInput, Micros, Token};
use crate::heartbeats::unanswered;
use crate::reads::Reader;
use crate::sessions::Ended;

impl ObserverDriver {
    /// Raft id of the leader while this node hears the cluster; 0 for none.
    pub(super) fn leader(&self) -> u64 {
        self.known_leader.0
    }

    /// The leader, if it can be reached now. That it is needed keeps its streams up.
    fn leader_link(&mut self) -> Option<u64> {
        let leader = self.leader();
        self.leader_needed_us = Some(self.now_us);
        (leader != 0 && self.links.contains(&leader)).then_some(leader)
    }

    /// Announces when the leader changes, or when this node has not heard of one for too long. One whose name it does not
    /// know yet cannot be reached, and is none.
    pub(super) fn announce_leader(&mut self) {
        let heard = self.follow.has_contact(self.now_us);
        let mut now = if heard { (self.follow.leader, self.follow.term) } else { (0, self.follow.term) };
        // The name is looked up when there is news alone: this runs with every event.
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
            self.sessions.resend_all();
        }
        let known = self.name_of(leader).map(|(node_id, _)| node_id);
        self.effects.push(Effect::LeaderChanged { leader, node_id: known, term, is_self: false });
    }

    pub(super) fn session_effect(&mut self) {
        self.effects.push(Effect::Apply(ApplyInput::Session { session: self.sessions.session() }));
    }

    pub(super) fn route_commands(&mut self) {
        // The session of one that is no member yet would end with the member whose place it takes.
        if self.sessions.count() == 0 || self.position.index == 0 || !self.is_member() {
            return;
        }
        let Some(leader) = self.leader_link() else { return };
        let commands = self.sessions.take_commands(self.now_us, &self.config.node_id);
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
        for ended in self.sessions.expire(now_us) {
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
