"""The `Context` class: the `ctx` object that a task function receives."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import itertools
import math
import numbers
import os
import random
import sys
import threading
import uuid
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterable, Iterator, Mapping, Sequence
from contextvars import ContextVar, copy_context
from datetime import UTC, datetime, timedelta
from hashlib import blake2b
from types import FrameType
from typing import Any, Literal, ParamSpec, TypeVar, TypeVarTuple, cast, overload

from taskquorum import responses
from taskquorum.agent.attempt.emitting import custom_event
from taskquorum.agent.attempt.requests import for_attempt
from taskquorum.agent.attempt.state import AttemptRequests, AttemptState, enforces_budget
from taskquorum.agent.devices import devices_of
from taskquorum.agent.exceptions import GraphFailed, Suspended, TaskFailed
from taskquorum.agent.mistakes import warn_once
from taskquorum.agent.replay.call import NAME_BYTES_MAX, Default, DurableCall, Outcome, Stage, Work, scope
from taskquorum.agent.replay.ledger import Life, Phase
from taskquorum.agent.replay.records import Kind
from taskquorum.agent.replay.watching import watched
from taskquorum.agent.retry import Retry
from taskquorum.agent.runtime import thread_pools
from taskquorum.agent.runtime.callers import Reply, await_or_block, call_on, running_loop
from taskquorum.agent.runtime.interpreter import callers_collections, discards_result
from taskquorum.agent.runtime.memory_waits import resume_time_us
from taskquorum.agent.step_inputs import recorded_inputs
from taskquorum.agent.step_inputs.request_digests import bookkeeping
from taskquorum.agent.steps import children, entries, key_reads, key_writes, map_results, maps, recorded_maps, task_types
from taskquorum.agent.steps.map_list import MapList
from taskquorum.agent.steps.open_step import OpenStep
from taskquorum.agent.steps.plan_reuse import PlanReuse
from taskquorum.agent.steps.session import Session
from taskquorum.agent.steps.state_log import StateLog, open_log
from taskquorum.client import state as client_state
from taskquorum.client.locks import Lock
from taskquorum.client.task import Dag, PlannedDag, Submitted, Task, join_to_wire, rfc3339
from taskquorum.client.transport import STATE_USE_HOOKS
from taskquorum.common import durations, value_losses
from taskquorum.common.blob import Blob
from taskquorum.common.json_values import decode, encode
from taskquorum.common.lease import Key as AttemptKey
from taskquorum.common.lease import Lease, lease_clock
from taskquorum.common.money import DEFAULT_CURRENCY, parse_amounts
from taskquorum.common.offloading import Source
from taskquorum.common.protocol import CLOSE_SIGNAL, OFFLOADED_BYTES_MAX, SAFE_DEFAULTS_VERSION, STATE_USER_HEADER, STEPS_MAX
from taskquorum.common.typed_values import declares_array
from taskquorum.common.wrapped_floats import encode_wrapped, unwrapped
from taskquorum.common.yes_or_no import YES_OR_NO, suits_yes_or_no

T = TypeVar("T")
P = ParamSpec("P")
Arguments = TypeVarTuple("Arguments")
Key = str | int | None
Amounts = Mapping[str, int | str] | None
Deadline = float | timedelta | datetime | str | None

_DEADLINE_S_MAX = 3_650 * 86_400
"""The longest deadline that can be given as a duration. A larger number is probably a Unix timestamp, and is rejected."""

current: ContextVar[Context | None] = ContextVar("taskquorum_context", default=None)
"""The context of the attempt that the current code is running in."""


class Expansion(Reply[Submitted]):
    """The reply of `Context.expand`, which describes the child tasks that were added."""

    @property
    def tasks(self) -> Mapping[str, str]:
        """The ids of the child tasks, by name. An async function must await the reply before reading this."""
        return self.value.tasks


class Context:
    """The first argument of every task function. It describes the current attempt and provides steps, waits and child tasks.

    In an async function, await the methods that contact the cluster. In a plain function, call the same methods without `await`;
    they block until the result is available. The context can be used from the function's own thread and from any thread that the
    function starts.

    The return annotations describe async functions. To type-check a plain function, annotate its `ctx` as `SyncContext`.
    """

    def __init__(
        self,
        assignment: Mapping[str, Any],
        inputs: Mapping[str, Any],
        lease: Lease,
        wake: Callable[[], None],
        calls: AttemptRequests | None = None,
        strict_replay: bool | None = None,
    ) -> None:
        self._state = AttemptState(assignment, lease, wake, calls, strict_replay)
        self.inputs: Mapping[str, Any] = inputs
        """The results of the task's dependencies, keyed by name, or by id for a dependency that has no name."""

    # ---- the attempt -----------------------------------------------------------------------------

    @property
    def task_id(self) -> str:
        """The id of the task. It is the same in every attempt."""
        return str(self._state.key[0])

    @property
    def task_type(self) -> str:
        """The type of the task."""
        return str(self._state.assignment["task_type"])

    @property
    def key(self) -> AttemptKey:
        """The task's id and epoch, which together identify the attempt."""
        self._state.note_use_of_attempt()
        return self._state.key

    @property
    def fence(self) -> int:
        """A fencing token that increases with every attempt. It is the attempt's epoch.

        Send it with your writes to external systems, so that they can reject writes with a lower token. Because it changes with
        every attempt, read it inside a step's function instead of passing it as an argument.
        """
        return int(self.key[1])

    @property
    def attempt(self) -> int:
        """The number of this attempt, starting at 1. A task also starts a new attempt each time it resumes after a suspension."""
        return int(self._state.assignment.get("attempt") or 1)

    @property
    def trace(self) -> str | None:
        """The W3C `traceparent` header for outgoing requests, or None if tracing is off (see docs/operations/tracing.md)."""
        return self._state.trace

    @trace.setter
    def trace(self, trace: str | None) -> None:
        self._state.trace = trace

    @property
    def checkpoint(self) -> Any:
        """The last checkpoint saved by this or an earlier attempt, or None. Changing the value does not save it."""
        return unwrapped(self._state.checkpoints.read(self._state.assignment.get("checkpoint")))

    @property
    def deadline(self) -> str | None:
        """The task's deadline as an RFC 3339 time, or None. The task fails if it has not finished by then."""
        deadline = self._state.assignment.get("deadline")
        return None if deadline is None else str(deadline)

    @property
    def due_at(self) -> datetime | None:
        """The UTC time at which this task's scheduled run was due. None if no schedule started the task or an ancestor."""
        due_at = self._state.assignment.get("due_at")
        return None if due_at is None else datetime.fromisoformat(due_at)

    @functools.cached_property
    def session(self) -> Session:
        """The session of which this task is a turn. `bool(ctx.session)` is False if the task was submitted without a session."""
        return Session(self._state, current.get)

    @property
    def run_ms(self) -> int:
        """The time limit of this attempt in milliseconds, or 0 if there is no limit."""
        return int(self._state.assignment.get("run_ms") or 0)

    @property
    def quota(self) -> str | None:
        """The name of the quota that this attempt counts against, or None.

        If the task lists several alternative quotas, the function should call the provider that this quota stands for.
        """
        quota = self._state.assignment.get("quota")
        if quota is not None:
            self._state.note_use_of_attempt()
        return None if quota is None else str(quota)

    @property
    def devices(self) -> list[int]:
        """The numbers of the GPUs or other devices that this attempt may use, such as `[0, 2]`. Empty if it has none.

        They can change after any wait, so read them inside a step's function instead of passing them as an argument.
        """
        devices = devices_of(self._state.assignment)
        if devices:
            self._state.note_use_of_attempt()
        return devices

    @property
    def budget_units(self) -> frozenset[str]:
        """The cost units, such as `"money"`, that the task's budgets or `max_cost` limit. Empty if there is no limit."""
        return frozenset(self._state.assignment.get("budget_units") or ())

    @property
    def currency(self) -> str:
        """The cluster's currency, such as `"USD"`."""
        return str(self._state.assignment.get("currency") or DEFAULT_CURRENCY)

    @property
    def is_on_event_loop(self) -> bool:
        """Whether the calling code runs on the agent's event loop, where it must not block."""
        return running_loop() is self._state.requests.loop

    @property
    def over_budget(self) -> bool:
        """Whether the task has overspent its budget. If so, the function should finish with the results that it already has."""
        return self._state.is_over_budget

    @property
    def cost(self) -> Mapping[str, int]:
        """The totals that this attempt has reported with `add_cost` outside steps, keyed by unit, such as `{"tokens": 812}`."""
        with self._state.lock:
            return dict(self._state.costs.own)

    @property
    def cancelled(self) -> bool:
        """Whether cancellation of the task has been requested.

        Once an async function has read this property, a cancellation no longer interrupts it. The function must then stop by
        itself within the cancellation's grace period, which is 30 s by default.
        """
        self._state.watches_cancel = True
        return self._state.is_cancelled or (self._state.is_cancel_pending and not self._state.is_replaying)

    @property
    def stopping(self) -> threading.Event:
        """An event that is set when the attempt should stop. Call `check` to get the reason as an exception."""
        return self._state.stopping

    def check(self) -> None:
        """Raises an exception if the attempt should stop. Call it before each side effect that is not inside a step.

        Raises:
            Cancelled: Cancellation of the task was requested.
            LeaseLost: This agent no longer holds the attempt. If an outage is the cause, the task runs again and the attempt does
                not count as a failure.
        """
        self._state.check()

    def wait(self, timeout_s: float | timedelta) -> None:
        """Blocks the current thread like `time.sleep`, but raises as soon as the attempt should stop.

        The wait is not recorded and keeps the agent's slot; use `sleep` for a durable wait. In an async function, call it as
        `await asyncio.to_thread(ctx.wait, seconds)`.

        Args:
            timeout_s: The time to wait, in seconds or as a `timedelta`.

        Raises:
            Cancelled: Cancellation of the task was requested.
            LeaseLost: This agent no longer holds the attempt.
        """
        until = lease_clock() + durations.seconds(timeout_s)
        stopping = self.stopping
        while True:
            self.check()
            now = lease_clock()
            if now >= until:
                return
            # A lease can expire without any event, so wake up and check again when it would expire unless renewed.
            stopping.wait(min(until - now, self._state.hold.lease.remaining_s(now)))

    # ---- steps -----------------------------------------------------------------------------------

    @overload
    def step(
        self, name: str, function: Callable[[*Arguments], Any], *arguments: *Arguments, returns: type[T], key: Key = None,
        quota: str | None = None, estimate: Amounts = None, match: Any = ..., retry: Retry | int | None = None,
        timeout: float | timedelta | None = None,
    ) -> Coroutine[Any, Any, T]: ...  # fmt: skip

    @overload
    def step(
        self, name: str, function: Callable[[*Arguments], Awaitable[T]], *arguments: *Arguments, key: Key = None,
        quota: str | None = None, estimate: Amounts = None, match: Any = ..., retry: Retry | int | None = None,
        timeout: float | timedelta | None = None,
    ) -> Coroutine[Any, Any, T]: ...  # fmt: skip

    @overload
    def step(
        self, name: str, function: Callable[[*Arguments], T], *arguments: *Arguments, key: Key = None, quota: str | None = None,
        estimate: Amounts = None, match: Any = ..., retry: Retry | int | None = None, timeout: float | timedelta | None = None,
    ) -> Coroutine[Any, Any, T]: ...  # fmt: skip

    @overload
    def step(
        self, name: str, function: Callable[..., Awaitable[T]], *arguments: Any, kwargs: Mapping[str, Any], key: Key = None,
        quota: str | None = None, estimate: Amounts = None, match: Any = ..., retry: Retry | int | None = None,
        timeout: float | timedelta | None = None,
    ) -> Coroutine[Any, Any, T]: ...  # fmt: skip

    @overload
    def step(
        self, name: str, function: Callable[..., T], *arguments: Any, kwargs: Mapping[str, Any], key: Key = None,
        quota: str | None = None, estimate: Amounts = None, match: Any = ..., retry: Retry | int | None = None,
        timeout: float | timedelta | None = None,
    ) -> Coroutine[Any, Any, T]: ...  # fmt: skip

    @overload
    def step(
        self, name: str, function: Callable[..., Any], *arguments: Any, returns: Any, kwargs: Mapping[str, Any] | None = None,
        key: Key = None, quota: str | None = None, estimate: Amounts = None, match: Any = ..., retry: Retry | int | None = None,
        timeout: float | timedelta | None = None,
    ) -> Coroutine[Any, Any, Any]: ...  # fmt: skip

    @overload
    def step(
        self, name: str, function: Callable[P, Awaitable[T]], /, *arguments: P.args, **keywords: P.kwargs
    ) -> Coroutine[Any, Any, T]: ...

    @overload
    def step(
        self, name: str, function: Callable[P, T], /, *arguments: P.args, **keywords: P.kwargs
    ) -> Coroutine[Any, Any, T]: ...

    def step(  # type: ignore[misc]  # mypy cannot relate `*Arguments` to `*arguments: Any`.
        self,
        name: str,
        function: Callable[..., Any],
        *arguments: Any,
        key: Key = None,
        quota: str | None = None,
        estimate: Amounts = None,
        returns: Any = None,
        match: Any = Default.AUTO,
        retry: Retry | int | None = None,
        timeout: float | timedelta | None = None,
        kwargs: Mapping[str, Any] | None = None,
        **keywords: Any,
    ) -> Any:
        """Runs a function as a durable step and records its outcome (see docs/guides/steps.md).

        If the task runs again after a crash, a wait or a retry, the recorded result is returned and the function is not called
        again. A function that was interrupted before its outcome was recorded does run again; use `effect` if that is unsafe.

        Args:
            name: The name of the step. A replay finds the step's record by its name, `key` and arguments.
            function: The async or plain function to call. Pass the function itself, without calling it.
            *arguments: Positional arguments for the function.
            key: Distinguishes calls that have the same name and the same arguments.
            quota: The name of a quota. The step waits until the quota has capacity.
            estimate: The amounts to reserve from the task's budget, such as `{"tokens": 4000}`. The actual cost, which the
                function reports with `add_cost`, is charged when the step is recorded.
            returns: The type to convert the recorded JSON to (see docs/guides/types.md).
            match: A value that identifies the call instead of its arguments. If the value changes, the step runs again. With
                None, the call is identified only by its position.
            retry: The maximum number of times to call the function before its error is recorded, or a `Retry` policy.
            timeout: The time, in seconds or as a `timedelta`, after which one call of the function fails with TimeoutError.
            kwargs: Keyword arguments for the function. Use this for names that are also options of `step`, such as `timeout`.
            **keywords: Any other keyword arguments are passed to the function.

        Returns:
            The function's result after a round trip through JSON, converted to `returns` if that is given.

        Raises:
            StepFailed: The function raised `TaskFailed(retryable=False)`, or its result is not JSON or does not match `returns`.
            Exception: The exception that the function raised, in this attempt or in an earlier one.
        """
        _check_name_is_first("step", name)
        keywords = {**keywords, **kwargs} if kwargs else keywords
        currency = "" if estimate is None else self.currency
        work = entries.make_work(function, arguments, keywords, quota, estimate, retry, timeout, currency)
        return self._work("step", name, key, work, match, returns)

    @overload
    def effect(
        self, name: str, function: Callable[[*Arguments], Any], *arguments: *Arguments, returns: type[T],
        verify: Callable[[*Arguments], Any] | None = None, key: Key = None, quota: str | None = None, estimate: Amounts = None,
        match: Any = ..., retry: Retry | int | None = None, timeout: float | timedelta | None = None,
    ) -> Coroutine[Any, Any, T]: ...  # fmt: skip

    @overload
    def effect(
        self, name: str, function: Callable[[*Arguments], Awaitable[T]], *arguments: *Arguments,
        verify: Callable[[*Arguments], Any] | None = None, key: Key = None, quota: str | None = None, estimate: Amounts = None,
        match: Any = ..., retry: Retry | int | None = None, timeout: float | timedelta | None = None,
    ) -> Coroutine[Any, Any, T]: ...  # fmt: skip

    @overload
    def effect(
        self, name: str, function: Callable[[*Arguments], T], *arguments: *Arguments,
        verify: Callable[[*Arguments], Any] | None = None, key: Key = None, quota: str | None = None, estimate: Amounts = None,
        match: Any = ..., retry: Retry | int | None = None, timeout: float | timedelta | None = None,
    ) -> Coroutine[Any, Any, T]: ...  # fmt: skip

    @overload
    def effect(
        self, name: str, function: Callable[..., Awaitable[T]], *arguments: Any, kwargs: Mapping[str, Any],
        verify: Callable[..., Any] | None = None, key: Key = None, quota: str | None = None, estimate: Amounts = None,
        match: Any = ..., retry: Retry | int | None = None, timeout: float | timedelta | None = None,
    ) -> Coroutine[Any, Any, T]: ...  # fmt: skip

    @overload
    def effect(
        self, name: str, function: Callable[..., T], *arguments: Any, kwargs: Mapping[str, Any],
        verify: Callable[..., Any] | None = None, key: Key = None, quota: str | None = None, estimate: Amounts = None,
        match: Any = ..., retry: Retry | int | None = None, timeout: float | timedelta | None = None,
    ) -> Coroutine[Any, Any, T]: ...  # fmt: skip

    @overload
    def effect(
        self, name: str, function: Callable[..., Any], *arguments: Any, returns: Any, kwargs: Mapping[str, Any] | None = None,
        verify: Callable[..., Any] | None = None, key: Key = None, quota: str | None = None, estimate: Amounts = None,
        match: Any = ..., retry: Retry | int | None = None, timeout: float | timedelta | None = None,
    ) -> Coroutine[Any, Any, Any]: ...  # fmt: skip

    @overload
    def effect(
        self, name: str, function: Callable[P, Awaitable[T]], /, *arguments: P.args, **keywords: P.kwargs
    ) -> Coroutine[Any, Any, T]: ...

    @overload
    def effect(
        self, name: str, function: Callable[P, T], /, *arguments: P.args, **keywords: P.kwargs
    ) -> Coroutine[Any, Any, T]: ...

    def effect(  # type: ignore[misc]
        self,
        name: str,
        function: Callable[..., Any],
        *arguments: Any,
        verify: Callable[..., Any] | None = None,
        key: Key = None,
        quota: str | None = None,
        estimate: Amounts = None,
        returns: Any = None,
        match: Any = Default.AUTO,
        retry: Retry | int | None = None,
        timeout: float | timedelta | None = None,
        kwargs: Mapping[str, Any] | None = None,
        **keywords: Any,
    ) -> Any:
        """Runs a step that must not happen twice, such as a payment.

        The start of the effect is recorded before the function is called, and its outcome is recorded afterwards. After a crash,
        a timeout or another unknown outcome, the effect is not called again until `verify` or a person has found out whether it
        happened (see docs/guides/effects.md).

        Args:
            name: The name of the effect.
            function: The async or plain function to call.
            *arguments: Positional arguments for the function.
            verify: A function that checks whether the effect has already happened. It is called with the same arguments before
                any retry. If it returns False, `function` is called. If it returns None, a person is asked. Any other value
                becomes the effect's result. Without `verify`, a person is asked whether the effect happened. If they answer
                yes, the result is True, so `returns` must accept True.
            key: Identifies the thing that is done, such as an order. Calls with different keys never count as repeats of each
                other.
            quota: The name of a quota to wait for, as in `step`.
            estimate: The amounts to reserve from the task's budget, as in `step`.
            returns: The type to convert the recorded JSON to.
            match: A value that identifies the call instead of its arguments. If it changes after the effect has started, the task
                fails.
            retry: The maximum number of calls, or a `Retry` policy.
            timeout: The time, in seconds or as a `timedelta`, after which one call of the function fails with TimeoutError.
            kwargs: Keyword arguments for the function whose names are also options of `effect`.
            **keywords: Any other keyword arguments are passed to the function.

        Returns:
            The function's result after a round trip through JSON, converted to `returns` if that is given.

        Raises:
            StepFailed: The function raised `TaskFailed(retryable=False)`, or its result is not JSON or does not match `returns`.
            Exception: The exception that the function raised, in this attempt or in an earlier one.
        """
        _check_name_is_first("effect", name)
        work = entries.make_work(
            function, arguments, {**keywords, **(kwargs or {})}, quota, estimate, retry, timeout, self.currency
        )
        return self._work("effect", name, key, work._replace(verify=verify), match, returns)

    def _work(self, kind: Kind, name: str, key: Key, work: Work, match: Any, returns: Any, *, blocks: bool | None = None) -> Any:
        convert = None if returns is None else entries.converter_for(returns)
        work = work._replace(returns_arrays=True) if returns is not None and declares_array(returns) else work
        call = entries.draw(self._state, kind, name, key, (work.arguments, work.keywords), match, work)
        return entries.perform_one(self._state, call, convert, blocks=blocks)

    @overload
    def open_step(
        self, name: str, *, returns: type[T], key: Key = None, quota: str | None = None, estimate: Amounts = None,
        match: Any = None,
    ) -> OpenStep[T]: ...  # fmt: skip

    @overload
    def open_step(
        self, name: str, *, key: Key = None, quota: str | None = None, estimate: Amounts = None, returns: Any = None,
        match: Any = None,
    ) -> OpenStep[Any]: ...  # fmt: skip

    def open_step(
        self,
        name: str,
        *,
        key: Key = None,
        quota: str | None = None,
        estimate: Amounts = None,
        returns: Any = None,
        match: Any = None,
    ) -> OpenStep[Any]:
        """Records a block of code as a step. Use it for generators, and for frameworks with hooks before and after a call.

        Example:
            ```python
            async with ctx.open_step("model", match=prompt) as step:
                if not step.is_recorded:
                    step.result = await ask_model(prompt)
            ```

        Args:
            name: The name of the step.
            key: Distinguishes steps that have the same name.
            quota: The name of a quota to wait for, as in `step`.
            estimate: The amounts to reserve from the task's budget, as in `step`.
            returns: The type to convert the recorded JSON to.
            match: A value that identifies the step. A block has no arguments, so pass its inputs here.

        Returns:
            A context manager with the attributes `is_recorded` and `result`.
        """
        opened: OpenStep[Any] = OpenStep(self._state, entries.converter_for(returns))
        work = entries.make_work(opened._block, (), {}, quota, estimate, None, None, self.currency)._replace(is_block=True)
        opened._call = entries.draw(self._state, "step", name, key, None, match, work)
        if match is None:  # A block has no arguments. Its inputs are the variables around it.
            opened._call.values = [*opened._call.values, *self._state.branches.digests.of(None, (), callers_collections())[0]]
        return opened

    @contextlib.contextmanager
    def scope(self, name: str | int) -> Iterator[None]:
        """Groups the durable calls of a `with` block under a name, so that they are not confused with calls outside the block.

        The scope also applies to asyncio tasks that the block starts.

        Args:
            name: A string or an integer that is the same in every attempt.

        Raises:
            TypeError: `name` is neither a string nor an integer.
        """
        if not isinstance(name, str | int):
            raise TypeError(f"a scope's name must be a string or an integer that is the same in every attempt, got {name!r:.100}")
        outer = scope.get()
        scope.set(f"{outer}{name}/")
        try:
            yield
        finally:
            scope.set(outer)

    def record_inputs(self, is_on: bool = True) -> contextlib.AbstractContextManager[None]:
        """Records the arguments of the steps, effects and model calls in a `with` block, so that the dashboard can show them.

        Args:
            is_on: With False, the block's arguments are not recorded even if the agent or the task type records inputs.
        """
        return recorded_inputs.choosing(bool(is_on))

    @contextlib.contextmanager
    def watching(self, **values: Any) -> Iterator[None]:
        """Records the changes that the steps in this `with` block make to the values, and repeats them in a replay.

        An adapter uses this method for the state that a framework passes to its tools. If a change cannot be stored, a replay
        of that step fails with `step_changes_input`. The values do not identify the step.

        Args:
            **values: The objects to watch, under the names that the warning shows.
        """
        outer = watched.get()
        watched.set(values)
        try:
            yield
        finally:
            watched.set(outer)

    def warn_of_lost_state(self, message: str) -> None:
        """Gives the task the warning `change_lost`. An adapter calls this for state that it cannot restore in a replay.

        A later replay that skips the newest recorded step then fails with that code.

        Args:
            message: A description of the state, and the remedy.
        """
        replay = self._state.ensure_replay()
        replay.warnings.caution("change_lost", message)
        call_on(replay.loop, replay.divergence.note_lost_state, message)

    def note_model(self, model: str, *, input_tokens: int | None = None, output_tokens: int | None = None) -> None:
        """Records which model the current step calls, for the dashboard and the metrics. Outside a step, this does nothing.

        The wrapped model clients call this themselves. It charges nothing, so use `add_cost` for budgets.

        Args:
            model: The model's name.
            input_tokens: The tokens of the request, as the provider reported them.
            output_tokens: The tokens of the response.
        """
        if (step := self._state.step) is not None:
            step.note_model(model, input_tokens, output_tokens)

    def note_retry(self, *, waited_ms: int = 0) -> None:
        """Counts a retry that the current step's function makes by itself. Outside a step, this does nothing.

        Args:
            waited_ms: The pause before the retry, which the dashboard shows as part of the step's waiting time.
        """
        if (step := self._state.step) is not None:
            step.count_in_notes("retries", 1)
            step.count_in_notes("waited_ms", int(waited_ms))

    def state_log(self, name: str) -> Coroutine[Any, Any, StateLog]:
        """Opens a log in the task's journal, for a framework that saves its own state and resumes from it.

        Args:
            name: The name under which the log's entries are recorded.

        Returns:
            The log, with the values that earlier attempts have saved. Every call with this name returns the same object.
        """
        return open_log(self._state, name)  # type: ignore[no-any-return]

    @property
    def step_position(self) -> int | None:
        """The number of earlier steps that have the same name and key as the current step, or None outside a step."""
        step = self._state.step
        return None if step is None or step.id is None else step.id.n

    @property
    def step_identity(self) -> str | None:
        """A string that identifies the current step within the task's journal, or None outside a step.

        It depends on the step's name, key and arguments. Unlike `step_position`, it is the same in every attempt even if parallel
        steps start in another order.
        """
        step = self._state.step
        return None if step is None else self._state.ensure_replay().ledger.matcher.identity_of(step)

    @property
    def is_replaying(self) -> bool:
        """Whether an earlier attempt has already run the code at this point. Use it to avoid logging or emitting twice."""
        return self._state.is_replaying and self._state.step is None

    # ---- time and randomness --------------------------------------------------------------------

    def now(self) -> Coroutine[Any, Any, datetime]:
        """Returns the current time in UTC. The value is recorded, so every replay gets the same time."""
        return self._recorded("now", lambda: datetime.now(UTC).isoformat(), datetime.fromisoformat)

    def uuid(self) -> Coroutine[Any, Any, uuid.UUID]:
        """Returns a random UUID. The value is recorded, so every replay gets the same UUID."""
        return self._recorded("uuid", lambda: str(uuid.UUID(bytes=os.urandom(16), version=4)), uuid.UUID)

    def random(self) -> Coroutine[Any, Any, float]:
        """Returns a random number that is at least 0 and less than 1. The value is recorded, so every replay gets the same
        number.
        """
        return self._recorded("random", random.random, float)

    def _recorded(self, name: str, make: Callable[[], Any], convert: Callable[[Any], T]) -> Coroutine[Any, Any, T]:
        @bookkeeping
        async def draw_value() -> Any:
            return make()

        call = entries.draw(self._state, "step", f"ctx.{name}", None, None, None, Work(draw_value))
        return entries.perform_one(self._state, call, lambda value, _: convert(value))  # type: ignore[no-any-return]

    def sleep(self, duration: float | timedelta | datetime, *, name: str = "sleep", key: Key = None) -> Coroutine[Any, Any, None]:
        """Sleeps durably. The wake-up time is recorded, so a retry does not start the wait again.

        While the task sleeps for more than a second, the agent can use its slot for other tasks (see docs/guides/waiting.md).

        Args:
            duration: A number of seconds, a `timedelta`, or a `datetime` with a time zone to sleep until.
            name: The name under which the sleep is recorded.
            key: Distinguishes sleeps that have the same name.
        """
        request = _sleep_request(duration)
        entries.check_wait_in_effect(self._state, self._state.step, "calls ctx.sleep")
        call = entries.draw(self._state, "sleep", name, key, request)
        call.request = request
        return entries.perform_one(self._state, call)  # type: ignore[no-any-return]

    @contextlib.asynccontextmanager
    async def timeout(
        self, seconds: float | timedelta | datetime, *, name: str = "timeout", key: Key = None
    ) -> AsyncIterator[None]:
        """Limits the time of an `async with` block, like `asyncio.timeout`, but keeps counting while the task is suspended.

        Args:
            seconds: A number of seconds, a `timedelta`, or a `datetime` with a time zone at which the timeout expires.
            name: The name under which the timeout is recorded.
            key: Distinguishes timeouts that have the same name.

        Raises:
            TimeoutError: The block did not finish in time.
        """
        state = self._state
        request = _sleep_request(seconds)
        call = entries.draw(state, "sleep", name, key, request)
        call.request = request
        call.is_time_limit = True
        waiting = entries.perform_one(state, call)
        expiry: list[BaseException] = []

        async def expire() -> None:
            try:
                await waiting
            except Suspended:
                return
            except Exception as error:  # noqa: BLE001 — it is raised from the block.
                expiry.append(error)
            limit.reschedule(0)

        try:
            async with asyncio.timeout(None) as limit:
                timer = asyncio.ensure_future(expire())
                state.unawaited.pop(call, None)
                try:
                    yield
                finally:
                    timer.cancel()
        except TimeoutError as error:
            if limit.expired() and expiry:
                raise expiry[0] from error.__cause__
            raise

    # ---- children -------------------------------------------------------------------------------

    @overload
    def call(
        self, task: Task | Dag, *, returns: type[T], key: Key = None, match: Any = ..., cancel_child: bool = True
    ) -> Coroutine[Any, Any, T]: ...

    @overload
    def call(
        self, task: Task | Dag, *, key: Key = None, returns: Any = None, match: Any = ..., cancel_child: bool = True
    ) -> Coroutine[Any, Any, Any]: ...

    def call(
        self, task: Task | Dag, *, key: Key = None, returns: Any = None, match: Any = Default.AUTO, cancel_child: bool = True
    ) -> Any:
        """Runs a child task or a graph and waits for its result. A replay gets the recorded result instead of starting it again.

        While this task waits, the agent can use its slot for other tasks.

        Args:
            task: The child task. It is recorded under its name, or under its type if it has no name. A `Dag` is recorded
                as `graph` (docs/guides/fleets.md).
            key: Distinguishes calls that have the same name, type and data.
            returns: The type to convert the result to.
            match: A value that identifies the call instead of the child's type and data.
            cancel_child: Whether to cancel the child when this call is cancelled, for example by `ctx.timeout` or because it lost
                a race. With False, the child keeps running until it or this task finishes.

        Returns:
            The child's result. For a graph, it is a dict with the result of each task that no other depends on, by name.

        Raises:
            StepFailed: The child failed or was cancelled.
            GraphFailed: The graph was refused or has failed. A cancelled graph or an exhausted budget raises a plain StepFailed.
        """
        return self._children([task], key, [returns], match, cancel_child, False, lambda results: results[0])

    @overload
    def gather(
        self, *tasks: Task | Dag | Iterable[Task | Dag], returns: type[T], key: Key = None,
        return_exceptions: Literal[False] = False, cancel_child: bool = True,
    ) -> Coroutine[Any, Any, list[T]]: ...  # fmt: skip

    @overload
    def gather(
        self, *tasks: Task | Dag | Iterable[Task | Dag], key: Key = None, return_exceptions: bool = False, returns: Any = None,
        cancel_child: bool = True,
    ) -> Coroutine[Any, Any, list[Any]]: ...  # fmt: skip

    def gather(
        self,
        *tasks: Task | Dag | Iterable[Task | Dag],
        key: Key = None,
        return_exceptions: bool = False,
        returns: Any = None,
        cancel_child: bool = True,
    ) -> Any:
        """Runs several child tasks concurrently, like `call`, and waits until all of them have finished.

        Args:
            *tasks: Up to 1,000,000 child tasks, or up to 10,000 tasks and graphs, given individually or as iterables.
            key: Distinguishes calls that have the same names, types and data.
            return_exceptions: Whether to return the StepFailed of each unsuccessful child in the list, instead of raising the
                first one.
            returns: The type of every result, or a list with one type for each child.
            cancel_child: Whether to cancel the children when this call is cancelled.

        Returns:
            The children's results, in the order of `tasks`.

        Raises:
            StepFailed: A child failed or was cancelled, and `return_exceptions` is false.
        """
        rest = itertools.chain.from_iterable(given if isinstance(given, Iterable) else (given,) for given in tasks)
        awaited = list(itertools.islice(rest, STEPS_MAX + 1))
        is_map = len(awaited) >= maps.ITEMS_MIN and all(isinstance(task, Task) for task in awaited)
        items = (
            MapList(children.only_tasks(itertools.chain(awaited, rest)), self._warn_of_lost_data)
            if is_map
            else recorded_maps.shrunk_list(self._state, awaited, key, self._warn_of_lost_data)
        )
        count = len(awaited if items is None else items)
        is_one_kind = not isinstance(returns, list | tuple)
        kinds = [returns] * count if is_one_kind else list(returns)
        if len(kinds) != count:
            raise ValueError(
                f"returns= has {len(kinds)} types for {count} child tasks. Pass one type for each child, or a "
                "single type for all of them."
            )

        def one_by_one() -> Any:
            if len(awaited) > STEPS_MAX:
                raise children.too_many()
            return self._children(awaited, key, kinds, Default.AUTO, cancel_child, return_exceptions, list)

        if items is None:
            return one_by_one()
        by_kind = {id(kind): entries.converter_for(kind, of_step=False) for kind in ([returns] if is_one_kind else kinds)}

        def finish(results: map_results.Results) -> list[Any]:
            converters = (by_kind[id(kind)] for kind in kinds) if any(by_kind.values()) else ()
            return map_results.as_list(self._state, results, converters, return_exceptions=return_exceptions)

        return maps.Map(self._state, items, key, cancels_children=cancel_child).perform(one_by_one, finish)

    def _warn_of_lost_data(self, task: Task, text: bytes) -> None:
        self._warn_of_loss(task.data, text, f"the data of the child task {task.task_type!r}")

    def _children(
        self,
        tasks: list[Task | Dag],
        key: Key,
        kinds: list[Any],
        match: Any,
        cancel_child: bool,
        return_exceptions: bool,
        shape: Callable[[list[Any]], Any],
    ) -> Any:
        for task in tasks:
            if not isinstance(task, Task | Dag):
                raise TypeError(
                    f"a child task must be a Task or a Dag, got {task!r:.100}. Pass Task('type', data), or use asyncio.gather to "
                    "run steps concurrently."
                )
        converters = [entries.converter_for(kind, of_step=False) for kind in kinds]
        texts = [encode(task.to_wire(), "task") for task in tasks]
        key_reads.record_before_children(self._state)
        calls = []
        plans = {}
        for task, text in zip(tasks, texts, strict=True):
            if isinstance(task, Task):
                self._warn_of_lost_data(task, text)
            else:
                for member in task.tasks:
                    self._warn_of_lost_data(member, encode(member.data, "task"))
            call = children.draw(self._state, task, text, key, match)
            call.cancels_child = cancel_child
            calls.append(call)
            if isinstance(task, PlannedDag):
                plans[call] = PlanReuse(self._state, call, task.completed)

        def finish(outcomes: list[Outcome]) -> Any:
            results = []
            errors = []
            for outcome, convert in zip(outcomes, converters, strict=True):
                outcome.call.request = {}
                try:
                    results.append(entries.value_of(outcome, convert))
                except TaskFailed as error:
                    was_refused = outcome.child_id is None and outcome.exception is not None
                    if was_refused and not isinstance(error, GraphFailed):
                        raise
                    results.append(error)
                    errors.append(error)
            if errors and not return_exceptions:
                raise errors[0]
            return shape(results)

        work = functools.partial(children.outcomes, self._state, calls, plans)
        return entries.perform(self._state, [*calls, *(plan.step for plan in plans.values())], work, finish)

    def task_types(self, names: Iterable[str] | None = None) -> Coroutine[Any, Any, list[responses.TaskTypeShown]]:
        """Returns the task types that this task's tenant can use, for example to describe them to a model that writes a plan.

        The list is recorded, so a replay gets the same types.

        Args:
            names: The types to describe, in this order. By default, all types that are published or that a live agent names.

        Returns:
            One dict for each type, as from `Client.task_types`.
        """
        return task_types.read(self._state, names)  # type: ignore[no-any-return]

    def plan_faults(self) -> Coroutine[Any, Any, str]:
        """For the planner of `Task.planned_by`, returns why its last plan was refused, or an empty string.

        The text is recorded. After another refusal, the steps that follow this call run again (docs/guides/graphs.md).
        """
        return self._recorded("plan_faults", lambda: self._state.assignment.get("plan_faults", ""), str)

    # ---- questions and signals ------------------------------------------------------------------

    def ask(
        self,
        prompt: str,
        *,
        name: str | None = None,
        schema: Mapping[str, Any] | None = None,
        deadline: Deadline = None,
        otherwise: Any = Default.FAIL,
        key: Key = None,
        match: Any = Default.AUTO,
    ) -> Coroutine[Any, Any, Any]:
        """Asks a person a question and waits for the answer (see docs/guides/approvals.md).

        While the task waits, the agent can use its slot for other tasks.

        Args:
            prompt: The question to show.
            name: The name under which the question is recorded. Defaults to the prompt.
            schema: A JSON Schema that the answer must match. `{}` accepts any JSON value. Without a schema, the answer must be
                true or false, unless `otherwise` is a value of another type.
            deadline: A time, or a duration in seconds or as a `timedelta`. If there is no answer by then, the task fails with
                `input_timeout`. A duration counts from when the question is first asked.
            otherwise: The answer to use at the deadline instead of failing. It may be None.
            key: Distinguishes questions that have the same name and prompt.
            match: A value that identifies what is being approved, instead of the prompt. If it changes, the person is asked
                again.

        Returns:
            The answer, as a JSON value.
        """
        if not name and not isinstance(cast(object, prompt), str):
            raise TypeError(f"the prompt of ctx.ask must be a string, got {prompt!r:.100}. Format the question as text.")
        if schema is None and (otherwise is Default.FAIL or suits_yes_or_no(otherwise)):
            schema = YES_OR_NO
        question = {"name": name or _short(prompt), "prompt": prompt, "schema": schema}
        return self._question("question", question, deadline, otherwise, key, match, sys._getframe(1))

    def wait_for_signal(
        self, name: str, *, deadline: Deadline = None, otherwise: Any = Default.FAIL, key: Key = None
    ) -> Coroutine[Any, Any, Any]:
        """Waits for a signal and returns its value. While the task waits, the agent can use its slot for other tasks.

        Signals addressed to this task are delivered first, in the order in which they were sent. If there are none, the task
        receives the latest signal sent to the whole tenant, provided that it is at most 24 hours old and the task has not
        received it before.

        Args:
            name: The name of the signal.
            deadline: A time, or a duration in seconds or as a `timedelta`. If no signal arrives by then, the task fails with
                `input_timeout`.
            otherwise: The value to return at the deadline instead of failing. It may be None.
            key: Distinguishes waits for the same signal.

        Returns:
            The signal's value.
        """
        return self._question("signal", {"name": name, "signal": name}, deadline, otherwise, key, None, sys._getframe(1))

    def close_signal(self, name: str) -> Coroutine[Any, Any, bool]:
        """Stops accepting a signal, unless one is queued. Call it before the task finishes, so that no signal is left unread.

        Senders then get a ConflictError, until the task waits for the signal again.

        Args:
            name: The name of the signal.

        Returns:
            True if the signal is now closed, or False if the task has to receive one with `wait_for_signal` first.
        """
        call = entries.draw(self._state, "signal", name, "close", None, None)
        call.request = {"question": {"name": name, "signal": CLOSE_SIGNAL, "deadline": "2000-01-01T00:00:00Z", "otherwise": None}}
        call.extra_notes["closes"] = True
        return entries.perform_one(self._state, call)  # type: ignore[no-any-return]

    @property
    def input(self) -> Any:
        """The most recent answer or signal that the task has received, or None if it has received none."""
        state = self._state
        if state.replay is not None and (newest := state.replay.waits.newest_answer()) is not None:
            return decode(newest.result)
        return state.old_answers[-1]["value"] if state.old_answers else None

    def _question(
        self,
        kind: Kind,
        question: dict[str, Any],
        deadline: Deadline,
        otherwise: Any,
        key: Key,
        match: Any,
        caller: FrameType,
    ) -> Coroutine[Any, Any, Any]:
        question = {name: value for name, value in question.items() if value is not None}
        if deadline is not None:
            question["deadline"] = _deadline(deadline)
        if otherwise is not Default.FAIL and (otherwise is not None or deadline is not None):
            question["otherwise"] = otherwise
        # Encode now, so that an invalid question raises at the user's call site.
        request = {"question": decode(encode(question, "question"))}
        state = self._state
        replay = self._state.ensure_replay()
        call = entries.draw(state, kind, question["name"], key, question.get("prompt"), match)
        call.request = request
        if running_loop() is replay.loop and replay.ledger.phase is not Phase.LOADING and discards_result(caller):
            replay.waits.pass_or_suspend(call)
            return None  # type: ignore[return-value]
        return entries.perform_one(state, call)  # type: ignore[no-any-return]

    # ---- progress, checkpoints and cost ----------------------------------------------------------

    def progress(self, fraction: float, message: str | None = None) -> None:
        """Reports the task's progress. If several updates are made in quick succession, only the latest is sent.

        Args:
            fraction: The share of the work that is done, from 0 to 1.
            message: A short description of the current state.

        Raises:
            ValueError: `fraction` is not between 0 and 1.
        """
        if not 0.0 <= fraction <= 1.0:
            raise ValueError(f"progress must be a fraction from 0 to 1, got {fraction!r}. Divide a percentage by 100.")
        self._state.progress.update(float(fraction), None if message is None else str(message))

    def set_quality(self, value: float) -> None:
        """Rates the task's result, which adjusts the agent's learned capability levels when the task completes.

        Do not await this method. The last call wins. A checkpoint does not store the value.

        Args:
            value: The quality of the result, from 0 to 1.

        Raises:
            TypeError: `value` is not a number.
            ValueError: `value` is not between 0 and 1.
            RuntimeError: The method was called inside a step, where a replay would lose the value.
        """
        if isinstance(value, bool) or not isinstance(cast(object, value), numbers.Real):
            raise TypeError(f"ctx.set_quality needs a number from 0 to 1, got {value!r:.100}. Convert it with float().")
        if not 0 <= value <= 1:
            remedy = ". Divide a percentage by 100." if value > 1 else ""
            raise ValueError(f"ctx.set_quality needs a number from 0 to 1, got {value!r:.100}{remedy}")
        if self._state.step is not None:
            raise RuntimeError(
                "ctx.set_quality was called inside a step, so a replay would lose it. Return the value from the step, and call "
                "ctx.set_quality after it."
            )
        self._state.quality = float(value)

    @overload
    def save_checkpoint(self, checkpoint: Any, *, forget_steps: Literal[False] = False) -> Reply[None]: ...

    @overload
    def save_checkpoint(self, checkpoint: Any, *, forget_steps: bool) -> Awaitable[None]: ...

    def save_checkpoint(self, checkpoint: Any, *, forget_steps: bool = False) -> Any:
        """Saves a value that `ctx.checkpoint` returns from now on, including in later attempts.

        The method returns immediately, and the checkpoint reaches the cluster a few milliseconds later. To continue only when the
        checkpoint is durable, await the call, or use `ctx.save_checkpoint(x).wait()` in a plain function.

        Args:
            checkpoint: A JSON value of up to 64 MiB. Above 1 MiB, it is stored as a blob.
            forget_steps: Whether to delete all recorded steps as well, so that a loop can run forever (see
                docs/guides/waiting.md). With this option, an async function must await the call, and a plain function blocks
                until it is done.

        Returns:
            An awaitable that completes when the checkpoint is durable.

        Raises:
            NotJsonError: The value cannot be stored as JSON.
            TooLargeError: The value is larger than 64 MiB.
        """
        state = self._state
        raw = encode_wrapped(checkpoint, "checkpoint", OFFLOADED_BYTES_MAX)
        if state.session_changes is not None:
            reason = "an attempt that resumes from this checkpoint would lack the turn's earlier changes to its session"
            raise TaskFailed("session_in_checkpoint", f"{reason}. Change the session after the last checkpoint.", retryable=False)
        self._warn_of_loss(checkpoint, raw, "the checkpoint")
        if not forget_steps:
            state.check_not_ending()
            return Reply(state.save_checkpoint(raw), _same, blocks=False)
        return entries.perform(state, [DurableCall("checkpoint", "forget_steps", "")], lambda: self._forget_steps(raw), _same)

    def _warn_of_loss(self, value: Any, raw: bytes, what: str) -> None:
        if loss := value_losses.of_json(value, raw, what):
            self._state.warnings.warn(value_losses.CODE, loss)

    async def _forget_steps(self, checkpoint: bytes) -> None:
        state = self._state
        replay = self._state.ensure_replay()
        if replay.ledger.phase is Phase.LOADING:
            await replay.load()
        replay.warn_about_lossy_errors()
        if replay.ledger.life is not Life.ACTIVE:
            raise replay.ledger.interruption()
        if state.step is not None or replay.ledger.pending or any(call.stage is not Stage.OVER for call in replay.ledger.running):
            raise RuntimeError(
                "save_checkpoint(forget_steps=True) cannot be used while a step is in progress. Call it outside any step, "
                "and await all other steps first."
            )
        if state.checkpoints.is_resuming_from(checkpoint):
            return  # An earlier attempt made this same call, and the journal holds the steps that followed it.
        replay.finish_replay()
        if state.ensure_replay().ledger.ending is not None:
            raise replay.ledger.interruption()
        if state.hold.reads:
            await replay.execution.spawn(key_reads.report_all(state))
        await replay.execution.spawn(replay.journal.forget(checkpoint, replay.doubts.notes_to_keep()))
        state.begin_anew(checkpoint)
        replay.begin()

    def add_cost(self, **amounts: int | str) -> None:
        """Reports what the task has spent, as in `ctx.add_cost(tokens=812, calls=1)`.

        Inside a step, the cost is charged when the step is recorded. Outside a step, it is charged when the attempt finishes, and
        a replay of the same call does not charge it again. If the task never reports a unit of its budget, the full reserved
        amount of that unit is charged. If the SDK has already charged an earlier step for the request of a plain model client, a
        report of that cost is not charged again.

        Args:
            **amounts: The amount spent of each unit, as a non-negative integer. Money is in millionths, or is text such as
                `"0.003 USD"`.

        Raises:
            TypeError: An amount is not an integer.
            ValueError: An amount is negative.
        """
        counted = entries.integer_amounts(amounts, "ctx.add_cost", self.currency)
        if min(counted.values(), default=0) < 0:
            raise ValueError(f"the amounts passed to add_cost must not be negative, got {amounts}")
        self._state.add_cost(counted)

    def spend(self, **cost: int | str) -> Reply[None]:
        """Reserves more of the task's budget, beyond its cost estimate. Call it before spending the extra amount.

        If the task has no budget, every reservation succeeds.

        Args:
            **cost: The amount to reserve of each unit.

        Returns:
            A reply that an async function must await.

        Raises:
            BudgetExhausted: The budget has too little left.
            LeaseLost: This agent no longer holds the attempt.
        """
        state = self._state
        return Reply(state.requests.spend(state, parse_amounts(cost, self.currency)), _same, on_error=state.enforce_budget)

    @contextlib.contextmanager
    def enforce_budget(self) -> Iterator[None]:
        """Makes an exhausted budget inside a `with` block fail the task, even if the code in the block catches the exception.

        Use it around a framework that turns exceptions into messages for a model. It applies to steps, child tasks and `spend`,
        also in the asyncio tasks that the block starts. No further step starts after the budget has run out.
        """
        outer = enforces_budget.get()
        enforces_budget.set(True)
        try:
            yield
        except TaskFailed as error:
            self._state.enforce_budget(error)
            raise
        finally:
            enforces_budget.set(outer)

    # ---- graphs, locks, keys and blobs -----------------------------------------------------------

    def expand(self, tasks: Sequence[Task], *, join: str | None = None, count: int | None = None) -> Expansion:
        """Atomically adds child tasks to this task, without waiting for them (see docs/guides/graphs.md).

        The children are cancelled if this attempt fails. If it completes, the task waits until its children have finished. To use
        a child's result inside the function, use `call` or `gather` instead. If the nodes have no memory for the children, the
        task is suspended and its function runs again later, unless `max_attempts` is 1.

        Args:
            tasks: The child tasks. A dependency can be the name of another task in this list, the id of a child that was added
                earlier, or the id of a finished task.
            join: The join policy, which decides how many children must complete.
            count: The number of children that must complete, for a policy that takes one.

        Returns:
            A reply whose `tasks` property has the children's ids. An async function must await it.

        Raises:
            LeaseLost: This agent no longer holds the attempt.
            ProblemError: The cluster rejected the children.
        """
        self._state.check_not_ending()
        added = list(tasks) if isinstance(tasks, Iterable) else None
        if added is None or not all(hasattr(task, "to_wire") for task in added):
            given = "a single Task" if isinstance(tasks, Task) else f"{tasks!r:.100}"
            raise TypeError(f"ctx.expand takes a list of tasks, got {given}. Write ctx.expand([Task('type', data)]).")
        body: dict[str, Any] = {"epoch": self.fence, "tasks": [task.to_wire() for task in added], **join_to_wire(join, count)}
        self._state.has_expanded = True
        state = self._state
        if state.replay is not None and state.assignment.get("has_steps") and (in_doubt := state.replay.doubts.for_child()):
            body["effects_in_doubt"] = in_doubt
        added_children = key_reads.after_recording(state, lambda: state.requests.expand(state, body))
        expansion = Expansion(added_children, _same, on_error=self._wait_for_memory)
        state.unawaited_expansions = tuple(one for one in (*state.unawaited_expansions, expansion) if not one._is_observed)
        return expansion

    def _wait_for_memory(self, error: Exception) -> None:
        """Suspends the task if the cluster has no memory for its children yet. Inside a step, the step gets the error."""
        if (resume_us := resume_time_us(error)) is not None and self._state.step is None:
            replay = self._state.ensure_replay()
            call_on(replay.loop, replay.waits.suspend_until, resume_us)
            raise replay.ledger.interruption() from None

    def lock(
        self, name: str, *, timeout_s: float | timedelta | None = None, mode: str = "exclusive", order: str = "fifo"
    ) -> Lock:
        """Returns a cluster-wide lock to use with `async with`, or with `with` in a plain function (see docs/guides/locks.md).

        The task keeps the lock while it sleeps, waits for child tasks or waits for an answer. Use `lock.token` as a fencing token
        for the block's writes. `lock.check()` raises LockLost a few seconds after another owner has taken the lock.

        Args:
            name: The name of the lock.
            timeout_s: The maximum time to wait for the lock, in seconds. By default there is no limit.
            mode: `"exclusive"` or `"shared"`.
            order: The order in which waiting tasks get the lock: `"fifo"`, or `"priority"` to serve higher priorities first.

        Returns:
            A context manager that acquires the lock when its block is entered.

        Raises:
            ConflictError: Entering the block failed. The code is `lock_held` after `timeout_s`, or `deadlock` if tasks would wait
                for each other.
            LeaseLost: This agent no longer holds the attempt.
        """
        state = self._state
        body = {"task_id": state.key[0], "epoch": state.key[1], "mode": mode, "order": order}
        return state.requests.lock(state, name, body, state.assignment.get("tenant"), durations.seconds(timeout_s))

    def read(self, key: str) -> Reply[Any]:
        """Reads a key from the cluster and makes the task's result depend on it.

        If someone else changes the key between the first read and the task's completion, the task has a conflict. By
        default it then runs again. If the task writes the key, that write succeeds only while the read is current, and later
        changes are no conflict (see docs/guides/conflicts.md).

        Args:
            key: The key to read.

        Returns:
            A reply with the key's value, which is None for a missing key. An async function awaits the reply, and a plain
            function reads its `value`.
        """
        state = self._state
        state.note_use_of_attempt()
        thread_pools.follow_submits(current)
        checks_turns = state.requests.machine_version >= SAFE_DEFAULTS_VERSION
        read = state.key_turns.begin_read(key, state.step, state.lineage) if checks_turns else None

        def remember(found: tuple[Any, int | None]) -> Any:
            value, revision = found
            if read is not None:
                read.revision = revision
            key_reads.depend_on(state, key, revision)
            return value

        return Reply(key_reads.read(state, key), remember)

    def upload_blob(self, source: Source) -> Awaitable[Blob]:
        """Stores data in the cluster as a blob (see docs/guides/files.md).

        Args:
            source: The bytes to store, or the path of a file.

        Returns:
            A `Blob` reference, which can be included in a result or in a child task's data.
        """
        return self._transfer(lambda: self._state.blobs.upload(source))

    def read_blob(self, blob: Blob) -> Awaitable[bytes]:
        """Reads a blob into memory.

        Args:
            blob: A blob that belongs to the task's tenant.

        Returns:
            The blob's content.
        """
        return self._transfer(lambda: self._state.blobs.read(blob))

    def download_blob(self, blob: Blob, path: str | os.PathLike[str]) -> Awaitable[None]:
        """Downloads a blob to a file. The file appears only when the download is complete.

        Args:
            blob: A blob that belongs to the task's tenant.
            path: The path of the file to write.
        """
        return self._transfer(lambda: self._state.blobs.download(blob, path))

    def _transfer(self, request: Callable[[], Awaitable[T]]) -> Awaitable[T]:
        return await_or_block(self._state.requests.start(for_attempt(self._state, request)))  # type: ignore[no-any-return]

    # ---- logs and output -------------------------------------------------------------------------

    def log(self, text: str, level: str = "info") -> None:
        """Adds a line to the task's log. Do not await this method.

        Args:
            text: The line to add.
            level: The line's log level, such as `"info"`, `"warning"` or `"error"`.
        """
        self._state.progress.log(str(text), str(level))

    def emit(self, text: Any, *, kind: str | None = None) -> None:
        """Streams text or a custom event to the clients that follow the task (see docs/guides/streaming.md).

        Do not await this method. The cluster keeps the output in memory only, and output beyond the size limit appears as a gap.
        Output that is emitted inside a step is labelled with that step.

        Args:
            text: The text to append to the task's output. With `kind`, it is the event's value: up to 64 KiB of any JSON.
            kind: Makes the value a custom event of this kind, such as `"tool"`. `client.follow` delivers such events.

        Raises:
            TypeError: Without `kind`, `text` is not a string. With `kind`, it cannot be encoded as JSON.
            ValueError: The event is too large, or `kind` is empty or too long.
        """
        if kind is None and not isinstance(text, str):
            raise TypeError(
                f"ctx.emit takes a string, got {type(text).__name__}. Convert the value with str() or json.dumps(), or pass "
                'kind="NAME" to send it as a custom event.'
            )
        self._state.emitter.emit(text if kind is None else custom_event(kind, text))
        if kind == "ui" and self._state.emitter.ui_watcher is not None:
            self._state.emitter.ui_watcher(text)


def _around_write(keys: set[str], is_conditional: bool) -> contextlib.AbstractAsyncContextManager[Mapping[str, str]]:
    submitter = thread_pools.submitter(current)
    variables = copy_context() if submitter is None else submitter
    context = variables.get(current)
    if context is None or not keys:
        return contextlib.nullcontext({})
    # Other work in a thread pool may be meant to outlive the task that has submitted it.
    if submitter is not None and not key_writes.has_read_any(context._state, keys):
        return contextlib.nullcontext({})
    return key_writes.writing(context._state, variables, keys, is_conditional, is_in_pool=submitter is not None)


def _state_user() -> Mapping[str, str]:
    submitter = thread_pools.submitter(current)
    context = current.get() if submitter is None else submitter.get(current)
    if context is None or not context._state.assignment.get("may_be_reused"):
        return {}
    return {STATE_USER_HEADER: context.task_id}


client_state.WRITE_HOOKS.append(_around_write)
STATE_USE_HOOKS.append(_state_user)


def _same(value: Any) -> Any:
    return value


def _check_name_is_first(method: str, name: object) -> None:
    if callable(name):
        function = getattr(name, "__name__", "function")
        raise TypeError(f"ctx.{method} takes a name before the function. Write ctx.{method}({function!r}, {function}, ...).")


def _sleep_request(duration: float | timedelta | datetime) -> dict[str, Any]:
    if isinstance(duration, datetime):
        return {"until": rfc3339(duration)}
    try:
        seconds = duration.total_seconds() if isinstance(duration, timedelta) else float(duration)
    except (TypeError, ValueError) as error:
        raise type(error)(
            f"the duration must be a number of seconds, a timedelta or a datetime with a time zone, got {duration!r:.100}"
        ) from None
    if not math.isfinite(seconds):
        raise ValueError(f"the duration must be a finite number of seconds, got {seconds}")
    if isinstance(cast(object, duration), str):
        warn_once(f"a duration was given as the string {duration!r:.100}. Pass a number of seconds, such as {seconds:g}.")
    return {"sleep_ms": round(max(0.0, seconds) * 1000)}


def _deadline(deadline: float | timedelta | datetime | str) -> str:
    """Converts a deadline to an RFC 3339 time. A replay cannot extend it, because the cluster keeps the value first sent."""
    if isinstance(deadline, datetime | str):
        return rfc3339(deadline)
    duration_s = durations.seconds(deadline)
    if isinstance(duration_s, bool) or not isinstance(duration_s, int | float) or not abs(duration_s) <= _DEADLINE_S_MAX:
        raise TypeError(
            f"a deadline must be a datetime, or at most ten years in seconds or as a timedelta, got {deadline!r:.100}"
        )
    return rfc3339(datetime.now(UTC) + timedelta(seconds=duration_s))


def _short(prompt: str) -> str:
    """Returns the default name of a question: its prompt, or the prompt's digest if the prompt is too long."""
    text = prompt.encode()
    return prompt if len(text) <= NAME_BYTES_MAX else blake2b(text, digest_size=16).hexdigest()
