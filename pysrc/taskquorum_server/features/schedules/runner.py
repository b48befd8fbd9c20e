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
from taskquorum.common.protocol import SAFE_DEFAULTS_VERSION
from taskquorum.errors import ProblemError
from taskquorum_server._native import Refusal
from taskquorum_server.features.schedules.due_times import (
    Due,
    correct_due_times,
    failing_schedules,
    last_error,
    read_listed,
)
from taskquorum_server.features.schedules.firings import Circumstances, describe, firing
from taskquorum_server.features.tasks.decompose import PlanningContext
from taskquorum_server.http import problems
from taskquorum_server.node import commands as cmd
from taskquorum_server.node import restore
from taskquorum_server.node.node import Node, Outcome
from taskquorum_server.process import turns
from taskquorum_server.process.timers import RepeatingTimer

LOG = logging.getLogger("taskquorum.schedules")

SCHEDULES_FIRED_MAX: Final = 100
"""Maximum number of schedules fired in one proposal."""
FIRED_TASKS_MAX: Final = 2_000
FIRED_BYTES_MAX: Final = 2 << 20
"""No more schedules are added to a proposal once it has FIRED_TASKS_MAX tasks, or this many bytes of schedules and commands."""
CLOCK_CHECK_S: Final = 60.0
"""Maximum time between reads of the wall clock. The timer uses monotonic time and would not notice that the clock was changed."""
RETRY_S: Final = 1.0
"""Delay before a failed proposal is retried."""
CLOCK_SET_US: Final = 1_000_000
"""If the wall clock falls this far behind the monotonic clock, it is assumed to have been set back."""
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
        if self._proposed or self._stopped or not self._node.is_leader or restore.read(self._node.native.document).is_held:
            self._timer.stop()
            return
        now_us = self._now_us()
        self._check_clock(now_us)
        text, next_us = self._node.native.due_schedules(now_us, SCHEDULES_FIRED_MAX)
        if text != b"[]" and not self.has_room():
            self._timer.run_in(RETRY_S)
        elif text != b"[]":
            due = read_listed(self._node.native, text)
            now = self._circumstances(now_us)
            self._timer.stop()
            self._fire_in_turns((item, firing(item, now)) for item in due)
        elif next_us:
            self._timer.run_in(min(CLOCK_CHECK_S, (next_us - now_us) / 1e6))
        else:
            self._timer.stop()

    def _circumstances(self, now_us: int) -> Circumstances:
        released_us = restore.read(self._node.native.document).released_us
        return Circumstances(now_us, released_us, self._node.has_machine_version(SAFE_DEFAULTS_VERSION), self._context)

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
            for item, command, outcome in zip(due, firings, outcomes, strict=True):
                if not outcome.refusal:
                    self._record_result(item, command)
            if refused:
                self._fire_in_turns(((item, fire_again(item, outcome)) for item, outcome in refused), False)
            else:
                self.wake()

        def fire_again(item: Due, outcome: Outcome) -> cmd.FireSchedule:
            # The task's id is derived from the schedule and the due time, so a client may already have used it. In that case,
            # submit once more with a random id. After any other rejection, skip this run.
            is_id_taken = is_first and outcome.refusal == Refusal.EXISTS
            return firing(item, self._circumstances(self._now_us()), new_task_id(), "" if is_id_taken else _reason(outcome))

        def failed(problem: ProblemError) -> None:
            self._proposed = False
            if not self._stopped:
                LOG.warning("could not fire the due schedules, retrying in %g s: %s", RETRY_S, problem)
                self._timer.run_in(RETRY_S)

        self._node.propose(firings, on_outcomes, failed)

    def _record_result(self, item: Due, command: cmd.FireSchedule) -> None:
        if command.error:
            self._failing[item.tenant, item.name] = (item.revision, command.error)
        elif command.submit is not None and not item.owed_us:
            self._failing.pop((item.tenant, item.name), None)


def _one_proposal(prepared: Iterable[tuple[Due, cmd.FireSchedule]]) -> tuple[list[Due], list[cmd.FireSchedule]]:
    """Takes schedules and their commands from `prepared` until one proposal's limit on tasks or bytes is reached."""
    due: list[Due] = []
    firings: list[cmd.FireSchedule] = []
    tasks = size = 0
    for item, command in turns.paced(prepared):
        due.append(item)
        firings.append(command)
        specs = () if command.submit is None else command.submit.tasks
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
    return describe(problems.from_outcome(outcome))
