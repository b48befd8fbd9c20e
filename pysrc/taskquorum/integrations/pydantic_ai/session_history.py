"""The capability that keeps a Pydantic AI agent's messages in the session of the current turn."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from datetime import datetime
from itertools import takewhile
from typing import Any, Final

from pydantic_ai import Agent, AgentRunResult, CallToolsNode, ModelRequestNode, RunContext, ToolDefinition, UserPromptNode
from pydantic_ai.capabilities import (
    AbstractCapability,
    AgentNode,
    NodeResult,
    WrapModelRequestHandler,
    WrapRunHandler,
    WrapToolExecuteHandler,
)
from pydantic_ai.exceptions import RunCancelled
from pydantic_ai.messages import (
    ModelMessage,
    ModelMessagesTypeAdapter,
    ModelRequest,
    ModelResponse,
    RetryPromptPart,
    SystemPromptPart,
    ToolCallPart,
    ToolReturn,
    ToolReturnPart,
    UserPromptPart,
)
from pydantic_ai.models import Model, ModelRequestContext

from taskquorum import Cancelled, current_or_none
from taskquorum.agent.for_adapters import read_history
from taskquorum.integrations.pydantic_ai.chat_memory import is_prompt, is_refusal
from taskquorum.integrations.pydantic_ai.durability import TaskquorumDurability

_INTERRUPTED: Final = "The call was interrupted, so it may or may not have happened."
_REFUSED: Final = "[A message was removed here, because the provider refused the request.]"


@dataclass
class SessionHistory(AbstractCapability[Any]):
    """Gives the model the session's earlier messages, and appends those of the run (see docs/guides/conversations.md).

    System prompts and instructions are not stored, so every turn uses the agent's current ones. Outside a task, the agent works
    as if it did not have the capability. A task that is not a turn fails with `no_session`.

    Example:
        ```python
        agent = Agent("openai:gpt-4o", capabilities=[TaskquorumDurability(), SessionHistory(last=40)])
        ```

    Args:
        last: The number of newest messages to give to the model. The history then starts at the first user prompt among them, so
            that no tool result lacks its call. If they have none, the model gets the latest prompt and the newest whole
            responses that fit. Without `last`, the model gets the whole conversation.
    """

    last: int | None = None
    _earlier: list[ModelMessage] = field(default_factory=list, init=False, repr=False)
    """The stored messages to add to each request. The list is emptied once the run's own history contains them."""
    _history: list[ModelMessage] = field(default_factory=list, init=False, repr=False)
    """The run's own history, which Pydantic AI changes in place."""
    _unsent: ModelRequest | None = field(default=None, init=False, repr=False)
    """The next request, from the time a node returns it until it is sent."""
    _first: ModelMessage | None = field(default=None, init=False, repr=False)
    """The first message of the run's own history when the stored messages were last added to a request."""
    _outputs: dict[str, Any] = field(default_factory=dict, init=False, repr=False)
    """The outputs of the latest response's finished calls, by id. After a stop, they reach the history too late to be stored."""
    _has_reached_calls: bool = field(default=False, init=False, repr=False)
    """Whether the run has begun to handle the latest response's calls, which include those of output functions."""
    _started_calls: set[str] = field(default_factory=set, init=False, repr=False)
    """The ids of the latest response's tool calls that have started. A call is removed if its tool fails."""
    _has_requested: bool = field(default=False, init=False, repr=False)
    _has_other_messages: bool = field(default=False, init=False, repr=False)
    """Whether the run's own history has received messages of earlier runs."""
    _own_start: int | None = field(default=None, init=False, repr=False)
    """The expected position of the run's first message in its history, as of the latest request."""
    _is_legacy: bool = field(default=False, init=False, repr=False)
    """Whether the run began on an SDK that added the stored messages to every request, even if it had them already."""

    async def for_run(self, ctx: RunContext[Any]) -> AbstractCapability[Any]:
        return replace(self)

    async def wrap_run(self, ctx: RunContext[Any], *, handler: WrapRunHandler) -> AgentRunResult[Any]:
        if (task := current_or_none()) is None:
            return await handler()
        # If the caller has passed a message history, it already contains the messages of this turn's earlier agent runs. Read the
        # session without them, so that the model does not get them twice.
        reading = read_history(
            task.session, self.last, is_prompt=is_prompt, group_starts=_response_positions, with_changes=not ctx.messages
        )
        stored: list[ModelMessage] = []
        try:
            history = await reading
            stored = ModelMessagesTypeAdapter.validate_python(history.items)
            self._is_legacy = history.is_legacy
            self._earlier = stored if history.is_legacy else _not_given(stored, ctx.messages)
            self._has_other_messages = bool(ctx.messages)
            result = await handler()
        except BaseException as error:
            # Save the messages, because the task function may catch the error and complete the turn.
            task.session.append(*as_items(self._kept_after(error, ctx, has_stored_messages=bool(stored))))
            raise
        history_after = result.all_messages()
        first_new = len(history_after) - len(result.new_messages())
        task.session.append(*as_items(self._with_rebuilt(history_after, first_new)))
        return result

    async def before_node_run(self, ctx: RunContext[Any], *, node: AgentNode[Any]) -> AgentNode[Any]:
        self._history = ctx.messages
        if isinstance(node, CallToolsNode) and node.tool_call_results is None:
            self._has_reached_calls = bool(node.model_response.tool_calls)
        resumes_calls = isinstance(node, UserPromptNode) and node.deferred_tool_results is not None
        if resumes_calls and self._earlier and not ctx.messages:
            # Pydantic AI looks for deferred calls in the run's own history, and adds no system prompt to a run that has one.
            ctx.messages[:] = [*await _system_messages(ctx), *self._earlier]
            self._earlier = []
            self._has_other_messages = True
        return node

    async def after_node_run(self, ctx: RunContext[Any], *, node: AgentNode[Any], result: NodeResult[Any]) -> NodeResult[Any]:
        if isinstance(result, ModelRequestNode) and not isinstance(node, UserPromptNode):
            self._unsent = result.request
        return result

    async def wrap_tool_execute(
        self,
        ctx: RunContext[Any],
        *,
        call: ToolCallPart,
        tool_def: ToolDefinition,
        args: dict[str, Any],
        handler: WrapToolExecuteHandler,
    ) -> Any:
        self._started_calls.add(call.tool_call_id)
        try:
            result = await handler(args)
        except Exception as error:
            if not _is_stop(error):
                self._started_calls.discard(call.tool_call_id)
            raise
        self._outputs[call.tool_call_id] = result.return_value if isinstance(result, ToolReturn) else result
        return result

    async def wrap_model_request(
        self, ctx: RunContext[Any], *, request_context: ModelRequestContext, handler: WrapModelRequestHandler
    ) -> ModelResponse:
        self._unsent = None
        self._first = None
        self._outputs = {}
        self._has_reached_calls = False
        self._started_calls = set()
        self._history = ctx.messages
        if self._earlier:  # The history processors run inside `handler`, so all of them see the stored messages.
            self._first = next(iter(ctx.messages), None)
            request_context.messages = _with_earlier(request_context.messages, self._earlier)
        try:
            return await handler(request_context)
        finally:
            self._notice_replaced_history()
            self._note_own_start(ctx.run_step)

    async def before_model_request(self, ctx: RunContext[Any], request_context: ModelRequestContext) -> ModelRequestContext:
        self._history = ctx.messages
        self._has_requested = True
        self._note_own_start(ctx.run_step)
        return request_context

    def _notice_replaced_history(self) -> None:
        """Stops adding the stored messages once a processor has made its version of them part of the run's history."""
        if self._first is None or not self._history:
            return
        if _identity(self._history[0]) == _identity(self._first):
            return
        self._has_other_messages = True
        if not self._is_legacy:
            self._earlier = []

    def _note_own_start(self, run_step: int) -> None:
        if not self._has_other_messages:
            self._own_start = 0
            return
        requests = [position for position, message in enumerate(self._history) if isinstance(message, ModelRequest)]
        # A processor may have removed earlier messages, so count from the end. Each step of the run has added one request.
        self._own_start = min(requests[-run_step:], default=None)

    def _own_messages(self, run_id: str | None) -> list[ModelMessage]:
        history = self._history
        start = next((position for position, message in enumerate(history) if message.run_id == run_id), len(history))
        return self._with_rebuilt(history, start)

    def _with_rebuilt(self, history: list[ModelMessage], start: int) -> list[ModelMessage]:
        """Returns the messages from `start` on, and the run's earlier ones, which have no run id if a processor rebuilt them."""
        earliest = start if self._own_start is None else self._own_start
        while start > earliest and history[start - 1].run_id is None and not _begins_with_prompt(history, start):
            start -= 1
        return history[start:]

    def _kept_after(self, error: BaseException, ctx: RunContext[Any], *, has_stored_messages: bool) -> list[ModelMessage]:
        """Returns the messages to store for a run that has ended early."""
        is_stopped = _is_stop(error)
        may_have_called = bool(self._started_calls) or (is_stopped and self._has_reached_calls)
        own = self._with_results(self._own_messages(ctx.run_id), may_have_called=may_have_called)
        has_response = any(isinstance(message, ModelResponse) for message in own)
        if not self._has_requested:
            if is_stopped and ctx.prompt is not None and not _has_further_capabilities(ctx):
                return [*_without_prompts(own), ModelRequest([UserPromptPart(ctx.prompt)])]
            # A guardrail may have blocked the prompt or not yet checked it, so it must not reach the model in a later turn.
            return _without_prompts(own)
        if is_refusal(error) and not has_response:
            own = _without_prompts(own)
            if has_stored_messages and self.last is not None:
                # The stored messages may be the cause. Without a new prompt, the window would never move past them.
                own.append(ModelRequest([UserPromptPart(_REFUSED)]))
        return own

    def _with_results(self, own: list[ModelMessage], *, may_have_called: bool) -> list[ModelMessage]:
        """Returns the run's messages with a result for every call.

        A final response is left out if each of its calls has failed or never started.
        """
        ends_with_request = bool(own) and isinstance(own[-1], ModelRequest)
        if self._unsent is not None:
            return own if ends_with_request else [*own, self._unsent]
        messages = [message for message in own if message.parts]
        has_some_results = [message.kind for message in messages[-2:]] == ["response", "request"]
        if (may_have_called or has_some_results) and (calls := _calls_without_result(self._history)):
            messages.append(ModelRequest([self._result_of(call) for call in calls]))
        while messages and isinstance(messages[-1], ModelResponse):
            messages.pop()
        return messages

    def _result_of(self, call: ToolCallPart) -> ToolReturnPart:
        if call.tool_call_id in self._outputs:
            return ToolReturnPart(call.tool_name, self._outputs[call.tool_call_id], call.tool_call_id)
        return ToolReturnPart(call.tool_name, _INTERRUPTED, call.tool_call_id, outcome="interrupted")


def _with_earlier(messages: list[ModelMessage], earlier: list[ModelMessage]) -> list[ModelMessage]:
    """Returns a request's messages with the earlier ones inserted after the system prompts."""
    first, *rest = messages
    if isinstance(first, ModelRequest) and (system := [part for part in first.parts if isinstance(part, SystemPromptPart)]):
        others = [part for part in first.parts if not isinstance(part, SystemPromptPart)]
        return [ModelRequest(system), *earlier, replace(first, parts=others), *rest]
    return [*earlier, *messages]


def _begins_with_prompt(history: list[ModelMessage], start: int) -> bool:
    return any(map(is_prompt, as_items(history[start : start + 1])))


def _is_stop(error: BaseException) -> bool:
    return isinstance(error, Cancelled | RunCancelled) or not isinstance(error, Exception)


def _capabilities_in(root: AbstractCapability[Any] | None) -> list[AbstractCapability[Any]]:
    capabilities: list[AbstractCapability[Any]] = []
    if root is not None:
        root.apply(capabilities.append)
    return capabilities


def _has_further_capabilities(ctx: RunContext[Any]) -> bool:
    """Returns whether the run has a capability other than ours and those that every agent has."""
    plain = {SessionHistory, TaskquorumDurability, *map(type, _capabilities_in(Agent().root_capability))}
    return any(type(capability) not in plain for capability in _capabilities_in(ctx.root_capability))


async def _system_messages(ctx: RunContext[Any]) -> list[ModelMessage]:
    if ctx.agent is None:
        return []
    model = ctx.model if isinstance(ctx.model, Model) else None
    parts = await ctx.agent.system_prompt_parts(deps=ctx.deps, model=model, prompt=ctx.prompt, usage=ctx.usage)
    return [ModelRequest(parts)] if parts else []


def _response_positions(items: list[Any]) -> list[int]:
    return [position for position, item in enumerate(items) if item["kind"] == "response"]


def _identity(message: ModelMessage) -> tuple[str, str | None, datetime | None]:
    """Returns the fields that stay the same when a message is stored or its parts are changed."""
    return message.kind, message.run_id, message.timestamp


def _not_given(stored: list[ModelMessage], given: list[ModelMessage]) -> list[ModelMessage]:
    """Returns the stored messages, without the newest ones if the caller has passed them as `message_history`."""
    known = {_identity(message) for message in given if message.timestamp is not None}
    responses = [message for message in stored if isinstance(message, ModelResponse)]
    if responses and _identity(responses[-1]) not in known:
        return stored
    return list(takewhile(lambda message: _identity(message) not in known, stored))


def _calls_without_result(history: list[ModelMessage]) -> list[ToolCallPart]:
    """Returns the calls of the latest response that have no result in the history."""
    finished: set[str] = set()
    for message in reversed(history):
        if isinstance(message, ModelResponse):
            return [call for call in message.tool_calls if call.tool_call_id not in finished]
        finished.update(part.tool_call_id for part in message.parts if isinstance(part, ToolReturnPart | RetryPromptPart))
    return []


def _without_prompts(messages: list[ModelMessage]) -> list[ModelMessage]:
    """Returns only the tool results in the messages. A run that resumes deferred calls has these before its first response."""
    results = [part for message in messages for part in message.parts if isinstance(part, ToolReturnPart | RetryPromptPart)]
    return [ModelRequest(results)] if results else []


def as_items(messages: list[ModelMessage]) -> list[Any]:
    """Converts messages to a session's items, leaving out system prompts and instructions."""
    stored = [
        replace(one, parts=[part for part in one.parts if not isinstance(part, SystemPromptPart)], instructions=None)
        if isinstance(one, ModelRequest)
        else one
        for one in messages
    ]
    items: list[Any] = ModelMessagesTypeAdapter.dump_python(stored, mode="json")
    return items
