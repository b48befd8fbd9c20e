"""Passes the events of a streamed run to the code that reads them, and repeats that code's `cancel()` in a replay.

A call may have received more events than its reader, and a timer may have caused the `cancel()`. The cancellation is therefore
saved in a state log, with the events that the reader had received. A replay delivers exactly these events, and then cancels the
run.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncGenerator, Iterable, Iterator
from typing import Any, Final, Literal

import openai
from agents import RunResultStreaming, StreamEvent
from agents.items import TResponseStreamEvent

from taskquorum import Context, StateLog
from taskquorum.integrations.models import Codec, ModelStream

Mode = Literal["immediate", "after_turn"]

LOG: Final = "openai-agents.cancel"


class Reader:
    """What the reader of one streamed run has received in this attempt.

    Attributes:
        result: The SDK's current result. It is replaced when the run continues after an approval.
        is_cancelled: Whether the run has been cancelled in either mode.
    """

    result: RunResultStreaming

    def __init__(self, ctx: Context) -> None:
        self.is_cancelled = False
        self._ctx = ctx
        self._key = ""
        self._log: StateLog | None = None
        self._saved: dict[tuple[str, Mode], list[Any]] = {}
        self._stream: ModelStream | None = None
        self._sent: list[TResponseStreamEvent] = []
        self._received = 0
        self._saving: list[asyncio.Future[None]] = []

    # ---- the model's side ---------------------------------------------------------------------------

    async def load(self, key: str) -> None:
        """Reads the saved cancellations of the run to which the model call with this key belongs."""
        if self._log is None:
            self._log = await self._ctx.state_log(LOG)
            run = key.rpartition("/")[0]
            found = (one for one in self._log.earlier if one["call"].rpartition("/")[0] == run)
            self._saved = {(one["call"], one["mode"]): one["events"] for one in found}

    @contextlib.asynccontextmanager
    async def reading(self, key: str, stream: ModelStream) -> AsyncGenerator[list[TResponseStreamEvent] | None]:
        """Follows one model call. Yields the events to deliver in place of its own if an earlier attempt cancelled it."""
        self._key = key
        self._stream = stream
        self._sent = []
        self._received = 0
        if (key, "after_turn") in self._saved:
            self._cancel("after_turn")
        if (saved := self._saved.get((key, "immediate"))) is not None:
            stream.stop()
            self._sent = list(_unpacked(saved))
        try:
            yield None if saved is None else self._sent
            # The call's last event starts its tools. Hold it back until the reader has had the chance to cancel the run.
            await self.result._wait_for_turn_event_consumption()
        finally:
            self._stream = None
            self._sent = []
            self._received = 0

    def note_sent(self, event: TResponseStreamEvent) -> None:
        self._sent.append(event)

    # ---- the reader's side --------------------------------------------------------------------------

    @contextlib.contextmanager
    def receiving(self, event: StreamEvent) -> Iterator[None]:
        """Surrounds the time in which the reader handles an event."""
        if self._received < len(self._sent) and getattr(event, "data", None) is self._sent[self._received]:
            self._received += 1
        try:
            yield
        finally:
            if self._is_at_saved_cancel:
                self._cancel("immediate")

    def cancel(self, mode: Mode) -> None:
        if any(saved == mode for _, saved in self._saved) and not self._is_at_saved_cancel:
            return  # The replay cancels the run when it has reached the same point.
        is_new = (self._key, mode) not in self._saved and not (self.is_cancelled and mode == "after_turn")
        if is_new and self._received and self._stream is not None and self._log is not None:
            events = _packed(self._sent[: self._received]) if mode == "immediate" else []
            self._log.append({"call": self._key, "mode": mode, "events": events})
            self._saving.append(saving := asyncio.ensure_future(self._log.save()))
            # A failed save ends the attempt by itself, so its error is only retrieved here.
            saving.add_done_callback(lambda done: done.cancelled() or done.exception())
            if mode == "immediate":
                self._stream.stop()
                self._stream = None
        self._cancel(mode)

    async def flush(self) -> None:
        """Waits until the cancellations have been saved."""
        for saving in self._saving:
            await saving

    @property
    def _is_at_saved_cancel(self) -> bool:
        return (self._key, "immediate") in self._saved and self._received == len(self._sent)

    def _cancel(self, mode: Mode) -> None:
        self.is_cancelled = True
        self.result.cancel(mode)


class _Parsed(openai.BaseModel):
    event: TResponseStreamEvent


def _dump(event: TResponseStreamEvent) -> dict[str, Any]:
    fields = event.model_dump(mode="json", by_alias=True, exclude_unset=True, warnings=False, exclude={"obfuscation"})
    if isinstance(fields.get("response"), dict):
        fields["response"] |= {"instructions": None, "tools": []}
    return fields


EVENTS: Final = Codec(_dump, lambda fields: _Parsed.construct(event=fields).event)


def _packed(events: Iterable[TResponseStreamEvent]) -> list[Any]:
    """Converts events to JSON. A series of deltas becomes a pair of its first event and the texts of the others."""
    packed: list[Any] = []
    for event in events:
        fields = EVENTS.dump(event)
        if packed and "delta" in fields and _without_text(fields) == _without_text(packed[-1][0]):
            packed[-1][1].append(fields["delta"])
        else:
            packed.append([fields, []])
    return packed


def _unpacked(packed: list[Any]) -> Iterator[TResponseStreamEvent]:
    for first, deltas in packed:
        yield EVENTS.load(first)
        for number, delta in enumerate(deltas, (first.get("sequence_number") or 0) + 1):
            yield EVENTS.load(first | {"delta": delta, "sequence_number": number})


def _without_text(fields: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in fields.items() if name not in ("delta", "sequence_number")}
