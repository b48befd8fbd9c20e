"""Tracks what one client of `GET /tasks/{id}/follow` has received, and renders the events that bring it up to date.

This module does no I/O. Text and custom events come from the task's output. Questions and waits come from the task's current
state, and are sent when they differ from what the client has received.

Invariants:

* An event's id encodes everything that the client has received so far, and means the same on every node. It consists of the
  attempt, the text offset, the number of the next output event, whether a `discard` was just sent, a checksum of the current
  wait, and the ids of the open questions.
* When a step runs again, a client that may have output from its earlier run first receives a `discard` event.
"""

from __future__ import annotations

import re
import zlib
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, Final, Self

import msgspec

from taskquorum.common.output import NO_STEP, PROVIDER_WAIT, REPLAYED, Event, Run
from taskquorum.errors import InvalidError
from taskquorum_server.features.output.appended import Appended, text_event
from taskquorum_server.features.output.cursor import CHUNK_BYTES_MAX, Cursor
from taskquorum_server.features.output.schema import CustomEvent, StepWait
from taskquorum_server.features.output.store import TaskOutput
from taskquorum_server.features.output.task_states import TaskState, wait_fields

QUESTIONS_MAX: Final = 100
"""Maximum number of unanswered questions that are sent to one client. Further questions are sent as these are answered."""
STEPS_MAX: Final = 1_000
"""Maximum number of steps for which a stream remembers what output it has sent. Beyond that, it may tell the client to discard a
step's earlier output although the client has none.
"""
BELOW_FROM: Final = 1 << 32
"""The keys of descendants' questions start here, above the ids of the task's own questions."""
ID_CHARACTERS_MAX: Final = 1_200
_ID: Final = re.compile(r"([1-9][0-9]{0,9})-([0-9]{1,16})-([0-9]{1,16})-([01])-([0-9a-f]{1,8})((?:-[0-9]{1,10}){0,100})")
_decode_custom: Final = msgspec.json.Decoder(CustomEvent).decode
_decode_wait: Final = msgspec.json.Decoder(StepWait).decode


@dataclass(slots=True)
class FollowCursor(Cursor):
    """The position of one client in the event stream of a task that it follows."""

    event_number: int = 0
    has_discarded: bool = False
    """True if the client was told to discard a step's earlier output, and has not yet received output from the step's new run."""
    wait_checksum: int = 0
    questions: list[int] = field(default_factory=list)
    _runs: dict[str, tuple[int, int]] | None = None
    """For each step, the run whose output the client has received, as (attempt, start of the run). It is built when output is
    first sent.
    """
    _unknown_before: tuple[int, int] | None = None
    """If set, `_runs` is incomplete: the client may have received step output before this (attempt, offset) that is not listed
    there.
    """
    _task: TaskOutput | None = None
    _offset_before: int = 0
    root_id: str = ""
    """The task's id, if the stream includes the questions of its descendants."""
    starts_now: bool = False
    _last_text: tuple[int, int, Run] | None = None
    """If the last message was text, the attempt and offset after it, and its run."""

    @classmethod
    def resuming(cls, event_id: str | None, name: str) -> Self:
        """Returns the cursor after an event. Raises InvalidError for the field `name` if the id is malformed."""
        if not event_id or event_id == "now":
            return cls(_runs={}, starts_now=bool(event_id))
        if (found := _ID.fullmatch(event_id)) is None:
            raise InvalidError(f'{name} must be the id of an event, such as "1-16-0-0-0", got {event_id[:100]!r}', field=name)
        questions = list(dict.fromkeys(map(int, found[6].split("-")[1:])))
        return cls(int(found[1]), int(found[2]), int(found[3]), found[4] == "1", int(found[5], 16), questions)

    def skip_output(self, task: TaskOutput | None, attempts: int, is_held: bool) -> None:
        """Moves the cursor behind all output so far."""
        self._enter(attempts + (not is_held))
        if task is not None and (attempt := task.attempts.get(self.attempt)) is not None:
            self.offset = attempt.tail.end
            self.event_number = attempt.tail.events.end

    def position(self) -> bytes:
        return b"id: %b\n\n" % self._id(self.offset)

    # ---- the task's state -----------------------------------------------------------------------

    def before_output(self, state: TaskState, task: TaskOutput | None) -> Iterator[bytes]:
        """Yields events for the questions that have been answered and for a wait that has ended.

        They are sent before new output, because the task produced that output after it resumed.
        """
        for question in [one for one in self.questions if one not in state.questions]:
            self.questions.remove(question)
            key = {"key": question} if self.root_id else {}
            yield self._message("answered", {"question": question if question < BELOW_FROM else None, **key})
        if self.wait_checksum and _wait(state, task) is None:
            self.wait_checksum = 0
            if state.end is None:
                yield self._message("running", {})

    def after_output(self, state: TaskState, task: TaskOutput | None) -> Iterator[bytes]:
        """Yields the events for new questions and a new wait."""
        for question, fields in state.questions.items():
            if fields is not None and question not in self.questions and len(self.questions) < QUESTIONS_MAX:
                self.questions.append(question)
                yield self._message("question", {"task_id": self.root_id, "key": question, **fields} if self.root_id else fields)
        if (wait := _wait(state, task)) is not None:
            # The checksum detects when the task starts a different wait. It leaves out `until`, which is converted from cluster
            # time and so differs slightly on each read.
            checksum = zlib.crc32(msgspec.json.encode([state.epoch, wait["reason"], wait["name"], wait["step"]])) or 1
            if checksum != self.wait_checksum:
                self.wait_checksum = checksum
                yield self._message("waiting", wait)

    def last(self, fields: Mapping[str, Any]) -> bytes:
        return self._message("end", fields)

    # ---- the task's output ----------------------------------------------------------------------

    def advance(
        self, task: TaskOutput | None, ended: int, sent_nothing: Callable[[int], bool], bytes_max: int = CHUNK_BYTES_MAX
    ) -> bytes | None:
        self._task = task
        self._offset_before = self.offset
        attempt = None if task is None else task.attempts.get(self.attempt)
        if attempt is not None:
            events = attempt.tail.events
            if self.event_number < events.start:
                return self._skip_events(events.start)
            if (event := events.get(self.event_number)) is not None:
                if event.offset <= self.offset:
                    return self._event(event)
                bytes_max = min(bytes_max, event.offset - self.offset)
            elif self.event_number < attempt.event_count and self.offset >= attempt.tail.end:
                return None if self.attempt > ended else self._skip_events(attempt.event_count)
        return Cursor.advance(self, task, ended, sent_nothing, bytes_max)

    def continue_text(self, appended: Appended) -> bytes | None:
        """Returns the message that `advance` would return, if the text directly follows the client's last message."""
        if self._last_text != (appended.attempt, appended.start, appended.run):
            return None
        self.offset = appended.end
        return self._text(appended.run, appended.data)

    def _text(self, run: Run, data: bytes) -> bytes:
        self._last_text = (self.attempt, self.offset, run)
        return b"event: text\nid: %b\ndata: %b\n\n" % (self._id(self.offset), data)

    def _enter(self, attempt: int) -> None:
        self.attempt = attempt
        self.offset = 0
        self.event_number = 0
        self.has_discarded = False
        self._last_text = None

    def _skip_events(self, number: int) -> bytes:
        self.event_number = number
        return self._chunk(self.attempt, "", None)

    def _chunk(self, attempt: int, text: str, dropped: int | None, run: Run = NO_STEP) -> bytes:
        if not text:
            self.has_discarded = False
            return self._message("gap", {"attempt": attempt, "dropped": dropped})
        if run == REPLAYED:
            return b""
        return self._begin(run) + self._text(run, text_event(attempt, run, text))

    def _event(self, event: Event) -> bytes:
        self._last_text = None
        step = event.run.step
        if event.type == "custom":
            discard = self._begin(event.run)
            custom = _decode_custom(event.data)
            self.event_number += 1
            return discard + self._message("custom", {"attempt": self.attempt, "step": step, **msgspec.structs.asdict(custom)})
        is_needed = event.type == "discard" and (self._known_runs().pop(step, None) or self._unknown_before) is not None
        self.event_number += 1
        return self._message("discard", {"attempt": self.attempt, "step": step}) if is_needed else b""

    def _begin(self, run: Run) -> bytes:
        """Records that output from one run of a step is about to be sent.

        If the client may have output from an earlier run of that step, returns a `discard` event to send first. Otherwise returns
        b"".
        """
        runs = self._known_runs()
        current = (self.attempt, run.start)
        earlier = runs.get(run.step)
        runs[run.step] = current
        is_new = earlier != current if earlier else self._unknown_before is not None and current >= self._unknown_before
        message = b""
        if is_new and run.step and not self.has_discarded:
            self.has_discarded = True
            message = self._message("discard", {"attempt": self.attempt, "step": run.step}, self._offset_before)
        self.has_discarded = False
        if len(runs) > STEPS_MAX:
            self._runs = {run.step: current}
            self._unknown_before = (self.attempt, self.offset)
        return message

    def _known_runs(self) -> dict[str, tuple[int, int]]:
        """Returns, for each step, the run whose output the client has received.

        After a reconnection, this is reconstructed from the stored output up to the client's position.
        """
        if self._runs is not None:
            return self._runs
        runs: dict[str, tuple[int, int]] = {}
        attempts = {} if self._task is None else self._task.attempts
        earlier = [(number, one.tail) for number, one in attempts.items() if number <= self.attempt]
        for number, tail in earlier:
            is_current = number == self.attempt
            offset, count = (self._offset_before, self.event_number) if is_current else (tail.end, tail.events.end)
            # Replay what the client has received. Each entry is (offset, order among entries at that offset, run of a step,
            # whether the client has that run's output afterwards).
            changes = [(run.start, count, run, True) for run in tail.runs if run.step and run.start < offset]
            for index, event in zip(range(tail.events.start, count), tail.events.since(0), strict=False):
                if event.type != "wait":
                    changes.append((event.offset, index, event.run, event.type == "custom"))
            for _, _, run, is_kept in sorted(changes):
                if is_kept:
                    runs[run.step] = (number, run.start)
                else:
                    runs.pop(run.step, None)
        # The store does not record where text outside any step begins, so assume that the client has received some.
        runs.setdefault("", (1, 0))
        if len(earlier) < self.attempt or any(tail.start or tail.events.start for _, tail in earlier):
            self._unknown_before = (self.attempt, self._offset_before)
        self._runs = runs
        return runs

    def _id(self, offset: int) -> bytes:
        questions = b"".join(b"-%d" % one for one in self.questions) if self.questions else b""
        return b"%d-%d-%d-%d-%x%b" % (self.attempt, offset, self.event_number, self.has_discarded, self.wait_checksum, questions)

    def _message(self, kind: str, fields: Mapping[str, Any], offset: int | None = None) -> bytes:
        self._last_text = None
        # Users' JSON is passed through unchanged, and a line break between its tokens would end the `data` field.
        data = msgspec.json.encode({"type": kind, **fields}).replace(b"\n", b" ").replace(b"\r", b" ")
        return b"event: %b\nid: %b\ndata: %b\n\n" % (kind.encode(), self._id(self.offset if offset is None else offset), data)


def _wait(state: TaskState, task: TaskOutput | None) -> Mapping[str, Any] | None:
    """Returns the reason why the task, or a step of its running attempt, is waiting."""
    if state.wait is not None or state.end is not None or task is None:
        return state.wait
    attempt = next(reversed(task.attempts.values()))
    if attempt.epoch != state.epoch or not (wait := _decode_wait(attempt.tail.events.wait)).reason:
        return None
    if (wait.reason, wait.name) == ("retry", PROVIDER_WAIT):
        return wait_fields("provider", f"its step {wait.step} waits out an overloaded provider or a rate limit", step=wait.step)
    detail = f"waits for the quota {wait.name}" if wait.reason == "quota" else "has failed, and waits to be retried"
    return wait_fields(wait.reason, f"its step {wait.step} {detail}", name=wait.name, step=wait.step)
