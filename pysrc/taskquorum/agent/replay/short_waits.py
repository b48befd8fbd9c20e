"""Decides whether the SDK waits out a rate limit that a model library could also handle by itself."""

from __future__ import annotations

from collections.abc import Hashable
from typing import Final

from taskquorum.agent.replay.call import DurableCall, ModelWork
from taskquorum.agent.step_errors import provider_errors

WAITED_MS_MAX: Final = 5_000
"""The longest time for which one request waits in all, so that the program's fallback is not delayed for long."""


class ShortWaits:
    """Adds up the waits of each request. The library's own retries of a request are separate steps, but share its total."""

    def __init__(self) -> None:
        self._waited_ms: dict[Hashable, int] = {}

    def take(self, call: DurableCall, error: BaseException, pause_ms: int) -> bool:
        """Returns whether the step may pause and send its request again, and counts the pause if so."""
        function: object = call.work and call.work.function
        has_fallback = isinstance(function, ModelWork) and function.falls_back is not None and function.falls_back(error)
        if not has_fallback and not provider_errors.is_passed_on(error):
            return True
        waited_ms = self._waited_ms.get(_request_of(call), 0) + pause_ms
        is_worth_waiting = has_fallback or provider_errors.is_short_rate_limit(error)
        if not is_worth_waiting or waited_ms > WAITED_MS_MAX:
            return False
        self._waited_ms[_request_of(call)] = waited_ms
        return True

    def on_success(self, call: DurableCall) -> None:
        self._waited_ms.pop(_request_of(call), None)


def _request_of(call: DurableCall) -> Hashable:
    return call.group, call.fingerprint, call.owner
