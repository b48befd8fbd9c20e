"""Retries an attempt's requests through outages, for as long as the agent holds the attempt."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import Final, Protocol

from taskquorum.common.lease import Key
from taskquorum.errors import ProblemError, ServerUnreachableError

RETRY_FIRST_S: Final = 0.1
RETRY_MAX_S: Final = 2.0

log = logging.getLogger("taskquorum.agent")


class HeldAttempt(Protocol):
    """An attempt that the agent may lose. `check_held` then raises LeaseLost."""

    key: Key

    def check_held(self) -> None: ...


async def persist[T](
    state: HeldAttempt, request: Callable[[], Awaitable[T]], *, gives_up_on: Callable[[Exception], bool] | None = None
) -> T:
    """Retries a request until the cluster itself accepts or rejects it.

    Args:
        state: The attempt that the request belongs to.
        request: Sends the request once.
        gives_up_on: Returns True for temporary errors that should be raised instead of retried.

    Raises:
        LeaseLost: This agent no longer holds the attempt.
    """
    pause_s = RETRY_FIRST_S
    while True:
        try:
            return await request()
        except (ServerUnreachableError, ProblemError) as error:
            if not _may_pass(error) or (gives_up_on is not None and gives_up_on(error)):
                raise
            state.check_held()
            if pause_s == RETRY_FIRST_S:
                log.warning("task %s cannot reach the cluster and will keep retrying: %s", state.key[0], error)
        await asyncio.sleep(pause_s)
        pause_s = min(RETRY_MAX_S, pause_s * 2)


def _may_pass(error: ServerUnreachableError | ProblemError) -> bool:
    if not isinstance(error, ProblemError):
        return error.retryable
    return error.status in (408, 429) or error.status >= 500 or error.code == "unknown"
