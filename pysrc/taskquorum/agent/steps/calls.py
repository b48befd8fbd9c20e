"""The part of `ctx` that is durable. Async functions `await` each call; plain ones are held, and get the value."""

from __future__ import annotations

import math
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Mapping
from datetime import timedelta
from operator import index
from typing import TYPE_CHECKING, Any

from taskquorum.agent.exceptions import StepFailed
from taskquorum.agent.steps.plans import Invoke, Plan
from taskquorum.agent.steps.runner import StepRunner, Work
from taskquorum.client.task import Task

if TYPE_CHECKING:
    from taskquorum.common.typed_values import Converter


class DurableCalls(ABC):
    """`Context` has all of it."""

    @property
    @abstractmethod
    def _steps(self) -> StepRunner: ...

    def step(
        self,
        name: str,
        function: Callable[..., Any],
        *arguments: Any,
        key: str | int | None = None,
        quota: str | None = None,
        estimate: Mapping[str, int] | None = None,
        returns: Any = None,
    ) -> Any:
        """Calls `function(*arguments)` once in the task's life, and gives every attempt its result, as JSON (docs/steps.md).

        A step is recognised by its name and how often that came before; parallel branches that use one name need a `key` each.
        With `quota` or `estimate` (`{"tokens": 4000}`) it first waits for room in the quota and the task's budget; what the
        function counts with `add_cost` is settled with its record. Raises StepFailed if the function raised
        `TaskFailed(retryable=False)`, now or in an earlier attempt; other exceptions pass, and the next attempt calls it again.

        With `returns=Model` every attempt gets the result as that type. One that does not fit is recorded all the same, and
        raises StepFailed `step_wrong_type` (docs/types.md).
        """
        work, convert = step_work(function, arguments, quota, estimate), converter_for(returns)
        return self._steps.run(converted(self._steps.step(self._steps.draw(name, key), work), convert, name))

    def effect(
        self,
        name: str,
        function: Callable[..., Any],
        *arguments: Any,
        verify: Callable[..., Any] | None = None,
        key: str | int | None = None,
        quota: str | None = None,
        estimate: Mapping[str, int] | None = None,
        returns: Any = None,
    ) -> Any:
        """A step that must not be repeated: its intention is recorded before the call, its outcome after.

        If an attempt finds the intention alone, it calls `verify(*arguments)`: False makes it call the function, None asks a
        person (`ask`), and any other value is the effect's result. Without `verify` a person is asked; their yes is the
        result True, which `returns` must allow for.
        """
        work = step_work(function, arguments, quota, estimate)._replace(is_effect=True, verify=verify)
        convert = converter_for(returns)
        return self._steps.run(converted(self._steps.step(self._steps.draw(name, key), work), convert, name))

    def sleep(self, duration: float | timedelta, *, name: str = "sleep", key: str | int | None = None) -> Any:
        """Waits for so many seconds, once in the task's life. Beyond a second the attempt ends, and the task holds no slot: its
        function begins again from the top, with its recorded steps."""
        seconds = duration.total_seconds() if isinstance(duration, timedelta) else float(duration)
        if not math.isfinite(seconds):
            raise ValueError(f"a sleep lasts a number of seconds, not {seconds}")
        return self._steps.run(self._steps.sleep(self._steps.draw(name, key, "sleep"), max(0.0, seconds)))

    def call(self, task: Task, *, key: str | int | None = None, returns: Any = None) -> Any:
        """Runs a child, once in the task's life, and returns its result; meanwhile the task holds no slot, as in `sleep`. The
        step's name is the child's name, else its type. Raises StepFailed with the child's error. `returns` as in `step`."""
        return self._steps.run(_only(self._gather([task], key, False, [returns])))

    def gather(
        self, *tasks: Task | Iterable[Task], key: str | int | None = None, return_exceptions: bool = False, returns: Any = None
    ) -> Any:
        """`call` for children that run side by side: their results in order, once all have ended. Raises the StepFailed of the
        first that did not complete; with `return_exceptions` that stands in the list. `returns` is the type of each result,
        or a list with one type for each child."""
        children = [task for given in tasks for task in (given if isinstance(given, Iterable) else (given,))]
        kinds = list(returns) if isinstance(returns, list | tuple) else [returns] * len(children)
        if len(kinds) != len(children):
            raise ValueError(f"returns: {len(kinds)} types for {len(children)} children; one type alone counts for each")
        return self._steps.run(self._gather(children, key, return_exceptions, kinds))

    def _gather(self, tasks: list[Task], key: str | int | None, return_exceptions: bool, kinds: list[Any]) -> Plan[list[Any]]:
        for task in tasks:
            if not isinstance(task, Task):
                raise TypeError(f"a child is a Task, not {task!r:.100}; steps run side by side with asyncio.gather")
        converters = [converter_for(kind) for kind in kinds]
        drawn = [self._steps.draw(task.name or task.task_type, key, "a call") for task in tasks]
        plan = self._steps.gather(drawn, [task.to_wire() for task in tasks], return_exceptions)
        return _each_converted(plan, converters, [one.step.name for one in drawn], return_exceptions)


def step_work(
    function: Callable[..., Any], arguments: tuple[Any, ...], quota: str | None, estimate: Mapping[str, int] | None
) -> Work:
    """Raises TypeError or ValueError where the step is written, before it has an identity."""
    if not callable(function):
        raise TypeError(f"a step takes a function and its arguments, not what calling it gave: {function!r:.100}")
    amounts = None if estimate is None else {unit: index(amount) for unit, amount in estimate.items()}
    if amounts and min(amounts.values()) < 0:
        raise ValueError(f"an estimate is never below 0: {amounts}")
    return Work(Invoke(function, arguments), quota, amounts)


def converter_for(returns: Any) -> Converter | None:
    """Raises TypeError where the step is written, before anything is paid."""
    if returns is None:
        return None
    from taskquorum.common.typed_values import converter

    return converter(returns)


def converted(plan: Plan[Any], convert: Converter | None, name: str) -> Plan[Any]:
    """The recorded JSON is converted, so the attempt that ran the step gets the same as later ones."""
    return _as_type((yield from plan), convert, name)


def _each_converted(
    plan: Plan[list[Any]], converters: list[Converter | None], names: list[str], return_exceptions: bool
) -> Plan[list[Any]]:
    values = []
    for value, convert, name in zip((yield from plan), converters, names, strict=True):
        try:
            values.append(value if isinstance(value, BaseException) else _as_type(value, convert, name))
        except StepFailed as error:
            if not return_exceptions:
                raise
            values.append(error)
    return values


def _as_type(value: Any, convert: Converter | None, name: str) -> Any:
    if convert is None:
        return value
    from taskquorum.common.typed_values import WrongTypeError

    try:
        return convert(value, "result")
    except WrongTypeError as error:
        raise StepFailed("step_wrong_type", str(error), step=name) from error


def _only(plan: Plan[list[Any]]) -> Plan[Any]:
    (value,) = yield from plan
    return value
