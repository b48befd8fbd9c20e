"""Allows several asyncio event loops to run in a program that gevent has patched.

gevent turns threads into greenlets, which all share one operating system thread, and asyncio tracks only one running loop per
thread. Without this module, asyncio would refuse to start a second loop, and every greenlet would see the first loop as its own.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable
from typing import Any, NamedTuple

from taskquorum.common.imported import imported


def is_patched() -> bool:
    """Returns whether gevent has turned threads into greenlets."""
    monkey = imported("gevent.monkey")
    return monkey is not None and bool(monkey.is_module_patched("threading"))


def keep_loops_apart() -> None:
    """Lets each of this thread's greenlets run an event loop of its own. Does nothing without gevent."""
    if not is_patched():
        return
    greenlet = sys.modules["greenlet"]
    hub = sys.modules["gevent"].get_hub()
    if not hasattr(hub, "_taskquorum_running"):
        hub._taskquorum_running = _Running()  # gevent starts its greenlets from the hub, so they inherit this.
        greenlet.settrace(_on_switch(greenlet.gettrace()))


class _Running(NamedTuple):
    """The thread-local state of a running event loop, which each greenlet needs its own copy of."""

    loop: asyncio.AbstractEventLoop | None = None
    task: asyncio.Task[Any] | None = None
    generator_hooks: tuple[Any, ...] = (None, None)


def _swap_task(loop: asyncio.AbstractEventLoop | None, task: asyncio.Task[Any] | None) -> asyncio.Task[Any] | None:
    if loop is None:
        return None
    earlier: asyncio.Task[Any] | None = vars(asyncio.tasks)["_swap_current_task"](loop, task)
    return earlier


def _on_switch(earlier: Callable[[str, Any], object] | None) -> Callable[[str, Any], None]:
    def trace(event: str, greenlets: Any) -> None:
        origin, target = greenlets
        loop = asyncio._get_running_loop()
        origin._taskquorum_running = left = _Running(loop, _swap_task(loop, None), sys.get_asyncgen_hooks())
        # A new greenlet inherits the running event loop of its creator. SQLAlchemy's async sessions rely on this.
        entered = getattr(target, "_taskquorum_running", left)
        asyncio._set_running_loop(entered.loop)
        _swap_task(entered.loop, entered.task)
        sys.set_asyncgen_hooks(*entered.generator_hooks)
        if earlier is not None:
            earlier(event, greenlets)

    return trace
