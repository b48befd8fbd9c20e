"""Decides whether an effect may already have happened."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from taskquorum.agent.replay.call import DurableCall, Stage
from taskquorum.agent.replay.history import Entry, History
from taskquorum.agent.step_errors import failures

NOT_DONE: Final = object()


def is_in_doubt(history: History, call: DurableCall, warn: Callable[[str, str], object]) -> bool:
    """Returns whether the effect may already have happened, in an earlier attempt or in a call that this one retries."""
    entries = history.entries
    if call.kind != "effect":
        return False
    if call.id in entries and entries[call.id].status == "begun":
        return not _stopped_at_first_wait(history, entries[call.id])
    if call.may_repeat_effect and call.work is not None and call.work.verify is not None:
        return True
    previous, call.previous = call.previous, None
    if any(_has_unknown_outcome(history, earlier) for earlier in call.predecessors):
        return True
    if previous is not None and not call.has_match and _has_unknown_outcome(history, previous):
        warn(
            "effect_repeated",
            f"{call.title} runs with other inputs after a call that failed but may have happened. If it is a retry, give all "
            "tries the same key=. If it is a different call, give it its own key=.",
        )
    return False


def _has_unknown_outcome(history: History, call: DurableCall) -> bool:
    if call.id is None or (entry := history.entries.get(call.id)) is None:
        return False
    if (entry.error or {}).get("code", "").startswith(failures.RAISED):
        return True
    return (call.stage is Stage.OVER and entry.status == "begun") or (entry.cancelled_after is not None and entry.has_outcome)


def _stopped_at_first_wait(history: History, effect: Entry) -> bool:
    """Returns whether the effect's function began with a question, and its attempt ended before the answer came."""
    inner = [one for one in history.entries.values() if one.parent == effect.id]
    if len(inner) != 1 or "opens_effect" not in inner[0].notes or inner[0].cancelled_after is not None:
        return False
    return inner[0].status == "asked" or (inner[0].status == "completed" and inner[0].epoch > effect.epoch)
