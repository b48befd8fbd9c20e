"""Observes the timers that a task function sets, so that a suspension can allow for its sleeps and asyncio timeouts.

Every timeout, whether it comes from asyncio, anyio or a wrapper, is a timer of the event loop.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from typing import Any, Final, NamedTuple

from taskquorum.common.patches import Patch

_TIMERS_MAX: Final = 64


class Timer(NamedTuple):
    """The timer of a sleep or a timeout."""

    handle: asyncio.Handle
    when: float
    future: asyncio.Future[Any] | None
    """The future that the timer completes, as in `asyncio.sleep` and `asyncio.wait`. It is None for the timeout of a block."""
    is_reschedulable: bool
    has_fired: list[bool]
    fire: Callable[[], None]
    owner: Any
    """The object whose method is the timer's callback, such as a cancel scope of anyio."""

    @property
    def is_pending(self) -> bool:
        return not self.has_fired and not self.handle.cancelled()

    def expire(self) -> None:
        """Makes the timeout expire now, without waiting for its deadline."""
        self.handle.cancel()
        if _has_movable_deadline(self.owner):
            # Move the deadline of an anyio cancel scope. Firing its timer would not work, because the scope checks the time
            # again.
            self.owner.deadline = -math.inf
        else:
            self.fire()


def observe(loop: asyncio.AbstractEventLoop, own_timers: Callable[[], list[Timer] | None]) -> None:
    """Adds each new sleep and timeout to the list that `own_timers` returns. It returns None outside task functions."""
    # In asyncio's own loops, `call_later` calls `call_at`. In uvloop it is the other way round.
    is_absolute = isinstance(loop, asyncio.BaseEventLoop)
    name = "call_at" if is_absolute else "call_later"
    schedule: Callable[..., asyncio.TimerHandle] = getattr(loop, name)

    def observed(time: float, callback: Any, arguments: tuple[Any, ...], options: dict[str, Any]) -> asyncio.TimerHandle:
        future = arguments[0] if arguments and asyncio.isfuture(arguments[0]) else None
        if (timers := own_timers()) is None or (future is None and not _ends_block(callback)):
            return schedule(time, callback, *arguments, **options)
        has_fired: list[bool] = []

        def fire() -> None:
            has_fired.append(True)
            callback(*arguments)

        handle = schedule(time, fire, **options)
        when = time if is_absolute else loop.time() + time
        is_reschedulable = isinstance(owner := getattr(callback, "__self__", None), asyncio.Timeout)
        timer = Timer(handle, when, None if _ends_block(callback) else future, is_reschedulable, has_fired, fire, owner)
        timers[:] = [one for one in timers[-_TIMERS_MAX:] if one.is_pending] + [timer]
        return handle

    def call_at(when: float, callback: Any, *arguments: Any, **options: Any) -> asyncio.TimerHandle:
        return observed(when, callback, arguments, options)

    def call_later(delay: float, callback: Any, *arguments: Any, **options: Any) -> asyncio.TimerHandle:
        return observed(delay, callback, arguments, options)

    if getattr(schedule, "__module__", None) != __name__:
        Patch.TIMERS.replace(loop, name, call_at if is_absolute else call_later)


def _has_movable_deadline(owner: Any) -> bool:
    """Returns whether assigning to `deadline` reschedules a timeout. In the package async-timeout, the property is read-only."""
    deadline = getattr(type(owner), "deadline", None)
    return isinstance(deadline, property) and deadline.fset is not None


def _ends_block(callback: Any) -> bool:
    """Returns whether a timer's callback is a timeout, as opposed to housekeeping such as closing idle connections."""
    name = getattr(callback, "__name__", "")
    return "timeout" in name or name in ("cancel", "_cancel_task")
