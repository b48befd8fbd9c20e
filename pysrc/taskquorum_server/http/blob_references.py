"""References to blobs between a client's JSON and the stored one (invariants.md: text-is-no-reference).

A reference is an object with a member whose value is the blob's SHA-256. Its name is the client's choice, in the header
`Taskquorum-Blob-Member`, as the boundary of a multipart message is: so no text needs an escape. Without the header nothing in a
request is a reference, and answers show references as `$blob`.

What always holds: only `declared` writes the stored spelling (`codec::blob`), and no answer shows it.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

from taskquorum.errors import MalformedError
from taskquorum_server._native import BLOB_REFERENCE

_HEADER: Final = "taskquorum-blob-member"
_NAME: Final = re.compile(r"\$[\w-]{1,63}", re.ASCII)
_STORED: Final = BLOB_REFERENCE.encode()
_STORED_NAME: Final = _STORED.split(b'"')[1]
# A user's own member of that name is stored with one more `~`. An escape of JSON would not outlast a template, which is decoded.
_USERS_MEMBER: Final = re.compile(rb'%b(?=~*"\s*:)' % re.escape(_STORED_NAME))
_ESCAPED_MEMBER: Final = re.compile(rb'%b~(?=~*"\s*:)' % re.escape(_STORED_NAME))


def declared(body: bytes, headers: Mapping[str, str]) -> bytes:
    """A request's JSON as it is stored. Raises MalformedError for a header that is no such name."""
    if b"$" not in body:
        return body
    member = _member(headers)
    if member is None:
        return _escaped(body)
    between = re.split(rb'(?<!\\)"%b"\s*:\s*"(?=[0-9a-f]{64}")' % re.escape(member), body) if member in body else [body]
    return _STORED.join(map(_escaped, between))


def shown(body: bytes, headers: Mapping[str, str]) -> bytes:
    """Stored JSON as the client that sent these headers reads it."""
    if b"$" not in body or _STORED_NAME not in body:
        return body
    name = headers.get(_HEADER, "")
    body = body.replace(_STORED, b'"%b":"' % (name if _NAME.fullmatch(name) else "$blob").encode())
    return _ESCAPED_MEMBER.sub(_STORED_NAME, body)


def _escaped(text: bytes) -> bytes:
    return _USERS_MEMBER.sub(_STORED_NAME + b"~", text)


def _member(headers: Mapping[str, str]) -> bytes | None:
    name = headers.get(_HEADER)
    if name is not None and not _NAME.fullmatch(name):
        raise MalformedError("`$` and 1 to 63 letters, digits, `_` or `-`", field="Taskquorum-Blob-Member")
    return None if name is None else name.encode()
