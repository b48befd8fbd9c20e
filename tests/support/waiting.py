"""Waits for a condition instead of sleeping.

On a slow machine, set TASKQUORUM_TESTS_PATIENCE to a factor such as 3. It multiplies these timeouts and the limit for each test.
"""

import asyncio
import os
import time
from collections.abc import Awaitable, Callable

PATIENCE = float(os.environ.get("TASKQUORUM_TESTS_PATIENCE") or 1)
_USUAL_S = 30.0
TIMEOUT_S = _USUAL_S * PATIENCE
"""The timeout for waits that do not poll, such as a wait for a `threading.Event`."""
POLL_S = 0.01


def until[T](condition: Callable[[], T | None], what: str, timeout_s: float = _USUAL_S) -> T:
    """Polls `condition` until it returns a true value, and returns that value. On a timeout, the error mentions `what`."""
    started = time.monotonic()
    while not (value := condition()):
        if (waited_s := time.monotonic() - started) >= timeout_s * PATIENCE:
            raise TimeoutError(f"timed out after {timeout_s * PATIENCE:g} s waiting for: {what}")
        # A long wait polls less often, so that it leaves the CPU to other tests. It ends at most 2 % late.
        time.sleep(max(POLL_S, waited_s / 50))
    return value


async def eventually[T](read: Callable[[], Awaitable[T]], expected: T, timeout_s: float = _USUAL_S) -> None:
    """Polls the async function `read` until it returns the expected value. On a timeout, the error shows its last value."""
    deadline = time.monotonic() + timeout_s * PATIENCE
    while (found := await read()) != expected and time.monotonic() < deadline:
        await asyncio.sleep(POLL_S)
    assert found == expected, f"expected {expected!r:.2000}, but the last value was {found!r:.2000}"
