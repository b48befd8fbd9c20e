"""Finds the NaNs and infinities in a value, which JSON encoders replace with null."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from enum import Enum
from math import isfinite
from typing import Any, Final

from taskquorum.common.imported import imported

_ARRAYS: Final = (list, tuple, set, frozenset, deque)


def has_non_finite(values: Iterable[Any]) -> bool:
    """Returns whether there is a NaN or an infinity in the values, or in the built-in containers and numpy arrays among them.

    Other objects are not searched. The containers must not be circular.
    """
    numpy = imported("numpy")
    pending = [values]
    for items in pending:
        for item in items:
            kind = type(item)
            if kind is str or item is None or kind is int or kind is bool:
                continue
            if kind is float and isfinite(item):
                continue
            if kind is dict:
                pending.append(item.values())
            elif kind is list:
                pending.append(item)
            elif isinstance(item, float):
                if not isfinite(item):
                    return True
            elif isinstance(item, _ARRAYS):
                pending.append(item)
            elif isinstance(item, dict):
                pending.append(item.values())
            elif isinstance(item, Enum):
                pending.append([item.value])
            elif numpy is not None and isinstance(item, numpy.ndarray | numpy.floating) and item.dtype.kind == "f":  # noqa: SIM102
                if not numpy.isfinite(item).all():
                    return True
    return False


def with_non_finite_of(original: Any, written: Any) -> Any:
    """Returns `written`, the decoded JSON of `original`, with the NaNs and infinities of `original` in place of their nulls."""
    if isinstance(original, Enum):
        original = original.value
    if written is None:
        return original if isinstance(original, float) and not isfinite(original) else None
    if isinstance(written, dict) and isinstance(original, dict):
        if len(written) == len(original) and written.keys() != original.keys():  # Non-string keys have become strings.
            original = dict(zip(written, original.values(), strict=True))
        return {name: with_non_finite_of(original.get(name), item) for name, item in written.items()}
    if isinstance(written, list) and isinstance(original, set | frozenset) and None in written:
        # `original` and `written` come from different copies of the set, so their order may differ.
        lost = (item for item in original if isinstance(item, float) and not isfinite(item) and item not in written)
        return [next(lost, None) if item is None else item for item in written]
    if isinstance(written, list) and isinstance(original, _ARRAYS) and len(written) == len(original):
        return [with_non_finite_of(*pair) for pair in zip(original, written, strict=True)]
    return written
