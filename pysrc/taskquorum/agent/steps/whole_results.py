"""Reads results that are too large for one response, and keeps them from exhausting the agent's memory."""

from __future__ import annotations

import functools
import math
from typing import TYPE_CHECKING, Any, Final

import psutil

from taskquorum.agent.exceptions import TaskFailed
from taskquorum.agent.runtime.persistence import persist
from taskquorum.common.blob import OffloadedValue
from taskquorum.common.cgroups import CGROUPS, OWN_CGROUPS, Cgroup
from taskquorum.common.offloading import blobs_in, load

if TYPE_CHECKING:
    from taskquorum.agent.attempt.state import AttemptState

UNCHECKED_BYTES: Final = 8 << 20
SPARE_BYTES: Final = 96 << 20
"""The memory that the next page of 8 MiB may need once it is decoded."""
GROWTH: Final = 4
"""A blob is read whole and then decoded, which takes about this many times its size."""


class ResultRoom:
    """Counts the JSON of the results that one call or one task's inputs bring into the agent."""

    def __init__(self) -> None:
        self.used = 0

    def take(self, size: int, *, is_loaded: bool = True) -> None:
        """Fails the task before it runs out of memory."""
        self.used += size
        if self.used > UNCHECKED_BYTES and _free_bytes() < SPARE_BYTES + (0 if is_loaded else GROWTH * size):
            raise TaskFailed(
                "results_too_large",
                f"the results do not fit into this agent's memory, which is full after {self.used >> 20} MiB of them. They are "
                "kept, so retry the task on an agent with more memory. To need less, let the tasks return blobs or summaries.",
                retryable=False,
            )

    async def load(self, state: AttemptState, value: Any) -> Any:
        """Downloads the parts of a result that are stored as blobs."""
        if not (sizes := offloaded_sizes(value)):
            return value
        self.take(sum(sizes), is_loaded=False)
        return await persist(state.hold, functools.partial(load, state.blobs, value))


def offloaded_sizes(value: Any) -> list[int]:
    return [blob.size or 0 for blob in blobs_in(value) if isinstance(blob, OffloadedValue)]


def _free_bytes() -> float:
    group = Cgroup(CGROUPS, OWN_CGROUPS)
    in_group = math.inf if group.memory_limit_bytes is None else group.memory_limit_bytes * (1 - (group.memory() or 0))
    return min(in_group, float(psutil.virtual_memory().available))


async def whole_result(state: AttemptState, task_id: str, room: ResultRoom, descendant: str | None = None) -> Any:
    """Returns the result of a child or a dependency of the attempt's task, with no link in place of a leaf."""
    leaves: dict[str, Any] = {}
    first: int | None = 0
    while first is not None:
        query = {"input_of": state.key[0], "of": descendant or task_id, "first": str(first)}
        part = await persist(
            state.hold, functools.partial(state.requests.request, "GET", f"/tasks/{task_id}/result/part", None, query)
        )
        room.take(part["bytes"])
        if "result" in part:
            return part["result"]
        leaves |= part["leaves"]
        for name, leaf in part["nested"].items():
            leaves[name] = await whole_result(state, task_id, room, leaf)
        first = part.get("next")
    return leaves
