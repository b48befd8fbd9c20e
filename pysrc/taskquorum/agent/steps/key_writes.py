"""Makes the cluster check a task's writes to keys, and stops the attempt if it refuses one.

The cluster refuses a write if the attempt has ended, or if the write rests on a `ctx.read` that is stale
(invariants.md: write-rests-on-current-read).
"""

from __future__ import annotations

import asyncio
import contextlib
import zlib
from collections.abc import AsyncIterator, Mapping
from concurrent.futures import Future
from contextvars import Context
from typing import TYPE_CHECKING, Final
from urllib.parse import quote

from taskquorum.agent.exceptions import LeaseLost, TaskFailed
from taskquorum.agent.replay.call import DurableCall
from taskquorum.agent.runtime.callers import await_from, call_on
from taskquorum.agent.steps import key_reads
from taskquorum.client.mistakes import blocked_loop
from taskquorum.common.protocol import ATTEMPT_HEADER, OVERTAKEN_HEADER, SETTLE_HEADER, WRITER_HEADER
from taskquorum.errors import ConflictError, StaleEpochError

if TYPE_CHECKING:
    from taskquorum.agent.attempt.state import AttemptState

BLOCKED_S: Final = 2.0


def has_read_any(state: AttemptState, keys: set[str]) -> bool:
    return any(key in state.hold.reads or key in state.key_reads.settled for key in keys)


@contextlib.asynccontextmanager
async def writing(
    state: AttemptState, caller: Context, keys: set[str], is_conditional: bool, *, is_in_pool: bool
) -> AsyncIterator[Mapping[str, str]]:
    """Encloses a write by the task's code in the context `caller`, on any event loop. Yields the request's headers."""
    if state.replay is not None and state.replay.mode.is_local:
        yield {}
        return
    step = caller.run(lambda: state.step)
    task_id, epoch = state.key
    headers = {ATTEMPT_HEADER: f"{task_id}:{epoch}:{_number_of(step)}"}
    has_read = has_read_any(state, keys)
    is_blocking = blocked_loop.get() is state.requests.loop
    if has_read and is_blocking:
        message = "an async function cannot write a key that it has read with the synchronous Client. Use AsyncClient."
        raise TaskFailed("blocking_write", message, retryable=False)
    if is_in_pool:
        await _check_loop_runs(state)
    if has_read:
        state.hold.check_held()
        await await_from(state.requests.loop, key_reads.record(state, keys, step.id if step else None))
        headers |= {WRITER_HEADER: task_id, SETTLE_HEADER: "true"}
    elif is_conditional and state.hold.reads and not is_blocking:
        # A rerun for one of the reads would repeat this update, which the cluster prevents only if it knows them.
        await await_from(state.requests.loop, key_reads.record(state, state.hold.reads.copy(), None))
    try:
        written = {} if state.replay is None else state.replay.history.written_revisions
        with state.key_turns.writing(keys, step, state.lineage, caller, written) as overtaken:
            yield headers | {OVERTAKEN_HEADER: ",".join(map(quote, overtaken))} if overtaken else headers
    except StaleEpochError as error:
        if "index" in error.extra:  # One of the transaction's operations names an attempt itself.
            raise
        raise LeaseLost(str(error)) from error
    except ConflictError as error:
        if error.code != "stale_read":
            raise
        if is_blocking:
            raise  # The cluster resolves the conflict when the attempt ends.
        raise await await_from(state.requests.loop, _stop(state, step, error)) from None
    if has_read:
        await await_from(state.requests.loop, key_reads.drop_settled(state, keys))


async def _check_loop_runs(state: AttemptState) -> None:
    """Keeps a thread pool from waiting for the agent's event loop while that loop waits for the pool."""
    turn = Future[None]()
    turn.set_running_or_notify_cancel()
    call_on(state.requests.loop, turn.set_result, None)
    try:
        await asyncio.wait_for(asyncio.wrap_future(turn), BLOCKED_S)
    except TimeoutError:
        reason = "a thread pool cannot write a key that the task has read while the agent's event loop is blocked"
        raise TaskFailed("blocking_write", f"{reason}. Await the pool's work with run_in_executor.") from None


def _number_of(step: DurableCall | None) -> int:
    """Returns a number of up to nine digits by which the cluster recognizes a write that the same step repeats."""
    return 0 if step is None else zlib.crc32(ascii(step.id).encode()) % 10**9


async def _stop(state: AttemptState, step: DurableCall | None, refusal: ConflictError) -> BaseException:
    """Ends the attempt, whose failure the cluster then resolves as a conflict. Returns the exception that unwinds the caller."""
    if step is not None:
        # The step's function may catch the exception and return a result anyway. That result must not be recorded.
        step.is_cut_off = True
        step.cut_off_outer_steps()
    replay = state.ensure_replay()
    replay.end(TaskFailed("stale_read", refusal.detail, retryable=False))
    return replay.ledger.interruption()
