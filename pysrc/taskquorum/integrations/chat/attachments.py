"""Reads a prompt's text files, and prepares its files for the APIs that take only text, images and PDF documents."""

from __future__ import annotations

import codecs
import contextlib
import re
from collections.abc import Callable
from typing import Any, Final, NamedTuple

from taskquorum.common.texts import Errors, decoded
from taskquorum.integrations.chat.records import Json

PDF: Final = "application/pdf"
PDF_NAME: Final = "attachment.pdf"
_OTHER_TEXT_TYPES: Final = ("application/json", "application/xml", "application/yaml", "application/x-yaml")
_CHARSET: Final = re.compile(r';\s*charset="?([\w.:-]{1,50})', re.ASCII | re.IGNORECASE)


class File(NamedTuple):
    data: bytes
    media_type: str


def charset_of(media_type: str) -> str | None:
    """Returns the parameter `charset` of a media type or of the head of a `data:` URL."""
    found = _CHARSET.search(media_type)
    return None if found is None else found[1]


def in_utf8(file: File, errors: Errors = "strict") -> File:
    """Returns a text file as UTF-8, and any other file unchanged. Raises ValueError if the text cannot be read."""
    bare_type = file.media_type.partition(";")[0]
    if not _is_text(bare_type):
        return file
    try:
        data = decoded(file.data, charset_of(file.media_type) or "utf-8", errors).encode()
    except ValueError as error:
        raise ValueError(f"an attached file of the type {bare_type} cannot be read: {error}") from None
    # UTF-8 keeps its byte order mark, because the steps that Pydantic AI has recorded depend on the exact bytes.
    return File(file.data if file.data == codecs.BOM_UTF8 + data else data, bare_type)


def readable(file: File, *, is_from_submit_chat: bool) -> str | File:
    """Like `in_utf8` for a file that is already stored, but returns a note for the model if it cannot be read.

    An error would end a waiting turn, and every later turn that remembers the file.
    """
    try:
        return in_utf8(file)
    except ValueError as error:
        note = f"(Note: {error}.)"
    if is_from_submit_chat:
        # Only 0.8.0 has accepted such a file. It used this code page, and a replay must make the same requests.
        with contextlib.suppress(ValueError):
            return in_utf8(File(file.data, f"{file.media_type};charset=windows-1252"), errors="replace")
    return note


def _is_text(media_type: str) -> bool:
    return media_type.startswith("text/") or media_type in _OTHER_TEXT_TYPES


def user_content(content: list[str | File], text_type: str, of_file: Callable[[File], Json]) -> Any:
    """Returns the content of a user's message. `of_file` converts an image or a PDF document."""
    if len(content) == 1 and isinstance(content[0], str):
        return content[0]
    parts = map(_sendable, content)
    return [{"type": text_type, "text": part} if isinstance(part, str) else of_file(part) for part in parts]


def _sendable(part: str | File) -> str | File:
    if isinstance(part, str) or part.media_type.startswith("image/") or part.media_type == PDF:
        return part
    if _is_text(part.media_type):
        return f"An attached file of the type {part.media_type}:\n{part.data.decode('utf-8-sig')}"
    raise ValueError(f"a file of the type {part.media_type} cannot be sent to the model. Attach text, an image or a PDF")
