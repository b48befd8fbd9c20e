//! Bounds of the replicated state. They are the same on every node, because apply depends on them.

/// Tasks that have not ended, whatever the settings allow. More are refused with `LimitExceeded`.
pub const LIVE_TASKS_MAX: usize = 2_000_000;
/// Tasks of one Submit: a DAG's 10,000 and its parent.
pub const SUBMIT_TASKS_MAX: usize = 10_001;
/// Children of one task, those that its attempt added included.
pub const CHILDREN_MAX: usize = SUBMIT_TASKS_MAX - 1;
/// Parents above a child: tasks that were added may add tasks themselves, so deep and no deeper.
pub const NESTING_MAX: usize = 8;
/// Parents above an awaited child, so that a function that calls itself comes to an end.
pub const CALL_DEPTH_MAX: usize = 64;
/// Steps that one task keeps, and the bytes of their rows together. More are refused with `TooManySteps`.
pub const STEPS_MAX: u32 = 10_000;
pub const STEP_BYTES_MAX: u64 = 64 << 20;
/// Bytes of one step's result.
pub const STEP_RESULT_BYTES_MAX: usize = 1 << 20;
/// Calls of one attempt that have room in a quota or budget at once: they stand in the task's row.
pub const OPEN_STEPS_MAX: usize = 64;
/// Units of one step's estimate or cost.
pub const COST_UNITS_MAX: usize = 64;
/// Tasks and steps that one retry of a graph reads.
pub const REOPENED_ROWS_MAX: usize = 50_000;
/// Dependencies of one task.
pub const DEPENDENCIES_MAX: usize = 10_000;
/// Agent rows, those lost or left included until retention forgets them, whatever the settings allow.
pub const AGENTS_MAX: usize = 100_000;
/// Open sessions; one a node.
pub const SESSIONS_MAX: usize = 1_024;
/// Retired sessions remembered for each node, so that a late duplicate of their opening is refused.
pub const RETIRED_SESSIONS_MAX: usize = 16;
/// Outcomes kept above a session's low-water mark.
pub const SESSION_OUTCOMES_MAX: u64 = 4_096;
/// Events in a task's timeline; when full, the middle is dropped.
pub const TIMELINE_MAX: usize = 64;
/// An agent that loses its lease so often within this time gets no work for a while: at first for `CORDON_US`, and each further
/// time for twice as long, up to `CORDON_US_MAX`. After as long without another cordon it counts anew.
pub const LOSSES_MAX: usize = 3;
pub const LOSSES_WINDOW_US: u64 = 600_000_000;
pub const CORDON_US: u64 = 300_000_000;
pub const CORDON_US_MAX: u64 = 3_600_000_000;
/// Distinct agents lost with a task before it is parked as poison, below machine version 5.
pub const LOST_AGENTS_MAX: usize = 3;
/// Attempts lost in a row that park a task if the last of them ran alone; the second if `max_attempts` is 1 or 2.
pub const LOSSES_IN_A_ROW_MAX: u32 = 3;
/// Attempts lost in a row that park a task whatever was lost with them.
pub const LOSSES_TOGETHER_MAX: u32 = 9;
/// How long an attempt runs alone at most, and how long its task waits for an agent to do so, in µs of cluster time.
pub const ISOLATION_US: u64 = 600_000_000;
/// Waiting tasks, and agents, that one command looks at to find agents for attempts that run alone.
pub const ISOLATION_TASKS_MAX: usize = 16;
pub const ISOLATION_SCAN_MAX: usize = 1_000;
/// Agents excluded from one task; an older one gives way.
pub const EXCLUDED_AGENTS_MAX: usize = 256;
/// An assignment must be held by its agent this long after it was made, in µs of cluster time.
pub const UNCLAIMED_US: u64 = 2_000_000;
/// Tasks of a gang: the policy places them in one slice, and all of them stand in one command.
pub const GANG_SIZE_MAX: u32 = 64;
/// A task is taken back by the policy at most once in this time, in µs of cluster time.
pub const MOVE_PAUSE_US: u64 = 60_000_000;
/// Bytes of logs kept for an attempt, the newest.
pub const LOG_BYTES_MAX: usize = 64 << 10;
/// Bytes of names that are part of row keys: tenant, task type, agent, node.
pub const NAME_BYTES_MAX: usize = 255;
/// Bytes of a replicated key or an idempotency key.
pub const KEY_BYTES_MAX: usize = 1_024;
/// Bytes of a key's value.
pub const KEY_VALUE_BYTES_MAX: usize = 1 << 20;
/// Keys that one command deletes because their lease has ended, and about how many bytes their values may have
/// together: the rest follows with the next command.
pub const LEASE_KEYS_DELETED_MAX: usize = 256;
pub const LEASE_BYTES_DELETED_MAX: usize = 4 << 20;
/// Conditions of a transaction, and operations on either side of it.
pub const TXN_OPERATIONS_MAX: usize = 128;
/// Bytes of values that a transaction reads: they are kept with its outcome.
pub const TXN_READ_BYTES_MAX: usize = 1 << 20;
/// Bytes of a value that a condition looks into; a larger one is compared by its revision.
pub const TXN_COMPARED_BYTES_MAX: usize = 64 << 10;
/// How long a lease on keys may last without being renewed, in ms: up to a day.
pub const LEASE_TTL_MS: std::ops::RangeInclusive<u64> = 100..=86_400_000;
/// Leases on keys, all tenants together.
pub const LEASES_MAX: usize = 100_000;
/// How long a lock may be held without being renewed, in ms: up to a day.
pub const LOCK_TTL_MS: std::ops::RangeInclusive<u64> = 100..=86_400_000;
/// How long a place in a lock's queue is kept without being asked for again, in ms: an hour.
pub const LOCK_WAIT_MS_MAX: u64 = 3_600_000;
/// Locks that are held, all tenants together.
pub const LOCKS_MAX: usize = 100_000;
/// Owners that wait for one lock: its row is written with each change.
pub const LOCK_WAITERS_MAX: usize = 1_000;
/// Owners looked at in search of a circle of waits; one that is longer ends when the waits do.
pub const LOCK_CIRCLE_STEPS_MAX: usize = 1_000;
/// Budgets, all tenants together.
pub const BUDGETS_MAX: usize = 100_000;
/// Units that one budget counts.
pub const BUDGET_UNITS_MAX: usize = 16;
/// Budgets above one task, its own included.
pub const BUDGET_DEPTH_MAX: usize = 8;
/// The largest limit, estimate or cost, so that sums cannot overflow.
pub const AMOUNT_MAX: u64 = i64::MAX as u64;
/// Quotas, all tenants together.
pub const QUOTAS_MAX: usize = 10_000;
/// Quotas that a task may choose from.
pub const TASK_QUOTAS_MAX: usize = 8;
/// Requests or tokens a minute.
pub const QUOTA_RATE_MAX: u64 = 1_000_000_000;
/// What was used beyond a quota's rate keeps it closed for so long at most.
pub const QUOTA_DEBT_MINUTES_MAX: u64 = 60;
/// A call takes its turn in a quota at most so far ahead, in µs: less than the debt that a quota remembers.
pub const QUOTA_QUEUE_US: u64 = 1_800_000_000;
/// Patterns that one task reads, and that it writes.
pub const CLAIMS_MAX: usize = 64;
/// Bytes of such a pattern: `state/` and a key fit.
pub const RESOURCE_BYTES_MAX: usize = 6 + KEY_BYTES_MAX;
/// Tasks that one may preempt: one that conflicts with more waits, whatever its policy.
pub const CLAIMS_UNDONE_MAX: usize = 64;
/// Keys that a completion says it has read.
pub const READS_MAX: usize = 256;
/// Bytes of an answer to a task's question, of a signal's value, and of a question's schema.
pub const ANSWER_BYTES_MAX: usize = 64 << 10;
/// Answers that one task gets: all of them come with each of its assignments.
pub const ANSWERS_MAX: u32 = 64;
/// A task may wait for a signal that came up to so long ago, in µs of cluster time: a day.
pub const SIGNAL_KEPT_US: u64 = 86_400_000_000;
/// Signals that are kept for that, all tenants together.
pub const SIGNALS_MAX: usize = 100_000;
/// Tasks that one command lets into the queue because something that they share has become free.
pub const ADMITTED_MAX: usize = 1_000;
/// Dependents that one command notifies of the end of tasks.
pub const DEPENDENTS_TOLD_MAX: usize = 1_000;
/// Tasks that one command hands over without a decision; more than that wait for the policy.
pub const DIRECT_TASKS_MAX: usize = 256;
/// Task types that agents may take so, and the agents of each.
pub const DIRECT_TYPES_MAX: usize = 256;
pub const DIRECT_AGENTS_MAX: usize = 32;
/// Tasks to which one command delivers a signal.
pub const TOLD_MAX: usize = 1_000;
/// Bytes of answers that one command writes before it leaves the rest to the next.
pub const ANSWERED_BYTES_MAX: usize = 16 << 20;
/// Agents that are asked to bid for one task.
pub const CALLED_MAX: usize = 64;
/// Agents that are looked at to find them.
pub const CALL_SCAN_MAX: usize = 1_000;
/// Rounds of one negotiation.
pub const ROUNDS_MAX: u32 = 3;
/// How long a round of bids may last, in ms, and how long it lasts if nothing is said.
pub const ROUND_MS: std::ops::RangeInclusive<u64> = 10..=600_000;
pub const ROUND_MS_DEFAULT: u64 = 2_000;
/// Negotiations at a time, all tenants together; a task that comes later goes through the queue.
pub const NEGOTIATIONS_MAX: usize = 10_000;
/// How much a bidder's trust can fall, in basis points: a tenth of it stays.
pub const BID_GAP_BP_MAX: u32 = 9_000;
/// How long a schedule's last task may take to stop when the next one takes its place.
pub const OVERLAP_GRACE_MS: u64 = 30_000;
/// Bytes of one blob.
pub const BLOB_BYTES_MAX: u64 = 16 << 30;
/// Blobs of all tenants together, and of one: their rows are in memory, and a backup's manifest lists them.
pub const BLOBS_MAX: usize = 500_000;
pub const TENANT_BLOBS_MAX: u64 = 200_000;
/// So long after its upload began, in µs of cluster time, a blob is deleted if nothing refers to it: a day.
pub const BLOB_UPLOAD_KEPT_US: u64 = 86_400_000_000;
/// So long a blob outlives its last reference, for those who have just read that: an hour.
pub const BLOB_UNUSED_KEPT_US: u64 = 3_600_000_000;
/// Bytes of one operator's document.
pub const DOCUMENT_BYTES_MAX: usize = 1 << 20;
/// The operator's documents, all kinds together.
pub const DOCUMENTS_MAX: u64 = 10_000;
/// Longest backoff, in ms: a day.
pub const BACKOFF_MS_MAX: u64 = 86_400_000;
/// Any other duration in a command is cut to this many ms (100 years), so that sums cannot overflow.
pub const DURATION_MS_MAX: u64 = 3_155_760_000_000;
/// Cluster time that one command skips, in ms: a year.
pub const SKIP_MS_MAX: u64 = 31_622_400_000;
/// Items of one Retention command.
pub const RETENTION_ITEMS_MAX: usize = 1_000;
/// Entries whose state hash is remembered for a HashCheck.
pub const RECENT_HASHES_MAX: usize = 8_192;
/// Bytes of an error message or a progress message that are kept.
pub const MESSAGE_BYTES_MAX: usize = 4_096;
/// Voters that a cluster takes: an entry must reach a majority of them.
pub const VOTERS_MAX: usize = 9;
/// Learners: each gets the whole log from the leader.
pub const LEARNERS_MAX: usize = 8;
pub const OBSERVERS_MAX: usize = 1_024;
/// Lost directories that one member takes the place of at once; an older one has left long ago.
pub const REPLACES_MAX: usize = 8;
