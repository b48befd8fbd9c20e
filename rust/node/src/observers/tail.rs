//! [`Tail`] streams the committed log to the observers that follow this node (its children). Both voters and observers use it.
//!
//! Invariants:
//! * A child receives every committed entry after its position, in order and without gaps.
//! * At most [`FLIGHT_BYTES_MAX`] of unacknowledged entries are in flight to a child.
//! * A parent has at most [`CHILDREN_MAX`] permanent children, plus [`CATCH_UP_MAX`] that are catching up.
//! * A child whose state differs from this node's at the same index is notified and receives no entries.
//! * The recent entries kept in memory are bounded by count and size. Older entries are read from the log. If the log lacks them
//!   too, a voter sends a snapshot. An observer has no log and rejects such a child.

use std::collections::{BTreeMap, VecDeque};

use codec::log::LogEntry;
use codec::peer::{Lane, PeerBody};
use codec::tail::{ObserverReport, TailAck, TailBatch, TailEnd, TailEntry, TailReason, TailSubscribe};

use crate::event::Micros;
use crate::observers::tree::CHILDREN_MAX;

/// Maximum number of lagging observers that may follow this node temporarily to catch up, in addition to its regular children.
pub const CATCH_UP_MAX: usize = 4;
/// Maximum number of committed entries kept in memory. `WINDOW_BYTES_MAX` limits their size.
const WINDOW_ENTRIES_MAX: usize = 8_192;
const WINDOW_BYTES_MAX: usize = 8 << 20;
/// Maximum bytes of unacknowledged entries in flight to one child.
pub const FLIGHT_BYTES_MAX: usize = 4 << 20;
/// Maximum bytes of entries in one batch.
const BATCH_BYTES_MAX: usize = 512 << 10;
/// Minimum time between small batches from a voter to a child. Waiting spreads the fixed cost of a batch over more commands.
const PACE_US: Micros = 28_000;
/// Minimum time between small batches that an observer relays to another observer. It is short because the voter has already
/// delayed the entries to batch them, and further delays would add up with each relay.
const RELAY_PACE_US: Micros = 1_000;
/// Interval between empty batches, which serve as heartbeats when there are no entries. An observer gives up on its parent node
/// after missing four of them.
const HEARTBEAT_US: Micros = 250_000;
/// A child that sends nothing for this long is dropped.
const CHILD_SILENT_US: Micros = 5_000_000;
/// Delay before a failed snapshot transfer is retried.
const SNAPSHOT_RETRY_US: Micros = 1_000_000;
/// Bit that marks the id of a log read made for an observer, to distinguish it from the log reads that Raft requests.
pub const FETCH_BIT: u64 = 1 << 63;
/// Maximum number of descendants whose reports are kept. It matches the maximum number of observers in a cluster.
const REPORTS_MAX: usize = 1_024;
/// Estimated overhead of one entry, in addition to its data.
const ENTRY_OVERHEAD_BYTES: usize = 64;

/// The parent's status, which is sent to its children with every batch.
#[derive(Clone, Debug, Default)]
pub struct Source {
    /// The leader's Raft id, or 0 while this node has no contact with the cluster. The observers that follow this node treat 0 as
    /// a loss of contact too.
    pub leader: u64,
    pub term: u64,
    pub root: u64,
    pub pulse: u64,
    pub depth: u32,
    pub commit_index: u64,
    pub applied_index: u64,
    pub hash: [u8; 16],
    /// The index up to which the log has been truncated, or `None` on an observer, which has no log.
    pub base_index: Option<u64>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum TailEffect {
    Send {
        to: u64,
        lane: Lane,
        body: PeerBody,
    },
    /// Loads the entries `[low, high)`. Pass the result to [`Tail::fetched`].
    Fetch {
        fetch: u64,
        low: u64,
        high: u64,
        bytes_max: u64,
    },
    /// Creates a checkpoint. Report the result with [`Tail::snapshot_made`] or `snapshot_failed`.
    MakeSnapshot,
    /// Sends the checkpoint at this index. Report the result with [`Tail::snapshot_sent`].
    SendSnapshot {
        to: u64,
        index: u64,
        term: u64,
    },
}

#[derive(Debug, PartialEq)]
enum Feeding {
    Entries,
    /// The child needs a snapshot. `retry_us` is the earliest time to send it, or `None` while it is being sent.
    Snapshot {
        retry_us: Option<Micros>,
    },
}

#[derive(Debug)]
struct Child {
    subscription: u64,
    next: u64,
    flight: VecDeque<(u64, usize)>,
    flight_bytes: usize,
    sent_us: Micros,
    heard_us: Micros,
    catch_up: bool,
    feeding: Feeding,
    fetch: Option<u64>,
    /// A log index and the following observer's state hash at that index. The hashes are compared once this node has applied the
    /// index.
    check: Option<(u64, Vec<u8>)>,
}

#[derive(Debug)]
pub struct Tail {
    window: VecDeque<LogEntry>,
    window_bytes: usize,
    children: BTreeMap<u64, Child>,
    reports: BTreeMap<u64, (ObserverReport, Micros)>,
    next_fetch: u64,
    /// The index and term of the newest checkpoint. `making` is true while a new checkpoint is being created.
    snapshot: Option<(u64, u64)>,
    making: bool,
    /// The highest index available to children, as of the last call to `serve`.
    last: u64,
    pace_us: Micros,
    effects: Vec<TailEffect>,
}

fn size(entry: &LogEntry) -> usize {
    entry.data.len() + ENTRY_OVERHEAD_BYTES
}

impl Default for Tail {
    /// Creates the log stream of a voter or learner, which sends entries from its own log to observers.
    fn default() -> Self {
        Self::paced(PACE_US)
    }
}

impl Tail {
    /// Creates the log stream of an observer, which relays the entries that it receives to other observers.
    pub fn of_observer() -> Self {
        Self::paced(RELAY_PACE_US)
    }

    fn paced(pace_us: Micros) -> Self {
        Self {
            window: VecDeque::new(),
            window_bytes: 0,
            children: BTreeMap::new(),
            reports: BTreeMap::new(),
            next_fetch: 0,
            snapshot: None,
            making: false,
            last: 0,
            pace_us,
            effects: Vec::new(),
        }
    }

    pub fn children(&self) -> impl Iterator<Item = u64> + '_ {
        self.children.keys().copied()
    }

    /// Returns each child that is receiving entries, with the last index that it has been sent.
    pub fn positions(&self) -> impl Iterator<Item = (u64, u64)> + '_ {
        let receiving = self.children.iter().filter(|(_, child)| child.feeding == Feeding::Entries);
        receiving.map(|(id, child)| (*id, child.next.saturating_sub(1)))
    }

    /// Adds committed entries to the in-memory buffer of recent entries. If a snapshot has left a gap before them, the buffer is
    /// cleared first.
    pub fn committed(&mut self, entries: &[LogEntry]) {
        let Some(first) = entries.first() else { return };
        if self.window.back().is_some_and(|last| last.index + 1 != first.index) {
            self.forget_window();
        }
        for entry in entries {
            self.window_bytes += size(entry);
            self.window.push_back(entry.clone());
        }
        while self.window.len() > WINDOW_ENTRIES_MAX || (self.window_bytes > WINDOW_BYTES_MAX && self.window.len() > 1) {
            let Some(oldest) = self.window.pop_front() else { break };
            self.window_bytes -= size(&oldest);
        }
    }

    /// Clears the in-memory buffer of recent entries. After a snapshot is installed, there is a gap between them and the next
    /// entries.
    pub fn forget_window(&mut self) {
        self.window.clear();
        self.window_bytes = 0;
    }

    fn term_at(&self, index: u64) -> Option<u64> {
        let first = self.window.front()?.index;
        self.window.get(usize::try_from(index.checked_sub(first)?).ok()?).map(|e| e.term)
    }

    // ---- messages from children --------------------------------------------------------------

    pub fn subscribe(&mut self, from: u64, asked: TailSubscribe, source: &Source, now_us: Micros) {
        if let Some(reason) = self.refusal(from, &asked, source) {
            self.effects.push(end_of(from, asked.subscription, reason));
            return;
        }
        let snapshot = asked.snapshot || asked.index == 0;
        let feeding = if snapshot { Feeding::Snapshot { retry_us: Some(0) } } else { Feeding::Entries };
        let child = Child {
            subscription: asked.subscription,
            next: asked.index + 1,
            flight: VecDeque::new(),
            flight_bytes: 0,
            sent_us: 0,
            heard_us: now_us,
            catch_up: asked.catch_up,
            feeding,
            fetch: None,
            check: (!snapshot).then_some((asked.index, asked.hash)),
        };
        self.children.insert(from, child);
    }

    /// Returns the reason to reject a subscription, or `None` to accept it.
    fn refusal(&self, from: u64, asked: &TailSubscribe, source: &Source) -> Option<TailReason> {
        if source.leader == 0 || (source.base_index.is_none() && source.applied_index == 0) {
            return Some(TailReason::NotReady);
        }
        let others = self.children.iter().filter(|(id, c)| **id != from && c.catch_up == asked.catch_up).count();
        if others >= if asked.catch_up { CATCH_UP_MAX } else { CHILDREN_MAX } {
            return Some(TailReason::Full);
        }
        if self.term_at(asked.index).is_some_and(|term| term != asked.term) && !asked.snapshot {
            return Some(TailReason::Diverged);
        }
        ((asked.snapshot || asked.index == 0) && source.base_index.is_none()).then_some(TailReason::Behind)
    }

    pub fn acknowledged(&mut self, from: u64, ack: &TailAck, now_us: Micros) {
        let Some(child) = self.children.get_mut(&from).filter(|c| c.subscription == ack.subscription) else { return };
        child.heard_us = now_us;
        while let Some((_, bytes)) = child.flight.front().filter(|(last, _)| *last <= ack.index) {
            child.flight_bytes -= bytes;
            child.flight.pop_front();
        }
    }

    /// Removes a child that has unsubscribed or disconnected.
    pub fn left(&mut self, from: u64, subscription: Option<u64>) {
        if self.children.get(&from).is_some_and(|c| subscription.is_none_or(|s| s == c.subscription)) {
            self.children.remove(&from);
        }
    }

    /// Ends all subscriptions, so that the children look for another parent.
    pub fn end_all(&mut self, reason: TailReason) {
        for (to, child) in std::mem::take(&mut self.children) {
            self.effects.push(end_of(to, child.subscription, reason));
        }
    }

    pub fn reported(&mut self, from: u64, reports: Vec<ObserverReport>, now_us: Micros) {
        if let Some(child) = self.children.get_mut(&from) {
            child.heard_us = now_us;
        }
        for report in reports {
            let made_us = now_us.saturating_sub(report.age_us);
            let newer = self.reports.get(&report.raft_id).is_none_or(|(_, before)| made_us > *before);
            if newer && (self.reports.len() < REPORTS_MAX || self.reports.contains_key(&report.raft_id)) {
                self.reports.insert(report.raft_id, (report, made_us));
            }
        }
    }

    /// Returns the newest report of each observer below this node, with its current age. Deletes reports older than `age_us_max`.
    pub fn reports(&mut self, now_us: Micros, age_us_max: u64) -> Vec<ObserverReport> {
        self.reports.retain(|_, (_, made_us)| now_us < *made_us + age_us_max);
        let aged = |(report, made_us): &(ObserverReport, Micros)| ObserverReport { age_us: now_us - made_us, ..report.clone() };
        self.reports.values().map(aged).collect()
    }

    // ---- results of effects ------------------------------------------------------------------

    /// Handles the entries read from the log for a lagging observer. If the log was truncated in the meantime, the observer gets
    /// a snapshot instead.
    pub fn fetched(&mut self, fetch: u64, entries: Vec<LogEntry>, source: &Source, now_us: Micros) {
        let Some((to, child)) = self.children.iter_mut().find(|(_, c)| c.fetch == Some(fetch)) else { return };
        child.fetch = None;
        if entries.first().is_none_or(|e| e.index != child.next) {
            child.feeding = Feeding::Snapshot { retry_us: Some(0) };
            return;
        }
        let effect = child.batch(*to, source, entries.iter(), now_us);
        self.effects.push(effect);
    }

    pub fn snapshot_made(&mut self, index: u64, term: u64) {
        self.making = false;
        self.snapshot = Some((index, term)).max(self.snapshot);
    }

    /// Records that a checkpoint was deleted. A new checkpoint is created when a child next needs one.
    pub fn checkpoint_dropped(&mut self, index: u64) {
        self.snapshot.take_if(|(at, _)| *at == index);
    }

    pub fn snapshot_failed(&mut self, now_us: Micros) {
        self.making = false;
        for child in self.children.values_mut() {
            if let Feeding::Snapshot { retry_us: Some(at) } = &mut child.feeding {
                *at = now_us + SNAPSHOT_RETRY_US;
            }
        }
    }

    /// Handles the end of a snapshot transfer, and returns true if the receiver is a child. After installing it, the child
    /// subscribes again.
    pub fn snapshot_sent(&mut self, to: u64, installed: bool, now_us: Micros) -> bool {
        let Some(child) = self.children.get_mut(&to) else { return false };
        if !installed && matches!(child.feeding, Feeding::Snapshot { .. }) {
            child.feeding = Feeding::Snapshot { retry_us: Some(now_us + SNAPSHOT_RETRY_US) };
            // The checkpoint may have been deleted, so use a new one for the retry.
            self.snapshot = None;
        }
        true
    }

    // ---- output ------------------------------------------------------------------------------

    /// Sends entries to every child, as far as its flow control and pacing allow. `hash_at` returns this node's state hash after
    /// an index, if it is still known.
    pub fn serve(&mut self, source: &Source, hash_at: impl Fn(u64) -> Option<[u8; 16]>, now_us: Micros) -> Vec<TailEffect> {
        // Entries up to the applied index are available even if they are no longer in memory, because a voter or learner can read
        // them from its log.
        self.last = self.window.back().map_or(0, |e| e.index).max(source.applied_index);
        let ids: Vec<u64> = self.children.keys().copied().collect();
        for to in ids {
            if let Some(reason) = self.serve_one(to, source, &hash_at, now_us)
                && let Some(child) = self.children.remove(&to)
            {
                self.effects.push(end_of(to, child.subscription, reason));
            }
        }
        std::mem::take(&mut self.effects)
    }

    /// Serves one child. Returns a reason if its subscription must be ended.
    fn serve_one(
        &mut self,
        to: u64,
        source: &Source,
        hash_at: &impl Fn(u64) -> Option<[u8; 16]>,
        now_us: Micros,
    ) -> Option<TailReason> {
        let child = self.children.get_mut(&to)?;
        if now_us >= child.heard_us + CHILD_SILENT_US {
            return Some(TailReason::Left);
        }
        if let Some((index, hash)) = child.check.take_if(|(index, _)| *index <= source.applied_index)
            && hash_at(index).is_some_and(|own| own.as_slice() != hash.as_slice())
        {
            return Some(TailReason::Diverged);
        }
        if let Feeding::Snapshot { retry_us } = child.feeding {
            self.serve_snapshot(to, retry_us, source, now_us);
        } else if child.next <= self.last {
            let reason = self.serve_entries(to, source, now_us);
            if reason.is_some() {
                return reason;
            }
        }
        let child = self.children.get_mut(&to)?;
        if now_us >= child.sent_us + HEARTBEAT_US {
            let effect = child.batch(to, source, std::iter::empty(), now_us);
            self.effects.push(effect);
        }
        None
    }

    /// Sends or fetches the next entries for one child. Returns a reason if its subscription must be ended.
    fn serve_entries(&mut self, to: u64, source: &Source, now_us: Micros) -> Option<TailReason> {
        let child = self.children.get_mut(&to)?;
        if child.fetch.is_some() || child.flight_bytes >= FLIGHT_BYTES_MAX {
            return None;
        }
        let first = self.window.front().map_or(self.last + 1, |e| e.index);
        let Some(skip) = child.next.checked_sub(first) else {
            match source.base_index {
                Some(base) if child.next > base => {
                    let fetch = FETCH_BIT | self.next_fetch;
                    self.next_fetch += 1;
                    child.fetch = Some(fetch);
                    let (low, high, bytes_max) = (child.next, first, BATCH_BYTES_MAX as u64);
                    self.effects.push(TailEffect::Fetch { fetch, low, high, bytes_max });
                }
                Some(_) => child.feeding = Feeding::Snapshot { retry_us: Some(0) },
                None => return Some(TailReason::Behind),
            }
            return None;
        };
        let waiting = self.window.range(usize::try_from(skip).ok()?..);
        let paced = now_us < child.sent_us + self.pace_us;
        if paced && waiting.clone().map(size).sum::<usize>() < BATCH_BYTES_MAX {
            return None;
        }
        let mut bytes = 0;
        let batch = waiting.take_while(|entry| {
            let fits = bytes == 0 || bytes + size(entry) <= BATCH_BYTES_MAX;
            bytes += size(entry);
            fits
        });
        let effect = child.batch(to, source, batch, now_us);
        self.effects.push(effect);
        None
    }

    fn serve_snapshot(&mut self, to: u64, retry_us: Option<Micros>, source: &Source, now_us: Micros) {
        if retry_us.is_none_or(|at| now_us < at) {
            return;
        }
        let Some(base) = source.base_index else { return };
        // Use a checkpoint only if the log still has all entries after it, so that the observer can continue from there. A
        // checkpoint at index 0 holds no state and is not used either.
        match self.snapshot.filter(|(index, _)| *index >= base && *index > 0) {
            Some((index, term)) => {
                if let Some(child) = self.children.get_mut(&to) {
                    child.feeding = Feeding::Snapshot { retry_us: None };
                }
                self.effects.push(TailEffect::SendSnapshot { to, index, term });
            }
            None if self.making || source.applied_index == 0 => {}
            None => {
                self.making = true;
                self.effects.push(TailEffect::MakeSnapshot);
            }
        }
    }

    /// Returns when [`Tail::serve`] next has work to do, assuming that no event arrives. Returns `None` if there are no children.
    pub fn due_us(&self) -> Option<Micros> {
        let due = |child: &Child| {
            let entries = child.feeding == Feeding::Entries && child.next <= self.last && child.fetch.is_none();
            let room = child.flight_bytes < FLIGHT_BYTES_MAX;
            child.sent_us + if entries && room { self.pace_us } else { HEARTBEAT_US }
        };
        self.children.values().map(due).min()
    }
}

impl Child {
    fn batch<'e>(&mut self, to: u64, source: &Source, entries: impl Iterator<Item = &'e LogEntry>, now_us: Micros) -> TailEffect {
        let mut bytes = 0;
        let entries: Vec<TailEntry> = entries.inspect(|e| bytes += size(e)).map(TailEntry::from).collect();
        if let (Some(first), Some(last)) = (entries.first(), entries.last()) {
            assert_eq!(first.index, self.next, "entries must be sent to a child without gaps");
            self.next = last.index + 1;
            self.flight.push_back((last.index, bytes));
            self.flight_bytes += bytes;
        }
        self.sent_us = now_us;
        let batch = TailBatch {
            subscription: self.subscription,
            entries,
            commit_index: source.commit_index,
            leader: source.leader,
            term: source.term,
            root: source.root,
            pulse: source.pulse,
            depth: source.depth,
            hash_index: source.applied_index,
            hash: source.hash.to_vec(),
            unacked_index: self.flight.back().map_or(0, |(last, _)| *last),
        };
        TailEffect::Send { to, lane: Lane::Append, body: PeerBody::TailBatch(batch) }
    }
}

fn end_of(to: u64, subscription: u64, reason: TailReason) -> TailEffect {
    let body = PeerBody::TailEnd(TailEnd { subscription, reason: reason as i32 });
    TailEffect::Send { to, lane: Lane::Append, body }
}

#[cfg(test)]
mod tests;
