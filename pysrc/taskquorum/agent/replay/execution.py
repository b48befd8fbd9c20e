"""Runs the function of a step or an effect until it has an outcome to record.

This includes waiting for quotas and budgets, handling a provider's rate limits, applying `retry=` and `timeout=`, and resolving
effects whose outcome was lost.
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import functools
import sys
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from hashlib import blake2b
from inspect import CO_COROUTINE
from types import FunctionType
from typing import Any, Final, Protocol, TypeVar

from taskquorum.agent.exceptions import Cancelled, LeaseLost, Suspended, TaskFailed
from taskquorum.agent.replay import effect_threads, values
from taskquorum.agent.replay.branches import Branch, running_step
from taskquorum.agent.replay.call import (
    DRAWN_VALUES,
    Activity,
    CallCounts,
    DurableCall,
    ElasticEstimate,
    Stage,
    Waiter,
    Work,
    new_call,
    scope,
)
from taskquorum.agent.replay.costs import Costs
from taskquorum.agent.replay.effects import doubts, prompts
from taskquorum.agent.replay.host import Host
from taskquorum.agent.replay.input_changes import CANCELLED, Before, InputChanges
from taskquorum.agent.replay.ledger import Ledger, Life
from taskquorum.agent.replay.recording import NoRoom, Recording, Unrecorded
from taskquorum.agent.replay.reservations import Reservations
from taskquorum.agent.replay.short_waits import ShortWaits
from taskquorum.agent.replay.spans import TRACING, step_span
from taskquorum.agent.replay.warnings import WarningSink
from taskquorum.agent.replay.watching import Watching
from taskquorum.agent.runtime.callers import Caller, ThreadCaller, is_async, spawn
from taskquorum.agent.step_errors import error_keys, failures, provider_errors, unknown_outcomes
from taskquorum.agent.step_inputs.request_digests import is_bookkeeping
from taskquorum.common import arrays
from taskquorum.common.json_values import decode
from taskquorum.common.protocol import STEPS_MAX

T = TypeVar("T")

PERMITS: Final = (48, 12, 3, 1)
"""Maximum number of steps with a quota or an estimate that a task runs concurrently, at each nesting depth.

The numbers add up to 64, which is the most that the cluster accepts.
"""
_RELEASED: Final = {False: Work(print), True: Work(print, is_block=True)}
"""Placeholders that replace a finished call's `Work` to free its arguments. The key is `is_block`. `print` is never called."""
_running: Final[dict[asyncio.Task[None], DurableCall]] = {}
"""The asyncio tasks of all running steps. The event loop keeps only weak references to them."""


class _Engine(Protocol):
    """The methods of `Replay` that this part may call."""

    def deliver_unrecorded(self, call: DurableCall, error: BaseException) -> None: ...
    def on_step_ended(self, call: DurableCall) -> None: ...
    def refuse(self, code: str, message: str) -> None: ...
    def register(self, calls: list[DurableCall]) -> Waiter: ...
    def suspend(self, conditions: dict[str, Any]) -> None: ...
    async def wait(self, waiter: Waiter) -> None: ...
    def restart(self) -> None: ...


class Execution:
    """Runs the steps of one run of a task function."""

    def __init__(
        self,
        ledger: Ledger,
        state: Host,
        warnings: WarningSink,
        costs: Costs,
        engine: _Engine,
        changes: InputChanges,
        watching: Watching,
        recording: Recording,
    ) -> None:
        self._ledger = ledger
        self._state = state
        self._engine = engine
        self._changes = changes
        self._watching = watching
        self._hold = ledger.journal.hold
        self._warnings = warnings
        self._costs = costs
        self._permits: dict[int, asyncio.Semaphore] = {}
        self._reservations: Reservations | None = None
        self.short_waits = ShortWaits()
        self._recording = recording
        self._context = contextvars.Context()

    @property
    def reservations(self) -> Reservations:
        if self._reservations is None:
            self._reservations = Reservations(self._ledger.journal, self._hold.check_held)
        return self._reservations

    def spawn(self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        return spawn(self._ledger.loop, work)

    def start(self, call: DurableCall) -> None:
        context = contextvars.Context() if call.context is None else call.context.copy()
        self.start_work(call, context.run(self._branch, call), context)

    def _branch(self, call: DurableCall) -> Branch:
        running_step.set(call)
        if scope.get():
            scope.set("")
        return Branch(self._run(call), self._state.branches)

    def start_work(self, call: DurableCall, work: Coroutine[Any, Any, None], context: contextvars.Context | None = None) -> None:
        """Starts the work of a call in an asyncio task. The cluster task is not suspended until this work has finished."""
        self._ledger.running[call] = None
        call.task = asyncio.Task(work, loop=self._ledger.loop, context=contextvars.Context() if context is None else context)
        _running[call.task] = call
        call.task.add_done_callback(self._on_ended, context=self._context)

    def _on_ended(self, task: asyncio.Task[None]) -> None:
        self._engine.on_step_ended(_running.pop(task))

    def stop_waiting(self, call: DurableCall) -> None:
        """Cancels a step that is waiting for quota capacity or for its next retry, because the attempt is stopping."""
        if call.task is not None and call.activity is not Activity.RECORDING:
            call.task.cancel()

    async def _run(self, call: DurableCall) -> None:
        assert call.work is not None and call.waiter is not None
        try:
            if call.waiter.future.cancelled():
                # The caller is about to cancel this asyncio task. Yield to the event loop, so that the cancellation arrives
                # before the step's function starts.
                await asyncio.sleep(0)
            await self._run_until_recorded(call, call.work)
        except asyncio.CancelledError:
            # The step itself was not cancelled, but its function awaited something that was. Pass the cancellation to the caller.
            if call.waiter is not None and call.stage is not Stage.OVER and not call.is_unwinding and self._ledger.ending is None:
                call.waiter.future.cancel()
        except GeneratorExit:
            raise
        except Suspended:
            pass
        except BaseException as error:  # noqa: BLE001 — the caller receives it.
            self._engine.deliver_unrecorded(call, error.args[0] if isinstance(error, Unrecorded) else error)
        finally:
            if self._reservations is not None:
                self._reservations.release(call)
            if call.watched:
                self._watching.end(call)
            # Release the arguments, which may be large, because the `DurableCall` object outlives the step.
            call.work = _RELEASED[call.work.is_block]
            call.context = call.input = None
        # Run the done callback now. Otherwise, the task function would resume while the step still counts as running.
        if call.is_delivered_at_once and call.task is not None:
            call.task.remove_done_callback(self._on_ended)
            self._on_ended(call.task)

    async def _run_until_recorded(self, call: DurableCall, work: Work) -> None:
        ledger = self._ledger
        history = self._ledger.journal.history
        entries = history.entries
        if len(entries) >= STEPS_MAX and call.id not in entries:
            way_out = "Save a checkpoint with forget_steps=True, or move part of the work to a child task."
            raise TaskFailed(
                "too_many_steps", f"the task has reached the limit of {STEPS_MAX} recorded steps. {way_out}", retryable=False
            )
        if ledger.journal.is_tenant_full and call.outer is None:
            reason = "the steps, checkpoints and queued signals of the tenant's live tasks exceed twice its limit"
            raise TaskFailed("too_many_steps", f"{reason}. Raise max_bytes, and retry the task.", retryable=False)
        if call.input is not None:
            self._recording.note_input(call, call.input)
        if (replacement := history.replacement) is not None and replacement.id == call.id:
            # A new call gets the first free id, which can be that of the deleted step after a checkpoint or a change of data.
            if replacement.fingerprint == call.fingerprint or (replacement.position == call.position and not call.is_resumed):
                call.extra_notes["replaced"] = True
                return await self._recording.record(call, "completed", 0, {}, replacement.result)
            self._warnings.warn(
                "step_changed",
                f"the replaced result of {call.title} was not used, because the function made a different call with that name "
                "first. Replace the result again after this run, or give each call its own key=.",
            )
        if call.extra_notes.get("woken") and call.kind == "step" and call.id not in entries:
            # A timer or I/O triggered this step, so a replay might not reach it at the same moment. Record its start now, so that
            # a replay takes the same path even if the agent dies during the step.
            await ledger.journal.write(self._ledger.record_of(call, "open"))
        is_in_doubt = call.doubt is not None
        round_ = 0
        failed = 0
        refused = 0
        is_cleanup = self._state.is_cancelled
        if is_cleanup:
            ledger.journal.overdraft.allow_saving()
        if ledger.journal.overdraft.stops_steps and work.estimate is None and _may_spend(call, work):
            work = call.work = work._replace(estimate={})
        before = self._changes.before_run(call)
        if call.watched:
            self._watching.begin(call)
        while True:
            try:
                value = await self._resolve_doubt(call, self._verifier(call, work)) if is_in_doubt else doubts.NOT_DONE
            except Exception as error:  # noqa: BLE001 — the caller receives it, and the effect stays in doubt.
                raise Unrecorded(error) from None
            try:
                if value is doubts.NOT_DONE:
                    needs_room = work.quota is not None or work.estimate is not None
                    value = await (self._call_with_room(call, work, round_) if needs_room else self._call(call, work))
                else:
                    self._note_recovery(call, work)
                result = values.encode_result(arrays.pack(value).value if work.returns_arrays else value)
                call.returned = value
            except LeaseLost, Cancelled:
                self._abandon(call, work, round_)
                raise
            except Exception as error:  # noqa: BLE001 — it is the step's outcome.
                if call.is_cut_off:
                    return self._abandon(call, work, round_)
                lasting = failures.lasting(error)
                is_unknown = call.kind == "effect" and unknown_outcomes.is_unknown(error, can_verify=work.verify is not None)
                pause_ms = None if work.quota is None or lasting else provider_errors.rate_limited_ms(error, refused)
                if pause_ms is None and work.estimate and provider_errors.is_free(error):
                    call.cost = dict.fromkeys(work.estimate, 0) | call.cost
                if call.kind == "effect" and work.estimate:
                    self._note_charge(call, call.cost if pause_ms is not None else {**work.estimate, **call.cost})
                may_repeat = not (work.is_block or call.is_unwinding or ledger.life is not Life.ACTIVE)
                may_repeat &= is_cleanup or not self._state.is_cancelled or self._state.watches_cancel
                may_repeat &= work.retry is None or work.retry.is_repeatable is None or work.retry.is_repeatable()
                if isinstance(work.estimate, ElasticEstimate) and work.estimate.has_grown and (may_repeat or ledger.ending):
                    self._abandon(call, work, round_)
                    if ledger.ending is not None:
                        return None
                    work.estimate.has_grown = False
                    round_ = round_ + 1
                    continue
                if pause_ms is not None:
                    self._abandon(call, work, round_, pause_ms)
                    round_ = round_ + 1
                    refused = refused + 1
                    is_in_doubt = is_unknown
                    may_wait = may_repeat and refused <= provider_errors.RATE_LIMITED_MAX
                    if may_wait and self.short_waits.take(call, error, pause_ms):
                        await self._prepare_repetition(call, 0)
                        continue
                failed += 1
                has_tries_left = work.retry is not None and failed < work.retry.attempts and _is_worth_retry(error, work)
                if has_tries_left and (ledger.life is not Life.ACTIVE):
                    # Retries remain, so do not record the error. The next attempt runs the step again.
                    return self._abandon(call, work, round_)
                if has_tries_left and may_repeat and work.retry is not None:
                    pause_s = work.retry.pause_s(failed)
                    has_paid = any(call.cost.values())
                    self._abandon(call, work, round_)
                    if has_paid and work.estimate is None and not is_cleanup:
                        # The cluster then charges each further try, and stops them once a budget is overdrawn.
                        work = call.work = work._replace(estimate={})
                    round_ = round_ + 1
                    refused = 0
                    is_in_doubt = call.kind == "effect"
                    await self._prepare_repetition(call, pause_s)
                    continue
                call.raised = error
                if call.kind == "effect":
                    call.extra_notes["failure"] = "unknown" if is_unknown else "known"
                self._recording.note_unfinished_stream(call, work.function)
                self._note_changes(call, before)
                if lasting is None:
                    await self._recording.record_whole_error(call, error)
                recorded = failures.with_traceback(lasting or failures.encode_error(error), error)
                return await self._recording.record(call, "failed", round_, {"error": recorded})
            except BaseException as error:
                if call.is_unwinding and isinstance(error, asyncio.CancelledError) and not self._state.is_interrupted:
                    self._changes.after_run(call, before, CANCELLED)
                    self._recording.note_unfinished_stream(call, work.function)
                if not isinstance(error, GeneratorExit):
                    self._abandon(call, work, round_)
                raise
            if call.has_dropped_call:
                self._engine.refuse("not_awaited", ledger.dropped_call)
            if call.is_cut_off or call.has_dropped_call:
                return self._abandon(call, work, round_)
            self._note_changes(call, before)
            try:
                return await self._recording.record(call, "completed", round_, {}, result)
            except NoRoom as refusal:
                call.raised = TaskFailed("step_not_stored", str(refusal), retryable=False)
                return await self._recording.record(call, "failed", round_, {"error": failures.lasting(call.raised)})

    def _note_charge(self, call: DurableCall, charged: Mapping[str, int]) -> None:
        """Records that a failed call of an effect was free, because a later decision may find that it has happened anyway."""
        if call.has_started and not any(charged.values()):
            call.extra_notes["uncharged"] = True
            self._ledger.journal.mark(self._ledger.record_of(call, "begun"))

    def _note_recovery(self, call: DurableCall, work: Work) -> None:
        """Marks an effect whose result came from a decision, and charges its estimate if the call that made it was free."""
        assert call.id is not None
        call.extra_notes["recovered"] = True
        earlier = call.earlier or self._ledger.history.entries.get(call.id)
        was_free = call.extra_notes.pop("uncharged", False) or (earlier is not None and "uncharged" in earlier.notes)
        if was_free and work.estimate:
            call.cost = {**work.estimate, **call.cost}

    def _note_changes(self, call: DurableCall, before: Before) -> None:
        ledger = self._ledger
        if call.watched and (row := self._watching.finish(call)) is not None:
            call.extra_notes["patch"] = [self._recording.write_details(call, "changes", row), ledger.delivered]
        self._changes.after_run(call, before, ledger.delivered)

    async def _call_with_room(self, call: DurableCall, work: Work, round_: int) -> Any:
        depth = 0
        outer = call.outer
        while outer is not None:
            depth = depth + bool(outer.work and (outer.work.quota or outer.work.estimate is not None))
            outer = outer.outer
        depth = min(depth, len(PERMITS) - 1)
        call.activity = Activity.HELD_BACK
        held_since = self._ledger.loop.time()
        async with self._permits.setdefault(depth, asyncio.Semaphore(PERMITS[depth])), contextlib.AsyncExitStack() as loan:
            with self._state.emitter.waiting(call, "quota", work.quota) if work.quota else contextlib.nullcontext():
                await self._take_room(call, work, round_, loan)
            self._end_holding_back(call, held_since)
            return await self._call(call, work)

    async def _take_room(self, call: DurableCall, work: Work, round_: int, loan: contextlib.AsyncExitStack) -> None:
        ledger = self._ledger
        estimate = work.estimate or {}
        outer = call.outer
        is_elastic = isinstance(estimate, ElasticEstimate)
        while outer is not None and outer.kind != "effect" and not (is_elastic and outer.work and outer.work.estimate):
            outer = outer.outer
        # A suspension would leave an enclosing effect in doubt or charge its estimate, and is refused after `ctx.expand`.
        response = await self.reservations.take(call, work, round_, loan, polls=outer is not None or self._state.has_expanded)
        if response["held_back"] is not None:
            self._engine.suspend(self.reservations.needs(estimate))
            raise ledger.interruption()
        if response["replayed"]:  # This attempt was assigned twice, and its first run has already recorded the step.
            self._engine.restart()
            raise ledger.interruption()

    async def _call(self, call: DurableCall, work: Work) -> Any:
        if call.kind == "effect":
            call.earlier = None  # From now on, any doubt is about this call itself.
            call.extra_notes.pop("uncharged", None)
            self._ledger.opened.add(call)
            await self._ledger.journal.write(self._ledger.record_of(call, "begun"))
        if not self._hold.is_held() and not work.only_reads:
            await self._hold.wait_until_held()
        if self._ledger.ending is not None:
            raise self._ledger.interruption()
        call.has_emitted = call.has_made_call = False
        call.has_started = True
        try:
            if work.timeout_s is None and TRACING not in sys.modules:
                return await self._invoke(call, work, work.function)
            with step_span(self._state, call):
                return await self._invoke_in_time(call, work)
        except (Exception, asyncio.CancelledError) as error:
            # Discard the failed step's streamed output, unless the whole attempt is stopping. In that case the output stays
            # visible until the step runs again.
            is_stopping = self._ledger.ending is not None or self._state.is_cancelled or self._hold.lost_reason
            if not (is_stopping and isinstance(error, asyncio.CancelledError | Cancelled | LeaseLost)):
                self._state.emitter.discard(call)
            raise

    async def _invoke_in_time(self, call: DurableCall, work: Work) -> Any:
        if work.timeout_s is None:
            return await self._invoke(call, work, work.function)
        if isinstance(call.caller, ThreadCaller) and not is_async(work.function):
            self._warnings.warn(
                "step_in_other_thread",
                f"{call.title} has a timeout, so it runs in another thread, outside its caller's database transaction and "
                "thread-local state. Remove timeout= and give the limit to the library that the function calls.",
            )
        try:
            async with asyncio.timeout(work.timeout_s) as limit:
                return await self._invoke(call, work, work.function)
        except TimeoutError as error:
            if limit.expired():
                raise TimeoutError(
                    f"{call.title} took longer than its timeout of {work.timeout_s:g} s. Raise timeout= if it needs more time."
                ) from error
            raise

    async def _resolve_doubt(self, call: DurableCall, verify: Callable[[], Awaitable[Any]] | None) -> Any:
        """Uses `verify` or asks a person to find out whether the effect happened. Returns its result, or `NOT_DONE`."""
        ledger = self._ledger
        task_id = self._state.key[0]
        call.is_in_doubt = True
        doubt = call.doubt or "lost"
        call.doubt = None
        may_be_running = call.name in ledger.history.notes.get("running_effects", ()) or await effect_threads.outlast(
            task_id, call
        )
        done = None if verify is None else await verify()
        if done is None or (done is False and (may_be_running or doubts.distrusts_false(doubt, call))):
            entry = ledger.history.entries.get(call.id) if call.id else None
            # Include the epoch in which the effect started. If it is started and interrupted again, a person is then asked again,
            # instead of the old answer being reused.
            asked = f"{call.id} {entry.epoch if entry is not None and entry.status == 'begun' else 0}".encode()
            question = new_call("question", f"effect {blake2b(asked, digest_size=8).hexdigest()}", None, call)
            prompt = prompts.prompt(doubt, call)
            question.request = {"question": {"name": question.name, "prompt": prompt, "schema": {"type": "boolean"}}}
            question.extra_notes |= {"optional": True, "matched": True}
            ledger.positions.count(question)
            waiter = self._engine.register([question])
            await self._engine.wait(waiter)
            if (error := waiter.outcomes[question].exception) is not None:
                raise error
            done = decode(waiter.outcomes[question].result or b"null")
            if done is False and effect_threads.names(task_id, call):
                await effect_threads.outlast(task_id, call, has_limit=False)
                done = False if verify is None or (found := await verify()) is None else found
        return doubts.NOT_DONE if done is False else done

    def _verifier(self, call: DurableCall, work: Work) -> Callable[[], Coroutine[Any, Any, Any]] | None:
        return None if work.verify is None else functools.partial(self._invoke, call, work._replace(timeout_s=None), work.verify)

    async def _invoke(self, call: DurableCall, work: Work, function: Callable[..., Any]) -> Any:
        call.activity = Activity.EXECUTING
        if call.kind == "effect":
            effect_threads.observe(self._ledger.loop)
        try:
            if type(call.caller) is Caller and type(function) is FunctionType and function.__code__.co_flags & CO_COROUTINE:
                return await function(*work.arguments, **work.keywords)
            bound = functools.partial(function, *work.arguments, **work.keywords)
            if call.kind == "effect" and function is work.function and not is_async(function):
                with effect_threads.tracking(self._state.key[0], call, bound) as tracked:
                    return await call.caller.run(tracked, is_coroutine=False, may_abandon=work.timeout_s is not None)
            return await call.caller.run(bound, is_coroutine=is_async(function), may_abandon=work.timeout_s is not None)
        except Exception as error:
            error_keys.mask_keys(error)
            raise
        finally:
            call.activity = Activity.NONE

    def _abandon(self, call: DurableCall, work: Work, round_: int, pause_ms: int = 0) -> None:
        """Charges the cost of one execution of a step's function without recording an outcome."""
        cost = call.cost_before_start() | call.cost
        call.cost = {}
        call.unreported = {}
        call.has_started = False
        self.reservations.release(call)
        if work.quota is None and work.estimate is None:
            self._costs.add_unrecorded(cost)
        elif not isinstance(self._ledger.ending, LeaseLost):
            assert call.id is not None
            wire = {**call.id.to_wire(), "status": "abandoned", "round": round_, "cost": cost, "retry_after_ms": pause_ms}
            if cost and "model" in call.extra_notes:
                wire["notes"] = {"model": call.extra_notes["model"]}
            # Ignore a failed write. The quota and budget that the step reserved are then released when the attempt finishes.
            self._ledger.journal.write(wire).add_done_callback(lambda done: done.exception())

    async def _prepare_repetition(self, call: DurableCall, pause_s: float) -> None:
        """Prepares to retry a step's function, and waits for the backoff.

        The retry reuses the results of nested steps, but runs the nested steps whose errors caused the failure again.
        """
        ledger = self._ledger
        if call.counts is not None:
            await ledger.journal.flush()
            released = ledger.matcher.release_inside(call)
            last_called_after = max((entry.called_after for entry in released), default=0)
            for entry in released:
                has_ended_run = entry.error is not None and entry.error["code"].startswith(failures.RAISED)
                if (has_ended_run and entry.order > last_called_after) or entry.cancelled_after is not None:
                    await ledger.journal.write({**entry.id.to_wire(), "status": "reopen"})
            call.counts = CallCounts()
        call.activity = Activity.HELD_BACK
        held_since = ledger.loop.time()
        with self._state.emitter.waiting(call, "retry"):
            await self._state.pause(pause_s)
        self._end_holding_back(call, held_since)
        call.count_in_notes("retries", 1)

    def _end_holding_back(self, call: DurableCall, since: float) -> None:
        call.activity = Activity.NONE
        call.count_in_notes("waited_ms", int((self._ledger.loop.time() - since) * 1000))


def _may_spend(call: DurableCall, work: Work) -> bool:
    """Returns False for the SDK's own steps, and for those of a `verify` function."""
    is_in_verify = call.outer is not None and call.outer.kind == "effect" and not call.outer.has_started
    return not (is_in_verify or call.name in DRAWN_VALUES or is_bookkeeping(work.function))


def _is_worth_retry(error: Exception, work: Work) -> bool:
    is_final = failures.lasting(error) is not None or (isinstance(error, TaskFailed) and not error.attempt_retryable)
    if work.retry is None or is_final or not isinstance(error, work.retry.on):
        return False
    if work.retry.is_repeatable is not None and not work.retry.is_repeatable():
        return False
    return not provider_errors.is_final(error) if work.retry.when is None else work.retry.when(error)
