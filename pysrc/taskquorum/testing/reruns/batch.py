"""Defines `rerun`, which runs recorded tasks one after another within one limit on cost."""

from __future__ import annotations

import asyncio
import functools
import os
from collections.abc import Callable, Collection, Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING

from taskquorum.agent.agent import Agent
from taskquorum.agent.config import TaskFunction
from taskquorum.agent.runner import task_factory
from taskquorum.agent.runner.typed_function import with_types
from taskquorum.agent.runtime.callers import running_loop
from taskquorum.client.task import MaxCost, max_cost_to_wire
from taskquorum.common.ids import is_uuid
from taskquorum.common.money import DEFAULT_CURRENCY, MONEY, parse_amounts, split_money
from taskquorum.common.patches import require_http_hooks
from taskquorum.common.task_history import TaskHistory
from taskquorum.errors import NotFoundError
from taskquorum.testing.loops import run_on_shared_loop
from taskquorum.testing.reruns.mode import Permissions
from taskquorum.testing.reruns.report import RerunReport, TaskRerun
from taskquorum.testing.reruns.task import Setting, TaskRun, left_of

if TYPE_CHECKING:
    from taskquorum.client.sync_client import Client

Source = TaskHistory | str | os.PathLike[str]


def rerun(
    tasks: Source | Iterable[Source],
    function: TaskFunction | Agent,
    *,
    max_cost: MaxCost,
    allow: Collection[str] = (),
    redo: Collection[str] = (),
    client: Client | None = None,
    children: Iterable[Source] = (),
    typed: bool = False,
    on_task: Callable[[TaskRerun], object] | None = None,
) -> RerunReport:
    """Runs recorded tasks against today's code, in this process (see docs/guides/rerun.md).

    Unchanged calls get their recorded outcomes, and changed model calls are sent. A task stops at any other call without a
    record. No effect is called, and nothing is written to a cluster. Code outside steps runs for real.

    Args:
        tasks: Histories from `Client.history`, paths of files from `taskquorum history`, or task ids if there is a `client`.
        function: The task function, or the `Agent` that has it. Only with an `Agent` are children of other types rerun.
        max_cost: The most that all tasks together may spend, such as `"2 USD"`.
        allow: The names of the steps and tools that may run if they have no record.
        redo: The names of the steps and tools that run even if they have a record.
        client: Reads the histories of the tasks that are given by id, and of children.
        children: Histories or files of children, for use without a client.
        typed: Whether to convert the data and the result using the function's annotations. An `Agent` has its own setting.
        on_task: Is called with each task's outcome as soon as it is known.

    Returns:
        A report. Call its `check` method to fail a test unless all tasks are the same.

    Raises:
        ValueError: A file is not a history, or `max_cost` is invalid.
    """
    require_http_hooks("a rerun")
    limits, currency = limits_of(max_cost)
    permissions = Permissions(_names("allow", allow), _names("redo", redo), set())
    known = {history.task["id"]: history for history in map(_loaded, _listed(children))}
    functions = function.prepared_functions() if isinstance(function, Agent) else {}

    def history_of(task_id: str) -> TaskHistory | None:
        if task_id in known or client is None:
            return known.get(task_id)
        try:
            return client.history(task_id)
        except NotFoundError:
            return None

    def run(source: Source) -> TaskRerun:
        is_id = client is not None and isinstance(source, str) and is_uuid(source)
        history = history_of(str(source)) if is_id else _loaded(source)
        if history is None:
            return TaskRerun(str(source), "", None, "not_checked", "the cluster does not have the task")
        if not isinstance(function, Agent) and history.task["task_type"] not in functions:
            functions[history.task["task_type"]] = with_types(function) if typed else function
        return run_on_shared_loop(_run(Setting(functions, permissions, currency, history_of), history, limits))

    found = []
    for source in _listed(tasks):
        task = run(source) if running_loop() is None else _thread().submit(run, source).result()
        limits = left_of(limits, task.spent)
        found.append(task)
        if on_task is not None:
            on_task(task)
    unmatched = sorted(permissions.redo - permissions.redone)
    return RerunReport(tuple(found), currency, tuple(f"--redo {name} has matched no step" for name in unmatched))


def limits_of(max_cost: MaxCost) -> tuple[dict[str, int], str]:
    """Returns the limits by unit, and the currency in which the rerun counts money."""
    given = max_cost_to_wire(max_cost).get("max_cost", {})
    amounts = given if isinstance(given, dict) else {MONEY: given}
    if not amounts.keys() & {MONEY, "tokens"}:
        raise ValueError(f'max_cost must limit money or tokens, as "2 USD" does, got {max_cost!r:.100}')
    money = amounts.get(MONEY)
    currency = split_money(money)[1] if isinstance(money, str) else DEFAULT_CURRENCY
    return parse_amounts(amounts, currency), currency


async def _run(setting: Setting, history: TaskHistory, limits: Mapping[str, int]) -> TaskRerun:
    remove_guard = task_factory.guard(asyncio.get_running_loop())
    try:
        return await TaskRun(setting, history, history.data, limits).run()
    finally:
        remove_guard()


@functools.cache
def _thread() -> ThreadPoolExecutor:
    """Async tests share one thread, because a module-level client is bound to the first event loop that uses it."""
    return ThreadPoolExecutor(1)


def _listed(sources: Source | Iterable[Source]) -> Iterable[Source]:
    return [sources] if isinstance(sources, TaskHistory | str | os.PathLike) else sources


def _loaded(source: Source) -> TaskHistory:
    return source if isinstance(source, TaskHistory) else TaskHistory.load(source)


def _names(option: str, given: Collection[object]) -> frozenset[str]:
    names = [given] if isinstance(given, str) else given
    if not all(name and isinstance(name, str) for name in names):
        raise ValueError(f"{option} takes the names of steps, got {given!r:.100}")
    return frozenset(map(str, names))
