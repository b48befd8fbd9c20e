"""Repeats a job on the node's event loop, and keeps repeating it after an error."""

from __future__ import annotations

import logging
from asyncio import AbstractEventLoop, TimerHandle
from collections.abc import Callable
from typing import Final

LOG = logging.getLogger("taskquorum.server")
ERRORS_APART_S: Final = 60.0
"""A job that keeps failing is logged at most this often."""


class RepeatingTimer:
    """Calls `job` every `interval_s`, from `start` until `stop`.

    The next run is scheduled before the job is called, so the job can move it with `run_in` or cancel it with `stop`.
    """

    def __init__(self, loop: AbstractEventLoop, interval_s: float, job: Callable[[], None]) -> None:
        self._loop = loop
        self._interval_s = interval_s
        self._job = job
        self._next_run: TimerHandle | None = None
        self._quiet_until = float("-inf")

    @property
    def is_started(self) -> bool:
        return self._next_run is not None

    def start(self) -> None:
        """Schedules the first run after one interval. Does nothing if a run is already scheduled."""
        if not self.is_started:
            self.run_in(self._interval_s)

    def stop(self) -> None:
        if self._next_run is not None:
            self._next_run.cancel()
            self._next_run = None

    def run_in(self, delay_s: float) -> None:
        """Schedules the next run, in place of any that is already scheduled."""
        self.stop()
        self._next_run = self._loop.call_later(delay_s, self.run_now)

    def run_now(self) -> None:
        """Runs the job, and starts a new interval."""
        self.run_in(self._interval_s)
        try:
            self._job()
        except Exception:  # Top-level handler: nothing waits for the job, and its next run may succeed.
            if self._loop.time() >= self._quiet_until:
                self._quiet_until = self._loop.time() + ERRORS_APART_S
                LOG.exception("a periodic job failed and will run again. If this keeps happening, please report it as a bug")
