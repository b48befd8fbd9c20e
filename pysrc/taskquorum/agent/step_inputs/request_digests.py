"""Notes a digest of what a step was asked, for steps that a replay matches by something else.

Only `taskquorum rerun` reads the note. It is stored, so changes to this file must not change the digests of existing requests.
"""

from __future__ import annotations

import functools
from collections.abc import Callable
from dataclasses import dataclass, is_dataclass
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from pathlib import PurePath
from types import FunctionType, MemberDescriptorType
from typing import Any, Final
from uuid import UUID

from taskquorum.agent.step_inputs.fingerprint import Inputs

UNKNOWN: Final = "?"
"""Takes the place of the digest of a request that could not be read."""
PARTS_MAX: Final = 5_000
"""The digest of arguments with more parts than this is unknown. Each kilobyte of text counts as a part."""
_DEPTH_MAX: Final = 30
_ATOMS: Final = (type(None), int, float, Enum, Decimal, UUID, date, time, timedelta, PurePath)


@dataclass(frozen=True, slots=True)
class Noted:
    """A value for `match=` that notes a digest of what `request` returns, and leaves the replay to `match`."""

    request: Callable[[], Any]
    match: Any = None

    def digest(self) -> str:
        try:
            return _Request(self.request()).fingerprint
        except Exception:  # noqa: BLE001 — the task does not depend on the note, whatever a foreign object raises.
            return UNKNOWN


def noted(*request: Any, match: Any = None) -> Noted:
    """Works like `match=match`, and notes a digest of these values. They can be any objects of the user's."""
    return Noted(lambda: _Copier().copy(request), match)


def bookkeeping[F: Callable[..., Any]](function: F) -> F:
    """Marks a step's function as the SDK's own. It touches nothing outside the task, so a rerun may call it."""
    vars(function)["is_bookkeeping"] = True
    return function


def is_bookkeeping(function: object) -> bool:
    return getattr(function, "is_bookkeeping", None) is True


class _Request(Inputs):
    __slots__ = ()

    def _plain(self, value: Any) -> Any:
        if isinstance(value, type) and hasattr(value, "model_json_schema"):
            return value.model_json_schema()
        return super()._plain(value)


class _Copier:
    """Copies the data in arguments within a limit. It reads no property, because that could load a row from a database."""

    def __init__(self) -> None:
        self._parts_left = PARTS_MAX

    def copy(self, value: Any, depth: int = 0) -> Any:
        kind = type(value)
        is_text = issubclass(kind, str | bytes)
        self._parts_left -= 1 + (len(value) >> 10 if is_text else 0)
        if self._parts_left < 0 or depth > _DEPTH_MAX:
            raise OverflowError
        if is_text or issubclass(kind, _ATOMS):
            return value
        if issubclass(kind, dict):
            return {str(self.copy(key, depth + 1)): self.copy(part, depth + 1) for key, part in dict.items(value)}
        for container in (list, tuple, set, frozenset):
            if issubclass(kind, container):
                parts = [self.copy(part, depth + 1) for part in container.__iter__(value)]
                return parts if container in (list, tuple) else sorted(parts, key=repr)
        return self.copy(_contents(value), depth + 1)


def _contents(value: Any) -> Any:
    """Returns the data that a function or a record holds. Other objects, such as clients, have none."""
    kind = type(value)
    if kind is functools.partial:
        return [value.func, value.args, value.keywords]
    if kind is FunctionType:
        captured = [cell.cell_contents for cell in value.__closure__ or ()]
        return [value.__defaults__, [one for one in captured if type(one) is not FunctionType]]
    if not is_dataclass(kind) and not hasattr(kind, "__pydantic_validator__"):
        return None
    fields = dict(object.__getattribute__(value, "__dict__")) if kind.__dictoffset__ else {}
    for name in getattr(kind, "__dataclass_fields__", ()):
        if type(slot := getattr(kind, name, None)) is MemberDescriptorType:
            fields[name] = slot.__get__(value)
    return fields
