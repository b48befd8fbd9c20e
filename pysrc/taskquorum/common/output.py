"""A buffer for the most recent output of an attempt, used by both its agent and the leader (docs/guides/streaming.md).

Offsets count UTF-8 bytes from the start of the attempt's output, including bytes that were dropped. The output is never split
inside a character. Events, such as those of `ctx.emit(value, kind=...)`, are numbered separately and take up no offsets.
"""

from __future__ import annotations

from array import array
from bisect import bisect_right
from collections import Counter, deque
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Final, Literal, NamedTuple

OUTPUT_BYTES_MAX: Final = 1 << 20
"""Bytes of output that an agent keeps for each attempt, and the leader for each task. Older bytes are dropped."""
WRITE_BYTES_MAX: Final = 256 << 10
"""Maximum bytes of one attempt's output in a single request."""
WRITES_MAX: Final = 500
"""Maximum number of attempts whose output is sent in a single request."""
WRITE_SPANS_MAX: Final = 2_000
"""Maximum number of step labels in one write of output. A new label is needed whenever the emitting step changes."""
PROVIDER_WAIT: Final = "provider"
"""The name in a `wait` event for a retry that follows a provider's overload or rate limit."""
STEP_CHARACTERS_MAX: Final = 600
"""The longest identifier of a step in the output."""
EVENT_BYTES_MAX: Final = 64 << 10
"""Maximum size of one event's JSON."""
WRITE_EVENTS_MAX: Final = 500
"""Maximum number of one attempt's events in a single request."""
_EVENT_BYTES: Final = 200
"""The approximate memory that an event takes besides its JSON and its step's identifier."""
_SPAN_BYTES: Final = 16
_RUN_BYTES: Final = 250
"""Approximate bytes of memory for one `Span`, and for one `Run` excluding its step's identifier."""


class Run(NamedTuple):
    """One execution of a step's function. It is identified by the step and by the output offset at which it began to emit."""

    step: str
    start: int


NO_STEP: Final = Run("", 0)
"""Takes the place of a step execution as the source of text that is emitted outside any step."""
REPLAYED: Final = Run("", 1)
"""Takes the place of a step execution as the source of replayed text, which an earlier attempt has already emitted."""

EventType = Literal["custom", "discard", "wait"]


class Event(NamedTuple):
    """An item in a task's output that is not text. `offset` is its position within the text.

    The JSON object in `data` depends on the type. A `custom` event has a `kind` and a `value`. A `discard` event withdraws the
    earlier output of its step, and has no data. A `wait` event has the `reason` for which a step is waiting, or is empty when no
    step is waiting any more.
    """

    type: EventType
    data: bytes = b"{}"
    offset: int = 0
    run: Run = NO_STEP

    @property
    def size(self) -> int:
        return _EVENT_BYTES + len(self.data) + len(self.run.step)


Span = tuple[int, Run]
"""Labels a stretch of output text with its start offset and the step execution that emitted it. It ends at the next span."""


class _Spans:
    """Records which step execution emitted each part of the output.

    The representation is compact, because parallel steps may take turns with every token.
    """

    __slots__ = ("_runs", "_shared", "_starts", "_uses", "bytes")

    def __init__(self) -> None:
        self._starts = array("q")
        self._runs: list[Run] = []
        self._shared: dict[Run, Run] = {}
        self._uses: Counter[Run] = Counter()
        self.bytes = 0

    @property
    def last(self) -> Run:
        return self._runs[-1] if self._runs else NO_STEP

    def add(self, offset: int, run: Run) -> None:
        if run == self.last:
            return
        if run not in self._shared:
            self._shared[run] = run
            self.bytes += _RUN_BYTES + len(run.step)
        self._uses[run] += 1
        self._starts.append(offset)
        self._runs.append(self._shared[run])
        self.bytes += _SPAN_BYTES

    def drop_before(self, offset: int) -> None:
        count = max(0, bisect_right(self._starts, offset) - 1)
        for run in self._runs[:count]:
            self._uses[run] -= 1
            if not self._uses[run]:
                del self._uses[run], self._shared[run]
                self.bytes -= _RUN_BYTES + len(run.step)
        del self._starts[:count], self._runs[:count]
        self.bytes -= count * _SPAN_BYTES

    @property
    def runs(self) -> Iterable[Run]:
        return self._shared

    def since(self, offset: int) -> Iterator[Span]:
        following = bisect_right(self._starts, offset)
        yield offset, self._runs[following - 1] if following else NO_STEP
        for index in range(following, len(self._runs)):
            yield self._starts[index], self._runs[index]


class Events:
    """An attempt's events with the numbers from `start` to `end`."""

    __slots__ = ("_kept", "bytes", "start", "wait")

    def __init__(self, start: int = 0) -> None:
        self.start = start
        self._kept: deque[Event] | None = None  # Most attempts have no events, and an empty deque is large.
        self.bytes = 0
        self.wait = b"{}"
        """The data of the latest `wait` event."""

    @property
    def end(self) -> int:
        return self.start + len(self._kept or ())

    def get(self, number: int) -> Event | None:
        return self._kept[number - self.start] if self._kept and self.start <= number < self.end else None

    def since(self, number: int) -> Iterator[Event]:
        return islice(self._kept or (), max(0, number - self.start), None)

    def write(self, number: int, events: Iterable[Event]) -> None:
        """Appends the events that are not yet stored. `number` is the sequence number of the first one.

        If earlier events are missing, the stored events are dropped, so that the buffer never has a gap.
        """
        if number > self.end:
            self.start = number
            self._kept = None
            self.bytes = 0
        for event in islice(events, self.end - number, None):
            self._kept = self._kept or deque()
            self._kept.append(event)
            self.bytes += event.size
            if event.type == "wait":
                self.wait = event.data

    def drop_oldest(self) -> None:
        assert self._kept
        self.bytes -= self._kept.popleft().size
        self.start += 1


class Piece(NamedTuple):
    """A piece of output text from a single step execution, with the offset at which it begins."""

    offset: int
    text: bytes
    run: Run


class Tail:
    """The output from offset `start` to `end`, together with the step runs that emitted it, and the latest events."""

    __slots__ = ("_kept", "_spans", "events", "start")

    def __init__(self, start: int = 0, first_event: int = 0) -> None:
        self.start = start
        self.events = Events(first_event)
        self._kept = bytearray()
        self._spans: _Spans | None = None

    def __len__(self) -> int:
        """Returns the size of the text and the events in bytes."""
        return len(self._kept) + self.events.bytes

    @property
    def end(self) -> int:
        return self.start + len(self._kept)

    @property
    def runs(self) -> Iterable[Run]:
        """The step executions that emitted the text in the buffer."""
        return () if self._spans is None else self._spans.runs

    @property
    def span_bytes(self) -> int:
        """The bytes of memory used to record which step emitted each part of the text."""
        return 0 if self._spans is None else self._spans.bytes

    def write(self, offset: int, text: bytes, spans: Iterable[Span] = ()) -> None:
        """Appends the part of the text that is not yet stored. If the text starts beyond `end`, it replaces the whole buffer.

        `spans` must be in ascending order. Text before the first span was emitted outside any step.
        """
        if offset > self.end:
            self.start = offset
            self._kept = bytearray()
            self._spans = None
        known = self.end
        self._kept += text[known - offset :]
        first = NO_STEP
        later = []
        for start, run in spans:
            if start <= known:
                first = run
            else:
                later.append((start, run))
        if self.end > known and (self._spans is not None or first != NO_STEP or later):
            self._spans = self._spans or _Spans()
            for start, run in [(known, first), *later]:
                self._spans.add(start, run)

    @property
    def last_run(self) -> Run:
        return NO_STEP if self._spans is None else self._spans.last

    def extend(self, text: bytes) -> None:
        """Appends more text of `last_run`."""
        self._kept += text

    def trim(self, bytes_max: int) -> None:
        """Drops the oldest text and events until at most `bytes_max` bytes remain."""
        while len(self) > bytes_max and (oldest := self.events.get(self.events.start)) is not None:
            self._trim_text(max(0, self.end - oldest.offset, bytes_max - self.events.bytes))
            if len(self) > bytes_max:
                self.events.drop_oldest()
        self._trim_text(bytes_max - self.events.bytes)

    def _trim_text(self, bytes_max: int) -> None:
        if len(self._kept) > bytes_max:
            cut = self._boundary(len(self._kept) - bytes_max, 1)
            del self._kept[:cut]
            self.start += cut
            if not self._kept:
                self._spans = None
            elif self._spans is not None:
                self._spans.drop_before(self.start)

    def read(self, offset: int, bytes_max: int) -> tuple[int, bytes]:
        """Returns the actual start offset and up to `bytes_max` stored bytes from `offset` on. `bytes_max` must be at least 4."""
        first = self._boundary(max(0, offset - self.start), 1)
        last = self._boundary(first + bytes_max, -1)
        return self.start + first, bytes(self._kept[first:last])

    def pieces(self, offset: int, bytes_max: int) -> Iterator[Piece]:
        """Yields the same text as `read`, split into pieces that each come from a single step execution."""
        first = self._boundary(max(0, offset - self.start), 1)
        last = min(len(self._kept), self._boundary(first + bytes_max, -1))
        run = NO_STEP
        for start, following in () if self._spans is None else self._spans.since(self.start + first):
            if (cut := start - self.start) >= last:
                break
            if cut > first:
                yield Piece(self.start + first, bytes(self._kept[first:cut]), run)
            first = cut
            run = following
        if last > first:
            yield Piece(self.start + first, bytes(self._kept[first:last]), run)

    def _boundary(self, index: int, direction: int) -> int:
        """Returns the nearest index in the given direction at which a UTF-8 character starts."""
        for _ in range(3):
            if index >= len(self._kept) or self._kept[index] & 0xC0 != 0x80:
                break
            index += direction
        return index
