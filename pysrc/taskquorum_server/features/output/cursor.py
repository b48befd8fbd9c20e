"""Tracks a client's position in a task's output, and renders the server-sent events that it has not received yet.

This module does no I/O.

Invariants:

* A message's id is the position after that message, written as `attempt-offset`, and means the same on every node.
* Output is never skipped silently. For every byte, the client receives either its text or a message that reports a gap.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

import msgspec

from taskquorum.common.output import NO_STEP, Run
from taskquorum.errors import InvalidError
from taskquorum_server.features.output.store import TaskOutput

CHUNK_BYTES_MAX: Final = 64 << 10
_POSITION: Final = re.compile(r"([1-9][0-9]{0,9})-([0-9]{1,16})")


@dataclass(slots=True)
class Cursor:
    """The position of the next byte to send to one watcher."""

    attempt: int = 1
    offset: int = 0

    @classmethod
    def after(cls, last_event_id: str | None) -> Cursor:
        """Returns the cursor after the given Last-Event-ID. Raises InvalidError if the id is malformed."""
        if last_event_id is None:
            return cls()
        if (found := _POSITION.fullmatch(last_event_id)) is None:
            raise InvalidError(
                f'Last-Event-ID must be a message id such as "1-4096", got {last_event_id[:100]!r}', field="Last-Event-ID"
            )
        return cls(int(found[1]), int(found[2]))

    def position(self) -> bytes:
        """Returns a message that carries only the current position as its id."""
        return b"id: %d-%d\n\n" % (self.attempt, self.offset)

    def end(self, status: str) -> bytes:
        return b'event: end\nid: %d-%d\ndata: {"status":"%b"}\n\n' % (self.attempt, self.offset, status.encode())

    def advance(
        self, task: TaskOutput | None, ended: int, sent_nothing: Callable[[int], bool], bytes_max: int = CHUNK_BYTES_MAX
    ) -> bytes | None:
        """Returns the next message for the client and advances the cursor, or returns None if there is no message yet.

        `ended` is the number of the last attempt that can no longer write output. If an attempt is missing from the store,
        `sent_nothing` is called with its number. It returns True if the attempt certainly wrote no output, so that no gap needs
        to be reported.
        """
        number = self.attempt
        attempt = None if task is None else task.attempts.get(number)
        if attempt is None:
            return None if number > ended else self._pass_missing(task, ended, sent_nothing)
        nothing = (max(self.offset, attempt.tail.start), b"", NO_STEP)
        offset, text, run = next(attempt.tail.pieces(self.offset, bytes_max), nothing)
        if offset > self.offset:
            return self._gap(offset)
        if text:
            self.offset += len(text)
            return self._chunk(number, text.decode(errors="replace"), 0, run)
        if number > ended and not (attempt.is_final and self.offset >= attempt.size):
            return None
        if self.offset < attempt.size:
            return self._gap(attempt.size)
        self._enter(number + 1)
        return self.position() if attempt.is_final else self._chunk(number, "", None)

    def _pass_missing(self, task: TaskOutput | None, ended: int, sent_nothing: Callable[[int], bool]) -> bytes:
        number = self.attempt
        is_empty = self.offset == 0 and (task is None or number > task.forgotten_attempt) and sent_nothing(number)
        later = () if task is None else task.attempts
        self._enter(next((kept for kept in later if kept > number), ended + 1))
        return self.position() if is_empty else self._chunk(number, "", None)

    def _enter(self, attempt: int) -> None:
        self.attempt = attempt
        self.offset = 0

    def _gap(self, until: int) -> bytes:
        dropped = until - self.offset
        self.offset = until
        return self._chunk(self.attempt, "", dropped)

    def _chunk(self, attempt: int, text: str, dropped: int | None, run: Run = NO_STEP) -> bytes:
        source = {"step": run.step, "run": run.start} if run.step else {}
        chunk = msgspec.json.encode({"attempt": attempt, "text": text, "dropped": dropped, **source})
        return b"id: %d-%d\ndata: %b\n\n" % (self.attempt, self.offset, chunk)
