"""The middleware that turns the model calls and tool calls of an agent into steps."""

from __future__ import annotations

import contextlib
import functools
import logging
from collections.abc import Awaitable, Callable, Iterator
from typing import Any, Unpack

from langchain.agents.middleware import AgentMiddleware, ModelRequest, ModelResponse, ToolCallRequest

from taskquorum import current_or_none
from taskquorum.integrations.langchain.chat_speaker import current_speaker
from taskquorum.integrations.langgraph.chat_models import counting_calls, with_calls
from taskquorum.integrations.langgraph.tools import ToolResult, call_tool, call_tool_sync
from taskquorum.integrations.models import ModelCalls, ModelOptions

logger = logging.getLogger("taskquorum.integrations")


class DurableMiddleware(AgentMiddleware[Any, Any, Any]):
    """Records each model call and each tool call of an agent as a step. Outside a task, it does nothing.

    Put it last in `middleware=`, so that it also records the calls that other middleware repeats or sends to another model.

    Args:
        **options: The options for model calls, such as `quota` and `prices` (see docs/guides/model-calls.md).
    """

    def __init__(self, **options: Unpack[ModelOptions]) -> None:
        self._calls = ModelCalls(**options)

    def wrap_model_call(
        self, request: ModelRequest[Any], handler: Callable[[ModelRequest[Any]], ModelResponse[Any]]
    ) -> ModelResponse[Any]:
        """Runs a model call of `invoke` or `stream` as a step."""
        with self._recorded(request) as recorded:
            return handler(recorded)

    async def awrap_model_call(
        self, request: ModelRequest[Any], handler: Callable[[ModelRequest[Any]], Awaitable[ModelResponse[Any]]]
    ) -> ModelResponse[Any]:
        """Runs a model call of `ainvoke` or `astream` as a step."""
        with self._recorded(request) as recorded:
            speaker = current_speaker()
            return await (handler(recorded) if speaker is None else speaker.call_model(recorded, handler, request.model))

    def wrap_tool_call(self, request: ToolCallRequest, handler: Callable[[ToolCallRequest], ToolResult]) -> ToolResult:
        """Runs a tool call of `invoke` or `stream` as a step."""
        return call_tool_sync(request, handler, self._calls.unrecorded_tools)

    async def awrap_tool_call(
        self, request: ToolCallRequest, handler: Callable[[ToolCallRequest], Awaitable[ToolResult]]
    ) -> ToolResult:
        """Runs a tool call of `ainvoke` or `astream` as a step."""
        run = functools.partial(call_tool, request, handler, self._calls.unrecorded_tools)
        speaker = current_speaker()
        return await (run() if speaker is None else speaker.call_tool(request, run))

    @contextlib.contextmanager
    def _recorded(self, request: ModelRequest[Any]) -> Iterator[ModelRequest[Any]]:
        """Yields a copy of the request whose model records its calls as steps.

        Only the model call is recorded, not LangChain's whole handler. The handler also parses structured output, and a parsing
        error must not discard a response that has already been paid for.
        """
        if current_or_none() is None:
            yield request
            return
        with counting_calls() as calls:
            yield request.override(model=with_calls(request.model, self._calls))
        if not calls:
            logger.warning(
                "a model call was not recorded or charged, because middleware after DurableMiddleware replaced the model or its "
                "response. Put DurableMiddleware last in middleware=."
            )
