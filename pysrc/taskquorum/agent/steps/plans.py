"""Logic that is written once for async and plain functions: a generator that yields what it waits for, and two drivers.

A step's function runs where its caller runs, on the caller's event loop or in the caller's thread, so that it can use the
caller's sessions and connections.
"""

from __future__ import annotations

import asyncio
import inspect
import threading
from collections import deque
from collections.abc import Awaitable, Callable, Generator
from concurrent.futures import Future
from contextvars import copy_context
from typing import Any, NamedTuple, TypeAlias, TypeVar

from taskquorum.agent.threads import Threads

T = TypeVar("T")


class Invoke(NamedTuple):
    """A call of a function of the user's."""

    function: Callable[..., Any]
    arguments: tuple[Any, ...]


Plan: TypeAlias = Generator["Future[Any] | Invoke", Any, T]
"""Gets the result of what it yields, or has its exception raised."""

_threads = Threads("taskquorum-step")


def new_future() -> Future[Any]:
    """One that a cancelled waiter does not cancel: a record that is on its way arrives."""
    future: Future[Any] = Future()
    future.set_running_or_notify_cancel()
    return future


class Permits:
    """A semaphore for plans."""

    def __init__(self, count: int) -> None:
        self._lock = threading.Lock()
        self._free = count
        self._waiting: deque[Future[None]] = deque()

    def take(self) -> Future[None]:
        permit = new_future()
        with self._lock:
            if self._free:
                self._free -= 1
                permit.set_result(None)
            else:
                self._waiting.append(permit)
        return permit

    def give_back(self, permit: Future[None]) -> None:
        """Also one that was not granted yet."""
        with self._lock:
            if not permit.done():
                self._waiting.remove(permit)
            elif self._waiting:
                self._waiting.popleft().set_result(None)
            else:
                self._free += 1


def running_loop() -> asyncio.AbstractEventLoop | None:
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None


def is_async(function: Callable[..., Any]) -> bool:
    call = getattr(function, "__call__", None)  # noqa: B004 — of an object with an async `__call__`.
    return inspect.iscoroutinefunction(function) or inspect.iscoroutinefunction(call)


def run_blocking(plan: Plan[T], loop: asyncio.AbstractEventLoop) -> T:
    """In the calling thread; async functions run on `loop`."""
    resume: Callable[[Any], Future[Any] | Invoke] = plan.send
    value: Any = None
    while True:
        try:
            wanted = resume(value)
        except StopIteration as end:
            result: T = end.value
            return result
        try:
            if isinstance(wanted, Invoke):
                value = wanted.function(*wanted.arguments)
                if inspect.isawaitable(value):
                    value = asyncio.run_coroutine_threadsafe(_awaited(value), loop).result()
            else:
                value = wanted.result()
            resume = plan.send
        except BaseException as error:  # noqa: BLE001 — the plan gets it.
            resume, value = plan.throw, error


async def run_async(plan: Plan[T]) -> T:
    """On the running loop; plain functions run in threads."""
    resume: Callable[[Any], Future[Any] | Invoke] = plan.send
    value: Any = None
    while True:
        try:
            wanted = resume(value)
        except StopIteration as end:
            result: T = end.value
            return result
        try:
            if isinstance(wanted, Invoke):
                value = wanted.function(*wanted.arguments) if is_async(wanted.function) else await _in_thread(wanted)
                if inspect.isawaitable(value):
                    value = await value
            else:
                value = wanted.result() if wanted.done() else await asyncio.wrap_future(wanted)
            resume = plan.send
        except BaseException as error:  # noqa: BLE001 — the plan gets it.
            resume, value = plan.throw, error


async def _awaited(awaitable: Awaitable[T]) -> T:
    return await awaitable


def _in_thread(call: Invoke) -> asyncio.Future[Any]:
    done, context = new_future(), copy_context()

    def work() -> None:
        try:
            done.set_result(context.run(call.function, *call.arguments))
        except StopIteration as error:  # asyncio's futures refuse it, and would never end.
            failure = RuntimeError("the function raised StopIteration")
            failure.__cause__ = error
            done.set_exception(failure)
        except BaseException as error:  # noqa: BLE001 — the caller gets it.
            done.set_exception(error)

    _threads.call(work)
    return asyncio.wrap_future(done)
