"""Passes the items of a streaming model call from its step to the code that iterates over them.

The step runs concurrently with that code, so it finishes even if the code stops iterating early.
"""

from __future__ import annotations

import asyncio
import contextvars
import math
import queue
import sys
import threading
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from concurrent.futures import Future
from typing import Any, Final, Self

from taskquorum.agent.for_adapters import StreamFuture
from taskquorum.integrations.models.records import ModelResult
from taskquorum.integrations.models.tapes import Codec, Tape, recorded_items

_END: Final = object()


class Channel:
    """The connection from a step's function to the reader of its stream."""

    def __init__(self, put: Callable[[Any], None], codec: Codec | None = None) -> None:
        self._put = put
        self._codec = codec
        self.tape = Tape()
        self._recorded: deque[tuple[int, Any]] | None = None
        self.has_sent = self.is_closed = False
        self.on_close: Callable[[], None] | None = None
        self.on_overrun: Callable[[], None] | None = None
        """Is set if the recorded stream was closed early, and is called if the reader now asks for more than it holds."""

    def note_end(self) -> None:
        if self.on_overrun is not None and self.has_sent and not self.is_closed:
            self.on_overrun()

    def send(self, item: Any, position: int) -> None:
        if self._codec is not None:
            self.tape.add(position, self._codec.dump(item))
        self.has_sent = True
        self._put(item)

    def load(self, record: Mapping[str, Any]) -> list[int]:
        """Reads the items of a replayed call, and returns the positions at which to `release` them."""
        if self._codec is not None and not self.has_sent and not self._recorded:
            self._recorded = deque(recorded_items(record))
        return sorted({position for position, _ in self._recorded or ()})

    def release(self, position: float = math.inf) -> None:
        while self._codec is not None and self._recorded and self._recorded[0][0] <= position:
            self.has_sent = True
            self._put(self._codec.load(self._recorded.popleft()[1]))


class ModelStream:
    """An async iterator over the items that a call passes to `LiveCall.send`. Without a codec, it is empty in a replay."""

    def __init__(self, run: Callable[[Channel], Awaitable[ModelResult]], codec: Codec | None = None) -> None:
        self._items: deque[Any] = deque()
        self._readers: list[StreamFuture] = []
        self._channel = Channel(self._put, codec)
        self._step = asyncio.ensure_future(run(self._channel))
        self._step.add_done_callback(self._on_done)

    @property
    def is_live(self) -> bool:
        """Whether the call has streamed any item. If a replayed call has not, the caller must use `result()`."""
        return self._channel.has_sent

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Any:
        try:
            while not self._items:
                self._readers.append(arrival := StreamFuture())
                await arrival
                if len(self._items) > 1:
                    # The response may have ended. Its record is then sent first, and is written while the reader works.
                    await asyncio.sleep(0)
        except asyncio.CancelledError:
            if not self._channel.is_closed:
                self._step.cancel()
            raise
        if self._items[0] is not _END:
            return self._items.popleft()
        self._step.result()
        self._channel.note_end()
        raise StopAsyncIteration

    async def result(self) -> ModelResult:
        """Waits until the call has been recorded, and returns its result or raises its error."""
        return await self._step

    def stop(self) -> None:
        """Sets `LiveCall.is_closed`. The call then records its response so far, even if the reader is cancelled."""
        was_closed, self._channel.is_closed = self._channel.is_closed, True
        if not was_closed and self._channel.on_close is not None:
            self._channel.on_close()

    async def aclose(self) -> None:
        """Calls `stop`, and waits until the call has been recorded.

        If the reader is being cancelled, the call is cancelled too. If it is raising an error, the call runs to its end. In both
        cases, the next attempt would take a partial response for the whole one.
        """
        if isinstance(sys.exception(), asyncio.CancelledError) and not self._channel.is_closed:
            self._step.cancel()
            await asyncio.wait([self._step])
            return
        if not isinstance(sys.exception(), Exception):
            self.stop()
        if not self._step.done():
            await self._step

    def _on_done(self, step: asyncio.Future[ModelResult]) -> None:
        if not step.cancelled():
            # Retrieve the exception. Otherwise asyncio logs it as never retrieved if the caller has stopped reading the stream.
            step.exception()
        self._put(_END)

    def _put(self, item: Any) -> None:
        self._items.append(item)
        for arrival in self._readers:
            if not arrival.done():
                arrival.set_result(None)
        self._readers.clear()


class SyncModelStream:
    """The blocking form of `ModelStream`. The call runs in a thread of its own."""

    def __init__(self, run: Callable[[Channel], Coroutine[Any, Any, ModelResult]], codec: Codec | None = None) -> None:
        self._items: queue.SimpleQueue[Any] = queue.SimpleQueue()
        self._channel = Channel(self._items.put, codec)
        self._step: Future[ModelResult] = Future()
        # Call `run` before starting the new thread. A replay matches a step by the thread that created it, so the step must be
        # created in the caller's thread.
        context = contextvars.copy_context()
        step = run(self._channel)
        threading.Thread(target=context.run, args=(self._run, step), name="taskquorum-model-stream", daemon=True).start()

    @property
    def is_live(self) -> bool:
        """Whether the call has streamed any item. If a replayed call has not, the caller must use `result()`."""
        return self._channel.has_sent

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Any:
        if (item := self._items.get()) is not _END:
            return item
        self._items.put(_END)
        self._step.result()
        self._channel.note_end()
        raise StopIteration

    def result(self) -> ModelResult:
        """Waits until the call has been recorded, and returns its result or raises its error."""
        return self._step.result()

    def close(self) -> None:
        """Sets `LiveCall.is_closed` unless the reader is raising an error, and waits until the call has been recorded."""
        self._channel.is_closed |= not isinstance(sys.exception(), Exception)
        if not self._step.done():
            self._step.result()

    def _run(self, step: Coroutine[Any, Any, ModelResult]) -> None:
        try:
            self._step.set_result(asyncio.run(step))
        except BaseException as error:  # noqa: BLE001 — the reader receives it.
            self._step.set_exception(error)
        self._items.put(_END)
