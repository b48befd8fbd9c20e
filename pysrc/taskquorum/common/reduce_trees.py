"""The shape of the graph that `map_reduce` generates, which the SDK must know when it cuts a large list itself."""

from __future__ import annotations

from bisect import bisect_right
from typing import Final

FAN_IN: Final = 8
"""Maximum number of results that one reduce task combines."""


def reducers_by_level(parts: int) -> list[int]:
    levels = [-(-parts // FAN_IN)]
    while levels[-1] > 1:
        levels.append(-(-levels[-1] // FAN_IN))
    return levels


def parts_within(tasks: int, width: int, depth: int) -> int:
    """Returns the highest number of map tasks whose graph keeps these limits, or 1 if none does."""

    def is_too_many(parts: int) -> bool:
        levels = reducers_by_level(parts)
        return parts + sum(levels) > tasks or 1 + len(levels) > depth

    return max(1, bisect_right(range(1, width + 1), False, key=is_too_many))
