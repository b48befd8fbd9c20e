"""Copies the arguments of a step for people to read, if `record_inputs` is on. A replay never uses the copy.

The copy is plain JSON of limited size, without credentials. A small one is stored in the step's notes. A larger one is the result
of an extra journal row inside the step, because notes are limited to 2 KiB.
"""

from __future__ import annotations

import contextlib
import contextvars
import dataclasses
import inspect
import math
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from itertools import islice
from pathlib import PurePath
from typing import Any, Final, NamedTuple
from uuid import UUID

import orjson

from taskquorum.common.blob import Blob
from taskquorum.common.json_values import printable
from taskquorum.common.secret_values import is_secret_input, known_secrets, masked

INPUT_BYTES_MAX: Final = 64 << 10
INLINE_BYTES_MAX: Final = 1_000
ROWS_MAX: Final = 1_000
"""Maximum number of extra rows in one task, so that inputs take only a small part of the task's limit of 10,000 steps."""
JOURNAL_BYTES_MAX: Final = 16 << 20
"""No extra row is added to a journal of this size, which leaves the rest of its 64 MiB to results."""

_LIMITS: Final = (
    (INPUT_BYTES_MAX, 2_000, 20),
    (8_000, 200, 12),
    (1_000, 50, 8),
    (200, 20, 8),
    (200, 20, 6),
    (60, 6, 3),
    (40, 3, 2),
)
"""The limits on characters in a string, items in a container and depth. They are tried in order until the copy fits."""
_OVERLAP: Final = 4_096
"""Characters beyond a cut that are still searched for keys, so that the cut does not leave the first half of one."""

chosen: contextvars.ContextVar[bool | None] = contextvars.ContextVar("taskquorum_record_inputs", default=None)
"""The setting of the enclosing `ctx.record_inputs` block, or None to use the setting of the task type."""


class RecordedInput(NamedTuple):
    text: bytes
    is_cut: bool


class _TooLarge(BaseException):
    """Aborts a copy that cannot fit. It is not an `Exception`, so the guard against faulty user objects does not catch it."""


@contextlib.contextmanager
def choosing(is_on: bool | None) -> Iterator[None]:
    """Turns recording on or off for the calls in a `with` block. None changes nothing."""
    outer = chosen.get()
    chosen.set(outer if is_on is None else is_on)
    try:
        yield
    finally:
        chosen.set(outer)


def of_call(function: Callable[..., Any], arguments: tuple[Any, ...], keywords: Mapping[str, Any]) -> RecordedInput | None:
    """Copies the arguments of a call. A callable class can choose the values with a method `inputs_to_record`."""
    if choose := getattr(type(function), "inputs_to_record", None):
        return of_values(choose(function))
    parameters: list[str] = []
    with contextlib.suppress(TypeError, ValueError):  # Some built-in functions have no signature.
        parameters = list(inspect.signature(function).parameters)
    shown = ["***" if is_secret_input(name, one) else one for name, one in zip(parameters, arguments, strict=False)]
    given = {"args": [*shown, *arguments[len(shown) :]], "kwargs": keywords}
    return of_values({name: part for name, part in given.items() if part})


def of_values(values: Mapping[str, Any]) -> RecordedInput | None:
    """Copies named values, and shortens them until they fit. Returns None if there is nothing to record."""
    for limits in _LIMITS if values else ():
        copier = _Copier(*limits)
        with contextlib.suppress(_TooLarge):
            if len(text := orjson.dumps(copier.copy(values, 0))) <= INPUT_BYTES_MAX:
                return RecordedInput(text, copier.is_cut)
    return None


class _Copier:
    def __init__(self, characters: int, items: int, depth: int) -> None:
        self.is_cut = False
        self._characters = characters
        self._items = items
        self._depth = depth
        self._room = INPUT_BYTES_MAX
        self._secrets = known_secrets()

    def copy(self, value: Any, depth: int) -> Any:
        self._room -= 2
        if self._room < 0:
            raise _TooLarge
        try:
            return self._copy(value, depth)
        except Exception:  # noqa: BLE001 — reading an object runs code of the user's own classes.
            return f"<{type(value).__name__}>"

    def _copy(self, value: Any, depth: int) -> Any:
        if isinstance(value, Enum):
            return self.copy(value.value, depth)
        if value is None or isinstance(value, bool):
            return value
        if isinstance(value, int):
            return int(value) if abs(value) < 1 << 63 else self._text(str(value))
        if isinstance(value, float):
            return float(value) if math.isfinite(value) else str(value)
        if isinstance(value, str | Decimal | UUID | PurePath | date | time | timedelta):
            return self._text(str(value))
        if isinstance(value, bytes | bytearray | memoryview):
            return f"<{len(value)} bytes>"
        if isinstance(value, Blob):
            return f"<Blob {value.sha256}>"
        fields = _fields(value)
        if fields is None and not isinstance(value, list | tuple | set | frozenset | deque):
            return f"<{type(value).__name__}>"  # The `repr` of a client may contain its key.
        if depth >= self._depth:
            self.is_cut = True
            return "…"
        more = len(value if fields is None else fields) - self._items
        self.is_cut |= more > 0
        if fields is None:
            items = list(value)
            if more > 0:  # Keep both ends, because the newest messages of a conversation come last.
                items[self._items // 2 : self._items // 2 + more] = [f"… {more} more"]
            return [self.copy(one, depth + 1) for one in items]
        copied = {
            self._text(str(name)): "***" if is_secret_input(str(name), one) else self.copy(one, depth + 1)
            for name, one in islice(fields.items(), self._items)
        }
        return copied | ({"…": f"{more} more"} if more > 0 else {})

    def _text(self, text: str) -> str:
        self.is_cut |= len(text) > self._characters
        self._room -= min(len(text), self._characters)
        if self._room < 0:
            raise _TooLarge
        if len(text) > self._characters:
            return printable(masked(text[: self._characters + _OVERLAP], self._secrets)[: self._characters] + "…", 1 << 20)
        return printable(masked(text, self._secrets), 1 << 20)


def _fields(value: Any) -> Mapping[Any, Any] | None:
    """Returns the fields of a mapping, a dataclass or a model, except for those that are hidden from `repr`."""
    kind = type(value)
    if isinstance(value, Mapping):
        return value
    if dataclasses.is_dataclass(kind):
        names = [field.name for field in dataclasses.fields(kind) if field.repr]
    elif hasattr(kind, "__pydantic_fields__"):
        names = [name for name, field in kind.__pydantic_fields__.items() if field.repr]
    elif hasattr(kind, "__attrs_attrs__"):
        names = [field.name for field in kind.__attrs_attrs__ if field.repr]
    elif (names := getattr(kind, "__struct_fields__", None) or getattr(kind, "_fields", [])) == []:
        return None
    return {name: getattr(value, name, None) for name in names}
