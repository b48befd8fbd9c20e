"""Reports the responses, tool results and approvals of a chat turn's own agent to the turn's reply.

A response is read from the agent's state when the next node starts, because middleware may redact or replace it until then.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextvars import ContextVar
from typing import Any

from langchain.agents.middleware import ModelRequest, ModelResponse, ToolCallRequest
from langchain_core.callbacks import BaseCallbackHandler
from langchain_core.messages import AIMessage, BaseMessage, ToolMessage
from langchain_core.runnables.config import ensure_config
from langgraph.errors import GraphInterrupt

from taskquorum import current
from taskquorum.integrations.chat.draft import Draft, ToolCall
from taskquorum.integrations.chat.turn import invalid_option
from taskquorum.integrations.langchain import chat_memory
from taskquorum.integrations.langchain.chat_middleware import Middleware
from taskquorum.integrations.langgraph.chat_models import reasoning_of
from taskquorum.integrations.langgraph.tools import ToolResult
from taskquorum.integrations.models import is_inside_model_call
from taskquorum.integrations.models.speech import speaking

_INTERRUPT_REFUSED = "chat_turn resumes only the interrupts of its agent's HumanInTheLoopMiddleware. Use ctx.ask instead."
_NOT_REPEATED = "The tool has failed after its action had happened. Do not repeat it."
_WITHHELD = "The call has ended, but its result is withheld. Check its outcome before you rely on it or repeat it."
_speaker: ContextVar[Speaker | None] = ContextVar("taskquorum_langchain_speaker", default=None)


def current_speaker() -> Speaker | None:
    """Returns None outside a chat turn, and in any other agent within it."""
    speaker = _speaker.get()
    return speaker if speaker is not None and speaker.is_in_own_node() else None


class Speaker(BaseCallbackHandler):
    run_inline = True
    raise_error = True

    def __init__(self, draft: Draft, given_count: int, thread_id: str, middleware: Middleware) -> None:
        self._draft = draft
        self._middleware = middleware
        self._given_count = given_count
        self._thread_id = thread_id
        self._shown_ids: set[str | None] = set()
        self._is_unchecked = False
        """Whether a finished response has yet to pass the middleware."""
        self._unchecked_calls: list[ToolCall] = []
        self._error: Exception | None = None
        """The error of the latest request."""

    @contextlib.contextmanager
    def following(self) -> Iterator[None]:
        _speaker.set(self)
        try:
            yield
        except BaseException as error:
            if self._is_unchecked and isinstance(error, Exception):
                self._draft.begin_stream()
            # A later turn's middleware checks only that turn's results, so it would not redact or block these.
            may_be_blocked = isinstance(error, Exception) and self._middleware.checks_requests
            if self._middleware.checks_results or may_be_blocked:
                for call in self._unchecked_calls:
                    call.result = _WITHHELD
            raise
        finally:
            _speaker.set(None)

    def is_in_own_node(self) -> bool:
        configurable = ensure_config()["configurable"]
        is_nested = "|" in configurable.get("checkpoint_ns", "") or current().step_position is not None
        return configurable.get("thread_id") == self._thread_id and not is_nested

    def on_chat_model_start(self, *_: Any, metadata: dict[str, Any] | None = None, **__: Any) -> None:
        is_own = (metadata or {}).get("langgraph_node") == "model" and self.is_in_own_node()
        if is_own and not is_inside_model_call():
            raise invalid_option("chat_turn needs a durable agent. Put DurableMiddleware() last in its middleware.")

    async def call_model(
        self, request: ModelRequest[Any], handler: Callable[[ModelRequest[Any]], Awaitable[ModelResponse[Any]]], model: object
    ) -> ModelResponse[Any]:
        """`model` is the request's model before it was made durable."""
        messages = request.state["messages"]
        self.read(messages)
        self._draft.begin_request(functools.partial(chat_memory.remember, self._given_count, messages))
        self._unchecked_calls.clear()
        self._error = None
        try:
            with speaking(self._draft, is_structured=request.response_format is not None) as speech:
                speech.fallbacks = self._middleware.fallbacks_after(model)
                response = await handler(request)
            self._is_unchecked = True
            if isinstance(message := response.result[0], AIMessage):
                _check_arguments(message)
                self._rename_calls(message, response.result[1:])
        except Exception as error:
            self._error = error
            raise
        return response

    def _rename_calls(self, message: AIMessage, results: Sequence[BaseMessage]) -> None:
        """Gives the calls unique ids. The call for a structured output already has its result."""
        new_ids = {}
        for call in message.tool_calls:
            given_id = call["id"] or ""
            new_ids[given_id] = self._draft.unique_id(given_id)
            call["id"] = new_ids[given_id]
        for result in results:
            if isinstance(result, ToolMessage):
                result.tool_call_id = new_ids.get(result.tool_call_id, result.tool_call_id)
        # The content can repeat the calls in the provider's format, which would then be sent under their old ids as well.
        if isinstance(message.content, list):
            for block in message.content:
                if isinstance(block, dict):
                    block.update({name: new_ids[block[name]] for name in ("id", "call_id") if block.get(name) in new_ids})

    async def call_tool(self, request: ToolCallRequest, run: Callable[[], Awaitable[ToolResult]]) -> ToolResult:
        self.read(request.state["messages"])
        call = self._draft.calls.get(request.tool_call["id"] or "")
        if call is not None and self._draft.has_had_effect(call, call.tool):  # Middleware is retrying the call.
            return ToolMessage(_NOT_REPEATED, tool_call_id=call.id, name=call.tool, status="error")
        async with contextlib.nullcontext() if call is None else self._draft.running(call, may_start_late=True):
            try:
                result = await run()
            except GraphInterrupt:
                # LangGraph would run the tool again from its start, which would repeat its effects.
                raise invalid_option(_INTERRUPT_REFUSED) from None
        if call is not None:
            self._unchecked_calls.append(call)
            self._take_result(call, result if isinstance(result, ToolMessage) else ToolMessage("Done.", tool_call_id=call.id))
        return result

    def read(self, messages: Sequence[BaseMessage]) -> None:
        """Shows the response that the state ends with, and the results of this turn's calls."""
        self._is_unchecked = False
        own = [message for message in messages if not chat_memory.is_earlier(message)]
        latest = next((message for message in reversed(own) if not isinstance(message, ToolMessage)), None)
        if isinstance(latest, AIMessage) and latest.id not in self._shown_ids:
            self._show(latest)
        for message in own:
            if isinstance(message, ToolMessage) and message.tool_call_id in self._draft.calls:
                self._take_result(self._draft.calls[message.tool_call_id], message)

    def _show(self, message: AIMessage) -> None:
        self._shown_ids.add(message.id)
        self._draft.begin_response()
        self._draft.add_text("reasoning", reasoning_of(message))
        self._draft.add_text("text", str(message.text) or message.additional_kwargs.get("refusal") or "")
        for call in message.tool_calls:
            self._draft.add_call(call["id"] or "", call["name"], call["args"])

    def _take_result(self, call: ToolCall, message: ToolMessage) -> None:
        text = str(message.text)
        is_known = not call.is_open and call.result == text
        if is_known or call.state == "denied":
            return
        # Middleware that catches a tool's exception often leaves the status of its message at "success".
        if message.status == "error" or call.state == "failed":
            self._draft.fail(call, text)
        else:
            self._draft.complete(call, message.content if message.artifact is None else message.artifact, text)

    def finish(self, state: Mapping[str, Any]) -> None:
        if self._error is not None:  # `ModelRetryMiddleware` has made the text of this error the reply.
            raise self._error
        if state.get("structured_response") is None:
            self.read(state["messages"])
        else:
            self._draft.add_output(state["structured_response"])

    async def decide(self, interrupt: Any) -> Any:
        """Returns the answer to an interrupt of `HumanInTheLoopMiddleware`, in either of its modes."""
        match interrupt:
            case {"type": "tool_approval", "tool_call_id": call_id} if call_id in self._draft.calls:
                return await self._decision(self._draft.calls[call_id])
            case {"action_requests": actions}:
                return {"decisions": await asyncio.gather(*map(self._decision, self._calls_of(actions)))}
            case _:
                raise invalid_option(_INTERRUPT_REFUSED)

    def _calls_of(self, actions: list[dict[str, Any]]) -> list[ToolCall]:
        """A batched interrupt has no ids, but lists its calls in the response's order."""
        waiting = iter([call for call in self._draft.calls.values() if call.state == "requested"])
        calls = []
        for action in actions:
            call = next((call for call in waiting if (call.tool, call.input) == (action["name"], action["args"])), None)
            if call is None:
                raise invalid_option(_INTERRUPT_REFUSED)
            calls.append(call)
        return calls

    async def _decision(self, call: ToolCall) -> dict[str, str]:
        return {"type": "approve" if await self._draft.approve(call) else "reject"}


def _check_arguments(message: AIMessage) -> None:
    if message.invalid_tool_calls and not message.tool_calls:
        raise ValueError(f"the model has called {message.invalid_tool_calls[0]['name']} with arguments that are not valid JSON")
