"""Prepares a prompt's files for the APIs that take only text, images and PDF documents."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from taskquorum.common.json_errors import utf8
from taskquorum.integrations.chat.memory import File
from taskquorum.integrations.chat.records import Json

PDF: Final = "application/pdf"
PDF_NAME: Final = "attachment.pdf"
_OTHER_TEXT_TYPES: Final = ("application/json", "application/xml", "application/yaml", "application/x-yaml")


def user_content(content: list[str | File], text_type: str, of_file: Callable[[File], Json]) -> Any:
    """Returns the content of a user's message. `of_file` converts an image or a PDF document."""
    if len(content) == 1 and isinstance(content[0], str):
        return content[0]
    parts = map(_sendable, content)
    return [{"type": text_type, "text": part} if isinstance(part, str) else of_file(part) for part in parts]


def _sendable(part: str | File) -> str | File:
    if isinstance(part, str) or part.media_type.startswith("image/") or part.media_type == PDF:
        return part
    if part.media_type.startswith("text/") or part.media_type in _OTHER_TEXT_TYPES:
        return f"An attached file of the type {part.media_type}:\n{_text_of(part.data)}"
    raise ValueError(f"a file of the type {part.media_type} cannot be sent to the model. Attach text, an image or a PDF")


def _text_of(data: bytes) -> str:
    try:
        return utf8(data).decode()
    except ValueError:
        return data.decode("cp1252", "replace")  # Excel saves CSV like that.
