"""What is recorded of a task's steps, as an agent has read it; and those of the tasks that it ran last."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from taskquorum.common.json_values import encode

CACHED_BYTES_MAX: Final = 32 << 20
"""Of all histories that an agent keeps between attempts; the oldest give way."""
_STEP_BYTES: Final = 400
"""What a step takes of memory besides its result, about."""


class StepId(NamedTuple):
    """What a step is recognised by in every attempt: `n` is how often name and key came before."""

    name: str
    key: str
    n: int

    def to_wire(self) -> dict[str, Any]:
        return {"name": self.name, "key": self.key, "n": self.n}


class Recorded(NamedTuple):
    """One step as `GET /tasks/{id}/steps` shows it."""

    status: str
    epoch: int = 0
    result: bytes = b"null"
    """JSON: each attempt gets a copy of its own."""
    code: str = ""
    message: str = ""
    child_id: str | None = None
    until_cluster_us: int = 0
    cause: BaseException | None = None
    """What the function raised, in the attempt that ran it."""


class History:
    """The steps up to a number. A step that changes gets a higher one, so reading on from there brings it up to date."""

    def __init__(self) -> None:
        self.steps: dict[StepId, Recorded] = {}
        self.reads: dict[str, int] = {}
        """Keys on which the steps rest, with the revision that was read first."""
        self.last_number = 0
        self.generation = 0
        self.submit_revision = 0
        self.calls_ended = 0
        self.bytes = _STEP_BYTES

    def continues(self, page: Mapping[str, Any]) -> bool:
        """Whether the page is of the same task, and no step was deleted since the last one."""
        return not self.last_number or (page["generation"], page["submit_revision"]) == (self.generation, self.submit_revision)

    def add(self, page: Mapping[str, Any]) -> None:
        for item in page["items"]:
            error, result = item.get("error") or {}, encode(item.get("result"), "step")
            self.steps[StepId(item["name"], item["key"], item["n"])] = Recorded(
                item["status"], item["epoch"], result, error.get("code", ""), error.get("message", ""), item.get("child_id"),
                item.get("until_cluster_us", 0),
            )  # fmt: skip
            self.reads = {**item["read_revisions"], **self.reads} if "read_revisions" in item else self.reads
            self.last_number = item["number"]
            self.bytes += _STEP_BYTES + len(result)
        self.last_number = page["next_after"] or self.last_number
        self.generation, self.submit_revision, self.calls_ended = page["generation"], page["submit_revision"], page["calls_ended"]


class HistoryCache:
    """Histories of suspended tasks, so that round 1,000 of a supervisor does not load the first one again. For one thread."""

    def __init__(self) -> None:
        self._histories: dict[str, History] = {}
        self._bytes = 0

    def take(self, task_id: str) -> History:
        history = self._histories.pop(task_id, None)
        if history is None:
            return History()
        self._bytes -= history.bytes
        return history

    def keep(self, task_id: str, history: History) -> None:
        self.take(task_id)
        self._histories[task_id] = history
        self._bytes += history.bytes
        while self._bytes > CACHED_BYTES_MAX:
            self.take(next(iter(self._histories)))

    def clear(self) -> None:
        """After a restore from a backup, numbers mean other steps."""
        self._histories.clear()
        self._bytes = 0
