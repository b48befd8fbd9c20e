"""Streams a task's reply to `useChat`, and passes the page's answers to the task's questions."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import re
from collections.abc import AsyncGenerator, Callable, Iterable, Mapping
from dataclasses import replace
from typing import Any, Final

from taskquorum.client.async_client import AsyncClient
from taskquorum.client.follow import TaskEvent
from taskquorum.common.blob import MEMBER
from taskquorum.common.json_values import encode
from taskquorum.errors import ConflictError, NotFoundError
from taskquorum.integrations.ai_sdk.parts import Chunk
from taskquorum.integrations.ai_sdk.reply import Reply
from taskquorum.integrations.chat.records import FOR_PAGE, ITEMS_MIN, is_chat_data, is_record

CHAT_HEADERS: Final[Mapping[str, str]] = {
    "content-type": "text/event-stream",
    "cache-control": "no-cache",
    "x-vercel-ai-ui-message-stream": "v1",
    "x-accel-buffering": "no",
}
"""The headers of a response whose body is a `chat_stream`."""
_KEEP_ALIVE_S: Final = 15.0
"""How long a stream may be idle before a keep-alive is sent. Proxies would close it, for example while a question is open."""
_SAFE_INTEGER_MAX: Final = (1 << 53) - 1
_QUESTION: Final = re.compile(r"([0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}):([1-9][0-9]{0,9})")


async def chat_stream(
    client: AsyncClient, task_id: str, *, error_text: Callable[[TaskEvent], str] | None = None
) -> AsyncGenerator[str]:
    """Returns the response body for `useChat`. It streams the task's whole output as one assistant message with the task's id.

    Call it again with the same task to resume after a reload.

    Args:
        client: The client.
        task_id: The task's id.
        error_text: Takes the `end` event of a failed task or reply, and returns the text that the page gets. The default hides
            the error, whose message may be confidential.

    Raises:
        NotFoundError: The task does not exist. A route that resumes a reply should then respond with the status 204.
    """
    require_async(client)
    await client.get(task_id)
    return _stream(client, task_id, Reply(error_text or (lambda _: "The reply could not be completed.")))


async def _stream(client: AsyncClient, task_id: str, reply: Reply) -> AsyncGenerator[str]:
    yield _frames(reply.start(task_id))
    # Read all events in one background asyncio task instead of starting a task for each event. The client uses asyncio timeouts,
    # which work only in the asyncio task that started them.
    queue: asyncio.Queue[TaskEvent | Exception | None] = asyncio.Queue(1)
    reader = asyncio.create_task(_read(client, task_id, queue))
    try:
        while True:
            try:
                async with asyncio.timeout(_KEEP_ALIVE_S):
                    event = await queue.get()
            except TimeoutError:
                yield ":\n\n"
                continue
            if event is None:  # The client was closed.
                return
            if isinstance(event, Exception):
                raise event
            if chunks := reply.take(event):
                yield _frames(chunks)
            if event.type == "end":
                yield "data: [DONE]\n\n"
                return
    finally:
        reader.cancel()


async def _read(client: AsyncClient, task_id: str, queue: asyncio.Queue[TaskEvent | Exception | None]) -> None:
    try:
        async for event in client.follow(task_id, descendants=True):
            is_cancelled = event.type == "end" and event["status"] == "cancelled"
            await queue.put(await _with_stored_reply(client, task_id, event) if is_cancelled else event)
    except Exception as error:  # noqa: BLE001 — the stream raises it.
        await queue.put(error)
    else:
        await queue.put(None)


async def _with_stored_reply(client: AsyncClient, task_id: str, end: TaskEvent) -> TaskEvent:
    """Adds the reply of a chat turn that was stopped in a wait. Such a turn stores its record, but has no result."""
    with contextlib.suppress(NotFoundError):
        task = await client.get(task_id)
        if not (task and "session" in task.raw and is_chat_data(task["task_data"])):
            return end
        for item in await client.session_items(task["session"], last=ITEMS_MIN):
            if is_record(item) and item.get("turn") == task.id and item["messages"]:
                return replace(end, data={**end.data, "result": item["messages"][-1]})
    return end


def _frames(chunks: Iterable[Chunk]) -> str:
    return "".join(f"data: {encode(for_browser(chunk), 'the reply').decode()}\n\n" for chunk in chunks).replace(MEMBER, "$blob")


def for_browser(value: Any) -> Any:
    """Returns a copy of the value that is safe to send to `useChat`.

    Large integers become strings, because a browser would round them. Keys that `useChat` rejects, such as `__proto__`, get a
    trailing `_`.
    """
    if isinstance(value, dict):
        return {name + "_" * _is_refused(name, item): for_browser(item) for name, item in value.items()}
    if isinstance(value, list):
        return [for_browser(item) for item in value]
    return str(value) if type(value) is int and abs(value) > _SAFE_INTEGER_MAX else value


def _is_refused(name: str, item: Any) -> bool:
    return name == "__proto__" or (name == "constructor" and isinstance(item, dict) and "prototype" in item)


async def answer_chat(client: AsyncClient, task_id: str, question_id: str, value: Any, *, by: str | None = None) -> None:
    """Answers an approval or a question of the task's reply.

    Args:
        client: The client.
        task_id: The task whose reply the page shows.
        question_id: The `approval.id` or the `id` of the question's part, as the page sends it.
        value: The answer.
        by: The name of the person who answers.

    Raises:
        NotFoundError: Neither the task nor one of its descendants has asked the page that question.
        ConflictError: The question is no longer open.
    """
    require_async(client)
    unknown = NotFoundError("the reply has no such question. Pass the id that came with the question")
    if (found := _QUESTION.fullmatch(str(question_id))) is None:
        raise unknown
    task = await client.get(found[1])
    asked = next((one for one in task.questions if one["id"] == int(found[2])), None)
    while task.id != task_id.lower():
        if task.raw["parent_task_id"] is None:
            raise unknown
        task = await client.get(task.raw["parent_task_id"])
    if asked is None:
        raise ConflictError("the question is no longer open, so the answer was not used")
    if not (asked["prompt"] and asked["name"].startswith(FOR_PAGE)):
        raise unknown
    await client.give_input(found[1], value, question=int(found[2]), by=by)


def require_async(client: object) -> None:
    if not inspect.iscoroutinefunction(getattr(client, "get", None)):
        raise TypeError(f"expected an AsyncClient, got {type(client).__name__}. A Client would block the event loop")
