//! The list of all mutants, with the bug that each one introduces and the crate that contains its hook.

/// A deliberate bug that can be enabled at run time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mutant {
    /// The mutant's name, in lowercase words joined by hyphens.
    pub name: &'static str,
    /// A one-line description of the bug.
    pub breaks: &'static str,
    /// The crate that contains the hook. Hooks in `raft` are applied to a copy of that crate (`tests/mutants/patches`).
    pub lives_in: &'static str,
}

const fn mutant(name: &'static str, lives_in: &'static str, breaks: &'static str) -> Mutant {
    Mutant { name, breaks, lives_in }
}

/// All mutants.
pub const ALL: &[Mutant] = &[
    mutant("read-context-reused", "node", "a new read index round reuses the number of an abandoned round"),
    mutant(
        "read-before-first-commit",
        "node, consensus, raft",
        "a new leader serves reads before it has committed an entry in its term",
    ),
    mutant("read-before-round", "node", "the leader serves reads before a quorum has confirmed that it is still the leader"),
    mutant(
        "lease-read",
        "consensus",
        "reads rely on the leader's lease instead of a read index round (ReadOnlyOption::LeaseBased)",
    ),
    mutant("named-revision-unchecked", "loops", "a node serves a read that names a revision before it has applied that revision"),
    mutant("delivery-names-old-revision", "loops", "an assignment names the revision of the submit, and not of its delivery"),
    // The hooks in `store` are in the in-memory stores, which pass the same conformance suite as the RocksDB stores.
    mutant("vote-not-durable", "store", "a hard state that comes without entries is not written, so the term and vote are lost"),
    mutant("ack-before-fsync", "consensus", "a round counts as durable as soon as its write is queued"),
    mutant("hard-state-apart", "store", "entries are synced without their hard state, which is only synced by the next write"),
    mutant("commit-old-term", "raft", "an entry of an earlier term is committed by counting its replicas"),
    mutant("quorum-off-by-one", "raft", "two acknowledgements out of five voters are enough to commit"),
    mutant("truncate-after-match", "raft", "an append whose entries all match truncates the entries after them"),
    // This mutant has two hooks. The leader counts a follower's stale acknowledgement. A node also counts its own disk's
    // acknowledgement of entries that were replaced during the write, because raft-rs pipelines disk writes too.
    mutant("stale-pipelined-ack", "raft", "an acknowledgement from an earlier term still counts after the entries were replaced"),
    // This mutant and `two-conf-changes` each disable two guards, the one in raft-rs and `Consensus::may_change`. Either guard
    // alone would prevent the bug.
    mutant(
        "conf-change-before-noop",
        "raft, node",
        "a new leader proposes a configuration change before its first entry is committed",
    ),
    mutant(
        "conf-from-snapshot-late",
        "raft, consensus",
        "the configuration of an installed snapshot is only used after the next restart",
    ),
    mutant("two-conf-changes", "raft, node", "a configuration change is proposed while another is in flight"),
    // raft-rs never makes a removed leader step down, so this hook disables our own step-down and the leadership transfer before
    // it.
    mutant("removed-leader-leads", "node, consensus", "a leader that was removed from the configuration keeps leading"),
    // The hooks in `sim` are in the simulated disk. In the product these bugs would be wrongly ordered file operations, which the
    // simulator does not run.
    mutant("install-before-durable", "sim", "the log is cleared for a snapshot before the snapshot's files are synced"),
    mutant("applied-index-apart", "store", "the applied index becomes durable before its rows"),
    mutant("truncate-above-flushed", "node", "the log is truncated up to the applied index instead of the flushed index"),
    mutant("torn-tail-is-corruption", "sim", "a torn record that was never synced is treated as corruption"),
    mutant("corruption-is-torn-tail", "sim", "a corrupted record in the middle of the log is treated as the end of the log"),
    mutant("retry-applied-twice", "machine", "a retried command of a session is applied a second time"),
    // A snapshot without the session rows would fail its hash check, so this mutant drops the outcomes when the rows are loaded
    // into memory.
    mutant("dedup-not-in-snapshot", "machine", "sessions are loaded from their rows without the outcomes of their commands"),
    mutant("epoch-unchecked-at-completion", "machine", "a completion is accepted from an attempt that no longer holds the task"),
    mutant("renew-old-epoch", "node", "a heartbeat from an agent's old registration extends the lease of the new one"),
    mutant("capacity-freed-twice", "machine", "a task's resources are released twice when it ends"),
    mutant("lost-attempt-uncounted", "machine", "an attempt that was lost with its agent does not count against its task"),
    mutant(
        "neighbours-blamed",
        "machine",
        "suspect tasks are never run alone, and every task that was lost with an agent is blamed",
    ),
    mutant("isolation-searched-once", "machine", "a suspected task tries only one idle agent, and only once (a real bug)"),
    mutant("log-released-at-install", "node", "the log after a snapshot is truncated before the follower reads it (a real bug)"),
    mutant("turn-skips-queue", "machine", "some turns are queued although an earlier turn of their session is unfinished"),
    mutant("returned-turn-retried", "machine", "a turn can be retried after its update has been applied"),
    mutant("running-turn-sees-update", "machine", "a client's update is applied at once although a turn has started"),
    mutant("held-items-stay-after-failure", "machine", "held items are not appended when their turn ends without an update"),
    mutant("split-survives-reset", "machine", "a budget's split keeps its lines in a new period"),
    mutant("agent-id-taken-over", "machine", "a process can register with the agent id of another live process"),
    mutant("late-progress-counts", "machine", "a late progress report overwrites a newer one"),
    mutant("step-recorded-twice", "machine", "a step that already has an outcome is recorded again"),
    mutant("step-unfenced", "machine", "an attempt that no longer holds the task can write its steps"),
    mutant("step-settled-twice", "machine", "a settled call is charged again when its attempt ends"),
    mutant("wake-missed", "machine", "a task suspends to wait for child tasks that have already ended"),
    mutant("answer-to-oldest-question", "machine", "an answer goes to the oldest open question instead of the one that it names"),
    mutant("cancelled-wait-loses-signal", "machine", "a signal taken by a cancelled wait is not returned to the queue"),
    mutant("blob-stored-on-one", "machine", "a blob counts as stored when only one voter has it"),
    mutant("blob-past-uncounted", "machine", "an earlier value of a key does not keep its blob from being deleted"),
    mutant("retention-leaves-list-entry", "machine", "a deleted task stays in its group of the index by time"),
    mutant("reopened-stays-in-end-group", "machine", "a reopened task stays in its group of the index of ended tasks"),
    mutant("live-range-unmarked-early", "machine", "a range of ids loses its mark while it still has live tasks"),
    mutant("event-counts-skip-empty-revision", "machine", "a row of events does not count the revisions that have no events"),
    mutant("agent-keeps-lost-task", "store", "a task that leaves its agent without ending stays in the agent's index"),
    mutant("view-sees-later-index", "store", "a view shows changes to the in-memory indexes that its rows do not have yet"),
    mutant("lease-by-followers-clock", "node", "a new leader expires leases using the times that it observed as a follower"),
    mutant("row-change-renews-lease", "node", "every change to an agent's row grants it a new lease (a real bug)"),
    mutant("election-timeout-once", "consensus", "the election timeout is chosen only once per process"),
    mutant(
        "append-joined-blindly",
        "consensus",
        "batch_append in raft-rs adds entries to an append that names a different index (a real bug)",
    ),
    mutant("slow-leader-keeps-leading", "node", "a leader with a stalled disk never hands over (a real bug)"),
    mutant("stalled-state-unnoticed", "node", "a node that has stopped applying entries counts as healthy (a real bug)"),
    mutant("slow-node-keeps-agents", "node", "agents stay on a node that cannot keep up (a real bug)"),
    mutant("equal-disks-count-as-slow", "node", "a slow sync makes a node lag, however slow the other nodes are"),
    mutant("held-heartbeat-expires", "node", "a leader expires an agent whose heartbeat it is holding (a real bug)"),
    mutant("heartbeat-waits-for-sync", "consensus", "a follower answers a heartbeat only after its pending syncs (a real bug)"),
    mutant("elections-never-lengthen", "consensus", "repeated elections get no more time than the first (a real bug)"),
];

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::ALL;

    #[test]
    fn names_are_unique_and_lowercase_with_hyphens() {
        let names: BTreeSet<_> = ALL.iter().map(|m| m.name).collect();
        assert_eq!(names.len(), ALL.len());
        assert!(names.iter().all(|n| n.chars().all(|c| c.is_ascii_lowercase() || c == '-')));
        assert!(ALL.len() >= 22, "there should be at least 22 mutants");
    }
}
