"""Holds the bookkeeping of one attempt while an agent runs it."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from typing import Any

from taskquorum.agent.attempt.outbox import OutboxItem
from taskquorum.agent.context import Context
from taskquorum.agent.runner.outcome import Stop
from taskquorum.common.lease import Key


class Attempt:
    """An attempt that is running on this agent."""

    __slots__ = (
        "announce",
        "assignment",
        "context",
        "ended",
        "entry",
        "interrupt",
        "is_suspending",
        "key",
        "started_at",
        "stop",
        "task",
        "timer",
    )

    def __init__(self, key: Key, assignment: Mapping[str, Any], context: Context, entry: OutboxItem, started_at: float) -> None:
        self.key = key
        self.assignment = assignment
        self.context = context
        self.entry = entry
        self.started_at = started_at
        """The event loop time at which the attempt started."""
        self.stop: Stop | None = None
        self.ended = False
        self.is_suspending = False
        """True while the request to suspend the attempt is in flight.

        A revocation that arrives during this time is ignored, because the suspension itself may have caused it.
        """
        self.task: asyncio.Task[None] | None = None
        self.timer: asyncio.TimerHandle | None = None
        self.announce: Callable[[int], None] | None = None
        """For an isolated function, the callback that calls `AttemptState.announce` in its process."""
        self.interrupt: Callable[[Stop | None], None] | None = None
        """For an isolated function, the callback that interrupts its process. It is used instead of cancelling `task`.

        Passing None notifies the process that the task's budget is exhausted.
        """
