"""Decides whether an effect may already have happened."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from taskquorum.agent.steps import failures
from taskquorum.agent.steps.call import Call
from taskquorum.agent.steps.history import Entry, History

NOT_DONE: Final = object()


def is_in_doubt(history: History, call: Call, warn: Callable[[str, str], object]) -> bool:
    """Returns whether the effect may already have happened, in an earlier attempt or in a call that this one retries."""
    entries = history.entries
    if call.kind != "effect":
        return False
    if call.id in entries and entries[call.id].status == "begun":
        return not _stopped_at_first_wait(history, entries[call.id])
    if call.may_repeat_effect and call.work is not None and call.work.verify is not None:
        return True
    for earlier in call.predecessors:
        entry = entries.get(earlier.id) if earlier.id else None
        if entry is not None and (entry.error or {}).get("code", "").startswith(failures.RAISED):
            return True
        if entry is not None and earlier.is_over and entry.status == "begun":
            return True
        if entry is not None and entry.cancelled_after is not None and entry.has_outcome:
            return True
    _warn_if_disguised_retry(history, call, warn)
    return False


def _stopped_at_first_wait(history: History, effect: Entry) -> bool:
    """Returns whether the effect's function began with a question, and its attempt ended before the answer came."""
    inner = [one for one in history.entries.values() if one.parent == effect.id]
    if len(inner) != 1 or "opens_effect" not in inner[0].notes or inner[0].cancelled_after is not None:
        return False
    return inner[0].status == "asked" or (inner[0].status == "completed" and inner[0].epoch > effect.epoch)


def _warn_if_disguised_retry(history: History, call: Call, warn: Callable[[str, str], object]) -> None:
    """Warns if the previous call of this name had other inputs, and may have happened although it has no result."""
    previous, call.previous = call.previous, None
    if previous is None or previous.id is None or (entry := history.entries.get(previous.id)) is None:
        return
    classes = str((entry.error or {}).get("details", {}).get("classes"))
    if entry.cancelled_after is not None or any(word in classes for word in ("Timeout", "Connection", "Transport")):
        warn(
            "effect_repeated",
            f"{call.title} runs with other arguments after a call whose outcome is unknown. If it is a retry, keep the arguments "
            "the same or pass match=. If it is a different call, give it its own key=.",
        )
