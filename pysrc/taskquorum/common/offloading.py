"""Moves values that are too large for the Raft log into blobs, and loads them back (the claim check pattern).

A value that fits is sent unchanged. The same value produces the same blob in every process, so a retried request is
identical to the first one.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from hashlib import blake2b
from typing import Any, Final, Protocol

import orjson

from taskquorum.common.blob import MEMBER_BYTES, ArrayBytes, Blob, OffloadedArray, OffloadedValue, revived
from taskquorum.common.json_values import TooLargeError, decode, encode, encode_bounded
from taskquorum.common.protocol import BODY_BYTES_MAX, OFFLOADED_BYTES_MAX, PAYLOAD_BYTES_MAX

LOADED_BYTES_MAX: Final = 1 << 30
"""Limit on the total size of the blobs loaded for one value, so that a few references cannot exhaust an agent's memory."""

Source = bytes | bytearray | memoryview | str | os.PathLike[str]
"""The content to upload, given as bytes or as the path of a file."""


class BlobAccess(Protocol):
    """Reads and writes the blobs of one tenant."""

    async def upload(self, source: Source) -> Blob: ...

    async def download(self, blob: Blob, path: str | os.PathLike[str]) -> None: ...

    async def read(self, blob: Blob, bytes_max: int | None = None) -> bytes:
        """Returns the blob's content. Raises TooLargeError if it is longer than `bytes_max`."""


async def offload(blobs: BlobAccess, raw: bytes, what: str, inline_bytes_max: int = PAYLOAD_BYTES_MAX) -> bytes:
    """Returns the JSON unchanged if it fits, or else uploads it and returns a reference. Raises TooLargeError."""
    if len(raw) <= inline_bytes_max:
        return raw
    if len(raw) > OFFLOADED_BYTES_MAX:
        raise TooLargeError(what, len(raw), OFFLOADED_BYTES_MAX)
    content = raw
    member = ""
    holds: tuple[Blob, ...] = ()
    if MEMBER_BYTES in raw:
        # The field name that marks blob references is random in each process. Replace it with a name that is derived from the
        # content, so that the same value always produces the same blob.
        member = f"$blob-{blake2b(raw.replace(MEMBER_BYTES, b''), digest_size=8).hexdigest()}"
        content = raw.replace(MEMBER_BYTES, member.encode())
        holds = tuple(dict.fromkeys(blobs_in(decode(raw))))
    return encode_bounded(OffloadedValue(await blobs.upload(content), member, holds), what)


async def offload_member(blobs: BlobAccess, holder: Mapping[str, Any], name: str, bytes_max: int) -> Mapping[str, Any]:
    """Returns a copy of a request object in which the field `name` is replaced by a blob reference if it is too large."""
    if name not in holder:
        return holder
    return {**holder, name: orjson.Fragment(await offload(blobs, encode(holder[name], name), name, bytes_max))}


async def offload_tasks(blobs: BlobAccess, wire: Mapping[str, Any]) -> Mapping[str, Any]:
    """Moves oversized task data in a submit request into blobs. For a single task, the limit applies to the whole request."""
    if "tasks" in wire:
        return {**wire, "tasks": [await offload_member(blobs, task, "task_data", PAYLOAD_BYTES_MAX) for task in wire["tasks"]]}
    rest = len(encode({**wire, "task_data": 0}, "task")) - 1
    return await offload_member(blobs, wire, "task_data", max(BODY_BYTES_MAX - rest, 0))


async def load(blobs: BlobAccess, value: Any) -> Any:
    """Downloads the offloaded parts of a value. Raises TooLargeError, or ValueError if a blob does not contain JSON."""
    left = LOADED_BYTES_MAX

    async def loaded(part: Any) -> Any:
        nonlocal left
        if isinstance(part, OffloadedValue):
            if left <= 0:
                raise TooLargeError("value", LOADED_BYTES_MAX - left + 1, LOADED_BYTES_MAX)
            if isinstance(part, OffloadedArray):
                content = await blobs.read(part, left)
                left -= len(content)
                return ArrayBytes(content)
            raw = await blobs.read(part, min(left, OFFLOADED_BYTES_MAX))
            left -= max(len(raw), PAYLOAD_BYTES_MAX)
            if not part.holds:
                return decode(raw)
            part = revived(decode(raw), part.member, {held.sha256: held for held in part.holds})
        if not any(isinstance(blob, OffloadedValue) for blob in blobs_in(part)):
            return part
        if isinstance(part, dict):
            return {name: await loaded(item) for name, item in part.items()}
        return [await loaded(item) for item in part] if isinstance(part, list) else await loaded(part)

    return await loaded(value)


def blobs_in(value: Any) -> Iterator[Blob]:
    """Yields the blobs that a decoded JSON value refers to."""
    parts = [value]
    while parts:
        if isinstance(part := parts.pop(), Blob):
            yield part
        elif isinstance(part, dict | list):
            parts.extend(part.values() if isinstance(part, dict) else part)
