"""Checks the chat records that a client appends. Pages and agents would skip a malformed one without a message."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Literal

import msgspec
from msgspec import Raw, Struct

from taskquorum.errors import InvalidError


class _Marked(Struct):
    chat: Literal[1]
    messages: Raw


class _Part(Struct):
    type: str
    text: str = ""


class _Message(Struct):
    role: Literal["user", "assistant", "system"]
    parts: list[_Part]


class _Memory(Struct):
    format: str
    items: list[dict[str, Any]] = []


class _Record(Struct):
    messages: list[_Message]
    memory: _Memory | None = None


def check_records(items: Sequence[Raw]) -> None:
    for position, item in enumerate(items):
        try:
            msgspec.json.decode(item, type=_Marked)
        except msgspec.ValidationError:
            continue
        try:
            msgspec.json.decode(item, type=_Record)
        except msgspec.ValidationError as error:
            example = '{"id": "1", "role": "user", "parts": [{"type": "text", "text": "Hello"}]}'
            detail = f"the chat record is invalid: {error}. A message has the form {example}"
            raise InvalidError(detail, field=f"/append/{position}") from None
