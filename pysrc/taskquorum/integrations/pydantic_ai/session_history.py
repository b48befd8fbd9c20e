"""The capability that keeps a Pydantic AI agent's messages in the session of the current turn."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from typing import Any

from pydantic_ai import AgentRunResult, RunContext
from pydantic_ai.capabilities import AbstractCapability, WrapRunHandler
from pydantic_ai.messages import (
    ModelMessage,
    ModelMessagesTypeAdapter,
    ModelRequest,
    SystemPromptPart,
    UserPromptPart,
)
from pydantic_ai.models import ModelRequestContext

from taskquorum import current_or_none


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
            that no tool result lacks its call. Without it, the model gets the whole conversation.
    """

    last: int | None = None
    _earlier: list[ModelMessage] = field(default_factory=list, init=False, repr=False)
    _requested: list[ModelMessage] = field(default_factory=list, init=False, repr=False)
    """The run's messages at the time of its latest model request. They are stored in the session if the run raises an error."""

    async def for_run(self, ctx: RunContext[Any]) -> AbstractCapability[Any]:
        return replace(self)

    async def wrap_run(self, ctx: RunContext[Any], *, handler: WrapRunHandler) -> AgentRunResult[Any]:
        if (task := current_or_none()) is None:
            return await handler()
        # If the caller has passed a message history, it already contains the messages of this turn's earlier agent runs. Read the
        # session without them, so that the model does not get them twice.
        items = await task.session.items(self.last, with_changes=not ctx.messages)
        self._earlier = ModelMessagesTypeAdapter.validate_python(items)
        if len(items) == self.last:
            del self._earlier[: next((at for at, one in enumerate(self._earlier) if _begins_run(one)), len(items))]
        given = len(ctx.messages)
        try:
            result = await handler()
        except BaseException:
            # Save the messages, because the task function may catch the error and complete the turn. Stop at the latest model
            # request, because later messages could have a tool call without a result.
            task.session.append(*_as_items(self._requested[given:]))
            raise
        task.session.append(*_as_items(result.new_messages()))
        return result

    async def before_model_request(self, ctx: RunContext[Any], request_context: ModelRequestContext) -> ModelRequestContext:
        self._requested = list(ctx.messages)
        if not self._earlier:
            return request_context
        first, *rest = request_context.messages
        if isinstance(first, ModelRequest) and (system := [part for part in first.parts if isinstance(part, SystemPromptPart)]):
            others = [part for part in first.parts if not isinstance(part, SystemPromptPart)]
            request_context.messages = [ModelRequest(system), *self._earlier, replace(first, parts=others), *rest]
        else:
            request_context.messages = [*self._earlier, first, *rest]
        return request_context


def _begins_run(message: ModelMessage) -> bool:
    return isinstance(message, ModelRequest) and bool(message.parts) and isinstance(message.parts[0], UserPromptPart)


def _as_items(messages: list[ModelMessage]) -> list[Any]:
    stored = [
        replace(one, parts=[part for part in one.parts if not isinstance(part, SystemPromptPart)], instructions=None)
        if isinstance(one, ModelRequest)
        else one
        for one in messages
    ]
    items: list[Any] = ModelMessagesTypeAdapter.dump_python(stored, mode="json")
    return items
