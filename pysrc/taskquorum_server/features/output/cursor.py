"""A watcher's position in a task's output, and the server-sent events that move it. Pure.

What always holds: a message's id is the position behind it, `attempt-offset`, and means the same at every node. A position never
passes a byte without a message for it: its text, or a gap.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

import msgspec

from taskquorum.errors import InvalidError
from taskquorum_server.features.output.store import TaskOutput

CHUNK_BYTES_MAX: Final = 64 << 10
_POSITION: Final = re.compile(r"([1-9][0-9]{0,9})-([0-9]{1,16})")


@dataclass(slots=True)
class Cursor:
    """The next byte for one watcher."""

    attempt: int = 1
    offset: int = 0

    @classmethod
    def after(cls, last_event_id: str | None) -> Cursor:
        """Raises InvalidError for what is no id."""
        if last_event_id is None:
            return cls()
        if (found := _POSITION.fullmatch(last_event_id)) is None:
            raise InvalidError("the id of a message, as 1-4096", field="Last-Event-ID")
        return cls(int(found[1]), int(found[2]))

    def position(self) -> bytes:
        """A message that has only an id."""
        return b"id: %d-%d\n\n" % (self.attempt, self.offset)

    def end(self, status: str) -> bytes:
        return b'event: end\nid: %d-%d\ndata: {"status":"%b"}\n\n' % (self.attempt, self.offset, status.encode())

    def advance(self, task: TaskOutput | None, ended: int, sent_nothing: Callable[[int], bool]) -> bytes | None:
        """The next message, None while there is none. Attempts up to `ended` can write no more. `sent_nothing` says whether that
        is certain of an attempt that is not kept, and so of all later ones."""
        number = self.attempt
        attempt = None if task is None else task.attempts.get(number)
        if attempt is None:
            return None if number > ended else self._pass_missing(task, ended, sent_nothing)
        offset, text = attempt.tail.read(self.offset, CHUNK_BYTES_MAX)
        if offset > self.offset:
            return self._gap(offset)
        if text:
            self.offset += len(text)
            return self._chunk(number, text.decode(errors="replace"), 0)
        if number > ended and not (attempt.is_final and self.offset >= attempt.size):
            return None
        if self.offset < attempt.size:
            return self._gap(attempt.size)
        self.attempt, self.offset = number + 1, 0
        return self.position() if attempt.is_final else self._chunk(number, "", None)

    def _pass_missing(self, task: TaskOutput | None, ended: int, sent_nothing: Callable[[int], bool]) -> bytes:
        number = self.attempt
        is_empty = self.offset == 0 and (task is None or number > task.forgotten_attempt) and sent_nothing(number)
        later = () if task is None else task.attempts
        self.attempt, self.offset = next((kept for kept in later if kept > number), ended + 1), 0
        return self.position() if is_empty else self._chunk(number, "", None)

    def _gap(self, until: int) -> bytes:
        dropped, self.offset = until - self.offset, until
        return self._chunk(self.attempt, "", dropped)

    def _chunk(self, attempt: int, text: str, dropped: int | None) -> bytes:
        chunk = msgspec.json.encode({"attempt": attempt, "text": text, "dropped": dropped})
        return b"id: %d-%d\ndata: %b\n\n" % (self.attempt, self.offset, chunk)
