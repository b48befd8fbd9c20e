"""Reads and writes the parts of Python objects, and converts immutable values to JSON and back."""

from __future__ import annotations

import base64
import contextlib
import enum
import functools
import sys
import types
from collections import Counter, OrderedDict, deque
from collections.abc import Callable
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from fractions import Fraction
from pathlib import Path, PurePosixPath
from typing import Any, Final
from uuid import UUID
from zoneinfo import ZoneInfo

from taskquorum.agent.step_inputs.value_walk import cached_names, is_resource, slots_of

SEQUENCES: Final = (list, deque)
CONTAINERS: Final = (list, deque, set, dict, OrderedDict, Counter, types.SimpleNamespace)
_DATA_CLASS_MARKS: Final = ("__dataclass_fields__", "__pydantic_validator__", "__attrs_attrs__")


def _datetime(fields: list[Any]) -> datetime:
    value = datetime.fromisoformat(fields[0])
    return value.astimezone(ZoneInfo(fields[1])) if fields[1] else value


SCALARS: Final[dict[type, tuple[Callable[[Any], Any], Callable[[Any], Any]]]] = {
    int: (hex, lambda text: int(text, 16)),
    bytes: (lambda one: base64.b64encode(one).decode(), base64.b64decode),
    datetime: (lambda one: [one.isoformat(), getattr(one.tzinfo, "key", None)], _datetime),
    date: (str, date.fromisoformat),
    time: (str, time.fromisoformat),
    timedelta: (lambda one: [one.days, one.seconds, one.microseconds], lambda fields: timedelta(*fields)),
    **{kind: (str, kind) for kind in (float, Decimal, Fraction, UUID, type(Path()), PurePosixPath)},
}
"""The functions that store and load each immutable type that JSON does not hold exactly."""


def is_scalar(value: Any) -> bool:
    return value is None or type(value) in (str, bool) or type(value) in SCALARS or issubclass(type(value), enum.Enum)


@functools.lru_cache(maxsize=1_024)
def is_plain(kind: type) -> bool:
    """Returns whether the objects of a class consist of nothing but their parts, so that they can be built from those."""
    if kind in CONTAINERS:
        return True
    package = kind.__module__.partition(".")[0]
    if package in sys.stdlib_module_names or package == "taskquorum" or is_resource(kind):
        return False
    if any(hasattr(kind, name) for name in ("__del__", "__array__", "get_secret_value")):
        return False
    try:
        object.__new__(kind)
    except TypeError:  # The class keeps some of its state in C.
        return False
    return True


@functools.lru_cache(maxsize=1_024)
def is_data(kind: type) -> bool:
    """Returns whether a class is a container, a dataclass or a model. Any other may be a client, like one that can be closed."""
    if any(callable(getattr(kind, name, None)) for name in ("close", "aclose")):
        return False
    is_container = issubclass(kind, (*CONTAINERS, tuple, frozenset, types.CellType))
    return is_container or any(hasattr(kind, name) for name in _DATA_CLASS_MARKS)


def parts_of(value: Any) -> dict[Any, Any] | None:
    """Returns the items, attributes or captured variables of a value, or None if it cannot be taken apart."""
    kind: Any = type(value)
    if issubclass(kind, dict):
        return dict(value.items())
    if issubclass(kind, (*SEQUENCES, tuple)):
        return dict(enumerate(value))
    if issubclass(kind, set | frozenset):
        return dict.fromkeys(value)
    parts = {}
    if kind is types.FunctionType:
        for name, cell in cells_of(value).items():
            with contextlib.suppress(ValueError):  # The variable has not been assigned yet.
                parts[name] = cell.cell_contents
        return parts
    if kind is types.CellType:
        with contextlib.suppress(ValueError):  # The variable has not been assigned yet.
            parts[""] = value.cell_contents
        return parts
    if kind is types.MethodType:
        return {"self": value.__self__}
    if not is_plain(kind):
        return None
    if kind.__dictoffset__:
        parts = {name: one for name, one in list(vars(value).items()) if name not in cached_names(kind)}
    for name, slot in _all_slots(kind).items():
        with contextlib.suppress(AttributeError):
            parts[name] = slot.__get__(value)
    return parts


def cells_of(function: types.FunctionType) -> dict[str, types.CellType]:
    return dict(zip(function.__code__.co_freevars, function.__closure__ or (), strict=True))


def set_part(value: Any, key: Any, part: Any) -> None:
    """Sets a part without calling the object's validators. A sequence grows by one item if `key` is its length."""
    if isinstance(value, SEQUENCES) and key == len(value):
        value.append(part)
    elif isinstance(value, list | deque | dict):
        value[key] = part
    elif isinstance(value, set):
        value.add(key)
    elif isinstance(value, types.FunctionType):
        cells_of(value)[key].cell_contents = part
    elif isinstance(value, types.CellType):
        value.cell_contents = part
    elif key in _all_slots(value.__class__):
        object.__setattr__(value, key, part)
    else:
        vars(value)[key] = part


def delete_part(value: Any, key: Any) -> None:
    with contextlib.suppress(LookupError, AttributeError):
        if isinstance(value, set):
            value.remove(key)
        elif isinstance(value, list | deque | dict):
            del value[key]
        else:
            object.__delattr__(value, key)


@functools.lru_cache(maxsize=1_024)
def _all_slots(kind: Any) -> dict[str, Any]:
    return dict(slots_of(kind)) | {name: getattr(kind, name) for name in ("__pydantic_fields_set__",) if hasattr(kind, name)}
