"""Follows a task as one stream of events for a user interface (docs/guides/streaming.md)."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping
from contextlib import aclosing
from dataclasses import dataclass
from typing import Any

from taskquorum.client.outages import Patience
from taskquorum.client.output import resumed_stream
from taskquorum.client.transport import Link
from taskquorum.common.blob import MEMBER_BYTES
from taskquorum.common.json_values import decode, encode


@dataclass(frozen=True, slots=True)
class TaskEvent:
    """An event from `follow`. Its `type` determines which fields it has, and each can be read as `event["field"]`.

    The types are `text`, `discard`, `gap`, `custom`, `question`, `answered`, `waiting`, `running` and `end`. Later releases may
    add types, so ignore those that you do not know.
    """

    id: str
    """The position after this event. Pass it as `after` to continue from here."""
    type: str
    """The type of the event, such as `text` or `question`."""
    data: Mapping[str, Any]
    """All fields of the event."""
    _json: str

    @property
    def text(self) -> str:
        """The text of a `text` event. It is empty for all other types."""
        return str(self.data.get("text", ""))

    @property
    def step(self) -> str:
        """The step that the event belongs to. It is empty for events outside steps."""
        return str(self.data.get("step", ""))

    def __getitem__(self, name: str) -> Any:
        return self.data[name]

    def __repr__(self) -> str:
        return f"TaskEvent(id={self.id!r}, type={self.type!r}, data={self.data!r})"

    def as_sse(self) -> str:
        """Returns the event as a server-sent event, which a web application can pass on to a browser's `EventSource`."""
        return f"event: {self.type}\nid: {self.id}\ndata: {self._json}\n\n"


async def follow_task(
    link: Link, task_id: str, after: str | None, fetch_result: Callable[[], Awaitable[Any]], descendants: bool = False
) -> AsyncGenerator[TaskEvent]:
    """Yields a task's events up to `end`, or until the link is closed. `fetch_result` loads a result that `end` only links to."""
    if not isinstance(after, str | None):
        raise TypeError(f"after must be the id of an event, got {type(after).__name__}. Pass event.id")
    options = {"descendants": "true"} if descendants else {}
    async with aclosing(resumed_stream(link, task_id, "follow", after, **options)) as messages:
        async for message in messages:
            text = message.data
            data = decode(message.data)
            if data["type"] == "end":
                break
            yield TaskEvent(str(message.id), data["type"], data, text)
        else:
            return
    if "result_href" in data:
        del data["result_href"]
        data["result"] = await Patience(link).outlast(fetch_result)
        text = encode(data, "the result").replace(MEMBER_BYTES, b"$blob").decode()
    yield TaskEvent(str(message.id), "end", data, text)
