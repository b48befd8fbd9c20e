"""What an attempt reports while it runs: progress, checkpoints and log lines, collected until the agent sends them.

A function writes from any thread, the agent's loop takes. What always holds: what was taken together is sent together and again
as it is until a server has answered (`sequence` lets the cluster pass over a repeat); all texts and values can be stored, because
what cannot is refused, or made visible, when the function hands it over.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Generator
from concurrent.futures import Future
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any

import orjson

from taskquorum.agent.exceptions import LeaseLost
from taskquorum.common.json_values import printable
from taskquorum.common.lease import Key

LOG_LINES_MAX = 256
"""Log lines kept between two reports; the oldest are dropped and counted in a line of their own."""
LOG_TEXT_MAX = 4_096
"""Characters of one log line; the rest is cut."""
TRACEBACK_MAX = 16_000
"""Characters of a traceback in the log: its end, which says what happened."""


@dataclass(slots=True)
class Report:
    """What has changed in an attempt since the last report was taken."""

    sequence: int = 0
    """Position among the attempt's reports, from 1."""
    progress: float | None = None
    message: str | None = None
    checkpoint: bytes | None = None
    """JSON."""
    log: list[dict[str, str]] = field(default_factory=list)
    dropped: int = 0
    waiting: list[Future[None]] = field(default_factory=list)
    """Done once a majority has this."""
    is_saved: bool = False
    """An older server has taken it by a call of its own."""

    @property
    def size(self) -> int:
        """Bytes, roughly."""
        return len(self.checkpoint or b"") + sum(len(line["text"]) for line in self.log)

    def to_wire(self, key: Key) -> dict[str, Any]:
        wire: dict[str, Any] = {"task_id": key[0], "epoch": key[1], "sequence": self.sequence}
        if self.progress is not None:
            wire["progress"] = self.progress
        if self.message is not None:
            wire["message"] = self.message
        if self.checkpoint is not None:
            wire["checkpoint"] = orjson.Fragment(self.checkpoint)
        if self.dropped:
            note = {"t": _now(), "level": "warn", "text": f"{self.dropped} earlier lines were dropped"}
            wire["log"] = [note, *self.log]
        elif self.log:
            wire["log"] = self.log
        return wire

    def follow(self) -> Future[None]:
        waiting: Future[None] = Future()
        self.waiting.append(waiting)
        return waiting

    def drop(self) -> None:
        """It will not be sent."""
        self.settle(_over())

    def settle(self, error: Exception | None = None) -> None:
        """Ends the calls that wait for this."""
        for waiting in self.waiting:
            if not waiting.done():
                if error is None:
                    waiting.set_result(None)
                else:
                    waiting.set_exception(error)


class Saving:
    """A checkpoint on its way. `await` it in an async function, `wait()` for it in a plain one: it is saved when a majority of
    the nodes has it."""

    __slots__ = ("_saved",)

    def __init__(self, saved: Future[None]) -> None:
        self._saved = saved

    def __await__(self) -> Generator[Any, None, None]:
        return asyncio.wrap_future(self._saved).__await__()

    def wait(self, timeout_s: float | None = None) -> None:
        """Raises LeaseLost when the attempt is no longer the agent's, TimeoutError after `timeout_s`."""
        try:
            asyncio.get_running_loop()
        except RuntimeError:
            self._saved.result(timeout_s)
        else:
            raise RuntimeError("await ctx.save_checkpoint(…) in an async function")

    def on_saved(self, call: Callable[[BaseException | None], None]) -> None:
        """Calls, in any thread, with None or why it was not saved."""
        self._saved.add_done_callback(lambda saved: call(saved.exception()))


class Journal:
    """The open report of one attempt."""

    __slots__ = ("_is_closed", "_lock", "_report", "_wake", "has_saved", "sequence", "urgent")

    def __init__(self, wake: Callable[[], None]) -> None:
        """`wake` is called, from any thread, when there is something to take, and again when that became urgent."""
        self._lock = threading.Lock()
        self._wake = wake
        self._report: Report | None = None
        self.sequence = 0
        """Of the report that was taken last. The cluster passes over an attempt's reports whose number is not higher."""
        self._is_closed = False
        self.has_saved = False
        """A checkpoint may be on its way that no `sync` has followed."""
        self.urgent = False
        """A checkpoint is among it: it is sent at once."""

    @property
    def is_open(self) -> bool:
        """There is something to take."""
        return self._report is not None

    def progress(self, fraction: float | None, message: str | None) -> None:
        """Of several before one report, only the newest is sent."""
        with self._lock:
            if self._is_closed:
                return
            first, report = self._open()
            if fraction is not None:
                report.progress = fraction
            if message is not None:
                report.message = printable(message, LOG_TEXT_MAX)
        if first:
            self._wake()

    def save(self, checkpoint: bytes) -> Saving:
        """Takes JSON."""
        return Saving(self._send_now(checkpoint))

    def sync(self) -> Future[None]:
        """Ends once the cluster knows that the attempt has begun, and has all that it has reported."""
        return self._send_now(None)

    def _send_now(self, checkpoint: bytes | None) -> Future[None]:
        saved: Future[None] = Future()
        with self._lock:
            if self._is_closed:
                saved.set_exception(_over())
                return saved
            _, report = self._open()
            self.has_saved = checkpoint is not None
            if checkpoint is not None:
                report.checkpoint = checkpoint
            report.waiting.append(saved)
            first, self.urgent = not self.urgent, True
        if first:
            self._wake()
        return saved

    def flush(self) -> Future[None] | None:
        """Ends once a majority has what is open now; None when nothing is."""
        with self._lock:
            if self._report is None:
                return None
            self.urgent = True
            return self._report.follow()

    def close(self) -> None:
        """Nothing more will be sent: waiting for a checkpoint raises LeaseLost."""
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
        """Adds lines as `log` makes them."""
        with self._lock:
            if self._is_closed:
                return
            first, report = self._open()
            report.log += lines
            over = max(0, len(report.log) - LOG_LINES_MAX)
            del report.log[:over]
            report.dropped += over + dropped
        if first:
            self._wake()

    def take(self) -> Report | None:
        """What is to be sent, once."""
        if self._report is None:
            return None
        with self._lock:
            report, self._report, self.urgent = self._report, None, False
            if report is not None:
                self.sequence += 1
                report.sequence = self.sequence
            return report

    def _open(self) -> tuple[bool, Report]:
        """Whether it has just been opened, and the report."""
        if self._report is None:
            self._report = Report()
            return True, self._report
        return False, self._report


def _over() -> LeaseLost:
    return LeaseLost("the attempt is over")


def _now() -> str:
    return datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")
