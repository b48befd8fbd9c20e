"""Response schemas of the cluster and node endpoints, used for OpenAPI."""

from __future__ import annotations

from datetime import datetime
from typing import Any, Literal

import msgspec
from msgspec import UNSET, Struct, UnsetType

from taskquorum_server.alerts.rules import Alert
from taskquorum_server.features.blobs.schema import BlobTotals


class Node(Struct):
    node_id: str
    node_role: str
    status: str
    lagging: str | None
    """With the status `lagging`, the reason why the node does not follow the current log."""
    role: str | None
    state: str | None
    parent: str | None
    """For an observer, the node that it replicates from."""
    address: str | None
    new_address: str | None
    """The address from `--cluster` that is in use in place of `address`, until an operator confirms the move."""
    http_address: str | None
    load_factor: float | None
    capabilities: dict[str, float]
    last_heartbeat: datetime | None
    match_index: int | None
    lag: int | None
    agents: int
    drain: Literal["draining", "drained"] | None
    """The node's drain state. It is also set for a node that is down, whose `status` does not show the drain."""
    drain_deadline: datetime | None
    """While the node is draining, the time by which its agents must finish their tasks."""
    version: str | None
    clock_skew_us: int | None
    """How far the node's clock is ahead of the responding node's clock, in microseconds."""


class MemberProgress(Struct):
    node_id: str
    progress: str


class Membership(Struct):
    voters: list[str]
    learners: list[str]
    joint: bool
    voters_outgoing: list[str]
    changes: list[MemberProgress]


class MemberChange(Struct):
    node_id: str
    done: bool
    progress: str
    revision: int


class Quorum(Struct):
    voters: int
    healthy: int
    """Number of voters that follow the current log."""
    has_quorum: bool
    """Whether a leader is known, and a majority of the voters is reachable."""


class NodeHash(Struct):
    """A node's newest state hash that could be compared with the responding node's hash at the same log index."""

    node_id: str
    index: int | None
    hash: str | None
    agrees: bool | None


class StateHash(Struct):
    index: int
    hash: str
    agrees: bool | None
    nodes: list[NodeHash]


class VerifiedNode(Struct):
    """One node's verification result. The fields are null until the node has responded.

    `computed` is the hash recomputed from all rows, and `kept` is the hash that the node maintained while applying the log.
    """

    node_id: str
    kept: str | None
    computed: str | None
    rows: int | None
    bytes: int | None
    error: str | None
    agrees: bool | None


class Verification(Struct):
    index: int
    complete: bool
    agrees: bool
    nodes: list[VerifiedNode]


class SnapshotTransfer(Struct, omit_defaults=True):
    """A snapshot transfer in progress. The sender shows `to` and `bytes_sent`; the receiver shows `from` and `bytes_received`."""

    index: int
    bytes_total: int
    rate: int
    """Average bytes per second since this transfer attempt started."""
    phase: Literal["checking", "sending", "receiving", "installing"]
    to: str | None = None
    from_: str | None = msgspec.field(default=None, name="from")
    bytes_sent: int | None = None
    bytes_received: int | None = None


class ClusterStatus(Struct):
    cluster_id: str | None
    leader: str | None
    term: int
    commit_index: int
    applied_index: int
    quorum: Quorum
    membership: Membership
    state_hash: StateHash
    nodes: list[Node]
    alerts: list[Alert]
    fenced: str | None
    writes_stopped: str | None
    kept_aside: list[str]
    blobs: BlobTotals
    verification: Verification | None
    version: str
    machine_version: int
    """The state machine version that all nodes use. An upgrade raises it once every member supports the next version."""
    snapshot: SnapshotTransfer | None
    snapshot_in: SnapshotTransfer | None
    observed_by: str
    observed_at: datetime
    access: Literal["tokens", "insecure", "loopback"]
    """The node's access mode. With `insecure`, anyone who can reach the node has full access."""
    node_id: str
    """The id of the responding node. The fields after this one also describe that node."""
    node_role: str
    leader_is_self: bool
    waiting: str | None
    """The condition that the node is waiting for before it can take part in the cluster."""
    lagging: str | None
    """The reason why the node does not follow the current log. Null if it does."""
    unreached_by: list[str]
    """The voters that are running, but whose messages do not reach this node."""
    removed: bool
    revision: int
    last_index: int
    base_index: int
    """The index of the newest entry that has been compacted out of the node's log."""
    cluster_us: int
    live_agents: int
    live_tasks: int
    proposals_pending: int
    elections: int
    leader_changes: int
    tasks: dict[str, int]
    """Number of tasks per status."""
    tasks_submitted: int
    tasks_forgotten: int
    events_first_revision: int
    """The oldest revision from which a watch can start."""


class NodeList(Struct):
    nodes: list[Node]
    snapshot: SnapshotTransfer | None
    snapshot_in: SnapshotTransfer | None
    observed_by: str
    observed_at: datetime


class NodeView(Struct):
    """One node's view of the cluster. `sees` maps node ids to statuses, and `problem` is set if the node did not respond."""

    node_id: str
    problem: str | None
    leader: str | None
    term: int | None
    applied_index: int | None
    sees: dict[str, str]


class ClusterViews(Struct):
    views: list[NodeView]
    observed_at: datetime


class ClusterAlert(Alert, frozen=True):
    node_id: str | None = None
    """The node on which the alert fires, or null for an alert about the whole cluster."""


class ClusterAlerts(Struct):
    items: list[ClusterAlert]
    unreachable: dict[str, str]
    """The nodes whose alerts are missing, each with the reason."""


class DrainProgress(Struct):
    node_id: str
    state: str
    """`draining`, `drained`, or the node's status when it is not being drained."""
    remaining: int | None
    """Number of tasks that the node's agents still hold. Null if the node has too many agents to count them."""
    deadline: datetime | None


class NodeDrain(DrainProgress):
    revision: int
    stranded_task_types: list[str] | UnsetType = UNSET
    """When a drain starts, the types of the tasks that only this node's agents can run. They wait until the drain ends."""


class Done(Struct):
    done: bool
    detail: str


class TimeSkipped(Struct):
    skipped_ms: int
    revision: int


class LogRow(Struct):
    log_index: int
    term: int
    command_type: str
    command_data: Any
    committed: bool
    timestamp: datetime | None


class LogRows(Struct):
    items: list[LogRow]
    next_index: int
    first_index: int
    commit_index: int


class Health(Struct):
    status: str
    detail: str | UnsetType = UNSET


class Percentiles(Struct):
    """Statistics of the samples taken since the node started. The mean and percentiles are null if there are no samples."""

    count: int
    mean: float | None
    max: float
    p50: float | None
    p90: float | None
    p99: float | None
    p999: float | None


class Utilisation(Struct):
    """Slot usage of all agents. `offered_load` also counts the slots that waiting tasks need. Both ratios are null without
    agents.
    """

    slots_total: int
    slots_taken: int
    utilisation: float | None
    offered_load: float | None


class Prediction(Struct):
    """Accuracy of run time predictions.

    `coverage` is the fraction of attempts that finished within their predicted 90th percentile. `factor` is the factor by which
    the predictions are off.
    """

    judged: int
    coverage: float | None
    factor: float | None


class CacheUse(Struct):
    hits: int
    misses: int
    hit_rate: float | None


class Stats(Struct):
    """A node's counters and percentiles.

    `latency_us` has an entry per stage (consensus, assignment, placement, propagation, recovery), and `recovery_us` an entry per
    recovery step. `assignment` is the time from ready to assigned, including the wait for a free agent. `placement` counts only
    from when an agent has room until the assignment is committed, and only the leader measures it. An entry is null if nothing
    was measured.
    """

    observed_by: str
    observed_at: datetime
    latency_us: dict[str, Percentiles | None]
    recovery_us: dict[str, Percentiles | None]
    utilisation: Utilisation
    prediction: Prediction
    caches: dict[str, CacheUse]
    node: dict[str, Any]
    http: dict[str, Any]
    alerts: list[Alert]
    tasks: dict[str, int] = msgspec.field(default_factory=dict)
