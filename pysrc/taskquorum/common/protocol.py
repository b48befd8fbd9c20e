"""Words and bounds that server, SDK and command line share.

Those that the state machine has too are compared with it by tests/boundary/test_protocol.py.
"""

from __future__ import annotations

from typing import Final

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
"""Task statuses; the position is the number that crosses from Rust."""

READY: Final = STATUSES.index("ready")
ASSIGNED: Final = STATUSES.index("assigned")

END_STATUSES: Final = frozenset({"completed", "failed", "skipped", "cancelled"})
SETTLED_STATUSES: Final = END_STATUSES | {"parked"}
"""Where a wait ends: nothing happens any more without someone asking for it."""

AGENT_STATUSES: Final = ("up", "cordoned", "draining", "lost", "left")

TENANT_LABEL: Final = "taskquorum.tenant"
"""Label of an agent that works for one tenant; agents without it work for all. The state machine knows it too
(`codec::row::TENANT_LABEL`)."""

STEPS_LABEL: Final = "taskquorum.steps"
"""Label of an agent that replays steps; a task that has any requires it (`codec::row::STEPS_LABEL`)."""
SCORE_TERMS: Final = ("match", "success", "load", "fit", "data", "spread")
"""Terms of a placement's score, in the order in which an assignment stores them, in basis points."""

API_BASE: Final = "/api/v1"
DEFAULT_TENANT: Final = "default"
"""Of requests that name none."""

PAYLOAD_BYTES_MAX: Final = 1 << 20
"""One task's `task_data`, a result, a checkpoint or a key's value."""
OFFLOADED_BYTES_MAX: Final = 64 << 20
"""The JSON of a value that the SDK puts into a blob by itself. Decoding so much holds the GIL for about a second; several times
as much would cost an agent its lease, and its other tasks their attempts."""
BLOB_PART_BYTES_MAX: Final = 4 << 20
BODY_BYTES_MAX: Final = 1 << 20
BATCH_BODY_BYTES_MAX: Final = 8 << 20
BATCH_ITEMS_MAX: Final = 1_000
HELD_MAX: Final = 10_000
"""Attempts that one agent holds at once (`rust/runtime/src/query`)."""
DAG_TASKS_MAX: Final = 10_000
DAG_EDGES_MAX: Final = 100_000
JSON_DEPTH_MAX: Final = 64
WAIT_MS_MAX: Final = 60_000
"""Longest `wait_ms` of one request; a longer wait is made of several."""
LIST_LIMIT_MAX: Final = 1_000
TENANT_BYTES_MAX: Final = 255
KEY_BYTES_MAX: Final = 1_024
READS_MAX: Final = 256
"""Keys that one result rests on."""
STEPS_MAX: Final = 10_000
"""Steps that one task keeps."""
LABELS_MAX: Final = 64
BASIS_POINTS: Final = 10_000
