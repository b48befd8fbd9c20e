//! Decides whether a node follows the current log (invariants.md: one-meaning-of-health).
//!
//! A node lags in these cases:
//! * It has no leader, or the leader does not receive its messages.
//! * One write to its log or its state is overdue, although another node is already past that write. The limit grows with the
//!   time that the other node needs, so a cluster that is equally slow everywhere has no lagging node.
//! * It has started, or has lagged for one of those reasons, and has not caught up yet.
//!
//! A busy node that keeps applying entries lags only if it needs more than ten election timeouts to reach the leader's position.
//!
//! [`Health`] has a clock of its own that leaves out pauses of the whole process, so that a pause does not look like a slow disk.

pub(crate) mod slow_syncs;

use crate::event::Micros;

/// A write may take one election timeout, plus this many times the slowest recent write of another node. An equally slow disk
/// stays below that, even if an entry has to wait for an earlier sync and for the witness.
const SLOWER_TIMES_MAX: u64 = 3;
/// Time for which a node's slowest write counts as recent.
const RECENT_US: Micros = 10_000_000;
/// A node that has had no leader for this many election timeouts must catch up. An ordinary election is shorter.
const LEADERLESS_TIMEOUTS_MAX: u64 = 2;
const BEHIND_TIMEOUTS_MAX: u64 = 10;

/// The reason why a node does not follow the current log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lag {
    NoLeader,
    Unheard,
    SlowLog,
    StalledState,
    MissingEntries,
    CatchingUp,
}

impl Lag {
    /// Describes the reason for operators. The text follows "because".
    fn text(self) -> &'static str {
        match self {
            Lag::NoLeader => "it knows no leader",
            Lag::Unheard => "its messages do not reach the leader",
            Lag::SlowLog => "the disk of its log is much slower than that of another node",
            Lag::StalledState => "it has stopped applying log entries",
            Lag::MissingEntries => "it is waiting for log entries or a snapshot",
            Lag::CatchingUp => "it is catching up with the log",
        }
    }

    /// Returns true if a request would probably be served sooner by another node.
    fn is_own_fault(self) -> bool {
        !matches!(self, Lag::NoLeader | Lag::CatchingUp)
    }
}

/// A node's progress and speed, which other nodes compare with their own.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Pace {
    pub(crate) applied_index: u64,
    pub(crate) slowest_sync_us: Micros,
    pub(crate) slowest_apply_us: Micros,
}

/// The facts about a node at one tick.
pub(crate) struct Position {
    pub(crate) has_leader: bool,
    /// True if the leader has reported that it receives nothing from this node.
    pub(crate) is_unheard: bool,
    /// The age of the oldest write to the log that is not synced yet, if there is one.
    pub(crate) sync_wait_us: Option<Micros>,
    pub(crate) synced_index: u64,
    pub(crate) commit_index: u64,
    pub(crate) applied_index: u64,
    /// The index that this node must apply to be up to date, if it has recent news from the leader.
    pub(crate) current_index: Option<u64>,
    /// The nodes to compare with: the leader or, on the leader, the other voters.
    pub(crate) others: Vec<Pace>,
}

/// Whether requests should go to another node. The runtime is notified of every change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Service {
    /// True if waiting requests should move to another node.
    pub is_slow: bool,
    /// True if the node has also applied nothing for an election timeout, so that it should refuse new requests.
    pub is_stalled: bool,
}

pub(crate) struct Health {
    timeout_us: Micros,
    now_us: Micros,
    lag: Option<Lag>,
    is_behind: bool,
    /// The index that this node is working towards, and the time at which it was chosen (Raft thesis §4.2.1).
    round: Option<(u64, Micros)>,
    applied_index: u64,
    /// The time at which `applied_index` last changed.
    applied_us: Micros,
    /// How long this node has had synced entries to apply without applying any.
    apply_wait_us: Micros,
    /// How long this node has been idle although another node has applied more.
    entries_wait_us: Micros,
    sync_wait_us: Micros,
    leaderless_us: Micros,
    unheard_us: Micros,
    slowest_sync: Slowest,
    slowest_apply: Slowest,
}

impl Health {
    /// `timeout_us` is the longest election timeout.
    pub(crate) fn new(timeout_us: Micros) -> Self {
        Self {
            timeout_us,
            now_us: 0,
            lag: Some(Lag::NoLeader),
            is_behind: true,
            round: None,
            applied_index: 0,
            applied_us: 0,
            apply_wait_us: 0,
            entries_wait_us: 0,
            sync_wait_us: 0,
            leaderless_us: 0,
            unheard_us: 0,
            slowest_sync: Slowest::default(),
            slowest_apply: Slowest::default(),
        }
    }

    pub(crate) fn lag(&self) -> Option<Lag> {
        self.lag
    }

    /// Returns the reason why the node lags, or "" if it follows the current log.
    pub(crate) fn reason(&self) -> &'static str {
        self.lag.map_or("", Lag::text)
    }

    pub(crate) fn service(&self) -> Service {
        let is_slow = self.lag.is_some_and(Lag::is_own_fault) && !mutant::active("slow-node-keeps-agents");
        Service { is_slow, is_stalled: is_slow && self.now_us >= self.applied_us + self.timeout_us }
    }

    pub(crate) fn pace(&self) -> Pace {
        Pace {
            applied_index: self.applied_index,
            slowest_sync_us: self.slowest_sync.wait_us,
            slowest_apply_us: self.slowest_apply.wait_us,
        }
    }

    /// Returns true if the next decision needs newer reports than those that the other nodes send once a second.
    pub(crate) fn needs_reports(&self) -> bool {
        let longest_wait_us = self.sync_wait_us.max(self.apply_wait_us).max(self.entries_wait_us);
        self.is_behind || self.unheard_us > 0 || longest_wait_us >= self.timeout_us / 2
    }

    /// Advances the clock by `passed_us`, and judges the node's new position.
    pub(crate) fn advance(&mut self, passed_us: Micros, position: &Position) {
        self.now_us += passed_us;
        self.count_waits(passed_us, position);
        let fault = self.fault(position);
        self.follow_rounds(position);
        if fault.is_some() || self.leaderless_us >= LEADERLESS_TIMEOUTS_MAX * self.timeout_us {
            self.is_behind = true;
        }
        self.lag = match fault {
            _ if !position.has_leader => Some(Lag::NoLeader),
            None if self.is_behind => Some(Lag::CatchingUp),
            fault => fault,
        };
    }

    fn count_waits(&mut self, passed_us: Micros, position: &Position) {
        let has_applied = position.applied_index != self.applied_index;
        if has_applied {
            self.applied_index = position.applied_index;
            self.applied_us = self.now_us;
        }
        let has_work = position.applied_index < position.commit_index.min(position.synced_index);
        let is_idle = !has_work && position.sync_wait_us.is_none();
        let is_overtaken = position.others.iter().any(|other| other.applied_index > position.applied_index);
        let counted = |wait_us: Micros, is_waiting: bool| if is_waiting { wait_us + passed_us } else { 0 };
        self.apply_wait_us = counted(self.apply_wait_us, has_work && !has_applied);
        self.entries_wait_us = counted(self.entries_wait_us, is_idle && is_overtaken && !has_applied);
        self.leaderless_us = counted(self.leaderless_us, !position.has_leader);
        self.unheard_us = counted(self.unheard_us, position.is_unheard);
        self.sync_wait_us = position.sync_wait_us.unwrap_or(0);
        self.slowest_sync.observe(self.sync_wait_us, self.now_us);
        self.slowest_apply.observe(self.apply_wait_us, self.now_us);
    }

    fn fault(&self, position: &Position) -> Option<Lag> {
        let syncs_faster = |other: &Pace| {
            other.applied_index > position.synced_index && self.sync_wait_us > self.allowed_us(other.slowest_sync_us)
        };
        let applies_faster = |other: &Pace| {
            other.applied_index > position.applied_index && self.apply_wait_us > self.allowed_us(other.slowest_apply_us)
        };
        if self.unheard_us > self.timeout_us {
            Some(Lag::Unheard)
        } else if position.others.iter().any(syncs_faster) {
            Some(Lag::SlowLog)
        } else if position.others.iter().any(applies_faster) && !mutant::active("stalled-state-unnoticed") {
            Some(Lag::StalledState)
        } else if self.entries_wait_us > self.timeout_us {
            Some(Lag::MissingEntries)
        } else {
            None
        }
    }

    fn allowed_us(&self, others_wait_us: Micros) -> Micros {
        if mutant::active("equal-disks-count-as-slow") {
            return self.timeout_us / 4;
        }
        self.timeout_us + SLOWER_TIMES_MAX * others_wait_us
    }

    /// A node has caught up when it has applied, without delay, everything that was current at the start of a round.
    fn follow_rounds(&mut self, position: &Position) {
        let Some(current_index) = position.current_index.filter(|_| position.has_leader && !position.is_unheard) else {
            self.round = None;
            return;
        };
        let (target, since_us) = *self.round.get_or_insert((current_index, self.now_us));
        let others_wait_us = position.others.iter().map(|other| other.slowest_sync_us + other.slowest_apply_us).max();
        let allowed_us = self.allowed_us(others_wait_us.unwrap_or(0));
        let took_us = self.now_us - since_us;
        if position.applied_index >= target {
            self.round = None;
            self.is_behind &= took_us > allowed_us;
        } else if took_us > allowed_us.max(BEHIND_TIMEOUTS_MAX * self.timeout_us) {
            self.is_behind = true;
        }
    }
}

/// The longest of the recent waits.
#[derive(Default)]
struct Slowest {
    wait_us: Micros,
    /// The longest wait in the period that began at `since_us`. It replaces `wait_us` when that period ends.
    newer_wait_us: Micros,
    since_us: Micros,
}

impl Slowest {
    fn observe(&mut self, wait_us: Micros, now_us: Micros) {
        if now_us >= self.since_us + RECENT_US / 2 {
            self.wait_us = std::mem::take(&mut self.newer_wait_us);
            self.since_us = now_us;
        }
        self.wait_us = self.wait_us.max(wait_us);
        self.newer_wait_us = self.newer_wait_us.max(wait_us);
    }
}
