"""Values too large for the log go into blobs, and come back from them: the claim check of messaging systems.

What always holds: a value that fits is sent as it is, so agents and servers of older releases get what they always got; the same
value gives the same blob in every process, so a repeated request is the same request.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from hashlib import blake2b
from typing import Any, Final, Protocol

import orjson

from taskquorum.common.blob import MEMBER_BYTES, Blob, OffloadedValue, revived
from taskquorum.common.json_values import TooLargeError, decode, encode, encode_bounded
from taskquorum.common.protocol import BODY_BYTES_MAX, OFFLOADED_BYTES_MAX, PAYLOAD_BYTES_MAX
from taskquorum.errors import NotFoundError

LOADED_BYTES_MAX: Final = 1 << 30
"""Of all blobs that one value is made of: a few references must not fill an agent's memory."""

Source = bytes | bytearray | memoryview | str | os.PathLike[str]
"""Bytes, or the path of a file."""


class BlobAccess(Protocol):
    """The blobs of one tenant."""

    async def upload(self, source: Source) -> Blob: ...

    async def download(self, blob: Blob, path: str | os.PathLike[str]) -> None: ...

    async def read(self, blob: Blob, bytes_max: int | None = None) -> bytes:
        """Raises TooLargeError."""


async def offload(blobs: BlobAccess, raw: bytes, what: str, inline_bytes_max: int = PAYLOAD_BYTES_MAX) -> bytes:
    """The JSON itself if it fits, else a reference to it. Raises TooLargeError."""
    if len(raw) <= inline_bytes_max:
        return raw
    if len(raw) > OFFLOADED_BYTES_MAX:
        raise TooLargeError(what, len(raw), OFFLOADED_BYTES_MAX)
    content, member = raw, ""
    holds: tuple[Blob, ...] = ()
    if MEMBER_BYTES in raw:
        # A name that the value cannot contain, and that is not this process's own.
        member = f"$blob-{blake2b(raw.replace(MEMBER_BYTES, b''), digest_size=8).hexdigest()}"
        content, holds = raw.replace(MEMBER_BYTES, member.encode()), tuple(dict.fromkeys(_blobs_in(decode(raw))))
    try:
        return encode_bounded(OffloadedValue(await blobs.upload(content), member, holds), what)
    except NotFoundError as error:
        if error.code == "unknown_blob":
            raise
        raise TooLargeError(what, len(raw), PAYLOAD_BYTES_MAX) from error  # The server is of a release without blobs.


async def offload_member(blobs: BlobAccess, holder: Mapping[str, Any], name: str, bytes_max: int) -> Mapping[str, Any]:
    """An object of a request with a reference in place of one member's value, if that is too large."""
    if name not in holder:
        return holder
    return {**holder, name: orjson.Fragment(await offload(blobs, encode(holder[name], name), name, bytes_max))}


async def offload_tasks(blobs: BlobAccess, wire: Mapping[str, Any]) -> Mapping[str, Any]:
    """A task or a graph as the API takes it, without data that is too large. A task alone has its limit as a whole."""
    if "tasks" in wire:
        return {**wire, "tasks": [await offload_member(blobs, task, "task_data", PAYLOAD_BYTES_MAX) for task in wire["tasks"]]}
    rest = len(encode({**wire, "task_data": 0}, "task")) - 1
    return await offload_member(blobs, wire, "task_data", max(BODY_BYTES_MAX - rest, 0))


async def load(blobs: BlobAccess, value: Any) -> Any:
    """The value with what was offloaded in its place again. Raises TooLargeError, and ValueError for a blob that is no JSON."""
    left = LOADED_BYTES_MAX

    async def loaded(part: Any) -> Any:
        nonlocal left
        if isinstance(part, OffloadedValue):
            if left <= 0:
                raise TooLargeError("value", LOADED_BYTES_MAX - left + 1, LOADED_BYTES_MAX)
            raw = await blobs.read(part, min(left, OFFLOADED_BYTES_MAX))
            left -= max(len(raw), PAYLOAD_BYTES_MAX)
            if not part.holds:
                return decode(raw)
            part = revived(decode(raw), part.member, {held.sha256: held for held in part.holds})
        if not any(isinstance(blob, OffloadedValue) for blob in _blobs_in(part)):
            return part
        if isinstance(part, dict):
            return {name: await loaded(item) for name, item in part.items()}
        return [await loaded(item) for item in part] if isinstance(part, list) else await loaded(part)

    return await loaded(value)


def _blobs_in(value: Any) -> Iterator[Blob]:
    parts = [value]
    while parts:
        if isinstance(part := parts.pop(), Blob):
            yield part
        elif isinstance(part, dict | list):
            parts.extend(part.values() if isinstance(part, dict) else part)
