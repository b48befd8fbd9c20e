"""Forwards requests that only the leader can answer to its HTTP address.

What always holds: a request is forwarded at most once (the header `Taskquorum-Forwarded` prevents loops), on a connection that
carries nothing else meanwhile, with the caller's token, and the leader's response is returned unchanged.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any, Final

import msgspec

from taskquorum.errors import ProblemError, UnavailableError
from taskquorum_server.http.call import SSE, Call
from taskquorum_server.http.streams import EventStream

if TYPE_CHECKING:
    from taskquorum_server.services import Services

LOG = logging.getLogger("taskquorum.api")

FORWARDED: Final = "taskquorum-forwarded"
FORWARD_S: Final = 12.0
HEAD_BYTES_MAX: Final = 1 << 16
ANSWER_BYTES_MAX: Final = 8 << 20
_RETURNED_HEADERS: Final = ("taskquorum-revision", "retry-after")
"""Headers of the answer that come back beside its type."""
IDLE_CONNECTIONS_MAX: Final = 64
"""Kept open to the leader; further ones are closed after their request."""
_BROKEN: Final = (OSError, ValueError, EOFError, asyncio.LimitOverrunError, TimeoutError)
_Connection = tuple[asyncio.StreamReader, asyncio.StreamWriter]


def cluster_status(services: Services) -> dict[str, Any]:
    """This node's view of the cluster."""
    shown: dict[str, Any] = msgspec.json.decode(services.state.status())
    return shown


def leader_address(services: Services) -> str | None:
    """The HTTP address of the leader that this node knows, None without one."""
    if services.node.leader is None:
        return None
    addresses = {item["node_id"]: item.get("http_address") for item in cluster_status(services).get("nodes", ())}
    return addresses.get(services.node.leader)


def run_in_background(services: Services, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
    """Runs a rare call that waits for another node."""
    task = services.loop.create_task(work)
    services.background.add(task)
    task.add_done_callback(services.background.discard)
    return task


class IdleConnections:
    """Connections to the leader between two requests, for calls that are too frequent for a handshake each."""

    def __init__(self) -> None:
        self._address = ""
        self._idle: list[_Connection] = []

    def take(self, address: str) -> _Connection | None:
        if address != self._address:
            self.close()
            self._address = address
        while self._idle:
            reader, writer = connection = self._idle.pop()
            if not reader.at_eof() and not writer.is_closing():
                return connection
            writer.close()
        return None

    def keep(self, address: str, connection: _Connection) -> bool:
        """False when there is no room for it."""
        has_room = address == self._address and len(self._idle) < IDLE_CONNECTIONS_MAX
        if has_room:
            self._idle.append(connection)
        return has_room

    def close(self) -> None:
        self._address = ""
        while self._idle:
            self._idle.pop()[1].close()


def forward_to_leader(call: Call, *, keep_alive: bool = False) -> None:
    """Forwards this request to the leader; 503 `no_leader` when there is none or the request was forwarded already, and
    `starting` on the leader itself while its policy is loading.

    `keep_alive` is for requests that may be repeated: the leader may be closing the connection that is used again."""
    if call.services.node.is_leader:
        call.fail(
            UnavailableError("this node leads, and its placement policy is still loading", code="starting", retry_after_s=1)
        )
    elif (address := _address_for(call)) is not None:
        run_in_background(call.services, _forward(call, address, call.services.leader_connections if keep_alive else None))


def _address_for(call: Call) -> str | None:
    """Where the request goes; None when it has been refused."""
    address = None if FORWARDED in call.request.headers else leader_address(call.services)
    if address is None:
        call.fail(UnavailableError("this node knows no leader to forward the request to", code="no_leader", retry_after_s=1))
    return address


def _target(call: Call) -> str:
    return call.request.path + ("?" + call.request.query if call.request.query else "")


async def _forward(call: Call, address: str, idle: IdleConnections | None) -> None:
    request = call.request
    try:
        _answer(call, *await request_node(call, address, request.route.method, _target(call), request.body, idle))
    except ProblemError as problem:
        call.fail(problem)


def _answer(call: Call, status: int, headers: dict[str, str], body: bytes) -> None:
    extra = b"".join(b"%b: %b\r\n" % (name.encode(), headers[name].encode()) for name in _RETURNED_HEADERS if name in headers)
    call.answer(status, body, headers.get("content-type", "application/json").encode(), None, extra)


async def request_node(
    call: Call, address: str, method: str, target: str, body: bytes = b"", idle: IdleConnections | None = None, extra: str = ""
) -> tuple[int, dict[str, str], bytes]:
    """One request to another node for the caller of `call`: status, headers (names in lower case) and body. `extra`
    holds further header lines.

    Raises UnavailableError when it does not answer in FORWARD_S."""
    connection, is_kept = None if idle is None else idle.take(address), False
    try:
        async with asyncio.timeout(FORWARD_S):
            connection = connection or await _connect(call, address)
            more = extra + ("Connection: close\r\n" if idle is None else "")
            status, headers = await _send(call, connection, f"{method} {target} HTTP/1.1\r\nHost: {address}\r\n{more}", body)
            answer = await _read_body(connection[0], headers)
        is_kept = idle is not None and headers.get("connection") != "close" and idle.keep(address, connection)
        return status, headers, answer
    except _BROKEN as error:
        # Frequent calls would fill the log while a leader is down.
        level = logging.WARNING if idle is None else logging.DEBUG
        LOG.log(level, "%s %s sent to the node at %s failed: %s", method, target, address, error or type(error).__name__)
        raise _no_answer() from error
    finally:
        if connection is not None and not is_kept:
            connection[1].close()


def relay_from_leader(call: Call, admit: Callable[[EventStream], None], ended: Callable[[EventStream], None]) -> None:
    """Answers with the server-sent events that the leader has for this request, no faster than the client reads them. The stream
    ends when the leader's does. `admit` is called before anything is sent and may raise ProblemError, `ended` at the end."""
    if (address := _address_for(call)) is not None:
        _Relay(call, address, ended).begin(admit)


class _Relay:
    """Holds one piece of the leader's stream at a time. A piece is whole messages, so keepalives may go between two."""

    def __init__(self, call: Call, address: str, ended: Callable[[EventStream], None]) -> None:
        self._call = call
        self._address = address
        self._ended = ended
        self._pieces: list[bytes] = []
        self._taken = asyncio.Event()
        self._stream = EventStream(call, SSE, self._read, ended=self._cancel, subscribe=lambda _: lambda: None)

    def begin(self, admit: Callable[[EventStream], None]) -> None:
        admit(self._stream)
        self._task = run_in_background(self._call.services, self._run())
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
        head = f"GET {_target(call)} HTTP/1.1\r\nHost: {self._address}\r\nConnection: close\r\n"
        if (last := call.request.headers.get("last-event-id")) is not None:
            head += f"Last-Event-ID: {last}\r\n"
        try:
            with contextlib.suppress(*_BROKEN), contextlib.ExitStack() as closing:
                async with asyncio.timeout(FORWARD_S):
                    reader, writer = connection = await _connect(call, self._address)
                    closing.callback(writer.close)
                    status, headers = await _send(call, connection, head, b"")
                    if status != 200:
                        _answer(call, status, headers, await _read_body(reader, headers))
                        return
                self._stream.begin()
                await self._copy(reader)
        except ProblemError as problem:
            call.fail(problem)

    async def _copy(self, reader: asyncio.StreamReader) -> None:
        """Reads chunks of HTTP/1.1 (RFC 9112 §7.1) as a node writes them."""
        while 0 < (size := int(await reader.readuntil(b"\r\n"), 16)) <= ANSWER_BYTES_MAX:
            self._pieces.append((await reader.readexactly(size + 2))[:-2])
            self._taken.clear()
            self._stream.pump()
            await self._taken.wait()


def _no_answer() -> ProblemError:
    return UnavailableError("the leader did not respond", code="no_leader", retry_after_s=1)


async def _connect(call: Call, address: str) -> _Connection:
    host, _, port = address.rpartition(":")
    return await asyncio.open_connection(host.strip("[]"), int(port), limit=HEAD_BYTES_MAX, ssl=call.services.peers_tls)


async def _send(call: Call, connection: _Connection, head: str, body: bytes) -> tuple[int, dict[str, str]]:
    """Sends a request that begins with `head` in the caller's name; the status and headers of its answer."""
    reader, writer = connection
    if body:
        media = "octet-stream" if call.request.route.body is bytes else "json"
        head += f"Content-Type: application/{media}\r\nContent-Length: {len(body)}\r\n"
    if (authorization := call.request.headers.get("authorization")) is not None:
        head += f"Authorization: {authorization}\r\n"
    writer.write(f"{head}{FORWARDED}: 1\r\n\r\n".encode("latin-1") + body)
    first, *lines = (await reader.readuntil(b"\r\n\r\n")).decode("latin-1").rstrip().split("\r\n")
    headers = {name.strip().lower(): value.strip() for name, _, value in (line.partition(":") for line in lines)}
    return int(first.split(" ", 2)[1]), headers


async def _read_body(reader: asyncio.StreamReader, headers: dict[str, str]) -> bytes:
    length = int(headers.get("content-length", "0"))
    if length > ANSWER_BYTES_MAX:
        raise ValueError(f"an answer of {length} bytes")
    return await reader.readexactly(length)
