"""How an agent presents itself, and what it counts."""

from __future__ import annotations

import logging
import os
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Literal

from taskquorum.common.protocol import HELD_MAX

if TYPE_CHECKING:
    from taskquorum.agent.context import Context

TaskFunction = Callable[["Context", Any], Any | Awaitable[Any]]
"""Called with the context and the task's data; returns JSON (or an awaitable of it), for a planning task a `Dag`."""
Isolation = Literal["thread", "process"]
"""Where a function runs: in the agent's own process (async ones in its event loop, plain ones in threads), or in one of its
own."""
TASK_TYPE_MAX = 50

DEFAULT_SERVER = "http://127.0.0.1:8080"


@dataclass(slots=True)
class Counts:
    """What an agent did since it started."""

    completed: int = 0
    failed: int = 0
    refused: int = 0
    """Results that the cluster refused, because another attempt holds or did the task."""
    lost: int = 0
    """Attempts given up because the lease was lost."""


@dataclass(slots=True)
class AgentConfig:
    """How an agent presents itself. Levels are 0..1, amounts whole numbers."""

    servers: str | list[str] = DEFAULT_SERVER
    id: str = ""
    node_id: str | None = None
    capabilities: Mapping[str, float] = field(default_factory=dict)
    slots: int = 1
    """Attempts at once; a plain function runs in a thread of its own."""
    resources: Mapping[str, int] = field(default_factory=dict)
    """`{"gpu_milli": 4000, "gpu_milli/device": 1000}` are four devices: a task that asks for up to 1000
    shares one, one that asks for more gets whole ones."""
    labels: Mapping[str, str] = field(default_factory=dict)
    version: str = ""
    drain_grace_s: float = 30.0
    """After SIGTERM, how long running attempts may go on before their tasks go back to the queue."""
    token: str | None = field(default=None, repr=False)
    """With the scope `work`; the environment's TASKQUORUM_TOKEN unless given."""
    ca: str | None = None
    """PEM file of the authorities whose servers are trusted; TASKQUORUM_CA unless given."""
    isolation: Isolation = "thread"
    """For functions that name none."""
    task_logs: str = ""
    """Lines of `logging` from this level on (`"INFO"`), written while a task's function runs, also go to the task's log."""
    typed: bool = False
    """Data and results are converted and checked by the annotations of functions that do not say otherwise (docs/types.md)."""

    def validate(self) -> None:
        """Raises ValueError that names the field."""
        if not 1 <= self.slots < HELD_MAX:
            raise ValueError(f"slots: 1 to {HELD_MAX - 1}")
        if len(self.id) > 255:
            raise ValueError("id: at most 255 characters")
        for dimension, level in self.capabilities.items():
            if not 0.0 <= level <= 1.0:
                raise ValueError(f"capabilities: {dimension} is {level}, not between 0 and 1")
        check_isolation(self.isolation)
        if self.task_logs and not isinstance(logging.getLevelName(self.task_logs.upper()), int):
            raise ValueError(f"task_logs: {self.task_logs!r} is no level of logging, such as INFO")


def check_isolation(isolation: str) -> None:
    """Raises ValueError for anything else than a way to run functions."""
    if isolation not in ("thread", "process"):
        raise ValueError(f"isolation: {isolation!r} is neither 'thread' nor 'process'")
    if isolation == "process" and not hasattr(os, "killpg"):
        raise ValueError("isolation: 'process' needs process groups, which Windows lacks: use 'thread'")
