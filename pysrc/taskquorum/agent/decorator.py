"""The `@step` decorator and `current()`. They let a function record steps without a `ctx` argument."""

from __future__ import annotations

import contextlib
import functools
import inspect
import logging
import threading
from collections.abc import Callable, Mapping
from datetime import timedelta
from typing import Any, TypeVar, cast, overload

from taskquorum.agent import context
from taskquorum.agent.context import Context
from taskquorum.agent.replay.call import Default
from taskquorum.agent.retry import Retry
from taskquorum.agent.runner import invocation
from taskquorum.agent.runtime.callers import is_async, running_loop
from taskquorum.agent.step_inputs import recorded_inputs
from taskquorum.agent.steps.entries import make_work

F = TypeVar("F", bound=Callable[..., Any])
_UNCHANGED = contextlib.nullcontext()

log = logging.getLogger("taskquorum.agent")


def current() -> Context:
    """Returns the context of the task that the calling code belongs to.

    Raises:
        LookupError: The code runs outside a task, or in a thread that was started without the task's `contextvars`.
    """
    found = context.current.get()
    if found is None:
        raise LookupError("current() was called outside a task. Call it from a task function, or pass ctx as an argument.")
    return found


def current_or_none() -> Context | None:
    """Returns the context of the current task, like `current`, or None outside a task."""
    return context.current.get()


@overload
def step[F: Callable[..., Any]](name: F) -> F: ...


@overload
def step(
    name: str | None = None,
    *,
    key: Callable[..., str | int] | None = None,
    quota: str | None = None,
    estimate: Mapping[str, int | str] | Callable[..., Mapping[str, int | str]] | None = None,
    typed: bool = False,
    match: Callable[..., Any] | None = ...,
    retry: Retry | int | None = None,
    timeout: float | timedelta | None = None,
    record_inputs: bool | None = None,
) -> Callable[[F], F]: ...


def step[F: Callable[..., Any]](
    name: F | str | None = None,
    *,
    key: Callable[..., str | int] | None = None,
    quota: str | None = None,
    estimate: Mapping[str, int | str] | Callable[..., Mapping[str, int | str]] | None = None,
    typed: bool = False,
    match: Callable[..., Any] | Default | None = Default.AUTO,
    retry: Retry | int | None = None,
    timeout: float | timedelta | None = None,
    record_inputs: bool | None = None,
) -> F | Callable[[F], F]:
    """Decorator that turns every call of a function into a durable step (see `Context.step`).

    Use it as `@step` or as `@step("ask", quota="openai")`. Outside a task, the function is called normally and nothing is
    recorded.

    Args:
        name: The name of the step. Defaults to the function's name.
        key: A function that takes the same arguments and returns the step's key.
        quota: The name of a quota. Each call waits until the quota has capacity.
        estimate: The amounts to reserve from the task's budget, or a function that computes them from the arguments.
        typed: Whether to convert the result to the function's return annotation, as `returns=` does.
        match: A function that takes the same arguments and returns the value that identifies the call. With None, the call is
            identified only by its position.
        retry: The maximum number of times to call the function before its error is recorded, or a `Retry` policy.
        timeout: The time, in seconds or as a `timedelta`, after which one call of the function fails with TimeoutError.
        record_inputs: Whether to record the arguments for the dashboard. By default, the agent's setting applies.

    Returns:
        The wrapped function, or a decorator if no function was passed.
    """

    def decorate(function: F) -> F:
        step_name = name if isinstance(name, str) else function.__name__
        awaited = is_async(function)
        # Some provider clients wrap their async methods in plain functions, which look like blocking functions until unwrapped.
        wraps_async = is_async(inspect.unwrap(function))

        @functools.cache
        def returns() -> Any:
            """Resolves the return annotation at the first call, because it may refer to a class defined below the function."""
            from taskquorum.agent.runner.typed_function import return_type

            return return_type(function)

        @functools.cache
        def warn_about_thread() -> None:
            log.warning(
                "the step %r was called from a thread that does not have the task's context, so it is not recorded and runs "
                "again in every attempt. Start the thread with asyncio.to_thread or contextvars.copy_context().run, or call "
                "ctx.step from it",
                step_name,
            )

        @functools.wraps(function)
        def wrapper(*arguments: Any, **named: Any) -> Any:
            found = context.current.get()
            if found is None:
                if _may_belong_to_a_task():
                    warn_about_thread()
                return function(*arguments, **named)
            amounts = estimate(*arguments, **named) if callable(estimate) else estimate
            work = make_work(function, arguments, named, quota, amounts, retry, timeout, found.currency)
            if key is not None and not callable(cast(object, key)):
                raise TypeError(f"@step takes a function as key=, got {key!r:.100}. Write key=lambda *arguments: ... instead.")
            own_key = None if key is None else key(*arguments, **named)
            matched = match(*arguments, **named) if callable(match) else match
            blocks = not awaited and not (wraps_async and running_loop() is found._state.requests.loop)
            with _UNCHANGED if record_inputs is None else recorded_inputs.choosing(record_inputs):
                return found._work("step", step_name, own_key, work, matched, returns() if typed else None, blocks=blocks)

        # The wrapper cannot be an `async def`, because it assigns the step's position when it is called, not when it is awaited.
        return cast(F, inspect.markcoroutinefunction(wrapper) if awaited else wrapper)

    return decorate(name) if callable(name) else decorate


def _may_belong_to_a_task() -> bool:
    """Whether one of the running tasks may have started the current thread."""
    loop = running_loop()
    if threading.current_thread() is threading.main_thread():
        return False
    return any(one._state.requests.loop is not loop for one in list(invocation.running))
