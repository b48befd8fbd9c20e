"""Decides how long a task's cancellation waits for running effects, in a block that has asked for that."""

from __future__ import annotations

from typing import Final

from taskquorum.agent.replay.call import DurableCall, Stage
from taskquorum.agent.replay.ledger import Ledger

WAIT_S: Final = 20.0
"""The longest wait. It leaves a third of the default grace period for storing the task's result."""


class Finishing:
    """Delays a cancellation while an effect runs, and then until the steps around it return or make another durable call."""

    def __init__(self, ledger: Ledger) -> None:
        self._ledger = ledger
        self._deadline: float | None = None

    def wait_s(self, now: float) -> float:
        """Returns the seconds for which the cancellation may still wait, or 0 if it is due."""
        if self._deadline is None:
            self._deadline = now + WAIT_S
        effects = (call for call in self._ledger.calls if call.kind == "effect")
        return max(0, self._deadline - now) if any(map(_is_unfinished, effects)) else 0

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
