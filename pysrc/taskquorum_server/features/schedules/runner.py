"""Fires schedules while this node leads.

What always holds: the next due time is part of the state, and a firing advances it in the same command, so a due time that two
leaders propose is fired once. One timer waits for the earliest due time; an election, a changed schedule and the end of a firing
reset it. A due time that submits nothing leaves the reason in the state, and here for the alerts; a new leader reads it from the
state.

Due times are wall time. Those that were computed while the clock was ahead lie too far in the future; once it is right again, the
leader moves them back (`due_times.py`).
"""

from __future__ import annotations

import logging
import time
from asyncio import AbstractEventLoop, Future, TimerHandle
from collections.abc import Callable, Sequence
from typing import Final

from taskquorum.common.ids import new_task_id
from taskquorum.errors import ProblemError
from taskquorum_server._native import Refusal
from taskquorum_server.features.schedules import calendars
from taskquorum_server.features.schedules.due_times import (
    Due,
    correct_due_times,
    decode,
    failing_schedules,
    last_error,
)
from taskquorum_server.features.tasks import normalize
from taskquorum_server.features.tasks.decompose import PlanningContext
from taskquorum_server.http import problems
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Node, Outcome

LOG = logging.getLogger("taskquorum.schedules")

SCHEDULES_FIRED_MAX: Final = 100
"""Schedules fired with one proposal."""
LATE_MS: Final = 10_000
"""A due time that is less late than this is never skipped: a change of leader takes that long."""
CLOCK_CHECK_S: Final = 60.0
"""The timer counts monotonic time: the wall clock, which may have been set, is read again after so long."""
RETRY_S: Final = 1.0
"""Pause after a failed proposal."""
CLOCK_SET_US: Final = 1_000_000
"""A clock that fell behind the monotonic one by so much was set."""
ERROR_MAX: Final = 1_000
"""Characters of a reason that are kept."""
_STALE: Final = (Refusal.STALE_TERM, Refusal.STALE_READ)
"""The schedule was changed or fired meanwhile."""


class ScheduleRunner:
    """Runs on the loop's thread, except for the scan for due times that lie too far ahead. `clock` returns wall time in
    microseconds, `context` is for strategies of decomposition."""

    def __init__(
        self, node: Node, loop: AbstractEventLoop, clock: Callable[[], int] | None = None, context: PlanningContext | None = None
    ) -> None:
        self._node = node
        self._context = context
        self._loop = loop
        self._now_us = clock or (lambda: time.time_ns() // 1000)
        self._timer: TimerHandle | None = None
        self._proposed = False
        self._stopped = False
        self._failing: dict[tuple[str, str], tuple[int, str]] = {}
        """By tenant and name: schedules that submitted nothing when they were due last, with their revision and why."""
        self._clock_us: int | None = None
        """Wall minus monotonic time at the last check; None when this node has not led since."""

    def failures(self) -> list[str]:
        """Schedules that submit nothing, with the reasons; only while this node leads."""
        if not self._node.is_leader:
            self._failing.clear()
        for key, (revision, _) in list(self._failing.items()):
            # One that was deleted or put again has no fault until it is due.
            if self._node.native.document("schedule", *key)[2] != revision:
                del self._failing[key]
        return [f"{name} of {tenant}: {reason}" for (tenant, name), (_, reason) in self._failing.items()]

    def on_elected(self) -> None:
        """To be called when this node begins to lead."""
        self._clock_us = None
        self.wake()

    def wake(self) -> None:
        """Fires what is due, and sets the timer to the next due time. To be called when a schedule has changed."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if not self._node.is_leader:
            self._clock_us = None
        if self._proposed or self._stopped or not self._node.is_leader:
            return
        now_us = self._now_us()
        self._check_clock(now_us)
        text, next_us = self._node.native.due_schedules(now_us, SCHEDULES_FIRED_MAX)
        due = decode(text)
        if due:
            self._propose(due, [_fire(item, now_us, True, self._context) for item in due])
        elif next_us:
            self._wait(min(CLOCK_CHECK_S, (next_us - now_us) / 1e6))

    def stop(self) -> None:
        """Fires nothing more."""
        self._stopped = True
        if self._timer is not None:
            self._timer.cancel()

    def _wait(self, delay_s: float) -> None:
        self._timer = self._loop.call_later(delay_s, self.wake)

    def _check_clock(self, now_us: int) -> None:
        """For a new leader, and when the clock was set back, scans for due times that lie too far ahead; for a new leader also
        for schedules that submit nothing. The scans run on another thread."""
        before, self._clock_us = self._clock_us, now_us - time.monotonic_ns() // 1000
        if before is not None and self._clock_us > before - CLOCK_SET_US:
            return

        def on_corrected(scan: Future[list[cmd.FireSchedule]]) -> None:
            if self._stopped or not self._node.is_leader or scan.cancelled():
                return
            if scan.exception() is not None:
                LOG.error("comparing due times with the clock failed", exc_info=scan.exception())
            elif commands := scan.result():
                LOG.warning(
                    "the clock was ahead and has been set back: moved the next due time of %d schedules back", len(commands)
                )
                # Applied, they wake this again. What is refused was changed or fired meanwhile.
                self._node.propose(commands, lambda outcomes: None, lambda problem: None)

        self._loop.run_in_executor(None, correct_due_times, self._node.native, now_us).add_done_callback(on_corrected)
        if before is None:
            self._loop.run_in_executor(None, failing_schedules, self._node.native).add_done_callback(self._adopt_failures)

    def _adopt_failures(self, scan: Future[list[tuple[str, str]]]) -> None:
        """Adds the schedules that failed under another leader, unless they have succeeded since."""
        if self._stopped or scan.cancelled():
            return
        if scan.exception() is not None:
            LOG.error("reading the errors of schedules failed", exc_info=scan.exception())
            return
        for key in scan.result():
            revision, error = last_error(self._node.native, *key)
            if error:
                self._failing[key] = (revision, error)

    def _propose(self, due: Sequence[Due], firings: Sequence[cmd.FireSchedule], is_first: bool = True) -> None:
        self._proposed = True

        def on_outcomes(outcomes: Sequence[Outcome]) -> None:
            self._proposed = False
            refused = [(item, outcome) for item, outcome in zip(due, outcomes, strict=True) if _refused(item, outcome)]
            for item, firing, outcome in zip(due, firings, outcomes, strict=True):
                if not outcome.refusal:
                    self._record_result(item, firing)
            if refused:
                now_us = self._now_us()
                # The id is derived from schedule and due time, so another client can take it first.
                retries = [
                    _fire(
                        item,
                        now_us,
                        is_first and outcome.refusal == Refusal.EXISTS,
                        self._context,
                        new_task_id(),
                        _reason(outcome),
                    )
                    for item, outcome in refused
                ]
                self._propose([item for item, _ in refused], retries, False)
            else:
                self.wake()

        def failed(problem: ProblemError) -> None:
            self._proposed = False
            if not self._stopped:
                LOG.warning("schedules not fired, retrying in %g s: %s", RETRY_S, problem)
                self._wait(RETRY_S)

        self._node.propose(firings, on_outcomes, failed)

    def _record_result(self, item: Due, firing: cmd.FireSchedule) -> None:
        if firing.error:
            self._failing[item.tenant, item.name] = (item.revision, firing.error)
        elif firing.submit is not None:
            self._failing.pop((item.tenant, item.name), None)


def _refused(item: Due, outcome: Outcome) -> bool:
    """Whether the task was refused: its due time is then skipped, unless only its id was taken."""
    if not outcome.refusal or outcome.refusal in _STALE:
        return False
    LOG.warning("schedule %s of tenant %s: submit refused: %s", item.name, item.tenant, _reason(outcome))
    return True


def _reason(outcome: Outcome) -> str:
    return _describe(problems.from_outcome(outcome))


def _describe(problem: ProblemError) -> str:
    return f"{problem.code}: {problem.detail}"[:ERROR_MAX]


def _fire(
    item: Due, now_us: int, submit: bool, context: PlanningContext | None, task_id: str | None = None, refusal: str = ""
) -> cmd.FireSchedule:
    """Fires a due time, or passes over it and all others that are too late. `task_id` instead of the one that follows from it;
    `refusal` is why its task was refused before."""
    schedule = item.schedule
    oldest_us = now_us - max(schedule.catch_up_ms, LATE_MS) * 1000
    command = cmd.FireSchedule(
        item.tenant, item.name, item.revision, item.due_us, 0, schedule.overlap, error="" if submit else refusal
    )
    try:
        command.next_wall_us = calendars.next_due_us(schedule, max(item.due_us, oldest_us - 1))
        if submit and item.due_us >= oldest_us:
            own_id = task_id or calendars.task_id(item.tenant, item.name, item.due_us)
            submit_command = normalize.submit(calendars.task_body(schedule, item.tenant, own_id), "", context).command
            assert isinstance(submit_command, cmd.Submit)
            command.submit = submit_command
    except ProblemError as problem:  # A template that is gone; or what an earlier release or another time zone database took.
        command.error = _describe(problem)
        LOG.error("schedule %s of tenant %s: due time skipped, nothing submitted: %s", item.name, item.tenant, command.error)
    return command
