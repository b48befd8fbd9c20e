"""A client's connections, which belong to one event loop of one process, and what it means when one breaks.

What always holds: a connection is used by the loop and the process that opened it. A client that comes to another loop, or to a
child process after a fork, begins anew there, and leaves those of its parent alone: closing them here would close them there.
"""

from __future__ import annotations

import asyncio
import os
import ssl
import weakref
from collections.abc import Callable

import aiohttp


class Connections:
    """The pool of the running event loop."""

    def __init__(self, opened: Callable[[], aiohttp.ClientSession]) -> None:
        self._opened = opened
        self._session: aiohttp.ClientSession | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._pid = 0
        self._finalizer: weakref.finalize[..., Connections] | None = None

    def session(self) -> aiohttp.ClientSession:
        """Opens the pool on first use. Raises RuntimeError while another thread's loop uses it."""
        loop = asyncio.get_running_loop()
        ours = self._session is not None and self._pid == os.getpid()
        if ours and self._loop is loop and self._session is not None and not self._session.closed:
            return self._session
        if ours and self._loop is not loop and self._loop is not None and self._loop.is_running():
            raise RuntimeError("this client is used by the event loop of another thread: make one for each, or use Client")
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
    """Ends a pool that was not closed, without a warning."""
    if session.closed:
        return
    if pid == os.getpid() and loop.is_running():
        loop.call_soon_threadsafe(lambda: loop.create_task(session.close()))
        return
    # Its loop does not run here (any more): the sockets go with the last reference to them. A connector that is collected
    # would take them out of the loop's selector, which a parent process still uses.
    connector = session.connector
    session.detach()
    if connector is not None:
        connector._closed = True


class Unanswered:
    """Why a request got no answer, with a hint for the configuration of the client."""

    def __init__(self, error: Exception, server: str, is_known: bool) -> None:
        """`is_known`: the server has answered this client before."""
        self.error = error
        self.nothing_sent = isinstance(error, aiohttp.ClientConnectorError | aiohttp.ServerTimeoutError)
        """The connection was never open, so nothing can have been done."""
        self.is_lasting = isinstance(error, aiohttp.ClientSSLError)
        """It will be the same in a moment."""
        self.hint = "" if is_known else _hint(error, server)

    def __str__(self) -> str:
        return f"{str(self.error) or type(self.error).__name__}{self.hint}"


def _hint(error: Exception, server: str) -> str:
    if isinstance(error, aiohttp.ClientConnectorCertificateError):
        cause = error.certificate_error
        if isinstance(cause, ssl.SSLCertVerificationError) and "mismatch" in cause.verify_message:
            return ""
        return "; name the file of who issued its certificate: --ca, ca= or TASKQUORUM_CA"
    if isinstance(error, aiohttp.ClientSSLError):
        return f"; if it speaks plain HTTP, write http://{server.partition('://')[2]}"
    broke = isinstance(error, aiohttp.ServerDisconnectedError | aiohttp.ClientResponseError | ConnectionResetError)
    if broke and server.startswith("http://"):
        return f"; if it speaks TLS, write https://{server.partition('://')[2]}"
    return ""
