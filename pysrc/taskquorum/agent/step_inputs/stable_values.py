"""Removes the parts of a value that an ordinary upgrade changes: fields at their defaults, and the format of exponents."""

from __future__ import annotations

import dataclasses
import functools
import re
from collections.abc import Mapping
from typing import Any, Final

_EXPONENT: Final = re.compile(rb"e\+\d+(?:[,\]}]|$)")
_STRING_OR_PLUS: Final = re.compile(rb'("[^"\\]*(?:\\.[^"\\]*)*")|\+')
_CONTAINERS: Final = (list, dict, set, tuple, frozenset)
_NONE: Final = object()


def with_plain_exponents(text: bytes) -> bytes:
    """Rewrites the numbers in JSON from `6.02e+23` to `6.02e23`. Versions of orjson differ in this."""
    return _STRING_OR_PLUS.sub(rb"\1", text) if b"+" in text and _EXPONENT.search(text) else text


def fields_at_default(value: Any) -> list[str]:
    """Returns the names of the fields of a model or dataclass that have their default values. No default factory is called."""
    defaults = defaults_of(value.__class__)
    return [name for name, (default, factory) in defaults.items() if _is_default(getattr(value, name, None), default, factory)]


@functools.lru_cache(maxsize=1_024)
def defaults_of(kind: Any) -> Mapping[str, tuple[Any, Any]]:
    """Returns the default and the default factory of each field. It is empty if the class is not a model or dataclass."""
    if dataclasses.is_dataclass(kind):
        factories = (
            (one, None if one.default_factory is dataclasses.MISSING else one.default_factory) for one in dataclasses.fields(kind)
        )
        return {one.name: (one.default, factory) for one, factory in factories}
    if hasattr(kind, "__pydantic_validator__"):
        return {name: (one.default, one.default_factory) for name, one in kind.model_fields.items()}
    if hasattr(kind, "__attrs_attrs__"):
        return {one.name: (one.default, getattr(one.default, "factory", None)) for one in kind.__attrs_attrs__}
    if hasattr(kind, "__struct_fields__"):
        given = dict(zip(reversed(kind.__struct_fields__), reversed(kind.__struct_defaults__), strict=False))
        return {name: (given.get(name, _NONE), getattr(given.get(name), "factory", None)) for name in kind.__struct_fields__}
    return {}


def _is_default(value: Any, default: Any, factory: Any) -> bool:
    if factory is None:
        try:
            return type(value) is type(default) and (value == default) is True
        except Exception:  # noqa: BLE001 — the comparison of a foreign object, such as a list of arrays, can raise anything.
            return False
    if type(value) in _CONTAINERS:
        return not value
    return factory is type(value) and 0 < len(defaults_of(value.__class__)) == len(fields_at_default(value))
