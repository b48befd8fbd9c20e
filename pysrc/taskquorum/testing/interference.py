"""Hooks with which a test crashes or cancels its task at a chosen journal write, or watches its other requests."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from taskquorum.agent.step_errors.failures import RAISED
from taskquorum.testing.exceptions import Crashed
from taskquorum.testing.roles import TestedAttempt, TestedTask
from taskquorum.testing.step_store import WAITING, EntryId


class Interference:
    """Hooks that are called for a task's requests. This base class does not interfere with the task."""

    def before_write(self, attempt: TestedAttempt, body: dict[str, Any]) -> bool:
        """Called before a journal write. Returns whether the hook has modified the request."""
        return False

    def after_write(self, attempt: TestedAttempt, body: Mapping[str, Any]) -> None:
        pass

    def before_read(self, key: str) -> None:
        """Called before the task reads a key of the shared state."""

    def cost_to_reserve(self, cost: dict[str, int], is_in_step: bool) -> dict[str, int]:
        """Returns the amounts that a call of `ctx.spend` takes from the budget."""
        return cost

    def end_child(self, task: TestedTask, entry: EntryId, outcome: Mapping[str, Any]) -> None:
        task.memory.store.end_call(entry, outcome)

    def while_waiting(self, task: TestedTask) -> None:
        """Called before the task's children start and its questions are answered."""


@dataclass
class AtNames(Interference):
    """Implements the `crash_after`, `crash_during` and `cancel_after` options of `TaskEnvironment.run`."""

    crash_after: str | None = None
    crash_during: str | None = None
    cancel_after: str | None = None

    def before_write(self, attempt: TestedAttempt, body: dict[str, Any]) -> bool:
        records = body.get("steps", [])
        if lost := [position for position, record in enumerate(records) if _settles(record, self.crash_during)]:
            attempt.task.memory.store.record({**body, "steps": records[: lost[0]]})
            attempt.crash(f"during {self.crash_during!r}")
        return False

    def after_write(self, attempt: TestedAttempt, body: Mapping[str, Any]) -> None:
        for record in body.get("steps", ()):
            if _settles(record, self.crash_after):
                attempt.crash(f"after {self.crash_after!r}")
            elif _settles(record, self.cancel_after) and record["status"] != "sleeping":
                attempt.task.cancel()

    def end_child(self, task: TestedTask, entry: EntryId, outcome: Mapping[str, Any]) -> None:
        super().end_child(task, entry, outcome)
        if entry[0] == self.crash_after:
            raise Crashed(
                f"the task crashed after the child task {self.crash_after!r}, as the test requested. Call run() again to "
                "resume it."
            )

    def while_waiting(self, task: TestedTask) -> None:
        rows = task.memory.store.rows.values() if self.cancel_after is not None else ()
        if any(row["name"] == self.cancel_after and row["status"] in WAITING for row in rows):
            task.cancel()


def _settles(record: Mapping[str, Any], name: str | None) -> bool:
    """Returns whether the record starts the sleep with this name, or gives the step with this name a permanent outcome."""
    if record["name"] != name or record.get("kind") in ("question", "signal"):
        return False
    if record.get("kind") == "sleep":
        return bool(record["status"] == "sleeping")
    return record["status"] == "completed" or (record["status"] == "failed" and not record["error"]["code"].startswith(RAISED))
