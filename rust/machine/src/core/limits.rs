//! Limits of the replicated state. They must be the same on every node, because the result of a command depends on them.

/// The whole cluster may hold this many times as many schedules, templates, quotas, budgets, leases, locks, signals and
/// negotiations as one tenant may by default. The per-tenant defaults are in [`codec::document::Shares`].
pub const SHARES_IN_CLUSTER: u64 = 4;
/// The cluster can exceed each of its limits by one tenth. This reserve is available only to small tenants, which use at most one
/// hundredth of the limit (`SMALL_TENANT_DIVISOR`).
pub const RESERVE_DIVISOR: u64 = 10;
pub const SMALL_TENANT_DIVISOR: u64 = 100;
/// Estimated memory, in bytes, that applying one log entry may use before work that can wait is left to the next entry. See
/// `core::effort`.
pub const EFFORT_PORTION: usize = 64 << 20;
/// Maximum estimated memory, in bytes, for applying one request. Larger requests are rejected with `TooLarge`.
pub const EFFORT_MAX: usize = 384 << 20;
/// Once a log entry has used this much estimated memory, it accepts only small requests. Further requests that need more than
/// `LIGHT_EFFORT_MAX` bytes are rejected with `TooMany`.
pub const ENTRY_EFFORT_MAX: usize = 128 << 20;
pub const LIGHT_EFFORT_MAX: usize = 2 << 20;
/// Maximum bytes of labels inherited by the children that one command creates. `FAMILY_LABEL_BYTES_MAX` is the limit for all
/// children of one task. Exceeding either is rejected with `TooLarge`.
pub const INHERITED_LABEL_BYTES_MAX: u64 = 8 << 20;
pub const FAMILY_LABEL_BYTES_MAX: u64 = 64 << 20;
/// Hard cap on the number of tasks that have not ended, regardless of settings. Only tenants with low usage may exceed it, by a
/// small reserve. Further tasks are rejected with `LimitExceeded`.
pub const LIVE_TASKS_MAX: usize = 2_000_000;
/// Maximum number of tasks in one `Submit` command: a graph of 10,000 tasks plus its parent.
pub const SUBMIT_TASKS_MAX: usize = 10_001;
/// Maximum number of children of one task, including those added while it runs.
pub const CHILDREN_MAX: usize = SUBMIT_TASKS_MAX - 1;
/// Maximum length of a map's list, and of one page of it.
pub const MAP_ITEMS_MAX: u32 = 1_000_000;
pub const MAP_PAGE_ITEMS_MAX: usize = 1_000;
/// Maximum number of live children of one map.
pub const MAP_WINDOW: u32 = 10_000;
/// The tasks of at most this many awaited graphs count in their caller's progress. A further graph counts as one child.
pub const AWAITED_GRAPHS_SHOWN_MAX: usize = 16;
/// The results of children leave this many bytes of a journal for the task's later steps.
pub const STEP_BYTES_SPARED: usize = 8 << 20;
/// Maximum nesting depth of tasks that add child tasks to themselves while running.
pub const NESTING_MAX: usize = 8;
/// Maximum nesting depth of awaited child tasks, which stops unbounded recursion.
pub const CALL_DEPTH_MAX: usize = 64;
/// Maximum number of steps of one task. `STEP_BYTES_MAX` limits their total size. More are rejected with `TooManySteps`.
pub const STEPS_MAX: u32 = 10_000;
pub const STEP_BYTES_MAX: u64 = 64 << 20;
/// Maximum size of one step's result, in bytes.
pub const STEP_RESULT_BYTES_MAX: usize = 1 << 20;
/// Maximum size, in bytes, of the metadata that the SDK attaches to one recorded step. `TASK_NOTES_BYTES_MAX` limits the metadata
/// that it attaches to the task itself.
pub const ENTRY_NOTES_BYTES_MAX: usize = 256 << 10;
pub const TASK_NOTES_BYTES_MAX: usize = 8 << 10;
/// The value of `ENTRY_NOTES_BYTES_MAX` before machine version 15.
pub const OLD_ENTRY_NOTES_BYTES_MAX: usize = 2 << 10;
/// A task fails when changed keys have cost it an answer this many times.
pub const TIMES_OUTDATED_MAX: u32 = 3;
/// Maximum size of the error details that are stored with a failed step, in bytes.
pub const ERROR_DETAILS_BYTES_MAX: usize = 16 << 10;
/// Maximum number of distinct warnings per task; later ones are dropped. Messages are truncated to `WARNING_BYTES_MAX`.
pub const WARNINGS_MAX: usize = 32;
pub const WARNING_BYTES_MAX: usize = 1_024;
/// Maximum number of questions and signal waits that one task can have open at once. More are rejected with `TooManySteps`.
pub const OPEN_QUESTIONS_MAX: usize = 1_000;
/// Maximum number of signals queued for one task; the next constant limits their total size. More are rejected with `TooMany`.
pub const QUEUED_SIGNALS_MAX: usize = 1_000;
pub const QUEUED_SIGNAL_BYTES_MAX: u64 = 16 << 20;
/// When a task is retried or forked from a step, steps with external side effects are not run again. The response lists at most
/// this many of them, and only counts the rest.
pub const KEPT_EFFECTS_LISTED_MAX: usize = 256;
/// Time that a child task is given to stop when its parent cancels it, in milliseconds.
pub const CHILD_GRACE_MS: u64 = 30_000;
/// Maximum number of concurrent steps of one attempt that hold a quota or budget reservation. They are stored in the task's row.
pub const OPEN_STEPS_MAX: usize = 64;
/// Maximum number of different cost units (such as tokens or money) in one step's estimated or actual cost.
pub const COST_UNITS_MAX: usize = 64;
/// Maximum number of task and step rows that one retry of a graph may read.
pub const REOPENED_ROWS_MAX: usize = 50_000;
/// Maximum number of dependencies of one task.
pub const DEPENDENCIES_MAX: usize = 10_000;
/// Hard cap on the number of agents, regardless of settings. Agents that were lost or left count until retention deletes them.
pub const AGENTS_MAX: usize = 100_000;
/// Maximum number of open proposers. Each node has one.
pub const PROPOSERS_MAX: usize = 1_024;
/// Number of closed proposers that are remembered for each node, so that a delayed duplicate of an `OpenProposer` command cannot
/// reopen one.
pub const RETIRED_PROPOSERS_MAX: usize = 16;
/// Maximum number of command results that a proposer keeps while the node that sent the commands has not yet acknowledged them.
pub const PROPOSER_OUTCOMES_MAX: u64 = 4_096;
/// Maximum number of events in a task's timeline. When the timeline is full, events are dropped from the middle.
pub const TIMELINE_MAX: usize = 64;
/// An agent that loses its lease this many times within `LOSSES_WINDOW_US` is cordoned. The first cordon lasts `CORDON_US`, and
/// each later one lasts twice as long, up to `CORDON_US_MAX`. The duration resets after `CORDON_US_MAX` without a cordon.
pub const LOSSES_MAX: usize = 3;
pub const LOSSES_WINDOW_US: u64 = 600_000_000;
pub const CORDON_US: u64 = 300_000_000;
pub const CORDON_US_MAX: u64 = 3_600_000_000;
/// Before machine version 5, a task is assumed to crash its agents, and is parked, once this many distinct agents have been lost
/// while holding it.
pub const LOST_AGENTS_MAX: usize = 3;
/// A task is parked (set aside until it is retried manually) after its agent is lost this many times in a row, provided that it
/// ran alone the last time. If `max_attempts` is 1 or 2, two losses are enough.
pub const LOSSES_IN_A_ROW_MAX: u32 = 3;
/// A task is parked after this many consecutive lost attempts, even if other tasks were lost on the same agents.
pub const LOSSES_TOGETHER_MAX: u32 = 9;
/// Maximum time, in microseconds of cluster time, for which a task suspected of crashing agents runs alone on an agent. The same
/// limit applies to its wait for an idle agent.
pub const ISOLATION_US: u64 = 600_000_000;
/// Maximum number of tasks suspected of crashing agents for which one command looks for an idle agent. `ISOLATION_SCAN_MAX`
/// limits the number of agents that it examines.
pub const ISOLATION_TASKS_MAX: usize = 16;
pub const ISOLATION_SCAN_MAX: usize = 1_000;
/// Interval, in microseconds of cluster time, at which a task that waits to run alone looks for an idle agent again.
pub const IDLE_SEARCH_US: u64 = 5_000_000;
/// Maximum size of an `EffectSet`, which lists by name and key the effects that have no journal record. A set that grows larger
/// drops its keys, and then matches effects by name alone. If it is still too large, it matches every effect.
pub const EFFECT_SET_BYTES_MAX: usize = 1_024;
/// Maximum number of keys that the `EffectSet` of an awaited graph keeps as marks, in addition to that size.
pub const EFFECT_KEY_MARKS_MAX: usize = 4_096;
/// Maximum number of rows that a retry or fork reads to find the effects of the children that it drops. `DROPPED_BYTES_READ_MAX`
/// limits their total size. Beyond either limit, the effects of all the task's descendants are in doubt.
pub const DROPPED_ROWS_READ_MAX: usize = 2_000;
pub const DROPPED_BYTES_READ_MAX: u64 = 8 << 20;
/// Maximum number of dropped children that a task can recognise when it calls them again. They are stored in the task's row.
pub const DROPPED_CHILDREN_MAX: usize = 128;
/// Maximum number of agents that one task excludes. When the list is full, the oldest entry is dropped.
pub const EXCLUDED_AGENTS_MAX: usize = 256;
/// Time within which an agent must pick up an assignment, in microseconds of cluster time.
pub const UNCLAIMED_US: u64 = 2_000_000;
/// Maximum number of tasks in a gang. The scheduler places them all in one pass and assigns them in one command.
pub const GANG_SIZE_MAX: u32 = 64;
/// Minimum time between two revocations of the same task by the scheduler, in microseconds of cluster time.
pub const MOVE_PAUSE_US: u64 = 60_000_000;
/// Maximum bytes of log output kept for an attempt. The newest output is kept.
pub const LOG_BYTES_MAX: usize = 64 << 10;
/// Maximum length in bytes of names that are part of row keys: tenant, task type, agent and node.
pub const NAME_BYTES_MAX: usize = 255;
/// Maximum length of a replicated key or an idempotency key, in bytes.
pub const KEY_BYTES_MAX: usize = 1_024;
/// Maximum size of a key's value, in bytes.
pub const KEY_VALUE_BYTES_MAX: usize = 1 << 20;
/// Maximum number of keys that one command deletes because their lease ended. `LEASE_BYTES_DELETED_MAX` is an approximate limit
/// on their total size. The next command deletes the rest.
pub const LEASE_KEYS_DELETED_MAX: usize = 256;
pub const LEASE_BYTES_DELETED_MAX: usize = 4 << 20;
/// Maximum number of conditions in a transaction, and of operations in each of its two branches.
pub const TXN_OPERATIONS_MAX: usize = 128;
/// Maximum total size of the values that a transaction reads, because they are stored with its outcome.
pub const TXN_READ_BYTES_MAX: usize = 1 << 20;
/// Maximum size of a value whose content a transaction condition can inspect. Larger values must be compared by revision.
pub const TXN_COMPARED_BYTES_MAX: usize = 64 << 10;
/// Allowed time to live of a key lease, in milliseconds (up to one day).
pub const LEASE_TTL_MS: std::ops::RangeInclusive<u64> = 100..=86_400_000;
/// Allowed time to live of a lock, in milliseconds (up to one day).
pub const LOCK_TTL_MS: std::ops::RangeInclusive<u64> = 100..=86_400_000;
/// Maximum time that a lock request stays queued without being renewed, in milliseconds (one hour).
pub const LOCK_WAIT_MS_MAX: u64 = 3_600_000;
/// Maximum number of waiters for one lock. The whole list is rewritten with every change to the lock.
pub const LOCK_WAITERS_MAX: usize = 1_000;
/// Maximum number of lock owners that a deadlock search visits. A deadlock that involves more owners is not detected, and lasts
/// until one of their requests times out.
pub const LOCK_CIRCLE_STEPS_MAX: usize = 1_000;
/// Time in microseconds within which a resumed task must acquire a lock that it kept from its previous attempt. After that, the
/// lock is released.
pub const LOCK_TAKEOVER_US: u64 = 60_000_000;
/// Delay, in microseconds, between a change to a task and the next search for deadlocks that involve suspended tasks.
/// `HOLD_SEARCH_PAUSE_PER_TASK_US` is added for each waiting task.
pub const HOLD_SEARCH_PAUSE_US: u64 = 100_000;
pub const HOLD_SEARCH_PAUSE_PER_TASK_US: u64 = 50;
/// Maximum number of tasks and resources that one deadlock search visits.
pub const HOLD_SEARCH_NODES_MAX: usize = 200_000;
/// Maximum number of queued tasks that a deadlock search reads to find the holders of a budget's reservations.
pub const HOLD_SEARCH_QUEUE_MAX: usize = 10_000;
/// Once a task has waited this many microseconds for an agent slot, the deadlock search no longer expects running tasks to finish
/// and free a slot for it.
pub const HOLD_STARVED_US: u64 = 60_000_000;
/// Maximum number of different cost units (such as tokens or money) that one budget can limit.
pub const BUDGET_UNITS_MAX: usize = 16;
/// Maximum nesting depth of budgets, counting a task's own budget and its ancestors.
pub const BUDGET_DEPTH_MAX: usize = 8;
/// Maximum number of cost limits that apply to one task, counting its own `max_cost` and those of its ancestors.
pub const COST_LIMITS_MAX: usize = 16;
pub use codec::row::AMOUNT_MAX;
/// Maximum number of automatic budgets that one command rewrites or deletes after their parent has changed.
pub const BUDGETS_PORTION: usize = 500;
/// Maximum number of alternative quotas that a task can name.
pub const TASK_QUOTAS_MAX: usize = 8;
/// Maximum rate of a quota, in requests or tokens per minute.
pub const QUOTA_RATE_MAX: u64 = 1_000_000_000;
/// Tasks can use more than a quota's per-minute rate, and later tasks then wait until the excess is made up. This is the maximum
/// length of that wait, in minutes.
pub const QUOTA_DEBT_MINUTES_MAX: u64 = 60;
/// Maximum time, in microseconds, that a step may be scheduled ahead while it waits for a quota's rate limit. It must be shorter
/// than `QUOTA_DEBT_MINUTES_MAX` minutes.
pub const QUOTA_QUEUE_US: u64 = 1_800_000_000;
/// Maximum number of patterns in each of a task's `reads` and `writes`.
pub const CLAIMS_MAX: usize = 64;
/// Maximum length of a resource pattern, in bytes. It fits `state/` followed by the longest key.
pub const RESOURCE_BYTES_MAX: usize = 6 + KEY_BYTES_MAX;
/// Maximum number of tasks that one task can preempt. A task that conflicts with more waits, regardless of its policy.
pub const CLAIMS_UNDONE_MAX: usize = 64;
/// Number of tasks with lost claims above which the claims of a task that fails or is cancelled are no longer watched.
pub const LOST_CLAIMS_MAX: usize = 100_000;
/// Number of times that a stale read queues a task again at once. Later reruns follow a pause, which doubles up to the maximum.
pub const STALE_RERUNS_AT_ONCE: u32 = 2;
pub const STALE_PAUSE_MS_MAX: u64 = 10_000;
/// A task with the default policy fails once refused writes have made it run again this often without a successful update.
pub const REFUSED_WRITES_MAX: u32 = 16;
/// Maximum number of keys that a task can report having read, together with their revisions, when it completes.
pub const READS_MAX: usize = 256;
/// Maximum size in bytes of an answer to a question, of a signal's value, and of a question's schema.
pub const ANSWER_BYTES_MAX: usize = 64 << 10;
/// Maximum number of answers that a task can receive through `Suspend`. All of them are sent with each assignment.
pub const ANSWERS_MAX: u32 = 64;
/// How long a tenant-wide signal is kept for tasks that start waiting later, in microseconds of cluster time (one day).
pub const SIGNAL_KEPT_US: u64 = 86_400_000_000;
/// Maximum number of waiting tasks that one command admits to the queue after a shared resource is freed.
pub const ADMITTED_MAX: usize = 1_000;
/// A task takes no part in reuse if the results of its dependencies are larger, because hashing them delays other commands.
pub const REUSE_INPUT_BYTES_MAX: usize = 16 << 20;
/// Each dependency counts as this much more than its result.
pub const REUSE_INPUT_OVERHEAD_BYTES: usize = 512;
/// A task runs instead of waiting for an equal one if it takes more tasks than this to rule out a deadlock.
pub const REUSE_SEARCH_TASKS_MAX: usize = 1_000;
/// Maximum number of dependents that one command updates after their dependencies end.
pub const DEPENDENTS_TOLD_MAX: usize = 1_000;
/// Maximum number of tasks that one command assigns to agents directly, bypassing the scheduler. If a command makes more tasks
/// ready than this, all of them wait for the scheduler.
pub const DIRECT_TASKS_MAX: usize = 256;
/// Maximum number of task types that use direct assignment. `DIRECT_AGENTS_MAX` limits the agents per type.
pub const DIRECT_TYPES_MAX: usize = 256;
pub const DIRECT_AGENTS_MAX: usize = 32;
/// Maximum number of tasks to which one command delivers a signal.
pub const TOLD_MAX: usize = 1_000;
/// Maximum number of bytes that one command writes to store answers to tasks' questions. The next command stores the remaining
/// answers.
pub const ANSWERED_BYTES_MAX: usize = 16 << 20;
/// Maximum number of agents that are invited to bid for one task.
pub const CALLED_MAX: usize = 64;
/// Maximum number of agents that are examined when choosing which ones to invite to bid.
pub const CALL_SCAN_MAX: usize = 1_000;
/// Maximum number of rounds in one negotiation.
pub const ROUNDS_MAX: u32 = 3;
/// Allowed duration of a round of bidding, in milliseconds.
pub const ROUND_MS: std::ops::RangeInclusive<u64> = 10..=600_000;
pub const ROUND_MS_DEFAULT: u64 = 2_000;
/// Maximum penalty, in basis points, for an agent that runs longer than it promised in its bids. Its trust score therefore never
/// drops below 10%.
pub const BID_GAP_BP_MAX: u32 = 9_000;
/// Maximum number of rows, and of bytes, that a turn's completion deletes for its removed items. Retention deletes the rest.
pub const TURN_SWEEP: (usize, usize) = (100, 1 << 20);
/// Maximum number of a session's turns, and of its forks, that one command of a forced deletion examines.
pub const FORCED_SCAN_MAX: usize = 10_000;
/// Time that a scheduled run or a turn is given to stop when the next one replaces it, in milliseconds.
pub const OVERLAP_GRACE_MS: u64 = 30_000;
/// Number of its latest tasks that a schedule remembers.
pub const RECENT_RUNS_MAX: usize = 20;
/// Longest time for which a revoked attempt keeps its slot, claims and concurrency key, whatever its agent asks for.
pub const STOP_MS_MAX: u64 = 3_600_000;
/// Maximum size of one blob, in bytes.
pub const BLOB_BYTES_MAX: u64 = 16 << 30;
/// Maximum number of blobs in the cluster, not counting the small reserve for tenants with low usage. The limit exists because
/// every blob has a row in memory and a line in each backup manifest.
pub const BLOBS_MAX: u64 = 500_000;
/// Time after the start of its upload at which an unreferenced blob is deleted, in microseconds of cluster time (one day).
pub const BLOB_UPLOAD_KEPT_US: u64 = 86_400_000_000;
/// Time that a blob is kept after its last reference is removed, so that recent readers can still fetch it (one hour).
pub const BLOB_UNUSED_KEPT_US: u64 = 3_600_000_000;
/// Maximum size of a configuration document, in bytes.
pub const DOCUMENT_BYTES_MAX: usize = 1 << 20;
/// Maximum number of configuration documents of each of these kinds: access tokens, pauses and tenant settings. Before machine
/// version 8, the limit applied to all documents together.
pub const DOCUMENTS_MAX: u64 = 10_000;
/// Maximum retry backoff, in milliseconds (one day).
pub const BACKOFF_MS_MAX: u64 = 86_400_000;
/// Durations without a limit of their own are capped at this many milliseconds (100 years), so that sums cannot overflow.
pub const DURATION_MS_MAX: u64 = 3_155_760_000_000;
/// Maximum cluster time that one command can skip, in milliseconds (one year).
pub const SKIP_MS_MAX: u64 = 31_622_400_000;
/// Maximum number of items in one `Retention` command.
pub const RETENTION_ITEMS_MAX: usize = 1_000;
/// Number of recent log entries whose state hash is kept for comparison by `HashCheck`.
pub const RECENT_HASHES_MAX: usize = 8_192;
/// Error and progress messages are truncated to this many bytes.
pub const MESSAGE_BYTES_MAX: usize = 4_096;
/// Maximum number of voters in a cluster. Every log entry must reach a majority of them.
pub const VOTERS_MAX: usize = 9;
/// Maximum number of learners. The leader sends the whole log to each of them.
pub const LEARNERS_MAX: usize = 8;
pub const OBSERVERS_MAX: usize = 1_024;
/// Maximum number of Raft ids in a member's list of the nodes that it replaces. Older ids are dropped, because they left the Raft
/// configuration long ago.
pub const REPLACES_MAX: usize = 8;
