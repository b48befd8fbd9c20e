"""Shapes of what the API answers about the cluster and its nodes, for OpenAPI; see answers.py."""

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
    role: str | None
    state: str | None
    parent: str | None
    """Whom an observer follows."""
    address: str | None
    http_address: str | None
    load_factor: float | None
    capabilities: dict[str, float]
    last_heartbeat: datetime | None
    match_index: int | None
    lag: int | None
    agents: int
    drain: Literal["draining", "drained"] | None
    """Also of a node that is down, whose status does not say so."""
    drain_deadline: datetime | None
    """While it is being drained: until when its agents may finish."""
    version: str | None
    clock_skew_us: int | None
    """How far its clock is ahead of this node's."""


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
    has_quorum: bool


class NodeHash(Struct):
    """The newest state hash of a node that could be compared with this node's at an equal index."""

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
    """What a node's rows add up to (`computed`), and what apply had kept (`kept`); null until it has answered."""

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
    """A snapshot on its way: `to` and `bytes_sent` where it leaves, `from` and `bytes_received` where it arrives."""

    index: int
    bytes_total: int
    rate: int
    """Bytes a second since this attempt began."""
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
    """Behaviour of the replicated state that all nodes share: an upgrade raises it once every member knows the next one."""
    snapshot: SnapshotTransfer | None
    snapshot_in: SnapshotTransfer | None
    observed_by: str
    observed_at: datetime
    access: Literal["tokens", "insecure", "loopback"]
    """`insecure`: whoever reaches this node may do everything."""
    node_id: str
    """Of the node that answers, as all that follows."""
    node_role: str
    leader_is_self: bool
    waiting: str | None
    """What it waits for before it can take part."""
    removed: bool
    revision: int
    last_index: int
    base_index: int
    """The newest entry that its log has no more."""
    cluster_us: int
    live_agents: int
    live_tasks: int
    proposals_pending: int
    elections: int
    leader_changes: int
    tasks: dict[str, int]
    """How many there are, by status."""
    tasks_submitted: int
    tasks_forgotten: int
    events_first_revision: int
    """The oldest that a watch can begin with."""


class NodeList(Struct):
    nodes: list[Node]
    snapshot: SnapshotTransfer | None
    snapshot_in: SnapshotTransfer | None
    observed_by: str
    observed_at: datetime


class NodeView(Struct):
    """What a node says of the others (node → status); `problem`: why it said nothing."""

    node_id: str
    problem: str | None
    leader: str | None
    term: int | None
    applied_index: int | None
    sees: dict[str, str]


class ClusterViews(Struct):
    views: list[NodeView]
    observed_at: datetime


class DrainProgress(Struct):
    node_id: str
    state: str
    """`draining`, `drained`, or the node's status when it is not being drained."""
    remaining: int | None
    """Tasks that the node's agents still hold; null when there are too many agents to look at."""
    deadline: datetime | None


class NodeDrain(DrainProgress):
    revision: int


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
    """Of what was measured since the node's start; null while nothing was."""

    count: int
    mean: float | None
    max: float
    p50: float | None
    p90: float | None
    p99: float | None
    p999: float | None


class Utilisation(Struct):
    """`offered_load` also counts the slots that tasks wait for; both are null without agents."""

    slots_total: int
    slots_taken: int
    utilisation: float | None
    offered_load: float | None


class Prediction(Struct):
    """`coverage`: the share of attempts that ended within their bound of 90 %; `factor`: how far predictions are off."""

    judged: int
    coverage: float | None
    factor: float | None


class CacheUse(Struct):
    hits: int
    misses: int
    hit_rate: float | None


class Stats(Struct):
    """`latency_us` by stage (consensus, assignment, propagation, recovery), `recovery_us` by step; null: not measured."""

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
