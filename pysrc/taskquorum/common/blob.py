"""Defines `Blob`, a reference to stored bytes, and its representation in JSON.

In JSON, a reference is an object with the field `MEMBER`. Each process picks that field's name at random and sends it to the
server in a header, so a user's data can never be mistaken for a reference (invariants.md: text-is-no-reference).
"""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from typing import Any, Final

MEMBER: Final = f"$blob-{os.urandom(8).hex()}"
MEMBER_BYTES: Final = MEMBER.encode()
MEMBER_HEADER: Final = "Taskquorum-Blob-Member"
_SHA256: Final = re.compile(r"[0-9a-f]{64}")


class Blob:
    """A reference to bytes that the cluster stores for as long as some value refers to them (docs/guides/files.md).

    A blob can appear anywhere in a task's data, a result, a step's result, a checkpoint or a key's value.
    """

    __slots__ = ("sha256", "size", "tenant")

    def __init__(self, sha256: str, size: int | None = None, tenant: str | None = None) -> None:
        """Refers to a blob that is already stored. To store a new one, use `upload_blob`.

        Args:
            sha256: The SHA-256 of the content, in hexadecimal.
            size: The size in bytes, if known.
            tenant: The tenant that owns the blob, if known.
        """
        if not _SHA256.fullmatch(sha256.lower()):
            raise ValueError(f"a blob's SHA-256 must be 64 hexadecimal digits, got {sha256!r:.100}")
        self.sha256 = sha256.lower()
        self.size = size
        self.tenant = tenant

    def __eq__(self, other: object) -> bool:
        return type(other) is type(self) and isinstance(other, Blob) and other.sha256 == self.sha256

    def __hash__(self) -> int:
        return hash(self.sha256)

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.sha256!r}, {self.size!r}, {self.tenant!r})"

    @classmethod
    def __get_pydantic_core_schema__(cls, source: Any, handler: Any) -> Any:
        from pydantic_core import core_schema

        written = core_schema.plain_serializer_function_ser_schema(to_wire, when_used="json")
        return core_schema.no_info_plain_validator_function(as_blob, serialization=written)


class OffloadedValue(Blob):
    """A reference to a blob that contains the JSON of a large value.

    That JSON can refer to further blobs, using the field name in `member`. Each of those blobs must also be listed in `holds`.
    The cluster does not read the JSON, so it would otherwise delete them as unused.
    """

    __slots__ = ("holds", "member")

    def __init__(self, blob: Blob, member: str = "", holds: tuple[Blob, ...] = ()) -> None:
        super().__init__(blob.sha256, blob.size, blob.tenant)
        self.member = member
        self.holds = holds


class OffloadedArray(OffloadedValue):
    """A reference to a blob that contains the memory of an array (`arrays.py`)."""

    __slots__ = ()


class ArrayBytes:
    """The memory of an array. In JSON, it is a string in base64."""

    __slots__ = ("content",)

    def __init__(self, content: bytes | memoryview) -> None:
        self.content = content

    def __eq__(self, other: object) -> bool:
        return isinstance(other, ArrayBytes) and other.content == self.content

    def __hash__(self) -> int:
        return len(self.content)


def to_wire(blob: Blob, member: str = MEMBER) -> dict[str, Any]:
    wire: dict[str, Any] = {member: blob.sha256, "bytes": blob.size, "tenant": blob.tenant}
    if isinstance(blob, OffloadedArray):
        wire["array"] = True
    elif isinstance(blob, OffloadedValue):
        wire["json"] = True
        if blob.holds:
            wire |= {"member": blob.member, "holds": [to_wire(held, member) for held in blob.holds]}
    return wire


def as_blob(value: Any) -> Blob:
    """Returns the value as a `Blob`, converting it from JSON if necessary. Raises ValueError for any other value."""
    if isinstance(blob := revived(value), Blob):
        return blob
    raise ValueError(f"expected a Blob from upload_blob(), got {type(value).__name__}")


def revived(value: Any, member: str = MEMBER, known: Mapping[str, Blob] | None = None) -> Any:
    """Replaces the references in decoded JSON with `Blob` objects. With `known`, only the hashes in it are replaced."""
    if type(value) is list:
        return [revived(item, member, known) for item in value]
    if type(value) is not dict:
        return value
    sha256 = value.get(member)
    if not isinstance(sha256, str) or not (_SHA256.fullmatch(sha256) if known is None else sha256 in known):
        return {name: revived(item, member, known) for name, item in value.items()}
    return _from_wire(sha256, value) if known is None else known[sha256]


def _from_wire(sha256: str, wire: Mapping[str, Any]) -> Blob:
    """Parses a blob reference. Invalid fields other than the hash are ignored, because any program may have written them."""
    size, tenant, member, holds = (wire.get(name) for name in ("bytes", "tenant", "member", "holds"))
    blob = Blob(sha256, size if type(size) is int else None, tenant if isinstance(tenant, str) else None)
    if wire.get("array") is True:
        return OffloadedArray(blob)
    if wire.get("json") is not True:
        return blob
    held = tuple(one for one in revived(holds) if isinstance(one, Blob)) if isinstance(holds, list) else ()
    return OffloadedValue(blob, member if isinstance(member, str) else "", held)
