"""The run that reports the responses, tool results and approvals of a chat turn's own agents to the turn's reply."""

from __future__ import annotations

import contextlib
import copy
import dataclasses
import functools
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from typing import Any, Final, cast

from agents import (
    Agent,
    CustomTool,
    FunctionTool,
    Handoff,
    HandoffInputData,
    HandoffInputFilter,
    InputGuardrail,
    Model,
    RunConfig,
    RunItem,
    Tool,
    ToolApprovalItem,
)
from agents.items import TResponseStreamEvent
from agents.models.fake_id import FAKE_RESPONSES_ID
from agents.run import RunOptions
from agents.tool_context import ToolContext
from openai.types.responses import Response

from taskquorum import Context
from taskquorum.integrations.chat.draft import Draft, ToolCall
from taskquorum.integrations.chat.memory import NewPart
from taskquorum.integrations.models import ModelCalls
from taskquorum.integrations.models.speech import speaking
from taskquorum.integrations.openai.formats import show_item
from taskquorum.integrations.openai_agents.run import DurableRun
from taskquorum.integrations.openai_agents.tools import Invoke, wrapped_tool

FORMAT_NAME: Final = "openai-agents"


class ChatRun(DurableRun):
    """`sent` returns what the turn would remember of `given`."""

    def __init__(
        self,
        ctx: Context,
        calls: ModelCalls,
        agent: Agent[Any],
        given: list[Any],
        options: RunOptions[Any],
        draft: Draft,
        sent: Callable[[], NewPart],
    ) -> None:
        self._draft = draft
        self._sent = sent
        self.latest_calls: list[ToolCall] | None = None
        """The calls of the latest response, or None while it is unfinished."""
        self._returned: set[ToolCall] = set()
        super().__init__(ctx, calls, agent, given, options, is_streamed=True)
        self.config = cast(RunConfig, self.options["run_config"])
        self.config.input_guardrails = _blocking(self.config.input_guardrails or [])
        self.config.handoff_input_filter = _only_for_requests(self.config.handoff_input_filter)
        self.agent.input_guardrails = _blocking(self.agent.input_guardrails)

    def _handoff(self, original: Handoff[Any, Any]) -> Handoff[Any, Any]:
        copied = super()._handoff(original)
        copied.input_filter = _only_for_requests(copied.input_filter)
        return copied

    def model(self, model: Model) -> Model:
        recorded = super().model(model)
        vars(recorded)["stream_response"] = functools.partial(self._speak, recorded.stream_response)
        return recorded

    async def _speak(self, stream: Callable[..., Any], *arguments: Any, **keywords: Any) -> AsyncIterator[TResponseStreamEvent]:
        _instructions, _input, _settings, _tools, output_schema, *_ = arguments
        is_structured = output_schema is not None and not output_schema.is_plain_text()
        self.latest_calls = None
        self._draft.awaits_response = True
        if self._draft.sent is None:
            self._draft.begin_request(self._sent)
        events: AsyncGenerator[TResponseStreamEvent] = stream(*arguments, **keywords)
        async with contextlib.aclosing(events):
            with speaking(self._draft, is_structured=is_structured):
                event = await anext(events, None)
            while event is not None:
                if event.type == "response.completed":
                    self._show(event.response, is_structured)
                yield event
                event = await anext(events, None)

    def _show(self, response: Response, is_structured: bool) -> None:
        self._draft.begin_response()
        self.latest_calls = []
        for item in response.output:
            # Such reasoning comes from chat completions. That of the Responses API is valid only with its response's other ids.
            if item.type == "reasoning" and item.id == FAKE_RESPONSES_ID:
                self._draft.keep_reasoning(FORMAT_NAME, item.model_dump(exclude_unset=True, warnings=False))
            is_hidden = item.type == "message" and (is_structured or all(part.type == "refusal" for part in item.content))
            if not is_hidden and (call := show_item(item.model_dump(warnings=False), self._draft)) is not None:
                cast(Any, item).call_id = call.id  # The SDK would apply an approval to every call with the same id.
                self.latest_calls.append(call)

    def _ask(self, item: ToolApprovalItem, key: str) -> Awaitable[bool]:
        call = self._draft.calls.get(item.call_id or "")
        return super()._ask(item, key) if call is None else self._draft.approve(call)

    def _tool(self, tool: Tool, agent_name: str) -> Tool:
        recorded = super()._tool(tool, agent_name)
        if isinstance(recorded, FunctionTool):
            return wrapped_tool(recorded, functools.partial(self._invoke, bool(recorded.tool_output_guardrails)), lambda *_: None)
        if isinstance(recorded, CustomTool):
            recorded = copy.copy(recorded)
            recorded.on_invoke_tool = functools.partial(self._invoke, False, recorded.on_invoke_tool)
        return recorded

    async def _invoke(self, is_guarded: bool, original: Invoke, context: ToolContext[Any], arguments: str) -> Any:
        call = self._draft.calls[context.tool_call_id]
        async with self._draft.running(call):
            output = original(context, arguments)
            if isinstance(output, Awaitable):
                output = await output
        self._returned.add(call)
        if not is_guarded:
            self._draft.complete(call, output, str(output))
        return output

    def take_item(self, item: RunItem) -> None:
        """Ends a handoff, a call whose output has passed a guardrail, or one that has not reached its tool."""
        if item.type not in ("tool_call_output_item", "handoff_output_item"):
            return
        result = cast(dict[str, Any], item.to_input_item())
        call = self._draft.calls.get(result.get("call_id", ""))
        if call is None or not call.is_open:
            return
        if call in self._returned or item.type == "handoff_output_item":
            self._draft.complete(call, getattr(item, "output", None), str(result["output"]))
        else:
            self._draft.fail(call, str(result["output"]))


def _only_for_requests(input_filter: HandoffInputFilter | None) -> HandoffInputFilter | None:
    """Keeps a handoff's filter from removing finished calls from the run's items, which the turn remembers."""
    if input_filter is None:
        return None

    async def apply(given: HandoffInputData) -> HandoffInputData:
        outcome = input_filter(given)
        filtered = outcome if isinstance(outcome, HandoffInputData) else await outcome
        sent = filtered.new_items if filtered.input_items is None else filtered.input_items
        return filtered.clone(new_items=given.new_items, input_items=sent)

    return apply


def _blocking(guardrails: list[InputGuardrail[Any]]) -> list[InputGuardrail[Any]]:
    """Makes guardrails run before the request. The page would otherwise show the reply to a prompt that they reject."""
    return [dataclasses.replace(guardrail, run_in_parallel=False) for guardrail in guardrails]
