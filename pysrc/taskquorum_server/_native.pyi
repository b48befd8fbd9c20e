"""Types of the Rust extension. It converts and forwards; decisions are made in the crates below it."""

from enum import IntEnum
from typing import Final, final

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
    "TASK_QUOTAS_MAX",
    "TXN_OPERATIONS_MAX",
    "AgentStatus",
    "AgentStream",
    "Backup",
    "Blobs",
    "Busy",
    "NativeError",
    "Node",
    "Notice",
    "PolicyBatch",
    "ProposalEnd",
    "Refusal",
    "TaskStatus",
    "__version__",
    "check_config",
    "inspect_directory",
    "log_as_node",
    "restore_backup",
    "verify_backup",
]

__version__: Final[str]
BLOBS_DIR: Final[str]
"""The folder of blobs' files in a data directory."""
BLOB_REFERENCE: Final[str]
"""What precedes the SHA-256 of a reference in stored JSON."""

# Bounds of `machine::limits` and `runtime::query::limits`, where each is described.
AGENTS_MAX: Final[int]
ANSWER_BYTES_MAX: Final[int]
BLOB_BYTES_MAX: Final[int]
BLOB_CHUNK_BYTES_MAX: Final[int]
BUDGET_UNITS_MAX: Final[int]
CHILDREN_MAX: Final[int]
CLAIMS_MAX: Final[int]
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
TASK_QUOTAS_MAX: Final[int]
TXN_OPERATIONS_MAX: Final[int]

class Refusal(IntEnum):
    """Why the state machine refused a command; `codec::outcome::Refusal` says what each means."""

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
    SESSION_UNKNOWN = 12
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

class TaskStatus(IntEnum):
    """`codec::row::Status`."""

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
    """`codec::row::AgentStatus`; the API also knows `cordoned`."""

    UP = 0
    DRAINING = 1
    LOST = 2
    LEFT = 3

class Notice(IntEnum):
    """What a notice of `Node.drain` is about: the first item of its tuple."""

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

class ProposalEnd(IntEnum):
    """How a proposal ended. `OUTCOME_UNKNOWN`: it may or may not take effect. `NO_LEADER`: nothing was applied. `REFUSED`: the node takes
    no writes."""

    APPLIED = 0
    OUTCOME_UNKNOWN = 1
    NO_LEADER = 2
    REFUSED = 3

class NativeError(Exception):
    """A node cannot open, start or go on; the text says what is wrong and what to do."""

class Busy(Exception):
    """A bounded queue is full: nothing was taken; retry after a pause."""

@final
class Backup:
    """A backup of a node, read once from its beginning to its end; the copy on the disk goes with it. For worker threads."""

    def manifest(self) -> bytes:
        """JSON, see `runtime::backup::Manifest`. Raises NativeError when it is closed."""
    def read(self) -> bytes:
        """The next bytes, about 1 MiB; none where the blobs belong, and at the end. Raises NativeError when the copy cannot be read."""
    def add_blob_bytes(self, bytes: bytes) -> None:
        """The caller sends these next, of the manifest's blobs in order. Raises NativeError where none belong."""
    def close(self) -> None:
        """Calling it again does nothing."""

@final
class Blobs:
    """Blobs in the applied state, as `features.blobs.schema.BlobShown`, and their bytes on other nodes."""

    def identity(self) -> tuple[int, int, bool]:
        """(cluster id, this node's raft id, whether it is an observer)"""
    def get(self, tenant: str, sha256: str) -> tuple[int, bytes | None]: ...
    def page(self, query: bytes) -> tuple[int, bytes, str | None, int | None]:
        """As `Node.locks`; without a tenant, of all."""
    def usage(self) -> tuple[int, int]:
        """(blobs, their bytes) of all tenants."""
    def read_from(self, raft_id: int, blob: tuple[str, str, int], offset: int, length: int) -> bytes:
        """A part of (tenant, SHA-256, first revision) from a member; for worker threads. Raises NativeError."""

def log_as_node(level: str, json_of: str | None = None) -> None:
    """From now the extension writes its lines of a level and above as `logs` does: as JSON if the node's id is given, else as text."""

def check_config(config: bytes) -> None:
    """Checks a node's settings (JSON as for `Node`) without opening anything. Raises NativeError."""

def inspect_directory(directory: str, entries: int) -> bytes:
    """What is in the data directory of a node that is stopped, with so many of the last log entries: JSON {identity, log, state}. No file
    in it changes. Raises NativeError: in use, damaged, or no such directory."""

def verify_backup(path: str) -> bytes:
    """The manifest (JSON) of a backup that was read from its beginning to its end. Raises NativeError."""

def restore_backup(path: str, data_dir: str, node_id: str, cluster: list[str]) -> bytes:
    """Restores a backup into a new data directory and returns its manifest. Raises NativeError, with nothing left behind."""

@final
class AgentStream:
    """What one connection of an agent was told, and what it has not been told yet. For one thread at a time."""

    def note(self, agent: bool, tasks: bytes | None) -> None:
        """Remembers what to look at, as a notice of kind 4 says it. At first that is everything."""
    def read(self, bytes_max: int) -> tuple[bytes, bool, list[bytes], str]:
        """(lines, more, foreign, over): one JSON object a line, within `bytes_max` but always one; whether there is more to read at
        once; tasks (16 B ids) of other tenants that the agent was handed; `unknown_agent` or `stale_agent` when it must register."""

@final
class Node:
    """One node: consensus, log, state machine and transport, on threads of their own.

    Reads answer from this node's applied state and never block on consensus: for a linearizable
    read first wait for the completion of `read_index`.
    """

    def __new__(cls, config: bytes) -> Node:
        """Opens the data directory. `config` is JSON, its fields are those of `runtime::Config`.

        Raises NativeError: directory in use, damaged, of another cluster, or of a newer release.
        """
    def start(self) -> None:
        """Starts the threads and listens on the Raft port. Raises NativeError."""
    def stop(self, timeout_ms: int) -> bool:
        """Hands over leadership, flushes and joins the threads; false when the time ran out."""
    @property
    def node_id(self) -> str: ...
    @property
    def raft_address(self) -> str:
        """The bound address, with the real port when 0 was asked for."""
    # ---- completions: on the event loop's thread --------------------------------------------
    def notify_fd(self) -> int:
        """An eventfd that is readable while `drain` has something to return."""
    def drain(self, limit: int) -> list[tuple[object, ...]]:
        """Takes up to `limit` notices, each a tuple whose first item is its kind:

        0 proposed  (0, token, failure, revision, outcomes): failure 0 none, 1 outcome unknown,
                    2 no leader took it before the deadline (nothing was applied); outcomes a list of
                    (refusal, revision, status, epoch, agent_id, agent_epoch, ids, names, replayed,
                    field, detail, key_revision, create_revision, key_version, lock, conflict, of_transaction, step), one a command; step is
                    None or (calls_ended, held_back, wait_ms, cluster_us); ids 16 bytes
                    each; of_transaction is None or (succeeded, refused operation from 1, outcomes, value, lease),
                    `lock` JSON {token, expires_in_ms, asked, holder, circle} or None
        1 readable  (1, token, ok): local state is at least as new as the read index
        2 beaten    (2, token, lease_ms, heartbeat_ms, stale, unknown); lease_ms 0: not extended
        3 task      (3, task_id, status): a watched task changed (status as a number)
        4 agent     (4, agent_id, agent, tasks): a watched agent has something to fetch: whether about itself (a drain, calls
                    for bids, its registration), and about which tasks (16 B ids in a row, None for all that it holds)
        5 events    (5, revision): events up to this revision can be read (while watched)
        6 done      (6, token, ok, detail): transfer_leader, await_member or snapshot
        7 leader    (7, node_id or None, term, is_self): leadership as this node sees it
        8 stopped   (8, detail): the node cannot go on
        9 schedules (9,): a schedule changed or fired: the next due time may be another
        10 lock     (10, asked, token): a watched wait for a lock is over; token 0: without the lock
        """
    def propose(self, commands: bytes, timeout_ms: int) -> int:
        """Proposes a JSON array of externally tagged commands (see `codec::json`) as one group.

        Returns the token of its completion. Raises Busy when the proposal queue is full and
        ValueError when the bytes are not such an array (a bug at the caller).
        """
    def read_index(self, timeout_ms: int) -> int: ...
    def beat(self, beats: list[tuple[str, int, tuple[int, int, int] | None]], timeout_ms: int) -> int:
        """Relays beats (agent_id, agent_epoch, load in basis points); token i is the first + i."""
    def report_connected(self, agents: list[tuple[str, int, tuple[int, int, int] | None]]) -> None:
        """Tells the leader that these agents are connected; nothing follows."""
    def transfer_leader(self, to: str | None, timeout_ms: int) -> int: ...
    def await_member(self, node_id: str, timeout_ms: int) -> int:
        """`done` follows when the member's row is settled or gone; else at the deadline, with how far it has come."""
    def snapshot(self) -> int: ...
    def verify(self, timeout_ms: int) -> int:
        """Has every node recompute its state hash over all rows; `status` shows the newest verification."""
    @property
    def is_fenced(self) -> bool:
        """The node has fenced itself: nothing of its state may be served."""
    def blobs(self) -> Blobs: ...
    def backup(self) -> Backup:
        """A copy of the state as it is now, added up: takes as long as reading all of it. Raises NativeError."""
    def reload_tls(self, ca: str, certificate: str, key: str) -> None:
        """New connections to other nodes prove this node by the files (PEM) as they are now. Raises NativeError, and goes on with
        those of before."""
    # ---- interest: what `drain` should tell ------------------------------------------------
    def watch_task(self, task_id: bytes, watch: bool) -> None:
        """Counted: as many `False` as `True` end it."""
    def watch_agent(self, agent_id: str, watch: bool) -> None:
        """The agent "" stands for changes of any agent's registration or status."""
    def watch_lock(self, asked: int, watch: bool) -> None:
        """The wait that a command answered with this `asked`."""
    def watch_events(self, watch: bool) -> None: ...
    # ---- reads: JSON rendered from stored rows; (revision of the node's state, bytes or None) ----
    def task(self, task_id: bytes, children: bool, events: bool) -> tuple[int, bytes | None]: ...
    def tasks(self, query: bytes) -> tuple[int, bytes, str | None, int | None]:
        """(revision, JSON array, next cursor, count or None) for a JSON query
        {tenant, status?, task_type?, parent?, label?: [k, v], created_after_us?, limit, cursor?, count}. A page looks at
        20,000 rows at most: it may hold less than `limit` while there is a next cursor. Count is None past 200,000 rows.
        Raises ValueError for a cursor that is none of ours."""
    def task_result(self, task_id: bytes) -> tuple[int, int, bytes | None]:
        """(revision, status or −1 when unknown, result JSON or None)"""
    def unsettled(self, task_ids: bytes) -> tuple[int, bytes]:
        """(left, passed): how many of the tasks (16 B ids in a row) are left without those at the end that have settled or are
        unknown; and of each of those a byte, 1 for one that has completed with a result of its own."""
    def completed(self, task_ids: bytes, passed: bytes, bytes_max: int) -> tuple[int, int, bytes]:
        """(revision, count, items): `{id, status, result}` with commas between them for the first `count` tasks, up to one that has
        not completed, is unknown or a parent, or until the items have `bytes_max`. `passed` is what `unsettled` said of them."""
    def task_events(self, task_id: bytes) -> tuple[int, bytes | None]: ...
    def task_logs(self, task_id: bytes, attempt: int) -> tuple[int, bytes | None]:
        """NDJSON of one attempt (0: the newest)."""
    def task_graph(self, task_id: bytes) -> tuple[int, bytes | None]: ...
    def task_placement(self, task_id: bytes) -> tuple[int, bytes | None]:
        """What the replicated state knows of its placement: {id, task_type, status, tenant, priority, epoch, requirements,
        excluded_agents, delayed_until, dependencies_open, dependencies: [{task_id, name, status}] (the first 20 open ones),
        held_back (what it shares with others and waits for: {constraint, name, …}, or null),
        pause (what keeps it from being assigned, or null), agent_id, fetched_ahead_by, instead_of,
        score_terms}"""
    def task_status(self, task_id: bytes) -> tuple[int, int, int]:
        """(revision, status or −1, epoch)"""
    def agent(self, agent_id: str) -> tuple[int, bytes | None]: ...
    def agents(self, query: bytes) -> tuple[int, bytes, str | None, int | None]:
        """As `tasks`, for {status?, node_id?, label?: [k, v], limit, cursor?, count}; agents that left only by status."""
    def outlook(self, tenant: str, kinds: bytes) -> tuple[int, bytes]:
        """(revision, JSON array of {agents, at_once, runs: [[µs, size hint]…], cost: {unit: p90}}) for [[task type, requirements as in a
        submit]…]: agents that could do such a task, how many at once, and the newest attempts that completed."""
    def agent_epoch(self, agent_id: str) -> tuple[int, int, int]:
        """(revision, agent_epoch or 0 when unknown, status as a number or −1): 0 up, 1 draining, 2 lost, 3 left"""
    def assignments(self, agent_id: str, held: bytes, limit: int) -> tuple[int, bytes, bytes]:
        """(revision, assignments, commands) as JSON arrays for the agent, without those in `held`,
        a JSON array of [task_id, epoch]; `held` items that no longer stand come back as commands."""
    def agent_stream(self, agent_id: str, agent_epoch: int, held: bytes, tenant: str) -> AgentStream:
        """For one connection of the agent, which has `held` (as in `assignments`) already and works for `tenant` alone, "" for
        all."""
    def task_question(self, task_id: bytes) -> tuple[int, bytes | None]:
        """{epoch, waits_for?: {name, prompt, signal, schema, asked_at, deadline, otherwise?}}"""
    def task_steps(self, task_id: bytes, after: int) -> tuple[int, bytes | None]:
        """A page of the steps with numbers above `after`; None if the task is unknown."""

    def negotiation(self, task_id: bytes) -> tuple[int, bytes | None]:
        """The newest negotiation over a task; None if there was none."""
    def calls(self, agent_id: str) -> bytes:
        """JSON array of tasks that the agent is asked to bid for; the same bytes until that changes."""
    def key(self, tenant: str, key: str) -> tuple[int, bytes | None, int]:
        """(revision, object JSON or None, the key's revision)"""
    def conflict(self, tenant: str, id: str) -> tuple[int, bytes | None]: ...
    def conflicts(self, query: bytes) -> tuple[int, bytes, str | None, int | None]:
        """As `tasks`, for {tenant, kind?, task?, open?, limit, cursor?, count?}."""
    def audits(self, query: bytes) -> tuple[int, bytes, str | None, int | None]:
        """As `tasks`, for {tenant?, by?, limit, cursor?, count?}."""
    def key_at(self, tenant: str, key: str, at: int) -> tuple[int, int, bytes | None, int]:
        """(revision, oldest revision that can be read, object JSON or None, the key's revision) of a key as it was at revision
        `at`; below the oldest nothing is found."""
    def keys(self, query: bytes) -> tuple[int, int, bytes, str | None, int | None]:
        """(revision, oldest revision that can be read, JSON array, the last key if there are more, count) for {tenant, prefix,
        limit, after?, revision?, count?}, by name."""
    def lease(self, tenant: str, id: str) -> tuple[int, bytes | None]:
        """(revision, object JSON or None once it has ended)"""
    def document(self, kind: str, tenant: str, name: str) -> tuple[int, bytes | None, int]:
        """(revision, object JSON or None, the document's revision) of an operator's document: settings, tenant, pause, template
        or schedule. There are always settings."""
    def documents(self, query: bytes) -> tuple[int, bytes, str | None, int | None]:
        """As `tasks`, by name, for {kind, tenant?, limit, cursor?, count?}."""
    def lock(self, tenant: str, name: str) -> tuple[int, bytes]:
        """(revision, object JSON): without holders for a lock that is free"""
    def locks(self, query: bytes) -> tuple[int, bytes, str | None, int | None]:
        """As `tasks`, by name, for {tenant, limit, cursor?, count?}: the locks that somebody has."""
    def lock_turn(self, tenant: str, name: str, asked: int) -> int:
        """The token that a wait came to, 0 while it waits, −1 when it is over without the lock."""
    def budget_or_quota(self, kind: str, tenant: str, id: str) -> tuple[int, bytes | None, int]:
        """(revision, object JSON or None, its revision) of a budget or a quota (`kind`)."""
    def budgets_or_quotas(self, query: bytes) -> tuple[int, bytes, str | None, int | None]:
        """As `tasks`, by name, for {kind, tenant, limit, cursor?, count?}."""
    def task_budget(self, task_id: bytes) -> tuple[str, str]:
        """(tenant, the budget that the task spends from, and so what it adds); "" for none, and for an unknown task."""
    def due_schedules(self, wall_us: int, limit: int) -> tuple[bytes, int]:
        """(JSON array of {tenant, name, revision, due_us, schedule} that are due at a wall time, the due time after them or 0)"""
    def events(self, from_revision: int, limit: int) -> tuple[int, int, list[tuple[int, bytes]]]:
        """(newest revision, oldest revision that can be read, [(revision, JSON array of events)…])"""
    def raft_log(self, from_index: int, limit: int) -> tuple[int, int, list[bytes]]:
        """(first index, last committed index, rows as JSON objects)"""
    def status(self) -> bytes:
        """This node's own view of the cluster as JSON: never waits for anything."""
    def counters(self) -> bytes:
        """Counters, gauges and histograms of all threads as JSON."""
    # ---- policy thread ---------------------------------------------------------------------
    def policy_wait(self, timeout_ms: int) -> PolicyBatch | None:
        """Waits (GIL released) for something to decide; None when the time ran out, on `policy_wake` or on stop."""
    def policy_wake(self) -> None:
        """Ends the wait of now, or else the next one. For any thread."""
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
        """Proposes assignments: 16 B ids, u32 epochs, u32 agent indexes, u64 agent epochs, i16[n, 6] score
        terms in basis points; `others` and `other_terms` are the next best agents (2³² − 1 for none) and their terms. `direct`
        is JSON `[["task type", [[agent index, agent epoch], …]], …]`: who may take tasks of a type as soon as they are ready.
        Raises Busy."""
    def policy_clone(self, term: int, task_ids: bytes, epochs: bytes, agents: bytes, agent_epochs: bytes, terms: bytes) -> None:
        """As `policy_assign`, for clones of tasks that run under these epochs. Raises Busy."""
    def policy_fetch_ahead(
        self, term: int, task_ids: bytes, epochs: bytes, agents: bytes, agent_epochs: bytes, terms: bytes
    ) -> None:
        """As `policy_assign`, for agents without room: each begins its task once an attempt ends there. Raises Busy."""
    def policy_revoke(self, term: int, task_ids: bytes, epochs: bytes, agents: bytes, reasons: bytes) -> None:
        """Proposes that attempts are taken back: 16 B ids, u32 epochs, u32 agent indexes, u8 reasons (0 preempted, 1
        rebalanced, 2 drained). Raises Busy."""
    def policy_forecast(self, term: int, task_ids: bytes, epochs: bytes, ends_in_ms: bytes, graph_ends_in_ms: bytes) -> None:
        """Tells the log of tasks that will miss their deadlines, or whose graphs will: 16 B ids, u32 epochs, u64 ms until the
        task, and what follows it in its graph, have ended. Raises Busy."""
    # ---- faults for tests --------------------------------------------------------------------

@final
class PolicyBatch:
    """Deltas since the last batch.

    `op`: 1 ready (enters the queue, or changed in it), 2 gone (left the queue without an assignment),
    3 taken (`agent` holds it now), 4 freed (`agent` holds it no longer; `run_us` > 0 for a finished
    attempt and `success` says how it ended). A refused assignment of ours comes back as 4 with `run_us` 0 and then 1
    (or 2 when the task is not in the queue any more). An `agent` that cannot be told yet has a number all the same.
    """

    reset: bool
    """True: forget everything first (new leadership); the columns then hold the whole state."""
    leader: bool
    term: int
    cluster_us: int
    wall_us: int
    heartbeat_ms: int
    """How often agents report a load."""
    def column(self, name: str) -> tuple[str, bytes]:
        """NumPy's name of its type, and the column; those of a group have one length. Raises ValueError for an unknown name.

        op
        task
        epoch
        klass: requirement class, see `classes`
        agent: agent index for op 3 and 4, and for op 1 with the flag 8
        priority
        tenant: a number of the task's tenant
        unit: the graph a task belongs to, from 1 on, see `graphs`; 0 for none
        order: submit revision, the order among equals
        position: position inside the submit
        deadline_us: wall time, 0 for none
        ready_us: cluster time at which it became ready
        run_us
        size_hint
        success
        limit: what keys allow, from 1 on, see `limits`; 0 for none
        gang: the gang that a task must start with, from 1 on, see `gangs`; 0 for none
        flags: 1 preemptible, 2 has a checkpoint, 4 idempotent and without a clone, 8 an agent (see `agent`) has fetched it ahead, 16 taken without a decision
        quality_bp: quality reported with a finished attempt, −1 for none
        load_agent
        load_bp: cpu, memory, network
        load_age_ms: how old each load is
        progress_task: attempts that told how far they are
        progress_bp
        progress_flags: 2 when a checkpoint was saved with it
        weights: basis points of the score's terms, in the order of their proposal; empty when they did not change
        share_tenant
        share_weight: a tenant's weight against the others'
        graphs_ended: graphs whose parent ended; their numbers are not given again
        """
    def objects(self, name: str) -> bytes:
        """JSON array of what is new to the policy. Raises ValueError for an unknown name.

        classes: classes not told before: {klass, task_type, capabilities: [[dimension, min_bp, weight_milli]], resources: [[name, amount]], labels: [[key, value]]}
        agents: agents that changed: {agent (index), agent_id, agent_epoch, node_id, status, placeable, capabilities: [[dimension, bp]], resources: [[name, amount]], labels: [[key, value]], task_types: [..], reset (revision of its newest reset), prefetch (tasks that it can fetch ahead), drain_until_us (cluster time by which its node wants to be rid of it, or null)}
        limits: limits not told before: {limit, key, max, rate, per_minute}; `key` and `rate` number the keys, 0 for none
        gangs: gangs not told before: {gang, size}
        graphs: graphs not told before: {unit, tasks: [[position, klass]] that have not ended, edges: [[position of the dependency, position of the dependent]]}
        excluded: [task id in hex, [agent_id…]] for tasks in this batch that exclude agents
        """
    def __len__(self) -> int:
        """Operations."""
