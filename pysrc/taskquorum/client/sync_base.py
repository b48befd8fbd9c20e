"""The base class of the generated synchronous client. It runs an `AsyncClient` on a background thread."""

from __future__ import annotations

import asyncio
import weakref
from collections.abc import AsyncIterator, Coroutine, Iterator
from types import TracebackType
from typing import TYPE_CHECKING, Any, Self, TypeVar

from taskquorum.client.async_client import AsyncClient
from taskquorum.client.loop_thread import ClosedError, LoopThread
from taskquorum.client.mistakes import blocked_loop, warn_if_blocking_a_task
from taskquorum.client.watch_start import next_revision

T = TypeVar("T")


class SyncBase:
    """Opens and closes the synchronous client, and passes its calls to the background event loop."""

    aio: AsyncClient

    def __init__(self, aio: AsyncClient) -> None:
        self.aio = aio
        self._thread = LoopThread(self.aio.close, self.aio.link.cleanups)
        # The finalizer stops the thread and closes the connections even if the program never calls `close`.
        self._closing = weakref.finalize(self, self._thread.close)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self.close()

    if not TYPE_CHECKING:  # Hide these methods from type checkers, so that they still report `async with` as an error.

        async def __aenter__(self) -> Self:
            raise TypeError("Client is synchronous and needs a plain `with`. In async code, use AsyncClient instead.")

        async def __aexit__(self, *details: object) -> None:
            """Never runs. It must exist, because Python looks up `__aexit__` before it calls `__aenter__`."""

    def close(self) -> None:
        """Closes the connections and stops the background thread.

        Watches end, and other calls in progress raise RuntimeError. Calling this method again has no effect.
        """
        self._closing()

    def _run(self, coroutine: Coroutine[Any, Any, T]) -> T:
        warn_if_blocking_a_task()
        with blocked_loop.set(asyncio._get_running_loop()):
            return self._thread.run(coroutine)

    def _watch_start(self, from_revision: int | None) -> int | None:
        """Returns the first revision of a watch that is created now, or None if it must start when it connects."""
        if from_revision is not None:
            return from_revision
        try:
            return self._run(next_revision(self.aio.link, self.aio.tenant))
        except Exception:  # noqa: BLE001 — a watch raises its errors when it is iterated.
            return None

    def _iterate(self, stream: AsyncIterator[T]) -> Iterator[T]:
        """Iterates over an async stream until it ends or the client is closed."""
        while True:
            try:
                item = self._run(_next(stream))
            except ClosedError, StopAsyncIteration:
                return
            yield item


async def _next[T](stream: AsyncIterator[T]) -> T:
    return await anext(stream)
