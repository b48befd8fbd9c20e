"""Rejects the fields of a submitted task that would otherwise be ignored.

Each way to create a task declares the fields that it applies, so a new field of `TaskSubmit` is rejected until code applies it.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from typing import Final

from msgspec import UNSET

from taskquorum.errors import InvalidError
from taskquorum_server.features.tasks.schema import TaskSubmit

ONLY_ON_TURNS: Final = {
    name: f"a graph or a child task cannot set {name}. Submit a single task as the turn, and let it await the others"
    for name in ("session", "when_busy", "session_title")
}


class AppliedFields:
    """The fields of `TaskSubmit` that one way to create a task applies.

    Args:
        names: The names of the applied fields.
        message: The error message for any other field. `{name}` is replaced with the field's name.
        messages: More specific error messages, by field name.
    """

    def __init__(self, names: Collection[str], message: str, messages: Mapping[str, str] | None = None) -> None:
        defaults = TaskSubmit("")
        self._others = [
            (name, getattr(defaults, name), (messages or {}).get(name) or message.format(name=name))
            for name in TaskSubmit.__struct_fields__
            if name not in names
        ]

    def rejected(self, task: TaskSubmit, base: str) -> Iterator[tuple[str, str]]:
        """Yields the JSON pointer and the error message of each field that is set but not applied.

        A field that has its default value or is an empty list does not count as set.
        """
        for name, default, message in self._others:
            if getattr(task, name) not in (UNSET, default, []):
                yield f"{base}/{name}", message

    def check(self, task: TaskSubmit, base: str) -> None:
        """Raises InvalidError for the first field that is set but not applied."""
        for pointer, message in self.rejected(task, base):
            raise InvalidError(message, field=pointer)
