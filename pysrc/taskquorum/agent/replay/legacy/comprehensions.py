"""Finds the names under which Python 3.11 recorded the calls of a function, because it ran each comprehension as a function."""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from typing import Final

_KINDS: Final = ("<listcomp>", "<setcomp>", "<dictcomp>")
_DEPTH_MAX: Final = 3
_NESTINGS: Final = [".".join(kinds) for depth in range(1, _DEPTH_MAX + 1) for kinds in itertools.product(_KINDS, repeat=depth)]


def former_names(function: str) -> Iterator[str]:
    """Yields the qualified names of a function's comprehensions, and the function's own names if it is inside one."""
    outer, _, own = function.rpartition(".")
    scope = function if own == "<genexpr>" else f"{function}.<locals>"
    for nesting in _NESTINGS:
        yield f"{scope}.{nesting}"
        if own in ("<lambda>", "<genexpr>"):
            yield f"{outer}.{nesting}.{own}"
