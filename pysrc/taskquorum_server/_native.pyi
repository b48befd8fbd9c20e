"""Type stubs for the Rust extension, which only converts arguments and forwards calls to the Rust crates.

Most read methods return a tuple whose first item is the revision of this node's applied state.
"""

from enum import IntEnum
from typing import Any, Final, final

from typing_extensions import disjoint_base

__all__ = [
    "AGENTS_MAX",
    "ANSWER_BYTES_MAX",
    "BLOBS_DIR",
    "BLOB_BYTES_MAX",
    "BLOB_CHUNK_BYTES_MAX",
    "BLOB_REFERENCE",
    "BUDGET_UNITS_MAX",
    "CHILDREN_MAX",
    "CLAIMS_MAX",
    "ENTRY_NOTES_BYTES_MAX",
    "ERROR_DETAILS_BYTES_MAX",
    "GANG_SIZE_MAX",
    "HELD_MAX",
    "KEY_BYTES_MAX",
    "KEY_VALUE_BYTES_MAX",
    "LEASE_TTL_MS_MAX",
    "LEASE_TTL_MS_MIN",
    "LIVE_TASKS_MAX",
    "LOCK_TTL_MS_MAX",
    "LOCK_TTL_MS_MIN",
    "NAME_BYTES_MAX",
    "NESTING_MAX",
    "PAGE_ITEMS_MAX",
    "QUOTA_RATE_MAX",
    "READS_MAX",
    "RESOURCE_BYTES_MAX",
    "ROUND_MS_MAX",
    "ROUND_MS_MIN",
    "SKIP_MS_MAX",
    "TASK_NOTES_BYTES_MAX",
    "TASK_QUOTAS_MAX",
    "TXN_OPERATIONS_MAX",
    "AgentStatus",
    "AgentStream",
    "Backup",
    "Blobs",
    "Busy",
    "LongRead",
    "NativeError",
    "Node",
    "Notice",
    "Outcome",
    "PanicException",
    "PolicyBatch",
    "ProposalEnd",
    "Refusal",
    "StateReader",
    "TaskStatus",
    "TooBroad",
    "VirtualNode",
    "__version__",
    "check_config",
    "free_memory_at_once",
    "inspect_directory",
    "limit_reads",
    "log_as_node",
    "restore_backup",
    "searched_until",
    "step_commands",
    "verify_backup",
]

__version__: Final[str]
BLOBS_DIR: Final[str]
"""Name of the folder for blob files inside a data directory."""
BLOB_REFERENCE: Final[str]
"""Prefix that marks a blob reference in stored JSON. It is followed by the blob's SHA-256."""

# These limits are documented in the Rust modules `machine::limits` and `runtime::query::limits`.
AGENTS_MAX: Final[int]
ANSWER_BYTES_MAX: Final[int]
BLOB_BYTES_MAX: Final[int]
BLOB_CHUNK_BYTES_MAX: Final[int]
BUDGET_UNITS_MAX: Final[int]
CHILDREN_MAX: Final[int]
CLAIMS_MAX: Final[int]
ENTRY_NOTES_BYTES_MAX: Final[int]
ERROR_DETAILS_BYTES_MAX: Final[int]
GANG_SIZE_MAX: Final[int]
HELD_MAX: Final[int]
KEY_BYTES_MAX: Final[int]
KEY_VALUE_BYTES_MAX: Final[int]
LEASE_TTL_MS_MAX: Final[int]
LEASE_TTL_MS_MIN: Final[int]
LIVE_TASKS_MAX: Final[int]
LOCK_TTL_MS_MAX: Final[int]
LOCK_TTL_MS_MIN: Final[int]
NAME_BYTES_MAX: Final[int]
NESTING_MAX: Final[int]
PAGE_ITEMS_MAX: Final[int]
QUOTA_RATE_MAX: Final[int]
READS_MAX: Final[int]
RESOURCE_BYTES_MAX: Final[int]
ROUND_MS_MAX: Final[int]
ROUND_MS_MIN: Final[int]
SKIP_MS_MAX: Final[int]
TASK_NOTES_BYTES_MAX: Final[int]
TASK_QUOTAS_MAX: Final[int]
TXN_OPERATIONS_MAX: Final[int]

class Refusal(IntEnum):
    """Reasons for which the state machine rejects a command. They are documented in `codec::outcome::Refusal`."""

    NONE = 0
    NOT_FOUND = 1
    EXISTS = 2
    IDEMPOTENCY_MISMATCH = 3
    WRONG_STATE = 4
    STALE_EPOCH = 5
    STALE_AGENT = 6
    PRECONDITION_FAILED = 7
    UNKNOWN_DEPENDENCY = 8
    CYCLE = 9
    INVALID = 10
    LIMIT_EXCEEDED = 11
    PROPOSER_UNKNOWN = 12
    STALE_TERM = 13
    INTERNAL_INVARIANT = 14
    STALE_READ = 15
    DISK_FULL = 16
    FORGOTTEN = 17
    WOULD_LOSE_QUORUM = 18
    MEMBER_ALIVE = 19
    TENANT_LIMIT = 20
    PLAN_EXPECTED = 30
    LOCK_HELD = 40
    STALE_TOKEN = 41
    DEADLOCK = 42
    TRANSACTION_TOO_LARGE = 45
    SETTLED = 50
    CONFLICT = 51
    BUDGET_EXHAUSTED = 55
    COST_ESTIMATE_NEEDED = 56
    UNKNOWN_BUDGET = 57
    UNKNOWN_QUOTA = 58
    NEGOTIATION_OVER = 65
    TOO_MANY = 70
    AGENT_ID_IN_USE = 75
    TOO_MANY_STEPS = 76
    PART_FORGOTTEN = 77
    UNKNOWN_BLOB = 78
    JOURNAL_UNSUPPORTED = 79
    TOO_LARGE = 80
    CONVERSATION = 81
    RESTORE_UNCONFIRMED = 82

class TaskStatus(IntEnum):
    """Status of a task. Mirrors `codec::row::Status`."""

    BLOCKED = 0
    DELAYED = 1
    WAITING = 2
    READY = 3
    ASSIGNED = 4
    RUNNING = 5
    CANCELLING = 6
    INPUT_REQUIRED = 7
    PARKED = 8
    COMPLETED = 9
    FAILED = 10
    SKIPPED = 11
    CANCELLED = 12

class AgentStatus(IntEnum):
    """Status of an agent. Mirrors `codec::row::AgentStatus`. The API adds the status `cordoned`."""

    UP = 0
    DRAINING = 1
    LOST = 2
    LEFT = 3

class Notice(IntEnum):
    """Kind of a notice from `Node.drain`. It is the first item of the notice's tuple."""

    PROPOSED = 0
    READABLE = 1
    BEATEN = 2
    TASK = 3
    AGENT = 4
    EVENTS = 5
    DONE = 6
    LEADER = 7
    STOPPED = 8
    SCHEDULES = 9
    LOCK = 10
    BLOB = 11
    BLOBS = 12
    SESSION = 13
    SERVICE = 14

class ProposalEnd(IntEnum):
    """Result of a proposal.

    With `OUTCOME_UNKNOWN`, the commands may or may not take effect. With `NO_LEADER`, nothing was applied. `REFUSED` means that
    the node is not accepting writes.
    """

    APPLIED = 0
    OUTCOME_UNKNOWN = 1
    NO_LEADER = 2
    REFUSED = 3

class NativeError(Exception):
    """The node cannot be opened, started or kept running. The message gives the cause and the remedy."""

class Busy(Exception):
    """A bounded queue is full or an upgrade is unfinished, so the call had no effect. Retry after a pause."""

class LongRead(Exception):
    """This thread's reads have exceeded the limit set with `limit_reads`."""

class TooBroad(Exception):
    """A query matches more rows than one read may handle. The message says how to narrow it."""

class PanicException(Exception):
    """Rust code panicked because of a bug or lack of memory. It derives from `Exception` so that handlers return a 500."""

def searched_until(cursor: str) -> str | None:
    """Returns the creation time that a search for tasks has reached at `cursor`, or None if it is not ordered by time."""

def limit_reads(rows: int | None) -> None:
    """Limits how many more rows this thread may read from the state. Every 2 KiB read also counts as a row.

    A read beyond the limit raises LongRead. Pass None to remove the limit.
    """

@final
class Backup:
    """A node's backup, which is read once from start to end. Closing it deletes its copy on disk. Use it on a worker thread."""

    def manifest(self) -> bytes:
        """Returns the manifest as JSON (see `runtime::backup::Manifest`). Raises NativeError if the backup is closed."""
    def read(self) -> bytes:
        """Returns the next chunk of about 1 MiB. Raises NativeError if the copy on disk cannot be read.

        The result is empty at the point where the caller must insert the blobs, and at the end of the backup.
        """
    def leave_out(self, positions: set[int]) -> None:
        """Lists the blobs at these positions of the manifest as lost. Call it before the first `read`."""
    def add_blob_bytes(self, bytes: bytes) -> None:
        """Adds blob data to the backup's checksum. The caller sends this data next, in the order of the manifest.

        Raises NativeError if no blob data is expected at this point.
        """
    def close(self) -> None:
        """Closes the backup. Further calls have no effect."""

@final
class Blobs:
    """Reads blob metadata from the applied state (as `features.blobs.schema.BlobShown`) and blob data from other nodes."""

    def identity(self) -> tuple[int, int, bool]:
        """Returns the cluster id, this node's Raft id, and whether this node is an observer."""
    def get(self, tenant: str, sha256: str) -> tuple[int, bytes | None]: ...
    def page(self, query: bytes) -> tuple[int, bytes, str | None, int | None]:
        """Lists blobs in the same way as `Node.locks`. If the query has no tenant, it covers all tenants."""
    def usage(self) -> tuple[int, int]:
        """Returns the number of blobs and their total size in bytes, across all tenants."""
    def read_from(self, raft_id: int, blob: tuple[str, str, int], offset: int, length: int) -> bytes:
        """Reads part of a blob from another node. `blob` is (tenant, SHA-256, create revision). Blocks, and
        raises NativeError.
        """

def free_memory_at_once(at_once: bool) -> None:
    """Sets whether the allocators give freed memory back to the operating system at once, which is slower."""

def log_as_node(level: str, json_of: str | None = None) -> None:
    """Sets the log level and format of the Rust code. It logs JSON if `json_of` is a node id, and plain text if it is None."""

def step_commands(body: bytes, task_id: str | None) -> tuple[bytes, str, list[str]] | None:
    """Converts a request that records only begun or completed steps into commands, faster than Python could.

    `body` is the body of `POST /tasks/{id}/steps`, or of `POST /agents/{id}/steps` if `task_id` is None. Returns the commands as
    comma-separated JSON, the agent's id and each command's task id. Returns None if Python must handle the request.
    """

def check_config(config: bytes) -> None:
    """Validates a node's settings (the same JSON as for `Node`) without opening anything. Raises NativeError."""

def inspect_directory(directory: str, entries: int) -> bytes:
    """Describes a stopped node's data directory as JSON {identity, log, state}, including the last `entries` log entries.

    No file is modified. Raises NativeError if the directory is in use, damaged or missing.
    """

def verify_backup(path: str) -> bytes:
    """Reads a whole backup to verify it, and returns its manifest as JSON. Raises NativeError."""

def restore_backup(path: str, data_dir: str, node_id: str, cluster: list[str]) -> bytes:
    """Restores a backup into a new data directory and returns its manifest. On failure, cleans up and raises NativeError."""

type _Withheld = tuple[list[bytes], list[tuple[bytes, int]]]

@final
class AgentStream:
    """Tracks which updates have been sent on one agent connection and which are outstanding. Not thread-safe."""

    def note(self, agent: bool, tasks: bytes | None) -> None:
        """Records that the agent or some of its tasks have changed, so that the next read checks them.

        The arguments come from a `Notice.AGENT` notice. In a new stream, everything counts as changed.
        """
    def poll(self, assignments_max: int, calls: bool) -> tuple[int, bytes, bytes, bytes, _Withheld | None]:
        """Reads all outstanding updates for a poll or heartbeat, and returns (revision, assignments, commands, calls, withheld).

        `assignments`, `commands` and `calls` are JSON arrays. Calls for bids are only read if the `calls` argument is true.
        """
    def read(self, bytes_max: int) -> tuple[bytes, bool, _Withheld | None, str]:
        """Reads outstanding updates and returns (lines, more, withheld, over).

        `lines` has one JSON object per line, up to `bytes_max` bytes but at least one line. `more` is true if further updates are
        ready. `withheld` lists the 16-byte ids of the assigned tasks that belong to other tenants, and the ids and epochs of
        those that were cancelled before they were sent. `over` is `unknown_agent` or `stale_agent` if the agent must register
        again.
        """

@final
class Outcome:
    """The outcome of a command. `codec::outcome::Outcome` documents the fields. Each read of a field converts it again."""

    refusal: Final[int]
    revision: Final[int]
    status: Final[int]
    epoch: Final[int]
    agent_id: Final[str]
    agent_epoch: Final[int]
    ids: Final[list[bytes]]
    names: Final[list[str]]
    succeeded: Final[bool]
    replayed: Final[bool]
    field: Final[str]
    detail: Final[str]
    reason: Final[tuple[str, list[str]] | None]
    """The code and the arguments of a rejection that has no `detail`."""
    key_revision: Final[int]
    create_revision: Final[int]
    key_version: Final[int]
    lock: Final[bytes | None]
    """For a lock command, JSON {token, expires_in_ms, asked, holder, circle}."""
    conflict: Final[str]
    """Id of the conflict that prevented a task's completion from being accepted."""
    of_transaction: Final[tuple[bool, int, list[Outcome], bytes, str] | None]
    """For a transaction: (succeeded, 1-based index of the rejected operation or 0, outcomes, value read, the key's lease).

    If the transaction is a retry, the outcomes of its operations are `replayed` too.
    """
    step: Final[tuple[Any, ...] | None]
    """For a step command, the fields of `node.node.StepOutcome`."""

@disjoint_base
class StateReader:
    """The reads of a `Node`. Most of them return (revision, JSON or None if not found).

    Reads use the node's applied state and never wait for consensus. For a linearizable read, first wait for `Node.read_index` to
    complete.
    """

    def task(self, task_id: bytes, children: bool, events: bool, cursor: str | None = None) -> tuple[int, bytes | None]:
        """Reads a task. `cursor` must be the `children_next_cursor` of an earlier result, or ValueError is raised."""
    def tasks(self, query: bytes) -> tuple[int, bytes, str | None, int | None]:
        """Lists tasks and returns (revision, JSON array, next cursor, count or None).

        `query` is JSON with the fields of `TaskQuery` (rust/runtime/src/query/search.rs). A page scans about 20,000 rows, and
        more until `scan_ms` have passed. It can therefore have fewer than `limit` items and still have a next cursor. The count
        is None above 200,000 tasks, or above 20,000 if their rows must be read. Raises ValueError for an invalid cursor.
        """
    def task_tally(self, query: bytes, by_error: bool) -> tuple[int, bytes]:
        """Counts the tasks that `tasks` would find, and returns (revision, JSON {items, count, last_created_at, next_cursor}).

        With `by_error`, the items are the tasks' groups by error. Raises ValueError for an invalid cursor.
        """
    def task_result(self, task_id: bytes) -> tuple[int, int, bytes | None]:
        """Returns (revision, status or −1 for an unknown task, result JSON or None)."""
    def result_part(self, root_id: bytes, task_id: bytes, first: int) -> tuple[int, bytes | None]:
        """Returns (revision, a part of the result of `task_id`, or None unless it has completed and is in the tree of `root_id`)."""
    def map_results(self, task_id: bytes, step: tuple[str, str, int], marks: bytes) -> tuple[int, bytes | None]:
        """Returns (revision, JSON {results, others}, or None if the step is not a map)."""
    def unstarted_maps(self) -> list[tuple[str, int, int, int]]:
        """Returns the parent, the round, the live children and the items without a child of each map that has such items."""
    def unsettled(self, task_ids: bytes, bytes_max: int) -> tuple[int, tuple[int, bytes, int]]:
        """Checks how many tasks in `task_ids` (concatenated 16-byte ids) must still be waited for.

        It goes backwards from the end of the list, skipping finished, parked and unknown tasks. Returns (left, completed).
        `left` is the number of tasks that were not skipped. If it is 0, `completed` is the result of the method `completed` for
        the same arguments. Otherwise, it has no tasks.
        """
    def completed(self, task_ids: bytes, bytes_max: int) -> tuple[int, bytes, int]:
        """Returns (revision, items, count), where `items` has comma-separated `{id, status, result}` objects for `count` tasks.

        It stops at the first task that is not completed, is unknown or is a parent, or when the items reach `bytes_max`.
        """
    def task_events(self, task_id: bytes) -> tuple[int, bytes | None]: ...
    def task_logs(self, task_id: bytes, attempt: int) -> tuple[int, bytes | None]:
        """Reads the log of one attempt as NDJSON. Attempt 0 means the latest attempt."""
    def task_graph(self, task_id: bytes, cursor: str | None = None) -> tuple[int, bytes | None]: ...
    def stranded_task_types(self, node_id: str) -> list[str]:
        """Returns the types of the tasks that only the agents of this drained node can run."""

    def troubles(self) -> bytes:
        """Returns the data for the alerts about failing tasks, parked tasks and closed quotas.

        The JSON is {failing: [{tenant, name, attempts, ago_ms}], parked, parked_types: [{tenant, name}], closed_quotas: [{tenant,
        name}]}. `parked` is an exact count, and `parked_types` is a sample.
        """
    def asking_budgets(self, tenant: str, start: str, limit: int) -> list[str]:
        """Returns the ids of up to `limit` of a tenant's budgets that are waiting for an answer, in order from `start` on."""
    def budget_questions(self) -> tuple[int, list[tuple[str, str, str, int]]]:
        """Returns the number of budgets that are waiting for an answer, and the questions that no earlier call has returned.

        Each question is (tenant, budget, unit, missing amount).
        """
    def task_placement(self, task_id: bytes) -> tuple[int, bytes | None]:
        """Reads the replicated state that is relevant to a task's placement.

        The JSON is {id, task_type, status, tenant, priority, epoch, requirements, excluded_agents, delayed_until,
        dependencies_open, dependencies, held_back, pause, agent_id, fetched_ahead_by, instead_of, score_terms}. `dependencies`
        lists the first 20 unfinished ones as {task_id, name, status}. `held_back` is the shared resource that the task waits for,
        as {constraint, name, …}, and `pause` is the pause that blocks its assignment. Both can be null.
        """
    def has_idempotency_key(self, tenant: str, key: str) -> bool: ...
    def includes_revision(self, revision: int) -> bool:
        """Returns whether this node has applied the revision."""
    def memory_admissions(self) -> bytes:
        """Returns the parents that have added children beyond the reserve, in the order of their first admission.

        The JSON is `[{task_id, children_bytes, last_cluster_us, is_holder}, …]`.
        """
    def memory_waits(self, from_revision: int) -> bytes:
        """Returns the first waits for memory from that revision on.

        The JSON is `[{task_id, revision, epoch, children_bytes, is_holder}, …]`.
        """
    def memory_standing(self, task_id: bytes) -> tuple[int | None, bool]:
        """Returns the cluster time since which a task waits for memory, and whether it was found to be a holder."""
    def task_tenants(self, after: str, limit: int) -> list[str]:
        """Returns the next tenants that have tasks, shorter names first."""
    def task_status(self, task_id: bytes) -> tuple[int, int, int]:
        """Returns (revision, status or −1 for an unknown task, epoch)."""
    def agent(self, agent_id: str) -> tuple[int, bytes | None]: ...
    def agents(self, query: bytes) -> tuple[int, bytes, str | None, int | None]:
        """Lists agents in the same way as `tasks`. `query` is {status?, node_id?, label?: [k, v], limit, cursor?, count}.

        Agents that have left are only listed when the query filters by that status. With `types_for: tenant`, it lists the agents
        that may work for that tenant, with only their `task_types` field.
        """
    def outlook(self, tenant: str, kinds: bytes) -> tuple[int, bytes]:
        """Returns the revision and the data for estimating each [task type, requirements] pair in the JSON array `kinds`.

        Each item of the JSON result is {agents, at_once, runs: [[µs, size hint], …], cost: {unit: p90}}. `agents` counts the
        tenant's and the shared agents that could run such a task, and `at_once` is how many such tasks could run concurrently.
        `runs` and `cost` describe the latest completed attempts, and only appear in the first item of each task type.
        """
    def agent_epoch(self, agent_id: str) -> tuple[int, int, int]:
        """Returns (revision, agent epoch, `AgentStatus` number). For an unknown agent, the epoch is 0 and the status is −1."""
    def stopping_attempts(self, agent_id: str) -> bytes:
        """Returns a JSON array of the agent's revoked attempts whose stop it has not confirmed yet."""

    def agent_stream(self, agent_id: str, agent_epoch: int, held: bytes, tenant: str) -> AgentStream:
        """Opens a stream for one connection of an agent.

        `held` is a JSON array of the [task_id, epoch] pairs that the agent already has. `tenant` is the only tenant that it works
        for, or "" for all tenants.
        """
    def task_question(self, task_id: bytes, named: int | None) -> tuple[int, bytes | None]:
        """Looks up the question with the id `named` that a task asked a person, so that an answer can be matched to it.

        The result is JSON {epoch, status, waits_for?, first_epoch?}.
        """
    def task_questions(self, task_id: bytes) -> tuple[int, bytes | None]:
        """Reads {task_type, name, epoch, questions?}. The JSON is None if the task is unknown or has ended."""
    def askers(self, tenant: str, created_us: int, task_id: bytes, limit: int) -> list[tuple[int, bytes]]:
        """Lists the tasks that may have a question for a person as (creation time, id), in that order, from the given pair on."""
    def usage(self, tenant: str | None) -> bytes:
        """Returns the totals by task type as JSON: those for Prometheus, or one tenant's totals of the day."""
    def has_new_inputs(self, task_id: bytes, reopens_graph: bool) -> bool:
        """Returns whether a retried dependency makes the task's steps outdated."""

    def task_steps(self, task_id: bytes, after: int) -> tuple[int, bytes | None]:
        """Reads a page of the steps with numbers above `after`. The JSON is None if the task is unknown."""

    def negotiation(self, task_id: bytes) -> tuple[int, bytes | None]:
        """Reads the latest negotiation for a task. The JSON is None if there has been none."""
    def key(self, tenant: str, key: str) -> tuple[int, bytes | None, int]:
        """Returns (revision, the key as JSON or None, the key's revision)."""
    def conflict(self, tenant: str, id: str) -> tuple[int, bytes | None]: ...
    def conflicts(self, query: bytes) -> tuple[int, bytes, str | None, int | None]:
        """Lists conflicts in the same way as `tasks`. `query` is {tenant, kind?, task?, open?, limit, cursor?, count?}."""
    def claims(self, query: bytes) -> tuple[int, bytes, str | None, int | None]:
        """Lists the tasks that hold or await claims in the same way as `tasks`. `query` is {tenant, claim, limit, cursor?}."""
    def recent_runs(self, tenant: str, name: str) -> tuple[int, bytes | None]:
        """Returns the ids of a schedule's latest tasks as a JSON array, newest first."""
    def audits(self, query: bytes) -> tuple[int, bytes, str | None, int | None]:
        """Lists audit records in the same way as `tasks`. `query` is {tenant?, by?, limit, cursor?, count?}."""
    def key_at(self, tenant: str, key: str, at: int) -> tuple[int, int, bytes | None, int]:
        """Reads a key as it was at revision `at`. Nothing is found before the oldest readable revision.

        Returns (revision, oldest readable revision, the key as JSON or None, the key's revision).
        """
    def keys(self, query: bytes) -> tuple[int, int, bytes, str | None, int | None]:
        """Lists keys by name. `query` is {tenant, prefix, limit, after?, revision?, count?}.

        Returns (revision, oldest readable revision, JSON array, the last key if more follow, count).
        """
    def lease(self, tenant: str, id: str) -> tuple[int, bytes | None]:
        """Returns (revision, the lease as JSON or None if it has ended)."""
    def document(self, kind: str, tenant: str, name: str) -> tuple[int, bytes | None, int]:
        """Returns (revision, JSON or None, the document's revision) for an operator's document.

        `kind` is settings, tenant, pause, template or schedule. The settings document always exists.
        """
    def documents(self, query: bytes) -> tuple[int, bytes, str | None, int | None]:
        """Lists documents by name in the same way as `tasks`. `query` is {kind, tenant?, limit, cursor?, count?}."""
    def lock(self, tenant: str, name: str) -> tuple[int, bytes]:
        """Returns (revision, the lock as JSON). A free lock is returned without holders."""
    def locks(self, query: bytes) -> tuple[int, bytes, str | None, int | None]:
        """Lists the held locks by name in the same way as `tasks`. `query` is {tenant, limit, cursor?, count?}."""
    def lock_turn(self, tenant: str, name: str, asked: int) -> int:
        """Returns the state of a queued lock request: its fencing token if it got the lock, 0 if it is waiting, or −1 if it
        failed.
        """
    def budget_or_quota(self, kind: str, tenant: str, id: str, with_split: bool = False) -> tuple[int, bytes | None, int]:
        """Returns (revision, JSON or None, the object's revision) for a budget or a quota, depending on `kind`."""
    def budgets_or_quotas(self, query: bytes) -> tuple[int, bytes, str | None, int | None]:
        """Lists budgets or quotas by name in the same way as `tasks`. `query` is {kind, tenant, limit, cursor?, count?}."""
    def session(self, tenant: str, id: str, with_state: bool) -> tuple[int, bytes | None]:
        """Returns the revision and a session as JSON, or None for an unknown session."""
    def session_items(
        self, tenant: str, id: str, between: tuple[int, int | None], last: int | None, limit: int
    ) -> tuple[int, bytes | None]:
        """Returns the revision and a page of a session's items as JSON.

        Only items with a number above `after` are included. If `last` is given, they must also be among the session's newest
        `last` items.
        """
    def sessions(self, query: bytes) -> tuple[int, bytes, str | None, int | None]:
        """Lists sessions by name in the same way as `tasks`. `query` is {tenant, limit, cursor?, count?}."""
    def task_cost(self, task_id: bytes) -> tuple[int, bytes | None]:
        """Returns the revision and the cost of a task and its descendants as JSON, or None for an unknown task."""
    def versions(self, tenant: str) -> tuple[int, bytes]:
        """Returns the revision and the response of `GET /versions`."""
    def due_budgets(self, wall_us: int, after: tuple[str, str], limit: int) -> list[tuple[str, str, int, str, str]]:
        """Returns (tenant, id, revision, period, time zone) for up to `limit` due budgets behind the tenant and id `after`."""
    def task_budget(self, task_id: bytes) -> tuple[str, str]:
        """Returns a task's tenant and the budget that it and its children spend from. Values are "" if absent or unknown."""
    def due_schedules(self, wall_us: int, limit: int) -> tuple[bytes, int]:
        """Returns the schedules that are due at `wall_us`, and the next due time after them or 0.

        The schedules are a JSON array of {tenant, name, revision, due_us, schedule}.
        """
    def events(self, from_revision: int, limit: int) -> tuple[int, int, list[tuple[int, bytes]]]:
        """Returns (latest revision, oldest readable revision, list of (revision, JSON array of events))."""
    def events_with_status(
        self, statuses: list[str], or_warning: str | None, from_revision: int, limit: int
    ) -> tuple[int, int, list[tuple[int, bytes]]]:
        """Works like `events` for some task events. The last revision that was read is listed even if none matches."""
    def raft_log(self, from_index: int, limit: int) -> tuple[int, int, list[bytes]]:
        """Returns (first log index, last committed index, log entries as JSON objects)."""
    def status(self) -> bytes:
        """Returns this node's own view of the cluster as JSON. Never blocks."""
    def counters(self) -> bytes:
        """Returns the counters, gauges and histograms of all native threads as JSON."""

@final
class Node(StateReader):
    """A cluster node. It runs consensus, the log, the state machine and the transport on its own threads."""

    def __new__(cls, config: bytes) -> Node:
        """Opens the data directory. `config` is JSON with the fields of `runtime::Config`.

        Raises NativeError if the directory is in use, is damaged, belongs to another cluster, or was written by a newer release.
        """
    def start(self) -> None:
        """Starts the threads and listens on the Raft port. Raises NativeError."""
    def report_disk_space(self, is_low: bool) -> bool:
        """Reports whether disk space is too low to keep a long log for lagging members. Returns whether the node got it."""
    def report_capacity(self, backlog_bytes: int) -> None:
        """Tells the other nodes the largest backlog for which this node has memory."""
    def backlog(self) -> tuple[int, int, int | None]:
        """Returns the number of unfinished tasks, their estimated memory, and the lowest capacity among the other voters."""
    def cluster_us(self) -> int:
        """Returns this node's estimate of the cluster time."""
    def release_free_memory(self) -> None:
        """Gives the allocators' free memory back to the operating system. This can take milliseconds."""
    def close(self) -> None:
        """Notifies the node that the process is shutting down and refuses new requests.

        The node stops expiring leases and locks, and transfers leadership if it is the leader.
        """
    def stop(self, timeout_ms: int) -> bool:
        """Transfers leadership, flushes the state and joins the threads. Returns False on timeout."""
    @property
    def node_id(self) -> str: ...
    @property
    def raft_address(self) -> str:
        """The bound Raft address. If port 0 was requested, it has the port that was actually assigned."""
    # ---- Completions (call these on the event loop's thread) ----
    def notify_fd(self) -> int:
        """Returns an eventfd that is readable while `drain` has notices to return."""
    def drain(self, limit: int) -> list[tuple[Any, ...]]:
        """Removes and returns up to `limit` notices. Each is a tuple whose first item is a `Notice`:

        * PROPOSED: (0, token, end, revision, outcomes). A proposal has finished, and `end` is a `ProposalEnd`. Each command has
          one `Outcome`.
        * READABLE: (1, token, ok). If `ok`, the local state has caught up with the read index.
        * BEATEN: (2, token, lease_ms, heartbeat_ms, stale, unknown). A heartbeat has completed. If `lease_ms` is 0, the lease was
          not extended.
        * TASK: (3, task_id, status). A watched task has changed, and `status` is a `TaskStatus` number.
        * AGENT: (4, agent_id, agent, tasks). A watched agent has updates. `agent` is true for updates about the agent itself (a
          drain, calls for bids, its registration). `tasks` has the concatenated 16-byte ids of the changed tasks, or is None for
          all of its tasks.
        * EVENTS: (5, revision). Events up to this revision can be read. Only sent while events are watched.
        * DONE: (6, token, ok, detail). A call of `transfer_leader`, `await_member` or `snapshot` has finished.
        * LEADER: (7, node_id or None, term, is_self). This node's view of the leadership has changed.
        * SERVICE: (14, is_slow, is_stalled). The node's ability to serve requests has changed (see `node::Service`).
        * STOPPED: (8, detail). The node cannot continue.
        * SCHEDULES: (9,). A schedule has changed or fired, so the next due time may be different.
        * SESSION: (13, tenant, name). A watched session may have changed.
        * LOCK: (10, asked, token). A watched wait for a lock has ended. If `token` is 0, the lock was not acquired.
        """
    def propose(self, commands: bytes, timeout_ms: int) -> int:
        """Proposes a JSON array of externally tagged commands (see `codec::json`) as one group.

        Returns the token that identifies the completion notice. Raises Busy if the proposal queue is full, and ValueError if the
        bytes are not a valid command array, which is a bug in the caller.
        """
    def read_index(self, timeout_ms: int) -> int: ...
    def beat(self, beats: list[tuple[str, int, tuple[int, int, int] | None]], timeout_ms: int) -> int:
        """Forwards agent heartbeats to the leader. Each is (agent id, agent epoch, load in basis points).

        Returns the token that identifies the first heartbeat's completion notice. The others use the following numbers.
        """
    def report_connected(self, agents: list[tuple[str, int, tuple[int, int, int] | None]]) -> None:
        """Reports to the leader that these agents are connected. There is no completion notice."""
    def transfer_leader(self, to: str | None, timeout_ms: int) -> int: ...
    def await_member(self, node_id: str, timeout_ms: int) -> int:
        """Starts waiting for a membership change of a node, and returns a token.

        A DONE notice with that token is sent when the change is complete, the node has been removed, or the timeout expires.
        """
    def snapshot(self) -> int: ...
    def verify(self, timeout_ms: int) -> int:
        """Makes every node recompute its state hash from all rows. `status` shows the latest result."""
    @property
    def is_fenced(self) -> bool:
        """Whether the node has stopped serving ("fenced itself") because its state may be damaged. None of its state may then be
        served.
        """
    def blobs(self) -> Blobs: ...
    def backup(self) -> Backup:
        """Copies and checksums the current state, which takes as long as reading all of it. Raises NativeError."""
    def set_peer_access(self, access: bytes) -> None:
        """Replaces the node's secrets and its demands on peers. The JSON is that of `access` in its configuration."""
    def peer_access(self) -> str:
        """Returns the demands in force, and what the peers that this node has dialed have proved (`transport::AccessReport`)."""
    def strangers(self) -> list[str]:
        """Returns the nodes in `--cluster` that belonged to another cluster when they last answered."""
    def reload_tls(self, ca: str, certificate: str, key: str) -> None:
        """Reloads the PEM files for new connections to other nodes. On failure, keeps the old ones and raises NativeError."""
    # ---- Subscriptions to notices from `drain` ----
    def watch_task(self, task_id: bytes, watch: bool) -> None:
        """Starts or stops watching a task. Calls are reference-counted, so each True must be matched by a False."""
    def watch_agent(self, agent_id: str, watch: bool) -> None:
        """Starts or stops watching an agent. The id "" watches the registration and status of all agents."""
    def watch_lock(self, asked: int, watch: bool) -> None:
        """Starts or stops notices about a queued lock request. `asked` is the request's id, from the outcome of its acquire
        command.
        """
    def watch_session(self, name: tuple[str, str], watch: bool) -> None:
        """Starts or stops notices about the session with this tenant and name."""
    def watch_events(self, watch: bool) -> None: ...
    # ---- Methods for the policy thread ----
    def policy_wait(self, timeout_ms: int) -> PolicyBatch | None:
        """Waits for the next batch with the GIL released. Returns None on timeout, after `policy_wake`, or when stopping."""
    def policy_restart(self, left_out: list[str]) -> None:
        """Makes the next batch for the scheduler contain the whole state instead of only changes.

        Until this is called again, batches omit the ready tasks of the tenants in `left_out`.
        """
    def policy_tenants(self) -> list[str]:
        """Returns the tenants whose tasks have been passed to the scheduler since it last reloaded the whole state."""
    def policy_wake(self) -> None:
        """Interrupts the current `policy_wait`, or the next one if none is in progress. Thread-safe."""
    def policy_assign(
        self,
        term: int,
        task_ids: bytes,
        epochs: bytes,
        agents: bytes,
        agent_epochs: bytes,
        terms: bytes,
        others: bytes | None = None,
        other_terms: bytes | None = None,
        direct: bytes | None = None,
    ) -> None:
        """Proposes assignments. Raises Busy if the proposal queue is full.

        The arrays hold 16-byte task ids, u32 epochs, u32 agent indexes, u64 agent epochs and i16[n, 6] score terms in basis
        points. `others` and `other_terms` hold the runner-up agents (2³² − 1 for none) and their terms. `direct` lists the agents
        that may take tasks of a type as soon as they are ready, as JSON `[["task type", [[agent index, agent epoch, score, full_cost,
        yields_to], …], alike_until_cluster_us], …]`.
        """
    def policy_clone(self, term: int, task_ids: bytes, epochs: bytes, agents: bytes, agent_epochs: bytes, terms: bytes) -> None:
        """Proposes starting a second copy of slow running tasks on other agents.

        See `policy_assign` for the arguments. Raises Busy if the proposal queue is full.
        """
    def policy_fetch_ahead(
        self, term: int, task_ids: bytes, epochs: bytes, agents: bytes, agent_epochs: bytes, terms: bytes
    ) -> None:
        """Proposes that busy agents prefetch tasks, to start when a slot is free. Takes the arrays of `policy_assign`. Raises
        Busy.
        """
    def policy_revoke(self, term: int, task_ids: bytes, epochs: bytes, agents: bytes, reasons: bytes) -> None:
        """Proposes revoking attempts from their agents. Raises Busy.

        The arrays hold 16-byte task ids, u32 epochs, u32 agent indexes and u8 reasons (0 preempted, 1 rebalanced, 2 drained).
        """
    def policy_forecast(self, term: int, task_ids: bytes, epochs: bytes, ends_in_ms: bytes, graph_ends_in_ms: bytes) -> None:
        """Records in the log that tasks, or their graphs, are predicted to miss their deadlines. Raises Busy.

        The arrays hold 16-byte task ids, u32 epochs, and the u64 milliseconds until each task and until its successors finish.
        """
    # ---- Policy feed ----

@final
class VirtualNode:
    """The real state machine and feed in memory, for tests and benchmarks. It always leads, and applies every command at once.

    Time passes only in `advance`. The `policy_*` methods are those of `Node`.
    """

    @property
    def now_us(self) -> int: ...
    @property
    def wall_us(self) -> int: ...
    def __new__(cls, heartbeat_ms: int) -> VirtualNode: ...
    def elect(self) -> None:
        """Starts a new term, with a state machine that is loaded from the rows."""
    def next_timer_us(self) -> int | None: ...
    def advance(self, to_us: int) -> None:
        """Sets the cluster time and fires the timers that are due. Agents' leases never expire."""
    def run(self, commands: bytes) -> list[Outcome]:
        """Applies a JSON array of commands as one log entry."""
    def beat(self, loads: list[tuple[str, tuple[int, int, int]]]) -> None: ...
    def take_woken_agents(self) -> list[str]:
        """Returns the agents that have got an assignment or a command since the last call."""
    def take_ended_tasks(self) -> list[tuple[str, str]]:
        """Returns the id and status of each task that has ended since the last call."""
    def poll(self, agent_id: str, agent_epoch: int, held: bytes) -> tuple[bytes, bytes]:
        """Returns an agent's assignments and commands as JSON arrays. `held` is a JSON array of [task id, epoch]."""
    def task(self, id: str) -> bytes | None: ...
    def policy_wait(self, timeout_ms: int) -> PolicyBatch | None: ...
    def policy_assign(
        self,
        term: int,
        task_ids: bytes,
        epochs: bytes,
        agents: bytes,
        agent_epochs: bytes,
        terms: bytes,
        others: bytes,
        other_terms: bytes,
        direct: bytes,
    ) -> None: ...
    def policy_clone(
        self, term: int, task_ids: bytes, epochs: bytes, agents: bytes, agent_epochs: bytes, terms: bytes
    ) -> None: ...
    def policy_fetch_ahead(
        self, term: int, task_ids: bytes, epochs: bytes, agents: bytes, agent_epochs: bytes, terms: bytes
    ) -> None: ...
    def policy_revoke(self, term: int, task_ids: bytes, epochs: bytes, agents: bytes, reasons: bytes) -> None: ...
    def policy_forecast(self, term: int, task_ids: bytes, epochs: bytes, ends_in_ms: bytes, graph_ends_in_ms: bytes) -> None: ...

@final
class PolicyBatch:
    """The changes to tasks and agents since the previous batch.

    The `op` column gives the operation of each delta:

    * 1 (ready): the task entered the queue, or changed while queued.
    * 2 (gone): the task left the queue without being assigned.
    * 3 (taken): `agent` now holds the task.
    * 4 (freed): `agent` no longer holds the task. For an attempt that finished or waits, `run_us` is positive and `success` has
      the result.

    A rejected assignment appears as a 4 with `run_us` 0, followed by a 1, or by a 2 if the task is no longer queued. `agent` can
    be the index of an agent that the feed has not described yet.
    """

    reset: bool
    """If true, the policy must discard its state, for example after an election. The columns then hold the whole state."""
    leader: bool
    term: int
    cluster_us: int
    wall_us: int
    heartbeat_ms: int
    """Interval at which agents report their load."""
    def column(self, name: str) -> tuple[str, bytes]:
        """Returns a column's NumPy type name and its data. Raises ValueError for an unknown name.

        Columns with one entry per delta:

        * op, task, epoch, priority, run_us, size_hint and success.
        * klass: requirement class (see `classes` in `objects`).
        * agent: agent index, for operations 3 and 4, and for operation 1 with flag 8.
        * tenant: index of the task's tenant.
        * unit: number of the task's graph (see `graphs`), or 0.
        * order: revision of the submit, which orders otherwise equal tasks.
        * position: position of the task within the submit.
        * deadline_us: deadline in wall time, or 0.
        * ready_us: cluster time at which the task became ready.
        * limit: number of the task's concurrency or rate limit (see `limits`), or 0.
        * gang: number of the task's gang (see `gangs`), or 0.
        * job: a number that all descendants of one task share, or 0.
        * flags: the bits that `scheduling.columns` names, such as 8 for a task that `agent` has prefetched.
        * devices: bit set of the devices that the task uses on `agent`, for operation 3.
        * quality_bp: quality reported for a finished attempt, or −1.

        Other columns:

        * direct_us: for each direct assignment by the state machine, the time that its log entry took to be applied.
        * load_agent, load_bp and load_age_ms: load reports (CPU, memory and network) and their ages.
        * progress_task, progress_bp and progress_flags: progress reports. Flag 2 means that a checkpoint was saved.
        * stepped_task and stepped_flags: running tasks that got their first step, or entered or left an effect, and their flags.
        * weights: weights of the score terms in basis points. Empty if unchanged.
        * share_tenant and share_weight: fair-share weights of tenants.
        * graphs_ended: graphs whose parent task has finished. Their numbers are not reused.
        """
    def objects(self, name: str) -> bytes:
        """Returns a JSON array of the objects that are new to the policy. Raises ValueError for an unknown name.

        * classes: new classes, as {klass, task_type, capabilities: [[dimension, min_bp, weight_milli]], resources: [[name,
          amount]], labels: [[key, value]]}.
        * agents: changed agents, as {agent, agent_id, agent_epoch, node_id, status, placeable, capabilities: [[dimension, bp]],
          resources: [[name, amount]], labels: [[key, value]], task_types, reset, prefetch, drain_until_us}. `agent` is the index,
          `reset` the revision of the latest reset, and `prefetch` the number of tasks it can prefetch. `drain_until_us` is the
          cluster time by which its node must be drained, or null.
        * limits: new limits, as {limit, key, max, rate, per_minute}. `key` and `rate` are key numbers, or 0.
        * gangs: new gangs, as {gang, size}.
        * graphs: new graphs, as {unit, tasks: [[position, klass]], edges: [[position of the dependency, position of the
          dependent]]}. Only unfinished tasks are listed.
        * excluded: [task id in hex, [agent_id, …]] for each task in this batch that excludes agents.
        """
    def __len__(self) -> int:
        """Returns the number of task changes in the batch."""
