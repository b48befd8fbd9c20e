"""The run that has a `TaskSession`, and adds to it the items that the Agents SDK leaves out when the run ends early."""

from __future__ import annotations

import contextlib
import copy
import functools
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from typing import Any, Final, cast

from agents import (
    Agent,
    CustomTool,
    FunctionTool,
    ItemHelpers,
    Model,
    ModelResponse,
    RunConfig,
    Session,
    Tool,
    TResponseInputItem,
)
from agents.items import TResponseStreamEvent
from agents.run import RunOptions
from agents.tool_context import ToolContext
from agents.usage import Usage
from openai.types.responses import ResponseFunctionToolCall

from taskquorum import Context
from taskquorum.agent.for_adapters import appended_count, is_stopped
from taskquorum.integrations.chat.memory import MAY_HAVE_HAPPENED
from taskquorum.integrations.models import ModelCalls
from taskquorum.integrations.openai.formats import without_final_reasoning
from taskquorum.integrations.openai_agents.run import DurableRun
from taskquorum.integrations.openai_agents.tools import Invoke, log_reported_error, wrapped_tool

_UNCHECKED: Final = "The call has completed, but its result is not available."
"""The result of a call whose output a guardrail might have rejected."""


class SessionRun(DurableRun):
    """The SDK stores a response's calls once all of them have ended, so only the latest response can be missing."""

    def __init__(
        self,
        ctx: Context,
        calls: ModelCalls,
        agent: Agent[Any],
        given: str | list[TResponseInputItem],
        options: RunOptions[Any],
        *,
        is_streamed: bool = False,
    ) -> None:
        super().__init__(ctx, calls, agent, given, options, is_streamed=is_streamed)
        self._session = _WatchedSession(cast(Session, options["session"]))
        self.options["session"] = cast(Session, self._session)
        self._config = cast(RunConfig, self.options["run_config"])
        self._given = given
        self._appended_count = appended_count(ctx)
        self._checks_input = bool(agent.input_guardrails or self._config.input_guardrails or self._config.session_input_callback)
        self._response: ModelResponse | None = None
        self._outputs: dict[str, Any] = {}
        """The output of each call of the latest response that has reached its tool, by the call's id."""

    async def end_early(self) -> None:
        is_input_missing = is_stopped(self._ctx) and appended_count(self._ctx) == self._appended_count
        if is_input_missing and not self._checks_input:
            await self._session.add_items(ItemHelpers.input_to_new_input_list(self._given))
        if items := self._missing_items():
            await self._session.add_items(items)

    def _missing_items(self) -> list[Any]:
        """Returns the calls that have started and their outputs, except for those that the session has."""
        if self._response is None or not self._outputs:
            return []
        response: list[Any] = self._response.to_input_items()
        calls = [item for item in response if item.get("call_id") in self._outputs]
        outputs = [_output_item(call, self._outputs[call["call_id"]]) for call in calls]
        if any(map(self._session.has, response)):
            # The API accepts a call's own id only directly after the reasoning of its response.
            preceding = [{name: value for name, value in call.items() if name != "id"} for call in calls]
        else:
            preceding = without_final_reasoning([item for item in response if item in calls or "call_id" not in item])
        return [item for item in preceding + outputs if not self._session.has(item)]

    def model(self, model: Model) -> Model:
        recorded = super().model(model)
        vars(recorded)["get_response"] = functools.partial(self._get_response, recorded.get_response)
        vars(recorded)["stream_response"] = functools.partial(self._stream_response, recorded.stream_response)
        return recorded

    def _begin_request(self) -> None:
        self._outputs = {}
        self._session.added.clear()  # Some providers repeat their ids.

    async def _get_response(
        self, get: Callable[..., Awaitable[ModelResponse]], *arguments: Any, **keywords: Any
    ) -> ModelResponse:
        self._begin_request()
        self._response = await get(*arguments, **keywords)
        return self._response

    async def _stream_response(
        self, stream: Callable[..., Any], *arguments: Any, **keywords: Any
    ) -> AsyncIterator[TResponseStreamEvent]:
        self._begin_request()
        events: AsyncGenerator[TResponseStreamEvent] = stream(*arguments, **keywords)
        async with contextlib.aclosing(events):
            async for event in events:
                if event.type == "response.completed":
                    self._response = ModelResponse([], Usage(), None)
                    # Validation would reject some items that the OpenAI client accepts.
                    self._response.output = event.response.output
                yield event

    def _tool(self, tool: Tool, agent_name: str) -> Tool:
        recorded = super()._tool(tool, agent_name)
        if isinstance(recorded, FunctionTool):
            invoke = functools.partial(self._invoke, tool)
            return wrapped_tool(
                recorded, invoke, functools.partial(log_reported_error, self._ctx, f"{agent_name}.tool.{tool.name}")
            )
        if isinstance(recorded, CustomTool):
            recorded = copy.copy(recorded)
            recorded.on_invoke_tool = functools.partial(self._invoke, tool, recorded.on_invoke_tool)
        return recorded

    async def _invoke(self, tool: Tool, original: Invoke, context: ToolContext[Any], arguments: str) -> Any:
        self._outputs[context.tool_call_id] = MAY_HAVE_HAPPENED
        output = original(context, arguments)
        if isinstance(output, Awaitable):
            output = await output
        self._note_output(tool, context.tool_call_id, output)
        return output

    def _note_output(self, tool: Tool, call_id: str, output: Any) -> None:
        is_guarded = isinstance(tool, FunctionTool) and bool(tool.tool_output_guardrails)
        self._outputs[call_id] = _UNCHECKED if is_guarded else output


class _WatchedSession:
    """Notes the calls and outputs that are added to a session. Reading them back would add a step to the task."""

    def __init__(self, session: Session) -> None:
        self.added: set[tuple[str, str]] = set()
        self._session = session

        # The SDK inspects the method's parameters to decide whether to pass the run's context.
        @functools.wraps(session.add_items)
        async def add_items(items: list[Any], **keywords: Any) -> None:
            await session.add_items(items, **keywords)
            self.added.update((item.get("type"), item["call_id"]) for item in items if "call_id" in item)

        self.add_items = add_items

    @property  # type: ignore[misc]
    def __class__(self) -> type[Session]:  # type: ignore[override]
        return type(self._session)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._session, name)

    def has(self, item: Any) -> bool:
        return (item.get("type"), item.get("call_id")) in self.added


def _output_item(call: dict[str, Any], output: Any) -> Any:
    if call["type"] == "custom_tool_call":
        return {"type": "custom_tool_call_output", "call_id": call["call_id"], "output": str(output)}
    return ItemHelpers.tool_call_output_item(ResponseFunctionToolCall.construct(**call), output)
