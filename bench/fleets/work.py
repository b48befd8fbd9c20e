"""Describes the agents and tasks of a scenario, and records what happens to them. Times are seconds."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final

GPU: Final = 1_000


@dataclass(eq=False)
class Worker:
    name: str
    slots: int = 1
    types: tuple[str, ...] = ()
    """An empty tuple accepts every type."""
    level: float = 0.5
    """The agent's level of the capability `code`."""
    gpus: int = 0
    slowness: float = 1.0
    cpu: float = 0.0
    memory: float = 0.0
    is_broken: bool = False
    blames_input: bool = False
    """Whether a broken agent rules out retries."""
    prefetches: bool = False

    def places(self, work: Work) -> int:
        """Returns how many such tasks can run here at once."""
        if (self.types and work.task_type not in self.types) or self.level < work.level:
            return 0
        by_slots = self.slots // work.slots
        if work.gpu_milli == 0:
            return by_slots
        by_gpus = self.gpus * (GPU // work.gpu_milli) if work.gpu_milli <= GPU else self.gpus // -(-work.gpu_milli // GPU)
        return min(by_slots, by_gpus)


@dataclass(eq=False)
class Attempt:
    worker: Worker
    start: float
    devices: list[int] = field(default_factory=list)
    end: float | None = None
    ending: str = ""
    """`completed`, `failed`, `waits`, `revoked`, `revoked in an effect` or `lost`."""


@dataclass(eq=False)
class Work:
    seconds: float = 1.0
    """The duration on an agent whose slowness is 1."""
    task_type: str = "job"
    level: float = 0.0
    prefers_higher_level: bool = True
    slots: int = 1
    gpu_milli: int = 0
    priority: int = 0
    tenant: str = "default"
    deadline_s: float | None = None
    """Counted from the submit."""
    preemptible: bool = False
    idempotent: bool = False
    gang: tuple[str, int] | None = None
    key: str = ""
    """A concurrency key, with a limit of 1."""
    per_minute: int = 0
    """A rate limit, which all such tasks of a type share."""
    is_announced: bool = False
    """Whether the submitter states the duration."""
    writes: str = ""
    is_effect: bool = False
    is_invalid: bool = False
    """Whether the task fails on every agent, without a retry."""
    sleep_s: float = 0.0
    """A durable sleep after the work."""
    gathers: list[list[Work]] = field(default_factory=list, repr=False)
    """The children that the task calls and awaits, list by list."""

    id: str = field(default="", repr=False)
    submitted: float = field(default=0.0, repr=False)
    status: str = field(default="", repr=False)
    """Empty until the task has ended."""
    attempts: list[Attempt] = field(default_factory=list, repr=False)

    @property
    def start(self) -> float:
        return self.attempts[0].start

    @property
    def end(self) -> float:
        end = self.attempts[-1].end
        assert end is not None, f"{self} is still running"
        return end

    @property
    def worker(self) -> Worker:
        return self.attempts[-1].worker
