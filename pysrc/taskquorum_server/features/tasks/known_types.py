"""Suggests a correction for a task type that no agent handles, with a bounded amount of work."""

from __future__ import annotations

from bisect import bisect
from collections.abc import Iterable
from difflib import get_close_matches
from typing import Final

TYPES_SHOWN_MAX: Final = 8
NEIGHBOURS: Final = 24
"""To suggest a correction, an unknown task type is only compared with this many known types before and after it in sorted order.
The same is done with all names spelled backwards, because a typo leaves either the start or the end of a name intact.
"""
COMPARISONS_MAX: Final = 200
"""Limits the work spent on "did you mean" suggestions. After this many name comparisons, a hint just lists some known task types.
"""


class TaskTypes:
    """The task types that agents handle. Empty if they are unknown, or if some agent handles every type."""

    def __init__(self, names: Iterable[str] = ()) -> None:
        self.names = frozenset(names)
        self._sorted: tuple[list[str], list[str]] | None = None
        self._hints: dict[str, str] = {}
        self._comparisons = 0

    def hint(self, task_type: str) -> str:
        """Returns a hint for an unknown task type: the closest known type, or a list of known types."""
        if task_type in self._hints:
            return self._hints[task_type]
        if self._sorted is None:
            self._sorted = sorted(self.names), sorted(name[::-1] for name in self.names)
        forwards, backwards = self._sorted
        hint = f"start an agent for it, or use one of {', '.join(forwards[:TYPES_SHOWN_MAX])}"
        if self._comparisons < COMPARISONS_MAX:
            candidates = {*_around(forwards, task_type), *(name[::-1] for name in _around(backwards, task_type[::-1]))}
            self._comparisons += len(candidates)
            near = get_close_matches(task_type, candidates, 1)
            hint = self._hints[task_type] = f"did you mean {near[0]!r}?" if near else hint
        return hint


def _around(names: list[str], name: str) -> list[str]:
    first = max(0, min(bisect(names, name) - NEIGHBOURS, len(names) - 2 * NEIGHBOURS))
    return names[first : first + 2 * NEIGHBOURS]
