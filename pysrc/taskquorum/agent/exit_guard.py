"""Keeps `sys.exit()` inside the task that called it.

asyncio passes SystemExit and KeyboardInterrupt from any `asyncio.Task` on to the event loop, which ends with them, and so the
agent. Around a task's function the agent catches them itself; what the function starts with `asyncio.create_task` or a
`TaskGroup` is guarded here."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Generator
from typing import Any

from taskquorum.agent.context import current
from taskquorum.agent.exceptions import TaskFailed


class _Guarded(Coroutine[Any, Any, Any]):
    """A coroutine whose exits are ordinary errors where its task is awaited."""

    def __init__(self, inner: Coroutine[Any, Any, Any]) -> None:
        self._inner = inner

    def send(self, value: Any) -> Any:
        try:
            return self._inner.send(value)
        except (SystemExit, KeyboardInterrupt) as error:
            raise _exited(error) from error

    def throw(self, *error: Any) -> Any:
        try:
            return self._inner.throw(*error)
        except (SystemExit, KeyboardInterrupt) as exited:
            raise _exited(exited) from exited

    def close(self) -> None:
        self._inner.close()

    def __await__(self) -> Generator[Any, None, Any]:
        return self._inner.__await__()

    def __getattr__(self, name: str) -> Any:
        """What asyncio shows of a task (`cr_frame`, `__qualname__`)."""
        return getattr(self._inner, name)


def _exited(error: BaseException) -> TaskFailed:
    call = f"sys.exit({error})" if isinstance(error, SystemExit) else "KeyboardInterrupt"
    return TaskFailed(type(error).__name__, f"{call} in an asyncio task of the function")


def guard(loop: asyncio.AbstractEventLoop) -> Callable[[], None]:
    """Guards what tasks' functions start in this loop; returns what ends that."""
    before = loop.get_task_factory()

    def create(loop: asyncio.AbstractEventLoop, coro: Any, **options: Any) -> Any:
        if current.get() is not None and isinstance(coro, Coroutine):
            coro = _Guarded(coro)
        return asyncio.Task(coro, loop=loop, **options) if before is None else before(loop, coro, **options)

    loop.set_task_factory(create)

    def restore() -> None:
        if loop.get_task_factory() is create:
            loop.set_task_factory(before)

    return restore
