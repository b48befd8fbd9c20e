"""Defines a turn's data and its record, and finds records in a session. Both agents and web servers use it."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any, Final, Literal, NamedTuple

from taskquorum.common.session_items import SessionItems

Json = dict[str, Any]
Ended = Literal["stopped", "failed", "refused", "budget_exhausted"]
"""The reason why a reply has ended early."""
ReadItems = Callable[[int, int | None], Awaitable[SessionItems]]
"""Takes `last` and `before`, and returns those items of a session."""

FOR_PAGE: Final = "ui:"
"""The prefix of the names of questions that the chat page shows. Other questions are for operators."""
ITEMS_MIN: Final = 20
"""The number of newest items among which the record of the latest turn is looked for."""
PAGE_ITEMS: Final = 50
"""The number of items that a search through a session reads at a time."""
_ENDED_STATUSES: Final = ("failed", "cancelled", "skipped")


def is_message(value: Any) -> bool:
    """Returns whether a value has the form of the AI SDK's `UIMessage`."""
    if not isinstance(value, dict) or "role" not in value or not isinstance(value.get("parts"), list):
        return False
    return all(isinstance(part, dict) and isinstance(part.get("type"), str) for part in value["parts"])


def is_record(item: Any) -> bool:
    if not isinstance(item, dict) or item.get("chat") != 1:
        return False
    return isinstance(item.get("messages"), list) and all(map(is_message, item["messages"]))


def is_chat_data(data: Any) -> bool:
    """Returns whether a task's data has a user's message, as `submit_chat` sends it."""
    return isinstance(data, Mapping) and is_message(data.get("message")) and data["message"]["role"] == "user"


def was_refused(record: Json) -> bool:
    return any(map(is_refused_reply, record["messages"]))


def is_refused_reply(message: Json) -> bool:
    return message.get("metadata") == {"ended": "refused"}


def new_record(turn_id: str, messages: list[Json], memory: Json | None = None, reduced: Mapping[str, Any] | None = None) -> Json:
    record: Json = {"chat": 1, "turn": turn_id, "messages": messages}
    if memory is not None:
        record["memory"] = memory
    if reduced:
        record["reduced"] = reduced
    return record


def new_reply(turn_id: str, parts: list[Json], ended: Ended | None) -> Json:
    reply: Json = {"id": turn_id, "role": "assistant", "parts": parts}
    if ended is not None:
        reply["metadata"] = {"ended": ended}
    return reply


def unrecorded_turns(recent_turns: Sequence[str], items: Sequence[Any]) -> Sequence[str]:
    """Returns those of a session's `recent_turns` that follow the newest record."""
    recorded = [item.get("turn") for item in items if is_record(item)]
    count = max((position + 1 for position, turn_id in enumerate(recent_turns) if turn_id in recorded), default=0)
    return recent_turns[count:]


async def late_items(
    session: Mapping[str, Any], turn_ids: Sequence[str], read: ReadItems, end: int
) -> tuple[int, dict[str, SessionItems]]:
    """Reads the items below the number `end` that clients have appended after the submit of turns without a record.

    Returns the number of the first such item, or `end` if there is none, and the items by the turn that they follow.
    """
    found = {}
    for late in reversed(session.get("late_items", [])):
        if late["turn"] in turn_ids and late["first_number"] < end:
            found[late["turn"]] = await read(end - late["first_number"], end)
            end = late["first_number"]
    return end, found


def ending_of(task: Mapping[str, Any]) -> Ended | None:
    """Returns why a turn has ended without a result, or None if it has not."""
    if task["status"] not in _ENDED_STATUSES:
        return None
    if task["status"] == "cancelled":
        return "stopped"
    return "budget_exhausted" if (task["error"] or {}).get("code") == "budget_exhausted" else "failed"


def messages_of_task(task: Mapping[str, Any]) -> list[Json]:
    """Returns the messages of a turn that has stored no record. An edit that has ended like that replaces nothing."""
    data = task["task_data"]
    ended = ending_of(task)
    if ended is None:
        return [data["message"]]
    return [] if data.get("replaces") else [data["message"], new_reply(task["id"], [], ended)]


class Cut(NamedTuple):
    """The place at which an edit or a regenerated reply cuts a conversation."""

    before: int | None
    """The number of the first stored item to remove, or None to keep all of them."""
    following: list[Json]
    """The records that follow the remaining items, and are not stored yet."""
    kept: list[Any]
    """The items after the cut that are not turns, such as an operator's messages. They follow the new turn."""


async def cut_at(prompt_id: str, read: ReadItems, items: SessionItems, following: list[Json]) -> Cut:
    """Finds a prompt in `following`, in the newest `items` or before them. An unknown prompt cuts nothing."""
    if (split := _split_at(prompt_id, following)) is not None:
        return Cut(None, following[: split.position] + split.head, split.kept)
    kept = _without_turns(following)
    while items:
        if (split := _split_at(prompt_id, items)) is not None:
            return Cut(items.first_number + split.position, split.head, split.kept + kept)
        kept = _without_turns(items) + kept
        items = await read(PAGE_ITEMS, items.first_number)
    return Cut(None, following, [])


class _Split(NamedTuple):
    position: int
    """The position of the prompt's record."""
    head: list[Json]
    """A record of the messages that an import has put before the prompt in that record, if there are any."""
    kept: list[Any]


def _split_at(prompt_id: str, items: Sequence[Any]) -> _Split | None:
    for position in reversed(range(len(items))):
        messages = items[position]["messages"] if is_record(items[position]) else []
        for count, message in enumerate(messages):
            if message["role"] == "user" and message.get("id") == prompt_id:
                turn_end = count + (2 if _is_answered(messages, count) else 1)
                rest = [*_records_of(messages[turn_end:]), *items[position + 1 :]]
                return _Split(position, _records_of(messages[:count]), _without_turns(rest))
    return None


def _without_turns(items: Sequence[Any]) -> list[Any]:
    """Leaves out the records of turns, and each imported prompt that has a reply, together with that reply."""
    kept = []
    for item in items:
        if not is_record(item):
            kept.append(item)
        elif "turn" not in item:
            messages = item["messages"]
            others = [message for position, message in enumerate(messages) if not _is_in_turn(messages, position)]
            kept += [item] if len(others) == len(messages) else _records_of(others)
    return kept


def _is_in_turn(messages: list[Json], position: int) -> bool:
    return _is_answered(messages, position) or (position > 0 and _is_answered(messages, position - 1))


def _is_answered(messages: list[Json], position: int) -> bool:
    return [message["role"] for message in messages[position : position + 2]] == ["user", "assistant"]


def _records_of(messages: list[Json]) -> list[Json]:
    return [{"chat": 1, "messages": messages}] if messages else []
