"""Matches calls with the records of releases that identified them in other ways."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from taskquorum.agent.replay.call import THREAD, DurableCall
from taskquorum.agent.replay.history import Entry, StepId


def at_position(call: DurableCall, unclaimed: Mapping[StepId, Entry]) -> Entry | None:
    """Before machine version 7, only the name, the key and the position identified a call."""
    entry = unclaimed.get(StepId(call.name, call.key, call.position))
    return entry if entry is not None and entry.is_legacy else None


def has_old_branch(entry: Entry) -> bool:
    """Returns whether the branch was named by a release in which `asyncio.wait_for` started a branch on Python 3.11."""
    return entry.notes.get("branch", "") not in ("", THREAD) and "inline" not in entry.notes


def fits_despite_branch(entry: Entry, call: DurableCall, is_live: Callable[[str], bool]) -> bool:
    """Returns whether a record of such a release belongs to the call, although their branches or turns differ."""
    has_fixed_order = not call.is_timed and not call.is_resumed and "unordered" not in entry.notes
    if not has_fixed_order or entry.called_after != call.called_after:
        return False
    branch = entry.notes.get("branch", "")
    return branch == call.branch or not is_live(branch)
