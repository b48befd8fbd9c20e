"""Records the model requests of any library as steps, at the level of HTTP."""

from __future__ import annotations

import contextlib
import functools
import importlib
import json
from collections.abc import Callable, Iterator
from datetime import timedelta
from typing import Any, Unpack

from taskquorum import Context, TaskFailed, current_or_none
from taskquorum.agent.for_adapters import STEP_ERROR, KeyMask, end_attempt, expect_report
from taskquorum.common.patches import Patch, require_http_hooks
from taskquorum.integrations.models import estimates, requests
from taskquorum.integrations.models.bodies import PIECES, AsyncBody, Piece, SyncBody, encoding_of, headers_of, streamed_response
from taskquorum.integrations.models.calls import BlockingCallError, LiveCall, ModelCalls, ModelOptions, note_added_usage
from taskquorum.integrations.models.endpoints import Json
from taskquorum.integrations.models.exchanges import Exchange
from taskquorum.integrations.models.http_hook import with_body
from taskquorum.integrations.models.records import ModelRequest, ModelResult
from taskquorum.integrations.models.streamed_tool_calls import StreamedToolCalls


def record_model_calls(**options: Unpack[ModelOptions]) -> None:
    """Makes each model request that a task sends through `httpx` a step with a quota and a budget, whichever library sends it.

    The setting applies to the whole process, and a second call replaces the options of the first. Durable clients and framework
    adapters keep their own options. The tools that a library calls do not become steps.

    Args:
        **options: The arguments of `ModelCalls`. `retry` defaults to 1, because the library's own retries stay on.
    """
    require_http_hooks("record_model_calls()")
    options.setdefault("retry", 1)
    requests.recorders[:] = [functools.partial(_Recording, ModelCalls(**options))]
    _send_gemini_through_httpx()


@functools.cache
def _send_gemini_through_httpx() -> None:
    # If a later version lacks this private method, its requests through aiohttp cause a warning.
    with contextlib.suppress(ImportError, AttributeError):
        client = importlib.import_module("google.genai._api_client").BaseApiClient
        uses_aiohttp = client._use_aiohttp

        def outside_tasks(self: Any) -> Any:
            is_recorded = requests.recorders and current_or_none()
            return not is_recorded and uses_aiohttp(self)

        Patch.GEMINI.replace(client, "_use_aiohttp", outside_tasks)


class ProviderError(Exception):
    """The error of a step whose request got an error status. The library receives it as a response again.

    Journals store the path of this class, so it must stay in this module.
    """

    def __init__(self, status_code: int, headers: dict[str, str], body: str) -> None:
        super().__init__(f"the provider has responded with the status {status_code}: {body[:500]}")
        self.status_code = status_code
        self.headers = headers
        self.body = body


class _Recording:
    """One request. The step's function sends it through the hook again, which then limits and charges it."""

    def __init__(self, calls: ModelCalls, ctx: Context, request: Any, exchange: Exchange) -> None:
        self._calls = calls
        self._ctx = ctx
        self._http = request
        self._exchange = exchange
        api = exchange.api
        body = exchange.body
        self._is_stream = exchange.asks_for_stream
        # Mistral always reports the usage and refuses the option. A signed request cannot be changed.
        is_fixed = "mistral" in request.url.host or request.headers.get("authorization", "").startswith("AWS4")
        self._adds_usage = self._is_stream and api.needs_usage_option and not body.get("stream_options") and not is_fixed
        limit = api.output_limit(body) * estimates.choices_of(body)
        self._request = ModelRequest(
            exchange.model,
            body,
            exchange.provider,
            max_output_tokens=0 if api.operation == "embeddings" else estimates.chosen_limit(exchange.model, limit),
            base_url=exchange.url.partition("?")[0],
            operation=api.operation,
        )

    async def run(self, library: Any, send: Callable[[Any], Any]) -> Any:
        async def call(live: LiveCall) -> ModelResult:
            async with contextlib.aclosing(await send(self._to_send())) as response:
                if not (self._is_stream and response.is_success):
                    await response.aread()
                    return _whole(live, response)
                relay = _Relay(live, response, self._exchange, hides_usage=self._adds_usage)
                async with live.until_closed(unless=lambda: relay.is_finishing):
                    async for text in response.aiter_text():
                        relay.add(text)
                return relay.end()

        try:
            with self._enforcing():
                if not self._is_stream:
                    return self._response(library, await self._calls.run(self._request, call))
                items = self._calls.stream(self._request, call, codec=PIECES)
                return streamed_response(library, self._http, AsyncBody(items, await anext(items, None), _without_pieces))
        except ProviderError as error:
            return self._response(library, error)

    def run_sync(self, library: Any, send: Callable[[Any], Any]) -> Any:
        def call(live: LiveCall) -> ModelResult:
            with contextlib.closing(send(self._to_send())) as response:
                if not (self._is_stream and response.is_success):
                    response.read()
                    return _whole(live, response)
                relay = _Relay(live, response, self._exchange, hides_usage=self._adds_usage)
                for text in response.iter_text():
                    relay.add(text)
                    if live.is_closed and not relay.is_finishing:
                        break
                return relay.end()

        try:
            with self._enforcing():
                if not self._is_stream:
                    return self._response(library, self._calls.run_sync(self._request, call))
                items = self._calls.stream_sync(self._request, call, codec=PIECES)
                return streamed_response(library, self._http, SyncBody(items, next(items, None), _without_pieces))
        except ProviderError as error:
            return self._response(library, error)

    def _to_send(self) -> Any:
        expect_report(self._ctx)
        if not self._adds_usage:
            return self._http
        note_added_usage()
        return with_body(self._http, self._exchange.body | {"stream_options": {"include_usage": True}})

    @contextlib.contextmanager
    def _enforcing(self) -> Iterator[None]:
        """Ends the attempt with our own errors, which the library would report as a lost connection and retry."""
        try:
            with self._ctx.enforce_budget():
                yield
        except (TaskFailed, BlockingCallError) as error:
            raise end_attempt(self._ctx, error) from error

    def _response(self, library: Any, source: ModelResult | ProviderError) -> Any:
        status, body = (
            (200, json.dumps(source.response)) if isinstance(source, ModelResult) else (source.status_code, source.body)
        )
        response = library.Response(status, headers=library.Headers(source.headers, "utf-8"), content=body, request=self._http)
        response.elapsed = timedelta(milliseconds=getattr(source, "duration_ms", 0))
        response.extensions = {} if isinstance(source, ModelResult) else {STEP_ERROR: source}
        return response


def _whole(live: LiveCall, response: Any) -> ModelResult:
    if not response.is_success:
        raise ProviderError(response.status_code, headers_of(response), KeyMask([response]).apply(response.text))
    live.emit(_text(body := response.json()))
    return ModelResult(body, headers=headers_of(response))


class _Relay:
    """Passes the lines of a stream to the library, and their text to the task's watchers."""

    def __init__(self, live: LiveCall, response: Any, sent: Exchange, *, hides_usage: bool) -> None:
        self._live = live
        self._seen = Exchange(sent.api, sent.url, sent.body)
        self._headers: dict[str, str] | None = headers_of(response)
        self._seen.is_stream = True
        self._hides_usage = hides_usage
        response.encoding = self._encoding = encoding_of(self._headers)
        self._unsent: list[str] = []
        self._event_lines: list[bytes] = []
        self._texts: list[str] = []
        self._tool_calls = StreamedToolCalls()

    @property
    def is_finishing(self) -> bool:
        return bool(self._seen.stop_reasons)

    def add(self, text: str) -> None:
        if self._seen.api.binary_type:  # Such a stream cannot be split into lines.
            return self._send(text)
        lines, newline, rest = text.rpartition("\n")
        if newline:
            self._send("".join([*self._unsent, lines, newline]))
        self._unsent.append(rest)

    def end(self) -> ModelResult:
        if not self._live.is_closed and (rest := "".join(self._unsent)):
            self._send(rest)
        if not self._live.is_closed and self._event_lines:
            self._send("\n\n")
        # This summary is for people. A replay delivers the recorded pieces.
        summary = {"role": "assistant", "text": "".join(self._texts), "tool_calls": self._tool_calls.assembled()}
        return ModelResult(summary | {"stop_reason": min(self._seen.stop_reasons, default=None)})

    def _send(self, lines: str) -> None:
        raw = lines.encode(self._encoding)
        if self._hides_usage:
            lines, events = self._without_usage(raw)
        else:
            events = self._seen.feed(raw)
        self._texts.append(_text(events))
        for event in events:
            self._tool_calls.add(event)
        self._live.emit(self._texts[-1])
        self._live.send(Piece(lines, self.is_finishing, self._headers))
        self._headers = None
        self._unsent = []

    def _without_usage(self, raw: bytes) -> tuple[str, list[Json]]:
        """Returns the lines to pass on, and the events that `raw` completes. The lines of an unfinished event wait."""
        kept = []
        events = []
        for line in raw.splitlines(keepends=True):
            completed = self._seen.feed(line)
            events += completed
            self._event_lines.append(line)
            if self._seen.server_events.is_inside_event:
                continue
            is_hidden = len(completed) == 1 and _is_only_usage(completed[0])
            if not is_hidden:
                kept += self._event_lines
            self._event_lines = []
        return b"".join(kept).decode(self._encoding), events


def _is_only_usage(event: Json) -> bool:
    return bool(event.get("usage")) and not event.get("choices")


def _text(part: Json | list[Any] | str | None) -> str:
    """Returns the generated text in a response or an event of any supported API, without reasoning and tool calls."""
    if isinstance(part, list):
        return "".join(map(_text, part))
    if not isinstance(part, dict):
        return part if isinstance(part, str) else ""
    kinds = (
        None,
        "message",
        "text",
        "output_text",
        "content_block_delta",
        "text_delta",
        "response.output_text.delta",
        "model_output",
    )
    fields = ("choices", "candidates", "output", "steps", "message", "delta", "content", "parts", "text")
    return _text(next(filter(None, map(part.get, fields)), None)) if part.get("type") in kinds and not part.get("thought") else ""


def _without_pieces(result: ModelResult) -> str:
    raise ValueError(
        "the record of this stream has no events, because it was replaced or too large. Retry the task from its step."
    )
