"""Forwards requests that only the leader can handle to the leader's HTTP address.

A request is forwarded at most once, which the `Taskquorum-Forwarded` header enforces. It carries the caller's token and has a
connection to itself while it runs. The leader's response is returned unchanged.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import socket
from collections.abc import Callable
from typing import Any, Final

import msgspec

from taskquorum.errors import ProblemError, UnavailableError, problem_error
from taskquorum_server.http.call import SSE, Call
from taskquorum_server.http.caller import Caller
from taskquorum_server.http.current_streams import Needs
from taskquorum_server.http.peers import Connection, IdleConnections
from taskquorum_server.http.stream_writer import SLICE_BYTES
from taskquorum_server.http.streams import EventStream, Read
from taskquorum_server.node.node import Node

LOG = logging.getLogger("taskquorum.api")

FORWARDED: Final = "taskquorum-forwarded"
FORWARD_S: Final = 12.0
HEAD_BYTES_MAX: Final = 1 << 16
ANSWER_BYTES_MAX: Final = 8 << 20
RELAY_BUFFER_BYTES: Final = 8 << 10
"""The size of the buffer for reading a stream from the leader.

asyncio stops reading from the socket once twice this amount is buffered. The leader's response headers must fit into this size.
"""
_RETURNED_HEADERS: Final = ("taskquorum-revision", "retry-after")
"""The leader's response headers that are passed on to the client, in addition to the content type."""
_BROKEN: Final = (OSError, ValueError, EOFError, asyncio.LimitOverrunError, TimeoutError)


def cluster_status(node: Node) -> dict[str, Any]:
    """Returns this node's view of the cluster."""
    shown: dict[str, Any] = msgspec.json.decode(node.native.status())
    return shown


def leader_address(node: Node) -> str | None:
    """Returns the leader's HTTP address, or None if this node knows no leader."""
    if node.leader is None:
        return None
    addresses = {item["node_id"]: item.get("http_address") for item in cluster_status(node).get("nodes", ())}
    return addresses.get(node.leader)


def forward_to_leader(call: Call, *, keep_alive: bool = False) -> None:
    """Forwards the request to the leader.

    Responds with 503 `no_leader` if there is no leader or the request was already forwarded, and with 503 `starting` if this node
    is the leader and its policy is still loading. Use `keep_alive` only for requests that are safe to retry, because the leader
    may be closing the reused connection.
    """
    try:
        address = _address_for(call)
    except ProblemError as problem:
        call.fail(problem)
    else:
        call.lifetime.run(_forward(call, address, call.peers.idle if keep_alive else None))


async def get_from_leader(caller: Caller, target: str) -> dict[str, Any]:
    """Sends a GET request to the leader as part of an operation, and returns the JSON object in the response.

    Raises the leader's error, or the errors that `forward_to_leader` responds with.
    """
    status, headers, body = await caller.in_task(request_node(caller, _address_for(caller), "GET", target))
    try:
        document = msgspec.json.decode(body, type=dict[str, Any])
    except msgspec.DecodeError:
        raise _no_answer() from None
    if status != 200:
        retry_after = headers.get("retry-after", "")
        raise problem_error(status, document, int(retry_after) if retry_after.isdecimal() else None)
    return document


def _address_for(call: Caller) -> str:
    """Returns the address to forward the request to. Raises UnavailableError if there is none."""
    if call.node.is_leader:
        raise UnavailableError(
            "this node is the leader, but its placement policy is still loading. Retry in a few seconds",
            code="starting",
            retry_after_s=1,
        )
    address = None if FORWARDED in call.headers else leader_address(call.node)
    if address is None:
        raise UnavailableError(
            "cannot forward the request because this node knows no leader. Retry after the election",
            code="no_leader",
            retry_after_s=1,
        )
    return address


def _target(call: Call) -> str:
    return call.request.path + ("?" + call.request.query if call.request.query else "")


async def _forward(call: Call, address: str, idle: IdleConnections | None) -> None:
    request = call.request
    media = "octet-stream" if request.route.body is bytes else "json"
    try:
        _answer(call, *await request_node(call, address, request.route.method, _target(call), request.body, idle, media=media))
    except ProblemError as problem:
        call.fail(problem)


def _answer(call: Call, status: int, headers: dict[str, str], body: bytes) -> None:
    extra = b"".join(b"%b: %b\r\n" % (name.encode(), headers[name].encode()) for name in _RETURNED_HEADERS if name in headers)
    call.answer(status, body, headers.get("content-type", "application/json").encode(), None, extra)


async def request_node(
    call: Caller,
    address: str,
    method: str,
    target: str,
    body: bytes = b"",
    idle: IdleConnections | None = None,
    extra: str = "",
    media: str = "json",
) -> tuple[int, dict[str, str], bytes]:
    """Sends one request to another node on behalf of the caller, and returns the status, headers and body.

    `extra` holds additional header lines, and `media` is the subtype of the body's media type. Response header names are in lower
    case. Raises UnavailableError if the node does not respond within FORWARD_S.
    """
    connection = None if idle is None else idle.take(address)
    is_kept = False
    try:
        async with asyncio.timeout(FORWARD_S):
            connection = connection or await _connect(call, address)
            more = extra + ("Connection: close\r\n" if idle is None else "")
            if body:
                more += f"Content-Type: application/{media}\r\nContent-Length: {len(body)}\r\n"
            status, headers = await _send(call, connection, f"{method} {target} HTTP/1.1\r\nHost: {address}\r\n{more}", body)
            answer = await _read_body(connection[0], headers)
        is_kept = idle is not None and headers.get("connection") != "close" and idle.keep(address, connection)
        return status, headers, answer
    except _BROKEN as error:
        # Pooled connections are used for frequent requests. Log those at debug level, or they would flood the log while the
        # leader is down.
        level = logging.WARNING if idle is None else logging.DEBUG
        LOG.log(level, "could not forward %s %s to the node at %s: %s", method, target, address, error or type(error).__name__)
        raise _no_answer() from error
    finally:
        if connection is not None and not is_kept:
            connection[1].close()


def relay_from_leader(call: Call, admit: Callable[[EventStream], None], ended: Callable[[EventStream], None]) -> None:
    """Relays the leader's server-sent events for this request, at the pace at which the client reads them.

    The stream ends when the leader's stream ends. `admit` is called before anything is sent and may raise ProblemError. `ended`
    is called at the end.
    """
    _Relay(call, _address_for(call), ended).begin(admit)


class _RelayedStream(EventStream):
    """A stream that passes on the leader's bytes unchanged. Unlike other streams, it can end in the middle of a message."""

    _last_bytes = b"\n\n"

    def __init__(self, call: Call, read: Read, ended: Callable[[], None]) -> None:
        super().__init__(call, SSE, read, self._keep_alive, ended, lambda _: lambda: None, needs=Needs.SAME_LEADER)

    def _keep_alive(self) -> bytes:
        return b"" if self._is_in_message else b":\n\n"

    @property
    def _is_in_message(self) -> bool:
        return self._last_bytes != b"\n\n"

    def end(self, *last: bytes) -> None:
        if self._is_in_message and self._stream is not None:
            self._stream.abort()  # Abort the connection, so that the client can tell that the last message is incomplete.
        super().end(*last)

    def _shown(self, messages: list[bytes]) -> list[bytes]:
        for message in messages:
            self._last_bytes = (self._last_bytes + message[-2:])[-2:]
        return messages


class _Relay:
    """Relays a stream from the leader to a client, one slice at a time.

    The unsent part of a large message therefore stays in the leader's memory instead of being copied to this node for each
    client.
    """

    def __init__(self, call: Call, address: str, ended: Callable[[EventStream], None]) -> None:
        self._call = call
        self._address = address
        self._ended = ended
        self._pieces: list[bytes] = []
        self._taken = asyncio.Event()
        self._stream = _RelayedStream(call, self._read, self._cancel)

    def begin(self, admit: Callable[[EventStream], None]) -> None:
        admit(self._stream)
        self._task = self._call.lifetime.run(self._run())
        self._task.add_done_callback(self._on_done)
        self._call.request.on_gone = self._cancel

    def _cancel(self) -> None:
        self._task.cancel()

    def _on_done(self, _: asyncio.Task[None]) -> None:
        self._stream.end()
        self._ended(self._stream)
        if not self._call.request.is_answered:
            self._call.fail(_no_answer())

    def _read(self) -> tuple[list[bytes], bool]:
        pieces, self._pieces = self._pieces, []
        self._taken.set()
        return pieces, False

    async def _run(self) -> None:
        call = self._call
        # Do not send `Connection: close`. If the leader closed the connection, its operating system could drop data that the
        # relay has not read yet.
        head = f"GET {_target(call)} HTTP/1.1\r\nHost: {self._address}\r\n"
        if (last := call.request.headers.get("last-event-id")) is not None:
            head += f"Last-Event-ID: {last}\r\n"
        try:
            with contextlib.suppress(*_BROKEN), contextlib.ExitStack() as closing:
                async with asyncio.timeout(FORWARD_S):
                    reader, writer = connection = await _connect(call, self._address, RELAY_BUFFER_BYTES)
                    closing.callback(writer.close)
                    # Keep the kernel from enlarging the receive buffer. The event loop reads the whole buffer at once, so a
                    # larger one would use more memory for each client.
                    writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, SLICE_BYTES)
                    status, headers = await _send(call, connection, head, b"")
                    if status != 200:
                        _answer(call, status, headers, await _read_body(reader, headers))
                        return
                self._stream.begin()
                await self._copy(reader)
        except ProblemError as problem:
            call.fail(problem)

    async def _copy(self, reader: asyncio.StreamReader) -> None:
        """Reads and relays a chunked HTTP/1.1 body (RFC 9112 §7.1), in the form in which nodes write it."""
        while 0 < (size := int(await reader.readuntil(b"\r\n"), 16)) <= ANSWER_BYTES_MAX:
            for offset in range(0, size, SLICE_BYTES):
                piece = await reader.readexactly(min(SLICE_BYTES, size - offset))
                self._pieces.append(piece)  # `_read` may have replaced the list during the wait.
                self._taken.clear()
                self._stream.pump()
                await self._taken.wait()
            await reader.readexactly(2)


def _no_answer() -> ProblemError:
    return UnavailableError(
        "the leader did not respond. Retry, and check the connection between the nodes if this persists",
        code="no_leader",
        retry_after_s=1,
    )


async def _connect(call: Caller, address: str, buffer_bytes: int = HEAD_BYTES_MAX) -> Connection:
    host, _, port = address.rpartition(":")
    return await asyncio.open_connection(host.strip("[]"), int(port), limit=buffer_bytes, ssl=call.peers.tls)


async def _send(call: Caller, connection: Connection, head: str, body: bytes) -> tuple[int, dict[str, str]]:
    """Sends a request that starts with `head`, using the caller's token. Returns the response's status and headers."""
    reader, writer = connection
    if (authorization := call.headers.get("authorization")) is not None:
        head += f"Authorization: {authorization}\r\n"
    writer.write(f"{head}{FORWARDED}: 1\r\n\r\n".encode("latin-1") + body)
    first, *lines = (await reader.readuntil(b"\r\n\r\n")).decode("latin-1").rstrip().split("\r\n")
    headers = {name.strip().lower(): value.strip() for name, _, value in (line.partition(":") for line in lines)}
    return int(first.split(" ", 2)[1]), headers


async def _read_body(reader: asyncio.StreamReader, headers: dict[str, str]) -> bytes:
    length = int(headers.get("content-length", "0"))
    if length > ANSWER_BYTES_MAX:
        raise ValueError(
            f"the response has {length} bytes, more than the {ANSWER_BYTES_MAX} that can be forwarded. Send the request "
            "directly to that node"
        )
    return await reader.readexactly(length)
