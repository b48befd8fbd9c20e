"""Steps for code that was not handed a context."""

from __future__ import annotations

import functools
from collections.abc import Callable, Mapping
from typing import Any, TypeVar, cast, overload

from taskquorum.agent import context
from taskquorum.agent.context import Context
from taskquorum.agent.steps.calls import converted, converter_for, step_work
from taskquorum.agent.steps.plans import is_async

F = TypeVar("F", bound=Callable[..., Any])


def current() -> Context:
    """The context of the attempt that the calling code belongs to. Raises LookupError outside a task's function, and in a thread
    that was started without its `contextvars`."""
    found = context.current.get()
    if found is None:
        raise LookupError("no task's function runs here")
    return found


@overload
def step(name: F) -> F: ...


@overload
def step(
    name: str | None = None,
    *,
    key: Callable[..., str | int] | None = None,
    quota: str | None = None,
    estimate: Mapping[str, int] | Callable[..., Mapping[str, int]] | None = None,
    typed: bool = False,
) -> Callable[[F], F]: ...


def step(
    name: F | str | None = None,
    *,
    key: Callable[..., str | int] | None = None,
    quota: str | None = None,
    estimate: Mapping[str, int] | Callable[..., Mapping[str, int]] | None = None,
    typed: bool = False,
) -> F | Callable[[F], F]:
    """Makes each call of the function a `Context.step`, by default under its name: `@step`, `@step("ask", quota="openai")`.

    `key` and `estimate` may be functions of the same arguments. With `typed=True` the result has the type of the function's
    return annotation, as with `returns=`. Outside a task the function is called as it is.
    """

    def decorate(function: F) -> F:
        step_name = name if isinstance(name, str) else function.__name__

        @functools.cache
        def returns() -> Any:
            """Read at the first call: the annotation may name a class that is defined below the function."""
            from taskquorum.agent.typed_function import return_type

            return return_type(function)

        def run(found: Context, arguments: tuple[Any, ...], named: dict[str, Any], blocking: bool) -> Any:
            amounts = estimate(*arguments, **named) if callable(estimate) else estimate
            work = step_work(functools.partial(function, **named), arguments, quota, amounts)
            steps, convert = found._steps, converter_for(returns() if typed else None)
            drawn = steps.draw(step_name, None if key is None else key(*arguments, **named))
            return steps.run(converted(steps.step(drawn, work), convert, step_name), blocking)

        @functools.wraps(function)
        async def awaited(*arguments: Any, **named: Any) -> Any:
            found = context.current.get()
            return await (function(*arguments, **named) if found is None else run(found, arguments, named, False))

        @functools.wraps(function)
        def plain(*arguments: Any, **named: Any) -> Any:
            found = context.current.get()
            return function(*arguments, **named) if found is None else run(found, arguments, named, True)

        return cast(F, awaited if is_async(function) else plain)

    return decorate(name) if callable(name) else decorate
