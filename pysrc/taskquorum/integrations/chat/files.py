"""Keeps a conversation's files in blobs, so that each is stored once. In a record, `{"$file": BLOB}` stands for the bytes."""

from __future__ import annotations

import base64
import binascii
import hashlib
import re
from collections.abc import Awaitable, Callable
from typing import Any, Final, Protocol, TypeGuard

from taskquorum.common.blob import Blob

_FILE: Final = "$file"
_ENCODED_CHARACTERS_MIN: Final = 1_024
_PIECE_CHARACTERS: Final = 64 << 10
_ESCAPE_SIGN: Final = re.compile(rb"%(?=[0-9A-Fa-f]{2})")
_ENCODED: Final = re.compile(r"(?P<prefix>data:[^,]{0,300};base64,|)(?P<content>[A-Za-z0-9+/]+={0,2})")


class BlobStore(Protocol):
    def upload_blob(self, source: bytes, /) -> Awaitable[Blob]: ...
    def read_blob(self, blob: Blob, /) -> Awaitable[bytes]: ...


class Files:
    """Moves the bytes in JSON values into blobs and back. Each file is transferred once."""

    def __init__(self, store: BlobStore) -> None:
        self._store = store
        self._known: dict[str, tuple[Blob, bytes]] = {}

    async def store(self, value: Any) -> Any:
        return await _replaced(value, lambda part: isinstance(part, bytes), self._upload)

    async def store_memory(self, items: list[Any]) -> Any:
        """Also moves long texts in Base64, in which most formats hold a file. `load` restores them exactly."""
        return await _replaced(await self.store(items), lambda part: isinstance(part, str), self._upload_encoded)

    async def load(self, value: Any) -> Any:
        return await _replaced(value, _is_reference, self._download)

    async def _upload(self, content: bytes) -> dict[str, Blob]:
        sha256 = hashlib.sha256(content).hexdigest()
        if sha256 not in self._known:
            self._known[sha256] = await self._store.upload_blob(content), content
        return {_FILE: self._known[sha256][0]}

    async def _upload_encoded(self, text: str) -> Any:
        found = _ENCODED.fullmatch(text) if len(text) >= _ENCODED_CHARACTERS_MIN else None
        if found is None or len(found["content"]) % 4:
            return text
        content = base64.b64decode(found["content"])
        if base64_of(content) != found["content"]:
            return text
        return {**await self._upload(content), "prefix": found["prefix"]}

    async def _download(self, reference: dict[str, Any]) -> bytes | str:
        blob = reference[_FILE]
        if blob.sha256 not in self._known:
            self._known[blob.sha256] = blob, await self._store.read_blob(blob)
        content = self._known[blob.sha256][1]
        return f"{reference['prefix']}{base64_of(content)}" if "prefix" in reference else content


def _is_reference(value: Any) -> bool:
    return isinstance(value, dict) and isinstance(value.get(_FILE), Blob)


async def _replaced(value: Any, is_wanted: Callable[[Any], bool], replace: Callable[[Any], Awaitable[Any]]) -> Any:
    if is_wanted(value):
        return await replace(value)
    if isinstance(value, dict):
        return {name: await _replaced(part, is_wanted, replace) for name, part in value.items()}
    if isinstance(value, list):
        return [await _replaced(part, is_wanted, replace) for part in value]
    return value


def content_of_url(url: Any) -> bytes | None:
    """Returns the bytes of a valid `data:` URL, and None for any other value."""
    if not _is_data_url(url):
        return None
    header, _, text = url.partition(",")
    try:
        return base64.b64decode(text, validate=True) if header.endswith(";base64") else _unescaped(text)
    except ValueError:
        return None


def least_size_of_url(url: object) -> int:
    """Returns a lower bound on the bytes in a `data:` URL without decoding it, and 0 for any other value.

    The result is exact if the URL is correctly encoded.
    """
    if not _is_data_url(url):
        return 0
    comma = url.index(",")
    characters = len(url) - comma - 1
    if url.endswith(";base64", 0, comma):
        padding = url[-2:].count("=")
        return (characters - padding) * 3 // 4
    escapes_max = min(url.count("%", comma), characters // 3)
    return characters - 2 * escapes_max


def _is_data_url(value: Any) -> TypeGuard[str]:
    return isinstance(value, str) and value.startswith("data:") and "," in value


def _unescaped(text: str) -> bytes:
    """Decodes percent escapes in pieces, because replacing them takes many times the text's length in memory."""
    pieces = []
    start = 0
    while start < len(text):
        end = start + _PIECE_CHARACTERS
        cut_escape = text.rfind("%", end - 2, end)
        if cut_escape >= 0:
            end = cut_escape
        pieces.append(_unescaped_piece(text[start:end]))
        start = end
    return b"".join(pieces)


def _unescaped_piece(text: str) -> bytes:
    """Equals `urllib.parse.unquote_to_bytes`, but is several times faster. Quoted-printable has the same escapes with `=`."""
    with_escaped_equals = text.encode().replace(b"=", b"=3D")
    return binascii.a2b_qp(_ESCAPE_SIGN.sub(b"=", with_escaped_equals))


def url_of_content(content: bytes, media_type: str) -> str:
    return f"data:{media_type};base64,{base64_of(content)}"


def base64_of(content: bytes) -> str:
    return base64.b64encode(content).decode()
