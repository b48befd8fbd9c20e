//! Converts Raft's pending output into the driver's effects, and forwards waiting commands and reads to the leader.
//!
//! Commands and reads are handled before Raft's output is collected, so that a new proposal is sent by the same call to `ready`.

use codec::log::LogBase;
use codec::peer::{Forward, Lane, PeerBody, ReadIndexRequest};
use consensus::{Consensus, Outgoing, Role, Round};

use super::Driver;
use crate::compaction::holds::Holds;
use crate::driver::leader::Leader;
use crate::effect::Effect;
use crate::event::{ApplyInput, Micros};

impl Driver {
    /// Returns all pending effects, in the order in which they must be executed.
    pub fn ready(&mut self) -> Vec<Effect> {
        self.route_commands();
        self.begin_reads();
        loop {
            let Some(round) = self.node.consensus.as_mut().and_then(Consensus::ready) else { break };
            self.round(round);
        }
        self.announce_leader_name();
        self.report_if_due();
        self.snapshots.refuse_received(&mut self.node);
        self.observers_handler().serve();
        self.compaction.fetch_and_snapshot(&mut self.node);
        std::mem::take(&mut self.node.effects)
    }

    fn round(&mut self, round: Round) {
        round.entries.iter().for_each(|e| self.compaction.appended(e.index, e.data.len() as u64));
        let snapshot = round.snapshot;
        if let Some(meta) = snapshot {
            let state_dir = self.snapshots.install(meta.index);
            let base = LogBase { index: meta.index, term: meta.term, chain: 0, state_dir };
            let hard_state = round.hard_state.clone().unwrap_or_default();
            self.node.effects.push(Effect::InstallSnapshot { number: round.persist, base, hard_state });
            if !round.entries.is_empty() {
                self.node.effects.push(Effect::Persist { number: round.persist, entries: round.entries, hard_state: None });
            }
        } else if round.persist != 0 {
            self.node.effects.push(Effect::Persist {
                number: round.persist,
                entries: round.entries,
                hard_state: round.hard_state,
            });
        }
        for message in round.messages {
            self.send_raft(message);
        }
        // A node with damaged state normally applies no entries. While it installs a snapshot, however, committed entries must be
        // queued to be applied after the snapshot, because Raft will not deliver them again.
        if !round.committed.is_empty() && (!self.integrity.is_shut() || self.snapshots.is_installing()) {
            let (entries, configurations) = (round.committed, round.configurations);
            self.observers.committed(&entries);
            self.node.effects.push(Effect::Apply(ApplyInput::Entries { entries, configurations }));
        }
        for (id, index) in round.readable {
            self.confirmed_read(id, index);
        }
        if round.role_changed {
            self.role_changed();
        }
    }

    fn send_raft(&mut self, message: Outgoing) {
        let Outgoing { to, urgent, snapshot, bytes } = message;
        if snapshot {
            self.compaction.holds.snapshot_sending(to, consensus::snapshot_index(&bytes).unwrap_or_default());
            self.node.effects.push(Effect::SendSnapshot { to, raft_message: bytes });
        } else {
            let lane = if urgent { Lane::Control } else { Lane::Append };
            self.node.effects.push(Effect::Send { to, lane, body: PeerBody::Raft(bytes) });
        }
    }

    fn role_changed(&mut self) {
        let Some(consensus) = &self.node.consensus else { return };
        let (leader, term, role) = (consensus.leader(), consensus.term(), consensus.role());
        if role == Role::Candidate {
            self.elections += 1;
        }
        if self.known_leader == (leader, term) {
            return;
        }
        let heard_us = self.node.peers.heard_at_us(self.known_leader.0).filter(|_| leader != self.known_leader.0);
        let silent_us = heard_us.map_or(0, |at| self.node.now_us.saturating_sub(at));
        self.known_leader = (leader, term);
        if leader != 0 {
            self.leader_changes += 1;
            self.proposers.resend_all();
            // The previous leader has dropped these heartbeats. Their agents must retry before their leases run out.
            self.heartbeats.give_up(&mut self.node.effects);
        }
        self.reads.forget_peers();
        self.leases.stop_leading();
        self.compaction.holds = Holds::default();
        self.leader = Leader::default();
        self.membership.stop_leading();
        self.incoming_commands.retain(|c| c.proposer == 0 || leader == self.node.identity.raft_id);
        // Report `leader: false` even on a newly elected leader. Its scheduling policy starts only once the first entry of the
        // new term has been applied.
        self.node.effects.push(Effect::Apply(ApplyInput::Role { leader: false, term }));
        self.announce_leader(silent_us);
    }

    fn announce_leader(&mut self, silent_us: Micros) {
        let (leader, term) = self.known_leader;
        let node_id = self.node.peers.node_id(leader).map(str::to_owned);
        self.leader_name_known = leader == 0 || node_id.is_some();
        let is_self = leader == self.node.identity.raft_id;
        self.node.effects.push(Effect::LeaderChanged { leader, node_id, term, is_self, silent_us });
    }

    /// Announces the leader again once its name is known. A node can receive messages from a leader before it has applied the
    /// entry that admitted that leader.
    fn announce_leader_name(&mut self) {
        if !self.leader_name_known && self.node.peers.node_id(self.known_leader.0).is_some() {
            self.announce_leader(0);
        }
    }

    /// Routes this node's commands to the leader. If this node is the leader, it packs them into log entries. Otherwise it
    /// forwards them.
    fn route_commands(&mut self) {
        let Some(consensus) = &self.node.consensus else { return };
        let leader = consensus.leader();
        if leader == 0 || self.integrity.is_shut() {
            return;
        }
        let commands = self.proposers.take_commands(self.node.now_us, &self.node.config.node_id, self.node.machine_version);
        if leader == self.node.identity.raft_id {
            self.commands_arrived(commands);
            self.pack();
        } else {
            self.incoming_commands.clear();
            if !commands.is_empty() {
                self.node.send(leader, Lane::Forward, PeerBody::Forward(Forward { commands }));
            }
        }
    }

    fn begin_reads(&mut self) {
        let leading = self.is_leader();
        let leader = self.node.leader_peer();
        let Some(consensus) = &mut self.node.consensus else { return };
        if leading {
            let may_read = consensus.committed_in_term() || mutant::active("read-before-first-commit");
            if may_read && let Some(round) = self.reads.begin(self.node.now_us) {
                if mutant::active("read-before-round") {
                    let index = consensus.commit_index();
                    self.confirmed_read(round, index);
                } else if !consensus.read_index(round) {
                    self.reads.give_up();
                }
            }
        } else if let Some(leader) = leader
            && let Some(round) = self.reads.begin(self.node.now_us)
        {
            self.node.send(leader, Lane::Control, PeerBody::ReadIndexRequest(ReadIndexRequest { round }));
        }
    }
}
