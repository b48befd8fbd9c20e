"""Reads the messages that people have seen in a conversation, one page at a time."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, TypedDict

from taskquorum.client.async_client import AsyncClient
from taskquorum.common.session_items import SessionItems, item_count
from taskquorum.errors import NotFoundError
from taskquorum.integrations.ai_sdk.streams import for_browser, require_async
from taskquorum.integrations.chat import records
from taskquorum.integrations.chat.files import Files, url_of_content
from taskquorum.integrations.chat.records import Json, ReadItems


class ChatMessages(TypedDict):
    """One page of a conversation."""

    messages: list[Json]
    """The `UIMessage`s, oldest first."""
    before: int | None
    """The value of `before` for the previous page, or None at the start of the conversation."""
    current_turn: str | None
    """The id of the turn that is running or waiting. The page should then resume its stream."""
    revision: int
    """The value of `after` with which `client.wait_for_session` waits for the next change."""


async def chat_messages(client: AsyncClient, session: str, *, last: int = 20, before: int | None = None) -> ChatMessages:
    """Returns the messages of a conversation for `useChat`. A session that does not exist has none.

    The newest page also has the prompts of turns that are unfinished, or have ended without a reply, and then the held
    records.

    Args:
        client: The client.
        session: The session's name.
        last: The number of stored turns on the page.
        before: The `before` of the page that follows this one.
    """
    require_async(client)
    if item_count(last, "last") == 0:
        raise ValueError("last must be at least 1, got 0")

    async def read(count: int, before: int | None) -> SessionItems:
        return await client.session_items(session, last=count, before=before)

    following: list[Json] = []
    try:
        # Read the session first. A turn that ends in between then has its record among the items.
        shown = await client.session(session)
        items = await read(last, before)
        if before is None:
            held = items.held
            items, following = await _with_unrecorded_turns(client, shown, read, items, last)
            following += held
    except NotFoundError:
        return {"messages": [], "before": None, "current_turn": None, "revision": 0}
    messages = [message for item in [*items, *following] if records.is_record(item) for message in item["messages"]]
    has_earlier = bool(items) and items.first_number > shown["last_number"] - shown["item_count"] + 1
    return {
        "messages": [for_browser(_with_urls(message)) for message in await Files(client).load(messages)],
        "before": items.first_number if has_earlier else None,
        "current_turn": shown["current_turn"],
        "revision": shown["revision"],
    }


async def _with_unrecorded_turns(
    client: AsyncClient, session: Mapping[str, Any], read: ReadItems, items: SessionItems, last: int
) -> tuple[SessionItems, list[Json]]:
    """Returns the items without those that a running edit replaces, and records for the turns that have none."""
    recent = session.get("recent_turns", [])
    newest = items
    if recent and len(items) == last and last < records.ITEMS_MIN:
        newest = await read(records.ITEMS_MIN, items.last_number + 1)
    turn_ids = records.unrecorded_turns(recent, newest)
    first_late, late = await records.late_items(session, turn_ids, read, items.last_number + 1)
    if late:
        items = await read(last, first_late)
    following: list[Json] = []
    for turn_id in turn_ids:
        if (task := await _chat_task(client, turn_id)) is not None:
            replaces = task["task_data"].get("replaces")
            kept: list[Any] = []
            if replaces and records.ending_of(task) is None:
                before, following, kept = await records.cut_at(replaces, read, items, following)
                if before is not None:
                    items = await read(last, before)
            following += [records.new_record(turn_id, records.messages_of_task(task)), *kept]
        following += late.get(turn_id, ())
    return items, following


async def _chat_task(client: AsyncClient, turn_id: str) -> Mapping[str, Any] | None:
    try:
        task = (await client.get(turn_id)).raw
    except NotFoundError:
        return None
    return task if records.is_chat_data(task["task_data"]) else None


def _with_urls(message: Json) -> Json:
    for part in message["parts"]:
        if part["type"] == "file" and isinstance(part.get("data"), bytes):
            part["url"] = url_of_content(part.pop("data"), part["mediaType"])
    return message
