"""Adapts the methods of `Context` so that both async and plain functions can call them.

Each operation is written once, as a coroutine that runs on the agent's event loop. An async function awaits it, and a plain
function blocks its thread until it is done. A step's function runs on the same thread or event loop as its caller, so that it can
use the caller's sessions and connections.
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import inspect
import types
import weakref
from collections.abc import Awaitable, Callable, Coroutine, Generator
from concurrent.futures import CancelledError, Future
from queue import SimpleQueue
from typing import Any, Final, NoReturn, Protocol, TypeVar

from taskquorum.agent.exceptions import LeaseLost, Suspended
from taskquorum.agent.mistakes import warn_once
from taskquorum.agent.runtime.threads import Threads

T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)

_threads: Final = Threads("taskquorum-task")
unfinished_calls: Final[contextvars.ContextVar[set[object] | None]] = contextvars.ContextVar("unfinished_calls", default=None)
"""The calls of the current task function that are running in pooled threads. Cancelling the function does not stop them."""
_background: Final[set[asyncio.Task[Any]]] = set()
"""Strong references to running asyncio tasks, because the event loop only keeps weak ones."""
replies: Final[weakref.WeakSet[asyncio.Future[Any]]] = weakref.WeakSet()
"""The futures of pending cluster requests such as `ctx.read`.

The replay engine uses this set to tell these requests apart from I/O that the task function does itself.
"""


class StreamFuture(asyncio.Future[None]):
    """The future with which a reader waits for the next item of a model call's stream."""


class EngineFuture(asyncio.Future[T]):
    """A future that the SDK completes. It shows the replay engine that a coroutine waits for the SDK, not for other I/O."""


running_loop: Final[Callable[[], asyncio.AbstractEventLoop | None]] = asyncio._get_running_loop


def is_async(function: Callable[..., Any]) -> bool:
    if type(function) is types.FunctionType and function.__code__.co_flags & inspect.CO_COROUTINE:
        return True
    call = getattr(function, "__call__", None)  # noqa: B004 — finds objects with an async `__call__`.
    return inspect.iscoroutinefunction(function) or inspect.iscoroutinefunction(call)


def spawn[T](
    loop: asyncio.AbstractEventLoop, work: Coroutine[Any, Any, T], context: contextvars.Context | None = None
) -> asyncio.Task[T]:
    """Starts an internal asyncio task. It bypasses the loop's task factory, so it is not tracked as user code."""
    task = asyncio.Task(work, loop=loop, context=contextvars.Context() if context is None else context)
    _background.add(task)
    task.add_done_callback(_background.discard)
    return task


def call_on(loop: asyncio.AbstractEventLoop, function: Callable[..., object], *arguments: Any) -> None:
    """Calls the function on the loop, from any thread. Does nothing if the loop has been closed."""
    if running_loop() is loop:
        function(*arguments)
    else:
        with contextlib.suppress(RuntimeError):
            loop.call_soon_threadsafe(function, *arguments, context=contextvars.Context())


def submit[T](loop: asyncio.AbstractEventLoop, work: Coroutine[Any, Any, T]) -> Future[T]:
    """Runs an internal coroutine on the loop, from any thread. Cancelling the returned future cancels the coroutine."""
    done: Future[T] = Future()

    async def run() -> None:
        try:
            result = await work
        except asyncio.CancelledError:
            done.cancel()
        except BaseException as error:  # noqa: BLE001 — the caller receives it.
            if not done.done():
                done.set_exception(error)
        else:
            if not done.done():
                done.set_result(result)

    def start() -> None:
        task = spawn(loop, run())
        done.add_done_callback(lambda ended: call_on(loop, task.cancel) if ended.cancelled() else None)

    try:
        loop.call_soon_threadsafe(start)
    except RuntimeError:
        work.close()
        done.set_exception(
            LeaseLost("the agent has stopped, so this attempt cannot continue. Stop working on the task; it will run again.")
        )
    return done


def await_or_block[T](result: Future[T]) -> Any:
    """Returns an awaitable when called from an async function. Otherwise blocks and returns the future's value."""
    if running_loop() is None:
        return result.result()
    replies.add(reply := asyncio.wrap_future(result))
    return reply


def _start_in_pool(work: Callable[[], None]) -> None:
    calls = unfinished_calls.get()
    if calls is None:
        _threads.call(work)
        return

    def tracked() -> None:
        work()
        calls.discard(work)

    calls.add(work)
    _threads.call(tracked)


def run_in_thread[T](
    function: Callable[[], T], start: Callable[[Callable[[], None]], None] = _start_in_pool
) -> asyncio.Future[T]:
    """Calls a plain function in another thread, with the caller's context variables."""
    loop = asyncio.get_running_loop()
    context = contextvars.copy_context()
    done: asyncio.Future[T] = EngineFuture(loop=loop)
    unsettled = [done]  # An error's traceback includes `work`, which must not keep referring to the future that holds the error.

    def settle(setter: Callable[[asyncio.Future[T], Any], None], value: Any) -> None:
        if not (future := unsettled.pop()).done():
            setter(future, value)

    def work() -> None:
        try:
            result = context.run(function)
        except StopIteration as error:  # An asyncio future rejects StopIteration as its exception and would never complete.
            failure = RuntimeError(
                "the function raised StopIteration. Check for a call to next() on an exhausted iterator, and give it a default."
            )
            failure.__cause__ = error
            call_on(loop, settle, EngineFuture.set_exception, failure)
        except BaseException as error:  # noqa: BLE001 — the caller receives it.
            call_on(loop, settle, EngineFuture.set_exception, error)
        else:
            call_on(loop, settle, EngineFuture.set_result, result)

    start(work)
    return done


class Caller:
    """Runs a step's function for the code that called the step. This base class serves async code on the agent's event loop."""

    async def run(self, function: Callable[[], Any], *, is_coroutine: bool, may_abandon: bool = False) -> Any:
        """Runs a step's function on behalf of the code that called the step.

        If `may_abandon` is true, the step can time out while its function is still running, so the function must not run in the
        caller's own thread.
        """
        value = function() if is_coroutine else await run_in_thread(function)
        return await value if inspect.isawaitable(value) else value


class ThreadCaller(Caller):
    """A plain function that has made a durable call. Its thread runs the step's function while it is blocked in that call."""

    def __init__(self) -> None:
        self._jobs: SimpleQueue[Callable[[], None] | None] = SimpleQueue()
        self._has_left = False

    def block(self, loop: asyncio.AbstractEventLoop, work: Coroutine[Any, Any, T]) -> T:
        done = submit(loop, work)
        done.add_done_callback(self._leave)
        while (job := self._jobs.get()) is not None:
            job()
        try:
            return done.result()
        except CancelledError:
            if done.cancelled():
                raise LeaseLost(
                    "the agent has stopped, so this attempt cannot continue. Stop working on the task; it will run again."
                ) from None
            raise

    def _leave(self, _: Future[Any]) -> None:
        self._has_left = True
        self._jobs.put(None)

    async def run(self, function: Callable[[], Any], *, is_coroutine: bool, may_abandon: bool = False) -> Any:
        if is_coroutine or may_abandon:
            return await super().run(function, is_coroutine=is_coroutine)
        if self._has_left:
            raise Suspended({"await": {}})
        value = await run_in_thread(function, self._jobs.put)
        return await value if inspect.isawaitable(value) else value


class OtherLoopCaller(Caller):
    """An async caller that runs on a separate event loop, which the task function has started itself."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop

    async def run(self, function: Callable[[], Any], *, is_coroutine: bool, may_abandon: bool = False) -> Any:
        context = contextvars.copy_context()
        work = super().run(function, is_coroutine=is_coroutine)

        async def in_context() -> Any:
            return await spawn(self._loop, work, context)

        return await asyncio.wrap_future(submit(self._loop, in_context()))


class Reply[T]:
    """The pending response to a request that is sent immediately, such as `ctx.read` or `ctx.save_checkpoint`.

    An async function awaits the reply. A plain function reads `value` or calls `wait`.
    """

    def __init__(
        self,
        response: Future[Any],
        take: Callable[[Any], T],
        *,
        blocks: bool = True,
        on_error: Callable[[Exception], None] | None = None,
    ) -> None:
        """Wraps the future of a response.

        Args:
            response: The future that receives the cluster's response.
            take: Converts the response into the reply's value.
            blocks: Whether a plain (non-async) caller waits for the response in this constructor, which then raises any error.
            on_error: Called with an error just before that error is raised in the caller.
        """
        self._response = response
        self._on_error = on_error
        self._take = take
        self._is_observed = False
        if blocks and running_loop() is None:
            self.wait()

    def __await__(self) -> Generator[Any, None, T]:
        with self._reporting():
            return self._take((yield from await_or_block(self._response).__await__()))

    @contextlib.contextmanager
    def _reporting(self) -> Generator[None]:
        self._is_observed = True
        try:
            yield
        except Exception as error:
            if self._on_error is not None:
                self._on_error(error)
            raise

    def __bool__(self) -> bool:
        warn_once(
            "the reply of a ctx method such as ctx.read was used as a truth value, which is always true. "
            "Put `await` before the call, or read the reply's .value in a plain function."
        )
        return True

    def wait(self, timeout_s: float | None = None) -> T:
        """Blocks until the cluster has responded. For use in plain functions.

        Args:
            timeout_s: The maximum time to wait, in seconds. By default there is no limit.

        Returns:
            The result of the request.

        Raises:
            LeaseLost: This agent no longer holds the attempt.
            TimeoutError: The cluster did not respond within `timeout_s`.
        """
        if running_loop() is not None:
            raise RuntimeError("wait() would block the event loop. In an async function, use `await` on the call instead.")
        with self._reporting():
            return self._take(self._response.result(timeout_s))

    @property
    def value(self) -> T:
        """The result of the request. An async function must await the reply before reading it."""
        if not self._response.done():
            raise RuntimeError("the result is not available yet. Await the call first, as in `value = await ctx.read(key)`.")
        return self._take(self._response.result())


class Startable(Protocol[T_co]):
    """The durable calls that a `DeferredCall` starts when it is awaited."""

    def start(self) -> Coroutine[Any, Any, T_co]: ...
    def misused(self, mistake: str) -> Exception:
        """Returns the exception to raise when the call is used incorrectly. `mistake` describes the incorrect use."""


class DeferredCall(Coroutine[Any, Any, T]):
    """The coroutine of a durable call. Unlike an ordinary coroutine, it reports an error if it is used without `await`."""

    __slots__ = ("_calls", "_coroutine")

    def __init__(self, calls: Startable[T]) -> None:
        self._calls = calls
        self._coroutine: Coroutine[Any, Any, T] | None = None

    @property
    def coroutine(self) -> Coroutine[Any, Any, T]:
        if self._coroutine is None:
            self._coroutine = self._calls.start()
        return self._coroutine

    def send(self, value: Any) -> Any:
        return self.coroutine.send(value)

    def throw(self, *error: Any) -> Any:
        return self.coroutine.throw(*error)

    def close(self) -> None:
        self.coroutine.close()

    def __await__(self) -> Generator[Any, None, T]:
        return self.coroutine.__await__()

    def __bool__(self) -> NoReturn:
        raise self._calls.misused("was used as a truth value without being awaited")

    def __eq__(self, other: object) -> bool:
        if isinstance(other, str | int | float):
            raise self._calls.misused("was compared without being awaited")
        return self is other

    __hash__ = object.__hash__

    @property  # type: ignore[misc]
    def __class__(self) -> Any:
        # Pretend to be a real coroutine, because libraries use `inspect.iscoroutine` to decide whether to await a value.
        return types.CoroutineType

    def __getattr__(self, name: str) -> Any:
        """Provides the attributes that asyncio and debuggers read from a coroutine."""
        if name in ("__name__", "__qualname__"):
            return "durable_call"
        if name.startswith("cr_"):
            return getattr(self._coroutine, name, None)
        raise AttributeError(
            f"cannot read the attribute {name!r} of a call that was not awaited. Put `await` before the call to get its result."
        )

    def __del__(self) -> None:
        if self._coroutine is None:
            self._calls.misused("was never awaited, so it did not run")


async def await_from[T](loop: asyncio.AbstractEventLoop, work: Coroutine[Any, Any, T]) -> T:
    """Awaits a coroutine that must run on the agent's event loop. The caller may be on that loop or on another one."""
    awaitable: Awaitable[T] = work if running_loop() is loop else asyncio.wrap_future(submit(loop, work))
    return await awaitable
