"""Runs the calls of a LangChain chat model as steps, for the nodes of a graph and for LangChain's agents."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import functools
import json
import re
from collections.abc import Iterator, Sequence
from contextvars import ContextVar
from typing import Any, Final, Unpack, cast

from langchain_core.callbacks import BaseCallbackHandler
from langchain_core.language_models import BaseChatModel, LanguageModelInput
from langchain_core.messages import AIMessage, AIMessageChunk, BaseMessage, message_chunk_to_message
from langchain_core.messages.ai import add_ai_message_chunks
from langchain_core.runnables import Runnable, RunnableBinding, RunnableConfig, RunnableWithFallbacks
from langchain_core.runnables.config import ensure_config, merge_configs
from pydantic_core import to_jsonable_python

from taskquorum import current, current_or_none
from taskquorum.common.patches import has_http_hooks
from taskquorum.integrations.model_endings import check_ending
from taskquorum.integrations.models import (
    Codec,
    LiveCall,
    ModelCalls,
    ModelOptions,
    ModelRequest,
    ModelResult,
    Usage,
    is_inside_model_call,
    without_retries,
)
from taskquorum.integrations.models.estimates import chosen_limit
from taskquorum.integrations.models.requests import current_meter
from taskquorum.integrations.models.speech import current_speech

_CALLS: Final = "_taskquorum_calls"
"""The attribute in which a chat model keeps its `ModelCalls`.

The attribute is not a Pydantic field, so it is copied with the model but never serialized.
"""

_counted: ContextVar[list[str] | None] = ContextVar("taskquorum_counted_calls", default=None)


def durable_model[M: Runnable[Any, Any]](model: M, **options: Unpack[ModelOptions]) -> M:
    """Returns a copy of a chat model whose calls are steps. Outside a task, the copy works like the original.

    Args:
        model: A chat model, or the result of its `bind`, `bind_tools` or `with_fallbacks` method.
        **options: The options for model calls, such as `quota` and `prices` (see docs/guides/model-calls.md).

    Returns:
        The copy. Models that you derive from it, for example with `with_structured_output`, are durable too.

    Raises:
        TypeError: `model` is not a chat model.
    """
    return with_calls(model, ModelCalls(**options))


def with_calls[M: Runnable[Any, Any]](model: M, calls: ModelCalls) -> M:
    """Works like `durable_model`. A model that is already durable keeps its own options."""
    result: Any
    if isinstance(cast(object, model), _Durable):
        result = model
    elif isinstance(model, BaseChatModel):
        result = _copy_as(model, _durable_class(type(model)))
        vars(result)[_CALLS] = calls
    elif isinstance(model, RunnableBinding):
        result = model.model_copy(update={"bound": with_calls(model.bound, calls)})
    elif isinstance(model, RunnableWithFallbacks):
        fallbacks = [with_calls(one, calls) for one in model.fallbacks]
        result = model.model_copy(update={"runnable": with_calls(model.runnable, calls), "fallbacks": fallbacks})
    else:
        raise TypeError(
            f"only a chat model can be made durable, got {type(model).__name__}. Pass the model itself, as in "
            "durable_model(init_chat_model('openai:gpt-4o')), and configure or chain the result."
        )
    return cast(M, result)


@contextlib.contextmanager
def counting_calls() -> Iterator[list[str]]:
    """Collects the model names of the durable calls that a `with` block makes."""
    names: list[str] = []
    token = _counted.set(names)
    try:
        yield names
    finally:
        _counted.reset(token)


class _Durable:
    """A mixin that makes a chat model's `invoke`, `ainvoke`, `stream` and `astream` run as steps.

    A mixin is used instead of a wrapper object, because LangChain inspects the class of the model.
    """

    def invoke(self, input: LanguageModelInput, config: RunnableConfig | None = None, **options: Any) -> Any:
        if not _is_recorded():
            return cast(Any, super()).invoke(input, config, **options)
        call = _Call(self, input, config, options)
        with current().enforce_budget():
            return _message(call.calls.run_sync(call.request, call.invoke, key=call.key))

    async def ainvoke(self, input: LanguageModelInput, config: RunnableConfig | None = None, **options: Any) -> Any:
        if not _is_recorded():
            return await cast(Any, super()).ainvoke(input, config, **options)
        call = _Call(self, input, config, options)
        with current().enforce_budget():
            return _message(await call.calls.run(call.request, call.ainvoke, key=call.key))

    def stream(self, input: LanguageModelInput, config: RunnableConfig | None = None, **options: Any) -> Iterator[Any]:
        if not _is_recorded():
            yield from cast(Any, super()).stream(input, config, **options)
            return
        call = _Call(self, input, config, options)
        with current().enforce_budget():
            stream = call.calls.stream_sync(call.request, call.stream, key=call.key, codec=_CHUNKS)
        with contextlib.closing(stream):
            yield from stream
            result = stream.result()
            if not stream.is_live:
                yield _chunk(result)

    async def astream(self, input: LanguageModelInput, config: RunnableConfig | None = None, **options: Any) -> Any:
        if not _is_recorded():
            async with contextlib.aclosing(cast(Any, super()).astream(input, config, **options)) as chunks:
                async for chunk in chunks:
                    yield chunk
            return
        call = _Call(self, input, config, options)
        with current().enforce_budget():
            stream = call.calls.stream(call.request, call.astream, key=call.key, codec=_CHUNKS)
        async with contextlib.aclosing(stream):
            async for chunk in stream:
                yield chunk
            result = await stream.result()
            if not stream.is_live:
                yield _chunk(result)


class _Call:
    """One call of a chat model. The methods send the real request, and are not called when a recorded result is replayed."""

    def __init__(self, model: Any, input: LanguageModelInput, config: RunnableConfig | None, options: dict[str, Any]) -> None:
        self._model = model
        self._config = config
        self._options = options
        self._messages: list[BaseMessage] = model._convert_input(input).to_messages()
        self.calls: ModelCalls = vars(model)[_CALLS]
        self.key = f"{len(self._messages)} messages"
        described = model._get_ls_params(**options)
        # Message ids are left out of the request's identity, because LangGraph generates new random ids in every attempt.
        messages = [(one.type, one.content, getattr(one, "tool_calls", None) or None) for one in self._messages]
        self.request = ModelRequest(
            described.get("ls_model_name") or type(model).__name__,
            {"messages": messages, **options},
            provider=described.get("ls_provider"),
            max_output_tokens=chosen_limit(described.get("ls_model_name") or "", described.get("ls_max_tokens")),
            base_url=getattr(model, "openai_api_base", None),
            identify=lambda: (messages, options, described, model._identifying_params),
        )
        if (names := _counted.get()) is not None:
            names.append(self.request.model)

    def invoke(self, live: LiveCall) -> ModelResult:
        tokens = _Tokens(live)
        return tokens.finish(self._sender(live).invoke(self._messages, tokens.added_to(self._config), **self._options))

    async def ainvoke(self, live: LiveCall) -> ModelResult:
        tokens = _Tokens(live)
        return tokens.finish(await self._sender(live).ainvoke(self._messages, tokens.added_to(self._config), **self._options))

    def stream(self, live: LiveCall) -> ModelResult:
        received = _Chunks(live)
        chunks: Any = self._sender(live).stream(self._messages, self._config, **self._options)
        with contextlib.closing(chunks):
            for chunk in chunks:
                if not received.forward(chunk):
                    break
        return received.result()

    async def astream(self, live: LiveCall) -> ModelResult:
        received = _Chunks(live)
        chunks: Any = self._sender(live).astream(self._messages, self._config, **self._options)
        async with contextlib.aclosing(chunks), live.until_closed(unless=lambda: received.is_finishing):
            async for chunk in chunks:
                if not received.forward(chunk):
                    break
                _raise_lost_cancellation()
        return received.result()

    def _sender(self, live: LiveCall) -> BaseChatModel:
        """Returns a copy of the original model that makes no retries of its own, and that reports the usage of streams."""
        model = _copy_as(self._model, type(self._model).__bases__[-1])
        fields = vars(model)
        del fields[_CALLS]
        if "max_retries" in fields:
            fields["max_retries"] = 0
            # Some models cache their HTTP client on first use. Drop the cached values, so that the client is created again
            # without retries.
            for name in [name for name in fields if isinstance(getattr(type(model), name, None), functools.cached_property)]:
                del fields[name]
        for root, completions in (("root_client", "client"), ("root_async_client", "async_client")):
            if (client := without_retries(fields.get(root))) is not fields.get(root):
                fields[root] = client
                fields[completions] = cast(Any, client).chat.completions
        if fields.get("stream_usage", False) is None:
            fields["stream_usage"] = True
        # The requests of OpenAI's and Anthropic's clients get the budget's limit on their way through httpx.
        if not has_http_hooks() or fields.keys().isdisjoint(("root_client", "anthropic_api_url")):
            for name in fields.keys() & {"max_tokens", "max_output_tokens", "num_predict"}:
                fields[name] = fields[name] or live.max_output_tokens
        return model


class _Tokens(BaseCallbackHandler):
    """A LangChain callback that streams the generated text to the clients that are watching the task."""

    run_inline = True

    def __init__(self, live: LiveCall) -> None:
        self._live = live
        self._has_emitted = False
        self._chunks: list[BaseMessage] = []

    def added_to(self, config: RunnableConfig | None) -> RunnableConfig:
        return merge_configs(ensure_config(config), {"callbacks": [self]})

    def on_llm_new_token(self, token: Any, *, chunk: Any = None, **_: Any) -> None:
        if (message := getattr(chunk, "message", None)) is not None:
            self._live.emit_reasoning(reasoning_of, message)
            self._chunks.append(message)
        if text := str(token if chunk is None else chunk.text):
            self._has_emitted = True
            self._live.emit(text)
        _raise_lost_cancellation()

    def finish(self, message: AIMessage) -> ModelResult:
        if not self._has_emitted:
            self._live.emit(str(message.text))
        _check_ending(message, self._chunks)
        return _result(message)


def _check_ending(message: AIMessage, chunks: Sequence[BaseMessage]) -> None:
    """LangChain completes the JSON of a streamed call that was cut off, so the order 1234 could become the order 12."""
    metadata = message.response_metadata
    stop_reasons = [metadata.get(name) for name in ("finish_reason", "stop_reason", "stopReason", "done_reason")]
    stop_reasons.append((metadata.get("incomplete_details") or {}).get("reason"))
    stop_reasons = [_without_repeats(str(reason)) for reason in stop_reasons if reason]
    has_calls = bool(message.tool_calls)
    check_ending(stop_reasons, has_calls=has_calls, is_reply=current_speech.get() is not None, error_class=ValueError)
    meter = current_meter.get()
    assert meter is not None
    if meter.rejection is None and _has_cut_call(chunks):
        meter.rejection = ValueError("a tool call's arguments are incomplete JSON, so no call has run. Ask the model again.")


def _without_repeats(stop_reason: str) -> str:
    """LangChain concatenates the metadata of chunks, so a reason that arrives twice becomes "tool_callstool_calls"."""
    repeated = re.fullmatch(r"(.+?)\1+", stop_reason)
    return repeated[1] if repeated else stop_reason


def _has_cut_call(chunks: Sequence[BaseMessage]) -> bool:
    """Returns whether LangChain has accepted a streamed call whose arguments are not whole JSON."""
    call_chunks = [chunk for chunk in chunks if isinstance(chunk, AIMessageChunk) and chunk.tool_call_chunks]
    if not call_chunks:
        return False
    joined = add_ai_message_chunks(*call_chunks)
    accepted_ids = {call["id"] for call in joined.tool_calls}
    return any(call["id"] in accepted_ids and not _is_json(call["args"] or "{}") for call in joined.tool_call_chunks)


def _is_json(text: str) -> bool:
    try:
        json.loads(text, strict=False)  # Models write line breaks inside strings, and LangChain accepts them.
    except ValueError:
        return False
    return True


def _raise_lost_cancellation() -> None:
    """Ends the stream of a client that has swallowed its cancellation, which would otherwise be read and paid to its end."""
    with contextlib.suppress(RuntimeError):  # A blocking call has no event loop.
        if (task := asyncio.current_task()) is not None and task.cancelling():
            raise asyncio.CancelledError


class _Chunks:
    """Passes the chunks of a stream to its reader and to the task's watchers, and assembles the response."""

    def __init__(self, live: LiveCall) -> None:
        self._live = live
        self.is_finishing = False
        self._chunks: list[AIMessage] = []

    def forward(self, chunk: AIMessage) -> bool:
        """Returns false if the rest of the stream is not needed. A finished response is read to its end, which has the usage."""
        self._live.emit(str(chunk.text))
        self._live.send(chunk)
        self._chunks.append(chunk)
        is_last = getattr(chunk, "chunk_position", "last") == "last"
        self.is_finishing |= is_last or any(map(chunk.response_metadata.get, ("finish_reason", "stop_reason")))
        return not self._is_cut

    @property
    def _is_cut(self) -> bool:
        return self._live.is_closed and not self.is_finishing

    def result(self) -> ModelResult:
        message = _joined(self._chunks)
        _check_ending(message, self._chunks)
        result = _result(message)
        return dataclasses.replace(result, usage=None) if self._is_cut else result


def reasoning_of(message: BaseMessage) -> str:
    blocks = "".join(block.get("reasoning", "") for block in message.content_blocks if block["type"] == "reasoning")
    return blocks or message.additional_kwargs.get("reasoning_content") or ""


def _is_recorded() -> bool:
    return current_or_none() is not None and not is_inside_model_call()


@functools.cache
def _durable_class(kind: type[BaseChatModel]) -> type[BaseChatModel]:
    return type(kind.__name__, (_Durable, kind), {"__module__": kind.__module__})


def _copy_as(model: BaseChatModel, kind: type) -> BaseChatModel:
    copy = model.model_copy()
    object.__setattr__(copy, "__class__", kind)
    return copy


def _joined(chunks: list[AIMessage]) -> AIMessage:
    """Returns the message of a stream. A model that cannot stream yields the whole message instead of chunks."""
    if not isinstance(chunks[0], AIMessageChunk):
        return chunks[0]
    return cast(AIMessage, message_chunk_to_message(add_ai_message_chunks(*cast(list[AIMessageChunk], chunks))))


def _usage(message: AIMessage) -> Usage | None:
    """Returns the framework's own counts. They are used only if the provider's response did not pass through httpx."""
    if not (counts := message.usage_metadata):
        return None
    inputs: dict[str, Any] = dict(counts.get("input_token_details") or {})
    outputs: dict[str, Any] = dict(counts.get("output_token_details") or {})
    # OpenAI's service tiers put their name in front, and Anthropic's counts may be split by the lifetime of the cache.
    read = sum(count or 0 for name, count in inputs.items() if name.endswith("cache_read"))
    written = sum(count or 0 for name, count in inputs.items() if name.endswith("cache_creation"))
    written = written or sum(count or 0 for name, count in inputs.items() if "ephemeral" in name)
    details = {
        "cache_write_1h_tokens": inputs.get("ephemeral_1h_input_tokens"),
        "input_audio_tokens": inputs.get("audio"),
        "output_audio_tokens": outputs.get("audio"),
    }
    priced = {name: count for name, count in details.items() if count} or None
    tier = message.response_metadata.get("service_tier")
    return Usage(counts["input_tokens"], counts["output_tokens"], read, written, priced, tier)


def _result(message: AIMessage) -> ModelResult:
    response = message.model_dump(exclude_defaults=True, exclude={"type"})
    response.get("response_metadata", {}).pop("headers", None)  # Do not record the HTTP headers, which can contain cookies.
    return ModelResult(response, _usage(message), message.response_metadata.get("model_name"))


def _message(result: ModelResult) -> AIMessage:
    return AIMessage(**result.response)


def _chunk(result: ModelResult) -> AIMessageChunk:
    return AIMessageChunk(**result.response, chunk_position="last")


def _dump_chunk(chunk: AIMessage) -> list[Any]:
    return [isinstance(chunk, AIMessageChunk), to_jsonable_python(_result(chunk).response, bytes_mode="base64", fallback=str)]


_CHUNKS: Final = Codec(_dump_chunk, lambda fields: (AIMessageChunk if fields[0] else AIMessage)(**fields[1]))
