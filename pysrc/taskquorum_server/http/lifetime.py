"""Tracks the work of requests that must be kept alive while a node runs, and ended when it stops."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from typing import Any, TypeVar

from taskquorum_server.http.current_streams import CurrentStreams, Endable
from taskquorum_server.http.shared_bytes import RecentBodies, SharedMessages

T = TypeVar("T")


class Lifetime:
    """The open streams, unread responses and background tasks of one node. Use it only from the event loop's thread."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self.is_stopping = False
        self.streams: set[Endable] = set()
        self.current_streams = CurrentStreams(loop.time)
        self.applied_requests: set[object] = set()
        """The requests whose command has been applied, and that only wait for their turn."""
        self.messages = SharedMessages()
        self.bodies = RecentBodies()
        self._tasks: set[asyncio.Task[Any]] = set()

    def run(self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Runs a coroutine as an asyncio task, and keeps a reference to it so that it is not garbage-collected."""
        task = self.loop.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    def end_streams(self) -> None:
        for stream in list(self.streams):
            stream.end()
