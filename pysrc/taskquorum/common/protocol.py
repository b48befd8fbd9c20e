"""Constants and limits that are shared by the server, the SDK and the command line.

`tests/boundary/test_protocol.py` checks that they match those of the Rust state machine.
"""

from __future__ import annotations

from typing import Final, Literal

STATUSES: Final = (
    "blocked",
    "delayed",
    "waiting",
    "ready",
    "assigned",
    "running",
    "cancelling",
    "input_required",
    "parked",
    "completed",
    "failed",
    "skipped",
    "cancelled",
)
"""All task statuses. A status's index is the number that the Rust code uses for it."""

READY: Final = STATUSES.index("ready")
ASSIGNED: Final = STATUSES.index("assigned")

END_STATUSES: Final = frozenset({"completed", "failed", "skipped", "cancelled"})
SETTLED_STATUSES: Final = END_STATUSES | {"parked"}
"""The statuses that end a wait. A task leaves them only if someone retries it."""

MEMORY_FULL: Final = "memory_full"
"""The error code with which a node refuses tasks that do not fit into memory."""

AGENT_STATUSES: Final = ("up", "cordoned", "draining", "lost", "left")

TENANT_LABEL: Final = "taskquorum.tenant"
"""The label that restricts an agent to one tenant (`codec::row::TENANT_LABEL`). An agent without it works for all tenants."""

STEPS_LABEL: Final = "taskquorum.steps"
"""The label of agents that can replay steps. Tasks with recorded steps require it (`codec::row::STEPS_LABEL`)."""
STOP_LABEL: Final = "taskquorum.stop_ms"
"""The label of agents that confirm when a revoked attempt has stopped. Its value is the longest wait for that confirmation."""
JOURNAL_LABEL: Final = "taskquorum.journal"
"""The label of agents that replay journal entries in order. Tasks with such entries require it (`codec::row::JOURNAL_LABEL`)."""
STOP_MS: Final = 30_000
VERSION_LABEL: Final = "taskquorum.version"
"""The label with an agent's version. As a requirement, `!a|b` accepts all other agents (`codec::row::VERSION_LABEL`)."""
PIN_LABEL: Final = "taskquorum.pin"
LOAD_LABEL: Final = "taskquorum.load"
"""With the value `rank`, the load that an agent reports affects its score, but never whether a task fits."""
CLOSE_SIGNAL: Final = "taskquorum.close"
"""`ctx.close_signal` is recorded as a wait for this reserved signal. The wait's `name` holds the signal to close."""
MIN_REVISION_HEADER: Final = "Taskquorum-Min-Revision"
"""Names a revision that is new enough for a read."""
REPEATABLE_HEADER: Final = "Taskquorum-Repeatable"
"""Marks a request that the client will send again after any failure, so that a node that cannot keep up may end it early."""
CLUSTER_HEADER: Final = "Taskquorum-Cluster"
"""Names the only cluster that may handle a request. A client that does not know the id yet sends `UNKNOWN_CLUSTER`."""
UNKNOWN_CLUSTER: Final = "unknown"
CLUSTER_ID_REQUIRED: Final = "cluster_id_required"
"""The code of the 428 response whose `cluster_id` the client must name from then on."""
WRITER_HEADER: Final = "Taskquorum-Task"
"""Names the task that sends a transaction, so that its writes do not make its own reads stale."""
ATTEMPT_HEADER: Final = "Taskquorum-Attempt"
"""Names the attempt that sends a transaction, as `ID:EPOCH:STEP`. Its writes are refused once that attempt has ended."""
STATE_USER_HEADER: Final = "Taskquorum-State-User"
"""Names the task that sends a request for keys or sessions, so that equal tasks do not reuse its result."""
OVERTAKEN_HEADER: Final = "Taskquorum-Overtaken"
"""Lists the keys that another branch of the task has written since the sender read them, percent-encoded and with commas."""
SETTLE_HEADER: Final = "Taskquorum-Settle"
"""With `true`, those writes may settle the task's reads. Its agent must then stop reporting them."""
WARNINGS_HEADER: Final = "Taskquorum-Warnings"
"""Carries the warnings that a client attaches to the tasks that it submits."""
ARRAYS_LABEL: Final = "taskquorum.arrays"
"""The agent label that a task requires if its data has packed arrays, which another agent would take for objects."""
SDK_LABELS: Final = {STEPS_LABEL: "true", JOURNAL_LABEL: "true", STOP_LABEL: str(STOP_MS)}
"""The labels that the SDK adds to every agent, most important first."""
OPTIONAL_LABELS: Final = {"taskquorum.maps": "true", ARRAYS_LABEL: "true"}
"""The labels that the SDK adds last. An agent that has no room for them only misses the tasks that require them."""
MACHINE_VERSION_FLOOR: Final = 14
"""The oldest machine version that nodes and agents of this release work with (`codec::MACHINE_VERSION_FLOOR`)."""
SAFE_DEFAULTS_VERSION: Final = 15
"""The machine version of release 0.9.0, from which the cluster applies that release's defaults."""
SCORE_TERMS: Final = ("match", "success", "load", "fit", "data", "spread")
"""The components of the score that ranks an agent for a task, in the order in which an assignment stores them.

Each is stored in basis points (1/10,000).
"""

API_BASE: Final = "/api/v1"
DEFAULT_TENANT: Final = "default"
"""The tenant of requests that do not specify one."""

PAYLOAD_BYTES_MAX: Final = 1 << 20
"""Maximum inline size of a task's data, a result, a checkpoint or a key's value."""
OFFLOADED_BYTES_MAX: Final = 64 << 20
"""Maximum size of a JSON value that the SDK moves into a blob automatically.

Decoding this much holds the GIL for about a second. A much larger value could make the agent miss its heartbeats and lose all of
its attempts.
"""
BLOB_PART_BYTES_MAX: Final = 4 << 20
BODY_BYTES_MAX: Final = 1 << 20
BATCH_BODY_BYTES_MAX: Final = 8 << 20
BATCH_ITEMS_MAX: Final = 1_000
TURN_ITEMS_MAX: Final = 1_000
"""Maximum number of items that one turn appends to its session."""
FORCED_DELETE_WAIT_MS: Final = 20_000
SESSION_NAME_BYTES_MAX: Final = 255
WhenBusy = Literal["queue", "reject", "interrupt", "replace"]
HELD_MAX: Final = 10_000
"""Maximum number of attempts that one agent can hold at a time (`rust/runtime/src/query`)."""
DAG_TASKS_MAX: Final = 10_000
DAG_EDGES_MAX: Final = 100_000
JSON_DEPTH_MAX: Final = 64
WAIT_MS_MAX: Final = 60_000
"""The largest `wait_ms` of one request. Clients wait longer by sending several requests."""
LIST_LIMIT_MAX: Final = 1_000
TENANT_BYTES_MAX: Final = 255
KEY_BYTES_MAX: Final = 1_024
READS_MAX: Final = 256
"""Maximum number of keys that a task's result can declare as read."""
MAP_ITEMS_MAX: Final = 1_000_000
"""Maximum number of children of one `ctx.gather`."""
MAP_WINDOW: Final = 10_000
"""Maximum number of those children that are unfinished at a time."""
STEPS_MAX: Final = 10_000
"""Maximum number of recorded steps per task."""
LABELS_MAX: Final = 64
BASIS_POINTS: Final = 10_000
