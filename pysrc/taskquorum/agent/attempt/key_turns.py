"""Notices when parallel branches of one task update a key without taking turns.

The cluster sees only the task, so it takes the second branch's write for a sequel of the first. Here, each write rests on the
latest read of its key that its code can have seen: its own, that of the code which started it, or that of a step or an asyncio
task that it has started and that has finished. The write is *overtaken* if another one is under way, or if one that rests on
another read has ended since that read began.

A replay does not run recorded steps, so the note `keys` says which keys each step has read and written.
"""

from __future__ import annotations

import asyncio
import contextlib
import threading
import zlib
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping
from contextvars import Context, ContextVar
from dataclasses import dataclass
from operator import attrgetter
from types import MappingProxyType
from typing import Final
from weakref import WeakKeyDictionary

from taskquorum.agent.replay.call import DurableCall, next_tick
from taskquorum.agent.replay.lineage import Lineage
from taskquorum.errors import ProblemError

_READ: Final = 1
_WRITTEN: Final = 2


@dataclass(slots=True, eq=False)
class Read:
    began: int
    revision: int | None = None


_NO_READ: Final = Read(-1)
_latest_reads: Final[ContextVar[Mapping[str, Read]]] = ContextVar("taskquorum_latest_reads", default=MappingProxyType({}))


@dataclass(slots=True)
class _Writes:
    """The writes to one key."""

    under_way: int = 0
    last_read: Read = _NO_READ
    last_ended: int = -1
    is_last_replayed: bool = False

    def overtake(self, read: Read, written_revision: int | None) -> bool:
        """`written_revision` is that of the task's last write. A replayed write may have ended long before its step."""
        has_seen_last = self.is_last_replayed and read.revision is not None and read.revision == written_revision
        has_other_ended = self.last_read is not read and self.last_ended > read.began and not has_seen_last
        return read is not _NO_READ and (has_other_ended or self.under_way > 0)

    def end(self, read: Read, *, is_replayed: bool) -> None:
        self.last_read = read
        self.last_ended = next_tick()
        self.is_last_replayed = is_replayed


class KeyTurns:
    """The reads and writes of one run of a task function. Thread-safe. Keys are known by their marks."""

    def __init__(self) -> None:
        self._began = next_tick()
        self._lock = threading.Lock()
        self._writes = defaultdict[str, _Writes](_Writes)
        """Has the keys that the run has read."""
        self._in_steps: dict[tuple[int, str], Read] = {}
        """The latest read inside each running step, by the step's tick."""
        self._below = WeakKeyDictionary[Lineage, dict[str, tuple[Read, asyncio.Task[object]]]]()
        """For each branch, the latest read by an asyncio task that descends from it."""

    def begin_read(self, key: str, step: DurableCall | None, branch: Lineage | None) -> Read:
        read = Read(next_tick())
        self._rest_on(_mark_of(key), read, step, branch)
        return read

    @contextlib.contextmanager
    def writing(
        self, keys: Collection[str], step: DurableCall | None, branch: Lineage | None, caller: Context, written: Mapping[str, int]
    ) -> Iterator[list[str]]:
        """Encloses a write, and yields the keys for which it is overtaken. `written` is `History.written_revisions`."""
        marks = {key: mark for key in sorted(keys) if (mark := _mark_of(key)) in self._writes}
        with self._lock:
            turns = {key: (self._writes[mark], self._seen(mark, step, branch, caller)) for key, mark in marks.items()}
            overtaken = [key for key, (writes, read) in turns.items() if writes.overtake(read, written.get(key))]
            for writes, _ in turns.values():
                writes.under_way += 1
        is_refused = False
        try:
            yield overtaken
        except ProblemError:
            is_refused = True
            raise
        finally:
            with self._lock:
                for key, (writes, read) in turns.items():
                    writes.under_way -= 1
                    if not is_refused:
                        writes.end(read, is_replayed=False)
                        _note(step, marks[key], _WRITTEN)

    def take_outcome(self, call: DurableCall, uses: Mapping[str, int], branch: Lineage | None) -> None:
        """Passes a step's reads on to its caller, and accounts for its writes if it has only been replayed."""
        is_replayed = "keys" not in call.extra_notes
        for mark, use in uses.items():
            _note(call.outer, mark, use)
            if use & _READ:
                self._rest_on(mark, self._in_steps.pop((call.tick, mark), Read(call.tick)), call.outer, branch)
            if use & _WRITTEN and is_replayed:
                with self._lock:
                    self._writes[mark].end(self._seen(mark, call, branch, Context()), is_replayed=True)

    def _rest_on(self, mark: str, read: Read, step: DurableCall | None, branch: Lineage | None) -> None:
        _latest_reads.set({**_latest_reads.get(), mark: read})
        with self._lock:
            self._writes.setdefault(mark, _Writes())
            _note(step, mark, _READ)
            if step is not None:
                self._in_steps[step.tick, mark] = read
            if branch is not None and (task := asyncio.current_task()) is not None:
                for ancestor in branch.ancestors():
                    self._below.setdefault(ancestor, {})[mark] = read, task

    def _seen(self, mark: str, step: DurableCall | None, branch: Lineage | None, caller: Context) -> Read:
        """A thread pool's worker has a context of its own beside that of `caller`, with reads from its earlier work."""
        reads = [_latest_reads.get().get(mark, _NO_READ), caller.run(_latest_reads.get).get(mark, _NO_READ)]
        branches = [branch]
        while step is not None:
            branches.append(step.lineage)
            step = step.outer
        for one in filter(None, branches):
            read, task = self._below.get(one, {}).get(mark, (_NO_READ, None))
            reads += [read] if task is not None and task.done() else []
        latest = max(reads, key=attrgetter("began"))
        return latest if latest.began > self._began else _NO_READ


def _mark_of(key: str) -> str:
    """Returns a short name for the key, because a step's notes are small."""
    return f"{zlib.crc32(ascii(key).encode()):x}"


def _note(step: DurableCall | None, mark: str, use: int) -> None:
    while step is not None:
        uses = step.extra_notes.get("keys", {})
        step.extra_notes["keys"] = {**uses, mark: uses.get(mark, 0) | use}
        step = step.outer
