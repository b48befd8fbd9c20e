"""Chooses the parents that may add children although the reserve is used up.

If none could, a backlog of waiting parents would never shrink. Jobs therefore go on one at a time, in the order of their first
admission and depth first, which needs memory only for the children along one path of a job's tree. The cluster stores the
admissions, so all nodes decide from one account.

A job that takes long, for example because a child waits for a person, lets others pass, as long as such jobs need little memory.
The backlog may also be waiting for a claim, a lock or a concurrency key, so a job that holds one waits only for other holders.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

import msgspec

from taskquorum_server._native import StateReader
from taskquorum_server.backlog.parents import Lineage, lineage_of
from taskquorum_server.backlog.reading import CRITICAL_SHARE, Reading

SLOW_US: Final = 5_000_000
"""A job lets others pass once it has added no children for this long."""
SLOW_SHARE: Final = 0.1
"""The children of such jobs may take this share of the capacity. One job, or one branch of a job, may always be passed."""
OVERDRAFT_SHARE: Final = 0.2
OVERDRAFT_BYTES: Final = 4 << 20
"""The admitted children may always exceed the capacity by this much and `OVERDRAFT_SHARE`."""
MARGIN_BYTES: Final = 64 << 20
"""Beyond that overdraft, even the first job waits unless the fullest node is this far from its critical share."""
LARGE_MARGIN_BYTES: Final = 128 << 20
"""The margin for more than a few children. Adding or cancelling many tasks at once takes memory of its own."""
HOLDER_FACTOR: Final = 1.5
"""A holder's overdraft is larger by this factor."""
FEW_CHILDREN_BYTES: Final = 256 << 10
"""Children of up to this size count as a few. A holder may add them until the node reaches its critical share."""


class Request(NamedTuple):
    """A parent's request for children."""

    lineage: Lineage
    children_bytes: int
    is_holder: bool


class _Stored(msgspec.Struct):
    task_id: str
    children_bytes: int
    last_cluster_us: int
    is_holder: bool


class Admission(NamedTuple):
    request: Request
    cluster_us: int


_decode: Final = msgspec.json.Decoder(list[_Stored]).decode


class Account:
    """Reads the admissions that the cluster has stored, and adds those that this node is still proposing."""

    def __init__(self, state: StateReader) -> None:
        self._state = state
        self._lineages: dict[str, Lineage] = {}
        self.proposed: list[Admission] = []

    def admissions(self) -> list[Admission]:
        stored = _decode(self._state.memory_admissions())
        known = self._lineages
        self._lineages = {one.task_id: known.get(one.task_id) or lineage_of(self._state, one.task_id) for one in stored}
        requests = (Request(self._lineages[one.task_id], one.children_bytes, one.is_holder) for one in stored)
        return [Admission(request, one.last_cluster_us) for request, one in zip(requests, stored, strict=True)] + self.proposed


def may_go_on(request: Request, admissions: Sequence[Admission], reading: Reading, cluster_us: int) -> bool:
    """Returns whether the request may exceed the reserve. `admissions` are in the order in which they were made."""
    ahead = _ahead_of(request.lineage, admissions)
    busy = [one for one in ahead if cluster_us - one.cluster_us < SLOW_US]
    # A backlog that is too large for another reason, such as a lowered limit, must still be able to finish.
    overdraft_bytes = min(reading.backlog - reading.capacity, _bytes_of(admissions))
    overdraft_bytes_max = OVERDRAFT_SHARE * reading.capacity + OVERDRAFT_BYTES
    is_fullest = reading.own_capacity == reading.capacity
    left_bytes = CRITICAL_SHARE * reading.limit - reading.used
    are_few = request.children_bytes <= FEW_CHILDREN_BYTES
    has_margin = is_fullest and left_bytes > (MARGIN_BYTES if are_few else LARGE_MARGIN_BYTES)
    has_memory = has_margin or overdraft_bytes < overdraft_bytes_max
    if request.is_holder and not any(one.request.is_holder for one in busy):
        return has_memory or (are_few and left_bytes > 0) or overdraft_bytes < HOLDER_FACTOR * overdraft_bytes_max
    lineages = {one.request.lineage for one in ahead}
    branches = lineages - {lineage[:-1] for lineage in lineages}
    are_small = len(branches) <= 1 or _bytes_of(ahead) < SLOW_SHARE * reading.capacity
    return not busy and are_small and has_memory


def _ahead_of(lineage: Lineage, admissions: Sequence[Admission]) -> list[Admission]:
    """Returns the admissions in the jobs, and in the branches of its own job, that were first admitted before this task's."""
    ahead: list[Admission] = []
    relatives = admissions
    for depth, task in enumerate(lineage):
        below = [one for one in relatives if len(one.request.lineage) > depth]
        order = list(dict.fromkeys([*(one.request.lineage[depth] for one in below), task]))
        earlier = set(order[: order.index(task)])
        ahead += [one for one in below if one.request.lineage[depth] in earlier]
        relatives = [one for one in below if one.request.lineage[depth] == task]
    return ahead


def _bytes_of(admissions: Sequence[Admission]) -> int:
    return sum(one.request.children_bytes for one in admissions)
