"""Installs an asyncio task factory that wraps the asyncio tasks started by task functions.

The wrapper makes those asyncio tasks visible to the replay engine (replay/branches.py). It also confines `sys.exit()` to the
asyncio task that called it. Otherwise SystemExit and KeyboardInterrupt would reach the event loop and stop the agent.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

from taskquorum.agent.context import current
from taskquorum.agent.replay.branches import Branch
from taskquorum.agent.runtime import timers


def guard(loop: asyncio.AbstractEventLoop) -> Callable[[], None]:
    """Installs the task factory, and returns a function that removes it again."""
    before = loop.get_task_factory()

    def create(loop: asyncio.AbstractEventLoop, coro: Any, **options: Any) -> Any:
        given = options.get("context")
        context = current.get() if given is None else given.get(current)
        # Several agents may share an event loop and each installs a factory, so avoid wrapping a coroutine twice.
        if context is not None and isinstance(coro, Coroutine) and type(coro) is not Branch:
            coro = Branch(coro, context._state.branches, is_spawned=True)
        return asyncio.Task(coro, loop=loop, **options) if before is None else before(loop, coro, **options)

    loop.set_task_factory(create)
    timers.observe(loop, _own_timers)

    def restore() -> None:
        if loop.get_task_factory() is create:
            loop.set_task_factory(before)

    return restore


def _own_timers() -> list[timers.Timer] | None:
    context = current.get()
    branch = None if context is None else context._state.branches.running
    return None if branch is None or branch.only_reads_model else branch.timers
