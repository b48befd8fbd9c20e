"""Restores a pickled dataclass that has gained fields since an earlier release pickled it."""

from __future__ import annotations

from dataclasses import MISSING, fields
from typing import Any

Attributes = dict[str, Any]
PickledState = Attributes | tuple[Attributes | None, Attributes]
"""The contents of `__dict__`, which are paired with those of the slots if the class has any."""


def restore_with_defaults(instance: Any, state: PickledState) -> None:
    """Sets the pickled attributes, and gives each field that is not among them its default."""
    in_dict, in_slots = state if isinstance(state, tuple) else (state, {})
    attributes = (in_dict or {}) | in_slots
    for field in fields(instance):
        if field.name in attributes:
            continue
        if field.default is not MISSING:
            attributes[field.name] = field.default
        elif field.default_factory is not MISSING:
            attributes[field.name] = field.default_factory()
    for name, value in attributes.items():
        object.__setattr__(instance, name, value)  # The class may be frozen.
