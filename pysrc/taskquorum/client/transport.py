"""Sends HTTP requests to the cluster, and fails over between its nodes.

A request is retried only if it cannot take effect twice: either it is marked `safe`, or the server reported that nothing was
applied. Retries use bounded exponential backoff, and stop at the request's deadline.
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import logging
import os
import random
import ssl
import time
from collections.abc import AsyncGenerator, Callable, Coroutine, Iterator, Mapping
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field, replace
from functools import partial
from types import TracebackType
from typing import Any, cast
from urllib.parse import urlsplit

import aiohttp
import orjson
from yarl import URL

from taskquorum.client.ca_file import CaFile
from taskquorum.client.cluster_pin import ClusterPin
from taskquorum.client.connections import Connections, Unanswered, is_unconnected
from taskquorum.client.liveness import Liveness, expire
from taskquorum.client.long_polls import LongPolls
from taskquorum.client.trace_context import trace_headers
from taskquorum.common import path_probes
from taskquorum.common.blob import MEMBER, MEMBER_BYTES, MEMBER_HEADER
from taskquorum.common.forward_proxy import basic_credentials, proxy_for
from taskquorum.common.json_values import decode, encode
from taskquorum.common.logs import escape_records
from taskquorum.common.protocol import (
    BATCH_BODY_BYTES_MAX,
    BLOB_PART_BYTES_MAX,
    CLUSTER_HEADER,
    MIN_REVISION_HEADER,
    REPEATABLE_HEADER,
    WAIT_MS_MAX,
)
from taskquorum.common.sse import SseMessage, SseParser
from taskquorum.common.urls import DEFAULT_SERVER as DEFAULT_SERVER
from taskquorum.common.urls import no_server_hint, url_of, without_userinfo
from taskquorum.common.urls import parse_servers as parse_servers
from taskquorum.errors import (
    OutcomeUnknownError,
    ProblemError,
    ServerUnreachableError,
    StillBusyError,
    StillUnavailableError,
    StorageFullError,
    problem_error,
)

STATE_USE_HOOKS: list[Callable[[], Mapping[str, str]]] = []
"""Each gives the headers that name the task on whose behalf a key or a session is used. The agent adds one."""
_STATE_PATHS = ("/state", "/txn", "/sessions", "/locks")

CONNECT_S = 2.0
"""Timeout for opening a connection. After that, the next server is tried."""
ATTEMPT_S = 10.0
"""Timeout for one response, in addition to any `wait_ms`. After that, the next server is tried."""
BRIEF_ATTEMPT_S = 1.0
"""If a retry with less time than this times out, the error reports the previous failure, which is more informative."""
BACKOFF_FIRST_S = 0.05
BACKOFF_MAX_S = 1.0
RETRY_AFTER_MAX_S = 5.0
"""Upper limit on a server's `Retry-After`, because another server may be ready sooner."""
BODY_BYTES_MAX = 64 << 20
"""The largest response that the client accepts. A node's own responses are much smaller."""
STREAM_IDLE_S = 60.0
"""A stream that is silent for this long is considered broken. Servers send a keep-alive comment every 15 s."""
STREAM_BYTES = 1 << 20
"""Read buffer size of a stream. About twice this amount is buffered before backpressure reaches the server."""
CONNECTIONS_MAX = 256
"""Maximum number of connections for calls. Further calls wait for a free one."""
POLL_CONNECTIONS_MAX = 512
"""Maximum number of connections for long polls, including shared ones. Both pools together fit into 1,024 open files."""
CLEANUP_S = 2.0
"""How long `close` waits for the cleanup of cancelled calls."""
LONG_WAIT_MS = 50_000
"""The longest wait in a single request. Many proxies close an idle request after 60 s, and then mark the node as failed."""
CUT_SLACK_MS = 500
"""A failed long poll is blamed on a proxy's idle timeout only if it failed at most this many ms after its wait was over."""
CUT_WAIT_MS_MIN = 250
"""The shortest wait per request that the client falls back to behind a proxy that closes idle requests."""
CUT_KEPT_S = 300.0
"""Seconds for which long polls stay shortened after a proxy appears to have closed one.

The full length is then tried again, because the cause may have been a failing node and not the proxy.
"""
TIMER_SLACK_S = 0.005
"""Tolerance for a node's timer firing slightly early."""
UNREACHABLE_WARNING_S = 0.15
"""How long a new client's connections must keep failing before it warns. It has tried every address by then."""
REFUSALS_APART_S = 60.0
"""A refused stream is logged only if no stream of the client was refused for this long."""
CLUSTER_CHANGES_MAX = 4
"""How often one request is sent again because a node has named the cluster's id."""
_PROXY_TIMEOUTS = (408, 504, 524)
_EVENTS = "text/event-stream"

log = logging.getLogger("taskquorum.client")
escape_records(log)
_RAISES_BUSY = contextvars.ContextVar("raises_busy", default=False)


class NotANodeError(ServerUnreachableError):
    """Raised when the response did not come from a node, because the URL is wrong or a proxy shows a maintenance page."""


def backoff_s(attempt: int) -> float:
    """Returns the pause before retry number `attempt` (from 1).

    It doubles up to a limit, and is randomly reduced by up to half.
    """
    ceiling: float = min(BACKOFF_MAX_S, BACKOFF_FIRST_S * 2 ** min(attempt - 1, 16))
    return ceiling * (0.5 + random.random() / 2)


@dataclass(frozen=True, slots=True)
class Credentials:
    """The token that a client authenticates with, and the CA that it trusts.

    `token` defaults to TASKQUORUM_TOKEN. `ca` is the path of a PEM file, and defaults to TASKQUORUM_CA or else the system's CAs.
    """

    token: str | None = field(default=None, repr=False)
    ca: str | None = None

    @property
    def headers(self) -> dict[str, str]:
        token = (self.token or os.environ.get("TASKQUORUM_TOKEN") or "").strip()
        return {"Authorization": f"Bearer {token}"} if token else {}

    def tls(self) -> ssl.SSLContext:
        """Returns the TLS context for HTTPS. Raises OSError if the CA file is unreadable or has no certificates."""
        return self.ca_file().context()

    def ca_file(self) -> CaFile:
        return CaFile(self.ca or os.environ.get("TASKQUORUM_CA") or None)


@dataclass(frozen=True, slots=True)
class Answer:
    """A successful response, with its parsed body (None if empty) and the revision at which it was read or written."""

    status: int
    body: Any
    revision: int
    headers: Mapping[str, str]
    server: str
    has_blobs: bool = False
    is_early: bool = False
    """True if the request asked the server to wait, and the response arrived before that time was over."""


def min_revision_header(revision: int) -> dict[str, str]:
    """Returns the headers of a read for which this revision is new enough. With 0, the read is linearizable."""
    return {MIN_REVISION_HEADER: str(revision)} if revision else {}


def retry_after_s(value: str | None) -> int | None:
    """Returns the seconds in a `Retry-After` header, or None if the header is missing or holds a date."""
    return int(value) if value is not None and value.isascii() and value.isdigit() else None


def parse_problem(status: int, raw: bytes, retry_after: str | None) -> ProblemError:
    """Returns the exception for a response with status 400 or higher, even if its body is not a problem document."""
    try:
        problem = orjson.loads(raw)
    except orjson.JSONDecodeError:
        problem = {"title": "the response did not come from a taskquorum node: check the URL, and the proxy if there is one"}
    if not isinstance(problem, dict):
        problem = {}
    if status == 413 and not isinstance(problem.get("code"), str):  # A node's errors always have a code, so this is a proxy's.
        detail = (
            "a proxy or load balancer in front of the cluster refused the size of the request. "
            f"Raise its limit for request bodies to {BATCH_BODY_BYTES_MAX >> 20} MiB (in nginx: client_max_body_size)"
        )
        problem = {"code": "proxy_too_large", "detail": detail}
    return problem_error(status, problem, retry_after_s(retry_after))


class Link:
    """Sends requests to a list of servers, and moves on to the next server when one fails."""

    def __init__(
        self,
        servers: str | list[str] | tuple[str, ...],
        *,
        timeout_s: float = 30.0,
        credentials: Credentials = Credentials(),
        names_refusals: bool = False,
        blob_member: str = MEMBER,
        pin: ClusterPin | None = None,
    ) -> None:
        """`timeout_s` limits the total time of each call with all its retries, in addition to any `wait_ms`.

        A call that times out raises ServerUnreachableError. With `names_refusals`, a call that the cluster kept rejecting raises
        StillBusyError or StillUnavailableError instead. Agents turn this off, because they would not retry those two errors.
        `blob_member` is the name of the field that marks a blob reference in JSON. Links with the same `pin` use the same
        cluster.
        """
        self._blob_member = blob_member
        self._names_refusals = names_refusals
        urls = parse_servers(servers)
        self.servers = [without_userinfo(url) for url in urls]
        self.pin = pin or ClusterPin()
        self._names_cluster = len(set(self.servers)) > 1
        """False for a single address, where a new cluster is accepted."""
        self.basic_credentials = {without_userinfo(url): basic_credentials(urlsplit(url), "Authorization") for url in urls}
        """For each server, the header for the user and password in its URL, which a reverse proxy may ask for."""
        self._ca_file: CaFile | None = None
        self.credentials = credentials
        self.timeout_s = timeout_s
        self.closings = 0
        """Number of times the link was closed. A call that started before a close must not reopen connections."""
        self.blob_part_bytes = BLOB_PART_BYTES_MAX
        """The part size for blob uploads. It shrinks when a proxy rejects a part, and later uploads keep the smaller size."""
        self.has_reached_node = False
        """True once any node has responded, which shows that the address is correct."""
        self.proxies = {server: proxy_for(server) for server in self.servers}
        self._cut_wait_ms = LONG_WAIT_MS
        self._cut_until = 0.0
        self._failing_since: float | None = None
        self._has_warned = False
        self._unreachable_since: float | None = None
        self._has_warned_unreachable = False
        self._refusals_quiet_until = 0.0
        self._current = 0
        self._connections = Connections(lambda: self._open(CONNECTIONS_MAX))
        self._polls = Connections(lambda: self._open(POLL_CONNECTIONS_MAX))
        self.long_polls = LongPolls(self._sleep)
        self._streams = Connections(lambda: self._open(0))
        """A separate, unlimited connection pool for streams. Streams stay open indefinitely and would exhaust the ordinary pool.
        """
        self.cleanups: set[asyncio.Task[None]] = set()
        """The running cleanup tasks of cancelled calls. `close` waits for them."""
        self._answered: set[str] = set()
        self._trusted_until: dict[tuple[str, str], float] = {}
        """For each server and probe, the time until which reads need no new probe (see `path_probes.py`)."""
        self._waits: set[asyncio.Timeout] = set()
        self._liveness: dict[str, Liveness] = {}

    @property
    def server(self) -> str:
        """The server that the next request goes to."""
        return self.servers[self._current % len(self.servers)]

    def next_server(self, failed: str) -> None:
        """Switches to the next server, unless a concurrent request has already switched away from `failed`."""
        if self.server == failed:
            self._current = (self._current + 1) % len(self.servers)

    @property
    def wait_ms_max(self) -> int:
        """The longest wait to ask for in one request. It is reduced for a while after a proxy has closed a waiting request."""
        return self._cut_wait_ms if time.monotonic() < self._cut_until else LONG_WAIT_MS

    def _note_cut(self, wait_ms: int, sent_at: float, *, is_timeout: bool) -> None:
        """Shortens later waits after a waiting request has failed. A proxy's timeout response also reveals the proxy's limit."""
        now = time.monotonic()
        lasted_ms = int((now - sent_at) * 1000)
        if wait_ms > CUT_WAIT_MS_MIN and CUT_WAIT_MS_MIN < lasted_ms < wait_ms + CUT_SLACK_MS:
            # A proxy probably closed a healthy waiting request, so do not count the time until now as an outage.
            self._failing_since = None
            halved_ms = (min(wait_ms, lasted_ms) if is_timeout else wait_ms) // 2
            self._cut_wait_ms = max(CUT_WAIT_MS_MIN, min(self.wait_ms_max, halved_ms))
            self._cut_until = now + CUT_KEPT_S

    def is_outage(self, error: BaseException) -> bool:
        """Returns whether a failure is probably temporary.

        Errors that suggest a wrong address, such as a TLS error, count as temporary only if this client has reached a node
        before.
        """
        cause = error.__cause__ if type(error) is ServerUnreachableError else error
        if isinstance(cause, NotANodeError | aiohttp.ClientSSLError):
            return self.has_reached_node
        if not isinstance(error, ProblemError):
            return True
        if error.status == 404 and not error.is_from_node:  # Some proxies drop a route while no node is ready.
            return self.has_reached_node
        return may_repeat(error, safe=True) and not isinstance(error, StorageFullError)

    def note_outage(self, reason: str) -> None:
        """Logs one warning when waiting calls have failed for as long as the client's timeout."""
        now = time.monotonic()
        if self._failing_since is None:
            self._failing_since = now
        elif not self._has_warned and now - self._failing_since >= self.timeout_s:
            self._has_warned = True
            log.warning("the cluster has been unavailable for %.0f s, still waiting: %s", now - self._failing_since, reason)

    def note_unreachable(self, reason: str) -> None:
        """Logs one warning if a new client cannot connect. Does nothing once any node has responded."""
        if self.has_reached_node or self._has_warned_unreachable:
            return
        now = time.monotonic()
        if self._unreachable_since is None:
            self._unreachable_since = now
        elif now - self._unreachable_since >= UNREACHABLE_WARNING_S:
            self._has_warned_unreachable = True
            message = "cannot connect to %s (%s). %s. Still trying..."
            log.warning(message, ", ".join(self.servers), reason, no_server_hint(self.servers), extra={"is_progress": True})

    def _note_refused_stream(self, path: str, refusal: ProblemError) -> None:
        """Logs one warning for a series of refusals. Streams retry without end, so their callers never see the error."""
        now = time.monotonic()
        if now >= self._refusals_quiet_until:
            log.warning("the stream %s was refused, and the client keeps trying: %s", path, refusal)
        self._refusals_quiet_until = now + REFUSALS_APART_S

    def unreachable_error(self, failure: Exception, reason: str, request: str = "") -> ServerUnreachableError:
        """Returns the error for a request that has run out of time or of servers to try."""
        if isinstance(failure, ProblemError):
            outcome = "could not serve the request"
            advice = "Try again later, or check `taskquorum cluster status`"
        elif is_unconnected(failure) and not self.has_reached_node:
            outcome = "could not be reached"
            advice = no_server_hint(self.servers)
        else:
            outcome = "did not respond"
            advice = "Check the address and that the cluster is running"
        suffix = f" (request: {request})" if request else ""
        return ServerUnreachableError(f"{', '.join(self.servers)} {outcome}: {reason.rstrip('.')}. {advice}{suffix}")

    def _note_contact(self) -> None:
        self.has_reached_node = True
        self._failing_since = None
        self._has_warned = False

    def _problem(self, response: aiohttp.ClientResponse, raw: bytes) -> ProblemError:
        problem = parse_problem(response.status, raw, response.headers.get("Retry-After"))
        self.has_reached_node |= problem.is_from_node
        return problem

    def request(
        self,
        server: str,
        method: str,
        path: str,
        params: Mapping[str, str] | None,
        headers: Mapping[str, str],
        *,
        pool: Connections | None = None,
        **options: Any,
    ) -> AbstractAsyncContextManager[aiohttp.ClientResponse]:
        """Starts one HTTP request, through the forward proxy if there is one. `options` are those of aiohttp."""
        headers = {**trace_headers(), **self.basic_credentials[server], **headers}
        if (proxy := self.proxies[server]) is not None:
            options["proxy"] = proxy.url
            if server.startswith("https:"):
                options["proxy_headers"] = proxy.headers
            else:
                headers |= proxy.headers
        # The URL is passed as already encoded. Otherwise `%2E%2E` would be decoded to `..` and removed from the path.
        url = URL(url_of(server, path, params), encoded=True)
        options.setdefault("allow_redirects", False)
        if server.startswith("https:"):
            options["ssl"] = self.tls()
        # Call this even for a stream, which uses another pool, because it raises if another thread is using the link.
        session = self.session()
        if pool is not None:
            session = pool.session()
        if not self._names_cluster:
            return session.request(method, url, headers=headers, **options)
        return self._in_cluster(lambda named: session.request(method, url, headers=headers | {CLUSTER_HEADER: named}, **options))

    @contextlib.asynccontextmanager
    async def _in_cluster(
        self, send: Callable[[str], AbstractAsyncContextManager[aiohttp.ClientResponse]]
    ) -> AsyncGenerator[aiohttp.ClientResponse]:
        """Sends a request that names the pinned cluster, and sends it again if the node responds with the id to name."""
        for changes_left in range(CLUSTER_CHANGES_MAX, -1, -1):
            named = self.pin.cluster_id
            async with send(named) as response:
                may_follow = response.status == 428 and changes_left > 0
                if not (may_follow and self.pin.follow(named, self._problem(response, await response.read()))):
                    yield response
                    return

    def _watch(self, server: str) -> Liveness | None:
        """Returns the watch for a frozen server, or None if the client has no other server to move to.

        A single address is often a load balancer, where a probe and a waiting request can reach different nodes.
        """
        if len(self.servers) == 1:
            return None
        liveness = self._liveness.get(server)
        if liveness is None or liveness.loop is not asyncio.get_running_loop():
            liveness = Liveness(partial(self._probe, server, self.closings))
            self._liveness[server] = liveness
        return liveness

    async def _probe(self, server: str, closings: int) -> None:
        """Returns unless the server is silent. A node that refuses new connections can still serve those that are open."""
        if self.closings != closings:
            return
        with contextlib.suppress(aiohttp.ClientError, OSError):
            request = self.request(server, "GET", "/healthz", None, {}, pool=self._streams, timeout=aiohttp.ClientTimeout())
            async with _Wait(self._waits, None), request as response:
                await response.content.readany()

    def _note_response(self, server: str) -> None:
        self._answered.add(server)
        liveness = self._liveness.get(server)
        if liveness is not None and liveness.loop is asyncio.get_running_loop():
            liveness.reset()

    def session(self) -> aiohttp.ClientSession:
        """Returns the running event loop's connection pool, and opens it on first use. Raises OSError for an invalid CA file."""
        return self._connections.session()

    def tls(self) -> ssl.SSLContext:
        """Returns the TLS context for a new connection. The first call raises OSError for an invalid CA file."""
        if self._ca_file is None:
            self._ca_file = self.credentials.ca_file()
        return self._ca_file.context()

    def _open(self, connections_max: int) -> aiohttp.ClientSession:
        timeout = aiohttp.ClientTimeout(total=None, sock_connect=CONNECT_S)
        secure = any(server.startswith("https:") for server in self.servers)
        connector = aiohttp.TCPConnector(limit=connections_max, ssl=self.tls() if secure else True)
        headers = {**self.credentials.headers, MEMBER_HEADER: self._blob_member}
        session = aiohttp.ClientSession(timeout=timeout, connector=connector, headers=headers)
        # aiohttp would resend a PUT or DELETE after a lost response, but only `call` knows whether that is safe.
        session._retry_connection = False
        return session

    def clean_up(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Starts a task that cleans up after a cancelled call. `close` waits for it."""
        task = asyncio.create_task(work)
        self.cleanups.add(task)
        task.add_done_callback(self._cleaned_up)
        return task

    def _cleaned_up(self, task: asyncio.Task[None]) -> None:
        self.cleanups.discard(task)
        if not task.cancelled():
            task.exception()  # Retrieving the exception keeps asyncio from logging it. A waiting caller still receives it.

    async def close(self) -> None:
        """Closes the connections. Requests in progress fail, and a later call opens new connections."""
        if self.cleanups:
            await asyncio.wait(self.cleanups, timeout=CLEANUP_S)
        self.closings += 1
        expire(self._waits)  # Closing a connection does not wake a task that is reading from it.
        self._waits.clear()
        self._liveness.clear()
        await self._connections.close()
        self._ca_file = None
        await self._polls.close()
        await self._streams.close()

    async def _sleep(self, seconds: float) -> None:
        """Sleeps, and raises ServerUnreachableError as soon as the link is closed."""
        closings = self.closings
        with contextlib.suppress(TimeoutError):
            async with _Wait(self._waits, None):
                await asyncio.sleep(seconds)
        if self.closings != closings:
            raise ServerUnreachableError("the client was closed. Keep it open until all of its calls have returned")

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
        is_repeatable: bool = False,
        is_watched: bool = False,
        pool: Connections | None = None,
    ) -> Answer:
        """Sends one request to the current server, without retrying.

        `path` must already be encoded (see `urls.segment`). With `raw`, the response body is returned as bytes. With
        `is_repeatable`, a node that cannot keep up ends the request early, so the caller must retry it. With `is_watched`, the
        request times out early if the server freezes.

        Raises:
            ProblemError: The response has status 400 or higher.
            aiohttp.ClientError: There was no response. OSError and TimeoutError are also possible.
        """
        server = self.server
        sent = {"Content-Type": "application/json"} if body is not None else {}
        sent.update(headers or {})
        if is_repeatable:
            sent[REPEATABLE_HEADER] = "1"
        wait = _Wait(self._waits, timeout_s, self._watch(server) if is_watched else None)
        async with wait, self.request(server, method, path, params, sent, pool=pool, data=body) as response:
            text = await response.content.read(-1)
            self._note_response(server)
            if len(text) > BODY_BYTES_MAX:
                raise ServerUnreachableError(
                    f"{server} sent a response of {len(text)} bytes, and the client accepts at most {BODY_BYTES_MAX}. "
                    "Request a smaller page, or check that the URL is that of a node"
                )
            if response.status >= 400:
                raise self._problem(response, text)
            if response.status >= 300 and "Location" in response.headers:
                raise NotANodeError(
                    f"{server} redirects to {response.headers['Location']}. The client does not follow redirects, so use "
                    "that server's address instead"
                )
            if response.content_type == "text/html" and not raw:
                raise NotANodeError(f"{server} responded with a web page instead of JSON: check the URL and the proxy")
            self._note_contact()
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
        """Sends a request, and retries it on the other servers until one responds or the timeout passes.

        `safe` means that the request is idempotent. By default, only GET requests are.

        `wait_ms` must equal the field of that name in `params` or `json`. A retry asks only for the remaining time, and the wait
        is shortened behind a proxy that closes idle requests. A caller that needs the whole time must call again.

        Raises:
            ProblemError: The request was rejected, and retrying would not help.
            ServerUnreachableError: No server responded in time, or a proxy would change the name in the path.
            NotJsonError: `json` cannot be encoded.
        """
        safe = method == "GET" if safe is None else safe
        for hook in STATE_USE_HOOKS if path.startswith(_STATE_PATHS) else ():
            headers = {**(headers or {}), **hook()}
        if json is not None:
            body = encode(json, "the request")
        self.session()  # Raises at once for an invalid CA file, because trying another server would not help.
        sent_at = time.monotonic()
        wait_until = sent_at + wait_ms / 1000
        deadline = wait_until + (self.timeout_s if timeout_s is None else timeout_s)
        attempt = 0
        closings = self.closings
        is_adjustable = 0 < wait_ms <= WAIT_MS_MAX
        last: Exception | None = None
        why = ""
        may_have_applied = False
        hopeless: set[str] = set()
        """Servers on which a retry would fail in the same way."""
        probe = path_probes.probe_for(method, path)
        while True:
            if probe is not None:
                await self._check_path(method, path, probe, deadline)
                sent_at = time.monotonic()
            server = self.server
            attempt += 1
            if is_adjustable:
                wait_ms = max(0, round((wait_until - sent_at) * 1000))
                if sent_at < self._cut_until:
                    wait_ms = min(wait_ms, self._cut_wait_ms)
                if params is not None and "wait_ms" in params:
                    params = {**params, "wait_ms": str(wait_ms)}
                elif isinstance(json, Mapping) and "wait_ms" in json:
                    body = encode({**json, "wait_ms": wait_ms}, "the request")
            limit_s = min(max(0.001, deadline - sent_at), ATTEMPT_S + wait_ms / 1000)
            try:
                answer = await self.once(
                    method,
                    path,
                    params=params,
                    body=body,
                    headers=headers,
                    timeout_s=limit_s,
                    raw=raw,
                    is_repeatable=safe,
                    is_watched=safe and wait_ms > 0,
                    pool=self._polls if wait_ms > 0 else None,
                )
            except ProblemError as error:
                if isinstance(error, StorageFullError):
                    hopeless.add(server)
                if not may_repeat(error, safe) and not error.is_from_node and may_repeat(error, safe=True):
                    raise _in_doubt(method, path, f"a proxy at {server} responded with status {error.status}") from error
                if (
                    not may_repeat(error, safe)
                    or hopeless.issuperset(self.servers)
                    or (error.status == 429 and _RAISES_BUSY.get())
                ):
                    raise
                if not error.is_from_node:
                    self._note_cut(wait_ms, sent_at, is_timeout=error.status in _PROXY_TIMEOUTS)
                may_have_applied |= method != "GET" and not may_repeat(error, safe=False)
                pause = self._pause_after(error, attempt)
                why = str(error)
                last = error
            except (aiohttp.ClientError, OSError, TimeoutError) as error:
                broken = Unanswered(error, server, server in self._answered)
                if not (safe or broken.nothing_sent):
                    raise _in_doubt(method, path, f"{server} did not respond ({broken})") from error
                may_have_applied |= method != "GET" and not broken.nothing_sent
                if broken.is_lasting:
                    hopeless.add(server)
                if not broken.nothing_sent and not isinstance(error, TimeoutError):
                    self._note_cut(wait_ms, sent_at, is_timeout=False)
                pause = self._pause(attempt)
                if last is not None and isinstance(error, TimeoutError) and limit_s < BRIEF_ATTEMPT_S:
                    why = f"{why.rstrip('.')}. The last try then ran out of time"
                else:
                    why = str(broken)
                    last = error
            else:
                is_early = wait_ms > 0 and time.monotonic() - sent_at < wait_ms / 1000 - TIMER_SLACK_S
                return replace(answer, is_early=True) if is_early else answer
            if self.closings != closings:
                raise ServerUnreachableError(
                    f"the client was closed during {method} {path}. Keep it open until all of its calls have returned"
                ) from last
            self.next_server(server)
            if time.monotonic() + pause >= deadline or hopeless.issuperset(self.servers):
                refused = still_refused(last) if self._names_refusals and not may_have_applied else None
                raise refused or self.unreachable_error(last, why, f"{method} {path}") from last
            if is_unconnected(last):
                self.note_unreachable(why)
            if is_adjustable:
                self.note_outage(why)
            await asyncio.sleep(pause)
            if self.closings != closings:
                raise ServerUnreachableError(
                    f"the client was closed during {method} {path}. Keep it open until all of its calls have returned"
                ) from last
            sent_at = time.monotonic()

    async def _check_path(self, method: str, path: str, probe: str, deadline: float) -> None:
        """Raises PathRewrittenError if a proxy in front of the current server could direct the request to another object."""
        server = None
        while server != self.server:  # After a failover, probe again, because each address can have its own proxy.
            server = self.server
            now = time.monotonic()
            if method == "GET" and now < self._trusted_until.get((server, probe), 0.0):
                return
            try:
                await self.call("GET", probe, timeout_s=deadline - now)
            except ServerUnreachableError:
                raise
            except ProblemError as response:
                if path_probes.may_be_rewritten(path, response):
                    self._trusted_until.clear()
                    raise path_probes.PathRewrittenError(
                        f"{method} {path} could reach an object with another name, because a proxy at {self.server} rewrites "
                        f"paths or blocks GET {probe}. Configure it to pass paths through unchanged"
                    ) from None
                if path_probes.is_intact(response) and server == self.server:
                    self._trusted_until[server, probe] = now + path_probes.TRUSTED_S

    async def stream(
        self, path: str, params: Mapping[str, str], headers: Mapping[str, str] | None = None
    ) -> AsyncGenerator[list[SseMessage]]:
        """Yields batches of server-sent events from one connection to the current server, until the connection ends.

        Every message has an id. A slow reader applies backpressure to the server. The exceptions are the same as for `once`.
        """
        timeout = aiohttp.ClientTimeout(total=None, sock_connect=CONNECT_S, sock_read=STREAM_IDLE_S)
        accept = {"Accept": _EVENTS, **(headers or {})}
        options: dict[str, Any] = {"timeout": timeout, "read_bufsize": STREAM_BYTES, "allow_redirects": True}
        closings = self.closings
        liveness = self._watch(self.server)
        async with contextlib.AsyncExitStack() as stack:
            async with _Wait(self._waits, None, liveness):
                request = self.request(self.server, "GET", path, params, accept, pool=self._streams, **options)
                response = await stack.enter_async_context(request)
            if response.status >= 400:
                problem = self._problem(response, await response.read())
                if response.status == 429:
                    self._note_refused_stream(path, problem)
                raise problem
            if response.content_type == _EVENTS:
                self._note_contact()
            parser = SseParser()
            while True:
                chunk = await self._read_some(response, closings, liveness)
                if not chunk:
                    return
                messages = parser.feed(chunk)
                numbered = [message for message in messages if message.id is not None]
                if numbered:
                    yield numbered
                if len(numbered) < len(messages):
                    # A message without an id reports an error. End the stream, so that the caller reconnects and gets the error
                    # as an HTTP response.
                    return

    async def read_bytes(self, path: str, params: Mapping[str, str], offset: int) -> AsyncGenerator[bytes]:
        """Downloads from the current server, starting at `offset`. Raises the same exceptions as `once`, also in mid-transfer."""
        timeout = aiohttp.ClientTimeout(total=None, sock_connect=CONNECT_S, sock_read=ATTEMPT_S)
        headers = {"Accept-Encoding": "identity"} | ({"Range": f"bytes={offset}-"} if offset else {})
        closings = self.closings
        async with self.request(
            self.server, "GET", path, params, headers, timeout=timeout, read_bufsize=STREAM_BYTES
        ) as response:
            if response.status != (206 if offset else 200):
                problem = await response.read() if response.status >= 400 else b""
                raise parse_problem(response.status, problem, response.headers.get("Retry-After"))
            while True:
                piece = await self._read_some(response, closings)
                if not piece:
                    return
                yield piece

    async def _read_some(self, response: aiohttp.ClientResponse, closings: int, liveness: Liveness | None = None) -> bytes:
        """Returns the next part of a body. Raises TimeoutError if the link has been closed since `closings` was read."""
        if self.closings != closings:
            raise TimeoutError
        async with _Wait(self._waits, None, liveness):
            return await response.content.readany()

    def _pause(self, attempt: int) -> float:
        """Returns the pause after a connection failure. Each server is tried once before there is any pause."""
        return backoff_s(attempt - len(self.servers) + 1) if attempt >= len(self.servers) else 0.0

    def _pause_after(self, error: ProblemError, attempt: int) -> float:
        """Returns the pause after an error response. Other nodes are tried at once, except after a 429, which applies to all."""
        if error.status != 429 and attempt < len(self.servers):
            return 0.0
        return max(backoff_s(attempt), min(error.retry_after_s or 0.0, RETRY_AFTER_MAX_S))


class _Wait:
    """Applies a timeout to a block, and keeps it in `waits`, so that closing the link also raises TimeoutError in the block.

    With `liveness`, a frozen server does the same.
    """

    __slots__ = ("_liveness", "_timeout", "_waits")

    def __init__(self, waits: set[asyncio.Timeout], timeout_s: float | None, liveness: Liveness | None = None) -> None:
        self._liveness = liveness
        self._waits = waits
        self._timeout = asyncio.timeout(timeout_s)

    async def __aenter__(self) -> None:
        self._waits.add(await self._timeout.__aenter__())
        if self._liveness is not None:
            self._liveness.waits.add(self._timeout)
            self._liveness.start()

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        was_closed = self._timeout not in self._waits
        self._waits.discard(self._timeout)
        if self._liveness is not None:
            self._liveness.waits.discard(self._timeout)
        await self._timeout.__aexit__(kind, error, trace)
        # `Link.close` interrupts a request by expiring its timeout, which is too late if the response has just arrived.
        # Raise in that case too. Otherwise the caller would reconnect for its next request, and go on waiting.
        has_response = error is None or isinstance(error, ProblemError)
        if was_closed and has_response:
            raise TimeoutError


def may_repeat(error: ProblemError, safe: bool) -> bool:
    """Returns whether a request may be retried after this response.

    A 429, 503 or 507 from a node means that nothing was applied. A proxy also returns 503 if its connection to the node breaks
    after the request was sent, so from a proxy only 429 gives that guarantee.
    """
    if isinstance(error, OutcomeUnknownError):
        return safe
    if not error.is_from_node:
        return error.status == 429 or (safe and (error.status == 408 or (error.status >= 500 and error.status != 501)))
    return error.status in (429, 503, 507) or (safe and error.status in (502, 504))


@contextlib.contextmanager
def raising_busy() -> Iterator[None]:
    """Within the block, a 429 response is raised immediately instead of being retried, so the caller decides how long to wait."""
    token = _RAISES_BUSY.set(True)
    try:
        yield
    finally:
        _RAISES_BUSY.reset(token)


def still_refused(failure: Exception) -> ServerUnreachableError | None:
    """Converts a node's 429 or 503 rejection to StillBusyError or StillUnavailableError. Returns None for any other failure."""
    if not isinstance(failure, ProblemError) or not failure.is_from_node or isinstance(failure, OutcomeUnknownError):
        return None
    kind = {429: StillBusyError, 503: StillUnavailableError}.get(failure.status)
    detail = f"{failure.detail.rstrip('.')}. The request had no effect"
    options = {"code": failure.code, "field": failure.field, "retry_after_s": failure.retry_after_s, **failure.extra}
    return None if kind is None else cast(ServerUnreachableError, kind(detail, **options))


def _in_doubt(method: str, path: str, reason: str) -> ServerUnreachableError:
    return ServerUnreachableError(
        f"{method} {path}: {reason}, so the request may or may not have been applied. Check whether it took effect before "
        "you retry"
    )


def _parse(raw: bytes, content_type: str) -> Any:
    if not raw:
        return None
    if content_type == "application/json":
        return decode(raw)
    return raw
