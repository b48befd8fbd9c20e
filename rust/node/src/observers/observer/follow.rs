//! [`Follow`] tracks the node from which an observer receives the log (its parent), and chooses a new parent when needed.
//!
//! Invariants:
//! * Entries are accepted in order, without gaps, and only from the current subscription.
//! * The parent's next heartbeat reveals a lost batch or a lost acknowledgement, and what was lost is sent again.
//! * The leader's assignment of parents (the placement) is never replaced by one with an older (term, version).
//! * A parent is dropped and avoided for a while if it stops responding, rejects the subscription, or loses its connection to a
//!   voter.

use std::collections::BTreeMap;

use codec::log::LogEntry;
use codec::peer::{Lane, PeerBody};
use codec::tail::{Placement, TailAck, TailBatch, TailEnd, TailReason, TailSubscribe};

use crate::event::Micros;
use crate::observers::tree::candidates;

/// An observer looks for another node to follow if its current parent node sends nothing for this long.
pub const SILENCE_US: Micros = 1_000_000;
/// How long an observer stays with a parent node that still responds but has lost its own connection to a voter. The parent can
/// reconnect in that time, so that its children do not all have to move.
const STALLED_US: Micros = 2_500_000;
/// How long an unresponsive parent is avoided, unless there is no alternative. A parent that was full or not ready is avoided for
/// `FULL_US`.
const AVOID_US: Micros = 5_000_000;
const FULL_US: Micros = 1_000_000;
/// Delay before trying the next candidate after a parent rejects the subscription.
const RETRY_US: Micros = 100_000;
/// The child acknowledges its applied index after this much time, or after receiving `ACK_BYTES`.
const ACK_US: Micros = 250_000;
const ACK_BYTES: usize = 512 << 10;
/// An observer that follows a voter only to catch up returns to its assigned parent node once it lags by at most this many
/// entries.
const CAUGHT_UP_ENTRIES: u64 = 64;

/// The index and term of the last applied entry, and the state hash after it.
#[derive(Clone, Copy, Debug, Default)]
pub struct Position {
    pub index: u64,
    pub term: u64,
    pub hash: [u8; 16],
}

#[derive(Clone, Debug)]
struct Parent {
    raft_id: u64,
    subscription: u64,
    /// When the last batch of entries arrived from the parent node. It starts at the time of the subscription.
    heard_us: Micros,
    pulse_us: Micros,
    /// True once the parent has accepted the subscription by sending a batch.
    taken: bool,
}

/// The new entries from a batch, and whether the batch announced a new leader.
#[derive(Debug, Default, PartialEq)]
pub struct Taken {
    pub entries: Vec<LogEntry>,
    pub leader_changed: bool,
}

#[derive(Debug, Default)]
pub struct Follow {
    own: u64,
    parent: Option<Parent>,
    next_subscription: u64,
    ask_at_us: Micros,
    avoid: BTreeMap<u64, Micros>,
    placement: Option<Placement>,
    /// The parent node that the leader has assigned to this observer, or 0 if there is none.
    home: u64,
    root: u64,
    pulse: u64,
    /// The time until which the observer's knowledge of the cluster counts as recent. Each update from the cluster extends it.
    informed_until_us: Micros,
    pub depth: u32,
    pub leader: u64,
    pub term: u64,
    pub commit_index: u64,
    /// Index of the last entry that was received.
    received: u64,
    /// The index in the last acknowledgement, or 0 if that acknowledgement must be sent again.
    acked: u64,
    acked_us: Micros,
    unacked_bytes: usize,
    /// A log index and the parent node's state hash at that index. The hashes are compared once this node has applied the index.
    check: Option<(u64, Vec<u8>)>,
    /// True if this node has no state or its state differs from a voter's.
    needs_snapshot: bool,
    /// True if a parent node could not supply the entries that this observer needs. The observer then follows only voters and
    /// learners until it has caught up.
    behind: bool,
    sends: Vec<(u64, Lane, PeerBody)>,
}

impl Follow {
    /// Creates the state of an observer that has no parent node yet. `first_subscription` keeps the subscription ids of different
    /// processes distinct.
    pub fn new(own: u64, position: Position, first_subscription: u64) -> Self {
        Self {
            own,
            received: position.index,
            acked: position.index,
            next_subscription: first_subscription,
            needs_snapshot: position.index == 0,
            ..Self::default()
        }
    }

    /// Returns the Raft id of the parent that is sending entries, or 0 if there is none.
    pub fn parent(&self) -> u64 {
        self.parent.as_ref().filter(|p| p.taken).map_or(0, |p| p.raft_id)
    }

    /// Returns the node that this node follows or has asked to follow.
    pub fn asked(&self) -> Option<u64> {
        self.parent.as_ref().map(|p| p.raft_id)
    }

    pub fn placement(&self) -> Option<&Placement> {
        self.placement.as_ref()
    }

    /// Returns the voter from which this observer's entries originate, and the latest timestamp from that voter. Both are passed
    /// on, so that the observers that follow this node can check that the voter is still reachable.
    pub fn pulse(&self) -> (u64, u64) {
        (self.root, self.pulse)
    }

    /// Returns true if the parent node recently relayed a new timestamp from a voter, which shows that it is in contact with the
    /// cluster.
    pub fn has_contact(&self, now_us: Micros) -> bool {
        self.parent.as_ref().is_some_and(|p| p.taken && now_us < p.pulse_us + SILENCE_US)
    }

    /// Returns true if this observer has recent information about the leader and the members. This stays true for a short time
    /// while the observer switches to another parent, the node from which it receives the log.
    pub fn is_informed(&self, now_us: Micros) -> bool {
        self.has_contact(now_us) || now_us < self.informed_until_us
    }

    pub fn received(&self) -> u64 {
        self.received
    }

    pub fn needs_snapshot(&self) -> bool {
        self.needs_snapshot
    }

    // ---- inputs ----------------------------------------------------------------------------

    /// Stores the leader's assignment of observers to parent nodes if it is newer than the current one. Returns false otherwise.
    pub fn placed(&mut self, placement: &Placement) -> bool {
        let newer = |p: &Placement| (placement.term, placement.version) > (p.term, p.version);
        if !self.placement.as_ref().is_none_or(newer) {
            return false;
        }
        self.home = placement.observers.iter().find(|s| s.raft_id == self.own).map_or(0, |s| s.parent);
        self.placement = Some(placement.clone());
        true
    }

    /// Handles a batch from the parent and returns its new entries in order.
    pub fn batch(&mut self, from: u64, batch: TailBatch, now_us: Micros) -> Taken {
        let mut taken = Taken::default();
        let Some(parent) = self.parent.as_mut().filter(|p| p.raft_id == from && p.subscription == batch.subscription) else {
            return taken;
        };
        let before = std::mem::replace(&mut parent.taken, true);
        parent.heard_us = now_us;
        if batch.leader != 0 && (batch.root != self.root || batch.pulse > self.pulse || !before) {
            (self.root, self.pulse) = (batch.root, batch.pulse);
            parent.pulse_us = now_us;
            self.informed_until_us = now_us + SILENCE_US;
        }
        self.depth = batch.depth + 1;
        self.commit_index = self.commit_index.max(batch.commit_index);
        if batch.leader != 0 && batch.term >= self.term && (batch.leader, batch.term) != (self.leader, self.term) {
            (self.leader, self.term) = (batch.leader, batch.term);
            taken.leader_changed = true;
        }
        if batch.hash_index > 0 {
            self.check = Some((batch.hash_index, batch.hash));
        }
        let parent_lacks_ack = (1..=self.acked).contains(&batch.unacked_index);
        if parent_lacks_ack {
            self.acked = 0;
        }
        for entry in batch.entries {
            if entry.index <= self.received {
                continue;
            }
            let expected = self.received + 1;
            match entry.into_entry() {
                Ok(entry) if entry.index == expected => {
                    self.received = expected;
                    self.unacked_bytes += entry.data.len();
                    taken.entries.push(entry);
                }
                // The batch has a gap or an unknown entry kind, so the subscription is unusable.
                _ => {
                    self.leave(now_us, None);
                    break;
                }
            }
        }
        let batch_was_lost = batch.unacked_index > self.received;
        if batch_was_lost {
            self.leave(now_us, None);
        }
        taken
    }

    /// Handles a parent that ended or rejected the subscription.
    pub fn ended(&mut self, from: u64, end: &TailEnd, now_us: Micros) {
        let Some(parent) = self.parent.as_ref().filter(|p| p.raft_id == from && p.subscription == end.subscription) else {
            return;
        };
        let by_voter = self.depth <= 1 && parent.taken || self.is_root(from);
        match TailReason::try_from(end.reason) {
            // Fetch a snapshot only if the node that reported the state mismatch is a voter. If it is another observer, its own
            // state may be the wrong one.
            Ok(TailReason::Diverged) if by_voter => self.needs_snapshot = true,
            Ok(TailReason::Diverged | TailReason::Behind) => self.behind = true,
            _ => {}
        }
        self.leave(now_us, Some(FULL_US));
        self.ask_at_us = now_us + if self.needs_snapshot { 0 } else { RETRY_US };
    }

    /// Handles a lost connection to a peer, which may be the parent.
    pub fn down(&mut self, raft_id: u64, now_us: Micros) {
        // The parent node may be restarting and return soon. Keep following it for now, and only shorten the timeout after which
        // it is dropped.
        if let Some(parent) = self.parent.as_mut().filter(|p| p.raft_id == raft_id)
            && parent.taken
        {
            parent.heard_us = parent.heard_us.min(now_us.saturating_sub(SILENCE_US / 2));
        }
    }

    /// Handles a new connection. If it is to the chosen parent, subscribes again.
    pub fn up(&mut self, raft_id: u64, position: Position, now_us: Micros) {
        if self.parent.as_ref().is_some_and(|p| p.raft_id == raft_id) {
            self.subscribe(raft_id, position, now_us);
        }
    }

    /// Resubscribes from the position of a newly installed snapshot.
    pub fn installed(&mut self, position: Position, now_us: Micros) {
        self.received = position.index;
        self.acked = position.index;
        self.unacked_bytes = 0;
        self.needs_snapshot = false;
        self.check = None;
        if let Some(parent) = self.parent.clone() {
            self.subscribe(parent.raft_id, position, now_us);
        }
    }

    /// Compares this node's state hash with the parent's. Returns false if they differ at the same index.
    pub fn compare(&mut self, applied: u64, hash_at: impl Fn(u64) -> Option<[u8; 16]>) -> bool {
        let Some((index, hash)) = self.check.take_if(|(index, _)| *index <= applied) else { return true };
        hash_at(index).is_none_or(|own| own.as_slice() == hash.as_slice())
    }

    /// Leaves the parent node after a state hash mismatch. If the parent was a voter, this node fetches a snapshot. Otherwise it
    /// compares its state with a voter first.
    pub fn diverged(&mut self, now_us: Micros) {
        match self.depth <= 1 {
            true => self.needs_snapshot = true,
            false => self.behind = true,
        }
        self.leave(now_us, None);
        self.ask_at_us = now_us;
    }

    // ---- outputs -----------------------------------------------------------------------------

    /// Returns the time until which ticks can be skipped, because the parent cannot time out before then. Returns 0 if the next
    /// tick may have work.
    pub fn quiet_until_us(&self) -> Micros {
        let is_settled = |parent: &&Parent| parent.taken && !self.behind && self.unacked_bytes < ACK_BYTES;
        self.parent.as_ref().filter(is_settled).map_or(0, |parent| parent.heard_us.min(parent.pulse_us) + SILENCE_US)
    }

    /// Returns true if the next tick will look for a parent.
    pub fn searches(&self, now_us: Micros) -> bool {
        let silent = |p: &Parent| now_us >= (p.heard_us + SILENCE_US).min(p.pulse_us + STALLED_US);
        self.parent.as_ref().is_none_or(silent)
    }

    /// Drops an unresponsive parent, subscribes to the next candidate, and acknowledges applied entries. `roots` lists the voters
    /// and learners, and may be empty unless [`Follow::searches`] is true.
    pub fn tick(&mut self, position: Position, roots: &[u64], now_us: Micros) {
        if self.parent.is_some() && self.searches(now_us) {
            self.leave(now_us, Some(AVOID_US));
            self.ask_at_us = now_us;
        }
        self.go_home(position, now_us);
        if self.parent.is_none()
            && now_us >= self.ask_at_us
            && let Some(next) = self.next(roots, now_us)
        {
            self.subscribe(next, position, now_us);
        }
        self.acknowledge(position, now_us);
    }

    /// Moves to the parent that the leader assigned, unless this node already follows it or recently dropped it.
    fn go_home(&mut self, position: Position, now_us: Micros) {
        let Some(parent) = self.parent.as_ref().filter(|p| p.taken) else { return };
        if self.behind && position.index + CAUGHT_UP_ENTRIES >= self.commit_index && self.commit_index > 0 {
            self.behind = false;
        }
        if self.home == 0 || self.home == parent.raft_id {
            return;
        }
        let home = self.home;
        if self.behind || self.needs_snapshot || self.avoid.get(&home).is_some_and(|until| now_us < *until) {
            return;
        }
        self.leave(now_us, None);
        self.subscribe(home, position, now_us);
    }

    fn candidates(&self, roots: &[u64]) -> Vec<u64> {
        candidates(self.own, self.placement.as_ref(), roots)
    }

    /// Returns true if the node is a voter or learner, judging by the fact that the leader's list of observers does not include
    /// it.
    fn is_root(&self, raft_id: u64) -> bool {
        self.placement.as_ref().is_none_or(|p| p.observers.iter().all(|s| s.raft_id != raft_id))
    }

    fn next(&mut self, roots: &[u64], now_us: Micros) -> Option<u64> {
        self.avoid.retain(|_, until| now_us < *until);
        let mut order = self.candidates(roots);
        if self.behind || self.needs_snapshot {
            order.retain(|id| roots.contains(id));
        }
        let fresh = order.iter().copied().find(|id| !self.avoid.contains_key(id));
        // If every candidate parent has failed recently, choose the one whose retry delay ends first.
        fresh.or_else(|| order.into_iter().min_by_key(|id| self.avoid.get(id).copied().unwrap_or(0)))
    }

    fn subscribe(&mut self, to: u64, position: Position, now_us: Micros) {
        let catch_up = self.behind || self.needs_snapshot;
        let subscription = self.next_subscription;
        self.next_subscription += 1;
        self.parent = Some(Parent { raft_id: to, subscription, heard_us: now_us, pulse_us: now_us, taken: false });
        self.check = None;
        let asked = TailSubscribe {
            subscription,
            index: position.index,
            term: position.term,
            hash: position.hash.to_vec(),
            snapshot: self.needs_snapshot,
            catch_up,
        };
        // The subscription starts at the applied index. The parent therefore resends entries that were received but not yet
        // applied, and this node skips the duplicates.
        self.sends.push((to, Lane::Control, PeerBody::TailSubscribe(asked)));
    }

    fn leave(&mut self, now_us: Micros, avoid_us: Option<Micros>) {
        let Some(parent) = self.parent.take() else { return };
        let left = TailEnd { subscription: parent.subscription, reason: TailReason::Left as i32 };
        self.sends.push((parent.raft_id, Lane::Control, PeerBody::TailEnd(left)));
        if let Some(avoid_us) = avoid_us {
            self.avoid.insert(parent.raft_id, now_us + avoid_us);
        }
    }

    /// Unsubscribes from the parent before this node stops.
    pub fn stop(&mut self, now_us: Micros) {
        self.leave(now_us, None);
        self.ask_at_us = Micros::MAX;
    }

    fn acknowledge(&mut self, position: Position, now_us: Micros) {
        let Some(parent) = self.parent.as_ref().filter(|p| p.taken) else { return };
        let due = now_us >= self.acked_us + ACK_US || self.unacked_bytes >= ACK_BYTES;
        if position.index > self.acked && due {
            (self.acked, self.acked_us, self.unacked_bytes) = (position.index, now_us, 0);
            let ack = TailAck { subscription: parent.subscription, index: position.index };
            self.sends.push((parent.raft_id, Lane::Control, PeerBody::TailAck(ack)));
        }
    }

    pub fn take_sends(&mut self) -> Vec<(u64, Lane, PeerBody)> {
        std::mem::take(&mut self.sends)
    }
}
