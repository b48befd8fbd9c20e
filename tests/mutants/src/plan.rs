//! Lists the simulator profiles and cluster sizes that are most likely to detect each mutant.

use sim::Profile::{
    self, Agents, Blobs, Bridge, Crash, Disk, Everything, Lagging, Liveness, Membership, Partition, Retention, Sessions, Sick,
    Snapshot, Steps, Support,
};

/// A simulator profile and a number of voters.
pub type Ground = (Profile, usize);

/// Returns the profiles and cluster sizes for a mutant. The search cycles through them in this order.
pub fn grounds(mutant: &str) -> &'static [Ground] {
    match mutant {
        "read-context-reused" => &[(Partition, 3), (Everything, 3)],
        "read-before-first-commit" => &[(Crash, 3), (Partition, 3)],
        "read-before-round" | "lease-read" => &[(Partition, 3), (Bridge, 5)],
        "named-revision-unchecked" => &[(Partition, 3)],
        "delivery-names-old-revision" => &[(Steps, 3)],
        "vote-not-durable" => &[(Crash, 3), (Crash, 5)],
        "ack-before-fsync" => &[(Crash, 3)],
        "hard-state-apart" => &[(Crash, 3), (Disk, 3)],
        "commit-old-term" => &[(Crash, 5), (Everything, 5)],
        "quorum-off-by-one" => &[(Crash, 5), (Partition, 5)],
        "truncate-after-match" => &[(Partition, 3), (Everything, 5)],
        "stale-pipelined-ack" => &[(Partition, 5)],
        "conf-change-before-noop" | "two-conf-changes" | "removed-leader-leads" => &[(Membership, 3), (Membership, 5)],
        "conf-from-snapshot-late" => &[(Membership, 3), (Membership, 5)],
        "install-before-durable" => &[(Snapshot, 3)],
        "applied-index-apart" => &[(Crash, 3)],
        "log-released-at-install" => &[(Lagging, 3)],
        "slow-leader-keeps-leading"
        | "stalled-state-unnoticed"
        | "slow-node-keeps-agents"
        | "equal-disks-count-as-slow"
        | "held-heartbeat-expires"
        | "heartbeat-waits-for-sync"
        | "elections-never-lengthen" => &[(Sick, 3)],
        "truncate-above-flushed" => &[(Snapshot, 3), (Crash, 3)],
        "torn-tail-is-corruption" | "corruption-is-torn-tail" => &[(Disk, 3)],
        "retry-applied-twice" => &[(Partition, 3), (Crash, 3)],
        "dedup-not-in-snapshot" => &[(Snapshot, 3), (Crash, 3)],
        "epoch-unchecked-at-completion" | "renew-old-epoch" | "lease-by-followers-clock" => &[(Agents, 3)],
        "lost-attempt-uncounted" | "neighbours-blamed" | "agent-id-taken-over" | "late-progress-counts" => &[(Agents, 3)],
        "step-recorded-twice" | "step-unfenced" | "step-settled-twice" | "wake-missed" => &[(Steps, 3)],
        "answer-to-oldest-question" | "cancelled-wait-loses-signal" => &[(Steps, 3)],
        "blob-stored-on-one" | "blob-past-uncounted" => &[(Blobs, 3)],
        "retention-leaves-list-entry" | "reopened-stays-in-end-group" => &[(Retention, 3)],
        "live-range-unmarked-early" => &[(Retention, 3)],
        "event-counts-skip-empty-revision" => &[(Steps, 3)],
        "agent-keeps-lost-task" | "view-sees-later-index" => &[(Agents, 3)],
        "row-change-renews-lease" => &[(Liveness, 3)],
        "isolation-searched-once" => &[(Liveness, 3)],
        "turn-skips-queue" | "returned-turn-retried" => &[(Sessions, 3)],
        "running-turn-sees-update" | "held-items-stay-after-failure" | "split-survives-reset" => &[(Support, 3)],
        "capacity-freed-twice" => &[(Agents, 3), (Crash, 3)],
        "election-timeout-once" => &[(Partition, 3), (Crash, 5)],
        "append-joined-blindly" => &[(Partition, 3), (Partition, 5)],
        _ => &[(Everything, 3), (Everything, 5)],
    }
}

/// Returns the profile, number of voters and seed of a mutant's run number `at`, counted from 0.
pub fn run_of(mutant: &str, at: u64) -> (Profile, usize, u64) {
    let grounds = grounds(mutant);
    let (profile, voters) = grounds[(at % grounds.len() as u64) as usize];
    (profile, voters, 1 + at / grounds.len() as u64)
}
