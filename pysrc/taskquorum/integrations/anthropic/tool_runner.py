"""Runs the tools of Anthropic's `tool_runner` as steps, if the runner belongs to a durable client.

The library has no hook around a tool call, so this module wraps two private methods of its runners.
"""

from __future__ import annotations

import functools
import types
from collections.abc import Callable
from typing import Any

from anthropic.lib.tools import _beta_runner

from taskquorum import current, current_or_none, step
from taskquorum.agent.for_adapters import before_unrecorded_tool, noted
from taskquorum.common.patches import Patch
from taskquorum.integrations.agent_runs import stops_run
from taskquorum.integrations.models.calls import continues_old_run
from taskquorum.integrations.models.clients import is_durable
from taskquorum.integrations.tool_steps import ToolStep


@functools.cache
def record_tools() -> None:
    """Wraps the runners' methods. Raises AttributeError if this version of the library lacks one."""
    for runner, wrap in ((_beta_runner.BaseSyncToolRunner, _blocking), (_beta_runner.BaseAsyncToolRunner, _awaiting)):
        for name in ("_run_tool", "_run_toolset_member"):
            Patch.TOOL_RUNNER.replace(runner, name, wrap(getattr(runner, name)))


class _ToolCall:
    """One call of a tool, or of a member of a toolset."""

    def __init__(self, runner: Any, *arguments: Any) -> None:
        self._use = arguments[-1]
        self._tool: Any = arguments[0] if len(arguments) > 1 else None
        self._state = runner._toolset_for(self._use) if self._tool is None else getattr(self._tool, "func", self._tool)
        self._stop: Exception | None = None
        self.variables = ToolStep(current(), self._use.name, self._state, runs_inline=True)

    def as_step(self, function: Callable[[Any], Any]) -> Any:
        with self.variables.watching(tool=self._state):
            return step(f"tool.{self._use.name}", key=lambda _: self._use.id, match=noted)(function)(self._use.input)

    def addressed(self, result: Any) -> Any:
        """A rerun can get the result of an equal call with another id."""
        if isinstance(result, dict) and "tool_use_id" in result:
            result["tool_use_id"] = self._use.id
        return result

    def arguments(self, call: Callable[[Any], Any]) -> tuple[Any, ...]:
        return (self._use,) if self._tool is None else (types.SimpleNamespace(name=self._tool.name, call=call), self._use)

    def call(self, given: Any) -> Any:
        try:
            return self._tool.call(given)
        except Exception as error:  # noqa: BLE001 — it is raised again.
            return self._hold_back(error)

    async def call_async(self, given: Any) -> Any:
        try:
            return await self._tool.call(given)
        except Exception as error:  # noqa: BLE001 — it is raised again.
            return self._hold_back(error)

    def checked(self, result: Any) -> Any:
        if self._stop is not None:
            raise self._stop
        return result

    def _hold_back(self, error: Exception) -> str:
        """Keeps an error such as a cancellation from the runner, which would report it to the model and carry on."""
        if not stops_run(error):
            raise error
        self._stop = error
        return ""


def _is_recorded(runner: Any, use: Any) -> bool:
    if current_or_none() is None or not is_durable(runner._client):
        return False
    if use.name in runner._client._model_calls.unrecorded_tools or continues_old_run():
        before_unrecorded_tool(current(), use.name)
        return False
    return True


def _blocking(method: Callable[..., Any]) -> Callable[..., Any]:
    def run_tool(runner: Any, *arguments: Any) -> Any:
        if not _is_recorded(runner, arguments[-1]):
            return method(runner, *arguments)
        call = _ToolCall(runner, *arguments)

        def run(arguments: Any) -> Any:
            with call.variables.running():
                return call.checked(method(runner, *call.arguments(call.call)))

        with current().enforce_budget(), call.variables.restoring():
            return call.addressed(call.as_step(run))

    return run_tool


def _awaiting(method: Callable[..., Any]) -> Callable[..., Any]:
    async def run_tool(runner: Any, *arguments: Any) -> Any:
        if not _is_recorded(runner, arguments[-1]):
            return await method(runner, *arguments)
        call = _ToolCall(runner, *arguments)

        async def run(arguments: Any) -> Any:
            with call.variables.running():
                return call.checked(await method(runner, *call.arguments(call.call_async)))

        with current().enforce_budget(), call.variables.restoring():
            return call.addressed(await call.as_step(run))

    return run_tool
