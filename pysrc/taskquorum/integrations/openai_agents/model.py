"""Runs the calls of an Agents SDK model as steps, and rebuilds its responses and stream events in a replay."""

from __future__ import annotations

import asyncio
import contextlib
import copy
import dataclasses
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterator
from typing import Any, cast

from agents import (
    AgentOutputSchemaBase,
    CustomTool,
    FunctionTool,
    Handoff,
    Model,
    ModelBehaviorError,
    ModelResponse,
    ModelSettings,
    OpenAIChatCompletionsModel,
    OpenAIResponsesModel,
    Tool,
)
from agents.items import TResponseStreamEvent
from agents.models._retry_runtime import provider_managed_retries_disabled
from agents.usage import deserialize_usage, serialize_usage
from openai.types import responses
from openai.types.responses import Response

from taskquorum import current
from taskquorum.common.patches import has_http_hooks
from taskquorum.integrations.chat.memory import RefusedError
from taskquorum.integrations.model_endings import check_ending
from taskquorum.integrations.models import LiveCall, ModelCalls, ModelRequest, ModelResult, Usage, endings
from taskquorum.integrations.models.calls import note_added_usage
from taskquorum.integrations.models.speech import current_speech
from taskquorum.integrations.openai.responses import Responses
from taskquorum.integrations.openai_agents.reader import EVENTS, Reader

NextTurn = Callable[[], Awaitable[tuple[str, str]]]
"""Returns the name and the key of the run's next model call."""

_LAST_EVENTS: dict[str, Any] = {
    "response.completed": responses.ResponseCompletedEvent,
    "response.incomplete": responses.ResponseIncompleteEvent,
    "response.failed": responses.ResponseFailedEvent,
}


def recorded_model(model: Model, calls: ModelCalls, next_turn: NextTurn, reader: Reader) -> Model:
    """Returns a copy of the model whose calls are steps. A wrapper object would lose the other methods of the model's class."""

    async def get_response(
        system_instructions: str | None, input: Any, model_settings: ModelSettings, *others: Any, **keywords: Any
    ) -> ModelResponse:
        arguments: tuple[Any, ...] = (system_instructions, input, model_settings, *others)

        async def send(live: LiveCall) -> ModelResult:
            with provider_managed_retries_disabled(True):
                response = await model.get_response(*_limited(model, arguments, live), **keywords)
            _check_ending(response.output)
            live.emit("".join(text for item in response.output for _, text in _texts(item)))
            record = {
                "output": [_dump(item) for item in response.output],
                "usage": serialize_usage(response.usage),
                "id": response.response_id,
                "request_id": response.request_id,
                "raw_usage": response.raw_usage,
            }
            return ModelResult(record, _usage(response.usage, _requested_tier(model_settings)))

        name, key = await next_turn()
        with current().enforce_budget():
            record = (await calls.run(_request(model, *arguments, **keywords), send, name=name, key=key)).response
        response = ModelResponse([], deserialize_usage(record["usage"]), record["id"], record["request_id"])
        # Set the output after construction to skip validation, which would reject some items that the OpenAI client accepts.
        response.output = Response.construct(output=record["output"]).output
        response.raw_usage = record["raw_usage"]
        return response

    async def stream_response(
        system_instructions: str | None, input: Any, model_settings: ModelSettings, *others: Any, **keywords: Any
    ) -> AsyncIterator[TResponseStreamEvent]:
        # By default, the Agents SDK requests token usage only from OpenAI's own servers. Request it from every server.
        if adds_usage := model_settings.include_usage is None:
            model_settings = dataclasses.replace(model_settings, include_usage=True)
        arguments: tuple[Any, ...] = (system_instructions, input, model_settings, *others)

        async def send(live: LiveCall) -> ModelResult:
            if live.is_closed:  # An earlier attempt cancelled the call, but did not live to record it.
                return ModelResult(_unfinished([]), Usage())
            if adds_usage:
                note_added_usage()
            with provider_managed_retries_disabled(True):
                events = cast(AsyncGenerator[Any], model.stream_response(*_limited(model, arguments, live), **keywords))
                return await _forward(events, live, _requested_tier(model_settings))

        name, key = await next_turn()
        await reader.load(key)
        with current().enforce_budget():
            stream = calls.stream(
                _request(model, *arguments, is_streamed=True, **keywords), send, name=name, key=key, codec=EVENTS
            )
        async with contextlib.aclosing(stream), reader.reading(key, stream) as before_cancel:
            if before_cancel is not None:
                for event in before_cancel:
                    yield event
                await asyncio.Event().wait()  # `reader` cancels the run after the last of these events.
            async for event in stream:
                reader.note_sent(event)
                yield event
            record = (await stream.result()).response
            kind, number = record.pop("last_event")
            response = Response.construct(**record)
            for event in () if stream.is_live else _events_of(record):
                reader.note_sent(event)
                yield event
        if kind is None:  # The runner closed this stream early. It now reports that the response is missing.
            return
        # The last event makes the runner call tools, so it is held back until the response has been recorded.
        last = _LAST_EVENTS[kind].construct(type=kind, sequence_number=number)
        last.response = response
        yield last

    recorded = copy.copy(model)
    vars(recorded).update(get_response=get_response, stream_response=stream_response)
    return recorded


async def _forward(events: AsyncGenerator[Any], live: LiveCall, requested_tier: str | None) -> ModelResult:
    """Passes a live stream to its reader and to the task's watchers, and returns the assembled response.

    If the reader closes the stream, the request is dropped, and the response has only the items that were complete.
    """
    items: list[Any] = []
    last = None
    async with contextlib.aclosing(events), live.until_closed():
        async for event in events:
            if event.type in _LAST_EVENTS:
                last = event
                is_refused = endings.is_refusal(getattr(event.response.incomplete_details, "reason", None))
                if is_refused and current_speech.get() is not None:
                    raise RefusedError  # The SDK's own error would name the reason only in its text.
                continue
            live.send(event)
            live.emit_reasoning(Responses.reasoning, vars(event))
            if event.type == "response.output_text.delta":
                live.emit(event.delta)
            elif event.type == "response.output_item.done":
                items.append(event.item)
    if last is None and live.is_closed:
        return ModelResult(_unfinished(items))
    if last is None:
        raise ModelBehaviorError("the model's stream ended without a response. Check that the provider sends response.completed.")
    response = last.response
    _check_ending(response.output or items)
    # The response repeats the request's instructions and tool definitions. Do not record them, because they are the same in every
    # turn.
    record = _dump(response) | {"instructions": None, "tools": [], "output": [_dump(item) for item in response.output or items]}
    usage = _usage(response.usage, response.service_tier or requested_tier)
    return ModelResult(record | {"last_event": [last.type, last.sequence_number]}, usage, response.model)


def _check_ending(output: list[Any]) -> None:
    """The SDK itself refuses an incomplete response of the Responses API, but drops the stop reason of a chat completion."""
    has_calls = any(item.type in ("function_call", "custom_tool_call") for item in output)
    check_ending((), has_calls=has_calls, is_reply=current_speech.get() is not None, error_class=ModelBehaviorError)


def _unfinished(items: list[Any]) -> dict[str, Any]:
    return {"output": [_dump(item) for item in items], "last_event": [None, 0]}


def _events_of(record: dict[str, Any]) -> Iterator[TResponseStreamEvent]:
    """Rebuilds the events of a record that has only the response, except for the final event."""
    return (EVENTS.load(event) for event in Responses({}).events(record) if event["type"] not in _LAST_EVENTS)


def _texts(item: Any) -> list[tuple[int, str]]:
    parts = item.content or () if item.type == "message" else ()
    return [(index, part.text or "") for index, part in enumerate(parts) if part.type == "output_text"]


def _dump(value: Any) -> dict[str, Any]:
    return cast(dict[str, Any], value.model_dump(mode="json", by_alias=True, exclude_unset=True, warnings=False))


def _request(
    model: Model,
    system_instructions: str | None,
    input: Any,
    model_settings: ModelSettings,
    tools: list[Tool],
    output_schema: AgentOutputSchemaBase | None,
    handoffs: list[Handoff[Any, Any]],
    *_others: Any,
    is_streamed: bool = False,
    **keywords: Any,
) -> ModelRequest:
    content = [
        system_instructions,
        input,
        [(tool.name, tool.description, tool.params_json_schema) for tool in tools if isinstance(tool, FunctionTool)],
        [(one.tool_name, one.tool_description, one.input_json_schema) for one in handoffs],
        None if output_schema is None or output_schema.is_plain_text() else output_schema.json_schema(),
    ]
    name = str(getattr(model, "model", None) or type(model).__name__)
    base_url = getattr(getattr(model, "_client", model), "base_url", None)
    hosted = [tool for tool in tools if not isinstance(tool, FunctionTool | CustomTool)]

    def identify() -> Any:
        settings = {field: value for field, value in vars(model_settings).items() if value is not None}
        settings["extra_args"] = {**settings.get("extra_args", {}), "prompt_cache_key": None}  # Each run generates its own.
        custom = [tool.tool_config for tool in tools if isinstance(tool, CustomTool)]
        stored = [keywords.get(field) for field in ("previous_response_id", "conversation_id", "prompt")]
        return content, settings, hosted, custom, stored, is_streamed

    return ModelRequest(
        name,
        content,
        max_output_tokens=model_settings.max_tokens,
        base_url=base_url and str(base_url),
        describe=lambda: dict(zip(("instructions", "input", "tools", "handoffs", "output_schema"), content, strict=True)),
        identify=identify,
        has_provider_tools=bool(hosted),
    )


def _limited(model: Model, arguments: tuple[Any, ...], live: LiveCall) -> tuple[Any, ...]:
    """Adds the budget's limit on output, unless the model's requests get it on their way through httpx."""
    is_hooked = has_http_hooks() and type(model) in (OpenAIResponsesModel, OpenAIChatCompletionsModel)
    if is_hooked or (limit := live.max_output_tokens) is None:
        return arguments
    return (*arguments[:2], dataclasses.replace(arguments[2], max_tokens=limit), *arguments[3:])


def _requested_tier(settings: ModelSettings) -> str | None:
    """Returns the service tier that a request asks for. The SDK passes on the tier that served it only in some streams."""
    extras = (one for one in (settings.extra_body, settings.extra_args) if isinstance(one, dict))
    return next((str(one["service_tier"]) for one in extras if one.get("service_tier")), None)


def _usage(usage: Any, tier: str | None) -> Usage | None:
    """Returns the framework's own counts. They are used only if the provider's response did not pass through httpx."""
    if usage is None or not (usage.input_tokens or usage.output_tokens):
        return None
    read, written = (getattr(usage.input_tokens_details, name, 0) or 0 for name in ("cached_tokens", "cache_write_tokens"))
    return Usage(usage.input_tokens or 0, usage.output_tokens or 0, read, written, service_tier=tier)
