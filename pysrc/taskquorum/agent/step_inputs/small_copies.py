"""Copies a step's inputs quickly if they are a few plain lists and dictionaries. Most steps leave them unchanged."""

from __future__ import annotations

from collections.abc import Sequence
from types import CellType
from typing import Any, Final

from taskquorum.agent.step_inputs.digests import Value
from taskquorum.agent.step_inputs.object_parts import parts_of
from taskquorum.agent.step_inputs.snapshots import is_identical
from taskquorum.agent.step_inputs.value_walk import ATOMS

PARTS_MAX: Final = 200

type SmallCopies = list[tuple[Any, Any]]
"""Each list, dictionary and captured variable among the inputs, with a shallow copy of its parts."""


def small_copies(values: Sequence[Value]) -> SmallCopies | None:
    """Returns None if the inputs are larger, or include other objects."""
    copies: SmallCopies = [(one.cell, {"": one.value}) for one in values if one.cell is not None]
    parts = [one.value for one in values]
    for part in parts:
        if (kind := type(part)) is dict or kind is list:
            if len(parts) + len(part) > PARTS_MAX:
                return None
            copies.append((part, part.copy()))
            parts += part.values() if kind is dict else part
        elif kind not in ATOMS:
            return None
    return copies


def are_unchanged(copies: SmallCopies) -> bool:
    return all(is_identical(copy, parts_of(value) if type(value) is CellType else value) for value, copy in copies)
