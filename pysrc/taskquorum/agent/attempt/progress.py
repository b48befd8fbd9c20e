"""Collects an attempt's progress, checkpoints and log lines until the agent sends them.

The task function writes from any thread, and the agent's event loop takes the collected report.

Invariants:

* Once a report has been taken, it is sent unchanged until a server responds. The cluster uses `sequence` to ignore duplicates.
* Every string and value in a report can be stored, because invalid ones are rejected or escaped when the function passes them in.
"""

from __future__ import annotations

import contextvars
import threading
from collections.abc import Callable, Mapping
from concurrent.futures import Future
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any

import orjson

from taskquorum.agent.exceptions import LeaseLost
from taskquorum.common.json_values import printable
from taskquorum.common.lease import Key

LOG_LINES_MAX = 256
"""Maximum number of log lines kept between two reports. The oldest are dropped, and an extra line gives their count."""
LOG_TEXT_MAX = 4_096
"""Maximum number of characters in a log line. Longer lines are truncated."""
TRACEBACK_MAX = 16_000
"""Maximum number of characters of a logged traceback. The end is kept, because it contains the error."""


@dataclass(slots=True)
class Report:
    """The changes to an attempt since the previous report was taken."""

    sequence: int = 0
    """The position of this report among the attempt's reports, starting at 1."""
    progress: float | None = None
    message: str | None = None
    checkpoint: bytes | None = None
    """The checkpoint, encoded as JSON."""
    reads: Mapping[str, int] | None = None
    """The revisions of the keys that the attempt had read when it saved the checkpoint."""
    starts_in_ms: int | None = None
    """If it is set, the cluster counts `run_ms` from this long after the report."""
    log: list[dict[str, str]] = field(default_factory=list)
    dropped: int = 0
    waiting: list[Future[None]] = field(default_factory=list)
    """Futures that complete when a majority of the nodes has stored this report."""
    is_saved: bool = False
    """True if a server has already accepted this report through a separate request, which an agent makes while it polls."""

    @property
    def size(self) -> int:
        """The approximate size of the report in bytes."""
        return len(self.checkpoint or b"") + sum(len(line["text"]) for line in self.log)

    def to_wire(self, key: Key) -> dict[str, Any]:
        wire: dict[str, Any] = {"task_id": key[0], "epoch": key[1], "sequence": self.sequence}
        if self.progress is not None:
            wire["progress"] = self.progress
        if self.message is not None:
            wire["message"] = self.message
        if self.checkpoint is not None:
            wire["checkpoint"] = orjson.Fragment(self.checkpoint)
        if self.reads:
            wire["read_revisions"] = self.reads
        if self.starts_in_ms is not None:
            wire["starts_in_ms"] = self.starts_in_ms
        if self.dropped:
            note = {
                "t": _now(),
                "level": "warn",
                "text": f"{self.dropped} earlier log lines were dropped because the task logged too quickly",
            }
            wire["log"] = [note, *self.log]
        elif self.log:
            wire["log"] = self.log
        return wire

    def drop_older_half_of_log(self) -> None:
        half = len(self.log) // 2
        del self.log[:half]
        self.dropped += half

    def follow(self) -> Future[None]:
        waiting: Future[None] = Future()
        self.waiting.append(waiting)
        return waiting

    def drop(self) -> None:
        """Discards the report. Callers that are waiting for it get LeaseLost."""
        self.settle(_over())

    def settle(self, error: Exception | None = None) -> None:
        """Completes the futures that are waiting for this report, with `error` if one is given."""
        for waiting in self.waiting:
            if not waiting.done():
                if error is None:
                    waiting.set_result(None)
                else:
                    waiting.set_exception(error)


class Progress:
    """Collects the next report of one attempt."""

    __slots__ = ("_is_closed", "_lock", "_report", "_wake", "has_saved", "sequence", "urgent")

    def __init__(self, wake: Callable[[], None]) -> None:
        """`wake` is called, from any thread, when a report becomes available and again when it becomes urgent."""
        self._lock = threading.Lock()
        self._wake = wake
        self._report: Report | None = None
        self.sequence = 0
        """The sequence number of the last report taken. The cluster ignores a report unless its number is higher than the
        previous one.
        """
        self._is_closed = False
        self.has_saved = False
        """True if this attempt has queued a checkpoint, and has not called `sync` since."""
        self.urgent = False
        """True if the pending report must be sent immediately, for example because it contains a checkpoint."""

    @property
    def is_open(self) -> bool:
        """Whether a report is waiting to be taken."""
        return self._report is not None

    def update(self, fraction: float | None, message: str | None) -> None:
        """Sets the progress of the pending report, replacing any earlier update that has not been sent."""
        with self._lock:
            if self._is_closed:
                return
            first, report = self._open()
            if fraction is not None:
                report.progress = fraction
            if message is not None:
                report.message = printable(message, LOG_TEXT_MAX)
        if first:
            self._notify()

    def move_start(self, starts_in_ms: int) -> None:
        """Makes the cluster count `run_ms` from this long after the report, which is sent at once."""
        with self._lock:
            if self._is_closed:
                return
            _, report = self._open()
            report.starts_in_ms = starts_in_ms
            self.urgent = True
        self._notify()

    def save(self, checkpoint: bytes, reads: Mapping[str, int] | None = None) -> Future[None]:
        """Queues a JSON-encoded checkpoint. The future completes when a majority of the nodes has stored it."""
        return self._send_now(checkpoint, reads)

    def sync(self) -> Future[None]:
        """Returns a future that completes when the cluster has recorded the attempt's start and everything reported so far."""
        return self._send_now(None, None)

    def _send_now(self, checkpoint: bytes | None, reads: Mapping[str, int] | None) -> Future[None]:
        saved: Future[None] = Future()
        with self._lock:
            if self._is_closed:
                saved.set_exception(_over())
                return saved
            _, report = self._open()
            self.has_saved = checkpoint is not None
            if checkpoint is not None:
                report.checkpoint = checkpoint
                report.reads = reads
            report.waiting.append(saved)
            first = not self.urgent
            self.urgent = True
        if first:
            self._notify()
        return saved

    def flush(self) -> Future[None] | None:
        """Returns a future that completes when a majority of the nodes has stored the pending report, or None if there is no
        report.
        """
        with self._lock:
            if self._report is None:
                return None
            self.urgent = True
            return self._report.follow()

    def close(self) -> None:
        """Stops accepting reports. Callers that are waiting for a checkpoint get LeaseLost."""
        with self._lock:
            self._is_closed, report, self._report = True, self._report, None
        if report is not None:
            report.settle(_over())

    def log(self, text: str, level: str = "info") -> None:
        self.extend([{"t": _now(), "level": printable(level, 16) or "info", "text": printable(text, LOG_TEXT_MAX)}])

    def log_traceback(self, text: str) -> None:
        cut = text if len(text) <= TRACEBACK_MAX else "…" + text[1 - TRACEBACK_MAX :]
        self.extend([{"t": _now(), "level": "error", "text": printable(cut, TRACEBACK_MAX)}])

    def extend(self, lines: list[dict[str, str]], dropped: int = 0) -> None:
        """Adds log lines that are already in the format that `log` produces."""
        with self._lock:
            if self._is_closed:
                return
            first, report = self._open()
            report.log += lines
            over = max(0, len(report.log) - LOG_LINES_MAX)
            del report.log[:over]
            report.dropped += over + dropped
        if first:
            self._notify()

    def take(self) -> Report | None:
        """Removes and returns the pending report, or returns None if there is none."""
        if self._report is None:
            return None
        with self._lock:
            report, self._report, self.urgent = self._report, None, False
            if report is not None:
                self.sequence += 1
                report.sequence = self.sequence
            return report

    def _notify(self) -> None:
        # Run `wake` with empty context variables. Otherwise the asyncio tasks that it starts would look as if the task function
        # had started them.
        contextvars.Context().run(self._wake)

    def _open(self) -> tuple[bool, Report]:
        """Returns whether a new pending report had to be created, and the pending report."""
        if self._report is None:
            self._report = Report()
            return True, self._report
        return False, self._report


def _over() -> LeaseLost:
    return LeaseLost(
        "the attempt has already finished, so nothing more can be saved. Do not use ctx after the task function has "
        "returned or lost its lease."
    )


def _now() -> str:
    return datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")
