"""Manages a client's connection pool, and describes connection failures.

A connection is used only by the event loop and the process that opened it. On another loop, or in a forked child, the client
opens a new pool. A child never closes the inherited connections, because that would also close them for its parent.
"""

from __future__ import annotations

import asyncio
import os
import socket
import ssl
import weakref
from collections.abc import Callable

import aiohttp

from taskquorum.common import forward_proxy


class Connections:
    """Holds the connection pool of the running event loop."""

    def __init__(self, opened: Callable[[], aiohttp.ClientSession]) -> None:
        self._opened = opened
        self._session: aiohttp.ClientSession | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._pid = 0
        self._finalizer: weakref.finalize[..., Connections] | None = None

    def session(self) -> aiohttp.ClientSession:
        """Returns the pool, and opens it on first use. Raises RuntimeError if another thread's event loop is using it."""
        loop = asyncio.get_running_loop()
        ours = self._session is not None and self._pid == os.getpid()
        if ours and self._loop is loop and self._session is not None and not self._session.closed:
            return self._session
        if ours and self._loop is not loop and self._loop is not None and self._loop.is_running():
            raise RuntimeError(
                "this AsyncClient is in use by the event loop of another thread. Create one AsyncClient for each thread, "
                "or use Client"
            )
        self._leave()
        self._session, self._loop, self._pid = self._opened(), loop, os.getpid()
        self._finalizer = weakref.finalize(self, _abandon, self._session, loop, self._pid)
        return self._session

    async def close(self) -> None:
        session, self._session = self._session, None
        if session is None:
            return
        if self._finalizer is not None:
            self._finalizer.detach()
        if self._loop is asyncio.get_running_loop() and self._pid == os.getpid():
            await session.close()
        elif self._loop is not None:
            _abandon(session, self._loop, self._pid)

    def _leave(self) -> None:
        if self._finalizer is not None:
            self._finalizer()
        self._session = None


def _abandon(session: aiohttp.ClientSession, loop: asyncio.AbstractEventLoop, pid: int) -> None:
    """Disposes of a pool that was never closed, without triggering aiohttp's warning about it."""
    if session.closed:
        return
    if pid == os.getpid() and loop.is_running():
        loop.call_soon_threadsafe(lambda: loop.create_task(session.close()))
        return
    # The pool's event loop is not running in this process, so leave the sockets to the garbage collector. Mark the connector as
    # closed. Otherwise, after a fork, its finalizer would unregister the sockets from a selector that the parent process still
    # uses.
    connector = session.connector
    session.detach()
    if connector is not None:
        connector._closed = True


class Unanswered:
    """Describes why a request got no response, with a hint if the client seems to be misconfigured."""

    def __init__(self, error: Exception, server: str, is_known: bool) -> None:
        """`is_known` is true if the server has responded to this client before, in which case no hint is given."""
        self.error = error
        self.nothing_sent = isinstance(
            error, aiohttp.ClientConnectorError | aiohttp.ServerTimeoutError | aiohttp.ClientHttpProxyError
        )
        """True if the connection was never established, so the request cannot have had an effect."""
        self.is_lasting = isinstance(error, aiohttp.ClientSSLError)
        """True if a retry on the same server would fail in the same way."""
        self.hint = "" if is_known else _hint(error, server)

    def __str__(self) -> str:
        return f"{describe(self.error)}{self.hint}"


def is_unconnected(error: BaseException) -> bool:
    """Returns whether a request failed because nothing accepted its connection. TLS errors do not count."""
    is_failure = isinstance(error, aiohttp.ClientConnectorError | aiohttp.ConnectionTimeoutError)
    return is_failure and not isinstance(error, aiohttp.ClientSSLError)


def describe(error: BaseException) -> str:
    """Returns a short reason for a failed request, without the internal details that aiohttp adds."""
    if isinstance(error, aiohttp.ClientConnectorError) and is_unconnected(error):
        cause = error.os_error
        if isinstance(cause, socket.gaierror):
            reason = f"the host name {error.host} could not be resolved"
        elif hasattr(cause, "winerror"):  # Windows reports most network errors with the errno of an invalid argument.
            reason = "connection refused" if isinstance(cause, ConnectionRefusedError) else cause.strerror or "connection failed"
        else:
            reason = os.strerror(cause.errno).lower() if cause.errno else str(cause) or "connection failed"
        return f"proxy {error.host}:{error.port}: {reason}" if isinstance(error, aiohttp.ClientProxyConnectionError) else reason
    return str(error) or ("timed out" if isinstance(error, TimeoutError) else type(error).__name__)


def _hint(error: Exception, server: str) -> str:
    if isinstance(error, aiohttp.ClientConnectorCertificateError):
        cause = error.certificate_error
        if isinstance(cause, ssl.SSLCertVerificationError) and "mismatch" in cause.verify_message:
            return ""
        return "; pass the certificate of the CA that issued the server's certificate with --ca, ca= or TASKQUORUM_CA"
    if isinstance(error, aiohttp.ClientSSLError):
        return f"; if the server uses plain HTTP, write http://{server.partition('://')[2]}"
    if is_unconnected(error) and not os.environ.get(forward_proxy.VARIABLE) and forward_proxy.standard_proxy(server):
        variable = f"{server.partition('://')[0].upper()}_PROXY"
        return f"; to connect through the proxy in {variable}, set {forward_proxy.VARIABLE}={forward_proxy.FROM_ENVIRONMENT}"
    broke = isinstance(error, aiohttp.ServerDisconnectedError | aiohttp.ClientResponseError | ConnectionResetError)
    if broke and server.startswith("http://"):
        return f"; if the server uses TLS, write https://{server.partition('://')[2]}"
    return ""
