//! Fault profiles. Each profile sets which faults can occur in a simulation run and how often.
//!
//! The safety invariants must hold whatever fails. The profiles limit how often faults occur only so that the cluster makes
//! progress between them. After the last fault everything is healed, and the cluster must converge.

use crate::rng::Rng;
use crate::scale;

/// Add new profiles at the end, because a profile's position is part of the seed of its runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Profile {
    /// Only mild disturbances: connection resets, leadership transfers, and occasionally slow disks and links.
    Calm,
    /// Network faults: splits, isolated leaders, one-way links, rings, flapping links, and dropped, delayed, duplicated or
    /// reordered messages.
    Partition,
    /// Partial connectivity, in which two sides can reach each other only through one node (as with etcd at Cloudflare in 2020).
    Bridge,
    /// Killed processes and power losses, on one node or on all at once, and paused processes.
    Crash,
    /// Failing, slow and stalling disks, and power losses with torn or lost writes.
    Disk,
    /// Changes of voters and learners during partitions and crashes.
    Membership,
    /// A short log and a small cache, so that followers often need snapshots or entries read from disk.
    Snapshot,
    /// Agents that crash, register again or keep working after their lease expired, and clocks that are off by up to an hour.
    Agents,
    /// All kinds of faults together.
    Everything,
    /// The same faults as the `Everything` profile, with agents that prefetch their next task.
    Ahead,
    /// The faults of `Everything`, while tasks, agents and clients also use locks, budgets, quotas, claims, questions and bids.
    Shared,
    /// Like the `Shared` profile, but tasks also record steps, sleep and wait for child tasks. Clients also retry stopped tasks
    /// and respond to requests to raise a budget.
    Steps,
    /// Network partitions or crashes, with a workload that uploads blobs and refers to them from keys and tasks.
    Blobs,
    /// The faults of `Everything` and a short log, while retention deletes ended tasks and events. The cluster starts at the previous
    /// release's machine version and is upgraded during the faults.
    Retention,
    /// Agents that die for good or crash in a loop, and tasks that crash them. The tasks must finish without an operator's help.
    Liveness,
    /// Like the `Steps` profile, but most tasks are turns of a few sessions, which clients also retry and delete.
    Sessions,
    /// Like the `Sessions` profile, but clients also write to sessions, force their deletion, and split and reset budgets.
    Support,
    /// No faults, and 10,000 tasks in a minute over links of 1 ms. It measures the members' lag.
    Scale,
    /// Followers that are away until they need a snapshot, which is slow to arrive. They then get the log in small messages.
    Lagging,
    /// Disks that are slow or stalled for many seconds. Tasks must keep completing meanwhile.
    Sick,
    /// Like the `Steps` profile, but most tasks have `reuse` and many are equal. Clients also evict results.
    Reuse,
}

/// One kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// The nodes are partitioned into two sides.
    Split,
    /// The leader is partitioned from all other nodes.
    IsolateLeader,
    /// The leader can either send or receive messages, but not both.
    OneWay,
    /// The nodes are partitioned into two sides, except for one node that can reach both.
    Bridge,
    /// The leader and one follower with a slow disk are partitioned from the other nodes. When the partition heals, the follower
    /// is still writing the old leader's entries, and it must replace them with the new leader's entries.
    SlowMinority,
    /// Each node can reach only its two neighbours in a ring.
    Ring,
    /// One node's links go up and down every half second.
    Flap,
    /// All links drop, duplicate and reorder messages for a while.
    LossyNet,
    /// All links delay messages by up to 300 ms.
    SlowNet,
    /// A connection breaks and is reestablished.
    Reset,
    /// The process is killed and restarted. Its memory is lost, but completed disk writes are kept.
    Kill,
    KillLeader,
    KillAll,
    /// The machine loses power. Unsynced writes are lost or torn.
    Power,
    PowerAll,
    /// The process is paused, as by SIGSTOP, for up to 3 s.
    Pause,
    PauseLeader,
    /// The next write to the log or the state fails, so the process stops and is restarted.
    WriteError,
    /// Every disk write takes an extra 100 ms to 2 s.
    SlowDisk,
    /// One disk write on the leader blocks for a while.
    StallDisk,
    /// A synced log record is corrupted and the machine restarts. The node must not rejoin the cluster.
    Rot,
    TransferLeader,
    TakeSnapshot,
    /// All snapshot transfers in progress fail.
    BreakTransfers,
    /// A node's apply loop stalls.
    StallApply,
    /// A node's wall clock jumps forward or backward.
    ClockJump,
    /// An agent is paused for longer than its lease, and then continues without knowing it.
    PauseAgent,
    /// An agent's process crashes, and a new process registers with the same agent id.
    CrashAgent,
    /// An agent moves to another node.
    MoveAgent,
    /// An empty node is started and added as a voter or a learner.
    AddMember,
    /// A member, possibly the leader, is removed. At least three voters remain.
    RemoveMember,
    /// A node is lost permanently, and an empty node with the same id replaces it through a single command. Only one node is lost
    /// at a time.
    ReplaceMember,
    /// An agent's process dies and is never started again.
    KillAgent,
    /// An agent's process crashes every half second and is restarted.
    CrashLoop,
    /// One node's disk stalls, or needs seconds for each write.
    SickLog,
    /// One node applies nothing.
    SickState,
    /// Every node needs 350 ms to 1.4 s for each write.
    SlowLogs,
    SlowLogsKillLeader,
    /// No node applies anything, and an agent restarts.
    StalledStates,
}

/// The parameters of one run. They are derived from the seed, within the limits of the profile.
#[derive(Clone, Debug)]
pub struct Budget {
    pub kinds: &'static [(Kind, u32)],
    /// Number of faults in the first phase, which lasts `fault_us`.
    pub faults: u64,
    pub fault_us: u64,
    /// Whether the workload uses locks, budgets, quotas, claims, questions and bids. See [`Profile::Shared`].
    pub shares: bool,
    /// Whether tasks record steps. See [`Profile::Steps`].
    pub steps: bool,
    /// Whether the workload uses blobs. See [`Profile::Blobs`].
    pub blobs: bool,
    /// Whether clients submit turns. See [`Profile::Sessions`].
    pub sessions: bool,
    /// See [`Profile::Support`].
    pub support: bool,
    /// See [`Profile::Reuse`].
    pub reuses: bool,
    /// Whether clients set short retention limits. See [`Profile::Retention`].
    pub forgets: bool,
    /// The time until which the nodes report that they support only the floor, or 0 to start at the newest machine version.
    pub upgrade_us: u64,
    /// Whether some tasks crash every agent that runs them, and attempts save checkpoints.
    pub crashes: bool,
    /// Whether the healed cluster must lose dead agents and finish its tasks by itself. See [`Profile::Liveness`].
    pub is_unattended: bool,
    /// Whether most agents prefetch a task.
    pub fetches_ahead: bool,
    /// Number of client operations in the whole run.
    pub operations: u32,
    pub clients: usize,
    pub agents: usize,
    /// Fraction of messages that are dropped while no fault is active, in basis points (1/10,000).
    pub drop_bp: u64,
    pub duplicate_bp: u64,
    pub reorder_bp: u64,
    /// Range of the one-way delay of a message.
    pub delay_us: (u64, u64),
    /// Range of the duration of a synced write.
    pub sync_us: (u64, u64),
    /// Range of the time that a snapshot takes to arrive.
    pub transfer_us: (u64, u64),
    pub skew_ms_max: u64,
    pub keep_entries: u64,
    pub flush_dirty_ms: u64,
    /// Number of empty hosts that can be added to the cluster.
    pub spares: usize,
    /// Maximum total size of the log entries kept in memory. Older entries are read from disk.
    pub tail_bytes_max: usize,
    /// Maximum total size of the entries in one append. With a small value, a follower needs many messages to catch up.
    pub message_bytes_max: u64,
}

use Kind::*;

const CALM: &[(Kind, u32)] = &[(Reset, 4), (TransferLeader, 3), (SlowNet, 1), (SlowDisk, 1), (TakeSnapshot, 1), (MoveAgent, 2)];
const PARTITION: &[(Kind, u32)] = &[
    (Split, 5),
    (IsolateLeader, 4),
    (OneWay, 4),
    (Ring, 2),
    (Flap, 3),
    (LossyNet, 3),
    (SlowNet, 2),
    (Reset, 3),
    (TransferLeader, 1),
];
const BRIDGE: &[(Kind, u32)] =
    &[(Kind::Bridge, 8), (Ring, 3), (OneWay, 3), (Flap, 2), (Reset, 2), (IsolateLeader, 1), (TransferLeader, 1)];
const CRASH: &[(Kind, u32)] = &[
    (Kill, 5),
    (KillLeader, 5),
    (KillAll, 1),
    (Power, 4),
    (PowerAll, 1),
    (Pause, 3),
    (PauseLeader, 2),
    (Reset, 1),
    (TransferLeader, 1),
];
const DISK: &[(Kind, u32)] = &[
    (WriteError, 5),
    (SlowDisk, 4),
    (StallDisk, 4),
    (Power, 4),
    (PowerAll, 2),
    (StallApply, 2),
    (TakeSnapshot, 2),
    (KillLeader, 2),
    (TransferLeader, 1),
];
const SNAPSHOT: &[(Kind, u32)] = &[
    (IsolateLeader, 2),
    (Split, 3),
    (Kill, 3),
    (Power, 2),
    (BreakTransfers, 4),
    (TakeSnapshot, 5),
    (StallDisk, 2),
    (StallApply, 2),
    (Pause, 3),
    (Reset, 2),
];
const LAGGING: &[(Kind, u32)] = &[(Kill, 2), (Pause, 1), (TakeSnapshot, 6), (MoveAgent, 6), (BreakTransfers, 1)];
const AGENTS: &[(Kind, u32)] = &[
    (PauseAgent, 8),
    (CrashAgent, 4),
    (MoveAgent, 3),
    (KillLeader, 2),
    (IsolateLeader, 2),
    (PauseLeader, 2),
    (ClockJump, 3),
    (TransferLeader, 2),
    (Split, 1),
];
const LIVENESS: &[(Kind, u32)] = &[
    (KillAgent, 4),
    (CrashLoop, 3),
    (CrashAgent, 2),
    (PauseAgent, 2),
    (MoveAgent, 4),
    (KillLeader, 1),
    (KillAll, 1),
    (IsolateLeader, 1),
    (LossyNet, 2),
    (TransferLeader, 2),
    (Reset, 4),
];
const MEMBERSHIP: &[(Kind, u32)] = &[
    (AddMember, 5),
    (RemoveMember, 3),
    (ReplaceMember, 4),
    (Split, 3),
    (IsolateLeader, 3),
    (OneWay, 1),
    (Kill, 2),
    (KillLeader, 3),
    (Power, 1),
    (Reset, 2),
    (TransferLeader, 4),
    (Pause, 1),
];
const EVERYTHING: &[(Kind, u32)] = &[
    (Split, 3),
    (IsolateLeader, 3),
    (OneWay, 2),
    (Kind::Bridge, 2),
    (Ring, 1),
    (Flap, 2),
    (LossyNet, 2),
    (SlowNet, 1),
    (Reset, 2),
    (Kill, 2),
    (KillLeader, 3),
    (KillAll, 1),
    (Power, 2),
    (PowerAll, 1),
    (Pause, 2),
    (PauseLeader, 2),
    (WriteError, 2),
    (SlowDisk, 2),
    (StallDisk, 2),
    (TransferLeader, 2),
    (TakeSnapshot, 2),
    (BreakTransfers, 2),
    (StallApply, 2),
    (ClockJump, 1),
    (PauseAgent, 3),
    (CrashAgent, 2),
    (MoveAgent, 1),
    (AddMember, 1),
    (RemoveMember, 1),
    (ReplaceMember, 1),
];

impl Profile {
    /// The profiles that seeds cycle through by default. The others must be requested by name, because adding a profile here
    /// would change the run of every recorded seed.
    pub const ALL: [Profile; 9] = [
        Profile::Calm,
        Profile::Partition,
        Profile::Bridge,
        Profile::Crash,
        Profile::Disk,
        Profile::Membership,
        Profile::Snapshot,
        Profile::Agents,
        Profile::Everything,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Profile::Calm => "calm",
            Profile::Partition => "partition",
            Profile::Bridge => "bridge",
            Profile::Crash => "crash",
            Profile::Disk => "disk",
            Profile::Membership => "membership",
            Profile::Snapshot => "snapshot",
            Profile::Agents => "agents",
            Profile::Everything => "everything",
            Profile::Shared => "shared",
            Profile::Ahead => "ahead",
            Profile::Steps => "steps",
            Profile::Blobs => "blobs",
            Profile::Retention => "retention",
            Profile::Liveness => "liveness",
            Profile::Sessions => "sessions",
            Profile::Support => "support",
            Profile::Lagging => "lagging",
            Profile::Scale => "scale",
            Profile::Sick => "sick",
            Profile::Reuse => "reuse",
        }
    }

    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL
            .into_iter()
            .chain([
                Self::Ahead,
                Self::Shared,
                Self::Steps,
                Self::Blobs,
                Self::Retention,
                Self::Liveness,
                Self::Sessions,
                Self::Support,
                Self::Lagging,
                Self::Scale,
                Self::Sick,
                Self::Reuse,
            ])
            .find(|p| p.name() == name)
    }

    /// Chooses random parameters for one simulation run with this profile.
    pub fn budget(self, rng: &mut Rng) -> Budget {
        let kinds = match self {
            Profile::Calm | Profile::Scale | Profile::Sick => CALM,
            Profile::Partition => PARTITION,
            Profile::Bridge => BRIDGE,
            Profile::Crash => CRASH,
            Profile::Disk => DISK,
            Profile::Membership => MEMBERSHIP,
            Profile::Snapshot => SNAPSHOT,
            Profile::Lagging => LAGGING,
            Profile::Agents => AGENTS,
            Profile::Liveness => LIVENESS,
            Profile::Blobs => [PARTITION, CRASH][rng.below(2) as usize],
            Profile::Everything
            | Profile::Shared
            | Profile::Ahead
            | Profile::Steps
            | Profile::Retention
            | Profile::Sessions
            | Profile::Reuse
            | Profile::Support => EVERYTHING,
        };
        let mut budget = Budget {
            kinds,
            faults: rng.range(21, 27),
            fault_us: rng.range(6_000_000, 8_500_000),
            shares: matches!(
                self,
                Profile::Shared | Profile::Steps | Profile::Blobs | Profile::Sessions | Profile::Support | Profile::Reuse
            ),
            steps: matches!(self, Profile::Steps | Profile::Blobs | Profile::Sessions | Profile::Support | Profile::Reuse),
            sessions: matches!(self, Profile::Sessions | Profile::Support),
            support: self == Profile::Support,
            reuses: self == Profile::Reuse,
            blobs: self == Profile::Blobs,
            forgets: self == Profile::Retention,
            upgrade_us: 0,
            crashes: matches!(self, Profile::Agents | Profile::Liveness),
            is_unattended: self == Profile::Liveness,
            fetches_ahead: self == Profile::Ahead,
            operations: 304,
            clients: 8,
            agents: 4,
            drop_bp: 0,
            duplicate_bp: 0,
            reorder_bp: 0,
            delay_us: (100, 1_000),
            sync_us: (100, 3_000),
            transfer_us: (5_000, 1_500_000),
            skew_ms_max: 200,
            keep_entries: 2_000,
            flush_dirty_ms: 2_000,
            spares: 0,
            tail_bytes_max: 1 << 20,
            message_bytes_max: 1 << 20,
        };
        let noisy = matches!(self, Profile::Partition | Profile::Bridge | Profile::Membership | Profile::Everything);
        if noisy && rng.chance(5_000) {
            budget.drop_bp = rng.below(300);
            budget.duplicate_bp = rng.below(300);
            budget.reorder_bp = rng.below(1_000);
        }
        if rng.chance(1_500) {
            budget.delay_us = (2_000, 20_000);
        }
        if self == Profile::Retention {
            budget.upgrade_us = rng.range(1_000_000, 5_000_000);
            budget.fetches_ahead = rng.chance(3_000);
        }
        if matches!(self, Profile::Snapshot | Profile::Retention) || (self == Profile::Everything && rng.chance(5_000)) {
            budget.keep_entries = rng.range(8, 60);
            budget.flush_dirty_ms = rng.range(100, 1_000);
            budget.tail_bytes_max = rng.range(256, 8_192) as usize;
        } else if rng.chance(2_000) {
            budget.keep_entries = rng.range(20, 200);
            budget.flush_dirty_ms = rng.range(200, 2_000);
            budget.tail_bytes_max = 4_096;
        }
        if self == Profile::Membership || (self == Profile::Everything && rng.chance(3_000)) {
            budget.spares = 5;
        }
        if matches!(self, Profile::Agents | Profile::Everything) {
            budget.agents = 6;
            if rng.chance(3_000) {
                budget.skew_ms_max = 3_600_000;
            }
        }
        if self == Profile::Liveness {
            // The faults last for several leases, so that an agent can die while it holds the tasks of one that was lost.
            (budget.agents, budget.fault_us, budget.fetches_ahead) = (8, 2 * budget.fault_us, rng.chance(3_000));
        }
        if self == Profile::Lagging {
            budget.keep_entries = rng.range(8, 30);
            budget.flush_dirty_ms = rng.range(20, 100);
            budget.message_bytes_max = 1 << 10;
            budget.transfer_us = (300_000, 1_500_000);
        }
        if self == Profile::Scale {
            (budget.operations, budget.clients, budget.agents) = (scale::TASKS, scale::CLIENTS, 60);
            (budget.delay_us, budget.sync_us) = ((1_000, 1_000), (500, 3_000));
            (budget.keep_entries, budget.flush_dirty_ms, budget.tail_bytes_max) = (100_000, 60_000, 1 << 20);
        }
        budget
    }
}
