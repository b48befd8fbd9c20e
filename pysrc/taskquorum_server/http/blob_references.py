"""Translates blob references between a client's JSON and the stored JSON (invariants.md: text-is-no-reference).

A reference is an object with a field whose value is the blob's SHA-256. The client chooses that field's name in the
`Taskquorum-Blob-Member` header, like a multipart boundary, so user data never needs escaping. Without the header, a request
contains no references, and responses show references as `$blob`.

Only `declared` and `kept` write the stored form of a reference (`codec::blob`), and that form never appears in a response.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

from taskquorum.errors import MalformedError
from taskquorum_server._native import BLOB_REFERENCE
from taskquorum_server.process.turns import paced

SHOWN_NAME: Final = b'"$blob"'
_HEADER: Final = "taskquorum-blob-member"
_NAME: Final = re.compile(r"\$[\w-]{1,63}", re.ASCII)
_STORED: Final = BLOB_REFERENCE.encode()
_STORED_NAME: Final = _STORED.split(b'"')[1]
# If user data has a field with the name that marks stored blob references, it is escaped by appending `~`. A JSON escape sequence
# would not work, because it is lost when a template's JSON is decoded and encoded again.
_USERS_MEMBER: Final = re.compile(rb'%b(?=~*"\s*:)' % re.escape(_STORED_NAME))
_ESCAPED_MEMBER: Final = re.compile(rb'%b~(?=~*"\s*:)' % re.escape(_STORED_NAME))
_STORED_HASH: Final = re.compile(rb'%b([0-9a-f]{64})"' % re.escape(_STORED))
_SHOWN_HASH: Final = re.compile(rb'%b(?<!\\%b)\s*+:\s*+"([0-9a-f]{64})"' % (re.escape(SHOWN_NAME), re.escape(SHOWN_NAME)))


def declared(body: bytes, headers: Mapping[str, str]) -> bytes:
    """Converts a request's JSON to its stored form. Raises MalformedError if the header's field name is invalid."""
    if b"$" not in body:
        return body
    member = _member(headers)
    if member is None:
        return _escaped(body)
    # Find the field name, and then check that its opening quote is not escaped. Putting the lookbehind after the name lets the
    # pattern start with literal text, which makes the search fast.
    name = b'"%b"' % re.escape(member)
    between = _split(re.compile(rb'%b(?<!\\%b)\s*+:\s*+"(?=[0-9a-f]{64}")' % (name, name)), body)
    return _STORED.join([_escaped(text) for text in paced(between)])


def kept(edited: bytes, stored: bytes) -> bytes:
    """Turns the `$blob` fields of an edited document back into references, but only to blobs that `stored` refers to."""
    hashes = set(_STORED_HASH.findall(stored))
    if not hashes:
        return edited
    return _SHOWN_HASH.sub(lambda match: b'%b%b"' % (_STORED, match[1]) if match[1] in hashes else match[0], edited)


def shown(body: bytes, headers: Mapping[str, str]) -> bytes:
    """Converts stored JSON to the form that the client with these headers expects."""
    if b"$" not in body or _STORED_NAME not in body:
        return body
    name = headers.get(_HEADER, "")
    body = body.replace(_STORED, b'"%b":"' % (name if _NAME.fullmatch(name) else "$blob").encode())
    return _ESCAPED_MEMBER.sub(_STORED_NAME, body)


def _escaped(text: bytes) -> bytes:
    return (_STORED_NAME + b"~").join(_split(_USERS_MEMBER, text))


def _split(pattern: re.Pattern[bytes], text: bytes) -> list[bytes]:
    """Works like `pattern.split`, but pauses regularly so that other requests can run. A body can have hundreds of thousands of
    matches.
    """
    pieces = []
    end = 0
    for match in paced(pattern.finditer(text)):
        pieces.append(text[end : match.start()])
        end = match.end()
    return [*pieces, text[end:]]


def _member(headers: Mapping[str, str]) -> bytes | None:
    name = headers.get(_HEADER)
    if name is not None and not _NAME.fullmatch(name):
        raise MalformedError(
            f"Taskquorum-Blob-Member must be `$` followed by 1 to 63 letters, digits, `_` or `-`, got {name[:100]!r}",
            field="Taskquorum-Blob-Member",
        )
    return None if name is None else name.encode()
