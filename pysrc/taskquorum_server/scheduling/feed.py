"""The shape of the feed from a node to the policy: `taskquorum_server._native.PolicyBatch`, and its JSON columns."""

from typing import Any, Protocol

import msgspec
import numpy as np
from numpy.typing import NDArray

from taskquorum.common.protocol import TENANT_LABEL
from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.kernels import group_kernels


class ClassSpec(msgspec.Struct, frozen=True):
    """A requirement class: tasks with equal requirements."""

    klass: int
    task_type: str
    capabilities: list[tuple[str, int, int]] = []
    """(dimension, least level in basis points, weight in thousandths); least 0 is a preference only."""
    resources: list[tuple[str, int]] = []
    labels: list[tuple[str, str]] = []
    """`a|b` as a value: one of them."""
    tenant: str = ""
    """Tenant whose agents may take it, beside those that work for all; empty where all agents do."""
    seen: int = 0
    """Number of earlier tasks of the class; set by the bench alone, the node does not send it yet."""


class AgentUpdate(msgspec.Struct, frozen=True):
    """An agent that registered or changed."""

    agent: int
    agent_id: str
    agent_epoch: int
    placeable: bool
    node_id: str = ""
    status: Any = None
    capabilities: list[tuple[str, int]] = []
    resources: list[tuple[str, int]] = []
    """`x/device` beside `x`: `x` comes in devices that hold so much each (device_kernels.py)."""
    labels: list[tuple[str, str]] = []
    task_types: list[str] = []
    """Empty: any."""
    drain_until_us: int | None = None
    """Cluster time by which its draining node must be free of tasks."""
    cordoned_until_us: int = 0
    """Cluster time until which it gets no work, for it has lost too many leases."""
    reset: int = 0
    """Revision at which what was learned of it was last reset."""
    prefetch: int = 0
    """Tasks that it can prefetch."""

    @property
    def tenant(self) -> str:
        """The only tenant that it works for, "" for all."""
        return dict(self.labels).get(TENANT_LABEL, "")


class LimitSpec(msgspec.Struct, frozen=True):
    """What keys allow: tasks of one tenant with the same keys and numbers share a limit, from 1 on. 0 is no key."""

    limit: int
    key: int = 0
    max: int = 0
    """Attempts with the key beside which no further one starts."""
    rate: int = 0
    per_minute: int = 0


class GangSpec(msgspec.Struct, frozen=True):
    """A gang, from 1 on, and how many of its members start together."""

    gang: int
    size: int


class GraphUpdate(msgspec.Struct, frozen=True):
    """A graph of tasks, sent with the first of them; its number is not reused before a reset."""

    unit: int
    """Its number, from 1 on."""
    tasks: list[tuple[int, int]]
    """(position, class) of what has not ended."""
    edges: list[tuple[int, int]] = []
    """(position of the dependency, position of the dependent)."""
    expected_us: list[tuple[int, int]] = []
    """(position, microseconds) of tasks with a duration given at the submit."""


class Batch(Protocol):
    """`PolicyBatch` as this package reads it: `runtime::feed::Columns` has the columns, with their types."""

    @property
    def reset(self) -> bool: ...
    @property
    def leader(self) -> bool: ...
    @property
    def term(self) -> int: ...
    @property
    def cluster_us(self) -> int: ...
    @property
    def wall_us(self) -> int: ...
    @property
    def heartbeat_ms(self) -> int: ...
    def column(self, name: str) -> tuple[str, bytes]:
        """NumPy's name of its type, and the column."""

    def objects(self, name: str) -> bytes:
        """A JSON array."""

    def __len__(self) -> int:
        """Operations in it."""


class ArrayBatch:
    """A batch whose columns are attributes, arrays of their types: for warm-up, tests and benches."""

    reset = False
    leader = True
    term = 1
    cluster_us = 0
    wall_us = 0
    heartbeat_ms = 0

    def column(self, name: str) -> tuple[str, bytes]:
        column: NDArray[Any] = getattr(self, name)
        return column.dtype.str, column.tobytes()

    def objects(self, name: str) -> bytes:
        objects: bytes = getattr(self, name)
        return objects or b"[]"

    def __len__(self) -> int:
        return len(self.column("op")[1])


class Feed(Protocol):
    """What the policy needs of a node."""

    def policy_wait(self, timeout_ms: int) -> Batch | None: ...
    def policy_assign(
        self, term: int, task_ids: bytes, epochs: bytes, agents: bytes, agent_epochs: bytes, terms: bytes, others: bytes,
        other_terms: bytes, direct: bytes, /,
    ) -> None: ...  # fmt: skip
    def policy_clone(
        self, term: int, task_ids: bytes, epochs: bytes, agents: bytes, agent_epochs: bytes, terms: bytes
    ) -> None: ...
    def policy_fetch_ahead(
        self, term: int, task_ids: bytes, epochs: bytes, agents: bytes, agent_epochs: bytes, terms: bytes
    ) -> None: ...
    def policy_revoke(self, term: int, task_ids: bytes, epochs: bytes, agents: bytes, reasons: bytes) -> None: ...
    def policy_forecast(self, term: int, task_ids: bytes, epochs: bytes, ends_in_ms: bytes, graph_ends_in_ms: bytes) -> None: ...


def column(batch: Batch, name: str) -> NDArray[Any]:
    """A column of a batch as an array of its type, without a copy."""
    kind, buffer = batch.column(name)
    return np.frombuffer(buffer, dtype=kind)


def expected_us(batch: Batch, size: NDArray[np.float64]) -> NDArray[np.int64]:
    """`Tasks.expected` of each delta, whose sizes are `size`. Durations given at the submit are rounded to ESTIMATE_STEPS an
    octave."""
    by_size = np.zeros(size.size, np.int64)
    if size.any():
        by_size = np.where(size > 0, -1 - (size / (2 * np.log(2))).astype(np.int64), 0)
    expected = column(batch, "expected_us").astype(np.int64)
    if not expected.any():
        return by_size
    group_kernels.stepped(expected, k.ESTIMATE_STEPS)
    return np.where(expected > 0, expected, by_size)


def sizes(batch: Batch) -> NDArray[np.float64]:
    """ln of the size of each delta's input, 0 where it is unknown (or 1)."""
    hints = column(batch, "size_hint")
    logarithms: NDArray[np.float64] = np.log(np.maximum(hints, 1)) if hints.any() else np.zeros(hints.size)
    return logarithms
