"""Keeps one copy of the bytes that many clients are waiting to read.

Handlers render a response or an event for each client. Equal bytes are recognized here by their content, so a feature needs no
cache of its own. Tenants never share bytes.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final

HELD_BYTES_MAX: Final = 128 << 20
"""Maximum total size of the unsent messages in all streams. A tenant's identical messages are stored and counted once. One tenant
can use about half of this limit.
"""
RECENT_BYTES_MAX: Final = 16 << 20
"""Maximum total size of the recent response bodies that are kept, so that an equal later response can share their memory."""
_SAMPLE_BYTES: Final = 128


@dataclass(slots=True)
class _Held:
    message: bytes
    holders: int = 0


@dataclass(slots=True)
class _Tenant:
    held: dict[bytes, _Held] = field(default_factory=dict)
    size: int = 0


class SharedMessages:
    """The messages that streams have not yet passed to their connections. Use it only from the event loop's thread."""

    def __init__(self, bytes_max: int = HELD_BYTES_MAX) -> None:
        self._bytes_max = bytes_max
        self._tenants: dict[str | None, _Tenant] = {}
        self.size = 0

    def bytes_over_share(self, tenant: str | None, messages: Iterable[bytes]) -> int:
        """Returns 0 if the tenant has room in its share of stream memory, and otherwise the bytes that queuing `messages` would
        add.

        Messages that are already stored for the tenant add nothing.
        """
        owner = self._tenants.get(tenant) or _Tenant()
        if owner.size < self._bytes_max - self.size:
            return 0
        return sum(len(message) for message in messages if message not in owner.held)

    def hold(self, tenant: str | None, message: bytes) -> bytes:
        """Returns the shared copy of a message, which is kept until every holder has called `release`."""
        if (owner := self._tenants.get(tenant)) is None:
            owner = self._tenants[tenant] = _Tenant()
        if (held := owner.held.get(message)) is None:
            held = owner.held[message] = _Held(message)
            owner.size += len(message)
            self.size += len(message)
        held.holders += 1
        return held.message

    def release(self, tenant: str | None, message: bytes) -> None:
        owner = self._tenants[tenant]
        held = owner.held[message]
        held.holders -= 1
        if not held.holders:
            del owner.held[message]
            owner.size -= len(message)
            self.size -= len(message)
            if not owner.held:
                del self._tenants[tenant]


class RecentBodies:
    """Caches recent large response bodies, so that equal responses share one copy. Use it only from the event loop's thread.

    A connection keeps a reference to a large body instead of copying it, but does not report when it has finished sending. A body
    therefore stays in the cache until newer ones replace it.
    """

    def __init__(self, bytes_max: int = RECENT_BYTES_MAX) -> None:
        self._bytes_max = bytes_max
        self._bodies: OrderedDict[tuple[str | None, int, bytes], bytes] = OrderedDict()
        self.size = 0

    def shared(self, tenant: str | None, body: bytes) -> bytes:
        """Returns an earlier body with the same content if there is one, and otherwise `body`."""
        if len(body) > self._bytes_max:
            return body
        # Look a body up by its length and its first and last bytes. Hashing all of it would be wasted on most bodies, which are
        # sent once.
        key = (tenant, len(body), body[:_SAMPLE_BYTES] + body[-_SAMPLE_BYTES:])
        earlier = self._bodies.pop(key, None)
        if earlier is None:
            self.size += len(body)
        elif earlier == body:
            body = earlier
        self._bodies[key] = body
        while self.size > self._bytes_max:
            self.size -= len(self._bodies.popitem(last=False)[1])
        return body
