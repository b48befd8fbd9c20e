//! Protects the integrity of this node's state: compares state hashes, takes a damaged state out of service, and fetches an
//! intact state from the peers.
//!
//! A node with damaged state *fences* itself. It serves no data, does not vote or campaign, extends no lease and applies no
//! entries. Its log is intact, so it keeps its identity and asks the leader for a snapshot. Until the snapshot is installed, it
//! stores and acknowledges no entries and does not count toward the majority. With three voters, losing one more node therefore
//! stops writes. The runtime sets the old state aside.
//!
//! If no majority of the voters agrees on the state, no state can be trusted and the whole cluster *stops writes*.

pub(crate) mod hashes;
pub(crate) mod verification;

use codec::command::{Body, Command, FenceMember, HashCheck};
use codec::integrity::{Acknowledged, StateHash, VerifyRequest, VerifyResult};
use codec::peer::{Lane, PeerBody};

use crate::driver::leader::Leader;
use crate::driver::node::Node;
use crate::effect::{Effect, ProposalEnd};
use crate::event::{CheckApplied, Micros, Token};
use crate::heartbeats::LocalHeartbeats;
use crate::integrity::hashes::{CHECK_ENTRIES, Count, Hash, Verdict, short};
use crate::integrity::verification::{ASK_AGAIN_US, Asker, Verifies, WAITING_MAX};
use crate::reads::Reads;

/// Interval at which the leader proposes a hash check, if any entries were applied.
const CHECK_US: Micros = 2_000_000;
/// When the state hashes of some voters differ, the remaining voters have this long to form a majority for one hash. Otherwise
/// the cluster stops writes.
const DISPUTE_US: Micros = 5_000_000;
/// Time that a leader with damaged state is given to transfer leadership. After that it steps down without a successor.
const HAND_OVER_US: Micros = 1_500_000;
/// The next state verification may start after this time even if the previous one is incomplete. A member that is still reading
/// its rows for the previous verification sends no result for the new one.
const VERIFY_US: Micros = 2_000_000;
/// How often a node with damaged state asks the leader for a snapshot. Raft ignores duplicate requests.
const ASK_US: Micros = 500_000;

/// Records that this node has stopped serving its damaged state (fenced itself), and how far its recovery has progressed.
#[derive(Debug)]
struct Fence {
    reason: String,
    /// The deadline for transferring leadership, if this node was the leader and the transfer is still in progress.
    leaving_until_us: Option<Micros>,
    asked_us: Option<Micros>,
}

#[derive(Debug, Default)]
pub struct Integrity {
    pub(super) verifies: Verifies,
    fence: Option<Fence>,
    /// The reason why writes have stopped, if they have.
    stopped: Option<String>,
    disputed: Option<(u64, Micros)>,
    /// The time at which the leader next proposes a comparison of the members' state hashes.
    check_at_us: Micros,
    checked_index: u64,
    /// The members that the leader last proposed to mark as damaged or recovered, and when it may repeat that proposal.
    fences_proposed: (Vec<(String, String)>, Micros),
    fences: u64,
}

impl Integrity {
    /// Creates the fenced state for a node that starts without a usable state store.
    pub fn without_state() -> Self {
        let reason = "the state is missing or damaged".to_owned();
        Self { fence: Some(Fence { reason, leaving_until_us: None, asked_us: None }), ..Self::default() }
    }

    /// Returns the reason if this node has stopped serving its state because that state is damaged.
    pub fn fenced(&self) -> Option<&str> {
        self.fence.as_ref().map(|f| f.reason.as_str())
    }

    /// Returns true if the node is fenced and is no longer transferring leadership.
    pub fn is_shut(&self) -> bool {
        self.fence.as_ref().is_some_and(|f| f.leaving_until_us.is_none())
    }

    /// Returns the reason if the cluster has stopped writes.
    pub fn stopped(&self) -> Option<&str> {
        self.stopped.as_deref()
    }

    /// Sets the reason to report for a node that started without a usable state.
    pub(super) fn explain_fence(&mut self, reason: String) {
        if let Some(fence) = &mut self.fence {
            fence.reason = reason;
        }
    }

    /// Returns a node with damaged state to normal service after a snapshot from another node has been installed.
    pub(super) fn installed(&mut self, node: &mut Node) {
        if let (Some(_), Some(consensus)) = (self.fence.take(), &mut node.consensus) {
            consensus.set_fenced(false);
        }
    }

    /// Removes the commands that the leader must not propose while its own state is damaged or writes are stopped. The nodes that
    /// proposed them resend them later.
    pub(super) fn hold_back(&self, commands: &mut Vec<Command>) {
        if self.stopped.is_some() || self.fence.is_some() {
            commands.retain(|c| c.body.as_ref().is_some_and(repairs));
        }
    }

    /// Returns how often this process has found its state damaged and stopped serving it.
    pub fn fences(&self) -> u64 {
        self.fences
    }
}

/// Returns true for the commands allowed while writes are stopped: opening a proposer, hash checks and membership changes.
fn repairs(body: &Body) -> bool {
    matches!(body, Body::OpenProposer(_) | Body::HashCheck(_)) || is_about_members(body)
}

fn is_about_members(body: &Body) -> bool {
    matches!(body, Body::AddMember(_) | Body::RemoveMember(_) | Body::ReplaceMember(_)) || crate::membership::is_own_command(body)
}

/// Borrows the state of the integrity checks, together with the other parts of the driver that are affected when the node stops
/// serving a damaged state.
pub(super) struct IntegrityHandler<'d> {
    pub(super) node: &'d mut Node,
    pub(super) integrity: &'d mut Integrity,
    pub(super) leader: &'d mut Leader,
    pub(super) reads: &'d mut Reads,
    pub(super) heartbeats: &'d mut LocalHeartbeats,
    /// True while a snapshot is being installed.
    pub(super) installing: bool,
}

impl IntegrityHandler<'_> {
    // ---- checks ------------------------------------------------------------------------------

    /// Records this node's state hashes for a batch of applied entries. Sends the other members the hash at every index for which
    /// a comparison is due.
    pub(super) fn applied(&mut self, hashes: Vec<(u64, Hash)>, checks: &[CheckApplied]) {
        let mut due: Vec<u64> = hashes.iter().map(|(i, _)| *i).filter(|i| i % CHECK_ENTRIES == 0).collect();
        self.node.peers.hashes.applied(hashes);
        for check in checks {
            due.push(check.index);
            if check.alone {
                self.integrity.checked_index = check.at;
            }
            if check.verify != 0 {
                self.integrity.verifies.round(check.verify).applied(check.at);
                self.integrity.verifies.requested.retain(|v| *v != check.verify);
            }
        }
        if due.is_empty() {
            return;
        }
        for index in due {
            if let Some(hash) = self.node.peers.hashes.own_at(index) {
                self.send_to_members(PeerBody::StateHash(StateHash { index, hash: hash.to_vec() }));
            }
        }
        self.judge();
    }

    /// Resets the hash history after the state was loaded or replaced, because only the newest hash is known.
    pub(super) fn loaded(&mut self) {
        self.node.peers.hashes.replaced();
        if self.node.applied_index > 0 {
            self.node.peers.hashes.applied([(self.node.applied_index, self.node.hash)]);
        }
    }

    pub(super) fn hash_received(&mut self, from: u64, index: u64, hash: &[u8]) {
        self.node.peers.hashes.heard(from, index, hash);
        self.judge();
    }

    fn judge(&mut self) {
        if self.integrity.fence.is_some() {
            return;
        }
        let Some(consensus) = &self.node.consensus else { return };
        let voters = consensus.configuration().voters.clone();
        match self.node.peers.hashes.judge(self.node.identity.raft_id, &voters) {
            Verdict::Open => {}
            Verdict::Agreed { .. } => {
                self.integrity.disputed = None;
                self.integrity.stopped = None;
            }
            Verdict::Minority { index, own, majority, agreeing } => {
                let reason = format!(
                    "this node's state differs from that of {} of {} voters at index {index} (hash {} here, {} there)",
                    agreeing.len(),
                    voters.len(),
                    short(&own),
                    short(&majority)
                );
                self.fence(reason, &agreeing);
            }
            Verdict::Split { index, hashes } => self.stop_writes(index, &hashes),
            Verdict::Disputed { index, hashes } => {
                let since_us = self.integrity.disputed.map_or(self.node.now_us, |(_, since)| since);
                self.integrity.disputed = Some((index, since_us));
                if self.node.now_us >= since_us + DISPUTE_US {
                    self.stop_writes(index, &hashes);
                }
            }
        }
    }

    fn stop_writes(&mut self, index: u64, hashes: &[(u64, Hash)]) {
        let named = |(id, hash): &(u64, Hash)| {
            let name = if *id == self.node.identity.raft_id {
                Some(self.node.config.node_id.as_str())
            } else {
                self.node.peers.node_id(*id)
            };
            format!("{} {}", name.unwrap_or("?"), short(hash))
        };
        let shown: Vec<String> = hashes.iter().map(named).collect();
        self.integrity.stopped = Some(format!(
            "writes have stopped because no majority of the voters has the same state at index {index} ({}). No data was \
             changed. First copy every data directory and run `taskquorum cluster verify`. Then repair each node whose \
             state you do not trust: transfer leadership to another node if it leads, stop it, move its newest state-* \
             directory aside, and start it again. It will fetch the leader's state",
            shown.join(", ")
        ));
    }

    /// On the leader, records in the log which members have reported damaged state and which have recovered. A duplicate proposal
    /// has no effect.
    pub(super) fn propose_fences(&mut self) {
        let news = self.node.peers.fences(self.node.identity.raft_id);
        let (told, again_us) = &self.integrity.fences_proposed;
        if news.is_empty() || (*told == news && self.node.now_us < *again_us) || self.integrity.fence.is_some() {
            return;
        }
        for (node_id, reason) in news.iter().cloned() {
            self.leader.push(Body::FenceMember(FenceMember { node_id, reason }));
        }
        self.integrity.fences_proposed = (news, self.node.now_us + CHECK_US);
    }

    /// On the leader, proposes a hash check if entries were applied since the last check or a mismatch is unresolved.
    pub(super) fn check_hashes(&mut self) {
        let open = self.integrity.stopped.is_some() || self.integrity.disputed.is_some();
        let changed = self.node.applied_index > self.integrity.checked_index || open;
        let index = self.node.applied_index;
        if !self.integrity.verifies.requested.is_empty() && self.may_verify() {
            let verify = self.integrity.verifies.requested.remove(0);
            self.integrity.verifies.proposed = Some((verify, self.node.now_us));
            return self.leader.push(Body::HashCheck(HashCheck { index, hash: self.node.hash.to_vec(), verify }));
        }
        if changed && index > 0 && self.node.now_us >= self.integrity.check_at_us {
            self.integrity.check_at_us = self.node.now_us + CHECK_US;
            self.leader.push(Body::HashCheck(HashCheck { index, hash: self.node.hash.to_vec(), verify: 0 }));
        }
    }

    /// Returns true if another verification may start. Only one runs at a time, because every member has to read all its rows.
    fn may_verify(&self) -> bool {
        let Some((verify, since_us)) = self.integrity.verifies.proposed else { return true };
        let round = self.integrity.verifies.rounds.iter().find(|r| r.verify == verify);
        round.is_some_and(|r| r.is_complete(&self.node.verifying_members())) || self.node.now_us >= since_us + VERIFY_US
    }

    // ---- the fence ---------------------------------------------------------------------------

    /// Stops this node from serving its damaged state. A leader first transfers leadership to one of the voters in `sound`, whose
    /// state is known to be intact, or to any voter if that list is empty.
    fn fence(&mut self, reason: String, sound: &[u64]) {
        if self.integrity.fence.is_some() || self.node.consensus.is_none() {
            return;
        }
        self.integrity.fences += 1;
        let mut fence = Fence { reason, leaving_until_us: None, asked_us: None };
        if self.node.is_leader() {
            fence.leaving_until_us = Some(self.node.now_us + HAND_OVER_US);
            let to = self.node.most_caught_up_of(|id| sound.is_empty() || sound.contains(id));
            if let (Some(to), Some(consensus)) = (to, &mut self.node.consensus) {
                consensus.transfer_leader(to);
            }
        }
        self.integrity.fence = Some(fence);
        self.give_up_waiters();
        self.shut();
        // Report the damage to the peers immediately. The node may have recovered by the next periodic report, and the peers
        // would then never learn of it.
        self.node.is_report_due = true;
    }

    /// Finishes taking a node with damaged state out of service, once it is no longer the leader or its leadership transfer has
    /// timed out.
    fn shut(&mut self) {
        let (now_us, leads) = (self.node.now_us, self.node.is_leader());
        let (Some(fence), Some(consensus)) = (&mut self.integrity.fence, &mut self.node.consensus) else { return };
        if leads {
            if fence.leaving_until_us.is_some_and(|until| now_us < until) {
                return;
            }
            consensus.step_down();
        }
        fence.leaving_until_us = None;
        consensus.set_fenced(true);
        self.node.effects.push(Effect::Fence { reason: fence.reason.clone() });
    }

    /// Fails the waiting reads and heartbeats, which a fenced node will not serve.
    fn give_up_waiters(&mut self) {
        for token in self.reads.expire(Micros::MAX) {
            self.node.effects.push(Effect::CompleteRead { token, readable: false });
        }
        self.heartbeats.give_up(&mut self.node.effects);
    }

    /// Runs the periodic integrity work. A node with damaged state finishes going out of service and requests a snapshot.
    /// Undecided hash mismatches and state verifications are checked for timeouts.
    pub(super) fn tick(&mut self) {
        if self.integrity.fence.as_ref().is_some_and(|f| f.leaving_until_us.is_some()) {
            self.shut();
        }
        let now_us = self.node.now_us;
        if let (Some(fence), Some(consensus)) = (&mut self.integrity.fence, &mut self.node.consensus)
            && fence.leaving_until_us.is_none()
            && fence.asked_us.is_none_or(|at| now_us >= at + ASK_US)
            && !self.installing
        {
            fence.asked_us = Some(now_us);
            consensus.request_snapshot();
        }
        if self.integrity.disputed.is_some_and(|(_, since)| now_us >= since + DISPUTE_US) {
            self.judge();
        }
        self.ask_to_verify();
    }

    /// Rejects a group of proposals if this node is fenced or the cluster has stopped writes. Returns true if it was rejected.
    pub(super) fn refuses(&mut self, token: Token, bodies: &[Body]) -> bool {
        let refuse = self.integrity.fence.is_some() || (self.integrity.stopped.is_some() && !bodies.iter().all(repairs));
        if refuse {
            self.node.effects.push(Effect::CompleteProposal { token, end: ProposalEnd::Refused, outcomes: Vec::new() });
        }
        refuse
    }

    // ---- messages and reports ----------------------------------------------------------------

    pub(super) fn received(&mut self, from: u64, body: PeerBody) {
        match body {
            PeerBody::StateHash(StateHash { index, hash }) => self.hash_received(from, index, &hash),
            PeerBody::VerifyRequest(VerifyRequest { verify }) if self.node.is_leader() => self.integrity.verifies.request(verify),
            PeerBody::VerifyResult(result) => self.verify_result(from, result),
            PeerBody::Acknowledged(acknowledged) => self.acknowledged(&acknowledged),
            _ => {}
        }
    }

    /// Handles a new connection from a peer. Discards the peer's old state hashes, because it may have restarted. A leader also
    /// sends the peer the last log index that the peer acknowledged, so that the peer can detect lost entries.
    pub(super) fn peer_up(&mut self, raft_id: u64) {
        self.node.peers.hashes.forget(raft_id);
        let Some(consensus) = self.node.consensus.as_ref().filter(|_| self.node.is_leader()) else { return };
        let index = consensus.progress().iter().find(|p| p.raft_id == raft_id).map_or(0, |p| p.match_index);
        let acknowledged = Acknowledged { term: consensus.term(), index };
        if index > 0 {
            self.node.send(raft_id, Lane::Control, PeerBody::Acknowledged(acknowledged));
        }
    }

    /// Compares the local log with the leader's record of what this node has acknowledged. If the log lacks acknowledged entries
    /// or has an older term, the node has lost data and must never vote under this identity again.
    fn acknowledged(&mut self, acknowledged: &Acknowledged) {
        let Some(consensus) = &self.node.consensus else { return };
        let (last_index, term) = (consensus.last_index(), consensus.term());
        // In the same term, a shorter log means that acknowledged entries were lost. In a later term it proves nothing, because a
        // new leader may have overwritten them.
        let forgotten = term < acknowledged.term || (term == acknowledged.term && last_index < acknowledged.index);
        if !forgotten {
            return;
        }
        self.node.retire(&format!(
            "this node's log ends at entry {last_index} in term {term}, but it had acknowledged entry {} to the leader of \
             term {}",
            acknowledged.index, acknowledged.term
        ));
    }

    /// Fences the node because rows of its state are unreadable or fail their checksums.
    pub(super) fn state_damaged(&mut self, reason: String) {
        self.fence(format!("the state is damaged: {reason}"), &[]);
    }

    /// Sends a message to all other voters and learners. Observers compare hashes with their parent instead.
    fn send_to_members(&mut self, body: PeerBody) {
        let own = self.node.identity.raft_id;
        for to in self.node.members_with_log().into_iter().filter(|id| *id != own) {
            self.node.send(to, Lane::Control, body.clone());
        }
    }

    // ---- verification ------------------------------------------------------------------------

    pub(super) fn verify(&mut self, token: Token, deadline_us: Micros) {
        let refuse = |driver: &mut Self, detail: &str| {
            driver.node.effects.push(Effect::CompleteTask { token, done: false, detail: detail.to_owned() });
        };
        if self.node.consensus.is_none() {
            return refuse(
                self,
                "this node has not joined a cluster yet. Run `taskquorum cluster status` against it to see what it is \
                 waiting for",
            );
        }
        if self.integrity.verifies.askers.len() >= WAITING_MAX {
            return refuse(
                self,
                "too many verification requests are waiting on this node. Retry when the running verification has finished",
            );
        }
        let verify = self.integrity.verifies.number(self.node.config.incarnation);
        self.integrity.verifies.round(verify);
        self.integrity.verifies.askers.push(Asker { token, verify, deadline_us, asked_us: None });
        self.ask_to_verify();
    }

    /// Keeps asking the leader to start each requested state verification until its log entry is applied. Also responds to the
    /// callers whose verification has finished or timed out.
    fn ask_to_verify(&mut self) {
        if self.integrity.verifies.askers.is_empty() {
            return;
        }
        let (now_us, leads, leader) = (self.node.now_us, self.node.is_leader(), self.node.leader_peer());
        let heard = self.node.verifying_members();
        let mut waiting = Vec::new();
        for mut asker in std::mem::take(&mut self.integrity.verifies.askers) {
            let round = self.integrity.verifies.round(asker.verify);
            if round.is_complete(&heard) || now_us >= asker.deadline_us {
                let done = round.index != 0;
                let detail = if done {
                    String::new()
                } else {
                    "no leader started the verification before the timeout. Check that the cluster has a leader, then retry"
                        .to_owned()
                };
                self.node.complete_task(asker.token, done, detail);
                continue;
            }
            if round.index == 0 && asker.asked_us.is_none_or(|at| now_us >= at + ASK_AGAIN_US) {
                asker.asked_us = Some(now_us);
                match leader {
                    _ if leads => self.integrity.verifies.request(asker.verify),
                    Some(leader) => {
                        let body = PeerBody::VerifyRequest(VerifyRequest { verify: asker.verify });
                        self.node.effects.push(Effect::Send { to: leader, lane: Lane::Control, body });
                    }
                    None => {}
                }
            }
            waiting.push(asker);
        }
        self.integrity.verifies.askers = waiting;
    }

    /// Handles this node's own verification result and sends it to the other members.
    pub(super) fn verified(&mut self, result: VerifyResult) {
        self.send_to_members(PeerBody::VerifyResult(result.clone()));
        self.verify_result(self.node.identity.raft_id, result);
    }

    fn verify_result(&mut self, of: u64, result: VerifyResult) {
        if result.verify == 0 {
            return;
        }
        let Some(voters) = self.node.consensus.as_ref().map(|c| c.configuration().voters.clone()) else { return };
        let own_id = self.node.identity.raft_id;
        let round = self.integrity.verifies.round(result.verify);
        round.heard(of, result);
        let own = round.results.get(&own_id).cloned();
        let counted = round.count(&voters);
        let agreeing = match counted {
            Count::Majority(hash) => round.agreeing(&voters, hash),
            _ => Vec::new(),
        };
        self.ask_to_verify();
        let Some(own) = own else { return };
        if !own.error.is_empty() {
            return self.state_damaged(own.error);
        }
        match counted {
            Count::Majority(hash) if hash.as_slice() != own.computed.as_slice() => {
                let reason = format!(
                    "this node's rows have hash {} at index {}, but {} of {} voters have hash {}",
                    short(&own.computed),
                    own.index,
                    agreeing.len(),
                    voters.len(),
                    short(&hash)
                );
                self.fence(reason, &agreeing);
            }
            Count::Majority(_) if own.kept != own.computed => {
                self.node.alerts.insert(format!(
                    "the stored state hash differs from the hash computed from the rows at index {}, although the rows \
                     match the majority. Please report this bug",
                    own.index
                ));
            }
            Count::Majority(_) | Count::Open => {}
            Count::Impossible => {
                let hashes = |r: &crate::integrity::verification::VerifyRound| {
                    let of = |id: &u64| r.results.get(id).and_then(|x| Hash::try_from(x.computed.as_slice()).ok());
                    voters.iter().filter_map(|id| of(id).map(|h| (*id, h))).collect::<Vec<_>>()
                };
                let hashes = hashes(self.integrity.verifies.round(own.verify));
                self.stop_writes(own.index, &hashes);
            }
        }
    }
}
