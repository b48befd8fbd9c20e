"""Decides when the entries from before machine version 7 are due. They record neither their order nor the end of a sleep."""

from __future__ import annotations

from taskquorum.agent.replay.history import Entry, History


def needs_start(history: History) -> bool:
    """Returns whether the journal must note from where on such entries are delivered in order."""
    if "ordered_after" in history.notes:
        return False
    return any(entry.is_legacy and not entry.has_outcome for entry in history.entries.values())


def is_sleep_over(entry: Entry, cluster_us: int) -> bool:
    return entry.is_legacy and entry.status == "sleeping" and entry.until_cluster_us <= cluster_us
