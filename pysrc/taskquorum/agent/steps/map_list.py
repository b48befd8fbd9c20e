"""Encodes the list of a map, and gives each item a *mark*, by which the cluster finds its child in every attempt."""

from __future__ import annotations

import asyncio
import itertools
from array import array
from base64 import b64decode, b64encode
from bisect import bisect_right
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from hashlib import blake2b
from typing import Final

import orjson

from taskquorum.agent.exceptions import TaskFailed
from taskquorum.client.task import Task
from taskquorum.common.blob import MEMBER_BYTES
from taskquorum.common.json_values import encode_each
from taskquorum.common.protocol import BATCH_ITEMS_MAX, MAP_ITEMS_MAX
from taskquorum.common.value_losses import has_aware_time

MARK_BYTES: Final = 16
SAMPLE_ITEMS: Final = 32
SAMPLE_BYTES: Final = 6
PAGE_BYTES_MAX: Final = 512 << 10
"""A page stays below the usual limit of a proxy, unless a single item is larger."""


class MapList:
    """The requests of a map's children as JSON. It holds no `Task`, because those take twenty times the memory."""

    def __init__(self, tasks: Iterable[Task], warn_of_loss: Callable[[Task, bytes], None]) -> None:
        self._json = bytearray()
        """The requests, each followed by a comma."""
        self._starts = array("Q", [0])
        self._marks = bytearray()
        self._sum = 0
        for chunk in itertools.batched(tasks, BATCH_ITEMS_MAX, strict=False):
            if len(self) + len(chunk) > MAP_ITEMS_MAX:
                reason = f"ctx.gather takes at most {MAP_ITEMS_MAX:,} children"
                raise TaskFailed(
                    "too_many_steps", f"{reason}. Split the list, or give each child several items.", retryable=False
                )
            texts = encode_each([task.to_wire() for task in chunk], "task")
            joined = b",".join(texts) + b","
            if has_aware_time(joined):
                for task, text in zip(chunk, texts, strict=True):
                    warn_of_loss(task, text)
            self._starts.extend(itertools.accumulate((len(text) + 1 for text in texts), initial=self._starts.pop()))
            self._json += joined

    def __len__(self) -> int:
        return len(self._starts) - 1

    @property
    def digest(self) -> str:
        """Identifies the items, whatever their order."""
        return f"{self._sum % (1 << 64):x}"

    @property
    def sample(self) -> str:
        """The beginnings of evenly spaced marks, by which a later list is recognised as a changed version of this one."""
        positions = ((2 * part + 1) * len(self) // (2 * SAMPLE_ITEMS) for part in range(SAMPLE_ITEMS))
        return b64encode(b"".join(self.marks(at, at + 1)[:SAMPLE_BYTES] for at in positions)).decode()

    def has_any_of(self, sample: str) -> bool:
        return any(bytes(mark) in self._marks for mark in itertools.batched(b64decode(sample), SAMPLE_BYTES, strict=True))

    async def add_marks(self) -> None:
        """Marks the items, unless that has been done. The event loop runs meanwhile."""
        for _ in () if self._marks else self.mark_pages():
            await asyncio.sleep(0)

    def mark_pages(self) -> Iterator[None]:
        """Marks each item by its name, its type and its data, and counts equal ones. Yields after each page."""
        seen: set[bytes] = set()
        repeats = Counter[bytes]()
        for first, end in self.pages():
            # The name of the member that marks a blob differs in each process.
            for wire in orjson.loads(self.json(first, end).replace(MEMBER_BYTES, b"$blob")):
                identity = wire.get("name"), wire["task_type"], wire.get("task_data")
                mark = _hash(orjson.dumps(identity, option=orjson.OPT_SORT_KEYS))
                if mark in seen:
                    repeats[mark] += 1
                    mark = _hash(b"%b%d" % (mark, repeats[mark]))
                else:
                    seen.add(mark)
                self._marks += mark
                self._sum += int.from_bytes(mark)
            yield

    def json(self, first: int, end: int) -> bytes:
        """Returns an array with the requests from the position `first` to just before `end`."""
        return b"[" + self._json[self._starts[first] : self._starts[end] - 1] + b"]"

    def marks(self, first: int, end: int) -> bytes:
        return bytes(self._marks[first * MARK_BYTES : end * MARK_BYTES])

    def pages(self) -> Iterator[tuple[int, int]]:
        """Yields the first position and the end of each page."""
        end = 0
        while (first := end) < len(self):
            fitting = bisect_right(self._starts, self._starts[first] + PAGE_BYTES_MAX) - 1
            end = max(first + 1, min(fitting, first + BATCH_ITEMS_MAX))
            yield first, end

    def name_of(self, position: int) -> str:
        [wire] = orjson.loads(self.json(position, position + 1))
        return str(wire.get("name") or wire["task_type"])


def _hash(content: bytes) -> bytes:
    return blake2b(content, digest_size=MARK_BYTES).digest()
