"""Computes a fingerprint of a durable call's inputs, so that a replay can check whether a record belongs to the call.

A fingerprint covers plain data, dataclasses, models and the immutable values that a closure captures. Clients and other objects
are left out, because they differ in every attempt. Fingerprints are stored, so changes to this file must not change the digests
of existing inputs.
"""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import re
import types
from collections import deque
from collections.abc import Callable
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from fractions import Fraction
from hashlib import blake2b
from pathlib import PurePath
from typing import Any, Final, NamedTuple
from uuid import UUID

import orjson

from taskquorum.agent.runtime.interpreter import assigned_cells
from taskquorum.agent.step_inputs.stable_values import defaults_of, fields_at_default, with_plain_exponents
from taskquorum.client.task import DefaultPriority
from taskquorum.common.non_finite import has_non_finite

_OPTIONS: Final = orjson.OPT_SORT_KEYS | orjson.OPT_NON_STR_KEYS | orjson.OPT_PASSTHROUGH_DATACLASS | orjson.OPT_SERIALIZE_NUMPY
_SHOWN_AS_TEXT: Final = (Decimal, Fraction, complex, PurePath, timedelta, range, date, time, UUID)
_IMMUTABLE: Final = (str, int, float, bytes, Enum, *_SHOWN_AS_TEXT)
_DEPTH_MAX: Final = 60
_VOLATILE: Final = re.compile(
    rb"[0-9a-f]{8}-?[0-9a-f]{4}-?[0-9a-f]{4}-?[0-9a-f]{4}-?[0-9a-f]{12}"
    rb"|\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d(?:\.\d+)?|\b[12]\d{9,18}(?:\.\d+)?\b|\d+\.\d{6,}"
)
"""Matches UUIDs, timestamps and long decimal fractions, which typically come from clocks and random numbers."""
_AS_ZEROS: Final = bytes.maketrans(b"123456789abcdef.-", b"0" * 17)
_VOLATILE_CHARACTERS: Final = re.compile(rb"[0-9a-f.T :-]*.?", re.DOTALL)
new_hash: Final = functools.partial(blake2b, digest_size=8)


_DEFAULTS_MAX: Final = 48
_MARK_LENGTH: Final = 4


class Stable(NamedTuple):
    """A digest of inputs without the fields that have their default values."""

    digest: str
    defaults: str = ""
    """Short digests of the omitted fields with their values, and of the names of the classes."""

    def fits(self, other: Stable) -> bool:
        """Returns whether two equal digests stand for the same inputs. Fields may be added or removed, but not changed."""
        own, others = (set(re.findall("." * _MARK_LENGTH, one.defaults)) for one in (self, other))
        return own <= others or others <= own


class Inputs:
    """The inputs of one call, as they were at the moment of the call."""

    __slots__ = ("_is_plain", "is_json", "left_out", "text", "values")

    def __init__(self, values: Any, function: Callable[..., Any] | None = None) -> None:
        self.left_out: list[Any] = []
        """The objects, such as clients, that were left out of the hash of the inputs."""
        if function is not None:
            values = (values, self._captured(function))
        self.values = values
        self._is_plain = True
        text = self._json(values)
        self.is_json = text is not None
        self.text = text or self._written(values, frozenset()).encode(errors="backslashreplace")

    @property
    def fingerprint(self) -> str:
        return _digest(self.text)

    def shape(self, digest: Callable[[bytes], str]) -> str:
        """Returns a digest that is equal for inputs which differ only in UUIDs and timestamps."""
        return digest(without_volatile(self.text))

    @property
    def may_have_stable(self) -> bool:
        return not self._is_plain or with_plain_exponents(self.text) != self.text

    @property
    def stable(self) -> Stable | None:
        """A second digest that ordinary upgrades do not change. It is None if it would equal the fingerprint."""
        if self._is_plain:
            text = with_plain_exponents(self.text)
            defaults = ""
        else:
            lean = LeanInputs(self.values, set(), [])
            text = lean.text
            defaults = lean.defaults
        return None if text == self.text else Stable(_digest(text), defaults)

    def _json(self, values: Any) -> bytes | None:
        """Returns the values as canonical JSON, or None if JSON cannot represent them exactly."""
        opened = [values]

        def open_object(value: Any) -> Any:
            opened.append(self._plain(value))
            return opened[-1]

        try:
            text = orjson.dumps(values, default=open_object, option=_OPTIONS)
        except TypeError:  # The values contain huge integers, unpaired surrogates, unusual keys or cycles.
            return None
        return None if b"null" in text and has_non_finite(opened) else text

    def _captured(self, function: Any) -> list[Any]:
        """Returns the values that the function has captured and that belong in the fingerprint.

        Lists and dictionaries in a closure are left out, because the steps themselves often change them.
        """
        if isinstance(function, functools.partial):
            return [function.args, function.keywords, self._captured(function.func)]
        if type(function) is not types.FunctionType:
            if (owner := getattr(function, "__self__", None)) is not None:
                self.left_out.append(owner)
            return []
        if "<" not in function.__code__.co_qualname:
            return []
        # A default value, as in `lambda page=page: ...`, is effectively an argument.
        values = [*(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).values()]
        if function.__closure__:
            # A variable that the function assigns is an output, such as a call counter, rather than an input.
            assigned = assigned_cells(function.__code__)
            for name, cell in zip(function.__code__.co_freevars, function.__closure__, strict=True):
                if name not in assigned:
                    with contextlib.suppress(ValueError):  # The closure variable has not been assigned yet.
                        values.append(cell.cell_contents)
        covered = []
        for value in values:
            if _is_immutable(value):
                covered.append(value)
            elif value is not None:
                self.left_out.append(value)
        return covered

    def _plain(self, value: Any) -> Any:
        kind = type(value)
        self._is_plain &= not (isinstance(value, set | frozenset) or defaults_of(value.__class__))
        if isinstance(value, bytes | bytearray | memoryview):
            return _digest(bytes(value))
        if isinstance(value, set | frozenset):
            return sorted(Inputs(one).fingerprint for one in value)
        if isinstance(value, tuple | deque):
            return list(value)
        if isinstance(value, float):
            return float(value)
        if isinstance(value, _SHOWN_AS_TEXT):
            return str(value)
        if isinstance(value, BaseException):
            return kind.__name__
        if isinstance(value, functools.partial):
            return self._captured(value)
        if dataclasses.is_dataclass(kind):
            return {field.name: getattr(value, field.name, None) for field in dataclasses.fields(value)}
        if hasattr(kind, "__struct_fields__"):
            return {name: getattr(value, name) for name in kind.__struct_fields__}
        if hasattr(kind, "__attrs_attrs__"):
            return {field.name: getattr(value, field.name, None) for field in kind.__attrs_attrs__}
        if hasattr(kind, "__pydantic_validator__"):
            fields = {name: one for name, one in vars(value).items() if name in kind.model_fields}
            return fields | (value.model_extra or {})
        if kind.__module__ == "numpy" and hasattr(kind, "tolist"):
            return value.tolist()
        self.left_out.append(value)
        return "<object>"

    def _written(self, value: Any, outer: frozenset[int]) -> str:
        if value is None or (isinstance(value, str | float | Enum) and value is not DefaultPriority.INHERITED):
            return repr(value)
        if isinstance(value, int):
            return hex(value)
        if id(value) in outer or len(outer) > _DEPTH_MAX:
            return "..."
        outer |= {id(value)}
        if isinstance(value, dict):
            return str(sorted(f"{self._written(key, outer)}:{self._written(one, outer)}" for key, one in value.items()))
        if isinstance(value, list):
            return f"[{','.join(self._written(one, outer) for one in value)}]"
        return _digest(self._written(self._plain(value), outer).encode(errors="backslashreplace"))


class LeanInputs(Inputs):
    """The inputs of a call without the fields that have their default values."""

    __slots__ = ("_classes", "_omitted")

    def __init__(self, values: Any, omitted: set[bytes], classes: list[str]) -> None:
        self._omitted = omitted
        self._classes = classes
        super().__init__(values)
        self.text = with_plain_exponents(self.text)

    @property
    def defaults(self) -> str:
        return marks_of_defaults(self._classes, self._omitted)

    def _plain(self, value: Any) -> Any:
        if isinstance(value, set | frozenset):
            return sorted(LeanInputs(one, self._omitted, []).fingerprint for one in value)
        plain = super()._plain(value)
        if type(plain) is dict:
            self._classes.append(type(value).__name__)
            for name in fields_at_default(value):
                default = plain.pop(name, None)
                self._omitted.add(name.encode() + (b"" if default is None else LeanInputs(default, self._omitted, []).text))
        return plain


def marks_of_defaults(classes: list[str], omitted: set[bytes]) -> str:
    # The classes count because two of them may differ only in a default, such as `kind="approve"` and `kind="reject"`.
    parts = [" ".join(classes).encode(), *sorted(omitted)] if omitted else []
    if len(parts) > _DEFAULTS_MAX:
        parts = [b"".join(parts)]
    return "".join(_digest(part)[:_MARK_LENGTH] for part in parts)


def without_volatile(text: bytes) -> bytes:
    """Removes the matches of `_VOLATILE`. The pattern is slow, so it runs only from eight characters that can begin a match."""
    zeros = text.translate(_AS_ZEROS)
    kept = []
    done = 0
    end = 0
    while (start := zeros.find(b"00000000", end)) >= 0 and (stretch := _VOLATILE_CHARACTERS.match(text, start)):
        for found in _VOLATILE.finditer(text, start, end := stretch.end()):
            kept.append(text[done : found.start()])
            done = found.end()
    return b"".join([*kept, text[done:]])


def _digest(text: bytes) -> str:
    return new_hash(text).hexdigest()


def _is_immutable(value: Any) -> bool:
    if isinstance(value, tuple | frozenset):
        return all(one is None or _is_immutable(one) for one in value)
    return isinstance(value, _IMMUTABLE) or getattr(getattr(type(value), "__dataclass_params__", None), "frozen", False)
