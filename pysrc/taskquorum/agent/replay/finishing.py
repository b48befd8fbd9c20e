"""Decides how long a task's cancellation waits for running effects and for held text, in a block that has asked for that."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any, Final

from taskquorum.agent.replay.call import DurableCall, Stage
from taskquorum.agent.replay.ledger import Ledger
from taskquorum.agent.runtime.callers import spawn

WAIT_S: Final = 20.0
"""The longest wait. It leaves a third of the default grace period for storing the task's result."""
FLUSH_S: Final = 0.5
"""The longest wait for a framework to handle text that was held back."""

Flush = Callable[[], Coroutine[Any, Any, None]]


class Finishing:
    """Delays a cancellation while an effect runs, and then until the steps around it return or make another durable call.

    Finally, it waits until the text that models have sent so far has reached the task function.
    """

    def __init__(self, ledger: Ledger, wake: Callable[[], None]) -> None:
        self.flushes: list[Flush] = []
        self._ledger = ledger
        self._wake = wake
        self._deadline: float | None = None
        self._flushing: list[asyncio.Task[None]] | None = None
        self._flush_deadline = 0.0

    def wait_s(self, now: float) -> float:
        """Returns the seconds for which the cancellation may still wait, or 0 if it is due."""
        if self._deadline is None:
            self._deadline = now + WAIT_S
        effects = (call for call in self._ledger.calls if call.kind == "effect")
        if now < self._deadline and any(map(_is_unfinished, effects)):
            return self._deadline - now
        return self._flush_s(now)

    def _flush_s(self, now: float) -> float:
        if self._flushing is None:
            self._flush_deadline = now + FLUSH_S
            self._flushing = [spawn(asyncio.get_running_loop(), flush()) for flush in self.flushes]
            for flushing in self._flushing:
                flushing.add_done_callback(lambda _: self._wake())
        is_flushed = all(flushing.done() for flushing in self._flushing)
        return 0 if is_flushed else max(0, self._flush_deadline - now)

    def needs(self, call: DurableCall) -> bool:
        """Returns whether a new call must start during the wait, because a running effect has made it."""
        return any(step.kind == "effect" and call.is_inside(step) for step in self._ledger.running)


def _is_unfinished(effect: DurableCall) -> bool:
    if effect.stage is not Stage.OVER:
        return effect.has_started
    step = effect.outer
    while step is not None and step.stage is Stage.OVER:
        step = step.outer
    return step is not None and not step.inner
