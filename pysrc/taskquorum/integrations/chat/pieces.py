"""The pieces into which a format takes its items apart, so that a turn can be rebuilt without a provider's own fields."""

from __future__ import annotations

import json
from typing import Any, Final, NamedTuple

_FILE: Final = "(a file)"
_FILE_TYPES: Final = ("image", "image_url", "input_image", "file", "input_file", "document", "audio", "binary")


class Requested(NamedTuple):
    """A tool call. Its arguments may still be JSON text."""

    id: str
    tool: str
    arguments: Any


class Result(NamedTuple):
    id: str
    content: Any


class Kept(NamedTuple):
    """An item that the model has not produced, such as a prompt or a summary. It is sent as it is."""

    item: Any


Piece = str | Requested | Result | Kept
"""A string is a text of the model."""


def parsed(arguments: Any) -> Any:
    """Returns the value of a call's arguments, or the arguments themselves if they are not JSON text."""
    try:
        return json.loads(arguments or "{}")
    except ValueError, TypeError:
        return arguments


def texts_of(content: Any) -> list[Piece]:
    """Returns the texts of a message's content, which is a string or a list of blocks."""
    blocks = content if isinstance(content, list) else [content]
    texts = (block.get("text") if _is_text_block(block) else block for block in blocks)
    return [text for text in texts if isinstance(text, str)]


def text_of_content(content: Any) -> str:
    """Returns a tool's result as text, with a note in place of each file."""
    if isinstance(content, str):
        return content
    if _is_text_block(content):
        return str(content.get("text"))
    if _is_file_block(content):
        return _FILE
    if isinstance(content, list) and any(_is_text_block(block) or _is_file_block(block) for block in content):
        return "\n".join(map(text_of_content, content))
    return json.dumps(content, ensure_ascii=False, default=lambda _: _FILE)


def _is_text_block(value: Any) -> bool:
    return isinstance(value, dict) and value.get("type") in ("text", "input_text", "output_text") and "text" in value


def _is_file_block(value: Any) -> bool:
    return isinstance(value, dict) and (value.get("type") in _FILE_TYPES or value.get("kind") in _FILE_TYPES)
