"""Shrinks a request that a proxy has rejected as too large, by moving its largest values into blobs.

The unchanged request is always tried first. The same call therefore sends the same requests each time, which idempotency keys
require.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final

import orjson

from taskquorum.common.json_values import encode
from taskquorum.common.offloading import BlobAccess, offload
from taskquorum.errors import ProblemError

MOVED_BYTES_MIN: Final = 1 << 10
"""Values below this size stay in the request, because replacing them with a reference would save little."""
UPLOADS_AT_ONCE: Final = 8
_VALUES: Final = ("task_data", "value", "result", "checkpoint")
"""The request fields that hold a user's value. The SDK downloads such a value again when it is read."""
_OBJECTS: Final = ("task", "put", "submit")
_LISTS: Final = ("tasks", "then", "else")


def is_too_large_for_proxy(error: BaseException) -> bool:
    return isinstance(error, ProblemError) and error.code == "proxy_too_large"


async def send_fitted[T](
    send: Callable[[Mapping[str, Any]], Awaitable[T]], wire: Mapping[str, Any], blobs: Callable[[], BlobAccess]
) -> T:
    """Sends a request body, and retries with smaller forms of it while a proxy rejects it as too large.

    Raises:
        ProblemError: With the code `proxy_too_large`, if there is no value left to move into a blob.
    """
    while True:
        try:
            return await send(wire)
        except ProblemError as error:
            if not is_too_large_for_proxy(error) or (smaller := await shrink(blobs(), wire)) is None:
                raise
            wire = smaller


async def shrink(blobs: BlobAccess, wire: Mapping[str, Any]) -> dict[str, Any] | None:
    """Returns a smaller copy of a request body, or None if it has no large values.

    The largest values, about half of the total bytes, are uploaded as blobs and replaced by references.
    """
    holders: list[dict[str, Any]] = []
    copy = _copy(wire, holders)
    values = [(encode(holder[name], name), holder, name) for holder in holders for name in _VALUES if name in holder]
    values = sorted((value for value in values if len(value[0]) >= MOVED_BYTES_MIN), key=lambda value: -len(value[0]))
    if not values:
        return None
    chosen = []
    bytes_left = sum(len(raw) for raw, _, _ in values) // 2
    for value in values:
        if bytes_left > 0:
            chosen.append(value)
            bytes_left -= len(value[0])
    saved_bytes = 0
    for first in range(0, len(chosen), UPLOADS_AT_ONCE):
        group = chosen[first : first + UPLOADS_AT_ONCE]
        references = await asyncio.gather(*(offload(blobs, raw, name, 0) for raw, _, name in group))
        for (raw, holder, name), reference in zip(group, references, strict=True):
            holder[name] = orjson.Fragment(reference)
            saved_bytes += len(raw) - len(reference)
    # Give up if little was saved. That happens when a value consists mostly of blob references, because the reference that
    # replaces it has to list all of them.
    return copy if saved_bytes >= MOVED_BYTES_MIN // 2 else None


def _copy(wire: Mapping[str, Any], holders: list[dict[str, Any]]) -> dict[str, Any]:
    """Copies the objects of a body that may hold values, and adds each copy to `holders`."""
    holders.append(copy := dict(wire))
    for name in _OBJECTS:
        if isinstance(copy.get(name), Mapping):
            copy[name] = _copy(copy[name], holders)
    for name in _LISTS:
        if isinstance(copy.get(name), list | tuple):
            copy[name] = [_copy(item, holders) if isinstance(item, Mapping) else item for item in copy[name]]
    return copy
