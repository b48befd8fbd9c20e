"""Recognizes common mistakes in calls of the client, and explains how to correct them."""

from __future__ import annotations

import asyncio
import functools
import logging
from collections.abc import Iterable, Mapping
from contextvars import ContextVar
from typing import Any

from taskquorum.client.task import Dag, Submitted, Task, TaskState
from taskquorum.common.imported import imported

log = logging.getLogger("taskquorum.client")
blocked_loop: ContextVar[asyncio.AbstractEventLoop | None] = ContextVar("taskquorum_blocked_loop", default=None)
"""During a call of the synchronous client, the event loop of the calling thread, which cannot run until the call returns."""


def spec_to_wire(spec: Task | Dag, method: str) -> dict[str, Any]:
    """Returns the request body for a task or graph. Raises TypeError if `method` was given something else."""
    given: object = spec
    if hasattr(given, "to_wire") and not isinstance(given, type):
        return spec.to_wire()
    advice = 'Create one with Task("TASK_TYPE", data)'
    if isinstance(given, Mapping):
        advice = f"Write Task({given.get('task_type', 'TASK_TYPE')!r}, data), or pass JSON bytes to submit_raw()"
    elif isinstance(given, list | tuple):
        advice = "Use submit_many() for independent tasks, or Dag(tasks) for a graph"
    elif isinstance(given, str):
        advice = f"Write Task({given[:50]!r}, data)"
    elif callable(given) and not isinstance(given, type):
        advice = 'Functions run in an agent. Register this one with @agent.task("NAME"), and submit Task("NAME", data)'
    raise TypeError(f"{method}() takes a Task or a Dag, got {type(given).__name__}. {advice}.")


def check_specs(specs: object) -> None:
    """Raises TypeError if `submit_many` was given a single task or graph."""
    if isinstance(specs, Task | Dag):
        raise TypeError(f"submit_many() takes a list, got a single {type(specs).__name__}. Use submit(), or put it in a list.")


def lowercase_ids(task_ids: Iterable[object]) -> list[str]:
    """Returns the ids that were passed to `wait_many`. Raises TypeError if they are not a list of strings."""
    if isinstance(task_ids, str):
        raise TypeError("wait_many() takes a list of task ids, got a single string. Use wait(), or put the id in a list.")
    found = []
    for task_id in task_ids:
        if not isinstance(task_id, str):
            advice = "Pass [task.id for task in tasks]" if isinstance(task_id, Submitted | TaskState) else "Pass each id as a str"
            raise TypeError(f"wait_many() takes a list of task ids, got {type(task_id).__name__} in the list. {advice}.")
        found.append(task_id.lower())
    return found


def _current_context() -> Any:
    # Look the agent module up instead of importing it. If it has not been imported, no task can be running in this process.
    contexts = imported("taskquorum.agent.context")
    return None if contexts is None else contexts.current.get()


def warn_if_blocking_a_task() -> None:
    """Logs a warning if the synchronous client is about to block the event loop on which an agent runs its tasks."""
    if asyncio._get_running_loop() is not None and (context := _current_context()) is not None:
        _warn_once(context.task_type)


def warn_if_waiting_in_a_task() -> None:
    """Adds a warning to the current task that it is waiting for other tasks through a client. Does nothing outside a task."""
    if (context := _current_context()) is not None:
        context._state.warnings.warn(
            "client_wait_in_task",
            "the task waits for another task with a client. It keeps its slot meanwhile, so both can wait forever, and a retry "
            "can submit that task again. Use ctx.call(Task(...)) or ctx.gather instead.",
        )


@functools.lru_cache(maxsize=1024)
def _warn_once(task_type: str) -> None:
    log.warning(
        "the async task %r uses the synchronous Client, which blocks the agent's event loop. Other async tasks on this agent "
        "cannot run until the request returns, and waiting for one of them would hang. Use `await ctx.call(...)` to run a "
        "child task, or AsyncClient for other requests.",
        task_type,
    )
