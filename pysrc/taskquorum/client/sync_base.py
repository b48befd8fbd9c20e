"""What the generated client rests on: an `AsyncClient` whose event loop runs on a thread of its own."""

from __future__ import annotations

import weakref
from collections.abc import AsyncIterator, Coroutine, Iterator
from types import TracebackType
from typing import Any, Self, TypeVar

from taskquorum.client.async_client import AsyncClient
from taskquorum.client.loop_thread import ClosedError, LoopThread

T = TypeVar("T")


class SyncBase:
    """Opening and closing, and the ways from the caller's thread to the loop."""

    aio: AsyncClient

    def __init__(self, aio: AsyncClient) -> None:
        self.aio = aio
        self._thread = LoopThread(self.aio.close, self.aio.link.cleanups)
        # A client that is never closed, or a program that ends before, leaves no thread and no connection behind.
        self._closing = weakref.finalize(self, self._thread.close)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self.close()

    def close(self) -> None:
        """Closes the connections and ends the thread. Watches end, other calls that wait raise RuntimeError. Calling
        it again does nothing."""
        self._closing()

    def _run(self, coroutine: Coroutine[Any, Any, T]) -> T:
        return self._thread.run(coroutine)

    def _iterate(self, stream: AsyncIterator[T]) -> Iterator[T]:
        """Ends with the stream, or when the client is closed."""
        while True:
            try:
                item = self._run(_next(stream))
            except (ClosedError, StopAsyncIteration):
                return
            yield item


async def _next(stream: AsyncIterator[T]) -> T:
    return await anext(stream)
