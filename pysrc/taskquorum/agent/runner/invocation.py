"""Runs a task function for one attempt and determines the attempt's outcome.

The agent, isolated child processes and `TaskEnvironment` all call task functions through `invoke`.
"""

from __future__ import annotations

import asyncio
import functools
import inspect
from collections.abc import Callable
from types import CoroutineType
from typing import Any, Final

import orjson

from taskquorum.agent.attempt.state import AttemptState
from taskquorum.agent.context import Context, current
from taskquorum.agent.exceptions import Cancelled, LeaseLost, LeaseSuspended, Suspended, TaskFailed, is_budget_exhausted
from taskquorum.agent.mistakes import add_advice
from taskquorum.agent.replay import effect_threads, reopening
from taskquorum.agent.replay.branches import Branch, running_step
from taskquorum.agent.replay.call import scope, title_of
from taskquorum.agent.replay.engine import UNWINDING_S, Replay
from taskquorum.agent.replay.ledger import Phase
from taskquorum.agent.replay.records import TaskNotes
from taskquorum.agent.replay.strictness import Strictness
from taskquorum.agent.runner.outcome import ended_by
from taskquorum.agent.runtime.callers import DeferredCall, EngineFuture, is_async, run_in_thread
from taskquorum.agent.runtime.thread_pools import follow_submits
from taskquorum.agent.step_errors import provider_errors
from taskquorum.common.arrays import DATA_MEMBER, data_for
from taskquorum.common.json_values import text_of

STALE_MAX: Final = 200
"""Maximum number of journal positions that are remembered as outdated because they followed a failed step that will run again."""
RAISED_BY_BYTES_MAX: Final = 1_500
"""The note about the step that failed an attempt includes the exception's details only if it then stays below this size."""

running: Final[set[Context]] = set()
"""The contexts of the task functions that are currently running in this process."""


async def invoke(context: Context, function: Callable[..., Any], data: Any, is_coroutine: bool | None = None) -> Any:
    """Calls an async or plain task function and returns its result.

    Raises:
        Suspended: The task has to wait. The exception holds the request that describes what it waits for.
        BaseException: The exception that the function raised, or the reason why the SDK stopped the attempt.
    """
    state = context._state
    state.branches.function, token = function, current.set(context)
    running.add(context)
    # Clear any inherited step and scope, because `TaskEnvironment` may run a child task with its parent's context variables.
    if running_step.get() is not None or scope.get():
        running_step.set(None)
        scope.set("")
    try:
        try:
            if state.assignment.get("has_steps"):
                await state.ensure_replay().load()
            if "may_be_reused" in state.assignment:
                follow_submits(current)
            if type(data) is dict and DATA_MEMBER in data:  # Checking here saves two calls on the path of every task.
                data = data_for(function, data)
            if is_coroutine is None:
                is_coroutine = is_async(function)
            result = function(context, data) if is_coroutine else await _call_in_thread(context, function, data)
            if is_coroutine or inspect.isawaitable(result):
                loop = state.requests.loop
                state.root = asyncio.current_task(loop)
                if state.is_cancel_pending and not state.is_replaying:
                    loop.call_soon(state.deliver_cancel)
                try:
                    result = await Branch(result if isinstance(result, CoroutineType) else _awaited(result), state.branches)
                finally:
                    state.root = None
                # Otherwise the task would complete without children that the cluster has refused.
                for expansion in state.unawaited_expansions:
                    if not expansion._is_observed:
                        await expansion
        except GeneratorExit:
            raise
        except BaseException as error:
            if state.replay is not None and state.replay.ledger.phase is not Phase.LOADING:
                await _finish(state, state.replay, error)
            if isinstance(error, asyncio.CancelledError) and state.is_cancelled and not state.hold.lost_reason:
                raise Cancelled("the task was cancelled") from error
            add_advice(error, function, context)
            raise
        if state.replay is not None:
            await _finish(state, state.replay, None)
        return result
    finally:
        running.discard(context)
        state.note_caught_up()
        try:  # noqa: SIM105 — this is on the path of every task.
            current.reset(token)
        except ValueError:  # The garbage collector closed this coroutine from another context before it finished.
            pass


async def _call_in_thread(context: Context, function: Callable[..., Any], data: Any) -> Any:
    state = context._state
    state.is_in_thread = True
    try:
        return await run_in_thread(functools.partial(state.run_as_main_thread, function, context, data))
    finally:
        state.is_in_thread = False


async def _awaited(awaitable: Any) -> Any:
    return await awaitable


async def _finish(state: AttemptState, replay: Replay, error: BaseException | None) -> None:
    """Waits for running steps and journal writes. If the SDK stopped the attempt, raises that cause instead of `error`."""
    is_interrupted = bool(state.hold.lost_reason) or isinstance(error, LeaseLost | KeyboardInterrupt)
    is_interrupted |= isinstance(error, asyncio.CancelledError) and bool((task := asyncio.current_task()) and task.cancelling())
    if error is None and replay.cancellations.after_error and replay.ledger.ending is None:
        replay.cancellations.confirm()
    replay.ledger.close()
    if error is None and replay.ledger.ending is None:
        await _check_result(state, replay)
    elif _comes_from_missing_await(error) and (mistake := replay.ledger.dropped_call or _any_unawaited_call(state, replay)):
        replay.refuse("not_awaited", mistake)
    try:
        if is_interrupted or (error is None and replay.ledger.ending is None):
            _cancel_steps(replay)
        replay.interrupt_callers()
        mismatch = replay.divergence.mismatch
        if mismatch is not None and not is_interrupted and not isinstance(replay.ledger.ending, Suspended):
            await mismatch.note_large_input(replay.journal, state.requests)
        if not is_interrupted or (state.is_cancelled and not state.hold.lost_reason):
            await _settle(replay, waits_for_steps=not is_interrupted and (error is not None or replay.ledger.ending is not None))
        elif not state.hold.lost_reason and any(isinstance(one, LeaseSuspended) for one in (error, replay.ledger.ending)):
            await _outlast_outage(replay)
        if not is_interrupted and (error is not None or replay.ledger.ending is not None):
            if await effect_threads.outlast(state.key[0]):
                replay.journal.note(running_effects=effect_threads.names(state.key[0]))
                await replay.journal.flush()
            _hand_back_if_incompatible(state, replay, error)
        cause = (
            error if replay.ledger.ending is None else replay.ledger.ending if is_budget_exhausted(replay.ledger.ending) else None
        )
        if cause is not None and not replay.mode.is_local and not is_interrupted and not state.is_cancelled:
            _reopen(state, replay, cause)
            await replay.journal.flush()
    except asyncio.CancelledError:
        _cancel_steps(replay)
        raise
    ending = replay.ledger.ending
    if ending is None and state.is_cancelled and not state.hold.lost_reason:
        await _hand_back_cleanup(state, replay)
    if ending is None or (is_interrupted and not isinstance(ending, LeaseLost)):
        return
    if isinstance(ending, Suspended):
        replay.journal.keep_history()
    raise ending


def _may_hand_back(state: AttemptState, replay: Replay) -> bool:
    return bool(state.version_wait_s and replay.ledger.recorded_until) and replay.written_by not in (None, state.version)


def _hand_back(state: AttemptState, replay: Replay, code: str, cause: str) -> Suspended:
    message = f"the version {state.version!r} cannot continue the task: {cause:.900}"
    reason = {"code": code, "message": message, "wait_ms": round(state.version_wait_s * 1000)}
    return replay.waits.suspension({"hand_back": reason})


async def _hand_back_cleanup(state: AttemptState, replay: Replay) -> None:
    """Leaves a cancelled task to another version, if the function was stopped before it had replayed that version's steps."""
    if not _may_hand_back(state, replay) or not (left := replay.ledger.matcher.unreached()):
        return
    cause = f"the replay did not reach {title_of(left[0].kind, *left[0].group)}"
    has_cleaned_up = any(call.task is not None for call in replay.ledger.calls)
    if state.strictness >= Strictness.CALLS and not has_cleaned_up and not state.has_expanded:
        raise _hand_back(state, replay, "replay_diverged", cause)
    state.warnings.warn("cleanup_skipped", f"the task was cancelled, but {cause}. Check whether its steps need to be undone.")
    await replay.journal.flush()


def _hand_back_if_incompatible(state: AttemptState, replay: Replay, error: BaseException | None) -> None:
    """Leaves the task to another version, if it is about to fail in the replay of that version's steps."""
    cause = replay.ledger.ending or error
    if not _may_hand_back(state, replay) or state.changed_key is not None:
        return
    if state.is_cancelled or state.is_cancel_pending or state.has_expanded or not isinstance(cause, Exception):
        return
    if (shown := ended_by(cause).wire.get("error")) is None:
        return
    is_final = not shown["retryable"] or replay.history.attempts_left == 0
    is_refused = cause is replay.ledger.ending and shown["code"] in ("replay_diverged", "step_changed", "input_changed")
    if is_refused or (is_final and replay.ledger.phase is Phase.REPLAYING and replay.ledger.matcher.unreached()):
        replay.ledger.ending = _hand_back(state, replay, shown["code"], shown["message"])


async def _check_result(state: AttemptState, replay: Replay) -> None:
    """Checks that a task function which has returned has awaited all its steps and has repeated all recorded steps."""
    if state.unawaited:
        await asyncio.sleep(0)  # A call may belong to an asyncio task that has not started yet.
    if mistake := replay.ledger.dropped_call or state.unawaited_call():
        replay.refuse("not_awaited", mistake)
    elif not state.is_cancelled:
        if mistake := _any_unawaited_call(state, replay):
            state.warnings.doubt("not_awaited", f"{mistake}, or call its close() method if it is no longer needed")
        replay.match_loosely(list(replay.delivery.unmatched), lambda entry: True)
        replay.warn_about_lossy_errors()
        replay.ledger.go_live()
        replay.check_reached(None, with_threads=True)
        if state.costs.own and replay.history.entries:
            # Record how far the cost has been charged. If the task is later forked or retried from a step, its replay then does
            # not charge that cost again.
            replay.journal.note(cost_counted_until=replay.ledger.cost_counted_until)


def _any_unawaited_call(state: AttemptState, replay: Replay) -> str:
    return replay.call_dropped_after_error or state.unawaited_call(even_excused=True)


def _comes_from_missing_await(error: BaseException | None) -> bool:
    """Returns whether the error was caused by using a durable call that was not awaited as if it were its result."""
    if isinstance(error, AttributeError):
        return type(error.obj) is DeferredCall
    return isinstance(error, TypeError) and DeferredCall.__name__ in text_of(error)


def _cancel_steps(replay: Replay) -> None:
    for call in replay.ledger.running:
        if call.task is not None:
            call.task.cancel()


async def _settle(replay: Replay, *, waits_for_steps: bool) -> None:
    """Waits for steps that are still running and flushes the journal, so that no result that was paid for is lost."""
    while waits_for_steps and (tasks := [call.task for call in replay.ledger.running if call.task and not call.task.done()]):
        ended: asyncio.Future[None] = EngineFuture()
        tasks[0].add_done_callback(lambda _, ended=ended: ended.done() or ended.set_result(None))  # type: ignore[misc]
        await ended
    await replay.journal.flush()


async def _outlast_outage(replay: Replay) -> None:
    """Keeps the attempt until its results and costs are recorded or it is revoked, because it may be delivered again."""
    if tasks := [call.task for call in replay.ledger.running if call.task is not None]:
        await asyncio.wait(tasks, timeout=UNWINDING_S)
    await replay.journal.flush()


def _reopen(state: AttemptState, replay: Replay, error: BaseException) -> None:
    """Records which failed steps the next attempt should run again, instead of replaying their errors.

    This can also fail or suspend the attempt for a different reason than `error`.
    """
    history = replay.history
    journal = replay.journal
    shown = ended_by(error).wire.get("error")
    if shown is None or not history.entries:
        return
    is_retried = shown["retryable"]
    despite_cleanup = state.strictness is Strictness.LENIENT or reopening.passes_by_itself(error)
    decided = reopening.Reopening(replay.ledger, error, despite_cleanup=despite_cleanup)
    for step, cleanup in decided.cleaned_up if is_retried else ():
        reason = f"{cleanup.title} ran because {step.title} raised {_shown(step.raised or error)}"
        if despite_cleanup:
            state.warnings.warn(
                "step_failed",
                f"{reason}, but the next attempt will run the failed {step.kind} again. Give that {step.kind} retry= so "
                "that it is retried before its error is handled.",
            )
        elif not decided.reopens_cause:
            replay.refuse(
                "step_failed",
                f"{reason}, so the failed {step.kind} cannot be run again. Give that {step.kind} retry= so that it is "
                "retried before its error is handled. If the handler has undone nothing, retry the task. Otherwise submit it "
                "again, because a retry does not repeat an effect that was undone.",
            )
            is_retried = False
            decided.entries[decided.entry_of(step)] = None  # A manual retry does run it again.
    pause_ms = _pause_instead_of_failure(state, replay, decided) if is_retried else 0
    now = {entry for entry in decided.entries if is_retried and not reopening.is_lasting(entry)}
    notes: TaskNotes = {"cost_counted_until": replay.ledger.cost_counted_until}
    if not pause_ms and (decided.causes or history.notes.get("raised_by")):
        notes["raised_by"] = _raised_by(decided, state.key[1])
    stale = decided.consequences()
    if stale & {entry.called_after for entry in history.entries.values()}:
        earlier = history.notes.get("stale", {}).get("called_after", ())
        until_number = history.last_number
        notes["stale"] = {"called_after": sorted({*earlier, *stale})[-STALE_MAX:], "until_number": until_number}
    journal.note(**notes)
    for entry in decided.entries:
        journal.mark({**entry.id.to_wire(), "status": "reopen" if entry in now else "reopen_at_retry"})
    if pause_ms:
        replay.ledger.ending = replay.waits.suspension({"until_cluster_us": journal.cluster_us() + pause_ms * 1000})


def _pause_instead_of_failure(state: AttemptState, replay: Replay, decided: reopening.Reopening) -> int:
    """Returns the milliseconds to pause before a failed model call is retried, or 0 if the attempt should fail instead."""
    history = replay.history
    completed = sum(one.status == "completed" and "is_input" not in one.notes for one in history.entries.values())
    waits, completed_then = history.notes.get("refusals", (0, 0))
    waits *= completed == completed_then
    may_wait = waits < provider_errors.RATE_LIMITED_MAX and not state.has_expanded
    if pause_ms := decided.pause_ms(waits) if may_wait else 0:
        replay.journal.note(refusals=[waits + 1, completed])
    return pause_ms


def _raised_by(decided: reopening.Reopening, epoch: int) -> dict[str, Any] | None:
    """Describes the step or child whose error has failed the attempt. The error is repeated, because reopening removes it."""
    if not decided.causes:
        return None
    outcome = decided.causes[-1]
    entry = decided.entry_of(outcome.call)
    error = outcome.error or {}
    brief = {"code": error["code"], "message": error.get("message", "")[:200]}
    note = {**entry.id.to_wire(), "epoch": epoch, "order": outcome.order, "error": brief}
    if inner := next((one.call for one in decided.causes if one.call.is_inside(outcome.call)), None):
        note["inner"] = decided.entry_of(inner).id.to_wire()
    details = {name: value for name, value in error.get("details", {}).items() if name != "traceback"}
    if details and len(orjson.dumps([note, details])) <= RAISED_BY_BYTES_MAX:
        brief["details"] = details
    return note


def _shown(error: BaseException) -> str:
    return f"{error.code}" if isinstance(error, TaskFailed) else f"{type(error).__name__} ({text_of(error)[:300]})"
