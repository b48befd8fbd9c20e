"""Collects a turn's changes to its session, which are sent with the turn's result."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, Final

import orjson

from taskquorum.common.offloading import BlobAccess, offload
from taskquorum.common.protocol import PAYLOAD_BYTES_MAX

INLINE_BYTES_MAX: Final = PAYLOAD_BYTES_MAX // 2
"""The largest values are moved into blobs until the others take at most this much. The rest leaves room for their references."""


@dataclass(slots=True)
class SessionChanges:
    """The fields have the meaning of those of the API's `SessionUpdate`. Values are JSON."""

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

    async def encode(self, blobs: BlobAccess) -> bytes:
        """Returns the update in the API's format, after uploading the values that do not fit into it."""
        values = [self.state or b"", *self.appended]
        size = sum(map(len, values))
        for at in sorted(range(len(values)), key=lambda at: -len(values[at])) if size > INLINE_BYTES_MAX else ():
            if size > INLINE_BYTES_MAX:
                size -= len(values[at])
                values[at] = await offload(blobs, values[at], "session", 0)
        wire: dict[str, Any] = {"append": [orjson.Fragment(item) for item in values[1:]], "drop_last": self.drop_last}
        if self.state is not None:
            wire["state"] = orjson.Fragment(values[0])
        if self.keep_last is not None:
            wire["keep_last"] = self.keep_last
        return orjson.dumps(wire)
