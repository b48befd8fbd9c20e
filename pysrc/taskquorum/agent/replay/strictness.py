"""Decides how strictly a task is replayed. That depends on the agent's option, and on how the task began."""

from __future__ import annotations

from enum import IntEnum

from taskquorum.agent.replay.history import History


class Strictness(IntEnum):
    LENIENT = 0
    """A replay that may be wrong only gets a warning."""
    CALLS = 1
    """A replay fails if it makes other calls. This applies to a task that began leniently, if the agent sets `strict_replay`."""
    FULL = 2
    """A replay also fails if it lacks anything else that the first run had, such as a step's change to a list."""


def strictness_of(option: bool | None, history: History) -> Strictness:
    """`option` is the agent's `strict_replay`, or None if it is not set."""
    if option is False:
        return Strictness.LENIENT
    if not history.entries or not _began_leniently(history):
        return Strictness.FULL
    return Strictness.CALLS if option else Strictness.LENIENT


def _began_leniently(history: History) -> bool:
    all_notes = [entry.notes for entry in history.entries.values()]
    # The rows of `ctx.read` and of state logs are not calls, so they never have the note `strict`.
    has_calls = any("start_ms" in notes or "optional" not in notes for notes in all_notes)
    return has_calls and not any("strict" in notes for notes in all_notes)
