"""The steps of one task in memory: the cluster's side of the requests that `StepJournal` makes.

What always holds, as in the cluster: a step that has its outcome is never recorded again, and one that changes gets a higher
number. Time passes only by `wake`.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, Final

from taskquorum.agent.steps.history import StepId
from taskquorum.agent.steps.waits import IN_MEMORY_S
from taskquorum.common.ids import uuid7

SHORT_SLEEP_US: Final = int(2e6 * IN_MEMORY_S)
"""An agent waits in real time for the last second of a sleep. What may come so close to its end on a slow machine has ended."""


class StepStore:
    """For one thread at a time."""

    def __init__(self) -> None:
        self.steps: dict[StepId, dict[str, Any]] = {}
        """As `GET /tasks/{id}/steps` shows them, in the order of their numbers."""
        self.sleeps: list[float] = []
        """Seconds."""
        self.open_calls: dict[StepId, Mapping[str, Any]] = {}
        """The tasks of children that have not ended."""
        self._generation = 0
        self._last_number = 0
        self._calls_ended = 0
        self._cluster_us = 1

    def page(self, after: int) -> dict[str, Any]:
        items = [step for step in self.steps.values() if step["number"] > after]
        return {**self.answer(), "generation": self._generation, "submit_revision": 1, "items": items, "next_after": None}

    def answer(self, replayed: bool = False) -> dict[str, Any]:
        """`replayed` makes the attempt read the steps again."""
        times = {"wait_ms": 0, "cluster_us": self._cluster_us}
        return {"replayed": replayed, "held_back": None, "calls_ended": self._calls_ended, **times}

    def record(self, records: Iterable[Mapping[str, Any]], epoch: int, suspends: bool) -> bool:
        """Whether the attempt must read what was recorded. Without `suspends` each sleep has ended at once."""
        replayed = False
        for record in records:
            step, shown = _id(record), {name: record[name] for name in ("status", "result", "error", "cost") if name in record}
            if step in self.steps and self.steps[step]["status"] != "begun":
                replayed = True
            elif record["status"] == "sleeping":
                self.sleeps.append(record["sleep_ms"] / 1000)
                sleep_us = record["sleep_ms"] * 1000
                has_ended = not suspends or sleep_us <= SHORT_SLEEP_US
                self._put(step, epoch, {**shown, "until_cluster_us": self._cluster_us + (0 if has_ended else sleep_us)})
                replayed |= has_ended
            elif record["status"] != "abandoned":
                self._put(step, epoch, shown)
        return replayed

    def call(self, calls: Iterable[Mapping[str, Any]], epoch: int) -> None:
        for call in calls:
            if (step := _id(call)) not in self.steps:
                self.open_calls[step] = call["task"]
                self._put(step, epoch, {"status": "called", "child_id": uuid7()})

    def end_call(self, step: StepId, outcome: Mapping[str, Any]) -> None:
        """`outcome`: `status`, and `result` or `error`."""
        del self.open_calls[step]
        self._calls_ended += 1
        self._put(step, self.steps[step]["epoch"], {**outcome, "child_id": self.steps[step]["child_id"]})

    def wake(self, until_cluster_us: int) -> None:
        """Moves the time to the end of a sleep, and of those that end shortly after."""
        self._cluster_us = max(self._cluster_us, until_cluster_us)
        for end_us in sorted(step.get("until_cluster_us", 0) for step in self.steps.values()):
            if 0 < end_us - self._cluster_us <= SHORT_SLEEP_US:
                self._cluster_us = end_us

    def forget(self) -> None:
        self.steps.clear()
        self.open_calls.clear()
        self._generation += 1

    def _put(self, step: StepId, epoch: int, shown: Mapping[str, Any]) -> None:
        self._last_number += 1
        self.steps.pop(step, None)
        self.steps[step] = {"number": self._last_number, **step.to_wire(), "epoch": epoch, **shown}


def _id(wire: Mapping[str, Any]) -> StepId:
    return StepId(wire["name"], wire["key"], wire["n"])
