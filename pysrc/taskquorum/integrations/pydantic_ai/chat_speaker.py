"""The capability that reports the responses, tool results and approvals of a chat turn's own agent to the turn's reply."""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Callable, Iterator, Sequence
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any

from pydantic_ai import AgentRunResult, ApprovalRequired, CallDeferred, DeferredToolRequests, RunContext, UserError
from pydantic_ai.capabilities import (
    AbstractCapability,
    CapabilityOrdering,
    OutputContext,
    WrapModelRequestHandler,
    WrapOutputProcessHandler,
    WrapToolExecuteHandler,
)
from pydantic_ai.messages import (
    AgentStreamEvent,
    BaseToolCallPart,
    BaseToolReturnPart,
    ModelMessage,
    ModelResponse,
    PartDeltaEvent,
    PartStartEvent,
    RetryFeedbackPart,
    TextPart,
    TextPartDelta,
    ThinkingPart,
    ThinkingPartDelta,
    ToolCallPart,
    ToolReturn,
    ToolReturnPart,
)
from pydantic_ai.models import ModelRequestContext
from pydantic_ai.tools import ToolDefinition

from taskquorum import current
from taskquorum.integrations.chat.draft import Draft, ToolCall
from taskquorum.integrations.chat.memory import NewPart
from taskquorum.integrations.models.speech import TextKind

_current_speaker: ContextVar[Speaker | None] = ContextVar("taskquorum_speaker", default=None)


def speaker_of(run: RunContext[Any]) -> Speaker | None:
    """Returns None outside a chat turn, and for any other agent within it, such as a delegate or a summariser."""
    speaker = _current_speaker.get()
    return speaker if speaker is not None and run.run_id == current().task_id else None


def delta_of(event: AgentStreamEvent) -> tuple[TextKind, str] | None:
    """Returns the text or reasoning that an event adds to a response."""
    if isinstance(event, PartStartEvent) and isinstance(event.part, TextPart | ThinkingPart):
        return _kind_of(event.part), event.part.content
    if isinstance(event, PartDeltaEvent) and isinstance(event.delta, TextPartDelta | ThinkingPartDelta):
        return _kind_of(event.delta), event.delta.content_delta or ""
    return None


def _kind_of(part: object) -> TextKind:
    return "text" if isinstance(part, TextPart | TextPartDelta) else "reasoning"


@dataclass
class Speaker(AbstractCapability[Any]):
    draft: Draft
    remember: Callable[[list[ModelMessage]], NewPart]
    _calls: dict[str, ToolCall] = field(default_factory=dict)

    def get_ordering(self) -> CapabilityOrdering:
        # The page must get responses and results as the other capabilities have left them, for example without secrets.
        return CapabilityOrdering(position="outermost")

    @contextlib.contextmanager
    def speaking(self) -> Iterator[None]:
        _current_speaker.set(self)
        try:
            yield
        finally:
            _current_speaker.set(None)

    def begin_request(self, messages: list[ModelMessage]) -> None:
        self.draft.begin_request(functools.partial(self.remember, list(messages)))

    def stream_whole(self, response: ModelResponse) -> None:
        self.draft.begin_stream()
        for part in response.parts:
            if isinstance(part, TextPart | ThinkingPart):
                self.draft.stream(_kind_of(part), part.content)

    async def wrap_model_request(
        self, ctx: RunContext[Any], *, request_context: ModelRequestContext, handler: WrapModelRequestHandler
    ) -> ModelResponse:
        self._take_requests(request_context.messages)
        response = await handler(request_context)
        output_tools = {tool.name for tool in request_context.model_request_parameters.output_tools}
        self.draft.begin_response()
        for part in response.parts:
            if isinstance(part, TextPart | ThinkingPart):
                self.draft.add_text(_kind_of(part), part.content)
            elif isinstance(part, BaseToolCallPart) and part.tool_name not in output_tools:
                call = self._add_call(part)
                if isinstance(part, ToolCallPart):
                    part.tool_call_id = call.id  # Pydantic AI refuses parallel calls with the same id.
                self._calls[part.tool_call_id] = call
            elif isinstance(part, BaseToolReturnPart):
                self._take_result(part)
        return response

    def _add_call(self, part: BaseToolCallPart) -> ToolCall:
        return self.draft.add_call(self.draft.unique_id(part.tool_call_id), part.tool_name, part.args_as_dict())

    async def approve(self, call: ToolCallPart) -> bool:
        if call.tool_call_id not in self._calls:  # A tool has made this call, and not the model.
            self._calls[call.tool_call_id] = self._add_call(call)
        return await self.draft.approve(self._calls[call.tool_call_id])

    async def wrap_tool_execute(
        self, ctx: RunContext[Any], *, call: ToolCallPart, tool_def: ToolDefinition, args: Any, handler: WrapToolExecuteHandler
    ) -> Any:
        shown = self._calls.get(call.tool_call_id)
        if shown is None:
            return await handler(args)
        async with self.draft.running(shown, deferrals=(ApprovalRequired, CallDeferred)):
            result = await handler(args)
        value = result.return_value if isinstance(result, ToolReturn) else result
        self._take_result(ToolReturnPart(call.tool_name, value, call.tool_call_id))
        return result

    async def wrap_output_process(
        self, ctx: RunContext[Any], *, output_context: OutputContext, output: Any, handler: WrapOutputProcessHandler
    ) -> Any:
        try:
            return await handler(output)
        except BaseException:
            if output_context.tool_call is None and not ctx.partial_output:
                self.draft.withdraw_text()
            raise

    def finish(self, result: AgentRunResult[Any]) -> None:
        """Ends the reply with the run's output, which a validator or an output function may have changed."""
        self._take_requests(result.all_messages())
        output = result.output
        if isinstance(output, DeferredToolRequests):
            raise UserError("chat_turn cannot leave tool calls to a later turn. Use requires_approval, or ctx.ask in the tool.")
        if output is None or (isinstance(output, str) and output == result.response.text):
            return
        if not result.response.tool_calls:
            self.draft.withdraw_text()
        if isinstance(output, str):
            self.draft.add_text("text", output)
        else:
            self.draft.add_output(output)

    def _take_requests(self, messages: Sequence[ModelMessage]) -> None:
        """Reads the messages after the latest response. They have the outcomes of calls that never reached their tools."""
        for message in reversed(messages):
            if isinstance(message, ModelResponse):
                return
            for part in message.parts:
                if isinstance(part, BaseToolReturnPart):
                    self._take_result(part)
                elif isinstance(part, RetryFeedbackPart):
                    self.draft.withdraw_text()

    def _take_result(self, part: BaseToolReturnPart[Any, Any]) -> None:
        call = self._calls.get(part.tool_call_id)
        if call is None or call.state in ("completed", "denied"):
            return
        if part.outcome == "success":
            self.draft.complete(call, part.content, part.model_response_str())
        elif part.outcome == "denied":
            self.draft.deny(call)
        else:
            self.draft.fail(call, part.model_response_str())


@dataclass
class StreamEnd(AbstractCapability[Any]):
    """Drops a finished response's streamed text before another capability can reject that response. List it last."""

    draft: Draft

    async def after_model_request(
        self, ctx: RunContext[Any], *, request_context: ModelRequestContext, response: ModelResponse
    ) -> ModelResponse:
        self.draft.begin_stream()
        return response
