"""Finds the task for which a thread pool's worker sends a request. Libraries use such pools without copying the context."""

from __future__ import annotations

import contextvars
import functools
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any, Final

from taskquorum.common.patches import Patch, has_http_hooks

_submitter: Final[contextvars.ContextVar[contextvars.Context | None]] = contextvars.ContextVar(
    "taskquorum_submitter", default=None
)


@functools.cache
def follow_submits(current: contextvars.ContextVar[Any]) -> None:
    """Wraps the public `submit` method. The submitted function itself still runs outside the task, which `current` holds."""
    if not has_http_hooks():
        return
    plain: Callable[..., Future[Any]] = ThreadPoolExecutor.submit

    @functools.wraps(plain)
    def submit(self: ThreadPoolExecutor, function: Callable[..., Any], /, *arguments: Any, **keywords: Any) -> Future[Any]:
        variables = _submitter.get() if current.get() is None else contextvars.copy_context()
        if variables is None or type(self).__name__ == "InterpreterPoolExecutor":  # That pool pickles its functions.
            return plain(self, function, *arguments, **keywords)
        return plain(self, _run, variables, functools.partial(function, *arguments, **keywords))

    Patch.THREAD_POOLS.replace(ThreadPoolExecutor, "submit", submit)


def _run(variables: contextvars.Context, function: Callable[[], Any]) -> Any:
    token = _submitter.set(variables)
    try:
        return function()
    finally:
        _submitter.reset(token)


def submitter(current: contextvars.ContextVar[Any]) -> contextvars.Context | None:
    """Returns a copy of the context of the task that has submitted the current work, unless the caller is in a task itself."""
    return None if (variables := _submitter.get()) is None or current.get() is not None else variables.copy()
