"""Retries a long-waiting request through an outage, after `Link.call` has given up."""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Awaitable, Callable
from typing import TypeVar, cast

from taskquorum.client.connections import describe, is_unconnected
from taskquorum.client.transport import Link, backoff_s
from taskquorum.errors import ProblemError, ServerUnreachableError, StillBusyError, StillUnavailableError

T = TypeVar("T")


class Patience:
    """Decides whether a long-running client call, such as `wait` or `watch`, retries after a failed request."""

    def __init__(
        self, link: Link, timeout_s: float | None = None, *, needs_contact: bool = False, waits_for_limits: bool = True
    ) -> None:
        """Starts measuring the call's time.

        Args:
            link: The client's connection.
            timeout_s: The call's own time limit, or None for no limit.
            needs_contact: Fail after the client's timeout if no node has ever responded, because the address is probably wrong.
            waits_for_limits: Whether a 429 from a node is retried like an outage.
        """
        now = time.monotonic()
        self._link = link
        self._closings = link.closings
        self._waits_for_limits = waits_for_limits
        self._deadline = math.inf if timeout_s is None else now + timeout_s
        self._contact_deadline = now + link.timeout_s if needs_contact else math.inf
        self._failures = 0
        self._may_have_applied = False

    @property
    def is_closed(self) -> bool:
        """Whether the client was closed since the call began."""
        return self._link.closings != self._closings

    def note_success(self) -> None:
        self._failures = 0

    async def pause_after(self, error: Exception) -> None:
        """Sleeps before the next retry. Raises instead if the error is not an outage, or if the call has run out of time."""
        link = self._link
        now = time.monotonic()
        is_refusal = isinstance(error, StillBusyError | StillUnavailableError)
        # StillBusyError and StillUnavailableError promise that the request had no effect. If an earlier try may have been
        # applied, report a plain ServerUnreachableError instead.
        if is_refusal and self._may_have_applied:
            refusal = cast(ProblemError, error.__cause__)
            error = link.unreachable_error(refusal, str(refusal))
            error.__cause__ = refusal
        self._may_have_applied |= not is_refusal
        if not link.is_outage(error) or (not self._waits_for_limits and is_limit(error)):
            raise error
        self._failures += 1
        pause_s = backoff_s(self._failures)
        if self.is_closed or now + pause_s >= self._deadline or (now >= self._contact_deadline and not link.has_reached_node):
            if isinstance(error, ServerUnreachableError):
                raise error
            raise link.unreachable_error(error, describe(error)) from error
        if is_unconnected(error):
            link.note_unreachable(describe(error))
        is_refused_stream = isinstance(error, ProblemError) and error.status == 429 and not is_refusal
        if not is_refused_stream:  # `Link.stream` has logged the reason.
            link.note_outage(describe(error))
        await asyncio.sleep(pause_s)

    async def outlast(self, request: Callable[[], Awaitable[T]]) -> T:
        """Retries a request until the outage is over. The request must be idempotent."""
        while not self.is_closed:
            try:
                result = await request()
            except (ServerUnreachableError, ProblemError) as error:
                await self.pause_after(error)
                continue
            # Raise even after a success. Otherwise `submit(wait=True)` would reopen the closed client to wait for its task.
            if not self.is_closed:
                return result
        raise ServerUnreachableError(
            "the client was closed during the request. Keep it open until all of its calls have returned"
        )


def is_limit(error: BaseException) -> bool:
    """Returns whether a node rejected the request because of a limit or a full disk."""
    refusal = error if isinstance(error, ProblemError) else error.__cause__
    return isinstance(refusal, ProblemError) and refusal.status in (429, 507) and refusal.is_from_node
