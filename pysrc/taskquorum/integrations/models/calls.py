"""Runs or replays one model call as a step, with an estimate from its request and a cost from its reported usage."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import functools
import itertools
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterator, Mapping, Sequence
from typing import Any, Final, TypedDict, TypeVar

from taskquorum import Cancelled, Context, Retry, TaskFailed, current, step
from taskquorum.agent.for_adapters import (
    Default,
    ModelWork,
    Noted,
    Preview,
    check_may_run,
    has_old_model_calls,
    is_rerun,
    may_wait_for_provider,
    note_old_model_call,
    note_provider_responded,
    outcome_count,
    provider_errors,
    report_loss,
    run_in_thread,
    running_step,
    waiting_for_provider,
)
from taskquorum.common.imported import imported
from taskquorum.common.json_values import decode
from taskquorum.common.patches import has_http_hooks
from taskquorum.common.surrogates import whole_characters, with_well_formed_texts
from taskquorum.integrations.models import provider_tools
from taskquorum.integrations.models.conversations import conversation_of
from taskquorum.integrations.models.meter import Meter
from taskquorum.integrations.models.prices import LISTED_CURRENCY, Price, cost_of
from taskquorum.integrations.models.records import ModelRequest, ModelResult, Usage
from taskquorum.integrations.models.requests import current_meter, install_hooks, own_prices
from taskquorum.integrations.models.speech import current_draft, current_speech
from taskquorum.integrations.models.streams import Channel, ModelStream, SyncModelStream
from taskquorum.integrations.models.tapes import Codec, json_bytes
from taskquorum.integrations.tool_steps import tool_names

C = TypeVar("C")

RETRY: Final = Retry(attempts=3, backoff_s=0.5)
"""The default retry policy of a model call. It replaces the two retries that the providers' clients would make themselves."""
RECORD_FORMAT: Final = 2
"""Marks the records of releases in which the tools of Anthropic's runner and Pydantic AI's output functions are steps."""
EMBEDDINGS_INLINE_BYTES_MAX: Final = 32 << 10


class ModelOptions(TypedDict, total=False):
    """The keyword arguments of `ModelCalls`, which every client wrapper and framework adapter accepts."""

    quota: str | None
    prices: Mapping[str, Price] | None
    emit_tokens: bool
    batch_text: bool | None
    output_tokens: int
    retry: Retry | int
    match: Callable[[ModelRequest], Any] | Default | None
    record_inputs: bool | None
    unrecorded_tools: Collection[Any]


class ModelCalls:
    """Runs model calls as steps (see docs/guides/model-calls.md). Thread-safe, and usable by any number of tasks.

    Args:
        quota: The name of the quota that each call waits for.
        prices: Your own prices by model name. They take precedence over those of genai-prices.
        emit_tokens: Whether to stream the generated text to the clients that are watching the task.
        batch_text: Whether a busy agent handles streamed text in batches, which takes less CPU time. The deltas are then longer,
            and come as often as the task's watchers get text. By default, only calls inside `chat_turn` are batched.
        output_tokens: The number of generated tokens to expect of a request that sets no limit. The quota counts them, the
            budget must have room for them, and a lost call is charged for them.
        retry: The maximum number of requests for a call that meets connection errors or server errors, or a `Retry` policy.
            Rate limits and overload are waited out and do not count.
        match: A function that takes a `ModelRequest` and returns the value that identifies the call in a replay. With None, a
            call is identified only by its position. By default, it is identified by its conversation.
        record_inputs: Whether to record each request's model and content. By default, the agent's setting applies.
        unrecorded_tools: The tools and output functions, or their names, that are not recorded as steps. They run again in
            every replay.

    Raises:
        TypeError: A value in `prices` is not a `Price`.
    """

    def __init__(
        self,
        *,
        quota: str | None = None,
        prices: Mapping[str, Price] | None = None,
        emit_tokens: bool = True,
        batch_text: bool | None = None,
        output_tokens: int = 2_048,
        retry: Retry | int = RETRY,
        match: Callable[[ModelRequest], Any] | Default | None = Default.AUTO,
        record_inputs: bool | None = None,
        unrecorded_tools: Collection[Any] = (),
    ) -> None:
        self.unrecorded_tools = tool_names(unrecorded_tools)
        self.quota = quota
        self.prices = dict(prices or {})
        self.emit_tokens = emit_tokens
        self.batch_text = batch_text
        self.output_tokens = output_tokens
        self.match = match
        self.record_inputs = record_inputs
        self.retry = retry if isinstance(retry, Retry) else dataclasses.replace(RETRY, attempts=retry)
        for model, price in self.prices.items():
            if not isinstance(price, Price):
                raise TypeError(f"the price of {model!r} must be a Price, such as Price(input=2.5, output=10), got {price!r}")
        # The first lookup loads the price list. That takes long enough to stall an agent's event loop.
        cost_of(Usage(), ModelRequest("gpt-4o", None), None, {}, LISTED_CURRENCY)
        own_prices.update(self.prices)
        if has_http_hooks():
            install_hooks()

    def run(
        self,
        request: ModelRequest,
        function: Callable[[LiveCall], Awaitable[ModelResult]],
        *,
        name: str = "model",
        key: str | int | None = None,
        match: Any = Default.AUTO,
        fallbacks: Sequence[ModelRequest] = (),
    ) -> Awaitable[ModelResult]:
        """Makes a model call as a step of the current task, or returns its recorded result.

        Args:
            request: The request, from which the cost is estimated.
            function: An async function that sends one request, without retries. It is called again after a rate limit.
            name: The name of the step.
            key: The key of the step.
            match: A value that identifies this call, as in `Context.step`. It overrides the option of the same name.
            fallbacks: The requests that the function sends if the first one fails. The reservation allows for their prices.

        Returns:
            The function's result after a round trip through JSON.

        Raises:
            LookupError: The caller is not in a task.
            BudgetExhausted: The estimate can never fit in the task's budget, or the budget has cut the response off.
            TaskFailed: The budget limits money, and the model has no price. The code is `unknown_model_price`.
        """
        return self._start(_AsyncWork, request, function, name, key, match, None, fallbacks)  # type: ignore[no-any-return]

    def run_sync(
        self,
        request: ModelRequest,
        function: Callable[[LiveCall], ModelResult],
        *,
        name: str = "model",
        key: str | int | None = None,
        match: Any = Default.AUTO,
    ) -> ModelResult:
        """Works like `run` for a plain function, and blocks until the result is available."""
        _check_may_block()
        return self._start(_SyncWork, request, function, name, key, match, None)  # type: ignore[no-any-return]

    def stream(
        self,
        request: ModelRequest,
        function: Callable[[LiveCall], Awaitable[ModelResult]],
        *,
        name: str = "model",
        key: str | int | None = None,
        match: Any = Default.AUTO,
        codec: Codec | None = None,
    ) -> ModelStream:
        """Starts a call like `run`, and returns an iterator over the items that the function passes to `LiveCall.send`.

        With a `codec`, the items are recorded, and a replay delivers them again.
        """
        return ModelStream(functools.partial(self._start, _AsyncWork, request, function, name, key, match), codec)

    def stream_sync(
        self,
        request: ModelRequest,
        function: Callable[[LiveCall], ModelResult],
        *,
        name: str = "model",
        key: str | int | None = None,
        match: Any = Default.AUTO,
        codec: Codec | None = None,
    ) -> SyncModelStream:
        """Works like `stream` for a plain function."""
        _check_may_block()
        return SyncModelStream(functools.partial(self._start, _ThreadWork, request, function, name, key, match), codec)

    def _start(
        self,
        kind: type[_AsyncWork | _SyncWork | _ThreadWork],
        request: ModelRequest,
        function: Callable[[LiveCall], Any],
        name: str,
        key: str | int | None,
        match: Any,
        channel: Channel | None,
        fallbacks: Sequence[ModelRequest] = (),
    ) -> Any:
        work = kind(self, current(), request, function, channel, fallbacks)
        if match is Default.AUTO:
            match = self.match(request) if callable(self.match) else self.match
        if match is not Default.AUTO or request.identify is not None:
            match = Noted(lambda: (request.model, request.content if request.identify is None else request.identify()), match)
        # A `@step` blocks if its function is a plain one. `ctx.step` would decide that by the kind of thread that calls it.
        as_step = step(
            name,
            key=None if key is None else lambda *_: key,
            quota=self.quota,
            estimate=work.estimate,
            match=lambda *_: match,
            record_inputs=self.record_inputs,
            retry=dataclasses.replace(
                self.retry, when=self.retry.when or provider_errors.is_transient, is_repeatable=work.is_repeatable
            ),
        )
        recorded: Any = as_step(work)(request.model, request.content)
        return work.decoded(recorded) if kind is _SyncWork else work.decoded_later(recorded)


class LiveCall:
    """The handle through which a function that sends a model request streams its output. A replay does not call that function."""

    def __init__(self, ctx: Context, emits_tokens: bool, channel: Channel | None) -> None:
        self._ctx = ctx
        self._emits_tokens = emits_tokens and current_draft.get() is None
        self._half_character = ""
        self._speech = current_speech.get() if emits_tokens else None
        self._channel = channel
        self._held: list[Any] = []

    @property
    def is_closed(self) -> bool:
        """Whether the stream's reader has closed it. The function may then stop and return the response so far."""
        return self._channel is not None and self._channel.is_closed

    @property
    def max_output_tokens(self) -> int | None:
        """The limit on output to send so that the call stays within the budget, or None if it needs none.

        A request to the APIs of OpenAI, Anthropic or Gemini through `httpx` gets this limit automatically.
        """
        return None if (meter := current_meter.get()) is None else meter.limit_for_adapter()

    @property
    def failure(self) -> Mapping[str, Any] | None:
        """After a stream has ended, the error with which the provider has failed it or cut it short. Otherwise it is None."""
        return None if (meter := current_meter.get()) is None or self.is_closed else meter.failure()

    @contextlib.asynccontextmanager
    async def until_closed(self, unless: Callable[[], bool] = bool) -> AsyncIterator[None]:
        """Leaves an `async with` block as soon as the reader closes the stream, even if the block is waiting for the provider.

        Args:
            unless: A function that returns True if the block should run to its end anyway, because only the usage is left.
        """
        channel = self._channel or Channel(lambda _: None)
        try:
            async with asyncio.timeout(None) as limit:
                channel.on_close = lambda: None if unless() else limit.reschedule(0)
                try:
                    yield
                finally:
                    channel.on_close = None
        except TimeoutError:
            if not limit.expired():
                raise

    def emit(self, text: str) -> None:
        """Streams generated text to the task's watchers, unless `emit_tokens` is off or the call is a chat turn's sub-agent."""
        if self._speech is not None:
            self._speech.stream("text", text)
        elif text and self._emits_tokens:
            whole, self._half_character = whole_characters(self._half_character + text)
            if whole:
                self._ctx.emit(whole)

    def emit_reasoning(self, read: Callable[[C], str], event: C) -> None:
        """Streams the reasoning that `read` finds in an event, if the call writes a chat turn's reply."""
        if self._speech is not None:
            self._speech.stream("reasoning", read(event))

    def send(self, item: Any) -> None:
        """Passes an item to the reader of `ModelCalls.stream`. After the first item, an error is no longer retried."""
        # If the response has hit its output limit, hold back the remaining items until the token usage arrives. The usage shows
        # whether our budget caused the cut, in which case the reader must get an error instead of a normal end of stream.
        meter = current_meter.get()
        if meter is not None and meter.cut_at:
            self._held.append(item)
        elif self._channel is not None:
            if self._held:
                self._release()
            self._channel.send(item, outcome_count(self._ctx))

    def _release(self) -> None:
        items, self._held = self._held, []
        for item in items:
            if self._channel is not None:
                self._channel.send(item, outcome_count(self._ctx))


def is_inside_model_call() -> bool:
    """Returns whether the caller runs inside a model call that is already being recorded, and so must not record another step."""
    return current_meter.get() is not None


def note_added_usage() -> None:
    """Notes that an adapter has added `include_usage` to the request, so that it can be removed if the provider rejects it."""
    if (meter := current_meter.get()) is not None:
        meter.adds_usage = True


def note_streamed(text: str) -> None:
    """Counts the text of a stream, in case it is stopped and its response does not pass through httpx."""
    if (meter := current_meter.get()) is not None:
        meter.note_streamed(text)


@contextlib.contextmanager
def sending_through_httpx() -> Iterator[None]:
    """Marks a block whose requests all pass through httpx. In a chat turn, an error or a stop before the first is free."""
    try:
        yield
    except Exception, asyncio.CancelledError:
        if (meter := current_meter.get()) is not None and current_draft.get() is not None:
            meter.charge_nothing_if_unsent()
        raise


def continues_old_run() -> bool:
    """Returns whether the current task began in a release that did not record runners' tools and output functions.

    Such a task keeps running them outside steps, because its journal would not fit otherwise.
    """
    return has_old_model_calls(current())


def without_retries[C](client: C) -> C:
    """Returns a copy of an `openai` or `anthropic` client that never retries, because a quota cannot count those retries.

    The copy shares the connections of the original. Any other object is returned unchanged.
    """
    copy = getattr(client, "with_options", None)
    retries = getattr(client, "max_retries", 0)
    return copy(max_retries=0) if copy is not None and retries else client


class _Work(ModelWork):
    """The callable that a model call's step runs.

    It is an object instead of a closure, because a replay would compare a closure's variables as well as the step's arguments.
    """

    def __init__(
        self,
        calls: ModelCalls,
        ctx: Context,
        request: ModelRequest,
        function: Callable[[LiveCall], Any],
        channel: Channel | None,
        fallbacks: Sequence[ModelRequest],
    ) -> None:
        self._calls = calls
        self._ctx = ctx
        self._request = request
        self._function = function
        self._channel = channel
        self._live = LiveCall(ctx, calls.emit_tokens, channel)
        self._speech = current_speech.get()
        if self._speech is not None and self._speech.fallbacks:
            self.falls_back = self._speech.fallbacks.pop(0)
        self._meter = Meter(ctx, request, calls.prices, calls.output_tokens, fallbacks)
        self._meter.batches_text = current_draft.get() is not None if calls.batch_text is None else calls.batch_text
        self.estimate = self._meter.estimate
        self.gist = conversation_of(request)
        if request.operation == "embeddings":  # Batches of vectors would soon fill the journal.
            self.inline_bytes_max = EMBEDDINGS_INLINE_BYTES_MAX

    def inputs_to_record(self) -> dict[str, Any]:
        request = self._request
        return {"model": request.model, "content": request.content if request.describe is None else request.describe()}

    def previews(self, result: bytes) -> list[Preview]:
        if (channel := self._channel) is None or not isinstance(record := decode(result), dict):
            return []
        return [(position, functools.partial(channel.release, position)) for position in channel.load(record)]

    def unfinished(self) -> bytes | None:
        return json_bytes(record) if self._channel is not None and (record := self._channel.tape.record(None)) else None

    def decoded(self, record: Mapping[str, Any]) -> ModelResult:
        if "format" not in record:
            note_old_model_call(self._ctx)
        if self._channel is not None and self._channel.load(record):
            self._channel.release()
        if self._channel is not None and record.get("closed"):
            reason = f"an earlier attempt closed the stream of {record['model']!r} early, so the response may be incomplete"
            advice = "Retry the task from that step. If the body of a loop can fail, read the whole stream first."
            self._channel.on_overrun = lambda: report_loss(self._ctx, "stream_incomplete", f"{reason}. {advice}")
        if self._speech is not None:
            self._speech.response = record["response"]
        usage = None if record["usage"] is None else Usage(**record["usage"])
        return ModelResult(
            record["response"], usage, record["model"], record["duration_ms"], record["request_id"], headers=record.get("headers")
        )

    async def decoded_later(self, recorded: Awaitable[Mapping[str, Any]]) -> ModelResult:
        return self.decoded(await recorded)

    def is_repeatable(self) -> bool:
        """Returns false once the reader has received an item, because another request would send it again."""
        own = self._calls.retry.is_repeatable
        return (self._channel is None or not self._channel.has_sent) and (own is None or own())

    @contextlib.contextmanager
    def _sending(self) -> Iterator[None]:
        request = self._request
        if is_rerun(self._ctx) and (request.has_provider_tools or provider_tools.lets_provider_act(request.content)):
            check_may_run(self._ctx, provider_tools.REASON)
        self._note(request.model)
        if self._channel is not None and self._channel.has_sent:
            self._ctx.add_cost(tokens=0, money=0)
            raise ConnectionError("the recorded stream ends here, because an earlier attempt cancelled it. Retry the task.")
        if "money" not in self.estimate and "money" in self._ctx.budget_units:
            self._ctx.add_cost(tokens=0, money=0)
            raise TaskFailed(
                "unknown_model_price",
                f"the task's budget limits money, but the model {request.model!r} has no known price in {self._ctx.currency}. "
                f"Pass its price for a million tokens, as in prices={{{request.model!r}: Price(input=2.5, output=10)}}.",
                retryable=False,
            )
        attributes = {
            "gen_ai.operation.name": request.operation,
            "gen_ai.provider.name": request.provider,
            "gen_ai.request.model": request.model,
            "gen_ai.request.max_tokens": request.max_output_tokens or None,
        }
        _describe_span(attributes, f"{request.operation} {request.model}")
        if self._channel is not None and self._calls.emit_tokens and self._ctx.attempt > 1:
            # An earlier attempt may have streamed part of a response. Emit an empty string so that watching clients discard that
            # text, even if the new response has no text.
            self._ctx.emit("")
        if self._speech is not None:
            self._speech.draft.begin_stream()
        call = running_step.get()
        assert call is not None
        call.is_sending = True
        token = current_meter.set(self._meter)
        try:
            yield
        except asyncio.CancelledError:
            draft = current_draft.get()
            if draft is not None and not draft.stop_charges_estimate and self._meter.has_open_stream:
                self._meter.settle_stopped()
            else:
                with contextlib.suppress(TaskFailed):
                    self._meter.settle(None)
            raise
        finally:
            call.is_sending = False
            current_meter.reset(token)

    def _note(self, model: str, usage: Usage | None = None) -> None:
        """Stores the model and its tokens in the step's notes, where the dashboard and the metrics read them."""
        if usage is None:
            self._ctx.note_model(model)
        else:
            self._ctx.note_model(model, input_tokens=usage.input_tokens, output_tokens=usage.output_tokens)

    def _pause_s(self, error: Exception, refused: int) -> float:
        """Charges a failed request. Returns the seconds to wait if it met a rate limit, and otherwise raises `error`.

        A call that has a quota always raises, because the step then does the waiting.
        """
        self._live._held.clear()
        self._meter.settle(None, is_free=provider_errors.is_free(error))
        pause_ms = provider_errors.rate_limited_ms(error, refused)
        may_wait = self.is_repeatable() and self._calls.quota is None
        if pause_ms is None or not may_wait or refused >= provider_errors.RATE_LIMITED_MAX:
            raise error
        if not may_wait_for_provider(self._ctx, error, pause_ms):
            raise error
        self._ctx.note_retry(waited_ms=pause_ms)
        return pause_ms / 1000

    @contextlib.contextmanager
    def _pausing(self) -> Iterator[None]:
        """Marks the wait after a rate limit. No request is open, so an interruption must not be charged the estimate."""
        try:
            yield
        except asyncio.CancelledError, Cancelled:
            self._meter.charge_nothing_if_unsent()
            raise

    def _settle(self, result: ModelResult, started: float) -> dict[str, Any]:
        note_provider_responded(self._ctx)
        request = result.request or self._request
        model = result.model or request.model
        failure = self._live.failure
        rejection = None if self._live.is_closed else self._meter.rejection
        if self._meter.cut_at:
            self._live._held.clear()
        self._live._release()
        self._note(model, usage := self._meter.settle(result if failure is None else None))
        if failure is not None:
            raise ConnectionError(f"the stream of {model!r} has failed: {failure.get('code') or 'it ended early'}")
        if rejection is not None:
            raise rejection
        response_id = result.response.get("id") if isinstance(result.response, dict) else None
        attributes = {
            "gen_ai.response.model": model,
            "gen_ai.response.id": response_id,
            "gen_ai.usage.input_tokens": usage and usage.input_tokens,
            "gen_ai.usage.output_tokens": usage and usage.output_tokens,
            "gen_ai.usage.cache_read.input_tokens": usage and usage.cache_read_tokens,
            "gen_ai.usage.cache_creation.input_tokens": usage and usage.cache_write_tokens,
        }
        _describe_span(attributes)
        response = with_well_formed_texts(result.response)
        # `speed` is not recorded, because an earlier release could not read the usage during a rolling upgrade.
        return {
            "model": model,
            "usage": usage and {name: count for name, count in dataclasses.asdict(usage).items() if count and name != "speed"},
            "duration_ms": round((time.monotonic() - started) * 1000),
            "request_id": result.request_id,
            "response": response,
            "format": RECORD_FORMAT,
            **({"closed": True} if self._live.is_closed else {}),
            **({"headers": result.headers} if result.headers else {}),
            **({} if self._channel is None else self._channel.tape.record(response)),
        }


class _AsyncWork(_Work):
    async def __call__(self, *_identity: Any) -> dict[str, Any]:
        refusals = itertools.count()
        with self._sending():
            while True:
                started = time.monotonic()
                try:
                    result = await self._function(self._live)
                except Exception as error:  # noqa: BLE001 — `_pause_s` raises it again unless it is a rate limit.
                    pause_s = self._pause_s(error, next(refusals))
                    with self._pausing(), self._showing_wait():
                        await asyncio.sleep(pause_s)
                else:
                    return self._settle(result, started)

    def _showing_wait(self) -> contextlib.AbstractContextManager[None]:
        """Tells a chat's page why its reply does not begin."""
        step = running_step.get()
        if step is None or current_draft.get() is None:
            return contextlib.nullcontext()
        return waiting_for_provider(self._ctx, step)


class _BlockingWork(_Work):
    def _send(self) -> dict[str, Any]:
        refusals = itertools.count()
        with self._sending():
            while True:
                started = time.monotonic()
                try:
                    result = self._function(self._live)
                except Exception as error:  # noqa: BLE001 — `_pause_s` raises it again unless it is a rate limit.
                    pause_s = self._pause_s(error, next(refusals))
                    with self._pausing():
                        self._ctx.wait(pause_s)
                else:
                    return self._settle(result, started)


class _SyncWork(_BlockingWork):
    def __call__(self, *_identity: Any) -> dict[str, Any]:
        return self._send()


class _ThreadWork(_BlockingWork):
    """A blocking call whose step does not block the caller, so that the caller can read its stream."""

    async def __call__(self, *_identity: Any) -> dict[str, Any]:
        return await run_in_thread(self._send)


class BlockingCallError(RuntimeError):
    """A blocking client was used in an async task function."""


def _check_may_block() -> None:
    if current().is_on_event_loop:
        raise BlockingCallError(
            "a blocking model call cannot be made from an async task function, because it would block the agent's event loop. "
            "Use the async client, or make the task function a plain function."
        )


def _describe_span(attributes: Mapping[str, Any], name: str | None = None) -> None:
    """Adds attributes to the step's tracing span. Does nothing unless OpenTelemetry has been imported."""
    if (trace := imported("opentelemetry.trace")) is not None:
        span = trace.get_current_span()
        span.set_attributes({attribute: value for attribute, value in attributes.items() if value is not None})
        if name is not None:
            span.update_name(name)
