"""Defines the feed of changes from a node to the policy: `_native.PolicyBatch` and the JSON objects in it."""

from typing import Any, Protocol

import msgspec
import numpy as np
from numpy.typing import NDArray

from taskquorum.common.protocol import LOAD_LABEL, TENANT_LABEL, VERSION_LABEL
from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.kernels import group_kernels


class ClassSpec(msgspec.Struct, frozen=True):
    """A requirement class, which covers all tasks with the same type and requirements."""

    klass: int
    task_type: str
    capabilities: list[tuple[str, int, int]] = []
    """Required capabilities as (name, minimum level in basis points, weight in thousandths). A capability with a minimum of 0 is
    preferred but not required.
    """
    resources: list[tuple[str, int]] = []
    labels: list[tuple[str, str]] = []
    """Required labels as (key, value). A value of `a|b` accepts either alternative."""
    tenant: str = ""
    """Tenant whose dedicated agents may run these tasks, in addition to the agents that serve all tenants. Empty if no agent is
    dedicated to a tenant.
    """
    owner: str = ""
    """Tenant that has submitted the tasks of this class. The scheduler can track only a limited number of distinct
    resource, capability, label and task type names, and new names in these requirements count toward this tenant's limit.
    """
    seen: int = 0
    """Initial value for the count of this class's tasks. Only the benchmark sets it."""


class AgentUpdate(msgspec.Struct, frozen=True):
    """Describes an agent that has registered or changed."""

    agent: int
    agent_id: str
    agent_epoch: int
    placeable: bool
    node_id: str = ""
    status: Any = None
    capabilities: list[tuple[str, int]] = []
    resources: list[tuple[str, int]] = []
    """(name, amount) pairs. An extra entry `x/device` divides resource `x` into devices of that size (see device_kernels.py)."""
    labels: list[tuple[str, str]] = []
    task_types: list[str] = []
    """Task types that the agent accepts. An empty list accepts all types."""
    drain_until_us: int | None = None
    """If the agent's node is draining, the cluster time by which its tasks must be gone."""
    cordoned_until_us: int = 0
    """Cluster time until which the agent gets no tasks because it has lost too many leases."""
    reset: int = 0
    """Revision at which the agent's learned statistics were last reset."""
    prefetch: int = 0
    """Number of tasks that the agent can prefetch."""

    @property
    def tenant(self) -> str:
        """The only tenant that the agent works for, or "" if it works for all."""
        return dict(self.labels).get(TENANT_LABEL, "")

    @property
    def does_load_limit_capacity(self) -> bool:
        return (LOAD_LABEL, "rank") not in self.labels

    @property
    def version_label(self) -> tuple[str, str]:
        """Every agent offers this label, with an empty value if it has no version, so that it can satisfy an exclusion."""
        return VERSION_LABEL, dict(self.labels).get(VERSION_LABEL, "")


class LimitSpec(msgspec.Struct, frozen=True):
    """A concurrency and rate limit. All tasks of a tenant that were submitted with the same limit settings share one.

    Limits and keys are numbered from 1, and key 0 means that there is no key.
    """

    limit: int
    key: int = 0
    max: int = 0
    """Maximum number of concurrent attempts with the key."""
    rate: int = 0
    per_minute: int = 0
    kept: tuple[int, tuple[str, ...]] | None = None
    """Number of slots that suspended tasks hold (already subtracted from `max`), and the ids of some of those tasks."""


class GangSpec(msgspec.Struct, frozen=True):
    """A gang's number (from 1) and the number of members that must start together."""

    gang: int
    size: int


class GraphUpdate(msgspec.Struct, frozen=True):
    """A task graph, which the scheduler receives together with the graph's first task. The graph's number is not reused until the
    scheduler reloads its whole state.
    """

    unit: int
    """The graph's number, starting at 1."""
    tasks: list[tuple[int, int]]
    """The unfinished tasks, each as (position in the graph, index of its requirement class)."""
    edges: list[tuple[int, int]] = []
    """The graph's edges, each as (position of a task, position of a task that depends on it)."""
    expected_us: list[tuple[int, int]] = []
    """(position, microseconds) for each task that was submitted with an expected duration."""


class Batch(Protocol):
    """The interface of `PolicyBatch` that this package uses. `runtime::feed::Columns` defines the columns and their types."""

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
        """Returns a column's NumPy type name and its data."""

    def objects(self, name: str) -> bytes:
        """Returns the named objects as a JSON array."""

    def __len__(self) -> int:
        """Returns the number of task changes in the batch."""


class ArrayBatch:
    """A batch whose columns are NumPy arrays stored as attributes, for the warm-up, tests and benchmarks."""

    reset = False
    leader = True
    term = 1
    cluster_us = 0
    wall_us = 0
    heartbeat_ms = 0
    stepped_task = np.zeros(0, np.uint64)
    stepped_flags = np.zeros(0, np.uint16)

    @property
    def job(self) -> NDArray[np.int64]:
        return np.zeros(len(self), np.int64)

    @property
    def devices(self) -> NDArray[np.int64]:
        return np.zeros(len(self), np.int64)

    def column(self, name: str) -> tuple[str, bytes]:
        column: NDArray[Any] = getattr(self, name)
        return column.dtype.str, column.tobytes()

    def objects(self, name: str) -> bytes:
        objects: bytes = getattr(self, name)
        return objects or b"[]"

    def __len__(self) -> int:
        return len(self.column("op")[1])


class Feed(Protocol):
    """The methods of the native node that the policy uses."""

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
    """Returns a column of a batch as a NumPy array, without copying it."""
    kind, buffer = batch.column(name)
    return np.frombuffer(buffer, kind)


def has_rows(batch: Batch, name: str) -> bool:
    """Returns whether a column of a batch is not empty."""
    return bool(batch.column(name)[1])


def is_zero(batch: Batch, name: str) -> bool:
    """Returns whether all values in a column of a batch are 0. It is several times faster than asking NumPy."""
    buffer = batch.column(name)[1]
    return buffer == bytes(len(buffer))


def has_flags(batch: Batch, flags: int) -> bool:
    """Returns whether any task change in a batch has one of the flags."""
    return not is_zero(batch, "flags") and bool(np.count_nonzero(column(batch, "flags") & flags))


def has_objects(batch: Batch, name: str) -> bool:
    """Returns whether a batch has any of the named objects."""
    return batch.objects(name) not in (b"", b"[]")


def expected_us(batch: Batch, size: NDArray[np.float64]) -> NDArray[np.int64]:
    """Returns the value to store in `Tasks.expected` for each task in a batch.

    If the task was submitted with an expected duration, the value is that duration, rounded to a logarithmic scale with
    ESTIMATE_STEPS steps per doubling. Otherwise it is a negative number that identifies a range of input sizes, or 0 if the size
    is unknown too. `size` holds the natural logarithms of the input sizes.
    """
    by_size = np.zeros(size.size, np.int64)
    if not is_zero(batch, "size_hint"):
        by_size = np.where(size > 0, -1 - (size / (2 * np.log(2))).astype(np.int64), 0)
    if is_zero(batch, "expected_us"):
        return by_size
    expected = column(batch, "expected_us").astype(np.int64)
    group_kernels.stepped(expected, k.ESTIMATE_STEPS)
    return np.where(expected > 0, expected, by_size)


def sizes(batch: Batch) -> NDArray[np.float64]:
    """Returns the natural logarithm of the input size of each task in a batch, or 0 where the size is unknown."""
    if is_zero(batch, "size_hint"):
        return np.zeros(len(batch))
    logarithms: NDArray[np.float64] = np.log(np.maximum(column(batch, "size_hint"), 1))
    return logarithms
