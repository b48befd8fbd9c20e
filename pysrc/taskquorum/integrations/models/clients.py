"""Makes the model calls of an `openai` or `anthropic` client durable.

Both libraries send everything through the client's `request` method, including their `stream`, `parse` and raw response helpers.
A subclass overrides that method. It records the JSON that the provider sent, and passes that JSON to the library's own parser, so
that the first attempt and every replay get the same types.
"""

from __future__ import annotations

import contextlib
import copy
import dataclasses
import json
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping
from datetime import timedelta
from typing import Any, ClassVar, Final, cast

import httpx2

from taskquorum import current_or_none
from taskquorum.agent.for_adapters import KeyMask
from taskquorum.integrations.models.apis import api_of, openai
from taskquorum.integrations.models.bodies import PIECES, AsyncBody, Piece, SyncBody, headers_of, streamed_response
from taskquorum.integrations.models.calls import LiveCall, ModelCalls, is_inside_model_call, note_added_usage
from taskquorum.integrations.models.endpoints import Endpoint, Json
from taskquorum.integrations.models.records import ModelRequest, ModelResult
from taskquorum.integrations.models.server_events import encoded
from taskquorum.integrations.models.usage import read_usage

_RAW_RESPONSE_HEADER: Final = "X-Stainless-Raw-Response"
_REQUEST_ID_HEADERS: Final = ("x-request-id", "request-id")


@dataclasses.dataclass(frozen=True)
class Library:
    """Describes a client library.

    Attributes:
        module: The library's top-level module.
        endpoints: The endpoints whose calls are recorded, by path.
    """

    module: Any
    endpoints: Mapping[str, Callable[[Json], Endpoint]]


def wrap[C](client: C, library: Library, calls: ModelCalls) -> C:
    """Returns a copy of the client whose model calls are steps. Clients that are copied from the result behave in the same way.

    Raises:
        TypeError: `client` is not a client of the library.
    """
    name = library.module.__name__
    bases = library.module._base_client
    if not isinstance(client, bases.SyncAPIClient | bases.AsyncAPIClient):
        raise TypeError(f"durable() takes a client of the {name} package, got {client!r:.100}. Create the client first.")
    original = getattr(client, "_original_class", type(client))
    mixin = _AsyncClient if isinstance(client, bases.AsyncAPIClient) else _SyncClient
    wrapped = client.copy()
    attributes = {"_original_class": original, "_library": library, "_model_calls": calls, "request": mixin.request}
    # Assigning `__class__` requires the original class to be the first base. Its `request` would then hide the mixin's, so
    # `request` is set directly on the new class.
    wrapped.__class__ = type(original.__name__, (original, mixin), attributes)
    return cast(C, wrapped)


def is_durable(client: object) -> bool:
    return isinstance(client, _Client)


class _Client:
    _original_class: ClassVar[Any]
    _library: ClassVar[Library]
    _model_calls: ClassVar[ModelCalls]

    def _endpoint_of(self, options: Any) -> Callable[[Json], Endpoint] | None:
        """Returns the endpoint if the request is to be recorded."""
        endpoint = self._library.endpoints.get(options.url.partition("?")[0]) if options.method.lower() == "post" else None
        if endpoint is None or not isinstance(options.json_data, Mapping) or current_or_none() is None:
            return None
        if is_inside_model_call():  # An adapter is already recording this call.
            options.max_retries = 0
            return None
        return endpoint


class _AsyncClient(_Client):
    async def request(self: Any, cast_to: Any, options: Any, *, stream: bool = False, stream_cls: Any = None) -> Any:
        send = self._original_class.request
        if (endpoint := self._endpoint_of(options)) is None:
            return await send(self, cast_to, options, stream=stream, stream_cls=stream_cls)
        if hasattr(self, "_copy_and_prepare"):  # anthropic converts files and iterators to JSON only at this point.
            options = await self._copy_and_prepare(options)
        call = _Call(self, endpoint, cast_to, options, stream, stream_cls)

        async def whole(live: LiveCall) -> ModelResult:
            result = call.read(live, (await send(self, cast_to, call.options_to_send())).http_response)
            if call.can_be_rejected:
                with _only_validation_errors():
                    await call.parse(result)
            return result

        async def streamed(live: LiveCall) -> ModelResult:
            kind = self._library.module.AsyncStream[object]
            events = await send(self, cast_to, call.options_to_send(), stream=True, stream_cls=kind)
            async with events, live.until_closed(unless=lambda: call.endpoint.is_finishing):
                async for event in events:
                    if not call.forward(live, event, events.response):
                        break
            return call.end_stream(live, events.response)

        if not stream:
            return await call.parse(await self._model_calls.run(call.request, whole))
        items = self._model_calls.stream(call.request, streamed, codec=PIECES)
        # Wait for the first event now, so that an HTTP error is raised by this call and not during iteration, as with a plain
        # client.
        return await call.parse(AsyncBody(items, await anext(items, None), call.rebuilt))


class _SyncClient(_Client):
    def request(self: Any, cast_to: Any, options: Any, *, stream: bool = False, stream_cls: Any = None) -> Any:
        send = self._original_class.request
        if (endpoint := self._endpoint_of(options)) is None:
            return send(self, cast_to, options, stream=stream, stream_cls=stream_cls)
        if hasattr(self, "_copy_and_prepare"):
            options = self._copy_and_prepare(options)
        call = _Call(self, endpoint, cast_to, options, stream, stream_cls)

        def whole(live: LiveCall) -> ModelResult:
            result = call.read(live, send(self, cast_to, call.options_to_send()).http_response)
            if call.can_be_rejected:
                with _only_validation_errors():
                    call.parse(result)
            return result

        def streamed(live: LiveCall) -> ModelResult:
            kind = self._library.module.Stream[object]
            with send(self, cast_to, call.options_to_send(), stream=True, stream_cls=kind) as events:
                for event in events:
                    if not call.forward(live, event, events.response):
                        break
            return call.end_stream(live, events.response)

        if not stream:
            return call.parse(self._model_calls.run_sync(call.request, whole))
        items = self._model_calls.stream_sync(call.request, streamed, codec=PIECES)
        return call.parse(SyncBody(items, next(items, None), call.rebuilt))


class _Call:
    """The parts of one call that are the same for async and blocking clients."""

    def __init__(
        self, client: Any, endpoint: Callable[[Json], Endpoint], cast_to: Any, options: Any, is_stream: bool, stream_cls: Any
    ) -> None:
        self._client = client
        self._new_endpoint = endpoint
        self._is_stream = is_stream
        self._stream_cls = stream_cls
        self._cast_to = client._maybe_override_cast_to(cast_to, options)
        self._options = options
        self._raw = (options.headers or {}).get(_RAW_RESPONSE_HEADER)
        self._has_sent = False
        self.can_be_rejected = callable(options.post_parser) and not self._raw
        """Whether the client validates the response. That is tried inside the step, so that a retry gets a new response."""
        body = _without_blanks({**options.json_data, **(options.extra_json or {})})
        self.endpoint = endpoint(body)
        self._api = api_of(options.url.partition("?")[0]) or openai.CHAT
        self.request = ModelRequest(
            model=str(body.get("model", "")),
            content=body,
            provider=client._library.module.__name__,
            max_output_tokens=self.endpoint.max_output_tokens(0) or (0 if self._api.operation == "embeddings" else None),
            base_url=str(client.base_url),
            operation=self.endpoint.operation,
        )

    def options_to_send(self) -> Any:
        """Resets the collected response, and returns request options that ask for raw JSON and turn off retries."""
        self.endpoint = self._new_endpoint(self.endpoint.body)
        options = self._options.model_copy()
        options.max_retries = 0
        options.post_parser = self._client._library.module.NOT_GIVEN
        options.headers = {name: value for name, value in (options.headers or {}).items() if name != _RAW_RESPONSE_HEADER}
        if self._is_stream:
            options.extra_json = {**(options.extra_json or {}), **self.endpoint.stream_additions()} or None
            if "include_usage" not in self.endpoint.body.get("stream_options", {}):
                note_added_usage()
        else:
            options.headers[_RAW_RESPONSE_HEADER] = "raw"
        return options

    def read(self, live: LiveCall, received: httpx2.Response) -> ModelResult:
        response = received.json()
        if not isinstance(response, dict):
            raise ValueError(f"the provider's response is not a JSON object, got {received.text[:200]!r}. Check base_url.")
        live.emit(self.endpoint.text(response))
        return dataclasses.replace(self.result(response, received), headers=headers_of(received) if self._raw else None)

    def forward(self, live: LiveCall, event: Json, received: httpx2.Response) -> bool:
        """Passes a stream event to the caller, and its text to the clients that are watching the task.

        Returns False if the rest of the stream is not needed.
        """
        live.emit_reasoning(self.endpoint.reasoning, event)
        text = self.endpoint.add(event)
        live.emit(text)
        if self.endpoint.is_visible(event):
            headers = None if self._has_sent else headers_of(received)
            live.send(Piece(encoded(event), self.endpoint.is_finishing, headers, event if text else None))
            self._has_sent = True
        return self.endpoint.is_finishing or not live.is_closed

    def end_stream(self, live: LiveCall, received: httpx2.Response) -> ModelResult:
        if (failure := live.failure) is not None:
            body = KeyMask([received]).apply(failure)
            raise self._client._library.module.APIError(str(body.get("message")), received.request, body=body)
        return self.result(self.endpoint.response, received)

    def result(self, response: Json, received: httpx2.Response) -> ModelResult:
        request_id = next(filter(None, map(received.headers.get, _REQUEST_ID_HEADERS)), None)
        model = response.get("model")
        if response.get("error"):  # The Responses API reports some failures in the response instead of raising them.
            response = response | {"error": KeyMask([received]).apply(response["error"])}
        # The meter prefers what it has read from the HTTP response. It cannot read the binary streams of Bedrock.
        reading = (
            read_usage(self._api, response, self.endpoint.body) if self.endpoint.is_finishing or not self._is_stream else None
        )
        usage = None if reading is None else reading.parts[0][1]
        return ModelResult(response, usage, model if isinstance(model, str) else None, 0, request_id)

    def rebuilt(self, result: ModelResult) -> str:
        return "".join(encoded(event) for event in self.endpoint.events(result.response) if self.endpoint.is_visible(event))

    def parse(self, source: ModelResult | AsyncBody | SyncBody) -> Any:
        """Returns the value that the library would have returned for this response. For an async client, it is awaitable."""
        client = self._client
        url = self._client._prepare_url(self._options.url)
        request = httpx2.Request("POST", url, headers={_RAW_RESPONSE_HEADER: self._raw} if self._raw else None)
        if isinstance(source, ModelResult):
            headers = httpx2.Headers(source.headers, "utf-8")
            headers.update(dict.fromkeys(_REQUEST_ID_HEADERS if source.request_id else (), source.request_id or ""))
            headers["content-type"] = "application/json"
            response = httpx2.Response(200, headers=headers, content=json.dumps(source.response), request=request)
            response.elapsed = timedelta(milliseconds=source.duration_ms)
        else:
            response = streamed_response(httpx2, request, source)
            # The body consists of server-sent events, also for a client that expects the binary format of Bedrock.
            decoder = _Decoder(client._library.module._streaming.ServerSentEvent, source)
            client = copy.copy(client)
            client._make_sse_decoder = lambda *_: decoder
        return client._process_response(
            cast_to=self._cast_to, options=self._options, response=response, stream=self._is_stream, stream_cls=self._stream_cls
        )


@contextlib.contextmanager
def _only_validation_errors() -> Iterator[None]:
    """Suppresses errors such as that of a reached limit. They carry the response, so they are raised from its record instead."""
    try:
        yield
    except Exception as error:
        if isinstance(error, ValueError):
            raise


class _Decoder:
    """Reads the output of `encoded`. That always arrives as whole events, so it needs none of a general decoder's buffering."""

    def __init__(self, event_class: Callable[..., Any], body: AsyncBody | SyncBody) -> None:
        self._event_class = event_class
        self._body = body

    def iter_bytes(self, chunks: Iterable[bytes]) -> Iterator[Any]:
        for chunk in chunks:
            yield from self._events(chunk)

    async def aiter_bytes(self, chunks: AsyncIterator[bytes]) -> AsyncIterator[Any]:
        async for chunk in chunks:
            for event in self._events(chunk):
                yield event

    def _events(self, chunk: bytes) -> Iterable[Any]:
        yielded, parsed = self._body.last
        if parsed is None or chunk is not yielded:
            return map(self._event, chunk.decode().split("\n\n")[:-1])
        event = self._event(chunk[:-2].decode())
        event.json = parsed.copy
        return (event,)

    def _event(self, text: str) -> Any:
        name, _, data = text.rpartition("\n")
        return self._event_class(event=name.removeprefix("event: "), data=data.removeprefix("data: "))


def _without_blanks(value: Any) -> Any:
    """Returns a copy of a request as plain data, without its empty fields.

    A message from a live stream and the same message from a replay can differ in their empty fields. If the message is sent back
    to the model in a later request, that request must still match the recorded one.
    """
    if isinstance(value, dict):
        fields = ((name, one if type(one) is str else _without_blanks(one)) for name, one in value.items())
        return {name: one for name, one in fields if one or isinstance(one, int | float)}
    if isinstance(value, list | tuple):
        return [_without_blanks(one) for one in value]
    if hasattr(value, "model_dump") and not isinstance(value, type):
        return _without_blanks(value.model_dump(mode="json", exclude_unset=True, warnings=False))
    return value
