"""Collects a turn's changes to its session, which are sent with the turn's result."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field
from typing import Any, Final

import orjson

from taskquorum.client.body_limits import UPLOADS_AT_ONCE
from taskquorum.common.json_values import decode, encode
from taskquorum.common.offloading import BlobAccess, offload
from taskquorum.common.protocol import PAYLOAD_BYTES_MAX

INLINE_BYTES_MAX: Final = PAYLOAD_BYTES_MAX // 2
"""Maximum total size of the values sent inside a session update. The largest values are moved into blobs until the others fit.

It is half of the request limit, which leaves room for the references to those blobs.
"""
MOVED_BYTES_MIN: Final = 512
"""A value below this size is never moved into a blob. Even 1,000 such items, a turn's maximum, fit into the request."""


@dataclass(slots=True)
class SessionChanges:
    """A turn's changes to its session. The fields match the API's `SessionUpdate`, and hold their values as encoded JSON."""

    state: bytes | None = None
    appended: list[bytes] = field(default_factory=list)
    drop_last: int = 0
    keep_last: int | None = None

    def drop(self, count: int) -> None:
        own = min(count, len(self.appended))
        del self.appended[len(self.appended) - own :]
        self.drop_last += count - own
        if self.keep_last is not None:
            self.keep_last = max(0, self.keep_last - (count - own))

    def keep(self, last: int) -> None:
        del self.appended[: max(0, len(self.appended) - last)]
        earlier = last - len(self.appended)
        self.keep_last = earlier if self.keep_last is None else min(self.keep_last, earlier)

    def copy(self) -> SessionChanges:
        return SessionChanges(self.state, list(self.appended), self.drop_last, self.keep_last)

    async def encode(self, blobs: BlobAccess, inline_bytes_max: int = INLINE_BYTES_MAX) -> bytes:
        """Returns the changes as the API's `SessionUpdate`. If they exceed `inline_bytes_max`, the largest values move into
        blobs.
        """
        values = [self.state or b"", *self.appended]
        moved = []
        size = sum(map(len, values))
        for at in sorted(range(len(values)), key=lambda at: -len(values[at])):
            if size > inline_bytes_max and len(values[at]) >= MOVED_BYTES_MIN:
                size -= len(values[at])
                moved.append(at)
        for first in range(0, len(moved), UPLOADS_AT_ONCE):
            group = moved[first : first + UPLOADS_AT_ONCE]
            references = await asyncio.gather(*(offload(blobs, values[at], "session", 0) for at in group))
            for at, reference in zip(group, references, strict=True):
                values[at] = reference
        wire: dict[str, Any] = {"append": [orjson.Fragment(item) for item in values[1:]], "drop_last": self.drop_last}
        if self.state is not None:
            wire["state"] = orjson.Fragment(values[0])
        if self.keep_last is not None:
            wire["keep_last"] = self.keep_last
        return orjson.dumps(wire)


async def shrink_update(blobs: BlobAccess, raw: bytes) -> bytes | None:
    """Shrinks a session update that an HTTP proxy has rejected as too large, by moving more of its values into blobs.

    Returns None if that does not make the update smaller.
    """
    wire = decode(raw)
    state = encode(wire["state"], "session") if "state" in wire else None
    changes = SessionChanges(
        state, [encode(item, "session") for item in wire["append"]], wire["drop_last"], wire.get("keep_last")
    )
    smaller = await changes.encode(blobs, len(raw) // 4)
    return smaller if len(smaller) < len(raw) else None
