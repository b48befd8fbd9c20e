"""The options `on=` and `of=` of `@agent.task`."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from typing import Final, Self

KINDS: Final = ("failed", "question", "budget")


@dataclass(frozen=True, slots=True)
class Subscription:
    """The events that start a handler. `task_types` is None if they can come from tasks of any type."""

    kinds: frozenset[str]
    task_types: frozenset[str] | None

    @classmethod
    def of(cls, on: str | Collection[str] | None, of: str | Collection[str] | None) -> Self:
        """Raises ValueError or TypeError if an option is invalid."""
        if on is None:
            raise ValueError("of= limits the events of a handler, so it needs on=. Pass on=['failed'], or remove of=.")
        kinds = _names("on", on)
        if "completed" in kinds:
            raise ValueError("a handler cannot start on 'completed'. Submit a task that depends on the other one instead.")
        if unknown := kinds.difference(KINDS):
            raise ValueError(f"on= takes 'failed', 'question' and 'budget', got {min(unknown)!r:.100}")
        if of is not None and kinds == {"budget"}:
            raise ValueError("of= names task types, and a budget's request has none. Remove of=.")
        return cls(kinds, None if of is None else _names("of", of))

    def covers(self, task_type: str) -> bool:
        return self.task_types is None or task_type in self.task_types


def _names(option: str, given: object) -> frozenset[str]:
    names = [given] if isinstance(given, str) else given
    if not isinstance(names, Collection) or not all(isinstance(name, str) for name in names):
        raise TypeError(f"{option}= must be a list of strings, got {given!r:.100}")
    if not names:
        raise ValueError(f"{option}= is empty, so the handler would never start. Add a name, or remove the option.")
    return frozenset(names)
