"""Notices when parallel branches of one task update a key without taking turns.

The cluster sees only the task, so it takes the second branch's write for a sequel of the first. Here, each write rests on the
latest read of its key in the caller's context. It is *overtaken* if a write that rests on another read has ended since that read
began, or is still under way.

A replay does not run recorded steps, so the note `keys` says which keys each step has read and written.
"""

from __future__ import annotations

import contextlib
import threading
import zlib
from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Mapping
from contextvars import Context, ContextVar
from dataclasses import dataclass, field
from types import MappingProxyType
from typing import Final

from taskquorum.agent.replay.call import DurableCall, next_tick
from taskquorum.errors import ProblemError

_READ: Final = 1
_WRITTEN: Final = 2
_NO_READ: Final = -1

_read_ticks: Final[ContextVar[Mapping[str, int]]] = ContextVar("taskquorum_read_ticks", default=MappingProxyType({}))
"""When the caller's latest read of each key began. That tick also identifies the read."""


@dataclass(slots=True)
class _Writes:
    """The writes to one key. Each is known by the read on which it rests."""

    under_way: Counter[int] = field(default_factory=Counter)
    last_read: int = _NO_READ
    last_ended: int = _NO_READ

    def overtake(self, read: int) -> bool:
        has_other_ended = self.last_read != read and self.last_ended > read
        return read != _NO_READ and (has_other_ended or any(other != read for other in self.under_way))

    def end(self, read: int) -> None:
        self.last_read = read
        self.last_ended = next_tick()


class KeyTurns:
    """The reads and writes of one run of a task function. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._writes = defaultdict[str, _Writes](_Writes)
        """Has the keys that the run has read, by their marks."""

    def begin_read(self, key: str, step: DurableCall | None) -> None:
        self._rest_on(_mark_of(key), next_tick())
        _note(step, _mark_of(key), _READ)

    @contextlib.contextmanager
    def writing(self, keys: Collection[str], step: DurableCall | None, caller: Context) -> Iterator[list[str]]:
        """Encloses a write, and yields the keys for which it is overtaken."""
        marks = {key: mark for key in sorted(keys) if (mark := _mark_of(key)) in self._writes}
        turns = {key: (self._writes[mark], caller.run(_read_ticks.get).get(mark, _NO_READ)) for key, mark in marks.items()}
        with self._lock:
            overtaken = [key for key, (writes, read) in turns.items() if writes.overtake(read)]
            for writes, read in turns.values():
                writes.under_way[read] += 1
        is_refused = False
        try:
            yield overtaken
        except ProblemError:
            is_refused = True
            raise
        finally:
            with self._lock:
                for key, (writes, read) in turns.items():
                    writes.under_way -= Counter([read])
                    if not is_refused:
                        writes.end(read)
                        _note(step, marks[key], _WRITTEN)

    def take_outcome(self, call: DurableCall, uses: Mapping[str, int]) -> None:
        """Passes a step's reads on to its caller, and accounts for its writes if it has only been replayed."""
        is_replayed = "keys" not in call.extra_notes
        for mark, use in uses.items():
            _note(call.outer, mark, use)
            if use == _READ:
                self._rest_on(mark, call.tick)
            elif is_replayed:
                with self._lock:
                    self._writes[mark].end(call.tick if use & _READ else _read_ticks.get().get(mark, _NO_READ))

    def _rest_on(self, mark: str, read: int) -> None:
        self._writes.setdefault(mark, _Writes())
        _read_ticks.set({**_read_ticks.get(), mark: read})


def _mark_of(key: str) -> str:
    """Returns a short name for the key, because a step's notes are small."""
    return f"{zlib.crc32(ascii(key).encode()):x}"


def _note(step: DurableCall | None, mark: str, use: int) -> None:
    while step is not None:
        uses = step.extra_notes.get("keys", {})
        step.extra_notes["keys"] = {**uses, mark: uses.get(mark, 0) | use}
        step = step.outer
