"""A model provider on loopback that speaks the APIs of OpenAI, Anthropic, Gemini and Bedrock.

Its replies depend only on the request, so an agent that is killed and replayed gets the same conversation:

* While the request offers tools and holds fewer than `turns - 1` assistant turns, the reply calls tools in parallel. The default
  is two turns, and `[turns=20]` anywhere in the request changes that. A tool named `approve` is called only in the middle turn.
  All other tools are called in every turn. Arguments are made up from the schema, and every integer is the turn's number.
* The last reply is `TEXT`. It is JSON if the request has a schema for its output, or a call of the tool `final_result` if the
  request offers that.

Pass `script=` for other replies, and call `refuse` or `cut_off` to inject errors. `requests` lists all that it has received.
"""

import contextlib
import json
import math
import re
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from fractions import Fraction
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, Self
from urllib.parse import unquote

from tests.integrations import wire_formats
from tests.integrations.wire_formats import Reply, Tokens

TEXT = "Bees dance to show each other where to find food."
API_KEY = "sk-fake-0123456789abcdef"
OPENAI_MODEL, ANTHROPIC_MODEL = "gpt-4o", "claude-haiku-4-5"
PRICES = {
    "gpt-4o-mini": ("0.15", "0.075", "0.6"),
    "gpt-5": ("1.25", "0.125", "10"),
    "gpt-4o": ("2.5", "1.25", "10"),
    "claude-haiku-4-5": ("1", "0.1", "5"),
    "amazon.nova-pro-v1:0": ("0.8", "0.2", "3.2"),
    "gemini-2.5-flash": ("0.3", "0.03", "2.5"),
    "text-embedding-3-small": ("0.02", "0.02", "0"),
}
"""The published prices of a million input, cached and output tokens, in US dollars. Other models are free."""
REFUSALS = {
    400: ("invalid_request_error", "The request is invalid."),
    401: ("authentication_error", "The API key is invalid."),
    429: ("rate_limit_error", "The rate limit was exceeded."),
    500: ("api_error", "The server had an error."),
    503: ("overloaded_error", "The model is overloaded."),
    529: ("overloaded_error", "The provider is overloaded."),
}


@dataclass
class Request:
    """One request, and what the provider charged for it. `money` is in millionths of a dollar, rounded up."""

    api: str
    """A key of `wire_formats.RESPONSES`."""
    body: dict[str, Any]
    at: float = field(default_factory=time.monotonic)
    id: str = ""
    """The id of the response, which is different for every request."""
    status: int = 200
    tokens: int = 0
    money: int = 0

    @property
    def turn(self) -> int:
        """The number of assistant turns that the request holds."""
        items = self.body.get("messages") or self.body.get("input") or []
        roles = [one.get("role") == "assistant" or one.get("type") == "function_call" for one in items if isinstance(one, dict)]
        return sum(now and not before for before, now in zip([False, *roles], roles, strict=False))

    @property
    def tools(self) -> dict[str, Any]:
        """The schemas of the offered tools, by name."""
        offered = [tool.get("function", tool) for tool in self.body.get("tools") or ()]
        return {tool["name"]: tool.get("parameters") or tool.get("input_schema") or {} for tool in offered}


def default_script(request: Request) -> Reply:
    said = re.search(r"\[turns=(\d+)\]", json.dumps(request.body))
    turns, turn, tools, body = int(said[1]) if said else 2, request.turn, request.tools, request.body
    final = tools.pop("final_result", None)
    names = [name for name in tools if name != "approve" or turn == (turns - 1) // 2]
    if names and turn < turns - 1:
        return Reply(tool_calls=[(name, made_up(tools[name], turn)) for name in names])
    if final is not None:
        return Reply(tool_calls=[("final_result", made_up(final, turn))])
    formats = [(body.get("response_format") or {}).get("json_schema"), body.get("output_format")]
    formats += [(body.get(name) or {}).get("format") for name in ("text", "output_config")]
    schema = next((one["schema"] for one in formats if one and "schema" in one), None)
    return Reply(TEXT if schema is None else json.dumps(made_up(schema, turn)))


def limit_of(body: dict[str, Any]) -> int | None:
    places = (body, *(body.get(name) or {} for name in ("generationConfig", "generation_config", "inferenceConfig")))
    names = ("max_tokens", "max_completion_tokens", "max_output_tokens", "maxOutputTokens", "maxTokens")
    return next((place[name] for place in places for name in names if place.get(name)), None)


def longest_reply(request: Request) -> Reply:
    """A script that generates as much as the model and the request allow. The text says whether the request cut it off."""
    most = 64_000 if request.api == "messages" else 16_384
    tokens = min(most, limit_of(request.body) or most)
    return Reply("cut" if tokens < most else "whole", tokens=tokens, is_cut=tokens < most)


def made_up(schema: dict[str, Any], turn: int) -> Any:
    """Returns a value that fits a simple JSON schema."""
    if "enum" in schema:
        return schema["enum"][0]
    if "anyOf" in schema:
        return made_up(schema["anyOf"][0], turn)
    if schema.get("type", "object") == "object":
        return {name: made_up(one, turn) for name, one in schema.get("properties", {}).items()}
    return {"string": "Paris", "integer": turn, "number": turn, "boolean": True, "array": []}.get(str(schema["type"]))


class FakeProvider:
    """The server. Use it as a context manager.

    Args:
        script: Returns the reply to a request. It runs in the request's own thread, so it may block.
        delay_s: The time between charging for a request and finishing its response.
    """

    def __init__(self, script: Callable[[Request], Reply] = default_script, delay_s: float = 0.0) -> None:
        self.script, self.delay_s = script, delay_s
        self.requests: list[Request] = []
        self.refused_fields: set[str] = set()
        """A request with one of these fields gets the status 400."""
        self.has_unique_call_ids = False
        """Whether the tool calls of each response get new ids, as at a real provider. By default, ids depend on the turn."""
        self.rate_tokens: int | None = None
        """The tokens left in the simulated rate limit. As at OpenAI, a request's maximum output counts against it."""
        self.before_event: Callable[[bytes], None] | None = None
        """If it is set, each event of a stream is sent as an HTTP chunk of its own, after this function has returned."""
        self._faults: deque[tuple[int | str, int]] = deque()
        self._lock = threading.Lock()
        self._server = _Server(("127.0.0.1", 0), _Handler)
        self._server.provider = self
        self.url = self.anthropic_url = f"http://127.0.0.1:{self._server.server_port}"
        self.openai_url = f"{self.url}/v1"
        self.environment = {
            "OPENAI_BASE_URL": self.openai_url,
            "OPENAI_API_KEY": API_KEY,
            "ANTHROPIC_BASE_URL": self.anthropic_url,
            "ANTHROPIC_API_KEY": API_KEY,
        }

    def __enter__(self) -> Self:
        threading.Thread(target=self._server.serve_forever, args=(0.05,), daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self._server.shutdown()
        self._server.server_close()

    def refuse(self, status: int | str, times: int = 1, retry_after_ms: int = 20) -> None:
        """Makes the next `times` requests fail.

        `status` is an HTTP status in `REFUSALS`, `"no_credit"`, or `"late"` for an error in the body of a 200 response.
        """
        self._faults.extend([(status, retry_after_ms)] * times)

    def cut_off(self) -> None:
        """Charges for the next request, but closes its connection in the middle of the response."""
        self._faults.append(("cut_off", 0))

    @property
    def charged(self) -> dict[str, int]:
        return {"tokens": sum(one.tokens for one in self.requests), "money": sum(one.money for one in self.requests)}

    def receive(self, request: Request) -> tuple[int | str, int]:
        """Logs a request, and returns the fault to inject for it."""
        with self._lock:
            self.requests.append(request)
            request.id = f"fake-{len(self.requests):06d}"
            if refused := self.refused_fields.intersection(request.body):
                return f"Unrecognized request argument supplied: {min(refused)}", 0
            if self.rate_tokens is not None:
                if (counted := limit_of(request.body) or 20) > self.rate_tokens:
                    return 429, 20
                self.rate_tokens -= counted
            return self._faults.popleft() if self._faults else (200, 0)


def charge(request: Request, reply: Reply) -> Tokens:
    """Counts four bytes as a token. From the second turn on, half of the input comes from the cache."""
    prompt = len(json.dumps(request.body.get("messages") or request.body.get("input") or request.body.get("contents"))) // 4 + 1
    output = 0 if request.api == "embeddings" else len(reply.text.split()) + 10 * len(reply.tool_calls)
    tokens = Tokens(prompt, prompt // 2 if request.turn else 0, reply.tokens or output)
    prices = PRICES.get(request.body.get("model", ""), ("0", "0", "0"))
    counts = (tokens.input - tokens.cached, tokens.cached, tokens.output)
    request.tokens = tokens.input + tokens.output
    request.money = math.ceil(sum(count * Fraction(price) for count, price in zip(counts, prices, strict=True)))
    return tokens


class _Server(ThreadingHTTPServer):
    provider: FakeProvider
    request_queue_size = 128


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: _Server

    def handle(self) -> None:
        with contextlib.suppress(ConnectionError):  # Tests kill agents in the middle of a request.
            super().handle()

    def log_message(self, *_: Any) -> None:
        pass

    def do_POST(self) -> None:
        provider, length = self.server.provider, int(self.headers["Content-Length"])
        if len(raw := self.rfile.read(length)) < length:
            raise ConnectionResetError
        api = self.path.partition("?")[0].rpartition("/")[2].replace("completions", "chat")
        request = Request(api, json.loads(raw))
        if api.endswith("enerateContent"):
            request.body |= {"model": api.partition(":")[0], "stream": ":stream" in api}
            request.api = api = "gemini"
        elif api.startswith("converse"):
            request.body |= {"model": unquote(self.path.split("/")[-2]), "stream": api.endswith("stream")}
            request.api = api = "converse"
        fault, retry_after_ms = provider.receive(request)
        if fault not in (200, "cut_off"):
            return self._refuse(request, fault, retry_after_ms)
        reply = provider.script(request)
        number = len(provider.requests) if provider.has_unique_call_ids else request.turn
        response = wire_formats.RESPONSES[api](request.id, request.body, reply, charge(request, reply), number)
        if request.body.get("stream"):
            parts = list(_encoded(wire_formats.EVENTS[api](response, request.body)))
            kind = "application/vnd.amazon.eventstream" if api == "converse" else "text/event-stream"
            return self._send(200, kind, parts, is_cut_off=fault == "cut_off", delay_s=provider.delay_s)
        raw = json.dumps(response).encode()
        return self._send(200, "application/json", [raw[:9], raw[9:]], is_cut_off=fault == "cut_off", delay_s=provider.delay_s)

    def _refuse(self, request: Request, fault: int | str, retry_after_ms: int) -> None:
        if isinstance(fault, int):
            request.status, (kind, message) = fault, REFUSALS[fault]
        elif fault == "late":
            return self._send(200, "application/json", [b'{"error": {"code": 502, "message": "The upstream provider failed."}}'])
        elif fault != "no_credit":
            request.status, kind, message = 400, "invalid_request_error", fault
        elif request.api == "messages":
            request.status, kind, message = 400, "invalid_request_error", "Your credit balance is too low."
        else:
            request.status, kind, message = 429, "insufficient_quota", "Your credit balance is too low."
        body = json.dumps({"type": "error", "error": {"type": kind, "code": kind, "message": message}}).encode()
        return self._send(request.status, "application/json", [body], retry_after_ms=retry_after_ms)

    def _send(
        self, status: int, kind: str, parts: list[bytes], *, is_cut_off: bool = False, delay_s: float = 0, retry_after_ms: int = 0
    ) -> None:
        self.send_response(status)
        self.send_header("Content-Type", kind)
        if self.server.provider.before_event is None:
            self.send_header("Content-Length", str(sum(map(len, parts))))
        else:
            self.send_header("Transfer-Encoding", "chunked")
            parts = [b"%x\r\n%b\r\n" % (len(part), part) for part in (*parts, b"")]
        self.send_header("X-Request-Id", "req_fake")
        self.send_header("Request-Id", "req_fake")
        if retry_after_ms:
            self.send_header("Retry-After-Ms", str(retry_after_ms))
        self.end_headers()
        self._write(parts[: len(parts) // 2])
        if is_cut_off:
            raise ConnectionResetError
        if delay_s:
            time.sleep(delay_s)
        self._write(parts[len(parts) // 2 :])

    def _write(self, parts: list[bytes]) -> None:
        before_event = self.server.provider.before_event
        if before_event is None:
            self.wfile.write(b"".join(parts))
            return
        for part in parts:
            before_event(part)
            self.wfile.write(part)


def _encoded(events: Iterator[dict[str, Any] | str | bytes]) -> Iterator[bytes]:
    for event in events:
        if isinstance(event, bytes):
            yield event
            continue
        name = f"event: {event['type']}\n" if isinstance(event, dict) and "type" in event else ""
        yield f"{name}data: {event if isinstance(event, str) else json.dumps(event)}\n\n".encode()
