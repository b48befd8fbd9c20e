"""Detects a task function that cancels the agent's own asyncio tasks, usually by cancelling all of `asyncio.all_tasks()`."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

from taskquorum.agent.context import Context, current


class Tripwire(asyncio.Task[bool]):
    """An asyncio task that calls `on_cancel` with the context of any task function that cancels it.

    The call is made at once, so none of the other asyncio tasks that the function cancels has reacted yet.
    """

    def __init__(self, work: Coroutine[Any, Any, bool], on_cancel: Callable[[Context], None]) -> None:
        super().__init__(work)
        self._on_cancel = on_cancel
        self._owner = current.get()
        """The context of the task function that runs this agent, if any. The agent's own code also runs in that context."""

    def cancel(self, msg: Any | None = None) -> bool:
        if (context := current.get()) is not None and context is not self._owner:
            self._on_cancel(context)
        return super().cancel(msg)
