"""Runs tools and output functions as steps in such a way that a replay sees the same `deps`, usage and output."""

from __future__ import annotations

import copy
import dataclasses
import inspect
from collections.abc import Awaitable, Callable
from typing import Any

from pydantic_ai import ModelRetry, RunContext
from pydantic_ai.durable_exec import durable_unit_scope
from pydantic_ai.exceptions import ToolRetryError
from pydantic_ai.usage import RunUsage

from taskquorum import current
from taskquorum.agent.for_adapters import before_unrecorded_tool, noted
from taskquorum.integrations.tool_steps import ToolStep


async def call_tool(
    run: RunContext[Any],
    name: str,
    key: str | None,
    function: Any,
    arguments: Any,
    call: Callable[[RunContext[Any]], Awaitable[Any]],
) -> Any:
    """Runs a tool with a copy of the run's usage, and then adds to the run what the tool's own agents have used.

    With one shared counter, a replay could not tell which of several parallel tools has used how much.
    """
    added: list[RunUsage] = []
    tool = ToolStep(current(), name, function)

    async def run_step() -> Any:
        before = copy.deepcopy(run.usage)
        own = copy.deepcopy(run.usage)
        try:
            with tool.running():
                return await call(dataclasses.replace(run, usage=own))
        finally:
            added.extend([own - before] if own != before else [])

    with tool.watching(deps=run.deps, metadata=run.metadata, usage=added):
        step = current().step(name, run_step, key=key, match=noted(arguments))
    try:
        with tool.restoring():
            return await step
    finally:
        for usage in added:
            run.usage.incr(usage)


async def call_output_function(
    run: RunContext[Any], name: str, function: Any, output: Any, call: Callable[[], Awaitable[Any]]
) -> Any:
    """Runs an output function. Its value can be of any class, so it is kept as a change to a watched dictionary."""
    outcome: dict[str, Any] = {}
    tool = ToolStep(current(), name, function, runs_inline=True)

    async def run_step() -> dict[str, Any]:
        try:
            with durable_unit_scope(), tool.running():
                value = await call()
        except ModelRetry as retry:
            return {"retry": retry.message}
        except ToolRetryError as retry:
            outcome["retry"] = retry.tool_retry
            return {}
        if type(value) is str:
            return {"value": value}
        outcome["value"] = value
        return {}

    # The output can be a part of `deps`. Watching them as one value keeps that identity.
    with tool.watching(deps_or_output=(run.deps, outcome), metadata=run.metadata, usage=run.usage):
        step = current().step(name, run_step, key=f"{run.run_step}/{run.tool_call_id or ''}", match=noted(output))
    with tool.restoring():
        record = await step
    if not record and not outcome:  # The value could not be stored, and the task has a warning that says so.
        before_unrecorded_tool(current(), name)
        return await call()
    if "retry" in record:
        raise ModelRetry(record["retry"])
    if "retry" in outcome:
        raise ToolRetryError(outcome["retry"])
    return (record or outcome)["value"]


def output_function_named(output_type: Any, name: str | None) -> Any:
    """Returns the function with this name in an agent's `output_type`, or None if it has none."""
    left = [output_type]
    for one in left:
        if inspect.isroutine(one) and one.__name__ == name:
            return one
        if isinstance(one, list | tuple):
            left += one
        elif not isinstance(one, type):
            left += [getattr(one, field) for field in ("output", "outputs", "output_function") if hasattr(one, field)]
    return None
