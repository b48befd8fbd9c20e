"""Holds what a node needs to send HTTP requests to other nodes. `leader_proxy.py` sends the requests."""

from __future__ import annotations

import asyncio
from ssl import SSLContext
from typing import Final

IDLE_CONNECTIONS_MAX: Final = 64
"""Maximum number of idle connections kept open to the leader. Any others are closed after their request."""
Connection = tuple[asyncio.StreamReader, asyncio.StreamWriter]


class Peers:
    """The TLS context for connections to other nodes, which is None without TLS, and the idle connections to the leader."""

    def __init__(self, tls: SSLContext | None) -> None:
        self.tls = tls
        self.idle = IdleConnections()


class IdleConnections:
    """A pool of idle connections to the leader, for requests that are too frequent to open a new connection each time."""

    def __init__(self) -> None:
        self._address = ""
        self._idle: list[Connection] = []

    def take(self, address: str) -> Connection | None:
        if address != self._address:
            self.close()
            self._address = address
        while self._idle:
            reader, writer = connection = self._idle.pop()
            if not reader.at_eof() and not writer.is_closing():
                return connection
            writer.close()
        return None

    def keep(self, address: str, connection: Connection) -> bool:
        """Returns a connection to the pool. Returns False if the pool is full or the leader's address has changed."""
        has_room = address == self._address and len(self._idle) < IDLE_CONNECTIONS_MAX
        if has_room:
            self._idle.append(connection)
        return has_room

    def close(self) -> None:
        self._address = ""
        while self._idle:
            self._idle.pop()[1].close()
