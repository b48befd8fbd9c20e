"""Frees the data of a task function that has finished, without waiting for the garbage collector.

The parts of the replay engine refer to each other, and so do exceptions and the frames in their tracebacks. The collector counts
objects and not bytes, so it would let hundreds of megabytes pile up in such cycles. The engine itself stays usable, because
threads and asyncio tasks that the function has left behind must still be interrupted at their next durable call.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from taskquorum.agent.replay.engine import Replay


def release_steps(replay: Replay) -> None:
    """Drops the results, arguments and errors of the function's durable calls, as soon as the last step is recorded."""
    if replay.ledger.running or replay.journal.is_busy:
        replay.execution.spawn(_release_later(replay))
        return
    errors = [replay.ledger.ending, *[outcome.exception for outcome in replay.ledger.outcomes]]
    for call in replay.ledger.calls:
        if call.is_delivered_at_once and call.raised is None:
            continue
        errors.append(call.raised)
        if call.waiter is not None and call.waiter.future.done() and not call.waiter.future.cancelled():
            errors.append(call.waiter.future.exception())
    release_frames(errors)
    replay.release()
    replay.state.branches.digests.release()


async def _release_later(replay: Replay) -> None:
    if tasks := [call.task for call in replay.ledger.running if call.task is not None]:
        await asyncio.wait(tasks)
    await replay.journal.flush()
    release_steps(replay)


def release_frames(errors: Iterable[BaseException | None]) -> None:
    """Removes the tracebacks of exceptions and their causes, which hold the variables of the function."""
    left = list(errors)
    seen = set[int]()
    while left:
        if (error := left.pop()) is not None and id(error) not in seen:
            seen.add(id(error))
            BaseException.with_traceback(error, None)  # A frozen dataclass would reject an assignment.
            left += [error.__cause__, error.__context__, *(error.exceptions if isinstance(error, BaseExceptionGroup) else ())]
