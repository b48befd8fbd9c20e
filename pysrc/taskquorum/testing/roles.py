"""What the parts of a `TaskEnvironment` need from the parts that own them."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import Any, Protocol

from taskquorum.agent.attempt.state import AttemptState
from taskquorum.common.task_history import TaskHistory
from taskquorum.testing.memory_blobs import MemoryBlobs
from taskquorum.testing.memory_session import MemorySession
from taskquorum.testing.memory_task import MemoryTask


class Scenario(Protocol):
    """The settings of a test, and the lists in which it sees what the task has done. `TaskEnvironment` documents them."""

    inputs: dict[str, Any]
    answers: dict[str, Any]
    keys: dict[str, Any]
    children: dict[str, Any]
    task_types: list[Mapping[str, Any]]
    budget: dict[str, int]
    max_cost: dict[str, int]
    held_locks: set[str]
    strict_replay: bool | None
    fail_on_warnings: bool
    check_replay: bool
    checkpoint: Any
    blobs: MemoryBlobs
    session: MemorySession | None
    _history: TaskHistory | None
    attempts: int
    logs: list[str]
    progress: list[tuple[float, str | None]]
    output: list[str]
    custom_events: list[tuple[str, Any]]
    locks: list[str]
    expanded: list[Mapping[str, Any]]

    @property
    def cost(self) -> dict[str, int]: ...


class TestedTask(Protocol):
    """A `SimulatedTask`, as hooks and its descendants see it."""

    environment: Scenario
    memory: MemoryTask
    charged_estimates: Counter[str]

    def cancel(self) -> None: ...


class TestedAttempt(Protocol):
    """A `MemoryAttempt`, as hooks see it."""

    state: AttemptState

    def crash(self, where: str) -> None: ...
    @property
    def task(self) -> TestedTask: ...
