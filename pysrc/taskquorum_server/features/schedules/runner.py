"""Fires schedules while this node is the leader.

The next due time is part of the replicated state, and the command that fires a schedule also advances it. A due time therefore
fires only once, even if two leaders propose it. A single timer waits for the earliest due time. It is reset after an election, a
change to a schedule and each firing. If a firing submits no task, the reason is stored in the state, where a new leader can read
it, and kept here for alerts.

Due times use the wall clock. Times computed while the clock was ahead lie too far in the future, so the leader moves them back
once the clock is corrected (see `due_times.py`).
"""

from __future__ import annotations

import logging
import time
from asyncio import AbstractEventLoop, Future
from collections.abc import Callable, Iterable, Sequence
from typing import Final

import msgspec

from taskquorum.common.ids import new_task_id
from taskquorum.errors import ProblemError
from taskquorum_server._native import Refusal
from taskquorum_server.features.schedules import calendars
from taskquorum_server.features.schedules.due_times import (
    Due,
    correct_due_times,
    failing_schedules,
    last_error,
    read_listed,
)
from taskquorum_server.features.tasks import normalize
from taskquorum_server.features.tasks.decompose import PlanningContext
from taskquorum_server.http import problems
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Node, Outcome
from taskquorum_server.process import turns
from taskquorum_server.process.timers import RepeatingTimer

LOG = logging.getLogger("taskquorum.schedules")

SCHEDULES_FIRED_MAX: Final = 100
"""Maximum number of schedules fired in one proposal."""
FIRED_TASKS_MAX: Final = 2_000
FIRED_BYTES_MAX: Final = 2 << 20
"""No more schedules are added to a proposal once it has FIRED_TASKS_MAX tasks, or this many bytes of schedules and commands."""
LATE_MS: Final = 10_000
"""A scheduled run that is less than this late is always started, whatever its `catch_up_ms`, because a leader change can take
that long.
"""
CLOCK_CHECK_S: Final = 60.0
"""Maximum time between reads of the wall clock. The timer uses monotonic time and would not notice that the clock was changed."""
RETRY_S: Final = 1.0
"""Delay before a failed proposal is retried."""
CLOCK_SET_US: Final = 1_000_000
"""If the wall clock falls this far behind the monotonic clock, it is assumed to have been set back."""
ERROR_MAX: Final = 1_000
"""Maximum length, in characters, of a schedule's stored error."""
_STALE: Final = (Refusal.STALE_TERM, Refusal.STALE_READ)
"""Rejections which mean that the schedule was changed or fired in the meantime."""


class ScheduleRunner:
    """Fires due schedules. It runs on the event loop's thread, except for its scans of all schedules.

    `clock` returns the wall time in microseconds. `context` is passed to the decomposition strategies.
    """

    def __init__(
        self, node: Node, loop: AbstractEventLoop, clock: Callable[[], int] | None = None, context: PlanningContext | None = None
    ) -> None:
        self.has_room: Callable[[], bool] = lambda: True
        """Returns whether the nodes have memory for more tasks. Until they do, the schedules stay due, as during an outage."""
        self._node = node
        self._context = context
        self._loop = loop
        self._turns = turns.Turns(loop)
        self._now_us = clock or (lambda: time.time_ns() // 1000)
        self._timer = RepeatingTimer(loop, RETRY_S, self._fire_due)
        self._proposed = False
        self._stopped = False
        self._failing: dict[tuple[str, str], tuple[int, str]] = {}
        """The revision and error of each schedule whose last run submitted no task, keyed by tenant and name."""
        self._clock_us: int | None = None
        """Wall time minus monotonic time at the last check. None if there has been no check since this node became the leader."""

    def failures(self) -> list[str]:
        """Describes the schedules whose last run submitted no task. The list is empty unless this node is the leader."""
        if not self._node.is_leader:
            self._failing.clear()
        for key, (revision, _) in list(self._failing.items()):
            # A schedule that was deleted or replaced no longer counts as failing.
            if self._node.native.document("schedule", *key)[2] != revision:
                del self._failing[key]
        return [f"{name} of {tenant}: {reason}" for (tenant, name), (_, reason) in self._failing.items()]

    def on_elected(self) -> None:
        """Starts firing schedules. Call it when this node becomes the leader."""
        self._clock_us = None
        self.wake()

    def wake(self) -> None:
        """Fires the due schedules and sets the timer to the next due time. Call it whenever a schedule has changed."""
        self._timer.run_now()

    def _fire_due(self) -> None:
        """Moves or stops the timer only after the reads have succeeded, so that it retries them otherwise."""
        if not self._node.is_leader:
            self._clock_us = None
        if self._proposed or self._stopped or not self._node.is_leader:
            self._timer.stop()
            return
        now_us = self._now_us()
        self._check_clock(now_us)
        text, next_us = self._node.native.due_schedules(now_us, SCHEDULES_FIRED_MAX)
        if text != b"[]" and not self.has_room():
            self._timer.run_in(RETRY_S)
        elif text != b"[]":
            due = read_listed(self._node.native, text)
            self._timer.stop()
            self._fire_in_turns((item, _fire(item, now_us, True, self._context)) for item in due)
        elif next_us:
            self._timer.run_in(min(CLOCK_CHECK_S, (next_us - now_us) / 1e6))
        else:
            self._timer.stop()

    def stop(self) -> None:
        self._stopped = True
        self._timer.stop()

    def _check_clock(self, now_us: int) -> None:
        """Scans for due times that are too far ahead, after an election or after the clock was set back.

        After an election it also scans for schedules whose last run failed. The scans run on another thread.
        """
        before, self._clock_us = self._clock_us, now_us - time.monotonic_ns() // 1000
        if before is not None and self._clock_us > before - CLOCK_SET_US:
            return

        def on_corrected(scan: Future[list[cmd.FireSchedule]]) -> None:
            if self._stopped or not self._node.is_leader or scan.cancelled():
                return
            if scan.exception() is not None:
                LOG.error(
                    "could not check the schedules' due times against the clock. This is probably a bug; please report it",
                    exc_info=scan.exception(),
                )
            elif commands := scan.result():
                LOG.warning(
                    "the system clock was ahead and has been set back, so the next due time of %d schedules was moved earlier",
                    len(commands),
                )
                # Applying these commands wakes the runner. A command is rejected only if its schedule was changed or fired in the
                # meantime.
                self._node.propose(commands, lambda outcomes: None, lambda problem: None)

        self._loop.run_in_executor(None, correct_due_times, self._node.native, now_us).add_done_callback(on_corrected)
        if before is None:
            self._loop.run_in_executor(None, failing_schedules, self._node.native).add_done_callback(self._adopt_failures)

    def _adopt_failures(self, scan: Future[list[tuple[str, str]]]) -> None:
        """Adds the schedules that failed under another leader, unless they have succeeded since."""
        if self._stopped or scan.cancelled():
            return
        if scan.exception() is not None:
            LOG.error(
                "could not read the schedules' last errors, so alerts about them may be missing. This is probably a bug; "
                "please report it",
                exc_info=scan.exception(),
            )
            return
        for key in scan.result():
            revision, error = last_error(self._node.native, *key)
            if error:
                self._failing[key] = (revision, error)

    def _fire_in_turns(self, prepared: Iterable[tuple[Due, cmd.FireSchedule]], is_first: bool = True) -> None:
        """Proposes the commands of as many due schedules as fit into one proposal. The other schedules stay due.

        Building a command (by iterating over `prepared`) can expand a large graph, so the work pauses regularly to let the node
        serve requests.
        """
        self._proposed = True

        def fire() -> None:
            try:
                due, firings = _one_proposal(prepared)
            except Exception:
                self._proposed = False
                self._timer.run_in(RETRY_S)
                raise
            if firings and not self._stopped:
                self._propose(due, firings, is_first)
            else:
                self._proposed = False
                self._timer.run_in(0)

        self._turns.start(fire)

    def _propose(self, due: Sequence[Due], firings: Sequence[cmd.FireSchedule], is_first: bool) -> None:
        def on_outcomes(outcomes: Sequence[Outcome]) -> None:
            self._proposed = False
            refused = [(item, outcome) for item, outcome in zip(due, outcomes, strict=True) if _refused(item, outcome)]
            for item, firing, outcome in zip(due, firings, outcomes, strict=True):
                if not outcome.refusal:
                    self._record_result(item, firing)
            if refused:
                self._fire_in_turns(((item, fire_again(item, outcome)) for item, outcome in refused), False)
            else:
                self.wake()

        def fire_again(item: Due, outcome: Outcome) -> cmd.FireSchedule:
            # The task's id is derived from the schedule and the due time, so a client may already have used it. In that case,
            # submit once more with a random id. After any other rejection, skip this run.
            submit = is_first and outcome.refusal == Refusal.EXISTS
            return _fire(item, self._now_us(), submit, self._context, new_task_id(), _reason(outcome))

        def failed(problem: ProblemError) -> None:
            self._proposed = False
            if not self._stopped:
                LOG.warning("could not fire the due schedules, retrying in %g s: %s", RETRY_S, problem)
                self._timer.run_in(RETRY_S)

        self._node.propose(firings, on_outcomes, failed)

    def _record_result(self, item: Due, firing: cmd.FireSchedule) -> None:
        if firing.error:
            self._failing[item.tenant, item.name] = (item.revision, firing.error)
        elif firing.submit is not None:
            self._failing.pop((item.tenant, item.name), None)


def _one_proposal(prepared: Iterable[tuple[Due, cmd.FireSchedule]]) -> tuple[list[Due], list[cmd.FireSchedule]]:
    """Takes schedules and their commands from `prepared` until one proposal's limit on tasks or bytes is reached."""
    due: list[Due] = []
    firings: list[cmd.FireSchedule] = []
    tasks = size = 0
    for item, firing in turns.paced(prepared):
        due.append(item)
        firings.append(firing)
        specs = () if firing.submit is None else firing.submit.tasks
        tasks += len(specs)
        size += len(item.schedule.task) + sum(len(msgspec.json.encode(spec)) for spec in turns.paced(specs))
        if tasks >= FIRED_TASKS_MAX or size >= FIRED_BYTES_MAX:
            break
    return due, firings


def _refused(item: Due, outcome: Outcome) -> bool:
    """Returns whether the state machine rejected the task that a schedule submitted, and logs the rejection.

    It does not count as a rejection if the schedule was changed or fired in the meantime.
    """
    if not outcome.refusal or outcome.refusal in _STALE:
        return False
    LOG.warning("submit refused for schedule %s (tenant %s): %s", item.name, item.tenant, _reason(outcome))
    return True


def _reason(outcome: Outcome) -> str:
    return _describe(problems.from_outcome(outcome))


def _describe(problem: ProblemError) -> str:
    return f"{problem.code}: {problem.detail}"[:ERROR_MAX]


def _fire(
    item: Due, now_us: int, submit: bool, context: PlanningContext | None, task_id: str | None = None, refusal: str = ""
) -> cmd.FireSchedule:
    """Builds the command that runs a schedule for its current due time and sets the next one.

    Due times that are too far in the past are skipped without submitting a task. `task_id` overrides the id derived from the due
    time. `refusal` is the reason why an earlier try to submit the task was rejected.
    """
    schedule = item.schedule
    oldest_us = now_us - max(schedule.catch_up_ms, LATE_MS) * 1000
    command = cmd.FireSchedule(
        item.tenant, item.name, item.revision, item.due_us, 0, overlap=schedule.overlap, error="" if submit else refusal
    )
    try:
        command.next_wall_us = calendars.next_due_us(schedule, max(item.due_us, oldest_us - 1))
        if submit and item.due_us >= oldest_us:
            own_id = task_id or calendars.task_id(item.tenant, item.name, item.due_us)
            submit_command = normalize.submit(calendars.task_body(schedule, item.tenant, own_id), "", context).command
            assert isinstance(submit_command, cmd.Submit)
            command.submit = submit_command
    # The stored schedule can become invalid, for example if its template was deleted, or if it was validated by an earlier
    # release or against another time zone database.
    except ProblemError as problem:
        command.error = _describe(problem)
        LOG.error(
            "schedule %s (tenant %s) skipped a run because its task could not be built: %s", item.name, item.tenant, command.error
        )
    return command
