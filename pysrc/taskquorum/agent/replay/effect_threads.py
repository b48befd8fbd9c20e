"""Tracks the threads of effects that are still running after a timeout or a cancellation, which cannot stop a thread."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import math
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Executor, Future, ThreadPoolExecutor
from typing import Any, Final, cast

from taskquorum.agent.replay.branches import running_step
from taskquorum.agent.replay.call import DurableCall
from taskquorum.common.patches import Patch

WAIT_S = 30.0
"""Seconds to wait for such a function before the attempt ends, or before a person is asked about its effect."""
_POLL_S: Final = 0.02

_running: Final[dict[Future[None], tuple[str, DurableCall]]] = {}


@contextlib.contextmanager
def tracking(task_id: str, call: DurableCall, function: Callable[[], Any]) -> Iterator[Callable[[], Any]]:
    """Yields a wrapper of the function. If the block is left before the wrapper has started, it does nothing."""
    run: Future[None] = Future()

    def tracked() -> Any:
        if not run.set_running_or_notify_cancel():
            return None
        try:
            return function()
        finally:
            run.set_result(None)

    try:
        yield tracked
    finally:
        if not run.cancel():
            _running[run] = task_id, call
            run.add_done_callback(_running.pop)


def observe(loop: asyncio.AbstractEventLoop) -> None:
    """Also tracks the functions that an async effect passes to `asyncio.to_thread` or to the loop's `run_in_executor`."""
    submit = loop.run_in_executor

    def run_in_executor(executor: Executor | None, func: Callable[..., Any], *arguments: Any) -> asyncio.Future[Any]:
        call = running_step.get()
        while call is not None and call.kind != "effect":
            call = call.outer
        if call is None or not isinstance(executor, ThreadPoolExecutor | None):
            return submit(executor, func, *arguments)
        block = contextlib.ExitStack()
        task_id = cast(Any, call.state).key[0]
        future = submit(executor, block.enter_context(tracking(task_id, call, functools.partial(func, *arguments))))
        future.add_done_callback(lambda _: block.close())
        return future

    if getattr(submit, "__module__", None) != __name__:
        Patch.EFFECT_THREADS.replace(loop, "run_in_executor", run_in_executor)


def names(task_id: str, like: DurableCall | None = None) -> list[str]:
    """Returns the names of the task's running effects. If `like` is given, only effects with that call's name and keys count."""
    calls = [call for task, call in list(_running.values()) if task == task_id]
    return sorted({one.name for one in calls if like is None or one.extra_notes["effect"][0] == like.extra_notes["effect"][0]})


async def outlast(task_id: str, like: DurableCall | None = None, *, has_limit: bool = True) -> bool:
    """Waits until those effects have returned. Returns whether one is still running after `WAIT_S`."""
    until = time.monotonic() + (WAIT_S if has_limit else math.inf)
    while names(task_id, like):
        if time.monotonic() > until:
            return True
        await asyncio.sleep(_POLL_S)
    return False


async def outlast_agent(agent_id: str, timeout_s: float) -> list[str]:
    """Waits up to `timeout_s` for an agent's effect threads in this process. Returns a label for each that is still running."""
    until = time.monotonic() + timeout_s
    while True:
        own = [(task, call) for task, call in list(_running.values()) if cast(Any, call.state).requests.agent_id == agent_id]
        if not own or time.monotonic() >= until:
            return [f"{call.name!r} of task {task}" for task, call in own]
        await asyncio.sleep(_POLL_S)
