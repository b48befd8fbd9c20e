"""Reads the turns that precede the current one, as a single step that does not copy their records."""

from __future__ import annotations

import contextlib
from collections.abc import Mapping
from typing import Any, NamedTuple

from taskquorum import Context
from taskquorum.agent.for_adapters import SessionReads, session_reads
from taskquorum.common.protocol import TURN_ITEMS_MAX
from taskquorum.common.session_items import SessionItems
from taskquorum.errors import ForbiddenError, NotFoundError
from taskquorum.integrations.chat import memory, records
from taskquorum.integrations.chat.memory import Format
from taskquorum.integrations.chat.records import Json


class Place(NamedTuple):
    """The changes to the session that precede a turn's own record."""

    dropped_count: int
    """The number of stored items to remove."""
    items: list[Any]
    """The items to append: records for turns that could not store one, and the clients' items that followed those turns."""


class Earlier(NamedTuple):
    window: list[Any]
    """The items that the model remembers."""
    place: Place
    unedited: Place | None
    """For an edit, the changes that apply if it replaces nothing."""
    kept: list[Any]
    """For an edit, the items after the replaced turn that are not turns themselves. They follow its record."""
    later: list[Any]
    """The items that clients have appended after this turn's submit. They come last."""
    has_moved: bool
    """Whether the window lacks the conversation's first turns."""


async def read_earlier(ctx: Context, form: Format, turns: int, step: int, replaces: str | None) -> Earlier:
    reads = session_reads(ctx)

    async def choose() -> tuple[SessionItems, Json]:
        count = max(turns, records.ITEMS_MIN)
        items = await reads.newest(count)
        end = items.last_number + 1
        before, following, later = await _unrecorded(reads, ctx.task_id, items)
        if before < end:
            items = await reads.newest(count, before)
        detail: Json = {"later": later} if later else {}
        if replaces:
            detail["unedited"] = [end - before, following]
            cut = await records.cut_at(replaces, reads.newest, items, following)
            following = cut.following
            detail["kept"] = cut.kept
            if cut.before is not None:
                before = cut.before
                items = await reads.newest(turns, before)
        size = _window_size(before - 1 + len(following), turns, step)
        await _fit_window(reads, items, max(0, size - len(following)), form)
        detail |= {"dropped": end - before, "records": following, "skipped": max(0, len(following) - size)}
        if len(items) < before - 1 or detail["skipped"]:
            detail["moved"] = True
        return items, detail

    def finish(items: list[Any], detail: Json) -> Earlier:
        window = items + detail["records"][detail["skipped"] :]
        unedited = Place(*detail["unedited"]) if "unedited" in detail else None
        place = Place(detail["dropped"], detail["records"])
        return Earlier(window, place, unedited, detail.get("kept", []), detail.get("later", []), "moved" in detail)

    earlier: Earlier = await reads.record_range({"replaces": replaces}, choose, finish)
    return earlier


def _window_size(earlier_count: int, turns: int, step: int) -> int:
    """Returns the number of turns that remain if `step` of them leave each time that there are more than `turns`."""
    return turns if earlier_count <= turns else turns - (turns - earlier_count) % step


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


async def _unrecorded(reads: SessionReads, own_id: str, items: SessionItems) -> tuple[int, list[Any], list[Any]]:
    """Puts the turns without a record among the items.

    Returns the number of the first item that must move, and the items from there on that precede and follow this turn.
    """
    session = await reads.session()
    turn_ids = records.unrecorded_turns(session.get("recent_turns", []), items)
    if own_id not in turn_ids:
        return items.last_number + 1, [], []
    before, late = await records.late_items(session, turn_ids, reads.newest, items.last_number + 1)
    position = turn_ids.index(own_id)
    preceding = []
    for turn_id in turn_ids[:position]:
        # The turn may have been deleted, or have a type that this agent may not read.
        with contextlib.suppress(ForbiddenError, NotFoundError):
            task = await reads.get(f"/tasks/distributed/{turn_id}", {})
            if records.is_chat_data(task["task_data"]) and records.ending_of(task) is not None:
                preceding.append(_record_of(task, await _effects_of(reads, task)))
        preceding += late.get(turn_id, ())
    return before, preceding, [item for turn_id in turn_ids[position:] for item in late.get(turn_id, ())]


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
