"""How a client reaches the cluster: one request at a time, on whichever server answers.

What always holds: a request is repeated only when that cannot do it twice (`safe`, or the server
said that nothing was done), never after its deadline, and with a pause that grows to a bound.
"""

from __future__ import annotations

import asyncio
import os
import random
import ssl
import time
from collections.abc import AsyncGenerator, AsyncIterator, Coroutine, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Any

import aiohttp
import orjson
from yarl import URL

from taskquorum.client.connections import Connections, Unanswered
from taskquorum.common.blob import MEMBER, MEMBER_BYTES, MEMBER_HEADER
from taskquorum.common.json_values import decode, encode
from taskquorum.common.sse import SseMessage, SseParser
from taskquorum.common.tls import authorities
from taskquorum.common.urls import parse_servers as parse_servers
from taskquorum.common.urls import url_of
from taskquorum.errors import OutcomeUnknownError, ProblemError, ServerUnreachableError, StorageFullError, problem_error

DEFAULT_SERVER = "http://127.0.0.1:8080"

CONNECT_S = 2.0
"""Longest time for a connection to open before the next server is tried."""
ATTEMPT_S = 10.0
"""Longest time for one answer, on top of any `wait_ms`; a server that hangs is then left."""
BACKOFF_FIRST_S = 0.05
BACKOFF_MAX_S = 1.0
RETRY_AFTER_MAX_S = 5.0
"""A longer `Retry-After` is cut to this: another server may be ready earlier."""
BODY_BYTES_MAX = 64 << 20
"""A larger answer is refused; the server's own pages and results are far below."""
STREAM_IDLE_S = 60.0
"""A stream that is silent for so long is broken: servers send a comment every 15 s."""
STREAM_BYTES = 1 << 20
"""Of a stream, about twice as much is buffered before the server has to wait."""
CLEANUP_S = 2.0
"""So long `close` waits for what a cancelled call has begun to undo."""


def backoff_s(attempt: int) -> float:
    """Pause before repeat number `attempt` (from 1): exponential to a bound, with full jitter of its half."""
    ceiling: float = min(BACKOFF_MAX_S, BACKOFF_FIRST_S * 2 ** min(attempt - 1, 16))
    return ceiling * (0.5 + random.random() / 2)


@dataclass(frozen=True, slots=True)
class Credentials:
    """How a client authenticates, and which servers it trusts. `token` defaults to TASKQUORUM_TOKEN, `ca` (a PEM file of
    authorities) to TASKQUORUM_CA, else to those that the system trusts."""

    token: str | None = field(default=None, repr=False)
    ca: str | None = None

    @property
    def headers(self) -> dict[str, str]:
        token = (self.token or os.environ.get("TASKQUORUM_TOKEN") or "").strip()
        return {"Authorization": f"Bearer {token}"} if token else {}

    def tls(self) -> ssl.SSLContext:
        """For https. Raises OSError that names the file for one without certificates."""
        file = self.ca or os.environ.get("TASKQUORUM_CA") or None
        try:
            return authorities(file)
        except OSError as error:
            reason = error.strerror or str(error)
            raise type(error)(f"no certificates of authorities in {file!r} (--ca, TASKQUORUM_CA): {reason}") from error


@dataclass(frozen=True, slots=True)
class Answer:
    """A successful answer: the parsed body (None when empty) and the revision it was read or written at."""

    status: int
    body: Any
    revision: int
    headers: Mapping[str, str]
    server: str
    has_blobs: bool = False


def retry_after_s(value: str | None) -> int | None:
    """Seconds of a `Retry-After` header, None when it is absent or a date."""
    return int(value) if value is not None and value.isascii() and value.isdigit() else None


def parse_problem(status: int, raw: bytes, retry_after: str | None) -> ProblemError:
    """The error for an answer of 400 or more, whatever its body is."""
    try:
        problem = orjson.loads(raw)
    except orjson.JSONDecodeError:
        problem = {"title": "an answer without a reason: is this a server of taskquorum?"}
    if not isinstance(problem, dict):
        problem = {}
    return problem_error(status, problem, retry_after_s(retry_after))


class Link:
    """Requests with failover over a list of servers."""

    def __init__(
        self,
        servers: str | list[str] | tuple[str, ...],
        *,
        timeout_s: float = 30.0,
        credentials: Credentials = Credentials(),
    ) -> None:
        """`timeout_s` bounds each call over all its attempts, on top of any `wait_ms`."""
        self.servers = parse_servers(servers)
        self.credentials = credentials
        self.timeout_s = timeout_s
        self.closings = 0
        """How often it was closed: what began before must not open connections again."""
        self._current = 0
        self._connections = Connections(self._open)
        self.cleanups: set[asyncio.Task[None]] = set()
        """What undoes cancelled calls: `close` waits for it."""
        self._answered: set[str] = set()
        self._waits: set[asyncio.Timeout] = set()

    @property
    def server(self) -> str:
        """The server that the next request goes to."""
        return self.servers[self._current % len(self.servers)]

    def next_server(self, failed: str) -> None:
        """Moves on when `failed` is still the current server (another request may have moved already)."""
        if self.server == failed:
            self._current = (self._current + 1) % len(self.servers)

    def session(self) -> aiohttp.ClientSession:
        """The connection pool of the running event loop, opened on first use. Raises OSError for a file of authorities that is
        none."""
        return self._connections.session()

    def _open(self) -> aiohttp.ClientSession:
        timeout = aiohttp.ClientTimeout(total=None, sock_connect=CONNECT_S)
        secure = any(server.startswith("https:") for server in self.servers)
        connector = aiohttp.TCPConnector(limit=256, ssl=self.credentials.tls() if secure else True)
        headers = {**self.credentials.headers, MEMBER_HEADER: MEMBER}
        session = aiohttp.ClientSession(timeout=timeout, connector=connector, headers=headers)
        # It would send a PUT or DELETE again whose answer was lost: only `call` knows whether that is safe.
        session._retry_connection = False
        return session

    def clean_up(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Runs what undoes a cancelled call; `close` waits for it."""
        task = asyncio.create_task(work)
        self.cleanups.add(task)
        task.add_done_callback(self._cleaned_up)
        return task

    def _cleaned_up(self, task: asyncio.Task[None]) -> None:
        self.cleanups.discard(task)
        if not task.cancelled():
            task.exception()  # Retrieved, so that asyncio does not log it; a caller that still waits gets it too.

    async def close(self) -> None:
        """Closes the connections. What still waits on one ends with an error; a later call opens new ones."""
        if self.cleanups:
            await asyncio.wait(self.cleanups, timeout=CLEANUP_S)
        self.closings += 1
        now = asyncio.get_running_loop().time()
        for wait in self._waits:
            if not wait.expired():
                wait.reschedule(now)  # Closing a connection does not wake a task that reads from it.
        await self._connections.close()

    @asynccontextmanager
    async def _wait(self, timeout_s: float | None) -> AsyncIterator[None]:
        """Bounds a wait for a server. Raises TimeoutError, also when the link is closed meanwhile."""
        wait = asyncio.timeout(timeout_s)
        self._waits.add(wait)
        try:
            async with wait:
                yield
        finally:
            self._waits.discard(wait)

    async def once(
        self,
        method: str,
        path: str,
        *,
        params: Mapping[str, str] | None = None,
        body: bytes | None = None,
        headers: Mapping[str, str] | None = None,
        timeout_s: float = ATTEMPT_S,
        raw: bool = False,
    ) -> Answer:
        """One attempt on the current server; `path` is encoded (`urls.segment`). With `raw` the body stays bytes.

        Raises ProblemError for an answer of 400 or more, aiohttp.ClientError, OSError or TimeoutError
        when there was none.
        """
        server = self.server
        sent = {"Content-Type": "application/json"} if body is not None else {}
        sent.update(headers or {})
        # Encoded as it is: otherwise `%2E%2E` would be taken for `..`, and the path be shortened.
        url = URL(url_of(server, path, params), encoded=True)
        async with (
            self._wait(timeout_s),
            self.session().request(method, url, data=body, headers=sent, allow_redirects=False) as response,
        ):
            text = await response.content.read(-1)
            self._answered.add(server)
            if len(text) > BODY_BYTES_MAX:
                raise ServerUnreachableError(f"{server} answered with {len(text)} bytes, over {BODY_BYTES_MAX}")
            if response.status >= 400:
                raise parse_problem(response.status, text, response.headers.get("Retry-After"))
            if response.status >= 300 and "Location" in response.headers:
                raise ServerUnreachableError(f"{server} redirects to {response.headers['Location']}: name that server")
            return Answer(
                status=response.status,
                body=text if raw else _parse(text, response.content_type),
                revision=int(response.headers.get("Taskquorum-Revision", "0")),
                headers=response.headers,
                server=server,
                has_blobs=MEMBER_BYTES in text,
            )

    async def call(
        self,
        method: str,
        path: str,
        *,
        params: Mapping[str, str] | None = None,
        json: Any = None,
        body: bytes | None = None,
        headers: Mapping[str, str] | None = None,
        safe: bool | None = None,
        wait_ms: int = 0,
        timeout_s: float | None = None,
        raw: bool = False,
    ) -> Answer:
        """Requests until a server answers or the time runs out.

        `safe` says that doing it twice is the same as once (default: for GET). Raises ProblemError when
        the request was refused for good, ServerUnreachableError when no server answered in time, NotJsonError for what JSON
        cannot hold.
        """
        safe = method == "GET" if safe is None else safe
        if json is not None:
            body = encode(json, "the request")
        self.session()  # What is wrong with the credentials is no matter of another server.
        deadline = time.monotonic() + (self.timeout_s if timeout_s is None else timeout_s) + wait_ms / 1000
        attempt, closings = 0, self.closings
        last: Exception
        hopeless: set[str] = set()
        """Servers whose answer will be the same in a moment."""
        while True:
            server = self.server
            attempt += 1
            limit_s = min(max(0.001, deadline - time.monotonic()), ATTEMPT_S + wait_ms / 1000)
            try:
                return await self.once(method, path, params=params, body=body, headers=headers, timeout_s=limit_s, raw=raw)
            except ProblemError as error:
                if isinstance(error, StorageFullError):
                    hopeless.add(server)
                if not may_repeat(error, safe) or hopeless.issuperset(self.servers):
                    raise
                pause, why, last = self._pause_after(error, attempt), str(error), error
            except (aiohttp.ClientError, OSError, TimeoutError) as error:
                broken = Unanswered(error, server, server in self._answered)
                if not (safe or broken.nothing_sent):
                    what = f"{method} {path}: {server} gave no answer ({broken})"
                    raise ServerUnreachableError(f"{what}, so it may or may not have been done") from error
                if broken.is_lasting:
                    hopeless.add(server)
                pause, why, last = self._pause(attempt), str(broken), error
            if self.closings != closings:
                raise ServerUnreachableError(f"{method} {path}: the client was closed") from last
            self.next_server(server)
            if time.monotonic() + pause >= deadline or hopeless.issuperset(self.servers):
                raise ServerUnreachableError(f"{method} {path}: no answer from {', '.join(self.servers)} ({why})") from last
            await asyncio.sleep(pause)

    async def stream(
        self, path: str, params: Mapping[str, str], headers: Mapping[str, str] | None = None
    ) -> AsyncGenerator[list[SseMessage], None]:
        """One connection of server-sent events on the current server, until it ends: the messages that came together, each with
        an id. Read no further, it holds the server back.

        Raises as `once` does.
        """
        timeout = aiohttp.ClientTimeout(total=None, sock_connect=CONNECT_S, sock_read=STREAM_IDLE_S)
        accept = {"Accept": "text/event-stream", **(headers or {})}
        url = URL(url_of(self.server, path, params), encoded=True)
        request = self.session().get(url, headers=accept, timeout=timeout, read_bufsize=STREAM_BYTES)
        async with request as response:
            if response.status >= 400:
                raise parse_problem(response.status, await response.read(), response.headers.get("Retry-After"))
            parser = SseParser()
            while True:
                async with self._wait(None):
                    chunk = await response.content.readany()
                if not chunk:
                    return
                messages = parser.feed(chunk)
                numbered = [message for message in messages if message.id is not None]
                if numbered:
                    yield numbered
                if len(numbered) < len(messages):
                    return  # What has no id is the problem that ended the stream: who comes back gets it as an answer.

    async def read_bytes(self, path: str, params: Mapping[str, str], offset: int) -> AsyncGenerator[bytes, None]:
        """One download from the current server, from `offset` on. Raises as `once` does, also when it breaks off."""
        timeout = aiohttp.ClientTimeout(total=None, sock_connect=CONNECT_S, sock_read=ATTEMPT_S)
        headers = {"Accept-Encoding": "identity"} | ({"Range": f"bytes={offset}-"} if offset else {})
        url = URL(url_of(self.server, path, params), encoded=True)
        request = self.session().get(url, headers=headers, timeout=timeout, read_bufsize=STREAM_BYTES, allow_redirects=False)
        async with request as response:
            if response.status != (206 if offset else 200):
                problem = await response.read() if response.status >= 400 else b""
                raise parse_problem(response.status, problem, response.headers.get("Retry-After"))
            while True:
                async with self._wait(None):
                    piece = await response.content.readany()
                if not piece:
                    return
                yield piece

    def _pause(self, attempt: int) -> float:
        """After a dead connection the first round over the servers goes without delay."""
        return backoff_s(attempt - len(self.servers) + 1) if attempt >= len(self.servers) else 0.0

    def _pause_after(self, error: ProblemError, attempt: int) -> float:
        """A node that cannot take it now does not speak for the others; a limit (429) counts everywhere."""
        if error.status != 429 and attempt < len(self.servers):
            return 0.0
        return max(backoff_s(attempt), min(error.retry_after_s or 0.0, RETRY_AFTER_MAX_S))


def may_repeat(error: ProblemError, safe: bool) -> bool:
    """Whether an answered error may be tried again: pushed back (429), or unavailable with nothing done, as for a full disk."""
    if isinstance(error, OutcomeUnknownError):
        return safe
    return error.status in (429, 502, 503, 504, 507) and (safe or error.status in (429, 503, 507))


def _parse(raw: bytes, content_type: str) -> Any:
    if not raw:
        return None
    if content_type == "application/json":
        return decode(raw)
    return raw
