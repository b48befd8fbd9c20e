"""Checks a request from `useChat`, and submits its newest message as a turn. Nothing else in the request is trusted."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Mapping
from typing import Any, Final

from taskquorum.client.async_client import AsyncClient
from taskquorum.client.task import Task
from taskquorum.common.surrogates import well_formed
from taskquorum.errors import InvalidError, ProblemError
from taskquorum.integrations.ai_sdk.streams import require_async
from taskquorum.integrations.chat.attachments import File, charset_of, in_utf8
from taskquorum.integrations.chat.files import Files, content_of_url, least_size_of_url
from taskquorum.integrations.chat.records import Json, is_message

PARTS_MAX: Final = 100
NAME_CHARACTERS_MAX: Final = 255
_MEDIA_TYPE: Final = re.compile(r"[\w.+-]{1,127}/[\w.+-]{1,127}", re.ASCII)


async def submit_chat(
    client: AsyncClient,
    task_type: str,
    body: Any,
    *,
    session: str,
    data: Mapping[str, Any] | None = None,
    text_bytes_max: int = 256 << 10,
    file_bytes_max: int = 20 << 20,
    **options: Any,
) -> str:
    """Submits the newest message of a request from `useChat` as a turn, and returns the turn's id.

    A repeated request returns the same turn, unless it edits a message or regenerates a reply.

    Args:
        client: The client.
        task_type: The type of the task that calls `chat_turn`.
        body: The request's parsed JSON, with `messages` or with only the newest `message`.
        session: The session's name. Start it with the id of the user who is signed in.
        data: Further fields for the task's data, such as the user's id.
        text_bytes_max: The limit on the message's text.
        file_bytes_max: The limit on the total size of the message's files.
        **options: Further arguments of `Task`, such as `budget`. `when_busy` defaults to `"reject"`, and
            `resume_over_budget` to True.

    Raises:
        InvalidError: The body does not end with a user's message that consists of text and inline files.
        ConflictError: Another turn of the session has not finished.
        ProblemError: The message is too large. The status is 413.
    """
    require_async(client)
    given = _newest_message(body)
    message_id = _checked_id(given.get("id"), "the message's id")
    replaces = _replaced_id(body, message_id)
    parts = _checked_parts(given["parts"], text_bytes_max, file_bytes_max)
    message = {"id": message_id, "role": "user", "parts": await Files(client).store(parts)}
    options.setdefault("when_busy", "reject")
    options.setdefault("resume_over_budget", True)
    task = Task(task_type, {**(data or {}), "message": message, "replaces": replaces}, session=session, **options)
    key = "chat-" + hashlib.sha256(well_formed(f"{session}\n{message_id}").encode()).hexdigest()[:32]
    return (await client.submit(task, idempotency_key=None if replaces else key)).id


def _newest_message(body: Any) -> Json:
    if not isinstance(body, Mapping):
        raise InvalidError(f"the body must be the JSON object that useChat sends, got {type(body).__name__}")
    messages = body.get("messages")
    message: Json = messages[-1] if isinstance(messages, list) and messages else body.get("message")  # type: ignore[assignment]
    if not is_message(message):
        raise InvalidError("the body must have messages, each with an id, a role and parts, as useChat sends them")
    if message["role"] != "user":
        raise InvalidError("the last message must be the user's. Send an approval to the route that answers questions")
    return message


def _checked_id(value: Any, title: str) -> str:
    if not isinstance(value, str) or not 0 < len(value) <= NAME_CHARACTERS_MAX:
        raise InvalidError(f"{title} must be a string of 1 to {NAME_CHARACTERS_MAX} characters, got {value!r:.50}")
    return well_formed(value)


def _replaced_id(body: Mapping[str, Any], message_id: str) -> str | None:
    trigger = body.get("trigger")
    if trigger == "regenerate-message":
        return message_id
    if trigger not in (None, "submit-message"):
        raise InvalidError(f"trigger must be submit-message or regenerate-message, got {trigger!r:.50}")
    return None if body.get("messageId") is None else _checked_id(body["messageId"], "messageId")


def _checked_parts(given: list[Json], text_bytes_max: int, file_bytes_max: int) -> list[Json]:
    _check_size(len(given), PARTS_MAX, "parts")
    least_file_bytes = sum(least_size_of_url(part.get("url")) for part in given if part["type"] == "file")
    _check_size(least_file_bytes, file_bytes_max, "bytes of files")
    parts = [_checked_part(part) for part in given]
    _check_size(sum(len(part.get("text", "").encode()) for part in parts), text_bytes_max, "bytes of text")
    _check_size(sum(len(part.get("data", b"")) for part in parts), file_bytes_max, "bytes of files")
    filled = [part for part in parts if part["type"] == "file" or part["text"].strip()]
    if not filled:
        raise InvalidError("the message is empty. Send text or a file")
    return filled


def _check_size(size: int, limit: int, unit: str) -> None:
    if size > limit:
        detail = f"the message has {size} {unit}, but the limit is {limit}. Send a smaller message"
        raise ProblemError(detail, status=413, code="payload_too_large")


def _checked_part(part: Json) -> Json:
    if part["type"] == "text" and isinstance(part.get("text"), str):
        return {"type": "text", "text": well_formed(part["text"])}
    if part["type"] != "file":
        raise InvalidError(f"each part of a user's message must have text or a file, but a part {part['type']!r:.50} has neither")
    content = content_of_url(part.get("url"))
    if not content:
        raise InvalidError("a file must have a valid data: URL, and must not be empty. Links are not fetched")
    media_type = _media_type_of(part)
    try:
        in_utf8(File(content, media_type))
    except ValueError as error:
        raise InvalidError(str(error)) from None
    checked: Json = {"type": "file", "mediaType": media_type, "data": content}
    if isinstance(part.get("filename"), str):
        checked["filename"] = well_formed(part["filename"][:NAME_CHARACTERS_MAX])
    return checked


def _media_type_of(part: Json) -> str:
    """Returns a file's type without parameters other than its charset, which its `data:` URL can declare too."""
    given = str(part.get("mediaType"))
    # A browser sends an empty type for a file whose extension it does not know.
    if (bare := _MEDIA_TYPE.match(given)) is None:
        return "application/octet-stream"
    url: str = part["url"]
    charset = charset_of(given) or charset_of(url[: url.index(",")])
    return bare[0] if charset is None else f"{bare[0]};charset={charset}"
