"""The capability that connects a Pydantic AI agent to the task in which it runs."""

from __future__ import annotations

import asyncio
import copy
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Mapping
from datetime import datetime, timedelta
from typing import Any, ClassVar, Unpack, cast

from pydantic import JsonValue
from pydantic_ai import AgentRunResult, DeferredToolRequests, DeferredToolResults, RunContext
from pydantic_ai.agent import AbstractAgent, EventStreamHandler
from pydantic_ai.capabilities import AbstractCapability, WrapRunHandler
from pydantic_ai.durable_exec import (
    JSON_CODEC,
    BaseDurabilityCapability,
    DurabilityEngineSpec,
    ExternalEventError,
    ExternalEventWaiter,
    durable_unit_scope,
    replay_scope,
)
from pydantic_ai.messages import AgentStreamEvent, TextPart, ToolCallPart, UserPromptPart
from pydantic_ai.models import Model
from pydantic_ai.output import OutputContext

from taskquorum import Suspended, TaskFailed, current, current_or_none
from taskquorum.agent.for_adapters import before_unrecorded_tool
from taskquorum.integrations.agent_runs import begin_run, is_approved
from taskquorum.integrations.models import ModelCalls, ModelOptions
from taskquorum.integrations.models.calls import continues_old_run, note_streamed
from taskquorum.integrations.models.speech import current_draft
from taskquorum.integrations.pydantic_ai.chat_speaker import Speaker, delta_of, speaker_of
from taskquorum.integrations.pydantic_ai.operations import StepBackend
from taskquorum.integrations.pydantic_ai.run_state import call_output_function, output_function_named


def _not_json(error: Exception) -> BaseException:
    return TaskFailed("step_not_json", f"{error}. Return a value that Pydantic can serialize.", retryable=False)


class TaskquorumDurability(BaseDurabilityCapability[Any]):
    """A capability that records an agent's model requests and tool calls as steps of the current task.

    Outside a task, the agent works as if it did not have the capability.

    Example:
        ```python
        agent = Agent("openai:gpt-4o", capabilities=[TaskquorumDurability(quota="openai")])
        ```

    Args:
        name: The prefix of the steps' names. It defaults to the agent's name, or to `"agent"`.
        models: Further `Model` instances that a run may use, by id. A model that is given as a string needs no entry.
        event_stream_handler: A handler for the run's events. It runs inside steps, so a replay does not call it again.
        stream: Whether `run` and `run_sync` stream their model requests, so that watchers get each token as it is generated.
        ask_approvals: Whether a tool call that requires approval becomes a question of the task. Turn this off if the task
            function handles `DeferredToolRequests` itself.
        **options: The quota, prices and other options of the model calls, as in `ModelCalls`.
    """

    engine_spec: ClassVar[DurabilityEngineSpec] = DurabilityEngineSpec(
        engine_name="taskquorum",
        durable_unit_noun="step",
        durable_container_noun="task",
        codec=JSON_CODEC,
        serialization_failure=_not_json,
        toolset_lifecycles={"function": "enter-always", "mcp": "enter-in-durable-unit", "dynamic": "enter-never"},
        control_flow_error_types=(Suspended,),
        unsupported_runtime_toolset_kinds=frozenset({"function", "mcp", "dynamic"}),
    )
    _records_wrapper_toolset_leaves: ClassVar[bool] = True

    def __init__(
        self,
        *,
        name: str | None = None,
        models: Mapping[str, Model] | None = None,
        event_stream_handler: EventStreamHandler[Any] | None = None,
        stream: bool = False,
        ask_approvals: bool = True,
        **options: Unpack[ModelOptions],
    ) -> None:
        super().__init__(models=models, event_stream_handler=event_stream_handler, name=name)
        options.setdefault("match", None)
        self._calls = ModelCalls(**options)
        self._streams = stream
        self._asks_approvals = ask_approvals

    @property
    def in_durable_context(self) -> bool:
        return current_or_none() is not None

    @property
    def has_wrap_run_event_stream(self) -> bool:
        # Pydantic AI streams its requests whenever a capability listens for events.
        return (self._streams and self.in_durable_context) or super().has_wrap_run_event_stream

    def for_agent(self, agent: AbstractAgent[Any, Any]) -> AbstractCapability[Any]:
        named = copy.copy(self)
        named.name = self.name or agent.name or "agent"
        return super(TaskquorumDurability, named).for_agent(agent)

    def get_durable_operation_backend(self) -> StepBackend:
        return StepBackend(self.name, self._calls)

    async def wrap_run(self, ctx: RunContext[Any], *, handler: WrapRunHandler) -> AgentRunResult[Any]:
        if (task := current_or_none()) is None:
            return await super().wrap_run(ctx, handler=handler)
        history = [
            part.content for message in ctx.messages for part in message.parts if isinstance(part, UserPromptPart | TextPart)
        ]
        run_id = await begin_run(task, self.name, ctx.prompt, history, ctx.deps)
        with task.scope(run_id), task.enforce_budget(), replay_scope():
            return await super().wrap_run(ctx, handler=handler)

    async def wrap_output_process(
        self, ctx: RunContext[Any], *, output_context: OutputContext, output: Any, handler: Callable[[Any], Awaitable[Any]]
    ) -> Any:
        if not self.in_durable_context or not output_context.has_function or ctx.partial_output:
            return await handler(output)
        names = {output_context.function_name, getattr(output_context.tool_def, "name", None)}
        if self._calls.unrecorded_tools & names or continues_old_run():
            before_unrecorded_tool(current(), output_context.function_name)
            return await handler(output)
        function = output_function_named(getattr(ctx.agent, "output_type", None), output_context.function_name)
        return await call_output_function(ctx, f"{self.name}.output", function, output, lambda: handler(output))

    async def handle_deferred_tool_calls(
        self, ctx: RunContext[Any], *, requests: DeferredToolRequests
    ) -> DeferredToolResults | None:
        if (task := current_or_none()) is None or not self._asks_approvals or not requests.approvals:
            return None
        calls = requests.approvals
        speaker = speaker_of(ctx)

        def ask(call: ToolCallPart) -> Awaitable[bool]:
            if speaker is not None:
                return speaker.approve(call)
            return is_approved(task, call.tool_name, call.args_as_json_str(), f"{ctx.run_step}/{call.tool_call_id}")

        answers = await asyncio.gather(*map(ask, calls))
        return requests.build_results(approvals={call.tool_call_id: answer for call, answer in zip(calls, answers, strict=True)})

    async def get_run_start_time(self, run_id: str) -> datetime | None:
        return await current().now() if self.in_durable_context else None

    async def durable_sleep(self, seconds: float) -> None:
        await current().sleep(seconds)

    def external_event_waiter(self) -> ExternalEventWaiter:
        return _SignalWaiter()

    def _model_stream_event_handler(self) -> EventStreamHandler[Any] | None:
        """Returns the consumer of a live model stream, which also passes the text to the task's watchers."""
        handler = super()._model_stream_event_handler()
        is_in_chat_turn = current_draft.get() is not None
        if not self._calls.emit_tokens and not is_in_chat_turn:
            return handler

        async def emit_and_handle(ctx: RunContext[Any], events: AsyncIterable[AgentStreamEvent]) -> None:
            speaker = speaker_of(ctx) if self._calls.emit_tokens else None
            emitted = _replying(events, speaker) if is_in_chat_turn else _emitting(events)
            if handler is not None:
                await handler(ctx, emitted)
            async for _ in emitted:
                pass

        return emit_and_handle


async def _emitting(events: AsyncIterable[AgentStreamEvent]) -> AsyncIterator[AgentStreamEvent]:
    async for event in events:
        if (delta := delta_of(event)) is not None and delta[0] == "text":
            current().emit(delta[1])
        yield event


async def _replying(events: AsyncIterable[AgentStreamEvent], speaker: Speaker | None) -> AsyncIterator[AgentStreamEvent]:
    """Follows a stream within a chat turn. Only the text of the turn's own agent reaches the page."""
    note_streamed("")
    if speaker is not None:
        speaker.draft.begin_stream()
    async for event in events:
        if (delta := delta_of(event)) is not None:
            note_streamed(delta[1])
            if speaker is not None:
                speaker.draft.stream(*delta)
        yield event


class _SignalWaiter(ExternalEventWaiter):
    """Implements Pydantic AI's external events by waiting for a task signal. The signal's name serves as the resume token."""

    async def wait(self, name: str, *, ask: Callable[[str], Awaitable[JsonValue]], timeout: timedelta | None) -> JsonValue:
        task = current()

        async def hand_over(token: str) -> JsonValue:
            with durable_unit_scope():
                return await ask(token)

        token = f"resume-{await task.uuid()}"
        answer: JsonValue = await task.step(name, hand_over, token)
        if answer is not None:
            return answer
        if timeout is None:
            return cast(JsonValue, await task.wait_for_signal(token))
        try:
            async with task.timeout(timeout, key=token):
                return cast(JsonValue, await task.wait_for_signal(token))
        except TimeoutError:
            raise ExternalEventError(f"the signal {token!r} did not arrive within {timeout}") from None
