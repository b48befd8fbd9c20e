"""Reads the turns that precede the current one, as a single step that does not copy their records."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple

from taskquorum import Context
from taskquorum.agent.steps.replies import session_reads
from taskquorum.agent.steps.session_reads import SessionReads
from taskquorum.common.protocol import TURN_ITEMS_MAX
from taskquorum.common.session_items import SessionItems
from taskquorum.errors import ForbiddenError, NotFoundError
from taskquorum.integrations.chat import memory, records
from taskquorum.integrations.chat.memory import Format
from taskquorum.integrations.chat.records import Cut, Json


class Earlier(NamedTuple):
    window: list[Any]
    """The items that the model remembers."""
    dropped_count: int
    """The number of stored items that this turn replaces."""
    missing_records: list[Json]
    """The records to append before this turn's own, for turns that could not store one."""
    unedited_records: list[Json] | None
    """For an edit, the missing records of the conversation as it is without the edit."""


async def read_earlier(ctx: Context, form: Format, turns: int, replaces: str | None) -> Earlier:
    reads = session_reads(ctx)

    async def choose() -> tuple[SessionItems, Json]:
        items = await reads.newest(max(turns, records.ITEMS_MIN))
        cut = Cut(None, await _missing_records(reads, ctx.task_id, items))
        detail: Json = {}
        if replaces:
            detail["unedited"] = cut.following
            cut = await records.cut_at(replaces, reads.newest, items, cut.following)
        dropped_count = 0
        if cut.before is not None:
            dropped_count = items.last_number + 1 - cut.before
            items = await reads.newest(turns, cut.before)
        await _fit_window(reads, items, max(0, turns - len(cut.following)), form)
        detail |= {"dropped": dropped_count, "records": cut.following, "skipped": max(0, len(cut.following) - turns)}
        return items, detail

    def finish(items: list[Any], detail: Json) -> Earlier:
        return Earlier(
            items + detail["records"][detail["skipped"] :], detail["dropped"], detail["records"], detail.get("unedited")
        )

    earlier: Earlier = await reads.record_range({"replaces": replaces}, choose, finish)
    return earlier


async def _fit_window(reads: SessionReads, items: SessionItems, turns: int, form: Format) -> None:
    """Extends or shortens the items to this many turns. A turn of an older adapter consists of several items."""
    while True:
        starts = [position for position, item in enumerate(items) if memory.begins_turn(item, form)]
        may_have_more = items.first_number > 1 and len(items) < turns + TURN_ITEMS_MAX
        if len(starts) >= turns or not may_have_more:
            break
        if not (older := await reads.newest(records.PAGE_ITEMS, items.first_number)):
            break
        items[:0] = older
    kept = starts[max(0, len(starts) - turns) :]
    del items[: kept[0] if kept else len(items)]


async def _missing_records(reads: SessionReads, own_id: str, items: SessionItems) -> list[Json]:
    """Returns records for the turns that have ended without one, for example because they were stopped before they started."""
    recent = (await reads.session()).get("recent_turns", [])
    preceding = recent[: recent.index(own_id)] if own_id in recent else []
    found = []
    for turn_id in records.unrecorded_turns(preceding, items):
        try:
            task = await reads.get(f"/tasks/distributed/{turn_id}", {})
            if records.is_chat_data(task["task_data"]) and records.ending_of(task) is not None:
                found.append(_record_of(task, await _effects_of(reads, task)))
        except (ForbiddenError, NotFoundError):
            continue  # The turn has been deleted, or has a type that this agent may not read.
    return found


async def _effects_of(reads: SessionReads, task: Mapping[str, Any]) -> list[str]:
    """Returns a sentence about each effect and child task that a turn has started."""
    sentences = []
    after = 0 if task.get("steps") else None
    while after is not None:
        page = await reads.get(f"/tasks/{task['id']}/steps", {"after": str(after)})
        for row in page["items"]:
            if row.get("kind") in ("effect", "child") and row["status"] != "open":
                outcome = "has happened" if row["status"] == "completed" else "may have happened"
                sentences.append(f"The action {row['name']} {outcome}.")
        after = page["next_after"]
    return list(dict.fromkeys(sentences))


def _record_of(task: Mapping[str, Any], effects: list[str]) -> Json:
    messages = records.messages_of_task(task)
    if effects:
        note = {"type": "text", "text": f"(This reply was lost. {' '.join(effects)})"}
        remembered = [task["task_data"]["message"], records.new_reply(task["id"], [note], None)]
        return records.new_record(task["id"], messages, memory.as_messages(remembered))
    is_refused = records.ending_of(task) == "budget_exhausted"
    return records.new_record(task["id"], messages, memory.FORGOTTEN if is_refused else None)
