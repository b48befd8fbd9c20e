"""An agent's configuration and its counters."""

from __future__ import annotations

import logging
import math
import os
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Literal, cast

from taskquorum.agent.replay.strictness import Strictness
from taskquorum.common.protocol import HELD_MAX
from taskquorum.common.urls import DEFAULT_SERVER as DEFAULT_SERVER

if TYPE_CHECKING:
    from taskquorum.agent.context import Context

TaskFunction = Callable[["Context", Any], Any | Awaitable[Any]]
"""An async or plain function that takes the context and the task's data, and returns a JSON value or a `Dag`."""
Isolation = Literal["thread", "process"]
"""Where a task function runs: in the agent's own process ("thread") or in a child process ("process").

In the agent's process, async functions run on the event loop and plain functions run in threads.
"""
TASK_TYPE_MAX = 50


@dataclass(slots=True)
class Counts:
    """The number of attempts that an agent has handled since it started, by outcome."""

    completed: int = 0
    failed: int = 0
    refused: int = 0
    """Number of results that the cluster rejected because another attempt holds the task or has finished it."""
    lost: int = 0
    """Number of attempts that were abandoned because the lease was lost."""


@dataclass(slots=True)
class AgentConfig:
    """The settings of an agent. Capability levels range from 0 to 1, and resource amounts are integers."""

    servers: str | list[str] = DEFAULT_SERVER
    id: str = ""
    node_id: str | None = None
    capabilities: Mapping[str, float] = field(default_factory=dict)
    slots: int = 1
    """Number of attempts that can run at the same time. Each plain function runs in its own thread."""
    resources: Mapping[str, int] = field(default_factory=dict)
    """The amount of each resource that the agent offers.

    For example, `{"gpu_milli": 4000, "gpu_milli/device": 1000}` describes four devices. A task that asks for up to 1000 shares a
    device, and a task that asks for more gets whole devices.
    """
    labels: Mapping[str, str] = field(default_factory=dict)
    version: str = ""
    drain_grace_s: float = 30.0
    """Seconds that running attempts get to finish after SIGTERM before their tasks go back to the queue."""
    token: str | None = field(default=None, repr=False)
    """An access token with the `work` scope. Defaults to TASKQUORUM_TOKEN."""
    ca: str | None = None
    """Path of the CA certificate (PEM) used to verify the servers. Defaults to TASKQUORUM_CA."""
    isolation: Isolation = "thread"
    """The default isolation mode for task functions that do not set their own."""
    task_logs: str = ""
    """A `logging` level such as "INFO". Records of at least this level that a task function logs are copied to the task's log."""
    typed: bool = False
    """Whether task data and results are converted and validated using annotations by default (see docs/guides/types.md)."""
    strict_replay: bool | None = None
    """Whether a replay that may be incorrect fails the task. With None it does, unless the task began leniently."""
    max_tasks: int | None = None
    """Number of attempts after which the agent leaves, or None for no limit."""
    max_idle_s: float | None = None
    """Seconds without a running attempt after which the agent leaves, or None for no limit."""
    publish: bool = False
    """Whether task types are published by default, so that MCP clients list them as tools."""
    record_inputs: bool = False
    """Whether steps record their arguments by default, so that the dashboard can show them (see docs/guides/steps.md)."""
    record_inputs_by_type: dict[str, bool] = field(default_factory=dict)
    """The `record_inputs` setting of each task type that overrides the default."""
    has_read_environment: bool = field(default=False, repr=False, compare=False)
    """Whether the `TASKQUORUM_AGENT_*` variables have been applied (see worker/environment.py)."""
    fail_on_warnings: bool = False
    """Whether every replay warning fails the task. This includes strict replay."""
    fail_on_warnings_by_type: dict[str, bool] = field(default_factory=dict)
    """The `fail_on_warnings` setting of each task type that overrides the default."""
    check_replay: bool = False
    """Whether a task function is replayed once after it has returned, to find code that would fail in a real replay."""
    pin: bool = False
    """Whether a task stays with this `version` once it has recorded a step or a checkpoint."""
    version_wait_s: float = 86_400.0
    """Seconds that a handed-back task waits for an agent of another version. With 0, tasks fail instead of being handed back."""
    set_cuda_visible_devices: bool = False
    """Whether each isolated process gets its task's devices in `CUDA_VISIBLE_DEVICES`."""

    def apply_to(self, context: Context) -> None:
        """Gives a new attempt the settings of its task type."""
        state = context._state
        if self.record_inputs or self.record_inputs_by_type:
            state.records_inputs = self.records_inputs_of(context.task_type)
        if self.fail_on_warnings_by_type.get(state.branches.task_type, self.fail_on_warnings):
            state.fails_on_warnings = state.strict_replay = True
            state.strictness = Strictness.FULL
        if self.version:
            state.version = self.version
            state.version_wait_s = self.version_wait_s
        if self.check_replay:
            state.checks_replay = True
        if self.task_logs:
            from taskquorum.agent.runner.task_logs import capture

            capture()
            state.log_level = logging.getLevelNamesMapping()[self.task_logs.upper()]

    def records_inputs_of(self, task_type: str) -> bool:
        return self.record_inputs_by_type.get(task_type, self.record_inputs)

    def validate(self) -> None:
        """Raises ValueError, naming the field, if a setting is invalid."""
        if isinstance(cast(object, self.slots), str | None):
            raise TypeError(f"slots must be an integer, got {self.slots!r}. Convert a string with int().")
        if not 1 <= self.slots < HELD_MAX:
            raise ValueError(f"slots must be an integer from 1 to {HELD_MAX - 1}, got {self.slots!r}")
        if len(self.id) > 255:
            raise ValueError(f"id must have at most 255 characters, got {len(self.id)}")
        for dimension, level in self.capabilities.items():
            if not 0.0 <= level <= 1.0:
                raise ValueError(f"the level of the capability {dimension!r} must be a number from 0 to 1, got {level!r}")
        if self.max_tasks is not None and (type(self.max_tasks) is not int or self.max_tasks < 1):
            raise ValueError(f"max_tasks must be an integer of at least 1, got {self.max_tasks!r}")
        if self.max_idle_s is not None and not (isinstance(self.max_idle_s, int | float) and 0 < self.max_idle_s < math.inf):
            raise ValueError(f"max_idle_s must be a positive number of seconds, got {self.max_idle_s!r}")
        if self.pin and not self.version:
            raise ValueError("pin=True needs a version. Pass one, as in Agent(version='1.4', pin=True).")
        if not (isinstance(self.version_wait_s, int | float) and 0 <= self.version_wait_s <= 365 * 86_400):
            raise ValueError(f"version_wait_s must be a number of seconds up to a year, got {self.version_wait_s!r}")
        check_isolation(self.isolation)
        if self.task_logs and not isinstance(logging.getLevelName(self.task_logs.upper()), int):
            raise ValueError(f"task_logs must be a logging level such as 'INFO', got {self.task_logs!r}")


def check_isolation(isolation: str) -> None:
    """Raises ValueError if the isolation mode is unknown or is not available on this platform."""
    if isolation not in ("thread", "process"):
        raise ValueError(f"isolation must be 'thread' or 'process', got {isolation!r}")
    if isolation == "process" and not hasattr(os, "killpg"):
        raise ValueError("isolation='process' is not available on Windows, which has no process groups. Use isolation='thread'.")
