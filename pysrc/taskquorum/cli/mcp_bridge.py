"""Passes MCP messages between standard input and output and the cluster's `/mcp` endpoint, and fails over between servers.

Each request gets a random `Idempotency-Key`, which its retries repeat. The node uses it for a tool call that has no `key`, so a
retry never starts a second task. If a tool call is cancelled or fails, the client's next identical call gets the same key.

Nodes keep no sessions, so they cannot send a form to a client of a legacy version. The bridge does that for them: it makes such a
client's tool calls in the current version, and turns the forms in the responses into `elicitation/create` requests.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import json
import os
import threading
import time
import uuid
from collections.abc import Callable, Coroutine, Iterator
from contextlib import suppress
from typing import Any, Final

from taskquorum.cli.plain_output import print_text, say
from taskquorum.client.transport import Link
from taskquorum.common import mcp_wire as wire
from taskquorum.common.blob import MEMBER_BYTES
from taskquorum.common.protocol import BODY_BYTES_MAX
from taskquorum.common.undelivered_keys import UndeliveredKeys
from taskquorum.errors import ProblemError, TaskquorumError

LINE_BYTES_MAX: Final = 16 * BODY_BYTES_MAX
"""A longer line is refused unread. A line between the nodes' limit and this one is read, so that the error can name its id."""
REQUESTS_MAX: Final = 200
"""Maximum number of requests in progress. Further lines are read when one of them has ended."""
FORMS_MAX: Final = 100
"""Maximum number of forms that the client has been sent and has not returned."""
RETRY_S: Final = 14.0
"""How long a request is retried, in addition to its wait. With the default wait, every call ends within 50 s."""
CLOSING_S: Final = 5.0
"""How long the requests in progress may still take after the client has closed the input. Their tasks continue."""
ROUNDS_MAX: Final = 100
"""Maximum number of times that one tool call sends forms."""
_TOO_LARGE: Final = f"a message must have at most {BODY_BYTES_MAX} bytes. Pass a path or a URL instead of the data itself"
_ONLY_CLIENT: Final = ""

Message = dict[str, Any]


async def serve(servers: str, tenant: str | None, wait_s: float) -> None:
    """Runs until standard input ends and the requests in progress have their responses."""
    link = Link(servers, timeout_s=RETRY_S)
    try:
        link.session()  # An unreadable CA file is reported at the start.
        await Bridge(link, tenant, wait_s, lambda text: print_text(text + "\n")).run(_lines(0))
    finally:
        await link.close()


class Bridge:
    """Serves one client. `write` sends it one line."""

    def __init__(self, link: Link, tenant: str | None, wait_s: float, write: Callable[[str], None]) -> None:
        self._link = link
        self._query = {} if tenant is None else {"tenant": tenant}
        self._wait_s = wait_s
        self._write = write
        self._legacy_version = wire.LEGACY_VERSIONS[0]
        self._is_legacy_with_forms = False
        self._requests: dict[int | str, asyncio.Task[None]] = {}
        self._open_forms: dict[str, asyncio.Future[Message]] = {}
        """The forms that the client is showing, by the id of their `elicitation/create` request."""
        self._asking: dict[str, asyncio.Task[Message]] = {}
        """The questions that are being asked or answered, by key, so that a question is shown only once at a time."""
        self._is_input_closed = False
        self._undelivered = UndeliveredKeys()

    async def run(self, lines: Iterator[bytes]) -> None:
        """Serves the messages in `lines`, which may block."""
        while (line := await _in_daemon_thread(lambda: next(lines, None))) is not None:
            if line.strip():
                self._receive(line)
            if len(self._requests) >= REQUESTS_MAX:
                await asyncio.wait(self._requests.values(), return_when=asyncio.FIRST_COMPLETED)
        self._is_input_closed = True
        for form in self._open_forms.values():
            if not form.done():
                form.set_result({"action": "cancel"})
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(CLOSING_S):
                await asyncio.gather(*self._requests.values(), *self._asking.values(), return_exceptions=True)

    def _receive(self, line: bytes) -> None:
        if len(line) > LINE_BYTES_MAX:
            self._send(wire.error_response(None, wire.INVALID_REQUEST, _TOO_LARGE))
            return
        try:
            message = json.loads(line.decode("utf-8-sig"))
        except (ValueError, RecursionError) as error:
            detail = f"the line is not JSON in UTF-8 ({error}). Send each message as one line of JSON"
            self._send(wire.error_response(None, wire.PARSE_ERROR, detail))
            return
        request_id = message.get("id") if isinstance(message, dict) else None
        if not isinstance(message, dict) or ("id" in message and "method" in message and type(request_id) not in (int, str)):
            detail = "a message must be one JSON object, and its id must be a string or an integer"
            self._send(wire.error_response(None, wire.INVALID_REQUEST, detail))
        elif "method" not in message and ("result" in message or "error" in message):
            self._take_form(message)
        elif not isinstance(request_id, int | str):
            self._take_notification(message)
        elif request_id in self._requests:
            detail = f"the id {request_id!r} belongs to a request that is in progress. Use a new id for each request"
            self._send(wire.error_response(None, wire.INVALID_REQUEST, detail))
        elif message.get("method") == "ping" and _version_of(message) is None:
            self._send({"jsonrpc": "2.0", "id": request_id, "result": {}})  # The bridge is alive, even during an outage.
        else:
            if message.get("method") == "initialize":
                self._is_legacy_with_forms = wire.shows_forms(_params(message).get("capabilities"))
            _track(self._requests, request_id, self._respond(message, line))

    def _take_form(self, response: Message) -> None:
        form = self._open_forms.get(str(response.get("id")))
        result = response.get("result")
        if form is not None and not form.done():
            form.set_result(result if isinstance(result, dict) else {"action": "cancel"})

    def _take_notification(self, message: Message) -> None:
        """Ends a cancelled request's wait, but not its task. Nodes keep no sessions, so they need no notifications."""
        cancelled = _params(message).get("requestId") if message.get("method") == "notifications/cancelled" else None
        if isinstance(cancelled, int | str) and cancelled in self._requests:
            self._requests[cancelled].cancel()

    def _send(self, message: Message) -> None:
        self._write(json.dumps(message, separators=(",", ":")))

    # ---- requests ----

    async def _respond(self, request: Message, line: bytes) -> None:
        method = request.get("method")
        response = await (self._call_tool(request, line) if method == "tools/call" else self._post(request, 0, line))
        if method == "initialize" and "result" in response:
            self._legacy_version = response["result"].get("protocolVersion", self._legacy_version)
        self._send(response)

    async def _call_tool(self, request: Message, line: bytes) -> Message:
        called = [_params(request).get(name) for name in ("name", "arguments", "requestState")]
        digest = hashlib.sha256(json.dumps(called, sort_keys=True).encode()).hexdigest()
        key = self._undelivered.take(_ONLY_CLIENT, digest) or _new_key()
        response: Message = {}
        try:
            if self._is_legacy_with_forms and _version_of(request) is None:
                response = await self._call_with_forms(request, key)
            else:
                response = await self._post(request, self._wait_s, line, key)
        finally:
            if "result" not in response:
                self._undelivered.keep(_ONLY_CLIENT, digest, key)
        return response

    async def _post(self, request: Message, wait_s: float, body: bytes | None = None, key: str = "") -> Message:
        """Sends a request, retrying it on other servers. Returns the JSON-RPC response, which is an error if none succeeded."""
        method = str(request.get("method"))
        wait_ms = max(0, int(wait_s * 1000))
        headers = {
            "Idempotency-Key": key or _new_key(),
            "MCP-Protocol-Version": wire.to_header(_version_of(request) or self._legacy_version),
            "Mcp-Method": wire.to_header(method),
        }
        if isinstance(name := _params(request).get(wire.NAME_PARAMETERS.get(method, "")), str):
            headers["Mcp-Name"] = wire.to_header(name)
        query = {**self._query, "wait_ms": str(wait_ms)}
        body = body or json.dumps(request, ensure_ascii=False, separators=(",", ":")).encode(errors="backslashreplace")
        if len(body) > BODY_BYTES_MAX:
            return wire.error_response(request["id"], wire.INVALID_REQUEST, _TOO_LARGE)
        try:
            answer = await self._link.call(
                "POST", "/mcp", params=query, body=body, headers=headers, safe=True, wait_ms=wait_ms, raw=True
            )
            # The link asks for blob references under a random name. Show them as they are shown over HTTP.
            response = json.loads(answer.body.replace(MEMBER_BYTES, b"$blob"))
            if not isinstance(response, dict) or not isinstance(response.get("result", response.get("error")), dict):
                raise ValueError(f"{answer.server} did not respond with an MCP message. Check that it is a node's address")
        except (TaskquorumError, ValueError, OSError) as error:
            return _failure(request, error)
        return response

    # ---- forms for a legacy client ----

    async def _call_with_forms(self, request: Message, idempotency_key: str) -> Message:
        """Makes a tool call, and shows its task's questions to the person for as long as the call may wait.

        If the person takes longer, the call returns the task's id. The form stays open, and its answer is delivered later.
        """
        deadline = time.monotonic() + self._wait_s
        response = await self._post(_upgraded(request), self._wait_s, key=idempotency_key)
        for rounds_left in reversed(range(ROUNDS_MAX)):
            result = response.get("result", {})
            if result.get("resultType") != "input_required":
                break
            state = result["requestState"]
            forms = result["inputRequests"]
            for key, form in forms.items():
                if key not in self._asking and len(self._asking) < FORMS_MAX:
                    _track(self._asking, key, self._ask(state, key, form))
            asking = [self._asking[key] for key in forms if key in self._asking]
            done = (await asyncio.wait(asking, timeout=deadline - time.monotonic()))[0] if asking else set()
            is_answered = len(done) == len(forms) and all(task.result().get("action") == "accept" for task in done)
            # A declined form makes the node describe the task instead of asking again.
            responses = {} if is_answered and rounds_left > 1 else {key: {"action": "cancel"} for key in forms}
            again = _upgraded(request, requestState=state, inputResponses=responses)
            response = await self._post(again, deadline - time.monotonic())
            if "error" in response:
                response["error"]["message"] += f" (The task {state} exists. Follow it with get_task.)"
        for name in ("resultType", "_meta"):
            response.get("result", {}).pop(name, None)
        return response

    async def _ask(self, task_id: str, key: str, form: Message) -> Message:
        """Shows a form until the person has declined it or the node has accepted the answer. Returns the last response."""
        for _ in range(ROUNDS_MAX):
            if self._is_input_closed:
                break
            form_id = f"taskquorum-{uuid.uuid4()}"
            self._open_forms[form_id] = asyncio.get_running_loop().create_future()
            self._send({"jsonrpc": "2.0", "id": form_id, **form})
            try:
                filled = await self._open_forms[form_id]
            finally:
                del self._open_forms[form_id]
            if filled.get("action") != "accept":
                break
            params = {"name": "get_task", "arguments": {"id": task_id}}
            delivery = _upgraded({"jsonrpc": "2.0", "id": form_id, "method": "tools/call", "params": params})
            delivery["params"]["inputResponses"] = {key: filled}
            response = await self._post(delivery, 0)
            if "error" in response:
                return {"action": "cancel"}
            still_open = response["result"].get("inputRequests", {})
            if key not in still_open:
                return filled
            form = still_open[key]
        return {"action": "cancel"}


def _params(message: Message) -> Message:
    params = message.get("params")
    return params if isinstance(params, dict) else {}


def _version_of(message: Message) -> str | None:
    """Returns the protocol version that a message names, or None for a message of a legacy version."""
    meta = _params(message).get("_meta")
    version = meta.get(wire.VERSION_META) if isinstance(meta, dict) else None
    return version if isinstance(version, str) else None


def _upgraded(request: Message, **more: Any) -> Message:
    """Converts a legacy tool call to one of the current version, from a client that shows forms."""
    params = {name: value for name, value in _params(request).items() if name in ("name", "arguments")}
    meta = _params(request).get("_meta")
    current = {wire.VERSION_META: wire.CURRENT_VERSION, wire.CAPABILITIES_META: {"elicitation": {"form": {}}}}
    return {**request, "params": {**params, **more, "_meta": (meta if isinstance(meta, dict) else {}) | current}}


def _failure(request: Message, error: Exception) -> Message:
    """Returns the JSON-RPC error for a request that a node refused, or that no node served."""
    problem = error if isinstance(error, ProblemError) else error.__cause__
    refusal = problem.extra.get("error") if isinstance(problem, ProblemError) else None
    message = str(error)
    if isinstance(refusal, dict) and "message" in refusal:
        if problem is error:
            return {"jsonrpc": "2.0", "id": request["id"], "error": refusal}
        message = f"no server could serve the request. The last one responded: {refusal['message']}"
    if not isinstance(error, ProblemError):
        if request.get("method") == "tools/call":
            advice = "An earlier attempt may have taken effect. Repeat the call with the same key, or check list_tasks first"
            message = f"{message.rstrip('.')}. {advice}"
    elif error.status == 401:
        message = f"{error.detail}. `taskquorum mcp` takes the token from TASKQUORUM_TOKEN in the MCP client's configuration"
    say(f"taskquorum: {message}")
    return wire.error_response(request["id"], wire.INTERNAL_ERROR, message)


def _track(tasks: dict[Any, asyncio.Task[Any]], key: object, work: Coroutine[Any, Any, Any]) -> None:
    """Starts a task that stays in `tasks` until it ends."""
    tasks[key] = asyncio.create_task(work)
    tasks[key].add_done_callback(lambda _: tasks.pop(key))


def _lines(descriptor: int) -> Iterator[bytes]:
    """Yields the lines of a file. A line that is too long is cut just past the limit."""
    # Python's own `sys.stdin` would abort the process at exit if a thread were still reading it.
    line = bytearray()
    while chunk := os.read(descriptor, 1 << 16):
        *ended, rest = chunk.split(b"\n")
        for end in ended:
            yield bytes(line + end)
            line.clear()
        line += rest[: LINE_BYTES_MAX + 1 - len(line)]
    yield bytes(line)


async def _in_daemon_thread(read: Callable[[], bytes | None]) -> bytes | None:
    """Runs a blocking read on a thread that does not keep the process from exiting. A failed read counts as the input's end."""
    loop = asyncio.get_running_loop()
    done: asyncio.Queue[bytes | None] = asyncio.Queue()

    def run() -> None:
        line = None
        with suppress(OSError):
            line = read()
        with suppress(RuntimeError):  # The event loop has been closed.
            loop.call_soon_threadsafe(done.put_nowait, line)

    threading.Thread(target=run, daemon=True).start()
    return await done.get()


def _new_key() -> str:
    return f"mcp-{uuid.uuid4()}"
